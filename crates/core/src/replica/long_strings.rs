//! Joins the pieces of a long string for listings, the feed, and changes over HTTP, which read values without a run.
//!
//! These readers get a copy of the whole string, unless it is longer than the limit for one value.

use jumpgate_collections::{Head, LongString};
use jumpgate_types::api::{ContentType, FeedEvent, Key, collection_length};
use jumpgate_types::base::{Blob, limits};

use super::Replica;
use super::ordered::Current;
use super::pending::newest_rows;

impl Replica {
    /// The string that has this `head` at `key`. `None` if it is too long, or its pieces have changed since.
    #[must_use]
    pub fn whole_string(&self, key: &Key, head: &Blob) -> Option<Blob> {
        let (id, _) = Head::rows_of(key.space(), Some(&ContentType::LONG_STRING), head)?;
        let bytes_max = self.options.value_bytes_max.max(limits::VALUE_BYTES_DEFAULT);
        if collection_length(head) > bytes_max as u64 || self.verifying.has_rotten_rows(&self.table, id) {
            return None;
        }
        let long = LongString::read(head, self.table.rows(id).cloned())
            .or_else(|| LongString::read(head, Some(newest_rows(&self.table, &self.log, id))))?;
        Some(long.part(0..long.len()).into())
    }

    /// Replaces the head of a long string by the whole string; `None` if the string can't be joined. Any other value is
    /// returned as it is.
    pub(super) fn as_whole(&self, key: &Key, current: Current) -> Option<Current> {
        if !current.content_type.as_ref().is_some_and(ContentType::is_long_string) {
            return Some(current);
        }
        Some(Current { bytes: self.whole_string(key, &current.bytes)?, content_type: None, ..current })
    }

    /// Replaces the head of a long string in `event` by the whole string, or by no value if the string can't be joined.
    #[must_use]
    pub fn with_whole_string(&self, mut event: FeedEvent) -> FeedEvent {
        if event.content_type.take_if(|content_type| content_type.is_long_string()).is_some() {
            event.value = event.value.and_then(|head| self.whole_string(&event.key, &head));
        }
        event
    }
}
