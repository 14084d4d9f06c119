//! Disks and clocks that would deceive a node with a journal. `disks.c` plays them.

use std::fs;
use std::process::Command;

use jumpgate::config::{Address, Config};
use jumpgate_testing::processes::{
    Cluster, Contents, PortBlock, Process, Scratch, Start, add_redis_standalone, contents, program, until,
};

use super::journal::{ask, command, start};
use super::pauses::Lines;

/// Nodes with journals, and the switches of the faults that they all have.
pub(super) struct Disks {
    pub(super) cluster: Cluster,
    pub(super) scratch: Scratch,
}

impl Disks {
    /// The nodes aren't started yet.
    pub(super) fn prepare(nodes: u16, change: impl FnOnce(&mut Config)) -> Self {
        let scratch = Scratch::new();
        let cluster = Cluster::prepare(nodes, |config| {
            config.cluster.journal = Some(scratch.file("data/{node}"));
            add_redis_standalone(config);
            change(config);
        });
        let (source, library) = (scratch.file("disks.c"), scratch.file("disks.so"));
        fs::write(&source, include_str!("disks.c")).expect("a file");
        let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
        assert!(compiled.expect("a C compiler is installed").success());
        let mut disks = Self { cluster, scratch };
        for node in 0..nodes.into() {
            let environment = disks.environment().to_vec();
            disks.cluster.start_by(node, Start { environment, ..Start::default() });
        }
        disks
    }

    /// The variables that give a process these disks.
    pub(super) fn environment(&self) -> [(String, String); 2] {
        let variables = [("LD_PRELOAD", self.scratch.file("disks.so")), ("FAULTS", self.scratch.file(""))];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string()))
    }

    /// One node that runs, with the key `k` on its disk.
    fn single(fault: Option<&str>, change: impl FnOnce(&mut Config)) -> Self {
        let mut disks = Self::prepare(1, change);
        fault.into_iter().for_each(|fault| disks.set(fault, true));
        start(&mut disks.cluster, &[0]);
        assert_eq!(ask(&disks.cluster, &["SET k v", "WAITAOF 1 0 0"]), ["OK", "[:1, :0]"]);
        disks
    }

    pub(super) fn set(&self, fault: &str, is_on: bool) {
        let switch = self.scratch.file(fault);
        (if is_on { fs::write(switch, "") } else { fs::remove_file(switch) }).expect("the folder is there");
    }

    /// Fills the disk, and lets clients `write` before the node has noticed that.
    fn fill_unnoticed(&self, write: impl FnOnce()) {
        self.set("held", true);
        self.set("full", true);
        write();
        self.set("held", false);
    }

    /// A `redis-server` with these `options` that is ready, and a client of it.
    fn redis_server(&self, ports: &PortBlock, options: &[&str]) -> (Process, impl FnMut(&str) -> String + use<>) {
        let (folder, port) = (self.scratch.file("data"), ports.first() + 1);
        fs::create_dir(&folder).expect("a folder");
        let mut command = program(&["redis-server", "--port", &port.to_string()]);
        command.args(options).current_dir(folder).envs(self.environment());
        let server = Process::start(command, &self.scratch, "server");
        until("it has loaded", || server.output().contains("Ready to accept").then_some(()));
        let mut client = Lines::connect(port);
        (server, move |command: &str| {
            client.send(&format!("{command}\r\n"));
            client.line_with("")
        })
    }

    fn restart(&mut self) {
        self.cluster.kill(&[0]);
        start(&mut self.cluster, &[0]);
    }

    /// What the first node says when it refuses to start.
    fn refusal(&self) -> String {
        let ran = self.cluster.command(0).output().expect("the program starts");
        assert_eq!(ran.status.code(), Some(2));
        String::from_utf8_lossy(&ran.stderr).into_owned()
    }

    pub(super) fn until_status(&self, part: &str) -> String {
        until(part, || Some(command(&self.cluster, &["status"])).filter(|status| status.contains(part)))
    }
}

#[test]
fn a_node_that_has_never_written_its_journal_refuses_to_start_and_names_the_cure() {
    let disks = Disks::prepare(1, |_| {});
    disks.set("forbidden", true);
    let refusal = disks.refusal();
    assert!(refusal.contains("[cluster] journal:") && refusal.contains("chown"), "{refusal}");
}

#[test]
fn a_share_with_a_fixed_mode_is_refused_at_the_first_start_unless_it_is_trusted() {
    let disks = Disks::prepare(1, |_| {});
    disks.set("share", true);
    assert!(disks.refusal().contains("trust_folders"));
    let mut disks = Disks::single(Some("share"), |config| config.cluster.trust_folders = true);
    disks.restart();
    assert_eq!(ask(&disks.cluster, &["GET k"]), ["\"v\""]);
}

#[test]
fn a_folder_that_can_t_be_synced_has_a_journal() {
    let mut disks = Disks::single(Some("no-folder-sync"), |_| {});
    disks.restart();
    assert_eq!(ask(&disks.cluster, &["GET k"]), ["\"v\""]);
}

#[test]
fn after_a_disk_that_took_not_even_an_empty_file_the_start_waits() {
    let mut disks = Disks::single(None, |_| {});
    disks.fill_unnoticed(|| assert_eq!(ask(&disks.cluster, &["FLUSHDB"]), ["OK"]));
    disks.until_status("falls behind");
    disks.cluster.kill(&[0]);
    disks.set("full", false);
    disks.cluster.spawn(0);
    assert!(disks.until_status("old partitions").contains("jumpgate recover"));
    command(&disks.cluster, &["recover", "--yes"]);
    disks.cluster.wait_until_whole();
    assert_eq!(ask(&disks.cluster, &["GET k"]), ["\"v\""]);
}

#[test]
fn a_journal_that_is_torn_inside_repeated_numbers_near_its_size_is_not_damaged() {
    let mut disks = Disks::single(None, |_| {});
    let file = disks.scratch.file("data/n1/n1.journal.1");
    let start = fs::metadata(&file).expect("it is there").len() + 100_000;
    // Each run of a number begins one byte later than the last, so one of them has its number at the offset that it names.
    let numbers = (0..8).map(|nth| start + nth * 16_000);
    let runs = numbers.clone().map(|number| [number.to_le_bytes().repeat(2000), vec![0]].concat());
    let value: Vec<u8> = std::iter::repeat_n(0, 90_000).chain(runs.flatten()).chain([0; 10_000]).collect();
    disks.cluster.put(0, "numbers", &value);
    assert_eq!(ask(&disks.cluster, &["WAITAOF 1 0 0"]), ["[:1, :0]"]);
    disks.cluster.kill(&[0]);
    let bytes = fs::read(&file).expect("it is there");
    let looks_like_header = |number: &u64| bytes[*number as usize..].starts_with(&number.to_le_bytes().repeat(2));
    let at = numbers.into_iter().find(looks_like_header).expect("one run is aligned");
    fs::write(&file, &bytes[..at as usize + 1000]).expect("it can be written");
    disks.cluster.spawn(0);
    let said =
        until("it has read its journal", || Some(disks.cluster.process(0).log()).filter(|log| log.contains("is read")));
    assert!(said.contains("its end is torn"), "{said}");
    disks.cluster.wait_until_whole();
    assert_eq!(ask(&disks.cluster, &["GET k"]), ["\"v\""]);
}

const MISCONF: &str = "MISCONF Errors writing to the AOF file: ";

#[test]
fn a_lone_node_with_a_full_disk_takes_no_write_at_any_port_until_it_has_room() {
    let mut ftp_port = 0;
    let disks = Disks::single(None, |config| {
        ftp_port = config.nodes[0].gateway.port + 11;
        if cfg!(feature = "ftp") {
            config.gateway.ftp = Some(Address { host: "127.0.0.1".to_owned(), port: ftp_port });
        }
    });
    let cluster = &disks.cluster;
    let status_of =
        |request: &str, body: &str| cluster.http(0).ask(request, body.as_bytes()).expect("it answers").status;
    let mut queued = Lines::connect(cluster.redis_standalone_port(0));
    queued.send("MULTI\r\nSET k queued\r\n");
    queued.line_with("QUEUED");
    disks.set("full", true);
    disks.until_status("falls behind");

    let script = "EVAL return(redis.call(ARGV[1],KEYS[1])) 1 k";
    let writes = ["SET k new", "DEL k", "FLUSHALL", "BLPOP jobs 0", "FUNCTION FLUSH", "PING", &format!("{script} del")];
    for (reply, write) in ask(cluster, &writes).iter().zip(writes) {
        assert!(reply.starts_with(&format!("!{MISCONF}")) && reply.contains("No space left"), "{write}: {reply}");
    }
    queued.send("EXEC\r\n");
    let reply = queued.line_with("");
    assert!(reply.starts_with("-EXECABORT ") && reply.contains(MISCONF), "{reply}");
    assert_eq!(ask(cluster, &["GET k", &format!("{script} get"), "PUBLISH news 1"]), ["\"v\"", "\"v\"", ":0"]);
    for request in ["PUT /v1/db/0/kv/k", "DELETE /v1/db/0/kv/k", "PUT /v1/kv/main", "PUT /v1/files/file"] {
        assert_eq!(status_of(&format!("{request}?timeout=1s"), ""), 503, "{request}");
    }
    assert_eq!(status_of("GET /v1/db/0/kv/k", ""), 200);
    if cfg!(feature = "ftp") {
        let mut ftp = Lines::connect(ftp_port);
        ftp.line_with("220 ");
        ftp.send("USER any\r\nPASS any\r\nMKD folder\r\n");
        ftp.line_with("230 ");
        let reply = ftp.line_with(" ");
        assert!(reply.starts_with("450 ") && reply.contains("disk"), "{reply}");
    }

    disks.set("full", false);
    until("it takes writes again", || (ask(cluster, &["SET other 1"]) == ["OK"]).then_some(()));
    assert_eq!(ask(cluster, &["GET k"]), ["\"v\""]);
    assert_eq!(status_of("PUT /v1/kv/main", "1"), 201);
}

#[test]
fn with_appendonly_a_full_disk_stops_writes_whatever_the_setting_for_saves_says() {
    let (disks, ports) = (Disks::prepare(1, |_| {}), PortBlock::claim());
    let (_server, mut ask) =
        disks.redis_server(&ports, &["--appendonly", "yes", "--stop-writes-on-bgsave-error", "no"]);
    assert_eq!(ask("SET a 1"), "+OK");
    disks.set("full", true);
    until("writes stop", || ask("SET a 2").starts_with(&format!("-{MISCONF}")).then_some(()));
    assert_eq!([ask("CONFIG SET appendonly no"), ask("SET a 3")], ["+OK"; 2]);
}

#[test]
fn with_only_saves_a_full_disk_stops_writes_unless_a_setting_says_otherwise() {
    const REFUSAL: &str = "-MISCONF Redis is configured to save RDB snapshots";
    let (disks, ports) = (Disks::prepare(1, |_| {}), PortBlock::claim());
    let (_server, mut ask) = disks.redis_server(&ports, &[]);
    disks.set("full", true);
    until("writes stop", || ask("SET a 1").starts_with(REFUSAL).then_some(()));
    assert_eq!([ask("CONFIG SET stop-writes-on-bgsave-error no"), ask("SET a 2")], ["+OK"; 2]);
    assert_eq!(ask("CONFIG SET stop-writes-on-bgsave-error yes"), "+OK");
    assert!(ask("SET a 3").starts_with(REFUSAL));
    assert_eq!([ask("CONFIG SET save \"\""), ask("SET a 4")], ["+OK"; 2]);
}

#[test]
fn without_a_journal_a_failed_save_stops_writes_until_one_succeeds() {
    let (disks, ports) = (Disks::prepare(1, |_| {}), PortBlock::claim());
    let (_server, mut ask) = disks.redis_server(&ports, &["--save", ""]);
    disks.set("full", true);
    assert_eq!([ask("CONFIG SET save \"3600 1\""), ask("SET a 1")], ["+OK"; 2]);
    assert!(ask("SAVE").starts_with("-ERR "));
    assert!(ask("SET a 2").starts_with("-MISCONF "));
    disks.set("full", false);
    assert_eq!([ask("SAVE"), ask("SET a 3")], ["+OK"; 2]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_planned_stop_waits_for_room_or_for_a_second_signal() {
    for makes_room in [true, false] {
        let mut disks = Disks::single(None, |_| {});
        let stored = contents("late/", 100);
        disks.fill_unnoticed(|| disks.cluster.put_all(&[0], &stored));
        disks.cluster.process(0).signal("TERM");
        until("it says why it stays", || disks.cluster.process(0).log().contains("doesn't end yet").then_some(()));
        if makes_room {
            disks.set("full", false);
            assert!(disks.cluster.wait(0).success());
            start(&mut disks.cluster, &[0]);
            disks.cluster.expect(&[0], &stored);
        } else {
            assert_eq!(disks.cluster.stop(0).code(), Some(1));
        }
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_stop_with_full_disks_keeps_the_data_in_memory_where_the_next_start_finds_it() {
    let [memory, _] = Scratch::in_memory_and_on_disk();
    let mut disks = Disks::prepare(3, |config| config.cluster.keep = Some(memory.file("{node}")));
    let nodes = [0, 1, 2];
    start(&mut disks.cluster, &nodes);
    disks.set("full", true);
    let mut stored = Contents::new();
    for stays_full in [true, false] {
        let late = contents(&format!("{stays_full}/"), 100);
        disks.cluster.put_all(&nodes, &late);
        stored.extend(late);
        nodes.iter().for_each(|node| disks.cluster.process(*node).signal("TERM"));
        assert_eq!(nodes.map(|node| disks.cluster.wait(node).code()), [Some(0); 3]);
        let files = fs::read_dir(memory.file("n1")).expect("the folder is there").flatten();
        let names = Vec::from_iter(files.map(|file| file.file_name()));
        assert!(
            names.iter().all(|name| name == "n1.kept" || name == "n1.kept.moved"),
            "old files take memory: {names:?}"
        );
        disks.set("full", stays_full);
        nodes.iter().for_each(|node| disks.cluster.spawn(*node));
        disks.cluster.wait_until_whole();
        disks.cluster.expect(&nodes, &stored);
    }
    assert_eq!(["n1/n1.kept", "n1/n1.kept.used"].map(|name| memory.file(name).exists()), [false; 2]);
}

#[test]
fn nodes_with_swapped_folders_wait_and_name_the_files() {
    let Disks { mut cluster, scratch } = Disks::prepare(2, |_| {});
    start(&mut cluster, &[0, 1]);
    assert_eq!(ask(&cluster, &["SET k v", "WAITAOF 1 1 0"])[0], "OK");
    let swap = |cluster: &mut Cluster| {
        cluster.kill(&[0, 1]);
        for (from, to) in [("data/n1", "data/away"), ("data/n2", "data/n1"), ("data/away", "data/n2")] {
            fs::rename(scratch.file(from), scratch.file(to)).expect("it is there");
        }
        (0..2).for_each(|node| cluster.spawn(node));
    };
    swap(&mut cluster);
    let said = until("it waits", || Some(command(&cluster, &["status"])).filter(|it| it.contains("foreign files")));
    assert!(said.contains("n1/n2.journal.1"), "{said}");
    swap(&mut cluster);
    cluster.wait_until_whole();
    assert_eq!(ask(&cluster, &["GET k"]), ["\"v\""]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_is_killed_as_soon_as_it_serves_starts_again_and_has_its_data_on_a_disk() {
    let mut disks = Disks::prepare(1, |_| {});
    start(&mut disks.cluster, &[0]);
    disks.restart();
    assert_eq!(ask(&disks.cluster, &["SET key kept", "WAITAOF 1 0 0"])[1], "[:1, :0]");
    for _ in 0..5 {
        disks.restart();
        assert_eq!(ask(&disks.cluster, &["GET key"]), ["\"kept\""]);
    }
    // A node may serve before its new file is synced.
    until("all is on a disk", || (ask(&disks.cluster, &["LASTSAVE"]) != [":0"]).then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn keys_that_a_wrong_clock_has_revived_expire_once_the_clock_is_set() {
    let mut disks = Disks::single(None, |_| {});
    assert_eq!(ask(&disks.cluster, &["SET short v EX 5", "SET long v EX 3600", "WAITAOF 1 0 0"])[2], "[:1, :0]");
    disks.cluster.kill(&[0]);
    std::thread::sleep(std::time::Duration::from_secs(5));
    disks.set("yesterday", true);
    start(&mut disks.cluster, &[0]);
    disks.set("yesterday", false);
    let left = || ask(&disks.cluster, &["TTL long"])[0][1..].parse::<i64>().expect("a number");
    until("the outage counts", || (left() <= 3595).then_some(()));
    let (left, short) = (left(), ask(&disks.cluster, &["GET short"]));
    assert!(left > 3000 && short == ["nil"], "{left} {short:?}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn slow_syncs_are_a_warning() {
    let disks = Disks::single(None, |_| {});
    disks.set("slow", true);
    disks.until_status("a power cut would lose up to");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_rolling_restart_with_slow_disks_leaves_no_partition_on_no_disk() {
    let mut disks = Disks::prepare(3, |_| {});
    start(&mut disks.cluster, &[0, 1, 2]);
    let stored: Contents = (0..512).map(|number| (format!("large/{number}"), vec![number as u8; 16 << 10])).collect();
    disks.cluster.put_all(&[0], &stored);
    assert!(ask(&disks.cluster, &["WAITAOF 1 1 0"])[0].starts_with("[:1"));

    disks.set("throttled", true);
    assert!(disks.cluster.stop(2).success());
    disks.cluster.spawn(2);
    // The operator goes on at the first of the two signals.
    until("n3 has its copies", || {
        let n3 = disks.cluster.try_status(0)?.nodes.into_iter().nth(2)?;
        let is_filled = n3.voter && n3.in_sync > 0 && n3.learning == 0;
        let is_ready = disks.cluster.http(2).ask("GET /readyz/copies", b"").ok()?.status == 200;
        (is_ready || is_filled && command(&disks.cluster, &["status"]).contains("all full")).then_some(())
    });
    assert!(disks.cluster.stop(1).success());

    disks.cluster.kill(&[0, 2]);
    disks.set("throttled", false);
    disks.cluster.spawn(0);
    disks.cluster.spawn(2);
    disks.cluster.expect(&[0], &stored);
}
