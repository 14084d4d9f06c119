//! Slows a restore down before it makes a cache evict keys that would have fitted, and counts the keys that an import has cost.
//!
//! A record that is under way takes several times the memory that it takes once stored: the nodes also hold its write until the commit,
//! and releases before 0.6.0 count its reply for up to three seconds. A cache counts that memory, and evicts for it. So a restore sends only as many records as
//! are sure to fit. Then it waits for the answers, and asks the cluster again how full it is.

use std::time::Duration;

use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::MemoryUse;

use super::record::Record;
use crate::memory_estimate::of_record;

/// From this share of its memory on, a node evicts.
const EVICTS_FROM_PERCENT: u64 = 90;
/// Less room than this share counts as none, so that a restore never asks about memory for every few records.
const ROOM_MIN_PERCENT: u64 = 1;
/// What a record adds beside two copies of itself: the stored reply, and its entry in a merge's ledger.
const REQUEST_BYTES: usize = 320;
/// The most that a member adds beside its bytes.
const MEMBER_BYTES: usize = 64;
/// The time after which the nodes have forgotten the replies.
const PAUSE: Duration = Duration::from_millis(3500);
/// A cache that other clients keep full would otherwise delay the restore without end.
const PAUSES_MAX: u32 = 5;
/// A shard may evict for a write after it has answered it. Its evictions have ended if the count stays the same for so long.
const SETTLED_AFTER: Duration = Duration::from_millis(250);
/// In a cache that other clients keep full, the count never settles.
const RECOUNTS_MAX: u32 = 8;

/// How much more a restore may send before it has to ask the cluster again.
pub(super) struct CacheRoom {
    bytes: u64,
    pauses_left: u32,
}

impl CacheRoom {
    /// `None` if the cluster doesn't evict.
    pub(super) fn new(memory: &MemoryUse) -> Option<Self> {
        memory.evicts.then(|| Self { bytes: room_in(memory), pauses_left: PAUSES_MAX })
    }

    /// Takes the room for `record`. Returns whether it was enough; if not, none is left.
    pub(super) fn take(&mut self, record: &Record) -> bool {
        let members = record.chunk.as_ref().map_or(0, |chunk| chunk.members.len());
        let value_bytes = record.value_bytes() + members * MEMBER_BYTES;
        let stored_bytes = of_record(record.key.as_bytes().len(), value_bytes, record.options.ttl.is_some());
        let left = self.bytes.checked_sub((2 * stored_bytes + REQUEST_BYTES) as u64);
        self.bytes = left.unwrap_or(0);
        left.is_some()
    }

    /// Asks for the room again, once no request is under way. `None` if the cache is full even after a pause: it has to evict.
    pub(super) async fn renewed(mut self, client: &Client) -> Option<Self> {
        self.bytes = room_in(&client.memory_use().await.ok()?);
        if self.bytes == 0 {
            self.pauses_left = self.pauses_left.checked_sub(1)?;
            tokio::time::sleep(PAUSE).await;
            self.bytes = room_in(&client.memory_use().await.ok()?);
        }
        (self.bytes > 0).then_some(self)
    }
}

/// The number of keys that the cluster has evicted since it was as in `before`, once the evictions for the last writes have ended.
pub(super) async fn count_evictions(client: &Client, before: &MemoryUse) -> Result<u64, ClientError> {
    let memory = client.memory_use().await?;
    let mut count = memory.evicted_since(before);
    if !memory.evicts || count == 0 && room_in(&memory) > 0 {
        return Ok(count);
    }
    for _ in 0..RECOUNTS_MAX {
        tokio::time::sleep(SETTLED_AFTER).await;
        match client.memory_use().await.map(|memory| memory.evicted_since(before)) {
            Ok(later) if later > count => count = later,
            _ => break,
        }
    }
    Ok(count)
}

fn room_in(memory: &MemoryUse) -> u64 {
    let one_percent = memory.memory_limit_bytes / 100;
    let room = (one_percent * EVICTS_FROM_PERCENT).saturating_sub(memory.memory_bytes);
    if room < one_percent * ROOM_MIN_PERCENT { 0 } else { room }
}
