//! Exports of real nodes: jobs that move or are held, slow readers, and the counters of streams.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate::config::Replicas;
use jumpgate_gateway::access::{self, Role};
use jumpgate_testing::resp::Resp;
use jumpgate_testing::scratch::Scratch;
use jumpgate_types::base::Level;
use serde_json::Value;
use tokio::net::TcpSocket;

use super::Cluster;
use super::collections::{DATABASE, MAIN};
use super::restore::{proxy, run_at};

/// More than the socket of a worker takes.
const JOB_BYTES: usize = 32 << 10;

impl Cluster {
    /// Pushes one job to `list`. Returns a worker that has popped it, and whose side can't acknowledge it.
    pub(super) fn hold_job(&self, database: Option<u8>, list: &str) -> Resp {
        let address = ([127, 0, 0, 1], self.redis_ports[if database.is_some() { DATABASE } else { MAIN }]).into();
        self.runtime.block_on(async {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_recv_buffer_size(1024).expect("a size");
            let mut worker = Resp::over(socket.connect(address).await.expect("it listens"));
            let mut producer = Resp::connect(address).await;
            for client in [&mut worker, &mut producer] {
                assert_eq!(client.ask(&format!("SELECT {}", database.unwrap_or(0))).await, "OK");
            }
            let push = format!("RPUSH {list} {}", "j".repeat(JOB_BYTES));
            while producer.ask(&push).await.starts_with("!UNAVAILABLE") {}
            worker.send(&format!("BLPOP {list} 0")).await;
            let popped = async { while producer.ask(&format!("LLEN {list}")).await != ":0" {} };
            tokio::time::timeout(super::PATIENCE, popped).await.expect("the worker pops");
            worker
        })
    }
}

fn lines(export: &str) -> impl Iterator<Item = Value> {
    export.lines().map(|line| serde_json::from_str(line).expect("a line of JSON"))
}

/// The lists that have a job, as `database/name`. It may be held still, or have gone back.
fn lists_with_job(export: &str) -> BTreeSet<String> {
    let has_job = |line: &Value| line["members"][0]["text"].as_str().is_some_and(|job| job.len() == JOB_BYTES);
    lines(export)
        .filter(has_job)
        .map(|line| format!("{}/{}", line["db"], line["key"].as_str().expect("text")))
        .collect()
}

const MOVING_JOBS: usize = 2500;

/// A connection to `port`, which sends a command and waits for its reply. That must be no error and no list.
fn connect(cluster: &Cluster, port: usize, token: Option<&str>) -> impl FnMut(&str) + Send + use<> {
    let mut redis = BufReader::new(TcpStream::connect(("127.0.0.1", cluster.redis_ports[port])).expect("it listens"));
    let mut ask = move |command: &str| {
        redis.get_mut().write_all(format!("{command}\r\n").as_bytes()).expect("it is open");
        let mut reply = String::new();
        redis.read_line(&mut reply).expect("a reply");
        if reply.starts_with('$') {
            redis.read_line(&mut reply).expect("a job");
        }
        assert!(!reply.starts_with('-'), "{reply}");
    };
    if let Some(token) = token {
        ask(&format!("AUTH {token}"));
    }
    ask
}

/// Fills two lists at `port`. Returns the URL of a proxy that moves a job from the later list to the earlier one before each request.
fn moving_jobs(cluster: &Cluster, port: usize, token: Option<&str>) -> String {
    let mut ask = connect(cluster, port, token);
    let jobs: Vec<String> = (0..MOVING_JOBS).map(|job| format!("job-{job}-")).collect();
    ask(&format!("RPUSH q{{1}}a {}", jobs[..200].join(" ")));
    ask(&format!("RPUSH q{{1}}z {}", jobs[200..].join(" ")));
    proxy(cluster.ports[0].gateway, move |bytes| {
        if bytes.starts_with(b"GET ") || bytes.starts_with(b"POST ") {
            ask("LMOVE q{1}z q{1}a RIGHT LEFT");
        }
        true
    })
}

#[test]
fn a_job_that_moves_during_an_export_is_in_it_once() {
    let cluster = Cluster::new();
    for port in [MAIN, DATABASE] {
        cluster.flush();
        let url = moving_jobs(&cluster, port, None);
        for options in [&["--text"][..], &["--text", "--prefix", "q"], &["--format", "redis"]] {
            let (code, export) = run_at(&url, &[&["export"], options].concat());
            assert_eq!((code, count_jobs(&export)), (0, (MOVING_JOBS, MOVING_JOBS)), "{port} {options:?}");
        }
    }
}

/// A cluster, and its tokens: one for all keys, and two that read only the prefix `q` and only database 0.
fn with_limited_tokens(scratch: &Scratch) -> (Cluster, [String; 3]) {
    let tokens = [1, 2, 3].map(|byte| access::token_of([byte; 32]));
    let line = |nth: usize, role, prefixes: &[String]| {
        access::line(&format!("t{nth}"), role, prefixes, &tokens[nth]).expect("it can be written")
    };
    let for_database = access::line_for_databases(&line(2, Role::Read, &[]), &[0]).expect("there is such a database");
    let lines = [line(0, Role::Admin, &[]), line(1, Role::Read, &["q".to_owned()]), for_database];
    std::fs::write(scratch.file("tokens"), lines.join("\n")).expect("a file");
    (Cluster::start(|config| config.security.tokens_file = Some(scratch.file("tokens"))), tokens)
}

/// The number of times that `export` has a job of [`moving_jobs`], and the number of different ones.
fn count_jobs(export: &str) -> (usize, usize) {
    let jobs: Vec<&str> = export.split("job-").skip(1).filter_map(|rest| rest.split('-').next()).collect();
    (jobs.len(), BTreeSet::from_iter(&jobs).len())
}

#[test]
fn a_limited_token_exports_one_moment_of_its_keys() {
    let scratch = Scratch::new();
    let (cluster, [admin, for_prefix, for_database]) = with_limited_tokens(&scratch);
    let url = moving_jobs(&cluster, DATABASE, Some(&admin));
    let mut ask = connect(&cluster, DATABASE, Some(&admin));
    // These lie between the keys that change, and fill many parts.
    (0..300).for_each(|nth| ask(&format!("SET q{{1}}m{nth} {}", "x".repeat(10_000))));
    (0..300).for_each(|nth| ask(&format!("RPUSH q{{1}}n{} {}", nth % 3, "x".repeat(10_000))));
    ask("SET q{1}b renamed");
    let is_over = AtomicBool::new(false);
    let exports = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                for (from, to) in [("b", "y"), ("y", "b")] {
                    ask(&format!("RENAME q{{1}}{from} q{{1}}{to}"));
                    ask("LMOVE q{1}z q{1}a RIGHT LEFT");
                    ask("LMOVE q{1}a q{1}z RIGHT LEFT");
                }
            }
        });
        let choices = [["--prefix", "q", "--token", &for_prefix], ["--db", "0", "--token", &for_database]];
        let formats = [&["--text"][..], &["--format", "redis"], &["--format", "rdb"]];
        let options =
            choices.iter().flat_map(|choice| formats.map(|format| [&["export"], &choice[..], format].concat()));
        let exports = Vec::from_iter(options.map(|options| (options.join(" "), run_at(&url, &options))));
        is_over.store(true, Ordering::Relaxed);
        exports
    });
    for (options, (code, export)) in exports {
        let found = (code, count_jobs(&export), export.matches("renamed").count());
        assert_eq!(found, (0, (MOVING_JOBS, MOVING_JOBS), 1), "{options}");
        assert!(export.contains("exported 306 keys") && !export.contains("one after the other"), "{options}");
    }
}

#[test]
fn a_limited_token_is_sent_nothing_of_other_keys() {
    let scratch = Scratch::new();
    let (cluster, [admin, for_prefix, for_database]) = with_limited_tokens(&scratch);
    let sent = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&sent);
    let url = proxy(cluster.ports[0].gateway, move |bytes| {
        seen.lock().expect("no panic").extend_from_slice(bytes);
        true
    });
    let fill = |port, database, name: &str, word: &str| {
        let mut ask = connect(&cluster, port, Some(&admin));
        ask(&format!("SELECT {database}"));
        // Parts end at these, so a cursor would name them.
        (0..100).for_each(|nth| ask(&format!("SET {name}{{1}}{nth} {word}{}", "x".repeat(10_000))));
        ask(&format!("RPUSH {name}-list{}", format!(" {word}").repeat(2000)));
        ask(&format!("SETRANGE {name}-long 2000000 {word}"));
    };
    let check = |options: &[&str], keys: usize, hidden: &[&str]| {
        let (code, export) = run_at(&url, &[&["export", "--text"], options].concat());
        assert!(code == 0 && export.contains(&format!("exported {keys} keys")), "{options:?}: {code}");
        assert!(!export.contains("one after the other"), "{options:?}");
        let sent = String::from_utf8_lossy(&std::mem::take(&mut *sent.lock().expect("no panic"))).into_owned();
        assert!(sent.contains("public") && !hidden.iter().any(|word| sent.contains(word)), "{options:?}");
    };
    for (port, database) in [(MAIN, 0), (DATABASE, 0), (DATABASE, 1)] {
        let is_first = (port, database) == (DATABASE, 0);
        fill(port, database, "q", if is_first { "public" } else { "elsewhere" });
        fill(port, database, "secret", if is_first { "secret" } else { "elsewhere-secret" });
    }
    check(&["--prefix", "q", "--token", &for_prefix], 306, &["secret"]);
    check(&["--prefix", "q", "--db", "0", "--token", &for_prefix], 102, &["secret", "elsewhere"]);
    check(&["--db", "0", "--token", &for_database], 204, &["elsewhere"]);

    for (token, route, form) in [
        (&for_prefix, "excerpt", "partition=0"),
        (&for_prefix, "excerpt", "partition=0&db=0&prefix=s"),
        (&for_database, "excerpt", "partition=0&prefix=q"),
        (&for_database, "excerpt", "partition=0&db=1"),
        (&for_prefix, "part", "partition=0"),
        (&for_database, "part", "partition=0"),
        (&for_prefix, "done", "age_ms=0&keys=0&bytes=0"),
        (&for_database, "done", "age_ms=0&keys=0&bytes=0"),
    ] {
        let head = format!("POST /v1/backup/{route}\r\nAuthorization: Bearer {token}");
        assert_eq!(cluster.ask(0, &head, form.as_bytes()).status, 403, "{route} {form}");
    }
    for token in [&for_prefix, &for_database] {
        assert_ne!(run_at(&url, &["backup", &scratch.file_name("backups"), "--token", token]).0, 0);
        assert_ne!(run_at(&url, &["export", "--token", token]).0, 0);
    }
}

#[test]
fn through_an_older_gateway_a_limited_token_reads_key_by_key_and_says_so() {
    let scratch = Scratch::new();
    let (cluster, [admin, token, _]) = with_limited_tokens(&scratch);
    let moving = moving_jobs(&cluster, DATABASE, Some(&admin));
    for (url, code, words) in [(cluster.url(), 0, "exported 2 keys"), (moving, 1, "in database 0 have changed")] {
        let port = url.rsplit(':').next().and_then(|port| port.parse().ok()).expect("it ends with a port");
        let older = proxy(port, |bytes| {
            let route = b"POST /v1/backup/excerpt";
            if bytes.starts_with(route) {
                bytes[route.len() - 1] = b'-';
            }
            true
        });
        for format in ["json", "redis", "rdb"] {
            let (found, said) = run_at(&older, &["export", "--prefix", "q", "--format", format, "--token", &token]);
            assert!(found == code && said.contains(words) && said.contains("not at one moment"), "{format}: {found}");
        }
    }
}

#[test]
fn large_and_small_keys_of_all_partitions_are_sorted_with_or_without_a_temporary_file() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    for port in [MAIN, DATABASE] {
        for nth in (0..90).map(|nth| nth * 7 % 90) {
            let members = " member".repeat([1, 1, 1200][nth % 3]);
            cluster.redis(port, &format!("{} {nth:02}{members}", ["SET", "RPUSH", "RPUSH"][nth % 3]));
        }
    }
    let export_with = |folder: String| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
        let output = command.args(["export", "--url", &cluster.url()]).env("TMPDIR", folder).output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    };
    let export = export_with(scratch.file_name(""));
    let place = |line: Value| (line["db"].as_u64(), line["key"].to_string(), line["offset"].as_u64());
    let places: Vec<_> = lines(&export).map(place).collect();
    assert!(places.len() == 240 && places.is_sorted(), "{places:?}");
    assert!(export_with(scratch.file_name("missing")) == export);
    assert_eq!(std::fs::read_dir(scratch.folder()).expect("the folder").count(), 0);
}

#[test]
fn without_a_quorum_an_export_has_what_the_survivor_has() {
    let mut cluster = Cluster::start(|config| config.cluster.replicas = Replicas::Number(3));
    cluster.redis(DATABASE, "RPUSH q job");
    cluster.nodes.stop_nodes(&[1, 2]);
    let is_degraded = |answer: jumpgate_testing::http::Answer| answer.header("jumpgate-degraded") == "true";
    cluster.retry(|| cluster.client(0).ask("GET /v1/db/0/kv", b"").is_ok_and(is_degraded).then_some(()));
    let (code, said) = run_at(&cluster.url(), &["export", "--text", "--db", "0"]);
    assert!(code == 1 && said.contains(r#"[{"text":"job"}]"#) && said.contains("surviving copies"), "{said}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn an_export_has_the_held_jobs_of_every_key_space() {
    for level in [Level::THIRD, Level::FOURTH, Level::NEWEST] {
        let cluster = Cluster::start_at(level, |_| {});
        let lists = [(None, "a"), (None, "b"), (None, "c"), (Some(0), "q"), (Some(1), "q"), (Some(15), "r")];
        let _workers = lists.map(|(database, list)| cluster.hold_job(database, list));
        let exported = |more: &[&str]| lists_with_job(&cluster.succeed(&[&["export", "--text"], more].concat(), ""));
        let all = ["0/q", "1/q", "15/r", "null/a", "null/b", "null/c"];
        assert_eq!(Vec::from_iter(exported(&[])), all);
        assert_eq!(Vec::from_iter(exported(&["--db", "1"])), ["1/q"]);
        assert_eq!(Vec::from_iter(exported(&["--prefix", "q"])), ["0/q", "1/q"]);

        // `redis-cli -n` chooses the database of all that comes before the first SELECT.
        cluster.redis(DATABASE, "SET selected 1");
        let commands = cluster.succeed(&["export", "--format", "redis"], "");
        assert_eq!(commands.split("SELECT").next().map(|main| main.matches("\r\nDEL\r\n").count()), Some(3));
    }
}

#[test]
fn held_jobs_are_listed_in_pages_for_all_key_spaces_or_one() {
    let cluster = Cluster::new();
    let listed = |path: &str| {
        let (mut databases, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(after) = cursor {
            let page = cluster.ask(1, &format!("GET /v1/{path}?limit=1&cursor={after}"), b"").json();
            let items = page["items"].as_array().unwrap_or_else(|| panic!("{page}"));
            databases.extend(items.iter().map(|item| item["db"].to_string()));
            cursor = page["cursor"].as_str().map(|cursor| cursor.replace('+', "%2B"));
        }
        databases.join(" ")
    };
    let _workers =
        [(None, "a"), (None, "b"), (Some(0), "q"), (Some(7), "q")].map(|(db, list)| cluster.hold_job(db, list));
    let found = ["held", "binary/held", "db/7/held", "db/8/held"].map(listed);
    // On a very slow machine the first job may have gone back.
    let has_gone_back = cluster.redis(MAIN, "LLEN a") != ":0";
    assert!(has_gone_back || found == ["null null 0 7", "null null", "7", ""], "{found:?}");
}

#[test]
fn a_database_is_exported_with_its_held_jobs_while_other_partitions_are_lost() {
    let mut cluster = Cluster::start(|config| {
        (config.cluster.replicas, config.cluster.min_copies) = (Replicas::Number(1), 1);
    });
    // The first three databases have different primaries, and clients talk to the first node.
    let primary =
        |database: &u8| cluster.ask(0, &format!("GET /v1/db/{database}/locate/q"), b"").json()["primary"].clone();
    let (left, lost) =
        ((1..3).find(|it| primary(it) != "n3").expect("one of two"), (0..3).find(|it| primary(it) == "n3"));
    let lost = lost.expect("one of three");
    // The third node's partitions are lost once it is back without them.
    cluster.nodes.stop_nodes(&[2]);
    cluster.nodes.start_node(2);
    let is_lost = |path: &str| {
        cluster
            .client(0)
            .ask(&format!("GET /v1/{path}"), b"")
            .is_ok_and(|it| it.status == 503 && it.json()["type"] == "urn:jumpgate:problem:partition-lost")
    };
    cluster.retry(|| is_lost("kv").then_some(()));
    let _worker = cluster.hold_job(Some(left), "q");
    let export = cluster.succeed(&["export", "--text", "--db", &left.to_string()], "");
    assert_eq!(Vec::from_iter(lists_with_job(&export)), [format!("{left}/q")]);
    assert!(is_lost(&format!("db/{lost}/held")) && is_lost("binary/held"));
    // Release 0.3.0 asks this for any export.
    assert_eq!(cluster.ask(0, "GET /v1/held", b"").status, 200);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn an_export_is_whole_and_exact_although_its_reader_pauses_for_longer_than_the_timeout() {
    const PAUSE: Duration = Duration::from_secs(6);
    let cluster = Cluster::new();
    let end_ms = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_millis() as u64 + 3_600_000;
    // The first page of the first list fills the pipe. No list is short enough for a listing.
    let lengths: BTreeMap<String, usize> =
        (0..21).map(|nth| (format!("{nth:02}"), if nth == 0 { 2500 } else { 200 })).collect();
    for (list, length) in &lengths {
        cluster.redis(DATABASE, &format!("RPUSH {list} {}", vec!["m".repeat(200); *length].join(" ")));
        cluster.redis(DATABASE, &format!("PEXPIREAT {list} {end_ms}"));
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
    command.args(["export", "--timeout", "5s", "--url", &format!("http://127.0.0.1:{}", cluster.ports[0].gateway)]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut first = [0];
    child.stdout.as_mut().expect("a pipe").read_exact(&mut first).expect("it writes");
    std::thread::sleep(PAUSE);
    let output = child.wait_with_output().expect("it ends");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let mut found = BTreeMap::new();
    for line in lines(&String::from_utf8([&first[..], &output.stdout].concat()).expect("text")) {
        let list = line["key"].as_str().expect("a key").to_owned();
        if line["more"].is_null() {
            let off_ms = line["expires_at_ms"].as_u64().expect("an end").abs_diff(end_ms);
            assert!(Duration::from_millis(off_ms) < PAUSE / 2, "the end of {list} is off by {off_ms} ms");
        }
        *found.entry(list).or_default() += line["members"].as_array().map_or(0, Vec::len);
    }
    assert_eq!(found, lengths);
}

/// Redis 8 lowers a group's count to the stream's. `tests/redis/moving/import_export.py` asks a real server.
#[test]
fn redis_gets_the_count_of_a_trimmed_stream_before_those_of_its_groups() {
    let cluster = Cluster::new();
    let commands =
        ["XADD s 1 a b", "XADD s 2 a b", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "XTRIM s MAXLEN 1"];
    commands.iter().for_each(|command| drop(cluster.redis(DATABASE, command)));
    let export = cluster.succeed(&["export", "--format", "redis"], "");
    let words: Vec<&str> = export.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
    let end = "XSETID s 2-0 ENTRIESADDED 2 MAXDELETEDID 0-0 XGROUP SETID s g 2-0 ENTRIESREAD 2";
    assert!(words.join(" ").ends_with(end), "{words:?}");
}

#[test]
fn tools_say_what_they_leave_out() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "PUT /v1/files/large", &vec![7; 3 << 20]).status, 201);
    let (code, said) = run_at(&cluster.url(), &["export", "--prefix", "files/"]);
    assert!(code == 0 && said.contains("1 files are exported without their contents"), "{said}");

    cluster.redis(DATABASE, "SETRANGE long 19999999 x");
    assert_eq!(cluster.succeed(&["list", "--db", "0", "--values"], ""), "long\t<20000000 bytes>\n");
    cluster.redis(MAIN, "SET a 1");
    let export = cluster.succeed(&["export", "--db", "0"], "");
    assert_eq!(cluster.succeed(&["import", "--verify"], &export), "all 1 keys are equal in database 0\n");
}
