//! Limits of Redis clients: no token, long commands, slow ones, web pages, and errors.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate::access::{self, Access, Role};
use jumpgate::api::Error;
use jumpgate::gateway::{GatewayOptions, Guard};

use super::resp::Resp;
use super::{Mocked, Served, talk};

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_token_opens_what_it_is_for() {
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
    for command in ["SET a 1", "INCR a", "EXPIRE a 1", "COPY a b", "FLUSHALL"] {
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
async fn what_fails_is_told_in_words_that_no_library_takes_for_try_again() {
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
async fn after_a_command_without_an_answer_those_that_came_with_it_are_not_tried() {
    let served = Mocked::new().await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("MULTI").await, "OK");
    for key in ["a", "b", "c"] {
        assert_eq!(client.ask(&format!("INCR {key}")).await, "QUEUED");
    }
    served.core.state().hangs = true;
    let answer = client.ask("EXEC").await;
    assert_eq!(answer.matches("UNAVAILABLE").count(), 3, "{answer}");
    let others = |request: &&jumpgate::api::Request| request.operation.key().is_some_and(|key| key.as_bytes() != b"a");
    assert_eq!(served.core.state().requests.iter().filter(others).count(), 0, "each would take as long as the first");
    served.core.state().hangs = false;
    assert_eq!(client.ask("INCR b").await, ":1", "the next one is tried");
}

#[tokio::test]
async fn a_node_that_stops_answers_what_has_come_and_lets_go_of_the_rest() {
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
    super::mock_core::complete(hanging, Ok(jumpgate::api::Response::NotFound));
    assert_eq!((busy.answer().await, busy.answer().await), ("nil".to_owned(), "closed".to_owned()));
    served.task.await.expect("it ends");
    assert!(tokio::net::TcpStream::connect(served.http).await.is_err());
}
