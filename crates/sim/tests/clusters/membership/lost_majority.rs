//! Clusters that lose their majority: when they go on by themselves, and what operators are told otherwise.

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, is_whole};
use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, ClusterStatus, Role};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Generation, Level, PartitionId, Slot};

use super::{KEYS, admin, assert_all_there, cut, cut_off, fill, has};
use crate::support::{PATIENCE, formed, key};

/// Long enough for the dead to count as gone.
const GONE_AFTER: Duration = Duration::from_secs(4);
/// How long a process waits to be let go before it ends.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

/// The slots, beginning with the leader's.
fn from_leader<const NODES: usize>(world: &World) -> [Slot; NODES] {
    let leader = world.leader().expect("one leads");
    std::array::from_fn(|nth| Slot(((leader.index() + nth) % NODES) as u8))
}

/// Kills more nodes than the simulator's checks allow for.
fn kill_all(world: &mut World, slots: &[Slot]) {
    (0..world.options.partitions).for_each(|partition| world.forgive(PartitionId(partition)));
    slots.iter().for_each(|slot| world.kill(*slot));
}

/// Stops a process as SIGTERM does.
fn stop(world: &mut World, slot: Slot) {
    let ticket = world.tell_to_stop(slot).expect("it runs");
    world.run_until(HAND_OVER_TIMEOUT, |world| world.stop_answer(ticket).is_some());
    world.run(Duration::from_millis(100));
    world.kill(slot);
}

fn plan(world: &mut World, slot: Slot) -> AdminReport {
    let request = AdminRequest { action: AdminAction::UnsafeRecover, dry_run: true };
    world.request(slot, &request, PATIENCE).expect("an answer").expect("it could be done")
}

fn status(world: &World, slot: Slot) -> ClusterStatus {
    world.node(slot).expect("it runs").control().status(world.clock(slot))
}

fn generation(world: &World, slot: Slot) -> Generation {
    world.node(slot).expect("it runs").view().generation
}

/// The number of seconds that follows `words` in the report.
fn seconds_after(report: &AdminReport, words: &str) -> u64 {
    let rest = report.steps.iter().find_map(|step| Some(step.split_once(words)?.1));
    let number = rest.and_then(|rest| rest.split_once(" s ago")?.0.trim().parse().ok());
    number.unwrap_or_else(|| panic!("no time after {words:?} in {:?}", report.steps))
}

// ---- the report of a forced recovery ---------------------------------------------------------------------------------

/// One of three nodes is kept `apart` for six seconds, in which the others store all keys. Then they die, and the survivor
/// recovers. Returns the plan, and the keys that are missing in partitions that the plan or the report calls complete.
fn recover_outdated(apart: impl Fn(&mut World, Slot)) -> (AdminReport, Vec<usize>) {
    let mut world = formed(3, 61);
    let [leader, other, survivor] = from_leader(&world);
    world.run(Duration::from_secs(1));
    let ends = world.now + Duration::from_secs(6);
    apart(&mut world, survivor);
    world.run(Duration::from_secs(1));
    fill(&mut world, leader);
    world.run(ends.since(world.now) - Duration::from_millis(1));
    kill_all(&mut world, &[leader, other]);
    world.run(GONE_AFTER);
    let plan = plan(&mut world, survivor);
    let report = admin(&mut world, survivor, AdminAction::UnsafeRecover).expect("it recovers");
    assert_eq!(plan.recovered, report.recovered);
    let recovered = report.recovered.expect("it says what is left");
    assert_eq!(recovered.clean as usize + recovered.lossy.len() + recovered.lost.len(), 16);
    world.run(Duration::from_secs(1));
    let doubted = [recovered.lossy, recovered.lost].concat();
    let complete: Vec<usize> = (0..KEYS).filter(|nth| !doubted.contains(&world.partition_of(&key(*nth)).0)).collect();
    (plan, complete.into_iter().filter(|nth| !has(&mut world, survivor, *nth)).collect())
}

#[test]
fn a_survivor_that_was_cut_off_calls_nothing_complete_and_says_since_when() {
    let recover = || recover_outdated(|world, slot| cut_off(world, slot, 3));
    let (plan, missing) = recover();
    assert_eq!(missing, [] as [usize; 0]);
    assert!((10..=11).contains(&seconds_after(&plan, "last heard a leader")), "{plan:?}");
    assert!(plan.steps.iter().any(|step| step.contains("no survivor can know")), "{plan:?}");
    assert!(!with_broken(Rule::CompleteNeedsEveryQuorum, recover).1.is_empty());
}

#[test]
fn heartbeats_that_waited_for_a_paused_survivor_are_no_news() {
    let (plan, missing) = recover_outdated(|world, slot| world.pause(slot, Duration::from_secs(6)));
    assert_eq!(missing, [] as [usize; 0]);
    assert!((10..=11).contains(&seconds_after(&plan, "last heard a leader")), "{plan:?}");
}

#[test]
fn a_survivor_that_got_heartbeats_and_no_entries_says_how_old_its_copies_are() {
    let (plan, missing) = recover_outdated(|world, slot| {
        (0..3).map(Slot).filter(|other| *other != slot).for_each(|other| cut(world, other, slot, false, true));
    });
    assert_eq!(missing, [] as [usize; 0]);
    assert!((4..=5).contains(&seconds_after(&plan, "last heard a leader")), "{plan:?}");
    assert!((9..=11).contains(&seconds_after(&plan, "acknowledged until about")), "{plan:?}");
}

#[test]
fn copies_are_complete_if_the_lost_nodes_were_no_majority() {
    let mut world = formed(4, 62);
    let [leader, other, survivor, _] = from_leader(&world);
    fill(&mut world, leader);
    [leader, other].into_iter().for_each(|slot| world.kill(slot));
    world.run(GONE_AFTER);
    let report = admin(&mut world, survivor, AdminAction::UnsafeRecover).expect("it recovers");
    assert_eq!(report.recovered.map(|recovered| recovered.clean), Some(16), "{:?}", report.steps);
    world.run(Duration::from_secs(1));
    assert_all_there(&mut world, survivor);
}

// ---- nodes that return -----------------------------------------------------------------------------------------------

/// As many nodes are dead as the cluster can bear, and one more is stopped in order. Then all are started. Returns whether
/// the cluster goes on with all keys, in the same generation.
fn restart_beside_the_dead(mut world: World, stops_leader: bool) -> bool {
    let nodes = world.options.nodes;
    let leader = world.leader().expect("one leads");
    let slot = |nth: usize| Slot(((leader.index() + nth) % nodes) as u8);
    fill(&mut world, leader);
    let dead: Vec<Slot> = (0..(nodes - 1) / 2).map(|nth| slot(2 + nth)).collect();
    dead.iter().for_each(|slot| world.kill(*slot));
    world.run(Duration::from_secs(1));
    let (stopped, stays) = if stops_leader { (leader, slot(1)) } else { (slot(1), leader) };
    stop(&mut world, stopped);
    world.run(Duration::from_secs(2));
    dead.into_iter().chain([stopped]).for_each(|slot| world.start(slot));
    let goes_on = world.run_until(PATIENCE, is_whole) && generation(&world, stays) == Generation::ZERO;
    assert_eq!(world.complaints(), &[] as &[String]);
    goes_on && (0..KEYS).all(|nth| has(&mut world, stopped, nth))
}

#[test]
fn the_cluster_outlasts_an_orderly_restart_while_other_nodes_are_down() {
    for (nodes, stops_leader) in [(3, false), (3, true), (4, false), (5, true)] {
        assert!(restart_beside_the_dead(formed(nodes, 63), stops_leader), "{nodes} nodes, leader: {stops_leader}");
    }
    assert!(!with_broken(Rule::StoppingNodesYieldVotes, || restart_beside_the_dead(formed(3, 63), false)));
}

#[test]
fn restart_beside_a_dead_node_recovers_at_earlier_levels_and_with_kept_data() {
    for (level, keeps) in [(Level::FIRST, false), (Level::SECOND, false), (Level::NEWEST, true)] {
        let mut world = World::new(WorldOptions { releases: vec![level; 3], keeps, ..WorldOptions::default() }, 64);
        assert!(world.run_until(PATIENCE, is_whole));
        assert!(restart_beside_the_dead(world, false), "level {level}, keeps: {keeps}");
    }
}

#[test]
fn a_node_that_was_only_cut_off_gets_back_the_vote_that_a_stop_took() {
    let mut world = formed(3, 65);
    let [leader, stopped, absent] = from_leader(&world);
    fill(&mut world, leader);
    let before = world.node(absent).map(|node| node.view().me);
    cut_off(&mut world, absent, 3);
    world.run(Duration::from_secs(1));
    stop(&mut world, stopped);
    world.network.cuts.clear();
    let is_back = |world: &World| {
        let status = status(world, leader);
        status.nodes[absent.index()].voter && status.partitions.full == status.partitions.total
    };
    assert!(world.run_until(PATIENCE, is_back), "{:?}", status(&world, leader));
    assert_eq!(world.node(absent).map(|node| node.view().me), before);
    assert_all_there(&mut world, absent);
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn half_of_the_voters_go_on_by_themselves_once_the_other_half_has_restarted() {
    for (nodes, first) in [(2, 0), (2, 1), (4, 0), (4, 1), (6, 0)] {
        let mut world = formed(nodes, 66);
        let leader = world.leader().expect("one leads");
        fill(&mut world, leader);
        let lost: Vec<Slot> = (0..nodes / 2).map(|nth| Slot(((leader.index() + first + nth) % nodes) as u8)).collect();
        for slot in &lost {
            world.kill(*slot);
            world.run(Duration::from_millis(500));
        }
        lost.iter().for_each(|slot| world.start(*slot));
        assert!(world.run_until(PATIENCE, is_whole), "{nodes} nodes, {lost:?}: {:?}", world.complaints());
        assert_all_there(&mut world, lost[0]);
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

#[test]
fn the_cluster_outlasts_a_crash_while_another_node_is_stopped_for_long() {
    let mut world = formed(3, 69);
    let [crashed, stopped, survivor] = from_leader(&world);
    fill(&mut world, survivor);
    stop(&mut world, stopped);
    // Longer than `demote_after`.
    world.run(Duration::from_secs(4));
    world.kill(crashed);
    [crashed, stopped].into_iter().for_each(|slot| world.start(slot));
    assert!(world.run_until(PATIENCE, is_whole), "{:?}", world.complaints());
    assert_all_there(&mut world, stopped);
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn two_halves_that_are_cut_off_from_each_other_both_wait() {
    let begins_generation = || {
        let mut world = formed(4, 67);
        for (one, other) in [(0, 2), (0, 3), (1, 2), (1, 3)] {
            world.network.cut_both_ways(Slot(one), Slot(other), true, true);
        }
        world.run_until(2 * GONE_AFTER, |world| (0..4).any(|slot| generation(world, Slot(slot)) != Generation::ZERO))
    };
    assert!(!begins_generation());
    assert!(with_broken(Rule::LostVotersHaveEnded, begins_generation));
}

/// Two of three nodes are killed one after the other, and started again. Returns the survivor.
fn restart_a_majority(world: &mut World) -> Slot {
    let [survivor, first, second] = from_leader(world);
    fill(world, survivor);
    world.kill(first);
    world.run(Duration::from_secs(2));
    kill_all(world, &[second]);
    [first, second].into_iter().for_each(|slot| world.start(slot));
    world.run(2 * GONE_AFTER);
    survivor
}

/// To the survivor, this looks the same as if it had been cut off while the others took writes.
#[test]
fn a_voter_counts_although_its_successor_was_let_in_just_before_the_majority_was_lost() {
    let mut world = formed(3, 7);
    let [leader, first, second] = from_leader(&world);
    kill_all(&mut world, &[first]);
    world.run(Duration::from_secs(1));
    kill_all(&mut world, &[second]);
    [first, second].into_iter().for_each(|slot| world.start(slot));
    world.run(Duration::from_secs(2));
    let learners = world.node(leader).and_then(|node| node.control().raft()).map(|it| it.membership().learners.len());
    assert_eq!(learners, Some(1), "the leader has let a new process in");
    let nodes = status(&world, leader).nodes;
    assert_eq!(
        [first, second].map(|slot| (nodes[slot.index()].voter, nodes[slot.index()].role)),
        [(true, Role::Starting); 2]
    );
}

#[test]
fn a_minority_waits_for_an_operator_and_shows_the_restarted_nodes() {
    let mut world = formed(3, 68);
    let survivor = restart_a_majority(&mut world);
    assert_eq!(generation(&world, survivor), Generation::ZERO);
    for slot in (0..3).map(Slot).filter(|slot| *slot != survivor) {
        let seen = &status(&world, survivor).nodes[slot.index()];
        assert_eq!((seen.role, seen.keys), (Role::Starting, None), "{seen:?}");
        assert!(seen.last_heard_ms.is_some_and(|ms| ms < 1000), "{seen:?}");
        assert_eq!(status(&world, slot).nodes[survivor.index()].role, Role::Follower, "{slot} hears a member");
    }
    admin(&mut world, survivor, AdminAction::UnsafeRecover).expect("it recovers");
    assert!(world.run_until(PATIENCE, is_whole));
    assert_all_there(&mut world, survivor);

    with_broken(Rule::CompleteNeedsEveryQuorum, || {
        let mut world = formed(3, 68);
        let survivor = restart_a_majority(&mut world);
        assert_ne!(generation(&world, survivor), Generation::ZERO);
    });
}
