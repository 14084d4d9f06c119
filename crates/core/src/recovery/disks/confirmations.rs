//! [`Confirmations`]: which writes may be reported as synced. `WAITAOF`, `sync = "always"`, `SAVE` and `LASTSAVE` answer by
//! this.
//!
//! A write is *confirmed* if it is [safe](super::durability), some disk has it, and no recovery may have dropped it in
//! the meantime.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use jumpgate_requests::journal_sync::{SyncObstacle, SyncOutcome, SyncRequest, SyncScope};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, PartitionId, PartitionTable};

use super::durability::{Disks, Durability, NodeDisk};
use crate::placement::PartitionSet;

/// What a node knows at one moment about the writes that are on disks. Making it doesn't visit the partitions, and other
/// threads can ask it without the control core.
#[derive(Debug, Default)]
pub struct Confirmations {
    table: PartitionTable,
    durability: Durability,
    pub(in crate::recovery) disks: Disks,
    /// The partitions that wait for an absent node. They must not hold up the others.
    waiting: PartitionSet,
    doubts: Doubts,
    /// See [`Self::served_until`].
    served_until: OnceLock<Vec<Instant>>,
}

impl Confirmations {
    /// Each of the `waiting` partitions comes with the instant since which it has had no primary.
    pub(in crate::recovery) fn new(
        table: &PartitionTable,
        durability: &Durability,
        disks: Disks,
        doubts: &Doubts,
        waiting: impl Iterator<Item = (PartitionId, Instant)>,
    ) -> Self {
        let mut confirmations = Self {
            table: table.clone(),
            durability: durability.clone(),
            disks,
            doubts: doubts.clone(),
            ..Self::default()
        };
        for (partition, since) in waiting {
            confirmations.waiting.insert(partition);
            // Its last writes may be on no disk.
            confirmations.doubts.note_partition(partition, since);
        }
        if !is_enforced(Rule::WaitingPartitionsCastDoubt) {
            confirmations.doubts = Doubts::default();
        }
        confirmations
    }

    /// The outcome of a `request` that was made at `begun`, if its wait ends now. So [`SyncOutcome::TimedOut`] says that
    /// more waiting may help.
    #[must_use]
    pub fn outcome(&self, request: &SyncRequest, begun: Instant) -> SyncOutcome {
        if self.disks.nodes.is_empty() {
            return SyncOutcome::NoJournal;
        }
        if self.in_doubt_at(&request.scope).is_some_and(|at| at >= begun - request.written_since) {
            return SyncOutcome::InDoubt;
        }
        let disks = match &request.scope {
            SyncScope::Served => self.served_until().iter().filter(|until| **until > begun).count(),
            SyncScope::Partitions(partitions) => {
                partitions.iter().map(|partition| self.current_disks(*partition, begun)).min().unwrap_or(request.disks)
            }
        };
        if disks >= request.disks { SyncOutcome::Synced { disks } } else { SyncOutcome::TimedOut { disks } }
    }

    /// Why a write to `partition` couldn't be confirmed now.
    #[must_use]
    pub fn obstacle(&self, partition: PartitionId) -> Option<SyncObstacle> {
        let disks = &self.disks;
        let Some(record) = self.table.get(partition.index()).filter(|record| record.primary.is_some()) else {
            return Some(SyncObstacle::NoPrimary);
        };
        let awaited = record.in_sync.difference(disks.behind).difference(disks.without_journal);
        let is_current =
            |disk: &NodeDisk| awaited.contains(disk.slot) && self.durability.is_current(disk.slot, disk.until);
        if disks.nodes.is_empty() {
            Some(SyncObstacle::NoJournal)
        } else if !disks.has_last_sets {
            Some(SyncObstacle::LevelTooLow)
        } else if awaited.is_empty() {
            Some(SyncObstacle::NoCurrentDisk)
        } else if !disks.can_record {
            Some(SyncObstacle::NoMajority)
        } else if awaited.iter().any(|slot| disks.with_copy(slot, partition).is_none()) {
            Some(SyncObstacle::CopyNotOnDisk)
        } else if !disks.nodes.iter().any(is_current) {
            // A disk that falls behind during each sync catches up again and again, but never confirms a write.
            Some(SyncObstacle::NoCurrentDisk)
        } else {
            None
        }
    }

    /// See [`JournalStatus::behind_ms`](jumpgate_types::api::JournalStatus::behind_ms).
    #[must_use]
    pub fn behind_ms(&self, now: Instant) -> Vec<u64> {
        let known = self.served_until().iter().filter(|until| **until > Instant::ZERO);
        known.map(|until| now.since(*until).as_millis() as u64 + 1).collect()
    }

    /// The last instant before which writes to the partitions of `scope` may have been dropped.
    pub(in crate::recovery) fn in_doubt_at(&self, scope: &SyncScope) -> Option<Instant> {
        let Doubts { cluster, partitions } = &self.doubts;
        let of_partitions = match scope {
            SyncScope::Served => partitions.values().max(),
            SyncScope::Partitions(wanted) => wanted.iter().filter_map(|partition| partitions.get(partition)).max(),
        };
        of_partitions.copied().max(*cluster)
    }

    /// The instants up to which the writes of all served partitions are safe and on one disk, on two, and so on. That
    /// visits every partition, so all callers share the result.
    fn served_until(&self) -> &[Instant] {
        self.served_until.get_or_init(|| self.durability.on_disks_until(&self.table, &self.disks, &self.waiting))
    }

    /// How many holders with a current copy have synced the writes to `partition` from before `instant`; 0 unless those
    /// are safe.
    fn current_disks(&self, partition: PartitionId, instant: Instant) -> usize {
        let Some(record) = self.table.get(partition.index()) else { return 0 };
        if self.durability.safe_until(partition, &self.table, &self.disks) <= instant {
            return 0;
        }
        // If the journals of all holders are behind, the writes are safe although no disk has them.
        let holders = record.in_sync.difference(self.disks.behind);
        let has_writes = |disk: &&NodeDisk| disk.until > instant && self.durability.is_current(disk.slot, disk.until);
        let count = holders.iter().filter_map(|slot| self.disks.with_copy(slot, partition)).filter(has_writes).count();
        if is_enforced(Rule::ConfirmationsNeedACurrentDisk) { count } else { count.max(1) }
    }
}

/// When acknowledged writes may have been cut off from their cluster before they were on its disks. Later checkpoints
/// say nothing about such writes.
#[derive(Clone, Debug, Default)]
pub(in crate::recovery) struct Doubts {
    /// When this node last left a cluster or a generation.
    cluster: Option<Instant>,
    /// When each partition last lost all its copies in memory.
    partitions: Arc<BTreeMap<PartitionId, Instant>>,
}

impl Doubts {
    /// Casts doubt on all writes from before `now`.
    pub(in crate::recovery) fn note_cluster(&mut self, now: Instant) {
        *self = Self { cluster: Some(now), ..Self::default() };
    }

    /// Casts doubt on the writes to `partition` from before `instant`.
    pub(in crate::recovery) fn note_partition(&mut self, partition: PartitionId, instant: Instant) {
        let known = Arc::make_mut(&mut self.partitions).entry(partition).or_default();
        *known = instant.max(*known);
    }
}
