//! The requests of `jumpgate backup` and `jumpgate export`. Their format belongs to those commands.

use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use jumpgate_types::api::Database;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::base::limits::FRAME_BYTES_MAX;
use tokio::time::timeout;

use super::address::encode_query;
use super::exchange::{Call, EXCERPT};
use super::{Client, ClientError};

/// The encoded messages of an excerpt.
#[derive(Debug)]
pub struct ExcerptMessages {
    body: Incoming,
    received: BytesMut,
    pause_max: Duration,
}

impl ExcerptMessages {
    /// The next one. `None` if the answer ends, breaks or stalls before that.
    pub async fn next(&mut self) -> Option<Bytes> {
        loop {
            match self.received.first_chunk().map(|length| u32::from_le_bytes(*length) as usize) {
                Some(length) if length > FRAME_BYTES_MAX => return None,
                Some(length) if self.received.len() >= size_of::<u32>() + length => {
                    self.received.advance(size_of::<u32>());
                    return Some(self.received.split_to(length).freeze());
                }
                _ => {}
            }
            let frame = timeout(self.pause_max, self.body.frame()).await.ok()??.ok()?;
            self.received.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
    }
}

#[doc(hidden)]
impl Client {
    /// The encoded answer of a partition's primary: the first part of the partition's snapshot, or the part after
    /// `cursor`.
    pub async fn backup_part(&self, partition: u16, cursor: Option<&[u8]>) -> Result<Bytes, ClientError> {
        let mut form = format!("partition={partition}");
        form.extend(cursor.map(|cursor| format!("&cursor={}", encode_query(&to_base64(cursor)))));
        self.post_form("/v1/backup/part", form).await
    }

    /// The keys with `prefix` in a snapshot of `partition`: those of `database`, or of all key spaces.
    pub async fn backup_excerpt(
        &self,
        partition: u16,
        database: Option<Database>,
        prefix: &[u8],
    ) -> Result<ExcerptMessages, ClientError> {
        let mut form = format!("partition={partition}&prefix={}", encode_query(prefix));
        form.extend(database.map(|database| format!("&db={database}")));
        let mut reply = self.call(&Call::read_form(EXCERPT.to_owned(), form), self.timeout).await?;
        let body = reply.stream.take().ok_or_else(|| reply.refusal())?;
        Ok(ExcerptMessages { body, received: BytesMut::new(), pause_max: self.timeout })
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
