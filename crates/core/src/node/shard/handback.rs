//! Gives partitions back to their target primaries.
//!
//! The target primary of a partition is the first of its owners. After that node has died, another owner leads. When the
//! node is back and filled, it gets the partition again, so that reads and writes stay spread over all nodes. Each move
//! delays the partition's clients by some milliseconds, so few partitions move at a time.
//!
//! In the same way, a stopping node gives all its partitions to in-sync nodes.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{Feature, Instant, PartitionId, Slot};

use super::ShardCore;
use crate::node::View;

/// How often a shard looks for partitions to give back, while there are some.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How many of a thousand partitions a node gives back at a time. The writes to those partitions wait meanwhile, and
/// all nodes take part in each change. With twenty rounds a second, a node in a cluster of six gives everything away
/// within three seconds.
const PER_THOUSAND_AT_ONCE: usize = 4;
/// How many partitions a stopping node gives away at a time.
const HURRIED_AT_ONCE: usize = 64;

impl ShardCore {
    /// Schedules a search for partitions to give back, because the view has changed.
    pub(super) fn schedule_handback(&mut self, now: Instant) {
        self.give_back_at = self.give_back_at.min(now + LOOK_EVERY);
    }

    /// Gives back as many partitions as may move now.
    pub(super) fn give_back(&mut self, now: Instant) {
        self.give_back_at = Instant::FAR;
        let view = Arc::clone(&self.context.view);
        if view.leader.is_none() || view.settings.is_none() {
            // A later view will have a leader, and will schedule the search again.
            return;
        }
        let under_way = self.replicas.led().iter().filter(|index| self.replicas[**index].is_giving_back()).count();
        let hurried = view.stopping.contains(view.me.slot);
        let at_once = match hurried {
            true => HURRIED_AT_ONCE,
            false => view.table.len() * PER_THOUSAND_AT_ONCE / 1000,
        };
        let mut budget = (at_once / usize::from(self.context.options.shards)).max(1).saturating_sub(under_way);
        let mut look_at = Instant::FAR;
        for index in self.replicas.led().clone() {
            let partition = self.replicas.partition_at(index);
            let to = match hurried {
                true => leaving_to(&view, partition),
                false => handback_target(&view, partition),
            };
            let Some(to) = to else { continue };
            let may_at = self.replicas[index].may_give_back_at(hurried);
            if budget > 0 && may_at.is_some_and(|at| at <= now) {
                self.with_replica(now, partition, |replica, out| {
                    budget -= usize::from(replica.give_back(now, to, hurried, out));
                });
            }
            look_at = look_at.min(may_at.unwrap_or(now).max(now + LOOK_EVERY));
        }
        self.give_back_at = look_at;
    }
}

/// The target primary that may get `partition` from this node. `None` unless all owners are in sync and no change
/// of the record is expected.
fn handback_target(view: &View, partition: PartitionId) -> Option<Slot> {
    let record = view.record(partition)?;
    let to = view
        .targets
        .primary(partition)
        .filter(|to| view.up.difference(view.stopping).contains(*to) && *to != view.me.slot)?;
    let is_settled = requires(
        Rule::GiveBackToInSync,
        view.targets.owners(partition).set().is_subset(record.in_sync)
            && record.learners.is_empty()
            && record.former.is_none(),
    );
    is_settled.then_some(to)
}

/// The node that gets `partition` from this stopping node: the node that would become its primary if this node
/// died. If all in-sync nodes are stopping, the node in the lowest slot gets the partition, and ends last.
fn leaving_to(view: &View, partition: PartitionId) -> Option<Slot> {
    let record = view.record(partition).filter(|record| record.former.is_none())?;
    let there = record.in_sync.intersection(view.up);
    let others = there.difference(view.stopping);
    let ends_last = || {
        let waits = view.level.has(Feature::OrderedStop) && view.up != view.stopping;
        there.lowest().filter(|slot| waits && *slot < view.me.slot)
    };
    let successor = view.targets.owners(partition).iter().find(|slot| others.contains(*slot));
    successor.or_else(|| others.lowest()).or_else(ends_last).filter(|_| is_enforced(Rule::StoppingNodesLeadNothing))
}
