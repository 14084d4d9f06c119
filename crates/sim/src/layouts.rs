//! Zones and chosen primaries. An operator edits the nodes' files one after the other, and the power may fail meanwhile.
//! Then a zone is lost at the first moment at which the status says `all full`.
//!
//! | promise | check |
//! |---|---|
//! | files that disagree move nothing | the zones in force stay until the last running node has the new ones |
//! | `all full` means two zones | each in-sync set has two of the zones in the operator's files |
//! | a zone that "can be lost" can | after its power fails, each partition has a primary, and `recovery_checks` finds no write lost |
//! | stand-ins keep two zones | the copies span two zones again while two still run |
//! | a chosen primary returns | it leads its database once all nodes are back |

#[cfg(test)]
mod tests;

use std::time::Duration;

use jumpgate_core::node::Node;
use jumpgate_core::placement::{KeyPlaces, Layout};
use jumpgate_types::base::{PartitionRecord, Rng, SlotSet};

use super::power_cuts::{ANSWERS_WITHIN, Operator};
use super::restarts::start_if_ended;
use super::scenario::{Outcome, draw_layout, outcome_of};
use super::world::{World, WorldOptions};

const ROUNDS: usize = 2;
/// The longest time from the death of a zone until the log has declared all its nodes down.
const FAILS_OVER_WITHIN: Duration = Duration::from_secs(5);

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Layouts {
    /// The options of the world.
    pub world: WorldOptions,
}

impl Layouts {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: WorldOptions { nodes, keeps: true, journals: true, ..WorldOptions::default() } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x1a_7007);
        let mut options = WorldOptions { has_tiny_steps: rng.below(2) == 0, ..self.world.clone() };
        options.replicas = options.replicas.or(Some(if rng.below(4) == 0 { 3 } else { 2 }));
        if rng.below(2) == 0 {
            options.layout = draw_layout(&mut rng, options.nodes);
        }
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
            }
            for _ in 0..ROUNDS {
                if operator.await_promises() {
                    operator.round_with_layouts();
                }
            }
            0
        })
    }
}

impl World {
    fn leading_node(&self) -> Option<&Node> {
        self.node(self.leader()?)
    }

    /// Whether the leader has `layout` in force, and its status says `all full` with all nodes up.
    fn is_full_with(&self, layout: &Layout) -> bool {
        self.leading_node().is_some_and(|node| {
            let view = node.view();
            let counts = || node.control().status(self.clock(view.me.slot)).partitions;
            **view.targets.layout() == *layout
                && view.up.len() == self.options.nodes
                && counts().full as usize == view.table.len().max(1)
        })
    }

    /// The first record, as the leader knows it, that `is_wrong`.
    fn find_record(&self, is_wrong: impl Fn(&PartitionRecord) -> bool) -> Option<PartitionRecord> {
        self.leading_node()?.view().table.iter().copied().find(is_wrong)
    }
}

/// The number of zones of `slots`. The check doesn't use the product's own count.
fn count_zones(layout: &Layout, slots: SlotSet) -> usize {
    let mut zones: Vec<_> = slots.iter().map(|slot| layout.zones.of(slot)).collect();
    zones.sort_unstable();
    zones.dedup();
    zones.len()
}

impl Operator<'_> {
    fn round_with_layouts(&mut self) {
        self.world.histories.is_gentle = true;
        let layout = draw_layout(&mut self.rng, self.world.options.nodes);
        self.change_layout(&layout);
        if self.await_full(&layout) {
            self.lose_a_zone(&layout);
        }
        self.slots().into_iter().for_each(|slot| start_if_ended(self.world, slot));
        let leads = |world: &World| {
            let Some(table) = world.leading_node().map(|node| &node.view().table) else { return false };
            let partition = |database| KeyPlaces::of_database(database, world.options.partitions).index();
            layout
                .chosen()
                .all(|(database, slot)| table.get(partition(database)).is_some_and(|it| it.primary == Some(slot)))
        };
        if self.await_full(&layout) && !self.work_until(ANSWERS_WITHIN, leads) && !self.world.is_broken() {
            self.world.complain(format!("layout: the chosen primaries of {layout:?} don't all lead"));
        }
    }

    /// Edits one file after the other. The power may fail between two of them, or while copies move.
    fn change_layout(&mut self, layout: &Layout) {
        let in_force = |world: &World| world.leading_node().map(|node| node.view().targets.layout().zones.clone());
        let (mut left, mut before) = (self.slots(), in_force(self.world));
        let cut_at =
            (self.rng.below(2) == 0).then(|| self.rng.below(2) as usize * self.rng.below(left.len() as u64) as usize);
        let most_ms = [0, 600, 3000][self.rng.below(3) as usize] / left.len() as u64;
        self.world.count("layout changed");
        while !left.is_empty() {
            if before.is_some() && in_force(self.world).is_some_and(|now| Some(now) != before) {
                return self
                    .world
                    .complain(format!("layout: the zones have changed, and the files of {left:?} haven't"));
            }
            let slot = left.swap_remove(self.rng.below(left.len() as u64) as usize);
            self.world.edit_layout(slot, layout);
            self.work_for(if left.is_empty() { 600 } else { most_ms });
            if cut_at == Some(left.len()) {
                self.world.count("power cut amid a change of layout");
                self.slots().into_iter().for_each(|slot| self.cut_power(slot));
                self.start_all();
                self.cure();
                before = in_force(self.world);
            }
        }
    }

    fn await_full(&mut self, layout: &Layout) -> bool {
        if !self.work_until(ANSWERS_WITHIN, |world| world.is_full_with(layout)) && !self.world.is_broken() {
            let status = self
                .world
                .leading_node()
                .and_then(|it| it.control().layout_status(self.world.clock(it.view().me.slot)));
            self.world.complain(format!("layout: the cluster doesn't become full with {layout:?}: {status:?}"));
        }
        let spans = |slots| count_zones(layout, slots) >= 2;
        let all = SlotSet::first(self.world.options.nodes);
        let wrong = self.world.find_record(|record| spans(all) && !spans(record.in_sync));
        if let Some(record) = wrong.filter(|_| !self.world.is_broken()) {
            self.world.complain(format!("layout: all is full, and {record:?} lies in one zone of {layout:?}"));
        }
        !self.world.is_broken()
    }

    /// Cuts the power of a zone that can be lost, if the leader names one.
    fn lose_a_zone(&mut self, layout: &Layout) {
        let Some(leader) = self.world.leading_node() else { return };
        let status = leader.control().layout_status(self.world.clock(leader.view().me.slot)).unwrap_or_default();
        let spare = layout.zones.iter().zip(&status.zones).filter(|(_, status)| status.can_be_lost());
        let spare: Vec<SlotSet> = spare.map(|((_, slots), _)| slots).collect();
        if spare.is_empty() {
            return;
        }
        let lost = spare[self.rng.below(spare.len() as u64) as usize];
        let rest = SlotSet::first(self.world.options.nodes).difference(lost);
        let losses = self.world.counts.get("writes lost").copied();
        self.world.count("zone lost");
        lost.iter().for_each(|slot| self.cut_power(slot));
        let has_failed_over = |world: &World| {
            world.leading_node().is_some_and(|node| node.view().up == rest)
                && world.find_record(|record| record.primary.is_none()).is_none()
        };
        if !self.work_until(FAILS_OVER_WITHIN, has_failed_over) && !self.world.is_broken() {
            let record = self.world.find_record(|record| record.primary.is_none());
            return self
                .world
                .complain(format!("layout: the zone {lost:?} could be lost, and now {record:?} isn't served"));
        }
        let wrong = self.world.find_record(|record| count_zones(layout, record.members()) < 2);
        if let Some(record) = wrong.filter(|_| count_zones(layout, rest) >= 2) {
            return self.world.complain(format!("layout: {record:?} has no stand-in in another zone of {layout:?}"));
        }
        self.work_for(2500);
        if self.world.counts.get("writes lost").copied() != losses {
            self.world.complain(format!("layout: writes are lost with the zone {lost:?}"));
        }
    }
}
