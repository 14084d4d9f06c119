//! The shards behind their locks, the messages on their way to them, and kept copies. `requests` has the gateways' calls,
//! and `turns` the threads for scripts.

mod requests;
mod turns;

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, TryLockError};
use std::task::Waker;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use jumpgate_core::keep::Offer;
use jumpgate_core::node::message::{NodeMessage, PeerMessage};
use jumpgate_core::node::{
    ControlEvent, Destination, HOLD_WORK_MAX, HostAction, Load, Path, ShardCore, ShardOutput, Submitted, Turn, View,
};
use jumpgate_core::replica::KeptCopy;
use jumpgate_gateway::service::{Answer, Completion, Deliveries, FeedItem, FeedSender};
use jumpgate_gateway::telemetry::metrics::Rejections;
use jumpgate_types::api::{AdminReport, ClusterCensus, Error, FeedPart, KeptStatus, Request, Response};
use jumpgate_types::base::{InSyncChange, Instant, NodeId, Options, PartitionId, RequestId, ShardId, Slot};
use jumpgate_types::codec::{CodecError, Envelope, Frame, frame};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use self::turns::Turns;
use super::clock::Clock;
use super::pulse::{ControlCounts, ControlInput};
use super::transport::StreamTransport;

/// The shard that tells other nodes whether this one has clients of the feed, or subscribers.
const FEED_SHARD: ShardId = ShardId(0);
/// How often the worker threads report progress, which wakes up a node at rest. Peers treat 135 ms without it as a stall.
const PROGRESS_EVERY: Duration = Duration::from_millis(40);
/// The most censuses under way. Each one is work for every shard of the cluster.
const CENSUSES_MAX: usize = 64;
/// A node without a lease for this long isn't ready. Elections and transfers of leadership take less.
const UNLEASED_FOR_MAX: Duration = Duration::from_secs(2);

/// Receives the core's events for operators.
pub type EventSink = Arc<dyn Fn(&ControlEvent, &Options) + Send + Sync>;

/// The process around a node.
pub trait Host: Send + Sync {
    /// Carries out an order of the control core. The pulse waits meanwhile, so slow work goes to another thread.
    /// Returns false if the node must end at once.
    fn carry_out(&self, action: HostAction) -> bool;

    /// Deletes the kept files that are set aside, or only names them. It may block.
    ///
    /// # Errors
    /// If the node has no folder, or a file can't be deleted.
    fn delete_set_aside(&self, dry_run: bool) -> Result<AdminReport, Error>;
}

/// One node's shards, shared by all threads.
pub struct Engine {
    options: Arc<Options>,
    /// The gateways' URLs for clients, by slot.
    advertised: Vec<Arc<str>>,
    clock: Clock,
    shards: Vec<LockedShard>,
    view: ArcSwap<View>,
    /// The end of the lease for reads, in nanoseconds of the clock.
    lease_until: AtomicU64,
    has_quorum: AtomicBool,
    pulse_at: AtomicU64,
    /// The last check of the shards by a worker thread, in nanoseconds of the clock; 0 if there is none.
    workers_at: AtomicU64,
    transport: Arc<dyn StreamTransport>,
    control: mpsc::Sender<ControlInput>,
    feed: FeedSender,
    feed_live: watch::Sender<bool>,
    viewers: Arc<AtomicUsize>,
    deliveries: Deliveries,
    dropped: AtomicU64,
    /// Changes of in-sync copies that this node's primaries requested.
    in_sync_changes: AtomicU64,
    /// Limits the censuses under way.
    censuses: Semaphore,
    /// The most memory that the shards used together at a check.
    memory_peak_bytes: AtomicU64,
    /// Stream messages that reached no core.
    rejections: Rejections,
    turns: Arc<Turns>,
    events: EventSink,
    host: OnceLock<Arc<dyn Host>>,
    /// What the control core last knew about kept data.
    kept: ArcSwap<KeptStatus>,
}

/// What happens to a shard's new writes before its lock is released.
#[derive(Clone, Copy)]
enum Writes {
    Send,
    /// The shard's task sends them. Those of several clients to one partition then share a Prepare, an ack and a commit.
    Gather,
}

/// What remains to be done after the shard's lock is released.
#[derive(Default)]
struct Deferred {
    /// Tasks whose answers have come.
    wakers: SmallVec<[Waker; 4]>,
    every_shard: Vec<NodeMessage>,
    /// For other shards of this node.
    messages: Vec<PeerMessage>,
    proposals: Vec<InSyncChange>,
    turns: SmallVec<[Box<Turn>; 1]>,
}

impl Engine {
    /// The shards of a node that knows no cluster yet.
    #[must_use]
    pub fn new(
        options: Options,
        clock: Clock,
        transport: Arc<dyn StreamTransport>,
        control: mpsc::Sender<ControlInput>,
        events: EventSink,
    ) -> Arc<Self> {
        let options = Arc::new(options);
        let view = Arc::new(View { me: options.me, ..View::default() });
        let locked = |shard| LockedShard::new(ShardId(shard), &options, clock.now());
        let shards = (0..options.shards).map(locked).collect();
        Arc::new_cyclic(|engine| Self {
            turns: Turns::new(engine.clone()),
            shards,
            advertised: options.advertised.iter().map(|url| Arc::from(url.as_str())).collect(),
            view: ArcSwap::new(view),
            lease_until: AtomicU64::new(0),
            has_quorum: AtomicBool::new(false),
            pulse_at: AtomicU64::new(clock.now().0),
            workers_at: AtomicU64::new(0),
            transport,
            control,
            feed: FeedSender::default(),
            feed_live: watch::channel(false).0,
            viewers: Arc::new(AtomicUsize::new(0)),
            deliveries: Deliveries::default(),
            dropped: AtomicU64::new(0),
            in_sync_changes: AtomicU64::new(0),
            censuses: Semaphore::new(CENSUSES_MAX),
            memory_peak_bytes: AtomicU64::new(0),
            rejections: Rejections::default(),
            events,
            host: OnceLock::new(),
            kept: ArcSwap::default(),
            clock,
            options,
        })
    }

    /// The node's time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// The cores' counters: rejections of both planes by reason, and elections.
    pub async fn counts(&self) -> ControlCounts {
        let (sender, receiver) = oneshot::channel();
        let asked = self.control.send(ControlInput::Counts(sender)).await;
        let mut all = if asked.is_ok() { receiver.await.unwrap_or_default() } else { ControlCounts::default() };
        let of_shards = self.shards.iter().map(|locked| locked.lock().shard.rejected().clone());
        for (reason, count) in std::iter::once(self.rejections.counts()).chain(of_shards).flatten() {
            *all.stream.entry(reason).or_default() += count;
        }
        all
    }

    /// Messages that were dropped at a full queue.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Changes of in-sync copies that this node's primaries requested.
    #[must_use]
    pub fn in_sync_changes(&self) -> u64 {
        self.in_sync_changes.load(Ordering::Relaxed)
    }

    /// The memory limit.
    #[must_use]
    pub fn memory_bytes_max(&self) -> u64 {
        self.options.memory_bytes_max
    }

    /// The load of all shards. The pulse thread calls this and must not wait, so a busy shard counts with its
    /// previous load.
    #[must_use]
    pub fn load(&self) -> Load {
        self.shards.iter().map(LockedShard::load).reduce(Load::and).unwrap_or_default()
    }

    /// Reports, until `shutdown`, that worker threads run and that every shard's lock becomes free.
    pub async fn drive_progress(self: Arc<Self>, shutdown: CancellationToken) {
        loop {
            self.look_after_shards();
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(PROGRESS_EVERY) => {}
            }
        }
    }

    /// A lock that is held but changes hands is no stall, because each holder reports progress.
    fn look_after_shards(&self) {
        for locked in &self.shards {
            if let Some(mut state) = locked.try_lock() {
                let (now, since) = (self.now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
                locked.progress_at.store(now.0, Ordering::Relaxed);
                // A thread that was interrupted between both clocks would take that for a step of the time of day.
                if self.now().since(now) < Duration::from_millis(1) {
                    state.shard.handle_time_of_day(now, since.as_micros() as u64);
                }
            }
        }
        self.memory_peak_bytes.fetch_max(LockedShard::share_memory(&self.shards), Ordering::Relaxed);
        self.workers_at.store(self.now().0.max(1), Ordering::Release);
    }

    /// The last progress of the slowest worker: the threads together, or a shard. `None` without checks.
    pub(super) fn progress_at(&self) -> Option<Instant> {
        let workers_at = self.workers_at.load(Ordering::Acquire);
        let shards = self.shards.iter().map(|locked| locked.progress_at.load(Ordering::Relaxed));
        (workers_at > 0).then(|| Instant(shards.fold(workers_at, u64::min)))
    }

    /// Runs one shard's timers, and sends the writes that it has gathered, until `shutdown`.
    pub async fn drive_shard(self: Arc<Self>, shard: ShardId, shutdown: CancellationToken) {
        let locked = &self.shards[shard.index()];
        let timers = async {
            loop {
                self.maybe_end_feed(shard);
                let (wake_at, now) = self.with_shard(shard, |state, now| (state.handle_timeout(now), now));
                // Without a deadline, a notification ends the sleep.
                let pause = wake_at.since(now).min(Duration::from_secs(3600));
                let _ = tokio::time::timeout(pause, locked.wake.notified()).await;
            }
        };
        // This task's turn comes after those of the clients whose commands have arrived together.
        let gathered = async {
            loop {
                locked.has_gathered.notified().await;
                self.with_shard(shard, |_, _| ());
            }
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = gathered => {}
            () = timers => {}
        }
    }

    /// Takes a new view. Each shard's own task applies it: that takes milliseconds, and the pulse thread must not wait.
    pub(super) fn handle_view(&self, view: Arc<View>) {
        let before = self.view.swap(Arc::clone(&view));
        for slot in (0..self.options.slots).map(|slot| Slot(slot as u8)) {
            let is_same_sender = before.me == view.me && before.cluster == view.cluster;
            if before.peer(slot) != view.peer(slot) || !is_same_sender {
                self.transport.peer_changed(slot, view.envelope(slot).as_ref());
            }
        }
        self.shards.iter().for_each(|locked| locked.wake.notify_one());
    }

    /// A silent peer was heard again on the pulse plane.
    pub(super) fn handle_reachable(&self, slot: Slot) {
        self.transport.peer_reachable(slot);
    }

    /// Takes a longer lease, or none.
    pub(super) fn handle_lease(&self, until: Instant) {
        let before = self.lease_until.swap(until.0, Ordering::AcqRel);
        if before <= self.now().0 {
            self.shards.iter().for_each(|locked| locked.wake.notify_one());
        }
    }

    /// Records that the control core runs.
    pub(super) fn handle_pulse(&self, now: Instant, has_quorum: bool) {
        self.pulse_at.store(now.0, Ordering::Release);
        self.has_quorum.store(has_quorum, Ordering::Release);
    }

    pub(super) fn handle_event(&self, event: &ControlEvent) {
        (self.events)(event, &self.options);
    }

    /// Queues `message`, or drops it and returns false.
    pub(super) fn send(&self, envelope: &Envelope, message: &PeerMessage) -> bool {
        let is_queued = self.transport.send(envelope, message);
        if !is_queued {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        is_queued
    }

    fn tell_control(&self, input: ControlInput) {
        if self.control.try_send(input).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Runs `act` on a shard under its lock, then passes on its outputs, also to other shards.
    fn with_shard<T>(&self, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        self.with_shard_and(Writes::Send, shard, act)
    }

    /// The same for a client, whose writes are gathered.
    fn with_shard_for_client<T>(&self, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        self.with_shard_and(Writes::Gather, shard, act)
    }

    fn with_shard_and<T>(&self, writes: Writes, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        let (result, deferred) = self.act_on(shard, writes, act);
        if !deferred.is_empty() {
            self.carry_out(deferred);
        }
        result
    }

    /// Does what had to wait until a shard's lock was released, and all that follows from it in other shards.
    fn carry_out(&self, mut deferred: Deferred) {
        while !deferred.is_empty() {
            let now_due = std::mem::take(&mut deferred);
            now_due.wakers.into_iter().for_each(Waker::wake);
            now_due.turns.into_iter().for_each(|turn| self.turns.submit(turn));
            if !now_due.proposals.is_empty() {
                self.tell_control(ControlInput::Proposals(now_due.proposals));
            }
            let me = self.view.load().me;
            for message in now_due.every_shard {
                for other in (0..self.shards.len()).map(|other| ShardId(other as u16)) {
                    let message = message.clone();
                    let (_, more) = self
                        .act_on(other, Writes::Send, |state, now| state.shard.handle_node_message(now, me, message));
                    deferred.add(more);
                }
            }
            for message in now_due.messages {
                let Destination::Shard(to) = Destination::of(&message, self.options.shards) else { continue };
                let (_, more) =
                    self.act_on(to, Writes::Send, |state, now| hand_over(&mut state.shard, now, me, message));
                deferred.add(more);
            }
        }
    }

    fn act_on<T>(
        &self,
        shard: ShardId,
        writes: Writes,
        act: impl FnOnce(&mut ShardState, Instant) -> T,
    ) -> (T, Deferred) {
        let locked = &self.shards[shard.index()];
        let mut state = locked.lock();
        let now = self.now();
        locked.progress_at.store(now.0, Ordering::Relaxed);
        // Read the lease before the view. The control core publishes a view before the lease that depends on it. In
        // the reverse order both could be replaced in between, and the shard would use the new lease with the old
        // view.
        let lease_until = Instant(self.lease_until.load(Ordering::Acquire));
        let view = self.view.load();
        state.shard.handle_neighbours(locked.others_bytes.load(Ordering::Relaxed));
        state.shard.catch_up_with(now, &view, lease_until);
        let result = act(&mut state, now);
        let deferred = self.carry(&mut state, writes, &view);
        let has_gathered = state.shard.has_gathered();
        // Decided under the lock. Otherwise the timer could go to sleep with an outdated deadline.
        let is_earlier = state.next_wake() < state.wake_at;
        if is_earlier {
            state.wake_at = state.next_wake();
        }
        locked.memory_bytes.store(state.shard.memory_bytes(), Ordering::Relaxed);
        drop(state);
        if is_earlier {
            locked.wake.notify_one();
        }
        if has_gathered {
            locked.has_gathered.notify_one();
        }
        (result, deferred)
    }

    /// Passes on a shard's outputs. Messages to peers are queued under the shard's lock, to keep their order.
    fn carry(&self, state: &mut ShardState, writes: Writes, view: &View) -> Deferred {
        let mut deferred = Deferred::default();
        while let Some(output) = match writes {
            Writes::Send => state.shard.poll_output(),
            Writes::Gather => state.shard.poll_output_and_gather(),
        } {
            match output {
                ShardOutput::Peer { to, message, until } => {
                    let envelope = Envelope { cluster: view.cluster, generation: view.generation, from: view.me, to };
                    if !self.send(&envelope, &message) {
                        state.shard.handle_unsent(to, message, until);
                    }
                }
                ShardOutput::Reply { request, result } => deferred.wakers.extend(state.answer(request, result)),
                ShardOutput::Extended(request) => state.extend(request),
                ShardOutput::EveryShard(message) => deferred.every_shard.push(message),
                ShardOutput::OtherShard(message) => deferred.messages.push(message),
                ShardOutput::Event { event, cursor } => {
                    self.feed.send(FeedItem { event, cursor });
                }
                ShardOutput::FeedCut => {
                    self.feed_live.send_replace(false);
                    self.feed.interrupt();
                }
                ShardOutput::FeedPart { request, result } => {
                    if let Some(resuming) = state.resuming.remove(&request) {
                        let _ = resuming.send(result);
                    }
                }
                ShardOutput::Census { request, census } => {
                    if let Some(counting) = state.counting.remove(&request) {
                        let _ = counting.send(census);
                    }
                }
                ShardOutput::FeedLive => {
                    self.feed_live.send_replace(true);
                }
                ShardOutput::Propose(change) => {
                    self.in_sync_changes.fetch_add(1, Ordering::Relaxed);
                    deferred.proposals.push(change);
                }
                ShardOutput::Delivery(delivery) => self.deliveries.send(delivery),
                ShardOutput::Turn(turn) => deferred.turns.push(turn),
                ShardOutput::Notice(event) => self.handle_event(&event),
                ShardOutput::Garbage(garbage) => super::garbage::free(garbage),
            }
        }
        deferred
    }

    /// Ends the feed after the last client has left. Runs when the shard's task wakes, at the latest to renew the
    /// subscription with other nodes. So a client that returns within a second may find the feed still active.
    fn maybe_end_feed(&self, shard: ShardId) {
        let has_none = || self.viewers.load(Ordering::Acquire) == 0;
        if shard == FEED_SHARD && *self.feed_live.borrow() && has_none() {
            self.with_shard(shard, |state, now| {
                // Check again: a new client may have been counted under this lock and found the feed active.
                if has_none() {
                    self.feed_live.send_replace(false);
                    state.shard.handle_feed_wanted(now, false);
                }
            });
        }
    }

    fn is_ready(&self, now: Instant) -> bool {
        let view = self.view.load();
        let registered = view.registered(view.me.slot) == Some(view.me);
        let serves = view.up.difference(view.stopping).contains(view.me.slot);
        view.settings.is_some() && view.leader.is_some() && registered && serves && self.had_lease_lately(now)
    }

    /// A node that gets heartbeats and no log entries never reads that it was declared down. It gets no lease, though.
    fn had_lease_lately(&self, now: Instant) -> bool {
        now.since(Instant(self.lease_until.load(Ordering::Acquire))) < UNLEASED_FOR_MAX
    }
}

impl Deferred {
    fn is_empty(&self) -> bool {
        self.wakers.is_empty()
            && self.every_shard.is_empty()
            && self.messages.is_empty()
            && self.proposals.is_empty()
            && self.turns.is_empty()
    }

    fn add(&mut self, more: Self) {
        self.wakers.extend(more.wakers);
        self.every_shard.extend(more.every_shard);
        self.messages.extend(more.messages);
        self.proposals.extend(more.proposals);
        self.turns.extend(more.turns);
    }
}

// ---- one shard ------------------------------------------------------------------------------------------------------

/// A shard's timers that are due within one tick are handled together. Under load each write sets one, and separate
/// wake-ups would cost more than the timers. The shortest is 5 ms, until a commit is announced.
const TIMER_TICK: Duration = Duration::from_millis(4);
const POISONED: &str = "a thread panicked while it held this shard: its state is broken";

/// One shard and its surroundings.
struct LockedShard {
    core: Mutex<ShardState>,
    /// Wakes the shard's timer: for a view, a lease, or an earlier deadline.
    wake: Notify,
    /// Wakes the shard's task to send [gathered](Writes::Gather) writes.
    has_gathered: Notify,
    /// When its lock was last acquired, in nanoseconds of the clock.
    progress_at: AtomicU64,
    /// The memory that the shard used then.
    memory_bytes: AtomicU64,
    /// The memory of all other shards at the last check.
    others_bytes: AtomicU64,
    /// The shard's load at the last check.
    load: Mutex<Load>,
}

/// The shard, and what waits for it.
struct ShardState {
    shard: ShardCore,
    /// In the order of their ids.
    batches: VecDeque<Batch>,
    /// Resuming clients of the feed that wait for missed changes.
    resuming: FxHashMap<RequestId, oneshot::Sender<Result<FeedPart, Error>>>,
    /// Callers that wait for a census.
    counting: FxHashMap<RequestId, oneshot::Sender<ClusterCensus>>,
    /// The deadline of the shard's timer.
    wake_at: Instant,
    /// No timer runs before this: one tick after the last ones.
    rests_until: Instant,
}

impl LockedShard {
    /// An empty shard.
    fn new(shard: ShardId, options: &Arc<Options>, now: Instant) -> Self {
        Self {
            core: Mutex::new(ShardState {
                shard: ShardCore::new(shard, Arc::clone(options)),
                batches: VecDeque::new(),
                resuming: FxHashMap::default(),
                counting: FxHashMap::default(),
                wake_at: Instant::FAR,
                rests_until: Instant::ZERO,
            }),
            wake: Notify::new(),
            has_gathered: Notify::new(),
            progress_at: AtomicU64::new(now.0),
            memory_bytes: AtomicU64::new(0),
            others_bytes: AtomicU64::new(0),
            load: Mutex::default(),
        }
    }

    /// A thread that panicked under the lock has left an invalid state, which must not be used.
    fn lock(&self) -> MutexGuard<'_, ShardState> {
        self.core.lock().expect(POISONED)
    }

    /// The same if the lock is free.
    fn try_lock(&self) -> Option<MutexGuard<'_, ShardState>> {
        match self.core.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::WouldBlock) => None,
            Err(TryLockError::Poisoned(_)) => panic!("{POISONED}"),
        }
    }

    /// The shard's load. If the lock is held, it is that of the last call.
    fn load(&self) -> Load {
        let load = self.try_lock().map(|state| state.shard.load());
        // Held only for this copy.
        let mut known = self.load.lock().expect(POISONED);
        *known = load.unwrap_or(*known);
        *known
    }

    /// Tells each shard how much memory the others use. They share the node's limit. Returns the sum.
    fn share_memory(shards: &[Self]) -> u64 {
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
    /// Rising, and never empty.
    ids: SmallVec<[RequestId; 2]>,
    completion: Completion,
}

impl ShardState {
    /// Submits requests, and passes each answer to `give`. Their batch is queued under the same lock, before any reply.
    fn submit(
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
    fn answer(&mut self, request: RequestId, result: Result<Response, Error>) -> Option<Waker> {
        let (place, nth) = self.find(request)?;
        let batch = &mut self.batches[place];
        let waker = batch.completion.answer(nth, result);
        if batch.completion.is_complete() {
            self.batches.remove(place);
        }
        waker
    }

    /// Lets the gateway wait longer for a request.
    fn extend(&self, request: RequestId) {
        self.find(request).into_iter().for_each(|(place, _)| self.batches[place].completion.extend());
    }

    /// The place of the batch that has `request`, and its place in there.
    fn find(&self, request: RequestId) -> Option<(usize, usize)> {
        let place = self.batches.partition_point(|batch| batch.ids[0] <= request).checked_sub(1)?;
        Some((place, self.batches[place].ids.binary_search(&request).ok()?))
    }

    /// Runs the timers that are due, and returns the next deadline.
    fn handle_timeout(&mut self, now: Instant) -> Instant {
        if self.shard.poll_timeout() <= now {
            self.shard.handle_timeout(now);
            self.rests_until = now + TIMER_TICK;
        }
        self.wake_at = self.next_wake();
        self.wake_at
    }

    /// The next deadline, after the current pause.
    fn next_wake(&self) -> Instant {
        self.shard.poll_timeout().max(self.rests_until)
    }
}

// ---- frames ---------------------------------------------------------------------------------------------------------
// Decodes the messages of stream frames and passes them to the shards.

/// Messages decoded and passed on together, few enough for the processor's cache.
const MESSAGES_AT_ONCE: usize = 128;

thread_local! {
    /// Reused buffers that sort a frame's messages by shard. Most frames have one message, and allocating would take as
    /// long as handling it.
    static SORTED: Cell<Vec<Vec<PeerMessage>>> = const { Cell::new(Vec::new()) };
}

impl Engine {
    /// Handles a frame of the stream plane.
    pub fn handle_frame(&self, frame: &Frame) {
        let accepted = self.view.load().accept(&frame.envelope);
        let mut messages = frame::messages(&frame.payload).peekable();
        let mut for_shards = SORTED.take();
        for_shards.resize_with(self.shards.len(), Vec::new);
        while messages.peek().is_some() {
            for message in messages.by_ref().take(MESSAGES_AT_ONCE) {
                self.sort(frame, accepted, message, &mut for_shards);
            }
            let from = frame.envelope.from;
            for (shard, messages) in
                (0..).map(ShardId).zip(&mut for_shards).filter(|(_, messages)| !messages.is_empty())
            {
                self.hand_over_all(shard, from, messages);
            }
        }
        SORTED.set(for_shards);
    }

    /// Passes messages to a shard in their order. It releases the lock in between if they make much work.
    fn hand_over_all(&self, shard: ShardId, from: NodeId, messages: &mut Vec<PeerMessage>) {
        let mut messages = messages.drain(..);
        while messages.len() > 0 {
            self.with_shard(shard, |state, now| {
                if messages.len() > 1 {
                    state.shard.prefetch_messages(messages.as_slice());
                }
                for message in messages.by_ref() {
                    hand_over(&mut state.shard, now, from, message);
                    if state.shard.hold_work() >= HOLD_WORK_MAX / 2 {
                        break;
                    }
                }
            });
        }
    }

    /// Adds one message to those for the same shard.
    fn sort(
        &self,
        frame: &Frame,
        accepted: Result<(), &'static str>,
        message: Result<&[u8], CodecError>,
        for_shards: &mut [Vec<PeerMessage>],
    ) {
        // The message arrived undamaged from a peer of this cluster, so it comes from another version of the program.
        // The rest of the frame is readable.
        let message = match message.and_then(|message| PeerMessage::of_frame(frame, message)) {
            Ok(message) => message,
            Err(error) => return self.rejections.add(error.reason()),
        };
        match (Destination::of(&message, self.options.shards), accepted) {
            // The control core checks the sender itself.
            (Destination::Control, _) => {
                if let PeerMessage::Control(message) = message {
                    self.tell_control(ControlInput::Message(Box::new((frame.envelope, *message))));
                }
            }
            (_, Err(reason)) => self.rejections.add(reason),
            (Destination::Shard(shard), Ok(())) => for_shards[shard.index()].push(message),
            (Destination::EveryShard, Ok(())) => for_shards.iter_mut().for_each(|shard| shard.push(message.clone())),
        }
    }
}

/// Passes a decoded message to a shard.
fn hand_over(core: &mut ShardCore, now: Instant, from: NodeId, message: PeerMessage) {
    match message {
        PeerMessage::Shard(partition, message) => core.handle_message(now, from, partition, message),
        PeerMessage::EveryShard(message) => core.handle_node_message(now, from, message),
        PeerMessage::Answer(id, answer) => core.handle_answer(now, from, id, answer),
        PeerMessage::Control(_) => {}
    }
}

// ---- kept copies ----------------------------------------------------------------------------------------------------
// Copies that outlive the process: taken out of the shards at its end, given to them at its start.

impl Engine {
    /// Sets the process that takes the control core's orders. Only the first call counts.
    pub fn set_host(&self, host: Arc<dyn Host>) {
        let _ = self.host.set(host);
    }

    /// Gives the control core an input, unless its thread has ended.
    pub async fn submit_control(&self, input: ControlInput) {
        let _ = self.control.send(input).await;
    }

    pub(super) fn handle_action(&self, action: HostAction) -> bool {
        self.host.get().is_none_or(|host| host.carry_out(action))
    }

    pub(super) fn handle_kept_status(&self, status: KeptStatus) {
        self.kept.store(Arc::new(status));
    }

    /// Gives a kept copy to its shard, before there is a cluster.
    pub fn give_kept(&self, partition: PartitionId, copy: KeptCopy) {
        self.with_shard(self.shard_with(partition), |state, _| state.shard.give_kept(partition, copy));
    }

    /// Drops all copies from [`Engine::give_kept`].
    pub fn drop_given(&self) {
        (0..self.options.shards).map(ShardId).for_each(|shard| {
            self.with_shard(shard, |state, _| state.shard.drop_given());
        });
    }

    /// Ends this node: it sends and acknowledges nothing more. Returns what it knew of the cluster and which copies it
    /// holds, or `None` if it has no data worth keeping.
    pub async fn end(&self) -> Option<Offer> {
        let (sender, receiver) = oneshot::channel();
        self.control.send(ControlInput::End(sender)).await.ok()?;
        let mut offer = receiver.await.ok()??;
        for shard in (0..self.options.shards).map(ShardId) {
            let kept = self.with_shard(shard, |state, _| state.shard.kept().collect::<Vec<_>>());
            kept.into_iter().for_each(|(partition, last)| offer.copies[partition.index()] = Some(last));
        }
        Some(offer)
    }

    /// Removes the copy of `partition` from a node that has ended.
    pub fn take_kept(&self, partition: PartitionId) -> Option<KeptCopy> {
        self.with_shard(self.shard_with(partition), |state, _| state.shard.take_kept(partition))
    }

    /// The approximate size of the copies of a node that has ended.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        let shards = (0..self.options.shards).map(ShardId);
        shards.map(|shard| self.with_shard(shard, |state, _| ShardCore::kept_bytes(&state.shard))).sum()
    }

    /// Whether every partition that isn't lost has an in-sync copy with all acknowledged writes.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.view.load().is_settled()
    }

    /// Whether every partition has as many in-sync copies as a write needs.
    #[must_use]
    pub fn has_enough_copies(&self) -> bool {
        self.view.load().has_enough_copies()
    }

    fn shard_with(&self, partition: PartitionId) -> ShardId {
        ShardId::of(partition, self.options.shards)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_core::control::Settings;
    use jumpgate_core::placement::KeyPlaces;
    use jumpgate_gateway::service::Core as _;
    use jumpgate_types::api::{Operation, Precondition, PutMode};
    use jumpgate_types::base::{
        Epoch, EvictInDatabases, FollowerMode, Level, NodeId, PartitionRecord, SlotSet, Timing, WhenFull,
    };

    use super::*;

    struct NoTransport;

    impl StreamTransport for NoTransport {
        fn send(&self, _: &Envelope, _: &PeerMessage) -> bool {
            true
        }

        fn peer_changed(&self, _: Slot, _: Option<&Envelope>) {}

        fn peer_reachable(&self, _: Slot) {}
    }

    fn engine() -> Arc<Engine> {
        let options = Options {
            cluster_name: "engine".to_owned(),
            me: NodeId::default(),
            speaks: Level::NEWEST,
            slots: 1,
            names: vec!["n1".to_owned()],
            advertised: vec![String::new()],
            partitions: 4,
            replicas: 1,
            min_copies: 1,
            replicas_auto: true,
            replace_after: Duration::from_secs(10),
            demote_after: Duration::from_secs(30),
            keeps: false,
            sync_interval: Duration::from_secs(10),
            timing: Timing::default(),
            timing_adapts: true,
            followers: FollowerMode::Relay,
            shards: 2,
            value_bytes_max: 1 << 20,
            key_bytes_max: 1024,
            memory_bytes_max: 1 << 20,
            when_full: WhenFull::Refuse,
            evict_in_databases: EvictInDatabases::Expiring,
            requests_max: 10,
            tail_effects_max: 10,
            filling_bytes_max: 1 << 20,
            moving_bytes_per_second: 16 << 20,
            feed_effects_max: 10,
            unix_micros_at_zero: 0,
            seed: 1,
        };
        Engine::new(options, Clock::start(), Arc::new(NoTransport), mpsc::channel(1).0, Arc::new(|_, _| {}))
    }

    #[tokio::test]
    async fn an_overdue_request_that_never_began_is_refused() {
        let engine = engine();
        let operation = Operation::Put {
            key: "a".parse().expect("a key"),
            value: b"x"[..].into(),
            content_type: None,
            ttl_ms: None,
            mode: PutMode::Upsert,
            precondition: Precondition::NONE,
        };
        let answer = engine.submit(Request::new(operation, 1));
        // No task drives the shards here.
        let late = engine.now() + Duration::from_millis(2);
        while engine.now() < late {
            std::thread::yield_now();
        }
        engine.answer_overdue();
        assert!(matches!(answer.wait().await, Err(Error::DeadlineBefore(_))));
    }

    #[test]
    fn a_node_that_takes_itself_for_up_is_not_ready_without_leases() {
        let engine = engine();
        let me = engine.options.me;
        engine.handle_view(Arc::new(View {
            me,
            registered: vec![Some(me)],
            up: SlotSet::first(1),
            leader: Some(NodeId::new(Slot(1), me.incarnation)),
            settings: Some(Settings { partitions: 4, replicas: 1, min_copies: 1 }),
            ..View::default()
        }));
        let lease_ends = engine.now() + Duration::from_secs(60);
        engine.handle_lease(lease_ends);
        assert!(engine.is_ready(lease_ends + UNLEASED_FOR_MAX / 2));
        assert!(!engine.is_ready(lease_ends + UNLEASED_FOR_MAX));
    }

    /// The last client leaves, the feed is about to end, and the next client arrives in between.
    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn a_viewer_that_comes_while_the_feed_ends_makes_it_begin_again() {
        let engine = engine();
        let me = engine.options.me;
        let record = PartitionRecord {
            epoch: Epoch(1),
            primary: Some(me.slot),
            in_sync: SlotSet::first(1),
            ..PartitionRecord::default()
        };
        engine.handle_view(Arc::new(View {
            me,
            peers: vec![Some(me)],
            registered: vec![Some(me)],
            up: SlotSet::first(1),
            leader: Some(me),
            settings: Some(Settings { partitions: 4, replicas: 1, min_copies: 1 }),
            keys: Some(KeyPlaces::Xxh3(4)),
            table: [record; 4].into_iter().collect(),
            ..View::default()
        }));
        let shutdown = CancellationToken::new();
        for shard in 0..2 {
            tokio::spawn(Arc::clone(&engine).drive_shard(ShardId(shard), shutdown.clone()));
        }
        let ending = Arc::clone(&engine);
        let stopped = shutdown.clone();
        let ending = std::thread::spawn(move || {
            while !stopped.is_cancelled() {
                ending.maybe_end_feed(FEED_SHARD);
            }
        });
        for nth in 0..5000 {
            assert!(engine.subscribe().await.is_ok(), "viewer {nth} waits for a feed that never begins");
        }
        shutdown.cancel();
        ending.join().expect("no panic");
    }

    /// The feed ends under the lock of a shard, which a new viewer waits for.
    #[test]
    fn the_feed_can_end_while_a_viewer_begins() {
        let (done, result) = std::sync::mpsc::channel();
        // On a thread of its own, because a runtime with a deadlock never ends.
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            let (runtime, engine) = (runtime.expect("a runtime"), engine());
            let viewer = Arc::clone(&engine);
            let subscribed = runtime.spawn(async move { viewer.subscribe().await.is_ok() });
            while engine.feed_live.receiver_count() == 0 {
                std::thread::yield_now();
            }
            let state = engine.shards[0].lock();
            engine.feed_live.send_replace(true);
            // By then the viewer knows, and waits for the shard.
            std::thread::sleep(Duration::from_millis(50));
            engine.feed_live.send_replace(false);
            drop(state);
            engine.feed_live.send_replace(true);
            let _ = done.send(runtime.block_on(subscribed).expect("no panic"));
        });
        assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(true), "they wait for each other");
    }

    #[test]
    fn a_shard_whose_lock_is_held_holds_the_progress_back_and_not_the_load() {
        let engine = engine();
        assert_eq!(engine.progress_at(), None, "no worker has checked the shards yet");
        engine.look_after_shards();
        let before = engine.progress_at().expect("a worker has checked them");
        let held = engine.shards[1].lock();
        engine.look_after_shards();
        assert!(
            engine.progress_at() <= Some(engine.now())
                && engine.shards[0].progress_at.load(Ordering::Relaxed) >= before.0
        );
        let held_at = engine.shards[1].progress_at.load(Ordering::Relaxed);
        engine.look_after_shards();
        assert_eq!(engine.progress_at(), Some(Instant(held_at)), "the slowest counts");
        assert_eq!(engine.load(), Load::default(), "asked without waiting");
        drop(held);
        engine.look_after_shards();
        assert!(engine.progress_at() > Some(Instant(held_at)));
        // A lock that changes hands but is never free when checked is no stall.
        let moved_at = engine.shards[1].progress_at.load(Ordering::Relaxed);
        engine.with_shard(ShardId(1), |_, _| ());
        assert!(engine.shards[1].progress_at.load(Ordering::Relaxed) > moved_at);
    }
}
