//! The queue of messages for one peer.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bincode::Encode;
use jumpgate_core::node::LongMessage;
use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_types::base::Priority;
use jumpgate_types::codec::fragments::{self, LongQueue};
use jumpgate_types::codec::{Envelope, Payload, frame};
use tokio::sync::Notify;
use tracing::error;

use super::answer_pace::AnswerPace;
use super::chunk::{Chunk, PushError};
use super::direct::{DIRECT_BYTES_MAX, DirectWriter};
use super::long_messages::Outgoing;
use crate::net::Counters;

/// The length at which a chunk is closed. A frame of this length has little overhead and doesn't delay the next one
/// much.
const CHUNK_BYTES: usize = 128 << 10;
/// The most bytes of the live priority that a writer takes at once. Control messages wait behind no more than that.
const TAKEN_BYTES_MAX: usize = 2 << 20;
/// The same for the answers to reads. A short command waits behind no more than that, and one further answer.
const TAKEN_ANSWER_BYTES_MAX: usize = 512 << 10;
/// The place of the long answers to reads in [`Queue::chunks`], after the priorities.
const ANSWERS: usize = Priority::ALL.len();
/// Queued bytes are charged to the pool in steps of this size, so a link that keeps up never touches the pool.
const CHARGED_STEP_BYTES: usize = 256 << 10;
/// Buffers kept for reuse, about as many as a busy link uses.
const SPARES_MAX: usize = 16;
/// Larger buffers are freed, because a rare large message shouldn't occupy memory forever.
const SPARE_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// The priorities that a writer takes messages from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::net) enum Priorities {
    /// All priorities, on one connection.
    All,
    /// The urgent priorities: control and live.
    Hurried,
    /// The bulk priority.
    Bulk,
}

/// The queue between the cores, which push from any thread without waiting, and one peer's writer.
///
/// Messages with the same envelope are collected in a chunk until the writer takes it, or it is long enough. So a
/// busy writer sends large frames, and an idle one sends a message at once.
///
/// The limit in bytes covers all priorities, including messages that are being written. A full queue refuses messages
/// ([`PushError::Full`]). The sender repeats them later, like lost messages. Long messages have limits of their own.
///
/// Long answers to reads wait apart, because clients can ask for more of them than the link carries.
///
/// Invariant: `bytes` is the sum over the chunks of all priorities and over what was taken and not yet released.
#[derive(Debug)]
pub struct Outbox {
    queue: Mutex<Queue>,
    /// Notified when an empty priority gets a message. The first is for the urgent priorities, the second for bulk
    /// data.
    filled: [Notify; 2],
    reachable: Notify,
    /// Whether messages wait for [`Outbox::flush`].
    is_unflushed: AtomicBool,
    /// Set while the writer's task has nothing to write. It is locked during a direct write, and before `queue`.
    idle: Mutex<Option<Arc<dyn DirectWriter>>>,
    bytes_max: usize,
    counters: Arc<Counters>,
}

/// While this lives, [`Outbox::flush`] writes to the connection. The drop waits for a write that is under way.
pub(in crate::net) struct Lent<'a>(&'a Outbox);

impl Drop for Lent<'_> {
    fn drop(&mut self) {
        *self.0.lock_idle() = None;
    }
}

#[derive(Debug, Default)]
struct Queue {
    /// The chunks of each priority, and those of [`ANSWERS`].
    chunks: [VecDeque<Chunk>; ANSWERS + 1],
    answers: AnswerPace,
    bytes: usize,
    /// The two queues of long messages.
    long: [Outgoing; 2],
    spares: Vec<Payload>,
    charge: Option<Charge>,
}

impl Outbox {
    /// A queue for at most `bytes_max` bytes. An empty queue accepts one message of any size.
    #[must_use]
    pub fn new(bytes_max: usize, counters: Arc<Counters>) -> Self {
        let (queue, filled, reachable, is_unflushed, idle) = Default::default();
        Self { queue, filled, reachable, is_unflushed, idle, bytes_max, counters }
    }

    /// Charges queued bytes to `pool`, even if the pool is full. So replication never waits for clients, but clients
    /// get less memory.
    pub(crate) fn with_pool(self, pool: &Arc<Pool>) -> Self {
        self.lock().charge = Some(pool.charge(Purpose::Request));
        self
    }

    /// Appends `message` to a priority, for a frame with `envelope`.
    ///
    /// # Errors
    /// If the queue is full (counted), or the message is too large for a frame (logged).
    pub fn push<T: Encode>(&self, priority: Priority, envelope: &Envelope, message: &T) -> Result<(), PushError> {
        // A writer that isn't waiting checks the queue by itself.
        if self.append(priority, envelope, message)? {
            self.filled[usize::from(priority == Priority::Bulk)].notify_one();
        }
        Ok(())
    }

    /// Like [`Self::push`], but an urgent message waits for [`Self::flush`].
    pub(crate) fn queue<T: Encode>(
        &self,
        priority: Priority,
        envelope: &Envelope,
        message: &T,
    ) -> Result<(), PushError> {
        if priority == Priority::Bulk {
            return self.push(priority, envelope, message);
        }
        self.append(priority, envelope, message)?;
        self.is_unflushed.store(true, Ordering::Release);
        Ok(())
    }

    /// Like [`Self::queue`], for the answer to a read, of about `bytes`. Its receiver waits for `time_left`. Unless the
    /// answer is modest and the link keeps up, all live messages overtake it. Returns `None` if the answers before it
    /// would take too long.
    pub(crate) fn queue_answer<T: Encode>(
        &self,
        envelope: &Envelope,
        message: &T,
        bytes: usize,
        time_left: Duration,
    ) -> Option<Result<(), PushError>> {
        let mut queue = self.lock();
        if bytes <= CHUNK_BYTES && queue.chunks[Priority::Live as usize].len() <= 1 {
            drop(queue);
            return Some(self.queue(Priority::Live, envelope, message));
        }
        if !queue.answers.is_in_time(time_left) {
            return None;
        }
        let before = queue.bytes;
        // They leave room for live messages.
        if let Err(error) = queue.append(ANSWERS, envelope, message, self.bytes_max / 4 * 3) {
            drop(queue);
            self.report(envelope, error);
            return Some(Err(error));
        }
        let added = queue.bytes - before;
        queue.answers.on_queued(Instant::now(), added, time_left);
        queue.update_charge();
        drop(queue);
        self.filled[0].notify_one();
        Some(Ok(()))
    }

    /// Sends the messages of [`Self::queue`]. If they are short and the connection is idle, the caller's thread writes
    /// them. Otherwise the writer's task is woken.
    #[inline]
    pub(crate) fn flush(&self) {
        if self.is_unflushed.load(Ordering::Relaxed)
            && self.is_unflushed.swap(false, Ordering::AcqRel)
            && !self.write_directly()
        {
            self.filled[0].notify_one();
        }
    }

    /// Returns whether all urgent messages have reached the kernel.
    fn write_directly(&self) -> bool {
        let mut idle = self.lock_idle();
        let Some(writer) = &*idle else { return false };
        let mut queue = self.lock();
        let [control, live, ..] = &queue.chunks;
        if control.iter().chain(live).map(|chunk| chunk.payload.len()).sum::<usize>() > DIRECT_BYTES_MAX {
            return false;
        }
        for priority in [Priority::Control, Priority::Live] {
            while let Some(chunk) = queue.chunks[priority as usize].pop_front() {
                self.counters.stream_bytes_sent.add(writer.add_frame(&chunk));
                self.counters.frames_sent.add(1);
                queue.release(chunk);
            }
        }
        drop(queue);
        // The task finishes a partial write, and nothing may overtake that.
        idle.take_if(|writer| !writer.try_write()).is_none()
    }

    /// Lets [`Self::flush`] use `writer`, whose task has written all that it has taken.
    pub(in crate::net) fn lend(&self, writer: Option<Arc<dyn DirectWriter>>) -> Option<Lent<'_>> {
        *self.lock_idle() = Some(writer?);
        Some(Lent(self))
    }

    /// Returns whether `priority` was empty.
    fn append<T: Encode>(&self, priority: Priority, envelope: &Envelope, message: &T) -> Result<bool, PushError> {
        let mut queue = self.lock();
        let was_empty = queue.chunks[priority as usize].is_empty();
        // Bulk data leaves room for live messages, and live messages leave room for the control priority.
        let bytes_max = match priority {
            Priority::Control => self.bytes_max + self.bytes_max / 4,
            Priority::Live => self.bytes_max,
            Priority::Bulk => self.bytes_max / 2,
        };
        if let Err(error) = queue.append(priority as usize, envelope, message, bytes_max) {
            drop(queue);
            self.report(envelope, error);
            return Err(error);
        }
        queue.update_charge();
        Ok(was_empty)
    }

    #[cold]
    fn report(&self, envelope: &Envelope, error: PushError) {
        match error {
            PushError::Full { .. } => self.counters.messages_refused.add(1),
            // The limits of requests and effects are meant to rule this out.
            PushError::Codec(error) => {
                error!(peer = %envelope.to.slot, "a message can't be sent, which is a bug: {error}");
            }
        }
    }

    /// Queues a long message, and starts a thread that encodes and drops it.
    ///
    /// # Errors
    /// If the queue is full, or already has a message of the same partition. Both are counted.
    pub fn push_long<T: Encode + Send + 'static>(
        self: &Arc<Self>,
        long: LongMessage,
        envelope: &Envelope,
        message: T,
    ) -> Result<(), PushError> {
        let (LongMessage { queue, partition, bytes }, peer) = (long, envelope.to.slot);
        let mut locked = self.lock();
        let reserved = locked.long[queue as usize].reserve(envelope, partition, bytes);
        locked.update_charge();
        drop(locked);
        let sender = reserved.inspect_err(|_| self.counters.messages_refused.add(1))?;
        // The encoder may wait for a stalled peer, and must not keep the queue alive meanwhile.
        let outbox = Arc::downgrade(self);
        let encode = move || {
            let wake_writer = || outbox.upgrade().iter().for_each(|outbox| outbox.filled[1].notify_one());
            let encoded = fragments::split_into(queue, &message, |fragment| {
                let sent = sender.send(fragment);
                wake_writer();
                if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            if let Err(error) = encoded {
                error!(%peer, "a message can't be sent, which is a bug: {error}");
                drop(sender);
                wake_writer();
            }
        };
        if let Err(error) = std::thread::Builder::new().name("long message".to_owned()).spawn(encode) {
            error!(%peer, "a long message is lost, because no thread can be started: {error}");
            self.filled[1].notify_one();
        }
        Ok(())
    }

    /// Moves queued chunks into `batch`, which must be empty. Takes all chunks of the control priority, and
    /// [`TAKEN_BYTES_MAX`] of the live priority. Then takes some answers to reads, one bulk chunk, or all if bulk data has
    /// its own writer, and one fragment from each queue of long messages. The bytes count against the limit until
    /// [`Outbox::release`].
    pub(in crate::net) fn take(&self, priorities: Priorities, batch: &mut VecDeque<Chunk>) {
        assert!(batch.is_empty(), "{} chunks are still to be written", batch.len());
        let mut queue = self.lock();
        let [control, live, bulk, answers] = &mut queue.chunks;
        if priorities == Priorities::Bulk {
            std::mem::swap(bulk, batch);
            return queue.take_fragments(batch);
        }
        batch.append(control);
        let mut bytes = 0;
        while bytes < TAKEN_BYTES_MAX
            && let Some(chunk) = live.pop_front()
        {
            bytes += chunk.payload.len();
            batch.push_back(chunk);
        }
        if !answers.is_empty() {
            self.counters.messages_discarded.add(queue.take_answers(batch));
        }
        if priorities == Priorities::All {
            batch.extend(queue.chunks[Priority::Bulk as usize].pop_front());
            queue.take_fragments(batch);
        }
    }

    /// Releases a chunk that was written or abandoned, and reuses its buffer.
    pub fn release(&self, chunk: Chunk) {
        self.lock().release(chunk);
    }

    /// Frees the buffers that are kept for reuse.
    pub(crate) fn release_spares(&self) {
        self.lock().spares.clear();
    }

    /// Discards messages unless `keep` accepts their envelope, for example after a peer has restarted. Returns their
    /// number.
    pub fn discard(&self, keep: impl Fn(&Envelope) -> bool) -> u64 {
        let mut queue = self.lock();
        let mut messages = queue.long.iter_mut().map(|long| long.discard(&keep)).sum();
        for place in 0..queue.chunks.len() {
            let chunks = std::mem::take(&mut queue.chunks[place]);
            let (kept, dropped): (VecDeque<_>, VecDeque<_>) =
                chunks.into_iter().partition(|chunk| keep(&chunk.envelope));
            queue.chunks[place] = kept;
            messages += dropped.iter().map(|chunk| chunk.messages).sum::<u64>();
            dropped.into_iter().for_each(|chunk| queue.release(chunk));
        }
        let answer_bytes = queue.chunks[ANSWERS].iter().map(|chunk| chunk.payload.len()).sum();
        queue.answers.set_queued_bytes(answer_bytes);
        queue.update_charge();
        self.counters.messages_discarded.add(messages);
        // A long message may have waited behind one that was still being encoded.
        self.filled[1].notify_one();
        messages
    }

    /// Bytes that are queued or being written.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.lock().all_bytes()
    }

    /// Says that the peer was just heard. This wakes a writer that pauses before it reconnects, or whose connection
    /// waits for TCP's backoff. Call it when a peer returns, not for each datagram.
    pub fn hint_reachable(&self) {
        self.reachable.notify_one();
    }

    /// Waits for a message in an empty priority.
    pub(in crate::net) async fn filled(&self, priorities: Priorities) {
        let [hurried, bulk] = &self.filled;
        match priorities {
            Priorities::Hurried => hurried.notified().await,
            Priorities::Bulk => bulk.notified().await,
            Priorities::All => {
                tokio::select! {
                    () = hurried.notified() => {}
                    () = bulk.notified() => {}
                }
            }
        }
    }

    /// Waits for [`Outbox::hint_reachable`].
    pub(in crate::net) async fn reachable(&self) {
        self.reachable.notified().await;
    }

    fn lock_idle(&self) -> MutexGuard<'_, Option<Arc<dyn DirectWriter>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("an encoder panicked and left half a message in the queue")
    }
}

impl Queue {
    fn all_bytes(&self) -> usize {
        self.bytes + self.long.iter().map(Outgoing::bytes).sum::<usize>()
    }

    fn update_charge(&mut self) {
        let bytes = self.all_bytes() / CHARGED_STEP_BYTES * CHARGED_STEP_BYTES;
        if let Some(charge) = self.charge.as_mut().filter(|charge| charge.bytes() != bytes) {
            charge.force(bytes);
        }
    }

    fn append<T: Encode>(
        &mut self,
        place: usize,
        envelope: &Envelope,
        message: &T,
        bytes_max: usize,
    ) -> Result<(), PushError> {
        if self.bytes >= bytes_max {
            return Err(PushError::Full { bytes_max });
        }
        let tail = self.chunks[place].back();
        let open = tail.is_some_and(|tail| tail.envelope == *envelope && tail.payload.len() < CHUNK_BYTES);
        if !open {
            self.open_chunk(place, envelope);
        }
        let result = self.append_to_tail(place, message, bytes_max);
        if self.chunks[place].back().is_some_and(|tail| tail.messages == 0) {
            // The message was refused, so its new chunk is empty.
            self.close_empty_tail(place);
        }
        result
    }

    /// Appends to the last chunk at a place, or leaves it unchanged.
    fn append_to_tail<T: Encode>(&mut self, place: usize, message: &T, bytes_max: usize) -> Result<(), PushError> {
        let chunks = &mut self.chunks[place];
        let tail = chunks.back_mut().expect("a chunk was opened");
        let (mark, start) = (tail.payload.mark(), tail.payload.len());
        tail.payload.append(message)?;
        let added = tail.payload.len() - start;
        // An empty queue accepts one message of any size; otherwise it could never be sent.
        if self.bytes > 0 && self.bytes + added > bytes_max {
            tail.payload.truncate(mark);
            return Err(PushError::Full { bytes_max });
        }
        self.bytes += added;
        if start > 0 && tail.payload.len() > frame::PAYLOAD_BYTES_MAX {
            // The chunk would exceed a frame, so the new message gets a chunk of its own.
            let chunk = Chunk { envelope: tail.envelope, payload: tail.payload.split_off(mark), messages: 1 };
            chunks.push_back(chunk);
        } else {
            tail.messages += 1;
        }
        Ok(())
    }

    /// Takes the next answers to reads. If their receivers have all given up, drops them instead and returns their number.
    #[cold]
    fn take_answers(&mut self, batch: &mut VecDeque<Chunk>) -> u64 {
        let (now, mut bytes) = (Instant::now(), 0);
        if self.answers.are_all_late(now) {
            let late = std::mem::take(&mut self.chunks[ANSWERS]);
            let messages = late.iter().map(|chunk| chunk.messages).sum();
            for chunk in late {
                self.release(chunk);
            }
            self.answers.set_queued_bytes(0);
            return messages;
        }
        while bytes < TAKEN_ANSWER_BYTES_MAX
            && let Some(chunk) = self.chunks[ANSWERS].pop_front()
        {
            bytes += chunk.payload.len();
            batch.push_back(chunk);
        }
        self.answers.on_taken(now, bytes);
        0
    }

    fn take_fragments(&mut self, batch: &mut VecDeque<Chunk>) {
        for queue in [LongQueue::Replication, LongQueue::Requests] {
            if let Some(fragment) = self.long[queue as usize].take(queue) {
                self.bytes += fragment.payload.len();
                batch.push_back(fragment);
            }
        }
        // A message whose encoder has given up leaves no chunk whose release would do this.
        self.update_charge();
    }

    fn open_chunk(&mut self, place: usize, envelope: &Envelope) {
        let payload = self.spares.pop().unwrap_or_default();
        self.chunks[place].push_back(Chunk { envelope: *envelope, payload, messages: 0 });
    }

    fn close_empty_tail(&mut self, place: usize) {
        if let Some(tail) = self.chunks[place].pop_back() {
            self.release(tail);
        }
    }

    fn release(&mut self, chunk: Chunk) {
        let mut payload = chunk.payload;
        self.bytes = self.bytes.checked_sub(payload.len()).expect("a chunk was released that was never counted");
        self.update_charge();
        payload.clear();
        if self.spares.len() < SPARES_MAX && (1..=SPARE_BYTES_MAX).contains(&payload.capacity()) {
            self.spares.push(payload);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use bincode::enc::Encoder;
    use bincode::error::EncodeError;
    use jumpgate_types::base::{Blob, ClusterId, Generation, Incarnation, NodeId, PartitionId, Slot};
    use jumpgate_types::codec::fragments::Reassembler;
    use jumpgate_types::codec::{CodecError, Frame};

    use super::*;

    fn envelope(incarnation: u128) -> Envelope {
        Envelope {
            cluster: ClusterId(1),
            generation: Generation(0),
            from: NodeId::new(Slot(0), Incarnation(10)),
            to: NodeId::new(Slot(1), Incarnation(incarnation)),
        }
    }

    fn outbox(bytes_max: usize) -> Outbox {
        Outbox::new(bytes_max, Arc::new(Counters::default()))
    }

    fn take(outbox: &Outbox) -> VecDeque<Chunk> {
        let mut batch = VecDeque::new();
        outbox.take(Priorities::All, &mut batch);
        batch
    }

    fn push<T: Encode>(outbox: &Outbox, incarnation: u128, message: &T) -> Result<(), PushError> {
        outbox.push(Priority::Live, &envelope(incarnation), message)
    }

    /// For each chunk: its receiver and its actual number of messages.
    fn shape(batch: &VecDeque<Chunk>) -> Vec<(u128, usize)> {
        let messages = |chunk: &Chunk| frame::messages(&chunk.payload.to_vec()).filter(Result::is_ok).count();
        for chunk in batch {
            assert_eq!(chunk.messages as usize, messages(chunk), "the count is wrong");
        }
        batch.iter().map(|chunk| (chunk.envelope.to.incarnation.0, messages(chunk))).collect()
    }

    #[test]
    fn messages_to_one_addressee_share_a_chunk_until_it_is_long() {
        let outbox = outbox(64 << 20);
        for _ in 0..3 {
            push(&outbox, 1, &7_u8).expect("there is room");
        }
        push(&outbox, 1, &vec![0_u8; CHUNK_BYTES]).expect("there is room");
        push(&outbox, 1, &7_u8).expect("there is room");
        push(&outbox, 2, &7_u8).expect("there is room");
        push(&outbox, 1, &7_u8).expect("there is room");
        assert_eq!(shape(&take(&outbox)), [(1, 4), (1, 1), (2, 1), (1, 1)]);
    }

    #[test]
    fn a_message_that_would_burst_the_frame_gets_its_own() {
        let outbox = outbox(64 << 20);
        push(&outbox, 1, &7_u8).expect("there is room");
        let large = vec![1_u8; frame::MESSAGE_BYTES_MAX - 5];
        push(&outbox, 1, &large).expect("it fits a frame alone");
        push(&outbox, 1, &7_u8).expect("there is room");
        let batch = take(&outbox);
        assert_eq!((shape(&batch), shape(&take(&outbox))), (vec![(1, 1), (1, 1)], vec![(1, 1)]));
        assert_eq!(batch[1].payload.len(), frame::PAYLOAD_BYTES_MAX);
        let larger = vec![1_u8; frame::MESSAGE_BYTES_MAX - 4];
        let refused = push(&outbox, 1, &larger);
        assert_eq!(refused, Err(PushError::Codec(CodecError::TooLarge { bytes_max: frame::MESSAGE_BYTES_MAX })));
        assert!(take(&outbox).is_empty());
    }

    #[test]
    fn a_full_queue_refuses_until_what_was_taken_is_released() {
        let outbox = outbox(100);
        push(&outbox, 1, &[0_u8; 60]).expect("there is room");
        let full = Err(PushError::Full { bytes_max: 100 });
        assert_eq!(push(&outbox, 1, &[0_u8; 60]), full);
        assert_eq!(push(&outbox, 2, &[0_u8; 60]), full);
        assert_eq!(outbox.counters.messages_refused.value(), 2);
        let mut batch = take(&outbox);
        assert_eq!((shape(&batch), outbox.bytes()), (vec![(1, 1)], 64));
        assert_eq!(push(&outbox, 1, &[0_u8; 60]), full, "it is still being written");
        batch.drain(..).for_each(|chunk| outbox.release(chunk));
        assert_eq!(outbox.bytes(), 0);
        push(&outbox, 1, &[0_u8; 200]).expect("an empty queue takes any one message");
    }

    #[test]
    fn messages_for_an_earlier_incarnation_are_discarded() {
        let outbox = outbox(1 << 20);
        for incarnation in [1, 1, 2, 1] {
            push(&outbox, incarnation, &7_u32).expect("there is room");
        }
        assert_eq!(outbox.discard(|envelope| envelope.to.incarnation == Incarnation(2)), 3);
        assert_eq!(outbox.counters.messages_discarded.value(), 3);
        let batch = take(&outbox);
        assert_eq!(shape(&batch), [(2, 1)]);
        assert_eq!(outbox.bytes(), batch[0].payload.len());
    }

    #[test]
    fn buffers_are_used_again_unless_they_have_grown_large() {
        let outbox = outbox(64 << 20);
        let start = |chunk: &Chunk| chunk.payload.pieces().next().map(<[u8]>::as_ptr);
        push(&outbox, 1, &[0_u8; 1000]).expect("there is room");
        let chunk = take(&outbox).pop_front().expect("one was pushed");
        let buffer = start(&chunk);
        outbox.release(chunk);
        push(&outbox, 1, &7_u8).expect("there is room");
        let chunk = take(&outbox).pop_front().expect("one was pushed");
        assert_eq!(start(&chunk), buffer);
        outbox.release(chunk);
        push(&outbox, 1, &vec![0_u8; SPARE_BYTES_MAX]).expect("there is room");
        outbox.release(take(&outbox).pop_front().expect("one was pushed"));
        assert_eq!(outbox.lock().spares.len(), 0);
    }

    #[test]
    fn live_messages_go_first_and_bulk_data_still_goes() {
        let outbox = outbox(64 << 20);
        let long = vec![0_u8; CHUNK_BYTES];
        for number in 0..3_u8 {
            outbox.push(Priority::Bulk, &envelope(1), &long).expect("there is room");
            push(&outbox, 1, &number).expect("there is room");
        }
        let lengths = |batch: &VecDeque<Chunk>| -> Vec<bool> {
            batch.iter().map(|chunk| chunk.payload.len() > CHUNK_BYTES).collect()
        };
        assert_eq!(lengths(&take(&outbox)), [false, true], "all that is live, and one that isn't");
        push(&outbox, 1, &3_u8).expect("there is room");
        assert_eq!(lengths(&take(&outbox)), [false, true]);
        let mut batch = VecDeque::new();
        outbox.take(Priorities::Hurried, &mut batch);
        assert!(batch.is_empty());
        outbox.take(Priorities::Bulk, &mut batch);
        assert_eq!(lengths(&batch), [true]);
        outbox.push(Priority::Bulk, &envelope(1), &long).expect("there is room");
        assert_eq!(outbox.discard(|_| false), 1, "of either priority");
    }

    #[test]
    fn live_messages_overtake_long_answers_and_late_answers_are_dropped() {
        let (outbox, answer) = (outbox(64 << 20), vec![0_u8; 1 << 20]);
        let queue = |time_left| outbox.queue_answer(&envelope(1), &answer, answer.len(), time_left);
        for _ in 0..2 {
            assert_eq!(queue(Duration::ZERO), Some(Ok(())), "nothing is known of the link");
        }
        assert!(take(&outbox).is_empty() && outbox.bytes() == 0);
        while queue(Duration::from_secs(600)) == Some(Ok(())) {}
        push(&outbox, 1, &vec![0_u8; 100]).expect("live messages have room of their own");
        let lengths: Vec<usize> = take(&outbox).iter().map(|chunk| chunk.payload.len() >> 20).collect();
        assert_eq!(lengths, [0, 1]);
    }

    /// Each encoder has a weak reference until it ends.
    fn await_encoders(outbox: &Arc<Outbox>) {
        while Arc::weak_count(outbox) > 0 {
            std::thread::yield_now();
        }
    }

    #[tokio::test]
    async fn a_long_message_is_encoded_only_as_fast_as_it_leaves() {
        struct Counted(Arc<AtomicUsize>);
        impl Encode for Counted {
            fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
                self.0.fetch_add(1, Ordering::Relaxed);
                vec![0_u8; 256 << 10].encode(encoder)
            }
        }
        let (outbox, count) = (Arc::new(outbox(64 << 20)), Arc::default());
        let parts: Vec<Counted> = (0..100).map(|_| Counted(Arc::clone(&count))).collect();
        let long = LongMessage { queue: LongQueue::Replication, partition: None, bytes: 25 << 20 };
        outbox.push_long(long, &envelope(1), parts).expect("there is room");
        outbox.filled(Priorities::Bulk).await;
        assert_eq!((take(&outbox).len(), outbox.discard(|_| false)), (1, 1));
        await_encoders(&outbox);
        // Each part is counted once for the message's length.
        assert!((101..110).contains(&count.load(Ordering::Relaxed)), "{count:?}");
    }

    #[test]
    fn the_receiver_drops_its_part_of_a_discarded_message() {
        let (outbox, mut receiver) = (Arc::new(outbox(64 << 20)), Reassembler::default());
        let long = LongMessage { queue: LongQueue::Requests, partition: None, bytes: 5 << 20 };
        outbox.push_long(long, &envelope(1), Blob::from(vec![0; 600 << 10])).expect("there is room");
        await_encoders(&outbox);
        let mut deliver = || {
            for Chunk { envelope, payload, .. } in take(&outbox) {
                assert_eq!(receiver.add(&Frame { envelope, payload: payload.to_vec().into() }), Ok(None));
            }
            receiver.bytes()
        };
        assert!(deliver() > 0);
        // The peer is declared down, and returns.
        assert_eq!([outbox.discard(|_| false), outbox.discard(|_| false)], [1, 0]);
        assert_eq!(deliver(), 0);
    }

    #[test]
    fn long_messages_hold_nothing_up_and_their_repeats_are_refused() {
        let outbox = Arc::new(outbox(64 << 20));
        let push_long = |queue, partition: Option<u16>, bytes| {
            let long = LongMessage { queue, partition: partition.map(PartitionId), bytes };
            outbox.push_long(long, &envelope(1), Blob::from(vec![0; 600 << 10])).is_ok()
        };
        assert!(push_long(LongQueue::Requests, None, 500 << 20), "an empty queue takes any one message");
        assert!(!push_long(LongQueue::Requests, None, 5 << 20));
        assert!(push_long(LongQueue::Replication, Some(7), 5 << 20));
        await_encoders(&outbox);
        for is_last in [0, 0, 1] {
            assert!(!push_long(LongQueue::Replication, Some(7), 5 << 20));
            push(&outbox, 1, &7_u8).expect("there is room");
            let batch = take(&outbox);
            assert_eq!(batch.iter().map(|chunk| chunk.messages).collect::<Vec<_>>(), [1, is_last, is_last]);
            batch.into_iter().for_each(|chunk| outbox.release(chunk));
        }
        assert_eq!(outbox.bytes(), 0);
        assert!([7, 8].map(|partition| push_long(LongQueue::Replication, Some(partition), 5 << 20)) == [true; 2]);
        assert_eq!((outbox.discard(|_| false), outbox.bytes()), (2, 0));
    }

    /// Behind 64 MiB of values an entry would wait half a second at 1 Gbit/s, and the leader would be considered
    /// dead.
    #[test]
    fn control_messages_overtake_values_and_fit_into_a_full_queue() {
        let outbox = outbox(64 << 20);
        while push(&outbox, 1, &vec![0_u8; 8 << 20]).is_ok() {}
        outbox.push(Priority::Control, &envelope(1), &7_u8).expect("it has room of its own");
        let mut batch = take(&outbox);
        let bytes: usize = batch.iter().map(|chunk| chunk.payload.len()).sum();
        assert!(batch[0].payload.len() < 100 && batch.len() == 2 && bytes < 9 << 20, "{} chunks", batch.len());
        batch.drain(..).for_each(|chunk| outbox.release(chunk));
        outbox.push(Priority::Control, &envelope(1), &8_u8).expect("there is room");
        assert!(take(&outbox)[0].payload.len() < 100, "it overtakes what was taken later");
    }
}
