//! Builds the clusters of tests on loopback. [`Builder::start`] runs the nodes in the test's own process.
//! `processes::Cluster` runs a process for each node, with the configuration of [`Builder::config`].

use std::sync::Arc;
use std::time::Duration;

use jumpgate::config::{Address, Config, Ports, TimingConfig};
use jumpgate::runtime::EventSink;
use jumpgate::server::{Server, Sockets};
use jumpgate_gateway::service::Core;
use jumpgate_types::base::{Level, Slot};
use tokio::runtime::{self, Handle, Runtime};

use crate::http::Http;
use crate::wait::{bounded, until};

/// Fixed times in place of the short defaults, so that a busy machine causes no failover.
pub const fn slow_timing(election_ms: u64, lease_ms: u64, down_ms: u64) -> TimingConfig {
    TimingConfig {
        heartbeat: Some(Duration::from_millis(50)),
        election: Some(Duration::from_millis(election_ms)),
        lease: Some(Duration::from_millis(lease_ms)),
        down: Some(Duration::from_millis(down_ms)),
    }
}

/// The plan of a cluster. Nodes are numbered from 0, so node 0 is n1.
#[must_use]
pub struct Builder {
    name: String,
    nodes: usize,
    partitions: Option<u16>,
    timing: TimingConfig,
    level: Level,
    workers: Option<usize>,
    has_redis: bool,
    has_redis_standalone: bool,
    has_ftp: bool,
}

impl Builder {
    /// Nodes of the newest level that serve only HTTP. All settings but the timing have their defaults.
    pub fn new(name: &str, nodes: usize) -> Self {
        Self {
            name: name.to_owned(),
            nodes,
            partitions: None,
            timing: slow_timing(800, 600, 700),
            level: Level::NEWEST,
            workers: None,
            has_redis: false,
            has_redis_standalone: false,
            has_ftp: false,
        }
    }

    pub fn partitions(self, partitions: u16) -> Self {
        Self { partitions: Some(partitions), ..self }
    }

    pub fn timing(self, timing: TimingConfig) -> Self {
        Self { timing, ..self }
    }

    /// The highest level that the nodes know. They found the cluster with that level.
    pub fn level(self, level: Level) -> Self {
        Self { level, ..self }
    }

    /// The worker threads that the nodes share; by default one for each core. Each node has as many shards.
    pub fn workers(self, workers: usize) -> Self {
        Self { workers: Some(workers), ..self }
    }

    /// Gives each node a cluster port for Redis clients.
    pub fn with_redis(self) -> Self {
        Self { has_redis: true, ..self }
    }

    /// Gives each node a port at which it is one Redis server.
    pub fn with_redis_standalone(self) -> Self {
        Self { has_redis_standalone: true, ..self }
    }

    /// Gives each node a port for FTP.
    pub fn with_ftp(self) -> Self {
        Self { has_ftp: true, ..self }
    }

    /// Starts all nodes and waits until they are ready. `change` may alter their configuration.
    pub fn start(self, change: impl FnOnce(&mut Config)) -> InProcess {
        let mut cluster = self.bind();
        change(&mut cluster.config);
        cluster.start_all();
        // The readiness of a node that serves only HTTPS can't be asked for without its certificate.
        if cluster.config.speaks_http() {
            cluster.wait_until_ready();
        }
        cluster
    }

    /// Binds free ports for all nodes, and starts none.
    pub fn bind(&self) -> InProcess {
        let sockets: Vec<Sockets> = (0..self.nodes).map(|_| self.bind_node()).collect();
        let ports: Vec<Ports> = sockets.iter().map(|sockets| sockets.ports().expect("they are bound")).collect();
        let mut config = self.config(&ports);
        // Most tests ask any node for any key, as plain clients do.
        config.gateway.own_slots_only = false;
        for (node, sockets) in config.nodes.iter_mut().zip(&sockets) {
            let address = |port| Address { port, ..node.gateway.clone() };
            node.redis = sockets.redis_port().map(address);
            node.redis_standalone = sockets.redis_standalone_port().map(address);
        }
        let mut runtime = runtime::Builder::new_multi_thread();
        if let Some(workers) = self.workers {
            runtime.worker_threads(workers);
        }
        let runtime = runtime.enable_all().build().expect("a runtime");
        InProcess {
            config,
            level: self.level,
            ports,
            ftp_ports: sockets.iter().filter_map(Sockets::ftp_port).collect(),
            runtime: runtime.handle().clone(),
            servers: sockets.iter().map(|_| None).collect(),
            unstarted: sockets.into_iter().map(Some).collect(),
            owned_runtime: Some(runtime),
        }
    }

    /// The configuration of nodes at `ports`.
    pub fn config(&self, ports: &[Ports]) -> Config {
        let mut config = Config::loopback(&self.name, ports);
        config.cluster.partitions = self.partitions.unwrap_or(config.cluster.partitions);
        config.timing = self.timing;
        config
    }

    fn bind_node(&self) -> Sockets {
        let mut sockets = Sockets::bind_loopback(0);
        if self.has_redis {
            sockets = sockets.and_then(|sockets| sockets.with_redis(0));
        }
        if self.has_redis_standalone {
            sockets = sockets.and_then(|sockets| sockets.with_redis_standalone(0));
        }
        if self.has_ftp {
            sockets = sockets.and_then(|sockets| sockets.with_ftp(0));
        }
        sockets.expect("free ports")
    }
}

/// Nodes with real sockets in this process. They stop when this value is dropped.
pub struct InProcess {
    /// The configuration of the nodes that start from now on.
    pub config: Config,
    /// The highest level that the nodes know.
    pub level: Level,
    /// The ports that the nodes listen on.
    pub ports: Vec<Ports>,
    /// Empty without [`Builder::with_ftp`].
    pub ftp_ports: Vec<u16>,
    /// The nodes' own threads, so that a busy test doesn't hold the nodes up.
    pub runtime: Handle,
    servers: Vec<Option<Server>>,
    /// The sockets of nodes that have never run.
    unstarted: Vec<Option<Sockets>>,
    owned_runtime: Option<Runtime>,
}

impl InProcess {
    pub fn start_all(&mut self) {
        (0..self.servers.len()).for_each(|node| self.start_node(node));
    }

    /// A node that has run before begins empty, at the same ports.
    pub fn start_node(&mut self, node: usize) {
        let runtime = self.runtime.clone();
        let _inside = runtime.enter();
        let sockets = self.sockets(node);
        let server = Server::start_at_level(self.level, &self.config, Slot(node as u8), sockets);
        self.servers[node] = Some(server.expect("the node starts"));
    }

    /// Starts a node of the newest level on `runtime`, which must outlive this value. `events` gets the node's events.
    pub fn start_node_on(&mut self, node: usize, runtime: &Runtime, events: EventSink) {
        let _inside = runtime.enter();
        let sockets = self.sockets(node);
        let server = Server::start(&self.config, Slot(node as u8), sockets, events);
        self.servers[node] = Some(server.expect("the node starts"));
    }

    fn sockets(&mut self, node: usize) -> Sockets {
        assert!(self.servers[node].is_none(), "n{} runs already", node + 1);
        let bind_again = || Sockets::bind(&self.config, Slot(node as u8)).ok();
        self.unstarted[node].take().unwrap_or_else(|| until("the node's ports are free again", bind_again))
    }

    /// Waits until every running node answers `/readyz` with 200.
    pub fn wait_until_ready(&self) {
        for node in (0..self.servers.len()).filter(|&node| self.servers[node].is_some()) {
            let mut client = self.http(node);
            let ready = || client.ask("GET /readyz", b"").ok().filter(|answer| answer.status == 200);
            until(&format!("n{} is ready", node + 1), ready);
        }
    }

    /// Ends a node without handing anything over.
    pub async fn stop_node(&mut self, node: usize) {
        let server = self.servers[node].take().expect("the node runs");
        self.runtime.spawn(bounded("the node stops", server.stop())).await.expect("the node stops");
    }

    /// Like [`Self::stop_node`], for several nodes at once and for tests that aren't async.
    pub fn stop_nodes(&mut self, nodes: &[usize]) {
        stop(&self.runtime, nodes.iter().map(|&node| self.servers[node].take().expect("the node runs")));
    }

    pub fn server(&self, node: usize) -> &Server {
        self.servers[node].as_ref().expect("the node runs")
    }

    pub fn core(&self, node: usize) -> Arc<dyn Core> {
        self.server(node).core()
    }

    /// The cores of all running nodes.
    pub fn cores(&self) -> impl Iterator<Item = Arc<dyn Core>> {
        self.servers.iter().flatten().map(Server::core)
    }

    pub fn http(&self, node: usize) -> Http {
        Http::new(self.ports[node].gateway)
    }

    /// The cluster port of a node for Redis clients.
    pub fn redis_port(&self, node: usize) -> u16 {
        self.config.nodes[node].redis.as_ref().expect("the node serves Redis clients").port
    }

    /// The port at which a node is one Redis server.
    pub fn redis_standalone_port(&self, node: usize) -> u16 {
        self.config.nodes[node].redis_standalone.as_ref().expect("the node serves Redis clients").port
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        let servers = std::mem::take(&mut self.servers);
        let runtime = self.owned_runtime.take().expect("only this function takes the runtime");
        let end = move || stop(runtime.handle(), servers.into_iter().flatten());
        // The runtime of an async test may neither block nor drop another runtime.
        if Handle::try_current().is_ok() {
            std::thread::spawn(end);
        } else {
            end();
        }
    }
}

/// Stops `servers` at the same time, and waits for all.
fn stop(runtime: &Handle, servers: impl Iterator<Item = Server>) {
    let stops: Vec<_> = servers.map(|server| runtime.spawn(bounded("the node stops", server.stop()))).collect();
    for stopped in stops {
        runtime.block_on(stopped).expect("the node stops");
    }
}
