//! What a founder with a journal says about its files.

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, LogIndex, NodeId, Position, Version, limits};

use super::briefing::RecordedState;
use crate::keep::Report;

/// The time of a mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Moment {
    /// By the cluster's clock, which counts the time for which the cluster and those before it have run. Nodes keep it in
    /// step, and nobody sets it, so the marks of two nodes can be compared.
    pub clock_ms: u64,
    /// By the node's time of day, for operators.
    pub unix_ms: u64,
}

/// What a founder with a journal says, besides its [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct JournalReport {
    /// Its earlier processes whose last marks show when they ended.
    pub lives: Vec<NodeId>,
    /// What it has loaded from all its files; `None` if they name no cluster of level 4.
    pub holdings: Option<Holdings>,
}

/// What a node has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Holdings {
    /// The last that it knew. The offer has the positions of `copies`.
    pub state: RecordedState,
    /// Its best copy of each partition.
    pub copies: Vec<Option<HeldCopy>>,
    /// The last entry that its journal knows, or without one its kept file.
    pub recorded: (Generation, LogIndex),
    /// Its last mark.
    pub newest: Option<Moment>,
    /// The time of day of the last thing in its files.
    pub unix_ms: u64,
    /// The highest version in them.
    pub version_max: Version,
    /// Whether it knows that a later cluster has run, of which it has no journal.
    pub knows_later_run: bool,
}

/// One loaded copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeldCopy {
    /// The cluster that it is from.
    pub cluster: ClusterId,
    /// Its last effect.
    pub last: Position,
    /// Whether it is the partition at one point of its history.
    pub is_whole: bool,
    /// It has every write that was acknowledged before this.
    pub mark: Option<Moment>,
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
    /// What a kept file has. It knows neither marks nor earlier clusters.
    pub(super) fn of_kept(report: &Report) -> Option<Self> {
        let offer = report.offer()?;
        let copy = |(last, holders): (&Option<Position>, &crate::keep::Holders)| {
            let is_whole = holders.in_sync.contains(offer.life.slot);
            Some(HeldCopy { cluster: offer.cluster, last: (*last)?, is_whole, mark: None })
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

    /// The cluster that it knew last.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.state.offer.cluster
    }
}

impl HeldCopy {
    /// The order of copies of one partition; the best is the highest. Epochs begin anew in each cluster, so `depth` counts the
    /// clusters before this copy's.
    pub(super) fn rank(&self, depth: Option<usize>) -> (bool, Option<usize>, Position) {
        (self.is_whole, depth.filter(|_| is_enforced(Rule::LaterClustersOutrank)), self.last)
    }
}
