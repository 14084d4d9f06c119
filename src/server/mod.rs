//! Builds a node from its configuration, starts it and stops it. Only this module connects `net` with `runtime`.
//!
//! ```text
//! Config ─▶ Options ─▶ ControlCore on its thread ◀──▶ PulseSocket
//!                  └─▶ Engine (shards)           ◀──▶ an Outbox and a writer for each peer, one listener
//!                          ▲
//!                          └── Gateway (HTTP, HTTPS, WebSocket) ◀── Guard (tokens), Tls (certificate)
//! ```
//!
//! Sockets are bound before anything else. So a busy port is reported at once, and a cluster on free ports knows them
//! before it starts.
//!
//! [`serve`] runs one node: it binds the [`Sockets`], calls [`Server::start`], waits for a signal, and ends with
//! [`Server::leave`] and [`Server::stop`]. `Server::start` loads the secrets and certificates, starts the streams to the
//! peers and the shards, loads the kept file or the journal, and then starts the control core and the gateway.
//!
//! | file | what it holds |
//! |---|---|
//! | `sockets`, `streams`, `ftp` | the node's sockets; its streams to the peers; its FTP server |
//! | `workers`, `open_files` | the worker threads; the limit on open files |
//! | `secrets`, `tokens` | the files of the nodes' secrets and the clients' tokens, and their reloading |
//! | `certificates`, `gateway_tls`, `renewal` | the certificates for QUIC and for HTTPS, and their reloading |
//! | `credential_files` | checks who may read the files with secrets |
//! | `persistence` | the node's data on disk: its journal and its kept file |
//! | `machine_memory`, `memory_plan`, `resident_size` | the process's memory limit, how a node divides it, and how much is in use |
//! | `host`, `hand_over` | the control core's orders about files and the end of the process; an orderly stop |
//! | `gateway_options` | the gateway's options, from the configuration |
//! | `steering`, `config_file`, `hangup` | settings that change while the node runs; their file; SIGHUP |
//! | `override_exchange` | asks the other nodes for the values of `CONFIG SET` |
//! | `metrics` | `/metrics` |
//! | `zone_file` | the file with the node's own zone |
//! | `stdout`, `client_access`, `startup_warnings` | what a starting node prints and logs |
//! | `dev`, `check` | `jumpgate dev` and `single`; `jumpgate check` |
//! | `redis_server` | the program under the name `redis-server` |
//! | `subcommand`, `rdb_export` | the node's own imports and exports, each in a process of its own |

mod certificates;
mod check;
mod client_access;
mod config_file;
mod credential_files;
mod dev;
mod ftp;
mod gateway_options;
mod gateway_tls;
mod hand_over;
mod hangup;
mod host;
mod machine_memory;
mod memory_plan;
mod metrics;
mod open_files;
mod override_exchange;
mod persistence;
mod rdb_export;
mod redis_server;
mod renewal;
mod resident_size;
mod secrets;
mod sockets;
mod startup_warnings;
mod stdout;
mod steering;
mod streams;
mod subcommand;
#[cfg(test)]
mod tests;
mod tokens;
mod workers;
mod zone_file;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use certificates::NodeCertificateLoader;
pub(crate) use check::obstacles;
pub(crate) use config_file::{ConfigFile, environment};
pub use dev::{add_ftp, add_redis, add_redis_standalone, dev};
pub(crate) use dev::{add_redis_sentinel, single};
use gateway_options::gateway_options;
use jumpgate_core::node::{ControlCore, Ending};
use jumpgate_gateway::pool::Pool;
use jumpgate_gateway::service::Core;
use jumpgate_gateway::{Gateway, GatewayOptions, Guard, ProcessOptions, SyncedCore};
use jumpgate_types::api::SyncedSpaces;
use jumpgate_types::base::{self, Incarnation, NodeId, Options, Slot, limits};
use jumpgate_types::codec::frame::Frame;
use jumpgate_types::codec::{Keyring, NameHash};
use memory_plan::MemoryPlan;
use metrics::Numbers;
use persistence::{NodeFiles, journal_queue_bytes};
use rdb_export::Exporter;
pub(crate) use redis_server::{RedisFolder, RedisServer, RedisSockets, redis_server};
use sockets::ClientSockets;
pub use sockets::Sockets;
use stdout::LeaderLines;
use steering::NodeSteering;
use streams::{PeerStreams, Plane, StreamSocket, Trust};
pub(crate) use subcommand::allow_subcommands;
use thiserror::Error;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Level, info};

use crate::config::{Config, Replicas, Transport};
pub use crate::logging::LogFormat;
use crate::logging::{self, Lines};
use crate::net::listen::BindError;
use crate::net::stream::FrameSink;
use crate::net::udp::PulseSocket;
use crate::net::{Addresses, Counters};
use crate::runtime::{Clock, ControlInput, Engine, EventSink, PulseThread, PulseTransport};

/// A node has a shard for each worker thread, up to this number.
const SHARDS_MAX: usize = 64;
/// A shard's limits grow with its number of cores, up to this number.
const CORES_EACH_MAX: usize = 4;
/// The most waiting requests for each core.
const REQUESTS_MAX: usize = 16 << 10;
/// The most uncommitted effects of one partition.
const TAIL_EFFECTS_MAX: usize = 4096;
/// The most bytes in flight from one shard to the new copies that it fills. A client's write may have to wait behind
/// them: a millisecond at 1 GB/s.
const FILLING_BYTES_MAX: u64 = 1 << 20;
/// The rate for moving a partition when none of its copies is missing, so there is no hurry. A shard can send several
/// times that.
const MOVING_BYTES_PER_SECOND: u64 = 64 << 20;
/// Repeated signals within this time count as one. Terminals and `timeout` signal both a process and its group.
const SIGNALLED_ONCE_WITHIN: Duration = Duration::from_millis(250);

/// Why a node could not start, or had to stop.
#[derive(Debug, Error)]
pub enum ServerError {
    /// The configuration asks for something that this node can't or won't do.
    #[error("{0}")]
    Refused(String),
    /// The node's state is inconsistent. The log has the details.
    #[error("a bug: this node's state is inconsistent, and it ends so that it can be restarted")]
    Broken,
    /// The node has ended, but could not write its data to its file.
    #[error("this node's data could not be written to its file; the log says why")]
    Unwritten,
    /// The node could not mark the kept file that it has loaded as used, by renaming it.
    #[error(
        "this node's kept file could not be marked as used, so it ends before it acknowledges a write; the log says why"
    )]
    Unmarked,
    /// A socket could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// Another system call failed.
    #[error("{what}: {source}")]
    System {
        /// What was attempted.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl ServerError {
    /// Whether the configuration is to blame.
    #[must_use]
    pub const fn is_usage(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    fn system(what: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::System { what, source }
    }
}

/// A running node.
pub struct Server {
    engine: Arc<Engine>,
    pulse: PulseThread,
    counters: Arc<Counters>,
    /// Whether clients are asked to connect to other nodes.
    leaving: Arc<AtomicBool>,
    /// See [`GatewayOptions::redis_writers`].
    redis_writers: watch::Receiver<usize>,
    gateway_shutdown: CancellationToken,
    gateway: TaskTracker,
    shutdown: CancellationToken,
    tasks: TaskTracker,
    files: Option<Arc<NodeFiles>>,
    steering: Arc<NodeSteering>,
    /// How the process ends, once the control core has decided that.
    ending: watch::Receiver<Option<Ending>>,
}

impl Server {
    /// Starts the node in `slot` on its sockets, inside a runtime. `events` receives what the node reports to
    /// operators.
    ///
    /// # Errors
    /// If the configuration or the system prevents it.
    pub fn start(config: &Config, slot: Slot, sockets: Sockets, events: EventSink) -> Result<Self, ServerError> {
        let memory = MemoryPlan::find(config, 1);
        let (node, synced) = (&config.nodes[slot.index()].id, config.synced_spaces());
        memory.log(node);
        if synced != SyncedSpaces::NONE {
            info!("{node} acknowledges writes to {synced} only once they are on disk (sync = \"always\")");
        }
        Self::start_with(options(config, slot, &memory), config, &memory, sockets, events)
    }

    /// For tests: like [`Self::start`], but the node knows no level above `level_max`, like one of an earlier release.
    ///
    /// # Errors
    /// If the configuration or the system prevents it.
    #[doc(hidden)]
    pub fn start_at_level(
        level_max: base::Level,
        config: &Config,
        slot: Slot,
        sockets: Sockets,
    ) -> Result<Self, ServerError> {
        let memory = MemoryPlan::find(config, 1);
        let options = Options { speaks: level_max, ..options(config, slot, &memory) };
        Self::start_with(options, config, &memory, sockets, Arc::new(|_, _| {}))
    }

    fn start_with(
        options: Options,
        config: &Config,
        memory: &MemoryPlan,
        mut sockets: Sockets,
        events: EventSink,
    ) -> Result<Self, ServerError> {
        let clients = std::mem::take(&mut sockets.clients);
        let (server, options) = Self::start_without_clients(options, config, memory, sockets, events)?;
        let mut process = ProcessOptions::default();
        process.exporter = Some(Exporter::new(config, &server, &options, None));
        server.serve_clients(config, options, process, clients).map(|()| server)
    }

    /// Starts all but the gateway. Returns the options for [`Self::serve_clients`], too.
    fn start_without_clients(
        options: Options,
        config: &Config,
        memory: &MemoryPlan,
        sockets: Sockets,
        events: EventSink,
    ) -> Result<(Self, GatewayOptions), ServerError> {
        let slot = options.me.slot;
        let counters = Arc::new(Counters::default());
        let pool = Pool::new(memory.pool_bytes as usize);
        let (shutdown, tasks) = (CancellationToken::new(), TaskTracker::new());

        let layout = zone_file::layout(config, slot).map_err(ServerError::Refused)?;
        let secret_file = config.security.secret_file.as_deref();
        let keyring = Arc::new(secrets::load(secret_file)?);
        let (streams, secrets) = watch::channel(Arc::clone(&keyring));
        let guard = Arc::new(Guard::new(tokens::load_at_start(config)?));
        let tls = gateway_tls::start(config, slot, &counters, &shutdown, &tasks)?;
        let plane = plane(config, slot, &sockets.stream, secrets, &counters, &shutdown, &tasks)?;
        let (links, trust) = (Arc::new(plane.start_links(config, &pool)), plane.trust.clone());
        let clock = Clock::start();
        let inbox = PulseThread::inbox();
        let tally = Arc::new(metrics::Tally::default());
        let files = NodeFiles::of(config, slot, MemoryPlan::find(config, 1).most_data_bytes())?;
        let events = host::warn_of_empty_start(files.as_deref(), tally.counting(events));
        let engine =
            Engine::with_pool(options.clone(), clock, Arc::<PeerStreams>::clone(&links), inbox.0.clone(), events, pool);
        if config.shares_overrides() {
            // Until the other nodes have told their overrides, the file's limits may be far too low.
            engine.suspend_memory_limits(memory.usable_bytes().max(1));
        }
        links.report_to(&engine);
        if let Some(gauge) = memory.gauge() {
            engine.set_resident_gauge(gauge);
            tasks.spawn(shutdown.clone().run_until_cancelled_owned(Arc::clone(&engine).drive_defragmentation()));
        }
        tasks.spawn(Arc::clone(&engine).drive_shards(0..options.shards, shutdown.clone()));
        tasks.spawn(Arc::clone(&engine).drive_progress(shutdown.clone()));
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(Arc::clone(&engine).drive_missed_changes()));
        let sink = Arc::new(Sink { engine: Arc::clone(&engine) });
        watch_files(config, streams, &inbox.0, &counters, &guard, &shutdown, &tasks);
        plane.start_listener(sockets.stream, sink);

        let pulses = config.nodes.iter().map(|node| node.pulse.to_string()).collect();
        let addresses = Arc::new(Addresses::new(pulses, sockets.pulse.local_addr().is_ok_and(|local| local.is_ipv4())));
        tasks.spawn(Arc::clone(&addresses).resolve(shutdown.clone()));
        let (socket, pulse_counters) = (sockets.pulse, Arc::clone(&counters));
        let names = options.names.clone();
        let mut core = ControlCore::new(options, engine.now());
        core.handle_keyring(keyring);
        let zone = layout.zones.of(slot).map(str::to_owned);
        core.handle_layout(layout);
        host::load_at_start(files.as_deref(), &engine, &mut core)?;
        let ending = host::start(config.nodes[slot.index()].id.clone(), files.clone(), &engine, &shutdown, &tasks);
        let link = move || Ok(UdpLink { socket: PulseSocket::new(socket, pulse_counters)?, addresses });
        let pulse = PulseThread::start(core, Arc::clone(&engine), inbox, link)
            .map_err(ServerError::system("starting the pulse thread"))?;

        let steering = NodeSteering::new(config, slot, memory, zone, Arc::clone(&engine));
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(Arc::clone(&steering).follow_process_limit()));
        let exchange = override_exchange::drive(Arc::clone(&steering), Arc::clone(&engine));
        tasks.spawn(shutdown.clone().run_until_cancelled_owned(exchange));
        let pool = Some(Arc::clone(engine.pool()));
        let mut options = GatewayOptions { guard, tls, pool, ..gateway_options(config, slot) };
        options.metrics = {
            let (engine, counters, guard) = (Arc::clone(&engine), Arc::clone(&counters), Arc::clone(&options.guard));
            let traffic = Arc::clone(&options.traffic);
            let steering = Arc::clone(&steering);
            let tls = options.tls.clone();
            Numbers { engine, counters, traffic, guard, tally, links, names, steering, tls, trust }.source()
        };
        let leaving = Arc::clone(&options.leaving);
        let (gateway_shutdown, gateway) = (CancellationToken::new(), TaskTracker::new());
        Ok((
            Self {
                engine,
                pulse,
                counters,
                leaving,
                redis_writers: options.redis_writers.subscribe(),
                gateway_shutdown,
                gateway,
                shutdown,
                tasks,
                files,
                steering,
                ending,
            },
            options,
        ))
    }

    /// Starts the gateway.
    fn serve_clients(
        &self,
        config: &Config,
        options: GatewayOptions,
        mut process: ProcessOptions,
        sockets: ClientSockets,
    ) -> Result<(), ServerError> {
        process.steering = Some(Arc::<NodeSteering>::clone(&self.steering));
        process.synced_spaces = config.synced_spaces();
        process.redis_over_http = config.gateway.redis_over_http;
        process.accepts_loss = config.cluster.accept_loss_up_to.is_some();
        let (listeners, ftp) = sockets.register().map_err(ServerError::system("watching the gateway's listeners"))?;
        if let Some(listener) = ftp {
            let core = SyncedCore::wrap(self.core(), &process, &self.gateway_shutdown);
            ftp::start(listener, config, core, options.clone(), self.gateway_shutdown.clone(), &self.gateway)?;
        }
        self.gateway.spawn(Gateway::serve_in(process, listeners, self.core(), options, self.gateway_shutdown.clone()));
        Ok(())
    }

    /// The node as gateways see it. Gateways apply the setting `sync`, so writes that are submitted here wait for no disk.
    #[must_use]
    pub fn core(&self) -> Arc<dyn Core> {
        Arc::<Engine>::clone(&self.engine)
    }

    /// The counters of the node's sockets.
    #[must_use]
    pub const fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Waits until the node finds its state inconsistent and stops serving.
    pub async fn broken(&self) {
        self.pulse.ended().await;
    }

    /// Answers the requests under way, and closes all connections of clients.
    async fn close_gateway(&self) {
        self.gateway_shutdown.cancel();
        self.gateway.close();
        self.gateway.wait().await;
    }

    /// Answers clients first, then stops the node.
    pub async fn stop(self) {
        self.close_gateway().await;
        self.pulse.stop().await;
        host::blocking(move || self.files.iter().for_each(|files| files.close())).await;
        self.shutdown.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

/// Checks the certificate that the configuration names for the node in `slot`.
///
/// # Errors
/// If the node couldn't start with the certificate, or no files are named.
pub fn check_certificates(config: &Config, slot: Slot) -> Result<(), ServerError> {
    let loader = NodeCertificateLoader::of(config, slot);
    loader.ok_or_else(|| ServerError::Refused("[stream] names no certificate".to_owned()))?.load().map(|_| ())
}

/// Checks the gateway's certificate that the configuration names for the node in `slot`.
///
/// # Errors
/// If the node couldn't start with the certificate, or no files are named.
pub fn check_gateway(config: &Config, slot: Slot) -> Result<(), ServerError> {
    let loader = gateway_tls::GatewayCertificateLoader::of(config, slot);
    loader.ok_or_else(|| ServerError::Refused("[security] names no certificate".to_owned()))?.load().map(|_| ())
}

/// Runs one node until SIGINT or SIGTERM.
///
/// # Errors
/// If the node can't start, or has to stop because of an error.
pub fn serve(config: Config, slot: Slot, insecure: bool, format: LogFormat) -> Result<(), ServerError> {
    serve_with_file(None, config, slot, insecure, format)
}

/// Like [`serve`], and the node reads the `file` of its `config` again when it is told to.
pub(crate) fn serve_with_file(
    file: Option<ConfigFile>,
    config: Config,
    slot: Slot,
    insecure: bool,
    format: LogFormat,
) -> Result<(), ServerError> {
    refuse_open_network(&config, slot, insecure)?;
    client_access::refuse_open_ports(&config, slot)?;
    let _log = logging::start_logging(format, Level::INFO);
    logging::set_level(config.cluster.log_level);
    let reloads = match file {
        Some(file) => Some((file, hangup::pass_on()?)),
        None => hangup::survive().map(|()| None)?,
    };
    let has_sentinel = config.nodes[slot.index()].redis_sentinel.is_some();
    open_files::warn_where_short(open_files::raise(), config.limits.connections, has_sentinel);
    let (out, _printed) = Lines::to_stdout();
    let sockets = Sockets::bind(&config, slot)?;
    workers::run(workers::count(&config, 1), async move {
        let signal = stop_signal().map_err(ServerError::system("waiting for signals"))?;
        let leaders = LeaderLines::to(out, format);
        let events: EventSink = Arc::new(move |event, options| leaders.tell(event, options));
        let server = Server::start(&config, slot, sockets, events)?;
        if let Some((file, hangups)) = reloads {
            let following = Arc::clone(&server.steering).follow_file(file, hangups);
            server.tasks.spawn(server.shutdown.clone().run_until_cancelled_owned(following));
        }
        let node = &config.nodes[slot.index()];
        info!("{} answers at {}; {}", node.id, node.advertise, guarantee(&config));
        client_access::log_access(&config, slot);
        let looks_around = async {
            startup_warnings::warn_until_ready(&server, node).await;
            startup_warnings::warn_of_ignored_settings(&server, &config).await;
            startup_warnings::warn_of_earlier_memory_limit(&server, &config, node);
        };
        tokio::select! {
            () = until_signalled_beside(signal, looks_around) => {}
            () = server.broken() => return Err(server.failure()),
        }
        info!("{} stops", node.id);
        let (core, files) = (server.core(), server.files.clone());
        let ends_in_order = async {
            let left = server.leave(&node.id).await;
            server.stop().await;
            left
        };
        tokio::select! {
            left = ends_in_order => left?,
            told = until_told_again() => {
                told.map_err(ServerError::system("waiting for signals"))?;
                if files.as_deref().is_some_and(NodeFiles::warn_if_writing) {
                    return Err(ServerError::Unwritten);
                }
                hand_over::tell_cost(&*core, &node.id);
            }
        }
        Ok(())
    })
}

/// The streams between the node in `slot` and its peers.
fn plane(
    config: &Config,
    slot: Slot,
    socket: &StreamSocket,
    secrets: watch::Receiver<Arc<Keyring>>,
    counters: &Arc<Counters>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) -> Result<Plane, ServerError> {
    Ok(Plane {
        name: NameHash::of(&config.cluster.name),
        me: slot,
        trust: trust(config, slot, socket, secrets, counters, shutdown, tasks)?,
        counters: Arc::clone(counters),
        shutdown: shutdown.clone(),
        tasks: tasks.clone(),
    })
}

/// How nodes authenticate each other on streams. Also starts the reloading of certificates.
fn trust(
    config: &Config,
    slot: Slot,
    socket: &StreamSocket,
    secrets: watch::Receiver<Arc<Keyring>>,
    counters: &Arc<Counters>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) -> Result<Trust, ServerError> {
    let refuse = |what: &str| Err(ServerError::Refused(format!("[stream] transport: {what}")));
    match (config.stream.transport, socket) {
        (Transport::Tcp, StreamSocket::Tcp(_)) => Ok(Trust::Secrets(secrets)),
        (Transport::Quic, StreamSocket::Quic(_)) => {
            let Some(loader) = NodeCertificateLoader::of(config, slot) else {
                return refuse("quic needs certificate, key and authority beside it");
            };
            let (streams, identities) = watch::channel(Arc::new(loader.load()?));
            let current = certificates::Current { loader, streams };
            tasks.spawn(renewal::run(current, Arc::clone(counters), shutdown.clone()));
            Ok(Trust::Certificates(identities))
        }
        _ => refuse("the socket for streams was bound for another transport"),
    }
}

/// The core's options from the configuration.
fn options(config: &Config, slot: Slot, memory: &MemoryPlan) -> Options {
    let shards = workers::running().min(SHARDS_MAX);
    let cores_each = workers::cores().min(SHARDS_MAX).div_ceil(shards).min(CORES_EACH_MAX);
    let settings = memory.settings(config);
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Options {
        cluster_name: config.cluster.name.clone(),
        me: NodeId::new(slot, Incarnation(rand::random())),
        speaks: base::Level::NEWEST,
        slots: config.nodes.len(),
        names: config.nodes.iter().map(|node| node.id.clone()).collect(),
        advertised: config.nodes.iter().map(|node| node.advertise.clone()).collect(),
        partitions: config.cluster.partitions,
        replicas: config.replicas(),
        min_copies: config.cluster.min_copies,
        replicas_auto: config.cluster.replicas == Replicas::Auto,
        keeps: config.kept_file(slot).is_some(),
        journal_queue_bytes: config.cluster.journal.is_some().then(|| journal_queue_bytes(memory.pool_bytes)),
        restarts_need_all: config.cluster.restarts_need_all,
        accepted_loss_max: config.cluster.accept_loss_up_to,
        sync_interval: config.cluster.sync_interval,
        replace_after: config.cluster.replace_after,
        demote_after: config.cluster.demote_after,
        timing: config.timing.timing(),
        timing_adapts: !config.timing.is_fixed(),
        followers: config.gateway.followers,
        shards: (shards as u16).min(config.cluster.partitions),
        value_bytes_max: config.limits.value_bytes.min(limits::VALUE_BYTES_MAX),
        string_bytes_max: config.string_bytes(),
        script_time_max: config.gateway.script_time,
        key_bytes_max: config.limits.key_bytes.min(limits::KEY_BYTES_MAX),
        memory_bytes_max: settings.memory_bytes_max,
        earlier_memory_bytes_max: settings.earlier_memory_bytes_max,
        memory_budget_bytes: settings.memory_budget_bytes,
        when_full: settings.when_full,
        evict_in_databases: settings.evict_in_databases,
        databases: settings.databases,
        requests_max: REQUESTS_MAX * cores_each,
        tail_effects_max: TAIL_EFFECTS_MAX,
        filling_bytes_max: FILLING_BYTES_MAX,
        moving_bytes_per_second: MOVING_BYTES_PER_SECOND,
        feed_effects_max: limits::FEED_EFFECTS_MAX * cores_each,
        unix_micros_at_zero: since_epoch.as_micros() as u64,
        seed: rand::random(),
    }
}

/// Refuses to start without a secret beyond loopback, because any process that reaches the ports could act as a node.
fn refuse_open_network(config: &Config, slot: Slot, insecure: bool) -> Result<(), ServerError> {
    let node = &config.nodes[slot.index()];
    let open = [("pulse", &node.bind_pulse), ("stream", &node.bind_stream)].into_iter().find(|(_, a)| !a.is_loopback());
    match open {
        Some((plane, address)) if !insecure && config.security.secret_file.is_none() => {
            Err(ServerError::Refused(format!(
                "node {} would listen on {address} ({plane}) without a secret: any process that reaches it could act as a \
                 node; set [security] secret_file, or start with --insecure where the network is trusted, and nowhere \
                 else",
                node.id
            )))
        }
        _ => Ok(()),
    }
}

/// How many nodes may fail, in words.
fn guarantee(config: &Config) -> String {
    let (copies, nodes) = (usize::from(config.replicas()), config.nodes.len());
    match copies - 1 {
        0 => format!("1 copy of each value on {nodes} node(s): no node may be lost"),
        survived => format!("{copies} copies of each value on {nodes} nodes: any {survived} may vanish at once"),
    }
}

/// Waits for a SIGINT or SIGTERM that comes after this call. A server calls this before it starts, because the first
/// process of a container never gets a signal that it has no handler for.
fn stop_signal() -> io::Result<impl Future<Output = SignalKind>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => SignalKind::interrupt(),
            _ = terminate.recv() => SignalKind::terminate(),
        }
    })
}

/// Waits for another signal.
async fn until_told_again() -> io::Result<()> {
    tokio::time::sleep(SIGNALLED_ONCE_WITHIN).await;
    stop_signal()?.await;
    Ok(())
}

/// Waits for `signal`, and runs `beside` meanwhile.
async fn until_signalled_beside(signal: impl Future, beside: impl Future<Output = ()>) {
    let mut signal = std::pin::pin!(signal);
    tokio::select! {
        _ = &mut signal => {}
        () = beside => drop(signal.await),
    }
}

/// The pulse plane over UDP.
struct UdpLink {
    socket: PulseSocket,
    addresses: Arc<Addresses>,
}

impl PulseTransport for UdpLink {
    async fn recv(&self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.recv(buffer).await.map(|(length, _)| length)
    }

    fn try_recv(&self, buffer: &mut [u8]) -> Option<usize> {
        self.socket.try_recv(buffer).map(|(length, _)| length)
    }

    fn send(&self, to: Slot, bytes: &[u8]) {
        if let Some(address) = self.addresses.at(to.index()) {
            self.socket.send_to(bytes, address);
        }
    }
}

/// Passes frames of all peers to the engine.
struct Sink {
    engine: Arc<Engine>,
}

impl FrameSink for Sink {
    fn handle_frame(&self, frame: Frame) {
        self.engine.handle_frame(&frame);
    }

    /// Does nothing: the listener has already counted the rejection.
    fn handle_rejected(&self, _reason: &'static str) {}

    fn handle_broken(&self, from: Slot) {
        self.engine.handle_broken_stream(from);
    }

    fn pool(&self) -> Option<&Arc<Pool>> {
        Some(self.engine.pool())
    }
}

/// Reads the secrets and the tokens again whenever their files change.
fn watch_files(
    config: &Config,
    streams: watch::Sender<Arc<Keyring>>,
    pulse: &mpsc::Sender<ControlInput>,
    counters: &Arc<Counters>,
    guard: &Arc<Guard>,
    shutdown: &CancellationToken,
    tasks: &TaskTracker,
) {
    if let Some(path) = config.security.secret_file.clone() {
        let (pulse, counters) = (pulse.clone(), Arc::clone(counters));
        tasks.spawn(secrets::Watcher { path, streams, pulse, counters }.run(shutdown.clone()));
    }
    if let Some(path) = config.security.tokens_file.clone() {
        tasks.spawn(tokens::Watcher { path, guard: Arc::clone(guard) }.run(shutdown.clone()));
    }
}
