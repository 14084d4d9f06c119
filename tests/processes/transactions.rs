//! Transfers, counters and locks by Redis clients while faults overlap: short runs of `faults transactions`.

use std::time::Duration;

use jumpgate_testing::bank::redis::{Failure, Redis, Reply};
use jumpgate_testing::bank::{Bank, Clients, Method, TAGS, Transfer};
use jumpgate_testing::overlap::Drill;
use jumpgate_testing::processes::{Cluster, add_redis, add_redis_standalone, until};
use jumpgate_types::base::Rng;

/// Acknowledged writes before and after each fault.
const WRITES: u64 = 200;
const CLIENT_PAUSE_MAX: Duration = Duration::from_millis(30);

fn transfer_under_faults(database: Option<u8>, other_keys: usize, seed: u64) {
    let cluster = Cluster::prepare(3, |config| {
        config.cluster.partitions = 64;
        add_redis(config);
        add_redis_standalone(config);
    });
    let (bank, mut drill, mut rng) = (Bank::new(&cluster, database), Drill::start(cluster, seed), Rng::new(seed));
    let clients = Clients::start(&bank, other_keys, CLIENT_PAUSE_MAX, &mut rng);
    bank.wait_for_writes(WRITES);
    drill.kill_primary(&bank, TAGS[0], |other| {
        let transfer = [(Method::EvalSha, Transfer { from: 0, to: 1, amount: 1 })];
        until("the loaded script runs", || bank.transfer(&mut bank.client(other), TAGS[0], &transfer).ok());
    });
    drill.cluster.wait_until_whole();
    let faults = drill.overlap(&mut rng);
    drill.cluster.wait_until_whole();
    bank.wait_for_writes(WRITES);
    drop(clients);
    bank.reconcile(&mut bank.client(0));
    assert_eq!((bank.breaches(), bank.other_errors()), Default::default(), "{faults}");
}

#[test]
fn transfers_within_a_tag_are_executed_once() {
    transfer_under_faults(None, 0, 1);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn transfers_in_a_database_are_executed_once_and_a_scan_misses_no_key() {
    transfer_under_faults(Some(3), 2000, 2);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_can_t_look_a_loaded_script_up_doesn_t_deny_it() {
    let cluster = Cluster::start_with(3, add_redis_standalone);
    let [mut first, mut second, mut third] =
        [0, 1, 2].map(|node| Redis::new(cluster.redis_standalone_port(node), None));
    let digest = until("another node knows the script", || {
        let Ok(Reply::Text(digest)) = first.ask(&["SCRIPT", "LOAD", "return 7"]) else { return None };
        second.ask(&["EVALSHA", &digest, "0"]).ok().map(|_| digest)
    });
    let call = ["EVALSHA", &digest, "0"];
    (0..2).for_each(|node| cluster.process(node).signal("STOP"));
    until("the third node has no quorum", || (third.ask(&["PING"]) == Err(Failure::Loading)).then_some(()));
    let answer = until("it answers", || Some(third.ask(&call)).filter(|answer| *answer != Err(Failure::NoAnswer)));
    assert_eq!(answer, Err(Failure::Loading));
    (0..2).for_each(|node| cluster.process(node).signal("CONT"));
    let answer = until("the script runs", || third.transaction(&[&call]).ok());
    assert_eq!(answer, Reply::List(vec![Reply::text("7")]));
}
