//! Simulates each node's journal: its disk, and the thread that writes to it.

use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

use jumpgate_core::journal::{self, Holdings, Journal, JournalOptions, Survivor};
use jumpgate_core::keep::{FileName, KeptError, Storage};
use jumpgate_core::node::{Node, ShardCore};
use jumpgate_core::replica::KeptCopy;
use jumpgate_types::base::{ClusterId, Instant, PartitionId, Rng, Slot, SlotSet};

use super::disk::Disk;
use super::disk_ledger::Source;
use super::planned_stop::{DelayedTask, Loading};
use super::world::{Event, World};

/// docs/reference/files.md promises that a journal that is behind tries its disk again within this time.
const RETRIES_WITHIN: Duration = Duration::from_secs(8);
/// How long the thread lets changes gather.
const GATHERS_FOR: Duration = Duration::from_millis(4);
/// The pause between two steps of a scan, for a journal that scans slowly and for others.
const SLOW_SCAN_EVERY: Duration = Duration::from_millis(40);
const SCAN_EVERY: Duration = Duration::from_millis(1);
/// The least that one step of a scan reads: so many records or bytes. A tiny step reads one record.
const SCANNED_RECORDS: usize = 256;
const SCANNED_BYTES: usize = 64 << 10;
/// The changes that may wait for it: those of about three seconds.
pub(super) const QUEUE_BYTES: usize = 200_000;
/// So little that files are rewritten every few seconds.
const SLACK_BYTES: u64 = 2000;

/// The journal of one slot.
#[derive(Debug, Default)]
pub(super) struct JournalHost {
    pub(super) disk: Disk,
    pub(super) journal: Option<Journal>,
    /// When its next step is.
    due_at: Option<Instant>,
    /// Its thread hangs in a write until then.
    pub(super) hangs_until: Instant,
    /// Whether journal snapshots take seconds, as those of much data do.
    pub(super) scans_slowly: bool,
    /// How long a survivor takes to read its journal.
    pub(super) loads_for: Duration,
    /// By how much the time of day of its machine is behind.
    pub(super) clock_behind: Duration,
    /// The memory of a process that is doing that.
    pub(super) survivor: Option<Survivor>,
    /// The copies that its process has loaded and its journal lacks, until the journal has synced them.
    pub(super) unwritten: BTreeMap<PartitionId, Source>,
    /// For each partition, the last cluster in the files that the process has loaded, and the slots that had it in sync there.
    pub(super) loaded_holders: Vec<(ClusterId, SlotSet)>,
    /// When its journal has last met a fault of the disk.
    troubled_at: Instant,
    /// Whether a start would find a damaged file, which casts doubt on all copies of the node.
    pub(super) has_damaged_file: bool,
    /// When its process got its first client.
    pub(super) first_client_ms: Option<u64>,
}

impl JournalHost {
    /// Whether the disk works, its files are whole, and the journal has had the time to find that out.
    pub(super) fn is_sound(&self, now: Instant) -> bool {
        let may_still_pause = self.has_trouble() && now.since(self.troubled_at) < RETRIES_WITHIN;
        self.works(now) && !may_still_pause && !self.has_damaged_file
    }

    /// Whether the disk takes and syncs all writes in good time.
    fn works(&self, now: Instant) -> bool {
        let disk = &self.disk;
        let fails_until = disk.full.unwrap_or_default().1.max(disk.stalled_until).max(self.hangs_until);
        let fails_until = disk.failing_syncs.as_ref().map_or(fails_until, |failing| fails_until.max(failing.until));
        fails_until <= now && !disk.is_read_only && disk.sync_takes.max(disk.last_sync_takes) < Duration::from_secs(1)
    }

    fn has_trouble(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.report().trouble.is_some())
    }

    /// How long the journal takes to scan so many `records` or rows, with so many `bytes`.
    pub(super) fn scan_time(&self, records: usize, bytes: usize, has_tiny_steps: bool) -> Duration {
        let steps = if has_tiny_steps { records } else { records / SCANNED_RECORDS + bytes / SCANNED_BYTES };
        let pause = if self.scans_slowly { SLOW_SCAN_EVERY } else { SCAN_EVERY };
        // One more step finds the end.
        pause * (steps as u32 + 1)
    }
}

/// What a start would load from the synced bytes of one disk, without a kept file.
pub(super) struct Synced {
    pub(super) holdings: Option<Holdings>,
    pub(super) is_damaged: bool,
    copies: Copies,
}

impl World {
    fn time_of_day_ms(&self, slot: Slot) -> u64 {
        self.unix_ms() - self.nodes[slot.index()].journal.clock_behind.as_millis() as u64
    }

    /// Sets the clock of `slot` right.
    #[cfg(test)]
    pub(super) fn set_clock(&mut self, slot: Slot) {
        let (unix_ms, now, process) = (self.unix_ms(), self.clock(slot), &mut self.nodes[slot.index()]);
        process.journal.clock_behind = Duration::ZERO;
        process.node.iter_mut().for_each(|node| node.handle_time_of_day(now, unix_ms * 1000));
        self.settle(slot);
    }

    /// Gives the process of `slot` what its kept file and its journal hold, and begins its next journal.
    pub(super) fn load_with_journal(&mut self, slot: Slot) {
        let owed = self.copies_owed_by(slot);
        let (unix_ms, process) = (self.time_of_day_ms(slot), &mut self.nodes[slot.index()]);
        let now = process.clock.show(self.now);
        let Some(node) = &mut process.node else { return };
        let (mut options, host) = (options_of(node, now), &mut process.journal);
        if host.scans_slowly {
            options.scans_per_step = 1;
        }
        if !self.options.keeps {
            host.disk = Disk::default();
        }
        host.disk.now = self.now;
        let (storage, disk) = (&mut Loading { host: &mut process.host, node, now }, &mut host.disk);
        let source = if host.survivor.is_some() { Source::Memory } else { Source::KeptFile };
        let mut loaded = match host.survivor.take() {
            Some(survivor) => journal::load_survivor(survivor, storage, disk, options, now, unix_ms),
            None => journal::load(storage, disk, options, now, unix_ms),
        };
        loaded.files.folder.note_foreign(host.disk.foreign_names());
        let found = format!("{:?}, {:?}", loaded.files.folder.read, loaded.flaws);
        let is_damaged = loaded.flaws.iter().any(|(_, flaw)| flaw.hides_data());
        host.has_damaged_file = is_damaged;
        let offers = loaded.files.report.holdings.iter().map(|found| &found.state.offer);
        host.loaded_holders =
            offers.flat_map(|offer| offer.holders.iter().map(|holders| (offer.cluster, holders.in_sync))).collect();
        host.unwritten.clear();
        for (partition, copy) in
            (0..).map(PartitionId).zip(loaded.files.report.holdings.iter().flat_map(|found| &found.copies))
        {
            if copy.is_some() && !loaded.files.journaled.contains(partition) {
                host.unwritten.insert(partition, source);
            }
        }
        if source == Source::Memory
            && let Some(offered) = &loaded.files.report.holdings
        {
            self.histories.disks.note_survivor(offered);
        }
        let checked = owed.map(|owed| (owed, loaded.files.clone()));
        node.handle_files(now, loaded.files);
        (host.journal, host.due_at) = (Some(loaded.journal), None);
        if host.has_trouble() {
            host.troubled_at = self.now;
        }
        self.note(|| format!("{slot} loads its journal: {found}"));
        if is_damaged && !self.histories.has_damaged_files {
            self.complain(format!("journal: {slot} finds its files damaged, but they were left alone: {found}"));
        }
        if let Some((owed, files)) = checked {
            self.check_start(slot, &owed, &files);
        }
        self.wake_journal(slot, self.now);
    }

    /// Lets the process of `slot` leave its cluster, and load its journal beside its copies in memory.
    pub(super) fn offer_memory(&mut self, slot: Slot) {
        self.note_last_copies(slot);
        self.note_kept_tails(slot);
        self.note_survivor(slot);
        self.note_undecided_exits(slot);
        let process = &mut self.nodes[slot.index()];
        let Some(node) = &mut process.node else { return };
        process.journal.survivor = node.end_as_survivor(process.clock.show(self.now));
        let (at, life) = (self.now + process.journal.loads_for, process.lives);
        self.close_journal(slot);
        self.push(at, Event::DelayedTask { slot, life, task: DelayedTask::Reload });
        self.settle(slot);
    }

    /// Lets the journal of `slot` take the changes that its shards have queued.
    pub(super) fn maybe_wake_journal(&mut self, slot: Slot) {
        if self.node(slot).is_some_and(|node| node.shards().iter().any(ShardCore::has_changes)) {
            let is_awaited = self.nodes[slot.index()].journal.journal.as_ref().is_some_and(Journal::awaits_changes);
            self.wake_journal(slot, if is_awaited { self.now } else { self.now + GATHERS_FOR });
        }
    }

    pub(super) fn wake_journal(&mut self, slot: Slot, at: Instant) {
        let process = &mut self.nodes[slot.index()];
        let (at, life) = (at.max(process.journal.hangs_until), process.lives);
        if process.journal.journal.is_some() && process.journal.due_at.is_none_or(|due_at| at < due_at) {
            process.journal.due_at = Some(at);
            self.push(at, Event::DelayedTask { slot, life, task: DelayedTask::Journal });
        }
    }

    pub(super) fn step_journal(&mut self, slot: Slot) {
        let (unix_ms, process) = (self.time_of_day_ms(slot), &mut self.nodes[slot.index()]);
        let had_trouble = process.journal.has_trouble();
        let JournalHost { disk, journal: Some(journal), due_at, hangs_until, scans_slowly, .. } = &mut process.journal
        else {
            return;
        };
        let Some(node) = process.node.as_mut().filter(|_| due_at.take_if(|at| *at <= self.now).is_some()) else {
            return;
        };
        if self.now < *hangs_until {
            return self.wake_journal(slot, self.now);
        }
        let now = process.clock.show(self.now);
        disk.now = self.now;
        let (deletions, syncs) = (disk.deletions(), disk.syncs);
        let pause = node.step_journal(now, unix_ms, journal, disk).since(now);
        let pause = if *scans_slowly { pause.max(SLOW_SCAN_EVERY) } else { pause };
        let has_synced = disk.syncs > syncs;
        if disk.deletions() > deletions {
            self.check_disks();
            self.check_traces(slot);
        }
        let host = &mut self.nodes[slot.index()].journal;
        if !host.works(self.now) || host.has_trouble() && !had_trouble {
            host.troubled_at = self.now;
        }
        if has_synced {
            self.note_synced_copies(slot);
        }
        self.check_awaited_copies(slot);
        self.wake_journal(slot, self.now + pause);
        // The end of a sync wakes the thread. Only clients that wait for it can tell that from the next regular step.
        if self.synced_writers.is_some()
            && let Some(at) = self.nodes[slot.index()].journal.disk.sync_ends_at()
        {
            self.wake_journal(slot, at.max(self.now + Duration::from_micros(1)));
        }
        self.settle(slot);
    }

    /// Writes the last changes of the process in `slot`, which ends or loads its files again.
    pub(super) fn close_journal(&mut self, slot: Slot) {
        let (unix_ms, process) = (self.time_of_day_ms(slot), &mut self.nodes[slot.index()]);
        let JournalHost { disk, journal, hangs_until, .. } = &mut process.journal;
        if let Some((journal, node)) = journal.take().zip(process.node.as_mut()).filter(|_| self.now >= *hangs_until) {
            disk.now = self.now;
            node.close_journal(process.clock.show(self.now), unix_ms, journal, disk);
        }
        disk.handle_exit();
        self.note_synced_copies(slot);
    }

    /// Checks that each partition is still on two disks, if all are healthy and it was.
    pub(super) fn check_disks(&mut self) {
        let Some(node) = self.running().into_iter().find_map(|slot| self.node(slot)) else { return };
        if !self.histories.is_gentle || self.nodes.iter().any(|process| process.journal.disk.set_aside > 0) {
            return;
        }
        let synced: Vec<Synced> =
            SlotSet::first(self.nodes.len()).iter().filter_map(|slot| self.read_synced(slot)).collect();
        // A new cluster serves before two journals have synced their first checkpoints.
        let with_checkpoint =
            synced.iter().filter(|synced| synced.holdings.as_ref().is_some_and(|found| found.newest.is_some()));
        if !node.view().goes_on && with_checkpoint.count() < 2 {
            return;
        }
        let mut disks = vec![0; usize::from(self.options.partitions)];
        for (partition, _) in synced.iter().flat_map(|synced| &synced.copies.0) {
            disks[partition.index()] += 1;
        }
        if let Some(partition) = disks.iter().position(|disks| *disks < 2) {
            self.complain(format!("journal: p{partition} was on enough disks, and is on {} now", disks[partition]));
        }
    }

    /// What the disk of `slot` has for certain; `None` while no node runs.
    pub(super) fn read_synced(&self, slot: Slot) -> Option<Synced> {
        self.read_disk(self.nodes[slot.index()].journal.disk.synced_part())
    }

    /// What a start would load from `disk`; `None` while no node runs.
    pub(super) fn read_disk(&self, mut disk: Disk) -> Option<Synced> {
        let options = options_of(self.node(*self.running().first()?)?, Instant::ZERO);
        let mut copies = Copies::default();
        let loaded = journal::load(&mut copies, &mut disk, options, Instant::ZERO, self.unix_ms());
        let is_damaged = loaded.flaws.iter().any(|(_, flaw)| flaw.hides_data());
        Some(Synced { holdings: loaded.files.report.holdings, is_damaged, copies })
    }

    /// The copy of `partition` that the disk of `slot` has for certain.
    pub(super) fn synced_copy(&self, slot: Slot, partition: PartitionId) -> Option<KeptCopy> {
        self.read_synced(slot)?.copies.0.into_iter().find(|(of, _)| *of == partition).map(|(_, copy)| copy)
    }

    /// Ends the journal of a process that is killed, and checks what a power cut would leave of it.
    pub(super) fn kill_journal(&mut self, slot: Slot) {
        if !self.nodes[slot.index()].host.is_let_go {
            self.note_undecided_exits(slot);
        }
        if !self.histories.has_damaged_files && !self.may_fork {
            self.check_files(slot);
        }
        let host = &mut self.nodes[slot.index()].journal;
        (host.journal, host.survivor) = (None, None);
        host.first_client_ms = None;
        host.disk.handle_exit();
    }

    /// Checks the copies that a start would load from the disk of `slot` after a power cut now.
    pub(super) fn check_files(&mut self, slot: Slot) {
        let Some(node) = self.node(slot).filter(|_| self.nodes[slot.index()].journal.journal.is_some()) else { return };
        let (mut disk, mut copies) = (self.nodes[slot.index()].journal.disk.clone(), Copies::default());
        disk.cut_power(&mut Rng::new(self.now.0));
        let loaded =
            journal::load(&mut copies, &mut disk, options_of(node, Instant::ZERO), Instant::ZERO, self.unix_ms());
        let Some(holdings) = loaded.files.report.holdings else { return };
        if let Some((_, flaw)) = loaded.flaws.iter().find(|(_, flaw)| flaw.hides_data() && self.decayed.is_empty()) {
            self.complain(format!("journal: a file of {slot} was left alone, and {flaw}"));
        }
        for (partition, copy) in copies.0 {
            let until_ms =
                holdings.copies[partition.index()].and_then(|copy| copy.checkpoint).map(|moment| moment.unix_ms);
            let cluster = holdings.copies[partition.index()].map(|copy| copy.cluster);
            let is_sound = match self.options.keeps {
                true => cluster == self.histories.cluster_of(partition) && !self.histories.has_accepted_loss,
                false => !self.may_have_lost(partition) && !self.decayed.contains(&partition),
            };
            if is_sound {
                self.count("journal snapshot checked");
                self.check_digest(partition, copy.table.digest(), until_ms);
            }
        }
    }
}

fn options_of(node: &Node, now: Instant) -> JournalOptions {
    JournalOptions::of(node.control().options(), node.control().me(), now, SLACK_BYTES)
}

/// A folder without a kept file, which collects what is loaded.
#[derive(Default)]
struct Copies(Vec<(PartitionId, KeptCopy)>);

impl Storage for Copies {
    fn names(&self) -> Vec<FileName> {
        Vec::new()
    }

    fn rename_unfinished(&mut self, _: FileName) {}

    fn open(&self, _: FileName) -> Result<Box<dyn Read>, KeptError> {
        Err(KeptError::Foreign)
    }

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.0.push((partition, copy));
    }

    fn drop_given(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{Operation, Precondition, PutMode, Request};

    use super::*;
    use crate::{WorldOptions, is_whole};

    const VALUE_BYTES: usize = 2000;

    #[test]
    fn a_file_that_has_grown_during_its_rewrite_is_rewritten_again() {
        let options = WorldOptions { nodes: 1, partitions: 1, shards: 1, journals: true, ..WorldOptions::default() };
        let mut world = World::new(options, 1);
        let report = |world: &World| world.nodes[0].journal.journal.as_ref().expect("it runs").report().clone();
        assert!(world.run_until(Duration::from_secs(10), is_whole));
        world.run(Duration::from_secs(3));
        world.nodes[0].journal.journal.iter_mut().for_each(Journal::handle_rewrite);
        assert!(world.run_until(Duration::from_secs(1), |world| report(world).is_rewriting));
        for _ in 0..30 {
            let (key, value) = ("hot".parse().expect("a key"), vec![7; VALUE_BYTES].into());
            let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
            let put = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
            assert!(matches!(world.ask(Slot(0), Request::new(put, 1000)), Some(Ok(_))));
        }
        assert!(report(&world).is_rewriting);
        world.run(Duration::from_secs(10));
        assert!(report(&world).bytes < 10 * VALUE_BYTES as u64, "{} bytes", report(&world).bytes);
    }
}
