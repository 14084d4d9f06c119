//! How followers, candidates and learners handle a leader's heartbeats, appends and snapshots.

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{LogIndex, NodeId, Term};

use super::message::{AppendOutcome, INDEX_MAX, Output, Payload, PulseMessage, StreamMessage};
use super::{Entry, LogPosition, PulseSequence, Raft, RoleState, Snapshot, is_sane_timing};

impl Raft {
    /// Follows `from`, which has sent a leader's message in `term`, and renews this node's promise. Returns false, and
    /// changes nothing, if the term is over or has another leader.
    ///
    /// Any authenticated sender is trusted, because only the winner of an election sends such messages. This node's
    /// membership may lack the sender, or have it as a learner, if the entries that made it a voter haven't arrived
    /// yet.
    fn accept_leader(&mut self, from: NodeId, term: Term) -> bool {
        let is_of_this_term = term == self.term;
        if term < self.term || (is_of_this_term && matches!(self.role_state, RoleState::Leading(_))) {
            return false;
        }
        if is_of_this_term && self.leader.is_some_and(|leader| leader != from) {
            return false;
        }
        if !is_of_this_term || self.leader != Some(from) || !matches!(self.role_state, RoleState::Following) {
            self.become_follower(term, Some(from));
        }
        self.leader_heard_at = Some(self.now);
        self.promised_until = self.promised_until.max(self.now + self.timing.election);
        self.redraw_election_deadline();
        true
    }

    pub(super) fn on_heartbeat(
        &mut self,
        from: NodeId,
        term: Term,
        sequence: PulseSequence,
        matched: LogPosition,
        commit: LogIndex,
    ) {
        if term < self.term {
            // The ack carries this node's term, from which the sender learns that its own is over.
            return self.ack(from, sequence);
        }
        // Check this first: an old heartbeat must not even end a campaign.
        if forbids(Rule::HeartbeatsCountOnce, term == self.term && sequence <= self.heard_sequence) {
            return;
        }
        if !self.accept_leader(from, term) {
            return;
        }
        self.heard_sequence = sequence;
        if requires(Rule::CommitsEndAtMatch, self.log.contains(matched)) {
            self.commit_through(if is_enforced(Rule::CommitsEndAtMatch) { commit.min(matched.index) } else { commit });
        }
        self.ack(from, sequence);
    }

    fn ack(&mut self, to: NodeId, sequence: PulseSequence) {
        let last = self.log.last();
        let promise = self.timing.election;
        let message = PulseMessage::HeartbeatAck { term: self.term, sequence, last, promise };
        self.outputs.push_back(Output::Pulse { to, message });
    }

    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        term: Term,
        previous: LogPosition,
        entries: Vec<Entry>,
        commit: LogIndex,
    ) {
        if term < self.term {
            return self.answer_append(from, previous.index, self.conflict(previous.index));
        }
        if !are_well_formed(term, previous, &entries) || !self.accept_leader(from, term) {
            return;
        }
        if self.contradicts_commit(previous, &entries) {
            return;
        }
        // Committed entries are the same on all nodes. So an append that follows a committed entry matches, even if
        // this log has compacted that entry.
        let is_known =
            previous.index <= self.log.last().index && requires(Rule::AppendsMatchTheLog, self.log.contains(previous));
        if previous.index > self.commit_index && !is_known {
            return self.answer_append(from, previous.index, self.conflict(previous.index));
        }
        let through = entries.last().map_or(previous.index, |entry| entry.index);
        self.take_entries(entries);
        self.commit_through(commit.min(through));
        let through = through.max(self.commit_index);
        self.answer_append(from, previous.index, AppendOutcome::Matched { through });
    }

    /// Whether the append would change an entry that is committed here. No correct leader sends one.
    fn contradicts_commit(&self, previous: LogPosition, entries: &[Entry]) -> bool {
        let places = std::iter::once(previous).chain(entries.iter().map(Entry::position));
        places
            .take_while(|place| place.index <= self.commit_index)
            .any(|place| self.log.term_at(place.index).is_some_and(|term| term != place.term))
    }

    /// Appends new entries, after dropping the ones that they replace. Entries that are already there stay: the append
    /// may be an old one, and the log may have newer entries behind it.
    fn take_entries(&mut self, entries: Vec<Entry>) {
        let mut changed = false;
        for entry in entries {
            if entry.index <= self.commit_index || self.log.contains(entry.position()) {
                continue;
            }
            if entry.index <= self.log.last().index {
                if !is_enforced(Rule::ConflictingEntriesGo) {
                    continue;
                }
                assert!(entry.index > self.commit_index, "{entry} would replace what is committed");
                self.log.truncate_from(entry.index);
            }
            self.log.append(entry);
            changed = true;
        }
        if changed {
            self.after_log_changed();
        }
    }

    /// The answer to an append that doesn't match: this log's entry at `index`, or its last entry if it is shorter.
    fn conflict(&self, index: LogIndex) -> AppendOutcome {
        let last = self.log.last();
        let found = match self.log.term_at(index) {
            Some(term) => LogPosition::new(index, term),
            None => last,
        };
        AppendOutcome::Conflict { found, first_of_term: self.log.first_of_term(found.term).min(found.index) }
    }

    fn answer_append(&mut self, to: NodeId, previous: LogIndex, outcome: AppendOutcome) {
        let message = StreamMessage::AppendAnswer { term: self.term, previous, outcome };
        self.outputs.push_back(Output::Stream { to, message });
    }

    pub(super) fn on_install_snapshot(&mut self, from: NodeId, term: Term, snapshot: Snapshot) {
        let position = snapshot.position();
        let sane = snapshot.membership.is_sane()
            && is_sane_timing(&snapshot.timing)
            && snapshot.term <= term
            && snapshot.index <= INDEX_MAX;
        if !sane || (term >= self.term && !self.accept_leader(from, term)) {
            return;
        }
        if term == self.term {
            if self.log.contains(position) {
                // This log already has all entries of the snapshot. The snapshot only shows that they are committed.
                self.commit_through(position.index);
            } else if position.index > self.commit_index {
                self.restore(snapshot);
            }
        }
        let message = StreamMessage::SnapshotAnswer { term: self.term, through: self.commit_index };
        self.outputs.push_back(Output::Stream { to: from, message });
    }
}

/// Whether a correct leader of `term` could have sent this append.
fn are_well_formed(term: Term, previous: LogPosition, entries: &[Entry]) -> bool {
    if previous.index > INDEX_MAX {
        return false;
    }
    let mut before = previous;
    entries.iter().all(|entry| {
        let follows = entry.index == before.index.next() && entry.term >= before.term && entry.term <= term;
        before = entry.position();
        follows
            && match &entry.payload {
                Payload::Members(members) => members.is_sane(),
                Payload::Timing(timing) => is_sane_timing(timing),
                Payload::Noop | Payload::Command(_) => true,
            }
    })
}
