//! A cluster is upgraded node by node and loses nothing.

mod released;
mod steps;
mod stored;

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::{
    AdminAction, AdminReport, AdminRequest, Consistency, Error, Operation, Precondition, PutMode, Request, Response,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Blob, Feature, Level, Slot};

const PATIENCE: Duration = Duration::from_secs(10);
const NODES: usize = 3;
/// The level of each earlier release, with its name.
const RELEASED: [(Level, &str); 7] = [
    (Level::FIRST, "0.1.0"),
    (Level::SECOND, "0.2.0"),
    (Level::THIRD, "0.3.0"),
    (Level::FOURTH, "0.4.0"),
    (Level::FIFTH, "0.5.0"),
    (Level::SIXTH, "0.6.0"),
    (Level::SEVENTH, "0.7.0"),
];

fn world(releases: [Level; NODES], seed: u64) -> World {
    let mut world = World::new(WorldOptions { releases: releases.to_vec(), ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    world
}

fn finish(world: &mut World, dry_run: bool) -> Result<AdminReport, Error> {
    let leader = world.leader().expect("there is a leader");
    let request = AdminRequest { action: AdminAction::FinishUpgrade, dry_run };
    world.request(leader, &request, PATIENCE).expect("an answer")
}

/// Transfers leadership to the node `name`.
fn lead(world: &mut World, name: &str) {
    let leader = world.leader().expect("there is a leader");
    let request = AdminRequest { action: AdminAction::Transfer { to: Some(name.to_owned()) }, dry_run: false };
    world.request(leader, &request, PATIENCE).expect("an answer").expect("it takes over");
}

/// Ends the process of `slot` and starts one of another release.
fn replace(world: &mut World, slot: Slot, level_max: Level) {
    world.kill(slot);
    world.install(slot, level_max);
    world.start(slot);
}

fn write(world: &mut World, slot: Slot, name: &str) {
    write_with_ttl(world, slot, name, None);
}

fn write_with_ttl(world: &mut World, slot: Slot, name: &str, ttl_ms: Option<u64>) {
    let operation = Operation::Put {
        key: name.parse().expect("a key"),
        value: Blob::from(name.as_bytes()),
        content_type: None,
        ttl_ms,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    let answer = world.ask(slot, Request::new(operation, 1500)).expect("an answer");
    assert!(matches!(answer, Ok(Response::Written { .. })), "{name}: {answer:?}");
}

fn is_there(world: &mut World, name: &str) -> bool {
    let operation = Operation::Get { key: name.parse().expect("a key"), consistency: Consistency::Linearizable };
    matches!(world.ask(Slot(0), Request::new(operation, 1500)), Some(Ok(Response::Value(_))))
}

fn levels(world: &World) -> Vec<Level> {
    let of = |slot| {
        world.node(slot).and_then(|node| node.control().state()).map(jumpgate_core::control::ControlState::level)
    };
    (0..NODES as u8).map(Slot).filter_map(of).collect()
}

#[test]
fn a_new_cluster_begins_at_the_highest_level_that_all_founders_speak() {
    for seed in 0..10 {
        assert_eq!(levels(&world([Level::NEWEST; NODES], seed)), [Level::NEWEST; NODES], "seed {seed}");
        for (earlier, _) in RELEASED {
            let mixed = world([Level::NEWEST, earlier, Level::NEWEST], seed);
            assert_eq!(levels(&mixed), [earlier; NODES], "seed {seed}");
        }
    }
}

#[test]
fn an_upgrade_goes_node_by_node_back_and_forth_and_ends_when_all_nodes_know_the_level() {
    for (level, release) in RELEASED {
        upgrade_back_and_forth(level, release);
    }
}

fn upgrade_back_and_forth(earlier: Level, release: &str) {
    let mut world = world([earlier; NODES], 1);
    for (round, level_max) in [Level::NEWEST, earlier, Level::NEWEST].into_iter().enumerate() {
        for slot in (0..NODES as u8).map(Slot) {
            if slot == Slot(2) && level_max == Level::NEWEST {
                lead(&mut world, "n1");
                let refused = finish(&mut world, false).expect_err("n3 is behind");
                assert!(refused.to_string().contains(&format!("n3 runs {release}")), "{refused}");
            }
            replace(&mut world, slot, level_max);
            assert!(world.run_until(PATIENCE, is_whole), "{slot} did not come back: {:?}", world.complaints());
            write(&mut world, slot, &format!("{round} {slot}"));
            assert_eq!(levels(&world), [earlier; NODES], "no operator has finished the upgrade");
        }
    }
    let plan = finish(&mut world, true).expect("a plan");
    assert!(plan.steps.iter().any(|step| step.contains("no way back")), "{plan:?}");
    assert_eq!(levels(&world), [earlier; NODES], "it was a plan");
    finish(&mut world, false).expect("every node knows it");
    assert!(world.run_until(PATIENCE, |world| levels(world) == [Level::NEWEST; NODES]));
    assert!(is_there(&mut world, "2 s2"), "keys stay where they are");
    let again = finish(&mut world, false).expect("a report");
    assert!(again.steps.iter().any(|step| step.contains("nothing to finish")), "{again:?}");
    assert!(world.complaints().is_empty(), "{:?}", world.complaints());
}

/// A node of 0.6.0 needs 64 bytes more for each expiry, and the others must not send it more than it has room for.
#[test]
fn expiries_count_for_less_once_the_upgrade_is_finished() {
    let mut world = world([Level::SIXTH, Level::NEWEST, Level::NEWEST], 5);
    (0..20).for_each(|nth| write_with_ttl(&mut world, Slot(1), &nth.to_string(), Some(3_600_000)));
    replace(&mut world, Slot(0), Level::NEWEST);
    assert!(world.run_until(PATIENCE, is_whole), "{:?}", world.complaints());
    let bytes_at_rest = |world: &mut World| -> u64 {
        world.run(Duration::from_secs(5));
        let shards = (0..NODES as u8).flat_map(|slot| world.node(Slot(slot)).expect("it runs").shards());
        shards.map(|shard| shard.memory_bytes()).sum()
    };
    let before = bytes_at_rest(&mut world);
    finish(&mut world, false).expect("every node knows it");
    let copies = world.node(Slot(0)).and_then(|node| node.view().settings).expect("it is founded").replicas;
    assert_eq!(before - bytes_at_rest(&mut world), 20 * 64 * u64::from(copies));
    assert!(world.complaints().is_empty(), "{:?}", world.complaints());
}

#[test]
fn every_earlier_level_has_its_release() {
    let earlier: Vec<Level> = (Level::FIRST.0..Level::NEWEST.0).map(Level).collect();
    assert_eq!(RELEASED.map(|(level, _)| level)[..], earlier);
}

#[test]
fn journals_bring_back_the_data_and_the_level_in_each_state_of_an_upgrade() {
    for (level, _) in RELEASED {
        if level.has(Feature::Journals) {
            kill_all_in_each_state(level);
        }
    }
}

fn kill_all_in_each_state(old: Level) {
    const NEW: Level = Level::NEWEST;
    let options = WorldOptions { releases: vec![old; NODES], keeps: true, journals: true, ..WorldOptions::default() };
    let mut world = World::new(options, 4);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form: {:?}", world.complaints());
    let starts =
        [([NEW; NODES], old), ([old; NODES], old), ([NEW, old, NEW], old), ([NEW; NODES], old), ([NEW; NODES], NEW)];
    for (round, (releases, level)) in starts.into_iter().enumerate() {
        if level == NEW {
            finish(&mut world, false).expect("every node knows it");
        }
        write(&mut world, Slot(0), &round.to_string());
        // Longer than what journals may lack.
        world.run(Duration::from_secs(3));
        (0..NODES as u8).for_each(|slot| world.kill(Slot(slot)));
        for (slot, release) in (0..).map(Slot).zip(releases) {
            world.install(slot, release);
            world.start(slot);
        }
        assert!(world.run_until(PATIENCE, is_whole), "round {round}: {:?}", world.why_waiting());
        assert_eq!(levels(&world), [level; NODES], "round {round}");
        assert!((0..=round).all(|earlier| is_there(&mut world, &earlier.to_string())), "round {round}");
    }
    assert!(world.complaints().is_empty(), "{:?}", world.complaints());
}

#[test]
fn a_process_that_is_too_old_is_refused_and_named() {
    for (level, release) in RELEASED {
        come_back_too_old(level, release);
    }
}

/// An old process replaces n3 after the upgrade was finished. It must be refused and reported.
fn come_back_too_old(earlier: Level, release: &str) {
    let mut world = world([Level::NEWEST; NODES], 2);
    replace(&mut world, Slot(2), earlier);
    world.run(Duration::from_secs(5));
    assert!(world.node(Slot(2)).is_some_and(|node| node.view().settings.is_none()), "it was let in");
    let leader = world.leader().expect("the others are a majority");
    let local = world.clock(leader);
    let status = world.node(leader).expect("it lives").control().status(local);
    assert_eq!(status.nodes[2].too_old.as_deref(), Some(release), "{status:?}");
    write(&mut world, Slot(0), "in the meantime");
    replace(&mut world, Slot(2), Level::NEWEST);
    assert!(world.run_until(PATIENCE, is_whole), "the right release is let in");
    assert!(world.complaints().is_empty(), "{:?}", world.complaints());
}

#[test]
fn broken_upgrade_rules_are_noticed() {
    let complaints = |rule, releases| {
        with_broken(rule, || {
            let mut world = World::new(WorldOptions { releases, ..WorldOptions::default() }, 3);
            world.run_until(PATIENCE, is_whole);
            replace(&mut world, Slot(2), Level::FIRST);
            world.run(Duration::from_secs(3));
            world.complaints().to_vec()
        })
    };
    let admitted = complaints(Rule::MembersKnowTheLevel, vec![Level::NEWEST; NODES]);
    assert!(admitted.iter().any(|words| words.contains("only a later release knows")), "{admitted:?}");
    let mixed = complaints(Rule::MessagesAwaitTheLevel, vec![Level::NEWEST, Level::FIRST, Level::NEWEST]);
    assert!(mixed.iter().any(|words| words.contains("beside it")), "{mixed:?}");
}
