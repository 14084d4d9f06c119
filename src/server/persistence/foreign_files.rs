//! Finds the files of other nodes in the folders of a node that has none of its own.
//!
//! Such files show that nodes were renamed, or that their folders were swapped. The data is still there, so the nodes
//! must not found an empty cluster.

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use jumpgate_core::journal::has_recorded_cluster;
use jumpgate_core::keep::Reader;
use jumpgate_types::base::Slot;

use super::journal_folder::JournalPaths;
use super::kept_folder::{self, folder_of};
use crate::config::Config;

/// So many files are enough to show an operator what has happened.
const NAMED_MAX: usize = 8;

/// The folders in which one node looks, and the names by which it tells other nodes' files from its own.
#[derive(Debug)]
pub(super) struct ForeignFiles {
    cluster: String,
    /// The names of all configured nodes.
    nodes: Vec<String>,
    /// This node's name.
    node: String,
    folders: Vec<PathBuf>,
}

impl ForeignFiles {
    pub(super) fn of(config: &Config, slot: Slot) -> Self {
        let kept = config.kept_file(slot).into_iter().chain(kept_folder::kept_file(config, slot));
        let kept = kept.map(|file| folder_of(&file).to_owned());
        let mut folders: Vec<PathBuf> = kept.chain(config.journal_folder(slot)).collect();
        folders.dedup();
        let nodes: Vec<String> = config.nodes.iter().map(|node| node.id.clone()).collect();
        Self { cluster: config.cluster.name.clone(), node: nodes[slot.index()].clone(), nodes, folders }
    }

    /// The files with data of this cluster that no running process uses.
    pub(super) fn find(&self) -> Vec<String> {
        let own = self.folders.iter().flat_map(|folder| entries(folder));
        // With `{node}` in the setting, a renamed node gets a new folder beside its old one.
        let named_after_node = self.folders.iter().filter(|folder| folder.ends_with(&self.node));
        let beside = named_after_node.filter_map(|folder| folder.parent()).flat_map(entries);
        let former = beside.filter(|folder| !self.nodes.iter().any(|node| folder.ends_with(node)));
        let files = own.chain(former.flat_map(|folder| entries(&folder))).filter(|file| self.is_foreign(file));
        let mut names: Vec<String> = files.take(NAMED_MAX).map(|file| file.display().to_string()).collect();
        names.sort_unstable();
        names
    }

    fn is_foreign(&self, path: &Path) -> bool {
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { return false };
        let Some(folder) = path.parent() else { return false };
        let open = || if path.is_file() { File::open(path).ok().map(BufReader::new) } else { None };
        if let Some(node) = name.strip_suffix(".kept") {
            return node != self.node && open().is_some_and(|file| Reader::begin(file, &self.cluster).is_ok());
        }
        name.rsplit_once(".journal.").is_some_and(|(node, number)| {
            node != self.node
                && number.parse::<u64>().is_ok()
                && !JournalPaths::new(folder.to_owned(), node).are_in_use()
                && open().is_some_and(|file| has_recorded_cluster(file, &self.cluster))
        })
    }
}

fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}
