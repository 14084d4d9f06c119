//! The changes of a shard's copies, until the [journal](crate::journal) takes them.

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{ClusterId, Epoch, Feature, Instant, PartitionId, Position};

use super::ShardCore;
use crate::journal::Copies;
use crate::replica::{Change, KeptCopy, Replica};

/// The changes that the journal hasn't taken yet. If they exceed the shard's share of the limit, all taps are removed.
#[derive(Debug, Default)]
pub(super) struct ChangeQueue {
    /// The cluster of the changes. The queue outlasts the node's membership, so that the journal can write the last
    /// changes after the node has ended.
    cluster: ClusterId,
    changes: Vec<(PartitionId, Change)>,
    bytes: usize,
    has_overflowed: bool,
}

impl ShardCore {
    /// Whether the journal has changes to take.
    #[must_use]
    pub const fn has_changes(&self) -> bool {
        !self.journal.changes.is_empty()
    }

    /// Begins the queue of a new cluster.
    pub(super) fn open_change_queue(&mut self) {
        self.journal = ChangeQueue { cluster: self.context.view.cluster, ..ChangeQueue::default() };
    }

    /// Lets the journal continue the loaded copy at `index`, which ended at `last`.
    pub(super) fn maybe_tap_restored(&mut self, index: usize, last: Position) {
        if self.context.options.journal_queue_bytes.is_some() && self.context.view.level.has(Feature::Journals) {
            self.replicas[index].tap_restored(last);
        }
    }

    /// Queues the changes of the tapped replica at `index`.
    pub(super) fn queue_changes(&mut self, index: usize) {
        let bytes_max =
            self.context.options.journal_queue_bytes.unwrap_or_default() / usize::from(self.context.options.shards);
        let (partition, queue, mut bytes) = (self.replicas.partition_at(index), &mut self.journal, 0);
        self.replicas[index].take_changes(|change| {
            if let Change::Applied { effect, .. } = &change {
                bytes += effect.bytes();
            }
            queue.changes.push((partition, change));
        });
        // One input counts for at most an eighth of the limit: a huge write is no sign of a slow disk, and shares most
        // of its memory with the table.
        queue.bytes += bytes.min(bytes_max / 8);
        if queue.bytes > bytes_max {
            queue.has_overflowed = true;
            self.replicas.iter_mut().for_each(Replica::remove_tap);
        }
    }
}

impl Copies for ShardCore {
    fn take_changes(&mut self, cluster: ClusterId, changes: &mut Vec<(PartitionId, Change)>) -> bool {
        if self.journal.cluster != cluster {
            return false;
        }
        std::mem::swap(&mut self.journal.changes, changes);
        self.journal.bytes = 0;
        std::mem::take(&mut self.journal.has_overflowed)
    }

    fn in_sync(&mut self, cluster: ClusterId, partition: PartitionId) -> Option<&mut Replica> {
        let (view, index) = (&self.context.view, self.replicas.index_of(partition));
        let is_in_sync = view.cluster == cluster
            && view.registered(view.me.slot) == Some(view.me)
            && view.record(partition).is_some_and(|record| record.in_sync.contains(view.me.slot))
            && self.replicas.owns(partition);
        self.replicas.get_mut(index).filter(|replica| is_in_sync && replica.holds_all())
    }

    fn hasten_commit_notices(&mut self, now: Instant, is_hastened: bool) {
        if !forbids(Rule::WaitersHastenCommitNotices, is_hastened != self.hastens_commit_notices) {
            return;
        }
        self.hastens_commit_notices = is_hastened;
        let Some(options) = self.replica_options() else { return };
        let mut hastened = Vec::new();
        for (index, replica) in self.replicas.iter_mut().enumerate() {
            replica.set_options(&options);
            if is_hastened && replica.hasten_commit_notice(now) {
                hastened.push(index);
            }
        }
        hastened.into_iter().for_each(|index| self.replicas.schedule(now, index));
    }

    fn give_spare(&mut self, partition: PartitionId, epoch: Epoch, copy: KeptCopy) -> bool {
        let waits =
            self.context.view.record(partition).is_some_and(|record| record.primary.is_none() && record.epoch == epoch);
        if waits {
            self.replace_spare(partition, copy)
        } else {
            self.outbox.discard(copy)
        }
        waits
    }

    fn table_bytes(&self) -> u64 {
        self.replicas.table_bytes()
    }

    fn remove_taps(&mut self) {
        self.replicas.iter_mut().for_each(Replica::remove_tap);
        self.journal = ChangeQueue { cluster: self.journal.cluster, ..ChangeQueue::default() };
    }
}
