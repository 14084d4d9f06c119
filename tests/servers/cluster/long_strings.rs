//! Strings that lie in pieces, for clients that know nothing of that: HTTP, exports and backups.

use jumpgate_testing::resp::Resp;
use jumpgate_testing::scratch::Scratch;
use jumpgate_types::api::json::to_base64;
use serde_json::Value;

use super::Cluster;
use super::collections::{DATABASE, MAIN};

/// Beyond HTTP's limit for values, and beyond that for a record.
const LONG_BYTES: usize = 20 << 20;

#[test]
fn http_sees_a_string_that_was_changed_in_part_like_any_other() {
    let cluster = Cluster::new();
    cluster.redis(MAIN, "SETRANGE s 100000 abc");
    let mut expected = [&vec![0; 100_000][..], b"abc"].concat();
    for node in 0..3 {
        let read = cluster.ask(node, "GET /v1/kv/s", b"");
        assert!(read.status == 200 && read.body == expected && !read.header("content-type").contains("string"));
    }
    let json =
        |head: &str, body: &[u8]| serde_json::from_slice::<Value>(&cluster.ask(1, head, body).body).expect("JSON");
    let listed = json("GET /v1/kv?values=true", b"")["items"][0].clone();
    assert!(listed["size"] == 100_003 && listed["value"] == to_base64(&expected) && listed["content_type"].is_null());
    let batch = json("POST /v1/batch\r\nContent-Type: application/json", br#"{"ops":[{"op":"get","key":"s"}]}"#);
    assert!(batch["results"][0]["value"] == to_base64(&expected));

    assert_eq!(cluster.redis(MAIN, "COPY s other"), ":1", "the keys have different slots");
    assert_eq!(cluster.redis(MAIN, "GETRANGE other -3 -1"), "\"abc\"");
    let append = br#"{"append":"ZA=="}"#;
    assert!(cluster.ask(2, "PATCH /v1/kv/s\r\nContent-Type: application/json", append).status < 300);
    expected.push(b'd');
    assert!(cluster.ask(0, "GET /v1/kv/s", b"").body == expected);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_longest_values_of_redis_clients_are_read_over_http_exported_and_backed_up() {
    let (cluster, other, scratch) = (Cluster::new(), Cluster::new(), Scratch::new());
    let value: Vec<u8> = (0..LONG_BYTES).map(|nth| b'a' + (nth % 23) as u8).collect();
    let ask = |cluster: &Cluster, port: usize, words: &[&[u8]]| {
        let answer = async || {
            let mut client = Resp::connect(([127, 0, 0, 1], cluster.redis_ports[port]).into()).await;
            client.send_words(words).await;
            client.answer().await
        };
        cluster.retry(|| Some(cluster.runtime.block_on(answer())).filter(|it| !it.starts_with("!UN")))
    };
    assert_eq!(ask(&cluster, MAIN, &[b"SET", b"s", &value, b"EX", b"4900"]), "OK");
    assert_eq!(ask(&cluster, DATABASE, &[b"SET", b"s", &value]), "OK");
    assert!(ask(&cluster, DATABASE, &[b"HSET", b"h", b"f", &value]).starts_with(':'));
    assert!(cluster.ask(1, "GET /v1/kv/s", b"").body == value);
    assert_eq!(cluster.ask(1, "PUT /v1/kv/s", &value[..9 << 20]).status, 413);

    let folder = scratch.folder().to_str().expect("it is text");
    let (backup, export) = (cluster.succeed(&["backup", folder], ""), format!("{folder}/export.ndjson"));
    cluster.succeed(&["export", "--output", &export], "");
    let expected = format!("\"{}\"", value.escape_ascii());
    for file in [backup.trim(), &export] {
        [MAIN, DATABASE].into_iter().for_each(|port| _ = other.redis(port, "FLUSHALL"));
        other.succeed(&["import", file], "");
        assert!([MAIN, DATABASE].into_iter().all(|port| ask(&other, port, &[b"GET", b"s"]) == expected), "{file}");
        assert!(
            ask(&other, DATABASE, &[b"HGET", b"h", b"f"]) == expected && other.redis(MAIN, "TTL s").starts_with(":4")
        );
    }
}
