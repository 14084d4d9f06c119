//! Loads, writes, renames and deletes a node's kept files. The control core gives the orders, and `jumpgate_core::keep`
//! names the files.
//!
//! A file is written as `n1.kept.part`, and renamed when it is complete. No rename replaces another file.
//!
//! A node may have a second folder, for a file that the disk doesn't take. The core sees the files of both as one
//! folder, and a rename leaves a file in the folder where it is.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufReader, BufWriter, Read, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount};
use jumpgate_core::journal::Survivor;
use jumpgate_core::keep::{FileName, Folder, KeptData, KeptError, Offer, Reader, Storage, Writer};
use jumpgate_core::node::message::SetAside;
use jumpgate_core::replica::KeptCopy;
use jumpgate_gateway::service::Core as _;
use jumpgate_types::api::{AdminReport, Error};
use jumpgate_types::base::{PartitionId, Slot};
use tracing::{error, info, warn};

use super::foreign_files::ForeignFiles;
use super::free_space::{self, Space};
use super::journal::Journaler;
use super::kept_folder::{self, folder_of, with_suffix};
use crate::server::ServerError;

use super::private_files::{self, ignore_not_found};
use crate::config::Config;
use crate::runtime::{ControlInput, Engine, unix_ms};

/// The buffer size for reading and writing the file.
const BUFFER_BYTES: usize = 1 << 20;
/// The room that a journal may need beyond its copies of the data.
pub(in crate::server) const JOURNAL_SLACK_BYTES: u64 = 32 << 20;

/// The suffix of an empty file that exists while a process without a journal runs. If a start finds it, the last
/// process was killed.
const RUNNING: &str = ".running";
/// The suffix of a file that is being written.
const PART: &str = ".part";

/// One node's data on disk: its kept files, and its journal if it has one.
#[derive(Debug)]
pub(in crate::server) struct NodeFiles {
    /// The node's name.
    node: String,
    /// The cluster's name.
    cluster: String,
    /// The usual path of the kept file.
    file: PathBuf,
    /// See [`kept_folder::fallback_file`].
    fallback: Option<PathBuf>,
    journaler: Option<Journaler>,
    foreign: ForeignFiles,
    /// Whether the cluster has no other node.
    is_alone: bool,
    /// See [`private_files::open`].
    is_trusted: bool,
    /// The most memory that the node's tables may take.
    memory_bytes_max: u64,
    /// The file is being written, or will be tried again.
    is_writing: AtomicBool,
    /// The file could not be marked as used.
    is_unmarked: AtomicBool,
}

impl NodeFiles {
    /// The files of the node in `slot`, whose tables may take `memory_bytes_max`; `None` if neither `[cluster] keep`
    /// nor `journal` is set.
    ///
    /// # Errors
    /// If a folder can't be used, or another process writes this node's journal.
    pub(in crate::server) fn of(
        config: &Config,
        slot: Slot,
        memory_bytes_max: u64,
    ) -> Result<Option<Arc<Self>>, ServerError> {
        let Some(file) = kept_folder::kept_file(config, slot) else { return Ok(None) };
        let fallback = kept_folder::fallback_file(config, slot);
        let files = Self { fallback, ..Self::new(config, slot, file, memory_bytes_max) };
        if let Some(Journaler { paths, .. }) = &files.journaler
            && paths.are_in_use()
        {
            return Err(ServerError::Refused(format!(
                "[cluster] journal: another process runs as {} with its journal in {}. Stop it, or choose another folder",
                files.node,
                paths.folder.display()
            )));
        }
        files.journaler.as_ref().map_or(Ok(()), Journaler::require_folder)?;
        if config.cluster.keep.is_some()
            && let Some(configured) = config.kept_file(slot)
        {
            match files.require_folder(files.folder()) {
                // Nothing shows whether this is the node's first start, and an upgrade must not keep a node from
                // starting.
                Ok(()) => files.require_private_files(files.folder()).unwrap_or_else(|refusal| error!("{refusal}")),
                Err(refusal) if files.fallback.is_some() => warn!("{refusal}"),
                Err(refusal) => return Err(refusal),
            }
            kept_folder::move_earlier_files(config, slot).map_err(|error| refusal(&error, folder_of(&configured)))?;
        }
        Ok(Some(Arc::new(files)))
    }

    /// Checks the folder of the node in `slot`, and the beginning of the file that a start would read. Changes nothing.
    ///
    /// # Errors
    /// If the folder or the file can't be used.
    pub(in crate::server) fn check(config: &Config, slot: Slot, memory_bytes_max: u64) -> Result<(), ServerError> {
        Journaler::of(config, slot).as_ref().map_or(Ok(()), Journaler::check)?;
        let mut paths = Vec::from_iter(config.kept_file(slot).into_iter().chain(kept_folder::kept_file(config, slot)));
        paths.dedup();
        paths.into_iter().try_for_each(|file| Self::check_file(config, slot, file, memory_bytes_max))
    }

    fn check_file(config: &Config, slot: Slot, file: PathBuf, memory_bytes_max: u64) -> Result<(), ServerError> {
        let is_written = kept_folder::kept_file(config, slot).as_ref() == Some(&file);
        let files = Self::new(config, slot, file, memory_bytes_max);
        // Probe the nearest existing folder: one that the check created might belong to the wrong user. The probe gets
        // a name of its own, because a running node may be using the usual one.
        let existing = files.folder().ancestors().find(|folder| fs::symlink_metadata(folder).is_ok());
        let stand_in = existing.unwrap_or(Path::new(".")).join(format!("check-{}", std::process::id()));
        // A folder that is only read needs no room.
        let stand_in = Self::new(config, slot, stand_in, if is_written { memory_bytes_max } else { 0 });
        stand_in.require_folder(files.folder()).and_then(|()| stand_in.require_private_files(files.folder()))?;
        let Some(name) = files.names().into_iter().find(|name| !name.is_aside()) else { return Ok(()) };
        files.open(name).and_then(|source| Reader::begin(source, &files.cluster)).map(drop).map_err(|error| {
            ServerError::Refused(format!("[cluster] keep: {} can't be used: {error}", files.path(name).display()))
        })
    }

    fn new(config: &Config, slot: Slot, file: PathBuf, memory_bytes_max: u64) -> Self {
        Self {
            node: config.nodes[slot.index()].id.clone(),
            cluster: config.cluster.name.clone(),
            file,
            fallback: None,
            journaler: Journaler::of(config, slot),
            foreign: ForeignFiles::of(config, slot),
            is_alone: config.nodes.len() == 1,
            is_trusted: config.cluster.trust_folders,
            memory_bytes_max,
            is_writing: AtomicBool::new(false),
            is_unmarked: AtomicBool::new(false),
        }
    }

    /// Refuses a folder in which no file can be created, and warns of a small one. The error names the path
    /// `configured`.
    fn require_folder(&self, configured: &Path) -> Result<(), ServerError> {
        probe(&self.file, |_| Ok(())).map_err(|error| refusal(&error, configured))?;
        if let Some(shortage) = Space::of(self.folder()).shortage(self.memory_bytes_max) {
            warn!(
                "[cluster] keep: {} may not be able to keep all of its data when all nodes are stopped: {shortage}",
                self.node
            );
        }
        Ok(())
    }

    /// Refuses a folder whose files the next start would refuse.
    fn require_private_files(&self, configured: &Path) -> Result<(), ServerError> {
        probe(&self.file, |file| private_files::require_private(file, self.is_trusted))
            .map_err(|error| refusal(&error, configured))
    }

    fn folder(&self) -> &Path {
        folder_of(&self.file)
    }

    /// The paths at which a kept file may be written, the preferred one first.
    fn locations(&self) -> impl Iterator<Item = &PathBuf> {
        std::iter::once(&self.file).chain(&self.fallback)
    }

    /// The location that has a file with this `suffix`, or else the usual one. If both have one, the fallback's is
    /// newer.
    fn location_of(&self, suffix: &str) -> &Path {
        self.fallback.as_ref().filter(|fallback| with_suffix(fallback, suffix).exists()).unwrap_or(&self.file)
    }

    fn path(&self, name: FileName) -> PathBuf {
        with_suffix(self.location_of(&name.suffix()), &name.suffix())
    }

    fn names(&self) -> Vec<FileName> {
        let stem = self.file.file_name().unwrap_or_default().to_string_lossy();
        let entries = self.locations().flat_map(|location| fs::read_dir(folder_of(location))).flatten().flatten();
        let listed =
            entries.filter_map(|entry| FileName::from_suffix(entry.file_name().to_str()?.strip_prefix(&*stem)?));
        // `Kept` and `Used` must be found even if the folder can't be listed. After any error but "not found" they
        // count as present, and then as unusable.
        let may_exist = |name: &FileName| match fs::symlink_metadata(self.path(*name)) {
            Ok(_) => true,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        let mut names: Vec<FileName> = listed.filter(|name| name.is_aside()).collect();
        names.extend([FileName::Kept, FileName::Used].into_iter().filter(may_exist));
        names.sort_unstable();
        names.dedup();
        names
    }

    // ---- the start ---------------------------------------------------------------------------------------------

    /// Loads the journal, and the newest file or the copies of a `survivor`, into the shards of `engine`. Returns what
    /// to tell the control core.
    ///
    /// # Errors
    /// If the journal's threads can't be started.
    pub(in crate::server) fn load(&self, engine: &Arc<Engine>, survivor: Option<Survivor>) -> io::Result<ControlInput> {
        let file = self.path(FileName::Kept);
        let bytes = file.metadata().map_or(0, |metadata| metadata.len());
        if let Some(shortage) = free_space::shortage_of_loading(folder_of(&file), bytes) {
            warn!(
                "[cluster] keep: the kernel may kill this node while it loads {}: {shortage}. The file stays. Start the \
                 node in a new container, or with more memory",
                file.display()
            );
        }
        let begun = Instant::now();
        let mut loading = Loading { files: self, engine };
        let Some(journaler) = &self.journaler else {
            let (mut folder, error) = Folder::load(&mut loading, &self.cluster, engine.now(), unix_ms());
            self.log_loaded(&folder, error, begun);
            self.look_for_foreign_files(&mut folder);
            return Ok(ControlInput::Folder(Box::new(folder)));
        };
        let (mut loaded, error) = journaler.load(&mut loading, survivor, engine)?;
        self.log_loaded(&loaded.folder, error, begun);
        self.look_for_foreign_files(&mut loaded.folder);
        Ok(ControlInput::Files(Box::new(loaded)))
    }

    fn look_for_foreign_files(&self, folder: &mut Folder) {
        if folder.report.data != KeptData::Nothing {
            return;
        }
        folder.note_foreign(self.foreign.find());
        if !folder.foreign.is_empty() {
            warn!(
                "{} has no files of its own, but has found {}. If nodes were renamed or their folders swapped, stop all nodes, \
                 and undo that or rename the files. Until then no empty cluster is founded",
                self.node,
                folder.foreign.join(", ")
            );
        }
    }

    fn log_loaded(&self, folder: &Folder, error: Option<KeptError>, begun: Instant) {
        let path = self.path(folder.read.unwrap_or(FileName::Kept));
        if let Some(error) = error {
            error!("[cluster] keep: {} can't be used: {error}", path.display());
        } else if let Some(offer) = folder.read.and(folder.report.offer()) {
            info!(
                "{} has kept copies of {} partitions, written {} ago and read within {:.1?}",
                self.node,
                offer.copies.iter().flatten().count(),
                humantime::format_duration(Duration::from_secs(folder.age.as_secs())),
                begun.elapsed()
            );
        }
        if folder.report.is_outdated() && self.journaler.is_none() {
            warn!("{} is from before the last start: what was written since isn't in it", path.display());
        }
    }

    /// Notes that a process without a journal runs, until [`Self::close`]. If an earlier process may have been killed,
    /// returns a sentence for the warning that the next cluster is empty.
    pub(in crate::server) fn note_start(&self) -> Option<&'static str> {
        let marker = with_suffix(&self.file, RUNNING);
        let was_killed = fs::remove_file(&marker).is_ok();
        let Some(Journaler { paths, .. }) = &self.journaler else {
            let _ = private_files::create(&marker);
            return if was_killed { Some("With `[cluster] journal` it would have continued") } else { None };
        };
        let has_files = !paths.numbers().is_empty();
        if was_killed && has_files {
            paths.note_behind();
        }
        if was_killed || has_files { Some("The journal has none of it") } else { None }
    }

    /// Opens a file that only this user can have written.
    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError> {
        let file = private_files::open(&self.path(name), self.is_trusted)?;
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, file)))
    }

    // ---- renaming and deleting ---------------------------------------------------------------------------------

    /// Marks the file as used. Returns whether it could.
    pub(in crate::server) fn mark_used(&self) -> bool {
        let renamed =
            self.set_aside_if_present(FileName::Used).and_then(|()| self.rename(FileName::Kept, FileName::Used));
        // A file that has vanished is no error: no start will read it, and this process may have the only copy of its
        // data, so it must not end.
        let marked = renamed.or_else(ignore_not_found);
        if let Err(error) = &marked {
            error!("[cluster] keep: {} can't be renamed: {error}", self.path(FileName::Kept).display());
            self.is_unmarked.store(true, Ordering::Relaxed);
        }
        marked.is_ok()
    }

    /// Whether [`Self::mark_used`] has failed.
    pub(in crate::server) fn is_unmarked(&self) -> bool {
        self.is_unmarked.load(Ordering::Relaxed)
    }

    /// Sets a file aside for this reason.
    pub(in crate::server) fn set_aside(&self, name: FileName, why: &str) {
        if let Err(error) = self.try_set_aside(name, why) {
            error!("{} can't be set aside: move it away ({error})", self.path(name).display());
        }
    }

    fn try_set_aside(&self, name: FileName, why: &str) -> io::Result<()> {
        let path = self.path(name);
        let aside = name.aside(&self.names());
        self.rename(name, aside)?;
        warn!(
            "{} is set aside as {}: {why}. If you don't need its data: jumpgate delete-set-aside, at this node",
            path.display(),
            self.path(aside).display()
        );
        Ok(())
    }

    /// Sets aside a file of this name that the core doesn't know, for example one that an operator has put there.
    fn set_aside_if_present(&self, name: FileName) -> io::Result<()> {
        if self.names().contains(&name) { self.try_set_aside(name, "another file needs its name") } else { Ok(()) }
    }

    fn rename(&self, from: FileName, to: FileName) -> io::Result<()> {
        let location = self.location_of(&from.suffix());
        fs::rename(with_suffix(location, &from.suffix()), with_suffix(location, &to.suffix()))?;
        // The rename must survive a power cut, but the caller can't wait for the disk.
        let folder = folder_of(location).to_owned();
        std::thread::spawn(move || {
            if let Err(error) = private_files::sync_folder(&folder) {
                error!("{} can't be synced, so a power cut may undo a rename there: {error}", folder.display());
            }
        });
        Ok(())
    }

    /// Deletes a file whose data is on enough nodes.
    pub(in crate::server) fn delete(&self, name: FileName) {
        let path = self.path(name);
        match fs::remove_file(&path) {
            Ok(()) => info!("{} is deleted: enough nodes have its data", path.display()),
            Err(error) => warn!("{} can't be deleted: {error}", path.display()),
        }
    }

    /// The files that are set aside.
    fn aside(&self) -> Vec<(PathBuf, fs::Metadata)> {
        let paths = self.names().into_iter().filter(|name| name.is_aside()).map(|name| self.path(name));
        let paths = paths.chain(self.journaler.iter().flat_map(|journaler| journaler.paths.aside()));
        paths.filter_map(|path| fs::symlink_metadata(&path).ok().map(|metadata| (path, metadata))).collect()
    }

    /// Measures the files that are set aside, at a node whose tables take `table_bytes`. With `may_warn`, it warns if
    /// they leave no room for the next kept file.
    pub(in crate::server) fn measure_set_aside(&self, table_bytes: u64, may_warn: bool) -> SetAside {
        let sizes: Vec<u64> = self.aside().iter().map(|(_, metadata)| metadata.len()).collect();
        let bytes = sizes.iter().sum();
        let shortage = if sizes.is_empty() {
            None
        } else {
            Space::of(self.folder()).shortage_beside(bytes, table_bytes, self.memory_bytes_max)
        };
        if may_warn && let Some(shortage) = &shortage {
            warn!(
                "[cluster] keep: files that {} has set aside take {}, and leave no room for the next stop: {shortage}. Move \
                 them away, or delete them: jumpgate delete-set-aside, at this node",
                self.node,
                HumanBytes(bytes)
            );
        }
        SetAside { files: sizes.len() as u32, bytes, leave_no_room: shortage.is_some() }
    }

    /// Deletes the files that are set aside, for an operator, or only names them.
    pub(in crate::server) fn delete_set_aside(&self, dry_run: bool) -> Result<AdminReport, Error> {
        let mut steps = Vec::new();
        for (path, metadata) in self.aside() {
            let age = metadata.modified().ok().and_then(|at| at.elapsed().ok()).unwrap_or_default();
            let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
            let file = format!("{} ({}, written {age} ago)", path.display(), HumanBytes(metadata.len()));
            if !dry_run {
                fs::remove_file(&path).map_err(|error| Error::Conflict(format!("{file} can't be deleted: {error}")))?;
                info!("{file} is deleted by order of an operator");
            }
            steps.push(format!("{} deletes {file}; data that only this file has is lost", self.node));
        }
        if steps.is_empty() {
            steps.push(format!("{} has set no file aside: there is nothing to do", self.node));
        }
        Ok(AdminReport { steps, recovered: None })
    }

    // ---- the end -----------------------------------------------------------------------------------------------

    /// Writes the last changes to the journal. Returns whether there is one, and it has all that the node has
    /// committed.
    pub(in crate::server) fn close_journal(&self) -> bool {
        self.journaler.as_ref().is_some_and(Journaler::close)
    }

    /// Closes the journal, and notes that the process wasn't killed.
    pub(in crate::server) fn close(&self) {
        self.close_journal();
        let _ = fs::remove_file(with_suffix(&self.file, RUNNING));
    }

    /// Whether a file of `bytes` would take the room that the next process needs, at a node whose journal can stand in
    /// for it.
    pub(in crate::server) fn would_crowd_out_journal(&self, bytes: u64) -> bool {
        let is_beside_journal =
            self.journaler.as_ref().is_some_and(|journaler| journaler.paths.folder == self.folder());
        // The next start writes a new journal before it deletes the old one and this file, and may save meanwhile.
        let is_short = Space::of(self.folder()).free.is_some_and(|free| free < 3 * bytes + JOURNAL_SLACK_BYTES);
        self.is_alone && is_beside_journal && is_short
    }

    /// Whether a file of `bytes` can be written. Logs why not.
    pub(in crate::server) fn has_room(&self, bytes: u64) -> bool {
        self.locations().any(|location| {
            let reserved = probe(location, |file| self.reserve(file, location, bytes));
            reserved
                .inspect_err(|error| error!("[cluster] keep: {} can't be written: {error}", location.display()))
                .is_ok()
        })
    }

    /// Makes room for `bytes` in the new `file` at `location`.
    fn reserve(&self, file: &fs::File, location: &Path, bytes: u64) -> io::Result<()> {
        // The node's limit for data leaves no memory for the fallback. If the kernel killed the node for it, the data
        // would be lost, while a node that waits still has it.
        if location != self.file
            && let Some(shortage) = Space::of(folder_of(location)).shortage_of_memory(bytes)
        {
            return Err(io::Error::other(shortage));
        }
        free_space::reserve(file, folder_of(location), bytes)
    }

    /// Writes the file of an ended `engine`. Returns whether it is complete. After a failure, the caller may try again
    /// if [`Unwritten::can_retry`].
    pub(in crate::server) fn write(&self, engine: &Engine, data: &mut Unwritten) -> bool {
        self.is_writing.store(true, Ordering::Relaxed);
        let mut is_written = false;
        for location in self.locations() {
            if is_written || data.has_freed {
                break;
            }
            is_written = self.write_at(location, engine, data);
        }
        self.is_writing.store(!is_written, Ordering::Relaxed);
        is_written
    }

    fn write_at(&self, location: &Path, engine: &Engine, data: &mut Unwritten) -> bool {
        let begun = Instant::now();
        match self.try_write(location, engine, data) {
            Ok((keys, bytes)) => {
                info!(
                    "{} keeps {} keys in {} ({}), written within {:.1?}: the cluster continues with them at its next start",
                    self.node,
                    HumanCount(keys),
                    location.display(),
                    HumanBytes(bytes),
                    begun.elapsed()
                );
                if location != self.file {
                    warn!(
                        "{} is in memory, because the disk takes no file: don't reboot this machine",
                        location.display()
                    );
                }
                true
            }
            Err(error) => {
                let _ = fs::remove_file(with_suffix(location, PART));
                let earlier = data.errors.insert(location.to_owned(), error.kind());
                if earlier != Some(error.kind()) {
                    error!("[cluster] keep: {} can't be written: {error}", location.display());
                }
                false
            }
        }
    }

    /// Warns if the file is being written, for a node that is about to end at once. Returns whether it warned.
    pub(in crate::server) fn warn_if_writing(&self) -> bool {
        let is_writing = self.is_writing.load(Ordering::Relaxed);
        if is_writing {
            warn!(
                "{} got a second signal and ends at once: the file isn't complete, so its data is lost unless another file has it",
                self.node
            );
        }
        is_writing
    }

    /// Notes that the file won't be tried again.
    pub(in crate::server) fn give_up_writing(&self) {
        self.is_writing.store(false, Ordering::Relaxed);
    }

    /// Returns the numbers of keys and of bytes that it has written.
    fn try_write(&self, location: &Path, engine: &Engine, data: &mut Unwritten) -> io::Result<(u64, u64)> {
        let part = with_suffix(location, PART);
        let file = private_files::replace(&part)?;
        let offer = &data.offer;
        let is_on_tmpfs = free_space::is_on_tmpfs(folder_of(location));
        // Reserve first: if the data doesn't fit, no copy has been freed yet.
        self.reserve(&file, location, *data.bytes.get_or_insert_with(|| engine.kept_bytes()))?;
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        // A reader counts every time to live from the time in the head, so all copies are written as of that moment.
        let now = engine.now();
        let now_unix_ms = unix_ms();
        let mut writer = Writer::begin_at(engine.level(), out, &self.cluster, offer, now_unix_ms)?;
        let mut keys = 0;
        for partition in (0..offer.copies.len()).map(|number| PartitionId(number as u16)) {
            data.taken.extend(engine.take_kept(partition).map(|copy| (partition, copy)));
            if let Some(copy) = data.taken.get(&partition) {
                keys += copy.table.len() as u64;
                writer.copy(now, partition, copy)?;
            }
            // A file on tmpfs needs the memory of the copies that it has. Elsewhere they stay, for another try.
            if is_on_tmpfs {
                data.has_freed |= data.taken.remove(&partition).is_some();
            }
        }
        let mut file = writer.end()?.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.flush()?;
        let bytes = io::Seek::stream_position(&mut file)?;
        file.set_len(bytes)?;
        // Slow on a disk, immediate on tmpfs.
        file.sync_all()?;
        // If the disk refuses to rename its older file too, that does no harm: the fallback is read first.
        self.set_aside_if_present(FileName::Kept)
            .or_else(|error| if location == self.file || location.exists() { Err(error) } else { Ok(()) })?;
        fs::rename(part, location)?;
        private_files::sync_folder(folder_of(location))?;
        Ok((keys, bytes))
    }
}

/// Creates a file beside `location`, does `check` with it, and deletes it.
fn probe(location: &Path, check: impl FnOnce(&fs::File) -> io::Result<()>) -> io::Result<()> {
    let path = with_suffix(location, ".probe");
    check(&private_files::replace(&path)?).and(fs::remove_file(path))
}

fn refusal(error: &io::Error, folder: &Path) -> ServerError {
    ServerError::Refused(format!(
        "[cluster] keep: {} can't be used: {}",
        folder.display(),
        private_files::with_remedy(error, folder)
    ))
}

/// What an ended node has yet to write to its file.
#[derive(Debug, Default)]
pub(in crate::server) struct Unwritten {
    offer: Offer,
    /// The size of all copies, as the first try has measured it.
    bytes: Option<u64>,
    /// The copies that a try has taken from the shards.
    taken: BTreeMap<PartitionId, KeptCopy>,
    /// Whether a try has dropped a copy to make room on tmpfs. No later try can write a complete file.
    has_freed: bool,
    /// Why the last try at each location has failed.
    errors: BTreeMap<PathBuf, io::ErrorKind>,
}

impl Unwritten {
    pub(in crate::server) fn new(offer: Offer) -> Self {
        Self { offer, ..Self::default() }
    }

    /// Whether a try has failed, and all copies are still in memory.
    pub(in crate::server) fn can_retry(&self) -> bool {
        !self.errors.is_empty() && !self.has_freed
    }
}

/// A folder that is being loaded into the shards.
struct Loading<'a> {
    files: &'a NodeFiles,
    engine: &'a Engine,
}

impl Storage for Loading<'_> {
    fn names(&self) -> Vec<FileName> {
        self.files.names()
    }

    fn rename_unfinished(&mut self, to: FileName) {
        let location = self.files.location_of(PART);
        let part = with_suffix(location, PART);
        let to = with_suffix(location, &to.suffix());
        if !part.is_file() {
            return;
        }
        match fs::rename(&part, &to) {
            Ok(()) => warn!("{} ended while it wrote its file, which is now {}", self.files.node, to.display()),
            Err(error) => error!("[cluster] keep: {} can't be renamed: {error}", part.display()),
        }
    }

    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError> {
        self.files.open(name)
    }

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.engine.give_kept(partition, copy);
    }

    fn drop_given(&mut self) {
        self.engine.drop_given();
    }
}
