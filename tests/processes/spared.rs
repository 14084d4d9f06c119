//! What Redis' eviction policies and flushes leave alone: keys without an expiry, and files.

use std::net::Ipv4Addr;

use jumpgate::config::Config;
use jumpgate_testing::processes::{Cluster, add_redis, add_redis_standalone, contents};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::WhenFull;

fn start(change: impl FnOnce(&mut Config)) -> Cluster {
    Cluster::start_with(1, |config| {
        add_redis(config);
        add_redis_standalone(config);
        change(config);
    })
}

async fn connect(port: u16) -> Resp {
    Resp::connect((Ipv4Addr::LOCALHOST, port).into()).await
}

#[tokio::test]
async fn a_volatile_policy_evicts_no_key_without_an_expiry() {
    // With `evict`, the standalone port calls its policy `volatile-lru` already.
    for (when_full, is_standalone) in [(WhenFull::Refuse, true), (WhenFull::Evict, true), (WhenFull::Refuse, false)] {
        let cluster = start(|config| (config.limits.memory_bytes, config.limits.when_full) = (2 << 20, when_full));
        let lasting = contents("lasting/", 300);
        cluster.put_all(&[0], &lasting);
        let port = if is_standalone { cluster.redis_standalone_port(0) } else { cluster.redis_port(0) };
        let (mut client, value) = (connect(port).await, "v".repeat(20_000));
        assert_eq!(client.ask("CONFIG SET maxmemory-policy volatile-lru").await, "OK");
        for nth in 0..400 {
            assert_eq!(client.ask(&format!("SET cached:{nth} {value} EX 3600")).await, "OK");
        }
        assert_eq!(client.ask("EXISTS cached:0").await, ":0");
        cluster.expect(&[0], &lasting);
    }
}

#[tokio::test]
async fn a_flush_leaves_files_and_folders() {
    for (flush, own_slots_only) in [("FLUSHDB", false), ("FLUSHALL", true)] {
        let cluster = start(|config| config.gateway.own_slots_only = own_slots_only);
        let (mut http, content) = (cluster.http(0), vec![7; 1 << 20]);
        assert_eq!(http.ask("PUT /v1/files/docs/a.bin", &content).expect("it answers").status, 201);
        assert_eq!(http.ask("PUT /v1/files/empty/", b"").expect("it answers").status, 201);
        let mut client = connect(cluster.redis_port(0)).await;
        for set in ["SET key 1", "SET files/no-file 2"] {
            assert_eq!(client.ask(set).await, "OK");
        }
        assert_eq!(client.ask(flush).await, "OK");
        let file = http.ask("GET /v1/files/docs/a.bin", b"").expect("it answers");
        assert!(file.status == 200 && file.body == content, "{flush}: {}", file.status);
        let answers = [
            ("DBSIZE", ":0"),
            ("KEYS *", "[]"),
            ("SCAN 0", "[\"0\", []]"),
            ("RANDOMKEY", "nil"),
            ("KEYS files/*", "[\"files/docs/a.bin\", \"files/empty/\"]"),
        ];
        for (command, answer) in answers {
            assert_eq!(client.ask(command).await, answer, "{command} after {flush}");
        }
    }
}
