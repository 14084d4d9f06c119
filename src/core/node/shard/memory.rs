//! Memory for writes. A full node refuses them, or evicts the least recently used values.
//!
//! While any node with a copy is short of memory, the primary evicts twice as many bytes as a write adds. So memory shrinks
//! while clients write, and only then. A few values are evicted before the write, the others after it, by the clock. A write
//! waits only if it doesn't fit.
//!
//! The shard keeps a balance: evictions add to it, writes take from it. All shards of a node share its memory, because one key
//! or tag may have most of the data.

use super::{ShardCore, Work};
use crate::api::{Change, Consistency, Key, Operation, UPLOADS};
use crate::base::{Instant, PartitionId, Rng, WhenFull};
use crate::store::{LastUse, Stored};

/// Bytes to evict for each byte that is written.
const PRICE: u64 = 2;
/// The shards of a node that is fuller than this, in percent, evict by themselves. At 90 the node says that it is short
/// (`node/load.rs`), and then the primaries of all its partitions evict. Until they do, much may be written.
const SHORT_PERCENT: u64 = 100;
/// A write doesn't fit if the node would then be fuller than this. It is more than 100, because the node can't evict the values
/// that other nodes lead.
const FITS_PERCENT: u64 = 110;
/// The size of the sample whose oldest value is evicted. With more, the hit rate hardly rises.
const SAMPLE: usize = 16;
/// The most partitions that a sample comes from. Many are nearly empty, or full of files.
const PARTITIONS_DRAWN_MAX: usize = 64;
/// The most values that are evicted before one write.
const EVICTED_BY_WRITE_MAX: usize = 8;
/// The most values that are evicted by the clock at once. Then other work of the shard gets its turn.
const EVICTED_AT_ONCE_MAX: usize = 256;

/// When there is memory for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// It may begin.
    Now,
    /// It has to wait for evictions.
    Soon,
    /// It is refused.
    Never,
}

/// What a shard has evicted, and what writes still need.
#[derive(Debug)]
pub(super) struct Evictor {
    rng: Rng,
    /// The bytes evicted beyond the price of all writes. Negative if bytes remain to be evicted.
    balance: i64,
    /// The highest price of a waiting write.
    awaited: i64,
    /// For how long the evicted values were unused; `None` before the first.
    pub(super) idle: Option<u32>,
    /// Evicted values.
    pub(super) keys: u64,
    /// Their memory.
    pub(super) bytes: u64,
}

impl Evictor {
    pub(super) const fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), balance: 0, awaited: 0, idle: None, keys: 0, bytes: 0 }
    }

    /// Whether there is something to do on the clock: values to evict, or writes that wait for that.
    pub(super) const fn is_behind(&self) -> bool {
        self.balance < 0 || self.awaited > 0
    }

    fn note(&mut self, idle: u32, bytes: u64) {
        self.balance += bytes as i64;
        self.keys += 1;
        self.bytes += bytes;
        // A moving average, because single values vary widely.
        self.idle = Some(self.idle.map_or(idle, |known| (u64::from(known) * 7 / 8) as u32 + idle / 8));
    }
}

impl ShardCore {
    /// Notes how much memory the other shards of this node use.
    pub const fn handle_neighbours(&mut self, others_bytes: u64) {
        self.others_bytes = others_bytes;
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
        match self.options.when_full {
            WhenFull::Refuse if self.has_memory_for(index, bytes, 100) => Admission::Now,
            // A write that was done before needs no more memory.
            _ if work.request.once.is_some_and(|once| self.replicas[index].remembers(&once)) => Admission::Now,
            WhenFull::Refuse => Admission::Never,
            WhenFull::Evict => self.evict_for(now, (index, operation), bytes),
        }
    }

    fn evict_for(&mut self, now: Instant, (index, operation): (usize, &Operation), bytes: u64) -> Admission {
        let fits = self.has_memory_for(index, bytes, FITS_PERCENT);
        if fits && !self.is_short() && !self.relieves(index) {
            self.evictor.balance = 0;
            return Admission::Now;
        }
        if bytes > self.memory_bytes_max(100) {
            return Admission::Never;
        }
        let price = (bytes * PRICE) as i64;
        let mut evicted = 0;
        while self.evictor.balance < price && evicted < EVICTED_BY_WRITE_MAX {
            if !self.evict_one(now, Some((index, operation))) {
                self.evictor.balance = 0;
                return if fits { Admission::Now } else { Admission::Never };
            }
            evicted += 1;
        }
        if fits || self.evictor.balance >= price {
            self.evictor.balance -= price;
            Admission::Now
        } else {
            self.evictor.awaited = self.evictor.awaited.max(price);
            Admission::Soon
        }
    }

    /// Evicts until the price of all writes is paid, including the waiting ones.
    pub(super) fn catch_up_evicting(&mut self, now: Instant) {
        let mut evicted = 0;
        while self.evictor.balance < self.evictor.awaited {
            if evicted == EVICTED_AT_ONCE_MAX {
                return;
            }
            evicted += 1;
            if !self.evict_one(now, None) {
                self.evictor.balance = 0;
                break;
            }
        }
        self.retry |= std::mem::take(&mut self.evictor.awaited) > 0;
    }

    /// Evicts the least recently used value of a sample from partitions whose nodes are short of memory. The sample comes from
    /// the partition at `index` of the write that needs the memory, and from others if that has too few. Values that this write
    /// changes stay. Returns false if there is nothing to evict.
    fn evict_one(&mut self, now: Instant, write: Option<(usize, &Operation)>) -> bool {
        let unix_micros = self.unix_micros(now);
        let (at, is_short) = (LastUse::at(unix_micros), self.is_short());
        let from = self.evictor.rng.below(self.replicas.len().max(1) as u64) as usize;
        let drawn = self.led.range(from..).chain(self.led.range(..from)).copied().take(PARTITIONS_DRAWN_MAX);
        let (mut seen, mut oldest) = (0, None);
        for index in write.map(|(index, _)| index).into_iter().chain(drawn) {
            let replica = &self.replicas[index];
            if !replica.can_evict() || !is_short && !self.relieves(index) {
                continue;
            }
            let sample = replica.evictable(self.evictor.rng.bits(), SAMPLE - seen);
            let stays = |stored: &&Stored| write.is_some_and(|(_, operation)| uses(operation, stored.key_bytes()));
            for stored in sample.filter(|stored| !stays(stored)) {
                let idle = stored.used().steps_until(at);
                if oldest.as_ref().is_none_or(|(known, _, _)| idle > *known) {
                    oldest = Some((idle, index, stored));
                }
                seen += 1;
            }
            if seen >= SAMPLE {
                break;
            }
        }
        let Some((idle, index, stored)) = oldest else { return false };
        let (key, level, mut bytes) = (stored.key(), self.view.level, None);
        self.with_replica(now, self.partition(index), |replica, out| {
            bytes = replica.evict_value((now, unix_micros), level, key, out);
        });
        bytes.inspect(|bytes| self.evictor.note(idle, *bytes)).is_some()
    }

    /// Notes that a client has read `key` at this primary.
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

    /// Whether evictions from the partition at `index` help a node that says it is short of memory.
    fn relieves(&self, index: usize) -> bool {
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
        self.options.memory_bytes_max / 100 * percent
    }

    /// Whether `bytes` more fit into the partition at `index`: on this node, which may use `percent` of its memory, and on every
    /// other node with a copy. Those nodes also hold partitions that other nodes lead.
    fn has_memory_for(&self, index: usize, bytes: u64, percent: u64) -> bool {
        let full = self.view.shortage.full;
        self.node_bytes() + bytes <= self.memory_bytes_max(percent)
            && (full.is_empty() || full.intersection(self.replicas[index].holders()).is_empty())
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

/// Whether `operation` reads or changes `key`.
fn uses(operation: &Operation, key: &[u8]) -> bool {
    match operation {
        Operation::Batch(parts) => parts.iter().any(|part| part.key.as_bytes() == key),
        Operation::Get { key: one, .. }
        | Operation::Put { key: one, .. }
        | Operation::Delete { key: one, .. }
        | Operation::Change { key: one, .. } => one.as_bytes() == key,
        Operation::List { .. } => false,
    }
}
