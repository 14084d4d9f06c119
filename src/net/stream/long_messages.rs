//! Long messages at both ends of a link. Each is encoded and decoded on a thread of its own, and travels in
//! [fragments](jumpgate_types::codec::fragments) between the other messages.

use std::collections::VecDeque;
use std::sync::Arc;

use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_types::base::PartitionId;
use jumpgate_types::base::limits::LONG_MESSAGE_BYTES_MAX;
use jumpgate_types::codec::fragments::Reassembler;
use jumpgate_types::codec::{CodecError, Envelope, Frame, Payload};
use tokio::sync::Semaphore;

use super::connection_limits::FrameSink;
use super::outbox::{Chunk, PushError};

/// The bytes of the messages in one queue. An empty one accepts any single message.
const QUEUED_BYTES_MAX: usize = 256 << 20;
/// The messages of one connection that are decoded at once take at most this fraction of the pool, unless it is only one.
const DECODING_PART_MAX: usize = 8;

/// The long messages of one [`LongQueue`](jumpgate_types::codec::fragments::LongQueue), in the order in which they leave.
#[derive(Debug, Default)]
pub(super) struct Outgoing {
    messages: VecDeque<Queued>,
    numbered: u64,
}

#[derive(Debug)]
struct Queued {
    number: u64,
    envelope: Envelope,
    partition: Option<PartitionId>,
    bytes: usize,
    /// Those that haven't left. Empty while it is encoded.
    fragments: VecDeque<Payload>,
}

impl Outgoing {
    /// Reserves the place of a message, and returns its number. A partition has one place, so repeats don't pile up.
    pub(super) fn reserve(
        &mut self,
        envelope: &Envelope,
        partition: Option<PartitionId>,
        bytes: usize,
    ) -> Result<u64, PushError> {
        let is_repeat = partition.is_some() && self.messages.iter().any(|queued| queued.partition == partition);
        if is_repeat || !self.messages.is_empty() && self.bytes() + bytes > QUEUED_BYTES_MAX {
            return Err(PushError::Full { bytes_max: QUEUED_BYTES_MAX });
        }
        self.numbered += 1;
        let (number, fragments) = (self.numbered, VecDeque::new());
        self.messages.push_back(Queued { number, envelope: *envelope, partition, bytes, fragments });
        Ok(number)
    }

    /// Puts the fragments of a message into its place. Without any, the place is given up.
    pub(super) fn fill(&mut self, number: u64, fragments: Vec<Payload>) {
        if fragments.is_empty() {
            self.messages.retain(|queued| queued.number != number);
        } else if let Some(queued) = self.messages.iter_mut().find(|queued| queued.number == number) {
            queued.fragments = fragments.into();
        }
    }

    /// Takes the next fragment.
    pub(super) fn take(&mut self) -> Option<Chunk> {
        let Queued { envelope, fragments, .. } = self.messages.front_mut()?;
        let (envelope, payload, is_last) = (*envelope, fragments.pop_front()?, fragments.is_empty());
        if is_last {
            self.messages.pop_front();
        }
        Some(Chunk { envelope, payload, messages: u64::from(is_last) })
    }

    /// Discards messages unless `keep` accepts their envelope. Returns their number.
    pub(super) fn discard(&mut self, keep: impl Fn(&Envelope) -> bool) -> u64 {
        let before = self.messages.len();
        self.messages.retain(|queued| keep(&queued.envelope));
        (before - self.messages.len()) as u64
    }

    /// The size of its messages, also of their fragments that have left.
    pub(super) fn bytes(&self) -> usize {
        self.messages.iter().map(|queued| queued.bytes).sum()
    }
}

/// The long messages of one incoming connection.
pub(super) struct Incoming {
    reassembler: Reassembler,
    /// For the messages that are arriving. It doesn't ask, because their connection also carries replication.
    arriving: Option<Charge>,
    /// A permit for each KiB that is being decoded, and their number.
    decoding: Arc<Semaphore>,
    decoding_kib_max: usize,
}

impl Incoming {
    pub(super) fn new(pool: Option<&Arc<Pool>>) -> Self {
        let of_pool = pool.map_or(usize::MAX, |pool| pool.bytes_max() / DECODING_PART_MAX);
        let decoding_kib_max = (LONG_MESSAGE_BYTES_MAX.min(of_pool) >> 10).max(1);
        let (arriving, decoding) =
            (pool.map(|pool| pool.charge(Purpose::Request)), Arc::new(Semaphore::new(decoding_kib_max)));
        Self { reassembler: Reassembler::default(), arriving, decoding, decoding_kib_max }
    }

    pub(super) fn is_within_message(&self) -> bool {
        self.reassembler.bytes() > 0
    }

    /// Takes a fragment, and passes a complete message to `sink` on another thread. It waits if too much is being decoded.
    pub(super) async fn add(&mut self, fragment: &Frame, sink: &Arc<impl FrameSink>) -> Result<(), CodecError> {
        let whole = self.reassembler.add(fragment)?;
        self.arriving.iter_mut().for_each(|charge| charge.set(self.reassembler.bytes()));
        let Some(whole) = whole else { return Ok(()) };
        let mut charge = sink.pool().map(|pool| pool.charge(Purpose::Request));
        charge.iter_mut().for_each(|charge| charge.set(whole.payload.len()));
        let kib = (whole.payload.len() >> 10).min(self.decoding_kib_max);
        let permit = Arc::clone(&self.decoding).acquire_many_owned(kib as u32).await;
        let sink = Arc::clone(sink);
        tokio::task::spawn_blocking(move || {
            sink.handle_frame(whole);
            drop((permit, charge));
        });
        Ok(())
    }
}
