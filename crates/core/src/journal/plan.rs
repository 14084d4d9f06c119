//! Which copies a cluster is founded with if some founders have a journal.
//!
//! 1. If the kept files have every acknowledged write, [their plan](Choice) counts, as without a journal.
//! 2. Otherwise each partition continues with its best copy in any file of the last cluster's descent. That copy has all
//!    that any other one has, so it is complete up to the last mark of any of them.
//! 3. If a majority of the last voters has its journal, the newest mark is from the end of the run: the cluster can't have gone
//!    on without one of them.
//! 4. The cluster goes on by itself if that is so, and each partition was marked at most [`LOST_MS_MAX`] before.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Generation, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::briefing::RecordedState;
use super::report::{HeldCopy, Holdings, JournalReport, Moment};
use crate::control::Origin;
use crate::keep::{Choice, Holders, KeptData, Plan, Report};

/// How long before the newest mark a partition's last one may be. Each node syncs a mark every second, at a time of its own.
pub const LOST_MS_MAX: u64 = 3000;
/// How far versions leap. Writes that are lost have had higher ones than any in the files, and a clock may be set back.
pub(super) const VERSION_LEAP_MICROS: u64 = 60_000_000;

/// What a cluster would be founded with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The copies.
    pub choice: Choice,
    /// For the cluster's log; `None` if no journal has a part in it.
    pub origin: Option<Origin>,
    /// What is lost; `None` if the kept files alone count.
    pub cost: Option<Cost>,
}

/// What a founding from journals loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The partitions with a copy that lacks more than the last seconds.
    pub stale: Vec<PartitionId>,
    /// The time of day up to which these are complete; `None` if that isn't known of all.
    pub stale_until_ms: Option<u64>,
    /// The same for the others.
    pub fresh_until_ms: Option<u64>,
}

impl Outcome {
    /// Whether an operator has to agree to it.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        let plan = &self.choice.plan;
        match &self.cost {
            Some(cost) => !(plan.is_certain && plan.lost.is_empty() && cost.stale.is_empty()),
            None => !plan.costs_nothing(),
        }
    }
}

/// The outcome of these reports, without the files of the slots `given_up`; `None` if no other node has a file.
#[must_use]
pub fn choose(
    reports: &BTreeMap<NodeId, Report>,
    journals: &BTreeMap<NodeId, JournalReport>,
    given_up: SlotSet,
) -> Option<Outcome> {
    let kept = Choice::of(reports, given_up);
    let counts = |node: &NodeId| !given_up.contains(node.slot);
    let journals: BTreeMap<_, _> = journals.iter().filter(|(node, _)| counts(node)).collect();
    if journals.values().all(|journal| journal.holdings.is_none()) {
        return kept.map(|choice| Outcome { choice, origin: None, cost: None });
    }
    let holdings = |(node, report): (&NodeId, &Report)| {
        let of_journal = journals.get(node).and_then(|journal| journal.holdings.clone());
        Some((node.slot, of_journal.or_else(|| Holdings::of_kept(report))?))
    };
    let reports = reports.iter().filter(|(node, _)| counts(node));
    let files = Files {
        holdings: reports.clone().filter_map(holdings).collect(),
        lives: journals.values().flat_map(|journal| journal.lives.iter().copied()).collect(),
        stopped: reports.clone().filter_map(|(_, report)| Some(report.offer()?.life)).collect(),
    };
    let stopped = reports.filter_map(|(_, report)| Some(report).filter(|it| it.data != KeptData::Nothing)?.offer());
    let stopped = stopped.filter(|offer| kept.as_ref().is_some_and(|kept| kept.cluster == offer.cluster));
    let generation = stopped.map(|offer| offer.generation).max();
    match kept.filter(|kept| kept.plan.costs_nothing() && !files.know_more_than(kept, generation)) {
        Some(choice) => {
            let origin = Some(files.descent(choice.cluster).origin(&files)).filter(|_| choice.level >= Level::FOURTH);
            Some(Outcome { choice, origin, cost: None })
        }
        None => files.best_outcome(),
    }
}

/// What all founders have.
struct Files {
    holdings: BTreeMap<Slot, Holdings>,
    /// The ended processes whose journals show when they ended.
    lives: BTreeSet<NodeId>,
    /// The ended processes that have written a kept file.
    stopped: BTreeSet<NodeId>,
}

/// The files of a cluster, and of those that it was founded from.
struct Descent<'a> {
    /// The earliest first.
    clusters: Vec<ClusterId>,
    holdings: BTreeMap<Slot, &'a Holdings>,
}

impl Files {
    fn descent(&self, cluster: ClusterId) -> Descent<'_> {
        let own = || self.holdings.values().filter(|it| it.cluster() == cluster);
        let mut clusters =
            own().map(|it| &it.state.origin.ancestors).max_by_key(|it| it.len()).cloned().unwrap_or_default();
        clusters.push(cluster);
        let partitions = own().map(|it| it.copies.len()).max();
        let belongs = |it: &Holdings| clusters.contains(&it.cluster()) && Some(it.copies.len()) == partitions;
        let holdings = self.holdings.iter().filter(|(_, it)| belongs(it)).map(|(slot, it)| (*slot, it)).collect();
        Descent { clusters, holdings }
    }

    /// Whether a journal has what the `kept` files of this `generation` lack: a later run, or a partition that was lost.
    fn know_more_than(&self, kept: &Choice, generation: Option<Generation>) -> bool {
        let descent = self.descent(kept.cluster);
        let is_later = |it: &Holdings| {
            it.state.origin.ancestors.contains(&kept.cluster)
                || it.cluster() == kept.cluster && Some(it.state.offer.generation) > generation
                || !descent.clusters.contains(&it.cluster()) && it.unix_ms > kept.unix_ms
        };
        self.holdings.values().any(is_later)
            || kept.plan.without_copy().any(|partition| descent.copies(partition).next().is_some())
    }

    fn best_outcome(&self) -> Option<Outcome> {
        let is_last =
            |cluster: &ClusterId| self.holdings.values().all(|it| !it.state.origin.ancestors.contains(cluster));
        let clusters: BTreeSet<ClusterId> = self.holdings.values().map(Holdings::cluster).filter(is_last).collect();
        let mut outcomes: Vec<Outcome> = clusters.into_iter().filter_map(|it| self.descent(it).outcome(self)).collect();
        outcomes.sort_by_key(|Outcome { choice, .. }| (choice.plan.is_certain, choice.unix_ms));
        let mut best = outcomes.pop()?;
        let rivals = |Outcome { choice, .. }: &Outcome| choice.plan.is_certain || choice.unix_ms > best.choice.unix_ms;
        best.choice.is_superseded |= outcomes.iter().any(rivals);
        best.choice.plan.is_certain &= !best.choice.is_superseded;
        Some(best)
    }
}

impl Descent<'_> {
    fn depth(&self, cluster: ClusterId) -> Option<usize> {
        self.clusters.iter().position(|known| *known == cluster)
    }

    fn copies(&self, partition: PartitionId) -> impl Iterator<Item = (Slot, HeldCopy)> {
        let copies =
            self.holdings.iter().filter_map(move |(slot, it)| Some((*slot, (*it.copies.get(partition.index())?)?)));
        copies.filter(|(_, copy)| self.depth(copy.cluster).is_some())
    }

    fn last_state(&self) -> Option<&RecordedState> {
        self.holdings.values().map(|it| &it.state).max_by_key(|it| (self.depth(it.offer.cluster), it.offer.age()))
    }

    /// The last time that the files know, by the cluster's clock.
    fn clock_ms(&self) -> u64 {
        let known = |it: &&Holdings| it.state.origin.clock_ms.max(it.newest.unwrap_or_default().clock_ms);
        self.holdings.values().map(known).max().unwrap_or_default()
    }

    /// Whether that is when the last cluster ended.
    fn is_end_witnessed(&self, files: &Files) -> bool {
        self.last_state().is_some_and(|last| last.offer.members.is_quorum(|voter| files.lives.contains(&voter)))
    }

    /// The nodes of the last cluster without files.
    fn missing(&self) -> SlotSet {
        let known = self.last_state().into_iter().flat_map(|RecordedState { offer, .. }| {
            offer.registered.iter().flatten().chain(&offer.members.voters).map(|life| life.slot)
        });
        known.collect::<SlotSet>().difference(self.holdings.values().map(|it| it.state.offer.life.slot).collect())
    }

    fn last_loss(&self) -> Option<(ClusterId, LogIndex)> {
        let losses = self.holdings.values().filter_map(|it| it.state.last_loss());
        losses.max_by_key(|(cluster, index)| (self.depth(*cluster), *index))
    }

    /// Whether only kept files know how the last cluster ended. They record no losses.
    fn is_end_unrecorded(&self, files: &Files) -> bool {
        !self.is_end_witnessed(files) && self.last_state().is_some_and(|last| files.stopped.contains(&last.offer.life))
    }

    /// The last cluster's last generation, if only kept files know it. It may have begun with a loss.
    fn unrecorded_generation(&self) -> Option<Generation> {
        let last = &self.last_state()?.offer;
        let has_recorded =
            |it: &&Holdings| it.newest.is_some() && it.cluster() == last.cluster && it.recorded.0 == last.generation;
        (last.generation != Generation::ZERO && !self.holdings.values().any(has_recorded)).then_some(last.generation)
    }

    /// Whether a loss may have been accepted after these files were written.
    fn may_predate_loss(&self, holdings: &Holdings, files: &Files) -> bool {
        // After a forced recovery, the dead nodes' logs may be longer than the survivors'. So a founder compares
        // generations first, and log indexes only within one generation.
        let knows_later_loss =
            |it: &&Holdings| it.cluster() == holdings.cluster() && it.state.certain_loss > holdings.recorded;
        let (generation, recorded) = holdings.recorded;
        if self.holdings.values().any(knows_later_loss)
            || self.is_end_unrecorded(files) && !files.stopped.contains(&holdings.state.offer.life)
            || self.unrecorded_generation().is_some_and(|last| last > generation)
        {
            return true;
        }
        // The loss may be no more than a snapshot, which a node that has run to the end needn't have recorded yet.
        let is_old = holdings.newest.is_none_or(|own| self.clock_ms().saturating_sub(own.clock_ms) > LOST_MS_MAX);
        self.last_loss().is_some_and(|(cluster, index)| {
            match self.depth(cluster).cmp(&self.depth(holdings.cluster())) {
                Ordering::Less => false,
                Ordering::Equal => is_old && index > recorded,
                Ordering::Greater => true,
            }
        })
    }

    /// The origin of a cluster that goes on from here without a loss.
    fn origin(&self, files: &Files) -> Origin {
        let origins = || self.holdings.values().map(|it| &it.state.origin);
        // Kept files may have writes from long after the last mark. If a power cut takes them, no earlier mark is recent.
        let may_have_run_on = forbids(Rule::UnwitnessedTimeCounts, !self.is_end_witnessed(files));
        Origin {
            ancestors: self.clusters[self.clusters.len().saturating_sub(Origin::ANCESTORS_MAX)..].to_vec(),
            taken: self.holdings.keys().copied().collect(),
            doubtful: self
                .holdings
                .iter()
                .filter(|(_, it)| self.may_predate_loss(it, files))
                .map(|(slot, _)| *slot)
                .collect(),
            // A recovery forgets the nodes that it goes without, so they don't count as missing.
            lacks_files: !self.missing().is_empty() || self.unrecorded_generation().is_some(),
            last_loss: self.last_loss(),
            clock_ms: self.clock_ms().saturating_add(if may_have_run_on { LOST_MS_MAX + 1 } else { 0 }),
            version_floor: origins().map(|it| it.version_floor).max().unwrap_or_default(),
            ..Origin::default()
        }
    }

    fn outcome(&self, files: &Files) -> Option<Outcome> {
        let state = self.last_state()?;
        let offer = &state.offer;
        let mut plan = Plan {
            key_hash: offer.key_hash,
            missing: self.missing(),
            is_certain: requires(Rule::JournalsNeedMajority, self.is_end_witnessed(files)),
            ..Plan::default()
        };
        let marks: Vec<_> =
            (0..).zip(&offer.holders).filter_map(|(it, holders)| self.add(&mut plan, it, *holders)).collect();
        let newest_ms = self.clock_ms();
        let is_recent = |mark: Moment| {
            requires(Rule::StaleImagesNeedOperator, newest_ms.saturating_sub(mark.clock_ms) <= LOST_MS_MAX)
        };
        let (fresh, stale): (Vec<_>, Vec<_>) = marks.iter().copied().partition(|(_, mark)| mark.is_some_and(is_recent));
        // A time from before the last start must allow for what that start has lost, also in partitions with later marks.
        let until_ms = |mark: Moment| match &state.origin {
            last if forbids(Rule::EarlierLossesCount, last.may_lack_writes && mark.clock_ms <= last.clock_ms) => {
                last.complete_until_ms.min(Some(mark.unix_ms))
            }
            _ => Some(mark.unix_ms),
        };
        let until = |marks: &[(PartitionId, Option<Moment>)]| marks.iter().map(|(_, mark)| until_ms((*mark)?)).min()?;
        let mut origin = self.origin(files);
        origin.may_lack_writes = true;
        origin.complete_until_ms = until(&marks).filter(|_| plan.without_copy().next().is_none());
        if is_enforced(Rule::VersionsLeapAfterLoss) {
            let highest = self.holdings.values().map(|it| it.version_max).fold(origin.version_floor, Version::max);
            origin.version_floor = Version(highest.0.saturating_add(VERSION_LEAP_MICROS));
        }
        let cost = Cost {
            stale_until_ms: until(&stale),
            fresh_until_ms: until(&fresh),
            stale: stale.iter().map(|it| it.0).collect(),
        };
        let choice = Choice {
            plan,
            cluster: offer.cluster,
            level: state.level,
            unix_ms: self.holdings.values().map(|it| it.unix_ms).max().unwrap_or_default(),
            outside: offer.outside(),
            is_superseded: self.holdings.values().any(|it| it.knows_later_run && it.cluster() == offer.cluster),
            others: files.holdings.keys().copied().collect::<SlotSet>().difference(origin.taken),
        };
        Some(Outcome { origin: Some(origin).filter(|_| choice.level >= Level::FOURTH), choice, cost: Some(cost) })
    }

    /// Adds the next partition to `plan`. Returns its last mark, if it has a copy.
    fn add(&self, plan: &mut Plan, number: u16, holders: Holders) -> Option<(PartitionId, Option<Moment>)> {
        let partition = PartitionId(number);
        let rank = |copy: &HeldCopy| copy.rank(self.depth(copy.cluster));
        let best = self.copies(partition).max_by_key(|(_, copy)| rank(copy));
        let is_equal = |slot: Slot, copy: &HeldCopy| {
            best.is_some_and(|(of, best)| {
                of == slot || best.is_whole && requires(Rule::LongestImageCounts, rank(copy) == rank(&best))
            })
        };
        plan.in_sync
            .push(self.copies(partition).filter(|(slot, copy)| is_equal(*slot, copy)).map(|(slot, _)| slot).collect());
        plan.complete.push(SlotSet::EMPTY);
        match best {
            Some(_) => plan.lossy.push(partition),
            // Partitions that were lost before don't count as a new loss.
            None if holders == Holders::default() => {}
            None => plan.lost.push(partition),
        }
        best.map(|_| (partition, self.copies(partition).filter_map(|(_, copy)| copy.mark).max()))
    }
}
