//! One pool holds for all that HTTP clients cause. It has the size of a node in a container of 256 MiB.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::files::CHUNK_BYTES;
use jumpgate_gateway::pool::{Charge, Limits, Pool, Purpose};
use jumpgate_testing::mock_core;
use jumpgate_testing::raw_http::{Client, Served, soon};
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{self, EventKind};
use jumpgate_types::base::{Blob, Version};
use tokio::io::AsyncReadExt as _;
use tokio_tungstenite::tungstenite::Message;

use super::feed::{next, upgrade};

const MIB: usize = 1 << 20;

pub(super) async fn small_node() -> (Served, Arc<Pool>) {
    let pool = Pool::new(41 * MIB);
    // No time-out may free memory that a test expects to be held.
    let long = Duration::from_secs(600);
    let options =
        GatewayOptions { pool: Some(Arc::clone(&pool)), write_timeout: long, body_timeout: long, ..Default::default() };
    (Served::start(options).await, pool)
}

pub(super) async fn until(holds: impl Fn() -> bool) {
    soon(async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
}

/// Takes the whole share of clients that don't read.
fn fill_unread(pool: &Arc<Pool>) -> Charge {
    let mut charge = pool.charge(Purpose::Unread);
    charge.force(pool.bytes_max() / 2);
    charge
}

/// Sends a request, and reads only the status of its answer.
async fn stall(served: &Served, head: &str) -> (u16, Client) {
    let mut client = served.connect().await;
    let request = format!("{head} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    client.send(request.as_bytes()).await;
    let mut line = [0; 12];
    soon(client.stream.read_exact(&mut line)).await.expect("an answer");
    (String::from_utf8_lossy(&line[9..]).parse().expect("a status"), client)
}

/// Stalls until a request is refused. Returns the clients before it.
async fn stall_until_refused(served: &Served, head: &str) -> Vec<Client> {
    let mut clients = Vec::new();
    loop {
        match stall(served, head).await {
            (200, client) if clients.len() < 20 => clients.push(client),
            (429, _) => return clients,
            (status, _) => panic!("{head}: {status} after {} clients", clients.len()),
        }
    }
}

async fn assert_small_requests_go_on(served: &Served) {
    assert!(served.ask("PUT /v1/kv/small", &[b'x'; 20_000]).await.status < 300);
    assert!(served.ask("PUT /v1/files/small", &[b'x'; 20_000]).await.status < 300);
    for target in ["/v1/kv/small", "/v1/files/small", "/v1/kv?limit=100", "/v1/cluster"] {
        assert_eq!(served.get(target).await.status, 200, "{target}");
    }
}

#[tokio::test]
async fn the_largest_value_and_a_file_larger_than_the_pool_fit() {
    let (served, pool) = small_node().await;
    served.core.state().copies = true;
    let (value, file) = (vec![b'v'; 8 * MIB], vec![b'f'; 42 * MIB]);
    for (target, bytes) in [("/v1/kv/a", &value), ("/v1/files/a", &file)] {
        assert_eq!(served.ask(&format!("PUT {target}"), bytes).await.status, 201);
        assert!(served.get(target).await.body == *bytes, "{target}");
    }
    let encoded = to_base64(&value);
    let batch = format!(r#"{{"ops":[{{"op":"put","key":"b","value":"{encoded}"}}]}}"#);
    assert_eq!(served.ask("POST /v1/batch", batch.as_bytes()).await.json()["results"][0]["status"], 201);
    let answer = served.ask("POST /v1/batch", br#"{"ops":[{"op":"get","key":"b"}]}"#).await;
    assert!(answer.json()["results"][0]["value"] == encoded);
    until(|| pool.used_bytes() == 0).await;
    assert!(served.get("/v1/kv?prefix=b&values=true").await.json()["items"][0]["value"] == encoded);
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn uploads_that_have_begun_keep_their_room() {
    let (served, pool) = small_node().await;
    let (value, mut uploads) = (vec![b'x'; 8 * MIB], Vec::new());
    for nth in 1..=2 {
        let mut client = served.connect().await;
        let head = format!("PUT /v1/kv/{nth} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", value.len());
        client.send(&[head.as_bytes(), &value[..MIB]].concat()).await;
        until(|| pool.used_bytes_for(Purpose::Request) == nth * 2 * value.len()).await;
        uploads.push(client);
    }
    for head in ["PUT /v1/kv/c", "PUT /v1/files/c"] {
        let answer = served.ask(head, &value[..MIB]).await;
        assert_eq!((answer.status, answer.problem()), (429, "busy".into()), "{head}");
    }
    assert_small_requests_go_on(&served).await;
    for mut client in uploads {
        client.send(&value[MIB..]).await;
        assert_eq!(client.answer(false).await.map(|answer| answer.status), Some(201));
    }
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn clients_that_do_not_read_are_bounded_and_leave_room_for_writes() {
    let (served, pool) = small_node().await;
    assert_eq!(served.ask("PUT /v1/kv/a", &vec![b'x'; 4 * MIB]).await.status, 201);
    assert_eq!(served.ask("PUT /v1/files/a", &vec![b'x'; 16 * CHUNK_BYTES]).await.status, 201);
    served.core.state().copies = true;
    for (target, fit) in [("/v1/kv/a", 4), ("/v1/files/a", 6), ("/v1/kv?prefix=a&values=true&timeout=1s", 3)] {
        let clients = stall_until_refused(&served, &format!("GET {target}")).await;
        assert_eq!(clients.len(), fit, "{target}");
        assert_small_requests_go_on(&served).await;
        assert_eq!(served.ask("HEAD /v1/kv/a", b"").await.status, 200);
        assert!(served.ask("PUT /v1/kv/b", &vec![b'x'; 8 * MIB]).await.status < 300, "{target}");
        drop(clients);
        until(|| pool.used_bytes() == 0).await;
    }
    let _unread = fill_unread(&pool);
    assert_small_requests_go_on(&served).await;
}

/// Once it is replaced, only its readers keep it in memory.
#[tokio::test]
async fn a_stored_value_is_charged_once_for_all_its_readers() {
    let (served, pool) = small_node().await;
    let (value, mut clients) = (vec![b'x'; 4 * MIB], Vec::new());
    for version in 1..=5 {
        assert!(served.ask("PUT /v1/kv/a", &value).await.status < 300);
        for _ in 0..3 {
            let (status, client) = stall(&served, "GET /v1/kv/a").await;
            assert_eq!(status, if version <= 4 { 200 } else { 429 }, "version {version}");
            clients.push(client);
        }
    }
    drop(clients);
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn the_values_of_a_batch_are_charged_as_they_arrive() {
    let (served, pool) = small_node().await;
    served.core.state().hangs = true;
    let gets = [r#"{"op":"get","key":"a"}"#, r#"{"op":"get","key":"b"}"#, r#"{"op":"get","key":"c"}"#];
    let batch = format!(r#"{{"ops":[{}]}}"#, gets.join(","));
    let answering = async {
        until(|| served.core.state().hanging.len() == gets.len()).await;
        let answer_last = || {
            let (bytes, version) = (Blob::from(vec![b'x'; 7 * MIB]), Version(1));
            let value =
                api::Value { bytes, version, content_type: None, expires_in_ms: None, stale: false, degraded: false };
            mock_core::complete(served.core.state().hanging.pop().expect("a request"), Ok(api::Response::Value(value)));
        };
        answer_last();
        until(|| pool.used_bytes() > 7 * MIB).await;
        answer_last();
        answer_last();
    };
    let (answer, ()) = tokio::join!(served.ask("POST /v1/batch?timeout=1m", batch.as_bytes()), answering);
    let json = answer.json();
    assert_eq!([0, 1, 2].map(|nth| json["results"][nth]["status"].as_u64()), [429, 429, 200].map(Some));
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn json_that_would_grow_when_it_is_parsed_is_refused() {
    let (served, pool) = small_node().await;
    let headers: String = (0..300_000).map(|nth| format!(r#""{nth}":"","#)).collect();
    let batch = format!(r#"{{"ops":[{{"op":"put","key":"a","value":"","headers":{{{headers}"":""}}}}]}}"#);
    assert_eq!(served.ask("POST /v1/batch", batch.as_bytes()).await.status, 429);
    let batch = format!(r#"{{"ops":[[{}0]]}}"#, r#"{"":0},"#.repeat(900_000));
    assert_eq!(served.ask("POST /v1/batch", batch.as_bytes()).await.status, 400, "no tree is built of that");
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_write_is_answered_without_its_new_value_if_that_does_not_fit_but_never_without_the_old_one() {
    let (served, pool) = small_node().await;
    assert_eq!(served.ask("PUT /v1/kv/a", &vec![b'x'; MIB]).await.status, 201);
    let _unread = fill_unread(&pool);
    let (version, done, bytes) = (Version(2), api::Done::Replaced, Blob::from(vec![b'x'; MIB]));
    let value = api::Value { bytes, version, content_type: None, expires_in_ms: None, stale: false, degraded: false };
    served.core.state().answers.push(api::Response::Changed { version, done, copies: 2, value: Some(value) });
    let answer = served.ask("PATCH /v1/kv/a\r\nPrefer: return=representation", br#"{"ttl":"1h"}"#).await;
    assert_eq!((answer.status, answer.header("preference-applied")), (204, ""));
    let answer = served.ask("DELETE /v1/kv/a\r\nPrefer: old-value", b"").await;
    assert_eq!((answer.status, answer.body.len()), (200, MIB));
}

#[tokio::test]
async fn viewers_that_do_not_read_share_one_copy_of_a_value() {
    let (served, pool) = small_node().await;
    let mut stalled = Vec::new();
    for _ in 0..10 {
        let mut client = served.connect().await;
        drop(upgrade(&mut client, "/v1/feed?values=true").await);
        stalled.extend([client, stall(&served, "GET /v1/feed/sse?values=true").await.1]);
    }
    let mut client = served.connect().await;
    let mut viewer = upgrade(&mut client, "/v1/feed?values=true").await;
    assert_eq!(next(&mut viewer).await["type"], "live");
    let (idle, value) = (pool.used_bytes(), (0..4 * MIB).map(|at| (at % 251) as u8).collect::<Vec<u8>>());
    served.core.publish(EventKind::Put, "a", Some(&value));
    assert!(next(&mut viewer).await["value"] == to_base64(&value));
    until(|| pool.used_bytes() == idle + value.len()).await;

    let unread = fill_unread(&pool);
    served.core.publish(EventKind::Put, "small", Some(b"x"));
    served.core.publish(EventKind::Put, "b", Some(&value));
    assert_eq!(next(&mut viewer).await["key"], "small");
    let Some(Ok(Message::Close(Some(close)))) = soon(viewer.next()).await else { panic!("it wasn't disconnected") };
    assert_eq!(u16::from(close.code), 1013);
    drop(viewer);
    drop((client, stalled, unread));
    until(|| pool.used_bytes() == 0).await;
}

#[tokio::test]
async fn a_long_value_is_one_server_sent_event() {
    let (served, _pool) = small_node().await;
    let value = vec![b'x'; 100_000];
    let mut client = served.connect().await;
    client.send(b"GET /v1/feed/sse?values=true HTTP/1.0\r\nHost: localhost\r\n\r\n").await;
    let mut text = vec![0];
    soon(client.stream.read_exact(&mut text)).await.expect("an answer");
    served.core.publish(EventKind::Put, "a", Some(&value));
    served.core.end_feed();
    soon(client.stream.read_to_end(&mut text)).await.expect("it ends");
    let text = String::from_utf8(text).expect("text");
    let (data, id) = text.split("\n\n").nth(1).and_then(|event| event.split_once("\nid:")).expect("a change");
    let event: serde_json::Value = serde_json::from_str(data.strip_prefix("data:").expect("data")).expect("JSON");
    assert!(event["value"] == to_base64(&value) && event["cursor"] == id);
}

#[tokio::test]
async fn a_viewer_that_does_not_fit_is_told_to_come_again() {
    let (served, pool) = small_node().await;
    let others = pool.reserve(Purpose::Connection, pool.charge_bytes_max(Purpose::Connection)).expect("room");
    let handshake = "GET /v1/feed\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                     Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==";
    assert_eq!(served.ask(handshake, b"").await.status, 429);
    // A browser would give up after another status.
    let answer = served.get("/v1/feed/sse").await;
    assert_eq!((answer.status, answer.header("content-type")), (200, "text/event-stream"));
    assert!(answer.body.starts_with(b"event:end\ndata:{\"type\":\"end\",\"detail\":\"try again"), "{answer:?}");
    assert_small_requests_go_on(&served).await;
    drop(others);
    let mut client = served.connect().await;
    assert_eq!(next(&mut upgrade(&mut client, "/v1/feed").await).await["type"], "live");
}

#[tokio::test]
async fn beyond_the_allowance_for_buffers_only_long_headers_close_a_connection() {
    // The buffers may grow by 1 MiB, which is enough for 16 connections.
    let pool = Pool::new(4 * MIB);
    let served = Served::start(GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    let (mut clients, body) = (Vec::new(), vec![b'x'; 60_000]);
    for _ in 0..30 {
        let mut client = served.connect().await;
        let answer = client.ask("PUT /v1/kv/a", &body).await;
        assert!(answer.status < 300 && answer.header("connection") != "close");
        clients.push(client);
    }
    assert_eq!(served.get("/v1/kv/a").await.body, body);

    let head = format!("GET /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nCookie: {}", "x".repeat(30_000));
    let last = clients.last_mut().expect("there are clients");
    last.send(head.as_bytes()).await;
    until(|| pool.used_bytes_for(Purpose::Request) > 120_000).await;
    last.send(b"\r\n\r\n").await;
    let answer = last.answer(false).await.expect("an answer");
    assert_eq!((answer.status, answer.header("connection")), (200, "close"));
}

#[tokio::test]
async fn a_recalled_loan_closes_idle_connections_and_lets_a_request_finish() {
    // Without its loan this pool has room for 81 connections.
    let pool = Pool::new(4 * MIB);
    let own = Limits::without_loan(4 * MIB);
    pool.set_limits(Limits { connections: own.connections + MIB, ..own });
    let served = Served::start(GatewayOptions { pool: Some(Arc::clone(&pool)), ..Default::default() }).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        let mut client = served.connect().await;
        assert_eq!(client.ask("GET /v1/kv/a", b"").await.status, 404);
        idle.push(client);
    }
    let mut busy = served.connect().await;
    busy.send(b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n").await;
    soon(busy.stream.read_exact(&mut [0; b"HTTP/1.1 100 Continue\r\n\r\n".len()])).await.expect("it may go on");

    pool.set_limits(own);
    pool.set_recalled(true);
    for client in &mut idle {
        assert_eq!(soon(client.stream.read(&mut [0])).await.expect("a plain close"), 0);
    }
    busy.send(b"ok").await;
    assert_eq!(busy.answer(false).await.expect("an answer").status, 201);
    assert_eq!(served.get("/v1/kv/a").await.body, b"ok");
}
