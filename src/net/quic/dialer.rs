//! Connects over QUIC and writes frames.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use jumpgate_types::base::Slot;
use jumpgate_types::codec::{CodecError, HeaderWriter, NameHash};
use quinn::{Connection, ConnectionError, Endpoint, EndpointConfig, SendStream, TokioRuntime};
use rustls::pki_types::CertificateDer;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::handshake::{self, Verdict, end_of};
use super::identity::Identity;
use super::listener::{WELCOME_BYTES, welcome};
use super::reverify::until_faulty;
use super::{CODE_DONE, Identities};
use crate::net::addresses::Dials;
use crate::net::listen;
use crate::net::stream::{self, Carrier, Chunk, DialError, Dialed, End, FrameWriter, LINGER, Link};

/// Bytes passed to QUIC at once. It splits them into packets, so larger pieces only mean larger copies.
const PIECE_BYTES: usize = 256 << 10;

/// Writes to one peer over QUIC until `shutdown` is cancelled, then writes what is left. Both ends prove their
/// identities.
///
/// While there is no connection, messages wait in their [`stream::Outbox`], up to its limit.
pub async fn run_writer(link: Link, identities: Identities, shutdown: CancellationToken) {
    stream::run(link, Dialer { identities, v4: None, v6: None, dials: Dials::default() }, shutdown).await;
}

struct Dialer {
    identities: Identities,
    /// Sockets for dialing, one for each kind of address. Each peer has its own, so a flood at the listener doesn't
    /// affect them.
    v4: Option<Endpoint>,
    v6: Option<Endpoint>,
    dials: Dials,
}

impl Carrier for Dialer {
    type Writer = Writer;

    async fn dial(&mut self, link: &Link) -> Result<Dialed<Writer>, DialError> {
        let (addresses, share) = self.dials.next(&link.address, link.options.dial_timeout).await?;
        let nowhere = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
        let mut result = Err(DialError::System(nowhere));
        for address in addresses {
            let identity = Arc::clone(&self.identities.borrow_and_update());
            let endpoint = self.endpoint(address)?;
            result = match timeout(share, open(&endpoint, &identity, address, link.me, link.slot)).await {
                Ok(opened) => opened.map(|(connection, streams)| self.dialed(identity, connection, streams, link.slot)),
                Err(elapsed) => Err(DialError::System(elapsed.into())),
            };
            if result.is_ok() {
                self.dials.note_success(address);
                break;
            }
        }
        result
    }
}

impl Dialer {
    /// The socket for dialing `address`.
    fn endpoint(&mut self, address: SocketAddr) -> io::Result<Endpoint> {
        let (place, any) = if address.is_ipv4() { (&mut self.v4, "0.0.0.0:0") } else { (&mut self.v6, "[::]:0") };
        if let Some(endpoint) = place {
            return Ok(endpoint.clone());
        }
        let socket = listen::udp("stream, dialing", any).map_err(|error| error.source)?;
        let endpoint = Endpoint::new(EndpointConfig::default(), None, socket, Arc::new(TokioRuntime))?;
        Ok(place.insert(endpoint).clone())
    }

    fn dialed(
        &self,
        identity: Arc<Identity>,
        connection: Connection,
        [live, bulk]: [SendStream; 2],
        slot: Slot,
    ) -> Dialed<Writer> {
        let closing = connection.clone();
        let closed = async move { broken(closing.closed().await) };
        let peer = Peer { chain: handshake::shown(&connection), slot };
        let (verifying, verified) = (self.identities.clone(), peer.clone());
        let revoked = async move {
            verified.until_refused(verifying).await;
            sleep(LINGER).await;
            io::Error::new(io::ErrorKind::PermissionDenied, "its certificate is no longer valid")
        };
        let (verifying, changing, shown) = (self.identities.clone(), self.identities.clone(), Arc::clone(&identity));
        let renewal = async move {
            tokio::select! {
                () = until_renewed(changing, &shown) => {}
                // The peer may have a new certificate by now.
                () = peer.until_refused(verifying) => {}
            }
        };
        let mut asked = self.identities.clone();
        let is_outdated =
            move || asked.has_changed().unwrap_or(false) && !asked.borrow_and_update().shows_the_same(&identity);
        Dialed {
            writer: Writer {
                stream: live,
                headers: HeaderWriter::default(),
                pieces: BytesMut::new(),
                closes: Some(connection),
            },
            bulk: Some(Writer {
                stream: bulk,
                headers: HeaderWriter::default(),
                pieces: BytesMut::new(),
                closes: None,
            }),
            ends: vec![Box::pin(closed), Box::pin(revoked)],
            renewal: Box::pin(renewal),
            is_outdated: Box::new(is_outdated),
        }
    }
}

/// Connects, and waits for the listener's welcome.
pub(super) async fn open(
    endpoint: &Endpoint,
    identity: &Arc<Identity>,
    address: SocketAddr,
    me: Slot,
    slot: Slot,
) -> Result<(Connection, [SendStream; 2]), DialError> {
    let name = identity.name(slot).ok_or_else(|| io::Error::other("the peer has no name"))?;
    let (config, verdict) = handshake::dialing(identity, slot);
    let connecting = endpoint.connect_with(config, address, &name.to_str()).map_err(io::Error::other)?;
    let unproven = |error| of_handshake(error, &verdict);
    let connection = connecting.await.map_err(unproven)?;
    let mut from_peer = connection.accept_uni().await.map_err(unproven)?;
    let mut heard = [0; WELCOME_BYTES];
    if let Err(error) = from_peer.read_exact(&mut heard).await {
        return Err(connection.close_reason().map_or_else(|| DialError::System(io::Error::other(error)), unproven));
    }
    if heard != welcome(slot, me) {
        // The certificate is the right one, so the peer counts slots differently: its configuration differs.
        return Err(DialError::Unproven(End::Refused(CodecError::OtherSlot)));
    }
    let live = connection.open_uni().await.map_err(unproven)?;
    let bulk = connection.open_uni().await.map_err(unproven)?;
    // Urgent frames are sent first. (A broken connection is noticed when writing.)
    let _ = bulk.set_priority(-1);
    Ok((connection, [live, bulk]))
}

/// Classifies a failed handshake. A connection that merely broke is no failure to authenticate.
fn of_handshake(error: ConnectionError, verdict: &Verdict) -> DialError {
    match end_of(error, verdict) {
        End::Broken(error) => DialError::System(error),
        end => DialError::Unproven(end),
    }
}

fn broken(error: ConnectionError) -> io::Error {
    match error {
        ConnectionError::ApplicationClosed(close) if close.error_code == CODE_DONE => {
            io::Error::new(io::ErrorKind::ConnectionReset, "the peer closed it")
        }
        error => error.into(),
    }
}

/// Waits until this node's certificate differs from `shown`.
async fn until_renewed(mut identities: Identities, shown: &Identity) {
    if identities.wait_for(|identity| !identity.shows_the_same(shown)).await.is_err() {
        // The sender is gone, so no change can follow.
        std::future::pending::<()>().await;
    }
}

/// The peer's certificates.
#[derive(Clone)]
struct Peer {
    chain: Vec<CertificateDer<'static>>,
    slot: Slot,
}

impl Peer {
    /// Waits until the peer's certificates are no longer valid.
    async fn until_refused(&self, mut identities: Identities) {
        until_faulty(&mut identities, |identity| identity.verify_listener(&self.chain, self.slot, handshake::now()))
            .await;
    }
}

/// The stream for one priority's frames.
struct Writer {
    stream: SendStream,
    headers: HeaderWriter,
    /// Bytes collected for the next call.
    pieces: BytesMut,
    /// The connection, if it is to be closed when this stream ends.
    closes: Option<Connection>,
}

impl FrameWriter for Writer {
    async fn write_frames(&mut self, name: NameHash, chunks: &VecDeque<Chunk>, count: usize) -> io::Result<u64> {
        let mut written = 0;
        for Chunk { envelope, payload, .. } in chunks.iter().take(count) {
            let header = self.headers.seal(envelope, name, payload).map_err(io::Error::other)?;
            self.write(&header).await?;
            for piece in payload.pieces().flat_map(|piece| piece.chunks(PIECE_BYTES)) {
                self.write(piece).await?;
            }
            written += (header.len() + payload.len()) as u64;
        }
        self.flush().await?;
        Ok(written)
    }

    /// The listener closes the connection after it has read the end of the urgent stream. Dropping the connection
    /// earlier would lose unacknowledged data. So the bulk stream is acknowledged before that end is sent.
    async fn finish(&mut self) {
        if self.stream.finish().is_ok() {
            match &self.closes {
                Some(connection) => drop(connection.closed().await),
                None => drop(self.stream.stopped().await),
            }
        }
    }
}

impl Writer {
    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.pieces.len() + bytes.len() > PIECE_BYTES {
            self.flush().await?;
        }
        self.pieces.extend_from_slice(bytes);
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        let pieces: Bytes = self.pieces.split().freeze();
        if pieces.is_empty() {
            return Ok(());
        }
        self.stream.write_chunk(pieces).await.map_err(io::Error::from)
    }
}

impl Drop for Writer {
    /// Closes the whole connection, so that the peer doesn't mistake half a frame for the end of the stream.
    fn drop(&mut self) {
        if let Some(connection) = &self.closes {
            connection.close(CODE_DONE, b"");
        }
    }
}
