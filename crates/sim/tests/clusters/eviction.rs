//! A full cache keeps accepting writes, and evicts the least recently used values.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{World, WorldOptions, command, is_whole, script};
use jumpgate_types::api::{
    BatchPart, Change, Consistency, Database, Error, Key, KeySpace, Operation, Precondition, PutMode, RESERVED,
    Request, Response,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, EvictInDatabases, Level, Rng, Slot};
use jumpgate_types::redis::Reply;

use crate::runs::pipeline;

const MEMORY: u64 = 2 << 20;
const VALUE_BYTES: usize = 1000;
/// Values that fit, about: each has a copy on two of three nodes.
const FITTING: usize = 2500;
const PATIENCE: Duration = Duration::from_secs(15);

fn cache() -> World {
    cache_with(WorldOptions::default())
}

fn cache_with(options: WorldOptions) -> World {
    let options = WorldOptions { partitions: 256, memory_bytes: Some(MEMORY), evicts: true, ..options };
    let mut world = World::new(options, 11);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    world
}

/// `3:a` is in database 3, and `binary:a` is no text.
fn key(name: &str) -> Key {
    let key = match name.split_once(':') {
        Some(("binary", name)) => Key::in_space(KeySpace::Main, &[b"\x80", name.as_bytes()].concat()),
        Some((number, name)) => {
            let database = number.parse::<u8>().ok().and_then(Database::new).expect("a database");
            Key::in_space(KeySpace::Database(database), name.as_bytes())
        }
        None => name.parse(),
    };
    key.expect("a key")
}

fn put_of(name: &str, bytes: usize) -> Operation {
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    let value = Blob::from(vec![7; bytes]);
    Operation::Put { key: key(name), value, content_type: None, ttl_ms: None, mode, precondition }
}

fn put(world: &mut World, name: &str, bytes: usize) {
    let slot = Slot((name.len() % 3) as u8);
    let answer = world.ask(slot, Request::new(put_of(name, bytes), 5000)).expect("it runs");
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
#[ignore = "takes long: run with --include-ignored"]
fn files_and_recently_read_keys_survive_writes_of_ten_times_the_capacity() {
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
#[ignore = "takes long: run with --include-ignored"]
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
#[ignore = "takes long: run with --include-ignored"]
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

/// Fills a cache that spares values without an expiry: first with values that have one, then with others until it refuses
/// them. Returns how many of the former are left, and how many of the latter are gone.
fn overfill_expiring_cache() -> (usize, usize) {
    let mut world = cache_with(WorldOptions { evicts_only_expiring: true, ..WorldOptions::default() });
    let name = |nth: usize| format!("{}lasting {nth}", ["", "binary:"][nth % 2]);
    for nth in 0..30 {
        put(&mut world, &name(nth), 10 * VALUE_BYTES);
    }
    let expiring: Vec<String> = (0..FITTING / 5).map(|nth| format!("expiring {nth}")).collect();
    for name in &expiring {
        let (mode, precondition, value) = (PutMode::Upsert, Precondition::NONE, Blob::from(vec![7; 10 * VALUE_BYTES]));
        let put =
            Operation::Put { key: key(name), value, content_type: None, ttl_ms: Some(3_600_000), mode, precondition };
        let answer = world.ask(Slot(0), Request::new(put, 5000)).expect("it runs");
        assert!(matches!(answer, Ok(Response::Written { .. })), "{name}: {answer:?}");
    }
    let is_written = |nth: &usize| {
        world.ask(Slot(0), Request::new(put_of(&name(*nth), 10 * VALUE_BYTES), 5000)).expect("it runs").is_ok()
    };
    let written = 30 + (30..FITTING / 5).take_while(is_written).count();
    let left = expiring.iter().filter(|name| is_there(&mut world, name)).count();
    (left, (0..written).filter(|nth| !is_there(&mut world, &name(*nth))).count())
}

#[test]
fn a_cache_of_expiring_values_evicts_those_and_then_refuses_writes() {
    assert_eq!(overfill_expiring_cache(), (0, 0));
    for rule in Rule::OF_EXPIRING_CACHES {
        assert!(with_broken(rule, overfill_expiring_cache).1 > 0, "{rule:?}");
    }
}

// ---- which values go ------------------------------------------------------------------------------------------------

/// A value of this size takes a hundredth of a node's memory.
const PERCENT_BYTES: usize = MEMORY as usize / 100;

/// Writes `count` values whose keys rise with time, slowly enough for the nodes to hear of each other's memory.
fn put_all(world: &mut World, prefix: &str, count: usize, bytes: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|nth| format!("{prefix}{nth:05}")).collect();
    for name in &names {
        put(world, name, bytes);
        world.run(Duration::from_millis(5));
    }
    names
}

/// How many of these values are gone.
fn gone(world: &mut World, names: &[String]) -> usize {
    let gone = names.iter().filter(|name| !is_there(world, name)).count();
    assert!(!world.is_broken(), "{:?}", world.complaints());
    gone
}

/// Fills a cache with values that are never used, then `percent` of a node with one tag. Returns how many of the tag's
/// values are gone.
fn gone_of_a_busy_tag(options: WorldOptions, percent: usize) -> usize {
    let mut world = cache_with(options);
    put_all(&mut world, "unused ", 300, PERCENT_BYTES / 2);
    world.run(Duration::from_secs(2));
    let locks = put_all(&mut world, "{busy} lock ", 2 * percent, PERCENT_BYTES / 2);
    gone(&mut world, &locks)
}

/// The tag needs more room than all other values that its primary leads.
#[test]
fn a_busy_tag_takes_the_room_of_unused_values_whichever_node_leads_them() {
    assert_eq!(gone_of_a_busy_tag(WorldOptions::default(), 65), 0);
}

/// The tag needs more room than the other values of its shard. The simulator complains of a message above the level.
#[test]
fn before_an_upgrade_is_finished_a_busy_tag_takes_room_in_all_shards_of_its_primary() {
    assert_eq!(gone_of_a_busy_tag(before_the_upgrade(), 12), 0);
}

fn before_the_upgrade() -> WorldOptions {
    WorldOptions { shards: 8, releases: vec![Level::SECOND; 3], ..WorldOptions::default() }
}

/// The writes follow each other faster than nodes hear of each other's memory.
#[test]
fn a_large_value_that_is_rewritten_takes_its_room_only_once() {
    let mut world = cache();
    let others = put_all(&mut world, "other ", 240, PERCENT_BYTES / 2);
    put(&mut world, "large", 15 * PERCENT_BYTES);
    world.run(Duration::from_secs(1));
    assert!(taken(&world).into_iter().max() >= Some(90), "{:?}", taken(&world));
    for _ in 0..30 {
        put(&mut world, "large", 15 * PERCENT_BYTES);
    }
    world.run(Duration::from_secs(1));
    let gone = gone(&mut world, &others);
    assert!(gone < 40, "{gone} of {} values are gone", others.len());
}

/// Fills two nodes with one tag, which one of them only backs up. Returns how many later values are gone.
fn gone_beside_an_unused_tag() -> usize {
    let mut world = cache();
    put_all(&mut world, "{unused} ", 160, PERCENT_BYTES / 2);
    world.run(Duration::from_secs(2));
    let later = put_all(&mut world, "later ", 150, PERCENT_BYTES / 2);
    gone(&mut world, &later)
}

#[test]
fn one_large_unused_partition_makes_room_for_many_small_ones() {
    assert_eq!(gone_beside_an_unused_tag(), 0);
}

/// Writes twice what fits under one tag. Returns how many of the newest values, half a node's memory, are gone.
fn gone_of_rising_keys() -> usize {
    let mut world = cache();
    let names = put_all(&mut world, "{only} ", 800, PERCENT_BYTES / 4);
    gone(&mut world, &names[600..])
}

/// Neighbouring keys are equally old then, so a sample of neighbours tells nothing.
#[test]
fn the_newest_values_of_a_partition_stay_if_keys_rise_with_time() {
    assert_eq!(gone_of_rising_keys(), 0);
}

// ---- which writes are refused ---------------------------------------------------------------------------------------

/// Sends all writes at the same moment, and returns the errors.
fn errors_of(world: &mut World, writes: Vec<Operation>) -> Vec<Error> {
    let mut submit = |(nth, write)| {
        let slot = Slot((nth % 3) as u8);
        (slot, world.submit(slot, Request::new(write, 5000)).expect("it runs"))
    };
    let submitted: Vec<_> = writes.into_iter().enumerate().map(&mut submit).collect();
    let answers = submitted.into_iter().map(|(slot, (shard, submitted))| match submitted {
        Submitted::Now(answer) => answer,
        Submitted::Later(id) => {
            world.run_until(PATIENCE, |world| world.has_answer(slot, shard, id));
            world.take_answer(slot, shard, id).expect("every request is answered")
        }
    });
    answers.filter_map(Result::err).collect()
}

fn batch_of(tag: &str, count: usize, bytes: usize) -> Operation {
    let part = |nth| {
        let value = Blob::from(vec![7; bytes / count]);
        let change = Some(Change::Put { value, content_type: None, ttl_ms: None, mode: PutMode::Upsert });
        BatchPart { key: key(&format!("{{{tag}}} {nth}")), change, precondition: Precondition::NONE }
    };
    Operation::Batch((0..count).map(part).collect())
}

/// Sixteen clients at a time write values and batches that are like 1 to 8 MiB to a node of 64 MiB. Returns the
/// errors, and the most that a node held between two such bursts, in percent.
fn write_large_values(options: WorldOptions) -> (Vec<Error>, u64) {
    let (mut world, mut rng, mut errors, mut most) = (cache_with(options), Rng::new(5), Vec::new(), 0);
    for round in 0..8 {
        let write = |nth| {
            let (name, bytes) = (format!("{round} {nth}"), (1 + rng.below(8) as usize) * MEMORY as usize / 64);
            if nth % 4 == 0 { batch_of(&name, 4, bytes) } else { put_of(&name, bytes) }
        };
        errors.extend(errors_of(&mut world, (0..16).map(write).collect()));
        most = taken(&world).into_iter().fold(most, u64::max);
    }
    assert!(!world.is_broken(), "{:?}", world.complaints());
    (errors, most)
}

#[test]
fn many_large_values_and_batches_at_once_are_all_written() {
    for options in [WorldOptions::default(), before_the_upgrade()] {
        let (errors, most) = write_large_values(options);
        assert_eq!(errors, []);
        // A whole burst arrives before any node can say that it is full. Other seeds give 120 to 195 %.
        assert!(most < 200, "a node held {most} %");
    }
}

#[test]
fn a_node_that_is_full_of_backups_takes_a_large_value() {
    let mut world = cache();
    let unused = put_all(&mut world, "{unused} ", 80, PERCENT_BYTES);
    let (_, backups) = world.copies_of(&key(&unused[0])).expect("it has a primary");
    let is_led_there = |name: &String| world.copies_of(&key(name)).is_some_and(|(primary, _)| primary == backups[0]);
    let name = (0..).map(|nth| format!("large {nth}")).find(is_led_there).expect("the node leads partitions");
    put(&mut world, &name, 35 * PERCENT_BYTES);
    assert_eq!((gone(&mut world, &[name]), gone(&mut world, &unused[70..])), (0, 0));
}

#[test]
fn a_write_is_refused_if_only_files_are_left() {
    let mut world = cache();
    let value = put_all(&mut world, "{files} value ", 1, PERCENT_BYTES);
    let mut files = Vec::new();
    let errors = loop {
        let name = format!("files/{{files}}{}", files.len());
        let errors = errors_of(&mut world, vec![put_of(&name, 5 * PERCENT_BYTES)]);
        if !errors.is_empty() {
            break errors;
        }
        files.push(name);
        assert!(files.len() < 25, "{:?}", taken(&world));
    };
    assert_eq!(errors, [Error::MemoryFull { bytes_max: MEMORY }]);
    assert_eq!((gone(&mut world, &files), gone(&mut world, &value)), (0, 1));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn each_broken_rule_loses_new_values_or_refuses_writes() {
    for rule in Rule::OF_FULL_CACHES {
        let harm = with_broken(rule, || match rule {
            Rule::OldestPartitionEvicts => gone_beside_an_unused_tag(),
            Rule::OtherShardsEvict => gone_of_a_busy_tag(before_the_upgrade(), 12),
            Rule::OtherNodesEvict => gone_of_a_busy_tag(WorldOptions::default(), 65),
            Rule::SamplesAreSpread => gone_of_rising_keys(),
            Rule::WritesAwaitRoom => write_large_values(WorldOptions::default()).0.len(),
            other => unreachable!("{other:?} has no test"),
        });
        assert!(harm > 0, "nothing went wrong without {rule:?}");
    }
}

/// Few large values fill a database, because the simulator checks its whole partition after each step.
const LARGE_BYTES: usize = 8 * VALUE_BYTES;
const LARGE_WRITES: usize = 2 * FITTING / 8;
const JOBS: usize = 40;

/// Fills database 0 with jobs that never expire, and then writes more than fits to `cache`. Returns the jobs that are left.
fn jobs_beside(cache: &str, ttl_ms: Option<u64>, evict_in_databases: EvictInDatabases) -> usize {
    let mut world = cache_with(WorldOptions { evict_in_databases, ..WorldOptions::default() });
    (0..JOBS).for_each(|nth| put(&mut world, &format!("0:job {nth}"), LARGE_BYTES));
    for nth in 0..LARGE_WRITES {
        let mut operation = put_of(&format!("{cache}:page {nth}"), LARGE_BYTES);
        if let Operation::Put { ttl_ms: ttl, .. } = &mut operation {
            *ttl = ttl_ms;
        }
        let answer = world.ask(Slot(0), Request::new(operation, 5000)).expect("it runs");
        assert!(matches!(answer, Ok(Response::Written { .. })), "{nth}: {answer:?}, with {:?} % taken", taken(&world));
    }
    let pages = |world: &mut World, from| {
        (from..from + 20).filter(|nth| is_there(world, &format!("{cache}:page {nth}"))).count()
    };
    let (old, new) = (pages(&mut world, 0), pages(&mut world, LARGE_WRITES - 20));
    assert!(old < 3 && new > 17, "{old} of the first 20 pages are there, and {new} of the last");
    assert!(!world.is_broken(), "{:?}", world.complaints());
    (0..JOBS).filter(|nth| is_there(&mut world, &format!("0:job {nth}"))).count()
}

#[test]
fn a_cache_evicts_no_queue_in_a_database() {
    for (cache, ttl_ms) in [("1", Some(3_600_000)), ("0", Some(3_600_000)), ("binary", None)] {
        assert_eq!(jobs_beside(cache, ttl_ms, EvictInDatabases::Expiring), JOBS, "the cache is in {cache}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_slow_script_is_not_executed_again_before_there_is_room_for_it() {
    let mut world = cache_with(WorldOptions { evict_in_databases: EvictInDatabases::All, ..WorldOptions::default() });
    for round in 0..100 {
        pipeline(&mut world, (0..100).map(|nth| command(&format!("SET {round}/{nth} {}", "v".repeat(100)))));
    }
    let replies = pipeline(&mut world, [script(&format!("sleep 150; SET a {}", "v".repeat(900_000)))]);
    assert_eq!(replies, [Reply::List(vec![Reply::OK])]);
    assert!(world.counts["turn"] <= 3, "{} turns", world.counts["turn"]);
}

#[test]
fn keys_of_databases_without_an_expiry_go_if_the_setting_says_so() {
    assert!(jobs_beside("0", None, EvictInDatabases::All) < JOBS / 4);
}

#[test]
fn a_database_that_is_full_of_lasting_keys_refuses_writes_until_it_is_flushed() {
    let mut world = cache();
    let mut ask = |operation| world.ask(Slot(0), Request::new(operation, 5000)).expect("it runs");
    let refusal = (0..LARGE_WRITES).find_map(|nth| ask(put_of(&format!("0:job {nth}"), LARGE_BYTES)).err());
    assert!(matches!(refusal, Some(Error::MemoryFull { .. })), "{refusal:?}");
    let flush = Operation::Delete { key: Key::all_of(Database::default()), precondition: Precondition::NONE };
    assert!(matches!(ask(flush), Ok(Response::Deleted { .. })));
    world.run(Duration::from_secs(1));
    assert!(taken(&world).iter().all(|percent| *percent < 20), "{:?}", taken(&world));
    put(&mut world, "0:next", LARGE_BYTES);
    assert!(!is_there(&mut world, "0:job 0") && !world.is_broken(), "{:?}", world.complaints());
}
