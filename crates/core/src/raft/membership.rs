//! The members of the Raft group, and their majorities.

use std::collections::BTreeSet;
use std::fmt;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{LogIndex, NodeId, limits};

/// The members, as one log entry states them. A membership is in force from the moment when it is appended, committed
/// or not (section 6 of the paper). A leader that used the old one until the commit could be outvoted by a majority of
/// the new one.
///
/// A change of voters goes through a *joint* membership, in which every decision needs a majority of both sets.
/// Otherwise two disjoint majorities could decide at the same time:
///
/// ```text
/// voters {1 2 3}  ──joint──▶  voters {1 2 4}, outgoing {1 2 3}  ──when that is committed──▶  voters {1 2 4}
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Membership {
    /// The nodes that vote. Commits need a majority of them.
    pub voters: BTreeSet<NodeId>,
    /// The previous voters, while the change is joint; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// Nodes that receive the log and don't vote.
    pub learners: BTreeSet<NodeId>,
}

impl Membership {
    /// A membership of `voters` without learners.
    #[must_use]
    pub fn of_voters(voters: BTreeSet<NodeId>) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Whether there are no voters: the process has never been told of any.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.voters.is_empty()
    }

    /// Whether a change of voters is half done.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `node` votes, in the old set or the new one.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// Whether `node` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// All voters and learners, each once, in order.
    #[must_use]
    pub fn all_members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect()
    }

    /// All old and new voters, each once, in order.
    #[must_use]
    pub fn all_voters(&self) -> BTreeSet<NodeId> {
        self.voters.union(&self.outgoing).copied().collect()
    }

    /// Whether this membership is valid: it has voters, no learner is a voter, and the sets are not too large.
    pub(super) fn is_sane(&self) -> bool {
        let small = |set: &BTreeSet<NodeId>| set.len() <= limits::NODES_MAX;
        !self.voters.is_empty()
            && small(&self.voters)
            && small(&self.outgoing)
            && small(&self.learners)
            && !self.learners.iter().any(|learner| self.is_voter(*learner))
    }

    /// The joint membership on the way to `voters`. Learners that become voters are no learners any more.
    pub(super) fn joint(&self, voters: &BTreeSet<NodeId>) -> Self {
        Self {
            voters: voters.clone(),
            outgoing: self.voters.clone(),
            learners: self.learners.difference(voters).copied().collect(),
        }
    }

    /// The membership that follows a joint one.
    pub(super) fn settled(&self) -> Self {
        Self { outgoing: BTreeSet::new(), ..self.clone() }
    }

    /// This membership with `node` as a learner. It replaces any other incarnation in its slot.
    pub(super) fn with_learner(&self, node: NodeId) -> Self {
        let mut changed = self.clone();
        changed.learners.retain(|learner| learner.slot != node.slot);
        changed.learners.insert(node);
        changed
    }

    /// This membership without the learner `node`.
    pub(super) fn without_learner(&self, node: NodeId) -> Self {
        let mut changed = self.clone();
        changed.learners.remove(&node);
        changed
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |set: &BTreeSet<NodeId>| set.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        write!(f, "{{{}", list(&self.voters))?;
        if self.is_joint() {
            write!(f, " | outgoing {}", list(&self.outgoing))?;
        }
        if !self.learners.is_empty() {
            write!(f, " | learners {}", list(&self.learners))?;
        }
        f.write_str("}")
    }
}

/// A setting that log entries change: its first value, and each change. The latest change is in force, and truncating
/// the log restores an earlier one.
#[derive(Clone, Debug)]
pub(super) struct History<T> {
    base: T,
    changes: Vec<(LogIndex, T)>,
}

impl<T: Clone> History<T> {
    pub(super) const fn new(base: T) -> Self {
        Self { base, changes: Vec::new() }
    }

    /// The value at the end of the log.
    pub(super) fn latest(&self) -> &T {
        self.changes.last().map_or(&self.base, |(_, value)| value)
    }

    /// The index of the entry that set the latest value; 0 if that value comes from the snapshot.
    pub(super) fn latest_index(&self) -> LogIndex {
        self.changes.last().map_or(LogIndex::ZERO, |(index, _)| *index)
    }

    /// The value after the entry at `index`.
    pub(super) fn at(&self, index: LogIndex) -> &T {
        self.changes.iter().rev().find(|(changed, _)| *changed <= index).map_or(&self.base, |(_, value)| value)
    }

    /// The values set by entries after `index`.
    pub(super) fn after(&self, index: LogIndex) -> impl Iterator<Item = &T> {
        self.changes.iter().filter(move |(changed, _)| *changed > index).map(|(_, value)| value)
    }

    pub(super) fn append(&mut self, index: LogIndex, value: T) {
        assert!(index > self.latest_index(), "a change at {index} after one at {}", self.latest_index());
        self.changes.push((index, value));
    }

    pub(super) fn truncate_from(&mut self, index: LogIndex) {
        self.changes.retain(|(changed, _)| *changed < index);
    }

    pub(super) fn compact(&mut self, through: LogIndex) {
        self.base = self.at(through).clone();
        self.changes.retain(|(changed, _)| *changed > through);
    }
}

// ---- quorum ---------------------------------------------------------------------------------------------------------
// Majorities. Every decision that needs a quorum asks here, so the rule for joint memberships is written once.

impl Membership {
    /// Whether the nodes for which `agrees` holds are a majority of the voters, and of the outgoing voters if the
    /// membership is joint. A membership without voters has no quorum.
    #[must_use]
    pub fn is_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        let majority = |set: &BTreeSet<NodeId>| {
            let (agreeing, half) = (set.iter().filter(|node| agrees(**node)).count(), set.len() / 2);
            agreeing >= half && requires(Rule::QuorumIsMajority, agreeing > half)
        };
        let one_will_do = requires(Rule::JointNeedsBothMajorities, self.outgoing.is_empty());
        majority(&self.voters) && (one_will_do || majority(&self.outgoing))
    }

    /// The greatest value that a quorum has reached. `of` gives the value of each voter. `None` without voters.
    pub(super) fn quorum_value<T: Ord>(&self, of: impl Fn(NodeId) -> T) -> Option<T> {
        let reached = |set: &BTreeSet<NodeId>| {
            if set.is_empty() {
                return None;
            }
            let mut values: Vec<T> = set.iter().map(|node| of(*node)).collect();
            if !is_enforced(Rule::OnlyVotersCommit) {
                values.extend(self.learners.iter().map(|node| of(*node)));
            }
            values.sort_unstable_by(|left, right| right.cmp(left));
            // In descending order, more than half of the voters have reached the value in the middle.
            values.into_iter().nth(set.len() / 2)
        };
        let incoming = reached(&self.voters)?;
        Some(match reached(&self.outgoing) {
            Some(outgoing) if is_enforced(Rule::JointNeedsBothMajorities) => incoming.min(outgoing),
            Some(_) | None => incoming,
        })
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, Slot};

    use super::*;

    #[test]
    fn truncation_restores_the_previous_setting_and_compaction_keeps_the_current_one() {
        let mut history = History::new('a');
        history.append(LogIndex(3), 'b');
        history.append(LogIndex(7), 'c');
        assert_eq!((*history.at(LogIndex(2)), *history.at(LogIndex(6)), *history.latest()), ('a', 'b', 'c'));
        history.truncate_from(LogIndex(7));
        assert_eq!((*history.latest(), history.latest_index()), ('b', LogIndex(3)));
        history.compact(LogIndex(5));
        assert_eq!((*history.at(LogIndex(5)), history.latest_index()), ('b', LogIndex::ZERO));
    }

    fn nodes(slots: &[u8]) -> BTreeSet<NodeId> {
        slots.iter().map(|slot| NodeId::new(Slot(*slot), Incarnation(0))).collect()
    }

    #[test]
    fn a_quorum_is_more_than_half_and_half_is_none() {
        for (voters, agreeing, expected) in
            [(1, 1, true), (2, 1, false), (3, 2, true), (4, 2, false), (4, 3, true), (5, 3, true), (5, 2, false)]
        {
            let members = Membership::of_voters(nodes(&(0..voters).collect::<Vec<_>>()));
            assert_eq!(members.is_quorum(|node| node.slot.0 < agreeing), expected, "{agreeing} of {voters}");
        }
        assert!(!Membership::default().is_quorum(|_| true), "there is no quorum without voters");
    }

    #[test]
    fn a_joint_quorum_takes_both_majorities_and_learners_do_not_count() {
        let members = Membership { voters: nodes(&[0, 3, 4]), outgoing: nodes(&[0, 1, 2]), learners: nodes(&[5, 6]) };
        for (agreeing, expected) in [
            (&[0, 3, 4][..], false),
            (&[0, 1, 2], false),
            (&[0, 1, 3], true),
            (&[1, 2, 3, 4], true),
            (&[0, 5, 6], false),
        ] {
            let agreeing = nodes(agreeing);
            assert_eq!(members.is_quorum(|node| agreeing.contains(&node)), expected, "{agreeing:?}");
        }
    }

    #[test]
    fn the_value_of_a_quorum_is_what_a_majority_of_each_set_has_reached() {
        let of = |node: NodeId| [9, 7, 5, 3, 1][node.slot.index()];
        for (voters, outgoing, expected) in [
            (&[0][..], &[][..], Some(9)),
            (&[0, 1], &[], Some(7)),
            (&[0, 1, 2], &[], Some(7)),
            (&[0, 1, 2, 3], &[], Some(5)),
            (&[0, 1, 2], &[2, 3, 4], Some(3)),
            (&[], &[], None),
        ] {
            let members = Membership { voters: nodes(voters), outgoing: nodes(outgoing), ..Membership::default() };
            assert_eq!(members.quorum_value(of), expected, "{voters:?} {outgoing:?}");
        }
    }
}
