//! Which copies count when a cluster is founded with kept data.
//!
//! 1. The newest [`Offer`] of a cluster names its voters and in-sync sets. If a majority of these voters has made
//!    offers, there can't be a newer state: every decision had reached one of them, and a node that ends decides
//!    nothing more.
//! 2. A partition continues with the copies that were in sync by that offer, because they have every acknowledged
//!    write. Those with the longest history are equal. The others are filled again, and take over if these fail
//!    meanwhile.
//! 3. Without such a copy, the partition continues with the best other one and may lack writes. Without any copy it is
//!    lost.
//! 4. Without that majority, or if another cluster has run since, every partition may lack writes.
//!
//! Offers of other clusters and of earlier generations don't count. A clock can only make a plan uncertain.

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, KeyHash, Level, NodeId, PartitionId, Position, Slot, SlotSet};

use crate::keep::{Holders, KeptData, Offer, Report};

/// The plan for all partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// How keys are hashed.
    pub key_hash: KeyHash,
    /// The slots that continue with their kept copies, by partition; empty if there is none.
    pub in_sync: Vec<SlotSet>,
    /// By partition: the other slots whose copies have every acknowledged write. They are filled again, and serve as a
    /// reserve until then.
    pub complete: Vec<SlotSet>,
    /// Partitions that may lack acknowledged writes.
    pub lossy: Vec<PartitionId>,
    /// Partitions without a copy, except those that had none before the stop.
    pub lost: Vec<PartitionId>,
    /// Slots of the former cluster whose kept data is missing or can't be used.
    pub missing: SlotSet,
    /// Whether no newer decision or acknowledgement can exist.
    pub is_certain: bool,
}

/// The cluster whose files count, and its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The plan.
    pub plan: Plan,
    /// The cluster.
    pub cluster: ClusterId,
    /// The level at which the cluster continues.
    pub level: Level,
    /// The Unix time of the cluster's newest file; 0 if it is unknown.
    pub unix_ms: u64,
    /// The configured slots that didn't belong to the cluster.
    pub outside: SlotSet,
    /// Whether another cluster may have acknowledged writes after this one had stopped.
    pub is_superseded: bool,
    /// The slots with files of other clusters.
    pub others: SlotSet,
}

/// The offers of all processes.
type Offers<'a> = BTreeMap<NodeId, &'a Offer>;

impl Choice {
    /// Chooses the cluster whose kept files count, and plans its founding. The files of the slots `given_up` are
    /// ignored. `None` if no other node has a file.
    #[must_use]
    pub fn of(reports: &BTreeMap<NodeId, Report>, given_up: SlotSet) -> Option<Self> {
        let mut clusters: BTreeMap<ClusterId, Offers<'_>> = BTreeMap::new();
        let mut unusable = SlotSet::EMPTY;
        for (node, report) in reports.iter().filter(|(node, _)| !given_up.contains(node.slot)) {
            match &report.data {
                KeptData::Nothing => {}
                KeptData::Unusable => _ = unusable.insert(node.slot),
                KeptData::Offer(offer) => _ = clusters.entry(offer.cluster).or_default().insert(*node, offer),
            }
        }
        let is_used = |cluster: &ClusterId| reports.values().any(|report| report.superseded.contains(cluster));
        let mut choices = Vec::new();
        let mut complete_clusters = 0;
        for (cluster, offers) in &clusters {
            let mut choice = Self::of_cluster(*cluster, offers, reports);
            if choice.plan.is_certain && !is_used(cluster) {
                complete_clusters += 1;
            }
            choice.is_superseded = forbids(Rule::LaterClustersSupersede, choice.is_superseded || is_used(cluster));
            choice.plan.is_certain &= !choice.is_superseded;
            choice.others = clusters.values().flat_map(Offers::keys).map(|node| node.slot).collect();
            choice.others = choice.others.difference(offers.keys().map(|node| node.slot).collect());
            choices.push(choice);
        }
        // If several clusters are complete, only an operator can choose.
        let is_ambiguous = complete_clusters > 1;
        let rank = |Self { plan, unix_ms, .. }: &Self| {
            (plan.is_certain, plan.lost.is_empty(), *unix_ms, std::cmp::Reverse(plan.missing.len()))
        };
        let Some(mut best) = choices.into_iter().max_by_key(rank) else {
            let plan = Plan { missing: unusable, ..Plan::default() };
            return (!unusable.is_empty()).then(|| Self { plan, ..Self::default() });
        };
        best.plan.is_certain &= !is_ambiguous;
        if forbids(Rule::UncertainPlansAreLossy, !best.plan.is_certain) {
            let continued = (0..).zip(&best.plan.in_sync).filter(|(_, slots)| !slots.is_empty());
            best.plan.lossy = continued.map(|(number, _)| PartitionId(number)).collect();
        }
        Some(best)
    }

    /// The choice that continues `cluster`, whose nodes have made `offers`. The `reports` of all nodes show whether
    /// another cluster stopped later.
    fn of_cluster(cluster: ClusterId, offers: &Offers<'_>, reports: &BTreeMap<NodeId, Report>) -> Self {
        let own = || offers.keys().filter_map(|node| reports.get(node));
        let unix_ms = own().map(|report| report.unix_ms).max().unwrap_or_default();
        let is_later =
            |report: &Report| report.unix_ms > unix_ms && report.offer().is_some_and(|offer| offer.cluster != cluster);
        Self {
            plan: Plan::of_cluster(offers),
            cluster,
            level: own().map(|report| report.level).max().unwrap_or_default(),
            unix_ms,
            outside: offers.values().max_by_key(|offer| offer.age()).map_or(SlotSet::EMPTY, |offer| offer.outside()),
            is_superseded: unix_ms > 0 && reports.values().any(is_later),
            others: SlotSet::EMPTY,
        }
    }
}

impl Plan {
    /// The plan for what processes without a cluster have kept; `None` if none of them has kept anything.
    #[must_use]
    pub fn of(kept: &BTreeMap<NodeId, KeptData>) -> Option<Self> {
        let reports = kept.iter().map(|(node, data)| (*node, Report::from(data.clone()))).collect();
        Choice::of(&reports, SlotSet::EMPTY).map(|choice| choice.plan)
    }

    /// The number of complete partitions.
    #[must_use]
    pub fn clean(&self) -> u32 {
        (self.in_sync.len() - self.lossy.len() - self.without_copy().count()) as u32
    }

    /// All partitions without a copy, also those that had none before the stop.
    pub fn without_copy(&self) -> impl Iterator<Item = PartitionId> {
        (0..).zip(&self.in_sync).filter(|(_, slots)| slots.is_empty()).map(|(number, _)| PartitionId(number))
    }

    /// Whether no acknowledged write can be missing.
    #[must_use]
    pub fn costs_nothing(&self) -> bool {
        self.is_certain && self.lossy.is_empty() && self.lost.is_empty()
    }

    fn of_cluster(offers: &Offers<'_>) -> Self {
        let by_age = |offer: &&&Offer| (offer.age(), offer.life);
        let newest = if is_enforced(Rule::NewestKeptStateCounts) {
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
            // The file of an earlier process isn't missing: it may have the only copy of a partition.
            missing: known.map(|life| life.slot).filter(|slot| !current.contains_key(slot)).collect(),
            is_certain: requires(Rule::KeptDataNeedsMajority, newest.members.is_quorum(is_there)),
            ..Self::default()
        };
        for (index, holders) in newest.holders.iter().enumerate() {
            let copy = |slot: Slot| {
                let (now, offer) = current.get(&slot).filter(|(_, offer)| registered.contains(&offer.life))?;
                Some((offer.copies.get(index).copied().flatten()?, *now))
            };
            // A process that had ended and was replaced before the stop may have left the only copy.
            let any = || {
                let held = |(now, offer): &(Slot, &Offer)| {
                    let was_in_sync = offer.holders.get(index)?.in_sync.contains(offer.life.slot);
                    Some((was_in_sync, offer.copies.get(index).copied().flatten()?, *now))
                };
                current.values().filter_map(held).max().map(|(_, _, slot)| slot)
            };
            plan.add(PartitionId(index as u16), *holders, copy, any);
        }
        plan
    }

    /// Adds one partition. `copy` returns the last effect in the copy of a former slot, and that node's present slot.
    /// `any` returns the slot with the best copy in any file.
    fn add(
        &mut self,
        partition: PartitionId,
        holders: Holders,
        copy: impl Fn(Slot) -> Option<(Position, Slot)>,
        any: impl Fn() -> Option<Slot>,
    ) {
        let Holders { in_sync, learners, counting } = holders;
        let copies = |slots: SlotSet| slots.iter().filter_map(&copy).collect::<Vec<_>>();
        let whole = copies(in_sync);
        let longest = whole.iter().map(|(last, _)| *last).max();
        let is_equal = |last: Position| requires(Rule::LongestKeptCopyCounts, Some(last) == longest);
        let mut continuing: SlotSet = whole.iter().filter(|(last, _)| is_equal(*last)).map(|(_, slot)| *slot).collect();
        let complete = whole.iter().map(|(_, slot)| *slot).collect::<SlotSet>().difference(continuing);
        if continuing.is_empty() {
            let best = |slots: SlotSet| copies(slots).into_iter().max().map(|(_, slot)| slot);
            match best(counting).or_else(|| best(learners)).or_else(any) {
                Some(slot) => {
                    continuing.insert(slot);
                    self.lossy.push(partition);
                }
                // Partitions that were lost before don't count as a new loss.
                None if in_sync.union(learners).union(counting).is_empty() => {}
                None => self.lost.push(partition),
            }
        }
        self.in_sync.push(continuing);
        self.complete.push(complete);
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Epoch, Generation, Incarnation, LogIndex, Seq, Term};

    use super::*;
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
        let data = |offer: Offer| (now(offer.life.slot.0), KeptData::Offer(Box::new(offer)));
        Plan::of(&offers.into_iter().map(data).collect()).expect("something was kept")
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
    fn a_partition_that_was_lost_before_is_not_clean() {
        let lost = |slot| {
            let mut offer = offer(slot, 9, [None, Some(8)]);
            offer.holders[0] = Holders::default();
            offer
        };
        let found = plan(vec![lost(0), lost(1), lost(2)]);
        assert!(found.costs_nothing(), "no operator can save it");
        assert_eq!((found.clean(), found.without_copy().collect::<Vec<_>>()), (1, vec![PartitionId(0)]));
        let replaced = Offer { life: now(0), ..offer(0, 3, [Some(4), None]) };
        let found = plan(vec![replaced, lost(1), lost(2)]);
        assert_eq!((found.in_sync[0], found.lossy), (set(&[0]), vec![PartitionId(0)]), "an earlier process has a copy");
    }

    #[test]
    fn files_are_not_complete_if_another_cluster_has_run_since() {
        let report = |offer, unix_ms| Report { unix_ms, ..KeptData::Offer(Box::new(offer)).into() };
        let choice = |third: Report, given_up: &[u8]| {
            let both = [0, 1].map(|slot| (now(slot), report(offer(slot, 9, [Some(4), Some(8)]), 1000)));
            Choice::of(&both.into_iter().chain([(now(2), third)]).collect(), set(given_up)).expect("there are files")
        };
        let other = Offer { cluster: ClusterId(8), ..offer(2, 3, [None, Some(9)]) };
        assert!(choice(report(other.clone(), 999), &[]).plan.costs_nothing(), "that file is older");
        for third in [report(other, 1001), Report { superseded: vec![ClusterId(7)], ..Report::default() }] {
            for given_up in [&[][..], &[2]] {
                let found = choice(third.clone(), given_up);
                assert!(found.is_superseded && !found.plan.costs_nothing(), "{found:?}");
                assert_eq!((found.plan.clean(), found.plan.lossy.len()), (0, 2));
            }
        }
    }

    #[test]
    fn an_unusable_file_is_reported_and_no_file_is_not() {
        let kept = |data: KeptData| BTreeMap::from([(now(0), KeptData::Nothing), (now(1), data)]);
        assert_eq!(Plan::of(&kept(KeptData::Nothing)), None);
        let unusable = Plan::of(&kept(KeptData::Unusable)).expect("operators have to know");
        assert_eq!((unusable.missing, unusable.costs_nothing(), &unusable.in_sync[..]), (set(&[1]), false, &[][..]));
    }
}
