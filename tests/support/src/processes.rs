//! Clusters of real processes that tests can start and kill. Each test has its own ports.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use jumpgate::config::{Address, Config, Ports};
use jumpgate::harness::{self, Signal};
use jumpgate_types::api::{ClusterStatus, Role};

use crate::cluster::{Builder, slow_timing};
use crate::http::Http;
pub use crate::scratch::Scratch;
pub use crate::wait::{until, until_within};

/// The partitions of a test's cluster: enough for every node to lead many, and few enough for ten clusters on two
/// cores.
const PARTITIONS: u16 = 256;

/// Ports that no other program uses while this value exists.
///
/// They are lower than the ports for outgoing connections, so no connection takes the port of a dead node. The first
/// port of each block stays open, so that test programs running at the same time use different blocks.
pub struct PortBlock {
    first: u16,
    _claims: Vec<TcpListener>,
}

/// The ports of a block, including the first.
const BLOCK_PORTS: u16 = 100;
/// `dev --print-config` puts the pulse plane and the stream plane 1000 and 2000 above the gateways.
const PRINTED_BLOCKS: [u16; 3] = [0, 1000 / BLOCK_PORTS, 2000 / BLOCK_PORTS];
const FIRST_PORT: u16 = 10_000;
const BLOCKS: u16 = 200;
/// How far a node's cluster port for Redis clients is above its gateway.
const REDIS_ABOVE: u16 = 20;
/// How far a node's standalone port is above its gateway, as with `jumpgate dev`.
const REDIS_STANDALONE_ABOVE: u16 = 60;

impl PortBlock {
    /// Claims a block for one cluster.
    pub fn claim() -> Self {
        Self::claim_all(&[0])
    }

    /// Claims a block whose `first` port works with `dev --print-config --port`.
    pub fn claim_for_print() -> Self {
        Self::claim_all(&PRINTED_BLOCKS)
    }

    fn claim_all(offsets: &[u16]) -> Self {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        // Programs that start at the same time begin their search at different blocks.
        let start = std::process::id() as u16;
        for _ in 0..2 * BLOCKS {
            let block = start.wrapping_mul(97).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let claims: Option<Vec<TcpListener>> = offsets.iter().map(|offset| claim_block(block + offset)).collect();
            if let Some(_claims) = claims {
                return Self { first: FIRST_PORT + block * BLOCK_PORTS, _claims };
            }
        }
        panic!("no block of {BLOCK_PORTS} ports is free");
    }

    /// The port before those of the nodes.
    pub const fn first(&self) -> u16 {
        self.first
    }

    /// The ports of `nodes` nodes.
    pub fn of_nodes(&self, nodes: u16) -> Vec<Ports> {
        assert!(3 * nodes < REDIS_STANDALONE_ABOVE, "{nodes} nodes don't fit a block");
        let ports = |node: u16| Ports {
            gateway: self.first + node,
            pulse: self.first + nodes + node,
            stream: self.first + 2 * nodes + node,
        };
        (1..=nodes).map(ports).collect()
    }
}

/// Gives each node of a [`Cluster`] a cluster port for plain Redis clients, which ask any node for any key.
pub fn add_redis(config: &mut Config) {
    config.gateway.own_slots_only = false;
    for node in &mut config.nodes {
        node.redis = Some(Address { port: node.gateway.port + REDIS_ABOVE, ..node.gateway.clone() });
    }
}

/// Gives each node of a [`Cluster`] a standalone port. Released programs refuse the setting, so it is no default.
pub fn add_redis_standalone(config: &mut Config) {
    for node in &mut config.nodes {
        node.redis_standalone =
            Some(Address { port: node.gateway.port + REDIS_STANDALONE_ABOVE, ..node.gateway.clone() });
    }
}

fn claim_block(block: u16) -> Option<TcpListener> {
    let first = FIRST_PORT + block * BLOCK_PORTS;
    let claim = TcpListener::bind(("127.0.0.1", first)).ok()?;
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    (first + 1..first + BLOCK_PORTS).all(is_free).then_some(claim)
}

/// The program under test, if it isn't the one that cargo has built for this one.
static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Sets the program under test. Only the first call counts.
pub fn use_binary(path: &Path) {
    let _ = BINARY.set(path.to_owned());
}

/// The path of the program. Cargo puts tests and examples into folders beside it.
fn binary() -> PathBuf {
    let beside = || Some(std::env::current_exe().ok()?.parent()?.parent()?.join("jumpgate"));
    BINARY.get().cloned().or_else(beside).expect("the program is somewhere")
}

/// The program, without this process's environment.
pub fn program(arguments: &[&str]) -> Command {
    clean(Command::new(binary()), arguments)
}

fn clean(mut command: Command, arguments: &[&str]) -> Command {
    command.args(arguments).env_clear().env("RUST_BACKTRACE", "1").stdin(Stdio::null());
    command
}

/// A process of the harness, whose errors fail the test.
pub struct Process(harness::Process);

impl Process {
    /// Starts `command` with output files called `name`.
    pub fn start(command: Command, scratch: &Scratch, name: &str) -> Self {
        Self(harness::Process::start(command, scratch.folder(), name).expect("the program starts"))
    }

    pub fn is_running(&mut self) -> bool {
        self.0.exit_status().is_none()
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        let signal = match name {
            "CONT" => Signal::CONT,
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            "KILL" => Signal::KILL,
            "STOP" => Signal::STOP,
            "TERM" => Signal::TERM,
            _ => panic!("no test sends {name}"),
        };
        self.0.send(signal).expect("it is a child of this process");
    }

    /// Sends a signal that asks it to end, and waits for that.
    pub fn stop(&mut self, signal: &str) -> ExitStatus {
        self.signal(signal);
        self.wait()
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) -> ExitStatus {
        until("the process ends", || self.0.exit_status())
    }
}

impl Deref for Process {
    type Target = harness::Process;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

/// Keys and their values.
pub type Contents = BTreeMap<String, Vec<u8>>;

/// `count` keys that begin with `prefix`.
pub fn contents(prefix: &str, count: usize) -> Contents {
    let value = |nth: usize| format!("value {nth} of {prefix}").repeat(1 + nth % 7).into_bytes();
    (0..count).map(|nth| (format!("{prefix}{nth:05}"), value(nth))).collect()
}

/// How to start a node's process.
#[derive(Clone, Debug, Default)]
pub struct Start {
    /// The program of another release, instead of the one under test. Up to 0.7.0 it takes `keep = "off"` for a folder's
    /// name, so clear `is_keep_off` in its configuration.
    pub program: Option<PathBuf>,
    /// The program that starts it, with arguments; empty to start it directly.
    pub prefix: Vec<String>,
    /// Its environment. It has no other variables, but for its number of threads.
    pub environment: Vec<(String, String)>,
}

impl Start {
    /// A node that sizes itself as in a container of `mebibytes`. The kernel doesn't kill it beyond that.
    pub fn with_memory(mebibytes: u64) -> Self {
        let script = format!("ulimit -m {} && exec \"$0\" \"$@\"", mebibytes << 10);
        Self { prefix: vec!["/bin/sh".to_owned(), "-c".to_owned(), script], ..Self::default() }
    }
}

/// A cluster of `jumpgate serve` with a process for each node. Nodes are numbered from 0, so node 0 is n1.
pub struct Cluster {
    pub config: Config,
    nodes: Vec<Option<Process>>,
    starts: Vec<Start>,
    spawned: usize,
    scratch: Scratch,
    _ports: PortBlock,
}

impl Cluster {
    /// Starts all nodes and waits until the cluster is complete.
    pub fn start(nodes: u16) -> Self {
        Self::start_with(nodes, |_| {})
    }

    /// The same with a changed configuration.
    pub fn start_with(nodes: u16, change: impl FnOnce(&mut Config)) -> Self {
        let mut cluster = Self::prepare(nodes, change);
        (0..usize::from(nodes)).for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        cluster
    }

    /// Writes the configuration without starting a node.
    pub fn prepare(nodes: u16, change: impl FnOnce(&mut Config)) -> Self {
        let ports = PortBlock::claim();
        let builder = Builder::new("processes", nodes.into()).partitions(PARTITIONS).timing(slow_timing(500, 400, 450));
        let mut config = builder.config(&ports.of_nodes(nodes));
        config.cluster.is_keep_off = true;
        change(&mut config);
        let scratch = Scratch::new();
        fs::write(scratch.file("cluster.toml"), config.to_toml()).expect("a file");
        let processes = (0..nodes).map(|_| None).collect();
        let starts = (0..nodes).map(|_| Start::default()).collect();
        Self { config, nodes: processes, starts, spawned: 0, scratch, _ports: ports }
    }

    /// Gives each node its own configuration file, which `change` makes from the common one.
    pub fn set_views(&self, change: impl Fn(usize, &mut Config)) {
        for node in 0..self.nodes.len() {
            let mut config = self.config.clone();
            change(node, &mut config);
            fs::write(self.own_file(node), config.to_toml()).expect("a file");
        }
    }

    fn own_file(&self, node: usize) -> PathBuf {
        self.scratch.file(&format!("{}.toml", self.config.nodes[node].id))
    }

    /// Sets how a node's process is started from now on.
    pub fn start_by(&mut self, node: usize, start: Start) {
        self.starts[node] = start;
    }

    /// The command that runs a node.
    pub fn command(&self, node: usize) -> Command {
        let own = self.own_file(node);
        let file = if own.exists() { own } else { self.scratch.file("cluster.toml") };
        let file = file.to_str().expect("a path of text");
        let arguments = ["serve", "--config", file, "--node", &self.config.nodes[node].id];
        let Start { program, prefix, environment } = &self.starts[node];
        let mut words = prefix.iter().map(PathBuf::from).chain([program.clone().unwrap_or_else(binary)]);
        let mut command = Command::new(words.next().expect("there is a program"));
        command.args(words);
        let mut command = clean(command, &arguments);
        // On a small machine all nodes would have one worker. Earlier releases know this variable, too.
        command.env("TOKIO_WORKER_THREADS", (1 + node % 2).to_string());
        command.envs(environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts a node that isn't running.
    pub fn spawn(&mut self, node: usize) {
        assert!(self.nodes[node].is_none(), "n{} runs already", node + 1);
        self.spawned += 1;
        let name = format!("n{}-{}", node + 1, self.spawned);
        self.nodes[node] = Some(Process::start(self.command(node), &self.scratch, &name));
    }

    /// Kills these nodes at the same time. Their files stay.
    pub fn kill(&mut self, nodes: &[usize]) {
        let begun = Instant::now();
        let killed = nodes.iter().map(|&node| self.nodes[node].take().expect("it was running").0);
        harness::Process::kill_all(killed.collect());
        // Until it has ended, the process keeps its connections, and its clients notice nothing. A thread that waits
        // for a disk can't end.
        let took = begun.elapsed();
        if took > Duration::from_secs(1) {
            eprintln!("a process took {took:.1?} to end after SIGKILL");
        }
    }

    /// Tells a node to stop and waits until it has ended.
    pub fn stop(&mut self, node: usize) -> ExitStatus {
        self.nodes[node].take().expect("it was running").stop("TERM")
    }

    /// Waits until a node has ended that was told to stop.
    pub fn wait(&mut self, node: usize) -> ExitStatus {
        self.nodes[node].take().expect("it was running").wait()
    }

    /// The process of a running node.
    pub fn process(&self, node: usize) -> &Process {
        self.nodes[node].as_ref().expect("it runs")
    }

    /// The running nodes.
    pub fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].is_some()).collect()
    }

    pub fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    /// The port of a node's gateway.
    pub fn port(&self, node: usize) -> u16 {
        self.config.nodes[node].gateway.port
    }

    /// The cluster port of a node for Redis clients, after [`add_redis`].
    pub fn redis_port(&self, node: usize) -> u16 {
        self.config.nodes[node].redis.as_ref().expect("the node has a port for Redis clients").port
    }

    /// The standalone port of a node, after [`add_redis_standalone`].
    pub fn redis_standalone_port(&self, node: usize) -> u16 {
        self.config.nodes[node].redis_standalone.as_ref().expect("the node has a standalone port").port
    }

    /// The ports for traffic between nodes.
    pub fn node_ports(&self) -> Vec<Ports> {
        let ports = self.config.nodes.iter().map(|node| Ports {
            pulse: node.bind_pulse.port,
            stream: node.bind_stream.port,
            gateway: node.bind_gateway.port,
        });
        ports.collect()
    }

    pub fn http(&self, node: usize) -> Http {
        Http::new(self.port(node))
    }

    /// The value of a node's metric. `series` is its name with its labels, as `/metrics` prints them.
    pub fn metric(&self, node: usize, series: &str) -> u64 {
        let page = self.http(node).ask("GET /metrics", b"").expect("it answers");
        let text = String::from_utf8(page.body).expect("text");
        let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("no {series} in {text}")).parse().expect("a number")
    }

    /// All gateways as an argument for the command line.
    pub fn urls(&self) -> String {
        self.config.nodes.iter().map(|node| node.advertise.as_str()).collect::<Vec<_>>().join(",")
    }

    // ---- what it says of itself --------------------------------------------------------------------------------

    /// The status of the cluster on `node`; `None` without an answer.
    pub fn try_status(&self, node: usize) -> Option<ClusterStatus> {
        let answer = self.http(node).ask("GET /v1/cluster", b"").ok().filter(|answer| answer.status == 200)?;
        Some(serde_json::from_slice(&answer.body).expect("a status"))
    }

    pub fn status(&self, node: usize) -> ClusterStatus {
        until(&format!("n{} says how it is", node + 1), || self.try_status(node))
    }

    /// Waits until `condition` holds on every running node.
    pub fn wait_until(&self, what: &str, condition: impl Fn(&ClusterStatus) -> bool) {
        for node in self.running() {
            until(&format!("{what}, as n{} sees it", node + 1), || self.try_status(node).filter(&condition));
        }
    }

    /// Waits until there is a leader, every running node votes and has its share, and every partition has all its
    /// copies. Additional learners don't matter.
    pub fn wait_until_whole(&self) {
        let running = self.running();
        self.wait_until("the cluster is whole", |status| {
            let is_there = |node: &usize| {
                let node = &status.nodes[*node];
                let holds_its_share = node.in_sync > 0 && node.learning == 0;
                node.voter && holds_its_share && !matches!(node.role, Role::Dead | Role::Starting | Role::Learner)
            };
            let partitions = status.partitions;
            status.quorum
                && status.leader.is_some()
                && running.iter().all(is_there)
                && partitions.total > 0
                && partitions.full == partitions.total
        });
    }

    /// The leader, when all running nodes agree on one.
    pub fn leader(&self) -> usize {
        until("all agree on a living leader", || {
            let running = self.running();
            let mut leaders = running.iter().map(|&node| {
                let status = self.try_status(node).filter(|status| status.quorum)?;
                let place = |id: &str| self.config.nodes.iter().position(|node| node.id == id);
                status.leader.as_deref().and_then(place)
            });
            let first = leaders.next().flatten()?;
            (running.contains(&first) && leaders.all(|leader| leader == Some(first))).then_some(first)
        })
    }

    /// All leaders with their terms that any process has logged, including dead ones.
    pub fn leaders_told(&self) -> BTreeSet<(u64, String)> {
        // "n2 is the leader (term 1, 3 of 3 nodes)"
        let parse = |line: &str| {
            let (leader, rest) = line.split_once(" is the leader (term ")?;
            Some((rest.split(',').next()?.parse().ok()?, leader.to_owned()))
        };
        self.texts("out").iter().flat_map(|text| text.lines().filter_map(parse).collect::<Vec<_>>()).collect()
    }

    /// The logs of all processes so far, or with `out` their stdout.
    pub fn texts(&self, extension: &str) -> Vec<String> {
        let files = fs::read_dir(self.scratch.folder()).into_iter().flatten().flatten().map(|entry| entry.path());
        let files = files.filter(|file| file.extension().is_some_and(|found| found == extension));
        files.map(|file| fs::read_to_string(file).unwrap_or_default()).collect()
    }

    /// The incarnation of `node`, as `observer` sees it.
    pub fn incarnation(&self, observer: usize, node: usize) -> String {
        self.status(observer).nodes[node].incarnation.clone()
    }

    // ---- what it holds -----------------------------------------------------------------------------------------

    /// Stores a value through `node`, with retries. Returns its version.
    pub fn put(&self, node: usize, key: &str, value: &[u8]) -> u64 {
        put(&mut self.http(node), key, value)
    }

    /// Stores `contents`, each key through the next node of `nodes`.
    pub fn put_all(&self, nodes: &[usize], contents: &Contents) {
        let mut clients: Vec<Http> = nodes.iter().map(|&node| self.http(node)).collect();
        for (nth, (key, value)) in contents.iter().enumerate() {
            put(&mut clients[nth % nodes.len()], key, value);
        }
    }

    /// Reads `contents` through each node of `nodes`.
    pub fn expect(&self, nodes: &[usize], contents: &Contents) {
        for &node in nodes {
            let mut client = self.http(node);
            for (key, value) in contents {
                let found = read(&mut client, key);
                assert!(found.as_deref() == Some(value), "n{} has {found:?} under {key}", node + 1);
            }
        }
    }
}

/// After a failed test, the logs of the nodes show the cause.
impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for node in 0..self.nodes.len() {
            let status = self.try_status(node).map(|status| serde_json::to_string(&status).unwrap_or_default());
            eprintln!("---- n{}: {status:?}", node + 1);
        }
        let mut files: Vec<PathBuf> =
            fs::read_dir(self.scratch.folder()).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        files.sort();
        for file in files.iter().filter(|file| file.extension().is_some_and(|end| end == "err" || end == "out")) {
            let text = fs::read_to_string(file).unwrap_or_default();
            let lines: Vec<&str> = text.lines().collect();
            eprintln!("---- the end of {}", file.display());
            lines.iter().skip(lines.len().saturating_sub(40)).for_each(|line| eprintln!("{line}"));
        }
    }
}

/// Stores a value with retries. Storing it twice does no harm. Returns its version.
pub fn put(client: &mut Http, key: &str, value: &[u8]) -> u64 {
    until(&format!("{key} is stored"), || {
        let answer = client.ask(&format!("PUT /v1/kv/{key}"), value).ok()?;
        assert!(matches!(answer.status, 201 | 204) || answer.is_for_a_moment(), "PUT {key}: {answer:?}");
        (!answer.is_for_a_moment()).then(|| answer.version())
    })
}

/// The resident memory of a process; `None` if it has ended.
pub fn resident_bytes(process: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

/// Reads a value with retries; `None` without such a key.
pub fn read(client: &mut Http, key: &str) -> Option<Vec<u8>> {
    until(&format!("{key} is read"), || {
        let answer = client.ask(&format!("GET /v1/kv/{key}"), b"").ok()?;
        match answer.status {
            200 => Some(Some(answer.body)),
            404 => Some(None),
            _ if answer.is_for_a_moment() => None,
            _ => panic!("GET {key}: {answer:?}"),
        }
    })
}
