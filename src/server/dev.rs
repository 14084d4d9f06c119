//! Runs all nodes of a cluster in this process: `jumpgate dev` and `jumpgate single`.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::service::Core as _;
use jumpgate_types::base::Slot;
use tracing::Level;

use super::memory_plan::MemoryPlan;
use super::stdout::{LeaderLines, introduction};
use super::{
    LogFormat, Server, ServerError, Sockets, hangup, open_files, options, stop_signal, until_signalled_beside,
    until_told_again, workers,
};
use crate::config::{Address, Config, Ports};
use crate::logging::{self, Lines};
use crate::net::listen::BindError;
use crate::runtime::EventSink;

/// The name of a `dev` cluster.
const DEV_NAME: &str = "dev";

/// The distance between the ports of a `dev` node's gateway and its FTP server.
const DEV_FTP_ABOVE: u16 = 20;

/// Adds FTP to a loopback cluster whose gateways are above `port`.
pub fn add_ftp(config: &mut Config, port: u16) {
    config.gateway.ftp = Some(loopback(port + DEV_FTP_ABOVE + 1));
}

/// How far a `dev` node's Redis Cluster port is above its gateway's port.
const DEV_REDIS_ABOVE: u16 = 40;

/// Lets a loopback cluster whose gateways are above `port` serve Redis clients.
pub fn add_redis(config: &mut Config, port: u16) {
    (1..).zip(&mut config.nodes).for_each(|(nth, node)| node.redis = Some(loopback(port + DEV_REDIS_ABOVE + nth)));
}

/// How far a `dev` node's standalone port is above its gateway's port.
const DEV_REDIS_STANDALONE_ABOVE: u16 = 60;

/// Lets a loopback cluster whose gateways are above `port` be one Redis server with databases.
pub fn add_redis_standalone(config: &mut Config, port: u16) {
    for (nth, node) in (1..).zip(&mut config.nodes) {
        node.redis_standalone = Some(loopback(port + DEV_REDIS_STANDALONE_ABOVE + nth));
    }
}

/// How far a `dev` node's Sentinel port is above its gateway's port.
const DEV_REDIS_SENTINEL_ABOVE: u16 = 80;

/// Lets the nodes of a loopback cluster whose gateways are above `port` answer as Sentinels.
pub(crate) fn add_redis_sentinel(config: &mut Config, port: u16) {
    for (nth, node) in (1..).zip(&mut config.nodes) {
        node.redis_sentinel = Some(loopback(port + DEV_REDIS_SENTINEL_ABOVE + nth));
    }
}

fn loopback(port: u16) -> Address {
    Address { host: "127.0.0.1".to_owned(), port }
}

/// Runs a cluster on loopback until SIGINT or SIGTERM. Node i has its gateway at `port` + i, its optional FTP server 20
/// ports above, and its ports for Redis clients 40, 60 and 80 above if those are free. `change` may alter the
/// default settings, and the ports for Redis clients.
///
/// # Errors
/// If the cluster can't start.
pub fn dev(
    nodes: u16,
    port: u16,
    ftp: bool,
    format: LogFormat,
    change: impl FnOnce(&mut Config) -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    // All nodes share this process, so their messages about each other would only hide the introduction.
    let _log = logging::start_logging(format, Level::WARN);
    hangup::survive_while_terminal_is_open()?;
    let bind = |node| {
        let gateway = port + node;
        let sockets = Sockets::bind_loopback(gateway)?.with_redis_if_free(
            gateway + DEV_REDIS_ABOVE,
            gateway + DEV_REDIS_STANDALONE_ABOVE,
            gateway + DEV_REDIS_SENTINEL_ABOVE,
        );
        if ftp { sockets.with_ftp(port + DEV_FTP_ABOVE + node) } else { Ok(sockets) }
    };
    let mut sockets = (1..=nodes).map(bind).collect::<Result<Vec<Sockets>, BindError>>()?;
    let ports = sockets.iter().map(Sockets::ports).collect::<Result<Vec<Ports>, ServerError>>()?;
    let mut config = Config::loopback(DEV_NAME, &ports);
    config.gateway.redis_over_http = true;
    if ftp {
        add_ftp(&mut config, port);
    }
    for (node, sockets) in config.nodes.iter_mut().zip(&mut sockets) {
        node.redis = sockets.redis_port().map(loopback);
        node.redis_standalone = sockets.redis_standalone_port().map(loopback);
        node.redis_sentinel = sockets.redis_sentinel_port().map(loopback);
        // These ports are known to be free. Release them, because `change` may give them to another node.
        let clients = &mut sockets.clients;
        (clients.redis, clients.redis_standalone, clients.redis_sentinel) = (None, None, None);
    }
    change(&mut config)?;
    let sockets = sockets.into_iter().zip(0..).map(|(sockets, slot)| sockets.with_redis_of(&config, Slot(slot)));
    run(&config, sockets.collect::<Result<_, _>>()?, format)
}

/// Runs the only node of `config` until SIGINT or SIGTERM. The node has no peers, so its pulse and stream sockets take
/// any free ports.
pub(crate) fn single(mut config: Config, format: LogFormat) -> Result<(), ServerError> {
    let _log = logging::start_logging(format, Level::WARN);
    hangup::survive()?;
    let sockets = bind_alone(&mut config)?;
    run(&config, vec![sockets], format)
}

/// Binds the only node of `config`, and notes the ports that it has got.
fn bind_alone(config: &mut Config) -> Result<Sockets, ServerError> {
    let node = &mut config.nodes[0];
    (node.bind_pulse.port, node.bind_stream.port) = (0, 0);
    let sockets = Sockets::bind(config, Slot(0))?;
    let (node, ports) = (&mut config.nodes[0], sockets.ports()?);
    (node.pulse.port, node.stream.port) = (ports.pulse, ports.stream);
    Ok(sockets)
}

/// Runs the nodes of `config` on their `sockets`.
fn run(config: &Config, sockets: Vec<Sockets>, format: LogFormat) -> Result<(), ServerError> {
    open_files::raise();
    let (out, _printed) = Lines::to_stdout();
    let nodes = sockets.len() as u16;
    let memory = MemoryPlan::find(config, nodes);
    memory.log("each node");
    let config = config.clone();
    workers::run(workers::count(&config, nodes.into()), async move {
        let signal = stop_signal().map_err(ServerError::system("waiting for signals"))?;
        let leaders = Arc::new(LeaderLines::to(out.clone(), format));
        let mut servers = Vec::new();
        for (slot, sockets) in sockets.into_iter().enumerate() {
            let leaders = Arc::clone(&leaders);
            let events: EventSink = Arc::new(move |event, options| leaders.tell(event, options));
            let options = options(&config, Slot(slot as u8), &memory);
            servers.push(Server::start_with(options, &config, &memory, sockets, events)?);
        }
        let told = async {
            until_ready(&servers).await;
            out.print(&format.printed(&introduction(&config)));
        };
        until_signalled_beside(signal, told).await;
        stop(servers, &config).await
    })
}

/// Stops all nodes of `config` in order.
pub(super) async fn stop(servers: Vec<Server>, config: &Config) -> Result<(), ServerError> {
    // A node writes its kept file only in `leave`. Without that file, the next start would mistake this stop for a
    // crash.
    let leaving = servers.iter().zip(&config.nodes).filter(|(server, _)| server.files.is_some());
    let left = tokio::select! {
        left = futures_util::future::join_all(leaving.map(|(server, node)| server.leave(&node.id))) => left,
        Ok(()) = until_told_again() => {
            let files = servers.iter().flat_map(|server| &server.files);
            let unwritten = files.filter(|files| files.warn_if_writing()).count();
            return if unwritten > 0 { Err(ServerError::Unwritten) } else { Ok(()) };
        }
    };
    futures_util::future::join_all(servers.into_iter().map(Server::stop)).await;
    left.into_iter().collect()
}

/// Waits until every node is ready and one leads.
pub(super) async fn until_ready(servers: &[Server]) {
    let health = |server: &Server| server.engine.health();
    while !servers.iter().all(|server| health(server).ready) || !servers.iter().any(|server| health(server).leader) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
