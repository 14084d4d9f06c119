//! Translates commands on one key into requests to the store.
//!
//! Several commands on a key need one read and one write: the task applies all of them to the record, and writes the
//! result if the version hasn't changed. Some commands need only one request:
//!
//! ```text
//! SET a 1                 ─▶ Put                                               ─▶ OK
//! SET a 1 NX, XX; DEL a   ─▶ Put or Delete with a condition                    ─▶ OK, nil, 1, 0
//! INCR a; EXPIRE a 60     ─▶ Change, if the cluster has level 2                ─▶ 7, 1, 0
//! any other               ─▶ Get ─▶ apply ─▶ no change                         ─▶ answers
//!                             ▲         └─▶ a write if the version is the same ───────▶ answers
//!                             └────────────────── another version ◀┘
//! ```
//!
//! Each write has an idempotency key, and is repeated as [`Policy::REDIS`] says.
//!
//! A task is pure. The caller sends its requests and passes in the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_commands::edit::{Condition, Context, Edit, ExpireCondition, Expiry, Record, State, Ttl};
use jumpgate_commands::strings::{SetReply, StringEdit, reply_to_get};
use jumpgate_requests::retry::{self, Attempts, Decision, PAUSE, Policy};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{
    Change, Consistency, Done, Error, Idempotency, Key, Match, Operation, Precondition, PutMode, Response, Retry,
    Returns, Value,
};
use jumpgate_types::base::{Feature, Instant, Level, Rng, Version};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use smallvec::SmallVec;

use super::compat::ReadTimes;
use super::expiry::WriteContext;
use crate::pool::Pool;
use crate::redis::execution::command_charge::{CommandCharge, Refusal, own_bytes};
use crate::redis::execution::executor::Executor;
use crate::service::Core;
use crate::shared::clock::{millis_now, now};
use crate::shared::{is_degraded, no_quorum};

/// Operators select log lines by their targets, so this stays as it was released.
const LOG_TARGET: &str = "jumpgate_gateway::redis::execution::frozen::task";
/// The longest pause after a conflict with another client. It is random, and starts with a small fraction of this.
const YIELD_MAX: Duration = Duration::from_millis(8);

/// Most tasks have one command, and need no allocation for it.
type Edits = SmallVec<[Edit; 1]>;
type Replies = SmallVec<[Reply; 1]>;

/// Commands on one key.
#[derive(Debug)]
pub(super) struct Task {
    key: Key,
    edits: Edits,
    /// The version that the key must still have, or `Some(None)` if it must still be missing.
    watched: Option<Option<Version>>,
    stage: Stage,
    reads: ReadTimes,
    /// When the time to live of a write that isn't sent yet was estimated.
    estimated_at: Option<Instant>,
    attempts: Attempts,
    /// The last error that allows another attempt.
    transient_error: Option<Box<Error>>,
    /// The number of conflicts with other clients.
    conflicts: u32,
    /// The number of nodes that have the write.
    copies: Option<u8>,
    /// The size of the value that it has read.
    value_bytes: usize,
    /// Set once a node has refused an [`Operation::Change`], because it doesn't know yet that the upgrade is finished.
    sends_values: bool,
    /// The memory of the value and the answers, if they are large.
    charge: Option<Box<CommandCharge>>,
}

/// A write with its idempotency key.
#[derive(Debug)]
struct Write {
    operation: Operation,
    idempotency: Idempotency,
}

/// Writes are boxed, to keep the stage of a read small and cheap to move.
#[derive(Debug)]
enum Stage {
    Begin,
    Read,
    /// The store decides on the condition of a `SET` or `DEL`, or counts.
    Decide(Box<Write>),
    /// A write. Its answers are valid once it is done.
    Write(Box<Write>, Replies),
    Done(TaskResult),
}

/// The result of a task.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum TaskResult {
    /// One answer for each command.
    Replies(Replies),
    /// The watched key has changed, and nothing was done.
    Changed,
    /// A node has refused a request as above the level that the node knows, and nothing was done.
    AboveLevel,
    /// All commands failed.
    Failed(Failure),
}

/// The next step of a task.
#[derive(Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "it is taken apart at once, and a box would cost each write an allocation"
)]
pub(super) enum Next {
    /// A request to the store.
    Send(Operation, Option<Idempotency>),
    Done,
}

/// Time and randomness for a task.
pub(super) struct Environment<'a> {
    pub(super) now: Instant,
    pub(super) context: Context,
    pub(super) random: &'a mut Rng,
    pub(super) idempotency_keys: &'a IdempotencyKeys,
    pub(super) pool: &'a Arc<Pool>,
    /// The level of the cluster. Other nodes may learn of a new one later.
    pub(super) level: Level,
}

impl<'a> Environment<'a> {
    pub(super) fn of(executor: &'a mut Executor, core: &dyn Core) -> Self {
        let context = Context { now_ms: millis_now(), value_bytes_max: executor.value_bytes_max, keeps_expired: false };
        let (idempotency_keys, pool) = (&executor.server.idempotency_keys, &executor.server.pool);
        Self { now: now(), context, random: &mut executor.random, idempotency_keys, pool, level: core.level() }
    }
}

/// Makes the idempotency keys of one gateway.
#[derive(Debug)]
pub(crate) struct IdempotencyKeys {
    gateway: u64,
    count: AtomicU64,
}

impl IdempotencyKeys {
    /// `gateway` is a random number, which no other process may have.
    pub(crate) const fn new(gateway: u64) -> Self {
        Self { gateway, count: AtomicU64::new(0) }
    }

    pub(super) fn next(&self) -> Idempotency {
        Idempotency::of_gateway(self.gateway, self.count.fetch_add(1, Ordering::Relaxed))
    }
}

impl Task {
    pub(super) fn new(key: Key, edits: impl Into<Edits>) -> Self {
        Self {
            key,
            edits: edits.into(),
            watched: None,
            stage: Stage::Begin,
            reads: ReadTimes::default(),
            estimated_at: None,
            // The caller ends a task that is out of time.
            attempts: Attempts::new(Policy::REDIS, Instant::FAR),
            transient_error: None,
            conflicts: 0,
            copies: None,
            value_bytes: 0,
            sends_values: false,
            charge: None,
        }
    }

    /// A task that is done only if the key still has this version.
    pub(super) fn watching(key: Key, edits: impl Into<Edits>, version: Option<Version>) -> Self {
        Self { watched: Some(version), ..Self::new(key, edits) }
    }

    pub(super) const fn key(&self) -> &Key {
        &self.key
    }

    /// Adds a command. Returns the index of its answer.
    pub(super) fn push(&mut self, edit: Edit) -> usize {
        self.edits.push(edit);
        self.edits.len() - 1
    }

    /// Whether no command can change the key.
    fn is_read(&self) -> bool {
        self.edits.iter().all(Edit::is_read)
    }

    /// Whether it may read the value.
    pub(super) fn reads(&self) -> bool {
        !self.edits.iter().all(Edit::is_blind)
    }

    /// Whether it needs no further request.
    pub(super) const fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done(_))
    }

    /// The number of nodes that have its write, if there was one.
    pub(super) const fn copies(&self) -> Option<u8> {
        self.copies
    }

    /// The size of the value that it has read.
    pub(super) const fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// The charge for the task's answers. The caller keeps it for as long as it keeps the answers.
    pub(super) fn take_charge(&mut self) -> Option<Box<CommandCharge>> {
        self.charge.take()
    }

    /// Whether it reads the key next.
    pub(super) fn is_reading(&mut self, env: &mut Environment<'_>) -> bool {
        if let Stage::Begin = self.stage {
            self.stage = self.begin(env);
        }
        matches!(self.stage, Stage::Read)
    }

    /// Takes a value that needed no request.
    pub(super) fn on_read(&mut self, value: Option<Value>, env: &mut Environment<'_>) {
        self.reads.on_sent(env.now);
        self.on_answer(Ok(value.map_or(Response::NotFound, Response::Value)), env);
    }

    /// The next request.
    pub(super) fn next(&mut self, env: &mut Environment<'_>) -> Next {
        if let Stage::Begin = self.stage {
            self.stage = self.begin(env);
        }
        // Other tasks of the group may have delayed this write, so subtract that time from the estimate. Repeats send
        // the same value.
        if let Some(estimated_at) = self.estimated_at.take()
            && let Stage::Write(write, _) = &mut self.stage
            && let Operation::Put { ttl_ms: Some(ttl_ms), .. } = &mut write.operation
        {
            *ttl_ms = ttl_ms.saturating_sub(env.now.since(estimated_at).as_millis() as u64);
        }
        match &self.stage {
            Stage::Begin | Stage::Read => {
                self.reads.on_sent(env.now);
                Next::Send(Operation::Get { key: self.key.clone(), consistency: Consistency::Linearizable }, None)
            }
            Stage::Decide(write) | Stage::Write(write, _) => {
                let Write { operation, idempotency } = &**write;
                self.attempts.on_sent(env.now);
                Next::Send(operation.clone(), Some(*idempotency))
            }
            Stage::Done(_) => Next::Done,
        }
    }

    /// The time limit of the next request, if it is shorter than that of the command.
    pub(super) fn time_limit(&self) -> Option<Duration> {
        match &self.stage {
            Stage::Decide(write) | Stage::Write(write, _) => self.attempts.time_limit(&write.operation),
            _ => None,
        }
    }

    /// Takes the store's answer. Returns the pause before the next request.
    pub(super) fn on_answer(&mut self, answer: Result<Response, Error>, env: &mut Environment<'_>) -> Duration {
        let needs_quorum = answer.as_ref().is_ok_and(is_degraded) && !self.is_read();
        let answer = if needs_quorum { Err(no_quorum()) } else { answer };
        let pause = match self.decide(&answer, env.now) {
            Decision::Accept => self.accept(answer, env),
            Decision::Repeat(pause) => pause,
            Decision::Unknown(error) => {
                self.stage = Stage::Done(TaskResult::Failed((*error).into()));
                Duration::ZERO
            }
        };
        self.release_memory().unwrap_or(pause)
    }

    /// Whether to repeat the current request. Notes why, in case that the time runs out.
    fn decide(&mut self, answer: &Result<Response, Error>, now: Instant) -> Decision {
        match (&self.stage, answer) {
            (Stage::Decide(write) | Stage::Write(write, _), _) => {
                let decision = self.attempts.on_answer(&write.operation, answer, now);
                if let (Decision::Repeat(_), Err(error)) = (&decision, answer)
                    && error.retry() == Retry::Safe
                {
                    self.transient_error = Some(Box::new(error.clone()));
                }
                decision
            }
            (Stage::Begin | Stage::Read, Err(error)) if retry::is_transient(error) => {
                self.transient_error = Some(Box::new(error.clone()));
                Decision::Repeat(PAUSE)
            }
            _ => Decision::Accept,
        }
    }

    /// Goes to the next stage after the last answer to a request. Returns the pause before the next request.
    fn accept(&mut self, answer: Result<Response, Error>, env: &mut Environment<'_>) -> Duration {
        let stage = std::mem::replace(&mut self.stage, Stage::Begin);
        if let Ok(
            Response::Written { copies, .. }
            | Response::Deleted { copies, .. }
            | Response::Replayed { copies, .. }
            | Response::Changed { copies, .. },
        ) = &answer
        {
            self.copies = Some(*copies);
        }
        let mut pause = Duration::ZERO;
        self.stage = match (stage, answer) {
            (done @ Stage::Done(_), _) => done,
            (Stage::Begin | Stage::Read, Ok(Response::Value(value))) => self.on_value(value, env),
            (Stage::Begin | Stage::Read, Ok(Response::NotFound | Response::NotFoundDegraded)) => self.apply(None, env),
            (Stage::Decide(..), Ok(response)) => self.decided(match response {
                Response::NotFound => None,
                Response::Changed { done, .. } | Response::Replayed { done, .. } => Some(done),
                _ => Some(Done::Replaced),
            }),
            // The value is no number, or another node doesn't know yet that the upgrade is finished. Read the value and
            // apply the command here.
            (Stage::Decide(write), Err(Error::Conflict(_) | Error::BadRequest(_)))
                if matches!(write.operation, Operation::Change { .. }) =>
            {
                Stage::Read
            }
            (Stage::Decide(..), Err(Error::Exists { .. } | Error::PreconditionFailed { .. })) => self.decided(None),
            (Stage::Write(write, _), Err(Error::BadRequest(_)))
                if matches!(write.operation, Operation::Change { .. }) =>
            {
                self.sends_values = true;
                Stage::Read
            }
            (Stage::Write(_, replies), Ok(_)) => Stage::Done(TaskResult::Replies(replies)),
            (Stage::Write(..), Err(Error::Exists { .. } | Error::PreconditionFailed { .. })) => {
                self.conflicts += 1;
                pause = env.random.duration((YIELD_MAX / 64 * 2_u32.pow(self.conflicts.min(6))).min(YIELD_MAX));
                if self.watched.is_some() { Stage::Done(TaskResult::Changed) } else { Stage::Read }
            }
            (_, Err(error)) if Cause::of(&error) == Some(Cause::AboveLevel) => Stage::Done(TaskResult::AboveLevel),
            (_, Err(error)) => Stage::Done(TaskResult::Failed(error.into())),
            (_, Ok(response)) => {
                tracing::error!(target: LOG_TARGET, ?response, "the core gave an answer that doesn't fit the request");
                Stage::Done(TaskResult::Failed(Failure::generic("internal error; see the node's log")))
            }
        };
        pause
    }

    /// Releases the memory that the current stage doesn't need. Returns a pause if other commands use the memory that
    /// the task needs.
    fn release_memory(&mut self) -> Option<Duration> {
        match (&self.stage, &mut self.charge) {
            (Stage::Done(TaskResult::Replies(replies)), Some(charge)) => charge.keep_for(replies),
            (Stage::Write(..), _) => {}
            _ => return self.charge.take().and_then(|charge| charge.check().is_err().then_some(PAUSE)),
        }
        None
    }

    /// Ends the task without another attempt. The outcome of an earlier one may stay unknown.
    pub(super) fn give_up(&mut self, error: Error) {
        let error = self.attempts.take_unknown().unwrap_or(error);
        self.stage = Stage::Done(TaskResult::Failed(error.into()));
    }

    /// The result. An unfinished task has run out of time.
    pub(super) fn end(mut self) -> TaskResult {
        match self.stage {
            Stage::Done(end) => end,
            _ => TaskResult::Failed(match (self.attempts.take_unknown(), self.transient_error) {
                (Some(unknown), _) => unknown.into(),
                (None, Some(transient_error)) => Failure::of_read(*transient_error),
                (None, None) => Failure::new(ErrorCode::Unavailable, "too many other clients change this key"),
            }),
        }
    }

    fn begin(&mut self, env: &mut Environment<'_>) -> Stage {
        if self.watched.is_some() {
            return Stage::Read;
        }
        if let [edit] = self.edits.as_slice()
            && let Some(operation) = self.left_to_the_store(edit, env)
        {
            return Stage::Decide(Box::new(Write { operation, idempotency: env.idempotency_keys.next() }));
        }
        if self.edits.first().is_none_or(Edit::is_blind) {
            self.apply_to(State::default(), None, env)
        } else {
            Stage::Read
        }
    }

    /// The request for a command that the store can decide on.
    fn left_to_the_store(&self, edit: &Edit, env: &Environment<'_>) -> Option<Operation> {
        let (key, context) = (self.key.clone(), env.context);
        let change = match edit {
            Edit::String(StringEdit::IncrBy(number)) => Some(Change::AddWhole(*number)),
            Edit::Expire { expiry, condition } if *condition == ExpireCondition::default() => {
                expiry.ttl(None, context).ok().flatten().map(|ttl| Change::Ttl(Some(ttl.ms())))
            }
            _ => None,
        };
        if let Some(change) = change.filter(|_| env.level.has(Feature::AtomicChanges)) {
            let (precondition, returns) = (Precondition::NONE, Returns::Nothing);
            return Some(Operation::Change { key, change, precondition, returns });
        }
        let set = match edit {
            Edit::Delete { condition: Condition::Always } => {
                return Some(Operation::Delete { key, precondition: Precondition::NONE });
            }
            Edit::String(StringEdit::Set(set)) if set.reply != SetReply::OldValue => set,
            _ => return None,
        };
        let (mode, precondition) = match set.condition {
            Condition::Missing => (PutMode::Create, Precondition::NONE),
            Condition::Present => (PutMode::Upsert, Precondition { if_match: Some(Match::Any), if_none_match: None }),
            _ => return None,
        };
        let ttl_ms = match set.expiry {
            Expiry::Keep => return None,
            expiry => expiry.ttl(None, context).ok()?.map(Ttl::ms),
        };
        Some(Operation::Put { key, value: set.value.clone(), content_type: None, ttl_ms, mode, precondition })
    }

    /// Answers a command that the store decided on. `done` is `None` if it changed nothing.
    fn decided(&self, done: Option<Done>) -> Stage {
        let reply = match (self.edits.first(), done) {
            (Some(Edit::String(StringEdit::Set(set))), done) => set.answer(done.is_some(), None),
            (_, Some(Done::Added(sum))) => Reply::Number(sum.to_whole().unwrap_or_default()),
            (_, done) => Reply::Number(i64::from(done.is_some())),
        };
        Stage::Done(TaskResult::Replies([reply].into()))
    }

    fn on_value(&mut self, value: Value, env: &mut Environment<'_>) -> Stage {
        self.value_bytes = value.bytes.len();
        if let bytes @ 1.. = own_bytes(&value.bytes) {
            self.charge.insert(Box::new(CommandCharge::new(env.pool))).force(bytes);
        }
        match *self.edits {
            // The most frequent command needs no copy.
            [Edit::String(StringEdit::Get)] if self.watched.is_none() => {
                Stage::Done(TaskResult::Replies([reply_to_get(value)].into()))
            }
            _ => self.apply(Some((value.version, value.into())), env),
        }
    }

    fn apply(&mut self, found: Option<(Version, Record)>, env: &mut Environment<'_>) -> Stage {
        self.reads.on_answer(env.now);
        let (version, record) = found.map_or((None, None), |(version, record)| (Some(version), Some(record)));
        if self.watched.is_some_and(|watched| watched != version) {
            return Stage::Done(TaskResult::Changed);
        }
        self.apply_to(State::of(record), Some(version), env)
    }

    /// Applies all commands to `state`. Writes the result if the key still has the version `base`, or always if `base` is
    /// `None`.
    fn apply_to(&mut self, mut state: State, base: Option<Option<Version>>, env: &mut Environment<'_>) -> Stage {
        let earlier = self.charge.take().filter(|charge| charge.check().is_ok());
        let mut charge = earlier.map_or_else(|| CommandCharge::new(env.pool), |charge| *charge);
        let replies = self.edits.iter().map(|edit| charge.apply(edit, &mut state, env.context)).collect();
        match charge.check() {
            Ok(()) => self.charge = charge.if_counted(),
            Err(refusal @ Refusal::TooLarge { .. }) => return Stage::Done(TaskResult::Failed(refusal.into())),
            Err(Refusal::InUse { .. }) => {
                self.transient_error = Some(Box::new(Cause::MemoryInUse.error()));
                charge.force(0);
                self.charge = Some(Box::new(charge));
                return Stage::Read;
            }
        }
        let is_gone = state.record.is_none();
        // The key was missing, and is missing again.
        if !state.is_changed || base == Some(None) && is_gone {
            return Stage::Done(TaskResult::Replies(replies));
        }
        let if_match = base.flatten().map(|version| Match::Versions(vec![version]));
        let precondition = Precondition { if_match, if_none_match: None };
        let key = self.key.clone();
        let level = if self.sends_values { Level::FIRST } else { env.level };
        let writing = WriteContext { level, reads: self.reads, now: env.now, now_ms: env.context.now_ms };
        let (change, is_estimated) = writing.change(&key, state);
        if is_estimated && self.reads.are_too_few() {
            return Stage::Read;
        }
        self.estimated_at = is_estimated.then_some(env.now);
        let operation = match change {
            Change::Delete => Operation::Delete { key, precondition },
            Change::Put { value, content_type, ttl_ms, .. } => {
                let mode = if base == Some(None) { PutMode::Create } else { PutMode::Upsert };
                Operation::Put { key, value, content_type, ttl_ms, mode, precondition }
            }
            change => Operation::Change { key, change, precondition, returns: Returns::Nothing },
        };
        Stage::Write(Box::new(Write { operation, idempotency: env.idempotency_keys.next() }), replies)
    }
}

#[cfg(test)]
mod tests;
