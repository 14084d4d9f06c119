//! The leader's duties: heartbeats, contact with the quorum, replication, commits, leadership transfer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Instant, LogIndex, NodeId, Term};

use super::message::{AppendOutcome, Output, Payload, PulseMessage, StreamMessage};
use super::progress::{Progress, Sending};
use super::{Entry, LogPosition, Membership, ProposeError, PulseSequence, Raft, RaftRole, RoleState};

/// How many heartbeat numbers a `TimeoutNow` stays valid for. That is more than one peer gets within the election
/// timeout in which the transfer must succeed. To cancel the transfer, the leader skips past these numbers.
const TRANSFER_SEQUENCES: u64 = 1 << 20;

/// How often the extra wait of a leader that stepped down for a stalled stream plane may double: up to 64 election
/// timeouts.
const STALLS_MAX: u32 = 5;

/// State that only a leader has.
#[derive(Debug)]
pub(super) struct Leading {
    /// When this node began to lead, or when the members last changed. New voters may not have acked yet, so their
    /// leader gets a grace period of one election timeout.
    pub(super) grace_from: Instant,
    /// The index of this leader's first entry in its term.
    pub(super) own_entry: LogIndex,
    pub(super) heartbeat_at: Instant,
    /// The highest heartbeat number sent to any peer. The numbers for a new peer begin above it: a peer that is let in
    /// again in the same term would ignore numbers that it has heard before.
    pub(super) numbered: PulseSequence,
    /// Since when entries have waited without any commit; `None` if no entry waits.
    pub(super) pending_since: Option<Instant>,
    /// The size of the uncommitted entries.
    pub(super) pending_bytes: usize,
    pub(super) progress: BTreeMap<NodeId, Progress>,
    pub(super) transfer: Option<Transfer>,
    /// A `TimeoutNow` that may still start an election despite promises.
    pub(super) forced: Option<Forced>,
}

/// A transfer under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    pub(super) to: NodeId,
    pub(super) deadline: Instant,
}

/// A `TimeoutNow` that was sent. Its receiver may still campaign and break all promises, until it has acked a heartbeat
/// with a number after `valid_through`. Until then there is no quorum contact for leases.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forced {
    pub(super) to: NodeId,
    pub(super) valid_through: PulseSequence,
    pub(super) sent_at: Instant,
}

impl Leading {
    pub(super) const fn new(now: Instant, own_entry: LogIndex, pending_bytes: usize) -> Self {
        Self {
            grace_from: now,
            own_entry,
            heartbeat_at: now,
            numbered: PulseSequence::ZERO,
            pending_since: None,
            pending_bytes,
            progress: BTreeMap::new(),
            transfer: None,
            forced: None,
        }
    }
}

impl Raft {
    /// The latest time such that a quorum has acked heartbeats sent then or later. The leader itself counts as acked
    /// now.
    pub(super) fn contact(&self) -> Option<Instant> {
        let RoleState::Leading(leading) = &self.role_state else { return None };
        let of = |node| match node == self.options.me {
            true => Some(self.now),
            false => leading.progress.get(&node).and_then(Progress::contact),
        };
        self.membership().quorum_value(of).flatten()
    }

    /// When the leader has lost contact with the quorum, unless more acks arrive: one election timeout after the last
    /// `contact`, or after the grace period began.
    pub(super) fn contact_ends_at(&self, leading: &Leading, contact: Option<Instant>) -> Instant {
        contact.map_or(leading.grace_from, |contact| contact.max(leading.grace_from)) + self.timing.election
    }

    /// When a leader with a stalled stream plane steps down.
    fn stalls_at(&self, leading: &Leading) -> Instant {
        match is_enforced(Rule::LeaderNeedsStreams) {
            true => self.commits_stall_at(leading).min(self.answers_stall_at(leading)),
            false => Instant::FAR,
        }
    }

    /// When the leader steps down because too many voters have left its entries unanswered on the stream plane. Entries
    /// may still commit in that case:
    ///
    /// 1. A firewall drops what goes to the leader's stream port. Its own connections work, so its entries arrive.
    /// 2. Heartbeat acks name these entries, and commit them.
    /// 3. The leader gets no write and no answer, and would declare all other nodes down for their stalled streams.
    fn answers_stall_at(&self, leading: &Leading) -> Instant {
        let of = |node| {
            let since = leading.progress.get(&node).and_then(Progress::unanswered_since);
            since.map_or(Instant::FAR, |since| since + self.timing.election * 2)
        };
        self.membership()
            .quorum_value(of)
            .filter(|_| is_enforced(Rule::LeaderNeedsStreamAnswers))
            .unwrap_or(Instant::FAR)
    }

    /// When the leader steps down because entries wait and no quorum makes progress with them; never while no entry
    /// waits.
    fn commits_stall_at(&self, leading: &Leading) -> Instant {
        let Some(pending_since) = leading.pending_since else { return Instant::FAR };
        let of = |node| match node == self.options.me {
            true => Some(self.now),
            false => leading.progress.get(&node).and_then(Progress::stream_heard_at),
        };
        let heard = self.membership().quorum_value(of).flatten().unwrap_or(Instant::ZERO);
        pending_since.max(heard) + self.timing.election * 2
    }

    pub(super) fn leader_deadline(&self, leading: &Leading, contact: Option<Instant>) -> Instant {
        let transfer = leading.transfer.map_or(Instant::FAR, |transfer| transfer.deadline);
        let contact_ends =
            if is_enforced(Rule::LeaderNeedsQuorum) { self.contact_ends_at(leading, contact) } else { Instant::FAR };
        leading.heartbeat_at.min(transfer).min(contact_ends).min(self.stalls_at(leading))
    }

    pub(super) fn on_leader_timeout(&mut self) {
        let RoleState::Leading(leading) = &self.role_state else { return };
        let (out_of_contact, stalled) = (self.contact_ends_at(leading, self.contact()), self.stalls_at(leading));
        // While the receiver of a `TimeoutNow` may still campaign, this leader can grant no leases. If the receiver
        // stays silent, the leader steps down, because a new term makes the `TimeoutNow` void.
        let forced_ends = leading.forced.map_or(Instant::FAR, |forced| forced.sent_at + self.timing.election * 3);
        let is_lost = forbids(Rule::LeaderNeedsQuorum, self.now >= out_of_contact);
        if is_lost || self.now >= forced_ends {
            return self.step_down(Duration::ZERO);
        }
        if self.now >= stalled {
            // Heartbeats work, so this node would win again at once with the same dead stream plane. Let other nodes
            // win first.
            let longer = self.timing.election * 2 * (1 << self.stalls);
            // Another node may have a longer election timeout, and refuse all votes until this node campaigns again. So
            // this node waits twice as long each time.
            self.stalls = (self.stalls + 1).min(STALLS_MAX);
            return self.step_down(longer);
        }
        if leading.transfer.is_some_and(|transfer| self.now >= transfer.deadline) {
            self.give_up_transfer();
        }
        self.maybe_heartbeat();
        self.send_appends();
    }

    /// Steps down and lets other nodes win: this node can't do a leader's work, although its heartbeats arrive.
    pub(super) fn resign_now(&mut self) {
        if matches!(self.role_state, RoleState::Leading(_)) {
            self.step_down(self.timing.election * 2);
        }
    }

    /// Steps down in the same term. This node waits for the election timeout plus `longer` before it campaigns.
    fn step_down(&mut self, longer: Duration) {
        let term = self.term;
        self.become_follower(term, None);
        self.election_deadline = self.election_deadline + longer;
    }

    fn maybe_heartbeat(&mut self) {
        let (now, timing) = (self.now, self.timing);
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        if now < leading.heartbeat_at {
            return;
        }
        leading.heartbeat_at = now + timing.heartbeat;
        leading.progress.retain(|_, progress| progress.leaves_at.is_none_or(|leaves_at| now < leaves_at));
        for (to, progress) in &mut leading.progress {
            progress.maybe_resend(now, &timing);
            progress.maybe_ask_over_stream(now, &timing);
            let matched = progress.matched();
            let sequence = progress.next_heartbeat(now);
            leading.numbered = leading.numbered.max(sequence);
            let message = PulseMessage::Heartbeat {
                term: self.term,
                sequence,
                matched,
                commit: match is_enforced(Rule::CommitsEndAtMatch) {
                    true => self.commit_index.min(matched.index),
                    false => self.commit_index,
                },
            };
            self.outputs.push_back(Output::Pulse { to: *to, message });
        }
        self.maybe_send_timeout_now();
    }

    /// Makes the current members the peers that get heartbeats and entries. A node that has just been removed stays a
    /// peer for a while, so that it learns of its removal and doesn't campaign.
    fn adopt_peers(&mut self) {
        let all_members = self.membership().all_members();
        let next = self.log.last().index.next();
        let timeout = self.timing.election * 4;
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        for (node, progress) in &mut leading.progress {
            match all_members.contains(node) {
                true => progress.leaves_at = None,
                false => progress.leaves_at = progress.leaves_at.or(Some(self.now + timeout)),
            }
        }
        for node in all_members.into_iter().filter(|node| *node != self.options.me) {
            leading.progress.entry(node).or_insert_with(|| {
                // A new peer gets its first heartbeat at once.
                leading.heartbeat_at = self.now;
                let numbered =
                    if is_enforced(Rule::HeartbeatNumbersRise) { leading.numbered } else { PulseSequence::ZERO };
                Progress::new(next, numbered)
            });
        }
    }

    pub(super) fn on_heartbeat_ack(
        &mut self,
        from: NodeId,
        term: Term,
        sequence: PulseSequence,
        last: LogPosition,
        promise: Duration,
    ) {
        let (now, timing) = (self.now, self.timing);
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(progress) = leading.progress.get_mut(&from) else { return };
        if term < self.term || !progress.is_new_ack(sequence) {
            return;
        }
        if term > self.term {
            return self.become_follower(term, None);
        }
        progress.on_ack(now, sequence, promise);
        let is_news = progress.on_pulse(now, &timing, &self.log, last);
        if leading.forced.is_some_and(|forced| forced.to == from && progress.acked_sequence() > forced.valid_through) {
            leading.forced = None;
        }
        self.after_answer(from, is_news);
    }

    /// Starts a transfer to `to`.
    pub(super) fn begin_transfer(&mut self, to: NodeId) -> Result<(), ProposeError> {
        let is_voter = self.membership().voters.contains(&to);
        let deadline = self.now + self.timing.election;
        let RoleState::Leading(leading) = &mut self.role_state else {
            return Err(ProposeError::NotLeader { leader: self.leader });
        };
        if to == self.options.me || !is_voter {
            return Err(ProposeError::Refused(format!("{to} is not another voter")));
        }
        if leading.transfer.is_some() || leading.forced.is_some() {
            return Err(ProposeError::Busy);
        }
        leading.transfer = Some(Transfer { to, deadline });
        self.maybe_send_timeout_now();
        self.send_appends();
        Ok(())
    }

    /// Tells the successor to campaign, once it has the whole log. This is repeated with each heartbeat, because
    /// connections break.
    fn maybe_send_timeout_now(&mut self) {
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(Transfer { to, .. }) = leading.transfer else { return };
        let Some(progress) = leading.progress.get(&to) else { return };
        if progress.matched().index < self.log.last().index {
            return;
        }
        let valid_through = progress.sequence().advanced(TRANSFER_SEQUENCES);
        let forced = leading.forced.get_or_insert(Forced { to, valid_through, sent_at: self.now });
        let message = StreamMessage::TimeoutNow { term: self.term, valid_through: forced.valid_through };
        self.outputs.push_back(Output::Stream { to, message });
    }

    /// Cancels a transfer whose successor didn't take over in time. Later heartbeats to the successor get numbers above
    /// the `valid_through` of the `TimeoutNow`. So a `TimeoutNow` that arrives after such a heartbeat is void.
    fn give_up_transfer(&mut self) {
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        leading.transfer = None;
        if let Some(Forced { to, valid_through, .. }) = leading.forced
            && let Some(progress) = leading.progress.get_mut(&to)
        {
            progress.skip_past(valid_through);
            leading.heartbeat_at = self.now;
        }
    }

    /// Begins to lead: sends heartbeats to all members, and appends an entry of the new term. No entry can commit until
    /// that one does.
    pub(super) fn become_leader(&mut self) {
        let own_entry = self.log.last().index.next();
        self.leader = Some(self.options.me);
        self.leader_heard_at = None;
        let pending_bytes = self.log.bytes_after(self.commit_index);
        self.role_state = RoleState::Leading(Leading::new(self.now, own_entry, pending_bytes));
        debug_assert_eq!(self.role(), RaftRole::Leader);
        self.report_role();
        self.adopt_peers();
        // Send the heartbeats before the entry, because they end the campaigns of other nodes.
        self.maybe_heartbeat();
        self.append_first();
    }
}

// ---- replication ----------------------------------------------------------------------------------------------------
// How the leader replicates and commits entries.

/// The most uncommitted entries that a leader accepts. The next proposal gets [`ProposeError::Busy`].
pub const UNCOMMITTED_ENTRIES_MAX: usize = 4096;
/// The most bytes of uncommitted entries: more than a healthy cluster ever has in flight.
pub const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
/// The largest command. It travels in one append, which travels in one frame.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;

impl Raft {
    /// Appends a new leader's first entry. In an empty log it states the founders' membership, for nodes that receive
    /// the log from its start. Otherwise it is empty.
    fn append_first(&mut self) {
        let payload = match self.log.last() == LogPosition::ZERO {
            true => Payload::Members(self.membership().clone()),
            false => Payload::Noop,
        };
        self.append_own(payload);
    }

    /// Appends an entry in this leader's term, and sends it to all peers.
    fn append_own(&mut self, payload: Payload) -> LogIndex {
        let index = self.log.last().index.next();
        let changes_members = matches!(payload, Payload::Members(_));
        if let RoleState::Leading(leading) = &mut self.role_state {
            leading.pending_since = leading.pending_since.or(Some(self.now));
            leading.pending_bytes += payload.size_bytes();
            if changes_members {
                leading.grace_from = self.now;
            }
        }
        self.log.append(Entry { index, term: self.term, payload });
        if changes_members {
            self.adopt_peers();
        }
        self.after_log_changed();
        self.maybe_heartbeat();
        self.send_appends();
        // A single voter is a majority.
        self.maybe_commit();
        index
    }

    /// Appends `payload`, if the leader can accept it now.
    pub(super) fn propose_payload(&mut self, payload: Payload) -> Result<LogIndex, ProposeError> {
        let leading = self.check_proposable()?;
        let uncommitted = (self.log.last().index.0 - self.commit_index.0) as usize;
        let bytes = leading.pending_bytes + payload.size_bytes();
        if uncommitted >= UNCOMMITTED_ENTRIES_MAX || bytes > UNCOMMITTED_BYTES_MAX {
            return Err(ProposeError::Busy);
        }
        Ok(self.append_own(payload))
    }

    fn check_proposable(&self) -> Result<&Leading, ProposeError> {
        let RoleState::Leading(leading) = &self.role_state else {
            return Err(ProposeError::NotLeader { leader: self.leader });
        };
        if leading.transfer.is_some() { Err(ProposeError::Busy) } else { Ok(leading) }
    }

    /// Proposes the membership that `change` makes of the current one.
    ///
    /// Only one change at a time, and only after an entry of the leader's own term is committed. Otherwise two leaders
    /// could each change a membership that the other doesn't know (Ongaro, "bug in single-server membership changes",
    /// raft-dev list, 2015; this applies to joint changes as well).
    pub(super) fn propose_members(
        &mut self,
        change: impl FnOnce(&Membership) -> Result<Membership, String>,
    ) -> Result<LogIndex, ProposeError> {
        self.check_proposable()?;
        if forbids(Rule::ChangesNeedOwnEntry, !self.is_ready_leader()) {
            return Err(ProposeError::NotReady);
        }
        let is_changing = self.membership().is_joint() || self.log.memberships().latest_index() > self.commit_index;
        if forbids(Rule::OneChangeAtATime, is_changing) {
            return Err(ProposeError::Busy);
        }
        let changed = change(self.membership()).map_err(ProposeError::Refused)?;
        if !changed.is_sane() {
            return Err(ProposeError::Refused(format!("{changed} is no membership")));
        }
        self.propose_payload(Payload::Members(changed))
    }

    /// Whether every learner among `voters` has received the first entry of this leader's term. A learner with an empty
    /// log can't vote, so too many of them could leave the cluster without a possible leader.
    pub(super) fn have_caught_up(&self, voters: &BTreeSet<NodeId>) -> bool {
        let RoleState::Leading(leading) = &self.role_state else { return true };
        let lags = |node| leading.progress.get(node).is_some_and(|peer| peer.matched().index < leading.own_entry);
        !self.membership().learners.intersection(voters).any(lags)
    }

    /// Sends each peer the entries, snapshot or commit index that are due for it on the stream plane.
    fn send_appends(&mut self) {
        let sending = self.sending();
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        for (to, progress) in &mut leading.progress {
            while let Some(message) = progress.next_message(&self.log, sending) {
                self.outputs.push_back(Output::Stream { to: *to, message });
            }
        }
    }

    const fn sending(&self) -> Sending {
        Sending {
            now: self.now,
            term: self.term,
            commit: self.commit_index,
            append_bytes_max: self.options.append_bytes_max,
        }
    }

    /// Leader: the last entry that `of` has confirmed on the stream plane. [`Raft::match_index`] may come from
    /// heartbeat acks alone, which don't show that the stream works.
    #[must_use]
    pub fn answered_index(&self, of: NodeId) -> Option<LogIndex> {
        match is_enforced(Rule::StreamsAnswerForThemselves) {
            true => self.progress_of(of).map(Progress::answered),
            false => self.match_index(of),
        }
    }

    pub(super) fn on_append_answer(&mut self, from: NodeId, term: Term, previous: LogIndex, outcome: AppendOutcome) {
        let RoleState::Leading(leading) = &mut self.role_state else { return };
        let Some(progress) = leading.progress.get_mut(&from) else { return };
        if term > self.term {
            return self.become_follower(term, None);
        }
        if term < self.term {
            return;
        }
        let is_news = match outcome {
            AppendOutcome::Matched { through } => match self.log.term_at(through) {
                Some(term) => progress.on_stream_matched(self.now, LogPosition::new(through, term)),
                // Either `through` is compacted, so the answer is outdated, or it is past the end of the log, so the
                // answer is invalid.
                None => false,
            },
            AppendOutcome::Conflict { found, first_of_term } => {
                progress.on_conflict(self.now, &self.log, previous, found, first_of_term);
                false
            }
        };
        progress.note_answer(self.now);
        let own_entry = leading.own_entry;
        let has_answered = |node| node == self.options.me || self.answered_index(node) >= Some(own_entry);
        if self.stalls > 0 && self.membership().is_quorum(has_answered) {
            self.stalls = 0;
        }
        self.after_answer(from, is_news);
    }

    pub(super) fn on_snapshot_answer(&mut self, from: NodeId, term: Term, through: LogIndex) {
        let outcome = AppendOutcome::Matched { through };
        self.on_append_answer(from, term, through, outcome);
    }

    /// After an answer or ack: commits further entries if the peer has confirmed new ones (`is_news`), continues a
    /// transfer to it, and sends the appends that are due.
    fn after_answer(&mut self, from: NodeId, is_news: bool) {
        if is_news {
            self.maybe_commit();
            if let RoleState::Leading(leading) = &self.role_state
                && leading.forced.is_none()
                && leading.transfer.is_some_and(|transfer| transfer.to == from)
            {
                self.maybe_send_timeout_now();
            }
        }
        self.send_appends();
    }

    /// Commits the last entry that a quorum has, and all before it, if that entry is of the leader's own term.
    ///
    /// Entries of earlier terms are never committed by counting (section 5.4.2, figure 8 of the paper): even if a
    /// majority has one, a later leader may overwrite it. They commit together with the first entry of the leader's own
    /// term.
    fn maybe_commit(&mut self) {
        let me = self.options.me;
        let last = self.log.last().index;
        let RoleState::Leading(leading) = &self.role_state else { return };
        let of = |node| match node == me {
            true => last,
            false => leading.progress.get(&node).map_or(LogIndex::ZERO, |progress| progress.matched().index),
        };
        let Some(reached) = self.membership().quorum_value(of) else { return };
        let is_own = requires(Rule::CommitsCountOwnTerm, self.log.term_at(reached) == Some(self.term));
        if reached <= self.commit_index || !is_own {
            return;
        }
        self.commit_through(reached);
        if let RoleState::Leading(leading) = &mut self.role_state {
            leading.pending_since = (reached < last).then_some(self.now);
        }
        // Tell the followers first: the commit may make this leader step down.
        self.send_appends();
        self.maybe_finish_change();
    }

    /// Continues a change of voters. Once the joint membership is committed, it appends the final one. Once the final
    /// one is committed, a leader that is no voter in it steps down.
    fn maybe_finish_change(&mut self) {
        if self.log.memberships().latest_index() > self.commit_index {
            return;
        }
        if self.membership().is_joint() {
            let settled = self.membership().settled();
            self.append_own(Payload::Members(settled));
        } else if !self.membership().is_voter(self.options.me) {
            let term = self.term;
            self.become_follower(term, None);
        }
    }

    /// What the leader knows about `node`.
    pub(super) fn progress_of(&self, node: NodeId) -> Option<&Progress> {
        match &self.role_state {
            RoleState::Leading(leading) => leading.progress.get(&node),
            RoleState::Following | RoleState::Campaigning(_) => None,
        }
    }
}
