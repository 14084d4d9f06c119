//! An operator runs `recover` at nodes that are only cut off. With an even seed they have restarted, with new disks or with their
//! old files, and so found a cluster. With an odd one they have kept running, and begin a generation. The cut heals, and
//! nodes of both sides crash or are stopped, until the operator chooses a side. `power_cuts` has the operator and its clients.
//!
//! | when | the promise |
//! |---|---|
//! | until the operator chooses | no node with files is in a cluster and generation with nodes of the other side |
//! | [`NAMED_WITHIN`] after all nodes hear each other | each status names both sides, also without journals, and `recover` asks |
//! | after the choice | one cluster serves. It has every synced key of the chosen side and none of the other's, whose journals are set aside |
//!
//! The checks that follow a single history of the data are off, because there are two.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::advice::recovery::{Step, losing_nodes, step_for};
use jumpgate_types::api::{AdminAction, AdminRequest, Response};
use jumpgate_types::base::{ClusterId, Generation, Rng, Slot, SlotSet};

use super::disk::Disk;
use super::power_cuts::{ANSWERS_WITHIN, Operator, is_on_all_disks};
use super::requests::node_name;
use super::restarts::{serves, start_if_ended};
use super::scenario::{Outcome, get, outcome_of, put};
use super::world::{World, WorldOptions};

/// How long nodes that hear each other may take to name both clusters.
const NAMED_WITHIN: Duration = Duration::from_secs(15);
/// A node without a leader may start over until this time has passed, and names its rivals anew after that.
const STEADY_AFTER: Duration = Duration::from_secs(5);
/// A sound disk has a write after this time.
const SYNCED_WITHIN: Duration = Duration::from_secs(3);
/// How often the sides are checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A node that is told to stop has ended after this time.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// How many keys each side gets at a time.
const KEYS: usize = 12;
/// The most operations that one side needs to serve.
const STEPS_MAX: usize = 6;

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Forced {
    /// The options of the world.
    pub world: WorldOptions,
}

impl Forced {
    /// The scenario for a cluster of `nodes` nodes, at least three.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: WorldOptions { nodes, partitions: 6, keeps: true, journals: true, ..WorldOptions::default() } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0xf0_4ced);
        let mut options = self.world.clone();
        if rng.below(4) == 0 {
            "a secret that is long enough for a test".clone_into(&mut options.secrets);
        }
        options.restarts_need_all = rng.below(5) == 0;
        let keeps_running = seed % 2 == 1;
        if rng.below(3) == 0 {
            (options.journals, options.keeps) = (false, rng.below(4) > 0);
        }
        // The majority must have a copy of each partition.
        let forced_nodes = 1 + rng.below(((options.nodes as u64 - 1) / 2).min(2));
        options.replicas = Some(if forced_nodes == 1 && rng.below(2) == 0 { 2 } else { 3 });
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let mut operator = Operator::new(world, rng);
            let mut forced = SlotSet::EMPTY;
            while forced.len() < forced_nodes as usize {
                forced.insert(operator.any_slot());
            }
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
                process.journal.loads_for = operator.rng.duration(Duration::from_millis(1500));
            }
            Fork::new(&mut operator, forced).play(keeps_running);
            0
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Majority,
    Forced,
}

/// A cluster that an operator divides.
struct Fork<'a, 'w> {
    operator: &'a mut Operator<'w>,
    forced: SlotSet,
    /// The acknowledged keys, with the side that has written each; `None` before the cut.
    keys: Vec<(String, Option<Side>)>,
    /// The side of each cluster and generation that has run since the operator's mistake.
    clusters: BTreeMap<(ClusterId, Generation), Side>,
}

impl<'a, 'w> Fork<'a, 'w> {
    /// Waits for the cluster, and stores some keys in it.
    fn new(operator: &'a mut Operator<'w>, forced: SlotSet) -> Self {
        operator.world.may_fork = true;
        let is_ready = if operator.world.options.journals { is_on_all_disks } else { serves };
        assert!(operator.work_until(ANSWERS_WITHIN, is_ready), "the cluster doesn't begin");
        let mut fork = Self { operator, forced, keys: Vec::new(), clusters: BTreeMap::new() };
        fork.write(None);
        fork
    }

    fn play(&mut self, keeps_running: bool) {
        let has_journals = self.operator.world.options.journals;
        if keeps_running {
            self.operator.world.count("recovered while it runs");
            self.divide();
        } else {
            let keeps_files = has_journals && self.operator.rng.below(2) == 0;
            self.operator.world.count(if keeps_files { "forced with old files" } else { "forced with new disks" });
            self.cut_off(keeps_files);
        }
        self.force();
        if has_journals && self.operator.rng.below(4) == 0 {
            self.operator.world.count("forced twice");
            self.restart(self.forced);
            self.force();
        }
        self.write(Some(Side::Majority));
        self.write(Some(Side::Forced));
        if has_journals && self.operator.rng.below(4) == 0 {
            self.harm();
        }
        self.heal();
        if self.operator.rng.below(2) == 0 {
            self.expect_both_named();
        }
        for _ in 0..self.operator.rng.below(4) {
            self.harm();
        }
        self.expect_both_named();
        let side = if self.operator.rng.below(2) == 0 { Side::Majority } else { Side::Forced };
        self.operator.world.count(if side == Side::Majority { "the majority stays" } else { "the forced side stays" });
        self.keep(side);
        self.expect_only(side);
    }

    fn slots(&self, side: Side) -> SlotSet {
        match side {
            Side::Majority => SlotSet::first(self.operator.world.options.nodes).difference(self.forced),
            Side::Forced => self.forced,
        }
    }

    fn first(&self, side: Side) -> Slot {
        self.slots(side).lowest().expect("each side has a node")
    }

    fn complain(&mut self, words: &str) {
        let world = &mut *self.operator.world;
        if !world.is_broken() {
            let advice: Vec<String> = world.running().into_iter().map(|slot| world.advice_at(slot)).collect();
            world.complain(format!("forced: {words}: {advice:?}"));
        }
    }

    // ---- the operator's mistake, and what follows --------------------------------------------------------------

    /// Cuts all links between the sides.
    fn divide(&mut self) {
        for slot in self.forced.iter() {
            for other in self.slots(Side::Majority).iter() {
                self.operator.world.network.cut_both_ways(slot, other, true, true);
            }
        }
    }

    /// Restarts the nodes that will be forced behind a cut.
    fn cut_off(&mut self, keeps_files: bool) {
        self.divide();
        for slot in self.forced.iter() {
            self.operator.cut_power(slot);
            if !keeps_files {
                let process = &mut self.operator.world.nodes[slot.index()];
                process.journal.disk = Disk::default();
                process.host.clear();
            }
            self.operator.world.start(slot);
        }
    }

    /// Follows the advice at the nodes behind the cut, until they have a cluster of their own.
    fn force(&mut self) {
        self.operator.work_until(SYNCED_WITHIN, |_| false);
        self.follow_advice(self.first(Side::Forced));
    }

    /// Takes the steps of `jumpgate recover` at the node in `slot`, until its cluster serves all partitions.
    fn follow_advice(&mut self, mut slot: Slot) {
        for _ in 0..STEPS_MAX {
            let step = |world: &World| world.full_status(slot).map(|answer| step_for(&answer));
            self.operator.work_until(ANSWERS_WITHIN, |world| !matches!(step(world), Some(Step::Wait(_))));
            match step(self.operator.world) {
                Some(Step::Nothing) => return,
                Some(Step::Ask(url)) => slot = self.operator.world.slot_of(&url).unwrap_or(slot),
                Some(Step::Do(action, url)) => {
                    slot = url.and_then(|url| self.operator.world.slot_of(&url)).unwrap_or(slot);
                    self.request(slot, action);
                }
                _ => {}
            }
            self.operator.work_until(SYNCED_WITHIN, |_| false);
        }
        self.complain(&format!("`recover` doesn't make {slot} serve"));
    }

    /// Sends an operator's request to the gateway of `slot`, which may pass it on to its leader. Returns whether it has worked.
    fn request(&mut self, slot: Slot, action: AdminAction) -> bool {
        let world = &mut *self.operator.world;
        let Some(view) = world.node(slot).map(|node| node.view()) else { return false };
        let is_passed_on = action == AdminAction::AcceptLoss || view.settings.is_none();
        let asked = if is_passed_on { view.leader.map_or(slot, |leader| leader.slot) } else { slot };
        let answer = world.request(asked, &AdminRequest { action, dry_run: false }, ANSWERS_WITHIN);
        world.note(|| format!("the operator is told by {asked}: {answer:?}"));
        matches!(answer, Some(Ok(_)))
    }

    /// Stores keys at one side, or before the cut, and waits until they are on the disks.
    fn write(&mut self, side: Option<Side>) {
        let slot = self.first(side.unwrap_or(Side::Majority));
        for _ in 0..KEYS {
            let key = format!("fork-{}-{side:?}", self.keys.len());
            if matches!(self.operator.world.ask(slot, put(&key, "value")), Some(Ok(_))) {
                self.keys.push((key, side));
            } else {
                // A single forced node may have too few copies for a write.
                break;
            }
        }
        self.operator.work_until(SYNCED_WITHIN, |_| false);
    }

    fn heal(&mut self) {
        self.operator.world.network.cuts.clear();
    }

    fn restart(&mut self, slots: SlotSet) {
        slots.iter().for_each(|slot| self.operator.cut_power(slot));
        self.start(slots);
    }

    /// Stops the nodes in `slots` by a signal, and starts them again.
    fn stop_and_start(&mut self, slots: SlotSet) {
        slots.iter().for_each(|slot| self.operator.world.signal(slot));
        if !self.operator.work_until(ENDS_WITHIN, |world| slots.iter().all(|slot| world.node(slot).is_none())) {
            self.complain(&format!("{slots:?} don't end"));
        }
        self.start(slots);
    }

    fn start(&mut self, slots: SlotSet) {
        let most = Duration::from_millis([0, 300, 5000][self.operator.rng.below(3) as usize]);
        for slot in slots.iter() {
            let pause = self.operator.rng.duration(most);
            self.watch(pause);
            start_if_ended(self.operator.world, slot);
        }
    }

    fn harm(&mut self) {
        let (slot, time) = (self.operator.any_slot(), self.operator.rng.duration(Duration::from_secs(8)));
        let faults = [
            "paused",
            "cut",
            "majority stops",
            "forced side stops",
            "all stop",
            "one crashes",
            "one crashes",
            "majority crashes",
            "forced side crashes",
            "all crash",
        ];
        // Only the faults that the nodes' files outlast.
        let options = &self.operator.world.options;
        let kinds = match (options.journals, options.keeps) {
            (true, _) => faults.len(),
            (false, true) => 5,
            (false, false) => 2,
        };
        let kind = self.operator.rng.below(kinds as u64) as usize;
        self.operator.world.count(faults[kind]);
        let sides = [self.slots(Side::Majority), self.forced, self.slots(Side::Majority).union(self.forced)];
        match kind {
            0 => self.operator.world.suspend(slot, time),
            2..=4 => self.stop_and_start(sides[kind - 2]),
            5 | 6 => self.restart(SlotSet::EMPTY.with(slot)),
            7..=9 => self.restart(sides[kind - 7]),
            _ => {
                // The node still hears the other side.
                let cuts = self.operator.world.network.cuts.clone();
                for other in self.slots(self.side_of(slot)).without(slot).iter() {
                    self.operator.world.network.cut_both_ways(slot, other, true, true);
                }
                self.watch(time);
                self.operator.world.network.cuts = cuts;
            }
        }
        self.watch(time);
    }

    /// Runs `jumpgate recover --keep` with a node of `side`. If that fails at a node, it says to run it again.
    fn keep(&mut self, side: Side) {
        let kept = self.first(side);
        let has_choice =
            |world: &World| world.full_status(kept).is_some_and(|answer| step_for(&answer) == Step::Choose);
        if !self.tell_losers(kept) && has_choice(self.operator.world) {
            self.operator.world.count("choice repeated");
            self.tell_losers(kept);
        }
        self.follow_advice(kept);
    }

    /// Tells the rivals of the node `kept` to give way. Returns false if one has refused, as it does while it reads its files.
    fn tell_losers(&mut self, kept: Slot) -> bool {
        let Some(answer) = self.operator.world.full_status(kept) else { return true };
        let losers = losing_nodes(&answer);
        let mut have_all_agreed = true;
        for name in &losers {
            let Some(slot) = self.operator.world.slot_of(name) else { continue };
            // A loser may be reading its files again, because another one has left.
            let is_rival = |world: &World| {
                world.full_status(slot).is_some_and(|answer| losing_nodes(&answer).contains(&node_name(kept)))
            };
            if self.operator.work_until(STEADY_AFTER, is_rival) {
                have_all_agreed &= self.request(slot, AdminAction::InitForce { without: losers.clone() });
            }
            self.operator.work_for(1500);
        }
        self.operator.work_until(ANSWERS_WITHIN, serves);
        have_all_agreed
    }

    // ---- checks ------------------------------------------------------------------------------------------------

    fn side_of(&self, slot: Slot) -> Side {
        if self.forced.contains(slot) { Side::Forced } else { Side::Majority }
    }

    /// Lets `time` pass, and checks that no generation has nodes of both sides.
    fn watch(&mut self, time: Duration) {
        let end = self.operator.world.now + time;
        while self.operator.world.now < end && !self.operator.world.is_broken() {
            self.operator.work_until(LOOK_EVERY, |_| false);
            for slot in self.operator.world.running() {
                let Some(view) = self.operator.world.node(slot).map(|node| node.view()) else { continue };
                let (cluster, side) = ((view.cluster, view.generation), self.side_of(slot));
                if view.settings.is_some() && *self.clusters.entry(cluster).or_insert(side) != side {
                    self.complain(&format!("{slot} has given up its data for {cluster:?}, and no operator was asked"));
                }
            }
        }
    }

    /// Whether the node in `slot` names all nodes of the other side as rivals, and no other node.
    fn names_other_side(&self, slot: Slot) -> bool {
        let Some(answer) = self.operator.world.full_status(slot) else { return false };
        let mut named = losing_nodes(&answer);
        named.sort();
        let others = self.operator.slots().into_iter().filter(|other| self.side_of(*other) != self.side_of(slot));
        step_for(&answer) == Step::Choose && named == others.map(node_name).collect::<Vec<_>>()
    }

    fn expect_both_named(&mut self) {
        let begun = self.operator.world.now;
        let mut named_since = begun;
        while self.operator.world.now.since(named_since) < STEADY_AFTER && !self.operator.world.is_broken() {
            self.watch(10 * LOOK_EVERY);
            if let Some(slot) = self.operator.slots().into_iter().find(|slot| !self.names_other_side(*slot)) {
                named_since = self.operator.world.now;
                if named_since.since(begun) >= NAMED_WITHIN {
                    self.complain(&format!("the status of {slot} doesn't name both clusters"));
                }
            }
        }
    }

    /// Checks that all nodes serve the data of `side`.
    fn expect_only_keys_of(&mut self, side: Side) {
        let is_one = |world: &World| {
            let is_alone = |slot: Slot| world.full_status(slot).is_some_and(|answer| answer.rivals.is_empty());
            serves(world) && world.running().into_iter().all(is_alone)
        };
        if !self.operator.work_until(ANSWERS_WITHIN, is_one) {
            return self.complain("the operator has chosen, and the nodes don't become one cluster");
        }
        for (key, writer) in self.keys.clone() {
            let slot = self.operator.any_slot();
            let is_there = matches!(self.operator.world.ask(slot, get(&key)), Some(Ok(Response::Value(_))));
            match writer {
                // A forced cluster has only what its own disks had.
                None if side == Side::Forced => {}
                Some(writer) if writer != side && is_there => {
                    self.complain(&format!("{key} was given up, and is there"))
                }
                Some(writer) if writer != side => {}
                _ if !is_there => self.complain(&format!("{key} is lost")),
                _ => self.operator.world.count("key of the chosen side read"),
            }
        }
    }

    /// Also checks that the other side's journals are set aside.
    fn expect_only(&mut self, side: Side) {
        self.expect_only_keys_of(side);
        let has_set_aside = |world: &World, slot: Slot| world.nodes[slot.index()].journal.disk.set_aside > 0;
        let losers = SlotSet::first(self.operator.world.options.nodes).difference(self.slots(side));
        let have_all = |world: &World| !world.options.journals || losers.iter().all(|slot| has_set_aside(world, slot));
        if !self.operator.work_until(ANSWERS_WITHIN, have_all) {
            self.complain("the journals of the other side aren't set aside");
        }
    }
}
