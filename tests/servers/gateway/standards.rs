//! What software between a client and a node needs, by RFC 9110 to 9112: caches, proxies, balancers, browsers.

use std::time::Duration;

use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::service::Health;
use jumpgate_testing::raw_http::Served;

use super::feed::read_until;
use crate::clock::FastClock;

#[tokio::test]
async fn a_cache_asks_before_it_gives_an_answer_again() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for path in ["/v1/kv/a", "/v1/files/a"] {
        assert_eq!(client.ask(&format!("PUT {path}"), b"x").await.status, 201);
    }
    for (request, status) in [
        ("GET /v1/kv/a", 200),
        ("HEAD /v1/kv/a", 200),
        ("GET /v1/kv/a\r\nIf-None-Match: *", 304),
        ("GET /v1/kv/b", 404),
        ("GET /v1/kv", 200),
        ("GET /v1/files/a", 200),
        ("GET /v1/files/b", 404),
        ("GET /v1/files/", 200),
        ("PATCH /v1/kv/a", 400),
    ] {
        let answer = client.ask(request, b"").await;
        let expected = if request.starts_with("PATCH") { "" } else { "no-cache" };
        assert_eq!((answer.status, answer.header("cache-control")), (status, expected), "{request}");
    }
}

#[tokio::test]
async fn files_have_a_date_and_conditions_may_go_by_it() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("PUT /v1/files/a", b"one").await.status, 201);
    let answer = client.ask("GET /v1/files/a", b"").await;
    let (date, etag) = (answer.header("last-modified").to_owned(), answer.header("etag").to_owned());
    assert!(httpdate::parse_http_date(&date).is_ok(), "{answer:?}");
    let old = "Sun, 06 Nov 1994 08:49:37 GMT";
    let other = "\"0123\"";
    for (condition, read, written) in [
        (format!("If-Modified-Since: {date}"), 304, 204),
        (format!("If-Modified-Since: {old}"), 200, 204),
        (format!("If-Modified-Since: {date}\r\nIf-None-Match: {other}"), 200, 204),
        (format!("If-Unmodified-Since: {date}"), 200, 204),
        (format!("If-Unmodified-Since: {old}"), 412, 412),
        (format!("If-Unmodified-Since: {old}\r\nIf-Match: {etag}"), 200, 204),
        ("If-Unmodified-Since: yesterday\r\nIf-Modified-Since: today".to_owned(), 200, 204),
    ] {
        for method in ["GET", "HEAD"] {
            let answer = client.ask(&format!("{method} /v1/files/a\r\n{condition}"), b"").await;
            assert_eq!(answer.status, read, "{method} {condition}");
        }
        // Dates later than the file's, so that they are still valid after it was written again.
        let condition = condition.replace(&date, "Fri, 01 Jan 2100 00:00:00 GMT");
        assert_eq!(client.ask(&format!("PUT /v1/files/a\r\n{condition}"), b"one").await.status, written, "{condition}");
    }
    let refused = client.ask(&format!("DELETE /v1/files/a\r\nIf-Unmodified-Since: {old}"), b"").await;
    assert_eq!((refused.status, refused.header("etag")), (412, &*etag));
    assert_eq!(client.ask("GET /v1/files/a", b"").await.body, b"one");
}

#[tokio::test]
async fn a_weak_tag_is_refused_with_the_reason() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for path in ["/v1/kv/a", "/v1/files/a"] {
        let etag = client.ask(&format!("PUT {path}"), b"x").await.header("etag").to_owned();
        for method in ["PUT", "GET", "DELETE"] {
            let answer = client.ask(&format!("{method} {path}\r\nIf-Match: W/{etag}"), b"").await;
            let detail = answer.json()["detail"].as_str().expect("text").to_owned();
            assert!(answer.status == 412 && detail.contains("weak"), "{method} {path}: {answer:?}");
            let answer = client.ask(&format!("{method} {path}\r\nIf-Match: \"7\""), b"").await;
            let detail = answer.json()["detail"].as_str().expect("text").to_owned();
            assert!(answer.status == 412 && !detail.contains("weak"), "{method} {path}: {answer:?}");
        }
    }
}

#[tokio::test]
async fn conditions_give_the_same_result_with_every_method() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for is_well in [false, true] {
        served.core.state().health = Health { alive: is_well, ready: is_well, leader: is_well };
        for path in ["/healthz", "/readyz", "/leaderz", "/servez"] {
            for method in ["GET", "HEAD", "OPTIONS"] {
                let answer = client.ask(&format!("{method} {path}"), b"").await;
                assert_eq!(answer.status, if is_well { 200 } else { 503 }, "{method} {path}");
                assert_eq!(answer.header("allow").is_empty(), method != "OPTIONS", "{method} {path}");
            }
        }
    }
}

#[tokio::test]
async fn a_node_that_is_full_of_clients_still_says_that_it_is_well() {
    let served = Served::start(GatewayOptions { connections_max: 1, ..Default::default() }).await;
    served.core.state().health = Health { alive: true, ready: true, leader: false };
    let mut only = served.connect().await;
    assert_eq!(only.ask("GET /v1/kv/a", b"").await.status, 404);
    for _ in 0..100 {
        let answer = served.get("/healthz").await;
        assert_eq!((answer.status, answer.header("connection")), (200, "close"));
    }
    assert_eq!(served.get("/metrics").await.status, 200);
    let answer = served.get("/v1/kv/a").await;
    assert_eq!((answer.status, answer.problem(), answer.header("connection")), (503, "busy".into(), "close"));
}

#[tokio::test]
async fn a_body_in_another_transfer_coding_is_not_implemented() {
    let served = Served::new().await;
    for coding in ["gzip, chunked", "xchunked", "identity"] {
        let mut client = served.connect().await;
        let head = format!("PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: {coding}\r\n\r\n0\r\n\r\n");
        client.send(head.as_bytes()).await;
        let answer = client.answer(false).await.expect("an answer");
        assert_eq!((answer.status, answer.problem()), (501, "unknown-transfer-coding".into()), "{coding}");
        client.ended().await;
    }
    assert!(served.core.state().requests.is_empty());
}

#[tokio::test]
async fn events_are_held_open_until_there_is_a_feed() {
    let served = Served::new().await;
    served.core.feed_open.send_replace(false);
    let mut client = served.connect().await;
    client.send(b"GET /v1/feed/sse?timeout=20ms HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    // After any other status than 200, a browser never reconnects.
    let head = read_until(&mut client, "\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 200") && head.contains("x-accel-buffering: no"), "{head}");
    served.core.feed_open.send_replace(true);
    read_until(&mut client, "live").await;
    served.core.publish(jumpgate_types::api::EventKind::Put, "a", None);
    read_until(&mut client, "\"a\"").await;
    assert_eq!(served.ask("GET /v1/feed/sse?since=17", b"").await.status, 400, "what is wrong stays wrong");
}

#[tokio::test]
async fn a_file_without_a_type_has_that_of_its_name() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    let sandbox = "default-src 'none'; sandbox";
    for (name, given, expected, policy) in [
        ("index.html", "", "text/html", sandbox),
        ("a.PDF", "", "application/pdf", ""),
        ("film.mp4", "", "video/mp4", ""),
        ("drawing.svg", "", "image/svg+xml", sandbox),
        ("photo", "Content-Type: image/jpeg", "image/jpeg", ""),
        ("a.html", "Content-Type: text/plain", "text/plain", ""),
        ("Makefile", "", "application/octet-stream", ""),
        ("two.txt", "Content-Type: image/png, text/html", "image/png, text/html", sandbox),
    ] {
        assert_eq!(client.ask(&format!("PUT /v1/files/{name}\r\n{given}"), b"x").await.status, 201, "{name}");
        let answer = client.ask(&format!("GET /v1/files/{name}"), b"").await;
        let shown = (answer.header("content-type"), answer.header("content-security-policy"));
        assert_eq!(shown, (expected, policy), "{name}");
    }
}

#[tokio::test]
async fn people_find_their_way_through_folders() {
    let served = Served::new().await;
    let mut client = served.connect().await;
    for name in ["site/index.html", "site/b%20%3Ci%3E%26%22.txt", "site/inner/x"] {
        assert_eq!(client.ask(&format!("PUT /v1/files/{name}"), b"x").await.status, 201);
    }
    for method in ["GET", "HEAD"] {
        let answer = client.ask(&format!("{method} /v1/files/site"), b"").await;
        assert_eq!((answer.status, answer.header("location")), (307, "/v1/files/site/"));
    }
    assert_eq!(client.ask("GET /v1/files/sit", b"").await.status, 404);
    let browser = "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
    let answer = client.ask(&format!("GET /v1/files/site/?limit=2\r\n{browser}"), b"").await;
    let page = String::from_utf8(answer.body.clone()).expect("UTF-8");
    assert_eq!((answer.status, answer.header("content-type")), (200, "text/html; charset=utf-8"));
    assert_eq!((answer.header("vary"), answer.header("content-security-policy")), ("accept", "default-src 'none'"));
    for part in [
        "<a href=\"/v1/files/\">../</a>",
        "<a href=\"/v1/files/site/b%20%3Ci%3E%26%22.txt\">b &lt;i&gt;&amp;&quot;.txt</a>",
        "?limit=2&amp;cursor=",
    ] {
        assert!(page.contains(part), "{part} is not in {page}");
    }
    assert!(!page.contains("<i>"), "{page}");
    let more = page.split("<p><a href=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a link");
    let answer = client.ask(&format!("GET {}\r\n{browser}", more.replace("&amp;", "&")), b"").await;
    assert!(String::from_utf8_lossy(&answer.body).contains("inner/</a>") ^ page.contains("inner/</a>"), "{answer:?}");
    // Programs that accept everything get the same as before.
    for accept in ["*/*", "application/json"] {
        let answer = client.ask(&format!("GET /v1/files/site/\r\nAccept: {accept}"), b"").await;
        assert_eq!(answer.json()["path"], "site/");
    }
}

#[tokio::test]
async fn a_connection_may_rest_as_long_as_is_configured() {
    let _clock = FastClock::start();
    let served = Served::start(GatewayOptions { idle_timeout: Duration::from_secs(1), ..Default::default() }).await;
    let mut client = served.connect().await;
    assert_eq!(client.ask("GET /v1/kv/a", b"").await.status, 404);
    client.ended().await;
}
