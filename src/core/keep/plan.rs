//! Which copies count when a cluster is founded with kept data.
//!
//! 1. The newest [`Offer`] of a cluster names its voters and in-sync sets. If a majority of these voters has made
//!    offers, there can't be a newer state: every decision had reached one of them, and a node that ends decides
//!    nothing more.
//! 2. A partition continues with the copies that were in sync by that offer, because they have every acknowledged
//!    write. Those with the longest history are equal. The others are filled again, and take over if these fail
//!    meanwhile.
//! 3. Without such a copy, the partition continues with an incomplete one and may lack writes. Without any copy it is
//!    lost.
//!
//! Offers of other clusters and of earlier generations don't count.

use std::collections::{BTreeMap, BTreeSet};

use super::{Holders, Offer, Word};
use crate::base::rule::{Rule, holds, requires};
use crate::base::{ClusterId, KeyHash, NodeId, PartitionId, Position, Slot, SlotSet};

/// The plan for all partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// How keys are hashed.
    pub key_hash: KeyHash,
    /// The slots that continue with their kept copies, by partition; empty if there is none.
    pub in_sync: Vec<SlotSet>,
    /// The other slots whose copies have every acknowledged write, by partition. They are filled again, and count until then.
    pub complete: Vec<SlotSet>,
    /// Partitions that may lack acknowledged writes.
    pub lossy: Vec<PartitionId>,
    /// Partitions without a copy.
    pub lost: Vec<PartitionId>,
    /// Slots of the former cluster whose kept data is missing or can't be used.
    pub missing: SlotSet,
    /// Whether no newer decision or acknowledgement can exist.
    pub is_certain: bool,
}

/// The offers of all processes.
type Offers<'a> = BTreeMap<NodeId, &'a Offer>;

impl Plan {
    /// The plan for these reports of processes without a cluster; `None` if none of them has kept anything.
    #[must_use]
    pub fn of(words: &BTreeMap<NodeId, Word>) -> Option<Self> {
        let mut clusters: BTreeMap<ClusterId, Offers<'_>> = BTreeMap::new();
        let mut unusable = SlotSet::EMPTY;
        for (node, word) in words {
            match word {
                Word::Nothing => {}
                Word::Unusable => _ = unusable.insert(node.slot),
                Word::Offer(offer) => _ = clusters.entry(offer.cluster).or_default().insert(*node, offer),
            }
        }
        let plans: Vec<Self> = clusters.values().map(|offers| Self::of_cluster(offers)).collect();
        let certain = plans.iter().filter(|plan| plan.is_certain).count();
        // If several clusters are complete, only an operator can choose.
        let best = plans.into_iter().max_by_key(|plan| (plan.is_certain, std::cmp::Reverse(plan.missing.len())));
        match best {
            None if unusable.is_empty() => None,
            None => Some(Self { missing: unusable, ..Self::default() }),
            Some(plan) => Some(Self { is_certain: certain == 1, ..plan }),
        }
    }

    /// The number of complete partitions.
    #[must_use]
    pub fn clean(&self) -> u32 {
        (self.in_sync.len() - self.lossy.len() - self.lost.len()) as u32
    }

    /// Whether no acknowledged write can be missing.
    #[must_use]
    pub fn costs_nothing(&self) -> bool {
        self.is_certain && self.lossy.is_empty() && self.lost.is_empty()
    }

    fn of_cluster(offers: &Offers<'_>) -> Self {
        let by_age = |offer: &&&Offer| (offer.age(), offer.life);
        let newest = if holds(Rule::NewestKeptStateCounts) {
            offers.values().max_by_key(by_age)
        } else {
            offers.values().min_by_key(by_age)
        };
        let Some(newest) = newest else { return Self::default() };
        // Maps each node's former slot to its present slot and its offer.
        let current: BTreeMap<Slot, (Slot, &Offer)> = offers
            .iter()
            .filter(|(_, offer)| offer.generation == newest.generation)
            .map(|(now, offer)| (offer.life.slot, (now.slot, *offer)))
            .collect();
        let is_there = |life: NodeId| current.get(&life.slot).is_some_and(|(_, offer)| offer.life == life);
        let registered: BTreeSet<NodeId> = newest.registered.iter().flatten().copied().collect();
        let known = registered.union(&newest.members.voters).copied();
        let mut plan = Self {
            key_hash: newest.key_hash,
            missing: known.filter(|life| !is_there(*life)).map(|life| life.slot).collect(),
            is_certain: requires(Rule::KeptDataNeedsMajority, newest.members.is_quorum(is_there)),
            ..Self::default()
        };
        for (index, holders) in newest.holders.iter().enumerate() {
            let copy = |slot: Slot| {
                let (now, offer) = current.get(&slot).filter(|(_, offer)| registered.contains(&offer.life))?;
                Some((offer.copies.get(index).copied().flatten()?, *now))
            };
            plan.add(PartitionId(index as u16), *holders, copy);
        }
        plan
    }

    /// Adds one partition. `copy` returns the last effect in the copy of a former slot, and that node's present slot.
    fn add(&mut self, partition: PartitionId, holders: Holders, copy: impl Fn(Slot) -> Option<(Position, Slot)>) {
        let Holders { in_sync, learners, counting } = holders;
        let copies = |slots: SlotSet| slots.iter().filter_map(&copy).collect::<Vec<_>>();
        let whole = copies(in_sync);
        let longest = whole.iter().map(|(last, _)| *last).max();
        let is_equal = |last: Position| requires(Rule::LongestKeptCopyCounts, Some(last) == longest);
        let mut go_on: SlotSet = whole.iter().filter(|(last, _)| is_equal(*last)).map(|(_, slot)| *slot).collect();
        let complete = whole.iter().map(|(_, slot)| *slot).collect::<SlotSet>().difference(go_on);
        // Partitions that were lost before don't count as a new loss.
        if go_on.is_empty() && !in_sync.union(learners).union(counting).is_empty() {
            let best = |slots: SlotSet| copies(slots).into_iter().max().map(|(_, slot)| slot);
            match best(counting).or_else(|| best(learners)) {
                Some(slot) => {
                    go_on.insert(slot);
                    self.lossy.push(partition);
                }
                None => self.lost.push(partition),
            }
        }
        self.in_sync.push(go_on);
        self.complete.push(complete);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Epoch, Generation, Incarnation, LogIndex, Seq, Term};
    use crate::raft::Membership;

    fn set(slots: &[u8]) -> SlotSet {
        slots.iter().copied().map(Slot).collect()
    }

    fn life(slot: u8) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(u128::from(slot) + 1))
    }

    fn now(slot: u8) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(100))
    }

    /// The offer of `slot`, one of three, whose log ends at `index`. Of two partitions, the first is in sync on the
    /// first two nodes, the second on the last two.
    fn offer(slot: u8, index: u64, copies: [Option<u64>; 2]) -> Offer {
        let holders = |slots: &[u8]| Holders { in_sync: set(slots), ..Holders::default() };
        Offer {
            life: life(slot),
            cluster: ClusterId(7),
            term: Term(3),
            index: LogIndex(index),
            members: Membership::of_voters((0..3).map(life).collect()),
            registered: (0..3).map(|slot| Some(life(slot))).collect(),
            holders: vec![holders(&[0, 1]), holders(&[1, 2])],
            copies: copies.map(|last| last.map(|seq| Position::new(Epoch(5), Seq(seq)))).to_vec(),
            key_hash: KeyHash::Crc16,
            ..Offer::default()
        }
    }

    fn plan(offers: Vec<Offer>) -> Plan {
        let word = |offer: Offer| (now(offer.life.slot.0), Word::Offer(Box::new(offer)));
        Plan::of(&offers.into_iter().map(word).collect()).expect("something was kept")
    }

    #[test]
    fn in_sync_copies_with_the_longest_history_continue() {
        let found =
            plan(vec![offer(0, 9, [Some(4), None]), offer(1, 9, [Some(4), Some(8)]), offer(2, 9, [None, Some(7)])]);
        assert!(found.costs_nothing());
        assert_eq!((found.in_sync, found.missing), (vec![set(&[0, 1]), set(&[1])], SlotSet::EMPTY));
        assert_eq!(found.complete, [SlotSet::EMPTY, set(&[2])], "it lacks only writes that no client was told of");
        assert_eq!(found.key_hash, KeyHash::Crc16, "keys stay where they are");
    }

    #[test]
    fn one_of_three_may_be_missing_and_two_may_not() {
        let (first, second) = (offer(0, 9, [Some(4), None]), offer(1, 9, [Some(4), Some(8)]));
        let without_one = plan(vec![first.clone(), second]);
        assert!(without_one.costs_nothing());
        assert_eq!(without_one.missing, set(&[2]));
        let alone = plan(vec![first]);
        assert!(!alone.is_certain && !alone.costs_nothing(), "the others may have made later decisions");
        assert_eq!((alone.lost, alone.missing), (vec![PartitionId(1)], set(&[1, 2])));
    }

    #[test]
    fn the_newest_log_says_which_copies_were_in_sync() {
        let mut newer = offer(0, 12, [Some(9), None]);
        newer.holders[0].in_sync = set(&[0]);
        // The first node continued alone after the second one had ended.
        let found = plan(vec![newer, offer(1, 9, [Some(99), Some(8)]), offer(2, 9, [None, Some(8)])]);
        assert!(found.costs_nothing());
        assert_eq!(found.in_sync, [set(&[0]), set(&[1, 2])]);
    }

    #[test]
    fn incomplete_and_missing_copies_are_named() {
        let mut first = offer(0, 9, [None, Some(3)]);
        (first.holders[0].in_sync, first.holders[1].in_sync) = (set(&[2]), set(&[2]));
        first.holders[1].learners = set(&[0, 1]);
        first.holders[1].counting = set(&[1]);
        let second =
            Offer { life: life(1), copies: vec![None, Some(Position::new(Epoch(5), Seq(2)))], ..first.clone() };
        let found = plan(vec![first, second]);
        assert_eq!((&found.lost[..], &found.lossy[..]), (&[PartitionId(0)][..], &[PartitionId(1)][..]));
        assert_eq!(found.in_sync, [SlotSet::EMPTY, set(&[1])], "the counting learner has the newest writes");
        assert!(found.is_certain && !found.costs_nothing());
    }

    #[test]
    fn offers_of_other_clusters_and_earlier_generations_do_not_count() {
        let offers = |first: Offer| plan(vec![first, offer(1, 9, [Some(4), Some(8)]), offer(2, 9, [None, Some(8)])]);
        let stale = Offer { cluster: ClusterId(6), index: LogIndex(99), ..offer(0, 9, [Some(9), None]) };
        let found = offers(stale);
        assert!(found.costs_nothing());
        assert_eq!((&found.in_sync[..], found.missing), (&[set(&[1]), set(&[1, 2])][..], set(&[0])));
        let before = |slot| Offer { generation: Generation::ZERO, index: LogIndex(99), ..offer(slot, 9, [Some(9); 2]) };
        let after = Offer { generation: Generation(1 << 20), ..offer(0, 1, [Some(4), None]) };
        let found = plan(vec![after, before(1), before(2)]);
        assert!(!found.is_certain, "two of its voters may have continued in that generation");
        assert_eq!(found.missing, set(&[1, 2]));
    }

    #[test]
    fn an_operator_chooses_between_two_complete_clusters() {
        let alone = |slot: u8| Offer {
            cluster: ClusterId(u128::from(slot) + 1),
            members: Membership::of_voters([life(slot)].into()),
            registered: vec![Some(life(slot))],
            ..offer(slot, 9, [Some(4), Some(8)])
        };
        assert!(!plan(vec![alone(0), alone(1)]).is_certain);
        assert!(plan(vec![alone(0)]).is_certain);
    }

    #[test]
    fn an_unusable_file_is_reported_and_no_file_is_not() {
        let words = |word: Word| BTreeMap::from([(now(0), Word::Nothing), (now(1), word)]);
        assert_eq!(Plan::of(&words(Word::Nothing)), None);
        let unusable = Plan::of(&words(Word::Unusable)).expect("operators have to know");
        assert_eq!((unusable.missing, unusable.costs_nothing(), &unusable.in_sync[..]), (set(&[1]), false, &[][..]));
    }
}
