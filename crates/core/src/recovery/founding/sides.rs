//! The sides of a split brain: which of two generations may take the place of the other, and which need an operator.
//!
//! An operator may recover a node that is only cut off. Its new generation then serves beside the old one, and both may
//! acknowledge writes. A [`Pedigree`](super::Pedigree) doesn't show that, because both sides have one cluster id. Nor does a
//! shutdown snapshot have a pedigree. So processes also tell each other a [`SideClaim`].

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, NodeId, Slot, SlotSet};

use crate::journal::Holdings;
use crate::keep::Report;

/// The cluster and generation of a process's data, and what the process knows about them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SideClaim {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its generation.
    pub generation: Generation,
    /// The slots of its voters.
    pub voters: SlotSet,
    /// The nodes that are up by the state of the process; empty unless it is a member.
    pub running: SlotSet,
    /// Whether it is a member that knows a leader.
    pub has_leader: bool,
    /// Whether the generation has every write of the one before, which can't have served beside it.
    pub is_lossless: bool,
    /// Whether the data is a shutdown snapshot, without a journal.
    pub is_snapshot: bool,
    /// The processes that this generation has gone on without, each as a generation that it would begin.
    pub dropped: Vec<Generation>,
}

impl SideClaim {
    /// The claim of a process that has loaded these files; `None` if they have no data that counts.
    pub(crate) fn of_files(kept: &Report, journal: Option<&Holdings>) -> Option<Self> {
        let offer = match journal {
            Some(holdings) => &holdings.state.offer,
            None if kept.is_outdated() => return None,
            None => kept.offer()?,
        };
        // Files don't say which nodes were down. But those have left the in-sync sets.
        let in_sync = offer.holders.iter().fold(SlotSet::EMPTY, |all, holders| all.union(holders.in_sync));
        let dropped = offer.registered.iter().flatten().filter(|node| !in_sync.contains(node.slot));
        let is_lossless = journal.is_some_and(|holdings| {
            holdings.recorded.0 == offer.generation && holdings.state.certain_loss.0 != offer.generation
        });
        Some(Self {
            cluster: offer.cluster,
            generation: offer.generation,
            voters: offer.members.voters.iter().map(|voter| voter.slot).collect(),
            running: SlotSet::EMPTY,
            has_leader: false,
            is_lossless,
            is_snapshot: journal.is_none(),
            dropped: dropped.map(|node| offer.generation.after_loss(*node)).collect(),
        })
    }

    /// What is certain about a side of which `node` is a member, before its claim arrives.
    pub(crate) fn assumed(node: NodeId, cluster: ClusterId, generation: Generation) -> Self {
        Self { cluster, generation, running: SlotSet::EMPTY.with(node.slot), has_leader: true, ..Self::default() }
    }

    /// The side that this claim is about.
    pub(crate) const fn side(&self) -> (ClusterId, Generation) {
        (self.cluster, self.generation)
    }
}

/// The claims of all processes that are heard.
#[derive(Debug, Default)]
pub(crate) struct SideClaims(pub(crate) BTreeMap<Slot, SideClaim>);

impl SideClaims {
    /// Whether only an operator may choose between the sides of these two claims.
    pub(crate) fn are_rivals(&self, one: &SideClaim, other: &SideClaim) -> bool {
        if one.cluster != other.cluster {
            let is_complete = |claim: &SideClaim| claim.is_snapshot && self.has_majority(claim);
            return self.is_left_out_of(one, other)
                || self.is_left_out_of(other, one)
                || forbids(Rule::CompleteSnapshotsAreRivals, is_complete(one) && is_complete(other));
        }
        let (earlier, later) = if one.generation < other.generation { (one, other) } else { (other, one) };
        let steps = later.generation.number() - earlier.generation.number();
        if steps == 0 {
            // Two survivors that didn't hear each other were both told to go on.
            return earlier.generation != later.generation;
        } else if self.has_leader(earlier) {
            return true;
        } else if steps == 1 && self.of(later).any(|claim| claim.is_lossless) {
            return false;
        }
        let has_dropped_survivor =
            |claim: &SideClaim| claim.dropped.iter().any(|dropped| dropped.has_same_survivor(later.generation));
        if forbids(Rule::DroppedSurvivorsMakeRivals, self.of(earlier).any(has_dropped_survivor)) {
            return true;
        }
        // While the later side serves, the lost nodes may return to it: the operator has given up what only they had.
        // Otherwise their files are as complete as any.
        self.has_majority(earlier) && !self.has_leader(later)
    }

    /// The fewest processes whose data must be left out, so that no rivals remain.
    pub(crate) fn fewest_rivals(&self) -> SlotSet {
        let rivals_of = |claim: &SideClaim| -> SlotSet {
            self.0.iter().filter(|(_, other)| self.are_rivals(claim, other)).map(|(slot, _)| *slot).collect()
        };
        let rivals = self.0.values().map(rivals_of).filter(|rivals| !rivals.is_empty());
        rivals.min_by_key(|rivals| rivals.len()).unwrap_or_default()
    }

    /// Whether the cluster of `other` runs without most voters of the cluster of `snapshot`, which may have served beside it.
    fn is_left_out_of(&self, snapshot: &SideClaim, other: &SideClaim) -> bool {
        let running = self.of(other).fold(SlotSet::EMPTY, |all, claim| all.union(claim.running));
        snapshot.is_snapshot
            && !running.is_empty()
            && (self.has_leader(other) || is_enforced(Rule::RivalsOutlastTheLeader))
            && 2 * running.intersection(snapshot.voters).len() < snapshot.voters.len()
    }

    /// `claim`, and all others about its side.
    fn of<'a>(&'a self, claim: &'a SideClaim) -> impl Iterator<Item = &'a SideClaim> {
        self.0.values().filter(|other| other.side() == claim.side()).chain([claim])
    }

    fn has_leader(&self, claim: &SideClaim) -> bool {
        self.of(claim).any(|claim| claim.has_leader)
    }

    /// Whether most voters of the side of `claim` have its data.
    fn has_majority(&self, claim: &SideClaim) -> bool {
        let present =
            self.0.iter().filter(|(slot, other)| other.side() == claim.side() && claim.voters.contains(**slot));
        2 * present.count() > claim.voters.len()
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Incarnation;

    use super::*;

    fn node(slot: u8) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(u128::from(slot) + 1))
    }

    /// Files of a cluster with three voters, after a recovery by each of `survivors`.
    fn files(survivors: &[u8]) -> SideClaim {
        let generation = survivors.iter().fold(Generation::ZERO, |before, slot| before.after_loss(node(*slot)));
        SideClaim { cluster: ClusterId(1), generation, voters: SlotSet::first(3), ..SideClaim::default() }
    }

    fn running(claim: SideClaim, nodes: usize) -> SideClaim {
        SideClaim { running: SlotSet::first(nodes), has_leader: true, ..claim }
    }

    #[test]
    fn two_sides_are_rivals_if_both_may_have_writes() {
        let without_n3 = SideClaim { dropped: vec![files(&[2]).generation], ..files(&[]) };
        let lossless = |survivors| SideClaim { is_lossless: true, ..files(survivors) };
        let snapshot = SideClaim { is_snapshot: true, ..files(&[]) };
        let other_cluster = SideClaim { cluster: ClusterId(2), ..files(&[]) };
        let forced_snapshot =
            |voter| SideClaim { is_snapshot: true, voters: SlotSet::EMPTY.with(Slot(voter)), ..other_cluster.clone() };
        let cases = [
            ("one generation", vec![running(files(&[]), 2), files(&[])], false),
            ("the earlier one has a leader", vec![running(files(&[]), 2), running(files(&[2]), 1)], true),
            ("it died before the recovery", vec![files(&[]), files(&[]), running(files(&[2]), 1)], false),
            ("it went on without the survivor", vec![without_n3.clone(), running(files(&[2]), 1)], true),
            ("another process knows that", vec![files(&[]), without_n3.clone(), running(files(&[2]), 1)], true),
            ("that survivor was recovered twice", vec![without_n3.clone(), running(files(&[2, 2]), 1)], true),
            ("it went on without another node", vec![without_n3.clone(), running(files(&[1]), 1)], false),
            ("the later one has lost nothing", vec![without_n3.clone(), files(&[]), lossless(&[2])], false),
            ("only the second recovery lost nothing", vec![without_n3, lossless(&[2, 2])], true),
            ("a majority of files, and none runs", vec![files(&[]), files(&[]), files(&[2])], true),
            ("a minority of files, and none runs", vec![files(&[]), files(&[2])], false),
            ("two survivors went on alone", vec![files(&[1]), files(&[2])], true),
            (
                "most voters of a snapshot run a cluster",
                vec![snapshot.clone(), running(other_cluster.clone(), 2)],
                false,
            ),
            (
                "two clusters have most of their snapshots",
                vec![snapshot.clone(), snapshot.clone(), forced_snapshot(2)],
                true,
            ),
            ("only one has most of its snapshots", vec![snapshot.clone(), forced_snapshot(1)], false),
            ("few voters of a snapshot run a cluster", vec![snapshot.clone(), running(other_cluster.clone(), 1)], true),
            (
                "those have lost their leader",
                vec![snapshot, SideClaim { has_leader: false, ..running(other_cluster.clone(), 1) }],
                true,
            ),
            ("a journal has its pedigree", vec![files(&[]), running(other_cluster, 1)], false),
        ];
        for (name, claims, are_rivals) in cases {
            let sides = SideClaims((0..).map(Slot).zip(claims.clone()).collect());
            let (first, last) = (&claims[0], &claims[claims.len() - 1]);
            assert_eq!([sides.are_rivals(first, last), sides.are_rivals(last, first)], [are_rivals; 2], "{name}");
        }
    }
}
