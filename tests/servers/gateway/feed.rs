//! The feed over WebSockets.

use std::time::Duration;

use futures_util::{SinkExt as _, StreamExt as _};
use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::service::Core as _;
use jumpgate_testing::mock_core;
use jumpgate_testing::raw_http::{Client, Served, soon};
use jumpgate_types::api::{EventKind, Operation, Precondition, PutMode, RESERVED, Request};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::clock::FastClock;

pub(super) type Viewer<'a> = WebSocketStream<&'a mut tokio::net::TcpStream>;

pub(super) async fn upgrade<'a>(client: &'a mut Client, target: &str) -> Viewer<'a> {
    let request = format!("ws://localhost{target}").into_client_request().expect("a target");
    let connected = soon(tokio_tungstenite::client_async(request, &mut client.stream)).await;
    connected.expect("an upgrade").0
}

/// The next message that isn't a ping.
async fn next_message(viewer: &mut Viewer<'_>) -> Message {
    loop {
        match soon(viewer.next()).await.expect("the feed continues").expect("a message") {
            Message::Ping(_) | Message::Pong(_) => {}
            message => return message,
        }
    }
}

pub(super) async fn next(viewer: &mut Viewer<'_>) -> serde_json::Value {
    match next_message(viewer).await {
        Message::Text(text) => serde_json::from_str(&text).expect("JSON"),
        other => panic!("{other:?} came instead of an event"),
    }
}

#[tokio::test]
async fn every_viewer_gets_every_event() {
    let served = Served::new().await;
    let (mut one, mut two, mut three) = (served.connect().await, served.connect().await, served.connect().await);
    let mut one = upgrade(&mut one, "/v1/feed").await;
    let mut two = upgrade(&mut two, "/v1/feed?values=true").await;
    let mut filtered = upgrade(&mut three, "/v1/feed?prefix=b%2F&values=true").await;
    for viewer in [&mut one, &mut two, &mut filtered] {
        assert_eq!(next(viewer).await, serde_json::json!({ "type": "live", "cursor": mock_core::cursor() }));
    }
    let mut client = served.connect().await;
    client.ask("PUT /v1/kv/a\r\nContent-Type: text/plain", b"hello").await;
    client.ask("DELETE /v1/kv/a", b"").await;
    client.ask("PUT /v1/kv/b/c", b"x").await;
    served.core.publish(EventKind::Expire, "b/c", None);
    for (viewer, with_values) in [(&mut one, false), (&mut two, true)] {
        let event = next(viewer).await;
        assert_eq!((&event["type"], &event["key"], &event["version"]), (&"put".into(), &"a".into(), &1.into()));
        assert!(event["cursor"].is_string() && event["content_type"] == "text/plain");
        assert_eq!(event.get("value"), with_values.then(|| "aGVsbG8=".into()).as_ref());
        let event = next(viewer).await;
        assert_eq!((&event["type"], &event["key"], &event["version"]), (&"delete".into(), &"a".into(), &2.into()));
        assert_eq!(
            (next(viewer).await["version"].as_u64(), next(viewer).await["type"].as_str()),
            (Some(3), Some("expire"))
        );
    }
    let event = next(&mut filtered).await;
    assert_eq!((&event["key"], &event["version"], &event["value"]), (&"b/c".into(), &3.into(), &"eA==".into()));
    assert_eq!(next(&mut filtered).await["version"], 4);
}

#[tokio::test]
async fn a_change_after_the_handshake_is_never_missed() {
    let served = Served::new().await;
    served.core.feed_open.send_replace(false);
    let mut client = served.connect().await;
    let target = format!("/v1/feed?since={}", mock_core::cursor());
    let mut handshake = Box::pin(upgrade(&mut client, &target));
    // There is no answer before the subscription exists.
    while served.core.state().subscriptions == 0 {
        assert!(futures_util::poll!(&mut handshake).is_pending(), "upgraded before the subscription stood");
        tokio::task::yield_now().await;
    }
    served.core.publish(EventKind::Put, "before", None);
    served.core.feed_open.send_replace(true);
    let mut viewer = handshake.await;
    served.core.publish(EventKind::Put, "after", None);
    assert_eq!(next(&mut viewer).await["type"], "gap", "what lies before can't be had");
    assert_eq!(next(&mut viewer).await["type"], "live");
    assert_eq!(next(&mut viewer).await["key"], "after");
    served.core.feed_open.send_replace(false);
    let mut late = served.connect().await;
    let answer = late.ask(&format!("GET /v1/feed?timeout=20ms\r\n{}", HANDSHAKE.join("\r\n")), b"").await;
    assert_eq!((answer.status, answer.problem()), (503, "deadline".into()));
}

const HANDSHAKE: [&str; 4] = [
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
];

#[tokio::test]
async fn only_a_proper_handshake_from_here_opens_the_feed() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for missing in HANDSHAKE {
        let lines: Vec<&str> = HANDSHAKE.into_iter().filter(|line| *line != missing).collect();
        let answer = client.ask(&format!("GET /v1/feed\r\n{}", lines.join("\r\n")), b"").await;
        assert_eq!((answer.status, answer.problem()), (426, "upgrade-required".into()), "without {missing}");
        assert_eq!((answer.header("upgrade"), answer.header("sec-websocket-version")), ("websocket", "13"));
        assert_eq!(answer.header("connection"), "upgrade");
    }
    let handshake = HANDSHAKE.join("\r\n");
    for origin in ["http://evil.example", "null", "http://127.0.0.1"] {
        let answer = client.ask(&format!("GET /v1/feed\r\nOrigin: {origin}\r\n{handshake}"), b"").await;
        assert_eq!((answer.status, answer.problem()), (403, "foreign-origin".into()), "{origin}");
    }
    let old =
        format!("GET /v1/feed HTTP/1.0\r\nConnection: keep-alive, Upgrade\r\n{}\r\n\r\n", HANDSHAKE[1..].join("\r\n"));
    client.send(old.as_bytes()).await;
    assert_eq!(client.answer(false).await.map(|answer| answer.status), Some(426), "HTTP/1.0 can't become a WebSocket");
    assert_eq!(client.ask(&format!("GET /v1/feed?values=x\r\n{handshake}"), b"").await.status, 400);
    let answer = client.ask(&format!("GET /v1/feed\r\nOrigin: http://localhost\r\n{handshake}"), b"").await;
    assert_eq!((answer.status, answer.header("sec-websocket-accept")), (101, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
}

/// The code and reason at the end of a feed, after any events.
pub(super) async fn closed(viewer: &mut Viewer<'_>) -> (u16, String) {
    loop {
        if let Message::Close(frame) = next_message(viewer).await {
            let frame = frame.expect("a reason");
            return (frame.code.into(), frame.reason.to_string());
        }
    }
}

#[tokio::test]
async fn a_feed_that_ends_says_why() {
    let served = Served::new().await;
    let (mut one, mut two) = (served.connect().await, served.connect().await);
    let mut slow = upgrade(&mut one, "/v1/feed?values=true").await;
    assert_eq!(next(&mut slow).await["type"], "live");
    // More than the socket's buffers and the feed's ring can hold.
    for _ in 0..mock_core::FEED_EVENTS_MAX + 32 {
        served.core.publish(EventKind::Put, "large", Some(&[b'x'; 1 << 20]));
        tokio::task::yield_now().await;
    }
    let (code, reason) = closed(&mut slow).await;
    assert!(code == 1013 && reason.contains("too slow"), "{code} {reason}");
    let mut viewer = upgrade(&mut two, "/v1/feed").await;
    assert_eq!(next(&mut viewer).await["type"], "live");
    served.core.end_feed();
    assert_eq!(closed(&mut viewer).await.0, 1001);
}

#[tokio::test]
async fn messages_from_a_viewer_are_bounded_and_ignored() {
    let served = Served::new().await;
    let (mut one, mut two) = (served.connect().await, served.connect().await);
    let mut viewer = upgrade(&mut one, "/v1/feed").await;
    assert_eq!(next(&mut viewer).await["type"], "live");
    viewer.send(Message::text("hello")).await.expect("it is open");
    served.core.publish(EventKind::Put, "a", None);
    assert_eq!(next(&mut viewer).await["key"], "a");
    let mut viewer = upgrade(&mut two, "/v1/feed").await;
    assert_eq!(next(&mut viewer).await["type"], "live");
    viewer.send(Message::text("x".repeat(10_000))).await.expect("it is open");
    assert!(!matches!(soon(viewer.next()).await, Some(Ok(Message::Text(_)))), "a viewer's flood was taken");
}

#[tokio::test]
async fn only_a_viewer_that_answers_no_pings_is_disconnected() {
    let _clock = FastClock::start();
    let options = GatewayOptions {
        ping_interval: Duration::from_secs(1),
        idle_timeout: Duration::from_secs(1),
        header_timeout: Duration::from_secs(6),
        ..Default::default()
    };
    let served = Served::start(options).await;
    let (mut one, mut two) = (served.connect().await, served.connect().await);
    let mut alive = upgrade(&mut one, "/v1/feed").await;
    let answer = two.ask(&format!("GET /v1/feed\r\n{}", HANDSHAKE.join("\r\n")), b"").await;
    assert_eq!(answer.status, 101);
    // The dead viewer answers no pings. The other one answers by reading.
    let mut pings = 0;
    let dead = async {
        while soon(tokio::io::AsyncReadExt::read(&mut two.stream, &mut [0; 64])).await.is_ok_and(|n| n > 0) {}
    };
    tokio::pin!(dead);
    loop {
        tokio::select! {
            () = &mut dead => break,
            message = alive.next() => match message {
                Some(Ok(Message::Ping(_))) => pings += 1,
                Some(Ok(Message::Text(_))) => {}
                other => panic!("the living viewer got {other:?}"),
            },
        }
    }
    served.core.publish(EventKind::Put, "a", None);
    assert_eq!(next(&mut alive).await["key"], "a", "after {pings} pings");
}

/// Reads a stream of events until `word` has come, and returns all of it.
pub(super) async fn read_until(client: &mut Client, word: &str) -> String {
    let mut text = String::new();
    while !text.contains(word) {
        let mut buffer = [0; 1024];
        let read =
            soon(tokio::io::AsyncReadExt::read(&mut client.stream, &mut buffer)).await.expect("the stream continues");
        assert!(read > 0, "it ended: {text}");
        text.push_str(&String::from_utf8_lossy(&buffer[..read]));
    }
    text
}

#[tokio::test]
async fn server_sent_events_tell_the_same_and_where_to_resume() {
    let served = Served::new().await;
    served.core.publish(EventKind::Put, "before", None);
    let mut client = served.connect().await;
    client.send(b"GET /v1/feed/sse?prefix=b HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    let text = read_until(&mut client, "live").await;
    assert!(text.starts_with("HTTP/1.1 200") && text.contains("text/event-stream"), "{text}");
    served.core.publish(EventKind::Put, "a", None);
    served.core.publish(EventKind::Put, "b", None);
    let text = read_until(&mut client, "\"b\"").await;
    assert!(!text.contains("\"a\"") && text.contains(&format!("id:{}", mock_core::cursor())), "{text}");
    served.core.end_feed();
    assert!(read_until(&mut client, "event:end").await.contains("the node is stopping"));
    for (head, status) in [
        ("GET /v1/feed/sse\r\nLast-Event-ID: 17", 400),
        ("GET /v1/feed/sse?since=17", 400),
        ("GET /v1/feed/sse\r\nOrigin: http://evil.example", 403),
        ("POST /v1/feed/sse", 405),
    ] {
        assert_eq!(served.ask(head, b"").await.status, status, "{head}");
    }
}

#[tokio::test]
async fn a_returning_viewer_gets_the_missed_changes_or_a_gap_and_a_snapshot() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    client.ask("PUT /v1/kv/a", b"one").await;
    client.ask("PUT /v1/kv/b", b"two").await;
    let missed = jumpgate_types::api::FeedPart {
        events: vec![jumpgate_types::api::FeedEvent {
            kind: EventKind::Delete,
            key: "gone".parse().expect("a key"),
            partition: jumpgate_types::base::PartitionId(3),
            version: jumpgate_types::base::Version(2),
            value: None,
            content_type: None,
        }],
        ..Default::default()
    };
    served.core.state().missed.push(missed);
    let target = format!("/v1/feed?values=true&since={}", mock_core::cursor());
    let (mut one, mut two) = (served.connect().await, served.connect().await);
    let mut viewer = upgrade(&mut one, &target).await;
    assert_eq!(next(&mut viewer).await["key"], "gone");
    let live = next(&mut viewer).await;
    assert_eq!((&live["type"], &live["cursor"]), (&"live".into(), &mock_core::cursor().into()));
    let mut late = upgrade(&mut two, &target).await;
    assert_eq!(next(&mut late).await["type"], "gap");
    for (key, value) in [("a", "b25l"), ("b", "dHdv")] {
        let event = next(&mut late).await;
        assert_eq!((&event["type"], &event["key"], &event["value"]), (&"snapshot".into(), &key.into(), &value.into()));
    }
    assert_eq!(next(&mut late).await["type"], "live");
    let handshake = HANDSHAKE.join("\r\n");
    assert_eq!(client.ask(&format!("GET /v1/feed?since=x\r\n{handshake}"), b"").await.status, 400);
}

#[tokio::test]
async fn a_snapshot_without_a_quorum_ends_the_feed_before_it_is_live() {
    let served = Served::new().await;
    served.core.state().degraded = true;
    let mut client = served.connect().await;
    client.send(b"GET /v1/feed/sse?since=0 HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    let text = soon(read_until(&mut client, "could be incomplete")).await;
    assert!(text.contains("event:end") && !text.contains("\"live\""), "{text}");
}

/// The content of files is stored after all other keys, and viewers don't see it.
#[tokio::test]
async fn a_snapshot_ends_where_the_gateways_own_keys_begin() {
    let served = Served::new().await;
    let store = |name: String| {
        let operation = Operation::Put {
            key: name.parse().expect("a key"),
            value: b"x"[..].into(),
            content_type: None,
            ttl_ms: None,
            mode: PutMode::Upsert,
            precondition: Precondition::NONE,
        };
        drop(served.core.submit(Request::new(operation, 1000)));
    };
    store("a".to_owned());
    (0..3000).for_each(|nth| store(format!("{RESERVED}files/{nth}")));
    served.core.state().requests.clear();
    let mut client = served.connect().await;
    let mut viewer = upgrade(&mut client, &format!("/v1/feed?since={}", mock_core::cursor())).await;
    for expected in ["gap", "snapshot", "live"] {
        assert_eq!(next(&mut viewer).await["type"], expected);
    }
    assert_eq!(served.core.state().requests.len(), 1, "pages of hidden keys");
}
