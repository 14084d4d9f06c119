//! The replicas of a shard, and what the shard tracks for each: timers, sizes, and records that it hasn't passed on yet.
//!
//! A replica's *index* is its partition's number divided by the number of shards. A call that may change a replica's
//! data or role goes through `ShardCore::with_replica`, which keeps this bookkeeping and the other parts up to date.

use std::collections::BTreeSet;
use std::ops::{Deref, Index, IndexMut};
use std::time::Duration;

use jumpgate_types::base::{Instant, PartitionId, ShardId};

use crate::replica::{self, Changes, Replica};

/// The pause between two steps in which stale replicas get their records.
const UPDATE_STALE_EVERY: Duration = Duration::from_millis(4);

/// The replicas of a shard, by index or by partition. There are none until a cluster is known.
#[derive(Debug)]
pub(super) struct Replicas {
    shard: ShardId,
    shards: u16,
    all: Vec<Replica>,
    /// Counts the uses of all replicas. `last_used` has the count at each replica's last use.
    use_count: u64,
    last_used: Vec<u64>,
    /// When each replica's timer fires, and all timers in order of time. A timer is only moved to an earlier time, so a
    /// busy partition doesn't move its timer at every write. A timer that fires too early is set again.
    armed: Vec<Instant>,
    timers: BTreeSet<(Instant, u16)>,
    /// The indices of partitions with learners.
    with_learners: BTreeSet<usize>,
    /// The indices of partitions that this node leads.
    led: BTreeSet<usize>,
    /// The indices of *stale* replicas: the view has a newer record for them, which isn't urgent.
    stale: BTreeSet<usize>,
    stale_due_at: Instant,
    /// The indices of replicas that have gathered effects or acks to send, and the time of the last such input.
    unflushed: Vec<usize>,
    unflushed_since: Instant,
    /// The sums over all tables.
    table_keys: u64,
    table_bytes: u64,
    /// The sum of [`Replica::waiting_reply_bytes`].
    waiting_reply_bytes: usize,
    /// How many deletes of expired keys this shard has committed as a primary.
    expired_keys: u64,
    /// An empty buffer for a replica's outputs, so that a call allocates none.
    buffer: Vec<replica::Output>,
}

impl Replicas {
    pub(super) const fn new(shard: ShardId, shards: u16) -> Self {
        Self {
            shard,
            shards,
            all: Vec::new(),
            use_count: 0,
            last_used: Vec::new(),
            armed: Vec::new(),
            timers: BTreeSet::new(),
            with_learners: BTreeSet::new(),
            led: BTreeSet::new(),
            stale: BTreeSet::new(),
            stale_due_at: Instant::FAR,
            unflushed: Vec::new(),
            unflushed_since: Instant::ZERO,
            table_keys: 0,
            table_bytes: 0,
            waiting_reply_bytes: 0,
            expired_keys: 0,
            buffer: Vec::new(),
        }
    }

    /// Creates this shard's replicas of a cluster with so many `partitions`.
    pub(super) fn open(&mut self, partitions: u16, create: impl Fn(PartitionId) -> Replica) {
        self.all = self.shard.owned(partitions, self.shards).map(create).collect();
        self.armed = vec![Instant::FAR; self.all.len()];
        self.use_count += 1;
        self.last_used = vec![self.use_count; self.all.len()];
    }

    /// Removes the replicas. Call [`Self::forget`] before opening new ones.
    pub(super) fn take_all(&mut self) -> Vec<Replica> {
        std::mem::take(&mut self.all)
    }

    /// Resets what was tracked for replicas that are gone. The counters of the process stay.
    pub(super) fn forget(&mut self) {
        self.armed.clear();
        self.timers.clear();
        self.with_learners.clear();
        self.led.clear();
        self.stale.clear();
        self.stale_due_at = Instant::FAR;
        self.table_keys = 0;
        self.table_bytes = 0;
        self.waiting_reply_bytes = 0;
    }

    // ---- access ------------------------------------------------------------------------------------------------

    /// Whether this shard has a replica of `partition`.
    pub(super) fn owns(&self, partition: PartitionId) -> bool {
        ShardId::of(partition, self.shards) == self.shard && self.index_of(partition) < self.all.len()
    }

    pub(super) fn index_of(&self, partition: PartitionId) -> usize {
        partition.index() / usize::from(self.shards)
    }

    pub(super) fn partition_at(&self, index: usize) -> PartitionId {
        PartitionId((index * usize::from(self.shards)) as u16 + self.shard.0)
    }

    /// The replica of `partition`, if this shard has it.
    pub(super) fn of(&self, partition: PartitionId) -> Option<&Replica> {
        self.owns(partition).then(|| &self[partition])
    }

    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Replica> {
        self.all.get_mut(index)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.all.iter_mut()
    }

    /// Lends the buffer for a replica's outputs. Return it empty, with [`Self::return_buffer`].
    pub(super) fn take_buffer(&mut self) -> Vec<replica::Output> {
        std::mem::take(&mut self.buffer)
    }

    pub(super) fn return_buffer(&mut self, buffer: Vec<replica::Output>) {
        self.buffer = buffer;
    }

    // ---- counts ------------------------------------------------------------------------------------------------

    pub(super) fn count_use(&mut self, index: usize) {
        self.use_count += 1;
        self.last_used[index] = self.use_count;
    }

    pub(super) const fn use_count(&self) -> u64 {
        self.use_count
    }

    pub(super) fn used_since(&self, use_count: u64) -> impl Iterator<Item = &Replica> {
        let replicas = if self.use_count > use_count { &self.all[..] } else { &[] };
        replicas.iter().zip(&self.last_used).filter(move |(_, at)| **at > use_count).map(|(replica, _)| replica)
    }

    /// Adds the growth of one table to the sums.
    pub(super) const fn count_growth(&mut self, changes: &Changes) {
        self.table_keys = self.table_keys.wrapping_add_signed(changes.records);
        self.table_bytes = self.table_bytes.wrapping_add_signed(changes.bytes);
    }

    /// Counts the replies that wait at the replica at `index`, which had `before_bytes` of them.
    pub(super) fn count_waiting_replies(&mut self, index: usize, before_bytes: usize) {
        self.waiting_reply_bytes = self.waiting_reply_bytes + self.all[index].waiting_reply_bytes() - before_bytes;
    }

    pub(super) const fn waiting_reply_bytes(&self) -> usize {
        self.waiting_reply_bytes
    }

    /// Counts the expired keys whose deletes the replica at `index` has applied, if it is their primary.
    pub(super) fn count_expired(&mut self, index: usize, keys: u64) {
        if keys > 0 && self.all[index].is_primary() {
            self.expired_keys += keys;
        }
    }

    pub(super) const fn table_keys(&self) -> u64 {
        self.table_keys
    }

    pub(super) const fn table_bytes(&self) -> u64 {
        self.table_bytes
    }

    pub(super) const fn expired_keys(&self) -> u64 {
        self.expired_keys
    }

    /// Panics if the sums contradict the tables.
    pub(super) fn check_invariants(&self) {
        let sizes = self.all.iter().map(Replica::status).map(|status| (status.records as u64, status.bytes as u64));
        let actual = sizes.fold((0, 0), |sum, (keys, bytes)| (sum.0 + keys, sum.1 + bytes));
        assert_eq!((self.table_keys, self.table_bytes), actual, "the tables hold other than what was counted");
        assert_eq!(self.waiting_reply_bytes, self.all.iter().map(Replica::waiting_reply_bytes).sum::<usize>());
    }

    // ---- records -----------------------------------------------------------------------------------------------

    /// Notes what the newest record of the partition at `index` says.
    pub(super) fn note_record(&mut self, index: usize, has_learners: bool, is_led: bool) {
        for (set, is_member) in [(&mut self.with_learners, has_learners), (&mut self.led, is_led)] {
            if is_member {
                set.insert(index);
            } else {
                set.remove(&index);
            }
        }
    }

    pub(super) const fn with_learners(&self) -> &BTreeSet<usize> {
        &self.with_learners
    }

    pub(super) const fn led(&self) -> &BTreeSet<usize> {
        &self.led
    }

    /// Notes that the replica at `index` gets its newest record later.
    pub(super) fn add_stale(&mut self, now: Instant, index: usize) {
        self.stale.insert(index);
        self.stale_due_at = self.stale_due_at.min(now + UPDATE_STALE_EVERY);
    }

    pub(super) fn remove_stale(&mut self, partition: PartitionId) {
        self.stale.remove(&self.index_of(partition));
    }

    pub(super) fn is_stale(&self, partition: PartitionId) -> bool {
        self.stale.contains(&self.index_of(partition))
    }

    pub(super) fn first_stale(&self) -> Option<PartitionId> {
        self.stale.first().map(|index| self.partition_at(*index))
    }

    /// When the next stale replicas get their records.
    pub(super) const fn stale_due_at(&self) -> Instant {
        self.stale_due_at
    }

    /// Schedules the next step for the stale replicas that remain.
    pub(super) fn schedule_stale(&mut self, now: Instant) {
        self.stale_due_at = if self.stale.is_empty() { Instant::FAR } else { now + UPDATE_STALE_EVERY };
    }

    // ---- timers and flushes ------------------------------------------------------------------------------------

    /// After an input, queues the replica at `index` for a flush if it has something to send. Otherwise sets its timer.
    pub(super) fn schedule(&mut self, now: Instant, index: usize) {
        if self.all[index].has_gathered() {
            if self.unflushed.last() != Some(&index) {
                self.unflushed.push(index);
            }
            self.unflushed_since = now;
        } else {
            self.arm(now, index);
        }
    }

    /// Sets the timer of the replica at `index`, if it is due earlier than before.
    fn arm(&mut self, now: Instant, index: usize) {
        // If the replica had more to do than fits into one call, the rest comes after all timers that were due before.
        // So resends are in time even if many records have expired.
        let due = self.all[index].next_deadline().max(now);
        if due < self.armed[index] {
            self.timers.remove(&(self.armed[index], index as u16));
            self.timers.insert((due, index as u16));
            self.armed[index] = due;
        }
    }

    pub(super) fn next_timer_at(&self) -> Instant {
        self.timers.first().map_or(Instant::FAR, |(at, _)| *at)
    }

    /// Removes the earliest timer if it is due, and returns its partition.
    pub(super) fn pop_due_timer(&mut self, now: Instant) -> Option<PartitionId> {
        let index = usize::from(self.timers.first().filter(|(at, _)| *at <= now)?.1);
        self.timers.pop_first();
        self.armed[index] = Instant::FAR;
        Some(self.partition_at(index))
    }

    pub(super) const fn has_unflushed(&self) -> bool {
        !self.unflushed.is_empty()
    }

    /// Lets the next replica that has gathered effects or acks put its messages into `out`. Returns its partition, and the
    /// time of the flush, which is that of the last input.
    pub(super) fn flush_next(&mut self, out: &mut Vec<replica::Output>) -> Option<(PartitionId, Instant)> {
        let now = self.unflushed_since;
        loop {
            let index = self.unflushed.pop()?;
            // An index may be queued twice, or belong to a cluster that this node has left.
            if let Some(replica) = self.all.get_mut(index).filter(|replica| replica.has_gathered()) {
                replica.flush(now, out);
                self.arm(now, index);
                return Some((self.partition_at(index), now));
            }
        }
    }
}

impl Deref for Replicas {
    type Target = [Replica];

    fn deref(&self) -> &[Replica] {
        &self.all
    }
}

impl Index<usize> for Replicas {
    type Output = Replica;

    fn index(&self, index: usize) -> &Replica {
        &self.all[index]
    }
}

impl IndexMut<usize> for Replicas {
    fn index_mut(&mut self, index: usize) -> &mut Replica {
        &mut self.all[index]
    }
}

impl Index<PartitionId> for Replicas {
    type Output = Replica;

    /// The shard must [own](Self::owns) `partition`.
    fn index(&self, partition: PartitionId) -> &Replica {
        &self.all[self.index_of(partition)]
    }
}
