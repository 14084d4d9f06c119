//! One connection of a client.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::OwnedSemaphorePermit;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::shared::Shared;
use crate::access::{Grant, Refused};
use crate::telemetry::traffic::Traffic;

/// One connection. Its permit is released on drop.
pub(super) struct Connection {
    pub(super) shared: Arc<Shared>,
    pub(super) peer: IpAddr,
    /// The connection exceeds the limit, and serves only health checks and metrics.
    pub(super) is_spare: bool,
    /// Whether the connection has shown a valid token.
    is_proven: AtomicBool,
    is_upgraded: AtomicBool,
    /// The number of server-sent event streams on it.
    streams: AtomicUsize,
    _permit: OwnedSemaphorePermit,
    _open: Open,
    _token: TaskTrackerToken,
}

impl Connection {
    /// A connection from `peer`. It holds `permit` and `token` until it is dropped.
    pub(super) fn new(
        shared: Arc<Shared>,
        peer: IpAddr,
        is_spare: bool,
        (permit, token): (OwnedSemaphorePermit, TaskTrackerToken),
    ) -> Self {
        Self {
            peer,
            is_spare,
            is_proven: AtomicBool::new(false),
            is_upgraded: AtomicBool::new(false),
            streams: AtomicUsize::new(0),
            _permit: permit,
            _open: Open::new(&shared.options.traffic),
            _token: token,
            shared,
        }
    }

    /// The permissions of a request that shows `token`.
    pub(super) fn judge(&self, token: Option<&[u8]>) -> Result<Grant, Refused> {
        let judged = self.shared.options.guard.judge(self.peer, token, self.is_proven.load(Ordering::Relaxed));
        if token.is_some() && judged.is_ok() {
            // A proxy may send requests of many clients here, so one with a wrong token doesn't change this.
            self.is_proven.store(true, Ordering::Relaxed);
        }
        judged
    }

    /// The connection becomes a WebSocket.
    pub(super) fn on_upgrade(&self) {
        self.is_upgraded.store(true, Ordering::Release);
    }

    /// Marks the connection as streaming until the result is dropped.
    pub(super) fn on_stream(self: &Arc<Self>) -> Streaming {
        self.streams.fetch_add(1, Ordering::AcqRel);
        Streaming(Arc::clone(self))
    }

    /// Whether it carries server-sent events.
    pub(super) fn is_streaming(&self) -> bool {
        self.streams.load(Ordering::Acquire) > 0
    }

    /// Whether it became a WebSocket.
    pub(super) fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Ordering::Acquire)
    }
}

/// A stream of server-sent events on a connection.
pub(super) struct Streaming(pub(super) Arc<Connection>);

impl Drop for Streaming {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Counts a connection as open until it is dropped.
struct Open(Arc<Traffic>);

impl Open {
    fn new(traffic: &Arc<Traffic>) -> Self {
        traffic.connections.add();
        traffic.connections_accepted.add();
        Self(Arc::clone(traffic))
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.connections.remove();
    }
}
