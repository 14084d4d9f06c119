//! Judges whether a node is healthy, and if not, why. The leader does this for every node. This file has the rules, and
//! the other files collect the evidence. `down` is the time after which a silent node is declared down.
//!
//! | a node | is | and then |
//! |---|---|---|
//! | hasn't acked for `down` | [`Verdict::Silent`] | it is declared down |
//! | reports workers without progress for three times `down` | [`Verdict::Hangs`] | the same, unless all nodes hang |
//! | gets too little CPU time while most voters get enough | [`Verdict::Starves`] | the same, if other nodes have its data |
//! | acks heartbeats, but confirms no log entries | [`Verdict::StreamStalls`] | it is declared down |
//!
//! A node can't be declared down while its lease runs. So the leader stops renewing the lease once the node is halfway
//! to a verdict ([`Measurements::falters`], [`Streams::falters`]). The supervisor acts on verdicts and decides when a
//! node may return.
//!
//! | file | has |
//! |---|---|
//! | `measurements` | round trips, loss, late wake-ups and hung workers, from the pulse plane |
//! | `streams` | progress on the stream plane, as the leader sees it |
//! | `adaptive_timeouts` | longer times for slow machines and lossy links |

pub(super) mod adaptive_timeouts;
pub(super) mod measurements;
pub(super) mod streams;

use std::time::Duration;

use jumpgate_types::base::{Instant, NodeId, Timing};
use measurements::Measurements;
use streams::Streams;

use super::ControlEvent;
use crate::raft::Raft;

/// A node's workers hang if they make no progress for this many times `down`. They get longer than the pulse, because
/// their signs of life wait behind their work, while the pulse has a thread of its own.
const STANDSTILL: u32 = 3;
/// A node counts as a witness if it has acked within this many thirds of `down`. That is three heartbeats by default. A
/// shorter time would miss nodes behind a lossy network, and a longer one would count nodes that have just died.
const WITNESS_THIRDS: u32 = 2;
/// A node that answers on the stream plane may have a silent pulse for this many times `down`.
const STREAM_PATIENCE: u32 = 3;

/// Why a node is unhealthy. If there are several reasons, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The node hasn't acked a heartbeat for this long.
    Silent(Duration),
    /// The node's workers have made no progress for this long.
    Hangs(Duration),
    /// The node wakes up late, by this many percent of the intended pause.
    Starves(u8),
    /// The node confirms no log entries.
    StreamStalls,
}

impl Verdict {
    /// What operators are told when `node` is declared down.
    pub(super) const fn event(self, node: NodeId) -> ControlEvent {
        match self {
            Self::Silent(silent_for) => ControlEvent::NodeSilent { node, silent_for },
            Self::Hangs(stalled_for) => ControlEvent::NodeHangs { node, stalled_for },
            Self::Starves(late_percent) => ControlEvent::NodeStarves { node, late_percent },
            Self::StreamStalls => ControlEvent::StreamStalls { node },
        }
    }
}

/// The faults that the leader tolerates in a node, because the cluster would be worse off without it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerated {
    pub(super) hanging: bool,
    pub(super) starving: bool,
}

/// What the leader knows about the health of all nodes at one moment.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    pub(super) now: Instant,
    pub(super) raft: &'a Raft,
    pub(super) measurements: &'a Measurements,
    pub(super) streams: &'a Streams,
}

impl Evidence<'_> {
    /// Why `node`, last heard at `heard_at`, should be declared down; `None` if it is healthy enough.
    pub(super) fn verdict(self, node: NodeId, heard_at: Instant, tolerated: Tolerated) -> Option<Verdict> {
        let Self { now, raft, measurements, streams } = self;
        let timing = raft.timing();
        // A node that answers on the stream plane is alive, and only its datagrams get lost, so it gets more time. That
        // time is still limited, because the node gets no leases meanwhile and can't serve reads.
        let answers = raft.peer_stream_heard_at(node).is_some_and(|at| now.since(at) <= timing.down);
        if now.since(heard_at) > timing.down * if answers { STREAM_PATIENCE } else { 1 } {
            Some(Verdict::Silent(now.since(heard_at)))
        } else if measurements.hangs(now, node, &timing) && !tolerated.hanging {
            Some(Verdict::Hangs(measurements.stalled_at(now, node)))
        } else if measurements.starves(node) && !tolerated.starving {
            Some(Verdict::Starves(measurements.late_percent(now, node).unwrap_or_default()))
        } else {
            streams.stalls(now, node, &timing).then_some(Verdict::StreamStalls)
        }
    }

    /// Whether `node` is certainly healthy, so that it may take over partitions. `me` is the leader.
    pub(super) fn is_witness(self, node: NodeId, me: NodeId) -> bool {
        let Self { now, raft, measurements, streams } = self;
        let timing = raft.timing();
        let is_alive = node == me || acked_lately(now, raft, node) && !streams.stalls(now, node, &timing);
        is_alive && !measurements.hangs(now, node, &timing) && !measurements.starves(node)
    }
}

/// Whether `node` has acked one of the leader's last heartbeats.
pub(super) fn acked_lately(now: Instant, raft: &Raft, node: NodeId) -> bool {
    raft.peer_acked_at(node).is_some_and(|acked| now.since(acked) <= raft.timing().down * WITNESS_THIRDS / 3)
}

impl Measurements {
    /// Whether `node`'s workers hang, so that clients and other nodes get no data from that node.
    pub(super) fn hangs(&self, now: Instant, node: NodeId, timing: &Timing) -> bool {
        self.stalled_at(now, node) > timing.down * STANDSTILL
    }

    /// Whether `node` starves or its workers are about to hang. Such a node gets no new lease.
    pub(super) fn falters(&self, now: Instant, node: NodeId, timing: &Timing) -> bool {
        self.lags(now, node, timing) || self.starves(node)
    }

    /// Whether `node`'s workers are about to hang.
    pub(super) fn lags(&self, now: Instant, node: NodeId, timing: &Timing) -> bool {
        self.stalled_at(now, node) > timing.down * STANDSTILL / 2
    }
}
