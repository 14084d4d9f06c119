//! Searches by pattern, and the numbers that the dashboard shows for each key space.

use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;
use serde_json::{Value, json};

use super::Cluster;

impl Cluster {
    /// Stores empty values with these keys below `root`.
    fn fill(&self, root: &str, keys: &[String]) {
        for keys in keys.chunks(1000) {
            let ops: Vec<Value> = keys.iter().map(|key| json!({"op": "put", "key": key, "value": ""})).collect();
            let batch = json!({"ops": ops, "atomic": root != "/v1"}).to_string();
            assert_eq!(self.ask(0, &format!("POST {root}/batch?timeout=60s"), batch.as_bytes()).status, 200);
        }
    }

    /// All matches of a search, and how many keys each request has looked at.
    fn search(&self, root: &str, query: &str) -> (Vec<String>, Vec<u64>) {
        let (mut keys, mut examined, mut cursor) = (Vec::new(), Vec::new(), String::new());
        loop {
            let form = format!("{query}&cursor={cursor}");
            let page = match root {
                "/v1" => self.ask(examined.len(), &format!("GET /v1/search?{form}"), b"").json(),
                _ => self.ask(examined.len(), &format!("POST {root}/search"), form.as_bytes()).json(),
            };
            let items = page["items"].as_array().unwrap_or_else(|| panic!("{page}"));
            keys.extend(items.iter().map(|item| item["key"].as_str().expect("a key").to_owned()));
            examined.push(page["examined"].as_u64().expect("a number"));
            let Some(next) = page["cursor"].as_str() else { return (keys, examined) };
            next.clone_into(&mut cursor);
        }
    }
}

#[test]
fn a_search_gives_each_match_once_at_every_level() {
    for level in [Level::FIRST, Level::NEWEST] {
        let cluster = Cluster::start_at(level, |_| {});
        let keys = ["a*b", "cart:7", "session:1", "session:7", "session:77", "user:7", "user:8"].map(str::to_owned);
        cluster.fill("/v1", &keys);
        assert_eq!(cluster.ask(0, "PUT /v1/kv/%F4%8F%BF%BFinternal:7", b"").status, 201);
        for (pattern, matches) in [
            ("session:*", &["session:1", "session:7", "session:77"][..]),
            ("*:7", &["cart:7", "session:7", "user:7"]),
            ("user:[^7]", &["user:8"]),
            ("a%5C*?", &["a*b"]),
            ("session:7", &["session:7"]),
            ("*:9", &[]),
        ] {
            for limit in [1, 2, 1000] {
                assert_eq!(cluster.search("/v1", &format!("match={pattern}&limit={limit}")).0, matches, "{pattern}");
            }
        }
        assert_eq!(cluster.search("/v1", "match=user:*").1, [2], "only keys with the prefix are looked at");
        for query in [String::new(), format!("match={}", "*".repeat(1025)), "match=*&cursor=!".to_owned()] {
            assert_eq!(cluster.ask(0, &format!("GET /v1/search?{query}"), b"").status, 400, "{query}");
        }
        assert_eq!(cluster.ask(0, "PUT /v1/search?match=*", b"").header("allow"), "GET, HEAD, POST, OPTIONS");
    }
}

#[test]
fn the_work_of_a_request_is_bounded_however_few_keys_match() {
    let cluster = Cluster::new();
    cluster.fill("/v1/db/1", &(0..10_500).map(|nth| format!("k{nth:05}")).collect::<Vec<_>>());
    let (keys, examined) = cluster.search("/v1/db/1", "match=*0499&limit=15");
    assert_eq!(keys, ["k00499", "k10499"]);
    assert!(examined.iter().all(|&keys| keys <= 10_000) && examined.iter().sum::<u64>() == 10_500, "{examined:?}");
    // Each of these keys could take 60 million comparisons.
    cluster.fill("/v1/db/2", &(0..3).map(|nth| format!("{nth}{}", "k".repeat(60_000))).collect::<Vec<_>>());
    assert_eq!(cluster.search("/v1/db/2", &format!("match=*{}", "x".repeat(1000))), (Vec::new(), vec![1, 1, 1]));
}

#[test]
fn keys_and_waiting_clients_are_counted_by_key_space() {
    let cluster = Cluster::new();
    cluster.fill("/v1", &["a", "b", "c"].map(str::to_owned));
    cluster.fill("/v1/db/1", &["d".to_owned()]);
    cluster.retry(|| (cluster.ask(1, "GET /v1/cluster/keys", b"").json()["keys"] == 3).then_some(()));
    let [main, standalone] = cluster.redis_ports;
    let client = |port: u16, db: u8, command: &str| {
        cluster.runtime.block_on(async {
            let mut client = Resp::connect(([127, 0, 0, 1], port).into()).await;
            assert_eq!(client.ask(&format!("SELECT {db}")).await, "OK");
            client.send(command).await;
            client
        })
    };
    let entries = || cluster.ask(0, "GET /v1/cluster", b"").json()["redis_clients"].take();
    let until_counted = |wanted: Value| {
        let numbers = |entry: &Value| json!([entry["db"], entry["blocked"], entry["subscribers"]]);
        let counted = || entries().as_array().into_iter().flatten().map(numbers).collect::<Value>();
        cluster.retry(|| (counted() == wanted).then_some(()));
    };
    let leaving = [client(standalone, 2, "BLPOP jobs 0"), client(main, 0, "SUBSCRIBE a b")];
    let _worker = client(standalone, 2, "BLPOP jobs 0");
    let mut subscriber = client(standalone, 15, "PSUBSCRIBE a*");
    until_counted(json!([[2, 2, 0], [15, 0, 1], [null, 0, 1]]));
    let located = cluster.ask(0, "GET /v1/db/2/locate/jobs", b"").json();
    assert_eq!(entries()[0]["location"]["partition"], located["partition"], "a database without keys has its nodes");
    drop(leaving);
    cluster.runtime.block_on(subscriber.send("PUNSUBSCRIBE"));
    until_counted(json!([[2, 1, 0]]));
}
