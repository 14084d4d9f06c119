//! Redis commands as JSON over HTTP. `tests/processes/commands_over_http.rs` kills a node under them.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use jumpgate::config::Config;
use jumpgate_commands::renames::Renames;
use jumpgate_gateway::access::{self, Role};
use jumpgate_gateway::pool::Pool;
use jumpgate_gateway::{AllListeners, Gateway, GatewayOptions, ProcessOptions};
use jumpgate_testing::cluster::{Builder, InProcess};
use jumpgate_testing::http::{Answer, Http};
use jumpgate_testing::processes::Scratch;
use jumpgate_testing::resp::Resp;
use jumpgate_testing::wait::until;
use jumpgate_types::base::{DatabaseLimit, Level, WhenFull};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

const ONE: &str = "/v1/db/0/redis";
const PIPELINE: &str = "/v1/db/0/redis/pipeline";
const TRANSACTION: &str = "/v1/db/0/redis/multi-exec";

fn builder(nodes: usize) -> Builder {
    Builder::new("commands", nodes).partitions(16).workers(2).with_redis().with_redis_standalone()
}

fn start(builder: Builder, change: impl FnOnce(&mut Config)) -> InProcess {
    builder.start(|config| {
        config.gateway.redis_over_http = true;
        change(config);
    })
}

/// A further gateway of the first node, with options that no setting of a cluster reaches. Returns its port.
fn further_gateway(nodes: &InProcess, mut process: ProcessOptions, options: GatewayOptions) -> u16 {
    let listener = nodes.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let (port, mut listeners) = (listener.local_addr().expect("its address").port(), AllListeners::default());
    (listeners.http, process.redis_over_http) = (Some(listener), true);
    nodes.runtime.spawn(Gateway::serve_in(process, listeners, nodes.core(0), options, CancellationToken::new()));
    port
}

/// `target` may be followed by lines of headers.
fn post(http: &mut Http, target: &str, body: impl ToString) -> Answer {
    http.ask(&format!("POST {target}"), body.to_string().as_bytes()).expect("it answers")
}

fn succeeded(http: &mut Http, target: &str, body: impl ToString) -> Value {
    let answer = post(http, target, body);
    assert_eq!(answer.status, 200, "{}", answer.json());
    answer.json()
}

fn result(http: &mut Http, command: impl ToString) -> Value {
    succeeded(http, ONE, command)["result"].take()
}

/// Checks that the request has failed with this status and outcome, and that its error contains `text`.
#[track_caller]
fn assert_failed(answer: &Answer, status: u16, outcome: &str, text: &str) {
    let problem = answer.json();
    assert_eq!((answer.status, problem["outcome"].as_str()), (status, Some(outcome)), "{problem}");
    assert!(problem["error"].as_str().is_some_and(|error| error.contains(text)), "{problem}");
}

fn wait_for_blocked(http: &mut Http, count: usize) {
    until(&format!("{count} clients are blocked"), || {
        let info = result(http, json!(["INFO", "clients"]));
        info.as_str()?.contains(&format!("\nblocked_clients:{count}\r")).then_some(())
    });
}

#[test]
fn commands_run_alone_in_pipelines_and_as_transactions_at_any_node() {
    let nodes = start(builder(3), |_| {});
    let [mut first, mut second, mut third] = [0, 1, 2].map(|node| nodes.http(node));
    assert_eq!(result(&mut first, json!(["HSET", "user", "age", 36, "admin", true])), 2);
    assert_eq!(result(&mut second, json!(["HGETALL", "user"])), json!(["age", "36", "admin", "true"]));
    assert_eq!(succeeded(&mut third, "/v1/db/1/redis", json!(["EXISTS", "user"])), json!({"result": 0}));

    let wrong_type = json!({"error": "WRONGTYPE Operation against a key holding the wrong kind of value"});
    let commands = json!([["INCR", "a"], ["INCR", "user"], ["PING"], ["MGET", "a", "b"], ["LRANGE", "l", 0, -1]]);
    for (path, count) in [(PIPELINE, 1), (TRANSACTION, 2)] {
        let values = json!({"result": [count.to_string(), null]});
        let entries = json!([{"result": count}, wrong_type, {"result": "PONG"}, values, {"result": []}]);
        assert_eq!(succeeded(&mut third, path, &commands), entries);
        assert_eq!(succeeded(&mut third, path, "[]"), json!([]));
    }
    for (refused, text) in [("NOPE", "unknown command"), ("GET", "wrong number"), ("EXEC", "/multi-exec")] {
        let answer = post(&mut first, TRANSACTION, json!([["INCR", "a"], [refused], ["INCR", "a"]]));
        assert_failed(&answer, 400, "definite", text);
    }
    assert_eq!(first.ask("GET /v1/db/0/kv/a", b"").expect("it answers").body, b"2");
}

#[test]
fn no_other_client_comes_between_the_commands_of_a_transaction() {
    let nodes = start(builder(1), |_| {});
    // So long that the commands reach the session in several parts.
    let mut commands = vec![json!(["INCR", "a"]); 3];
    commands.insert(1, json!(["SET", "long", "x".repeat(70_000)]));
    let commands = Value::from(commands);
    let transact = || {
        let mut http = nodes.http(0);
        for _ in 0..20 {
            let entries = succeeded(&mut http, TRANSACTION, &commands);
            assert_eq!(entries[0]["result"].as_i64().map(|first| first + 2), entries[3]["result"].as_i64());
        }
    };
    thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(transact)));
}

#[test]
fn numbers_keep_their_digits_and_base64_keeps_any_bytes() {
    let nodes = start(builder(1), |_| {});
    let mut http = nodes.http(0);
    assert_eq!(result(&mut http, r#"["ECHO", 0.10000000000000000001e400]"#), "0.10000000000000000001e400");
    assert_eq!(post(&mut http, ONE, r#"["INCRBY", "n", 9007199254740993]"#).body, br#"{"result":9007199254740993}"#);

    http.ask("PUT /v1/db/0/kv/bytes", b"\xff\"\0").expect("it answers");
    assert_failed(&post(&mut http, ONE, json!(["GET", "bytes"])), 400, "definite", "Upstash-Encoding");
    let written = post(&mut http, ONE, json!(["GETEX", "bytes", "EX", 100]));
    assert_failed(&written, 400, "unknown", "the command was executed");
    let script = "return {redis.status_reply('OK'), 7}";
    let commands = json!([["GET", "bytes"], ["SET", "a", "OK"], ["GET", "a"], ["EVAL", script, 0], ["INCR", "a"]]);
    let error = json!({"error": "ERR value is not an integer or out of range"});
    let entries = json!([{"result": "/yIA"}, {"result": "OK"}, {"result": "T0s="}, {"result": ["T0s=", 7]}, error]);
    let answers =
        [PIPELINE, TRANSACTION].map(|path| post(&mut http, &format!("{path}\r\nUpstash-Encoding: base64"), &commands));
    assert_eq!([answers[0].json(), answers[1].json()], [entries.clone(), entries]);
    assert_ne!(answers[0].header("upstash-sync-token"), answers[1].header("upstash-sync-token"));
}

#[test]
fn a_null_fails_only_its_own_command_and_a_scan_can_tell_types() {
    let nodes = start(builder(1), |_| {});
    let mut http = nodes.http(0);
    let commands = json!([["INCR", "a"], ["SET", "b", null], [null], ["RPUSH", "c", 1], ["GET", null, null]]);
    assert_failed(&post(&mut http, TRANSACTION, &commands), 400, "definite", "null");
    assert_failed(&post(&mut http, ONE, &commands[1]), 400, "definite", "null");
    let refused = json!({"error": "ERR an argument is null or undefined, so the command wasn't executed"});
    assert_eq!(
        succeeded(&mut http, PIPELINE, &commands),
        json!([{"result": 1}, refused, refused, {"result": 1}, refused])
    );
    let typed = result(&mut http, json!(["scan", 0, "count", 9, "withtype"]));
    assert_eq!(typed, json!(["0", ["a", "string", "c", "list"]]));
    // A library with a wrong URL shows only this member, too.
    assert_failed(&post(&mut http, "/v1/db/0/pipeline", &commands), 404, "definite", "");
}

#[test]
fn each_error_has_its_status_and_outcome() {
    let mut nodes = start(builder(3), |config| {
        config.cluster.databases[1].limit =
            DatabaseLimit { memory_bytes: Some(1 << 20), when_full: Some(WhenFull::Refuse) };
    });
    let mut http = nodes.http(0);
    assert_failed(&post(&mut http, ONE, json!(["SET", "a", 1, "EX", 0])), 400, "definite", "ERR invalid expire");
    let missing = post(&mut http, ONE, json!(["EVALSHA", "0".repeat(40), 0]));
    assert_failed(&missing, 400, "definite", "NOSCRIPT No matching script");
    for error in ["ERR mine", "UNAVAILABLE mine", "OOM mine"] {
        let script = json!(["EVAL", "redis.call('INCR', 'n') return redis.error_reply(ARGV[1])", 0, error]);
        assert_failed(&post(&mut http, ONE, script), 400, "unknown", error);
    }
    assert_eq!(result(&mut http, json!(["GET", "n"])), "3");
    let mut fills = (0..20).map(|nth| post(&mut http, "/v1/db/1/redis", json!(["SET", nth, "x".repeat(200_000)])));
    assert_failed(&fills.find(|answer| answer.status != 200).expect("it gets full"), 507, "definite", "OOM ");

    nodes.stop_nodes(&[1, 2]);
    let refused = until("the node knows that it has no quorum", || {
        let answer = post(&mut http, &format!("{ONE}?timeout=100ms"), json!(["INCR", "n"]));
        if answer.status == 504 {
            assert_failed(&answer, 504, "unknown", "UNKNOWN ");
            return None;
        }
        Some(answer)
    });
    assert_failed(&refused, 503, "definite", "LOADING ");
    assert_eq!(refused.header("retry-after"), "1");
    // The refusal ends the session before it has read the commands from the long one on.
    let commands = json!([["INCR", "n"], ["SET", "long", "x".repeat(70_000)], ["INCR", "n"]]);
    let entries = succeeded(&mut http, &format!("{PIPELINE}?timeout=100ms"), commands);
    let codes = entries.as_array().expect("entries").iter().filter_map(|it| it["error"].as_str()?.split(' ').next());
    assert_eq!(Vec::from_iter(codes), ["LOADING", "UNAVAILABLE", "UNAVAILABLE"], "{entries}");
}

#[test]
fn what_needs_a_connection_is_refused_with_its_alternative() {
    let nodes = start(builder(1), |_| {});
    let mut http = nodes.http(0);
    assert_eq!(result(&mut http, json!(["RPUSH", "jobs", "a"])), 1);
    let waits = "BLMOVE, XREAD or XREADGROUP";
    for (command, alternative) in [
        ("BLPOP jobs 0", waits),
        ("brpop jobs 0", waits),
        ("BLMPOP 0 1 jobs LEFT", waits),
        ("BZPOPMIN z 0", waits),
        ("BZPOPMAX z 0", waits),
        ("BZMPOP 0 1 z MIN", waits),
        ("SELECT 1", "/v1/db/1/redis"),
        ("MULTI", "/multi-exec"),
        ("WATCH a", "script"),
        ("SUBSCRIBE a", "XREAD"),
        ("AUTH a", "Authorization"),
        ("HELLO 3", "Redis port"),
        ("RESET", "Redis port"),
        ("CLIENT REPLY ON", "Redis port"),
        ("CONFIG GET save", "Redis port"),
        ("MONITOR", "Redis port"),
        ("SHUTDOWN", "Redis port"),
    ] {
        let words = json!(Vec::from_iter(command.split(' ')));
        assert_failed(&post(&mut http, ONE, &words), 400, "definite", alternative);
        assert_failed(&post(&mut http, TRANSACTION, json!([words])), 400, "definite", alternative);
        let entries = succeeded(&mut http, PIPELINE, json!([words, ["LLEN", "jobs"]]));
        assert!(entries[0]["error"].is_string() && entries[1]["result"] == 1, "{command}: {entries}");
    }
    assert_eq!(result(&mut http, json!(["SCAN", 0])), json!(["0", ["jobs"]]));
    assert_eq!(result(&mut http, json!(["COMMAND", "DOCS", "get"]))[0], "get");
    for (header, status, text) in [
        ("Idempotency-Key: a", 400, "SET with NX"),
        ("If-Match: \"1\"", 400, "IFEQ"),
        ("Upstash-Encoding: hex", 400, "base64"),
    ] {
        assert_failed(&post(&mut http, &format!("{ONE}\r\n{header}"), json!(["FLUSHDB"])), status, "definite", text);
    }
    assert_eq!(http.ask(&format!("GET {ONE}"), b"[\"FLUSHDB\"]").expect("it answers").status, 405);
    for (path, status) in [("/v1/db/0/redis/flushdb", 404), ("/v1/db/16/redis", 404), ("/pipeline", 404), ("/", 405)] {
        assert_failed(&post(&mut http, path, json!(["FLUSHDB"])), status, "definite", "/v1/db/{n}/redis");
    }
    assert_eq!(result(&mut http, json!(["DBSIZE"])), 1);
}

#[test]
fn a_page_of_another_port_or_host_needs_its_name_in_the_setting() {
    let nodes = start(builder(1), |config| config.gateway.origins = vec!["http://app.example".to_owned()]);
    let mut http = nodes.http(0);
    let mut ask = |origin: &str, kind: Option<&str>| {
        let content_type = kind.map(|kind| format!("\r\nContent-Type: {kind}")).unwrap_or_default();
        post(&mut http, &format!("{ONE}\r\nOrigin: {origin}{content_type}"), json!(["INCR", "n"]))
    };
    for kind in [None, Some("text/plain"), Some("application/json")] {
        assert_failed(&ask("http://localhost:3000", kind), 403, "definite", "[gateway] origins");
        assert_eq!(ask("http://app.example", kind).status, 200);
    }
    assert_failed(&ask("http://elsewhere.example", Some("application/json")), 403, "definite", "[gateway] origins");
    assert_eq!(ask("http://localhost", Some("application/json")).json(), json!({"result": 4}));
}

#[test]
fn the_routes_are_off_unless_they_are_asked_for() {
    let nodes = builder(1).start(|_| {});
    let answer = post(&mut nodes.http(0), ONE, json!(["PING"]));
    assert_failed(&answer, 403, "definite", "[redis] http");
    assert_eq!(answer.json()["type"], "urn:jumpgate:problem:redis-http-off");
}

#[test]
fn the_main_key_space_is_whole_at_every_node_and_its_transactions_are_atomic_or_refused() {
    let nodes = start(builder(3), |config| config.gateway.own_slots_only = true);
    let mut http = nodes.http(1);
    let writes = Value::from_iter((0..30).map(|nth| json!(["SET", nth, "v"])));
    succeeded(&mut http, "/v1/redis/pipeline", writes);
    assert_eq!(http.ask("GET /v1/kv/7", b"").expect("it answers").body, b"v");
    let entries = succeeded(&mut http, "/v1/redis/pipeline", json!([["DBSIZE"], ["KEYS", "*"]]));
    assert_eq!((entries[0]["result"].as_u64(), entries[1]["result"].as_array().map(Vec::len)), (Some(30), Some(30)));
    assert_failed(&post(&mut http, "/v1/redis", json!(["SCAN", 0])), 400, "definite", "/v1/search");
    let apart = post(&mut http, "/v1/redis/multi-exec", json!([["INCR", "a"], ["INCR", "b"]]));
    assert_failed(&apart, 400, "definite", "CROSSSLOT ");
    assert_failed(&post(&mut http, "/v1/redis", json!(["MSET", "a", 1, "b", 1])), 400, "definite", "CROSSSLOT ");
    let together = succeeded(&mut http, "/v1/redis/multi-exec", json!([["INCR", "a"], ["INCR", "{a}b"]]));
    assert_eq!(together, json!([{"result": 1}, {"result": 1}]));
}

#[test]
fn blocking_commands_wait_for_a_member_or_until_the_requests_timeout() {
    let nodes = start(builder(3), |_| {});
    let mut http = nodes.http(1);
    result(&mut http, json!(["XGROUP", "CREATE", "s", "g", "$", "MKSTREAM"]));
    let entry = |id| json!([["s", [[id, ["f", "v"]]]]]);
    for (wait, push, expected) in [
        ("BLMOVE jobs taken RIGHT LEFT 0", "LPUSH jobs a", json!("a")),
        ("BRPOPLPUSH jobs taken 0", "LPUSH jobs b", json!("b")),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s 1-1 f v", entry("1-1")),
        ("XREAD BLOCK 0 STREAMS s 1-1", "XADD s 2-1 f v", entry("2-1")),
    ] {
        let [wait, push] = [wait, push].map(|line| json!(Vec::from_iter(line.split(' '))));
        let in_vain = succeeded(&mut http, &format!("{PIPELINE}?timeout=50ms"), json!([wait, wait]));
        assert_eq!(in_vain, json!([{"result": null}, {"result": null}]));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| succeeded(&mut nodes.http(1), &format!("{ONE}?timeout=60s"), &wait));
            wait_for_blocked(&mut http, 1);
            result(&mut nodes.http(2), &push);
            assert_eq!(waiting.join().expect("it answers")["result"], expected);
        });
    }
    // The first command uses up the request's time. The second still gets what is there.
    let both = json!([["BRPOPLPUSH", "jobs", "taken", 0], ["BRPOPLPUSH", "taken", "done", 0]]);
    let entries = succeeded(&mut http, &format!("{PIPELINE}?timeout=50ms"), both);
    assert_eq!(entries, json!([{"result": null}, {"result": "a"}]));
}

#[test]
fn a_node_that_stops_tells_a_waiting_request_that_nothing_was_taken() {
    let mut nodes = start(builder(1), |_| {});
    let mut worker = nodes.http(0);
    let wait = json!(["BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0]);
    let waiting = thread::spawn(move || post(&mut worker, &format!("{ONE}?timeout=60s"), wait));
    wait_for_blocked(&mut nodes.http(0), 1);
    nodes.stop_nodes(&[0]);
    assert_failed(&waiting.join().expect("it answers"), 503, "definite", "UNAVAILABLE this node stops");
}

#[test]
fn a_dropped_request_leaves_no_client_and_no_charge_and_takes_no_job() {
    let (nodes, pool) = (start(builder(1), |_| {}), Pool::new(64 << 20));
    let options = GatewayOptions { pool: Some(Arc::clone(&pool)), ..GatewayOptions::default() };
    let port = further_gateway(&nodes, ProcessOptions::default(), options);
    // Without its client, only the request's time-out would end it. That is longer than this test waits.
    let commands = json!([["BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0], ["INCR", "after"]]).to_string();
    let target = format!("{PIPELINE}?timeout=60s");
    let mut http = Http::new(port);

    let mut first = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    write!(first, "POST {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{commands}", commands.len())
        .expect("it is open");
    let (sender, second) = nodes.runtime.block_on(async {
        let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("it listens");
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.expect("HTTP/2");
        tokio::spawn(connection);
        let request = hyper::Request::post(format!("http://localhost{target}")).body(Full::new(Bytes::from(commands)));
        let answer = sender.send_request(request.expect("a request"));
        (sender, answer)
    });
    wait_for_blocked(&mut http, 2);
    // Over HTTP/2 only the stream ends.
    drop(second);
    wait_for_blocked(&mut http, 1);
    drop(first);
    assert_eq!(result(&mut http, json!(["LPUSH", "jobs", "a"])), 1);
    wait_for_blocked(&mut http, 0);
    let entries = succeeded(&mut http, PIPELINE, json!([["LLEN", "jobs"], ["EXISTS", "taken", "after"]]));
    assert_eq!(entries, json!([{"result": 1}, {"result": 0}]));
    drop((http, sender));
    until("the pool is empty", || (pool.used_bytes() == 0).then_some(()));
}

#[test]
fn a_token_reaches_exactly_what_it_reaches_at_the_redis_ports() {
    let (scratch, token) = (Scratch::new(), |owner: u8| access::token_of([owner; 32]));
    let line =
        |name, role, prefixes: &[String], owner| access::line(name, role, prefixes, &token(owner)).expect("valid");
    let lines = [
        line("reader", Role::Read, &[], 0),
        line("app", Role::Write, &["app:".to_owned()], 1),
        access::line_for_databases(&line("cache", Role::Write, &[], 2), &[2]).expect("there is such a database"),
    ];
    fs::write(scratch.file("tokens"), lines.join("\n")).expect("a file");
    let nodes = start(builder(1), |config| config.security.tokens_file = Some(scratch.file("tokens")));
    let mut http = nodes.http(0);
    assert_failed(&post(&mut http, ONE, json!(["PING"])), 401, "definite", "token");

    let commands = "GET app:a,GET other,SET app:a 1,SET other 1,COPY app:a other,KEYS *,KEYS app:*,DBSIZE,FLUSHDB,FLUSHALL,\
        PUBLISH other m,SCRIPT FLUSH,FUNCTION FLUSH,EVAL return(redis.call('get','other')) 0,\
        EVAL_RO return(redis.call('get','other')) 0,EVAL return(redis.call('incr','app:n')) 0";
    let mut refusals = 0;
    for owner in 0..3 {
        for (root, port, database) in [
            ("/v1", nodes.redis_port(0), 0),
            ("/v1/db/0", nodes.redis_standalone_port(0), 0),
            ("/v1/db/2", nodes.redis_standalone_port(0), 2),
        ] {
            let mut client = nodes.runtime.block_on(Resp::connect(([127, 0, 0, 1], port).into()));
            let mut ask = |command: &str| nodes.runtime.block_on(client.ask(command));
            assert_eq!(ask(&format!("AUTH {}", token(owner))), "OK");
            if database != 0 {
                assert_eq!(ask("SELECT 2"), "OK");
            }
            for command in commands.split(',') {
                let (at_port, words) = (ask(command), json!(Vec::from_iter(command.split(' '))));
                let authorized = |path| format!("{root}{path}\r\nAuthorization: Bearer {}", token(owner));
                let answer = post(&mut http, &authorized("/redis"), &words);
                let what = format!("{command} by token {owner} at {root}");
                assert_eq!(answer.json()["error"].as_str(), at_port.strip_prefix('!'), "{what}");
                if at_port.starts_with("!NOPERM ") {
                    assert!(answer.status == 403 || command.starts_with("EVAL"), "{what}");
                    let transaction = post(&mut http, &authorized("/redis/multi-exec"), json!([words])).json();
                    assert!(transaction.to_string().contains("NOPERM "), "{what}: {transaction}");
                    refusals += 1;
                }
            }
        }
    }
    assert!((50..120).contains(&refusals), "{refusals}");
}

#[test]
fn renamed_commands_have_only_their_new_names() {
    let (nodes, mut renames) = (start(builder(1), |_| {}), Renames::default());
    for (old, new) in [("flushdb", ""), ("incr", "count"), ("config", "secret"), ("multi", "")] {
        renames.rename(old, new, |name| !["", "count", "secret"].contains(&name)).expect("it is a command");
    }
    let mut process = ProcessOptions::default();
    process.renames = Arc::new(renames);
    let mut http = Http::new(further_gateway(&nodes, process, GatewayOptions::default()));
    for (path, body, text) in [
        (ONE, json!(["FLUSHDB"]), "unknown command"),
        (ONE, json!(["INCR", "a"]), "unknown command"),
        (ONE, json!(["secret", "GET", "save"]), "over HTTP"),
        (TRANSACTION, json!([["count", "a"]]), "unknown command 'multi'"),
    ] {
        assert_failed(&post(&mut http, path, body), 400, "definite", text);
    }
    assert_eq!(result(&mut http, json!(["count", "a"])), 1);
}

#[test]
fn bad_and_oversized_bodies_execute_nothing_and_an_oversized_reply_says_that_its_command_ran() {
    let nodes = start(builder(1), |config| config.limits.value_bytes = 512 << 10);
    let mut http = nodes.http(0);
    for (rest, status, text) in [
        (String::new(), 400, "at byte 14 "),
        (r#"["SET","b",{"c":1}]]"#.to_owned(), 400, "as a string"),
        (format!(r#"["SET",{}"#, "[".repeat(100_000)), 400, "an argument is"),
        (format!(r#"["SET","b","{}"]]"#, "x".repeat(1 << 20)), 413, "at most 1048576"),
        (format!("{}[1]]", "[1],".repeat(100_000)), 413, "at most 100000 commands"),
    ] {
        assert_failed(&post(&mut http, PIPELINE, format!(r#"[["INCR","a"],{rest}"#)), status, "definite", text);
    }
    assert_eq!(result(&mut http, json!(["DBSIZE"])), 0);

    let long = "x".repeat(400_000);
    (0..8).for_each(|_| _ = result(&mut http, json!(["RPUSH", "list", long])));
    assert_failed(&post(&mut http, ONE, json!(["LRANGE", "list", 0, 2])), 400, "definite", "ask for less");
    assert_failed(&post(&mut http, ONE, json!(["LPOP", "list", 3])), 400, "unknown", "was executed");
    let entries = succeeded(&mut http, PIPELINE, json!([["LPOP", "list", 3], ["LPOP", "list"], ["LLEN", "list"]]));
    assert!(entries[0]["error"].as_str().is_some_and(|error| error.contains("was executed")));
    assert!(entries[1]["result"] == long && entries[2]["result"] == 1);

    let many = succeeded(&mut http, PIPELINE, Value::from(vec![json!(["INCR", "n"]); 20_000]));
    assert_eq!(many[19_999], json!({"result": 20_000}));
}

#[test]
fn a_script_waits_until_a_starting_node_knows_the_level() {
    let mut nodes = builder(3).bind();
    nodes.config.gateway.redis_over_http = true;
    nodes.start_node(0);
    let sending = [1, 0].map(|key_count| {
        let script = json!(["EVAL", "return redis.call('HINCRBY', KEYS[1] or ARGV[1], 'f', 1)", key_count, key_count]);
        let mut http = nodes.http(0);
        thread::spawn(move || succeeded(&mut http, "/v1/redis?timeout=25s", script))
    });
    (1..3).for_each(|node| nodes.start_node(node));
    assert_eq!(sending.map(|sending| sending.join().expect("it succeeds")), [(); 2].map(|()| json!({"result": 1})));
}

#[test]
fn the_flag_for_key_locking_works_from_level_7_on() {
    let script = json!(["EVAL", "#!lua flags=allow-key-locking\nreturn redis.call('INCR', KEYS[1])", 1, "a"]);
    let [earlier, newest] = [Level::SIXTH, Level::NEWEST].map(|level| start(builder(1).level(level), |_| {}));
    assert_failed(&post(&mut earlier.http(0), ONE, &script), 400, "unknown", "jumpgate upgrade --finish");
    assert_eq!(result(&mut newest.http(0), &script), 1);
}

#[test]
fn a_script_that_one_node_has_got_runs_at_the_others_until_it_is_flushed() {
    let nodes = start(builder(3), |_| {});
    for (nth, path) in [ONE, "/v1/redis"].into_iter().enumerate() {
        let ask = |node: usize, command: Value| succeeded(&mut nodes.http(node), path, command)["result"].take();
        let text = format!("return {nth}");
        assert_eq!(ask(0, json!(["EVAL", text, 0])), json!(nth));
        let digest = ask(0, json!(["EVAL", "return redis.sha1hex(ARGV[1])", 0, text]));
        assert_eq!(ask(1, json!(["EVALSHA", digest, 0])), json!(nth));
        let loaded = ask(1, json!(["SCRIPT", "LOAD", "return 9"]));
        assert_eq!(ask(2, json!(["EVALSHA", loaded, 0])), json!(9));
        assert_eq!(ask(2, json!(["SCRIPT", "FLUSH"])), json!("OK"));
        assert_eq!(ask(0, json!(["SCRIPT", "EXISTS", digest, loaded])), json!([0, 0]));
    }
}
