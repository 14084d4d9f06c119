//! `jumpgate backup` of real nodes, and its restore. tests/redis/operating/backups.py has the faults, and round_trip.py
//! the types.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use jumpgate_testing::scratch::Scratch;
use jumpgate_types::base::Level;

use super::Cluster;
use super::collections::{DATABASE, MAIN};

impl Cluster {
    pub(super) fn back_up(&self, folder: &Path, options: &[&str]) -> String {
        let folder = folder.to_str().expect("it is text");
        self.succeed(&[&["backup", folder], options].concat(), "").trim().to_owned()
    }

    pub(super) fn flush(&self) {
        [MAIN, DATABASE].into_iter().for_each(|port| _ = self.redis(port, "FLUSHALL"));
    }

    /// All keys, without the times that they have left.
    pub(super) fn contents(&self) -> Vec<String> {
        let without_times = |line: &str| line.split(",\"ttl_ms\"").next().unwrap_or_default().to_owned();
        let export = self.succeed(&["export", "--text"], "");
        export.lines().filter(|line| !line.contains("uploads/")).map(without_times).collect()
    }
}

fn files_in(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::from_iter(fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry").path()));
    files.sort();
    files
}

#[test]
fn a_backup_restores_all_keys_or_some_into_another_cluster() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    for path in ["kv/a/1", "kv/b?ttl=1h", "binary/kv/%FF", "db/3/kv/a/2", "db/3/kv/c", "db/4/kv/d"] {
        assert_eq!(cluster.ask(0, &format!("PUT /v1/{path}\r\nContent-Type: text/x"), b"value").status, 201);
    }
    cluster.redis(DATABASE, &format!("RPUSH long{}", " job".repeat(2500)));
    let upload = Vec::from_iter((0..3_000_000_u32).map(|nth| (nth % 251) as u8));
    assert_eq!(cluster.ask(0, "PUT /v1/files/up/load", &upload).status, 201);
    let file = cluster.back_up(scratch.folder(), &[]);
    assert_eq!(fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o600);

    let other = Cluster::start(|config| config.cluster.partitions = 5);
    let restored = |options: &[&str]| {
        other.flush();
        other.succeed(&[&["import", &file], options].concat(), "");
        let names = |line: &String| line.split([',', '"']).nth(3).unwrap_or_default().to_owned();
        Vec::from_iter(other.contents().iter().map(names))
    };
    assert_eq!(restored(&["--dry-run"]), [""; 0]);
    assert_eq!(restored(&["--db", "3"]), ["a/2", "c"]);
    assert_eq!(restored(&["--prefix", "a/"]), ["a/1", "a/2"]);
    assert_eq!(restored(&["--from-db", "4", "--db", "0"]), ["d"]);
    assert_eq!(other.redis(DATABASE, "GET d"), "\"value\"");
    assert!(other.run(&["import", &file, "--db", "9"], "").1.contains("no such keys"));
    restored(&[]);
    assert_eq!(other.contents(), cluster.contents());
    assert!(other.ask(1, "GET /v1/files/up/load", b"").body == upload);
    assert!(other.ask(1, "GET /v1/kv/b", b"").header("jumpgate-expires-in").starts_with('3'));
}

#[test]
fn a_backup_counts_only_once_the_operators_command_has_taken_it() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let (folder, copy) = (scratch.folder().join("a b"), scratch.folder().join("the copy"));
    let is_noted = || cluster.succeed(&["status"], "").contains("last backup");
    let failed = cluster.run(&["backup", folder.to_str().expect("it is text"), "--then", "false s3cret"], "").1;
    assert!(failed.contains("not handed over: false has ended") && !failed.contains("s3cret"), "{failed}");
    cluster.run(&["backup", folder.to_str().expect("it is text"), "--retain", "1", "--then", "false"], "");
    assert!(files_in(&folder).len() == 4 && !is_noted(), "two backups, each with its mark");
    fs::create_dir(&copy).expect("the folder takes it");
    let file = cluster.back_up(&folder, &["--retain", "1", "--then", &format!("cp {{}} '{}'", copy.display())]);
    assert!(files_in(&folder).len() == 1 && files_in(&copy).len() == 3 && is_noted());
    let copied = copy.join(Path::new(&file).file_name().expect("it has a name"));
    assert!(fs::read(file).expect("it is there") == fs::read(copied).expect("it is there"));
}

#[test]
fn held_jobs_come_back_and_newer_data_stays_if_that_is_asked_for() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    cluster.redis(DATABASE, "SET count 1");
    let worker = cluster.hold_job(Some(0), "q");
    let file = cluster.back_up(scratch.folder(), &[]);
    let other = Cluster::new();
    drop(worker);
    ["SET count 2", "RPUSH q new"].into_iter().for_each(|command| _ = other.redis(DATABASE, command));
    for (options, expected) in
        [(&["--create"][..], ["\"2\"", ":1"]), (&["--merge"], ["\"2\"", ":2"]), (&["--replace"], ["\"1\"", ":1"])]
    {
        other.succeed(&[&["import", &file], options].concat(), "");
        assert_eq!(["GET count", "LLEN q"].map(|command| other.redis(DATABASE, command)), expected, "{options:?}");
    }
}

#[test]
fn a_file_that_lacks_a_chunk_is_named_and_left_out() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    for name in ["lacking", "moved"] {
        assert_eq!(cluster.ask(0, &format!("PUT /v1/files/{name}"), &vec![7; 3_000_000]).status, 201);
        if name == "lacking" {
            let chunks = cluster.ask(0, "GET /v1/kv?prefix=%F4%8F%BF%BFfiles/", b"").json();
            let chunk = chunks["items"][0]["key"].as_str().expect("a chunk").replace('\u{10FFFF}', "%F4%8F%BF%BF");
            assert_eq!(cluster.ask(0, &format!("DELETE /v1/kv/{chunk}"), b"").status, 204);
        }
    }
    assert_eq!(cluster.ask(0, "DELETE /v1/kv/files/moved", b"").status, 204);
    let (file, other) = (cluster.back_up(scratch.folder(), &[]), Cluster::new());
    let (code, said) = other.run(&["import", &file], "");
    assert!(code == 1 && said.contains("files/lacking is not in it") && said.contains("files/moved is not"), "{said}");
    assert_eq!(other.ask(0, "GET /v1/files/lacking", b"").status, 404);
}

#[test]
fn a_damaged_backup_stores_nothing() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    cluster.redis(MAIN, "MSET a 1 b 2 c 3 d 4");
    let file = cluster.back_up(scratch.folder(), &[]);
    let sound = fs::read(&file).expect("it is there");
    cluster.flush();
    let flipped = |at: usize| [&sound[..at], &[!sound[at]], &sound[at + 1..]].concat();
    for damaged in [Vec::new(), sound[..sound.len() - 1].to_vec(), flipped(0), flipped(sound.len() - 40)] {
        fs::write(&file, damaged).expect("it can be written");
        let (code, said) = cluster.run(&["import", &file], "");
        assert!(code == 1 && said.contains("Nothing was stored"), "{said}");
    }
    assert_eq!(cluster.contents(), [""; 0]);
    assert_eq!(cluster.import(&[], sound).0, 0, "under any name");
    assert_eq!(cluster.contents().len(), 4);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn old_backups_are_deleted_but_not_the_last_before_a_flush_and_every_node_knows_the_newest() {
    let (cluster, scratch) = (Cluster::new(), Scratch::new());
    let strangers = ["cluster-20200101T000000Z.backup", "cluster-notes.backup", "other-20200101T000000Z.backup"];
    strangers.iter().for_each(|name| fs::write(scratch.folder().join(name), "no backup").expect("it can be written"));
    assert!(cluster.ask(0, "GET /v1/cluster", b"").json().get("backup").is_none());
    cluster.redis(DATABASE, "MSET a 1 b 2 c 3");
    let take = || PathBuf::from(cluster.back_up(scratch.folder(), &["--retain", "1"]));
    let (_, full) = (take(), take());
    cluster.retry(|| (cluster.ask(1, "GET /v1/cluster", b"").json()["backup"]["keys"] == 3).then_some(()));
    cluster.flush();
    let (_, newest) = (take(), take());
    let mut expected = [&strangers.map(|name| scratch.folder().join(name))[..], &[full, newest]].concat();
    expected.sort();
    assert_eq!(files_in(scratch.folder()), expected);
    let metrics = || String::from_utf8(cluster.ask(2, "GET /metrics", b"").body).expect("it is text");
    cluster.retry(|| metrics().contains("\njumpgate_last_backup_timestamp_seconds 1").then_some(()));
    cluster.retry(|| cluster.succeed(&["status"], "").contains("\nlast backup: ").then_some(()));
    assert_eq!(cluster.contents(), [""; 0], "the note is no data");
}

#[test]
fn below_level_4_there_is_no_backup_and_no_file() {
    let (cluster, scratch) = (Cluster::start_at(Level::THIRD, |_| {}), Scratch::new());
    assert_eq!(cluster.run(&["backup", scratch.folder().to_str().expect("it is text")], "").0, 1);
    assert!(files_in(scratch.folder()).is_empty());
    assert_eq!(
        cluster.ask(0, "POST /v1/backup/part", b"partition=0").json()["type"],
        "urn:jumpgate:problem:level-too-low"
    );
}

#[test]
fn a_backup_needs_a_token_that_reads_all_keys() {
    let scratch = Scratch::new();
    let token = |options: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jumpgate"));
        command.args(["token", "--file", &scratch.file_name("tokens")]).args(options);
        String::from_utf8(command.output().expect("the program runs").stdout).expect("text")
    };
    let (reader, limited) =
        (token(&["--name", "a", "--role", "read"]), token(&["--name", "b", "--role", "write", "--prefix", "b/"]));
    let cluster = Cluster::start(|config| config.security.tokens_file = Some(scratch.file("tokens")));
    for (route, form) in [("part", "partition=0"), ("done", "age_ms=0&keys=0&bytes=0")] {
        let head = format!("POST /v1/backup/{route}\r\nAuthorization: Bearer {}", limited.trim());
        assert_eq!(cluster.ask(0, &head, form.as_bytes()).status, 403);
    }
    cluster.back_up(&scratch.file("backups"), &["--token", reader.trim()]);
    cluster.retry(|| cluster.succeed(&["status", "--token", reader.trim()], "").contains("last backup").then_some(()));
}
