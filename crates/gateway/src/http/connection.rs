//! The state of one HTTP connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::cors::Origins;
use crate::shared::Shared;
use crate::shared::connection::Connection;
use crate::shared::guard::Login;

/// One HTTP connection. Its requests and feeds share this value, so the connection counts against the limit until the
/// last of them ends.
pub(crate) struct HttpConnection {
    pub(crate) shared: Arc<Shared>,
    /// The origins of the cluster's nodes.
    pub(crate) origins: Arc<Origins>,
    /// The connection exceeds the limit, and serves only health checks and metrics.
    pub(crate) is_spare: bool,
    /// Whether the connection has shown a valid token.
    is_authenticated: AtomicBool,
    is_upgraded: AtomicBool,
    /// Whether it must close after its answer, because the pool has no room for its buffer.
    lacks_memory: AtomicBool,
    /// The number of open streams of server-sent events.
    streams: AtomicUsize,
    connection: Connection,
}

impl HttpConnection {
    pub(crate) fn new(connection: Connection, origins: Arc<Origins>, is_spare: bool) -> Self {
        Self {
            shared: Arc::clone(&connection.shared),
            origins,
            is_spare,
            is_authenticated: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            lacks_memory: AtomicBool::new(false),
            streams: AtomicUsize::new(0),
            connection,
        }
    }

    /// Lets the next answer close the connection, which frees its memory.
    pub(crate) fn close_after_answer(&self) {
        self.lacks_memory.store(true, Ordering::Relaxed);
    }

    /// Whether the connection exceeds a limit, and so gets only one more answer.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_spare || self.lacks_memory.load(Ordering::Relaxed)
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
