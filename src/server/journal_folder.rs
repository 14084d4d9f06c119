//! A node's folder for its journal.
//!
//! | file | what it is |
//! |---|---|
//! | `n1.journal.7` | one file of the journal |
//! | `n1.journal.7.aside` | set aside: never loaded, and deleted only by an operator |
//! | `n1.journal.behind` | empty; the node has run on while it couldn't write |
//!
//! A second thread syncs and deletes. Both may take long, and appends go on meanwhile.
//!
//! A volume may be mounted or swapped under a running node. So the node recognizes its files by their first bytes, not
//! by their names. It never deletes or renames a file that it doesn't recognize, and begins no new file while one is
//! there.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, Read, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle, Thread};

use jumpgate_core::journal::{Disk, Listing};
use tracing::warn;

use super::private_files;

const ASIDE: &str = ".aside";
const BEHIND: &str = "behind";
const BUFFER_BYTES: usize = 1 << 20;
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

    /// Whether a running process holds the lock on one of the files.
    pub(super) fn are_in_use(&self) -> bool {
        let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
        self.numbers().iter().any(|number| File::open(self.file(number)).is_ok_and(is_locked))
    }

    /// Creates the `.behind` file, which says that the node has kept running after its journal's last entries.
    pub(super) fn note_behind(&self) {
        // The error is dropped. A later start then can't know that the journal is behind.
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
    paths: JournalPaths,
    open: BTreeMap<u64, Arc<File>>,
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
    pub(super) fn new(paths: JournalPaths) -> io::Result<Self> {
        let ((jobs, waiting), (done, results), folder) = (channel(), channel(), paths.folder.clone());
        let thread =
            thread::Builder::new().name("journal-sync".to_owned()).spawn(move || drive(&folder, &waiting, &done))?;
        let known =
            paths.numbers().into_iter().map(|number| (number, paths.beginning(number).unwrap_or_default())).collect();
        Ok(Self { paths, open: BTreeMap::new(), known, jobs, results, thread })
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
    let sync_folder = || File::open(folder)?.sync_all();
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
    file.sync_data()?;
    let place = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let is_there = fs::metadata(path).map(place).ok() == Some(place(file.metadata()?));
    if is_there { Ok(()) } else { Err(io::Error::other("its file was deleted or replaced")) }
}

impl Disk for JournalFolder {
    fn list(&self) -> io::Result<Listing> {
        let ends = self.paths.ends()?;
        Ok(Listing {
            numbers: ends.iter().filter_map(|end| number(end)).collect(),
            highest: ends.iter().filter_map(|end| number(end.strip_suffix(ASIDE).unwrap_or(end))).max().unwrap_or(0),
            is_behind: ends.iter().any(|end| end == BEHIND),
        })
    }

    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
        let file = private_files::open(&self.paths.file(number))?;
        // A disk that has become read-only still has its data.
        let _ = file.sync_data();
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, file)))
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
                "{} is set aside as {}: the cluster may lack some of its data. If you don't need it: jumpgate delete-set-aside, \
                 at this node",
                path.display(),
                aside.display()
            ),
            Err(error) => warn!("{} can't be set aside: move it away ({error})", path.display()),
        }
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
