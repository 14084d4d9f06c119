//! The Sentinel port: tells clients of Redis Sentinel which node's standalone port to use.
//!
//! Any node serves any database. The *master* that a Sentinel names is the primary of database 0, because that saves
//! most clients a detour. Sentinels decide nothing and don't talk to each other: each reports its node's view. The
//! *replicas* are the replica ports of all serving nodes.
//!
//! | file | job |
//! |---|---|
//! | `topology` | chooses the master, and describes it and the other Sentinels |
//! | `session` | one client's commands and subscriptions |
//! | this one | a client's socket, and the watch for a new master |
//!
//! # Invariants
//!
//! - A node that isn't ready names no master, so clients ask the next Sentinel. One that loses its quorum also
//!   disconnects its subscribers, which would wait in vain.
//! - No client needs a token, and none gets more than the nodes' addresses and states.
//! - A client holds one command of [`COMMAND_BYTES_MAX`], its answer, and a few short subscriptions.
//!
//! # What is left out
//!
//! Events other than `+switch-master`, and commands that change a Sentinel.

mod session;
mod topology;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use jumpgate_types::base::Slot;
use jumpgate_types::redis::{Failure, Reply};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use self::session::Session;
pub(super) use self::topology::Master;
use self::topology::Topology;
use super::connection::accept;
use super::execution::is_cut_off;
use super::protocol::{Output, Parser, ProtocolError};
use crate::shared::Shared;
use crate::shared::connection::Permit;
use crate::shared::options::GivenAddresses;
use crate::shared::tls::Socket;

/// The longest command. It has room for a long password.
const COMMAND_BYTES_MAX: usize = 4 << 10;
/// How often the master is looked at for subscribers: a fraction of a failover.
const LOOKED_AT_EVERY: Duration = Duration::from_millis(50);
/// How long a client may take to close after its last answer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the Sentinel clients of a node share.
pub(crate) struct Sentinel {
    shared: Arc<Shared>,
    watched: watch::Sender<Watched>,
    has_client: Notify,
    clients: AtomicU64,
}

/// What subscribers are woken for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Watched {
    /// The last master that this node has known.
    master: Option<Slot>,
    is_cut_off: bool,
}

impl Sentinel {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, watched: watch::Sender::default(), has_client: Notify::new(), clients: AtomicU64::new(0) }
    }

    /// Wakes the clients whenever the master changes, until the gateway ends. It sleeps while there are none.
    pub(crate) async fn watch_master(self: Arc<Self>) {
        let watching = async {
            loop {
                self.has_client.notified().await;
                while self.watched.receiver_count() > 0 {
                    self.look();
                    sleep(LOOKED_AT_EVERY).await;
                }
                // The master would be outdated when the next client comes. One that has just come keeps it.
                self.watched.send_if_modified(|watched| {
                    watched.master.take_if(|_| self.watched.receiver_count() == 0);
                    false
                });
            }
        };
        self.shared.shutdown.run_until_cancelled(watching).await;
    }

    fn look(&self) {
        let master = self.topology(self.shared.options.advertised_addresses()).master();
        let is_cut_off = is_cut_off(&*self.shared.core);
        self.watched.send_if_modified(|watched| {
            let now = Watched { master: master.or(watched.master), is_cut_off };
            std::mem::replace(watched, now) != now
        });
    }

    /// Serves one connection. `_permit` is its place within the limit.
    pub(crate) async fn serve(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, _permit: Permit) {
        let served = async {
            let Some(socket) = accept(stream, peer, &self.shared, self.shared.options.http).await else {
                return Ok(());
            };
            let session = Session::new(self.clients.fetch_add(1, Ordering::Relaxed) + 1);
            let addresses = self.shared.options.addresses_for(peer.ip());
            Client { sentinel: &self, addresses, socket, session }.serve().await
        };
        if let Some(Err(error)) = self.shared.shutdown.run_until_cancelled(served).await {
            tracing::debug!(%peer, %error, "a connection of a Sentinel client ended in an error");
        }
    }

    fn topology<'a>(&'a self, addresses: GivenAddresses<'a>) -> Topology<'a> {
        Topology::of(&self.shared, addresses)
    }
}

/// A client and its connection.
struct Client<'a> {
    sentinel: &'a Sentinel,
    addresses: GivenAddresses<'a>,
    socket: Socket,
    session: Session,
}

impl Client<'_> {
    async fn serve(mut self) -> io::Result<()> {
        let options = &self.sentinel.shared.options;
        let mut watched = self.sentinel.watched.subscribe();
        self.sentinel.look();
        self.sentinel.has_client.notify_one();
        let mut seen = *watched.borrow_and_update();
        let (mut parser, mut buffer) = (Parser::new(COMMAND_BYTES_MAX), BytesMut::new());
        // Pools and subscribers keep idle connections. So only the first command, and one that has begun, have a limit.
        let mut deadline = Some(Instant::now() + options.idle_timeout);
        loop {
            tokio::select! {
                read = self.socket.read_buf(&mut buffer) => {
                    if read? == 0 {
                        return Ok(());
                    }
                    let received_bytes = buffer.len();
                    if !self.answer_commands(&mut parser, &mut buffer).await? {
                        return self.close().await;
                    }
                    let earlier = deadline.filter(|_| buffer.len() == received_bytes);
                    deadline = earlier.or_else(|| (!buffer.is_empty()).then(|| Instant::now() + options.body_timeout));
                }
                Ok(()) = watched.changed() => {
                    let before = std::mem::replace(&mut seen, *watched.borrow_and_update());
                    if seen.is_cut_off && !before.is_cut_off && self.session.is_subscriber() {
                        return self.close().await;
                    }
                    self.announce(before.master, seen.master).await?;
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Err(io::ErrorKind::TimedOut.into());
                }
            }
        }
    }

    /// Answers the complete commands in `buffer`, and removes them. Returns whether the connection stays open.
    async fn answer_commands(&mut self, parser: &mut Parser, buffer: &mut BytesMut) -> io::Result<bool> {
        let error = loop {
            match parser.next(buffer) {
                // The parser has its own limit for inline commands.
                Ok(length) if length.unwrap_or(buffer.len()) > COMMAND_BYTES_MAX => break ProtocolError::TooLong,
                Ok(None) => return Ok(true),
                Ok(Some(length)) if parser.count() == 0 => buffer.advance(length),
                Ok(Some(length)) => {
                    let replies = self.session.answer(parser.args(buffer), &self.sentinel.topology(self.addresses));
                    buffer.advance(length);
                    self.send(&replies).await?;
                    if self.session.has_quit {
                        return Ok(false);
                    }
                }
                // It comes from a web page, which gets no answer.
                Err(ProtocolError::Http) => return Ok(false),
                Err(error) => break error,
            }
        };
        self.send(&[Failure::generic(format!("Protocol error: {error}")).into()]).await?;
        Ok(false)
    }

    /// Tells a subscriber if the master has changed.
    async fn announce(&mut self, old: Option<Slot>, new: Option<Slot>) -> io::Result<()> {
        let Some(new) = new.filter(|_| old != new && self.session.is_subscriber()) else { return Ok(()) };
        // A client may have waited at this node while it was starting, and know any earlier master.
        let switches = self.sentinel.topology(self.addresses).switches(old.unwrap_or(new), new);
        let messages: Vec<Reply> = switches.iter().flat_map(|switch| self.session.messages(switch)).collect();
        self.send(&messages).await
    }

    async fn send(&mut self, replies: &[Reply]) -> io::Result<()> {
        let mut output = Output::default();
        replies.iter().for_each(|reply| output.write(self.session.protocol, reply));
        let sending = async {
            while !output.next().is_empty() {
                self.socket.write_all(output.next()).await?;
                output.advance(output.next().len());
            }
            self.socket.flush().await
        };
        timeout(self.sentinel.shared.options.write_timeout, sending).await?
    }

    /// Closing with unread bytes would reset the connection before the client has read its last answer.
    async fn close(mut self) -> io::Result<()> {
        let closing = async {
            self.socket.shutdown().await?;
            tokio::io::copy(&mut self.socket, &mut tokio::io::sink()).await.map(|_| ())
        };
        timeout(CLOSE_TIMEOUT, closing).await.unwrap_or(Ok(()))
    }
}
