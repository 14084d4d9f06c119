//! Keeps the [last sets](crate::control::LastSets) in step with the table, and applies the commands by which a partition
//! without a primary continues from a journal.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_types::base::{Epoch, Feature, NodeId, PartitionId, PartitionRecord, PartitionTable, SlotSet};

use super::{ControlState, take_from_reserve};
use crate::control::{JournalProgress, LastSets, Point, Restoration, Revival, Source};

/// The last revival of each partition that has had one in this cluster, with the epoch that it has begun.
pub type Revived = Arc<BTreeMap<PartitionId, (Epoch, Revival)>>;

/// The revivals of a `later` state that an `earlier` one doesn't know, each with the epoch that it has begun.
pub(crate) fn revivals_between<'a>(earlier: &'a Revived, later: &'a Revived) -> impl Iterator<Item = (Epoch, Revival)> {
    let known_epoch = |partition| earlier.get(&partition).map_or(Epoch::ZERO, |(epoch, _)| *epoch);
    later.values().copied().filter(move |(epoch, revival)| known_epoch(revival.partition) != *epoch)
}

impl ControlState {
    /// The last sets; `None` below level 6, and before the cluster is founded.
    #[must_use]
    pub fn last_sets(&self) -> Option<&LastSets> {
        Some(&self.last_sets).filter(|last_sets| !last_sets.sets.is_empty())
    }

    /// The partitions that were revived.
    #[must_use]
    pub const fn revived(&self) -> &Revived {
        &self.revived
    }

    pub(super) fn are_last_sets_sound(&self) -> bool {
        let partitions = if self.level.has(Feature::LastSets) { self.table.len() } else { 0 };
        self.last_sets.is_sound(partitions)
            && self.revived.iter().all(|(partition, (_, revival))| partition.index() < partitions && revival.is_sound())
    }

    /// Follows the records that differ from those `before` the last command.
    pub(super) fn update_last_sets(&mut self, before: &PartitionTable) {
        if !self.level.has(Feature::LastSets) || self.settings.is_none() {
            return;
        }
        let mut changed: Vec<usize> = self.table.changed_since(before).collect();
        if self.last_sets().is_none() {
            let founding = self.origin().map_or(0, |origin| origin.ancestors.len() as u32);
            self.last_sets = LastSets::by_slots(founding, self.table.iter().map(|record| record.in_sync));
            if !before.is_empty() {
                self.last_sets.exact_after = self.applied;
            }
            changed = (0..self.table.len()).collect();
        }
        let now = self.last_sets.point(self.applied);
        for index in changed {
            let partition = PartitionId(index as u16);
            match self.table[index].primary {
                Some(_) => self.last_sets.note_served(partition, self.table[index].in_sync, now),
                None => _ = self.last_sets.note_waiting(partition, now),
            }
        }
    }

    pub(super) fn on_found_with_last_sets(
        &mut self,
        epoch: Epoch,
        restoration: &Restoration,
        last_sets: &LastSets,
    ) -> bool {
        let is_founded = self.level.has(Feature::LastSets) && self.on_found_from_journal(epoch, restoration);
        if is_founded {
            self.last_sets = last_sets.clone();
        }
        is_founded
    }

    pub(super) fn on_journals(&mut self, clock_ms: u64, journals: &[(NodeId, JournalProgress)]) -> bool {
        if self.last_sets().is_none() {
            return false;
        }
        for &(node, progress) in journals {
            if self.node(node.slot).node == Some(node) {
                self.last_sets.note_progress(node.slot, progress, self.applied);
            }
        }
        self.dismiss_waiting_stand_ins();
        let now = self.last_sets.point(self.applied);
        for partition in (0..self.partitions()).map(PartitionId) {
            if self.last_sets.of(partition).wait.is_some_and(|wait| wait.since_ms.is_none()) {
                self.last_sets.note_waiting(partition, now).since_ms = Some(clock_ms);
            }
        }
        true
    }

    pub(super) fn on_revive(&mut self, epoch: Epoch, revivals: &[Revival]) -> bool {
        let count = revivals.iter().filter(|revival| self.maybe_revive(epoch, revival)).count();
        if count > 0 {
            self.for_each_record(epoch, SlotSet::EMPTY, |_, _| {});
        }
        count > 0
    }

    fn maybe_revive(&mut self, epoch: Epoch, revival: &Revival) -> bool {
        let Revival { partition, node, source, .. } = *revival;
        let Some(before) = self.table.get(partition.index()).copied() else { return false };
        let is_up = self.node(node.slot).node == Some(node) && self.node(node.slot).up;
        let still_waits = before.primary.is_none() && before.epoch == revival.epoch;
        let has_source = source != Source::Reserve || before.reserve.complete.contains(node.slot);
        if !(is_up && still_waits && has_source && self.last_sets().is_some()) {
            return false;
        }
        // Silent in-sync nodes are given up, too. They are filled anew if they return.
        let mut record =
            PartitionRecord { epoch: before.epoch, change: before.change.next(), ..PartitionRecord::default() };
        let now = self.last_sets.point(self.applied);
        match source {
            Source::Journal => {
                self.table[partition.index()] = record;
                self.last_sets.note_waiting(partition, now).chosen = Some(node.slot);
                return true;
            }
            Source::Reserve => {
                record = PartitionRecord { in_sync: SlotSet::EMPTY, ..before };
                record.reserve.ended = record.reserve.ended.saturating_add(before.in_sync.len() as u8);
                take_from_reserve(&mut record, node.slot, self.up());
            }
            Source::Loaded(_) | Source::Empty => record.in_sync = SlotSet::EMPTY.with(node.slot),
        }
        self.table[partition.index()] = record;
        let taken = if let Source::Loaded(copy) = source { Some(copy) } else { None };
        self.last_sets.note_dropped(partition, taken.map_or(Point::default(), |copy| copy.last), now);
        self.last_sets.note_taken(partition, taken.as_slice(), now);
        Arc::make_mut(&mut self.revived).insert(partition, (epoch, *revival));
        true
    }
}
