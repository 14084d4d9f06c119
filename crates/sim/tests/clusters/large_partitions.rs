//! One partition that is far larger or busier than the others.

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::{Key, Operation, Precondition, PutMode, Request, Response};
use jumpgate_types::base::Slot;

use crate::support::{PATIENCE, formed, key};

fn put(world: &mut World, slot: Slot, key: Key, bytes: usize) {
    let (value, mode, precondition) = (vec![b'v'; bytes].into(), PutMode::Upsert, Precondition::NONE);
    let operation = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
    let answer = world.ask(slot, Request::new(operation, 3000));
    assert!(matches!(answer, Some(Ok(Response::Written { .. }))), "{answer:?}");
}

fn tagged(nth: usize) -> Key {
    format!("{{large}}{nth}").parse().expect("a key")
}

#[test]
fn a_large_partition_is_copied_after_a_loss_and_moved_back_beside_small_ones() {
    let mut world = formed(3, 1);
    for nth in 0..30 {
        put(&mut world, Slot(0), tagged(nth), 30_000);
        put(&mut world, Slot(0), key(nth), 10);
    }
    let (primary, backups) = world.copies_of(&tagged(0)).expect("it has a primary");
    let shards = world.node(primary).expect("it runs").shards();
    assert!(shards.iter().flat_map(|shard| shard.used_since(0)).any(|replica| replica.is_large()));
    world.kill(primary);
    let is_copied = |world: &World| world.running().iter().all(|slot| world.held(*slot, &tagged(9)).is_some());
    assert!(world.run_until(PATIENCE, is_copied));
    world.start(primary);
    (30..60).for_each(|nth| put(&mut world, backups[0], tagged(nth), 10));
    assert!(world.run_until(2 * PATIENCE, is_whole), "{:?}", world.complaints());
    assert!((0..60).all(|nth| world.held(primary, &tagged(nth)).is_some()));
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn a_busy_partition_leaves_the_others_their_history() {
    let mut world = World::new(WorldOptions { nodes: 1, shards: 1, ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    world.add_viewer();
    world.connect(0, Slot(0));
    world.run(Duration::from_millis(500));
    let rings = |world: &World| {
        let shard = &world.node(Slot(0)).expect("it runs").shards()[0];
        let held: Vec<usize> = shard.used_since(0).map(|replica| replica.ring().held()).collect();
        let busy = held.iter().copied().max().unwrap_or(0);
        (busy, held.iter().sum::<usize>() - busy)
    };
    for round in 1..=2 {
        (0..100).for_each(|nth| put(&mut world, Slot(0), key(nth), 1));
        // More than the 1024 that a shard keeps here.
        (0..1100).for_each(|_| put(&mut world, Slot(0), tagged(0), 1));
        let (busy, others) = rings(&world);
        assert!(busy + others == 1024 && others > 80 * round, "{busy} and {others}");
    }
}
