//! When a partition's stand-ins leave: once all its owners are in sync and, from level 7, have it on their disks.
//!
//! A copy that moves away from its node is a stand-in, too. If it left sooner, the partition could be on no disk.

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Feature, PartitionId, PartitionRecord, Slot, SlotSet};

use super::ControlState;
use crate::control::JournalProgress;

impl ControlState {
    /// Removes the stand-ins of `partition` once all its owners are in sync and no disk of theirs is awaited.
    ///
    /// The primary stays, and so does the former primary while it may not know that it was replaced. If nodes leave
    /// while others die, the owners may be fewer than `min_copies`. Then the stand-ins stay, too.
    pub(super) fn dismiss_stand_ins(&self, partition: PartitionId, record: &mut PartitionRecord) {
        let owners = self.targets().owners(partition).set();
        let are_enough = !owners.is_empty() && owners.len() >= self.min_copies().min(record.in_sync.len());
        if !are_enough || !owners.is_subset(record.in_sync) {
            return;
        }
        if !is_enforced(Rule::SuccessorServesFirst) {
            record.former = None;
        }
        let mut staying = record.primary.into_iter().chain(record.former).collect::<SlotSet>().union(owners);
        if staying != record.in_sync
            && forbids(Rule::StandInsAwaitDisks, owners.iter().any(|slot| self.is_disk_awaited(partition, slot)))
        {
            staying = staying.union(record.in_sync.intersection(self.up()));
        }
        record.in_sync = staying;
        record.learners = record.learners.intersection(owners);
        record.counting = record.counting.intersection(record.learners);
    }

    /// Removes the stand-ins that have only waited for disks. Call it when the log has news of the journals.
    pub(super) fn dismiss_waiting_stand_ins(&mut self) {
        if !self.level.has(Feature::StandInsAwaitDisks) {
            return;
        }
        for partition in (0..self.partitions()).map(PartitionId) {
            let before = self.table[partition.index()];
            let mut record = before;
            self.dismiss_stand_ins(partition, &mut record);
            if record != before {
                record.change = before.change.next();
                self.table[partition.index()] = record;
            }
        }
    }

    /// Whether the log expects reports about journals: the cluster has had some, and a node that is up hasn't said
    /// that it has none. Without those reports, stand-ins would wait for ever.
    pub(crate) fn expects_journal_reports(&self) -> bool {
        let is_off = |slot: Slot| self.last_sets.journals.get(&slot) == Some(&JournalProgress::Off);
        self.may_await_disks() && !self.up().iter().all(is_off)
    }

    fn may_await_disks(&self) -> bool {
        let has_had_journals = !self.last_sets.journals.is_empty() || self.origin.is_some();
        has_had_journals && self.level.has(Feature::StandInsAwaitDisks) && self.last_sets().is_some()
    }

    /// Whether the node in `slot` may have a journal that keeps up, but lacks its copy of `partition`.
    fn is_disk_awaited(&self, partition: PartitionId, slot: Slot) -> bool {
        if !self.may_await_disks() {
            return false;
        }
        match self.last_sets.journals.get(&slot) {
            Some(JournalProgress::Behind | JournalProgress::Off) => false,
            // A copy that enters by the present log entry isn't in the last set yet.
            Some(JournalProgress::Synced(index)) => {
                let entered = self.last_sets.of(partition).entered(slot);
                entered.is_none_or(|entered| self.last_sets.point(*index) < entered)
            }
            None => true,
        }
    }
}
