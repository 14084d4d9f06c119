//! Transfers, counters and locks by Redis clients while faults overlap: short runs of `faults transactions`.

use std::time::Duration;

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
fn transfers_in_a_database_are_executed_once_and_a_scan_misses_no_key() {
    transfer_under_faults(Some(3), 2000, 2);
}
