//! Nodes that leave: voters and learners that are silent for long, and nodes that an operator drains or removes.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Instant, LogIndex, NodeId, Options, Slot, SlotSet};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState, Roster};
use crate::node::ControlEvent;
use crate::raft::Raft;

/// A learner that was silent this long is dropped. A live learner waits at least as long for a leader before it starts
/// over.
const LEARNER_LOST_AFTER: Duration = Duration::from_secs(3);
/// How long too few nodes must hold data before a drain ends. A false suspicion of a death passes sooner.
const DRAIN_ENDS_AFTER: Duration = Duration::from_secs(1);

impl Supervisor {
    /// Takes away the votes of nodes that were silent for `demote_after`, if most of the remaining voters are up. So a
    /// cluster can lose more than half of its nodes, one after another. The nodes stay registered, because they may
    /// hold data, and return as learners. A promise that is in force forbids this.
    ///
    /// An odd number of voters remains, even if one of them is silent. For example, a majority of two voters is two, as
    /// it is of three. So a silent third voter does no harm, and helps if it returns while another one restarts.
    pub(super) fn demote_silent(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &self.leadership else { return };
        let membership = raft.membership();
        // Before the founding no vote is taken away, because a silent founder may have files that the cluster needs.
        if membership.is_joint() || forbids(Rule::OnlyOperatorsGiveUpData, state.settings().is_none()) {
            return;
        }
        let others = membership.voters.iter().copied().filter(|&node| node != options.me);
        let silent = others.map(|node| (now.since(leadership.heard_at(node, raft)), node));
        let mut silent: Vec<_> = silent.filter(|(silent_for, _)| *silent_for > options.demote_after).collect();
        silent.sort_unstable();
        if forbids(Rule::LostVotesShrinkQuorum, (membership.voters.len() - silent.len()).is_multiple_of(2)) {
            // Keep the vote of the silent node that was heard last, which is the likeliest to return. A node that was
            // let go never returns.
            let may_return = silent.iter().position(|(_, node)| !(state.is_going(*node) && state.is_gone(*node)));
            may_return.into_iter().for_each(|place| _ = silent.remove(place));
        }
        if silent.is_empty() {
            return;
        }
        let stays = |node: &NodeId| silent.iter().all(|(_, other)| other != node);
        let rest: BTreeSet<NodeId> = membership.voters.iter().copied().filter(stays).collect();
        let is_allowed = requires(Rule::SilentNodesKeepVotes, self.may_have_voters(&rest, raft, state));
        if is_allowed && self.can_decide(now, raft, state, &rest, options) && raft.propose_voters(now, rest).is_ok() {
            let demoted = silent.into_iter().map(|(silent_for, node)| ControlEvent::Demoted { node, silent_for });
            self.events.extend(demoted);
        }
    }

    /// Whether most of `voters` answer and aren't stopping, so that they could commit entries by themselves. Only
    /// recent acks count: a node that is up according to the log may be dead while a new leader still waits for it. A
    /// stopping node may end at any moment.
    fn can_decide(
        &self,
        now: Instant,
        raft: &Raft,
        state: &ControlState,
        voters: &BTreeSet<NodeId>,
        options: &Options,
    ) -> bool {
        let is_heard =
            |node: NodeId| raft.peer_acked_at(node).is_some_and(|acked| now.since(acked) < raft.timing().down);
        let is_going =
            |node: NodeId| forbids(Rule::QuorumWithoutStoppingNodes, state.is_going(node) || self.is_stopping(node));
        let stays = |node: NodeId| node == options.me || is_heard(node) && !is_going(node);
        voters.iter().filter(|&&node| stays(node)).count() * 2 > voters.len()
    }

    /// Marks nodes as absent that were down for `replace_after`, so that other nodes get their copies. They get their
    /// share back when they return. This isn't urgent: where fewer than `min_copies` copies were left, `NodeDown` has
    /// named stand-ins already.
    pub(super) fn replace_absent(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &mut self.leadership else { return };
        let roster = state.roster();
        // A slot that was just added also gets `replace_after` for its first process to join. Otherwise its copies
        // would be made on other nodes first, and then moved again.
        let unused: SlotSet = roster.slots.iter().filter(|slot| state.node(*slot).node.is_none()).collect();
        leadership.awaited.retain(|slot, _| unused.contains(*slot));
        for slot in unused.iter() {
            leadership.awaited.entry(slot).or_insert(now);
        }
        let leadership = &*leadership;
        let is_away = |slot: &Slot| {
            let entry = state.node(*slot);
            let awaited_since = || leadership.awaited.get(slot).copied().unwrap_or(now);
            let heard_at = entry.node.map_or_else(awaited_since, |node| leadership.heard_at(node, raft));
            // A node that is held back for failing repeatedly answers heartbeats, but counts as away since its last
            // failure.
            let failed_at = entry.node.and_then(|node| leadership.failures.failed_at(node));
            let away_since = failed_at.map_or(heard_at, |failed_at| failed_at.min(heard_at));
            !entry.up && *slot != options.me.slot && now.since(away_since) > options.replace_after
        };
        let away: SlotSet = roster.staying().iter().filter(is_away).collect();
        if state.settings().is_some() && !away.is_empty() {
            let absent = roster.absent.union(away);
            if self.propose_roster(now, raft, state, Roster { absent, ..roster }).is_some() {
                away.iter().for_each(|slot| self.events.push(ControlEvent::Replaced { slot }));
            }
        }
    }

    /// Ends the drain of a running node if deaths have left fewer than `min_copies` nodes for data. Otherwise no write
    /// could commit, and a new primary couldn't even answer reads, although the cluster has a quorum.
    pub(super) fn end_needed_drain(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let (Some(leadership), Some(settings)) = (&mut self.leadership, state.settings()) else { return };
        let roster = state.roster();
        let needed = usize::from(settings.min_copies);
        let meant = roster.slots.difference(roster.draining).difference(roster.leaving);
        let is_up = |slot: &Slot| state.node(*slot).up;
        let is_short =
            !roster.draining.is_empty() && meant.len() >= needed && meant.iter().filter(is_up).count() < needed;
        leadership.short_of_nodes_since = is_short.then(|| leadership.short_of_nodes_since.unwrap_or(now));
        let is_due = leadership.short_of_nodes_since.is_some_and(|since| now.since(since) >= DRAIN_ENDS_AFTER);
        if forbids(Rule::NeededNodesStopDraining, is_due)
            && let Some(slot) = roster.draining.difference(state.stopping()).iter().find(is_up)
        {
            let draining = roster.draining.without(slot);
            if self.propose_roster(now, raft, state, Roster { draining, ..roster }).is_some() {
                self.events.push(ControlEvent::DrainEnded { slot });
            }
        }
    }

    /// Takes removed nodes out of the cluster once they hold nothing.
    pub(super) fn remove_drained(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let roster = state.roster();
        let is_gone = |slot: &Slot| !state.holds_anything(*slot) && *slot != options.me.slot;
        if let Some(slot) = roster.leaving.iter().find(is_gone) {
            let left = Roster {
                slots: roster.slots.without(slot),
                draining: roster.draining.without(slot),
                leaving: roster.leaving.without(slot),
                absent: roster.absent.without(slot),
                ..roster
            };
            let _ = self.propose_roster(now, raft, state, left);
        }
        let membership = raft.membership();
        let outside = |node: &&NodeId| !roster.slots.contains(node.slot) && **node != options.me;
        if state.settings().is_none() || membership.is_joint() {
            return;
        }
        let without =
            |voter: &NodeId| (*voter, membership.voters.iter().copied().filter(|node| node != voter).collect());
        let mut leaving = membership.voters.iter().filter(outside).map(without);
        if let Some((voter, rest)) = leaving.find(|(_, rest)| self.may_have_voters(rest, raft, state)) {
            // Keep the vote while other voters are dead, because the majority may depend on it.
            if self.can_decide(now, raft, state, &rest, options) && raft.propose_voters(now, rest).is_ok() {
                self.events.push(ControlEvent::Left { node: voter });
            }
        } else if let Some(&learner) = membership.learners.iter().find(outside) {
            let _ = raft.propose_drop_learner(now, learner);
        }
    }

    /// Drops learners that don't answer. Such a learner may be an ended process whose announcement came late. While it
    /// is a member, messages to its slot go to it, and the live process gets none. A learner that is alive after all
    /// announces itself again, or learns that it was removed and starts over.
    pub(super) fn drop_lost_learners(&mut self, now: Instant, raft: &mut Raft) {
        let Some(leadership) = &mut self.leadership else { return };
        let learners = raft.membership().learners.clone();
        leadership.learners.retain(|node, _| learners.contains(node));
        for learner in learners {
            let since = *leadership.learners.entry(learner).or_insert(now);
            let heard_at = raft.peer_acked_at(learner).map_or(since, |acked| acked.max(since));
            if now.since(heard_at) > LEARNER_LOST_AFTER && raft.propose_drop_learner(now, learner).is_ok() {
                // If the process is let in again, it gets the whole time to answer again.
                leadership.learners.remove(&learner);
                return;
            }
        }
    }

    /// Proposes a new roster. Returns the entry's index, or `None` if another roster is pending or the log accepts
    /// nothing now.
    pub(in crate::node) fn propose_roster(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        state: &ControlState,
        roster: Roster,
    ) -> Option<LogIndex> {
        let leadership = self.leadership.as_mut()?;
        if leadership.roster.is_some_and(|index| state.applied() < index) {
            return None;
        }
        leadership.roster = propose(now, raft, &Command::SetRoster { before: state.roster(), after: roster });
        leadership.roster
    }
}
