//! Applies the commands that [found a cluster](crate::recovery::founding), and the one that raises its level.

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{
    ChangeNumber, Epoch, Feature, KeyHash, Level, LogIndex, NodeId, PartitionId, PartitionRecord, SlotSet,
};

use super::{ControlState, NodeEntry};
use crate::control::{Force, Origin, Promise, Recovery, Restoration, Roster, Settings};

impl ControlState {
    pub(super) fn on_found_empty(
        &mut self,
        epoch: Epoch,
        settings: Settings,
        slots: SlotSet,
        founders: &[NodeId],
    ) -> bool {
        let key_hash = if self.level.has(Feature::HashSlots) { KeyHash::Crc16 } else { KeyHash::Xxh3 };
        self.found(epoch, settings, key_hash, slots, founders)
    }

    /// Registers the founders and creates the table of an empty cluster. Returns false, and changes nothing, if the
    /// cluster is founded already. `key_hash` never changes afterwards: another hash would look for keys in the wrong
    /// partitions.
    pub(super) fn found(
        &mut self,
        epoch: Epoch,
        settings: Settings,
        key_hash: KeyHash,
        slots: SlotSet,
        founders: &[NodeId],
    ) -> bool {
        if self.settings.is_some() {
            return false;
        }
        (self.settings, self.key_hash) = (Some(settings), key_hash);
        self.roster = Roster { slots, replicas: settings.replicas, ..Roster::default() };
        self.place();
        self.nodes = vec![NodeEntry::default(); slots.iter().map(|slot| slot.index() + 1).max().unwrap_or(0)];
        for &node in founders.iter().filter(|node| slots.contains(node.slot)) {
            let entry = &mut self.nodes[node.slot.index()];
            *entry = NodeEntry { node: Some(node), up: true, up_since: LogIndex(epoch.0), stopping: false };
        }
        let up = self.up();
        self.table = (0..settings.partitions)
            .map(|partition| {
                let partition = PartitionId(partition);
                // All copies of a new cluster are empty and therefore equal. So the stand-ins for missing founders are
                // in sync from the start, too.
                let mut record = PartitionRecord { epoch, change: ChangeNumber::ZERO.next(), ..Default::default() };
                record.in_sync = self.targets().owners(partition).set().intersection(up);
                record.in_sync = record.in_sync.union(self.stand_ins(partition, record.in_sync, up));
                record.primary = self.promote(partition, record.in_sync);
                record
            })
            .collect();
        true
    }

    /// Raises the level. It never falls, because an earlier release can't read what was written at a later level.
    pub(super) fn on_raise_level(&mut self, to: Level) -> bool {
        let is_higher = to > self.level;
        if !is_enforced(Rule::KeysStayInPlace) {
            self.key_hash = if is_higher { KeyHash::Crc16 } else { self.key_hash };
        }
        self.level = self.level.max(to);
        is_higher
    }
}

// ---- founding from files --------------------------------------------------------------------------------------------

impl ControlState {
    /// Where the cluster's data comes from, if journals had a part in its founding.
    #[must_use]
    pub fn origin(&self) -> Option<&Origin> {
        self.origin.as_deref()
    }

    /// What nodes with journals keep in their promise files.
    #[must_use]
    pub const fn promise(&self) -> Promise {
        self.promise
    }

    pub(super) fn on_promise(&mut self, promise: Promise) -> bool {
        // Snapshots of lower levels can't store a promise.
        self.level.has(Feature::Promises) && std::mem::replace(&mut self.promise, promise) != promise
    }

    /// The last forced founding of this cluster or of an ancestor. Levels below 7 record none.
    #[must_use]
    pub const fn force(&self) -> Option<Force> {
        self.force
    }

    pub(super) fn on_set_force(&mut self, force: Option<Force>) -> bool {
        if !self.level.has(Feature::Succession) || self.settings.is_some() || self.force == force {
            return false;
        }
        self.force = force;
        true
    }

    pub(super) fn on_found_from_journal(&mut self, epoch: Epoch, restoration: &Restoration) -> bool {
        let Restoration { settings, slots, founders, in_sync, complete, found, key_hash, origin } = restoration;
        // Below level 4 the command is ignored, because snapshots of those levels can't store the origin.
        let is_founded = self.level.has(Feature::Journals) && self.found(epoch, *settings, *key_hash, *slots, founders);
        if is_founded {
            self.origin = Some(Box::new(origin.clone()));
        }
        is_founded && self.take_over_copies(epoch, in_sync, complete, found)
    }

    /// Replaces the in-sync sets of the empty cluster by the copies that were loaded from files. Owners without a copy,
    /// or with a shorter one, become learners. A shorter copy that has every acknowledged write is in the reserve
    /// meanwhile.
    pub(super) fn take_over_copies(
        &mut self,
        epoch: Epoch,
        in_sync: &[SlotSet],
        complete: &[SlotSet],
        found: &Recovery,
    ) -> bool {
        let up = self.up();
        for index in 0..self.table.len() {
            // Don't use the edit of `for_each_record`, which would put every node that leaves the in-sync set into the
            // reserve, even one without a copy.
            let of = |sets: &[SlotSet]| sets.get(index).copied().unwrap_or_default().intersection(up);
            let in_sync = of(in_sync);
            let record = &mut self.table[index];
            record.reserve.complete = of(complete).difference(in_sync);
            (record.in_sync, record.primary) = (in_sync, record.primary.filter(|primary| in_sync.contains(*primary)));
        }
        self.for_each_record(epoch, SlotSet::EMPTY, |_, _| {});
        self.recovery = Some(found.clone());
        true
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, KeyHash, Level, LogIndex, NodeId, PartitionId, Slot};

    use super::*;
    use crate::control::{Command, Settings};

    #[test]
    fn a_node_with_a_kept_copy_leads_and_the_others_are_filled() {
        let founders: Vec<NodeId> = (0..3).map(|slot| NodeId::new(Slot(slot), Incarnation(9))).collect();
        let set = |slots: &[u8]| slots.iter().copied().map(Slot).collect::<SlotSet>();
        let in_sync = vec![set(&[0]), set(&[0, 1, 2]), set(&[])];
        let complete = vec![set(&[1]), set(&[]), set(&[])];
        let found = Recovery { clean: 2, lossy: Vec::new(), lost: vec![PartitionId(2)] };
        let settings = Settings { partitions: 3, replicas: 2, min_copies: 2 };
        let resume = Command::Resume {
            settings,
            slots: SlotSet::first(3),
            founders,
            in_sync,
            complete,
            found: found.clone(),
            key_hash: KeyHash::Xxh3,
        };
        assert!(resume.is_sound());
        let mut state = ControlState::default();
        assert!(state.apply(LogIndex(2), &Command::RaiseLevel { to: Level::SECOND }));
        assert!(state.apply(LogIndex(3), &resume));
        let [kept_by_one, kept_by_all, lost] = [0, 1, 2].map(|index| state.table()[index]);
        assert_eq!(
            (kept_by_one.primary, kept_by_one.in_sync, kept_by_one.copies()),
            (Some(Slot(0)), set(&[0]), 2),
            "one more is filled"
        );
        assert_eq!(kept_by_all.in_sync, state.targets().owners(PartitionId(1)).set());
        assert!(lost.is_lost() && lost.primary.is_none());
        assert_eq!(state.recovery(), Some(&found));
        assert_eq!(kept_by_one.reserve.complete, set(&[1]), "it takes over if the first one fails");
        assert!(!state.apply(LogIndex(4), &resume), "a cluster is founded once");
    }
}
