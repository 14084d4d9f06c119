//! Redis' folder: which file a start loads, and how a save replaces the files.
//!
//! The journal has the data, and Redis' files are copies of it. A file that [is not known](KnownFiles) may have other data, so
//! the operator has to choose. The list is `jumpgate.loading` until the journal has all of the first load, and then
//! `jumpgate.loaded`. A save lists its file before it puts that in place, so a kill never leaves an unknown one.
//!
//! A known file may still be newer than the journal, if that has failed or was put back. The [`History`] shows it.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use blake3::{Hash, Hasher};
use indicatif::HumanBytes;
use jumpgate_core::journal::Reach;
use jumpgate_rdb::Author;
use jumpgate_tools::AtomicFile;

use super::data_file::{DataFile, bytes_of, delete_unfinished, entries, name_of, write_atomically};
use super::history::{History, Stretch, Successor, Verdict, last_run};
use super::journal_files::{self, has_files, own_files};
use super::known_files::{KnownFiles, Origin};
use crate::config::Config;
use crate::config::redis_conf::RedisConf;
use crate::server::ServerError;
use crate::server::persistence::JOURNAL_SLACK_BYTES;
use crate::server::persistence::free_space::Space;
use crate::server::persistence::private_files::{self, ignore_not_found};

const JOURNAL: &str = "jumpgate";
const LOADING: &str = "jumpgate.loading";
const LOADED: &str = "jumpgate.loaded";
const HISTORY: &str = "jumpgate.saves";
/// A file in the journal of a load. A journal that the operator has put back after a failed load lacks it.
const PARTIAL: &str = "partial";
/// The folder for the files that a save replaces, unless the server has written them.
const ORIGINALS: &str = "before-jumpgate";
/// The folder in there for the last export that a save has replaced. A job may bring a new one before each save.
const LAST_EXPORT: &str = "last-export";
/// The files of a copied volume get their times one after the other.
const COPY_TIME_MAX: Duration = Duration::from_secs(5);
/// While it is rewritten, a journal takes so many times its data.
const JOURNAL_FACTOR: u64 = 3;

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
    /// It is locked only while `known` is.
    history: Mutex<History>,
    /// The lock that keeps a second process from deleting the journal of a load.
    _lock: Option<File>,
}

/// Where a start gets its data from.
pub(super) enum Source<'a> {
    Nothing,
    Journal,
    File(&'a DataFile),
}

/// A complete file that is to become Redis' files.
pub(super) struct Save {
    pub(super) rdb: AtomicFile,
    /// It has read the file.
    pub(super) hasher: Hasher,
    pub(super) stretch: Stretch,
    /// Whether the append-only file is written, whatever the settings say.
    pub(super) is_rewrite: bool,
    /// The size of the node's tables.
    pub(super) data_bytes: u64,
}

impl RedisFolder {
    /// Opens the folder at `path`. The journal is in `own_journal` if the operator has named one.
    pub(crate) fn open(path: PathBuf, conf: &RedisConf, own_journal: Option<PathBuf>) -> Result<Self, ServerError> {
        let lock = fs::read_dir(&path).and_then(|_| File::open(&path)).map_err(|error| cannot(&path, &error))?;
        let aof_name = conf.aof_name.as_deref().unwrap_or("appendonly.aof");
        let is_persistent = conf.is_append_only || !conf.never_saves;
        let journal = own_journal.or_else(|| is_persistent.then(|| path.join(JOURNAL)));
        if journal.is_some() && matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
            return Err(cannot(&path, &io::Error::other("another server keeps its data there")));
        }
        Ok(Self {
            rdb: DataFile::single(path.join(conf.rdb_name.as_deref().unwrap_or("dump.rdb"))),
            aof: DataFile::in_parts(path.join(conf.aof_folder_name.as_deref().unwrap_or("appendonlydir")), aof_name),
            aof_of_redis_6: DataFile::single(path.join(aof_name)),
            is_append_only: conf.is_append_only.into(),
            known: Mutex::default(),
            history: Mutex::default(),
            _lock: journal.as_ref().map(|_| lock),
            journal,
            path,
        })
    }

    /// Where the journal is unless the operator has named a folder.
    pub(super) fn usual_journal(&self) -> PathBuf {
        self.path.join(JOURNAL)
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

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prepares the folder for a start. Adds lines for the operator to `notes`.
    pub(super) fn prepare(&self, config: &Config, notes: &mut Vec<String>) -> Result<Source<'_>, ServerError> {
        let source = self.choose_source(config, notes)?;
        let Some(journal) = &self.journal else { return Ok(source) };
        let mut known = self.known();
        if !matches!(source, Source::Journal) {
            journal_files::delete_marks(journal);
        }
        match source {
            Source::Journal => {}
            Source::File(_) => private_files::create(&journal.join(PARTIAL))
                .and_then(|_| private_files::sync_folder(journal))
                .and_then(|()| self.write_list(LOADING, &known))
                .map_err(|error| cannot(&self.path, &error))?,
            Source::Nothing => {
                // The new journal has nothing of the files that were listed for an earlier one.
                *self.history() = History::default();
                _ = fs::remove_file(self.path.join(HISTORY));
                *known = KnownFiles::default();
                _ = fs::remove_file(self.path.join(LOADED));
            }
        }
        Ok(source)
    }

    /// Decides where a start gets its data from, and sets a journal aside that is older than a file.
    pub(super) fn choose_source(&self, config: &Config, notes: &mut Vec<String>) -> Result<Source<'_>, ServerError> {
        let cannot = |error| cannot(&self.path, &error);
        let mut known = self.known();
        let mut history = self.history();
        let listed = KnownFiles::parse(&fs::read_to_string(self.path.join(LOADED)).unwrap_or_default());
        *known = listed.clone();
        *history = History::read(&self.path.join(HISTORY));
        let Some(journal) = &self.journal else {
            return self.first_start(self.files().into_iter().find(|file| !file.parts().is_empty()), false);
        };
        self.delete_leftovers(journal).map_err(cannot)?;
        self.take_journal_back(journal, &history, notes).map_err(cannot)?;
        let present: Vec<_> = self.files().into_iter().filter_map(|file| Some((file, file.hash()?))).collect();
        let mut unknown = Vec::new();
        for &(file, hash) in &present {
            let origin = listed.origin(&file.name(), hash);
            let is_of_0_5_0 = listed.has_only_name(&file.name()) && has_come_before_end(file, journal);
            known.replace(&file.name(), origin.unwrap_or(Origin::Found), hash);
            unknown.extend((origin.is_none() && !is_of_0_5_0).then_some((file, hash)));
        }
        if !has_files(journal) {
            // The server prefers an unknown file: such a file stops a start until the operator moves the journal away.
            let new = unknown.first().or_else(|| present.iter().find(|(file, _)| is_successor(file, &history)));
            let Some(&(chosen, content)) = new.or_else(|| self.latest(&present, &history)) else {
                return self.first_start(None, false);
            };
            // The new journal gets nothing of the other files, so no save may overwrite them.
            for (file, hash) in present.iter().filter(|(_, hash)| *hash != content) {
                known.replace(&file.name(), Origin::Found, *hash);
            }
            return self.first_start(Some(chosen), new.is_some());
        }

        // The head of a kept file mostly spares a pass over the journal.
        let kept = journal_files::reach_of_kept(config);
        let has_stopped = kept.is_some();
        let reach = match kept.filter(|kept| history.is_all_in(kept)) {
            Some(kept) => kept,
            None => journal_files::reach_of_journal(journal, config).map_err(cannot)?,
        };
        let replaced_save = |file: &DataFile| history.stretch(listed.last_hash(&file.name())?);
        for (file, _) in
            unknown.extract_if(.., |(file, _)| is_export_of_job(file, replaced_save(file), journal, &reach, config))
        {
            notes.push(format!(
                "{} is an export. It may have keys that the journal lacks, so the next save keeps it in {ORIGINALS}",
                file.path.display()
            ));
        }
        if !unknown.is_empty() {
            let why = "is not the file that this server last saved or loaded. Redis may have run here, or a backup was put back; \
                and each server needs a dir of its own";
            return Err(two_choices(&unknown, why, journal));
        }

        let mut newer = with_verdict(&present, Verdict::FileIsNewer, &history, &reach);
        let mut doubtful = with_verdict(&present, Verdict::Unknown, &history, &reach);
        // Nothing but an operator puts the files of an earlier stop back.
        if has_stopped || !doubtful.is_empty() || journal_files::has_kept_file_outside(journal, config) {
            doubtful.append(&mut newer);
        }
        if !doubtful.is_empty() {
            return Err(two_choices(&doubtful, &doubt(&reach), journal));
        }
        // Of two files with one content, the append-only file may have a notice.
        if let Some(&(file, _)) = newer.iter().max_by_key(|(file, hash)| (history.rank(*hash), **file == self.rdb)) {
            let source = self.first_start(Some(file), true)?;
            let aside = self.set_aside(journal, file, &mut history).map_err(cannot)?;
            notes.push(format!(
                "{} is newer than the journal, which ends before that save. The journal is set aside in {}, and only that has the \
                 keys of the main key space",
                file.path.display(),
                aside.display()
            ));
            return Ok(source);
        }

        if !has_stopped {
            let unrecorded = present.into_iter().filter(|(_, hash)| history.rank(*hash).is_none());
            unrecorded.for_each(|(file, hash)| protect_if_late(file, hash, &reach, &mut known, notes));
        }
        // The operator has moved these files away. If they return, the journal must not pass for their successor.
        known.retain(|hash| history.judge(hash, &reach).is_none_or(|verdict| verdict == Verdict::JournalHasAll));
        let recorded = history.clone();
        history.note_start(&reach);
        // The journal has the data, even if the disk is full.
        if *known == listed || self.write_list(LOADED, &known).is_ok() {
            journal_files::delete_marks(journal);
        }
        if !history.has_same_records(&recorded) {
            _ = self.write_history(&history);
        }
        Ok(Source::Journal)
    }

    /// Of the `present` files the one that Redis would load, unless a later save has written only the RDB file.
    fn latest<'a, 'b>(
        &self,
        present: &'a [(&'b DataFile, Hash)],
        history: &History,
    ) -> Option<&'a (&'b DataFile, Hash)> {
        let usual = present.first()?;
        let later =
            present.iter().find(|(file, hash)| **file == self.rdb && history.rank(*hash) > history.rank(usual.1));
        later.or(Some(usual))
    }

    /// Sets `journal` aside, because `file` has its databases. Returns where it is now.
    fn set_aside(&self, journal: &Path, file: &DataFile, history: &mut History) -> io::Result<PathBuf> {
        let aside = journal_files::next_aside(journal);
        history.successor = Some(Successor { file: file.name(), aside: name_of(&aside) });
        // The file has the data, even if the disk is full.
        _ = self.write_history(history);
        journal_files::move_files(journal, &aside).map(|()| aside)
    }

    /// Sets `journal` aside, because the RDB file has its databases. Returns where it is now.
    pub(super) fn retire(&self, journal: &Path) -> io::Result<PathBuf> {
        let _no_save = self.known();
        self.set_aside(journal, &self.rdb, &mut self.history())
    }

    /// Whether the last stop has left all databases of `journal` in Redis' files. The source has been chosen.
    pub(super) fn has_all_of(&self, journal: &Path, config: &Config) -> bool {
        let known = self.known();
        let history = self.history();
        let save = known.last_hash(&self.rdb.name()).and_then(|hash| history.stretch(hash));
        let Some(save) = save.filter(|save| save.is_last) else { return false };
        let reach =
            journal_files::reach_of_kept(config).or_else(|| journal_files::reach_of_journal(journal, config).ok());
        self.rdb.path.exists() && !self.aof.has_notice() && reach.is_some_and(|reach| save.has_all_of(&reach))
    }

    /// Takes back a journal that was set aside for a file that this server doesn't read.
    fn take_journal_back(&self, journal: &Path, history: &History, notes: &mut Vec<String>) -> io::Result<()> {
        let Some(Successor { file, aside }) = &history.successor else { return Ok(()) };
        let aside = journal.join(aside);
        if has_files(journal) || !has_files(&aside) || self.files().iter().any(|own| is_successor(own, history)) {
            return Ok(());
        }
        journal_files::move_files(&aside, journal)?;
        _ = fs::remove_dir(&aside);
        notes.push(format!(
            "the journal is taken back from {}, where a server with the file {file} has put it",
            aside.display()
        ));
        Ok(())
    }

    /// Notes that `run` uses the journal, and that the RDB file was there meanwhile. The next start tells a job's export
    /// from a backup by that.
    pub(super) fn note_running(&self, run: &str) {
        let Some(journal) = &self.journal else { return };
        let mark = journal_files::mark_of_run(journal, run);
        if !mark.exists() || changed_at(&mark) < self.rdb.arrived_at() {
            _ = fs::remove_file(&mark);
            _ = private_files::create(&mark);
        }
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
                private_files::sync_folder(journal).or_else(ignore_not_found)?;
            }
            fs::remove_file(self.path.join(LOADING))?;
        }
        // A folder that can't be written is refused later, with advice.
        _ = fs::remove_file(journal.join(PARTIAL));
        Ok(())
    }

    /// Notes that the journal has all of the `loaded` file at the end of `stretch`.
    pub(super) fn note_loaded(&self, loaded: &DataFile, stretch: Stretch) -> io::Result<()> {
        let Some(journal) = &self.journal else { return Ok(()) };
        let known = self.known();
        let mut history = self.history();
        // The files that were passed over are older than all of this run.
        let beginning = Stretch { run: stretch.run.clone(), ..Stretch::default() };
        let others = self.files().into_iter().filter(|file| *file != loaded).map(|file| (file, beginning.clone()));
        for (file, stretch) in others.chain([(loaded, stretch)]) {
            if let Some(hash) = known.last_hash(&file.name()) {
                history.add(hash, stretch, |hash| known.has(hash));
            }
        }
        self.write_history(&history)?;
        fs::rename(self.path.join(LOADING), self.path.join(LOADED))?;
        private_files::sync_folder(&self.path)?;
        fs::remove_file(journal.join(PARTIAL))?;
        if history.successor.take().is_some() { self.write_history(&history) } else { Ok(()) }
    }

    /// Makes the file of `save` the content of each file that Redis may start from.
    pub(super) fn put_in_place(&self, save: Save) -> io::Result<()> {
        let Save { rdb, hasher, stretch, is_rewrite, data_bytes } = save;
        let hash = hasher.finalize();
        let mut known = self.known();
        let mut files = vec![&self.rdb];
        if is_rewrite || self.is_append_only() || self.aof.has_notice() {
            self.aof.set_notice(true)?;
            files.push(&self.aof);
            files.extend(Some(&self.aof_of_redis_6).filter(|file| file.path.exists()));
        }
        let identify = |file: &&DataFile| file.hash().map(|hash| (known.origin(&file.name(), hash), hash));
        let present: Vec<_> = files.iter().map(identify).collect();
        let replaced =
            files.iter().zip(&present).filter(|(_, present)| matches!(present, Some((Some(Origin::Saved), _))));
        let mut freed_bytes = replaced.map(|(file, _)| file.own_bytes()).sum();
        let last_export = self.path.join(ORIGINALS).join(LAST_EXPORT);
        let replaces_export =
            matches!(present[0], Some((None, _))) && self.rdb.author() == Author::Cluster(stretch.run.clone());
        if replaces_export {
            freed_bytes += bytes_of(entries(&last_export));
        }
        let lacking = |copies: usize| self.lacking_room(data_bytes, hasher.count() * copies as u64, freed_bytes);
        let lacks_room_for_copies = lacking(files.len() - 1) > 0;
        // The journal is what keeps the writes, and none come after the last save.
        let lacking_bytes = lacking(files.len().saturating_sub(2));
        if lacking_bytes > 0 && !stretch.is_last {
            let lacking = HumanBytes(lacking_bytes);
            return Err(io::Error::other(format!("it would take the journal's room; the disk needs {lacking} more")));
        }
        for (file, present) in files.iter().zip(present) {
            if let Some((origin, present)) = present {
                if replaces_export && **file == self.rdb {
                    fs::remove_dir_all(&last_export).or_else(ignore_not_found)?;
                    file.keep_in(&last_export)?;
                } else if origin != Some(Origin::Saved) {
                    file.keep_in(&self.path.join(ORIGINALS))?;
                }
                known.replace(&file.name(), origin.unwrap_or(Origin::Found), present);
            }
            known.add(&file.name(), Origin::Saved, hash);
        }
        let mut history = self.history();
        history.add(hash, stretch, |hash| known.has(hash));
        self.write_history(&history)?;
        self.write_list(LOADED, &known)?;
        rdb.rename()?;
        files[1..].iter().try_for_each(|file| file.replace(&self.rdb.path, lacks_room_for_copies))?;
        files.iter().for_each(|file| known.replace(&file.name(), Origin::Saved, hash));
        self.write_list(LOADED, &known)?;
        if files.len() > 1 && !self.is_append_only() { self.aof.set_notice(false) } else { Ok(()) }
    }

    /// How many bytes the journal of `data_bytes` would lack for its rewrites after a save.
    fn lacking_room(&self, data_bytes: u64, added_bytes: u64, freed_bytes: u64) -> u64 {
        let disk_of = |path: &Path| path.metadata().ok().map(|found| found.dev());
        let journal = self.journal.as_ref().filter(|journal| disk_of(journal) == disk_of(&self.path));
        let Some((journal, free)) = journal.zip(Space::of(&self.path).free) else { return 0 };
        let growth = (JOURNAL_FACTOR * data_bytes + JOURNAL_SLACK_BYTES).saturating_sub(bytes_of(own_files(journal)));
        (growth + added_bytes).saturating_sub(free + freed_bytes)
    }

    fn write_history(&self, history: &History) -> io::Result<()> {
        write_atomically(&self.path.join(HISTORY), &history.to_json()[..])
    }

    fn write_list(&self, name: &str, known: &KnownFiles) -> io::Result<()> {
        write_atomically(&self.path.join(name), known.to_string().as_bytes())
    }
}

fn cannot(folder: &Path, error: &io::Error) -> ServerError {
    ServerError::Refused(format!("dir {}: {}", folder.display(), private_files::with_remedy(error, folder)))
}

fn with_verdict<'a>(
    files: &[(&'a DataFile, Hash)],
    verdict: Verdict,
    history: &History,
    reach: &Reach,
) -> Vec<(&'a DataFile, Hash)> {
    files.iter().copied().filter(|(_, hash)| history.judge(*hash, reach) == Some(verdict)).collect()
}

/// Why a known file isn't known to be in the journal that ends at `reach`.
fn doubt(reach: &Reach) -> String {
    let why = match &reach.flaw {
        Some(flaw) => format!("A file of the journal can't be read whole: {flaw}"),
        None => "The save was made with another journal, or later than this one ends".to_owned(),
    };
    format!("may have writes that the journal lacks. {why}")
}

/// Lets no save overwrite `file` if the journal that ends at `reach` may lack its last writes. This is for files
/// without a record: the saves of release 0.6.0.
fn protect_if_late(file: &DataFile, hash: Hash, reach: &Reach, known: &mut KnownFiles, notes: &mut Vec<String>) {
    let checkpoint = UNIX_EPOCH + Duration::from_millis(reach.checkpoint_unix_ms.unwrap_or(0));
    if known.origin(&file.name(), hash) == Some(Origin::Saved) && changed_at(&file.path) >= checkpoint {
        known.replace(&file.name(), Origin::Found, hash);
        notes.push(format!(
            "{} was written after the journal's last checkpoint. If the power has failed, it may have writes that the \
             journal lacks, so the next save keeps it in {ORIGINALS}",
            file.path.display()
        ));
    }
}

/// Refuses a start because of `files`. `why` follows the name of the first.
fn two_choices(files: &[(&DataFile, Hash)], why: &str, journal: &Path) -> ServerError {
    let paths: Vec<String> = files.iter().map(|(file, _)| file.path.display().to_string()).collect();
    ServerError::Refused(format!(
        "{first} {why}. To start with the file's data, move the journal {journal} away. To start with the journal's data, move \
         {all} away",
        first = paths[0],
        journal = journal.display(),
        all = paths.join(" and "),
    ))
}

fn is_successor(file: &DataFile, history: &History) -> bool {
    history.successor.as_ref().is_some_and(|successor| successor.file == file.name())
}

/// Whether `file` is an export of the journal that ends at `reach`, and no backup that was put back. It has taken the
/// place of the save `replaced`.
fn is_export_of_job(
    file: &DataFile,
    replaced: Option<&Stretch>,
    journal: &Path,
    reach: &Reach,
    config: &Config,
) -> bool {
    let last_run = last_run(reach);
    if replaced.is_some_and(|save| save.is_last && Some(&save.run) == last_run.as_ref())
        && !has_run_since(journal, reach)
    {
        return false;
    }
    let exported = match file.author() {
        Author::Cluster(run) => run,
        Author::UnknownCluster => return has_come_before_end(file, journal),
        _ => return false,
    };
    let is_of_last_run =
        last_run.as_ref() == Some(&exported) || journal_files::marked_runs(journal).contains(&exported);
    if file.arrived_at() <= changed_at(journal) {
        // The head of a kept file names no earlier runs.
        let is_ancestor = |whole: Reach| whole.lineage.iter().any(|run| run.to_string() == exported);
        return is_of_last_run || journal_files::reach_of_journal(journal, config).is_ok_and(is_ancestor);
    }
    // It may have come just before a kill, or the volume was copied. Then it is the latest copy of the data.
    is_of_last_run && replaced.is_none_or(|save| file.exported_unix_s() >= Some(save.began_unix_s))
}

/// Whether a run has used `journal` without getting into the files, which end at `reach`.
fn has_run_since(journal: &Path, reach: &Reach) -> bool {
    let last_run = last_run(reach);
    journal_files::marked_runs(journal).iter().any(|run| Some(run) != last_run.as_ref())
}

/// Whether `file` was there by the time that the journal's last process ended.
fn has_come_before_end(file: &DataFile, journal: &Path) -> bool {
    changed_at(&file.path) <= changed_at(journal) + COPY_TIME_MAX
}

/// When `path`, or a file in it, was last changed.
fn changed_at(path: &Path) -> SystemTime {
    let times =
        entries(path).into_iter().chain([path.to_owned()]).filter_map(|path| path.metadata().ok()?.modified().ok());
    times.max().unwrap_or(UNIX_EPOCH)
}
