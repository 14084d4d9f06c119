//! Handling requests: they are executed, forwarded, delayed or refused, and answered at their deadline at the latest.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::lane;
use jumpgate_types::api::{
    BatchPart, Change, Consistency, ContentType, Error, Idempotency, Key, KeySpace, Operation, Request, Response, Value,
};
use jumpgate_types::base::rule::{Rule, forbids, holds, requires};
use jumpgate_types::base::{
    Epoch, FollowerMode, Instant, KeyHash, Level, NodeId, PartitionId, RequestId, ShardId, SlotSet, limits,
};
use jumpgate_types::codec::encoded_bytes;
use jumpgate_types::codec::frame::MESSAGE_BYTES_MAX;
use jumpgate_types::redis::{Attempt, Run};

use super::memory::Admission;
use super::runs::only_reads_keys;
use super::waiters::is_wait;
use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, Forward, PeerMessage, ShardMessage};
use crate::replica;
use crate::replica::Replica;

/// The receiver of a forwarded request gives up this much earlier than the sender, at most by a quarter of the time
/// left. So its answer that it never began a write arrives before the sender has to report an unknown outcome.
const ANSWER_TRAVELS_FOR: Duration = SWEEP_EVERY.saturating_mul(3);
/// How long runs go through the leader after a direct request got no answer. The link to its primary may be broken.
const DETOUR_FOR: Duration = Duration::from_secs(5);
/// For this long after that, a run that goes straight to its primary keeps half of its time for the way through the leader.
/// Other runs don't, because they would lose their place in a busy partition's queue. A `Get` or `Put` goes through the leader.
const DOUBT_FOR: Duration = Duration::from_secs(60);
/// The capacity that the map of requests in flight keeps when it shrinks.
const IN_FLIGHT_KEPT: usize = 512;

impl ShardCore {
    pub(super) fn check(&self, request: &Request) -> Result<(), Error> {
        let options = &self.options;
        if let Some(key) = request.operation.key().filter(|key| self.is_too_long(key)) {
            let (bytes, most) = (key.name().len(), options.key_bytes_max);
            return Err(Error::BadRequest(format!("the key has {bytes} bytes; at most {most} are allowed")));
        }
        match &request.operation {
            operation if value_bytes(operation) > options.value_bytes_max => {
                let bytes = value_bytes(operation) as u64;
                Err(Error::ValueTooLarge { bytes, bytes_max: options.value_bytes_max as u64 })
            }
            Operation::Change { key, change: Change::Rewrite { expiry_of, .. }, .. } if expiry_of != key => {
                Err(foreign_expiry(expiry_of))
            }
            Operation::Put { key, .. } | Operation::Change { key, .. } if !key.is_storable() => Err(no_value()),
            Operation::Delete { key, .. } if !key.is_storable() && key.whole_database().is_none() => Err(no_value()),
            operation if brings_head(operation) => {
                Err(Error::BadRequest("only Redis' commands write a collection".to_owned()))
            }
            Operation::Batch(parts) => self.check_batch(parts),
            Operation::Run(attempt, run) if !is_sound_run(*attempt, run, request.once) => {
                Err(Error::BadRequest("a run needs a step, and a gateway's idempotency key if it may write".to_owned()))
            }
            list @ Operation::List { .. } if list.level() > self.view.level => match self.view.settings {
                Some(_) => Err(needs_upgrade()),
                None => Err(Error::NoQuorum("this node knows no cluster yet".to_owned())),
            },
            Operation::List { limit, .. } if *limit == 0 || *limit as usize > limits::PAGE_ITEMS_MAX => {
                let most = limits::PAGE_ITEMS_MAX;
                Err(Error::BadRequest(format!("limit is {limit}; a page has 1 to {most} keys")))
            }
            _ if self.requests() >= options.requests_max => {
                Err(Error::Busy(format!("{} requests are waiting", options.requests_max)))
            }
            _ => Ok(()),
        }
    }

    /// Whether `key` is beyond the configured limit. That holds only for the main key space.
    #[inline]
    fn is_too_long(&self, key: &Key) -> bool {
        let most = self.options.key_bytes_max;
        key.as_bytes().len() > most && key.space() == KeySpace::Main && key.name().len() > most
    }

    /// The number of requests that wait for anything.
    fn requests(&self) -> usize {
        self.in_flight.len() + self.waiting.len() + self.gathers.len() + self.runs.queued
    }

    /// Executes, forwards, delays or refuses `work`. Each way ends in [`Self::reply`], now or later.
    pub(super) fn route(&mut self, now: Instant, work: Work) {
        if now >= work.deadline {
            let error = Error::DeadlineBefore(self.why_not_served(&work));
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
            (Operation::Run(Attempt::Read | Attempt::First, _), _) => now >= self.runs.detour_until,
            (Operation::Run(..), _) | (_, Path::Configured) => false,
            // Without a leader it waits here, so that a write is known not to have happened.
            (_, Path::Direct) => self.view.leader.is_some() && !self.doubts_links(now),
        };
        let to = if self.relays(work) && !is_direct { self.view.leader } else { primary };
        to.filter(|&to| to != self.view.me && self.view.peer(to.slot) == Some(to))
    }

    /// Whether this node is a follower that passes `work` to the leader by its settings.
    fn relays(&self, work: &Work) -> bool {
        self.options.followers != FollowerMode::Route && work.hops == 0 && !self.view.is_leader()
    }

    /// Whether a request that went past the leader has lately got no answer.
    fn doubts_links(&self, now: Instant) -> bool {
        let detour_until = self.runs.detour_until;
        detour_until != Instant::ZERO && now < detour_until + DOUBT_FOR
    }

    /// Whether `work` goes past the leader to `to`, and keeps half of its time for a repeat through the leader.
    fn keeps_time(&self, now: Instant, work: &Work, to: NodeId) -> bool {
        let may_be_repeated = match work.request.operation {
            Operation::Run(..) => self.doubts_links(now) && !is_wait(work),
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
                let bytes_max = self.options.memory_bytes_max;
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
        let passed_on_at = at.filter(|_| holds(Rule::LateRequestsAreDropped)).map_or(now, |at| at.min(now));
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
            Work { origin, request, deadline, is_extended: false, path: Path::Configured, hops, epoch_min },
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
    fn answer_until(&mut self, until: Instant, to: NodeId, id: RequestId, answer: AnswerMessage) {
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
    fn id_for(&mut self, origin: Origin) -> RequestId {
        match origin {
            Origin::Client(id) => id,
            Origin::Peer { .. } => self.new_id(),
        }
    }

    fn note_in_flight(&mut self, now: Instant, id: RequestId, in_flight: InFlight) {
        if self.in_flight.is_empty() && self.sweep_at < now {
            self.sweep_at = now + SWEEP_EVERY;
        }
        self.in_flight.insert(id, in_flight);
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
        let gone = self
            .in_flight_where(|in_flight| matches!(in_flight, InFlight::Forwarded { to, work } if is_gone(*to, work)));
        for id in gone {
            let Some(InFlight::Forwarded { to, work }) = self.in_flight.remove(&id) else { continue };
            // This is also true with an idempotency key. The write would be executed only once, but the refusal of a
            // second attempt would say nothing about the first. Clients know this when they retry.
            // A script may have killed the node, so its gateway decides even if it only reads.
            let has_script = super::runs::has_script(&work);
            if forbids(Rule::WritesAreForwardedOnce, work.request.operation.is_write() || has_script) {
                let name = self.options.name(to.slot);
                self.reply(work.origin, Err(Error::OutcomeUnknown(format!("{name} went down while it worked on it"))));
            } else {
                self.route(now, *work);
            }
        }
    }

    /// A direct request got no answer, so the next ones go through the leader.
    pub(super) fn begin_detour(&mut self, now: Instant) {
        self.runs.detour_until = now + DETOUR_FOR;
    }

    /// Answers overdue requests, and asks again for missing parts of others.
    pub(super) fn sweep(&mut self, now: Instant) {
        self.sweep_at = now + SWEEP_EVERY;
        self.sweep_feed(now);
        self.sweep_degraded(now);
        self.sweep_unsent(now);
        self.sweep_turns(now);
        // A sweep visits the whole capacity, which a burst of requests leaves large.
        self.in_flight.shrink_to(IN_FLIGHT_KEPT.max(4 * self.in_flight.len()));
        for id in self.in_flight_where(|in_flight| now >= in_flight.deadline()) {
            let Some(in_flight) = self.in_flight.remove(&id) else { continue };
            if let InFlight::Forwarded { work, .. } = &in_flight
                && (work.path == Path::Direct || matches!(work.request.operation, Operation::Run(..)))
            {
                self.begin_detour(now);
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

fn is_sound_run(attempt: Attempt, run: &Run, once: Option<Idempotency>) -> bool {
    let is_of_gateway = once.is_some_and(|once| once.gateway_and_number().is_some());
    !run.steps.is_empty() && (is_of_gateway || attempt.is_read())
}

fn needs_upgrade() -> Error {
    Error::BadRequest("this works only after the cluster's upgrade is finished (jumpgate upgrade --finish)".to_owned())
}

fn no_value() -> Error {
    Error::BadRequest("this key is internal, and has no value".to_owned())
}

/// The answer to a read.
pub(super) fn found(value: Option<Value>) -> Response {
    value.map_or(Response::NotFound, Response::Value)
}

// ---- in flight ------------------------------------------------------------------------------------------------------
// Requests that a shard works on, and their origins.

/// How a follower passes a `Get` or a `Put` to its primary. A run always takes the direct path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// As [`FollowerMode`] says.
    Configured,
    /// Past the leader, while that works. The caller must repeat a request that fails before its time is over.
    Direct,
}

/// A request and its origin.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) origin: Origin,
    pub(super) request: Request,
    /// It isn't begun after this time. That holds even if it `is_extended`.
    pub(super) deadline: Instant,
    pub(super) is_extended: bool,
    pub(super) path: Path,
    pub(super) hops: u8,
    pub(super) epoch_min: Epoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Client(RequestId),
    Peer { node: NodeId, id: RequestId, until: Instant },
}

/// A request that waits for a replica or another node.
#[derive(Debug)]
pub(super) enum InFlight {
    /// A write that waits for a commit in this shard.
    Writing { origin: Origin, deadline: Instant },
    /// A request that another node handles.
    Forwarded { to: NodeId, work: Box<Work> },
    /// Without a quorum: a read that was sent to all surviving copies. `asked` has the nodes that haven't refused.
    Survivors { work: Box<Work>, partition: PartitionId, asked: SlotSet, ask_again_at: Instant, gives_up_at: Instant },
}

impl InFlight {
    pub(super) fn deadline(&self) -> Instant {
        match self {
            Self::Writing { deadline, .. } => *deadline,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.answer_by(),
        }
    }

    pub(super) const fn origin(&self) -> Origin {
        match self {
            Self::Writing { origin, .. } => *origin,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.origin,
        }
    }

    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Writing { .. } => true,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.request.operation.is_write(),
        }
    }
}

// ---- reads at once --------------------------------------------------------------------------------------------------
// Reads that need no request: this node leads the partition, and can answer at once. Most reads are like that, and a request
// would cost more than they do.

impl ShardCore {
    /// The value of `key`, as for a linearizable read. `None` if that needs a [request](Self::handle_request).
    pub fn read_at_once(&mut self, now: Instant, key: &Key) -> Option<Option<Value>> {
        let index = self.place_led(now, key)?;
        let value = self.replicas[index].read(now, key).ok()?;
        self.scans.note_request(now);
        self.note_use(now, index, key);
        Some(value)
    }

    /// Like [`Self::read_at_once`], for the `keys` at the indices `nths`. Their cache misses overlap. Puts each value
    /// into `found`, at the index of its key.
    pub fn read_all_at_once(
        &mut self,
        now: Instant,
        keys: &[&Key],
        nths: impl Iterator<Item = usize>,
        found: &mut [Option<Option<Value>>],
    ) {
        let led: Vec<(usize, usize)> = nths.filter_map(|nth| Some((nth, self.place_led(now, keys[nth])?))).collect();
        if led.is_empty() {
            return;
        }
        self.scans.note_request(now);
        let places: Vec<(&Replica, &Key)> =
            led.iter().map(|(nth, index)| (&self.replicas[*index], keys[*nth])).collect();
        for ((nth, _), value) in led.iter().zip(Replica::read_all(now, &places)) {
            found[*nth] = value.ok();
        }
        for (nth, index) in led.into_iter().filter(|(nth, _)| found[*nth].is_some()) {
            self.note_use(now, index, keys[nth]);
        }
    }

    /// The index of the replica that answers reads of `key`. The conditions are those of a request.
    fn place_led(&mut self, now: Instant, key: &Key) -> Option<usize> {
        if now >= self.lease_until
            || self.view.is_degraded(now)
            || self.is_too_long(key)
            || key.level() > self.view.level
        {
            return None;
        }
        let partition = self.view.partition_of(key.as_bytes()).filter(|partition| self.owns(*partition))?;
        self.catch_up(now, partition);
        let leads = self.view.primary(partition) == Some(self.view.me) && !self.view.table[partition.index()].is_lost();
        leads.then(|| self.index(partition))
    }
}

// ---- atomic batches -------------------------------------------------------------------------------------------------
// Checks of atomic batches: what one partition can do as a whole.

impl ShardCore {
    /// Whether a batch is within the limits, and has each key once.
    fn check_batch(&self, parts: &[BatchPart]) -> Result<(), Error> {
        let options = &self.options;
        let mut keys = BTreeSet::new();
        let twice = parts.iter().find(|part| !keys.insert(part.key.as_bytes()));
        let too_long = parts.iter().filter(|part| self.is_too_long(&part.key)).map(|part| part.key.name().len()).max();
        let foreign = parts.iter().find_map(|part| match &part.change {
            Some(Change::Rewrite { expiry_of, .. }) if !keys.contains(expiry_of.as_bytes()) => Some(expiry_of),
            _ => None,
        });
        if parts.is_empty() || parts.len() > limits::BATCH_OPS_MAX {
            let most = limits::BATCH_OPS_MAX;
            Err(Error::BadRequest(format!("an atomic batch has 1 to {most} operations, and this one {}", parts.len())))
        } else if let Some(part) = twice {
            Err(Error::BadRequest(format!("an atomic batch has each key once, and this one has {} twice", part.key)))
        } else if let Some(longest) = too_long {
            let most = options.key_bytes_max;
            Err(Error::BadRequest(format!("a key has {longest} bytes; at most {most} are allowed")))
        } else if !parts.iter().all(|part| part.key.is_storable()) {
            Err(no_value())
        } else if let Some(key) = foreign {
            Err(foreign_expiry(key))
        } else if self.requests() >= options.requests_max {
            Err(Error::Busy(format!("{} requests are waiting", options.requests_max)))
        } else {
            Ok(())
        }
    }

    /// Checks that all keys of a batch are in `partition`. Keys of different partitions can't change atomically.
    fn check_places(&self, partition: PartitionId, operation: &Operation) -> Result<(), Error> {
        let Operation::Batch(parts) = operation else { return Ok(()) };
        // Key spaces may share a partition, but only by chance.
        let space = parts.first().map(|part| part.key.space()).unwrap_or_default();
        if parts.iter().any(|part| part.key.space() != space) {
            return Err(Error::BadRequest("an atomic batch has keys of one database, or of none".to_owned()));
        }
        if space == KeySpace::Main && self.view.key_hash() == Some(KeyHash::Xxh3) {
            let why = "this cluster was founded by 0.1.0, and can't keep keys together: atomic batches need a new one";
            return Err(Error::BadRequest(why.to_owned()));
        }
        let first = parts.first().map(|part| part.key.as_str()).unwrap_or_default();
        let elsewhere = parts.iter().find(|part| self.view.partition_of(part.key.as_bytes()) != Some(partition));
        elsewhere.map_or(Ok(()), |other| {
            let other = &other.key;
            Err(Error::BadRequest(format!(
                "{first} and {other} are in different partitions; keys with the same {{tag}} can change together"
            )))
        })
    }
}

/// The bytes that an operation brings for values. Those of a batch count together, because they travel in one message.
fn value_bytes(operation: &Operation) -> usize {
    let of = |change: &Change| change.value().map_or(0, |value| value.len());
    match operation {
        Operation::Put { value, .. } => value.len(),
        Operation::Change { change, .. } => of(change),
        Operation::Batch(parts) => parts.iter().filter_map(|part| part.change.as_ref()).map(of).sum(),
        Operation::Get { .. } | Operation::Delete { .. } | Operation::List { .. } | Operation::Run(..) => 0,
    }
}

/// Whether an operation would store the head of a collection. Two heads must never name the same rows.
fn brings_head(operation: &Operation) -> bool {
    let is_head = |kind: &Option<ContentType>| kind.as_ref().is_some_and(|kind| kind.collection().is_some());
    let in_change = |change: &Change| match change {
        Change::Put { content_type, .. } | Change::Rewrite { content_type, .. } => is_head(content_type),
        _ => false,
    };
    match operation {
        Operation::Put { content_type, .. } => is_head(content_type),
        Operation::Change { change, .. } => in_change(change),
        Operation::Batch(parts) => parts.iter().filter_map(|part| part.change.as_ref()).any(in_change),
        Operation::Get { .. } | Operation::Delete { .. } | Operation::List { .. } | Operation::Run(..) => false,
    }
}

/// Only the keys of a write are known to be in its partition.
fn foreign_expiry(key: &Key) -> Error {
    Error::BadRequest(format!("a value can't take the expiry of {key}, which the write doesn't name"))
}

// ---- without a quorum -----------------------------------------------------------------------------------------------
// Without a quorum, surviving copies answer reads, marked as degraded, and writes are refused.
//
// This begins when there has been no leader for longer than an election takes
// (`View::is_degraded`). Earlier requests wait until then.
//
// ```text
// read ──▶ my record has this node in sync ──▶ answered from here, uncommitted writes included
//     └──▶ otherwise                       ──▶ asks all other in-sync copies of the record; the first answer counts
//                                               no answer: the partition is unavailable, never empty
// write ─▶ refused: it did not happen
// ```
//
// A replica may answer if its node's last record has it in sync, and its table is complete
// (`Replica::holds_all`). It has every write that was acknowledged under that
// record. It may also have writes that the next leader drops, and the record may be outdated if its node was cut off
// before. So every such answer is marked.
//
// A node that is asked answers from its own copy or refuses, so a read takes at most one hop.

/// How long a read waits for survivors. Dead nodes never answer.
pub(super) const SURVIVORS_AWAITED_FOR: Duration = Duration::from_secs(1);
/// When they are asked again. A connection may have broken with the request in it.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl ShardCore {
    /// Answers `work` on a partition of this shard without a quorum, now or later.
    fn route_degraded(&mut self, now: Instant, partition: PartitionId, work: Work) {
        let needs_primary = matches!(&work.request.operation, Operation::Run(_, run) if !only_reads_keys(run));
        if work.request.operation.is_write() || needs_primary {
            let what = if work.request.operation.is_write() { "written" } else { "read for certain" };
            let error = Error::NoQuorum(format!("nothing can be {what} until there is one again"));
            return self.reply(work.origin, Err(error));
        }
        if let Some(response) = self.read_survivor(now, partition, &work.request.operation) {
            return self.reply(work.origin, Ok(response));
        }
        let others = self.view.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        let others = others.without(self.view.me.slot);
        if others.is_empty() || work.hops >= limits::HOPS_MAX {
            let error = self.no_survivor(partition);
            return self.reply(work.origin, Err(error));
        }
        let id = self.id_for(work.origin);
        let gives_up_at = work.deadline.min(now + SURVIVORS_AWAITED_FOR);
        let work = Box::new(work);
        self.note_in_flight(
            now,
            id,
            InFlight::Survivors { work, partition, asked: others, ask_again_at: now, gives_up_at },
        );
        self.ask_survivors(now, id);
    }

    /// Answers a node that has no quorum either.
    fn answer_survivor(&mut self, now: Instant, origin: Origin, partition: PartitionId, forward: &Forward) {
        // A node that knows a newer epoch also knows a newer in-sync set.
        let is_current =
            self.owns(partition) && self.view.record(partition).is_some_and(|record| record.epoch >= forward.epoch);
        if is_current {
            self.catch_up(now, partition);
        }
        let response = if is_current { self.read_survivor(now, partition, &forward.request.operation) } else { None };
        let result = response.ok_or_else(|| self.no_survivor(partition));
        self.reply(origin, result);
    }

    /// Handles the answer of a node that was asked. An error means only that this node can't answer.
    pub(super) fn on_survivor_answered(&mut self, id: RequestId, from: NodeId, result: Result<Response, Error>) {
        let is_registered = self.view.registered(from.slot) == Some(from);
        let Some(InFlight::Survivors { asked, partition, .. }) = self.in_flight.get_mut(&id) else { return };
        if !is_registered || !asked.contains(from.slot) {
            return;
        }
        let partition = *partition;
        if result.is_err() {
            asked.remove(from.slot);
            if !asked.is_empty() {
                return;
            }
        }
        if let Some(in_flight) = self.in_flight.remove(&id) {
            let result = result.map_err(|_| self.no_survivor(partition));
            self.reply(in_flight.origin(), result);
        }
    }

    /// Retries requests that were sent to a lost leader, and ends those without an answer.
    fn sweep_degraded(&mut self, now: Instant) {
        let is_degraded = self.view.is_degraded(now);
        self.retry |= is_degraded && !self.waiting.is_empty();
        let late = self.in_flight_where(|in_flight| match in_flight {
            InFlight::Forwarded { work, .. } => is_degraded && !work.request.operation.is_write(),
            InFlight::Survivors { gives_up_at, .. } => now >= *gives_up_at,
            InFlight::Writing { .. } => false,
        });
        let again = self.in_flight_where(|in_flight| match in_flight {
            InFlight::Survivors { gives_up_at, ask_again_at, .. } => (*ask_again_at..*gives_up_at).contains(&now),
            InFlight::Forwarded { .. } | InFlight::Writing { .. } => false,
        });
        for id in late {
            match self.in_flight.remove(&id) {
                Some(InFlight::Survivors { work, partition, .. }) if is_degraded || now >= work.deadline => {
                    let error = self.no_survivor(partition);
                    self.reply(work.origin, Err(error));
                }
                // There is a leader again, or the former one is gone.
                Some(InFlight::Survivors { work, .. } | InFlight::Forwarded { work, .. }) => {
                    self.route(now, *work);
                }
                _ => {}
            }
        }
        again.into_iter().for_each(|id| self.ask_survivors(now, id));
    }

    /// The error if no copy answers. It names the nodes, and can't be taken for an empty answer.
    pub(super) fn no_survivor(&self, partition: PartitionId) -> Error {
        let holders = self.view.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        let names: Vec<&str> = holders.iter().map(|slot| self.options.name(slot)).collect();
        let detail = format!("there is no quorum, and none of its copies answers ({})", names.join(", "));
        Error::Unavailable { partition, detail }
    }

    /// What the copy on this node holds, if it may answer.
    fn read_survivor(&mut self, now: Instant, partition: PartitionId, operation: &Operation) -> Option<Response> {
        if let Operation::Run(_, run) = operation {
            return self.execute_degraded(now, partition, run).map(Response::Run);
        }
        let key: &Key = operation.key()?;
        let found = self.replicas[self.index(partition)].read_degraded(now, key).ok()?;
        Some(found.map_or(Response::NotFoundDegraded, Response::Value))
    }

    fn ask_survivors(&mut self, now: Instant, id: RequestId) {
        let view = std::sync::Arc::clone(&self.view);
        let Some(InFlight::Survivors { work, partition, asked, ask_again_at, .. }) = self.in_flight.get_mut(&id) else {
            return;
        };
        *ask_again_at = now + ASK_AGAIN_AFTER;
        let Some(key) = work.request.operation.key() else { return };
        let operation = match &work.request.operation {
            Operation::Run(_, run) => Operation::Run(Attempt::Degraded, Arc::clone(run)),
            _ => Operation::Get { key: key.clone(), consistency: Consistency::Degraded },
        };
        let timeout_ms = u32::try_from(work.deadline.since(now).as_millis()).unwrap_or(u32::MAX).max(1);
        let epoch = view.record(*partition).map(|record| record.epoch).unwrap_or_default();
        let request = Request::new(operation, timeout_ms);
        let forward = Box::new(Forward { id, hops: work.hops + 1, epoch, request });
        for to in asked.iter().filter_map(|slot| view.registered(slot)) {
            let message = PeerMessage::Shard(*partition, ShardMessage::Forward(forward.clone()));
            self.outputs.push_back(ShardOutput::to_peer(to, message));
        }
    }
}

// ---- unsent answers -------------------------------------------------------------------------------------------------
// Answers that didn't fit into the queue to the node that has asked.
//
// A queue has room for a few large values, and twenty reads of such values through one follower need more. No node
// asks for an answer again, so the client would wait until its deadline and not learn the outcome of a write. So
// answers are kept and sent again at every sweep. They are dropped when their receiver is gone or has stopped waiting.
// Late answers would only block the queue for others.

impl ShardCore {
    /// Keeps an answer for the next sweep. If too many are kept, the oldest is dropped, because its receiver gives up
    /// first.
    fn keep_unsent(&mut self, to: NodeId, answer: PeerMessage, until: Instant) {
        if self.unsent.len() >= self.options.requests_max {
            self.unsent.pop_front();
        }
        self.unsent.push_back((to, answer, until));
    }

    /// Sends the kept answers again. Those that still don't fit come back in the same order.
    fn sweep_unsent(&mut self, now: Instant) {
        for (to, message, until) in std::mem::take(&mut self.unsent) {
            if now < until && self.view.up.contains(to.slot) && self.view.peer(to.slot) == Some(to) {
                self.outputs.push_back(ShardOutput::Peer { to, message, until });
            }
        }
    }
}
