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
use std::thread::{self, JoinHandle, Thread};

use jumpgate_core::journal::{DefragmentingPass, Disk, Listing};
use rustix::fs::{Advice, fadvise};
use tracing::warn;

use super::private_files;
use crate::runtime::ReplayDefragmenter;

const ASIDE: &str = ".aside";
const BEHIND: &str = "behind";
const PROMISE: &str = "promise";
/// No promise file is longer.
const PROMISE_BYTES_MAX: u64 = 4096;
const BUFFER_BYTES: usize = 1 << 20;
/// The page cache is dropped in whole steps of this size, so that the next append needn't read its page from the disk.
const UNCACHED_STEP_BYTES: u64 = 1 << 20;
/// How many bytes identify a file. They include the salt in its header.
const BEGINNING_BYTES: usize = 64;
/// With more known files than this, those that have vanished are forgotten. Until then they are remembered, because
/// they may come back with their volume.
const KNOWN_FILES_MAX: usize = 1024;

/// The names of one node's files.
#[derive(Clone, Debug)]
pub(super) struct JournalPaths {
    pub(super) folder: PathBuf,
    /// The prefix of each file's name, such as `n1.journal.`.
    stem: String,
}

impl JournalPaths {
    pub(super) fn new(folder: PathBuf, node: &str) -> Self {
        Self { folder, stem: format!("{node}.journal.") }
    }

    pub(super) fn file(&self, end: impl std::fmt::Display) -> PathBuf {
        self.folder.join(format!("{}{end}", self.stem))
    }

    /// What follows the stem in each name.
    fn ends(&self) -> io::Result<Vec<String>> {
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
    pub(super) fn numbers(&self) -> Vec<u64> {
        self.ends().iter().flatten().filter_map(|end| number(end)).collect()
    }

    /// Whether the folder has any file of this node.
    pub(super) fn has_files(&self) -> bool {
        self.ends().is_ok_and(|ends| !ends.is_empty())
    }

    /// Whether a running process holds the lock on one of the files.
    pub(super) fn are_in_use(&self) -> bool {
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        self.numbers().iter().any(|number| File::open(self.file(number)).is_ok_and(is_locked))
    }

    /// Notes that the node has kept running after its journal's last entries.
    pub(super) fn note_behind(&self) {
        let _ = fs::remove_file(self.file(PROMISE));
        // A full disk may refuse this file. From level 5 on, the missing promise says enough.
        let _ = private_files::create(&self.file(BEHIND));
    }

    fn beginning(&self, number: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.file(number))?.take(BEGINNING_BYTES as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// The files that are set aside.
    pub(super) fn aside(&self) -> Vec<PathBuf> {
        let mut numbers: Vec<u64> =
            self.ends().iter().flatten().filter_map(|end| number(end.strip_suffix(ASIDE)?)).collect();
        numbers.sort_unstable();
        numbers.iter().map(|number| self.file(format_args!("{number}{ASIDE}"))).collect()
    }
}

/// Parses a file's number. `None` for any spelling that a node wouldn't write, such as `07`.
fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number: &u64| number.to_string() == digits && (1..1 << 62).contains(number))
}

/// The folder, with its open files.
#[derive(Debug)]
pub(super) struct JournalFolder {
    /// For the tables that are replayed from its files.
    pub(super) defragmenter: Option<ReplayDefragmenter>,
    paths: JournalPaths,
    /// See [`private_files::open`].
    is_trusted: bool,
    open: BTreeMap<u64, Arc<File>>,
    /// The promise file, once this process has written it.
    promise: Option<Arc<File>>,
    /// The first bytes of each file that was there at the start, or that this process has written.
    known: BTreeMap<u64, Vec<u8>>,
    jobs: Sender<Job>,
    results: Receiver<io::Result<()>>,
    thread: JoinHandle<()>,
}

#[derive(Debug)]
enum Job {
    /// Sync these files and the folder, send the result, and wake this thread.
    Sync(Vec<(PathBuf, Arc<File>)>, Thread),
    SyncFolder,
    Remove(PathBuf),
}

impl JournalFolder {
    /// # Errors
    /// If its thread can't be started.
    pub(super) fn new(paths: JournalPaths, is_trusted: bool) -> io::Result<Self> {
        let ((jobs, waiting), (done, results), folder) = (channel(), channel(), paths.folder.clone());
        let thread =
            thread::Builder::new().name("journal-sync".to_owned()).spawn(move || drive(&folder, &waiting, &done))?;
        let known =
            paths.numbers().into_iter().map(|number| (number, paths.beginning(number).unwrap_or_default())).collect();
        Ok(Self {
            defragmenter: None,
            paths,
            is_trusted,
            open: BTreeMap::new(),
            promise: None,
            known,
            jobs,
            results,
            thread,
        })
    }

    /// Waits until the second thread has done all queued syncs and deletions.
    pub(super) fn finish(self) {
        drop(self.jobs);
        let _ = self.thread.join();
    }

    fn named(&self, error: &io::Error) -> io::Error {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let cure = if is_full { "; make room for another copy of this node's data" } else { "" };
        io::Error::new(error.kind(), format!("{}: {error}{cure}", self.paths.folder.display()))
    }

    /// Whether the file with this number has data that this process has neither read nor written.
    fn is_foreign(&self, number: u64) -> bool {
        let known = self.known.get(&number).map_or(&[][..], Vec::as_slice);
        self.paths.beginning(number).is_ok_and(|found| !known.starts_with(&found))
    }
}

fn drive(folder: &Path, jobs: &Receiver<Job>, done: &Sender<io::Result<()>>) {
    let sync_folder = || private_files::sync_folder(folder);
    for job in jobs {
        match job {
            Job::Sync(files, waiting) => {
                let _ =
                    done.send(files.iter().try_for_each(|(path, file)| sync(path, file)).and_then(|()| sync_folder()));
                waiting.unpark();
            }
            Job::SyncFolder => _ = sync_folder(),
            Job::Remove(path) => {
                if let Err(error) = fs::remove_file(&path).or_else(private_files::unless_missing) {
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
fn sync(path: &Path, file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    file.sync_data()?;
    drop_page_cache(file, metadata.len());
    let place = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let is_there = fs::metadata(path).map(place).ok() == Some(place(metadata));
    if is_there { Ok(()) } else { Err(io::Error::other("its file was deleted or replaced")) }
}

/// Lets the kernel forget about the first `bytes` of a synced file. The page cache would otherwise keep the container at its limit.
/// There, cgroups v2 drop incoming packets, because the kernel can't reclaim memory while it receives one.
fn drop_page_cache(file: &File, bytes: u64) {
    if let Some(length) = NonZeroU64::new(bytes - bytes % UNCACHED_STEP_BYTES) {
        let _ = fadvise(file, 0, Some(length), Advice::DontNeed);
    }
}

/// A file that is read once, and then leaves the page cache.
struct ReadOnce(File);

impl Read for ReadOnce {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer)
    }
}

impl Drop for ReadOnce {
    fn drop(&mut self) {
        drop_page_cache(&self.0, self.0.metadata().map_or(0, |metadata| metadata.len()));
    }
}

impl Disk for JournalFolder {
    fn list(&self) -> io::Result<Listing> {
        let ends = self.paths.ends()?;
        let mut promise = Vec::new();
        // A promise that can't be read is like none.
        let _ = private_files::open(&self.paths.file(PROMISE), self.is_trusted)
            .and_then(|file| file.take(PROMISE_BYTES_MAX).read_to_end(&mut promise));
        Ok(Listing {
            promise,
            numbers: ends.iter().filter_map(|end| number(end)).collect(),
            highest: ends.iter().filter_map(|end| number(end.strip_suffix(ASIDE).unwrap_or(end))).max().unwrap_or(0),
            is_behind: ends.iter().any(|end| end == BEHIND),
        })
    }

    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
        let file = private_files::open(&self.paths.file(number), self.is_trusted)?;
        // A disk that has become read-only still has its data.
        let _ = file.sync_data();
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
        let file = private_files::create(&self.paths.file(number)).map_err(|error| self.named(&error))?;
        // For `are_in_use`. Some file systems have no locks.
        let _ = file.try_lock();
        self.known.insert(number, Vec::new());
        self.open.insert(number, Arc::new(file));
        Ok(())
    }

    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        let known = self.known.entry(number).or_default();
        known.extend(bytes.iter().take(BEGINNING_BYTES - known.len()));
        append(&self.open[&number], bytes).map_err(|error| self.named(&error))
    }

    fn close(&mut self, number: u64) {
        self.open.remove(&number);
    }

    fn begin_sync(&mut self) {
        let files = self.open.iter().map(|(number, file)| (self.paths.file(number), Arc::clone(file)));
        let files = files.chain(self.promise.clone().map(|file| (self.paths.file(PROMISE), file)));
        let _ = self.jobs.send(Job::Sync(files.collect(), thread::current()));
    }

    fn poll_sync(&mut self, waits: bool) -> Option<io::Result<()>> {
        let result = if waits { self.results.recv().ok() } else { self.results.try_recv().ok() };
        result.map(|result| result.map_err(|error| self.named(&error)))
    }

    fn remove(&mut self, number: u64) {
        if !self.is_foreign(number) {
            let _ = self.jobs.send(Job::Remove(self.paths.file(number)));
        }
    }

    fn set_aside(&mut self, number: u64) {
        if self.is_foreign(number) {
            return;
        }
        let (path, aside) = (self.paths.file(number), self.paths.file(format_args!("{number}{ASIDE}")));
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
        let file = match self.promise.take() {
            Some(file) => Ok(file),
            None => File::options().write(true).open(&path).or_else(|_| private_files::replace(&path)).map(Arc::new),
        };
        let file =
            file.and_then(|file| file.write_all_at(bytes, 0).map(|()| file)).map_err(|error| self.named(&error))?;
        self.promise = Some(file);
        Ok(())
    }

    fn remove_promise(&mut self) {
        self.promise = None;
        let _ = fs::remove_file(self.paths.file(PROMISE));
        let _ = self.jobs.send(Job::SyncFolder);
    }

    fn set_behind(&mut self, is_behind: bool) {
        if is_behind {
            self.paths.note_behind();
        } else {
            let _ = fs::remove_file(self.paths.file(BEHIND));
        }
        let _ = self.jobs.send(Job::SyncFolder);
    }
}
