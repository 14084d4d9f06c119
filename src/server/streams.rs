//! The stream plane of one node, with the configured transport.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use jumpgate_core::node::message::PeerMessage;
use jumpgate_gateway::pool::Pool;
use jumpgate_types::base::Slot;
use jumpgate_types::codec::{Envelope, NameHash};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use crate::config::{Config, NodeConfig, Transport};
use crate::net::Counters;
use crate::net::listen::{self, BindError};
use crate::net::quic::{self, Identities};
use crate::net::stream::{FrameSink, Link, LinkEvent, LinkOptions, ListenerOptions, Outbox};
use crate::net::tcp::{self, Secrets};
use crate::runtime::{Engine, StreamTransport};

/// Bytes that may wait for one peer. Replication keeps as much in its tails; a longer queue wouldn't help a slower
/// peer.
const OUTBOX_BYTES_MAX: usize = 64 << 20;

/// The socket for incoming streams.
#[derive(Debug)]
pub(super) enum StreamSocket {
    Tcp(TcpListener),
    Quic(UdpSocket),
}

impl StreamSocket {
    pub(super) fn bind(transport: Transport, what: &str, address: &str) -> Result<Self, BindError> {
        match transport {
            Transport::Tcp => listen::tcp(what, address).map(Self::Tcp),
            Transport::Quic => listen::udp(what, address).map(Self::Quic),
        }
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Quic(socket) => socket.local_addr(),
        }
    }
}

/// How nodes authenticate each other on streams.
#[derive(Clone)]
pub(super) enum Trust {
    /// TCP: with a shared secret, if there is one.
    Secrets(Secrets),
    /// QUIC: with certificates.
    Certificates(Identities),
}

/// Shared by all streams of a node.
#[derive(Clone)]
pub(super) struct Plane {
    pub name: NameHash,
    pub me: Slot,
    pub trust: Trust,
    pub counters: Arc<Counters>,
    pub shutdown: CancellationToken,
    pub tasks: TaskTracker,
}

impl Plane {
    /// Starts a writer to each peer.
    pub(super) fn start_links(&self, config: &Config, pool: &Arc<Pool>) -> PeerStreams {
        let engine = Arc::default();
        let outbox = |(slot, node): (usize, &NodeConfig)| {
            let slot = Slot(slot as u8);
            (slot != self.me).then(|| self.start_link(slot, node, pool, Arc::clone(&engine)))
        };
        PeerStreams { outboxes: config.nodes.iter().enumerate().map(outbox).collect(), engine }
    }

    fn start_link(
        &self,
        slot: Slot,
        node: &NodeConfig,
        pool: &Arc<Pool>,
        engine: Arc<OnceLock<Weak<Engine>>>,
    ) -> Arc<Outbox> {
        let on_event = move |event| {
            if let (LinkEvent::Disconnected(slot), Some(engine)) = (event, engine.get().and_then(Weak::upgrade)) {
                engine.handle_broken_stream(slot);
            }
        };
        let outbox = Arc::new(Outbox::new(OUTBOX_BYTES_MAX, Arc::clone(&self.counters)).with_pool(pool));
        let link = Link {
            me: self.me,
            slot,
            address: node.stream.to_string(),
            name: self.name,
            outbox: Arc::clone(&outbox),
            counters: Arc::clone(&self.counters),
            on_event: Arc::new(on_event),
            options: LinkOptions { seed: rand::random(), ..LinkOptions::default() },
        };
        let shutdown = self.shutdown.clone();
        match &self.trust {
            Trust::Secrets(secrets) => self.tasks.spawn(tcp::run_writer(link, secrets.clone(), shutdown)),
            Trust::Certificates(identities) => self.tasks.spawn(quic::run_writer(link, identities.clone(), shutdown)),
        };
        outbox
    }

    /// Starts the listener. The socket has to fit `trust`.
    pub(super) fn start_listener<S: FrameSink>(self, socket: StreamSocket, sink: Arc<S>) {
        let Self { name, me: slot, trust, counters, shutdown, tasks } = self;
        tasks.spawn(async move {
            let limits = ListenerOptions::default();
            let ended = match (socket, trust) {
                (StreamSocket::Tcp(socket), Trust::Secrets(secrets)) => {
                    let listener = tcp::Listener { name, slot, secrets };
                    tcp::run_listener(socket, listener, sink, counters, limits, shutdown).await
                }
                (StreamSocket::Quic(socket), Trust::Certificates(identities)) => {
                    let listener = quic::Listener { name, slot, identities };
                    quic::run_listener(socket, listener, sink, counters, limits, shutdown).await
                }
                (socket, _) => unreachable!("{socket:?} was bound for another transport"),
            };
            if let Err(error) = ended {
                warn!("the stream listener ended: {error}");
            }
        });
    }
}

/// The streams to all peers.
pub(super) struct PeerStreams {
    outboxes: Vec<Option<Arc<Outbox>>>,
    /// The engine, which is told of broken connections. It is set later, because the engine owns these streams.
    engine: Arc<OnceLock<Weak<Engine>>>,
}

impl PeerStreams {
    pub(super) fn report_to(&self, engine: &Arc<Engine>) {
        self.engine.get_or_init(|| Arc::downgrade(engine));
    }

    fn outbox(&self, slot: Slot) -> Option<&Arc<Outbox>> {
        self.outboxes.get(slot.index())?.as_ref()
    }

    /// The bytes that wait for each peer.
    pub(super) fn queued(&self) -> impl Iterator<Item = (Slot, usize)> {
        let outboxes = self.outboxes.iter().enumerate();
        outboxes.filter_map(|(slot, outbox)| Some((Slot(slot as u8), outbox.as_ref()?.bytes())))
    }
}

impl StreamTransport for PeerStreams {
    fn send(&self, envelope: &Envelope, message: &PeerMessage) -> bool {
        self.outbox(envelope.to.slot).is_some_and(|outbox| match message.as_long() {
            Some(long) => outbox.push_long(long, envelope, message.clone()).is_ok(),
            None => outbox.push(message.priority(), envelope, message).is_ok(),
        })
    }

    fn queue(&self, envelope: &Envelope, message: &PeerMessage) -> bool {
        if message.as_long().is_some() {
            return self.send(envelope, message);
        }
        self.outbox(envelope.to.slot).is_some_and(|outbox| outbox.queue(message.priority(), envelope, message).is_ok())
    }

    fn queue_answer(&self, envelope: &Envelope, answer: &PeerMessage, bytes: usize, left: Duration) -> Option<bool> {
        if answer.as_long().is_some() {
            return Some(self.send(envelope, answer));
        }
        let Some(outbox) = self.outbox(envelope.to.slot) else { return Some(false) };
        outbox.queue_answer(envelope, answer, bytes, left).map(|queued| queued.is_ok())
    }

    fn flush(&self) {
        self.outboxes.iter().flatten().for_each(|outbox| outbox.flush());
    }

    fn peer_changed(&self, slot: Slot, envelope: Option<&Envelope>) {
        if let Some(outbox) = self.outbox(slot) {
            outbox.discard(|queued| Some(queued) == envelope);
            if envelope.is_some() {
                outbox.hint_reachable();
            }
        }
    }

    fn release_spare_buffers(&self) {
        self.outboxes.iter().flatten().for_each(|outbox| outbox.release_spares());
    }

    fn peer_reachable(&self, slot: Slot) {
        if let Some(outbox) = self.outbox(slot) {
            outbox.hint_reachable();
        }
    }
}
