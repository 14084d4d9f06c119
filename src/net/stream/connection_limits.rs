//! Limits for incoming connections, and the receiver of their frames.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use jumpgate_gateway::pool::Pool;
use jumpgate_gateway::workers::RareEvent;
use jumpgate_types::base::Slot;
use jumpgate_types::base::limits::NODES_MAX;
use jumpgate_types::codec::Frame;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::end::End;
use crate::net::Counters;

/// Receives the frames of all connections.
pub trait FrameSink: Send + Sync + 'static {
    /// Takes a valid frame of a cluster with this name. Runs in the connection's task and must not block. The
    /// connection isn't read meanwhile, which slows the sender down. A long message comes as one frame, on another thread.
    fn handle_frame(&self, frame: Frame);

    /// Called with the reason when this side closes a connection.
    fn handle_rejected(&self, reason: &'static str);

    /// Called when a connection from the node in this slot has broken. Frames of that node may be lost.
    fn handle_broken(&self, _from: Slot) {}

    /// The pool that counts long messages while they arrive and are decoded.
    #[doc(hidden)]
    fn pool(&self) -> Option<&Arc<Pool>> {
        None
    }
}

/// The listener's limits.
#[derive(Clone, Copy, Debug)]
pub struct ListenerOptions {
    /// Simultaneous connections; further ones are closed at once. With secrets or certificates, only authenticated
    /// ones count.
    pub connections_max: usize,
    /// Simultaneous unauthenticated connections; a further one displaces the oldest.
    pub unauthenticated_max: usize,
    /// How long a new connection may take for the header of its first frame, or to authenticate.
    pub first_frame: Duration,
    /// How long an incomplete frame may make no progress.
    pub half_frame: Duration,
}

impl Default for ListenerOptions {
    fn default() -> Self {
        Self {
            // For each peer: its connection, a stale one that was never closed, and a reserve.
            connections_max: 4 * NODES_MAX,
            // Each takes a few kilobytes and a descriptor, of which a process often has only 1024.
            unauthenticated_max: 256,
            first_frame: Duration::from_secs(5),
            half_frame: Duration::from_secs(10),
        }
    }
}

/// How a connection is admitted.
pub(in crate::net) enum Entry {
    /// The connection has to authenticate first.
    Unauthenticated(Unauthenticated),
    /// No authentication is required.
    Peer(OwnedSemaphorePermit),
}

/// An unauthenticated connection.
pub(in crate::net) struct Unauthenticated {
    /// Notified when a newer connection displaces this one.
    pub displaced: Arc<Notify>,
    /// The places for authenticated connections.
    pub peers: Arc<Semaphore>,
}

/// Limits the number of authenticated and of unauthenticated connections.
///
/// If all places for unauthenticated ones are taken, the oldest is displaced. Otherwise idle connections could keep
/// peers out forever. A peer needs only one round trip to authenticate.
pub(in crate::net) struct ConnectionLimits {
    peers: Arc<Semaphore>,
    /// In order of arrival. The entry of a connection that has authenticated or ended can't be upgraded.
    unauthenticated: VecDeque<Weak<Notify>>,
    unauthenticated_max: usize,
}

impl ConnectionLimits {
    pub(crate) fn new(options: &ListenerOptions) -> Self {
        let peers = Arc::new(Semaphore::new(options.connections_max));
        Self { peers, unauthenticated: VecDeque::new(), unauthenticated_max: options.unauthenticated_max }
    }

    /// Admits the next connection; `None` if there is no place.
    pub(crate) fn admit(&mut self, must_prove: bool) -> Option<Entry> {
        if must_prove {
            return Some(Entry::Unauthenticated(self.admit_unauthenticated()));
        }
        Arc::clone(&self.peers).try_acquire_owned().ok().map(Entry::Peer)
    }

    /// A place for an unauthenticated connection.
    pub(crate) fn admit_unauthenticated(&mut self) -> Unauthenticated {
        if self.is_crowded() {
            self.unauthenticated.retain(|newcomer| newcomer.strong_count() > 0);
        }
        if self.is_crowded()
            && let Some(longest) = self.unauthenticated.pop_front().and_then(|newcomer| newcomer.upgrade())
        {
            longest.notify_one();
        }
        let displaced = Arc::new(Notify::new());
        self.unauthenticated.push_back(Arc::downgrade(&displaced));
        Unauthenticated { displaced, peers: Arc::clone(&self.peers) }
    }

    /// Whether the next unauthenticated connection may have to displace another.
    fn is_crowded(&self) -> bool {
        self.unauthenticated.len() >= self.unauthenticated_max
    }

    /// The number of unauthenticated connections, or slightly more.
    pub(crate) fn unauthenticated(&mut self) -> usize {
        self.unauthenticated.retain(|newcomer| newcomer.strong_count() > 0);
        self.unauthenticated.len()
    }
}

/// Runs `reading` until the connection from `from` ends, and counts the reason. Returns early at `shutdown`.
pub(in crate::net) async fn read_until_shutdown<S: FrameSink>(
    from: SocketAddr,
    reading: impl Future<Output = End>,
    shutdown: &CancellationToken,
    sink: &S,
    counters: &Counters,
) {
    tokio::select! {
        biased;
        end = reading => {
            debug!(%from, "stream connection ended: {end}");
            count_end(&end, sink, counters);
        }
        () = RareEvent::new(shutdown.cancelled()) => {}
    }
}

/// Counts the reason why a connection ended.
fn count_end<S: FrameSink>(end: &End, sink: &S, counters: &Counters) {
    match end.rejection() {
        Some(reason) => {
            counters.add_rejection(reason);
            sink.handle_rejected(reason);
        }
        None if matches!(end, End::OverCap) => counters.connections_over_cap.add(1),
        None => {}
    }
}
