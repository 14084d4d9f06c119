//! Redis' protocol over real sockets with real nodes at each level: the effects and answers of commands, and the limits of clients.

mod blocking;
mod budget;
mod cluster;
mod collections;
mod direct_reads;
mod functions;
mod info;
mod inspection;
mod large;
mod levels;
mod limits;
mod nodes;
mod other_nodes;
mod over_http;
mod passwords;
mod pubsub;
mod runs;
mod secured;
mod shared_cluster;
mod small_pool;
mod standalone;
mod sync_always;
mod tracking;
mod without_quorum;
mod writes;

use std::collections::BTreeSet;

use jumpgate_testing::resp::Resp;
use jumpgate_types::api::{ContentType, Key, Operation, Precondition, PutMode, Response};
use jumpgate_types::base::{Blob, Level};
use nodes::{Mocked, Served, at_each_level};

/// Sends commands and checks each answer. `:1..=9` stands for any of these numbers.
async fn talk(client: &mut Resp, lines: &[(&str, &str)]) {
    for (command, answer) in lines {
        let given = client.ask(command).await;
        let number = |text: &str| text.trim_start_matches(':').parse::<i64>().ok();
        match answer.split_once("..=").and_then(|(least, most)| Some(number(least)?..=number(most)?)) {
            Some(range) => assert!(number(&given).is_some_and(|it| range.contains(&it)), "{command}: {given}"),
            None => assert_eq!(given, *answer, "{command}"),
        }
    }
}

#[test]
fn strings_are_stored_counted_and_cut() {
    at_each_level(async |served| {
        let lines = [
            ("GET a", "nil"),
            ("SET a 1", "OK"),
            ("GET a", "\"1\""),
            ("SET a 2 NX", "nil"),
            ("SET a 2 XX GET", "\"1\""),
            ("SET a 3 IFEQ 1", "nil"),
            ("SET a 3 IFEQ 2", "OK"),
            ("SET b x XX", "nil"),
            ("SETNX a 9", ":0"),
            ("SETNX b 9", ":1"),
            ("GETSET b 8", "\"9\""),
            ("INCR a", ":4"),
            ("INCRBY a 10", ":14"),
            ("DECR a", ":13"),
            ("DECRBY a 3", ":10"),
            ("INCRBYFLOAT a 0.5", "\"10.5\""),
            ("INCR a", "!ERR value is not an integer or out of range"),
            ("APPEND a xy", ":6"),
            ("STRLEN a", ":6"),
            ("GETRANGE a 1 -2", "\"0.5x\""),
            ("SETRANGE a 0 ab", ":6"),
            ("GETDEL a", "\"ab.5xy\""),
            ("MSET a 1 b 2 c 3", "OK"),
            ("MGET a nope c a", "[\"1\", nil, \"3\", \"1\"]"),
            ("MSETNX d 1", ":1"),
            ("DELIFEQ d 2", ":0"),
            ("DELEX d IFEQ 1", ":1"),
            ("DEL a b a nope", ":2"),
            ("EXISTS c c a", ":2"),
            ("TYPE c", "string"),
            ("TYPE a", "none"),
        ];
        talk(&mut served.connect().await, &lines).await;
    });
}

#[test]
fn keys_end_are_listed_and_copied() {
    at_each_level(async |served| {
        let mut client = served.connect().await;
        let lines = [
            ("SET a 1 EX 100", "OK"),
            ("TTL a", ":90..=100"),
            ("PERSIST a", ":1"),
            ("TTL a", ":-1"),
            ("PTTL nope", ":-2"),
            ("EXPIRE a 50 XX", ":0"),
            ("PEXPIRE a 50000 NX", ":1"),
            ("EXPIRE a 20 GT", ":0"),
            ("SET a 2 KEEPTTL", "OK"),
            ("TTL a", ":40..=50"),
            ("GETEX a PERSIST", "\"2\""),
            ("TTL a", ":-1"),
            ("EXPIREAT a 33177117420", ":1"),
            ("EXPIRE a -1", ":1"),
            ("EXISTS a", ":0"),
            ("SET a 1 EX 0", "!ERR invalid expire time in 'set' command"),
            ("MSET user:1 a user:2 b other c", "OK"),
            ("KEYS user:*", "[\"user:1\", \"user:2\"]"),
            ("DBSIZE", ":3"),
            ("SCAN 0 MATCH user:*", "[\"0\", [\"user:1\", \"user:2\"]]"),
            ("SCAN 0 TYPE list", "[\"0\", []]"),
            ("SCAN 77", "!ERR unknown or old cursor; begin again with 0"),
            ("COPY user:1 user:2", ":0"),
            ("COPY user:1 user:2 REPLACE", ":1"),
            ("GET user:2", "\"a\""),
            ("RENAME user:1 user:1", "OK"),
            ("FLUSHALL", "OK"),
            ("RANDOMKEY", "nil"),
            ("DBSIZE", ":0"),
        ];
        talk(&mut client, &lines).await;
        assert!(client.ask("RENAME a b").await.starts_with("!CROSSSLOT "));
    });
}

#[tokio::test]
async fn far_expiries_are_kept_and_compared_at_both_ports() {
    let served = Served::new().await;
    for mut client in [served.connect().await, served.connect_standalone(0).await] {
        let lines = [
            ("SET k v EXAT 33197904000", "OK"),
            ("APPEND k w", ":2"),
            ("PEXPIRETIME k", ":33197904000000"),
            ("EXPIREAT k 33197905000 LT", ":0"),
            ("EXPIREAT k 33197903000 LT", ":1"),
            ("EXPIREAT k 33197903000 GT", ":0"),
            ("PEXPIREAT k 9223372036854775807", ":1"),
            ("PEXPIRETIME k", ":9223372036854775807"),
            ("PEXPIRE k 9223372036854775807", "!ERR invalid expire time in 'pexpire' command"),
        ];
        talk(&mut client, &lines).await;
    }
}

#[tokio::test]
async fn randomkey_reaches_all_keys_at_both_ports() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    for mut client in [served.connect().await, served.connect_standalone(0).await] {
        for part in 0..4 {
            let pairs = Vec::from_iter((0..4000).map(|nth| format!("{part}:{nth} v")));
            assert_eq!(client.ask(&format!("MSET {}", pairs.join(" "))).await, "OK");
        }
        // A quarter is missed by chance once in 10^12 runs.
        let mut parts = BTreeSet::new();
        for _ in 0..100 {
            parts.insert(client.ask("RANDOMKEY").await[1..3].to_owned());
        }
        assert_eq!(Vec::from_iter(parts), ["0:", "1:", "2:", "3:"]);
    }
}

#[tokio::test]
async fn a_refused_exec_ends_its_transaction_and_lastsave_needs_no_journal() {
    let served = Served::new().await;
    let aborted = "!EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command";
    for mut client in [served.connect().await, served.connect_standalone(0).await] {
        let lines = [
            ("WATCH a", "OK"),
            ("MULTI", "OK"),
            ("SET a lost", "QUEUED"),
            ("EXEC IFEQ a 1", aborted),
            ("INCR a", ":1"),
            ("MULTI", "OK"),
            ("EXEC", "[]"),
            ("EXEC now", aborted),
            ("LASTSAVE", ":1600000000..=9000000000"),
        ];
        talk(&mut client, &lines).await;
    }
}

#[test]
fn a_listing_goes_on_over_any_connection() {
    at_each_level(async |served| {
        let mut clients = [served.connect().await, served.connect().await];
        for nth in 0..25 {
            clients[0].ask(&format!("SET k{nth:02} v")).await;
        }
        let (mut cursor, mut found, mut turns) = ("0".to_owned(), Vec::new(), 0);
        loop {
            let answer = clients[turns % 2].ask(&format!("SCAN {cursor} COUNT 10")).await;
            let (next, keys) = answer.strip_prefix("[\"").and_then(|rest| rest.split_once("\", [")).expect("a page");
            found.extend(keys.split(|it: char| !it.is_alphanumeric()).filter(|key| !key.is_empty()).map(str::to_owned));
            (cursor, turns) = (next.to_owned(), turns + 1);
            if cursor == "0" {
                break;
            }
        }
        assert_eq!((found.len(), turns), (25, 3));
    });
}

#[test]
fn transactions_are_done_in_order_or_not_at_all() {
    at_each_level(async |served| {
        let (mut client, mut other) = (served.connect().await, served.connect_to(1).await);
        let lines = [
            ("MULTI", "OK"),
            ("SET a 1", "QUEUED"),
            ("INCR b", "QUEUED"),
            ("MGET a b", "QUEUED"),
            ("PING", "QUEUED"),
            ("EXEC", "[OK, :1, [\"1\", \"1\"], PONG]"),
            ("EXEC", "!ERR EXEC without MULTI"),
            ("MULTI", "OK"),
            ("SET a 2", "QUEUED"),
            ("DISCARD", "OK"),
            ("GET a", "\"1\""),
            ("MULTI", "OK"),
            (
                "REPLICAOF",
                "!ERR unknown command 'REPLICAOF': nodes replicate by themselves; `jumpgate status` shows how",
            ),
            ("SET a 2", "QUEUED"),
            ("EXEC", "!EXECABORT Transaction discarded because of previous errors."),
            ("MULTI", "OK"),
            ("SET a 2", "QUEUED"),
            ("EVAL return(redis.call('get',KEYS[1])) 1 a", "QUEUED"),
            ("DISCARD", "OK"),
            ("WATCH a", "OK"),
            ("MULTI", "OK"),
            ("INCR a", "QUEUED"),
            ("INCR a", "QUEUED"),
            ("EXEC", "[:2, :3]"),
            ("WATCH a", "OK"),
        ];
        talk(&mut client, &lines).await;
        assert_eq!(other.ask("SET a 7").await, "OK");
        talk(&mut client, &[("MULTI", "OK"), ("INCR a", "QUEUED"), ("EXEC", "nil"), ("GET a", "\"7\"")]).await;
        assert!(client.ask("WATCH a b").await.starts_with("!CROSSSLOT "));
        talk(&mut client, &[("WATCH a", "OK"), ("MULTI", "OK")]).await;
        assert!(client.ask("SET b 1").await.starts_with("!CROSSSLOT "));
        assert!(client.ask("EXEC").await.starts_with("!EXECABORT "));
    });
}

#[test]
fn libraries_find_what_they_ask_for_when_they_connect() {
    at_each_level(async |served| {
        let mut client = served.connect().await;
        let lines = [
            ("CLIENT SETNAME worker", "OK"),
            ("CLIENT GETNAME", "\"worker\""),
            ("CLIENT SETINFO LIB-NAME redis-py", "OK"),
            ("SELECT 0", "OK"),
            ("PING", "PONG"),
            ("PING hi", "\"hi\""),
            ("ECHO hi", "\"hi\""),
            ("ROLE", "[\"master\", :0, []]"),
            ("CONFIG GET save", "[\"save\", \"\"]"),
            ("HELLO 4", "!NOPROTO the versions of the protocol are 2 and 3"),
            ("COMMAND GETKEYS SET a b", "[\"a\"]"),
            ("RESET", "RESET"),
            ("CLIENT GETNAME", "nil"),
        ];
        talk(&mut client, &lines).await;
        let is_disabled = client.ask("CLUSTER INFO").await == "!ERR This instance has cluster support disabled";
        assert_eq!(is_disabled, served.level == Level::FIRST);
        let hello = client.ask("HELLO 3 SETNAME it").await;
        assert!(hello.starts_with("{\"server\": \"redis\", ") && hello.contains("\"proto\": :3"), "{hello}");
        assert_eq!(client.ask("CONFIG GET save").await, "{\"save\": \"\"}");
        assert!(client.ask("SELECT 1").await.contains("DB index is out of range"));
        assert!(client.ask("INFO").await.contains("redis_version:"));
        assert!(client.ask("CLIENT INFO").await.contains(" name=it "));
        assert_eq!(client.ask("QUIT").await, "OK");
        assert_eq!(client.answer().await, "closed");
    });
}

#[test]
fn a_record_is_the_same_over_http() {
    at_each_level(async |served| {
        let mut client = served.connect().await;
        let key: Key = "page".parse().expect("a key");
        let value = Blob::from_static(b"[1]");
        let content_type = ContentType::new("application/json");
        let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
        let put = Operation::Put { key: key.clone(), value, content_type, ttl_ms: Some(90_000), mode, precondition };
        served.ask(put).await.expect("it is stored");
        talk(&mut client, &[("GET page", "\"[1]\""), ("TTL page", ":80..=90"), ("APPEND page x", ":4")]).await;
        let read = || Operation::Get { key: key.clone(), consistency: jumpgate_types::api::Consistency::Linearizable };
        let Ok(Response::Value(found)) = served.ask(read()).await else { panic!("it is there") };
        assert_eq!(found.content_type.as_ref().map(ContentType::as_str), Some("application/json"));
        assert!(found.expires_in_ms.is_some_and(|ms| (80_000..=90_500).contains(&ms)), "{:?}", found.expires_in_ms);
        assert_eq!(client.ask("SET page y").await, "OK");
        let Ok(Response::Value(found)) = served.ask(read()).await else { panic!("it is there") };
        assert_eq!((found.content_type, found.expires_in_ms), (None, None), "a new value has nothing of the old one");
    });
}
