//! A probe in which nodes are told to stop and are started again, as in a rolling restart or upgrade.

use std::time::Duration;

use jumpgate_types::api::{AdminAction, AdminRequest};
use jumpgate_types::base::{Level, Slot};

use super::{Probe, WHOLE_WITHIN};
use crate::scenario::is_whole;
use crate::world::World;

/// How soon a node must be let go, or an upgrade be finished.
const DECIDED_WITHIN: Duration = Duration::from_secs(10);
/// The pause between two operations of a client. An upgrade takes long.
const THINK: Duration = Duration::from_millis(200);

/// Stops the node in `slot` and starts it again. Returns whether the cluster is complete afterwards.
pub(super) fn restart(probe: Probe, world: &mut World, slot: Slot) -> bool {
    let failovers = world.data.failovers();
    let Some(ticket) = world.tell_to_stop(slot) else { return false };
    let answer = world.await_report(ticket, DECIDED_WITHIN);
    if world.is_broken() {
        return false;
    }
    if !matches!(answer, Some(Ok(_))) {
        world.complain(format!("{probe:?}: {slot} was told to stop, and is not let go: {answer:?}"));
    } else if world.data.failovers() > failovers {
        world.complain(format!("{probe:?}: {slot} was told to stop, and partitions have failed over"));
    }
    world.kill(slot);
    world.start(slot);
    world.run_until(WHOLE_WITHIN, |world| world.is_at_rest() && is_whole(world)) && !world.is_broken()
}

/// Replaces each node of an earlier release, and finishes the upgrade.
pub(super) fn upgrade(world: &mut World) -> bool {
    let is_old = |slot: &Slot| world.releases[slot.index()] < Level::NEWEST;
    let old: Vec<Slot> = world.running().into_iter().filter(is_old).collect();
    let think = std::mem::replace(&mut world.options.think, THINK);
    let are_new = old.into_iter().all(|slot| {
        world.install(slot, Level::NEWEST);
        restart(Probe::Upgrade, world, slot)
    });
    world.options.think = think;
    let Some(leader) = world.leader().filter(|_| are_new) else { return false };
    let finish = AdminRequest { action: AdminAction::FinishUpgrade, dry_run: false };
    let answer = world.request(leader, &finish, DECIDED_WITHIN);
    if world.level() < Level::NEWEST && !world.is_broken() {
        world.complain(format!("Upgrade: all nodes are new, and the level doesn't rise: {answer:?}"));
    }
    true
}
