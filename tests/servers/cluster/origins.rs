//! `[gateway] origins`: what pages of other origins are told. `tests/http/examples` asks a real browser.

use jumpgate_testing::http::Answer;
use jumpgate_types::base::FollowerMode;

use super::{Cluster, NODES};

const PAGE: &str = "https://app.example.org";

fn start(followers: FollowerMode) -> Cluster {
    Cluster::start(|config| {
        config.gateway.origins = vec![PAGE.to_owned()];
        config.gateway.followers = followers;
    })
}

fn preflight(cluster: &Cluster, origin: &str, method: &str, path: &str) -> Answer {
    let asked = format!("Access-Control-Request-Method: {method}\r\nAccess-Control-Request-Headers: if-match,x-own");
    cluster.ask(0, &format!("OPTIONS {path}\r\nOrigin: {origin}\r\n{asked}"), b"")
}

#[test]
fn a_named_page_reads_and_writes_but_does_not_operate_the_cluster() {
    let cluster = start(FollowerMode::Relay);
    for path in ["/v1/kv/a", "/v1/files/a", "/v1/batch", "/v1/redis", "/v1/db/2/redis/pipeline"] {
        let answer = preflight(&cluster, PAGE, "POST", path);
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (204, PAGE), "{path}");
        assert_eq!(answer.header("access-control-allow-headers"), "if-match,x-own");
        assert!(answer.header("access-control-allow-methods").contains("PUT, POST, PATCH, DELETE"));
    }
    for (method, status) in [("GET", 404), ("PUT", 201), ("GET", 200), ("DELETE", 204)] {
        let answer = cluster.ask(0, &format!("{method} /v1/kv/a\r\nOrigin: {PAGE}"), b"");
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (status, PAGE), "{method}");
        assert_eq!(answer.header("access-control-expose-headers"), "*");
        assert_eq!(answer.header("access-control-allow-credentials"), "");
    }
    assert_eq!(cluster.ask(0, "GET /v1/kv/a", b"").header("vary"), "origin", "a cache may keep it for a page");
    let operation = cluster.ask(0, &format!("POST /v1/admin/transfer\r\nOrigin: {PAGE}"), b"");
    for answer in [operation, preflight(&cluster, PAGE, "POST", "/v1/admin/transfer")] {
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (403, ""));
    }
}

#[test]
fn a_page_at_another_port_of_the_nodes_host_neither_writes_nor_watches() {
    let cluster = start(FollowerMode::Relay);
    for request in ["POST /v1/kv/a", "GET /v1/feed/sse", "GET /v1/feed\r\nUpgrade: websocket"] {
        for origin in ["http://localhost:3000", "http://127.0.0.1:3000"] {
            assert_eq!(
                cluster.ask(0, &format!("{request}\r\nOrigin: {origin}"), b"").status,
                403,
                "{request} {origin}"
            );
        }
    }
}

#[test]
fn the_answers_to_other_pages_name_the_setting() {
    let cluster = start(FollowerMode::Relay);
    for origin in ["http://app.example.org", "https://app.example.org:8443", "https://app.example.org.test", "null"] {
        let ask = |request: &str| cluster.ask(0, &format!("{request}\r\nOrigin: {origin}"), b"");
        for answer in [ask("PUT /v1/kv/a"), ask("GET /v1/feed/sse"), preflight(&cluster, origin, "PUT", "/v1/kv/a")] {
            assert_eq!((answer.status, answer.header("access-control-allow-origin")), (403, ""), "{origin}");
            assert!(answer.json()["detail"].to_string().contains("[gateway] origins"), "{}", answer.json());
        }
        // A proxy may add permissions to these, so they succeed.
        for (answer, status) in [(ask("GET /v1/kv/a"), 404), (preflight(&cluster, origin, "GET", "/v1/kv/a"), 204)] {
            assert_eq!((answer.status, answer.header("access-control-allow-origin")), (status, ""), "{origin}");
            assert!(answer.header("jumpgate-cors").contains("[gateway] origins"), "{origin}");
        }
    }
}

#[test]
fn a_named_page_is_not_redirected() {
    let cluster = start(FollowerMode::Redirect);
    for node in 0..NODES {
        assert_eq!(cluster.ask(node, &format!("PUT /v1/kv/{node}\r\nOrigin: {PAGE}"), b"").status, 201);
    }
    assert!((0..NODES).any(|node| cluster.ask(node, "PUT /v1/kv/a", b"").status == 307), "programs still are");
}
