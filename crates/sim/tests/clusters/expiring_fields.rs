//! Expiring fields and consumer groups follow the primary's time of day, although the nodes' clocks differ by up to an
//! hour.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_collections::with_tiny_trees;
use jumpgate_sim::{World, command, is_whole, script};
use jumpgate_types::api::{Request, Response};
use jumpgate_types::base::Rng;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::redis::{Attempt, Reply};

use crate::runs::{key, pipeline, primary, request};
use crate::support::{PATIENCE, formed};

fn write(world: &mut World, line: &str) -> Reply {
    pipeline(world, [command(line)]).remove(0)
}

/// The reply to a run that should only read.
fn read(world: &mut World, line: &str) -> Reply {
    loop {
        let request = Request { once: None, ..request(Attempt::Read, 0, 0, command(line)) };
        match world.ask(primary(world), request).unwrap_or_else(|| panic!("{:?}", world.complaints())) {
            Ok(Response::Run(answer)) => return answer.replies[0].clone(),
            _ => world.run(Duration::from_millis(10)),
        }
    }
}

fn items(reply: Reply) -> Vec<Reply> {
    if let Reply::List(items) = reply { items } else { panic!("{reply:?} is no list") }
}

/// Kills the primary, and starts it again when another has taken over.
pub(crate) fn fail_over(world: &mut World, while_it_is_down: impl FnOnce(&mut World)) {
    let first = primary(world);
    world.kill(first);
    assert!(world.run_until(PATIENCE, |world| world.copies_of(&key()).is_some_and(|it| it.0 != first)));
    while_it_is_down(world);
    world.start(first);
    assert!(world.run_until(PATIENCE, is_whole));
}

fn a_field_comes_back(seed: u64) -> bool {
    let (mut world, mut is_back) = (formed(3, seed), false);
    write(&mut world, "HSET a keep 1 brief 1");
    write(&mut world, "HPEXPIRE a 1 FIELDS 1 brief");
    // Before the primary looks by itself.
    world.run(Duration::from_millis(2));
    assert_eq!(read(&mut world, "HGET a brief"), Reply::Null);
    fail_over(&mut world, |world| is_back = read(world, "HGET a brief") != Reply::Null);
    is_back
}

#[test]
fn a_field_that_a_read_has_missed_stays_away_at_a_primary_whose_clock_is_behind() {
    assert!(!(0..8).any(a_field_comes_back));
    assert!(with_broken(Rule::OF_FIELDS[0], || (0..8).any(a_field_comes_back)));
}

fn has_expiring_fields(world: &World) -> bool {
    let shards = world.running().into_iter().flat_map(|slot| world.node(slot).expect("it runs").shards());
    let partitions = || (0..world.options.partitions).map(jumpgate_types::base::PartitionId);
    let mut tables = shards.flat_map(|shard| partitions().filter_map(|it| shard.replica(it))).map(|it| it.table());
    tables.any(|table| table.expiring_hashes().next().is_some())
}

#[test]
fn fields_are_removed_between_scripts_that_follow_each_other() {
    let mut world = formed(3, 1);
    write(&mut world, "HSETEX a PX 100 FIELDS 1 brief v");
    for number in 0..20 {
        world.submit(primary(&world), request(Attempt::First, number, 0, script("sleep 50")));
    }
    world.run(Duration::from_millis(400));
    assert!(!has_expiring_fields(&world));
}

#[test]
fn fields_that_nobody_reads_are_removed_in_steps() {
    let mut world = formed(3, 1);
    let names: String = (0..10_000).map(|nth| format!(" {nth} v")).collect();
    write(&mut world, "HSET a keep 1");
    write(&mut world, &format!("HSETEX a PX 500 FIELDS 10000{names}"));
    write(&mut world, "HSETEX b PX 500 FIELDS 1 only v");
    world.run(Duration::from_secs(2));
    assert!(!has_expiring_fields(&world));
    assert_eq!([read(&mut world, "HLEN a"), read(&mut world, "DBSIZE")], [Reply::Number(1), Reply::Number(1)]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn across_failovers_no_field_comes_back_and_a_group_gets_each_entry_once() {
    for seed in 0..6 {
        with_tiny_trees(|| {
            let (mut world, mut rng) = (formed(3, seed), Rng::new(seed));
            let (mut alive, mut added, mut delivered) = (BTreeSet::new(), Vec::new(), Vec::new());
            write(&mut world, "XGROUP CREATE s g 0 MKSTREAM");
            for nth in 0..120 {
                let set = write(&mut world, &format!("HSETEX a PX {} FIELDS 1 {nth} v", 1 + rng.below(40)));
                assert_eq!(set, Reply::Number(1));
                alive.insert(nth.to_string());
                added.push(write(&mut world, "XADD s * f v"));
                let mut look = |world: &mut World| {
                    let name =
                        |it| if let Reply::Text(name) = it { name.escape_ascii().to_string() } else { String::new() };
                    let seen: BTreeSet<String> = items(read(world, "HKEYS a")).into_iter().map(name).collect();
                    assert!(seen.is_subset(&alive), "seed {seed}: {seen:?} after {alive:?}");
                    alive = seen;
                    if let Reply::ByKey(mut streams) = write(world, "XREADGROUP GROUP g c STREAMS s >") {
                        delivered.extend(items(streams.remove(0).1).into_iter().map(|entry| items(entry).remove(0)));
                    }
                };
                world.run(Duration::from_millis(rng.below(6)));
                look(&mut world);
                if rng.below(20) == 0 {
                    fail_over(&mut world, look);
                }
            }
            assert_eq!(delivered, added, "seed {seed}");
            assert_eq!(items(read(&mut world, "XPENDING s g"))[0], Reply::Number(120));
            assert_eq!(world.complaints(), &[] as &[String]);
        });
    }
}
