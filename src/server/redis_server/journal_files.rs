//! The node's journal and kept file, as a start of `redis-server` sees them before the node runs.

use std::fs;
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use jumpgate_core::journal::Reach;
use jumpgate_core::keep::{FileName, Reader};
use jumpgate_types::base::Slot;

use super::data_file::{entries, name_of};
use crate::config::Config;
use crate::server::journal_folder::{JournalFolder, JournalPaths};
use crate::server::kept_folder::{self, with_end};
use crate::server::private_files;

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
    outside.any(|path| path.exists() || with_end(&path, &FileName::Used.suffix()).exists())
}

fn kept_places(config: &Config) -> impl Iterator<Item = PathBuf> {
    kept_folder::fallback_file(config, Slot(0)).into_iter().chain(kept_folder::kept_file(config, Slot(0)))
}

/// Moves the node's files into a new folder in `journal`, which no start reads. Returns that folder.
pub(super) fn set_aside(journal: &Path) -> io::Result<PathBuf> {
    let mut folders = (1_u64..).map(|number| journal.join(format!("aside.{number}")));
    let aside = folders.find(|folder| fs::symlink_metadata(folder).is_err()).expect("the numbers don't end");
    fs::create_dir(&aside)?;
    own_files(journal).try_for_each(|file| fs::rename(&file, aside.join(name_of(&file))))?;
    private_files::sync_folder(&aside)?;
    private_files::sync_folder(journal)?;
    Ok(aside)
}
