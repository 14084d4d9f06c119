//! Clients under `sync = "always"`: some gateway holds the reply to each committed write until its node confirms it.
//!
//! The promise is that an acknowledged write, and every earlier one of its partition, is synced on every disk that could
//! resume the partition, and on at least one. Only an accepted loss, or the loss of those disks, takes it.
//!
//! | when | check |
//! |---|---|
//! | a write is acknowledged | it isn't lost already |
//! | the same, read from the synced bytes | some disk has it, and so has each node that has been in sync since the write, unless the log has named its journal as behind |
//! | a partition is restored | `recovery_checks` finds no acknowledged write missing |
//!
//! A real gateway holds a write back while its node knows of an obstacle. These don't, so more writes meet the faults.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_core::node::View;
use jumpgate_requests::journal_sync::{SyncOutcome, SyncRequest, SyncScope};
use jumpgate_types::base::{Feature, Instant, PartitionId, Slot, SlotSet};

use super::held_replies::HeldReply;
use super::majorities::leading;
use super::planned_stop::DelayedTask;
use super::world::{Event, World};

/// How often a process publishes its confirmations without a round.
const PUBLISHED_EVERY: Duration = Duration::from_millis(50);
/// The longest way of a reply from the primary to the gateway.
const REPLY_TAKES_MAX: Duration = Duration::from_micros(300);
/// After this time a client gives up.
const PATIENCE: Duration = Duration::from_secs(15);
/// Reading the disks takes long. So that is done for one of so many writes, and for each that has waited longer than this.
const WRITES_PER_READING: u64 = 16;
const UNUSUAL_WAIT: Duration = Duration::from_millis(150);

impl World {
    /// Follows what the node in `slot` has just done: its commits, its decisions as the leader, and its rounds.
    pub(super) fn follow_synced_writers(&mut self, slot: Slot) {
        let (Some(writers), Some(node)) = (&mut self.synced_writers, &mut self.nodes[slot.index()].node) else {
            return;
        };
        let view = std::sync::Arc::clone(node.view());
        let has_news_for_journal = node.take_news_for_journal();
        let has_news_for_clients = node.take_news_for_clients();
        if view.is_leader() {
            let behind = self.histories.disks.behind();
            for reply in writers.replies.iter_mut().filter(|reply| reply.cluster == view.cluster) {
                let in_sync = view.record(reply.partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
                reply.holders = reply.holders.intersection(in_sync).difference(behind);
            }
        }
        let first = std::mem::replace(&mut writers.next_write, self.histories.writes.next_number());
        for (partition, write, holders) in self.histories.writes.since(first) {
            self.hold_reply(&view, partition, write, holders);
        }
        if has_news_for_journal {
            self.wake_journal(slot, self.now);
        }
        if has_news_for_clients {
            self.look_at_replies_in(slot, Duration::ZERO);
        }
    }

    /// Sends the reply to a write to one of the gateways in the cluster of `view`.
    fn hold_reply(&mut self, view: &View, partition: PartitionId, write: u64, holders: SlotSet) {
        let only = self.synced_writers.as_ref().and_then(|writers| writers.gateway);
        let takes_writes = |slot: &Slot| {
            let Some(own) = self.node(*slot).map(|node| node.view()) else { return false };
            // Below this level a gateway refuses the write.
            (own.cluster, own.generation) == (view.cluster, view.generation)
                && own.settings.is_some()
                && own.level.has(Feature::LastSets)
                && only.is_none_or(|only| only == *slot)
        };
        let gateways: Vec<Slot> = self.running().into_iter().filter(takes_writes).collect();
        // A learner acknowledges writes, too. If it enters the in-sync set later, its copy is current only with them.
        let leader = leading(self).map(|node| &**node.view()).filter(|leader| leader.cluster == view.cluster);
        let records = leader.into_iter().chain([view]).filter_map(|view| view.record(partition));
        let in_sync = records.fold(SlotSet::EMPTY, |in_sync, record| in_sync.union(record.in_sync));
        let holders = holders.intersection(in_sync).difference(self.histories.disks.behind());
        let Some(writers) = self.synced_writers.as_mut().filter(|_| !gateways.is_empty()) else { return };
        let gateway = gateways[writers.rng.below(gateways.len() as u64) as usize];
        let process = &self.nodes[gateway.index()];
        writers.replies.push(HeldReply {
            gateway,
            life: process.lives,
            cluster: view.cluster,
            partition,
            write,
            written_at: process.clock.show(self.now),
            begun: None,
            holders,
            has_lost_disk: false,
            is_lost: false,
        });
        let way = writers.rng.duration(REPLY_TAKES_MAX);
        self.look_at_replies_in(gateway, way);
    }

    fn look_at_replies_in(&mut self, slot: Slot, delay: Duration) {
        let Some(writers) = &mut self.synced_writers else { return };
        let (at, life) = (self.now + delay, self.nodes[slot.index()].lives);
        let known = writers.looks_at.entry((slot, life)).or_insert(Instant::FAR);
        if at < *known {
            *known = at;
            self.push(at, Event::DelayedTask { slot, life, task: DelayedTask::HeldReplies });
        }
    }

    /// Lets the gateway in `slot` release the replies that its node has confirmed, and ask for a round for the others.
    pub(super) fn look_at_replies(&mut self, slot: Slot) {
        let (now, lives) = (self.clock(slot), Vec::from_iter(self.nodes.iter().map(|process| process.lives)));
        let (Some(writers), Some(node)) = (&mut self.synced_writers, &mut self.nodes[slot.index()].node) else {
            return;
        };
        let key = (slot, lives[slot.index()]);
        if writers.looks_at.get(&key).is_none_or(|at| *at > self.now) {
            return;
        }
        writers.looks_at.remove(&key);
        writers.replies.retain(|reply| reply.life == lives[reply.gateway.index()]);
        let confirmations = node.control().confirmations(now);
        let (mut ended, mut wanted_since) = (Vec::new(), None);
        for mut reply in writers.replies.extract_if(.., |reply| reply.gateway == slot).collect::<Vec<_>>() {
            let begun = *reply.begun.get_or_insert(now);
            let request = SyncRequest::of(SyncScope::Partitions(vec![reply.partition]), begun.since(reply.written_at));
            match confirmations.outcome(&request, begun) {
                SyncOutcome::TimedOut { .. } if now.since(begun) < PATIENCE => {
                    wanted_since = wanted_since.max(Some(begun));
                    writers.replies.push(reply);
                }
                outcome => ended.push((reply, outcome, now.since(begun))),
            }
        }
        if let Some(since) = wanted_since {
            node.handle_sync_waiter(now, since);
            self.look_at_replies_in(slot, PUBLISHED_EVERY);
        }
        let mut disks = BTreeMap::new();
        for (reply, outcome, held_for) in ended {
            match outcome {
                SyncOutcome::Synced { .. } => self.acknowledge(&reply, held_for, &mut disks),
                SyncOutcome::InDoubt => self.count("synced write in doubt"),
                SyncOutcome::TimedOut { .. } | SyncOutcome::NoJournal => self.count("synced write given up"),
            }
        }
        self.settle(slot);
    }

    /// Checks a write whose reply leaves its gateway. `disks` caches the first write that each copy on a disk lacks.
    fn acknowledge(&mut self, reply: &HeldReply, held_for: Duration, disks: &mut BTreeMap<(Slot, PartitionId), u64>) {
        let &HeldReply { gateway, partition, write, .. } = reply;
        let Some(writers) = &mut self.synced_writers else { return };
        writers.last_acknowledged = Some((self.now, held_for));
        let reads_disks =
            writers.always_reads_disks || held_for > UNUSUAL_WAIT || writers.rng.below(WRITES_PER_READING) == 0;
        self.count("synced write acknowledged");
        if reply.is_lost {
            return self.complain(format!("sync: {gateway} acknowledges a write that {partition} has lost"));
        }
        self.histories.writes.confirm(partition, write);
        if !reads_disks {
            return;
        }
        self.count("synced write read from the disks");
        // A paused gateway may read its answers after the next cluster has moved the partition. Some disk must still have it.
        let has_moved_on = self.histories.cluster_of(partition) != Some(reply.cluster);
        let holders = if has_moved_on { SlotSet::EMPTY } else { reply.holders };
        let mut lacks_write = |slot: &Slot| {
            let first_lacking = disks.entry((*slot, partition)).or_insert_with(|| {
                let copy = self.synced_copy(*slot, partition);
                copy.and_then(|copy| self.histories.first_lacking(partition, copy.table.digest())).unwrap_or(0)
            });
            *first_lacking <= write
        };
        if let Some(holder) = holders.iter().find(&mut lacks_write) {
            self.complain(format!(
                "sync: {gateway} acknowledges a write that the disk of {holder} lacks in {partition}"
            ));
        } else if holders.is_empty()
            && !reply.has_lost_disk
            && SlotSet::first(self.nodes.len()).iter().all(|slot| lacks_write(&slot))
        {
            self.complain(format!("sync: {gateway} acknowledges a write to {partition} that is on no disk"));
        }
    }
}
