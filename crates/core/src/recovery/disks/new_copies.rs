//! Which copies are in sync, but not yet on the disks of their nodes. Rolling restarts wait for those: otherwise the
//! next node to stop could be the only one with a partition on its disk.
//!
//! A copy is *on disk* once its journal has synced a checkpoint of it from after it entered the in-sync set. An earlier
//! checkpoint may cover an older copy on the same node. No stop, commit or failover asks for this.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{Instant, PartitionId, Slot, SlotSet};

use crate::placement::PartitionSet;
use crate::recovery::facts::ViewFacts;

/// A journal that stays behind for this long isn't awaited any more. On a slow disk, one sync of a scan takes seconds.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(20);

/// The in-sync copies that this node doesn't know to be on disk.
#[derive(Debug, Default)]
pub(in crate::recovery) struct NewCopies {
    /// For each node's copies: the instant after which a checkpoint counts.
    awaited: BTreeMap<Slot, BTreeMap<PartitionId, Instant>>,
    /// Since when each journal has been behind without a break.
    behind_since: BTreeMap<Slot, Instant>,
}

impl NewCopies {
    /// Takes all copies in `view` for new, until a checkpoint after `since` covers them.
    pub(super) fn new(view: &ViewFacts<'_>, since: Instant) -> Self {
        let mut copies = Self::default();
        for partition in view.partitions() {
            copies.note_entries(partition, view.table[partition.index()].in_sync, since);
        }
        copies
    }

    /// Notes the copies that have entered or left since the view `before`.
    pub(in crate::recovery) fn note_view(&mut self, now: Instant, view: &ViewFacts<'_>, before: &ViewFacts<'_>) {
        for index in view.table.changed_since(before.table) {
            let partition = PartitionId(index as u16);
            let in_sync = view.table[index].in_sync;
            let was_in_sync = before.table.get(index).map_or(SlotSet::EMPTY, |record| record.in_sync);
            // A node that catches up with the log may see a restart and the next fill as one change.
            let has_stayed = |slot: &Slot| view.registered(*slot) == before.registered(*slot);
            let stayed: SlotSet = was_in_sync.iter().filter(has_stayed).collect();
            self.note_exits(partition, was_in_sync.difference(in_sync));
            self.note_entries(partition, in_sync.difference(stayed), now);
        }
    }

    fn note_entries(&mut self, partition: PartitionId, slots: SlotSet, at: Instant) {
        for slot in slots.iter() {
            self.awaited.entry(slot).or_default().insert(partition, at);
        }
    }

    fn note_exits(&mut self, partition: PartitionId, slots: SlotSet) {
        for slot in slots.iter() {
            self.awaited.entry(slot).or_default().remove(&partition);
        }
    }

    /// Notes that the journal of `slot` has synced a checkpoint of `partitions`, from the instant `at` or later.
    pub(super) fn note_checkpoint(&mut self, slot: Slot, at: Instant, partitions: &PartitionSet) {
        if let Some(copies) = self.awaited.get_mut(&slot) {
            copies.retain(|partition, entered_at| at <= *entered_at || !partitions.contains(*partition));
        }
    }

    /// Notes which journals say that they are `behind` now.
    pub(in crate::recovery) fn note_behind(&mut self, now: Instant, behind: SlotSet) {
        self.behind_since.retain(|slot, _| behind.contains(*slot));
        for slot in behind.iter() {
            self.behind_since.entry(slot).or_insert(now);
        }
    }

    /// Whether the journal of `slot` has failed or hung for so long that it may never catch up.
    pub(super) fn is_given_up(&self, now: Instant, slot: Slot) -> bool {
        self.behind_since.get(&slot).is_some_and(|since| now.since(*since) >= GIVEN_UP_AFTER)
    }

    /// How many copies the disk of `slot` still lacks.
    pub(super) fn count(&self, slot: Slot) -> usize {
        self.awaited.get(&slot).map_or(0, BTreeMap::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_checkpoint_of_the_same_node_and_partition_puts_a_copy_on_disk() {
        let mut copies = NewCopies::default();
        copies.note_entries(PartitionId(1), SlotSet::first(2), Instant(100));
        copies.note_checkpoint(Slot(0), Instant(99), &PartitionSet::first(2));
        copies.note_checkpoint(Slot(0), Instant(101), &PartitionSet::first(1));
        assert_eq!(copies.count(Slot(0)), 1);
        copies.note_checkpoint(Slot(0), Instant(101), &PartitionSet::first(2));
        assert_eq!([copies.count(Slot(0)), copies.count(Slot(1))], [0, 1]);
        copies.note_exits(PartitionId(1), SlotSet::first(2));
        assert_eq!(copies.count(Slot(1)), 0);
    }

    #[test]
    fn a_journal_is_given_up_only_if_it_is_behind_without_a_break() {
        let mut copies = NewCopies::default();
        let end = Instant::ZERO + GIVEN_UP_AFTER;
        copies.note_behind(Instant::ZERO, SlotSet::first(2));
        copies.note_behind(Instant(1), SlotSet::first(1));
        copies.note_behind(end, SlotSet::first(2));
        assert!(copies.is_given_up(end, Slot(0)) && !copies.is_given_up(end, Slot(1)));
    }
}
