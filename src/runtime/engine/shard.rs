//! One shard behind its lock, and the callers that wait for its answers.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, TryLockError};
use std::task::{Context, Waker};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use jumpgate_core::node::message::PeerMessage;
use jumpgate_core::node::{Load, Path, ShardCore, Submitted};
use jumpgate_gateway::pool::{Charge, Pool, Purpose};
use jumpgate_gateway::service::{Answer, Completion, LongAnswer};
use jumpgate_types::api::{ClusterCensus, Error, FeedPart, Request, Response};
use jumpgate_types::base::{Instant, NodeId, Options, RequestId, ShardId};
use rustc_hash::FxHashMap;
use smallvec::{SmallVec, smallvec};
use tokio::sync::oneshot;

use super::shard_lua::ShardLua;

/// A shard's timers that are due within one tick are handled together. Under load each write sets one, and separate
/// wake-ups would cost more than the timers. The shortest is 5 ms, until a commit is announced.
const TIMER_TICK: Duration = Duration::from_millis(4);
const POISONED: &str = "a thread panicked while it held this shard: its state is broken";

/// One shard behind its lock, with the signals and figures that other threads use without the lock.
pub(super) struct LockedShard {
    core: Mutex<ShardState>,
    /// Whether the shard's loop has work: a view, a lease, an earlier deadline, or something to send.
    is_called: AtomicBool,
    loop_waker: AtomicWaker,
    /// When its lock was last acquired, in nanoseconds of the clock.
    pub(super) progress_at: AtomicU64,
    /// The shard's memory use when its lock was last released.
    pub(super) memory_bytes: AtomicU64,
    /// The memory of all other shards at the last check.
    pub(super) others_bytes: AtomicU64,
    /// The shard's load at the last check.
    load: Mutex<Load>,
}

/// The shard, and the callers that wait for its answers.
pub(super) struct ShardState {
    pub(super) shard: ShardCore,
    /// The requests that wait for answers, in the order of their ids.
    batches: VecDeque<Batch>,
    /// Resuming clients of the feed that wait for missed changes.
    pub(super) resuming: FxHashMap<RequestId, oneshot::Sender<Result<FeedPart, Error>>>,
    /// Callers that wait for a census.
    pub(super) counting: FxHashMap<RequestId, oneshot::Sender<ClusterCensus>>,
    /// Long answers that the shard keeps because a peer's outbox was full: their charges, and when they are dropped.
    pub(super) unsent: FxHashMap<(NodeId, RequestId), (Charge, Instant)>,
    /// The charge for [`ShardCore::waiting_reply_bytes`].
    pub(super) waiting_replies: Charge,
    /// The deadline of the shard's timer.
    pub(super) wake_at: Instant,
    /// No timer runs before this time, which is one tick after timers last ran.
    rests_until: Instant,
}

impl LockedShard {
    /// An empty shard.
    pub(super) fn new(shard: ShardId, options: &Arc<Options>, pool: &Arc<Pool>, now: Instant) -> Self {
        let mut shard = ShardCore::new(shard, Arc::clone(options));
        shard.set_interpreter(Box::new(ShardLua::new(pool, options.shards)));
        Self {
            core: Mutex::new(ShardState {
                shard,
                batches: VecDeque::new(),
                resuming: FxHashMap::default(),
                counting: FxHashMap::default(),
                unsent: FxHashMap::default(),
                waiting_replies: pool.charge(Purpose::Request),
                wake_at: Instant::FAR,
                rests_until: Instant::ZERO,
            }),
            is_called: AtomicBool::new(true),
            loop_waker: AtomicWaker::new(),
            progress_at: AtomicU64::new(now.0),
            memory_bytes: AtomicU64::new(0),
            others_bytes: AtomicU64::new(0),
            load: Mutex::default(),
        }
    }

    /// Has the shard's loop visit it, after the tasks that are ready now.
    pub(super) fn call_loop(&self) {
        if !self.is_called.swap(true, Ordering::AcqRel) {
            self.loop_waker.wake();
        }
    }

    /// For the loop itself: has it visit the shard again once the worker has looked at its sockets. After a plain wake-up,
    /// tokio would run the loop dozens of times before it reads the next ack.
    pub(super) fn call_loop_after_sockets(&self) {
        self.is_called.store(true, Ordering::Release);
        if let Some(waker) = self.loop_waker.take() {
            // The first poll hands the waker to the runtime.
            let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&waker));
        }
    }

    /// Whether the loop was called since it last asked. The next call wakes `waker`.
    pub(super) fn take_call(&self, waker: &Waker) -> bool {
        self.loop_waker.register(waker);
        self.is_called.swap(false, Ordering::AcqRel)
    }

    /// Locks the shard. Panics if another thread has panicked under the lock, because the state is invalid then.
    pub(super) fn lock(&self) -> MutexGuard<'_, ShardState> {
        self.core.lock().expect(POISONED)
    }

    /// Like [`Self::lock`], but returns `None` if the lock is held.
    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, ShardState>> {
        match self.core.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("{POISONED}"),
        }
    }

    /// The shard's load. If the lock is held, returns the load of the last call with an up-to-date memory figure.
    pub(super) fn load(&self) -> Load {
        let load = self.try_lock().map(|state| state.shard.load());
        // This lock is held only while the value is copied.
        let mut known = self.load.lock().expect(POISONED);
        *known = load.unwrap_or(*known);
        Load {
            memory_bytes: load.map_or_else(|| self.memory_bytes.load(Ordering::Relaxed), |it| it.memory_bytes),
            ..*known
        }
    }

    /// Tells each shard how much memory the others use. They share the node's limit. Returns the sum.
    pub(super) fn share_memory(shards: &[Self]) -> u64 {
        let bytes = |locked: &Self| locked.memory_bytes.load(Ordering::Relaxed);
        let all: u64 = shards.iter().map(bytes).sum();
        shards
            .iter()
            .for_each(|locked| locked.others_bytes.store(all.saturating_sub(bytes(locked)), Ordering::Relaxed));
        all
    }
}

/// Requests that were submitted together, and wait for their answers.
struct Batch {
    /// The requests' ids, in ascending order. Never empty.
    ids: SmallVec<[RequestId; 2]>,
    completion: Completion,
}

impl ShardState {
    /// Submits one request.
    pub(super) fn submit_one(&mut self, now: Instant, path: Path, request: Request) -> Answer {
        match self.shard.handle_request_by(now, path, request) {
            Submitted::Now(result) => Answer::Now(result),
            Submitted::Later(id) => {
                let (completion, answer) = Completion::of_one();
                self.batches.push_back(Batch { ids: smallvec![id], completion });
                answer
            }
        }
    }

    /// Submits requests, and passes each answer to `give`. Their batch is queued under the same lock, before any reply.
    pub(super) fn submit(
        &mut self,
        now: Instant,
        path: Path,
        requests: impl ExactSizeIterator<Item = Request>,
        mut give: impl FnMut(Answer),
    ) {
        let (count, mut batch) = (requests.len(), None);
        for request in requests {
            give(match self.shard.handle_request_by(now, path, request) {
                Submitted::Now(result) => Answer::Now(result),
                Submitted::Later(id) => {
                    let batch = batch.get_or_insert_with(|| Batch {
                        ids: SmallVec::with_capacity(count),
                        completion: Completion::with_capacity(count),
                    });
                    batch.ids.push(id);
                    batch.completion.add()
                }
            });
        }
        self.batches.extend(batch);
    }

    /// Passes on the shard's one reply to a request. Returns the task that waits for it.
    pub(super) fn answer(
        &mut self,
        request: RequestId,
        result: Result<Response, Error>,
        pool: &Arc<Pool>,
    ) -> Option<Waker> {
        let (place, nth) = self.find(request)?;
        let (result, charge) = match result.as_ref().ok().and_then(LongAnswer::of).map(|long| long.charge(pool)) {
            None => (result, None),
            Some(Ok(charge)) => (result, Some(charge)),
            Some(Err(error)) => (Err(error), None),
        };
        let batch = &mut self.batches[place];
        let waker = batch.completion.answer_with(nth, result, charge);
        if batch.completion.is_complete() {
            self.batches.remove(place);
        }
        waker
    }

    /// Lets the gateway wait longer for a request.
    pub(super) fn extend(&self, request: RequestId) {
        self.find(request).into_iter().for_each(|(place, _)| self.batches[place].completion.extend());
    }

    /// The index of the batch that contains `request`, and the request's index in that batch.
    fn find(&self, request: RequestId) -> Option<(usize, usize)> {
        // Most replies come in the order of their requests.
        if self.batches.front()?.ids[0] == request {
            return Some((0, 0));
        }
        let place = self.batches.partition_point(|batch| batch.ids[0] <= request).checked_sub(1)?;
        Some((place, self.batches[place].ids.binary_search(&request).ok()?))
    }

    /// Runs the timers that are due.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if self.next_wake() <= now {
            self.shard.handle_timeout(now);
            self.unsent.retain(|_, (_, until)| now < *until);
            self.rests_until = now + TIMER_TICK;
        }
    }

    /// The shard's next deadline, but no earlier than `rests_until`.
    pub(super) fn next_wake(&self) -> Instant {
        self.shard.poll_timeout().max(self.rests_until)
    }
}

/// Passes a decoded message to a shard.
pub(super) fn hand_over(core: &mut ShardCore, now: Instant, from: NodeId, message: PeerMessage) {
    match message {
        PeerMessage::Shard(partition, message) => core.handle_message(now, from, partition, message),
        PeerMessage::EveryShard(message) => core.handle_node_message(now, from, message),
        PeerMessage::Answer(id, answer) => core.handle_answer(now, from, id, answer),
        PeerMessage::Control(_) => {}
    }
}
