//! Redis' folder: which file a start loads, and how a save replaces the files.
//!
//! The journal has the data, and Redis' files are copies of it. A file that [is not known](KnownFiles) may have other data, so
//! the operator has to choose. The list is `jumpgate.loading` until the journal has all of the first load, and then
//! `jumpgate.loaded`. A save lists its file before it puts that in place, so a kill never leaves an unknown one.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use blake3::Hasher;
use indicatif::HumanBytes;
use jumpgate_tools::AtomicFile;

use super::data_file::{DataFile, bytes_of, delete_unfinished, entries, name_of, write_atomically};
use super::known_files::{KnownFiles, Origin};
use crate::config::redis_conf::RedisConf;
use crate::server::ServerError;
use crate::server::keep_space::Space;
use crate::server::private_files::{self, unless_missing};

const JOURNAL: &str = "jumpgate";
const LOADING: &str = "jumpgate.loading";
const LOADED: &str = "jumpgate.loaded";
/// A file in the journal of a load. A journal that the operator has put back after a failed load lacks it.
const PARTIAL: &str = "partial";
/// The folder for the files that a save replaces, unless the server has written them.
const ORIGINALS: &str = "before-jumpgate";
/// The files of a copied volume get their times one after the other.
const COPY_TIME_MAX: Duration = Duration::from_secs(5);
/// While it is rewritten, a journal takes so many times its data, and so many bytes more.
const JOURNAL_FACTOR: u64 = 3;
const JOURNAL_SLACK_BYTES: u64 = 32 << 20;

/// The folder of the setting `dir`.
pub(crate) struct RedisFolder {
    pub(super) path: PathBuf,
    pub(super) rdb: DataFile,
    pub(super) aof: DataFile,
    pub(super) aof_of_redis_6: DataFile,
    is_append_only: AtomicBool,
    /// The folder for the journal; `None` if the data is only in memory.
    pub(crate) journal: Option<PathBuf>,
    known: Mutex<KnownFiles>,
    /// The lock that keeps a second process from deleting the journal of a load.
    _lock: Option<File>,
}

/// Where a start gets its data from.
pub(super) enum Source<'a> {
    Nothing,
    Journal,
    File(&'a DataFile),
}

impl RedisFolder {
    /// Opens the folder at `path`. The journal is in `own_journal` if the operator has named one.
    pub(crate) fn open(path: PathBuf, conf: &RedisConf, own_journal: Option<PathBuf>) -> Result<Self, ServerError> {
        let lock = fs::read_dir(&path).and_then(|_| File::open(&path)).map_err(|error| cannot(&path, &error))?;
        let aof_name = conf.aof_name.as_deref().unwrap_or("appendonly.aof");
        // Redis loads its file even if it saves none. So a journal from earlier settings is used, too.
        let is_persistent = conf.is_append_only || !conf.never_saves;
        let journal = own_journal.or(Some(path.join(JOURNAL)).filter(|journal| is_persistent || has_files(journal)));
        if journal.is_some() && matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(cannot(&path, &io::Error::other("another server keeps its data there")));
        }
        Ok(Self {
            rdb: DataFile::single(path.join(conf.rdb_name.as_deref().unwrap_or("dump.rdb"))),
            aof: DataFile::in_parts(path.join(conf.aof_folder_name.as_deref().unwrap_or("appendonlydir")), aof_name),
            aof_of_redis_6: DataFile::single(path.join(aof_name)),
            is_append_only: conf.is_append_only.into(),
            known: Mutex::new(KnownFiles::parse(&fs::read_to_string(path.join(LOADED)).unwrap_or_default())),
            _lock: journal.as_ref().map(|_| lock),
            journal,
            path,
        })
    }

    pub(super) fn is_append_only(&self) -> bool {
        self.is_append_only.load(Ordering::Relaxed)
    }

    /// Sets whether saves write the append-only file. A file with the notice is written once more in any case.
    pub(super) fn set_append_only(&self, is_append_only: bool) -> io::Result<()> {
        let _no_save = self.known();
        if is_append_only {
            self.aof.set_notice(true)?;
        }
        self.is_append_only.store(is_append_only, Ordering::Relaxed);
        Ok(())
    }

    /// First the one that Redis would load with these settings.
    pub(super) fn files(&self) -> [&DataFile; 3] {
        let Self { rdb, aof, aof_of_redis_6, .. } = self;
        if self.is_append_only() { [aof, aof_of_redis_6, rdb] } else { [rdb, aof, aof_of_redis_6] }
    }

    fn known(&self) -> MutexGuard<'_, KnownFiles> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prepares the folder for a start.
    pub(super) fn prepare(&self) -> Result<Source<'_>, ServerError> {
        let cannot = |error| cannot(&self.path, &error);
        let Some(journal) = &self.journal else {
            return self.first_start(self.files().into_iter().find(|file| !file.parts().is_empty()), false);
        };
        self.delete_leftovers(journal).map_err(cannot)?;
        let mut known = self.known();
        let listed = known.clone();
        let mut present = Vec::new();
        let mut unknown = Vec::new();
        for (file, hash) in self.files().into_iter().filter_map(|file| Some((file, file.hash()?))) {
            let origin = listed.origin(&file.name(), hash);
            let is_of_0_5_0 =
                listed.has_only_name(&file.name()) && changed_at(&file.path) <= changed_at(journal) + COPY_TIME_MAX;
            known.replace(&file.name(), origin.unwrap_or(Origin::Found), hash);
            present.push(file);
            unknown.extend((origin.is_none() && !is_of_0_5_0).then_some(file));
        }
        if has_files(journal) {
            if !unknown.is_empty() {
                return Err(two_choices(&unknown, journal));
            }
            if *known != listed {
                // The journal has the data, even if the disk is full.
                _ = self.write_list(LOADED, &known);
            }
            return Ok(Source::Journal);
        }
        // The server prefers an unknown file: such a file stops a start until the operator moves the journal away.
        let chosen = unknown.first().or(present.first()).copied();
        let source = self.first_start(chosen, !unknown.is_empty())?;
        if chosen.is_some() {
            private_files::create(&journal.join(PARTIAL))
                .and_then(|_| private_files::sync_folder(journal))
                .map_err(cannot)?;
            self.write_list(LOADING, &known).map_err(cannot)?;
        } else {
            // The new journal has nothing of the files that were listed for an earlier one.
            *known = KnownFiles::default();
            _ = fs::remove_file(self.path.join(LOADED));
        }
        Ok(source)
    }

    /// Refuses a start without the journal if the manifest says that writes would be missing, unless another file `is_new`.
    fn first_start<'a>(&self, chosen: Option<&'a DataFile>, is_new: bool) -> Result<Source<'a>, ServerError> {
        if self.aof.has_notice() && (chosen == Some(&self.aof) || self.is_append_only() && !is_new) {
            return Err(ServerError::Refused(format!(
                "{} lacks writes that were only in jumpgate's journal, and that is missing. Put the journal back. Or delete \
                 the first line of {}, to start from the last save",
                self.aof.path.display(),
                self.aof.manifest().unwrap_or_default().display()
            )));
        }
        Ok(chosen.map_or(Source::Nothing, Source::File))
    }

    /// Deletes what is left of a load or a save that didn't end.
    fn delete_leftovers(&self, journal: &Path) -> io::Result<()> {
        self.files().iter().for_each(|file| file.delete_unfinished());
        delete_unfinished(&self.path.join(JOURNAL));
        if let Ok(text) = fs::read_to_string(self.path.join(LOADING)) {
            if journal.join(PARTIAL).exists() || !KnownFiles::parse(&text).has_hashes() {
                own_files(journal).try_for_each(fs::remove_file)?;
                private_files::sync_folder(journal).or_else(unless_missing)?;
            }
            fs::remove_file(self.path.join(LOADING))?;
        }
        // A folder that can't be written is refused later, with advice.
        _ = fs::remove_file(journal.join(PARTIAL));
        Ok(())
    }

    /// Notes that the journal has all of the loaded file.
    pub(super) fn note_loaded(&self) -> io::Result<()> {
        let Some(journal) = &self.journal else { return Ok(()) };
        fs::rename(self.path.join(LOADING), self.path.join(LOADED))?;
        private_files::sync_folder(&self.path)?;
        fs::remove_file(journal.join(PARTIAL))
    }

    /// Makes the complete file `rdb`, which `hasher` has read, the content of each file that Redis may start from. The node
    /// has `data_bytes`.
    pub(super) fn put_in_place(&self, rdb: AtomicFile, hasher: &Hasher, data_bytes: u64) -> io::Result<()> {
        let hash = hasher.finalize();
        let mut known = self.known();
        let mut files = vec![&self.rdb];
        if self.is_append_only() || self.aof.has_notice() {
            self.aof.set_notice(true)?;
            files.push(&self.aof);
            files.extend(Some(&self.aof_of_redis_6).filter(|file| file.path.exists()));
        }
        let identify = |file: &&DataFile| {
            file.hash().map(|hash| (known.origin(&file.name(), hash).unwrap_or(Origin::Found), hash))
        };
        let present: Vec<_> = files.iter().map(identify).collect();
        let replaced = files.iter().zip(&present).filter(|(_, present)| matches!(present, Some((Origin::Saved, _))));
        let copied_bytes = hasher.count() * (files.len() as u64 - 1);
        self.check_room(data_bytes, copied_bytes, replaced.map(|(file, _)| file.bytes()).sum())?;
        for (file, present) in files.iter().zip(present) {
            if let Some((origin, present)) = present {
                if origin == Origin::Found {
                    file.keep_in(&self.path.join(ORIGINALS))?;
                }
                known.replace(&file.name(), origin, present);
            }
            known.add(&file.name(), Origin::Saved, hash);
        }
        self.write_list(LOADED, &known)?;
        rdb.rename()?;
        files[1..].iter().try_for_each(|file| file.replace(&self.rdb.path))?;
        files.iter().for_each(|file| known.replace(&file.name(), Origin::Saved, hash));
        self.write_list(LOADED, &known)?;
        if files.len() > 1 && !self.is_append_only() { self.aof.set_notice(false) } else { Ok(()) }
    }

    /// Refuses a save that would leave the journal of `data_bytes` too little room. The journal is what keeps the writes.
    fn check_room(&self, data_bytes: u64, added_bytes: u64, freed_bytes: u64) -> io::Result<()> {
        let disk_of = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let journal = self.journal.as_ref().filter(|journal| disk_of(journal) == disk_of(&self.path));
        let Some((journal, free)) = journal.zip(Space::of(&self.path).free) else { return Ok(()) };
        let growth = (JOURNAL_FACTOR * data_bytes + JOURNAL_SLACK_BYTES).saturating_sub(bytes_of(own_files(journal)));
        match (growth + added_bytes).saturating_sub(free + freed_bytes) {
            0 => Ok(()),
            lacking => Err(io::Error::other(format!(
                "it would take the journal's room; the disk needs {} more",
                HumanBytes(lacking)
            ))),
        }
    }

    fn write_list(&self, name: &str, known: &KnownFiles) -> io::Result<()> {
        write_atomically(&self.path.join(name), known.to_string().as_bytes())
    }
}

fn cannot(folder: &Path, error: &io::Error) -> ServerError {
    ServerError::Refused(format!("dir {}: {}", folder.display(), private_files::with_cure(error, folder)))
}

fn two_choices(unknown: &[&DataFile], journal: &Path) -> ServerError {
    let paths: Vec<String> = unknown.iter().map(|file| file.path.display().to_string()).collect();
    ServerError::Refused(format!(
        "{first} is not the file that this server last saved or loaded. Redis may have run here, or a backup was put back; and \
         each server needs a dir of its own. To start with the file's data, move the journal {journal} away. To start with the \
         journal's data, move {all} away",
        first = paths[0],
        journal = journal.display(),
        all = paths.join(" and "),
    ))
}

/// The node's files in `journal`. An operator's own folder may have others.
fn own_files(journal: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(journal).into_iter().filter(|path| name_of(path).starts_with("n1."))
}

/// A folder that can't be read may have files, and the node will refuse it.
fn has_files(journal: &Path) -> bool {
    own_files(journal).next().is_some()
        || fs::read_dir(journal).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
}

/// When `path`, or a file in it, was last changed.
fn changed_at(path: &Path) -> SystemTime {
    let times =
        entries(path).into_iter().chain([path.to_owned()]).filter_map(|path| path.metadata().ok()?.modified().ok());
    times.max().unwrap_or(SystemTime::UNIX_EPOCH)
}
