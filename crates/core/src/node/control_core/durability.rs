//! Up to when the writes of a cluster outlast any power cut. `WAITAOF` and `LASTSAVE` answer by this.
//!
//! A partition may continue with any current copy. So a write is safe only when no copy without it can pass for current:
//!
//! 1. Each in-sync node has synced the partition after the write.
//! 2. A majority has synced the control state after the write, and after the last node has left the in-sync set. Otherwise
//!    the next founders might still trust that node's copy.
//!
//! A journal that the log names as behind counts as having left.

use std::collections::BTreeMap;

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Instant, PartitionId, Slot, SlotSet};

use crate::node::View;

/// What a node has seen of each partition's in-sync set.
#[derive(Debug, Default)]
pub(super) struct Durability {
    partitions: Vec<Partition>,
    /// The journals that the log names as behind.
    behind: SlotSet,
    /// When the log last said of each journal that it has caught up.
    caught_up_at: BTreeMap<Slot, Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Partition {
    /// When this node last saw a copy leave.
    left_at: Instant,
    /// The writes before this instant are known to be safe.
    safe_until: Instant,
}

/// What a node knows about the disks of its cluster.
pub(super) struct Disks<'a> {
    /// Every later decision about copies knows the in-sync sets of this instant.
    pub(super) recorded_until: Instant,
    /// Up to when a node's disk has a partition; [`Instant::FAR`] if no write has to wait for that node.
    pub(super) synced_until: &'a dyn Fn(Slot, PartitionId) -> Instant,
}

impl Durability {
    /// For a node that knows the in-sync sets of `view` from the instant `since` on.
    pub(super) fn new(view: &View, since: Instant) -> Self {
        let partitions = vec![Partition { left_at: since, safe_until: Instant::ZERO }; view.table.len()];
        Self { partitions, ..Self::default() }
    }

    /// Notes the copies that have left between two views. The journals of `behind` don't count any more.
    pub(super) fn note_view(&mut self, now: Instant, before: &View, view: &View, behind: SlotSet) {
        self.caught_up_at.extend(self.behind.difference(behind).iter().map(|slot| (slot, now)));
        let fallen = behind.difference(std::mem::replace(&mut self.behind, behind));
        let mut note = |index: usize| {
            let staying = view.table[index].in_sync.difference(fallen);
            let is_same = before
                .table
                .get(index)
                .is_some_and(|known| known.primary.is_some() && known.in_sync.is_subset(staying));
            if let Some(partition) = self.partitions.get_mut(index).filter(|_| !is_same) {
                partition.left_at = now;
            }
        };
        if fallen.is_empty() {
            view.table.changed_since(&before.table).for_each(&mut note);
        } else {
            (0..view.table.len()).for_each(&mut note);
        }
    }

    /// Whether the copies under this `checkpoint` of a journal are current. After it was behind, that takes a new checkpoint.
    pub(super) fn is_current(&self, slot: Slot, checkpoint: Instant) -> bool {
        !self.behind.contains(slot) && self.caught_up_at.get(&slot).is_none_or(|at| *at <= checkpoint)
    }

    /// Remembers what is safe now. That stays true when the in-sync sets change.
    pub(super) fn update(&mut self, view: &View, disks: &Disks<'_>) {
        for index in 0..self.partitions.len() {
            self.partitions[index].safe_until = self.safe_until(PartitionId(index as u16), view, disks);
        }
    }

    /// The instant before which all writes of `partition` are safe.
    pub(super) fn safe_until(&self, partition: PartitionId, view: &View, disks: &Disks<'_>) -> Instant {
        let Some((known, record)) = self.partitions.get(partition.index()).zip(view.record(partition)) else {
            return Instant::ZERO;
        };
        let synced = record.in_sync.difference(self.behind).iter().map(|slot| (disks.synced_until)(slot, partition));
        let until = synced.fold(disks.recorded_until, Instant::min);
        let is_safe =
            record.primary.is_some() && requires(Rule::ConfirmationsAwaitRecordedExits, known.left_at <= until);
        if is_safe { until.max(known.safe_until) } else { known.safe_until }
    }
}
