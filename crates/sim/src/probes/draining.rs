//! A probe in which a drained node gives its partitions away. Sometimes the node learns of decisions late, and the
//! leader changes in between.

use std::time::Duration;

use jumpgate_core::control::ControlState;
use jumpgate_types::api::AdminAction;
use jumpgate_types::base::{PartitionId, PartitionRecord, Rng, Slot};

use super::{Probe, widen};
use crate::network::Cut;
use crate::requests::node_name;
use crate::world::World;

/// How soon a drained node must hold nothing if nothing else is wrong. It has a few keys. Messages lost by a leadership
/// transfer cost some election timeouts.
const DRAINED_WITHIN: Duration = Duration::from_secs(10);

/// A little less than the time that a record must stay the same before its primary gives the partition away. Decisions
/// from then on arrive late.
const GIVES_AFTER: Duration = Duration::from_millis(950);

/// Drains `drained`, which doesn't lead the cluster. Other checks notice wrong reads. Returns false if the node has
/// become the leader.
pub(super) fn drain(probe: Probe, world: &mut World, rng: &mut Rng, leader: Slot, drained: Slot) -> bool {
    let mut leader = leader;
    if probe == Probe::DrainDisturbed {
        // With long times, leases last longer than an eviction takes.
        widen(world);
        match world.leader().filter(|leader| *leader != drained) {
            Some(now) => leader = now,
            None => return false,
        }
    }
    world.admin(leader, AdminAction::Drain { node: node_name(drained) });
    let may_give = |world: &World| decided(world, leader).is_some_and(|state| may_give(state, drained));
    if probe == Probe::DrainDisturbed && world.run_until(DRAINED_WITHIN, may_give) {
        world.run(GIVES_AFTER + rng.duration(Duration::from_millis(150)));
        let is_handed_over = rng.below(2) == 0;
        leave_behind(world, rng, leader, drained, is_handed_over);
    }
    let holds_nothing = |world: &World| {
        // Partitions that lost their last copy by a fault don't move.
        let is_elsewhere = |(number, record): (usize, &PartitionRecord)| {
            world.clients.is_void(PartitionId(number as u16)) || !record.members().contains(drained)
        };
        leading(world)
            .is_some_and(|state| !state.table().is_empty() && state.table().iter().enumerate().all(is_elsewhere))
    };
    if !world.run_until(DRAINED_WITHIN, holds_nothing) && !world.is_broken() {
        world.complain(format!("{probe:?}: {drained} still holds copies {DRAINED_WITHIN:?} after it was drained"));
    }
    if let Some(leader) = world.leader() {
        world.admin(leader, AdminAction::AddNode { node: node_name(drained) });
    }
    world.run(Duration::from_millis(300));
    true
}

/// Makes `drained` learn late of decisions: it gets only pulse messages for longer than a lease, but not long enough to
/// count as dead. Leadership may be transferred meanwhile.
fn leave_behind(world: &mut World, rng: &mut Rng, leader: Slot, drained: Slot, is_handed_over: bool) {
    let nodes = world.options.nodes as u8;
    let Some(raft) = world.node(leader).and_then(|node| node.control().raft()) else { return };
    let time = raft.timing().election * 7 / 4;
    let others = (0..nodes).map(Slot).filter(|slot| *slot != drained);
    world.network.cuts.extend(others.map(|from| Cut { from, to: drained, pulse: false, stream: true }));
    if is_handed_over {
        let candidates: Vec<Slot> = (0..nodes).map(Slot).filter(|slot| *slot != drained && *slot != leader).collect();
        let successor = candidates[rng.below(candidates.len() as u64) as usize];
        world.run(rng.duration(Duration::from_millis(150)));
        world.admin(leader, AdminAction::Transfer { to: Some(node_name(successor)) });
    }
    world.run(time);
    world.network.calm();
}

/// Whether the target primaries of everything that `drained` leads are in sync.
fn may_give(state: &ControlState, drained: Slot) -> bool {
    let is_led = |(_, record): &(usize, &PartitionRecord)| record.primary == Some(drained);
    let mut led = state.table().iter().enumerate().filter(is_led).peekable();
    led.peek().is_some()
        && led.all(|(number, record)| {
            let to = state.targets().primary(PartitionId(number as u16));
            to.is_some_and(|to| to != drained && record.in_sync.contains(to)) && record.learners.is_empty()
        })
}

/// The latest committed state that the leader knows.
fn leading(world: &World) -> Option<&ControlState> {
    decided(world, world.leader()?)
}

fn decided(world: &World, slot: Slot) -> Option<&ControlState> {
    world.node(slot)?.control().state()
}
