//! Puts the [promise](crate::control::Promise) in force, keeps the voters to its electorate, and changes both together.
//!
//! ```text
//! all slots vote and have journals ─▶ in force ─┬─ a slot joins or leaves ─▶ changing ─▶ on most disks ─▶ the voters change ─▶ in force
//!                                               └─ a node has no journal, or objects ─▶ withdrawn ─▶ on most disks ─▶ not in force
//! ```

use std::collections::BTreeSet;

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Feature, Instant, NodeId, SlotSet};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState, Electorate, Promise};
use crate::raft::Raft;
use crate::recovery::founding::{Promises, Standing};

impl Supervisor {
    /// Proposes the next step of the electorate, if one is due.
    pub(super) fn steer_electorate(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let is_busy = self.is_promise_pending(state) || raft.membership().is_joint();
        if state.settings().is_none() || !state.level().has(Feature::Promises) || is_busy {
            return;
        }
        let Some((from, to)) = self.next_electorate(now, raft, state) else { return };
        let run = state.promise().run;
        let electorate = Electorate { decided: (run, raft.last_index().next()), from, to };
        self.propose_promise(now, raft, Promise { run, electorate });
    }

    pub(super) fn propose_promise(&mut self, now: Instant, raft: &mut Raft, promise: Promise) {
        if let Some(leadership) = &mut self.leadership {
            leadership.promise = propose(now, raft, &Command::Promise(promise));
        }
    }

    pub(super) fn is_promise_pending(&self, state: &ControlState) -> bool {
        self.leadership.as_ref().and_then(|leadership| leadership.promise).is_some_and(|index| state.applied() < index)
    }

    /// The two sets of the next electorate; `None` if the present one stays for now.
    fn next_electorate(&self, now: Instant, raft: &Raft, state: &ControlState) -> Option<(SlotSet, SlotSet)> {
        let (Promise { run, electorate }, roster) = (state.promise(), state.roster().slots);
        let Electorate { from, to, decided } = electorate;
        let voters = &raft.membership().voters;
        let allows = |node: &NodeId| self.standings.of(*node).map(|standing| standing.allows_majority);
        if !electorate.is_in_force() {
            let is_ready = voters.iter().all(|voter| allows(voter) == Some(true)) && slots_of(voters) == roster;
            return (is_ready && roster.len() >= Electorate::SLOTS_MIN).then_some((roster, roster));
        } else if !electorate.is_changing() {
            let learners =
                raft.membership().learners.iter().filter(|learner| super::may_be_promoted(now, raft, state, **learner));
            let joining = slots_of(learners).intersection(roster).difference(from).lowest().map(|slot| from.with(slot));
            let next = joining.or_else(|| from.difference(roster).lowest().map(|slot| from.without(slot)));
            let is_over = voters.iter().any(|voter| allows(voter) == Some(false))
                || next.is_some_and(|next| next.len() < Electorate::SLOTS_MIN);
            return if is_over { Some((from, SlotSet::EMPTY)) } else { Some((from, next?)) };
        } else if decided.0 != run {
            // The change is from an earlier run. Another run may have begun a different one, and would outrank it.
            return Some((from, to));
        } else if !self.is_change_known(raft, state) {
            return None;
        }
        if to.is_empty() || slots_of(voters) == to {
            return Some((to, to));
        }
        // An operator has undone the change before it was carried out.
        let is_undone = !to.difference(from).is_subset(roster) || !from.difference(to).intersection(roster).is_empty();
        is_undone.then_some((to, from))
    }

    /// Whether each majority that could found a cluster would know of the change that is under way.
    fn is_change_known(&self, raft: &Raft, state: &ControlState) -> bool {
        let promise = state.promise();
        // A node without a promise can't help to found a cluster, so it needn't hear of a withdrawal.
        let knows = |standing: Standing| {
            standing.promise == Some(promise) || promise.electorate.to.is_empty() && !standing.is_holder()
        };
        let informed = raft.membership().voters.iter().filter(|voter| self.standings.of(**voter).is_some_and(knows));
        let is_known = promise.electorate.is_known_to_all_majorities(slots_of(informed));
        promise.electorate.decided.0 == promise.run && requires(Rule::VoterChangesAwaitPromises, is_known)
    }

    /// The electorate that binds the voters. Before the founding it is the one in the founders' promises, unless an operator
    /// has left slots out.
    pub(super) fn electorate(&self, raft: &Raft, state: &ControlState) -> Electorate {
        if state.settings().is_some() || state.promise() != Promise::default() {
            return state.promise().electorate;
        }
        let voters = &raft.membership().voters;
        let newest = Promises::among(voters.iter().filter_map(|voter| Some((*voter, self.standings.of(*voter)?))));
        Some(newest.electorate).filter(|electorate| electorate.slots() == slots_of(voters)).unwrap_or_default()
    }

    /// Whether the promise allows a change to these `voters`. Another process may always take over the vote of its slot.
    pub(super) fn may_have_voters(&self, voters: &BTreeSet<NodeId>, raft: &Raft, state: &ControlState) -> bool {
        let (slots, electorate) = (slots_of(voters), self.electorate(raft, state));
        let is_agreed = || state.settings().is_some() && slots == electorate.to && self.is_change_known(raft, state);
        slots == slots_of(&raft.membership().voters)
            || !self.is_promise_pending(state) && (!electorate.is_in_force() || is_agreed())
    }
}

fn slots_of<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> SlotSet {
    nodes.into_iter().map(|node| node.slot).collect()
}
