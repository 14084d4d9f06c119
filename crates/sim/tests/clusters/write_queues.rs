//! Floods at a partition that commits one run in each round trip of 10 ms.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Queued};
use jumpgate_sim::{Scenario, World, WorldOptions, command, is_whole, script};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Error, Operation, Precondition, Request, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{PartitionId, RequestId, ShardId, Slot};
use jumpgate_types::redis::{Access, Attempt, Blocking, Protocol, Reply, Step};

use crate::runs::{attempt, key, pipeline, primary, request, steps};
use crate::support::PATIENCE;

type Asked = (Slot, ShardId, RequestId);

fn slow() -> World {
    let mut world = World::new(WorldOptions { nodes: 3, tail_effects_max: 2, ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    world.network.delay_min = Duration::from_millis(5);
    world
}

fn needs(rule: Rule, scenario: impl Fn(&mut World) -> bool) {
    let mut world = slow();
    assert!(scenario(&mut world) && !world.is_broken(), "{:?}", world.complaints());
    assert!(!with_broken(rule, || scenario(&mut slow())), "{rule:?} is broken, and all goes well");
}

/// Sends `count` runs of `INCR flood` to the primary. Returns those that weren't answered at once.
fn flood(world: &mut World, count: u64) -> Vec<Asked> {
    let slot = primary(world);
    let submit = |number| match world.submit(slot, request(Attempt::First, 100 + number, 0, command("INCR flood")))? {
        (shard, Submitted::Later(id)) => Some((slot, shard, id)),
        (_, Submitted::Now(_)) => None,
    };
    (0..count).filter_map(submit).collect()
}

fn answers(world: &mut World, asked: Vec<Asked>) -> Vec<Result<Reply, Error>> {
    world.run(Duration::from_secs(2));
    let reply = |response| if let Response::Run(run) = response { run.replies[0].clone() } else { Reply::Null };
    asked
        .into_iter()
        .map(|(slot, shard, id)| world.take_answer(slot, shard, id).expect("an answer").map(reply))
        .collect()
}

fn is_kept_busy(answer: &Result<Reply, Error>) -> bool {
    answer.as_ref().is_err_and(|error| Cause::of(error) == Some(Cause::KeptBusy))
}

#[test]
fn a_flood_is_executed_in_the_order_of_its_arrival() {
    needs(Rule::WritesAwaitCommits, |world| {
        let asked = flood(world, 100);
        answers(world, asked).into_iter().eq((1..=100).map(|count| Ok(Reply::Number(count))))
    });
}

#[test]
fn pipelines_with_few_effects_are_queued_after_the_work_of_one_round() {
    let mut world = World::new(WorldOptions { nodes: 3, ..WorldOptions::default() }, 1);
    assert!(world.run_until(PATIENCE, is_whole));
    let slot = primary(&world);
    let submit = |number| {
        let mut pipeline = request(Attempt::First, number, 0, command("INCR flood"));
        if let Operation::Run(_, run) = &mut pipeline.operation {
            Arc::make_mut(run).steps = vec![Step::Call(command("INCR flood")); 200];
        }
        if let (shard, Submitted::Later(id)) = world.submit(slot, pipeline)? { Some((slot, shard, id)) } else { None }
    };
    let asked = (0..100).filter_map(submit).collect();
    let queued: usize = world.node(slot).expect("it runs").shards().iter().map(|shard| shard.queued_writes()).sum();
    assert!(queued > 50, "{queued} pipelines wait");
    assert!(answers(&mut world, asked).into_iter().eq((0..100).map(|nth| Ok(Reply::Number(200 * nth + 1)))));
}

#[test]
fn runs_that_wait_too_long_are_kept_busy_and_never_executed_later() {
    let mut world = slow();
    let asked = flood(&mut world, 300);
    let (refused, done): (Vec<_>, Vec<_>) = answers(&mut world, asked).into_iter().partition(is_kept_busy);
    assert!(refused.len() > 100 && done.iter().all(Result::is_ok), "{done:?}");
    assert_eq!(pipeline(&mut world, [command("INCR flood")]), [Reply::number(done.len() + 1)]);
}

#[test]
fn behind_a_flood_a_redis_client_waits_and_an_http_client_is_told_to_come_again() {
    let mut world = slow();
    flood(&mut world, 300);
    let delete = Request::new(Operation::Delete { key: key(), precondition: Precondition::NONE }, 100);
    assert!(matches!(world.ask(primary(&world), delete), Some(Err(Error::Busy(_)))));
    assert_eq!(pipeline(&mut world, [command("INCR a")]), [Reply::Number(1)]);
}

#[test]
fn a_run_that_was_kept_busy_comes_back_to_its_place() {
    let mut world = slow();
    flood(&mut world, 30);
    let slot = primary(&world);
    let increment = |number| request(Attempt::First, number, 0, command("INCR flood"));
    world.submit(slot, Request { timeout_ms: 50, ..increment(0) });
    world.run(Duration::from_millis(1));
    (1..30).for_each(|number| _ = world.submit(slot, increment(number)));
    world.run(Duration::from_millis(100));
    assert_eq!(attempt(&mut world, Attempt::First, 30, 0, command("INCR flood")), Ok(Reply::Number(31)));
}

#[test]
fn a_queue_that_stands_still_gives_no_more_time() {
    needs(Rule::StalledQueuesRefuse, |world| {
        let slot = primary(world);
        world.network.isolate(slot, true, true);
        let asked = flood(world, 10);
        !answers(world, asked).iter().any(is_kept_busy)
    });
}

#[test]
fn a_repeat_and_a_settlement_go_before_a_flood() {
    let mut settlement = request(Attempt::First, 0, 0, command("INCR a"));
    if let Operation::Run(_, run) = &mut settlement.operation {
        Arc::make_mut(run).steps = vec![Step::Blocking(Box::new(Blocking::Settle(Vec::new())))];
    }
    for urgent in [request(Attempt::Repeat, 0, 0, command("INCR a")), settlement] {
        needs(Rule::SettlementsAndRepeatsGoFirst, |world| {
            flood(world, 300);
            matches!(world.ask(primary(world), urgent.clone()), Some(Ok(_)))
        });
    }
}

#[test]
fn a_stored_reply_is_found_before_the_queue() {
    needs(Rule::StoredRepliesSkipTheQueue, |world| {
        assert_eq!(attempt(world, Attempt::First, 0, 0, command("INCR a")), Ok(Reply::Number(1)));
        world.submit(primary(world), request(Attempt::First, 1, 0, script("sleep 1900")));
        attempt(world, Attempt::Repeat, 0, 0, command("INCR a")) == Ok(Reply::Number(1))
    });
}

#[test]
fn a_stored_reply_is_found_after_the_queue() {
    let mut world = slow();
    let asked = flood(&mut world, 10);
    let repeated = attempt(&mut world, Attempt::Repeat, 109, 0, command("INCR flood"));
    assert_eq!(answers(&mut world, asked).pop(), Some(repeated));
    assert_eq!(pipeline(&mut world, [command("INCR flood")]), [Reply::Number(11)]);
}

#[test]
fn a_run_in_doubt_that_is_kept_busy_is_executed_once() {
    needs(Rule::RunsInDoubtKeepTheirNumber, |world| {
        let mut lane = Lane::new(key());
        lane.push(Queued { step: Step::Call(command("INCR a")), is_read: false, is_unproven: false });
        let mut numbering = OpenRuns::new(1);
        let client = Client { access: &Access::ALL, protocol: Protocol::Resp2, patience: None, is_there: true };
        let mut errors = [Error::OutcomeUnknown("lost".to_owned()), Cause::kept_busy("p0 busy")].into_iter();
        while let Some(request) = lane.poll_request(world.now, client, &mut numbering) {
            let answer = world.ask(primary(world), request).expect("an answer");
            lane.on_answer(world.now, errors.next().map_or(answer, Err), &mut numbering);
        }
        lane.poll_reply() == Some(Reply::Number(1))
    });
}

#[test]
fn keys_expire_during_a_flood() {
    let mut world = slow();
    pipeline(&mut world, [command("SET a 1 PX 100")]);
    flood(&mut world, 100);
    world.run(Duration::from_millis(400));
    let size = Request { once: None, ..request(Attempt::Read, 0, 0, command("DBSIZE")) };
    let answer = world.ask(primary(&world), size);
    assert!(matches!(&answer, Some(Ok(Response::Run(run))) if run.replies[0] == Reply::Number(1)), "{answer:?}");
}

#[test]
fn drawn_clients_meet_queues() {
    let has_queued = |seed| Scenario::of(3).run(seed).counts.contains_key("queued write begun after a commit");
    assert!([5, 6, 12, 13].into_iter().any(has_queued));
}

#[test]
fn joined_transactions_on_one_key_are_committed_as_one_change_each() {
    let effects = |world: &World| -> u64 {
        let shards = world.node(primary(world)).expect("it runs").shards().iter();
        let partitions = || (0..world.options.partitions).map(PartitionId);
        let replicas = shards.flat_map(|shard| partitions().filter_map(|partition| shard.replica(partition)));
        replicas.filter(|replica| replica.is_primary()).map(|replica| replica.committed().seq.0).sum()
    };
    needs(Rule::TransactionsStayApart, |world| {
        world.run(Duration::from_millis(100));
        let before = effects(world);
        steps(world, vec![Step::Exec { watches: Vec::new(), calls: vec![command("INCR a")] }; 5]);
        // The run itself is one more.
        effects(world) == before + 6
    });
}
