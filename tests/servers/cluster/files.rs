//! Files among values: a write of a value destroys none, imports replace them, and `top` shows their sizes.

use jumpgate_testing::scratch::Scratch;
use serde_json::{Value, json};

use super::Cluster;

const CONFLICT: &str = "urn:jumpgate:problem:conflict";

fn batch(cluster: &Cluster, body: &Value) -> Value {
    cluster.ask(0, "POST /v1/batch", body.to_string().as_bytes()).json()
}

#[test]
fn a_value_does_not_replace_a_file_or_folder_unless_its_version_is_named() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "PUT /v1/files/report.txt", b"report").status, 201);
    assert_eq!(cluster.ask(0, "PUT /v1/files/docs/", b"").status, 201);
    for key in ["files/report.txt", "files/docs/"] {
        let entry = cluster.ask(0, &format!("GET /v1/kv/{key}"), b"");
        let own_type = format!("\r\nContent-Type: {}", entry.header("content-type"));
        for more in ["", "\r\nIf-Match: *", "\r\nPrefer: old-value", "\r\nIdempotency-Key: k", &own_type] {
            let answer = cluster.ask(1, &format!("PUT /v1/kv/{key}{more}"), b"x");
            assert_eq!((answer.status, answer.version()), (409, entry.version()), "{key}{more}");
            assert_eq!((&answer.json()["type"], &answer.json()["outcome"]), (&json!(CONFLICT), &json!("definite")));
        }
        assert_eq!(cluster.ask(2, &format!("PATCH /v1/kv/{key}"), br#"{"append_text":"x"}"#).status, 409);
        let put = json!({"op": "put", "key": key, "value": "eA=="});
        let other = json!({"op": "put", "key": format!("{key}.other"), "value": "eA=="});
        let results = &batch(&cluster, &json!({"ops": [other, put]}))["results"];
        assert_eq!((&results[0]["status"], &results[1]["type"]), (&json!(201), &json!(CONFLICT)), "{results}");
        assert_eq!(batch(&cluster, &json!({"ops": [put], "atomic": true}))["type"], CONFLICT);
        assert_eq!(cluster.ask(0, &format!("GET /v1/kv/{key}"), b"").version(), entry.version());
        assert_eq!(cluster.ask(0, &format!("PUT /v1/kv/{key}{own_type}"), &entry.body).status, 204, "as imports do");
    }
    assert_eq!(cluster.ask(1, "GET /v1/files/report.txt", b"").body, b"report");
    let version = cluster.ask(0, "GET /v1/kv/files/report.txt", b"").version();
    assert_eq!(cluster.ask(0, &format!("PUT /v1/kv/files/report.txt\r\nIf-Match: {version}"), b"x").status, 204);
    assert_eq!(cluster.ask(0, "PUT /v1/kv/files/report.txt", b"y").status, 204, "it is a value now");
    let ops = json!([{"op": "delete", "key": "files/docs/"}, {"op": "put", "key": "files/docs/", "value": ""}]);
    assert_eq!(batch(&cluster, &json!({"ops": ops}))["results"][1]["status"], 201);
}

#[test]
fn exports_and_backups_are_restored_over_files() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    assert_eq!(cluster.ask(0, "PUT /v1/files/a", b"old").status, 201);
    assert_eq!(cluster.ask(0, "PUT /v1/kv/files/b", b"value").status, 201);
    let export = cluster.succeed(&["export"], "");
    let backup = cluster.back_up(scratch.folder(), &[]);
    let alone = r#"{"key":"files/b","text":"value"}"#;
    for (source, stdin, file) in [("-", export.as_str(), "old"), (backup.as_str(), "", "old"), ("-", alone, "new")] {
        assert_eq!(cluster.ask(0, "DELETE /v1/kv/files/b", b"").status, 204);
        assert_eq!(cluster.ask(0, "PUT /v1/files/a", b"new").status, 204);
        assert_eq!(cluster.ask(0, "PUT /v1/files/b", b"new").status, 201);
        cluster.succeed(&["import", source, "--create"], stdin);
        assert_eq!(cluster.ask(1, "GET /v1/files/b", b"").body, b"new");
        assert_eq!(cluster.run(&["import", source], stdin).0, 1);
        assert_eq!(["a", "b"].map(|name| cluster.ask(1, &format!("GET /v1/files/{name}"), b"").body), [b"new"; 2]);
        cluster.succeed(&["import", source, "--replace"], stdin);
        assert_eq!(cluster.ask(1, "GET /v1/files/a", b"").body, file.as_bytes());
        assert_eq!(cluster.ask(1, "GET /v1/kv/files/b", b"").body, b"value");
    }
    // The bad line makes it fail, so its messages are returned.
    let (_, said) = cluster.run(&["import", "--replace"], "{\"key\":\"files/a\",\"text\":\"x\"}\nbad\n");
    assert!(said.contains("files/a was a file or a folder, and is a value now"), "{said}");
}

#[test]
fn top_shows_the_size_of_a_file() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "PUT /v1/files/large", &vec![7; 3 << 20]).status, 201);
    assert_eq!(cluster.ask(0, "PUT /v1/kv/files/value", &[7; 1000]).status, 201);
    let top = cluster.succeed(&["top", "--main", "--for", "1ms"], "");
    let row_of = |key: &str| Vec::from_iter(top.lines().find(|row| row.ends_with(key)).expect(key).split_whitespace());
    assert_eq!(row_of("files/large"), ["3.00", "MiB", "99", "%", "file", "files/large"], "{top}");
    assert_eq!(row_of("files/value")[4], "string", "{top}");
    assert_eq!(row_of("files/*")[..2], ["3.00", "MiB"], "{top}");
}
