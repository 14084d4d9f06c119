//! Databases and binary keys through HTTP, the feed, the Rust client and the command line.

use std::io::Write as _;
use std::process::{Command, Stdio};

use jumpgate::client::{BatchOptions, ChangeOptions, Client, ClientError, Feed, PutOptions};
use jumpgate_testing::scratch::Scratch;
use jumpgate_types::api::batch::BatchOpJson;
use jumpgate_types::api::{
    Change, Consistency, Database, Key, KeySpace, Match, Operation, Precondition, PutMode, RESERVED, Request, Scope,
};
use jumpgate_types::base::{Blob, Level};
use serde_json::{Value, json};

use super::{Cluster, PATIENCE};

fn database(number: u8) -> Scope {
    Scope::Database(Database::new(number).expect("a database"))
}

impl Cluster {
    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[0].gateway)
    }

    pub(super) fn library(&self) -> Client {
        Client::new(vec![self.url()]).expect("a URL").with_timeout(PATIENCE)
    }

    /// Stores a value under each path below `/v1`.
    fn store(&self, paths: &[&str]) {
        for (node, path) in paths.iter().enumerate() {
            assert_eq!(self.ask(node, &format!("PUT /v1/{path}"), b"v").status, 201, "{path}");
        }
    }

    /// The fields `key` and `key_base64` of a listing, which is read two keys at a time.
    fn listed(&self, path: &str, query: &str) -> Vec<String> {
        let (mut names, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self.ask(1, &format!("GET /v1/{path}?limit=2&{query}&cursor={cursor}"), b"").json();
            names.extend(page["items"].as_array().unwrap_or_else(|| panic!("{page}")).iter().map(name_of));
            let Some(next) = page["cursor"].as_str() else { return names };
            next.clone_into(&mut cursor);
        }
    }

    /// What HTTP can't ask for.
    fn submit(&self, operation: Operation) {
        let core = self.core(0);
        self.retry(|| self.runtime.block_on(core.submit(Request::new(operation.clone(), 5000)).wait()).ok());
    }

    fn store_script(&self) {
        let key = Key::in_space(KeySpace::Database(Database::SCRIPTS), b"a").expect("a key");
        let (value, mode, precondition) = (Blob::from(&b"v"[..]), PutMode::Upsert, Precondition::NONE);
        self.submit(Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition });
    }

    pub(super) fn watch(&self, scope: Scope, prefix: &[u8], since: Option<&str>) -> Feed {
        self.runtime.block_on(self.library().watch_in(scope, prefix, false, since)).expect("the feed opens")
    }

    /// The events up to one whose text is `last`, and that one's cursor.
    pub(super) fn events(&self, feed: &mut Feed, last: &str) -> (Vec<String>, String) {
        let mut events = Vec::new();
        loop {
            let next = self.runtime.block_on(async { tokio::time::timeout(PATIENCE, feed.next_keyed()).await });
            let event = next.unwrap_or_else(|_| panic!("only {events:?}")).expect("an event");
            let name = event.name().map(|name| format!(" {}", name.escape_ascii())).unwrap_or_default();
            events.push(format!("{}{name}", event.json.kind));
            if events.last().is_some_and(|text| text == last) {
                return (events, event.json.cursor.expect("a cursor"));
            }
        }
    }

    /// The exit code of the program, and its stdout; its stderr if it failed.
    pub(super) fn run(&self, arguments: &[&str], stdin: &str) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
        command.args(arguments).args(["--url", &self.url(), "--timeout", "60s"]);
        let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = piped.spawn().expect("the program starts");
        let _ = child.stdin.take().expect("a pipe").write_all(stdin.as_bytes());
        let output = child.wait_with_output().expect("the program ends");
        let text = if output.status.success() { output.stdout } else { output.stderr };
        (output.status.code().expect("no signal"), String::from_utf8(text).expect("text"))
    }

    pub(super) fn succeed(&self, arguments: &[&str], stdin: &str) -> String {
        let (code, text) = self.run(arguments, stdin);
        assert_eq!(code, 0, "{arguments:?}: {text}");
        text
    }
}

fn name_of(item: &Value) -> String {
    match (item["key"].as_str(), item["key_base64"].as_str()) {
        (Some(key), None) => key.to_owned(),
        (None, Some(encoded)) => format!("base64 {encoded}"),
        _ => panic!("{item}"),
    }
}

#[test]
fn a_missing_key_is_told_of_the_other_kind_of_key_space() {
    let cluster = Cluster::new();
    let (of_main, of_database) = ("databases are below /v1/db/{n}/", "main key space is below /v1/");
    for (path, hint) in [("kv/a", of_main), ("members/a", of_main), ("db/0/kv/a", of_database)] {
        let answer = cluster.ask(0, &format!("GET /v1/{path}"), b"");
        assert!(answer.status == 404 && answer.json()["detail"].to_string().contains(hint), "{}", answer.json());
    }
    let before = cluster.ask(0, "GET /v1/kv/a", b"").body;
    cluster.store(&["db/0/kv/a"]);
    assert_eq!(cluster.ask(0, "GET /v1/kv/a", b"").body, before, "a token may have no right to know of that key");
}

#[test]
fn each_scope_has_its_own_keys() {
    let cluster = Cluster::new();
    cluster.store(&["kv/a", "binary/kv/a%FF", "binary/kv/", "db/0/kv/a", "db/0/kv/", "db/0/kv/%AC%ED%00"]);
    cluster.store(&["db/0/kv/files/x", "db/0/kv/%F4%8F%BF%BF", "db/15/kv/a"]);
    cluster.store_script();
    assert_eq!(cluster.listed("kv", ""), ["a"]);
    assert_eq!(cluster.listed("binary/kv", ""), ["base64 ", "base64 Yf8="]);
    assert_eq!(cluster.listed("db/0/kv", "values=true"), ["base64 ", "a", "files/x", "base64 rO0A", RESERVED]);
    assert_eq!(cluster.listed("db/0/kv", "prefix=%AC"), ["base64 rO0A"]);
    for stored_prefix in ["%FD", "%FE%00", "%FE%10", "%FF"] {
        assert_eq!(cluster.listed("kv", &format!("prefix={stored_prefix}")), [""; 0]);
    }
    for (request, status) in [
        ("GET /v1/binary/kv/a", 200),
        ("GET /v1/db/0/kv/", 200),
        ("GET /v1/db/1/kv/a", 404),
        ("GET /v1/db/16/kv/a", 404),
        ("GET /v1/db/0/cluster", 404),
        ("GET /v1/files/x", 404),
        ("GET /v1/kv/a%FF", 400),
        ("GET /v1/kv/", 400),
        ("GET /v1/kv?cursor=/gBh", 400),
        ("GET /v1/db/1/kv?cursor=/gBh", 400),
        ("POST /v1/list", 404),
        ("POST /v1/db/0/kv/a", 409),
        ("PUT /v1/db/0/kv/a\r\nIf-Match: \"1\"", 412),
        ("DELETE /v1/db/0/kv", 400),
        ("GET /v1/db/0/feed/sse\r\nOrigin: http://other.example", 403),
    ] {
        assert_eq!(cluster.ask(2, request, b"").status, status, "{request}");
    }
    assert_eq!(cluster.ask(0, "PATCH /v1/db/1/kv/%FF", br#"{"add":5}"#).body, b"5");
    assert_eq!(cluster.ask(0, "DELETE /v1/db/0/kv?prefix=a", b"").json()["deleted"], 1);
    assert_eq!([cluster.listed("kv", ""), cluster.listed("db/15/kv", "")], [["a"], ["a"]]);
    let [one, other] = ["a", "%FF"].map(|key| cluster.ask(0, &format!("GET /v1/db/3/locate/{key}"), b"").json());
    assert_eq!([name_of(&one), name_of(&other)], ["a", "base64 /w=="]);
    assert_eq!((&one["partition"], &one["hash_slot"]), (&other["partition"], &Value::Null));
}

#[test]
fn a_batch_is_atomic_over_any_keys_of_a_database() {
    let cluster = Cluster::new();
    let batch = |root: &str, body: Value| cluster.ask(1, &format!("POST {root}/batch"), body.to_string().as_bytes());
    let create = |field: &str, key: &str| json!({"op": "create", field: key, "value": ""});
    let ops = [create("key", "a"), create("key", "b"), create("key_base64", "/w==")];
    assert_eq!(batch("/v1/db/2", json!({"atomic": true, "ops": ops})).status, 200);
    assert_eq!(batch("/v1/db/2", json!({"atomic": true, "ops": [create("key", "c"), ops[2]]})).status, 412);
    assert_eq!(cluster.listed("db/2/kv", ""), ["a", "b", "base64 /w=="]);
    assert_eq!(batch("/v1", json!({"ops": ops})).status, 400);
    let both = json!({"op": "get", "key": "a", "key_base64": "/w=="});
    let results = batch("/v1/binary", json!({"ops": [both, create("key_base64", "?"), ops[2]]})).json();
    assert_eq!([0, 1, 2].map(|nth| &results["results"][nth]["status"]), [400, 400, 201]);
    // Without `keyed`, it would be the key `a` of the main key space.
    let unnamed = [BatchOpJson::put(&database(2).key(b"a").expect("a key"), b"")];
    let results = cluster.runtime.block_on(cluster.library().batch(&unnamed, &BatchOptions::default()));
    assert_eq!(results.expect("results")[0].status, 400);
}

#[test]
fn a_feed_has_only_the_events_of_its_scope_also_when_it_resumes() {
    let cluster = Cluster::new();
    let expected = [
        (Scope::Text, &["put a"][..]),
        (Scope::Binary, &["put a\\xff"]),
        (database(1), &["put a\\xfe", "flush", "put a"]),
        (database(2), &["put ab"]),
    ];
    let mut feeds = expected.map(|(scope, _)| cluster.watch(scope, b"a", None));
    let cursors = feeds.each_mut().map(|feed| cluster.events(feed, "live").1);
    cluster.store_script();
    cluster.store(&["db/1/kv/b", "db/1/kv/a%FE"]);
    let key = Key::all_of(Database::new(1).expect("a database"));
    cluster.submit(Operation::Delete { key, precondition: Precondition::NONE });
    cluster.store(&["db/1/kv/a", "db/2/kv/ab", "binary/kv/a%FF", "kv/a"]);
    for (((scope, expected), feed), cursor) in expected.into_iter().zip(&mut feeds).zip(&cursors) {
        assert_eq!(cluster.events(feed, expected[expected.len() - 1]).0, expected, "{scope}");
        let (missed, _) = cluster.events(&mut cluster.watch(scope, b"a", Some(cursor)), "live");
        assert_eq!(missed, [expected, &["live"]].concat(), "{scope}");
    }
    // The cursor of another cluster leads to a snapshot.
    let other = Cluster::new();
    let (_, foreign) = other.events(&mut other.watch(Scope::Text, b"", None), "live");
    for (scope, name) in [(Scope::Text, "a"), (Scope::Binary, "a\\xff"), (database(1), "a")] {
        let (events, _) = cluster.events(&mut cluster.watch(scope, b"", Some(&foreign)), "live");
        assert_eq!(events, ["gap", &format!("snapshot {name}"), "live"], "{scope}");
    }
}

#[test]
fn the_longest_keys_are_stored_listed_and_deleted() {
    let cluster = Cluster::new();
    let (client, scope) = (cluster.library(), database(4));
    let key = |nth: u8| scope.key(&[&[0xAC; (64 << 10) - 1][..], &[nth]].concat()).expect("a key");
    cluster.runtime.block_on(async {
        for nth in 0..40 {
            assert!(client.put(&key(nth), vec![nth].into(), &PutOptions::default()).await.expect("stored").created);
        }
        let (mut pages, mut sizes) = (client.pages_in(scope, b"", 1000, true), Vec::new());
        while let Some(items) = pages.next_keyed().await.expect("a page") {
            let first = sizes.iter().sum::<u8>();
            assert!(items.iter().zip(first..).all(|(item, nth)| item.name() == key(nth).name()));
            sizes.push(items.len() as u8);
        }
        assert_eq!(sizes, [31, 9], "a page has 2 MiB");
        let value = client.get(&key(7), Consistency::Linearizable).await.expect("read").expect("a value");
        assert_eq!(value.bytes[..], [7]);
        let of = |version| Precondition { if_match: Some(Match::Versions(vec![version])), if_none_match: None };
        assert!(client.delete(&key(8), &of(value.version)).await.is_err_and(|error| error.is_precondition_failed()));
        client.delete(&key(7), &of(value.version)).await.expect("deleted");
        assert_eq!(client.get(&key(7), Consistency::Linearizable).await, Ok(None));
        let touched = client.change(&key(1), Change::Ttl(None), &ChangeOptions::default()).await;
        assert_eq!(touched, Err(ClientError::TooLongForUrl { bytes: 64 << 10 }));
    });
    let export = cluster.succeed(&["export"], "");
    let (mut deleted, mut cursor) = (0, Some(String::new()));
    while let Some(after) = cursor {
        let step = cluster.ask(0, &format!("DELETE /v1/db/4/kv?prefix=%AC&limit=20&cursor={after}"), b"").json();
        deleted += step["deleted"].as_u64().expect("a count");
        cursor = step["cursor"].as_str().map(str::to_owned);
    }
    assert_eq!(deleted, 39);
    cluster.succeed(&["import"], &export);
    assert!(cluster.succeed(&["export"], "") == export && export.lines().count() == 39);
}

#[test]
fn commands_name_databases_and_binary_keys() {
    let cluster = Cluster::new();
    let run = |arguments: &str| cluster.succeed(&arguments.split(' ').collect::<Vec<_>>(), "");
    assert!(run(r"put --db 1 --binary \xac\x1b\\ one").starts_with(r"created \xac\x1b\\: version"));
    run(r"append --db 1 --binary \xac\x1b\\ !");
    run(r"touch --db 1 --binary \xac\x1b\\ --ttl 1h");
    assert_eq!(run(r"add --db 1 a\b 2"), "2\n");
    run(r"put --binary \xff two");
    assert_eq!(run(r"get --db 1 --binary \xAC\x1b\\"), "one!");
    assert!(run(r"get --binary \xff --json").starts_with(r#"{"key_base64":"/w==","version""#));
    assert_eq!(run("list --db 1"), "a\\b\n\\xac\\x1b\\\\\n");
    assert_eq!(run("list --db 1 --binary a"), "a\\\\b\n");
    assert_eq!([run("list"), run("list --binary --values")], ["\\xff\n", "\\xff\ttwo\n"]);
    assert!(run(r"locate --db 1 --binary \xff").starts_with(r"\xff is in partition "));
    let (_, cursor) = cluster.events(&mut cluster.watch(database(1), b"", None), "live");
    assert_eq!(run(r"delete --db 1 --binary --prefix \xac --yes"), "deleted 1 key\n");
    assert!(run(&format!("watch --db 1 --limit 1 --since={cursor}")).starts_with("delete\t\\xac\\x1b\\\\\t"));
    assert_eq!(run(r"delete --binary \xff"), "deleted \\xff\n");
    for (arguments, code) in [(&["get", r"a\b"][..], 3), (&["get", ""], 2), (&["get", "--binary", r"\q"], 2)] {
        assert_eq!(cluster.run(arguments, "").0, code, "{arguments:?}");
    }
    assert_eq!(cluster.run(&["list", "--db", "16"], "").0, 2);
}

#[test]
fn a_prefix_of_the_main_key_space_means_text_keys_and_binary_ones() {
    let cluster = Cluster::new();
    cluster.store(&["kv/s/z", "binary/kv/s/%FF", "binary/kv/t/%FF"]);
    assert_eq!(cluster.succeed(&["list", "s/"], ""), "s/z\ns/\\xff\n");
    assert_eq!(cluster.succeed(&["list", "--limit", "2"], ""), "s/z\ns/\\xff\n");
    let top = cluster.succeed(&["top", "s/", "--main", "--for", "1ms"], "");
    assert!(top.starts_with("the main key space: 2 keys"), "{top}");
    assert!(cluster.run(&["delete", "--prefix", "s/"], "").1.contains("2 keys will be deleted"));
    assert_eq!(cluster.succeed(&["delete", "--prefix", "s/", "--yes"], ""), "deleted 2 keys\n");
    assert_eq!(cluster.succeed(&["list"], ""), "t/\\xff\n");
}

#[test]
fn an_export_has_every_scope_and_an_import_restores_it() {
    let cluster = Cluster::new();
    cluster.store(&["db/9/kv/files/x", "db/0/kv/%F4%8F%BF%BFuploads/1", "db/0/kv/%FF", "db/0/kv/"]);
    cluster.store(&["binary/kv/", "binary/kv/%FF", "kv/z"]);
    cluster.store_script();
    let lines = [
        r#"{"key":"z","text":"v"}"#,
        r#"{"key_base64":"","text":"v"}"#,
        r#"{"key_base64":"/w==","text":"v"}"#,
        r#"{"key_base64":"","db":0,"text":"v"}"#,
        "{\"key\":\"\u{10FFFF}uploads/1\",\"db\":0,\"text\":\"v\"}",
        r#"{"key_base64":"/w==","db":0,"text":"v"}"#,
        r#"{"key":"files/x","db":9,"text":"v"}"#,
    ];
    let export = cluster.succeed(&["export", "--text"], "");
    assert_eq!(export.lines().collect::<Vec<_>>(), lines);
    assert_eq!(cluster.succeed(&["export", "--text", "--db", "9"], "").trim(), lines[6]);
    let other = Cluster::new();
    other.succeed(&["import"], &export);
    assert_eq!(other.succeed(&["export", "--text"], ""), export);
    assert!(other.run(&["import", "--db", "5"], lines[6]).1.contains("of database 9"));
    other.succeed(&["import", "--db", "5"], &lines[..3].join("\n"));
    other.succeed(&["import", "--db", "5"], "key,value\nrow,1\n");
    assert_eq!(other.run(&["import", "--db", "5"], "key,value\n,1\n").0, 1);
    assert_eq!(other.listed("db/5/kv", ""), ["base64 ", "row", "z", "base64 /w=="]);
}

#[test]
fn below_level_3_the_routes_say_what_to_do_and_exports_work() {
    let cluster = Cluster::start_at(Level::SECOND, |_| {});
    cluster.store(&["kv/a"]);
    for request in ["GET /v1/db/0/kv", "PUT /v1/db/0/kv/a", "POST /v1/binary/batch", "GET /v1/db/0/feed/sse"] {
        let answer = cluster.ask(1, request, b"");
        assert_eq!(answer.status, 400, "{request}");
        assert!(answer.json()["detail"].to_string().contains("jumpgate upgrade --finish"), "{request}");
    }
    assert_eq!(cluster.succeed(&["export"], ""), "{\"key\":\"a\",\"value\":\"dg==\"}\n");
    assert_eq!(cluster.run(&["export", "--db", "0"], "").0, 1);
    assert_eq!(cluster.succeed(&["list"], ""), "a\n");
    assert_eq!(cluster.succeed(&["delete", "--prefix", "b", "--yes"], ""), "deleted 0 keys\n");
    let (code, message) = cluster.run(&["import"], "{\"key\":\"a\",\"db\":0,\"text\":\"\"}");
    assert!(code == 1 && message.contains("jumpgate upgrade --finish"), "{message}");
}

#[test]
fn the_prefixes_of_a_token_hold_for_names_in_every_scope() {
    let scratch = Scratch::new();
    let file = scratch.file("tokens");
    let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
    command.args(["token", "--name", "app", "--role", "write", "--prefix", "app/", "--file"]).arg(&file);
    let token = String::from_utf8(command.output().expect("the program runs").stdout).expect("text");
    let cluster = Cluster::start(|config| config.security.tokens_file = Some(file));
    for root in ["/v1/binary", "/v1/db/7"] {
        let ask = |method: &str, route: &str, body: &str| {
            cluster.ask(
                0,
                &format!("{method} {root}{route}\r\nAuthorization: Bearer {}", token.trim()),
                body.as_bytes(),
            )
        };
        for (name, allowed) in [("app/%FF", true), ("other/%FF", false), ("", false)] {
            let answers = [
                ask("PUT", &format!("/kv/{name}"), "1"),
                ask("PATCH", &format!("/kv/{name}"), r#"{"add":1}"#),
                ask("GET", &format!("/kv/{name}"), ""),
                ask("GET", &format!("/locate/{name}"), ""),
                ask("GET", &format!("/kv?prefix={name}"), ""),
                ask("POST", "/list", &format!("prefix={name}")),
                ask("DELETE", &format!("/kv/{name}"), ""),
            ];
            assert_eq!(
                answers.map(|answer| answer.status),
                if allowed { [201, 200, 200, 200, 200, 200, 204] } else { [403; 7] }
            );
        }
        assert_eq!(ask("GET", "/feed/sse?prefix=other/", "").status, 403);
        assert_eq!(ask("DELETE", "/kv?prefix=other/", "").status, 403);
        let ops =
            r#""ops":[{"op":"put","key_base64":"YXBwL/8=","value":""},{"op":"put","key_base64":"/w==","value":""}]"#;
        assert_eq!(ask("POST", "/batch", &format!(r#"{{"atomic":true,{ops}}}"#)).status, 403);
        let results = ask("POST", "/batch", &format!("{{{ops}}}")).json();
        assert_eq!([0, 1].map(|nth| &results["results"][nth]["status"]), [201, 403]);
        assert_eq!(cluster.ask(0, &format!("GET {root}/kv/app/%FF"), b"").status, 401);
    }
}
