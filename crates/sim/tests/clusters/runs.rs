//! Runs in situations that seeds meet too rarely: late attempts, new copies, panics, stalled turns and very many keys.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_sim::{World, command, script};
use jumpgate_types::api::{
    BatchPart, Database, Error, Idempotency, Key, KeySpace, Operation, Outcome, Precondition, Request, Response,
};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{PartitionId, Slot, limits};
use jumpgate_types::redis::{Access, Attempt, Call, ErrorCode, Protocol, Reply, Run, Step};

use crate::support::{PATIENCE, formed};

pub(crate) fn key() -> Key {
    Key::in_space(KeySpace::Database(Database::default()), b"a").expect("a key")
}

pub(crate) fn primary(world: &World) -> Slot {
    world.copies_of(&key()).expect("it has a primary").0
}

pub(crate) fn request(attempt: Attempt, number: u64, settled: u64, call: Call) -> Request {
    let (steps, access) = (vec![Step::Call(call)], Access::ALL);
    let run = Arc::new(Run { key: key(), steps, access, protocol: Protocol::Resp2, settled });
    Request {
        operation: Operation::Run(attempt, run),
        once: Some(Idempotency::of_gateway(7, number)),
        timeout_ms: 1500,
    }
}

/// Sends one attempt of the run with this number to the primary. Its gateway has the answers below `settled`.
pub(crate) fn attempt(
    world: &mut World,
    attempt: Attempt,
    number: u64,
    settled: u64,
    call: Call,
) -> Result<Reply, Error> {
    let request = request(attempt, number, settled, call);
    match world.ask(primary(world), request).unwrap_or_else(|| Err(Error::Busy("a check has failed".to_owned())))? {
        Response::Run(answer) => Ok(answer.replies[0].clone()),
        other => panic!("{other:?}"),
    }
}

/// Sends a pipeline as a gateway does, and returns its replies.
pub(crate) fn pipeline(world: &mut World, calls: impl IntoIterator<Item = Call>) -> Vec<Reply> {
    steps(world, calls.into_iter().map(Step::Call))
}

/// A [`pipeline`] that may have transactions.
pub(crate) fn steps(world: &mut World, steps: impl IntoIterator<Item = Step>) -> Vec<Reply> {
    let (mut lane, mut numbering) = (Lane::new(key()), OpenRuns::new(world.now.0));
    steps.into_iter().for_each(|step| lane.push(Queued { step, is_read: false, is_unproven: false }));
    let (gateway, client) = (
        world.running()[0],
        Client { access: &Access::ALL, protocol: Protocol::Resp2, patience: None, is_there: true },
    );
    while let Some(request) = lane.poll_request(world.now, client, &mut numbering) {
        let answer = world.ask(gateway, request).unwrap_or_else(|| panic!("{:?}", world.complaints()));
        let pause = lane.on_answer(world.now, answer, &mut numbering);
        world.run(pause);
    }
    lane.replies().iter().cloned().collect()
}

fn get(world: &mut World, name: &str) -> Reply {
    pipeline(world, [command(&format!("MGET {name}"))]).remove(0)
}

fn only(reply: Reply) -> Reply {
    Reply::List(vec![reply])
}

/// Runs a scenario that returns whether all went well, first with `rule` and then without it.
fn needs(rule: Rule, scenario: impl Fn(&mut World) -> bool) {
    let mut world = formed(3, 1);
    assert!(scenario(&mut world) && !world.is_broken(), "{:?}", world.complaints());
    assert!(!with_broken(rule, || scenario(&mut formed(3, 1))), "{rule:?} is broken, and all goes well");
}

#[test]
fn a_first_attempt_that_comes_after_an_empty_repeat_takes_nothing() {
    needs(Rule::RepeatsAreRemembered, |world| {
        assert_eq!(attempt(world, Attempt::Repeat, 0, 0, command("GETDEL a")), Ok(Reply::Null));
        pipeline(world, [command("SET a job")]);
        let late = attempt(world, Attempt::First, 0, 0, command("GETDEL a"));
        late == Ok(Reply::Null) && get(world, "a") == only(Reply::fixed("job"))
    });
}

#[test]
fn an_attempt_that_comes_after_its_reply_was_forgotten_is_refused() {
    needs(Rule::SettledRunsAreRefused, |world| {
        assert_eq!(attempt(world, Attempt::Repeat, 0, 0, command("INCR a")), Ok(Reply::Number(1)));
        assert_eq!(attempt(world, Attempt::First, 1, 1, command("INCR a")), Ok(Reply::Number(2)));
        let late = attempt(world, Attempt::First, 0, 0, command("INCR a"));
        late.is_err() && get(world, "a") == only(Reply::fixed("2"))
    });
}

#[test]
fn a_copy_that_was_filled_after_a_run_gives_its_first_answer() {
    needs(Rule::CopiesGetStoredReplies, |world| {
        assert_eq!(attempt(world, Attempt::First, 0, 0, command("INCR a")), Ok(Reply::Number(1)));
        let (first, backups) = world.copies_of(&key()).expect("it has a primary");
        world.kill(backups[0]);
        world.run(Duration::from_millis(200));
        world.start(backups[0]);
        assert!(world.run_until(PATIENCE, jumpgate_sim::is_whole));
        world.kill(first);
        assert!(world.run_until(PATIENCE, |world| world.copies_of(&key()).is_some_and(|it| it.0 != first)));
        attempt(world, Attempt::Repeat, 0, 0, command("INCR a")) == Ok(Reply::Number(1))
    });
}

#[test]
fn a_step_that_panics_changes_nothing_and_is_tried_nowhere_else() {
    let mut world = formed(3, 1);
    let replies = pipeline(&mut world, [script("SET b 1; panic")]);
    assert!(matches!(&replies[..], [Reply::Error(failure)] if failure.code == ErrorCode::Generic), "{replies:?}");
    assert_eq!((world.counts["turn"], get(&mut world, "b")), (1, only(Reply::Null)));
    // Its neighbours are done once.
    let around = pipeline(&mut world, [command("INCR a"), script("INCR a; panic"), command("INCR a")]);
    assert_eq!(around, [Reply::Number(1), replies[0].clone(), Reply::Number(2)]);
    assert_eq!(world.complaints(), &[] as &[String]);
}

#[test]
fn a_turn_whose_thread_stalls_changes_nothing_and_frees_its_partition() {
    let mut world = formed(3, 1);
    let stalled = attempt(&mut world, Attempt::First, 0, 0, script("SET a late; sleep 3000"));
    assert!(stalled.is_err_and(|error| error.outcome() == Outcome::Definite));
    assert_eq!(pipeline(&mut world, [command("INCR a")]), [Reply::Number(1)]);
    world.run(Duration::from_secs(3));
    assert_eq!((get(&mut world, "a"), world.complaints()), (only(Reply::fixed("1")), &[][..]));
}

#[test]
fn the_largest_commands_hold_a_lock_only_briefly() {
    needs(Rule::HoldsAreBounded, |world| {
        let names: Vec<String> = (0..limits::RUN_KEYS_MAX).map(|nth| nth.to_string()).collect();
        let (set, all) = (format!("MSET {} v", names.join(" v ")), names.join(" "));
        let lines = [set, format!("EXISTS {all}"), "KEYS *".to_owned(), format!("DEL {all}")];
        lines.iter().zip(0..).all(|(line, number)| {
            let reply = attempt(world, Attempt::First, number, number, command(line));
            reply.is_ok_and(|reply| !matches!(reply, Reply::Error(_))) && !world.is_broken()
        })
    });
}

#[test]
fn a_queue_of_slow_scripts_that_is_always_too_long_keeps_its_partition_working() {
    let mut world = formed(3, 1);
    let mut asked = Vec::new();
    for number in 0..100 {
        let slot = primary(&world);
        let submitted = world.submit(slot, request(Attempt::First, number, 0, script("sleep 200; INCR a")));
        let Some((shard, Submitted::Later(id))) = submitted else { panic!("{submitted:?}") };
        asked.push((slot, shard, id));
        world.run(Duration::from_millis(50));
    }
    world.run(Duration::from_secs(2));
    let answers: Vec<_> =
        asked.into_iter().filter_map(|(slot, shard, id)| world.take_answer(slot, shard, id)).collect();
    assert!(answers.iter().all(|answer| answer.as_ref().err().is_none_or(|it| it.outcome() == Outcome::Definite)));
    // There is time for 32.
    assert!(answers.iter().filter(|answer| answer.is_ok()).count() >= 28, "{answers:?}");
}

#[test]
fn a_script_keeps_its_place_behind_a_slow_one() {
    for slow_ms in [1000, 1200, 1400] {
        let mut world = formed(3, 1);
        world.submit(primary(&world), request(Attempt::First, 0, 0, script(&format!("sleep {slow_ms}"))));
        let reply = attempt(&mut world, Attempt::First, 1, 0, script("sleep 150; INCR a"));
        assert_eq!(reply, Ok(Reply::List(vec![Reply::Number(1)])), "behind {slow_ms} ms");
    }
}

#[test]
fn no_key_expires_while_a_script_runs() {
    let mut world = formed(3, 1);
    pipeline(&mut world, [command("SET a 1 PX 100"), command("SET b 1 PX 200")]);
    let replies = pipeline(&mut world, [script("EXISTS a; sleep 400; EXISTS b")]);
    assert_eq!(replies, [Reply::List(vec![Reply::Number(1); 2])]);
    assert_eq!(get(&mut world, "b"), only(Reply::Null));
}

#[test]
fn without_a_backup_no_client_sees_a_key_end_that_a_script_prolongs() {
    let mut world = formed(1, 1);
    pipeline(&mut world, [command("SET a 1 PX 100")]);
    world.submit(Slot(0), request(Attempt::First, 0, 0, script("EXISTS a; sleep 400; PEXPIRE a 9000")));
    world.run(Duration::from_millis(200));
    assert_eq!(pipeline(&mut world, [command("GET a")]), [Reply::fixed("1")]);
}

#[test]
fn listings_go_on_when_many_keys_end_at_once() {
    let mut world = formed(3, 1);
    pipeline(&mut world, (0..6000).map(|nth| command(&format!("SET k{nth} v PX 1000"))));
    world.run(Duration::from_millis(700));
    // They end during this script, so all are still there for the next command.
    world.submit(primary(&world), request(Attempt::First, 0, 0, script("sleep 450")));
    let replies = pipeline(&mut world, [command("SCAN 0 COUNT 10")]);
    assert!(matches!(&replies[..], [Reply::List(page)] if page[0] != Reply::fixed("0")), "{replies:?}");
    assert_eq!(pipeline(&mut world, [command("KEYS *")]), [Reply::List(Vec::new())]);
}

#[test]
fn a_large_reply_is_forgotten_soon_although_its_gateway_says_no_more() {
    let mut world = formed(3, 1);
    pipeline(&mut world, [command("SETRANGE a 100000 x"), command("GETEX a EX 1000")]);
    let stored_bytes = |world: &World| -> usize {
        let shards = world.running().into_iter().flat_map(|slot| world.node(slot).expect("it runs").shards());
        let partitions = || (0..world.options.partitions).map(PartitionId);
        let replicas = shards.flat_map(|shard| partitions().filter_map(|partition| shard.replica(partition)));
        replicas.map(|replica| replica.table().reply_bytes()).sum()
    };
    assert!(stored_bytes(&world) > 100_000);
    world.run(Duration::from_millis(3100));
    assert_eq!(stored_bytes(&world), 0);
}

/// The most of twelve large batches behind a script that are begun at one time.
fn batches_begun_at_once() -> usize {
    let mut world = formed(3, 1);
    let slot = primary(&world);
    world.submit(slot, request(Attempt::First, 0, 0, script("sleep 100")));
    let check = |nth: usize| {
        let key = Key::in_space(key().space(), nth.to_string().as_bytes()).expect("a key");
        BatchPart { key, change: None, precondition: Precondition::NONE }
    };
    // These write nothing, so each is answered as soon as it is begun.
    let batch = Request::new(Operation::Batch((0..limits::BATCH_OPS_MAX).map(check).collect()), 1500);
    let (mut waiting, mut most) = (VecDeque::new(), 0);
    for _ in 0..12 {
        let Some((shard, Submitted::Later(id))) = world.submit(slot, batch.clone()) else { panic!("it doesn't wait") };
        waiting.push_back((shard, id));
    }
    for _ in 0..2000 {
        world.run(Duration::from_micros(100));
        let before = waiting.len();
        while let Some(answer) = waiting.front().and_then(|(shard, id)| world.poll_answer(slot, *shard, *id)) {
            assert!(answer.is_ok(), "{answer:?}");
            waiting.pop_front();
        }
        most = most.max(before - waiting.len());
    }
    assert!(waiting.is_empty());
    most
}

#[test]
fn a_long_queue_behind_a_script_is_begun_in_parts() {
    assert_eq!(batches_begun_at_once(), 3);
    assert_eq!(with_broken(Rule::HoldsAreBounded, batches_begun_at_once), 12);
}

/// A reset also loses what the primary says about the reset before it. The asking node sees none of them.
#[test]
fn a_long_answer_that_is_lost_in_several_resets_is_asked_for_again_at_once() {
    let mut world = formed(3, 1);
    let job = "j".repeat(limits::LONG_BYTES / 5);
    (0..6).for_each(|_| _ = pipeline(&mut world, [command(&format!("RPUSH a {job}"))]));
    world.network.delay_min = Duration::from_millis(2);
    let (primary, copies) = world.copies_of(&key()).expect("it has a primary");
    let gateway = world.running().into_iter().find(|slot| *slot != primary && !copies.contains(slot));
    let gateway = gateway.expect("two of three nodes have a copy");
    let ask = |world: &mut World, attempt, resets| {
        let pop = request(attempt, 100, 0, command("LPOP a 6"));
        let Some((shard, Submitted::Later(id))) = world.submit(gateway, pop) else { panic!("it is forwarded") };
        for _ in 0..resets {
            world.run(Duration::from_millis(1));
            world.reject_stream(primary, gateway);
        }
        world.run(Duration::from_millis(300));
        world.take_answer(gateway, shard, id).unwrap_or_else(|| panic!("the attempt {attempt:?} still waits"))
    };
    for attempt in [Attempt::First, Attempt::Repeat] {
        assert!(matches!(ask(&mut world, attempt, 200), Err(Error::OutcomeUnknown(_))), "{attempt:?}");
    }
    let Ok(Response::Run(answer)) = ask(&mut world, Attempt::Repeat, 0) else { panic!("the reply is stored") };
    assert!(matches!(&answer.replies[0], Reply::List(jobs) if jobs.len() == 6));
}
