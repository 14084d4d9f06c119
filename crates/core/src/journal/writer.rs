//! The running journal: it appends what the shards have committed, writes snapshots and checkpoints, and syncs and
//! deletes its files. Its thread calls [`Journal::step`] again and again.
//!
//! No write waits for the journal. The shards queue their changes up to a limit. If a queue overflows or the disk
//! fails, all snapshots end where they are. After a pause, new snapshots begin in a new file.
//!
//! Invariants:
//! - A file is deleted only when each of its snapshots under a synced checkpoint has a successor: in a later file
//!   under a synced checkpoint, or on the disks of the nodes that hold the partition now.
//! - A file with writes that a partition has gone on without is set aside, and gets no further snapshot.
//! - Each step of a scan takes the shard's changes under the same lock, so a file has both in the shard's order.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    ClusterId, Instant, LogIndex, NodeId, Options, PartitionId, Position, Seq, ShardId, Version,
};
use jumpgate_types::redis::JournalActivity;
use thiserror::Error;

use super::briefing::{Briefing, DiskReport, Fate, RecordedRun, Search};
use super::disk::{Copies, Disk, Shards};
use super::file::{BlockWriter, Entry};
use super::promise_file::PromiseFile;
use super::report::{Moment, RecordedState};
use super::survey::Survey;
use crate::control::{Force, LastSets, Point, Promise};
use crate::placement::PartitionSet;
use crate::replica::{Change, JournalSnapshotPart};
use crate::store::{Effect, Table};

/// How often a checkpoint is written and synced, unless clients ask for one earlier.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// How long a checkpoint waits for backups to learn that the writes in their tails are committed.
const BACKUPS_AWAITED_FOR: Duration = Duration::from_millis(250);
/// The pause between two steps while snapshots are scanned.
const SCAN_EVERY: Duration = Duration::from_millis(1);
/// The pause between two steps while a checkpoint or a sync is pending.
const AWAIT_EVERY: Duration = Duration::from_millis(10);
/// The pause between other steps, and between two searches for copies without a snapshot.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The first pause after a failure, and the longest.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(8);
/// One step locks a shard at most so often for scans, and stops scanning once it has so many bytes.
const SCANS_PER_STEP: usize = 16;
const SCANNED_BYTES_PER_STEP: usize = 512 << 10;
/// A rewrite scans so many bytes each millisecond, and so many more for each byte of changes. A faster rewrite would
/// delay clients, and a slower one would let the files grow.
const REWRITTEN_BYTES_PER_MS: u64 = 32 << 10;
const REWRITTEN_PER_CHANGED_BYTE: u64 = 4;
/// Scans pause while so many of their bytes aren't synced. Otherwise a slow disk would take seconds to sync the next
/// checkpoint.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;
/// The same while clients wait for checkpoints. A disk of 100 MB/s syncs this much in 10 ms.
const UNSYNCED_BYTES_WITH_WAITERS_MAX: usize = 1 << 20;
/// For entries that are about no partition.
const NO_PARTITION: PartitionId = PartitionId(u16::MAX);

/// The options of a journal.
#[derive(Clone, Debug)]
pub struct JournalOptions {
    /// The cluster's name.
    pub cluster_name: String,
    /// The identity of the process when it loads its files.
    pub me: NodeId,
    /// The version that the node's clock would give to a write.
    pub version: Version,
    /// The number of the node's shards.
    pub shards: u16,
    /// A file is rewritten when it has twice the size of the data, and this much more.
    pub slack_bytes: u64,
    /// How often one step may lock a shard for scans.
    pub scans_per_step: usize,
}

impl JournalOptions {
    /// The options for the process `me`, which loads its files `now`.
    #[must_use]
    pub fn of(options: &Options, me: NodeId, now: Instant, slack_bytes: u64) -> Self {
        let version = Version(options.unix_micros_at_zero + now.0 / 1000);
        let (cluster_name, shards) = (options.cluster_name.clone(), options.shards);
        Self { cluster_name, me, version, shards, slack_bytes, scans_per_step: SCANS_PER_STEP }
    }
}

/// What the process found of earlier journals when it loaded its files.
#[derive(Debug)]
pub(super) struct Inheritance {
    /// The numbers of the earlier files, each with whether it may have data that wasn't loaded. Such a file is never
    /// deleted, only set aside.
    pub(super) files: Vec<(u64, bool)>,
    pub(super) highest: u64,
    /// By partition: the cluster and the last effect of the loaded copy, until a later snapshot is on a disk.
    pub(super) loaded: Vec<Option<(ClusterId, Position)>>,
    /// See [`Entry::Head`].
    pub(super) follows: Option<NodeId>,
    pub(super) is_behind: bool,
    /// The promise to go on with; `None` if the journal was behind or is damaged.
    pub(super) promise: Option<Promise>,
    /// The loaded copies that the earlier files have on the disk, to their last effects.
    pub(super) journaled: PartitionSet,
}

/// One node's journal, from one loading of its files until it leaves its cluster.
#[derive(Debug)]
pub struct Journal {
    options: JournalOptions,
    inherited: Inheritance,
    /// The files that this journal has written, the oldest first. Two are open during a rewrite, and none after a
    /// failure.
    files: Vec<File>,
    next_number: u64,
    /// The cluster's state in the last briefing that had one.
    state: Option<Arc<RecordedState>>,
    /// The run, the force and the last sets in that briefing.
    run: RecordedRun,
    force: Option<Force>,
    last_sets: Option<LastSets>,
    promise: PromiseFile,
    /// When the last snapshot of each partition stopped getting changes. For loaded copies, `began_at` stands in.
    ended_at: BTreeMap<PartitionId, Instant>,
    began_at: Instant,
    began_unix_ms: u64,
    /// How long the last sync took.
    sync_took: Duration,
    scan: Option<Scan>,
    /// The partitions that wait for a snapshot; the last one is scanned first.
    scan_queue: Vec<PartitionId>,
    /// When to look again for copies that lack a snapshot, or have moved away.
    looks_at: Instant,
    unsynced_scan_bytes: usize,
    /// How much a rewrite has scanned ahead of its pace.
    ahead_bytes: u64,
    pending: Option<PendingCheckpoint>,
    checkpoint_at: Instant,
    /// The last [`Briefing::checkpoint_after`] for which a checkpoint was begun.
    checkpointed_after: Instant,
    /// See [`Briefing::has_waiters`].
    has_waiters: bool,
    /// The last checkpoint that was written after the last sync began.
    unsynced_checkpoint: Option<WrittenCheckpoint>,
    wants_sync: bool,
    sync: Option<Sync>,
    /// After a failure: when to try a new file, and the length of that pause.
    retry: Option<(Instant, Duration)>,
    /// The size of each shard's tables when the shard was last locked.
    table_bytes: Vec<u64>,
    /// The sizes when the newest file's first pass of snapshots ended, without its changes; `None` until then.
    rewritten: Option<Sizes>,
    wants_rewrite: bool,
    /// When the rewrite began that is under way.
    rewrite_began_at: Option<Instant>,
    /// The time of the current step.
    now: Instant,
    unix_ms: u64,
    changes: Vec<(PartitionId, Change)>,
    report: DiskReport,
}

#[derive(Debug)]
struct File {
    number: u64,
    blocks: BlockWriter,
    is_open: bool,
    life: NodeId,
    state: Option<Arc<RecordedState>>,
    run: RecordedRun,
    last_sets: Option<LastSets>,
    /// Whether it may have writes that the cluster has gone on without. It is set aside then, not deleted.
    is_suspect: bool,
    /// Whether its last state tells the next process to set the files aside.
    names_suspects: bool,
    /// The last effect of each snapshot in this file that has no successor yet.
    ends: BTreeMap<PartitionId, Position>,
    /// The snapshots in this file that still get changes.
    live: BTreeMap<PartitionId, SnapshotState>,
    /// The partitions whose snapshots in this file are under a synced checkpoint, and have no successor yet.
    needed: PartitionSet,
    /// How many bytes of the file are changes, which a rewrite leaves out.
    change_bytes: u64,
}

impl File {
    /// Records the last sets of the next state. They are large and rarely change, so they are left out if the file has them.
    fn record_last_sets(&mut self, unix_ms: u64, last_sets: Option<&LastSets>) {
        let known = std::mem::replace(&mut self.last_sets, last_sets.cloned());
        let Some(mut next) = last_sets.cloned() else { return };
        if known.is_some_and(|known| known.sets == next.sets) {
            next.sets = Arc::default();
        }
        self.blocks.add(unix_ms, NO_PARTITION, &Entry::LastSets(next));
    }

    /// Deletes this closed file, or sets it aside.
    fn discard(self, disk: &mut dyn Disk) {
        if self.is_suspect { disk.set_aside(self.number) } else { disk.remove(self.number) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotState {
    Scanning,
    /// The snapshot continues a loaded copy, without a scan of its own. The scan for its successor may be under way.
    Continuing,
    Whole,
}

/// The size of a file, and of the tables that it records.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) file_bytes: u64,
    pub(super) table_bytes: u64,
}

impl Sizes {
    /// Whether a file of this size should be rewritten. `rewritten` has the sizes after the last rewrite.
    pub(super) const fn call_for_rewrite(self, rewritten: Self, slack_bytes: u64) -> bool {
        // Some data is much larger in a file than in its tables, and would otherwise be rewritten without end.
        let would_shrink = self.file_bytes > rewritten.file_bytes + rewritten.file_bytes / 2
            || self.table_bytes < rewritten.table_bytes / 2;
        self.file_bytes > 2 * self.table_bytes + slack_bytes && would_shrink
    }
}

/// The scan for the snapshot that is being written.
#[derive(Debug)]
struct Scan {
    partition: PartitionId,
    has_begun: bool,
    after: Option<Key>,
}

/// A checkpoint that is being prepared.
#[derive(Debug)]
struct PendingCheckpoint {
    at: Instant,
    /// [`Briefing::applied`] and [`Briefing::held`] when it began.
    applied: Option<LogIndex>,
    held: PartitionSet,
    clock_ms: u64,
    ends_at: Instant,
    /// The copies that may not have applied every acknowledged write yet. Each comes with the last effect that it must
    /// apply, once that is known.
    awaited: Vec<(PartitionId, Option<Seq>)>,
    /// The copies that have applied every write that was acknowledged before `at`.
    complete: PartitionSet,
    version_max: Version,
}

#[derive(Debug)]
struct WrittenCheckpoint {
    at: Instant,
    applied: Option<LogIndex>,
    held: PartitionSet,
    /// The snapshots that the checkpoint covers, each with the number of its file.
    snapshots: Vec<(u64, PartitionId, SnapshotState)>,
}

/// A sync that is under way.
#[derive(Debug)]
struct Sync {
    began_at: Instant,
    sizes: Vec<(u64, u64)>,
    checkpoint: Option<WrittenCheckpoint>,
    scan_bytes: usize,
}

/// A shard's queue of changes has overflowed. The disk itself has reported no error.
#[derive(Debug, Error)]
#[error("the disk takes less than clients write")]
struct Overflow;

impl Journal {
    /// Begins the next file, and waits until that is on the disk.
    pub(super) fn begin(
        options: JournalOptions,
        inherited: Inheritance,
        disk: &mut dyn Disk,
        now: Instant,
        unix_ms: u64,
    ) -> Self {
        let mut journal = Self {
            report: DiskReport {
                journal: options.me.incarnation.0 as u64 ^ now.0,
                synced_at: now,
                ..DiskReport::default()
            },
            table_bytes: vec![0; usize::from(options.shards)],
            options,
            next_number: inherited.highest.saturating_add(1),
            inherited,
            files: Vec::new(),
            state: None,
            run: RecordedRun::default(),
            force: None,
            last_sets: None,
            promise: PromiseFile::default(),
            ended_at: BTreeMap::new(),
            began_at: now,
            began_unix_ms: unix_ms,
            sync_took: Duration::ZERO,
            scan: None,
            scan_queue: Vec::new(),
            looks_at: now,
            unsynced_scan_bytes: 0,
            ahead_bytes: 0,
            pending: None,
            checkpoint_at: now,
            checkpointed_after: Instant::ZERO,
            has_waiters: false,
            unsynced_checkpoint: None,
            wants_sync: false,
            sync: None,
            retry: None,
            rewritten: None,
            wants_rewrite: false,
            rewrite_began_at: None,
            now,
            unix_ms,
            changes: Vec::new(),
        };
        let promised = journal.inherited.promise.map_or(Ok(()), |promise| journal.promise.begin(promise, disk));
        if let Err(error) = promised.and_then(|()| journal.open_file(disk)).and_then(|()| journal.write_and_wait(disk))
        {
            journal.fail(&error, disk);
        }
        journal
    }

    const fn id(&self) -> u64 {
        self.report.journal
    }

    /// What the control core should know.
    #[must_use]
    pub const fn report(&self) -> &DiskReport {
        &self.report
    }

    /// Asks for a rewrite. A rewrite that is under way satisfies the request.
    pub const fn handle_rewrite(&mut self) {
        self.wants_rewrite = true;
    }

    /// Whether clients wait for a checkpoint that needs the shards' next changes. Then those shouldn't be left to gather.
    #[must_use]
    pub const fn awaits_changes(&self) -> bool {
        self.has_waiters && self.pending.is_some()
    }

    /// Does what is due, and returns when to call it again. Also call it a few milliseconds after a shard has queued
    /// changes.
    pub fn step(
        &mut self,
        now: Instant,
        unix_ms: u64,
        briefing: &Briefing,
        shards: &mut dyn Shards,
        disk: &mut dyn Disk,
    ) -> Instant {
        let due_bytes = now.since(self.now).as_micros() as u64 * REWRITTEN_BYTES_PER_MS / 1000;
        (self.now, self.unix_ms, self.ahead_bytes) = (now, unix_ms, self.ahead_bytes.saturating_sub(due_bytes));
        let blank = Briefing { me: self.options.me, ..Briefing::default() };
        let briefing = if briefing.journal == self.id() { briefing } else { &blank };
        let is_first_state = self.state.is_none() && briefing.state.is_some();
        self.apply_briefing(briefing, disk);
        self.report.activity.buffered_bytes = 0;
        if is_first_state && briefing.began_empty {
            self.record_empty_beginning();
        }
        let is_scanning = self.try_step(briefing, shards, disk).unwrap_or_else(|error| {
            self.fail(&error, disk);
            false
        });
        if self.files.iter().all(|file| !file.is_open) {
            self.each_shard(shards, |copies| copies.remove_taps());
        }
        self.maybe_search(&briefing.search, shards, disk);
        self.report.bytes = self.files.iter().map(|file| file.blocks.written()).sum();
        self.report_activity();
        self.report.has_replaced_inherited = self.inherited.loaded.iter().all(Option::is_none);
        match (is_scanning, self.pending.is_some() || self.sync.is_some()) {
            (true, _) => now + SCAN_EVERY,
            (false, true) => now + AWAIT_EVERY,
            (false, false) => now + LOOK_EVERY,
        }
    }

    fn report_activity(&mut self) {
        let activity = &mut self.report.activity;
        activity.is_syncing = self.sync.is_some();
        if let Some(sizes) = self.rewritten {
            activity.base_bytes = sizes.file_bytes;
        }
        if self.report.is_rewriting {
            let began_at = *self.rewrite_began_at.get_or_insert(self.now);
            activity.rewrites.running_for = Some(self.now.since(began_at));
        } else if let Some(began_at) = self.rewrite_began_at.take() {
            activity.rewrites.note_end(self.now.since(began_at));
        }
    }

    /// Writes the last changes, and waits until they are on the disk. Returns whether they are.
    pub fn close(
        mut self,
        now: Instant,
        unix_ms: u64,
        briefing: &Briefing,
        shards: &mut dyn Shards,
        disk: &mut dyn Disk,
    ) -> bool {
        self.step(now, unix_ms, briefing, shards, disk);
        let is_written = self.write_and_wait(disk).is_ok() && self.report.trouble.is_none();
        self.files.iter().filter(|file| file.is_open).for_each(|file| disk.close(file.number));
        if self.state.is_none() && briefing.journal == self.id() && !briefing.is_founded {
            // This process has acknowledged nothing, so the kept file that it has loaded isn't outdated.
            self.files.iter().for_each(|file| disk.remove(file.number));
        }
        is_written
    }

    /// Takes the identity and the state from `briefing`, and deletes the inherited files or sets them aside if it says
    /// so.
    fn apply_briefing(&mut self, briefing: &Briefing, disk: &mut dyn Disk) {
        self.options.me = briefing.me;
        self.has_waiters = briefing.has_waiters;
        if briefing.state.is_some() {
            self.state.clone_from(&briefing.state);
            self.run = briefing.run;
            self.force = briefing.force;
            self.last_sets.clone_from(&briefing.last_sets);
        }
        if briefing.inherited != Fate::Stay {
            for (number, has_unloaded_data) in self.inherited.files.drain(..) {
                if has_unloaded_data || briefing.inherited == Fate::SetAside {
                    disk.set_aside(number)
                } else {
                    disk.remove(number)
                }
            }
            self.inherited.loaded.clear();
        }
    }

    /// The part of a step that can fail. Returns whether a scan should go on in the next step.
    fn try_step(&mut self, briefing: &Briefing, shards: &mut dyn Shards, disk: &mut dyn Disk) -> io::Result<bool> {
        self.mark_suspect_files();
        self.poll_sync(disk, false)?;
        if self.files.iter().all(|file| !file.is_open) {
            if self.sync.is_some() || self.retry.is_some_and(|(at, _)| self.now < at) {
                return Ok(false);
            }
            self.each_shard(shards, |copies| copies.remove_taps());
            self.open_file(disk)?;
        } else if self.files.last().is_some_and(|file| file.is_suspect) {
            // A later snapshot in the same file would hide the writes for which the file is kept.
            self.scan = None;
            self.open_file(disk)?;
        } else if self.is_rewrite_due() {
            self.open_file(disk)?;
        }
        self.record_identity_and_state(false);
        self.wants_sync |= self.promise.update(briefing.promise, disk)?;
        let mut is_scanning = false;
        if let Some(cluster) = self.state.as_ref().map(|state| state.offer.cluster) {
            self.maybe_begin_checkpoint(briefing);
            (0..self.options.shards)
                .try_for_each(|shard| self.visit_shard(cluster, ShardId(shard), false, shards).map(drop))?;
            if self.now >= self.looks_at && briefing.state.is_some() {
                self.looks_at = self.now + LOOK_EVERY;
                self.queue_missing_snapshots(briefing);
                self.release_moved(briefing);
            }
            // The changes that were just taken may be the last ones of an abandoned copy.
            self.mark_suspect_files();
            is_scanning =
                self.files.last().is_some_and(|file| file.is_suspect) || self.scan_snapshots(cluster, shards)?;
            self.maybe_write_checkpoint();
        }
        // The disk comes last: it may take long, and times to live count from the time of this step.
        self.write(disk)?;
        self.remove_replaced(disk);
        Ok(is_scanning)
    }

    /// Reads all files if `search` is new. Changes wait in the shards meanwhile.
    fn maybe_search(&mut self, search: &Search, shards: &mut dyn Shards, disk: &mut dyn Disk) {
        if search.wanted.is_empty() || *search == self.report.found.0 {
            return;
        }
        let inherited = self.inherited.files.iter().map(|(number, _)| *number);
        let numbers = inherited.chain(self.files.iter().map(|file| file.number));
        let name = &self.options.cluster_name;
        let surveys = numbers.map(|number| Survey::of(disk, number, name)).collect();
        let findings = search.run(surveys, disk, name, shards, self.options.shards, (self.now, self.unix_ms));
        self.report.found = Arc::new((search.clone(), findings));
    }

    fn each_shard(&self, shards: &mut dyn Shards, mut act: impl FnMut(&mut dyn Copies)) {
        (0..self.options.shards).for_each(|shard| shards.with(ShardId(shard), &mut act));
    }

    fn open_files(&mut self) -> impl Iterator<Item = &mut File> {
        self.files.iter_mut().filter(|file| file.is_open)
    }

    // ---- files -------------------------------------------------------------------------------------------------

    fn open_file(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        let (number, life) = (self.next_number, self.options.me);
        self.next_number += 1;
        disk.create(number)?;
        let mut blocks = BlockWriter::new(self.id() ^ number);
        let head = Entry::Head {
            name: self.options.cluster_name.clone(),
            follows: self.inherited.follows,
            version: self.options.version,
        };
        [head, Entry::Life(life)].iter().for_each(|entry| _ = blocks.add(self.unix_ms, NO_PARTITION, entry));
        let (live, needed, run) = Default::default();
        self.files.push(File {
            number,
            blocks,
            is_open: true,
            life,
            state: None,
            run,
            last_sets: None,
            is_suspect: false,
            names_suspects: false,
            ends: BTreeMap::new(),
            live,
            needed,
            change_bytes: 0,
        });
        (self.rewritten, self.wants_rewrite, self.wants_sync) = (None, false, true);
        (self.scan_queue, self.looks_at, self.report.is_rewriting) = (Vec::new(), self.now, false);
        Ok(())
    }

    /// Marks the files with a snapshot that ends in a tail that its partition has gone on without.
    fn mark_suspect_files(&mut self) {
        let Some(sets) = self.last_sets.as_ref().filter(|_| is_enforced(Rule::NewerFilesAreSetAside)) else { return };
        let is_dropped = |(partition, last): (&PartitionId, &Position)| {
            sets.of(*partition).has_dropped(Point::of_effect(sets.founding, *last))
        };
        for file in self.files.iter_mut().filter(|file| file.ends.iter().any(is_dropped)) {
            (file.is_suspect, self.report.has_newer_files) = (true, true);
        }
    }

    /// Records what must not wait: a new identity or run, a file's first state, and a state that changes
    /// `has_suspect_files`. With `is_due`, it records any new state.
    fn record_identity_and_state(&mut self, is_due: bool) {
        let (me, unix_ms) = (self.options.me, self.unix_ms);
        // The next process judges only its best copies, and a later snapshot would hide the lost writes from it.
        let has_suspects = self.files.iter().rev().skip(1).any(|file| file.is_suspect);
        let Some(file) = self.files.last_mut().filter(|file| file.is_open) else { return };
        if std::mem::replace(&mut file.life, me) != me {
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Life(me));
            self.wants_sync = true;
        }
        if std::mem::replace(&mut file.run, self.run) != self.run {
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Run(self.run));
            self.wants_sync = true;
        }
        let Some(state) = &self.state else { return };
        if let Some(force) = self.force
            && file.state.is_none()
        {
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Force(force));
        }
        let has_suspect_files = state.has_suspect_files || has_suspects;
        let recorded = file.state.as_ref().filter(|_| file.names_suspects == has_suspect_files);
        if recorded.is_none_or(|recorded| is_due && !Arc::ptr_eq(recorded, state)) {
            file.record_last_sets(unix_ms, self.last_sets.as_ref());
            let entry = Entry::State(Box::new(RecordedState { has_suspect_files, ..RecordedState::clone(state) }));
            file.blocks.add(unix_ms, NO_PARTITION, &entry);
            (file.state, file.names_suspects, self.wants_sync) = (Some(Arc::clone(state)), has_suspect_files, true);
        }
    }

    /// Records the first state of a new cluster together with an empty snapshot of every partition. Otherwise a start
    /// after a kill in the first moments would take all partitions for lost.
    fn record_empty_beginning(&mut self) {
        self.record_identity_and_state(false);
        let (Some(file), Some(state)) = (self.files.last_mut().filter(|file| file.is_open), &self.state) else {
            return;
        };
        let partitions = PartitionSet::first(state.offer.holders.len() as u16);
        let (digest, version_max) = (Table::default().digest(), Version::ZERO);
        for partition in partitions.iter() {
            let begin = Entry::Begin { last: Position::ZERO, overlaps: false, recent: Vec::new() };
            [begin, Entry::Whole { digest, version_max }]
                .iter()
                .for_each(|it| _ = file.blocks.add(self.unix_ms, partition, it));
            self.ended_at.insert(partition, self.now);
        }
        file.needed.clone_from(&partitions);
        let moment = Moment { clock_ms: 0, unix_ms: self.began_unix_ms };
        file.blocks.add(self.unix_ms, NO_PARTITION, &Entry::Checkpoint { moment, partitions, version_max });
    }

    fn is_rewrite_due(&self) -> bool {
        let (Some((file, older)), Some(rewritten)) = (self.files.split_last(), self.rewritten) else { return false };
        let sizes = Sizes { file_bytes: file.blocks.written(), table_bytes: self.table_bytes.iter().sum() };
        let is_large = sizes.call_for_rewrite(rewritten, self.options.slack_bytes);
        let awaits_checkpoint =
            |older: &File| older.live.keys().any(|partition| file.live.get(partition) == Some(&SnapshotState::Whole));
        (self.wants_rewrite || is_large) && self.scan.is_none() && !older.iter().any(awaits_checkpoint)
    }

    /// Appends what the open files have buffered, and begins a sync if one is due and none is under way.
    fn write(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        self.open_files()
            .try_for_each(|File { number, blocks, .. }| blocks.write(|bytes| disk.append(*number, bytes)))?;
        if self.sync.is_some() {
            return Ok(());
        }
        let has_promised = self.promise.is_synced();
        if has_promised && self.open_files().all(|file| file.blocks.synced == file.blocks.written()) {
            (self.report.synced_at, self.wants_sync) = (self.now, false);
        }
        if std::mem::take(&mut self.wants_sync) || self.unsynced_scan_bytes >= self.unsynced_bytes_max() / 2 {
            let sizes = self.open_files().map(|file| (file.number, file.blocks.written())).collect();
            let (checkpoint, scan_bytes) = (self.unsynced_checkpoint.take(), self.unsynced_scan_bytes);
            self.sync = Some(Sync { began_at: self.now, sizes, checkpoint, scan_bytes });
            self.promise.begin_sync();
            disk.begin_sync();
        }
        Ok(())
    }

    const fn unsynced_bytes_max(&self) -> usize {
        if self.has_waiters { UNSYNCED_BYTES_WITH_WAITERS_MAX } else { UNSYNCED_BYTES_MAX }
    }

    fn write_and_wait(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        self.poll_sync(disk, true)?;
        self.record_identity_and_state(true);
        self.wants_sync = true;
        self.write(disk)?;
        self.poll_sync(disk, true)
    }

    fn poll_sync(&mut self, disk: &mut dyn Disk, waits: bool) -> io::Result<()> {
        let Some(result) = self.sync.as_ref().and_then(|_| disk.poll_sync(waits)) else { return Ok(()) };
        let Some(Sync { began_at, sizes, checkpoint, scan_bytes }) = self.sync.take() else { return Ok(()) };
        result?;
        let took = self.now.since(began_at);
        self.report.activity.delayed_syncs += u64::from(took > JournalActivity::DELAYED_AFTER);
        self.report.syncs_take = took.min(std::mem::replace(&mut self.sync_took, took));
        (self.report.synced_at, self.report.promise) = (self.now, self.promise.synced());
        self.unsynced_scan_bytes = self.unsynced_scan_bytes.saturating_sub(scan_bytes);
        for (number, bytes) in sizes {
            self.files.iter_mut().filter(|file| file.number == number).for_each(|file| file.blocks.synced = bytes);
        }
        checkpoint.into_iter().for_each(|checkpoint| self.on_checkpoint_synced(&checkpoint, disk));
        Ok(())
    }

    /// The covered snapshots count from now on, and the whole ones replace the snapshots in earlier files.
    fn on_checkpoint_synced(&mut self, checkpoint: &WrittenCheckpoint, disk: &mut dyn Disk) {
        let mut whole = PartitionSet::default();
        for &(number, partition, snapshot) in &checkpoint.snapshots {
            self.files.iter_mut().filter(|file| file.number == number).for_each(|file| file.needed.insert(partition));
            if requires(Rule::ContinuedCopiesStay, snapshot == SnapshotState::Whole) {
                whole.insert(partition);
                self.give_up(partition, number);
            } else if self.inherited.journaled.contains(partition) {
                whole.insert(partition);
            }
        }
        if checkpoint.held.iter().all(|partition| whole.contains(partition)) {
            self.report.all_synced = checkpoint.applied;
        }
        self.report.on_disk = Some((checkpoint.at, whole));
        if self.rewritten.is_some() {
            if std::mem::take(&mut self.inherited.is_behind) {
                disk.set_behind(false);
            }
            (self.retry, self.report.trouble) = (None, None);
            self.report.disk_error = None;
        }
        if !self.inherited.is_behind {
            self.promise.note_caught_up();
        }
    }

    /// Gives up the snapshots of `partition` in the files before `number`.
    fn give_up(&mut self, partition: PartitionId, number: u64) {
        self.inherited.loaded.get_mut(partition.index()).into_iter().for_each(|loaded| *loaded = None);
        for file in self.files.iter_mut().filter(|file| file.number < number) {
            file.needed.remove(partition);
            file.live.remove(&partition);
            file.ends.remove(&partition);
        }
    }

    /// Gives up the snapshots of partitions that have moved, once they are on the disks of their new nodes.
    fn release_moved(&mut self, briefing: &Briefing) {
        let loaded =
            (0..).zip(&self.inherited.loaded).filter(|(_, copy)| copy.is_some()).map(|(number, _)| PartitionId(number));
        let is_released = |partition: &PartitionId| {
            let ended_at = self.ended_at.get(partition).copied().unwrap_or(self.began_at);
            let is_elsewhere = briefing.elsewhere.get(partition.index()).is_some_and(|until| *until > ended_at);
            !briefing.held.contains(*partition)
                && self.files.iter().all(|file| !file.live.contains_key(partition))
                && requires(Rule::MovedSnapshotsAwaitDisks, is_elsewhere)
        };
        // A slow sync may confirm a snapshot after it was released.
        let needed = self
            .files
            .iter()
            .filter(|_| is_enforced(Rule::LateSnapshotsAreReleased))
            .flat_map(|file| file.needed.iter());
        let released: Vec<_> = self.ended_at.keys().copied().chain(loaded).chain(needed).filter(is_released).collect();
        for partition in released {
            self.give_up(partition, u64::MAX);
            if self.ended_at.remove(&partition).is_some() {
                let unix_ms = self.unix_ms;
                let files = self.open_files().filter(|file| !file.is_suspect);
                files.for_each(|file| _ = file.blocks.add(unix_ms, partition, &Entry::Released));
            }
        }
    }

    /// Deletes this journal's older files once none of their snapshots is needed.
    fn remove_replaced(&mut self, disk: &mut dyn Disk) {
        // The newest file must be synced once before any file goes, even if the node holds nothing: it has the node's
        // state.
        let Some(newest) = self.files.last().filter(|file| file.blocks.synced > 0).map(|file| file.number) else {
            return;
        };
        let awaits_sync = self
            .sync
            .iter()
            .flat_map(|sync| &sync.checkpoint)
            .chain(&self.unsynced_checkpoint)
            .flat_map(|checkpoint| &checkpoint.snapshots);
        let is_replaced = |file: &mut File| {
            file.number < newest
                && requires(Rule::SnapshotsAwaitSuccessors, file.live.is_empty() && file.needed.is_empty())
                && awaits_sync.clone().all(|(number, ..)| *number != file.number)
        };
        for file in self.files.extract_if(.., is_replaced) {
            disk.close(file.number);
            file.discard(disk);
        }
    }

    /// Handles a disk error or an overflow: ends all snapshots, notes that the journal is behind, and pauses.
    fn fail(&mut self, error: &io::Error, disk: &mut dyn Disk) {
        for file in self.files.iter_mut().filter(|file| file.is_open) {
            self.ended_at.extend(std::mem::take(&mut file.live).into_keys().map(|partition| (partition, self.now)));
            file.is_open = false;
            disk.close(file.number);
        }
        // The checkpoint of a running sync must not count, because the next statement may delete its files.
        self.sync.iter_mut().for_each(|sync| sync.checkpoint = None);
        // Files without a needed snapshot may be what has filled the disk.
        self.files.extract_if(.., |file| file.needed.is_empty()).for_each(|file| file.discard(disk));
        self.promise.withdraw(disk);
        self.report.promise = None;
        disk.set_behind(true);
        self.inherited.is_behind = true;
        let pause = self.retry.map_or(RETRY_AFTER_MIN, |(_, pause)| (2 * pause).min(RETRY_AFTER_MAX));
        (self.retry, self.report.trouble) = (Some((self.now + pause, pause)), Some(error.to_string()));
        if !error.get_ref().is_some_and(|cause| cause.is::<Overflow>()) {
            self.report.disk_error = Some(error.to_string());
        }
        (self.scan, self.pending, self.unsynced_checkpoint, self.unsynced_scan_bytes) = (None, None, None, 0);
    }

    // ---- the shards --------------------------------------------------------------------------------------------

    /// Takes the changes of one shard. With `scans`, it also writes the next part of the scan, and returns that part's
    /// size, or `None` if the copy can't be scanned now. Without, it checks the copies that a checkpoint waits for.
    fn visit_shard(
        &mut self,
        cluster: ClusterId,
        shard: ShardId,
        scans: bool,
        shards: &mut dyn Shards,
    ) -> io::Result<Option<usize>> {
        let (mut changes, now, count) = (std::mem::take(&mut self.changes), self.now, self.options.shards);
        let (mut has_overflowed, mut part) = (false, None);
        shards.with(shard, &mut |copies| {
            copies.hasten_commit_notices(now, self.has_waiters);
            has_overflowed = copies.take_changes(cluster, &mut changes);
            self.table_bytes[usize::from(shard.0)] = copies.table_bytes();
            if let Some(Scan { partition, has_begun, after }) = self.scan.as_ref().filter(|_| scans) {
                let replica = copies.in_sync(cluster, *partition);
                part = replica.and_then(|replica| replica.read_journal_snapshot(now, !has_begun, after.as_ref()));
            } else if let Some(pending) = &mut self.pending {
                pending.check_copies(cluster, copies, |partition| ShardId::of(partition, count) == shard);
            }
        });
        self.add_changes(&mut changes);
        changes.shrink_to(1 << 16);
        self.changes = changes;
        if has_overflowed {
            return Err(io::Error::other(Overflow));
        }
        Ok(part.map(|part| self.add_part(part)))
    }

    /// Appends `entry` to each open file in which the snapshot of `partition` gets changes.
    fn add(&mut self, partition: PartitionId, entry: &Entry) {
        let unix_ms = self.unix_ms;
        for file in self.open_files().filter(|file| file.live.contains_key(&partition)) {
            file.change_bytes += file.blocks.add(unix_ms, partition, entry) as u64;
            if let Entry::Commit { last, .. } = entry {
                file.ends.insert(partition, *last);
            }
        }
    }

    fn add_changes(&mut self, changes: &mut Vec<(PartitionId, Change)>) {
        let mut commits: BTreeMap<PartitionId, Entry> = BTreeMap::new();
        for (partition, change) in changes.drain(..) {
            match change {
                Change::Applied { position, received, effect } => {
                    commits.insert(partition, Entry::Commit { last: position, version_max: effect.version() });
                    let bytes = effect.bytes() as u64;
                    self.report.activity.buffered_bytes += bytes;
                    self.ahead_bytes = self.ahead_bytes.saturating_sub(REWRITTEN_PER_CHANGED_BYTE * bytes);
                    // Other effects change no record. Stored replies are left out, because nobody asks for them after
                    // all nodes have died.
                    let is_pack = matches!(&*effect, Effect::Packed { pack, .. } if pack.has_changes());
                    if effect.key().is_some() || is_pack || matches!(*effect, Effect::Rows { .. }) {
                        self.add(
                            partition,
                            &Entry::Effect { age_ms: self.now.since(received).as_millis() as u64, effect },
                        );
                    }
                }
                Change::Restored(position) => {
                    let loaded = self.inherited.loaded.get(partition.index()).copied().flatten();
                    let loaded = loaded.filter(|(_, last)| *last == position);
                    if let Some(((cluster, last), file)) = loaded.zip(self.files.last_mut())
                        && is_enforced(Rule::LoadedCopiesAreContinued)
                    {
                        file.live.insert(partition, SnapshotState::Continuing);
                        self.add(partition, &Entry::Continue { cluster, last });
                    }
                }
                Change::Ended => {
                    commits.remove(&partition).iter().for_each(|commit| self.add(partition, commit));
                    self.open_files().for_each(|file| _ = file.live.remove(&partition));
                    self.ended_at.insert(partition, self.now);
                }
            }
        }
        commits.iter().for_each(|(partition, commit)| self.add(*partition, commit));
    }

    // ---- snapshots ---------------------------------------------------------------------------------------------

    /// Queues the copies that lack a whole snapshot in the newest file, once the previous queue has been worked off. A copy that
    /// no file has doesn't wait for that, because a rewrite may take minutes.
    fn queue_missing_snapshots(&mut self, briefing: &Briefing) {
        let Some(newest) = self.files.last() else { return };
        let is_live = |partition: &PartitionId| self.files.iter().any(|file| file.live.contains_key(partition));
        let scanned = self.scan.as_ref().map(|scan| scan.partition);
        if !self.scan_queue.is_empty() || scanned.is_some() {
            self.scan_queue.retain(is_live);
            let missing = briefing.held.iter().filter(|partition| !is_live(partition) && Some(*partition) != scanned);
            return self.scan_queue.extend(missing);
        }
        if self.report.is_rewriting || briefing.held.is_empty() {
            // The rewrite counts as done even if some copy can't be scanned now. Otherwise no further rewrite could
            // begin, and the file would grow for ever.
            let file_bytes = newest.blocks.written().saturating_sub(newest.change_bytes);
            self.rewritten.get_or_insert(Sizes { file_bytes, table_bytes: self.table_bytes.iter().sum() });
        }
        self.scan_queue
            .extend(briefing.held.iter().filter(|partition| newest.live.get(partition) != Some(&SnapshotState::Whole)));
        // Copies whose changes go to no file sort last, so they are scanned first. Next are those whose changes continue what only
        // a survivor's memory or a kept file has.
        let lacks_beginning = |partition: &PartitionId| {
            newest.live.get(partition) == Some(&SnapshotState::Continuing)
                && !self.inherited.journaled.contains(*partition)
        };
        self.scan_queue.sort_by_cached_key(|partition| (!is_live(partition), lacks_beginning(partition)));
        if std::mem::replace(&mut self.report.is_rewriting, !self.scan_queue.is_empty()) && self.scan_queue.is_empty() {
            (self.checkpoint_at, self.wants_rewrite) = (self.now, false);
        }
    }

    /// Scans the queued copies, within the limits of one step. Returns whether the next step should go on at once.
    fn scan_snapshots(&mut self, cluster: ClusterId, shards: &mut dyn Shards) -> io::Result<bool> {
        let mut bytes = 0;
        for _ in 0..self.options.scans_per_step {
            let next = || self.scan_queue.pop().map(|partition| Scan { partition, has_begun: false, after: None });
            self.scan = self.scan.take().or_else(next);
            let may_go_on = self.unsynced_scan_bytes < self.unsynced_bytes_max();
            let Some(partition) = self.scan.as_ref().filter(|_| may_go_on).map(|scan| scan.partition) else {
                return Ok(false);
            };
            // Only rewrites are paced. Any other snapshot is urgent, because the disk lacks that copy. So is the scan before it.
            let is_whole = |partition: &PartitionId| {
                self.files.iter().any(|file| file.live.get(partition) == Some(&SnapshotState::Whole))
            };
            let is_paced = is_whole(&partition) && self.scan_queue.last().is_none_or(is_whole);
            if is_paced && self.ahead_bytes > REWRITTEN_BYTES_PER_MS {
                break;
            }
            let scanned = self.visit_shard(cluster, ShardId::of(partition, self.options.shards), true, shards)?;
            self.ahead_bytes += scanned.filter(|_| is_paced).unwrap_or_default() as u64;
            match scanned {
                Some(more) if bytes + more >= SCANNED_BYTES_PER_STEP => break,
                Some(more) => bytes += more,
                None => self.scan = None,
            }
        }
        Ok(true)
    }

    fn add_part(&mut self, JournalSnapshotPart { begins, records, reached, ends }: JournalSnapshotPart) -> usize {
        let (Some(scan), Some(file)) = (&mut self.scan, self.files.last_mut()) else { return 0 };
        let (partition, mut bytes) = (scan.partition, 0);
        let mut add = |entry: Entry| bytes += file.blocks.add(self.unix_ms, partition, &entry);
        if let Some((last, recent)) = begins {
            file.ends.insert(partition, last);
            let snapshot = file.live.entry(partition).or_insert(SnapshotState::Scanning);
            add(Entry::Begin { last, overlaps: *snapshot == SnapshotState::Continuing, recent });
        }
        if !records.is_empty() {
            add(Entry::Records(records));
        }
        (scan.has_begun, scan.after) = (true, reached);
        if let Some((digest, version_max)) = ends {
            add(Entry::Whole { digest, version_max });
            file.live.insert(partition, SnapshotState::Whole);
            self.scan = None;
        }
        self.unsynced_scan_bytes += bytes;
        bytes
    }

    // ---- checkpoints -------------------------------------------------------------------------------------------

    /// Begins a checkpoint if one is due. A node that hasn't confirmed its view with the leader for a second may have
    /// been expelled, so it only records its state. But a journal that was behind must catch up even without a leader, or
    /// its node could never help to found the next cluster. Its checkpoint then names that earlier moment.
    fn maybe_begin_checkpoint(&mut self, briefing: &Briefing) {
        let is_due = self.now >= self.checkpoint_at || briefing.checkpoint_after > self.checkpointed_after;
        if self.pending.is_some() || !is_due {
            return;
        }
        self.checkpointed_after = briefing.checkpoint_after;
        self.checkpoint_at = self.now + CHECKPOINT_EVERY;
        let catches_up =
            forbids(Rule::JournalsCatchUpWithoutLeaders, self.inherited.is_behind && self.rewritten.is_some());
        let is_usable = |(at, _): &(Instant, u64)| catches_up || self.now.since(*at) < CHECKPOINT_EVERY;
        let Some((at, clock_ms)) = briefing.current_at.filter(is_usable) else {
            if self.report.on_disk.is_none() {
                // The leader's first answer is on its way, and the first checkpoint shouldn't wait a second for it.
                self.checkpoint_at = self.now + LOOK_EVERY;
            }
            self.record_identity_and_state(true);
            return self.wants_sync = true;
        };
        self.pending = Some(PendingCheckpoint {
            at,
            clock_ms,
            applied: briefing.applied,
            held: briefing.held.clone(),
            ends_at: self.now + BACKUPS_AWAITED_FOR,
            awaited: briefing.held.iter().map(|partition| (partition, None)).collect(),
            complete: PartitionSet::default(),
            version_max: briefing.version,
        });
    }

    /// Writes the pending checkpoint once all copies have caught up, or without the late ones after
    /// [`BACKUPS_AWAITED_FOR`].
    fn maybe_write_checkpoint(&mut self) {
        let Some(pending) = self.pending.take_if(|pending| pending.awaited.is_empty() || self.now >= pending.ends_at)
        else {
            return;
        };
        self.record_identity_and_state(true);
        let before_ms = self.now.since(pending.at).as_millis() as u64 + 1;
        let (unix_ms, version_max) = (self.unix_ms, pending.version_max);
        let moment = Moment { clock_ms: pending.clock_ms, unix_ms: unix_ms.saturating_sub(before_ms) };
        let mut snapshots = Vec::new();
        for file in self.open_files() {
            let mut partitions = PartitionSet::default();
            for (&partition, &snapshot) in &file.live {
                if snapshot != SnapshotState::Scanning && pending.complete.contains(partition) {
                    partitions.insert(partition);
                    snapshots.push((file.number, partition, snapshot));
                }
            }
            if let Some(applied) = pending.applied {
                file.blocks.add(unix_ms, NO_PARTITION, &Entry::Applied(applied));
            }
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Checkpoint { moment, partitions, version_max });
        }
        let PendingCheckpoint { at, applied, held, .. } = pending;
        self.unsynced_checkpoint = Some(WrittenCheckpoint { at, applied, held, snapshots });
        self.wants_sync = true;
    }
}

impl PendingCheckpoint {
    /// Moves the awaited copies of one shard to `complete` if they have caught up, and forgets those that aren't in
    /// sync.
    fn check_copies(&mut self, cluster: ClusterId, copies: &mut dyn Copies, is_here: impl Fn(PartitionId) -> bool) {
        self.awaited.retain_mut(|(partition, through)| {
            if !is_here(*partition) {
                return true;
            }
            let Some(replica) = copies.in_sync(cluster, *partition) else { return false };
            let through = *through.get_or_insert_with(|| replica.acknowledged_at_most());
            let has_all = requires(Rule::CheckpointsAwaitCommits, replica.has_applied(through));
            if has_all {
                self.complete.insert(*partition);
                self.version_max = self.version_max.max(replica.version_max());
            }
            !has_all
        });
    }
}
