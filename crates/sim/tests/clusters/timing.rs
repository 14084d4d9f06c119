//! Simulated clusters with slow or lossy links and slow or hung nodes. The leader should stay, the times should adapt,
//! and every node should show the cause.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_sim::{Cut, World, WorldOptions, is_whole};
use jumpgate_types::api::{ClusterStatus, NodeStatus, Role};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{NodeId, Slot, Timing};

const PATIENCE: Duration = Duration::from_secs(10);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn formed(nodes: usize, seed: u64) -> World {
    let mut world = World::new(WorldOptions { nodes, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    world
}

fn slots(world: &World) -> impl Iterator<Item = Slot> + use<> {
    (0..world.options.nodes as u8).map(Slot)
}

/// The status of the cluster on `slot`. The node's clock differs from the world's, so this uses its next wake-up time.
fn status(world: &World, slot: Slot) -> ClusterStatus {
    let control = world.node(slot).expect("it runs").control();
    control.status(control.poll_timeout())
}

fn about(status: &ClusterStatus, slot: Slot) -> &NodeStatus {
    &status.nodes[slot.index()]
}

fn timing(world: &World, slot: Slot) -> Timing {
    world.node(slot).and_then(|node| node.control().raft()).expect("it is a member").timing()
}

/// All leaders with their terms during some time, and how often nodes were declared down.
#[derive(Debug, Default)]
struct Seen {
    leaders: BTreeSet<(u64, NodeId)>,
    times_down: usize,
}

/// Lets time pass and observes the cluster.
fn watch(world: &mut World, time: Duration) -> Seen {
    let mut seen = Seen::default();
    let end = world.now + time;
    let mut up_before = None;
    while world.now < end {
        world.run(Duration::from_millis(10));
        for slot in slots(world).collect::<Vec<_>>() {
            let Some(raft) = world.node(slot).and_then(|node| node.control().raft()) else { continue };
            if raft.is_leader() {
                seen.leaders.insert((raft.term().0, world.node(slot).expect("it runs").view().me));
                let up = world.node(slot).expect("it runs").view().up.len();
                seen.times_down += usize::from(up_before.is_some_and(|before| up < before));
                up_before = Some(up);
            }
        }
    }
    seen
}

fn lossy(world: &mut World) {
    world.network.loss = 300_000;
    world.network.duplication = 500_000;
    // Several times the interval between heartbeats, so that they overtake each other.
    world.network.delay_jitter = Duration::from_millis(30);
}

fn delayed(world: &mut World) {
    world.network.delay_min = Duration::from_millis(25);
    world.network.delay_jitter = Duration::from_millis(100);
}

#[test]
fn at_rest_the_times_stay_as_they_are() {
    for nodes in [3, 5] {
        let mut world = formed(nodes, 11);
        let seen = watch(&mut world, seconds(60));
        assert_eq!((seen.leaders.len(), seen.times_down), (1, 0), "{seen:?}");
        assert!(slots(&world).all(|slot| timing(&world, slot) == Timing::default()));
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn with_a_third_of_the_datagrams_lost_others_doubled_and_reordered_one_leader_leads_on() {
    for (nodes, seed) in [(3, 21), (5, 22)] {
        let mut world = formed(nodes, seed);
        lossy(&mut world);
        watch(&mut world, seconds(8));
        let seen = watch(&mut world, seconds(600));
        assert_eq!((seen.leaders.len(), seen.times_down), (1, 0), "{nodes} nodes, seed {seed}: {seen:?}");
        let leader = world.leader().expect("it has one");
        assert!(timing(&world, leader).election > Timing::default().election);
        assert_eq!(
            timing(&world, leader).heartbeat,
            Timing::default().heartbeat,
            "more of them fit into the wider times"
        );
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

#[test]
fn times_that_the_configuration_fixes_stay_whatever_is_measured() {
    let mut world = World::new(WorldOptions { timing_adapts: false, ..WorldOptions::default() }, 71);
    assert!(world.run_until(PATIENCE, is_whole), "the cluster did not form");
    lossy(&mut world);
    for _ in 0..20 {
        world.run(seconds(1));
        assert!(slots(&world).all(|slot| timing(&world, slot) == Timing::default()));
    }
}

#[test]
fn every_node_shows_the_state_of_all_nodes() {
    let mut world = formed(3, 72);
    // Gossip needs some time to reach all nodes.
    world.run(seconds(3));
    for observer in slots(&world) {
        let status = status(&world, observer);
        for slot in slots(&world) {
            let raft = world.node(slot).and_then(|node| node.control().raft()).expect("it is a member");
            let shown = about(&status, slot);
            assert_eq!((shown.role == Role::Leader, shown.voter), (raft.is_leader(), true));
            assert_eq!(shown.term, Some(raft.term().0), "{slot} as {observer} sees it");
            // The leader adds an entry now and then, so other nodes may show a slightly older state.
            let (last, commit) = (shown.last_index.unwrap_or(0), shown.commit_index.unwrap_or(0));
            assert!((1..=raft.last_index().0).contains(&last) && raft.last_index().0 - last <= 10, "{shown:?}");
            assert!((1..=last).contains(&commit), "{shown:?}");
            let is_heard = shown.last_heard_ms.is_some_and(|ms| ms < 1000) && shown.round_trip_us.is_some();
            assert!(slot == observer || is_heard, "{slot} as {observer} sees it: {shown:?}");
        }
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn on_slow_links_the_leader_stays_once_the_times_are_wide_enough() {
    for (nodes, seed) in [(3, 31), (5, 32)] {
        let mut world = formed(nodes, seed);
        delayed(&mut world);
        watch(&mut world, seconds(15));
        let seen = watch(&mut world, seconds(300));
        assert_eq!((seen.leaders.len(), seen.times_down), (1, 0), "{nodes} nodes, seed {seed}: {seen:?}");
        assert!(slots(&world).all(|slot| timing(&world, slot).election >= Duration::from_millis(500)));
    }
}

#[test]
fn when_all_is_well_again_the_times_narrow_after_a_calm() {
    let mut world = formed(3, 41);
    delayed(&mut world);
    world.run(seconds(15));
    world.network.delay_min = Duration::from_micros(50);
    world.network.delay_jitter = Duration::from_micros(100);
    world.run(seconds(25));
    let leader = world.leader().expect("it has one");
    assert!(timing(&world, leader) != Timing::default(), "it might not be over");
    let seen = watch(&mut world, seconds(75));
    assert!(slots(&world).all(|slot| timing(&world, slot) == Timing::default()));
    assert_eq!((seen.leaders.len(), seen.times_down), (1, 0), "{seen:?}");
}

#[test]
fn a_death_is_no_loss_and_leaves_the_times_alone() {
    let mut world = formed(3, 51);
    for _ in 0..3 {
        let leader = world.leader().expect("it has one");
        world.kill(leader);
        world.run(seconds(2));
        let next = world.leader().expect("two of three have one");
        assert_eq!(timing(&world, next), Timing::default());
        world.start(leader);
        assert!(world.run_until(PATIENCE, is_whole));
    }
    assert!(slots(&world).all(|slot| timing(&world, slot) == Timing::default()));
}

#[test]
fn pauses_that_come_again_and_again_widen_the_times_and_long_stops_do_not() {
    for (pause_ms, widens) in [(70, true), (2000, false)] {
        let mut world = formed(3, 61);
        for _ in 0..8 {
            let leader = world.leader().expect("it has one");
            let paused = Slot((leader.0 + 1) % 3);
            world.pause(paused, Duration::from_millis(pause_ms));
            world.run(seconds(2));
            assert!(world.run_until(PATIENCE, is_whole));
        }
        let leader = world.leader().expect("it has one");
        assert_eq!(timing(&world, leader) != Timing::default(), widens, "pauses of {pause_ms} ms");
    }
}

/// Lets time pass in which all workers except those of `hung` make progress.
fn work(world: &mut World, hung: Option<Slot>, time: Duration) {
    let end = world.now + time;
    while world.now < end {
        for slot in slots(world).filter(|slot| Some(*slot) != hung).collect::<Vec<_>>() {
            world.progress(slot);
        }
        world.run(Duration::from_millis(10));
    }
}

fn is_up(world: &World, slot: Slot) -> bool {
    let leader = world.leader().expect("it has one");
    world.node(leader).expect("it runs").view().up.contains(slot)
}

#[test]
fn a_node_whose_workers_hang_is_declared_down_until_they_run_again() {
    let mut world = formed(3, 71);
    work(&mut world, None, seconds(1));
    let leader = world.leader().expect("it has one");
    let hung = Slot((leader.0 + 1) % 3);
    work(&mut world, Some(hung), Duration::from_millis(200));
    assert!(is_up(&world, hung), "a moment is nothing");
    work(&mut world, Some(hung), Duration::from_millis(300));
    assert!(!is_up(&world, hung));
    let table = world.node(leader).expect("it runs").view().table.clone();
    assert!(table.iter().all(|record| record.primary.is_some_and(|primary| primary != hung)), "others serve");
    for asked in slots(&world).filter(|slot| *slot != hung) {
        let status = status(&world, asked);
        let told = about(&status, hung);
        assert!(told.last_heard_ms < Some(500) && told.workers_stalled_ms > Some(100), "{told:?}");
    }
    assert_eq!(world.leader(), Some(leader));
    work(&mut world, None, seconds(5));
    assert!(is_whole(&world));
    assert_eq!(about(&status(&world, leader), hung).workers_stalled_ms, None);
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn a_leader_whose_workers_hang_steps_down_and_loses_its_partitions() {
    let mut world = formed(3, 72);
    work(&mut world, None, seconds(1));
    let hung = world.leader().expect("it has one");
    work(&mut world, Some(hung), seconds(1));
    assert!(world.leader().is_some_and(|leader| leader != hung), "{:?}", world.leader());
    assert!(!is_up(&world, hung));
    work(&mut world, None, seconds(5));
    assert!(is_whole(&world));
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn if_the_workers_of_all_nodes_hang_none_is_declared_down() {
    let mut world = formed(3, 73);
    work(&mut world, None, seconds(1));
    let leader = world.leader().expect("it has one");
    let seen = watch(&mut world, seconds(3));
    assert_eq!((world.leader(), seen.times_down), (Some(leader), 0), "{seen:?}");
}

#[test]
fn a_node_without_a_leader_still_shows_what_the_others_see() {
    let mut world = formed(3, 81);
    let leader = world.leader().expect("it has one");
    let [cut_off, other] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
    let cut = |from, to| Cut { from, to, pulse: true, stream: true };
    world.network.cuts = vec![cut(leader, cut_off), cut(cut_off, leader)];
    world.run(seconds(5));
    let status = status(&world, cut_off);
    let name = |slot: Slot| format!("n{}", slot.0 + 1);
    let heard = |by: Slot, of: Slot| {
        let peers = &about(&status, by).peers;
        peers.iter().find(|peer| peer.name == name(of)).cloned().unwrap_or_default()
    };
    assert!(heard(cut_off, leader).last_heard_ms > Some(4000), "it hears nothing itself: {status:#?}");
    assert!(heard(cut_off, other).last_heard_ms < Some(1500));
    let seen = heard(other, leader);
    assert!(seen.last_heard_ms < Some(1500) && seen.round_trip_us.is_some_and(|trip| trip < 1000), "{seen:?}");
    assert_eq!(seen.loss, Some(0.0));
    assert_eq!(about(&status, leader).name, name(leader));
    assert!(status.timing.is_some_and(|timing| timing.adaptive && timing.election_ms == 100.0));
}

#[test]
fn late_gossip_makes_no_node_look_dead_but_its_death_does() {
    let mut world = formed(7, 83);
    let dead_at = |world: &World, asked: Slot| -> Vec<Slot> {
        let status = status(world, asked);
        slots(world).filter(|slot| about(&status, *slot).role == Role::Dead).collect()
    };
    let mut late = 0;
    for _ in 0..200 {
        world.run(Duration::from_millis(100));
        for asked in slots(&world) {
            assert_eq!(dead_at(&world, asked), [], "at {asked}");
            late += status(&world, asked).nodes.iter().filter(|node| node.last_heard_ms > Some(1000)).count();
        }
    }
    assert!(late > 0, "no gossip was late");

    let killed = Slot((world.leader().expect("it has one").0 + 1) % 7);
    world.kill(killed);
    world.run(seconds(2));
    for asked in slots(&world).filter(|slot| *slot != killed) {
        assert_eq!(dead_at(&world, asked), [killed], "at {asked}");
    }

    // All reports about it are of the process before, until the gossip of the new one has spread.
    world.start(killed);
    assert!(world.run_until(PATIENCE, |world| is_up(world, killed)));
    for _ in 0..20 {
        world.run(Duration::from_millis(50));
        slots(&world).for_each(|asked| assert_eq!(dead_at(&world, asked), [], "at {asked}"));
    }
}

#[test]
fn every_node_shows_the_loss_between_all_nodes() {
    let mut world = formed(5, 82);
    lossy(&mut world);
    world.run(seconds(30));
    let (status, leader) = (status(&world, Slot(0)), world.leader().expect("it has one"));
    let leader = &about(&status, leader).name;
    let mut losses = Vec::new();
    for node in &status.nodes {
        assert_eq!(node.peers.len(), 4, "{node:?}");
        for peer in &node.peers {
            let loss = peer.loss.expect("they talk to each other");
            // Followers send each other so little that none of it may have got lost.
            let is_known = node.name == *leader || peer.name == *leader;
            assert!(!is_known || (0.05..0.6).contains(&loss), "{} hears {peer:?}", node.name);
            losses.push(loss);
        }
    }
    let mean = losses.iter().sum::<f64>() / losses.len() as f64;
    assert!((0.1..0.5).contains(&mean), "{losses:?}");
}

/// Observations of a node that is paused again and again.
#[derive(Debug, Default)]
struct Slow {
    /// How often it was declared up again.
    returns: usize,
    /// Observations after the first two seconds, and those in which it was in some in-sync set.
    looks: usize,
    looks_in_sync: usize,
    /// Observations in which another node showed why it is kept out.
    looks_explained: usize,
}

/// How long a slow process stands still, and how long it then runs.
struct DutyCycle {
    pause: Duration,
    run: Duration,
}

/// Pauses `slow` for `pause` and then lets it run for `run`, again and again for `time`.
fn slow_down(world: &mut World, slow: Slot, cycle: DutyCycle, time: Duration) -> Slow {
    let DutyCycle { pause, run } = cycle;
    let mut seen = Slow::default();
    let begin = world.now;
    let leader = world.leader().expect("it has one");
    let other = slots(world).find(|slot| *slot != leader && *slot != slow).expect("there are three");
    let mut was_up = true;
    while world.now < begin + time {
        world.pause(slow, pause);
        let end = world.now + pause + run;
        while world.now < end {
            world.run(Duration::from_millis(5));
            let view = world.node(leader).expect("it runs").view();
            let is_up = view.up.contains(slow);
            seen.returns += usize::from(is_up && !was_up);
            was_up = is_up;
            let is_late = world.now > begin + seconds(2);
            seen.looks += usize::from(is_late);
            seen.looks_in_sync += usize::from(is_late && view.table.iter().any(|it| it.in_sync.contains(slow)));
            let held_back = about(&status(world, other), slow).held_back;
            seen.looks_explained += usize::from(is_late && held_back.is_some());
        }
    }
    seen
}

const A_TWENTIETH: DutyCycle = DutyCycle { pause: Duration::from_millis(95), run: Duration::from_millis(5) };

/// Errors in how a cluster treats a node that runs for 5 of every 100 ms.
fn beside_a_node_that_starves(nodes: usize, seed: u64) -> Vec<String> {
    let mut found = Vec::new();
    let mut world = formed(nodes, seed);
    let leader = world.leader().expect("it has one");
    let slow = Slot((leader.0 + 1) % nodes as u8);
    let seen = slow_down(&mut world, slow, A_TWENTIETH, seconds(12));
    if seen.looks_in_sync > 0 || seen.looks_explained * 10 < seen.looks * 9 {
        found.push(format!("{slow} is in sync, or no node says why not: {seen:?}"));
    }
    if world.leader() != Some(leader) {
        found.push(format!("{:?} leads after {leader}", world.leader()));
    }
    if !world.run_until(seconds(15), is_whole) {
        found.push(format!("{slow} runs well again and isn't let in: {:?}", world.complaints()));
    }
    // Measurements count for 16 s, which is a part of the first calm of 30 s. The times needed then may need another
    // calm before they get shorter.
    world.run(seconds(100));
    if timing(&world, leader) != Timing::default() {
        found.push("the times stay wide because of one slow node".to_owned());
    }
    found.extend(world.complaints().iter().cloned());
    found
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_gets_a_twentieth_of_a_processor_is_left_out_until_it_gets_more() {
    for (nodes, seed) in [(3, 91), (5, 92)] {
        assert_eq!(beside_a_node_that_starves(nodes, seed), [] as [String; 0], "{nodes} nodes, seed {seed}");
    }
}

/// Pauses of more than a second don't count as slowness, so they lengthen no times.
const STOPS: DutyCycle = DutyCycle { pause: Duration::from_millis(1100), run: Duration::from_millis(300) };

fn returns_between_stops(seed: u64) -> usize {
    let mut world = formed(3, seed);
    let slow = Slot((world.leader().expect("it has one").0 + 1) % 3);
    let seen = slow_down(&mut world, slow, STOPS, seconds(40));
    assert!(world.run_until(PATIENCE, is_whole), "it isn't let in again: {:?}", world.complaints());
    seen.returns
}

#[test]
fn a_node_that_falls_out_again_and_again_stays_out_for_longer_each_time() {
    let returns = returns_between_stops(93);
    assert!((5..=16).contains(&returns), "{returns} times in 28 stops");
}

#[test]
fn a_node_that_fell_out_once_or_that_restarts_is_let_in_at_once() {
    let mut world = formed(3, 94);
    let leader = world.leader().expect("it has one");
    let other = Slot((leader.0 + 1) % 3);
    world.pause(other, Duration::from_millis(1100));
    world.run(Duration::from_millis(1000));
    assert!(!is_up(&world, other));
    world.run(Duration::from_millis(300));
    assert!(is_up(&world, other), "it fell out once");
    for _ in 0..6 {
        assert!(world.run_until(PATIENCE, is_whole));
        world.kill(other);
        world.run(Duration::from_millis(200));
        world.start(other);
        assert!(world.run_until(Duration::from_millis(1500), is_whole), "a restart is no fall");
    }
}

#[test]
fn a_node_that_is_kept_out_is_let_in_at_once_where_it_is_needed() {
    let mut world = formed(3, 95);
    let leader = world.leader().expect("it has one");
    let [slow, other] = [1, 2].map(|nth| Slot((leader.0 + nth) % 3));
    slow_down(&mut world, slow, STOPS, seconds(16));
    world.run(Duration::from_millis(300));
    let held = about(&status(&world, leader), slow).held_back.expect("it is kept out");
    assert!(held.falls > 3 && held.left_ms > 1000, "{held:?}");
    world.kill(other);
    world.run(Duration::from_millis(400));
    assert!(is_up(&world, slow), "there are too few copies without it");
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn broken_rules_of_slow_nodes_are_noticed() {
    for rule in Rule::OF_TIMING {
        let is_noticed = with_broken(rule, || {
            !beside_a_node_that_starves(3, 91).is_empty() || !(5..=16).contains(&returns_between_stops(93))
        });
        assert!(is_noticed, "{rule:?} was not noticed");
    }
}
