//! Requests that a shard works on, and their origins.

use jumpgate_types::api::Request;
use jumpgate_types::base::{Epoch, Instant, NodeId, PartitionId, RequestId, SlotSet};

/// How a follower passes a `Get` or a `Put` to its primary. A run always takes the direct path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// As [`FollowerMode`](jumpgate_types::base::FollowerMode) says.
    Configured,
    /// Past the leader, while that works. The caller must repeat a request that fails before its time is over.
    Direct,
}

/// A request and its origin.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) origin: Origin,
    pub(super) request: Request,
    /// It isn't begun after this time. That holds even if it has got more time.
    pub(super) deadline: Instant,
    /// When it last got [more time](super::long_runs).
    pub(super) extended_at: Option<Instant>,
    /// The size of its last draft, if that was a write with a long reply which had to wait.
    pub(super) moved_bytes: u32,
    pub(super) path: Path,
    pub(super) hops: u8,
    pub(super) epoch_min: Epoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Client(RequestId),
    Peer { node: NodeId, id: RequestId, until: Instant },
}

/// A request that waits for a replica or another node.
#[derive(Debug)]
pub(super) enum InFlight {
    /// A write that waits for a commit in this shard.
    Writing { origin: Origin, deadline: Instant },
    /// A request that another node handles.
    Forwarded { to: NodeId, work: Box<Work> },
    /// Without a quorum: a read that was sent to all surviving copies. `asked` has the nodes that haven't refused.
    Survivors { work: Box<Work>, partition: PartitionId, asked: SlotSet, ask_again_at: Instant, gives_up_at: Instant },
}

impl InFlight {
    pub(super) fn deadline(&self) -> Instant {
        match self {
            Self::Writing { deadline, .. } => *deadline,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.answer_by(),
        }
    }

    pub(super) const fn origin(&self) -> Origin {
        match self {
            Self::Writing { origin, .. } => *origin,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.origin,
        }
    }

    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Writing { .. } => true,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.request.operation.is_write(),
        }
    }
}
