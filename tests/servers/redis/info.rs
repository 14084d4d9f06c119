//! `INFO` and `CONFIG` at both ports, and the databases in `/v1/cluster`.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_client::client::Client;
use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::telemetry::redis::CommandResult;
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{Database, Key, KeySpace, Operation, Precondition, PutMode, RESERVED};
use jumpgate_types::base::{Blob, EvictInDatabases, Level, WhenFull};
use jumpgate_types::redis::Failure;

use super::nodes::until;
use super::{Served, talk};

const HOUR_MS: u64 = 3_600_000;

/// The fields of `INFO` with these sections.
async fn info(client: &mut Resp, sections: &str) -> BTreeMap<String, String> {
    let text = client.ask(format!("INFO {sections}").trim_end()).await.replace("\\r\\n", "\r\n");
    let fields = text.trim_matches('"').lines().filter_map(|line| line.split_once(':'));
    fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

async fn number(client: &mut Resp, field: &str) -> u64 {
    info(client, "").await[field].parse().expect("a number")
}

/// The lines of `INFO keyspace`, without the average time to live.
async fn keyspace(client: &mut Resp) -> Vec<String> {
    let line = |(name, value): (String, String)| format!("{name}:{}", value.split(",avg_ttl=").next().expect("a part"));
    info(client, "keyspace").await.into_iter().map(line).collect()
}

async fn put(served: &Served, database: Option<u8>, name: &str, ttl_ms: Option<u64>) {
    let space = database.and_then(Database::new).map_or(KeySpace::Main, KeySpace::Database);
    let key = Key::in_space(space, name.as_bytes()).expect("a key");
    let (value, mode, precondition) = (Blob::from_static(b"value"), PutMode::Upsert, Precondition::NONE);
    served
        .ask(Operation::Put { key, value, content_type: None, ttl_ms, mode, precondition })
        .await
        .expect("it is stored");
}

#[tokio::test]
async fn every_node_counts_the_keys_of_its_port_at_once() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    assert!(keyspace(&mut served.connect().await).await.is_empty());
    put(&served, None, &format!("{RESERVED}chunk"), Some(100 * HOUR_MS)).await;
    put(&served, None, "a", Some(HOUR_MS)).await;
    put(&served, None, "b", Some(3 * HOUR_MS)).await;
    put(&served, Some(15), "a", Some(HOUR_MS)).await;
    for node in 0..3 {
        let (mut cluster, mut standalone) = (served.connect_to(node).await, served.connect_standalone(node).await);
        put(&served, None, &format!("key{node}"), None).await;
        assert_eq!(keyspace(&mut cluster).await, [format!("db0:keys={},expires=2", node + 3)]);
        put(&served, Some(1), &format!("key{node}"), None).await;
        let expected = [format!("db1:keys={},expires=0", node + 1), "db15:keys=1,expires=1".to_owned()];
        assert_eq!(keyspace(&mut standalone).await, expected);
    }
    let line = info(&mut served.connect().await, "keyspace").await["db0"].clone();
    let average: u64 = line.rsplit('=').next().and_then(|ms| ms.parse().ok()).expect("a time");
    assert!((2 * HOUR_MS - 600_000..2 * HOUR_MS + 60_000).contains(&average), "{line}");
}

#[tokio::test]
async fn the_status_has_the_databases_also_when_a_primary_has_died() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    put(&served, Some(3), "a", Some(HOUR_MS)).await;
    put(&served, Some(3), "b", None).await;
    let urls: Vec<String> = served.config.nodes.iter().map(|node| node.advertise.clone()).collect();
    let databases = async |node: usize| {
        Client::new(vec![urls[node].clone()]).expect("a client").full_status().await.expect("a status").databases
    };
    // Backups learn of a commit a moment later.
    for node in 0..3 {
        until(async || databases(node).await.iter().map(|it| (it.db, it.keys, it.expiring)).eq([(3, 2, 1)])).await;
    }
    let database = databases(0).await.remove(0);
    let primary = database.primary.clone().expect("a primary");
    assert!(database.bytes > 0 && database.in_sync.len() == 2 && database.in_sync.contains(&primary), "{database:?}");
    let dead = served.config.node(&primary).expect("a node").index();
    served.stop_node(dead).await;
    let alive = (dead + 1) % 3;
    until(async || keyspace(&mut served.connect_standalone(alive).await).await == ["db3:keys=2,expires=1"]).await;
    until(async || databases(alive).await.iter().any(|it| it.primary.as_ref().is_some_and(|new| *new != primary)))
        .await;
}

#[tokio::test]
async fn before_the_upgrade_the_keys_are_estimated() {
    let served = Served::cluster(3, Level::SECOND, |_| {}).await;
    let mut client = served.connect().await;
    talk(&mut client, &[("MSET a 1 b 2 c 3", "OK")]).await;
    until(async || keyspace(&mut client).await == ["db0:keys=3,expires=0"]).await;
    assert!(keyspace(&mut served.connect_standalone(0).await).await.is_empty());
}

#[tokio::test]
async fn an_expired_key_counts_once_in_the_cluster() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    put(&served, None, &format!("{RESERVED}chunk"), Some(1)).await;
    for (database, name) in [(None, "a"), (None, "b"), (Some(2), "a")] {
        put(&served, database, name, Some(1)).await;
    }
    // Then every copy has applied every delete.
    until(async || {
        let statuses = futures_util::future::join_all((0..3).map(async |node| served.core(node).status().await)).await;
        statuses.iter().flat_map(|status| &status.nodes).all(|node| node.keys == Some(0))
            && (0..3).map(|node| served.core(node).usage().expired_keys).sum::<u64>() >= 3
    })
    .await;
    let mut expired = 0;
    for node in 0..3 {
        expired += number(&mut served.connect_standalone(node).await, "expired_keys").await;
    }
    assert_eq!(expired, 3);
}

#[tokio::test]
async fn each_port_says_what_it_is() {
    let served = Served::cluster(1, Level::NEWEST, |config| config.limits.when_full = WhenFull::Evict).await;
    let standalone = served.standalone_address(0);
    let ports =
        [(served.redis, ["cluster", "1", "allkeys-lru"], "1"), (standalone, ["standalone", "0", "volatile-lru"], "16")];
    for (address, expected, databases) in ports {
        let mut client = Resp::connect(address).await;
        let fields = info(&mut client, "").await;
        assert_eq!(["redis_mode", "cluster_enabled", "maxmemory_policy"].map(|name| &fields[name]), expected);
        assert_eq!(fields["tcp_port"], address.port().to_string());
        let fixed = ["arch_bits", "loading", "maxmemory_human", "role", "connected_slaves"].map(|name| &fields[name]);
        assert_eq!(fixed, ["64", "0", "2.00G", "master", "0"]);
        assert!(fields["used_cpu_user"].parse::<f64>().is_ok() && fields["used_memory_rss"] != "0", "{fields:?}");
        let settings = format!("[\"databases\", \"{databases}\", \"maxmemory-policy\", \"{}\"]", expected[2]);
        assert_eq!(client.ask("CONFIG GET DATA* maxmemory-* databases").await, settings);
    }
}

#[tokio::test]
async fn only_a_node_that_loads_has_the_fields_of_a_load() {
    let mut served = Served::unstarted(3, Level::NEWEST, |_| {});
    served.start_node(0);
    let mut client = served.connect_standalone(0).await;
    let fields = info(&mut client, "persistence").await;
    assert_eq!(["loading", "loading_loaded_perc", "loading_eta_seconds"].map(|name| &fields[name]), ["1", "0.00", "1"]);
    served.start_node(1);
    served.start_node(2);
    served.until_ready().await;
    let fields = info(&mut client, "persistence").await;
    assert!(fields["loading"] == "0" && !fields.contains_key("loading_start_time"), "{fields:?}");
}

#[tokio::test]
async fn databases_may_evict_all_keys() {
    let served = Served::cluster(1, Level::NEWEST, |config| {
        (config.limits.when_full, config.limits.evict_in_databases) = (WhenFull::Evict, EvictInDatabases::All);
    });
    let served = served.await;
    let lines = [
        ("CONFIG GET maxmemory-policy", "[\"maxmemory-policy\", \"allkeys-lru\"]"),
        ("CONFIG SET maxmemory-policy volatile-lru", "OK"),
        ("CONFIG GET maxmemory-policy", "[\"maxmemory-policy\", \"volatile-lru\"]"),
    ];
    talk(&mut served.connect_standalone(0).await, &lines).await;
}

#[tokio::test]
async fn a_volatile_policy_is_refused_while_an_earlier_release_may_run() {
    for (nodes, answer) in [(1, "OK"), (2, "Finish the upgrade first: jumpgate upgrade --finish")] {
        let served = Served::cluster(nodes, Level::SEVENTH, |_| {}).await;
        let given = served.connect_standalone(0).await.ask("CONFIG SET maxmemory-policy volatile-ttl").await;
        assert!(given.ends_with(answer), "{given}");
    }
}

#[tokio::test]
async fn the_peak_of_memory_stays_when_keys_go() {
    let served = Served::cluster(1, Level::NEWEST, |config| config.limits.memory_bytes = 16 << 20).await;
    let mut client = served.connect().await;
    assert_eq!(client.ask(&format!("SET a {}", "v".repeat(3 << 20))).await, "OK");
    until(async || number(&mut client, "used_memory").await >= 3 << 20).await;
    assert_eq!(client.ask("DEL a").await, ":1");
    until(async || number(&mut client, "used_memory").await < 1 << 20).await;
    assert!(number(&mut client, "used_memory_peak").await >= 3 << 20);
}

#[tokio::test]
async fn config_set_takes_the_memory_and_current_values_and_names_the_step_for_others() {
    let served = Served::cluster(1, Level::NEWEST, |config| config.limits.memory_bytes = 1 << 30).await;
    let password = "!ERR Unknown option for CONFIG SET - 'requirepass': `jumpgate token` makes a password; add its line to \
                    [security] tokens_file, which running nodes read again";
    let lines = [
        ("CONFIG GET maxmemory", "[\"maxmemory\", \"1073741824\"]"),
        ("CONFIG SET maxmemory 1gb", "OK"),
        ("CONFIG SET MAXMEMORY 1024MB maxmemory-policy NoEviction timeout 0", "OK"),
        ("CONFIG SET maxmemory 1073741824", "OK"),
        ("CONFIG SET maxmemory 1g", "OK"),
        ("CONFIG SET maxmemory 2gb requirepass secret", password),
        ("CONFIG SET maxmemory 1kb", "!ERR CONFIG SET failed: 'maxmemory' takes a size from 1mb to 1048576gb, or 0"),
        ("CONFIG SET maxmemory much", "!ERR CONFIG SET failed: 'maxmemory' takes a size such as 512mb"),
        ("CONFIG GET maxmemory", "[\"maxmemory\", \"1000000000\"]"),
        (
            "CONFIG SET appendonly yes",
            "!ERR CONFIG SET failed: 'appendonly' is 'no'; change [cluster] journal in cluster.toml, then restart the nodes one by one",
        ),
        ("CONFIG SET hz 10", "!ERR Unknown option for CONFIG SET - 'hz': jumpgate has no such setting"),
        ("CONFIG SET timeout", "!ERR wrong number of arguments for 'config|set' command"),
        ("CONFIG SET timeout 0 save", "!ERR syntax error"),
        ("CONFIG GET", "!ERR wrong number of arguments for 'config|get' command"),
        ("CONFIG GET nothing", "[]"),
    ];
    talk(&mut served.connect_standalone(0).await, &lines).await;
}

#[tokio::test]
async fn a_reset_of_the_statistics_leaves_the_metrics_alone() {
    let options = GatewayOptions::default();
    let traffic = std::sync::Arc::clone(&options.traffic);
    let served = Served::start(options).await;
    let mut client = served.connect().await;
    let count = |result| {
        traffic.redis.on_lookups(5, 2);
        traffic.redis.on_command("other", 500, Duration::from_micros(3), result);
        traffic.redis.on_error(&Failure::generic("a mistake"));
    };
    [CommandResult::Done, CommandResult::Failed, CommandResult::Rejected].into_iter().for_each(count);
    let names = ["keyspace_hits", "keyspace_misses", "cmdstat_other", "errorstat_ERR"];
    let fields = info(&mut client, "all").await;
    let calls = "calls=2,usec=6,usec_per_call=3.00,rejected_calls=1,failed_calls=1";
    assert_eq!(names.map(|name| &fields[name]), ["15", "6", calls, "count=3"]);
    assert!(!info(&mut client, "").await.contains_key("cmdstat_other"), "as in Redis, only on request");
    assert_eq!(number(&mut client, "total_commands_processed").await, 2);

    assert_eq!(client.ask("CONFIG RESETSTAT").await, "OK");
    let fields = info(&mut client, "stats commandstats errorstats").await;
    assert_eq!(names.map(|name| fields.get(name).map(String::as_str)), [Some("0"), Some("0"), None, None]);
    assert_eq!(fields["total_commands_processed"], "1");
    count(CommandResult::Done);
    assert_eq!((number(&mut client, "keyspace_hits").await, traffic.redis.lookups().hits), (5, 20));
}
