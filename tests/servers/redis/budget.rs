//! The memory and the time that commands may take from a node.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::pool::Pool;
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::until;
use super::{Served, talk};

const MIB: usize = 1 << 20;
const TOO_LARGE: &str = "!ERR this would build more than 25165824 bytes of values and answers; do less at once";
const IN_USE: &str = "!UNAVAILABLE the memory for large commands is in use";

/// A node with a budget of 24 MiB.
async fn small_node() -> Served {
    small_node_at(Level::NEWEST).await
}

/// Below level 3, the gateway builds what commands write.
async fn small_node_at(level: Level) -> Served {
    let mut served = Served::cluster(1, level, |_| {}).await;
    served.serve_with(0, GatewayOptions { bodies_bytes_max: 24 * MIB, ..Default::default() }).await;
    served
}

/// Sends the lines at once, and returns their answers.
pub(super) async fn pipeline(client: &mut Resp, lines: &str) -> Vec<String> {
    client.send_raw(lines.as_bytes()).await;
    let mut answers = Vec::new();
    for _ in lines.lines() {
        answers.push(client.answer().await);
    }
    answers
}

/// The answer to `EXEC`.
pub(super) async fn transaction(client: &mut Resp, lines: &str) -> String {
    pipeline(client, &format!("MULTI\n{lines}EXEC\n")).await.pop().expect("an answer")
}

pub(super) async fn eval(client: &mut Resp, script: &str, keys: &[&str]) -> String {
    pipeline(client, &format!("EVAL \"{script}\" {} {}\n", keys.len(), keys.join(" "))).await.remove(0)
}

#[tokio::test]
async fn commands_that_build_too_much_together_change_nothing() {
    let served = small_node_at(Level::SECOND).await;
    let mut client = served.connect().await;
    // Whole pieces must not just fill the pool, of which the queued commands take a little.
    let piece = MIB + 4096;
    assert_eq!(client.ask(&format!("SETRANGE {{t}}big {} x", piece - 1)).await, format!(":{piece}"));
    let each = |line: &dyn Fn(usize) -> String| (0..30).map(line).collect::<String>();
    for lines in [
        each(&|nth| format!("SETRANGE {{t}}{nth} {MIB} x\n")) + &each(&|nth| format!("SET {{t}}{nth} x\n")),
        format!("SETRANGE {{t}}a {piece} x\nSET {{t}}a x\n").repeat(30),
        "COPY {t}big {t}a REPLACE\nAPPEND {t}a x\n".repeat(30),
        "APPEND {t}big x\nGET {t}big\n".repeat(30),
    ] {
        let answer = transaction(&mut client, &lines).await;
        assert!(answer.contains(TOO_LARGE) && !answer.contains([':', '"']), "{lines:.40}: {answer:.200}");
    }
    for step in [
        "redis.pcall('SETRANGE', KEYS[1], 2^20, 'x') redis.pcall('SET', KEYS[1], 'x')",
        "all[i] = piece .. i",
        "all[i] = piece",
    ] {
        let script = format!(
            "redis.call('SET', KEYS[1], 'x') local all, piece = {{}}, ('x'):rep(1024):rep(1024) \
             for i = 1, 30 do {step} end return all"
        );
        let answer = eval(&mut client, &script, &["{t}a"]).await;
        assert!(answer == TOO_LARGE, "{step}: {answer:.200}");
    }
    talk(&mut client, &[("KEYS *", "[\"{t}big\"]"), ("STRLEN {t}big", &format!(":{piece}"))]).await;
}

#[tokio::test]
async fn large_work_that_needs_little_at_a_time_succeeds() {
    let served = small_node().await;
    let mut client = served.connect().await;
    assert_eq!(client.ask(&format!("SETRANGE k0 {MIB} x")).await, format!(":{}", MIB + 1));
    let turns = "APPEND k0 z\nGETRANGE k0 -1 -1\nSETRANGE k0 7 z\n".repeat(100);
    let last = |appended: usize| [format!(":{}", MIB + appended), "\"z\"".to_owned(), format!(":{}", MIB + appended)];
    assert_eq!(pipeline(&mut client, &turns).await[297..], last(101));
    assert!(transaction(&mut client, &turns).await.ends_with(&format!("{}]", last(201).join(", "))));
    let script = "for i = 1, 100 do redis.call('APPEND', KEYS[1], 'z') redis.call('GETRANGE', KEYS[1], -1, -1) end";
    assert_eq!(eval(&mut client, script, &["k0"]).await, "nil");
    assert_eq!(eval(&mut client, "return #redis.call('GET', KEYS[1])", &["k0"]).await, format!(":{}", MIB + 301));

    let parts = pipeline(&mut client, &"GETRANGE k0 0 399999\n".repeat(70)).await;
    assert!(parts.iter().all(|part| part.len() > 400_000), "{:.100}", parts[0]);
}

#[tokio::test]
async fn the_keys_of_a_pipeline_take_turns_with_the_budget() {
    let served = Served::start(GatewayOptions { bodies_bytes_max: MIB, ..Default::default() }).await;
    let mut client = served.connect().await;
    for (command, rest, length) in [("SETRANGE", "99999 x", ":100000"), ("APPEND", "y", ":100001")] {
        let lines: String = (0..30).map(|nth| format!("{command} k{nth} {rest}\n")).collect();
        assert_eq!(pipeline(&mut client, &lines).await, [length; 30]);
    }
}

#[tokio::test]
#[ignore = "takes long: run with --include-ignored"]
async fn clients_share_one_budget_and_small_commands_go_on_when_it_is_used_up() {
    let served = small_node_at(Level::SECOND).await;
    let (mut slow, mut client) = (served.connect().await, served.connect().await);
    // Its answers stay in memory, because it doesn't read them.
    let turns = "APPEND held x\nGET held\n".repeat(21);
    slow.send_raw(format!("MULTI\nSETRANGE held {MIB} x\n{turns}EXEC\n").as_bytes()).await;
    until(async || client.ask("EXISTS held").await == ":1").await;

    let (build, script) = (format!("SETRANGE {{t}}a {} x\n", 4 * MIB), "return #('x'):rep(1024):rep(1024)");
    assert_eq!(eval(&mut client, script, &[]).await, IN_USE);
    assert_eq!(transaction(&mut client, &format!("SET {{t}}b 1\n{build}")).await, IN_USE);
    let answer = pipeline(&mut client, &build).await.remove(0);
    assert!(answer.starts_with("!UNAVAILABLE ") && answer.contains("memory for large commands"), "{answer}");
    talk(&mut client, &[("EXISTS {t}a {t}b", ":0"), ("SETRANGE small 9999 x", ":10000")]).await;
    assert_eq!(eval(&mut client, "return redis.call('INCR', KEYS[1])", &["n"]).await, ":1");

    drop(slow);
    until(async || eval(&mut client, script, &[]).await == format!(":{MIB}")).await;
}

#[tokio::test]
async fn unread_answers_of_a_primary_count_and_small_commands_go_on() {
    let (mut served, pool) = (Served::cluster(1, Level::NEWEST, |_| {}).await, Pool::new(30 * MIB));
    served.serve_with(0, GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    let mut client = served.connect_standalone(0).await;
    let reads = "GET held\n".repeat(40);
    assert!(transaction(&mut client, &format!("SETRANGE held {MIB} x\n{reads}")).await.contains("too large together"));
    assert_eq!(client.ask("EXISTS held").await, ":0");

    let (mut slow, mut client) = (served.connect().await, served.connect().await);
    // Each reply has a value of its own.
    let turns = |count| "APPEND held x\nGET held\n".repeat(count);
    slow.send_raw(format!("MULTI\nSETRANGE held {MIB} x\n{}EXEC\n", turns(20)).as_bytes()).await;
    until(async || pool.used_bytes() > 8 * MIB).await;
    assert_eq!(eval(&mut client, "return redis.call('INCR', KEYS[1])", &["n"]).await, ":1");
    let (large, refusals) = (turns(5), pool.refusals());
    until(async || transaction(&mut client, &large).await.len() > 4 * MIB).await;
    assert!(pool.refusals() > refusals, "the reply to a write arrives although it has no room");
    drop(slow);
    until(async || pool.used_bytes() < MIB).await;
}

#[tokio::test]
async fn commands_count_with_the_size_that_they_have_once_they_are_parsed() {
    let served = small_node().await;
    let mut client = served.connect().await;
    let exists = |keys| format!("EXISTS{}", " a".repeat(keys));
    assert_eq!(client.ask(&exists(200_000)).await, TOO_LARGE);
    assert_eq!(client.ask(&exists(2000)).await, ":0");
    let lines = format!("SET a 1\n{}", format!("{}\n", exists(500)).repeat(400));
    assert!(transaction(&mut client, &lines).await.starts_with("!EXECABORT "));
    assert!(client.ask(&format!("COMMAND INFO{}", " get".repeat(5000))).await.starts_with("!ERR ask for at most "));
    assert_eq!(client.ask("GET a").await, "nil");
}

#[tokio::test]
async fn values_from_other_nodes_count_while_they_wait() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut client = served.connect().await;
    let keys: Vec<String> = (0..400).map(|nth| format!("k{nth}")).collect();
    for key in &keys {
        until(async || client.ask(&format!("SETRANGE {key} 65535 x")).await == ":65536").await;
    }
    // The leader reads from its backups, too.
    let node = (0..3).find(|node| !served.core(*node).health().leader).expect("a follower");
    served.serve_with(node, GatewayOptions { bodies_bytes_max: 4 * MIB, ..Default::default() }).await;
    let mut client = served.connect().await;
    let answer = client.ask(&format!("MGET {}", keys.join(" "))).await;
    assert!(answer.starts_with("!UNAVAILABLE ") && answer.ends_with(" is in use"), "{answer:.100}");
    let answers =
        pipeline(&mut client, &keys.iter().map(|key| format!("GETRANGE {key} -1 -1\n")).collect::<String>()).await;
    assert_eq!(answers, vec!["\"x\""; keys.len()]);
}

#[tokio::test]
async fn the_length_of_a_pattern_does_not_multiply_with_the_keys() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    let lines: String = (0..100).map(|nth| format!("SET {}{nth} 1\n", "a".repeat(1000))).collect();
    pipeline(&mut client, &lines).await;
    // Each byte of each key would be compared with the whole set: 10¹¹ steps.
    let pattern = format!("*[{}]", "b".repeat(MIB));
    for (command, answer) in [("KEYS", "[]"), ("SCAN 0 MATCH", "[\"0\", []]"), ("CONFIG GET", "[]")] {
        let command = format!("{command} {pattern}");
        let given = tokio::time::timeout(Duration::from_secs(60), client.ask(&command)).await;
        assert_eq!(given.expect("it ends"), answer);
    }
    assert_eq!(client.ask(&format!("KEYS {}", "a".repeat(2000))).await, "[]");
}
