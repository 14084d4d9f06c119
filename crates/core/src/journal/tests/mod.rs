//! Tables of cases for the journal's decisions. A row has a name, an input, and the one expected result as text.
//!
//! | file | the decisions of |
//! |---|---|
//! | `load` | the loader: which copies a node takes from its files, and what it reports about them |
//! | `writer` | the writer: what is written when, which files go, and what follows a disk error |
//!
//! The files are those that release 0.4.0 wrote, in `tests/upgrades/0.4.0`: three nodes and four partitions, in two
//! runs. The run `stopped` was founded from the journals of the run `killed`, and ended with a planned stop.
//!
//! | node | partitions | `killed` | `stopped` |
//! |---|---|---|---|
//! | 1 | p1, p2, p3 | journal file 2 | journal file 3, and a kept file |
//! | 2 | p0, p2, p3 | the same | the same |
//! | 3 | p0, p1 | the same | the same |
//!
//! A byte offset in a case is the beginning of a block, unless the case's name says otherwise.

mod load;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

use jumpgate_types::base::{ClusterId, Incarnation, Instant, NodeId, PartitionId, Slot, Version};

use super::{Disk, JournalOptions, Listing, Loaded};
use crate::keep::{FileName, Folder, KeptError, Storage};
use crate::replica::KeptCopy;

/// The name of the recorded cluster.
const NAME: &str = "released";
/// The time at which a test loads files: some seconds after the last recorded file was written.
const NOW: Instant = Instant(1_000_000_000_000);
const UNIX_MS: u64 = 1_798_656_700_000;

/// Compares each case's result with the expected one, and fails with the names of all cases that differ.
#[track_caller]
pub(crate) fn check<I>(cases: impl IntoIterator<Item = (&'static str, I, &'static str)>, decide: impl Fn(I) -> String) {
    let mut failures = String::new();
    for (name, input, expected) in cases {
        let found = decide(input);
        if found != expected {
            failures += &format!("\n{name}\n  expected: {expected}\n     found: {found}");
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

/// The parts with `separator` between them; `none` if there are no parts.
pub(crate) fn list(parts: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().map(|part| part.to_string()).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(separator) }
}

/// The recorded run that had this cluster id.
pub(crate) fn run_name(cluster: ClusterId) -> &'static str {
    match cluster.0 >> 108 {
        0x7e804 => "killed",
        0x6f553 => "stopped",
        _ => "other",
    }
}

fn recorded(name: &str) -> Vec<u8> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/upgrades/0.4.0");
    std::fs::read(folder.join(name)).expect("the file is in the repository")
}

/// All files of one node.
#[derive(Debug, Default)]
pub(crate) struct NodeFiles {
    disk: MemoryDisk,
    kept: KeptFolder,
    /// The journal that loads these files never gets to scan a table.
    never_scans: bool,
}

/// A folder without files.
pub(crate) fn empty() -> NodeFiles {
    NodeFiles::default()
}

/// The journal of `node` after all nodes were killed.
pub(crate) fn killed(node: u8) -> NodeFiles {
    empty().with_journal(2, recorded(&format!("killed/n{node}.journal.2")))
}

/// The journal and the kept file of `node` after the planned stop.
pub(crate) fn stopped(node: u8) -> NodeFiles {
    let mut files = empty().with_journal(3, recorded(&format!("stopped/n{node}.journal.3")));
    files.kept.files.insert(FileName::Kept, recorded(&format!("stopped/n{node}.kept")));
    files
}

/// The journals of both runs, without the kept file.
pub(crate) fn both_journals(node: u8) -> NodeFiles {
    killed(node).and(stopped(node)).without_kept()
}

impl NodeFiles {
    fn with_journal(mut self, number: u64, bytes: Vec<u8>) -> Self {
        self.disk.files.insert(number, bytes);
        self
    }

    pub(crate) fn and(mut self, other: Self) -> Self {
        self.disk.files.extend(other.disk.files);
        self.kept.files.extend(other.kept.files);
        self
    }

    pub(crate) fn without_kept(self) -> Self {
        Self { kept: KeptFolder::default(), ..self }
    }

    pub(crate) fn without_journal(self) -> Self {
        Self { disk: MemoryDisk::default(), ..self }
    }

    /// Cuts the journal file `number` off at `length`.
    pub(crate) fn cut(mut self, number: u64, length: usize) -> Self {
        self.disk.files.get_mut(&number).expect("the file is there").truncate(length);
        self
    }

    /// Changes a bit in the journal file `number`.
    pub(crate) fn damaged(mut self, number: u64, offset: usize) -> Self {
        self.disk.files.get_mut(&number).expect("the file is there")[offset] ^= 0x10;
        self
    }

    /// The disk has only `length` bytes of the journal file `number`, and the cache has all.
    fn cached_beyond(mut self, number: u64, length: usize) -> Self {
        self.disk.written_lengths.insert(number, length);
        self
    }

    /// After the first pass, reading the journal file `number` fails at `offset`.
    fn decaying(mut self, number: u64, offset: usize) -> Self {
        self.disk.bad_offsets.insert(number, offset);
        self
    }

    fn with_fault(mut self, fault: DiskFault) -> Self {
        self.disk.fault = Some(fault);
        self
    }

    /// Cuts the last byte off the kept file.
    pub(crate) fn kept_cut(mut self) -> Self {
        self.kept.files.values_mut().for_each(|bytes| _ = bytes.pop());
        self
    }

    /// Renames the kept file, as a founding does.
    pub(crate) fn kept_used(mut self) -> Self {
        let bytes = self.kept.files.remove(&FileName::Kept).expect("the file is there");
        self.kept.files.insert(FileName::Used, bytes);
        self
    }

    /// Adds the `.behind` file.
    pub(crate) fn behind(mut self) -> Self {
        self.disk.is_behind = true;
        self
    }

    /// The files after a process has loaded them, and was killed before it found a cluster.
    pub(crate) fn restarted(mut self) -> Self {
        self.load();
        self
    }

    /// Starts a process with a journal.
    pub(crate) fn load(&mut self) -> Loaded {
        self.load_as(NAME)
    }

    fn load_as(&mut self, cluster_name: &str) -> Loaded {
        let options = self.options(cluster_name);
        self.kept.given.clear();
        super::load(&mut self.kept, &mut self.disk, options, NOW, UNIX_MS)
    }

    fn options(&self, cluster_name: &str) -> JournalOptions {
        JournalOptions {
            cluster_name: cluster_name.to_owned(),
            me: NodeId::new(Slot(0), Incarnation(1)),
            version: Version::ZERO,
            shards: 1,
            slack_bytes: 1 << 20,
            scans_per_step: if self.never_scans { 0 } else { 16 },
        }
    }

    /// Starts a process without a journal.
    pub(crate) fn load_kept(&mut self) -> Folder {
        Folder::load(&mut self.kept, NAME, NOW, UNIX_MS).0
    }
}

/// Kept files in memory, and the copies that the shards were given.
#[derive(Debug, Default)]
struct KeptFolder {
    files: BTreeMap<FileName, Vec<u8>>,
    given: BTreeMap<PartitionId, KeptCopy>,
}

impl Storage for KeptFolder {
    fn names(&self) -> Vec<FileName> {
        self.files.keys().copied().collect()
    }

    fn rename_unfinished(&mut self, _: FileName) {}

    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError> {
        let bytes = self.files.get(&name).ok_or_else(|| io::Error::from(ErrorKind::NotFound))?;
        Ok(Box::new(Cursor::new(bytes.clone())))
    }

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.given.insert(partition, copy);
    }

    fn drop_given(&mut self) {
        self.given.clear();
    }
}

/// How a [`MemoryDisk`] misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiskFault {
    Unreadable,
    Full,
    SyncsFail,
    SyncsHang,
}

/// Journal files in memory.
#[derive(Debug, Default)]
struct MemoryDisk {
    files: BTreeMap<u64, Vec<u8>>,
    aside: BTreeSet<u64>,
    is_behind: bool,
    promise: Vec<u8>,
    fault: Option<DiskFault>,
    /// How often the journal has tried to create a file.
    creations: usize,
    /// What is left of these files once they leave the cache.
    written_lengths: BTreeMap<u64, usize>,
    /// Where reading these files fails once they are among the `opened` ones.
    bad_offsets: BTreeMap<u64, usize>,
    opened: BTreeSet<u64>,
}

/// A sector that can't be read.
struct BadSector;

impl Read for BadSector {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("a bad sector"))
    }
}

impl MemoryDisk {
    fn fail_if(&self, fault: DiskFault, kind: ErrorKind) -> io::Result<()> {
        if self.fault == Some(fault) { Err(io::Error::new(kind, format!("{fault:?}"))) } else { Ok(()) }
    }

    /// The files by the ends of their names.
    fn describe(&self) -> String {
        let aside = self.aside.iter().map(|number| format!("{number}.aside"));
        let behind = self.is_behind.then(|| "behind".to_owned());
        list(aside.chain(self.files.keys().map(u64::to_string)).chain(behind), " ")
    }
}

impl Disk for MemoryDisk {
    fn list(&self) -> io::Result<Listing> {
        self.fail_if(DiskFault::Unreadable, ErrorKind::PermissionDenied)?;
        let highest = self.files.keys().chain(&self.aside).copied().max().unwrap_or(0);
        let (numbers, promise) = (self.files.keys().copied().collect(), self.promise.clone());
        Ok(Listing { numbers, highest, is_behind: self.is_behind, promise })
    }

    fn sync_file(&mut self, _: u64) -> io::Result<()> {
        self.fail_if(DiskFault::SyncsFail, ErrorKind::Other)
    }

    fn drop_cache(&mut self, number: u64) -> io::Result<()> {
        if let Some(length) = self.written_lengths.remove(&number) {
            self.files.get_mut(&number).expect("the file is there").truncate(length);
        }
        Ok(())
    }

    fn open(&mut self, number: u64) -> io::Result<Box<dyn Read>> {
        let bytes = Cursor::new(self.files[&number].clone());
        let is_first_pass = self.opened.insert(number);
        Ok(match self.bad_offsets.get(&number) {
            Some(offset) if !is_first_pass => Box::new(bytes.take(*offset as u64).chain(BadSector)),
            _ => Box::new(bytes),
        })
    }

    fn create(&mut self, number: u64) -> io::Result<()> {
        self.creations += 1;
        self.fail_if(DiskFault::Full, ErrorKind::StorageFull)?;
        assert!(self.files.insert(number, Vec::new()).is_none(), "file {number} is overwritten");
        Ok(())
    }

    fn append(&mut self, number: u64, bytes: &[u8]) -> io::Result<()> {
        self.fail_if(DiskFault::Full, ErrorKind::StorageFull)?;
        self.files.get_mut(&number).expect("the file was created").extend(bytes);
        Ok(())
    }

    fn close(&mut self, _: u64) {}

    fn begin_sync(&mut self) {}

    fn poll_sync(&mut self, _: bool) -> Option<io::Result<()>> {
        (self.fault != Some(DiskFault::SyncsHang)).then(|| self.fail_if(DiskFault::SyncsFail, ErrorKind::Other))
    }

    fn remove(&mut self, number: u64) {
        self.files.remove(&number);
    }

    fn set_aside(&mut self, number: u64) {
        self.files.remove(&number);
        self.aside.insert(number);
    }

    fn write_promise(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.promise = bytes.to_vec();
        Ok(())
    }

    fn remove_promise(&mut self) {
        self.promise.clear();
    }

    fn set_behind(&mut self, is_behind: bool) {
        self.is_behind = is_behind;
    }
}
