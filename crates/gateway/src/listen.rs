//! Accepts the connections of HTTP and Redis clients, which share one limit, and passes them to their protocol.
//!
//! ```text
//!            ┌─ within the limit ─▶ http or redis ─▶ closed, permit released
//! accepted ──┼─ beyond it, HTTP, and a spare connection is free ─▶ http, for health checks only
//!            └─ beyond it ─▶ the protocol's refusal, closed
//! ```
//!
//! Sentinel clients need no token and may stay for ever, so they have a second limit of the same size.
//!
//! A client beyond the connection limit, or the pool's share for connections, is refused at once, so that it can try another
//! node. A shutdown stops accepting, finishes current requests, ends the feeds, and closes what is left after the drain time-out.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use jumpgate_types::base::limits;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::service::{BoxFuture, Core};
use crate::shared::connection::{Connection, Places, connection_bytes, connections_max, refuse, set_socket_options};
use crate::shared::process::ProcessOptions;
use crate::shared::{Shared, collector};
use crate::tcp_state::UNIX_PEER;
use crate::workers::client_tasks::ClientTask;
use crate::{GatewayOptions, http, redis, workers};

/// Pauses after failed accepts: without file descriptors the loop would spin.
const BACK_OFF_MIN: Duration = Duration::from_millis(5);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// How long a node that is about to stop answers after its last accept.
const LAST_REQUESTS: Duration = Duration::from_millis(100);
/// HTTP connections beyond the limit, for health checks and operators. A node at its limit is healthy, and they have to see that.
const SPARES_MAX: usize = 32;
/// Connections to the Sentinel port for which the pool has no room. Through them clients find another node.
const SENTINEL_SPARES_MAX: usize = 256;
/// How often a node checks whether connections must give memory back.
const CHORES_EVERY: Duration = Duration::from_millis(100);
/// How often refused connections are logged.
const REFUSALS_LOGGED_EVERY: Duration = Duration::from_secs(60);
/// Refused connections that wait for their clients to close. Further ones are closed at once, which may reset them before their
/// clients have read the refusal.
const REFUSALS_MAX: usize = 64;
/// The answer of a protected server to a client of another machine. Libraries compare its first words.
const PROTECTED_REFUSAL: &[u8] =
    b"-DENIED Redis is running in protected mode: without a password, only clients of its own \
    machine get in. Start it with --requirepass, or with --protected-mode no\r\n";

/// The HTTP and WebSocket gateway, and the one for Redis clients.
#[derive(Debug)]
pub struct Gateway;

/// The sockets that a gateway accepts clients on.
#[derive(Debug)]
pub struct Listeners {
    /// For HTTP and WebSockets.
    pub http: TcpListener,
    /// For Redis clients, to which the nodes are a Redis Cluster over the main key space.
    pub redis: Option<TcpListener>,
    /// For Redis clients, to which every node is one Redis server with databases.
    pub redis_standalone: Option<TcpListener>,
    /// For Redis clients that ask a Sentinel for their server.
    pub redis_sentinel: Option<TcpListener>,
}

/// Like [`Listeners`], with all kinds of them, and each optional.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct AllListeners {
    /// For HTTP and WebSockets.
    pub http: Option<TcpListener>,
    /// The cluster port.
    pub redis: Option<TcpListener>,
    /// The standalone port.
    pub redis_standalone: Option<TcpListener>,
    /// The Sentinel port.
    pub redis_sentinel: Option<TcpListener>,
    /// The standalone port for clients that want a replica.
    pub redis_replica: Option<TcpListener>,
    /// The standalone port as a Unix socket.
    pub redis_socket: Option<UnixListener>,
    /// Further addresses of the standalone port.
    pub more_standalone: Vec<TcpListener>,
    /// Addresses of the standalone port at which only TLS is allowed.
    pub tls_standalone: Vec<TcpListener>,
}

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Redis(redis::Port, redis::Role),
    /// The standalone port, only with TLS.
    RedisOverTls,
    Sentinel,
}

impl Gateway {
    /// Serves `core` on `listener` until `shutdown` is cancelled, then until all connections are closed or the drain
    /// time-out has passed.
    ///
    /// The future is boxed so that its code is compiled here once, and not in every program with a gateway.
    #[must_use]
    pub fn serve(
        listener: TcpListener,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Self::serve_with_redis(listener, None, core, options, shutdown)
    }

    /// Serves HTTP and, on a second listener, Redis clients. Both share the connection and memory limits.
    #[must_use]
    pub fn serve_with_redis(
        listener: TcpListener,
        redis: Option<TcpListener>,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Self::serve_all(
            Listeners { http: listener, redis, redis_standalone: None, redis_sentinel: None },
            core,
            options,
            shutdown,
        )
    }

    /// Like [`Self::serve`], on all of `listeners`. They share the connection and memory limits.
    #[must_use]
    pub fn serve_all(
        listeners: Listeners,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Self::serve_with_replica(listeners, None, core, options, shutdown)
    }

    /// Like [`Self::serve_all`], with a listener for Redis clients to which every node is a replica.
    #[must_use]
    pub fn serve_with_replica(
        Listeners { http, redis, redis_standalone, redis_sentinel }: Listeners,
        redis_replica: Option<TcpListener>,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let all = AllListeners {
            http: Some(http),
            redis,
            redis_standalone,
            redis_sentinel,
            redis_replica,
            ..AllListeners::default()
        };
        Self::serve_on(all, core, options, shutdown)
    }

    /// Like [`Self::serve_all`], on any choice of listeners.
    #[must_use]
    pub fn serve_on(
        listeners: AllListeners,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Self::serve_in(ProcessOptions::default(), listeners, core, options, shutdown)
    }

    /// Like [`Self::serve_on`], with the services of the node's `process`.
    #[doc(hidden)]
    #[must_use]
    pub fn serve_in(
        process: ProcessOptions,
        listeners: AllListeners,
        core: Arc<dyn Core>,
        options: GatewayOptions,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let collecting = collector::run(Arc::clone(&core), options.clone(), shutdown.clone());
            let acceptor = Acceptor::new(core, options, process, shutdown);
            acceptor.tracker.spawn(collecting);
            acceptor.shared.take_queued_settings().await;
            if listeners.redis_sentinel.is_some() {
                acceptor.tracker.spawn(Arc::clone(&acceptor.sentinel).watch_master());
            }
            let standalone = Protocol::Redis(redis::Port::Standalone, redis::Role::Master);
            let all = [
                (listeners.http, Protocol::Http),
                (listeners.redis, Protocol::Redis(redis::Port::Cluster, redis::Role::Master)),
                (listeners.redis_standalone, standalone),
                (listeners.redis_replica, Protocol::Redis(redis::Port::Standalone, redis::Role::Replica)),
                (listeners.redis_sentinel, Protocol::Sentinel),
            ];
            let all = all.into_iter().filter_map(|(listener, protocol)| Some((Listener::Tcp(listener?), protocol)));
            let all = all.chain(listeners.redis_socket.map(|listener| (Listener::Unix(listener), standalone)));
            let all = all
                .chain(listeners.more_standalone.into_iter().map(|listener| (Listener::Tcp(listener), standalone)))
                .chain(
                    listeners
                        .tls_standalone
                        .into_iter()
                        .map(|listener| (Listener::Tcp(listener), Protocol::RedisOverTls)),
                );
            let accepting = all.map(|(listener, protocol)| acceptor.accept(listener, protocol));
            let chores = async { tokio::join!(acceptor.drive_chores(), acceptor.shared.drive_queued_settings()) };
            tokio::join!(join_all(accepting), acceptor.closing.run_until_cancelled(chores));
            acceptor.drain().await;
        })
    }
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    /// The next connection, and its client's address.
    ///
    /// A Unix socket's connection is wrapped as a `TcpStream`, too. Reads, writes and polls are the same system calls, and
    /// [`crate::tcp_state`] knows the difference. A second type would add a branch to every read and write.
    async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        match self {
            Self::Tcp(listener) => listener.accept().await,
            Self::Unix(listener) => {
                let descriptor = OwnedFd::from(listener.accept().await?.0.into_std()?);
                Ok((TcpStream::from_std(descriptor.into())?, UNIX_PEER))
            }
        }
    }
}

struct Acceptor {
    shared: Arc<Shared>,
    /// Cancelled when the gateway should stop accepting.
    closing: CancellationToken,
    http: Arc<http::Server>,
    places: Places,
    spares: Places,
    refusals: Arc<Semaphore>,
    redis: Arc<redis::ServerState>,
    sentinel: Arc<redis::Sentinel>,
    sentinel_places: Places,
    sentinel_spares: Places,
    refusal_logged_at: Mutex<Option<Instant>>,
    tracker: TaskTracker,
}

impl Acceptor {
    fn new(
        core: Arc<dyn Core>,
        mut options: GatewayOptions,
        process: ProcessOptions,
        closing: CancellationToken,
    ) -> Self {
        options.value_bytes_max = options.value_bytes_max.min(limits::VALUE_BYTES_MAX);
        options.key_bytes_max = options.key_bytes_max.min(limits::KEY_BYTES_MAX);
        options.head_bytes_max = options.head_bytes_max.max(http::HEAD_BYTES_MIN);
        let shared = Arc::new(Shared::new(core, options, process));
        let http = Arc::new(http::Server::new(&shared));
        let redis = Arc::new(redis::ServerState::new(&shared.pool, shared.core.node().slot));
        shared.redis_clients.get_or_init(|| Arc::clone(&redis) as _);
        shared.command_runner.get_or_init(|| Arc::clone(&redis) as _);
        shared.answer_questions();
        Self {
            http,
            sentinel: Arc::new(redis::Sentinel::new(Arc::clone(&shared))),
            sentinel_places: Places::default(),
            sentinel_spares: Places::default(),
            refusal_logged_at: Mutex::default(),
            shared,
            closing,
            places: Places::default(),
            spares: Places::default(),
            refusals: Arc::new(Semaphore::new(REFUSALS_MAX)),
            redis,
            tracker: TaskTracker::new(),
        }
    }

    async fn accept(&self, listener: Listener, protocol: Protocol) {
        if let Some(loading) = self.shared.process.loading.as_ref().filter(|_| protocol == Protocol::Http)
            && self.closing.run_until_cancelled(loading.cancelled()).await.is_none()
        {
            return;
        }
        let mut back_off = BACK_OFF_MIN;
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = self.closing.cancelled() => break,
            };
            match accepted {
                Ok((stream, peer)) => {
                    back_off = BACK_OFF_MIN;
                    self.on_stream(stream, peer, protocol);
                }
                Err(error) if is_connection_error(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "connections can't be accepted at the moment");
                    tokio::select! {
                        () = sleep(back_off) => {}
                        () = self.closing.cancelled() => break,
                    }
                    back_off = (2 * back_off).min(BACK_OFF_MAX);
                }
            }
        }
        // The kernel has already accepted some connections. They get answers too, not a reset.
        while let Some(Ok((stream, peer))) = listener.accept().now_or_never() {
            self.on_stream(stream, peer, protocol);
        }
    }

    fn on_stream(&self, stream: TcpStream, peer: SocketAddr, protocol: Protocol) {
        if let Err(error) = set_socket_options(&stream, &self.shared.pool) {
            tracing::debug!(%peer, %error, "a connection's socket can't be tuned");
        }
        if self.shared.process.is_protected && !peer.ip().to_canonical().is_loopback() {
            return self.refuse(stream, PROTECTED_REFUSAL);
        }
        let limit = self.shared.settings.get().connections_max;
        let (places, spares, spares_max, refusal) = match protocol {
            Protocol::Http => (&self.places, &self.spares, SPARES_MAX, http::REFUSAL),
            Protocol::Redis(..) | Protocol::RedisOverTls => (&self.places, &self.spares, 0, redis::REFUSAL),
            Protocol::Sentinel => {
                let spares_max = if self.sentinel_places.has_free(limit) { SENTINEL_SPARES_MAX } else { 0 };
                (&self.sentinel_places, &self.sentinel_spares, spares_max, redis::REFUSAL)
            }
        };
        let permit = places.take(limit, &self.shared.pool, connection_bytes(&self.shared.options));
        let is_spare = permit.is_none();
        let Some(permit) = permit.or_else(|| spares.take(spares_max, &self.shared.pool, 0)) else {
            self.shared.options.traffic.connections_refused.add();
            self.log_refusal();
            return self.refuse(stream, refusal);
        };
        let connection = |permit| Connection::new(Arc::clone(&self.shared), peer.ip(), permit, &self.tracker);
        let serve_redis = |stream, permit, port, allows_plain| {
            let connection = Arc::new(connection(permit));
            workers::spawn_connection(redis::serve(
                stream,
                peer,
                connection,
                Arc::clone(&self.redis),
                port,
                allows_plain,
            ));
        };
        match protocol {
            Protocol::Http => {
                workers::spawn_connection(Arc::clone(&self.http).serve(stream, peer, connection(permit), is_spare))
            }
            Protocol::Redis(port, role) => serve_redis(stream, permit, (port, role), self.shared.options.http),
            Protocol::RedisOverTls => {
                serve_redis(stream, permit, (redis::Port::Standalone, redis::Role::Master), false)
            }
            Protocol::Sentinel => {
                self.tracker.spawn(ClientTask::new(Arc::clone(&self.sentinel).serve(stream, peer, permit)));
            }
        }
    }

    fn refuse(&self, stream: TcpStream, refusal: &'static [u8]) {
        if let Ok(permit) = Arc::clone(&self.refusals).try_acquire_owned() {
            self.tracker.spawn(async move {
                refuse(stream, refusal).await;
                drop(permit);
            });
        } else if let Ok(mut stream) = stream.into_std() {
            // The refusal fits into a new socket's buffer, so this write doesn't wait.
            let _ = stream.write(refusal);
        }
    }

    /// Does the gateway's periodic work, all at one wake-up.
    async fn drive_chores(&self) {
        loop {
            sleep(CHORES_EVERY).await;
            self.give_back_memory();
            self.redis.sample_counters(&self.shared);
        }
    }

    /// Closes connections if the node needs the memory that they have borrowed. HTTP and Redis clients each keep half
    /// of the limit, so that neither pays for the other's connections, or for subscriptions.
    fn give_back_memory(&self) {
        let count = self.shared.pool.recalled_bytes().checked_div(connection_bytes(&self.shared.options));
        let Some(count @ 1..) = count else { return };
        let kept = connections_max(&self.shared) / 2;
        let ended = self.http.end_connections_if_over(kept);
        if ended > 0 {
            tracing::warn!(
                "this node closes its {ended} HTTP connections after their answers, because it needs their memory for data"
            );
        }
        let closed = self.redis.close_idlest(count.saturating_sub(ended), kept);
        if closed > 0 {
            tracing::warn!(
                "this node has closed its {closed} idlest Redis connections, because it needs their memory for data"
            );
        }
    }

    fn log_refusal(&self) {
        let mut logged_at = self.refusal_logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.is_none_or(|at| at.elapsed() >= REFUSALS_LOGGED_EVERY) {
            *logged_at = Some(Instant::now());
            let has_places = self.places.has_free(self.shared.settings.get().connections_max);
            let cure = if has_places { "give it more memory" } else { "raise `[limits] connections`" };
            let count = self.shared.options.traffic.connections.value();
            tracing::warn!(
                "this node refuses new clients, because it has {count} connections: {cure}, or use fewer connections"
            );
        }
    }

    async fn drain(self) {
        if self.shared.options.leaving.load(Ordering::Relaxed) {
            // Every answer closes its connection now. After this pause hardly any connection is left on which a
            // client might send another request.
            sleep(LAST_REQUESTS).await;
        }
        self.shared.shutdown.cancel();
        self.tracker.close();
        if timeout(self.shared.options.drain_timeout, self.tracker.wait()).await.is_err() {
            tracing::warn!(connections = self.tracker.len(), "the drain time-out has passed; connections are cut off");
        }
        self.shared.abort.cancel();
        self.tracker.wait().await;
    }
}

/// Whether a failed accept affects only that one connection.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
