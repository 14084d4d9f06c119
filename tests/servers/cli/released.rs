//! Real nodes read what release 0.2.0 left on disk.
//!
//! `tests/upgrades/0.2.0/` has what the released program wrote of one cluster with three nodes and four partitions: an
//! export, an export with `--text`, and each node's kept file. The value of `session` expires after a hundred years.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate::config::{Config, Ports, TimingConfig};
use jumpgate::server::{Server, Sockets};
use jumpgate_types::base::Slot;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{Run, Scratch, program, run_command};

/// Longer than anything here takes on a busy machine.
const PATIENCE: Duration = Duration::from_secs(90);

fn released(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrades/0.2.0").join(name)
}

/// Three nodes that end when this value is dropped.
struct Cluster {
    servers: Vec<Server>,
    url: String,
    runtime: Runtime,
}

impl Cluster {
    fn start(keep: Option<&Path>) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let sockets: Vec<Sockets> = (0..3).map(|_| Sockets::bind_loopback(0).expect("free ports")).collect();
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
        let cluster = Self { servers, url: format!("http://127.0.0.1:{}", ports[0].gateway), runtime };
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

    /// Checks that the cluster has the records of the released export, and finds each by its key.
    fn assert_has_the_released_records(&self) {
        let export = self.run(&["export"]);
        assert_eq!(export.code, 0, "{}", export.stderr);
        let expected = records(&std::fs::read_to_string(released("export.ndjson")).expect("it is in the repository"));
        assert_eq!(records(export.text()), expected);
        // A listing would also find a key in the wrong partition.
        for key in expected.iter().filter_map(|record| record["key"].as_str()) {
            assert_eq!(self.run(&["get", key]).code, 0, "{key}");
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let servers = std::mem::take(&mut self.servers);
        self.runtime.block_on(futures_util::future::join_all(servers.into_iter().map(Server::stop)));
    }
}

/// The records of an export, without what changes by itself: times, and the counter in an upload's record.
fn records(export: &str) -> Vec<Value> {
    let record = |line: &str| {
        let mut record: Value = serde_json::from_str(line).expect("a line of JSON");
        let fields = record.as_object_mut().expect("an object");
        fields.remove("expires_at_ms");
        if let Some(ttl_ms) = fields.get_mut("ttl_ms") {
            *ttl_ms = true.into();
        }
        if fields["key"].as_str().is_some_and(|key| key.starts_with(jumpgate_types::api::UPLOADS)) {
            fields.remove("value");
        }
        record
    };
    export.lines().map(record).collect()
}

#[test]
fn a_cluster_continues_with_the_files_that_0_2_0_kept() {
    let scratch = Scratch::new();
    for name in ["n1.kept", "n2.kept", "n3.kept"] {
        std::fs::copy(released(name), scratch.file(name)).expect("it is in the repository");
    }
    Cluster::start(Some(scratch.folder())).assert_has_the_released_records();
}

#[test]
fn exports_of_0_2_0_are_imported() {
    for name in ["export.ndjson", "export-text.ndjson"] {
        let cluster = Cluster::start(None);
        let import = cluster.run(&["import", released(name).to_str().expect("a path of text")]);
        assert!(import.code == 0 && import.text().starts_with("imported 16 keys in "), "{import:?}");
        cluster.assert_has_the_released_records();
    }
}
