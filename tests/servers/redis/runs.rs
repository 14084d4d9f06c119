//! Commands, transactions and scripts that the primary executes: order, contention, watches, and what scripts may do.

use std::sync::Arc;

use futures_util::future::join_all;
use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_testing::wait::bounded;
use jumpgate_types::base::Level;

use super::budget::{eval, pipeline, transaction};
use super::nodes::until;
use super::{Served, talk};

async fn three_nodes() -> Served {
    Served::cluster(3, Level::NEWEST, |_| {}).await
}

#[tokio::test]
async fn nobody_sees_a_later_command_of_a_pipeline_before_an_earlier_one_of_its_tag() {
    let served = three_nodes().await;
    let add = async |node| {
        let mut client = served.connect_to(node).await;
        for _ in 0..30 {
            let locking = async { while client.ask("SET {t}lock 1 NX").await != "OK" {} };
            bounded("the lock is free", locking).await;
            let number: u32 = client.ask("GET {t}n").await.trim_matches('"').parse().unwrap_or(0);
            assert_eq!(
                pipeline(&mut client, &format!("SET {{t}}n {}\nDEL {{t}}lock\n", number + 1)).await,
                ["OK", ":1"]
            );
        }
    };
    join_all((0..3).map(add)).await;
    assert_eq!(served.connect().await.ask("GET {t}n").await, "\"90\"");
}

#[tokio::test]
async fn scripts_and_transactions_on_a_busy_key_never_fail() {
    let served = three_nodes().await;
    let count = async |nth: usize| {
        let mut client = served.connect_to(nth % 3).await;
        for _ in 0..20 {
            let answer = match nth % 4 {
                0 => client.ask("INCR {t}n").await,
                1 => transaction(&mut client, "INCR {t}n\nINCR {t}other\n").await,
                _ => {
                    eval(&mut client, "redis.call('SET', KEYS[1], (redis.call('GET', KEYS[1]) or 0) + 1)", &["{t}n"])
                        .await
                }
            };
            assert!(!answer.contains('!'), "{answer}");
        }
    };
    join_all((0..24).map(count)).await;
    assert_eq!(served.connect().await.ask("MGET {t}n {t}other").await, "[\"480\", \"120\"]");
}

#[tokio::test]
async fn a_watch_notices_a_key_that_came_and_went() {
    let served = three_nodes().await;
    let (mut client, mut other) = (served.connect().await, served.connect_to(1).await);
    assert_eq!(client.ask("WATCH k").await, "OK");
    talk(&mut other, &[("SET k 1", "OK"), ("DEL k", ":1")]).await;
    assert_eq!(transaction(&mut client, "SET k mine\n").await, "nil");
    assert_eq!(client.ask("WATCH k").await, "OK");
    assert_eq!(transaction(&mut client, "SET k mine\n").await, "[OK]");
}

#[tokio::test]
async fn in_a_full_store_only_the_commands_that_add_are_refused() {
    let served = Served::cluster(1, Level::NEWEST, |config| config.limits.memory_bytes = 1 << 20).await;
    let mut client = served.connect().await;
    talk(&mut client, &[("SET {t}a 1", "OK"), ("SET {t}b 1", "OK"), ("SETRANGE {t}zeros 2000000 x", ":2000001")]).await;
    let set = format!("SET {{t}}large {}", "v".repeat(2 << 20));
    let answers = pipeline(&mut client, "GET {t}a\nBITOP NOT {t}large {t}zeros\nDEL {t}b\nGET {t}b\n").await;
    assert!(answers[1].starts_with("!OOM "), "{answers:?}");
    assert_eq!([&answers[0], &answers[2], &answers[3]], ["\"1\"", ":1", "nil"]);
    assert!(client.ask(&set).await.starts_with("!OOM "));
}

#[tokio::test]
async fn a_script_uses_keys_that_it_does_not_name_if_they_share_its_partition() {
    let served = three_nodes().await;
    let mut client = served.connect().await;
    assert_eq!(eval(&mut client, "return redis.call('INCR', '{t}unnamed')", &["{t}a"]).await, ":1");
    assert_eq!(eval(&mut client, "return redis.call('INCR', '{t}unnamed')", &[]).await, ":2");
    let everywhere = "for i = 1, 100 do redis.call('SET', 'key' .. i, 1) end";
    assert!(eval(&mut client, everywhere, &["{t}a"]).await.starts_with('!'));
    assert_eq!(client.ask("KEYS *").await, "[\"{t}unnamed\"]");
    let inside = "SET {t}a 5\nEVAL \"return redis.call('INCR', KEYS[1])\" 1 {t}a\nGET {t}a\n";
    assert_eq!(transaction(&mut client, inside).await, "[OK, :6, \"6\"]");
}

#[tokio::test]
async fn a_script_that_fails_or_never_ends_writes_nothing() {
    let served =
        Served::cluster(3, Level::NEWEST, |config| config.gateway.script_time = std::time::Duration::from_millis(500))
            .await;
    let mut client = served.connect().await;
    for end in [
        "error('no')",
        "while true do pcall(function() while true do end end) end",
        "('a'):rep(99):find(('a*'):rep(40) .. 'b')",
    ] {
        let answer = eval(&mut client, &format!("redis.call('SET', KEYS[1], 1); {end}"), &["k"]).await;
        assert!(answer.starts_with("!ERR "), "{end}: {answer}");
        assert_eq!(client.ask("EXISTS k").await, ":0");
    }
}

#[tokio::test]
async fn the_scripts_of_a_transaction_share_one_time_limit() {
    let served =
        Served::cluster(1, Level::NEWEST, |config| config.gateway.script_time = std::time::Duration::from_millis(500))
            .await;
    for (mut client, keys) in [(served.connect_standalone(0).await, "1 k"), (served.connect().await, "0")] {
        let answer = transaction(&mut client, &format!("EVAL \"while true do end\" {keys}\n").repeat(5)).await;
        assert!(answer.starts_with("!ERR the command took too long"), "{answer}");
    }
}

#[tokio::test]
async fn a_node_knows_what_it_has_evaluated_after_a_flush_if_that_compiles() {
    let served = three_nodes().await;
    let digest = served.connect().await.ask("SCRIPT LOAD return(7)").await.replace('"', "");
    assert_eq!(served.connect().await.ask("SCRIPT FLUSH").await, "OK");
    let mut client = served.connect_to(1).await;
    talk(&mut client, &[("EVAL return(7) 0", ":7"), (&format!("EVALSHA {digest} 0"), ":7")]).await;
    assert!(client.ask("EVAL a 0").await.starts_with("!ERR Error compiling"));
    assert_eq!(client.ask("SCRIPT EXISTS 86f7e437faa5a7fce15d1ddcb9eaeaea377667b8").await, "[:0]");
}

#[tokio::test]
async fn a_loaded_script_is_known_at_every_node_also_after_its_node_has_gone() {
    let mut served = three_nodes().await;
    let digest = served.connect_to(2).await.ask("SCRIPT LOAD return(7)").await.replace('"', "");
    served.stop_node(2).await;
    let call = format!("EVALSHA {digest} 1 k");
    for mut client in [served.connect_to(0).await, served.connect_standalone(1).await] {
        until(async || client.ask("INCR n").await.starts_with(':')).await;
        until(async || client.ask(&call).await == ":7").await;
    }
    assert_eq!(served.connect_to(0).await.ask("SCRIPT FLUSH").await, "OK");
    let mut client = served.connect_to(1).await;
    until(async || client.ask(&call).await.starts_with("!NOSCRIPT ")).await;
}

#[tokio::test]
async fn the_prefix_of_a_token_holds_for_the_keys_that_a_script_does_not_name() {
    let mut served = Served::new().await;
    let token = access::token_of([1; 32]);
    let line = access::line("app", Role::Write, &["mine".to_owned()], &token).expect("it can be written");
    let guard = Arc::new(Guard::new(Access::parse(line.as_bytes()).expect("a good file")));
    served.serve_with(0, GatewayOptions { guard, ..Default::default() }).await;
    let mut client = served.connect().await;
    assert_eq!(client.ask(&format!("AUTH {token}")).await, "OK");
    assert_eq!(eval(&mut client, "return redis.call('INCR', 'mine{t}b')", &["mine{t}a"]).await, ":1");
    for call in ["'GET', 'other{t}'", "'SET', 'other{t}', 1", "'RENAME', 'mine{t}b', 'other{t}'"] {
        for keys in [&["mine{t}a"][..], &[]] {
            let answer = eval(&mut client, &format!("return redis.call({call})"), keys).await;
            assert!(answer.starts_with('!') && answer.contains("token"), "{call}: {answer}");
        }
    }
    assert_eq!(served.connect_to(0).await.ask("KEYS *").await, "[\"mine{t}b\"]");
}
