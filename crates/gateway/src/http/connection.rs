//! The state of one HTTP connection.

use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::cors::Origins;
use crate::pool::{Charge, Pool, Purpose};
use crate::shared::Shared;
use crate::shared::client_certificates;
use crate::shared::connection::Connection;
use crate::shared::guard::Login;

/// What an HTTP/2 connection keeps for each of the streams that it has had at once.
const KEPT_STREAM_BYTES: usize = 2 << 10;

/// One HTTP connection. Its requests and feeds share this value, so the connection counts against the limit until the
/// last of them ends.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<Shared>,
    /// The origins whose pages have permissions.
    pub(crate) origins: Arc<Origins>,
    /// The connection exceeds the limit, and serves only health checks and metrics.
    pub(crate) is_spare: bool,
    /// The client needs a certificate and has shown none, so it gets only health checks.
    pub(crate) lacks_certificate: bool,
    /// The client's address with its port, and the descriptor of its socket. Set before the first request.
    pub(crate) socket: Option<(SocketAddr, RawFd)>,
    /// Whether the connection has shown a valid token.
    is_authenticated: AtomicBool,
    is_upgraded: AtomicBool,
    growth: Mutex<Growth>,
    /// Whether its buffers exceed the allowance. It then closes after its answers.
    has_outgrown_allowance: AtomicBool,
    /// Whether the pool, too, has no room for them.
    must_close_at_once: AtomicBool,
    /// Its HTTP/2 requests that are under way, and the most that there were.
    requests: AtomicUsize,
    requests_peak: AtomicUsize,
    /// The number of open streams of server-sent events.
    streams: AtomicUsize,
    connection: Connection,
}

/// The memory by which a connection's buffers have grown. They never shrink.
struct Growth {
    /// From the allowance for all connections. That is apart from the pool, so that it takes no places of other clients.
    allowed: Charge,
    /// From the pool: what it has beyond that, until it has closed.
    beyond: Charge,
}

impl HttpConnection {
    /// Its buffers may grow within `allowance`.
    pub(crate) fn new(connection: Connection, origins: Arc<Origins>, allowance: &Arc<Pool>, is_spare: bool) -> Self {
        let [allowed, beyond] = [allowance, &connection.shared.pool].map(|pool| pool.charge(Purpose::Request));
        Self {
            shared: Arc::clone(&connection.shared),
            origins,
            is_spare,
            lacks_certificate: false,
            socket: None,
            is_authenticated: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            growth: Mutex::new(Growth { allowed, beyond }),
            has_outgrown_allowance: AtomicBool::new(false),
            must_close_at_once: AtomicBool::new(false),
            requests: AtomicUsize::new(0),
            requests_peak: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            connection,
        }
    }

    /// Asks the allowance for `bytes` that the connection keeps from now on.
    #[cold]
    pub(crate) fn try_grow(&self, bytes: usize) -> bool {
        self.shared.options.pool.is_none() || self.growth().allowed.add(bytes).is_ok()
    }

    /// Charges `bytes` beyond the allowance. The connection closes after its answers, or at once if the pool has no room.
    pub(crate) fn grow_anyway(&self, bytes: usize) {
        self.has_outgrown_allowance.store(true, Ordering::Relaxed);
        if self.growth().beyond.add(bytes).is_err() {
            self.must_close_at_once.store(true, Ordering::Relaxed);
        }
    }

    /// Whether it must close at once.
    pub(crate) fn must_close_at_once(&self) -> bool {
        self.must_close_at_once.load(Ordering::Relaxed)
    }

    fn growth(&self) -> MutexGuard<'_, Growth> {
        self.growth.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes that an HTTP/2 request begins.
    pub(crate) fn on_http2_request(&self) {
        let count = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        if self.requests_peak.fetch_max(count, Ordering::Relaxed) < count && !self.try_grow(KEPT_STREAM_BYTES) {
            self.grow_anyway(KEPT_STREAM_BYTES);
        }
    }

    /// Notes that such a request was answered or abandoned.
    pub(crate) fn on_http2_request_ended(&self) {
        self.requests.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.requests_peak.load(Ordering::Relaxed) > 0
    }

    /// Whether it must close for its [growth](Self::grow_anyway), and no header can say so.
    pub(crate) fn needs_goaway(&self) -> bool {
        self.has_outgrown_allowance.load(Ordering::Relaxed) && self.is_http2()
    }

    /// Whether the connection exceeds a limit or lacks a certificate, and so gets only one more answer.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_spare || self.lacks_certificate || self.has_outgrown_allowance.load(Ordering::Relaxed)
    }

    /// Logs that a request is refused because the connection has no certificate.
    pub(crate) fn log_missing_certificate(&self) {
        if let Some(tls) = &self.shared.options.tls {
            tls.log_refusal(self.connection.peer, &client_certificates::Refusal::Missing);
        }
    }

    /// Checks the token of a request.
    pub(crate) fn log_in(&self, token: Option<&[u8]>) -> Login {
        let is_authenticated = self.is_authenticated.load(Ordering::Relaxed);
        let login = self.shared.options.guard.log_in(self.connection.peer, token, is_authenticated);
        if token.is_some() && matches!(login, Login::Decided(Ok(_))) {
            // The flag is never cleared: a proxy may send many clients' requests over this connection, and one wrong
            // token must not affect the others.
            self.is_authenticated.store(true, Ordering::Relaxed);
        }
        login
    }

    /// The connection becomes a WebSocket.
    pub(crate) fn on_upgrade(&self) {
        self.is_upgraded.store(true, Ordering::Release);
    }

    /// Marks the connection as streaming until the result is dropped.
    pub(crate) fn on_stream(self: &Arc<Self>) -> Streaming {
        self.streams.fetch_add(1, Ordering::AcqRel);
        Streaming(Arc::clone(self))
    }

    /// Whether the connection carries server-sent events.
    pub(crate) fn is_streaming(&self) -> bool {
        self.streams.load(Ordering::Acquire) > 0
    }

    /// Whether the connection has become a WebSocket.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Ordering::Acquire)
    }
}

/// A stream of server-sent events on a connection.
pub(crate) struct Streaming(pub(crate) Arc<HttpConnection>);

impl Drop for Streaming {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Ordering::AcqRel);
    }
}
