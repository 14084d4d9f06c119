//! Redis' protocol: the same values for programs with a Redis client.
//!
//! ```text
//! accept (listen) ─▶ TLS or not ─▶ client ─▶ parse ─▶ command ─▶ session ─┬─▶ group ─▶ task ─▶ service::Core
//!                                                                         └─▶ scan, info
//! ```
//!
//! | file | what it holds | pure |
//! |---|---|---|
//! | `parse`, `reply` | the protocol | yes |
//! | `table` | the commands, and alternatives to missing ones | yes |
//! | `command` | parses the words of a command | yes |
//! | `edit`, `strings` | the effect of commands on one key; each type has its own file | yes |
//! | `number`, `glob` | numbers in values, and patterns of keys | yes |
//! | `task` | translates commands on one key into requests | yes |
//! | `expiry` | chooses the write that keeps a key's expiry | yes |
//! | `group` | executes commands together | |
//! | `together` | commands on several keys that are done together | |
//! | `scan`, `info` | commands on all keys, and on the node | |
//! | `cursors` | where the listings of `SCAN` continue | |
//! | `budget` | the memory for what commands build | |
//! | `turn` | shares a worker thread during long work | |
//! | `cluster` | the map of hash slots for clients of Redis Cluster, and redirections | |
//! | `script` | Lua scripts | |
//! | `session` | the client's permissions and transaction | |
//! | `client` | the connection | |
//! | `outgoing` | answers that wait until the client reads them | |
//!
//! # Invariants
//!
//! - A command is executed once or not at all. If the outcome is unknown, the client gets an error within two seconds,
//!   and no library resends the command because of it.
//! - Answers leave in the order of the commands. Commands on the same key run in their order.
//! - What commands build counts against one budget of the node before it is allocated. A refusal changes nothing.
//! - A client without a token gets no share of any budget.
//! - Web pages can't send commands: an HTTP request closes the connection before its body is parsed.
//!
//! # What is left out
//!
//! Types other than strings, and publish and subscribe.

mod budget;
mod client;
mod cluster;
mod command;
mod cursors;
mod edit;
mod expiry;
mod glob;
mod group;
mod info;
mod number;
mod outgoing;
mod parse;
mod reply;
mod scan;
mod script;
mod session;
mod strings;
mod table;
mod task;
mod together;
mod turn;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use self::client::Client;
use crate::shared::connection::Connection;
use crate::shared::tls::{self, Speaks};

/// Libraries compare this text.
pub(super) const REFUSAL: &[u8] = b"-ERR max number of clients reached\r\n";
/// The answer to a plain connection if only TLS is allowed.
const PLAIN_REFUSAL: &[u8] = b"-ERR this port speaks TLS only: use rediss://\r\n";
/// The idle time before the kernel checks the connection.
const KEEP_ALIVE: Duration = Duration::from_secs(300);

/// State that all Redis clients of a node share.
#[derive(Debug)]
pub(super) struct Common {
    budget: Arc<budget::Budget>,
    cursors: cursors::Cursors,
    redirects: cluster::Redirects,
    scripts: script::Scripts,
    marks: task::Marks,
    clients: AtomicU64,
    begun: Instant,
}

impl Common {
    /// `bytes_max` is the memory for what commands build.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            budget: budget::Budget::new(bytes_max),
            cursors: cursors::Cursors::default(),
            redirects: cluster::Redirects::default(),
            scripts: script::Scripts::default(),
            marks: task::Marks::new(rand::random()),
            clients: AtomicU64::new(0),
            begun: Instant::now(),
        }
    }

    fn next_client(&self) -> u64 {
        self.clients.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// Returns an item once `token` is cancelled. Polling the token itself would take a lock that all connections share. This set
/// polls it only after a wake-up.
fn cancelled(token: &CancellationToken) -> FuturesUnordered<WaitForCancellationFuture<'_>> {
    [token.cancelled()].into_iter().collect()
}

/// Serves one connection.
pub(super) async fn serve(stream: TcpStream, peer: SocketAddr, connection: Arc<Connection>, common: Arc<Common>) {
    let keep_alive = socket2::TcpKeepalive::new().with_time(KEEP_ALIVE);
    if let Err(error) = socket2::SockRef::from(&stream).set_tcp_keepalive(&keep_alive) {
        tracing::debug!(%peer, %error, "a connection's socket can't be tuned");
    }
    let shared = Arc::clone(&connection.shared);
    let served = async {
        // Connection pools connect long before their first command.
        let refusal = (!shared.options.http).then_some(PLAIN_REFUSAL);
        let speaks = Speaks { begins_within: shared.options.idle_timeout, has_alpn: false, refusal };
        let accepted = tokio::select! {
            accepted = tls::accept(stream, connection.peer, shared.options.tls.as_deref(), &speaks) => accepted,
            () = shared.shutdown.cancelled() => None,
        };
        match accepted {
            Some(socket) => Client::new(&connection, common, socket, peer).serve().await,
            None => Ok(()),
        }
    };
    let mut told = cancelled(&shared.abort);
    let result = tokio::select! {
        biased;
        result = served => result,
        _ = futures_util::StreamExt::next(&mut told) => return,
    };
    if let Err(error) = result {
        tracing::debug!(%peer, %error, "a connection of a Redis client ended in an error");
    }
}

/// Entry point for the fuzz target.
#[cfg(fuzzing)]
pub mod fuzzing {
    use super::command::{Command, Words, read};
    use super::edit::{Context, State};
    use super::parse::Parser;

    /// Parses a stream in pieces of `piece_bytes`. Returns each command, and its effect on a missing key.
    #[must_use]
    pub fn commands(stream: &[u8], piece_bytes: usize) -> Vec<String> {
        let (mut parser, mut buffer, mut told) = (Parser::new(1 << 20), Vec::new(), Vec::new());
        for piece in stream.chunks(piece_bytes) {
            buffer.extend_from_slice(piece);
            loop {
                let length = match parser.next(&buffer) {
                    Ok(Some(length)) => length,
                    Ok(None) => break,
                    Err(error) => {
                        told.push(error.to_string());
                        return told;
                    }
                };
                if parser.count() > 0 {
                    let command = read(Words { parser: &parser, bytes: &buffer[..length], whole: None });
                    told.push(format!("{command:?}"));
                    if let Ok((_, Command::One(_, edit))) = command {
                        let context = Context { now_ms: 1 << 40, value_bytes_max: 1 << 16 };
                        let mut state = State::default();
                        told.extend((0..2).map(|_| format!("{:?}", edit.apply(&mut state, context))));
                    }
                }
                buffer.drain(..length);
            }
        }
        told
    }
}
