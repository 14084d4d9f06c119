//! The records of one key space in one table, with their sums, deadlines and size.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_collections::Head;
use jumpgate_types::api::follow::is_mark;
use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{Key, KeySpace, RESERVED};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, Version};

use super::Stored;
use super::collections::Collections;
use super::digest::{Buckets, RecordHash, Sums, buckets_of};
use super::expiry::Expiry;
use super::index::{Index, Place};
use super::record::Parts;

/// How much one table holds of a key space. Records that have expired count until they are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// The number of keys.
    pub keys: u64,
    /// How many of them have an expiry.
    pub expiring: u64,
    /// Their accounted size.
    pub bytes: u64,
    /// The sum of the deadlines, in nanoseconds of this node's clock.
    pub deadlines: u128,
}

impl Census {
    /// The time that keys with an expiry have left on average.
    #[must_use]
    pub fn average_ttl(&self, now: Instant) -> Duration {
        let deadline = self.deadlines.checked_div(self.expiring.into()).unwrap_or(0);
        Duration::from_millis(Instant::expiry_at(deadline).ttl_ms(now))
    }
}

/// The records of one key space. A database has its own, so that it can be emptied at once.
///
/// Invariants ([`Records::check_invariants`]):
/// - `bytes` is the sum over all records, and `sums` that of their stored hashes;
/// - exactly the records with a deadline are in `expiry`.
#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    pub index: Index,
    pub sums: Sums,
    pub expiry: Expiry,
    /// The hashes with fields that expire, by their earliest deadlines. `None` if it never had any.
    #[allow(clippy::box_collection, reason = "most tables have none, and there are thousands")]
    pub expiring_hashes: Option<Box<BTreeSet<(u64, Key)>>>,
    pub bytes: usize,
    /// The rows of its collections, with sums of their own. `None` if it never had any.
    pub collections: Option<Box<Collections>>,
    pub space: KeySpace,
    /// An upper bound for the versions of the records. It is kept only for databases.
    pub version_max: Version,
    /// Whether these are the records of a database that [follows a Redis](jumpgate_types::api::follow).
    pub is_followed: bool,
    /// The census of the keys that begin with [`RESERVED`]; `None` if there never was such a key.
    reserved: Option<Box<Census>>,
}

impl Records {
    /// No records of `space`.
    pub(super) fn of(space: KeySpace) -> Self {
        Self { space, ..Self::default() }
    }

    /// What clients have stored.
    pub(super) fn census(&self) -> Census {
        let reserved = self.reserved();
        Census {
            keys: (self.index.len() as u64).saturating_sub(reserved.keys),
            expiring: (self.expiry.len() as u64).saturating_sub(reserved.expiring),
            bytes: (self.all_bytes() as u64).saturating_sub(reserved.bytes),
            deadlines: self.expiry.sum().saturating_sub(reserved.deadlines),
        }
    }

    /// When the next record expires. In a followed database none does.
    #[inline]
    pub(super) fn next_deadline(&self) -> Instant {
        if self.is_followed { Instant::FAR } else { self.expiry.next_deadline() }
    }

    /// The accounted size of records and rows.
    #[inline]
    pub(super) fn all_bytes(&self) -> usize {
        self.bytes + self.collections.as_ref().map_or(0, |collections| collections.bytes)
    }

    /// Stores a record unless one that is at least as new is here. Returns whether it did.
    #[inline]
    pub(super) fn insert(&mut self, key: &Key, parts: Parts<'_>, hash: RecordHash) -> bool {
        // A write usually replaces an older record, and most of its cost is the search. So search once.
        let Some(stored) = self.index.find_mut(key.as_bytes()) else {
            self.add(key, Stored::of_parts(key, parts, hash));
            return true;
        };
        if stored.version() >= parts.version {
            return false;
        }
        let may_have_deadline = parts.content_type.is_some() && parts.value.len() == Head::EXPIRING_BYTES;
        if !may_have_deadline && let Some(replaced) = stored.overwrite(parts, hash) {
            self.sums.replace(key.as_bytes(), replaced, hash);
            return true;
        }
        let before = Share::of(stored);
        stored.replace(key, parts, hash);
        let share = Share::of(stored);
        self.forget(key, before);
        self.account(key, share);
        true
    }

    /// Like [`Self::insert`], for a series of keys in rising order. `place` is where the previous key went, which
    /// usually saves the search.
    pub(super) fn insert_next(&mut self, place: &mut Place, key: &Key, parts: Parts<'_>, hash: RecordHash) {
        if self.index.is_free(*place, key.as_bytes()) {
            let stored = Stored::of_parts(key, parts, hash);
            let share = Share::of(&stored);
            self.index.insert_at(place, stored);
            self.account(key, share);
        } else {
            self.insert(key, parts, hash);
            *place = self.index.place_after(key.as_bytes());
        }
    }

    /// Stores the record of a key that has none.
    #[inline]
    pub(super) fn add(&mut self, key: &Key, stored: Stored) {
        let share = Share::of(&stored);
        self.index.replace(stored);
        self.account(key, share);
    }

    /// Removes the record of `key`, if there is one.
    pub(super) fn remove(&mut self, key: &Key) {
        if let Some(share) = self.index.take(key.as_bytes()).as_ref().map(Share::of) {
            if !is_enforced(Rule::DigestsDropDeleted) {
                self.sums.add(key.as_bytes(), share.hash);
            }
            self.forget(key, share);
        }
    }

    /// A copy of the records that are newer than `version`. It reads all.
    pub(super) fn newer_than(&self, version: Version) -> Self {
        let mut newer = Self { version_max: self.version_max, ..Self::of(self.space) };
        let records = self.index.iter().filter(|stored| stored.version() > version);
        records.for_each(|stored| newer.add(&stored.key(), stored.clone()));
        newer.collections = self.collections.as_ref().map(|collections| Box::new(collections.newer_than(version)));
        newer
    }

    /// The sums of the buckets.
    pub(super) fn buckets(&self) -> Buckets {
        self.sums.buckets().copied().unwrap_or_else(|| buckets_of(self.index.iter()))
    }

    /// Sums up the stored hashes again, and corrects the kept sums if they were wrong. Returns whether they were.
    pub(super) fn recount(&mut self) -> bool {
        let counted = Sums::of(self.index.len(), self.index.iter());
        let is_wrong = !counted.agrees(&self.sums);
        if is_wrong {
            self.sums = counted;
        }
        self.collections.iter_mut().for_each(|collections| collections.begin_recount());
        is_wrong | self.collections.as_mut().is_some_and(|collections| collections.go_on_recounting(usize::MAX))
    }

    /// Panics if the records contradict their sums. It reads all.
    pub(super) fn check_invariants(&self) {
        self.index.check_invariants();
        self.expiry.check_invariants();
        self.collections.iter().for_each(|collections| collections.check_invariants());
        let bytes: usize = self.index.iter().map(Stored::bytes).sum();
        assert_eq!(self.bytes, bytes, "accounted bytes differ from the sum over the records");
        assert!(
            Sums::of(self.index.len(), self.index.iter()).agrees(&self.sums),
            "the digest differs from the sum over the records"
        );
        let expiring = self.index.iter().filter(|stored| stored.expires_at().is_some()).count();
        assert_eq!(self.expiry.len(), expiring, "the index of deadlines differs from the records");
        let is_current =
            |(at, key): &(u64, Key)| self.index.find(key.as_bytes()).and_then(Stored::field_deadline) == Some(*at);
        assert!(
            self.expiring_hashes.iter().all(|all| all.iter().all(is_current)),
            "the index of expiring fields differs from the records"
        );
        let reserved = self.index.iter().filter(|stored| is_reserved(stored.key_bytes())).count();
        assert_eq!(self.reserved().keys, reserved as u64, "reserved keys were miscounted");
    }

    fn reserved(&self) -> Census {
        self.reserved.as_deref().copied().unwrap_or_default()
    }

    /// Adds a record that was just stored to the sums.
    fn account(&mut self, key: &Key, share: Share) {
        self.bytes += share.bytes;
        self.is_followed |= forbids(Rule::FollowedKeysStay, is_mark(key));
        self.sums.add(key.as_bytes(), share.hash);
        if self.sums.lacks_buckets(self.index.len()) {
            self.sums = Sums::of(self.index.len(), self.index.iter());
        }
        if let Some(deadline) = share.deadline {
            self.expiry.insert(deadline, key);
        }
        if let Some(deadline) = share.field_deadline.filter(|_| !key.name().starts_with(STAGING.as_bytes())) {
            self.expiring_hashes.get_or_insert_default().insert((deadline, key.clone()));
        }
        if is_reserved(key.as_bytes()) {
            let reserved = self.reserved.get_or_insert_default();
            reserved.keys += 1;
            reserved.expiring += u64::from(share.deadline.is_some());
            reserved.bytes += share.bytes as u64;
            reserved.deadlines += share.deadline.map_or(0, |at| u128::from(at.0));
        }
    }

    /// Subtracts a removed record from the sums.
    fn forget(&mut self, key: &Key, share: Share) {
        self.bytes -= share.bytes;
        self.is_followed = self.is_followed && !is_mark(key);
        self.sums.remove(key.as_bytes(), share.hash);
        if let Some(deadline) = share.deadline {
            self.expiry.remove(deadline, key);
        }
        if let Some(deadline) = share.field_deadline {
            self.expiring_hashes.get_or_insert_default().remove(&(deadline, key.clone()));
        }
        if is_reserved(key.as_bytes()) {
            // Damaged memory may have changed the record since it was counted.
            let Census { keys, expiring, bytes, deadlines } = &mut **self.reserved.get_or_insert_default();
            *keys = keys.saturating_sub(1);
            *expiring = expiring.saturating_sub(u64::from(share.deadline.is_some()));
            *bytes = bytes.saturating_sub(share.bytes as u64);
            *deadlines = deadlines.saturating_sub(share.deadline.map_or(0, |at| u128::from(at.0)));
        }
    }
}

#[inline]
fn is_reserved(key: &[u8]) -> bool {
    key.starts_with(RESERVED.as_bytes())
}

/// What one record adds to the sums.
struct Share {
    bytes: usize,
    /// The stored hash. The sums must not follow bits that have flipped since.
    hash: RecordHash,
    deadline: Option<Instant>,
    field_deadline: Option<u64>,
}

impl Share {
    fn of(stored: &Stored) -> Self {
        Self {
            bytes: stored.bytes(),
            hash: stored.hash(),
            deadline: stored.expires_at(),
            field_deadline: stored.field_deadline(),
        }
    }
}
