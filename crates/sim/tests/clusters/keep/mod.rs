//! A planned stop of all nodes: their data is there after the next start, even if a node is missing.

use std::time::Duration;

use jumpgate_sim::{Cut, World, WorldOptions, check_data, check_linearizability, is_whole, misplaced};
use jumpgate_types::api::{AdminAction, AdminRequest};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Rng, Slot};

use crate::killing_seeds::killing_seed;

mod disturbed_stops;
mod sequences;

const PATIENCE: Duration = Duration::from_secs(20);

/// What else happens to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    None,
    /// Its file is gone.
    Missing,
    /// A bit of its file is flipped, or its end is missing.
    Damaged,
    /// It is killed while the others are told to stop.
    Killed,
    /// A node crashes while the cluster begins again.
    CrashAtStart,
}

const MISHAPS: [Mishap; 5] = [Mishap::None, Mishap::Missing, Mishap::Damaged, Mishap::Killed, Mishap::CrashAtStart];

fn formed(nodes: usize, seed: u64) -> World {
    let mut world = World::new(WorldOptions { nodes, keeps: true, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0), "the cluster did not form");
    (0..5).for_each(|_| world.add_client());
    world.run(Duration::from_millis(300));
    world
}

fn start_all(world: &mut World, rng: &mut Rng, mishap: Mishap) {
    let nodes = world.options.nodes as u8;
    let first = rng.below(u64::from(nodes)) as u8;
    for slot in (0..nodes).map(|nth| Slot((first + nth) % nodes)) {
        let pause = rng.duration(Duration::from_millis(60));
        world.run(pause);
        world.start(slot);
    }
    if mishap == Mishap::CrashAtStart {
        let (after, down_for) = (rng.duration(Duration::from_millis(400)), rng.duration(Duration::from_millis(500)));
        world.run(after);
        world.kill(Slot(first));
        world.run(down_for);
        world.start(Slot(first));
    }
}

/// Stops all nodes under load and starts them again, twice. Afterwards an order of all operations must explain every
/// answer.
fn stop_and_start(nodes: usize, seed: u64, mishap: Mishap) -> World {
    let mut world = formed(nodes, seed);
    let mut rng = Rng::new(seed ^ 0xfeed);
    for _ in 0..2 {
        let victim = Slot(rng.below(nodes as u64) as u8);
        if mishap == Mishap::Killed {
            world.kill(victim);
        }
        let spread = rng.duration(Duration::from_millis(300));
        world.stop_all(spread);
        let file = &mut world.kept_file(victim).bytes;
        match (mishap, file) {
            (Mishap::Missing, file) => *file = None,
            (Mishap::Damaged, Some(bytes)) => {
                let place = rng.below(bytes.len() as u64) as usize;
                if rng.below(2) == 0 { bytes.truncate(place) } else { bytes[place] ^= 1 }
            }
            _ => {}
        }
        let pause = rng.duration(Duration::from_millis(500));
        world.run(pause);
        start_all(&mut world, &mut rng, mishap);
        if !world.run_until(PATIENCE, is_whole) {
            return world;
        }
        world.run(Duration::from_millis(400));
    }
    finish(&mut world);
    world
}

/// Stops the clients and runs all checks.
fn finish(world: &mut World) {
    world.clients.stop();
    world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0 && world.clients.are_idle());
    if !world.is_broken() {
        world.run(Duration::from_millis(700));
        check_data(world);
        check_linearizability(world);
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn nothing_is_lost_when_all_nodes_are_stopped_and_started() {
    for (nodes, seeds) in [(3, 0..10), (5, 10..20)] {
        for seed in seeds {
            let mishap = MISHAPS[seed as usize % MISHAPS.len()];
            let world = stop_and_start(nodes, seed, mishap);
            assert_eq!(world.complaints(), &[] as &[String], "{nodes} nodes, seed {seed}, {mishap:?}");
            assert!(is_whole(&world), "{nodes} nodes, seed {seed}, {mishap:?}: not whole again");
            assert!(world.clients.acknowledged > 100, "{nodes} nodes, seed {seed}: hardly anything was written");
        }
    }
}

#[test]
fn a_breach_of_any_rule_of_it_is_noticed() {
    for (rule, mishap) in [
        (Rule::NoAcksWhileKeeping, Mishap::None),
        (Rule::KeptCopiesHaveAckedWrites, Mishap::None),
        (Rule::LongestKeptCopyCounts, Mishap::None),
    ] {
        killing_seed(rule, 200, |seed| {
            let outcome = std::panic::catch_unwind(|| stop_and_start(3, seed, mishap));
            outcome.map_or(true, |world| world.is_broken() || !is_whole(&world))
        });
    }
}

/// All nodes stop, and two files are lost. The other two of the four nodes have a copy of everything.
fn without_a_majority(nodes: usize, seed: u64) -> World {
    let mut world = formed(nodes, seed);
    world.stop_all(Duration::ZERO);
    [Slot(0), Slot(2)].into_iter().for_each(|slot| world.kept_file(slot).bytes = None);
    (0..nodes as u8).for_each(|slot| world.start(Slot(slot)));
    world
}

fn goes_on(world: &World) -> bool {
    world.node(Slot(1)).is_some_and(|node| node.view().goes_on)
}

#[test]
fn a_minority_founds_nothing_until_an_operator_gives_the_rest_up() {
    let mut world = without_a_majority(3, 3);
    assert!(!world.run_until(Duration::from_secs(5), is_whole), "two files are missing");
    let leader = world.leader().expect("one leads");
    let give_up = |names: &[&str]| AdminRequest {
        action: AdminAction::InitForce { without: names.iter().map(ToString::to_string).collect() },
        dry_run: false,
    };
    let refused = world.request(leader, &give_up(&["n1"]), Duration::from_secs(1));
    assert!(matches!(&refused, Some(Err(error)) if error.to_string().contains("n3")), "{refused:?}");
    let report = world.request(leader, &give_up(&["n1", "n3"]), Duration::from_secs(5));
    let recovered = report.expect("it answers").expect("it does it").recovered.expect("there is something to tell");
    assert_eq!(recovered.clean, 0, "without a majority no partition is known to be complete");
    assert!(!recovered.lossy.is_empty() && !recovered.lost.is_empty(), "{recovered:?}");
    let two_of_four = || without_a_majority(4, 4).run_until(Duration::from_secs(5), goes_on);
    assert!(!two_of_four(), "the other two may have decided and stored something else");
    assert!(with_broken(Rule::KeptDataNeedsMajority, two_of_four));
}

/// After a stop of all nodes, only one has its file, and nothing comes over its streams. Returns whether the others found a
/// cluster without hearing what it has kept.
fn founds_beside_a_mute_node(seed: u64) -> bool {
    let (mut world, mute) = (formed(3, seed), Slot(0));
    world.stop_all(Duration::ZERO);
    for other in [Slot(1), Slot(2)] {
        world.kept_file(other).bytes = None;
        world.network.cuts.push(Cut { from: mute, to: other, pulse: false, stream: true });
    }
    (0..3).for_each(|slot| world.start(Slot(slot)));
    let is_founded = |world: &World| world.node(Slot(1)).is_some_and(|node| node.view().settings.is_some());
    world.run_until(Duration::from_secs(4), is_founded) || world.is_broken()
}

#[test]
fn a_leader_waits_for_what_living_founders_have_kept() {
    for seed in 0..3 {
        assert!(!founds_beside_a_mute_node(seed), "seed {seed}");
    }
    assert!(with_broken(Rule::LiveFoundersAreHeard, || founds_beside_a_mute_node(0)));
}

/// One node is cut off, told to stop, and keeps its data. The others continue for a while and then stop, too. One of
/// their two files is missing.
fn with_an_old_file(seed: u64) -> World {
    let mut world = formed(3, seed);
    world.network.isolate(Slot(0), true, true);
    world.run(Duration::from_millis(500));
    world.end(Slot(0));
    world.kill(Slot(0));
    world.network.calm();
    world.run(Duration::from_secs(3));
    world.stop_all(Duration::ZERO);
    world.kept_file(Slot(2)).bytes = None;
    (0..3).for_each(|slot| world.start(Slot(slot)));
    world.run_until(PATIENCE, is_whole);
    finish(&mut world);
    world
}

#[test]
fn an_old_file_counts_for_nothing_where_a_newer_one_is() {
    let world = with_an_old_file(8);
    assert_eq!(world.complaints(), &[] as &[String]);
    assert!(is_whole(&world), "what the second node has is all there is");
    let is_noticed = |seed| with_broken(Rule::NewestKeptStateCounts, || with_an_old_file(seed)).is_broken();
    assert!((8..20).any(is_noticed), "it isn't noticed");
}

/// All nodes stop and start. Then all crash at once, before any file could be deleted.
fn crash_after_start(seed: u64) -> (World, bool) {
    let mut world = formed(3, seed);
    world.stop_all(Duration::ZERO);
    // The third node has no file, so copies are missing for a while.
    world.kept_file(Slot(2)).bytes = None;
    (0..3).for_each(|slot| world.start(Slot(slot)));
    assert!(world.run_until(PATIENCE, goes_on));
    (0..3).for_each(|slot| world.kill(Slot(slot)));
    (0..3).for_each(|slot| world.start(Slot(slot)));
    let goes_on = world.run_until(Duration::from_secs(5), |world| {
        world.node(Slot(0)).is_some_and(|node| node.view().settings.is_some())
    });
    (world, goes_on)
}

#[test]
fn kept_data_is_used_only_once() {
    assert!(!crash_after_start(5).1, "writes of after the first start would be missing");
    assert!(with_broken(Rule::KeptDataCountsOnce, || crash_after_start(5).1));
}
