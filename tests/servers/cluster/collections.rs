//! Collections through HTTP, the feed, the Rust client and the command line, and their export and import.

use jumpgate_testing::http::Answer;
use jumpgate_testing::resp::Resp;
use jumpgate_types::api::Scope;
use jumpgate_types::api::json::{from_base64, to_base64};
use jumpgate_types::base::Level;
use serde_json::{Value, json};

use super::Cluster;

/// The port for the main key space, and that for database 0.
pub(super) const MAIN: usize = 0;
pub(super) const DATABASE: usize = 1;

impl Cluster {
    /// The reply to a command whose words are separated by spaces. It must not be an error.
    pub(super) fn redis(&self, port: usize, command: &str) -> String {
        let reply = self.retry(|| Some(self.try_redis(port, command)).filter(|it| !it.starts_with("!UNAVAILABLE")));
        assert!(!reply.starts_with('!'), "{command:.80}: {reply}");
        reply
    }

    fn try_redis(&self, port: usize, command: &str) -> String {
        let address = ([127, 0, 0, 1], self.redis_ports[port]).into();
        self.runtime.block_on(async { Resp::connect(address).await.ask(command).await })
    }

    fn page(&self, path: &str, cursor: &Value) -> Answer {
        self.ask(1, &format!("GET /v1/{path}&cursor={}", cursor.as_str().unwrap_or_default()), b"")
    }

    /// The values on all pages. `between` runs after each but the last, with its number.
    fn paged(&self, path: &str, mut between: impl FnMut(usize)) -> Vec<String> {
        let (mut all, mut cursor) = (Vec::new(), Value::Null);
        for nth in 0.. {
            let page = self.page(path, &cursor).json();
            all.extend(page["members"].as_array().unwrap_or_else(|| panic!("{page}")).iter().map(text_of));
            cursor = page["cursor"].clone();
            if cursor.is_null() {
                break;
            }
            between(nth);
        }
        all
    }

    fn restore(&self, part: &Value) -> Value {
        self.ask(2, "POST /v1/restore", json!({"parts": [part]}).to_string().as_bytes()).json()["results"][0].clone()
    }
}

fn text_of(member: &Value) -> String {
    String::from_utf8(from_base64(member["value"].as_str().expect("a value")).expect("base64")).expect("text")
}

/// The words for these numbers, separated by spaces.
fn words(numbers: std::ops::Range<usize>, word: impl Fn(usize) -> String) -> String {
    numbers.map(word).collect::<Vec<_>>().join(" ")
}

fn numbers(range: std::ops::Range<usize>) -> String {
    words(range, |number| number.to_string())
}

#[test]
fn no_answer_has_a_head() {
    let cluster = Cluster::new();
    cluster.redis(MAIN, "HSET a/b name ann");
    cluster.redis(MAIN, &format!("RPUSH files/q {}", numbers(0..200)));
    for method in ["GET", "HEAD"] {
        let refused = cluster.ask(1, &format!("{method} /v1/kv/a/b"), b"");
        assert_eq!((refused.status, refused.header("jumpgate-type")), (409, "hash"));
        assert_eq!(refused.header("link"), "</v1/members/a%2Fb>; rel=\"alternate\"");
    }
    let page = cluster.ask(2, "GET /v1/members/a%2Fb", b"").json();
    let (version, members) = (&page["version"], json!([{"field": "name", "value": "YW5u"}]));
    assert_eq!(page, json!({"type": "hash", "length": 1, "version": version, "members": members, "cursor": null}));
    let small =
        json!({"key": "a/b", "version": version, "size": 15, "content_type": null, "type": "hash", "length": 1});
    for values in [false, true] {
        let mut listing = cluster.ask(0, &format!("GET /v1/kv?values={values}"), b"").json();
        let listed = listing["items"][0].as_object_mut().expect("an item").remove("members");
        assert_eq!((&listing["items"][0], listed.as_ref()), (&small, values.then_some(&members)));
        let large = &listing["items"][1];
        assert_eq!((&large["length"], large.get("value"), large.get("members")), (&json!(200), None, None));
        assert!(large["size"].as_u64() > Some(2000), "{large}");
    }
    let result = &cluster.ask(0, "POST /v1/batch", br#"{"ops":[{"op":"get","key":"a/b"}]}"#).json()["results"][0];
    assert_eq!((&result["type"], result.get("value")), (&json!("urn:jumpgate:problem:wrong-type"), None));
    assert_eq!(cluster.ask(0, "GET /v1/files/q", b"").json()["type"], "urn:jumpgate:problem:not-a-file");
    for change in [r#"{"add":1}"#, r#"{"append_text":"x"}"#] {
        assert_eq!(cluster.ask(0, "PATCH /v1/kv/a/b", change.as_bytes()).status, 409);
    }
    let touched = cluster.ask(0, "PATCH /v1/kv/files/q\r\nPrefer: return=representation", br#"{"ttl":"1h"}"#);
    assert_eq!((touched.status, touched.header("jumpgate-type")), (204, "list"));
    let page = cluster.ask(0, "GET /v1/members/files/q?limit=1", b"").json();
    assert!(page["expires_in_ms"].as_u64() > Some(3_000_000) && page["version"] == touched.version(), "{page}");
    for (request, kind) in [("PUT /v1/kv/a/b", "hash"), ("DELETE /v1/kv/files/q", "list")] {
        let answer = cluster.ask(0, &format!("{request}\r\nPrefer: old-value"), b"");
        assert_eq!((answer.status, answer.header("jumpgate-type")), (204, kind));
    }
    assert_eq!(cluster.ask(0, "GET /v1/members/a/b", b"").header("link"), "</v1/kv/a%2Fb>; rel=\"alternate\"");
    assert_eq!(cluster.ask(0, "GET /v1/members/files/q", b"").status, 404);
    assert_eq!(cluster.ask(0, "GET /v1/members/a?cursor=YQ", b"").status, 400);
    assert!(cluster.try_redis(MAIN, "jumpgate.page a b").contains("unknown command"));
    assert!(cluster.try_redis(MAIN, "EVAL return(redis.call('jumpgate.page','a','b')) 1 a").contains("nknown"));
}

#[test]
fn a_member_that_stays_is_on_exactly_one_page() {
    let cluster = Cluster::new();
    let redis = |command: String| drop(cluster.redis(DATABASE, &command));
    redis(format!("RPUSH q {}", numbers(0..300)));
    let queue = cluster.paged("db/0/members/q?limit=40", |nth| match nth {
        // The consumer overtakes the reader.
        0 => redis("LPOP q 50".to_owned()),
        1 => redis(format!("RPUSH q {}", numbers(300..310))),
        _ => redis("LPUSH q early".to_owned()),
    });
    assert_eq!(queue.join(" "), format!("{} {}", numbers(0..40), numbers(50..310)));

    redis(format!("SADD s {}", numbers(0..400)));
    let set = cluster.paged("db/0/members/s?limit=40", |nth| {
        redis(format!("SREM s {}", numbers(300 + 5 * nth..305 + 5 * nth)));
        redis(format!("SADD s {}", numbers(500 + 5 * nth..505 + 5 * nth)));
    });
    let mut stayed: Vec<usize> = set.iter().filter_map(|it| it.parse().ok()).filter(|it| *it < 300).collect();
    stayed.sort_unstable();
    assert_eq!(stayed, Vec::from_iter(0..300));

    // Members with the same score, which begin alike for longer than a cursor remembers.
    let long = |number: usize| format!("{}{number:03}", "x".repeat(300));
    redis(format!("ZADD z {}", words(0..200, |number| format!("{} {}", number / 70, long(number)))));
    assert_eq!(cluster.paged("db/0/members/z?limit=30", |_| {}), Vec::from_iter((0..200).map(long)));
    let turn = |nth: usize| redis(format!("ZADD z {}", words(0..200, |it| format!("{} {}", it * nth % 7, long(it)))));
    let mut any = cluster.paged("db/0/members/z?limit=30&order=any", turn);
    any.sort_unstable();
    assert_eq!(any, Vec::from_iter((0..200).map(long)));

    redis(format!("RPUSH wide {}", words(0..5, |_| "x".repeat(200 << 10))));
    let page = cluster.page("db/0/members/wide?limit=5", &Value::Null).json();
    assert_eq!(page["members"].as_array().map(Vec::len), Some(2), "a page is bounded in bytes");
}

#[test]
fn a_cursor_that_has_lost_its_place_is_refused() {
    let cluster = Cluster::new();
    let fill = format!("RPUSH q {}", numbers(0..200));
    let spread = vec!["LINSERT q BEFORE 100 x"; 70];
    for change in [vec!["DEL q", &fill], vec!["DEL q", "RPUSH q a"], spread] {
        cluster.redis(DATABASE, "DEL q");
        cluster.redis(DATABASE, &fill);
        let cursor = cluster.page("db/0/members/q?limit=100", &Value::Null).json()["cursor"].clone();
        change.iter().for_each(|command| drop(cluster.redis(DATABASE, command)));
        let answer = cluster.page("db/0/members/q?limit=100", &cursor).json();
        assert_eq!(answer["type"], "urn:jumpgate:problem:replaced", "{:.40}", change[1]);
    }
}

#[test]
fn the_feed_tells_of_collections_only_on_request() {
    let cluster = Cluster::new();
    let mut asking = cluster.watch(Scope::Text, b"", None);
    let mut released = cluster.runtime.block_on(cluster.library().watch("", true, None)).expect("the feed opens");
    let push = format!("RPUSH {{a}}q {}", numbers(0..200));
    for command in ["SET {a} v", &push, "LPOP {a}q", "RENAME {a}q {a}", "LPOP {a}", "SET {a} w", "SADD {a}s x"] {
        cluster.redis(MAIN, command);
    }
    cluster.redis(MAIN, "COPY {a}s {a} REPLACE");
    cluster.redis(MAIN, "SET {a}end v");
    let all = "live,put {a},change {a}q,change {a}q,change {a},delete {a}q,change {a},put {a},change {a}s,change {a}";
    assert_eq!(cluster.events(&mut asking, "put {a}end").0.join(","), format!("{all},put {{a}}end"));
    let strings = "live,put {a},delete {a}q,delete {a},delete {a}q,put {a},delete {a}s,delete {a},put {a}end";
    assert_eq!(cluster.events(&mut released, "put {a}end").0.join(","), strings);
    // A cursor of another cluster leads to a snapshot.
    let other = Cluster::new();
    let (_, foreign) = other.events(&mut other.watch(Scope::Text, b"", None), "live");
    let mut released = cluster.runtime.block_on(cluster.library().watch("", true, Some(&foreign))).expect("it opens");
    assert_eq!(cluster.events(&mut released, "live").0, ["gap", "snapshot {a}end", "live"]);
    let lines = cluster.succeed(&["watch", "--values", "--json", "--limit", "1", "--since", &foreign], "");
    let first: Value = serde_json::from_str(lines.lines().nth(1).expect("a key")).expect("JSON");
    assert_eq!(first, json!({"type": "snapshot", "key": "{a}", "version": first["version"], "collection": "set"}));
}

#[test]
fn the_command_line_shows_collections() {
    let cluster = Cluster::new();
    cluster.redis(DATABASE, "HSET h name ann\tlee age 7");
    cluster.redis(DATABASE, "ZADD z inf a 0.1 b");
    cluster.redis(DATABASE, &format!("RPUSH q {}", numbers(0..1100)));
    cluster.redis(DATABASE, "SET s v");
    let run = |line: &str| cluster.run(&Vec::from_iter(line.split(' ').chain(["--db", "0"])), "");
    for (line, code, text) in [
        ("list --values", 0, "h\t<hash of 2>\nq\t<list of 1100>\ns\tv\nz\t<zset of 2>\n"),
        ("members h", 0, "name\tann\\tlee\nage\t7\n"),
        ("members z", 0, "b\t0.1\na\tinf\n"),
        ("members z --json --limit 1", 0, "{\"value\":\"Yg==\",\"score\":\"0.1\"}\n"),
        ("members q", 0, &(numbers(0..1100).replace(' ', "\n") + "\n")),
        ("get q", 1, "jumpgate: q is a list of 1100, not a string; `jumpgate members` prints it\n"),
        ("members s", 1, "jumpgate: s is a string; `jumpgate get` prints it\n"),
    ] {
        assert_eq!(run(line), (code, text.to_owned()), "{line}");
    }
    assert_eq!(run("members missing").0, 3);
}

/// The lines of an export, with `true` for their times.
fn timeless(export: &str) -> Vec<Value> {
    let parse = |line: &str| {
        let mut line: Value = serde_json::from_str(line).expect("a line of JSON");
        ["ttl_ms", "expires_at_ms"]
            .into_iter()
            .for_each(|name| line.get_mut(name).into_iter().for_each(|it| *it = true.into()));
        line
    };
    export.lines().map(parse).collect()
}

#[test]
fn an_export_of_collections_is_imported_as_it_was() {
    let (from, to) = (Cluster::new(), Cluster::new());
    let long_key = "k".repeat(60 << 10);
    for port in [MAIN, DATABASE] {
        for start in (0..2100).step_by(300) {
            from.redis(port, &format!("RPUSH }}no{{tag {}", numbers(start..start + 300)));
            from.redis(port, &format!("HSET h {}", words(start / 2..start / 2 + 150, |it| format!("f\0{it} {it}"))));
        }
        from.redis(
            port,
            &format!("ZADD z -inf low 0.30000000000000004 exact {}", words(0..200, |it| format!("{it} m{it}"))),
        );
        from.redis(port, "SADD  a b");
        from.redis(port, "SET string v");
        from.redis(port, "HSET small a 1");
        ["h", "small"].into_iter().for_each(|key| drop(from.redis(port, &format!("EXPIRE {key} 5000"))));
        to.redis(port, "SET }no{tag replaced EX 5000");
    }
    from.redis(DATABASE, &format!("RPUSH {long_key} {}", words(0..2, |_| "x".repeat(600 << 10))));
    let export = from.succeed(&["export"], "");
    assert_eq!(export.lines().count(), 2 * 9 + 2);
    for lines in [&export, &from.succeed(&["export", "--text"], "")] {
        assert!(to.succeed(&["import", "--replace"], lines).starts_with("imported 13 keys in "));
        assert!(timeless(&to.succeed(&["export"], "")) == timeless(&export));
    }
    assert_eq!(to.redis(MAIN, "ZSCORE z exact"), "\"0.30000000000000004\"");
    assert_eq!([to.redis(MAIN, "TTL }no{tag"), to.redis(DATABASE, "DBSIZE")], [":-1", ":7"]);
    let left = to.redis(DATABASE, "TTL h");
    assert!(left[1..].parse().is_ok_and(|seconds| (4000..=5000).contains(&seconds)), "{left}");
    to.redis(DATABASE, "LPOP }no{tag");
    to.redis(DATABASE, "DEL h small");
    let report = to.succeed(&["import", "--create"], &export);
    assert!(report.starts_with("imported 2 keys in ") && report.contains("11 had values"), "{report}");
    assert_eq!(to.redis(DATABASE, "LLEN }no{tag"), ":2099");
}

#[test]
fn a_collection_is_imported_whole_or_not_at_all() {
    let cluster = Cluster::new();
    cluster.redis(DATABASE, "SET s old");
    let line = |offset: u64, member: &str, rest: &str| {
        format!(r#"{{"key":"s","db":0,"type":"set","offset":{offset},"members":[{{"text":"{member}"}}]{rest}}}"#) + "\n"
    };
    let (first, second, last) = (line(0, "a", r#","more":true"#), line(1, "b", r#","more":true"#), line(2, "c", ""));
    let void = r#"{"key":"s","db":0,"type":"set","members":[]}"#;
    for (lines, code, words) in [
        ([&*first, &second, ""], 1, "stdin:1: s is not stored: its last line is missing"),
        ([&first, &last, ""], 1, "stdin:2: s is not stored: this is not the line with its member 2"),
        ([&second, &last, ""], 1, "with its member 1"),
        ([&first, &second[..50], ""], 1, "cut off"),
        ([&first, &second, &line(2, "a", "")], 1, "member 3 is in the set twice"),
        ([&first.replace("\"set", "\"hash"), "", ""], 1, "doesn't fit a hash"),
        ([&first, &second, &line(2, "c", r#","ttl_ms":5,"expires_at_ms":5"#)], 0, "1 had expired"),
        ([&first, &second, void], 0, "imported 0 keys"),
    ] {
        for option in ["--concurrency=1", "--continue-on-error"] {
            let (exit, text) = cluster.run(&["import", "--replace", option], &lines.concat());
            assert!(exit == code && text.contains(words), "{lines:?} {option}: {exit}, {text}");
            assert_eq!([cluster.redis(DATABASE, "GET s"), cluster.redis(DATABASE, "DBSIZE")], ["\"old\"", ":1"]);
        }
    }
    let revived = line(2, "c", r#","ttl_ms":500000,"expires_at_ms":5"#);
    cluster.succeed(
        &["import", "--replace", "--relative-ttl"],
        &[&*first, void, "\n", &first, &second, &revived].concat(),
    );
    assert_eq!(cluster.redis(DATABASE, "SMEMBERS s"), r#"["a", "b", "c"]"#);
}

#[test]
fn a_part_may_come_twice_and_shows_only_with_the_last() {
    let cluster = Cluster::new();
    let part = |offset: u64, more: bool, upload: &Value| {
        let members = [json!({"text": offset.to_string()})];
        json!({"key_base64": to_base64(b"q"), "type": "list", "offset": offset, "more": more, "upload": upload, "members": members})
    };
    let upload = cluster.restore(&part(0, true, &Value::Null))["upload"].clone();
    for (offset, more, status) in [(1, true, 202), (1, true, 202), (3, true, 409), (2, false, 204), (2, false, 204)] {
        assert_eq!(cluster.restore(&part(offset, more, &upload))["status"], status, "{offset}");
        assert_eq!(cluster.ask(0, "GET /v1/kv", b"").json()["items"] == json!([]), more);
    }
    assert_eq!(cluster.restore(&part(1, false, &Value::Null))["status"], 400);
    assert_eq!(cluster.redis(MAIN, "LRANGE q 0 -1"), r#"["0", "1", "2"]"#);
}

#[test]
fn collections_need_level_3() {
    let cluster = Cluster::start_at(Level::SECOND, |_| {});
    for request in ["GET /v1/members/a", "POST /v1/restore"] {
        assert_eq!(cluster.ask(0, request, b"").json()["type"], "urn:jumpgate:problem:level-too-low");
    }
}

#[test]
fn a_stream_is_imported_with_its_groups_and_pending_entries() {
    let (from, to) = (Cluster::new(), Cluster::new());
    from.redis(DATABASE, "XGROUP CREATE empty g 7 MKSTREAM");
    for _ in 0..6 {
        from.redis(DATABASE, "EVAL for\ti=1,100\tdo\tredis.call('xadd','s','1-*','n',i,'\\0','')end 0");
    }
    for command in
        ["XGROUP CREATE s g 0", "XREADGROUP GROUP g a\0a COUNT 550 STREAMS s >", "XCLAIM s g b 0 1-7", "XDEL s 1-8"]
    {
        from.redis(DATABASE, command);
    }
    let export = from.succeed(&["export"], "");
    assert_eq!(export.lines().count(), 3);
    for lines in [&export, &from.succeed(&["export", "--text"], "")] {
        assert!(to.succeed(&["import", "--replace"], lines).starts_with("imported 2 keys in "));
        for command in ["XINFO STREAM s FULL COUNT 0", "XINFO STREAM empty FULL"] {
            assert!(to.redis(DATABASE, command) == from.redis(DATABASE, command), "{command}");
        }
    }
}

#[test]
fn a_stream_that_changed_during_its_export_is_restored() {
    let cluster = Cluster::new();
    let entry = |id| json!({"id": id, "fields": [{"field": "n", "text": "1"}]});
    let pending =
        |group| json!({"pending": {"group": group, "consumer": "new", "id": "2", "delivered_ms": 5, "deliveries": 1}});
    let restore = |members| cluster.restore(&json!({"key_base64": "cw==", "type": "stream", "members": members}));
    let (state, group) =
        (json!({"state": {"last_id": "1", "entries_added": 1}}), json!({"group": {"name": "g", "last_id": "2"}}));
    assert_eq!(restore(json!([state, entry("1"), entry("2"), group, pending("g"), pending("later")]))["status"], 204);
    for bad in [json!([entry("1"), entry("1")]), json!([entry("0-0")]), json!([{"text": "a"}])] {
        assert_eq!(restore(bad)["status"], 409);
    }
    assert!(cluster.try_redis(MAIN, "XADD s 2 n 1").contains("equal or smaller"));
    assert!(
        cluster.redis(MAIN, "XPENDING s g").contains("new") && !cluster.redis(MAIN, "XINFO GROUPS s").contains("later")
    );
}
