//! Accepts peers' connections over QUIC.

use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use jumpgate_types::base::Slot;
use jumpgate_types::codec::{FrameDecoder, NameHash};
use quinn::{Connection, Endpoint, EndpointConfig, Incoming, RecvStream, TokioRuntime};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handshake::{self, ConnectionIds, ResetKey, end_of};
use super::identity::Fault;
use super::reverify::until_faulty;
use super::{CODE_DONE, CODE_REFUSED, Identities};
use crate::net::Counters;
use crate::net::stream::{
    ConnectionLimits, End, FrameSink, ListenerOptions, Unauthenticated, drive_reader, read_until_shutdown,
};

/// How long a stopping listener waits for its close frames to reach the peers.
const FAREWELL: Duration = Duration::from_millis(200);

/// The length of the welcome.
pub(super) const WELCOME_BYTES: usize = 8;

/// The welcome of the listener in slot `me` for the peer in slot `from`.
pub(super) const fn welcome(me: Slot, from: Slot) -> [u8; WELCOME_BYTES] {
    [b'j', b'g', b's', b'w', 1, me.0, from.0, 0]
}

/// The listener's identity and its checks.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The hash of the cluster's name.
    pub name: NameHash,
    /// This node's slot.
    pub slot: Slot,
    /// The certificates for checking peers.
    pub identities: Identities,
}

/// Accepts connections on a socket of [`crate::net::listen::udp`], and reads each in its own task, until `shutdown`
/// is cancelled. Returns once all of these tasks have ended.
///
/// # Errors
/// If the runtime can't watch the socket.
pub async fn run_listener<S: FrameSink>(
    socket: UdpSocket,
    listener: Listener,
    sink: Arc<S>,
    counters: Arc<Counters>,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let identity = Arc::clone(&listener.identities.borrow());
    let mut config = EndpointConfig::new(Arc::new(ResetKey(identity.reset_key())));
    config.cid_generator(|| Box::new(ConnectionIds));
    let accepting = handshake::listening(&identity, options.unauthenticated_max);
    let endpoint = Endpoint::new(config, Some(accepting.clone()), socket, Arc::new(TokioRuntime))?;
    let listener = Arc::new(listener);
    let mut limits = ConnectionLimits::new(&options);
    let tasks = TaskTracker::new();
    while let Some(Some(incoming)) = shutdown.run_until_cancelled(endpoint.accept()).await {
        // When half of the places for unauthenticated connections are taken, a peer must first prove that it receives
        // packets at its address. So packets with forged addresses can't take all places.
        if incoming.may_retry() && 2 * limits.unauthenticated() >= options.unauthenticated_max {
            let _ = incoming.retry();
            continue;
        }
        let newcomer = limits.admit_unauthenticated();
        counters.connections_accepted.add(1);
        let (listener, sink, counters, shutdown) =
            (Arc::clone(&listener), Arc::clone(&sink), Arc::clone(&counters), shutdown.clone());
        let accepting = accepting.clone();
        tasks.spawn(async move {
            let from = incoming.remote_address();
            let reading = drive_connection(incoming, accepting, newcomer, &listener, &sink, &counters, &options);
            read_until_shutdown(from, reading, &shutdown, &*sink, &counters).await;
        });
    }
    tasks.close();
    tasks.wait().await;
    endpoint.close(CODE_DONE, b"");
    let _ = timeout(FAREWELL, endpoint.wait_idle()).await;
    Ok(())
}

/// Reads one connection until it ends.
async fn drive_connection<S: FrameSink>(
    incoming: Incoming,
    accepting: quinn::ServerConfig,
    newcomer: Unauthenticated,
    listener: &Listener,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let proving = timeout(options.first_frame, prove(incoming, accepting, listener));
    let proven = tokio::select! {
        proven = proving => proven.unwrap_or(Err(End::NoProof)),
        () = newcomer.displaced.notified() => Err(End::Displaced),
    };
    let (connection, sender) = match proven {
        Ok(proven) => proven,
        Err(end) => return end,
    };
    let end = match newcomer.peers.try_acquire_owned() {
        Ok(permit) => read_connection(&connection, sender, permit, listener, sink, counters, options).await,
        Err(_) => End::OverCap,
    };
    // An authenticated peer may know the reason.
    let (code, reason) = end.rejection().map_or((CODE_DONE, ""), |reason| (CODE_REFUSED, reason));
    connection.close(code, reason.as_bytes());
    end
}

/// Runs the handshake. Returns the dialer's slot.
async fn prove(
    incoming: Incoming,
    mut accepting: quinn::ServerConfig,
    listener: &Listener,
) -> Result<(Connection, Slot), End> {
    let identity = Arc::clone(&listener.identities.borrow());
    let (crypto, verdict) = handshake::accepting(&identity);
    accepting.crypto = crypto;
    let connecting = incoming.accept_with(Arc::new(accepting)).map_err(|error| end_of(error, &verdict))?;
    let connection = connecting.await.map_err(|error| end_of(error, &verdict))?;
    match verdict.get() {
        Some(Ok(slot)) => Ok((connection, *slot)),
        Some(Err(fault)) => Err(fault.clone().into()),
        None => Err(Fault::Missing.into()),
    }
}

/// Reads until the connection ends, or the peer's certificate is no longer valid.
async fn read_connection<S: FrameSink>(
    connection: &Connection,
    sender: Slot,
    _permit: OwnedSemaphorePermit,
    listener: &Listener,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let (chain, mut identities) = (handshake::shown(connection), listener.identities.clone());
    let verifying = until_faulty(&mut identities, |identity| match identity.verify_dialer(&chain, handshake::now()) {
        Ok(slot) if slot == sender => Ok(()),
        Ok(_) => Err(Fault::OtherNode),
        Err(fault) => Err(fault),
    });
    // The certificate is checked only when a timer or a reload wakes this future, not at every read.
    let mut over: FuturesUnordered<_> = std::iter::once(verifying).collect();
    let reading = async {
        match greet(connection, listener.slot, sender).await {
            Ok(live) => read_priorities(connection, live, sender, listener, sink, counters, options).await,
            Err(error) => End::Broken(error),
        }
    };
    tokio::select! {
        end = reading => end,
        Some(fault) = over.next() => fault.into(),
    }
}

/// Reads the urgent and the bulk stream until both have ended, or until either breaks.
async fn read_priorities<S: FrameSink>(
    connection: &Connection,
    live: RecvStream,
    sender: Slot,
    listener: &Listener,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let read =
        |stream| drive_reader(stream, FrameDecoder::of_sender(listener.name, sender), true, sink, counters, options);
    let is_open = AtomicBool::new(false);
    let mut bulk = std::pin::pin!(async {
        match connection.accept_uni().await {
            Ok(stream) => {
                is_open.store(true, Ordering::Relaxed);
                read(stream).await
            }
            Err(error) => End::Broken(error.into()),
        }
    });
    let mut live = std::pin::pin!(read(live));
    tokio::select! {
        end = &mut live => match (end, futures_util::poll!(&mut bulk)) {
            // A peer ends the urgent stream only after its bulk data was acknowledged, so that data has arrived.
            (End::Closed, Poll::Ready(end)) => end,
            (End::Closed, Poll::Pending) if is_open.load(Ordering::Relaxed) => bulk.await,
            (end, _) => end,
        },
        end = &mut bulk => match end {
            End::Closed => live.await,
            end => end,
        },
    }
}

/// Sends the welcome and waits for the peer's frames.
async fn greet(connection: &Connection, me: Slot, sender: Slot) -> io::Result<RecvStream> {
    let mut to_peer = connection.open_uni().await?;
    to_peer.write_all(&welcome(me, sender)).await?;
    let _ = to_peer.finish();
    Ok(connection.accept_uni().await?)
}
