//! What a kept file says about its cluster, and what a node reports about that file to the first leader.

use bincode::{Decode, Encode};
use jumpgate_types::base::{
    ClusterId, Feature, Generation, Incarnation, KeyHash, Level, LogIndex, NodeId, Position, SlotSet, Term, limits,
};

use crate::raft::Membership;

/// What a node knew about its cluster, with its whole log applied, and which copies it has kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Offer {
    /// The identity of the process that wrote the file.
    pub life: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's generation.
    pub generation: Generation,
    /// The term of the last log entry.
    pub term: Term,
    /// The index of the last log entry.
    pub index: LogIndex,
    /// How keys are hashed.
    pub key_hash: KeyHash,
    /// The members by the newest log entry that sets them. See [`Offer::outside`] for its learners.
    pub members: Membership,
    /// The registered nodes by slot, whose copies count.
    pub registered: Vec<Option<NodeId>>,
    /// The holders of each partition.
    pub holders: Vec<Holders>,
    /// The last effect in the node's own copy of each partition; `None` without a copy.
    pub copies: Vec<Option<Position>>,
}

/// The holders of one partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Holders {
    /// The copies with every acknowledged write.
    pub in_sync: SlotSet,
    /// Incomplete copies.
    pub learners: SlotSet,
    /// The best of the copies that aren't in sync. A founding uses them if no in-sync copy is left.
    pub counting: SlotSet,
}

/// What a process without a cluster says about its kept data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum KeptData {
    /// The node has no kept file.
    #[default]
    Nothing,
    /// The node had data, but has no kept file that can be used.
    Unusable,
    /// The node has loaded a kept file with this offer.
    Offer(Box<Offer>),
}

/// What a founder says about its folder.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Report {
    /// The file that the founder has read.
    pub data: KeptData,
    /// The level at which a cluster continues with that file.
    pub level: Level,
    /// The Unix time at which that file was written; 0 if it is unknown.
    pub unix_ms: u64,
    /// The stopped clusters after which this node has run in a later cluster. Their files may lack acknowledged writes.
    pub superseded: Vec<ClusterId>,
}

impl From<KeptData> for Report {
    /// The report of release 0.2.0, which sends only this part.
    fn from(data: KeptData) -> Self {
        Self { data, level: Feature::KeptFiles.level(), ..Self::default() }
    }
}

impl Report {
    /// The offer, if there is one.
    #[must_use]
    pub fn offer(&self) -> Option<&Offer> {
        match &self.data {
            KeptData::Offer(offer) => Some(offer),
            KeptData::Nothing | KeptData::Unusable => None,
        }
    }

    /// Whether the node itself knows that its offer may lack acknowledged writes.
    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.offer().is_some_and(|offer| self.superseded.contains(&offer.cluster))
    }

    /// The report for a leader of release 0.2.0, which would take any offer for complete.
    #[must_use]
    pub fn for_second_level(&self) -> KeptData {
        if self.is_outdated() || self.level.has(Feature::KeptFileLevels) {
            KeptData::Unusable
        } else {
            self.data.clone()
        }
    }
}

impl Offer {
    /// The configured slots that didn't belong to the cluster. Format 1 has no field for them, so they stand among the
    /// learners without an incarnation. Release 0.2.0 ignores the learners of an offer.
    #[must_use]
    pub fn outside(&self) -> SlotSet {
        let is_placeholder =
            |node: &&NodeId| node.incarnation == Incarnation::default() && node.slot.index() < limits::NODES_MAX;
        self.members.learners.iter().filter(is_placeholder).map(|node| node.slot).collect()
    }

    /// The same offer with `slots` as [`Offer::outside`].
    #[must_use]
    pub fn with_outside(mut self, slots: SlotSet) -> Self {
        self.members.learners = slots.iter().map(|slot| NodeId::new(slot, Incarnation::default())).collect();
        self
    }

    /// The order of offers from one cluster; the newest is the highest.
    pub(crate) fn age(&self) -> (Generation, Term, LogIndex) {
        (self.generation, self.term, self.index)
    }

    /// Whether an offer from a peer is within bounds and consistent.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        (1..=limits::PARTITIONS_MAX).contains(&self.holders.len())
            && self.copies.len() == self.holders.len()
            && self.registered.len() <= limits::NODES_MAX
            && self.life.slot.index() < limits::NODES_MAX
            && self.cluster != ClusterId::NONE
    }
}
