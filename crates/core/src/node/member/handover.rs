//! Planned transfer of leadership.
//!
//! ```text
//! requested ──▶ no lease is granted or extended ──▶ all leases have ended ──▶ Raft transfers: TimeoutNow, forced election
//!                                                                             ├ the successor leads: this node follows
//!                                                                             └ none leads in time: leases continue
//! ```
//!
//! The order matters. A forced election breaks the voters' promises, and leases depend on them. If a successor were
//! elected while a lease runs, it could move the partitions of the lease's holder, which would go on answering reads.

use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Instant, NodeId};

use super::Member;
use crate::raft::ProposeError;

/// A transfer under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    to: NodeId,
    /// When the last of the leases ends that were granted before the transfer was requested.
    leases_end_at: Instant,
    /// Whether the leases have ended, and Raft was told to transfer.
    has_begun: bool,
}

impl Member {
    /// Whether this leader grants no leases, because a transfer waits for them to end.
    pub(super) fn withholds_leases(&self) -> bool {
        forbids(Rule::TransferAwaitsLeases, self.handover.is_some())
    }

    /// When the transfer can continue.
    pub(super) fn handover_deadline(&self) -> Instant {
        self.handover.filter(|handover| !handover.has_begun).map_or(Instant::FAR, |handover| handover.leases_end_at)
    }

    /// The best successor: the voter with the longest log, among those that were heard lately, aren't stopping and get
    /// enough CPU time. Nodes that are drained or leaving come last.
    pub(super) fn successor(&self, now: Instant) -> Option<NodeId> {
        let stays = |node: NodeId| self.state.settings().is_none() || self.state.roster().stays(node.slot);
        let is_heard = |node: &NodeId| {
            self.raft.peer_acked_at(*node).is_some_and(|acked| now.since(acked) < self.raft.timing().election)
        };
        let others =
            self.raft.membership().voters.iter().copied().filter(|&node| node != self.me && !self.is_leaving(node));
        let others = others.filter(|&node| !self.measurements.starves(node));
        others.filter(is_heard).max_by_key(|&node| (stays(node), self.raft.match_index(node), std::cmp::Reverse(node)))
    }

    /// Whether `node` was told to stop, which makes it unfit as a successor: it would have to hand over again at once,
    /// or has ended already. A transfer to a node that doesn't answer costs the leader its leadership, because only a
    /// new term cancels the order to campaign.
    fn is_leaving(&self, node: NodeId) -> bool {
        let stops = self.state.stopping().union(self.state.let_go());
        stops.contains(node.slot) && self.state.node(node.slot).node == Some(node) || self.supervisor.is_stopping(node)
    }

    /// Begins a transfer to the voter `to`.
    ///
    /// # Errors
    /// The reason if it can't begin.
    pub(super) fn begin_handover(&mut self, now: Instant, to: NodeId) -> Result<(), String> {
        if self.handover.is_some() || self.raft.transferring().is_some() {
            return Err("leadership is being handed over already".to_owned());
        }
        if !self.raft.is_ready_leader() {
            return Err("this node isn't the leader, or was only just elected".to_owned());
        }
        if self.is_leaving(to) {
            return Err("the other node was told to stop".to_owned());
        }
        let leases_end_at = self.granter.all_end_at().max(self.leases.ends_at()).max(now);
        self.handover = Some(Handover { to, leases_end_at, has_begun: false });
        Ok(())
    }

    /// Continues a transfer.
    pub(super) fn advance_handover(&mut self, now: Instant) {
        let leads = self.is_leader();
        let Some(handover) = &mut self.handover else { return };
        if !leads {
            self.handover = None;
        } else if !handover.has_begun {
            let leases_have_ended = requires(Rule::TransferAwaitsLeases, now > handover.leases_end_at);
            if leases_have_ended {
                handover.has_begun = true;
                let to = handover.to;
                match self.raft.transfer(now, to) {
                    Ok(()) | Err(ProposeError::Busy) => {}
                    Err(_) => self.handover = None,
                }
            }
        } else if self.raft.transferring().is_none() {
            self.handover = None;
        }
    }

    /// Hands leadership over if this leader drains, leaves the cluster or stops.
    pub(super) fn maybe_abdicate(&mut self, now: Instant) {
        if self.handover.is_some() || !self.raft.is_ready_leader() || self.state.settings().is_none() {
            return;
        }
        if (!self.state.roster().stays(self.me.slot) || self.stops())
            && now >= self.abdicate_at
            && let Some(successor) = self.successor(now)
        {
            // If the successor doesn't take over, try again later.
            self.abdicate_at = now + self.raft.timing().election * 5;
            let _ = self.begin_handover(now, successor);
        }
    }
}
