//! Serves an accepted connection: TLS, then HTTP/1.1 or HTTP/2, until it ends or the gateway stops.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::byte_stream::ByteStream;
use super::dispatch::Dispatch;
use super::observe::Observed;
use super::unread_answers::{Sliced, StreamExecutor};
use crate::http::checks::hosts::Hosts;
use crate::http::connection::HttpConnection;
use crate::http::cors::Origins;
use crate::http::routes::routes;
use crate::pool::Pool;
use crate::shared::connection::Connection;
use crate::shared::{Shared, tls};

/// Simultaneous requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;

/// The most bytes that one HTTP/2 stream may queue while the socket is full.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// The buffers of all connections may grow by this part of the pool's fixed size.
const ALLOWANCE_PART: usize = 4;

/// How long a spare connection, or one without a required certificate, accepts requests. It needs a timer, because over
/// HTTP/2 no header can close a connection.
const SPARE_FOR: Duration = Duration::from_secs(2);

/// The answer to a connection beyond the limit.
pub(crate) const REFUSAL: &[u8] =
    b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/problem+json\r\nretry-after: 1\r\nconnection: close\r\n\
    content-length: 180\r\n\r\n{\"type\":\"urn:jumpgate:problem:busy\",\"title\":\"Busy\",\"status\":503,\
    \"detail\":\"this node is at its connection limit\",\"outcome\":\"definite\",\"error\":\"this node is at its connection limit\"}";

/// The answer to plain HTTP if only HTTPS is allowed. It is no redirect: a client that sends a token unencrypted should
/// fail, not repeat it with every request.
const PLAIN_REFUSAL: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\nconnection: close\r\n\
    content-length: 210\r\n\r\n{\"type\":\"urn:jumpgate:problem:https-required\",\"title\":\"HTTPS required\",\"status\":400,\
    \"detail\":\"this port speaks HTTPS only: use https://\",\"outcome\":\"definite\",\"error\":\"this port speaks HTTPS only: use https://\"}";

/// How a connection has to end.
enum Shutdown {
    /// Answer the current request, then close.
    Graceful,
    /// Close at once.
    Immediate,
}

/// What all HTTP connections of a gateway share.
pub(crate) struct Server {
    builder: auto::Builder<StreamExecutor>,
    hosts: Arc<Hosts>,
    origins: Arc<Origins>,
    /// The memory by which the buffers of connections may grow.
    allowance: Arc<Pool>,
    /// Each connection within the limit has a receiver, until it is [told to end](Self::end_connections_if_over).
    recall: watch::Sender<()>,
}

impl Server {
    pub(crate) fn new(shared: &Shared) -> Self {
        let (options, pool) = (&shared.options, Arc::clone(&shared.pool));
        let mut builder = auto::Builder::new(StreamExecutor { pool, write_timeout: options.write_timeout });
        builder
            .http1()
            .timer(TokioTimer::new())
            // `ByteStream` has its own time-out. The parser's would also close idle connections.
            .header_read_timeout(None)
            .max_buf_size(options.head_bytes_max)
            // A client may close its half and wait for the answer.
            .half_close(true);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_send_buf_size(STREAM_BUFFER_BYTES)
            .max_header_list_size(u32::try_from(options.head_bytes_max).unwrap_or(u32::MAX))
            .keep_alive_interval(options.ping_interval)
            .keep_alive_timeout(options.ping_interval);
        let origins = Origins::new(options.peers.iter().map(|peer| peer.advertised.as_str()));
        let origins = origins.with_named(options.origins.clone());
        let allowance = Pool::new(shared.pool.bytes_max() / ALLOWANCE_PART);
        let (hosts, recall) = (Arc::new(Hosts::new(&options.hosts)), watch::Sender::new(()));
        Self { builder, hosts, origins: Arc::new(origins), allowance, recall }
    }

    /// If there are more than `count` connections, lets each end after its current requests, and returns their number. None is
    /// chosen to stay, because an HTTP client connects again when it has another request.
    pub(crate) fn end_connections_if_over(&self, count: usize) -> usize {
        let open = self.recall.receiver_count();
        if open > count && self.recall.send(()).is_ok() { open } else { 0 }
    }

    /// Serves one connection. A spare connection exceeds the limit, and serves only health checks and metrics.
    pub(crate) async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        peer: SocketAddr,
        connection: Connection,
        is_spare: bool,
    ) {
        let shared = Arc::clone(&connection.shared);
        let mut connection = HttpConnection::new(connection, Arc::clone(&self.origins), &self.allowance, is_spare);
        connection.socket = Some((SocketAddr::new(peer.ip().to_canonical(), peer.port()), stream.as_raw_fd()));
        let needs_certificate = shared.options.tls.as_ref().is_some_and(|tls| tls.requires_certificates());
        let accept_options = tls::AcceptOptions {
            first_byte_timeout: shared.options.header_timeout.min(tls::HANDSHAKE_TIMEOUT),
            is_http: true,
            // A client without TLS is then one more without a certificate: it gets health checks, and nothing else.
            refusal: (!shared.options.http && !needs_certificate).then_some(PLAIN_REFUSAL),
        };
        let Some(socket) = tls::accept(stream, peer.ip(), &shared, &accept_options).await else { return };
        connection.lacks_certificate = needs_certificate
            && match &socket {
                tls::Socket::Left(_) => !shared.options.http,
                tls::Socket::Right(stream) => stream.get_ref().1.peer_certificates().is_none(),
            };
        let is_brief = is_spare || connection.lacks_certificate;
        let connection = Arc::new(connection);
        let service = TowerToHyperService::new(warp::service(routes(&connection)));
        let service = Observed::new(
            Arc::clone(&connection),
            peer,
            Dispatch::new(Arc::clone(&connection), Arc::clone(&self.hosts), service),
        );
        let service = Sliced(service);
        let wire = TokioIo::new(ByteStream::new(socket, Arc::clone(&connection)));
        let served = self.builder.serve_connection_with_upgrades(wire, service);
        tokio::pin!(served);
        let signals = [(&shared.shutdown, Shutdown::Graceful), (&shared.abort, Shutdown::Immediate)];
        // Polling a cancellation token takes a lock that all connections share. `FuturesUnordered` polls a token only
        // after it was cancelled.
        let signals = signals.map(|(token, shutdown)| token.cancelled().map(|()| shutdown).left_future());
        // A spare connection has borrowed no memory.
        let recalled = (!is_spare).then(|| recalled(self.recall.subscribe()).right_future());
        let mut shutdowns: FuturesUnordered<_> = signals.into_iter().chain(recalled).collect();
        let (mut spare_time, mut is_ending) = (pin!(sleep(SPARE_FOR)), false);
        // Only polling `served` changes the connection's memory, so that needs no waker.
        let mut own_shutdown = poll_fn(|context| {
            if connection.must_close_at_once() {
                return Poll::Ready(Shutdown::Immediate);
            }
            let ends =
                !is_ending && (connection.needs_goaway() || is_brief && spare_time.as_mut().poll(context).is_ready());
            is_ending |= ends;
            if ends { Poll::Ready(Shutdown::Graceful) } else { Poll::Pending }
        });
        let result = loop {
            let shutdown = tokio::select! {
                biased;
                result = served.as_mut() => break result,
                shutdown = &mut own_shutdown => shutdown,
                Some(shutdown) = shutdowns.next() => shutdown,
            };
            match shutdown {
                Shutdown::Graceful => served.as_mut().graceful_shutdown(),
                Shutdown::Immediate => return,
            }
        };
        if let Err(error) = result {
            // Clients disconnect and send garbage all the time. That isn't this node's problem.
            tracing::debug!(%peer, error, "a connection ended in an error");
        }
    }
}

async fn recalled(mut recall: watch::Receiver<()>) -> Shutdown {
    let _ = recall.changed().await;
    Shutdown::Graceful
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::json::ProblemJson;

    use super::*;

    #[test]
    fn the_refusals_say_their_own_length() {
        for (refusal, status) in [(REFUSAL, 503), (PLAIN_REFUSAL, 400)] {
            let text = std::str::from_utf8(refusal).expect("it is ASCII");
            let (head, body) = text.split_once("\r\n\r\n").expect("it has a head and a body");
            assert!(head.contains(&format!("content-length: {}", body.len())), "the body has {} bytes", body.len());
            let problem: ProblemJson = serde_json::from_str(body).expect("it is a problem");
            assert_eq!(problem.status, status);
            assert!(
                body.ends_with(&format!(r#","error":"{}"}}"#, problem.detail)),
                "Upstash's libraries show only that"
            );
        }
    }
}
