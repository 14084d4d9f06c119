//! The requests of `jumpgate backup`. Their format belongs to that command.

use std::time::Duration;

use bytes::Bytes;
use jumpgate_types::api::json::to_base64;

use super::address::encode_query;
use super::exchange::Call;
use super::{Client, ClientError};

#[doc(hidden)]
impl Client {
    /// The encoded answer of a partition's primary: the first part of the partition's snapshot, or the part after
    /// `cursor`.
    pub async fn backup_part(&self, partition: u16, cursor: Option<&[u8]>) -> Result<Bytes, ClientError> {
        let mut form = format!("partition={partition}");
        form.extend(cursor.map(|cursor| format!("&cursor={}", encode_query(&to_base64(cursor)))));
        self.post_form("/v1/backup/part", form).await
    }

    /// Tells the cluster that a backup is complete, which began `age` ago.
    pub async fn note_backup(&self, age: Duration, keys: u64, bytes: u64) -> Result<(), ClientError> {
        self.post_form("/v1/backup/done", format!("age_ms={}&keys={keys}&bytes={bytes}", age.as_millis()))
            .await
            .map(drop)
    }

    async fn post_form(&self, target: &str, form: String) -> Result<Bytes, ClientError> {
        let reply = self.call(&Call::read_form(target.to_owned(), form), self.timeout).await?;
        if reply.status.is_success() { Ok(reply.body) } else { Err(reply.refusal()) }
    }
}
