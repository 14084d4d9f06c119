//! A client's connection: its socket and its session. It passes commands to [`execution`](super::execution).
//!
//! | file | job |
//! |---|---|
//! | `client` | the loop that reads commands and writes their answers in order; it also runs those of HTTP requests |
//! | `receipts` | popped jobs, until the client's TCP stack has acknowledged their replies |
//! | `session` | the client's token, names, watched keys and queued commands |
//! | `acl` | `ACL`, which describes the tokens |
//! | `outgoing` | answers that wait until the client reads them |

mod acl;
mod client;
mod outgoing;
mod receipts;
mod session;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;

use self::client::Client;
use super::execution::ServerState;
use super::{Port, Role};
use crate::shared::Shared;
use crate::shared::connection::Connection;
use crate::shared::tls::{self, AcceptOptions, Socket};
use crate::tcp_state::UNIX_PEER;
use crate::workers::RareEvent;

/// The answer to a connection beyond the limit. Libraries compare this text.
pub(crate) const REFUSAL: &[u8] = b"-ERR max number of clients reached\r\n";
/// The answer to a plain connection if only TLS is allowed.
const PLAIN_REFUSAL: &[u8] = b"-ERR this port speaks TLS only: use rediss://\r\n";
/// The idle time before the kernel checks the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(300);

/// Counts a connection in [`GatewayOptions::redis_writers`](crate::GatewayOptions::redis_writers) until it is dropped.
struct CountedWriter<'a>(&'a watch::Sender<usize>);

impl<'a> CountedWriter<'a> {
    fn new(count: &'a watch::Sender<usize>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count)
    }
}

impl Drop for CountedWriter<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

/// Serves one connection.
pub(crate) async fn serve(
    stream: TcpStream,
    peer: SocketAddr,
    connection: Arc<Connection>,
    server: Arc<ServerState>,
    port: (Port, Role),
    allows_plain: bool,
) {
    let shared = Arc::clone(&connection.shared);
    let _writer = (port.1 == Role::Master).then(|| CountedWriter::new(&shared.options.redis_writers));
    let served = async {
        // This task has one waker for its whole life, so a command needn't register it again.
        let waker = poll_fn(|context| Poll::Ready(context.waker().clone())).await;
        let local = if peer == UNIX_PEER { peer } else { stream.local_addr()? };
        let addresses = [peer, local].map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()));
        let Some(socket) = accept(stream, peer, &shared, allows_plain).await else { return Ok(()) };
        let serving = Client::connected(Arc::clone(&shared), server, socket, addresses, port, waker).serve();
        serving.await
    };
    let result = tokio::select! {
        biased;
        result = served => result,
        () = RareEvent::new(shared.abort.cancelled()) => return,
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "a connection of a Redis client ended in an error");
    }
}

/// Sets up a new connection, with TLS if the client begins that. `None` if the connection is over.
pub(super) async fn accept(stream: TcpStream, peer: SocketAddr, shared: &Shared, allows_plain: bool) -> Option<Socket> {
    if peer == UNIX_PEER {
        // Its bytes never leave the machine, so it needs no TLS.
        return Some(Socket::Left(stream.into()));
    }
    let keep_alive = socket2::TcpKeepalive::new().with_time(KEEP_ALIVE);
    if let Err(error) = socket2::SockRef::from(&stream).set_tcp_keepalive(&keep_alive) {
        tracing::debug!(%peer, %error, "a connection's socket can't be tuned");
    }
    // Connection pools connect long before their first command.
    let refusal = (!allows_plain).then_some(PLAIN_REFUSAL);
    let accept_options = AcceptOptions { first_byte_timeout: shared.options.idle_timeout, is_http: false, refusal };
    tls::accept(stream, peer.ip(), shared, &accept_options).await
}
