//! Shrinks the set of voters when the cluster would have no majority without a stopping node.
//!
//! The node ends anyway, and its next process has no vote. The others could never elect a leader to give it one:
//!
//! 1. n3 is dead, and n2 is told to stop. It waits in vain for n3, and ends.
//! 2. n2 and n3 are started again. They are new nodes, and n1 has one vote of three.
//!
//! So while n2 still votes, the leader makes the nodes that answer and stay the only voters. This is an ordinary joint
//! change. Silent nodes stay registered, and get their votes back when they return. With a promise in force the voters
//! stay as they are, and the nodes found a new cluster after step 2.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, Options, SlotSet};

use super::Supervisor;
use crate::control::ControlState;
use crate::node::ControlEvent;
use crate::raft::Raft;

/// How long the leader waits for silent voters to return before it shrinks the voters. Waiting costs nothing, because
/// writes go on. But the stopping node ends after 5 s.
const VOTERS_AWAITED_FOR: Duration = Duration::from_secs(3);

impl Supervisor {
    /// Takes away the votes of stopping and silent nodes, if a stopping node could be let go except that the majority
    /// needs its vote.
    pub(super) fn shrink_voters(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = self.leadership.as_ref().filter(|_| is_enforced(Rule::StoppingNodesYieldVotes)) else {
            return;
        };
        let has_waited =
            |node: &NodeId| leadership.told_at.get(node).is_some_and(|at| now.since(*at) >= VOTERS_AWAITED_FOR);
        let membership = raft.membership();
        if membership.is_joint() || state.is_going(options.me) || !membership.voters.iter().any(has_waited) {
            return;
        }
        let answers =
            |node: NodeId| node == options.me || now.since(leadership.heard_at(node, raft)) < raft.timing().down;
        let is_there = |node: &NodeId| answers(*node) && (!state.is_going(*node) || state.node(node.slot).up);
        let there: BTreeSet<NodeId> = membership.voters.iter().copied().filter(is_there).collect();
        let witnesses: SlotSet = there.iter().filter(|node| !state.is_going(**node)).map(|node| node.slot).collect();
        // A stopping node with the last copy of a partition keeps its vote: it runs on, and must stay a member to pass
        // the copy on.
        let (going, staying): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            there.into_iter().partition(|node| has_waited(node) && state.may_go(node.slot, witnesses));
        let Some(&node) = going.first().filter(|_| !membership.is_quorum(|node| staying.contains(&node))) else {
            return;
        };
        let voters = staying.iter().map(|node| node.slot).collect();
        if self.may_have_voters(&staying, raft, state) && raft.propose_voters(now, staying).is_ok() {
            self.events.push(ControlEvent::VotersShrink { node, voters });
        }
    }
}

/// Whether `node` may get a vote. A stopping node gets none, because the vote would be lost when it ends. The exception
/// is one that is down and still in an in-sync set: only voters are declared up, and the cluster needs its copies.
pub(super) fn may_vote(state: &ControlState, node: NodeId) -> bool {
    !state.is_going(node) || !state.node(node.slot).up && !state.is_gone(node)
}
