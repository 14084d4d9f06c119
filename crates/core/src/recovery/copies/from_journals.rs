//! Decides which nodes' journals and kept files a cluster is founded with. The first leader calls [`choose`].
//!
//! 1. If the kept files have every acknowledged write, and no journal knows more, [their plan](Choice) counts.
//! 2. Otherwise one lineage counts: a cluster that no other reported cluster was founded from, with its ancestors. Of
//!    related lineages the one with the higher run number counts. Among the rest, a lineage whose end is witnessed (4)
//!    beats the others, and then the one with the newest files.
//! 3. Each partition continues with its best copy in any file of that lineage. That copy has every write of the other
//!    copies, so it is complete up to the last checkpoint of any of them.
//! 4. The end of the last cluster is *witnessed* if a majority of its voters has journals that reach to their end. The
//!    cluster can't have run on without one of these voters, so the newest checkpoint is from the end of the run.
//!    A majority of nodes that hold promises shows the same.
//!    So do half of them, if a process runs in every slot.
//! 5. An operator must agree unless the end is witnessed, and no other lineage may be later.
//! 6. A partition needs a current copy, unless no node can have a newer one (`Lineage::may_continue`). From level 6 on,
//!    the cluster is founded without the other partitions, which wait for their holders. Below that level an operator
//!    must agree.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Feature, Generation, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::currency::{Judge, Judged};
use super::from_kept_files::{Choice, Plan};
use crate::control::{Electorate, LastSets, Origin, Point, Promise};
use crate::journal::{
    Holdings, JournalReport, LOST_MS_MAX, LoadedCopy, Moment, RecordedRun, RecordedState, VERSION_LEAP_MICROS,
};
use crate::keep::{Holders, Report};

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
    /// The new cluster's last sets; `None` without an origin, and below level 6.
    pub last_sets: Option<LastSets>,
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
    /// The nodes that some founder hears, and whose processes still have copies in memory.
    pub survivors: SlotSet,
    /// The nodes that the founding goes on without.
    pub absent: SlotSet,
}

/// What a founding from journals loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// The partitions with a copy that may lack confirmed writes, or more than the last seconds.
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
            Some(_) if self.last_sets.is_some() => !plan.is_certain,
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
        return kept.map(|choice| Outcome { choice, origin: None, cost: None, last_sets: None });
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
        founders: reports.clone().map(|(node, _)| node.slot).collect(),
    };
    let stopped = reports.filter_map(|(_, report)| report.offer());
    let stopped = stopped.filter(|offer| kept.as_ref().is_some_and(|kept| kept.cluster == offer.cluster));
    let generation = stopped.map(|offer| offer.generation).max();
    match kept.filter(|kept| kept.plan.costs_nothing() && !files.know_more_than(kept, generation)) {
        Some(choice) => {
            let lineage = files.lineage(choice.cluster);
            let origin = choice.level.has(Feature::Journals).then(|| lineage.origin(&files));
            let last_sets = lineage.next_last_sets(&choice, false);
            Some(Outcome { choice, origin, cost: None, last_sets })
        }
        None => files.best_outcome(),
    }
}

/// By partition: the nodes whose copies may answer reads while these nodes can't found a cluster. Those are the
/// survivors among its holders, or else the nodes with its best current copy. Only the lineage with the files of `me`
/// counts.
pub(crate) fn readable_copies(holdings: BTreeMap<Slot, Holdings>, me: Slot) -> Vec<SlotSet> {
    let files = FounderFiles { holdings, ..FounderFiles::default() };
    let lineages = files.last_lineages().into_iter().filter(|lineage| lineage.holdings.contains_key(&me));
    let Some(lineage) = lineages.max_by_key(Lineage::clock_ms) else { return Vec::new() };
    let Some(judge) = lineage.judge() else { return Vec::new() };
    let readable = |partition: PartitionId| {
        let mut copies = lineage.judged(&judge, partition);
        copies.retain(|copy| copy.is_current);
        if copies.iter().any(|copy| copy.is_complete) {
            copies.iter().filter(|copy| copy.is_complete).map(Judged::slot).collect()
        } else {
            slots_of_best(&copies)
        }
    };
    (0..judge.last_sets.sets.len() as u16).map(PartitionId).map(readable).collect()
}

/// The files of all founders.
#[derive(Default)]
struct FounderFiles {
    holdings: BTreeMap<Slot, Holdings>,
    /// The ended processes whose journals reach to their end.
    lives: BTreeSet<NodeId>,
    /// The ended processes that have written a kept file.
    stopped: BTreeSet<NodeId>,
    witnesses: Witnesses,
    /// The slots of all founders, with files or without.
    founders: SlotSet,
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

    /// The lineages of the clusters that no other was founded from.
    fn last_lineages(&self) -> Vec<Lineage<'_>> {
        let is_last =
            |cluster: &ClusterId| self.holdings.values().all(|node| !node.state.origin.ancestors.contains(cluster));
        let clusters: BTreeSet<ClusterId> = self.holdings.values().map(Holdings::cluster).filter(is_last).collect();
        clusters.into_iter().map(|cluster| self.lineage(cluster)).collect()
    }

    /// The outcome of the best lineage. It is uncertain if another lineage is witnessed too, or has newer files.
    fn best_outcome(&self) -> Option<Outcome> {
        let lineages = self.last_lineages();
        let counts = |lineage: &&Lineage<'_>| !lineages.iter().any(|other| other.outranks(lineage, self));
        let is_witnessed = |lineage: &Lineage<'_>| requires(Rule::JournalsNeedMajority, lineage.is_end_witnessed(self));
        let mut ranked: Vec<&Lineage<'_>> = lineages.iter().filter(counts).collect();
        ranked.sort_by_key(|lineage| (is_witnessed(lineage), lineage.unix_ms()));
        let best = ranked.pop()?;
        let is_superseded = ranked.iter().any(|rival| is_witnessed(rival) || rival.unix_ms() > best.unix_ms())
            || best.holdings.values().any(|node| node.knows_later_run && best.clusters.last() == Some(&node.cluster()));
        let mut outcome = best.outcome(self, is_witnessed(best) && !is_superseded)?;
        outcome.choice.is_superseded = is_superseded;
        Some(outcome)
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
        node.shares_cluster_with(&self.clusters)
    }

    /// Whether this lineage has taken over from `other`, which ended before most disks had a trace of it. A forced run
    /// outranks nothing, because the nodes that it has left out may have run for longer.
    fn outranks(&self, other: &Self, files: &FounderFiles) -> bool {
        let number = |lineage: &Self| lineage.runs(files).map(|(run, _)| run.number).max().unwrap_or_default();
        Promise::is_later_run(number(self), number(other))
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

    /// The time of day at which the last of the files was written.
    fn unix_ms(&self) -> u64 {
        self.holdings.values().map(|node| node.unix_ms).max().unwrap_or_default()
    }

    /// The last time that the files know, by the cluster's clock.
    fn clock_ms(&self) -> u64 {
        let known = |node: &&Holdings| node.state.origin.clock_ms.max(node.newest.unwrap_or_default().clock_ms);
        self.holdings.values().map(known).max().unwrap_or_default()
    }

    /// Whether a majority has journals that reach to their end, so that [`Self::clock_ms`] is when the last cluster
    /// ended.
    fn is_end_witnessed(&self, files: &FounderFiles) -> bool {
        let late = self.late(files);
        let has_witnessed = |voter: NodeId| files.lives.contains(&voter) && !late.contains(voter.slot);
        let related = files.holdings.iter().filter(|(_, node)| self.is_related_to(node)).map(|(slot, _)| *slot);
        let holders = files.witnesses.holders.intersection(related.collect()).difference(late);
        files.witnesses.electorate.is_majority(holders)
            || files.witnesses.electorate.is_half_with_all_present(holders, files.founders)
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
    fn outcome(&self, files: &FounderFiles, is_certain: bool) -> Option<Outcome> {
        let state = self.last_state()?;
        let offer = &state.offer;
        let judge = self.judge()?;
        let mut plan = Plan { key_hash: offer.key_hash, missing: self.missing(), is_certain, ..Plan::default() };
        // If an operator has to agree anyway, every partition continues with the best that there is.
        let may_wait = is_certain && state.level.has(Feature::Revivals);
        let mut fresh = Vec::new();
        let mut stale = Vec::new();
        let mut outside = offer.outside();
        for (partition, holders) in (0..).map(PartitionId).zip(&offer.holders) {
            let copies = self.judged(&judge, partition);
            let may_continue = self.may_continue(files, &judge, partition, &copies);
            let waits = may_wait && !may_continue;
            let best = if waits { None } else { copies.iter().max_by_key(|copy| copy.rank()) };
            add_partition(&mut plan, partition, *holders, best, &copies);
            // A node that was being removed stays if only it has the best copy to fall back on.
            let fallbacks = slots_of_best(&copies);
            if forbids(Rule::LastHoldersStay, best.is_none() && fallbacks.is_subset(outside)) {
                outside = outside.difference(fallbacks);
            }
            let list = if may_continue { &mut fresh } else { &mut stale };
            list.extend(best.map(|best| (partition, best.checkpoint_among(&copies))));
        }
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
        if may_wait || plan.without_copy().next().is_none() {
            origin.complete_until_ms = until(&[&fresh[..], &stale].concat());
        }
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
            unix_ms: self.unix_ms(),
            outside,
            is_superseded: false,
            others: files.holdings.keys().copied().collect::<SlotSet>().difference(origin.taken),
        };
        // An absent node may have joined and been filled after the last state that the founders have recorded.
        let last_sets = self.next_last_sets(&choice, origin.lacks_files || !files.witnesses.absent.is_empty());
        let origin = choice.level.has(Feature::Journals).then_some(origin);
        Some(Outcome { origin, choice, cost: Some(cost), last_sets })
    }

    /// The newest last sets that any files of the last cluster have recorded, and those files.
    fn newest_last_sets(&self) -> Option<(&Holdings, &LastSets)> {
        let cluster = self.last_state()?.offer.cluster;
        let own = self.holdings.values().filter(|node| node.cluster() == cluster);
        let recorded = own.filter_map(|node| Some((*node, node.evidence.last_sets.as_ref()?)));
        recorded.max_by_key(|(node, _)| (node.state.offer.age(), node.recorded))
    }

    /// The judge by the last sets at the end of the last cluster. Files below level 6 only name the slots that were in
    /// sync.
    fn judge(&self) -> Option<Judge> {
        let offer = &self.last_state()?.offer;
        let in_sync = || offer.holders.iter().map(|holders| holders.in_sync);
        let clusters = self.clusters.clone();
        let Some((node, last_sets)) = self.newest_last_sets() else {
            let last_sets = LastSets::by_slots(clusters.len() as u32 - 1, in_sync());
            return Some(Judge { last_sets, clusters });
        };
        // A kept file may know later in-sync sets than any journal.
        let mut last_sets = last_sets.clone();
        let unrecorded = last_sets.point(LogIndex(node.recorded.1.0.saturating_add(1)));
        for (partition, in_sync) in (0..).map(PartitionId).zip(in_sync()).filter(|(_, in_sync)| !in_sync.is_empty()) {
            let set = last_sets.of(partition);
            if set.wait.is_none() || !in_sync.is_subset(set.holders()) {
                last_sets.note_served(partition, in_sync, unrecorded);
            }
        }
        Some(Judge { last_sets, clusters })
    }

    /// The founders' copies of `partition`.
    fn judged(&self, judge: &Judge, partition: PartitionId) -> Vec<Judged> {
        let Some(RecordedState { offer, .. }) = self.last_state() else { return Vec::new() };
        let judged = |(slot, node): (&Slot, &&Holdings)| {
            let mut spare = node.spare(partition)?;
            // A process may have entered the in-sync set by an entry that it never got.
            let is_in_sync = offer.holders[partition.index()].in_sync.contains(*slot)
                && offer.registered.get(slot.index()) == Some(&node.evidence.survivor);
            if is_in_sync && spare.provenance.survived.is_some() && spare.copy.cluster == offer.cluster {
                spare.provenance.survived = Some(offer.index);
                spare.copy.is_whole = true;
            }
            judge.judge(partition, *slot, spare)
        };
        self.holdings.iter().filter_map(judged).collect()
    }

    /// Whether `partition` may continue with the best of its `copies`, without an operator.
    fn may_continue(&self, files: &FounderFiles, judge: &Judge, partition: PartitionId, copies: &[Judged]) -> bool {
        let Some(best) = copies.iter().max_by_key(|copy| copy.rank()) else { return false };
        let set = judge.last_sets.of(partition);
        let is_recent = best.checkpoint_among(copies).is_some_and(|checkpoint| {
            let lag_ms = self.clock_ms().saturating_sub(checkpoint.clock_ms);
            requires(Rule::StaleSnapshotsNeedOperator, lag_ms <= LOST_MS_MAX)
        });
        if copies.iter().any(|copy| copy.is_current) {
            let left_out = files.witnesses.survivors.difference(files.founders).intersection(set.holders());
            let awaits_survivor = !left_out.is_empty() && !copies.iter().any(|copy| copy.is_complete);
            // Slots alone don't show a lagging disk, or an old snapshot of a node that was filled again.
            return (self.newest_last_sets().is_some() || is_recent)
                && !forbids(Rule::PartitionsAwaitHeardSurvivors, awaits_survivor);
        }
        // The holders have failed before their first checkpoints. Waiting is useless if no node can have anything
        // newer.
        let may_know_more = |copy: &Judged| {
            let provenance = copy.spare.provenance;
            provenance.is_damaged || provenance.had_newer_writes || copy.taken.last > best.taken.last
        };
        is_recent
            && best.spare.copy.is_whole
            && (set.wait.is_none() || set.has_only_new_holders() && self.has_files_of(files, partition, set.holders()))
            && self.missing().is_empty()
            && !copies.iter().any(may_know_more)
    }

    /// Whether the founders have the files of the very processes that had `partition` in sync as its `holders`. The
    /// files of a later process would hide a missing volume.
    fn has_files_of(&self, files: &FounderFiles, partition: PartitionId, holders: SlotSet) -> bool {
        let Some(RecordedState { offer, .. }) = self.last_state() else { return false };
        let life = |slot: Slot| offer.registered.get(slot.index()).copied().flatten();
        offer.holders[partition.index()].in_sync == holders
            && holders.iter().all(|slot| life(slot).is_some_and(|life| files.lives.contains(&life)))
    }

    /// The last sets of the cluster that is founded by `choice`; `None` below level 6. If the founding `lacks_files`,
    /// those may have writes that it goes on without.
    fn next_last_sets(&self, choice: &Choice, lacks_files: bool) -> Option<LastSets> {
        if !choice.level.has(Feature::LastSets) {
            return None;
        }
        let judge = self.judge()?;
        let mut next = judge.last_sets.clone();
        if next.sets.len() != choice.plan.in_sync.len() {
            return None;
        }
        let now = Point::of_entry(next.founding + 1, LogIndex::ZERO);
        for (partition, in_sync) in (0..).map(PartitionId).zip(&choice.plan.in_sync) {
            if in_sync.is_empty() {
                let wait = next.note_waiting(partition, now);
                wait.since_ms.get_or_insert(self.clock_ms());
                wait.chosen = None;
                continue;
            }
            let copies = self.judged(&judge, partition);
            let taken: Vec<_> =
                copies.iter().map(|copy| copy.taken).filter(|copy| in_sync.contains(copy.slot)).collect();
            next.note_taken(partition, &taken, now);
            // Even a survivor's copy may lack writes: no founder may know that it was expelled.
            if lacks_files && let Some(copy) = taken.first() {
                next.note_dropped(partition, copy.last, now);
            }
        }
        Some(LastSets { founding: next.founding + 1, sets: next.sets, ..LastSets::default() })
    }
}

/// The nodes whose `copies` have the highest rank.
fn slots_of_best(copies: &[Judged]) -> SlotSet {
    let best = copies.iter().map(Judged::rank).max();
    copies.iter().filter(|copy| Some(copy.rank()) == best).map(Judged::slot).collect()
}

/// Adds the next partition to `plan`, with the nodes whose `copies` equal the `best` one.
fn add_partition(plan: &mut Plan, partition: PartitionId, holders: Holders, best: Option<&Judged>, copies: &[Judged]) {
    let is_equal = |copy: &&Judged| {
        best.is_some_and(|best| {
            best.slot() == copy.slot()
                || best.spare.copy.is_whole && requires(Rule::LongestSnapshotCounts, copy.rank() == best.rank())
        })
    };
    plan.in_sync.push(copies.iter().filter(is_equal).map(Judged::slot).collect());
    plan.complete.push(SlotSet::EMPTY);
    match best {
        Some(_) => plan.lossy.push(partition),
        // Partitions that were lost before don't count as a new loss.
        None if holders == Holders::default() => {}
        None => plan.lost.push(partition),
    }
}
