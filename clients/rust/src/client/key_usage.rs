//! What fills a key space, and which of its keys are busy. Nodes before release 0.6.0 answer 404.

use std::time::Duration;

use jumpgate_types::api::Scope;
use jumpgate_types::api::key_usage::{BusiestKeys, KeyUsage};

use super::address::encode_query;
use super::exchange::Call;
use super::{Client, ClientError};

impl Client {
    /// The memory of the next keys with `prefix` after `cursor`. [`KeyUsage::add`] sums the results.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn key_usage(&self, scope: Scope, prefix: &[u8], cursor: Option<&str>) -> Result<KeyUsage, ClientError> {
        let mut form = format!("prefix={}", encode_query(prefix));
        form.extend(cursor.map(|cursor| format!("&cursor={}", encode_query(cursor))));
        self.read_json(&Call::read_form(format!("{}/usage", scope.root()), form)).await.map(|(usage, _)| usage)
    }

    /// The keys with `prefix` that Redis clients name most often during the next `time`. The client's own time limit
    /// must be longer.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn busiest_keys(&self, scope: Scope, prefix: &[u8], time: Duration) -> Result<BusiestKeys, ClientError> {
        let target = format!("{}/busiest?prefix={}&for={}ms", scope.root(), encode_query(prefix), time.as_millis());
        self.read_json(&Call::read(target)).await.map(|(busiest, _)| busiest)
    }
}
