//! The [`Engine`]: a node's shards behind their locks, with the view and the lease that the control core gives them.
//!
//! | file | what it holds |
//! |---|---|
//! | `shard` | one shard behind its lock, and the callers that wait for it |
//! | `outputs` | runs a call under that lock, and passes on the shard's outputs |
//! | `requests` | the gateways' calls |
//! | `frames` | the messages of other nodes |
//! | `questions` | operators' questions for all nodes |
//! | `tasks` | the loop for timers and gathered writes, and reports of progress |
//! | `defragment` | the task that moves the data out of sparse pages |
//! | `shard_lua` | the interpreter for short scripts, which run under a shard's lock |
//! | `turns` | the threads for long scripts and commands |
//! | `turn_memory` | the memory that those threads charge to the pool |
//! | `turn_clock` | the time limit of a script |
//! | `journal` | the interface between the shards and the journal's thread |
//! | `sync_waits` | the callers that wait until writes are on disks |
//! | `kept` | copies that outlive the process |

mod defragment;
mod frames;
mod journal;
mod kept;
mod outputs;
mod questions;
mod requests;
mod shard;
mod shard_lua;
mod sync_waits;
mod tasks;
mod turn_clock;
mod turn_memory;
mod turns;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use jumpgate_commands::renames::Renames;
use jumpgate_core::node::message::PeerMessage;
use jumpgate_core::node::{ControlEvent, HostAction, Load, Resident, View};
use jumpgate_core::placement::Layout;
use jumpgate_gateway::pool::Pool;
use jumpgate_gateway::service::{Deliveries, FeedSender};
use jumpgate_gateway::telemetry::metrics::Rejections;
use jumpgate_types::api::{AdminReport, Error, KeptStatus, RivalCluster};
use jumpgate_types::base::{Instant, MemorySettings, Options, PartitionId, ShardId, Slot};
use jumpgate_types::codec::Envelope;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

pub(crate) use self::defragment::ReplayDefragmenter;
use self::defragment::Usage;
pub(crate) use self::journal::JournalAlarm;
use self::journal::JournalLink;
use self::questions::Questions;
use self::shard::LockedShard;
use self::sync_waits::SyncWaits;
use self::turns::Turns;
use super::clock::Clock;
use super::control_input::{ControlCounts, ControlInput};
use super::transport::StreamTransport;

/// The shard that tells other nodes whether this one has clients of the feed, or subscribers.
const FEED_SHARD: ShardId = ShardId(0);
/// The most censuses (counts of the cluster's keys) that run at once. Each is work for every shard of the cluster.
const CENSUSES_MAX: usize = 64;
/// A node without a lease for this long isn't ready. Elections and transfers of leadership take less.
const UNLEASED_FOR_MAX: Duration = Duration::from_secs(2);

/// The size of the pool that [`Engine::new`] creates.
const POOL_BYTES: usize = 2 << 30;

/// Receives the core's events for operators.
pub type EventSink = Arc<dyn Fn(&ControlEvent, &Options) + Send + Sync>;

/// Measures the process against its real limit. The pulse thread calls it, so it must not wait.
pub(crate) type ResidentGauge = Box<dyn Fn(&Pool) -> Option<Resident> + Send + Sync>;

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
    /// The options of the start.
    options: Arc<Options>,
    /// The same, with the [`MemorySettings`] in force.
    current_options: ArcSwap<Options>,
    /// While the limits are [suspended](MemorySettings::suspended), the memory of the process; otherwise 0.
    suspended_within_bytes: AtomicU64,
    /// The gateways' URLs for clients, by slot.
    advertised: Vec<Arc<str>>,
    clock: Clock,
    shards: Vec<LockedShard>,
    view: ArcSwap<View>,
    /// The end of the lease for reads, in nanoseconds of the clock.
    lease_until: AtomicU64,
    has_quorum: AtomicBool,
    /// When a view last named another primary for some partition.
    primaries_changed_at: AtomicU64,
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
    /// The memory budget for clients' connections, requests and replies.
    pool: Arc<Pool>,
    events: EventSink,
    host: OnceLock<Arc<dyn Host>>,
    renames: OnceLock<Arc<Renames>>,
    resident_gauge: OnceLock<ResidentGauge>,
    /// The last measurement of the process. Only a wasteful one wakes its receiver.
    usage: watch::Sender<Usage>,
    /// The control core's latest status of the kept data.
    kept: ArcSwap<KeptStatus>,
    /// The clusters that claim these nodes, if the control core knows of more than one.
    rivals: ArcSwap<Vec<RivalCluster>>,
    journal: JournalLink,
    sync_waits: Arc<SyncWaits>,
    questions: Questions,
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
        Self::with_pool(options, clock, transport, control, events, Pool::new(POOL_BYTES))
    }

    /// Like [`Self::new`], with a `pool` that the engine shares with the node's gateway.
    pub(crate) fn with_pool(
        options: Options,
        clock: Clock,
        transport: Arc<dyn StreamTransport>,
        control: mpsc::Sender<ControlInput>,
        events: EventSink,
        pool: Arc<Pool>,
    ) -> Arc<Self> {
        let options = Arc::new(options);
        let view = Arc::new(View { me: options.me, ..View::default() });
        let locked = |shard| LockedShard::new(ShardId(shard), &options, &pool, clock.now());
        let shards = (0..options.shards).map(locked).collect();
        Arc::new_cyclic(|engine| Self {
            turns: Turns::new(engine.clone()),
            feed: FeedSender::default().within(Arc::clone(&pool)),
            deliveries: Deliveries::new(&pool),
            pool,
            shards,
            advertised: options.advertised.iter().map(|url| Arc::from(url.as_str())).collect(),
            view: ArcSwap::new(view),
            lease_until: AtomicU64::new(0),
            primaries_changed_at: AtomicU64::new(0),
            has_quorum: AtomicBool::new(false),
            pulse_at: AtomicU64::new(clock.now().0),
            workers_at: AtomicU64::new(0),
            transport,
            sync_waits: SyncWaits::new(control.clone()),
            control,
            feed_live: watch::channel(false).0,
            viewers: Arc::new(AtomicUsize::new(0)),
            dropped: AtomicU64::new(0),
            in_sync_changes: AtomicU64::new(0),
            censuses: Semaphore::new(CENSUSES_MAX),
            memory_peak_bytes: AtomicU64::new(0),
            rejections: Rejections::default(),
            events,
            host: OnceLock::new(),
            renames: OnceLock::new(),
            resident_gauge: OnceLock::new(),
            usage: watch::Sender::default(),
            kept: ArcSwap::default(),
            rivals: ArcSwap::default(),
            journal: JournalLink::default(),
            questions: Questions::default(),
            clock,
            current_options: ArcSwap::new(Arc::clone(&options)),
            suspended_within_bytes: AtomicU64::new(0),
            options,
        })
    }

    /// The node's time.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Tells the control core the layout in this node's file. It may block, so no task may call it.
    pub(crate) fn set_layout(&self, layout: Layout) {
        let _ = self.control.blocking_send(ControlInput::Layout(layout));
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

    /// The limit for data that is in force.
    #[must_use]
    pub fn memory_bytes_max(&self) -> u64 {
        self.view.load().memory_bytes_max(&self.current_options.load())
    }

    /// The limits and rules of memory in force.
    pub(crate) fn memory_settings(&self) -> MemorySettings {
        self.current_options.load().memory_settings()
    }

    /// Gives the shards other limits and rules of memory. The control core takes them with its next measurement. Calls
    /// must not overlap.
    pub(crate) fn set_memory_settings(&self, settings: &MemorySettings) {
        self.current_options.store(Arc::new(self.options.with_memory_settings(settings)));
        let settings = self.memory_settings_of_cores();
        for shard in (0..self.options.shards).map(ShardId) {
            self.with_shard(shard, |state, now| state.shard.handle_memory_settings(now, &settings));
        }
    }

    /// [Suspends](MemorySettings::suspended) the limits of a process with `process_bytes`, until this is called with 0.
    /// Calls must not overlap with those of [`Self::set_memory_settings`].
    pub(crate) fn suspend_memory_limits(&self, process_bytes: u64) {
        self.suspended_within_bytes.store(process_bytes, Ordering::SeqCst);
        self.set_memory_settings(&self.memory_settings());
    }

    /// The limits and rules that the cores act on.
    pub(super) fn memory_settings_of_cores(&self) -> MemorySettings {
        // This is read first, or the end of a suspension could be paired with the limits from before an override.
        match self.suspended_within_bytes.load(Ordering::SeqCst) {
            0 => self.memory_settings(),
            process_bytes => self.memory_settings().suspended(process_bytes),
        }
    }

    /// Whether this process is a member of its cluster.
    pub(crate) fn is_registered(&self) -> bool {
        // A process that has started over has another incarnation than its options.
        let view = self.view.load();
        view.registered(view.me.slot) == Some(view.me)
    }

    /// Raises the limit for data to at least `bytes`, until this is called with 0. The node must know its cluster.
    pub(crate) fn set_loading_bytes(&self, bytes: u64) {
        self.view.load().loading_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sets the names by which scripts call commands, once.
    pub(crate) fn set_renames(&self, renames: Arc<Renames>) {
        let renames = self.renames.get_or_init(|| renames);
        for locked in &self.shards {
            locked.lock().shard.set_renames(Arc::clone(renames));
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.options
    }

    /// The memory budget for clients' connections, requests and replies.
    pub(crate) const fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// The load of all shards. The pulse thread calls this and must not wait, so a busy shard counts with its
    /// previous load.
    #[must_use]
    pub fn load(&self) -> Load {
        self.shards.iter().map(LockedShard::load).reduce(Load::and).unwrap_or_default()
    }

    /// Publishes a new view. The shards' loop applies the view, because that takes milliseconds, and the pulse
    /// thread must not wait.
    pub(super) fn handle_view(&self, view: Arc<View>) {
        // Before the view is published, so that no client is redirected by a primary that is new.
        if !self.view.load().primaries().eq(view.primaries()) {
            self.primaries_changed_at.store(self.now().0, Ordering::Release);
        }
        let before = self.view.swap(Arc::clone(&view));
        for slot in (0..self.options.slots).map(|slot| Slot(slot as u8)) {
            let is_same_sender = before.me == view.me && before.cluster == view.cluster;
            if before.peer(slot) != view.peer(slot) || !is_same_sender {
                self.transport.peer_changed(slot, view.envelope(slot).as_ref());
            } else if before.up.contains(slot) && !view.up.contains(slot) && !view.let_go.contains(slot) {
                // Messages queued for a dead or silent node would occupy the pool until the node returns.
                self.transport.peer_changed(slot, None);
            } else if !before.up.contains(slot) && view.up.contains(slot) {
                self.transport.peer_reachable(slot);
            }
        }
        self.shards.iter().for_each(LockedShard::call_loop);
    }

    /// A silent peer was heard again on the pulse plane.
    pub(super) fn handle_reachable(&self, slot: Slot) {
        self.transport.peer_reachable(slot);
    }

    /// Publishes the new end of the read lease. If the old lease had expired, the shards are woken.
    pub(super) fn handle_lease(&self, until: Instant) {
        let before = self.lease_until.swap(until.0, Ordering::AcqRel);
        if before <= self.now().0 {
            self.shards.iter().for_each(LockedShard::call_loop);
        }
    }

    /// Records that the control core runs.
    pub(super) fn handle_pulse(&self, now: Instant, has_quorum: bool) {
        self.pulse_at.store(now.0, Ordering::Release);
        self.has_quorum.store(has_quorum, Ordering::Release);
    }

    pub(super) fn handle_event(&self, event: &ControlEvent) {
        (self.events)(event, &self.current_options.load());
    }

    /// Sets the process that takes the control core's orders. Only the first call counts.
    pub fn set_host(&self, host: Arc<dyn Host>) {
        let _ = self.host.set(host);
    }

    /// Sets the gauge with which the node watches its resident size. Only the first call counts.
    pub(crate) fn set_resident_gauge(&self, gauge: ResidentGauge) {
        let _ = self.resident_gauge.set(gauge);
    }

    pub(super) fn resident(&self) -> Option<Resident> {
        self.resident_gauge.get()?(self.pool())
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

    pub(super) fn handle_rivals(&self, rivals: &[RivalCluster]) {
        if **self.rivals.load() != rivals {
            self.rivals.store(Arc::new(rivals.to_vec()));
        }
    }

    /// Whether this node has no keys, in a cluster that was forced beside another one. Load balancers should avoid it,
    /// because it would deny every key of the other cluster.
    pub(super) fn is_empty_rival(&self) -> bool {
        self.rivals.load().first().is_some_and(|own| own.is_forced) && self.load().keys == 0
    }

    /// Queues `message`, or drops it and returns false.
    pub(super) fn send(&self, envelope: &Envelope, message: &PeerMessage) -> bool {
        self.count_dropped(self.transport.send(envelope, message))
    }

    fn count_dropped(&self, is_queued: bool) -> bool {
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

    fn shard_with(&self, partition: PartitionId) -> ShardId {
        ShardId::of(partition, self.options.shards)
    }

    fn is_ready(&self, now: Instant) -> bool {
        let view = self.view.load();
        let registered = view.registered(view.me.slot) == Some(view.me);
        let serves = view.up.difference(view.stopping).contains(view.me.slot);
        view.settings.is_some() && view.leader.is_some() && registered && serves && self.had_lease_lately(now)
    }

    /// Readiness depends on the lease, too: a node that gets heartbeats but no log entries never learns that it was
    /// declared down, but it does stop getting leases.
    fn had_lease_lately(&self, now: Instant) -> bool {
        now.since(Instant(self.lease_until.load(Ordering::Acquire))) < UNLEASED_FOR_MAX
    }
}

#[cfg(test)]
mod tests;
