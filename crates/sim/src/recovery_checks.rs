//! Checks the promise of docs/operating/journal.md, write by write.
//!
//! The simulator notes each commit, the processes that have acknowledged it, and whether `WAITAOF` would have confirmed it.
//! It reads no last set and no checkpoint of the nodes. Unless an operator has given a partition up:
//!
//! | promise | check of each write that a restored copy lacks |
//! |---|---|
//! | what `WAITAOF` has confirmed stays | no node's status has confirmed the write |
//! | nothing is lost while a last holder's process survives | no process of the last in-sync set takes part in the cluster |
//! | a copy that has left the in-sync set never continues over newer data | no process that has the write, and knew that the copy had left, takes part, unless the copy has all that a restarted last holder's disk has |
//! | no file with the only trace of a write is deleted | each disk that has the write keeps a file from that time. This also holds after an operator's consent |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_core::control::{Command, JournalProgress};
use jumpgate_core::journal::Disk as _;
use jumpgate_core::raft::Payload;
use jumpgate_core::replica::Replica;
use jumpgate_types::base::{ClusterId, Epoch, Feature, Level, LogIndex, PartitionId, Slot, SlotSet};
use jumpgate_types::codec;

use super::checks::replica;
use super::disk::Trace;
use super::process::Process;
use super::world::World;

/// A bootstrap may leave out a founder that has been silent for this long.
const FOUNDER_SILENCE_MAX: Duration = Duration::from_secs(2);

/// The writes of all partitions, without those that were lost.
#[derive(Debug, Default)]
pub(super) struct WriteLedger {
    writes: BTreeMap<PartitionId, Vec<Write>>,
    count: u64,
    /// Earlier writes may have been on a disk that was damaged, so their confirmations are void.
    confirmable_from: u64,
    /// The in-sync nodes under each partition's last primary.
    holders: BTreeMap<PartitionId, Vec<Holder>>,
    /// The log entry that `holders` follows from.
    decided: (ClusterId, LogIndex),
    /// The partitions that an operator has given up, until they continue.
    given_up: BTreeSet<PartitionId>,
}

#[derive(Debug)]
struct Write {
    number: u64,
    cluster: ClusterId,
    unix_ms: u64,
    is_confirmed: bool,
    /// The processes that have acknowledged it, each with the in-sync set that it knew.
    acked_by: Vec<(Life, SlotSet)>,
}

/// A process of the operating system. It may have several incarnations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Life {
    slot: Slot,
    number: u64,
}

#[derive(Clone, Copy, Debug)]
struct Holder {
    life: Life,
    /// The epoch whose in-sync set lacks it. It stays a holder until that epoch's primary commits a write.
    left_in: Option<Epoch>,
}

impl WriteLedger {
    pub(super) const fn next_number(&self) -> u64 {
        self.count
    }

    /// Notes a write that `primary` has just committed.
    pub(super) fn note_commit(&mut self, cluster: ClusterId, primary: &Replica, unix_ms: u64, processes: &[Process]) {
        let record = primary.record();
        let acknowledgement = |slot: Slot| {
            let process = &processes[slot.index()];
            let copy =
                replica(process.node.as_ref().filter(|node| node.view().cluster == cluster)?, primary.partition())?;
            let has_it = copy.status().last >= primary.status().applied;
            has_it.then(|| (Life { slot, number: process.lives }, copy.record().in_sync.union(record.in_sync)))
        };
        let acked_by = record.in_sync.union(record.counting).iter().filter_map(acknowledgement).collect();
        let write = Write { number: self.count, cluster, unix_ms, is_confirmed: false, acked_by };
        self.writes.entry(primary.partition()).or_default().push(write);
        self.count += 1;
        // No entry of the control log has to follow before all nodes die.
        if let Some(holders) = self.holders.get_mut(&primary.partition()).filter(|_| self.decided.0 == cluster) {
            holders.retain(|holder| holder.left_in.is_none_or(|epoch| record.epoch < epoch));
        }
    }

    /// The writes from number `first` on: the partition and the number of each, and the nodes that have acknowledged it.
    pub(super) fn since(&self, first: u64) -> Vec<(PartitionId, u64, SlotSet)> {
        let mut found = Vec::new();
        for (partition, writes) in &self.writes {
            for write in writes.iter().rev().take_while(|write| write.number >= first) {
                found.push((*partition, write.number, write.acked_by.iter().map(|(life, _)| life.slot).collect()));
            }
        }
        found
    }

    /// Notes that a client was told that the write with this `number` is synced.
    pub(super) fn confirm(&mut self, partition: PartitionId, number: u64) {
        let writes = self.writes.entry(partition).or_default();
        if let Ok(index) = writes.binary_search_by_key(&number, |write| write.number) {
            writes[index].is_confirmed = true;
        }
    }

    pub(super) fn is_given_up(&self, partition: PartitionId) -> bool {
        self.given_up.contains(&partition)
    }

    /// Notes that an operator accepts whatever these partitions lose.
    pub(super) fn give_up(&mut self, partitions: impl Iterator<Item = PartitionId>) {
        self.given_up.extend(partitions);
    }

    /// The nodes that had `partition` in sync under its last primary.
    pub(super) fn last_holders(&self, partition: PartitionId) -> SlotSet {
        self.holders.get(&partition).into_iter().flatten().map(|holder| holder.life.slot).collect()
    }

    /// Takes all confirmations back, because a disk has lost synced data in a way that no node can notice.
    pub(super) const fn forget_confirmations(&mut self) {
        self.confirmable_from = self.count;
    }
}

impl World {
    /// From now on partitions may lose all copies in memory, and continue from journals.
    pub(super) const fn expect_restores(&mut self) {
        self.data.expect_restores();
    }

    /// Notes the writes that `WAITAOF 1 0` would confirm at the node in `slot`.
    pub(super) fn note_confirmations(&mut self, slot: Slot) {
        let unix_ms = self.unix_ms();
        let started_ms = *self.nodes[slot.index()].journal.first_client_ms.get_or_insert(unix_ms);
        let Some(node) = self.node(slot) else { return };
        let cluster = node.view().cluster;
        let status = node.control().journal_status(self.clock(slot));
        // The node's clock may be a little slow.
        let time_of = |age_ms: u64| self.unix_ms().saturating_sub(age_ms + age_ms / 500);
        let Some(until_ms) = status.behind_ms.first().copied().map(time_of) else { return };
        // A client asks the process that it has written through. That refuses it if its writes are from before a doubt.
        let from_ms =
            status.in_doubt_ms.map_or(0, |age_ms| self.unix_ms() + 1 - (age_ms - age_ms / 500)).max(started_ms);
        for writes in self.histories.writes.writes.values_mut() {
            let open = writes.iter_mut().rev().take_while(|write| write.cluster == cluster && !write.is_confirmed);
            open.for_each(|write| write.is_confirmed = (from_ms..until_ms).contains(&write.unix_ms));
        }
    }

    /// Follows the in-sync sets, as the leader in `slot` commits them.
    pub(super) fn follow_last_sets(&mut self, slot: Slot) {
        let Some(node) = self.nodes[slot.index()].node.as_ref().filter(|_| self.options.keeps) else { return };
        let view = node.view();
        let decided = (view.cluster, view.applied);
        let before = self.histories.writes.decided;
        if !view.is_leader() || before.0 == view.cluster && before.1 >= view.applied {
            return;
        }
        self.histories.writes.decided = decided;
        for (partition, record) in (0..).map(PartitionId).zip(view.table.iter()) {
            if record.primary.is_none() {
                continue;
            }
            let has_begun = self.histories.epoch_in(view.cluster, partition) >= Some(record.epoch);
            let holders = self.histories.writes.holders.entry(partition).or_default();
            if !has_begun {
                // The new primary may have a restored copy, which has yet to be checked against the earlier holders.
                for holder in holders {
                    let has_left = !record.in_sync.contains(holder.life.slot);
                    holder.left_in = has_left.then_some(record.epoch);
                }
                continue;
            }
            let holder = |slot: Slot| {
                let process = &self.nodes[slot.index()];
                let own = process.node.as_ref().filter(|own| view.registered(slot) == Some(own.view().me));
                let life = Life { slot, number: process.lives };
                let known = holders.iter().find(|known| known.life == life || known.life.slot == slot && own.is_none());
                let life = known.map(|known| known.life).or(own.map(|_| life))?;
                Some(Holder { life, left_in: None })
            };
            *holders = record.in_sync.iter().filter_map(holder).collect();
        }
    }

    /// Notes the nodes that leave in-sync sets by the uncommitted entries in the log of `slot`, which leaves its cluster. No
    /// later cluster can tell whether those entries were committed.
    pub(super) fn note_undecided_exits(&mut self, slot: Slot) {
        let Some(raft) = self.nodes[slot.index()].node.as_ref().and_then(|node| node.control().raft()) else { return };
        let mut commands = Vec::new();
        for entry in (raft.commit_index().0 + 1..).map_while(|index| raft.entry(LogIndex(index))) {
            if let Payload::Command(bytes) = &entry.payload {
                commands.extend(codec::decode::<Command>(bytes).ok());
            }
        }
        for command in commands {
            match command {
                Command::NodeDown { node, .. } | Command::NodeUp { node } => self.distrust_disk(node.slot, None),
                Command::NoteJournals { journals, .. } => {
                    for (node, _) in journals.iter().filter(|(_, progress)| *progress == JournalProgress::Behind) {
                        self.distrust_disk(node.slot, None);
                    }
                    self.distrust_stand_ins(slot);
                }
                Command::ChangeInSync(changes) => {
                    // A copy that enters may dismiss any stand-in.
                    for partition in changes.iter().map(|change| change.partition) {
                        for holder in self.histories.disks.on_disk(partition).iter() {
                            self.distrust_disk(holder, Some(partition));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Stops counting on the stand-ins that, as far as `slot` knows, only wait for the disks of the owners.
    fn distrust_stand_ins(&mut self, slot: Slot) {
        let Some(view) = self.node(slot).map(|node| node.view().clone()) else { return };
        if !view.level.has(Feature::StandInsAwaitDisks) {
            return;
        }
        for (partition, record) in (0..).map(PartitionId).zip(view.table.iter()) {
            let owners = view.targets.owners(partition).set();
            if owners.is_subset(record.in_sync) {
                for stand_in in record.in_sync.difference(owners).iter() {
                    self.distrust_disk(stand_in, Some(partition));
                }
            }
        }
    }

    /// The last holders of `partition` whose processes have run ever since.
    pub(super) fn surviving_holders(&self, partition: PartitionId) -> SlotSet {
        let holders = self.histories.writes.holders.get(&partition).into_iter().flatten();
        let survives =
            |life: &Life| self.nodes[life.slot.index()].lives == life.number && self.node(life.slot).is_some();
        holders.map(|holder| holder.life).filter(survives).map(|life| life.slot).collect()
    }

    /// Whether `life` runs as a part of `cluster`. A founder that has been paused ever since the bootstrap has only agreed on
    /// the cluster's id, and the others can't tell it from a dead one.
    fn takes_part(&self, life: Life, cluster: ClusterId) -> bool {
        let process = &self.nodes[life.slot.index()];
        let Some(node) = process.node.as_ref().filter(|_| process.lives == life.number) else { return false };
        let is_long_paused =
            process.paused_until > self.now && self.now.since(process.paused_at) >= FOUNDER_SILENCE_MAX;
        let has_missed_bootstrap = is_long_paused && node.view().settings.is_none();
        node.view().cluster == cluster && !has_missed_bootstrap
    }

    /// Checks the writes that `copy` lacks, with which its partition continues in `cluster`, and forgets them.
    pub(super) fn check_lost_writes(&mut self, copy: &Replica, cluster: ClusterId, is_agreed: bool) {
        let partition = copy.partition();
        let first = self.histories.first_lacking(partition, copy.table().digest());
        // Lost writes are back if the cluster that went on without them has reached no disk.
        if let Some(last) = self.histories.last_in(partition, copy.table().digest()) {
            for process in &mut self.nodes {
                process
                    .journal
                    .disk
                    .traces
                    .retain(|trace| trace.partition != partition || !trace.writes.contains(&last));
            }
        }
        let ledger = &mut self.histories.writes;
        let is_agreed = ledger.given_up.remove(&partition) || is_agreed;
        let holders = ledger.holders.remove(&partition).unwrap_or_default();
        let writes = ledger.writes.entry(partition).or_default();
        let lost = writes.split_off(writes.partition_point(|write| Some(write.number) < first));
        if lost.is_empty() {
            return;
        }
        self.count("writes lost");
        if let Some(writers) = &mut self.synced_writers {
            writers.note_lost(partition, lost[0].number, is_agreed);
        }
        for (life, _) in lost.iter().flat_map(|write| &write.acked_by) {
            self.nodes[life.slot.index()].journal.disk.may_have_lost_writes = true;
        }
        if first.is_some() {
            self.note_traces(partition, &lost);
        }
        let takes_part = |life: &Life| self.takes_part(*life, cluster);
        let witnesses = || lost.iter().flat_map(|write| &write.acked_by).filter(|(life, _)| takes_part(life));
        let continuing = copy.record().in_sync;
        // A copy that has left may have more than a last holder's journal, which a power cut has shortened.
        let has_no_more = |holder: &Holder| {
            let on_disk = self.synced_copy(holder.life.slot, partition);
            self.nodes[holder.life.slot.index()].lives != holder.life.number
                && on_disk.is_some_and(|kept| self.histories.last_in(partition, kept.table.digest()) < first)
        };
        let wrong =
            if lost.iter().any(|write| write.is_confirmed && write.number >= self.histories.writes.confirmable_from) {
                "that WAITAOF has confirmed".to_owned()
            } else if let Some(holder) = holders.iter().find(|holder| takes_part(&holder.life)) {
                format!("although the process of {}, which was in sync, takes part", holder.life.slot)
            } else if let Some((life, _)) = witnesses().find(|(_, in_sync)| in_sync.intersection(continuing).is_empty())
                && !holders.iter().any(has_no_more)
            {
                format!("that {} has, and continues with {continuing:?}, which had left the in-sync set", life.slot)
            } else {
                return;
            };
        if !is_agreed {
            self.complain(format!("recovery: {partition} has lost a write {wrong}"));
        }
    }

    /// Notes the files that have some of the `lost` writes.
    fn note_traces(&mut self, partition: PartitionId, lost: &[Write]) {
        // Below level 5 the simulator's nodes stand for release 0.4.0.
        for slot in SlotSet::first(self.nodes.len()).iter().filter(|_| self.level() >= Level::FIFTH).collect::<Vec<_>>()
        {
            let Some(copy) = self.synced_copy(slot, partition) else { continue };
            let last = self.histories.last_in(partition, copy.table.digest());
            if let Some(write) = lost.iter().find(|write| Some(write.number) == last) {
                let disk = &mut self.nodes[slot.index()].journal.disk;
                let files = disk.synced_part().list().map(|listing| listing.numbers).unwrap_or_default();
                disk.traces.push(Trace { partition, writes: write.number..=lost[lost.len() - 1].number, files });
                self.count("trace of lost writes");
            }
        }
    }

    /// Checks that the disk of `slot` has kept its files with lost writes.
    pub(super) fn check_traces(&mut self, slot: Slot) {
        let disk = &self.nodes[slot.index()].journal.disk;
        let is_deleted = |trace: &&Trace| !trace.files.iter().any(|file| disk.has_file(*file));
        if let Some(&Trace { partition, .. }) = disk.traces.iter().find(is_deleted) {
            self.complain(format!("recovery: {slot} has deleted its files with writes that {partition} has lost"));
        }
    }
}
