//! A shard: the partitions of this node whose number modulo the number of shards is the shard's own.
//!
//! Its inputs are requests of clients, messages of other nodes, views of the cluster, and time. A request takes one of
//! these ways:
//!
//! ```text
//! request ──▶ route ──▶ this node is the primary  ──▶ read: answered in the call          (with a lease)
//!                  │                             └──▶ write: to the replica, answered when committed
//!                  ├──▶ this node is the leader, its copy is in sync ─▶ read: answered in the call, or forwarded
//!                  ├──▶ another node is the primary ─▶ forwarded to the leader or primary, with a limit of hops
//!                  ├──▶ no node can serve it now  ──▶ waits for a newer view, a lease or a new primary, until its deadline
//!                  └──▶ no leader for long        ──▶ read: from a surviving copy, marked; write: refused (`degraded`)
//! ```
//!
//! Invariants:
//! - With a quorum, reads need a lease. They are answered by the primary after its epoch has started, or by the
//!   cluster's leader from an in-sync copy (`docs/internals/protocol.md`, "Reads at the leader").
//! - Every request is answered once, at its deadline at the latest.
//! - At most `requests_max` requests wait.
//!
//! | file | has |
//! |---|---|
//! | `validation` | whether a request is within the limits |
//! | `requests`, `in_flight` | a client's request: executed, forwarded, delayed or refused; those that wait |
//! | `detours` | when requests go through the leader, because a link may be broken |
//! | `local_reads` | reads that the primary answers without a request |
//! | `degraded` | reads without a quorum |
//! | `unsent` | answers that didn't fit into the queue to another node |
//! | `runs`, `cursors` | Redis' commands at their primary, and the turns of scripts; where a `SCAN` continues |
//! | `turn_time` | how long a turn may take |
//! | `long_runs` | more time for the answers of large commands |
//! | `field_expiry` | removes the expired fields of hashes |
//! | `waiters`, `holds` | clients with a blocking command; popped jobs that no gateway has settled |
//! | `partitions` | the replicas: records, outputs, giving partitions back, kept copies, unresponsive nodes |
//! | `journal` | the changes that the journal hasn't taken yet |
//! | `images` | the parts of images, for backups |
//! | `listings` | pages of keys from all shards of all nodes |
//! | `census` | the numbers of keys, from all shards of all nodes |
//! | `feed_events` | this shard's part of the feed |
//! | `publications` | its part of publish and subscribe |
//! | `memory` | the memory limit, and the price of writes when memory is short |
//! | `pace` | how fast writes and fills may take the room of a process |
//! | `eviction` | which shard evicts for a write |
//! | `candidates` | which value a shard evicts |
//! | `scans` | how fast learners are filled |
//! | `verify` | when copies are compared |

mod candidates;
mod census;
mod cursors;
mod degraded;
mod detours;
mod eviction;
mod feed_events;
mod field_expiry;
mod holds;
mod images;
mod in_flight;
mod journal;
mod listings;
mod local_reads;
mod long_runs;
mod memory;
mod pace;
mod partitions;
mod publications;
mod requests;
mod runs;
mod scans;
mod turn_time;
mod unsent;
mod validation;
mod verify;
mod waiters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use candidates::Candidates;
use eviction::Evictor;
use feed_events::RingOrder;
pub use in_flight::Path;
use in_flight::{InFlight, Origin, Work};
use jumpgate_types::api::{ClusterCensus, Consistency, Error, FeedEvent, FeedPart, Operation, Request, Response};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Epoch, InSyncChange, Instant, NodeId, Options, PartitionId, RequestId, ShardId, Slot};
use jumpgate_types::redis::{Delivery, Publication};
use listings::Gather;
use partitions::{KeptCopies, Unresponsive};
use runs::Runs;
pub use runs::{HOLD_WORK_MAX, Turn, TurnId};
use rustc_hash::FxHashMap;
use scans::Scans;
pub use turn_time::COMMAND_TIME_MAX;
use verify::Verifier;

use super::feed::{Audience, Follower, Listener, Publisher, Resume, Source};
use super::message::{AnswerMessage, EvictionOrder, NodeMessage, PeerMessage, ShardMessage};
use super::{ControlEvent, Load, View};
use crate::replica::{self, Replica};
use crate::store::Garbage;

/// About how many expired records are deleted at a time, in less than a millisecond. Then other work of the shard gets
/// its turn.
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
        /// From this time on the receiver doesn't need it; [`Instant::FAR`] if unknown.
        until: Instant,
    },
    /// Pass this to every shard of this node, including this one.
    EveryShard(NodeMessage),
    /// Hand this to the shard of this node that it is for.
    OtherShard(PeerMessage),
    /// The answer to a client's request.
    Reply {
        /// The request.
        request: RequestId,
        /// The answer.
        result: Result<Response, Error>,
    },
    /// A client's run is long. Its answer may come [later](jumpgate_requests::lane::EXTENSION) than its deadline.
    Extended(RequestId),
    /// A committed change, for this node's viewers.
    Event {
        /// The change.
        event: FeedEvent,
        /// The cursor of a viewer that has seen this change and everything before.
        cursor: Arc<str>,
    },
    /// All nodes send their changes here from now on.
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
    /// Execute this without the shard's lock.
    Turn(Box<Turn>),
    /// Drop this on a thread for which nothing waits.
    Garbage(Garbage),
    /// For this node's subscribers.
    Delivery(Delivery),
    /// For them too: what the primary in this slot has published. Those of a partition come once, and in their order.
    Published(Slot, Publication),
}

impl ShardOutput {
    /// A message without a time limit. Its sender repeats it if necessary, or learns that it wasn't sent.
    const fn to_peer(to: NodeId, message: PeerMessage) -> Self {
        Self::Peer { to, message, until: Instant::FAR }
    }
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
    id: ShardId,
    options: Arc<Options>,
    view: Arc<View>,
    lease_until: Instant,
    /// The replicas, by partition number divided by the number of shards.
    replicas: Vec<Replica>,
    /// Counts uses of replicas. `acted_on_at` has the count at each replica's last use.
    acts: u64,
    acted_on_at: Vec<u64>,
    /// When each replica's timer fires, and all timers in order of time. A timer is only moved to an earlier time, so a
    /// busy partition doesn't move it at every write. When it fires, it is set again.
    armed: Vec<Instant>,
    timers: BTreeSet<(Instant, u16)>,
    /// The indices of replicas with learners.
    with_learners: BTreeSet<usize>,
    /// The indices of partitions that this node leads.
    led: BTreeSet<usize>,
    /// The indices of replicas that haven't been told their newest record yet, because it can wait.
    untold: BTreeSet<usize>,
    tell_at: Instant,
    table_bytes: u64,
    table_keys: u64,
    /// The memory of the node's other shards.
    others_bytes: u64,
    /// The bytes of tables that were sent to learners.
    filled_bytes: u64,
    /// The deletes of expired keys that its primaries have committed.
    expired_keys: u64,
    scans: Scans,
    pace: pace::Pace,
    /// Its order is arbitrary: search it with [`ShardCore::in_flight_where`].
    in_flight: FxHashMap<RequestId, InFlight>,
    /// Waiting requests, with their partitions.
    waiting: Vec<(PartitionId, Work)>,
    detours: detours::Detours,
    declarations: long_runs::Declarations,
    runs: Runs,
    waiters: waiters::Waiters,
    holds: holds::Holds,
    field_expiry: field_expiry::FieldExpiry,
    gathers: BTreeMap<RequestId, Gather>,
    censuses: BTreeMap<RequestId, census::Round>,
    source: Source,
    follower: Follower,
    publisher: Publisher,
    listener: Listener,
    audience: Audience,
    resumes: BTreeMap<RequestId, Resume>,
    ring_order: RingOrder,
    ring_bytes: u64,
    image_readers: images::ImageReaders,
    sweep_at: Instant,
    next_id: u64,
    /// Whether to retry all waiting requests. `retry_in` has single partitions to retry.
    retry: bool,
    retry_in: Vec<PartitionId>,
    /// Partitions where a request waits for the delete of an expired record.
    deletes_awaited: BTreeSet<PartitionId>,
    /// When to look next for partitions that other nodes should lead.
    give_back_at: Instant,
    unresponsive: Unresponsive,
    outputs: VecDeque<ShardOutput>,
    /// The indices of replicas to flush, and the time of their last input.
    unflushed: Vec<usize>,
    unflushed_since: Instant,
    /// Answers that didn't fit into a node's queue, the oldest first.
    unsent: VecDeque<(NodeId, PeerMessage, Instant)>,
    scratch: Vec<replica::Output>,
    verifier: Verifier,
    keeping: KeptCopies,
    journal: journal::ChangeQueue,
    evictor: Evictor,
    candidates: Candidates,
    rejected: BTreeMap<&'static str, u64>,
    #[cfg(any(test, feature = "sim"))]
    pub(super) has_tiny_steps: bool,
}

impl ShardCore {
    /// A shard without a cluster.
    #[must_use]
    pub fn new(id: ShardId, options: Arc<Options>) -> Self {
        let seed = options.seed ^ u64::from(id.0);
        Self {
            id,
            verifier: Verifier::new(seed),
            scans: Scans::new(options.filling_bytes_max, options.moving_bytes_per_second),
            pace: pace::Pace::new(),
            detours: detours::Detours::default(),
            declarations: long_runs::Declarations::default(),
            runs: Runs::new(seed ^ 0x5ca9, &options),
            view: Arc::new(View { me: options.me, ..View::default() }),
            options,
            lease_until: Instant::ZERO,
            replicas: Vec::new(),
            acts: 0,
            acted_on_at: Vec::new(),
            armed: Vec::new(),
            timers: BTreeSet::new(),
            with_learners: BTreeSet::new(),
            led: BTreeSet::new(),
            untold: BTreeSet::new(),
            tell_at: Instant::FAR,
            table_bytes: 0,
            table_keys: 0,
            others_bytes: 0,
            filled_bytes: 0,
            expired_keys: 0,
            in_flight: FxHashMap::default(),
            waiting: Vec::new(),
            waiters: waiters::Waiters::default(),
            holds: holds::Holds::default(),
            field_expiry: field_expiry::FieldExpiry::default(),
            gathers: BTreeMap::new(),
            censuses: BTreeMap::new(),
            source: Source::default(),
            follower: Follower::default(),
            publisher: Publisher::new(id.0),
            listener: Listener::default(),
            audience: Audience::default(),
            resumes: BTreeMap::new(),
            ring_order: RingOrder::default(),
            ring_bytes: 0,
            image_readers: images::ImageReaders::default(),
            sweep_at: Instant::ZERO,
            next_id: u64::from(id.0),
            retry: false,
            retry_in: Vec::new(),
            deletes_awaited: BTreeSet::new(),
            give_back_at: Instant::FAR,
            unresponsive: Unresponsive::default(),
            outputs: VecDeque::new(),
            unflushed: Vec::new(),
            unflushed_since: Instant::ZERO,
            unsent: VecDeque::new(),
            scratch: Vec::new(),
            keeping: KeptCopies::default(),
            journal: journal::ChangeQueue::default(),
            evictor: Evictor::default(),
            candidates: Candidates::new(seed ^ 0x0e71_c7ed),
            rejected: BTreeMap::new(),
            #[cfg(any(test, feature = "sim"))]
            has_tiny_steps: false,
        }
    }

    /// The shard that has used the id `request`, in a node of `shards` shards.
    #[must_use]
    pub const fn of_request(request: RequestId, shards: u16) -> ShardId {
        ShardId((request.0 % shards as u64) as u16)
    }

    // ---- inputs ------------------------------------------------------------------------------------------------

    /// Handles a client's request: a listing, or an operation on a key of this shard.
    pub fn handle_request(&mut self, now: Instant, request: Request) -> Submitted {
        self.handle_request_by(now, Path::Configured, request)
    }

    /// The same for a request that takes this path if another node leads its partition.
    pub fn handle_request_by(&mut self, now: Instant, path: Path, request: Request) -> Submitted {
        if let Operation::Get { key, consistency: Consistency::Linearizable } = &request.operation
            && let Some(value) = self.read_at_once(now, key)
        {
            return Submitted::Now(Ok(requests::found(value)));
        }
        if let Err(error) = self.check(&request) {
            return Submitted::Now(Err(error));
        }
        if request.operation.is_write() && self.may_have_waited(now) {
            let detail = "it was paused until a moment ago, and the request may have waited".to_owned();
            return Submitted::Now(Err(Error::Busy(detail)));
        }
        let id = self.new_id();
        let deadline = now + Duration::from_millis(u64::from(request.timeout_ms));
        if let Operation::List { .. } = request.operation {
            self.begin_gather(now, id, request, deadline);
            return Submitted::Later(id);
        }
        let (origin, epoch_min) = (Origin::Client(id), Epoch::ZERO);
        let work = Work { origin, request, deadline, extended_at: None, moved_bytes: 0, path, hops: 0, epoch_min };
        self.route(now, work);
        // If the reply is there already, the caller needn't prepare to wait for it.
        match self.outputs.pop_back() {
            Some(ShardOutput::Reply { request, result }) if request == id => Submitted::Now(result),
            other => {
                self.outputs.extend(other);
                Submitted::Later(id)
            }
        }
    }

    /// Handles a message about a partition of this shard.
    pub fn handle_message(&mut self, now: Instant, from: NodeId, partition: PartitionId, message: ShardMessage) {
        match message {
            ShardMessage::Replica(message) => {
                if self.view.registered(from.slot) != Some(from) {
                    self.reject("unregistered_sender");
                } else if self.owns(partition) {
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
            ShardMessage::Cursor { cursor, after } => self.runs.cursors.learn(cursor, after),
            ShardMessage::Evict(order) => self.on_eviction_order(now, from, order),
        }
        self.go_on_scanning(now);
        self.maybe_retry(now);
    }

    /// Handles a message for every shard.
    pub fn handle_node_message(&mut self, now: Instant, from: NodeId, message: NodeMessage) {
        match message {
            NodeMessage::Scan(scan) => {
                let part = self.scan(now, &scan);
                self.answer(from, scan.id, AnswerMessage::Scanned(part));
            }
            NodeMessage::FeedWanted { id, floor, restart } => self.on_feed_wanted(now, from, id, floor, &restart),
            NodeMessage::FeedFetch { partition, after } => self.on_feed_fetch(from, partition, after),
            NodeMessage::FeedSince(since) => {
                let part = self.since(now, &since);
                self.answer(from, since.id, AnswerMessage::Since(part));
            }
            NodeMessage::Interest(interest) => self.on_interest(now, from, &interest),
            NodeMessage::FetchPublications { partition, after } => self.on_publications_fetch(from, partition, after),
            NodeMessage::Topics(report) => self.audience.handle_report(now, from, report),
            NodeMessage::Digests(digests) => self.on_digests(now, from, digests),
            NodeMessage::AskCensus { id, wanted } => {
                let part = self.census_part(now, &wanted);
                self.answer(from, id, AnswerMessage::Census(part));
            }
            NodeMessage::AskOldest { id, short } => {
                self.on_eviction_order(now, from, EvictionOrder { id, short, bytes: 0, idle_min_micros: 0 });
            }
        }
    }

    /// Handles the answer to a request of this shard.
    pub fn handle_answer(&mut self, now: Instant, from: NodeId, id: RequestId, answer: AnswerMessage) {
        match answer {
            AnswerMessage::Forwarded(result) => {
                // Only the node that has the request may answer it. After the deadline it isn't in the list any more.
                if matches!(self.in_flight.get(&id), Some(InFlight::Forwarded { to, .. }) if *to == from)
                    && let Some(in_flight) = self.in_flight.remove(&id)
                {
                    self.detours.on_answer(now, from.slot);
                    self.reply(in_flight.origin(), result);
                } else if let Some(origin) = self.take_forwarded_wait(id, from) {
                    self.reply(origin, result);
                } else if self.in_flight.contains_key(&id) {
                    self.on_survivor_answered(id, from, result);
                } else if let Ok(Response::Run(answer)) = result {
                    self.discard(answer.replies);
                }
            }
            AnswerMessage::Extended => self.on_extended(now, from, id),
            AnswerMessage::Scanned(part) => {
                if self.gathers.get_mut(&id).is_some_and(|gather| gather.handle_part(part)) {
                    self.finish_round(now, id);
                }
            }
            AnswerMessage::Feed(message) => self.on_feed_message(now, from, id, message),
            AnswerMessage::Since(part) => self.on_since_part(id, part),
            AnswerMessage::Census(part) => self.on_census_part(id, part),
            AnswerMessage::EvictionOffer(offer) => self.on_eviction_offer(now, from, id, offer),
        }
        self.maybe_retry(now);
    }

    /// Handles a new view of the cluster.
    pub fn handle_view(&mut self, now: Instant, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.view, Arc::clone(view));
        if view.has_ended {
            self.stop_replicas();
        }
        if before.me != view.me || before.cluster != view.cluster {
            self.forget_cluster();
        }
        if before.me != view.me || before.cluster != view.cluster || before.generation != view.generation {
            self.cut_viewers(now);
            self.cut_subscribers(now);
            self.end_waiting_repeats();
        }
        self.open_partitions();
        self.begin_verifying(now);
        self.tell_replicas(now, &before);
        if before.shortage != view.shortage {
            self.note_shortage(now);
        }
        self.go_on_scanning(now);
        self.look_for_misplaced(now);
        self.reroute_from_dead(now);
        self.note_declaration(now);
        self.tell_waiters_of_view(now);
        if before.up != view.up {
            self.ask_for_feed(now);
        }
        self.tell_follower(now);
        self.tell_publications_of_view(now, before.up != view.up);
        self.retry = true;
        self.maybe_retry(now);
    }

    /// Takes the newest view and lease. Call it before anything else: the shard must never use an older view than its
    /// node has published, or a lease with an older view than the one before it.
    pub fn catch_up_with(&mut self, now: Instant, view: &Arc<View>, lease_until: Instant) {
        self.runs.begin_hold();
        if !Arc::ptr_eq(&self.view, view) {
            self.handle_view(now, view);
        }
        self.handle_lease(now, lease_until);
    }

    /// Reads may be answered until `until`.
    pub fn handle_lease(&mut self, now: Instant, until: Instant) {
        self.retry |= now >= self.lease_until && now < until;
        self.lease_until = if is_enforced(Rule::ReadsNeedLease) { until } else { Instant::FAR };
        self.maybe_retry(now);
    }

    /// Handles the passing of time. It may be called at any time.
    pub fn handle_timeout(&mut self, now: Instant) {
        // Deletes of expired records and slices of large commits are the only timer work that can pile up.
        let (mut budget, work_max) = (EXPIRED_AT_ONCE, self.hold_work() + HOLD_WORK_MAX);
        while let Some(&(_, index)) = self.timers.first().filter(|(at, _)| *at <= now && budget > 0)
            && self.hold_work() < work_max
        {
            self.timers.pop_first();
            let index = usize::from(index);
            self.armed[index] = Instant::FAR;
            let (unix_micros, partition) = (self.unix_micros(now), self.partition(index));
            let before = self.replicas[index].status().last.seq;
            self.with_replica(now, partition, |replica, out| replica.handle_timeout(now, unix_micros, out));
            // Saturate, because the replica may just have dropped its copy.
            let ordered = self.replicas[index].status().last.seq.0.saturating_sub(before.0);
            budget = budget.saturating_sub(ordered);
        }
        if now >= self.evictor.due_at() {
            self.catch_up_evicting(now);
        }
        self.go_on_at_pace(now);
        if now >= self.tell_at {
            self.tell_more(now);
        }
        self.go_on_scanning(now);
        if now >= self.sweep_at {
            self.sweep(now);
        }
        if now >= self.waiters.due_at() {
            self.expire_waiters(now);
        }
        if now >= self.holds.look_at {
            self.look_at_holds(now);
        }
        if now >= self.field_expiry.look_at {
            self.look_at_fields(now);
        }
        if now >= self.verifier.step_at {
            self.verify(now);
        }
        if now >= self.follower.ask_at {
            self.ask_for_feed(now);
        }
        if now >= self.listener.follower.ask_at {
            self.renew_interest(now);
        }
        if now >= self.give_back_at {
            self.give_back(now);
        }
        self.maybe_retry(now);
    }

    /// When [`ShardCore::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let timer = self.timers.first().map_or(Instant::FAR, |(at, _)| *at);
        let is_busy = !(self.in_flight.is_empty()
            && self.waiting.is_empty()
            && self.gathers.is_empty()
            && self.censuses.is_empty()
            && !self.runs.has_turns()
            && self.resumes.is_empty()
            && self.unsent.is_empty()
            && self.publisher.source().is_empty()
            && self.source.is_empty());
        let sweep_at = if is_busy { self.sweep_at } else { Instant::FAR };
        let rounds = self.give_back_at.min(self.verifier.step_at).min(self.tell_at).min(self.evictor.due_at());
        let ask_at = self.follower.ask_at.min(self.listener.follower.ask_at);
        let blocking = self.waiters.due_at().min(self.holds.look_at).min(self.field_expiry.look_at);
        timer.min(blocking).min(sweep_at).min(ask_at).min(rounds).min(self.scans.go_on_at()).min(self.pace.due_at())
    }

    /// The next output, until there is none. Handle a whole batch of inputs before, so that its messages to each copy are
    /// combined.
    pub fn poll_output(&mut self) -> Option<ShardOutput> {
        if self.outputs.is_empty() {
            self.flush_replicas();
        }
        self.outputs.pop_front()
    }

    /// The same, but new effects and acks stay gathered, so that those of later inputs can share their messages. While it
    /// [has gathered](Self::has_gathered) some, call [`Self::poll_output`] before waiting for anything.
    pub fn poll_output_and_gather(&mut self) -> Option<ShardOutput> {
        self.outputs.pop_front()
    }

    /// Whether replicas wait for [`Self::poll_output`].
    #[must_use]
    pub const fn has_gathered(&self) -> bool {
        !self.unflushed.is_empty()
    }

    // ---- read access -------------------------------------------------------------------------------------------

    /// The load of its tables.
    #[must_use]
    pub fn load(&self) -> Load {
        let filling = super::FillingLoad { sent_bytes: self.filled_bytes, ..super::FillingLoad::default() };
        let fillings = self.with_learners.iter().flat_map(|index| self.replicas[*index].fillings());
        let filling = fillings.fold(filling, |sum, (done, left)| {
            let learners = sum.learners + 1;
            let (done_bytes, left_bytes) = (sum.done_bytes + done, sum.left_bytes + left);
            super::FillingLoad { learners, done_bytes, left_bytes, ..sum }
        });
        let shut_out = self.with_learners.iter().map(|index| self.replicas[*index].shut_out() as u32).sum();
        let unfit = self.with_learners.iter().flat_map(|index| self.unfit_learners(*index).iter()).collect();
        let copies = self.with_learners.iter().map(|index| self.replicas[*index].status());
        let own_learners = copies.filter(|status| status.role == replica::ReplicaRole::Learner);
        let replaceable_bytes = own_learners.map(|status| status.bytes as u64).max().unwrap_or(0);
        let filling = super::FillingLoad { shut_out, unfit, replaceable_bytes, ..filling };
        let (evicted_keys, evicted_bytes) = (self.evictor.keys, self.evictor.bytes);
        let load = Load { evicted_keys, evicted_bytes, expired_keys: self.expired_keys, ..self.verifier.load };
        Load { keys: self.table_keys, memory_bytes: self.memory_bytes(), filling, ..load }
    }

    /// The size of its tables, with remembered writes, and of its rings.
    #[must_use]
    pub const fn memory_bytes(&self) -> u64 {
        self.table_bytes + self.ring_bytes
    }

    /// The replica of `partition`, which must belong to this shard.
    #[must_use]
    pub fn replica(&self, partition: PartitionId) -> Option<&Replica> {
        self.owns(partition).then(|| &self.replicas[self.index(partition)])
    }

    /// How often any of its replicas was used.
    #[must_use]
    pub const fn acts(&self) -> u64 {
        self.acts
    }

    /// The replicas that were used since [`ShardCore::acts`] returned `acts`. The others haven't changed, except for
    /// effects dropped from their rings.
    pub fn acted_on_since(&self, acts: u64) -> impl Iterator<Item = &Replica> {
        let replicas = if self.acts > acts { &self.replicas[..] } else { &[] };
        replicas.iter().zip(&self.acted_on_at).filter(move |(_, at)| **at > acts).map(|(replica, _)| replica)
    }

    /// The shard's number in its node.
    #[must_use]
    pub const fn id(&self) -> ShardId {
        self.id
    }

    /// The latest view that it knows.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Until when it may answer reads.
    #[must_use]
    pub const fn lease_until(&self) -> Instant {
        self.lease_until
    }

    /// Until when this shard answers reads of `partition`, if it learns nothing new before; [`Instant::ZERO`] if it
    /// doesn't.
    #[must_use]
    pub fn serves_until(&self, partition: PartitionId) -> Instant {
        let serves = self.view.primary(partition) == Some(self.view.me)
            && self.replica(partition).is_some_and(Replica::is_serving);
        if serves { self.lease_until } else { Instant::ZERO }
    }

    /// Whether it has a lease and serves all partitions that this node leads.
    #[must_use]
    pub fn is_serving_all(&self, now: Instant) -> bool {
        let mine = |replica: &&Replica| self.view.primary(replica.partition()) == Some(self.view.me);
        now < self.lease_until && self.replicas.iter().filter(mine).all(Replica::is_serving)
    }

    /// Whether none of its replicas proposes a change of its in-sync set.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.replicas.iter().all(Replica::is_at_rest)
    }

    /// The number of refused inputs, by reason.
    #[must_use]
    pub const fn rejected(&self) -> &BTreeMap<&'static str, u64> {
        &self.rejected
    }

    /// Panics if the shard contradicts its replicas. They check themselves ([`Replica::check_invariants`]).
    pub fn check_invariants(&self) {
        self.scans.check_invariants(&self.replicas);
        let (mut in_rings, mut ring_bytes, mut table_bytes, mut table_keys) = (0, 0, 0, 0);
        for replica in &self.replicas {
            in_rings += replica.ring().held();
            ring_bytes += replica.ring().bytes() as u64;
            let status = replica.status();
            table_bytes += status.bytes as u64;
            table_keys += status.records as u64;
        }
        assert_eq!(self.ring_order.held(), in_rings, "the order of the rings' effects differs from the rings");
        let counted = (self.ring_bytes, self.table_bytes, self.table_keys);
        assert_eq!(counted, (ring_bytes, table_bytes, table_keys), "rings and tables hold other than what was counted");
        assert!(self.waiting.len() <= self.options.requests_max, "{} requests wait", self.waiting.len());
    }

    // ---- helpers -----------------------------------------------------------------------------------------------

    fn new_id(&mut self) -> RequestId {
        let id = RequestId(self.next_id);
        self.next_id += u64::from(self.options.shards);
        id
    }

    /// The number of partitions of the cluster, or of a new one if there is no cluster.
    fn partitions(&self) -> u16 {
        self.view.settings.map_or(self.options.partitions, |settings| settings.partitions)
    }

    fn owns(&self, partition: PartitionId) -> bool {
        ShardId::of(partition, self.options.shards) == self.id && self.index(partition) < self.replicas.len()
    }

    fn index(&self, partition: PartitionId) -> usize {
        partition.index() / usize::from(self.options.shards)
    }

    fn partition(&self, index: usize) -> PartitionId {
        PartitionId((index * usize::from(self.options.shards)) as u16 + self.id.0)
    }

    fn unix_micros(&self, now: Instant) -> u64 {
        self.clock_micros(now).max(self.version_floor() + 1)
    }

    fn clock_micros(&self, now: Instant) -> u64 {
        self.options.unix_micros_at_zero + now.0 / 1000
    }

    fn reject(&mut self, reason: &'static str) {
        *self.rejected.entry(reason).or_default() += 1;
    }
}
