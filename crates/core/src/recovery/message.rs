//! What the recovery machines of two nodes tell each other. [`crate::node::message`] gives each message its place on
//! the wire. The structs are encoded as they stand, so their fields never change.

use bincode::{Decode, Encode};
use jumpgate_types::base::{ClusterId, LogIndex, NodeId, SlotSet, Version};

use super::founding::{Claim, Hearing, SideClaim, Standing};
use crate::control::JournalProgress;
use crate::journal::{Evidence, Finding, Holdings};
use crate::placement::PartitionSet;

/// The variants of [`ControlMessage`](crate::node::message::ControlMessage) that belong to recovery.
#[derive(Debug)]
pub(crate) enum Message {
    AskJournal { at: u64, clock_ms: u64, has_journal: bool },
    JournalNote(Box<JournalNote>),
    Spares(Box<SpareReport>),
    Readable(Box<(Holdings, Evidence)>),
    SyncJournal { at: u64 },
    JournalSynced { asked_at: u64, partitions: PartitionSet },
}

/// The variants of [`PulseMessage`](crate::node::message::PulseMessage) that belong to recovery. They pass between any
/// two processes, in a cluster or not.
#[derive(Debug)]
pub(crate) enum Pulse {
    Folder(FolderNote),
    Standing(Standing),
    Hearing(Hearing),
    Claim(Box<Claim>),
    Outsiders(SlotSet),
    Side(Box<SideClaim>),
}

/// A node's report to all others about its kept files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct FolderNote {
    /// The cluster and the ended process whose file the sender has loaded.
    pub loaded: Option<(ClusterId, NodeId)>,
    /// Its files that are set aside.
    pub set_aside: SetAside,
}

/// The files that a node has set aside.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SetAside {
    /// Their number.
    pub files: u32,
    /// Their size.
    pub bytes: u64,
    /// Whether they leave too little disk space for the kept file of the next stop.
    pub leave_no_room: bool,
}

/// What each node of a cluster with journals tells all others about its files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SpareReport {
    /// How far its journal is; `None` before its first checkpoint, and below level 7 also without a journal.
    pub progress: Option<JournalProgress>,
    /// The partitions without a primary that it has looked for, in their order.
    pub findings: Vec<Finding>,
    /// The highest version that it may have given to a write.
    pub version_max: Version,
    /// Whether it has files with writes that the cluster has gone on without.
    pub has_newer_files: bool,
}

/// What a node answers about its journal.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct JournalNote {
    /// The `at` of the question.
    pub asked_at: u64,
    /// The cluster's clock.
    pub clock_ms: u64,
    /// The last decided log entry, if the sender leads.
    pub decided: Option<LogIndex>,
    /// Its journal, if it has one.
    pub disk: Option<DiskNote>,
}

/// The state of a journal.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DiskNote {
    /// The age of the last synced checkpoint.
    pub age_ms: Option<u64>,
    /// The partitions that are on the disk up to that checkpoint.
    pub partitions: PartitionSet,
    /// The size of its files.
    pub bytes: u64,
    /// Whether the journal is writing snapshots.
    pub is_rewriting: bool,
    /// Why it falls behind.
    pub trouble: Option<String>,
    /// How many partitions it has that the cluster has lost.
    pub lost_partitions: u32,
}
