//! Nodes that are short of memory: which writes are refused, which copies are still made, and that freed memory is
//! used.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_core::replica::Replica;
use jumpgate_sim::{Cut, Footprint, World, WorldOptions, is_whole};
use jumpgate_types::api::{
    Change, Consistency, Error, Fingerprint, Idempotency, IdempotencyKey, Key, Operation, Precondition, PutMode,
    Request, Response, Returns,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, Level, PartitionId, PartitionRecord, Slot};
use jumpgate_types::redis::{ErrorCode, Reply};

/// The virtual time within which everything must happen.
const PATIENCE: Duration = Duration::from_secs(15);
const N1: Slot = Slot(0);
const N2: Slot = Slot(1);

fn formed(options: WorldOptions) -> World {
    let mut world = World::new(WorldOptions { shards: 1, ..options }, 7);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    world
}

fn key(nth: usize) -> Key {
    format!("key {nth}").parse().expect("a key")
}

fn put(nth: usize, bytes: usize) -> Request {
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    let value = Blob::from(vec![nth as u8; bytes]);
    Request::new(Operation::Put { key: key(nth), value, content_type: None, ttl_ms: None, mode, precondition }, 1500)
}

fn delete(nth: usize) -> Request {
    Request::new(Operation::Delete { key: key(nth), precondition: Precondition::NONE }, 1500)
}

/// Whether the write was done. It may fail only for want of memory.
fn is_done(world: &mut World, request: Request) -> bool {
    match world.ask(N1, request).expect("it runs") {
        Ok(Response::Written { .. } | Response::Deleted { .. }) => true,
        Err(Error::MemoryFull { .. }) => false,
        other => panic!("{other:?}"),
    }
}

fn held(world: &World, slot: Slot) -> u64 {
    world.node(slot).expect("it runs").load().memory_bytes
}

fn record(world: &World, nth: usize) -> PartitionRecord {
    let partition = world.partition_of(&key(nth));
    *world.node(N1).expect("it runs").view().record(partition).expect("a partition of the cluster")
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn remembered_writes_are_forgotten_without_new_writes() {
    let mut world = formed(WorldOptions { memory_bytes: Some(128 << 10), ..WorldOptions::default() });
    let write = |nth: u64| {
        let once = Idempotency { key: IdempotencyKey(u128::from(nth).to_le_bytes()), request: Fingerprint(nth) };
        Request { once: Some(once), ..put(nth as usize % 16, 16) }
    };
    let written = (0..10_000).take_while(|nth| is_done(&mut world, write(*nth))).count();
    assert!(written > 100 && written < 10_000, "{written}");
    (0..16).for_each(|nth| assert!(is_done(&mut world, delete(nth))));
    assert!(!is_done(&mut world, put(0, 32 << 10)), "what is remembered takes the room");
    world.run(Duration::from_secs(11 * 60));
    assert!(is_done(&mut world, put(0, 32 << 10)), "{} bytes are held", held(&world, N1));
    assert!(!world.is_broken(), "{:?}", world.complaints());
}

/// The numbers before the first effect in each partition's ring on a node.
fn ring_bases(world: &World, slot: Slot) -> Vec<u64> {
    let shard = &world.node(slot).expect("it runs").shards()[0];
    let rings = (0..world.options.partitions).filter_map(|nth| shard.replica(PartitionId(nth))).map(Replica::ring);
    rings.map(|ring| ring.base().0).collect()
}

#[test]
fn refilling_a_copy_does_not_drop_later_effects_from_its_ring() {
    let mut world = formed(WorldOptions::default());
    world.watch(N1);
    (0..600).for_each(|nth| assert!(is_done(&mut world, put(nth, 16))));
    let cuts = [N1, Slot(2)].into_iter().flat_map(|other| [(N2, other), (other, N2)]);
    world.network.cuts.extend(cuts.map(|(from, to)| Cut { from, to, pulse: true, stream: true }));
    let is_missed = |world: &World| !world.node(N1).is_some_and(|node| node.view().up.contains(N2));
    assert!(world.run_until(PATIENCE, is_missed));
    world.network.cuts.clear();
    assert!(world.run_until(PATIENCE, is_whole));
    let before = ring_bases(&world, N2);
    // Fewer than a shard's rings hold (1024), but more with the dropped ones.
    (0..1000).for_each(|nth| assert!(is_done(&mut world, put(nth, 16))));
    world.run(Duration::from_secs(1));
    assert_eq!(ring_bases(&world, N2), before);
}

#[test]
fn rings_keep_few_effects_until_there_are_viewers() {
    let mut world = formed(WorldOptions::default());
    let held = |world: &World| {
        let shard = &world.node(N1).expect("it runs").shards()[0];
        let replicas = (0..world.options.partitions).filter_map(|nth| shard.replica(PartitionId(nth)));
        replicas.map(|replica| replica.ring().held()).sum::<usize>()
    };
    (0..600).for_each(|nth| assert!(is_done(&mut world, put(nth, 16))));
    assert_eq!(held(&world), 256);
    world.watch(Slot(2));
    (0..600).for_each(|nth| assert!(is_done(&mut world, put(nth, 16))));
    assert!(held(&world) > 512, "{}", held(&world));
}

#[test]
fn a_write_is_refused_where_any_copy_has_no_room_for_it() {
    let memory = 1 << 20;
    let mut world = formed(WorldOptions { memory_bytes: Some(memory), ..WorldOptions::default() });
    let is_copied_to_n2 = |world: &World, nth| record(world, nth).in_sync.contains(N2);
    // It fills twice as fast as the two others, which each have a part of its data. It refuses writes to its own
    // partitions, and other primaries refuse those that it backs up.
    let mut refused = 0;
    for nth in 0..4000 {
        if is_copied_to_n2(&world, nth) && !is_done(&mut world, put(nth, 2048)) {
            refused += 1;
        }
    }
    let all = [N1, N2, Slot(2)].map(|slot| held(&world, slot));
    assert!(refused > 0 && all[1] < memory * 11 / 10, "{refused} were refused; {all:?} bytes are held");
    let elsewhere = (0..).find(|nth| !record(&world, *nth).in_sync.contains(N2)).expect("some have no copy there");
    assert!(is_done(&mut world, put(elsewhere, 2048)), "{all:?}");
    // Deletes make room, which is used.
    for nth in (0..4000).filter(|nth| nth % 2 == 0) {
        if is_copied_to_n2(&world, nth) {
            world.ask(N1, delete(nth)).expect("it runs").expect("deletes need no room");
        }
    }
    world.run(Duration::from_secs(1));
    let some: Vec<usize> = (0..4000).filter(|nth| is_copied_to_n2(&world, *nth)).take(20).collect();
    assert!(some.into_iter().all(|nth| is_done(&mut world, put(nth, 2048))));
}

#[test]
fn one_partition_may_take_the_memory_of_all_shards() {
    let options = WorldOptions { shards: 4, memory_bytes: Some(4 << 20), ..WorldOptions::default() };
    let mut world = World::new(options, 7);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    let first = world.partition_of(&key(0));
    let keys: Vec<usize> = (0..).filter(|nth| world.partition_of(&key(*nth)) == first).take(90).collect();
    for nth in keys {
        assert!(is_done(&mut world, put(nth, 32 << 10)), "{} of 4 MiB are held", held(&world, N1));
    }
}

/// The memory of each node in the larger clusters.
const MEMORY: u64 = 16 << 20;
const RECORD_BYTES: usize = 32 << 10;

/// With so many partitions and so much memory that copies under way (a quarter of a MiB a shard) are a small part of
/// it.
fn larger(nodes: usize) -> WorldOptions {
    let sync_interval = Duration::from_secs(5);
    WorldOptions { nodes, partitions: 256, sync_interval, memory_bytes: Some(MEMORY), ..WorldOptions::default() }
}

/// Writes records until some node has used `percent` of its memory or refuses one. Returns their number.
fn fill(world: &mut World, percent: u64) -> usize {
    let most = MEMORY * percent / 100;
    let is_below = |world: &World| world.running().into_iter().all(|slot| held(world, slot) < most);
    (0..10_000).take_while(|nth| is_below(world) && is_done(world, put(*nth, RECORD_BYTES))).count()
}

/// Kills some nodes. Returns the used memory of the others some time later, in percent.
fn without(world: &mut World, dead: &[u8]) -> Vec<u64> {
    dead.iter().for_each(|slot| world.kill(Slot(*slot)));
    // Long enough to choose new owners among the remaining nodes and to make all copies.
    world.run(Duration::from_secs(10));
    let view = world.node(N1).expect("it runs").view();
    let short = view.table.iter().filter(|record| record.in_sync.len() < 2 || record.primary.is_none()).count();
    assert_eq!(short, 0, "partitions have fewer copies than a write takes");
    let percent = |slot: Slot| held(world, slot) * 100 / MEMORY;
    world.running().into_iter().map(percent).collect()
}

#[test]
fn copies_of_the_dead_leave_the_survivors_room_for_writes() {
    let mut world = formed(larger(5));
    let count = fill(&mut world, 70);
    let taken = without(&mut world, &[3, 4]);
    assert!(taken.iter().all(|percent| (80..97).contains(percent)), "{taken:?} percent are taken");
    assert!((0..20).all(|nth| is_done(&mut world, put(count + nth, 100))), "{taken:?}");
}

#[test]
fn of_three_full_nodes_two_have_the_reserve_to_hold_everything() {
    let mut world = formed(larger(3));
    fill(&mut world, 100);
    // Rings count as well, and each node keeps to its own limit.
    let held = (0..3).map(|slot| held(&world, Slot(slot)) * 100 / MEMORY);
    assert!(
        held.clone().all(|percent| (80..103).contains(&percent)),
        "{:?} percent are taken",
        held.collect::<Vec<_>>()
    );
    let taken = without(&mut world, &[2]);
    assert!(taken.iter().all(|percent| (135..160).contains(percent)), "{taken:?} percent are taken");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_copies_of_dead_nodes_do_not_fill_the_survivors_beyond_their_reserve() {
    let mut world = formed(larger(5));
    let count = fill(&mut world, 100);
    let taken = without(&mut world, &[3, 4]);
    assert!(taken.iter().all(|percent| *percent < 140), "{taken:?} percent are taken");
    assert!(!is_done(&mut world, put(0, RECORD_BYTES)));
    for nth in (0..count).filter(|nth| nth % 4 > 0) {
        world.ask(N1, delete(nth)).expect("it runs").expect("deletes need no room");
    }
    // Now there is room for all copies, and they are made without a request.
    let has_all = |world: &World| {
        let view = world.node(N1).expect("it runs").view();
        view.table.iter().all(|record| record.in_sync.len() == 3)
    };
    assert!(world.run_until(PATIENCE, has_all));
    assert!(is_done(&mut world, put(0, RECORD_BYTES)));
}

// ---- budgets --------------------------------------------------------------------------------------------------------

/// What a node of 25 MiB has without a setting: a floor of 8 MiB, and this.
const BUDGET: u64 = 13 << 20;

fn with_budget(nodes: usize) -> WorldOptions {
    WorldOptions {
        memory_bytes: Some(8 << 20),
        memory_budget_bytes: BUDGET,
        process_bytes: vec![21 << 20; nodes],
        partitions: 64,
        ..larger(nodes)
    }
}

/// The numbers of keys that lie in the partitions of the keys in `beside`, or all numbers if that is empty.
fn keys_beside(world: &World, beside: std::ops::Range<usize>) -> Vec<usize> {
    let partitions: Vec<_> = beside.map(|nth| world.partition_of(&key(nth))).collect();
    let is_wanted = |nth: &usize| partitions.is_empty() || partitions.contains(&world.partition_of(&key(*nth)));
    (0..).filter(is_wanted).take(1000).collect()
}

/// Fills so many `partitions`, or all, until 20 writes were refused, and kills the primary of the first key. Returns the data in
/// percent of the budget, and whether all partitions have got two copies again.
fn filled_to_its_budget(nodes: usize, partitions: usize, first: usize) -> (u64, bool) {
    let mut world = formed(with_budget(nodes));
    let (keys, mut refused) = (keys_beside(&world, first..first + partitions), 0);
    let is_wanted = |nth: &&usize| {
        refused += usize::from(refused < 20 && !is_done(&mut world, put(**nth, RECORD_BYTES)));
        refused < 20
    };
    let written = keys.iter().take_while(is_wanted).count() - 19;
    world.kill(record(&world, keys[0]).primary.expect("it has one"));
    let mut flood = Flood::default();
    flood.watch(&mut world, Duration::from_secs(10), |_| false);
    assert!(flood.peak_percent < 92 && !world.is_broken(), "{flood:?} {:?}", world.complaints());
    let view = world.node(world.running()[0]).expect("it runs").view();
    ((written * RECORD_BYTES * 100) as u64 / BUDGET, view.table.iter().all(|record| record.in_sync.len() >= 2))
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn data_fills_the_budget_however_it_is_spread_and_survives_a_death_with_two_copies() {
    for (nodes, partitions, first) in
        [(3, 0, 0), (3, 1, 0), (3, 2, 1), (3, 2, 5), (3, 3, 9), (4, 1, 0), (5, 1, 0), (5, 2, 3)]
    {
        let (percent, has_copies) = filled_to_its_budget(nodes, partitions, first);
        assert!((85..=105).contains(&percent) && has_copies, "{nodes} {partitions} {first}: {percent} %, {has_copies}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_partition_beyond_the_floor_takes_every_write_through_a_rolling_restart() {
    let mut world = formed(with_budget(3));
    let keys = &keys_beside(&world, 0..1)[..340];
    keys.iter().for_each(|nth| assert!(is_done(&mut world, put(*nth, RECORD_BYTES))));
    for slot in world.running() {
        world.kill(slot);
        let at = world.running()[0];
        for step in 0..1500 {
            let answer = world.ask(at, put(keys[0], 100));
            assert!(!matches!(answer, Some(Err(Error::MemoryFull { .. }))), "{slot}, step {step}");
            world.run(Duration::from_millis(50));
            if step == 100 {
                world.start(slot);
            } else if step > 120 && is_whole(&world) {
                break;
            }
        }
        assert!(is_whole(&world), "{slot} hasn't got its copies");
    }
}

#[test]
fn a_node_has_no_budget_until_the_upgrade_is_finished() {
    let mut world =
        formed(WorldOptions { releases: vec![Level::FOURTH, Level::NEWEST, Level::NEWEST], ..with_budget(3) });
    let keys = keys_beside(&world, 0..1);
    let written = keys.iter().take_while(|nth| is_done(&mut world, put(**nth, RECORD_BYTES))).count();
    assert!((200..=256).contains(&written) && !world.is_broken(), "{written} {:?}", world.complaints());
}

// ---- real limits ----------------------------------------------------------------------------------------------------

/// A cluster whose processes are killed at these sizes in MiB, long before their `memory` is used up.
fn in_containers(mebibytes: &[u64], options: WorldOptions) -> World {
    let process_bytes = mebibytes.iter().map(|size| size << 20).collect();
    formed(WorldOptions { process_bytes, memory_bytes: Some(1 << 30), nodes: mebibytes.len(), ..options })
}

/// What happened while clients wrote at full speed.
#[derive(Debug, Default)]
struct Flood {
    acknowledged: Vec<usize>,
    refused: usize,
    /// The most that a process took of its limit.
    peak_percent: u64,
}

impl Flood {
    /// Writes `count` new values through n1, 16 at a time.
    fn write(&mut self, world: &mut World, first: usize, count: usize) {
        for round in (first..first + count).step_by(16) {
            let submit = |nth| (nth, world.submit(N1, put(nth, RECORD_BYTES)).expect("it runs"));
            let writes: Vec<_> = (round..round + 16).map(submit).collect();
            for (nth, (shard, submitted)) in writes {
                let answer = match submitted {
                    Submitted::Now(answer) => Some(answer),
                    Submitted::Later(id) => {
                        self.watch(world, Duration::from_secs(2), |world| world.has_answer(N1, shard, id));
                        world.take_answer(N1, shard, id)
                    }
                };
                self.acknowledged.extend(matches!(answer, Some(Ok(Response::Written { .. }))).then_some(nth));
                self.refused += usize::from(matches!(answer, Some(Err(Error::MemoryFull { .. }))));
            }
        }
    }

    fn watch(&mut self, world: &mut World, time: Duration, is_done: impl Fn(&World) -> bool) {
        let peak = std::cell::Cell::new(self.peak_percent);
        world.run_until(time, |world| {
            peak.set(world.running().into_iter().map(|slot| world.resident_percent(slot)).fold(peak.get(), u64::max));
            is_done(world)
        });
        self.peak_percent = peak.get();
    }

    fn missing(&self, world: &mut World) -> usize {
        let get = |nth| Request::new(Operation::Get { key: key(nth), consistency: Consistency::Linearizable }, 1500);
        let is_there = |answer| matches!(answer, Some(Ok(Response::Value(_))));
        self.acknowledged.iter().filter(|nth| !is_there(world.ask(N1, get(**nth)))).count()
    }
}

/// Floods a cluster in which n2 has by far the smallest container.
fn flooded() -> (World, Flood) {
    let mut world = in_containers(&[16, 4, 12], WorldOptions { partitions: 64, ..WorldOptions::default() });
    let mut flood = Flood::default();
    flood.write(&mut world, 0, 480);
    (world, flood)
}

fn reply(world: &mut World, line: &str) -> Reply {
    let request = world.run_of(&"{jobs}".parse().expect("a key"), line);
    match world.ask(N1, request) {
        Some(Ok(Response::Run(answer))) => answer.replies[0].clone(),
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn a_backup_near_its_real_limit_has_writes_refused_and_takes_them_again_after_deletes() {
    let (mut world, flood) = flooded();
    assert!(flood.refused > 0 && (85..100).contains(&flood.peak_percent), "{flood:?}");
    assert_eq!(flood.missing(&mut world), 0);
    let nth = (1000..).find(|nth| record(&world, *nth).in_sync.contains(N2)).expect("it has copies");
    assert!(!is_done(&mut world, put(nth, 100)));
    flood.acknowledged.iter().for_each(|nth| assert!(is_done(&mut world, delete(*nth))));
    world.run(Duration::from_secs(2));
    assert!(is_done(&mut world, put(nth, 100)), "{} % are taken", world.resident_percent(N2));
    assert!(!world.is_broken(), "{:?}", world.complaints());
}

#[test]
fn a_cache_that_meets_its_container_first_evicts_and_stays_within_it() {
    let mut world =
        in_containers(&[16, 4, 12], WorldOptions { evicts: true, partitions: 64, ..WorldOptions::default() });
    for nth in 0..2000 {
        assert!(is_done(&mut world, put(nth, 4 << 10)), "write {nth} is refused");
        world.run(Duration::from_millis(5));
        assert!(world.resident_percent(N2) < 92, "after write {nth}");
    }
    assert!(world.resident_percent(N2) >= 65 && !world.is_broken(), "{} %", world.resident_percent(N2));
}

#[test]
fn a_cache_shrinks_to_a_lowered_limit_without_a_write() {
    let mut world = formed(WorldOptions { evicts: true, memory_bytes: Some(10 << 20), ..WorldOptions::default() });
    (0..900).for_each(|nth| assert!(is_done(&mut world, put(nth, 1000))));
    let limit = held(&world, N1) / 3;
    world.change_memory_settings(|settings| settings.memory_bytes_max = limit);
    world.run(Duration::from_secs(2));
    let percent = held(&world, N1) * 100 / limit;
    assert!((70..=130).contains(&percent) && !world.is_broken(), "{percent} %");
}

/// The share of its data, in percent, that a cache keeps while it is written and something else fills its processes.
fn kept_under_lasting_strain() -> u64 {
    let mut world = formed(WorldOptions { evicts: true, memory_bytes: Some(10 << 20), ..WorldOptions::default() });
    (0..300).for_each(|nth| assert!(is_done(&mut world, put(nth, 1000))));
    world.run(Duration::from_secs(1));
    let before = held(&world, N1);
    for nth in 300..900 {
        world.running().into_iter().for_each(|slot| world.take_process_memory(slot, 87 << 20, 100 << 20));
        world.run(Duration::from_millis(20));
        assert!(is_done(&mut world, put(nth, 1000)) || held(&world, N1) < before / 2, "write {nth} is refused");
    }
    held(&world, N1) * 100 / before
}

#[test]
fn a_cache_in_a_process_that_stays_full_neither_grows_nor_empties() {
    let percent = kept_under_lasting_strain();
    assert!((70..=105).contains(&percent), "{percent}");
}

/// How long 120 such commands take in turn, on nodes that are near their real limits. None may be refused.
fn rewritten_near_the_limit(command: impl Fn(usize) -> String) -> Duration {
    let mut world = formed(WorldOptions::default());
    let fields: String = (0..120).map(|nth| format!(" {nth} v")).collect();
    assert_eq!(reply(&mut world, &format!("HSET {{jobs}}hash{fields}")), Reply::number(120));
    assert_eq!(reply(&mut world, &format!("SET {{jobs}} {}", "x".repeat(2000))), Reply::OK);
    for _ in 0..3 {
        world.running().into_iter().for_each(|slot| world.take_process_memory(slot, 919_000, 1_000_000));
        world.run(Duration::from_secs(1));
    }
    let begun = world.now;
    for nth in 0..120 {
        let answer = reply(&mut world, &command(nth));
        assert!(!matches!(answer, Reply::Error(_)), "{answer:?}");
    }
    world.now.since(begun)
}

fn shorter_value(nth: usize) -> String {
    format!("SET {{jobs}} {}", "x".repeat(1990 - 10 * nth))
}

#[test]
fn near_the_real_limit_shorter_values_are_taken_at_the_pace() {
    assert!(rewritten_near_the_limit(shorter_value) > Duration::from_secs(1));
    let removal = rewritten_near_the_limit(|nth| format!("HDEL {{jobs}}hash {nth}"));
    let unpaced = rewritten_near_the_limit(|nth| format!("DEL {{jobs}}{nth}"));
    assert!(removal > unpaced + Duration::from_millis(50), "{removal:?} and {unpaced:?}");
}

fn take_all_room(world: &mut World) {
    for _ in 0..3 {
        world.running().into_iter().for_each(|slot| world.take_process_memory(slot, 930_000, 1_000_000));
        world.run(Duration::from_secs(1));
    }
}

/// Which of these commands are refused by nodes whose processes have no room.
fn refused_without_room(commands: &[&'static str]) -> Vec<&'static str> {
    let mut world = formed(WorldOptions::default());
    for command in ["MSET {jobs}name v {jobs}lasting v", "SET {jobs}brief v EX 100", "RPUSH {jobs} a b"] {
        assert!(!is_oom(&reply(&mut world, command)));
    }
    take_all_room(&mut world);
    commands.iter().copied().filter(|command| is_oom(&reply(&mut world, command))).collect()
}

const GROWING: [&str; 3] = ["EXPIRE {jobs}lasting 9", "SET {jobs}lasting v EX 9", "RENAME {jobs}name {jobs}longer"];

#[test]
fn a_process_without_room_takes_no_new_expiry_and_no_longer_name() {
    assert_eq!(refused_without_room(&GROWING), GROWING);
    let others = ["EXPIRE {jobs}brief 200", "RENAME {jobs}name {jobs}n", "LPOP {jobs}", "DEL {jobs}lasting"];
    assert_eq!(refused_without_room(&others), [""; 0]);
}

#[test]
fn a_process_without_room_takes_no_new_expiry_over_http_either() {
    let mut world = formed(WorldOptions::default());
    let expire = |nth| {
        let (change, precondition) = (Change::Ttl(Some(99_000)), Precondition::NONE);
        Request::new(Operation::Change { key: key(nth), change, precondition, returns: Returns::Nothing }, 1500)
    };
    assert!(is_done(&mut world, put(0, 1)) && is_done(&mut world, put(1, 1)));
    assert!(matches!(world.ask(N1, expire(0)), Some(Ok(_))));
    take_all_room(&mut world);
    assert!(matches!(world.ask(N1, expire(0)), Some(Ok(_))), "it has one already");
    assert!(matches!(world.ask(N1, expire(1)), Some(Err(Error::MemoryFull { .. }))));
}

/// Whether each node wants its loan back: before a large pop finds no room at one of them, meanwhile, and long afterwards.
fn recalls_for_a_pop() -> [Vec<bool>; 3] {
    let mut world = formed(WorldOptions { memory_bytes: Some(64 << 20), ..WorldOptions::default() });
    assert_eq!(reply(&mut world, &format!("RPUSH {{jobs}} {}", "x".repeat(1 << 20))), Reply::number(1));
    let measure = |world: &mut World, bytes_at_n1: u64| {
        for _ in 0..5 {
            for slot in world.running() {
                world.take_process_memory(slot, if slot == N1 { bytes_at_n1 } else { 1 << 20 }, 10 << 20);
            }
            world.run(Duration::from_millis(100));
        }
        let spare = |slot| world.node(slot).and_then(|node| node.control().spare_memory()).expect("it has measured");
        world.running().into_iter().map(|slot| spare(slot).is_needed).collect::<Vec<_>>()
    };
    let before = measure(&mut world, 8 << 20);
    let pop = Request { timeout_ms: 3000, ..world.run_of(&"{jobs}".parse().expect("a key"), "LPOP {jobs}") };
    let Some((shard, Submitted::Later(id))) = world.submit(N1, pop) else { panic!("a write takes time") };
    let meanwhile = measure(&mut world, 8 << 20);
    assert!(!world.has_answer(N1, shard, id));
    let after = (0..8).map(|_| measure(&mut world, 1 << 20)).last().expect("there are some");
    assert!(matches!(world.take_answer(N1, shard, id), Some(Ok(Response::Run(_)))));
    [before, meanwhile, after]
}

#[test]
fn a_node_below_its_guard_takes_its_loan_back_for_a_large_pop() {
    assert_eq!(recalls_for_a_pop(), [[false; 3], [true, false, false], [false; 3]]);
}

/// The reply to a large write that was refused before, and comes again right after all values were deleted.
fn reply_after_deletes() -> Reply {
    let mut world = in_containers(&[8, 8, 8], WorldOptions { partitions: 64, ..WorldOptions::default() });
    let has_room = |world: &World| world.running().into_iter().all(|slot| world.resident_percent(slot) < 70);
    let count = (0..).take_while(|nth| has_room(&world) && is_done(&mut world, put(*nth, RECORD_BYTES))).count();
    world.run(Duration::from_secs(1));
    let push = format!("RPUSH {{jobs}} {0} {0}", "x".repeat(768 << 10));
    assert!(is_oom(&reply(&mut world, &push)));
    (0..count).for_each(|nth| assert!(is_done(&mut world, delete(nth))));
    let hasty = Request { timeout_ms: 200, ..world.run_of(&"{jobs}".parse().expect("a key"), &push) };
    assert!(matches!(world.ask(N1, hasty), Some(Ok(Response::Run(answer))) if is_oom(&answer.replies[0])));
    let last = reply(&mut world, &push);
    assert!(!world.is_broken(), "{:?}", world.complaints());
    last
}

fn is_oom(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(failure) if failure.code == ErrorCode::OutOfMemory)
}

#[test]
fn a_large_write_waits_for_freed_memory_and_is_refused_if_none_comes() {
    assert_eq!(reply_after_deletes(), Reply::number(2));
}

/// The answer to a run that overwrites `mebibytes` on nodes that have room for fewer than 14.
fn huge_overwrite(mebibytes: usize, is_at_primary: bool) -> Result<Reply, Error> {
    let mut world = in_containers(&[96, 96, 96], WorldOptions::default());
    let (name, value): (Key, _) = ("{jobs}".parse().expect("a key"), "x".repeat(1 << 20));
    let primary = primary_of(&world, &name);
    let set = |world: &mut World, at: Slot, count: usize| {
        let line = (0..count).fold("MSET".to_owned(), |line, nth| format!("{line} {{jobs}}{nth} {value}"));
        let request = world.run_of(&name, &line);
        world.ask(at, request).expect("it runs").map(|answer| match answer {
            Response::Run(answer) => answer.replies[0].clone(),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(set(&mut world, primary, 14), Ok(Reply::OK));
    let has_room = |world: &World| world.resident_percent(primary) < 70;
    let _ = (0..).take_while(|nth| has_room(&world) && is_done(&mut world, put(*nth, RECORD_BYTES))).count();
    world.run(Duration::from_millis(200));
    let at = world.running().into_iter().find(|slot| (*slot == primary) == is_at_primary).expect("three run");
    set(&mut world, at, mebibytes)
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_huge_run_that_only_overwrites_needs_room_too() {
    assert!(huge_overwrite(14, true).is_ok_and(|reply| is_oom(&reply)));
    assert!(matches!(huge_overwrite(14, false), Err(Error::Busy(_))), "it isn't even sent");
    assert_eq!(huge_overwrite(1, false), Ok(Reply::OK));
}

fn primary_of(world: &World, key: &Key) -> Slot {
    world.node(N1).expect("it runs").view().primary(world.partition_of(key)).expect("it has one").slot
}

/// At the pace, [`overwritten_at_once`] takes at least this long.
const PACED_MIN: Duration = Duration::from_millis(40);

/// Sends 16 such commands at once, each with an argument of 1 MiB that adds nothing. Returns how long they have taken.
fn overwritten_at_once(command: &str, is_at_primary: bool) -> Duration {
    let (name, value): (Key, _) = ("{jobs}".parse().expect("a key"), "x".repeat(1 << 20));
    // A low limit for data keeps the rings of the latest writes small.
    let mut world = formed(WorldOptions {
        process_bytes: vec![64 << 20; 3],
        memory_bytes: Some(8 << 20),
        ..WorldOptions::default()
    });
    let primary = primary_of(&world, &name);
    let at = world.running().into_iter().find(|slot| (*slot == primary) == is_at_primary).expect("three run");
    let line = format!("{command} {{jobs}} {value}");
    reply(&mut world, &line);
    // The nodes have to hear of each other's room, and a report may get lost.
    world.run(Duration::from_secs(3));
    let begun = world.now;
    let requests = [(); 16].map(|()| {
        let request = world.run_of(&name, &line);
        match world.submit(at, request).expect("it runs") {
            (shard, Submitted::Later(id)) => (shard, id),
            (_, Submitted::Now(answer)) => panic!("{answer:?}"),
        }
    });
    let answered = |world: &World| requests.iter().filter(|(shard, id)| world.has_answer(at, *shard, *id)).count();
    assert!(world.run_until(PATIENCE, |world| answered(world) == requests.len()));
    for (shard, id) in requests {
        world.take_answer(at, shard, id).expect("it has come").expect("it is executed");
    }
    world.now.since(begun)
}

#[test]
fn large_overwrites_and_large_forwarded_requests_keep_the_pace_and_get_most_of_it_back() {
    for (command, is_at_primary) in [("SET", true), ("SREM", false)] {
        let time = overwritten_at_once(command, is_at_primary);
        // Without refunds they would take about 350 ms.
        assert!((PACED_MIN..Duration::from_millis(200)).contains(&time), "{command}: {time:?}");
    }
}

#[test]
fn survivors_in_unequal_containers_stay_within_them_and_their_queues_drain() {
    for sizes in [&[6, 4, 8][..], &[5, 4, 6, 8, 8]] {
        let mut world = in_containers(sizes, WorldOptions { partitions: 64, ..WorldOptions::default() });
        assert_eq!(reply(&mut world, "RPUSH {jobs} a b c"), Reply::number(3));
        let mut flood = Flood::default();
        flood.write(&mut world, 0, 160);
        world.kill(Slot(2));
        flood.write(&mut world, 160, 320);
        flood.watch(&mut world, Duration::from_secs(5), |_| false);
        assert!(flood.refused > 0 && (85..100).contains(&flood.peak_percent), "{sizes:?}: {flood:?}");
        assert_eq!(flood.missing(&mut world), 0);
        (0..3).for_each(|_| drop(reply(&mut world, "LPOP {jobs}")));
        assert_eq!(reply(&mut world, "LLEN {jobs}"), Reply::number(0));
        assert!(!world.is_broken(), "{:?}", world.complaints());
    }
}

#[test]
fn pops_of_large_jobs_keep_the_pace_and_small_ones_pass_them() {
    let mut world = in_containers(&[16, 16, 16], WorldOptions { partitions: 64, ..WorldOptions::default() });
    let job = "x".repeat(200 << 10);
    let of_queue = |world: &mut World, nth: usize, command: &str, job: &str| {
        let line = format!("{command} {{q{nth}}} {job}");
        world.run_of(&format!("{{q{nth}}}").parse().expect("a key"), line.trim_end())
    };
    for nth in 0..12 {
        let push = of_queue(&mut world, nth, "RPUSH", &job);
        assert!(matches!(world.ask(N1, push), Some(Ok(Response::Run(_)))));
    }
    assert_eq!(reply(&mut world, "RPUSH {jobs} a"), Reply::number(1));
    world.run(Duration::from_secs(1));
    let submit = |nth| {
        let pop = of_queue(&mut world, nth, "LPOP", "");
        let Some((shard, Submitted::Later(id))) = world.submit(N1, pop) else { panic!("a write takes time") };
        (shard, id)
    };
    let pops: Vec<_> = (0..12).map(submit).collect();
    assert_eq!(reply(&mut world, "LPOP {jobs}"), Reply::text("a".to_owned()));
    world.run(Duration::from_millis(50));
    assert!(pops.iter().any(|(shard, id)| !world.has_answer(N1, *shard, *id)), "all went at once");
    world.run(Duration::from_secs(2));
    for (shard, id) in pops {
        let answer = world.take_answer(N1, shard, id);
        let has_job = matches!(&answer, Some(Ok(Response::Run(run))) if run.replies[0].bytes() > job.len());
        assert!(has_job, "{:.200}", format!("{answer:?}"));
    }
}

#[test]
fn a_busy_queue_of_modest_jobs_leaves_large_pops_their_turns() {
    let mut world = in_containers(&[4, 4, 4], WorldOptions::default());
    assert_eq!(reply(&mut world, &format!("RPUSH {{jobs}} {}", "x".repeat(600 << 10))), Reply::number(1));
    world.run(Duration::from_secs(2));
    let pass_modest_job = |world: &mut World| {
        assert_eq!(reply(world, &format!("RPUSH {{jobs}}mail {}", "m".repeat(20 << 10))), Reply::number(1));
        assert!(reply(world, "LPOP {jobs}mail").bytes() > 20 << 10);
    };
    pass_modest_job(&mut world);
    let pop = world.run_of(&"{jobs}".parse().expect("a key"), "LPOP {jobs}");
    let Some((shard, Submitted::Later(id))) = world.submit(N1, pop) else { panic!("a write takes time") };
    while !world.has_answer(N1, shard, id) {
        world.run(Duration::from_millis(70));
        pass_modest_job(&mut world);
    }
    let answer = world.take_answer(N1, shard, id);
    assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
}

#[test]
fn a_large_pop_that_begins_too_late_for_its_reply_leaves_its_job() {
    let mut world = in_containers(&[32, 32, 32], WorldOptions::default());
    assert_eq!(reply(&mut world, &format!("RPUSH {{jobs}} {}", "x".repeat(600 << 10))), Reply::number(1));
    world.run(Duration::from_secs(1));
    let pop = world.run_of(&"{jobs}".parse().expect("a key"), "LPOP {jobs}");
    let answer = world.ask(N1, Request { timeout_ms: 700, ..pop });
    assert!(matches!(answer, Some(Err(_))), "{:.200}", format!("{answer:?}"));
    assert!(reply(&mut world, "LPOP {jobs}").bytes() > 600 << 10);
}

/// Lets 16 clients read 400 KiB that a stalled backup hasn't acknowledged. Returns the size of the replies that the primary keeps
/// meanwhile.
fn replies_behind_a_stalled_backup() -> usize {
    let (mut world, name) = (formed(WorldOptions::default()), "{jobs}".parse::<Key>().expect("a key"));
    assert_eq!(reply(&mut world, &format!("RPUSH {{jobs}} {}", "x".repeat(400 << 10))), Reply::number(1));
    world.run(Duration::from_secs(1));
    let primary = primary_of(&world, &name);
    let in_sync = world.node(N1).expect("it runs").view().record(world.partition_of(&name)).expect("a record").in_sync;
    world.pause(in_sync.iter().find(|slot| *slot != primary).expect("a backup"), Duration::from_millis(30));
    let mut submit = |line| {
        let request = world.run_of(&name, line);
        let Some((shard, Submitted::Later(id))) = world.submit(primary, request) else { panic!("it needs a commit") };
        (shard, id)
    };
    submit("RPUSH {jobs} last");
    let reads = ["LRANGE {jobs} 0 -1"; 16].map(submit);
    world.run(Duration::from_millis(20));
    let waiting_bytes = |world: &World| world.node(primary).expect("it runs").shards()[0].waiting_reply_bytes();
    let kept_bytes = waiting_bytes(&world);
    // The commit wakes the readers, long before a sweep would.
    world.run(Duration::from_millis(20));
    for (shard, id) in reads {
        let Some(Ok(Response::Run(run))) = world.take_answer(primary, shard, id) else { panic!("a read is left") };
        assert!(matches!(&run.replies[0], Reply::List(jobs) if jobs.len() == 2));
    }
    assert_eq!(waiting_bytes(&world), 0);
    kept_bytes
}

#[test]
fn few_long_replies_wait_for_a_commit_and_the_other_readers_follow() {
    assert_eq!(replies_behind_a_stalled_backup() / (400 << 10), 3);
}

/// Kills a node with a partition of 4 MiB, which only the small n1 can replace. Returns the keys, too.
fn without_room_for_a_copy() -> (World, Vec<usize>) {
    let mut world = in_containers(&[4, 32, 32], WorldOptions::default());
    let keys = fill_a_partition_beside_n1(&mut world, 128);
    world.kill(Slot(2));
    world.run(Duration::from_secs(5));
    (world, keys)
}

/// Writes `count` records into one partition of which n1 has no copy, and returns their numbers.
fn fill_a_partition_beside_n1(world: &mut World, count: usize) -> Vec<usize> {
    let first = (0..).find(|nth| !record(world, *nth).in_sync.contains(N1)).expect("some have no copy there");
    let is_beside = |nth: &usize| world.partition_of(&key(*nth)) == world.partition_of(&key(first));
    let keys: Vec<usize> = (0..).filter(is_beside).take(count).collect();
    keys.iter().for_each(|nth| assert!(is_done(world, put(*nth, RECORD_BYTES))));
    keys
}

#[test]
fn a_copy_that_does_not_fit_is_not_begun_until_it_does() {
    let (mut world, keys) = without_room_for_a_copy();
    assert!(world.resident_percent(N1) < 5, "{} % are taken", world.resident_percent(N1));
    let status = world.node(N1).expect("it runs").control().status(world.now);
    assert_eq!((status.partitions.reduced, status.nodes[0].short_of_memory), (1, true));
    keys[..96].iter().for_each(|nth| assert!(is_done(&mut world, delete(*nth))));
    assert!(world.run_until(PATIENCE, |world| record(world, keys[0]).in_sync.contains(N1)));
}

#[test]
fn history_gives_way_to_a_copy_unless_a_viewer_may_ask_for_it() {
    for has_viewer in [false, true] {
        let process_bytes = vec![4 << 20, 32 << 20, 32 << 20];
        let mut world =
            formed(WorldOptions { process_bytes, memory_bytes: Some(8 << 20), nodes: 3, ..WorldOptions::default() });
        if has_viewer {
            world.watch(N1);
        }
        let own = (0..).find(|nth| record(&world, *nth).in_sync.contains(N1)).expect("some have a copy there");
        (0..40).for_each(|_| assert!(is_done(&mut world, put(own, RECORD_BYTES))));
        let keys = fill_a_partition_beside_n1(&mut world, 72);
        world.kill(Slot(2));
        let is_copied = world.run_until(PATIENCE, |world| record(world, keys[0]).in_sync.contains(N1));
        assert_eq!(is_copied, !has_viewer, "{} % are taken", world.resident_percent(N1));
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn each_broken_rule_of_real_limits_does_harm() {
    for rule in Rule::OF_REAL_LIMITS {
        let is_harmful = with_broken(rule, || match rule {
            Rule::ResidentSizeCounts | Rule::PrimariesKeepPace => flooded().1.peak_percent >= 100,
            Rule::StrainedCachesKeepTheirSize => kept_under_lasting_strain() < 30,
            Rule::OverwritesNeedRoom => huge_overwrite(14, true).is_ok_and(|reply| !is_oom(&reply)),
            Rule::OverwritesKeepPace => overwritten_at_once("SET", true) < PACED_MIN,
            Rule::RewritesKeepPaceNearLimit => rewritten_near_the_limit(shorter_value) < Duration::from_secs(1),
            Rule::AllGrowthNeedsRoom => refused_without_room(&GROWING).is_empty(),
            Rule::PopsRecallLoans => !recalls_for_a_pop()[1][0],
            Rule::ForwardsNeedRoom => overwritten_at_once("SREM", false) < PACED_MIN,
            Rule::RunsAwaitFreedMemory => is_oom(&reply_after_deletes()),
            Rule::WaitingRepliesAreBounded => replies_behind_a_stalled_backup() > 2 << 20,
            Rule::CopiesMustFit => without_room_for_a_copy().0.resident_percent(N1) >= 85,
            Rule::DataElsewhereCounts => !filled_to_its_budget(3, 0, 0).1,
            other => unreachable!("{other:?} has no test"),
        });
        assert!(is_harmful, "nothing went wrong without {rule:?}");
    }
}

#[test]
fn a_full_node_that_was_late_gets_its_copies_back_and_loses_what_was_deleted() {
    let memory = 128 << 10;
    let mut world = formed(WorldOptions { nodes: 5, memory_bytes: Some(memory), ..WorldOptions::default() });
    let is_at_n2 = |world: &World, nth: &usize| record(world, *nth).in_sync.contains(N2);
    let keys: Vec<usize> = (0..200).filter(|nth| is_at_n2(&world, nth)).collect();
    let written: Vec<usize> = keys.into_iter().filter(|nth| is_done(&mut world, put(*nth, 2048))).collect();
    assert!(held(&world, N2) > memory * 9 / 10);
    world.pause(N2, Duration::from_millis(400));
    world.run(Duration::from_millis(600));
    written.iter().for_each(|nth| assert!(is_done(&mut world, delete(*nth))));
    assert!(world.run_until(PATIENCE, is_whole), "n2 still holds {} bytes", held(&world, N2));
    assert!(held(&world, N2) < memory / 2 && !world.is_broken(), "{:?}", world.complaints());
}

// ---- unequal limits, and data beyond them ---------------------------------------------------------------------------

/// A cluster of one partition, whose processes have room for far more than their limit of 1 MiB.
fn with_small_limit() -> World {
    let process_bytes = vec![64 << 20; 3];
    formed(WorldOptions { partitions: 1, process_bytes, memory_bytes: Some(1 << 20), ..WorldOptions::default() })
}

fn only_record(world: &World) -> PartitionRecord {
    world.node(world.running()[0]).expect("it runs").view().table[0]
}

/// The reply to a `SET` of 10 KB, or the text of its error.
fn set_value(world: &mut World, nth: usize) -> Result<Reply, String> {
    let request = world.run_of(&"{jobs}".parse().expect("a key"), &format!("SET {{jobs}}{nth} {}", "v".repeat(10_000)));
    match world.ask(only_record(world).primary.expect("it has one"), request) {
        Some(Ok(Response::Run(answer))) => match &answer.replies[0] {
            Reply::Error(failure) => Err(failure.to_string()),
            reply => Ok(reply.clone()),
        },
        other => panic!("{other:?}"),
    }
}

fn backup(world: &World) -> Slot {
    let record = only_record(world);
    record.in_sync.without(record.primary.expect("it has one")).lowest().expect("it has one")
}

/// Kills the backup, and starts it with the limit of its file once the third node has taken its place.
fn restart_backup(world: &mut World) -> Slot {
    let slot = backup(world);
    world.kill(slot);
    let is_replaced = |world: &World| only_record(world).in_sync.without(slot).len() == 2;
    assert!(world.run_until(PATIENCE, is_replaced), "{:?}", only_record(world));
    world.start(slot);
    slot
}

#[test]
fn a_copy_that_does_not_fit_a_restarted_node_stops_no_writes_and_has_no_time() {
    let mut world = with_small_limit();
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    (0..400).for_each(|nth| assert_eq!(set_value(&mut world, nth), Ok(Reply::OK)));
    let slot = restart_backup(&mut world);
    // Until the primary hears of its limit, the node is filled like any other.
    world.options.process_bytes.clear();
    assert!(world.run_until(PATIENCE, |world| held(world, slot) > 0));
    world.options.process_bytes = vec![64 << 20; 3];
    for nth in 400..700 {
        assert_eq!(set_value(&mut world, nth), Ok(Reply::OK), "write {nth}");
        world.run(Duration::from_millis(10));
    }
    assert!(held(&world, slot) < 100_000, "{} bytes are held", held(&world, slot));
    let status = world.node(N1).expect("it runs").control().status(world.now);
    assert!(status.nodes[slot.index()].short_of_memory);
    assert_eq!(status.healing.map(|healing| healing.seconds_left), Some(None));
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    let is_filled = world.run_until(2 * PATIENCE, |world| only_record(world).in_sync.contains(slot));
    assert!(is_filled, "{} bytes are held", held(&world, slot));
    assert!(!world.is_broken(), "{:?}", world.complaints());
}

#[test]
fn data_beyond_the_limit_gets_all_its_copies_if_the_processes_have_the_room() {
    let mut world = with_small_limit();
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    (0..230).for_each(|nth| assert_eq!(set_value(&mut world, nth), Ok(Reply::OK)));
    world.change_memory_settings(|settings| settings.memory_bytes_max = 1 << 20);
    let slot = restart_backup(&mut world);
    assert!(world.run_until(PATIENCE, |world| only_record(world).in_sync.contains(slot)));
    assert!(held(&world, slot) > 2 << 20 && !world.is_broken(), "{:?}", world.complaints());
}

/// A cluster with 8 MB of data, which its nodes have taken under a limit of 32 MiB.
fn with_raised_limit() -> World {
    let mut world = with_small_limit();
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    (0..800).for_each(|nth| assert_eq!(set_value(&mut world, nth), Ok(Reply::OK)));
    world
}

/// A cluster whose data is far beyond its limit, and fills equal processes to `percent`. Small keys with an expiry take a little
/// less than is counted for them.
fn with_filled_processes(percent: u64, empty_bytes: u64, buffer_percent: u64) -> World {
    let mut world = with_raised_limit();
    world.change_memory_settings(|settings| settings.memory_bytes_max = 1 << 20);
    let data_percent = 96;
    let bytes_max = (empty_bytes * 100 + held(&world, backup(&world)) * data_percent) / percent;
    world.options.footprint = Footprint { empty_bytes, data_percent, buffer_bytes: bytes_max / 100 * buffer_percent };
    world.options.process_bytes = vec![bytes_max; 3];
    world.run(Duration::from_secs(3));
    world
}

/// Runs until the node in `slot` is in sync, or for a minute. Returns how often it has dropped its partial copy.
fn count_emptyings(world: &mut World, slot: Slot) -> usize {
    let mut count = 0;
    for _ in 0..1200 {
        let before = held(world, slot);
        world.run(Duration::from_millis(50));
        count += usize::from(held(world, slot) < before / 2);
        assert!(world.resident_percent(slot) < 100);
        if only_record(world).in_sync.contains(slot) {
            break;
        }
    }
    assert!(!world.is_broken(), "{:?}", world.complaints());
    count
}

#[test]
fn data_that_fits_a_process_is_copied_to_an_equal_one() {
    for (percent, empty_bytes) in [(80, 12 << 20), (88, 10 << 20), (92, 12 << 20)] {
        let mut world = with_filled_processes(percent, empty_bytes, 0);
        let slot = restart_backup(&mut world);
        assert_eq!(count_emptyings(&mut world, slot), 0, "at {percent} %");
        assert!(only_record(&world).in_sync.contains(slot), "at {percent} %");
    }
}

#[test]
fn a_copy_that_fits_only_without_its_buffers_waits_for_them_and_keeps_what_it_has() {
    let mut world = with_filled_processes(89, 12 << 20, 8);
    let slot = restart_backup(&mut world);
    assert_eq!(count_emptyings(&mut world, slot), 0);
    assert!(only_record(&world).in_sync.contains(slot), "{} bytes are held", held(&world, slot));
}

#[test]
fn a_copy_that_took_more_than_expected_does_not_begin_again_until_there_is_more_room() {
    let mut world = with_raised_limit();
    world.options.footprint.data_percent = 138;
    let small = backup(&world);
    let bytes_max = held(&world, small) * 125 / 80;
    assert_eq!(restart_backup(&mut world), small);
    world.options.process_bytes[small.index()] = bytes_max;
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    assert_eq!(count_emptyings(&mut world, small), 1);
    world.options.process_bytes[small.index()] = 2 * bytes_max;
    assert_eq!(count_emptyings(&mut world, small), 0);
    assert!(only_record(&world).in_sync.contains(small));
}

#[test]
fn a_copy_does_not_move_from_a_node_with_room_to_one_whose_limit_it_exceeds() {
    let mut world = with_raised_limit();
    let owners = only_record(&world).in_sync;
    let first = restart_backup(&mut world);
    world.run(Duration::from_secs(2));
    let second = owners.without(first).lowest().expect("there are two");
    let roomy = only_record(&world).in_sync.without(second).lowest().expect("there are two");
    world.kill(second);
    assert!(world.run_until(PATIENCE, |world| only_record(world).in_sync.contains(first)), "that copy is needed");
    world.start(second);
    assert_eq!(count_emptyings(&mut world, second), 0);
    assert!(only_record(&world).in_sync.contains(roomy) && held(&world, second) < 1 << 20, "{:?}", only_record(&world));
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    assert_eq!(set_value(&mut world, 800), Ok(Reply::OK), "also if the primary had this limit already");
    assert!(world.run_until(4 * PATIENCE, |world| only_record(world).in_sync == owners));
}

#[test]
fn a_copy_that_has_stalled_has_no_rate() {
    let mut world = with_raised_limit();
    let slot = restart_backup(&mut world);
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    assert!(world.run_until(PATIENCE, |world| held(world, slot) > 2 << 20));
    let rate = |world: &World| {
        let status = world.node(N1).expect("it runs").control().status(world.now);
        status.healing.expect("a copy is missing").bytes_per_second
    };
    assert!(rate(&world) > 0);
    world.change_memory_settings_of(slot, |settings| settings.memory_bytes_max = 1 << 20);
    world.run(Duration::from_secs(6));
    assert_eq!(rate(&world), 0);
}

#[test]
fn a_refusal_names_the_limit_that_was_met_and_its_node() {
    let refusal = |world: &mut World| (0..400).find_map(|nth| set_value(world, nth).err()).unwrap_or_default();
    let mut world = with_small_limit();
    let small = backup(&world);
    let primary = only_record(&world).primary.expect("it has one");
    let [small_name, primary_name] = [small, primary].map(|slot| format!("n{}", slot.0 + 1));
    let own = format!("OOM the memory limit of 1048576 bytes is reached (that of node {primary_name} for its data)");
    assert_eq!(refusal(&mut world), own);
    world.change_memory_settings_of(primary, |settings| settings.memory_bytes_max = 32 << 20);
    let other = "OOM a node with a copy has reached a memory limit";
    world.run(Duration::from_secs(2));
    let text = (0..400).find_map(|nth| {
        world.run(Duration::from_millis(10));
        set_value(&mut world, nth).err()
    });
    assert_eq!(text, Some(format!("{other} (that of node {small_name} for its data)")));
    assert_eq!(world.ask(N1, put(0, 100)), Some(Err(Error::MemoryFull { bytes_max: 0 })));
    world.change_memory_settings(|settings| settings.memory_bytes_max = 32 << 20);
    world.options.process_bytes[small.index()] = held(&world, small);
    world.run(Duration::from_secs(2));
    let text = set_value(&mut world, 1000);
    assert_eq!(text, Err(format!("{other} (that of the container or machine of node {small_name})")));
}

#[test]
fn a_raised_limit_holds_for_the_next_write() {
    // The smaller step ends within the margin by which a full node otherwise has to shrink.
    for (bytes_max, is_redis) in [(8 << 20, true), (8 << 20, false), (1070 << 10, true)] {
        let mut world = with_small_limit();
        world.change_memory_settings(|settings| settings.memory_bytes_max = 2 << 20);
        let primary = only_record(&world).primary.expect("it has one");
        let mut count = 0;
        while held(&world, primary) < 1 << 20 {
            assert_eq!(set_value(&mut world, count), Ok(Reply::OK));
            count += 1;
        }
        world.change_memory_settings(|settings| settings.memory_bytes_max = 1 << 20);
        world.run(Duration::from_secs(2));
        assert!(set_value(&mut world, 1000).is_err());
        world.change_memory_settings(|settings| settings.memory_bytes_max = bytes_max);
        if is_redis {
            assert_eq!(set_value(&mut world, 1000), Ok(Reply::OK), "with {bytes_max}");
        } else {
            assert!(is_done(&mut world, put(0, 100)));
        }
    }
}
