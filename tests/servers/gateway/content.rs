//! Headers that are stored with values and files.

use jumpgate_testing::raw_http::{Answer, Served};
use jumpgate_types::base::Level;

use super::feed::read_until;

const GIVEN: [(&str, &str); 4] = [
    ("content-encoding", "gzip"),
    ("content-language", "de, en"),
    ("content-disposition", "attachment; filename=\"Gr\u{fc}\u{df}e.json\""),
    ("cache-control", "max-age=60"),
];

async fn at_level(level: Level) -> Served {
    let served = Served::new().await;
    served.core.state().level = level;
    served
}

/// The lines of a request with these headers.
fn with_headers(request: &str) -> String {
    GIVEN.iter().fold(request.to_owned(), |head, (name, value)| format!("{head}\r\n{name}: {value}"))
}

fn returned(answer: &Answer) -> [&str; 4] {
    GIVEN.map(|(name, _)| answer.header(name))
}

#[tokio::test]
async fn values_and_files_come_back_with_their_headers_from_level_2_on() {
    for (level, expected) in [(Level::FIRST, ["", "", "", "no-cache"]), (Level::SECOND, GIVEN.map(|(_, value)| value))]
    {
        let served = at_level(level).await;
        let mut client = served.connect().await;
        for path in ["/v1/kv/a", "/v1/files/a"] {
            let put = with_headers(&format!("PUT {path}\r\nContent-Type: application/json"));
            assert_eq!(client.ask(&put, b"packed").await.status, 201);
            for request in [format!("GET {path}"), format!("HEAD {path}"), format!("GET {path}\r\nRange: bytes=1-2")] {
                // Stored bytes are sent unchanged, even if the client accepts gzip.
                let answer = client.ask(&format!("{request}\r\nAccept-Encoding: gzip"), b"").await;
                assert_eq!(returned(&answer), expected, "{request} at level {level}");
                assert_eq!(answer.header("content-type"), "application/json", "{request}");
            }
            assert_eq!(client.ask(&format!("GET {path}"), b"").await.body, b"packed");
            let known = client.ask(&format!("GET {path}\r\nIf-None-Match: *"), b"").await;
            assert_eq!((known.status, returned(&known)), (304, ["", "", "", expected[3]]), "{path}");
            assert_eq!(client.ask(&format!("PUT {path}"), b"plain").await.status, 204);
            assert_eq!(returned(&client.ask(&format!("GET {path}"), b"").await), ["", "", "", "no-cache"]);
        }
    }
}

#[tokio::test]
async fn a_value_without_a_type_has_its_headers_and_the_type_of_its_name() {
    let served = at_level(Level::SECOND).await;
    for (path, expected) in [("/v1/kv/a.html", "application/octet-stream"), ("/v1/files/a.html", "text/html")] {
        assert_eq!(served.ask(&with_headers(&format!("PUT {path}")), b"x").await.status, 201);
        let answer = served.get(path).await;
        assert_eq!((answer.header("content-type"), answer.header("content-encoding")), (expected, "gzip"), "{path}");
    }
    assert_eq!(served.get("/v1/kv?prefix=a").await.json()["items"][0]["content_type"], serde_json::Value::Null);
}

#[tokio::test]
async fn json_has_headers_beside_the_type() {
    let served = at_level(Level::SECOND).await;
    let mut viewer = served.connect().await;
    viewer.send(b"GET /v1/feed/sse HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    read_until(&mut viewer, "live").await;
    let headers = r#""headers":{"content-encoding":"gzip"}"#;
    let ops = format!(
        r#"{{"ops":[{{"op":"put","key":"a","value":"","headers":{{"Content-Encoding":"gzip"}}}},{{"op":"get","key":"a"}},
            {{"op":"put","key":"b","value":"","headers":{{"set-cookie":"x"}}}},{{"op":"get","key":"a",{headers}}}]}}"#
    );
    let results = served.ask("POST /v1/batch", ops.as_bytes()).await.json();
    let statuses: Vec<_> = (0..4).map(|nth| results["results"][nth]["status"].as_u64()).collect();
    assert_eq!(statuses, [201, 200, 400, 400].map(Some), "{results}");
    assert!(results["results"][1].to_string().contains(headers), "{results}");
    assert!(served.get("/v1/kv").await.json().to_string().contains(headers));
    read_until(&mut viewer, headers).await;
    assert_eq!(served.ask("PUT /v1/files/f\r\nContent-Encoding: gzip", b"x").await.status, 201);
    assert!(served.get("/v1/files/").await.json().to_string().contains(headers));
}

#[tokio::test]
async fn names_of_files_may_be_latin_1() {
    let served = at_level(Level::SECOND).await;
    let mut client = served.connect().await;
    let head =
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: localhost\r\nContent-Disposition: inline; filename=\"Gr\xfc\xdfe\"\r\n\r\n";
    client.send(head).await;
    assert_eq!(client.answer(false).await.expect("an answer").status, 201);
    assert_eq!(served.get("/v1/kv/a").await.header("content-disposition"), "inline; filename=\"Gr\u{fc}\u{df}e\"");
}

#[tokio::test]
async fn caches_keep_no_answer_without_a_quorum() {
    let served = at_level(Level::SECOND).await;
    for path in ["/v1/kv/a", "/v1/files/a"] {
        assert_eq!(served.ask(&format!("PUT {path}\r\nCache-Control: max-age=60"), b"x").await.status, 201);
        for (degraded, expected) in [(false, "max-age=60"), (true, "no-cache")] {
            served.core.state().degraded = degraded;
            for request in [path.to_owned(), format!("{path}\r\nIf-None-Match: *")] {
                assert_eq!(served.get(&request).await.header("cache-control"), expected, "{request}");
            }
        }
        served.core.state().degraded = false;
    }
}

#[tokio::test]
async fn headers_that_cannot_be_stored_are_refused_before_anything_is() {
    let served = at_level(Level::SECOND).await;
    let long = "x".repeat(1024);
    for path in ["/v1/kv/a", "/v1/files/a"] {
        let answer = served.ask(&format!("PUT {path}\r\nContent-Disposition: {long}"), b"x").await;
        let detail = answer.json()["detail"].as_str().expect("text").to_owned();
        assert!(answer.status == 400 && detail.contains("at most 1024"), "{answer:?}");
        assert_eq!(served.get(path).await.status, 404);
    }
}
