//! Copies that outlive the process: taken out of the shards at its end, given to them at its start.

use jumpgate_core::keep::Offer;
use jumpgate_core::node::ShardCore;
use jumpgate_core::replica::KeptCopy;
use jumpgate_types::base::{PartitionId, ShardId};
use tokio::sync::oneshot;

use super::Engine;
use crate::runtime::control_input::ControlInput;

impl Engine {
    /// Gives a kept copy to its shard, before there is a cluster.
    pub fn give_kept(&self, partition: PartitionId, copy: KeptCopy) {
        self.with_shard(self.shard_with(partition), |state, _| state.shard.give_kept(partition, copy));
    }

    /// Drops all copies from [`Engine::give_kept`].
    pub fn drop_given(&self) {
        (0..self.options.shards).map(ShardId).for_each(|shard| {
            self.with_shard(shard, |state, _| state.shard.drop_given());
        });
    }

    /// Ends this node: it sends and acknowledges nothing more. Returns what it knew of the cluster and which copies it
    /// holds, or `None` if it has no data worth keeping.
    pub async fn end(&self) -> Option<Offer> {
        let (sender, receiver) = oneshot::channel();
        self.control.send(ControlInput::End(sender)).await.ok()?;
        let mut offer = receiver.await.ok()??;
        for shard in (0..self.options.shards).map(ShardId) {
            let kept = self.with_shard(shard, |state, _| state.shard.kept().collect::<Vec<_>>());
            kept.into_iter().for_each(|(partition, last)| offer.copies[partition.index()] = Some(last));
        }
        Some(offer)
    }

    /// Removes the copy of `partition` from a node that has ended.
    pub fn take_kept(&self, partition: PartitionId) -> Option<KeptCopy> {
        self.with_shard(self.shard_with(partition), |state, _| state.shard.take_kept(partition))
    }

    /// The approximate size of the copies of a node that has ended.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        let shards = (0..self.options.shards).map(ShardId);
        shards.map(|shard| self.with_shard(shard, |state, _| ShardCore::kept_bytes(&state.shard))).sum()
    }

    /// Whether every partition that isn't lost has an in-sync copy with all acknowledged writes.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.view.load().is_settled()
    }

    /// Whether every partition has as many in-sync copies as a write needs.
    #[must_use]
    pub fn has_enough_copies(&self) -> bool {
        self.view.load().has_enough_copies()
    }
}
