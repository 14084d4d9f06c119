//! Decides which nodes' journals and kept files a cluster is founded with. The first leader calls [`choose`].
//!
//! 1. If the kept files have every acknowledged write, and no journal knows more, [their plan](Choice) counts.
//! 2. Otherwise one lineage counts: a cluster that no other reported cluster was founded from, with its ancestors.
//!    Of related lineages the one with the higher run number counts. Among the rest, a lineage whose end is witnessed (4)
//!    beats the others, and then the one with the newest files.
//! 3. Each partition continues with its best copy in any file of that lineage. That copy has every write of the other
//!    copies, so it is complete up to the last checkpoint of any of them.
//! 4. The end of the last cluster is *witnessed* if a majority of its voters has journals that reach to their end. The
//!    cluster can't have run on without one of these voters, so the newest checkpoint is from the end of the run.
//!    A majority of nodes that hold promises shows the same.
//! 5. An operator must agree unless the end is witnessed, no other lineage may be later, no partition is newly lost,
//!    and each partition has a checkpoint from at most [`LOST_MS_MAX`] before the newest one.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Generation, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::briefing::{RecordedRun, RecordedState};
use super::report::{Holdings, JournalReport, LoadedCopy, Moment};
use crate::control::{Electorate, Origin, Promise};
use crate::keep::{Choice, Holders, Plan, Report};

/// How far a partition's last checkpoint may lie before the newest checkpoint of any node, without an operator being
/// asked. Each node syncs a checkpoint every second, but not at the same time as the others.
pub const LOST_MS_MAX: u64 = 3000;
/// How far versions leap after a founding from journals. Lost writes had higher versions than any in the files, and a
/// clock may have been set back.
pub(super) const VERSION_LEAP_MICROS: u64 = 60_000_000;

/// What a cluster would be founded with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The cluster whose files count, and the nodes whose copies continue.
    pub choice: Choice,
    /// What the new cluster's log records about its ancestors; `None` if no journal has a part in the founding, or
    /// below level 4.
    pub origin: Option<Origin>,
    /// What is lost; `None` if the kept files alone count.
    pub cost: Option<Cost>,
}

/// What the founders' promises and run numbers add to their reports. The default is for founders without any.
#[derive(Clone, Debug, Default)]
pub struct Witnesses {
    /// The electorate that is in force.
    pub electorate: Electorate,
    /// The founders that hold promises.
    pub holders: SlotSet,
    /// What each founder's journal has recorded about its last run.
    pub runs: BTreeMap<Slot, RecordedRun>,
}

/// What a founding from journals loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The partitions with a copy that lacks more than the last seconds.
    pub stale: Vec<PartitionId>,
    /// The time of day up to which the `stale` partitions are complete; `None` if that is unknown for any of them.
    pub stale_until_ms: Option<u64>,
    /// The time of day up to which the other partitions with a copy are complete, if that is known for all of them.
    pub fresh_until_ms: Option<u64>,
}

impl Outcome {
    /// Whether an operator has to agree before the cluster is founded this way.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        let plan = &self.choice.plan;
        match &self.cost {
            Some(cost) => !(plan.is_certain && plan.lost.is_empty() && cost.stale.is_empty()),
            None => !plan.costs_nothing(),
        }
    }
}

/// Chooses the files that a cluster is founded with, by the founders' reports about their kept files and journals. The
/// files of the slots `given_up` are ignored. `None` if no other node has a file.
#[must_use]
pub fn choose(
    reports: &BTreeMap<NodeId, Report>,
    journals: &BTreeMap<NodeId, JournalReport>,
    witnesses: &Witnesses,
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
    let files = FounderFiles {
        holdings: reports.clone().filter_map(holdings).collect(),
        lives: journals.values().flat_map(|journal| journal.lives.iter().copied()).collect(),
        stopped: reports.clone().filter_map(|(_, report)| Some(report.offer()?.life)).collect(),
        witnesses: witnesses.clone(),
    };
    let stopped = reports.filter_map(|(_, report)| report.offer());
    let stopped = stopped.filter(|offer| kept.as_ref().is_some_and(|kept| kept.cluster == offer.cluster));
    let generation = stopped.map(|offer| offer.generation).max();
    match kept.filter(|kept| kept.plan.costs_nothing() && !files.know_more_than(kept, generation)) {
        Some(choice) => {
            let origin = Some(files.lineage(choice.cluster).origin(&files)).filter(|_| choice.level >= Level::FOURTH);
            Some(Outcome { choice, origin, cost: None })
        }
        None => files.best_outcome(),
    }
}

/// The files of all founders.
struct FounderFiles {
    holdings: BTreeMap<Slot, Holdings>,
    /// The ended processes whose journals reach to their end.
    lives: BTreeSet<NodeId>,
    /// The ended processes that have written a kept file.
    stopped: BTreeSet<NodeId>,
    witnesses: Witnesses,
}

/// The files of a cluster, and of those that it was founded from.
struct Lineage<'a> {
    /// The ancestors, the earliest first, and then the cluster itself.
    clusters: Vec<ClusterId>,
    holdings: BTreeMap<Slot, &'a Holdings>,
}

impl FounderFiles {
    fn lineage(&self, cluster: ClusterId) -> Lineage<'_> {
        let own = || self.holdings.values().filter(|node| node.cluster() == cluster);
        let mut clusters = own()
            .map(|node| &node.state.origin.ancestors)
            .max_by_key(|ancestors| ancestors.len())
            .cloned()
            .unwrap_or_default();
        clusters.push(cluster);
        let partitions = own().map(|node| node.copies.len()).max();
        let belongs = |node: &Holdings| clusters.contains(&node.cluster()) && Some(node.copies.len()) == partitions;
        let holdings =
            self.holdings.iter().filter(|(_, node)| belongs(node)).map(|(slot, node)| (*slot, node)).collect();
        Lineage { clusters, holdings }
    }

    /// Whether a journal has something that the `kept` files of this `generation` lack: a later run, or a copy of a
    /// partition that they have lost.
    fn know_more_than(&self, kept: &Choice, generation: Option<Generation>) -> bool {
        let lineage = self.lineage(kept.cluster);
        let is_later = |node: &Holdings| {
            node.state.origin.ancestors.contains(&kept.cluster)
                || node.cluster() == kept.cluster && Some(node.state.offer.generation) > generation
                || !lineage.clusters.contains(&node.cluster()) && node.unix_ms > kept.unix_ms
        };
        self.holdings.values().any(is_later)
            || kept.plan.without_copy().any(|partition| lineage.copies(partition).next().is_some())
    }

    /// The outcome of the best lineage. It is uncertain if another lineage is certain too, or has newer files.
    fn best_outcome(&self) -> Option<Outcome> {
        let is_last =
            |cluster: &ClusterId| self.holdings.values().all(|node| !node.state.origin.ancestors.contains(cluster));
        let clusters: BTreeSet<ClusterId> = self.holdings.values().map(Holdings::cluster).filter(is_last).collect();
        let lineages: Vec<Lineage<'_>> = clusters.into_iter().map(|cluster| self.lineage(cluster)).collect();
        let counts = |lineage: &&Lineage<'_>| !lineages.iter().any(|other| other.outranks(lineage, self));
        let mut outcomes: Vec<Outcome> = lineages.iter().filter(counts).filter_map(|it| it.outcome(self)).collect();
        outcomes.sort_by_key(|Outcome { choice, .. }| (choice.plan.is_certain, choice.unix_ms));
        let mut best = outcomes.pop()?;
        let rivals = |Outcome { choice, .. }: &Outcome| choice.plan.is_certain || choice.unix_ms > best.choice.unix_ms;
        best.choice.is_superseded |= outcomes.iter().any(rivals);
        best.choice.plan.is_certain &= !best.choice.is_superseded;
        Some(best)
    }
}

impl Lineage<'_> {
    /// How many clusters of the lineage came before `cluster`; `None` if it isn't in the lineage.
    fn depth(&self, cluster: ClusterId) -> Option<usize> {
        self.clusters.iter().position(|known| *known == cluster)
    }

    /// What the journals of the last cluster have recorded about its run, each with its last checkpoint.
    fn runs<'a>(&'a self, files: &'a FounderFiles) -> impl Iterator<Item = (RecordedRun, Option<Moment>)> {
        let own = self.holdings.iter().filter(|(_, node)| self.clusters.last() == Some(&node.cluster()));
        own.filter_map(|(slot, node)| Some((*files.witnesses.runs.get(slot)?, node.newest)))
    }

    /// Whether the files of `node` have a cluster in common with this lineage.
    fn is_related_to(&self, node: &Holdings) -> bool {
        node.state.origin.ancestors.iter().chain([&node.cluster()]).any(|cluster| self.clusters.contains(cluster))
    }

    /// Whether this lineage has taken over from `other`, which ended before most disks had a trace of it. A forced run
    /// outranks nothing, because the nodes that it has left out may have run for longer.
    fn outranks(&self, other: &Self, files: &FounderFiles) -> bool {
        let number = |lineage: &Self| lineage.runs(files).map(|(run, _)| run.number).max().unwrap_or_default();
        (1..Promise::FORCED_LEAP / 2).contains(&number(self).saturating_sub(number(other)))
            && forbids(Rule::HigherRunsWin, other.holdings.values().any(|node| self.is_related_to(node)))
    }

    fn copies(&self, partition: PartitionId) -> impl Iterator<Item = (Slot, LoadedCopy)> {
        let copies =
            self.holdings.iter().filter_map(move |(slot, node)| Some((*slot, (*node.copies.get(partition.index())?)?)));
        copies.filter(|(_, copy)| self.depth(copy.cluster).is_some())
    }

    fn last_state(&self) -> Option<&RecordedState> {
        self.holdings
            .values()
            .map(|node| &node.state)
            .max_by_key(|state| (self.depth(state.offer.cluster), state.offer.age()))
    }

    /// The last time that the files know, by the cluster's clock.
    fn clock_ms(&self) -> u64 {
        let known = |node: &&Holdings| node.state.origin.clock_ms.max(node.newest.unwrap_or_default().clock_ms);
        self.holdings.values().map(known).max().unwrap_or_default()
    }

    /// Whether a majority has journals that reach to their end, so that [`Self::clock_ms`] is when the last cluster ended.
    fn is_end_witnessed(&self, files: &FounderFiles) -> bool {
        let late = self.late(files);
        let has_witnessed = |voter: NodeId| files.lives.contains(&voter) && !late.contains(voter.slot);
        let related = files.holdings.iter().filter(|(_, node)| self.is_related_to(node)).map(|(slot, _)| *slot);
        let holders = files.witnesses.holders.intersection(related.collect()).difference(late);
        files.witnesses.electorate.is_majority(holders)
            || self.last_state().is_some_and(|last| last.offer.members.is_quorum(has_witnessed))
    }

    /// The nodes whose journals another journal names as behind, and which have no later checkpoint than that one.
    fn late(&self, files: &FounderFiles) -> SlotSet {
        let named = self.runs(files).flat_map(|(run, newest)| run.late.iter().map(move |slot| (slot, newest)));
        let is_late = |(slot, newest): &(Slot, Option<Moment>)| {
            forbids(Rule::JournalsNameLateOnes, files.holdings.get(slot).is_none_or(|node| node.newest <= *newest))
        };
        named.filter(is_late).map(|(slot, _)| slot).collect()
    }

    /// The nodes of the last cluster that have reported no files of this lineage.
    fn missing(&self) -> SlotSet {
        let known = self.last_state().into_iter().flat_map(|RecordedState { offer, .. }| {
            offer.registered.iter().flatten().chain(&offer.members.voters).map(|life| life.slot)
        });
        known.collect::<SlotSet>().difference(self.holdings.values().map(|node| node.state.offer.life.slot).collect())
    }

    fn last_loss(&self) -> Option<(ClusterId, LogIndex)> {
        let losses = self.holdings.values().filter_map(|node| node.state.last_loss());
        losses.max_by_key(|(cluster, index)| (self.depth(*cluster), *index))
    }

    /// Whether only kept files know how the last cluster ended. Kept files record no accepted losses.
    fn is_end_unrecorded(&self, files: &FounderFiles) -> bool {
        !self.is_end_witnessed(files) && self.last_state().is_some_and(|last| files.stopped.contains(&last.offer.life))
    }

    /// The last generation of the last cluster, if no journal records it. That generation may have begun with a loss.
    fn unrecorded_generation(&self) -> Option<Generation> {
        let last = &self.last_state()?.offer;
        let has_recorded = |node: &&Holdings| {
            node.newest.is_some() && node.cluster() == last.cluster && node.recorded.0 == last.generation
        };
        (last.generation != Generation::ZERO && !self.holdings.values().any(has_recorded)).then_some(last.generation)
    }

    /// Whether a loss may have been accepted after the files of `holdings` were written. Such files are suspect.
    fn may_predate_loss(&self, holdings: &Holdings, files: &FounderFiles) -> bool {
        // After a forced recovery, the dead nodes' logs may be longer than the survivors'. So a founder compares
        // generations first, and log indexes only within one generation.
        let knows_later_loss =
            |node: &&Holdings| node.cluster() == holdings.cluster() && node.state.certain_loss > holdings.recorded;
        let (generation, recorded) = holdings.recorded;
        if self.holdings.values().any(knows_later_loss)
            || self.is_end_unrecorded(files) && !files.stopped.contains(&holdings.state.offer.life)
            || self.unrecorded_generation().is_some_and(|last| last > generation)
        {
            return true;
        }
        // A Raft snapshot counts as a possible loss. A node that ran to the end may just not have recorded the last
        // snapshot yet, so within one cluster only old journals are suspect.
        let is_old = holdings.newest.is_none_or(|own| self.clock_ms().saturating_sub(own.clock_ms) > LOST_MS_MAX);
        self.last_loss().is_some_and(|(cluster, index)| {
            match self.depth(cluster).cmp(&self.depth(holdings.cluster())) {
                Ordering::Less => false,
                Ordering::Equal => is_old && index > recorded,
                Ordering::Greater => true,
            }
        })
    }

    /// The origin of a cluster that is founded from this lineage. If writes may be missing, [`Self::outcome`] adds
    /// that.
    fn origin(&self, files: &FounderFiles) -> Origin {
        let origins = || self.holdings.values().map(|node| &node.state.origin);
        // Without witnesses, kept files may have writes from long after the last checkpoint. The clock leaps, so that
        // no earlier checkpoint passes for recent if a power cut takes those files.
        let may_have_run_on = forbids(Rule::UnwitnessedTimeCounts, !self.is_end_witnessed(files));
        Origin {
            ancestors: self.clusters[self.clusters.len().saturating_sub(Origin::ANCESTORS_MAX)..].to_vec(),
            taken: self.holdings.keys().copied().collect(),
            suspect: self
                .holdings
                .iter()
                .filter(|(_, node)| self.may_predate_loss(node, files))
                .map(|(slot, _)| *slot)
                .collect(),
            // A forced recovery forgets the nodes that it goes on without, so `missing` doesn't name them.
            lacks_files: !self.missing().is_empty() || self.unrecorded_generation().is_some(),
            last_loss: self.last_loss(),
            clock_ms: self.clock_ms().saturating_add(if may_have_run_on { LOST_MS_MAX + 1 } else { 0 }),
            version_floor: origins().map(|origin| origin.version_floor).max().unwrap_or_default(),
            ..Origin::default()
        }
    }

    /// A founding from this lineage: the best copies, and up to when they are complete.
    fn outcome(&self, files: &FounderFiles) -> Option<Outcome> {
        let state = self.last_state()?;
        let offer = &state.offer;
        let mut plan = Plan {
            key_hash: offer.key_hash,
            missing: self.missing(),
            is_certain: requires(Rule::JournalsNeedMajority, self.is_end_witnessed(files)),
            ..Plan::default()
        };
        let checkpoints: Vec<_> = (0..)
            .zip(&offer.holders)
            .filter_map(|(number, holders)| self.add_partition(&mut plan, number, *holders))
            .collect();
        let newest_ms = self.clock_ms();
        let is_recent = |checkpoint: Moment| {
            requires(Rule::StaleSnapshotsNeedOperator, newest_ms.saturating_sub(checkpoint.clock_ms) <= LOST_MS_MAX)
        };
        let (fresh, stale): (Vec<_>, Vec<_>) =
            checkpoints.iter().copied().partition(|(_, checkpoint)| checkpoint.is_some_and(is_recent));
        // If the last founding lost writes, a checkpoint from before that founding proves no more than the founding
        // did. Its loss also limits the time reported for partitions with later checkpoints.
        let until_ms = |checkpoint: Moment| match &state.origin {
            last if forbids(Rule::EarlierLossesCount, last.may_lack_writes && checkpoint.clock_ms <= last.clock_ms) => {
                last.complete_until_ms.min(Some(checkpoint.unix_ms))
            }
            _ => Some(checkpoint.unix_ms),
        };
        let until = |checkpoints: &[(PartitionId, Option<Moment>)]| {
            checkpoints.iter().map(|(_, checkpoint)| until_ms((*checkpoint)?)).min()?
        };
        let mut origin = self.origin(files);
        origin.may_lack_writes = true;
        origin.complete_until_ms = until(&checkpoints).filter(|_| plan.without_copy().next().is_none());
        if is_enforced(Rule::VersionsLeapAfterLoss) {
            let highest = self.holdings.values().map(|node| node.version_max).fold(origin.version_floor, Version::max);
            origin.version_floor = Version(highest.0.saturating_add(VERSION_LEAP_MICROS));
        }
        let cost = Cost {
            stale_until_ms: until(&stale),
            fresh_until_ms: until(&fresh),
            stale: stale.iter().map(|(partition, _)| *partition).collect(),
        };
        let choice = Choice {
            plan,
            cluster: offer.cluster,
            level: state.level,
            unix_ms: self.holdings.values().map(|node| node.unix_ms).max().unwrap_or_default(),
            outside: offer.outside(),
            is_superseded: self.holdings.values().any(|node| node.knows_later_run && node.cluster() == offer.cluster),
            others: files.holdings.keys().copied().collect::<SlotSet>().difference(origin.taken),
        };
        Some(Outcome { origin: Some(origin).filter(|_| choice.level >= Level::FOURTH), choice, cost: Some(cost) })
    }

    /// Adds the next partition to `plan`, with the nodes that have its best copy. Returns the partition and its last
    /// checkpoint on any node; `None` if no node has a copy.
    fn add_partition(&self, plan: &mut Plan, number: u16, holders: Holders) -> Option<(PartitionId, Option<Moment>)> {
        let partition = PartitionId(number);
        let rank = |copy: &LoadedCopy| copy.rank(self.depth(copy.cluster));
        let best = self.copies(partition).max_by_key(|(_, copy)| rank(copy));
        let is_equal = |slot: Slot, copy: &LoadedCopy| {
            best.is_some_and(|(of, best)| {
                of == slot || best.is_whole && requires(Rule::LongestSnapshotCounts, rank(copy) == rank(&best))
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
        best.map(|_| (partition, self.copies(partition).filter_map(|(_, copy)| copy.checkpoint).max()))
    }
}
