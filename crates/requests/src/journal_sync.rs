//! What a gateway asks of its node when it waits until writes are on disks, and what the node answers.

use std::fmt;
use std::time::Duration;

use jumpgate_types::base::PartitionId;

/// The writes that a caller wants on disks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncRequest {
    /// The partitions whose acknowledged writes are meant.
    pub scope: SyncScope,
    /// How many disks must have them. Even for one, every disk that could resume the partition is waited for.
    pub disks: usize,
    /// How long ago the first of the caller's unconfirmed writes arrived. If a recovery may have dropped writes since
    /// then, the outcome is [`SyncOutcome::InDoubt`].
    pub written_since: Duration,
    /// How long to wait; `None` for no limit.
    pub timeout: Option<Duration>,
}

impl SyncRequest {
    /// A request for one disk, without a timeout.
    #[must_use]
    pub const fn of(scope: SyncScope, written_since: Duration) -> Self {
        Self { scope, disks: 1, written_since, timeout: None }
    }
}

/// The partitions of a [`SyncRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncScope {
    /// These partitions, in any order. The wait lasts through a failover, and no other partition holds it up.
    Partitions(Vec<PartitionId>),
    /// All partitions except those that wait for an absent node.
    Served,
}

/// How a [`SyncRequest`] has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncOutcome {
    /// The writes survive any power cut.
    Synced {
        /// How many disks have them: at least as many as were asked for.
        disks: usize,
    },
    /// The timeout came first.
    TimedOut {
        /// How many disks have the writes; 0 if they aren't confirmed.
        disks: usize,
    },
    /// A recovery may have dropped the writes. Later writes can be confirmed.
    InDoubt,
    /// No node has a journal.
    NoJournal,
}

/// Why a write to some partition couldn't be confirmed now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncObstacle {
    /// No node has a journal.
    NoJournal,
    /// The cluster's level is below 6, where a confirmation doesn't wait for every disk that could resume a partition.
    LevelTooLow,
    /// The partition has no primary.
    NoPrimary,
    /// The journals of all its holders are behind, or they have none.
    NoCurrentDisk,
    /// Too few journals work to record the cluster's state.
    NoMajority,
    /// A holder's journal is still writing its copy of the partition.
    CopyNotOnDisk,
}

impl SyncObstacle {
    /// Whether only an operator can remove the obstacle, so that waiting is of no use.
    #[must_use]
    pub const fn is_lasting(self) -> bool {
        matches!(self, Self::NoJournal | Self::LevelTooLow)
    }

    /// Whether the cluster is at work on the obstacle, and needs no disk to be mended for that.
    #[must_use]
    pub const fn passes_by_itself(self) -> bool {
        matches!(self, Self::NoPrimary | Self::CopyNotOnDisk)
    }
}

impl fmt::Display for SyncObstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NoJournal => "no node has a journal",
            Self::LevelTooLow => "the cluster's upgrade isn't finished",
            Self::NoPrimary => "the partition has no primary",
            Self::NoCurrentDisk => "no node that holds the partition has a working journal",
            Self::NoMajority => "too few nodes have a working journal",
            Self::CopyNotOnDisk => "a node is still writing its copy of the partition to its disk",
        })
    }
}
