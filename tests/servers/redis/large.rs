//! Commands whose request, changes or reply are longer than a frame.

use std::time::Duration;

use jumpgate_testing::resp::Resp;
use jumpgate_types::base::{Level, limits};

use super::Served;
use super::budget::transaction;
use super::nodes::until;

const VALUE_BYTES: usize = 4 << 20;
const VALUES: usize = limits::FRAME_BYTES_MAX / VALUE_BYTES + 1;

/// Repeats a command that a busy machine has made too late.
async fn patiently(client: &mut Resp, words: &[&[u8]]) -> String {
    let mut answer = String::new();
    until(async || {
        client.send_words(words).await;
        answer = client.answer().await;
        !answer.starts_with("!UN")
    })
    .await;
    answer
}

#[tokio::test]
async fn a_command_that_is_longer_than_a_frame_is_applied_whole_and_read_back_through_another_node() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let keys: Vec<String> = (0..VALUES).map(|nth| format!("{{t}}{nth}")).collect();
    let values: Vec<String> = (0..VALUES).map(|nth| nth.to_string().repeat(VALUE_BYTES)).collect();
    let location = served.core(0).locate(&keys[0].parse().expect("a key")).expect("it is placed");
    let node_where = |is_it: &dyn Fn(&String) -> bool| served.config.nodes.iter().position(|node| is_it(&node.id));
    let primary = node_where(&|id| Some(id) == location.primary.as_ref()).expect("it has a primary");
    let mut client = served.connect_to(node_where(&|id| !location.owners.contains(id)).expect("a third node")).await;

    // Unlike `MSET`, it has no way key by key.
    let pairs = keys.iter().zip(&values).flat_map(|(key, value)| [key.as_bytes(), value.as_bytes()]);
    let answer = patiently(&mut client, &[&b"MSETNX"[..]].into_iter().chain(pairs).collect::<Vec<_>>()).await;
    assert!(answer.starts_with(':'), "{answer}");

    let copies = limits::PACKED_RUN_BYTES_MAX / VALUE_BYTES + 1;
    let lines: String = (0..copies).map(|nth| format!("COPY {{t}}0 {{t}}copy{nth}\n")).collect();
    let mut answer = String::new();
    until(async || {
        answer = transaction(&mut client, &lines).await;
        !answer.starts_with("!UN")
    })
    .await;
    assert!(answer.starts_with("!ERR ") && answer.contains("too large"), "{answer}");
    assert_eq!(patiently(&mut client, &[b"EXISTS", b"{t}copy0"]).await, ":0");

    served.until_ready().await;
    served.stop_node(primary).await;
    let mget: Vec<&[u8]> = [&b"MGET"[..]].into_iter().chain(keys.iter().map(String::as_bytes)).collect();
    let answer = patiently(&mut client, &mget).await;
    assert!(answer == format!("[\"{}\"]", values.join("\", \"")), "{answer:.100}");
}

#[tokio::test]
async fn a_script_changes_more_keys_than_one_step_may_and_all_of_them_or_none() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut client = served.connect_standalone(1).await;
    let fill = "for i=1,30000 do redis.call('SET', i, i, 'EX', 9000) end";
    let failed = patiently(&mut client, &[b"EVAL", format!("{fill} error('no')").as_bytes(), b"0"]).await;
    assert!(failed.starts_with("!ERR ") && patiently(&mut client, &[b"DBSIZE"]).await == ":0", "{failed}");
    assert_eq!(patiently(&mut client, &[b"EVAL", format!("{fill} return 1").as_bytes(), b"0"]).await, ":1");
    assert_eq!(patiently(&mut client, &[b"DBSIZE"]).await, ":30000");
    let ttl = patiently(&mut client, &[b"TTL", b"29999"]).await;
    assert!(ttl[1..].parse().is_ok_and(|seconds: u32| (8000..=9000).contains(&seconds)), "{ttl}");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_write_waits_for_a_script_that_takes_longer_than_its_patience() {
    let served = Served::cluster(3, Level::NEWEST, |config| config.gateway.script_time = Duration::from_secs(2)).await;
    let (mut slow, mut other) = (served.connect_standalone(0).await, served.connect_standalone(1).await);
    slow.send_words(&[b"EVAL", b"redis.call('SET', 'a', 'never') while true do end", b"0"]).await;
    let (ended, mut count) = (tokio::spawn(async move { slow.answer().await }), 0);
    while !ended.is_finished() {
        count += 1;
        assert_eq!(other.ask("INCR a").await, format!(":{count}"));
    }
    assert!(ended.await.expect("it ends").contains("it took longer than 2000 ms"));
    other.send_words(&[b"EVAL", b"while true do end", b"0"]).await;
    assert!(other.answer().await.contains("it took longer than 500 ms"));
}

#[tokio::test]
async fn a_string_beyond_the_limit_gets_an_error_and_its_connection_lives() {
    let served = Served::new().await;
    let mut client = served.connect_standalone(0).await;
    let last = limits::STRING_BYTES_MAX - 1;
    assert_eq!(client.ask(&format!("SETRANGE s {last} x")).await, format!(":{}", last + 1));
    assert!(client.ask("APPEND s y").await.contains("at most 134217728"));
    let bytes = limits::COMMAND_BYTES_MAX;
    client.send_raw(format!("*3\r\n$3\r\nSET\r\n$1\r\ns\r\n${bytes}\r\n").as_bytes()).await;
    let part = vec![b'v'; 1 << 20];
    for _ in 0..bytes >> 20 {
        client.send_raw(&part).await;
    }
    client.send_raw(b"\r\n").await;
    assert!(client.answer().await.starts_with("!ERR a command has at most"));
    assert_eq!(client.ask("GETRANGE s -1 -1").await, "\"x\"");
}
