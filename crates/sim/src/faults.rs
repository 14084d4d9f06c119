//! Faults, drawn from the seed.
//!
//! Each seed uses only some kinds of fault (Groce et al., "Swarm Testing", 2012), because some bugs show only if few
//! other things go wrong.

use std::time::Duration;

use jumpgate_core::control::ControlState;
use jumpgate_types::api::AdminAction;
use jumpgate_types::base::{Feature, Instant, PartitionId, Rng, Slot, SlotSet};

use super::checks::may_hold;
use super::clients::MIN_COPIES;
use super::network::Cut;
use super::probes::Probe;
use super::process::all_living;
use super::redis::Poison;
use super::releases::Upgrades;
use super::requests::node_name;
use super::scenario::is_whole;
use super::world::World;

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// As many nodes die at once as a complete cluster must survive. They return soon.
    Deaths,
    /// One node dies, whatever else goes wrong. Nothing is expected of what only it may have held.
    RoughDeath,
    /// A script kills its primary in a complete cluster.
    Poison,
    Pause,
    Suspension,
    OneWayCut,
    OneWayIsolation,
    Partition,
    Isolation,
    Bridge,
    PulseCut,
    StreamCut,
    Heal,
    Noise,
    Delay,
    Lateness,
    Corruption,
    Replays,
    Reset,
    /// The frames of one connection wait, and are overtaken by those of all others.
    Stall,
    /// Some messages of a node meet a full queue.
    Crowd,
    Admin,
    Probe,
    /// A node is told to stop, and ends when it is let go. Nothing may fail over.
    Stop,
    /// A node gets short of memory, or has enough again.
    Shortage,
}

/// The kinds with their names and weights.
const KINDS: [(Fault, &str, u32); 24] = [
    (Fault::Deaths, "deaths at once", 2),
    (Fault::RoughDeath, "death under fire", 2),
    (Fault::Pause, "pause", 3),
    (Fault::Suspension, "suspension", 1),
    (Fault::OneWayCut, "one-way cut", 2),
    (Fault::OneWayIsolation, "one-way isolation", 1),
    (Fault::Partition, "two-way partition", 2),
    (Fault::Isolation, "isolation", 1),
    (Fault::Bridge, "bridge", 1),
    (Fault::PulseCut, "UDP-only cut", 1),
    (Fault::StreamCut, "TCP-only cut", 1),
    (Fault::Heal, "heal", 3),
    (Fault::Noise, "loss and duplication", 2),
    (Fault::Delay, "delay", 1),
    (Fault::Lateness, "late datagrams", 1),
    (Fault::Corruption, "corruption", 1),
    (Fault::Replays, "replays", 1),
    (Fault::Reset, "reset of connections", 1),
    (Fault::Stall, "stalled connection", 2),
    (Fault::Crowd, "full queues", 1),
    (Fault::Admin, "operator's request", 1),
    (Fault::Probe, "probe", 2),
    (Fault::Stop, "orderly stop", 2),
    (Fault::Poison, "deadly script", 1),
];

/// Drawn separately, so that other random choices stay the same.
const SHORTAGE: (Fault, &str, u32) = (Fault::Shortage, "shortage of memory", 4);
/// The used percentages of a node's memory: around the limits, and far above.
const TAKEN: [u64; 5] = [0, 92, 101, 101, 170];
/// The same for the real limit of its process, which is so small that writes and fills wait for the pace.
const RESIDENT: [u64; 5] = [0, 70, 81, 86, 93];
const PROCESS_BYTES: u64 = 1 << 20;

/// The longest stall of a connection: enough for an expulsion and a failover.
const STALL_MAX: Duration = Duration::from_millis(900);
/// How long a fault that needs a complete cluster waits for it.
const WHOLE_WITHIN: Duration = Duration::from_millis(1500);
/// How often stopping nodes are checked.
const STOP_LOOK: Duration = Duration::from_millis(10);

/// Draws faults and carries them out.
pub(super) struct Nemesis {
    rng: Rng,
    enabled: Vec<(Fault, &'static str, u32)>,
    /// The nodes that return, and when.
    returns: Vec<(Instant, Slot)>,
    /// The nodes that were told to stop, with the life of their process and the request's number.
    stopping: Vec<(Slot, u64, u64)>,
    /// The upgrades, if this seed has any.
    upgrades: Option<Upgrades>,
    /// The number of nodes that have ended since the cluster was last complete.
    gone: usize,
    /// Whether a single death among other faults must lose nothing.
    is_strict: bool,
}

impl Nemesis {
    pub(super) fn new(mut rng: Rng, has_shortages: bool, upgrades: Option<Upgrades>, is_strict: bool) -> Self {
        let is_rough = rng.below(8) == 0 || is_strict;
        let share = 250_000 + rng.below(500_000) as u32;
        let mut enabled: Vec<_> = KINDS.into_iter().filter(|_| rng.chance(share)).collect();
        enabled.retain(|(fault, _, _)| *fault != Fault::RoughDeath || is_rough);
        if !enabled.iter().any(|(fault, _, _)| *fault == Fault::Heal) {
            enabled.push((Fault::Heal, "heal", 3));
        }
        enabled.extend(has_shortages.then_some(SHORTAGE));
        if is_strict {
            enabled.retain(|(fault, _, _)| *fault != Fault::RoughDeath);
            enabled.push((Fault::RoughDeath, "death under fire", 4));
        }
        Self { rng, enabled, returns: Vec::new(), stopping: Vec::new(), upgrades, gone: 0, is_strict }
    }

    /// Faults before the cluster is founded. No node has promised anything yet, so any may die. As soon as one takes
    /// the cluster for founded, earlier deaths count, and one more would be too many.
    pub(super) fn disturb_start(&mut self, world: &mut World) {
        if self.rng.below(4) != 0 {
            return;
        }
        world.count("disturbed start");
        for _ in 0..1 + self.rng.below(4) {
            let time = self.rng.duration(Duration::from_millis(150));
            world.run(time);
            let slot = self.any_slot(world);
            match self.rng.below(3) {
                0 => self.make_noise(world),
                1 => world.network.isolate(slot, self.rng.below(2) == 0, true),
                _ if all_living(&world.nodes).all(|node| node.control().raft().is_none()) => {
                    world.kill(slot);
                    let time = self.rng.duration(Duration::from_millis(100));
                    world.run(time);
                    world.start(slot);
                }
                _ => {}
            }
        }
        world.network.calm();
    }

    /// Causes one fault after another for `time`.
    pub(super) fn harm(&mut self, world: &mut World, time: Duration) {
        let mut end = world.now + time;
        let total: u32 = self.enabled.iter().map(|(_, _, weight)| weight).sum();
        while world.now < end && !world.is_broken() {
            let mut drawn = self.rng.below(u64::from(total)) as u32;
            let kind = self.enabled.iter().find(|(_, _, weight)| {
                let is_it = drawn < *weight;
                drawn = drawn.wrapping_sub(*weight);
                is_it
            });
            let Some((fault, name, _)) = kind.copied() else { return };
            world.note(|| format!("-- {name}"));
            if self.strike(world, fault) {
                world.count(name);
            }
            if let Some(upgrades) = &mut self.upgrades {
                upgrades.maybe_finish(world);
            }
            let begin = world.now;
            if self.upgrades.as_mut().is_some_and(|upgrades| upgrades.draws_rollout(world))
                && self.probe(world, Probe::Upgrade)
            {
                world.count("rolling upgrade");
                // The new level gets its share of faults.
                end = end + world.now.since(begin);
            }
            let most = if self.rng.below(3) == 0 { 600 } else { 150 };
            let time = self.rng.duration(Duration::from_millis(most));
            self.run(world, time);
        }
    }

    /// Cuts the network for `time`: around each node, around one, or in two.
    pub(super) fn outage(&mut self, world: &mut World, time: Duration) {
        world.note(|| format!("-- outage of {time:?}"));
        let slot = self.target(world);
        match self.rng.below(4) {
            0 => self.cut(world, Fault::Isolation, slot),
            1 => self.cut(world, Fault::Partition, slot),
            _ => SlotSet::first(world.options.nodes).iter().for_each(|slot| world.network.isolate(slot, true, true)),
        }
        self.run(world, time);
        world.network.cuts.clear();
    }

    /// Ends all faults and starts all dead nodes.
    pub(super) fn relent(&mut self, world: &mut World) {
        world.note(|| "-- peace".to_owned());
        self.calm(world);
        self.returns.clear();
        // Stopping nodes end during the quiet time.
        for slot in (0..world.options.nodes).map(|slot| Slot(slot as u8)) {
            if world.node(slot).is_none() {
                world.start(slot);
            }
        }
        world.replace_too_old();
    }

    /// Takes drained and removed nodes back into the cluster.
    pub(super) fn ask_back(&self, world: &mut World) {
        world.replace_too_old();
        let Some(leader) = world.leader() else { return };
        let state = world.node(leader).and_then(|node| node.control().state());
        let Some(roster) = state.filter(|state| state.settings().is_some()).map(ControlState::roster) else { return };
        let stays =
            |slot: &Slot| roster.slots.contains(*slot) && !roster.draining.union(roster.leaving).contains(*slot);
        for slot in SlotSet::first(world.options.nodes).iter().filter(|slot| !stays(slot)) {
            world.admin(leader, AdminAction::AddNode { node: node_name(slot) });
        }
    }

    /// Whether no node is stopping or about to return.
    pub(super) fn is_done(&self) -> bool {
        self.stopping.is_empty() && self.returns.is_empty()
    }

    /// Lets time pass. Meanwhile failed nodes return, and nodes that were let go end.
    pub(super) fn run(&mut self, world: &mut World, time: Duration) {
        let end = world.now + time;
        while !self.stopping.is_empty() && world.now < end && !world.is_broken() {
            self.stop_drained(world);
            self.bring_back(world, STOP_LOOK.min(end.since(world.now)));
        }
        self.bring_back(world, end.since(world.now));
    }

    /// Ends the nodes that were let go. All their data must be on other nodes.
    fn stop_drained(&mut self, world: &mut World) {
        for (slot, life, ticket) in std::mem::take(&mut self.stopping) {
            if world.node(slot).is_none() || world.nodes[slot.index()].lives != life {
                continue;
            }
            let is_awake = world.nodes[slot.index()].paused_until <= world.now;
            match world.stop_answer(ticket) {
                // Another node may have died before the leader could know. That is one failure more than the cluster
                // can survive. So this process continues until there is a majority without it.
                Some(true) if world.has_quorum_without(&[slot]) => {
                    self.gone += 1;
                    if self.gone >= usize::from(MIN_COPIES) {
                        // Another node died at the moment when this one was let go, so both copies are gone.
                        forgive_all(world);
                    }
                    world.kill(slot);
                    world.count("let go");
                    let after = self.rng.duration(Duration::from_millis(300));
                    self.returns.push((world.now + after, slot));
                }
                // It wasn't let go because there was no leader, or all others had just stopped.
                Some(false) if is_awake => {
                    let again = world.tell_to_stop(slot);
                    self.stopping.extend(again.map(|ticket| (slot, life, ticket)));
                }
                _ => self.stopping.push((slot, life, ticket)),
            }
        }
    }

    /// Tells a node to stop, if all nodes are there and known to be. If two nodes go within a moment, data that only
    /// they had may be lost.
    fn tell_to_stop(&mut self, world: &mut World, slot: Slot) -> bool {
        let all_run = world.running().len() == world.options.nodes;
        let is_known = |slot: &Slot| {
            let me = world.node(*slot).map(|node| node.view().me);
            let view = world.leader().and_then(|leader| world.node(leader)).map(|node| node.view());
            view.is_some_and(|view| view.registered(*slot) == me && view.up.contains(*slot))
        };
        let all_known = SlotSet::first(world.options.nodes).iter().all(|slot| is_known(&slot));
        let is_told = self.stopping.iter().any(|(told, ..)| *told == slot);
        let most = (world.options.nodes - 1) / 2;
        let is_awake = world.nodes[slot.index()].paused_until <= world.now;
        if !all_run || !all_known || is_told || !is_awake || self.stopping.len() >= most {
            return false;
        }
        let life = world.nodes[slot.index()].lives;
        let told = world.tell_to_stop(slot);
        self.stopping.extend(told.map(|ticket| (slot, life, ticket)));
        true
    }

    fn bring_back(&mut self, world: &mut World, time: Duration) {
        let end = world.now + time;
        self.returns.sort_unstable();
        while let Some((at, slot)) = self.returns.first().copied().filter(|(at, _)| *at <= end) {
            self.returns.remove(0);
            world.run(at.since(world.now));
            if world.node(slot).is_none() && !world.is_broken() {
                if let Some(upgrades) = &mut self.upgrades {
                    upgrades.reinstall(world, slot);
                }
                world.start(slot);
            }
        }
        world.run(end.since(world.now));
    }

    /// Ends all faults and waits until the cluster is complete. Returns false if that takes too long.
    fn calm_down(&mut self, world: &mut World) -> bool {
        self.calm(world);
        self.run(world, Duration::from_millis(200));
        if !self.is_done() {
            return false;
        }
        // A paused node may be declared down before one that dies, although it is healthy.
        world.run_until(WHOLE_WITHIN, |world| world.is_at_rest() && is_whole(world)) && !world.is_broken()
    }

    fn calm(&self, world: &mut World) {
        world.network.calm();
        SlotSet::first(world.options.nodes).iter().for_each(|slot| world.crowd(slot, 0));
        if self.enabled.contains(&SHORTAGE) {
            SlotSet::first(world.options.nodes).iter().for_each(|slot| world.take_memory(slot, 0));
            SlotSet::first(world.options.nodes).iter().for_each(|slot| world.take_process_memory(slot, 0, 1 << 40));
        }
    }

    fn any_slot(&mut self, world: &World) -> Slot {
        Slot(self.rng.below(world.options.nodes as u64) as u8)
    }

    /// A random node. The leader is more likely than the others.
    fn target(&mut self, world: &World) -> Slot {
        let any = self.any_slot(world);
        if self.rng.below(3) == 0 { world.leader().unwrap_or(any) } else { any }
    }

    /// Two groups of nodes, neither empty.
    fn halves(&mut self, world: &World) -> (Vec<Slot>, Vec<Slot>) {
        let first = self.any_slot(world);
        let slots = (0..world.options.nodes).map(|slot| Slot(slot as u8));
        let (left, right): (Vec<_>, Vec<_>) = slots.partition(|slot| *slot == first || self.rng.below(2) == 0);
        if right.is_empty() {
            (vec![first], left.into_iter().filter(|slot| *slot != first).collect())
        } else {
            (left, right)
        }
    }

    /// Causes the fault. Returns false if that isn't possible now.
    fn strike(&mut self, world: &mut World, fault: Fault) -> bool {
        let slot = self.target(world);
        match fault {
            Fault::Deaths => return self.deaths(world),
            Fault::Poison => return self.poison(world),
            Fault::RoughDeath => return self.rough_death(world, slot),
            Fault::Pause => {
                // The longest pauses exceed the time after which a node is replaced.
                let longest =
                    [100, 100, 300, 300, 800, 3000, 100, 300, 300, 800, 800, 9000][self.rng.below(12) as usize];
                world.pause(slot, self.rng.duration(Duration::from_millis(longest)));
            }
            Fault::Suspension => world.suspend(slot, self.rng.duration(Duration::from_millis(2500))),
            Fault::Heal => world.network.cuts.clear(),
            Fault::Noise => self.make_noise(world),
            Fault::Delay => {
                let longest = [5, 15, 30, 80, 1000][self.rng.below(5) as usize];
                world.network.delay_jitter = self.rng.duration(Duration::from_millis(longest));
            }
            Fault::Lateness => world.network.lateness = self.rng.below(50_000) as u32,
            Fault::Corruption => world.network.corruption = self.rng.below(50_000) as u32,
            Fault::Replays => world.network.replays = self.rng.below(100_000) as u32,
            Fault::Reset => world.reset_connections(slot),
            Fault::Stall => {
                let (other, time) = (world.draw_other(&mut self.rng, slot), self.rng.duration(STALL_MAX));
                world.network.stall(slot, other, world.now + time);
            }
            Fault::Crowd => world.crowd(slot, self.rng.below(100_000) as u32),
            Fault::Shortage if self.rng.below(2) == 0 => {
                let percent = RESIDENT[self.rng.below(RESIDENT.len() as u64) as usize];
                world.take_process_memory(slot, PROCESS_BYTES / 100 * percent, PROCESS_BYTES);
            }
            Fault::Shortage => world.take_memory(slot, TAKEN[self.rng.below(TAKEN.len() as u64) as usize]),
            Fault::Admin => return self.admin(world),
            Fault::Stop => return self.tell_to_stop(world, slot),
            Fault::Probe => {
                let probe = Probe::draw(&mut self.rng, world.options.nodes);
                return self.probe(world, probe);
            }
            _ => self.cut(world, fault, slot),
        }
        true
    }

    fn probe(&mut self, world: &mut World, probe: Probe) -> bool {
        // A waiting operator's request could change the leader in the middle of the probe.
        self.calm_down(world) && world.admin_requests.is_empty() && probe.run(world, &mut self.rng)
    }

    fn make_noise(&mut self, world: &mut World) {
        world.network.loss = self.rng.below(300_000) as u32;
        world.network.duplication = self.rng.below(500_000) as u32;
        world.network.breaks = self.rng.below(20_000) as u32;
    }

    fn cut(&mut self, world: &mut World, fault: Fault, slot: Slot) {
        let other = world.draw_other(&mut self.rng, slot);
        let others = (0..world.options.nodes).map(|slot| Slot(slot as u8)).filter(|other| *other != slot);
        match fault {
            Fault::OneWayCut => world.network.cuts.push(Cut { from: slot, to: other, pulse: true, stream: true }),
            Fault::OneWayIsolation => {
                let is_deaf = self.rng.below(2) == 0;
                // A firewall rule on one port cuts one plane.
                let (pulse, stream) = [(true, true), (true, false), (false, true)][self.rng.below(3) as usize];
                for other in others {
                    let (from, to) = if is_deaf { (other, slot) } else { (slot, other) };
                    world.network.cuts.push(Cut { from, to, pulse, stream });
                }
            }
            Fault::Isolation => world.network.isolate(slot, true, true),
            Fault::PulseCut if self.rng.below(2) == 0 => world.network.isolate(slot, true, false),
            Fault::PulseCut => world.network.cut_both_ways(slot, other, true, false),
            Fault::StreamCut if self.rng.below(2) == 0 => world.network.isolate(slot, false, true),
            Fault::StreamCut => world.network.cut_both_ways(slot, other, false, true),
            Fault::Partition | Fault::Bridge => {
                let (left, right) = self.halves(world);
                for one in left.iter().filter(|one| fault != Fault::Bridge || **one != slot) {
                    for other in right.iter().filter(|other| fault != Fault::Bridge || **other != slot) {
                        world.network.cut_both_ways(*one, *other, true, true);
                    }
                }
            }
            other => unreachable!("{other:?} cuts nothing"),
        }
    }

    /// As many nodes of a complete cluster die at once as the others can do without. Two failures one after the other
    /// could take data that only those two had.
    fn deaths(&mut self, world: &mut World) -> bool {
        if !self.calm_down(world) {
            return false;
        }
        let most = (world.options.nodes - 1) / 2;
        let mut victims = vec![self.target(world)];
        for _ in 0..self.rng.below(most as u64) {
            let another = self.any_slot(world);
            if !victims.contains(&another) {
                victims.push(another);
            }
        }
        if !world.has_quorum_without(&victims) {
            return false;
        }
        self.gone = victims.len();
        for victim in victims {
            world.kill(victim);
            let longest = [5, 100, 800][self.rng.below(3) as usize];
            let after = self.rng.duration(Duration::from_millis(longest));
            self.returns.push((world.now + after, victim));
        }
        // Until then the dead may count as witnesses.
        self.run(world, Duration::from_millis(150));
        true
    }

    fn poison(&mut self, world: &mut World) -> bool {
        if world.redis.is_none() || !world.level().has(Feature::Runs) || !self.calm_down(world) {
            return false;
        }
        world.turns.poison = Poison::Wanted;
        world.run_until(Duration::from_millis(200), |world| matches!(world.turns.poison, Poison::Killed(..)));
        let Poison::Killed(victim, _) = world.turns.poison else {
            world.turns.poison = Poison::Harmless;
            return false;
        };
        self.gone = 1;
        self.returns.push((world.now + self.rng.duration(Duration::from_millis(300)), victim));
        // Without further faults, the gateway hears of the death before its attempt has run out of time.
        self.run(world, Duration::from_millis(400));
        world.turns.poison = Poison::Harmless;
        true
    }

    fn rough_death(&mut self, world: &mut World, slot: Slot) -> bool {
        // During a change of members, the remaining votes may be too few a moment later.
        let may_change = !world.admin_requests.is_empty() || !world.departing.is_empty();
        if may_change || world.node(slot).is_none() || !world.has_quorum_without(&[slot]) {
            return false;
        }
        if is_whole(world) {
            self.gone = 0;
        }
        let is_borne = self.gone + 1 < usize::from(MIN_COPIES);
        if !is_borne && self.rng.below(4) > 0 {
            return false;
        }
        self.gone += 1;
        if !is_borne {
            // The entries that tell which nodes held what may still be under way, so expect nothing of any partition.
            forgive_all(world);
        } else if !self.is_strict || self.upgrades.is_some() {
            // At level 1, a node that was found silent drops its copies, so one death can lose data. At later levels
            // only strict runs expect everything.
            forgive(world, slot);
        }
        world.kill(slot);
        let after = self.rng.duration(Duration::from_millis(600));
        self.returns.push((world.now + after, slot));
        true
    }

    fn admin(&mut self, world: &mut World) -> bool {
        let (asked, about) = (self.target(world), self.any_slot(world));
        let node = node_name(about);
        let lacks_primary =
            world.node(asked).is_some_and(|node| node.view().table.iter().any(|record| record.primary.is_none()));
        let gives_up_data = world.options.journals && lacks_primary;
        let action = match self.rng.below(10) {
            // Operators make mistakes: nothing is lost, or the others are healthy.
            6 | 7 if !gives_up_data => AdminAction::AcceptLoss,
            8 if world.network.cuts.is_empty() => AdminAction::UnsafeRecover,
            0 => AdminAction::Transfer { to: None },
            1 | 2 => AdminAction::Transfer { to: Some(node) },
            3 if world.departing.is_empty() => AdminAction::RemoveNode { node },
            4 if world.departing.is_empty() => AdminAction::Drain { node },
            _ => AdminAction::AddNode { node },
        };
        let is_awake = world.node(asked).is_some() && world.nodes[asked.index()].paused_until <= world.now;
        if is_awake {
            world.admin(asked, action);
        }
        is_awake
    }
}

/// Nothing is expected any more of what `slot` may hold.
fn forgive(world: &mut World, slot: Slot) {
    for partition in (0..world.options.partitions).map(PartitionId) {
        if may_hold(&world.nodes, slot, partition) {
            world.forgive(partition);
        }
    }
}

fn forgive_all(world: &mut World) {
    (0..world.options.partitions).map(PartitionId).for_each(|partition| world.forgive(partition));
}
