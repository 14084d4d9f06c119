//! Connects to a peer, writes its messages, and reconnects after failures.

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use jumpgate_types::base::{Rng, Slot};
use jumpgate_types::codec::NameHash;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::chunk::Chunk;
use super::direct::DirectWriter;
use super::end::End;
use super::outbox::{Outbox, Priorities};
use crate::net::Counters;

/// Frames in one call: 2 MiB of full ones, about a socket's buffer.
const FRAMES_PER_WRITE: usize = 16;

/// How long a connection with outdated credentials may take to finish its frames.
pub(in crate::net) const LINGER: Duration = Duration::from_secs(1);

/// Failed authentications in a row after which a warning is logged.
const UNPROVEN_DIALS: u32 = 3;

/// A change of the connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The peer is connected. Queued messages are sent now.
    Connected(Slot),
    /// The peer is disconnected, and may have died. Messages that were being written may be lost.
    Disconnected(Slot),
}

/// The time-outs and pauses of a link.
#[derive(Clone, Copy, Debug)]
pub struct LinkOptions {
    /// Time-out for resolving the peer's name, connecting and authenticating.
    pub dial_timeout: Duration,
    /// The pause after the first failure. It doubles with each further one. Half of each pause is random.
    pub pause_min: Duration,
    /// The longest pause.
    pub pause_max: Duration,
    /// How long writing may continue after a shutdown.
    pub flush: Duration,
    /// The seed for random pauses.
    pub seed: u64,
}

impl Default for LinkOptions {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(2),
            pause_min: Duration::from_millis(10),
            pause_max: Duration::from_secs(1),
            flush: Duration::from_millis(500),
            seed: 0,
        }
    }
}

/// The link to one peer.
pub struct Link {
    /// This node's slot.
    pub me: Slot,
    /// The peer's slot.
    pub slot: Slot,
    /// The peer's `host:port`, resolved for every connection.
    pub address: String,
    /// The hash of the cluster's name.
    pub name: NameHash,
    /// The peer's queue.
    pub outbox: Arc<Outbox>,
    /// Counts the link's traffic.
    pub counters: Arc<Counters>,
    /// Called with connects and disconnects in the writer's task. Must not block.
    pub on_event: Arc<dyn Fn(LinkEvent) + Send + Sync>,
    /// The link's time-outs and pauses.
    pub options: LinkOptions,
}

/// A transport that connects to peers.
pub(in crate::net) trait Carrier: Send {
    /// Writes frames to a connection.
    type Writer: FrameWriter;

    /// Connects to the peer of `link` and authenticates both ends. It is cancelled after the time-out.
    fn dial(&mut self, link: &Link) -> impl Future<Output = Result<Dialed<Self::Writer>, DialError>> + Send;
}

/// Writes frames to a connection.
pub(in crate::net) trait FrameWriter: Send {
    /// Writes each of the first `count` chunks as a frame. Returns the number of bytes.
    fn write_frames(
        &mut self,
        name: NameHash,
        chunks: &VecDeque<Chunk>,
        count: usize,
    ) -> impl Future<Output = io::Result<u64>> + Send;

    /// The connection for [direct writes](super::direct), if the transport has them.
    fn direct(&self) -> Option<Arc<dyn DirectWriter>> {
        None
    }

    /// Writes what direct writes have left over.
    fn write_rest(&mut self) -> impl Future<Output = io::Result<()>> + Send {
        async { Ok(()) }
    }

    /// Ends the stream. Returns once all written data will arrive, even if the connection is dropped. If the priorities
    /// have separate writers, the bulk one finishes first.
    fn finish(&mut self) -> impl Future<Output = ()> + Send;
}

/// A connection to a peer.
pub(in crate::net) struct Dialed<W> {
    /// Writes frames.
    pub writer: W,
    /// Writes bulk frames, if they have a separate stream.
    pub bulk: Option<W>,
    /// Events that end the connection, with the reason, for example that the peer has closed it.
    pub ends: Vec<BoxFuture<'static, io::Error>>,
    /// Ready when another connection should replace this one.
    pub renewal: BoxFuture<'static, ()>,
    /// The polled form of `renewal`, for a writer that is never idle. Called before each batch, so it must be cheap.
    pub is_outdated: Box<dyn FnMut() -> bool + Send>,
}

/// Why there is no connection.
#[derive(Debug, Error)]
pub(in crate::net) enum DialError {
    #[error(transparent)]
    System(#[from] io::Error),
    /// The two ends failed to authenticate each other.
    #[error("authentication failed: {0}")]
    Unproven(End),
}

/// Why a connection is given up.
#[derive(Debug, Error)]
enum Disconnect {
    #[error(transparent)]
    Broken(#[from] io::Error),
    /// All taken messages were written. A connection with new credentials follows.
    #[error("the credentials have changed")]
    Renewed,
}

/// Writes to one peer over connections of `carrier` until `shutdown` is cancelled, then writes what is left.
///
/// While there is no connection, messages wait in their [`Outbox`], up to its limit.
pub(in crate::net) async fn run<C: Carrier>(link: Link, mut carrier: C, shutdown: CancellationToken) {
    let mut pause = Pause::new(&link.options);
    let mut unproven = 0;
    while !shutdown.is_cancelled() {
        let dialed = tokio::select! {
            () = shutdown.cancelled() => return,
            dialed = link.dial(&mut carrier) => dialed,
            // The peer has just come up: dial again. TCP may wait seconds before it retransmits for this attempt.
            () = link.outbox.reachable() => continue,
        };
        match dialed {
            Ok(connection) => {
                unproven = 0;
                let connected_at = Instant::now();
                info!(peer = %link.slot, address = link.address, "stream connected");
                link.counters.connections_dialed.add(1);
                (link.on_event)(LinkEvent::Connected(link.slot));
                let why = link.drive_connection(connection, &shutdown).await;
                if matches!(why, Disconnect::Renewed) {
                    // All messages were written and the peer is alive, so the next connection follows at once.
                    debug!(peer = %link.slot, address = link.address, "stream reconnects: {why}");
                    continue;
                }
                info!(peer = %link.slot, address = link.address, "stream disconnected: {why}");
                (link.on_event)(LinkEvent::Disconnected(link.slot));
                // A connection that broke at once counts as another failure. That happens if the peer has too many
                // connections, or belongs to another cluster.
                if connected_at.elapsed() > link.options.pause_max {
                    pause.reset();
                }
            }
            Err(error) => {
                link.counters.dials_failed.add(1);
                debug!(peer = %link.slot, address = link.address, "can't connect: {error}");
                if let DialError::Unproven(end) = error {
                    if let Some(reason) = end.rejection() {
                        link.counters.add_rejection(reason);
                    }
                    unproven += 1;
                    // Logged once, and not for a peer that died during the handshake.
                    if unproven == UNPROVEN_DIALS {
                        warn!(peer = %link.slot, address = link.address, "this node and its peer can't authenticate each other: {end}");
                    }
                }
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = link.outbox.reachable() => {}
            () = sleep(pause.next()) => {}
        }
    }
}

impl Link {
    async fn dial<C: Carrier>(&self, carrier: &mut C) -> Result<Dialed<C::Writer>, DialError> {
        timeout(self.options.dial_timeout, carrier.dial(self))
            .await
            .unwrap_or_else(|elapsed| Err(DialError::System(elapsed.into())))
    }

    /// Writes until the connection breaks or is to be renewed, or until a shutdown has written everything. Returns the
    /// reason.
    async fn drive_connection<W: FrameWriter>(&self, dialed: Dialed<W>, shutdown: &CancellationToken) -> Disconnect {
        let Dialed { mut writer, mut bulk, ends, renewal, mut is_outdated } = dialed;
        // A busy writer never waits on `renewal`. So both writers also poll this flag, which either may set.
        let outdated = AtomicBool::new(false);
        let renewal = renewal.map(|()| outdated.store(true, Ordering::Relaxed)).shared();
        let asked = || outdated.load(Ordering::Relaxed);
        let ask = || {
            if is_outdated() {
                outdated.store(true, Ordering::Relaxed);
            }
            asked()
        };
        let writing = async {
            let why = match &mut bulk {
                None => self.write_until_idle(&mut writer, Priorities::All, renewal, ask, shutdown).await?,
                Some(bulk) => {
                    let (live, long) = (Priorities::Hurried, Priorities::Bulk);
                    let live = self.write_until_idle(&mut writer, live, renewal.clone(), ask, shutdown);
                    let (why, _) = tokio::try_join!(live, self.write_until_idle(bulk, long, renewal, asked, shutdown))?;
                    bulk.finish().await;
                    why
                }
            };
            writer.finish().await;
            Ok::<_, io::Error>(why)
        };
        let mut writing = std::pin::pin!(writing);
        let stopping = async {
            shutdown.cancelled().await;
            sleep(self.options.flush).await;
            io::Error::new(io::ErrorKind::TimedOut, "this node shut down before all was written")
        };
        // These events are rare, while the task wakes for every write. `FuturesUnordered` polls an event only after
        // that event has woken the task.
        let mut ends: FuturesUnordered<BoxFuture<'_, io::Error>> = ends.into_iter().collect();
        ends.push(Box::pin(stopping));
        tokio::select! {
            // Writing is polled first, because the peer closes a finished connection, and that is no failure.
            biased;
            end = &mut writing => end.unwrap_or_else(Disconnect::Broken),
            Some(error) = ends.next() => Disconnect::Broken(error),
        }
    }

    /// Writes the messages in `priorities` until the node shuts down and none are left, or until a new connection
    /// should take over. Returns the reason.
    async fn write_until_idle<W: FrameWriter>(
        &self,
        writer: &mut W,
        priorities: Priorities,
        renewal: impl Future<Output = ()> + Send,
        mut is_outdated: impl FnMut() -> bool + Send,
        shutdown: &CancellationToken,
    ) -> io::Result<Disconnect> {
        let mut batch = Batch { outbox: &self.outbox, counters: &self.counters, chunks: VecDeque::new() };
        let stopping = async {
            shutdown.cancelled().await;
            Disconnect::Broken(io::Error::other("this node is shutting down"))
        };
        let renewed = async {
            renewal.await;
            Disconnect::Renewed
        };
        // Polled only after they have woken this task, as above.
        let mut reasons: FuturesUnordered<BoxFuture<'_, Disconnect>> = FuturesUnordered::new();
        reasons.push(Box::pin(stopping));
        reasons.push(Box::pin(renewed));
        let mut reason = None;
        loop {
            // A writer that is never idle doesn't reach the `select!` below, so check here too.
            if is_outdated() {
                // Waiting messages use the next connection.
                return Ok(Disconnect::Renewed);
            }
            self.outbox.take(priorities, &mut batch.chunks);
            if !batch.chunks.is_empty() {
                self.write_batch(writer, &mut batch).await?;
                continue;
            }
            // Only now, so that messages from before the shutdown are still written.
            if let Some(reason) = reason {
                return Ok(reason);
            }
            let lent = self.outbox.lend(writer.direct());
            tokio::select! {
                biased;
                () = self.outbox.filled(priorities) => {}
                Some(first) = reasons.next() => reason = Some(first),
            }
            drop(lent);
            writer.write_rest().await?;
        }
    }

    /// Writes every chunk as one frame, many frames in one call.
    async fn write_batch<W: FrameWriter>(&self, writer: &mut W, batch: &mut Batch<'_>) -> io::Result<()> {
        while !batch.chunks.is_empty() {
            let frames = batch.chunks.len().min(FRAMES_PER_WRITE);
            let written = writer.write_frames(self.name, &batch.chunks, frames).await?;
            self.counters.stream_bytes_sent.add(written);
            self.counters.frames_sent.add(frames as u64);
            batch.chunks.drain(..frames).for_each(|chunk| self.outbox.release(chunk));
        }
        Ok(())
    }
}

/// The chunks that a connection has taken and not yet written. On drop they are counted as lost, and their bytes are
/// released.
struct Batch<'a> {
    outbox: &'a Outbox,
    counters: &'a Counters,
    chunks: VecDeque<Chunk>,
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        for chunk in self.chunks.drain(..) {
            self.counters.messages_lost.add(chunk.messages);
            self.outbox.release(chunk);
        }
    }
}

/// Pauses between attempts, each up to twice as long as the previous one. Half of each is random, so that nodes that
/// lost the same peer don't reconnect at the same time.
struct Pause {
    rng: Rng,
    next: Duration,
    min: Duration,
    max: Duration,
}

impl Pause {
    fn new(options: &LinkOptions) -> Self {
        let LinkOptions { pause_min, pause_max, seed, .. } = *options;
        Self { rng: Rng::new(seed), next: pause_min, min: pause_min, max: pause_max }
    }

    fn next(&mut self) -> Duration {
        let half = self.next / 2;
        self.next = (self.next * 2).min(self.max);
        half + self.rng.duration(half)
    }

    fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_bound_and_start_again() {
        let mut pause = Pause::new(&LinkOptions::default());
        let bounds = [10, 20, 40, 80, 160, 320, 640, 1000, 1000].map(Duration::from_millis);
        for bound in bounds {
            let drawn = pause.next();
            assert!(drawn >= bound / 2 && drawn < bound, "{drawn:?} for a bound of {bound:?}");
        }
        pause.reset();
        assert!(pause.next() < Duration::from_millis(10));
    }
}
