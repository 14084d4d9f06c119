//! The network as the runtime needs it. The server implements it with sockets.

use std::future::Future;
use std::io;
use std::time::Duration;

use jumpgate_core::node::message::PeerMessage;
use jumpgate_types::base::Slot;
use jumpgate_types::codec::Envelope;

/// The stream plane: a queue for each peer.
pub trait StreamTransport: Send + Sync + 'static {
    /// Queues `message` for the receiver in `envelope`. Returns false if the queue is full and the message is
    /// dropped.
    fn send(&self, envelope: &Envelope, message: &PeerMessage) -> bool;

    /// Like [`Self::send`], but the message may wait for the next [`Self::flush`], so that it shares a write with others.
    fn queue(&self, envelope: &Envelope, message: &PeerMessage) -> bool {
        self.send(envelope, message)
    }

    /// Like [`Self::queue`], for the answer to a read, of about `bytes`, whose receiver waits for `time_left`. Other
    /// messages may overtake it. Returns `None` if the link is too slow to bring it in time.
    fn queue_answer(
        &self,
        envelope: &Envelope,
        answer: &PeerMessage,
        _bytes: usize,
        _time_left: Duration,
    ) -> Option<bool> {
        Some(self.queue(envelope, answer))
    }

    /// Sends what [`Self::queue`] has left waiting. It may write to sockets, so the caller holds no lock. It never waits.
    fn flush(&self) {}

    /// The node in `slot` has changed. Drops messages for its predecessor and ends a pause before reconnecting. Without
    /// an `envelope` the node is gone or down, and all its messages are dropped.
    fn peer_changed(&self, slot: Slot, envelope: Option<&Envelope>);

    /// The node in `slot` was heard after a silence. An attempt to connect may have begun before it was up, so it is
    /// repeated, and a pause before the next one ends. A connection that waits for TCP's backoff is replaced.
    fn peer_reachable(&self, slot: Slot);

    /// Frees the buffers that are kept for later messages.
    fn release_spare_buffers(&self) {}
}

/// The pulse plane: datagrams to and from slots.
pub trait PulseTransport: Send + 'static {
    /// Waits for a datagram and writes it into `buffer`. Returns its length.
    fn recv(&self, buffer: &mut [u8]) -> impl Future<Output = io::Result<usize>> + Send;

    /// A datagram that has already arrived.
    fn try_recv(&self, buffer: &mut [u8]) -> Option<usize>;

    /// Sends a datagram. It may be dropped, because heartbeats and votes are repeated anyway.
    fn send(&self, to: Slot, bytes: &[u8]);
}
