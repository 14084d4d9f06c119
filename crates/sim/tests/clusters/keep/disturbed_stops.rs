//! A planned stop during which the other nodes pause, so that the stopping node is the only one that is up.

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::ClusterStatus;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Slot, SlotSet};

use super::sequences::{check, expect_everything, ms, options, with_markers};

/// The time in which three running nodes must serve again.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

/// The nodes by their parts in the story.
struct Parts {
    stopping: Slot,
    /// It pauses first, and is declared down.
    follower: Slot,
    /// It led, and pauses last.
    leader: Slot,
}

/// Returns at the moment at which only the stopping node is up. The follower votes again.
fn leave_only_the_stopping_node_up(options: WorldOptions, seed: u64) -> (World, Parts) {
    let mut world = with_markers(World::new(options, seed));
    // Journals need this time for their first checkpoints.
    world.run(ms(4000));
    let leader = world.leader().expect("one leads");
    let parts = Parts { stopping: Slot((leader.0 + 1) % 3), follower: Slot((leader.0 + 2) % 3), leader };
    // Its workers wake up later than its heartbeats, so it votes before it can be declared up again.
    world.progress(parts.follower);
    world.suspend(parts.follower, ms(600));
    world.signal(parts.stopping);
    world.run(ms(550));
    world.suspend(leader, ms(3000));
    // The next leader may or may not know yet that the entry is committed.
    let knowing = if seed.is_multiple_of(2) { parts.follower } else { parts.stopping };
    while up(&world, knowing) != SlotSet::EMPTY.with(parts.stopping) {
        assert!(world.is_any_paused(), "the leader is back before it was declared down");
        world.run(Duration::from_micros(100));
    }
    (world, parts)
}

/// Like [`World::run_until`], while the follower's workers make progress again.
fn resume_until(world: &mut World, parts: &Parts, most: Duration, condition: impl Fn(&World) -> bool) -> bool {
    let end = world.now + most;
    while !condition(world) && world.now < end && !world.is_broken() {
        if world.node(parts.follower).is_some() {
            world.progress(parts.follower);
        }
        world.run(ms(5));
    }
    condition(world)
}

#[track_caller]
fn expect_service(world: &mut World, parts: &Parts) {
    assert!(resume_until(world, parts, SERVES_WITHIN, is_whole), "{:?}", status(world, parts.leader));
    // A node that has just woken refuses commands for a second.
    resume_until(world, parts, ms(1100), |_| false);
    expect_everything(world);
}

fn up(world: &World, seen_by: Slot) -> SlotSet {
    world.node(seen_by).expect("it runs").view().up
}

fn status(world: &World, slot: Slot) -> ClusterStatus {
    world.node(slot).expect("it runs").control().status(world.clock(slot))
}

#[test]
fn the_others_resume_if_the_stopping_node_is_killed() {
    for journals in [false, true] {
        check(Rule::RunningLeadersKeepDeciding, 0..3, |seed| {
            let (mut world, parts) = leave_only_the_stopping_node_up(WorldOptions { journals, ..options(3) }, seed);
            world.expect_losses();
            world.kill(parts.stopping);
            world.start(parts.stopping);
            expect_service(&mut world, &parts);
        });
    }
}

#[test]
fn last_copies_in_the_kept_file_of_the_stopping_node_are_not_lost() {
    check(Rule::LastKeptCopiesAwaitFounding, 0..3, |seed| {
        let (mut world, parts) =
            leave_only_the_stopping_node_up(WorldOptions { replicas: Some(1), ..options(3) }, seed);
        world.end(parts.stopping);
        world.kill(parts.stopping);
        // It returns before the others have a leader, or long afterwards.
        resume_until(&mut world, &parts, ms(3000 * seed), |_| false);
        world.start(parts.stopping);
        expect_service(&mut world, &parts);
    });
}

#[test]
fn copies_on_nodes_that_are_down_or_restarted_do_not_count_as_full() {
    let (mut world, parts) = leave_only_the_stopping_node_up(options(3), 0);
    world.expect_losses();
    // With this rule broken the log stays as it is, and only the status can show the trouble.
    with_broken(Rule::RunningLeadersKeepDeciding, || {
        world.kill(parts.stopping);
        world.start(parts.stopping);
        resume_until(&mut world, &parts, ms(6000), |_| false);
    });
    let status = status(&world, parts.leader);
    assert!(status.quorum && status.partitions.unavailable == status.partitions.total, "{status:?}");
    assert_eq!(status.healing, None, "nothing fills a partition without a primary");
}
