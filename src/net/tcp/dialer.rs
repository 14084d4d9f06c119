//! Connects to a peer over TCP, and watches the connection.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_gateway::tcp_state::TcpState;
use jumpgate_types::codec::handshake::Session;
use jumpgate_types::codec::{Keyring, StreamKey};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::proof::{self, Secrets};
use super::tune;
use super::writer::Writer;
use crate::net::addresses::Dials;
use crate::net::stream::{self, Carrier, DialError, Dialed, LINGER, Link, Outbox};

/// Writes to one peer over TCP until `shutdown` is cancelled, then writes what is left. With `secrets`, both ends
/// prove that they hold one.
///
/// While there is no connection, messages wait in their [`stream::Outbox`], up to its limit.
pub async fn run_writer(link: Link, secrets: Secrets, shutdown: CancellationToken) {
    stream::run(link, Dialer { secrets, dials: Dials::default() }, shutdown).await;
}

struct Dialer {
    /// The secrets for the handshake. Without secrets there is no handshake.
    secrets: Secrets,
    dials: Dials,
}

impl Carrier for Dialer {
    type Writer = Writer;

    async fn dial(&mut self, link: &Link) -> Result<Dialed<Writer>, DialError> {
        let (addresses, share) = self.dials.next(&link.address, link.options.dial_timeout).await?;
        let nowhere = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
        let mut result = Err(DialError::System(nowhere));
        for address in addresses {
            let connected = timeout(share, self.connect(link, address)).await;
            let connected = connected.unwrap_or_else(|elapsed| Err(DialError::System(elapsed.into())));
            if connected.is_ok() {
                self.dials.note_success(address);
                return connected;
            }
            // Keep reporting a failed authentication: that says more than a time-out at another address.
            if !matches!(result, Err(DialError::Unproven(_))) {
                result = connected;
            }
        }
        result
    }
}

impl Dialer {
    /// Connects to one address. Another process may listen there, so the peer proves itself first.
    async fn connect(&self, link: &Link, address: SocketAddr) -> Result<Dialed<Writer>, DialError> {
        let mut stream = not_to_itself(TcpStream::connect(address).await?)?;
        tune(&stream)?;
        let session = proof::dial(&mut stream, &self.secrets, link.name, link.me, link.slot).await;
        Ok(dialed(stream, session.map_err(DialError::Unproven)?, &self.secrets, link))
    }
}

/// Wraps an open connection, with its session for signing frames.
fn dialed(stream: TcpStream, session: Option<Session>, secrets: &Secrets, link: &Link) -> Dialed<Writer> {
    let proven_by = session.as_ref().map(Session::proven_by);
    let (from_peer, to_peer) = stream.into_split();
    let removable = secrets.clone();
    let secret_removed = async move {
        proof::until(removable, |keyring| !is_valid(proven_by, keyring)).await;
        sleep(LINGER).await;
        io::Error::new(io::ErrorKind::PermissionDenied, "its secret is no longer valid")
    };
    let replaceable = secrets.clone();
    let renewal = async move { proof::until(replaceable, |keyring| !is_current(proven_by, keyring)).await };
    let mut asked = secrets.clone();
    // Checking for changes costs one atomic read.
    let is_outdated =
        move || asked.has_changed().unwrap_or(false) && !is_current(proven_by, &asked.borrow_and_update());
    Dialed {
        writer: Writer::new(to_peer, link.name, session),
        bulk: None,
        ends: vec![Box::pin(watch(from_peer, Arc::clone(&link.outbox))), Box::pin(secret_removed)],
        renewal: Box::pin(renewal),
        is_outdated: Box::new(is_outdated),
    }
}

/// Waits until the peer closes the connection, or returns while TCP is backing off.
async fn watch(mut from_peer: OwnedReadHalf, outbox: Arc<Outbox>) -> io::Error {
    let mut byte = [0];
    loop {
        tokio::select! {
            // The peer never writes here. Reading lets an idle writer notice a closed connection at once; otherwise it would
            // lose the next frame.
            read = from_peer.read(&mut byte) => return match read {
                Ok(0) => io::Error::new(io::ErrorKind::ConnectionReset, "the peer closed it"),
                Ok(_) => io::Error::new(io::ErrorKind::InvalidData, "the peer wrote where it only reads"),
                Err(error) => error,
            },
            () = outbox.reachable() => if TcpState::of(from_peer.as_ref()).is_backing_off {
                // A reset drops the old bytes, and tells the peer that some are lost.
                let _ = socket2::SockRef::from(from_peer.as_ref()).set_linger(Some(Duration::ZERO));
                return io::Error::new(io::ErrorKind::TimedOut, "the peer is back, and TCP would wait before it sends again");
            }
        }
    }
}

/// Whether the connection's secret is still valid.
fn is_valid(proven_by: Option<StreamKey>, keyring: &Keyring) -> bool {
    proven_by.map_or(keyring.is_empty(), |secret| keyring.holds(&secret))
}

/// Whether the connection's secret is still the one used for signing. Otherwise the connection should be replaced.
fn is_current(proven_by: Option<StreamKey>, keyring: &Keyring) -> bool {
    proven_by.map_or(keyring.is_empty(), |secret| keyring.signs_with(&secret))
}

/// Refuses a connection with itself. If no process listens on a local port, the dialing socket may by chance get that
/// port, and TCP connects it with itself. It would then occupy the peer's port.
fn not_to_itself(stream: TcpStream) -> io::Result<TcpStream> {
    if stream.local_addr()? != stream.peer_addr()? {
        return Ok(stream);
    }
    // Closing without the usual wait frees the port at once.
    socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    Err(io::Error::new(io::ErrorKind::ConnectionRefused, "the port is not in use"))
}
