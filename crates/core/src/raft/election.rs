//! Elections: when a node campaigns, and which candidate gets its vote.
//!
//! ```text
//!             no leader heard for E + random        a majority would vote        a majority voted
//!   Follower ───────────────────────────▶ PreCandidate ──────────────▶ Candidate ───────────────▶ Leader
//!      ▲                                       │     ▲                   │    │                      │
//!      │              a leader is heard        │     └──── time is up ───┘    │                      │
//!      └───────────────────────────────────────┴──────────────────────────────┴── a later term, or ──┘
//!                                                                                 no quorum contact
//! ```
//!
//! The pre-vote (Ongaro's dissertation, section 9.6) raises no term. So a node that campaigned in vain while it was cut
//! off doesn't disturb the cluster when it returns. Besides, a node that has heard a leader within the election timeout
//! E keeps a *promise*: it votes for no other node, and doesn't adopt the term of a request. So once a quorum has acked
//! a leader's heartbeats, no other leader can be elected until E after they were sent.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Instant, NodeId, Term};

use super::message::{Output, PulseMessage, Verdict};
use super::{LogPosition, PulseSequence, Raft, RaftRole, RoleState};

#[derive(Debug)]
pub(super) struct Campaign {
    /// Whether this campaign is a pre-vote.
    pub(super) is_pre: bool,
    /// The term of the campaign. In a pre-vote, that is one above the node's own term.
    pub(super) term: Term,
    /// Whether the old leader has asked for this campaign, to hand over leadership.
    transfer: bool,
    pub(super) granted: BTreeSet<NodeId>,
    /// Voters that refuse for the whole term.
    pub(super) refused: BTreeSet<NodeId>,
    pub(super) resend_at: Instant,
    pub(super) deadline: Instant,
}

impl Raft {
    /// Whether this node may campaign: it is a voter in the membership in force, or in the latest one that it knows to
    /// be committed.
    ///
    /// The committed membership must count, as this case shows. A leads {A B C} and appends the entry that ends the
    /// change to {A D E}. Only B receives it.
    ///
    /// 1. A dies.
    /// 2. D and E need a majority of {A B C}, so they need B's vote. B's log is ahead, so it refuses.
    /// 3. Only B can be elected, although its own log no longer names it as a voter. It leads until that entry is
    ///    committed, without counting itself.
    pub(super) fn is_eligible(&self) -> bool {
        let me = self.options.me;
        self.membership().is_voter(me) || self.log.memberships().at(self.commit_index).is_voter(me)
    }

    /// Whether a promise keeps this node from voting now.
    fn keeps_promise(&self) -> bool {
        is_enforced(Rule::PromisesHold) && self.now < self.promised_until
            || match &self.role_state {
                RoleState::Leading(leading) => self.now < self.contact_ends_at(leading, self.contact()),
                RoleState::Following | RoleState::Campaigning(_) => false,
            }
    }

    /// Whether `candidate` may be a voter: by the membership known here, or by entries that only the candidate has, if
    /// its log is ahead.
    fn may_be_voter(&self, candidate: NodeId, last: LogPosition) -> bool {
        self.membership().is_voter(candidate) || last > self.log.last()
    }

    /// Draws a new random time at which this node campaigns unless it hears a leader. That time is never before the end
    /// of its promise, because a candidate votes for itself. The promise may outlast the election timeout if the times
    /// have become shorter.
    pub(super) fn redraw_election_deadline(&mut self) {
        let silence_ends = (self.now + self.timing.election).max(self.promised_until);
        self.election_deadline = silence_ends + self.rng.duration(self.timing.election_jitter);
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, proposed: Term, last: LogPosition) {
        if self.membership().is_blank() || !self.may_be_voter(from, last) {
            return;
        }
        let verdict = if self.keeps_promise() {
            Verdict::Promised
        } else if proposed > self.term && requires(Rule::VotesNeedNewestLog, last >= self.log.last()) {
            Verdict::Granted
        } else {
            Verdict::Refused
        };
        let message = PulseMessage::PreVoteAnswer { term: self.term, proposed, verdict };
        self.outputs.push_back(Output::Pulse { to: from, message });
    }

    /// Answers a request for a vote.
    ///
    /// A learner that knows a membership answers, too. Requests go only to voters, so the request proves that the
    /// candidate's log makes this node a voter. Without this answer the cluster could be left without a possible
    /// leader:
    ///
    /// 1. A, leader of {A B C}, appends the change to {A B D}; only B has it.
    /// 2. A dies.
    /// 3. B needs D's vote for the new majority. C can't win B's vote, because its log is behind.
    ///
    /// A process that knows no membership never votes.
    pub(super) fn on_vote(&mut self, from: NodeId, term: Term, last: LogPosition, transfer: bool) {
        if self.membership().is_blank() {
            return;
        }
        let verdict = if term < self.term {
            Verdict::Refused
        } else if term == self.term && self.voted_for == Some(from) {
            // The request or our answer was repeated or lost. Give the same answer again.
            Verdict::Granted
        } else if !transfer && self.keeps_promise() {
            Verdict::Promised
        } else if !self.may_be_voter(from, last) {
            return;
        } else {
            self.decide_vote(from, term, last)
        };
        let message = PulseMessage::VoteAnswer { term: self.term, asked: term, verdict };
        self.outputs.push_back(Output::Pulse { to: from, message });
    }

    fn decide_vote(&mut self, from: NodeId, term: Term, last: LogPosition) -> Verdict {
        if term > self.term {
            self.become_follower(term, None);
        }
        if forbids(Rule::OneVoteATerm, self.voted_for.is_some())
            || self.leader.is_some()
            || forbids(Rule::VotesNeedNewestLog, last < self.log.last())
        {
            return Verdict::Refused;
        }
        self.voted_for = Some(from);
        self.redraw_election_deadline();
        Verdict::Granted
    }

    pub(super) fn on_pre_vote_answer(&mut self, from: NodeId, term: Term, proposed: Term, verdict: Verdict) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if campaign.is_pre && campaign.term == proposed {
            self.on_verdict(from, term, verdict);
        }
    }

    pub(super) fn on_vote_answer(&mut self, from: NodeId, term: Term, asked: Term, verdict: Verdict) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if !campaign.is_pre && campaign.term == asked {
            self.on_verdict(from, term, verdict);
        }
    }

    fn on_verdict(&mut self, from: NodeId, term: Term, verdict: Verdict) {
        if !self.membership().is_voter(from) {
            return;
        }
        if term > self.term && verdict != Verdict::Granted {
            return self.become_follower(term, None);
        }
        let RoleState::Campaigning(campaign) = &mut self.role_state else { return };
        match verdict {
            Verdict::Granted => {
                campaign.refused.remove(&from);
                campaign.granted.insert(from);
                self.maybe_win();
            }
            Verdict::Refused if !campaign.granted.contains(&from) => {
                if campaign.refused.insert(from) && campaign.refused.len() == 1 && !campaign.is_pre {
                    self.shorten_campaign();
                }
                self.maybe_lose();
            }
            Verdict::Refused | Verdict::Promised => {}
        }
    }

    fn maybe_win(&mut self) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if !self.membership().is_quorum(|node| campaign.granted.contains(&node)) {
            return;
        }
        match campaign.is_pre {
            true => self.become_candidate(false),
            false => self.become_leader(),
        }
    }

    /// When to campaign again after a split vote. The voters already know that the leader is gone, so the wait is
    /// shorter than E. Its random part keeps the candidates apart, and its fixed part gives the heartbeat of a possible
    /// winner time to arrive.
    fn try_again_at(&mut self) -> Instant {
        self.now + self.timing.election / 5 + self.rng.duration(self.timing.election_jitter)
    }

    /// Ends the campaign earlier, because a refusal shows that another candidate competes. The dead leader never
    /// answers. So with two of three voters left, or four of five, neither of two candidates would get enough refusals
    /// to learn that it has lost.
    fn shorten_campaign(&mut self) {
        let try_again_at = self.try_again_at();
        if let RoleState::Campaigning(campaign) = &mut self.role_state {
            campaign.deadline = campaign.deadline.min(try_again_at);
        }
    }

    /// Ends a campaign that can't be won any more.
    fn maybe_lose(&mut self) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if self.membership().is_quorum(|node| !campaign.refused.contains(&node)) {
            return;
        }
        let was_split = !campaign.is_pre;
        let term = self.term;
        self.become_follower(term, None);
        if was_split {
            self.election_deadline = self.try_again_at();
        }
    }

    /// Follows `leader` in `term`, or waits for one.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.term, "back from term {} to {term}", self.term);
        if let RoleState::Leading(leading) = &self.role_state {
            // The leases that this leader has granted count on its own promise, too, so it keeps that promise as a
            // follower.
            self.promised_until = self.promised_until.max(self.contact_ends_at(leading, self.contact()));
        }
        if !matches!(self.role_state, RoleState::Following) {
            self.redraw_election_deadline();
        }
        if term > self.term {
            self.term = term;
            self.voted_for = None;
            self.heard_sequence = PulseSequence::ZERO;
        }
        self.role_state = RoleState::Following;
        self.leader = leader;
        self.leader_heard_at = None;
        self.report_role();
    }

    pub(super) fn become_pre_candidate(&mut self) {
        self.leader = None;
        self.leader_heard_at = None;
        if is_enforced(Rule::PreVoteFirst) {
            self.campaign(true, self.term.next(), false)
        } else {
            self.become_candidate(false)
        }
    }

    pub(super) fn become_candidate(&mut self, transfer: bool) {
        self.term = self.term.next();
        self.voted_for = Some(self.options.me);
        self.heard_sequence = PulseSequence::ZERO;
        self.leader = None;
        self.leader_heard_at = None;
        self.campaign(false, self.term, transfer);
    }

    fn campaign(&mut self, is_pre: bool, term: Term, transfer: bool) {
        self.redraw_election_deadline();
        self.role_state = RoleState::Campaigning(Campaign {
            is_pre,
            term,
            transfer,
            granted: BTreeSet::from([self.options.me]),
            refused: BTreeSet::new(),
            resend_at: self.now,
            deadline: self.election_deadline,
        });
        self.report_role();
        self.maybe_ask();
        // A single voter is a majority.
        self.maybe_win();
    }

    /// Asks the voters that haven't granted their vote yet, if a request is due. Requests are repeated, because
    /// datagrams get lost and promises end.
    fn maybe_ask(&mut self) {
        let last = self.log.last();
        let voters = self.membership().all_voters();
        let RoleState::Campaigning(campaign) = &mut self.role_state else { return };
        if self.now < campaign.resend_at {
            return;
        }
        campaign.resend_at = self.now + self.options.vote_resend.max(Duration::from_millis(1));
        let term = campaign.term;
        for to in voters.into_iter().filter(|voter| !campaign.granted.contains(voter)) {
            let message = match campaign.is_pre {
                true => PulseMessage::PreVote { proposed: term, last },
                false => PulseMessage::Vote { term, last, transfer: campaign.transfer },
            };
            self.outputs.push_back(Output::Pulse { to, message });
        }
    }

    pub(super) fn on_campaign_timeout(&mut self) {
        let RoleState::Campaigning(campaign) = &self.role_state else { return };
        if self.now >= campaign.deadline { self.become_pre_candidate() } else { self.maybe_ask() }
    }

    pub(super) fn on_follower_timeout(&mut self) {
        if self.now < self.election_deadline {
            return;
        }
        if self.is_eligible() {
            return self.become_pre_candidate();
        }
        // A learner doesn't campaign.
        self.leader = None;
        self.leader_heard_at = None;
        self.election_deadline = Instant::FAR;
        self.report_role();
    }

    /// Campaigns at once because the leader hands over to this node, unless a later heartbeat shows that the leader has
    /// given up the transfer.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, term: Term, valid_through: PulseSequence) {
        let follows = matches!(self.role_state, RoleState::Following) && self.leader == Some(from) && term == self.term;
        if follows && self.heard_sequence <= valid_through && self.is_eligible() {
            self.become_candidate(true);
        }
    }

    /// Reports the role, term and leader if they have changed.
    pub(super) fn report_role(&mut self) {
        let now = (self.role(), self.term, self.leader);
        if self.reported != now {
            self.reported = now;
            let (role, term, leader) = now;
            self.outputs.push_back(Output::RoleChanged { role, term, leader });
        }
    }

    /// Whether this node leads, as far as it knows.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        matches!(self.role_state, RoleState::Leading(_))
    }

    /// The current role.
    #[must_use]
    pub fn role(&self) -> RaftRole {
        match &self.role_state {
            RoleState::Leading(_) => RaftRole::Leader,
            RoleState::Campaigning(campaign) if campaign.is_pre => RaftRole::PreCandidate,
            RoleState::Campaigning(_) => RaftRole::Candidate,
            RoleState::Following if self.is_eligible() => RaftRole::Follower,
            RoleState::Following => RaftRole::Learner,
        }
    }
}
