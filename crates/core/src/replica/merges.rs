//! The collections that imports are merging into. A cache doesn't evict these, or the import's older version would silently
//! take their place.
//!
//! Only the primary knows them. After a failover, the new one hears of a merge with its next part.

use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::Instant;

/// A collection is kept for so long after its staged parts have gone. Until all nodes have reported that memory as free, writes
/// still evict for it.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// The merges in one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Merges(Vec<Merge>);

#[derive(Clone, Debug)]
struct Merge {
    key: Key,
    staging: Key,
    /// When `staging` was last known to have parts.
    staged_at: Instant,
}

impl Merges {
    /// Notes a part for the collection under `key`.
    pub(super) fn note(&mut self, now: Instant, key: Key, staging: Key) {
        self.0.retain(|merge| merge.staging != staging);
        self.0.push(Merge { key, staging, staged_at: now });
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.0.iter().any(|merge| merge.key.as_bytes() == key)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Forgets the merges that are over. `exists` says whether a staging key has parts.
    pub(super) fn sweep(&mut self, now: Instant, exists: impl Fn(&Key) -> bool) {
        self.0.iter_mut().filter(|merge| exists(&merge.staging)).for_each(|merge| merge.staged_at = now);
        self.0.retain(|merge| now < merge.staged_at + KEPT_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_is_kept_while_parts_are_staged_and_a_moment_longer() {
        let [key, staging] = ["list", "staging"].map(|name| name.parse::<Key>().expect("a key"));
        let mut merges = Merges::default();
        merges.note(Instant::ZERO, key.clone(), staging);
        assert!(!merges.has(b"other"));
        let is_kept = [(1, false), (60, true), (61, false), (62, false)].map(|(second, is_staged)| {
            merges.sweep(Instant::ZERO + Duration::from_secs(second), |_| is_staged);
            merges.has(key.as_bytes())
        });
        assert_eq!(is_kept, [true, true, true, false]);
    }
}
