//! Copies that outlive their process. An ending process takes them from the shard and writes them to files. The next
//! process loads them and gives them to the shard, before a cluster is founded.

use std::collections::BTreeMap;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, PartitionId, PartitionRecord, Position};

use super::ShardCore;
use crate::replica::{KeptCopy, Replica};

/// How many records are looked at for late deadlines under one hold of the lock.
const CORRECTED_AT_ONCE: usize = 4096;

/// The kept copies of a shard without a cluster.
#[derive(Debug, Default)]
pub(super) struct KeptCopies {
    /// Copies that an earlier process has left. They are used only if the founded cluster continues with them.
    given: BTreeMap<PartitionId, KeptCopy>,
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

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.given.insert(partition, copy);
    }

    fn take_given(&mut self) -> BTreeMap<PartitionId, KeptCopy> {
        std::mem::take(&mut self.given)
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
        self.kept_copies.give(partition, copy);
    }

    /// Drops the copies from [`Self::give_kept`].
    pub fn drop_given(&mut self) {
        for copy in self.kept_copies.take_given().into_values() {
            self.outbox.discard(copy);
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

    /// Gives the kept copies to the new replicas, if the cluster continues with them.
    pub(super) fn restore_kept(&mut self) {
        for (partition, copy) in self.kept_copies.take_given() {
            // A process that joins after the founding may have an outdated file, so the view must name this process as
            // a holder.
            let me = self.context.view.me;
            let is_copy = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(me.slot);
            let is_named = self.context.view.registered(me.slot) == Some(me)
                && self.context.view.record(partition).is_some_and(is_copy);
            if !self.context.view.goes_on || !self.replicas.owns(partition) || !is_named {
                self.outbox.discard(copy);
                continue;
            }
            let index = self.replicas.index_of(partition);
            let changes = self.replicas[index].change(|replica| replica.restore(copy));
            self.kept_copies.corrected_for = None;
            self.maybe_tap_restored(index);
            self.replicas.count_growth(&changes);
        }
    }
}
