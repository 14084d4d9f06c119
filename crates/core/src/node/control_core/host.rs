//! What the control core has its process do: rename, delete, write and load kept files, and exit.

use crate::keep::FileName;

/// An order to the process around a core. The process decides nothing about its files or its end.
///
/// It carries orders out in their order. It renames files before it passes on the core's other outputs.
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
    /// Load the folder again, and call [`super::ControlCore::handle_folder`].
    Reload,
    /// If the file has room: call [`super::ControlCore::handle_end`], write the file, and go on as for [`Self::Reload`].
    KeepAndReload,
    /// Tell operators that the node was told to stop, and keeps running because it has last copies.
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
    /// It leads nothing, and other nodes have its data.
    LetGo,
    /// It belongs to no founded cluster. Its files stay as they are.
    Unfounded,
    /// It wasn't let go for this reason. Call [`super::ControlCore::handle_end`], and write the file.
    Keep(String),
    /// It wasn't let go for this reason, and has no folder. Its last copies are lost.
    Abandon(String),
}
