//! `import --merge` restores a backup into a cluster that is in use, and every import names the keys that it leaves out.

use std::process::Command;

use jumpgate_rdb::FileWriter;
use jumpgate_testing::resp::Resp;
use jumpgate_testing::scratch::Scratch;
use jumpgate_types::base::Level;
use serde_json::json;

use super::Cluster;

/// The port for the main key space, and that for database 0.
const PORTS: [usize; 2] = [0, DATABASE];
const DATABASE: usize = 1;

impl Cluster {
    /// Imports a file with these lines. Returns the exit code, and stdout followed by stderr.
    pub(super) fn import(&self, options: &[&str], lines: impl AsRef<[u8]>) -> (i32, String) {
        let (scratch, url) = (Scratch::new(), format!("http://127.0.0.1:{}", self.ports[0].gateway));
        std::fs::write(scratch.file_name("backup"), lines).expect("a file");
        let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
        command.args(["import", &scratch.file_name("backup"), "--url", &url, "--timeout", "60s"]).args(options);
        let output = command.output().expect("the program runs");
        (
            output.status.code().expect("no signal"),
            String::from_utf8([output.stdout, output.stderr].concat()).expect("text"),
        )
    }

    #[track_caller]
    fn imports(&self, options: &[&str], lines: &str, words: &[&str]) {
        let (code, text) = self.import(options, lines);
        assert!(code == 0 && words.iter().all(|words| text.contains(words)), "{words:?}: {code}, {text}");
    }
}

/// The line of a list in database 0.
fn list(key: &str, jobs: impl Iterator<Item = usize>) -> String {
    let members = Vec::from_iter(jobs.map(|job| json!({"text": job.to_string()})));
    json!({"key": key, "db": 0, "type": "list", "members": members}).to_string() + "\n"
}

#[test]
fn a_merge_joins_old_jobs_with_new_ones_once() {
    let cluster = Cluster::new();
    let redis = |port, commands: &[&str]| commands.iter().for_each(|command| drop(cluster.redis(port, command)));
    for port in PORTS {
        let jobs = Vec::from_iter((0..2500).map(|job| (job / 2).to_string())).join(" ");
        redis(port, &[&format!("LPUSH q {jobs}"), "HSET h a old b old", "SADD s a", "ZADD z 1 a 2 b", "SET v old"]);
        redis(port, &["XADD x 1-1 a old", "XADD lost 1-1 a old", "RPUSH other a", "RPUSH gone a"]);
    }
    let backup = cluster.succeed(&["export"], "");
    for port in PORTS {
        ["q", "h", "s", "z", "x", "lost", "other", "gone"].iter().for_each(|key| redis(port, &[&format!("DEL {key}")]));
        redis(port, &["LPUSH q new", "EXPIRE q 5000", "HSET h a new", "SADD s n", "ZADD z 9 a", "SET v new"]);
        redis(port, &["XADD x 2-2 a new", "SET other new"]);
    }
    let told = [
        "imported 4 keys in ",
        "; 8 were joined with present ones; 0 were merged before; 6 had values",
        "x in database 0 is left out: the key has a value, and streams aren't merged",
        "other in the main key space is left out: the key has a value of another type",
        "v in database 0 is left out: the key has a value\n",
    ];
    cluster.imports(&["--merge"], &backup, &told);
    for port in PORTS {
        for (command, reply) in [
            ("LLEN q", ":2501"),
            ("LRANGE q 0 1", r#"["new", "1249"]"#),
            ("RPOP q 3", r#"["0", "0", "1"]"#),
            ("HMGET h a b", r#"["new", "old"]"#),
            ("SCARD s", ":2"),
            ("ZRANGE z 0 -1", r#"["b", "a"]"#),
            ("ZREM z b", ":1"),
            ("GET v", r#""new""#),
            ("GET other", r#""new""#),
            ("XLEN x", ":1"),
            ("XLEN lost", ":1"),
            ("LPOP gone", r#""a""#),
            ("LPUSH q newer", ":2499"),
        ] {
            assert_eq!(cluster.redis(port, command), reply, "{command}");
        }
        let left = cluster.redis(port, "TTL q");
        assert!(left[1..].parse().is_ok_and(|seconds| (4000..=5000).contains(&seconds)), "{left}");
    }
    let before = cluster.succeed(&["export", "--text"], "");
    assert!(!before.contains("import/"), "an export has the ledger");
    cluster.imports(
        &["--merge"],
        &backup,
        &["imported 0 keys", "10 were merged before", "q in database 0 is left out", "--create brings it back"],
    );
    for port in PORTS {
        assert_eq!(["LLEN q", "ZCARD z", "EXISTS gone"].map(|it| cluster.redis(port, it)), [":2499", ":1", ":0"]);
    }
    // Eight keys and the ledger, which goes with them.
    assert_eq!(cluster.redis(DATABASE, "DBSIZE"), ":9");
    for port in PORTS {
        cluster.redis(port, "FLUSHDB");
        cluster.imports(&["--merge"], &backup, &["imported 9 keys"]);
    }
}

#[test]
fn a_merge_that_was_cut_off_is_resumed() {
    let cluster = Cluster::new();
    cluster.redis(DATABASE, "RPUSH second new");
    let (first, second) = (list("first", 0..3), list("second", 0..1500));
    let cut = second.replace("\"type\"", "\"more\":true,\"type\"");
    assert_eq!(cluster.import(&["--merge"], first.clone() + &cut).0, 1);
    assert_eq!(["LPOP first", "LLEN second"].map(|it| cluster.redis(DATABASE, it)), [r#""0""#, ":1"]);
    cluster.imports(&["--merge", "--merge-at", "left"], &(first + &second), &["1 were joined", "1 were merged before"]);
    let replies = ["LLEN first", "LLEN second", "LPOP second", "RPOP second"].map(|it| cluster.redis(DATABASE, it));
    assert_eq!(replies, [":2", ":1501", r#""0""#, r#""new""#]);
}

#[test]
fn a_merge_wakes_a_worker() {
    let cluster = Cluster::new();
    let address = ([127, 0, 0, 1], cluster.redis_ports[DATABASE]).into();
    let worker = cluster.runtime.spawn(async move { Resp::connect(address).await.ask("BRPOP q 0").await });
    cluster.retry(|| cluster.redis(DATABASE, "INFO clients").contains("blocked_clients:1").then_some(()));
    cluster.imports(&["--merge"], &list("q", 0..1500), &["imported 1 keys"]);
    assert_eq!(cluster.runtime.block_on(worker).expect("a reply"), r#"["q", "1499"]"#);
}

#[test]
fn an_import_keeps_newer_values_and_fails_only_for_those_that_differ() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let redis = |commands: &[&str]| commands.iter().for_each(|command| drop(cluster.redis(DATABASE, command)));
    let library = |result: u8| {
        let code = format!("#!lua name=l\nredis.register_function('f', function() return {result} end)");
        json!({"library": "l", "text": code}).to_string()
    };
    let long = format!("RPUSH long{}", " old".repeat(2500));
    redis(&[&long, "RPUSH short old", "SET text old", "SET lasting old", "SET session old EX 5000", "SET lost old"]);
    redis(&["SETBIT bitmap 20000000 1", "HSET hash a old", "XADD stream 1-1 a old", "ZADD sorted 1 old"]);
    assert_eq!(cluster.ask(0, "PUT /v1/files/file", b"old").status, 201);
    assert_eq!(cluster.ask(0, "PUT /v1/kv/typed\r\nContent-Type: text/x", b"old").status, 201);
    cluster.imports(&[], &library(1), &["the library l is stored"]);
    let backup = std::fs::read(cluster.back_up(scratch.folder(), &[])).expect("it is there");
    let sources = [backup, cluster.succeed(&["export"], "").into_bytes()];
    let old = cluster.contents();
    for source in sources {
        // As after an import that was interrupted.
        redis(&["DEL lost"]);
        let (code, text) = cluster.import(&[], &source);
        assert!(code == 0 && text.contains("12 were there already") && !text.contains("left out"), "{text}");

        redis(&["LSET long 2499 new", "RPUSH short new", "SET text new", "EXPIRE lasting 5000", "SETBIT bitmap 7 1"]);
        assert_eq!(cluster.ask(0, "PUT /v1/kv/typed\r\nContent-Type: text/y", b"old").status, 204);
        cluster.imports(&["--replace"], &library(2), &["the library l is stored"]);
        let new = cluster.contents();
        redis(&["DEL lost"]);
        let (code, text) = cluster.import(&[], &source);
        let told = [
            ": 6 keys of ",
            ": 1 libraries of ",
            "long in database 0 is left out",
            "library l is left out",
            "--merge",
            "--replace",
        ];
        assert!(code == 1 && told.iter().all(|words| text.contains(words)), "{code}, {text}");
        assert!(cluster.contents() == new);

        assert_eq!(cluster.import(&["--replace"], &source).0, 0);
        assert!(cluster.contents() == old);
    }
    let (code, text) = cluster.import(&[], library(3));
    assert!(code == 1 && text.contains("1 libraries of ") && !text.contains("1 keys"), "{text}");
}

#[test]
fn tables_and_rdb_files_replace_nothing_either() {
    let cluster = Cluster::new();
    for source in [&b"key,value\ns,old\n"[..], b"REDIS0002\xfe\x00\x00\x01s\x03old\xff"] {
        cluster.redis(DATABASE, "SET s new");
        for (options, code, value) in [(&["--db", "0"][..], 1, "\"new\""), (&["--db", "0", "--replace"], 0, "\"old\"")]
        {
            let (found, text) = cluster.import(options, source);
            assert_eq!((found, &*cluster.redis(DATABASE, "GET s")), (code, value), "{text}");
        }
    }
    for other in ["--create", "--merge", "--unfollow", "--verify"] {
        assert_eq!(cluster.import(&["--replace", other], "").0, 2, "{other}");
    }
}

#[test]
fn the_advice_after_keys_were_left_out_brings_no_finished_job_back() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let redis = |commands: &[&str]| commands.iter().for_each(|command| drop(cluster.redis(DATABASE, command)));
    redis(&["RPUSH mail old", "RPUSH video old", "SET job:1 old"]);
    let backup = std::fs::read(cluster.back_up(scratch.folder(), &[])).expect("it is there");
    let export = cluster.succeed(&["export"], "").into_bytes();
    for (source, how) in [
        (&export, "from a source that has no others"),
        (&backup, "with --prefix and --db (a prefix also takes every longer name)"),
    ] {
        redis(&["FLUSHDB", "RPUSH mail new"]);
        let (code, text) = cluster.import(&[], source);
        let told = ["such as finished jobs", "import only the keys that are named above", how];
        assert!(code == 1 && told.iter().all(|words| text.contains(words)), "{code}, {text}");
        assert_eq!(text.matches("--merge").count(), 1, "{text}");
    }
    redis(&["LPOP video", "DEL job:1"]);
    assert_eq!(cluster.import(&["--merge", "--prefix", "mail"], &backup).0, 0);
    assert_eq!(["LLEN mail", "EXISTS video job:1"].map(|it| cluster.redis(DATABASE, it)), [":2", ":0"]);
}

#[test]
fn hashes_are_equal_only_if_their_expiring_fields_are() {
    let cluster = Cluster::new();
    let redis = |commands: &[&str]| commands.iter().for_each(|command| drop(cluster.redis(DATABASE, command)));
    // The larger hash needs several lines.
    for lasting in [1, 1500] {
        let fields: String = (0..lasting).map(|nth| format!(" f{nth} v")).collect();
        let fill = format!("HSET h code old{fields}");
        let reset = || redis(&["DEL h", &fill, "HEXPIRE h 300 FIELDS 1 code"]);
        reset();
        let export = cluster.succeed(&["export"], "");
        let codes = || [&[][..], &["--verify"]].map(|options| cluster.import(options, &export).0);
        assert_eq!(codes(), [0, 0]);
        redis(&["HEXPIRE h 5000 FIELDS 1 code"]);
        assert_eq!(codes(), [0, 1], "only --verify compares the times");
        for change in [
            &["HSET h code new", "HEXPIRE h 300 FIELDS 1 code"][..],
            &["HDEL h code"],
            &["HSET h more new", "HEXPIRE h 300 FIELDS 1 more"],
            &["HPERSIST h FIELDS 1 code"],
        ] {
            reset();
            redis(change);
            assert_eq!(codes(), [1, 1], "{change:?}");
        }
    }
}

#[test]
fn a_repeated_import_finds_its_hash_although_the_deadlines_of_fields_have_moved_or_passed() {
    let cluster = Cluster::new();
    let hash = |key: &str, deadline_ms: u64| {
        let members = ["a", "b"].map(|field| json!({"field": field, "text": "v"}));
        let deadlines = json!([null, deadline_ms]);
        json!({"key": key, "db": 0, "type": "hash", "members": members, "fields_expire_at_ms": deadlines, "read_at_ms": 1})
            .to_string()
    };
    for (options, line) in [(&["--relative-ttl"][..], hash("moved", 3_600_000)), (&[], hash("passed", 2))] {
        cluster.imports(options, &line, &["imported 1 keys"]);
        cluster.imports(options, &line, &["1 were there already"]);
    }
}

fn library(name: &str, result: u8) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function() return {result} end)")
}

/// Imports an append-only file with a snapshot of these libraries, and these commands.
fn replay(cluster: &Cluster, options: &[&str], libraries: &[String], commands: &[&[&str]]) -> (i32, String) {
    let mut file = Vec::new();
    let mut snapshot = FileWriter::begin(0, &mut file);
    libraries.iter().for_each(|code| snapshot.add_library(code.as_bytes(), &mut file));
    snapshot.end(&mut file);
    for words in commands {
        file.extend(format!("*{}\r\n", words.len()).bytes());
        words.iter().for_each(|word| file.extend(format!("${}\r\n{word}\r\n", word.len()).bytes()));
    }
    cluster.import(&[&["--append-only"], options].concat(), file)
}

#[test]
fn an_append_only_file_replaces_only_the_libraries_that_it_has_stored() {
    let cluster = Cluster::new();
    let results = || ["early", "late", "same", "own"].map(|name| cluster.redis(DATABASE, &format!("FCALL {name} 0")));
    for name in ["early", "late", "same"] {
        assert_eq!(cluster.ask(0, "POST /v1/functions", library(name, 1).as_bytes()).status, 204);
    }
    let in_snapshot = [library("early", 2), library("same", 1), library("own", 2)];
    let (late, own) = (library("late", 2), library("own", 3));
    let commands =
        [&["FUNCTION", "LOAD", "REPLACE", &late][..], &["FUNCTION", "LOAD", "REPLACE", &own], &["SET", "k", "v"]];
    let (code, text) = replay(&cluster, &[], &in_snapshot, &commands);
    assert!(
        code == 1 && text.contains("2 libraries are left out") && text.contains(": early, late;"),
        "{code}, {text}"
    );
    assert_eq!(results(), [":1", ":1", ":1", ":3"]);
    assert_eq!(cluster.redis(DATABASE, "DEL k"), ":1");
    let (code, text) = replay(&cluster, &["--replace"], &in_snapshot, &commands);
    assert_eq!((code, results()), (0, [":2", ":2", ":1", ":3"].map(str::to_owned)), "{text}");
    // The cluster has the last version of each by now.
    cluster.redis(DATABASE, "DEL k");
    assert_eq!(replay(&cluster, &[], &in_snapshot, &commands).0, 0);
}

#[test]
fn an_append_only_file_deletes_nothing_that_the_cluster_had() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(0, "POST /v1/functions", library("ours", 1).as_bytes()).status, 204);
    PORTS.iter().for_each(|port| drop(cluster.redis(*port, "SET k v")));
    for (commands, expected) in [
        (&[&["SELECT", "1"][..], &["SET", "a", "b"], &["FLUSHALL"]][..], 0),
        (&[&["FLUSHDB"]], 1),
        (&[&["DEL", "k"], &["FLUSHALL"]], 1),
        (&[&["FUNCTION", "FLUSH"]], 1),
        (&[&["FUNCTION", "DELETE", "ours"]], 1),
    ] {
        let (code, text) = replay(&cluster, &[], &[], commands);
        assert_eq!(code, expected, "{commands:?}: {text}");
        assert_eq!(PORTS.map(|port| cluster.redis(port, "EXISTS k")), [":1", ":1"], "{commands:?}");
        assert_eq!(cluster.redis(DATABASE, "FCALL ours 0"), ":1", "{commands:?}");
    }
}

#[test]
fn create_names_the_keys_that_it_leaves_out() {
    let cluster = Cluster::new();
    for command in ["RPUSH short new", "RPUSH long new", "SET a new", "SET b new"] {
        cluster.redis(DATABASE, command);
    }
    let strings = ["a", "b"].map(|key| json!({"key": key, "db": 0, "text": "old"}).to_string() + "\n").concat();
    let told = [
        ":1: short in database 0 is left out: the key has a value\n",
        ":2: long in database 0 is left out: the key has a value\n",
        ":3: a in database 0 is left out",
        ":4: b in database 0 is left out",
    ];
    cluster.imports(&["--create"], &(list("short", 0..3) + &list("long", 0..1500) + &strings), &told);
}

#[test]
fn relative_ttl_revives_a_hash_whose_fields_have_ended() {
    let cluster = Cluster::new();
    // It was saved in the first second of 1970, and the field had until the thousandth.
    let file =
        b"REDIS0012\xfa\x05ctime\x011\xfe\x00\x18\x01h\x40\x42\x0f\0\0\0\0\0\x01\x03\x01a\x01x\xff\0\0\0\0\0\0\0\0";
    let (code, text) = cluster.import(&["--relative-ttl"], file);
    assert_eq!(code, 0, "{text}");
    assert_eq!(cluster.redis(DATABASE, "HGET h a"), r#""x""#);
    let left: u64 = cluster.redis(DATABASE, "HTTL h FIELDS 1 a").trim_matches(['[', ':', ']']).parse().expect("a time");
    assert!((1..=1000).contains(&left), "{left}");
}

#[test]
fn a_merge_needs_level_4() {
    let cluster = Cluster::start_at(Level::THIRD, |_| {});
    let lines = json!({"key": "a", "db": 0, "text": "old"}).to_string() + "\n" + &list("q", 0..3);
    for options in [&["--merge"][..], &["--merge", "--dry-run"]] {
        let (code, text) = cluster.import(options, &lines);
        assert!(code == 1 && text.contains("--merge needs a cluster of level 4"), "{code}, {text}");
    }
    assert_eq!(cluster.redis(DATABASE, "DBSIZE"), ":0");
}
