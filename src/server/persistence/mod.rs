//! Reads and writes a node's data on disk: its journal, and the kept file that it writes when it stops.
//!
//! This module only carries out orders. `jumpgate_core` decides what the files contain, which copies are loaded, and
//! when a file is set aside or deleted. [`NodeFiles`] is the entry point.
//!
//! ```text
//! start     NodeFiles::load ─▶ the best copies of the journal and the kept file ─▶ shards
//! running   shards ─▶ thread "journal" appends ─▶ thread "journal-sync" syncs and deletes
//!           control core ─▶ NodeFiles marks the kept file as used, sets it aside or deletes it
//! stop      NodeFiles::close_journal, and NodeFiles::write for the kept file
//! ```
//!
//! | file | job |
//! |---|---|
//! | `node_files` | loads, writes, renames and deletes the kept file, and owns the journal |
//! | `journal` | loads the journal, and runs its thread |
//! | `journal_folder` | the journal's files: their names, appends and syncs |
//! | `kept_folder` | chooses the folder for the kept file, and moves earlier files there |
//! | `free_space` | whether a kept file fits on its disk, or in memory if its folder is on tmpfs |
//! | `foreign_files` | finds the files of nodes that were renamed, or whose folders were swapped |
//! | `private_files` | creates and opens files that only the node's user may read or write |

mod foreign_files;
pub(super) mod free_space;
mod journal;
pub(super) mod journal_folder;
pub(super) mod kept_folder;
mod node_files;
pub(super) mod private_files;

pub(super) use journal::journal_queue_bytes;
pub(super) use node_files::{JOURNAL_SLACK_BYTES, NodeFiles, Unwritten};
