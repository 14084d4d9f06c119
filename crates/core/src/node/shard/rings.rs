//! Limits the rings of a shard's replicas together.
//!
//! Each replica keeps its latest committed effects in a *ring*, for viewers, subscribers and backups that have missed some.
//! The limits are for the whole shard, so the shard knows the order of all effects, and drops the oldest of any partition
//! first.

use std::collections::VecDeque;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, limits};

use super::backup_snapshots::SnapshotReaders;
use super::context::Context;
use super::replicas::Replicas;
use crate::replica::{Changes, Ring};

/// The rings may use 1/8 of a shard's memory.
const MEMORY_PART: u64 = 8;
/// How many effects the rings keep while there are neither viewers nor subscribers. More effects would push more useful data
/// out of the processor's cache.
const UNSEEN_EFFECTS_MAX: usize = 256;
/// Of those effects, a node that needs the memory keeps only this part of the rings' size. That still covers the moment
/// until all nodes know of a first reader.
const SHRUNK_PART: u64 = 16;

/// What the rings of a shard's replicas hold together.
#[derive(Debug, Default)]
pub(super) struct Rings {
    order: RingOrder,
    bytes: u64,
    /// The index of the last partition whose ring had more than half of a limit.
    busy: Option<usize>,
}

impl Rings {
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts the effects that the ring at `index` has gained and lost.
    pub(super) fn note(&mut self, index: usize, changes: &Changes) {
        self.bytes = self.bytes.wrapping_add_signed(changes.ring_bytes);
        self.order.push(index, changes.applied);
        if changes.forgotten > 0 {
            self.order.forget(index, changes.forgotten);
        }
    }

    /// Forgets all effects, because the replicas are gone.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }

    /// Drops the oldest effects until the rings are within their limits, after the ring at `index` has grown. A ring with more
    /// than half of a limit drops its own effects first, so that a busy partition doesn't take the others' history.
    /// `has_readers` says whether viewers or subscribers may ask for old effects.
    pub(super) fn trim(
        &mut self,
        now: Instant,
        index: usize,
        has_readers: bool,
        snapshot_readers: &SnapshotReaders,
        context: &Context,
        replicas: &mut Replicas,
    ) {
        let effects_max = context.options.feed_effects_max;
        let effects_enough = if has_readers { effects_max } else { effects_max.min(UNSEEN_EFFECTS_MAX) };
        let bytes_max = bytes_max(context);
        let is_busy = |ring: &Ring| {
            // A single large value is no reason to drop the newest effect before the oldest.
            has_readers && ring.held() > 1 && (ring.held() > effects_max / 2 || ring.bytes() as u64 > bytes_max / 2)
        };
        if is_busy(replicas[index].ring()) {
            self.busy = Some(index);
        }
        while self.order.held() > effects_max
            || self.bytes > bytes_max
            || self.order.held() > effects_enough && !self.is_oldest_awaited(now, snapshot_readers, replicas)
        {
            let busy = self.busy.filter(|busy| is_busy(replicas[*busy].ring()));
            let Some(oldest) = busy.inspect(|busy| self.order.forget(*busy, 1)).or_else(|| self.order.pop()) else {
                return;
            };
            self.bytes -= replicas[oldest].evict_from_ring() as u64;
        }
    }

    /// Drops most effects, but none that the reader of a backup snapshot needs.
    pub(super) fn shrink(
        &mut self,
        now: Instant,
        snapshot_readers: &SnapshotReaders,
        context: &Context,
        replicas: &mut Replicas,
    ) {
        while self.bytes > bytes_max(context) / SHRUNK_PART
            && !self.is_oldest_awaited(now, snapshot_readers, replicas)
            && let Some(oldest) = self.order.pop()
        {
            self.bytes -= replicas[oldest].evict_from_ring() as u64;
        }
    }

    /// Whether the reader of a backup snapshot still needs the oldest effect of all rings.
    fn is_oldest_awaited(&mut self, now: Instant, snapshot_readers: &SnapshotReaders, replicas: &Replicas) -> bool {
        !snapshot_readers.is_empty()
            && self.order.oldest().is_some_and(|index| {
                forbids(
                    Rule::RingsAwaitBackupSnapshots,
                    snapshot_readers.need(now, index, replicas[index].ring().base()),
                )
            })
    }

    /// Panics if the counts contradict the rings.
    pub(super) fn check_invariants(&self, replicas: &Replicas) {
        let effects: usize = replicas.iter().map(|replica| replica.ring().held()).sum();
        assert_eq!(self.order.held(), effects, "the order of the rings' effects differs from the rings");
        let bytes: u64 = replicas.iter().map(|replica| replica.ring().bytes() as u64).sum();
        assert_eq!(self.bytes, bytes, "the rings hold other than what was counted");
    }
}

/// The size that the rings of a shard may have together.
#[inline]
fn bytes_max(context: &Context) -> u64 {
    let cores = context.options.feed_effects_max.div_ceil(limits::FEED_EFFECTS_MAX).max(1);
    let memory = context.options.memory_bytes_max_at(context.view.level) / u64::from(context.options.shards);
    ((cores * limits::FEED_BYTES_MAX) as u64).min(memory / MEMORY_PART)
}

/// The effects in all rings of a shard, in order of arrival.
///
/// A ring that starts over leaves empty places in this order. Finding them would take a search through all places, for each
/// of thousands of partitions. So empty places are only counted, and skipped when they reach the front.
///
/// Invariant: there is at most one more empty place than there are effects.
#[derive(Debug, Default)]
struct RingOrder {
    /// The partition of each effect, by index, the oldest first.
    places: VecDeque<u16>,
    /// How many places of each partition are empty. They are always that partition's oldest places.
    empty: Vec<usize>,
    empty_in_all: usize,
}

impl RingOrder {
    /// The number of effects.
    fn held(&self) -> usize {
        self.places.len() - self.empty_in_all
    }

    /// Adds `count` effects of the partition at `index`.
    fn push(&mut self, index: usize, count: u64) {
        (0..count).for_each(|_| self.places.push_back(index as u16));
    }

    /// The ring of the partition at `index` has dropped its `count` oldest effects.
    fn forget(&mut self, index: usize, count: usize) {
        if index >= self.empty.len() {
            self.empty.resize(index + 1, 0);
        }
        self.empty[index] += count;
        self.empty_in_all += count;
        if self.empty_in_all > self.held() + 1 {
            // Cleaning up visits about as many places as were dropped since the last time.
            let empty = &mut self.empty;
            self.places.retain(|index| !empty.get_mut(usize::from(*index)).is_some_and(take_one));
            self.empty_in_all = 0;
        }
    }

    /// The index of the partition with the oldest effect of all.
    fn oldest(&mut self) -> Option<usize> {
        while let Some(index) = self.places.front().copied().map(usize::from) {
            if !self.empty.get_mut(index).is_some_and(take_one) {
                return Some(index);
            }
            self.places.pop_front();
            self.empty_in_all -= 1;
        }
        None
    }

    /// Removes the oldest effect of all. Returns the index of its partition.
    fn pop(&mut self) -> Option<usize> {
        self.oldest().inspect(|_| _ = self.places.pop_front())
    }
}

/// Subtracts one unless `count` is zero. Returns whether it has.
const fn take_one(count: &mut usize) -> bool {
    let is_any = *count > 0;
    *count = count.saturating_sub(1);
    is_any
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_effects_are_skipped() {
        let mut order = RingOrder::default();
        (0..4).for_each(|index| order.push(index, 1));
        order.push(0, 2);
        order.forget(0, 2);
        assert_eq!(order.held(), 4);
        assert_eq!([(); 5].map(|()| order.pop()), [Some(1), Some(2), Some(3), Some(0), None]);
        assert_eq!(order.held(), 0);
    }

    #[test]
    fn rings_that_start_over_again_and_again_need_no_more_memory() {
        let mut order = RingOrder::default();
        order.push(7, 3);
        for _ in 0..1000 {
            order.push(1, 5);
            order.forget(1, 5);
            assert!(order.held() == 3 && order.places.len() <= 3 + 10, "{}", order.places.len());
        }
        assert_eq!([(); 4].map(|()| order.pop()), [Some(7), Some(7), Some(7), None]);
    }
}
