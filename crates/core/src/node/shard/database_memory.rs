//! Keeps a database within a memory limit of its own.
//!
//! A database lies in one partition, so its primary knows its size and has all its keys. No other shard is asked. A database
//! that evicts makes room before each write, by its own least recently used keys. What is too much for one write is evicted at
//! the next timeouts, and the write waits for that only if it doesn't fit otherwise.
//!
//! A refused script can stall a worker. So workers may take a queue beyond its limit, as far as no other database's limit claims
//! that memory.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_commands::internal;
use jumpgate_commands::source::MemoryQuota;
use jumpgate_types::api::{Database, KeySpace, Operation};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Instant, Seq};
use jumpgate_types::redis::Run;

use super::candidates::{SAMPLE, recorded_micros};
use super::eviction::{Progress, STEPS_AT_ONCE_MAX, STEPS_BY_WRITE_MAX};
use super::in_flight::keys_of;
use super::memory::Admission;
use super::{SWEEP_EVERY, ShardCore};
use crate::node::load::{BACK_PERCENT, FITS_PERCENT};
use crate::node::memory_limit::share;
use crate::replica::Replica;

/// The evictions under way in the databases of a shard.
#[derive(Debug)]
pub(super) struct DatabaseEvictions {
    /// The bytes that evictions free once they are committed, and the last of these evictions.
    freeing: BTreeMap<Database, (u64, Seq)>,
    /// The databases that must shrink further, each with the index of its partition and the size to reach.
    targets: BTreeMap<Database, (usize, u64)>,
    due_at: Instant,
    /// How many keys were evicted for the limits of databases.
    keys: u64,
    /// How many keys each database has lost, to its own limit or the node's.
    by_database: [u64; Database::COUNT as usize],
}

impl DatabaseEvictions {
    pub(super) const fn new() -> Self {
        Self { freeing: BTreeMap::new(), targets: BTreeMap::new(), due_at: Instant::FAR, keys: 0, by_database: [0; _] }
    }

    /// Forgets the evictions under way, because the replicas are gone.
    pub(super) fn forget(&mut self) {
        *self = Self { keys: self.keys, by_database: self.by_database, ..Self::new() };
    }

    pub(super) const fn evicted_keys(&self) -> u64 {
        self.keys
    }

    pub(super) const fn by_database(&self) -> [u64; Database::COUNT as usize] {
        self.by_database
    }

    /// Counts an evicted key of `space`.
    pub(super) fn count(&mut self, space: KeySpace) {
        if let Some(count) = space.database().and_then(|it| self.by_database.get_mut(usize::from(it.number()))) {
            *count += 1;
        }
    }

    /// The bytes of `database` that `replica` has evicted, but not yet committed.
    fn freeing_bytes(&self, database: Database, replica: &Replica) -> u64 {
        self.freeing.get(&database).filter(|(_, last)| !replica.has_applied(*last)).map_or(0, |(bytes, _)| *bytes)
    }

    /// When [`ShardCore::go_on_shrinking_databases`] is due.
    pub(super) const fn due_at(&self) -> Instant {
        self.due_at
    }
}

impl ShardCore {
    /// The database `space` with its limit, if it has one.
    #[inline]
    fn limited(&self, space: KeySpace) -> Option<(Database, u64)> {
        space.database().zip(self.context.options.databases.of(space).memory_bytes)
    }

    /// The size of `database`, which lies in the partition at `index`, once its evictions are committed.
    fn database_bytes(&self, index: usize, database: Database) -> u64 {
        let replica = &self.replicas[index];
        let bytes = replica.table().census(KeySpace::Database(database)).bytes;
        bytes.saturating_sub(self.database_evictions.freeing_bytes(database, replica))
    }

    /// The size of this shard's copy of each database, by number.
    pub(super) fn bytes_by_database(&self) -> [u64; Database::COUNT as usize] {
        let bytes = |database: Database| {
            let partition = self.context.view.partition_of(&database.prefix()).filter(|_| !self.replicas.is_empty())?;
            let replica = self.replica(partition)?;
            Some(replica.table().census(KeySpace::Database(database)).bytes)
        };
        std::array::from_fn(|number| Database::new(number).and_then(bytes).unwrap_or(0))
    }

    /// The size up to which workers may fill the database `space`, which has a limit.
    fn unclaimed_bytes(&self, space: KeySpace) -> u64 {
        let databases = &self.context.options.databases;
        let own = databases.of(space).claimed_bytes();
        let others = databases.claimed_bytes() - own;
        if requires(Rule::WorkersRespectClaims, others == 0) {
            return u64::MAX;
        }
        // A node that is full for a moment stays full until it has that much less.
        share(self.context.shared_bytes(), 100 - BACK_PERCENT).saturating_sub(others).max(own)
    }

    /// The part of the node's `quota` that the limit of `space` leaves. If `is_full`, nothing can be evicted.
    #[inline]
    pub(super) fn within_database(
        &self,
        index: usize,
        space: KeySpace,
        is_full: bool,
        quota: MemoryQuota,
    ) -> MemoryQuota {
        let Some((database, limit)) = self.limited(space) else { return quota };
        let used =
            if self.context.evicts_keys_of(space) && !is_full { 0 } else { self.database_bytes(index, database) };
        let bytes = quota.bytes.min(limit.saturating_sub(used));
        let overdraft_bytes = quota.overdraft_bytes.min(share(limit, FITS_PERCENT).saturating_sub(used));
        // Producers take the room of a popped job at once, but its worker must still be able to record it.
        let lent_bytes = quota.lent_bytes + if self.holds.is_watched(index) { quota.bytes - bytes } else { 0 };
        // The claims of the others matter only beyond the database's own limit.
        let draining_bytes = if used < limit {
            quota.draining_bytes
        } else {
            self.unclaimed_bytes(space).saturating_sub(used + self.replicas[index].uncommitted_bytes() as u64)
        };
        MemoryQuota {
            bytes,
            draining_bytes,
            lent_bytes: lent_bytes.min(overdraft_bytes - bytes),
            overdraft_bytes,
            memory_bytes_max: if bytes < quota.bytes { limit } else { quota.memory_bytes_max },
            ..quota
        }
    }

    /// The [quota](Self::data_quota) for `run`. A part of a restore has a larger overdraft in a database that doesn't evict:
    /// its backup has all that workers have added, and a collection that it replaces stays until the new one is complete.
    #[inline]
    pub(super) fn data_quota_for(&self, index: usize, run: &Run, is_full: bool) -> MemoryQuota {
        let space = run.key.space();
        let quota = self.data_quota(index, space, is_full);
        match self.limited(space) {
            Some((database, limit)) if internal::is_overdrawing(&run.steps) && !self.context.evicts_keys_of(space) => {
                let most = self.unclaimed_bytes(space).saturating_add(limit);
                let own = most.saturating_sub(self.database_bytes(index, database));
                MemoryQuota {
                    overdraft_bytes: own
                        .min(self.node_quota(index, !is_full && self.evicts_for(index, space)).overdraft_bytes),
                    ..quota
                }
            }
            _ => quota,
        }
    }

    /// Whether `bytes` more fit into `space` without waiting for an eviction.
    pub(super) fn fits_into_database(&self, index: usize, space: KeySpace, bytes: u64) -> bool {
        self.limited(space)
            .is_none_or(|(database, limit)| self.database_bytes(index, database) + bytes <= share(limit, FITS_PERCENT))
    }

    /// Evicts keys of the database of `write`, which adds `bytes`, if that database evicts and would exceed its limit. A run that
    /// `has_listed` keys is executed again after an eviction.
    pub(super) fn evict_in_database(
        &mut self,
        now: Instant,
        index: usize,
        (space, write): (KeySpace, &Operation),
        bytes: u64,
        has_listed: bool,
    ) -> Admission {
        let Some((database, limit)) = self.limited(space).filter(|_| self.context.evicts_keys_of(space)) else {
            return Admission::Now;
        };
        let Some(target) = limit.checked_sub(bytes) else { return Admission::Never };
        let evicted = self.evictor.evicted_keys();
        let progress = self.shrink(now, index, database, target, STEPS_BY_WRITE_MAX, Some(write));
        let is_outdated = has_listed && self.evictor.evicted_keys() != evicted;
        let admission = match progress {
            _ if is_outdated => Admission::Soon,
            Progress::Paid => return Admission::Now,
            // A run that has listed keys and fits has pinned them all. Otherwise there is really nothing to evict.
            Progress::Exhausted if !has_listed => return Admission::Never,
            _ if self.fits_into_database(index, space, bytes) => Admission::Now,
            Progress::Exhausted => return Admission::Never,
            Progress::Unfinished | Progress::Waiting => Admission::Soon,
        };
        // An admitted write will soon count by itself.
        let target = if admission == Admission::Now { limit } else { target };
        let known = self.database_evictions.targets.entry(database).or_insert((index, target));
        known.1 = known.1.min(target);
        self.database_evictions.due_at = now;
        admission
    }

    /// Lets each database that evicts shrink to its limit, which has changed. Earlier targets may be too low now.
    pub(super) fn shrink_databases_to_limits(&mut self, now: Instant) {
        let mut targets = BTreeMap::new();
        for &index in self.replicas.led() {
            let spaces = self.replicas[index].table().databases().map(KeySpace::Database);
            let caches = spaces.filter(|space| self.context.evicts_keys_of(*space));
            let limits = caches.filter_map(|space| self.limited(space));
            targets.extend(limits.map(|(database, limit)| (database, (index, limit))));
        }
        self.database_evictions.targets = targets;
        self.database_evictions.due_at = now;
    }

    /// Evicts further keys of the databases that are too large, and retries the waiting writes once one has room.
    pub(super) fn go_on_shrinking_databases(&mut self, now: Instant) {
        self.database_evictions.due_at = Instant::FAR;
        for (database, (index, target)) in std::mem::take(&mut self.database_evictions.targets) {
            let progress = match self.replicas.led().contains(&index) {
                true => self.shrink(now, index, database, target, STEPS_AT_ONCE_MAX, None),
                false => Progress::Exhausted,
            };
            if matches!(progress, Progress::Paid | Progress::Exhausted) {
                self.waiting.retry_all();
            }
            let (target, due_at) = match (progress, self.limited(KeySpace::Database(database))) {
                (Progress::Unfinished, _) => (target, now),
                (Progress::Waiting, _) => (target, now + SWEEP_EVERY),
                // Until the last eviction is committed, the earlier ones count twice. So the size is checked then.
                (Progress::Paid, Some((_, limit)))
                    if self.database_evictions.freeing_bytes(database, &self.replicas[index]) > 0 =>
                {
                    (limit, now + SWEEP_EVERY)
                }
                (Progress::Paid | Progress::Exhausted, _) => continue,
            };
            self.database_evictions.targets.insert(database, (index, target));
            self.database_evictions.due_at = self.database_evictions.due_at.min(due_at);
        }
    }

    /// Evicts up to `steps` keys of `database` until it has at most `target` bytes. The keys of `write` stay.
    fn shrink(
        &mut self,
        now: Instant,
        index: usize,
        database: Database,
        target: u64,
        steps: usize,
        write: Option<&Operation>,
    ) -> Progress {
        for _ in 0..steps {
            if self.database_bytes(index, database) <= target {
                return Progress::Paid;
            }
            let (unix_micros, random, replica) =
                (self.unix_micros(now), self.cursors.random_bits(), &self.replicas[index]);
            let is_written = |key: &[u8]| write.is_some_and(|it| keys_of(it).any(|own| own.as_bytes() == key));
            let sample = replica.evictable_in(database, random, SAMPLE).filter(|it| !is_written(it.key_bytes()));
            let oldest = sample.min_by_key(|stored| recorded_micros(stored, unix_micros));
            let oldest = oldest.or_else(|| replica.all_evictable_in(database).find(|it| !is_written(it.key_bytes())));
            let Some(stored) = oldest.filter(|_| replica.can_evict()) else {
                return if oldest.is_some() || replica.has_pending_values() {
                    Progress::Waiting
                } else {
                    Progress::Exhausted
                };
            };
            let idle = Duration::from_micros(unix_micros.saturating_sub(recorded_micros(stored, unix_micros)));
            let (key, earlier) = (stored.key(), self.database_evictions.freeing_bytes(database, replica));
            let bytes = self.evict(now, index, key, idle);
            self.database_evictions.keys += u64::from(bytes > 0);
            self.database_evictions.freeing.insert(database, (earlier + bytes, self.replicas[index].status().last.seq));
        }
        Progress::Unfinished
    }
}
