//! The commands in the Raft log.

use bincode::{Decode, Encode};
use jumpgate_types::api::Recovered;
use jumpgate_types::base::{
    ClusterId, Epoch, Feature, InSyncChange, KeyHash, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version,
    limits,
};

use super::last_sets::{JournalProgress, LastSets, TakenCopy};
use super::{Force, Promise};
use crate::placement::Layout;

/// One decision. Nodes judge a command when they *apply* it, not when it is appended: the state may have changed in
/// between.
///
/// The position of a variant decides its encoding. So new commands go to the end, each with its level
/// ([`Command::level`]).
///
/// Four commands [found a cluster](crate::recovery::founding): [`Self::Found`], [`Self::Resume`], [`Self::Restore`] and
/// [`Self::RestoreWithLastSets`]. Only the first of them in a log has an effect.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Command {
    /// Founds an empty cluster.
    #[doc(alias = "FoundEmpty")]
    Found {
        /// The settings of the new cluster.
        settings: Settings,
        /// The slots of the cluster. A slot without a founder is empty until a process joins.
        slots: SlotSet,
        /// The processes that found the cluster, sorted by slot.
        founders: Vec<NodeId>,
    },
    /// Declares a node up: registers it in its slot, and makes it a learner of the partitions that it should hold.
    NodeUp {
        /// The node.
        node: NodeId,
    },
    /// Declares a node down: it stops being a primary or a learner, and keeps its vote. It leaves an in-sync set only
    /// if one of the `witnesses` remains in that set. The other members may be just as silent, and this node may be the
    /// only one that returns.
    ///
    /// A repeated `NodeDown` removes the node from the sets that have a witness by now.
    NodeDown {
        /// The node.
        node: NodeId,
        /// The nodes that the leader knew to be healthy when it proposed this.
        witnesses: SlotSet,
    },
    /// Changes the roster. Applies only if the roster is still `before`: a restart may have changed it.
    SetRoster {
        /// The roster that the change was made for.
        before: Roster,
        /// The new roster.
        after: Roster,
    },
    /// Begins a new generation after the loss of a majority. All nodes but the survivors are gone for good, and every
    /// partition begins a new epoch with the best surviving copy.
    Recover {
        /// The nodes that go on.
        survivors: Vec<NodeId>,
    },
    /// An operator gives up lost data. Each lost partition starts again: with a copy from its reserve if there is one,
    /// or else empty.
    AcceptLoss,
    /// Primaries change their in-sync sets. Each change applies only if the partition's record is still the one that it
    /// was made for.
    ChangeInSync(Vec<InSyncChange>),
    /// The node was told to stop. It hands its partitions over to in-sync nodes and gets no new ones.
    Stopping {
        /// The node.
        node: NodeId,
    },
    /// Raises the cluster's level, which all nodes must know. The rules and messages of that level apply from this
    /// entry on.
    RaiseLevel {
        /// The new level.
        to: Level,
    },
    /// Founds a cluster with the data in the files that its nodes wrote at a planned stop.
    #[doc(alias = "FoundFromKept")]
    Resume {
        /// The settings of the new cluster.
        settings: Settings,
        /// The slots of the cluster.
        slots: SlotSet,
        /// The processes that found the cluster, sorted by slot.
        founders: Vec<NodeId>,
        /// By partition: the slots with the longest kept copy. They become its in-sync set.
        in_sync: Vec<SlotSet>,
        /// By partition: the slots whose kept copies are shorter, but have every acknowledged write. They become its
        /// reserve.
        complete: Vec<SlotSet>,
        /// Which partitions are clean, lossy or lost.
        found: Recovery,
        /// How the previous cluster hashed keys. The new cluster must do the same.
        key_hash: KeyHash,
    },
    /// Founds a cluster with the data in its nodes' journals, and in any kept files.
    #[doc(alias = "FoundFromJournal")]
    Restore(Box<Restoration>),
    /// Replaces the cluster's promise. Nodes with journals write it to their disks.
    Promise(Promise),
    /// Like [`Self::Restore`]. The partitions that begin without a copy wait for the holders in their last sets.
    RestoreWithLastSets(Box<Restoration>, LastSets),
    /// Notes how far the nodes' journals are, and since when partitions have been waiting. From level 7 on it
    /// dismisses the stand-ins that have waited for those journals.
    NoteJournals {
        /// The cluster's clock.
        clock_ms: u64,
        /// What each process has reported.
        journals: Vec<(NodeId, JournalProgress)>,
    },
    /// Lets partitions without a primary continue.
    Revive(Vec<Revival>),
    /// Replaces the zones and the chosen primaries. It may come before the founding.
    SetLayout(Layout),
    /// Records the last force in the history of the cluster that is about to be founded.
    SetForce(Option<Force>),
    /// Like [`Self::Stopping`], for a node without Redis clients. A later [`Self::Stopping`] says that it has got one.
    StoppingClientless {
        /// The node.
        node: NodeId,
    },
}

/// The decision with what a partition without a primary continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Revival {
    /// The partition.
    pub partition: PartitionId,
    /// The decision applies only if the partition still has this epoch, and so has had no primary meanwhile.
    pub epoch: Epoch,
    /// The process that becomes its primary.
    pub node: NodeId,
    /// With what that process begins.
    pub source: Source,
    /// Whether a loss was accepted, by an operator or by the settings. If not, the copy is current.
    pub is_agreed: bool,
    /// No write that was acknowledged before this Unix time is missing. `None` if no such time is known.
    pub complete_until_ms: Option<u64>,
    /// New versions are higher than this, so that they repeat no version of a lost write.
    pub version_floor: Version,
}

impl Revival {
    /// Whether the numbers in a revival from a peer are within bounds.
    pub(super) fn is_sound(&self) -> bool {
        let is_of_other_node = matches!(self.source, Source::Loaded(copy) if copy.slot != self.node.slot);
        self.node.slot.index() < limits::NODES_MAX && self.version_floor.0 < 1 << 61 && !is_of_other_node
    }
}

/// With what a revived partition begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Source {
    /// A copy that the node has loaded.
    Loaded(TakenCopy),
    /// A copy that the node has yet to load. All copies in memory are dropped, which makes room for it, and a second
    /// revival follows.
    Journal,
    /// The node's copy in the reserve, and the newer writes of the other copies there.
    Reserve,
    /// Nothing.
    Empty,
}

/// The content of [`Command::Restore`]: the fields of [`Command::Resume`], and the origin of the data.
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
    /// The lineage of the data: the earlier clusters, oldest first. Each was founded from the files of the one before.
    pub ancestors: Vec<ClusterId>,
    /// The slots whose files the founding chose its copies from.
    pub taken: SlotSet,
    /// The slots in `taken` whose files are suspect: they may hold data that an earlier cluster gave up later. Such
    /// files are set aside instead of deleted.
    pub suspect: SlotSet,
    /// Whether the founding lacked the files of a node of the previous cluster. Those files may hold data that this
    /// cluster doesn't have.
    pub lacks_files: bool,
    /// The last log entry, of any ancestor, at which data may have been given up. Index 0 stands for that ancestor's
    /// founding.
    pub last_loss: Option<(ClusterId, LogIndex)>,
    /// Whether the cluster may lack writes that an ancestor had acknowledged.
    pub may_lack_writes: bool,
    /// Whether so much may be missing that an operator had to agree to the founding.
    pub is_agreed: bool,
    /// With `may_lack_writes`: no write that was acknowledged before this Unix time is missing. `None` if no such time
    /// is known.
    pub complete_until_ms: Option<u64>,
    /// The first value of the cluster's clock, which counts how long this cluster and its ancestors have run.
    pub clock_ms: u64,
    /// Every version that this cluster gives is higher than this, so that it repeats no version of a lost write.
    pub version_floor: Version,
}

impl Origin {
    /// How many ancestors are remembered. Files of older ancestors are treated like those of an unrelated cluster.
    pub const ANCESTORS_MAX: usize = 32;

    /// The ancestors, and then `cluster` itself.
    pub(crate) fn lineage(&self, cluster: ClusterId) -> Vec<ClusterId> {
        self.ancestors.iter().copied().chain([cluster]).collect()
    }

    /// Whether the numbers in an origin from a peer or a file are within bounds.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.ancestors.len() <= Self::ANCESTORS_MAX && self.clock_ms < 1 << 61 && self.version_floor.0 < 1 << 61
    }
}

/// The slots of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Roster {
    /// All slots that belong to the cluster. The leader lets in only processes of these slots.
    pub slots: SlotSet,
    /// Slots that an operator drains: their copies move to other nodes, and they keep their votes. A restart or
    /// `jumpgate node add` ends the drain, and so does the leader if too few other nodes are up.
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

/// How much of each partition is left after a forced recovery, or after a founding from files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Recovery {
    /// The number of partitions that have every acknowledged write: a survivor was in sync, or a kept copy is complete.
    pub clean: u32,
    /// Partitions that continue with a copy that may lack acknowledged writes.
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
    /// Whether this is one of the commands that found a cluster.
    pub(crate) const fn is_founding(&self) -> bool {
        matches!(self, Self::Found { .. } | Self::Resume { .. } | Self::Restore(_) | Self::RestoreWithLastSets(..))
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
            Self::RaiseLevel { .. } => Feature::Upgrades.level(),
            Self::Resume { .. } => Feature::KeptFiles.level(),
            Self::Restore(_) => Feature::Journals.level(),
            Self::Promise(_) => Feature::Promises.level(),
            Self::NoteJournals { journals, .. } if has_journal_off(journals.as_slice()) => {
                Feature::StandInsAwaitDisks.level()
            }
            Self::RestoreWithLastSets(..) | Self::NoteJournals { .. } => Feature::LastSets.level(),
            Self::Revive(_) => Feature::Revivals.level(),
            Self::SetLayout(_) => Feature::Layouts.level(),
            Self::SetForce(_) => Feature::Succession.level(),
            Self::StoppingClientless { .. } => Feature::ClientlessStops.level(),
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
        let restores = |Restoration { settings, founders, in_sync, complete, origin, .. }: &Restoration| {
            resumes(settings, founders, [in_sync, complete]) && origin.is_sound()
        };
        match self {
            Self::Found { settings, founders, .. } => settings.is_sound() && are_sound(founders),
            Self::NodeUp { node }
            | Self::NodeDown { node, .. }
            | Self::Stopping { node }
            | Self::StoppingClientless { node } => is_sound(node),
            Self::Recover { survivors } => are_sound(survivors),
            Self::RaiseLevel { to } => to.has(Feature::Upgrades),
            Self::Resume { settings, founders, in_sync, complete, .. } => {
                resumes(settings, founders, [in_sync, complete])
            }
            Self::Restore(restoration) => restores(restoration),
            Self::RestoreWithLastSets(restoration, last_sets) => {
                restores(restoration) && last_sets.is_sound(restoration.in_sync.len())
            }
            Self::NoteJournals { journals, .. } => journals.iter().all(|(node, _)| is_sound(node)),
            Self::Revive(revivals) => revivals.iter().all(Revival::is_sound),
            Self::SetLayout(layout) => layout.is_sound(),
            // Any set of slots is valid.
            Self::SetRoster { .. } | Self::AcceptLoss | Self::Promise(_) | Self::SetForce(_) => true,
            // Each change is checked when it is applied.
            Self::ChangeInSync(_) => true,
        }
    }
}

/// Whether some node has said that it has no journal.
const fn has_journal_off(mut journals: &[(NodeId, JournalProgress)]) -> bool {
    while let [(_, progress), rest @ ..] = journals {
        if matches!(progress, JournalProgress::Off) {
            return true;
        }
        journals = rest;
    }
    false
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
    /// Whether a cluster can be founded with these settings.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        (1..=limits::PARTITIONS_MAX).contains(&usize::from(self.partitions))
    }
}
