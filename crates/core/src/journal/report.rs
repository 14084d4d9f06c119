//! What a node with a journal tells the first leader about the files that it has loaded.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, Level, LogIndex, NodeId, PartitionId, Position, Version, limits};

use crate::control::{LastSets, Origin};
use crate::keep::{Offer, Report};

/// How far a partition's last checkpoint may lie before the newest checkpoint of any node, if no last set shows
/// that the copy is current. Each node syncs a checkpoint every second, but not at the same time as the others.
pub const LOST_MS_MAX: u64 = 3000;

/// The time of a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Moment {
    /// By the cluster's clock, which counts the time for which the cluster and those before it have run. Nodes keep it in
    /// step, and nobody sets it, so the checkpoints of two nodes can be compared.
    pub clock_ms: u64,
    /// By the node's time of day, for operators.
    pub unix_ms: u64,
}

/// What a node knows about its cluster, as its journal records it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecordedState {
    /// The members and the holders of each partition, as in a kept file. Its `copies` are filled in only by the loader.
    pub offer: Offer,
    /// The cluster's level.
    pub level: Level,
    /// The clusters that this cluster was founded from.
    pub origin: Origin,
    /// No operator has accepted a loss after this entry of the control log.
    pub lossless_after: LogIndex,
    /// The last log entry that is known to have given up data, while `lossless_after` also counts possible losses. Entry 0 stands for the beginning of the generation.
    pub certain_loss: (Generation, LogIndex),
    /// Whether the node's earlier files are to be set aside once they are replaced.
    pub has_suspect_files: bool,
}

impl RecordedState {
    /// The [`Origin::last_loss`] of a cluster that is founded from this state: this cluster's own possible loss, or
    /// else that of an ancestor.
    pub(crate) fn last_loss(&self) -> Option<(ClusterId, LogIndex)> {
        let at_founding = self.origin.is_agreed || self.origin.lacks_files || !self.origin.suspect.is_empty();
        let is_own = at_founding || self.lossless_after > LogIndex::default();
        is_own.then_some((self.offer.cluster, self.lossless_after)).or(self.origin.last_loss)
    }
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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// What shows whether the copies are current. Level 4 doesn't encode this field, so later messages carry it beside.
    pub evidence: Evidence,
}

/// What a node's files say about the last sets, and about its own part in them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Evidence {
    /// The last sets that belong to the journal's last state; `None` below level 6.
    pub last_sets: Option<LastSets>,
    /// The process whose memory or kept file was loaded.
    pub survivor: Option<NodeId>,
    /// By partition. Empty if an earlier release has reported.
    pub provenances: Vec<Provenance>,
}

/// Where one copy comes from. The log entries are those of the copy's cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Provenance {
    /// The last entry that its node had applied at the copy's last checkpoint.
    pub checkpointed: LogIndex,
    /// If the copy is a process's memory or kept file: the last entry of that process.
    pub survived: Option<LogIndex>,
    /// Whether the node's files are damaged, so that they may have had more.
    pub is_damaged: bool,
    /// Whether the process had newer writes in an incomplete copy.
    pub had_newer_writes: bool,
}

/// A copy that a node could contribute, and that no replica uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Spare {
    /// How far it goes.
    pub copy: LoadedCopy,
    /// Where it comes from.
    pub provenance: Provenance,
    /// Whether its shard has it. If not, it is only on the disk.
    pub is_loaded: bool,
}

impl Encode for Holdings {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { state, copies, recorded, newest, unix_ms, version_max, knows_later_run, evidence: _ } = self;
        (state, copies, recorded, newest, unix_ms, version_max, knows_later_run).encode(encoder)
    }
}

impl<Context> Decode<Context> for Holdings {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (state, copies, recorded, newest, unix_ms, version_max, knows_later_run) = Decode::decode(decoder)?;
        Ok(Self {
            state,
            copies,
            recorded,
            newest,
            unix_ms,
            version_max,
            knows_later_run,
            evidence: Evidence::default(),
        })
    }
}

bincode::impl_borrow_decode!(Holdings);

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
    /// The report with the `evidence` that its message has carried beside it.
    pub(crate) fn with_evidence(self, evidence: Evidence) -> Self {
        Self { holdings: self.holdings.map(|holdings| Holdings { evidence, ..holdings }), ..self }
    }

    /// Whether a report from a peer is within bounds and consistent.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.holdings.as_ref().is_none_or(Holdings::is_sound)
    }
}

impl Holdings {
    /// Whether holdings from a peer are within bounds and consistent.
    pub(crate) fn is_sound(&self) -> bool {
        let Self { state, copies, evidence, .. } = self;
        state.offer.is_sound()
            && state.origin.is_sound()
            && copies.len() == state.offer.copies.len()
            && copies.len() <= limits::PARTITIONS_MAX
            && evidence.last_sets.as_ref().is_none_or(|last_sets| last_sets.is_sound(copies.len()))
    }

    /// The loaded copy of `partition`.
    pub(crate) fn spare(&self, partition: PartitionId) -> Option<Spare> {
        let provenance = self.evidence.provenances.get(partition.index()).copied().unwrap_or_default();
        Some(Spare { copy: (*self.copies.get(partition.index())?)?, provenance, is_loaded: true })
    }

    /// All loaded copies.
    pub(crate) fn spares(&self) -> impl Iterator<Item = (PartitionId, Spare)> {
        (0..self.copies.len() as u16).map(PartitionId).filter_map(|partition| Some((partition, self.spare(partition)?)))
    }

    /// Replaces the copy of `partition`.
    pub(crate) fn set_spare(&mut self, partition: PartitionId, spare: Spare) {
        if partition.index() < self.copies.len() {
            self.evidence.provenances.resize(self.copies.len(), Provenance::default());
            self.evidence.provenances[partition.index()] = spare.provenance;
            self.copies[partition.index()] = Some(spare.copy);
            self.state.offer.copies[partition.index()] = Some(spare.copy.last);
        }
    }

    /// Whether these files have a cluster in common with the lineage `clusters`.
    pub(crate) fn shares_cluster_with(&self, clusters: &[ClusterId]) -> bool {
        self.state.origin.ancestors.iter().chain([&self.cluster()]).any(|cluster| clusters.contains(cluster))
    }

    /// The holdings of a kept file, which records neither checkpoints nor earlier clusters.
    pub(crate) fn of_kept(report: &Report) -> Option<Self> {
        let offer = report.offer()?;
        let copy = |(last, holders): (&Option<Position>, &crate::keep::Holders)| {
            let is_whole = holders.in_sync.contains(offer.life.slot);
            Some(LoadedCopy { cluster: offer.cluster, last: (*last)?, is_whole, checkpoint: None })
        };
        let provenance = Provenance { survived: Some(offer.index), ..Provenance::default() };
        Some(Self {
            state: RecordedState { offer: offer.clone(), level: report.level, ..RecordedState::default() },
            copies: offer.copies.iter().zip(&offer.holders).map(copy).collect(),
            recorded: (offer.generation, offer.index),
            unix_ms: report.unix_ms,
            knows_later_run: report.is_outdated(),
            evidence: Evidence {
                last_sets: None,
                survivor: Some(offer.life),
                provenances: vec![provenance; offer.copies.len()],
            },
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
