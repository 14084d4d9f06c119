//! Real nodes read what releases 0.2.0 to 0.7.0 left on disk.
//!
//! `tests/upgrades/` has what each released program wrote of one cluster with three nodes and four partitions: an
//! export, an export with `--text`, and each node's kept file. What expires does so after a hundred years.
//!
//! In 0.3.0, the first job of the list `jobs` was held all the time, for a worker that didn't read it. The collections whose
//! names begin with `large:` have rows, because one of their members is long.
//!
//! 0.4.0 also took a backup, and wrote journals. Those in `killed` are from after a kill of all nodes, and have every kind of entry:
//! the cluster had been killed before, one node had been drained, and each type was changed after that. `stopped` has what the next
//! run left at its planned stop. The cluster had merged `merged.ndjson`; its ledger was changed to remember that for long.
//!
//! The cluster of 0.5.0 imported the export of 0.4.0, and was killed. Its second run got a third library and the keys of database 4,
//! and database 3 followed a Redis until the import was killed. `killed` and `stopped` are as for 0.4.0, with promise files.
//! `redis-server` is the folder of the program under that name, which has loaded a dump, changed a key, and was killed.
//!
//! The cluster of 0.6.0 had three zones and a chosen primary. It imported the export of 0.5.0, and was killed. Its second run got
//! the keys of database 5. `waiting` is from five nodes with zones and two copies: n1 and n5, which held database 1, were killed
//! some seconds before the others. As `redis-server` with `appendonly`, the program loaded a dump of Redis, saved, changed a
//! key, and was killed. Then it ran again, and was stopped.
//!
//! The cluster of 0.7.0 had `sync = "always"`. It imported the export of 0.6.0, and was killed. Its second run got the keys of
//! database 6. `forced` is from three nodes with three copies: n3 was killed before a key changed, and then ran alone after
//! `init --force`. The folders of `redis-server` were made as for 0.6.0, but the second run changed the key once more.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use jumpgate::config::{Config, Replicas};
use jumpgate_testing::bank::redis::{Redis, Reply};
use jumpgate_testing::cluster::{Builder, InProcess};
use jumpgate_testing::processes::{PortBlock, Process};
use jumpgate_testing::wait::until;
use jumpgate_types::base::Level;
use serde_json::{Value, json};

use super::{Run, Scratch, program, run_command};

/// The digest of `return 7`, which the clusters from 0.3.0 on had loaded.
const LOADED_SCRIPT: &str = "59b6ab2fbe0ee4b25733de0f62e6cda4899ef8e9";

fn released(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/upgrades").join(release).join(name)
}

fn released_name(release: &str, name: &str) -> String {
    released(release, name).to_str().expect("a path of text").to_owned()
}

/// Three nodes that end when this value is dropped.
struct Cluster(InProcess);

impl Cluster {
    fn start(keep: Option<&Path>) -> Self {
        Self::start_with(Level::NEWEST, |config| config.cluster.keep = keep.map(Path::to_owned))
    }

    /// Nodes that know levels up to `level_max`.
    fn start_with(level_max: Level, change: impl FnOnce(&mut Config)) -> Self {
        Self(Builder::new("released", 3).partitions(4).level(level_max).with_redis_standalone().start(change))
    }

    fn run(&self, arguments: &[&str]) -> Run {
        let mut command = program(arguments);
        command.args(["--url", &self.0.config.nodes[0].advertise, "--timeout", "60s"]);
        run_command(command, b"")
    }

    /// The reply at the standalone port.
    fn ask(&self, database: u8, command: &[&str]) -> Reply {
        let mut redis = Redis::new(self.0.redis_standalone_port(0), Some(database));
        until(&format!("{command:?} is answered"), || redis.ask(command).ok())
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
        until("the held job is in its list", is_back);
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

    fn assert_has_the_records_of_0_4_0(&self) {
        self.assert_exports_like("0.4.0");
        self.assert_serves_the_records_of_0_4_0();
    }

    fn assert_has_the_records_of_0_5_0(&self) {
        self.assert_exports_like("0.5.0");
        self.assert_serves_the_records_of_0_4_0();
        assert_eq!(self.ask(0, &["FCALL", "five", "0"]), Reply::text("5"));
        assert_eq!(self.ask(4, &["XGROUP", "DELCONSUMER", "s", "g", "w"]), Reply::text("2"));
    }

    fn assert_continues_the_cluster_of_0_5_0(&self) {
        self.assert_has_the_records_of_0_5_0();
        assert_eq!(self.ask(0, &["EVALSHA", LOADED_SCRIPT, "0"]), Reply::text("7"));
        assert_eq!(self.0.core(0).level(), Level::FIFTH, "no operator has finished the upgrade");
        let write = Redis::new(self.0.redis_standalone_port(0), Some(3)).ask(&["INCR", "followed"]);
        assert!(write.is_err(), "database 3 follows a Redis, but has answered {write:?}");
        let unfollow = self.run(&["import", "--unfollow"]);
        assert_eq!(unfollow.code, 0, "{unfollow:?}");
        assert_eq!(self.ask(3, &["INCR", "followed"]), Reply::text("3"));
    }

    fn assert_has_the_records_of_0_6_0(&self) {
        self.assert_exports_like("0.6.0");
        self.assert_serves_the_records_of_0_4_0();
        assert_eq!(self.ask(5, &["GET", "twice"]), Reply::text("2"));
    }

    fn assert_continues_the_cluster_of_0_6_0(&self) {
        self.assert_has_the_records_of_0_6_0();
        assert_eq!(self.ask(0, &["EVALSHA", LOADED_SCRIPT, "0"]), Reply::text("7"));
        assert_eq!(self.0.core(0).level(), Level::SIXTH, "no operator has finished the upgrade");
    }

    fn assert_has_the_records_of_0_7_0(&self) {
        self.assert_exports_like("0.7.0");
        self.assert_serves_the_records_of_0_4_0();
        assert_eq!(self.ask(6, &["GET", "synced"]), Reply::text("2"));
    }

    fn assert_continues_the_cluster_of_0_7_0(&self) {
        self.assert_has_the_records_of_0_7_0();
        assert_eq!(self.ask(0, &["EVALSHA", LOADED_SCRIPT, "0"]), Reply::text("7"));
        assert_eq!(self.0.core(0).level(), Level::SEVENTH, "no operator has finished the upgrade");
    }

    fn assert_serves_the_records_of_0_4_0(&self) {
        let mut http = self.0.http(0);
        let mut get = |path: &str| http.ask(&format!("GET /v1/{path}"), b"").expect("an answer").body;
        assert_eq!(get("files/docs/notes.txt"), b"an uploaded file\n");
        let bitmap = get("kv/bitmap");
        let set_bytes: Vec<_> = bitmap.into_iter().enumerate().filter(|(_, byte)| *byte != 0).collect();
        assert_eq!(set_bytes, [(0, 1), (5000, 128), (66_250, 128)]);
        let deadlines = self.ask(1, &["HPEXPIRETIME", "large:fields", "FIELDS", "4", "a", "b", "long", "expired"]);
        assert_eq!(deadlines.numbers(), Ok(vec![4_900_000_000_000, 4_900_000_000_001, -1, -2]));
        let asked: [(u8, &[&str], &str); 12] = [
            (0, &["FCALL_RO", "seven", "0"], "7"),
            (0, &["FCALL", "greet", "0"], "hello"),
            (0, &["PFCOUNT", "visitors"], "3"),
            (1, &["HGET", "large:fields", "a"], "1"),
            (1, &["LINDEX", "large:list", "1"], "a"),
            (1, &["SISMEMBER", "large:set", "a"], "1"),
            (1, &["ZRANK", "large:zset", "a"], "1"),
            (1, &["APPEND", "long", "!"], "66011"),
            (1, &["GETRANGE", "long", "66000", "-1"], "middlelast!"),
            (2, &["DBSIZE"], "0"),
            (15, &["XLEN", "stream"], "3"),
            (15, &["XGROUP", "DELCONSUMER", "stream", "group", "worker"], "1"),
        ];
        for (database, command, expected) in asked {
            assert_eq!(self.ask(database, command), Reply::text(expected), "{command:?}");
        }
    }

    /// Checks also what no export or backup has.
    fn assert_continues_the_cluster_of_0_4_0(&self) {
        let merge = self.run(&["import", "--merge", &released_name("0.4.0", "merged.ndjson")]);
        assert!(merge.code == 0 && merge.text().contains("1 were merged before"), "{merge:?}");
        self.assert_has_the_records_of_0_4_0();
        assert_eq!(self.ask(0, &["EVALSHA", LOADED_SCRIPT, "0"]), Reply::text("7"));
        let status = until("the status has the last backup", || {
            let status: Value = serde_json::from_str(self.run(&["status", "--json"]).text()).ok()?;
            status["backup"].is_object().then_some(status)
        });
        assert_eq!(status["backup"]["keys"], 16);
        assert_eq!(status["level"], 4, "no operator has finished the upgrade");
    }
}

/// The records of an export, without what changes by itself: times, and the counter in an upload's record. A
/// collection is one record, however many lines it has.
fn records(export: &str) -> Vec<Value> {
    let record = |line: &str| {
        let mut record: Value = serde_json::from_str(line).expect("a line of JSON");
        let fields = record.as_object_mut().expect("an object");
        fields.remove("expires_at_ms");
        fields.remove("read_at_ms");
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
        let import = cluster.run(&["import", &released_name(release, name)]);
        assert!(import.code == 0 && import.text().starts_with(&format!("imported {keys} keys in ")), "{import:?}");
        assert!(!import.stderr.contains("base64"), "{}", import.stderr);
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

/// A copy of the files in a `folder` of `release` whose names contain `part`.
fn left_by(release: &str, folder: &str, part: &str) -> Scratch {
    let scratch = Scratch::new();
    for file in std::fs::read_dir(released(release, folder)).expect("it is in the repository") {
        let file = file.expect("a file");
        if let Some(name) = file.file_name().to_str().filter(|name| name.contains(part)) {
            std::fs::copy(file.path(), scratch.file(name)).expect("it is small");
        }
    }
    scratch
}

fn start_with_journals(files: &Scratch) -> Cluster {
    Cluster::start_with(Level::NEWEST, |config| config.cluster.journal = Some(files.folder().to_owned()))
}

#[test]
fn a_cluster_continues_with_the_journals_of_0_4_0() {
    let journals = left_by("0.4.0", "killed", ".journal.");
    let cluster = start_with_journals(&journals);
    cluster.assert_continues_the_cluster_of_0_4_0();
    assert_are_replaced(&journals);
}

/// The other copies would hide a file that is read only in part. Its node would set it aside.
fn assert_are_replaced(journals: &Scratch) {
    let names = until("the released journals are replaced", || {
        let files = std::fs::read_dir(journals.folder()).ok()?.flatten();
        let mut names: Vec<_> = files.map(|file| file.file_name().to_string_lossy().into_owned()).collect();
        names.retain(|name| !name.ends_with(".promise"));
        names.sort();
        names.iter().all(|name| !name.ends_with(".journal.2")).then_some(names)
    });
    assert_eq!(names, ["n1.journal.3", "n2.journal.3", "n3.journal.3"]);
}

#[test]
fn a_cluster_continues_with_the_files_that_0_4_0_kept() {
    let kept = left_by("0.4.0", "stopped", ".kept");
    Cluster::start(Some(kept.folder())).assert_continues_the_cluster_of_0_4_0();
}

#[test]
fn a_cluster_continues_with_the_kept_files_of_0_4_0_beside_its_journals() {
    let files = left_by("0.4.0", "stopped", ".");
    start_with_journals(&files).assert_continues_the_cluster_of_0_4_0();
}

#[test]
fn exports_of_0_4_0_are_imported() {
    import_exports("0.4.0", 18, Cluster::assert_has_the_records_of_0_4_0);
}

#[test]
fn a_backup_of_0_4_0_is_restored_before_and_after_an_upgrade_is_finished() {
    for level in [Level::FOURTH, Level::NEWEST] {
        let cluster = Cluster::start_with(level, |_| {});
        let import = cluster.run(&["import", "--merge", &released_name("0.4.0", "released.backup")]);
        assert_eq!(import.code, 0, "at level {level}: {import:?}");
        cluster.assert_has_the_records_of_0_4_0();
    }
}

#[test]
fn a_cluster_continues_with_the_journals_of_0_5_0() {
    let journals = left_by("0.5.0", "killed", ".journal.");
    let cluster = start_with_journals(&journals);
    cluster.assert_continues_the_cluster_of_0_5_0();
    assert_are_replaced(&journals);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_majority_continues_with_the_promise_files_of_0_5_0() {
    let journals = left_by("0.5.0", "killed", ".journal.");
    let mut nodes = Builder::new("released", 3).partitions(4).with_redis_standalone().bind();
    nodes.config.cluster.journal = Some(journals.folder().to_owned());
    nodes.start_node(0);
    nodes.start_node(1);
    nodes.wait_until_ready();
    Cluster(nodes).assert_exports_like("0.5.0");
}

#[test]
fn a_cluster_continues_with_the_files_that_0_5_0_kept() {
    let kept = left_by("0.5.0", "stopped", ".kept");
    Cluster::start(Some(kept.folder())).assert_continues_the_cluster_of_0_5_0();
}

#[test]
fn a_cluster_continues_with_the_kept_files_of_0_5_0_beside_its_journals() {
    let files = left_by("0.5.0", "stopped", ".");
    start_with_journals(&files).assert_continues_the_cluster_of_0_5_0();
}

#[test]
fn a_cluster_with_journals_fetches_the_files_that_0_5_0_kept_in_memory() {
    let [memory, disk] = Scratch::in_memory_and_on_disk();
    let kept = ["n1.kept", "n2.kept", "n3.kept"];
    for name in kept {
        std::fs::copy(released("0.5.0", "stopped").join(name), memory.file(name)).expect("it is small");
    }
    // Without the journals' own files, so that only the kept files can have the data.
    let cluster = Cluster::start_with(Level::NEWEST, |config| {
        config.cluster.keep = Some(memory.folder().to_owned());
        config.cluster.journal = Some(disk.folder().to_owned());
    });
    cluster.assert_continues_the_cluster_of_0_5_0();
    assert!(kept.iter().all(|name| !memory.file(name).exists()));
}

#[test]
fn exports_of_0_5_0_are_imported() {
    import_exports("0.5.0", 22, Cluster::assert_has_the_records_of_0_5_0);
}

#[test]
fn a_backup_of_0_5_0_is_restored_before_and_after_an_upgrade_is_finished() {
    for level in [Level::FIFTH, Level::NEWEST] {
        let cluster = Cluster::start_with(level, |_| {});
        let import = cluster.run(&["import", "--merge", &released_name("0.5.0", "released.backup")]);
        assert_eq!(import.code, 0, "at level {level}: {import:?}");
        cluster.assert_has_the_records_of_0_5_0();
    }
}

#[test]
fn redis_server_continues_in_the_folder_of_0_5_0() {
    let folder = left_by("0.5.0", "redis-server", ".");
    let journal = left_by("0.5.0", "redis-server/jumpgate", ".");
    std::fs::rename(journal.folder(), folder.file("jumpgate")).expect("both are on one disk");
    let ports = PortBlock::claim();
    let port = ports.first() + 1;
    let _server = start_redis_server(&folder, port, &[]);
    let value = until("it serves", || Redis::new(port, Some(3)).ask(&["GET", "followed"]).ok());
    assert_eq!(value, Reply::text("3"), "the dump has 2");
}

fn start_redis_server(folder: &Scratch, port: u16, options: &[&str]) -> Process {
    let mut command = program(&["redis-server", "--port", &port.to_string(), "--dir"]);
    command.arg(folder.folder()).args(options);
    Process::start(command, folder, "server")
}

#[test]
fn a_token_of_0_5_0_reaches_only_its_database() {
    let folder = left_by("0.5.0", ".", "tokens");
    std::fs::set_permissions(folder.file("tokens"), Permissions::from_mode(0o600)).expect("it is ours");
    let cluster =
        Cluster::start_with(Level::NEWEST, |config| config.security.tokens_file = Some(folder.file("tokens")));
    let put = |database| cluster.run(&["put", "key", "value", "--db", database, "--token", "only-for-this-test"]);
    assert_eq!(["2", "3"].map(|database| put(database).code == 0), [true, false]);
}

#[test]
fn a_cluster_continues_with_the_journals_of_0_6_0() {
    let journals = left_by("0.6.0", "killed", ".journal.");
    let cluster = start_with_journals(&journals);
    cluster.assert_continues_the_cluster_of_0_6_0();
    assert_are_replaced(&journals);
}

#[test]
fn a_partition_waits_for_its_last_set_in_the_journals_of_0_6_0() {
    let journals = left_by("0.6.0", "waiting", ".journal.");
    let mut nodes = Builder::new("released", 5).partitions(4).with_redis_standalone().bind();
    nodes.config.cluster.journal = Some(journals.folder().to_owned());
    nodes.config.cluster.replicas = Replicas::Number(2);
    (1..=3).for_each(|node| nodes.start_node(node));
    let port = nodes.redis_standalone_port(1);
    let read = |database| until("it is served", || Redis::new(port, Some(database)).ask(&["GET", "key"]).ok());
    assert_eq!(read(0), Reply::text("late"));
    let awaited = until("the status names the holders", || {
        let status: Value = serde_json::from_slice(&nodes.http(1).ask("GET /v1/cluster", b"").ok()?.body).ok()?;
        status["journal"]["waiting"]["awaited"].as_array().filter(|names| !names.is_empty()).cloned()
    });
    assert_eq!(awaited, ["n1", "n5"]);
    nodes.start_node(0);
    nodes.start_node(4);
    assert_eq!(read(1), Reply::text("early"));
}

#[test]
fn a_cluster_continues_with_the_files_that_0_6_0_kept() {
    let kept = left_by("0.6.0", "stopped", ".kept");
    Cluster::start(Some(kept.folder())).assert_continues_the_cluster_of_0_6_0();
}

#[test]
fn a_cluster_continues_with_the_kept_files_of_0_6_0_beside_its_journals() {
    let files = left_by("0.6.0", "stopped", ".");
    start_with_journals(&files).assert_continues_the_cluster_of_0_6_0();
}

#[test]
fn exports_of_0_6_0_are_imported() {
    import_exports("0.6.0", 26, Cluster::assert_has_the_records_of_0_6_0);
}

#[test]
fn a_backup_of_0_6_0_is_restored_before_and_after_an_upgrade_is_finished() {
    for level in [Level::SIXTH, Level::NEWEST] {
        let cluster = Cluster::start_with(level, |_| {});
        let import = cluster.run(&["import", "--merge", &released_name("0.6.0", "released.backup")]);
        assert_eq!(import.code, 0, "at level {level}: {import:?}");
        cluster.assert_has_the_records_of_0_6_0();
    }
}

/// A copy of the folder `name` of `redis-server`, with the journal of the folder `journal_of`.
fn redis_folder(release: &str, name: &str, journal_of: &str) -> Scratch {
    let folder = left_by(release, name, ".");
    for (outer, inner) in [(journal_of, "jumpgate"), (name, "appendonlydir"), (name, "before-jumpgate")] {
        let copy = left_by(release, &format!("{outer}/{inner}"), ".");
        std::fs::rename(copy.folder(), folder.file(inner)).expect("both are on one disk");
    }
    folder
}

#[test]
fn redis_server_continues_in_the_folders_of_0_6_0_and_replaces_their_saves() {
    // After a kill, only a save's time shows whether the journal has all of it.
    for (name, is_save_old, kept_files) in
        [("redis-server-killed", true, 1), ("redis-server-killed", false, 3), ("redis-server-stopped", false, 1)]
    {
        let folder = redis_folder("0.6.0", name, name);
        if is_save_old {
            let parts = std::fs::read_dir(folder.file("appendonlydir")).expect("it was copied").flatten();
            for path in parts.map(|part| part.path()).chain(["appendonlydir", "dump.rdb"].map(|name| folder.file(name)))
            {
                let file = std::fs::File::open(path).expect("it is ours");
                file.set_modified(std::time::UNIX_EPOCH).expect("it is ours");
            }
        }
        let ports = PortBlock::claim();
        let port = ports.first() + 1;
        let _server = start_redis_server(&folder, port, &["--appendonly", "yes"]);
        let ask = |command: &[&str]| until("it answers", || Redis::new(port, Some(3)).ask(command).ok());
        assert_eq!(ask(&["GET", "followed"]), Reply::text("4"), "{name}");
        ask(&["SAVE"]);
        let set_aside = std::fs::read_dir(folder.file("before-jumpgate")).expect("it was copied");
        assert_eq!(set_aside.count(), kept_files, "in {name}: the dump of Redis, and saves that may be newer");
    }
}

#[test]
fn a_cluster_continues_with_the_journals_of_0_7_0() {
    let journals = left_by("0.7.0", "killed", ".journal.");
    let cluster = start_with_journals(&journals);
    cluster.assert_continues_the_cluster_of_0_7_0();
    assert_are_replaced(&journals);
}

#[test]
fn a_force_in_the_journals_of_0_7_0_lets_the_operator_choose() {
    let journals = left_by("0.7.0", "forced", ".journal.");
    let mut nodes = Builder::new("released", 3).partitions(4).with_redis_standalone().bind();
    nodes.config.cluster.journal = Some(journals.folder().to_owned());
    nodes.config.cluster.replicas = Replicas::Number(3);
    nodes.start_all();
    let cluster = Cluster(nodes);
    for node in [0, 1] {
        let forced = until("the status names the forced cluster", || {
            let answer = cluster.0.http(node).ask("GET /v1/cluster", b"").ok()?;
            let status: Value = serde_json::from_slice(&answer.body).ok()?;
            status["rivals"].as_array()?.iter().find(|rival| rival["is_forced"] == true).cloned()
        });
        assert_eq!(forced["nodes"], json!(["n3"]));
    }
    let recover = cluster.run(&["recover", "--keep", "n1", "--yes"]);
    assert_eq!(recover.code, 0, "{recover:?}");
    assert_eq!(cluster.ask(0, &["GET", "key"]), Reply::text("late"));
}

#[test]
fn a_cluster_continues_with_the_files_that_0_7_0_kept() {
    let kept = left_by("0.7.0", "stopped", ".kept");
    Cluster::start(Some(kept.folder())).assert_continues_the_cluster_of_0_7_0();
}

#[test]
fn a_cluster_continues_with_the_kept_files_of_0_7_0_beside_its_journals() {
    let files = left_by("0.7.0", "stopped", ".");
    start_with_journals(&files).assert_continues_the_cluster_of_0_7_0();
}

#[test]
fn exports_of_0_7_0_are_imported() {
    import_exports("0.7.0", 29, Cluster::assert_has_the_records_of_0_7_0);
}

#[test]
fn a_backup_of_0_7_0_is_restored_before_and_after_an_upgrade_is_finished() {
    for level in [Level::SEVENTH, Level::NEWEST] {
        let cluster = Cluster::start_with(level, |_| {});
        let import = cluster.run(&["import", "--merge", &released_name("0.7.0", "released.backup")]);
        assert_eq!(import.code, 0, "at level {level}: {import:?}");
        cluster.assert_has_the_records_of_0_7_0();
    }
}

#[test]
fn redis_server_chooses_between_journal_and_save_by_the_record_of_0_7_0() {
    let (killed, stopped) = ("redis-server-killed", "redis-server-stopped");
    // The first save has 3, and its journal 4. The last row has a journal that ends before the save.
    for (name, journal_of, value) in [(killed, killed, "4"), (stopped, stopped, "5"), (stopped, killed, "5")] {
        let folder = redis_folder("0.7.0", name, journal_of);
        let ports = PortBlock::claim();
        let port = ports.first() + 1;
        let _server = start_redis_server(&folder, port, &["--appendonly", "yes"]);
        let ask = |command: &[&str]| until("it answers", || Redis::new(port, Some(3)).ask(command).ok());
        assert_eq!(ask(&["GET", "followed"]), Reply::text(value), "{name} with the journal of {journal_of}");
        ask(&["SAVE"]);
        let set_aside = std::fs::read_dir(folder.file("before-jumpgate")).expect("it was copied");
        assert_eq!(set_aside.count(), 1, "in {name}: only the dump of Redis");
    }
}
