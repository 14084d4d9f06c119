//! Which copies are on disks. `disk_checks` tells the ledger what the synced bytes have.
//!
//! A *holder* is a node that has a partition in sync under its last primary. It is *on disk* once its journal has synced a
//! checkpoint of that copy from after it entered. It stays so if the partition is restored with its copy, and ceases to be so
//! when its disk fails, the control log names its journal as behind, or a cluster is founded from files that don't know that it
//! has entered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use jumpgate_core::control::{Command, JournalProgress};
use jumpgate_core::journal::Holdings;
use jumpgate_core::node::{Node, View};
use jumpgate_core::raft::Payload;
use jumpgate_types::base::{ClusterId, Generation, Instant, LogIndex, NodeId, PartitionId, Slot, SlotSet};
use jumpgate_types::codec;

/// A journal takes a step far more often than this, unless its process stands still.
const STANDS_STILL_AFTER: Duration = Duration::from_millis(200);

/// The holders of all partitions, and what their disks have.
#[derive(Debug, Default)]
pub(super) struct DiskLedger {
    partitions: BTreeMap<PartitionId, Holders>,
    /// The run and the log entry that `partitions` follows from.
    run: Run,
    applied: LogIndex,
    /// The runs that another has replaced. A node that was cut off may still lead one.
    past_runs: BTreeSet<Run>,
    /// The journals that the log names as behind.
    behind: SlotSet,
    /// In a cluster that began empty: the nodes that have synced its state, until they are a majority.
    recorded_by: Option<SlotSet>,
}

/// A cluster, from its founding or from a lost majority that it has outlasted in memory.
type Run = (ClusterId, Generation);

#[derive(Debug, Default)]
struct Holders {
    copies: BTreeMap<Slot, HeldCopy>,
    /// The run in which the partition has a primary; `None` while it has none.
    served_in: Option<Run>,
    /// From where it was restored, if that is no journal, until all holders have synced it.
    unwritten: Option<Source>,
    /// Whether survivors have taken it into a new generation, until all holders have synced it. Its journals have missed no
    /// write, but their last checkpoints may look too old.
    has_outlasted_majority: bool,
    /// Whether it was only in memory when it lost its last primary.
    has_ended_unwritten: bool,
    /// Whether its last primary was in a cluster that began empty, and whose state no majority has synced.
    is_unrecorded: bool,
    /// Whether a survivor was in the middle of a fill when the partition lost its last primary.
    has_unfinished_fill: bool,
}

/// What a process has loaded beside its journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    KeptFile,
    /// The copies of a survivor, or a kept file that a power cut has taken since.
    Memory,
}

/// The state of the nodes' machines.
pub(super) struct Machines<'a> {
    pub(super) running: SlotSet,
    /// Those with sound disks.
    pub(super) sound: SlotSet,
    /// From where a process has loaded a copy that its journal lacks.
    pub(super) source: &'a dyn Fn(Slot, PartitionId) -> Option<Source>,
    /// For each process in the leader's cluster: the last cluster in its files, and the slots that had a partition in sync there.
    pub(super) recorded_holders: &'a dyn Fn(PartitionId) -> Vec<(ClusterId, SlotSet)>,
}

/// How long a checkpoint has been awaited without a fault, and how much of that its scans may have taken.
pub(super) struct Wait {
    pub(super) time: Duration,
    pub(super) scans: Duration,
}

#[derive(Debug)]
struct HeldCopy {
    node: Option<NodeId>,
    is_on_disk: bool,
    awaited: Option<AwaitedCheckpoint>,
}

/// A checkpoint that a holder's disk still lacks.
#[derive(Debug)]
struct AwaitedCheckpoint {
    /// It must be from this time of day or later.
    from_unix_ms: u64,
    /// Since when no fault has held it up, and when that was last checked.
    unhindered_since: Instant,
    checked_at: Instant,
    /// Its own scan, and those that it has had to wait for.
    scans: BTreeMap<PartitionId, Scan>,
}

/// How long a scan may take. It reads the copy at its largest, and new rows come last, so it may read all of those too.
#[derive(Debug)]
struct Scan {
    longest: Duration,
    /// [`ScanTime::written_rows`] when the scan was first awaited, and when last.
    written_rows: Range<Duration>,
}

/// How long a journal would take to scan a copy as it is now, and to scan all rows that were ever written to it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScanTime {
    pub(super) copy: Duration,
    pub(super) written_rows: Duration,
}

impl AwaitedCheckpoint {
    const fn new(now: Instant, unix_ms: u64) -> Self {
        Self { from_unix_ms: unix_ms, unhindered_since: now, checked_at: now, scans: BTreeMap::new() }
    }
}

impl Holders {
    /// Whether one of the holders `present` has synced the checkpoint that it owes.
    fn is_synced_by(&self, present: SlotSet) -> bool {
        self.copies.iter().any(|(slot, copy)| present.contains(*slot) && copy.awaited.is_none())
    }
}

impl DiskLedger {
    /// The journals that the log names as behind.
    pub(super) const fn behind(&self) -> SlotSet {
        self.behind
    }

    /// The holders of `partition`.
    pub(super) fn holders(&self, partition: PartitionId) -> SlotSet {
        self.partitions.get(&partition).into_iter().flat_map(|holders| holders.copies.keys()).copied().collect()
    }

    /// The holders of `partition` that are on disk.
    pub(super) fn on_disk(&self, partition: PartitionId) -> SlotSet {
        let copies = self.partitions.get(&partition).into_iter().flat_map(|holders| &holders.copies);
        copies.filter(|(_, copy)| copy.is_on_disk).map(|(slot, _)| *slot).collect()
    }

    /// Whether `partition` has gone on from survivors' memory, and no holder has synced it since.
    pub(super) fn is_only_in_memory(&self, partition: PartitionId) -> bool {
        let Some(holders) = self.partitions.get(&partition) else { return false };
        let is_from_memory = holders.unwritten == Some(Source::Memory) || holders.has_outlasted_majority;
        is_from_memory && holders.copies.values().all(|copy| copy.awaited.is_some())
    }

    /// Whether `partition` is of a cluster that began empty, and whose state no majority has synced.
    pub(super) fn is_unrecorded(&self, partition: PartitionId) -> bool {
        self.partitions.get(&partition).is_some_and(|holders| holders.is_unrecorded)
    }

    /// Whether the newest writes to `partition` have outlasted its holders only in a survivor's unfinished fill.
    pub(super) fn is_only_in_unfinished_fill(&self, partition: PartitionId) -> bool {
        let has_unfinished_fill = self.partitions.get(&partition).is_some_and(|holders| holders.has_unfinished_fill);
        has_unfinished_fill && self.on_disk(partition).is_empty()
    }

    /// Notes the unfinished fills among the copies that a survivor has `offered` for a founding.
    pub(super) fn note_survivor(&mut self, offered: &Holdings) {
        for (partition, provenance) in (0..).map(PartitionId).zip(&offered.evidence.provenances) {
            if let Some(holders) = self.partitions.get_mut(&partition) {
                holders.has_unfinished_fill |= provenance.had_newer_writes;
            }
        }
    }

    /// Whether `partition`, which has just been restored, was only in memory before. It says so once.
    pub(super) fn take_unwritten_end(&mut self, partition: PartitionId) -> bool {
        self.partitions.get_mut(&partition).is_some_and(|holders| std::mem::take(&mut holders.has_ended_unwritten))
    }

    /// Notes that a power cut has taken kept files, because their folder is in memory.
    pub(super) fn lose_kept_files(&mut self) {
        for holders in self.partitions.values_mut().filter(|holders| holders.unwritten.is_some()) {
            holders.unwritten = Some(Source::Memory);
        }
    }

    /// Notes the state that `slot` has `synced`, in a cluster of so many `nodes`.
    pub(super) fn note_state(&mut self, slot: Slot, synced: &Holdings, nodes: usize) {
        if synced.cluster() != self.run.0 {
            return;
        }
        let Some(recorded_by) = &mut self.recorded_by else { return };
        recorded_by.insert(slot);
        if recorded_by.len() > nodes / 2 {
            self.recorded_by = None;
            self.partitions.values_mut().for_each(|holders| holders.is_unrecorded = false);
        }
    }

    /// The partitions of which `slot` has yet to sync a checkpoint.
    pub(super) fn awaited_from(&self, slot: Slot) -> Vec<PartitionId> {
        let is_awaited = |holders: &Holders| {
            holders.served_in == Some(self.run) && holders.copies.get(&slot).is_some_and(|copy| copy.awaited.is_some())
        };
        self.partitions.iter().filter(|(_, holders)| is_awaited(holders)).map(|(partition, _)| *partition).collect()
    }

    /// Whether a sync of `slot` can change the ledger.
    pub(super) fn awaits_sync_of(&self, slot: Slot) -> bool {
        self.recorded_by.is_some() || !self.awaited_from(slot).is_empty()
    }

    /// Stops counting on the disk of `slot` until its next checkpoint, for one partition or for all.
    pub(super) fn distrust(&mut self, now: Instant, unix_ms: u64, slot: Slot, only: Option<PartitionId>) {
        for (partition, holders) in &mut self.partitions {
            if let Some(copy) = holders.copies.get_mut(&slot)
                && only.is_none_or(|only| only == *partition)
            {
                copy.is_on_disk = false;
                copy.awaited = Some(AwaitedCheckpoint::new(now, unix_ms));
            }
        }
    }

    /// Whether the ledger has followed the log as far as `view`, or has left its run behind.
    pub(super) fn knows(&self, view: &View) -> bool {
        let run = (view.cluster, view.generation);
        self.past_runs.contains(&run) || run == self.run && view.applied <= self.applied
    }

    /// Follows the holders, as `leader` has committed them.
    pub(super) fn follow(&mut self, now: Instant, unix_ms: u64, leader: &Node, machines: &Machines<'_>) {
        let view = leader.view();
        let run = (view.cluster, view.generation);
        let is_same_cluster = self.run.0 == view.cluster;
        let outlasts_majority = is_same_cluster && run != self.run;
        if !is_same_cluster {
            self.distrust_unrecorded_holders(machines);
        }
        if run != self.run {
            self.past_runs.insert(std::mem::replace(&mut self.run, run));
            self.applied = LogIndex::ZERO;
        }
        if !is_same_cluster {
            self.behind = SlotSet::EMPTY;
            self.recorded_by = if view.goes_on { None } else { Some(SlotSet::EMPTY) };
        }
        let was_behind = self.behind;
        self.behind = behind_after(leader, self.applied, was_behind);
        self.applied = view.applied;
        for (partition, record) in (0..).map(PartitionId).zip(view.table.iter()) {
            let holders = self.partitions.entry(partition).or_default();
            if record.primary.is_none() {
                holders.served_in = None;
                continue;
            }
            let is_restored = holders.served_in.replace(run) != Some(run);
            if is_restored {
                holders.has_ended_unwritten |=
                    holders.unwritten == Some(Source::Memory) && !holders.is_synced_by(machines.running);
                holders.is_unrecorded = self.recorded_by.is_some();
                holders.unwritten = record.in_sync.iter().filter_map(|slot| (machines.source)(slot, partition)).max();
                holders.has_outlasted_majority = outlasts_majority;
                holders.has_unfinished_fill = false;
            }
            holders.copies.retain(|slot, _| record.in_sync.contains(*slot));
            for slot in record.in_sync.iter() {
                let copy =
                    holders.copies.entry(slot).or_insert(HeldCopy { node: None, is_on_disk: false, awaited: None });
                let is_new = std::mem::replace(&mut copy.node, view.registered(slot)) != view.registered(slot);
                // `WAITAOF` skips a journal that is behind, so only a checkpoint from after that counts.
                let has_fallen_or_caught_up = was_behind.contains(slot) != self.behind.contains(slot);
                let is_sound = machines.sound.contains(slot);
                if is_new || is_restored || has_fallen_or_caught_up || !is_sound {
                    copy.awaited = Some(AwaitedCheckpoint::new(now, unix_ms));
                }
                copy.is_on_disk &= is_sound && !self.behind.contains(slot);
            }
        }
    }

    /// At a founding, stops counting on holders that entered so late that no founder's journal has recorded it.
    fn distrust_unrecorded_holders(&mut self, machines: &Machines<'_>) {
        for (partition, holders) in &mut self.partitions {
            if holders.served_in == Some(self.run) {
                let recorded = known_holders(self.run.0, &(machines.recorded_holders)(*partition));
                for (slot, copy) in &mut holders.copies {
                    copy.is_on_disk &= recorded.contains(*slot);
                }
            }
        }
    }

    /// Notes the awaited checkpoints that the sound disk of `slot` has `synced`, and returns their partitions. The clock of
    /// its machine is `clock_behind`.
    pub(super) fn note_checkpoints(
        &mut self,
        slot: Slot,
        synced: &Holdings,
        clock_behind: Duration,
    ) -> Vec<PartitionId> {
        let mut written = Vec::new();
        if self.behind.contains(slot) {
            return written;
        }
        for partition in self.awaited_from(slot) {
            let Some(holders) = self.partitions.get_mut(&partition) else { continue };
            let loaded = synced.copies.get(partition.index()).copied().flatten();
            let checkpoint = loaded.filter(|copy| copy.cluster == self.run.0).and_then(|copy| copy.checkpoint);
            let Some((copy, checkpoint)) = holders.copies.get_mut(&slot).zip(checkpoint) else { continue };
            let unix_ms = checkpoint.unix_ms + clock_behind.as_millis() as u64;
            if copy.awaited.take_if(|awaited| awaited.from_unix_ms <= unix_ms).is_some() {
                copy.is_on_disk = true;
                written.push(partition);
            }
            if holders.copies.values().all(|copy| copy.awaited.is_none()) {
                holders.unwritten = None;
                holders.has_outlasted_majority = false;
            }
        }
        written
    }

    /// Notes that `slot` still lacks its checkpoint of `partition`, and that no fault holds it up, only these `scans`.
    pub(super) fn note_wait(
        &mut self,
        now: Instant,
        slot: Slot,
        partition: PartitionId,
        scans: &[(PartitionId, ScanTime)],
    ) -> Option<Wait> {
        let awaited = self.awaited_mut(slot, partition)?;
        if now.since(awaited.checked_at) > STANDS_STILL_AFTER {
            *awaited = AwaitedCheckpoint::new(now, awaited.from_unix_ms);
        }
        awaited.checked_at = now;
        for (scanned, time) in scans {
            let first = Scan { longest: time.copy, written_rows: time.written_rows..time.written_rows };
            let scan = awaited.scans.entry(*scanned).or_insert(first);
            scan.longest = scan.longest.max(time.copy);
            scan.written_rows.end = time.written_rows;
        }
        let time_of = |scan: &Scan| scan.longest + scan.written_rows.end.saturating_sub(scan.written_rows.start);
        Some(Wait { time: now.since(awaited.unhindered_since), scans: awaited.scans.values().map(time_of).sum() })
    }

    /// Notes that a fault holds up the checkpoint of `partition` that `slot` lacks.
    pub(super) fn note_hindrance(&mut self, now: Instant, slot: Slot, partition: PartitionId) {
        if let Some(awaited) = self.awaited_mut(slot, partition) {
            *awaited = AwaitedCheckpoint::new(now, awaited.from_unix_ms);
        }
    }

    fn awaited_mut(&mut self, slot: Slot, partition: PartitionId) -> Option<&mut AwaitedCheckpoint> {
        self.partitions.get_mut(&partition)?.copies.get_mut(&slot)?.awaited.as_mut()
    }
}

/// The holders that a founding learns of from the `files` of its founders. If any file has recorded the cluster that has `ended`,
/// files of earlier clusters don't count: a slot that they name may have left, and entered again with another copy.
fn known_holders(ended: ClusterId, files: &[(ClusterId, SlotSet)]) -> SlotSet {
    let is_recorded = files.iter().any(|(cluster, _)| *cluster == ended);
    let counting = files.iter().filter(|(cluster, _)| *cluster == ended || !is_recorded);
    counting.fold(SlotSet::EMPTY, |all, (_, holders)| all.union(*holders))
}

/// The journals that the log of `leader` names as behind, if those were `behind` at the entry `applied`.
fn behind_after(leader: &Node, applied: LogIndex, mut behind: SlotSet) -> SlotSet {
    let Some(raft) = leader.control().raft() else { return behind };
    // From the newest entry back, because a new generation's log begins billions of indices later.
    let indices = (applied.0 + 1..=leader.view().applied.0).rev();
    let newest_first: Vec<_> = indices.map_while(|index| raft.entry(LogIndex(index))).collect();
    for entry in newest_first.into_iter().rev() {
        let Payload::Command(bytes) = &entry.payload else { continue };
        let Ok(Command::NoteJournals { journals, .. }) = codec::decode(bytes) else { continue };
        for (node, progress) in journals {
            if progress == JournalProgress::Behind {
                behind = behind.with(node.slot);
            } else if leader.view().registered(node.slot) == Some(node) {
                behind = behind.without(node.slot);
            }
        }
    }
    behind
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stories::set;

    #[test]
    fn a_file_of_an_earlier_cluster_names_holders_only_if_no_file_is_later() {
        let (earlier, ended) = (ClusterId(1), ClusterId(2));
        let old_file = (earlier, set(&[1, 3, 4]));
        assert_eq!(known_holders(ended, &[old_file, (ended, set(&[3])), (ended, set(&[2, 3]))]), set(&[2, 3]));
        assert_eq!(known_holders(ended, &[old_file]), set(&[1, 3, 4]));
    }
}
