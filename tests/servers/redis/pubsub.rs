//! Publish and subscribe, and keyspace notifications, between clients of different nodes.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::pool::{Pool, Purpose};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{Key, KeySpace, Operation, Precondition, PutMode};
use jumpgate_types::base::{Blob, Level, limits};

use super::budget::{eval, transaction};
use super::nodes::{Listening, until};
use super::{Served, talk};

async fn three_nodes() -> Served {
    Served::cluster(3, Level::NEWEST, |_| {}).await
}

/// A list of strings, as [`Resp`] shows it.
fn list(words: &str) -> String {
    format!("{:?}", words.split(' ').collect::<Vec<_>>())
}

async fn subscribe(client: &mut Resp, command: &str) {
    let answer = client.ask(command).await;
    assert!(answer.contains("subscribe\", "), "{command}: {answer}");
}

async fn expect(client: &mut Resp, messages: &[&str]) {
    for message in messages {
        assert_eq!(client.answer().await, list(message));
    }
}

#[tokio::test]
async fn a_message_reaches_the_subscribers_of_all_nodes_ports_and_databases() {
    let served = three_nodes().await;
    let (mut old, mut new) = (served.connect_standalone(0).await, served.connect_to(1).await);
    let mut publisher = served.connect_standalone(2).await;
    talk(&mut old, &[("SUBSCRIBE news", "[\"subscribe\", \"news\", :1]")]).await;
    talk(&mut old, &[("SSUBSCRIBE news", "[\"ssubscribe\", \"news\", :1]"), ("PING", "[\"pong\", \"\"]")]).await;
    assert!(old.ask("GET a").await.starts_with("!ERR Can't execute 'get': only (P|S)SUBSCRIBE"));
    new.ask("HELLO 3").await;
    talk(&mut new, &[("PSUBSCRIBE n*", ">[\"psubscribe\", \"n*\", :1]"), ("GET a", "nil")]).await;
    // Other nodes hear of a subscription a moment later.
    until(async || publisher.ask("PUBSUB NUMPAT").await == ":1").await;
    let lines = [
        ("PUBSUB CHANNELS", "[\"news\"]"),
        ("PUBSUB NUMSUB news nothing", "[\"news\", :1, \"nothing\", :0]"),
        ("SELECT 7", "OK"),
        ("PUBLISH news 1", ":2"),
        ("PUBLISH other 2", ":0"),
    ];
    talk(&mut publisher, &lines).await;
    until(async || publisher.ask("PUBSUB SHARDCHANNELS n*").await == "[\"news\"]").await;
    publisher.ask("SPUBLISH news 3").await;
    expect(&mut old, &["message news 1", "smessage news 3"]).await;
    assert_eq!(new.answer().await, format!(">{}", list("pmessage n* news 1")));
    let mut cluster = served.connect_to(2).await;
    talk(&mut cluster, &[("PUBLISH news 4", ":2"), ("PUBSUB CHANNELS", "[]")]).await;
    expect(&mut old, &["message news 4"]).await;
    talk(&mut old, &[("RESET", "RESET"), ("GET a", "nil")]).await;
    drop(new);
    until(async || publisher.ask("PUBLISH news 5").await == ":0").await;
    assert_eq!(old.ask("PING").await, "PONG");
}

#[tokio::test]
async fn a_script_counts_the_subscribers_of_all_nodes_at_either_port() {
    let served = three_nodes().await;
    let mut subscribers = [served.connect_standalone(0).await, served.connect_to(1).await];
    for subscriber in &mut subscribers {
        for command in ["SUBSCRIBE news", "SSUBSCRIBE shard", "PSUBSCRIBE n*"] {
            subscribe(subscriber, command).await;
        }
    }
    // More names than a script reads at once.
    let many: Vec<String> = (0..600).map(|nth| format!("many{nth:03}")).collect();
    subscribe(&mut subscribers[0], &format!("SUBSCRIBE {}", many.join(" "))).await;
    let queries = [
        ("'CHANNELS', 'm*'", list(&many.join(" "))),
        ("'NUMSUB', 'news', 'new', 'shard'", "[\"news\", :2, \"new\", :0, \"shard\", :0]".to_owned()),
        ("'SHARDNUMSUB', 'shard'", "[\"shard\", :2]".to_owned()),
        ("'SHARDCHANNELS'", list("shard")),
        ("'NUMPAT'", ":1".to_owned()),
    ];
    for mut client in [served.connect_standalone(2).await, served.connect_to(2).await] {
        for ((query, expected), keys) in queries.iter().flat_map(|query| [(query, &["key"][..]), (query, &[])]) {
            let script = format!("return redis.call('PUBSUB', {query})");
            // Other nodes hear of a subscription a moment later.
            until(async || {
                let answer = eval(&mut client, &script, keys).await;
                assert!(!answer.starts_with("!ERR"), "{query}: {answer}");
                answer == *expected
            })
            .await;
        }
    }
}

/// Publishes `bytes` equal letters to the channel `news`.
async fn publish_many(client: &mut Resp, letter: u8, bytes: usize) -> String {
    client.send_words(&[b"PUBLISH", b"news", &vec![letter; bytes]]).await;
    client.answer().await
}

#[tokio::test]
async fn a_message_that_is_longer_than_a_frame_keeps_its_place_at_all_nodes() {
    let served = three_nodes().await;
    let mut subscribers = Vec::new();
    for node in 0..3 {
        subscribers.push(served.connect_standalone(node).await);
        subscribe(&mut subscribers[node], "SUBSCRIBE news").await;
    }
    let bytes = limits::FRAME_BYTES_MAX + 1;
    let mut publisher = served.connect_standalone(1).await;
    // Its many changes are packed, and so is its last message.
    let script = format!(
        "redis.call('PUBLISH', 'news', 'c') redis.call('PUBLISH', 'news', string.rep('d', {bytes})) \
         for i=1,9000 do redis.call('SET', i, i) end return redis.call('PUBLISH', 'news', 'e')"
    );
    assert_eq!(publish_many(&mut publisher, b'a', bytes).await, ":3");
    assert_eq!(publish_many(&mut publisher, b'b', 1).await, ":3");
    assert_eq!(eval(&mut publisher, &script, &[]).await, ":3");
    for subscriber in &mut subscribers {
        for (letter, bytes) in [("a", bytes), ("b", 1), ("c", 1), ("d", bytes), ("e", 1)] {
            let answer = subscriber.answer().await;
            assert!(
                answer == format!("[\"message\", \"news\", \"{}\"]", letter.repeat(bytes)),
                "{letter}: {answer:.50}"
            );
        }
    }
}

#[tokio::test]
async fn until_an_upgrade_is_finished_messages_fit_into_a_frame_and_scripts_lack_pubsub() {
    let served = Served::cluster(1, Level::SIXTH, |_| {}).await;
    let mut client = served.connect_standalone(0).await;
    let most = limits::MEMBER_STRING_BYTES_MAX;
    let refusal = publish_many(&mut client, b'a', most + 1).await;
    assert!(refusal.starts_with("!ERR ") && refusal.contains(&most.to_string()), "{refusal}");
    assert!(eval(&mut client, "return redis.call('PUBSUB', 'NUMPAT')", &[]).await.contains("upgrade"));
}

#[tokio::test]
async fn a_message_in_a_transaction_or_script_comes_with_its_changes_or_not_at_all() {
    let served = three_nodes().await;
    let mut subscriber = served.connect_standalone(0).await;
    for (mut publisher, mut reader) in [
        (served.connect_standalone(1).await, served.connect_standalone(2).await),
        (served.connect_to(1).await, served.connect_to(2).await),
    ] {
        // As Celery waits for results.
        for task in 0..20 {
            subscribe(&mut subscriber, &format!("SUBSCRIBE done{task}")).await;
            transaction(&mut publisher, &format!("PUBLISH done{task} x\nSETEX result 100 {task}\n")).await;
            expect(&mut subscriber, &[&format!("message done{task} x")]).await;
            assert_eq!(reader.ask("GET result").await, format!("\"{task}\""));
            subscribe(&mut subscriber, "UNSUBSCRIBE").await;
        }
        subscribe(&mut subscriber, "SUBSCRIBE c").await;
        assert!(eval(&mut publisher, "redis.call('PUBLISH', 'c', 'undone') error('no')", &[]).await.starts_with('!'));
        talk(&mut publisher, &[("WATCH result", "OK"), ("DEL result", ":1")]).await;
        assert_eq!(transaction(&mut publisher, "PUBLISH c aborted\n").await, "nil");
        assert!(publisher.ask("EVAL_RO return(redis.call('PUBLISH','c','read')) 0").await.contains("read-only"));
        eval(&mut publisher, "redis.call('PUBLISH', 'c', 'script')", &[]).await;
        transaction(&mut publisher, "PUBLISH other x\nPUBLISH c alone\n").await;
        expect(&mut subscriber, &["message c script", "message c alone"]).await;
        subscribe(&mut subscriber, "UNSUBSCRIBE").await;
    }
}

#[tokio::test]
async fn a_subscriber_gets_every_message_once_and_in_order_while_the_primary_fails() {
    let mut served = three_nodes().await;
    let key = Key::in_space(KeySpace::Database(Default::default()), b"").expect("a key");
    let primary = served.core(0).locate(&key).and_then(|location| location.primary).expect("it has a primary");
    let primary = served.config.nodes.iter().position(|node| node.id == primary).expect("a node");
    let mut subscriber = served.connect_standalone((primary + 1) % 3).await;
    let mut publisher = served.connect_standalone((primary + 2) % 3).await;
    subscribe(&mut subscriber, "SUBSCRIBE c").await;
    let publishing = async {
        let (mut acknowledged, mut number) = (Vec::new(), 0);
        while acknowledged.len() < 300 {
            number += 1;
            match publisher.ask(&format!("PUBLISH c {number}")).await {
                answer if answer.starts_with(':') => acknowledged.push(number),
                answer => assert!(answer.starts_with("!UN"), "{answer}"),
            }
        }
        until(async || publisher.ask("PUBLISH c 0").await.starts_with(':')).await;
        acknowledged
    };
    let receiving = async {
        let mut received: Vec<u32> = Vec::new();
        loop {
            let answer = subscriber.answer().await;
            match answer.split('"').nth(5).and_then(|number| number.parse().ok()).expect(&answer) {
                0 => return received,
                number => received.push(number),
            }
            if received.len() == 50 {
                served.stop_node(primary).await;
            }
        }
    };
    let (acknowledged, received) = tokio::join!(publishing, receiving);
    assert!(received.is_sorted_by(|left, right| left < right), "{received:?}");
    assert!(acknowledged.iter().all(|number| received.contains(number)), "{acknowledged:?}\n{received:?}");
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn a_node_that_is_cut_off_sends_its_subscribers_away_and_takes_no_new_ones() {
    let mut served = three_nodes().await;
    let mut subscriber = served.connect_standalone(0).await;
    subscribe(&mut subscriber, "SUBSCRIBE c").await;
    served.stop_node(1).await;
    served.stop_node(2).await;
    assert_eq!(subscriber.answer().await, "closed");
    let mut client = served.connect().await;
    assert!(client.ask("SUBSCRIBE c").await.starts_with("!CLUSTERDOWN "));
    assert_eq!(client.ask("PING").await, "PONG");
    until(async || client.ask("PUBSUB CHANNELS").await == "[]").await;
}

#[tokio::test]
async fn a_subscriber_that_does_not_read_is_cut_off_and_slows_no_other() {
    let served = Served::new().await;
    let [mut slow, mut quick, mut publisher] = [served.connect().await, served.connect().await, served.connect().await];
    subscribe(&mut slow, "PSUBSCRIBE *").await;
    subscribe(&mut quick, "SUBSCRIBE small").await;
    let (large, mut sent) = (vec![b'x'; 1 << 20], 0);
    while publisher.ask("PUBSUB NUMPAT").await == ":1" {
        publisher.send_words(&[b"PUBLISH", b"large", &large]).await;
        assert!(publisher.answer().await.starts_with(':'));
        publisher.ask("PUBLISH small 1").await;
        expect(&mut quick, &["message small 1"]).await;
        sent += 1;
        assert!(sent < 200, "it isn't cut off");
    }
    assert!(sent >= 32, "it is cut off after {sent} MiB");
}

/// A node whose gateway has the pool of a small container, and patience with clients that don't read.
async fn with_small_pool() -> (Served, GatewayOptions, Arc<Pool>) {
    let (pool, write_timeout) = (Pool::new(40 << 20), Duration::from_secs(3600));
    let options = GatewayOptions { pool: Some(Arc::clone(&pool)), write_timeout, ..Default::default() };
    (Served::start(options.clone()).await, options, pool)
}

/// Subscribes to all `names`, and returns the last answer.
async fn subscribe_to_all(client: &mut Resp, command: &str, names: &[String]) -> String {
    let words: Vec<&[u8]> = [command].into_iter().chain(names.iter().map(String::as_str)).map(str::as_bytes).collect();
    client.send_words(&words).await;
    let mut answer = client.answer().await;
    if !answer.starts_with('!') {
        for _ in 1..names.len() {
            answer = client.answer().await;
        }
    }
    answer
}

#[tokio::test]
async fn when_the_pool_is_used_up_subscribers_that_lag_are_cut_off_and_no_other() {
    let (served, options, pool) = with_small_pool().await;
    let (mut quick, mut publisher, mut slow) = (served.connect().await, served.connect().await, Vec::new());
    subscribe(&mut quick, "PSUBSCRIBE *").await;
    for nth in 0..4 {
        slow.push(served.connect().await);
        subscribe(&mut slow[nth], &format!("SUBSCRIBE c{nth}")).await;
    }
    // None of them reaches the limit of its own mailbox.
    for number in 0..4 * 120 {
        let (channel, payload) = (format!("c{}", number % 4), format!("{number:03}").repeat(85_000));
        publisher.send_words(&[b"PUBLISH", channel.as_bytes(), payload.as_bytes()]).await;
        assert!(publisher.answer().await.starts_with(':'));
        assert!(quick.answer().await == list(&format!("pmessage * {channel} {payload}")), "{number} is missing");
        assert!(pool.used_bytes() < pool.bytes_max() / 2, "{} bytes after {number}", pool.used_bytes());
    }
    until(async || options.traffic.redis.pubsub.cut_too_slow.value() >= 3).await;
    drop((slow, quick, publisher));
    until(async || pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_message_counts_once_for_all_its_subscribers() {
    let (served, options, pool) = with_small_pool().await;
    let (mut publisher, mut subscribers, payload) = (served.connect().await, Vec::new(), "x".repeat(100_000));
    for nth in 0..8 {
        subscribers.push(served.connect().await);
        subscribe(&mut subscribers[nth], "SUBSCRIBE c").await;
    }
    // Sockets take a few MB. The rest would fill the pool if it counted for each.
    for _ in 0..120 {
        publisher.send_words(&[b"PUBLISH", b"c", payload.as_bytes()]).await;
        assert!(publisher.answer().await.starts_with(':'));
    }
    until(async || options.traffic.redis.pubsub.messages.value() == 8 * 120).await;
    assert!(pool.used_bytes() > 1 << 20, "only {} bytes are counted", pool.used_bytes());
    let expected = list(&format!("message c {payload}"));
    for subscriber in &mut subscribers {
        for number in 0..120 {
            assert!(subscriber.answer().await == expected, "{number} is missing");
        }
    }
}

#[tokio::test]
async fn a_subscriber_that_keeps_up_stays_while_others_use_the_pool_up() {
    let (served, _, pool) = with_small_pool().await;
    let (mut client, mut publisher, payload) = (served.connect().await, served.connect().await, "x".repeat(100_000));
    subscribe(&mut client, "SUBSCRIBE c").await;
    let _others = pool.reserve(Purpose::Unread, pool.charge_bytes_max(Purpose::Unread)).expect("room");
    for _ in 0..20 {
        transaction(&mut publisher, &"PUBLISH c 1\n".repeat(5)).await;
        publisher.send_words(&[b"PUBLISH", b"c", payload.as_bytes()]).await;
        assert!(publisher.answer().await.starts_with(':'));
        expect(&mut client, &["message c 1"; 5]).await;
        assert!(client.answer().await == list(&format!("message c {payload}")));
    }
}

#[tokio::test]
async fn subscriptions_count_in_the_pool_and_few_are_taken_beside_many() {
    let (served, _, pool) = with_small_pool().await;
    let (mut many, mut few) = (served.connect().await, served.connect().await);
    let names: Vec<String> = (0..30_000).map(|nth| format!("c{nth}")).collect();
    assert!(subscribe_to_all(&mut many, "SUBSCRIBE", &names).await.starts_with("!ERR this node has as many"));
    until(async || few.ask("PUBSUB CHANNELS c1").await == "[]").await;
    assert_eq!(subscribe_to_all(&mut many, "SUBSCRIBE", &names[..12_000]).await, "[\"subscribe\", \"c11999\", :12000]");
    assert!(pool.used_bytes() > 7 << 20);
    subscribe(&mut few, "SUBSCRIBE c").await;
    drop((many, few));
    until(async || pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_monitor_that_does_not_read_is_cut_off_when_the_pool_is_used_up() {
    let (served, _, pool) = with_small_pool().await;
    let [mut slow, mut quick, mut client] = [served.connect().await, served.connect().await, served.connect().await];
    assert_eq!([slow.ask("MONITOR").await, quick.ask("MONITOR").await], ["OK"; 2]);
    // Each makes a line of 1 MB.
    let words: Vec<&[u8]> = [&b"SMISMEMBER"[..], b"set"].into_iter().chain([&[b'x'; 4000][..]; 250]).collect();
    for _ in 0..30 {
        client.send_words(&words).await;
        assert!(client.answer().await.starts_with("[:0, "));
        assert!(quick.answer().await.contains("SMISMEMBER"));
    }
    assert_eq!(client.ask("CLIENT LIST").await.matches("flags=O").count(), 1);
    drop((slow, quick, client));
    until(async || pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn publish_counts_all_patterns_of_all_nodes() {
    let served = three_nodes().await;
    let mut subscribers = [served.connect_standalone(0).await, served.connect_standalone(1).await];
    let mut publisher = served.connect_standalone(2).await;
    // The pages of both nodes end at different patterns.
    for (subscriber, step) in subscribers.iter_mut().zip([1, 2]) {
        let mut patterns: Vec<String> = (0..5000).step_by(step).map(|nth| format!("*:{nth:04}")).collect();
        patterns.push("news:*".to_owned());
        subscribe_to_all(subscriber, "PSUBSCRIBE", &patterns).await;
        subscribe(subscriber, "SUBSCRIBE news:4998").await;
    }
    until(async || publisher.ask("PUBSUB NUMSUB news:4998").await.ends_with(":2]")).await;
    until(async || publisher.ask("PUBLISH news:4998 x").await == ":6").await;
    for (channel, count) in [("0000", 2), ("1023", 1), ("1024", 2), ("2046", 2), ("2048", 2), ("4999", 1), ("5000", 0)]
    {
        assert_eq!(publisher.ask(&format!("PUBLISH a:{channel} x")).await, format!(":{count}"), "{channel}");
    }
    assert_eq!(eval(&mut publisher, "return redis.call('PUBLISH', 'a:4999', 'x')", &[]).await, ":1");
    expect(&mut subscribers[0], &["message news:4998 x", "pmessage *:4998 news:4998 x"]).await;
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn long_names_are_matched_in_order_while_the_gateway_answers() {
    let (served, options, _) = with_small_pool().await;
    let (mut subscriber, mut writer) = (served.connect().await, served.connect_standalone(0).await);
    let mut other = served.connect().await;
    let mut patterns: Vec<String> = (0..2000).map(|nth| format!("*aaaa{nth}*")).collect();
    patterns.extend(["*", "a*"].map(str::to_owned));
    subscribe_to_all(&mut subscriber, "PSUBSCRIBE", &patterns).await;
    let long = "a".repeat(60_000);
    // The gateway runs on this test's thread. The first pattern matches at once, and the last one after all others.
    writer.send_words(&[b"PUBLISH", long.as_bytes(), b"1"]).await;
    writer.send("PUBLISH b 2").await;
    assert!(subscriber.answer().await == list(&format!("pmessage * {long} 1")));
    assert_eq!(other.ask("PING").await, "PONG");
    assert_eq!(options.traffic.redis.pubsub.messages.value(), 1, "the gateway answered only afterwards");
    subscriber.send("PING").await;
    assert!(subscriber.answer().await == list(&format!("pmessage a* {long} 1")));
    assert_eq!([writer.answer().await, writer.answer().await], [":2", ":1"]);
    let mut rest = [subscriber.answer().await, subscriber.answer().await];
    rest.sort();
    assert_eq!(rest, [list("pmessage * b 2"), list("pong ")]);
    let channels: Vec<String> = ["b", "c"].map(|last| format!("{long}{last}")).into();
    subscribe_to_all(&mut other, "SUBSCRIBE", &channels).await;
    until(async || writer.ask("PUBSUB CHANNELS *aaaaaaaaaaaaaaaaaaaac*").await == list(&channels[1])).await;
}

#[tokio::test]
async fn a_subscriber_gets_its_messages_for_as_long_as_a_stopping_node_serves_it() {
    let served = Served::new().await;
    let gateway = Listening::start(served.core(0), GatewayOptions::default()).await;
    let (mut idle, mut client) = (Resp::connect(gateway.redis).await, Resp::connect(gateway.redis).await);
    let mut publisher = served.connect().await;
    talk(&mut idle, &[("PING", "PONG")]).await;
    // The half command keeps it connected.
    client.send_raw(b"SUBSCRIBE c\r\nPI").await;
    client.answer().await;
    gateway.shutdown.cancel();
    assert_eq!(idle.answer().await, "closed");
    publisher.ask("PUBLISH c late").await;
    expect(&mut client, &["message c late"]).await;
}

/// Subscribes to `c*`. Each message is compared with all its patterns, so a long run of them takes many steps.
async fn subscribe_to_many_patterns(client: &mut Resp) {
    let patterns: String = (0..200).map(|nth| format!(" *x{nth}")).collect();
    client.send_raw(format!("PSUBSCRIBE c*{patterns}\r\n").as_bytes()).await;
    for _ in 0..=200 {
        client.answer().await;
    }
}

#[tokio::test]
async fn a_new_subscriber_gets_none_of_the_messages_that_wait_to_be_posted() {
    let served = Served::new().await;
    let [mut old, mut new, mut publisher] = [served.connect().await, served.connect().await, served.connect().await];
    subscribe_to_many_patterns(&mut old).await;
    transaction(&mut publisher, &"PUBLISH c earlier\n".repeat(5000)).await;
    expect(&mut old, &["pmessage c* c earlier"]).await;
    publisher.ask("KEYS *").await;
    subscribe(&mut new, "SUBSCRIBE c").await;
    publisher.ask("PUBLISH c later").await;
    expect(&mut new, &["message c later"]).await;
}

#[tokio::test]
async fn messages_that_are_posted_in_steps_arrive_in_their_order_and_before_later_answers() {
    let served = Served::new().await;
    let [mut client, mut publisher] = [served.connect().await, served.connect().await];
    subscribe_to_many_patterns(&mut client).await;
    let lines: String = (0..1000).map(|nth| format!("PUBLISH c {nth}\n")).collect();
    let afterwards = [("", None), ("PING\r\n", Some("pong")), ("PUNSUBSCRIBE c*\r\n", Some("punsubscribe"))];
    for (command, answer) in afterwards {
        transaction(&mut publisher, &lines).await;
        // All reach the gateway under one hold of a shard's lock, which `KEYS` waits for.
        expect(&mut client, &["pmessage c* c 0"]).await;
        publisher.ask("KEYS *").await;
        client.send_raw(command.as_bytes()).await;
        for nth in 1..1000 {
            assert_eq!(client.answer().await, list(&format!("pmessage c* c {nth}")), "before {command}");
        }
        if let Some(answer) = answer {
            assert!(client.answer().await.contains(answer));
        }
    }
}

#[tokio::test]
async fn many_subscriptions_end_in_steps_which_spare_those_made_after_a_reset() {
    let options = GatewayOptions::default();
    let (traffic, served) = (Arc::clone(&options.traffic), Served::start(options).await);
    let [mut client, mut publisher] = [served.connect().await, served.connect().await];
    let names: Vec<String> = (0..5500).map(|nth| format!("c{nth:04}")).collect();
    let words: Vec<&[u8]> =
        ["SUBSCRIBE"].into_iter().chain(names.iter().map(String::as_str)).map(str::as_bytes).collect();
    client.send_words(&words).await;
    for (nth, name) in names.iter().enumerate() {
        assert_eq!(client.answer().await, format!("[\"subscribe\", \"{name}\", :{}]", nth + 1));
    }
    client.send_raw(b"RESET\r\nPUBLISH c5498 late\r\n").await;
    assert_eq!(client.answer().await, "RESET");
    assert!(client.answer().await.starts_with(':'));
    subscribe(&mut client, "SUBSCRIBE c5499").await;
    until(async || publisher.ask("PUBSUB CHANNELS").await == list("c5499")).await;
    publisher.ask("PUBLISH c5499 1").await;
    expect(&mut client, &["message c5499 1"]).await;
    assert!(traffic.redis.pubsub.messages.value() <= 1, "a message was kept for the ended subscriptions");
}

#[tokio::test]
async fn a_run_that_is_applied_in_slices_has_each_event_once() {
    let served = three_nodes().await;
    let (mut subscriber, mut writer) = (served.connect_standalone(0).await, served.connect_standalone(1).await);
    subscribe(&mut subscriber, "SUBSCRIBE __keyspace@0__:big").await;
    assert_eq!(writer.ask(&format!("RPUSH big{}", " x".repeat(10_000))).await, ":10000");
    assert_eq!(writer.ask("DEL big").await, ":1");
    expect(&mut subscriber, &["message __keyspace@0__:big rpush", "message __keyspace@0__:big del"]).await;
}

#[tokio::test]
async fn key_events_tell_of_commands_other_writes_and_expiry_in_the_key_space_of_the_port() {
    let served = three_nodes().await;
    let (mut database, mut main) = (served.connect_standalone(0).await, served.connect_to(0).await);
    let (mut all, mut writer) = (served.connect_standalone(0).await, served.connect_standalone(1).await);
    subscribe(&mut all, "PSUBSCRIBE *").await;
    subscribe(&mut database, "SUBSCRIBE __keyspace@0__:k").await;
    subscribe(&mut main, "SUBSCRIBE __keyspace@0__:k").await;
    let (key, value) = ("k".parse().expect("a key"), Blob::from_static(b"1"));
    let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
    served
        .ask(Operation::Put { key, value, content_type: None, ttl_ms: Some(1), mode, precondition })
        .await
        .expect("stored");
    transaction(&mut writer, "SET k 1\nINCR k\nSET k 3 NX\nRENAME k l\nCOPY l k\nPEXPIRE k 1\n").await;
    for (client, events) in
        [(&mut main, "set expire expired"), (&mut database, "set incrby rename_from copy_to expire expired")]
    {
        for event in events.split(' ') {
            expect(client, &[&format!("message __keyspace@0__:k {event}")]).await;
        }
    }
    // Until a client sets the flags, only subscriptions that name key events get them.
    assert_eq!(all.ask("PING").await, "[\"pong\", \"\"]");
    let mut setter = served.connect_standalone(0).await;
    assert_eq!(setter.ask("CONFIG GET notify-keyspace-events").await, list("notify-keyspace-events AKE"));
    talk(&mut setter, &[("CONFIG SET notify-keyspace-events Eg", "OK"), ("SET k 1", "OK"), ("DEL k", ":1")]).await;
    expect(&mut all, &["pmessage * __keyevent@0__:del k"]).await;
    assert_eq!(database.ask("PING").await, "[\"pong\", \"\"]");
}

#[tokio::test]
async fn the_prefix_of_a_token_holds_for_channels_and_key_events() {
    let mut served = Served::new().await;
    let tokens = [1, 2, 3].map(|byte| access::token_of([byte; 32]));
    let line = |name, role, token| access::line(name, role, &["mine".to_owned()], token).expect("it can be written");
    let of_stranger = access::line("stranger", Role::Read, &[], &tokens[2]).expect("it can be written");
    let lines = [line("app", Role::Write, &tokens[0]), line("reader", Role::Read, &tokens[1]), of_stranger];
    let guard = Arc::new(Guard::new(Access::parse(lines.join("\n").as_bytes()).expect("a good file")));
    served.serve_with(0, GatewayOptions { guard: Arc::clone(&guard), ..Default::default() }).await;
    let (mut app, mut reader, mut open) = (served.connect().await, served.connect().await, served.connect_to(0).await);
    app.ask(&format!("AUTH {}", tokens[0])).await;
    reader.ask(&format!("AUTH {}", tokens[1])).await;
    for refused in ["PUBLISH other x", "SUBSCRIBE mine other", "PSUBSCRIBE *", "PSUBSCRIBE min?", "SSUBSCRIBE other"] {
        assert!(app.ask(refused).await.starts_with("!NOPERM "), "{refused}");
    }
    assert!(app.ask("CONFIG SET notify-keyspace-events K").await.starts_with("!NOPERM "));
    assert!(eval(&mut app, "return redis.call('PUBLISH', 'other', 'x')", &["mine"]).await.contains("token"));
    assert!(reader.ask("PUBLISH mine x").await.starts_with("!NOPERM "));
    subscribe(&mut reader, "PSUBSCRIBE __key*event*").await;
    talk(&mut open, &[("SET {a}other 1", "OK"), ("PUBLISH __keyevent@0__:set forged", ":1"), ("SET mine 1", "OK")])
        .await;
    expect(&mut reader, &["pmessage __key*event* __keyevent@0__:set mine"]).await;
    subscribe(&mut reader, "SUBSCRIBE mine").await;
    assert!(app.ask("PUBLISH mine 1").await.starts_with(':'));
    expect(&mut reader, &["message mine 1"]).await;
    let mut stranger = served.connect().await;
    stranger.ask(&format!("AUTH {}", tokens[2])).await;
    subscribe(&mut stranger, "SUBSCRIBE other").await;
    until(async || open.ask("PUBSUB NUMSUB other").await.contains(":1")).await;
    let script = "local function ask(...) return redis.call('PUBSUB', ...) end \
                  return {ask('NUMSUB', 'mine', 'other'), ask('CHANNELS'), ask('NUMPAT')}";
    assert_eq!(eval(&mut app, script, &["mine"]).await, "[[\"mine\", :1, \"other\", :0], [\"mine\"], :0]");
    guard.replace(Access::parse(lines[0].as_bytes()).expect("a good file"));
    open.ask("PUBLISH mine 2").await;
    assert_eq!(reader.answer().await, "closed");
}

#[tokio::test]
async fn below_level_3_nothing_is_published_and_the_error_says_why() {
    let served = Served::cluster(1, Level::SECOND, |_| {}).await;
    let mut client = served.connect().await;
    for command in ["SUBSCRIBE c", "PUBLISH c x", "EVAL return(redis.call('PUBLISH','c','x')) 1 k"] {
        let answer = client.ask(command).await;
        assert!(answer.starts_with('!') && answer.contains("upgrade"), "{command}: {answer}");
    }
    assert_eq!(client.ask("GET a").await, "nil");
}

#[tokio::test]
async fn nothing_of_a_skipped_answer_is_sent_whatever_its_type() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for command in ["HSET h f v", "SADD s m", "ZADD z 1 m"] {
        assert_eq!(client.ask(command).await, ":1");
    }
    for hello in ["HELLO 2", "HELLO 3"] {
        for skipped in [hello, "HGETALL h", "SMEMBERS s", "ZRANGE z 0 -1 WITHSCORES", "MGET a b"] {
            client.send("CLIENT REPLY SKIP").await;
            client.send(skipped).await;
            client.send("PING").await;
            assert_eq!(client.ask("ECHO next").await, "PONG", "after {skipped}");
            assert_eq!(client.answer().await, "\"next\"");
        }
    }
}

#[tokio::test]
async fn a_client_can_do_without_answers_but_still_gets_messages() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for command in ["CLIENT REPLY SKIP", "INCR n", "INCR n", "CLIENT REPLY OFF", "MGET n", "SUBSCRIBE c", "PING"] {
        client.send(command).await;
    }
    assert_eq!([client.answer().await, client.answer().await], [":2", "[\"subscribe\", \"c\", :1]"]);
    served.connect().await.ask("PUBLISH c x").await;
    expect(&mut client, &["message c x"]).await;
    assert_eq!(client.ask("RESET").await, "RESET");
}
