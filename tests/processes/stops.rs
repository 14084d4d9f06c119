//! Nodes that are told to stop while they have the last copy of some data.

use std::time::Duration;

use jumpgate_testing::processes::{Cluster, Contents, contents, until};

/// Longer than a stop may take if no copy has to be saved.
const PATIENCE: Duration = Duration::from_secs(7);

/// Three nodes with two copies of each value. The first node has ended, and no other replaces it. So its data has only
/// one copy left.
fn with_last_copies() -> (Cluster, Contents) {
    let mut cluster = Cluster::start_with(3, |config| {
        config.cluster.min_copies = 1;
        config.cluster.replace_after = Duration::from_secs(3600);
    });
    let stored = contents("last/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    assert!(cluster.stop(0).success());
    cluster.process(1).signal("TERM");
    until("n2 logs its last copies", || cluster.process(1).log().contains("n2 keeps running").then_some(()));
    (cluster, stored)
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn stopping_node_runs_until_others_have_its_last_copies() {
    let (mut cluster, stored) = with_last_copies();
    std::thread::sleep(PATIENCE);
    assert_eq!(cluster.http(1).ask("GET /readyz", b"").expect("it continues").status, 503);
    cluster.spawn(0);
    assert!(cluster.wait(1).success());
    cluster.spawn(1);
    cluster.wait_until_whole();
    cluster.expect(&[2], &stored);
    for node in 0..3 {
        let is_filled = || cluster.http(node).ask("GET /readyz/copies", b"").ok().filter(|answer| answer.status == 200);
        until("each node says that it has its copies", is_filled);
    }
    let logs = cluster.texts("err").concat();
    assert!(!logs.contains("a second process"), "a node that had ended was taken for alive beside its next life");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn told_twice_a_node_ends_at_once_and_says_what_is_lost() {
    let (mut cluster, _) = with_last_copies();
    assert!(cluster.stop(1).success());
    let logs = cluster.texts("err").concat();
    assert!(logs.contains("n2 got a second signal and ends at once: it loses the last copies of "), "{logs}");
    // The last node can give its copies to no other.
    assert!(cluster.stop(2).success());
}

#[test]
fn nodes_that_are_told_to_stop_together_don_t_wait_for_each_other() {
    let mut cluster = Cluster::start(3);
    cluster.put_all(&[0, 1, 2], &contents("all/", 100));
    (0..3).for_each(|node| cluster.process(node).signal("TERM"));
    assert!((0..3).all(|node| cluster.wait(node).success()));
}
