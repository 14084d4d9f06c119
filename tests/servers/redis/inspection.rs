//! `CLIENT LIST` and `KILL`, `SLOWLOG` and `MONITOR`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::until;
use super::{Served, talk};

type Fields = BTreeMap<String, String>;

/// The lines of `CLIENT LIST`, with these arguments.
async fn list(client: &mut Resp, filter: &str) -> Vec<Fields> {
    let text = client.ask(format!("CLIENT LIST {filter}").trim_end()).await;
    assert!(text.starts_with('"'), "{text}");
    let field = |word: &str| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
    text.trim_matches('"').split_terminator("\\n").map(|line| line.split(' ').filter_map(field).collect()).collect()
}

/// These fields of each line.
async fn columns(client: &mut Resp, filter: &str, names: &[&str]) -> Vec<String> {
    let row = |fields: &Fields| names.iter().map(|name| fields[*name].as_str()).collect::<Vec<_>>().join(" ");
    list(client, filter).await.iter().map(row).collect()
}

async fn named(served: &Served, name: &str) -> Resp {
    let mut client = served.connect_standalone(0).await;
    assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")).await, "OK");
    client
}

/// The ids of this client and of the three that connect next.
async fn ids(client: &mut Resp) -> [u64; 4] {
    let first: u64 = client.ask("CLIENT ID").await[1..].parse().expect("a number");
    [0, 1, 2, 3].map(|nth| first + 64 * nth)
}

async fn until_info_has(client: &mut Resp, line: &str) {
    until(async || client.ask("INFO").await.contains(&format!("\\n{line}\\r"))).await;
}

/// The words of each entry, oldest first. The log is empty then.
async fn take_slow_log(client: &mut Resp) -> Vec<String> {
    let text = client.ask("SLOWLOG GET -1").await;
    assert_eq!(client.ask("SLOWLOG RESET").await, "OK");
    let entries = text.rsplit(", [\"").filter_map(|rest| rest.split_once("\"], \"127.0.0.1:"));
    let commands = entries.map(|(words, _)| words.replace("\", \"", " "));
    commands.filter(|words| !words.starts_with("SLOWLOG") && !words.starts_with("CONFIG")).collect()
}

/// The next line of a monitor, as its database and its words.
async fn shown(monitor: &mut Resp) -> String {
    let line = monitor.answer().await;
    let parts = line.split_once(" [").and_then(|(_, rest)| Some((rest.split_once(' ')?.0, rest.split_once("] ")?.1)));
    parts.map_or(line.clone(), |(database, words)| format!("{database} {}", words.replace('"', "")))
}

#[tokio::test]
async fn clients_are_listed_with_what_they_do() {
    let served = Served::new().await;
    let mut operator = named(&served, "operator").await;
    let (mut worker, mut listener) = (named(&served, "worker").await, named(&served, "listener").await);
    let mut writer = served.connect().await;
    assert_eq!(worker.ask("SELECT 3").await, "OK");
    worker.send("BLPOP a b 0").await;
    listener.ask("SUBSCRIBE x y").await;
    talk(&mut writer, &[("MULTI", "OK"), ("SET a 1", "QUEUED")]).await;
    until_info_has(&mut operator, "total_blocking_keys:2").await;
    assert_eq!(
        columns(&mut operator, "", &["name", "flags", "db", "sub", "multi", "cmd"]).await,
        ["operator N 0 0 -1 client", "worker b 3 0 -1 blpop", "listener P 0 2 -1 subscribe", " x 0 0 1 set"]
    );
    let [first, second, third, fourth] = ids(&mut operator).await.map(|id| id.to_string());
    assert_eq!(columns(&mut operator, "TYPE pubsub", &["id"]).await, [third]);
    assert_eq!(columns(&mut operator, "type NORMAL", &["id"]).await, [&*first, &*second, &*fourth]);
    assert_eq!(columns(&mut operator, &format!("ID {fourth} 99"), &["laddr"]).await, [served.redis.to_string()]);
    let lines = [
        ("CLIENT LIST TYPE replica", "\"\""),
        ("CLIENT LIST TYPE foo", "!ERR Unknown client type 'foo'"),
        ("CLIENT LIST ID x", "!ERR Invalid client ID"),
        ("CLIENT LIST ID", "!ERR syntax error"),
        (&format!("CLIENT UNBLOCK {second}"), ":1"),
    ];
    talk(&mut operator, &lines).await;
    assert_eq!(worker.answer().await, "nil");
    until_info_has(&mut operator, "total_blocking_keys:0").await;
    drop((listener, writer));
    until(async || columns(&mut operator, "", &["name", "flags"]).await == ["operator N", "worker N"]).await;
}

#[tokio::test]
async fn a_killed_client_is_gone_and_takes_no_job() {
    let served = Served::new().await;
    let mut operator = named(&served, "operator").await;
    let (mut worker, mut idle) = (named(&served, "worker").await, named(&served, "idle").await);
    let mut listener = named(&served, "listener").await;
    listener.ask("SUBSCRIBE x").await;
    worker.send("BLPOP jobs 0").await;
    until_info_has(&mut operator, "blocked_clients:1").await;
    let [first, second, third, _] = ids(&mut operator).await;
    let by_address = format!("CLIENT KILL {}", list(&mut operator, &format!("ID {third}")).await[0]["addr"]);
    let lines = [
        ("CLIENT KILL MAXAGE 100000", ":0"),
        (&format!("CLIENT KILL ID {second} TYPE pubsub"), ":0"),
        ("CLIENT KILL USER nobody", ":0"),
        ("CLIENT KILL ID 0", "!ERR client-id should be greater than 0"),
        ("CLIENT KILL ID 2 SKIPME", "!ERR syntax error"),
        (&format!("CLIENT KILL ID {second}"), ":1"),
        ("RPUSH jobs one", ":1"),
        (&by_address, "OK"),
        (&by_address, "!ERR No such client"),
        ("CLIENT KILL USER default", ":1"),
    ];
    talk(&mut operator, &lines).await;
    for client in [&mut worker, &mut idle, &mut listener] {
        assert_eq!(client.answer().await, "closed");
    }
    assert_eq!(operator.ask("LLEN jobs").await, ":1");
    operator.send_raw(format!("CLIENT KILL ID {first} SKIPME no\r\nPING\r\n").as_bytes()).await;
    assert_eq!([operator.answer().await, operator.answer().await], [":1", "closed"]);
}

#[tokio::test]
async fn the_slow_log_has_commands_without_passwords() {
    let served = Served::new().await;
    let (mut operator, mut client) = (named(&served, "operator").await, named(&served, "app").await);
    let lines = [
        ("CONFIG GET slowlog-*", "[\"slowlog-log-slower-than\", \"10000\", \"slowlog-max-len\", \"128\"]"),
        ("CONFIG SET slowlog-max-len -1", "!ERR CONFIG SET failed: 'slowlog-max-len' takes an integer from 0 to 10000"),
        ("SLOWLOG GET -2", "!ERR count should be greater than or equal to -1"),
        ("LATENCY LATEST", "[]"),
        ("CONFIG SET slowlog-log-slower-than 0", "OK"),
        ("SLOWLOG RESET", "OK"),
    ];
    talk(&mut operator, &lines).await;
    let long = format!("SET long {}", "x".repeat(100_000));
    client.send_raw(b"SET a 1\r\nnonsense\r\nGET a\r\nAUTH secret\r\nMULTI\r\nINCR a\r\nDISCARD\r\n").await;
    for _ in 0..7 {
        client.answer().await;
    }
    talk(&mut client, &[(&long, "OK"), ("MULTI", "OK"), ("DECR a", "QUEUED"), ("EXEC", "[:0]")]).await;
    let newest = operator.ask("SLOWLOG GET 1").await;
    assert!(newest.contains(", [\"DECR\", \"a\"], \"127.0.0.1:") && newest.ends_with(", \"app\"]]"), "{newest}");
    let cut = format!("SET long {}... (99872 more bytes)", "x".repeat(128));
    let expected = ["SET a 1", "GET a", "AUTH (redacted)", "MULTI", "DISCARD", &cut, "MULTI", "DECR a"];
    assert_eq!(take_slow_log(&mut operator).await, expected);

    talk(&mut operator, &[("CONFIG SET slowlog-max-len 2", "OK"), ("PING", "PONG"), ("SLOWLOG LEN", ":2")]).await;
    talk(&mut operator, &[("CONFIG SET slowlog-log-slower-than -1", "OK"), ("SLOWLOG RESET", "OK")]).await;
    talk(&mut operator, &[("GET a", "\"0\""), ("SLOWLOG LEN", ":0")]).await;
}

#[tokio::test]
async fn the_wait_of_a_blocking_command_is_not_its_time() {
    let served = Served::new().await;
    let mut client = named(&served, "worker").await;
    talk(&mut client, &[("CONFIG SET slowlog-log-slower-than 0", "OK"), ("BLPOP jobs 1", "nil")]).await;
    let entry = client.ask("SLOWLOG GET 1").await;
    let micros: u64 = entry.split(", ").nth(2).and_then(|it| it[1..].parse().ok()).expect("a duration");
    assert!(entry.contains("BLPOP") && micros < 1_000_000, "{entry}");
}

#[tokio::test]
async fn a_monitor_sees_both_ports_and_no_password() {
    let served = Served::new().await;
    let (mut monitor, mut client) = (named(&served, "monitor").await, named(&served, "app").await);
    let refusal = "[!ERR MONITOR inside MULTI is not allowed]";
    talk(&mut monitor, &[("MULTI", "OK"), ("MONITOR", "QUEUED"), ("EXEC", refusal), ("MONITOR", "OK")]).await;
    for command in ["AUHT secret", "AUTH secret", "HELLO 2 AUTH me secret", "CONFIG SET requirepass secret"] {
        client.ask(command).await;
    }
    for command in ["SELECT 2", "MULTI", "HELLO 3 AUTH secret", "SET a 1", "EXEC"] {
        client.ask(command).await;
    }
    assert_eq!(served.connect().await.ask("GET b").await, "nil");
    for expected in [
        "0 AUTH (redacted)",
        "0 HELLO 2 AUTH (redacted) (redacted)",
        "0 SELECT 2",
        "2 MULTI",
        "2 HELLO 3 AUTH (redacted)",
        "2 SET a 1",
        "2 EXEC",
        "0 GET b",
    ] {
        assert_eq!(shown(&mut monitor).await, expected);
    }
    assert_eq!(monitor.ask("RESET").await, "RESET");
    assert_eq!(columns(&mut client, "", &["flags"]).await, ["N", "N"]);
    assert_eq!(monitor.ask("PING").await, "PONG");
}

#[tokio::test]
async fn monitors_are_limited_and_cut_off_unless_they_read() {
    let served = Served::start(GatewayOptions { write_timeout: Duration::from_secs(3600), ..Default::default() }).await;
    let mut monitors = Vec::new();
    for _ in 0..16 {
        monitors.push(served.connect().await);
        assert_eq!(monitors.last_mut().expect("it was pushed").ask("MONITOR").await, "OK");
    }
    let mut client = served.connect().await;
    assert_eq!(client.ask("MONITOR").await, "!ERR this node has 16 monitors already");
    monitors.truncate(1);
    until(async || columns(&mut client, "", &["flags"]).await == ["O", "N"]).await;
    // Each makes a line of 4 MB.
    let words: Vec<&[u8]> = [&b"SMISMEMBER"[..], b"set"].into_iter().chain([&[1; 4000][..]; 250]).collect();
    for _ in 0..16 {
        client.send_words(&words).await;
        assert!(client.answer().await.starts_with("[:0, "));
    }
    assert_eq!(columns(&mut client, "", &["flags"]).await, ["N"]);
}

#[tokio::test]
async fn only_an_admin_sees_or_kills_the_clients_of_other_tokens() {
    let tokens = [1, 2].map(|seed| access::token_of([seed; 32]));
    let file = |roles: [Role; 2]| {
        let line = |nth: usize| access::line(&format!("t{nth}"), roles[nth], &[], &tokens[nth]).expect("a line");
        Access::parse([line(0), line(1)].join("\n").as_bytes()).expect("a good file")
    };
    let guard = Arc::new(Guard::new(file([Role::Write, Role::Admin])));
    let served = Served::start(GatewayOptions { guard: Arc::clone(&guard), ..Default::default() }).await;
    let log_in = async |nth: usize| {
        let mut client = served.connect().await;
        assert_eq!(client.ask(&format!("AUTH {}", tokens[nth])).await, "OK");
        client
    };
    let (mut app, _worker, mut admin) = (log_in(0).await, log_in(0).await, log_in(1).await);
    let mut stranger = served.connect().await;
    for command in ["CLIENT KILL ID 3", "CLIENT KILL 127.0.0.1:1", "SLOWLOG GET", "MONITOR"] {
        assert!(app.ask(command).await.starts_with("!NOPERM "), "{command}");
        assert!(stranger.ask(command).await.starts_with("!NOAUTH "), "{command}");
    }
    assert!(app.ask("CONFIG SET slowlog-max-len 0").await.starts_with("!NOPERM "));
    assert_eq!(app.ask("CONFIG SET slowlog-max-len 128").await, "OK");
    assert_eq!(columns(&mut app, "", &["user"]).await, ["t0", "t0"]);
    assert_eq!(columns(&mut admin, "", &["user"]).await, ["t0", "t0", "t1", "default"]);

    assert_eq!(admin.ask("MONITOR").await, "OK");
    assert_eq!(app.ask("GET a").await, "nil");
    assert_eq!(shown(&mut admin).await, "0 GET a");
    guard.replace(file([Role::Write, Role::Write]));
    assert_eq!(app.ask("GET b").await, "nil");
    assert_eq!(shown(&mut admin).await, "closed");
}

#[tokio::test]
async fn the_error_of_a_blocked_command_is_counted_once() {
    let served = Served::new().await;
    let (mut operator, mut reader) = (named(&served, "operator").await, named(&served, "reader").await);
    assert_eq!(operator.ask("XGROUP CREATE s g $ MKSTREAM").await, "OK");
    reader.send("XREADGROUP GROUP g c BLOCK 0 STREAMS s >").await;
    until_info_has(&mut operator, "total_blocking_keys_on_nokey:1").await;
    assert_eq!(operator.ask("XGROUP DESTROY s g").await, ":1");
    assert!(reader.answer().await.starts_with("!NOGROUP "));
    assert_eq!(operator.ask("INFO errorstats").await, r##""# Errorstats\r\nerrorstat_NOGROUP:count=1\r\n""##);
}

#[tokio::test]
#[ignore = "nodes redirect only after ten seconds"]
async fn a_node_answers_for_the_keys_that_its_scan_has_listed() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut client = served.connect().await;
    let is_redirected = async |client: &mut Resp| {
        let mut any = false;
        for key in 0..30 {
            any |= client.ask(&format!("TYPE {key}")).await.starts_with("!MOVED ");
        }
        any
    };
    assert_eq!(client.ask("READONLY").await, "OK");
    until(async || is_redirected(&mut client).await).await;
    assert_eq!(client.ask("SCAN 0").await, "[\"0\", []]");
    assert!(!is_redirected(&mut client).await);
}

#[tokio::test]
async fn nothing_is_paused_and_the_refusal_of_a_pause_names_a_real_command() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("CLIENT UNPAUSE").await, "OK");
    assert!(client.ask("CLIENT PAUSE 10").await.contains("`jumpgate node drain`"));
}
