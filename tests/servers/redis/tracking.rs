//! Clients with caches hear of every change, or are disconnected. `tests/redis/replies/compare_newer.py` compares the
//! modes with Redis'.

use std::sync::Arc;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::{at_levels_from, until};
use super::{Served, talk};

const DROP_K: &str = ">[\"invalidate\", [\"k\"]]";

async fn tracking(served: &Served, node: usize, options: &str) -> Resp {
    let mut client = served.connect_standalone(node).await;
    client.ask("HELLO 3").await;
    until(async || client.ask(format!("CLIENT TRACKING ON {options}").trim_end()).await == "OK").await;
    client
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_cache_hears_of_a_change_whichever_node_fails() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    for failing in 0..3 {
        let mut reader = tracking(&served, (failing + 1) % 3, "").await;
        assert!(!reader.ask("GET k").await.starts_with('!'));
        served.stop_node(failing).await;
        until(async || served.connect_standalone((failing + 2) % 3).await.ask("INCR k").await.starts_with(':')).await;
        assert!([DROP_K, "closed"].contains(&reader.answer().await.as_str()));
        served.start_node(failing);
        served.until_ready().await;
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_cache_at_a_node_that_is_left_alone_is_disconnected() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut reader = tracking(&served, 0, "").await;
    served.stop_node(1).await;
    served.stop_node(2).await;
    assert_eq!(reader.answer().await, "closed");
}

#[tokio::test]
async fn too_many_changes_for_a_client_that_doesnt_read_become_one_for_all_keys() {
    let served = Served::new().await;
    let (mut reader, mut writer) = (tracking(&served, 0, "BCAST").await, served.connect_standalone(0).await);
    let fill = "for i = 1, 20000 do redis.call('SET', string.rep('k', 1000) .. i, 1) end";
    writer.send_words(&[b"EVAL", fill.as_bytes(), b"0"]).await;
    assert_eq!(writer.answer().await, "nil");
    let (mut count, mut last) = (0, String::new());
    while count < 20_000 && last != ">[\"invalidate\", nil]" {
        (count, last) = (count + 1, reader.answer().await);
        assert!(last.starts_with(">[\"invalidate\""), "{last}");
    }
    assert!(count < 20_000);
}

#[tokio::test]
async fn a_client_hears_of_its_own_write_with_the_reply_unless_it_has_noloop() {
    let served = Served::new().await;
    let (mut own, mut quiet) = (tracking(&served, 0, "").await, tracking(&served, 0, "NOLOOP").await);
    talk(&mut own, &[("GET k", "nil"), ("SET k 1", "OK")]).await;
    own.send("PING").await;
    assert_eq!([own.answer().await, own.answer().await], [DROP_K, "PONG"]);
    talk(&mut quiet, &[("MGET a b", "[nil, nil]"), ("SET a 1", "OK"), ("SETNX b 1", ":1")]).await;
    talk(&mut own, &[("SET b 2", "OK")]).await;
    assert_eq!(quiet.answer().await, ">[\"invalidate\", [\"b\"]]");
}

#[tokio::test]
async fn a_cache_hears_of_the_keys_of_its_latest_token() {
    let tokens = [1, 2].map(|seed| access::token_of([seed; 32]));
    let line = |nth: usize, prefix: &str| access::line(prefix, Role::Write, &[prefix.to_owned()], &tokens[nth]);
    let lines = [line(0, "a"), line(1, "k")].map(|line| line.expect("it can be written")).join("\n");
    let guard = Arc::new(Guard::new(Access::parse(lines.as_bytes()).expect("a good file")));
    let served = Served::start(GatewayOptions { guard, ..Default::default() }).await;
    let (mut reader, mut writer) = (served.connect().await, served.connect().await);
    reader.ask(&format!("HELLO 3 AUTH default {}", tokens[0])).await;
    until(async || reader.ask("CLIENT TRACKING ON BCAST").await == "OK").await;
    for client in [&mut reader, &mut writer] {
        assert_eq!(client.ask(&format!("AUTH {}", tokens[1])).await, "OK");
    }
    talk(&mut writer, &[("SET k 1", "OK")]).await;
    assert_eq!(reader.answer().await, DROP_K);
}

/// The invalidations that come before the reply to `command`, and that reply.
async fn told_before(client: &mut Resp, command: &str) -> (Vec<String>, String) {
    client.send(command).await;
    let mut told = Vec::new();
    loop {
        match client.answer().await {
            push if push.starts_with('>') => told.push(push),
            reply => return (told, reply),
        }
    }
}

/// The event of a pipeline's `SET` reaches the node while or after its `GET` is executed.
#[test]
fn the_event_of_an_earlier_write_leaves_the_entry_of_a_read() {
    at_levels_from(Level::FOURTH, async |served| {
        let (mut reader, mut writer) = (tracking(&served, 1, "").await, served.connect_standalone(2).await);
        for round in 0..20 {
            reader.send_raw(format!("SET k{round} 1\r\nGET k{round}\r\n").as_bytes()).await;
            assert_eq!([reader.answer().await, reader.answer().await], ["OK", "\"1\""]);
            // The events of a database keep their order, so the client has heard of the first write when it hears of the marker.
            told_before(&mut reader, &format!("GET a{round}")).await;
            told_before(&mut reader, &format!("GET b{round}")).await;
            let dropping = |name: &str| format!(">[\"invalidate\", [\"{name}{round}\"]]");
            assert_eq!(writer.ask(&format!("SET a{round} 1")).await, "OK");
            while reader.answer().await != dropping("a") {}
            for name in ["k", "b"] {
                assert_eq!(writer.ask(&format!("SET {name}{round} 2")).await, "OK");
            }
            assert_eq!(reader.answer().await, dropping("k"));
            assert_eq!(reader.answer().await, dropping("b"));
        }
    });
}

#[test]
fn a_client_hears_of_its_own_write_with_the_reply_however_it_wrote() {
    let ways = [
        "DEL k",
        "EVAL return(redis.call('DEL',KEYS[1])) 1 k",
        "EVAL return(redis.call('DEL','k')) 0",
        "EVAL return(redis.call('DEL','k')) 1 {k}other",
        "RENAME k {k}other",
        "FLUSHDB",
        "FLUSHALL",
    ];
    at_levels_from(Level::FOURTH, async |served| {
        for node in 0..3 {
            for mut client in [served.connect_standalone(node).await, served.connect_to(node).await] {
                client.ask("HELLO 3").await;
                until(async || client.ask("CLIENT TRACKING ON").await == "OK").await;
                for way in ways {
                    for command in ["SET k 1", "GET k", way] {
                        let (_, reply) = told_before(&mut client, command).await;
                        assert!(!reply.starts_with('!'), "{command}: {reply}");
                    }
                    let (told, _) = told_before(&mut client, "PING").await;
                    assert!(told.iter().any(|push| push == DROP_K || push == ">[\"invalidate\", nil]"), "{way}");
                }
            }
        }
    });
}
