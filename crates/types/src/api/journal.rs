//! The state of the journals, for the member `journal` of `/v1/cluster` and for `jumpgate status`.

use serde::{Deserialize, Serialize};

use super::redis::JournalActivity;

/// What one node knows about the files of `[cluster] journal`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct JournalStatus {
    /// The nodes that are up and have a journal.
    pub nodes: Vec<NodeJournal>,
    /// Every write older than the first of these ages is on one disk, every write older than the second is on two, and
    /// so on. Empty while some partition isn't known to be on a disk.
    pub behind_ms: Vec<u64>,
    /// Set if the cluster was founded with journals, after its nodes had died.
    pub loss_at_start: Option<LossAtStart>,
    /// Whether the cluster was founded with files that had every acknowledged write.
    pub has_lost_nothing: bool,
    /// Whether a majority of the nodes may go on without the others. If not, a restart of most nodes needs all of them.
    pub majority_suffices: bool,
    /// Whether enough nodes run with their journals, and are about to resume without an operator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_resuming: bool,
    /// Set while partitions have no primary, from level 6 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting: Option<WaitingPartitions>,
    /// Sentences about the partitions that have continued after a wait, and what they may lack.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revived: Vec<String>,
    /// How long ago a partition last lost all its copies in memory. `behind_ms` says nothing about its last writes before that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_doubt_ms: Option<u64>,
    /// The nodes whose journals have yet to write some of their copies. `jumpgate status` says `all full` only without
    /// any. Releases before 0.7.0 name none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub awaited_disks: Vec<AwaitedDisk>,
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
    /// Whether the node has found writes in its files that the cluster has gone on without. It sets those files aside.
    pub has_newer_files: bool,
    /// What the journal is doing. Only its own node knows that.
    #[doc(hidden)]
    #[serde(skip)]
    pub activity: JournalActivity,
}

/// A node whose journal has yet to write some of its copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AwaitedDisk {
    /// The node's name.
    pub node: String,
    /// How many copies it has in sync that aren't known to be on its disk.
    pub copies: u32,
}

impl AwaitedDisk {
    /// The disk of `node`, which lacks so many `copies`.
    #[must_use]
    pub const fn new(node: String, copies: u32) -> Self {
        Self { node, copies }
    }
}

/// The partitions without a primary in a cluster with journals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WaitingPartitions {
    /// Their number.
    pub partitions: u32,
    /// The absent nodes that held them last.
    pub awaited: Vec<String>,
    /// The nodes that are reading their journals for them.
    pub reading: Vec<String>,
    /// The running nodes that held some of them last, and whose files have no current copy.
    pub without_copy: Vec<String>,
}

impl WaitingPartitions {
    /// Why they wait, and what an operator can do.
    #[must_use]
    pub fn describe(&self) -> String {
        let [awaited, reading, without_copy] =
            [&self.awaited, &self.reading, &self.without_copy].map(|names| names.join(", "));
        let mut sentences = vec![format!("{} partition(s) have no primary", self.partitions)];
        if !awaited.is_empty() {
            sentences.push(format!(
                "They wait for {awaited}, which held them last: start or reconnect {awaited}, and they return by themselves"
            ));
        }
        if !without_copy.is_empty() {
            sentences.push(format!("Some were last held by {without_copy}, where no current copy is left: if a volume is missing there, mount it \
                 and restart the node"));
        }
        if !reading.is_empty() {
            sentences.push(format!(
                "The journal of {reading} is being read for them; if a disk hangs there, stop that node"
            ));
        }
        if !awaited.is_empty() || !without_copy.is_empty() {
            sentences.push("To go on with the best copies that are left: jumpgate recover".to_owned());
        }
        sentences.join(". ")
    }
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
        is_resuming: false,
        waiting: None,
        revived: Vec::new(),
        in_doubt_ms: None,
        awaited_disks: Vec::new(),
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
        ages.chain(&mut self.behind_ms).chain(&mut self.in_doubt_ms).for_each(|age_ms| *age_ms += elapsed_ms);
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
