//! Runs in situations that seeds meet too rarely: late attempts, new copies, panics, stalled turns and very many keys.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_sim::{World, command, script};
use jumpgate_types::api::{Database, Error, Idempotency, Key, KeySpace, Operation, Outcome, Request, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{Slot, limits};
use jumpgate_types::redis::{Access, Attempt, Call, ErrorCode, Protocol, Reply, Run, Step};

use crate::support::{PATIENCE, formed};

fn key() -> Key {
    Key::in_space(KeySpace::Database(Database::default()), b"a").expect("a key")
}

fn primary(world: &World) -> Slot {
    world.copies_of(&key()).expect("it has a primary").0
}

/// Sends one attempt of the run with this number to the primary. Its gateway has the answers below `settled`.
fn attempt(world: &mut World, attempt: Attempt, number: u64, settled: u64, call: Call) -> Result<Reply, Error> {
    let (steps, access) = (vec![Step::Call(call)], Access::ALL);
    let run = Arc::new(Run { key: key(), steps, access, protocol: Protocol::Resp2, settled });
    let once = Some(Idempotency::of_gateway(7, number));
    let request = Request { operation: Operation::Run(attempt, run), once, timeout_ms: 1500 };
    match world.ask(primary(world), request).unwrap_or_else(|| Err(Error::Busy("a check has failed".to_owned())))? {
        Response::Run(answer) => Ok(answer.replies[0].clone()),
        other => panic!("{other:?}"),
    }
}

/// Sends a pipeline as a gateway does, and returns its replies.
fn pipeline(world: &mut World, calls: impl IntoIterator<Item = Call>) -> Vec<Reply> {
    let (mut lane, mut numbering) = (Lane::new(key()), OpenRuns::new(world.now.0));
    calls.into_iter().for_each(|call| lane.push(Queued { step: Step::Call(call), is_read: false, is_unproven: false }));
    let (gateway, client) = (world.running()[0], Client { access: &Access::ALL, protocol: Protocol::Resp2 });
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
