//! A primary answers `GET` and `MGET` straight from its table. Clients must not be able to tell.

use std::sync::Arc;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_types::base::{Level, Rng};

use super::budget::{pipeline, transaction};
use super::{Served, talk};

const KEYS: [&str; 8] = ["short", "empty", "shared", "large", "missing", "expiring", "pieces", "list"];

#[tokio::test]
async fn pipelined_reads_get_the_replies_that_a_transaction_gets_at_each_node_and_port() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut rng = Rng::new(1);
    for node in 0..3 {
        for mut client in [served.connect_standalone(node).await, served.connect_to(node).await] {
            let setup = "SET {k}short v\nSET {k}empty \"\"\nSETRANGE {k}shared 2000 v\nSETRANGE {k}large 60000 v\n\
                         SET {k}expiring v EX 999\nSETRANGE {k}pieces 70000 v\nRPUSH {k}list v\n";
            pipeline(&mut client, setup).await;
            for round in 0..12 {
                client.ask(&format!("HELLO {}", 2 + round % 2)).await;
                // The last keys end a direct read, so most rounds do without them.
                let key = |rng: &mut Rng| format!(" {{k}}{}", KEYS[rng.below([2, 6, 6, 8][round / 3]) as usize]);
                let line = |rng: &mut Rng| match rng.below(20) {
                    0 => format!("MGET{}\n", (0..=rng.below(30)).map(|_| key(rng)).collect::<String>()),
                    _ => format!("GET{}\n", key(rng)),
                };
                let lines: String = (0..80).map(|_| line(&mut rng)).collect();
                let replies = format!("[{}]", pipeline(&mut client, &lines).await.join(", "));
                assert!(replies == transaction(&mut client, &lines).await, "node {node}: {lines}");
            }
        }
    }
}

#[tokio::test]
async fn a_pipeline_of_reads_may_be_cut_anywhere() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    talk(&mut client, &[("SET a 1", "OK"), ("RPUSH l x", ":1")]).await;
    let rest = b"*2\r\n$3\r\nget\r\n$1\r\na\r\nGET a b\r\nGET a\r\n";
    for (first, reply) in [("GET a\r\n", "\"1\""), ("GET l\r\n", "!WRONGTYPE")] {
        for (arrived, late) in (0..rest.len()).map(|at| rest.split_at(at)) {
            client.send_raw(&[first.as_bytes(), arrived].concat()).await;
            assert!(client.answer().await.starts_with(reply));
            client.send_raw(late).await;
            for reply in ["\"1\"", "!ERR wrong number of arguments for 'get' command", "\"1\""] {
                assert_eq!(client.answer().await, reply);
            }
        }
    }
}

#[tokio::test]
async fn reads_keep_to_their_token_until_it_is_revoked() {
    let token = |owner| access::token_of([owner; 32]);
    let tokens = |owner| {
        let line = access::line("app", Role::Write, &["own".into()], &token(owner)).expect("it can be written");
        Access::parse(line.as_bytes()).expect("it is valid")
    };
    let guard = Arc::new(Guard::new(tokens(1)));
    let served = Served::start(GatewayOptions { guard: Arc::clone(&guard), ..GatewayOptions::default() }).await;
    let mut client = served.connect().await;
    talk(&mut client, &[(&format!("AUTH {}", token(1)), "OK"), ("SET own 1", "OK")]).await;
    for foreign in ["GET other", "MGET own other"] {
        let replies = pipeline(&mut client, &format!("GET own\n{foreign}\nGET own\n")).await;
        assert!(replies[0] == "\"1\"" && replies[1].starts_with("!NOPERM") && replies[2] == "\"1\"", "{replies:?}");
    }
    guard.replace(tokens(2));
    assert!(client.ask("GET own").await.starts_with("!NOAUTH"));
}

#[tokio::test]
async fn reads_are_counted_and_logged() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    talk(&mut client, &[("SET a 1", "OK"), ("CONFIG SET slowlog-log-slower-than 0", "OK")]).await;
    pipeline(&mut client, "GET a\nGET b\nMGET a a c\n").await;
    let shown = client.ask("SLOWLOG GET 3").await + &client.ask("INFO everything").await;
    let logged = [r#"["GET", "a"]"#, r#"["GET", "b"]"#, r#"["MGET", "a", "a", "c"]"#];
    let counted = ["keyspace_hits:3", "keyspace_misses:2", "cmdstat_get:calls=2,", "cmdstat_mget:calls=1,"];
    logged.iter().chain(&counted).for_each(|part| assert!(shown.contains(part), "{part}: {shown}"));
}
