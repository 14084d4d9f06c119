//! A simulated disk for a journal. A power cut loses, tears and reorders the writes that weren't synced. The disk can
//! also stall, fill up, refuse even empty files, become read-only, behave like a network share, and hold another node's files.
//!
//! Its syncs can fail as they do under Linux. The pages that weren't written stay in the cache, and count as clean. So they
//! can be read, and the next sync succeeds without them. They are gone when they leave the cache.

use std::collections::BTreeMap;
use std::io::{self, Cursor, ErrorKind, Read};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use jumpgate_core::journal::{self, Listing};
use jumpgate_types::base::{Instant, PartitionId, Rng};

/// What reaches the disk whole or not at all. It is small, because simulated files are.
const SECTOR_BYTES: usize = 64;

/// Files with writes that the cluster has gone on without.
#[derive(Clone, Debug)]
pub(super) struct Trace {
    pub(super) partition: PartitionId,
    /// The numbers of the files' last write, and of the last one that was lost with it.
    pub(super) writes: RangeInclusive<u64>,
    pub(super) files: Vec<u64>,
}

/// A time in which a disk writes nothing back, or only some sectors.
#[derive(Clone, Debug)]
pub(super) struct FailingSyncs {
    pub(super) until: Instant,
    pub(super) kind: SyncFailure,
    /// Whether only the files of earlier processes fail, as if the disk got room while a start reads them.
    pub(super) spares_new_files: bool,
    pub(super) rng: Rng,
}

/// What becomes of the pages that a sync has failed to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncFailure {
    /// They count as clean, and the disk has zeros in their place.
    Zeros,
    /// They count as clean, and reading them from the disk fails until a reboot.
    Unreadable,
    /// They stay dirty, so they can't be dropped from the cache.
    StayDirty,
    /// They stay dirty until the file has been read. Then their writeback fails too, and they leave the cache.
    Evicted,
}

/// One node's folder.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    files: BTreeMap<u64, File>,
    /// Files whose deletion isn't synced.
    removed: BTreeMap<u64, File>,
    is_behind: bool,
    /// The promise file: what it has, what of that lasts, and what the present sync makes last.
    promise: [Vec<u8>; 3],
    /// While it is full, it takes no new file, not even an empty one.
    pub(super) creates_nothing: bool,
    /// It takes no change at all.
    pub(super) is_read_only: bool,
    /// It gives its files another owner, as some shares do, so the node doesn't open them.
    pub(super) has_fixed_owner: bool,
    /// It can't sync a folder, so a power cut may bring back any deleted file.
    pub(super) syncs_no_folder: bool,
    /// It reports each sync as done, and makes nothing last.
    pub(super) ignores_syncs: bool,
    pub(super) failing_syncs: Option<FailingSyncs>,
    /// The files of another node that lie in this folder.
    pub(super) foreign: Option<Box<Self>>,
    /// When the present sync ends, and the sizes that it makes last.
    sync: Option<(Instant, Vec<(u64, usize)>)>,
    /// The world's time.
    pub(super) now: Instant,
    pub(super) sync_takes: Duration,
    /// How long the last sync that was begun takes.
    pub(super) last_sync_takes: Duration,
    /// No sync ends before this.
    pub(super) stalled_until: Instant,
    /// It takes no more than so many bytes until then.
    pub(super) full: Option<(usize, Instant)>,
    /// How many syncs have ended well.
    pub(super) syncs: u64,
    /// How many files were set aside.
    pub(super) set_aside: u64,
    pub(super) traces: Vec<Trace>,
    /// Whether its node has acknowledged a write that was lost later.
    pub(super) may_have_lost_writes: bool,
}

#[derive(Clone, Debug, Default)]
struct File {
    bytes: Vec<u8>,
    /// How many of them last; `None` if not even its name does.
    synced: Option<usize>,
    is_open: bool,
    is_aside: bool,
    /// What only the cache has, and no sync will write.
    failed: Vec<Range<usize>>,
    /// Where a read from the disk fails, until a reboot.
    unreadable_from: Option<usize>,
    /// Whether a writeback has failed, and no sync has reported that yet.
    has_unreported_error: bool,
}

impl File {
    /// Fails to write the first `length` bytes back: all that aren't synced, or some of their sectors.
    fn fail_writeback(&mut self, length: usize, failing: &mut FailingSyncs) {
        let from = self.synced.unwrap_or(0);
        if failing.kind == SyncFailure::StayDirty || from >= length {
            return;
        }
        let fails_one_in = [1, 1, 8][failing.rng.below(3) as usize];
        for at in (from - from % SECTOR_BYTES..length).step_by(SECTOR_BYTES) {
            if failing.rng.below(fails_one_in) == 0 {
                self.failed.push(at.max(from)..length.min(at + SECTOR_BYTES));
            }
        }
        if failing.kind == SyncFailure::Unreadable {
            self.unreadable_from = self.failed.iter().map(|failed| failed.start).chain(self.unreadable_from).min();
        }
    }

    /// Leaves what the disk has in the place of the failed pages.
    fn drop_cache(&mut self) {
        for failed in self.failed.drain(..) {
            self.bytes[failed].fill(0);
        }
    }
}

/// The end of a file that can't be read.
struct BadSector;

impl Read for BadSector {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("a sector can't be read"))
    }
}

impl Disk {
    /// The size of the files that a start would read.
    pub(super) fn bytes(&self) -> usize {
        self.files.values().filter(|file| !file.is_aside).map(|file| file.bytes.len()).sum()
    }

    /// Notes that its process has ended. What that has written stays, if only in the cache.
    pub(super) fn handle_exit(&mut self) {
        self.sync = None;
        if let Some(failing) = &mut self.failing_syncs
            && self.now < failing.until
            && !failing.spares_new_files
            && matches!(failing.kind, SyncFailure::Zeros | SyncFailure::Unreadable)
        {
            for file in self.files.values_mut().filter(|file| file.is_open) {
                file.fail_writeback(file.bytes.len(), failing);
                file.has_unreported_error = !file.failed.is_empty();
            }
        }
        self.files.values_mut().for_each(|file| file.is_open = false);
    }

    /// Any part of what wasn't synced is gone, also from the middle.
    pub(super) fn cut_power(&mut self, rng: &mut Rng) {
        self.handle_exit();
        self.files.extend(std::mem::take(&mut self.removed).into_iter().filter(|_| rng.below(2) == 0));
        let [promise, synced, _] = &mut self.promise;
        if promise != synced && rng.below(2) == 0 {
            promise.clone_from(synced)
        } else {
            synced.clone_from(promise)
        }
        self.files.retain(|_, file| file.synced.is_some() || rng.below(2) == 0);
        for file in self.files.values_mut() {
            file.drop_cache();
            file.unreadable_from = None;
            file.has_unreported_error = false;
            let File { bytes, synced, .. } = file;
            let from = synced.unwrap_or(0);
            match rng.below(4) {
                0 => bytes.truncate(from),
                1 => bytes.truncate(from + rng.below((bytes.len() - from) as u64 + 1) as usize),
                2 => {
                    let sectors = bytes.chunks_mut(SECTOR_BYTES).zip((0..).step_by(SECTOR_BYTES));
                    for (sector, at) in sectors.filter(|_| rng.below(8) == 0) {
                        sector.iter_mut().skip(from.saturating_sub(at)).for_each(|byte| *byte = 0);
                    }
                }
                _ => {}
            }
            *synced = Some(bytes.len());
        }
    }

    /// When the present sync ends; `None` without one.
    pub(super) fn sync_ends_at(&self) -> Option<Instant> {
        self.sync.as_ref().map(|(at, _)| self.stalled_until.max(*at))
    }

    /// Whether the file `number` exists, set aside or not.
    pub(super) fn has_file(&self, number: u64) -> bool {
        self.files.contains_key(&number)
    }

    /// How many of its deletions aren't synced.
    pub(super) fn deletions(&self) -> usize {
        self.removed.len()
    }

    /// The least that a power cut would leave.
    pub(super) fn synced_part(&self) -> Self {
        let synced = |file: &File| {
            let mut left = file.clone();
            left.drop_cache();
            left.bytes.truncate(file.synced?);
            Some(File { is_open: false, unreadable_from: None, has_unreported_error: false, ..left })
        };
        let files = self.files.iter().filter_map(|(number, file)| Some((*number, synced(file)?))).collect();
        let promise = &self.promise[1];
        Self { files, promise: [promise.clone(), promise.clone(), Vec::new()], ..Self::default() }
    }

    /// All that was written, as if no sync had failed.
    pub(super) fn written_part(&self) -> Self {
        let written = |file: &File| File { bytes: file.bytes.clone(), is_aside: file.is_aside, ..File::default() };
        Self { files: self.files.iter().map(|(number, file)| (*number, written(file))).collect(), ..Self::default() }
    }

    /// Changes one byte of the largest file.
    pub(super) fn damage(&mut self, rng: &mut Rng) {
        let largest = self.files.values_mut().filter(|file| !file.is_aside).max_by_key(|file| file.bytes.len());
        if let Some(File { bytes, .. }) = largest.filter(|file| !file.bytes.is_empty()) {
            let at = rng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << rng.below(8);
        }
    }

    /// The names of the files in [`Self::foreign`].
    pub(super) fn foreign_names(&self) -> Vec<String> {
        self.foreign.iter().flat_map(|it| it.files.keys()).map(|number| format!("other.journal.{number}")).collect()
    }

    /// Fails if the disk takes no change, or no new file if one `is_created`.
    fn require_writable(&self, is_created: bool) -> io::Result<()> {
        if self.is_read_only {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        let is_refused = is_created && self.creates_nothing && self.full.is_some_and(|(_, until)| self.now < until);
        if is_refused { Err(ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Fails the sync of the first `length` bytes of a file, if syncs fail at the moment.
    fn write_back(&mut self, number: u64, length: usize) -> io::Result<()> {
        let Some(failing) = self.failing_syncs.as_mut().filter(|failing| self.now < failing.until) else {
            return Ok(());
        };
        let Some(file) = self.files.get_mut(&number) else { return Ok(()) };
        if failing.spares_new_files && file.is_open {
            return Ok(());
        }
        if failing.kind != SyncFailure::Evicted {
            file.fail_writeback(length, failing);
        }
        Err(ErrorKind::StorageFull.into())
    }

    fn file(&mut self, number: u64) -> &mut File {
        self.files.get_mut(&number).expect("the journal names a file that it has")
    }
}

impl journal::Disk for Disk {
    fn list(&self) -> io::Result<Listing> {
        let numbers = self.files.iter().filter(|(_, file)| !file.is_aside).map(|(number, _)| *number).collect();
        let highest = self.files.keys().max().copied().unwrap_or(0);
        Ok(Listing { numbers, highest, is_behind: self.is_behind, promise: self.promise[0].clone() })
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        if self.has_fixed_owner {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let length = self.file(number).bytes.len();
        let has_unreported_error = std::mem::take(&mut self.file(number).has_unreported_error);
        self.write_back(number, length)?;
        if has_unreported_error {
            return Err(ErrorKind::StorageFull.into());
        }
        self.file(number).synced = Some(length);
        Ok(())
    }

    fn drop_cache(&mut self, number: u64) -> io::Result<()> {
        self.file(number).drop_cache();
        Ok(())
    }

    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
        if self.has_fixed_owner {
            return Err(ErrorKind::PermissionDenied.into());
        }
        let file = self.files.get_mut(&number).expect("the journal names a file that it has");
        let bytes = Cursor::new(file.bytes.clone());
        let source: Box<dyn Read> = match file.unreadable_from {
            Some(offset) if file.failed.is_empty() => Box::new(bytes.take(offset as u64).chain(BadSector)),
            _ => Box::new(bytes),
        };
        if let Some(failing) = &mut self.failing_syncs
            && self.now < failing.until
            && failing.kind == SyncFailure::Evicted
            && !file.is_open
        {
            file.fail_writeback(file.bytes.len(), failing);
            file.drop_cache();
        }
        Ok(source)
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        self.require_writable(true)?;
        self.removed.remove(&number);
        let replaced = self.files.insert(number, File { is_open: true, ..File::default() });
        assert!(replaced.is_none(), "the journal replaces its file {number}");
        Ok(())
    }

    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.require_writable(false)?;
        let full = self.full.filter(|(_, until)| self.now < *until);
        let room = full.map_or(usize::MAX, |(bytes_max, _)| bytes_max.saturating_sub(self.bytes()));
        let file = self.file(number);
        assert!(file.is_open, "the journal appends to its closed file {number}");
        file.bytes.extend(&bytes[..bytes.len().min(room)]);
        if bytes.len() <= room { Ok(()) } else { Err(ErrorKind::StorageFull.into()) }
    }

    fn close(&mut self, number: u64) {
        self.file(number).is_open = false;
    }

    fn begin_sync(&mut self) {
        let sizes =
            self.files.iter().filter(|(_, file)| file.is_open).map(|(number, file)| (*number, file.bytes.len()));
        self.promise[2] = self.promise[0].clone();
        self.last_sync_takes = self.sync_takes;
        let earlier = self.sync.replace((self.now + self.sync_takes, sizes.collect()));
        assert!(earlier.is_none(), "the journal begins two syncs");
    }

    fn poll_sync(&mut self, waits: bool) -> Option<io::Result<()>> {
        let (_, sizes) = self.sync.take_if(|(at, _)| waits || self.now >= self.stalled_until.max(*at))?;
        if self.now < self.stalled_until {
            return Some(Err(ErrorKind::TimedOut.into()));
        }
        let results: Vec<_> = sizes.iter().map(|(number, bytes)| self.write_back(*number, *bytes)).collect();
        if let Some(error) = results.into_iter().find_map(Result::err) {
            return Some(Err(error));
        }
        self.syncs += 1;
        if self.ignores_syncs {
            return Some(Ok(()));
        }
        self.removed.retain(|_, _| self.syncs_no_folder);
        self.promise[1] = self.promise[2].clone();
        for (number, bytes) in sizes {
            self.files.entry(number).and_modify(|file| file.synced = Some(bytes));
        }
        Some(Ok(()))
    }

    fn remove(&mut self, number: u64) {
        if !self.is_read_only {
            self.removed.extend(self.files.remove_entry(&number));
        }
    }

    fn set_aside(&mut self, number: u64) {
        if !self.is_read_only {
            self.file(number).is_aside = true;
            self.set_aside += 1;
        }
    }

    fn write_promise(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.require_writable(self.promise[0].is_empty())?;
        self.promise[0] = bytes.to_vec();
        Ok(())
    }

    fn remove_promise(&mut self) {
        if !self.is_read_only {
            self.promise = Default::default();
        }
    }

    fn set_behind(&mut self, is_behind: bool) {
        if self.require_writable(is_behind).is_ok() {
            self.is_behind = is_behind;
        }
    }
}
