//! The program with a mock gateway: its output, its requests and its exit codes.

mod admin;
mod batch;
mod change;
mod check;
mod export;
mod import;
mod import_expiry;
mod import_formats;
mod import_refusals;
mod mock_gateway;
mod password;
mod released;
mod terminal;

use std::io::{BufRead as _, Write as _};
use std::process::{Command, Stdio};

use futures_util::SinkExt as _;
use jumpgate_testing::scratch::Scratch;
use mock_gateway::{Canned, Entry, MockGateway};
use tokio_tungstenite::tungstenite::Message;

/// Keys that need correct encoding.
const ODD_KEYS: [&str; 14] =
    ["plain", "a/b", "a//b/", "/", ".", "..", "../up", "a/../b", "ключ", "with space", "100%", "%2F", "?q=1&r#f", "+"];

/// The result of a run.
#[derive(Debug)]
struct Run {
    code: i32,
    stdout: Vec<u8>,
    stderr: String,
}

impl Run {
    fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).expect("text on stdout")
    }
}

fn program(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
    command.args(arguments);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"JUMPGATE_")) {
        command.env_remove(name);
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run_command(mut command: Command, stdin: &[u8]) -> Run {
    let mut child = command.spawn().expect("the program starts");
    // A program that doesn't read its stdin closes it, so a write error is fine.
    let _ = child.stdin.take().expect("a pipe").write_all(stdin);
    let output = child.wait_with_output().expect("the program ends");
    let stderr = String::from_utf8(output.stderr).expect("text on stderr");
    Run { code: output.status.code().expect("no signal ended it"), stdout: output.stdout, stderr }
}

/// Runs the program against `gateway`.
fn run(gateway: &MockGateway, arguments: &[&str], stdin: &[u8]) -> Run {
    let mut command = program(arguments);
    command.env("JUMPGATE_URL", &gateway.url);
    run_command(command, stdin)
}

/// The same, and it must succeed.
fn succeed(gateway: &MockGateway, arguments: &[&str], stdin: &[u8]) -> Run {
    let run = run(gateway, arguments, stdin);
    assert_eq!(run.code, 0, "{arguments:?} said {:?}", run.stderr);
    run
}

/// A URL where no server listens.
fn dead_url() -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    format!("http://{}", listener.local_addr().expect("an address"))
}

fn binary(seed: u8) -> Vec<u8> {
    (0..=255).map(|byte: u8| byte.wrapping_add(seed)).collect()
}

#[test]
fn shells_learn_every_command() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let run = run_command(program(&["completions", shell]), b"");
        assert_eq!(run.code, 0, "{}", run.stderr);
        for word in ["unsafe-recover", "completions", "stale", "touch", "append", "prefix"] {
            assert!(run.text().contains(word), "{shell} doesn't learn {word}");
        }
    }
    assert_eq!(run_command(program(&["completions", "dos"]), b"").code, 2);
}

#[test]
fn odd_keys_and_binary_values_survive_put_get_and_delete() {
    let gateway = MockGateway::start();
    for (nth, key) in ODD_KEYS.iter().enumerate() {
        let value = binary(nth as u8);
        let put = succeed(&gateway, &["put", key], &value);
        assert!(put.text().starts_with("created ") && put.text().ends_with(", 2 copies\n"), "{put:?}");
        assert_eq!(gateway.entry(key).map(|entry| entry.value), Some(value.clone()), "stored under {key:?}");
        assert_eq!(succeed(&gateway, &["get", key], b"").stdout, value, "read back from {key:?}");
    }
    assert_eq!(gateway.contents().len(), ODD_KEYS.len(), "no two keys were mistaken for one");
    for key in ODD_KEYS {
        succeed(&gateway, &["delete", key], b"");
        let get = run(&gateway, &["get", key], b"");
        assert_eq!((get.code, get.stderr), (3, format!("jumpgate: no such key: {key}\n")));
    }
    assert_eq!(run(&gateway, &["delete", "plain"], b"").code, 3);
}

#[test]
fn a_value_comes_from_an_argument_a_file_or_stdin() {
    let gateway = MockGateway::start();
    let scratch = Scratch::new();
    std::fs::write(scratch.file_name("value"), b"from a file\n").expect("a file");
    succeed(&gateway, &["put", "argument", "as it is"], b"not this");
    succeed(&gateway, &["put", "negative", "-5"], b"");
    succeed(&gateway, &["put", "file", "--file", &scratch.file_name("value")], b"not this");
    succeed(&gateway, &["put", "dash", "-"], b"from stdin");
    succeed(&gateway, &["put", "file-dash", "--file", "-"], b"from stdin too");
    succeed(&gateway, &["put", "--", "-key", "--value"], b"");
    let value = |key| gateway.entry(key).map(|entry| String::from_utf8(entry.value).expect("text"));
    assert_eq!(value("argument").as_deref(), Some("as it is"));
    assert_eq!(value("negative").as_deref(), Some("-5"));
    assert_eq!(value("file").as_deref(), Some("from a file\n"));
    assert_eq!(value("dash").as_deref(), Some("from stdin"));
    assert_eq!(value("file-dash").as_deref(), Some("from stdin too"));
    assert_eq!(value("-key").as_deref(), Some("--value"));

    let output = scratch.file_name("output");
    succeed(&gateway, &["get", "file", "--output", &output], b"");
    assert_eq!(std::fs::read(&output).expect("the file was written"), b"from a file\n");
    assert_eq!(run(&gateway, &["put", "x", "--file", &scratch.file_name("missing")], b"").code, 1);
}

#[test]
fn the_options_of_put_reach_the_gateway() {
    let gateway = MockGateway::start();
    succeed(&gateway, &["put", "k", "v", "--ttl", "30s", "--content-type", "text/plain"], b"");
    let entry = gateway.entry("k").expect("it was stored");
    assert_eq!((entry.ttl_ms, entry.content_type.as_deref()), (Some(30_000), Some("text/plain")));
    let described: serde_json::Value =
        serde_json::from_slice(&succeed(&gateway, &["get", "k", "--json"], b"").stdout).expect("JSON");
    assert_eq!(
        described,
        serde_json::json!({ "key": "k", "version": 1, "size": 1, "content_type": "text/plain",
            "expires_in_ms": 30_000, "value": "dg==" })
    );

    let exists = run(&gateway, &["put", "k", "w", "--create"], b"");
    assert_eq!(exists.code, 1);
    assert!(exists.stderr.starts_with("jumpgate: ") && exists.stderr.contains("409"), "{}", exists.stderr);
    assert_eq!(run(&gateway, &["put", "k", "w", "--if-match", "99"], b"").code, 1);
    assert_eq!(run(&gateway, &["delete", "k", "--if-match", "99"], b"").code, 1);
    assert_eq!(gateway.entry("k").map(|entry| entry.value), Some(b"v".to_vec()), "a refused write changes nothing");
    succeed(&gateway, &["put", "k", "w", "--if-match", "1"], b"");
    assert_eq!(gateway.entry("k").map(|entry| entry.value), Some(b"w".to_vec()));
}

#[test]
fn a_listing_walks_all_pages_in_order() {
    let gateway = MockGateway::start();
    let keys: Vec<String> = (0..10).map(|nth| format!("user/{nth}")).collect();
    keys.iter().for_each(|key| gateway.store(key, b"v\t1"));
    gateway.store("other", b"v");
    let listed = |arguments: &[&str]| succeed(&gateway, arguments, b"").text().to_owned();
    assert_eq!(listed(&["list", "user/"]), keys.join("\n") + "\n");
    assert_eq!(listed(&["list"]).lines().count(), 11);
    assert_eq!(listed(&["list", "user/", "--limit", "7"]), keys[..7].join("\n") + "\n");
    assert_eq!(listed(&["list", "user/", "--limit", "1", "--values"]), "user/0\tv\\t1\n");
    assert_eq!(listed(&["list", "nothing"]), "");
    let json: serde_json::Value =
        serde_json::from_str(&listed(&["list", "other", "--json", "--values"])).expect("JSON");
    assert_eq!((json["key"].as_str(), json["value"].as_str()), (Some("other"), Some("dg==")));
}

#[test]
fn a_dead_gateway_is_passed_over() {
    let gateway = MockGateway::start();
    let urls = format!("{},{}", dead_url(), gateway.url);
    let both = run_command(program(&["put", "k", "v", "--url", &urls]), b"");
    assert_eq!(both.code, 0, "{both:?}");
    let repeated = program(&["get", "k", "--url", &dead_url(), "--url", &gateway.url]);
    assert_eq!(run_command(repeated, b"").stdout, b"v");

    let dead = dead_url();
    let unreachable = run_command(program(&["get", "k", "--url", &dead, "--timeout", "100ms"]), b"");
    assert_eq!(unreachable.code, 1);
    assert!(unreachable.stderr.starts_with(&format!("jumpgate: cannot connect to {dead}: ")), "{}", unreachable.stderr);
    assert_eq!(unreachable.stderr.lines().count(), 1, "{}", unreachable.stderr);
}

#[test]
fn definite_failures_are_retried() {
    let gateway = MockGateway::start();
    gateway.answer_next(Canned::problem(503, Some("definite")));
    gateway.answer_next(Canned::problem(429, Some("definite")));
    succeed(&gateway, &["put", "k", "v"], b"");
    assert_eq!(gateway.asked().len(), 3, "{:?}", gateway.asked());
    gateway.answer_next(Canned::problem(503, None));
    gateway.answer_next(Canned::problem(504, None));
    assert_eq!(succeed(&gateway, &["get", "k"], b"").stdout, b"v");
}

#[test]
fn a_write_whose_outcome_is_unknown_is_tried_again_and_a_later_refusal_does_not_decide_it() {
    for status in [503, 504] {
        let gateway = MockGateway::start();
        gateway.answer_next(Canned::problem(status, Some("unknown")));
        succeed(&gateway, &["put", "k", "v"], b"");
        assert_eq!(gateway.asked().len(), 2, "{:?}", gateway.asked());
        gateway.answer_next(Canned::problem(status, Some("unknown")));
        gateway.answer_next(Canned::problem(409, Some("definite")));
        let create = run(&gateway, &["put", "k", "v", "--create"], b"");
        assert_eq!(create.code, 4, "it may be ours");
        assert!(create.stderr.contains("not known whether the write happened"), "{}", create.stderr);
        assert_eq!(gateway.asked().len(), 4, "{:?}", gateway.asked());
        gateway.answer_next(Canned::problem(status, None));
        gateway.answer_next(Canned::problem(404, Some("definite")));
        assert_eq!(run(&gateway, &["delete", "k"], b"").code, 1, "the first attempt may have removed it");
    }
}

#[test]
fn a_write_is_sent_again_under_the_same_idempotency_key_after_its_connection_broke() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let server = std::thread::spawn(move || {
        // The head of each request arrives, so the write may have happened.
        let keys = (0..2).map(|_| {
            let (stream, _) = listener.accept().expect("a connection");
            let mut lines = std::io::BufReader::new(stream).lines().map(|line| line.expect("text"));
            let head: Vec<String> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
            head.into_iter().find(|line| line.to_ascii_lowercase().starts_with("idempotency-key: "))
        });
        keys.collect::<Vec<_>>()
    });
    let put = run_command(program(&["put", "k", "v", "--url", &url, "--timeout", "2s"]), b"");
    assert_eq!(put.code, 1);
    assert!(put.stderr.contains("not known whether the write happened"), "{}", put.stderr);
    // Without a second attempt, the server would wait for ever.
    let _ = std::net::TcpStream::connect(&url["http://".len()..]);
    let keys = server.join().expect("the server saw both requests");
    assert!(keys[0].is_some() && keys[0] == keys[1], "{keys:?}");
}

#[test]
fn a_gateway_that_hangs_leaves_time_for_another() {
    // The system accepts these connections, and no program ever reads them.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let hanging = format!("http://{}", listener.local_addr().expect("an address"));
    let gateway = MockGateway::start();
    gateway.store("k", b"v");
    let urls = format!("{hanging},{}", gateway.url);
    let get = run_command(program(&["get", "k", "--url", &urls, "--timeout", "3s"]), b"");
    assert_eq!((get.code, get.stdout), (0, b"v".to_vec()), "{}", get.stderr);
    let put = run_command(program(&["put", "k", "w", "--url", &urls, "--timeout", "3s"]), b"");
    assert_eq!((put.code, gateway.entry("k").map(|entry| entry.value)), (0, Some(b"w".to_vec())), "{}", put.stderr);
    let put = run_command(program(&["put", "k", "w", "--url", &hanging, "--timeout", "100ms"]), b"");
    assert!(put.code == 1 && put.stderr.contains("not known whether"), "{put:?}");
}

#[test]
fn an_answer_without_a_quorum_counts_only_where_there_is_no_better_one() {
    let old = || Canned {
        status: 200,
        headers: vec![("etag", "\"1\"".to_owned()), ("jumpgate-degraded", "true".to_owned())],
        body: "old".to_owned(),
    };
    let (cut_off, gateway) = (MockGateway::start(), MockGateway::start());
    gateway.store("k", b"new");
    let urls = format!("{},{}", cut_off.url, gateway.url);
    cut_off.answer_next(old());
    let get = run_command(program(&["get", "k", "--url", &urls]), b"");
    assert_eq!((get.code, get.stdout), (0, b"new".to_vec()), "{}", get.stderr);
    cut_off.answer_next(old());
    gateway.answer_next(Canned::problem(503, None));
    let get = run_command(program(&["get", "k", "--url", &urls]), b"");
    assert_eq!((get.code, get.stdout), (0, b"old".to_vec()), "{}", get.stderr);
}

#[test]
fn a_redirect_is_followed_to_the_leader() {
    let (follower, leader) = (MockGateway::start(), MockGateway::start());
    follower.answer_next(Canned::redirect(format!("{}/v1/kv/a%2Fb?ttl=5000ms", leader.url)));
    succeed(&follower, &["put", "a/b", "v", "--ttl", "5s"], b"");
    let expected = Entry { value: b"v".to_vec(), ttl_ms: Some(5000), content_type: None, version: 1 };
    assert_eq!(leader.entry("a/b"), Some(expected));
    assert_eq!(follower.contents().len(), 0);
}

#[test]
fn the_status_is_a_table_or_json() {
    let gateway = MockGateway::start();
    let status = serde_json::json!({
        "name": "store", "cluster_id": "ab", "generation": 1, "node": "n1", "leader": "n1",
        "leader_url": "http://127.0.0.1:7401", "term": 4, "quorum": true, "replicas": 2, "min_copies": 2,
        "partitions": { "total": 8, "full": 8, "reduced": 0, "unavailable": 0, "lost": 0, "misplaced": 0 },
        "nodes": [{ "name": "n1", "role": "leader", "voter": true, "incarnation": "1", "url": "http://127.0.0.1:7401",
            "term": 4, "last_index": 9, "commit_index": 9, "last_heard_ms": null, "round_trip_us": null,
            "primaries": 8, "in_sync": 8, "learning": 0, "keys": 3, "memory_bytes": 1024 }],
    });
    gateway.set_cluster(&status.to_string());
    let table = succeed(&gateway, &["status"], b"");
    let lines: Vec<&str> = table.text().lines().collect();
    assert_eq!(lines.len(), 3, "{}", table.text());
    assert!(lines[0].contains("n1 leads (term 4)") && lines[0].contains("8 partitions, all full"), "{}", lines[0]);
    assert!(lines[2].contains("leader") && lines[2].contains("8/8/0"), "{}", lines[2]);
    let json: serde_json::Value =
        serde_json::from_slice(&succeed(&gateway, &["status", "--json"], b"").stdout).expect("JSON");
    // Fields that an older node doesn't send have their defaults.
    for (field, value) in status.as_object().expect("an object") {
        if field != "nodes" {
            assert_eq!(json[field], *value, "{field}");
        }
    }
    for (field, value) in status["nodes"][0].as_object().expect("an object") {
        assert_eq!(json["nodes"][0][field], *value, "{field}");
    }
    gateway.set_cluster("<html>");
    let foreign = run(&gateway, &["status"], b"");
    assert_eq!(foreign.code, 1);
    assert!(foreign.stderr.contains("does not answer as a jumpgate gateway"), "{}", foreign.stderr);
}

#[test]
fn health_is_that_of_the_first_gateway() {
    let (this, other) = (MockGateway::start(), MockGateway::start());
    let urls = format!("{},{}", this.url, other.url);
    let health = || run_command(program(&["health", "--url", &urls]), b"");
    assert_eq!(health().code, 0);
    this.set_ready(false);
    let unready = health();
    assert_eq!(unready.code, 1);
    assert!(unready.stderr.contains("503"), "{}", unready.stderr);
    assert_eq!(other.asked().len(), 0);
    assert_eq!(run_command(program(&["health", "--url", &dead_url()]), b"").code, 1);
}

/// Serves two feeds, one after the other. The first breaks after its event, and the second has another event.
async fn serve_two_feeds(listener: tokio::net::TcpListener) {
    for event in [
        "{\"type\":\"put\",\"key\":\"a\\nb\",\"version\":7,\"value\":\"dg==\"}",
        "{\"type\":\"delete\",\"key\":\"c\",\"version\":8}",
    ] {
        let (stream, _) = listener.accept().await.expect("a connection");
        let mut socket = tokio_tungstenite::accept_async(stream).await.expect("a handshake");
        for message in ["{\"type\":\"live\"}", event] {
            socket.send(Message::text(message)).await.expect("a viewer");
        }
    }
}

#[test]
fn watch_goes_on_after_its_connection_was_lost() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let server = runtime.spawn(serve_two_feeds(listener));
    let watch = run_command(program(&["watch", "--values", "--limit", "2", "--url", &url]), b"");
    assert_eq!(watch.code, 0, "{watch:?}");
    assert_eq!(watch.text(), "put\ta\\nb\t7\tv\ndelete\tc\t8\n");
    assert!(watch.stderr.contains("opening it again"), "{}", watch.stderr);
    assert!(watch.stderr.contains("keys that aren't text need --binary"), "{}", watch.stderr);
    runtime.block_on(server).expect("both feeds were asked for");
}

#[test]
fn watch_says_that_an_earlier_release_has_no_snapshots_and_tries_the_next_node() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
    let listeners = [(); 2].map(|()| runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).expect("a port"));
    let [old, new] = listeners.each_ref().map(|listener| format!("http://{}", listener.local_addr().expect("bound")));
    let [old_listener, new_listener] = listeners;
    runtime.spawn(refuse_cursors(old_listener));
    runtime.spawn(serve_two_feeds(new_listener));
    let watch = |urls: &str| run_command(program(&["watch", "--snapshot", "--limit", "1", "--url", urls]), b"");
    let refused = watch(&old);
    assert!(refused.code != 0 && refused.stderr.contains("needs a node of 0.7.0"), "{refused:?}");
    assert_eq!(watch(&format!("{old},{new}")).code, 0);
}

/// Answers as releases up to 0.6.0 answer `since=0`.
async fn refuse_cursors(listener: tokio::net::TcpListener) {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _};
    let body = r#"{"type":"urn:jumpgate:problem:bad-request","title":"Bad request","status":400,"detail":"no cursor"}"#;
    let answer = format!("HTTP/1.1 400 Bad Request\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    loop {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut lines = tokio::io::BufReader::new(&mut stream).lines();
        while lines.next_line().await.expect("a request").is_some_and(|line| !line.is_empty()) {}
        stream.write_all(answer.as_bytes()).await.expect("a client");
    }
}

#[test]
fn a_reader_that_stops_early_is_no_failure() {
    let gateway = MockGateway::start();
    // More than fits into a pipe, so the program certainly writes after the reader is gone.
    gateway.store("large", &vec![b'x'; 1 << 20]);
    let mut command = program(&["get", "large"]);
    command.env("JUMPGATE_URL", &gateway.url);
    let mut child = command.spawn().expect("the program starts");
    drop(child.stdout.take());
    let output = child.wait_with_output().expect("the program ends");
    assert_eq!((output.status.code(), output.stderr), (Some(0), Vec::new()));
}

#[test]
fn wrong_usage_has_its_own_exit_code() {
    for arguments in [
        &["frobnicate"][..],
        &["get"],
        &["get", ""],
        &["get", "k", "--url", "https://127.0.0.1:1"],
        &["get", "k", "--url", "ftp://127.0.0.1"],
        &["get", "k", "--timeout", "0s"],
        &["get", "k", "--timeout", "300000000000y"],
        &["bench", "--duration", "300000000000y"],
        &["put", "k", "v", "--ttl", "soon"],
        &["put", "k", "v", "--if-match", "new"],
        &["put", "k", "v", "--file", "f"],
        &["list", "--limit", "0"],
        &["dev", "--nodes", "0"],
        &["dev", "--port", "65000"],
        &["serve"],
        &["node"],
        &["node", "drain"],
        &["node", "kill", "n1"],
        &["node", "drain", "n1", "--yes", "--dry-run"],
        &["transfer", "n1"],
        &["plan"],
        &["plan", "--add", "n1", "--remove", "n2"],
        &["plan", "--add", "n1", "--replicas", "0"],
    ] {
        let run = run_command(program(arguments), b"");
        assert_eq!(run.code, 2, "{arguments:?} said {:?}", run.stderr);
        assert!(!run.stderr.is_empty() && run.stdout.is_empty(), "{arguments:?}");
    }
}

#[test]
fn serve_refuses_a_wrong_configuration_and_names_the_place() {
    let scratch = Scratch::new();
    let file = scratch.file_name("cluster.toml");
    let printed = run_command(program(&["dev", "--print-config", "--nodes", "2"]), b"");
    assert_eq!(printed.code, 0, "{}", printed.stderr);
    let said = |text: &str, node: &str| {
        std::fs::write(&file, text).expect("a file");
        let serve = run_command(program(&["serve", "--config", &file, "--node", node]), b"");
        assert_eq!(serve.code, 2, "{}", serve.stderr);
        serve.stderr
    };
    let stranger = said(printed.text(), "n9");
    assert!(stranger.contains("n9") && stranger.contains("n1, n2"), "{stranger}");
    let unnamed = run_command(program(&["serve", "--config", &file]), b"");
    assert!(unnamed.code == 2 && unnamed.stderr.contains("JUMPGATE_NODE must say"), "{}", unnamed.stderr);
    assert!(unnamed.stderr.contains("n1, n2"), "{}", unnamed.stderr);
    let misspelt = said(&format!("colour = 1\n{}", printed.text()), "n1");
    assert!(misspelt.contains("cluster.toml:1: "), "{misspelt}");
    let missing = run_command(program(&["serve", "--config", &scratch.file_name("none"), "--node", "n1"]), b"");
    assert_eq!(missing.code, 2, "{}", missing.stderr);
}

#[test]
fn a_taken_lock_is_told_from_a_cluster_that_is_gone() {
    let gateway = MockGateway::start();
    let lock = ["put", "lock", "mine", "--create", "--timeout", "300ms"];
    assert_eq!([run(&gateway, &lock, b"").code, run(&gateway, &lock, b"").code], [0, 1]);
    let gone = |arguments: &[&str]| run_command(program(&[arguments, &["--url", &dead_url()]].concat()), b"").code;
    assert_eq!(gone(&lock), 4);
    assert_eq!(gone(&["put", "lock", "mine", "--if-match", "7", "--timeout", "300ms"]), 4);
    assert_eq!(gone(&["delete", "lock", "--if-match", "7", "--timeout", "300ms"]), 4);
    assert_eq!(gone(&["put", "lock", "mine", "--timeout", "300ms"]), 1, "without a condition it is as it was");
}

#[test]
fn a_token_in_a_file_is_for_its_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;
    let scratch = Scratch::new();
    for role in ["admin", "read"] {
        let path = scratch.file_name(role);
        let file = std::fs::File::create(&path).expect("a file");
        file.set_permissions(std::fs::Permissions::from_mode(0o644)).expect("it is ours");
        let mut command = program(&["token", "--name", "ops", "--role", role]);
        let done = command.stdout(file).output().expect("it starts");
        let mode = std::fs::metadata(&path).expect("it is there").permissions().mode() & 0o777;
        assert_eq!((done.status.code(), mode), (Some(0), 0o600), "{role}");
        assert!(std::fs::read_to_string(&path).expect("text").starts_with("jgt_"));
    }
}

#[test]
fn a_configuration_is_found_by_its_variable_and_read_as_it_was_saved() {
    let scratch = Scratch::new();
    let file = scratch.file_name("shop.toml");
    let serve = |text: &[u8], variable: &str| {
        std::fs::write(&file, text).expect("a file");
        let mut command = program(&["serve", "--node", "none"]);
        command.env("JUMPGATE_CONFIG", variable).current_dir(scratch.folder());
        run_command(command, b"").stderr
    };
    let text = "# Knoten in K\u{f6}ln\r\n[[node]]\r\nid = 'shop'\r\npulse = 'a:1'\r\nstream = 'a:2'\r\ngateway = 'a:3'";
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), format!("\u{feff}{text}").as_bytes(), &utf16] {
        assert!(serve(bytes, &file).contains("the nodes are shop"), "{}", serve(bytes, &file));
    }
    let other = serve(b"[cluster]\n# K\xf6ln\n", &file);
    assert!(other.contains("shop.toml:2: it is not UTF-8"), "{other}");
    let unset = serve(text.as_bytes(), "");
    assert!(unset.contains("cannot read the configuration cluster.toml"), "{unset}");
}

#[test]
fn help_teaches_with_examples() {
    let overview = run_command(program(&["--help"]), b"");
    assert_eq!(overview.code, 0);
    let commands = "serve dev get put delete list watch status import export health plan node transfer init \
                    unsafe-recover bench";
    for command in commands.split_whitespace() {
        assert!(overview.text().contains(&format!("  {command} ")), "{command} is not in the overview");
        let help = run_command(program(&[command, "--help"]), b"");
        let (_, examples) = help.text().split_once("Examples:\n").expect("examples");
        assert!(examples.contains(&format!("jumpgate {command}")), "{command}: {examples}");
    }
}

/// The redirect names a leader that has just died, and an election takes some time.
#[test]
fn a_client_retries_while_it_is_redirected_to_a_dead_leader() {
    let gateway = MockGateway::start();
    gateway.store("k", b"v");
    for _ in 0..7 {
        gateway.answer_next(Canned::redirect(format!("{}/v1/kv/k", dead_url())));
    }
    assert_eq!(succeed(&gateway, &["get", "k"], b"").stdout, b"v");
}

#[test]
fn a_watched_status_ends_at_once_even_without_an_answer() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", silent.local_addr().expect("it is bound"));
    let mut child = program(&["status", "--watch", "--timeout", "10m", "--url", &url]).spawn().expect("it starts");
    let _asked = silent.accept().expect("it asks");
    // After a short time it handles signals.
    std::thread::sleep(std::time::Duration::from_millis(300));
    let sent = Command::new("sh").arg("-c").arg(format!("kill -s INT {}", child.id())).status();
    assert!(sent.expect("a shell").success());
    assert_eq!(child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn the_messages_of_nodes_name_only_commands_that_exist() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths: Vec<_> =
        ["commands", "core", "gateway", "types"].map(|name| root.join("crates").join(name).join("src")).into();
    let mut named = std::collections::BTreeSet::new();
    while let Some(path) = paths.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            paths.extend(entries.map(|entry| entry.expect("it can be listed").path()));
        } else if let Ok(text) = std::fs::read_to_string(&path) {
            let first_word = |rest: &str| {
                rest.chars().take_while(|letter| letter.is_ascii_lowercase() || *letter == '-').collect::<String>()
            };
            named.extend(text.split("`jumpgate ").skip(1).map(first_word));
        }
    }
    assert!(named.contains("node"), "{named:?}");
    for command in named.iter().filter(|word| word.starts_with(char::is_alphabetic)) {
        assert_eq!(run_command(program(&["help", command]), b"").code, 0, "there is no `jumpgate {command}`");
    }
}
