//! A planned stop, as the leader sees it. `member/stopping.rs` has the side of the stopping node.
//!
//! ```text
//! told to stop ─▶ hands leadership over ─▶ Stopping ─▶ its primaries give their partitions away ─▶ NodeDown ─▶ process ends
//!                 (if it leads)                        (one by one: no write is cut off)           │
//!                                                         if it leads nothing, the others have all its data,
//!                                                         and they are a majority without it
//! ```
//!
//! So no failure has to be detected: the node has left all in-sync sets before it ends. Until then it acknowledges
//! writes like any backup. If the others can't do without it, the leader doesn't let it go, and the process ends at its
//! own time limit.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Instant, LogIndex, NodeId, Options, SlotSet};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState};
use crate::raft::Raft;

/// If nodes keep their data in files, a stopping node is let go only after this time. So if all nodes are told to stop
/// within it, none has left an in-sync set, and all their files are complete.
const ENDS_TOGETHER_WITHIN: Duration = Duration::from_secs(2);

impl Supervisor {
    /// Notes that `node` was told to stop. A node that doesn't lead ignores this, and `node` repeats its message.
    pub(in crate::node) fn handle_stopping(&mut self, node: NodeId, is_clientless: bool) {
        if self.leadership.is_some() {
            *self.stopping.entry(node).or_insert(true) &= is_clientless;
        }
    }

    /// Whether `node` has said that it stops, and the log doesn't say so yet.
    pub(in crate::node) fn is_stopping(&self, node: NodeId) -> bool {
        self.stopping.contains_key(&node)
    }

    /// Proposes `Stopping` for the nodes that have said that they stop, or that they have got a client since.
    pub(super) fn propose_stops(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let Some(leadership) = self.leadership.as_mut().filter(|_| state.settings().is_some()) else { return };
        leadership.stopping.retain(|_, index| state.applied() < *index);
        let told: Vec<NodeId> = state.stopping().iter().filter_map(|slot| state.node(slot).node).collect();
        leadership.told_at.retain(|node, _| told.contains(node));
        told.into_iter().for_each(|node| _ = leadership.told_at.entry(node).or_insert(now));
        self.stopping.retain(|node, is_clientless| {
            let entry = state.node(node.slot);
            let has_got_client = !*is_clientless && state.clientless().contains(node.slot);
            entry.node == Some(*node) && (!entry.stopping || has_got_client)
        });
        for (&node, &is_clientless) in &self.stopping {
            let command = if is_clientless { Command::StoppingClientless { node } } else { Command::Stopping { node } };
            if (state.node(node.slot).up || state.is_going(node))
                && !leadership.stopping.contains_key(&node)
                && let Some(index) = propose(now, raft, &command)
            {
                leadership.stopping.insert(node, index);
            }
        }
    }

    /// The stopping nodes, except the leader, that may be let go as far as [`ENDS_TOGETHER_WITHIN`] is concerned.
    pub(super) fn waited_long_enough(&self, now: Instant, state: &ControlState, options: &Options) -> Vec<NodeId> {
        let waits = |node: &NodeId| {
            let told_at = self.leadership.as_ref().and_then(|leadership| leadership.told_at.get(node));
            options.keeps && told_at.is_none_or(|at| now.since(*at) < ENDS_TOGETHER_WITHIN)
        };
        let stopping = state.stopping().without(options.me.slot);
        stopping.iter().filter_map(|slot| state.node(slot).node).filter(|node| !waits(node)).collect()
    }
}

/// The stopping node to let go next. Nodes go one after the other, because each relies on the nodes that stay. So none
/// goes while any `NodeDown` is `proposed` and not applied yet.
pub(super) fn next_to_go(
    told: Vec<NodeId>,
    proposed: &BTreeMap<NodeId, (LogIndex, bool)>,
    may_go: impl Fn(&NodeId) -> bool,
) -> Option<NodeId> {
    let is_deciding = proposed.values().any(|(_, is_up)| !is_up);
    told.into_iter().find(may_go).filter(|_| requires(Rule::StopsLeaveMajority, !is_deciding))
}

/// Whether `node` can be let go: `witnesses` have its data, and the others are a majority without it.
pub(super) fn may_go(
    raft: &Raft,
    state: &ControlState,
    node: NodeId,
    witnesses: SlotSet,
    is_heard: impl Fn(NodeId) -> bool,
) -> bool {
    state.may_go(node.slot, witnesses) && can_spare(raft, state, node, is_heard)
}

/// Whether the others are a majority without `node`. Nodes that were let go before don't count, because they may have
/// ended.
fn can_spare(raft: &Raft, state: &ControlState, node: NodeId, is_heard: impl Fn(NodeId) -> bool) -> bool {
    let has_gone = |other: NodeId| state.is_going(other) && !state.node(other.slot).up;
    let leader = raft.leader();
    let stays = |other: NodeId| other != node && !has_gone(other) && (Some(other) == leader || is_heard(other));
    requires(Rule::StopsLeaveMajority, raft.membership().is_quorum(stays))
}
