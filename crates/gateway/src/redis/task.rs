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
//! Each write has an idempotency mark. If its outcome is unknown, because a node failed, the task sends it again with
//! the same mark. The store executes it once, and tells the result. But a refusal leaves no mark: `SET a 1 NX` may find the
//! key now, and the first attempt may still arrive after the key is deleted. So the task asks once more when the time limit
//! of the first attempt is over, because no node begins a write after its time limit.
//!
//! A task is pure. The caller sends its requests and passes in the answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_types::api::{
    Change, Consistency, Done, Error, Key, Match, Once, Operation, Outcome, Precondition, PutMode, Response, Retry,
    Returns, Value,
};
use jumpgate_types::base::{Instant, Level, Rng, Version};
use smallvec::SmallVec;

use super::budget::{Budget, Charge, Refusal, own_bytes};
use super::edit::{Context, Edit, Left, Life, Only, Record, State, When};
use super::expiry::{Reads, Writing};
use super::reply::{Failure, Reply};
use super::strings::{self, Told};
use crate::shared::{is_degraded, no_quorum};

/// Partitions remember marks for longer than this. So a refusal within it proves that no earlier attempt has run.
const SURELY_REMEMBERED_FOR: Duration = Duration::from_secs(1);
/// The time limit of one attempt of a write that the store may refuse. A failover is faster, and leaves time for another
/// attempt within [`SURELY_REMEMBERED_FOR`].
const REFUSABLE_FOR: Duration = Duration::from_millis(400);
/// Larger values have no limit but that of the command, because they may need longer.
const REFUSABLE_BYTES_MAX: usize = 1 << 20;
/// The pause before a failed request is repeated. A failover takes a few of them.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest pause after a conflict with another client. It is random, and starts with a small fraction of this.
const YIELD_MAX: Duration = Duration::from_millis(8);

/// Most tasks have one command, and need no allocation for it.
type Edits = SmallVec<[Edit; 1]>;
/// Its answers.
type Replies = SmallVec<[Reply; 1]>;

/// Commands on one key.
#[derive(Debug)]
pub(super) struct Task {
    key: Key,
    edits: Edits,
    /// The version that the key must still have, or `Some(None)` if it must still be missing.
    watched: Option<Option<Version>>,
    stage: Stage,
    reads: Reads,
    /// When the time to live of a write that isn't sent yet was estimated.
    estimated_at: Option<Instant>,
    /// When the current write was sent.
    written_at: Instant,
    /// Attempts to write with an unknown outcome.
    unknown: Option<Box<Unknown>>,
    /// The last error that allows another attempt.
    trouble: Option<Box<Error>>,
    /// The number of conflicts with other clients.
    lost: u32,
    /// The number of nodes that have the write.
    copies: Option<u8>,
    /// The size of the value that it has read.
    value_bytes: usize,
    /// Set once a node has refused an [`Operation::Change`], because it doesn't know yet that the upgrade is finished.
    sends_values: bool,
    /// The memory of the value and the answers, if they are large.
    charge: Option<Box<Charge>>,
}

/// Attempts to write that may have been executed, or still may be.
#[derive(Debug)]
struct Unknown {
    /// When the first one was sent.
    since: Instant,
    /// When the time limit of the last one has surely ended. No node begins it later.
    until: Instant,
    /// The error of the first one.
    error: Error,
}

/// Writes are boxed, to keep the stage of a read small and cheap to move.
#[derive(Debug)]
enum Stage {
    Begin,
    Read,
    /// The store decides on the condition of a `SET` or `DEL`, or counts.
    Decide(Box<(Operation, Once)>),
    /// A write. Its answers are valid once it is done.
    Write(Box<(Operation, Once)>, Replies),
    Done(End),
}

/// The result of a task.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum End {
    /// One answer for each command.
    Replies(Replies),
    /// The watched key has changed, and nothing was done.
    Changed,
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
    Ask(Operation, Option<Once>),
    Done,
}

/// Time and randomness for a task.
pub(super) struct World<'a> {
    pub(super) now: Instant,
    pub(super) context: Context,
    pub(super) random: &'a mut Rng,
    pub(super) marks: &'a Marks,
    pub(super) budget: &'a Arc<Budget>,
    /// The level of the cluster. Other nodes may learn of a new one later.
    pub(super) level: Level,
}

/// Makes the idempotency marks of one gateway.
#[derive(Debug)]
pub(super) struct Marks {
    gateway: u64,
    count: AtomicU64,
}

impl Marks {
    /// `gateway` is a random number, which no other process may have.
    pub(super) const fn new(gateway: u64) -> Self {
        Self { gateway, count: AtomicU64::new(0) }
    }

    /// A new mark.
    pub(super) fn next(&self) -> Once {
        Once::of_gateway(self.gateway, self.count.fetch_add(1, Ordering::Relaxed))
    }
}

impl Task {
    pub(super) fn new(key: Key, edits: impl Into<Edits>) -> Self {
        Self {
            key,
            edits: edits.into(),
            watched: None,
            stage: Stage::Begin,
            reads: Reads::default(),
            estimated_at: None,
            written_at: Instant::ZERO,
            unknown: None,
            trouble: None,
            lost: 0,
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

    /// The memory of its answers. Keep it as long as them.
    pub(super) fn take_charge(&mut self) -> Option<Box<Charge>> {
        self.charge.take()
    }

    /// Whether it reads the key next.
    pub(super) fn is_reading(&mut self, world: &mut World<'_>) -> bool {
        if let Stage::Begin = self.stage {
            self.stage = self.begin(world);
        }
        matches!(self.stage, Stage::Read)
    }

    /// Takes a value that needed no request.
    pub(super) fn on_read(&mut self, value: Option<Value>, world: &mut World<'_>) {
        self.reads.on_sent(world.now);
        self.on_answer(Ok(value.map_or(Response::NotFound, Response::Value)), world);
    }

    /// The next request.
    pub(super) fn next(&mut self, world: &mut World<'_>) -> Next {
        if let Stage::Begin = self.stage {
            self.stage = self.begin(world);
        }
        // The tasks beside it may have held it up. Later attempts are the same as the first.
        if let Some(estimated_at) = self.estimated_at.take()
            && let Stage::Write(asked, _) = &mut self.stage
            && let Operation::Put { ttl_ms: Some(ttl_ms), .. } = &mut asked.0
        {
            *ttl_ms = ttl_ms.saturating_sub(world.now.since(estimated_at).as_millis() as u64);
        }
        match &self.stage {
            Stage::Begin | Stage::Read => {
                self.reads.on_sent(world.now);
                Next::Ask(Operation::Get { key: self.key.clone(), consistency: Consistency::Linearizable }, None)
            }
            Stage::Decide(asked) | Stage::Write(asked, _) => {
                let (operation, once) = &**asked;
                self.written_at = world.now;
                Next::Ask(operation.clone(), Some(*once))
            }
            Stage::Done(_) => Next::Done,
        }
    }

    /// The time limit of the next request, if it is shorter than that of the command.
    pub(super) fn time_limit(&self) -> Option<Duration> {
        match &self.stage {
            Stage::Decide(asked) | Stage::Write(asked, _) if is_refusable(&asked.0) => Some(REFUSABLE_FOR),
            _ => None,
        }
    }

    /// Takes the store's answer. Returns the pause before the next request.
    pub(super) fn on_answer(&mut self, answer: Result<Response, Error>, world: &mut World<'_>) -> Duration {
        if let Some(pause) = self.until_refusals_count(&answer, world.now) {
            return pause;
        }
        let needs_quorum = answer.as_ref().is_ok_and(is_degraded) && !self.is_read();
        let answer = if needs_quorum { Err(no_quorum()) } else { answer };
        let asked = std::mem::replace(&mut self.stage, Stage::Begin);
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
        self.stage = match (asked, answer) {
            (done @ Stage::Done(_), _) => done,
            (Stage::Begin | Stage::Read, Ok(Response::Value(value))) => self.on_value(value, world),
            (Stage::Begin | Stage::Read, Ok(Response::NotFound | Response::NotFoundDegraded)) => {
                self.apply(None, world)
            }
            // A delete that found nothing leaves no mark. An earlier attempt may still arrive and delete a newer value.
            (Stage::Decide(_) | Stage::Write(..), Ok(Response::NotFound)) if self.unknown.is_some() => {
                self.failed_for_good()
            }
            (Stage::Decide(..), Ok(response)) => self.decided(match response {
                Response::NotFound => None,
                Response::Changed { done, .. } | Response::Replayed { done, .. } => Some(done),
                _ => Some(Done::Replaced),
            }),
            // The value is no number, or another node doesn't know yet that the upgrade is finished. Read the value and
            // apply the command here.
            (Stage::Decide(asked), Err(Error::Conflict(_) | Error::BadRequest(_)))
                if self.unknown.is_none() && matches!(asked.0, Operation::Change { .. }) =>
            {
                Stage::Read
            }
            (Stage::Decide(..), Err(Error::Exists { .. } | Error::PreconditionFailed { .. }))
                if self.unknown.is_none() =>
            {
                self.decided(None)
            }
            (Stage::Write(asked, _), Err(Error::BadRequest(_)))
                if self.unknown.is_none() && matches!(asked.0, Operation::Change { .. }) =>
            {
                self.sends_values = true;
                Stage::Read
            }
            (Stage::Write(_, replies), Ok(_)) => Stage::Done(End::Replies(replies)),
            (Stage::Write(..), Err(Error::Exists { .. } | Error::PreconditionFailed { .. }))
                if self.unknown.is_none() =>
            {
                self.lost += 1;
                pause = world.random.duration((YIELD_MAX / 64 * 2_u32.pow(self.lost.min(6))).min(YIELD_MAX));
                if self.watched.is_some() { Stage::Done(End::Changed) } else { Stage::Read }
            }
            (asked, Err(error)) => {
                pause = PAUSE;
                self.on_error(asked, error, world.now)
            }
            (_, Ok(response)) => {
                tracing::error!(?response, "the core gave an answer that doesn't fit the request");
                Stage::Done(End::Failed(Failure::wrong("internal error; see the node's log")))
            }
        };
        self.release_memory().unwrap_or(pause)
    }

    /// Releases what its stage doesn't hold. Returns a pause if other commands use the memory that it needs.
    fn release_memory(&mut self) -> Option<Duration> {
        match (&self.stage, &mut self.charge) {
            (Stage::Done(End::Replies(replies)), Some(charge)) => charge.keep_for(replies),
            (Stage::Write(..), _) => {}
            _ => return self.charge.take().and_then(|charge| charge.check().is_err().then_some(PAUSE)),
        }
        None
    }

    /// Ends the task without another attempt. The outcome of an earlier one may stay unknown.
    pub(super) fn give_up(&mut self, error: Error) {
        let error = self.unknown.take().map_or(error, |unknown| unknown.error);
        self.stage = Stage::Done(End::Failed(error.into()));
    }

    /// The result. An unfinished task has run out of time.
    pub(super) fn end(self) -> End {
        match self.stage {
            Stage::Done(end) => end,
            _ => End::Failed(match (self.unknown, self.trouble) {
                (Some(unknown), _) => unknown.error.into(),
                (None, Some(trouble)) => Failure::unread(*trouble),
                (None, None) => Failure::new("UNAVAILABLE", "too many other clients change this key"),
            }),
        }
    }

    fn begin(&mut self, world: &mut World<'_>) -> Stage {
        if self.watched.is_some() {
            return Stage::Read;
        }
        if let [edit] = self.edits.as_slice()
            && let Some(operation) = self.left_to_the_store(edit, world)
        {
            return Stage::Decide(Box::new((operation, world.marks.next())));
        }
        if self.edits.first().is_none_or(Edit::is_blind) {
            self.apply_to(State::default(), None, world)
        } else {
            Stage::Read
        }
    }

    /// The request for a command that the store can decide on.
    fn left_to_the_store(&self, edit: &Edit, world: &World<'_>) -> Option<Operation> {
        let (key, context) = (self.key.clone(), world.context);
        let change = match edit {
            Edit::String(strings::Edit::Add(number)) => Some(Change::AddWhole(*number)),
            Edit::Expire { life, only } if *only == Only::default() => {
                life.left(None, context.now_ms).ok().flatten().map(|left| Change::Ttl(Some(left.ms())))
            }
            _ => None,
        };
        if let Some(change) = change.filter(|_| world.level >= Level::SECOND) {
            let (precondition, returns) = (Precondition::NONE, Returns::Nothing);
            return Some(Operation::Change { key, change, precondition, returns });
        }
        let set = match edit {
            Edit::Delete { when: When::Always } => {
                return Some(Operation::Delete { key, precondition: Precondition::NONE });
            }
            Edit::String(strings::Edit::Set(set)) if set.told != Told::Before => set,
            _ => return None,
        };
        let (mode, precondition) = match set.when {
            When::Missing => (PutMode::Create, Precondition::NONE),
            When::Present => (PutMode::Upsert, Precondition { if_match: Some(Match::Any), if_none_match: None }),
            _ => return None,
        };
        let ttl_ms = match set.life {
            Life::Keep => return None,
            life => life.left(None, context.now_ms).ok()?.map(Left::ms),
        };
        Some(Operation::Put { key, value: set.value.clone(), content_type: None, ttl_ms, mode, precondition })
    }

    /// Answers a command that the store decided on. `done` is `None` if it changed nothing.
    fn decided(&self, done: Option<Done>) -> Stage {
        let reply = match (self.edits.first(), done) {
            (Some(Edit::String(strings::Edit::Set(set))), done) => set.answer(done.is_some(), None),
            (_, Some(Done::Added(sum))) => Reply::Number(sum.to_whole().unwrap_or_default()),
            (_, done) => Reply::Number(i64::from(done.is_some())),
        };
        Stage::Done(End::Replies([reply].into()))
    }

    /// The outcome stays unknown.
    fn failed_for_good(&mut self) -> Stage {
        let error = self.unknown.take().map_or_else(|| Error::OutcomeUnknown(String::new()), |unknown| unknown.error);
        Stage::Done(End::Failed(error.into()))
    }

    fn on_value(&mut self, value: Value, world: &mut World<'_>) -> Stage {
        self.value_bytes = value.bytes.len();
        if let bytes @ 1.. = own_bytes(&value.bytes) {
            self.charge.insert(Box::new(Charge::new(world.budget))).set(bytes);
        }
        match *self.edits {
            // The most frequent command needs no copy.
            [Edit::String(strings::Edit::Get)] if self.watched.is_none() => {
                Stage::Done(End::Replies([Reply::Text(value.bytes)].into()))
            }
            _ => self.apply(Some((value.version, value.into())), world),
        }
    }

    fn apply(&mut self, found: Option<(Version, Record)>, world: &mut World<'_>) -> Stage {
        self.reads.on_answer(world.now);
        let (version, record) = found.map_or((None, None), |(version, record)| (Some(version), Some(record)));
        if self.watched.is_some_and(|watched| watched != version) {
            return Stage::Done(End::Changed);
        }
        self.apply_to(State::of(record), Some(version), world)
    }

    /// Applies all commands to `state`. Writes the result if the key still has the version `base`, or always if `base` is
    /// `None`.
    fn apply_to(&mut self, mut state: State, base: Option<Option<Version>>, world: &mut World<'_>) -> Stage {
        let earlier = self.charge.take().filter(|charge| charge.check().is_ok());
        let mut charge = earlier.map_or_else(|| Charge::new(world.budget), |charge| *charge);
        let replies = self.edits.iter().map(|edit| charge.apply(edit, &mut state, world.context)).collect();
        match charge.check() {
            Ok(()) => self.charge = charge.if_counted(),
            Err(refusal @ Refusal::TooLarge { .. }) => return Stage::Done(End::Failed(refusal.into())),
            Err(refusal @ Refusal::InUse { .. }) => {
                self.trouble = Some(Box::new(Error::Busy(Failure::from(refusal).detail.into_owned())));
                charge.set(0);
                self.charge = Some(Box::new(charge));
                return Stage::Read;
            }
        }
        let is_gone = state.record.is_none();
        // The key was missing, and is missing again.
        if !state.is_changed || base == Some(None) && is_gone {
            return Stage::Done(End::Replies(replies));
        }
        let if_match = base.flatten().map(|version| Match::Versions(vec![version]));
        let precondition = Precondition { if_match, if_none_match: None };
        let key = self.key.clone();
        let level = if self.sends_values { Level::FIRST } else { world.level };
        let writing = Writing { level, reads: self.reads, now: world.now, now_ms: world.context.now_ms };
        let (change, is_estimated) = writing.change(&key, state);
        if is_estimated && self.reads.are_too_few() {
            return Stage::Read;
        }
        self.estimated_at = is_estimated.then_some(world.now);
        let operation = match change {
            Change::Delete => Operation::Delete { key, precondition },
            Change::Put { value, content_type, ttl_ms, .. } => {
                let mode = if base == Some(None) { PutMode::Create } else { PutMode::Upsert };
                Operation::Put { key, value, content_type, ttl_ms, mode, precondition }
            }
            change => Operation::Change { key, change, precondition, returns: Returns::Nothing },
        };
        Stage::Write(Box::new((operation, world.marks.next())), replies)
    }

    /// Handles a refusal that follows attempts with an unknown outcome. If none of them was or can still be executed,
    /// forgets them, so the refusal counts. If a later attempt could prove that, returns the pause before it.
    fn until_refusals_count(&mut self, answer: &Result<Response, Error>, now: Instant) -> Option<Duration> {
        let unknown = self.unknown.as_deref()?;
        let (Stage::Decide(asked) | Stage::Write(asked, _)) = &self.stage else { return None };
        let is_refusal = match answer {
            Ok(response) => *response == Response::NotFound,
            Err(error) => matches!(error, Error::Exists { .. } | Error::PreconditionFailed { .. }),
        };
        if !is_refusal || now.since(unknown.since) >= SURELY_REMEMBERED_FOR {
            return None;
        }
        // Versions are never reused. But a key may be missing again, and then an earlier attempt that is still on its way
        // would succeed.
        let wants_version = match &asked.0 {
            Operation::Put { precondition, .. }
            | Operation::Change { precondition, .. }
            | Operation::Delete { precondition, .. } => matches!(precondition.if_match, Some(Match::Versions(_))),
            _ => false,
        };
        if wants_version || self.written_at > unknown.until {
            self.unknown = None;
            return None;
        }
        let left = unknown.until.since(now);
        (left < SURELY_REMEMBERED_FOR).then_some(left + PAUSE)
    }

    /// Repeats the request, or fails.
    fn on_error(&mut self, asked: Stage, error: Error, now: Instant) -> Stage {
        let is_unknown = error.outcome() == Outcome::Unknown;
        let may_go_better = is_unknown || error.retry() == Retry::Safe && !matches!(error, Error::MemoryFull { .. });
        if let Stage::Decide(write) | Stage::Write(write, _) = &asked
            && is_unknown
        {
            // The attempt's time limit began when a node got the request, so before now.
            let until = if is_refusable(&write.0) { now + REFUSABLE_FOR } else { Instant::FAR };
            let since = self.written_at;
            self.unknown.get_or_insert_with(|| Box::new(Unknown { since, until, error })).until = until;
        } else if may_go_better {
            self.trouble = Some(Box::new(error));
        } else if self.unknown.is_some() {
            // A refusal of a later attempt says nothing about the first.
            return self.failed_for_good();
        } else {
            return Stage::Done(End::Failed(error.into()));
        }
        asked
    }
}

/// Whether the store may refuse this write because of the key's state, and no large value makes it slow.
fn is_refusable(operation: &Operation) -> bool {
    match operation {
        Operation::Put { value, mode, precondition, .. } => {
            value.len() <= REFUSABLE_BYTES_MAX && (*mode == PutMode::Create || *precondition != Precondition::NONE)
        }
        Operation::Delete { .. } | Operation::Change { change: Change::Ttl(_), .. } => true,
        Operation::Change { change, precondition, .. } => {
            change.value().is_none_or(|value| value.len() <= REFUSABLE_BYTES_MAX) && *precondition != Precondition::NONE
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
