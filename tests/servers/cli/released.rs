//! Real nodes read what releases 0.2.0 and 0.3.0 left on disk.
//!
//! `tests/upgrades/` has what each released program wrote of one cluster with three nodes and four partitions: an
//! export, an export with `--text`, and each node's kept file. What expires does so after a hundred years.
//!
//! In 0.3.0, the first job of the list `jobs` was held all the time, for a worker that didn't read it. The collections whose
//! names begin with `large:` have rows, because one of their members is long.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate::config::{Config, Ports, TimingConfig};
use jumpgate::server::{Server, Sockets};
use jumpgate_testing::bank::redis::{Redis, Reply};
use jumpgate_testing::processes::until_within;
use jumpgate_types::base::Slot;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{Run, Scratch, program, run_command};

/// Longer than anything here takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);
/// The digest of `return 7`, which the cluster of 0.3.0 had loaded.
const LOADED_SCRIPT: &str = "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9";

fn released(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrades").join(release).join(name)
}

/// Three nodes that end when this value is dropped.
struct Cluster {
    servers: Vec<Server>,
    url: String,
    standalone_port: u16,
    runtime: Runtime,
}

impl Cluster {
    fn start(keep: Option<&Path>) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let bind = |_| Sockets::bind_loopback(0).and_then(|it| it.with_redis_standalone(0)).expect("free ports");
        let sockets: Vec<Sockets> = (0..3).map(bind).collect();
        let standalone_port = sockets[0].redis_standalone_port().expect("it is bound");
        let ports: Vec<Ports> = sockets.iter().map(|sockets| sockets.ports().expect("they are bound")).collect();
        let mut config = Config::loopback("released", &ports);
        config.cluster.partitions = 4;
        config.cluster.keep = keep.map(Path::to_owned);
        // Long times, so that a busy machine causes no failover.
        config.timing = TimingConfig {
            heartbeat: Some(Duration::from_millis(50)),
            election: Some(Duration::from_millis(800)),
            lease: Some(Duration::from_millis(600)),
            down: Some(Duration::from_millis(700)),
        };
        let servers = {
            let _inside = runtime.enter();
            let start = |(slot, sockets)| Server::start(&config, Slot(slot), sockets, Arc::new(|_, _| {}));
            (0..).zip(sockets).map(start).collect::<Result<_, _>>().expect("they start")
        };
        let cluster = Self { servers, url: format!("http://127.0.0.1:{}", ports[0].gateway), standalone_port, runtime };
        let end = Instant::now() + PATIENCE;
        while cluster.run(&["health"]).code != 0 {
            assert!(Instant::now() < end, "the cluster isn't ready in {PATIENCE:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
        cluster
    }

    fn run(&self, arguments: &[&str]) -> Run {
        let mut command = program(arguments);
        command.args(["--url", &self.url, "--timeout", "60s"]);
        run_command(command, b"")
    }

    /// The reply at the standalone port.
    fn ask(&self, database: u8, command: &[&str]) -> Reply {
        let mut redis = Redis::new(self.standalone_port, Some(database));
        until_within(PATIENCE, &format!("{command:?} is answered"), || redis.ask(command).ok())
    }

    /// Checks that the cluster has the records of the released export. Returns them.
    fn assert_exports_like(&self, release: &str) -> Vec<Value> {
        let export = self.run(&["export"]);
        assert_eq!(export.code, 0, "{}", export.stderr);
        let expected =
            records(&std::fs::read_to_string(released(release, "export.ndjson")).expect("it is in the repository"));
        assert_eq!(records(export.text()), expected);
        expected
    }

    fn assert_has_the_records_of_0_2_0(&self) {
        // A listing would also find a key in the wrong partition.
        for key in self.assert_exports_like("0.2.0").iter().filter_map(|record| record["key"].as_str()) {
            assert_eq!(self.run(&["get", key]).code, 0, "{key}");
        }
    }

    fn assert_has_the_records_of_0_3_0(&self) {
        let is_back = || (self.ask(0, &["LLEN", "jobs"]) == Reply::text("2")).then_some(());
        until_within(PATIENCE, "the held job is in its list", is_back);
        self.assert_exports_like("0.3.0");
        assert_eq!(self.run(&["get", "plain"]).code, 0);
        // An export would also find a row at the wrong address.
        let asked: [(u8, &[&str], &str); 8] = [
            (1, &["HGET", "large:hash", "a"], "1"),
            (1, &["LINDEX", "large:list", "1"], "a"),
            (1, &["SISMEMBER", "large:set", "a"], "1"),
            (1, &["ZSCORE", "large:zset", "a"], "1.5"),
            (1, &["ZRANK", "large:zset", "a"], "1"),
            (15, &["GET", "plain"], "fifteen"),
            (15, &["XLEN", "stream"], "3"),
            (15, &["XGROUP", "DELCONSUMER", "stream", "group", "worker"], "1"),
        ];
        for (database, command, expected) in asked {
            assert_eq!(self.ask(database, command), Reply::text(expected), "{command:?}");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let servers = std::mem::take(&mut self.servers);
        self.runtime.block_on(futures_util::future::join_all(servers.into_iter().map(Server::stop)));
    }
}

/// The records of an export, without what changes by itself: times, and the counter in an upload's record. A
/// collection is one record, however many lines it has.
fn records(export: &str) -> Vec<Value> {
    let record = |line: &str| {
        let mut record: Value = serde_json::from_str(line).expect("a line of JSON");
        let fields = record.as_object_mut().expect("an object");
        fields.remove("expires_at_ms");
        if let Some(ttl_ms) = fields.get_mut("ttl_ms") {
            *ttl_ms = true.into();
        }
        if fields.get("key").and_then(Value::as_str).is_some_and(|key| key.starts_with(jumpgate_types::api::UPLOADS)) {
            fields.remove("value");
        }
        record
    };
    let mut records: Vec<Value> = Vec::new();
    for mut record in export.lines().map(record) {
        match records.last_mut().filter(|last| last["more"] == true) {
            Some(last) => {
                let members = record["members"].as_array_mut().expect("a further line has members");
                last["members"].as_array_mut().expect("so has the first").append(members);
                if record["more"] != true {
                    last.as_object_mut().expect("an object").remove("more");
                }
            }
            None => records.push(record),
        }
    }
    records
}

fn kept_by(release: &str) -> Scratch {
    let scratch = Scratch::new();
    for name in ["n1.kept", "n2.kept", "n3.kept"] {
        std::fs::copy(released(release, name), scratch.file(name)).expect("it is in the repository");
    }
    scratch
}

/// Imports each export of `release` into a new cluster, and checks that one.
fn import_exports(release: &str, keys: usize, check: fn(&Cluster)) {
    for name in ["export.ndjson", "export-text.ndjson"] {
        let cluster = Cluster::start(None);
        let import = cluster.run(&["import", released(release, name).to_str().expect("a path of text")]);
        assert!(import.code == 0 && import.text().starts_with(&format!("imported {keys} keys in ")), "{import:?}");
        check(&cluster);
    }
}

#[test]
fn a_cluster_continues_with_the_files_that_0_2_0_kept() {
    let kept = kept_by("0.2.0");
    Cluster::start(Some(kept.folder())).assert_has_the_records_of_0_2_0();
}

#[test]
fn exports_of_0_2_0_are_imported() {
    import_exports("0.2.0", 16, Cluster::assert_has_the_records_of_0_2_0);
}

#[test]
fn a_cluster_continues_with_the_files_that_0_3_0_kept() {
    let kept = kept_by("0.3.0");
    let cluster = Cluster::start(Some(kept.folder()));
    cluster.assert_has_the_records_of_0_3_0();
    assert_eq!(cluster.ask(0, &["EVALSHA", LOADED_SCRIPT, "0"]), Reply::text("7"));
}

#[test]
fn exports_of_0_3_0_are_imported() {
    import_exports("0.3.0", 20, Cluster::assert_has_the_records_of_0_3_0);
}
