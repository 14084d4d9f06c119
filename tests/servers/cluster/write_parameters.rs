//! A write obeys its parameters and headers, or is refused.

use super::Cluster;

const DELETE_A: &[u8] = br#"{"ops":[{"op":"delete","key":"a"}]}"#;

#[test]
fn what_a_write_would_not_obey_is_refused_with_what_was_meant() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "PUT /v1/kv/a?_=1&_t", b"1").status, 201);
    assert_eq!(cluster.ask(0, "PUT /v1/files/a", b"1").status, 201);
    for (request, body, meant) in [
        ("PUT /v1/kv/a?ex=30", &b"2"[..], "ttl=30s"),
        ("PUT /v1/kv/a?TTL=30s", b"2", "ttl=30s"),
        ("PUT /v1/kv/a?sync=true", b"2", "sync=always"),
        ("PUT /v1/kv/a?db=1", b"2", "/v1/db/1/"),
        ("PATCH /v1/kv/a?timeuot=1s", br#"{"add":1}"#, "did you mean timeout?"),
        ("DELETE /v1/kv/a?dry_run=true", b"", "/v1/admin"),
        ("DELETE /v1/kv/a?ttl=30s", b"", "takes timeout, sync"),
        ("DELETE /v1/kv?prefix=a&sync=1", b"", "sync=always"),
        ("DELETE /v1/kv?prefix=a\r\nIdempotency-Key: k", b"", "Idempotency-Key"),
        ("POST /v1/batch?dry_run=true", DELETE_A, "/v1/admin"),
        ("POST /v1/batch\r\nIf-Match: \"1\"", DELETE_A, "if_match"),
        ("POST /v1/db/0/restore?db=1", b"{}", "/v1/db/1/"),
        ("POST /v1/functions?replace=false", b"", "takes create"),
        ("PUT /v1/files/a?append=true", b"2", "takes timeout, sync"),
        ("PUT /v1/files/a\r\nIdempotency-Key: k", b"2", "If-Match"),
        ("DELETE /v1/files/a?dry_run=true", b"", "/v1/admin"),
    ] {
        let answer = cluster.ask(1, request, body);
        assert_eq!(answer.status, 400, "{request}");
        assert!(answer.json()["detail"].as_str().is_some_and(|it| it.contains(meant)), "{request}: {}", answer.json());
    }
    for path in ["/v1/kv/a", "/v1/files/a"] {
        assert_eq!(cluster.ask(2, &format!("GET {path}?reads=ignore"), b"").body, b"1");
    }
}

#[test]
fn a_batch_with_an_idempotency_key_happens_once() {
    let cluster = Cluster::new();
    let batch = br#"{"ops":[{"op":"put","key":"a","value":"MQ=="},{"op":"get","key":"c"},{"op":"delete","key":"b"}]}"#;
    let put = |key: &str| assert!(cluster.ask(0, &format!("PUT /v1/kv/{key}"), b"newer").status < 300);
    for node in 0..2 {
        ["a", "b"].into_iter().for_each(put);
        let results = cluster.ask(node, "POST /v1/batch\r\nIdempotency-Key: order-7", batch).json()["results"].take();
        assert_eq!(
            [0, 1, 2].map(|nth| results[nth]["status"].as_u64()),
            [Some(204), Some(404), Some(204)],
            "{results}"
        );
    }
    for key in ["a", "b"] {
        assert_eq!(cluster.ask(2, &format!("GET /v1/kv/{key}"), b"").body, b"newer");
    }
}
