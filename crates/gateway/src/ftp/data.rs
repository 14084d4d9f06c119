//! FTP's data connections, in passive mode: one for each transfer or listing.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_util::either::Either;
use tokio_util::task::AbortOnDropHandle;

use super::command::Reply;
use crate::shared::tls::Socket;
use crate::shared::tls_handshake::handshake;
use crate::workers::client_stream::ClientStream;

/// How long a client may take to connect.
const WAIT: Duration = Duration::from_secs(15);
/// How many free ports are tried.
const TRIES: u32 = 16;
/// Bytes that a client has to take within the longest pause.
const WRITE_BYTES: usize = 64 << 10;

/// A port that waits for one client.
pub(super) struct Passive {
    pub(super) port: u16,
    client: AbortOnDropHandle<io::Result<TcpStream>>,
}

impl Passive {
    /// Waits at the address `local` for the client at `peer`, at one of `ports` or at any free port.
    pub(super) fn open(local: IpAddr, peer: IpAddr, ports: Option<&RangeInclusive<u16>>) -> io::Result<Self> {
        let (first, count) = ports.map_or((0, TRIES), |it| (*it.start(), u32::from(it.end() - it.start()) + 1));
        // Starts at a random port and tries each once, so that two sessions rarely try the same one.
        let skipped = rand::random_range(0..count);
        let port = |nth| if first == 0 { 0 } else { first + ((skipped + nth) % count) as u16 };
        let mut bound = (0..count).map(|nth| bind(SocketAddr::new(local, port(nth))));
        let listener = bound.find_map(Result::ok).ok_or(io::ErrorKind::AddrInUse)?;
        let port = listener.local_addr()?.port();
        Ok(Self { port, client: AbortOnDropHandle::new(tokio::spawn(accept(listener, peer))) })
    }

    /// The client's connection.
    pub(super) async fn client(self) -> Result<TcpStream, Reply> {
        let client = self.client.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        client.map_err(|_| Reply::new(425, format!("the client did not connect to port {}", self.port)))
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(8)
}

async fn accept(listener: TcpListener, peer: IpAddr) -> io::Result<TcpStream> {
    let accepted = async {
        loop {
            match listener.accept().await? {
                (client, from) if from.ip() == peer => return Ok(client),
                // A connection from another address is dropped, and the wait goes on.
                (_, from) => tracing::debug!(%from, %peer, "a data connection is another client's"),
            }
        }
    };
    timeout(WAIT, accepted).await?
}

/// Adds TLS to the connection.
pub(super) async fn secure(stream: ClientStream, config: &Arc<ServerConfig>, time: Duration) -> io::Result<Socket> {
    Ok(Either::Right(timeout(time, handshake(stream, Arc::clone(config))).await??))
}

/// An open data connection. A drop before [`DataConnection::end`] resets it, because the client must not take the received part
/// for the whole file.
pub(super) struct DataConnection {
    socket: Socket,
    pause_max: Duration,
    has_ended: bool,
}

impl DataConnection {
    pub(super) const fn new(socket: Socket, pause_max: Duration) -> Self {
        Self { socket, pause_max, has_ended: false }
    }

    /// The next bytes; none at the end.
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> Result<usize, Reply> {
        timeout(self.pause_max, self.socket.read(buffer)).await.map_err(io::Error::from).flatten().map_err(broken)
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), Reply> {
        for part in bytes.chunks(WRITE_BYTES) {
            let written = timeout(self.pause_max, self.socket.write_all(part)).await;
            written.map_err(io::Error::from).flatten().map_err(broken)?;
        }
        Ok(())
    }

    /// Marks the end, in TLS too.
    pub(super) async fn end(&mut self) -> Result<(), Reply> {
        let ended = timeout(self.pause_max, self.socket.shutdown()).await.map_err(io::Error::from).flatten();
        self.has_ended = ended.is_ok();
        ended.map_err(broken)
    }
}

impl Drop for DataConnection {
    fn drop(&mut self) {
        if !self.has_ended {
            let stream = match &self.socket {
                Either::Left(stream) => stream,
                Either::Right(secured) => secured.get_ref().0,
            };
            let _ = stream.set_zero_linger();
        }
    }
}

fn broken(error: io::Error) -> Reply {
    match error.kind() {
        io::ErrorKind::TimedOut => Reply::new(426, "the client paused for too long"),
        _ => Reply::new(426, format!("the data connection broke: {error}")),
    }
}
