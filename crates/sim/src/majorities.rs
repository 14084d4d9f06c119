//! A cluster with journals in which a minority of the nodes is absent: dead, cut off or paused. The others must go on by
//! themselves, also after further power cuts and while members change. `power_cuts` has the operator and its clients.
//!
//! | after | the majority must |
//! |---|---|
//! | one fault of a healthy cluster | serve within [`SERVES_WITHIN`], except a partition whose only present holders have died before they were on disk |
//! | further cuts, each with another minority absent | serve each partition of which they have a current copy, and name the holders of the others |
//! | trouble with disks | serve, or say what it waits for and offer `recover` |
//!
//! The checks of every input find two leaders, overlapping leases, and losses beyond those of a power cut.

#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::time::Duration;

use jumpgate_core::journal::Disk as _;
use jumpgate_core::node::Node;
use jumpgate_types::api::AdminAction;
use jumpgate_types::base::{Instant, PartitionId, Rng, Slot, SlotSet};

use super::power_cuts::Operator;
use super::requests::node_name;
use super::restarts::start_if_ended;
use super::scenario::{Outcome, outcome_of, why_not_whole};
use super::world::{World, WorldOptions};

/// How long a majority may take to serve.
pub(super) const SERVES_WITHIN: Duration = Duration::from_secs(10);
const ROUNDS: usize = 2;

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Majorities {
    /// The options of the world.
    pub world: WorldOptions,
}

impl Majorities {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: WorldOptions { nodes, partitions: 6, keeps: true, journals: true, ..WorldOptions::default() } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x3a_1047);
        let secrets =
            if rng.below(4) == 0 { "a secret that is long enough for a test".to_owned() } else { String::new() };
        let options = WorldOptions { has_tiny_steps: rng.below(3) > 0, secrets, ..self.world.clone() };
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
                process.journal.loads_for = operator.rng.duration(Duration::from_millis(1500));
            }
            (0..ROUNDS).for_each(|_| operator.round_with_absences());
            0
        })
    }
}

impl Operator<'_> {
    fn round_with_absences(&mut self) {
        if !self.await_promises() {
            return;
        }
        if self.world.histories.has_full_disk {
            // The copies of a mended journal are current from its next checkpoint on.
            self.work_until(Duration::from_secs(2), |_| false);
        }
        let is_gentle = self.rng.below(3) > 0;
        let histories = &mut self.world.histories;
        (histories.is_gentle, histories.is_blind, histories.has_accepted_loss) = (is_gentle, false, false);
        (histories.has_harmed_files, histories.has_full_disk) = (false, false);
        self.work_for(700);
        let set_aside = self.set_aside();
        let smallest = self.maybe_change_members();
        let is_plain = is_gentle && smallest == self.world.options.nodes;
        if !is_gentle {
            self.harm_disk();
        }
        let mut absent = self.draw_minority(smallest);
        let is_reachable = self.lose_majority(absent);
        let mut must_serve = is_plain;
        let cuts = if self.rng.below(2) == 0 { 0 } else { 1 + self.rng.below(3) };
        for _ in 0..cuts {
            self.work_until_founding();
            absent = self.draw_minority(smallest);
            self.world.count("cut again without a minority");
            self.cut_all_and_start_without(absent);
            must_serve = false;
        }
        self.expect_service(absent, must_serve);
        self.work_for(2500);
        self.bring_all_back();
        self.cure();
        let is_clean = is_plain && cuts == 0 && is_reachable;
        if is_clean && self.await_promises() && self.set_aside() > set_aside {
            self.world.complain("majority: files are set aside, although they have no lost write".to_owned());
        }
    }

    /// Works until all copies and the promise are on all disks. Returns whether the run can go on.
    pub(super) fn await_promises(&mut self) -> bool {
        if !self.await_disks(have_all_promised) && !self.world.is_broken() {
            let reports: Vec<_> = self
                .world
                .nodes
                .iter()
                .map(|it| {
                    (
                        it.journal.disk.list().map(|it| it.numbers),
                        it.journal.journal.as_ref().map(|it| it.report().promise),
                    )
                })
                .collect();
            let state = why_not_whole(self.world);
            self.world.complain(format!(
                "majority: the disks are healthy, and don't all get the promise: {state}, {reports:?}"
            ));
        }
        !self.world.is_broken()
    }

    /// May remove nodes, and add one again, without waiting for the end. Returns the fewest nodes that the cluster may have.
    fn maybe_change_members(&mut self) -> usize {
        let nodes = self.world.options.nodes;
        if nodes == 3 || self.rng.below(3) > 0 {
            return nodes;
        }
        let first = self.any_slot();
        let second = (nodes > 4 && self.rng.below(2) == 0).then(|| self.world.draw_other(&mut self.rng, first));
        for slot in [first].into_iter().chain(second) {
            self.world.count("member removed");
            self.change_member(AdminAction::RemoveNode { node: node_name(slot) });
        }
        if self.rng.below(2) == 0 {
            self.world.count("member added");
            self.change_member(AdminAction::AddNode { node: node_name(first) });
        }
        // One absent node is a minority of three, four and five.
        3
    }

    /// Works until the electorate is at a random step of this change.
    fn change_member(&mut self, action: AdminAction) {
        leader(self.world).into_iter().for_each(|leader| self.world.admin(leader, action.clone()));
        let is_changing = |world: &World| leading(world).is_some_and(promise_is_changing);
        self.work_until(Duration::from_secs(3), is_changing);
        let most = [20, 300, 2500][self.rng.below(3) as usize];
        self.work_for(most);
    }

    /// Lets one disk fail in a way that its node can or can't record.
    fn harm_disk(&mut self) {
        let (slot, kind) = (self.any_slot(), self.rng.below(4) as usize);
        let host = &mut self.world.nodes[slot.index()].journal;
        match kind {
            0 => host.disk.full = Some((0, Instant::FAR)),
            1 => (host.disk.full, host.disk.creates_nothing) = (Some((0, Instant::FAR)), true),
            2 => host.disk.is_read_only = true,
            _ => host.disk.sync_takes = Duration::from_millis(2500),
        }
        self.world.count(["disk full", "disk takes no new file", "disk read-only", "syncs slow"][kind]);
        self.world.histories.has_full_disk = true;
        // Such a disk can't say that it is behind, and the nodes that know it may be the absent ones.
        self.world.histories.is_blind |= kind >= 2;
        self.work_for(7000);
    }

    /// Some nodes, fewer than half of `of`.
    fn draw_minority(&mut self, of: usize) -> SlotSet {
        (0..(of - 1) / 2).map(|_| self.any_slot()).collect()
    }

    /// Takes the `absent` nodes away, and restarts so many others that no leader can be elected. Returns whether the absent
    /// nodes have ended.
    fn lose_majority(&mut self, absent: SlotSet) -> bool {
        let kind = self.rng.below(6);
        for slot in absent.iter() {
            match kind {
                0 => self.world.network.isolate(slot, true, true),
                1 => self.world.suspend(slot, Duration::from_secs(12)),
                2 => self.stop(slot),
                _ => self.cut_power(slot),
            }
        }
        self.world
            .count(["minority cut off", "minority paused", "minority stopped", "minority dead"][kind.min(3) as usize]);
        let most = [0, 300, 5000][self.rng.below(3) as usize];
        self.work_for(most);
        let mut others: Vec<Slot> = self.slots().into_iter().filter(|slot| !absent.contains(*slot)).collect();
        let first = self.rng.below(others.len() as u64) as usize;
        others.rotate_left(first);
        let survivors = self.rng.below(self.world.options.nodes as u64 / 2 + 1) as usize;
        self.world.count(if survivors > 0 { "restart beside survivors" } else { "restart without survivors" });
        let restarted = &others[survivors..];
        let kind_of_end = self.rng.below(5);
        for &slot in restarted {
            match kind_of_end {
                0 => self.world.kill(slot),
                1 => self.world.signal(slot),
                _ => self.cut_power(slot),
            }
        }
        restarted.iter().for_each(|slot| self.await_end(*slot));
        self.work_for(1500);
        self.start_in_turn(restarted.iter().copied().collect());
        kind > 1
    }

    fn stop(&mut self, slot: Slot) {
        self.world.signal(slot);
        self.await_end(slot);
    }

    /// A node with last copies doesn't end by itself.
    fn await_end(&mut self, slot: Slot) {
        self.work_until(Duration::from_secs(8), |world| world.node(slot).is_none());
        self.world.kill(slot);
    }

    fn start_in_turn(&mut self, slots: SlotSet) {
        let most = [0, 30, 1500][self.rng.below(3) as usize];
        for slot in slots.iter() {
            self.work_for(most);
            start_if_ended(self.world, slot);
        }
    }

    /// Works until a random step of the next founding, or until shortly after it.
    fn work_until_founding(&mut self) {
        let has_agreed = |world: &World| leading(world).is_some();
        self.work_until(SERVES_WITHIN, has_agreed);
        let most = [30, 300, 600, 4000][self.rng.below(4) as usize];
        self.work_for(most);
    }

    fn cut_all_and_start_without(&mut self, absent: SlotSet) {
        self.slots().into_iter().for_each(|slot| self.cut_power(slot));
        self.world.network.cuts.clear();
        self.start_in_turn(SlotSet::first(self.world.options.nodes).difference(absent));
    }

    /// Waits until the nodes serve without the `absent` ones: the partitions with a current copy, and if they `must_serve`
    /// also those that a survivor has, each with enough copies for a write.
    fn expect_service(&mut self, absent: SlotSet, must_serve: bool) {
        let loading = self.world.nodes.iter().map(|process| process.journal.loads_for).max().unwrap_or_default();
        if !must_serve {
            self.expect_current_copies_served(SlotSet::first(self.world.options.nodes).difference(absent));
            return;
        }
        let has_served_the_rest = Cell::new(false);
        let serves_all = |world: &World| {
            let may_wait = |partition| has_died_before_its_sync(world, partition, absent);
            if serves_except(world, absent, may_wait) {
                has_served_the_rest.set(true);
            }
            serves_without(world, absent)
        };
        if self.work_until(SERVES_WITHIN + loading, serves_all) {
            self.world.count("served by a majority");
        } else if has_served_the_rest.get() {
            self.world.count("new copy lost before its sync");
        } else if !self.world.is_broken() {
            let advice: Vec<_> = self.slots().into_iter().map(|slot| self.world.advice_at(slot)).collect();
            self.world.complain(format!("majority: the nodes don't serve without {absent:?}: {advice:?}"));
        }
    }

    /// Mends all disks and links, and makes every node a member again.
    fn bring_all_back(&mut self) {
        // Only a start deletes the files that a read-only disk has kept.
        let read_only: Vec<Slot> =
            self.slots().into_iter().filter(|it| self.world.nodes[it.index()].journal.disk.is_read_only).collect();
        read_only.into_iter().for_each(|slot| self.cut_power(slot));
        for process in &mut self.world.nodes {
            let disk = &mut process.journal.disk;
            (disk.creates_nothing, disk.is_read_only) = (false, false);
            disk.sync_takes = disk.sync_takes.min(Duration::from_millis(40));
        }
        self.start_all();
        self.wants_all_members = true;
    }

    /// Adds the nodes that were removed, if there is a leader.
    pub(super) fn add_missing_members(&mut self) {
        let Some(view) = leading(self.world).map(Node::view).filter(|view| view.settings.is_some()) else { return };
        let (at, roster) = (view.me.slot, view.roster);
        let missing = SlotSet::first(self.world.options.nodes).difference(roster.slots).union(roster.leaving);
        missing
            .lowest()
            .into_iter()
            .for_each(|slot| self.world.admin(at, AdminAction::AddNode { node: node_name(slot) }));
    }
}

/// The node that leads and hears a majority. [`World::leader`] needs a majority of all configured nodes.
pub(super) fn leading(world: &World) -> Option<&Node> {
    let leads = |slot: &Slot| {
        let is_awake = world.nodes[slot.index()].paused_until <= world.now;
        is_awake
            && world.node(*slot).is_some_and(|it| it.view().is_leader() && it.control().has_quorum(world.clock(*slot)))
    };
    world.running().into_iter().find(leads).and_then(|slot| world.node(slot))
}

fn leader(world: &World) -> Option<Slot> {
    leading(world).map(|node| node.view().me.slot)
}

fn promise_is_changing(node: &Node) -> bool {
    node.control().state().is_some_and(|state| state.promise().electorate.is_changing())
}

/// Whether each partition has a primary, and enough copies for a write, among the nodes that aren't `absent`.
fn serves_without(world: &World, absent: SlotSet) -> bool {
    serves_except(world, absent, |_| false)
}

/// Whether the holders of `partition` that aren't `absent` have all died before they were on disk.
fn has_died_before_its_sync(world: &World, partition: PartitionId, absent: SlotSet) -> bool {
    let present = world.histories.writes.last_holders(partition).difference(absent);
    let with_copy = world.histories.disks.on_disk(partition).union(world.surviving_holders(partition));
    !present.is_empty() && present.intersection(with_copy).is_empty()
}

/// Like [`serves_without`], but a partition that `may_wait` needs no primary.
fn serves_except(world: &World, absent: SlotSet, may_wait: impl Fn(PartitionId) -> bool) -> bool {
    leading(world).map(Node::view).is_some_and(|view| {
        let is_there = |slot: Slot| world.node(slot).is_some_and(|node| view.registered(slot) == Some(node.view().me));
        let has_woken =
            |slot: &Slot| world.nodes[slot.index()].is_suspended && world.nodes[slot.index()].paused_until <= world.now;
        let absent = absent.iter().filter(|slot| !has_woken(slot)).collect();
        let there: SlotSet = view.up.difference(absent).iter().filter(|slot| is_there(*slot)).collect();
        view.settings.is_some()
            && (0..).map(PartitionId).zip(view.table.iter()).all(|(partition, record)| match record.primary {
                Some(primary) => there.contains(primary) && record.in_sync.intersection(there).len() >= 2,
                None => may_wait(partition),
            })
    })
}

/// Whether the promise is in force for all nodes, and on all their disks.
fn have_all_promised(world: &World) -> bool {
    let Some(promise) = leading(world).and_then(|node| Some(node.control().state()?.promise())) else { return false };
    let all = SlotSet::first(world.options.nodes);
    (promise.electorate.from, promise.electorate.to) == (all, all)
        && world
            .nodes
            .iter()
            .all(|it| it.journal.journal.as_ref().is_some_and(|it| it.report().promise == Some(promise)))
}
