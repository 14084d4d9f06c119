//! Finds a node's best copy of a partition in its journal files: at its start, and while it runs if a partition has no primary.

use std::collections::BTreeMap;

use jumpgate_types::base::{ClusterId, Instant, PartitionId, ShardId};

use super::briefing::{Finding, Search};
use super::disk::{Disk, Shards};
use super::replay::{Chain, replay_all};
use super::report::{LoadedCopy, Provenance, Spare};
use super::survey::Survey;

/// The best copy of `partition` in the files of the lineage `clusters`, and the snapshots that make it up. If that is the copy
/// `of_kept`, which wins a tie, there are no snapshots.
pub(super) fn best_copy(
    partition: PartitionId,
    surveys: &[Survey],
    clusters: &[ClusterId],
    of_kept: Option<Spare>,
) -> Option<(Spare, Chain)> {
    let mut found: Vec<(LoadedCopy, Chain)> = Vec::new();
    for (place, survey) in surveys.iter().enumerate() {
        let cluster = survey.cluster().filter(|cluster| clusters.contains(cluster));
        let Some((cluster, snapshot)) = cluster.zip(survey.snapshots.get(&partition)) else { continue };
        let is_base = |copy: &LoadedCopy| Some((copy.cluster, copy.last)) == snapshot.base;
        let mut chain = match found.iter().find(|(copy, _)| is_base(copy)) {
            _ if snapshot.base.is_none() || of_kept.is_some_and(|kept| is_base(&kept.copy)) => Vec::new(),
            Some((_, chain)) => chain.clone(),
            None => continue,
        };
        chain.push((place, *snapshot));
        found.push((
            LoadedCopy { cluster, last: snapshot.last, is_whole: true, checkpoint: snapshot.checkpoint },
            chain,
        ));
    }
    found.extend(of_kept.map(|kept| (kept.copy, Vec::new())));
    let rank = |copy: &LoadedCopy| copy.rank(clusters.iter().position(|cluster| *cluster == copy.cluster));
    let (best, chain) = found.iter().max_by_key(|(copy, _)| rank(copy))?;
    // The best copy has every write of the others, so their checkpoints hold for it.
    let checkpoint = found.iter().filter_map(|(copy, _)| copy.checkpoint).max();
    let of_its_cluster = found.iter().filter(|(copy, _)| copy.cluster == best.cluster);
    let provenance = Provenance {
        checkpointed: of_its_cluster
            .filter_map(|(_, chain)| Some(chain.last()?.1.checkpointed))
            .max()
            .unwrap_or_default(),
        survived: of_kept.filter(|_| chain.is_empty()).and_then(|kept| kept.provenance.survived),
        is_damaged: surveys.iter().any(Survey::hides_data),
        had_newer_writes: of_kept.is_some_and(|kept| rank(&LoadedCopy { is_whole: true, ..kept.copy }) > rank(best)),
    };
    Some((Spare { copy: LoadedCopy { checkpoint, ..*best }, provenance, is_loaded: false }, chain.clone()))
}

impl Search {
    /// Looks for the wanted copies in the surveyed files, and gives those that are to be loaded to the node's `shard_count`
    /// shards. `name` is the cluster's.
    pub(super) fn run(
        &self,
        mut surveys: Vec<Survey>,
        disk: &mut dyn Disk,
        name: &str,
        shards: &mut dyn Shards,
        shard_count: u16,
        (now, unix_ms): (Instant, u64),
    ) -> Vec<Finding> {
        let (mut findings, chains, mut copies) = loop {
            let mut chains = BTreeMap::new();
            let mut findings = Vec::new();
            for wanted in &self.wanted {
                let (spare, chain) = best_copy(wanted.partition, &surveys, &self.clusters, None).unzip();
                if wanted.loads
                    && let Some(chain) = chain
                {
                    chains.insert(wanted.partition, chain);
                }
                findings.push(Finding { partition: wanted.partition, epoch: wanted.epoch, spare });
            }
            let mut copies = BTreeMap::new();
            if replay_all(disk, name, &mut surveys, &chains, &mut copies, now, unix_ms) {
                break (findings, chains, copies);
            }
        };
        for Finding { partition, epoch, spare } in
            findings.iter_mut().filter(|found| chains.contains_key(&found.partition))
        {
            let mut copy = copies.remove(partition);
            let mut is_loaded = false;
            shards.with(ShardId::of(*partition, shard_count), &mut |shard| {
                is_loaded = copy.take().is_some_and(|copy| shard.give_spare(*partition, *epoch, copy));
            });
            *spare = spare.filter(|_| is_loaded).map(|spare| Spare { is_loaded, ..spare });
        }
        findings
    }
}
