//! Admits writes by the memory limit. A full node refuses them, or evicts the least recently used values.
//!
//! While any node with a copy is short of memory, a write has a price: about twice the bytes that it adds are evicted.
//! So the data shrinks while clients write, or when an operator lowers the limit. A write waits for its evictions only
//! if it doesn't fit without them.
//!
//! The shard keeps a balance: evictions add to it, writes take from it. `eviction` finds the shard that evicts, and
//! `candidates` the value. All shards of a node share its memory, because one key or tag may have most of the data.

use std::sync::Arc;

use jumpgate_backup::snapshot;
use jumpgate_commands::internal::memory_use::ShardMemory;
use jumpgate_commands::internal::merge;
use jumpgate_commands::run::Outcome;
use jumpgate_commands::source::MemoryQuota;
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Change, Consistency, Error, Key, KeySpace, Operation, Response, UPLOADS};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Blob, Instant, Level, Options, PartitionId, Slot, SlotSet, expiry_size};
use jumpgate_types::redis::{Attempt, Reply, Run, RunReplies};

use super::ShardCore;
use super::context::Context;
use super::eviction::{Payment, Progress, STEPS_BY_WRITE_MAX};
use super::in_flight::{Work, keys_of};
use super::pace::UNPACED_BYTES_MAX;
use crate::node::load::{BACK_PERCENT, FITS_PERCENT, Shortage, TIGHT_PERCENT};
use crate::replica::{Reads, Replica};
use crate::store::{LastUse, RECORD_OVERHEAD_BYTES};

/// A write evicts the bytes that it adds, plus a surcharge of as many again. The surcharge is at most this percentage
/// of the memory, so that one large value doesn't empty the cache.
const SURCHARGE_PERCENT_MAX: u64 = 5;
/// If the node is fuller than this, in percent, its shards evict without waiting for a new view. The node reports a
/// shortage at 90 % already (`node/load.rs`), and then the primaries of all its partitions evict. But much may be
/// written until they hear of it.
const SHORT_PERCENT: u64 = 100;
/// The most that is evicted in advance for all waiting writes of a shard, in percent of the memory, unless a single
/// write needs more.
const AWAITED_PERCENT_MAX: u64 = 1;
/// A run may overwrite this much, and a request may carry this much, however little room the processes have. So pipelines
/// can still replace and delete the values of a full node.
const WRITTEN_BYTES_FREE: u64 = 2 << 20;
/// A larger one stays this far below the largest write. The receiver's own clients may take twice as much meanwhile, because its pool
/// grants that even near the limit.
const WRITTEN_BYTES_MARGIN: u64 = 7 << 20;

/// When there is memory for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The write may begin.
    Now,
    /// The write has to wait for evictions, or for the pace.
    Soon,
    /// The write is refused.
    Never,
}

/// How full the node is at one moment.
#[derive(Clone, Copy)]
pub(super) struct Memory<'a> {
    context: &'a Context,
    /// The memory that all shards of the node use.
    node_bytes: u64,
    bytes_max: u64,
}

impl Memory<'_> {
    /// The answer to the run that asks how full this node is.
    #[cold]
    pub(super) fn report(self, evicted_keys: u64) -> Response {
        let answer = snapshot::encoded(&ShardMemory {
            node: self.context.view.me,
            shard: self.context.id.0,
            evicted_keys,
            memory_bytes: self.node_bytes,
            memory_limit_bytes: self.context.memory_bytes_max(),
            evicts: self.context.evicts_any,
        });
        Response::Run(RunReplies { replies: Arc::new(vec![Reply::Text(answer.into())]), ..RunReplies::default() })
    }

    /// `percent` of the node's memory limit.
    fn share(self, percent: u64) -> u64 {
        self.bytes_max / 100 * percent
    }

    /// Whether the node is so full that this shard evicts before any view reports a shortage.
    fn is_short(self) -> bool {
        self.node_bytes > self.share(SHORT_PERCENT)
    }

    /// The nodes for which caches evict, by their reports. A cache that only the node limits makes room early, so that writes
    /// needn't wait. Caches whose limits fit keep their keys until a node is full.
    fn reported_short(self) -> SlotSet {
        let Shortage { tight, full, .. } = self.context.view.shortage;
        let Options { databases, when_full, .. } = &*self.context.options;
        let limits_fit =
            || !databases.has_unlimited_cache(*when_full) && databases.claimed_bytes() <= self.context.shared_bytes();
        if forbids(Rule::FittingLimitsKeepTheirKeys, tight != full && limits_fit()) { full } else { tight }
    }

    /// Whether caches evict for a node with a copy of `replica`'s partition.
    fn is_any_holder_short(self, replica: &Replica) -> bool {
        let short = self.reported_short();
        !short.is_empty() && !short.intersection(replica.holders()).is_empty()
    }

    /// Whether writes to `space` are refused because one of `holders` is full by the resident size of its process. A cache
    /// evicts instead, for as long as that node says that it is short of memory.
    fn is_strained(self, space: KeySpace, holders: SlotSet) -> bool {
        self.context.view.rooms.is_any_strained(holders) && !self.context.evicts_keys_of(space)
    }

    /// The nodes on which `bytes` more don't fit into `replica`'s partition: this node if it would use more than `percent` of
    /// its memory, and the nodes with a copy that have reported that they are full.
    fn too_full_for(self, replica: &Replica, bytes: u64, percent: u64) -> SlotSet {
        let full = self.context.view.shortage.full;
        let holders = if full.is_empty() { full } else { full.intersection(replica.holders()) };
        if self.node_bytes + bytes <= self.share(percent) { holders } else { holders.with(self.context.view.me.slot) }
    }
}

impl ShardCore {
    /// Notes how much memory the other shards of this node use.
    pub const fn handle_neighbours(&mut self, others_bytes: u64) {
        self.context.other_shards_bytes = others_bytes;
    }

    #[inline]
    pub(super) fn memory(&self) -> Memory<'_> {
        Memory { context: &self.context, node_bytes: self.node_bytes(), bytes_max: self.context.memory_bytes_max() }
    }

    pub(super) const fn node_bytes(&self) -> u64 {
        self.memory_bytes() + self.context.other_shards_bytes
    }

    /// What this shard has to evict if its node is beyond its limit. The primaries of all nodes take the same share of
    /// what they lead, because each eviction frees every copy.
    pub(super) fn excess_bytes(&self) -> u64 {
        let Memory { node_bytes, bytes_max, .. } = self.memory();
        if !self.context.evicts_any || node_bytes <= bytes_max {
            return 0;
        }
        let led_bytes: usize = self.replicas.led().iter().map(|index| self.replicas[*index].table().bytes()).sum();
        (led_bytes as u128 * u128::from(node_bytes - bytes_max) / u128::from(node_bytes)) as u64
    }

    /// Whether `work`, a write to the partition at `index`, may begin. Evicts values for it if that is configured.
    pub(super) fn admit(&mut self, now: Instant, index: usize, work: &Work) -> Admission {
        let operation = &work.request.operation;
        let bytes = stored_bytes(operation);
        if bytes == 0 {
            return self.admit_deadlines(now, index, work);
        }
        if self.awaits_reports(now, index) {
            return Admission::Soon;
        }
        let bytes = bytes as u64;
        let holders = self.replicas[index].holders();
        let space = space_of(operation);
        let evicts = self.context.evicts_any;
        let fits = !self.memory().is_strained(space, holders)
            && bytes <= self.within_database(index, space, false, MemoryQuota::ANY).bytes
            && bytes <= self.context.view.rooms.write_bytes_max(holders)
            && (evicts || self.memory().too_full_for(&self.replicas[index], bytes, 100).is_empty());
        // The repeat of a write that was done before needs no more memory.
        if (evicts || !fits) && work.request.once.is_some_and(|once| self.replicas[index].remembers(&once)) {
            return Admission::Now;
        }
        if !fits {
            return Admission::Never;
        }
        self.at_pace(now, holders, bytes + RECORD_OVERHEAD_BYTES as u64, |shard| match evicts {
            true => {
                let added = bytes - replaced_bytes(&shard.replicas[index], operation) + RECORD_OVERHEAD_BYTES as u64;
                match shard.evict_in_database(now, index, (space, operation), added, false) {
                    Admission::Now => shard.evict_for(now, index, operation, bytes, None),
                    later => later,
                }
            }
            false => Admission::Now,
        })
    }

    /// Whether a write that adds to the partition at `index` should wait, because this node has room under a limit that was just
    /// raised, and a holder's last report would still refuse the write or evict for it. If so, a retry is scheduled.
    #[inline]
    pub(super) fn awaits_reports(&mut self, now: Instant, index: usize) -> bool {
        if !self.pace.may_have_old_reports(now) {
            return false;
        }
        let (memory, replica) = (self.memory(), &self.replicas[index]);
        let would_refuse = memory.node_bytes < memory.bytes_max && !memory.too_full_for(replica, 0, 100).is_empty();
        let would_evict = self.context.evicts_any
            && memory.node_bytes < memory.share(TIGHT_PERCENT - BACK_PERCENT)
            && memory.is_any_holder_short(replica);
        if would_refuse || would_evict {
            self.pace.await_reports();
        }
        would_refuse || would_evict
    }

    /// Like [`Self::admit`], for a write that stores no value. A full node lets values expire, but their deadlines need room in
    /// the processes.
    fn admit_deadlines(&mut self, now: Instant, index: usize, work: &Work) -> Admission {
        let replica = &self.replicas[index];
        let bytes = deadline_bytes(replica, &work.request.operation, self.context.view.level);
        if bytes == 0 || work.request.once.is_some_and(|once| replica.remembers(&once)) {
            return Admission::Now;
        }
        let holders = replica.holders();
        if forbids(Rule::AllGrowthNeedsRoom, bytes > self.context.view.rooms.write_bytes_max(holders)) {
            return Admission::Never;
        }
        self.at_pace(now, holders, bytes, |_| Admission::Now)
    }

    /// Whether `work` may be forwarded now to the node in `slot`, which can't refuse a request before all of it has arrived. If
    /// so, returns the bytes that were counted against the pace.
    ///
    /// # Errors
    /// If that node has no room for the request.
    #[inline]
    pub(super) fn may_forward(&mut self, now: Instant, slot: Slot, work: &Work) -> Result<Option<u64>, Error> {
        let (bytes, is_first) = match &work.request.operation {
            Operation::Run(attempt, run) => (run.bytes(), *attempt == Attempt::First),
            other => (stored_bytes(other), work.request.once.is_none()),
        };
        let (bytes, receiver, rooms) = (bytes as u64, SlotSet::EMPTY.with(slot), &self.context.view.rooms);
        if !forbids(Rule::ForwardsNeedRoom, bytes > UNPACED_BYTES_MAX) {
            Ok(Some(0))
        } else if bytes <= with_margin(rooms.write_bytes_max(receiver)) {
            Ok((self.at_pace(now, receiver, bytes, |_| Admission::Now) == Admission::Now).then_some(bytes))
        } else if is_first && rooms.is_any_strained(receiver) {
            Err(Error::MemoryFull { bytes_max: 0 })
        } else {
            Err(Cause::MemoryInUse.error())
        }
    }

    /// Delays a write that adds `bytes` on `holders` if it is ahead of the pace. Otherwise calls `decide`, and counts
    /// the bytes of an admitted write against the pace.
    fn at_pace(
        &mut self,
        now: Instant,
        holders: SlotSet,
        bytes: u64,
        decide: impl FnOnce(&mut Self) -> Admission,
    ) -> Admission {
        if self.pace.must_wait(now, holders, bytes, &self.context.view) {
            return Admission::Soon;
        }
        let admission = decide(self);
        if admission == Admission::Now {
            holders.iter().for_each(|slot| self.pace.spend(now, slot, bytes, &self.context.view));
        }
        admission
    }

    /// The [size of the limit](MemoryQuota::memory_bytes_max) that has refused `operation`.
    pub(super) fn limit_in_the_way(&self, index: usize, operation: &Operation) -> u64 {
        self.within_room(index, self.data_quota(index, space_of(operation), true)).memory_bytes_max
    }

    /// The part of `quota` that the processes with a copy of the partition at `index` have room for at the moment.
    #[inline]
    pub(super) fn within_room(&self, index: usize, quota: MemoryQuota) -> MemoryQuota {
        let most = self.context.view.rooms.write_bytes_max(self.replicas[index].holders());
        let (bytes, overdraft_bytes) = (quota.bytes.min(most), quota.overdraft_bytes.min(most));
        MemoryQuota {
            bytes,
            lent_bytes: quota.lent_bytes.min(overdraft_bytes - bytes),
            overdraft_bytes,
            written_bytes: with_margin(most),
            process_bytes: if is_enforced(Rule::AllGrowthNeedsRoom) { most } else { u64::MAX },
            // Clients may fill a process for a moment, and queues drain meanwhile. But data that has filled it must not grow.
            draining_bytes: if most > 0 || quota.overdraft_bytes > 0 { quota.draining_bytes } else { 0 },
            memory_bytes_max: if most <= quota.bytes { 0 } else { quota.memory_bytes_max },
        }
    }

    /// How much `run` may add to the partition at `index`, and write there. If `is_full`, nothing can be evicted for it.
    #[inline]
    pub(super) fn quota_for(&self, index: usize, run: &Run, is_full: bool) -> MemoryQuota {
        let (view, quota) = (&self.context.view, self.within_room(index, self.data_quota_for(index, run, is_full)));
        let held_bytes = self.node_bytes() + run.bytes() as u64;
        let own = view.rooms.written_bytes_max(view.me.slot, held_bytes, self.replicas[index].holders().len());
        let written_bytes = quota.written_bytes.min(own.max(WRITTEN_BYTES_FREE));
        MemoryQuota {
            written_bytes: if is_enforced(Rule::OverwritesNeedRoom) { written_bytes } else { u64::MAX },
            ..quota
        }
    }

    /// Whether `run`, which was refused, lacks the room of a process, and is within the limits for data. That room often
    /// comes back, because a process keeps freed memory for a moment.
    pub(super) fn lacks_only_room(&self, index: usize, run: &Run, is_full: bool) -> bool {
        let most = self.context.view.rooms.write_bytes_max(self.replicas[index].holders());
        let data_bytes = self.data_quota_for(index, run, is_full).bytes;
        // An overwrite needs room for all that it carries, however little it adds.
        most < data_bytes || data_bytes > 0 && with_margin(most) < run.bytes() as u64
    }

    /// How much a run may add to `space` in the partition at `index`, by the limits for data. If `is_full`, nothing can be
    /// evicted for it.
    pub(super) fn data_quota(&self, index: usize, space: KeySpace, is_full: bool) -> MemoryQuota {
        self.within_database(index, space, is_full, self.node_quota(index, !is_full && self.evicts_for(index, space)))
    }

    /// Whether evictions may make room for a write to `space` in the partition at `index`.
    #[inline]
    pub(super) fn evicts_for(&self, index: usize, space: KeySpace) -> bool {
        self.context.evicts_any && !self.memory().is_strained(space, self.replicas[index].holders())
    }

    /// Like [`Self::data_quota`], without the limit of a database, for a write that `evicts` or not.
    pub(super) fn node_quota(&self, index: usize, evicts: bool) -> MemoryQuota {
        let memory = self.memory();
        let memory_bytes_max = memory.bytes_max;
        let replica = &self.replicas[index];
        let holders = replica.holders();
        if evicts {
            let bytes = memory_bytes_max;
            return MemoryQuota { bytes, overdraft_bytes: bytes, memory_bytes_max, ..MemoryQuota::ANY };
        }
        let is_strained = self.context.view.rooms.is_any_strained(holders);
        let free = |percent| memory.share(percent).saturating_sub(memory.node_bytes);
        let too_full = memory.too_full_for(replica, 0, 100);
        let bytes = if !is_strained && too_full.is_empty() { free(100) } else { 0 };
        let is_own_limit = !is_strained && (too_full.is_empty() || too_full.contains(self.context.view.me.slot));
        let overdraft_bytes = free(FITS_PERCENT);
        MemoryQuota {
            bytes,
            lent_bytes: self.holds.lent_bytes(index, &self.replicas).min(overdraft_bytes - bytes),
            overdraft_bytes,
            memory_bytes_max: if is_own_limit { memory_bytes_max } else { 0 },
            ..MemoryQuota::ANY
        }
    }

    /// Whether a finished draft may be ordered. The draft has kept to the [quota](Self::data_quota) that
    /// there was when it began.
    pub(super) fn admit_run(
        &mut self,
        now: Instant,
        index: usize,
        work: &Work,
        reads: &Reads,
        outcome: &Outcome,
        is_full: bool,
    ) -> Admission {
        let (bytes, paced_bytes) = (outcome.added_bytes, u64::from(work.paced_bytes));
        if paced_bytes == 0 {
            return Admission::Now;
        }
        let holders = self.replicas[index].holders();
        if bytes == 0 {
            return self.at_pace(now, holders, paced_bytes, |_| Admission::Now);
        }
        let (operation, space) = (&work.request.operation, space_of(&work.request.operation));
        if is_full || !self.evicts_for(index, space) {
            // Other partitions may have used that quota during the run's turn.
            let quota = match operation {
                Operation::Run(_, run) => self.data_quota_for(index, run, true),
                _ => self.data_quota(index, space, true),
            };
            let view = &self.context.view;
            let fits = bytes <= quota.overdraft_bytes.min(view.rooms.drafted_bytes_max(holders, view.me.slot));
            return if fits { self.at_pace(now, holders, paced_bytes, |_| Admission::Now) } else { Admission::Never };
        }
        if let Operation::Run(_, run) = operation
            && let Some(staging) = merge::staging_key_in(run)
        {
            self.note_use(now, index, &run.key);
            self.replicas[index].note_merge(now, &run.key, staging);
            self.has_merges = true;
        }
        self.at_pace(now, holders, paced_bytes, |shard| {
            let fits = shard.memory().too_full_for(&shard.replicas[index], bytes, FITS_PERCENT).is_empty()
                && shard.fits_into_database(index, space, bytes);
            shard.replicas[index].pin(reads, fits);
            let admission = match shard.evict_in_database(now, index, (space, operation), bytes, reads.has_seen_all) {
                Admission::Now => shard.evict_for(now, index, operation, bytes, Some(reads)),
                later => later,
            };
            shard.replicas[index].unpin();
            admission
        })
    }

    /// Evicts for a write that adds `bytes`, if memory is short. A run whose `reads` have listed keys is executed again
    /// after an eviction, because its replies may name evicted keys.
    fn evict_for(
        &mut self,
        now: Instant,
        index: usize,
        operation: &Operation,
        bytes: u64,
        reads: Option<&Reads>,
    ) -> Admission {
        let memory = self.memory();
        let replica = &self.replicas[index];
        let too_full = memory.too_full_for(replica, bytes, FITS_PERCENT);
        if too_full.is_empty() && !memory.is_short() && !memory.is_any_holder_short(replica) {
            return Admission::Now;
        }
        if bytes > memory.share(100) {
            return Admission::Never;
        }
        // The write's keys count as used, or the value that it is about to change might be evicted while it waits.
        keys_of(operation).for_each(|key| self.note_use(now, index, key));
        // Replaced bytes are free. Otherwise a large value that is rewritten often would empty the cache before the nodes
        // hear that there is room.
        let overhead_bytes = (keys_of(operation).count() * RECORD_OVERHEAD_BYTES) as u64;
        let bytes = bytes - replaced_bytes(&self.replicas[index], operation) + overhead_bytes;
        let price = (bytes + bytes.min(self.memory().share(SURCHARGE_PERCENT_MAX))) as i64;
        let has_listed = reads.is_some_and(|reads| reads.has_seen_all);
        let drafted_at = reads.map_or(now, |reads| reads.clock.now);
        let payment =
            |short, wanted| Payment { short, wanted, steps: STEPS_BY_WRITE_MAX, write: Some(operation), drafted_at };
        if too_full.is_empty() {
            self.evictor.charge(price);
            self.pay(now, payment(self.short_nodes(), 0));
            return Admission::Now;
        }
        let too_full = too_full.union(self.evictor.too_full());
        let evicted = self.evictor.evicted_keys();
        match self.pay(now, payment(too_full, bytes as i64)) {
            Progress::Paid if !has_listed || self.evictor.evicted_keys() == evicted => {
                self.evictor.charge(price);
                Admission::Now
            }
            Progress::Exhausted => Admission::Never,
            Progress::Paid | Progress::Unfinished | Progress::Waiting => {
                let awaited_max = self.memory().share(AWAITED_PERCENT_MAX) as i64;
                self.evictor.await_room(price, awaited_max, too_full);
                Admission::Soon
            }
        }
    }

    /// Lets collections be evicted again once their merges are over.
    pub(super) fn sweep_merges(&mut self, now: Instant) {
        if !std::mem::take(&mut self.has_merges) {
            return;
        }
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            if replica.sweep_merges(now) {
                self.evictor.note_change(index);
                self.has_merges = true;
            }
        }
    }

    /// The nodes on which evictions should make room: the nodes that writes wait for, or else all nodes that are short
    /// of memory.
    pub(super) fn short_nodes(&self) -> SlotSet {
        let too_full = self.evictor.too_full();
        let memory = self.memory();
        match too_full.is_empty() {
            true if memory.is_short() => memory.reported_short().with(self.context.view.me.slot),
            true => memory.reported_short(),
            false => too_full,
        }
    }

    /// Notes that a client has used `key` at this primary.
    pub(super) fn note_use(&mut self, now: Instant, index: usize, key: &Key) {
        if self.context.evicts_any {
            let at = LastUse::at(self.unix_micros(now));
            self.replicas[index].note_use(key, at);
        }
    }

    /// Whether the leader should forward this read to the primary although it could answer from its own copy. Only then
    /// does the primary learn that the value is in use, and shouldn't be evicted.
    pub(super) fn reports_use(&mut self, partition: PartitionId, operation: &Operation) -> bool {
        let Operation::Get { key, consistency: Consistency::Linearizable } = operation else { return false };
        if !self.context.evicts_keys_of(key.space()) || !self.context.view.is_leader() {
            return false;
        }
        let index = self.replicas.index_of(partition);
        self.replicas[index].reports_use(key, self.evictor.evicted_idle())
    }
}

/// The most that a run may overwrite, or a request may carry, where one write may add `write_bytes_max`.
fn with_margin(write_bytes_max: u64) -> u64 {
    write_bytes_max.saturating_sub(WRITTEN_BYTES_MARGIN).max(WRITTEN_BYTES_FREE)
}

/// The key space that `operation` writes to. No operation writes to two.
fn space_of(operation: &Operation) -> KeySpace {
    keys_of(operation).next().map_or(KeySpace::Main, Key::space)
}

/// How many bytes of the new values in `operation` take the place of old ones in `replica`.
fn replaced_bytes(replica: &Replica, operation: &Operation) -> u64 {
    let of_value = |key, value: &Blob| replica.value_bytes(key).min(value.len()) as u64;
    let of_change = |key, change: &Change| match change {
        Change::Put { value, .. } | Change::Rewrite { value, .. } => of_value(key, value),
        _ => 0,
    };
    match operation {
        Operation::Put { key, value, .. } => of_value(key, value),
        Operation::Change { key, change, .. } => of_change(key, change),
        Operation::Batch(parts) => {
            parts.iter().filter_map(|part| Some(of_change(&part.key, part.change.as_ref()?))).sum()
        }
        _ => 0,
    }
}

/// How many bytes `operation` adds by giving an expiry to values in `replica` that have none.
fn deadline_bytes(replica: &Replica, operation: &Operation, level: Level) -> u64 {
    let of_change = |key: &Key, change: &Change| {
        let is_new = matches!(change, Change::Ttl(Some(_)))
            && replica.table().read(key).is_some_and(|stored| stored.expires_at().is_none());
        if is_new { expiry_size::added_bytes(level, key.as_bytes().len()) as u64 } else { 0 }
    };
    match operation {
        Operation::Change { key, change, .. } => of_change(key, change),
        Operation::Batch(parts) => {
            parts.iter().filter_map(|part| Some(of_change(&part.key, part.change.as_ref()?))).sum()
        }
        _ => 0,
    }
}

/// How many bytes `operation` adds at most, unless it is a run.
pub(super) fn stored_bytes(operation: &Operation) -> usize {
    match operation {
        // Upload records are free: they are small, and deleting a file begins by writing one.
        Operation::Put { key, .. } if key.as_bytes().starts_with(UPLOADS.as_bytes()) => 0,
        Operation::Put { key, value, .. } => key.as_bytes().len() + value.len(),
        Operation::Change { key, change, .. } => grows_by(key, change),
        Operation::Batch(parts) => {
            parts.iter().filter_map(|part| Some(grows_by(&part.key, part.change.as_ref()?))).sum()
        }
        _ => 0,
    }
}

/// How many bytes a change adds at most.
fn grows_by(key: &Key, change: &Change) -> usize {
    match change {
        Change::Put { value, .. } | Change::Append(value) | Change::Rewrite { value, .. } => {
            key.as_bytes().len() + value.len()
        }
        Change::Add(_) | Change::AddWhole(_) => key.as_bytes().len(),
        Change::Ttl(_) | Change::Delete => 0,
    }
}
