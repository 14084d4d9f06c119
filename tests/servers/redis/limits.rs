//! Limits of Redis clients: no token, long commands, slow ones, web pages, and errors.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::access::{self, Access, Role};
use jumpgate_gateway::{GatewayOptions, Guard};
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::Error;
use tokio::time::Instant;

use super::{Mocked, Served, talk};
use crate::clock::FastClock;

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn token_allows_only_its_permissions() {
    let tokens = [1, 2, 3].map(|seed| access::token_of([seed; 32]));
    let line = |nth: usize, role, prefixes: &[&str]| {
        let prefixes: Vec<String> = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
        access::line(&format!("t{nth}"), role, &prefixes, &tokens[nth]).expect("it can be written")
    };
    let lines = [line(0, Role::Read, &[]), line(1, Role::Write, &["a/"]), line(2, Role::Admin, &[])].join("\n");
    let guard = Arc::new(Guard::new(Access::parse(lines.as_bytes()).expect("a good file")));
    let served = Served::start(GatewayOptions { guard: Arc::clone(&guard), ..Default::default() }).await;

    let mut client = served.connect().await;
    for command in ["PING", "GET a", "HELLO 3"] {
        assert!(client.ask(command).await.starts_with("!NOAUTH "), "{command}");
    }
    assert!(client.ask("AUTH guess").await.starts_with("!WRONGPASS "));
    assert_eq!(client.ask(&format!("AUTH {}", tokens[0])).await, "OK");
    talk(&mut client, &[("GET a", "nil"), ("DBSIZE", ":0")]).await;
    for command in ["SET a 1", "INCR a", "EXPIRE a 1", "COPY a b", "FLUSHALL", "CONFIG RESETSTAT"] {
        assert!(client.ask(command).await.starts_with("!NOPERM "), "{command}");
    }
    let hello = client.ask(&format!("HELLO 3 AUTH anybody {}", tokens[1])).await;
    assert!(hello.starts_with('{'), "{hello}");
    talk(&mut client, &[("SET a/b 1", "OK"), ("SCAN 0 MATCH a/*", "[\"0\", [\"a/b\"]]")]).await;
    for command in ["SET b 1", "MGET a/b b", "SCAN 0", "KEYS *", "DEL a/b b", "WATCH b", "FLUSHALL"] {
        assert!(client.ask(command).await.starts_with("!NOPERM "), "{command}");
    }
    let mut admin = served.connect().await;
    assert_eq!(admin.ask(&format!("AUTH default {}", tokens[2])).await, "OK");
    assert_eq!(admin.ask("FLUSHALL ASYNC").await, "OK");
    guard.replace(Access::parse(b"").expect("a good file"));
    assert!(client.ask("GET a/b").await.starts_with("!NOAUTH "), "its token was taken back");
}

/// Options with a token for each role, and those tokens.
fn guarded<const N: usize>(roles: [Role; N]) -> (GatewayOptions, [String; N]) {
    let tokens = std::array::from_fn(|nth| access::token_of([nth as u8; 32]));
    let line = |nth: usize| access::line(&format!("t{nth}"), roles[nth], &[], &tokens[nth]).expect("it can be written");
    let access = Access::parse((0..N).map(line).collect::<Vec<_>>().join("\n").as_bytes()).expect("a good file");
    (GatewayOptions { guard: Arc::new(Guard::new(access)), ..Default::default() }, tokens)
}

#[tokio::test]
async fn a_client_without_a_token_gets_no_memory_for_long_commands() {
    let (options, [token]) = guarded([Role::Write]);
    let (guard, served) = (Arc::clone(&options.guard), Served::start(options).await);
    let (auth, set) = (format!("AUTH {token}\r\n"), "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\n");
    let many_words = format!("*100000\r\n{}", "$1\r\na\r\n".repeat(5000));
    for beginning in [set, &many_words, &"a".repeat(30_000), &format!("{auth}RESET\r\n{set}")] {
        let mut stranger = served.connect().await;
        stranger.send_raw(beginning.as_bytes()).await;
        let mut answer = stranger.answer().await;
        while ["OK", "RESET"].contains(&answer.as_str()) {
            answer = stranger.answer().await;
        }
        assert!(answer.starts_with("!NOAUTH "), "{beginning:.30}: {answer}");
        assert_eq!(stranger.answer().await, "closed");
    }
    let mut client = served.connect().await;
    client.send_raw(format!("{auth}{set}{}\r\n", "v".repeat(1_000_000)).as_bytes()).await;
    assert_eq!([client.answer().await, client.answer().await], ["OK", "OK"], "it needn't wait for the answer to AUTH");
    guard.replace(Access::parse(b"").expect("a good file"));
    client.send_raw(set.as_bytes()).await;
    assert!(client.answer().await.starts_with("!NOAUTH "), "its token was taken back");
}

#[tokio::test]
async fn a_client_without_a_token_gets_no_memory_for_unread_answers() {
    let (options, _) = guarded([Role::Read]);
    let served = Served::start(GatewayOptions { write_timeout: Duration::from_secs(1), ..options }).await;
    let (mut stranger, count) = (served.connect().await, 400_000);
    // More than the sockets hold in either direction.
    stranger.send_raw(format!("GET {}\r\n", "k".repeat(100)).repeat(count).as_bytes()).await;
    for _ in 0..count {
        if stranger.answer().await == "closed" {
            return;
        }
    }
    panic!("the node kept all answers");
}

#[tokio::test]
async fn flushdb_is_refused_while_a_client_believes_in_another_database() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    // The first word of each answer.
    for (commands, answers) in [
        ("SELECT 1,FLUSHDB,FLUSHDB ASYNC,EXISTS a", "!ERR !ERR !ERR :1"),
        ("SELECT cache,FLUSHDB,EXISTS a", "!ERR !ERR :1"),
        ("SELECT 1,MULTI,DEL a,FLUSHDB,EXEC,EXISTS a", "!ERR OK QUEUED !ERR !EXECABORT :1"),
        ("MULTI,SELECT 1,EXEC,FLUSHDB,EXISTS a", "OK !ERR !EXECABORT !ERR :1"),
        ("SELECT 1,MULTI,SELECT 0,DISCARD,FLUSHDB,EXISTS a", "!ERR OK QUEUED OK !ERR :1"),
        ("SELECT 1,MULTI,SELECT 0,FLUSHDB,EXEC,EXISTS a", "!ERR OK QUEUED QUEUED [OK, :0"),
        ("SELECT 1,SELECT 0,FLUSHDB,EXISTS a", "!ERR OK OK :0"),
        ("SELECT 1,RESET,FLUSHDB,EXISTS a", "!ERR RESET OK :0"),
        ("SELECT 1,FLUSHALL,EXISTS a", "!ERR OK :0"),
    ] {
        talk(&mut client, &[("RESET", "RESET"), ("SET a 1", "OK")]).await;
        client.send_raw(format!("{}\n", commands.replace(',', "\n")).as_bytes()).await;
        for answer in answers.split(' ') {
            let given = client.answer().await;
            assert_eq!(given.split(' ').next(), Some(answer), "{commands}: {given}");
        }
    }
}

#[tokio::test]
async fn listings_of_one_client_end_no_cursor_of_another() {
    let served = Served::new().await;
    let (mut slow, mut busy) = (served.connect().await, served.connect().await);
    assert_eq!(slow.ask("MSET a 1 b 1 c 1").await, "OK");
    let page = slow.ask("SCAN 0 COUNT 2").await;
    let cursor = page.split('"').nth(1).expect("a cursor");
    busy.send_raw("SCAN 0 COUNT 1\n".repeat(10_001).as_bytes()).await;
    for _ in 0..10_001 {
        assert!(busy.answer().await.ends_with("[\"a\"]]"));
    }
    for why in ["it is still open", "the answer may have been lost"] {
        assert_eq!(slow.ask(&format!("SCAN {cursor}")).await, "[\"0\", [\"c\"]]", "{why}");
    }
}

#[tokio::test]
async fn loaded_scripts_stay_until_a_writer_flushes_them() {
    let (options, tokens) = guarded([Role::Write, Role::Read]);
    let served = Served::start(options).await;
    let (mut writer, mut reader) = (served.connect().await, served.connect().await);
    assert_eq!(writer.ask(&format!("AUTH {}", tokens[0])).await, "OK");
    assert_eq!(reader.ask(&format!("AUTH {}", tokens[1])).await, "OK");
    let run = format!("EVALSHA {} 0", writer.ask("SCRIPT LOAD return(7)").await.trim_matches('"'));
    // Together they are longer than what a node keeps.
    let long = |nth| format!("return({nth})--{}", "x".repeat(1 << 20));
    for nth in 0..17 {
        assert_eq!(writer.ask(&format!("EVAL {} 0", long(nth))).await, format!(":{nth}"));
    }
    assert_eq!(writer.ask(&run).await, ":7", "EVAL pushed it out");
    for nth in 0..17 {
        assert!(reader.ask(&format!("SCRIPT LOAD {}", long(nth))).await.starts_with('"'));
    }
    assert!(reader.ask("SCRIPT FLUSH").await.starts_with("!NOPERM "));
    talk(&mut writer, &[(&run, ":7"), ("SCRIPT FLUSH", "OK")]).await;
    assert!(writer.ask(&run).await.starts_with("!NOSCRIPT "));
}

#[tokio::test]
async fn command_knows_the_keys_of_scripts_and_filters_its_list() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    let lines = [
        ("COMMAND GETKEYS EVAL s 2 a b c", "[\"a\", \"b\"]"),
        ("COMMAND GETKEYS EVALSHA_RO s 1 a", "[\"a\"]"),
        ("COMMAND GETKEYS EVAL s 0", "[]"),
        ("COMMAND GETKEYS EVAL s 3 a", "[]"),
        ("COMMAND GETKEYS EVAL s -1 a", "[]"),
        ("COMMAND LIST FILTERBY PATTERN GETR*", "[\"getrange\"]"),
        ("COMMAND LIST FILTERBY ACLCAT TRANSACTION", "[\"discard\", \"exec\", \"multi\", \"unwatch\", \"watch\"]"),
        ("COMMAND LIST FILTERBY ACLCAT nope", "[]"),
        ("COMMAND LIST FILTERBY MODULE json", "[]"),
        ("COMMAND LIST FILTERBY x y", "!ERR syntax error"),
        ("COMMAND LIST FILTERBY", "!ERR syntax error"),
    ];
    talk(&mut client, &lines).await;
    let keys = r#"["type", "keynum", "spec", ["keynumidx", :0, "firstkey", :1, "keystep", :1]]"#;
    assert!(client.ask("COMMAND INFO EVAL").await.contains(keys));
}

#[tokio::test]
async fn a_page_in_a_browser_gives_no_commands() {
    let served = Served::new().await;
    served.connect().await.ask("SET a 1").await;
    for head in ["POST / HTTP/1.1", "PUT /x HTTP/1.1"] {
        let mut page = served.connect().await;
        page.send_raw(format!("{head}\r\nHost: 127.0.0.1\r\n\r\nFLUSHALL\r\n").as_bytes()).await;
        while page.answer().await != "closed" {}
    }
    assert_eq!(served.connect().await.ask("GET a").await, "\"1\"");
}

#[tokio::test]
async fn a_protocol_error_is_answered_and_ends_the_connection() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    client.send_raw(b"*1\r\n$4\r\nPING\r\n*1\r\n:7\r\n").await;
    assert_eq!(client.answer().await, "PONG", "what came before is answered");
    assert!(client.answer().await.starts_with("!ERR Protocol error: "));
    assert_eq!(client.answer().await, "closed");
}

#[tokio::test]
async fn a_pipeline_of_any_length_is_answered_in_order() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    let value = "v".repeat(1000);
    assert_eq!(client.ask(&format!("SET big {value}")).await, "OK");
    let (reader, mut writer) =
        tokio::io::split(tokio::net::TcpStream::connect(served.redis).await.expect("it listens"));
    let sending = tokio::spawn(async move {
        use tokio::io::AsyncWriteExt as _;
        for nth in 0..20_000 {
            let lines = format!("INCR n\r\nGET big\r\nECHO {nth}\r\nSET k{} {nth}\r\nGET k{}\r\n", nth % 7, nth % 7);
            writer.write_all(lines.as_bytes()).await.expect("it reads");
        }
        writer
    });
    let mut client = Resp::over(tokio::io::join(reader, tokio::io::empty()));
    for nth in 0..20_000 {
        assert_eq!(client.answer().await, format!(":{}", nth + 1));
        assert_eq!(client.answer().await.len(), value.len() + 2);
        assert_eq!(client.answer().await, format!("\"{nth}\""));
        assert_eq!((client.answer().await, client.answer().await), ("OK".to_owned(), format!("\"{nth}\"")));
    }
    drop(sending.await);
}

/// Otherwise the first part would be committed before the rest is read.
#[tokio::test]
async fn a_pipeline_that_arrives_as_one_is_executed_as_one() {
    let served = Mocked::new().await;
    let mut client = served.connect().await;
    let set = |nth: usize| format!("SET key{nth} {}\r\n", "v".repeat(200));
    client.send_raw((0..64).map(set).collect::<String>().as_bytes()).await;
    for _ in 0..64 {
        assert_eq!(client.answer().await, "OK");
    }
    assert_eq!(served.core.state().together, [64]);
}

#[tokio::test]
async fn a_client_may_send_a_whole_pipeline_before_it_reads() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    let value = "v".repeat(1000);
    assert_eq!(client.ask(&format!("SET big {value}")).await, "OK");
    let lines = format!("SET k {value}\r\nGET big\r\n").repeat(20_000);
    client.send_raw(lines.as_bytes()).await;
    // Long commands need larger buffers.
    let long = "v".repeat(100_000);
    let lines = format!("*3\r\n$3\r\nSET\r\n$4\r\nlong\r\n$100000\r\n{long}\r\nGET big\r\n").repeat(100);
    client.send_raw(lines.as_bytes()).await;
    for nth in 0..20_100 {
        assert_eq!(client.answer().await, "OK", "{nth}");
        assert_eq!(client.answer().await.len(), value.len() + 2, "{nth}");
    }
}

#[tokio::test]
async fn only_an_unfinished_command_runs_out_of_time() {
    let body_timeout = Duration::from_secs(2);
    let served = Served::start(GatewayOptions { body_timeout, ..Default::default() }).await;
    let mut client = served.connect().await;
    let _clock = FastClock::start();
    client.send_raw(b"PI").await;
    let begun = Instant::now();
    while begun.elapsed() < body_timeout * 3 / 2 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        client.send_raw(b"NG\r\nPI").await;
        assert_eq!(client.answer().await, "PONG");
    }
    assert_eq!(client.answer().await, "closed", "the last one never ends");
}

#[tokio::test]
async fn one_client_too_many_is_told_so() {
    let served = Served::start(GatewayOptions { connections_max: 1, ..Default::default() }).await;
    let mut first = served.connect().await;
    assert_eq!(first.ask("PING").await, "PONG");
    assert_eq!(served.connect().await.answer().await, "!ERR max number of clients reached");
    drop(first);
    let begun = Instant::now();
    while served.connect().await.ask("PING").await != "PONG" {
        assert!(begun.elapsed() < PATIENCE, "its place is never free");
    }
}

#[tokio::test]
async fn both_ports_share_the_limit_on_connections() {
    let served = Served::cluster(1, jumpgate_types::base::Level::NEWEST, |config| config.limits.connections = 1).await;
    let mut first = served.connect_standalone(0).await;
    assert_eq!(first.ask("PING").await, "PONG");
    assert_eq!(served.connect().await.answer().await, "!ERR max number of clients reached");
    assert_eq!(served.connect_standalone(0).await.answer().await, "!ERR max number of clients reached");
}

#[tokio::test]
async fn errors_avoid_the_codes_that_libraries_retry() {
    let _clock = FastClock::start();
    let served = Mocked::new().await;
    let mut client = served.connect().await;
    served.core.state().failures = vec![Error::MemoryFull { bytes_max: 1 }];
    assert!(client.ask("SET a 1").await.starts_with("!OOM "));
    served.core.state().failures = vec![Error::Busy("too much".to_owned()), Error::OutcomeUnknown("lost".to_owned())];
    assert_eq!(client.ask("SET a 1").await, "OK", "it is asked again until it is known");
    served.core.state().hangs = true;
    let begun = Instant::now();
    let answer = client.ask("INCRBY a 5").await;
    assert!(answer.starts_with("!UNAVAILABLE "), "it was never begun: {answer}");
    assert!(begun.elapsed() < Duration::from_secs(10), "a library has given up by then: {:?}", begun.elapsed());
    served.core.state().hangs = false;
    assert_eq!(client.ask("PING").await, "PONG", "the connection stays");
}

#[tokio::test]
async fn commands_pipelined_behind_an_unanswered_one_are_not_tried() {
    let _clock = FastClock::start();
    let served = Mocked::new().await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("MULTI").await, "OK");
    for key in ["a", "b", "c"] {
        assert_eq!(client.ask(&format!("INCR {key}")).await, "QUEUED");
    }
    served.core.state().hangs = true;
    let answer = client.ask("EXEC").await;
    assert_eq!(answer.matches("UNAVAILABLE").count(), 3, "{answer}");
    let others =
        |request: &&jumpgate_types::api::Request| request.operation.key().is_some_and(|key| key.as_bytes() != b"a");
    assert_eq!(served.core.state().requests.iter().filter(others).count(), 0, "each would take as long as the first");
    served.core.state().hangs = false;
    assert_eq!(client.ask("INCR b").await, ":1", "the next one is tried");
}

#[tokio::test]
async fn stopping_node_answers_received_commands_and_closes_its_connections() {
    let served = Mocked::new().await;
    let (mut idle, mut busy) = (served.connect().await, served.connect().await);
    assert_eq!((idle.ask("PING").await, busy.ask("SET a 1").await), ("PONG".to_owned(), "OK".to_owned()));
    served.core.state().hangs = true;
    busy.send("GET a").await;
    let begun = Instant::now();
    while served.core.state().hanging.is_empty() {
        assert!(begun.elapsed() < PATIENCE, "it is never asked");
        tokio::task::yield_now().await;
    }
    served.shutdown.cancel();
    assert_eq!(idle.answer().await, "closed");
    let hanging = served.core.state().hanging.remove(0);
    jumpgate_testing::mock_core::complete(hanging, Ok(jumpgate_types::api::Response::NotFound));
    assert_eq!((busy.answer().await, busy.answer().await), ("nil".to_owned(), "closed".to_owned()));
    served.task.await.expect("it ends");
}

#[tokio::test]
async fn a_node_that_stops_waits_for_the_rest_of_a_command() {
    let served = Mocked::new().await;
    let (mut idle, mut client) = (served.connect().await, served.connect().await);
    client.send_raw(b"PING\r\nECHO fir").await;
    assert_eq!([idle.ask("PING").await, client.answer().await], ["PONG"; 2]);
    served.shutdown.cancel();
    assert_eq!(idle.answer().await, "closed");
    client.send_raw(b"st\r\n").await;
    assert_eq!([client.answer().await, client.answer().await], ["\"first\"", "closed"]);
}

#[tokio::test]
async fn a_node_that_stops_loses_no_answer_of_a_client_that_sends_before_it_reads() {
    let served = Mocked::new().await;
    let (mut idle, socket) = (served.connect().await, tokio::net::TcpSocket::new_v4().expect("a socket"));
    // So most of the answer waits in the node's socket.
    socket.set_recv_buffer_size(2048).expect("it can be set");
    let (mut client, text) = (Resp::over(socket.connect(served.redis).await.expect("it listens")), "x".repeat(12_000));
    client.send_raw(format!("PING\r\nECHO {text}\r\n").as_bytes()).await;
    assert_eq!([client.answer().await, idle.ask("PING").await], ["PONG"; 2]);
    served.shutdown.cancel();
    assert_eq!(idle.answer().await, "closed");
    client.send("PING").await;
    assert!(client.answer().await == format!("{text:?}"), "the answer is cut off");
}
