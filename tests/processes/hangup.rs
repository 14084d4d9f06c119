//! SIGHUP ends no server, but for `dev` in a terminal that is closed.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Child;

use jumpgate_testing::bank::redis::{Redis, Reply};
use jumpgate_testing::processes::{Cluster, PortBlock, Process, Scratch, contents, program, until};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};

/// Sends the signal twice, and waits for one line with these `words` each time.
fn hang_up(process: &Process, words: &str) {
    for count in 1..=2 {
        process.signal("HUP");
        until("it logs the signal", || (process.log().matches(words).count() == count).then_some(()));
    }
}

fn ask(port: u16, command: &[&str]) -> Reply {
    until("it answers", || Redis::new(port, Some(0)).ask(command).ok())
}

#[test]
fn a_cluster_without_journals_keeps_its_data() {
    let cluster = Cluster::start(3);
    let values = contents("key", 20);
    cluster.put_all(&[0], &values);
    (0..3).for_each(|node| hang_up(cluster.process(node), "has changed 0 of its settings"));
    cluster.expect(&[0, 1, 2], &values);
}

#[test]
fn servers_in_one_process_keep_their_data() {
    let ports = PortBlock::claim();
    let scratch = Scratch::new();
    let port = ports.first() + 61;
    let [first, http, redis] = [ports.first(), ports.first() + 1, port].map(|port| port.to_string());
    let modes: [&[&str]; 3] = [
        &["single", "--http-port", &http, "--redis-port", &redis],
        &["dev", "--port", &first],
        &["redis-server", "--port", &redis, "--save", "", "--dir", &scratch.file_name(".")],
    ];
    for arguments in modes {
        let mut server = Process::start(program(arguments), &scratch, arguments[0]);
        ask(port, &["SET", "key", "value"]);
        hang_up(&server, "SIGHUP is ignored");
        assert_eq!(ask(port, &["GET", "key"]), Reply::text("value"));
        assert_eq!(server.stop("TERM").code(), Some(0), "{}", server.log());
    }
}

#[test]
fn redis_files_are_loaded_while_the_whole_group_gets_the_signal() {
    let ports = PortBlock::claim();
    let scratch = Scratch::new();
    let port = ports.first() + 1;
    fs::write(scratch.file("appendonly.aof"), "*2\r\n$4\r\nINCR\r\n$1\r\na\r\n".repeat(50_000)).expect("it is small");
    let mut command = program(&["redis-server", "--appendonly", "yes", "--port", &port.to_string()]);
    command.current_dir(scratch.folder()).process_group(0);
    let mut server = Process::start(command, &scratch, "server");
    let group = Pid::from_raw(server.id().cast_signed()).expect("it isn't 0");
    until("it begins to load", || server.output().contains("loading").then_some(()));
    until("it has loaded", || {
        assert!(server.is_running(), "{}", server.log());
        kill_process_group(group, Signal::HUP).expect("it runs");
        server.output().contains("Ready to accept").then_some(())
    });
    assert_eq!(ask(port, &["GET", "a"]), Reply::text("50000"));
}

/// A server whose terminal was closed. It is killed when this value is dropped.
struct Abandoned(Child);

impl Abandoned {
    fn start(arguments: &[&str]) -> Self {
        let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC).expect("a terminal");
        grantpt(&terminal).and_then(|()| unlockpt(&terminal)).expect("a terminal to open");
        let name = ptsname(&terminal, Vec::new()).expect("it has a name").into_string().expect("in ASCII");
        let flags = OpenptFlags::NOCTTY.bits().cast_signed();
        let open = || OpenOptions::new().write(true).custom_flags(flags).open(&name).expect("it opens");
        let server = Self(program(arguments).stdout(open()).stderr(open()).spawn().expect("it starts"));
        let mut screen = BufReader::new(File::from(terminal)).lines();
        assert!(screen.any(|line| line.expect("it prints").contains("Ctrl-C ends")));
        drop(screen);
        kill_process(Pid::from_child(&server.0), Signal::HUP).expect("it runs");
        server
    }
}

impl Drop for Abandoned {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_closed_terminal_stops_dev_in_order_but_no_other_server() {
    let ports = PortBlock::claim();
    let [first, http, redis] = [0, 10, 11].map(|above| (ports.first() + above).to_string());
    let _single = Abandoned::start(&["single", "--http-port", &http, "--redis-port", &redis]);
    let mut dev = Abandoned::start(&["dev", "--port", &first]);
    assert_eq!(until("it ends", || dev.0.try_wait().expect("it is a child")).code(), Some(0));
    assert_eq!(ask(ports.first() + 11, &["EXISTS", "key"]), Reply::text("0"));
}
