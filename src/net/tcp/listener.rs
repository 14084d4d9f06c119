//! Accepts peers' connections over TCP.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::workers::RareEvent;
use jumpgate_types::base::Slot;
use jumpgate_types::codec::handshake::Session;
use jumpgate_types::codec::{FrameDecoder, Keyring, NameHash};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::proof::{self, Secrets};
use super::tune;
use crate::net::Counters;
use crate::net::stream::{
    ConnectionLimits, End, Entry, FrameSink, ListenerOptions, Unauthenticated, drive_reader, read_until_shutdown,
};

/// Pauses after failed accepts, while the system lacks descriptors or memory.
const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(10);
const ACCEPT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The listener's identity and its checks.
#[derive(Clone, Debug)]
pub struct Listener {
    /// The hash of the cluster's name.
    pub name: NameHash,
    /// This node's slot.
    pub slot: Slot,
    /// The secrets that peers have to know. Without any, every peer is accepted.
    pub secrets: Secrets,
}

/// Accepts connections on a listener of [`crate::net::listen::tcp`], and reads each in its own task, until `shutdown`
/// is cancelled. Returns once all of these tasks have ended.
///
/// # Errors
/// If the runtime can't watch the socket.
pub async fn run_listener<S: FrameSink>(
    socket: TcpListener,
    listener: Listener,
    sink: Arc<S>,
    counters: Arc<Counters>,
    options: ListenerOptions,
    shutdown: CancellationToken,
) -> io::Result<()> {
    let socket = tokio::net::TcpListener::from_std(socket)?;
    let listener = Arc::new(listener);
    let mut limits = ConnectionLimits::new(&options);
    let tasks = TaskTracker::new();
    let mut pause = ACCEPT_PAUSE_MIN;
    while let Some(accepted) = shutdown.run_until_cancelled(socket.accept()).await {
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_about_one_connection(&error) => continue,
            Err(error) => {
                warn!("can't accept connections of peers: {error}");
                // Every accept fails until descriptors are free again, so a loop without pauses would waste processor
                // time.
                let _ = shutdown.run_until_cancelled(sleep(pause)).await;
                pause = (pause * 2).min(ACCEPT_PAUSE_MAX);
                continue;
            }
        };
        pause = ACCEPT_PAUSE_MIN;
        let Some(entry) = limits.admit(!listener.secrets.borrow().is_empty()) else {
            counters.connections_over_cap.add(1);
            debug!(%from, "closed: too many connections are open already");
            continue;
        };
        counters.connections_accepted.add(1);
        let (listener, sink, counters, shutdown) =
            (Arc::clone(&listener), Arc::clone(&sink), Arc::clone(&counters), shutdown.clone());
        tasks.spawn(async move {
            let reading = drive_connection(stream, entry, &listener, &sink, &counters, &options);
            read_until_shutdown(from, reading, &shutdown, &*sink, &counters).await;
        });
    }
    drop(socket);
    tasks.close();
    tasks.wait().await;
    Ok(())
}

/// Reads one connection until it ends.
async fn drive_connection<S: FrameSink>(
    mut stream: TcpStream,
    entry: Entry,
    listener: &Listener,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let (session, _permit) = match entry {
        Entry::Unauthenticated(newcomer) => match prove(&mut stream, listener, newcomer, options).await {
            Ok((session, permit)) => (Some(session), permit),
            Err(end) => return end,
        },
        Entry::Peer(permit) => match tune(&stream) {
            Ok(()) => (None, permit),
            Err(error) => return End::Broken(error),
        },
    };
    read_connection(stream, listener, session, sink, counters, options).await
}

/// Runs the handshake, and reserves a place for the peer.
async fn prove(
    stream: &mut TcpStream,
    listener: &Listener,
    newcomer: Unauthenticated,
    options: &ListenerOptions,
) -> Result<(Session, OwnedSemaphorePermit), End> {
    tune(stream).map_err(End::Broken)?;
    let keyring = proof::current(&listener.secrets);
    let proving = timeout(options.first_frame, proof::listen(stream, &keyring, listener.name, listener.slot));
    let session = tokio::select! {
        proven = proving => proven.unwrap_or(Err(End::NoProof))?,
        () = newcomer.displaced.notified() => return Err(End::Displaced),
    };
    let permit = newcomer.peers.try_acquire_owned().map_err(|_| End::OverCap)?;
    Ok((session, permit))
}

/// Reads until the connection ends, or its secret is no longer valid.
async fn read_connection<S: FrameSink>(
    stream: TcpStream,
    listener: &Listener,
    session: Option<Session>,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let proven_by = session.as_ref().map(Session::proven_by);
    let is_over = |keyring: &Keyring| match proven_by {
        Some(secret) => !keyring.holds(&secret),
        None => !keyring.is_empty(),
    };
    let over = RareEvent::new(proof::until(listener.secrets.clone(), is_over));
    let is_proven = session.is_some();
    let decoder = session
        .map_or_else(|| FrameDecoder::new(listener.name), |session| FrameDecoder::with_session(listener.name, session));
    tokio::select! {
        biased;
        () = over => End::SecretRemoved,
        end = drive_reader(stream, decoder, is_proven, sink, counters, options) => end,
    }
}

/// Whether a failed accept affects only that one connection.
fn is_about_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionAborted | Kind::ConnectionReset | Kind::ConnectionRefused | Kind::Interrupted
    )
}
