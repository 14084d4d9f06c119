//! Applications share a cluster: each database has its own limit, and each token its own databases.

use std::fs;

use jumpgate_gateway::access::{self, Role};
use jumpgate_testing::processes::Scratch;
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::{DatabaseLimit, Level, WhenFull};

use super::nodes::until;
use super::{Served, talk};

const REFUSED: &str = "!NOPERM this token is limited to database 2";
const ADMIN: u8 = 0;
const CACHE: u8 = 2;

fn token(owner: u8) -> String {
    access::token_of([owner; 32])
}

/// Three nodes. Database 2 is a cache of 1 MiB with a token of its own.
async fn shared(scratch: &Scratch) -> Served {
    let line = |name, role, owner| access::line(name, role, &[], &token(owner)).expect("it can be written");
    let cache = access::line_for_databases(&line("cache", Role::Write, CACHE), &[2]).expect("there is such a database");
    fs::write(scratch.file("tokens"), [line("admin", Role::Admin, ADMIN), cache].join("\n")).expect("a file");
    Served::cluster(3, Level::NEWEST, |config| {
        config.security.tokens_file = Some(scratch.file("tokens"));
        config.cluster.databases[2].name = Some("cache".to_owned());
        config.cluster.databases[2].limit =
            DatabaseLimit { memory_bytes: Some(1 << 20), when_full: Some(WhenFull::Evict) };
    })
    .await
}

async fn client(served: &Served, owner: u8, database: u8) -> Resp {
    let mut client = served.connect_standalone(0).await;
    talk(&mut client, &[(&format!("AUTH {}", token(owner)), "OK"), (&format!("SELECT {database}"), "OK")]).await;
    client
}

#[tokio::test]
async fn a_cache_stays_within_its_limit_and_says_so_to_its_clients() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let (mut other, mut cache) = (client(&served, ADMIN, 1).await, client(&served, CACHE, 2).await);
    talk(&mut other, &[("SET session 1 EX 1000", "OK")]).await;
    for nth in 0..300 {
        assert_eq!(cache.ask(&format!("SET {nth} {}", "v".repeat(10_000))).await, "OK");
    }
    let lines = [
        ("DBSIZE", ":95..=105"),
        ("EXISTS 299", ":1"),
        ("CONFIG GET maxmemory", "[\"maxmemory\", \"1048576\"]"),
        ("CONFIG GET maxmemory-policy", "[\"maxmemory-policy\", \"allkeys-lru\"]"),
    ];
    talk(&mut cache, &lines).await;
    talk(
        &mut other,
        &[("EXISTS session", ":1"), ("CONFIG GET maxmemory-policy", "[\"maxmemory-policy\", \"noeviction\"]")],
    )
    .await;
    let info = cache.ask("INFO").await;
    assert!(info.contains("maxmemory:1048576") && info.contains("db2:") && !info.contains("db1:"), "{info}");
    let (mut http, head) = (served.http(0), format!("GET /metrics\r\nAuthorization: Bearer {}", token(ADMIN)));
    let metrics =
        tokio::task::spawn_blocking(move || http.ask(&head, b"")).await.expect("no panic").expect("it answers");
    let metrics = String::from_utf8_lossy(&metrics.body);
    assert!(metrics.contains("jumpgate_database_limit_bytes{db=\"2\",name=\"cache\"} 1048576\n"), "{metrics}");
    assert!(metrics.contains("jumpgate_database_keys{db=\"1\",name=\"\"} 1\n"), "{metrics}");
}

#[tokio::test]
async fn no_command_takes_a_token_out_of_its_database() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let mut other = client(&served, ADMIN, 0).await;
    talk(&mut other, &[("SET k 1", "OK")]).await;
    for mut outside in [served.connect_standalone(1).await, served.connect_to(1).await] {
        talk(&mut outside, &[(&format!("AUTH {}", token(CACHE)), "OK"), ("PING", "PONG")]).await;
        for command in
            ["GET k", "SET k 2", "KEYS *", "DBSIZE", "FLUSHDB", "WATCH k", "EVAL return 0", "BLPOP k 1", "SELECT 0"]
        {
            assert_eq!(outside.ask(command).await, REFUSED, "{command}");
        }
    }
    let mut cache = client(&served, CACHE, 2).await;
    talk(&mut cache, &[("SET k 3", "OK"), ("FLUSHDB", "OK"), ("DBSIZE", ":0"), ("SELECT 1", REFUSED)]).await;
    let for_all = [
        "FLUSHALL",
        "FUNCTION LOAD x",
        "CLIENT UNBLOCK 1",
        "CONFIG SET notify-keyspace-events Ex",
        "CONFIG SET slowlog-max-len 1",
    ];
    for command in for_all.into_iter().chain(["MONITOR", "SLOWLOG GET", "SCRIPT FLUSH"]) {
        assert!(cache.ask(command).await.starts_with("!NOPERM "), "{command}");
    }
    assert!(cache.ask("FLUSHDB").await.contains("SELECT was refused"));
    assert!(!cache.ask("CLIENT LIST").await.contains("user=admin"));
    talk(&mut other, &[("GET k", "\"1\"")]).await;
}

#[tokio::test]
async fn a_token_hears_only_of_the_keys_of_its_database() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let (mut subscriber, mut tracker) = (client(&served, CACHE, 2).await, client(&served, CACHE, 2).await);
    let mut writer = client(&served, ADMIN, 1).await;
    talk(&mut writer, &[("CONFIG SET notify-keyspace-events KA", "OK")]).await;
    assert!(subscriber.ask("PSUBSCRIBE __keyspace@*").await.contains("psubscribe"));
    tracker.ask("HELLO 3").await;
    until(async || tracker.ask("CLIENT TRACKING ON BCAST").await == "OK").await;
    // This subscriber shows when the first event is out.
    let mut watcher = client(&served, ADMIN, 1).await;
    assert!(watcher.ask("PSUBSCRIBE __keyspace@*").await.contains("psubscribe"));
    talk(&mut writer, &[("SET secret 1", "OK")]).await;
    assert!(watcher.answer().await.contains("secret"));
    talk(&mut writer, &[("SELECT 2", "OK"), ("SET own 1", "OK")]).await;
    for client in [&mut subscriber, &mut tracker] {
        let first = client.answer().await;
        assert!(first.contains("own"), "{first}");
    }
}

#[tokio::test]
async fn no_route_takes_a_token_out_of_its_database() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let mut http = served.http(0);
    let asking = tokio::task::spawn_blocking(move || {
        let mut status = |route: &str| {
            http.ask(&format!("{route}\r\nAuthorization: Bearer {}", token(CACHE)), b"").expect("it answers").status
        };
        assert_eq!(
            [status("PUT /v1/db/2/kv/k"), status("GET /v1/db/2/kv/k"), status("GET /v1/db/2/kv")],
            [201, 200, 200]
        );
        for root in ["/v1", "/v1/binary", "/v1/db/1"] {
            let routes =
                ["PUT /kv/k", "GET /kv/k", "DELETE /kv/k", "GET /kv", "DELETE /kv?prefix=k", "GET /search?match=*"];
            for route in
                routes.into_iter().chain(["GET /members/k", "GET /held", "GET /feed", "GET /feed/sse", "GET /locate/k"])
            {
                let route = route.replacen(' ', &format!(" {root}"), 1);
                assert_eq!(status(&route), 403, "{route}");
            }
        }
        for route in ["GET /v1/files/", "PUT /v1/files/a", "POST /v1/backup/part", "POST /v1/functions"] {
            assert_eq!(status(route), 403, "{route}");
        }
    });
    asking.await.expect("all routes refuse");
}
