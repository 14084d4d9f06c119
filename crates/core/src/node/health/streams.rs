//! Whether each node's stream plane works, as the leader sees it.
//!
//! Heartbeats don't show this, because they travel as datagrams. A node with a good pulse and dead connections would
//! keep its partitions, and none of their writes would commit. So the leader appends an empty entry to the control log
//! now and then. A node that doesn't confirm entries in time is declared down. If *no* node confirms them, the leader
//! steps down (see `raft`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, LogIndex, NodeId, Timing};

use crate::raft::Raft;

/// How often an empty entry is appended if there is no other.
const TICK_EVERY: Duration = Duration::from_millis(200);
/// A stream has stalled when it confirms nothing for this many election timeouts, although entries wait. A leader whose
/// own stream plane is dead steps down after two.
const STALL_ELECTIONS: u32 = 4;
/// The shorter limit for the previous leader, in half election timeouts. That node may have stepped down because it got
/// no confirmation for two election timeouts, so its own stream plane may be the cause.
const STALL_HALVES_OF_PREDECESSOR: u32 = 5;
/// How recently a primary's stream must have worked for the leader to accept its expulsions. A primary waits longer
/// than this before it expels a copy, so a working stream proves that the primary could have received the copy's
/// answer.
const HEARD_WITHIN: Duration = Duration::from_millis(400);

/// What a leader knows about the others' streams.
#[derive(Debug)]
pub(crate) struct Streams {
    tick_at: Instant,
    predecessor: Option<NodeId>,
    /// The last confirmed entry of each node, and since when it lags behind without progress.
    waits: BTreeMap<NodeId, (Option<LogIndex>, Instant)>,
    /// When each node last confirmed a new entry, which proves that both directions of its stream worked. The leader's
    /// own entry has the last time at which any node confirmed one.
    moved_at: BTreeMap<NodeId, Instant>,
    /// Nodes that have stalled for half of the time after which they are declared down.
    falter: BTreeSet<NodeId>,
}

impl Streams {
    /// The state at the beginning of a leader's term.
    pub(crate) fn new(now: Instant, predecessor: Option<NodeId>) -> Self {
        let waits = BTreeMap::new();
        let moved_at = BTreeMap::new();
        let falter = BTreeSet::new();
        Self { tick_at: now + TICK_EVERY, predecessor, waits, moved_at, falter }
    }

    /// Whether the stream to `node` has stalled.
    pub(crate) fn stalls(&self, now: Instant, node: NodeId, timing: &Timing) -> bool {
        forbids(
            Rule::StreamsMustMove,
            self.waits.get(&node).is_some_and(|(_, since)| now.since(*since) > self.timeout(node, timing)),
        )
    }

    /// How long the stream to `node` may confirm nothing.
    fn timeout(&self, node: NodeId, timing: &Timing) -> Duration {
        match self.predecessor == Some(node) {
            true => timing.election * STALL_HALVES_OF_PREDECESSOR / 2,
            false => timing.election * STALL_ELECTIONS,
        }
    }

    /// Whether `node` gets no new lease because its stream has stalled for a while. A running lease would delay
    /// declaring the node down.
    pub(crate) fn falters(&self, node: NodeId) -> bool {
        self.falter.contains(&node)
    }

    /// Whether the stream of `node` has just worked in both directions, or has worked after `since`.
    pub(crate) fn has_moved(&self, now: Instant, node: NodeId, since: Instant) -> bool {
        self.moved_at.get(&node).is_some_and(|at| *at > since || now.since(*at) < HEARD_WITHIN)
    }

    /// Notes the progress of all nodes, and appends an empty entry if there is no other.
    pub(crate) fn watch(&mut self, now: Instant, raft: &mut Raft, me: NodeId) {
        if now >= self.tick_at {
            self.tick_at = now + TICK_EVERY;
            if raft.last_index() == raft.commit_index() {
                // The proposal fails during a leadership transfer. That does no harm, because the next tick tries
                // again.
                let _ = raft.propose_noop(now);
            }
        }
        self.note(now, raft, me);
    }

    fn note(&mut self, now: Instant, raft: &Raft, me: NodeId) {
        let members = raft.membership();
        self.waits.retain(|node, _| members.contains(*node));
        self.moved_at.retain(|node, _| members.contains(*node));
        // Voters in both sets are visited twice, which does no harm.
        let all_members = members.voters.iter().chain(&members.outgoing).chain(&members.learners).copied();
        for node in all_members.filter(|node| *node != me) {
            let answered = raft.answered_index(node);
            let has_all = answered >= Some(raft.last_index());
            if self.waits.get(&node).is_some_and(|(before, _)| *before != answered) {
                self.moved_at.extend([(node, now), (me, now)]);
            }
            match self.waits.get_mut(&node) {
                Some((before, _)) if *before == answered && !has_all => {}
                Some(wait) => *wait = (answered, now),
                None => drop(self.waits.insert(node, (answered, now))),
            }
        }
        let timing = raft.timing();
        let stands = |node: NodeId, since: Instant| now.since(since) > self.timeout(node, &timing) / 2;
        let still = self.waits.iter().filter(|(node, (_, since))| stands(**node, *since));
        self.falter = still.map(|(node, _)| *node).collect();
    }
}
