//! The files of a node's earlier journal, and the verdicts about them. A partition may still need these files after a
//! power cut or for a revival, so a doubt only makes them suspect, unless they belong to an unrelated cluster.

use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Feature, Generation, Level, LogIndex, Slot};

use super::cluster::{Cluster, Verdict, partitions_in};
use crate::control::Origin;
use crate::journal::{Fate, Holdings, JournalReport, LOST_MS_MAX};
use crate::placement::PartitionSet;
use crate::recovery::facts::MemberFacts;

/// The verdict at the first view of a founded cluster.
pub(super) fn judge_founding(holdings: &Holdings, cluster: &Cluster<'_>) -> Verdict {
    let view = cluster.view;
    let offer = &holdings.state.offer;
    let Some(origin) = cluster.origin else { return cluster.judge_by_table(offer) };
    if cluster.was_founded_with(origin, offer) || is_overtaken(holdings, origin, view.level) {
        return if cluster.may_have_lost_since(origin) { Verdict::Suspect } else { Verdict::Contained };
    }
    // Any files of the lineage may have the copy that a partition waits for.
    let may_be_awaited = view.level.has(Feature::Revivals)
        && offer.cluster != view.cluster
        && holdings.shares_cluster_with(&origin.ancestors);
    if may_be_awaited { Verdict::Suspect } else { Verdict::LeftOut }
}

/// The verdict when the node is back in the cluster that it left.
pub(super) fn judge_rejoin(holdings: &Holdings, cluster: &Cluster<'_>) -> Verdict {
    let offer = &holdings.state.offer;
    let is_same_generation = offer.generation == cluster.view.generation;
    // A journal's last state may be a second older than its copies, and lack their newest holders. So the log decides
    // first.
    if is_same_generation && !(cluster.may_have_accepted_loss)(offer.index) {
        return Verdict::Contained;
    }
    // Survivors that go on without restarted nodes begin a generation, and lose nothing. A lost partition isn't given
    // up yet: these files may revive it.
    let is_intact = |partition| cluster.has_lived_on(offer, partition) || cluster.view.has_no_copy_in_memory(partition);
    let is_contained = (is_same_generation || cluster.is_lossless) && partitions_in(offer).all(is_intact);
    if is_contained { Verdict::Contained } else { Verdict::Suspect }
}

/// The verdict at a later view. The cluster had the files' data in `generation`, up to the log entry `checked`.
pub(super) fn judge_later(cluster: &Cluster<'_>, generation: Generation, checked: LogIndex) -> Verdict {
    let has_recovered_with_loss = generation != cluster.view.generation && !cluster.is_lossless;
    let may_have_lost = has_recovered_with_loss || (cluster.may_have_accepted_loss)(checked);
    if may_have_lost { Verdict::Suspect } else { Verdict::Contained }
}

/// Whether the founding with this `origin` went on without these files, and gave up none of their data that the last
/// sets don't show. Without last sets, the files must have ended well before their cluster did.
fn is_overtaken(holdings: &Holdings, origin: &Origin, level: Level) -> bool {
    let cluster = holdings.cluster();
    let (generation, recorded) = holdings.recorded;
    let has_ended_early = holdings.newest.is_some_and(|newest| newest.clock_ms + LOST_MS_MAX < origin.clock_ms);
    origin.ancestors.last() == Some(&cluster)
        && generation == Generation::ZERO
        && holdings.state.offer.generation == Generation::ZERO
        && (level.has(Feature::LastSets) || has_ended_early)
        && origin.last_loss.is_none_or(|(lost_in, index)| lost_in != cluster || index <= recorded)
}

/// What a process with a journal has loaded.
#[derive(Debug)]
pub(super) struct JournalFiles {
    /// What this node tells the first leader about the files.
    pub(super) report: Arc<JournalReport>,
    /// What the journal should do with the files; `None` if there are none.
    pub(super) fate: Option<Fate>,
    /// The files' last cluster, and that cluster's clock at their last checkpoint.
    pub(super) cluster: ClusterId,
    pub(super) clock_ms: u64,
    /// See [`Files::journaled`](crate::journal::Files::journaled).
    pub(super) journaled: PartitionSet,
    /// Whether the files are set aside, instead of deleted, once they are replaced.
    pub(super) are_suspect: bool,
    /// Whether the files are known to have writes that the cluster has gone on without.
    pub(super) has_abandoned_writes: bool,
}

impl JournalFiles {
    pub(super) fn new(report: JournalReport, has_files: bool, journaled: PartitionSet) -> Self {
        let holdings = report.holdings.as_ref();
        Self {
            fate: has_files.then_some(Fate::Stay),
            cluster: holdings.map(Holdings::cluster).unwrap_or_default(),
            clock_ms: holdings.and_then(|holdings| holdings.newest).unwrap_or_default().clock_ms,
            journaled,
            are_suspect: holdings.is_some_and(|holdings| holdings.state.has_suspect_files),
            has_abandoned_writes: false,
            report: Arc::new(report),
        }
    }

    /// Gives the files this `fate`, unless theirs is decided already. From now on the node offers none of their data.
    pub(super) fn decide(&mut self, fate: Fate) {
        if self.fate == Some(Fate::Stay) {
            self.fate = Some(fate);
        }
        self.report = Arc::default();
    }

    /// Makes the files suspect if the last sets show that the cluster has gone on without some of their writes.
    pub(super) fn look_for_abandoned_writes(&mut self, member: &MemberFacts<'_>, me: Slot, has_kept_file: bool) {
        if let Some(holdings) = &self.report.holdings
            && !self.has_abandoned_writes
            && is_enforced(Rule::NewerFilesAreSetAside)
            && has_abandoned_writes(holdings, member, me, has_kept_file)
        {
            self.has_abandoned_writes = true;
            self.are_suspect = true;
        }
    }
}

fn has_abandoned_writes(holdings: &Holdings, member: &MemberFacts<'_>, me: Slot, has_kept_file: bool) -> bool {
    let Some(judge) = member.judge() else { return false };
    if !judge.clusters.contains(&holdings.cluster()) {
        let complete_until_ms = member.state.origin().and_then(|origin| origin.complete_until_ms);
        return complete_until_ms.is_some_and(|until_ms| until_ms < holdings.unix_ms);
    }
    // A copy that was being filled is in no journal.
    let in_files = holdings.spares().filter(|(_, spare)| spare.copy.is_whole || has_kept_file);
    in_files.filter_map(|(partition, spare)| judge.judge(partition, me, spare)).any(|copy| copy.is_abandoned)
}
