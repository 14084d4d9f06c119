//! The node's journal and kept file, as a start of `redis-server` sees them before the node runs.

use std::fs;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use jumpgate_core::journal::Reach;
use jumpgate_core::keep::{FileName, Reader};
use jumpgate_types::base::Slot;

use super::data_file::{entries, name_of};
use crate::config::Config;
use crate::server::persistence::journal_folder::{JournalFolder, JournalPaths};
use crate::server::persistence::kept_folder::{self, with_suffix};
use crate::server::persistence::private_files;

const RUN_MARK: &str = "run.";

/// The node's files in `journal`. An operator's own folder may have others.
pub(super) fn own_files(journal: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    entries(journal).into_iter().filter(|path| name_of(path).starts_with("n1."))
}

/// A folder that can't be read may have files, and the node will refuse it.
pub(super) fn has_files(journal: &Path) -> bool {
    own_files(journal).next().is_some()
        || fs::read_dir(journal).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
}

/// How far the journal in this folder goes.
pub(super) fn reach_of_journal(journal: &Path, config: &Config) -> io::Result<Reach> {
    let paths = JournalPaths::new(journal.to_owned(), &config.nodes[0].id);
    let mut disk = JournalFolder::new(paths, config.cluster.trust_folders)?;
    let reach = Reach::of_journal(&mut disk, &config.cluster.name);
    // A daemon forks later, and no other thread may run then.
    disk.finish();
    Ok(reach)
}

/// How far the kept file of a clean stop goes; `None` without a usable one.
pub(super) fn reach_of_kept(config: &Config) -> Option<Reach> {
    kept_places(config).find_map(|path| {
        let file = private_files::open(&path, config.cluster.trust_folders).ok()?;
        Some(Reach::of_kept(Reader::begin(BufReader::new(file), &config.cluster.name).ok()?.offer()))
    })
}

/// Whether the node would load a kept file that isn't in the folder `journal`.
pub(super) fn has_kept_file_outside(journal: &Path, config: &Config) -> bool {
    let mut outside = kept_places(config).filter(|path| !path.starts_with(journal));
    outside.any(|path| path.exists() || with_suffix(&path, &FileName::Used.suffix()).exists())
}

fn kept_places(config: &Config) -> impl Iterator<Item = PathBuf> {
    kept_folder::fallback_file(config, Slot(0)).into_iter().chain(kept_folder::kept_file(config, Slot(0)))
}

/// A folder in `journal` that doesn't exist yet, and that no start reads.
pub(super) fn next_aside(journal: &Path) -> PathBuf {
    let mut folders = (1_u64..).map(|number| journal.join(format!("aside.{number}")));
    folders.find(|folder| fs::symlink_metadata(folder).is_err()).expect("the numbers don't end")
}

/// Moves the node's files into the folder `to`.
pub(super) fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    own_files(from).try_for_each(|file| fs::rename(&file, to.join(name_of(&file))))?;
    private_files::sync_folder(to)?;
    private_files::sync_folder(from)
}

/// The empty file that shows that `run` has used `journal`. Even a full disk takes it, while the journal records nothing.
pub(super) fn mark_of_run(journal: &Path, run: &str) -> PathBuf {
    journal.join(format!("{RUN_MARK}{run}"))
}

/// The runs that have such a file.
pub(super) fn marked_runs(journal: &Path) -> Vec<String> {
    entries(journal).iter().filter_map(|path| Some(name_of(path).strip_prefix(RUN_MARK)?.to_owned())).collect()
}

pub(super) fn delete_marks(journal: &Path) {
    for run in marked_runs(journal) {
        _ = fs::remove_file(mark_of_run(journal, &run));
    }
}
