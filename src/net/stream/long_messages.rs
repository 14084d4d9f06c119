//! Long messages at both ends of a link. Each is encoded and decoded on a thread of its own, and travels in
//! [fragments](jumpgate_types::codec::fragments) between the other messages. The encoder stays only a few fragments ahead of the
//! writer. Otherwise a primary would have a whole copy of a large change for each backup, also for one that is stalled.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender, TryRecvError};

use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_types::base::PartitionId;
use jumpgate_types::base::limits::LONG_MESSAGE_BYTES_MAX;
use jumpgate_types::codec::fragments::{self, Fragment, LongQueue, Reassembler};
use jumpgate_types::codec::{CodecError, Envelope, Frame};
use tokio::sync::Semaphore;

use super::chunk::{Chunk, PushError};
use super::connection_limits::FrameSink;

/// The limit for the bytes in one queue. An empty queue accepts one message of any size.
const QUEUED_BYTES_MAX: usize = 256 << 20;
/// The encoded fragments of one message that may wait for the writer.
const FRAGMENTS_AHEAD_MAX: usize = 4;
/// The messages that are decoded at once take at most `1 / DECODING_PART_MAX` of the pool. A single message may take more.
const DECODING_PART_MAX: usize = 8;
const DECODING_PERMITS: usize = 1024;

/// Each permit stands for an equal share of those bytes. All connections share them, because they share the process's memory.
static DECODING: Semaphore = Semaphore::const_new(DECODING_PERMITS);

/// The long messages of one [`LongQueue`], in the order in which they leave.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    messages: VecDeque<Queued>,
    /// The envelope of a message of which only a part has left, and no more will. Its receiver would keep that part.
    cancelled: Option<Envelope>,
}

#[derive(Debug)]
struct Queued {
    envelope: Envelope,
    partition: Option<PartitionId>,
    bytes: usize,
    /// Whether the writer has taken a fragment.
    has_begun: bool,
    /// From the encoder, which stops when this is dropped.
    fragments: Receiver<Fragment>,
}

impl Outgoing {
    /// Reserves a place in the queue for a message, and returns where its fragments go. A partition may have only one message
    /// queued, so that repeats don't pile up.
    pub(super) fn reserve(
        &mut self,
        envelope: &Envelope,
        partition: Option<PartitionId>,
        bytes: usize,
    ) -> Result<SyncSender<Fragment>, PushError> {
        let is_repeat = partition.is_some() && self.messages.iter().any(|queued| queued.partition == partition);
        if is_repeat || !self.messages.is_empty() && self.bytes() + bytes > QUEUED_BYTES_MAX {
            return Err(PushError::Full { bytes_max: QUEUED_BYTES_MAX });
        }
        let (sender, fragments) = mpsc::sync_channel(FRAGMENTS_AHEAD_MAX);
        self.messages.push_back(Queued { envelope: *envelope, partition, bytes, has_begun: false, fragments });
        Ok(sender)
    }

    /// Takes the next fragment of this `queue`, if it is encoded. A message whose encoder has given up is removed.
    pub(super) fn take(&mut self, queue: LongQueue) -> Option<Chunk> {
        loop {
            if let Some(envelope) = self.cancelled.take() {
                return Some(Chunk { envelope, payload: fragments::cancellation(queue), messages: 0 });
            }
            let first = self.messages.front_mut()?;
            match first.fragments.try_recv() {
                Ok(Fragment { payload, is_last }) => {
                    first.has_begun = true;
                    let envelope = first.envelope;
                    if is_last {
                        self.messages.pop_front();
                    }
                    return Some(Chunk { envelope, payload, messages: u64::from(is_last) });
                }
                Err(TryRecvError::Empty) => return None,
                Err(TryRecvError::Disconnected) => self.cancel_first(),
            }
        }
    }

    /// Discards messages unless `keep` accepts their envelope. Returns their number.
    pub(super) fn discard(&mut self, keep: impl Fn(&Envelope) -> bool) -> u64 {
        let before = self.messages.len();
        if self.messages.front().is_some_and(|first| !keep(&first.envelope)) {
            self.cancel_first();
        }
        self.messages.retain(|queued| keep(&queued.envelope));
        (before - self.messages.len()) as u64
    }

    /// Removes the first message, the only one that can have begun to leave.
    fn cancel_first(&mut self) {
        if let Some(first) = self.messages.pop_front().filter(|first| first.has_begun) {
            self.cancelled = Some(first.envelope);
        }
    }

    /// The full size of the queued messages, including fragments that were already sent.
    pub(super) fn bytes(&self) -> usize {
        self.messages.iter().map(|queued| queued.bytes).sum()
    }
}

/// The long messages of one incoming connection.
pub(super) struct Incoming {
    reassembler: Reassembler,
    /// The charge for messages that are still arriving. The pool can't refuse it, because the connection also carries
    /// replication.
    arriving: Option<Charge>,
    /// What one permit of [`DECODING`] stands for.
    permit_bytes: usize,
}

impl Incoming {
    pub(super) fn new(pool: Option<&Arc<Pool>>) -> Self {
        let of_pool = pool.map_or(usize::MAX, |pool| pool.bytes_max() / DECODING_PART_MAX);
        let permit_bytes = (LONG_MESSAGE_BYTES_MAX.min(of_pool) / DECODING_PERMITS).max(1);
        Self {
            reassembler: Reassembler::default(),
            arriving: pool.map(|pool| pool.charge(Purpose::Request)),
            permit_bytes,
        }
    }

    pub(super) fn is_within_message(&self) -> bool {
        self.reassembler.bytes() > 0
    }

    /// Takes a fragment. If that completes a message, passes the message to `sink` on another thread. Waits while too
    /// many bytes are being decoded.
    pub(super) async fn add(&mut self, fragment: &Frame, sink: &Arc<impl FrameSink>) -> Result<(), CodecError> {
        let whole = self.reassembler.add(fragment)?;
        self.arriving.iter_mut().for_each(|charge| charge.force(self.reassembler.bytes()));
        let Some(whole) = whole else { return Ok(()) };
        let charge = sink.pool().map(|pool| pool.force(Purpose::PeerMessage, whole.payload.len()));
        let permits = whole.payload.len().div_ceil(self.permit_bytes).min(DECODING_PERMITS);
        let permit = DECODING.acquire_many(permits as u32).await;
        let sink = Arc::clone(sink);
        tokio::task::spawn_blocking(move || {
            sink.handle_frame(whole);
            drop((permit, charge));
        });
        Ok(())
    }
}
