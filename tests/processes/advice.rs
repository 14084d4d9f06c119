//! What nodes and commands say when nodes or data are missing.

use std::time::Duration;

use jumpgate_testing::processes::{Cluster, program, until, until_within};

/// All that a command prints about the first node.
fn said(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = program(arguments);
    let output = command.env("JUMPGATE_URL", format!("http://127.0.0.1:{}", cluster.port(0))).output();
    let output = output.expect("it starts");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_founder_names_the_missing_node_at_once_and_the_way_without_it_later() {
    let mut cluster = Cluster::prepare(3, |_| {});
    (0..2).for_each(|node| cluster.spawn(node));
    let first =
        until("it names the node", || Some(said(&cluster, &["health"])).filter(|it| it.contains("for n3 to start")));
    assert!(!first.contains("--force"), "{first}");
    let cure = "jumpgate init --force --without n3";
    until_within(Duration::from_secs(300), "its log names the cure", || {
        cluster.process(0).log().contains(cure).then_some(())
    });
    assert!(said(&cluster, &["health"]).contains(cure));
    said(&cluster, &["init", "--force", "--without", "n3", "--yes"]);
    until("it is ready", || (said(&cluster, &["health"]) == "ready\n").then_some(()));
}

#[test]
fn lost_databases_and_the_cure_are_named_before_and_after_a_recovery() {
    let mut cluster = Cluster::start(3);
    let is_lost = |db: &u8| {
        let location = cluster.http(0).ask(&format!("GET /v1/db/{db}/locate/a"), b"").expect("an answer").json();
        location["in_sync"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node != "n1"))
    };
    let lost = (0..16).filter(is_lost).map(|db| db.to_string()).collect::<Vec<_>>().join(", ");
    cluster.kill(&[1, 2]);
    (1..3).for_each(|node| cluster.spawn(node));
    let says = |finding: &str, cure: &str| {
        let finding = format!("{finding}: part of the main key space, and all of the databases {lost}\n");
        until(&finding, || Some(said(&cluster, &["status"])).filter(|it| it.contains(&finding) && it.contains(cure)));
    };
    says("have no complete copy on a survivor", "jumpgate unsafe-recover");
    // A voter counts as a survivor for a second after it was last heard.
    let plan = until("the killed voters are forgotten", || {
        Some(said(&cluster, &["unsafe-recover", "--yes"])).filter(|it| !it.contains("a majority is alive"))
    });
    assert!(plan.contains(&format!("these databases are LOST, with all their keys: {lost}\n")), "{plan}");
    says("are lost", "jumpgate accept-loss");
}
