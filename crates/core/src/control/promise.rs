//! The promise: what nodes keep on their disks so that a majority of them can found the next cluster without the others.
//!
//! A founding needs proof that the previous cluster is over. Without promises, only all nodes together have that proof,
//! because the voters may have shrunk to a single silent node. With a promise in force:
//!
//! 1. The voters are exactly the slots of the [`Electorate`], and silent nodes keep their votes. So once a majority of
//!    these slots has left the cluster, it can never decide anything again.
//! 2. The electorate changes by one slot at a time, and only after a majority has the change on its disks. So any
//!    majority of *holders*, the nodes with a promise on their disks, knows an electorate that overlaps the real one.
//! 3. A cluster that leaves nodes out by itself serves only after a majority has its run number on its disks. So later
//!    runs have higher numbers.
//! 4. A node whose journal fails deletes its promise. So any majority of holders has a journal from the end of the last
//!    run.
//!
//! Elections and failovers write nothing to a disk.

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{LogIndex, SlotSet};

/// What the control log tells every node to keep in its promise file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Promise {
    /// The number of the cluster's run. It is higher than that of each cluster that has served before.
    pub run: u64,
    /// The slots that vote.
    pub electorate: Electorate,
}

/// The slots that vote, while a promise is in force.
///
/// | `from` | `to` | meaning |
/// |---|---|---|
/// | empty | empty | no promise is in force, and a founding needs all nodes |
/// | some slots | the same | a majority of them may found a cluster |
/// | some slots | one more or one less | the voters are changing, and a founding needs a majority of both sets |
/// | some slots | empty | the promise is being withdrawn. The voters stay until a majority knows that |
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Electorate {
    /// The run and the log index at which this was decided. The higher pair is the newer electorate.
    pub decided: (u64, LogIndex),
    /// The voters before a change.
    pub from: SlotSet,
    /// The voters after it.
    pub to: SlotSet,
}

impl Promise {
    /// A cluster that an operator has forced on adds this to its run number. The nodes that it has left out may found
    /// clusters of their own, and must not outrank it silently.
    pub const FORCED_LEAP: u64 = 1 << 20;

    /// Whether `run` came after `earlier`. Across a forced leap that is unknown: the nodes that were left out may have
    /// run for longer.
    pub(crate) fn is_later_run(run: u64, earlier: u64) -> bool {
        run > earlier && !Self::has_leapt(run, earlier)
    }

    /// Whether a forced leap has put `run` ahead of `other`.
    pub(crate) const fn has_leapt(run: u64, other: u64) -> bool {
        run.saturating_sub(other) >= Self::FORCED_LEAP / 2
    }

    /// The number of the run after `run`.
    pub(crate) fn next_run(run: u64, is_forced: bool) -> u64 {
        run.saturating_add(if is_forced && is_enforced(Rule::ForcedRunsLeap) { Self::FORCED_LEAP } else { 1 })
    }
}

impl Electorate {
    /// With fewer slots a majority is all nodes, so a promise would gain nothing.
    pub const SLOTS_MIN: usize = 3;

    /// Whether the voters must be this electorate's slots.
    #[must_use]
    pub const fn is_in_force(&self) -> bool {
        !self.from.is_empty()
    }

    /// Whether a change or a withdrawal is under way.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.from != self.to
    }

    /// The slots of both sets.
    #[must_use]
    pub const fn slots(&self) -> SlotSet {
        self.from.union(self.to)
    }

    /// Whether `holders` may found a cluster without the other nodes.
    #[must_use]
    pub fn is_majority(&self, holders: SlotSet) -> bool {
        is_most_of(holders, self.from) && is_most_of(holders, self.to)
    }

    /// Whether half of the slots are `holders`, and a process is `present` in every slot. Then the last cluster is over, and
    /// each of its majorities has included one of the holders.
    pub(crate) fn is_half_with_all_present(&self, holders: SlotSet, present: SlotSet) -> bool {
        let is_half_of = |all: SlotSet| !all.is_empty() && 2 * holders.intersection(all).len() >= all.len();
        is_enforced(Rule::HalfSufficeAsWitnesses)
            && is_half_of(self.from)
            && is_half_of(self.to)
            && self.slots().is_subset(present)
    }

    /// Whether each majority that could found a cluster includes one of the `informed`. A majority of either set is
    /// enough, because the sets differ by one slot.
    pub(crate) fn is_known_to_all_majorities(&self, informed: SlotSet) -> bool {
        is_most_of(informed, self.from) || is_most_of(informed, self.to)
    }
}

fn is_most_of(some: SlotSet, all: SlotSet) -> bool {
    2 * some.intersection(all).len() > all.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every set of the first six slots.
    fn sets() -> impl Iterator<Item = SlotSet> {
        (0..64).map(|bits: u8| SlotSet::first(6).iter().filter(|slot| bits >> slot.0 & 1 == 1).collect())
    }

    #[test]
    fn a_change_that_counts_as_known_is_known_to_each_majority_before_and_after_it() {
        for (small, large) in [3, 4, 5].map(|count| (SlotSet::first(count), SlotSet::first(count + 1))) {
            let change = Electorate { from: small, to: large, ..Electorate::default() };
            for informed in sets().filter(|informed| change.is_known_to_all_majorities(*informed)) {
                let mut majorities = sets().filter(|set| is_most_of(*set, small) || is_most_of(*set, large));
                assert!(majorities.all(|majority| !majority.intersection(informed).is_empty()), "{informed:?}");
            }
        }
    }

    #[test]
    fn no_majority_founds_while_a_promise_is_withdrawn() {
        let all = SlotSet::first(3);
        let is_majority = |from, to| Electorate { from, to, ..Electorate::default() }.is_majority(all);
        assert_eq!(
            [(all, all), (all, SlotSet::EMPTY), Default::default()].map(|(a, b)| is_majority(a, b)),
            [true, false, false]
        );
    }
}
