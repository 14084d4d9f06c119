//! The commands in the Raft log.

use bincode::{Decode, Encode};
use jumpgate_types::api::Recovered;
use jumpgate_types::base::{
    ClusterId, InSyncChange, KeyHash, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version, limits,
};

/// One decision. Nodes judge a command when they *apply* it, not when it is appended: the state may have changed in
/// between.
///
/// The position of a variant decides its encoding. So new commands go to the end, each with its level
/// ([`Command::level`]).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// The first command of a cluster: its settings and founders. Later ones have no effect.
    #[doc(alias = "FoundEmpty")]
    Found {
        /// The settings.
        settings: Settings,
        /// The slots of the cluster. A slot without a founder is empty until a process joins.
        slots: SlotSet,
        /// The processes that found it.
        founders: Vec<NodeId>,
    },
    /// The node is registered in its slot, and learns the partitions that it should hold.
    NodeUp {
        /// The node.
        node: NodeId,
    },
    /// The node is silent and loses its data roles, not its vote. It leaves an in-sync set only if a witness remains
    /// there: the other members may be just as silent, and this node may be the one that returns.
    ///
    /// A repeated `NodeDown` removes the node from the sets that have a witness by now.
    NodeDown {
        /// The node.
        node: NodeId,
        /// The nodes that were heard shortly before the leader proposed this.
        witnesses: SlotSet,
    },
    /// Changes the roster. Applies only if the roster is still `before`: a restart may have changed it.
    SetRoster {
        /// The roster that the change was made for.
        before: Roster,
        /// The new roster.
        after: Roster,
    },
    /// The first command of a new generation. All other nodes are gone for good, and every partition begins a new epoch
    /// with what the survivors hold.
    Recover {
        /// The nodes that go on.
        survivors: Vec<NodeId>,
    },
    /// An operator gives up lost data: partitions without a complete copy start over empty.
    AcceptLoss,
    /// Primaries change their in-sync sets. Each change applies only if the partition's record is still the one that it
    /// was made for.
    ChangeInSync(Vec<InSyncChange>),
    /// The node was told to stop. It hands its partitions over to in-sync nodes and gets no new ones.
    Stopping {
        /// The node.
        node: NodeId,
    },
    /// All nodes know this level. Its rules and messages count from here on.
    RaiseLevel {
        /// The new level.
        to: Level,
    },
    /// Like [`Self::Found`], with data that the founders kept while no node ran.
    #[doc(alias = "FoundFromKept")]
    Resume {
        /// The settings.
        settings: Settings,
        /// The slots of the cluster.
        slots: SlotSet,
        /// The processes that found it.
        founders: Vec<NodeId>,
        /// The slots whose copies continue, by partition.
        in_sync: Vec<SlotSet>,
        /// The slots whose copies are complete, too, but not equal to those, by partition.
        complete: Vec<SlotSet>,
        /// What was found of each partition.
        found: Recovery,
        /// How keys were hashed, and are from then on.
        key_hash: KeyHash,
    },
    /// Like [`Self::Resume`], if some founders have a journal.
    #[doc(alias = "FoundFromJournal")]
    Restore(Box<Restoration>),
}

/// The fields of [`Command::Resume`], and where the data comes from.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[allow(missing_docs, reason = "they are those of the variant")]
pub struct Restoration {
    pub settings: Settings,
    pub slots: SlotSet,
    pub founders: Vec<NodeId>,
    pub in_sync: Vec<SlotSet>,
    pub complete: Vec<SlotSet>,
    pub found: Recovery,
    pub key_hash: KeyHash,
    pub origin: Origin,
}

/// Where the data of a cluster comes from, if journals had a part in its founding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Origin {
    /// The clusters that it was founded from, one from the other, the earliest first.
    pub ancestors: Vec<ClusterId>,
    /// The slots whose files were considered.
    pub taken: SlotSet,
    /// Those of them whose files may have data that was given up after they were written.
    pub doubtful: SlotSet,
    /// Whether the files of some node of the last cluster weren't considered. They may have anything.
    pub lacks_files: bool,
    /// The last entry of an ancestor in which data may have been given up; entry 0 stands for its founding.
    pub last_loss: Option<(ClusterId, LogIndex)>,
    /// Whether acknowledged writes may be missing, and whether an operator had to agree to that.
    pub may_lack_writes: bool,
    /// See `may_lack_writes`.
    pub is_agreed: bool,
    /// If they may: the time of day up to which none is, if there is one.
    pub complete_until_ms: Option<u64>,
    /// Where the cluster's clock begins.
    pub clock_ms: u64,
    /// All its versions are higher.
    pub version_floor: Version,
}

impl Origin {
    /// How many ancestors are remembered. Files of earlier ones count as those of another run.
    pub const ANCESTORS_MAX: usize = 32;

    /// Whether its numbers are within bounds.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.ancestors.len() <= Self::ANCESTORS_MAX && self.clock_ms < 1 << 61 && self.version_floor.0 < 1 << 61
    }
}

/// The slots of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Roster {
    /// All slots that belong to it. Their processes are let in.
    pub slots: SlotSet,
    /// Slots whose copies move to other nodes until they restart or are added again. They keep their votes.
    pub draining: SlotSet,
    /// Slots that leave the cluster once they hold nothing.
    pub leaving: SlotSet,
    /// Slots whose process has been away for long. Other nodes hold their copies until it returns.
    pub absent: SlotSet,
    /// The number of copies of each value, the primary's included.
    pub replicas: u8,
}

impl Roster {
    /// The slots that should hold data.
    #[must_use]
    pub const fn staying(&self) -> SlotSet {
        self.slots.difference(self.draining).difference(self.leaving).difference(self.absent)
    }

    /// Whether `slot` should hold data.
    #[must_use]
    pub const fn stays(&self, slot: Slot) -> bool {
        self.staying().contains(slot)
    }
}

/// What a forced recovery found, or a founding with kept data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// Partitions with a survivor that was in sync, or with a complete kept copy.
    pub clean: u32,
    /// Partitions with only an incomplete copy. It continues, and acknowledged writes may be missing.
    pub lossy: Vec<PartitionId>,
    /// Partitions without any copy.
    pub lost: Vec<PartitionId>,
}

impl From<&Recovery> for Recovered {
    fn from(recovery: &Recovery) -> Self {
        let numbers = |partitions: &[PartitionId]| partitions.iter().map(|partition| partition.0).collect();
        Self { clean: recovery.clean, lossy: numbers(&recovery.lossy), lost: numbers(&recovery.lost) }
    }
}

impl Command {
    /// Whether this is one of the three commands that found a cluster.
    pub(crate) const fn is_founding(&self) -> bool {
        matches!(self, Self::Found { .. } | Self::Resume { .. } | Self::Restore(_))
    }

    /// The first level that has this command.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Found { .. }
            | Self::NodeUp { .. }
            | Self::NodeDown { .. }
            | Self::SetRoster { .. }
            | Self::Recover { .. }
            | Self::AcceptLoss
            | Self::ChangeInSync(_)
            | Self::Stopping { .. } => Level::FIRST,
            Self::RaiseLevel { .. } | Self::Resume { .. } => Level::SECOND,
            Self::Restore(_) => Level::FOURTH,
        }
    }

    /// Whether the numbers in a command from a peer are within bounds. Whether the command applies is decided later.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let is_sound = |node: &NodeId| node.slot.index() < limits::NODES_MAX;
        // Sorted by slot, without duplicates.
        let are_sound = |nodes: &[NodeId]| nodes.is_sorted_by(|a, b| a.slot < b.slot) && nodes.iter().all(is_sound);
        let resumes = |settings: &Settings, founders: &[NodeId], sets: [&Vec<SlotSet>; 2]| {
            let is_whole = |sets: &&Vec<SlotSet>| sets.len() == usize::from(settings.partitions);
            settings.is_sound() && are_sound(founders) && sets.iter().all(is_whole)
        };
        match self {
            Self::Found { settings, founders, .. } => settings.is_sound() && are_sound(founders),
            Self::NodeUp { node } | Self::NodeDown { node, .. } | Self::Stopping { node } => is_sound(node),
            Self::Recover { survivors } => are_sound(survivors),
            Self::RaiseLevel { to } => *to > Level::FIRST,
            Self::Resume { settings, founders, in_sync, complete, .. } => {
                resumes(settings, founders, [in_sync, complete])
            }
            Self::Restore(restoration) => {
                let Restoration { settings, founders, in_sync, complete, origin, .. } = &**restoration;
                resumes(settings, founders, [in_sync, complete]) && origin.is_sound()
            }
            // Any set of slots is valid.
            Self::SetRoster { .. } | Self::AcceptLoss => true,
            // Each change is checked when it is applied.
            Self::ChangeInSync(_) => true,
        }
    }
}

/// The settings that a cluster is founded with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Settings {
    /// The number of partitions.
    pub partitions: u16,
    /// The number of copies of each value, the primary's included.
    pub replicas: u8,
    /// Writes are refused with fewer copies.
    pub min_copies: u8,
}

impl Settings {
    /// Whether a cluster can be founded with them.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        (1..=limits::PARTITIONS_MAX).contains(&usize::from(self.partitions))
    }
}
