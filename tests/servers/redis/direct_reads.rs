//! A primary answers `GET` and `MGET` straight from its table. Clients must not be able to tell.

use std::sync::Arc;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::pool::{Pool, Purpose};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_types::base::{Level, Rng};

use super::budget::{pipeline, transaction};
use super::nodes::until;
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
async fn a_slow_reader_gets_a_long_string_as_it_was_and_is_charged_for_all_of_it() {
    const BYTES: usize = 24 << 20;
    let mut served = Served::cluster(1, Level::NEWEST, |_| {}).await;
    let pool = Pool::new(3 * BYTES);
    served.serve_with(0, GatewayOptions { pool: Some(Arc::clone(&pool)), ..GatewayOptions::default() }).await;
    let (mut writer, mut reader) = (served.connect().await, served.connect().await);
    // Letters, a hole, and a last piece that isn't full.
    let mut value: Vec<u8> = (b'a'..=b'w').cycle().take(BYTES - 7).collect();
    value[100_000..1_000_000].fill(0);
    writer.send_words(&[b"SET", b"long", &value]).await;
    assert_eq!(writer.answer().await, "OK");
    writer.send("GETRANGE long 0 -1").await;
    let expected = writer.answer().await;
    until(async || pool.used_bytes_for(Purpose::Unread) == 0).await;

    reader.send_raw(b"GET long\r\nPING\r\n").await;
    until(async || writer.ask("INFO commandstats").await.contains("cmdstat_get:")).await;
    talk(&mut writer, &[("SETRANGE long 25000000 new", &format!(":{}", value.len())), ("DEL long", ":1")]).await;
    assert!(pool.used_bytes_for(Purpose::Unread) >= value.len());
    assert!(reader.answer().await == expected);
    assert_eq!(reader.answer().await, "PONG");
    until(async || pool.used_bytes_for(Purpose::Unread) == 0).await;
}

#[tokio::test]
async fn a_long_string_that_has_expired_or_lacks_room_is_not_sent() {
    let mut served = Served::cluster(1, Level::NEWEST, |_| {}).await;
    served.serve_with(0, GatewayOptions { pool: Some(Pool::new(10 << 20)), ..GatewayOptions::default() }).await;
    let mut client = served.connect().await;
    talk(&mut client, &[("SETRANGE huge 20000000 v", ":20000001"), ("SETRANGE brief 70000 v", ":70001")]).await;
    let refusal = client.ask("GET huge").await;
    assert!(refusal.starts_with("!ERR"), "{refusal:.50}");
    assert_eq!(client.ask("PEXPIRE brief 1").await, ":1");
    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    assert_eq!(client.ask("GET brief").await, client.ask("GET missing").await);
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
