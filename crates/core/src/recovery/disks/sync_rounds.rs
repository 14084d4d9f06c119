//! Checkpoints on demand: a node whose clients wait for the disks asks all nodes to sync now. That is a *round*.
//!
//! ```text
//! a node with waiting clients        each node that is up, also the asker         the leader
//!   │ SyncJournal(the asker's instant) ───▶ │                                          │
//!   │                                       │ AskJournal ────────────────────────────▶ │
//!   │                                       │ ◀──────────── JournalNote(commit index)  │
//!   │                                       │ writes a checkpoint, and syncs it
//!   │ ◀── JournalSynced(that instant, the partitions that the checkpoint covers)
//! ```
//!
//! An answer says: "my disk has these partitions with every write from before your request". It confirms nothing by
//! itself: [`Confirmations`](super::Confirmations) judges it like the notes that nodes exchange five times a second.
//! So a message that is lost or late only costs time.
//!
//! A node has one round under way, and the clients that come meanwhile share the next. A client that a round hasn't
//! satisfied asks again. After a start, a node waits like a client before it deletes its earlier files. Otherwise
//! nothing is sent.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet};

use crate::placement::PartitionSet;

/// On average, rounds begin at least this far apart. Each is work for the thread that also sends the heartbeats.
const ROUND_EVERY: Duration = Duration::from_millis(1);
/// How far rounds may get ahead of that pace. Timers have a resolution of a millisecond, so a strict pace would halve it.
const ROUNDS_AHEAD_BY: Duration = Duration::from_millis(4);
/// How long an unanswered request holds up the next round. One slow disk must not delay the partitions on the others.
const ANSWER_AWAITED_FOR: Duration = Duration::from_millis(10);
/// After this time a node that hasn't answered is asked again, because a message may be lost.
const RESEND_AFTER: Duration = Duration::from_millis(100);
/// The first pause before a round that asks nothing new, for example while a new copy is scanned. It doubles up to the
/// interval of the periodic checkpoints, because a client may wait for more disks than there are.
const REPEAT_AFTER_MIN: Duration = Duration::from_millis(25);
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(1);
/// After this time the leader is asked again, if its answer hasn't come or was of no use.
const LEADER_ASKED_EVERY: Duration = Duration::from_millis(10);
/// How long a request is kept. With slower syncs, the periodic notes bring the news just as well.
const REQUEST_KEPT_FOR: Duration = Duration::from_secs(2);
/// The most open requests of one node. A further one replaces the newest, so that a slow disk still answers the oldest.
const REQUESTS_PER_NODE_MAX: usize = 4;
/// For so long after a request, a node expects more of them: see [`SyncRounds::has_waiters`].
const WAITERS_EXPECTED_FOR: Duration = Duration::from_millis(100);

/// One node's part in the rounds of its cluster: as the asker, and as one that is asked.
#[derive(Debug, Default)]
pub(crate) struct SyncRounds {
    /// The latest instant since which a client waits, until a round begins.
    wanted_since: Option<Instant>,
    /// When the last round began, and whether its answers are still awaited.
    round_at: Instant,
    is_under_way: bool,
    /// The pause before the next round, unless that has a new client or a new view.
    repeat_after: Duration,
    /// The earliest beginning of the next round, by [`ROUND_EVERY`].
    paced_until: Instant,
    view_changed_at: Instant,
    asked: BTreeMap<Slot, Asked>,

    /// The requests that this node has yet to answer, the oldest first.
    requests: Vec<Request>,
    leader_asked_at: Instant,
    checkpoint_after: Instant,
    waiters_until: Instant,

    due_at: Option<Instant>,
    has_news_for_journal: bool,
    has_news_for_clients: bool,
}

/// What this node has asked of a process.
#[derive(Debug)]
struct Asked {
    node: NodeId,
    /// The instant of the last request.
    at: Instant,
    /// The instant of the latest request that it has answered, and the partitions in that answer.
    answer: Option<(Instant, PartitionSet)>,
}

impl Asked {
    fn owes_answer(&self) -> bool {
        self.answer.as_ref().is_none_or(|(at, _)| *at < self.at)
    }
}

#[derive(Debug)]
struct Request {
    from: NodeId,
    /// By the asker's clock.
    asked_at: Instant,
    received_at: Instant,
}

/// What the rounds need to know of their node.
#[derive(Debug)]
pub(super) struct RoundFacts<'a> {
    pub(super) now: Instant,
    pub(super) me: NodeId,
    /// The other nodes that are up.
    pub(super) peers: &'a [NodeId],
    /// The journals that the control log names as behind. They are asked, but hold up no round.
    pub(super) behind: SlotSet,
    /// This node knows every decision of the control log from before this instant.
    pub(super) current_at: Instant,
    pub(super) has_journal: bool,
    /// The instant of its last synced checkpoint, and the partitions that this covers.
    pub(super) on_disk: Option<&'a (Instant, PartitionSet)>,
}

/// What the node has to send.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RoundMessage {
    /// `SyncJournal`, with the present instant.
    Request { to: NodeId },
    /// A question for the leader's commit index.
    AskLeader,
    /// `JournalSynced`.
    Answer { to: NodeId, asked_at: Instant, partitions: PartitionSet },
}

impl SyncRounds {
    /// Notes that a client has waited `since` this instant, and isn't satisfied.
    pub(crate) fn handle_waiter(&mut self, since: Instant) {
        self.wanted_since = self.wanted_since.max(Some(since));
    }

    /// Handles the `SyncJournal` of a node.
    pub(in crate::recovery) fn handle_request(&mut self, now: Instant, from: NodeId, asked_at: Instant) {
        let is_of_slot = |request: &Request| request.from.slot == from.slot;
        if self.requests.iter().filter(|request| is_of_slot(request)).count() >= REQUESTS_PER_NODE_MAX
            && let Some(newest) = self.requests.iter().rposition(is_of_slot)
        {
            self.requests.remove(newest);
        }
        self.requests.push(Request { from, asked_at, received_at: now });
        self.has_news_for_journal |= !self.has_waiters(now);
        self.waiters_until = now + WAITERS_EXPECTED_FOR;
    }

    /// Handles the `JournalSynced` of a node.
    pub(in crate::recovery) fn handle_answer(&mut self, from: NodeId, asked_at: Instant, partitions: PartitionSet) {
        let Some(asked) = self.asked.get_mut(&from.slot) else { return };
        let is_outdated = asked.answer.as_ref().is_some_and(|(known, _)| *known >= asked_at);
        if asked.node != from || asked_at > asked.at || is_outdated {
            return;
        }
        let asked_at = if is_enforced(Rule::SyncAnswersNameTheirRequest) { asked_at } else { asked.at };
        asked.answer = Some((asked_at, partitions));
        // The end of a round tells the clients of all its answers at once.
        self.has_news_for_clients |= !self.is_under_way;
    }

    /// Notes a new view. A copy may have left, and only later checkpoints record that.
    pub(in crate::recovery) fn note_view(&mut self, now: Instant) {
        self.view_changed_at = now;
        self.has_news_for_clients |= self.has_waiters(now);
    }

    /// Whether there is anything to do, or any news to take.
    pub(crate) const fn has_work(&self) -> bool {
        let has_news = self.has_news_for_journal || self.has_news_for_clients;
        self.wanted_since.is_some() || self.is_under_way || !self.requests.is_empty() || has_news
    }

    /// Does what is due. Call it after each input, and at [`Self::poll_timeout`].
    pub(super) fn advance(&mut self, facts: &RoundFacts<'_>, out: &mut Vec<RoundMessage>) {
        self.answer_requests(facts, out);
        if self.is_under_way && self.round_ends_at(facts) <= facts.now {
            self.is_under_way = false;
            self.has_news_for_clients = true;
        }
        if self.next_round_at(facts).is_some_and(|at| at <= facts.now) {
            self.begin_round(facts, out);
        }
        if self.next_question_at(facts).is_some_and(|at| at <= facts.now) {
            self.leader_asked_at = facts.now;
            out.push(RoundMessage::AskLeader);
        }
        let as_asker = if self.is_under_way { Some(self.round_ends_at(facts)) } else { self.next_round_at(facts) };
        self.due_at = as_asker.into_iter().chain(self.next_question_at(facts)).min();
    }

    /// When [`Self::advance`] is due next.
    pub(crate) fn poll_timeout(&self) -> Instant {
        self.due_at.unwrap_or(Instant::FAR)
    }

    /// The latest answer of `node`: its disk has these partitions with every write from before the instant.
    pub(super) fn answer_of(&self, node: NodeId) -> Option<&(Instant, PartitionSet)> {
        self.asked.get(&node.slot).filter(|asked| asked.node == node)?.answer.as_ref()
    }

    /// Whether this node's last round still awaits answers. Until it ends, further clients change nothing.
    pub(crate) const fn is_under_way(&self) -> bool {
        self.is_under_way
    }

    /// The journal owes a checkpoint with a later instant than this.
    pub(in crate::recovery) const fn checkpoint_after(&self) -> Instant {
        self.checkpoint_after
    }

    /// Whether clients have lately waited for this node's disk. The node then keeps its next checkpoint short.
    pub(in crate::recovery) fn has_waiters(&self, now: Instant) -> bool {
        now < self.waiters_until
    }

    /// Whether the journal must be briefed now. Returns true once for each change.
    pub(crate) fn take_news_for_journal(&mut self) -> bool {
        std::mem::take(&mut self.has_news_for_journal)
    }

    /// Whether the waiting clients should look again. Returns true once for each change.
    pub(crate) fn take_news_for_clients(&mut self) -> bool {
        std::mem::take(&mut self.has_news_for_clients)
    }

    // ---- as the asker ------------------------------------------------------------------------------------------

    /// The last request to `node`, if there was one.
    fn asked_of(&self, node: NodeId) -> Option<&Asked> {
        self.asked.get(&node.slot).filter(|asked| asked.node == node)
    }

    fn may_ask(&self, now: Instant, node: NodeId) -> bool {
        self.asked_of(node).is_none_or(|asked| !asked.owes_answer() || now.since(asked.at) >= RESEND_AFTER)
    }

    fn round_ends_at(&self, facts: &RoundFacts<'_>) -> Instant {
        let is_awaited = |node: NodeId| {
            !facts.behind.contains(node.slot)
                && self.asked_of(node).is_some_and(|asked| asked.at == self.round_at && asked.owes_answer())
        };
        if facts.nodes().any(is_awaited) { self.round_at + ANSWER_AWAITED_FOR } else { self.round_at }
    }

    fn next_round_at(&self, facts: &RoundFacts<'_>) -> Option<Instant> {
        if self.is_under_way {
            return None;
        }
        let wanted_since = self.wanted_since?;
        if !is_enforced(Rule::SyncRoundsAreRepeated) {
            return (wanted_since >= self.round_at).then(|| just_after(wanted_since));
        }
        let since = wanted_since.max(self.view_changed_at);
        let has_news =
            |node: NodeId| self.may_ask(facts.now, node) && self.asked_of(node).is_none_or(|asked| asked.at <= since);
        let at = if facts.nodes().any(has_news) { just_after(since) } else { self.round_at + self.repeat_after };
        Some(at.max(self.paced_until))
    }

    fn begin_round(&mut self, facts: &RoundFacts<'_>, out: &mut Vec<RoundMessage>) {
        let now = facts.now;
        let is_repeat = self.wanted_since.take().is_some_and(|since| since < self.round_at);
        self.repeat_after = if is_repeat { (2 * self.repeat_after).min(REPEAT_AFTER_MAX) } else { REPEAT_AFTER_MIN };
        self.round_at = now;
        self.is_under_way = true;
        self.paced_until = self.paced_until.max(now - ROUNDS_AHEAD_BY) + ROUND_EVERY;
        for node in facts.nodes() {
            if !self.may_ask(now, node) {
                continue;
            }
            let answer = self.answer_of(node).cloned();
            self.asked.insert(node.slot, Asked { node, at: now, answer });
            if node == facts.me {
                self.handle_request(now, node, now);
            } else {
                out.push(RoundMessage::Request { to: node });
            }
        }
    }

    // ---- as one that is asked ----------------------------------------------------------------------------------

    /// When to ask the leader, for the requests that came after its last answer. A checkpoint can name no later instant
    /// than that answer's question.
    fn next_question_at(&self, facts: &RoundFacts<'_>) -> Option<Instant> {
        let received_at = self.requests.last()?.received_at;
        if received_at < facts.current_at {
            None
        } else if self.leader_asked_at <= received_at {
            Some(just_after(received_at))
        } else {
            Some(self.leader_asked_at + LEADER_ASKED_EVERY)
        }
    }

    fn answer_requests(&mut self, facts: &RoundFacts<'_>, out: &mut Vec<RoundMessage>) {
        self.requests.retain(|request| facts.now.since(request.received_at) < REQUEST_KEPT_FOR);
        let ready = self.requests.iter().rfind(|request| request.received_at < facts.current_at);
        if let Some(request) = ready.filter(|request| request.received_at > self.checkpoint_after) {
            self.checkpoint_after = request.received_at;
            self.has_news_for_journal = true;
        }
        let no_partitions = PartitionSet::default();
        let (until, partitions) = match facts.on_disk {
            _ if !facts.has_journal => (facts.current_at, &no_partitions),
            Some((until, partitions)) => (*until, partitions),
            None => return,
        };
        let is_covered =
            |request: &Request| requires(Rule::SyncAnswersAwaitLaterCheckpoints, request.received_at < until);
        // The answer to a node's latest request stands for its earlier ones.
        while let Some(latest) = self.requests.iter().rposition(is_covered) {
            let Request { from, asked_at, .. } = self.requests[latest];
            self.requests.retain(|request| request.from != from || !is_covered(request));
            if from == facts.me {
                self.handle_answer(from, asked_at, partitions.clone());
            } else {
                out.push(RoundMessage::Answer { to: from, asked_at, partitions: partitions.clone() });
            }
        }
    }
}

impl RoundFacts<'_> {
    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().copied().chain([self.me])
    }
}

/// Two events with the same reading of a clock may have happened in either order, so "after" means a later reading.
fn just_after(instant: Instant) -> Instant {
    instant + Duration::from_nanos(1)
}
