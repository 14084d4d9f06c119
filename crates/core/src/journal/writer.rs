//! The running journal: it takes what the shards have committed, makes images, and marks, syncs and deletes its files.
//!
//! Nothing waits for it. The shards queue their changes up to a limit. If they pass it, or the disk fails, all images end
//! where they are, and new ones begin in a new file after a pause.
//!
//! Invariants:
//! - A file is deleted only when each image that a synced mark names in it has a successor: in a later file, under a synced
//!   mark, or on the disks of the nodes that have the partition now.
//! - Changes are taken under the same hold of a shard as each step of a scan, so a file has both in the shard's order.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Instant, NodeId, Options, PartitionId, Position, Seq, ShardId, Version};

use super::briefing::{Briefing, DiskReport, Fate, RecordedState};
use super::disk::{Copies, Disk, Shards};
use super::file::{BlockWriter, Entry};
use super::report::Moment;
use crate::placement::PartitionSet;
use crate::replica::{Change, ImagePart};
use crate::store::Effect;

/// How often a mark is written and synced.
const MARK_EVERY: Duration = Duration::from_secs(1);
/// How long a mark waits for backups to learn that what they had is committed.
const BACKUPS_AWAITED_FOR: Duration = Duration::from_millis(250);
/// The pause between two steps while images are made, while a mark or a sync is awaited, and otherwise.
const SCAN_EVERY: Duration = Duration::from_millis(1);
const AWAIT_EVERY: Duration = Duration::from_millis(10);
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The first pause after a failure, and the longest.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(500);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(8);
/// The most holds of a shard for images in one step, and the bytes after which no further one begins.
const SCANS_PER_STEP: usize = 16;
const SCANNED_BYTES_PER_STEP: usize = 512 << 10;
/// A rewrite scans so many bytes each millisecond, and so many more for each byte of changes. Faster ones would delay clients,
/// and slower ones let the files grow.
const REWRITTEN_BYTES_PER_MS: u64 = 32 << 10;
const REWRITTEN_PER_CHANGED_BYTE: u64 = 4;
/// Images wait while so much of them isn't synced. Otherwise a slow disk would take seconds for the sync of the next mark.
const UNSYNCED_BYTES_MAX: usize = 16 << 20;
/// For entries that are about no partition.
const NO_PARTITION: PartitionId = PartitionId(u16::MAX);

/// The options of a journal.
#[derive(Clone, Debug)]
pub struct JournalOptions {
    /// The cluster's name.
    pub cluster_name: String,
    /// The identity with which the process begins.
    pub me: NodeId,
    /// The version that its clock would give to a write.
    pub version: Version,
    /// The number of its shards.
    pub shards: u16,
    /// A file is rewritten when it has twice the size of the data, and this much more.
    pub slack_bytes: u64,
    /// The most holds of a shard for images in one step.
    pub scans_per_step: usize,
}

impl JournalOptions {
    /// Those of the process `me`, which loads its files `now`.
    #[must_use]
    pub fn of(options: &Options, me: NodeId, now: Instant, slack_bytes: u64) -> Self {
        let version = Version(options.unix_micros_at_zero + now.0 / 1000);
        let (cluster_name, shards) = (options.cluster_name.clone(), options.shards);
        Self { cluster_name, me, version, shards, slack_bytes, scans_per_step: SCANS_PER_STEP }
    }
}

/// What was there when the process loaded its files.
#[derive(Debug)]
pub(super) struct Inheritance {
    /// The journal's files, each with whether it may have data that wasn't loaded.
    pub(super) files: Vec<(u64, bool)>,
    pub(super) highest: u64,
    /// The cluster and the last effect of each loaded copy, until that has a successor on a disk.
    pub(super) loaded: Vec<Option<(ClusterId, Position)>>,
    /// See [`Entry::Head`].
    pub(super) follows: Option<NodeId>,
    pub(super) is_behind: bool,
}

/// One node's journal, from one loading of its files until it leaves its cluster.
#[derive(Debug)]
pub struct Journal {
    options: JournalOptions,
    inherited: Inheritance,
    /// Its own files, the oldest first. Two are open during a rewrite, and none after a failure.
    files: Vec<File>,
    next_number: u64,
    /// The last state of its cluster.
    state: Option<Arc<RecordedState>>,
    /// When the last image of each partition ended, if not before the journal began.
    ended_at: BTreeMap<PartitionId, Instant>,
    began_at: Instant,
    scan: Option<Scan>,
    /// The copies that get their images next, from the end, and when to look for more.
    lacking: Vec<PartitionId>,
    looks_at: Instant,
    unsynced_scan_bytes: usize,
    /// How much a rewrite has scanned ahead of its pace.
    ahead_bytes: u64,
    round: Option<Round>,
    round_at: Instant,
    /// The last mark that no sync has taken yet, and whether a sync is due.
    unsynced_mark: Option<WrittenMark>,
    wants_sync: bool,
    sync: Option<Sync>,
    retry: Option<(Instant, Duration)>,
    /// The size of each shard's tables at the last look.
    table_bytes: Vec<u64>,
    /// The size of the newest file without its changes, and that of the tables, when its images were complete.
    rewritten: Option<(u64, u64)>,
    wants_rewrite: bool,
    /// The time of the present step.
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
    /// The partitions whose effects it gets.
    live: BTreeMap<PartitionId, ImageState>,
    /// The partitions whose marked images have no successor yet.
    needed: PartitionSet,
    /// How much of it is changes, which a rewrite leaves out.
    change_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImageState {
    Scanning,
    /// It continues a loaded copy. A scan may overlap it.
    Continuing,
    Whole,
}

/// The image that is being made.
#[derive(Debug)]
struct Scan {
    partition: PartitionId,
    has_begun: bool,
    after: Option<Key>,
}

/// A mark that is being prepared.
#[derive(Debug)]
struct Round {
    at: Instant,
    clock_ms: u64,
    ends_at: Instant,
    /// The copies that haven't applied all that may have been acknowledged, each with its last such effect once it is known.
    awaited: Vec<(PartitionId, Option<Seq>)>,
    complete: PartitionSet,
    version_max: Version,
}

#[derive(Debug)]
struct WrittenMark {
    at: Instant,
    /// The marked images, by the numbers of their files.
    images: Vec<(u64, PartitionId, ImageState)>,
}

/// A sync that is under way.
#[derive(Debug)]
struct Sync {
    sizes: Vec<(u64, u64)>,
    mark: Option<WrittenMark>,
    scan_bytes: usize,
}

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
            ended_at: BTreeMap::new(),
            began_at: now,
            scan: None,
            lacking: Vec::new(),
            looks_at: now,
            unsynced_scan_bytes: 0,
            ahead_bytes: 0,
            round: None,
            round_at: now,
            unsynced_mark: None,
            wants_sync: false,
            sync: None,
            retry: None,
            rewritten: None,
            wants_rewrite: false,
            now,
            unix_ms,
            changes: Vec::new(),
        };
        if let Err(error) = journal.open_file(disk).and_then(|()| journal.write_and_wait(disk)) {
            journal.fail(error.to_string(), disk);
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

    /// Lets it make new images, unless it is making some.
    pub const fn handle_rewrite(&mut self) {
        self.wants_rewrite = true;
    }

    /// Does what is due. Returns when to call it again; also do that a few milliseconds after a shard has queued changes.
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
        self.heed(briefing, disk);
        let is_scanning = self.try_step(briefing, shards, disk).unwrap_or_else(|error| {
            self.fail(error.to_string(), disk);
            false
        });
        if self.files.iter().all(|file| !file.is_open) {
            self.each_shard(shards, |copies| copies.remove_taps());
        }
        self.report.bytes = self.files.iter().map(|file| file.blocks.written()).sum();
        self.report.has_replaced_inherited = self.inherited.loaded.iter().all(Option::is_none);
        match (is_scanning, self.round.is_some() || self.sync.is_some()) {
            (true, _) => now + SCAN_EVERY,
            (false, true) => now + AWAIT_EVERY,
            (false, false) => now + LOOK_EVERY,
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

    fn heed(&mut self, briefing: &Briefing, disk: &mut dyn Disk) {
        self.options.me = briefing.me;
        if briefing.state.is_some() {
            self.state.clone_from(&briefing.state);
        }
        if briefing.inherited != Fate::Stay {
            for (number, is_doubtful) in self.inherited.files.drain(..) {
                if is_doubtful || briefing.inherited == Fate::SetAside {
                    disk.set_aside(number)
                } else {
                    disk.remove(number)
                }
            }
            self.inherited.loaded.clear();
        }
    }

    /// Returns whether images wait for the next step.
    fn try_step(&mut self, briefing: &Briefing, shards: &mut dyn Shards, disk: &mut dyn Disk) -> io::Result<bool> {
        self.poll_sync(disk, false)?;
        if self.files.iter().all(|file| !file.is_open) {
            if self.sync.is_some() || self.retry.is_some_and(|(at, _)| self.now < at) {
                return Ok(false);
            }
            self.each_shard(shards, |copies| copies.remove_taps());
            self.open_file(disk)?;
        } else if self.is_rewrite_due() {
            self.open_file(disk)?;
        }
        self.record_identity(false);
        let mut is_scanning = false;
        if let Some(cluster) = self.state.as_ref().map(|state| state.offer.cluster) {
            self.maybe_begin_round(briefing);
            (0..self.options.shards)
                .try_for_each(|shard| self.pull(cluster, ShardId(shard), false, shards).map(drop))?;
            if self.now >= self.looks_at && briefing.state.is_some() {
                self.looks_at = self.now + LOOK_EVERY;
                self.look_for_lacking(briefing);
                self.release(briefing);
            }
            is_scanning = self.make_images(cluster, shards)?;
            self.maybe_end_round();
        }
        // Only now: times to live count from the time of this step, and the disk may take long.
        self.write(disk)?;
        self.remove_replaced(disk);
        Ok(is_scanning)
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
        let (live, needed) = Default::default();
        self.files.push(File { number, blocks, is_open: true, life, state: None, live, needed, change_bytes: 0 });
        (self.rewritten, self.wants_rewrite, self.wants_sync) = (None, false, true);
        (self.lacking, self.looks_at, self.report.is_rewriting) = (Vec::new(), self.now, false);
        Ok(())
    }

    /// Records a new identity, a file's first state and a change of doubt at once, and `is_due` later states.
    fn record_identity(&mut self, is_due: bool) {
        let (me, unix_ms) = (self.options.me, self.unix_ms);
        let Some(file) = self.files.last_mut().filter(|file| file.is_open) else { return };
        if std::mem::replace(&mut file.life, me) != me {
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Life(me));
            self.wants_sync = true;
        }
        let is_new = |state: &&Arc<RecordedState>| {
            let recorded = file.state.as_ref().filter(|it| it.has_doubtful_files == state.has_doubtful_files);
            recorded.is_none_or(|it| is_due && !Arc::ptr_eq(it, state))
        };
        if let Some(state) = self.state.as_ref().filter(is_new) {
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::State(Box::new(RecordedState::clone(state))));
            (file.state, self.wants_sync) = (Some(Arc::clone(state)), true);
        }
    }

    fn is_rewrite_due(&self) -> bool {
        let (Some((file, older)), Some((bytes_then, tables_then))) = (self.files.split_last(), self.rewritten) else {
            return false;
        };
        let (bytes, table_bytes) = (file.blocks.written(), self.table_bytes.iter().sum::<u64>());
        // The images of some data are larger than its tables.
        let would_shrink = bytes > bytes_then + bytes_then / 2 || table_bytes < tables_then / 2;
        let is_large = bytes > 2 * table_bytes + self.options.slack_bytes && would_shrink;
        let awaits_mark =
            |older: &File| older.live.keys().any(|partition| file.live.get(partition) == Some(&ImageState::Whole));
        (self.wants_rewrite || is_large) && self.scan.is_none() && !older.iter().any(awaits_mark)
    }

    fn write(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        self.open_files()
            .try_for_each(|File { number, blocks, .. }| blocks.write(|bytes| disk.append(*number, bytes)))?;
        if self.sync.is_some() {
            return Ok(());
        }
        if self.open_files().all(|file| file.blocks.synced == file.blocks.written()) {
            (self.report.synced_at, self.wants_sync) = (self.now, false);
        }
        if std::mem::take(&mut self.wants_sync) || self.unsynced_scan_bytes >= UNSYNCED_BYTES_MAX / 2 {
            let sizes = self.open_files().map(|file| (file.number, file.blocks.written())).collect();
            self.sync = Some(Sync { sizes, mark: self.unsynced_mark.take(), scan_bytes: self.unsynced_scan_bytes });
            disk.begin_sync();
        }
        Ok(())
    }

    fn write_and_wait(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        self.poll_sync(disk, true)?;
        self.record_identity(true);
        self.wants_sync = true;
        self.write(disk)?;
        self.poll_sync(disk, true)
    }

    fn poll_sync(&mut self, disk: &mut dyn Disk, waits: bool) -> io::Result<()> {
        let Some(result) = self.sync.as_ref().and_then(|_| disk.poll_sync(waits)) else { return Ok(()) };
        let Some(Sync { sizes, mark, scan_bytes }) = self.sync.take() else { return Ok(()) };
        result?;
        self.report.synced_at = self.now;
        self.unsynced_scan_bytes = self.unsynced_scan_bytes.saturating_sub(scan_bytes);
        for (number, bytes) in sizes {
            self.files.iter_mut().filter(|file| file.number == number).for_each(|file| file.blocks.synced = bytes);
        }
        mark.into_iter().for_each(|mark| self.on_mark_synced(&mark, disk));
        Ok(())
    }

    /// The marked images count from now on, and replace those in earlier files.
    fn on_mark_synced(&mut self, mark: &WrittenMark, disk: &mut dyn Disk) {
        let mut whole = PartitionSet::default();
        for &(number, partition, image) in &mark.images {
            self.files.iter_mut().filter(|file| file.number == number).for_each(|file| file.needed.insert(partition));
            if requires(Rule::ContinuedCopiesStay, image == ImageState::Whole) {
                whole.insert(partition);
                self.give_up(partition, number);
            }
        }
        self.report.on_disk = Some((mark.at, whole));
        if self.rewritten.is_some() {
            if std::mem::take(&mut self.inherited.is_behind) {
                disk.set_behind(false);
            }
            (self.retry, self.report.trouble) = (None, None);
        }
    }

    /// Gives up the images of `partition` in the files before `number`.
    fn give_up(&mut self, partition: PartitionId, number: u64) {
        self.inherited.loaded.get_mut(partition.index()).into_iter().for_each(|loaded| *loaded = None);
        for file in self.files.iter_mut().filter(|file| file.number < number) {
            file.needed.remove(partition);
            file.live.remove(&partition);
        }
    }

    /// Gives up the images of partitions that have moved, once they are on the disks of their new nodes.
    fn release(&mut self, briefing: &Briefing) {
        let loaded = (0..).zip(&self.inherited.loaded).filter(|(_, it)| it.is_some()).map(|(it, _)| PartitionId(it));
        let is_released = |partition: &PartitionId| {
            let ended_at = self.ended_at.get(partition).copied().unwrap_or(self.began_at);
            let is_elsewhere = briefing.elsewhere.get(partition.index()).is_some_and(|until| *until > ended_at);
            !briefing.held.contains(*partition)
                && self.files.iter().all(|file| !file.live.contains_key(partition))
                && requires(Rule::MovedImagesAwaitDisks, is_elsewhere)
        };
        let released: Vec<_> = self.ended_at.keys().copied().chain(loaded).filter(is_released).collect();
        for partition in released {
            self.give_up(partition, u64::MAX);
            if self.ended_at.remove(&partition).is_some() {
                let unix_ms = self.unix_ms;
                self.open_files().for_each(|file| _ = file.blocks.add(unix_ms, partition, &Entry::Released));
            }
        }
    }

    fn remove_replaced(&mut self, disk: &mut dyn Disk) {
        // The newest file must have the node's state and a mark first, even if the node holds nothing.
        let Some(newest) = self.files.last().filter(|file| file.blocks.synced > 0).map(|file| file.number) else {
            return;
        };
        let awaits_sync =
            self.sync.iter().flat_map(|sync| &sync.mark).chain(&self.unsynced_mark).flat_map(|it| &it.images);
        let is_replaced = |file: &mut File| {
            file.number < newest
                && requires(Rule::ImagesAwaitSuccessors, file.live.is_empty() && file.needed.is_empty())
                && awaits_sync.clone().all(|(number, ..)| *number != file.number)
        };
        for file in self.files.extract_if(.., is_replaced) {
            disk.close(file.number);
            disk.remove(file.number);
        }
    }

    /// Ends all images, and pauses.
    fn fail(&mut self, why: String, disk: &mut dyn Disk) {
        for file in self.files.iter_mut().filter(|file| file.is_open) {
            self.ended_at.extend(std::mem::take(&mut file.live).into_keys().map(|partition| (partition, self.now)));
            file.is_open = false;
            disk.close(file.number);
        }
        // Its files may be deleted now.
        self.sync.iter_mut().for_each(|sync| sync.mark = None);
        // They may be what has filled the disk.
        self.files.extract_if(.., |file| file.needed.is_empty()).for_each(|file| disk.remove(file.number));
        disk.set_behind(true);
        self.inherited.is_behind = true;
        let pause = self.retry.map_or(RETRY_AFTER_MIN, |(_, pause)| (2 * pause).min(RETRY_AFTER_MAX));
        (self.retry, self.report.trouble) = (Some((self.now + pause, pause)), Some(why));
        (self.scan, self.round, self.unsynced_mark, self.unsynced_scan_bytes) = (None, None, None, 0);
    }

    // ---- the shards --------------------------------------------------------------------------------------------

    /// Takes the changes of one shard. With `scans` it also reads the next part of the scan, and returns the bytes of that;
    /// `None` if the copy can't have an image now.
    fn pull(
        &mut self,
        cluster: ClusterId,
        shard: ShardId,
        scans: bool,
        shards: &mut dyn Shards,
    ) -> io::Result<Option<usize>> {
        let (mut changes, now, count) = (std::mem::take(&mut self.changes), self.now, self.options.shards);
        let (mut has_overflowed, mut part) = (false, None);
        shards.with(shard, &mut |copies| {
            has_overflowed = copies.take_changes(cluster, &mut changes);
            self.table_bytes[usize::from(shard.0)] = copies.table_bytes();
            if let Some(Scan { partition, has_begun, after }) = self.scan.as_ref().filter(|_| scans) {
                let replica = copies.in_sync(cluster, *partition);
                part = replica.and_then(|replica| replica.read_image(now, !has_begun, after.as_ref()));
            } else if let Some(round) = &mut self.round {
                round.look(cluster, copies, |partition| ShardId::of(partition, count) == shard);
            }
        });
        self.add_changes(&mut changes);
        changes.shrink_to(1 << 16);
        self.changes = changes;
        if has_overflowed {
            return Err(io::Error::other("the disk takes less than clients write"));
        }
        Ok(part.map(|part| self.add_part(part)))
    }

    fn add(&mut self, partition: PartitionId, entry: &Entry) {
        let unix_ms = self.unix_ms;
        let files = self.open_files().filter(|file| file.live.contains_key(&partition));
        files.for_each(|file| file.change_bytes += file.blocks.add(unix_ms, partition, entry) as u64);
    }

    fn add_changes(&mut self, changes: &mut Vec<(PartitionId, Change)>) {
        let mut commits: BTreeMap<PartitionId, Entry> = BTreeMap::new();
        for (partition, change) in changes.drain(..) {
            match change {
                Change::Applied { position, received, effect } => {
                    commits.insert(partition, Entry::Commit { last: position, version_max: effect.version() });
                    self.ahead_bytes =
                        self.ahead_bytes.saturating_sub(REWRITTEN_PER_CHANGED_BYTE * effect.bytes() as u64);
                    // The others change no table. Nobody asks for stored replies after all nodes have died.
                    let is_pack = matches!(&*effect, Effect::Packed { pack, .. } if pack.has_changes());
                    if effect.key().is_some() || is_pack || matches!(*effect, Effect::Rows { .. }) {
                        self.add(
                            partition,
                            &Entry::Effect { age_ms: self.now.since(received).as_millis() as u64, effect },
                        );
                    }
                }
                Change::Restored => {
                    let loaded = self.inherited.loaded.get(partition.index()).copied().flatten();
                    if let Some(((cluster, last), file)) = loaded.zip(self.files.last_mut())
                        && is_enforced(Rule::LoadedCopiesAreContinued)
                    {
                        file.live.insert(partition, ImageState::Continuing);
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

    // ---- images ------------------------------------------------------------------------------------------------

    /// Finds the copies without a whole image in the newest file, once all that it had found have had their turn.
    fn look_for_lacking(&mut self, briefing: &Briefing) {
        let Some(newest) = self.files.last().filter(|_| self.lacking.is_empty() && self.scan.is_none()) else { return };
        if self.report.is_rewriting || briefing.held.is_empty() {
            // Even if some copy can't have an image now. Otherwise the file could grow for ever.
            let image_bytes = newest.blocks.written().saturating_sub(newest.change_bytes);
            self.rewritten.get_or_insert((image_bytes, self.table_bytes.iter().sum()));
        }
        self.lacking
            .extend(briefing.held.iter().filter(|partition| newest.live.get(partition) != Some(&ImageState::Whole)));
        // First those that no file follows.
        self.lacking.sort_by_cached_key(|partition| self.files.iter().all(|file| !file.live.contains_key(partition)));
        if std::mem::replace(&mut self.report.is_rewriting, !self.lacking.is_empty()) && self.lacking.is_empty() {
            (self.round_at, self.wants_rewrite) = (self.now, false);
        }
    }

    /// Goes on with these images. Returns whether the next step can go on at once.
    fn make_images(&mut self, cluster: ClusterId, shards: &mut dyn Shards) -> io::Result<bool> {
        let mut bytes = 0;
        for _ in 0..self.options.scans_per_step {
            let next = || self.lacking.pop().map(|partition| Scan { partition, has_begun: false, after: None });
            self.scan = self.scan.take().or_else(next);
            let may_go_on = self.unsynced_scan_bytes < UNSYNCED_BYTES_MAX;
            let Some(partition) = self.scan.as_ref().filter(|_| may_go_on).map(|scan| scan.partition) else {
                return Ok(false);
            };
            // Any other image is urgent: the disk lacks that copy.
            let is_rewritten = self.files.iter().any(|file| file.live.get(&partition) == Some(&ImageState::Whole));
            if is_rewritten && self.ahead_bytes > REWRITTEN_BYTES_PER_MS {
                break;
            }
            let scanned = self.pull(cluster, ShardId::of(partition, self.options.shards), true, shards)?;
            self.ahead_bytes += scanned.filter(|_| is_rewritten).unwrap_or_default() as u64;
            match scanned {
                Some(more) if bytes + more >= SCANNED_BYTES_PER_STEP => break,
                Some(more) => bytes += more,
                None => self.scan = None,
            }
        }
        Ok(true)
    }

    fn add_part(&mut self, ImagePart { begins, records, reached, ends }: ImagePart) -> usize {
        let (Some(scan), Some(file)) = (&mut self.scan, self.files.last_mut()) else { return 0 };
        let (partition, mut bytes) = (scan.partition, 0);
        let mut add = |entry: Entry| bytes += file.blocks.add(self.unix_ms, partition, &entry);
        if let Some((last, recent)) = begins {
            let image = file.live.entry(partition).or_insert(ImageState::Scanning);
            add(Entry::Begin { last, overlaps: *image == ImageState::Continuing, recent });
        }
        if !records.is_empty() {
            add(Entry::Records(records));
        }
        (scan.has_begun, scan.after) = (true, reached);
        if let Some((digest, version_max)) = ends {
            add(Entry::Whole { digest, version_max });
            file.live.insert(partition, ImageState::Whole);
            self.scan = None;
        }
        self.unsynced_scan_bytes += bytes;
        bytes
    }

    // ---- marks -------------------------------------------------------------------------------------------------

    fn maybe_begin_round(&mut self, briefing: &Briefing) {
        if self.round.is_some() || self.now < self.round_at {
            return;
        }
        self.round_at = self.now + MARK_EVERY;
        let Some((at, clock_ms)) = briefing.current_at.filter(|(at, _)| self.now.since(*at) < MARK_EVERY) else {
            self.record_identity(true);
            return self.wants_sync = true;
        };
        self.round = Some(Round {
            at,
            clock_ms,
            ends_at: self.now + BACKUPS_AWAITED_FOR,
            awaited: briefing.held.iter().map(|partition| (partition, None)).collect(),
            complete: PartitionSet::default(),
            version_max: briefing.version,
        });
    }

    fn maybe_end_round(&mut self) {
        let Some(round) = self.round.take_if(|round| round.awaited.is_empty() || self.now >= round.ends_at) else {
            return;
        };
        self.record_identity(true);
        let before_ms = self.now.since(round.at).as_millis() as u64 + 1;
        let (unix_ms, version_max) = (self.unix_ms, round.version_max);
        let moment = Moment { clock_ms: round.clock_ms, unix_ms: unix_ms.saturating_sub(before_ms) };
        let mut images = Vec::new();
        for file in self.open_files() {
            let mut partitions = PartitionSet::default();
            for (&partition, &image) in &file.live {
                if image != ImageState::Scanning && round.complete.contains(partition) {
                    partitions.insert(partition);
                    images.push((file.number, partition, image));
                }
            }
            file.blocks.add(unix_ms, NO_PARTITION, &Entry::Mark { moment, partitions, version_max });
        }
        (self.unsynced_mark, self.wants_sync) = (Some(WrittenMark { at: round.at, images }), true);
    }
}

impl Round {
    /// Looks at the awaited copies of one shard.
    fn look(&mut self, cluster: ClusterId, copies: &mut dyn Copies, is_here: impl Fn(PartitionId) -> bool) {
        self.awaited.retain_mut(|(partition, through)| {
            if !is_here(*partition) {
                return true;
            }
            let Some(replica) = copies.in_sync(cluster, *partition) else { return false };
            let through = *through.get_or_insert_with(|| replica.acknowledged_at_most());
            let has_all = requires(Rule::MarksAwaitCommits, replica.has_applied(through));
            if has_all {
                self.complete.insert(*partition);
                self.version_max = self.version_max.max(replica.version_max());
            }
            !has_all
        });
    }
}
