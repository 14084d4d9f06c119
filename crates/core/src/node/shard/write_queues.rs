//! The writes that wait at their primary, in the order of their arrival: behind a [turn](super::runs), because their
//! partition has too many uncommitted effects, or because the shard has done the work of one *round*.
//!
//! A round lasts until the shard's loop next looks at its queues. If a shard executed all pipelines as they arrive, the others
//! would wait in the links, before the acks, and where nobody can give them more time. So forwarded pipelines of reads wait here, too.
//!
//! A queued write has changed nothing, and its clock keeps running: copies remember an earlier attempt only for seconds.
//! If a run's time ends while its queue moves, it is refused as *kept busy*, and its gateway sends it again with new time.
//! The next run with its key then gets its place, so that no client starves.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jumpgate_types::api::{Error, Key, Operation};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Instant, PartitionId};
use jumpgate_types::redis::Attempt;

use super::ShardCore;
use super::hold_work::HOLD_WORK_MAX;
use super::in_flight::{Origin, Work};
use super::memory::stored_bytes;
use super::runs::{LONG_AFTER, kept_busy};
use crate::replica::Replica;

/// Under one hold of the lock, queued writes are begun until their keys and the hold's work add up to this.
const BEGUN_WORK_MAX: usize = HOLD_WORK_MAX / 2;
/// After this much work in one round, further pipelines are queued.
const ROUND_WORK_MAX: usize = 4 * HOLD_WORK_MAX;
/// A run with more steps is a pipeline.
const SHORT_RUN_STEPS_MAX: usize = 8;
/// The pause before more are begun, for a caller that doesn't use [`ShardCore::begin_queued_writes`].
const BEGUN_EVERY: Duration = Duration::from_millis(1);
/// A queued run is begun only with this much time left, so that its gateway hears of the extension before it gives up.
const NOTICE_TIME: Duration = Duration::from_millis(30);
/// Other writes get no extension. They keep this part of their time for their commit, so that their outcome is known.
const COMMIT_PART: u32 = 10;
/// A forwarded write that waits for commits keeps this part of its time for its refusal, which travels behind those changes.
const TRAVEL_PART: u32 = 4;
/// A queue that hasn't moved for this long waits for a fault to be mended, and not for other clients.
const QUEUE_STALLED_AFTER: Duration = Duration::from_secs(1);
/// The place of a refused run is kept for this long.
const PLACE_KEPT_FOR: Duration = Duration::from_millis(500);
/// Gateways limit the bytes of commands, and can't know what those replicate. While a shard's runs have this much more under
/// way, each partition has only [`SHARE_BYTES`] of uncommitted effects. So a partition that stalls stops no other.
const AMPLIFIED_BYTES_MAX: usize = 6 << 20;
const SHARE_BYTES: usize = 48 << 10;
/// One effect may have hundreds of rows, so the limit for effects doesn't bound the work before a commit.
const UNCOMMITTED_ROWS_MAX: usize = 4096;
/// The most bytes from other nodes that wait for commits. The requests of this node's clients count in its pool.
const FORWARDED_BYTES_MAX: usize = 16 << 20;

/// The queues of a shard's partitions. None is empty.
#[derive(Debug, Default)]
pub(super) struct WriteQueues {
    queues: BTreeMap<PartitionId, Queue>,
    count: usize,
    forwarded_bytes: usize,
    /// The partition whose first write is being begun, and so must not be queued again.
    beginning: Option<PartitionId>,
}

#[derive(Debug)]
struct Queue {
    /// Each write with the time that gives it its place: when it first came, or zero if it is urgent.
    writes: VecDeque<(Instant, Box<Work>)>,
    /// The places of refused runs by their keys, each with the time until which it is kept.
    kept_places: BTreeMap<Key, VecDeque<(Instant, Instant)>>,
    /// When a write last left the front, or the first one came.
    moved_at: Instant,
    is_behind_turn: bool,
}

impl Queue {
    /// The place for `work`, which arrives `now`.
    fn take_place(&mut self, now: Instant, work: &Work) -> Instant {
        if is_urgent(work) {
            return Instant::ZERO;
        }
        let key = work.request.operation.key().filter(|_| work.is_run());
        key.and_then(|key| self.kept_places.get_mut(key)?.pop_front()).map_or(now, |(place, _)| place)
    }

    /// The answer for a write that can't wait any longer at its `place`.
    fn refuse(&mut self, now: Instant, partition: PartitionId, place: Instant, work: &Work) -> Error {
        let comes_again = work.is_run() && !is_urgent(work);
        if let Some(key) = work.request.operation.key().filter(|_| comes_again) {
            self.kept_places.entry(key.clone()).or_default().push_back((place, now + PLACE_KEPT_FOR));
        }
        let is_moving = requires(Rule::StalledQueuesRefuse, now < self.moved_at + QUEUE_STALLED_AFTER);
        match self.is_behind_turn || is_moving && work.is_run() {
            true => kept_busy(partition),
            false => Error::Busy(format!("{partition} has too many writes in flight")),
        }
    }
}

impl WriteQueues {
    pub(super) const fn len(&self) -> usize {
        self.count
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds `work`, or returns it with its refusal.
    fn push(
        &mut self,
        now: Instant,
        partition: PartitionId,
        work: Box<Work>,
        is_behind_turn: bool,
    ) -> Option<(Box<Work>, Error)> {
        let new = || Queue { writes: VecDeque::new(), kept_places: BTreeMap::new(), moved_at: now, is_behind_turn };
        let queue = self.queues.entry(partition).or_insert_with(new);
        queue.is_behind_turn |= is_behind_turn;
        let bytes = forwarded_bytes(&work);
        let place = queue.take_place(now, &work);
        let nth = queue.writes.partition_point(|(other, _)| *other <= place);
        let is_full = bytes > 0 && self.forwarded_bytes >= FORWARDED_BYTES_MAX && nth > 0;
        if is_full && !queue.is_behind_turn && !is_urgent(&work) {
            let refusal = queue.refuse(now, partition, place, &work);
            return Some((work, refusal));
        }
        queue.writes.insert(nth, (place, work));
        self.count += 1;
        self.forwarded_bytes += bytes;
        None
    }

    /// Takes the first write of `partition`, with a refusal if it has too little time left.
    fn pop(&mut self, now: Instant, partition: PartitionId) -> Option<(Box<Work>, Option<Error>)> {
        let queue = self.queues.get_mut(&partition)?;
        let (place, work) = queue.writes.pop_front()?;
        queue.moved_at = now;
        let for_commit = Duration::from_millis((work.request.timeout_ms / COMMIT_PART).into()).min(2 * LONG_AFTER);
        let needs = if work.is_run() { NOTICE_TIME } else { for_commit }.max(travel_time(&work, queue.is_behind_turn));
        let refusal = (work.deadline < now + needs).then(|| queue.refuse(now, partition, place, &work));
        if queue.writes.is_empty() {
            self.queues.remove(&partition);
        }
        self.count -= 1;
        self.forwarded_bytes -= forwarded_bytes(&work);
        Some((work, refusal))
    }

    /// Removes the writes whose time is over, and returns their refusals.
    fn take_overdue(&mut self, now: Instant) -> Vec<(Origin, Error)> {
        let mut refusals = Vec::new();
        for (partition, queue) in &mut self.queues {
            queue.kept_places.retain(|_, places| {
                places.retain(|(_, until)| now < *until);
                !places.is_empty()
            });
            let is_behind_turn = queue.is_behind_turn;
            let is_overdue =
                |(_, work): &(Instant, Box<Work>)| now + travel_time(work, is_behind_turn) >= work.deadline;
            if !queue.writes.iter().any(is_overdue) {
                continue;
            }
            let overdue: VecDeque<_>;
            (overdue, queue.writes) = queue.writes.drain(..).partition(is_overdue);
            for (place, work) in overdue {
                self.forwarded_bytes -= forwarded_bytes(&work);
                refusals.push((work.origin, queue.refuse(now, *partition, place, &work)));
            }
        }
        self.queues.retain(|_, queue| !queue.writes.is_empty());
        self.count -= refusals.len();
        refusals
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Box<Work>> + use<> {
        std::mem::take(self).queues.into_values().flat_map(|queue| queue.writes).map(|(_, work)| work)
    }
}

/// Whether `work` goes before the others, because its gateway can't give it more time.
fn is_urgent(work: &Work) -> bool {
    forbids(Rule::SettlementsAndRepeatsGoFirst, work.is_settlement() || work.is_repeat())
}

/// The time that `work` keeps for the way back of its refusal or extension, because the links may be full.
fn travel_time(work: &Work, is_behind_turn: bool) -> Duration {
    let travels = work.hops > 0 && !is_urgent(work) && (!is_behind_turn || is_pipeline(work));
    Duration::from_millis(if travels { work.request.timeout_ms / TRAVEL_PART } else { 0 }.into())
}

fn is_pipeline(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if run.steps.len() > SHORT_RUN_STEPS_MAX)
}

fn forwarded_bytes(work: &Work) -> usize {
    match (work.origin, &work.request.operation) {
        (Origin::Client(_), _) => 0,
        (_, Operation::Run(_, run)) => run.bytes(),
        (_, other) => stored_bytes(other),
    }
}

impl ShardCore {
    /// Returns `work` if it may begin at the replica at `index`. Otherwise queues or refuses it.
    #[inline]
    pub(super) fn maybe_queue(&mut self, now: Instant, index: usize, work: Box<Work>) -> Option<Box<Work>> {
        let is_free = self.turns.is_empty() && self.queues.is_empty() && !self.is_congested(&self.replicas[index]);
        if is_free { Some(work) } else { self.queue_unless_free(now, self.replicas.partition_at(index), work) }
    }

    /// Whether `work` is a pipeline that waits for a later round. A partition that takes no writes has its own reason to
    /// queue them, and goes on reading.
    #[inline]
    pub(super) fn awaits_round(&self, partition: PartitionId, work: &Work) -> bool {
        let Operation::Run(attempt, _) = &work.request.operation else { return false };
        is_pipeline(work)
            && (*attempt == Attempt::First || *attempt == Attempt::Read && work.hops > 0)
            && (self.hold_work.in_round() >= ROUND_WORK_MAX || self.queues.queues.contains_key(&partition))
            && self.queues.beginning != Some(partition)
            && self.takes_writes(partition)
    }

    /// Queues `work`, or refuses it if the queues are full.
    pub(super) fn queue(&mut self, now: Instant, partition: PartitionId, work: Box<Work>) {
        if let Some((work, refusal)) = self.queues.push(now, partition, work, self.turns.is_taken(partition)) {
            self.outbox.reply(work.origin, Err(refusal));
        }
    }

    #[inline]
    fn is_congested(&self, replica: &Replica) -> bool {
        replica.has_full_tail()
            || replica.is_committing_rows(UNCOMMITTED_ROWS_MAX)
            || self.in_flight.amplified_bytes() >= AMPLIFIED_BYTES_MAX && replica.is_committing(SHARE_BYTES)
    }

    fn queue_unless_free(&mut self, now: Instant, partition: PartitionId, work: Box<Work>) -> Option<Box<Work>> {
        let replica = &self.replicas[partition];
        let must_wait = match self.turns.is_taken(partition) {
            true => work.is_run() || is_enforced(Rule::WritesAwaitTheTurn),
            false => {
                forbids(Rule::WritesAwaitCommits, self.is_congested(replica) && work.request.operation.is_write())
                    || self.queues.beginning != Some(partition) && self.queues.queues.contains_key(&partition)
            }
        };
        if !must_wait {
            return Some(work);
        }
        let is_done = work.is_repeat() && work.request.once.is_some_and(|once| replica.has_replies_for(&once));
        if forbids(Rule::StoredRepliesSkipTheQueue, is_done) && self.maybe_answer_repeat(now, partition, &work) {
            return None;
        }
        self.queue(now, partition, work);
        None
    }

    /// The number of writes that wait for a turn, or for earlier writes to be committed.
    #[must_use]
    pub const fn queued_writes(&self) -> usize {
        self.queues.len()
    }

    /// Whether [`Self::begin_queued_writes`] has something to do.
    #[must_use]
    #[inline]
    pub fn has_ready_writes(&self) -> bool {
        !self.queues.is_empty() && self.ready_queue().is_some()
    }

    /// Begins a round, and as many queued writes as one hold of the lock allows. [`Self::handle_timeout`] does that, too,
    /// but later.
    #[inline]
    pub fn begin_queued_writes(&mut self, now: Instant) {
        self.hold_work.begin_round();
        if !self.queues.is_empty()
            && let Some(partition) = self.ready_queue()
        {
            self.resume_writes(now, partition, true);
        }
    }

    /// Of the queues that may go on, the one that has stood still longest.
    fn ready_queue(&self) -> Option<PartitionId> {
        let ready = self.queues.queues.iter().filter(|(partition, _)| self.takes_writes(**partition));
        ready.min_by_key(|(_, queue)| queue.moved_at).map(|(partition, _)| *partition)
    }

    /// A partition that this node has stopped to lead takes its writes, too, and passes them on.
    fn takes_writes(&self, partition: PartitionId) -> bool {
        !self.turns.is_taken(partition)
            && !self
                .replicas
                .of(partition)
                .is_some_and(|replica| replica.awaits_commits() || self.is_congested(replica))
    }

    /// Makes a sweep due soon if queued writes may begin.
    #[inline]
    pub(super) fn schedule_queued_writes(&mut self, now: Instant) {
        if self.has_ready_writes() {
            self.sweep_at = self.sweep_at.min(now + BEGUN_EVERY);
        }
    }

    /// Begins the queued writes of `partition`, for as long as it takes them. Expired keys go first, and with
    /// `removes_fields` expired fields: neither is removed while writes wait, so a flood would keep them for ever.
    pub(super) fn resume_writes(&mut self, now: Instant, partition: PartitionId, removes_fields: bool) {
        self.queues.beginning = Some(partition);
        if removes_fields {
            self.remove_expired_fields(now, self.replicas.index_of(partition));
        }
        if self.replicas.of(partition).is_some_and(|replica| replica.table().next_deadline() <= now) {
            let unix_micros = self.unix_micros(now);
            self.with_replica(now, partition, |replica, out| replica.handle_timeout(now, unix_micros, out));
        }
        let mut keys = 0;
        while self.takes_writes(partition)
            && requires(Rule::HoldsAreBounded, keys == 0 || keys + self.hold_work() < BEGUN_WORK_MAX)
            && let Some((mut work, refusal)) = self.queues.pop(now, partition)
        {
            keys += if let Operation::Batch(parts) = &work.request.operation { parts.len() } else { 1 };
            if let Some(refusal) = refusal {
                self.outbox.reply(work.origin, Err(refusal));
                continue;
            }
            // A turn is normally extended after `LONG_AFTER`. In a long queue, that would be just too late for each
            // script. Any other run would have too little time for its commit, and end with an unknown outcome.
            if work.is_run() && work.deadline < now + 5 * LONG_AFTER + travel_time(&work, true) {
                self.outbox.extend_deadline(now, &mut work);
            }
            self.route(now, work);
        }
        self.queues.beginning = None;
        if let Some(queue) = self.queues.queues.get_mut(&partition) {
            queue.is_behind_turn = self.turns.is_taken(partition);
        }
        self.maybe_retry(now);
    }

    /// Refuses overdue writes, and goes on with a queue.
    pub(super) fn sweep_queues(&mut self, now: Instant) {
        for (origin, refusal) in self.queues.take_overdue(now) {
            self.outbox.reply(origin, Err(refusal));
        }
        if self.hold_work() < BEGUN_WORK_MAX {
            self.begin_queued_writes(now);
        }
    }
}
