//! Checksums that copies of a table compare.
//!
//! Each record is stored with a hash of everything that replicas must agree on. The digest of a table is the sum of
//! these hashes. An insert adds one and a removal subtracts one, in any order. There are also sums of 64 *buckets* of
//! keys, so that copies that differ needn't send each other all their keys.
//!
//! A removal subtracts the *stored* hash. So flipped bits in a record don't change the sums;
//! [`Table::scrub`](super::Table::scrub) finds them by hashing the record again. A wrong record with a matching hash
//! changes the sums, so the comparison finds it.

use std::ops::Bound;

use bincode::{Decode, Encode};
use jumpgate_collections::{RowHash, Stamp};
use jumpgate_types::api::{CollectionId, ContentType, Key};
use jumpgate_types::base::Version;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::index::Index;
use super::record::Parts;
use super::walk::{Step, prefetched};
use super::{Record, Stored};

/// The number of buckets.
pub const BUCKETS: usize = 64;
/// Tables up to this size keep no sums of buckets. They are computed when needed.
const RECORDS_WITHOUT_BUCKETS: usize = 256;
/// The seed of record hashes: "entropy!" in ASCII.
const SEED: u64 = 0x656e_7472_6f70_7921;

/// The sums of a table's buckets.
pub type Buckets = [u64; BUCKETS];

/// The hash that a record is stored with: the upper 56 bits of XXH3 of its key, version, value, content type, and
/// whether it expires.
///
/// The hash omits the expiry time, because every replica counts that time on its own clock. The hash detects flipped
/// bits and missing effects, not attacks by chosen values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecordHash(pub u64);

impl RecordHash {
    /// The hash of `record` under `key`.
    #[must_use]
    pub fn of(key: &Key, record: &Record) -> Self {
        Self::of_borrowed(key, record.as_parts())
    }

    /// Like [`Self::of`], for a record whose parts are borrowed.
    pub(super) fn of_borrowed(key: &Key, parts: Parts<'_>) -> Self {
        let content_type = parts.content_type.map(ContentType::stored_bytes);
        Self::of_parts(key.as_bytes(), parts.value, content_type, parts.version, parts.expires_at.is_some())
    }

    /// The hash of a record's parts.
    pub(super) fn of_parts(
        key: &[u8],
        value: &[u8],
        content_type: Option<&[u8]>,
        version: Version,
        expires: bool,
    ) -> Self {
        if let Some((id, address)) = CollectionId::of_row(key) {
            return Self::of_row(id, Stamp { version, hash: RowHash::of(address, value) });
        }
        let flags = u64::from(content_type.is_some()) | u64::from(expires) << 1;
        // Each part has a fixed place, so no two records give the same bytes.
        let parts = [
            xxh3_64(key),
            hash_of_value(value),
            value.len() as u64,
            xxh3_64(content_type.unwrap_or_default()),
            version.0,
            flags,
        ];
        let mut bytes = [0; 48];
        for (place, part) in bytes.chunks_exact_mut(8).zip(parts) {
            place.copy_from_slice(&part.to_le_bytes());
        }
        // The other eight bits of a packed record hold its flags.
        Self(xxh3_64_with_seed(&bytes, SEED) >> 8)
    }

    /// The hash of a row as a record. It and the row's own hash follow from each other, so only that one is stored.
    pub(super) fn of_row(id: CollectionId, stamp: Stamp) -> Self {
        Self(stamp.hash.0 ^ row_mask(id, stamp.version))
    }

    /// The reverse of [`Self::of_row`].
    pub(super) fn to_row(self, id: CollectionId, version: Version) -> RowHash {
        RowHash((self.0 ^ row_mask(id, version)) & u64::MAX >> 8)
    }
}

fn row_mask(id: CollectionId, version: Version) -> u64 {
    xxh3_64_with_seed(&id.prefix(), version.0) >> 8
}

/// The checksum of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Digest {
    /// The sum of the hashes of its records.
    pub sum: u64,
    /// The number of records and rows.
    pub records: u64,
}

/// A set of buckets, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BucketSet(pub u64);

impl BucketSet {
    /// The buckets whose sums differ.
    #[must_use]
    pub fn differing(one: &Buckets, other: &Buckets) -> Self {
        let pairs = one.iter().zip(other).enumerate();
        Self(pairs.fold(0, |set, (bucket, (one, other))| set | u64::from(one != other) << bucket))
    }

    /// Whether `key` falls into one of them.
    #[must_use]
    pub fn contains(self, key: &[u8]) -> bool {
        let prefix = CollectionId::of_row(key).map(|(id, _)| id.prefix());
        self.0 >> bucket_of(prefix.as_ref().map_or(key, |prefix| prefix)) & 1 == 1
    }
}

/// The bucket of a record's key, or of the prefix of a collection's rows.
pub(super) fn bucket_of(key: &[u8]) -> usize {
    (xxh3_64(key) >> 58) as usize
}

/// The sums of a table, updated with every change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sums {
    pub(super) sum: u64,
    buckets: Option<Box<Buckets>>,
    recount: Option<Box<Recount>>,
}

/// The sums are being computed again, in steps.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Recount {
    /// The last key that was counted.
    reached: Option<Key>,
    /// The sums up to that key. They follow later changes there.
    sums: Sums,
}

impl Sums {
    /// The sums of `count` records.
    pub(super) fn of<'a>(count: usize, records: impl Iterator<Item = &'a Stored>) -> Self {
        let mut sums = Self::default();
        if count > RECORDS_WITHOUT_BUCKETS {
            sums.buckets = Some(Box::new([0; BUCKETS]));
        }
        records.for_each(|stored| sums.add(stored.key_bytes(), stored.hash()));
        sums
    }

    pub(super) fn add(&mut self, key: &[u8], hash: RecordHash) {
        self.sum = self.sum.wrapping_add(hash.0);
        if let Some(buckets) = &mut self.buckets {
            let bucket = &mut buckets[bucket_of(key)];
            *bucket = bucket.wrapping_add(hash.0);
        }
        if let Some(recount) = &mut self.recount {
            recount.follow(key, hash);
        }
    }

    pub(super) fn remove(&mut self, key: &[u8], hash: RecordHash) {
        self.add(key, RecordHash(hash.0.wrapping_neg()));
    }

    /// The record of `key` has another hash now.
    pub(super) fn replace(&mut self, key: &[u8], before: RecordHash, after: RecordHash) {
        self.add(key, RecordHash(after.0.wrapping_sub(before.0)));
    }

    /// Whether a table of this size should have sums of buckets and has none.
    pub(super) fn lacks_buckets(&self, records: usize) -> bool {
        self.buckets.is_none() && records > RECORDS_WITHOUT_BUCKETS
    }

    /// The sums of the buckets, if they are kept.
    pub(super) fn buckets(&self) -> Option<&Buckets> {
        self.buckets.as_deref()
    }

    /// Begins to compute the sums again.
    pub(super) fn begin_recount(&mut self) {
        let buckets = self.buckets.as_ref().map(|_| Box::new([0; BUCKETS]));
        self.recount = Some(Box::new(Recount { reached: None, sums: Self { buckets, ..Self::default() } }));
    }

    pub(super) const fn is_recounting(&self) -> bool {
        self.recount.is_some()
    }

    /// Counts up to `records_max` more of the records in `index`. After the last one it corrects the sums, and returns whether
    /// they were wrong.
    pub(super) fn go_on_recounting(&mut self, index: &Index, records_max: usize) -> bool {
        let Some(mut recount) = self.recount.take() else { return false };
        let after = recount.reached.take();
        let start = after.as_ref().map_or(Bound::Unbounded, |after| Bound::Excluded(after.as_bytes()));
        let mut step = Step::of(prefetched(|| index.range(start)), records_max);
        step.by_ref().for_each(|stored| recount.sums.add(stored.key_bytes(), stored.hash()));
        recount.reached = step.reached();
        if recount.reached.is_some() {
            // A damaged key has a substitute, which may lie anywhere. Such a count is given up.
            let is_sound = recount.reached.as_ref().is_some_and(|key| index.find(key.as_bytes()).is_some());
            self.recount = (is_sound && recount.reached > after).then_some(recount);
            return false;
        }
        let is_wrong = !recount.sums.agrees(self);
        if is_wrong {
            *self = recount.sums;
        }
        is_wrong
    }

    /// Whether both are equal, as far as both have sums.
    pub(super) fn agrees(&self, other: &Self) -> bool {
        let buckets = self.buckets.as_ref().zip(other.buckets.as_ref());
        self.sum == other.sum && buckets.is_none_or(|(one, other)| one == other)
    }
}

impl Recount {
    #[cold]
    fn follow(&mut self, key: &[u8], hash: RecordHash) {
        if self.reached.as_ref().is_some_and(|reached| key <= reached.as_bytes()) {
            self.sums.add(key, hash);
        }
    }
}

/// The sums of the buckets of these records.
pub(super) fn buckets_of<'a>(records: impl Iterator<Item = &'a Stored>) -> Buckets {
    let mut sums = Sums { buckets: Some(Box::new([0; BUCKETS])), ..Sums::default() };
    records.for_each(|stored| sums.add(stored.key_bytes(), stored.hash()));
    sums.buckets.map_or([0; BUCKETS], |buckets| *buckets)
}

/// XXH3 of a value. Both libraries give the same result, but `twox_hash` chooses the processor's widest instructions at
/// run time, which pays only for long values.
fn hash_of_value(value: &[u8]) -> u64 {
    if value.len() < 1024 { xxh3_64(value) } else { twox_hash::XxHash3_64::oneshot(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_length_have_the_hash_of_earlier_releases() {
        let bytes: Vec<u8> = (0..40_000_u64).flat_map(|nth| xxh3_64(&nth.to_le_bytes()).to_le_bytes()).collect();
        for value in (0..4200).chain([65_536, 300_001]).map(|length| &bytes[length % 7..][..length]) {
            assert_eq!(hash_of_value(value), xxh3_64(value), "{} bytes", value.len());
        }
    }
}
