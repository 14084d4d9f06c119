//! Last sets: which nodes' files may continue each partition after all its copies in memory are gone.
//!
//! A partition's *last set* is its in-sync set under its last primary. The copy of such a *holder* is *current* if it is from
//! the time since the holder entered the set. `WAITAOF` waits for every disk whose copy could pass for current, so a
//! current copy has each confirmed write. Any other copy continues only if an operator accepts the loss.
//!
//! The sets are part of the control state from level 6 on. Journals record them, and each founding hands them on.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Epoch, LogIndex, PartitionId, Position, Seq, Slot, SlotSet, limits};

/// A partition remembers so many dropped tails. Earlier ones are joined, which only sets more files aside.
const DROPPED_MAX: usize = 3;

/// The most effects that a partition orders for each entry of the control log. The log grows by several entries a
/// second in any case.
const EFFECTS_PER_ENTRY_MAX: u64 = 1 << 20;

/// Half of the highest sequence number that peers accept.
const FIRST_AFTER_LOSS_MAX: u64 = 1 << 61;

/// The sequence number after which a lost partition starts over in `epoch`. It is higher than all earlier numbers,
/// because viewers of the feed would skip effects with lower numbers as already seen.
pub(crate) fn first_after_loss(epoch: Epoch) -> Seq {
    Seq(epoch.0.saturating_mul(EFFECTS_PER_ENTRY_MAX).min(FIRST_AFTER_LOSS_MAX))
}

/// A point in the history of a cluster and its ancestors. An epoch is a log index, so log entries and writes have one order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Point {
    founding: u32,
    index: u64,
    seq: Seq,
}

impl Point {
    const NEVER: Self = Self::of_entry(u32::MAX, LogIndex::ZERO);

    /// The point of a log entry, in the cluster with this [`LastSets::founding`].
    pub(crate) const fn of_entry(founding: u32, index: LogIndex) -> Self {
        Self { founding, index: index.0, seq: Seq::ZERO }
    }

    /// The point of an effect.
    pub(crate) const fn of_effect(founding: u32, position: Position) -> Self {
        Self { founding, index: position.epoch.0, seq: position.seq }
    }
}

/// The last sets of all partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LastSets {
    /// The cluster's number in its lineage: one more than that of the cluster it was founded from.
    pub(crate) founding: u32,
    /// No later entry of this cluster has given up data that the sets don't show as dropped.
    pub(crate) exact_after: LogIndex,
    /// How far each node's journal is known to be.
    pub(crate) journals: BTreeMap<Slot, JournalProgress>,
    /// By partition. Empty below level 6.
    pub(crate) sets: Arc<Vec<LastSet>>,
}

/// How far a node's journal is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum JournalProgress {
    /// It has synced all its copies after this log entry. Files that end earlier were rolled back or have lost their end.
    Synced(LogIndex),
    /// It doesn't keep up. `WAITAOF` goes on without it, so none of its copies is current.
    Behind,
    /// The node has no journal. From level 7 on.
    Off,
}

/// The last set of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct LastSet {
    holders: Vec<Holder>,
    /// Set while the partition has no primary.
    pub(crate) wait: Option<Wait>,
    /// The tails that the partition has gone on without: after the first point, and before the second.
    dropped: Vec<(Point, Point)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
struct Holder {
    slot: Slot,
    /// When it entered the set. Its process has had every acknowledged write since then.
    entered: Point,
    /// How far a copy on its disk must reach to be current.
    current_from: Point,
}

/// The state of a partition without a primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Wait {
    /// The cluster's clock when the last primary ended; `None` until the leader has noted it.
    pub(crate) since_ms: Option<u64>,
    /// The node whose older copy was accepted, and which is loading it.
    pub(crate) chosen: Option<Slot>,
}

/// A copy with which a partition continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TakenCopy {
    pub(crate) slot: Slot,
    /// Its last effect.
    pub(crate) last: Point,
    /// How far it reaches, with its checkpoints; `None` if it comes from a process's memory.
    pub(crate) on_disk: Option<Point>,
}

impl LastSet {
    /// The slots of the holders.
    pub(crate) fn holders(&self) -> SlotSet {
        self.holders.iter().map(|holder| holder.slot).collect()
    }

    /// When the node in `slot` entered the set; `None` if it is no holder.
    pub(crate) fn entered(&self, slot: Slot) -> Option<Point> {
        self.holder(slot).map(|holder| holder.entered)
    }

    /// Whether a waiting partition has holders, and the log knows of no checkpoint since any of them entered.
    pub(crate) fn has_only_new_holders(&self) -> bool {
        !self.holders.is_empty() && self.holders.iter().all(|holder| holder.current_from == holder.entered)
    }

    /// Whether a copy that ends at `last` has effects that the partition has gone on without: it has more than the copy that the
    /// partition resumed from, and is from before that moment.
    pub(crate) fn has_dropped(&self, last: Point) -> bool {
        self.dropped.iter().any(|&(after, before)| {
            let mut has_more = after < last;
            let mut resumed = before;
            // A copy that a founding or a revival took has epoch 0 until its next effect. So its sequence number places it.
            if last.index == 0 {
                has_more = after.founding <= last.founding && after.seq < last.seq;
                let seq = Seq(after.seq.0.saturating_add(first_after_loss(Epoch(before.index)).0));
                resumed = Point { founding: before.founding, index: 0, seq };
            }
            has_more && last < resumed
        })
    }

    fn holder(&self, slot: Slot) -> Option<&Holder> {
        self.holders.iter().find(|holder| holder.slot == slot)
    }
}

impl LastSets {
    /// Sets with these holders, of which it is unknown when they entered. Any whole copy of theirs passes for current.
    pub(crate) fn by_slots(founding: u32, in_sync: impl Iterator<Item = SlotSet>) -> Self {
        let holder = |slot| Holder { slot, entered: Point::default(), current_from: Point::default() };
        let set = |slots: SlotSet| LastSet { holders: slots.iter().map(holder).collect(), ..LastSet::default() };
        Self { founding, sets: Arc::new(in_sync.map(set).collect()), ..Self::default() }
    }

    /// Whether sets from a peer or a file are within bounds, for a cluster of so many `partitions`.
    pub(crate) fn is_sound(&self, partitions: usize) -> bool {
        let is_slot = |slot: &Slot| slot.index() < limits::NODES_MAX;
        let is_sound = |set: &LastSet| {
            set.holders.iter().all(|holder| is_slot(&holder.slot))
                && set.wait.and_then(|wait| wait.chosen).iter().all(is_slot)
        };
        self.founding < u32::MAX / 2
            && self.sets.len() == partitions
            && self.sets.iter().all(is_sound)
            && self.journals.keys().all(is_slot)
    }

    /// The last set of `partition`.
    pub(crate) fn of(&self, partition: PartitionId) -> &LastSet {
        &self.sets[partition.index()]
    }

    /// The slots whose journals are behind.
    pub(crate) fn behind(&self) -> SlotSet {
        let behind = self.journals.iter().filter(|(_, progress)| **progress == JournalProgress::Behind);
        behind.map(|(slot, _)| *slot).collect()
    }

    /// How far a copy of `partition` on the disk of `slot` must reach to be current.
    pub(crate) fn current_from(&self, partition: PartitionId, slot: Slot) -> Point {
        let set = self.of(partition);
        let Some(holder) = set.holder(slot) else { return Point::NEVER };
        // What a journal does after the partition's last primary says nothing about its copy.
        match self.journals.get(&slot).filter(|_| set.wait.is_none()) {
            Some(JournalProgress::Behind) if is_enforced(Rule::LaggingJournalsAreNotCurrent) => Point::NEVER,
            Some(JournalProgress::Synced(index))
                if forbids(Rule::CopiesReachKnownCheckpoints, holder.entered <= self.point(*index)) =>
            {
                holder.current_from.max(self.point(*index))
            }
            _ => holder.current_from,
        }
    }

    /// The point of this cluster's log entry at `index`.
    pub(crate) const fn point(&self, index: LogIndex) -> Point {
        Point::of_entry(self.founding, index)
    }

    /// Notes that `partition` has a primary, and these copies `in_sync`.
    pub(crate) fn note_served(&mut self, partition: PartitionId, in_sync: SlotSet, now: Point) {
        let known = self.of(partition).holders();
        if known == in_sync && self.of(partition).wait.is_none() {
            return;
        }
        let current_from = if is_enforced(Rule::CopiesCountFromTheirEntry) { now } else { Point::default() };
        let set = self.set_mut(partition);
        set.holders.retain(|holder| in_sync.contains(holder.slot));
        set.holders.extend(in_sync.difference(known).iter().map(|slot| Holder { slot, entered: now, current_from }));
        set.wait = None;
    }

    /// Notes that `partition` has no primary, and returns its wait. Its set stays as it is from now on.
    pub(crate) fn note_waiting(&mut self, partition: PartitionId, now: Point) -> &mut Wait {
        let settled =
            |holder: &Holder| Holder { current_from: self.current_from(partition, holder.slot).min(now), ..*holder };
        let holders = self.of(partition).holders.iter().map(settled).collect();
        let set = self.set_mut(partition);
        set.holders = holders;
        set.wait.get_or_insert_default()
    }

    /// Notes that `partition` continues with these `copies`. They stay current, in case their nodes fail before the next
    /// checkpoint.
    pub(crate) fn note_taken(&mut self, partition: PartitionId, copies: &[TakenCopy], now: Point) {
        let holder = |copy: &TakenCopy| {
            let reach = copy.on_disk.unwrap_or_else(|| self.current_from(partition, copy.slot));
            let current_from = if is_enforced(Rule::TakenCopiesStayCurrent) { reach.min(now) } else { Point::NEVER };
            Holder { slot: copy.slot, entered: now, current_from }
        };
        let holders = copies.iter().map(holder).collect();
        let set = self.set_mut(partition);
        set.holders = holders;
        set.wait = None;
    }

    /// Notes that `partition` goes on without whatever was written `after` a point.
    pub(crate) fn note_dropped(&mut self, partition: PartitionId, after: Point, now: Point) {
        let dropped = &mut self.set_mut(partition).dropped;
        dropped.push((after, now));
        if dropped.len() > DROPPED_MAX {
            let (earliest, _) = dropped.remove(0);
            dropped[0].0 = dropped[0].0.min(earliest);
        }
    }

    /// Notes the progress of a journal, by the log entry at `index`.
    pub(crate) fn note_progress(&mut self, slot: Slot, progress: JournalProgress, index: LogIndex) {
        use JournalProgress::{Behind, Synced};
        let progress = match (self.journals.get(&slot), progress) {
            // `WAITAOF` has skipped this journal until now, so only later checkpoints count.
            (Some(Behind), Synced(_)) => Synced(index),
            (Some(Synced(known)), Synced(reported)) => Synced(reported.max(*known)),
            _ => progress,
        };
        self.journals.insert(slot, progress);
    }

    /// Notes that `slot` has another process, which may have a journal although the one before had none.
    pub(crate) fn note_new_process(&mut self, slot: Slot) {
        if self.journals.get(&slot) == Some(&JournalProgress::Off) {
            self.journals.remove(&slot);
        }
    }

    fn set_mut(&mut self, partition: PartitionId) -> &mut LastSet {
        &mut Arc::make_mut(&mut self.sets)[partition.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(founding: u32, epoch: u64, seq: u64) -> Point {
        Point::of_effect(founding, Position::new(Epoch(epoch), Seq(seq)))
    }

    #[test]
    fn a_taken_copy_is_dropped_if_a_later_cluster_or_a_revival_goes_back_to_a_shorter_one() {
        let resumed = |now: Point| LastSet { dropped: vec![(effect(1, 54, 227), now)], ..LastSet::default() };
        let by_later_cluster = resumed(Point::of_entry(3, LogIndex::ZERO));
        assert!(by_later_cluster.has_dropped(effect(2, 0, 229)));
        assert!(!by_later_cluster.has_dropped(effect(2, 0, 227)), "it is the copy that continues");
        assert!(!by_later_cluster.has_dropped(effect(1, 0, 200)), "it is from before that copy");
        let by_revival = resumed(Point::of_entry(2, LogIndex(9)));
        assert!(by_revival.has_dropped(effect(2, 0, 229)), "the founding had taken a longer copy");
        assert!(!by_revival.has_dropped(effect(2, 0, 227 + first_after_loss(Epoch(9)).0)), "it is the revived copy");
        assert!(!by_revival.has_dropped(effect(2, 0, 1 << 30)), "a later revival has taken it");
    }
}
