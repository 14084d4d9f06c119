//! What a node with a journal tells the first leader about the files that it has loaded.

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, LogIndex, NodeId, Position, Version, limits};

use super::briefing::RecordedState;
use crate::keep::Report;

/// The time of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Moment {
    /// By the cluster's clock, which counts the time for which the cluster and those before it have run. Nodes keep it in
    /// step, and nobody sets it, so the checkpoints of two nodes can be compared.
    pub clock_ms: u64,
    /// By the node's time of day, for operators.
    pub unix_ms: u64,
}

/// What a founder with a journal sends to the first leader, besides the [`Report`] about its kept file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct JournalReport {
    /// The node's earlier processes whose journals reach to their end, the latest first. Empty if the journal was
    /// behind or is damaged, because those processes may then have run long after their last checkpoints.
    pub lives: Vec<NodeId>,
    /// What the node has loaded from all its files; `None` if they name no cluster of level 4.
    pub holdings: Option<Holdings>,
}

/// What a node has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Holdings {
    /// The last state of the cluster that the files record. Its offer has the positions of `copies`.
    pub state: RecordedState,
    /// The node's best copy of each partition.
    pub copies: Vec<Option<LoadedCopy>>,
    /// The last entry of the control log that the journal knows; without a journal, that of the kept file.
    pub recorded: (Generation, LogIndex),
    /// The last checkpoint in the files of this lineage.
    pub newest: Option<Moment>,
    /// The time of day at which the journal's last block was written; without a journal, that of the kept file.
    pub unix_ms: u64,
    /// The highest version that the node may have given to a write.
    pub version_max: Version,
    /// Whether the node has run in a later cluster of which it has no journal.
    pub knows_later_run: bool,
}

/// One loaded copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LoadedCopy {
    /// The cluster in which the copy was last written.
    pub cluster: ClusterId,
    /// The position of the copy's last effect.
    pub last: Position,
    /// Whether the copy is the partition at one point of its history. Only a kept file can have an incomplete copy.
    pub is_whole: bool,
    /// The copy has every write that was acknowledged before this moment.
    pub checkpoint: Option<Moment>,
}

impl JournalReport {
    /// Whether a report from a peer is within bounds and consistent.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.holdings.as_ref().is_none_or(|Holdings { state, copies, .. }| {
            state.offer.is_sound()
                && state.origin.is_sound()
                && copies.len() == state.offer.copies.len()
                && copies.len() <= limits::PARTITIONS_MAX
        })
    }
}

impl Holdings {
    /// The holdings of a kept file, which records neither checkpoints nor earlier clusters.
    pub(super) fn of_kept(report: &Report) -> Option<Self> {
        let offer = report.offer()?;
        let copy = |(last, holders): (&Option<Position>, &crate::keep::Holders)| {
            let is_whole = holders.in_sync.contains(offer.life.slot);
            Some(LoadedCopy { cluster: offer.cluster, last: (*last)?, is_whole, checkpoint: None })
        };
        Some(Self {
            state: RecordedState { offer: offer.clone(), level: report.level, ..RecordedState::default() },
            copies: offer.copies.iter().zip(&offer.holders).map(copy).collect(),
            recorded: (offer.generation, offer.index),
            unix_ms: report.unix_ms,
            knows_later_run: report.is_outdated(),
            ..Self::default()
        })
    }

    /// The last cluster that the node has recorded.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.state.offer.cluster
    }
}

impl LoadedCopy {
    /// Orders the copies of one partition, the best highest: whole copies first, then those of later clusters, then by
    /// position. Epochs begin anew in each cluster, so `depth` counts the clusters before this copy's in the lineage.
    pub(super) fn rank(&self, depth: Option<usize>) -> (bool, Option<usize>, Position) {
        (self.is_whole, depth.filter(|_| is_enforced(Rule::LaterClustersOutrank)), self.last)
    }
}
