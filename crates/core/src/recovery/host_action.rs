//! The orders that the control core gives its process: rename, delete, write and load kept files, and exit.

use crate::keep::FileName;

/// An order to the process that runs a control core. The process itself decides nothing about its files or its end.
///
/// The process must carry out orders in sequence, and rename files before it passes on the core's other outputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostAction {
    /// Rename [`FileName::Kept`] to [`FileName::Used`]. If that fails, end at once and pass nothing on: the next start
    /// would take the file for the newest data.
    MarkUsed,
    /// Rename the file to its [`FileName::aside`].
    SetAside {
        /// The file.
        file: FileName,
        /// The reason, for operators.
        why: &'static str,
    },
    /// Delete the file: enough nodes have its data.
    Delete(FileName),
    /// Load the folder again, and call `ControlCore::handle_folder`.
    Reload,
    /// If the disk has room for a kept file: call `ControlCore::handle_end`, write the file, and go on as for
    /// [`Self::Reload`].
    KeepAndReload,
    /// Call `ControlCore::handle_end`, close the journal, and load it again beside the copies in memory. See
    /// [`crate::journal::load_survivor`].
    OfferMemory,
    /// Tell operators that the node was told to stop, and keeps running because it has the last copies of some
    /// partitions.
    ReportStay {
        /// Whether other nodes are getting copies.
        is_copying: bool,
    },
    /// End the process. This is the last order.
    Exit(Ending),
}

/// How a process ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The leader has let the node go: it leads nothing, and other nodes have its data.
    LetGo,
    /// The node belongs to no founded cluster. Its files stay as they are.
    Unfounded,
    /// The node wasn't let go, for this reason. Call `ControlCore::handle_end`, and write the kept file.
    Keep(String),
    /// The node wasn't let go, for this reason, and has no folder for a kept file. Data that only this node has is
    /// lost.
    Abandon(String),
}
