//! A job queue under faults: no acknowledged job is missing, and each rule for that is needed.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_sim::{Outcome, Scenario, World, WorldOptions, is_whole};
use jumpgate_types::api::{AdminAction, AdminRequest, Idempotency, Operation, Request, Response};
use jumpgate_types::base::rule::Rule;
use jumpgate_types::base::{Rng, Slot};
use jumpgate_types::redis::{
    Access, Attempt, BlockedClient, Blocking, Call, Protocol, Reply, Run, Step, Ticket, TicketId, Words,
};

use crate::killing_seeds::killing_seed;
use crate::support::{PATIENCE, formed};

const SEEDS: u64 = 16;

fn run(seed: u64) -> Outcome {
    Scenario { has_job_queue: true, ..Scenario::of(3 + seed as usize % 3) }.run(seed)
}

#[test]
fn one_seed_with_a_job_queue_goes_well() {
    assert_eq!(run(0).complaints, [""; 0]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn every_acknowledged_job_is_delivered_whatever_fails() {
    let mut delivered = 0;
    for seed in 0..SEEDS {
        let outcome = run(seed);
        assert!(outcome.complaints.is_empty(), "seed {seed}: {:?}", outcome.complaints);
        delivered += outcome.counts.get("job delivered").unwrap_or(&0);
    }
    assert!(delivered > 50 * SEEDS, "only {delivered} jobs were delivered");
}

/// Kills one node after the other, because few seeds of the scenario kill one that holds a job. Returns the complaints.
fn kill_each_node(seed: u64) -> String {
    let mut world = formed(3, seed);
    world.add_job_queue(Rng::new(seed));
    for slot in (0..3).map(Slot) {
        world.run(Duration::from_millis(200));
        world.kill(slot);
        world.start(slot);
        world.run_until(PATIENCE, is_whole);
    }
    world.drain_job_queue();
    world.complaints().join("; ")
}

#[test]
fn each_rule_of_job_queues_is_needed() {
    for (rule, words) in Rule::OF_JOBS.into_iter().zip(["neither queued", "still queued or held", "isn't woken"]) {
        let seed = killing_seed(rule, SEEDS, |seed| kill_each_node(seed).contains(words));
        assert_eq!(kill_each_node(seed), "", "seed {seed}");
    }
}

/// Lets the queue fill the nodes, and drains it. Returns the complaints.
fn fill_and_drain(seed: u64) -> String {
    let mut world = World::new(WorldOptions { memory_bytes: Some(256 << 10), ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole));
    world.add_job_queue(Rng::new(seed));
    world.fill_job_queue(Duration::from_secs(6));
    world.drain_job_queue();
    world.complaints().join("; ")
}

#[test]
fn each_rule_of_noted_jobs_is_needed() {
    let (lost, stuck) = ("neither queued", "still queued or held");
    let [kill, fill]: [fn(u64) -> String; 2] = [kill_each_node, fill_and_drain];
    let cases = [(kill, lost), (kill, lost), (fill, lost), (fill, stuck)];
    for (rule, (run, words)) in Rule::OF_NOTED_JOBS.into_iter().zip(cases) {
        let seed = killing_seed(rule, 2 * SEEDS, |seed| run(seed).contains(words));
        assert_eq!(run(seed), "", "{rule:?}, seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_queue_that_has_filled_the_nodes_drains() {
    for seed in 0..4 {
        assert_eq!(fill_and_drain(seed), "", "seed {seed}");
    }
}

#[test]
fn without_a_fault_no_job_comes_twice_however_its_worker_closes() {
    let mut world = formed(3, 1);
    world.add_job_queue(Rng::new(1));
    world.run(Duration::from_secs(12));
    world.drain_job_queue();
    assert!(!world.is_broken() && world.counts["job delivered"] > 300, "{:?}", world.complaints());
    assert_eq!((world.counts["job delivered again"], world.counts["job dropped"]), (0, 0));
}

/// Stops and restarts each node while it has no workers. If they `come_late`, they connect just after the signal. Returns
/// the complaints, and says if a job has come twice.
fn stop_each_node_without_workers(come_late: bool, seed: u64) -> String {
    // With kept files a stop takes two seconds.
    let mut world = World::new(WorldOptions { keeps: come_late || seed % 2 == 1, ..WorldOptions::default() }, seed);
    assert!(world.run_until(PATIENCE, is_whole));
    world.add_job_queue(Rng::new(seed));
    for slot in (0..3).map(Slot) {
        world.keep_workers_off(Some(slot));
        // The node confirms the jobs of its last workers.
        world.run(Duration::from_millis(1500));
        world.signal(slot);
        if come_late {
            world.run(Duration::from_millis(500));
            world.keep_workers_off(None);
        }
        let has_ended = world.run_until(PATIENCE, |world| world.node(slot).is_none());
        if world.is_broken() {
            return world.complaints().join("; ");
        }
        assert!(has_ended, "seed {seed}");
        world.start(slot);
        assert!(world.run_until(PATIENCE, is_whole) || world.is_broken(), "seed {seed}");
    }
    world.drain_job_queue();
    let count = |name| world.counts.get(name).copied().unwrap_or(0);
    assert!(world.is_broken() || count("job delivered") > 100, "seed {seed}");
    let is_repeated = !come_late && count("job delivered again") > 0;
    world.complaints().join("; ") + if is_repeated { "a job has come twice" } else { "" }
}

#[test]
fn each_rule_of_clientless_stops_is_needed() {
    let cases = [(false, "twice"), (true, "neither queued")];
    for (rule, (come_late, words)) in Rule::OF_CLIENTLESS_STOPS.into_iter().zip(cases) {
        let seed =
            killing_seed(rule, 2 * SEEDS, |seed| stop_each_node_without_workers(come_late, seed).contains(words));
        assert_eq!(stop_each_node_without_workers(come_late, seed), "", "{rule:?}, seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn stops_of_nodes_without_workers_repeat_no_job_and_late_workers_lose_none() {
    for seed in 0..6 {
        for come_late in [false, true] {
            assert_eq!(stop_each_node_without_workers(come_late, seed), "", "seed {seed}, {come_late}");
        }
    }
}

#[test]
fn a_transfer_of_leadership_and_a_drain_repeat_no_job() {
    let mut world = formed(3, 2);
    world.add_job_queue(Rng::new(2));
    for action in [AdminAction::Transfer { to: None }, AdminAction::Drain { node: "n2".to_owned() }] {
        let leader = world.leader().expect("one leads");
        let answer = world.request(leader, &AdminRequest { action, dry_run: false }, PATIENCE);
        assert!(matches!(answer, Some(Ok(_))), "{answer:?}");
        world.run(Duration::from_secs(3));
    }
    world.drain_job_queue();
    assert!(!world.is_broken() && world.counts["job delivered"] > 100, "{:?}", world.complaints());
    assert_eq!(world.counts["job delivered again"], 0);
}

/// A cluster whose limits allow long scripts.
fn with_long_scripts(memory_bytes: Option<u64>, seed: u64) -> World {
    let options = WorldOptions { memory_bytes, script_time: Duration::from_secs(15), ..WorldOptions::default() };
    let mut world = World::new(options, seed);
    assert!(world.run_until(PATIENCE, is_whole));
    world
}

/// Runs a healthy cluster with long scripts. Returns the complaints, and says if a job has come twice.
fn beside_long_scripts(seed: u64) -> String {
    let mut world = with_long_scripts(None, seed);
    world.add_job_queue(Rng::new(seed));
    world.add_long_scripts();
    world.run(Duration::from_secs(30));
    world.drain_job_queue();
    let count = |name| world.counts.get(name).copied().unwrap_or(0);
    assert!(world.is_broken() || count("job delivered") > 20 && count("try with confirmations") > 0, "seed {seed}");
    world.complaints().join("; ") + if count("job delivered again") > 0 { "a job has come twice" } else { "" }
}

/// Lets notes wait behind long scripts, and then be refused by full nodes. Returns the complaints.
fn fill_and_drain_beside_long_scripts(seed: u64) -> String {
    let mut world = with_long_scripts(Some(256 << 10), seed);
    world.add_job_queue(Rng::new(seed));
    world.fill_job_queue(Duration::from_secs(6));
    world.add_long_scripts();
    world.run(Duration::from_secs(5));
    world.drain_job_queue();
    world.complaints().join("; ")
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn no_job_comes_twice_beside_long_scripts() {
    for seed in 0..4 {
        assert_eq!(beside_long_scripts(seed), "", "seed {seed}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn no_job_is_lost_if_nodes_die_beside_long_scripts() {
    for seed in 0..4 {
        let mut world = with_long_scripts(None, seed);
        world.add_job_queue(Rng::new(seed));
        world.add_long_scripts();
        for slot in (0..3).map(Slot) {
            world.run(Duration::from_secs(3));
            world.kill(slot);
            world.start(slot);
            assert!(world.run_until(3 * PATIENCE, is_whole), "seed {seed}");
        }
        world.drain_job_queue();
        assert_eq!(world.complaints().join("; "), "", "seed {seed}");
    }
}

#[test]
fn each_rule_of_waiting_jobs_is_needed() {
    let [healthy, full]: [fn(u64) -> String; 2] = [beside_long_scripts, fill_and_drain_beside_long_scripts];
    let cases = [(healthy, "twice"), (healthy, "twice"), (full, "neither queued")];
    for (rule, (run, words)) in Rule::OF_WAITING_JOBS.into_iter().zip(cases) {
        let seed = killing_seed(rule, 4 * SEEDS, |seed| run(seed).contains(words));
        assert_eq!(run(seed), "", "{rule:?}, seed {seed}");
    }
}

#[test]
fn a_lapse_of_the_lease_does_not_restart_the_time_of_a_hold() {
    let (mut world, slot) = (formed(1, 1), Slot(0));
    let call = |line: &str| Call::from(line.split(' ').map(str::as_bytes).collect::<Words>());
    let ask = |world: &mut World, number, step| {
        let key = "q".parse().expect("a key");
        let run = Run { key, steps: vec![step], access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
        let request = Request::new(Operation::Run(Attempt::First, Arc::new(run)), 1500);
        match world.ask(slot, Request { once: Some(Idempotency::of_gateway(1, number)), ..request }) {
            Some(Ok(Response::Run(run))) => run.replies[0].clone(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask(&mut world, 0, Step::Call(call("RPUSH q job"))), Reply::Number(1));
    let ticket = Ticket { since: Ticket::NEW, id: TicketId { gateway: 1, number: 1 } };
    let client = BlockedClient { call: call("BRPOP q 0"), ticket, node: world.node(slot).expect("it runs").view().me };
    ask(&mut world, 1, Step::Blocking(Box::new(Blocking::Try { client, number: 0, holds: true })));
    let lengths: Vec<_> = (2..6)
        .map(|number| {
            world.pause(slot, Duration::from_millis(500));
            world.run(Duration::from_millis(3500));
            ask(&mut world, number, Step::Call(call("LLEN q")))
        })
        .collect();
    assert_eq!(lengths, [0, 0, 0, 1].map(Reply::Number));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn held_jobs_outlast_a_stop_of_all_nodes_and_a_rolling_restart() {
    for seed in 0..4 {
        let mut world = World::new(WorldOptions { keeps: true, ..WorldOptions::default() }, seed);
        assert!(world.run_until(PATIENCE, is_whole));
        world.add_job_queue(Rng::new(seed));
        world.run(Duration::from_millis(300));
        world.stop_all(Duration::from_millis(20 * seed));
        (0..3).for_each(|slot| world.start(Slot(slot)));
        for slot in (0..3).map(Slot) {
            assert!(world.run_until(PATIENCE, is_whole), "seed {seed}: {:?}", world.complaints());
            world.run(Duration::from_millis(100));
            world.signal(slot);
            assert!(world.run_until(PATIENCE, |world| world.node(slot).is_none()), "{:?}", world.complaints());
            world.start(slot);
        }
        assert!(world.run_until(PATIENCE, is_whole));
        world.drain_job_queue();
        assert!(!world.is_broken() && world.counts["job delivered"] > 30, "seed {seed}: {:?}", world.complaints());
    }
}
