//! `jumpgate single`, the variables of `jumpgate dev`, `--url local`, and what `ps` shows.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use jumpgate_testing::http::Http;
use jumpgate_testing::processes::{Cluster, PortBlock, Process, Scratch, program, until};

/// An address of this machine that a socket on 127.0.0.1 doesn't listen on.
const OTHER: &str = "127.0.0.2";

/// The first line of the reply; `None` if nothing listens there.
fn redis(host: &str, port: u16, command: &str) -> Option<String> {
    let (mut stream, mut reply) = (TcpStream::connect((host, port)).ok()?, String::new());
    write!(stream, "{command}\r\n").expect("it reads");
    BufReader::new(stream).read_line(&mut reply).expect("it replies");
    Some(reply.trim_end().to_owned())
}

/// The status of a Redis command over HTTP.
fn ping_over_http(port: u16) -> u16 {
    Http::new(port).ask("POST /v1/db/0/redis", br#"["PING"]"#).expect("it answers").status
}

fn start(command: Command, scratch: &Scratch, name: &str) -> Process {
    let process = Process::start(command, scratch, name);
    until("it says what to try", || process.output().contains("Ctrl-C ends").then_some(()));
    process
}

#[test]
fn one_node_listens_beyond_loopback_only_with_a_flag() {
    let (ports, scratch) = (PortBlock::claim(), Scratch::new());
    let (http, port) = (ports.first() + 1, ports.first() + 2);
    let single = |more: &[&str]| {
        let mut command = program(&["single", "--http-port", &http.to_string(), "--redis-port", &port.to_string()]);
        // The option counts more.
        command.args(more).env("JUMPGATE_REDIS_STANDALONE", (port + 1).to_string());
        command
    };
    let mut closed = start(single(&[]), &scratch, "closed");
    assert_eq!(redis("127.0.0.1", port, "SELECT 3").as_deref(), Some("+OK"));
    assert_eq!(redis(OTHER, port, "PING"), None);
    assert!(TcpStream::connect((OTHER, http)).is_err());
    assert_eq!(ping_over_http(http), 200);
    assert_eq!(closed.stop("TERM").code(), Some(0), "{}", closed.log());

    let open = start(single(&["--listen", "0.0.0.0"]), &scratch, "open");
    assert_eq!(redis(OTHER, port, "SET a b").as_deref(), Some("+OK"));
    assert!(TcpStream::connect((OTHER, http)).is_ok());
    assert!(open.output().contains("EVERY CLIENT"), "{}", open.output());
}

#[test]
fn one_node_may_serve_http_at_redis_usual_port_if_the_variable_names_another() {
    let refusal = |variable: &str| {
        // The wrong setting ends it before it listens.
        let mut command = program(&["single", "--http-port", "6379"]);
        command.env("JUMPGATE_REDIS_STANDALONE", variable).env("JUMPGATE_LIMITS_MEMORY", "much");
        String::from_utf8_lossy(&command.output().expect("it starts").stderr).into_owned()
    };
    assert!(refusal("").contains("are both 6379"), "{}", refusal(""));
    assert!(refusal("6400").contains("JUMPGATE_LIMITS_MEMORY"), "{}", refusal("6400"));
}

#[test]
fn dev_obeys_the_variables_of_the_redis_ports_and_of_keep() {
    for nodes in [1, 3] {
        let (ports, scratch) = (PortBlock::claim(), Scratch::new());
        let first = ports.first();
        let dev = || {
            let mut command = program(&["dev", "--nodes", &nodes.to_string(), "--port", &first.to_string()]);
            command.env("JUMPGATE_REDIS_STANDALONE", (first + 10).to_string());
            command.env("JUMPGATE_CLUSTER_KEEP", scratch.file("kept"));
            command
        };
        let mut before = start(dev(), &scratch, "before");
        assert_eq!(redis("127.0.0.1", first + 10, "INCRBY runs 7").as_deref(), Some(":7"));
        assert_eq!(redis("127.0.0.1", first + 61, "PING"), None);
        assert_eq!(ping_over_http(first + 1), 200);
        assert_eq!(before.stop("INT").code(), Some(0), "{}", before.log());
        let _after = start(dev(), &scratch, "after");
        assert_eq!(redis("127.0.0.1", first + 9 + nodes, "INCR runs").as_deref(), Some(":8"));
    }
}

#[test]
fn a_node_without_a_configuration_names_the_line_that_needs_none() {
    let output = program(&["serve", "--config", "/nowhere/cluster.toml"]).output().expect("it starts");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && said.contains("jumpgate single --listen 0.0.0.0"), "{said}");
}

#[test]
fn the_local_node_is_found_at_its_own_address() {
    let mut cluster = Cluster::prepare(1, |config| config.nodes[0].bind_gateway.host = OTHER.to_owned());
    cluster.spawn(0);
    for node in ["n1", ""] {
        let mut health = program(&["health"]);
        health.env("JUMPGATE_URL", "local").env("JUMPGATE_NODE", node);
        health.env("JUMPGATE_CONFIG", cluster.scratch().file("cluster.toml"));
        until("it is ready", || health.output().expect("it starts").status.success().then_some(()));
    }
}

#[test]
fn the_list_of_processes_shows_no_password() {
    let (ports, scratch) = (PortBlock::claim(), Scratch::new());
    let (port, folder) = (ports.first() + 1, scratch.folder().to_str().expect("a path of text"));
    let server = program(&["redis-server", "--requirepass", "hunter2", "--port", &port.to_string(), "--dir", folder]);
    let server = Process::start(server, &scratch, "server");
    until("it takes its password", || redis("127.0.0.1", port, "AUTH hunter2").filter(|reply| reply == "+OK"));

    // This Redis never answers, so the import waits.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("it is bound");
    let (source, url) = (format!("redis://:hunter2@{address}"), format!("http://{address}"));
    let import = Process::start(program(&["import", &source, "--url", &url, "--token", "hunter2"]), &scratch, "import");
    let _connection = silent.accept().expect("it connects");

    for (process, plain) in [(server, "--port"), (import, "--url")] {
        let shown = std::fs::read_to_string(format!("/proc/{}/cmdline", process.id())).expect("it runs");
        assert!(shown.contains(plain) && !shown.contains("hunter2"), "{shown:?}");
    }
}
