//! What nodes and commands say when nodes or data are missing.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

use jumpgate_testing::processes::{Cluster, program, until, until_within};

use crate::start::leader_lines;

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
    until("the log names them", || {
        logged(&cluster, 0, &format!("the databases {lost}: no running node has a copy")).pop()
    });
}

/// The lines of a node's log that have these `words`.
fn logged(cluster: &Cluster, node: usize, words: &str) -> Vec<String> {
    cluster.process(node).log().lines().filter(|line| line.contains(words)).map(str::to_owned).collect()
}

#[test]
fn each_survivor_logs_the_loss_of_the_majority_and_its_return() {
    let cluster = Cluster::start(5);
    (2..5).for_each(|node| cluster.process(node).signal("STOP"));
    for node in 0..2 {
        let line = until("the loss is logged", || logged(&cluster, node, "missing: n3, n4, n5;").pop());
        assert!(line.contains("WARN") && line.contains("2 of 5 voters can vote"), "{line}");
        assert!(line.contains("bring them back") && line.contains("jumpgate unsafe-recover"), "{line}");
    }
    (2..5).for_each(|node| cluster.process(node).signal("CONT"));
    for node in 0..2 {
        until("the return is logged", || logged(&cluster, node, "in touch with a majority again").pop());
    }
}

#[test]
fn a_node_that_is_not_let_in_refuses_requests_before_their_deadline() {
    let mut cluster = Cluster::start(3);
    let survivors_key = (0..).map(|nth| format!("key{nth}")).find(|key| {
        let location = cluster.http(0).ask(&format!("GET /v1/locate/{key}"), b"").expect("an answer").json();
        location["primary"] == "n1"
    });
    let key = survivors_key.expect("n1 leads some partition");
    cluster.put(0, &key, b"value");
    cluster.kill(&[1, 2]);
    (1..3).for_each(|node| cluster.spawn(node));
    for request in [&format!("GET /v1/kv/{key}"), &format!("DELETE /v1/kv/{key}"), "GET /v1/kv"] {
        let answer = until("it listens", || cluster.http(1).ask(request, b"").ok());
        let problem = answer.json().to_string();
        assert!(answer.status == 503 && problem.contains("no leader has let this node in"), "{request}: {problem}");
    }
    // The gateway would repeat the requests of a file for the whole minute, which is longer than a test's client waits.
    let answer = cluster.http(1).ask("GET /v1/files/report?timeout=60s", b"").expect("an answer");
    assert_eq!(answer.status, 503);
    let urls = [1, 2, 0].map(|node| format!("http://127.0.0.1:{}", cluster.port(node))).join(",");
    let output = program(&["get", &key]).env("JUMPGATE_URL", urls).output().expect("it starts");
    assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), "value");
}

#[test]
fn a_planned_stop_is_no_failure_in_the_log_and_a_restarted_node_logs_no_history() {
    let mut cluster = Cluster::start(3);
    cluster.stop(2);
    cluster.spawn(2);
    cluster.wait_until_whole();
    assert_eq!(logged(&cluster, 0, "n3 was told to stop, and other nodes have its partitions").len(), 1);
    cluster.stop(0);
    cluster.spawn(0);
    cluster.wait_until_whole();
    for history in ["new and empty", "n3 was told to stop", "n3 is down", "n3 is up"] {
        assert_eq!(logged(&cluster, 0, history), [""; 0]);
    }
}

#[test]
fn the_line_about_a_new_leader_does_not_count_the_dead_one() {
    let mut cluster = Cluster::start(3);
    let dead = cluster.leader();
    let term = cluster.status(dead).term;
    cluster.kill(&[dead]);
    for node in cluster.running() {
        let is_later = |line: &&str| leader_lines(line).iter().any(|(of_line, _)| *of_line > term);
        let line =
            until("it names the leader", || cluster.process(node).output().lines().find(is_later).map(str::to_owned));
        assert!(!line.ends_with("3 of 3 nodes)"), "{line}");
    }
}

#[test]
fn commands_cause_no_warning_in_a_healthy_cluster() {
    let cluster = Cluster::start(4);
    cluster.put(0, "key", b"value");
    for command in ["status", "top", "reload", "node remove n4 --wait --yes"] {
        let output = said(&cluster, &Vec::from_iter(command.split(' ')));
        assert!(!output.contains("error"), "{command}: {output}");
    }
    until("n4 has left", || logged(&cluster, 3, "this node has left the cluster").pop());
    // The leader would take a process that names no release for one of 0.1.0.
    let output = said(&cluster, &["node", "add", "n4", "--wait", "--yes"]);
    assert!(!output.contains("error"), "{output}");
    // A busy machine can cause other warnings, which are true.
    for words in ["route=\"other\"", "too old", "was removed", "starting over", "can't serve"] {
        let warnings = (0..4).flat_map(|node| logged(&cluster, node, words)).filter(|line| line.contains("WARN"));
        assert_eq!(Vec::from_iter(warnings), [""; 0]);
    }
}

#[test]
fn recover_takes_an_election_for_no_loss_of_the_majority() {
    /// So often `recover` reads the status before it asks the other nodes.
    const READS_IN_ELECTION: usize = 3;
    let cluster = Cluster::start(3);
    let status = || cluster.http(0).ask("GET /v1/cluster", b"").expect("it answers").json();
    (1..3).for_each(|node| cluster.process(node).signal("STOP"));
    let without_leader = until("n1 has no quorum", || Some(status()).filter(|it| it["quorum"] == false));
    (1..3).for_each(|node| cluster.process(node).signal("CONT"));
    cluster.wait_until_whole();

    // A real election ends too soon to be met at will, so a proxy repeats what n1 said during this one.
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a free port");
    proxy.set_nonblocking(true).expect("a socket");
    let url = format!("http://{}", proxy.local_addr().expect("it is bound"));
    let mut command = program(&["recover", "--yes", "--url", &url]);
    let mut recover = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut reads = 0;
    until("recover has ended", || {
        if let Ok((mut connection, _)) = proxy.accept() {
            connection.set_nonblocking(false).expect("a socket");
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            assert!(head[0].starts_with("GET /v1/cluster"), "it has asked for an operation: {head:?}");
            reads += 1;
            let body = if reads <= READS_IN_ELECTION { without_leader.to_string() } else { status().to_string() };
            let answer =
                format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            connection.write_all(answer.as_bytes()).expect("it waits for the answer");
        }
        recover.try_wait().expect("it is a child")
    });
    let ran = recover.wait_with_output().expect("it has ended");
    let said = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.success() && said.contains("nothing to do"), "{said}");
}
