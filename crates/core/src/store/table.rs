//! The table of one partition.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::panic::RefUnwindSafe;
use std::time::Duration;

use super::RECORD_OVERHEAD_BYTES;
use super::walk::prefetched;
use jumpgate_collections::RowChanges;
use jumpgate_collections::{RowHash, Stamp};
use jumpgate_types::api::{CollectionId, Database, Idempotency, Key, KeySpace};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, Level, Version, expiry_size};

use super::digest::{BucketSet, Buckets, Digest, RecordHash};
use super::garbage::{Garbage, is_slow_to_free};
use super::index::Index;
use super::recent::{Recent, Share};
use super::record::{Parts, Record};
use super::records::{Census, Records};
use super::refill::Refill;
use super::tombstones::Tombstones;
use super::{Aged, Effect, LastUse, Recalled, Remembered, Stored};

/// The result of hashing a part of a table again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// The last key of the part; `None` at the end of the table.
    pub reached: Option<Key>,
    /// The number of records hashed.
    pub records: u64,
    /// Their accounted size in bytes.
    pub bytes: u64,
    /// Records that have changed since they were stored.
    pub rotten: Vec<(Key, Version)>,
}

impl Scrubbed {
    /// Counts a record, whose key and version `name` returns. Returns whether the next one may follow.
    fn add(&mut self, bytes: usize, is_sound: bool, bytes_max: u64, name: impl Fn() -> (Key, Version)) -> bool {
        self.records += 1;
        self.bytes += bytes as u64;
        if !is_sound {
            self.rotten.push(name());
        }
        if self.bytes >= bytes_max {
            self.reached = Some(name().0);
        }
        self.bytes < bytes_max
    }
}

/// The committed records of one partition, in key order.
///
/// Each key space has records of its own, but all are one ordered map with one digest: a database's keys begin with
/// its prefix, and sort after those of the main key space. The rows of collections follow all records.
///
/// Invariants ([`Table::check_invariants`]):
/// - each record is among those of its key space, and the databases are sorted;
/// - a key has a record or a tombstone, not both. Tombstones exist only during a scan.
#[derive(Clone, Debug, Default)]
pub struct Table {
    pub(super) main: Records,
    /// The databases that were written since they were flushed. Most tables have none.
    pub(super) databases: Box<[Records]>,
    /// During a scan: the deleted keys, with the version of the delete. A flush leaves one for [`Key::all_of`].
    pub(super) tombstones: Option<Box<Tombstones>>,
    /// Set while a scan replaces an older copy.
    pub(super) refill: Option<Box<Refill>>,
    /// The dedup entries and stored replies; `None` if there are none.
    recent: Option<Box<Recent>>,
    share: Share,
    /// What each deadline counts beyond [`Stored::bytes`], by the cluster's level.
    deadline_surcharge: u8,
    /// Dropped data that waits for [`Table::take_garbage`]. With `None`, dropped data is freed at once.
    garbage: Option<Garbage>,
    /// Set while the table is one that was read from a file.
    pub(super) loaded: Option<Box<super::loaded::Loaded>>,
    changes: u64,
}

impl Table {
    /// The record of `key`, expired or not.
    #[must_use]
    pub fn read(&self, key: &Key) -> Option<&Stored> {
        self.holder(key).index.find(key.as_bytes())
    }

    /// The record of `key`. If `key` names a row of a collection, that row is returned in the form of a record.
    #[must_use]
    pub fn find(&self, key: &Key) -> Option<Cow<'_, Stored>> {
        match key.row() {
            Some(row) => self.read_row(row).map(Cow::Owned),
            None => self.read(key).map(Cow::Borrowed),
        }
    }

    /// The records of several keys, each with its table. It takes less time than to [read](Table::read) one by one.
    #[must_use]
    pub fn read_all<'a>(searches: &[(&'a Self, &Key)]) -> Vec<Option<&'a Stored>> {
        let searches: Vec<_> = searches.iter().map(|(table, key)| (&table.holder(key).index, key.as_bytes())).collect();
        Index::find_all(&searches)
    }

    /// Brings the records of several keys into the processor's cache, each with its table.
    pub fn prefetch(searches: &[(&Self, &Key)]) {
        let searches: Vec<_> = searches.iter().map(|(table, key)| (&table.holder(key).index, key.as_bytes())).collect();
        Index::prefetch(&searches);
    }

    /// Like [`Self::prefetch`], for keys of this table.
    pub(crate) fn prefetch_keys<'a>(&self, keys: impl Iterator<Item = &'a Key>) {
        let mut searches = Vec::with_capacity(keys.size_hint().1.unwrap_or(0));
        keys.for_each(|key| searches.push((&self.holder(key).index, key.as_bytes())));
        Index::prefetch(&searches);
    }

    /// The number of records, including expired ones. Rows don't count.
    #[must_use]
    pub fn len(&self) -> usize {
        self.databases.iter().fold(self.main.index.len(), |sum, records| sum + records.index.len())
    }

    /// Whether the table is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spaces().all(|records| records.index.is_empty()) && !self.has_rows()
    }

    /// How much clients have stored here in `space`. The chunks of files and other reserved keys don't count. It reads no record.
    #[must_use]
    pub fn census(&self, space: KeySpace) -> Census {
        let census = self.records_in(space).map(Records::census).unwrap_or_default();
        Census { bytes: census.bytes + census.expiring * u64::from(self.deadline_surcharge), ..census }
    }

    /// The accounted memory: [`Self::bytes_of`] each record, the rows, and the dedup entries.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let databases: usize = self.databases.iter().map(Records::all_bytes).sum();
        let bytes = self.main.all_bytes() + databases + self.recent().map_or(0, Recent::bytes);
        if self.deadline_surcharge == 0 { bytes } else { bytes + self.surcharges() }
    }

    #[inline(never)]
    fn surcharges(&self) -> usize {
        self.spaces().map(|records| records.expiry.len()).sum::<usize>() * usize::from(self.deadline_surcharge)
    }

    /// The accounted size of one of its records.
    #[must_use]
    pub fn bytes_of(&self, stored: &Stored) -> usize {
        stored.bytes() + if stored.expires_at().is_some() { self.deadline_surcharge.into() } else { 0 }
    }

    /// Sets the cluster's level, which decides the accounted size of all deadlines.
    pub(crate) const fn set_level(&mut self, level: Level) {
        self.deadline_surcharge = expiry_size::surcharge(level);
    }

    /// The accounted size of the tombstones, and of the keys that a refill has replaced. Both exist only while the
    /// table is filled.
    pub(crate) fn fill_bytes(&self) -> usize {
        self.tombstones.as_deref().map_or(0, Tombstones::bytes) + self.refill.as_deref().map_or(0, Refill::bytes)
    }

    /// The dedup entries of recent writes; `None` if there are none.
    #[must_use]
    pub fn recent(&self) -> Option<&Recent> {
        self.recent.as_deref()
    }

    /// How many puts and deletes of records this table has [applied](Self::apply).
    #[must_use]
    pub const fn changes(&self) -> u64 {
        self.changes
    }

    fn recent_mut(&mut self) -> &mut Recent {
        let recent = self.recent.get_or_insert_default();
        recent.share = self.share;
        recent
    }

    /// Sets the cluster's number of partitions. With fewer partitions, each table keeps more dedup entries.
    pub(crate) fn set_partitions(&mut self, partitions: u16) {
        self.share = Share::of(partitions);
        self.recent.iter_mut().for_each(|recent| recent.share = self.share);
    }

    /// Adds the dedup entry of a write whose effect arrived at `at`.
    pub fn remember(&mut self, at: Instant, done: Remembered) {
        self.recent_mut().remember(at, done);
    }

    /// Adds a dedup entry that has arrived from another copy `now`.
    pub fn remember_aged(&mut self, now: Instant, aged: Aged) {
        self.remember(now - Duration::from_millis(aged.age_ms), aged.done);
    }

    /// Like [`Self::remember_aged`], for many dedup entries at once.
    pub(crate) fn remember_page(&mut self, now: Instant, page: &[Aged]) {
        if !page.is_empty() {
            self.recent_mut().merge(now, page);
        }
    }

    /// What is known of the run with this idempotency key.
    #[must_use]
    pub fn recall(&self, idempotency: &Idempotency) -> Option<Recalled> {
        let (gateway, number) = idempotency.gateway_and_number()?;
        self.recent()?.replies.find(gateway, number)
    }

    /// The accounted size of the stored replies.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.recent().map_or(0, |recent| recent.replies.bytes())
    }

    /// When [`Self::forget_old_dedup_entries`] can free large replies; [`Instant::FAR`] if there are none.
    #[must_use]
    pub fn replies_old_at(&self) -> Instant {
        self.recent().map_or(Instant::FAR, |recent| recent.replies.old_at())
    }

    /// Forgets the replies that are too old `now`, and those of `gateway` below `settled`.
    pub fn settle(&mut self, now: Instant, gateway: u64, settled: u64) {
        if let Some(recent) = &mut self.recent {
            recent.replies.forget_old(now);
            recent.replies.settle(now, Version::ZERO, gateway, settled);
        }
    }

    /// Whether there is little room left for dedup entries whose idempotency keys a gateway made.
    #[must_use]
    pub fn is_short_of_dedup_entries(&self) -> bool {
        self.recent().is_some_and(|recent| recent.of_gateways.is_nearly_full())
    }

    /// The stored replies after the key `after`, in the form of records for another copy. [`Table::insert_hashed`] takes them.
    pub fn stored_replies<'a>(&'a self, after: Option<&'a Key>) -> impl Iterator<Item = Stored> + 'a {
        let recent = self.recent().filter(|_| is_enforced(Rule::CopiesGetStoredReplies));
        recent.into_iter().flat_map(move |recent| recent.replies.records(after))
    }

    /// Whether some dedup entries or stored replies are too old `now`.
    #[must_use]
    pub fn has_old_dedup_entries(&self, now: Instant) -> bool {
        self.recent().is_some_and(|recent| recent.has_old(now))
    }

    /// Forgets the dedup entries and stored replies that are too old `now`.
    pub fn forget_old_dedup_entries(&mut self, now: Instant) {
        if let Some(recent) = &mut self.recent {
            recent.forget_old(now);
            if recent.is_empty() {
                self.recent = None;
            }
        }
    }

    /// Forgets all dedup entries and stored replies. Only tests may do that.
    #[cfg(any(test, feature = "sim"))]
    pub fn forget_recent(&mut self) {
        self.recent = None;
    }

    /// Applies a committed effect that arrived at `received`. Its time to live counts from then.
    ///
    /// An effect that is older than the stored version changes nothing. This happens only while a table is being
    /// filled: the scan may have brought the later state first.
    ///
    /// The delete of [`Key::all_of`] a database is a *flush*: it removes the database's records without reading them.
    /// It also removes newer records that a scan has brought, because the effects that wrote them are still to come.
    pub fn apply(&mut self, received: Instant, effect: &Effect) {
        if let Some(marked) = effect.dedup_entry() {
            self.remember(received, Remembered { marked, version: effect.version() });
        }
        if self.refill.is_some()
            && let Some(key) = effect.key()
        {
            self.name(key, effect.version());
        }
        match effect {
            Effect::Put { key, value, content_type, version, ttl_ms, .. } => {
                let expires_at = ttl_ms.map(|left| received.expiry_after(left));
                let parts = Parts { value, content_type: content_type.as_ref(), version: *version, expires_at };
                self.insert(key, parts, RecordHash::of_borrowed(key, parts));
                self.changes += 1;
            }
            Effect::Delete { key, version, .. } | Effect::Evict { key, version } => {
                self.delete(key, *version);
                self.changes += 1;
            }
            Effect::Rows { version, id, changes } => self.apply_rows(*id, *version, changes),
            Effect::Packed { .. } => effect.unpacked().iter().for_each(|change| self.apply(received, change)),
            Effect::Run { version, run, .. } => self.recent_mut().replies.remember(received, *version, run),
            Effect::EpochStart { .. } | Effect::BatchStart { .. } => {}
        }
    }

    fn delete(&mut self, key: &Key, version: Version) {
        match (key.whole_database(), key.whole_collection()) {
            (Some(database), _) => self.flush(database, version, self.may_have_old_after(version)),
            (_, Some(id)) => self.drop_rows(id),
            _ if self.newest(key).is_some_and(|known| known >= version) => return,
            _ => self.remove(key),
        }
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.insert(key.clone(), version);
        }
    }

    /// Applies changes of rows. During a scan each row is handled like a record of its own, because it may have a
    /// tombstone or be left from an older copy.
    fn apply_rows(&mut self, id: CollectionId, version: Version, changes: &RowChanges) {
        if !forbids(Rule::ScansRememberDeletedRows, self.tombstones.is_some() || self.refill.is_some()) {
            return self.home_of_rows(id, version).apply(id, version, changes);
        }
        for (address, value) in changes.iter() {
            let key = Key::of_row(id, address);
            self.name(&key, version);
            match value.map(|value| value.to_blob()) {
                Some(value) => {
                    _ = self.insert_newer(&key, Record { value, content_type: None, version, expires_at: None })
                }
                None => self.delete(&key, version),
            }
        }
    }

    /// Like [`Table::apply`] during a scan, but for effects that come in any order: the higher version wins. So a flush
    /// spares newer records, and has to read its database if there are any.
    pub fn merge(&mut self, received: Instant, effect: &Effect) {
        match (effect.key().and_then(Key::whole_database), effect) {
            (Some(database), Effect::Delete { key, version, marked, .. }) => {
                marked.iter().for_each(|&marked| self.remember(received, Remembered { marked, version: *version }));
                if self.newest(key).is_none_or(|known| known < *version) {
                    self.flush(database, *version, is_enforced(Rule::NewerRecordsOutliveFlushes));
                    self.tombstones.get_or_insert_default().insert(key.clone(), *version);
                }
            }
            _ => self.apply(received, effect),
        }
    }

    /// Inserts a record unless the table has a value or tombstone that is at least as new. Returns whether it did.
    pub fn insert_newer(&mut self, key: &Key, record: Record) -> bool {
        let parts = record.as_parts();
        self.insert(key, parts, RecordHash::of_borrowed(key, parts))
    }

    /// Inserts a record that another table held under `hash`. If it was rotten there, it counts as rotten here.
    pub fn insert_hashed(&mut self, key: &Key, record: Record, hash: RecordHash) -> bool {
        if let Some((gateway, number)) = key.reply() {
            self.recent_mut().replies.insert(gateway, number, &record);
            return false;
        }
        if !is_enforced(Rule::NewerRecordsStay) {
            if let Some(tombstones) = &mut self.tombstones {
                tombstones.remove(key);
            }
            self.repair(key, Some(record));
            return true;
        }
        self.insert(key, record.as_parts(), hash)
    }

    fn insert(&mut self, key: &Key, parts: Parts<'_>, hash: RecordHash) -> bool {
        if self.tombstones.is_some() && !self.outdates_tombstones(key, parts.version) {
            return false;
        }
        if let Some(row @ (id, _)) = key.row() {
            let is_dropped = self.tombstones.as_ref().is_some_and(|it| it.contains_key(&Key::all_rows_of(id)));
            return !forbids(Rule::DroppedRowsStayAway, is_dropped)
                && self.home_of_rows(id, parts.version).insert(row, parts.value.into(), parts.version, hash);
        }
        self.home(key, parts.version).is_some_and(|records| records.insert(key, parts, hash))
    }

    /// Whether `version` is newer than all known deletes of `key`. If so, the key's tombstone is removed.
    fn outdates_tombstones(&mut self, key: &Key, version: Version) -> bool {
        let Some(tombstones) = &mut self.tombstones else { return true };
        let flush = key.space().database().and_then(|database| tombstones.get(&Key::all_of(database)));
        let flush = flush.filter(|_| is_enforced(Rule::ScansRememberFlushes));
        if tombstones.get(key).max(flush).is_some_and(|gone| *gone >= version) {
            return false;
        }
        tombstones.remove(key);
        true
    }

    /// Removes the records of `database`. With `spares_newer`, records above `version` stay.
    fn flush(&mut self, database: Database, version: Version, spares_newer: bool) {
        let Ok(place) = self.place_of(database) else { return };
        let mut databases = std::mem::take(&mut self.databases).into_vec();
        let flushed = databases.remove(place);
        if spares_newer && flushed.version_max > version {
            databases.insert(place, flushed.newer_than(version));
        }
        self.databases = databases.into();
        self.discard(flushed.index.len(), flushed.all_bytes(), flushed);
    }

    /// Repairs `key`: stores another copy's record, or removes the key if `record` is `None`, whatever the versions
    /// are.
    pub fn repair(&mut self, key: &Key, record: Option<Record>) {
        self.remove(key);
        let Some(record) = record else { return };
        if let Some(row @ (id, _)) = key.row() {
            let hash = RecordHash::of(key, &record);
            self.home_of_rows(id, record.version).insert(row, (&record.value).into(), record.version, hash);
        } else if let Some(records) = self.home(key, record.version) {
            records.add(key, Stored::new(key, record));
        }
    }

    /// The records after `after` that begin with `prefix`, in key order. Expired ones are included, and rows are not.
    pub fn scan<'a>(&'a self, prefix: &'a [u8], after: Option<&'a Key>) -> impl Iterator<Item = &'a Stored> + 'a {
        let start = start_of(prefix, after);
        let (first, others) = self.spaces_from(start);
        let records = first.index.range(start).chain(all_of(others));
        records.take_while(move |stored| has_prefix(stored, prefix))
    }

    /// The result of [`Table::scan`] for each of about 12 to 24 tables. This is faster than one scan after the other.
    pub fn scans<'a>(
        tables: &[&'a Self],
        prefix: &'a [u8],
        after: Option<&Key>,
    ) -> Vec<impl Iterator<Item = &'a Stored> + use<'a>> {
        let start = start_of(prefix, after);
        let indices: Vec<&'a Index> = tables.iter().map(|table| &table.spaces_from(start).0.index).collect();
        let ranges = Index::ranges(&indices, start).into_iter().zip(tables);
        let ranges = ranges.map(|(first, table)| first.chain(all_of(table.spaces_from(start).1)));
        ranges.map(|records| records.take_while(|stored| has_prefix(stored, prefix))).collect()
    }

    /// Notes that the record of `key` is used `now`, and returns its last use before that.
    pub fn note_use(&mut self, key: &Key, now: LastUse) -> Option<LastUse> {
        let stored = self.holder_mut(key).index.find_mut(key.as_bytes())?;
        let before = stored.used();
        stored.set_used(now);
        Some(before)
    }

    /// Whether `space` is a database that [follows a Redis](jumpgate_types::api::follow).
    #[must_use]
    #[inline]
    pub fn is_followed(&self, space: KeySpace) -> bool {
        self.databases.iter().any(|records| records.is_followed && records.space == space)
    }

    /// The next expiry time that was not polled; [`Instant::FAR`] if there is none.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let deadlines = self.databases.iter().map(Records::next_deadline);
        deadlines.fold(self.main.expiry.next_deadline(), Instant::min)
    }

    /// For each key space, the hashes with fields that expire, by their earliest deadlines.
    #[inline]
    pub fn expiring_hashes(&self) -> impl Iterator<Item = &BTreeSet<(u64, Key)>> {
        let hashes =
            self.spaces().filter_map(|records| records.expiring_hashes.as_deref().filter(|_| !records.is_followed));
        hashes.filter(|hashes| !hashes.is_empty())
    }

    /// At most `count_max` expired records, each once. Only a primary may order their deletes.
    pub fn poll_expired(&mut self, now: Instant, count_max: usize) -> Vec<(Key, Version)> {
        let mut expired = Vec::new();
        while expired.len() < count_max
            && let Some(soonest) = self.spaces_mut().min_by_key(|records| records.next_deadline())
            && !soonest.is_followed
            && let Some(key) = soonest.expiry.poll(now)
        {
            let stored = self.read(&key).expect("the index of deadlines names records that exist");
            let version = stored.version();
            expired.push((key, version));
        }
        expired
    }

    /// Lets [`Table::poll_expired`] return all expired records again, because this replica no longer orders their
    /// deletes.
    pub fn rearm_expiry(&mut self) {
        self.spaces_mut().for_each(|records| records.expiry.rearm());
    }

    /// Removes everything.
    pub fn clear(&mut self) {
        let Self { share, deadline_surcharge, .. } = *self;
        let empty = Self { garbage: self.garbage.take(), share, deadline_surcharge, ..Self::default() };
        let cleared = std::mem::replace(self, empty);
        let deleted = cleared.tombstones.as_ref().map_or(0, |tombstones| tombstones.len());
        self.discard(cleared.len() + deleted, cleared.bytes(), cleared);
    }

    /// From now on large parts that are dropped wait for [`Table::take_garbage`]. They stop counting in
    /// [`Table::bytes`] at once.
    pub fn collect_garbage(&mut self) {
        self.garbage.get_or_insert_default();
    }

    /// What was dropped since the last call and isn't freed yet, if anything.
    #[inline]
    pub fn take_garbage(&mut self) -> Option<Garbage> {
        self.garbage.as_mut().filter(|garbage| !garbage.is_empty()).map(std::mem::take)
    }

    /// Drops `part`, which has `count` records or keys and these accounted `bytes`. If freeing it would take long, it
    /// becomes garbage instead.
    pub(crate) fn discard(&mut self, count: usize, bytes: usize, part: impl RefUnwindSafe + Send + Sync + 'static) {
        if let Some(garbage) = self.garbage.as_mut().filter(|_| is_slow_to_free(count, bytes)) {
            garbage.add(part);
        }
    }

    /// From now on deletes leave tombstones, because a scan brings records that may be older.
    pub fn begin_scan(&mut self) {
        // The records that arrive have their deadlines by another node's clock.
        self.loaded = None;
        if is_enforced(Rule::ScansRememberDeletes) {
            self.tombstones.get_or_insert_default();
        }
    }

    /// Ends the scan: no older records arrive any more.
    pub fn end_scan(&mut self) {
        self.end_refill();
        if let Some(tombstones) = self.tombstones.take() {
            self.discard(tombstones.len(), 0, tombstones);
        }
    }

    /// The tombstones after the key `after`: each deleted key, with the version of its delete.
    pub fn deleted<'a>(&'a self, after: Option<&'a Key>) -> impl Iterator<Item = (&'a Key, Version)> + 'a {
        let range = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let deleted = self.tombstones.iter().flat_map(move |tombstones| tombstones.range::<Key, _>(range));
        deleted.map(|(key, version)| (key, *version))
    }

    /// The checksum of the table. Expired records are included.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let of_rows = self.collections().flat_map(|collections| collections.buckets);
        let sum = self.spaces().map(|records| records.sums.sum).chain(of_rows).fold(0, u64::wrapping_add);
        Digest { sum, records: (self.len() + self.row_count()) as u64 }
    }

    /// The sums of its buckets.
    #[must_use]
    pub fn buckets(&self) -> Buckets {
        let mut sums = self.main.buckets();
        for buckets in self.databases.iter().map(Records::buckets).chain(self.collections().map(|it| it.buckets)) {
            sums.iter_mut().zip(buckets).for_each(|(sum, more)| *sum = sum.wrapping_add(more));
        }
        sums
    }

    /// Sums up the stored hashes again, and corrects the kept sums if they were wrong. Returns whether they were. It
    /// reads the whole table.
    pub fn recount(&mut self) -> bool {
        self.spaces_mut().fold(false, |was_wrong, records| records.recount() | was_wrong)
    }

    /// Begins a [recount](Table::recount) in steps. The table may change between them.
    pub(crate) fn begin_recount(&mut self) {
        for records in self.spaces_mut() {
            records.sums.begin_recount();
            records.collections.iter_mut().for_each(|collections| collections.begin_recount());
        }
    }

    /// Whether a recount in steps is under way.
    pub(crate) fn is_recounting(&self) -> bool {
        self.spaces().any(|records| records.sums.is_recounting()) || self.collections().any(|it| it.is_recounting())
    }

    /// Does the next step of a recount, of about `records_max` records. Returns whether the step has corrected sums.
    pub(crate) fn go_on_recounting(&mut self, records_max: usize) -> bool {
        let (mut left, mut was_wrong) = (records_max, false);
        for records in self.spaces_mut().filter(|records| records.sums.is_recounting()) {
            was_wrong |= records.sums.go_on_recounting(&records.index, records_max);
            let Some(rest) = left.checked_sub(records.index.len()) else { break };
            left = rest;
        }
        let mut collections = self.spaces_mut().filter_map(|records| records.collections.as_mut());
        was_wrong | collections.find(|it| it.is_recounting()).is_some_and(|it| it.go_on_recounting(records_max))
    }

    /// The records after `after` whose keys fall into `buckets`, in key order.
    pub fn in_buckets<'a>(
        &'a self,
        buckets: BucketSet,
        after: Option<&'a Key>,
    ) -> impl Iterator<Item = &'a Stored> + 'a {
        self.scan(&[], after).filter(move |stored| buckets.contains(stored.key_bytes()))
    }

    /// Whether the record of `key` is unchanged since it was stored, or there is none.
    #[must_use]
    pub fn is_sound(&self, key: &Key) -> bool {
        self.find(key).is_none_or(|stored| stored.is_sound())
    }

    /// Hashes the records after `after` again, up to `bytes_max` bytes or the end of the table.
    #[must_use]
    pub fn scrub(&self, after: Option<&Key>, bytes_max: u64) -> Scrubbed {
        let mut scrubbed = Scrubbed::default();
        for stored in prefetched(|| self.scan(&[], after)) {
            if !scrubbed.add(stored.bytes(), stored.is_sound(), bytes_max, || (stored.key(), stored.version())) {
                return scrubbed;
            }
        }
        for (id, row) in self.collections().flat_map(|collections| collections.after(after)) {
            let Stamp { version, hash } = row.stamp();
            let bytes = RECORD_OVERHEAD_BYTES + id.prefix().len() + row.address.len() + row.value.len();
            let is_sound = RowHash::of(row.address, &row.value) == hash;
            if !scrubbed.add(bytes, is_sound, bytes_max, || (Key::of_row(id, row.address), version)) {
                break;
            }
        }
        scrubbed
    }

    /// Panics if the table contradicts itself. It reads the whole table.
    pub fn check_invariants(&self) {
        assert!(self.spaces().is_sorted_by(|one, next| one.space < next.space), "databases out of order");
        for records in self.spaces() {
            records.check_invariants();
            let is_at_home = |stored: &Stored| Database::of_stored(stored.key_bytes()) == records.space.database();
            assert!(records.index.iter().all(is_at_home), "a record is in another key space");
        }
        self.recent().into_iter().for_each(Recent::check_invariants);
        for (key, version) in self.tombstones.iter().flat_map(|tombstones| tombstones.iter()) {
            assert!(self.find(key).is_none(), "{key:?} has a record and a tombstone of version {version}");
        }
    }

    /// The version of the last known change of `key`.
    fn newest(&self, key: &Key) -> Option<Version> {
        let stored = self.find(key).map(|stored| stored.version());
        stored.or_else(|| self.tombstones.as_ref()?.get(key).copied())
    }

    pub(super) fn remove(&mut self, key: &Key) {
        match key.row() {
            Some(row @ (id, _)) if self.rows(id).is_some() => self.home_of_rows(id, Version::ZERO).remove(row),
            _ => self.holder_mut(key).remove(key),
        }
    }

    /// An upper bound for the versions of all records in databases.
    pub(super) fn databases_version_max(&self) -> Version {
        self.databases.iter().map(|records| records.version_max).max().unwrap_or_default()
    }

    /// The records of all key spaces, in key order.
    pub(super) fn spaces(&self) -> impl Iterator<Item = &Records> {
        std::iter::once(&self.main).chain(&self.databases)
    }

    pub(super) fn spaces_mut(&mut self) -> impl Iterator<Item = &mut Records> {
        std::iter::once(&mut self.main).chain(&mut self.databases)
    }

    /// The records of `space`, unless it is a database that has none.
    pub(super) fn records_in(&self, space: KeySpace) -> Option<&Records> {
        self.spaces().find(|records| records.space == space)
    }

    /// The first key space that may have keys from `start` on, and those after it.
    #[inline]
    fn spaces_from(&self, start: Bound<&[u8]>) -> (&Records, &[Records]) {
        let (Bound::Included(start) | Bound::Excluded(start)) = start else { return (&self.main, &self.databases) };
        let has_begun = |records: &Records| records.space.database().is_some_and(|it| it.prefix()[..] <= *start);
        let (begun, others) = self.databases.split_at(self.databases.partition_point(has_begun));
        (begun.last().unwrap_or(&self.main), others)
    }

    /// Where `database` is among the databases, or would be.
    fn place_of(&self, database: Database) -> Result<usize, usize> {
        self.databases.binary_search_by_key(&KeySpace::Database(database), |records| records.space)
    }

    /// The place of the database of `key`, if it is here.
    #[inline]
    fn place_of_key(&self, key: &Key) -> Option<usize> {
        if self.databases.is_empty() { None } else { self.place_of(key.space().database()?).ok() }
    }

    /// The key space in which to look for `key`. For a database without records, that is the main key space, where the
    /// search finds nothing.
    #[inline]
    fn holder(&self, key: &Key) -> &Records {
        self.place_of_key(key).map_or(&self.main, |place| &self.databases[place])
    }

    #[inline]
    fn holder_mut(&mut self, key: &Key) -> &mut Records {
        self.place_of_key(key).map_or(&mut self.main, |place| &mut self.databases[place])
    }

    /// The key space into which a record of `key` with this version is put; `None` for the internal keys that have no
    /// record.
    #[inline]
    pub(super) fn home(&mut self, key: &Key, version: Version) -> Option<&mut Records> {
        key.is_storable().then(|| self.home_in(key.space(), version))
    }

    /// The records of `space`, into which a record or row with this version is about to be put. A database is created
    /// if necessary.
    #[inline]
    pub(super) fn home_in(&mut self, space: KeySpace, version: Version) -> &mut Records {
        let KeySpace::Database(database) = space else { return &mut self.main };
        let place = self.place_of(database).unwrap_or_else(|place| {
            let mut databases = std::mem::take(&mut self.databases).into_vec();
            databases.insert(place, Records::of(KeySpace::Database(database)));
            self.databases = databases.into();
            place
        });
        let records = &mut self.databases[place];
        records.version_max = records.version_max.max(version);
        records
    }
}

/// All records of these key spaces, in order.
fn all_of(spaces: &[Records]) -> impl Iterator<Item = &Stored> {
    spaces.iter().flat_map(|records| records.index.iter())
}

/// Whether the record's key begins with `prefix`. An empty prefix isn't compared: it may point to unmapped memory, and
/// with AVX-512 glibc's `memcmp` then takes longer than hashing a record.
fn has_prefix(stored: &Stored, prefix: &[u8]) -> bool {
    prefix.is_empty() || stored.key_bytes().starts_with(prefix)
}

/// The first position after `after` that may begin with `prefix`.
fn start_of<'a>(prefix: &'a [u8], after: Option<&'a Key>) -> Bound<&'a [u8]> {
    match after {
        Some(after) if after.as_bytes() >= prefix => Bound::Excluded(after.as_bytes()),
        // Without a prefix, start at the beginning.
        _ if prefix.is_empty() => Bound::Unbounded,
        _ => Bound::Included(prefix),
    }
}

/// Faults, for tests.
#[cfg(any(test, feature = "sim"))]
impl Table {
    /// Flips a bit of the value of `key` in this copy. Returns false if the value is empty.
    pub fn rot(&mut self, key: &Key) -> bool {
        if let Some(row @ (id, _)) = key.row() {
            let Some(Ok(rotten)) = self.read_row(row).map(Stored::rotten) else { return false };
            self.remove(key);
            let (value, version) = (rotten.value().into(), rotten.version());
            return self.home_of_rows(id, version).insert(row, value, version, rotten.hash());
        }
        let index = &mut self.holder_mut(key).index;
        let Some(stored) = index.take(key.as_bytes()) else { return false };
        let (stored, has_bits) = match stored.rotten() {
            Ok(stored) => (stored, true),
            Err(stored) => (stored, false),
        };
        index.replace(stored);
        has_bits
    }

    /// Flips a bit of the stored hash of `key`. Returns false if there is no record.
    pub fn rot_hash(&mut self, key: &Key) -> bool {
        // The sums belong to the original record.
        let index = &mut self.holder_mut(key).index;
        let stored = index.take(key.as_bytes()).map(Stored::with_rotten_hash);
        stored.is_some_and(|stored| index.replace(stored).is_none())
    }
}
