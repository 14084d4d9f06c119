//! Messages and log entries.

use std::fmt;
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::{Blob, LogIndex, NodeId, Term, Timing};

use super::Membership;

/// A term that no real cluster reaches: at one election a nanosecond it would take a century. Messages with a later one
/// are dropped, so that no peer can make a node's term overflow.
pub(super) const TERM_MAX: Term = Term(1 << 61);
/// An index that no real cluster reaches. Messages with a higher one are dropped, so that no index overflows.
pub(super) const INDEX_MAX: LogIndex = LogIndex(1 << 61);

/// An index and the term of its entry. The order is that of "more up-to-date" in the paper (section 5.4.1): the later
/// last term wins, then the longer log. So the order of the fields matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LogPosition {
    /// The term of the entry.
    pub term: Term,
    /// The index of the entry.
    pub index: LogIndex,
}

impl LogPosition {
    /// Before the first entry.
    pub const ZERO: Self = Self { term: Term::ZERO, index: LogIndex::ZERO };

    /// The entry at `index` with `term`.
    #[must_use]
    pub const fn new(index: LogIndex, term: Term) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// The number of a heartbeat from one leader to one peer within a term. Numbers rise, with gaps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct PulseSequence(pub u64);

impl PulseSequence {
    /// Before the first heartbeat of a term.
    pub const ZERO: Self = Self(0);

    /// This number plus `steps`.
    #[must_use]
    pub const fn advanced(self, steps: u64) -> Self {
        Self(self.0.saturating_add(steps))
    }
}

impl fmt::Display for PulseSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Payload {
    /// An empty entry. A new leader appends one to commit the entries of earlier terms. Later ones test whether the
    /// stream plane works.
    Noop,
    /// The members from here on.
    Members(Membership),
    /// The times that all nodes use from here on.
    Timing(Timing),
    /// A command of the layer above, as opaque bytes.
    Command(Blob),
}

impl Payload {
    /// About how many bytes it takes on the wire and in memory.
    pub(super) fn size_bytes(&self) -> usize {
        // An index, a term, a tag and a length. A member is a slot and an incarnation of 16 bytes.
        const OVERHEAD: usize = 32;
        const MEMBER: usize = 18;
        OVERHEAD
            + match self {
                Self::Noop => 0,
                Self::Timing(_) => 60,
                Self::Command(command) => command.len(),
                Self::Members(members) => {
                    MEMBER * (members.voters.len() + members.outgoing.len() + members.learners.len())
                }
            }
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Noop => f.write_str("noop"),
            Self::Members(members) => write!(f, "members {members}"),
            Self::Timing(timing) => write!(f, "timing {:?}/{:?}", timing.heartbeat, timing.election),
            Self::Command(command) => write!(f, "{command:?}"),
        }
    }
}

/// One entry of the log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// Its index.
    pub index: LogIndex,
    /// The term of the leader that first appended it.
    pub term: Term,
    /// Its content.
    pub payload: Payload,
}

impl Entry {
    /// Its index and term.
    #[must_use]
    pub const fn position(&self) -> LogPosition {
        LogPosition::new(self.index, self.term)
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.position(), self.payload)
    }
}

/// Replaces the entries through `index`. It travels in one frame, because the control state is small.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Snapshot {
    /// The last entry that it contains.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The membership in force at that entry.
    pub membership: Membership,
    /// The times in force at that entry.
    pub timing: Timing,
    /// The state of the layer above after that entry.
    pub state: Blob,
}

impl Snapshot {
    /// The index and term of the last entry that it contains.
    #[must_use]
    pub const fn position(&self) -> LogPosition {
        LogPosition::new(self.index, self.term)
    }
}

/// The answer to a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Verdict {
    /// The node votes for it.
    Granted,
    /// Not now: the node has just heard a leader. Ask again later.
    Promised,
    /// No, for the whole term: the node has voted for another candidate, or its log or term is ahead.
    Refused,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Granted => "granted",
            Self::Promised => "promised",
            Self::Refused => "refused",
        })
    }
}

/// A message of the pulse plane. It may be lost, repeated, reordered or late.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PulseMessage {
    /// The leader tells all members that it leads.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// Rises with each heartbeat, so that repeated and late ones are recognised.
        sequence: PulseSequence,
        /// The last entry that the receiver is known to share with the leader.
        matched: LogPosition,
        /// The leader's commit index, at most `matched`.
        commit: LogIndex,
    },
    /// Answers a heartbeat.
    HeartbeatAck {
        /// The sender's term.
        term: Term,
        /// The number of the heartbeat.
        sequence: PulseSequence,
        /// The sender's last entry.
        last: LogPosition,
        /// How long the sender votes for no other node, counted from the arrival of the heartbeat.
        promise: Duration,
    },
    /// Asks whether the receiver would vote for the sender. It changes nothing at the receiver.
    PreVote {
        /// The term of the planned campaign: one above the sender's own.
        proposed: Term,
        /// The sender's last entry.
        last: LogPosition,
    },
    /// Answers a pre-vote.
    PreVoteAnswer {
        /// The sender's own term.
        term: Term,
        /// The term of the planned campaign.
        proposed: Term,
        /// What the sender would do.
        verdict: Verdict,
    },
    /// Asks for a vote.
    Vote {
        /// The candidate's term.
        term: Term,
        /// The candidate's last entry.
        last: LogPosition,
        /// The old leader asked for this election, so a promise to it is no reason to refuse.
        transfer: bool,
    },
    /// Answers a request for a vote.
    VoteAnswer {
        /// The sender's own term.
        term: Term,
        /// The term of the campaign.
        asked: Term,
        /// What the sender did.
        verdict: Verdict,
    },
}

impl PulseMessage {
    /// The latest term in the message.
    pub(super) const fn term(&self) -> Term {
        match self {
            Self::Heartbeat { term, .. }
            | Self::HeartbeatAck { term, .. }
            | Self::PreVoteAnswer { term, .. }
            | Self::Vote { term, .. }
            | Self::VoteAnswer { term, .. } => *term,
            Self::PreVote { proposed, .. } => *proposed,
        }
    }
}

impl fmt::Display for PulseMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Heartbeat { term, sequence, matched, commit } => {
                write!(f, "heartbeat #{sequence} term={term} matched={matched} commit={commit}")
            }
            Self::HeartbeatAck { term, sequence, last, .. } => {
                write!(f, "heartbeat-ack #{sequence} term={term} last={last}")
            }
            Self::PreVote { proposed, last } => write!(f, "pre-vote proposed={proposed} last={last}"),
            Self::PreVoteAnswer { term, proposed, verdict } => {
                write!(f, "pre-vote-answer {verdict} term={term} proposed={proposed}")
            }
            Self::Vote { term, last, transfer } => {
                write!(f, "vote term={term} last={last}{}", if *transfer { " transfer" } else { "" })
            }
            Self::VoteAnswer { term, asked, verdict } => write!(f, "vote-answer {verdict} term={term} asked={asked}"),
        }
    }
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AppendOutcome {
    /// The sender's log equals the leader's through `through`.
    Matched {
        /// The last entry known to be shared.
        through: LogIndex,
    },
    /// The sender doesn't have the entry that the append builds on.
    Conflict {
        /// Its entry at that index, or its last entry if its log is shorter.
        found: LogPosition,
        /// The first index of that term in its log, so that the leader can skip the whole term.
        first_of_term: LogIndex,
    },
}

/// A message of the stream plane. A connection keeps the order; when it breaks, messages get lost.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum StreamMessage {
    /// Entries to append. Without entries it probes, or tells the commit index.
    Append {
        /// The leader's term.
        term: Term,
        /// The entry before the first of `entries`.
        previous: LogPosition,
        /// The entries, without gaps.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: LogIndex,
    },
    /// Answers an append.
    AppendAnswer {
        /// The sender's term.
        term: Term,
        /// The index of the append's `previous`, so that an old answer is recognised.
        previous: LogIndex,
        /// The result.
        outcome: AppendOutcome,
    },
    /// A snapshot instead of entries that the leader no longer has.
    InstallSnapshot {
        /// The leader's term.
        term: Term,
        /// The snapshot.
        snapshot: Snapshot,
    },
    /// Answers a snapshot.
    SnapshotAnswer {
        /// The sender's term.
        term: Term,
        /// The sender's log equals the leader's through here.
        through: LogIndex,
    },
    /// The leader hands over: the receiver should campaign at once.
    TimeoutNow {
        /// The leader's term.
        term: Term,
        /// The order is void once the receiver has heard a heartbeat with a higher number, which means that the leader
        /// has given up the transfer.
        valid_through: PulseSequence,
    },
}

impl StreamMessage {
    /// The sender's term.
    pub(super) const fn term(&self) -> Term {
        match self {
            Self::Append { term, .. }
            | Self::AppendAnswer { term, .. }
            | Self::InstallSnapshot { term, .. }
            | Self::SnapshotAnswer { term, .. }
            | Self::TimeoutNow { term, .. } => *term,
        }
    }
}

impl fmt::Display for StreamMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append { term, previous, entries, commit } => {
                write!(f, "append term={term} previous={previous} commit={commit} [")?;
                for (nth, entry) in entries.iter().enumerate() {
                    write!(f, "{}{entry}", if nth == 0 { "" } else { ", " })?;
                }
                f.write_str("]")
            }
            Self::AppendAnswer { term, outcome: AppendOutcome::Matched { through }, .. } => {
                write!(f, "append-answer term={term} matched through {through}")
            }
            Self::AppendAnswer { term, outcome: AppendOutcome::Conflict { found, first_of_term }, .. } => {
                write!(f, "append-answer term={term} conflict: has {found}, that term from {first_of_term}")
            }
            Self::InstallSnapshot { term, snapshot } => {
                write!(f, "install-snapshot term={term} through {}", snapshot.position())
            }
            Self::SnapshotAnswer { term, through } => write!(f, "snapshot-answer term={term} through {through}"),
            Self::TimeoutNow { term, .. } => write!(f, "timeout-now term={term}"),
        }
    }
}

/// The role of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RaftRole {
    /// Receives the log and doesn't vote.
    Learner,
    /// A voter that follows a leader or waits for one.
    Follower,
    /// Asks whether a campaign would succeed.
    PreCandidate,
    /// Campaigns.
    Candidate,
    /// Leads.
    Leader,
}

/// An output of [`super::Raft`]. The caller must carry outputs out in the order in which it gets them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send this as a datagram.
    Pulse {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: PulseMessage,
    },
    /// Send this over the connection to `to`, or drop it if there is none.
    Stream {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: StreamMessage,
    },
    /// Apply this entry. Entries come in log order, each exactly once.
    Committed(Entry),
    /// Replace the applied state. The next committed entry follows the snapshot.
    Restore(Snapshot),
    /// The role, the term or the known leader has changed.
    RoleChanged {
        /// The new role.
        role: RaftRole,
        /// The current term.
        term: Term,
        /// The leader of that term, if known.
        leader: Option<NodeId>,
    },
}
