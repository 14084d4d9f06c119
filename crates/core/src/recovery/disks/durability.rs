//! Up to when the writes of a cluster outlast any power cut. `WAITAOF` and `LASTSAVE` answer by this.
//!
//! A partition may continue with any current copy. So a write is safe only when no copy without it can pass for
//! current:
//!
//! 1. Each in-sync node has synced the partition after the write. That includes a node whose journal doesn't have its
//!    new copy yet: once scanned, the copy passes for current, although it may lack a write whose commit it has missed.
//! 2. A majority has synced the control state after the write, and after the last node has left the in-sync set.
//!    Otherwise the next founders might still trust that node's copy.
//!
//! A journal that the log names as behind counts as having left.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Instant, PartitionId, PartitionTable, Slot, SlotSet};

use crate::placement::PartitionSet;
use crate::recovery::facts::{Facts, ViewFacts};
use crate::recovery::message::DiskNote;

/// What a node has seen of each partition's in-sync set.
#[derive(Clone, Debug, Default)]
pub(in crate::recovery) struct Durability {
    partitions: Arc<Vec<Partition>>,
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

/// What a node knows about the disks of its cluster at one moment.
#[derive(Debug, Default)]
pub(in crate::recovery) struct Disks {
    /// The journals of this node and of those that are up, the most current first.
    pub(in crate::recovery) nodes: Vec<NodeDisk>,
    /// The nodes that are known to have no journal.
    pub(super) without_journal: SlotSet,
    /// The journals that the log names as behind.
    pub(super) behind: SlotSet,
    /// Whether the other journals are enough to record a change of the in-sync sets.
    pub(super) can_record: bool,
    /// Every later decision about copies knows the in-sync sets of this instant.
    pub(super) recorded_until: Instant,
    /// Whether the cluster has last sets, and whether a promise is in force.
    pub(super) has_last_sets: bool,
    pub(super) has_promise: bool,
}

/// The journal of one node.
#[derive(Debug)]
pub(in crate::recovery) struct NodeDisk {
    pub(in crate::recovery) slot: Slot,
    pub(in crate::recovery) note: DiskNote,
    /// The instant of its last synced checkpoint; [`Instant::ZERO`] if it has none.
    pub(in crate::recovery) until: Instant,
}

impl Durability {
    /// For a node that knows the in-sync sets of `view` from the instant `since` on.
    pub(super) fn new(view: &ViewFacts<'_>, since: Instant) -> Self {
        let partitions = vec![Partition { left_at: since, safe_until: Instant::ZERO }; view.table.len()];
        Self { partitions: Arc::new(partitions), ..Self::default() }
    }

    /// Notes the copies that have left since the view `before`. The journals of `behind` don't count any more.
    pub(in crate::recovery) fn note_view(&mut self, facts: &Facts<'_>, before: &ViewFacts<'_>, behind: SlotSet) {
        let Facts { now, ref view, .. } = *facts;
        self.caught_up_at.extend(self.behind.difference(behind).iter().map(|slot| (slot, now)));
        let fallen = behind.difference(self.behind);
        self.behind = behind;
        let note = |index: usize| {
            let staying = view.table[index].in_sync.difference(fallen);
            let have_all_stayed =
                before.table.get(index).is_some_and(|was| was.primary.is_some() && was.in_sync.is_subset(staying));
            if !have_all_stayed && let Some(partition) = Arc::make_mut(&mut self.partitions).get_mut(index) {
                partition.left_at = now;
            }
        };
        if fallen.is_empty() {
            view.table.changed_since(before.table).for_each(note);
        } else {
            (0..view.table.len()).for_each(note);
        }
    }

    /// Remembers what is safe now. That stays true when the in-sync sets change.
    pub(in crate::recovery) fn update(&mut self, table: &PartitionTable, disks: &Disks) {
        for index in 0..self.partitions.len() {
            let safe_until = self.safe_until(PartitionId(index as u16), table, disks);
            Arc::make_mut(&mut self.partitions)[index].safe_until = safe_until;
        }
    }

    /// The instant before which all writes of `partition` are safe.
    pub(super) fn safe_until(&self, partition: PartitionId, table: &PartitionTable, disks: &Disks) -> Instant {
        let Some((known, record)) = self.partitions.get(partition.index()).zip(table.get(partition.index())) else {
            return Instant::ZERO;
        };
        let synced = record.in_sync.difference(self.behind).iter().map(|slot| disks.synced_until(slot, partition));
        let until = synced.fold(disks.recorded_until, Instant::min);
        let is_safe =
            record.primary.is_some() && requires(Rule::ConfirmationsAwaitRecordedExits, known.left_at <= until);
        if is_safe { until.max(known.safe_until) } else { known.safe_until }
    }

    /// The instants up to which all writes are safe and on one disk, on two, and so on. The `skipped` partitions don't
    /// count.
    pub(super) fn on_disks_until(&self, table: &PartitionTable, disks: &Disks, skipped: &PartitionSet) -> Vec<Instant> {
        if disks.nodes.is_empty() {
            return Vec::new();
        }
        let partitions = (0..table.len() as u16).map(PartitionId).filter(|partition| !skipped.contains(*partition));
        let Some(safe_until) = partitions.clone().map(|partition| self.safe_until(partition, table, disks)).min()
        else {
            return Vec::new();
        };
        // Add the disks, the most current first, and note the instant whenever every partition has gained another disk.
        let mut counts: Vec<(PartitionId, usize)> = partitions.map(|partition| (partition, 0)).collect();
        let mut instants = Vec::new();
        for NodeDisk { slot, note, until } in &disks.nodes {
            // A mended journal is about to be current. One that stays slow never is, but its disk has the writes.
            if note.trouble.is_none() && !self.is_current(*slot, *until) {
                continue;
            }
            for (partition, count) in &mut counts {
                *count += usize::from(note.partitions.contains(*partition));
            }
            if counts.iter().all(|(_, count)| *count > instants.len()) {
                instants.push(safe_until.min(*until));
            }
        }
        instants
    }

    /// Whether the copies under this `checkpoint` of a journal are current. After it was behind, that takes a new one.
    pub(super) fn is_current(&self, slot: Slot, checkpoint: Instant) -> bool {
        !self.behind.contains(slot) && self.caught_up_at.get(&slot).is_none_or(|at| *at <= checkpoint)
    }
}

impl Disks {
    /// Up to when the disk of `slot` has `partition`; [`Instant::FAR`] if no write has to wait for that node.
    fn synced_until(&self, slot: Slot, partition: PartitionId) -> Instant {
        let disk = self.nodes.iter().find(|disk| disk.slot == slot);
        // Without last sets the log can't name a journal as behind, and one in trouble would hold up every write.
        if !self.has_last_sets && (!self.has_promise || disk.is_some_and(|disk| disk.note.trouble.is_some())) {
            return Instant::FAR;
        }
        match disk {
            Some(disk) if disk.note.partitions.contains(partition) => disk.until,
            Some(_) if is_enforced(Rule::ConfirmationsAwaitNewHolders) => Instant::ZERO,
            Some(_) => Instant::FAR,
            None if self.without_journal.contains(slot) => Instant::FAR,
            None => Instant::ZERO,
        }
    }

    /// The disk of `slot`, if its last checkpoint covers `partition`.
    pub(super) fn with_copy(&self, slot: Slot, partition: PartitionId) -> Option<&NodeDisk> {
        self.nodes.iter().find(|disk| disk.slot == slot && disk.note.partitions.contains(partition))
    }
}

/// The instant up to which every possible majority of founders has the control state on some disk. `nodes` begins with
/// the most current journal.
pub(super) fn recorded_until(nodes: &[NodeDisk], facts: &Facts<'_>) -> Instant {
    let electorate = facts.promise().electorate;
    if !electorate.is_in_force() {
        // Without a promise, the next founding has the files of all nodes.
        return facts.now;
    }
    let mut informed = SlotSet::EMPTY;
    for disk in nodes {
        informed.insert(disk.slot);
        if electorate.is_known_to_all_majorities(informed) {
            return disk.until;
        }
    }
    Instant::ZERO
}
