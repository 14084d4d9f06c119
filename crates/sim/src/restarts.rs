//! A scenario for kept data with an impatient operator: nodes are stopped, killed and started at any instant, with
//! settings and releases that differ between starts. `kept_checks` watches the files and the foundings.
//!
//! After each round all nodes run, and the cluster must serve or say what it waits for. The operator then follows the
//! cluster's advice, and every marker key must be there unless the operator has given it up.

use std::time::Duration;

use jumpgate_core::node::Node;
use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, Error, Recovered};
use jumpgate_types::base::{Feature, Level, Rng, Slot};

use super::scenario::{Outcome, outcome_of};
use super::world::{World, WorldOptions};

/// How long a cluster may take to serve, or to say why it doesn't. A founder starts over after six seconds at most.
const ANSWERS_WITHIN: Duration = Duration::from_secs(15);
/// How long a stopping node is waited for before it is killed. It may have last copies.
const ENDS_WITHIN: Duration = Duration::from_secs(8);
/// The most things that the operator does after one round.
const CURES_MAX: usize = 8;
const ROUNDS: usize = 3;

/// The scenario.
#[derive(Clone, Debug)]
pub struct Restarts {
    /// The options of the world.
    pub world: WorldOptions,
}

impl Restarts {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: WorldOptions { nodes, partitions: 8, keeps: true, ..WorldOptions::default() } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x4e57_a475);
        // Not drawn from `rng`, so that the seeds in tests keep their course.
        let older = [Level::THIRD, Level::SECOND, Level::FOURTH, Level::SIXTH, Level::FIFTH][(seed % 5) as usize];
        let earlier = if seed / 5 % 3 == 2 { Level::SEVENTH } else { older };
        let upgrades_from = (rng.below(3) == 0).then_some(earlier);
        let releases = vec![upgrades_from.unwrap_or(Level::NEWEST); self.world.nodes];
        let has_tiny_steps = seed.is_multiple_of(2);
        let world = World::new(WorldOptions { keeps: true, releases, has_tiny_steps, ..self.world.clone() }, seed);
        let forgets = rng.below(3) == 0;
        outcome_of(world, |world| {
            world.expect_losses();
            let mut operator = Operator { world, rng, upgrades_from, forgets };
            operator.world.run_until(ANSWERS_WITHIN, serves);
            for _ in 0..ROUNDS {
                operator.round();
                operator.cure();
            }
            0
        })
    }
}

struct Operator<'a> {
    world: &'a mut World,
    rng: Rng,
    /// The level of the first processes, if they are of an earlier release.
    upgrades_from: Option<Level>,
    /// Whether some starts lack the setting.
    forgets: bool,
}

impl Operator<'_> {
    fn round(&mut self) {
        self.write(12);
        for _ in 0..2 + self.rng.below(7) {
            if self.world.is_broken() {
                return;
            }
            self.act();
            // Foundings take a few hundred milliseconds, and stops a few seconds.
            let most = [5, 150, 400, 400, 2500][self.rng.below(5) as usize];
            let pause = self.rng.duration(Duration::from_millis(most));
            self.world.run(pause);
            self.write(4);
        }
    }

    fn act(&mut self) {
        let slot = self.any_slot();
        match self.rng.below(16) {
            0..=4 => {
                self.each(World::signal);
                self.world.run_until(ENDS_WITHIN, |world| world.running().is_empty());
                self.start_all();
            }
            5 | 6 => self.each(World::signal),
            7 | 8 => self.start_all(),
            9 | 10 => self.world.signal(slot),
            11 => self.world.kill(slot),
            12 => {
                self.world.kill(slot);
                self.start(slot);
            }
            13 => {
                let time = self.rng.duration(Duration::from_millis(600));
                self.world.pause(slot, time);
            }
            14 => self.each(World::kill),
            _ if self.world.node(slot).is_none() => self.world.kept_file(slot).bytes = None,
            _ => {
                if let Some(leader) = self.world.leader().filter(|_| self.upgrades_from.is_some()) {
                    self.world.admin(leader, AdminAction::FinishUpgrade);
                }
            }
        }
    }

    fn any_slot(&mut self) -> Slot {
        Slot(self.rng.below(self.world.options.nodes as u64) as u8)
    }

    /// Does something to every slot, at once or one after the other.
    fn each(&mut self, mut act: impl FnMut(&mut World, Slot)) {
        let (first, nodes) = (self.any_slot().0, self.world.options.nodes as u8);
        let most = Duration::from_millis([0, 0, 30, 1200][self.rng.below(4) as usize]);
        for nth in 0..nodes {
            act(self.world, Slot((first + nth) % nodes));
            let pause = self.rng.duration(most);
            self.world.run(pause);
        }
    }

    fn start_all(&mut self) {
        let lacks_setting = self.forgets && self.rng.below(6) == 0;
        for slot in (0..self.world.options.nodes).map(|slot| Slot(slot as u8)) {
            self.configure(slot, lacks_setting);
        }
        self.each(start_if_ended);
    }

    fn start(&mut self, slot: Slot) {
        self.configure(slot, false);
        start_if_ended(self.world, slot);
    }

    fn configure(&mut self, slot: Slot, lacks_setting: bool) {
        let lacks_setting = lacks_setting || self.forgets && self.rng.below(12) == 0;
        self.world.set_keeps(slot, !lacks_setting);
        if let Some(earlier) = self.upgrades_from {
            let release = [Level(earlier.0 - 1), earlier, earlier].get(self.rng.below(10) as usize).copied();
            self.world.install(slot, release.unwrap_or(Level::NEWEST));
        }
    }

    fn write(&mut self, count: u64) {
        let slot = self.any_slot();
        let has_lists = self.world.node(slot).is_some_and(|node| node.view().level.has(Feature::Collections));
        if self.world.node(slot).is_some_and(|node| node.view().settings.is_some()) {
            for _ in (0..count / 2).filter(|_| has_lists) {
                self.world.change_list(slot, &mut self.rng);
            }
            self.world.write_markers(slot, count, Duration::from_millis(20));
        }
    }

    /// Starts all nodes as they should be, and does what the cluster recommends until it serves.
    fn cure(&mut self) {
        let world = &mut *self.world;
        let slots: Vec<Slot> = (0..world.options.nodes).map(|slot| Slot(slot as u8)).collect();
        for &slot in &slots {
            world.set_keeps(slot, true);
            world.install(slot, Level::NEWEST);
        }
        for _ in 0..CURES_MAX {
            let mut waits_since = None;
            let begun = world.now;
            while !world.is_broken() && !serves(world) && world.now.since(begun) < ANSWERS_WITHIN {
                slots.iter().for_each(|slot| start_if_ended(world, *slot));
                world.run(Duration::from_millis(50));
                waits_since = world.why_waiting().and(waits_since.or(Some(world.now)));
                if waits_since.is_some_and(|since| world.now.since(since) > Duration::from_secs(2)) {
                    break;
                }
            }
            if world.is_broken() {
                return;
            } else if serves(world) {
                return self.finish_round();
            } else if !follow_advice(world) {
                return world.complain("kept data: the cluster doesn't serve, and doesn't say why".to_owned());
            }
        }
        world.complain(format!("kept data: no advice helps; the last is {:?}", world.why_waiting()));
    }

    fn finish_round(&mut self) {
        let world = &mut *self.world;
        let Some(leader) = world.leader() else { return };
        world.count("served after restarts");
        world.read_markers(leader);
        // As the manual says: one node after the other gets the setting that it lacks.
        for slot in world.running() {
            if world.node(slot).is_some_and(|node| !node.control().options().keeps) {
                world.signal(slot);
                world.run_until(ENDS_WITHIN, |world| world.node(slot).is_none());
                return self.cure();
            }
        }
    }
}

pub(super) fn start_if_ended(world: &mut World, slot: Slot) {
    if world.node(slot).is_none() {
        world.start(slot);
    }
}

/// Whether all nodes are up and stay, and every partition has all its copies.
pub(super) fn serves(world: &World) -> bool {
    let Some(view) = world.leader().and_then(|leader| world.node(leader)).map(Node::view) else { return false };
    let is_up = |slot: usize| {
        let node = world.nodes[slot].node.as_ref().filter(|_| !world.nodes[slot].host.is_told);
        node.is_some_and(|node| node.view().applied == view.applied && node.view().holds_its_share())
    };
    let is_served = view.table.iter().all(|record| record.primary.is_some() && !record.reserve.is_called_back);
    is_served && !world.is_any_paused() && (0..world.options.nodes).all(is_up)
}

/// Does what an operator would do about a cluster that doesn't serve. Returns false if nothing tells what is wrong.
pub(super) fn follow_advice(world: &mut World) -> bool {
    let level = world.level().max(Feature::KeptFiles.level());
    let is_too_old = |slot: &Slot| world.node(*slot).is_some_and(|node| node.control().options().speaks < level);
    let advice = world.why_waiting();
    let is_refused = advice.as_ref().is_some_and(|why| why.contains("runs a release"));
    let is_behind = |slot: &Slot| world.node(*slot).is_some_and(|node| node.control().options().speaks < Level::NEWEST);
    let too_old: Vec<Slot> =
        world.running().into_iter().filter(|it| is_too_old(it) || is_refused && is_behind(it)).collect();
    let is_founded = |slot: &Slot| world.node(*slot).is_some_and(|node| node.view().settings.is_some());
    let members: Vec<Slot> = world.running().into_iter().filter(is_founded).collect();
    let leader = world.leader().and_then(|leader| world.node(leader)).filter(|node| node.view().is_leader());
    let has_lost = leader.is_some_and(|node| node.view().table.iter().any(|record| record.is_lost()));
    let ending: Vec<Slot> = world.running().into_iter().filter(|slot| world.nodes[slot.index()].host.is_told).collect();
    if !too_old.is_empty() {
        world.count("advice: another release");
        too_old.into_iter().for_each(|slot| world.kill(slot));
    } else if has_lost {
        world.count("advice: accept lost partitions");
        world.leader().into_iter().for_each(|leader| world.admin(leader, AdminAction::AcceptLoss));
    } else if !members.is_empty() && leader.is_none() {
        world.count("advice: stop the rest");
        members.iter().for_each(|slot| world.signal(*slot));
        world.run_until(ENDS_WITHIN, |world| members.iter().all(|slot| world.node(*slot).is_none()));
    } else if !ending.is_empty() {
        world.count("advice: a second signal");
        ending.into_iter().for_each(|slot| world.kill(slot));
    } else if advice.is_some() {
        world.count("advice: give data up");
        world.accept_cost();
    } else {
        return false;
    }
    true
}

impl World {
    /// From now on partitions may be lost in a running cluster. Only markers are checked.
    pub fn expect_losses(&mut self) {
        self.data.forgive_all();
    }

    /// What the founding waits for: by the leader if there is one, else by any node.
    #[must_use]
    pub fn why_waiting(&self) -> Option<String> {
        let why = |slot: Slot| self.node(slot)?.control().kept_status(self.clock(slot)).waiting;
        self.leader().into_iter().chain(self.running()).find_map(why)
    }

    /// Runs the command that the leader recommends, as an operator that accepts the cost.
    pub fn accept_cost(&mut self) -> Option<Result<AdminReport, Error>> {
        let leads = |slot: &Slot| self.node(*slot).is_some_and(|node| node.view().is_leader());
        let leader = self.leader().or_else(|| self.running().into_iter().find(leads))?;
        let status = self.node(leader)?.control().kept_status(self.clock(leader));
        let why = status.waiting?;
        let action = match status.waits_for.is_empty() {
            true => AdminAction::AcceptLoss,
            false => AdminAction::InitForce { without: status.waits_for },
        };
        self.ledger.is_loss_accepted = true;
        let answer = self.request(leader, &AdminRequest { action, dry_run: false }, Duration::from_secs(5));
        self.ledger.is_loss_accepted = false;
        if let Some(Ok(AdminReport { recovered: Some(Recovered { clean, lossy, lost }), .. })) = &answer {
            let cost = format!(" {clean} partitions are CLEAN, {} LOSSY, {} LOST", lossy.len(), lost.len());
            if why.contains("CLEAN") && !why.contains(&cost) {
                self.complain(format!("kept data: the operator was told {why:?}, and{cost}"));
            }
        }
        answer
    }
}
