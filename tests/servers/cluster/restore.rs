//! What a cluster took, it restores: into nodes of the same size, when answers get lost, and with files that change meanwhile.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use jumpgate::config::{Config, Replicas};
use jumpgate_testing::http::Http;
use jumpgate_testing::resp::Resp;
use jumpgate_testing::scratch::Scratch;
use jumpgate_types::base::{Rng, WhenFull};
use serde_json::{Value, json};

use super::Cluster;
use super::collections::{DATABASE, MAIN};

const MEMORY_BYTES: u64 = 3 << 20;
/// The runbook's command has this option, for an empty cluster and for a used one.
const RUNBOOK: &str = "--merge";

/// Each node holds all keys, so each knows at once when the cluster is full.
fn small(when_full: WhenFull) -> impl Fn(&mut Config) {
    move |config| {
        (config.limits.memory_bytes, config.limits.when_full) = (MEMORY_BYTES, when_full);
        config.cluster.replicas = Replicas::Number(3);
    }
}

/// The URL of a proxy for the gateway at `port`. `passes` may change what is sent either way, and breaks the connection instead by `false`.
pub(super) fn proxy(port: u16, passes: impl FnMut(&mut [u8]) -> bool + Send + 'static) -> String {
    let (listener, passes) = (TcpListener::bind("127.0.0.1:0").expect("a free port"), Arc::new(Mutex::new(passes)));
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(("127.0.0.1", port)).expect("the gateway listens");
            for (from, to) in [(&client, &server), (&server, &client)] {
                let [mut from, mut to] = [from, to].map(|socket| socket.try_clone().expect("a descriptor"));
                let (passes, mut buffer) = (Arc::clone(&passes), vec![0; 64 << 10]);
                to.set_nodelay(true).expect("it is TCP");
                std::thread::spawn(move || {
                    while let Ok(bytes @ 1..) = from.read(&mut buffer)
                        && passes.lock().expect("no panic")(&mut buffer[..bytes])
                        && to.write_all(&buffer[..bytes]).is_ok()
                    {}
                    [from, to].iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
                });
            }
        }
    });
    url
}

/// The exit code, and stdout followed by stderr.
pub(super) fn run_at(url: &str, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
    let output = command.args(arguments).args(["--url", url, "--timeout", "60s"]).output().expect("the program runs");
    (output.status.code().expect("no signal"), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

impl Cluster {
    /// Sends the commands of `next` in pipelines, until it has none or a node is full.
    fn fill_with(&self, port: usize, mut next: impl FnMut(u64) -> Option<String>) {
        self.runtime.block_on(async {
            let mut client = Resp::connect(([127, 0, 0, 1], self.redis_ports[port]).into()).await;
            for first in (0..).step_by(100) {
                let commands = Vec::from_iter((first..first + 100).map_while(&mut next));
                for command in &commands {
                    client.send(command).await;
                }
                let mut is_over = commands.len() < 100;
                for command in &commands {
                    let reply = client.answer().await;
                    is_over |= reply.starts_with("!OOM");
                    assert!(!reply.starts_with("!ERR"), "{command:.80}: {reply}");
                }
                if is_over {
                    return;
                }
            }
        });
    }

    /// The result of a part for database 0.
    fn send_part(&self, node: usize, route: &str, part: &Value) -> Value {
        let body = json!({"parts": [part]}).to_string();
        self.ask(node, &format!("POST /v1/db/0/{route}"), body.as_bytes()).json()["results"][0].clone()
    }

    #[track_caller]
    fn restores(&self, file: &str) -> String {
        let (code, said) = self.run(&["import", file, RUNBOOK], "");
        assert_eq!(code, 0, "{said:.2000}");
        said
    }
}

/// The `nth` write of an application that mostly has keys of the `usual` kind.
fn draw_command(rng: &mut Rng, usual: u64, nth: u64) -> String {
    let text = "v".repeat(1 + rng.below(30) as usize);
    let (large, members) =
        (rng.below(2), (0..20).map(|member| format!("{member} {nth}-{member}")).collect::<Vec<_>>().join(" "));
    match if rng.below(20) == 0 { rng.below(12) } else { usual } {
        0 => format!("SET string:{nth} {text}"),
        1 => format!("HSET hash:{nth} name {text}"),
        2 => format!("RPUSH list:{nth} {text}"),
        3 => format!("ZADD sorted:{nth} 1 {text}"),
        4 => format!("SET session:{nth} {text} EX 5000"),
        5 => format!("RPUSH queue:{large} {members}"),
        6 => format!("SADD set:{nth} {text}"),
        7 => format!("ZADD ranking:{large} {members}"),
        8 => format!("HSET table:{large} {members}"),
        9 => format!("XADD stream:{} * job {text}", rng.below(20)),
        10 => format!("SETBIT bitmap:{large} {} 1", rng.below(8_000_000)),
        _ => format!("APPEND log {}", text.repeat(700)),
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn any_data_that_has_filled_a_cluster_is_restored_while_answers_get_lost() {
    let seeds = std::env::var("RESTORE_SEEDS").map_or(6, |text| text.parse().expect("a number"));
    for seed in 0..seeds {
        let (cluster, scratch, mut rng) = (Cluster::start(small(WhenFull::Refuse)), Scratch::new(), Rng::new(seed));
        let port = [MAIN, DATABASE][rng.below(2) as usize];
        cluster.fill_with(port, |nth| Some(draw_command(&mut rng, seed % 6, nth)));
        let (expected, file) = (cluster.contents(), cluster.back_up(scratch.folder(), &[]));
        let restored = if rng.below(2) == 0 { Cluster::start(small(WhenFull::Refuse)) } else { cluster };
        restored.flush();
        let foretold = || restored.run(&["import", &file, RUNBOOK, "--dry-run"], "").0 == 0;
        restored.retry(|| foretold().then_some(()));
        let url = proxy(restored.ports[1].gateway, move |bytes| !bytes.starts_with(b"HTTP/1.1 ") || rng.below(4) > 0);
        let (code, said) = run_at(&url, &["import", &file, RUNBOOK]);
        assert_eq!(code, 0, "seed {seed}: {:#?}", Vec::from_iter(said.lines().rev().take(10)));
        let found = restored.contents();
        let differing = expected.iter().zip(&found).find(|(expected, found)| expected != found);
        assert!(differing.is_none() && found.len() == expected.len(), "seed {seed}: {:.400}", format!("{differing:?}"));
    }
}

#[test]
fn an_import_whose_answers_get_lost_does_not_take_its_own_keys_for_newer_ones() {
    let (cluster, scratch, mut rng) = (Cluster::new(), Scratch::new(), Rng::new(1));
    for port in [MAIN, DATABASE] {
        cluster.fill_with(port, |nth| (nth < 240).then(|| draw_command(&mut rng, nth % 12, nth)));
    }
    let (expected, file) = (cluster.contents(), cluster.back_up(scratch.folder(), &[]));
    cluster.flush();
    let url = proxy(cluster.ports[1].gateway, move |bytes| !bytes.starts_with(b"HTTP/1.1 ") || rng.below(3) > 0);
    let (code, said) = run_at(&url, &["import", &file]);
    assert_eq!(code, 0, "{said:.2000}");
    assert!(cluster.contents() == expected);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn small_hashes_that_have_fitted_into_a_cache_fit_again_and_a_queue_is_still_merged_once() {
    let (cluster, scratch) = (Cluster::start(small(WhenFull::Evict)), Scratch::new());
    cluster.fill_with(MAIN, |nth| (nth < 20_000).then(|| format!("HSET session:{nth} user {nth}")));
    cluster.redis(DATABASE, "RPUSH work a b");
    let file = cluster.back_up(scratch.folder(), &[]);
    cluster.flush();
    // All keys at once would take several times their memory.
    let (code, said) = cluster.run(&["import", &file, RUNBOOK, "--concurrency", "20"], "");
    assert!(code == 0 && said.contains("imported 20001 keys"), "{said:.2000}");
    assert_eq!(cluster.contents().len(), 20_001);
    cluster.redis(DATABASE, "LPOP work");
    cluster.restores(&file);
    assert_eq!(cluster.redis(DATABASE, "LLEN work"), ":1");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_cache_never_evicts_the_list_that_it_merges_into() {
    // The first list takes 60 % of the memory, and doesn't fit twice.
    for (length, fits) in [(1800, false), (1000, true)] {
        let cluster = Cluster::start(small(WhenFull::Evict));
        let scratch = Scratch::new();
        cluster.fill_with(MAIN, |nth| (nth < length).then(|| format!("RPUSH list {nth:01000}")));
        let file = cluster.back_up(scratch.folder(), &[]);
        cluster.redis(MAIN, "LSET list 0 newer");
        cluster.fill_with(MAIN, |nth| (nth < 2200 - length).then(|| format!("SET page:{nth} {nth:01000}")));
        let (_, said) = cluster.run(&["import", &file, RUNBOOK], "");
        assert_eq!(said.contains("the key is as it was"), !fits, "{length}: {said}");
        assert_eq!(cluster.redis(MAIN, "LLEN list"), format!(":{}", length + u64::from(fits)));
        assert_eq!(cluster.redis(MAIN, "LREM list 0 newer"), ":1");
    }
}

#[test]
fn the_parts_of_a_queue_are_not_evicted_while_it_is_restored() {
    let cluster = Cluster::start(small(WhenFull::Evict));
    let first = json!({"key_base64": "cQ==", "type": "list", "members": [{"text": "a"}], "more": true});
    let upload = cluster.send_part(0, "restore", &first)["upload"].clone();
    cluster.fill_with(DATABASE, |nth| (nth < 5000).then(|| format!("SET cached:{nth} {nth:02000} EX 5000")));
    let last = json!({"key_base64": "cQ==", "type": "list", "members": [{"text": "b"}], "offset": 1, "upload": upload});
    assert_eq!(cluster.send_part(0, "restore", &last), json!({"status": 204}));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_restore_gets_the_memory_that_a_killed_one_has_left_full() {
    let (cluster, scratch) = (Cluster::start(small(WhenFull::Refuse)), Scratch::new());
    cluster.fill_with(DATABASE, |nth| (nth < 2000).then(|| format!("RPUSH q {nth:01000}")));
    let file = cluster.back_up(scratch.folder(), &[]);
    cluster.flush();
    let members = vec![json!({"text": "v".repeat(1000)}); 1500];
    let first = json!({"key_base64": "cQ==", "type": "list", "members": members, "more": true});
    assert_eq!(cluster.send_part(0, "merge", &first)["status"], 202);
    cluster.restores(&file);
    assert_eq!(cluster.redis(DATABASE, "LLEN q"), ":2000");
}

#[test]
fn an_import_says_how_many_keys_all_nodes_have_evicted_for_it() {
    let cluster = Cluster::start(small(WhenFull::Evict));
    let lines: String =
        (0..3000).map(|nth| json!({"key": nth.to_string(), "text": "v".repeat(2000)}).to_string() + "\n").collect();
    let (code, said) = cluster.import(&[], lines);
    let evicted = said.split_once("has evicted ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<usize>().ok());
    let missing = 3000 - cluster.contents().len();
    // At least 1300 keys don't fit. One node leads only a third of all 3000.
    assert!(code == 1 && evicted.is_some_and(|evicted| (1150..=missing).contains(&evicted)), "{missing}: {said}");
    cluster.flush();
    // Earlier evictions don't count. But the nodes go on evicting until they have told each other that they have room again.
    cluster.retry(|| (cluster.import(&[], "key,value\na,1\n").0 == 0).then_some(()));
}

#[test]
fn bitmaps_are_restored_without_their_zeros() {
    let (cluster, scratch) = (Cluster::start(small(WhenFull::Refuse)), Scratch::new());
    for port in [MAIN, DATABASE] {
        cluster.fill_with(port, |nth| {
            (nth < 8).then(|| format!("SETBIT bitmap:{} {} 1", nth / 2, 1_000_000_000 >> (nth % 2)))
        });
        cluster.redis(port, "EXPIRE bitmap:0 4900");
    }
    cluster.redis(DATABASE, "SETBIT small 20000000 1");
    let (file, export) =
        (cluster.back_up(scratch.folder(), &[]), cluster.succeed(&["export", "--prefix", "small"], ""));
    cluster.flush();
    cluster.succeed(&["import", &file, RUNBOOK, "--dry-run"], "");
    cluster.restores(&file);
    for port in [MAIN, DATABASE] {
        let asked = ["STRLEN bitmap:3", "GETBIT bitmap:3 1000000000", "GETBIT bitmap:3 500000000", "GETBIT bitmap:3 7"];
        assert_eq!(asked.map(|command| cluster.redis(port, command)), [":125000001", ":1", ":1", ":0"]);
        assert!(cluster.redis(port, "TTL bitmap:0").starts_with(":4"));
    }
    assert_eq!(cluster.import(&[], export.replace("small", "one") + &export.replace("small", "two")).0, 0);
    assert_eq!(cluster.redis(DATABASE, "GETBIT two 20000000"), ":1");
}

#[test]
fn keys_that_cannot_be_restored_are_named_and_all_others_are_restored() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    cluster.fill_with(DATABASE, |nth| (nth < 9000).then(|| format!("SET key:{nth} {nth}")));
    ["SETBIT a 100000000 1", "SETRANGE b 5000 x", "SETRANGE c 5000 x"]
        .iter()
        .for_each(|command| _ = cluster.redis(DATABASE, command));
    let (file, other) =
        (cluster.back_up(scratch.folder(), &[]), Cluster::start(|config| config.limits.value_bytes = 4096));
    let (code, said) = other.run(&["import", &file, RUNBOOK], "");
    assert!(code == 1 && ["a", "b", "c"].iter().all(|key| said.contains(&format!(" {key} in database 0: "))), "{said}");
    assert_eq!(other.redis(DATABASE, "DBSIZE"), ":9000");
}

#[test]
fn a_last_part_can_be_repeated_at_another_node_after_a_worker_has_emptied_the_list() {
    let cluster = Cluster::new();
    for route in ["restore", "merge"] {
        let send = |node, part: &Value| cluster.send_part(node, route, part);
        let first = json!({"key_base64": "cQ==", "type": "list", "members": [{"text": route}], "more": true});
        let upload = send(0, &first)["upload"].clone();
        let last =
            json!({"key_base64": "cQ==", "type": "list", "members": [{"text": "b"}], "offset": 1, "upload": upload});
        assert_eq!(send(0, &last)["status"], 204);
        assert_eq!(cluster.redis(DATABASE, "LPOP q 5"), format!("[\"{route}\", \"b\"]"));
        assert_eq!(send(1, &last), json!({"status": 204}));
        assert_eq!(cluster.redis(DATABASE, "EXISTS q"), ":0");
    }
}

/// Does to the keys what FTP's rename does.
fn rename(client: &mut Http, from: &str, to: &str) {
    let mut ask = |head: String, body: &[u8]| client.ask(&head, body).expect("the node answers");
    let manifest = ask(format!("GET /v1/kv/files/{from}"), b"");
    if let Some(upload) = manifest.json()["segments"][0]["upload"].as_str() {
        let record = json!({"state": "settled", "paths": [to]}).to_string();
        ask(format!("PUT /v1/kv/%F4%8F%BF%BFuploads/{upload}"), record.as_bytes());
    }
    ask(format!("PUT /v1/kv/files/{to}\r\nContent-Type: {}", manifest.header("content-type")), &manifest.body);
    assert_eq!(ask(format!("DELETE /v1/kv/files/{from}"), b"").status, 204);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn files_that_are_replaced_moved_or_added_during_a_backup_are_in_it_in_one_version() {
    let (cluster, scratch) = (Cluster::start(|config| config.limits.value_bytes = 4096), Scratch::new());
    let version = |byte: u8| vec![byte; 10_000];
    for nth in 0..20 {
        let files = [
            ("replaced", version(1)),
            ("moving", version(1)),
            ("staged", version(3)),
            ("public", version(1)),
            ("empty", vec![]),
        ];
        for (kind, contents) in files {
            assert_eq!(cluster.ask(0, &format!("PUT /v1/files/{kind}{nth}"), &contents).status, 201);
        }
    }
    let (mut client, mut is_changed) = (cluster.client(0), false);
    let url = proxy(cluster.ports[0].gateway, move |bytes| {
        if bytes.ends_with(b"partition=32") && !std::mem::replace(&mut is_changed, true) {
            for nth in 0..20 {
                for kind in ["replaced", "added", "brief"] {
                    client.ask(&format!("PUT /v1/files/{kind}{nth}"), &version(2)).expect("the node answers");
                }
                for (from, to) in [("moving", "moved"), ("staged", "public"), ("empty", "void")] {
                    rename(&mut client, &format!("{from}{nth}"), &format!("{to}{nth}"));
                }
            }
        } else if bytes.ends_with(b"partition=63") {
            (0..20).for_each(|nth| _ = client.ask(&format!("DELETE /v1/files/brief{nth}"), b""));
        }
        true
    });
    let (code, said) = run_at(&url, &["backup", scratch.folder().to_str().expect("it is text")]);
    assert!(code == 0 && !said.contains("not in it"), "{said}");
    assert_eq!(cluster.ask(0, "GET /v1/files/moved19", b"").status, 200, "the files have changed");
    let (file, other) = (said.lines().next().expect("a path"), Cluster::new());
    other.succeed(&["import", file, "--dry-run"], "");
    other.restores(file);
    let body = |name: String| other.ask(0, &format!("GET /v1/files/{name}"), b"").body;
    for nth in 0..20 {
        assert!([version(1), version(2)].contains(&body(format!("replaced{nth}"))), "{nth}");
        assert!([body(format!("moving{nth}")), body(format!("moved{nth}"))].contains(&version(1)), "{nth}");
        assert!([body(format!("staged{nth}")), body(format!("public{nth}"))].contains(&version(3)), "{nth}");
        assert!([body(format!("empty{nth}")), body(format!("void{nth}"))].contains(&vec![]), "{nth}");
    }
}

#[test]
fn an_export_for_redis_names_and_leaves_out_the_libraries_that_redis_refuses() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let libraries = [
        ("sound", "local unit, level = ('x'):upper(), redis.LOG_DEBUG"),
        ("global", "local floor = math.floor"),
        ("member", "local call = redis.call"),
    ];
    for (name, top) in libraries {
        let code =
            format!("#!lua name={name}\n{top}\nredis.register_function('{name}', function() return math.floor(1) end)");
        assert!(cluster.ask(0, "POST /v1/functions", code.as_bytes()).status < 300);
    }
    cluster.redis(DATABASE, "SET greeting hello");
    for format in ["rdb", "redis"] {
        let (code, said) = cluster.run(&["export", "--format", format, "--output", &scratch.file_name(format)], "");
        let reasons = ["library global is left out", ":2: it uses math outside", "it uses redis.call outside"];
        assert!(code == 1 && reasons.iter().all(|reason| said.contains(reason)), "{said}");
        let file = String::from_utf8_lossy(&std::fs::read(scratch.file(format)).expect("it is written")).into_owned();
        let has = ["hello", "name=sound", "name=global", "name=member"].map(|text| file.contains(text));
        assert_eq!(has, [true, true, false, false], "{format}");
    }
}

#[test]
fn a_backup_that_is_packed_or_has_lost_its_beginning_is_named_and_stores_nothing() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let table: String = (0..300).map(|nth| format!("junk{nth},{nth}\n")).collect();
    assert_eq!(cluster.ask(0, "PUT /v1/db/0/kv/table", table.as_bytes()).status, 201);
    let sound = std::fs::read(cluster.back_up(scratch.folder(), &[])).expect("it is there");
    cluster.flush();
    let in_table = sound.windows(6).position(|bytes| bytes == b"junk5,").expect("the value is in it");
    for (input, cause) in [
        (sound[in_table..].to_vec(), "a backup whose beginning is missing"),
        (sound[1..].to_vec(), "a backup whose beginning is missing"),
        (b"a,1\nb,2\n\0\x01\xff,\x02".to_vec(), "it is no text"),
        (b"\xfd7zXZ\0\0\x04\xe6,\xd6\n".to_vec(), "packed with xz"),
        (b"\x28\xb5\x2f\xfd\x04,\x58\n".to_vec(), "packed with zstd"),
        (b"BZh91AY&SY\xc1,\x80\n".to_vec(), "packed with bzip2"),
    ] {
        let (code, said) = cluster.import(&["--continue-on-error"], input);
        assert!(code == 1 && said.contains(cause) && said.contains("Nothing was stored"), "{cause}: {said:.500}");
    }
    assert_eq!(cluster.contents(), [""; 0]);
}
