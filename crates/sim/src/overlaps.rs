//! A cluster with journals whose faults overlap. Nodes crash, pause, return and lose their disks independently of each other,
//! and links fail in one direction, while copies take seconds to fill. Pauses and kills also strike during a planned stop.
//!
//! After the faults, any minority stays away or hears nothing. The others must serve each partition of which they have a
//! current copy. For the rest, either an operator runs `jumpgate recover` once, or the absent nodes return.
//! `recovery_checks` watches every write meanwhile.

#[cfg(test)]
mod tests;

use std::time::Duration;

use jumpgate_types::base::{Rng, Slot, SlotSet};

use super::disk::Disk;
use super::network::Cut;
use super::power_cuts::Operator;
use super::restarts::start_if_ended;
use super::scenario::{Outcome, outcome_of};
use super::world::{World, WorldOptions};

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Overlaps {
    /// The options of the world.
    pub world: WorldOptions,
}

impl Overlaps {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        let world = WorldOptions { nodes, partitions: 6, keeps: true, journals: true, ..WorldOptions::default() };
        Self { world: WorldOptions { has_tiny_steps: true, ..world } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x07e7_1a95);
        let mut options = self.world.clone();
        options.replicas = options.replicas.or((rng.below(3) == 0).then_some(2));
        if rng.below(4) == 0 {
            "a secret that is long enough for a test".clone_into(&mut options.secrets);
        }
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
                process.journal.loads_for = operator.rng.duration(Duration::from_millis(1500));
            }
            if operator.await_promises() {
                // Not drawn from `rng`, so that the other seeds keep their course.
                if seed % 4 == 3 {
                    operator.disturb_stop();
                }
                operator.round_with_overlaps();
            }
            0
        })
    }
}

impl Operator<'_> {
    fn round_with_overlaps(&mut self) {
        self.work_until(Duration::from_secs(4), |_| false);
        self.world.network.bulk_delay = self.rng.duration(Duration::from_millis(120));
        let mut wiped = SlotSet::EMPTY;
        for _ in 0..2 + self.rng.below(7) {
            self.cause_fault(&mut wiped);
            let most = [100, 700, 2000, 2000, 5000][self.rng.below(5) as usize];
            self.work_for(most);
        }
        self.work_until(Duration::from_secs(6), |world| !world.is_any_paused());
        let absent = self.leave_out_minority(wiped);
        let all = SlotSet::first(self.world.options.nodes);
        let present = all.difference(absent);
        self.start_in_any_order(present);
        if !self.expect_current_copies_served(present) && self.rng.below(2) == 0 && !self.world.is_broken() {
            self.recover(present.lowest().expect("a majority is present"));
        }
        self.work_for(2000);
        self.world.network.calm();
        self.start_in_any_order(absent);
        // A new process shows that the last one in its slot has ended, and that may cost a partition its primary.
        self.work_until(Duration::from_millis(500), |_| false);
        if !self.expect_current_copies_served(all) && !self.world.is_broken() {
            self.recover(Slot(0));
        }
        self.await_promises();
    }

    /// Tells one node to stop. Meanwhile two others pause one after the other, and the first may be killed. All run again
    /// afterwards, and must serve.
    fn disturb_stop(&mut self) {
        self.work_until(Duration::from_secs(4), |_| false);
        self.world.count("disturbed stop");
        let stopping = self.any_slot();
        self.world.signal(stopping);
        for most_ms in [1000, 4000] {
            let paused = self.world.draw_other(&mut self.rng, stopping);
            let time = self.rng.duration(Duration::from_millis(most_ms));
            self.world.pause(paused, time);
            self.work_for(700);
        }
        if self.rng.below(3) == 0 {
            self.work_until(Duration::from_secs(10), |world| world.node(stopping).is_none());
        }
        self.world.kill(stopping);
        self.world.start(stopping);
        self.work_until(Duration::from_secs(4), |world| !world.is_any_paused());
        self.expect_current_copies_served(SlotSet::first(self.world.options.nodes));
        self.await_promises();
    }

    fn cause_fault(&mut self, wiped: &mut SlotSet) {
        let slot = self.any_slot();
        let time = self.rng.duration(Duration::from_secs(6));
        match self.rng.below(12) {
            0..=7 if self.world.node(slot).is_none() => self.world.start(slot),
            0 => self.world.kill(slot),
            1 | 2 => self.cut_power(slot),
            3 | 4 => {
                self.cut_power(slot);
                self.world.start(slot);
            }
            5 | 6 => {
                self.world.count("paused");
                self.world.pause(slot, time);
            }
            7 => self.world.suspend(slot, time),
            8 if wiped.is_empty() => {
                wiped.insert(slot);
                self.wipe(slot);
            }
            8 | 9 => {
                self.world.count("one-way link");
                let to = self.world.draw_other(&mut self.rng, slot);
                self.world.network.cuts.push(Cut { from: slot, to, pulse: true, stream: true });
            }
            10 => {
                self.world.count("power cut");
                self.slots().into_iter().for_each(|slot| self.cut_power(slot));
            }
            _ => self.start_in_any_order(SlotSet::first(self.world.options.nodes).without(slot)),
        }
    }

    /// Ends the process of `slot`, and gives its machine a new disk.
    pub(super) fn wipe(&mut self, slot: Slot) {
        self.world.count("disk lost");
        self.world.kill(slot);
        let process = &mut self.world.nodes[slot.index()];
        process.journal.disk = Disk::default();
        process.host.clear();
        self.world.histories.has_harmed_files = true;
        self.world.distrust_disk(slot, None);
        self.world.synced_writers.iter_mut().for_each(|writers| writers.note_lost_disk(slot));
    }

    /// Lets the machine of `slot` drop all that it receives.
    fn deafen(&mut self, slot: Slot) {
        self.world.count("input dropped");
        let others = SlotSet::first(self.world.options.nodes).without(slot);
        self.world.network.cuts.extend(others.iter().map(|from| Cut { from, to: slot, pulse: true, stream: true }));
    }

    /// Draws nodes that stay dead or hear nothing, and mends the links between the others. Together with the nodes whose
    /// disks were `wiped`, they are a minority.
    fn leave_out_minority(&mut self, wiped: SlotSet) -> SlotSet {
        let count = (self.world.options.nodes - 1) / 2 - wiped.len();
        let absent: SlotSet = (0..count).map(|_| self.any_slot()).collect();
        self.world.network.cuts.clear();
        for slot in absent.iter() {
            if self.rng.below(3) == 0 {
                self.deafen(slot);
                start_if_ended(self.world, slot);
            } else {
                self.cut_power(slot);
            }
        }
        self.work_for(1000);
        absent
    }

    fn start_in_any_order(&mut self, slots: SlotSet) {
        let mut left: Vec<Slot> = slots.iter().filter(|slot| self.world.node(*slot).is_none()).collect();
        let most = [0, 30, 1500, 5000][self.rng.below(4) as usize];
        while !left.is_empty() {
            self.work_for(most);
            let nth = self.rng.below(left.len() as u64) as usize;
            self.world.start(left.swap_remove(nth));
        }
    }
}
