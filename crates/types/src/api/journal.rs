//! The state of the journals, for the member `journal` of `/v1/cluster` and for `jumpgate status`.

use serde::{Deserialize, Serialize};

/// What one node knows about the files of `[cluster] journal`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JournalStatus {
    /// The nodes that are up and have a journal.
    pub nodes: Vec<NodeJournal>,
    /// Every write older than the first of these ages is on one disk, every write older than the second is on two, and
    /// so on. Empty while some partition is on no disk.
    pub behind_ms: Vec<u64>,
    /// Set if the cluster was founded with journals, after its nodes had died.
    pub loss_at_start: Option<LossAtStart>,
    /// Whether the cluster was founded with files that had every acknowledged write.
    pub has_lost_nothing: bool,
    /// Whether a majority of the nodes may go on without the others. If not, a restart of most nodes needs all of them.
    pub majority_suffices: bool,
}

/// The journal of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeJournal {
    /// The node's name.
    pub node: String,
    /// The size of the files that the node's current process has written and not yet deleted.
    pub bytes: u64,
    /// The age of the journal's last synced checkpoint; `None` before the first.
    pub behind_ms: Option<u64>,
    /// Whether the journal is writing snapshots of whole copies.
    pub is_rewriting: bool,
    /// Why the journal falls behind; `None` if it is healthy.
    pub trouble: Option<String>,
    /// How many partitions the cluster has lost that this journal's files still have.
    pub lost_partitions: u32,
}

/// Which writes the founding of a cluster from journals may have lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LossAtStart {
    /// No write acknowledged before this Unix time is missing. `None` if some partitions were lost, or are of unknown
    /// age.
    pub complete_until_ms: Option<u64>,
}

impl JournalStatus {
    pub(super) const EMPTY: Self = Self {
        nodes: Vec::new(),
        behind_ms: Vec::new(),
        loss_at_start: None,
        has_lost_nothing: false,
        majority_suffices: false,
    };

    /// Whether there is nothing to tell.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// This status as it will be `elapsed_ms` later, if nothing more is synced.
    #[must_use]
    pub fn aged(mut self, elapsed_ms: u64) -> Self {
        let ages = self.nodes.iter_mut().filter_map(|node| node.behind_ms.as_mut());
        ages.chain(&mut self.behind_ms).for_each(|age_ms| *age_ms += elapsed_ms);
        self
    }
}

impl NodeJournal {
    /// The journal of `node` before it has written anything.
    #[must_use]
    pub fn new(node: String) -> Self {
        Self { node, ..Self::default() }
    }
}

impl LossAtStart {
    /// A loss of the writes after this Unix time.
    #[must_use]
    pub const fn new(complete_until_ms: Option<u64>) -> Self {
        Self { complete_until_ms }
    }
}
