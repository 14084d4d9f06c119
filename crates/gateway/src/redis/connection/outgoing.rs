//! Answers on their way to a client.
//!
//! Many libraries send a whole pipeline before they read the first answer. A node that waited for such a client to read
//! would wait for ever. So the node executes further commands while answers wait, as long as there is memory for the
//! answers.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jumpgate_commands::strings::LongString;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use crate::pool::{Charge, Pool, Purpose};
use crate::redis::protocol::Output;

/// Answers are sent before the following ones are ready once they have so many bytes, or this fraction of the pool.
const BURST_BYTES_MAX: usize = 256 << 10;
const BURST_PART_MAX: usize = 1024;
/// The same while much is unread. A burst is never refused, and thousands of lagging subscribers would each keep one.
const CROWDED_BURST_BYTES: usize = 4 << 10;
/// The most bytes of answers that may wait for one client.
const BYTES_MAX: usize = 64 << 20;
/// The client must accept this many bytes within the write time-out.
const ACCEPTED_BYTES_MIN: usize = 64 << 10;
/// The most pieces of a long string in one write: half a MiB.
const WRITTEN_PIECES_MAX: usize = 128;
/// The slowest accepted transfer of a command. A client that sends commands at this speed has longer to accept answers.
pub(super) const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

/// The answers that a client hasn't accepted yet.
pub(super) struct Outgoing {
    /// New answers.
    pub(super) output: Output,
    /// The answers that are being sent.
    leaving: Output,
    /// Whether TLS may still buffer written bytes, which need a flush.
    is_held_back: bool,
    /// The pool's memory for answers that the socket hasn't taken.
    charge: Charge,
    /// The memory for those that don't fit into `charge`. Clients whose answers have used up their share would wait for
    /// each other for ever. With the overdraft one of them goes on, and the others follow in turn.
    overdraft: Option<Charge>,
    /// The memory for long strings, until they have left or `charge` includes them.
    reserved: Option<Charge>,
    /// This many bytes may wait even if the pool is full.
    burst_bytes: usize,
    /// Whether more answers must wait because other clients use the pool's memory.
    is_short: bool,
    waits: Option<Waits>,
    /// Bytes that the socket has taken, and that the metrics haven't counted yet.
    pub(super) sent_bytes: usize,
}

/// A period in which the client's socket is full.
#[derive(Clone, Copy)]
struct Waits {
    since: Instant,
    /// The bytes of answers that the client has accepted in this period; `received` counts the bytes that it has sent.
    accepted: usize,
    received: u64,
    /// When the client last sent bytes.
    received_at: Instant,
}

impl Waits {
    fn begin() -> Self {
        let now = Instant::now();
        Self { since: now, accepted: 0, received: 0, received_at: now }
    }
}

impl Outgoing {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        Self {
            output: Output::default(),
            leaving: Output::default(),
            is_held_back: false,
            charge: pool.charge(Purpose::Unread),
            overdraft: None,
            reserved: None,
            burst_bytes: BURST_BYTES_MAX.min(pool.bytes_max() / BURST_PART_MAX),
            is_short: false,
            waits: None,
            sent_bytes: 0,
        }
    }

    /// Whether the answers should be sent before more are written.
    pub(super) fn is_due(&self) -> bool {
        let bytes = self.len();
        bytes >= self.burst_bytes || bytes >= CROWDED_BURST_BYTES && self.is_crowded()
    }

    /// The size of `output` at which the answers [are due](Self::is_due).
    pub(super) fn due_bytes(&self) -> usize {
        let bytes = if self.is_crowded() { CROWDED_BURST_BYTES.min(self.burst_bytes) } else { self.burst_bytes };
        bytes.saturating_sub(self.leaving.len())
    }

    fn is_crowded(&self) -> bool {
        self.charge.pool().used_bytes_for(Purpose::Unread) > self.charge.pool().bytes_max() / 2
    }

    /// The number of bytes in memory.
    pub(super) fn len(&self) -> usize {
        self.output.len() + self.leaving.len()
    }

    /// Whether everything has left.
    pub(super) fn is_sent(&self) -> bool {
        self.output.is_empty() && self.leaving.is_empty() && !self.is_held_back
    }

    /// Whether answers wait for the client or for memory, so that a time limit runs.
    pub(super) const fn is_waiting(&self) -> bool {
        self.waits.is_some() || self.is_short
    }

    /// Sends what `socket` takes. Ready once everything has left.
    pub(super) fn poll_send(
        &mut self,
        socket: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let next = self.leaving.next();
            if !next.is_empty() {
                let written = match self.leaving.next_long_string() {
                    Some((string, sent)) => poll_write_pieces(socket, context, string, sent),
                    None => Pin::new(&mut *socket).poll_write(context, next),
                };
                match written {
                    Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    Poll::Ready(Ok(count)) => self.on_accepted(count),
                    Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                    Poll::Pending => return self.begin_to_wait(),
                }
                continue;
            }
            self.leaving.clear();
            if !self.output.is_empty() {
                std::mem::swap(&mut self.leaving, &mut self.output);
                continue;
            }
            if self.is_held_back {
                match Pin::new(&mut *socket).poll_flush(context) {
                    Poll::Ready(flushed) => flushed?,
                    Poll::Pending => return self.begin_to_wait(),
                }
            }
            (self.is_held_back, self.is_short, self.waits) = (false, false, None);
            self.charge.release();
            self.overdraft = None;
            self.reserved = None;
            if self.charge.pool().has_many_connections() {
                [&mut self.output, &mut self.leaving].into_iter().for_each(Output::release);
            }
            return Poll::Ready(Ok(()));
        }
    }

    fn begin_to_wait(&mut self) -> Poll<io::Result<()>> {
        self.waits.get_or_insert_with(Waits::begin);
        Poll::Pending
    }

    fn on_accepted(&mut self, count: usize) {
        self.leaving.advance(count);
        self.sent_bytes += count;
        self.is_held_back = true;
        if let Some(waits) = &mut self.waits {
            waits.accepted += count;
            if waits.accepted >= ACCEPTED_BYTES_MIN {
                *waits = Waits::begin();
            }
        }
    }

    /// Notes that the client has sent `count` bytes of commands.
    pub(super) fn on_received(&mut self, count: usize) {
        if let Some(waits) = &mut self.waits {
            waits.received += count as u64;
            waits.received_at = Instant::now();
        }
    }

    /// When to disconnect a client that accepts too little; `None` if no answer waits.
    pub(super) fn deadline(&self, write_timeout: Duration) -> Option<Instant> {
        let waits = self.waits?;
        let at_this_pace = waits.since + write_timeout + Duration::from_secs(waits.received / BYTES_PER_SECOND_MIN);
        Some(at_this_pace.min(waits.received_at + write_timeout))
    }

    /// Whether the connection waits for memory that other clients use. Nothing wakes the connection when they free it,
    /// so the caller must poll.
    pub(super) const fn is_short(&self) -> bool {
        self.is_short
    }

    /// Reserves `bytes` for long strings in `output`, whose pieces it keeps in memory even if their keys change. Returns whether
    /// the pool has room.
    #[cold]
    pub(super) fn reserve(&mut self, bytes: usize) -> bool {
        self.reserved.get_or_insert_with(|| self.charge.pool().charge(Purpose::Unread)).add(bytes).is_ok()
    }

    /// Whether more answers may join those that the socket hasn't taken. Only a client that `is_known` gets a part of the pool.
    pub(super) fn has_room(&mut self, is_known: bool) -> bool {
        let is_charged = self.try_charge(is_known);
        if is_charged {
            self.reserved = None;
        }
        is_charged
    }

    fn try_charge(&mut self, is_known: bool) -> bool {
        let bytes = self.len();
        self.is_short = false;
        if bytes <= self.burst_bytes {
            self.charge.force(if is_known { bytes } else { 0 });
            self.overdraft = None;
            return true;
        }
        if !is_known || bytes > BYTES_MAX {
            return false;
        }
        // Answers that wait here may use half of the memory for unread replies. The other half is for replies on their
        // way to clients that do read.
        let (pool, more) = (self.charge.pool(), bytes.saturating_sub(self.charge.bytes()));
        let half = pool.charge_bytes_max(Purpose::Unread) / 2;
        let reserved = self.reserved.as_ref().map_or(0, Charge::bytes);
        if more == 0 || pool.has_room(Purpose::Unread, (more + half).saturating_sub(reserved)) {
            self.charge.force(bytes);
            if let Some(overdraft) = &mut self.overdraft {
                overdraft.release();
            }
            return true;
        }
        if bytes <= half && self.overdraft.is_none() {
            self.overdraft = pool.overdraft(Purpose::Unread);
        }
        // It stays within the pool, or this client's next long reply would find no room and become an error.
        let grow = |overdraft: &mut Charge| {
            (more <= overdraft.bytes() || pool.has_room_to_spare(Purpose::Request, more - overdraft.bytes()))
                && overdraft.resize(more).is_ok()
        };
        self.is_short = bytes > half || !self.overdraft.as_mut().is_some_and(grow);
        !self.is_short
    }
}

/// Writes the next pieces of `string`, of which `sent` bytes have left, with one system call.
#[inline(never)]
fn poll_write_pieces(
    socket: &mut (impl AsyncWrite + Unpin),
    context: &mut Context<'_>,
    string: &LongString,
    sent: usize,
) -> Poll<io::Result<usize>> {
    let mut slices = Vec::with_capacity(WRITTEN_PIECES_MAX);
    slices.extend(string.slices_from(sent).take(WRITTEN_PIECES_MAX).map(IoSlice::new));
    Pin::new(socket).poll_write_vectored(context, &slices)
}
