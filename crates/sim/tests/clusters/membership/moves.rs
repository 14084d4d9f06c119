//! The cost of nodes that come and go, in virtual time: how long the protocol makes writes wait, without the time of
//! processors.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{World, WorldOptions, is_whole, misplaced};
use jumpgate_types::api::{AdminAction, Request, Response};
use jumpgate_types::base::{LogIndex, Rng, Slot};

use super::{KEYS, admin, holds, name, put, writing};
use crate::support::PATIENCE;

/// While a partition moves to its target primary, it has no primary for two log entries and one round trip. Each hop
/// takes a tenth of a millisecond.
const LONGEST_WAIT: Duration = Duration::from_millis(5);

/// A cluster whose partitions are all led by their target primaries.
fn settled(options: WorldOptions, seed: u64) -> World {
    let mut world = World::new(options, seed);
    assert!(world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0), "the cluster did not form");
    world
}

/// The longest write on the first three nodes until `is_over`.
fn longest_write(world: &mut World, is_over: impl Fn(&World) -> bool) -> Duration {
    let (mut rng, mut longest, mut asked) = (Rng::new(7), Duration::ZERO, Vec::new());
    let end = world.now + PATIENCE;
    for turn in 0.. {
        let (slot, nth) = (Slot(rng.below(3) as u8), rng.below(KEYS as u64) as usize);
        match world.submit(slot, Request::new(writing(nth), 1500)).expect("the node runs") {
            (shard, Submitted::Later(id)) => asked.push((world.now, slot, shard, id)),
            (_, Submitted::Now(answer)) => assert!(matches!(answer, Ok(Response::Written { .. })), "{answer:?}"),
        }
        world.run(Duration::from_micros(200));
        for (since, slot, shard, id) in std::mem::take(&mut asked) {
            longest = longest.max(world.now.since(since));
            match world.poll_answer(slot, shard, id) {
                Some(answer) => assert!(matches!(answer, Ok(Response::Written { .. })), "{answer:?}"),
                None => asked.push((since, slot, shard, id)),
            }
        }
        if turn % 100 == 0 && asked.is_empty() && is_over(world) {
            break;
        }
        assert!(world.now < end, "it takes for ever");
    }
    longest
}

/// The last log entry, and how often partition records have changed by then.
fn entries_and_changes(world: &World) -> (LogIndex, u64) {
    let view = world.leader().and_then(|leader| world.node(leader)).expect("one leads").view();
    (view.applied, view.table.iter().map(|record| record.change.0).sum())
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn while_a_node_comes_or_goes_no_write_waits_and_the_log_stays_short() {
    let options = WorldOptions { nodes: 4, partitions: 128, ..WorldOptions::default() };
    let mut world = settled(options, 36);
    let last = Slot(3);
    for (action, comes) in
        [(AdminAction::RemoveNode { node: name(last) }, false), (AdminAction::AddNode { node: name(last) }, true)]
    {
        let leader = world.leader().expect("one leads");
        let before = entries_and_changes(&world);
        admin(&mut world, leader, action).expect("it is done");
        let is_over = |world: &World| match comes {
            true => is_whole(world) && misplaced(world) == 0,
            false => world.leader().and_then(|leader| world.node(leader)).is_some_and(|node| !holds(node, last)),
        };
        let longest = longest_write(&mut world, is_over);
        assert!(longest < LONGEST_WAIT, "comes: {comes}; a write took {longest:?}");
        let after = entries_and_changes(&world);
        let (entries, changes) = (after.0.0 - before.0.0, after.1 - before.1);
        assert!(entries * 2 < changes, "comes: {comes}; {changes} changes took {entries} entries of the log");
    }
    assert_eq!(world.complaints(), &[] as &[String]);
}

/// With one node less, each partition should have a copy less. Freeing them all keeps a processor busy for a while. A
/// shard frees a few records at a time and serves clients in between.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn superfluous_copies_are_dropped_little_by_little() {
    const AT_ONCE: usize = 160;
    let options = WorldOptions { nodes: 4, partitions: 128, shards: 1, ..WorldOptions::default() };
    let mut world = settled(options, 37);
    (0..3000).for_each(|nth| drop(put(&mut world, Slot(0), nth).expect("it is stored")));
    let held = |world: &World| [0, 1, 2].map(|slot| world.node(Slot(slot)).map_or(0, |node| node.load().keys as usize));
    let before = held(&world);
    let leader = world.leader().expect("one leads");
    admin(&mut world, leader, AdminAction::RemoveNode { node: name(Slot(3)) }).expect("it is done");
    let (mut last, mut most) = (before, 0);
    for _ in 0..3000 {
        world.run(Duration::from_millis(1));
        let now = held(&world);
        most = (0..3).map(|slot| last[slot].saturating_sub(now[slot])).max().unwrap_or_default().max(most);
        last = now;
    }
    assert!((0..3).all(|slot| last[slot] < before[slot]), "{before:?}, and then {last:?}");
    assert!(most <= AT_ONCE, "{most} records were forgotten in a millisecond");
}
