//! The folder of the program under the name `redis-server`: the files that Redis has left there, and the journal beside them.
//!
//! Redis' files are loaded at the first start, and never changed. The file `jumpgate.loading` says that the journal has
//! only a part of them, so that the next start begins anew. It has their names, and is `jumpgate.loaded` afterwards.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::{ServerError, private_files};
use crate::config::redis_conf::RedisConf;

const JOURNAL: &str = "jumpgate";
const LOADING: &str = "jumpgate.loading";
const LOADED: &str = "jumpgate.loaded";
/// The files of a copied volume get their times one after the other.
const COPY_TIME_MAX: Duration = Duration::from_secs(5);

/// What Redis' folder has.
pub(crate) struct RedisFiles {
    folder: PathBuf,
    /// Redis' files: first the one that Redis would load with these settings.
    found: Vec<PathBuf>,
    /// The folder for the journal; `None` if the data is only in memory.
    pub(crate) journal: Option<PathBuf>,
    /// The lock that keeps a second process from deleting the journal of a load.
    _lock: Option<File>,
}

impl RedisFiles {
    /// Looks at `folder`. The journal is in `own_journal` if the operator has named one.
    pub(crate) fn find(folder: PathBuf, conf: &RedisConf, own_journal: Option<PathBuf>) -> Result<Self, ServerError> {
        let refuse = |why: String| ServerError::Refused(format!("dir {}: {why}", folder.display()));
        let lock = fs::read_dir(&folder)
            .and_then(|_| File::open(&folder))
            .map_err(|error| refuse(private_files::with_cure(&error, &folder)))?;
        let named = |name: &Option<String>, default: &str| folder.join(name.as_deref().unwrap_or(default));
        let (rdb, aof) = (named(&conf.rdb_name, "dump.rdb"), named(&conf.aof_name, "appendonly.aof"));
        let parts = named(&conf.aof_folder_name, "appendonlydir");
        let mut found = if conf.is_append_only { vec![parts, aof, rdb] } else { vec![rdb, parts, aof] };
        // What can't be looked at counts as there, so that loading it fails.
        found.retain(|path| !matches!(path.try_exists(), Ok(false)) && !is_empty_folder(path));
        // Redis loads its file even if it saves none. So a journal from earlier settings is used, too.
        let journal = Some(folder.join(JOURNAL)).filter(|it| conf.is_append_only || !conf.never_saves || has_files(it));
        let journal = own_journal.or(journal);
        if journal.is_some() && matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(refuse("another server keeps its data there".to_owned()));
        }
        Ok(Self { _lock: journal.as_ref().map(|_| lock), folder, found, journal })
    }

    /// Prepares the folder for a start. Returns the file to load, if any, and what the operator should know about the others.
    pub(super) fn prepare(&self) -> Result<(Option<&Path>, Vec<String>), ServerError> {
        let cannot = |error: io::Error| {
            ServerError::Refused(format!(
                "dir {}: {}",
                self.folder.display(),
                private_files::with_cure(&error, &self.folder)
            ))
        };
        let loading = self.folder.join(LOADING);
        let Some(journal) = &self.journal else { return Ok(self.first_start()) };
        if loading.exists() {
            delete_own_files(journal).map_err(cannot)?;
        }
        if !has_files(journal) {
            // A folder that can't be written is refused later, with advice.
            _ = fs::remove_file(self.folder.join(LOADED));
            match self.found.is_empty() {
                true => _ = fs::remove_file(&loading),
                false => self.note_loading().map_err(cannot)?,
            }
            return Ok(self.first_start());
        }
        let loaded = fs::read_to_string(self.folder.join(LOADED)).unwrap_or_default();
        for path in &self.found {
            let why = if changed_at(path) > changed_at(journal) + COPY_TIME_MAX {
                "is newer than the data in the journal, as if Redis had run meanwhile"
            } else if !loaded.lines().any(|name| name == name_of(path)) {
                "is not among the files that the journal began with; each server needs a dir of its own"
            } else {
                continue;
            };
            let (path, journal) = (path.display(), journal.display());
            return Err(ServerError::Refused(format!(
                "{path} {why}. To load it, delete the journal {journal}. To go on without it, move it away"
            )));
        }
        let note =
            |path: &PathBuf| format!("{} isn't read or updated; the data is in {}", path.display(), journal.display());
        Ok((None, self.found.iter().map(note).collect()))
    }

    fn first_start(&self) -> (Option<&Path>, Vec<String>) {
        let Some((first, others)) = self.found.split_first() else { return (None, Vec::new()) };
        let note = |other: &PathBuf| {
            format!("{} isn't read, because Redis prefers {} with these settings", other.display(), first.display())
        };
        (Some(first), others.iter().map(note).collect())
    }

    fn note_loading(&self) -> io::Result<()> {
        let mut file = File::create(self.folder.join(LOADING))?;
        self.found.iter().try_for_each(|path| writeln!(file, "{}", name_of(path)))?;
        file.sync_all().and_then(|()| private_files::sync_folder(&self.folder))
    }

    /// Notes that the journal has all of Redis' data.
    pub(super) fn note_loaded(&self) -> io::Result<()> {
        match fs::rename(self.folder.join(LOADING), self.folder.join(LOADED)) {
            Ok(()) => private_files::sync_folder(&self.folder),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The node's files in `journal`. An operator's own folder may have others.
fn own_files(journal: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(journal).filter(|path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"n1.")))
}

/// A folder that can't be read may have files, and the node will refuse it.
fn has_files(journal: &Path) -> bool {
    own_files(journal).next().is_some()
        || fs::read_dir(journal).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
}

fn delete_own_files(journal: &Path) -> io::Result<()> {
    own_files(journal).try_for_each(fs::remove_file)
}

fn is_empty_folder(path: &Path) -> bool {
    fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

/// When `path`, or a file in it, was last changed.
fn changed_at(path: &Path) -> SystemTime {
    let times = entries(path).chain([path.to_owned()]).filter_map(|path| path.metadata().ok()?.modified().ok());
    times.max().unwrap_or(SystemTime::UNIX_EPOCH)
}
