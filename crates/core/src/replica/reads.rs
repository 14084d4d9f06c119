//! Reads from a replica. The shard decides whether its node may read, and the replica's role decides the rest.

use std::collections::BTreeMap;
use std::hint::black_box;

use jumpgate_collections::LongString;
use jumpgate_types::api::{Key, Value};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{BlobRef, Instant};

use super::{NotServing, Replica, ReplicaRole};
use crate::store::{Record, Stored, Table};

impl Replica {
    /// The committed value of `key`. This is linearizable if the caller has a lease for the partition.
    ///
    /// # Errors
    /// If this replica doesn't serve. Also if the record of `key` is damaged or has [expired](Replica::has_run_out).
    pub fn read(&self, now: Instant, key: &Key) -> Result<Option<Value>, NotServing> {
        self.tell(now, key, self.table.read(key))
    }

    /// The same as [`Replica::read`] for several keys, each with its replica. This is faster than separate reads,
    /// because the cache misses of all searches overlap.
    pub fn read_all(now: Instant, places: &[(&Self, &Key)]) -> Vec<Result<Option<Value>, NotServing>> {
        let tables: Vec<(&Table, &Key)> = places.iter().map(|(replica, key)| (&replica.table, *key)).collect();
        let records = Table::read_all(&tables);
        places.iter().zip(records).map(|((replica, key), record)| replica.tell(now, key, record)).collect()
    }

    /// The string of `key`, whose `record` is that of this table.
    ///
    /// # Errors
    /// As for [`Replica::read`]. Also if the record has expired, or is the head of a collection or of a long string.
    #[inline]
    pub(crate) fn string<'a>(
        &self,
        now: Instant,
        key: &Key,
        record: Option<&'a Stored>,
    ) -> Result<Option<BlobRef<'a>>, NotServing> {
        let is_head =
            |stored: &Stored| stored.has_content_type() && stored.content_type().is_none_or(|it| it.is_head());
        let is_plain = record.is_none_or(|stored| !stored.is_expired(now) && !is_head(stored));
        if is_plain && self.may_tell(key) { Ok(record.map(Stored::as_blob)) } else { Err(NotServing) }
    }

    /// The same for a long string. `None` if `record` is no head of one, or if [`Self::string`] would fail for a whole string.
    #[cold]
    pub(crate) fn long_string(&self, now: Instant, key: &Key, record: &Stored) -> Option<LongString> {
        if !record.content_type()?.is_long_string() || record.is_expired(now) || !self.may_tell(key) {
            return None;
        }
        let (id, _) = record.rows()?;
        if self.verifying.has_rotten_rows(&self.table, id) {
            return None;
        }
        LongString::read(&record.to_blob(), self.table.rows(id).cloned())
    }

    #[inline]
    fn may_tell(&self, key: &Key) -> bool {
        self.is_serving() && !self.verifying.is_rotten(&self.table, key)
    }

    /// The answer to a read that has found `record`.
    fn tell(&self, now: Instant, key: &Key, record: Option<&Stored>) -> Result<Option<Value>, NotServing> {
        if !self.may_tell(key) {
            return Err(NotServing);
        }
        match record {
            Some(record) if !record.is_expired(now) => Ok(Some(record.to_value(now, false))),
            Some(_) if !self.tells_of(key) => Err(NotServing),
            _ => Ok(None),
        }
    }

    /// The committed value of `key` in a backup. This is linearizable if the caller is the leader with a lease, and its
    /// newest record has this copy in sync (`docs/internals/protocol.md`, "Reads at the leader").
    ///
    /// # Errors
    /// If this isn't a complete backup, or an effect on the key may be uncommitted. Also if only the primary can
    /// decide: whether a record has expired, and what a damaged one should be.
    pub fn read_backup(&self, now: Instant, key: &Key) -> Result<Option<Value>, NotServing> {
        let is_whole = self.role == ReplicaRole::Backup && !self.following.is_scanning();
        let is_newest = self.record.change == self.heard && self.record.epoch == self.epoch;
        if forbids(Rule::LeaderReadsInSync, !is_whole) || !is_newest {
            return Err(NotServing);
        }
        if forbids(Rule::LeaderReadsCommitted, self.log.may_be_pending(key))
            || self.verifying.is_rotten(&self.table, key)
        {
            return Err(NotServing);
        }
        match self.table.read(key) {
            // Only the primary can tell whether the record has expired. Here its time to live began later, and runs on
            // another clock.
            Some(record) if forbids(Rule::PrimaryDecidesExpiry, record.expires_at().is_some()) => Err(NotServing),
            Some(_) => Ok(self.read_applied(now, key, false)),
            None => Ok(None),
        }
    }

    /// A committed value of `key`, marked as stale. It may have been replaced since.
    ///
    /// # Errors
    /// If this replica isn't in sync, or an effect on the key may have been acknowledged without this copy knowing of
    /// the commit. Otherwise a client could miss its own last write.
    pub fn read_stale(&self, now: Instant, key: &Key) -> Result<Option<Value>, NotServing> {
        if !is_enforced(Rule::StaleReadsAreCommitted) {
            // Only with the rule broken: return a value that may be uncommitted, and don't mark it.
            let read = self.read_degraded(now, key)?;
            return Ok(read.map(|value| Value { degraded: false, ..value }));
        }
        if self.holds_all() && !self.verifying.is_rotten(&self.table, key) && !self.log.may_be_pending(key) {
            Ok(self.read_applied(now, key, true))
        } else {
            Err(NotServing)
        }
    }

    /// The newest known value of `key`, committed or not, marked as stale and degraded. The survivors of a lost
    /// majority use it: every in-sync copy has all effects that may have been acknowledged.
    ///
    /// # Errors
    /// If this replica isn't in sync.
    pub fn read_degraded(&self, now: Instant, key: &Key) -> Result<Option<Value>, NotServing> {
        if !self.holds_all() {
            return Err(NotServing);
        }
        let mut newest = Table::default();
        let table = match self.log.last_uncommitted(key) {
            Some((received, effect)) => {
                newest.apply(received, &effect);
                &newest
            }
            None if self.verifying.is_rotten(&self.table, key) => return Err(NotServing),
            None => &self.table,
        };
        let record = table.read(key).filter(|record| !record.is_expired(now));
        Ok(record.map(|record| Value { degraded: true, ..record.to_value(now, true) }))
    }

    /// The last uncommitted effect on each key, as a record or `None` for a delete. Like [`Replica::read_degraded`],
    /// this serves the survivors of a lost majority. If the result has the key [`Key::all_of`] a database, that
    /// database was flushed, and none of its committed records count.
    #[must_use]
    pub fn uncommitted_records(&self, now: Instant) -> BTreeMap<Key, Option<Stored>> {
        let mut records = BTreeMap::new();
        for (_, entry) in self.log.uncommitted_entries() {
            for effect in entry.effect.unpacked().iter().chain([&*entry.effect]) {
                let Some(key) = effect.key() else { continue };
                if key.whole_database().is_some() {
                    records.retain(|earlier, _| !key.covers(earlier));
                }
                let stored = Record::of(entry.received, effect).map(|record| Stored::new(key, record));
                records.insert(key.clone(), stored.filter(|stored| !stored.is_expired(now)));
            }
        }
        records
    }

    /// The committed records of several replicas, each in key order and without expired ones: those after `after` that
    /// [a listing of `prefix` has](Key::is_listed). Searching all replicas together is faster than one by one. The caller checks whether it may
    /// read ([`Replica::is_serving`], [`Replica::holds_all`]).
    pub fn scans<'a>(
        replicas: &[&'a Self],
        now: Instant,
        prefix: &'a [u8],
        after: Option<&Key>,
    ) -> Vec<impl Iterator<Item = &'a Stored> + use<'a>> {
        let tables: Vec<&'a Table> = replicas.iter().map(|replica| &replica.table).collect();
        let scans = Table::scans(&tables, prefix, after).into_iter();
        // Keys that are no text sort last. The scan ends at the first such key, even if its record has expired.
        let scans = scans.map(|records| records.take_while(move |stored| Key::is_listed(stored.key_bytes(), prefix)));
        scans.map(|records| records.filter(move |stored| !stored.is_expired(now))).collect()
    }

    fn read_applied(&self, now: Instant, key: &Key, stale: bool) -> Option<Value> {
        let record = self.table.read(key)?;
        (!record.is_expired(now)).then(|| record.to_value(now, stale))
    }
}

// ---- prefetch -------------------------------------------------------------------------------------------------------
// Brings what several inputs or effects will need into the processor's cache at once. One by one, each would wait for memory
// several times.

/// How many uncommitted effects are prefetched before a message is handled. A larger commit prefetches for itself.
const FIRST_EFFECTS: usize = 2;

impl Replica {
    /// Prefetches the records of several keys, each with its replica.
    pub fn prefetch(places: &[(&Self, &Key)]) {
        black_box(places.iter().filter(|(replica, _)| replica.primary.is_some()).count());
        black_box(places.iter().filter(|(replica, _)| replica.is_serving()).count());
        let tables: Vec<(&Table, &Key)> = places.iter().map(|(replica, key)| (&replica.table, *key)).collect();
        Table::prefetch(&tables);
    }

    /// The keys of the first uncommitted effects.
    pub fn first_uncommitted_keys(&self) -> impl Iterator<Item = &Key> {
        let entries = self.log.uncommitted_entries().take(FIRST_EFFECTS);
        entries.filter_map(|(_, entry)| entry.effect.key())
    }
}
