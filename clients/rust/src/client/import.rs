//! The requests that only `jumpgate import` makes. They need level 5, and are no promise to other programs.

use jumpgate_types::api::members::{ExpiringPart, PartResult};
use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::api::{MemoryUse, Scope};

use super::members::parts_target;
use super::{Call, Client, ClientError, ListEnd};

#[doc(hidden)]
impl Client {
    /// [`Self::restore_expiring`] with the parameters `remember` and `overdraft`. With their defaults it needs no level 5.
    pub async fn import_collections(
        &self,
        scope: Scope,
        parts: &[ExpiringPart],
        end: Option<ListEnd>,
        remembers: bool,
        overdraws: bool,
    ) -> Result<Vec<PartResult>, ClientError> {
        let target = parts_target(scope, end);
        let separator = if target.contains('?') { '&' } else { '?' };
        self.send_parts(&format!("{target}{separator}remember={remembers}&overdraft={overdraws}"), parts).await
    }

    /// Like [`Self::restore`], for strings.
    pub async fn import_strings(
        &self,
        scope: Scope,
        parts: &[StringPart],
        overdraws: bool,
    ) -> Result<Vec<PartResult>, ClientError> {
        self.send_parts(&format!("{}/strings/parts?overdraft={overdraws}", scope.root()), parts).await
    }

    /// How full the cluster is, and what it has evicted.
    pub async fn memory_use(&self) -> Result<MemoryUse, ClientError> {
        self.read_json(&Call::read("/v1/cluster/memory".to_owned())).await.map(|(memory, _)| memory)
    }
}
