//! What the control core and the journal tell each other. Each reads only the other's latest word.

use std::sync::Arc;

use bincode::{Decode, Encode};
use jumpgate_types::base::{ClusterId, Generation, Instant, Level, LogIndex, NodeId, Version};

use crate::control::Origin;
use crate::keep::Offer;
use crate::placement::PartitionSet;

/// What the control core tells the journal.
#[derive(Clone, Debug, Default)]
pub struct Briefing {
    /// The [journal](super::Files::journal) that it is for. A process makes another one whenever it loads its files.
    pub journal: u64,
    /// The identity of this process.
    pub me: NodeId,
    /// Whether it has known a founded cluster since it loaded its files.
    pub is_founded: bool,
    /// That cluster; `None` below level 4.
    pub state: Option<Arc<RecordedState>>,
    /// The shards know all that was decided before this instant. With it comes the cluster's clock at that instant.
    pub current_at: Option<(Instant, u64)>,
    /// The version that this node's clock would give to a write.
    pub version: Version,
    /// The partitions that this node has in sync.
    pub held: PartitionSet,
    /// For each of the others: until when it is on the disks of the nodes that have it; [`Instant::ZERO`] if these are too few.
    pub elsewhere: Vec<Instant>,
    /// What becomes of the files that were there when it loaded.
    pub inherited: Fate,
}

/// What a node knows about its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecordedState {
    /// As in a kept file, without copies.
    pub offer: Offer,
    /// The cluster's level.
    pub level: Level,
    /// The clusters before it.
    pub origin: Origin,
    /// No loss was accepted after this entry.
    pub lossless_after: LogIndex,
    /// When data was last given up for certain. Entry 0 stands for the beginning of the generation.
    pub certain_loss: (Generation, LogIndex),
    /// Whether the node's earlier files are to be set aside once they are replaced.
    pub has_doubtful_files: bool,
}

impl RecordedState {
    /// The [`Origin::last_loss`] of a cluster that goes on from here.
    pub(super) fn last_loss(&self) -> Option<(ClusterId, LogIndex)> {
        let at_founding = self.origin.is_agreed || self.origin.lacks_files || !self.origin.doubtful.is_empty();
        let is_own = at_founding || self.lossless_after > LogIndex::default();
        is_own.then_some((self.offer.cluster, self.lossless_after)).or(self.origin.last_loss)
    }
}

/// What becomes of files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fate {
    /// They stay for now.
    #[default]
    Stay,
    /// They are deleted, except those that weren't read to their end.
    Delete,
    /// They are set aside.
    SetAside,
}

/// What the journal tells the control core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// See [`Briefing::journal`].
    pub journal: u64,
    /// The instant of the last synced mark, and the partitions whose own images it covers.
    pub on_disk: Option<(Instant, PartitionSet)>,
    /// When the last sync ended, or nothing was left to sync.
    pub synced_at: Instant,
    /// The size of the files that it has written and still has.
    pub bytes: u64,
    /// Why it can't write.
    pub trouble: Option<String>,
    /// Whether some copies lack their image in the newest file.
    pub is_rewriting: bool,
    /// Whether each copy that it has loaded has a successor on a disk.
    pub has_replaced_inherited: bool,
}
