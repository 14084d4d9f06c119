//! What `WATCH` needs of a primary.
//!
//! For a key with a value, `WATCH` compares versions. A missing key has no version, and may be missing again after it
//! was written and deleted. To notice that, the primary notes the versions of the values that it deletes, in buckets by
//! the hash of their keys. If two other keys of the same bucket are written and deleted, the watched key falsely counts
//! as changed. A new primary has no such notes, so it takes every watched missing key for changed.

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Version};
use jumpgate_types::redis::{Seen, Watch};
use rustc_hash::FxHashMap;
use xxhash_rust::xxh3::xxh3_64;

use super::Replica;

const BUCKETS: u64 = 1024;

/// The values that a primary has deleted.
#[derive(Clone, Debug, Default)]
pub(super) struct Deletes {
    buckets: FxHashMap<u16, Bucket>,
    /// The highest version that a value removed by a flush or a packed run can have had.
    flushed: Version,
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    /// The hash of the last deleted key. `version` is that of its newest deleted value.
    hash: u64,
    version: Version,
    /// The highest deleted version of all earlier keys in this bucket.
    of_others: Version,
}

impl Deletes {
    fn note(&mut self, key: &Key, version: Version) {
        let hash = xxh3_64(key.as_bytes());
        let bucket = self.buckets.entry((hash % BUCKETS) as u16).or_default();
        if bucket.hash != hash {
            *bucket = Bucket { hash, version, of_others: bucket.of_others.max(bucket.version) };
        }
        bucket.version = bucket.version.max(version);
    }

    /// Notes that any key may have been deleted. No value is newer than `newest`.
    pub(super) const fn note_any(&mut self, newest: Version) {
        self.flushed = newest;
    }

    /// The highest version that a deleted value of `key` can have had.
    fn newest(&self, key: &Key) -> Version {
        let hash = xxh3_64(key.as_bytes());
        let bucket = self.buckets.get(&((hash % BUCKETS) as u16)).copied().unwrap_or_default();
        self.flushed.max(bucket.of_others).max(if bucket.hash == hash { bucket.version } else { Version::ZERO })
    }
}

impl Replica {
    /// The state of `key` for `WATCH`.
    pub(super) fn watch(&mut self, now: Instant, key: &Key) -> Seen {
        self.ordered().find(now, key).version.map(Seen::Version).unwrap_or_else(|| {
            self.primary.iter_mut().for_each(|primary| _ = primary.deletes.get_or_insert_default());
            Seen::Missing { epoch: self.epoch, after: self.version_max }
        })
    }

    /// Whether a watched key is as it was.
    pub(super) fn is_unchanged(&self, now: Instant, watch: &Watch) -> bool {
        let Seen::Missing { epoch, after } = watch.seen else {
            return self.ordered().find(now, &watch.key).version == watch.seen.version();
        };
        let deletes = self.primary.as_ref().and_then(|primary| primary.deletes.as_deref());
        let has_gone = deletes.is_none_or(|deletes| epoch != self.epoch || deletes.newest(&watch.key) > after);
        let has_come = self.ordered().find(now, &watch.key).version.is_some()
            || self.ordered().held_version(&watch.key) > Some(after);
        !has_come && !forbids(Rule::WatchesSeeDeletes, has_gone)
    }

    /// Notes that the value of `key` is about to be deleted. No value is newer than `newest`.
    pub(super) fn note_delete(&mut self, key: &Key, newest: Version) {
        if self.primary.as_ref().is_none_or(|primary| primary.deletes.is_none()) {
            return;
        }
        let version = self.ordered().held_version(key).unwrap_or(newest);
        let Some(deletes) = self.primary.as_mut().and_then(|primary| primary.deletes.as_mut()) else { return };
        if key.whole_database().is_some() { deletes.note_any(newest) } else { deletes.note(key, version) }
    }

    /// Notes that a value of `key` came and went within one run.
    pub(super) fn note_passing(&mut self, key: &Key) {
        if let Some(deletes) = self.primary.as_mut().and_then(|primary| primary.deletes.as_mut()) {
            self.version_max = self.version_max.next();
            deletes.note(key, self.version_max);
        }
    }
}
