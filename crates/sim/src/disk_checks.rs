//! Reads from the synced bytes which copies are on disks, and checks that each gets there in time. `disk_ledger` keeps the notes.
//!
//! | promise of docs/operating/journal.md | checked by |
//! |---|---|
//! | a sound disk has each copy within two seconds, plus the time of its scans and of two syncs | this file |
//! | a partition may wait only if no present holder is on disk | `recover` |
//! | more than two seconds may go only from a copy out of memory, until its scan | `journal_checks` |
//! | a new cluster may wait only until a majority has synced its state | `power_cuts` |

use std::time::Duration;

use jumpgate_core::node::Node;
use jumpgate_core::replica::Replica;
use jumpgate_types::base::{Feature, PartitionId, Slot, SlotSet};

use super::checks::replica;
use super::disk_ledger::{Machines, ScanTime, Wait};
use super::journals::Synced;
use super::majorities::leading;
use super::world::World;

/// What the manual allows for a checkpoint, beside the time of the scans and of two syncs.
const ON_DISK_WITHIN: Duration = Duration::from_secs(2);

impl World {
    /// Stops counting on the disk of `slot` until its next checkpoint, for one partition or for all.
    pub(super) fn distrust_disk(&mut self, slot: Slot, only: Option<PartitionId>) {
        let unix_ms = self.unix_ms();
        self.histories.disks.distrust(self.now, unix_ms, slot, only);
    }

    /// Follows the holders, if the node in `slot` leads.
    pub(super) fn follow_holders(&mut self, slot: Slot) {
        let Some(node) = &self.nodes[slot.index()].node else { return };
        let leads = node.view().is_leader() && node.view().settings.is_some();
        if !self.options.keeps || !self.options.journals || !leads || self.histories.disks.knows(node.view()) {
            return;
        }
        let all = SlotSet::first(self.nodes.len());
        let machines = Machines {
            running: self.running().into_iter().collect(),
            sound: all.iter().filter(|slot| self.nodes[slot.index()].journal.is_sound(self.now)).collect(),
            source: &|slot, partition| self.nodes[slot.index()].journal.unwritten.get(&partition).copied(),
            recorded_holders: &|partition| {
                let is_member = |other: &Node| other.view().cluster == node.view().cluster;
                let members = self.nodes.iter().filter(|process| process.node.as_ref().is_some_and(is_member));
                members.filter_map(|process| process.journal.loaded_holders.get(partition.index())).copied().collect()
            },
        };
        let unix_ms = self.unix_ms();
        self.histories.disks.follow(self.now, unix_ms, node, &machines);
    }

    /// Reads what the disk of `slot` has, now that a sync has ended.
    pub(super) fn note_synced_copies(&mut self, slot: Slot) {
        if !self.histories.disks.awaits_sync_of(slot) {
            return;
        }
        let Some(Synced { holdings: Some(holdings), is_damaged, .. }) = self.read_synced(slot) else { return };
        self.histories.disks.note_state(slot, &holdings, self.options.nodes);
        let host = &mut self.nodes[slot.index()].journal;
        // The damage ends when the file is set aside. Any new damage must not pass for a fault of the disk.
        host.has_damaged_file &= is_damaged;
        if host.is_sound(self.now) {
            for partition in self.histories.disks.note_checkpoints(slot, &holdings, host.clock_behind) {
                host.unwritten.remove(&partition);
            }
        }
    }

    /// Checks that no copy of `slot` is overdue on its disk. Call it at each step of its journal.
    pub(super) fn check_awaited_copies(&mut self, slot: Slot) {
        let partitions = self.histories.disks.awaited_from(slot);
        if partitions.is_empty() || self.may_fork {
            return;
        }
        // A journal scans one copy at a time: first those that it lacks, but only after the scan that is under way.
        let all = (0..self.options.partitions).map(PartitionId);
        let times = all.map(|partition| (partition, self.scan_time(slot, partition)));
        let (mut scan_times, others): (Vec<_>, Vec<_>) = times.partition(|(of, _)| partitions.contains(of));
        scan_times.extend(others.into_iter().max_by_key(|(_, time)| time.copy));
        // The sync that is under way when the checkpoint comes, and the one that has it.
        let syncs = 2 * self.nodes[slot.index()].journal.disk.sync_takes;
        for partition in partitions {
            if !self.can_write_down(slot, partition) {
                self.histories.disks.note_hindrance(self.now, slot, partition);
            } else if let Some(Wait { time, scans }) =
                self.histories.disks.note_wait(self.now, slot, partition, &scan_times)
                && time > ON_DISK_WITHIN + scans + syncs
            {
                return self.complain(format!(
                    "journal: the sound disk of {slot} lacks {partition} after {time:.1?}, \
                     with {scans:.1?} for scans and {syncs:.1?} for syncs"
                ));
            }
        }
    }

    /// Whether the holder in `slot` has what a checkpoint of `partition` needs: a sound disk, a primary that serves, and
    /// touch with the leader and the other holders.
    fn can_write_down(&self, slot: Slot, partition: PartitionId) -> bool {
        let Some(view) = leading(self).map(Node::view) else { return false };
        let Some(record) = view.record(partition) else { return false };
        let involved = record.in_sync.with(view.me.slot);
        let takes_part = |slot: Slot| {
            let process = &self.nodes[slot.index()];
            let is_member = |node: &Node| view.registered(slot) == Some(node.view().me) && !node.view().has_ended;
            process.node.as_ref().is_some_and(is_member)
                && process.paused_until <= self.now
                && involved.iter().all(|to| !self.network.is_cut(slot, to, |_| true))
        };
        let has_begun = |copy: &Replica| copy.epoch_start().is_some_and(|start| start <= copy.committed().seq);
        let primary = record.primary.and_then(|primary| replica(self.node(primary)?, partition));
        // While all nodes stop, the leader doesn't record that a journal has caught up.
        let stays_behind =
            self.histories.disks.behind().contains(slot) && self.nodes[view.me.slot.index()].host.is_told;
        view.level.has(Feature::Journals)
            && !stays_behind
            && primary.is_some_and(has_begun)
            && self.nodes[slot.index()].journal.is_sound(self.now)
            && involved.iter().all(takes_part)
    }

    /// How long the journal of `slot` takes to scan its copy of `partition`, by the size of that.
    fn scan_time(&self, slot: Slot, partition: PartitionId) -> ScanTime {
        let Some(copy) = self.node(slot).and_then(|node| replica(node, partition)) else { return ScanTime::default() };
        let host = &self.nodes[slot.index()].journal;
        let table = copy.table();
        ScanTime {
            copy: host.scan_time(table.len() + table.row_count(), table.bytes(), self.options.has_tiny_steps),
            written_rows: host.scan_time(self.histories.rows_written(partition), 0, self.options.has_tiny_steps),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use jumpgate_types::base::Instant;
    use jumpgate_types::base::rule::Rule;

    use super::*;
    use crate::majorities::SERVES_WITHIN;
    use crate::power_cuts::Operator;
    use crate::stories::{assert_needed, tell};
    use crate::{Overlaps, WorldOptions};

    fn two_copies(nodes: usize) -> WorldOptions {
        WorldOptions { replicas: Some(2), ..Overlaps::of(nodes).world }
    }

    fn cut_power_and_start(operator: &mut Operator<'_>, slots: &[u8]) {
        operator.kill(slots);
        operator.start(slots);
        operator.work_until(SERVES_WITHIN, |world| world.unserved().is_empty());
    }

    #[test]
    fn a_new_copy_is_overdue_on_a_disk_that_only_claims_to_sync() {
        for ignores_syncs in [false, true] {
            let complaints = tell(&two_copies(3), 0, &|operator| {
                operator.disk(0).ignores_syncs = ignores_syncs;
                operator.kill(&[1]);
                operator.work(3);
            });
            assert_eq!(complaints.contains("the sound disk of s1 lacks"), ignores_syncs, "{complaints}");
            assert_eq!(complaints.is_empty(), !ignores_syncs, "{complaints}");
        }
    }

    #[test]
    fn a_partition_is_owed_from_the_first_sync_of_its_holders() {
        assert_needed(Rule::CurrentCopiesRevive, "don't serve p0", &two_copies(5), |operator| {
            let holders = operator.world.histories.disks.on_disk(PartitionId(0));
            assert!(holders.len() == 2 && operator.world.now.since(Instant::ZERO) < Duration::from_secs(3));
            cut_power_and_start(operator, &Vec::from_iter(holders.iter().map(|slot| slot.0)));
            operator.expect_current_copies_served(SlotSet::first(5));
        });
    }

    /// The third of three nodes outlasts the others, and the next cluster is founded with its memory. Scans take seconds.
    fn restore_from_memory(operator: &mut Operator<'_>) {
        operator.work(10);
        operator.world.nodes.iter_mut().for_each(|process| process.journal.scans_slowly = true);
        operator.kill(&[0]);
        // Its journal misses the last writes, so it can't build on its earlier snapshots.
        operator.world.nodes[2].journal.hangs_until = operator.world.now + Duration::from_millis(2500);
        operator.work_until(Duration::from_millis(500), |_| false);
        cut_power_and_start(operator, &[0, 1]);
    }

    #[test]
    fn a_copy_from_memory_may_lose_more_than_two_seconds_until_it_is_scanned() {
        let has_lost_more = Cell::new(false);
        for seed in (0..8).take_while(|_| !has_lost_more.get()) {
            let complaints = tell(&two_copies(3), seed, &|operator| {
                restore_from_memory(operator);
                operator.work_until(Duration::from_millis(2200), |_| false);
                operator.world.histories.is_gentle = true;
                cut_power_and_start(operator, &[0, 1, 2]);
                operator.work(1);
                has_lost_more.set(operator.world.counts.contains_key("unwritten copy lost"));
            });
            assert_eq!(complaints, "", "seed {seed}");
        }
        assert!(has_lost_more.get(), "no seed has lost more than two seconds");
    }

    #[test]
    fn a_copy_from_memory_has_no_excuse_once_it_is_scanned() {
        let complaints = tell(&two_copies(3), 0, &|operator| {
            restore_from_memory(operator);
            operator.work(10);
            let synced: Vec<_> = (0..3).map(|slot| operator.disk(slot).synced_part()).collect();
            operator.work(3);
            operator.kill(&[0, 1, 2]);
            synced.into_iter().enumerate().for_each(|(slot, disk)| *operator.disk(slot) = disk);
            operator.world.histories.is_gentle = true;
            cut_power_and_start(operator, &[0, 1, 2]);
        });
        assert!(complaints.contains("no operator was asked"), "{complaints}");
    }

    /// The holders of the first partition die in turn. The last one is new, and is filling the node that died first, which
    /// is returned.
    fn lose_new_holder_in_a_fill(operator: &mut Operator<'_>, is_on_disk: bool) -> Slot {
        let partition = PartitionId(0);
        let holders = |world: &World| world.histories.disks.holders(partition);
        operator.work(10);
        let before = holders(operator.world);
        let [first, second] = Vec::from_iter(before.iter())[..] else { panic!("{before:?} aren't two") };
        let new = SlotSet::first(3).difference(before).iter().next().expect("there are three nodes");
        if !is_on_disk {
            operator.disk(new.index()).stalled_until = Instant::FAR;
        }
        operator.kill(&[first.0]);
        assert!(operator.work_until(SERVES_WITHIN, |world| holders(world).contains(new)));
        operator.work(1);
        operator.start(&[first.0]);
        let is_learner = |world: &World| {
            let record = leading(world).and_then(|node| node.view().record(partition));
            record.is_some_and(|record| record.learners.contains(first))
        };
        assert!(operator.world.run_until(SERVES_WITHIN, is_learner));
        operator.kill(&[second.0]);
        let is_half_filled = |world: &World| {
            let copy = world.node(first).and_then(|node| replica(node, partition));
            holders(world).len() == 1 && copy.is_some_and(|copy| !copy.table().is_empty() && !copy.holds_all())
        };
        assert!(operator.world.run_until(SERVES_WITHIN, is_half_filled));
        operator.kill(&[new.0]);
        first
    }

    #[test]
    fn an_unfinished_fill_excuses_a_wait_only_at_a_survivor_and_without_a_holder_on_disk() {
        let is_excused = |world: &World| world.histories.disks.is_only_in_unfinished_fill(PartitionId(0));
        for (survives, is_on_disk) in [(true, false), (false, false), (true, true)] {
            let complaints = tell(&WorldOptions { has_tiny_steps: true, ..two_copies(3) }, 0, &|operator| {
                let filled = lose_new_holder_in_a_fill(operator, is_on_disk);
                if !survives {
                    operator.kill(&[filled.0]);
                }
                operator.start_all();
                let may_wait = survives && !is_on_disk;
                assert_eq!(operator.work_until(SERVES_WITHIN, is_excused), may_wait);
                operator.world.histories.is_gentle = true;
                operator.cure();
                assert!(operator.world.unserved().is_empty() && !is_excused(operator.world));
                assert_eq!(operator.world.counts.contains_key("recover"), may_wait);
            });
            assert_eq!(complaints, "", "survives: {survives}, on disk: {is_on_disk}");
        }
    }

    #[test]
    fn a_new_cluster_is_unrecorded_only_until_a_majority_has_synced_its_state() {
        let mut world = World::new(two_copies(3), 0);
        let is_unrecorded = |world: &World| world.histories.disks.is_unrecorded(PartitionId(0));
        world.nodes[1].journal.disk.stalled_until = world.now + Duration::from_secs(1);
        world.nodes[2].journal.disk.stalled_until = Instant::FAR;
        world.run(Duration::from_millis(900));
        assert!(is_unrecorded(&world));
        world.run(Duration::from_millis(200));
        assert!(!is_unrecorded(&world));
    }
}
