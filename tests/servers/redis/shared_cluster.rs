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

/// Three nodes. Database 1 names queues. Database 2 is a cache of 1 MiB with a token of its own.
async fn shared(scratch: &Scratch) -> Served {
    let line = |name, role, owner| access::line(name, role, &[], &token(owner)).expect("it can be written");
    let cache = access::line_for_databases(&line("cache", Role::Write, CACHE), &[2]).expect("there is such a database");
    fs::write(scratch.file("tokens"), [line("admin", Role::Admin, ADMIN), cache].join("\n")).expect("a file");
    Served::cluster(3, Level::NEWEST, |config| {
        config.security.tokens_file = Some(scratch.file("tokens"));
        config.cluster.databases[1].queues = vec!["mail".to_owned(), "q:*:wait".to_owned()];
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

/// The body that `node` answers to a GET with the token of `owner`.
async fn get(served: &Served, node: usize, owner: u8, target: &str) -> String {
    let (mut http, head) = (served.http(node), format!("GET {target}\r\nAuthorization: Bearer {}", token(owner)));
    let answer =
        tokio::task::spawn_blocking(move || http.ask(&head, b"")).await.expect("no panic").expect("it answers");
    String::from_utf8(answer.body).expect("text")
}

fn sample(metrics: &str, series: &str) -> Option<u64> {
    metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

#[tokio::test]
async fn named_queues_are_found_behind_many_keys_and_stay_while_they_are_empty() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let mut jobs = client(&served, ADMIN, 1).await;
    for first in [0, 4000, 8000] {
        let pairs = Vec::from_iter((first..first + 4000).map(|nth| format!("q:a:{nth} v")));
        assert_eq!(jobs.ask(&format!("MSET {}", pairs.join(" "))).await, "OK");
    }
    let writes = [("RPUSH q:z:wait 1 2 3", ":3"), ("ZADD q:y:wait 1 a", ":1"), ("XADD q:x:wait 1-1 f v", "\"1-1\"")];
    talk(&mut jobs, &writes).await;
    talk(&mut jobs, &[("SADD q:w:wait a", ":1"), ("RPUSH mailbox 1", ":1"), ("RPUSH q:z:done 1", ":1")]).await;
    let lengths = async |owner| {
        let metrics = get(&served, 1, owner, "/metrics").await;
        let samples =
            metrics.lines().filter_map(|line| line.strip_prefix("jumpgate_queue_length{db=\"1\",name=\"\",key="));
        samples.collect::<Vec<_>>().join(", ").replace(['"', '}'], "")
    };
    until(async || lengths(ADMIN).await == "mail 0, q:x:wait 1, q:y:wait 1, q:z:wait 3").await;
    talk(&mut jobs, &[("DEL q:z:wait", ":1"), ("RPUSH mail a b", ":2")]).await;
    for _ in 0..2 {
        until(async || lengths(ADMIN).await == "mail 2, q:x:wait 1, q:y:wait 1, q:z:wait 0").await;
    }
    assert_eq!(lengths(CACHE).await, "");
    talk(&mut client(&served, CACHE, 2).await, &[("RPUSH own 1", ":1")]).await;
    let own = r#"{"queues":[{"db":2,"key":"own","length":1,"type":"list"}]}"#;
    let parsed = |text: &str| serde_json::from_str::<serde_json::Value>(text).expect("JSON");
    until(async || parsed(&get(&served, 1, CACHE, "/v1/cluster/queues").await) == parsed(own)).await;
}

#[tokio::test]
async fn one_node_tells_of_the_clients_of_another_what_the_token_may_see() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let (mut admin, _cache) = (client(&served, ADMIN, 1).await, client(&served, CACHE, 2).await);
    talk(&mut admin, &[("CONFIG SET slowlog-log-slower-than 0", "OK"), ("SET secret 1", "OK"), ("PING", "PONG")]).await;
    let ask = async |owner, target: &str| -> serde_json::Value {
        serde_json::from_str(&get(&served, 1, owner, target).await).expect("JSON")
    };
    let (here, other) = (ask(ADMIN, "/v1/cluster").await, &served.config.nodes[0].id);
    assert_ne!(here["node"], *other);
    assert_eq!(ask(ADMIN, &format!("/v1/cluster?node={other}")).await["node"], *other);
    assert_eq!(ask(ADMIN, "/v1/cluster?node=nobody").await["status"], 400);
    assert_eq!(ask(ADMIN, "/v1/cluster/clients").await["connections"], 0);
    let all = ask(ADMIN, &format!("/v1/cluster/clients?node={other}")).await;
    assert!(all["connections"] == 2 && all["slow_log"].to_string().contains("SET secret 1"), "{all}");
    let own = ask(CACHE, &format!("/v1/cluster/clients?node={other}")).await;
    assert!(own["connections"] == 1 && own["groups"][0]["db"] == 2 && own["slow_log"].is_null(), "{own}");
    let status = ask(CACHE, "/v1/cluster").await;
    assert!(status["databases"].is_null() && status["database_settings"][0]["name"] == "cache", "{status}");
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
    talk(&mut cache, &[("STRLEN 299", ":10000"), ("GET 0", "nil")]).await;
    let mut evicted = 0;
    for node in 0..3 {
        let metrics = get(&served, node, ADMIN, "/metrics").await;
        evicted += sample(&metrics, "jumpgate_database_evicted_keys_total{db=\"2\",name=\"cache\"}").expect("a sample");
    }
    assert_eq!(format!(":{}", 300 - evicted), cache.ask("DBSIZE").await);
    let metrics = get(&served, 0, ADMIN, "/metrics").await;
    let lookups = [
        "hits_total{db=\"2\",name=\"cache\"}",
        "misses_total{db=\"2\",name=\"cache\"}",
        "hits_total{db=\"1\",name=\"\"}",
    ];
    assert_eq!(lookups.map(|name| sample(&metrics, &format!("jumpgate_database_{name}"))), [2, 1, 1].map(Some));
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
    for command in for_all.into_iter().chain(["MONITOR", "SLOWLOG GET", "SCRIPT FLUSH", "CONFIG RESETSTAT"]) {
        assert!(cache.ask(command).await.starts_with("!NOPERM "), "{command}");
    }
    assert!(cache.ask("FLUSHDB").await.contains("SELECT was refused"));
    assert!(cache.ask("MEMORY STATS").await.contains("\"keys.count\", :0"));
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
async fn a_token_shares_channels_only_with_the_clients_of_its_database() {
    let scratch = Scratch::new();
    let served = shared(&scratch).await;
    let unselected = async |node| {
        let mut client = served.connect_standalone(node).await;
        talk(&mut client, &[(&format!("AUTH {}", token(CACHE)), "OK")]).await;
        client
    };
    let (mut tenant, mut beside, mut apart) =
        (unselected(1).await, client(&served, ADMIN, 2).await, client(&served, ADMIN, 0).await);
    for subscriber in [&mut tenant, &mut beside, &mut apart] {
        assert!(subscriber.ask("SUBSCRIBE results __keyevent@0__:set").await.contains("subscribe"));
        subscriber.answer().await;
    }
    let mut hidden = client(&served, ADMIN, 1).await;
    assert!(hidden.ask("SUBSCRIBE task-17").await.contains("subscribe"));

    let (mut confined, mut of_0, mut of_2) =
        (client(&served, CACHE, 2).await, client(&served, ADMIN, 0).await, client(&served, ADMIN, 2).await);
    until(async || of_2.ask("PUBSUB NUMSUB results task-17").await == r#"["results", :3, "task-17", :1]"#).await;
    let lines = [
        ("PUBSUB CHANNELS [rt]*", r#"["results"]"#),
        ("PUBSUB NUMSUB results task-17", r#"["results", :2, "task-17", :0]"#),
        ("EVAL return(redis.call('pubsub','channels','t*')) 0", "[]"),
    ];
    talk(&mut confined, &lines).await;
    // A message that reaches a wrong subscriber shows in the place of its next one.
    let mut hear = async |publisher: &mut Resp, command: &str, receivers: &str, hearers: [bool; 3]| {
        talk(publisher, &[(command, receivers)]).await;
        for (subscriber, hears) in [&mut tenant, &mut beside, &mut apart].into_iter().zip(hearers) {
            if hears {
                let (message, payload) = (subscriber.answer().await, command.rsplit(' ').next().expect("a word"));
                assert!(message.ends_with(&format!("\"{payload}\"]")), "{command}: {message}");
            }
        }
    };
    hear(&mut of_0, "PUBLISH results of-0", ":2", [false, true, true]).await;
    let refusal = "!NOPERM this token doesn't reach the database of this channel";
    hear(&mut confined, "PUBLISH __keyevent@0__:set forged", refusal, [false; 3]).await;
    hear(&mut confined, "PUBLISH __keyspace@20__:k forged", refusal, [false; 3]).await;
    hear(&mut confined, "PUBLISH __keyevent@2__:set own", ":0", [false; 3]).await;
    hear(&mut confined, "EVAL return(redis.call('publish','results',ARGV[1])) 0 script", ":2", [true, true, false])
        .await;
    hear(&mut unselected(2).await, "PUBLISH results unselected", ":2", [true, true, false]).await;
    hear(&mut of_2, "PUBLISH results of-2", ":3", [true, true, true]).await;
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
        for route in
            ["GET /v1/files/", "PUT /v1/files/a", "POST /v1/backup/part", "POST /v1/functions", "GET /v1/cluster/keys"]
        {
            assert_eq!(status(route), 403, "{route}");
        }
    });
    asking.await.expect("all routes refuse");
}
