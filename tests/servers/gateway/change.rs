//! Changes of a value in one step, the values that writes return, and deletes by prefix.

use jumpgate_gateway::GatewayOptions;
use jumpgate_gateway::service::{Answer as Answered, Core as _};
use jumpgate_testing::raw_http::{Answer, Served};
use jumpgate_types::api::{Decimal, Done, Error, Operation, Request, Response};
use jumpgate_types::base::{Blob, Version};
use serde_json::json;

const REPRESENTATION: &str = "Prefer: return=representation";
const OLD_VALUE: &str = "Prefer: old-value";

async fn patch(served: &Served, target: &str, body: &str) -> Answer {
    served.ask(&format!("PATCH /v1/kv/{target}"), body.as_bytes()).await
}

#[tokio::test]
async fn a_counter_answers_its_new_number() {
    let served = Served::new().await;
    for (body, number, etag) in [
        (r#"{"add":5}"#, "5", "\"1\""),
        (r#"{"add":-0.5}"#, "4.5", "\"2\""),
        (r#"{"add":9007199254740993.1}"#, "9007199254740997.6", "\"3\""),
    ] {
        let answer = patch(&served, "visits", body).await;
        assert_eq!((answer.status, &*answer.body), (200, number.as_bytes()), "{body}");
        assert_eq!((answer.header("etag"), answer.header("content-type")), (etag, "application/json"));
        assert_eq!(answer.header("jumpgate-copies"), "2");
        assert_eq!(served.get("/v1/kv/visits").await.body, number.as_bytes(), "{body}");
    }
    served.ask("PUT /v1/kv/text", b"five").await;
    let answer = patch(&served, "text", r#"{"add":1}"#).await;
    assert_eq!((answer.status, answer.problem()), (409, "conflict".into()));
}

#[tokio::test]
async fn a_value_is_touched_and_grows() {
    let served = Served::new().await;
    served.ask("PUT /v1/kv/s?ttl=1s\r\nContent-Type: text/plain", b"one").await;
    let answer = patch(&served, "s", r#"{"ttl":"30m"}"#).await;
    assert_eq!((answer.status, answer.header("etag"), answer.body.len()), (204, "\"2\"", 0));
    assert_eq!(served.get("/v1/kv/s").await.header("jumpgate-expires-in"), "1800000");
    let answer = patch(&served, &format!("s\r\n{REPRESENTATION}"), r#"{"ttl":null}"#).await;
    assert_eq!((answer.status, &*answer.body, answer.header("etag")), (200, &b"one"[..], "\"3\""));
    assert_eq!((answer.header("content-type"), answer.header("jumpgate-expires-in")), ("text/plain", ""));
    assert_eq!(answer.header("preference-applied"), "return=representation");
    assert_eq!(patch(&served, "s", r#"{"append":"IHR3bw=="}"#).await.status, 204);
    assert_eq!(patch(&served, "s", r#"{"append_text":" three"}"#).await.status, 204);
    assert_eq!(served.get("/v1/kv/s").await.body, b"one two three");
    let answer = patch(&served, &format!("new\r\n{REPRESENTATION}"), r#"{"append_text":"x"}"#).await;
    assert_eq!((answer.status, &*answer.body), (201, &b"x"[..]));
    let answer = patch(&served, "none", r#"{"ttl":"1s"}"#).await;
    assert_eq!(
        (answer.status, answer.problem(), &answer.json()["outcome"]),
        (404, "not-found".into(), &"definite".into())
    );
}

#[tokio::test]
async fn conditions_and_idempotency_keys_go_with_a_change() {
    let served = Served::new().await;
    served.ask("PUT /v1/kv/lock", b"mine").await;
    assert_eq!(patch(&served, "lock\r\nIf-Match: \"7\"", r#"{"ttl":"30s"}"#).await.status, 412);
    assert_eq!(patch(&served, "lock\r\nIf-Match: \"1\"\r\nIdempotency-Key: k", r#"{"ttl":"30s"}"#).await.status, 204);
    assert!(served.core.state().requests.last().expect("a request").once.is_some());
    assert_eq!(patch(&served, "lock\r\nIdempotency-Key: a b", r#"{"ttl":"30s"}"#).await.status, 400);
}

#[tokio::test]
async fn a_change_that_makes_no_sense_is_refused_before_the_core_sees_it() {
    let served = Served::start(GatewayOptions { value_bytes_max: 100, ..GatewayOptions::default() }).await;
    for (target, body) in [
        ("a", ""),
        ("a", "{}"),
        ("a", r#"{"add":1,"ttl":"1s"}"#),
        ("a", r#"{"increment":1}"#),
        ("a", r#"{"ttl":"300000000y"}"#),
        ("a?ttl=30s", r#"{"add":1}"#),
        ("a\r\nContent-Range: bytes 0-1/2", r#"{"add":1}"#),
    ] {
        let answer = patch(&served, target, body).await;
        assert_eq!((answer.status, answer.problem()), (400, "bad-request".into()), "{target} {body}");
        assert_eq!(answer.json()["outcome"], "definite");
    }
    let accepted = "application/json";
    for other in ["application/json-patch+json", "text/plain", "application/merge-patch+json; x=y"] {
        let answer = patch(&served, &format!("a\r\nContent-Type: {other}"), r#"{"add":1}"#).await;
        assert_eq!((answer.status, answer.problem()), (415, "unsupported-media-type".into()), "{other}");
        assert_eq!(answer.header("accept-patch"), accepted);
    }
    assert_eq!(served.ask("OPTIONS /v1/kv/a", b"").await.header("accept-patch"), accepted);
    assert!(served.core.state().requests.is_empty(), "a bad request was handed in");
    for good in ["application/json; charset=utf-8", "application/x-www-form-urlencoded"] {
        assert_eq!(patch(&served, &format!("a\r\nContent-Type: {good}"), r#"{"add":1}"#).await.status, 200, "{good}");
    }
}

#[tokio::test]
async fn put_and_delete_return_the_old_value_on_request() {
    let served = Served::new().await;
    let put = format!("PUT /v1/kv/a\r\n{OLD_VALUE}\r\nContent-Type: text/plain");
    let answer = served.ask(&put, b"one").await;
    assert_eq!((answer.status, answer.body.len(), answer.header("preference-applied")), (201, 0, ""));
    let answer = served.ask(&put, b"two").await;
    assert_eq!((answer.status, &*answer.body, answer.header("etag")), (200, &b"one"[..], "\"2\""));
    assert_eq!((answer.header("jumpgate-old-etag"), answer.header("content-type")), ("\"1\"", "text/plain"));
    assert_eq!(answer.header("preference-applied"), "old-value");
    let answer = served.ask(&format!("DELETE /v1/kv/a\r\n{OLD_VALUE}"), b"").await;
    assert_eq!((answer.status, &*answer.body, answer.header("etag")), (200, &b"two"[..], ""));
    assert_eq!((answer.header("jumpgate-old-etag"), answer.header("jumpgate-copies")), ("\"2\"", "2"));
    assert_eq!(served.ask(&format!("DELETE /v1/kv/a\r\n{OLD_VALUE}"), b"").await.status, 404);
    let answer = served.ask(&format!("POST /v1/kv/a\r\n{OLD_VALUE}"), b"x").await;
    assert_eq!((answer.status, answer.body.len()), (201, 0));
    let answer = served.ask("PUT /v1/kv/a\r\nPrefer: return=representation", b"y").await;
    assert_eq!((answer.status, answer.body.len()), (204, 0));
    let changes = served
        .core
        .state()
        .requests
        .iter()
        .filter(|request| matches!(request.operation, Operation::Change { .. }))
        .count();
    assert_eq!(changes, 4, "other writes need no new level");
}

#[tokio::test]
async fn a_repeated_change_is_answered_as_the_first_time() {
    let served = Served::new().await;
    served.ask("PUT /v1/kv/a", b"one").await;
    let replayed = |version, done| Response::Replayed { version: Version(version), done, copies: 2 };
    let number = Decimal::parse(b"-0.5").expect("a number");
    served.core.state().answers = vec![replayed(9, Done::Added(number))];
    let answer = patch(&served, "a\r\nIdempotency-Key: k", r#"{"add":1}"#).await;
    assert_eq!((answer.status, &*answer.body, answer.header("etag")), (200, &b"-0.5"[..], "\"9\""));
    assert_eq!(answer.header("idempotency-replayed"), "true");
    for (version, expected) in [(1, (200, &b"one"[..], "return=representation")), (7, (204, &b""[..], ""))] {
        served.core.state().answers = vec![replayed(version, Done::Replaced)];
        let answer = patch(&served, &format!("a\r\nIdempotency-Key: k\r\n{REPRESENTATION}"), r#"{"ttl":"1s"}"#).await;
        assert_eq!((answer.status, &*answer.body, answer.header("preference-applied")), expected, "{version}");
        assert_eq!(
            (answer.header("etag"), answer.header("idempotency-replayed")),
            (&*format!("\"{version}\""), "true")
        );
    }
    served.core.state().answers = vec![replayed(9, Done::Deleted)];
    let answer = served.ask(&format!("DELETE /v1/kv/a\r\nIdempotency-Key: k\r\n{OLD_VALUE}"), b"").await;
    assert_eq!((answer.status, answer.header("idempotency-replayed"), answer.header("etag")), (204, "true", ""));
}

async fn delete(served: &Served, query: &str) -> Answer {
    served.ask(&format!("DELETE /v1/kv?{query}"), b"").await
}

#[tokio::test]
async fn keys_with_a_prefix_are_deleted_page_by_page() {
    let served = Served::new().await;
    for key in ["s/1", "s/2", "s/3", "s/4", "t/1", "s"] {
        served.ask(&format!("PUT /v1/kv/{key}"), b"x").await;
    }
    let answer = delete(&served, "prefix=s/&limit=3").await;
    assert_eq!((answer.status, answer.json()), (200, json!({"deleted": 3, "changed": 0, "cursor": "cy8z"})));
    let answer = delete(&served, "prefix=s/&limit=3&cursor=cy8z").await;
    assert_eq!(answer.json(), json!({"deleted": 1, "changed": 0, "cursor": null}));
    assert_eq!(delete(&served, "prefix=s/").await.json(), json!({"deleted": 0, "changed": 0, "cursor": null}));
    let left = served.get("/v1/kv").await.json();
    assert_eq!((&left["items"][0]["key"], &left["items"][1]["key"]), (&"s".into(), &"t/1".into()));
    assert_eq!(left["items"].as_array().map(Vec::len), Some(2));
    served.core.state().requests.clear();
    for bad in [
        "",
        "prefix=",
        "prefx=s/",
        "prefix=s&value=1",
        "prefix=s&limit=0",
        "prefix=s&cursor=!",
        "prefix=s\r\nIf-Match: *",
    ] {
        let answer = served.ask(&format!("DELETE /v1/kv?{bad}"), b"").await;
        assert_eq!((answer.status, answer.problem()), (400, "bad-request".into()), "{bad}");
    }
    assert_eq!(served.ask("DELETE /v1/kv", b"").await.status, 400);
    assert!(served.core.state().requests.is_empty(), "a bad request was handed in");
}

#[tokio::test]
async fn only_the_listed_versions_are_deleted() {
    let served = Served::new().await;
    for key in ["s/1", "s/2", "s/3"] {
        served.ask(&format!("PUT /v1/kv/{key}"), b"x").await;
    }
    let (prefix, after, limit, values) = (Blob::from(&b"s/"[..]), None, 10, false);
    let list = Request::new(Operation::List { prefix, after, limit, values }, 1000);
    let Answered::Now(Ok(page)) = served.core.submit(list) else { panic!("the mock answers at once") };
    served.ask("PUT /v1/kv/s/2", b"newer").await;
    served.ask("DELETE /v1/kv/s/3", b"").await;
    served.core.state().answers = vec![page];
    assert_eq!(delete(&served, "prefix=s/").await.json(), json!({"deleted": 1, "changed": 1, "cursor": null}));
    assert_eq!(served.get("/v1/kv/s/2").await.body, b"newer");
}

#[tokio::test]
async fn a_delete_by_prefix_goes_on_where_it_failed() {
    let unknown = || Error::OutcomeUnknown("its node went down".to_owned());
    let no_quorum = || Error::NoQuorum("alone".to_owned());
    for (failing, failures, expected) in [
        ("s/2", vec![unknown()], json!({"deleted": 2, "changed": 0, "cursor": "cy8x"})),
        ("s/1", vec![unknown(), no_quorum()], json!({"deleted": 1, "changed": 0, "cursor": "AA=="})),
    ] {
        let served = Served::new().await;
        for key in ["s/1", "s/2", "s/3"] {
            served.ask(&format!("PUT /v1/kv/{key}"), b"x").await;
        }
        served.core.state().lost_answer = Some((failing.to_owned(), failures));
        let answer = delete(&served, "prefix=s/").await.json();
        assert_eq!(answer, expected, "{failing}");
        let rest = delete(&served, &format!("prefix=s/&cursor={}", answer["cursor"].as_str().expect("text"))).await;
        assert!(rest.json()["cursor"].is_null(), "{failing}");
        assert_eq!(served.get("/v1/kv").await.json()["items"], json!([]), "{failing}");
    }
    let served = Served::new().await;
    served.ask("PUT /v1/kv/s/1", b"x").await;
    served.ask("PUT /v1/kv/s/2", b"x").await;
    served.core.state().lost_answer = Some(("s/1".to_owned(), vec![unknown(), no_quorum()]));
    let answer = delete(&served, "prefix=s/").await;
    assert_eq!((answer.status, &answer.json()["outcome"]), (504, &"unknown".into()), "nothing is known to be deleted");
}
