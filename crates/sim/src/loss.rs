//! Partitions that lose their last copy while the cluster is alive.

use std::time::Duration;

use jumpgate_types::base::{PartitionId, PartitionTable, Slot, SlotSet};

use super::world::World;

/// With this used percentage of its memory, a node takes no copies at all.
const OVERFULL: u64 = 170;
/// How soon a restarted node must be up.
const UP_WITHIN: Duration = Duration::from_secs(5);
/// By then all nodes know how full it is. This is less than it takes to declare a stream stalled.
const TOLD_WITHIN: Duration = Duration::from_millis(250);

impl World {
    /// Restarts all holders of a partition, one after the other, while no node has the memory to be filled. Nothing is
    /// expected any more of partitions that lose their last copy by this. Returns one that certainly has, if any.
    pub fn lose_partition(&mut self) -> Option<PartitionId> {
        let leader = self.leader()?;
        let table = self.newest_table()?;
        let (chosen, record) = table.iter().enumerate().find(|(_, record)| !record.in_sync.contains(leader))?;
        let holders = record.in_sync;
        let are_lost = table.iter().enumerate().filter(|(_, record)| record.in_sync.is_subset(holders));
        are_lost.for_each(|(number, _)| self.forgive(PartitionId(number as u16)));
        let slots = SlotSet::first(self.options.nodes);
        slots.iter().for_each(|slot| self.take_memory(slot, OVERFULL));
        self.run(TOLD_WITHIN);
        let mut remaining = holders;
        for slot in holders.iter() {
            remaining.remove(slot);
            self.kill(slot);
            self.run(Duration::from_millis(300));
            remaining.iter().for_each(|other| self.network.cut_both_ways(slot, other, false, true));
            self.start(slot);
            let is_up = self.run_until(UP_WITHIN, |world| world.is_up(slot));
            // This makes the node send its fullness to all others at once.
            self.take_memory(slot, OVERFULL);
            self.run(TOLD_WITHIN);
            self.network.calm();
            if !is_up {
                return None;
            }
        }
        slots.iter().for_each(|slot| self.take_memory(slot, 0));
        self.run(TOLD_WITHIN);
        self.newest_table()?[chosen].is_lost().then_some(PartitionId(chosen as u16))
    }

    fn newest_table(&self) -> Option<PartitionTable> {
        Some(self.node(self.leader()?)?.view().table.clone())
    }

    /// Whether the process in `slot` is up and has its vote.
    fn is_up(&self, slot: Slot) -> bool {
        let me = self.node(slot).map(|node| node.view().me);
        let Some(leader) = self.leader().and_then(|leader| self.node(leader)) else { return false };
        let is_voter = |me| leader.control().raft().is_some_and(|raft| raft.membership().voters.contains(&me));
        let view = leader.view();
        view.registered(slot) == me && view.up.contains(slot) && me.is_some_and(is_voter)
    }
}
