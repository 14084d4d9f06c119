//! `[redis] patience`: commands wait while a majority is paused, and are executed once.

use std::net::Ipv4Addr;
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_testing::processes::{Cluster, add_redis, add_redis_standalone};
use jumpgate_testing::resp::Resp;

async fn connect(cluster: &Cluster, node: usize) -> Resp {
    Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(node)).into()).await
}

fn patient(seconds: u64) -> Cluster {
    Cluster::start_with(3, |config| {
        add_redis_standalone(config);
        config.gateway.patience.all = Some(Duration::from_secs(seconds));
    })
}

fn signal_majority(cluster: &Cluster, signal: &str) {
    (1..3).for_each(|node| cluster.process(node).signal(signal));
}

async fn until_cut_off(cluster: &Cluster) {
    while !connect(cluster, 0).await.ask("PING").await.starts_with("!LOADING ") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn commands_outlast_an_outage_unless_their_client_leaves() {
    let cluster = patient(60);
    let mut client = connect(&cluster, 0).await;
    assert_eq!(client.ask("RPUSH jobs one two").await, ":2");
    assert_eq!(client.ask("EVAL return(redis.call('incr',KEYS[1])) 1 known").await, ":1");
    let digest = connect(&cluster, 1).await.ask("SCRIPT LOAD return(7)").await;
    let by_digest = format!("EVALSHA {} 0", digest.trim_matches('"'));
    // The first is sent while the node still counts on the others, so its outcome is unknown at first.
    let lines = [
        ("INCR early", ":1"),
        ("SET plain 1", "OK"),
        ("STRLEN missing", ":0"),
        ("EVAL return(redis.call('incr',KEYS[1])) 1 scripted", ":1"),
        ("BLPOP jobs 0", "[\"jobs\", \"one\"]"),
        ("BLMOVE jobs taken RIGHT LEFT 0", "\"two\""),
        (&by_digest, ":7"),
        ("PING", "PONG"),
        ("SUBSCRIBE news", "[\"subscribe\", \"news\", :1]"),
    ];
    let mut clients = join_all(lines.iter().map(|_| connect(&cluster, 0))).await;
    signal_majority(&cluster, "STOP");
    clients[0].send(lines[0].0).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    for (client, (line, _)) in clients.iter_mut().zip(lines).skip(1) {
        client.send(line).await;
    }
    connect(&cluster, 0).await.send("INCR abandoned").await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    signal_majority(&cluster, "CONT");
    for (client, (line, answer)) in clients.iter_mut().zip(lines) {
        let given = client.answer().await;
        // A script that its node has never seen end isn't repeated if a failover follows the outage.
        assert!(given == answer || line == by_digest && given.contains("during a new script"), "{line}: {given}");
    }
    assert_eq!(client.ask("MGET early scripted abandoned").await, "[\"1\", \"1\", nil]");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_write_outlasts_a_pause_of_its_node_that_is_shorter_than_the_patience() {
    for (seconds, pause, answer) in [(60, 2, ":1"), (2, 3, "!LOADING ")] {
        let cluster = Cluster::start_with(1, |config| {
            add_redis_standalone(config);
            config.gateway.patience.all = Some(Duration::from_secs(seconds));
        });
        let mut client = connect(&cluster, 0).await;
        cluster.process(0).signal("STOP");
        client.send("INCR n").await;
        tokio::time::sleep(Duration::from_secs(pause)).await;
        cluster.process(0).signal("CONT");
        let given = client.answer().await;
        assert!(given.starts_with(answer), "{given}");
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn expired_patience_disconnects_clients_without_writes() {
    let cluster = patient(3);
    let mut writer = connect(&cluster, 0).await;
    // Its end is missing, so the pipeline goes on.
    writer.send_raw(b"INCR n\r\nGET").await;
    assert_eq!(writer.answer().await, ":1");
    signal_majority(&cluster, "STOP");
    until_cut_off(&cluster).await;
    let answers = join_all(["INCR n", "BLPOP jobs 0"].map(async |line| {
        let mut client = connect(&cluster, 0).await;
        (client.ask(line).await.starts_with("!LOADING "), client.answer().await)
    }));
    let (mut worker, mut waits) = (connect(&cluster, 0).await, 0);
    while !worker.ask("BRPOP jobs 0.5").await.starts_with("!LOADING ") {
        waits += 1;
        assert!(waits < 10, "short waits use up the patience together");
    }
    writer.send_raw(b" n\r\n").await;
    assert_eq!(answers.await, [(); 2].map(|()| (true, "closed".to_owned())));
    assert!(writer.answer().await.starts_with("!UNAVAILABLE "));
    signal_majority(&cluster, "CONT");
}

#[tokio::test]
async fn a_cluster_client_hears_clusterdown_whatever_it_has_written_before_and_its_pipeline_stays_undone() {
    let cluster = Cluster::start_with(3, |config| {
        add_redis(config);
        add_redis_standalone(config);
    });
    let at_cluster_port = || Resp::connect((Ipv4Addr::LOCALHOST, cluster.redis_port(0)).into());
    let (mut client, long_write) = (at_cluster_port().await, format!("SET long {}", "v".repeat(2000)));
    assert_eq!(client.ask(&long_write).await, "OK");
    signal_majority(&cluster, "STOP");
    let mut answers = Vec::new();
    while answers.last().is_none_or(|last: &String| !last.starts_with("!CLUSTERDOWN ")) {
        assert!(answers.len() < 20, "{answers:?}");
        answers.push(client.ask(&long_write).await);
    }
    until_cut_off(&cluster).await;
    let mut piper = at_cluster_port().await;
    piper.send_raw(b"INCR n\r\nINCR n\r\nGET").await;
    assert!(piper.answer().await.starts_with("!CLUSTERDOWN "));
    signal_majority(&cluster, "CONT");
    while client.ask("SET healed 1").await != "OK" {}
    piper.send_raw(b" n\r\nINCR n\r\n").await;
    for answer in ["!CLUSTERDOWN ", "nil", "!CLUSTERDOWN "] {
        assert!(piper.answer().await.starts_with(answer));
    }
    assert_eq!(client.ask("GET n").await, "nil");
}
