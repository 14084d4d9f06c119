//! Scripts under the shard's lock: which of them take a turn, and that each is done once.

use std::time::Duration;

use jumpgate_core::node::{HOLD_WORK_MAX, ShardCore};
use jumpgate_sim::{ScriptBudget, World, WorldOptions, command, is_whole, script};
use jumpgate_types::redis::{Call, Reply, Step};

use crate::runs::{pipeline, primary, steps};
use crate::support::PATIENCE;

fn formed(script_budget: ScriptBudget) -> World {
    let mut world = World::new(WorldOptions { script_budget, ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    world
}

fn turns(world: &World) -> u64 {
    world.counts.get("turn").copied().unwrap_or(0)
}

fn hold_work_peak(world: &World) -> usize {
    world.node(primary(world)).expect("it runs").shards().iter().map(ShardCore::hold_work_peak).max().expect("a shard")
}

fn numbers<const N: usize>(numbers: [i64; N]) -> Reply {
    Reply::List(numbers.map(Reply::Number).to_vec())
}

/// A script that counts in `a`, and looks for so many keys. They all are the same script to the shard.
fn searching(keys: usize) -> Call {
    script(&format!("INCR a; EXISTS{}", " b".repeat(keys)))
}

#[test]
fn a_short_script_takes_no_turn_even_if_it_fails_or_panics() {
    let mut world = formed(ScriptBudget::Enough);
    let calls = [script("INCR a"), script("INCR a; fail"), script("INCR a; panic"), command("INCR a")];
    let replies = pipeline(&mut world, calls);
    assert!(matches!(replies[1..3], [Reply::Error(_), Reply::Error(_)]), "{replies:?}");
    assert_eq!((&replies[0], &replies[3], turns(&world)), (&numbers([1]), &Reply::Number(2), 0));
}

#[test]
fn a_stopped_script_is_done_once_in_a_turn_wherever_it_stands() {
    let long = || script("INCR a; RPUSH list x; sleep 1; INCR a");
    let mut world = formed(ScriptBudget::Enough);
    let replies = pipeline(&mut world, [command("RPUSH list x"), script("INCR a"), long(), command("INCR a")]);
    assert_eq!(replies, [Reply::Number(1), numbers([1]), numbers([2, 2, 3]), Reply::Number(4)]);
    assert!(turns(&world) > 0);

    let mut world = formed(ScriptBudget::Enough);
    let calls = vec![command("RPUSH list x"), script("INCR a"), long(), command("INCR a")];
    assert_eq!(steps(&mut world, [Step::Exec { watches: Vec::new(), calls }]), [Reply::List(replies)]);
    assert_eq!(turns(&world), 1);
}

#[test]
fn a_script_that_was_long_takes_turns_for_a_while() {
    // The first ends under the lock, and the second is stopped there.
    for (keys, first_turns) in [(HOLD_WORK_MAX / 16, 0), (HOLD_WORK_MAX, 1)] {
        let mut world = formed(ScriptBudget::Enough);
        assert_eq!(pipeline(&mut world, [searching(keys)]), [numbers([1, 0])]);
        assert_eq!(turns(&world), first_turns);
        assert_eq!(pipeline(&mut world, [searching(1)]), [numbers([2, 0])]);
        pipeline(&mut world, [script("GET a")]);
        assert_eq!(turns(&world), first_turns + 1);
        world.run(Duration::from_secs(1));
        assert_eq!(pipeline(&mut world, [searching(1)]), [numbers([3, 0])]);
        assert_eq!(turns(&world), first_turns + 1);
        assert!(hold_work_peak(&world) <= HOLD_WORK_MAX);
    }
}

#[test]
fn large_arguments_and_long_pipelines_take_a_turn_without_a_try() {
    let mut world = formed(ScriptBudget::Enough);
    pipeline(&mut world, [script(&format!("SET a {}", "v".repeat(70_000)))]);
    pipeline(&mut world, [script("SET a v")]);
    assert_eq!(turns(&world), 1);
    pipeline(&mut world, (0..33).map(|_| script("SET a v")));
    let before = turns(&world);
    pipeline(&mut world, (0..32).map(|_| script("SET a v")));
    assert!(before > 1 && turns(&world) == before);
}

#[test]
fn a_pipeline_of_scripts_that_fills_a_hold_of_the_lock_takes_turns() {
    let mut world = formed(ScriptBudget::Enough);
    let replies = pipeline(&mut world, (0..30).map(|_| searching(50)));
    assert_eq!(replies, (1..=30).map(|count| numbers([count, 0])).collect::<Vec<_>>());
    let before = turns(&world);
    assert!(before > 0 && hold_work_peak(&world) < HOLD_WORK_MAX * 3 / 4);
    pipeline(&mut world, [searching(1)]);
    assert_eq!(turns(&world), before + 1);
}

#[test]
fn scripts_are_done_once_wherever_their_budget_ends() {
    let mut world = formed(ScriptBudget::Random);
    for count in 1..=100 {
        let replies = pipeline(&mut world, [script("INCR a; RPUSH list x; SADD set x; SREM set x")]);
        assert_eq!(replies, [numbers([count, count, 1, 1])]);
        world.run(Duration::from_millis(if count % 4 == 0 { 1000 } else { 0 }));
    }
    assert!((1..100).contains(&turns(&world)), "{} turns", turns(&world));
}
