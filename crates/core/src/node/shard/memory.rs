//! Memory for writes. A full node refuses them, or evicts the least recently used values.
//!
//! While any node with a copy is short of memory, a write has a price: about twice the bytes that it adds are evicted. So
//! memory shrinks while clients write, and only then. A write waits for that only if it doesn't fit.
//!
//! The shard keeps a balance: evictions add to it, writes take from it. `eviction` finds the shard that evicts, and
//! `candidates` the value. All shards of a node share its memory, because one key or tag may have most of the data.

use std::sync::Arc;

use jumpgate_backup::image;
use jumpgate_commands::internal::memory_use::ShardMemory;
use jumpgate_commands::source::MemoryQuota;
use jumpgate_types::api::{Change, Consistency, Key, Operation, Response, UPLOADS};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Blob, Instant, PartitionId, SlotSet, WhenFull};
use jumpgate_types::redis::{Reply, RunReplies};

use super::eviction::{Progress, STEPS_BY_WRITE_MAX};
use super::{ShardCore, Work};
use crate::replica::Reads;
use crate::store::{LastUse, RECORD_OVERHEAD_BYTES};

/// A write evicts the bytes that it adds, and as many again up to this percentage of the memory. So one large value doesn't empty
/// the cache.
const SURCHARGE_PERCENT_MAX: u64 = 5;
/// The shards of a node that is fuller than this, in percent, evict by themselves. At 90 the node says that it is short
/// (`node/load.rs`), and then the primaries of all its partitions evict. Until they do, much may be written.
const SHORT_PERCENT: u64 = 100;
/// A write doesn't fit if the node would then be fuller than this. It is more than 100, because an eviction frees its
/// memory only after the commit.
const FITS_PERCENT: u64 = 110;
/// How much is evicted in advance for all waiting writes of a shard, in percent of the memory, unless one needs more.
const AWAITED_PERCENT_MAX: u64 = 1;

/// When there is memory for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// It may begin.
    Now,
    /// It has to wait for evictions, or for the pace.
    Soon,
    /// It is refused.
    Never,
}

impl ShardCore {
    /// Notes how much memory the other shards of this node use.
    pub const fn handle_neighbours(&mut self, others_bytes: u64) {
        self.others_bytes = others_bytes;
    }

    /// Answers the run that asks how full this node is.
    #[cold]
    pub(super) fn tell_memory_use(&mut self, work: &Work) {
        let answer = image::encoded(&ShardMemory {
            node: self.view.me,
            shard: self.id.0,
            evicted_keys: self.evictor.keys,
            memory_bytes: self.node_bytes(),
            memory_limit_bytes: self.options.memory_bytes_max_at(self.view.level),
        });
        let replies = RunReplies { replies: Arc::new(vec![Reply::Text(answer.into())]), ..RunReplies::default() };
        self.reply(work.origin, Ok(Response::Run(replies)));
    }

    /// Whether `work`, a write to the partition at `index`, may begin. Evicts values for it if that is configured.
    pub(super) fn admit(&mut self, now: Instant, index: usize, work: &Work) -> Admission {
        let operation = &work.request.operation;
        let bytes = match operation {
            // Upload records are free: they are small, and deleting a file begins by writing one.
            Operation::Put { key, .. } if key.as_bytes().starts_with(UPLOADS.as_bytes()) => 0,
            Operation::Put { key, value, .. } => key.as_bytes().len() + value.len(),
            Operation::Change { key, change, .. } => grows_by(key, change),
            Operation::Batch(parts) => {
                parts.iter().filter_map(|part| Some(grows_by(&part.key, part.change.as_ref()?))).sum()
            }
            _ => 0,
        };
        if bytes == 0 {
            return Admission::Now;
        }
        let bytes = bytes as u64;
        let (holders, evicts) = (self.replicas[index].holders(), self.options.when_full == WhenFull::Evict);
        let fits = !self.is_strained(holders)
            && bytes <= self.view.rooms.write_bytes_max(holders)
            && (evicts || self.too_full_for(index, bytes, 100).is_empty());
        // A write that was done before needs no more memory.
        if (evicts || !fits) && work.request.once.is_some_and(|once| self.replicas[index].remembers(&once)) {
            return Admission::Now;
        }
        if !fits {
            return Admission::Never;
        }
        self.at_pace(now, holders, bytes + RECORD_OVERHEAD_BYTES as u64, |shard| match evicts {
            true => shard.evict_for(now, index, operation, bytes, false),
            false => Admission::Now,
        })
    }

    /// Lets a write that adds `bytes` on `holders` wait for the pace. Otherwise `decide` decides.
    fn at_pace(
        &mut self,
        now: Instant,
        holders: SlotSet,
        bytes: u64,
        decide: impl FnOnce(&mut Self) -> Admission,
    ) -> Admission {
        if self.is_ahead_of_pace(now, holders, bytes) {
            return Admission::Soon;
        }
        let admission = decide(self);
        if admission == Admission::Now {
            holders.iter().for_each(|slot| self.spend_room(now, slot, bytes));
        }
        admission
    }

    /// Whether one of `holders` is full by its resident size. That falls late, so evicting for it would empty a cache.
    fn is_strained(&self, holders: SlotSet) -> bool {
        forbids(Rule::ResidentSizeEvictsNothing, self.view.rooms.is_any_strained(holders))
    }

    /// How much a run may add to the partition at `index`. If `is_full`, nothing can be evicted for it.
    pub(super) fn room(&self, index: usize, is_full: bool) -> MemoryQuota {
        let (memory_bytes_max, evicts) =
            (self.options.memory_bytes_max_at(self.view.level), self.options.when_full == WhenFull::Evict);
        let holders = self.replicas[index].holders();
        let (is_strained, write_bytes_max) = (self.is_strained(holders), self.view.rooms.write_bytes_max(holders));
        if evicts && !is_full && !is_strained {
            let bytes = memory_bytes_max.min(write_bytes_max);
            return MemoryQuota { bytes, lent_bytes: 0, overdraft_bytes: bytes, memory_bytes_max };
        }
        let free = |percent| self.memory_bytes_max(percent).saturating_sub(self.node_bytes()).min(write_bytes_max);
        let bytes = if !is_strained && self.too_full_for(index, 0, 100).is_empty() { free(100) } else { 0 };
        let overdraft_bytes = free(FITS_PERCENT);
        MemoryQuota {
            bytes,
            lent_bytes: self.lent_bytes(index).min(overdraft_bytes - bytes),
            overdraft_bytes,
            memory_bytes_max,
        }
    }

    /// Whether a finished draft that adds `bytes` may be ordered. It was made with the [room](Self::room) of its start.
    pub(super) fn admit_run(
        &mut self,
        now: Instant,
        index: usize,
        work: &Work,
        reads: &Reads,
        bytes: u64,
        is_full: bool,
    ) -> Admission {
        if bytes == 0 {
            return Admission::Now;
        }
        let holders = self.replicas[index].holders();
        if is_full || self.options.when_full == WhenFull::Refuse || self.is_strained(holders) {
            // Other partitions may have taken that room during its turn.
            let fits = bytes <= self.room(index, true).overdraft_bytes;
            return if fits { self.at_pace(now, holders, bytes, |_| Admission::Now) } else { Admission::Never };
        }
        self.at_pace(now, holders, bytes, |shard| {
            let fits = shard.too_full_for(index, bytes, FITS_PERCENT).is_empty();
            shard.replicas[index].pin(reads, fits);
            let admission = shard.evict_for(now, index, &work.request.operation, bytes, reads.has_seen_all);
            shard.replicas[index].unpin();
            admission
        })
    }

    /// A run that `has_listed` keys is executed again after an eviction, because its replies may name what is gone.
    fn evict_for(
        &mut self,
        now: Instant,
        index: usize,
        operation: &Operation,
        bytes: u64,
        has_listed: bool,
    ) -> Admission {
        let too_full = self.too_full_for(index, bytes, FITS_PERCENT);
        if too_full.is_empty() && !self.is_short() && !self.is_any_holder_tight(index) {
            return Admission::Now;
        }
        if bytes > self.memory_bytes_max(100) {
            return Admission::Never;
        }
        // Otherwise a write that waits might lose the value that it is to change.
        keys_of(operation).for_each(|key| self.note_use(now, index, key));
        // Otherwise a large value that is rewritten often would empty the cache before the nodes hear that there is room.
        let bytes =
            bytes - self.replaced_bytes(index, operation) + (keys_of(operation).count() * RECORD_OVERHEAD_BYTES) as u64;
        let price = (bytes + bytes.min(self.memory_bytes_max(SURCHARGE_PERCENT_MAX))) as i64;
        if too_full.is_empty() {
            self.evictor.balance -= price;
            self.pay(now, self.short_nodes(), 0, STEPS_BY_WRITE_MAX, Some(operation));
            return Admission::Now;
        }
        let (too_full, evicted) = (too_full.union(self.evictor.too_full), self.evictor.keys);
        match self.pay(now, too_full, bytes as i64, STEPS_BY_WRITE_MAX, Some(operation)) {
            Progress::Paid if !has_listed || self.evictor.keys == evicted => {
                self.evictor.balance -= price;
                Admission::Now
            }
            Progress::Exhausted => Admission::Never,
            Progress::Paid | Progress::Unfinished | Progress::Waiting => {
                let (awaited, most) = (self.evictor.awaited, self.memory_bytes_max(AWAITED_PERCENT_MAX) as i64);
                self.evictor.awaited = (awaited + price).min(most).max(awaited).max(price);
                self.evictor.too_full = too_full;
                Admission::Soon
            }
        }
    }

    /// How many bytes of the new values in `operation` take the place of old ones.
    fn replaced_bytes(&self, index: usize, operation: &Operation) -> u64 {
        let of_value = |key, value: &Blob| self.replicas[index].value_bytes(key).min(value.len()) as u64;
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

    /// The nodes that evictions are to make room on: those that writes wait for, or else all that are short of memory.
    pub(super) fn short_nodes(&self) -> SlotSet {
        let (too_full, tight) = (self.evictor.too_full, self.view.shortage.tight);
        match too_full.is_empty() {
            true if self.is_short() => tight.with(self.view.me.slot),
            true => tight,
            false => too_full,
        }
    }

    /// Notes that a client has used `key` at this primary.
    pub(super) fn note_use(&mut self, now: Instant, index: usize, key: &Key) {
        if self.options.when_full == WhenFull::Evict {
            let at = LastUse::at(self.unix_micros(now));
            self.replicas[index].note_use(key, at);
        }
    }

    /// Whether the leader should pass this read on to the primary although it could answer. Then the primary knows that the
    /// value is in use.
    pub(super) fn reports_use(&mut self, partition: PartitionId, operation: &Operation) -> bool {
        let Operation::Get { key, consistency: Consistency::Linearizable } = operation else { return false };
        if self.options.when_full == WhenFull::Refuse || !self.view.is_leader() {
            return false;
        }
        let index = self.index(partition);
        self.replicas[index].reports_use(key, self.evictor.idle)
    }

    /// Whether a node with a copy of the partition at `index` says that it is short of memory.
    fn is_any_holder_tight(&self, index: usize) -> bool {
        let tight = self.view.shortage.tight;
        !tight.is_empty() && !tight.intersection(self.replicas[index].holders()).is_empty()
    }

    /// Whether the node is so full that this shard evicts without waiting for it to report a shortage.
    fn is_short(&self) -> bool {
        self.node_bytes() > self.memory_bytes_max(SHORT_PERCENT)
    }

    /// The memory of all shards.
    const fn node_bytes(&self) -> u64 {
        self.memory_bytes() + self.others_bytes
    }

    /// `percent` of the node's memory limit.
    fn memory_bytes_max(&self, percent: u64) -> u64 {
        self.options.memory_bytes_max_at(self.view.level) / 100 * percent
    }

    /// The nodes on which `bytes` more don't fit into the partition at `index`: this one if it would use more than `percent`
    /// of its memory, and those with a copy that say that they are full.
    fn too_full_for(&self, index: usize, bytes: u64, percent: u64) -> SlotSet {
        let full = self.view.shortage.full;
        let holders = if full.is_empty() { full } else { full.intersection(self.replicas[index].holders()) };
        if self.node_bytes() + bytes <= self.memory_bytes_max(percent) {
            holders
        } else {
            holders.with(self.view.me.slot)
        }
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

/// The keys that `operation` reads or changes.
pub(super) fn keys_of(operation: &Operation) -> impl Iterator<Item = &Key> {
    let (single, parts) = match operation {
        Operation::Batch(parts) => (None, &parts[..]),
        single => (single.key(), &[][..]),
    };
    single.into_iter().chain(parts.iter().map(|part| &part.key))
}
