//! Nodes that leave: long-silent voters, nodes that an operator drains or removes, and nodes that stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Instant, Level, LogIndex, NodeId, Options, Slot, SlotSet};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState, Origin, Recovery, Restoration, Roster, Settings};
use crate::journal::{self, JournalReport, Outcome};
use crate::keep::{Choice, KeptData, Plan, Report};
use crate::node::event::{found, is_settled};
use crate::node::{ControlEvent, KeptEvent};
use crate::raft::Raft;

/// A learner that was silent this long is dropped. A process waits at least as long for a leader before it starts over.
const LEARNER_LOST_AFTER: Duration = Duration::from_secs(3);

impl Supervisor {
    /// Takes the votes of nodes that were silent for `demote_after`, if most of the other voters are up. So a cluster
    /// can lose more than half of its nodes, one after another. The nodes stay registered, because they may hold data,
    /// and return as learners.
    ///
    /// An odd number of voters remains. Two voters need the same quorum as three, so a silent third does no harm, and
    /// may return to stand in for one that restarts.
    pub(super) fn demote_silent(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &self.leadership else { return };
        let membership = raft.membership();
        // A silent founder may have kept data, so it stays a founder.
        if membership.is_joint() || forbids(Rule::OnlyOperatorsGiveUpData, state.settings().is_none()) {
            return;
        }
        let others = membership.voters.iter().copied().filter(|&node| node != options.me);
        let silent = others.map(|node| (now.since(leadership.heard_at(node, raft)), node));
        let mut silent: Vec<_> = silent.filter(|(silent_for, _)| *silent_for > options.demote_after).collect();
        silent.sort_unstable();
        if forbids(Rule::LostVotesShrinkQuorum, (membership.voters.len() - silent.len()).is_multiple_of(2)) {
            // The node heard last is the likeliest to return. One that was let go never does.
            let may_return = silent.iter().position(|(_, node)| !(state.is_going(*node) && state.is_gone(*node)));
            may_return.into_iter().for_each(|place| _ = silent.remove(place));
        }
        if silent.is_empty() {
            return;
        }
        let stays = |node: &NodeId| silent.iter().all(|(_, other)| other != node);
        let rest: BTreeSet<NodeId> = membership.voters.iter().copied().filter(stays).collect();
        if self.can_decide(now, raft, state, &rest, options) && raft.propose_voters(now, rest).is_ok() {
            let demoted = silent.into_iter().map(|(silent_for, node)| ControlEvent::Demoted { node, silent_for });
            self.events.extend(demoted);
        }
    }

    /// Whether most of `voters` are up and stay. Only recent acks count: a node in a new leader's grace period may be
    /// dead. A node that was told to stop may end at any moment.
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

    /// Marks nodes absent that were away for `replace_after`, so that other nodes get their copies. They get their
    /// share back when they return. If fewer than `min_copies` copies are left, `NodeDown` has already named
    /// replacements.
    pub(super) fn replace_absent(&mut self, now: Instant, raft: &mut Raft, state: &ControlState, options: &Options) {
        let Some(leadership) = &mut self.leadership else { return };
        let roster = state.roster();
        // A slot that was just added has the same time for its first process. Otherwise its copies would be made on
        // other nodes first.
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
            // A node that is kept out of the in-sync sets answers, but counts as away.
            let fell_at = entry.node.and_then(|node| leadership.falls.fell_at(node));
            let away_since = fell_at.map_or(heard_at, |fell_at| fell_at.min(heard_at));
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
        if let Some(&voter) = membership.voters.iter().find(outside) {
            let rest = membership.voters.iter().copied().filter(|&node| node != voter).collect();
            // If other voters are dead, this vote may be needed.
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
                // If it is let in again, it gets the same time to answer.
                leadership.learners.remove(&learner);
                return;
            }
        }
    }

    /// Proposes a new roster. Returns the entry's index, or `None` if another one is under way or the log accepts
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

// ---- stopping -------------------------------------------------------------------------------------------------------
// Stopping a node without a failure.
//
// ```text
// told to stop ─▶ hands leadership over ─▶ Stopping ─▶ its primaries give their partitions away ─▶ NodeDown ─▶ process ends
//                 (if it leads)                        (one by one: no write is cut off)           │
//                                                         if it leads nothing, the others have all its data,
//                                                         and they are a majority without it
// ```
//
// So no failure has to be detected: the node has left all in-sync sets before it ends. Until then it acks like any
// backup. If the others can't do without it, the leader decides nothing, and the process ends at its own time limit.

impl Supervisor {
    /// Notes that `node` was told to stop. Only a leader keeps this. The node repeats it.
    pub(in crate::node) fn handle_stopping(&mut self, node: NodeId) {
        if self.leadership.is_some() {
            self.stopping.insert(node);
        }
    }

    /// Whether `node` was told to stop, by its own message.
    pub(in crate::node) fn is_stopping(&self, node: NodeId) -> bool {
        self.stopping.contains(&node)
    }

    /// Proposes `Stopping` for the nodes that have said so.
    pub(super) fn propose_stops(&mut self, now: Instant, raft: &mut Raft, state: &ControlState) {
        let Some(leadership) = self.leadership.as_mut().filter(|_| state.settings().is_some()) else { return };
        leadership.stopping.retain(|_, index| state.applied() < *index);
        let told: Vec<NodeId> = state.stopping().iter().filter_map(|slot| state.node(slot).node).collect();
        leadership.told_at.retain(|node, _| told.contains(node));
        told.into_iter().for_each(|node| _ = leadership.told_at.entry(node).or_insert(now));
        self.stopping.retain(|node| {
            let entry = state.node(node.slot);
            entry.node == Some(*node) && !entry.stopping
        });
        for &node in self.stopping.iter().filter(|node| state.node(node.slot).up) {
            if !leadership.stopping.contains_key(&node)
                && let Some(index) = propose(now, raft, &Command::Stopping { node })
            {
                leadership.stopping.insert(node, index);
            }
        }
    }
}

/// The node that is let go next. They go one after the other, because each counts on the nodes that stay. So none goes while a death
/// is proposed and not yet decided.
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

// ---- full stop ------------------------------------------------------------------------------------------------------
// Stopping all nodes, and founding a cluster with the data that they kept.

/// With kept data, a stopping node is let go only after this time. If all nodes are told to stop within it, all their
/// copies are complete.
const ENDS_TOGETHER_WITHIN: Duration = Duration::from_secs(2);
/// How long the first leader waits for founders before it tells operators. It goes on waiting: any of them may have the
/// only file.
const KEPT_AWAITED_FOR: Duration = Duration::from_secs(1);

/// How often the leader makes a plan again while data is missing.
const PLANS_EVERY: Duration = Duration::from_millis(100);

/// What the first leader knows about kept data.
#[derive(Debug, Default)]
pub(super) struct KeptReports {
    /// The last report from each slot.
    reports: BTreeMap<Slot, (NodeId, Report)>,
    /// What came with it about a journal.
    journals: BTreeMap<Slot, Option<JournalReport>>,
    /// The slots whose kept data an operator has given up, and what the operator was told would be left.
    consent: Option<(SlotSet, Option<Recovery>)>,
    /// Why the cluster isn't founded.
    obstacle: Option<KeptEvent>,
    /// When the next plan is made.
    plans_at: Instant,
}

impl Supervisor {
    /// A founder says what it has kept.
    pub(in crate::node) fn handle_kept(&mut self, from: NodeId, report: Report, journal: Option<JournalReport>) {
        let is_sound =
            report.offer().is_none_or(|offer| offer.is_sound()) && journal.iter().all(JournalReport::is_sound);
        if self.leadership.is_some() && is_sound {
            self.keeping.journals.insert(from.slot, journal);
            self.keeping.reports.insert(from.slot, (from, report));
        }
    }

    fn reports<'a>(&'a self, raft: &'a Raft) -> impl Iterator<Item = &'a (NodeId, Report)> {
        self.keeping.reports.values().filter(|(node, _)| raft.membership().voters.contains(node))
    }

    /// The founders that have reported a file.
    pub(in crate::node) fn founders_with_files(&self, raft: &Raft) -> SlotSet {
        self.reports(raft).filter(|(_, report)| report.data != KeptData::Nothing).map(|(node, _)| node.slot).collect()
    }

    /// The founders that haven't said what they have kept. If there are files, also those that are silent or stop: the
    /// cluster would count on their copies.
    pub(in crate::node) fn unheard_founders(&self, now: Instant, raft: &Raft, options: &Options) -> SlotSet {
        let has_files = !self.founders_with_files(raft).is_empty();
        let is_unheard = |node: &&NodeId| {
            let node = **node;
            let answers = node == options.me
                || raft.peer_acked_at(node).is_some_and(|acked| now.since(acked) < raft.timing().down);
            // Release 0.1.0 says nothing. Only a node that answers can be told from one whose messages were lost.
            let is_first_release = answers && node != options.me && self.releases.of(node).newest < Level::SECOND;
            let has_said = is_first_release || self.reports(raft).any(|(from, _)| *from == node);
            let is_due =
                !has_said || has_files && (!answers || forbids(Rule::StoppedFoundersKeepData, self.is_stopping(node)));
            let is_new = self.leadership.as_ref().is_some_and(|it| now.since(it.began_at) < KEPT_AWAITED_FOR);
            is_due
                && (is_new
                    || is_enforced(if answers { Rule::LiveFoundersAreHeard } else { Rule::SilentFoundersAreAwaited }))
        };
        raft.membership().voters.iter().filter(is_unheard).map(|node| node.slot).collect()
    }

    /// The choice among the founders' files, except those in `given_up`.
    pub(in crate::node) fn outcome_without(&self, raft: &Raft, given_up: SlotSet) -> Option<Outcome> {
        let journal = |(node, _): &(NodeId, Report)| Some((*node, self.keeping.journals.get(&node.slot)?.clone()?));
        journal::choose(
            &self.reports(raft).cloned().collect(),
            &self.reports(raft).filter_map(journal).collect(),
            given_up,
        )
    }

    /// An operator gives up the data that only these slots have kept, and was told that `found` is left. The consent
    /// holds for no other outcome.
    pub(in crate::node) fn give_up(&mut self, slots: SlotSet, found: Option<Recovery>) {
        self.keeping.consent = Some((slots, found));
        (self.keeping.obstacle, self.keeping.plans_at) = (None, Instant::ZERO);
    }

    /// Why this leader doesn't found the cluster.
    pub(in crate::node) const fn obstacle(&self) -> Option<&KeptEvent> {
        self.keeping.obstacle.as_ref()
    }

    /// The level and the first command of a cluster whose `founders` all know `common`; `None` while it has to wait.
    pub(super) fn first_command(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        state: &ControlState,
        founders: Vec<NodeId>,
        common: Level,
        options: &Options,
    ) -> Option<(Level, Command)> {
        let leadership = self.leadership.as_ref()?;
        let is_new = now.since(leadership.began_at) < KEPT_AWAITED_FOR;
        let is_first_level = state.level() == Level::FIRST && leadership.raised_to.is_none();
        // From here on release 0.1.0 isn't let in. As the next leader it would found an empty cluster.
        if is_first_level && !self.founders_with_files(raft).is_empty() && self.all_speak(raft, options, Level::SECOND)
        {
            self.raise_level(now, raft, Level::SECOND);
        }
        let given_up = self.keeping.consent.as_ref().map_or(SlotSet::EMPTY, |(slots, _)| *slots);
        let unheard = self.unheard_founders(now, raft, options).difference(given_up);
        if !unheard.is_empty() {
            if !is_new {
                self.tell_obstacle(KeptEvent::Unheard(unheard));
            }
            return None;
        }
        if now < self.keeping.plans_at {
            return None;
        }
        let outcome = self.outcome_without(raft, given_up);
        if let Some(obstacle) = self.obstacle_to(outcome.as_ref(), &founders, common, options) {
            // If the operator was told something else, all files count again.
            self.keeping.plans_at = now + PLANS_EVERY;
            if self.keeping.consent.take().is_none() {
                self.tell_obstacle(obstacle);
            }
            return None;
        }
        self.keeping.obstacle = None;
        let is_agreed = outcome.as_ref().is_some_and(Outcome::needs_operator);
        let (choice, origin) = outcome.map(|outcome| (outcome.choice, outcome.origin)).unzip();
        let (slots, settings) = shape_without(choice.as_ref().map_or(SlotSet::EMPTY, |choice| choice.outside), options);
        let Some(Choice { plan, level, .. }) = choice else {
            return Some((common, Command::Found { settings, slots, founders }));
        };
        let settings = Settings { partitions: plan.in_sync.len() as u16, ..settings };
        let found = found(&plan);
        let Plan { in_sync, complete, key_hash, .. } = plan;
        let level = if is_enforced(Rule::ResumingKeepsTheLevel) { level } else { common };
        let is_raised = self.leadership.as_ref().is_some_and(|leadership| leadership.raised_to >= Some(level));
        let resume = match origin.flatten().map(|origin| Origin { is_agreed, ..origin }) {
            Some(origin) => Command::Restore(Box::new(Restoration {
                settings,
                slots,
                founders,
                in_sync,
                complete,
                found,
                key_hash,
                origin,
            })),
            None => Command::Resume { settings, slots, founders, in_sync, complete, found, key_hash },
        };
        Some((if is_raised { state.level() } else { level }, resume))
    }

    /// Why the cluster can't be founded with `outcome`, or empty if there is none.
    fn obstacle_to(
        &self,
        outcome: Option<&Outcome>,
        founders: &[NodeId],
        common: Level,
        options: &Options,
    ) -> Option<KeptEvent> {
        let left = outcome.map(|outcome| found(&outcome.choice.plan));
        let is_agreed = self.keeping.consent.as_ref().map(|(_, told)| *told == left);
        let Some((outcome @ Outcome { choice, cost, .. }, found)) = outcome.zip(left) else {
            return (is_agreed == Some(false)).then_some(KeptEvent::Unheard(SlotSet::EMPTY));
        };
        // This comes first, because no consent of an operator could overcome it.
        if common < choice.level {
            let is_old = |node: &&NodeId| **node != options.me && self.releases.of(**node).newest < choice.level;
            return Some(KeptEvent::TooOld(founders.iter().filter(is_old).map(|node| node.slot).collect()));
        }
        let Choice { plan, others, .. } = choice;
        let mut needs_operator = outcome.needs_operator();
        if !is_enforced(Rule::OnlyOperatorsGiveUpData) {
            needs_operator &= founders.iter().any(|node| plan.missing.contains(node.slot));
        }
        if plan.in_sync.is_empty() || !is_agreed.unwrap_or(!needs_operator) {
            return Some(if let Some(cost) = cost.clone() {
                KeptEvent::JournalsIncomplete {
                    missing: plan.missing,
                    others: *others,
                    is_certain: plan.is_certain,
                    found,
                    cost,
                }
            } else if choice.is_superseded || !others.is_empty() {
                KeptEvent::Superseded { missing: plan.missing, others: *others, found }
            } else {
                KeptEvent::Incomplete { missing: plan.missing, is_certain: plan.is_certain, found }
            });
        }
        None
    }

    /// Tells operators once why the cluster isn't founded.
    fn tell_obstacle(&mut self, event: KeptEvent) {
        if self.keeping.obstacle.as_ref() != Some(&event) {
            self.keeping.obstacle = Some(event.clone());
            self.events.push(ControlEvent::Kept(event));
        }
    }

    /// Whether the leader must decide nothing more: all nodes that are up were told to stop and keep their data. The
    /// first to end must stay in its in-sync sets. A new leader that was told to stop doesn't know yet whether this is
    /// the case.
    pub(super) fn all_end(&self, raft: &Raft, state: &ControlState, options: &Options) -> bool {
        let up = state.up();
        let is_new = state.is_going(options.me) && !raft.is_ready_leader();
        options.keeps && !up.is_empty() && (up == state.stopping() && is_settled(state.table()) || is_new)
    }

    /// The other stopping nodes that needn't wait any longer for all nodes to be told.
    pub(super) fn waited_long_enough(&self, now: Instant, state: &ControlState, options: &Options) -> Vec<NodeId> {
        let waits = |node: &NodeId| {
            let told_at = self.leadership.as_ref().and_then(|leadership| leadership.told_at.get(node));
            options.keeps && told_at.is_none_or(|at| now.since(*at) < ENDS_TOGETHER_WITHIN)
        };
        let stopping = state.stopping().without(options.me.slot);
        stopping.iter().filter_map(|slot| state.node(slot).node).filter(|node| !waits(node)).collect()
    }
}

/// The slots and settings of a new cluster that leaves out the slots `outside`.
fn shape_without(outside: SlotSet, options: &Options) -> (SlotSet, Settings) {
    let configured = SlotSet::first(options.slots);
    let slots = Some(configured.difference(outside)).filter(|slots| !slots.is_empty()).unwrap_or(configured);
    let is_auto = options.replicas_auto && slots != configured;
    let replicas = if is_auto { Options::replicas_auto(slots.len()) } else { options.replicas };
    let settings = Settings {
        partitions: options.partitions,
        replicas: replicas.min(slots.len() as u8),
        min_copies: options.min_copies.min(replicas),
    };
    (slots, settings)
}
