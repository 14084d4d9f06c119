//! Sequences of stops, kills and starts by an impatient operator of a cluster with kept data. Each test must also fail
//! when the rule that it covers is broken.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use jumpgate_core::keep::{FORMAT, FORMAT_WITH_LEVEL, FileName};
use jumpgate_sim::{Restarts, World, WorldOptions, is_whole, misplaced};
use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, Error};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Level, Slot};

use super::PATIENCE;

const MARKERS: u64 = 60;

pub(super) const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Runs a sequence with these seeds, and expects one of them to fail without `rule`.
pub(super) fn check(rule: Rule, seeds: std::ops::Range<u64>, sequence: impl Fn(u64)) {
    seeds.clone().for_each(&sequence);
    let fails = |seed| with_broken(rule, || catch_unwind(AssertUnwindSafe(|| sequence(seed)))).is_err();
    assert!(seeds.into_iter().any(fails), "{rule:?} isn't noticed");
}

fn slots(world: &World) -> Vec<Slot> {
    (0..world.options.nodes as u8).map(Slot).collect()
}

#[track_caller]
fn until(world: &mut World, what: &str, condition: impl Fn(&World) -> bool) {
    let happened = world.run_until(PATIENCE, condition);
    assert_eq!(world.complaints(), &[] as &[String], "{what}");
    assert!(happened, "in vain: {what}; waiting: {:?}", world.why_waiting());
}

pub(super) fn with_markers(mut world: World) -> World {
    until(&mut world, "the cluster forms", |world| is_whole(world) && misplaced(world) == 0);
    assert_eq!(world.write_markers(Slot(0), MARKERS, ms(2000)), MARKERS as usize);
    world
}

pub(super) fn options(nodes: usize) -> WorldOptions {
    WorldOptions { nodes, keeps: true, ..WorldOptions::default() }
}

fn running(nodes: usize, seed: u64) -> World {
    with_markers(World::new(options(nodes), seed))
}

fn stopped(nodes: usize, seed: u64) -> World {
    let mut world = running(nodes, seed);
    world.stop_all(Duration::ZERO);
    world
}

fn start_all(world: &mut World) {
    for slot in slots(world) {
        if world.node(slot).is_none() {
            world.start(slot);
        }
    }
}

fn is_founded(world: &World) -> bool {
    world.running().into_iter().filter_map(|slot| world.node(slot)).any(|node| node.view().settings.is_some())
}

fn why(world: &World, slot: Slot) -> String {
    let status = world.node(slot).map(|node| node.control().kept_status(world.clock(slot)));
    status.and_then(|status| status.waiting).unwrap_or_default()
}

#[track_caller]
pub(super) fn expect_everything(world: &mut World) {
    until(world, "the cluster is whole", is_whole);
    world.read_markers(Slot(0));
    assert_eq!(world.complaints(), &[] as &[String]);
    assert_eq!(world.markers_owed(), MARKERS as usize);
}

fn init(world: &mut World, at: Slot, without: &[&str], dry_run: bool) -> Result<AdminReport, Error> {
    let action = AdminAction::InitForce { without: without.iter().map(ToString::to_string).collect() };
    world.request(at, &AdminRequest { action, dry_run }, PATIENCE).expect("it answers")
}

#[test]
fn files_are_deleted_after_a_calm_start() {
    let mut world = stopped(3, 1);
    start_all(&mut world);
    expect_everything(&mut world);
    until(&mut world, "no file is left", |world| slots(world).into_iter().all(|slot| world.folder(slot).is_empty()));
}

#[test]
fn a_used_file_stays_until_its_data_has_enough_copies() {
    check(Rule::UsedFilesAwaitCopies, 0..2, |seed| {
        let mut world = stopped(3, seed);
        world.kept_file(Slot(2)).bytes = None;
        start_all(&mut world);
        while !is_founded(&world) && !world.is_broken() {
            world.run(Duration::from_micros(100));
        }
        // No copies are made for a while.
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            world.network.cut_both_ways(Slot(one), Slot(other), false, true);
        }
        world.run(ms(200));
        assert!([Slot(0), Slot(1)].into_iter().all(|slot| !world.folder(slot).is_empty()));
        world.network.calm();
        expect_everything(&mut world);
    });
}

#[test]
fn all_nodes_are_told_to_stop_at_any_moment_of_a_start() {
    check(Rule::StoppedFoundersKeepData, 0..16, |seed| {
        let mut world = stopped(3, seed);
        start_all(&mut world);
        if seed % 2 == 0 {
            world.run(ms(15 * seed));
        } else {
            let leads =
                |world: &World| slots(world).iter().filter_map(|it| world.node(*it)).any(|it| it.view().is_leader());
            while !leads(&world) {
                world.run(Duration::from_micros(100));
            }
            world.run(Duration::from_micros(100 * seed * seed));
        }
        world.stop_all(Duration::ZERO);
        start_all(&mut world);
        expect_everything(&mut world);
    });
}

#[test]
fn files_that_a_start_has_overlooked_are_set_aside_and_can_come_back() {
    check(Rule::UnusedFilesAreSetAside, 0..1, |seed| {
        let mut world = stopped(3, seed);
        let files: Vec<_> = slots(&world).into_iter().map(|slot| world.kept_file(slot).bytes.clone()).collect();
        slots(&world).into_iter().for_each(|slot| world.set_keeps(slot, false));
        start_all(&mut world);
        for slot in slots(&world) {
            until(&mut world, "the empty cluster is whole", is_whole);
            world.set_keeps(slot, true);
            world.signal(slot);
            until(&mut world, "the node ends", |world| world.node(slot).is_none());
            world.start(slot);
        }
        until(&mut world, "the empty cluster is whole", is_whole);
        world.run(ms(2000));
        world.stop_all(Duration::ZERO);
        let aside = FileName::Aside { number: 1, was_used: true };
        for slot in slots(&world) {
            assert_eq!(world.folder(slot), [FileName::Kept, aside]);
            world.kept_file(slot).bytes = None;
            world.rename_file(slot, aside, FileName::Kept);
            assert_eq!(world.kept_file(slot).bytes, files[slot.index()]);
        }
        start_all(&mut world);
        until(&mut world, "the cluster is whole", is_whole);
        assert!(world.node(Slot(0)).is_some_and(|node| node.view().goes_on && node.load().keys > 0));
    });
}

#[test]
fn the_node_with_the_only_file_is_restarted_while_the_cluster_waits() {
    check(Rule::SilentFoundersAreAwaited, 0..6, |seed| {
        let mut world = stopped(3, seed);
        [Slot(1), Slot(2)].into_iter().for_each(|slot| world.kept_file(slot).bytes = None);
        start_all(&mut world);
        until(&mut world, "every node says for whose files it waits", |world| {
            slots(world).into_iter().all(|slot| why(world, slot).contains("--without n2,n3"))
        });
        world.kill(Slot(0));
        assert!(!world.run_until(ms(5000), is_founded));
        assert!(why(&world, Slot(1)).contains("waits for n1"), "{}", why(&world, Slot(1)));
        world.start(Slot(0));
        until(&mut world, "it waits as before", |world| why(world, Slot(1)).contains("--without n2,n3"));
        assert_eq!(world.folder(Slot(0)), [FileName::Kept]);
    });
}

#[test]
fn nodes_that_are_away_for_long_while_the_cluster_waits_are_not_given_up() {
    check(Rule::OnlyOperatorsGiveUpData, 0..2, |seed| {
        let mut world = stopped(5, seed);
        let away = [Slot(2), Slot(3), Slot(4)];
        let files = away.map(|slot| world.kept_file(slot).bytes.take());
        start_all(&mut world);
        until(&mut world, "the cluster waits", |world| why(world, Slot(0)).contains("n3,n4,n5 is missing"));
        away[1..].iter().for_each(|slot| world.kill(*slot));
        world.run(ms(8000));
        let voters = world.node(Slot(0)).and_then(|node| node.control().raft()).map(|it| it.membership().voters.len());
        assert_eq!(voters, Some(5));
        assert!(!is_founded(&world));
        for (slot, file) in away.into_iter().zip(files).skip(1) {
            world.kept_file(slot).bytes = file;
            world.start(slot);
        }
        expect_everything(&mut world);
    });
}

#[test]
fn no_cluster_is_founded_with_the_first_release_beside_kept_files() {
    check(Rule::FoundersCanResume, 0..4, |seed| {
        let releases = vec![Level::NEWEST, Level::NEWEST, Level::FIRST];
        let mut world = with_markers(World::new(WorldOptions { releases, ..options(3) }, seed));
        world.stop_all(Duration::ZERO);
        start_all(&mut world);
        world.run(ms(5000));
        assert!(slots(&world).into_iter().all(|slot| world.node(slot).is_some_and(|it| it.view().leader.is_none())));
        assert!(why(&world, Slot(0)).contains("n3 runs a release"), "{}", why(&world, Slot(0)));
        world.kill(Slot(2));
        world.install(Slot(2), Level::NEWEST);
        world.start(Slot(2));
        expect_everything(&mut world);
    });
}

#[test]
fn the_reserve_of_a_late_node_counts() {
    check(Rule::KeptReserveCounts, 0..3, |seed| {
        let mut world = running(3, seed);
        world.expect_losses();
        let leader = world.leader().expect("one leads");
        let (late, killed) = (Slot((leader.0 + 1) % 3), Slot((leader.0 + 2) % 3));
        // No copy gets to the leader before the second node dies.
        world.take_memory(leader, 170);
        world.pause(late, ms(250));
        world.run(ms(249));
        world.kill(killed);
        world.run(ms(1000));
        world.stop_all(Duration::ZERO);
        start_all(&mut world);
        until(&mut world, "the cluster waits", |world| why(world, Slot(0)).contains("LOSSY"));
        let report = world.accept_cost().expect("it answers").expect("it does it");
        assert!(report.recovered.is_some_and(|found| found.lost.is_empty() && !found.lossy.is_empty()));
        expect_everything(&mut world);
    });
}

#[test]
fn a_node_that_is_back_before_the_others_have_ended_founds_the_next_cluster_with_them() {
    for seed in 0..8 {
        let mut world = running(3, seed);
        let leader = world.leader().expect("one leads");
        let (first, last) = (Slot((leader.0 + 1) % 3), Slot((leader.0 + 2) % 3));
        for (slot, pause) in [(first, 1100), (leader, 800 + 50 * seed), (last, 8000)] {
            world.signal(slot);
            for _ in 0..pause / 10 {
                world.run(ms(10));
                if world.node(first).is_none() {
                    world.start(first);
                }
            }
        }
        start_all(&mut world);
        expect_everything(&mut world);
    }
}

#[test]
fn a_node_whose_majority_has_kept_its_data_starts_over() {
    check(Rule::StragglersStartOver, 0..1, |seed| {
        let mut world = running(3, seed);
        for slot in [Slot(1), Slot(2)] {
            world.end(slot);
            world.kill(slot);
        }
        start_all(&mut world);
        until(&mut world, "it starts over", |world| world.counts.contains_key("started over"));
        expect_everything(&mut world);
    });
}

#[test]
fn the_age_of_files_is_logged() {
    let mut world = stopped(3, 2);
    start_all(&mut world);
    expect_everything(&mut world);
    assert_eq!(world.counts.get("age of a file logged"), Some(&3));
}

#[test]
fn files_are_not_complete_if_a_node_knows_of_a_later_cluster() {
    check(Rule::LaterClustersSupersede, 0..1, |seed| {
        let mut world = stopped(3, seed);
        let old = [1, 2].map(|slot| world.kept_file(Slot(slot)).bytes.clone());
        start_all(&mut world);
        expect_everything(&mut world);
        world.write_markers(Slot(0), MARKERS, ms(2000));
        world.stop_all(Duration::ZERO);
        // Two volumes come back from a snapshot.
        (1..).zip(old).for_each(|(slot, file)| world.kept_file(Slot(slot)).bytes = file);
        start_all(&mut world);
        until(&mut world, "the cluster waits", |world| why(world, Slot(2)).contains("n1 is from another run"));
        let found = world.accept_cost().expect("it answers").expect("it does it").recovered;
        assert_eq!(found.map(|found| found.clean), Some(0));
        until(&mut world, "the cluster is whole", is_whole);
        assert!(world.folder(Slot(0)).iter().any(|file| file.is_aside()));
    });
}

#[test]
fn forcing_a_start_gives_up_no_data_before_the_cost_is_told() {
    check(Rule::OnlyOperatorsGiveUpData, 0..1, |seed| {
        let mut world = stopped(3, seed);
        world.start(Slot(0));
        world.run(ms(1500));
        assert!(why(&world, Slot(0)).contains("waits for n2,n3"), "{}", why(&world, Slot(0)));
        let plan = init(&mut world, Slot(0), &["n2", "n3"], true).expect("there is a plan");
        assert!(plan.steps[0].contains("with the data that they have kept"), "{plan:?}");
        let refused = init(&mut world, Slot(0), &["n2", "n3"], false).expect_err("the cost wasn't told");
        assert!(refused.to_string().contains("LOST") && !is_founded(&world), "{refused}");
        let plan = init(&mut world, Slot(0), &["n2", "n3"], true).expect("there is a plan");
        world.expect_losses();
        let report = world.accept_cost().expect("it answers").expect("it does it");
        assert!(plan.recovered.is_some() && report.recovered == plan.recovered, "{plan:?}, {report:?}");
        assert_eq!(world.complaints(), &[] as &[String]);
    });
}

#[test]
fn the_file_of_an_earlier_process_counts_in_the_cost_and_in_the_command() {
    let mut world = running(3, 0);
    world.expect_losses();
    world.end(Slot(0));
    world.kill(Slot(0));
    world.set_keeps(Slot(0), false);
    world.start(Slot(0));
    world.run(ms(1000));
    until(&mut world, "the cluster is whole", |world| is_whole(world) && misplaced(world) == 0);
    world.kill(Slot(1));
    world.end(Slot(2));
    [Slot(0), Slot(2)].into_iter().for_each(|slot| world.kill(slot));
    world.set_keeps(Slot(0), true);
    start_all(&mut world);
    until(&mut world, "the cluster waits", |world| why(world, Slot(0)).contains(" 0 LOST"));
    let found = world.accept_cost().expect("it answers").expect("it does it").recovered;
    assert_eq!((found.map(|found| found.lost), world.complaints()), (Some(Vec::new()), &[][..]));
}

#[test]
fn a_founder_that_is_left_alone_says_whom_it_waits_for() {
    let mut world = stopped(3, 0);
    [Slot(1), Slot(2)].into_iter().for_each(|slot| world.kept_file(slot).bytes = None);
    world.start(Slot(1));
    until(&mut world, "a node without a file says it", |world| why(world, Slot(1)).contains("waits for n1,n3"));
    start_all(&mut world);
    until(&mut world, "the cluster waits", |world| why(world, Slot(0)).contains("n2,n3 is missing"));
    [Slot(1), Slot(2)].into_iter().for_each(|slot| world.kill(slot));
    until(&mut world, "it says how to go on", |world| {
        why(world, Slot(0)).contains("Start n2,n3, or restart this node")
    });
}

#[test]
fn a_survivor_names_the_files_that_a_majority_could_not_mark_as_used() {
    let mut world = stopped(3, 0);
    let files = [1, 2].map(|slot| world.kept_file(Slot(slot)).bytes.clone());
    start_all(&mut world);
    expect_everything(&mut world);
    world.expect_losses();
    for (slot, file) in (1..).map(Slot).zip(files) {
        world.kill(slot);
        if world.folder(slot).contains(&FileName::Used) {
            world.rename_file(slot, FileName::Used, FileName::Kept);
        }
        world.kept_file(slot).bytes = file;
    }
    start_all(&mut world);
    until(&mut world, "it says so", |world| why(world, Slot(0)).contains("n2,n3 restarted with kept files"));
}

#[test]
fn files_that_were_not_written_to_their_end_stop_an_empty_founding() {
    check(Rule::UnfinishedFilesCount, 0..1, |seed| {
        let mut world = running(3, seed);
        slots(&world).into_iter().for_each(|slot| world.signal(slot));
        while let Some(&first) = world.running().first() {
            world.run(Duration::from_micros(100));
            let writing: Vec<Slot> = world.running().into_iter().filter(|slot| world.is_writing(*slot)).collect();
            writing.into_iter().for_each(|slot| world.kill(slot));
            assert!(!world.is_broken(), "{first} doesn't end: {:?}", world.complaints());
        }
        start_all(&mut world);
        world.run(ms(3000));
        assert!(why(&world, Slot(0)).contains("n1,n2,n3 can't be used"), "{}", why(&world, Slot(0)));
        world.accept_cost().expect("it answers").expect("it does it");
        until(&mut world, "the cluster is whole", is_whole);
        assert!(slots(&world).into_iter().all(|slot| world.folder(slot).iter().any(|file| file.is_aside())));
    });
}

#[test]
fn a_minority_of_files_is_never_called_complete() {
    check(Rule::UncertainPlansAreLossy, 0..1, |seed| {
        let mut world = running(3, seed);
        world.expect_losses();
        world.end(Slot(0));
        world.kill(Slot(0));
        world.run(ms(2000));
        assert_eq!(world.write_markers(Slot(1), MARKERS, ms(2000)), MARKERS as usize);
        [Slot(1), Slot(2)].into_iter().for_each(|slot| world.kill(slot));
        start_all(&mut world);
        until(&mut world, "the cluster waits", |world| why(world, Slot(0)).contains("LOSSY"));
        world.accept_cost().expect("it answers").expect("it does it");
        assert_eq!(world.complaints(), &[] as &[String]);
    });
}

#[test]
fn four_of_five_nodes_end_if_no_copies_are_made() {
    check(Rule::StopsEndWithoutCopying, 0..2, |seed| {
        let mut world = World::new(options(5), seed);
        world.replicas = Some(2);
        slots(&world).into_iter().for_each(|slot| world.kill(slot));
        start_all(&mut world);
        let mut world = with_markers(world);
        (0..4).for_each(|slot| world.signal(Slot(slot)));
        until(&mut world, "four nodes end", |world| world.running() == [Slot(4)]);
        start_all(&mut world);
        expect_everything(&mut world);
    });
}

const REMOVED: Slot = Slot(1);

fn serves_without_removed_node(world: &World) -> bool {
    let view = world.node(Slot(0)).map(|node| node.view());
    view.is_some_and(|view| {
        view.has_enough_copies() && !view.roster.slots.contains(REMOVED) && view.peer(REMOVED).is_none()
    })
}

/// Four nodes that have stopped after n2 was removed.
fn stopped_after_a_removal(seed: u64) -> World {
    let mut world = running(4, seed);
    let remove = AdminRequest { action: AdminAction::RemoveNode { node: "n2".to_owned() }, dry_run: false };
    let leader = world.leader().expect("one leads");
    world.request(leader, &remove, PATIENCE).expect("it answers").expect("it does it");
    until(&mut world, "the node has left", serves_without_removed_node);
    world.stop_all(Duration::ZERO);
    world
}

#[test]
fn a_removed_node_is_neither_awaited_nor_a_member_again() {
    check(Rule::RemovedNodesStayOutside, 0..2, |seed| {
        let mut world = stopped_after_a_removal(seed);
        slots(&world).into_iter().filter(|slot| *slot != REMOVED || seed == 1).for_each(|slot| world.start(slot));
        until(&mut world, "the others go on alone", serves_without_removed_node);
        assert_eq!(world.node(Slot(0)).and_then(|node| node.view().settings).map(|it| it.replicas), Some(2));
        world.read_markers(Slot(0));
        assert_eq!((world.complaints(), world.markers_owed()), (&[][..], MARKERS as usize));
    });
}

#[test]
fn an_operator_names_the_absent_member_but_not_the_removed_node() {
    let mut world = stopped_after_a_removal(0);
    world.start(Slot(0));
    world.run(ms(2000));
    let refused = init(&mut world, Slot(0), &["n4"], true).expect_err("a member is absent and isn't named");
    assert!(refused.to_string().starts_with("n3 doesn't answer either"), "{refused}");
    world.start(Slot(2));
    world.run(ms(2000));
    init(&mut world, Slot(0), &["n4"], false).expect("only the removed node isn't named");
    until(&mut world, "the two nodes found a cluster", is_founded);
}

#[test]
fn a_node_without_files_learns_from_the_others_which_node_was_removed() {
    let mut world = stopped_after_a_removal(0);
    world.kept_file(Slot(0)).bytes = None;
    world.start(Slot(0));
    world.start(Slot(2));
    world.run(ms(10_000));
    init(&mut world, Slot(0), &["n4"], true).expect("only the removed node isn't named");
    let refused = init(&mut world, Slot(0), &["n2"], true).expect_err("a member is absent and isn't named");
    assert!(refused.to_string().starts_with("n4 doesn't answer either"), "{refused}");
}

#[test]
fn a_stop_and_start_leaves_an_upgrade_unfinished() {
    stop_and_start_during_an_upgrade(Level::SECOND, FORMAT);
    for earlier in (Level::THIRD.0..Level::NEWEST.0).map(Level) {
        stop_and_start_during_an_upgrade(earlier, FORMAT_WITH_LEVEL);
    }
}

fn stop_and_start_during_an_upgrade(earlier: Level, earlier_format: u32) {
    let format = |world: &mut World| world.kept_file(Slot(0)).bytes.as_ref().map(|bytes| u32::from(bytes[8]));
    check(Rule::ResumingKeepsTheLevel, 0..1, |seed| {
        let releases = vec![earlier; 3];
        let mut world = with_markers(World::new(WorldOptions { releases, ..options(3) }, seed));
        for release in [Level::NEWEST, earlier, Level::NEWEST] {
            world.stop_all(Duration::ZERO);
            assert_eq!(format(&mut world), Some(earlier_format));
            slots(&world).into_iter().for_each(|slot| world.install(slot, release));
            start_all(&mut world);
            expect_everything(&mut world);
            assert_eq!(world.level(), earlier);
        }
        let (leader, action) = (world.leader().expect("one leads"), AdminAction::FinishUpgrade);
        world
            .request(leader, &AdminRequest { action, dry_run: false }, PATIENCE)
            .expect("it answers")
            .expect("it does it");
        world.stop_all(Duration::ZERO);
        assert_eq!(format(&mut world), Some(FORMAT_WITH_LEVEL));
        start_all(&mut world);
        expect_everything(&mut world);
        assert_eq!(world.level(), Level::NEWEST);
    });
}

#[test]
fn one_seed_with_restarts_goes_well() {
    assert_eq!(Restarts::of(3).run(6).complaints, [""; 0]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn nodes_are_stopped_killed_and_started_at_any_instant() {
    for seed in 6..15 {
        let nodes = [3, 4, 5][seed as usize % 3];
        assert_eq!(Restarts::of(nodes).run(seed).complaints, [] as [String; 0], "seed {seed} with {nodes} nodes");
    }
}

/// 683: a founder gets the setting during an empty founding. 876: a founder ends while another one's vote is handed over.
/// 981: the node that is too old starts over again and again. 1644: it joins a founding that also lacks files.
#[test]
fn rare_foundings_end_or_say_why_not() {
    for (seed, nodes) in [(683, 7), (876, 3), (981, 4), (1644, 3)] {
        assert_eq!(Restarts::of(nodes).run(seed).complaints, [] as [String; 0], "seed {seed} with {nodes} nodes");
    }
}
