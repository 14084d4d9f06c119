//! A scenario for rolling restarts by the manual, with sound but slow disks. The operator stops the next node at the
//! first moment at which `/readyz/copies` or the status allows it. In some seeds two nodes are drained at once
//! instead, which replaces all copies of some partitions, and one of them is restarted. At last the power fails.
//!
//! | promise | check |
//! |---|---|
//! | no partition is left on no disk | by the synced bytes, some holder is on disk: always, and besides a node that stops |
//! | no pod leaves its Service | a node that has had its copies keeps saying so |
//! | nothing hangs | each stop and each wait ends, and each stand-in leaves |

use std::time::Duration;

use jumpgate_core::node::Node;
use jumpgate_types::api::{AdminAction, Database, Key, KeySpace};
use jumpgate_types::base::{Level, PartitionId, Rng, Slot, SlotSet};

use super::majorities::leading;
use super::power_cuts::Operator;
use super::requests::node_name;
use super::restarts::start_if_ended;
use super::scenario::{Outcome, outcome_of};
use super::world::{World, WorldOptions};

/// A stop takes about two seconds.
const ENDS_WITHIN: Duration = Duration::from_secs(8);
/// The slow scans of all copies of a node take some seconds.
const READY_WITHIN: Duration = Duration::from_secs(40);

/// The scenario.
#[derive(Clone, Debug)]
pub struct RollingRestarts {
    /// The options of the world.
    pub world: WorldOptions,
}

/// What the operator waits for after each restart.
#[derive(Clone, Copy, Debug)]
enum Signal {
    /// `/readyz/copies` of the restarted node.
    Readiness,
    /// `all full` in the status of this node.
    AllFull(Slot),
}

impl RollingRestarts {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        let world = WorldOptions { nodes, partitions: 6, keeps: true, journals: true, ..WorldOptions::default() };
        Self { world: WorldOptions { has_tiny_steps: true, replicas: Some(2), ..world } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x0510_d15c);
        let mut options = self.world.clone();
        let is_upgrade = rng.below(4) == 0;
        if is_upgrade {
            let earlier = [Level::FIFTH, Level::SIXTH, Level::SEVENTH][rng.below(3) as usize];
            options.releases = vec![earlier; options.nodes];
        }
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            if operator.await_promises() {
                let signal =
                    if operator.rng.below(2) == 0 { Signal::Readiness } else { Signal::AllFull(operator.any_slot()) };
                if is_upgrade && self.world.nodes == 3 {
                    operator.restart_in_turn(3, signal);
                    operator.try_steps(Operator::finish_upgrade);
                } else if !is_upgrade && self.world.nodes > 3 && operator.rng.below(2) == 0 {
                    operator.drain_and_restart(signal);
                } else {
                    operator.restart_in_turn(2, signal);
                }
            }
            if !operator.world.is_broken() {
                operator.slots().into_iter().for_each(|slot| operator.cut_power(slot));
                operator.world.nodes.iter_mut().for_each(|process| process.journal.scans_slowly = false);
                operator.start_all();
                operator.cure();
            }
            0
        })
    }
}

impl Operator<'_> {
    fn slow_down_disks(&mut self) {
        self.work_until(Duration::from_secs(3), |_| false);
        for process in &mut self.world.nodes {
            process.journal.scans_slowly = true;
            process.journal.disk.sync_takes = self.rng.duration(Duration::from_millis(600));
        }
    }

    /// Slows down all journals as much as those of restarted nodes. Only a journal that starts with slow scans takes a
    /// step for each row, so the power is cut.
    fn reboot_with_slow_disks(&mut self) -> Result<(), String> {
        self.slow_down_disks();
        self.slots().into_iter().for_each(|slot| self.cut_power(slot));
        self.start_all();
        self.cure();
        let observer = self.any_slot();
        if self.work_until(READY_WITHIN, |world| world.is_all_full_at(observer)) {
            Ok(())
        } else {
            Err("`all full` doesn't come after a power cut".to_owned())
        }
    }

    /// Takes these `steps`, unless the run has failed already.
    fn try_steps(&mut self, steps: impl FnOnce(&mut Self) -> Result<(), String>) {
        if !self.world.is_broken()
            && let Err(complaint) = steps(self)
            && !self.world.is_broken()
        {
            self.world.complain(format!("rolling restart: {complaint}"));
        }
    }

    /// Restarts `count` nodes. The second meets what the first has left, and further ones meet nothing new.
    fn restart_in_turn(&mut self, count: usize, signal: Signal) {
        self.slow_down_disks();
        let mut slots = self.slots();
        slots.rotate_left(self.any_slot().index());
        self.try_steps(|operator| {
            slots.into_iter().take(count).try_for_each(|slot| operator.restart_node(slot, signal))?;
            operator.await_dismissals()
        });
    }

    fn drain_and_restart(&mut self, signal: Signal) {
        self.try_steps(|operator| {
            operator.reboot_with_slow_disks()?;
            let drained = operator.drain_owners()?;
            let observer = operator.any_slot();
            if !operator.watch(None, READY_WITHIN, |world| world.is_all_full_at(observer))? {
                return Err("`all full` doesn't come after the drains".to_owned());
            }
            drained.iter().take(1).try_for_each(|slot| operator.restart_node(slot, signal))?;
            operator.await_dismissals()
        });
    }

    fn finish_upgrade(&mut self) -> Result<(), String> {
        self.ask_leader(&AdminAction::FinishUpgrade, |world| world.level() == Level::NEWEST)
    }

    /// Drains both owners of database 0, which has the largest copies. Returns them when they hold nothing.
    fn drain_owners(&mut self) -> Result<SlotSet, String> {
        let view = leading(self.world).ok_or("no node leads")?.view();
        let key = Key::in_space(KeySpace::Database(Database::default()), b"any").expect("it is short");
        let owners = view.targets.owners(self.world.partition_of(&key)).set();
        owners.iter().try_for_each(|slot| self.drain(slot))?;
        self.await_dismissals()?;
        self.world.count("two nodes drained with slow disks");
        Ok(owners)
    }

    fn drain(&mut self, slot: Slot) -> Result<(), String> {
        let drains = |world: &World| {
            let state = leading(world).and_then(|node| node.control().state());
            state.is_some_and(|state| state.roster().draining.contains(slot))
        };
        self.ask_leader(&AdminAction::Drain { node: node_name(slot) }, drains)
    }

    /// Asks for `action` until it `is_done`.
    fn ask_leader(&mut self, action: &AdminAction, is_done: impl Fn(&World) -> bool) -> Result<(), String> {
        let deadline = self.world.now + ENDS_WITHIN;
        while !is_done(self.world) {
            if self.world.now >= deadline || self.world.is_broken() {
                return Err(format!("{action:?} has no effect"));
            }
            if let Some(leader) = self.world.leader() {
                self.world.admin(leader, action.clone());
            }
            self.watch(None, Duration::from_millis(500), &is_done)?;
        }
        Ok(())
    }

    fn await_dismissals(&mut self) -> Result<(), String> {
        if self.watch(None, READY_WITHIN, World::has_only_owners)? {
            Ok(())
        } else {
            Err("a stand-in stays".to_owned())
        }
    }

    fn restart_node(&mut self, slot: Slot, signal: Signal) -> Result<(), String> {
        self.check_any_may_stop(signal)?;
        self.world.signal(slot);
        if !self.watch(Some(slot), ENDS_WITHIN, |world| world.node(slot).is_none())? {
            return Err(format!("the stop of {slot} hangs"));
        }
        let pause = self.rng.duration(Duration::from_secs(2));
        self.watch(Some(slot), pause, |_| false)?;
        self.world.install(slot, Level::NEWEST);
        start_if_ended(self.world, slot);
        let may_continue = |world: &World| match signal {
            Signal::Readiness => world.has_its_copies(slot),
            Signal::AllFull(observer) => world.is_all_full_at(observer),
        };
        if !self.watch(Some(slot), READY_WITHIN, may_continue)? {
            return Err(format!("{signal:?} doesn't come after the restart of {slot}"));
        }
        self.world.count("node restarted with a slow disk");
        self.check_any_may_stop(signal)
    }

    /// Fails unless the operator, who has got the `signal`, could stop any node next.
    fn check_any_may_stop(&self, signal: Signal) -> Result<(), String> {
        for slot in self.slots() {
            if let Some(partition) = self.world.find_on_no_disk(SlotSet::EMPTY.with(slot)) {
                return Err(format!("{signal:?} lets {slot} stop, and no other disk has {partition}"));
            }
        }
        Ok(())
    }

    /// Works until `is_done`, and returns whether that came in time. Fails if a promise is broken. Only the node
    /// that is `restarted` may cease to be ready.
    fn watch(
        &mut self,
        restarted: Option<Slot>,
        most: Duration,
        is_done: impl Fn(&World) -> bool,
    ) -> Result<bool, String> {
        let mut ready = self.slots();
        ready.retain(|other| Some(*other) != restarted && self.world.has_its_copies(*other));
        let find_fault = |world: &World| {
            if let Some(partition) = world.find_on_no_disk(SlotSet::EMPTY) {
                return Some(format!("no holder has {partition} on its disk"));
            }
            let unready = ready.iter().find(|other| !world.has_its_copies(**other))?;
            Some(format!("{unready} is no longer ready"))
        };
        self.work_until(most, |world| is_done(world) || find_fault(world).is_some());
        find_fault(self.world).map_or(Ok(is_done(self.world)), Err)
    }
}

impl World {
    /// A partition that no holder has on its disk, apart from those in `ignored`.
    fn find_on_no_disk(&self, ignored: SlotSet) -> Option<PartitionId> {
        let mut partitions = (0..self.options.partitions).map(PartitionId);
        partitions.find(|partition| self.histories.disks.on_disk(*partition).is_subset(ignored))
    }

    /// Whether each partition is in sync on its owners, and on no other node.
    fn has_only_owners(&self) -> bool {
        let Some(view) = leading(self).map(Node::view) else { return false };
        let mut records = (0..).map(PartitionId).zip(view.table.iter());
        records.all(|(partition, record)| record.in_sync == view.targets.owners(partition).set())
    }

    /// What `/readyz/copies` adds to `/readyz`.
    fn has_its_copies(&self, slot: Slot) -> bool {
        self.node(slot).is_some_and(|node| node.view().filled && node.control().has_passed_disk_wait())
    }

    /// Whether the status of `observer` says `all full`, with all present processes as voters and no learner.
    fn is_all_full_at(&self, observer: Slot) -> bool {
        let Some(node) = self.node(observer) else { return false };
        let view = node.view();
        let is_member = |slot: Slot| {
            view.up.contains(slot)
                && self.node(slot).map(Node::view).is_some_and(|own| view.registered(slot) == Some(own.me))
        };
        if !SlotSet::first(self.nodes.len()).iter().all(is_member)
            || view.table.iter().any(|record| !record.learners.is_empty())
        {
            return false;
        }
        let status = node.control().status(self.clock(observer));
        status.partitions.full == status.partitions.total
            && status.nodes.iter().all(|node| node.voter)
            && node.control().journal_status(self.clock(observer)).awaited_disks.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Instant;
    use jumpgate_types::base::rule::Rule;

    use super::*;
    use crate::stories::{assert_needed, tell};

    const LAST_DISK: &str = "no other disk has";

    fn options() -> WorldOptions {
        RollingRestarts::of(3).world
    }

    #[test]
    fn a_restarted_node_is_ready_only_when_its_copies_are_on_its_disk() {
        assert_needed(Rule::ReadinessAwaitsTheDisk, LAST_DISK, &options(), |operator| {
            operator.restart_in_turn(3, Signal::Readiness);
        });
    }

    #[test]
    fn the_status_is_all_full_only_when_all_copies_are_on_disks() {
        assert_needed(Rule::FullStatusAwaitsDisks, LAST_DISK, &options(), |operator| {
            operator.restart_in_turn(3, Signal::AllFull(Slot(0)));
        });
    }

    #[test]
    fn a_node_stays_ready_when_it_gets_further_copies() {
        assert_needed(Rule::ReadinessOutlastsNewCopies, "no longer ready", &options(), |operator| {
            operator.restart_in_turn(3, Signal::Readiness);
        });
    }

    #[test]
    fn founders_are_ready_without_their_disks() {
        assert_needed(Rule::FoundersAwaitNoDisk, "a founder waits", &options(), |operator| {
            operator.kill(&[0, 1, 2]);
            operator.world.nodes.iter_mut().for_each(|process| process.journal.scans_slowly = true);
            operator.start(&[0, 1, 2]);
            let is_filled = |world: &World, slot| world.node(Slot(slot)).is_some_and(|node| node.view().filled);
            assert!(operator.work_until(READY_WITHIN, |world| (0..3).all(|slot| is_filled(world, slot))));
            if !(0..3).all(|slot| operator.world.has_its_copies(Slot(slot))) {
                operator.world.complain("a founder waits for its disk".to_owned());
            }
        });
    }

    #[test]
    fn after_a_power_cut_the_status_is_all_full_only_when_the_new_journals_have_the_copies() {
        let complaints = tell(&options(), 0, &|operator| {
            operator.slow_down_disks();
            operator.kill(&[0, 1, 2]);
            operator.start(&[0, 1, 2]);
            assert!(operator.work_until(READY_WITHIN, |world| world.is_all_full_at(Slot(0))));
            let world = &*operator.world;
            for slot in operator.slots() {
                let awaited = world.histories.disks.awaited_from(slot);
                assert!(awaited.is_empty(), "the journal of {slot} lacks {awaited:?}");
            }
        });
        assert_eq!(complaints, "");
    }

    #[test]
    fn a_long_sync_is_awaited_and_a_hung_disk_is_not() {
        assert_needed(Rule::TroubledDisksAreNotAwaited, "is awaited", &options(), |operator| {
            operator.kill(&[2]);
            operator.work(2);
            operator.start(&[2]);
            operator.disk(2).stalled_until = Instant::FAR;
            let may_continue = |world: &World| world.has_its_copies(Slot(2)) && world.is_all_full_at(Slot(0));
            let has_any_signal = |world: &World| world.has_its_copies(Slot(2)) || world.is_all_full_at(Slot(0));
            assert!(!operator.work_until(Duration::from_secs(12), has_any_signal), "a long sync isn't awaited");
            if !operator.work_until(Duration::from_secs(15), may_continue) {
                operator.world.complain("a hung disk is awaited".to_owned());
            }
        });
    }

    #[test]
    fn old_copies_stay_until_the_new_ones_are_on_disks() {
        assert_needed(Rule::StandInsAwaitDisks, "no holder has", &RollingRestarts::of(4).world, |operator| {
            operator.try_steps(|operator| {
                operator.reboot_with_slow_disks()?;
                (0..4).for_each(|slot| operator.disk(slot).sync_takes = Duration::from_millis(700));
                operator.drain_owners().map(drop)
            });
        });
    }

    #[test]
    fn stand_ins_leave_while_journals_are_turned_off() {
        assert_needed(Rule::AbsentJournalsAreReported, "a stand-in stays", &options(), |operator| {
            operator.world.options.journals = false;
            for slot in operator.slots() {
                operator.world.signal(slot);
                assert!(operator.work_until(ENDS_WITHIN, |world| world.node(slot).is_none()));
                // Meanwhile the others forget that a node with a journal has asked them.
                operator.work(if slot == Slot(2) { 6 } else { 1 });
                start_if_ended(operator.world, slot);
                let is_done = |world: &World| world.has_its_copies(slot) && world.has_only_owners();
                if !operator.work_until(ENDS_WITHIN, is_done) {
                    return operator.world.complain("a stand-in stays".to_owned());
                }
            }
        });
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn slow_rolling_restarts_leave_no_partition_on_no_disk() {
        for seed in 0..6 {
            assert_eq!(RollingRestarts::of(3 + seed as usize % 3).run(seed).complaints, [""; 0], "seed {seed}");
        }
    }
}
