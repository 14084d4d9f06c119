//! When the leader declares a node up again, and which processes it keeps out. A node that keeps failing waits longer
//! each time. A process that was replaced in its slot, or that claims the slot of a live node, stays out.
//!
//! A node that returns is filled and enters in-sync sets, so writes wait for it when it fails again. A node that failed
//! all the time would slow down all writes. So the leader counts the failures of each process:
//!
//! | failure | it returns |
//! |---|---|
//! | the first one, or the first after earlier ones were forgotten | at once |
//! | the next one | after a tenth of `replace_after` (1 s) |
//! | each further one | after twice the previous time, at most six times `replace_after` (60 s) |
//!
//! A node's failures are forgotten when it was up for as long as its last wait, and for at least half of
//! `replace_after`. The count begins at zero for a restarted process, and under a new leader. A node that is needed
//! returns at once: some partition has fewer than `min_copies` copies, or only this node has it. The node keeps its
//! vote meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, Options, Slot};

use super::{Supervisor, propose};
use crate::control::{Command, ControlState, HeldBackReport, LeaseGranter};
use crate::node::ControlEvent;
use crate::node::health::measurements::Measurements;
use crate::raft::{Membership, Raft};

/// Failures are counted up to this number, so that doubling the wait can't overflow.
const FAILURES_MAX: u8 = 30;
/// The most nodes for which the leader's gossip says why they are kept out.
const HELD_BACK_MAX: usize = 8;

/// How often each node has failed lately.
#[derive(Debug, Default)]
pub(super) struct FailureHistory(BTreeMap<Slot, Failures>);

#[derive(Clone, Copy, Debug)]
struct Failures {
    node: NodeId,
    count: u8,
    failed_at: Instant,
    returned_at: Option<Instant>,
}

impl Failures {
    /// How long the node must stay down after its last failure.
    fn waits_for(&self, replace_after: Duration) -> Duration {
        let (first, longest) = (replace_after / 10, replace_after * 6);
        match self.count {
            0 | 1 => Duration::ZERO,
            count => first.saturating_mul(1 << (count - 2)).min(longest),
        }
    }
}

impl FailureHistory {
    /// Notes that `node` is declared down.
    pub(super) fn note_failure(&mut self, now: Instant, node: NodeId, replace_after: Duration) {
        let count = self.of(node).map_or(0, |fallen| {
            let calm = fallen.waits_for(replace_after).max(replace_after / 2);
            let was_calm = fallen.returned_at.is_some_and(|at| now.since(at) >= calm);
            if was_calm { 0 } else { fallen.count }
        });
        let count = (count + 1).min(FAILURES_MAX);
        self.0.insert(node.slot, Failures { node, count, failed_at: now, returned_at: None });
    }

    /// Notes that `node` is declared up.
    fn note_return(&mut self, now: Instant, node: NodeId) {
        match self.0.get_mut(&node.slot) {
            Some(fallen) if fallen.node == node => fallen.returned_at = Some(now),
            _ => drop(self.0.remove(&node.slot)),
        }
    }

    /// When `node`, which is down, may be declared up again; `None` if it needn't wait.
    fn held_until(&self, now: Instant, node: NodeId, replace_after: Duration) -> Option<Instant> {
        let fallen = self.of(node).filter(|_| is_enforced(Rule::FailingNodesReturnLater))?;
        Some(fallen.failed_at + fallen.waits_for(replace_after)).filter(|until| *until > now)
    }

    /// Whether `node` was declared up a moment ago. Such a node isn't declared down for getting too little CPU time: it
    /// may have been brought back in spite of that, because a partition needed it.
    pub(super) fn has_just_returned(&self, now: Instant, node: NodeId, replace_after: Duration) -> bool {
        let returned_at = self.of(node).and_then(|fallen| fallen.returned_at);
        returned_at.is_some_and(|at| now.since(at) < replace_after / 2)
    }

    /// When this leader last declared `node` down.
    pub(super) fn failed_at(&self, node: NodeId) -> Option<Instant> {
        Some(self.of(node)?.failed_at)
    }

    fn of(&self, node: NodeId) -> Option<&Failures> {
        self.0.get(&node.slot).filter(|fallen| fallen.node == node)
    }
}

impl Supervisor {
    /// Proposes `NodeUp` for voters that answer and have the log, unless they must wait because of repeated failures.
    pub(super) fn propose_returns(
        &mut self,
        now: Instant,
        raft: &mut Raft,
        state: &ControlState,
        granter: &LeaseGranter,
        measurements: &Measurements,
        options: &Options,
    ) {
        let Some(leadership) = &mut self.leadership else { return };
        let (timing, me) = (raft.timing(), options.me);
        if state.settings().is_none() {
            return;
        }
        let voters: Vec<NodeId> = raft.membership().voters.iter().copied().collect();
        for node in voters {
            let entry = state.node(node.slot);
            // A node that was let go is never declared up again. But a stopping node that was declared down for its
            // silence may have the last copy of a partition, so it may return.
            let was_let_go = state.is_going(node) && state.is_gone(node);
            let stays_away = was_let_go && is_enforced(Rule::StoppedNodesStayAway);
            if entry.node == Some(node) && entry.up || stays_away || !state.roster().slots.contains(node.slot) {
                continue;
            }
            let is_heard = node == me
                || raft.peer_acked_at(node).is_some_and(|acked| now.since(acked) < timing.down / 2)
                    && raft.answered_index(node) >= Some(raft.commit_index());
            let is_needed = state.needs(node.slot);
            let is_here =
                is_heard && (!measurements.falters(now, node, &timing) || measurements.starves(node) && is_needed);
            // An earlier process of its slot may still be up, and may answer reads until its lease has ended.
            let may_replace = !entry.up || now > granter.ends_at(node.slot);
            if is_here
                && may_replace
                && (is_needed || leadership.failures.held_until(now, node, options.replace_after).is_none())
                && !leadership.is_proposed(node, true, state)
                && let Some(index) = propose(now, raft, &Command::NodeUp { node })
            {
                leadership.node_states.insert(node, (index, true));
                leadership.failures.note_return(now, node);
                self.events.push(ControlEvent::NodeReturned { node });
            }
        }
    }

    /// The nodes that answer but are kept out, and why, for the status.
    pub(in crate::node) fn held_back(
        &self,
        now: Instant,
        state: &ControlState,
        measurements: &Measurements,
        options: &Options,
    ) -> Vec<HeldBackReport> {
        let Some(leadership) = &self.leadership else { return Vec::new() };
        let down = state.nodes().iter().filter(|entry| !entry.up).filter_map(|entry| entry.node);
        let held = down.filter_map(|node| {
            let until = leadership.failures.held_until(now, node, options.replace_after);
            let late_percent = measurements.late_percent(now, node).filter(|_| measurements.starves(node));
            let for_ms = until.map_or(0, |until| u32::try_from(until.since(now).as_millis()).unwrap_or(u32::MAX));
            let falls = leadership.failures.of(node).map_or(0, |fallen| fallen.count);
            let word = HeldBackReport { slot: node.slot, falls, for_ms, late_percent };
            (until.is_some() || late_percent.is_some()).then_some(word)
        });
        held.take(HELD_BACK_MAX).collect()
    }
}

// ---- replaced processes ---------------------------------------------------------------------------------------------
// Processes that were replaced in their slot.

/// How many replaced processes are remembered.
const REPLACED_MAX: usize = 64;

/// Remembers processes whose vote has gone to another process in the same slot. An announcement of theirs that arrives late
/// must not let them in again: messages to the slot would go to a process that has ended.
#[derive(Debug, Default)]
pub(super) struct ReplacedProcesses {
    voters: BTreeSet<NodeId>,
    replaced: VecDeque<NodeId>,
}

impl ReplacedProcesses {
    /// Notes the voters that another process of the same slot has replaced since the last call.
    pub(super) fn note(&mut self, membership: &Membership) {
        if membership.is_joint() || self.voters == membership.voters {
            return;
        }
        let before = std::mem::replace(&mut self.voters, membership.voters.clone());
        let has_successor = |old: &NodeId| self.voters.iter().any(|voter| voter.slot == old.slot && voter != old);
        self.replaced.extend(before.into_iter().filter(has_successor));
        self.replaced.drain(..self.replaced.len().saturating_sub(REPLACED_MAX));
    }

    /// Whether `node` was replaced.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.replaced.contains(&node)
    }
}

// ---- second process -------------------------------------------------------------------------------------------------
// Detects two live processes for the same node.
//
// The leader may never hear both at the same time: if they have the same host name, it talks to one until the next DNS
// lookup, and then to the other. So it remembers each process that has announced itself. If the slot's voter still
// answers after that, both are alive.

/// A process that has ended may still be heard for this long, because its last datagrams were under way.
const LAST_WORDS: Duration = Duration::from_millis(250);
/// How often a second process is reported.
const REPORT_EVERY: Duration = Duration::from_secs(60);

/// The processes that announced themselves last, by slot.
#[derive(Debug, Default)]
pub(super) struct SecondProcesses(BTreeMap<Slot, Newcomer>);

#[derive(Clone, Copy, Debug)]
struct Newcomer {
    node: NodeId,
    /// When it was first heard.
    since: Instant,
    reported_at: Option<Instant>,
}

impl SecondProcesses {
    /// Notes that `node` announced itself at `now`.
    pub(super) fn announced(&mut self, now: Instant, node: NodeId) {
        let newcomer = self.0.entry(node.slot).or_insert(Newcomer { node, since: now, reported_at: None });
        if newcomer.node != node {
            *newcomer = Newcomer { node, since: now, ..*newcomer };
        }
    }

    /// The second processes to report. `answered` says when the node in a slot answered last.
    pub(super) fn report(&mut self, now: Instant, answered: impl Fn(Slot) -> Option<(NodeId, Instant)>) -> Vec<NodeId> {
        let mut found = Vec::new();
        for (&slot, newcomer) in &mut self.0 {
            let lives =
                answered(slot).is_some_and(|(holder, at)| holder != newcomer.node && at > newcomer.since + LAST_WORDS);
            if lives && newcomer.reported_at.is_none_or(|at| now.since(at) >= REPORT_EVERY) {
                newcomer.reported_at = Some(now);
                found.push(newcomer.node);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, Slot};

    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(1_000_000_000_000) + Duration::from_millis(ms)
    }

    const REPLACE_AFTER: Duration = Duration::from_secs(10);

    #[test]
    fn each_further_failure_doubles_the_wait_up_to_a_minute() {
        let (mut falls, mut now) = (FailureHistory::default(), at(0));
        let node = NodeId::new(Slot(1), Incarnation(1));
        let mut waits = Vec::new();
        for _ in 0..10 {
            falls.note_failure(now, node, REPLACE_AFTER);
            let until = falls.held_until(now, node, REPLACE_AFTER);
            waits.push(until.map_or(0, |until| until.since(now).as_secs()));
            now = until.unwrap_or(now) + Duration::from_millis(100);
            assert_eq!(falls.held_until(now, node, REPLACE_AFTER), None);
            falls.note_return(now, node);
            now = now + Duration::from_secs(4);
        }
        assert_eq!(waits, [0, 1, 2, 4, 8, 16, 32, 60, 60, 60]);
        now = now + Duration::from_secs(56);
        falls.note_failure(now, node, REPLACE_AFTER);
        assert_eq!(falls.held_until(now, node, REPLACE_AFTER), None, "it was up for as long as its last wait");
        for _ in 0..200 {
            falls.note_failure(now, node, REPLACE_AFTER);
        }
        assert!(falls.held_until(now + Duration::from_secs(59), node, REPLACE_AFTER).is_some());
    }

    #[test]
    fn a_restarted_process_begins_without_failures() {
        let mut falls = FailureHistory::default();
        let [before, after] = [1, 2].map(|life| NodeId::new(Slot(1), Incarnation(life)));
        falls.note_failure(at(0), before, REPLACE_AFTER);
        falls.note_failure(at(1), before, REPLACE_AFTER);
        assert!(falls.held_until(at(2), before, REPLACE_AFTER).is_some());
        assert_eq!(falls.held_until(at(2), after, REPLACE_AFTER), None);
        falls.note_return(at(3), after);
        falls.note_failure(at(4), after, REPLACE_AFTER);
        assert_eq!(falls.held_until(at(4), after, REPLACE_AFTER), None);
    }

    #[test]
    fn only_a_voter_with_a_successor_in_its_slot_counts_as_replaced() {
        let node = |slot, life| NodeId::new(Slot(slot), Incarnation(life));
        let voters =
            |voters: &[NodeId]| Membership { voters: voters.iter().copied().collect(), ..Membership::default() };
        let mut replaced = ReplacedProcesses::default();
        replaced.note(&voters(&[node(0, 1), node(1, 1), node(2, 1)]));
        replaced.note(&voters(&[node(0, 1), node(1, 2)]));
        assert!([node(0, 1), node(1, 2), node(2, 1)].iter().all(|node| !replaced.contains(*node)));
        assert!(replaced.contains(node(1, 1)));
        (3..200).for_each(|life| replaced.note(&voters(&[node(1, life)])));
        assert!(!replaced.contains(node(1, 1)) && replaced.contains(node(1, 198)));
        assert_eq!(replaced.replaced.len(), REPLACED_MAX);
    }

    #[test]
    fn two_processes_that_are_heard_in_turns_are_reported_and_a_restart_is_not() {
        let start = Instant::ZERO + Duration::from_secs(100);
        let after = |millis| start + Duration::from_millis(millis);
        let [holder, other, third] = [1, 2, 3].map(|life| NodeId::new(Slot(1), Incarnation(life)));
        let mut seconds = SecondProcesses::default();
        seconds.announced(start, other);
        assert_eq!(seconds.report(after(100), |_| Some((holder, after(100)))), [], "the holder may have just ended");
        assert_eq!(seconds.report(after(9_000), |_| Some((holder, after(100)))), [], "the holder has ended");
        assert_eq!(
            seconds.report(after(9_000), |_| Some((other, after(9_000)))),
            [],
            "the newcomer has taken its place"
        );
        // The newcomer fell silent long ago, and now the node that it was taken for answers again.
        assert_eq!(seconds.report(after(20_000), |_| Some((holder, after(19_900)))), [other]);
        // The same process with a new incarnation isn't news.
        seconds.announced(after(21_000), third);
        assert_eq!(seconds.report(after(30_000), |_| Some((holder, after(30_000)))), []);
        assert_eq!(seconds.report(after(80_000), |_| Some((holder, after(80_000)))), [third]);
    }
}
