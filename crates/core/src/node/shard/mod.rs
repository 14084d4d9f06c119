//! A shard: the partitions of this node whose number, modulo the number of shards, is the shard's id.
//!
//! A shard's inputs are requests of clients, messages of other nodes, views of the cluster, and time. A request takes
//! one of these ways:
//!
//! ```text
//! request ──▶ route ──▶ this node is the primary  ──▶ read: answered in the call          (with a lease)
//!                  │                             └──▶ write: to the replica, answered when committed
//!                  ├──▶ this node is the leader, its copy is in sync ─▶ read: answered in the call, or forwarded
//!                  ├──▶ another node is the primary ─▶ forwarded to the leader or primary, with a limit of hops
//!                  ├──▶ no node can serve it now  ──▶ waits for a newer view, a lease or a new primary, until its deadline
//!                  └──▶ no leader for long        ──▶ read: from a surviving copy, as `degraded`; write: refused
//! ```
//!
//! Invariants:
//! - With a quorum, reads need a lease. The primary answers them after its epoch has started, or the cluster's leader
//!   answers them from an in-sync copy (`docs/internals/protocol.md`, "Reads at the leader").
//! - Every request is answered once, at its deadline at the latest.
//! - At most `requests_max` requests wait.
//!
//! [`ShardCore`] consists of *parts*. A part owns its fields, and gets what else it needs as arguments, usually the
//! first three parts below. `ShardCore` has the methods that need several parts, above all those that route a request or
//! change a replica.
//!
//! | file | part | job |
//! |---|---|---|
//! | `context` | [`Context`] | what all parts read: options, view, lease, time of day |
//! | `replicas` | [`Replicas`] | the replicas, with their timers and the sums of their sizes |
//! | `outbox` | [`Outbox`] | outputs that the runtime hasn't polled; answers that didn't fit into a queue |
//! | `requests` | | executes, forwards, delays or refuses a request |
//! | `validation` | | checks a request against the limits |
//! | `in_flight` | [`InFlightRequests`], [`WaitingRequests`] | requests that have begun, and requests that can't begin yet |
//! | `write_queues` | [`WriteQueues`] | writes that wait for a turn, or for earlier writes to be committed |
//! | `detours` | [`Detours`] | chooses the next hop, and avoids links that may be broken |
//! | `local_reads` | | reads that the primary answers without building a request |
//! | `degraded` | | reads without a quorum |
//! | `runs`, `turn_time` | [`Turns`] | executes Redis commands at their primary; how long a turn may take |
//! | `hold_work` | [`HoldWork`] | counts the work under one hold of the lock |
//! | `short_scripts` | [`ShortScripts`] | runs short scripts under the lock, and remembers the long ones |
//! | `long_runs` | [`Declarations`] | extends the deadlines of large commands |
//! | `cursors` | [`Cursors`] | where each `SCAN` continues |
//! | `field_expiry` | [`FieldExpiry`] | removes the expired fields of hashes |
//! | `waiters` | [`Waiters`] | clients that wait with a blocking command |
//! | `holds` | [`Holds`] | puts back popped jobs that no gateway has settled |
//! | `partitions` | | calls replicas, gives them new records, and handles their outputs |
//! | `unresponsive` | [`Unresponsive`] | nodes whose acks a primary needn't wait for again |
//! | `handback` | | moves primaries to their target nodes, or away from a stopping node |
//! | `scans` | [`Scans`] | how fast learners are filled |
//! | `verify` | [`Verifier`] | compares copies and hashes records, to find damage |
//! | `kept_copies` | [`KeptCopies`] | copies that outlive their process |
//! | `journal` | [`ChangeQueue`] | changes that the journal hasn't taken yet |
//! | `backup_snapshots` | [`SnapshotReaders`] | the parts of snapshots, for backups |
//! | `listings` | [`Listings`] | pages of keys, from all shards of all nodes |
//! | `census` | [`Censuses`] | the numbers of keys, from all shards of all nodes |
//! | `feed_events` | [`Feed`] | sends and receives the change feed |
//! | `publications` | [`Publications`] | sends and receives what Redis clients publish |
//! | `rings` | [`Rings`] | limits the recent effects that all replicas keep together |
//! | `memory` | | admits, delays or refuses a write by the memory limit |
//! | `memory_refusals` | | names the limit that has refused a write |
//! | `learner_room` | | which learners have the memory for their copies |
//! | `database_memory` | [`DatabaseEvictions`] | keeps a database within a limit of its own |
//! | `sizes` | [`Sizes`] | the sizes of partitions that other nodes hold, for the node's memory limit |
//! | `pace` | [`Pace`] | slows down writes and fills for processes with little room |
//! | `defragment` | [`Defragmentation`] | moves the data out of sparse pages |
//! | `eviction`, `candidates` | [`Evictor`] | which shard evicts for a write, and which value |

mod backup_snapshots;
mod candidates;
mod census;
mod context;
mod cursors;
mod database_memory;
mod defragment;
mod degraded;
mod detours;
mod eviction;
mod feed_events;
mod field_expiry;
mod handback;
mod hold_work;
mod holds;
mod in_flight;
mod journal;
mod kept_copies;
mod learner_room;
mod listings;
mod local_reads;
mod long_runs;
mod memory;
mod memory_refusals;
mod outbox;
mod pace;
mod partitions;
mod publications;
mod replicas;
mod requests;
mod rings;
mod runs;
mod scans;
mod short_scripts;
mod sizes;
mod turn_time;
mod unresponsive;
mod validation;
mod verify;
mod waiters;
mod write_queues;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use backup_snapshots::SnapshotReaders;
use census::Censuses;
use context::Context;
use cursors::Cursors;
use database_memory::DatabaseEvictions;
use defragment::Defragmentation;
use detours::Detours;
use eviction::Evictor;
use feed_events::Feed;
use field_expiry::FieldExpiry;
pub use hold_work::HOLD_WORK_MAX;
use hold_work::HoldWork;
use holds::Holds;
pub use in_flight::Path;
use in_flight::{InFlightRequests, Origin, WaitingRequests, Work};
use journal::ChangeQueue;
use jumpgate_types::api::{ClusterCensus, Consistency, Error, FeedEvent, FeedPart, Operation, Request, Response};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{
    ClusterId, InSyncChange, Instant, MemorySettings, NodeId, Options, PartitionId, RequestId, ShardId, Slot,
};
use jumpgate_types::redis::{Delivery, Publication};
use kept_copies::KeptCopies;
use listings::Listings;
use long_runs::Declarations;
use outbox::Outbox;
use pace::Pace;
use publications::Publications;
use replicas::Replicas;
use rings::Rings;
use runs::Turns;
pub use runs::{Turn, TurnId};
use scans::Scans;
use short_scripts::ShortScripts;
pub use short_scripts::{ScriptEnd, ShortInterpreter};
use sizes::Sizes;
pub use turn_time::COMMAND_TIME_MAX;
use unresponsive::Unresponsive;
use verify::Verifier;
use waiters::Waiters;
use write_queues::WriteQueues;

use super::message::{AnswerMessage, EvictionOrder, NodeMessage, PeerMessage, ShardMessage};
use super::{ControlEvent, FillingLoad, Load, View};
use crate::replica::{self, Replica};
use crate::store::Garbage;

/// About how many expired records one call of [`ShardCore::handle_timeout`] deletes. That takes less than a
/// millisecond, so the shard's other work isn't delayed.
const EXPIRED_AT_ONCE: u64 = 256;
/// How often deadlines are checked. A request is answered at most this long after its deadline.
const SWEEP_EVERY: Duration = Duration::from_millis(20);

/// The outputs of a shard.
#[derive(Clone, Debug)]
pub enum ShardOutput {
    /// Send this over the stream plane.
    Peer {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: PeerMessage,
        /// From this time on the receiver doesn't need the message; [`Instant::FAR`] if unknown.
        until: Instant,
    },
    /// Pass this to every shard of this node, including this one.
    EveryShard(NodeMessage),
    /// Hand this message to the shard of this node that it addresses.
    OtherShard(PeerMessage),
    /// The answer to a client's request.
    Reply {
        /// The request.
        request: RequestId,
        /// The answer.
        result: Result<Response, Error>,
    },
    /// A client's run is long, so its answer may come [later](jumpgate_requests::lane::EXTENSION) than its deadline.
    Extended(RequestId),
    /// A committed change, for this node's viewers.
    Event {
        /// The change.
        event: FeedEvent,
        /// The cursor of a viewer that has seen this change and everything before.
        cursor: Arc<str>,
    },
    /// The feed is live: from now on, all nodes send their changes to this node.
    FeedLive,
    /// Changes are missing. Disconnect the viewers of this node. They may return at once.
    FeedCut,
    /// A part of the changes that a returning viewer has missed.
    FeedPart {
        /// The request's number.
        request: RequestId,
        /// The part.
        result: Result<FeedPart, Error>,
    },
    /// The result of [`ShardCore::handle_census`].
    Census {
        /// The request's number.
        request: RequestId,
        /// What was counted.
        census: ClusterCensus,
    },
    /// A proposal of a primary, for the control core.
    Propose(InSyncChange),
    /// An event for operators.
    Notice(ControlEvent),
    /// Execute this run without the shard's lock.
    Turn(Box<Turn>),
    /// Drop this data on a background thread, because freeing it may take long.
    Garbage(Garbage),
    /// News for this node's subscribers.
    Delivery(Delivery),
    /// A publication for this node's subscribers, from the primary in this slot. The publications of one partition come
    /// once each, and in order.
    Published(Slot, Publication),
}

/// The result of [`ShardCore::handle_request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Submitted {
    /// The answer.
    Now(Result<Response, Error>),
    /// The answer will be a [`ShardOutput::Reply`] with this number.
    Later(RequestId),
}

/// One shard of one node.
#[derive(Debug)]
pub struct ShardCore {
    context: Context,
    replicas: Replicas,
    outbox: Outbox,

    // Requests.
    in_flight: InFlightRequests,
    waiting: WaitingRequests,
    queues: WriteQueues,
    detours: Detours,
    declarations: Declarations,
    listings: Listings,
    censuses: Censuses,
    /// When deadlines are checked next.
    sweep_at: Instant,

    // Redis commands.
    turns: Turns,
    hold_work: HoldWork,
    short_scripts: ShortScripts,
    cursors: Cursors,
    waiters: Waiters,
    holds: Holds,
    field_expiry: FieldExpiry,

    // Readers of committed changes.
    feed: Feed,
    publications: Publications,
    rings: Rings,
    snapshot_readers: SnapshotReaders,
    journal: ChangeQueue,
    /// See [`Copies::hasten_commit_notices`](crate::journal::Copies::hasten_commit_notices).
    hastens_commit_notices: bool,

    // Copies and memory.
    scans: Scans,
    unresponsive: Unresponsive,
    verifier: Verifier,
    kept_copies: KeptCopies,
    sizes: Sizes,
    pace: Pace,
    defragmentation: Defragmentation,
    evictor: Evictor,
    database_evictions: DatabaseEvictions,
    /// Whether a replica may be keeping a collection from eviction for a merge.
    has_merges: bool,
    /// When to look next for partitions that other nodes should lead.
    give_back_at: Instant,

    rejected: BTreeMap<&'static str, u64>,
    /// See [`Load::forwarded_requests`].
    forwarded_requests: u64,
    #[cfg(any(test, feature = "sim"))]
    pub(super) has_tiny_steps: bool,
}

impl ShardCore {
    /// A shard without a cluster.
    #[must_use]
    pub fn new(id: ShardId, options: Arc<Options>) -> Self {
        let seed = options.seed ^ u64::from(id.0);
        let context = Context::new(id, Arc::clone(&options));
        let memory_bytes = context.own_memory_bytes();
        Self {
            replicas: Replicas::new(id, options.shards),
            outbox: Outbox::new(id, &options),
            in_flight: InFlightRequests::default(),
            waiting: WaitingRequests::default(),
            queues: WriteQueues::default(),
            detours: Detours::default(),
            declarations: Declarations::default(),
            listings: Listings::default(),
            censuses: Censuses::default(),
            sweep_at: Instant::ZERO,
            turns: Turns::default(),
            hold_work: HoldWork::default(),
            short_scripts: ShortScripts::default(),
            cursors: Cursors::new(seed ^ 0x5ca9).within(memory_bytes),
            waiters: Waiters::default(),
            holds: Holds::default(),
            field_expiry: FieldExpiry::default(),
            feed: Feed::default(),
            publications: Publications::new(id),
            rings: Rings::default(),
            snapshot_readers: SnapshotReaders::default(),
            journal: ChangeQueue::default(),
            hastens_commit_notices: false,
            scans: Scans::new(options.filling_bytes_max, options.moving_bytes_per_second),
            unresponsive: Unresponsive::default(),
            verifier: Verifier::new(seed),
            kept_copies: KeptCopies::default(),
            sizes: Sizes::new(memory_bytes),
            pace: Pace::new(),
            defragmentation: Defragmentation::default(),
            evictor: Evictor::new(seed ^ 0x0e71_c7ed),
            database_evictions: DatabaseEvictions::new(),
            has_merges: false,
            give_back_at: Instant::FAR,
            rejected: BTreeMap::new(),
            forwarded_requests: 0,
            context,
            #[cfg(any(test, feature = "sim"))]
            has_tiny_steps: false,
        }
    }

    /// The shard that has issued the id `request`, in a node of `shards` shards.
    #[must_use]
    pub const fn of_request(request: RequestId, shards: u16) -> ShardId {
        ShardId((request.0 % shards as u64) as u16)
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    /// Handles a client's request: a listing, or an operation on a key of this shard.
    pub fn handle_request(&mut self, now: Instant, request: Request) -> Submitted {
        self.handle_request_by(now, Path::Configured, request)
    }

    /// Like [`Self::handle_request`]. If another node leads the partition, the request travels by `path`.
    pub fn handle_request_by(&mut self, now: Instant, path: Path, request: Request) -> Submitted {
        if let Operation::Get { key, consistency: Consistency::Linearizable } = &request.operation
            && let Some(value) = self.read_at_once(now, key)
        {
            return Submitted::Now(Ok(requests::found(value)));
        }
        if let Err(error) = validation::check(&request, self.pending_requests(), &self.context) {
            return Submitted::Now(Err(error));
        }
        if request.operation.is_write() && self.context.may_have_waited(now) {
            let detail = "it was paused until a moment ago, and the request may have waited".to_owned();
            return Submitted::Now(Err(Error::Busy(detail)));
        }
        let id = self.outbox.new_id();
        let deadline = now + Duration::from_millis(u64::from(request.timeout_ms));
        if let Operation::List { .. } = request.operation {
            self.sweep_soon(now);
            self.listings.begin(now, id, request, deadline, &self.context, &mut self.outbox);
            return Submitted::Later(id);
        }
        self.route(now, Work::new(Origin::Client(id), request, deadline, path));
        // If the reply is there already, the caller needn't prepare to wait for it.
        self.outbox.take_last_reply(id).map_or(Submitted::Later(id), Submitted::Now)
    }

    /// Handles a message about a partition of this shard.
    pub fn handle_message(&mut self, now: Instant, from: NodeId, partition: PartitionId, message: ShardMessage) {
        match message {
            ShardMessage::Replica(message) => {
                if self.context.view.registered(from.slot) != Some(from) {
                    self.reject("unregistered_sender");
                } else if self.replicas.owns(partition) {
                    if message.is_answer() {
                        self.unresponsive.answered(from.slot);
                    }
                    self.with_replica(now, partition, |replica, out| replica.handle_message(now, from, message, out));
                } else {
                    self.reject("other_shard");
                }
            }
            ShardMessage::Forward(forward) => self.on_forward(now, from, partition, *forward, None),
            ShardMessage::Asked { at, forward } => self.on_forward(now, from, partition, *forward, Some(Instant(at))),
            ShardMessage::Cursor { cursor, after } => self.cursors.learn(cursor, after),
            ShardMessage::Evict(order) => self.on_eviction_order(now, from, order),
        }
        self.go_on_scanning(now);
        self.maybe_retry(now);
    }

    /// Handles a message for every shard.
    pub fn handle_node_message(&mut self, now: Instant, from: NodeId, message: NodeMessage) {
        let Self { context, replicas, outbox, feed, publications, .. } = self;
        match message {
            NodeMessage::Scan(scan) => {
                let part = listings::shard_part(now, &scan, context, replicas);
                outbox.answer(from, scan.id, AnswerMessage::Scanned(part));
            }
            NodeMessage::FeedWanted { id, floor, restart } => {
                let body = feed.on_wanted(now, (from, id), floor, &restart, context, replicas);
                feed.send(Some(from), &body, context, outbox);
            }
            NodeMessage::FeedFetch { partition, after } => {
                feed.on_fetch(from, partition, after, context, replicas, outbox);
            }
            NodeMessage::FeedSince(since) => {
                let part = feed_events::missed_changes(now, &since, context, replicas);
                outbox.answer(from, since.id, AnswerMessage::Since(part));
            }
            NodeMessage::Interest(interest) => {
                publications.on_interest(now, from, &interest, context, replicas, outbox)
            }
            NodeMessage::FetchPublications { partition, after } => {
                publications.on_fetch(from, partition, after, replicas, outbox);
            }
            NodeMessage::Topics(report) => publications.on_report(now, from, report),
            NodeMessage::Sizes(sizes) => self.sizes.on_report(&sizes, context, replicas),
            NodeMessage::Digests(digests) => self.on_digests(now, from, digests),
            NodeMessage::AskCensus { id, wanted } => {
                let part = census::shard_part(now, &wanted, context, replicas);
                outbox.answer(from, id, AnswerMessage::Census(part));
            }
            NodeMessage::AskOldest { id, short } => {
                self.on_eviction_order(now, from, EvictionOrder { id, short, bytes: 0, idle_min_micros: 0 });
            }
        }
    }

    /// Handles the answer to a request of this shard.
    pub fn handle_answer(&mut self, now: Instant, from: NodeId, id: RequestId, answer: AnswerMessage) {
        let Self { context, outbox, .. } = self;
        match answer {
            AnswerMessage::Forwarded(result) => self.on_forward_answered(now, from, id, result),
            AnswerMessage::Extended => {
                if let Some(work) = self.in_flight.forwarded_to(id, from) {
                    outbox.force_extension(now, work);
                }
            }
            AnswerMessage::Scanned(part) => self.listings.on_part(now, id, part, context, outbox),
            AnswerMessage::Feed(message) if self.feed.is_subscription(id) => {
                self.feed.on_message(now, from, message, context, outbox);
            }
            AnswerMessage::Feed(message) => self.publications.on_message(now, from, id, message, context, outbox),
            AnswerMessage::Since(part) => self.feed.on_missed_part(id, part, outbox),
            AnswerMessage::Census(part) => self.censuses.on_part(id, part, context, outbox),
            AnswerMessage::EvictionOffer(offer) => self.evictor.on_offer(now, from, id, offer, context),
        }
        self.maybe_retry(now);
    }

    /// Handles a new view of the cluster. A failover reaches the shard here: the replicas get their new records,
    /// requests that were forwarded to a dead node are ended or routed again, and waiting requests are retried.
    pub fn handle_view(&mut self, now: Instant, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.context.view, Arc::clone(view));
        self.outbox.set_me(view.me);
        let is_same_member = before.me == view.me && before.cluster == view.cluster;
        let has_read_alone = before.cluster == ClusterId::NONE && before.readers.is_some();
        if has_read_alone && !(is_same_member && view.readers.is_some()) {
            self.take_back_lent();
            self.forget_cluster();
        }
        if view.has_ended {
            self.kept_copies.keep(self.replicas.take_all());
        }
        if !is_same_member {
            self.forget_cluster();
        }
        if !is_same_member || before.generation != view.generation {
            self.feed.cut_viewers(now, &self.context, &mut self.outbox);
            self.publications.cut_subscribers(now, &self.context, &mut self.outbox);
            self.end_waiting_repeats(|_| true);
        }
        self.open_partitions();
        if before.revived != view.revived {
            self.end_waiting_repeats(|partition| before.revived_in(partition) != view.revived_in(partition));
            self.begin_revived(now, &before);
        }
        self.drop_needless_spares();
        self.verifier.maybe_begin(now, &self.context, &self.replicas);
        let known = if is_same_member { Arc::clone(&before) } else { Arc::default() };
        self.update_records(now, &known);
        if before.shortage != view.shortage {
            self.reconsider_learners(now);
        }
        self.go_on_scanning(now);
        self.schedule_handback(now);
        self.reroute_from_dead(now);
        self.declarations.note_view(now, view);
        self.waiters.on_view(&self.context, &self.replicas, &mut self.outbox);
        self.wake_waiters(now);
        let is_up_changed = before.up != view.up;
        self.feed.on_view(now, is_up_changed, &self.context, &mut self.outbox);
        self.publications.on_view(now, is_up_changed, &self.context, &mut self.outbox);
        self.waiting.retry_all();
        self.maybe_retry(now);
    }

    /// Takes the newest view and lease. Call this first after locking the shard. The shard must never use an older view
    /// than its node has published, nor a lease together with a view older than the one published before that lease.
    pub fn catch_up_with(&mut self, now: Instant, view: &Arc<View>, lease_until: Instant) {
        self.hold_work.reset();
        if !Arc::ptr_eq(&self.context.view, view) {
            self.handle_view(now, view);
        }
        self.handle_lease(now, lease_until);
    }

    /// Takes other limits and rules of memory. Nothing is deleted but what the new rules evict.
    pub fn handle_memory_settings(&mut self, now: Instant, settings: &MemorySettings) {
        let bytes_max = self.context.memory_bytes_max();
        // Settings that this node has already are meant for the others, which may have restarted with lower ones.
        let is_repeat = *settings == self.context.options.memory_settings();
        self.context.set_memory_settings(settings);
        if is_repeat || self.context.memory_bytes_max() > bytes_max {
            self.pace.note_raised_limit(now);
        }
        self.cursors.set_memory_bytes(self.context.own_memory_bytes());
        self.sizes.set_memory_bytes(self.context.own_memory_bytes());
        if let Some(options) = self.replica_options().filter(|_| is_enforced(Rule::ReplicasTakeNewRules)) {
            self.replicas.iter_mut().for_each(|replica| replica.set_options(&options));
        }
        self.evictor.forget();
        self.evictor.owe(now, self.excess_bytes());
        self.shrink_databases_to_limits(now);
        self.waiting.retry_all();
        self.maybe_retry(now);
    }

    /// Takes a lease: the shard may answer reads until `until`.
    pub fn handle_lease(&mut self, now: Instant, until: Instant) {
        if now >= self.context.lease_until && now < until {
            self.waiting.retry_all();
        }
        self.context.lease_until = if is_enforced(Rule::ReadsNeedLease) { until } else { Instant::FAR };
        self.maybe_retry(now);
    }

    /// Handles the passing of time. Calling this earlier than [`Self::poll_timeout`] says does no harm.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.fire_replica_timers(now);
        if now >= self.evictor.due_at() {
            self.catch_up_evicting(now);
        }
        if now >= self.database_evictions.due_at() {
            self.go_on_shrinking_databases(now);
        }
        self.pace.handle_timeout(now);
        if self.pace.take_writes_due(now) {
            self.waiting.retry_all();
        }
        if self.pace.take_fills_due(now) {
            self.reconsider_learners(now);
        }
        if now >= self.replicas.stale_due_at() {
            self.update_some_stale_records(now);
        }
        self.go_on_scanning(now);
        if now >= self.sweep_at {
            self.sweep(now);
            self.sweep_merges(now);
        }
        if now >= self.waiters.due_at() {
            self.waiters.expire(now, &mut self.detours, &mut self.outbox);
            self.wake_waiters(now);
        }
        if now >= self.holds.due_at() {
            self.put_back_overdue_jobs(now);
        }
        if now >= self.field_expiry.due_at() {
            self.remove_all_expired_fields(now);
        }
        if now >= self.verifier.due_at() {
            self.verify(now);
        }
        if now >= self.feed.due_at() {
            self.feed.renew(now, &self.context, &mut self.outbox);
        }
        if now >= self.publications.due_at() {
            self.publications.renew(now, &self.context, &mut self.outbox);
        }
        if now >= self.sizes.due_at(&self.context, &self.replicas) {
            self.sizes.tell(now, &self.context, &self.replicas, &mut self.outbox);
        }
        if now >= self.give_back_at {
            self.give_back(now);
        }
        self.maybe_retry(now);
    }

    /// When [`ShardCore::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let needs_sweep = !self.in_flight.is_empty()
            || !self.waiting.is_empty()
            || !self.listings.is_empty()
            || !self.censuses.is_empty()
            || !self.turns.is_empty()
            || !self.queues.is_empty()
            || self.has_merges
            || self.outbox.has_unsent()
            || self.publications.has_listeners()
            || self.feed.needs_sweep();
        (if needs_sweep { self.sweep_at } else { Instant::FAR })
            .min(self.replicas.next_timer_at())
            .min(self.replicas.stale_due_at())
            .min(self.give_back_at)
            .min(self.verifier.due_at())
            .min(self.evictor.due_at())
            .min(self.database_evictions.due_at())
            .min(self.feed.due_at())
            .min(self.publications.due_at())
            .min(self.waiters.due_at())
            .min(self.holds.due_at())
            .min(self.field_expiry.due_at())
            .min(self.scans.due_at())
            .min(self.sizes.due_at(&self.context, &self.replicas))
            .min(self.pace.due_at())
    }

    /// The next output, until there is none. Handle a whole batch of inputs first, so that the batch's messages to each
    /// copy are combined.
    #[inline]
    pub fn poll_output(&mut self) -> Option<ShardOutput> {
        if self.outbox.is_empty() && self.has_gathered() {
            self.flush_replicas();
        }
        self.outbox.pop()
    }

    /// Like [`Self::poll_output`], but replicas keep their new effects and acks, so that later inputs can share the
    /// messages. While [`Self::has_gathered`] is true, call `poll_output` before waiting for anything.
    #[inline]
    pub fn poll_output_and_gather(&mut self) -> Option<ShardOutput> {
        self.outbox.pop()
    }

    /// Whether some replica has effects or acks that only [`Self::poll_output`] will send.
    #[must_use]
    pub const fn has_gathered(&self) -> bool {
        self.replicas.has_unflushed()
    }

    // ---- read access -------------------------------------------------------------------------------------------

    /// What the shard reports to the control core: keys, memory, fills, evictions and damage.
    #[must_use]
    pub fn load(&self) -> Load {
        let mut filling =
            FillingLoad { sent_bytes: self.scans.sent_bytes(), unfit: self.pace.cramped(), ..FillingLoad::default() };
        for replica in self.replicas.with_learners().iter().map(|index| &self.replicas[*index]) {
            for (done_bytes, left_bytes) in replica.fillings() {
                filling.learners += 1;
                filling.done_bytes += done_bytes;
                filling.left_bytes += left_bytes;
            }
            filling.shut_out += replica.shut_out() as u32;
            filling.unfit = filling.unfit.union(self.learner_room(replica).unfit);
            let status = replica.status();
            if status.role == replica::ReplicaRole::Learner {
                filling.replaceable_bytes = filling.replaceable_bytes.max(status.bytes as u64);
            }
        }
        Load {
            keys: self.replicas.table_keys(),
            memory_bytes: self.memory_bytes(),
            elsewhere_bytes: self.sizes.elsewhere_bytes(&self.context, &self.replicas),
            database_bytes: self.bytes_by_database(),
            filling,
            evicted_keys: self.evictor.evicted_keys(),
            evicted_bytes: self.evictor.evicted_bytes(),
            evicted_in_databases: self.database_evictions.by_database(),
            expired_keys: self.replicas.expired_keys(),
            forwarded_requests: self.forwarded_requests,
            ..self.verifier.load()
        }
    }

    /// The size of the shard's data: its tables with their dedup entries, and its uncommitted effects. Rings and stored replies
    /// have bounds of their own, and count only in the resident size: otherwise one database's traffic would fill another.
    #[must_use]
    pub const fn memory_bytes(&self) -> u64 {
        self.replicas.table_bytes()
    }

    /// The size of the committed effects that the shard keeps for viewers, subscribers and backups.
    #[must_use]
    pub const fn ring_bytes(&self) -> u64 {
        self.rings.bytes()
    }

    /// The size of the replies to reads that wait for a commit. They are no data, so the caller charges them to its clients.
    #[must_use]
    pub const fn waiting_reply_bytes(&self) -> usize {
        self.replicas.waiting_reply_bytes()
    }

    /// The replica of `partition`; `None` if the partition isn't this shard's, or no cluster is known.
    #[must_use]
    pub fn replica(&self, partition: PartitionId) -> Option<&Replica> {
        self.replicas.of(partition)
    }

    /// How many times the shard has used any of its replicas.
    #[must_use]
    pub const fn use_count(&self) -> u64 {
        self.replicas.use_count()
    }

    /// The replicas that were used since [`Self::use_count`] returned `use_count`. The other replicas haven't changed,
    /// except for effects dropped from their rings.
    pub fn used_since(&self, use_count: u64) -> impl Iterator<Item = &Replica> {
        self.replicas.used_since(use_count)
    }

    /// The released name of [`Self::use_count`].
    #[doc(hidden)]
    #[must_use]
    pub const fn acts(&self) -> u64 {
        self.use_count()
    }

    /// The released name of [`Self::used_since`].
    #[doc(hidden)]
    pub fn acted_on_since(&self, use_count: u64) -> impl Iterator<Item = &Replica> {
        self.used_since(use_count)
    }

    /// The shard's number in its node.
    #[must_use]
    pub const fn id(&self) -> ShardId {
        self.context.id
    }

    /// The latest view that the shard knows.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        &self.context.view
    }

    /// Until when the shard may answer reads.
    #[must_use]
    pub const fn lease_until(&self) -> Instant {
        self.context.lease_until
    }

    /// Until when this shard answers reads of `partition`, unless a new view or lease comes first; [`Instant::ZERO`] if
    /// it doesn't serve the partition.
    #[must_use]
    pub fn serves_until(&self, partition: PartitionId) -> Instant {
        self.replica(partition).map_or(Instant::ZERO, |replica| self.context.serves_until(replica))
    }

    /// Whether the shard has a lease, and serves each of its partitions that this node leads.
    #[must_use]
    pub fn is_serving_all(&self, now: Instant) -> bool {
        let is_led = |replica: &&Replica| self.context.leads(replica.partition());
        self.context.has_lease(now) && self.replicas.iter().filter(is_led).all(Replica::is_serving)
    }

    /// Whether none of the shard's replicas proposes a change of its in-sync set.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.replicas.iter().all(Replica::is_at_rest)
    }

    /// The number of refused inputs, by reason.
    #[must_use]
    pub const fn rejected(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected
    }

    /// Panics if the shard's parts contradict its replicas. Each replica checks its own state
    /// ([`Replica::check_invariants`]).
    pub fn check_invariants(&self) {
        self.scans.check_invariants(&self.replicas);
        self.rings.check_invariants(&self.replicas);
        self.replicas.check_invariants();
        assert!(self.waiting.len() <= self.context.options.requests_max, "{} requests wait", self.waiting.len());
    }

    // ---- helpers -----------------------------------------------------------------------------------------------

    /// The time from which a primary derives the version of a write. It is above all versions that the feed has closed.
    fn unix_micros(&self, now: Instant) -> u64 {
        self.context.clock_micros(now).max(self.feed.version_floor() + 1)
    }

    /// Makes the next sweep due within [`SWEEP_EVERY`].
    fn sweep_soon(&mut self, now: Instant) {
        self.sweep_at = self.sweep_at.min(now + SWEEP_EVERY).max(now);
    }

    fn reject(&mut self, reason: &'static str) {
        *self.rejected.entry(reason).or_default() += 1;
    }
}
