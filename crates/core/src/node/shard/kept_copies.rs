//! Copies that outlive their process. An ending process takes them from the shard and writes them to files. The next
//! process loads them and gives them to the shard, before a cluster is founded.
//!
//! Such a *spare* copy stays until its partition has a primary. It becomes a replica if a founding or a revival names it, and
//! is lent to one while the node answers degraded reads without a cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Feature, Instant, PartitionId, PartitionRecord, Position};

use super::ShardCore;
use crate::control::{Source, revivals_between};
use crate::node::View;
use crate::replica::{KeptCopy, Replica};

/// How many records are looked at for late deadlines under one hold of the lock.
const CORRECTED_AT_ONCE: usize = 4096;

/// The copies of a shard that no replica of a cluster uses.
#[derive(Debug, Default)]
pub(super) struct KeptCopies {
    /// Copies that an earlier process has left. They are used only if the founded cluster continues with them.
    given: BTreeMap<PartitionId, KeptCopy>,
    /// The last effects of those that replicas without a cluster have borrowed.
    lent: BTreeMap<PartitionId, Position>,
    /// The replicas that were stopped when this process began to end. They get no more inputs.
    ended: Vec<Replica>,
    /// The time of day at [`Instant::ZERO`] by which no restored copy has late deadlines.
    corrected_for: Option<u64>,
}

impl KeptCopies {
    /// Takes the stopped `replicas` of an ending process.
    pub(super) fn keep(&mut self, replicas: Vec<Replica>) {
        self.ended = replicas;
    }

    fn ended(&self) -> &[Replica] {
        &self.ended
    }

    fn take_ended(&mut self, partition: PartitionId) -> Option<KeptCopy> {
        self.ended.iter_mut().find(|replica| replica.partition() == partition)?.take_copy()
    }
}

impl ShardCore {
    /// Gives the shard a kept copy of `partition`. The copy is used only if the founded cluster continues with it.
    pub fn give_kept(&mut self, partition: PartitionId, copy: KeptCopy) {
        if self.context.view.carried.contains(partition) && self.kept_copies.given.contains_key(&partition) {
            self.outbox.discard(copy);
        } else {
            self.replace_spare(partition, copy);
        }
    }

    pub(super) fn replace_spare(&mut self, partition: PartitionId, copy: KeptCopy) {
        if let Some(earlier) = self.kept_copies.given.insert(partition, copy) {
            self.outbox.discard(earlier);
        }
    }

    /// Drops the copies from [`Self::give_kept`], except those that the process [carries](View::carried).
    pub fn drop_given(&mut self) {
        self.retain_spares(|view, partition| view.carried.contains(partition));
    }

    fn retain_spares(&mut self, stays: impl Fn(&View, PartitionId) -> bool) {
        let dropped = self.kept_copies.given.keys().copied().filter(|partition| !stays(&self.context.view, *partition));
        for partition in dropped.collect::<Vec<_>>() {
            self.outbox.discard(self.kept_copies.given.remove(&partition));
        }
    }

    /// The partitions of which an ending process has a copy, each with the position of the copy's last effect.
    pub fn kept(&self) -> impl Iterator<Item = (PartitionId, Position)> + '_ {
        let acting: &[Replica] = if is_enforced(Rule::NoAcksWhileKeeping) { &[] } else { &self.replicas };
        let all = self.kept_copies.ended().iter().chain(acting);
        all.filter_map(|replica| Some((replica.partition(), replica.last_held()?)))
    }

    /// The approximate size of the copies that [`Self::kept`] lists.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.kept_copies.ended().iter().map(|replica| replica.status().bytes as u64).sum()
    }

    /// Takes the copy of `partition` from its stopped replica, to write it to a file.
    pub fn take_kept(&mut self, partition: PartitionId) -> Option<KeptCopy> {
        if !is_enforced(Rule::NoAcksWhileKeeping) {
            return self.replica(partition)?.clone().take_copy();
        }
        self.kept_copies.take_ended(partition)
    }

    /// Goes on correcting the deadlines of restored copies, if the system's clock has been set forward since they were read.
    pub(super) fn correct_loaded_deadlines(&mut self, now: Instant) {
        let at_zero = self.context.run_clock(Instant::ZERO).unix_micros / 1000;
        let mut left = CORRECTED_AT_ONCE;
        while self.kept_copies.corrected_for != Some(at_zero) && forbids(Rule::LoadedDeadlinesFollowTheClock, left > 0)
        {
            let Some(late) = self.replicas.iter().find(|replica| replica.table().has_late_deadlines(at_zero)) else {
                return self.kept_copies.corrected_for = Some(at_zero);
            };
            let (partition, count) = (late.partition(), left.min(late.table().len() + 1));
            self.with_replica(now, partition, |replica, _| replica.correct_deadlines(at_zero, count));
            left -= count;
        }
    }

    /// Gives the spare copies to the new replicas, if the cluster continues with them.
    pub(super) fn restore_kept(&mut self) {
        let view = Arc::clone(&self.context.view);
        // A process that joins after the founding may have an outdated file, so the view must name this process as a holder.
        if !view.goes_on || view.registered(view.me.slot) != Some(view.me) {
            return;
        }
        let is_named = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(view.me.slot);
        for index in 0..self.replicas.len() {
            let partition = self.replicas.partition_at(index);
            if !view.record(partition).is_some_and(is_named) || view.revived.contains_key(&partition) {
                continue;
            }
            let Some(copy) = self.kept_copies.given.remove(&partition) else { continue };
            let last = copy.last;
            self.change_size(index, |replica| {
                replica.set_level(view.level);
                replica.restore(copy);
            });
            self.kept_copies.corrected_for = None;
            if view.cluster == ClusterId::NONE {
                self.kept_copies.lent.insert(partition, last);
            } else {
                self.maybe_tap_restored(index, last);
            }
        }
    }

    /// Takes the copies back that have answered degraded reads. Their replicas must be dropped afterwards.
    pub(super) fn take_back_lent(&mut self) {
        for (partition, last) in std::mem::take(&mut self.kept_copies.lent) {
            let index = self.replicas.index_of(partition);
            let copy = self.replicas[index].take_copy().expect("a replica without a cluster keeps its role");
            self.kept_copies.given.insert(partition, KeptCopy { last, ..copy });
        }
    }

    /// Prepares the replicas that were named as primaries by revivals since the view `before`. Call it before they get their records.
    pub(super) fn begin_revived(&mut self, now: Instant, before: &View) {
        let view = Arc::clone(&self.context.view);
        for (epoch, revival) in revivals_between(&before.revived, &view.revived) {
            let partition = revival.partition;
            let is_new = self.replicas.of(partition).is_some_and(|replica| replica.status().epoch < epoch);
            if !is_new || revival.node != view.me {
                continue;
            }
            let copy = match revival.source {
                Source::Loaded(_) => {
                    self.kept_copies.given.remove(&partition).expect("a node keeps the copy that it offers")
                }
                Source::Empty => KeptCopy::default(),
                Source::Journal | Source::Reserve => continue,
            };
            self.replicas.remove_stale(partition);
            let last = copy.last;
            self.with_replica(now, partition, |replica, out| {
                replica.clear(out);
                replica.revive(copy, epoch);
                replica.set_partitions(view.table.len() as u16);
            });
            self.kept_copies.corrected_for = None;
            if revival.source != Source::Empty {
                self.maybe_tap_restored(self.replicas.index_of(partition), last);
            }
        }
    }

    /// Drops the spare copies that no revival can need. Their memory is free before this node is filled.
    pub(super) fn drop_needless_spares(&mut self) {
        let view = &self.context.view;
        let has_journal = self.context.options.journal_queue_bytes.is_some();
        let is_decided = view.settings.is_some() && (!has_journal || view.registered(view.me.slot) == Some(view.me));
        if is_decided && view.cluster != ClusterId::NONE {
            self.retain_spares(|view, partition| {
                has_journal
                    && view.level.has(Feature::Revivals)
                    && view.record(partition).is_some_and(|record| record.primary.is_none())
            });
        }
    }
}
