//! Checks of consensus: figure 3 of the Raft paper, and the quorum of every decision.
//!
//! | rule | check |
//! |---|---|
//! | one leader a term, one vote a voter | all leaders and votes are remembered |
//! | an election takes a quorum | a new leader has the votes of a quorum of its membership |
//! | a commit takes a quorum | when a leader commits an entry, a quorum of the membership in force has it |
//! | a leader commits by its own term | the last entry of each of its commits has its term |
//! | only a leader commits | no node commits what no leader has committed before |
//! | leader completeness | a new leader has everything that leaders of earlier terms have committed |
//! | state machine safety | one entry and one state an index |
//! | log matching | an index and a term mean one entry and one predecessor, in every log |
//! | leader append-only | a leader never removes or changes an entry of its log |
//! | one change of members at a time | a leader appends a change only after all earlier changes and an entry of its own term are committed |
//! | no node goes back | the state that an incarnation reports of itself never gets older |
//! | one cluster | no cluster is founded while a member of another cluster is alive; with a promise, while a quorum of its members is |

use std::collections::BTreeMap;

use jumpgate_core::control::ControlState;
use jumpgate_core::node::Node;
use jumpgate_core::raft::{Entry, LogPosition, Membership, Payload, Raft, RaftRole};
use jumpgate_types::base::{ClusterId, Generation, LogIndex, NodeId, Term};
use xxhash_rust::xxh3::xxh3_64;

use crate::process::{Process, all_living, living};

/// All clusters of one world.
#[derive(Debug, Default)]
pub(crate) struct Consensus {
    clusters: BTreeMap<(ClusterId, Generation), Cluster>,
    seen: BTreeMap<NodeId, Seen>,
    /// Nodes whose process has died, in their last state.
    graves: BTreeMap<NodeId, Node>,
}

/// Everything known about one cluster.
#[derive(Debug, Default)]
struct Cluster {
    leaders: BTreeMap<Term, NodeId>,
    votes: BTreeMap<(Term, NodeId), NodeId>,
    /// The start of its log: 0, or a later index in a generation that a survivor began.
    begins_at: LogIndex,
    /// The entries from the next index on. `None` for those that a leader committed and compacted in one input.
    committed: Vec<Option<Committed>>,
    entries: BTreeMap<(LogIndex, Term), Known>,
    states: BTreeMap<LogIndex, ControlState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Committed {
    term: Term,
    digest: u64,
    /// The term of the leader that committed it.
    in_term: Term,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    digest: u64,
    previous: Option<Term>,
}

/// What a node showed at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seen {
    cluster: (ClusterId, Generation),
    term: Term,
    role: RaftRole,
    voted_for: Option<NodeId>,
    last: LogPosition,
    commit: LogIndex,
    applied: LogIndex,
}

/// The result of checking a node: whether it has applied anything new.
pub(crate) type Looked = Result<bool, String>;

impl Consensus {
    /// Notes that the process of this node has died.
    pub(crate) fn bury(&mut self, node: Node) {
        self.graves.insert(node.control().me(), node);
    }

    /// Checks the founding of a cluster.
    pub(crate) fn handle_founding(&self, processes: &[Process], cluster: ClusterId) -> Result<(), String> {
        // A process that wakes from a pause may act on announcements of founders that have since given up. Its cluster
        // can never elect a leader.
        let founders = all_living(processes).filter(|node| node.view().cluster == cluster);
        let is_alive = |voter| living(processes, voter).is_some();
        if founders.filter_map(|node| node.control().raft()).any(|raft| !is_quorum(raft.membership(), is_alive)) {
            return Ok(());
        }
        let other = all_living(processes).find(|node| {
            let theirs = node.view().cluster;
            let is_member = |voter| living(processes, voter).is_some_and(|voter| voter.view().cluster == theirs);
            let has_promise = node.control().state().is_some_and(|state| state.promise().electorate.is_in_force());
            let may_decide =
                !has_promise || node.control().raft().is_some_and(|raft| is_quorum(raft.membership(), is_member));
            theirs != ClusterId::NONE && theirs != cluster && node.view().settings.is_some() && may_decide
        });
        match other {
            Some(node) => Err(format!(
                "a second cluster, {cluster}, is founded while {} still knows {}",
                node.view().me,
                node.view().cluster
            )),
            None => Ok(()),
        }
    }

    /// The newest state of the cluster of `node`.
    pub(crate) fn newest_state(&self, node: &Node) -> Option<&ControlState> {
        let view = node.view();
        self.clusters.get(&(view.cluster, view.generation))?.states.last_key_value().map(|(_, state)| state)
    }

    /// Checks a node after an input.
    pub(crate) fn look(&mut self, processes: &[Process], node: &Node) -> Looked {
        let (Some(raft), Some(state)) = (node.control().raft(), node.control().state()) else { return Ok(false) };
        let me = node.control().me();
        let key = (node.view().cluster, node.view().generation);
        let now = Seen {
            cluster: key,
            term: raft.term(),
            role: raft.role(),
            voted_for: raft.voted_for(),
            last: LogPosition::new(raft.last_index(), raft.last_term()),
            commit: raft.commit_index(),
            applied: state.applied(),
        };
        let before = self.seen.insert(me, now);
        if before == Some(now) {
            return Ok(false);
        }
        if !cfg!(debug_assertions) {
            // These checks are the node's own, after every input.
            node.control().check_invariants();
        }
        let before = before.filter(|before| before.cluster == key);
        let graves = &self.graves;
        let is_survivor = key.1 > Generation::ZERO && raft.role() != RaftRole::Learner;
        let begins_at = if is_survivor { raft.snapshot_index() } else { LogIndex::ZERO };
        let cluster = self.clusters.entry(key).or_insert_with(|| Cluster { begins_at, ..Cluster::default() });
        if let Some(before) = before {
            cluster.check_steps(me, raft, before, now)?;
        }
        cluster.check_vote(me, now)?;
        cluster.check_entries(me, raft, before)?;
        if now.role == RaftRole::Leader && before.is_none_or(|seen| (seen.role, seen.term) != (now.role, now.term)) {
            cluster.check_leader(me, raft)?;
        }
        let has = |id: NodeId, position: LogPosition| {
            let node = living(processes, id).or_else(|| graves.get(&id));
            // A process that gave up its identity before it promised anything can't be asked any more.
            node.and_then(|node| node.control().raft()).is_none_or(|raft| holds(raft, position))
        };
        let leaders = all_living(processes).filter(|node| (node.view().cluster, node.view().generation) == key);
        let leaders = leaders.filter_map(|node| Some((node.control().me(), node.control().raft()?)));
        let leaders: Vec<_> = leaders.filter(|(_, raft)| raft.is_leader()).collect();
        cluster.check_commits(me, raft, before, &has, &leaders)?;
        cluster.check_state(me, state, before)
    }
}

impl Cluster {
    /// Checks that terms and commit indices never fall, and that a leader only appends.
    fn check_steps(&self, me: NodeId, raft: &Raft, before: Seen, now: Seen) -> Result<(), String> {
        if now.term < before.term || now.commit < before.commit {
            return Err(format!("{me} went back from {before:?} to {now:?}"));
        }
        let led_on = before.role == RaftRole::Leader && now.role == RaftRole::Leader && before.term == now.term;
        if led_on && !holds(raft, before.last) {
            return Err(format!("{me} leads term {} and changed its log, which ended with {}", now.term, before.last));
        }
        Ok(())
    }

    fn check_vote(&mut self, me: NodeId, now: Seen) -> Result<(), String> {
        let Some(candidate) = now.voted_for else { return Ok(()) };
        let first = *self.votes.entry((now.term, me)).or_insert(candidate);
        if first == candidate {
            return Ok(());
        }
        Err(format!("{me} voted for {first} and for {candidate} in term {}", now.term))
    }

    /// Checks that new entries match those in other logs, and that a leader appended them by the rules.
    fn check_entries(&mut self, me: NodeId, raft: &Raft, before: Option<Seen>) -> Result<(), String> {
        let known_through = before.map_or(LogIndex::ZERO, |before| before.commit);
        let last_before = before.map_or(LogPosition::ZERO, |before| before.last);
        let mut index = raft.last_index();
        while let Some(entry) = raft.entry(index).filter(|entry| entry.index > known_through) {
            index = LogIndex(index.0 - 1);
            let previous = raft.entry(index).map(|entry| entry.term);
            let known = Known { digest: digest(&entry.payload), previous };
            let first = *self.entries.entry((entry.index, entry.term)).or_insert(known);
            let same_previous = first.previous.is_none() || previous.is_none() || first.previous == previous;
            if first.digest != known.digest || !same_previous {
                return Err(format!(
                    "{me} has another entry at {}, or another predecessor, than other nodes",
                    entry.position()
                ));
            }
            let is_own = raft.is_leader() && entry.term == raft.term() && entry.index > last_before.index;
            if is_own && entry.index > LogIndex(1) && matches!(entry.payload, Payload::Members(_)) {
                self.check_change(me, raft, entry)?;
            }
        }
        Ok(())
    }

    /// Checks a change of members that a leader has appended.
    fn check_change(&self, me: NodeId, raft: &Raft, entry: &Entry) -> Result<(), String> {
        let commit = raft.commit_index();
        let between = (commit.0 + 1..entry.index.0).filter_map(|index| raft.entry(LogIndex(index)));
        let other = between.into_iter().find(|other| matches!(other.payload, Payload::Members(_)));
        if let Some(other) = other {
            return Err(format!("{me} changes the members by {entry} while {other} is not committed"));
        }
        let is_early = raft.entry(commit).map_or(commit == LogIndex::ZERO, |committed| committed.term < raft.term());
        if is_early {
            return Err(format!("{me} changes the members by {entry} before it has committed anything in its term"));
        }
        Ok(())
    }

    /// Checks a new leader.
    fn check_leader(&mut self, me: NodeId, raft: &Raft) -> Result<(), String> {
        let term = raft.term();
        let first = *self.leaders.entry(term).or_insert(me);
        if first != me {
            return Err(format!("{first} and {me} both lead in term {term}"));
        }
        let voted = |voter: NodeId| self.votes.get(&(term, voter)) == Some(&me);
        if !is_quorum(raft.membership(), voted) {
            return Err(format!("{me} leads term {term} without the votes of a quorum of {}", raft.membership()));
        }
        for (offset, committed) in self.committed.iter().enumerate() {
            let Some(committed) = committed else { continue };
            let index = LogIndex(self.begins_at.0 + offset as u64 + 1);
            let concerns = committed.in_term < term && index > raft.snapshot_index();
            if concerns && !raft.entry(index).is_some_and(|entry| is_same(entry, *committed)) {
                return Err(format!(
                    "{me} leads term {term} and lacks entry {index}, committed in term {}",
                    committed.in_term
                ));
            }
        }
        Ok(())
    }

    fn check_commits(
        &mut self,
        me: NodeId,
        raft: &Raft,
        before: Option<Seen>,
        has: &dyn Fn(NodeId, LogPosition) -> bool,
        leaders: &[(NodeId, &Raft)],
    ) -> Result<(), String> {
        let from = before.map_or(LogIndex::ZERO, |before| before.commit).max(self.begins_at);
        let may_commit = raft.is_leader() || before.is_some_and(|before| before.role == RaftRole::Leader);
        for index in (from.0 + 1..=raft.commit_index().0).map(LogIndex) {
            let offset = (index.0 - self.begins_at.0) as usize;
            let may_be_first = may_commit && offset == self.committed.len() + 1;
            let Some(entry) = raft.entry(index) else {
                self.committed.extend(may_be_first.then_some(None));
                continue;
            };
            if let Some(committed) = self.committed.get(offset - 1) {
                if let Some(committed) = committed.filter(|committed| !is_same(entry, *committed)) {
                    return Err(format!("{me} commits {entry}, and term {} was committed there", committed.term));
                }
                continue;
            }
            if !may_be_first {
                return Err(format!("{me} commits {entry}, which no leader has committed"));
            }
            let in_force = self.membership_before(raft, before);
            // The end of a joint change is in force when it is appended, possibly in this same input.
            let now = raft.membership();
            let has_settled = in_force.is_joint() && !now.is_joint() && now.voters == in_force.voters;
            let has_it = |id| has(id, entry.position());
            if !(is_quorum(&in_force, has_it) || has_settled && is_quorum(now, has_it)) {
                return Err(format!("{me} commits {entry}, which no quorum of {in_force} has"));
            }
            let in_term = raft.term();
            self.committed.push(Some(Committed { term: entry.term, digest: digest(&entry.payload), in_term }));
            let lacks = |(_, leader): &&(NodeId, &Raft)| leader.term() > in_term && !holds(leader, entry.position());
            if let Some((other, _)) = leaders.iter().find(lacks) {
                return Err(format!("{other} leads a later term than {in_term} and lacks {entry}, which {me} commits"));
            }
        }
        let leads = raft.is_leader() && before.is_some_and(|before| before.role == RaftRole::Leader);
        let newest = raft.entry(raft.commit_index()).filter(|entry| entry.index > from);
        match newest.filter(|entry| leads && entry.term < raft.term()) {
            Some(entry) => Err(format!("{me} leads term {} and commits {entry} by counting its copies", raft.term())),
            None => Ok(()),
        }
    }

    /// The membership of `raft` before its last input. What it has appended since needed that one.
    fn membership_before(&self, raft: &Raft, before: Option<Seen>) -> Membership {
        let last = before.map_or(raft.last_index(), |before| before.last.index);
        let mut index = last;
        while let Some(entry) = raft.entry(index) {
            if let Payload::Members(members) = &entry.payload {
                return members.clone();
            }
            index = LogIndex(index.0 - 1);
        }
        raft.membership().clone()
    }

    fn check_state(&mut self, me: NodeId, state: &ControlState, before: Option<Seen>) -> Looked {
        let applied = state.applied();
        if before.is_some_and(|before| before.applied == applied) || applied == LogIndex::ZERO {
            return Ok(false);
        }
        match self.states.get(&applied) {
            Some(known) if known != state => Err(format!("{me} has another state at {applied} than other nodes")),
            Some(_) => Ok(true),
            None => {
                self.states.insert(applied, state.clone());
                Ok(true)
            }
        }
    }
}

/// Whether the log or the snapshot of `raft` has the entry at `position`.
fn holds(raft: &Raft, position: LogPosition) -> bool {
    position.index <= raft.snapshot_index()
        || raft.entry(position.index).is_some_and(|entry| entry.term == position.term)
}

fn is_same(entry: &Entry, committed: Committed) -> bool {
    entry.term == committed.term && digest(&entry.payload) == committed.digest
}

fn digest(payload: &Payload) -> u64 {
    match payload {
        Payload::Noop => 0,
        Payload::Command(bytes) => xxh3_64(bytes),
        other => xxh3_64(other.to_string().as_bytes()),
    }
}

/// Whether the nodes are a majority of the voters and, during a joint change, of the outgoing ones. This repeats the
/// rule on purpose, because a check must not depend on the code that it checks.
fn is_quorum(members: &Membership, agrees: impl Fn(NodeId) -> bool) -> bool {
    let majority =
        |set: &std::collections::BTreeSet<NodeId>| 2 * set.iter().filter(|id| agrees(**id)).count() > set.len();
    majority(&members.voters) && (members.outgoing.is_empty() || majority(&members.outgoing))
}

#[cfg(test)]
mod tests {
    use jumpgate_core::raft::RaftOptions;
    use jumpgate_types::base::{Blob, Incarnation, Instant, Rng, Slot, Timing};

    use super::*;

    #[test]
    fn a_leader_may_commit_and_compact_an_entry_in_one_input() {
        let me = NodeId::new(Slot(0), Incarnation(1));
        let options = RaftOptions::new(me, Timing::default());
        let mut raft = Raft::founder(options, Membership::of_voters([me].into()), Instant::ZERO, Rng::new(1));
        let (mut cluster, now) = (Cluster::default(), raft.poll_timeout());
        raft.handle_timeout(now);
        for compacts in [true, false] {
            let index = raft.propose_noop(now).expect("it leads");
            if compacts {
                raft.compact(index, Blob::default());
            }
            assert_eq!(cluster.check_commits(me, &raft, None, &|_, _| true, &[]), Ok(()));
            assert_eq!(cluster.committed.len() as u64, index.0);
        }
    }
}
