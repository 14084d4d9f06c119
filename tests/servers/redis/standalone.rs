//! The port at which the cluster is one Redis server with databases.

use std::collections::BTreeSet;

use jumpgate::config::Replicas;
use jumpgate_types::base::Level;

use super::budget::{eval, pipeline, transaction};
use super::nodes::until;
use super::{Served, talk};

async fn three_nodes() -> Served {
    Served::cluster(3, Level::NEWEST, |_| {}).await
}

#[tokio::test]
async fn databases_are_apart_from_each_other_and_from_the_main_key_space() {
    let served = three_nodes().await;
    let (mut client, mut cluster) = (served.connect_standalone(0).await, served.connect().await);
    assert_eq!(cluster.ask("SET k main").await, "OK");
    let lines = [
        ("GET k", "nil"),
        ("MSET k zero other 1", "OK"),
        ("SELECT 15", "OK"),
        ("SET k last", "OK"),
        ("DBSIZE", ":1"),
        ("FLUSHDB", "OK"),
        ("DBSIZE", ":0"),
        ("SELECT 16", "!ERR DB index is out of range"),
        ("SELECT 0", "OK"),
        ("KEYS *", "[\"k\", \"other\"]"),
        ("CLUSTER INFO", "!ERR This instance has cluster support disabled"),
    ];
    talk(&mut client, &lines).await;
    assert!(client.ask("HELLO 2").await.contains("\"mode\", \"standalone\""));
    assert_eq!(cluster.ask("FLUSHALL").await, "OK");
    assert_eq!(served.connect_standalone(1).await.ask("GET k").await, "\"zero\"");
    assert_eq!(cluster.ask("SET k main").await, "OK");
    talk(&mut client, &[("FLUSHALL", "OK"), ("DBSIZE", ":0")]).await;
    talk(&mut cluster, &[("GET k", "\"main\""), ("DBSIZE", ":1")]).await;
    for refused in ["SELECT 1", "RENAME a b"] {
        assert!(cluster.ask(refused).await.contains("redis_standalone"), "{refused}");
    }
}

#[tokio::test]
async fn any_keys_of_a_database_change_together_and_none_of_two() {
    let served = three_nodes().await;
    let mut client = served.connect_standalone(1).await;
    talk(&mut client, &[("MSETNX a 1 b 2", ":1"), ("RENAME a c", "OK"), ("WATCH b c", "OK")]).await;
    assert_eq!(transaction(&mut client, "INCR b\nDECR c\nDBSIZE\n").await, "[:3, :0, :2]");
    let script = "redis.call('DEL', unpack(redis.call('KEYS', 'b*'))) return redis.call('SCAN', 0)";
    assert_eq!(eval(&mut client, script, &[]).await, "[\"0\", [\"c\"]]");
    for (command, name) in [("MOVE c 1", "MOVE"), ("SWAPDB 0 1", "SWAPDB"), ("COPY c d DB 1", "COPY")] {
        let answer = client.ask(command).await;
        assert!(answer.starts_with("!ERR ") && answer.contains(name) && answer.contains("database"), "{answer}");
    }
    let answers = pipeline(&mut client, "MULTI\nDEL c\nSELECT 1\nEXEC\nEXISTS c\n").await;
    assert!(
        answers[2].contains("SELECT") && answers[3].starts_with("!EXECABORT ") && answers[4] == ":1",
        "{answers:?}"
    );
}

#[tokio::test]
async fn keys_are_any_bytes_at_both_ports() {
    let served = three_nodes().await;
    let longest = vec![b'k'; 64 << 10];
    for (mut client, takes_long) in [(served.connect_standalone(0).await, true), (served.connect().await, false)] {
        let keys: [&[u8]; 5] = [b"", b"\xac\xed\x00\x05t", b"\xff", b"\x00\r\n", &longest];
        for (nth, key) in keys.iter().take(4 + usize::from(takes_long)).enumerate() {
            client.send_words(&[b"INCRBY", key, nth.to_string().as_bytes()]).await;
            assert_eq!(client.answer().await, format!(":{nth}"));
        }
        client.send_words(&[b"SET", &[&longest[..], b"k"].concat(), b"1"]).await;
        assert!(client.answer().await.starts_with("!ERR "));
        assert_eq!(client.ask("DBSIZE").await, format!(":{}", 4 + usize::from(takes_long)));
    }
}

#[tokio::test]
async fn a_scan_goes_on_at_any_node_and_misses_nothing_when_one_fails() {
    let mut served = three_nodes().await;
    let mut client = served.connect_standalone(0).await;
    let mut scans: Vec<(String, BTreeSet<String>)> = vec![("0".to_owned(), BTreeSet::new()); 16];
    // Whichever node stops, it is the primary of some database.
    for database in 0..16 {
        let pairs: String = (0..25).map(|nth| format!(" k{nth} v")).collect();
        talk(&mut client, &[(&format!("SELECT {database}"), "OK"), (&format!("MSET{pairs}"), "OK")]).await;
    }
    for turn in 0..10 {
        if turn == 2 {
            served.stop_node(2).await;
        }
        let mut client = served.connect_standalone(turn % 2).await;
        for (database, (cursor, found)) in scans.iter_mut().enumerate().filter(|(_, it)| turn == 0 || it.0 != "0") {
            assert_eq!(client.ask(&format!("SELECT {database}")).await, "OK");
            let mut page = String::new();
            until(async || {
                page = client.ask(&format!("SCAN {cursor} COUNT 10")).await;
                !page.starts_with('!')
            })
            .await;
            let mut words = page.split(|it: char| !it.is_alphanumeric()).filter(|word| !word.is_empty());
            *cursor = words.next().expect("a cursor").to_owned();
            found.extend(words.map(str::to_owned));
        }
    }
    assert!(scans.iter().all(|(cursor, found)| cursor == "0" && found.len() == 25), "{scans:?}");
}

#[tokio::test]
async fn a_page_of_scan_ends_before_it_is_too_large() {
    let served = Served::new().await;
    let mut client = served.connect_standalone(0).await;
    for nth in 0..500 {
        assert_eq!(client.ask(&format!("SET {nth}{} 1", "k".repeat(65_000))).await, "OK");
    }
    let page = client.ask("SCAN 0").await;
    assert!(page.starts_with('[') && !page.starts_with("[\"0\""), "{page:.200}");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn without_a_quorum_it_gives_no_old_value_and_sends_the_client_away() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.cluster.replicas = Replicas::Number(3)).await;
    assert_eq!(served.connect_standalone(0).await.ask("SET k old").await, "OK");
    served.stop_node(1).await;
    served.stop_node(2).await;
    until(async || served.connect_standalone(0).await.ask("PING").await.starts_with("!LOADING ")).await;
    for command in ["GET k", "MGET k other", "EVAL_RO return(redis.call('get','k')) 0", "SCAN 0", "DBSIZE"] {
        let mut client = served.connect_standalone(0).await;
        let answer = client.ask(command).await;
        assert!(answer.starts_with("!LOADING "), "{command}: {answer}");
        assert_eq!(client.answer().await, "closed");
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_pipeline_that_may_have_written_gets_no_answer_after_which_libraries_resend_it() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.cluster.replicas = Replicas::Number(3)).await;
    let (mut client, mut other) = (served.connect_standalone(0).await, served.connect_standalone(0).await);
    // Its end is missing, so the pipeline goes on however long the nodes take to stop.
    client.send_raw(b"INCR n\r\nGET").await;
    assert_eq!(client.answer().await, ":1");
    served.stop_node(1).await;
    served.stop_node(2).await;
    let answers = pipeline(&mut other, "GET n\nINCR n\n").await;
    assert!(!answers[0].starts_with("!LOADING ") || answers[1].starts_with("!LOADING "), "{answers:?}");
    until(async || served.connect_standalone(0).await.ask("PING").await.starts_with("!LOADING ")).await;
    assert!(pipeline(&mut client, " n\n").await[0].starts_with("!UNAVAILABLE "));
    assert_eq!(client.ask("ECHO open").await, "\"open\"");
    until(async || client.ask("GET n").await.starts_with("!LOADING ")).await;
}

#[tokio::test]
async fn before_level_3_it_says_how_to_get_databases() {
    let served = Served::cluster(1, Level::SECOND, |_| {}).await;
    let mut client = served.connect_standalone(0).await;
    for command in ["SET k 1", "GET k", "DBSIZE", "EVAL return(1) 0"] {
        assert!(client.ask(command).await.contains("upgrade --finish"), "{command}");
    }
    assert_eq!(served.connect().await.ask("DBSIZE").await, ":0");
}
