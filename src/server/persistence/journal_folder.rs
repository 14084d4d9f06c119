//! A node's folder for its journal.
//!
//! | file | what it is |
//! |---|---|
//! | `n1.journal.7` | one file of the journal |
//! | `n1.journal.7.aside` | set aside: never loaded, and deleted only by an operator |
//! | `n1.journal.promise` | the cluster's promise. It is deleted while the journal is behind |
//! | `n1.journal.behind` | empty; says the same to release 0.4.0 |
//!
//! A second thread syncs and deletes. Both may take long, and appends go on meanwhile.
//!
//! A volume may be mounted or swapped under a running node. So the node recognizes its files by their first bytes, not
//! by their names. It never deletes or renames a file that it doesn't recognize, and begins no new file while one is
//! there.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, Read, Seek as _, Write as _};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use jumpgate_core::journal::{DefragmentingPass, Disk, Listing};
use rustix::fs::{Advice, OFlags, fadvise, fcntl_getfl, fcntl_setfl, fstatvfs};
use tracing::warn;

use super::private_files;
use crate::runtime::{JournalAlarm, ReplayDefragmenter};

const ASIDE: &str = ".aside";
const BEHIND: &str = "behind";
const PROMISE: &str = "promise";
/// No promise file is longer.
const PROMISE_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 1 << 20;
/// The page cache is dropped in whole steps of this size, so that the next append needn't read its page from the disk.
const UNCACHED_STEP_BYTES: u64 = 1 << 20;
/// How many bytes identify a file. They include the salt in its header.
const IDENTIFYING_BYTES: usize = 64;
/// With more known files than this, those that have vanished are forgotten. Until then they are remembered, because
/// they may come back with their volume.
const KNOWN_FILES_MAX: usize = 1024;

/// The names of one node's files.
#[derive(Clone, Debug)]
pub(in crate::server) struct JournalPaths {
    pub(in crate::server) folder: PathBuf,
    /// The prefix of each file's name, such as `n1.journal.`.
    stem: String,
}

impl JournalPaths {
    pub(in crate::server) fn new(folder: PathBuf, node: &str) -> Self {
        Self { folder, stem: format!("{node}.journal.") }
    }

    pub(in crate::server) fn file(&self, suffix: impl std::fmt::Display) -> PathBuf {
        self.folder.join(format!("{}{suffix}", self.stem))
    }

    /// What follows the stem in the name of each file.
    fn suffixes(&self) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(&self.folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };
        Ok(entries
            .iter()
            .filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(&self.stem)?.to_owned()))
            .collect())
    }

    /// The numbers of the files that a start would read.
    pub(in crate::server) fn numbers(&self) -> Vec<u64> {
        self.suffixes().iter().flatten().filter_map(|suffix| parse_number(suffix)).collect()
    }

    /// Whether the folder has any file of this node.
    pub(in crate::server) fn has_files(&self) -> bool {
        self.suffixes().is_ok_and(|suffixes| !suffixes.is_empty())
    }

    /// Whether a running process holds the lock on one of the files.
    pub(in crate::server) fn are_in_use(&self) -> bool {
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        self.numbers().iter().any(|number| File::open(self.file(number)).is_ok_and(is_locked))
    }

    /// Notes that the node has kept running after its journal's last entries.
    pub(in crate::server) fn note_behind(&self) {
        let _ = fs::remove_file(self.file(PROMISE));
        // A full disk may refuse this file. In a cluster with promises, the missing promise says enough.
        let _ = private_files::create(&self.file(BEHIND));
    }

    fn first_bytes(&self, number: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.file(number))?.take(IDENTIFYING_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The files that are set aside.
    pub(in crate::server) fn aside(&self) -> Vec<PathBuf> {
        let mut numbers: Vec<u64> =
            self.suffixes().iter().flatten().filter_map(|suffix| parse_number(suffix.strip_suffix(ASIDE)?)).collect();
        numbers.sort_unstable();
        numbers.iter().map(|number| self.file(format_args!("{number}{ASIDE}"))).collect()
    }
}

/// Parses a file's number. `None` for any spelling that a node wouldn't write, such as `07`.
fn parse_number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number: &u64| number.to_string() == digits && (1..1 << 62).contains(number))
}

/// The folder, with its open files.
#[derive(Debug)]
pub(in crate::server) struct JournalFolder {
    /// For the tables that are replayed from its files.
    pub(in crate::server) defragmenter: Option<ReplayDefragmenter>,
    /// Tells the journal's thread that a sync has ended.
    pub(super) alarm: Arc<JournalAlarm>,
    paths: JournalPaths,
    /// See [`private_files::open`].
    is_trusted: bool,
    open: BTreeMap<u64, Arc<File>>,
    /// The promise file, once this process has written it.
    promise: Option<Arc<File>>,
    /// Whether that file was written after the last sync began.
    has_new_promise: bool,
    /// Whether a file was created, renamed or deleted after the last sync began. Syncing an unchanged folder would cost
    /// waiting clients another flush of the disk's cache.
    has_new_names: bool,
    /// The first bytes of each file that was there at the start, or that this process has written.
    known: BTreeMap<u64, Vec<u8>>,
    jobs: Sender<Job>,
    results: Receiver<io::Result<()>>,
    thread: JoinHandle<()>,
}

#[derive(Debug)]
enum Job {
    /// Sync the files and, if it has changed, the folder. Then send the result, and ring the alarm.
    Sync {
        files: Vec<OpenFile>,
        has_new_names: bool,
        alarm: Arc<JournalAlarm>,
    },
    SyncFolder,
    Remove(PathBuf),
}

#[derive(Debug)]
struct OpenFile {
    path: PathBuf,
    file: Arc<File>,
    /// False if it is known to have no unsynced bytes.
    may_have_changed: bool,
}

impl JournalFolder {
    /// Starts the thread that syncs and deletes, and notes the first bytes of the files that are there.
    ///
    /// # Errors
    /// If its thread can't be started.
    pub(in crate::server) fn new(paths: JournalPaths, is_trusted: bool) -> io::Result<Self> {
        let (jobs, waiting) = channel();
        let (done, results) = channel();
        let folder = paths.folder.clone();
        let thread =
            thread::Builder::new().name("journal-sync".to_owned()).spawn(move || drive(&folder, &waiting, &done))?;
        let known =
            paths.numbers().into_iter().map(|number| (number, paths.first_bytes(number).unwrap_or_default())).collect();
        Ok(Self {
            defragmenter: None,
            alarm: Arc::default(),
            paths,
            is_trusted,
            open: BTreeMap::new(),
            promise: None,
            has_new_promise: false,
            has_new_names: true,
            known,
            jobs,
            results,
            thread,
        })
    }

    /// Waits until the second thread has done all queued syncs and deletions.
    pub(in crate::server) fn finish(self) {
        drop(self.jobs);
        let _ = self.thread.join();
    }

    /// Syncs the folder without waiting for the journal's next sync, which repeats that in case it fails.
    fn sync_folder_soon(&mut self) {
        self.has_new_names = true;
        let _ = self.jobs.send(Job::SyncFolder);
    }

    /// `error` with the folder's name, and with a remedy if the disk is full.
    fn describe(&self, error: &io::Error) -> io::Error {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let remedy = if is_full { "; make room for another copy of this node's data" } else { "" };
        io::Error::new(error.kind(), format!("{}: {error}{remedy}", self.paths.folder.display()))
    }

    /// Whether the file with this number has data that this process has neither read nor written.
    fn is_foreign(&self, number: u64) -> bool {
        let known = self.known.get(&number).map_or(&[][..], Vec::as_slice);
        self.paths.first_bytes(number).is_ok_and(|found| !known.starts_with(&found))
    }
}

/// The second thread.
fn drive(folder: &Path, jobs: &Receiver<Job>, done: &Sender<io::Result<()>>) {
    let sync_folder = || private_files::sync_folder(folder);
    // A sync that fails leaves the folder to the next one.
    let mut owes_folder = false;
    for job in jobs {
        match job {
            Job::Sync { files, has_new_names, alarm } => {
                owes_folder |= has_new_names;
                let mut result = files.iter().try_for_each(sync);
                if result.is_ok() && owes_folder {
                    result = sync_folder();
                    owes_folder = result.is_err();
                }
                let _ = done.send(result);
                alarm.hurry();
            }
            Job::SyncFolder => {
                // A journal that fails comes here at each try, and one warning is enough.
                if let Err(error) = sync_folder()
                    && !std::mem::replace(&mut owes_folder, true)
                {
                    warn!("{} can't be synced, so a power cut may undo its last changes: {error}", folder.display());
                }
            }
            Job::Remove(path) => {
                if let Err(error) = fs::remove_file(&path).or_else(private_files::ignore_not_found) {
                    warn!("{} can't be deleted: {error}", path.display());
                }
            }
        }
    }
}

/// Appends, unless another program has changed the file's length. The write would then leave a hole or overwrite data,
/// and nobody would notice.
fn append(mut file: &File, bytes: &[u8]) -> io::Result<()> {
    if file.metadata()?.len() != file.stream_position()? {
        return Err(io::Error::other("another program has changed its file"));
    }
    file.write_all(bytes)
}

/// Syncs a file, and checks that its path still leads to it. Writes succeed even if the file was deleted or its volume
/// is gone.
fn sync(OpenFile { path, file, may_have_changed }: &OpenFile) -> io::Result<()> {
    let metadata = file.metadata()?;
    if *may_have_changed {
        file.sync_data()?;
        drop_page_cache(file, metadata.len());
    }
    let inode = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let is_there = fs::metadata(path).map(inode).ok() == Some(inode(metadata));
    if is_there { Ok(()) } else { Err(io::Error::other("its file was deleted or replaced")) }
}

/// Lets the kernel forget about the first `bytes` of a synced file. The page cache would otherwise keep the container
/// at its limit. There, cgroups v2 drop incoming packets, because the kernel can't reclaim memory while it receives
/// one.
fn drop_page_cache(file: &File, bytes: u64) {
    if let Some(length) = NonZeroU64::new(bytes - bytes % UNCACHED_STEP_BYTES) {
        let _ = fadvise(file, 0, Some(length), Advice::DontNeed);
    }
}

/// A file that is read once, and then leaves the page cache.
struct ReadOnce(File);

impl ReadOnce {
    /// Reads up to the end of the file system's block, past the page cache.
    fn read_directly(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let block_bytes = fstatvfs(&self.0)?.f_frsize.next_power_of_two() as usize;
        let at = self.0.stream_position()?;
        let skipped = at % block_bytes as u64;
        let mut room = vec![0; 2 * block_bytes];
        let aligned = room.as_ptr().align_offset(block_bytes);
        let block = &mut room[aligned..aligned + block_bytes];
        let flags = fcntl_getfl(&self.0)?;
        fcntl_setfl(&self.0, flags | OFlags::DIRECT)?;
        let read = self.0.read_at(block, at - skipped);
        fcntl_setfl(&self.0, flags)?;
        let count = block.get(skipped as usize..read?).unwrap_or_default().read(buffer)?;
        self.0.seek_relative(count as i64)?;
        Ok(count)
    }
}

impl Read for ReadOnce {
    /// The cache fails a whole page if one of its blocks can't be read. The blocks before that one may have synced writes.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).or_else(|error| self.read_directly(buffer).map_err(|_| error))
    }
}

impl Drop for ReadOnce {
    fn drop(&mut self) {
        drop_page_cache(&self.0, self.0.metadata().map_or(0, |metadata| metadata.len()));
    }
}

impl Disk for JournalFolder {
    fn list(&self) -> io::Result<Listing> {
        let suffixes = self.paths.suffixes()?;
        let mut promise = Vec::new();
        // A promise that can't be read is like none.
        let _ = private_files::open(&self.paths.file(PROMISE), self.is_trusted)
            .and_then(|file| file.take(PROMISE_BYTES_MAX).read_to_end(&mut promise));
        Ok(Listing {
            promise,
            numbers: suffixes.iter().filter_map(|suffix| parse_number(suffix)).collect(),
            highest: suffixes
                .iter()
                .filter_map(|suffix| parse_number(suffix.strip_suffix(ASIDE).unwrap_or(suffix)))
                .max()
                .unwrap_or(0),
            is_behind: suffixes.iter().any(|suffix| suffix == BEHIND),
        })
    }

    fn sync_file(&mut self, number: u64) -> io::Result<()> {
        File::open(self.paths.file(number))?.sync_data()?;
        private_files::sync_folder(&self.paths.folder)
    }

    fn drop_cache(&mut self, number: u64) -> io::Result<()> {
        Ok(fadvise(File::open(self.paths.file(number))?, 0, None, Advice::DontNeed)?)
    }

    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
        let file = private_files::open(&self.paths.file(number), self.is_trusted)?;
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, ReadOnce(file))))
    }

    fn maybe_defragment(&mut self, data_bytes: u64, pass: &mut DefragmentingPass<'_>) {
        if let Some(defragmenter) = &mut self.defragmenter {
            defragmenter.maybe_defragment(data_bytes, pass);
        }
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        let numbers = self.paths.numbers();
        if let Some(foreign) = numbers.iter().find(|number| self.is_foreign(**number)) {
            return Err(io::Error::other(format!(
                "{} has appeared since this node started. If the cluster has its data, restart this node. If it has begun \
                 empty because its volumes came late, kill all nodes with SIGKILL, and start them again",
                self.paths.file(foreign).display()
            )));
        }
        if self.known.len() > KNOWN_FILES_MAX {
            self.known.retain(|number, _| numbers.contains(number));
        }
        self.has_new_names = true;
        let file = private_files::create(&self.paths.file(number)).map_err(|error| self.describe(&error))?;
        // For `are_in_use`. Some file systems have no locks.
        let _ = file.try_lock();
        self.known.insert(number, Vec::new());
        self.open.insert(number, Arc::new(file));
        Ok(())
    }

    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        let known = self.known.entry(number).or_default();
        known.extend(bytes.iter().take(IDENTIFYING_BYTES - known.len()));
        append(&self.open[&number], bytes).map_err(|error| self.describe(&error))
    }

    fn close(&mut self, number: u64) {
        self.open.remove(&number);
    }

    fn begin_sync(&mut self) {
        let open =
            |path, file: &Arc<File>, may_have_changed| OpenFile { path, file: Arc::clone(file), may_have_changed };
        let mut files =
            Vec::from_iter(self.open.iter().map(|(number, file)| open(self.paths.file(number), file, true)));
        let has_new_promise = std::mem::take(&mut self.has_new_promise);
        files.extend(self.promise.iter().map(|file| open(self.paths.file(PROMISE), file, has_new_promise)));
        let has_new_names = std::mem::take(&mut self.has_new_names);
        let _ = self.jobs.send(Job::Sync { files, has_new_names, alarm: Arc::clone(&self.alarm) });
    }

    fn poll_sync(&mut self, waits: bool) -> Option<io::Result<()>> {
        let result = if waits { self.results.recv().ok() } else { self.results.try_recv().ok() };
        result.map(|result| result.map_err(|error| self.describe(&error)))
    }

    fn remove(&mut self, number: u64) {
        if !self.is_foreign(number) {
            self.has_new_names = true;
            let _ = self.jobs.send(Job::Remove(self.paths.file(number)));
        }
    }

    fn set_aside(&mut self, number: u64) {
        if self.is_foreign(number) {
            return;
        }
        let (path, aside) = (self.paths.file(number), self.paths.file(format_args!("{number}{ASIDE}")));
        self.has_new_names = true;
        match fs::rename(&path, &aside) {
            Ok(()) => warn!(
                "{} is set aside as {}: it may have data that the cluster lacks. To get at that data, see: \
                 jumpgate delete-set-aside --help",
                path.display(),
                aside.display()
            ),
            Err(error) => warn!("{} can't be set aside: move it away ({error})", path.display()),
        }
    }

    fn write_promise(&mut self, bytes: &[u8]) -> io::Result<()> {
        let path = self.paths.file(PROMISE);
        self.has_new_promise = true;
        self.has_new_names |= self.promise.is_none();
        let file = match self.promise.take() {
            Some(file) => Ok(file),
            None => File::options().write(true).open(&path).or_else(|_| private_files::replace(&path)).map(Arc::new),
        };
        let file =
            file.and_then(|file| file.write_all_at(bytes, 0).map(|()| file)).map_err(|error| self.describe(&error))?;
        self.promise = Some(file);
        Ok(())
    }

    fn remove_promise(&mut self) {
        self.promise = None;
        let _ = fs::remove_file(self.paths.file(PROMISE));
        self.sync_folder_soon();
    }

    fn set_behind(&mut self, is_behind: bool) {
        if is_behind {
            self.paths.note_behind();
        } else {
            let _ = fs::remove_file(self.paths.file(BEHIND));
        }
        self.sync_folder_soon();
    }
}
