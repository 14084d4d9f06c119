//! Runs at their primary: short ones under the shard's lock, and all others in a *turn*.
//!
//! ```text
//! run ─┬─ only reads ─▶ a draft on committed data ─▶ answered in the call
//!      ├─ short ──────▶ a draft ─────────────────────────────────────────────▶ ordered, and answered when committed
//!      └─ a script, or too long ─▶ Turn ─▶ another thread makes the draft ─▶ handle_turn_end ─┘
//!                                                    └─▶ handle_turn_query, for each key
//! ```
//!
//! During a turn, the partition's other writes wait in the order of their arrival. Reads, acks and other partitions go on.
//! A turn that takes too long, or outlasts its epoch, has changed nothing.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::image;
use jumpgate_commands::internal::memory_use;
use jumpgate_commands::packed::Packing;
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};
use jumpgate_requests::retry::{KEPT_BUSY, TURN_IS_OVER};
use jumpgate_types::api::{Error, Key, KeySpace, Operation, Response};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Epoch, Instant, Level, Options, PartitionId, RequestId, limits};
use jumpgate_types::redis::{Attempt, Failure, Run, RunReplies, Step};

use super::cursors::Cursors;
use super::field_expiry::removes_fields;
use super::memory::Admission;
use super::pace::moved_bytes;
use super::turn_time::{CLOCK_FACTOR, COMMAND_TIME_MAX, Overruns, SHORT_SCRIPT_TIME, with_keys};
use super::{ShardCore, ShardOutput, Work};
use crate::node::feed::Audience;
use crate::placement::KeyPlaces;
use crate::replica::{FinishedRun, ReadView, Reads, Replica, RunClock};
use crate::store::Table;

/// The work for runs under one hold of the lock, in searches for a key: a few milliseconds. Further runs take turns.
pub const HOLD_WORK_MAX: usize = 4096;
/// So many bytes are copied in the time of one search.
const BYTES_PER_WORK: usize = 1024;
/// Requests that have waited for a turn are begun under one hold until they have so many keys. A run counts as one.
const BEGUN_KEYS_MAX: usize = 2048;
/// The pause before the next of them.
const BEGUN_EVERY: Duration = Duration::from_millis(1);
/// A turn is [long](super::long_runs) after this time.
const LONG_AFTER: Duration = Duration::from_millis(100);
/// A turn ends this much later than its thread should end it. That only happens on a stalled machine.
const STALLED_AFTER: Duration = Duration::from_millis(1200);
/// A script that has waited for its turn needs this much time, so that its gateway hears that it has begun.
const NOTICE_TIME: Duration = Duration::from_millis(30);
/// Smaller differences between the time of day and the node's clock are those of reading both.
const CLOCK_STEP_MICROS_MIN: u64 = 5000;
/// Fewer steps gain nothing from fetching their records together, and the records of more would leave the cache again.
const PREFETCHED_STEPS: Range<usize> = 4..256;
const PREFETCHED_KEY_BYTES_MAX: usize = 256;

/// Names a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TurnId {
    /// The partition that it holds.
    pub partition: PartitionId,
    number: RequestId,
}

/// A run that has its partition's turn. Execute it with [`run::execute`] on a source that asks
/// [`ShardCore::handle_turn_query`], and pass the result to [`ShardCore::handle_turn_end`].
#[derive(Clone, Debug)]
pub struct Turn {
    /// Its name.
    pub id: TurnId,
    /// The run.
    pub run: Arc<Run>,
    /// Its surroundings, but for [`Environment::script_bytes_max`], which the caller chooses.
    pub environment: Environment,
    places: KeyPlaces,
    time: Duration,
}

impl Turn {
    /// For [`DraftSource::check`].
    ///
    /// # Errors
    /// If `key` is in another partition.
    pub fn check(&self, key: &Key) -> Result<(), Failure> {
        check_place(&self.places, self.id.partition, key)
    }

    /// The processor time for its first step once that has used so many `keys`, and its time by the clock.
    #[must_use]
    pub fn time_max(&self, keys: u32) -> (Duration, Duration) {
        let time = with_keys(self.time, keys);
        (time, time * CLOCK_FACTOR)
    }

    /// Whether it begins with a script. Otherwise it has [`COMMAND_TIME_MAX`].
    #[must_use]
    pub fn is_of_script(&self) -> bool {
        begins_with_script(&self.run)
    }
}

/// What a shard has for runs.
#[derive(Debug)]
pub(super) struct Runs {
    turns: BTreeMap<PartitionId, Held>,
    /// Queues whose turns have ended, and that were too long for one hold. Later writes still wait behind them.
    backlogs: VecDeque<(PartitionId, VecDeque<Work>)>,
    /// The number of requests that wait for a turn's end, or in a backlog.
    pub(super) queued: usize,
    /// The work under the current hold of the lock.
    pub(super) hold_work: usize,
    /// The most under an earlier hold.
    #[cfg(any(test, feature = "sim"))]
    hold_work_peak: usize,
    pub(super) cursors: Cursors,
    overruns: Overruns,
    /// The time of day when the node's clock was zero.
    unix_micros_at_zero: u64,
}

/// A turn, and the requests that wait for its end.
#[derive(Debug)]
struct Held {
    number: RequestId,
    work: Work,
    epoch: Epoch,
    reads: Reads,
    is_full: bool,
    queue: VecDeque<Work>,
    /// The time that it began with, and the number of its questions.
    time: Duration,
    queries: u32,
}

impl Runs {
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let cursors = Cursors::new(seed).within(options.memory_bytes_max / u64::from(options.shards));
        let (turns, unix_micros_at_zero) = (BTreeMap::new(), options.unix_micros_at_zero);
        Self {
            turns,
            backlogs: VecDeque::new(),
            queued: 0,
            hold_work: 0,
            #[cfg(any(test, feature = "sim"))]
            hold_work_peak: 0,
            cursors,
            overruns: Overruns::default(),
            unix_micros_at_zero,
        }
    }

    pub(super) fn begin_hold(&mut self) {
        #[cfg(any(test, feature = "sim"))]
        {
            self.hold_work_peak = self.hold_work_peak.max(self.hold_work);
        }
        self.hold_work = 0;
    }

    pub(super) const fn clock(&self, now: Instant) -> RunClock {
        RunClock { now, unix_micros: self.unix_micros_at_zero + now.0 / 1000 }
    }

    pub(super) fn has_turns(&self) -> bool {
        !self.turns.is_empty() || !self.backlogs.is_empty()
    }

    /// Whether a run has the turn of `partition`.
    pub(super) fn is_held(&self, partition: PartitionId) -> bool {
        self.turns.contains_key(&partition)
    }

    /// Lets `work` wait if another run has the turn of `partition`, or behind its backlog. Otherwise returns it.
    pub(super) fn maybe_queue(&mut self, partition: PartitionId, work: Work) -> Option<Work> {
        let is_run = matches!(work.request.operation, Operation::Run(..));
        let held = self.turns.get_mut(&partition).filter(|_| is_run || is_enforced(Rule::WritesAwaitTheTurn));
        let backlog = self.backlogs.iter_mut().find(|(of, _)| *of == partition).map(|(_, queue)| queue);
        let Some(queue) = held.map(|held| &mut held.queue).or(backlog) else { return Some(work) };
        queue.push_back(work);
        self.queued += 1;
        None
    }
}

impl ShardCore {
    /// Notes the time of day, which commands such as `EXPIREAT` and `TIME` use. It may have been set since the start.
    pub fn handle_time_of_day(&mut self, now: Instant, unix_micros: u64) {
        let at_zero = unix_micros.saturating_sub(now.0 / 1000);
        if at_zero.abs_diff(self.runs.unix_micros_at_zero) >= CLOCK_STEP_MICROS_MIN {
            self.runs.unix_micros_at_zero = at_zero;
        }
    }

    /// The work since [`Self::catch_up_with`], in searches for a key: that of runs, and the effects that were applied.
    /// Beyond [`HOLD_WORK_MAX`] the caller should release the lock before further inputs.
    #[must_use]
    pub const fn hold_work(&self) -> usize {
        self.runs.hold_work
    }

    /// The highest [`Self::hold_work`] so far, for tests.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn hold_work_peak(&self) -> usize {
        self.runs.hold_work_peak.max(self.runs.hold_work)
    }

    /// Executes a run on a partition that this node serves with a lease. If `is_full`, nothing can be evicted for it.
    pub(super) fn execute_run(&mut self, now: Instant, partition: PartitionId, work: Work, is_full: bool) {
        let Operation::Run(attempt, run) = &work.request.operation else { return };
        let (attempt, run, index) = (*attempt, Arc::clone(run), self.index(partition));
        if attempt == Attempt::Read
            && let Some(cursor) = image::cursor_in(&run)
        {
            return self.read_image(now, partition, work, cursor);
        }
        if attempt == Attempt::Read && memory_use::is_asked_by(&run) {
            return self.tell_memory_use(&work);
        }
        let Some(mut work) = self.admit_blocking(now, partition, work) else { return };
        let clock = self.runs.clock(now);
        let environment = self.environment(index, clock, attempt, is_full);
        let has_script = has_script(&work);
        if attempt == Attempt::Read && only_reads_keys(&run) {
            let mut reads = Reads::new(clock, ReadView::Committed);
            if let Ok(outcome) = self.draft(partition, &run, environment, &mut reads)
                && reads.is_settled()
                && !forbids(Rule::ExpiredFieldsAreCommitted, outcome.has_effects())
            {
                let Outcome { replies, bytes, hits, misses, .. } = outcome;
                reads.keys.iter().for_each(|key| self.note_use(now, index, key));
                if bytes > limits::LONG_BYTES {
                    self.outputs.extend(work.extend(now, self.view.me));
                }
                let replies = RunReplies { replies: Arc::new(replies), hits, misses, ..RunReplies::default() };
                return self.reply(work.origin, Ok(Response::Run(replies)));
            }
        }
        let Some(work) = self.runs.maybe_queue(partition, work) else { return };
        if self.replicas[index].has_packed_run() {
            return self.wait(work);
        }
        if self.maybe_answer_repeat(now, partition, &run, &work) {
            return;
        }
        // Otherwise it would copy its job each time that the waiting requests are tried.
        if self.must_hold_back(now, index, &work) {
            return self.wait_or_refuse(now, work);
        }
        let mut reads = Reads::new(clock, ReadView::Ordered);
        let outcome = match attempt {
            Attempt::LookUp => Ok(Outcome::default()),
            _ if has_script => Err(Halt::TooLong),
            _ => self.draft(partition, &run, environment, &mut reads),
        };
        match (outcome, self.view.keys.clone()) {
            (Ok(outcome), _) => self.finish_run(now, partition, work, reads, outcome, is_full),
            (Err(Halt::Refused(_)), _) | (_, None) => self.wait(work),
            (Err(Halt::TooLong | Halt::TooLarge), Some(places)) => {
                let (number, epoch) = (self.new_id(), self.replicas[index].status().epoch);
                self.replicas[index].begin_turn();
                let (reads, queue) = (Reads::new(clock, ReadView::Ordered), VecDeque::new());
                let time = self.turn_time(now, partition, &run);
                let held = Held { number, work, epoch, reads, is_full, queue, time, queries: 0 };
                self.runs.turns.insert(partition, held);
                let turn = Turn { id: TurnId { partition, number }, run, environment, places, time };
                self.outputs.push_back(ShardOutput::Turn(Box::new(turn)));
            }
        }
    }

    fn turn_time(&self, now: Instant, partition: PartitionId, run: &Run) -> Duration {
        match begins_with_script(run) {
            // Only at level 4 do the writers behind it wait for as long.
            true if self.view.level < Level::FOURTH => SHORT_SCRIPT_TIME,
            true => self.runs.overruns.script_time(now, partition, self.options.script_time_max),
            false => COMMAND_TIME_MAX,
        }
    }

    /// Executes a run that only reads on this node's copy, without a quorum. `None` if the copy may not answer.
    pub(super) fn execute_degraded(&mut self, now: Instant, partition: PartitionId, run: &Run) -> Option<RunReplies> {
        let (index, clock) = (self.index(partition), self.runs.clock(now));
        let environment = self.environment(index, clock, Attempt::Read, false);
        let Outcome { replies, hits, misses, .. } =
            match self.draft(partition, run, environment, &mut Reads::new(clock, ReadView::Degraded)) {
                Ok(outcome) if outcome.only_expires || !outcome.has_effects() => outcome,
                Err(Halt::Refused(_)) => return None,
                _ => Outcome::default(),
            };
        Some(RunReplies { replies: Arc::new(replies), copies: 0, hits, misses, degraded: true })
    }

    /// Answers a question of the run that has a turn.
    ///
    /// # Errors
    /// If the turn is over, or the record is damaged.
    pub fn handle_turn_query(&mut self, id: TurnId, query: Query) -> Result<Found, Halt> {
        let index = self.index(id.partition);
        let held = self.runs.turns.get_mut(&id.partition).filter(|held| held.number == id.number);
        let both = held.zip(self.replicas.get_mut(index)).filter(|(held, replica)| serves_in(replica, held.epoch));
        let (held, replica) = both.ok_or_else(|| refused(id.partition, "its turn is over"))?;
        held.queries = held.queries.saturating_add(1);
        let found = answer(replica, &mut self.runs.cursors, &self.audience, &mut held.reads, query);
        self.share_cursors(id.partition);
        found
    }

    /// Whether a turn still holds its partition.
    #[must_use]
    pub fn has_turn(&self, id: TurnId) -> bool {
        self.runs.turns.get(&id.partition).is_some_and(|held| held.number == id.number)
    }

    /// Takes the result of a turn, and begins the requests that have waited for it.
    pub fn handle_turn_end(&mut self, now: Instant, id: TurnId, result: Result<Outcome, Halt>) {
        let partition = id.partition;
        if !self.has_turn(id) {
            return self.discard(result);
        }
        self.catch_up(now, partition);
        let Some(Held { work, epoch, reads, is_full, queue, time, queries, .. }) = self.runs.turns.remove(&partition)
        else {
            return;
        };
        let (index, serves) = (self.index(partition), serves_in(&self.replicas[self.index(partition)], epoch));
        let was_of_client = !removes_fields(&work);
        self.replicas[index].unpin();
        match result {
            // Nothing has changed, so the next primary may execute it.
            _ if !serves => {
                self.discard(result);
                self.route(now, work);
            }
            Ok(outcome) => self.finish_run(now, partition, work, reads, outcome, is_full),
            Err(Halt::Refused(error)) => self.reply(work.origin, Err(error)),
            Err(Halt::TooLong) if is_of_script(&work) => {
                self.runs.overruns.note(now, partition);
                let detail =
                    format!("Error running script: it took longer than {} ms", with_keys(time, queries).as_millis());
                let is_transaction = matches!(&work.request.operation, Operation::Run(_, run) if matches!(run.steps[0], Step::Exec { .. }));
                let failure = if is_transaction { run::beyond_limits(Halt::TooLong) } else { Failure::generic(detail) };
                self.finish_run(now, partition, work, reads, Outcome::failed(failure), is_full);
            }
            Err(halt) => {
                self.finish_run(now, partition, work, reads, Outcome::failed(run::beyond_limits(halt)), is_full)
            }
        }
        // Otherwise turns that follow each other could keep a field for ever, and caches wouldn't hear of its end.
        if was_of_client {
            self.remove_expired_fields(now, index);
        }
        self.after_turn(now, partition, queue);
    }

    /// Lets expiry and the waiting requests go on, until one of them takes the next turn.
    fn after_turn(&mut self, now: Instant, partition: PartitionId, mut queue: VecDeque<Work>) {
        // Otherwise turns that follow each other could keep an expired key for ever.
        if self.replicas[self.index(partition)].table().next_deadline() <= now {
            let unix_micros = self.unix_micros(now);
            self.with_replica(now, partition, |replica, out| replica.handle_timeout(now, unix_micros, out));
        }
        let mut keys = 0;
        while !self.runs.turns.contains_key(&partition)
            && requires(Rule::HoldsAreBounded, keys < BEGUN_KEYS_MAX)
            && let Some(mut work) = queue.pop_front()
        {
            self.runs.queued -= 1;
            keys += if let Operation::Batch(parts) = &work.request.operation { parts.len() } else { 1 };
            if has_script(&work) && work.deadline < now + NOTICE_TIME {
                self.reply(work.origin, Err(kept_busy(partition)));
                continue;
            }
            // Otherwise each script in a long queue would be begun just too late.
            if has_script(&work) && work.deadline < now + 2 * LONG_AFTER {
                self.outputs.extend(work.extend(now, self.view.me));
            }
            self.route(now, work);
        }
        if let Some(held) = self.runs.turns.get_mut(&partition) {
            // Tries of woken clients may have come meanwhile.
            queue.append(&mut held.queue);
            held.queue = queue;
        } else if !queue.is_empty() {
            self.runs.backlogs.push_back((partition, queue));
            self.sweep_at = self.sweep_at.min(now + BEGUN_EVERY);
        }
        self.maybe_retry(now);
    }

    /// Ends turns that take too long, refuses overdue requests that wait for one, and goes on with a backlog.
    pub(super) fn sweep_turns(&mut self, now: Instant) {
        let (mut overdue, mut stalled) = (Vec::new(), Vec::new());
        let mut take_overdue = |partition: PartitionId, queue: &mut VecDeque<Work>| {
            if queue.iter().any(|work| now >= work.deadline) {
                let late: VecDeque<Work>;
                (late, *queue) = queue.drain(..).partition(|work| now >= work.deadline);
                overdue.extend(late.into_iter().map(|work| (partition, work)));
            }
        };
        self.runs.backlogs.iter_mut().for_each(|(partition, queue)| take_overdue(*partition, queue));
        for (partition, held) in &mut self.runs.turns {
            take_overdue(*partition, &mut held.queue);
            let begun = held.reads.clock.now;
            if (begun + LONG_AFTER..held.work.answer_by()).contains(&now) {
                self.outputs.extend(held.work.extend(now, self.view.me));
            }
            let time_max = with_keys(held.time, held.queries) * CLOCK_FACTOR + STALLED_AFTER;
            if now >= (begun + time_max).min(held.work.answer_by()) {
                stalled.push(TurnId { partition: *partition, number: held.number });
            }
        }
        self.runs.queued -= overdue.len();
        for (partition, work) in overdue {
            self.reply(work.origin, Err(kept_busy(partition)));
        }
        for id in stalled {
            let error = Error::DeadlineBefore(TURN_IS_OVER.to_owned());
            self.handle_turn_end(now, id, Err(Halt::Refused(error)));
        }
        if let Some((partition, queue)) = self.runs.backlogs.pop_front() {
            self.after_turn(now, partition, queue);
        }
    }

    /// Drops all turns, because the replicas are gone. Their requests wait like others.
    pub(super) fn forget_turns(&mut self) {
        self.runs.queued = 0;
        for held in std::mem::take(&mut self.runs.turns).into_values() {
            [held.work].into_iter().chain(held.queue).for_each(|work| self.wait(work));
        }
        std::mem::take(&mut self.runs.backlogs).into_iter().flat_map(|(_, queue)| queue).for_each(|it| self.wait(it));
    }

    pub(super) fn random_bits(&mut self) -> u64 {
        self.runs.cursors.random.bits()
    }

    pub(super) fn environment(
        &mut self,
        index: usize,
        clock: RunClock,
        attempt: Attempt,
        is_full: bool,
    ) -> Environment {
        let (is_read, Options { value_bytes_max, string_bytes_max, .. }) = (attempt.is_read(), &*self.options);
        let (value_bytes_max, string_bytes_max, packs) =
            (*value_bytes_max, *string_bytes_max, self.view.level >= Level::FOURTH);
        Environment {
            level: self.view.level,
            unix_micros: clock.unix_micros,
            random: self.random_bits(),
            value_bytes_max,
            string_bytes_max: if packs { string_bytes_max } else { value_bytes_max },
            packing: packs.then(|| self.packing()),
            key_bytes_max: self.options.key_bytes_max,
            run_bytes_max: if packs { limits::PACKED_RUN_BYTES_MAX } else { limits::RUN_CHANGES_BYTES_MAX },
            reply_bytes_max: if is_read { limits::READ_REPLY_BYTES_MAX } else { limits::STORED_REPLY_BYTES_MAX },
            script_bytes_max: 0,
            collection_number: Some(self.replicas[index].next_collection_number()),
            room: if is_read { MemoryQuota::ANY } else { self.room(index, is_full) },
        }
    }

    const fn packing(&self) -> Packing {
        #[cfg(any(test, feature = "sim"))]
        if self.has_tiny_steps {
            return Packing { unpacked_keys_max: 1, changes_max: 2 };
        }
        Packing::USUAL
    }

    /// Makes a draft under the lock, with the work that this hold has left.
    pub(super) fn draft(
        &mut self,
        partition: PartitionId,
        run: &Run,
        environment: Environment,
        reads: &mut Reads,
    ) -> Result<Outcome, Halt> {
        let index = self.index(partition);
        let places = self.view.keys.as_ref().ok_or_else(|| refused(partition, "no cluster is known"))?;
        let (replica, Runs { cursors, hold_work, .. }) = (&mut self.replicas[index], &mut self.runs);
        if PREFETCHED_STEPS.start <= run.steps.len() {
            prefetch(replica, run);
        }
        let mut source = UnderLock { replica, cursors, audience: &self.audience, reads, places, hold_work };
        let outcome = run::execute(run, environment, &mut source, None);
        self.share_cursors(partition);
        outcome
    }

    /// Answers a run that was executed before, or can't write now. Returns whether it has.
    fn maybe_answer_repeat(&mut self, now: Instant, partition: PartitionId, run: &Run, work: &Work) -> bool {
        let idempotency = work.request.once.filter(|_| work.request.operation.is_write());
        let Some(idempotency) =
            idempotency.filter(|idempotency| !self.replicas[self.index(partition)].is_ready_for(idempotency))
        else {
            return false;
        };
        let (id, mut is_answered) = (self.begin_writing(now, work), false);
        self.with_replica(now, partition, |replica, out| {
            is_answered = replica.answer_repeat(now, id, &idempotency, run, out)
        });
        if !is_answered {
            self.in_flight.remove(&id);
        }
        is_answered
    }

    /// Orders a finished draft, if there is memory for it. Otherwise it is dropped, and made again later.
    fn finish_run(
        &mut self,
        now: Instant,
        partition: PartitionId,
        mut work: Work,
        reads: Reads,
        mut outcome: Outcome,
        is_full: bool,
    ) {
        work.moved_bytes = moved_bytes(&outcome);
        let is_long = outcome.bytes > limits::LONG_BYTES || !outcome.pieces.is_empty();
        if is_long {
            self.outputs.extend(work.extend(now, self.view.me));
        }
        let Operation::Run(attempt, run) = &work.request.operation else { return };
        let index = self.index(partition);
        let is_withheld = self.replicas[index].withholds_writes() && (*attempt != Attempt::Read || !reads.is_settled());
        let mut once = work.request.once;
        if *attempt == Attempt::Read && outcome.has_effects() {
            let replica = &self.replicas[index];
            if !outcome.only_expires {
                let error = Error::BadRequest("a run that should only read has written".to_owned());
                return self.reply(work.origin, Err(error));
            } else if replica.may_order() {
                once = Some(self.next_expiry_run().0);
            } else if replica.tells_by_clock() {
                outcome = Outcome {
                    replies: outcome.replies,
                    hits: outcome.hits,
                    misses: outcome.misses,
                    ..Outcome::default()
                };
            } else {
                return self.wait(work);
            }
        }
        reads.keys.iter().for_each(|key| self.note_use(now, index, key));
        let is_held_back = !is_withheld
            && (self.is_late_for_its_reply(reads.clock.now, &work) || self.must_hold_back(now, index, &work));
        let admission = match is_withheld || is_held_back {
            true => Admission::Soon,
            false => self.admit_run(now, index, &work, &reads, outcome.added_bytes, is_full),
        };
        if !matches!(admission, Admission::Now) {
            if is_long {
                self.discard(outcome);
            }
            self.evictor.put_off_retry(now + 2 * now.since(reads.clock.now));
            return match admission {
                Admission::Never if !is_full && now < self.lease_until => self.execute_run(now, partition, work, true),
                _ if is_held_back => self.wait_or_refuse(now, work),
                _ => self.wait(work),
            };
        }
        self.spend_room_for_reply(now, index, &work);
        self.note_loans(index, &outcome);
        self.note_for_waiters(now, partition, run, &outcome);
        self.runs.hold_work += outcome.changes.len() + outcome.pieces.len();
        let (request, unix_micros) = (self.begin_writing(now, &work), self.unix_micros(now));
        let finished = FinishedRun { request, attempt: *attempt, once, run, reads, outcome };
        self.with_replica(now, partition, |replica, out| replica.finish_run(now, unix_micros, finished, out));
        #[cfg(feature = "sim")]
        self.on_run_ordered(index);
        self.wake_waiters(now);
    }
}

/// Fetches the records of a pipeline from memory together. Most commands name their key first.
fn prefetch(replica: &Replica, run: &Run) {
    let calls = run.steps.iter().take(PREFETCHED_STEPS.end).filter_map(|step| step.calls().first());
    let mut names: Vec<&[u8]> = calls.filter_map(|call| call.words.iter().nth(1)).collect();
    names.dedup();
    let short = names.into_iter().filter(|name| name.len() <= PREFETCHED_KEY_BYTES_MAX);
    let keys: Vec<Key> = short.filter_map(|name| Key::in_space(run.key.space(), name).ok()).collect();
    Table::prefetch(&keys.iter().map(|key| (replica.table(), key)).collect::<Vec<_>>());
}

/// Whether `work` is a run with a script.
pub(super) fn has_script(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if run.steps.iter().any(Step::has_script))
}

/// Whether a run that changes nothing needs neither an interpreter nor the primary's uncommitted effects.
pub(super) fn only_reads_keys(run: &Run) -> bool {
    run.steps.iter().all(|step| !step.has_script() && !needs_order(step))
}

fn is_of_script(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if begins_with_script(run))
}

fn begins_with_script(run: &Run) -> bool {
    run.steps.first().is_some_and(Step::has_script)
}

/// Whether a step must see uncommitted effects although it only reads. A watch must miss none of them.
const fn needs_order(step: &Step) -> bool {
    match step {
        Step::Call(_) => false,
        Step::Exec { watches, .. } => !watches.is_empty(),
        Step::Watch(_) | Step::Blocking(_) => true,
    }
}

fn serves_in(replica: &Replica, epoch: Epoch) -> bool {
    replica.is_serving() && replica.status().epoch == epoch
}

pub(super) fn kept_busy(partition: PartitionId) -> Error {
    Error::DeadlineBefore(format!("{KEPT_BUSY}{partition} busy"))
}

fn refused(partition: PartitionId, detail: &str) -> Halt {
    Halt::Refused(Error::Unavailable { partition, detail: detail.to_owned() })
}

fn check_place(places: &KeyPlaces, partition: PartitionId, key: &Key) -> Result<(), Failure> {
    if key.space() != KeySpace::Main || places.partition_of(key.as_bytes()) == partition {
        return Ok(());
    }
    let detail = format!(
        "Script attempted to access a non local key in a cluster node: {:.128} needs the {{tag}} of the other keys. \
         At the port of `redis_standalone`, a script may use any keys",
        key.to_string()
    );
    Err(Failure::generic(detail))
}

fn answer(
    replica: &mut Replica,
    cursors: &mut Cursors,
    audience: &Audience,
    reads: &mut Reads,
    query: Query,
) -> Result<Found, Halt> {
    match query {
        Query::OpenCursor { after, previous } => Ok(Found::Number(cursors.open(after, previous))),
        Query::FindCursor(cursor) => Ok(Found::Cursor(cursors.find(cursor))),
        Query::Receivers { is_sharded, channel, after } => {
            let (found, work) = audience.receivers(is_sharded, &channel, after.as_ref());
            reads.work += work;
            Ok(found)
        }
        query => replica.query(&query, reads).map_err(|_| refused(replica.partition(), "a record is damaged")),
    }
}

/// The source of a draft that is made under the shard's lock.
struct UnderLock<'a> {
    replica: &'a mut Replica,
    cursors: &'a mut Cursors,
    audience: &'a Audience,
    reads: &'a mut Reads,
    places: &'a KeyPlaces,
    hold_work: &'a mut usize,
}

impl DraftSource for UnderLock<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        check_place(self.places, self.replica.partition(), key)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        let found = answer(self.replica, self.cursors, self.audience, self.reads, query)?;
        *self.hold_work += std::mem::take(&mut self.reads.work);
        self.spend(0, 0).map(|()| found)
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        let all = self.hold_work.saturating_add(work).saturating_add(bytes / BYTES_PER_WORK);
        if !requires(Rule::HoldsAreBounded, all <= HOLD_WORK_MAX) {
            return Err(Halt::TooLong);
        }
        *self.hold_work = all;
        Ok(())
    }

    fn work_left(&self) -> usize {
        if is_enforced(Rule::HoldsAreBounded) { HOLD_WORK_MAX.saturating_sub(*self.hold_work) } else { usize::MAX }
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}
