//! What clients of Redis Cluster are told, and commands on several keys with one tag.

use jumpgate::config::{Config, GatewayConfig};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::{HASH_SLOTS, Level, Slot, hash_slot};

use super::nodes::{at_levels_from, until};
use super::{Served, talk};

#[tokio::test]
async fn clients_are_told_which_node_serves_which_slots() {
    // Clients can't reach the third node, so the node that they ask claims its slots.
    let served = Served::cluster(3, Level::NEWEST, |config| config.nodes[2].redis = None).await;
    let map = || served.core(0).slot_map().expect("there are hash slots");
    until(async || (0..3).all(|node| map().by_hash_slot().any(|slot| slot == Slot(node)))).await;
    let (mut client, mut other) = (served.connect().await, served.connect_to(1).await);
    let ids = [client.ask("CLUSTER MYID").await, other.ask("CLUSTER MYID").await];
    assert!(ids[0] != ids[1] && ids.iter().all(|id| id.trim_matches('"').len() == 40), "{ids:?}");
    let port = |node: usize| served.config.nodes[node].redis.as_ref().expect("it has one").port;
    let expected = || {
        let nodes: Vec<usize> = map().by_hash_slot().map(|slot| slot.index() % 2).collect();
        let mut next = 0;
        let ranges = nodes.chunk_by(|one, other| one == other).map(|range| {
            let (first, node) = (next, range[0]);
            next += range.len();
            format!("[:{first}, :{}, [\"127.0.0.1\", :{}, {}, []]]", next - 1, port(node), ids[node])
        });
        let ranges = ranges.collect::<Vec<_>>().join(", ");
        assert_eq!(next, usize::from(HASH_SLOTS));
        format!("[{ranges}]")
    };
    // Partitions may still move.
    until(async || client.ask("CLUSTER SLOTS").await == expected()).await;
    let lines = [
        ("CLUSTER KEYSLOT {user7}.name", ":16236"),
        ("READONLY", "OK"),
        (
            "CLUSTER FAILOVER",
            "!ERR unknown subcommand or wrong number of arguments; there are INFO, KEYSLOT, MYID, NODES, SHARDS and SLOTS",
        ),
    ];
    talk(&mut client, &lines).await;
    let nodes = client.ask("CLUSTER NODES").await;
    let mine = format!("{} 127.0.0.1:{}@0 myself,master - 0 0 1 connected ", ids[0].trim_matches('"'), port(0));
    assert!(nodes.contains(&mine), "{nodes}");
    assert!(client.ask("CLUSTER SHARDS").await.contains(&ids[1]));
    assert!(client.ask("CLUSTER INFO").await.contains("cluster_state:ok"));
    assert!(client.ask("INFO cluster").await.contains("cluster_enabled:1"));
    // A proxy redirects only the clients that have asked for the map.
    let key = (0..).map(|nth| format!("k{nth}")).find(|key| map().by_hash_slot().nth(slot_of(key)) == Some(Slot(1)));
    let get = format!("GET {}", key.expect("the second node has keys"));
    until(async || client.ask(&get).await.starts_with("!MOVED ")).await;
    talk(&mut served.connect().await, &[(&get, "nil")]).await;
}

fn slot_of(key: &str) -> usize {
    hash_slot(key.as_bytes()).into()
}

/// Three nodes whose cluster ports have the default setting, once they redirect.
async fn redis_cluster() -> Served {
    let by_default = |config: &mut Config| config.gateway.own_slots_only = GatewayConfig::default().own_slots_only;
    let served = Served::cluster(3, Level::NEWEST, by_default).await;
    until(async || served.cores().all(|core| core.has_steady_primaries())).await;
    served
}

/// Stores `count` keys, each at the node that a redirection names.
async fn store_keys(served: &Served, count: usize) {
    let mut first = served.connect().await;
    for nth in 0..count {
        let set = format!("SET k{nth} 1");
        let mut reply = first.ask(&set).await;
        if let Some((_, address)) = reply.strip_prefix("!MOVED ").and_then(|rest| rest.split_once(' ')) {
            reply = Resp::connect(address.parse().expect("an address")).await.ask(&set).await;
        }
        assert_eq!(reply, "OK");
    }
}

#[tokio::test]
async fn by_default_the_cluster_port_refuses_what_a_redis_cluster_does() {
    let mut served = redis_cluster().await;
    let mut client = served.connect().await;
    let nodes = Vec::from_iter(served.core(0).slot_map().expect("there are hash slots").by_hash_slot());
    let keys_of =
        |node| Vec::from_iter((0..99).map(|nth| format!("k{nth}")).filter(|key| nodes[slot_of(key)] == Slot(node)));
    let (own, foreign) = (keys_of(0), keys_of(2).remove(0));
    let moved = format!("!MOVED {} 127.0.0.1:{}", slot_of(&foreign), served.redis_port(2));
    let (get, aborted) = (format!("GET {foreign}"), "!EXECABORT Transaction discarded because of previous errors.");
    talk(&mut client, &[(&get, &moved), (&format!("WATCH {foreign}"), &moved)]).await;
    talk(&mut client, &[("MULTI", "OK"), (&get, &moved), ("EXEC", aborted)]).await;
    let [one, other] = [&own[0], &own[1]];
    for command in ["MSET A 1 B 1", "MGET A B", "DEL A B", "EXISTS A B", "COPY A B"] {
        let command = command.replace(" A", &format!(" {one}")).replace(" B", &format!(" {other}"));
        assert!(client.ask(&command).await.starts_with("!CROSSSLOT "), "{command}");
    }
    let [set_one, set_other] = [one, other].map(|key| format!("SET {key} 1"));
    talk(&mut client, &[("MULTI", "OK"), (&set_one, "QUEUED"), (&set_other, "QUEUED")]).await;
    assert!(client.ask("EXEC").await.starts_with("!CROSSSLOT "));
    talk(&mut client, &[("DBSIZE", ":0")]).await;

    store_keys(&served, 99).await;
    let mut second = served.connect_to(1).await;
    talk(&mut client, &[("DBSIZE", &format!(":{}", own.len()))]).await;
    talk(&mut second, &[("DBSIZE", &format!(":{}", keys_of(1).len()))]).await;
    // A client's map may lack a node, so a flush covers all.
    talk(&mut client, &[("FLUSHDB", "OK"), ("DBSIZE", ":0")]).await;
    talk(&mut second, &[("DBSIZE", ":0")]).await;
    store_keys(&served, 99).await;

    // While the views may differ, every node answers.
    let both_answer = until(async || client.ask(&get).await == "\"1\"" && second.ask(&get).await == "\"1\"");
    tokio::join!(served.stop_node(2), both_answer);
}

#[test]
fn keys_with_one_tag_change_together() {
    at_levels_from(Level::SECOND, async |served| {
        let (mut client, mut other) = (served.connect().await, served.connect_to(1).await);
        let lines = [
            ("MSETNX {t}a 1 {t}b 2", ":1"),
            ("MSETNX {t}b 3 {t}c 3", ":0"),
            ("GET {t}c", "nil"),
            ("RENAME {t}a {t}c", "OK"),
            ("RENAMENX {t}b {t}c", ":0"),
            ("MGET {t}a {t}b {t}c", "[nil, \"2\", \"1\"]"),
            ("RENAME {t}a {t}b", "!ERR no such key"),
            ("MULTI", "OK"),
            ("INCR {t}b", "QUEUED"),
            ("MGET {t}b {t}c", "QUEUED"),
            ("DEL {t}c", "QUEUED"),
            ("EXEC", "[:3, [\"3\", \"1\"], :1]"),
            ("WATCH {t}b {t}c", "OK"),
        ];
        talk(&mut client, &lines).await;
        assert_eq!(other.ask("SET {t}c 9").await, "OK");
        talk(&mut client, &[("MULTI", "OK"), ("SET {t}b lost", "QUEUED"), ("EXEC", "nil"), ("GET {t}b", "\"3\"")])
            .await;
        // An error leaves the watch as it is.
        talk(&mut client, &[("WATCH {t}b", "OK"), ("DISCARD", "!ERR DISCARD without MULTI")]).await;
        assert_eq!(other.ask("SET {t}b 4").await, "OK");
        talk(&mut client, &[("MULTI", "OK"), ("SET {t}b lost", "QUEUED"), ("EXEC", "nil")]).await;
        // What tells nothing of a key doesn't divide the commands on it.
        let lines = [("MULTI", "OK"), ("INCR {t}b", "QUEUED"), ("ECHO e", "QUEUED"), ("INCR {t}b", "QUEUED")];
        talk(&mut client, &lines).await;
        assert_eq!(client.ask("EXEC").await, "[:5, \"e\", :6]");
        for command in ["MSETNX a 1 b 1", "RENAME {t}b b", "WATCH a b"] {
            assert!(client.ask(command).await.starts_with("!CROSSSLOT "), "{command}");
        }
        assert_eq!(client.ask("WATCH {t}b").await, "OK");
        assert_eq!(client.ask("MULTI").await, "OK");
        assert!(client.ask("SET a 1").await.starts_with("!CROSSSLOT "));
        // Without WATCH keys may be from anywhere.
        let lines = [
            ("DISCARD", "OK"),
            ("MULTI", "OK"),
            ("SET a 1", "QUEUED"),
            ("INCR b", "QUEUED"),
            ("RENAME {t}b {t}d", "QUEUED"),
            ("EXEC", "[OK, :1, OK]"),
        ];
        talk(&mut client, &lines).await;
    });
}

/// The keys that a whole `SCAN` lists.
async fn scanned(client: &mut Resp) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let mut texts = texts_in(&client.ask(&format!("SCAN {cursor} COUNT 7")).await).into_iter();
        cursor = texts.next().expect("a cursor");
        keys.extend(texts);
        if cursor == "0" {
            return keys;
        }
    }
}

fn texts_in(answer: &str) -> Vec<String> {
    answer.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

#[tokio::test]
async fn with_own_slots_only_the_nodes_together_give_each_key_and_event_once() {
    // The first node stands in for the last one, which clients can't reach.
    let served = Served::cluster(4, Level::NEWEST, |config| {
        config.gateway.own_slots_only = true;
        config.nodes[3].redis = None;
    })
    .await;
    let mut expected: Vec<String> = (0..60).map(|nth| format!("k{nth}")).collect();
    expected.sort();
    let (mut clients, mut listeners) = (Vec::new(), Vec::new());
    for node in 0..3 {
        clients.push(served.connect_to(node).await);
        let mut listener = served.connect_to(node).await;
        until(async || listener.ask("SUBSCRIBE __keyevent@0__:set").await.starts_with('[')).await;
        listeners.push(listener);
    }
    store_keys(&served, expected.len()).await;
    // Partitions may still move.
    until(async || {
        let (mut listed, mut are_alike) = (Vec::new(), true);
        for client in &mut clients {
            let own = texts_in(&client.ask("KEYS *").await);
            are_alike &= scanned(client).await == own
                && client.ask("DBSIZE").await == format!(":{}", own.len())
                && client.ask("INFO keyspace").await.contains(&format!("keys={},", own.len()))
                && texts_in(&client.ask("RANDOMKEY").await).iter().all(|key| own.contains(key));
            listed.extend(own);
        }
        listed.sort();
        are_alike && listed == expected
    })
    .await;
    let mut announced = Vec::new();
    until(async || {
        for listener in &mut listeners {
            listener.send("PING").await;
            while let [_, _, key] = &texts_in(&listener.answer().await)[..] {
                announced.push(key.clone());
            }
        }
        announced.len() >= expected.len()
    })
    .await;
    announced.sort();
    assert_eq!(announced, expected);
    assert!(clients[0].ask("COMMAND INFO dbsize").await.contains("request_policy:all_shards"));
    for client in &mut clients {
        talk(client, &[("FLUSHALL", "OK"), ("DBSIZE", ":0"), ("RANDOMKEY", "nil")]).await;
    }
}

#[tokio::test]
async fn a_scan_of_own_slots_misses_no_key_that_comes_to_its_node_meanwhile() {
    let mut served = Served::cluster(3, Level::NEWEST, |config| config.gateway.own_slots_only = true).await;
    let mut client = served.connect().await;
    store_keys(&served, 60).await;
    let mut listed = texts_in(&client.ask("SCAN 0 COUNT 59").await);
    let cursor = listed.remove(0);
    let failing = served.core(0).slot_map().expect("there are hash slots").nodes[2];
    served.stop_node(2).await;
    until(async || served.core(0).slot_map().is_some_and(|map| !map.nodes.contains(&failing))).await;
    // Partitions may still move.
    until(async || {
        let own = texts_in(&client.ask("KEYS *").await);
        listed.extend(texts_in(&client.ask(&format!("SCAN {cursor} COUNT 100")).await));
        !own.is_empty() && own.iter().all(|key| listed.contains(key))
    })
    .await;
}
