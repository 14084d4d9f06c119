//! A cache that is full goes on: what was not used for long makes room.

use std::time::Duration;

use jumpgate::api::{Consistency, Key, Operation, Precondition, PutMode, RESERVED, Request, Response};
use jumpgate::base::{Blob, Rng, Slot};
use jumpgate::sim::{World, WorldOptions, is_whole};

const MEMORY: u64 = 2 << 20;
const VALUE_BYTES: usize = 1000;
/// Values that fit, about: each has a copy on two of three nodes.
const FITTING: usize = 2500;
const PATIENCE: Duration = Duration::from_secs(15);

fn cache() -> World {
    let options = WorldOptions { partitions: 256, memory_bytes: Some(MEMORY), evicts: true, ..WorldOptions::default() };
    let mut world = World::new(options, 11);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    world
}

fn key(name: &str) -> Key {
    name.parse().expect("a key")
}

fn put(world: &mut World, name: &str, bytes: usize) {
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    let value = Blob::from(vec![7; bytes]);
    let operation = Operation::Put { key: key(name), value, content_type: None, ttl_ms: None, mode, precondition };
    let slot = Slot((name.len() % 3) as u8);
    let answer = world.ask(slot, Request::new(operation, 5000)).expect("it runs");
    assert!(matches!(answer, Ok(Response::Written { .. })), "{name}: {answer:?}, with {:?} % taken", taken(world));
}

fn is_there(world: &mut World, name: &str) -> bool {
    let operation = Operation::Get { key: key(name), consistency: Consistency::Linearizable };
    match world.ask(Slot(1), Request::new(operation, 1500)).expect("it runs") {
        Ok(Response::Value(_)) => true,
        Ok(Response::NotFound) => false,
        other => panic!("{name}: {other:?}"),
    }
}

/// What each node holds, in percent of its memory.
fn taken(world: &World) -> Vec<u64> {
    let nodes = world.running().into_iter().filter_map(|slot| world.node(slot));
    nodes.map(|node| node.load().memory_bytes * 100 / MEMORY).collect()
}

#[test]
fn ten_times_what_fits_is_written_and_files_and_what_is_read_stay() {
    let mut world = cache();
    let files: Vec<String> =
        (0..100).flat_map(|nth| [format!("files/{nth}"), format!("{RESERVED}files/{nth}/0")]).collect();
    files.iter().for_each(|name| put(&mut world, name, VALUE_BYTES));
    let hot: Vec<String> = (0..100).map(|nth| format!("hot {nth}")).collect();
    hot.iter().for_each(|name| put(&mut world, name, VALUE_BYTES));
    let mut most = 0;
    for nth in 0..10 * FITTING {
        put(&mut world, &format!("cold {nth}"), VALUE_BYTES);
        if nth % 5 == 0 {
            is_there(&mut world, &hot[nth / 5 % hot.len()]);
        }
        most = most.max(taken(&world).into_iter().max().unwrap_or_default());
    }
    assert!((85..100).contains(&most), "a node held {most} %");
    // The fullest node limits the others, and no two hold the same amount.
    assert!(taken(&world).iter().all(|percent| *percent >= 70), "{:?}", taken(&world));
    assert!(files.iter().all(|name| is_there(&mut world, name)), "a file is gone");
    let kept = hot.iter().filter(|name| is_there(&mut world, name)).count();
    // Eviction draws samples: 88 to 100 stay, depending on the seed. Of unread values as old, hardly any do.
    assert!(kept >= 85, "{kept} of {} values that are read all the time are there", hot.len());
    let old = (0..FITTING).filter(|nth| is_there(&mut world, &format!("cold {nth}"))).count();
    assert!(old < 10, "{old} of the first values are there");
    assert!(!world.is_broken(), "{:?}", world.complaints());
}

/// One value takes the room of dozens: its write waits a little, and others go on.
#[test]
fn large_values_make_small_ones_go_a_few_at_a_time() {
    let mut world = cache();
    let mut nth = 0;
    while taken(&world).into_iter().max() < Some(88) {
        put(&mut world, &format!("small {nth}"), 250);
        nth += 1;
    }
    let mut rng = Rng::new(3);
    for nth in 0..40 {
        put(&mut world, &format!("large {nth}"), 20_000 + rng.below(5_000) as usize);
        assert!(taken(&world).into_iter().all(|percent| percent <= 100), "{:?}", taken(&world));
    }
    assert!(!world.is_broken(), "{:?}", world.complaints());
}

#[test]
fn a_full_cache_goes_on_when_a_node_dies_and_has_all_copies_when_it_is_back() {
    let mut world = cache();
    let mut nth = 0;
    let mut write = |world: &mut World, count: usize| {
        for _ in 0..count {
            put(world, &format!("value {nth}"), VALUE_BYTES);
            nth += 1;
        }
    };
    write(&mut world, 2 * FITTING);
    world.kill(Slot(2));
    world.run(Duration::from_secs(3));
    let taken_alone = taken(&world);
    assert!(taken_alone.iter().any(|percent| *percent > 100), "two nodes hold everything: {taken_alone:?}");
    write(&mut world, 2 * FITTING);
    assert!(taken(&world).iter().all(|percent| *percent < 95), "{taken_alone:?}, then {:?}", taken(&world));
    world.start(Slot(2));
    let has_all = |world: &World| {
        let view = world.node(Slot(0)).expect("it runs").view();
        view.table.iter().all(|record| record.in_sync.len() == 2 && record.learners.is_empty())
    };
    assert!(world.run_until(PATIENCE, has_all), "{:?}", taken(&world));
    write(&mut world, 100);
    assert!(!world.is_broken(), "{:?}", world.complaints());
}
