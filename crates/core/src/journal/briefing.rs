//! What the control core and the journal tell each other. Each side reads only the latest value from the other.

use std::sync::Arc;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{ClusterId, Epoch, Instant, LogIndex, NodeId, PartitionId, SlotSet, Version};
use jumpgate_types::redis::JournalActivity;

use super::report::{RecordedState, Spare};
use crate::control::{Force, LastSets, Promise};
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
    /// The last sets of that state; `None` below level 6.
    pub last_sets: Option<LastSets>,
    /// The last log entry that the shards have been told of; `None` below level 6.
    pub applied: Option<LogIndex>,
    /// What to look for in the files.
    pub search: Arc<Search>,
    /// An instant, and the cluster's clock at that instant. The shards have been told of every entry that the control log had
    /// committed by then.
    pub current_at: Option<(Instant, u64)>,
    /// Clients wait for a checkpoint with a later instant than this. `current_at` is later.
    pub checkpoint_after: Instant,
    /// Whether clients have lately waited for this node's disk, so that more are expected.
    pub has_waiters: bool,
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
    /// The cluster's last force, for the journal to record with `state`.
    pub force: Option<Force>,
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

/// The copies that the journal should look for in its files, because their partitions have no primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Search {
    /// The cluster's lineage.
    pub(crate) clusters: Vec<ClusterId>,
    pub(crate) wanted: Vec<Wanted>,
}

/// One partition of a [`Search`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) partition: PartitionId,
    pub(crate) epoch: Epoch,
    /// Whether the copy is to be loaded, and not only described.
    pub(crate) loads: bool,
}

/// What a node has of a partition without a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Finding {
    /// The partition.
    pub partition: PartitionId,
    /// Its epoch. The finding is outdated once the partition has another.
    pub epoch: Epoch,
    /// The node's best copy.
    pub spare: Option<Spare>,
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
    /// The disk's last error, until the journal has caught up. A disk that is only too slow has none.
    pub disk_error: Option<String>,
    /// Whether some copies lack their snapshot in the newest file.
    pub is_rewriting: bool,
    /// Whether a later snapshot on some disk has replaced each copy that the process loaded.
    pub has_replaced_inherited: bool,
    /// Whether this journal has written a file with writes that the cluster has gone on without.
    pub has_newer_files: bool,
    /// The promise that is on the disk; `None` while the journal is behind.
    pub promise: Option<Promise>,
    /// The shorter time of the last two syncs. A single slow sync says little about a disk.
    pub syncs_take: Duration,
    /// The [`Briefing::applied`] of the last synced checkpoint that covers all copies of the node.
    pub all_synced: Option<LogIndex>,
    /// The last search, and its result.
    pub found: Arc<(Search, Vec<Finding>)>,
    /// For `INFO`.
    pub activity: JournalActivity,
}
