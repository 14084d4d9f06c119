//! Collections on real nodes: beside strings, across a change of their nodes, and without a quorum.

use jumpgate::config::Replicas;
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{CollectionKind, Error, Operation, Precondition, PutMode};
use jumpgate_types::base::{Blob, Level};

use super::budget::eval;
use super::nodes::until;
use super::{Served, talk};

const WRONG_TYPE: &str = "!WRONGTYPE Operation against a key holding the wrong kind of value";

/// Gives `key` the members `m0` and so on, with `command` and the `word` before each.
async fn fill(client: &mut Resp, command: &str, key: &str, word: &str, count: usize) {
    let members: String = (0..count).map(|nth| format!("{word} m{nth}").replace('#', &format!(" {nth}"))).collect();
    assert_eq!(client.ask(&format!("{command} {key}{members}")).await, format!(":{count}"));
}

#[tokio::test]
async fn commands_on_strings_and_keys_know_collections() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    for mut client in [served.connect_standalone(1).await, served.connect_to(1).await] {
        fill(&mut client, "RPUSH", "{t}list", "", 300).await;
        let lines = [
            ("SADD {t}set a", ":1"),
            ("SET text 1", "OK"),
            ("GET {t}list", WRONG_TYPE),
            ("INCR {t}set", WRONG_TYPE),
            ("MGET {t}list text {t}set", "[nil, \"1\", nil]"),
            ("SCAN 0 TYPE list", "[\"0\", [\"{t}list\"]]"),
            ("SCAN 0 TYPE string", "[\"0\", [\"text\"]]"),
            ("OBJECT IDLETIME {t}list", ":0..=60"),
            ("COPY {t}list {t}copy", ":1"),
            ("RENAME {t}list {t}set", "OK"),
            ("LPOP {t}set", "\"m0\""),
            ("LINDEX {t}copy 0", "\"m0\""),
            ("SET {t}copy plain", "OK"),
            ("TYPE {t}copy", "string"),
            ("LLEN {t}set", ":299"),
        ];
        talk(&mut client, &lines).await;
    }
    assert!(served.connect().await.ask("COPY {t}set elsewhere").await.starts_with("!CROSSSLOT "));
}

#[tokio::test]
async fn no_put_stores_a_head() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let put = Operation::Put {
        key: "forged".parse().expect("a key"),
        value: Blob::default(),
        content_type: Some(CollectionKind::List.content_type()),
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    assert!(matches!(served.ask(put).await, Err(Error::BadRequest(_))));
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn large_collections_outlive_all_nodes_that_had_them() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut client = served.connect_standalone(0).await;
    for (command, key, word) in [("RPUSH", "list", ""), ("HSET", "hash", "#"), ("ZADD", "ranks", "#")] {
        fill(&mut client, command, key, word, 3000).await;
    }
    for node in 0..3 {
        served.stop_node(node).await;
        served.start_node(node);
        served.until_ready().await;
    }
    let lines = [("LINDEX list 2345", "\"m2345\""), ("HGET hash 17", "\"m17\""), ("ZRANK ranks m2999", ":2999")];
    talk(&mut served.connect_standalone(2).await, &lines).await;
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn without_a_quorum_a_surviving_copy_answers_short_reads() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.cluster.replicas = Replicas::Number(3)).await;
    let mut client = served.connect().await;
    fill(&mut client, "RPUSH", "jobs", "", 500).await;
    assert_eq!(client.ask("LPOP jobs").await, "\"m0\"");
    served.stop_node(1).await;
    served.stop_node(2).await;
    until(async || served.connect_standalone(0).await.ask("PING").await.starts_with("!LOADING ")).await;
    until(async || client.ask("LRANGE jobs 0 1").await == "[\"m1\", \"m2\"]").await;
    assert!(client.ask("LPOP jobs").await.starts_with("!CLUSTERDOWN "));
    assert!(served.connect_standalone(0).await.ask("LLEN jobs").await.starts_with("!LOADING "));
}

#[tokio::test]
async fn a_full_node_lets_a_script_take_a_job_and_refuses_one_that_adds() {
    let served = Served::cluster(1, Level::NEWEST, |config| config.limits.memory_bytes = 2 << 20).await;
    let mut client = served.connect_standalone(0).await;
    for size in [10_000, 100] {
        while !client.ask(&format!("RPUSH jobs {}", "j".repeat(size))).await.starts_with("!OOM ") {}
    }
    let takes = "return redis.call('ZADD', 'reserved', 0, redis.call('LPOP', 'jobs') .. string.rep('x', 500))";
    assert_eq!(eval(&mut client, takes, &[]).await, ":1");
    assert!(
        eval(&mut client, "return redis.call('RPUSH', 'jobs', string.rep('j', 500))", &[]).await.starts_with("!OOM ")
    );
}
