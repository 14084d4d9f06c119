//! Consensus: one small log, the same on every node.
//!
//! Raft (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014; Ongaro's dissertation,
//! "Consensus: Bridging Theory and Practice", 2014) with pre-vote, check-quorum, joint changes of members, learners,
//! leadership transfer and snapshots. Commands are opaque bytes here. The log holds no user data.
//!
//! [`Raft`] is the state machine of one member. It is pure: `handle_pulse`, `handle_stream`, `handle_timeout`, the
//! proposals and `compact` take one input each. `poll_output` returns the resulting outputs, and `poll_timeout` says
//! when to call `handle_timeout`. Nothing is written to disk. A [`NodeId`] stands for one run of a process, so no node
//! can forget a vote that it gave. A restarted process is a new node: it begins as a learner and takes over its slot by
//! a change of members.
//!
//! Throughout this module, E is the election timeout, and *the times* are the [`Timing`]: E, the interval of
//! heartbeats, the length of leases, and the silence after which a node is down.
//!
//! # Roles
//!
//! | [`RaftRole`] | does |
//! |---|---|
//! | Learner | receives the log; never campaigns; votes only if a candidate's longer log makes it a voter |
//! | Follower | a voter that receives the log, acks heartbeats, and promises with each ack to vote for no other node for a while |
//! | PreCandidate | has heard no leader for the election timeout E and a random part; asks which voters would vote for it |
//! | Candidate | has won the pre-vote, so it raises the term and asks for votes |
//! | Leader | sends heartbeats, replicates its log, commits what a quorum has; steps down when it loses contact |
//!
//! # Two planes
//!
//! | message | plane | why there |
//! |---|---|---|
//! | Heartbeat, HeartbeatAck | pulse | small, and worthless when late; never behind large messages |
//! | PreVote, Vote, their answers | pulse | small, and worthless when late; repeated until the election is decided |
//! | Append, AppendAnswer | stream | need order and flow control |
//! | InstallSnapshot, SnapshotAnswer | stream | a snapshot is too large for a datagram |
//! | TimeoutNow | stream | rare, and should not get lost |
//!
//! The pulse plane (datagrams) may lose, repeat, reorder and delay messages. So heartbeats are numbered, an old number
//! changes nothing, and an ack counts from the moment when its heartbeat was *sent*. The stream plane (connections)
//! keeps the order while a connection lives, and loses the messages in transit when it breaks. Either plane can fail
//! alone, so each is used to check the other:
//!
//! - An ack names the follower's last entry. If that doesn't match what the leader has sent, and no message under way
//!   explains it, the leader probes over the stream at once (`progress`).
//! - A leader steps down if no quorum answers its entries on the stream plane for 2 E, even if heartbeats work and
//!   their acks commit the entries. Its heartbeats would otherwise keep all other nodes from campaigning.
//! - A leader steps down if no quorum acks its heartbeats for E, even if its stream works.
//!
//! # Members
//!
//! The membership in force is the latest one in the log, committed or not. A change of voters is joint
//! ([`Membership`]). Only one change is in flight at a time, and none before the leader has committed an entry of its
//! own term. The first entry of a log states the founders' membership, so the log alone is enough for a new node.
//!
//! # Promises and leases
//!
//! A node that hears a leader *promises* to vote for no other node for E, whatever the requested term, and doesn't
//! adopt that term. The leader keeps the same promise until E after its last contact with a quorum. So there is no
//! other leader for E after [`Raft::quorum_contact`], and a lease of [`Raft::lease`] < E from that moment is safe,
//! within clock drift. Only [`Raft::transfer`] breaks promises. Nodes may promise for longer than the committed E
//! ([`Raft::timing`], [`Raft::extend_timeouts`]). Each ack says how long its promise is, and the length of leases
//! follows from that ([`Raft::promised`]). No node campaigns before its own promise has ended.
//!
//! # Invariants
//!
//! [`Raft::check_invariants`] checks one machine, and the tests (`testing`) check all machines after every input: there
//! is one leader a term; a leader only appends; entries with the same index and term are equal, and so are all before
//! them; a leader has every committed entry; committed entries never change; no other node leads while a lease may be
//! valid. No message can make an assertion fail: impossible ones are dropped.
//!
//! # Bounds
//!
//! A leader accepts at most [`UNCOMMITTED_ENTRIES_MAX`] and [`UNCOMMITTED_BYTES_MAX`] uncommitted entries. The log
//! grows until the caller calls [`Raft::compact`]. A snapshot is sent in one frame, so its state must be well below
//! [`FRAME_BYTES_MAX`](jumpgate_types::base::limits::FRAME_BYTES_MAX).
//!
//! # Left out
//!
//! - Reads: use a lease, or propose a command.
//! - Flexible quorums: if half of the voters could commit, the other half could forget which copies were in sync.
//! - Disks, and witness nodes.
//! - Forwarding of proposals: [`ProposeError::NotLeader`] names the leader.
//! - Promotion of learners and demotion of silent voters: the caller decides these by [`Raft::match_index`] and
//!   [`Raft::peer_acked_at`].

mod election;
mod follower;
mod leader;
mod log;
mod membership;
mod message;
mod progress;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::time::Duration;

use election::Campaign;
use jumpgate_types::base::{Blob, Instant, LogIndex, NodeId, Rng, Term, Timing};
use leader::Leading;
pub use leader::{COMMAND_BYTES_MAX, UNCOMMITTED_BYTES_MAX, UNCOMMITTED_ENTRIES_MAX};
use log::Log;
pub use membership::Membership;
use message::TERM_MAX;
pub use message::{
    AppendOutcome, Entry, LogPosition, Output, Payload, PulseMessage, PulseSequence, RaftRole, Snapshot, StreamMessage,
    Verdict,
};
use progress::Progress;

#[derive(Debug)]
enum RoleState {
    Following,
    Campaigning(Campaign),
    Leading(Leading),
}

/// The consensus state machine of one member.
#[derive(Debug)]
pub struct Raft {
    options: RaftOptions,
    rng: Rng,
    /// The latest time that the caller has passed in.
    now: Instant,
    term: Term,
    voted_for: Option<NodeId>,
    leader: Option<NodeId>,
    leader_heard_at: Option<Instant>,
    /// The number of the latest heartbeat from this term's leader.
    heard_sequence: PulseSequence,
    /// The end of this node's promise to a leader. It grants no vote before this time, except in a transfer.
    promised_until: Instant,
    election_deadline: Instant,
    role_state: RoleState,
    /// How often this node has stepped down because its stream plane stalled. The count is reset when a quorum answers
    /// it there.
    stalls: u32,
    log: Log,
    commit_index: LogIndex,
    /// The times in use. While the log changes them, each is the safest of the old and the new values.
    timing: Timing,
    /// Longer timeouts that this node has chosen by itself ([`Raft::extend_timeouts`]).
    extended_timing: Option<Timing>,
    /// The role, term and leader in the last [`Output::RoleChanged`].
    reported: (RaftRole, Term, Option<NodeId>),
    summary: Summary,
    outputs: VecDeque<Output>,
}

impl Raft {
    /// A voter of a newly founded cluster, with an empty log and term 0. All founders must get the same `membership`.
    #[must_use]
    pub fn founder(options: RaftOptions, membership: Membership, now: Instant, rng: Rng) -> Self {
        assert!(membership.is_sane(), "a cluster can't be founded with {membership}");
        let timing = options.timing;
        let nothing = Snapshot { index: LogIndex::ZERO, term: Term::ZERO, membership, timing, state: Blob::default() };
        Self::new(options, nothing, now, rng)
    }

    /// The only voter of a log that begins with `snapshot`: the survivor that begins a new generation after the loss of
    /// a majority. It elects itself.
    #[must_use]
    pub fn survivor(options: RaftOptions, snapshot: Snapshot, now: Instant, rng: Rng) -> Self {
        let alone = Membership::of_voters(BTreeSet::from([options.me]));
        Self::new(options, Snapshot { membership: alone, ..snapshot }, now, rng)
    }

    /// A process that knows no members. It receives the log from the leader and doesn't vote until the log makes it a
    /// voter.
    #[must_use]
    pub fn learner(options: RaftOptions, now: Instant, rng: Rng) -> Self {
        let timing = options.timing;
        let nothing = Snapshot {
            index: LogIndex::ZERO,
            term: Term::ZERO,
            membership: Membership::default(),
            timing,
            state: Blob::default(),
        };
        Self::new(options, nothing, now, rng)
    }

    fn new(options: RaftOptions, before: Snapshot, now: Instant, rng: Rng) -> Self {
        let timing = before.timing;
        assert!(is_sane_timing(&timing), "times that can't work: {timing:?}");
        let mut raft = Self {
            options,
            rng,
            now,
            term: before.term,
            voted_for: None,
            leader: None,
            leader_heard_at: None,
            heard_sequence: PulseSequence::ZERO,
            promised_until: now,
            election_deadline: Instant::FAR,
            role_state: RoleState::Following,
            stalls: 0,
            commit_index: before.index,
            log: Log::new(before),
            timing,
            extended_timing: None,
            reported: (RaftRole::Learner, Term::ZERO, None),
            summary: Summary::NONE,
            outputs: VecDeque::new(),
        };
        if raft.is_eligible() {
            raft.redraw_election_deadline();
        }
        raft.report_role();
        raft.finish();
        raft
    }

    /// Handles a datagram from `from`. The caller has verified the sender.
    pub fn handle_pulse(&mut self, now: Instant, from: NodeId, message: PulseMessage) {
        self.advance(now);
        if message.term() > TERM_MAX || from == self.options.me {
            return;
        }
        match message {
            PulseMessage::Heartbeat { term, sequence, matched, commit } => {
                self.on_heartbeat(from, term, sequence, matched, commit);
            }
            PulseMessage::HeartbeatAck { term, sequence, last, promise } => {
                self.on_heartbeat_ack(from, term, sequence, last, promise);
            }
            PulseMessage::PreVote { proposed, last } => self.on_pre_vote(from, proposed, last),
            PulseMessage::PreVoteAnswer { term, proposed, verdict } => {
                self.on_pre_vote_answer(from, term, proposed, verdict);
            }
            PulseMessage::Vote { term, last, transfer } => self.on_vote(from, term, last, transfer),
            PulseMessage::VoteAnswer { term, asked, verdict } => self.on_vote_answer(from, term, asked, verdict),
        }
        self.finish();
    }

    /// Handles a message of the stream plane from `from`. The caller has verified the sender.
    pub fn handle_stream(&mut self, now: Instant, from: NodeId, message: StreamMessage) {
        self.advance(now);
        if message.term() > TERM_MAX || from == self.options.me {
            return;
        }
        match message {
            StreamMessage::Append { term, previous, entries, commit } => {
                self.on_append(from, term, previous, entries, commit);
            }
            StreamMessage::AppendAnswer { term, previous, outcome } => {
                self.on_append_answer(from, term, previous, outcome);
            }
            StreamMessage::InstallSnapshot { term, snapshot } => self.on_install_snapshot(from, term, snapshot),
            StreamMessage::SnapshotAnswer { term, through } => self.on_snapshot_answer(from, term, through),
            StreamMessage::TimeoutNow { term, valid_through } => self.on_timeout_now(from, term, valid_through),
        }
        self.finish();
    }

    /// Handles the passing of time. It is due at [`Raft::poll_timeout`] and may be called at any time.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
        match &self.role_state {
            RoleState::Following => self.on_follower_timeout(),
            RoleState::Campaigning(_) => self.on_campaign_timeout(),
            RoleState::Leading(_) => self.on_leader_timeout(),
        }
        self.finish();
    }

    /// The next output, until there is none.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// Proposes a command, and appends and sends it at once. [`Output::Committed`] reports it when it is committed;
    /// compare index and term, because a new leader may put another command at this index.
    ///
    /// A new leader may propose before it is ready: the command commits together with the leader's first entry.
    pub fn propose(&mut self, now: Instant, command: Blob) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        if command.len() > COMMAND_BYTES_MAX {
            let length = command.len();
            return Err(ProposeError::Refused(format!("{length} bytes, where {COMMAND_BYTES_MAX} are allowed")));
        }
        let proposed = self.propose_payload(Payload::Command(command));
        self.finish();
        proposed
    }

    /// Proposes an empty entry. A node that confirms it has a working stream plane.
    pub fn propose_noop(&mut self, now: Instant) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        let proposed = self.propose_payload(Payload::Noop);
        self.finish();
        proposed
    }

    /// Proposes new times for all nodes.
    pub fn propose_timing(&mut self, now: Instant, timing: Timing) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        if !is_sane_timing(&timing) {
            return Err(ProposeError::Refused(format!("times that can't work: {timing:?}")));
        }
        let proposed = self.propose_payload(Payload::Timing(timing));
        self.finish();
        proposed
    }

    /// Proposes `node` as a learner. It replaces a learner of another incarnation in the same slot; a voter there
    /// stays.
    pub fn propose_learner(&mut self, now: Instant, node: NodeId) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        let proposed = self.propose_members(|members| match members.contains(node) {
            true => Err(format!("{node} is a member already")),
            false => Ok(members.with_learner(node)),
        });
        self.finish();
        proposed
    }

    /// Proposes to remove the learner `node`.
    pub fn propose_drop_learner(&mut self, now: Instant, node: NodeId) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        let proposed = self.propose_members(|members| match members.learners.contains(&node) {
            true => Ok(members.without_learner(node)),
            false => Err(format!("{node} is no learner")),
        });
        self.finish();
        proposed
    }

    /// Proposes exactly `voters` as the voters. Each must be a voter or a learner now. The change is joint, and the
    /// leader completes it once the joint membership is committed. Omitted voters leave the membership.
    ///
    /// A learner among them must have received the first entry of this leader's term. The caller decides how far behind
    /// it may be otherwise ([`Raft::match_index`]): until it has caught up, it can't help to commit.
    pub fn propose_voters(&mut self, now: Instant, voters: BTreeSet<NodeId>) -> Result<LogIndex, ProposeError> {
        self.advance(now);
        if !self.have_caught_up(&voters) {
            return Err(ProposeError::NotReady);
        }
        let proposed = self.propose_members(|members| {
            if voters == members.voters {
                return Err("these are the voters already".to_owned());
            }
            match voters.iter().find(|voter| !members.contains(**voter)) {
                Some(stranger) => Err(format!("{stranger} is neither a voter nor a learner")),
                None => Ok(members.joint(&voters)),
            }
        });
        self.finish();
        proposed
    }

    /// Hands leadership over to the voter `to`: the leader accepts no more proposals, brings `to` up to date, and tells
    /// it to campaign at once. It gives up after an election timeout.
    ///
    /// The votes of that campaign break promises, so all leases must have ended before: stop granting them and wait.
    /// [`Raft::quorum_contact`] is `None` as soon as the election may begin.
    pub fn transfer(&mut self, now: Instant, to: NodeId) -> Result<(), ProposeError> {
        self.advance(now);
        let begun = self.begin_transfer(to);
        self.finish();
        begun
    }

    /// Steps down and lets other nodes win. It breaks no promise: another leader is elected when the promises have
    /// ended.
    pub fn resign(&mut self, now: Instant) {
        self.advance(now);
        self.resign_now();
        self.finish();
    }

    /// Replaces the entries through `through`, which must be committed, by `state`: the state after applying them. Does
    /// nothing if there is a later snapshot.
    pub fn compact(&mut self, through: LogIndex, state: Blob) {
        let commit = self.commit_index;
        assert!(through <= commit, "compaction through {through}, but only {commit} is committed");
        if through > self.log.snapshot().index {
            self.log.compact(through, state);
        }
        self.finish();
    }

    /// The latest term that this node knows.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// The node that got this node's vote in the current term.
    #[must_use]
    pub const fn voted_for(&self) -> Option<NodeId> {
        self.voted_for
    }

    /// The leader of the current term, if known. It may be this node.
    #[must_use]
    pub const fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// The membership in force: the latest in the log, committed or not.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.log.memberships().latest()
    }

    /// Whether the voters other than `nodes` could have committed entries by themselves: they are a majority in the
    /// committed membership, or in a later one in this log. If they aren't, the longest log among `nodes` has every
    /// committed entry.
    #[must_use]
    pub fn may_commit_without(&self, nodes: &[NodeId]) -> bool {
        let memberships = self.log.memberships();
        let mut possible = memberships.after(self.commit_index).chain([memberships.at(self.commit_index)]);
        // The others may have completed a joint change, so judge it by its new voters alone.
        possible.any(|membership| membership.settled().is_quorum(|node| !nodes.contains(&node)))
    }

    /// The last index of the log.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.log.last().index
    }

    /// The term of the last entry.
    #[must_use]
    pub fn last_term(&self) -> Term {
        self.log.last().term
    }

    /// The last index that this node knows to be committed.
    #[must_use]
    pub const fn commit_index(&self) -> LogIndex {
        self.commit_index
    }

    /// The last index that the snapshot contains; 0 without a snapshot.
    #[must_use]
    pub const fn snapshot_index(&self) -> LogIndex {
        self.log.snapshot().index
    }

    /// The number of entries in memory.
    #[must_use]
    pub fn log_length(&self) -> usize {
        self.log.len()
    }

    /// About how many bytes the entries in memory take. Use it with [`Raft::log_length`] to decide when to
    /// [`Raft::compact`].
    #[must_use]
    pub const fn log_bytes(&self) -> usize {
        self.log.len_bytes()
    }

    /// The entry at `index`, if it is still in memory.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// Leader: the last index up to which the log of `of` is known to equal its own.
    #[must_use]
    pub fn match_index(&self, of: NodeId) -> Option<LogIndex> {
        match self.is_leader() && of == self.options.me {
            true => Some(self.last_index()),
            false => self.progress_of(of).map(|progress| progress.matched().index),
        }
    }

    /// Whether this node leads and has committed an entry of its own term. Only then does it know which entries are
    /// committed.
    #[must_use]
    pub fn is_ready_leader(&self) -> bool {
        matches!(&self.role_state, RoleState::Leading(leading) if leading.own_entry <= self.commit_index)
    }

    /// Leader: the node that it is handing over to.
    #[must_use]
    pub fn transferring(&self) -> Option<NodeId> {
        match &self.role_state {
            RoleState::Leading(leading) => leading.transfer.map(|transfer| transfer.to),
            RoleState::Following | RoleState::Campaigning(_) => None,
        }
    }

    /// Follower: when the last valid heartbeat or append of the current leader arrived.
    #[must_use]
    pub const fn leader_heard_at(&self) -> Option<Instant> {
        self.leader_heard_at
    }

    /// Leader: when the latest heartbeat ack of `node` arrived.
    #[must_use]
    pub fn peer_acked_at(&self, node: NodeId) -> Option<Instant> {
        self.progress_of(node).and_then(Progress::acked_at)
    }

    /// Leader: when `node` was last heard on the stream plane. While a node acks no heartbeats, the leader probes it on
    /// that plane.
    #[must_use]
    pub fn peer_stream_heard_at(&self, node: NodeId) -> Option<Instant> {
        self.progress_of(node).and_then(Progress::stream_heard_at)
    }

    /// Leader: the smoothed time from sending `node` a heartbeat to its ack.
    #[must_use]
    pub fn round_trip(&self, node: NodeId) -> Option<Duration> {
        self.progress_of(node).and_then(Progress::round_trip)
    }

    /// Updates the times, the election deadline and the role. An append, a truncation or a commit may have changed the
    /// membership or the times in force.
    fn after_log_changed(&mut self) {
        self.keep_times();
        if self.election_deadline == Instant::FAR && self.is_eligible() {
            self.redraw_election_deadline();
        }
        self.report_role();
    }

    /// Commits through `index`, or through the end of the log if that comes first.
    fn commit_through(&mut self, index: LogIndex) {
        let index = index.min(self.log.last().index);
        while self.commit_index < index {
            let next = self.commit_index.next();
            let Some(entry) = self.log.entry(next) else {
                panic!("{next} is to be committed and isn't in a log through {}", self.log.last())
            };
            if let RoleState::Leading(leading) = &mut self.role_state {
                leading.pending_bytes = leading.pending_bytes.saturating_sub(entry.payload.size_bytes());
            }
            self.outputs.push_back(Output::Committed(entry.clone()));
            self.commit_index = next;
            if matches!(entry.payload, Payload::Members(_) | Payload::Timing(_)) {
                self.after_log_changed();
            }
        }
    }

    /// Starts over from a leader's snapshot.
    fn restore(&mut self, snapshot: Snapshot) {
        assert!(snapshot.index > self.commit_index, "{} is before {}", snapshot.index, self.commit_index);
        self.commit_index = snapshot.index;
        self.log = Log::new(snapshot.clone());
        self.outputs.push_back(Output::Restore(snapshot));
        self.after_log_changed();
    }

    /// Panics if the state contradicts itself.
    pub fn check_invariants(&self) {
        self.log.check_invariants();
        let (first, last) = (self.log.snapshot().index, self.log.last());
        let commit = self.commit_index;
        assert!(first <= commit && commit <= last.index, "commit {commit} is outside of the log {first} to {last}");
        assert!(last.term <= self.term, "the log ends with {last}, past the term {}", self.term);
        assert!(self.leader_heard_at.is_none() || self.leader.is_some(), "heard from a leader that isn't known");
        match &self.role_state {
            RoleState::Following => {
                assert_ne!(self.leader, Some(self.options.me), "follows itself in term {}", self.term);
            }
            RoleState::Campaigning(campaign) => {
                let own = if campaign.is_pre { self.term.next() } else { self.term };
                assert_eq!(campaign.term, own, "campaigns in another term than its own, {}", self.term);
                assert!(!self.membership().is_blank(), "campaigns without a membership");
                assert_eq!(self.leader, None, "campaigns although it knows a leader");
            }
            RoleState::Leading(leading) => {
                assert_eq!(self.leader, Some(self.options.me), "leads and takes another one for the leader");
                assert_eq!(self.voted_for, Some(self.options.me), "leads without its own vote");
                let Membership { voters, outgoing, learners } = self.membership();
                for node in voters.iter().chain(outgoing).chain(learners) {
                    let known = *node == self.options.me || leading.progress.contains_key(node);
                    assert!(known, "{node} is a member that the leader doesn't send to: {}", self.membership());
                }
                leading.progress.values().for_each(|progress| progress.check_invariants(last.index));
            }
        }
    }
}

// ---- timing ---------------------------------------------------------------------------------------------------------
// Which times a node uses, and how long a leader may rely on promises.
//
// A log entry may change the times (`Raft::propose_timing`). Until it is committed, some nodes may use the old times
// and some the new ones. So each node uses the safest of each:
//
// | time | used during a change | why |
// |---|---|---|
// | heartbeat | the shorter | other nodes may expect either |
// | election, jitter, down | the longer | a promise must be kept, and waiting longer is always safe |
// | lease | the shorter, limited by what the quorum in contact has promised | a lease must end before a promise |
//
// A promise holds to its end, even if the times get shorter. That includes the leader's own promise, because its leases
// count on it like on those of the other voters.

impl Raft {
    /// The times that this node uses. During a change, that is the safest of old and new ones.
    #[must_use]
    pub const fn timing(&self) -> Timing {
        self.timing
    }

    /// Leader: the longest lease that it may grant, counted from [`Raft::quorum_contact`]. That is the shortest `lease`
    /// that any node may be using. If the quorum has promised less than the committed election timeout, the lease
    /// shrinks in proportion.
    #[must_use]
    pub fn lease(&self) -> Duration {
        self.lease_within(self.promised())
    }

    /// The times for granting leases: [`Raft::timing`], with [`Raft::lease`] as the lease and [`Raft::promised`] as the
    /// election timeout.
    #[must_use]
    pub fn lease_timing(&self) -> Timing {
        let promised = self.promised();
        Timing { election: promised, lease: self.lease_within(promised), ..self.timing }
    }

    fn lease_within(&self, promised: Duration) -> Duration {
        let committed = self.log.timings().at(self.commit_index);
        let part = committed.lease.as_secs_f64() / committed.election.as_secs_f64();
        self.timing.lease.min(promised.mul_f64(part))
    }

    /// The latest times in the log, and whether they are committed.
    #[must_use]
    pub fn agreed_timing(&self) -> (Timing, bool) {
        let timings = self.log.timings();
        (*timings.latest(), timings.latest_index() <= self.commit_index)
    }

    /// Uses `extended_timing` where it is longer than the times in the log; `None` ends this. It needs no agreement:
    /// longer promises, and longer waits for a leader, votes and acks, are always safe, and leases don't get longer.
    ///
    /// This helps when the cluster can't agree on longer times because the current ones are too short. With a round
    /// trip of E, no leader lasts long enough to commit anything.
    pub fn extend_timeouts(&mut self, extended_timing: Option<Timing>) {
        let extended_timing = extended_timing.filter(is_sane_timing);
        if self.extended_timing != extended_timing {
            self.extended_timing = extended_timing;
            self.keep_times();
        }
        self.finish();
    }

    /// Chooses the safest of all times that may be in force on some node.
    fn keep_times(&mut self) {
        let timings = self.log.timings();
        let mut kept = *timings.at(self.commit_index);
        for timing in timings.after(self.commit_index) {
            kept.heartbeat = kept.heartbeat.min(timing.heartbeat);
            kept.lease = kept.lease.min(timing.lease);
            wait_longer(&mut kept, timing);
        }
        if let Some(extended_timing) = &self.extended_timing {
            wait_longer(&mut kept, extended_timing);
        }
        if kept.election < self.timing.election
            && let RoleState::Leading(leading) = &self.role_state
        {
            // The election timeout shrinks, but earlier leases count on this leader's longer promise. For example, A
            // leads {A B C} and grants a lease of 240 ms under E = 300 ms. Then E = 100 ms is committed. A hears no
            // other node and steps down after 100 ms. Its vote must not help C to lead while the lease runs.
            // 1. A, leader of {A B C}, grants a lease of 240 ms under E = 300 ms; 2. E = 100 ms is committed; 3. A
            //    hears no other node and steps down after 100 ms; 4. its vote must not help C to lead while the lease
            //    runs.
            self.promised_until = self.promised_until.max(self.contact_ends_at(leading, self.contact()));
        }
        self.timing = kept;
    }
}

/// Raises the election timeout, its jitter and `down` in `kept` to those of `other`. A node may lengthen these three
/// without the others' agreement.
fn wait_longer(kept: &mut Timing, other: &Timing) {
    kept.election = kept.election.max(other.election);
    kept.election_jitter = kept.election_jitter.max(other.election_jitter);
    kept.down = kept.down.max(other.down);
}

// ---- summary --------------------------------------------------------------------------------------------------------
// Values that callers ask for after every input. They are computed once, at the end of each input.

/// The values after an input.
#[derive(Clone, Copy, Debug)]
struct Summary {
    /// See [`Raft::poll_timeout`].
    due_at: Instant,
    /// See [`Raft::quorum_contact`].
    quorum_contact: Option<Instant>,
    /// See [`Raft::promised`].
    promised: Duration,
}

impl Summary {
    const NONE: Self = Self { due_at: Instant::FAR, quorum_contact: None, promised: Duration::ZERO };
}

impl Raft {
    /// When [`Raft::handle_timeout`] is due next; [`Instant::FAR`] if only a message can change anything.
    #[must_use]
    pub const fn poll_timeout(&self) -> Instant {
        self.summary.due_at
    }

    /// Leader: the latest time such that a quorum has acked heartbeats *sent* then or later. No other node can be
    /// elected for an election timeout after it, which is what leases rely on. The leader itself counts as acked at the
    /// last call. `None` also while a transfer may force an election.
    #[must_use]
    pub const fn quorum_contact(&self) -> Option<Instant> {
        self.summary.quorum_contact
    }

    /// Leader: for how long after [`Raft::quorum_contact`] the quorum has promised to vote for no other node. This is
    /// shorter than the leader's own election timeout if the voters promised under shorter times.
    #[must_use]
    pub const fn promised(&self) -> Duration {
        self.summary.promised
    }

    /// Computes the [`Summary`], and checks the invariants in debug builds. Every input ends with this.
    fn finish(&mut self) {
        let (due_at, quorum_contact, promised) = match &self.role_state {
            RoleState::Following => (self.election_deadline, None, self.timing.election),
            RoleState::Campaigning(campaign) => (campaign.resend_at.min(campaign.deadline), None, self.timing.election),
            RoleState::Leading(leading) => {
                let contact = self.contact();
                let due_at = self.leader_deadline(leading, contact);
                (due_at, contact.filter(|_| leading.forced.is_none()), self.promised_since(leading, contact))
            }
        };
        self.summary = Summary { due_at, quorum_contact, promised };
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// The shortest promise among the voters that make up this `contact`, and at most the leader's own election
    /// timeout.
    fn promised_since(&self, leading: &Leading, contact: Option<Instant>) -> Duration {
        let in_contact = leading.progress.iter().filter(|(node, progress)| {
            contact.is_some() && progress.contact() >= contact && self.membership().is_voter(**node)
        });
        in_contact.map(|(_, progress)| progress.promise()).fold(self.timing.election, Duration::min)
    }
}

// ---- options --------------------------------------------------------------------------------------------------------
// Options, and the errors of proposals.

/// Options of a [`Raft`].
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// The identity of this node.
    pub me: NodeId,
    /// The times in use until a log entry changes them.
    pub timing: Timing,
    /// The approximate size of the entries in one append. A larger entry travels alone.
    pub append_bytes_max: usize,
    /// The pause before an undecided request for a vote is repeated.
    pub vote_resend: Duration,
}

impl RaftOptions {
    /// The defaults for `me`.
    #[must_use]
    pub const fn new(me: NodeId, timing: Timing) -> Self {
        // 256 KiB take a few milliseconds at 1 Gbit/s. Votes are small and rare.
        Self { me, timing, append_bytes_max: 256 << 10, vote_resend: Duration::from_millis(50) }
    }
}

/// Why a proposal was refused. Nothing was appended, so it is safe to try again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// Another node leads, or no leader is known.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// A change of members or a leadership transfer is under way, or too many entries are uncommitted.
    Busy,
    /// The leader has committed no entry of its own term yet, or a future voter hasn't caught up. Try again later.
    NotReady,
    /// The proposal is invalid, for this reason. Trying again won't help.
    Refused(String),
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => write!(f, "not the leader; that is {leader}"),
            Self::NotLeader { leader: None } => f.write_str("not the leader, and none is known"),
            Self::Busy => f.write_str("busy with earlier changes"),
            Self::NotReady => f.write_str("the leader, or a voter to be, is new and not ready yet"),
            Self::Refused(why) => write!(f, "refused: {why}"),
        }
    }
}

impl std::error::Error for ProposeError {}

/// Whether `timing` can work: the heartbeat and the lease fit into the promise, and no sum overflows.
fn is_sane_timing(timing: &Timing) -> bool {
    const LONGEST: Duration = Duration::from_secs(3600);
    let Timing { heartbeat, election, election_jitter, lease, down } = *timing;
    [heartbeat, election, election_jitter, lease, down].into_iter().all(|time| time <= LONGEST)
        && heartbeat >= Duration::from_millis(1)
        && heartbeat * 2 <= election
        && lease < election
}
