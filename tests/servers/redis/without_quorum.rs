//! Reads of databases while two of four nodes are down: `[redis] standalone_reads_without_quorum`.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate::config::Config;
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::until;
use super::{Served, talk};

/// So many that each survivor has copies of some, and must ask for others.
const DATABASES: u8 = 16;
const WRITES: [(&str, &str); 6] = [
    ("SET text value EX 900", "OK"),
    ("HSET hash field 1", ":1"),
    ("RPUSH list a b", ":2"),
    ("SADD set a", ":1"),
    ("ZADD zset 1 a 2 b", ":2"),
    ("XADD stream 1-1 field value", "\"1-1\""),
];
const READS: [&str; 18] = [
    "PING",
    "GET text",
    "GET missing",
    "MGET text missing",
    "EXISTS text hash missing",
    "TYPE zset",
    "STRLEN text",
    "HGETALL hash",
    "HSCAN hash 0",
    "LRANGE list 0 -1",
    "SMEMBERS set",
    "ZRANGE zset 0 -1 WITHSCORES",
    "XRANGE stream - +",
    "XREAD STREAMS stream 0",
    "DBSIZE",
    "KEYS *",
    "KEYS s*",
    "SCAN 0 TYPE list",
];

/// Fills every database, and ends half of the nodes. Also returns what [`READS`] were answered before.
async fn halved(change: impl FnOnce(&mut Config)) -> (Served, Vec<String>) {
    let mut served = Served::cluster(4, Level::NEWEST, change).await;
    let mut client = served.connect_standalone(0).await;
    for database in 0..DATABASES {
        talk(&mut client, &[(&format!("SELECT {database}"), "OK")]).await;
        talk(&mut client, &WRITES).await;
    }
    let mut answers = Vec::new();
    for read in READS {
        answers.push(client.ask(read).await);
    }
    served.stop_node(2).await;
    served.stop_node(3).await;
    until(async || served.cores().all(|core| core.is_degraded())).await;
    (served, answers)
}

/// The keys of a whole `SCAN` in several pages.
async fn scanned(client: &mut Resp) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for _ in WRITES {
        let page = client.ask(&format!("SCAN {cursor} COUNT 2")).await;
        let mut texts = page.split('"').skip(1).step_by(2).map(str::to_owned);
        cursor = texts.next().unwrap_or_else(|| panic!("{page}"));
        keys.extend(texts);
        if cursor == "0" {
            return keys;
        }
    }
    panic!("the listing doesn't end: {keys:?}");
}

#[tokio::test]
async fn each_survivor_answers_reads_of_every_database() {
    let (served, answers) = halved(|config| {
        config.gateway.standalone_reads_without_quorum = true;
        // If reads waited for this, the test would take days.
        config.gateway.patience.all = Some(Duration::from_secs(60));
    })
    .await;
    for node in 0..2 {
        let mut client = served.connect_standalone(node).await;
        assert!(client.ask("HELLO 2 SETNAME reader").await.contains("standalone"));
        assert!(client.ask("INFO persistence").await.contains("loading:0"));
        for database in 0..DATABASES {
            talk(&mut client, &[(&format!("SELECT {database}"), "OK"), ("TTL text", ":1..=900")]).await;
            for (read, answer) in READS.iter().zip(&answers) {
                assert_eq!(client.ask(read).await, *answer, "{read} in database {database}");
            }
            client.send_raw((READS.join("\r\n") + "\r\n").as_bytes()).await;
            for answer in &answers {
                assert_eq!(client.answer().await, *answer, "in a pipeline");
            }
            talk(&mut client, &[("MULTI", "OK"), ("LLEN list", "QUEUED"), ("EXEC", "[:2]")]).await;
            assert_eq!(scanned(&mut client).await.len(), WRITES.len());
        }
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_large_string_is_readable_after_its_expiry_was_renewed() {
    let mut served =
        Served::cluster(4, Level::NEWEST, |config| config.gateway.standalone_reads_without_quorum = true).await;
    let store = "EVAL return(redis.call('SETEX','page',600,string.rep('v',7e6))) 0";
    talk(&mut served.connect_standalone(0).await, &[(store, "OK"), ("EXPIRE page 700", ":1")]).await;
    served.stop_node(2).await;
    served.stop_node(3).await;
    until(async || served.cores().all(|core| core.is_degraded())).await;
    assert_eq!(served.connect_standalone(0).await.ask("GET page").await.matches('v').count(), 7_000_000);
}

async fn assert_are_refused(served: &Served, commands: &[&str]) {
    let refuse = async |command: &&str| {
        let answer = served.connect_standalone(0).await.ask(command).await;
        assert!(answer.starts_with("!LOADING "), "{command}: {answer}");
    };
    futures_util::future::join_all(commands.iter().map(refuse)).await;
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn what_needs_a_primary_is_still_refused() {
    let (served, _) = halved(|config| config.gateway.standalone_reads_without_quorum = true).await;
    let commands =
        ["SET text new", "SET text new NX", "DEL missing", "BLPOP list 0", "WATCH text", "EVAL_RO return(1) 1 text"];
    assert_are_refused(&served, &commands).await;
    talk(&mut served.connect_standalone(0).await, &[("GET text", "\"value\""), ("LLEN list", ":2")]).await;
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn reads_are_refused_by_default() {
    let (served, _) = halved(|_| {}).await;
    assert_are_refused(&served, &READS).await;
}
