//! A probe in which one connection stalls, and its messages arrive after the cluster has moved on. The checks in
//! `checks/data.rs` judge the outcome.

use std::time::Duration;

use jumpgate_types::base::{Rng, Slot, SlotSet};

use super::{Copies, PATIENCE, STEP, WHOLE_WITHIN, ask_closely, draw_copies, record, run_closely};
use crate::checks::replica;
use crate::network::Cut;
use crate::scenario::{is_whole, put};
use crate::world::World;

/// Long enough to register a new process or to fail over, and too short to be declared down for it.
const STALL: Duration = Duration::from_millis(350);

/// A backup restarts twice. Its primary's proposal for the first new process reaches the leader after the second one
/// has become a learner. Returns false if there is no such backup.
pub(super) fn stall_proposal(world: &mut World, rng: &mut Rng, leader: Slot) -> bool {
    let Some(Copies { key, partition, primary, backup }) = draw_copies(world, rng, Some(leader)) else { return false };
    if !world.has_quorum_without(&[primary, backup]) {
        return false;
    }
    ask_closely(world, primary, put(&key, "what the new process lacks"));
    world.kill(backup);
    world.start(backup);
    let learns = |world: &World| record(world, primary, partition).is_some_and(|it| it.learners.contains(backup));
    let proposes = |world: &World| {
        world.node(primary).and_then(|node| replica(node, partition)).is_some_and(|replica| !replica.is_at_rest())
    };
    if run_closely(world, PATIENCE, learns) {
        world.network.stall(primary, leader, world.now + STALL);
        if run_closely(world, STALL, proposes) && world.has_quorum_without(&[backup]) {
            world.network.cuts.push(Cut { from: primary, to: backup, pulse: false, stream: true });
            world.kill(backup);
            world.start(backup);
            world.run(STALL * 2);
            world.network.calm();
        }
    }
    world.run_until(WHOLE_WITHIN, is_whole);
    true
}

/// A primary sends writes and is paused. A backup gets them when the next primary has fenced it, and before that one's
/// first write.
pub(super) fn stall_writes(world: &mut World, rng: &mut Rng) -> bool {
    let Some(Copies { key, partition, primary, backup }) = draw_copies(world, rng, None) else { return false };
    let epoch = |world: &World| Some(replica(world.node(backup)?, partition)?.status().epoch);
    let (before, until) = (epoch(world), world.now + STALL);
    let slots = SlotSet::first(world.options.nodes);
    slots.iter().for_each(|to| world.network.stall(primary, to, until));
    for nth in 0..2 + rng.below(6) {
        world.submit(primary, put(&key, &format!("late write {nth}")));
    }
    world.run(Duration::from_millis(2));
    world.pause(primary, STALL * 2);
    world.network.delay_min = STEP * 2;
    if run_closely(world, STALL, |world| epoch(world) > before) {
        slots.iter().for_each(|from| world.network.stall(from, backup, until + STEP * 4));
    }
    world.network.calm();
    world.run(STALL * 2);
    true
}
