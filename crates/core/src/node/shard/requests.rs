//! The way of a request through a shard: [`ShardCore::route`] executes, forwards, delays or refuses it. Each request is
//! answered once, by its deadline at the latest.
//!
//! A write that may have begun is never sent again from here. If its answer is lost, its client hears that the outcome is
//! unknown. Reads are routed again.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Consistency, Error, Operation, Request, Response, Value};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Epoch, Feature, Instant, NodeId, PartitionId, RequestId, ShardId, Slot, SlotSet, limits};
use jumpgate_types::codec::encoded_bytes;
use jumpgate_types::codec::frame::MESSAGE_BYTES_MAX;
use jumpgate_types::redis::Attempt;

use super::context::Context;
use super::in_flight::{InFlight, Origin, Path, Work};
use super::memory::Admission;
use super::runs::kept_busy;
use super::validation::{self, needs_upgrade};
use super::{SWEEP_EVERY, ShardCore};
use crate::node::message::{AnswerMessage, Forward, PeerMessage, ShardMessage};
use crate::replica;

/// The receiver of a forwarded request gives up this much earlier than the sender, but by at most a quarter of the time
/// left. So if the receiver never begins a write, its refusal arrives before the sender has to report an unknown
/// outcome.
const ANSWER_TRAVELS_FOR: Duration = SWEEP_EVERY.saturating_mul(3);

impl ShardCore {
    /// The number of requests that count against `requests_max`.
    pub(super) fn pending_requests(&self) -> usize {
        self.in_flight.len() + self.waiting.len() + self.listings.len() + self.queues.len()
    }

    /// Executes, forwards, delays or refuses `work`. Each way ends in one reply, now or later.
    pub(super) fn route(&mut self, now: Instant, mut work: Box<Work>) {
        if now >= work.deadline {
            let error = self.busy_with_large_change(now, &work).map(kept_busy);
            let error = error.unwrap_or_else(|| Error::DeadlineBefore(why_not_served(&work, &self.context)));
            return self.outbox.reply(work.origin, Err(error));
        }
        let key = work.request.operation.key().expect("a listing is gathered, not routed");
        let Some(partition) = self.context.view.partition_of(key.as_bytes()) else {
            return match self.context.view.refusal_if_left_out() {
                Some(error) => self.outbox.reply(work.origin, Err(error)),
                None => self.wait(work),
            };
        };
        if ShardId::of(partition, self.context.options.shards) != self.context.id {
            // The request came before this node knew the cluster's partitions, so it was given to the wrong shard.
            self.forward(now, partition, Epoch::ZERO, self.context.view.me, work);
            return;
        }
        if !self.replicas.owns(partition) {
            return self.wait(work);
        }
        if work.request.operation.level() > self.context.view.level {
            // Another node forwards a run only after the upgrade is finished, so this node's view will soon have the
            // new level.
            let is_early = work.hops > 0 && work.is_run();
            return if is_early { self.wait(work) } else { self.outbox.reply(work.origin, Err(needs_upgrade())) };
        }
        if let Err(error) = validation::check_places(partition, &work.request.operation, &self.context) {
            return self.outbox.reply(work.origin, Err(error));
        }
        self.catch_up(now, partition);
        let record = self.context.view.table[partition.index()];
        if record.is_lost() && self.context.view.readable(partition).is_empty() {
            return self.outbox.reply(work.origin, Err(self.context.no_copy(partition)));
        }
        if record.epoch < work.epoch_min {
            return self.wait(work);
        }
        let primary = self.context.view.primary(partition);
        if primary == Some(self.context.view.me) && !self.context.view.is_degraded(now) {
            return self.execute(now, partition, work);
        }
        let next = self.detours.next_hop(now, &work, primary, &self.context);
        if !(next.is_some() && self.reports_use(partition, &work.request.operation))
            && let Some(value) = self.read_as_leader(now, partition, &work.request.operation)
        {
            return self.outbox.reply(work.origin, Ok(found(value)));
        }
        if let Operation::Get { key, consistency: Consistency::Stale } = &work.request.operation
            && let Ok(value) = self.replicas[partition].read_stale(now, key)
        {
            return self.outbox.reply(work.origin, Ok(found(value)));
        }
        if self.context.view.is_degraded(now) {
            return self.route_degraded(now, partition, work);
        }
        let Some(to) = next else { return self.wait(work) };
        let paced_bytes = match self.may_forward(now, to.slot, &work) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return self.wait(work),
            Err(error) => return self.outbox.reply(work.origin, Err(error)),
        };
        if self.detours.saves_time_for_repeat(now, &work, to, &self.context) {
            work.deadline = now + work.deadline.since(now) / 2;
        }
        let id = self.forward(now, partition, record.epoch, to, work);
        self.pace.expect_refund(id, SlotSet::EMPTY.with(to.slot), paced_bytes, 0, &self.context.view);
    }

    /// Answers a read from this node's own copy of a partition that another node leads. This node must lead the cluster with a
    /// valid lease, and the copy must be in sync. Then the answer is linearizable:
    ///
    /// - The record known here is the newest. No other leader exists during the lease, and a new record reaches this node's
    ///   shards before other nodes hear that it is committed. The lease begins only after all records of earlier leaders.
    /// - The copy has every write that any client knows of: its primary needed the acks of the whole in-sync set, including
    ///   undecided changes.
    /// - [`Replica::read_backup`](replica::Replica::read_backup) refuses while a write to the key may be uncommitted.
    fn read_as_leader(&self, now: Instant, partition: PartitionId, operation: &Operation) -> Option<Option<Value>> {
        let Operation::Get { key, consistency: Consistency::Linearizable } = operation else { return None };
        let leads = requires(Rule::OnlyLeaderReadsBackups, self.context.view.is_leader());
        let may_read = leads && self.context.holds_in_sync(partition) && self.context.has_lease(now);
        if may_read { self.replicas[partition].read_backup(now, key).ok() } else { None }
    }

    /// Executes `work` on a partition that this node leads. A write is checked here for the lease and for memory, and then
    /// handed to the replica, which answers after the commit.
    fn execute(&mut self, now: Instant, partition: PartitionId, work: Box<Work>) {
        self.scans.note_request(now);
        let index = self.replicas.index_of(partition);
        let is_withheld = work.request.operation.is_write() && self.replicas[index].withholds_writes();
        if !self.replicas[index].is_serving() || is_withheld {
            return self.wait(work);
        }
        // A read needs a lease, because only then is the committed data known to be current. So does a write with a
        // condition, because its refusal reveals data. Other writes are safe without a lease, but can't finish without
        // a leader.
        let may_begin = match work.request.operation.depends_on_state() {
            true if work.request.operation.is_write() => requires(Rule::RefusalsNeedLease, self.context.has_lease(now)),
            true => self.context.has_lease(now),
            false => self.context.view.leader.is_some(),
        };
        if !may_begin {
            return self.wait(work);
        }
        let work = match &work.request.operation {
            Operation::Run(..) if self.awaits_round(partition, &work) => return self.queue(now, partition, work),
            Operation::Run(..) => return self.execute_run(now, partition, work, false),
            Operation::Get { .. } => Some(work),
            _ => self.maybe_queue(now, index, work),
        };
        let Some(work) = work else { return };
        match self.admit(now, index, &work) {
            Admission::Now => {}
            Admission::Soon => return self.wait(work),
            Admission::Never => {
                let bytes_max = self.limit_in_the_way(index, &work.request.operation);
                return self.outbox.reply(work.origin, Err(Error::MemoryFull { bytes_max }));
            }
        }
        match work.request.operation {
            Operation::Get { ref key, .. } => {
                let mut read = self.replicas[index].read(now, key);
                if read.is_err() && self.replicas[index].has_run_out(now, key) {
                    let unix_micros = self.unix_micros(now);
                    self.waiting.await_delete(partition);
                    self.with_replica(now, partition, |replica, out| {
                        replica.delete_expired(now, unix_micros, key, out);
                    });
                    read = self.replicas[index].read(now, key);
                }
                match read {
                    Ok(value) => {
                        self.note_use(now, index, key);
                        self.outbox.reply(work.origin, Ok(found(value)));
                    }
                    Err(replica::NotServing) => self.wait(work),
                }
            }
            _ => {
                let id = self.begin_writing(now, &work, 0);
                let unix_micros = self.unix_micros(now);
                let Request { operation, once, .. } = work.request;
                self.with_replica(now, partition, |replica, out| {
                    replica.handle_idempotent_write(now, unix_micros, id, once, operation, out);
                });
            }
        }
    }

    /// Registers `work` as a write that waits for its commit. Returns the id under which the replica will answer.
    pub(super) fn begin_writing(&mut self, now: Instant, work: &Work, amplified_bytes: u32) -> RequestId {
        // A repeat may get a long stored reply, without an extension.
        if work.is_repeat() {
            self.outbox.watch_answer(work);
        }
        let id = self.outbox.id_for(work.origin);
        self.note_in_flight(
            now,
            id,
            InFlight::Writing { origin: work.origin, deadline: work.answer_by(), amplified_bytes },
        );
        id
    }

    /// Sends `work` to the node `to`, or to another shard of this node. The receiver waits until it knows `epoch`.
    /// Returns the id under which the answer will come.
    fn forward(
        &mut self,
        now: Instant,
        partition: PartitionId,
        epoch: Epoch,
        to: NodeId,
        work: Box<Work>,
    ) -> RequestId {
        let id = self.outbox.id_for(work.origin);
        let mut request = work.request.clone();
        let left = work.deadline.since(now);
        let theirs = left - ANSWER_TRAVELS_FOR.min(left / 4);
        request.timeout_ms = u32::try_from(theirs.as_millis()).unwrap_or(u32::MAX).max(1);
        let forward = Box::new(Forward { id, hops: work.hops + 1, epoch, request });
        let view = &self.context.view;
        let of_peer = || view.clocks.of_peer(now, to.slot).filter(|_| view.level.has(Feature::ForwardTimestamps));
        let at = if to == view.me { Some(now) } else { of_peer() };
        let message = match at {
            Some(Instant(at)) => ShardMessage::Asked { at, forward },
            None => ShardMessage::Forward(forward),
        };
        match work.is_wait() {
            true => self.waiters.note_forwarded(id, to, partition, &work, &self.context),
            false => self.note_in_flight(now, id, InFlight::Forwarded { to, work }),
        }
        self.outbox.send_until(Instant::FAR, to, PeerMessage::Shard(partition, message));
        id
    }

    /// Handles the answer to a request that this shard has sent to the node `from`.
    pub(super) fn on_forward_answered(
        &mut self,
        now: Instant,
        from: NodeId,
        id: RequestId,
        result: Result<Response, Error>,
    ) {
        // Only the node that got the request may answer it. After its deadline, the request isn't in flight any more.
        if self.in_flight.forwarded_to(id, from).is_some()
            && let Some(in_flight) = self.in_flight.remove(id)
        {
            self.detours.on_answer(now, from.slot);
            self.outbox.reply(in_flight.origin(), result);
        } else if let Some(origin) = self.waiters.take_forwarded_to(id, from) {
            self.outbox.reply(origin, result);
        } else if self.in_flight.get_mut(id).is_some() {
            self.on_survivor_answered(id, from, result);
        } else if let Ok(Response::Run(answer)) = result {
            self.outbox.discard(answer.replies);
        }
    }

    /// Handles a message that didn't fit into the queue to the node `to`. A forwarded request never left this node, so
    /// it is refused. An answer is kept and sent later, because no node asks for it again. Other messages are dropped,
    /// because their senders repeat them.
    ///
    /// If a request or an answer is too large for any queue, its client gets an error at once. The client of a read
    /// with a long answer also gets an error, because keeping that answer would take much memory.
    pub fn handle_unsent(&mut self, to: NodeId, message: PeerMessage, until: Instant) {
        let is_long = message.as_long().is_some();
        let fits = is_long || encoded_bytes(&message).is_ok_and(|bytes| bytes <= MESSAGE_BYTES_MAX);
        let forward = match message {
            PeerMessage::Shard(_, ShardMessage::Forward(forward) | ShardMessage::Asked { forward, .. }) => forward,
            PeerMessage::Answer(id, AnswerMessage::Forwarded(_)) if !fits => {
                let error = Error::OutcomeUnknown("the answer is too large to be sent between nodes".to_owned());
                return self.outbox.answer_until(until, to, id, AnswerMessage::Forwarded(Err(error)));
            }
            PeerMessage::Answer(id, AnswerMessage::Forwarded(Ok(Response::Run(answer))))
                if is_long && answer.copies == 0 =>
            {
                self.outbox.discard(answer.replies);
                let error =
                    Error::Busy(format!("too many long answers wait for {}", self.context.options.name(to.slot)));
                return self.outbox.answer_until(until, to, id, AnswerMessage::Forwarded(Err(error)));
            }
            PeerMessage::Answer(_, AnswerMessage::Forwarded(_) | AnswerMessage::Extended) => {
                return self.outbox.keep_unsent(to, message, until, self.context.options.requests_max);
            }
            _ => return,
        };
        match self.in_flight.remove(forward.id) {
            Some(InFlight::Forwarded { to, work }) => {
                let name = self.context.options.name(to.slot);
                let error = match fits {
                    true => Error::Busy(format!("the queue to {name} is full")),
                    false => Error::BadRequest(format!("the request is too large to be sent to {name}")),
                };
                self.outbox.reply(work.origin, Err(error));
            }
            // A read without a quorum was sent to other nodes, too, and one of them may still answer.
            Some(in_flight) => self.in_flight.insert(forward.id, in_flight),
            None => self.waiters.fail_forwarded(forward.id, &mut self.outbox),
        }
    }

    /// Handles a request that the node `from` has forwarded. `at` is when it was forwarded, by this node's clock, if
    /// the sender knew that clock.
    pub(super) fn on_forward(
        &mut self,
        now: Instant,
        from: NodeId,
        partition: PartitionId,
        forward: Forward,
        at: Option<Instant>,
    ) {
        let passed_on_at = at.filter(|_| is_enforced(Rule::LateRequestsAreDropped)).map_or(now, |at| at.min(now));
        let deadline = passed_on_at + Duration::from_millis(u64::from(forward.request.timeout_ms));
        let origin = Origin::Peer { node: from, id: forward.id, until: deadline };
        let is_sound = forward.hops >= 1
            && forward.hops <= limits::HOPS_MAX
            && forward.request.operation.key().is_some_and(|key| {
                self.context.view.partition_of(key.as_bytes()).is_none_or(|of_key| of_key == partition)
            });
        if !is_sound {
            self.reject("unsound_forward");
            return self.outbox.reply(origin, Err(Error::BadRequest("a node forwarded an invalid request".to_owned())));
        }
        if let Err(error) = validation::check(&forward.request, self.pending_requests(), &self.context) {
            return self.outbox.reply(origin, Err(error));
        }
        if forward.request.operation.is_write() && at.is_none() && self.context.may_have_waited(now) {
            let detail = "the node that it was forwarded to was paused until a moment ago".to_owned();
            return self.outbox.reply(origin, Err(Error::DeadlineBefore(detail)));
        }
        if let Operation::Get { consistency: Consistency::Degraded, .. } | Operation::Run(Attempt::Degraded, _) =
            forward.request.operation
        {
            return self.answer_survivor(now, origin, partition, &forward);
        }
        let Forward { request, hops, epoch: epoch_min, .. } = forward;
        self.forwarded_requests +=
            if let Operation::Run(_, run) = &request.operation { run.steps.len() as u64 } else { 1 };
        let mut work = Work::new(origin, request, deadline, Path::Configured);
        (work.hops, work.epoch_min) = (hops, epoch_min);
        if work.is_repeat() && epoch_min < self.context.view.revived_in(partition) {
            return self.outbox.reply(origin, Err(repeat_in_doubt()));
        }
        self.route(now, work);
    }

    /// Lets `work` wait until it is retried, or refuses it as busy.
    pub(super) fn wait(&mut self, work: Box<Work>) {
        let requests_max = self.context.options.requests_max;
        // Blocked clients may be so many that their waits would leave no room for other requests.
        if work.is_wait() {
            return self.outbox.reply(work.origin, Err(Error::Busy("it can't be served at the moment".to_owned())));
        }
        if self.waiting.len() >= requests_max {
            return self.outbox.reply(work.origin, Err(Error::Busy(format!("{requests_max} requests are waiting"))));
        }
        let key = work.request.operation.key().map_or(&[][..], |key| key.as_bytes());
        // Before a cluster is known, any partition will do: the first view retries all requests.
        self.waiting.push(self.context.view.partition_of(key).unwrap_or_default(), work);
    }

    /// Routes the waiting requests again for which something has changed.
    #[inline]
    pub(super) fn maybe_retry(&mut self, now: Instant) {
        if self.waiting.has_due()
            || !self.queues.is_empty()
            || self.pace.has_refunds()
            || self.waiters.has_packed_runs()
        {
            self.retry(now);
        }
    }

    fn retry(&mut self, now: Instant) {
        if self.waiters.has_packed_runs() {
            self.waiters.stir_after_packed_runs(&self.replicas);
            self.wake_waiters(now);
        }
        if self.pace.pay_refunds(now, &self.in_flight, &self.context.view) {
            self.waiting.retry_all();
        }
        if self.waiting.has_due() {
            self.waiting.take_due().into_iter().for_each(|(_, work)| self.route(now, work));
        }
        self.schedule_queued_writes(now);
    }

    /// Registers a request that has begun, and makes sure that a sweep will check its deadline.
    pub(super) fn note_in_flight(&mut self, now: Instant, id: RequestId, in_flight: InFlight) {
        // Queued writes need their sweep, even if each commit leaves nothing in flight.
        if self.in_flight.is_empty() && self.queues.is_empty() && self.sweep_at < now {
            self.sweep_at = now + SWEEP_EVERY;
        }
        self.in_flight.insert(id, in_flight);
    }

    /// The partition of `work`, if this node leads it and is busy with a large change.
    fn busy_with_large_change(&self, now: Instant, work: &Work) -> Option<PartitionId> {
        let partition = self.context.view.partition_of(work.request.operation.key()?.as_bytes())?;
        let is_busy = self.context.has_lease(now) && self.replicas.of(partition)?.is_busy();
        is_busy.then_some(partition)
    }

    /// Handles the requests that were forwarded to a node that is down now. Reads are routed again, and writes end with
    /// an unknown outcome. A node that was let go still finishes its writes, so those stay in flight until another
    /// process is registered in its slot.
    pub(super) fn reroute_from_dead(&mut self, now: Instant) {
        let view = Arc::clone(&self.context.view);
        let is_gone = |to: NodeId, work: &Work| {
            let is_known = view.registered(to.slot) == Some(to);
            let answers = view.let_go.contains(to.slot) && work.request.operation.is_write();
            !is_known || !view.up.contains(to.slot) && !answers
        };
        self.reroute(now, is_gone, "went down while it worked on it");
    }

    /// Handles a broken connection to or from the node in `slot`, in which a request or its answer may be lost.
    /// Forwarded requests that are safe to repeat are given up now, so that they needn't wait for their deadlines.
    pub fn handle_broken_stream(&mut self, now: Instant, slot: Slot) {
        // A node that stops closes its connections on purpose, after it has answered.
        if self.context.view.let_go.contains(slot) {
            return;
        }
        let is_lost = |to: NodeId, work: &Work| to.slot == slot && work.is_repeatable();
        self.reroute(now, is_lost, "may have got it when the connection broke");
        self.outbox.doubt_answers(now, slot);
        let waiting = self.replicas.iter().filter(|replica| replica.awaits_long_ack(slot));
        for partition in waiting.map(replica::Replica::partition).collect::<Vec<_>>() {
            self.with_replica(now, partition, |replica, _| replica.resend_soon(now, slot));
        }
    }

    /// Gives up the forwarded requests for which `is_lost` holds, because their answers may never come. Reads are
    /// routed again. Writes end with an unknown outcome, whose text is the node's name followed by `why`.
    pub(super) fn reroute(&mut self, now: Instant, is_lost: impl Fn(NodeId, &Work) -> bool, why: &str) {
        let ids =
            self.in_flight.ids_where(|sent| matches!(sent, InFlight::Forwarded { to, work } if is_lost(*to, work)));
        for id in ids {
            let Some(InFlight::Forwarded { to, work }) = self.in_flight.remove(id) else { continue };
            // Even a write with an idempotency key isn't sent again from here. It would be executed only once, but a
            // refusal of the second attempt would say nothing about the first. A client that retries knows this.
            // A script may have crashed the node, so its gateway decides about a repeat, even if the script only reads.
            if forbids(Rule::WritesAreForwardedOnce, work.request.operation.is_write() || work.has_script()) {
                let name = self.context.options.name(to.slot);
                self.outbox.reply(work.origin, Err(Error::OutcomeUnknown(format!("{name} {why}"))));
            } else {
                self.route(now, work);
            }
        }
    }

    /// Ends the repeated runs that wait here for the partitions that `are_restored` by a recovery, a founding or a revival.
    pub(super) fn end_waiting_repeats(&mut self, are_restored: impl Fn(PartitionId) -> bool) {
        self.queues.take_all().for_each(|work| self.wait(work));
        let view = &self.context.view;
        let is_in_doubt = |work: &Work| {
            let partition = work.request.operation.key().and_then(|key| view.partition_of(key.as_bytes()));
            work.is_repeat() && partition.is_none_or(&are_restored)
        };
        for (_, work) in self.waiting.take_where(is_in_doubt) {
            self.outbox.reply(work.origin, Err(repeat_in_doubt()));
        }
    }

    /// Answers overdue requests, and asks again for the missing parts of listings, censuses and the feed.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.sweep_at = now + SWEEP_EVERY;
        self.feed.sweep(now, &self.context, &mut self.outbox);
        self.publications.sweep(now, &self.context);
        self.sweep_degraded(now);
        self.outbox.resend_unsent(now, &self.context.view);
        self.sweep_turns(now);
        self.sweep_queues(now);
        self.sweep_dropped_answers(now);
        self.in_flight.shrink();
        for id in self.in_flight.ids_where(|in_flight| now >= in_flight.deadline()) {
            let Some(in_flight) = self.in_flight.remove(id) else { continue };
            if let InFlight::Forwarded { work, .. } = &in_flight
                && (work.path == Path::Direct || work.is_run())
            {
                self.detours.begin(now);
            }
            let detail = "the deadline passed while it was under way".to_owned();
            let error =
                if in_flight.is_write() { Error::OutcomeUnknown(detail) } else { Error::DeadlineBefore(detail) };
            self.outbox.reply(in_flight.origin(), Err(error));
        }
        self.waiting.retry_if_overdue(now);
        self.maybe_retry(now);
        self.listings.sweep(now, &self.context, &mut self.outbox);
        self.censuses.sweep(now, &self.context, &mut self.outbox);
    }
}

/// A restored partition may have a run's changes without its stored replies, so a repeat could execute the run twice.
fn repeat_in_doubt() -> Error {
    Error::OutcomeUnknown("the cluster was recovered or founded anew".to_owned())
}

/// The reason for a client whose request has waited until its deadline.
fn why_not_served(work: &Work, context: &Context) -> String {
    let Some(leader) = context.view.leader else { return "no leader is known".to_owned() };
    let key = work.request.operation.key().map_or(&[][..], |key| key.as_bytes());
    let Some(partition) = context.view.partition_of(key) else { return "this node knows no cluster yet".to_owned() };
    match context.view.primary(partition) {
        Some(primary) => format!(
            "{} leads {partition} and did not serve it in time (leader: {})",
            context.options.name(primary.slot),
            context.options.name(leader.slot)
        ),
        None => format!("{partition} has no primary at the moment"),
    }
}

/// The answer to a read.
pub(super) fn found(value: Option<Value>) -> Response {
    value.map_or(Response::NotFound, Response::Value)
}
