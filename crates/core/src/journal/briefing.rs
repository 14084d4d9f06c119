//! What the control core and the journal tell each other. Each side reads only the latest value from the other.

use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{ClusterId, Generation, Instant, Level, LogIndex, NodeId, SlotSet, Version};

use crate::control::{Origin, Promise};
use crate::keep::Offer;
use crate::placement::PartitionSet;

/// What the control core tells the journal.
#[derive(Clone, Debug, Default)]
pub struct Briefing {
    /// The [id of the journal](super::Files::journal) that this briefing is for. A process begins a new journal
    /// whenever it loads its files.
    pub journal: u64,
    /// The identity of this process.
    pub me: NodeId,
    /// Whether this process has known a founded cluster since it loaded its files.
    pub is_founded: bool,
    /// The state of the founded cluster, for the journal to record. `None` if this node is in no cluster or in one below level 4, and
    /// while a rejoining node has yet to find out whether the cluster has lost data since its files were written.
    pub state: Option<Arc<RecordedState>>,
    /// An instant, and the cluster's clock at that instant. The shards have been told of every entry that the control log had
    /// committed by then.
    pub current_at: Option<(Instant, u64)>,
    /// The version that this node's clock would give to a write.
    pub version: Version,
    /// The partitions that this node has in sync.
    pub held: PartitionSet,
    /// By partition: the instant up to which its in-sync nodes have it on their disks; [`Instant::ZERO`] if too few
    /// nodes are in sync. The journal reads this only for partitions that aren't in `held`.
    pub elsewhere: Vec<Instant>,
    /// What to do with the journal files that this process found when it loaded.
    pub inherited: Fate,
    /// What the promise file should have; `None` if it should stay as it is.
    pub promise: Option<Promise>,
    /// The run, for the journal to record with `state`.
    pub run: RecordedRun,
    /// Whether this process has founded the cluster, new and empty.
    pub began_empty: bool,
}

/// What a journal records about its run, from level 5 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RecordedRun {
    /// See [`Promise::run`].
    pub number: u64,
    /// The other nodes whose journals were behind. A read-only or hanging disk can't say that of itself.
    pub late: SlotSet,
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
    pub(super) fn last_loss(&self) -> Option<(ClusterId, LogIndex)> {
        let at_founding = self.origin.is_agreed || self.origin.lacks_files || !self.origin.suspect.is_empty();
        let is_own = at_founding || self.lossless_after > LogIndex::default();
        is_own.then_some((self.offer.cluster, self.lossless_after)).or(self.origin.last_loss)
    }
}

/// What to do with the journal files that a process has loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fate {
    /// Keep the files for now.
    #[default]
    Stay,
    /// Delete the files, but set aside those that are damaged or of another lineage.
    Delete,
    /// Set all files aside.
    SetAside,
}

/// What the journal tells the control core.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// See [`Briefing::journal`].
    pub journal: u64,
    /// The instant of the last synced checkpoint, and the partitions that it covers. A continued copy counts only if the
    /// earlier journal has its base, because a kept file may be in memory.
    pub on_disk: Option<(Instant, PartitionSet)>,
    /// When the last sync ended, or nothing was left to sync.
    pub synced_at: Instant,
    /// The size of the files that this journal has written and not yet deleted.
    pub bytes: u64,
    /// Why the journal can't write.
    pub trouble: Option<String>,
    /// Whether some copies lack their snapshot in the newest file.
    pub is_rewriting: bool,
    /// Whether a later snapshot on some disk has replaced each copy that the process loaded.
    pub has_replaced_inherited: bool,
    /// The promise that is on the disk; `None` while the journal is behind.
    pub promise: Option<Promise>,
    /// The shorter time of the last two syncs. A single slow sync says little about a disk.
    pub syncs_take: Duration,
}
