//! Databases with limits of their own: a full one evicts only its own keys, or refuses only its own writes.

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, command, is_whole, script};
use jumpgate_types::api::{Database, Error, Key, KeySpace, Operation, Precondition, PutMode, Request, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{DatabaseLimit, DatabaseLimits, Rng, Slot, WhenFull};
use jumpgate_types::redis::{Call, Reply};

const PATIENCE: Duration = Duration::from_secs(20);
const LIMIT: u64 = 100_000;
const QUEUE: u8 = 0;
const SESSIONS: u8 = 1;
const CACHE: u8 = 2;

/// All databases lie in one partition, where they could most easily disturb each other.
fn formed(cache_bytes: Option<u64>, options: WorldOptions) -> World {
    let mut databases = DatabaseLimits::NONE;
    databases.0[usize::from(QUEUE)].memory_bytes = Some(LIMIT);
    databases.0[usize::from(SESSIONS)].when_full = Some(WhenFull::Refuse);
    databases.0[usize::from(CACHE)] = DatabaseLimit { memory_bytes: cache_bytes, when_full: Some(WhenFull::Evict) };
    formed_with(databases, options)
}

fn formed_with(databases: DatabaseLimits, options: WorldOptions) -> World {
    let mut world = World::new(WorldOptions { databases, partitions: 1, shards: 1, ..options }, 3);
    assert!(world.run_until(PATIENCE, is_whole), "{:?}", world.complaints());
    world
}

fn key(database: u8, name: &str) -> Key {
    Key::in_space(KeySpace::Database(Database::new(database).expect("a database")), name.as_bytes()).expect("a key")
}

fn ask(world: &mut World, database: u8, line: &str) -> Reply {
    call(world, database, command(line))
}

fn call(world: &mut World, database: u8, call: Call) -> Reply {
    let request = world.run_of_call(&key(database, "any"), call);
    match world.ask(world.running()[0], request) {
        Some(Ok(Response::Run(run))) => run.replies[0].clone(),
        other => panic!("{other:?}"),
    }
}

fn set(world: &mut World, database: u8, name: impl std::fmt::Display, bytes: usize) -> Reply {
    ask(world, database, &format!("SET {name} {} EX 1000", "v".repeat(bytes)))
}

fn put(world: &mut World, database: u8, name: &str, bytes: usize) -> Result<Response, Error> {
    let (key, value, mode, precondition) =
        (key(database, name), vec![7; bytes].into(), PutMode::Upsert, Precondition::NONE);
    let put = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
    world.ask(world.running()[0], Request::new(put, 1500)).expect("it runs")
}

fn primary(world: &World) -> Slot {
    world.node(world.running()[0]).and_then(|node| node.view().table[0].primary).expect("it has one")
}

fn bytes_of(world: &World, database: u8) -> u64 {
    let shard = &world.node(primary(world)).expect("it runs").shards()[0];
    let replica = shard.replica(world.partition_of(&key(database, "any"))).expect("the only partition");
    replica.table().census(key(database, "any").space()).bytes
}

fn is_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(failure) if failure.to_string().contains(&format!("limit of {LIMIT} bytes")))
}

#[test]
fn a_cache_at_its_limit_evicts_only_its_own_unused_keys_also_after_a_failover() {
    for evicts in [false, true] {
        let mut world = formed(Some(LIMIT), WorldOptions { evicts, ..WorldOptions::default() });
        (0..20).for_each(|nth| assert_eq!(set(&mut world, 3, nth, 100), Reply::OK));
        assert_eq!(set(&mut world, CACHE, "hot", 1000), Reply::OK);
        for nth in 0..600 {
            if nth == 300 {
                world.kill(primary(&world));
                world.run(Duration::from_secs(3));
            }
            // The next primary's clock may be an hour behind, which makes its reads look old.
            assert!(ask(&mut world, CACHE, "STRLEN hot") == Reply::number(1000) || nth > 300, "{nth}");
            match nth % 2 {
                0 => assert_eq!(set(&mut world, CACHE, nth, 1000), Reply::OK),
                _ => assert!(put(&mut world, CACHE, &nth.to_string(), 1000).is_ok()),
            }
            world.run(Duration::from_millis(5));
        }
        assert!(
            (LIMIT * 95 / 100..=LIMIT * 101 / 100).contains(&bytes_of(&world, CACHE)),
            "{}",
            bytes_of(&world, CACHE)
        );
        assert_eq!(ask(&mut world, 3, "DBSIZE"), Reply::number(20));
        assert!(!world.is_broken(), "{:?}", world.complaints());
    }
}

#[test]
fn a_large_value_waits_for_many_evictions_and_one_beyond_the_limit_evicts_nothing() {
    let mut world = formed(Some(LIMIT), WorldOptions::default());
    (0..700).for_each(|nth| assert_eq!(set(&mut world, CACHE, nth, 10), Reply::OK));
    let before = bytes_of(&world, CACHE);
    assert!(is_refusal(&set(&mut world, CACHE, "huge", 101_000)));
    assert!(matches!(put(&mut world, CACHE, "huge", 101_000), Err(Error::MemoryFull { .. })));
    assert_eq!(bytes_of(&world, CACHE), before);
    assert_eq!(set(&mut world, CACHE, "large", 80_000), Reply::OK);
    world.run(Duration::from_secs(1));
    assert!((85_000..=LIMIT * 101 / 100).contains(&bytes_of(&world, CACHE)), "{}", bytes_of(&world, CACHE));
    assert_eq!(ask(&mut world, CACHE, "STRLEN large"), Reply::number(80_000));
}

#[test]
fn a_queue_at_its_limit_refuses_only_its_own_writes_and_drains() {
    for evicts in [false, true] {
        let mut world = formed(None, WorldOptions { evicts, ..WorldOptions::default() });
        let push = format!("RPUSH jobs {}", "j".repeat(1000));
        let pushed = (0..1000).take_while(|_| !is_refusal(&ask(&mut world, QUEUE, &push))).count();
        assert!((80..88).contains(&pushed), "{pushed}");
        let refusal = ask(&mut world, QUEUE, &push);
        assert!(matches!(refusal, Reply::Error(failure) if failure.detail.ends_with("(that of database 0)")));
        assert_eq!(put(&mut world, QUEUE, "more", 2000), Err(Error::MemoryFull { bytes_max: LIMIT }));
        assert_eq!(set(&mut world, SESSIONS, "a", 2000), Reply::OK);
        assert!(ask(&mut world, QUEUE, "LPOP jobs 2").bytes() > 2000);
        assert_eq!(ask(&mut world, QUEUE, &push), Reply::number(pushed - 1));
    }
}

#[test]
fn a_full_node_evicts_only_where_the_rules_allow_it() {
    for evicts in [false, true] {
        let mut world = formed(None, WorldOptions { evicts, memory_bytes: Some(400_000), ..WorldOptions::default() });
        for database in [SESSIONS, 3] {
            (0..20).for_each(|nth| assert_eq!(set(&mut world, database, nth, 1000), Reply::OK));
        }
        for nth in 0..1000 {
            assert_eq!(set(&mut world, CACHE, nth, 1000), Reply::OK, "{nth}");
            world.run(Duration::from_millis(5));
        }
        (0..80).for_each(|nth| assert_eq!(set(&mut world, 4, nth, 1000), Reply::OK, "an idle cache makes room, too"));
        assert_eq!(ask(&mut world, SESSIONS, "DBSIZE"), Reply::number(20));
        assert_eq!(ask(&mut world, 3, "DBSIZE") == Reply::number(20), !evicts, "it follows the node's setting");
        assert!(bytes_of(&world, CACHE) < 400_000 && !world.is_broken(), "{:?}", world.complaints());
    }
}

#[test]
fn a_node_that_ignores_the_rules_of_databases_evicts_sessions() {
    let sessions_left = || {
        let mut world =
            formed(None, WorldOptions { evicts: true, memory_bytes: Some(400_000), ..WorldOptions::default() });
        (0..20).for_each(|nth| assert_eq!(set(&mut world, SESSIONS, nth, 1000), Reply::OK));
        for nth in 0..1000 {
            set(&mut world, CACHE, nth, 1000);
            world.run(Duration::from_millis(5));
        }
        ask(&mut world, SESSIONS, "DBSIZE")
    };
    assert_eq!(sessions_left(), Reply::number(20));
    assert_ne!(with_broken(Rule::DatabasesHaveOwnRules, sessions_left), Reply::number(20));
}

// ---- changes while nodes run ----------------------------------------------------------------------------------------

fn set_limit(world: &mut World, database: u8, memory_bytes: u64, when_full: WhenFull) {
    let limit = DatabaseLimit { memory_bytes: Some(memory_bytes), when_full: Some(when_full) };
    world.change_memory_settings(|settings| settings.databases.0[usize::from(database)] = limit);
    world.run(Duration::from_secs(1));
}

#[test]
fn a_limit_below_the_data_deletes_only_what_its_rule_evicts() {
    let mut world = formed(Some(LIMIT), WorldOptions { memory_bytes: Some(10 * LIMIT), ..WorldOptions::default() });
    for database in [QUEUE, CACHE] {
        (0..60).for_each(|nth| assert_eq!(set(&mut world, database, nth, 1000), Reply::OK));
    }
    set_limit(&mut world, QUEUE, LIMIT / 4, WhenFull::Refuse);
    set_limit(&mut world, CACHE, LIMIT / 4, WhenFull::Evict);
    assert!((LIMIT / 5..=LIMIT / 4).contains(&bytes_of(&world, CACHE)), "{}", bytes_of(&world, CACHE));
    assert!(is_error(&set(&mut world, QUEUE, "more", 1000)));
    world.change_memory_settings(|settings| settings.memory_bytes_max = LIMIT / 4);
    world.run(Duration::from_secs(1));
    // The cache makes room for as long as it has keys.
    assert!((0..30).any(|nth| is_error(&set(&mut world, SESSIONS, nth, 1000))));
    assert_eq!(ask(&mut world, QUEUE, "DBSIZE"), Reply::number(60));
    world.change_memory_settings(|settings| settings.memory_bytes_max = 10 * LIMIT);
    set_limit(&mut world, QUEUE, LIMIT, WhenFull::Refuse);
    assert_eq!([QUEUE, SESSIONS].map(|database| set(&mut world, database, "more", 1000)), [Reply::OK, Reply::OK]);
    assert!(is_whole(&world) && !world.is_broken(), "{:?}", world.complaints());
}

#[test]
fn a_database_evicts_only_while_its_rule_says_so() {
    let follows_rules = || {
        let mut world = formed(Some(LIMIT), WorldOptions::default());
        let refusals = |world: &mut World, names: std::ops::Range<u64>| {
            names.filter(|nth| is_error(&set(world, QUEUE, nth, 1000))).count()
        };
        set_limit(&mut world, QUEUE, LIMIT, WhenFull::Evict);
        let as_cache = refusals(&mut world, 0..200);
        set_limit(&mut world, QUEUE, LIMIT / 2, WhenFull::Refuse);
        let keys = ask(&mut world, QUEUE, "DBSIZE");
        as_cache == 0 && refusals(&mut world, 200..210) == 10 && ask(&mut world, QUEUE, "DBSIZE") == keys
    };
    assert!(follows_rules());
    assert!(!with_broken(Rule::ReplicasTakeNewRules, follows_rules));
}

// ---- neighbours -----------------------------------------------------------------------------------------------------

const NODE_BYTES: u64 = 1_000_000;

/// A cluster whose queue, sessions and cache have these limits. A client watches the feed at each node, so each node
/// also keeps its latest writes in memory.
fn neighbours(queue_bytes: u64, sessions_bytes: u64, cache_bytes: u64) -> World {
    let mut databases = DatabaseLimits::NONE;
    databases.0[usize::from(QUEUE)].memory_bytes = Some(queue_bytes);
    databases.0[usize::from(SESSIONS)].memory_bytes = Some(sessions_bytes);
    databases.0[usize::from(CACHE)] =
        DatabaseLimit { memory_bytes: Some(cache_bytes), when_full: Some(WhenFull::Evict) };
    assert!(databases.claimed_bytes() <= NODE_BYTES, "the limits fit");
    let mut world = formed_with(databases, WorldOptions { memory_bytes: Some(NODE_BYTES), ..WorldOptions::default() });
    world.running().into_iter().for_each(|slot| world.watch(slot));
    world
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

/// Pushes jobs of `bytes` until the queue is full. Returns its length.
fn fill_queue(world: &mut World, bytes: usize) -> Reply {
    let push = format!("RPUSH jobs{}", format!(" {}", "j".repeat(bytes)).repeat(10));
    while !is_error(&ask(world, QUEUE, &push)) {
        world.run(Duration::from_millis(10));
    }
    ask(world, QUEUE, "LLEN jobs")
}

/// Runs a worker's script, which stores more than it pops, until the queue is empty or the script is refused. Returns
/// how many.
fn finish_jobs(world: &mut World) -> usize {
    let result = "r".repeat(1500);
    let finishes = |nth: &usize| {
        world.run(Duration::from_millis(2));
        let reply = call(world, QUEUE, script(&format!("LPOP jobs; SET result{nth} {result}")));
        matches!(&reply, Reply::List(replies) if matches!(replies[..], [Reply::Text(_), _]) && replies[1] == Reply::OK)
    };
    (0..).take_while(finishes).count()
}

/// Whether `database` takes keys up to nine tenths of its `limit`, and has them all afterwards. It has the `first` ones already.
fn is_filled(world: &mut World, database: u8, first: u64, limit: u64) -> bool {
    let mut count = first;
    while bytes_of(world, database) + 1200 < limit / 10 * 9 {
        world.run(Duration::from_millis(10));
        if set(world, database, count, 1000) != Reply::OK {
            return false;
        }
        count += 1;
        if ask(world, database, "DBSIZE") != Reply::number(count) {
            return false;
        }
    }
    ask(world, database, "DBSIZE") == Reply::number(count)
}

/// Whether a cache and sessions keep their keys and take new ones, after the queue has been filled and, if it `has_workers`, drained.
fn are_neighbours_untouched(queue_bytes: u64, sessions_bytes: u64, cache_bytes: u64, has_workers: bool) -> bool {
    let mut world = neighbours(queue_bytes, sessions_bytes, cache_bytes);
    (0..10).for_each(|nth| assert_eq!(set(&mut world, CACHE, nth, 1000), Reply::OK));
    fill_queue(&mut world, if has_workers { 100 } else { 1000 });
    if has_workers {
        assert!(finish_jobs(&mut world) > 0, "no job was finished");
    }
    world.run(Duration::from_secs(1));
    assert!(!world.is_broken(), "{:?}", world.complaints());
    is_filled(&mut world, SESSIONS, 0, sessions_bytes) && is_filled(&mut world, CACHE, 10, cache_bytes)
}

#[test]
fn databases_whose_limits_fit_never_affect_each_other() {
    for seed in 0..6 {
        let mut rng = Rng::new(seed);
        let sessions_bytes = 20_000 + rng.below(200_000);
        let cache_bytes = 20_000 + rng.below(200_000);
        let has_workers = seed % 2 == 1;
        let left_bytes = NODE_BYTES / 11 * 10 - sessions_bytes - cache_bytes;
        let queue_bytes = if has_workers { left_bytes / 3 } else { left_bytes };
        assert!(are_neighbours_untouched(queue_bytes, sessions_bytes, cache_bytes, has_workers), "seed {seed}");
    }
}

#[test]
fn each_broken_rule_for_neighbours_lets_a_queue_affect_them() {
    let after_backlog = || are_neighbours_untouched(860_000, 10_000, 39_000, false);
    assert!(after_backlog());
    assert!(!with_broken(Rule::FittingLimitsKeepTheirKeys, after_backlog));
    let after_workers = || are_neighbours_untouched(200_000, 200_000, 100_000, true);
    assert!(after_workers() && !with_broken(Rule::WorkersRespectClaims, after_workers));
}

#[test]
fn workers_drain_beyond_their_limit_and_a_script_that_is_refused_pops_nothing() {
    let mut world = neighbours(200_000, 200_000, 100_000);
    let Reply::Number(jobs) = fill_queue(&mut world, 100) else { panic!("a length is a number") };
    let finished = finish_jobs(&mut world);
    assert!((550_000..=670_000).contains(&bytes_of(&world, QUEUE)), "{}", bytes_of(&world, QUEUE));
    assert_eq!(ask(&mut world, QUEUE, "LLEN jobs"), Reply::Number(jobs - finished as i64));
    assert!(ask(&mut world, QUEUE, "LPOP jobs").bytes() >= 100, "a plain pop passes");
}
