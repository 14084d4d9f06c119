//! Journals, as the member `journal` of `/v1/cluster` and in `jumpgate status`.

use serde::{Deserialize, Serialize};

/// What one node knows about the files of `[cluster] journal`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JournalStatus {
    /// The nodes that are up and have a journal.
    pub nodes: Vec<NodeJournal>,
    /// Every write that is older than the first of these is on a disk, every one older than the second on two, and so on. It is
    /// empty while some partition is on none.
    pub behind_ms: Vec<u64>,
    /// Set if the cluster was founded with journals, after its nodes had died.
    pub loss_at_start: Option<LossAtStart>,
    /// Whether it was founded with files that had every acknowledged write.
    pub has_lost_nothing: bool,
}

/// The journal of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeJournal {
    /// The node's name.
    pub node: String,
    /// The size of the files that its process has written and still has.
    pub bytes: u64,
    /// The age of its last synced mark; `None` before the first.
    pub behind_ms: Option<u64>,
    /// Whether it is writing whole copies.
    pub is_rewriting: bool,
    /// Why it falls behind; `None` if it is well.
    pub trouble: Option<String>,
    /// How many partitions its files have that the cluster has lost.
    pub lost_partitions: u32,
}

/// What the founding of a cluster may have lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LossAtStart {
    /// It had every write that was acknowledged before this Unix time; `None` if some partitions were lost, or of unknown age.
    pub complete_until_ms: Option<u64>,
}

impl JournalStatus {
    pub(super) const EMPTY: Self =
        Self { nodes: Vec::new(), behind_ms: Vec::new(), loss_at_start: None, has_lost_nothing: false };

    /// Whether there is nothing to tell.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The same `elapsed_ms` later, if nothing more was synced.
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
    /// A loss of what came after this Unix time.
    #[must_use]
    pub const fn new(complete_until_ms: Option<u64>) -> Self {
        Self { complete_until_ms }
    }
}
