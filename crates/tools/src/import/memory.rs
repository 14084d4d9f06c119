//! Lets an import succeed in any cluster with as much memory as the keys had before. This needs level 5.
//!
//! Two things take memory in addition to the keys. A merge's ledger can be as large as the collections in it, so
//! [`LedgerBudget`] gives the ledger only the memory that the keys leave. A node's recent changes and stored replies
//! count as data too, and have other sizes than when clients wrote the keys. So the restore of a backup may exceed the
//! limit of a full node.
//!
//! An import that was killed may also have left parts of collections behind. A restore that needs their memory deletes
//! them first.

use std::time::Duration;

use jumpgate_client::client::{Client, ClientError};
use jumpgate_commands::internal::STAGING_TTL;
use jumpgate_commands::internal::merge::FINGERPRINT_BYTES;
use jumpgate_types::api::members::{PartResult, STAGING};
use jumpgate_types::api::{CollectionKind, Key, Match, MemoryUse, Precondition, Scope};
use jumpgate_types::base::Version;

use super::Destination;
use super::outcome::FULL;
use crate::memory_estimate::ROW_BYTES;

/// What a merged collection takes in its ledger, which is a sorted set.
pub(super) const LEDGER_ENTRY_BYTES: usize = 2 * FINGERPRINT_BYTES + ROW_BYTES + 50;
/// Keys and ledgers may fill this share of a node. In releases before 0.6.0 the latest changes add an eighth. A cache evicts from 90 % on.
const FILLED_PERCENT: u64 = 70;
/// If the size of the source is unknown, ledgers get this part of the free memory.
const UNKNOWN_PART: u64 = 8;
/// Each type always has this part of a node's memory. So a million sessions don't keep a few queues out of the ledger.
const RESERVED_PART: u64 = 512;
/// The part of its limit by which a node may be overdrawn.
pub(super) const OVERDRAFT_PART: u64 = 10;
/// The pause before each attempt to overdraw. The replies to the import's own writes take memory for up to three seconds.
const OVERDRAFT_PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_secs(1), Duration::from_secs(3)];

/// An upload without a new part for so long is abandoned. A live one pauses less, also in a failover and when it waits for memory.
const ABANDONED_AFTER: Duration = Duration::from_secs(15);
/// The most keys of uploads and ledgers on a page.
const PAGE_KEYS: u32 = 1000;

/// How many more collections of one part a merge may have remembered. Larger collections always are.
pub(super) struct LedgerBudget {
    spare: u64,
    /// By type.
    reserved: [u64; CollectionKind::ALL.len()],
    /// The number of collections for which it had nothing left.
    pub(super) refused: u64,
}

impl LedgerBudget {
    /// For a source whose keys take `source_bytes`, if that is known.
    pub(super) fn new(memory: &MemoryUse, source_bytes: Option<u64>) -> Self {
        let free = free_bytes(memory);
        let spare_bytes = source_bytes.map_or(free / UNKNOWN_PART, |bytes| free.saturating_sub(bytes));
        let entries = |bytes| bytes / LEDGER_ENTRY_BYTES as u64;
        let reserved = [entries(memory.memory_limit_bytes / RESERVED_PART); _];
        Self { spare: entries(spare_bytes), reserved, refused: 0 }
    }

    /// Whether the next collection is remembered.
    pub(super) fn take(&mut self, kind: CollectionKind) -> bool {
        match [&mut self.spare, &mut self.reserved[kind as usize]].into_iter().find(|left| **left > 0) {
            _ if kind == CollectionKind::Stream => return true,
            Some(left) => *left -= 1,
            None => {
                self.refused += 1;
                return false;
            }
        }
        true
    }
}

/// The memory that an import may fill without doubt.
pub(super) const fn free_bytes(memory: &MemoryUse) -> u64 {
    (memory.memory_limit_bytes / 100 * FILLED_PERCENT).saturating_sub(memory.memory_bytes)
}

/// The staging key of an upload that may be abandoned.
pub(super) struct OpenUpload {
    key: Key,
    version: Version,
    idle: Duration,
}

/// The uploads in all key spaces that the token may list.
pub(super) async fn open_uploads(client: &Client) -> Vec<OpenUpload> {
    let mut uploads = Vec::new();
    for scope in Scope::all().filter(|scope| *scope != Scope::Binary) {
        let mut pages = client.pages_in(scope, STAGING.as_bytes(), PAGE_KEYS, false);
        while let Ok(Some(items)) = pages.next_keyed().await {
            // The name of a ledger has a further slash.
            let staged = items.iter().filter(|item| !item.name()[STAGING.len()..].contains(&b'/'));
            uploads.extend(staged.filter_map(|item| {
                let idle = STAGING_TTL.checked_sub(Duration::from_millis(item.json.expires_in_ms?))?;
                Some(OpenUpload { key: scope.key(item.name()).ok()?, version: Version(item.json.version), idle })
            }));
        }
    }
    uploads
}

/// Waits until these uploads would be abandoned, and deletes those that have got no part meanwhile.
pub(super) async fn delete_if_abandoned(client: &Client, uploads: Vec<OpenUpload>) {
    let idle = uploads.iter().map(|upload| upload.idle).min().unwrap_or(ABANDONED_AFTER);
    tokio::time::sleep(ABANDONED_AFTER.saturating_sub(idle)).await;
    for OpenUpload { key, version, .. } in uploads {
        // If this fails, the upload is alive, or expires by itself.
        _ = client
            .delete(&key, &Precondition { if_match: Some(Match::Versions(vec![version])), if_none_match: None })
            .await;
    }
}

impl Destination {
    /// Sends `parts`. Those of a backup that a full node refuses are sent again, with the overdraft. `bytes` is the memory of a part.
    pub(super) async fn send_overdrawing<P: Clone, F: Future<Output = Result<Vec<PartResult>, ClientError>>>(
        &self,
        parts: Vec<P>,
        bytes: impl Fn(&P) -> usize,
        send: impl Fn(Vec<P>, bool) -> F,
    ) -> Result<Vec<PartResult>, ClientError> {
        if !self.may_overdraw {
            return send(parts, false).await;
        }
        let mut results = send(parts.clone(), false).await?;
        for pause in OVERDRAFT_PAUSES {
            let mut refused: Vec<usize> = (0..parts.len()).filter(|nth| results[*nth].result.status == FULL).collect();
            if refused.is_empty() {
                break;
            }
            tokio::time::sleep(pause).await;
            // A primary bounds only its own node, so the import bounds the nodes with the other copies.
            let Ok(MemoryUse { memory_bytes, memory_limit_bytes, .. }) = self.client.memory_use().await else { break };
            let mut room = (memory_limit_bytes + memory_limit_bytes / OVERDRAFT_PART).saturating_sub(memory_bytes);
            refused.retain(|nth| room.checked_sub(bytes(&parts[*nth]) as u64).map(|rest| room = rest).is_some());
            if !refused.is_empty() {
                let newer = send(refused.iter().map(|nth| parts[*nth].clone()).collect(), true).await?;
                refused.into_iter().zip(newer).for_each(|(nth, result)| results[nth] = result);
            }
        }
        Ok(results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn remembered(held_bytes: u64, source_bytes: Option<u64>) -> LedgerBudget {
        let memory = MemoryUse {
            memory_bytes: held_bytes,
            memory_limit_bytes: 100 * MIB,
            evicts: false,
            evicted_keys: [].into(),
        };
        let mut budget = LedgerBudget::new(&memory, source_bytes);
        (0..500_000).for_each(|_| _ = budget.take(CollectionKind::Hash));
        budget
    }

    #[test]
    fn a_ledger_gets_the_memory_that_the_keys_leave_and_each_type_has_a_reserve() {
        assert_eq!(remembered(0, Some(10 * MIB)).refused, 0);
        assert_eq!(remembered(0, None).refused, 500_000 - 81_920 - 1828);
        for (held_bytes, source_bytes) in [(0, 90 * MIB), (60 * MIB, 60 * MIB)] {
            let mut budget = remembered(held_bytes, Some(source_bytes));
            assert_eq!(budget.refused, 500_000 - 1828);
            assert!(budget.take(CollectionKind::List));
        }
    }
}
