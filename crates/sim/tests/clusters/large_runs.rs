//! Runs that change very many keys, strings that are stored in pieces, and listings that outlast their primary.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_collections::with_tiny_trees;
use jumpgate_core::node::{HOLD_WORK_MAX, Submitted};
use jumpgate_sim::{World, WorldOptions, command, is_whole, script};
use jumpgate_types::api::{Consistency, Key, Operation, Request, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{PartitionId, Slot};
use jumpgate_types::redis::{Attempt, Reply, Run, Seen, Step, Watch};

use crate::runs::{attempt, key, pipeline, primary, request};
use crate::support::{PATIENCE, formed};

/// A cluster that packs every run with two keys.
fn packing(seed: u64) -> World {
    let mut world = World::new(WorldOptions { nodes: 3, has_tiny_steps: true, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole));
    world
}

fn words(count: usize, word: impl Fn(usize) -> String) -> String {
    (0..count).map(word).collect::<Vec<_>>().join(" ")
}

fn kill_primary(world: &mut World) {
    let first = primary(world);
    world.kill(first);
    assert!(world.run_until(PATIENCE, |world| world.copies_of(&key()).is_some_and(|it| it.0 != first)));
}

fn ask_step(world: &mut World, number: u64, step: Step) -> Reply {
    let mut request = request(Attempt::First, number, 0, command("PING"));
    let Operation::Run(_, run) = &mut request.operation else { unreachable!() };
    *run = Arc::new(Run { steps: vec![step], ..Run::clone(run) });
    let Some(Ok(Response::Run(answer))) = world.ask(primary(world), request) else { panic!("no answer") };
    answer.replies[0].clone()
}

fn a_write_behind_it_sees_its_changes(world: &mut World) -> bool {
    world.submit(primary(world), request(Attempt::First, 0, 0, command("MSET a 5 b 5")));
    attempt(world, Attempt::First, 1, 0, command("INCR a")) == Ok(Reply::Number(6))
}

fn it_drops_the_rows_of_what_it_deletes(world: &mut World) -> bool {
    attempt(world, Attempt::First, 0, 0, command("RPUSH l 1 2 3 4 5")).is_ok()
        && attempt(world, Attempt::First, 1, 0, command("SET a 1")).is_ok()
        && attempt(world, Attempt::First, 2, 0, command("DEL l a")) == Ok(Reply::Number(2))
}

fn a_backup_that_knows_of_no_commit_gives_no_old_value(world: &mut World) -> bool {
    let key: Key = "{t}a".parse().expect("a key");
    let ((first, backups), write) =
        (world.copies_of(&key).expect("it is placed"), world.run_of(&key, "MSET {t}a 1 {t}b 1"));
    world.ask(first, write);
    let read = Request::new(Operation::Get { key, consistency: Consistency::Stale }, 1000);
    matches!(world.ask(backups[0], read), Some(Ok(Response::Value(_))))
}

fn a_watch_notices_a_key_that_came_and_went_in_it(world: &mut World) -> bool {
    let Reply::List(seen) = ask_step(world, 0, Step::Watch(vec![key()])) else { return false };
    ask_step(world, 1, Step::Call(script("SET a 1; SET b 1; DEL a")));
    let watches = vec![Watch { key: key(), seen: Seen::of_reply(&seen[0]) }];
    ask_step(world, 2, Step::Exec { watches, calls: vec![command("SET c 1")] }) == Reply::NullList
}

fn a_scan_goes_on_after_a_failover(world: &mut World) -> bool {
    pipeline(world, [command("MSET k1 v k2 v k3 v k4 v k5 v")]);
    let Reply::List(page) = pipeline(world, [command("SCAN 0 COUNT 3")]).remove(0) else { return false };
    let Reply::Text(cursor) = &page[0] else { return false };
    world.run(Duration::from_millis(20));
    kill_primary(world);
    let rest = Reply::List(vec![Reply::fixed("0"), Reply::List(vec![Reply::fixed("k4"), Reply::fixed("k5")])]);
    pipeline(world, [command(&format!("SCAN {} COUNT 3", cursor.escape_ascii()))]) == [rest]
}

#[test]
fn each_rule_of_large_runs_is_needed() {
    let scenarios: [fn(&mut World) -> bool; 5] = [
        a_write_behind_it_sees_its_changes,
        it_drops_the_rows_of_what_it_deletes,
        a_backup_that_knows_of_no_commit_gives_no_old_value,
        a_watch_notices_a_key_that_came_and_went_in_it,
        a_scan_goes_on_after_a_failover,
    ];
    for (rule, scenario) in Rule::OF_LARGE_RUNS.into_iter().zip(scenarios) {
        let goes_well = || {
            let mut world = packing(1);
            with_tiny_trees(|| scenario(&mut world)) && !world.is_broken()
        };
        assert!(goes_well(), "the scenario of {rule:?} fails");
        assert!(!with_broken(rule, goes_well), "{rule:?} is broken, and all goes well");
    }
}

#[test]
fn a_packed_run_is_done_once_and_whole_whenever_its_primary_dies_or_is_cut_off() {
    let (delete, mut outcomes) = (format!("DEL {}", words(40, |nth| format!("k{nth}"))), Vec::new());
    for moment in 0..60 {
        let mut world = packing(moment);
        pipeline(&mut world, [command(&format!("MSET {}", words(40, |nth| format!("k{nth} v"))))]);
        let first = primary(&world);
        world.submit(first, request(Attempt::First, 0, 0, command(&delete)));
        world.run(Duration::from_micros(moment * moment * 10));
        if moment % 2 == 0 {
            world.kill(first)
        } else {
            world.network.isolate(first, true, true)
        }
        assert!(world.run_until(PATIENCE, |world| world.copies_of(&key()).is_some_and(|it| it.0 != first)));
        world.run(Duration::from_millis(100));
        let left = attempt(&mut world, Attempt::First, 1, 0, command("DBSIZE"));
        assert!(matches!(left, Ok(Reply::Number(0 | 40))), "at {moment}: {left:?}");
        outcomes.push(left);
        assert_eq!(attempt(&mut world, Attempt::Repeat, 0, 0, command(&delete)), Ok(Reply::Number(40)));
        assert_eq!(world.complaints(), &[] as &[String]);
    }
    assert!(outcomes.contains(&Ok(Reply::Number(0))) && outcomes.contains(&Ok(Reply::Number(40))));
}

#[test]
fn no_hold_of_a_lock_grows_with_the_keys_of_a_run() {
    let mut world = formed(3, 1);
    let lines = [
        format!("MSET {}", words(30_000, |nth| format!("{nth} v"))),
        format!("DEL {}", words(30_000, |nth| nth.to_string())),
    ];
    assert_eq!(pipeline(&mut world, lines.iter().map(|line| command(line))), [Reply::OK, Reply::Number(30_000)]);
    world.run(Duration::from_secs(1));
    let shards = world.running().into_iter().flat_map(|slot| world.node(slot).expect("it runs").shards());
    assert!(shards.map(|shard| shard.hold_work_peak()).all(|work| work < 3 * HOLD_WORK_MAX));
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn a_bit_in_a_large_bitmap_replicates_one_piece() {
    let mut world = formed(3, 1);
    pipeline(&mut world, [command(&format!("SET a {}", "x".repeat(900_000))), command("SETBIT a 7 1")]);
    let slot = primary(&world);
    let submitted = world.submit(slot, request(Attempt::First, 0, 0, command("SETBIT a 4000007 1")));
    assert!(matches!(submitted, Some((_, Submitted::Later(_)))));
    assert!((4096..5000).contains(&uncommitted_bytes(&world, slot)));
    assert_eq!(pipeline(&mut world, [command("GETRANGE a 499999 500001")]), [Reply::fixed("xyx")]);
}

fn uncommitted_bytes(world: &World, slot: Slot) -> usize {
    let (shards, partitions) = (world.node(slot).expect("it runs").shards(), world.options.partitions);
    let replicas = shards.iter().flat_map(|shard| (0..partitions).filter_map(|it| shard.replica(PartitionId(it))));
    replicas.flat_map(|replica| replica.uncommitted_effects()).map(|(_, effect)| effect.bytes()).sum()
}
