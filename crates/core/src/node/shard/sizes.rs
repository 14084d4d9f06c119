//! The size of every partition of a shard, also of those that this node has no copy of.
//!
//! From level 5 on, primaries tell all other nodes the sizes of their partitions. A node's memory limit depends on the data
//! that it lacks (`node/memory_limit.rs`). A size stays known when its primary dies, so a failover doesn't change the limit.

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Feature, Instant, PartitionId};

use super::context::Context;
use super::outbox::Outbox;
use super::replicas::Replicas;
use crate::node::message::{NodeMessage, PeerMessage};

/// The longest pause between two reports. It makes up for lost messages, and informs nodes that have just joined.
const TOLD_EVERY: Duration = Duration::from_secs(1);
/// The shortest pause between two reports.
const NEWS_EVERY: Duration = Duration::from_millis(20);
/// A change of one part in this many of the node's memory is reported early.
const NEWS_PART: u64 = 128;

/// What a shard has heard and told about the sizes of partitions.
#[derive(Debug)]
pub(super) struct Sizes {
    /// The last reported size of each partition, by index. It is empty before the first report, and without a budget.
    heard: Vec<u64>,
    /// When this shard last reported, and the size of all its tables then.
    told_at: Instant,
    told_bytes: u64,
    /// The change of that size that is reported early.
    news_bytes: u64,
}

impl Sizes {
    /// For a shard whose part of the node's memory is `memory_bytes`.
    pub(super) const fn new(memory_bytes: u64) -> Self {
        Self { heard: Vec::new(), told_at: Instant::ZERO, told_bytes: 0, news_bytes: memory_bytes / NEWS_PART }
    }

    /// The shard's part of the node's memory has changed.
    pub(super) const fn set_memory_bytes(&mut self, memory_bytes: u64) {
        self.news_bytes = memory_bytes / NEWS_PART;
    }

    /// Forgets what was heard, because the cluster is gone.
    pub(super) fn forget(&mut self) {
        self.heard.clear();
    }

    /// When [`Self::tell`] is due.
    pub(super) fn due_at(&self, context: &Context, replicas: &Replicas) -> Instant {
        if !context.view.level.has(Feature::MemoryBudget) || replicas.led().is_empty() {
            return Instant::FAR;
        }
        let has_news = replicas.table_bytes().abs_diff(self.told_bytes) > self.news_bytes;
        self.told_at + if has_news { NEWS_EVERY } else { TOLD_EVERY }
    }

    /// Tells the other nodes the sizes of the partitions that this shard leads.
    pub(super) fn tell(&mut self, now: Instant, context: &Context, replicas: &Replicas, outbox: &mut Outbox) {
        (self.told_at, self.told_bytes) = (now, replicas.table_bytes());
        let size = |index: &usize| (replicas.partition_at(*index), replicas[*index].table().bytes() as u64);
        let (view, sizes) = (&context.view, Vec::from_iter(replicas.led().iter().map(size)));
        for to in view.up.without(view.me.slot).iter().filter_map(|slot| view.registered(slot)) {
            outbox.send_until(now + TOLD_EVERY, to, PeerMessage::EveryShard(NodeMessage::Sizes(sizes.clone())));
        }
    }

    /// Takes the report of a primary.
    pub(super) fn on_report(&mut self, sizes: &[(PartitionId, u64)], context: &Context, replicas: &Replicas) {
        if context.options.memory_budget_bytes > 0 && is_enforced(Rule::DataElsewhereCounts) {
            self.heard.resize(replicas.len(), 0);
            for (partition, bytes) in sizes.iter().filter(|(partition, _)| replicas.owns(*partition)) {
                self.heard[replicas.index_of(*partition)] = *bytes;
            }
        }
    }

    /// By how much this shard's tables would grow if they had all partitions.
    pub(super) fn elsewhere_bytes(&self, context: &Context, replicas: &Replicas) -> u64 {
        let me = context.view.me.slot;
        let lacking = replicas.iter().zip(&self.heard).filter(|(replica, _)| !replica.record().in_sync.contains(me));
        lacking
            .map(|(replica, bytes)| bytes.saturating_sub(replica.table().bytes() as u64))
            .fold(0, u64::saturating_add)
    }
}
