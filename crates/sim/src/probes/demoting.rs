//! A probe in which a voter is silent until it loses its vote, and then the same leader hears it again.

use std::time::Duration;

use jumpgate_types::base::{Rng, Slot};

use super::term;
use crate::scenario::is_whole;
use crate::world::World;

/// How long it hears heartbeats before that. This is longer than the leader waits for a silent learner
/// (`LEARNER_LOST_AFTER`, 3 s). So heartbeat numbers that start again would show.
const PEACE: Duration = Duration::from_secs(4);
/// The pause between two operations of a client. The probe takes long, and clients add nothing to it.
const THINK: Duration = Duration::from_millis(500);
/// How soon a silent voter must lose its vote: `demote_after`, here 3 s, and the time for the decision.
const DEMOTED_WITHIN: Duration = Duration::from_secs(6);
/// How soon it must have its vote back.
const BACK_WITHIN: Duration = Duration::from_secs(8);

/// With an odd number of voters, two lose their votes together. If `leader` is replaced meanwhile, nothing is judged.
pub(super) fn demote(world: &mut World, rng: &mut Rng, leader: Slot, follower: Slot) -> bool {
    let nodes = world.options.nodes;
    if nodes == 3 {
        return make_up_for_another(world, rng, leader, follower);
    }
    let before = term(world, leader);
    let others = (1..nodes as u8).map(|nth| Slot((follower.0 + nth) % nodes as u8)).filter(|slot| *slot != leader);
    let silent: Vec<Slot> = std::iter::once(follower).chain(others.take(nodes % 2)).collect();
    let voters = |world: &World| {
        let raft = world.node(leader).and_then(|node| node.control().raft());
        let voters = raft.map(|raft| raft.membership().voters.clone()).unwrap_or_default();
        voters.iter().filter(|voter| silent.contains(&voter.slot)).count()
    };
    let leads_on = |world: &World| world.leader() == Some(leader) && term(world, leader) == before;
    let think = std::mem::replace(&mut world.options.think, THINK);
    world.run(PEACE);
    silent.iter().for_each(|slot| world.network.isolate(*slot, true, true));
    let is_out = world.run_until(DEMOTED_WITHIN, |world| voters(world) == 0);
    world.network.calm();
    world.options.think = think;
    let is_back = |world: &World| voters(world) == silent.len() && is_whole(world) || !leads_on(world);
    if is_out && leads_on(world) && !world.run_until(BACK_WITHIN, is_back) && !world.is_broken() {
        world.complain(format!("Demotion: {silent:?} are heard again by {leader}, and don't get their votes back"));
    }
    true
}

/// None of three voters loses its vote. The absent one makes up for another one that restarts.
fn make_up_for_another(world: &mut World, rng: &mut Rng, leader: Slot, follower: Slot) -> bool {
    let restarted = Slot(3 - leader.0 - follower.0);
    let think = std::mem::replace(&mut world.options.think, THINK);
    world.network.isolate(follower, true, true);
    world.run(DEMOTED_WITHIN);
    world.options.think = think;
    world.kill(restarted);
    let is_back_first = rng.below(2) == 0;
    if is_back_first {
        world.start(restarted);
    }
    world.run(Duration::from_millis(400));
    world.network.calm();
    if !is_back_first {
        // With the new process, the others could also start a generation by themselves.
        let has_leader = |world: &World| world.leader().is_some_and(|slot| slot != restarted);
        if !world.run_until(BACK_WITHIN, has_leader) && !world.is_broken() {
            world.complain(format!("Demotion: {follower} is back, {restarted} is dead, and no node leads"));
        }
        world.start(restarted);
    }
    if !world.run_until(BACK_WITHIN, is_whole) && !world.is_broken() {
        world.complain(format!("Demotion: {follower} is back, {restarted} has restarted, and the cluster isn't whole"));
    }
    true
}
