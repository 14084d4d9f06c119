//! Accepts and serves connections.
//!
//! ```text
//!             within the limit ──▶ (TLS) ──▶ served ──▶ (upgraded to a WebSocket) ──▶ closed, permit released
//! accepted ──┤
//!             beyond it ──▶ 503, closed
//! ```
//!
//! A client beyond the connection limit is refused at once, so that it can try another node. A shutdown stops
//! accepting, finishes current requests, ends the feeds, and closes what is left after the drain time-out.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use jumpgate_types::base::limits;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::GatewayOptions;
use super::body::BodyBytes;
use super::byte_stream::Wire;
use super::connection::Connection;
use super::cors::Origins;
use super::hosts::Hosts;
use super::http_files;
use super::observe::Observed;
use super::pages::Pages;
use super::redis;
use super::request_checks::Front;
use super::routes::routes;
use super::shared::Shared;
use super::tls;
use super::unread_answers::{Sliced, Streams};
use crate::service::{BoxFuture, Core};
use crate::telemetry::traffic::LogBudget;

/// Pauses after failed accepts: without file descriptors the loop would spin.
const BACK_OFF_MIN: Duration = Duration::from_millis(5);
const BACK_OFF_MAX: Duration = Duration::from_secs(1);

/// The parser's smallest buffer.
const HEAD_BYTES_MIN: usize = 8 << 10;

/// Simultaneous requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;

/// How long a node that is about to stop answers after its last accept.
const LAST_REQUESTS: Duration = Duration::from_millis(100);
/// Limits how much unsent data the kernel buffers for each connection. By default it is 2 MiB for a client that doesn't
/// read: a few hundred of them would take all memory for TCP, and cut the nodes off from each other.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;
/// Connections beyond the limit, for health checks. A node at its limit is healthy, and monitoring has to see that.
const SPARES_MAX: usize = 32;
/// How long a spare connection takes requests. Over HTTP/2 no header can end it.
const SPARE_FOR: Duration = Duration::from_secs(2);
/// Connections that are being refused with 503 at once. Further ones are closed without an answer.
const REFUSALS_MAX: usize = 64;
/// How long a refused client may take to close.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);
const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\n\
    connection: close\r\ncontent-length: 133\r\n\r\n{\"type\":\"urn:jumpgate:problem:busy\",\"title\":\"Busy\",\
    \"status\":503,\"detail\":\"this node is at its connection limit\",\"outcome\":\"definite\"}";

/// The HTTP and WebSocket gateway, and the one for Redis clients.
#[derive(Debug)]
pub struct Gateway;

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Redis,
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
        Box::pin(async move {
            let collecting = http_files::collecting::run(Arc::clone(&core), options.clone(), shutdown.clone());
            let server = Server::new(core, options, shutdown);
            server.tracker.spawn(collecting);
            let accept_redis = async {
                if let Some(redis) = redis {
                    server.accept(redis, Protocol::Redis).await;
                }
            };
            tokio::join!(server.accept(listener, Protocol::Http), accept_redis);
            server.drain().await;
        })
    }
}

struct Server {
    shared: Arc<Shared>,
    /// Stop accepting.
    closing: CancellationToken,
    builder: Arc<auto::Builder<Streams>>,
    permits: Arc<Semaphore>,
    spares: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
    redis: Arc<redis::Common>,
    tracker: TaskTracker,
}

impl Server {
    fn new(core: Arc<dyn Core>, mut options: GatewayOptions, closing: CancellationToken) -> Self {
        options.value_bytes_max = options.value_bytes_max.min(limits::VALUE_BYTES_MAX);
        options.key_bytes_max = options.key_bytes_max.min(limits::KEY_BYTES_MAX);
        options.head_bytes_max = options.head_bytes_max.max(HEAD_BYTES_MIN);
        let mut builder = auto::Builder::new(Streams { write_timeout: options.write_timeout });
        builder
            .http1()
            .timer(TokioTimer::new())
            // `Wire` has its own time-out. The parser's would also close idle connections.
            .header_read_timeout(None)
            .max_buf_size(options.head_bytes_max)
            // A client may close its half and wait for the answer.
            .half_close(true);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(u32::try_from(options.head_bytes_max).unwrap_or(u32::MAX))
            .keep_alive_interval(options.ping_interval)
            .keep_alive_timeout(options.ping_interval);
        let permits = Arc::new(Semaphore::new(options.connections_max.min(Semaphore::MAX_PERMITS)));
        let hosts = Hosts::new(&options.hosts);
        let (shutdown, abort) = (CancellationToken::new(), CancellationToken::new());
        let origins = Origins::new(options.peers.iter().map(|peer| peer.advertised.as_str()));
        let redis = Arc::new(redis::Common::new(options.bodies_bytes_max));
        let (body_bytes, download_bytes) = <(Arc<BodyBytes>, Arc<BodyBytes>)>::default();
        let log_budget = LogBudget::default();
        let shared = Shared {
            core,
            options,
            hosts,
            origins,
            log_budget,
            body_bytes,
            download_bytes,
            pages: Pages::default(),
            snapshots: Pages::default(),
            shutdown,
            abort,
        };
        Self {
            shared: Arc::new(shared),
            closing,
            builder: Arc::new(builder),
            permits,
            spares: Arc::new(Semaphore::new(SPARES_MAX)),
            refusals: Arc::new(Semaphore::new(REFUSALS_MAX)),
            redis,
            tracker: TaskTracker::new(),
        }
    }

    async fn accept(&self, listener: TcpListener, protocol: Protocol) {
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
                Err(error) if is_of_one_connection(&error) => {}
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
        if let Err(error) = tune(&stream) {
            tracing::debug!(%peer, %error, "a connection's socket can't be tuned");
        }
        let permit = Arc::clone(&self.permits).try_acquire_owned();
        let is_spare = permit.is_err();
        // The spare connections are for health checks, which use HTTP.
        let (spares, refusal) = match protocol {
            Protocol::Http => (Some(&self.spares), REFUSAL),
            Protocol::Redis => (None, redis::REFUSAL),
        };
        let Ok(permit) =
            permit.or_else(|full| spares.map_or(Err(full), |spares| Arc::clone(spares).try_acquire_owned()))
        else {
            self.shared.options.traffic.connections_refused.add();
            if let Ok(permit) = Arc::clone(&self.refusals).try_acquire_owned() {
                self.tracker.spawn(async move {
                    let _ = timeout(REFUSAL_TIMEOUT, refuse(stream, refusal)).await;
                    drop(permit);
                });
            }
            return;
        };
        let (shared, token) = (Arc::clone(&self.shared), self.tracker.token());
        let connection = Arc::new(Connection::new(shared, peer.ip(), is_spare, (permit, token)));
        match protocol {
            Protocol::Http => drop(tokio::spawn(serve(Arc::clone(&self.builder), stream, peer, connection))),
            Protocol::Redis => drop(tokio::spawn(redis::serve(stream, peer, connection, Arc::clone(&self.redis)))),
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
            self.shared.abort.cancel();
            self.tracker.wait().await;
        }
    }
}

/// A command to a connection.
enum Told {
    /// Answer the current request, then close.
    Finish,
    /// Close at once.
    Stop,
}

/// Serves one connection.
async fn serve(builder: Arc<auto::Builder<Streams>>, stream: TcpStream, peer: SocketAddr, connection: Arc<Connection>) {
    let (shared, is_spare) = (Arc::clone(&connection.shared), connection.is_spare);
    let speaks = tls::Speaks::http(shared.options.header_timeout, shared.options.http);
    let socket = tokio::select! {
        accepted = tls::accept(stream, connection.peer, shared.options.tls.as_deref(), &speaks) => accepted,
        () = shared.shutdown.cancelled() => None,
    };
    let Some(socket) = socket else { return };
    let service = TowerToHyperService::new(warp::service(routes(&connection)));
    let service = Observed::new(Arc::clone(&connection), peer, Front::new(Arc::clone(&connection), service));
    let service = Sliced(service);
    let wire = TokioIo::new(Wire::new(socket, connection));
    let served = builder.serve_connection_with_upgrades(wire, service);
    tokio::pin!(served);
    let tokens = [(&shared.shutdown, Told::Finish), (&shared.abort, Told::Stop)];
    // Polling a cancellation token takes a lock that all connections share. This set polls one only after it was
    // cancelled.
    let mut told: FuturesUnordered<_> = tokens
        .map(|(token, told)| async move {
            token.cancelled().await;
            told
        })
        .into_iter()
        .collect();
    let (spare_time, mut is_ending) = (sleep(SPARE_FOR), false);
    tokio::pin!(spare_time);
    let result = loop {
        tokio::select! {
            result = served.as_mut() => break result,
            () = spare_time.as_mut(), if is_spare && !is_ending => {
                is_ending = true;
                served.as_mut().graceful_shutdown();
            }
            Some(told) = told.next() => match told {
                Told::Finish => served.as_mut().graceful_shutdown(),
                Told::Stop => return,
            },
        }
    };
    if let Err(error) = result {
        // Clients disconnect and send garbage all the time. That isn't this node's problem.
        tracing::debug!(%peer, error, "a connection ended in an error");
    }
}

/// Sets the socket options.
fn tune(stream: &TcpStream) -> io::Result<()> {
    // An answer is one write. It must not wait for the acknowledgement of an earlier one.
    stream.set_nodelay(true)?;
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
    Ok(())
}

/// Sends the refusal and waits for the client to close. Closing with unread bytes would reset the connection before the
/// client has read the answer.
async fn refuse(mut stream: TcpStream, refusal: &[u8]) -> io::Result<()> {
    stream.write_all(refusal).await?;
    stream.shutdown().await?;
    let mut thrown_away = [0; 1024];
    while stream.read(&mut thrown_away).await? > 0 {}
    Ok(())
}

/// Whether a failed accept affects only that one connection.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::json::ProblemJson;

    use super::*;

    #[test]
    fn the_refusal_says_its_own_length() {
        let text = std::str::from_utf8(REFUSAL).expect("it is ASCII");
        let (head, body) = text.split_once("\r\n\r\n").expect("it has a head and a body");
        assert!(head.contains(&format!("content-length: {}", body.len())), "the body has {} bytes", body.len());
        let problem: ProblemJson = serde_json::from_str(body).expect("it is a problem");
        assert_eq!(problem.status, 503);
    }
}
