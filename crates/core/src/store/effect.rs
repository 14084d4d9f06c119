//! The replicated result of a write.

use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_collections::RowChanges;
use jumpgate_commands::packed::{Change, Pack};
use jumpgate_types::api::{CollectionId, CollectionKind, ContentType, Done, Idempotency, IdempotencyKey, Key};
use jumpgate_types::base::{Blob, Feature, Instant, Level, Version};
use jumpgate_types::redis::Publication;

use super::StoredRun;

/// The dedup entry of a write with an idempotency key. It is part of the write's effect, so no replica has the write
/// without its entry.
#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct IdempotentWrite {
    /// The key and a fingerprint of the request.
    pub once: Idempotency,
    /// What the write did.
    pub done: Done,
}

jumpgate_types::debug_as!(IdempotentWrite { once, done }, "Marked");

/// A dedup entry together with the version of its write: all that is needed to answer a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Remembered {
    /// The request and its result.
    pub marked: IdempotentWrite,
    /// The version of the write.
    pub version: Version,
}

/// One decided change of a partition. The primary has already checked conditions and chosen the version. So the same
/// effects in the same order give the same table on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Effect {
    /// The key gets this value.
    Put {
        /// The key.
        key: Key,
        /// The bytes of the value.
        value: Blob,
        /// The content type.
        content_type: Option<ContentType>,
        /// The version from the primary.
        version: Version,
        /// Milliseconds left when this was sent; `None` if it never expires. A deadline could not be sent, because the
        /// clocks of two processes can't be compared.
        ttl_ms: Option<u64>,
        /// The dedup entry, if the write had an idempotency key.
        marked: Option<IdempotentWrite>,
    },
    /// The key has no value any more.
    Delete {
        /// The key.
        key: Key,
        /// The version of the delete itself.
        version: Version,
        /// Whether the value expired, and no client deleted it.
        expired: bool,
        /// The dedup entry, if the write had an idempotency key.
        marked: Option<IdempotentWrite>,
    },
    /// Changes nothing. It is the first effect of every epoch: once it is committed, so is everything before it.
    EpochStart {
        /// The effect's version. A feed cursor that covers it shows that the viewer has seen the epoch begin.
        version: Version,
    },
    /// Changes nothing. The effects behind it are one batch: each replica has all of them or none. Since level 2.
    BatchStart {
        /// Its version.
        version: Version,
        /// The number of effects in the batch.
        count: u16,
    },
    /// Removes a value because the primary needed the memory. Nodes of release 0.1.0 get an [`Effect::Delete`] of an
    /// expired value instead.
    Evict {
        /// The key.
        key: Key,
        /// The version of the removal itself.
        version: Version,
    },
    /// Stores the replies of a run. The effects behind it are its changes: each replica has this effect with all its
    /// changes, or none of them. Since level 3.
    Run {
        /// Its version.
        version: Version,
        /// The number of changes.
        count: u16,
        /// The run and its replies.
        run: StoredRun,
        /// The run's messages and key events, for subscribers. No table keeps them.
        published: Vec<Publication>,
    },
    /// Writes and deletes rows of a collection. It is one of the changes of a run, which also rewrites the head. Since level 3.
    Rows {
        /// The version of the effect, and of the rows that it writes.
        version: Version,
        /// The collection.
        id: CollectionId,
        /// The rows.
        changes: RowChanges,
    },
    /// Several changes of a [packed](jumpgate_commands::packed) run, or some of its publications. Since level 4.
    Packed {
        /// The version of the pack's last change. The changes have consecutive versions.
        version: Version,
        /// The milliseconds to subtract from the times to live in the pack, for the time since it was made.
        age_ms: u64,
        /// The changes.
        pack: Pack,
    },
}

impl Effect {
    /// The effect of a change of a packed run.
    #[must_use]
    pub fn of_change(change: Change, version: Version, age_ms: u64) -> Self {
        match change {
            Change::Put { key, value, content_type, ttl_ms } => {
                let ttl_ms = ttl_ms.map(|left| left.saturating_sub(age_ms));
                Self::Put { key, value, content_type, version, ttl_ms, marked: None }
            }
            Change::Delete(key) => Self::Delete { key, version, expired: false, marked: None },
            Change::Rows(id, changes) => Self::Rows { version, id, changes },
        }
    }

    /// The changes in its pack, as effects. Any other effect has none.
    #[must_use]
    pub fn unpacked(&self) -> Vec<Self> {
        let Self::Packed { age_ms, pack, .. } = self else { return Vec::new() };
        let changes = pack.changes().into_iter().zip(self.first_version().0..);
        changes.map(|(change, version)| Self::of_change(change, Version(version), *age_ms)).collect()
    }

    /// Gives a change of a run the versions after `last`. Returns the highest one.
    pub(crate) fn number_after(&mut self, last: Version) -> Version {
        match self {
            Self::Packed { version, pack, .. } => *version = Version(last.0 + pack.versions()),
            Self::Put { version, .. } | Self::Delete { version, .. } | Self::Rows { version, .. } => {
                *version = last.next()
            }
            _ => {}
        }
        self.version()
    }

    /// The effect's version, or for a pack the version of its first change.
    #[must_use]
    pub fn first_version(&self) -> Version {
        let Self::Packed { version, pack, .. } = self else { return self.version() };
        Version(version.0.saturating_sub(pack.versions() - 1))
    }

    /// The key that it changes.
    #[must_use]
    pub const fn key(&self) -> Option<&Key> {
        match self {
            Self::Put { key, .. } | Self::Delete { key, .. } | Self::Evict { key, .. } => Some(key),
            Self::EpochStart { .. }
            | Self::BatchStart { .. }
            | Self::Run { .. }
            | Self::Rows { .. }
            | Self::Packed { .. } => None,
        }
    }

    /// The value that it stores.
    #[must_use]
    pub const fn value(&self) -> Option<&Blob> {
        if let Self::Put { value, .. } = self { Some(value) } else { None }
    }

    /// Its version.
    #[must_use]
    pub const fn version(&self) -> Version {
        match self {
            Self::Put { version, .. }
            | Self::Delete { version, .. }
            | Self::EpochStart { version }
            | Self::BatchStart { version, .. }
            | Self::Run { version, .. }
            | Self::Rows { version, .. }
            | Self::Packed { version, .. }
            | Self::Evict { version, .. } => *version,
        }
    }

    /// The effect's dedup entry, if its write had an idempotency key.
    #[must_use]
    pub const fn dedup_entry(&self) -> Option<IdempotentWrite> {
        match self {
            Self::Put { marked, .. } | Self::Delete { marked, .. } => *marked,
            Self::EpochStart { .. }
            | Self::BatchStart { .. }
            | Self::Evict { .. }
            | Self::Run { .. }
            | Self::Rows { .. }
            | Self::Packed { .. } => None,
        }
    }

    /// The idempotency key of its write or run.
    #[must_use]
    pub fn idempotency_key(&self) -> Option<IdempotencyKey> {
        if let Self::Run { run, .. } = self { Some(run.once().key) } else { self.dedup_entry().map(|it| it.once.key) }
    }

    /// Whether it is a *drop*: the delete of [all rows](Key::all_rows_of) of a collection. A drop belongs to the effect
    /// before it, which has replaced the head. The drop has the same version, travels in the same Prepare, and isn't
    /// counted in a batch.
    #[must_use]
    #[inline]
    pub fn is_drop(&self) -> bool {
        matches!(self, Self::Delete { key, .. } if key.whole_collection().is_some())
    }

    /// The number of rows that it writes or deletes one by one.
    #[must_use]
    pub const fn row_count(&self) -> usize {
        if let Self::Rows { changes, .. } = self { changes.count() } else { 0 }
    }

    /// Whether it may have any [`Self::row_work`].
    pub(crate) const fn has_row_work(&self) -> bool {
        matches!(self, Self::Rows { .. } | Self::Packed { .. })
    }

    /// The cost of applying the effect's rows or pack. The unit is the cost of one row of a list.
    pub(crate) fn row_work(&self) -> usize {
        /// A row of a sorted set is in two trees, and the change of one tree usually misses the processor's cache.
        const SORTED_ROW_WORK: usize = 4;
        /// So many bytes are hashed and copied to new memory in the time of a row.
        const BYTES_PER_WORK: usize = 256;
        /// A packed record is decoded, and found in the index.
        const PACKED_WORK: usize = 2;
        if let Self::Packed { pack, .. } = self {
            return pack.work() * if pack.has_changes() { PACKED_WORK } else { 1 } + pack.bytes() / BYTES_PER_WORK;
        }
        let Self::Rows { id, changes, .. } = self else { return 0 };
        let each = if id.kind == CollectionKind::SortedSet { SORTED_ROW_WORK } else { 1 };
        changes.count() * each + changes.bytes() / BYTES_PER_WORK
    }

    /// How many effects of an atomic batch or run follow this effect, if `left` were still to come before it.
    #[must_use]
    pub fn left_after(&self, left: u16) -> u16 {
        match self {
            _ if self.is_drop() => left,
            Self::BatchStart { count, .. } | Self::Run { count, .. } => *count,
            _ => left.saturating_sub(1),
        }
    }

    /// The first level whose nodes know this effect.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Self::Packed { .. } => Feature::PackedRuns.level(),
            Self::Run { .. } => Feature::Runs.level(),
            Self::Rows { .. } => Feature::Collections.level(),
            Self::Put { content_type: Some(kind), .. } if kind.is_long_string() => Feature::LongStrings.level(),
            Self::Put { content_type: Some(kind), .. } if kind.collection().is_some() => Feature::Collections.level(),
            Self::Put { key, .. } | Self::Delete { key, .. } => key.level(),
            Self::Evict { key, .. } if !key.is_text() => key.level(),
            Self::EpochStart { .. } => Level::FIRST,
            Self::BatchStart { .. } => Feature::Batches.level(),
            Self::Evict { .. } => Feature::EvictionEvents.level(),
        }
    }

    /// The effect's size in memory. Its encoding, together with its epoch, is never larger.
    #[inline]
    #[must_use]
    pub fn bytes(&self) -> usize {
        let content = match self {
            Self::Put { key, value, content_type, .. } => {
                key.as_bytes().len() + value.len() + content_type.as_ref().map_or(0, |kind| kind.stored_bytes().len())
            }
            Self::Delete { key, .. } | Self::Evict { key, .. } => key.as_bytes().len(),
            Self::EpochStart { .. } | Self::BatchStart { .. } => 0,
            Self::Run { run, published, .. } => {
                run.bytes as usize + published.iter().map(Publication::bytes).sum::<usize>()
            }
            Self::Rows { changes, .. } => changes.bytes(),
            Self::Packed { pack, .. } => pack.bytes(),
        };
        content + size_of::<Self>()
    }

    /// Like [`Self::aged`], but shares the effect instead of copying it if no time to live changes.
    #[must_use]
    #[inline]
    pub fn aged_shared(effect: &Arc<Self>, age: Duration) -> Arc<Self> {
        match &**effect {
            Self::Put { ttl_ms: Some(_), .. } | Self::Packed { .. } if age >= Duration::from_millis(1) => {
                Arc::new(effect.aged(age))
            }
            _ => Arc::clone(effect),
        }
    }

    /// The same effect `age` later, with less time left.
    #[must_use]
    pub fn aged(&self, age: Duration) -> Self {
        let mut aged = self.clone();
        aged.age_by(u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        aged
    }

    /// Shortens its times to live.
    pub(crate) const fn age_by(&mut self, ms: u64) {
        match self {
            Self::Put { ttl_ms: Some(left), .. } => *left = left.saturating_sub(ms),
            Self::Packed { age_ms, .. } => *age_ms = age_ms.saturating_add(ms),
            _ => {}
        }
    }
}

/// A dedup entry on its way to another copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Aged {
    /// The write.
    pub done: Remembered,
    /// Milliseconds since its effect reached the sender.
    pub age_ms: u64,
}

impl Aged {
    /// The key that stands for this entry in a scan, if a gateway has made its idempotency key.
    pub(crate) fn place(&self) -> Option<Key> {
        self.done.marked.once.gateway_and_number().map(|(gateway, number)| Key::of_gateway_write(gateway, number))
    }

    pub(super) fn of(now: Instant, (arrived, done): (Instant, Remembered)) -> Self {
        Self { done, age_ms: u64::try_from(now.since(arrived).as_millis()).unwrap_or(u64::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_that_is_sent_later_has_less_time_left() {
        let key: Key = "k".parse().expect("a key");
        let put = |ttl_ms| Effect::Put {
            key: key.clone(),
            value: Blob::from_static(b"v"),
            content_type: None,
            version: Version(7),
            ttl_ms,
            marked: None,
        };
        assert_eq!(put(Some(1000)).aged(Duration::from_micros(250_900)), put(Some(750)));
        assert_eq!(put(Some(1000)).aged(Duration::from_secs(9)), put(Some(0)));
        assert_eq!(put(None).aged(Duration::from_secs(9)), put(None));
    }
}
