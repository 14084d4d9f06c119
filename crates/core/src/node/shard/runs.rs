//! Executes runs of Redis commands at their primary: short runs under the shard's lock, and all others in a *turn*, on
//! another thread.
//!
//! ```text
//! run ─┬─ only reads ─▶ a draft on committed data ─▶ answered in the call
//!      ├─ short ──────▶ a draft ────────────────────────────────────▶ ordered, and answered when committed
//!      └─ too long ───▶ Turn ─▶ another thread makes the draft ─▶ handle_turn_end ─┘
//!                                         └─▶ handle_turn_query, for each key
//! ```
//!
//! Scripts can be [short](super::short_scripts), too.
//!
//! During a turn, the partition's other writes [wait](super::write_queues). Reads, acks and other partitions go on.
//! A turn that takes too long, or outlasts its epoch, is dropped and has changed nothing.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::snapshot;
use jumpgate_collections::Rows;
use jumpgate_commands::args::Args;
use jumpgate_commands::edit::Record;
use jumpgate_commands::internal::{hold_renewal, memory_use};
use jumpgate_commands::packed::Packing;
use jumpgate_commands::renames::Renames;
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::script::Interpreter;
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query, ValueSize};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{CollectionId, Error, Idempotency, Key, KeySpace, Operation, Response};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Epoch, Feature, Instant, Options, PartitionId, RequestId, limits};
use jumpgate_types::redis::{Attempt, Failure, Run, RunReplies, Step};

use super::context::Context;
use super::cursors::Cursors;
use super::field_expiry::removes_fields;
use super::hold_work::HOLD_WORK_MAX;
use super::in_flight::{Work, blocking_step};
use super::memory::Admission;
use super::memory_refusals::has_refusal;
use super::outbox::Outbox;
use super::pace;
use super::short_scripts::{SCRIPT_BYTES_MAX, ShortInterpreter};
use super::turn_time::{CLOCK_FACTOR, COMMAND_TIME_MAX, Overruns, SHORT_SCRIPT_TIME, with_keys};
use super::{ShardCore, ShardOutput};
use crate::node::feed::Audience;
use crate::placement::KeyPlaces;
use crate::replica::{DraftedRun, ReadView, Reads, Replica, RunClock};

/// Copying this many bytes counts as one unit of work.
const BYTES_PER_WORK: usize = 1024;
/// The same without a quorum. There are no turns then, and a string of 8 MiB must be readable even if it is in pieces.
const DEGRADED_BYTES_PER_WORK: usize = 4 * BYTES_PER_WORK;
/// A turn is [long](super::long_runs) after this time.
pub(super) const LONG_AFTER: Duration = Duration::from_millis(100);
/// The shard ends a turn this long after the turn's thread should have ended it. That only happens on a stalled
/// machine.
const STALLED_AFTER: Duration = Duration::from_millis(1200);
/// The records of a run are prefetched if it has at least `start` steps, and for at most `end` steps. Fewer steps gain
/// nothing, and the records of more would leave the processor's cache again before they are used.
const PREFETCHED_STEPS: Range<usize> = 4..256;
const PREFETCHED_KEY_BYTES_MAX: usize = 256;

/// Names a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TurnId {
    /// The partition whose writes wait for the turn.
    pub partition: PartitionId,
    number: RequestId,
}

/// A run that has its partition's turn. Execute it with [`run::execute`] on a source that asks
/// [`ShardCore::handle_turn_query`], and pass the result to [`ShardCore::handle_turn_end`].
#[derive(Clone, Debug)]
pub struct Turn {
    /// The id to pass to [`ShardCore::handle_turn_query`] and [`ShardCore::handle_turn_end`].
    pub id: TurnId,
    /// The run.
    pub run: Arc<Run>,
    /// The run's environment. The caller has to set [`Environment::script_bytes_max`].
    pub environment: Environment,
    places: KeyPlaces,
    time: Duration,
}

impl Turn {
    /// Checks that the run may use `key`. This implements [`DraftSource::check`].
    ///
    /// # Errors
    /// If `key` is in another partition.
    pub fn check(&self, key: &Key) -> Result<(), Failure> {
        check_place(&self.places, self.id.partition, key)
    }

    /// The limits for the run's first step, once that step has used so many `keys`: in processor time, and in time by
    /// the clock.
    #[must_use]
    pub fn time_max(&self, keys: u32) -> (Duration, Duration) {
        let time = with_keys(self.time, keys);
        (time, time * CLOCK_FACTOR)
    }

    /// Whether the run begins with a script. A turn of other commands has [`COMMAND_TIME_MAX`].
    #[must_use]
    pub fn is_of_script(&self) -> bool {
        begins_with_script(&self.run)
    }
}

/// The turns of a shard's partitions.
#[derive(Debug, Default)]
pub(super) struct Turns {
    active: BTreeMap<PartitionId, ActiveTurn>,
    overruns: Overruns,
}

/// A run that another thread is executing.
#[derive(Debug)]
struct ActiveTurn {
    number: RequestId,
    work: Box<Work>,
    /// The turn's result is dropped if the partition has another epoch by then.
    epoch: Epoch,
    reads: Reads,
    /// Whether nothing can be evicted for the run.
    is_full: bool,
    /// The time that the turn was given at its start. Each of its `queries` earns it some more.
    time: Duration,
    queries: u32,
}

impl Turns {
    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Whether a run has the turn of `partition`.
    pub(super) fn is_taken(&self, partition: PartitionId) -> bool {
        self.active.contains_key(&partition)
    }

    /// Drops all turns. Returns their requests, none of which has changed anything.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Box<Work>> + use<> {
        std::mem::take(&mut self.active).into_values().map(|turn| turn.work)
    }

    /// The time that a turn of `run` gets.
    fn time_for(&self, now: Instant, partition: PartitionId, run: &Run, context: &Context) -> Duration {
        match begins_with_script(run) {
            // Below level 4, queued writers give up after 1.5 s, so scripts get less time.
            true if !context.view.level.has(Feature::LongScripts) => SHORT_SCRIPT_TIME,
            true => self.overruns.script_time(now, partition, context.options.script_time_max),
            false => COMMAND_TIME_MAX,
        }
    }

    /// Notes that a script has run out of time, so that the partition's next scripts get less.
    fn note_overrun(&mut self, now: Instant, partition: PartitionId) {
        self.overruns.note(now, partition);
    }

    fn begin(&mut self, partition: PartitionId, turn: ActiveTurn) {
        self.active.insert(partition, turn);
    }

    fn has(&self, id: TurnId) -> bool {
        self.active.get(&id.partition).is_some_and(|turn| turn.number == id.number)
    }

    fn get_mut(&mut self, id: TurnId) -> Option<&mut ActiveTurn> {
        self.active.get_mut(&id.partition).filter(|turn| turn.number == id.number)
    }

    fn end(&mut self, partition: PartitionId) -> Option<ActiveTurn> {
        self.active.remove(&partition)
    }

    /// Extends the deadlines of long turns. Returns the turns that have stalled.
    fn sweep(&mut self, now: Instant, outbox: &mut Outbox) -> Vec<TurnId> {
        let mut stalled = Vec::new();
        for (partition, turn) in &mut self.active {
            let begun = turn.reads.clock.now;
            if (begun + LONG_AFTER..turn.work.answer_by()).contains(&now) {
                outbox.extend_deadline(now, &mut turn.work);
            }
            let time_max = with_keys(turn.time, turn.queries) * CLOCK_FACTOR + STALLED_AFTER;
            if now >= (begun + time_max).min(turn.work.answer_by()) {
                stalled.push(TurnId { partition: *partition, number: turn.number });
            }
        }
        stalled
    }
}

impl ShardCore {
    /// Notes the time of day, which commands such as `EXPIREAT` and `TIME` use. The system's clock may have been set
    /// since the process started.
    pub fn handle_time_of_day(&mut self, now: Instant, unix_micros: u64) {
        self.context.set_time_of_day(now, unix_micros);
        self.correct_loaded_deadlines(now);
    }

    /// Lets short scripts run under the shard's lock. Without an interpreter, every script takes a turn.
    pub fn set_interpreter(&mut self, interpreter: Box<dyn ShortInterpreter>) {
        self.short_scripts.interpreter = Some(interpreter);
    }

    /// Sets the names by which those scripts call commands.
    pub fn set_renames(&mut self, renames: Arc<Renames>) {
        self.short_scripts.renames = Some(renames);
    }

    /// Frees the interpreter's memory if it has run no script for a while.
    pub fn forget_idle_scripts(&mut self, now: Instant) {
        self.short_scripts.forget_if_idle(now);
    }

    /// The work since [`Self::catch_up_with`], for drafts and for applying effects. The unit is one search for a key.
    /// Beyond [`HOLD_WORK_MAX`] the caller should release the lock before further inputs.
    #[must_use]
    pub const fn hold_work(&self) -> usize {
        self.hold_work.done
    }

    /// The highest [`Self::hold_work`] so far, for tests.
    #[cfg(any(test, feature = "sim"))]
    #[must_use]
    pub fn hold_work_peak(&self) -> usize {
        self.hold_work.peak.max(self.hold_work.done)
    }

    /// Executes a run on a partition that this node serves with a lease. If `is_full`, nothing can be evicted for it.
    pub(super) fn execute_run(&mut self, now: Instant, partition: PartitionId, mut work: Box<Work>, is_full: bool) {
        let Operation::Run(attempt, run) = &work.request.operation else { return };
        let attempt = *attempt;
        let run = Arc::clone(run);
        let index = self.replicas.index_of(partition);
        if attempt == Attempt::Read
            && let Some(cursor) = snapshot::cursor_in(&run)
        {
            return self.read_backup_snapshot(now, partition, work, cursor);
        }
        if attempt == Attempt::Read && memory_use::is_asked_by(&run) {
            // An import asks whether it has displaced keys. A cache at its own limit evicts all the time.
            let evicted_keys = self.evictor.evicted_keys() - self.database_evictions.evicted_keys();
            return self.outbox.reply(work.origin, Ok(self.memory().report(evicted_keys)));
        }
        if attempt == Attempt::Read
            && let Some(holds) = hold_renewal::holds_in(&run)
        {
            self.holds.renew(index, holds);
            return self.outbox.reply(work.origin, Ok(Response::Run(RunReplies::default())));
        }
        if let Some(step) = blocking_step(&run) {
            self.holds.note_step(index, &run.key, attempt, step);
            let Some(admitted) = self.admit_blocking(now, partition, work) else { return };
            work = admitted;
        }
        let clock = self.context.run_clock(now);
        let environment = self.environment(index, &run, clock, attempt, is_full);
        if attempt == Attempt::Read && only_reads_keys(&run) {
            let mut reads = Reads::new(clock, ReadView::Committed).noting_keys(self.context.evicts_any);
            if let Ok(outcome) = self.draft(partition, &run, environment, &mut reads)
                && reads.is_settled()
                && !forbids(Rule::ExpiredFieldsAreCommitted, outcome.has_effects())
            {
                let Outcome { replies, bytes, hits, misses, .. } = outcome;
                reads.keys.iter().for_each(|key| self.note_use(now, index, key));
                if bytes > limits::LONG_BYTES {
                    self.outbox.extend_deadline(now, &mut work);
                }
                let replies = RunReplies { replies: Arc::new(replies), copies: 0, hits, misses, degraded: false };
                return self.outbox.reply(work.origin, Ok(Response::Run(replies)));
            }
        }
        let Some(work) = self.maybe_queue(now, index, work) else { return };
        let replica = &self.replicas[index];
        if replica.holds_back_runs() || self.pace.must_wait_again(now, &work, replica, &self.context.view) {
            return self.wait(work);
        }
        if self.maybe_answer_repeat(now, partition, &work) {
            return;
        }
        // Checked before the draft, or a pop that is held back would copy its large job at every retry.
        if self.pace.must_hold_back(now, &work, &self.replicas[index], &self.context) {
            return self.wait_or_refuse(now, work);
        }
        let mut reads = Reads::new(clock, ReadView::Ordered).noting_keys(self.context.evicts_any);
        let mut outcome = match attempt {
            Attempt::LookUp => Ok(Outcome::default()),
            _ if work.has_script() => self.draft_with_scripts(partition, &run, environment, &mut reads),
            _ => self.draft(partition, &run, environment, &mut reads),
        };
        match &mut outcome {
            Ok(outcome) => self.finish_run(now, partition, work, &mut reads, outcome, is_full),
            Err(Halt::Refused(_)) => self.wait(work),
            Err(Halt::TooLong | Halt::TooLarge) => self.begin_turn(partition, work, run, (clock, environment), is_full),
        }
    }

    /// Gives `run` the turn of `partition`.
    fn begin_turn(
        &mut self,
        partition: PartitionId,
        work: Box<Work>,
        run: Arc<Run>,
        (clock, environment): (RunClock, Environment),
        is_full: bool,
    ) {
        let Some(places) = self.context.view.keys.clone() else { return self.wait(work) };
        let number = self.outbox.new_id();
        let epoch = self.replicas[partition].status().epoch;
        let index = self.replicas.index_of(partition);
        self.replicas[index].begin_turn();
        let reads = Reads::new(clock, ReadView::Ordered);
        let time = self.turns.time_for(clock.now, partition, &run, &self.context);
        let active = ActiveTurn { number, work, epoch, reads, is_full, time, queries: 0 };
        self.turns.begin(partition, active);
        let turn = Turn { id: TurnId { partition, number }, run, environment, places, time };
        self.outbox.push(ShardOutput::Turn(Box::new(turn)));
    }

    /// Executes a read-only run on this node's copy, without a quorum. `None` if the copy may not answer.
    pub(super) fn execute_degraded(&mut self, now: Instant, partition: PartitionId, run: &Run) -> Option<RunReplies> {
        let index = self.replicas.index_of(partition);
        let clock = self.context.run_clock(now);
        let environment = self.environment(index, run, clock, Attempt::Read, false);
        let Outcome { replies, hits, misses, .. } =
            match self.draft(partition, run, environment, &mut Reads::new(clock, ReadView::Degraded)) {
                Ok(outcome) if outcome.only_expires || !outcome.has_effects() => outcome,
                Err(Halt::Refused(_)) => return None,
                _ => Outcome::default(),
            };
        Some(RunReplies { replies: Arc::new(replies), copies: 0, hits, misses, degraded: true })
    }

    /// Answers a query of the run that has a turn, for example for the record of a key.
    ///
    /// # Errors
    /// If the turn is over, or the record is damaged.
    pub fn handle_turn_query(&mut self, id: TurnId, query: Query) -> Result<Found, Halt> {
        let index = self.replicas.index_of(id.partition);
        let both = self.turns.get_mut(id).zip(self.replicas.get_mut(index));
        let both = both.filter(|(turn, replica)| serves_in(replica, turn.epoch));
        let (turn, replica) = both.ok_or_else(|| refused(id.partition, "its turn is over"))?;
        turn.queries = turn.queries.saturating_add(1);
        let found = answer(replica, &mut self.cursors, self.publications.audience(), &mut turn.reads, query);
        self.cursors.share(id.partition, &self.context, &mut self.outbox);
        found
    }

    /// Whether the turn `id` is still active.
    #[must_use]
    pub fn has_turn(&self, id: TurnId) -> bool {
        self.turns.has(id)
    }

    /// Takes the result of a turn, and begins the requests that have waited for it.
    pub fn handle_turn_end(&mut self, now: Instant, id: TurnId, result: Result<Outcome, Halt>) {
        let partition = id.partition;
        if !self.has_turn(id) {
            return self.outbox.discard(result);
        }
        self.catch_up(now, partition);
        let Some(ActiveTurn { work, epoch, mut reads, is_full, time, queries, .. }) = self.turns.end(partition) else {
            return;
        };
        let index = self.replicas.index_of(partition);
        let serves = serves_in(&self.replicas[index], epoch);
        let was_of_client = !removes_fields(&work);
        self.replicas[index].unpin();
        match result {
            // The epoch has ended during the turn. The run has changed nothing, so the next primary may execute it.
            _ if !serves => {
                self.outbox.discard(result);
                self.route(now, work);
            }
            Ok(mut outcome) => self.finish_run(now, partition, work, &mut reads, &mut outcome, is_full),
            Err(Halt::Refused(error)) => self.outbox.reply(work.origin, Err(error)),
            Err(Halt::TooLong) if is_of_script(&work) => {
                self.turns.note_overrun(now, partition);
                let detail =
                    format!("Error running script: it took longer than {} ms", with_keys(time, queries).as_millis());
                let is_transaction = matches!(&work.request.operation, Operation::Run(_, run) if matches!(run.steps[0], Step::Exec { .. }));
                let failure = if is_transaction { run::beyond_limits(Halt::TooLong) } else { Failure::generic(detail) };
                self.finish_run(now, partition, work, &mut reads, &mut Outcome::failed(failure), is_full);
            }
            Err(halt) => self.finish_run(
                now,
                partition,
                work,
                &mut reads,
                &mut Outcome::failed(run::beyond_limits(halt)),
                is_full,
            ),
        }
        self.resume_writes(now, partition, was_of_client);
    }

    /// Ends turns that take too long.
    pub(super) fn sweep_turns(&mut self, now: Instant) {
        for id in self.turns.sweep(now, &mut self.outbox) {
            let error = Cause::TurnExpired.error();
            self.handle_turn_end(now, id, Err(Halt::Refused(error)));
        }
    }

    /// The limits and inputs for a run on the partition at `index`. If `is_full`, nothing can be evicted for the run.
    pub(super) fn environment(
        &mut self,
        index: usize,
        run: &Run,
        clock: RunClock,
        attempt: Attempt,
        is_full: bool,
    ) -> Environment {
        let Options { value_bytes_max, string_bytes_max, .. } = *self.context.options;
        let is_read = attempt.is_read();
        let has_long_strings = self.context.view.level.has(Feature::LongStrings);
        let packs = self.context.view.level.has(Feature::PackedRuns);
        Environment {
            level: self.context.view.level,
            unix_micros: clock.unix_micros,
            random: self.cursors.random_bits(),
            value_bytes_max,
            string_bytes_max: if has_long_strings { string_bytes_max } else { value_bytes_max },
            packing: packs.then(|| self.packing()),
            key_bytes_max: self.context.options.key_bytes_max,
            run_bytes_max: if packs { limits::PACKED_RUN_BYTES_MAX } else { limits::RUN_CHANGES_BYTES_MAX },
            reply_bytes_max: if is_read { limits::READ_REPLY_BYTES_MAX } else { limits::STORED_REPLY_BYTES_MAX },
            script_bytes_max: 0,
            collection_number: Some(self.replicas[index].next_collection_number()),
            room: if is_read { MemoryQuota::ANY } else { self.quota_for(index, run, is_full) },
            is_followed: self.replicas[index].table().is_followed(run.key.space()),
        }
    }

    const fn packing(&self) -> Packing {
        #[cfg(any(test, feature = "sim"))]
        if self.has_tiny_steps {
            return Packing { unpacked_keys_max: 1, changes_max: 2 };
        }
        Packing::USUAL
    }

    /// Executes `run` on a draft, under the lock. Fails with [`Halt::TooLong`] if this hold of the lock has too little
    /// work left, or if the run begins with a script.
    pub(super) fn draft(
        &mut self,
        partition: PartitionId,
        run: &Run,
        environment: Environment,
        reads: &mut Reads,
    ) -> Result<Outcome, Halt> {
        self.make_draft::<false>(partition, run, environment, reads)
    }

    /// Like [`Self::draft`], but also runs scripts if they are short.
    fn draft_with_scripts(
        &mut self,
        partition: PartitionId,
        run: &Run,
        environment: Environment,
        reads: &mut Reads,
    ) -> Result<Outcome, Halt> {
        if !self.short_scripts.admits(reads.clock.now, run, self.hold_work.done) {
            return Err(Halt::TooLong);
        }
        let environment = Environment { script_bytes_max: SCRIPT_BYTES_MAX, ..environment };
        let outcome = self.make_draft::<true>(partition, run, environment, reads)?;
        // A turn executes all steps. Ordering only the first ones would cost the client another round trip.
        if outcome.has_halted { Err(Halt::TooLong) } else { Ok(outcome) }
    }

    #[inline]
    fn make_draft<const RUNS_SCRIPTS: bool>(
        &mut self,
        partition: PartitionId,
        run: &Run,
        environment: Environment,
        reads: &mut Reads,
    ) -> Result<Outcome, Halt> {
        let index = self.replicas.index_of(partition);
        let places = self.context.view.keys.as_ref().ok_or_else(|| refused(partition, "no cluster is known"))?;
        let replica = &mut self.replicas[index];
        if PREFETCHED_STEPS.start <= run.steps.len() {
            prefetch(replica, run);
        }
        let hold_work = Cell::from_mut(&mut self.hold_work.done);
        let (mut scripts, renames) =
            if RUNS_SCRIPTS { self.short_scripts.for_run(reads.clock.now, hold_work) } else { (None, None) };
        let mut source = UnderLock {
            replica,
            cursors: &mut self.cursors,
            audience: self.publications.audience(),
            reads,
            places,
            renames,
            hold_work,
        };
        let interpreter = scripts.as_mut().map(|scripts| scripts as &mut dyn Interpreter);
        let outcome = run::execute(run, environment, &mut source, interpreter);
        self.cursors.share(partition, &self.context, &mut self.outbox);
        outcome
    }

    /// Lets the replica answer a writing run without executing it: with the stored replies if the run was executed
    /// before, or with an error if the replica can't take the write now. Returns whether the replica has taken the
    /// request.
    pub(super) fn maybe_answer_repeat(&mut self, now: Instant, partition: PartitionId, work: &Work) -> bool {
        let Operation::Run(_, run) = &work.request.operation else { return false };
        let idempotency = work.request.once.filter(|_| work.request.operation.is_write());
        let Some(idempotency) = idempotency.filter(|idempotency| !self.replicas[partition].is_ready_for(idempotency))
        else {
            return false;
        };
        let id = self.begin_writing(now, work, 0);
        let mut is_answered = false;
        self.with_replica(now, partition, |replica, out| {
            is_answered = replica.answer_repeat(now, id, &idempotency, run, out)
        });
        if !is_answered {
            self.in_flight.remove(id);
        }
        is_answered
    }

    /// Decides whether a finished draft is ordered. If there is no memory for its changes, the draft is dropped, and the run
    /// is executed again later.
    fn finish_run(
        &mut self,
        now: Instant,
        partition: PartitionId,
        mut work: Box<Work>,
        reads: &mut Reads,
        outcome: &mut Outcome,
        is_full: bool,
    ) {
        let index = self.replicas.index_of(partition);
        work.note_draft(outcome, self.replicas[index].holders(), &self.context.view);
        let is_long = outcome.bytes > limits::LONG_BYTES || !outcome.pieces.is_empty();
        if is_long || self.replicas[index].is_behind_large_change() {
            self.outbox.extend_deadline(now, &mut work);
        }
        let Operation::Run(attempt, run) = &work.request.operation else { return };
        let is_withheld = self.replicas[index].withholds_writes() && (*attempt != Attempt::Read || !reads.is_settled());
        let mut once = work.request.once;
        if *attempt == Attempt::Read && outcome.has_effects() {
            let replica = &self.replicas[index];
            if !outcome.only_expires {
                let error = Error::BadRequest("a run that should only read has written".to_owned());
                return self.outbox.reply(work.origin, Err(error));
            } else if replica.may_order() {
                once = Some(self.field_expiry.next_run(|| self.cursors.random_bits()).0);
            } else if replica.tells_by_clock() {
                // The deletes can't be committed now, but this primary may report an expiry by its clock.
                let Outcome { replies, hits, misses, .. } = std::mem::take(outcome);
                *outcome = Outcome { replies, hits, misses, ..Outcome::default() };
            } else {
                return self.wait(work);
            }
        }
        reads.keys.iter().for_each(|key| self.note_use(now, index, key));
        let is_held_back = !is_withheld
            && (pace::is_late_for_its_reply(reads.clock.now, &work, &self.context.view)
                || self.pace.must_hold_back(now, &work, &self.replicas[index], &self.context));
        let is_refused = has_refusal(&outcome.replies);
        if is_refused {
            self.name_memory_limit(index, run, is_full, &mut outcome.replies);
            if forbids(Rule::RunsAwaitFreedMemory, self.lacks_only_room(index, run, is_full)) {
                work.room_wait = pace::next_room_wait(now, reads.clock.now, &work);
            }
        }
        let awaits_reports = (is_refused || outcome.added_bytes > 0) && self.awaits_reports(now, index);
        let admission = match self.pace.is_paused(now, &work) || is_withheld || is_held_back || awaits_reports {
            true => Admission::Soon,
            false => self.admit_run(now, index, &work, reads, outcome, is_full),
        };
        if !matches!(admission, Admission::Now) {
            if is_long {
                self.outbox.discard(std::mem::take(outcome));
            }
            self.evictor.put_off_retry(now + 2 * now.since(reads.clock.now));
            return match admission {
                Admission::Never if !is_full && self.context.has_lease(now) => {
                    self.execute_run(now, partition, work, true)
                }
                _ if is_held_back => self.wait_or_refuse(now, work),
                _ => self.wait(work),
            };
        }
        self.order_run(now, partition, &work, once, reads, outcome);
    }

    /// Hands an admitted draft to the replica, which orders its changes and answers after the commit.
    #[inline]
    fn order_run(
        &mut self,
        now: Instant,
        partition: PartitionId,
        work: &Work,
        once: Option<Idempotency>,
        reads: &mut Reads,
        outcome: &mut Outcome,
    ) {
        let Operation::Run(attempt, run) = &work.request.operation else { return };
        let index = self.replicas.index_of(partition);
        let holders = self.replicas[index].holders();
        self.pace.spend_for_reply(now, work, &self.replicas[index], &self.context.view);
        self.note_loans(index, outcome);
        self.waiters.note_run(now, partition, run, outcome, &self.context, &mut self.outbox);
        self.hold_work.add(outcome.changes.len() + outcome.pieces.len());
        let amplified_bytes = outcome.bytes.saturating_sub(run.bytes()).min(limits::LONG_BYTES);
        let request = self.begin_writing(now, work, amplified_bytes as u32);
        self.pace.expect_refund(request, holders, work.paced_bytes.into(), outcome.added_bytes, &self.context.view);
        let unix_micros = self.unix_micros(now);
        let drafted = DraftedRun { request, attempt: *attempt, once, run, reads, outcome };
        self.with_replica(now, partition, |replica, out| replica.order_run(now, unix_micros, drafted, out));
        #[cfg(feature = "sim")]
        self.publications.on_run_ordered(&self.replicas[index], &mut self.outbox);
        self.wake_waiters(now);
    }
}

/// Prefetches the records of a pipeline's keys together. It takes each command's first argument for its key, which is
/// true for most commands.
fn prefetch(replica: &Replica, run: &Run) {
    let steps = &run.steps[..run.steps.len().min(PREFETCHED_STEPS.end)];
    let (space, mut keys) = (run.key.space(), Vec::with_capacity(steps.len()));
    for call in steps.iter().filter_map(|step| step.calls().first()) {
        let name = Args::of(&call.words, space).get(1);
        if name.len() <= PREFETCHED_KEY_BYTES_MAX
            && let Ok(key) = Key::in_space(space, name)
            && keys.last() != Some(&key)
        {
            keys.push(key);
        }
    }
    replica.table().prefetch_keys(keys.iter());
}

/// Whether a read-only run can be answered from committed data alone, without a script's interpreter.
pub(super) fn only_reads_keys(run: &Run) -> bool {
    run.steps.iter().all(|step| !step.has_script() && !needs_order(step))
}

fn is_of_script(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if begins_with_script(run))
}

fn begins_with_script(run: &Run) -> bool {
    run.steps.first().is_some_and(Step::has_script)
}

/// Whether a step must see uncommitted effects even if it only reads. For example, a watch must not miss a write that
/// is ordered and not yet committed.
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

/// The error for a request whose time ran out behind other clients' work. The request has not begun.
pub(super) fn kept_busy(partition: PartitionId) -> Error {
    Cause::kept_busy(&format!("{partition} busy"))
}

fn refused(partition: PartitionId, detail: &str) -> Halt {
    Halt::Refused(Error::Unavailable { partition, detail: detail.to_owned() })
}

#[cold]
fn damaged(replica: &Replica) -> Halt {
    refused(replica.partition(), "a record is damaged")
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

/// Answers a query of a draft: from the cursors, the numbers of subscribers, or the replica.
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
        Query::Receivers { is_sharded, channel, after, scope } => {
            let (found, work) = audience.receivers(is_sharded, &channel, after.as_ref(), scope);
            reads.work += work;
            Ok(found)
        }
        Query::Topics { kind, start, count, scope } => {
            Ok(Found::Topics(audience.page(kind, start.as_ref(), count, None, scope)))
        }
        query => replica.query(&query, reads).map_err(|_| damaged(replica)),
    }
}

/// The source of a draft that is made under the shard's lock.
struct UnderLock<'a> {
    replica: &'a mut Replica,
    cursors: &'a mut Cursors,
    audience: &'a Audience,
    reads: &'a mut Reads,
    places: &'a KeyPlaces,
    renames: Option<&'a Renames>,
    /// A script's interpreter adds to it, too.
    hold_work: &'a Cell<usize>,
}

impl DraftSource for UnderLock<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        check_place(self.places, self.replica.partition(), key)
    }

    fn renames(&self) -> Option<&Renames> {
        self.renames
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        let found = answer(self.replica, self.cursors, self.audience, self.reads, query)?;
        self.hold_work.set(self.hold_work.get() + std::mem::take(&mut self.reads.work));
        self.spend(0, 0).map(|()| found)
    }

    fn read(&mut self, key: &Key) -> Result<Option<Record>, Halt> {
        let record = self.replica.record_for_draft(key, self.reads).map_err(|_| damaged(self.replica));
        self.hold_work.set(self.hold_work.get() + std::mem::take(&mut self.reads.work));
        record
    }

    fn size(&mut self, key: &Key) -> Result<Option<ValueSize>, Halt> {
        self.replica.size_for_draft(key, self.reads).map_err(|_| damaged(self.replica))
    }

    fn lend_rows(&mut self, id: CollectionId) -> Option<Rows> {
        self.replica.rows_for_draft(id, true, self.reads).ok()?
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        let for_bytes = if self.reads.is_degraded() { bytes / DEGRADED_BYTES_PER_WORK } else { bytes / BYTES_PER_WORK };
        let all = self.hold_work.get().saturating_add(work).saturating_add(for_bytes);
        if !requires(Rule::HoldsAreBounded, all <= HOLD_WORK_MAX) {
            return Err(Halt::TooLong);
        }
        self.hold_work.set(all);
        Ok(())
    }

    fn work_left(&self) -> usize {
        if is_enforced(Rule::HoldsAreBounded) { HOLD_WORK_MAX.saturating_sub(self.hold_work.get()) } else { usize::MAX }
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}
