//! `import --dry-run` refuses all that the import refuses, and stores nothing.

use jumpgate_testing::scratch::Scratch;
use jumpgate_types::base::Level;
use serde_json::{Value, json};

use super::Cluster;

impl Cluster {
    /// The dry run and the import end with `code`. The dry run says `words`.
    #[track_caller]
    fn agrees(&self, options: &[&str], lines: &[Value], code: i32, words: &str) {
        let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
        let (foretold, text) = self.import(&[options, &["--dry-run"]].concat(), &lines);
        assert!(foretold == code && text.contains(words), "{lines:.200}: {foretold}, {text}");
        let (real, text) = self.import(options, &lines);
        assert_eq!(real, code, "{lines:.200}: {text}");
    }
}

fn set(key: &str, offset: u64, member: &str, more: bool) -> Value {
    json!({"key": key, "type": "set", "offset": offset, "members": [{"text": member}], "more": more})
}

#[test]
fn a_dry_run_refuses_broken_collections_and_what_exceeds_the_limits() {
    let cluster = Cluster::start(|config| (config.limits.key_bytes, config.limits.value_bytes) = (300, 100_000));
    let (first, second, last) = (set("s", 0, "a", true), set("s", 1, "b", true), set("s", 2, "c", false));
    let whole = [first.clone(), second.clone(), last.clone()];
    let lines = whole.each_ref().map(Value::to_string).join("\n");
    assert!(cluster.import(&["--dry-run"], &lines).1.contains("would import 1 keys"));
    assert_eq!(cluster.ask(0, "GET /v1/kv", b"").json()["items"], json!([]));
    cluster.agrees(&[], &whole, 0, "would import 1 keys");
    let (field, entry) =
        (json!({"field": "f", "text": ""}), json!({"id": "1-1", "fields": [{"field": "f", "text": ""}]}));
    let large = "x".repeat(100_001);
    for (lines, words) in [
        (vec![first.clone(), second.clone()], "its last line is missing"),
        (vec![first.clone(), json!({"key": "a", "text": ""})], "its last line is missing"),
        (vec![first.clone(), set("t", 0, "a", false)], "its last line is missing"),
        (vec![first.clone(), last.clone()], "not the line with its member 2"),
        (vec![second.clone(), last.clone()], "not the line with its member 1"),
        (vec![first.clone(), second.clone(), second.clone(), last], "not the line with its member 3"),
        (vec![first, second, set("s", 2, "a", false)], "member 3 is in the set twice"),
        (vec![json!({"key": "h", "type": "hash", "members": [field, field]})], "member 2 is in the hash twice"),
        (vec![json!({"key": "x", "type": "stream", "members": [entry, entry]})], "member 2 is in the stream twice"),
        (vec![json!({"key": "a", "text": "", "ttl_ms": 3_u64 << 62})], "292 million years"),
        (vec![json!({"key": "a", "text": "", "expires_at_ms": 3_u64 << 62})], "292 million years"),
        (vec![json!({"key": "k".repeat(301), "text": ""})], "at most 300"),
        (vec![json!({"key": "a", "text": large})], "[limits] value"),
        (vec![set("s", 0, &large, false)], "[limits] value"),
    ] {
        cluster.agrees(&["--replace"], &lines, 1, words);
    }
}

#[test]
fn a_dry_run_refuses_what_the_level_lacks() {
    let cluster = Cluster::start_at(Level::SECOND, |_| {});
    cluster.agrees(&[], &[json!({"key": "a", "text": ""})], 0, "would import 1 keys");
    for line in
        [json!({"key": "a", "db": 0, "text": ""}), json!({"key_base64": "/w==", "text": ""}), set("s", 0, "a", false)]
    {
        cluster.agrees(&[], &[line], 1, "need level 3");
    }
}

#[test]
fn a_dry_run_refuses_what_the_token_may_not_write() {
    let scratch = Scratch::new();
    let tokens = scratch.file_name("tokens");
    for (name, options) in [("reader", &["--role", "read"][..]), ("app", &["--role", "write", "--prefix", "app/"])] {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_jumpgate"));
        let made = command.args(["token", "--name", name, "--file", &tokens]).args(options).output().expect("it runs");
        assert!(made.status.success(), "{made:?}");
        std::fs::write(scratch.file_name(name), made.stdout).expect("a file");
    }
    let cluster = Cluster::start(|config| config.security.tokens_file = Some(tokens.into()));
    let (reader, app) = (scratch.file_name("reader"), scratch.file_name("app"));
    let (own, other) = ([json!({"key": "app/a", "text": ""})], [json!({"key": "b", "text": ""})]);
    cluster.agrees(&["--token-file", &app], &own, 0, "would import 1 keys");
    cluster.agrees(&["--token-file", &app], &other, 1, "other prefixes");
    cluster.agrees(&["--token-file", &reader], &own, 1, "the role write");
    cluster.agrees(&[], &own, 1, "401");
}
