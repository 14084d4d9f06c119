//! The state of the kept files, which nodes write when all of them stop: the member `kept` of `/v1/cluster`, and
//! `jumpgate status`.

use serde::{Deserialize, Serialize};

/// What one node knows about the files of `[cluster] keep`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptStatus {
    /// Why the cluster isn't founded, and what an operator can do; `None` unless it waits for nodes or their data.
    pub waiting: Option<String>,
    /// The nodes that the founding waits for.
    pub waits_for: Vec<String>,
    /// The nodes with files that are set aside.
    pub set_aside: Vec<SetAsideStatus>,
}

impl KeptStatus {
    /// Whether there is nothing to tell.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The files that one node has set aside, because the cluster may lack their data. Only an operator deletes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetAsideStatus {
    /// The node's name.
    pub node: String,
    /// The number of files.
    pub files: u32,
    /// Their size.
    pub bytes: u64,
    /// Whether these files leave no room for the file of the next stop.
    pub leave_no_room: bool,
}
