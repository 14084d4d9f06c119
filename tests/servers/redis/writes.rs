//! Writes keep their word: at a node that has just started, without a quorum, and when they keep an expiry.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use jumpgate::config::Replicas;
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{Consistency, Operation, Response};
use jumpgate_types::base::Level;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::nodes::{at_levels_from, until};
use super::{Served, at_each_level, talk};

/// The answer to the last of these commands, which are sent one by one.
async fn last_answer(client: &mut Resp, commands: &[&str]) -> String {
    let mut answer = String::new();
    for command in commands {
        answer = client.ask(command).await;
    }
    answer
}

/// The whole answer of the first node to an HTTP request without a body.
async fn http(served: &Served, target: &str, headers: &str) -> impl Future<Output = String> + use<> {
    let mut stream = TcpStream::connect(served.config.nodes[0].gateway.to_string()).await.expect("it listens");
    let request = format!("{target} HTTP/1.1\r\nHost: localhost\r\n{headers}Connection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("it reads");
    async move {
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("it answers");
        answer
    }
}

#[tokio::test]
async fn a_node_that_knows_no_cluster_yet_says_that_it_is_loading() {
    let mut served = Served::unstarted(3, Level::SECOND, |config| config.limits.value_bytes = 1024);
    served.start_node(0);
    let mut client = served.connect().await;
    for commands in [
        &["EVAL return(1) 2 {t}a {t}b"][..],
        &["RENAME {t}a {t}b"],
        &["WATCH {t}a {t}b"],
        &["MULTI", "SET {t}a 1", "SET {t}b 1", "EXEC"],
    ] {
        let answer = last_answer(&mut client, commands).await;
        assert!(answer.starts_with("!CLUSTERDOWN ") && answer.contains("loading"), "{commands:?}: {answer}");
    }
    let info = client.ask("INFO").await;
    assert!(info.contains("loading:1") && !info.contains("cluster_enabled") && !info.contains("redis_mode"), "{info}");
    assert!(client.ask("HELLO 2").await.starts_with("!LOADING "));

    // Each value fits, but at this level not both in one step. So only a transaction that is torn writes anything.
    let set = |key: &str| format!("SET {key} {}", "v".repeat(1000));
    assert_eq!(last_answer(&mut client, &["MULTI", &set("{t}a"), &set("{t}b")]).await, "QUEUED");
    let put = http(&served, "PUT /v1/kv/page?timeout=60s", "Content-Language: de\r\nContent-Length: 0\r\n").await;
    assert!(served.connect().await.ask("INFO").await.contains("loading:1"));
    (1..3).for_each(|node| served.start_node(node));
    served.until_ready().await;
    assert!(client.ask("EXEC").await.starts_with("!ERR "));
    talk(&mut client, &[("EXISTS {t}a {t}b", ":0"), ("EVAL return(1) 2 {t}a {t}b", ":1")]).await;
    let info = client.ask("INFO").await;
    assert!(info.contains("loading:0") && info.contains("cluster_enabled:1"), "{info}");
    assert!(client.ask("HELLO 2").await.contains("\"mode\", \"cluster\""));
    let (put, read) = (put.await, http(&served, "GET /v1/kv/page", "").await.await);
    let is_refused = put.starts_with("HTTP/1.1 503") && read.starts_with("HTTP/1.1 404");
    assert!(is_refused || read.contains("content-language: de"), "a header was dropped: {put}{read}");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn without_a_quorum_no_write_is_answered_from_the_old_copy() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.cluster.replicas = Replicas::Number(3)).await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("SET {t}here 1").await, "OK");
    assert!(client.ask("CLUSTER INFO").await.contains("cluster_state:ok"));
    served.stop_node(1).await;
    served.stop_node(2).await;
    let read = || Operation::Get { key: "gone".parse().expect("a key"), consistency: Consistency::Linearizable };
    until(async || served.ask(read()).await == Ok(Response::NotFoundDegraded)).await;

    let served = &served;
    let writes = [
        &["GETDEL gone"][..],
        &["PERSIST {t}here"],
        &["SET {t}here 2 IFEQ 7"],
        &["SET {t}here 2 NX GET"],
        &["DELIFEQ {t}here 7"],
        &["EXPIRE gone 5 NX"],
        &["GETEX {t}here PERSIST"],
        &["COPY gone other"],
        &["RENAME {t}gone {t}other"],
        &["MSETNX {t}here 2"],
        &["MULTI", "DEL gone", "PING", "EXEC"],
        &["WATCH gone", "MULTI", "DEL gone", "EXEC"],
        &["EVAL return(redis.call('del',KEYS[1])) 1 gone"],
        &["FLUSHALL"],
    ];
    let answers = join_all(writes.map(async |commands| last_answer(&mut served.connect().await, commands).await)).await;
    let wrong: Vec<_> = writes.iter().zip(answers).filter(|(_, answer)| !answer.starts_with("!CLUSTERDOWN ")).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
    client.send_raw(b"DEL gone\r\nDEL gone\r\n").await;
    for answer in [client.answer().await, client.answer().await] {
        assert!(answer.starts_with("!CLUSTERDOWN "), "in a pipeline: {answer}");
    }
    let deleted = http(served, "DELETE /v1/kv?prefix=gone", "").await.await;
    assert!(deleted.starts_with("HTTP/1.1 503"), "{deleted}");

    let reads = [
        ("GET {t}here", "\"1\""),
        ("GETBIT {t}here 2", ":1"),
        ("MGET gone {t}here", "[nil, \"1\"]"),
        ("EVAL_RO return(redis.call('get',KEYS[1])) 1 {t}here", "\"1\""),
    ];
    talk(&mut client, &reads).await;
    let answer = client.ask("EVAL_RO return{redis.pcall('getbit',KEYS[1],0)} 1 {t}here").await;
    assert!(answer.starts_with("!CLUSTERDOWN "), "{answer}");
    assert!(client.ask("CLUSTER INFO").await.contains("cluster_state:fail"));
    assert!(client.ask("CLUSTER SLOTS").await.starts_with("[["), "with half of the nodes down, a new client can read");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_setting_refuses_old_values_and_the_old_map_too() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| {
        (config.cluster.replicas, config.gateway.reads_without_quorum) = (Replicas::Number(3), false);
    })
    .await;
    let mut client = served.connect().await;
    talk(&mut client, &[("SET a 1", "OK"), ("GET a", "\"1\"")]).await;
    served.stop_node(1).await;
    served.stop_node(2).await;
    until(async || served.core(0).is_degraded()).await;
    for commands in [&["GET a"][..], &["SCAN 0"], &["MULTI", "GET a", "EXEC"], &["CLUSTER SLOTS"], &["CLUSTER NODES"]] {
        let answer = last_answer(&mut client, commands).await;
        assert!(answer.starts_with("!CLUSTERDOWN "), "{commands:?}: {answer}");
    }
}

/// Commands that change the value of `{t}a` and keep its expiry. Each leaves a number there.
const KEEPING: [&[&str]; 7] = [
    &["SET {t}a 1 KEEPTTL", "APPEND {t}a 0"],
    &["INCRBYFLOAT {t}a 0.5", "INCRBYFLOAT {t}a 0.5"],
    &["SETRANGE {t}a 0 7"],
    &["EVAL return(redis.call('incr',KEYS[1])) 1 {t}a"],
    &["MULTI", "INCR {t}a", "INCR {t}b", "EXEC"],
    &["RENAME {t}a {t}b", "RENAME {t}b {t}a"],
    &["MULTI", "RENAME {t}a {t}b", "INCR {t}b", "COPY {t}b {t}c REPLACE", "SET {t}a 1", "RENAME {t}c {t}a", "EXEC"],
];

/// The earliest and the latest moment at which `{t}a` may end. They hold however slow the machine is.
async fn end(client: &mut Resp) -> (Instant, Instant) {
    let mut bounds = Vec::new();
    for _ in 0..10 {
        let (sent, answer) = (Instant::now(), client.ask("PTTL {t}a").await);
        let left = Duration::from_millis(answer[1..].parse().unwrap_or_else(|_| panic!("it has no end: {answer}")));
        bounds.push((sent + left - Duration::from_millis(1), Instant::now() + left));
    }
    bounds.into_iter().reduce(|one, other| (one.0.max(other.0), one.1.min(other.1))).expect("ten of them")
}

#[tokio::test]
async fn a_change_that_keeps_the_expiry_keeps_it_exactly() {
    // With one node, no other copy with its own clock takes over.
    let served = Served::new().await;
    let mut client = served.connect().await;
    for commands in KEEPING {
        assert_eq!(client.ask("SET {t}a 1 EX 1000").await, "OK");
        let before = end(&mut client).await;
        for _ in 0..50 {
            let answer = last_answer(&mut client, commands).await;
            assert!(!answer.contains('!'), "{commands:?}: {answer}");
        }
        let after = end(&mut client).await;
        let moved = after.0.saturating_duration_since(before.1).max(before.0.saturating_duration_since(after.1));
        assert_eq!(moved, Duration::ZERO, "{commands:?}");
    }
}

#[test]
fn a_busy_key_ends() {
    at_each_level(async |served| {
        let mut client = served.connect().await;
        // The others need hash slots.
        for commands in if served.level == Level::FIRST { &KEEPING[..3] } else { &KEEPING } {
            assert_eq!(client.ask("SET {t}a 1 EX 1000").await, "OK");
            let answer = last_answer(&mut client, commands).await;
            assert!(!answer.contains('!'), "{commands:?}: {answer}");
            // Otherwise it would pass its late end on, if the key ends before the first command.
            client.ask("DEL {t}b").await;
            talk(&mut client, &[("TTL {t}a", ":900..=1000"), ("PEXPIRE {t}a 50", ":1")]).await;
            let begun = Instant::now();
            // Once it has ended, it is missing or is created without an end.
            while !client.ask("PTTL {t}a").await.starts_with(":-") {
                assert!(begun.elapsed() < Duration::from_secs(30), "{commands:?}");
                last_answer(&mut client, commands).await;
            }
        }
    });
}

#[test]
fn transactions_that_meet_each_other_are_repeated() {
    at_levels_from(Level::SECOND, async |served| {
        let transfers = async |node| {
            let (mut client, mut done, mut unknown) = (served.connect_to(node).await, 0, 0);
            while done < 20 {
                let answer = last_answer(&mut client, &["MULTI", "DECR {t}a", "INCR {t}b", "EXEC"]).await;
                // On a busy machine the deadline may pass between two attempts, or during one.
                assert!(
                    ["[:-", "!UNAVAILABLE ", "!CLUSTERDOWN ", "!UNKNOWN "].iter().any(|it| answer.starts_with(it)),
                    "{answer}"
                );
                done += usize::from(answer.starts_with('['));
                unknown += usize::from(answer.starts_with("!UNKNOWN "));
            }
            unknown
        };
        assert_eq!(served.connect().await.ask("SET {t}a 0 EX 1000").await, "OK");
        let unknown: usize = join_all((0..3).map(transfers)).await.into_iter().sum();
        let mut client = served.connect().await;
        let both = last_answer(&mut client, &["MULTI", "GET {t}a", "GET {t}b", "EXEC"]).await;
        assert!((60..=60 + unknown).any(|moved| both == format!("[\"-{moved}\", \"{moved}\"]")), "{both}");
        talk(&mut client, &[("TTL {t}a", ":900..=1001")]).await;
    });
}
