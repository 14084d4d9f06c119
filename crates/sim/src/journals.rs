//! Simulates each node's journal: its disk, and the thread that writes to it.

use std::io::Read;
use std::time::Duration;

use jumpgate_core::journal::{self, Journal, JournalOptions, Survivor};
use jumpgate_core::keep::{FileName, KeptError, Storage};
use jumpgate_core::node::{Node, ShardCore};
use jumpgate_core::replica::KeptCopy;
use jumpgate_types::base::{Instant, PartitionId, Rng, Slot};

use super::disk::Disk;
use super::planned_stop::{DelayedTask, Loading};
use super::world::{Event, World};

/// docs/reference/files.md promises that a journal that is behind tries its disk again within this time.
const RETRIES_WITHIN: Duration = Duration::from_secs(8);
/// How long the thread lets changes gather.
const GATHERS_FOR: Duration = Duration::from_millis(4);
const SLOW_SCAN_EVERY: Duration = Duration::from_millis(40);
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
    /// When its process got its first client.
    pub(super) first_client_ms: Option<u64>,
}

impl JournalHost {
    /// Whether the disk takes and syncs all writes in good time, and the journal has had the time to find that out.
    pub(super) fn is_sound(&self, now: Instant) -> bool {
        let disk = &self.disk;
        let troubled_until = disk.full.unwrap_or_default().1.max(disk.stalled_until).max(self.hangs_until);
        let has_trouble = self.journal.as_ref().is_some_and(|journal| journal.report().trouble.is_some());
        let pause = if has_trouble { RETRIES_WITHIN } else { Duration::ZERO };
        troubled_until <= now
            && now.since(troubled_until) >= pause
            && !disk.is_read_only
            && disk.sync_takes < Duration::from_secs(1)
    }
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
        let mut loaded = match host.survivor.take() {
            Some(survivor) => journal::load_survivor(survivor, storage, disk, options, now, unix_ms),
            None => journal::load(storage, disk, options, now, unix_ms),
        };
        loaded.files.folder.note_foreign(host.disk.foreign_names());
        let found = format!("{:?}, {:?}", loaded.files.folder.read, loaded.flaws);
        let is_damaged = loaded.flaws.iter().any(|(_, flaw)| flaw.hides_data());
        node.handle_files(now, loaded.files);
        (host.journal, host.due_at) = (Some(loaded.journal), None);
        self.note(|| format!("{slot} loads its journal: {found}"));
        if is_damaged && !self.histories.has_damaged_files {
            self.complain(format!("journal: {slot} finds its files damaged, but they were left alone: {found}"));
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
            self.wake_journal(slot, self.now + GATHERS_FOR);
        }
    }

    fn wake_journal(&mut self, slot: Slot, at: Instant) {
        let process = &mut self.nodes[slot.index()];
        let (at, life) = (at.max(process.journal.hangs_until), process.lives);
        if process.journal.journal.is_some() && process.journal.due_at.is_none_or(|due_at| at < due_at) {
            process.journal.due_at = Some(at);
            self.push(at, Event::DelayedTask { slot, life, task: DelayedTask::Journal });
        }
    }

    pub(super) fn step_journal(&mut self, slot: Slot) {
        let (unix_ms, process) = (self.time_of_day_ms(slot), &mut self.nodes[slot.index()]);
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
        let deletions = disk.deletions();
        let pause = node.step_journal(now, unix_ms, journal, disk).since(now);
        let pause = if *scans_slowly { pause.max(SLOW_SCAN_EVERY) } else { pause };
        if disk.deletions() > deletions {
            self.check_disks();
            self.check_traces(slot);
        }
        self.wake_journal(slot, self.now + pause);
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
    }

    /// Checks that each partition is still on two disks, if all are healthy and it was.
    pub(super) fn check_disks(&mut self) {
        let node = self.running().into_iter().find_map(|slot| self.node(slot));
        // A new cluster serves before two journals have synced their first checkpoints.
        let journals = self.nodes.iter().filter_map(|it| it.journal.journal.as_ref());
        let is_new = node.is_some_and(|node| !node.view().goes_on)
            && journals.filter(|journal| journal.report().on_disk.is_some()).count() < 2;
        let must_hold =
            self.histories.is_gentle && !is_new && self.nodes.iter().all(|it| it.journal.disk.set_aside == 0);
        let Some(options) = node.filter(|_| must_hold).map(|it| options_of(it, Instant::ZERO)) else {
            return;
        };
        let mut disks = vec![0; usize::from(self.options.partitions)];
        for process in &self.nodes {
            let (mut disk, mut copies) = (process.journal.disk.synced_part(), Copies::default());
            journal::load(&mut copies, &mut disk, options.clone(), Instant::ZERO, self.unix_ms());
            copies.0.iter().for_each(|(partition, _)| disks[partition.index()] += 1);
        }
        if let Some(partition) = disks.iter().position(|disks| *disks < 2) {
            self.complain(format!("journal: p{partition} was on enough disks, and is on {} now", disks[partition]));
        }
    }

    /// The copy of `partition` that the disk of `slot` has for certain.
    pub(super) fn synced_copy(&self, slot: Slot, partition: PartitionId) -> Option<KeptCopy> {
        let options = options_of(self.node(*self.running().first()?)?, Instant::ZERO);
        let mut disk = self.nodes[slot.index()].journal.disk.synced_part();
        let mut copies = Copies::default();
        journal::load(&mut copies, &mut disk, options, Instant::ZERO, self.unix_ms());
        copies.0.into_iter().find(|(of, _)| *of == partition).map(|(_, copy)| copy)
    }

    /// Ends the journal of a process that is killed, and checks what a power cut would leave of it.
    pub(super) fn kill_journal(&mut self, slot: Slot) {
        self.note_undecided_exits(slot);
        if !self.histories.has_damaged_files {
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
