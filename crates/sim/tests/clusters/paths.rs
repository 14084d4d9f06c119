//! The routes of writes and reads between nodes: through the leader or directly, alone or batched in one message.

use std::time::Duration;

use jumpgate_core::node::{Path, Submitted};
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_sim::{Cut, World, WorldOptions, command, is_whole};
use jumpgate_types::api::{Error, Key, Operation, Precondition, PutMode, Request};
use jumpgate_types::base::{Blob, Slot};
use jumpgate_types::redis::{Access, Protocol, Reply, Step};

use crate::support::{PATIENCE, formed};

/// A follower, and a key of which it has no copy and that the other follower leads.
fn follower_and_key(world: &World) -> (Slot, Key) {
    let leader = world.leader().expect("it has one");
    let (follower, other) = (Slot((leader.0 + 1) % 3), Slot((leader.0 + 2) % 3));
    let is_wanted = |key: &Key| world.copies_of(key) == Some((other, vec![leader]));
    (follower, (0..).map(|nth| format!("key{nth}").parse().expect("a key")).find(is_wanted).expect("one is"))
}

/// Sends a lone command as the gateway of `slot` does. Returns its reply and the number of attempts.
fn send(world: &mut World, slot: Slot, key: &Key, line: &str) -> (Reply, usize) {
    let (mut lane, mut numbering) = (Lane::new(key.clone()), OpenRuns::new(world.now.0));
    lane.push(Queued { step: Step::Call(command(line)), is_read: line.starts_with("GET"), is_unproven: false });
    let (client, mut attempts) =
        (Client { access: &Access::ALL, protocol: Protocol::Resp2, patience: None, is_there: true }, 0);
    while let Some(request) = lane.poll_request(world.now, client, &mut numbering) {
        let answer = world.ask_by(slot, Path::Direct, request).expect("an answer");
        let pause = lane.on_answer(world.now, answer, &mut numbering);
        world.run(pause);
        attempts += 1;
    }
    (lane.poll_reply().expect("it is done"), attempts)
}

#[test]
fn a_follower_asks_the_primary_itself_and_the_leader_if_their_link_is_broken() {
    for line in ["GET", "SET"] {
        let mut world = formed(3, 1);
        let (follower, key) = follower_and_key(&world);
        let (line, reply) = match line {
            "GET" => (format!("GET {key}"), Reply::Null),
            _ => (format!("SET {key} 1"), Reply::OK),
        };
        assert_eq!(send(&mut world, follower, &key, &line), (reply.clone(), 1));
        let (primary, _) = world.copies_of(&key).expect("it has copies");
        world.network.cut_both_ways(follower, primary, false, true);
        assert_eq!(send(&mut world, follower, &key, &line), (reply.clone(), 2), "{line}");
        world.run(Duration::from_secs(10));
        assert_eq!(send(&mut world, follower, &key, &line), (reply, 1), "{line} keeps to the leader");
        assert_eq!(world.complaints(), &[] as &[String]);
    }
}

/// A large pop isn't begun with half of a run's time.
#[test]
fn a_follower_hands_out_large_jobs_soon_after_a_request_got_no_answer() {
    let options = WorldOptions { shards: 1, process_bytes: vec![32 << 20; 3], ..WorldOptions::default() };
    let mut world = World::new(WorldOptions { memory_bytes: Some(1 << 30), ..options }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    let ((follower, key), job) = (follower_and_key(&world), "x".repeat(600 << 10));
    assert_eq!(send(&mut world, follower, &key, &format!("RPUSH {key} {job}")), (Reply::number(1), 1));
    let (primary, _) = world.copies_of(&key).expect("it has copies");
    world.network.cut_both_ways(follower, primary, false, true);
    assert!(matches!(send(&mut world, follower, &key, &format!("RPUSH {key} lost")), (Reply::Error(_), _)));
    world.network.calm();
    world.run(Duration::from_secs(10));
    let (popped, attempts) = send(&mut world, follower, &key, &format!("LPOP {key}"));
    assert!(popped == Reply::text(job), "{attempts} attempts: {:.200}", format!("{popped:?}"));
}

#[test]
fn a_large_pop_that_goes_through_the_leader_waits_for_the_room_of_its_gateway() {
    let formed = |process_bytes| {
        let options = WorldOptions { shards: 1, process_bytes, memory_bytes: Some(1 << 30), ..WorldOptions::default() };
        let mut world = World::new(options, 1);
        assert!(world.run_until(PATIENCE, is_whole));
        world
    };
    let (follower, key) = follower_and_key(&formed(vec![32 << 20; 3]));
    let mut world = formed((0..3).map(|slot| if Slot(slot) == follower { 1 << 20 } else { 32 << 20 }).collect());
    assert_eq!(follower_and_key(&world), (follower, key.clone()));
    let (primary, _) = world.copies_of(&key).expect("it has copies");
    assert_eq!(send(&mut world, primary, &key, &format!("RPUSH {key} {}", "x".repeat(600 << 10))).0, Reply::number(1));
    world.network.cut_both_ways(follower, primary, false, true);
    assert!(matches!(send(&mut world, follower, &key, &format!("RPUSH {key} lost")), (Reply::Error(_), _)));
    assert!(matches!(send(&mut world, follower, &key, &format!("LPOP {key}")), (Reply::Error(_), _)));
    assert_eq!(send(&mut world, follower, &key, &format!("LLEN {key}")), (Reply::number(1), 1));
}

/// The others drop what they have queued for such a node, and a pop's reply is stored only for seconds.
#[test]
fn a_follower_that_was_declared_down_gives_up_long_answers_and_still_awaits_short_ones() {
    let mut world = World::new(WorldOptions { memory_bytes: Some(1 << 30), ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    let (follower, key) = follower_and_key(&world);
    let (primary, _) = world.copies_of(&key).expect("it has copies");
    for count in 1..=5 {
        let push = format!("RPUSH {key} {}", "x".repeat(900 << 10));
        assert_eq!(send(&mut world, primary, &key, &push).0, Reply::number(count));
    }
    // So the pop is committed well after the notice that it is long.
    world.network.bytes_per_second = Some(100 << 20);
    let submit = |world: &mut World, line: String| {
        let run = world.run_of(&key, &line);
        let Some((shard, Submitted::Later(id))) = world.submit(follower, run) else { panic!("a write takes time") };
        world.run(Duration::from_millis(10));
        (shard, id)
    };
    let long = submit(&mut world, format!("LPOP {key} 5"));
    world.network.cuts.push(Cut { from: primary, to: follower, pulse: false, stream: true });
    let short = submit(&mut world, format!("RPUSH {key} a"));
    world.pause(follower, Duration::from_millis(500));
    world.run(Duration::from_millis(1200));
    let [long, short] = [long, short].map(|(shard, id)| world.poll_answer(follower, shard, id));
    assert!(matches!(long, Some(Err(Error::OutcomeUnknown(_)))), "{:.200}", format!("{long:?}"));
    assert!(short.is_none(), "{short:?}");
}

#[test]
fn runs_keep_time_for_the_leader_on_a_broken_link_although_another_link_answers() {
    let mut world = World::new(WorldOptions { nodes: 5, shards: 1, ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    let leader = world.leader().expect("it has one");
    let [follower, cut_off, reached] = [1, 2, 3].map(|nth| Slot((leader.0 + nth) % 5));
    let [far, near] = [cut_off, reached].map(|primary| {
        let is_wanted =
            |key: &Key| world.copies_of(key).is_some_and(|(it, backups)| it == primary && !backups.contains(&follower));
        (0..).map(|nth| format!("key{nth}").parse().expect("a key")).find(is_wanted).expect("one is")
    });
    world.network.cut_both_ways(follower, cut_off, false, true);
    assert!(matches!(send(&mut world, follower, &far, &format!("INCR {far}")), (Reply::Error(_), _)));
    for count in 1..=3 {
        world.run(Duration::from_secs(10));
        assert_eq!(send(&mut world, follower, &near, &format!("INCR {near}")), (Reply::number(count), 1));
        assert_eq!(send(&mut world, follower, &far, &format!("INCR {far}")), (Reply::number(count), 2));
    }
}

#[test]
fn writes_of_several_clients_that_are_gathered_are_committed_together() {
    let commits = |gathers| {
        let mut world = World::new(WorldOptions { gathers, ..WorldOptions::default() }, 1);
        assert!(world.run_until(PATIENCE, is_whole));
        let (_, key) = follower_and_key(&world);
        let (primary, _) = world.copies_of(&key).expect("it has copies");
        let (value, mode, precondition) = (Blob::default(), PutMode::Upsert, Precondition::NONE);
        let put = Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition };
        let submit = |_| match world.submit(primary, Request::new(put.clone(), 1500)) {
            Some((shard, Submitted::Later(id))) => (shard, id),
            other => panic!("{other:?}"),
        };
        let requests: Vec<_> = (0..20).map(submit).collect();
        let answered =
            |world: &World| requests.iter().filter(|(shard, id)| world.has_answer(primary, *shard, *id)).count();
        while answered(&world) == 0 {
            world.run(Duration::from_micros(1));
        }
        answered(&world)
    };
    assert_eq!(commits(true), 20);
    assert!(commits(false) < 20);
}
