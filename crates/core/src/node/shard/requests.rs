//! Handling requests: they are executed, forwarded, delayed or refused, and answered at their deadline at the latest.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_requests::lane;
use jumpgate_types::api::{Consistency, Error, Operation, Request, Response, Value};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    Epoch, FollowerMode, Instant, Level, NodeId, PartitionId, RequestId, ShardId, Slot, limits,
};
use jumpgate_types::codec::encoded_bytes;
use jumpgate_types::codec::frame::MESSAGE_BYTES_MAX;
use jumpgate_types::redis::Attempt;

use super::in_flight::{InFlight, Origin, Path, Work};
use super::memory::Admission;
use super::runs::kept_busy;
use super::validation::needs_upgrade;
use super::waiters::is_wait;
use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, Forward, PeerMessage, ShardMessage};
use crate::replica;

/// The receiver of a forwarded request gives up this much earlier than the sender, at most by a quarter of the time
/// left. So its answer that it never began a write arrives before the sender has to report an unknown outcome.
const ANSWER_TRAVELS_FOR: Duration = SWEEP_EVERY.saturating_mul(3);
/// The capacity that the map of requests in flight keeps when it shrinks.
const IN_FLIGHT_KEPT: usize = 512;

impl ShardCore {
    /// The number of requests that wait for anything.
    pub(super) fn requests(&self) -> usize {
        self.in_flight.len() + self.waiting.len() + self.gathers.len() + self.runs.queued
    }

    /// Executes, forwards, delays or refuses `work`. Each way ends in [`Self::reply`], now or later.
    pub(super) fn route(&mut self, now: Instant, work: Work) {
        if now >= work.deadline {
            let error = self.busy_with_large_change(now, &work).map(kept_busy);
            let error = error.unwrap_or_else(|| Error::DeadlineBefore(self.why_not_served(&work)));
            return self.reply(work.origin, Err(error));
        }
        let key = work.request.operation.key().expect("a listing is gathered, not routed");
        let Some(partition) = self.view.partition_of(key.as_bytes()) else { return self.wait(work) };
        if ShardId::of(partition, self.options.shards) != self.id {
            // It came before this node knew the cluster's partitions.
            return self.forward(now, partition, Epoch::ZERO, self.view.me, work);
        }
        if !self.owns(partition) {
            return self.wait(work);
        }
        if work.request.operation.level() > self.view.level {
            // A node forwards a run only after the upgrade is finished, and this one will hear of that.
            let is_early = work.hops > 0 && matches!(work.request.operation, Operation::Run(..));
            return if is_early { self.wait(work) } else { self.reply(work.origin, Err(needs_upgrade())) };
        }
        if let Err(error) = self.check_places(partition, &work.request.operation) {
            return self.reply(work.origin, Err(error));
        }
        self.catch_up(now, partition);
        let record = self.view.table[partition.index()];
        if record.is_lost() {
            return self.reply(work.origin, Err(Error::PartitionLost(partition)));
        }
        if record.epoch < work.epoch_min {
            return self.wait(work);
        }
        let primary = self.view.primary(partition);
        if primary == Some(self.view.me) && !self.view.is_degraded(now) {
            return self.execute(now, partition, work);
        }
        let next = self.next_hop(now, &work, primary);
        if !(next.is_some() && self.reports_use(partition, &work.request.operation))
            && let Some(value) = self.read_as_leader(now, partition, &work.request.operation)
        {
            return self.reply(work.origin, Ok(found(value)));
        }
        if let Operation::Get { key, consistency: Consistency::Stale } = &work.request.operation
            && let Ok(value) = self.replicas[self.index(partition)].read_stale(now, key)
        {
            return self.reply(work.origin, Ok(found(value)));
        }
        if self.view.is_degraded(now) {
            return self.route_degraded(now, partition, work);
        }
        match next {
            Some(to) if self.keeps_time(now, &work, to) => {
                let deadline = now + work.deadline.since(now) / 2;
                self.forward(now, partition, record.epoch, to, Work { deadline, ..work });
            }
            Some(to) => self.forward(now, partition, record.epoch, to, work),
            None => self.wait(work),
        }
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
        let leads = requires(Rule::OnlyLeaderReadsBackups, self.view.is_leader());
        let may_read = leads && self.holds_in_sync(partition) && now < self.lease_until;
        if may_read { self.replicas[self.index(partition)].read_backup(now, key).ok() } else { None }
    }

    /// Whether this node's copy is in sync by the newest record that it knows.
    pub(super) fn holds_in_sync(&self, partition: PartitionId) -> bool {
        let record = &self.view.table[partition.index()];
        requires(Rule::LeaderReadsInSync, record.in_sync.contains(self.view.me.slot))
    }

    /// The next node for `work`: the leader, which forwards it if necessary, or the primary.
    fn next_hop(&self, now: Instant, work: &Work, primary: Option<NodeId>) -> Option<NodeId> {
        if work.hops >= limits::HOPS_MAX {
            return None;
        }
        let is_direct = match (&work.request.operation, work.path) {
            (Operation::Run(Attempt::Read | Attempt::First, _), _) => !self.detours.is_under_way(now),
            (Operation::Run(..), _) | (_, Path::Configured) => false,
            // Without a leader it waits here, so that a write is known not to have happened.
            (_, Path::Direct) => self.view.leader.is_some() && !self.detours.doubts_any(now),
        };
        let to = if self.relays(work) && !is_direct { self.view.leader } else { primary };
        to.filter(|&to| to != self.view.me && self.view.peer(to.slot) == Some(to))
    }

    /// Whether this node is a follower that passes `work` to the leader by its settings.
    fn relays(&self, work: &Work) -> bool {
        self.options.followers != FollowerMode::Route && work.hops == 0 && !self.view.is_leader()
    }

    /// Whether `work` goes past the leader to `to`, and keeps half of its time for a repeat through the leader.
    fn keeps_time(&self, now: Instant, work: &Work, to: NodeId) -> bool {
        let may_be_repeated = match work.request.operation {
            Operation::Run(..) => self.detours.doubts(now, to.slot) && !is_wait(work),
            _ => work.deadline.since(now) > lane::TIMEOUT / 2,
        };
        may_be_repeated && self.relays(work) && Some(to) != self.view.leader
    }

    /// Executes `work` on a partition that this node leads.
    fn execute(&mut self, now: Instant, partition: PartitionId, work: Work) {
        self.scans.note_request(now);
        let index = self.index(partition);
        let is_withheld = work.request.operation.is_write() && self.replicas[index].withholds_writes();
        if !self.replicas[index].is_serving() || is_withheld {
            return self.wait(work);
        }
        // A refusal is a read: it may depend only on committed data, which needs a lease to be current. Other writes
        // are safe without a lease. But a write that begins without a leader couldn't end.
        let may_begin = match work.request.operation.depends_on_state() {
            true if work.request.operation.is_write() => requires(Rule::RefusalsNeedLease, now < self.lease_until),
            true => now < self.lease_until,
            false => self.view.leader.is_some(),
        };
        if !may_begin {
            return self.wait(work);
        }
        let work = match &work.request.operation {
            Operation::Run(..) => return self.execute_run(now, partition, work, false),
            Operation::Get { .. } => Some(work),
            _ => self.runs.maybe_queue(partition, work),
        };
        let Some(work) = work else { return };
        match self.admit(now, index, &work) {
            Admission::Now => {}
            Admission::Soon => return self.wait(work),
            Admission::Never => {
                let bytes_max = self.options.memory_bytes_max_at(self.view.level);
                return self.reply(work.origin, Err(Error::MemoryFull { bytes_max }));
            }
        }
        match work.request.operation {
            Operation::Get { ref key, .. } => {
                let mut read = self.replicas[index].read(now, key);
                if read.is_err() && self.replicas[index].has_run_out(now, key) {
                    let unix_micros = self.unix_micros(now);
                    self.deletes_awaited.insert(partition);
                    self.with_replica(now, partition, |replica, out| {
                        replica.delete_expired(now, unix_micros, key, out);
                    });
                    read = self.replicas[index].read(now, key);
                }
                match read {
                    Ok(value) => {
                        self.note_use(now, index, key);
                        self.reply(work.origin, Ok(found(value)));
                    }
                    Err(replica::NotServing) => self.wait(work),
                }
            }
            _ => {
                let (id, unix_micros) = (self.begin_writing(now, &work), self.unix_micros(now));
                let Request { operation, once, .. } = work.request;
                self.with_replica(now, partition, |replica, out| {
                    replica.handle_idempotent_write(now, unix_micros, id, once, operation, out);
                });
            }
        }
    }

    /// Notes that `work` waits for a replica's answer, and returns the id for that.
    pub(super) fn begin_writing(&mut self, now: Instant, work: &Work) -> RequestId {
        let id = self.id_for(work.origin);
        self.note_in_flight(now, id, InFlight::Writing { origin: work.origin, deadline: work.answer_by() });
        id
    }

    pub(super) fn forward(&mut self, now: Instant, partition: PartitionId, epoch: Epoch, to: NodeId, work: Work) {
        let id = self.id_for(work.origin);
        let mut request = work.request.clone();
        let left = work.deadline.since(now);
        let theirs = left - ANSWER_TRAVELS_FOR.min(left / 4);
        request.timeout_ms = u32::try_from(theirs.as_millis()).unwrap_or(u32::MAX).max(1);
        let forward = Box::new(Forward { id, hops: work.hops + 1, epoch, request });
        let is_mine = to == self.view.me;
        let of_peer = || self.view.clocks.of_peer(now, to.slot).filter(|_| self.view.level >= Level::SECOND);
        let at = if is_mine { Some(now) } else { of_peer() };
        let message = match at {
            Some(Instant(at)) => ShardMessage::Asked { at, forward },
            None => ShardMessage::Forward(forward),
        };
        match is_wait(&work) {
            true => self.note_forwarded_wait(id, to, partition, &work),
            false => self.note_in_flight(now, id, InFlight::Forwarded { to, work: Box::new(work) }),
        }
        let message = PeerMessage::Shard(partition, message);
        self.outputs.push_back(match is_mine {
            true => ShardOutput::OtherShard(message),
            false => ShardOutput::to_peer(to, message),
        });
    }

    /// A message didn't fit into the queue to node `to`. A forwarded request in it never left this node and is refused.
    /// An answer is kept, because no node asks for it again. Senders repeat everything else.
    ///
    /// A request or an answer that is too large for any queue gets its client an error at once. So does the long answer to
    /// a read, which would take much memory here.
    pub fn handle_unsent(&mut self, to: NodeId, message: PeerMessage, until: Instant) {
        let is_long = message.as_long().is_some();
        let fits = is_long || encoded_bytes(&message).is_ok_and(|bytes| bytes <= MESSAGE_BYTES_MAX);
        let forward = match message {
            PeerMessage::Shard(_, ShardMessage::Forward(forward) | ShardMessage::Asked { forward, .. }) => forward,
            PeerMessage::Answer(id, AnswerMessage::Forwarded(_)) if !fits => {
                let error = Error::OutcomeUnknown("the answer is too large to be sent between nodes".to_owned());
                return self.answer_until(until, to, id, AnswerMessage::Forwarded(Err(error)));
            }
            PeerMessage::Answer(id, AnswerMessage::Forwarded(Ok(Response::Run(answer))))
                if is_long && answer.copies == 0 =>
            {
                self.discard(answer.replies);
                let error = Error::Busy(format!("too many long answers wait for {}", self.options.name(to.slot)));
                return self.answer_until(until, to, id, AnswerMessage::Forwarded(Err(error)));
            }
            PeerMessage::Answer(_, AnswerMessage::Forwarded(_) | AnswerMessage::Extended) => {
                return self.keep_unsent(to, message, until);
            }
            _ => return,
        };
        match self.in_flight.remove(&forward.id) {
            Some(InFlight::Forwarded { to, work }) => {
                let name = self.options.name(to.slot);
                let error = match fits {
                    true => Error::Busy(format!("the queue to {name} is full")),
                    false => Error::BadRequest(format!("the request is too large to be sent to {name}")),
                };
                self.reply(work.origin, Err(error));
            }
            // Other nodes were asked, too.
            Some(in_flight) => drop(self.in_flight.insert(forward.id, in_flight)),
            None => self.fail_forwarded_wait(forward.id),
        }
    }

    /// Whether a request that is read now may have waited until its client gave up.
    pub(super) fn may_have_waited(&self, now: Instant) -> bool {
        forbids(Rule::LateRequestsAreDropped, self.view.clocks.has_just_woken(now))
    }

    /// Handles a forwarded request. `at` is when it was forwarded, by this node's clock.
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
            && forward
                .request
                .operation
                .key()
                .is_some_and(|key| self.view.partition_of(key.as_bytes()).is_none_or(|of_key| of_key == partition));
        if !is_sound {
            self.reject("unsound_forward");
            return self.reply(origin, Err(Error::BadRequest("a node forwarded an invalid request".to_owned())));
        }
        if let Err(error) = self.check(&forward.request) {
            return self.reply(origin, Err(error));
        }
        if forward.request.operation.is_write() && at.is_none() && self.may_have_waited(now) {
            let detail = "the node that it was forwarded to was paused until a moment ago".to_owned();
            return self.reply(origin, Err(Error::DeadlineBefore(detail)));
        }
        if let Operation::Get { consistency: Consistency::Degraded, .. } | Operation::Run(Attempt::Degraded, _) =
            forward.request.operation
        {
            return self.answer_survivor(now, origin, partition, &forward);
        }
        let Forward { request, hops, epoch: epoch_min, .. } = forward;
        self.route(
            now,
            Work {
                origin,
                request,
                deadline,
                extended_at: None,
                moved_bytes: 0,
                path: Path::Configured,
                hops,
                epoch_min,
            },
        );
    }

    pub(super) fn wait(&mut self, work: Work) {
        // There may be so many that they would leave other requests no room.
        if is_wait(&work) {
            return self.reply(work.origin, Err(Error::Busy("it can't be served at the moment".to_owned())));
        }
        if self.waiting.len() >= self.options.requests_max {
            let error = Error::Busy(format!("{} requests are waiting", self.options.requests_max));
            return self.reply(work.origin, Err(error));
        }
        let key = work.request.operation.key().map_or(&[][..], |key| key.as_bytes());
        // Before a cluster is known, everything waits for the first news of it.
        self.waiting.push((self.view.partition_of(key).unwrap_or_default(), work));
    }

    /// Retries waiting requests: all of them if something has changed for all, or those for partitions that are served
    /// now. Thousands of requests may wait while hundreds of partitions begin to be served one by one.
    pub(super) fn maybe_retry(&mut self, now: Instant) {
        self.maybe_stir_after_packed_runs(now);
        let served = std::mem::take(&mut self.retry_in);
        let due = if std::mem::take(&mut self.retry) {
            std::mem::take(&mut self.waiting)
        } else if served.is_empty() {
            return;
        } else {
            self.waiting.extract_if(.., |(partition, _)| served.contains(partition)).collect()
        };
        for (_, work) in due {
            self.route(now, work);
        }
    }

    /// Answers a request: as an output for a client of this node, and as a message for another node.
    pub(super) fn reply(&mut self, origin: Origin, result: Result<Response, Error>) {
        match origin {
            Origin::Client(request) => self.outputs.push_back(ShardOutput::Reply { request, result }),
            Origin::Peer { node, id, until } => self.answer_until(until, node, id, AnswerMessage::Forwarded(result)),
        }
    }

    pub(super) fn answer(&mut self, to: NodeId, id: RequestId, answer: AnswerMessage) {
        self.answer_until(Instant::FAR, to, id, answer);
    }

    /// Sends an answer that is useless after `until`.
    pub(super) fn answer_until(&mut self, until: Instant, to: NodeId, id: RequestId, answer: AnswerMessage) {
        let message = PeerMessage::Answer(id, answer);
        self.outputs.push_back(match to == self.view.me {
            true => ShardOutput::OtherShard(message),
            false => ShardOutput::Peer { to, message, until },
        });
    }

    /// The requests in flight for which `is_wanted` holds, the oldest first.
    pub(super) fn in_flight_where(&self, is_wanted: impl Fn(&InFlight) -> bool) -> Vec<RequestId> {
        let wanted = self.in_flight.iter().filter(|(_, in_flight)| is_wanted(in_flight));
        let mut ids: Vec<RequestId> = wanted.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// The id under which a request is in flight. A request of this node's client has one already.
    pub(super) fn id_for(&mut self, origin: Origin) -> RequestId {
        match origin {
            Origin::Client(id) => id,
            Origin::Peer { .. } => self.new_id(),
        }
    }

    pub(super) fn note_in_flight(&mut self, now: Instant, id: RequestId, in_flight: InFlight) {
        if self.in_flight.is_empty() && self.sweep_at < now {
            self.sweep_at = now + SWEEP_EVERY;
        }
        self.in_flight.insert(id, in_flight);
    }

    /// The partition of `work`, if this node leads it and is busy with a large change.
    fn busy_with_large_change(&self, now: Instant, work: &Work) -> Option<PartitionId> {
        let partition = self.view.partition_of(work.request.operation.key()?.as_bytes())?;
        (self.owns(partition) && now < self.lease_until && self.replicas[self.index(partition)].is_busy())
            .then_some(partition)
    }

    fn why_not_served(&self, work: &Work) -> String {
        let Some(leader) = self.view.leader else { return "no leader is known".to_owned() };
        let key = work.request.operation.key().map_or(&[][..], |key| key.as_bytes());
        let Some(partition) = self.view.partition_of(key) else { return "this node knows no cluster yet".to_owned() };
        match self.view.primary(partition) {
            Some(primary) => format!(
                "{} leads {partition} and did not serve it in time (leader: {})",
                self.options.name(primary.slot),
                self.options.name(leader.slot)
            ),
            None => format!("{partition} has no primary at the moment"),
        }
    }

    /// Handles requests that were forwarded to a dead node. Reads are forwarded to another one, and the outcome of
    /// writes is unknown. A node that was let go still finishes its writes. They wait until another process is
    /// registered in its slot.
    pub(super) fn reroute_from_dead(&mut self, now: Instant) {
        let view = Arc::clone(&self.view);
        let is_gone = |to: NodeId, work: &Work| {
            let is_known = view.registered(to.slot) == Some(to);
            let answers = view.let_go.contains(to.slot) && work.request.operation.is_write();
            !is_known || !view.up.contains(to.slot) && !answers
        };
        self.reroute(now, is_gone, "went down while it worked on it");
    }

    /// A connection to or from the node in `slot` has broken, so a request or its answer may be lost. Those that can be repeated
    /// don't wait for their deadlines.
    pub fn handle_broken_stream(&mut self, now: Instant, slot: Slot) {
        // A node that stops closes its connections, and has answered.
        if self.view.let_go.contains(slot) {
            return;
        }
        self.reroute(now, |to, work| to.slot == slot && is_repeated(work), "may have got it when the connection broke");
    }

    /// Gives up the forwarded requests whose answers may never come. Reads are forwarded again.
    pub(super) fn reroute(&mut self, now: Instant, is_lost: impl Fn(NodeId, &Work) -> bool, why: &str) {
        for id in self.in_flight_where(|it| matches!(it, InFlight::Forwarded { to, work } if is_lost(*to, work))) {
            let Some(InFlight::Forwarded { to, work }) = self.in_flight.remove(&id) else { continue };
            // This is also true with an idempotency key. The write would be executed only once, but the refusal of a
            // second attempt would say nothing about the first. Clients know this when they retry.
            // A script may have killed the node, so its gateway decides even if it only reads.
            let has_script = super::runs::has_script(&work);
            if forbids(Rule::WritesAreForwardedOnce, work.request.operation.is_write() || has_script) {
                let name = self.options.name(to.slot);
                self.reply(work.origin, Err(Error::OutcomeUnknown(format!("{name} {why}"))));
            } else {
                self.route(now, *work);
            }
        }
    }

    /// Ends the repeats that wait here, because another history has begun. It may have their changes without their replies.
    pub(super) fn end_waiting_repeats(&mut self) {
        let is_repeat = |(_, work): &mut (_, Work)| {
            matches!(work.request.operation, Operation::Run(Attempt::Repeat | Attempt::LookUp, _))
        };
        for (_, work) in self.waiting.extract_if(.., is_repeat).collect::<Vec<_>>() {
            self.reply(work.origin, Err(Error::OutcomeUnknown("the cluster was recovered or founded anew".to_owned())));
        }
    }

    /// Answers overdue requests, and asks again for missing parts of others.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.sweep_at = now + SWEEP_EVERY;
        self.sweep_feed(now);
        self.sweep_degraded(now);
        self.sweep_unsent(now);
        self.sweep_turns(now);
        self.sweep_dropped_answers(now);
        // A sweep visits the whole capacity, which a burst of requests leaves large.
        self.in_flight.shrink_to(IN_FLIGHT_KEPT.max(4 * self.in_flight.len()));
        for id in self.in_flight_where(|in_flight| now >= in_flight.deadline()) {
            let Some(in_flight) = self.in_flight.remove(&id) else { continue };
            if let InFlight::Forwarded { work, .. } = &in_flight
                && (work.path == Path::Direct || matches!(work.request.operation, Operation::Run(..)))
            {
                self.detours.begin(now);
            }
            let detail = "the deadline passed while it was under way".to_owned();
            let error =
                if in_flight.is_write() { Error::OutcomeUnknown(detail) } else { Error::DeadlineBefore(detail) };
            self.reply(in_flight.origin(), Err(error));
        }
        self.retry |= self.waiting.iter().any(|(_, work)| now >= work.deadline);
        self.maybe_retry(now);
        self.sweep_gathers(now);
        self.sweep_censuses(now);
    }
}

/// Whether `work` is a read, or a write that its gateway can repeat.
pub(super) fn is_repeated(Work { request, .. }: &Work) -> bool {
    !request.operation.is_write() || request.once.is_some_and(|once| once.gateway_and_number().is_some())
}

/// The answer to a read.
pub(super) fn found(value: Option<Value>) -> Response {
    value.map_or(Response::NotFound, Response::Value)
}
