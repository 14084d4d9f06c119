//! A lane: the commands of one connection that must take effect in order, and how a gateway has them executed once.
//!
//! A lane has at most one request under way. The caller sends the request, and passes the answer back in.
//!
//! ```text
//! steps ─▶ request ─┬─ replies for the first steps ─▶ the next request, with the others
//!            ▲      ├─ too large, or a read without a quorum ─▶ declined: the gateway may execute the step itself
//!            │      ├─ any other error, or the time is over ─▶ all remaining steps fail
//!            └──────┴─ unknown outcome, or a transient error
//! ```
//!
//! A lane keeps its steps in the [`Run`] that it sends, and a connection reuses its lane. So a first attempt copies and
//! allocates nothing, and needs no other code than a repeat.
//!
//! A repeat has the idempotency key of the first attempt. The primary stores a run's replies with its changes, so
//! whichever copy is primary by then answers the repeat with the stored replies.
//!
//! A client with [`Patience`] gets more attempts, each with the usual time limit. Such an attempt keeps the idempotency
//! key only after an unknown outcome, because a run that stays open makes its partition keep the replies of all later
//! runs.
//!
//! A failed attempt is *uncounted*, which means that its time doesn't count against the deadline, if the primary was
//! working on the run itself, was busy with other clients' writes, or had no free memory for the run.
//! Otherwise one slow script would make the commands of all other clients fail. A lane gets about [`PATIENCE_MAX`] of
//! uncounted time between two replies. Other clients may hold memory for long, so every attempt counts once a request has been
//! refused for `REFUSED_FOR_MAX`.

mod numbering;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::args::Args;
use jumpgate_commands::edit::{Edit, Expiry};
use jumpgate_commands::strings::{self, Set, SetReply, StringEdit};
use jumpgate_commands::table::{self, Handler};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{
    Consistency, Database, Error, Idempotency, Key, KeySpace, Operation, Outcome, Precondition, PutMode, Request,
    Response, Value,
};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Epoch, Generation, Instant, PartitionId, limits};
use jumpgate_types::redis::{Access, Attempt, Call, ErrorCode, Failure, Protocol, Reply, Run, RunReplies, Step};
use smallvec::SmallVec;

pub(crate) use self::numbering::patient_gateway;
pub use self::numbering::{Numbering, OpenRuns, is_patient};
use crate::retry::{self, PAUSE};

/// The time for all attempts of a request. The client gets its answer within two seconds, before libraries give up and
/// resend the command.
pub const TIMEOUT: Duration = Duration::from_millis(1500);
/// How much longer the gateway waits each time a primary reports that the run is long. The time covers the execution,
/// and sending hundreds of megabytes between nodes.
pub const EXTENSION: Duration = Duration::from_secs(15);
/// The time for a request of more than [`HUGE_BYTES`] to reach its primary. Copies don't remember an attempt for so
/// long unless the client has [`Patience`], so without that such a write isn't repeated after an unknown outcome.
const HUGE_TIMEOUT: Duration = Duration::from_secs(10);
const HUGE_BYTES: usize = limits::FRAME_BYTES_MAX;
/// The longest time for all attempts of a patient client's request. Copies remember these attempts twice as long.
pub const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// The pause between attempts after [`TIMEOUT`]. Thousands of clients may be waiting by then.
const LONG_PAUSE: Duration = Duration::from_millis(100);
/// The pause after an attempt that has found no memory. Such attempts are costly: each works until it has filled the
/// free memory.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);
/// A request isn't repeated after this many of its turns have expired. It may never fit into a turn, and other writers
/// wait during each.
const LOST_TURNS_MAX: u8 = 3;
/// Once a request has been refused for this long, all its attempts count against the deadline. A refusal is an attempt
/// that has found no memory, or that the primary has worked on without success.
const REFUSED_FOR_MAX: Duration = Duration::from_secs(10);
/// A request takes further steps until it has this many bytes, or [`STEPS_MAX`] steps.
const BYTES_ENOUGH: usize = 1 << 20;
/// The most steps in one request.
pub const STEPS_MAX: usize = 1024;
/// An empty lane keeps the memory for this many steps.
const STEPS_KEPT: usize = 64;

/// A step, and what the gateway knows of it.
#[derive(Clone, Debug)]
pub struct Queued {
    /// The step.
    pub step: Step,
    /// Whether the step only reads.
    pub is_read: bool,
    /// Whether the step has a script that this gateway has never seen end. If the primary dies, that script may be the
    /// reason.
    pub is_unproven: bool,
}

/// A [`Queued`] without its step.
#[derive(Clone, Copy, Debug)]
struct StepKind {
    is_read: bool,
    is_unproven: bool,
}

/// The client of a lane.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The client's permissions.
    pub access: &'a Access,
    /// The client's version of RESP.
    pub protocol: Protocol,
    /// Set if the client may wait longer than [`TIMEOUT`], which needs level 4.
    pub patience: Option<Patience>,
    /// Whether the client still waits for the answer. If not, no request gets its uncounted time back.
    pub is_there: bool,
}

/// Lets a client wait longer than [`TIMEOUT`]. The caller passes this with each request, for as long as the client is
/// connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patience {
    /// When the client stops waiting. No request waits longer than [`PATIENCE_MAX`].
    pub until: Instant,
    /// The partition of the lane's key.
    pub place: Place,
}

/// A partition in one generation of one cluster. After a recovery or a new founding, the partition may have a run's
/// changes without its stored replies, so a repeat could be executed twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The cluster.
    pub cluster: ClusterId,
    /// The cluster's generation.
    pub generation: Generation,
    /// The epoch in which the partition last continued from a journal.
    pub revived_in: Epoch,
    /// The partition.
    pub partition: PartitionId,
}

/// Steps for one partition, and the replies that weren't taken yet.
#[derive(Debug)]
pub struct Lane {
    /// The lane's key and steps. The steps are removed once all have their replies.
    run: Arc<Run>,
    /// For each of these steps.
    kinds: SmallVec<[StepKind; 8]>,
    /// How many of them have their replies.
    answered: usize,
    replies: VecDeque<Reply>,
    sent: Option<Sent>,
    /// The most steps that the next request takes. This follows the number of steps that the primary has executed in
    /// one run.
    window: usize,
    /// Whether a lone `SET` may travel as [`Operation::Put`].
    may_put: bool,
    /// Whether a lone `GET` may travel as [`Operation::Get`]. False once the value has turned out to be a long string,
    /// of which a get returns only the head.
    may_get: bool,
    /// Whether a surviving copy may answer reads of a client's database. In the main key space it always may.
    pub reads_without_quorum: bool,
    /// Why the next step can't be executed as a run.
    declined: Option<Failure>,
    /// The total time of the uncounted attempts.
    uncounted: Duration,
    /// That time when the last replies came.
    uncounted_at_reply: Duration,
    /// What the lane's requests have done.
    pub tally: Tally,
}

/// What the requests of a lane have done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of nodes that have the lane's last write.
    pub copies: Option<u8>,
    /// Reads that have found their key.
    pub hits: u32,
    /// Reads that haven't found their key.
    pub misses: u32,
    /// Whether the lane has failed because its time was over.
    pub has_timed_out: bool,
}

/// The request under way.
#[derive(Debug)]
struct Sent {
    operation: Operation,
    idempotency: Option<Idempotency>,
    /// The number of steps in the request.
    count: usize,
    deadline: Instant,
    /// Whether the request is a huge write that can't be repeated after an unknown outcome: see [`HUGE_TIMEOUT`].
    is_sent_once: bool,
    /// The first error with an unknown outcome, or else the last one.
    error: Option<Box<Error>>,
    patient: Option<Box<Patient>>,
    setbacks: Setbacks,
    /// When the last attempt was sent.
    sent_at: Instant,
    /// Whether the last attempt doesn't count against the deadline.
    is_uncounted: bool,
}

/// What has gone wrong with a request, apart from waiting for others.
#[derive(Clone, Copy, Debug, Default)]
struct Setbacks {
    lost_turns: u8,
    first_refused_at: Option<Instant>,
    /// The time from the first refusal to the last one.
    refused_for: Duration,
}

/// The attempts of a patient client's request.
#[derive(Clone, Copy, Debug)]
struct Patient {
    /// When the first attempt was made.
    since: Instant,
    /// The end of all attempts.
    until: Instant,
    /// The time limit of one attempt.
    timeout: Duration,
    place: Place,
}

impl Sent {
    /// Whether an attempt may have changed something.
    fn is_in_doubt(&self) -> bool {
        let is_unknown = self.error.as_ref().is_some_and(|error| error.outcome() == Outcome::Unknown);
        forbids(Rule::RunsInDoubtKeepTheirNumber, self.idempotency.is_some() && is_unknown)
    }

    /// The pause between `error` and the next attempt; `None` if no time is left for another attempt.
    fn pause(&self, now: Instant, error: &Error) -> Option<Duration> {
        let (pause, until) = match self.patient.as_deref() {
            Some(Patient { since, until, .. }) if now.since(*since) >= TIMEOUT => (LONG_PAUSE, *until),
            Some(Patient { until, .. }) => (PAUSE, *until),
            None => (PAUSE, self.deadline),
        };
        if lacks_memory(error) {
            // A later attempt would run out of time, and its error would hide the cause.
            return (now + 2 * MEMORY_PAUSE < until).then_some(MEMORY_PAUSE);
        }
        (now + pause < until).then_some(pause)
    }
}

impl Setbacks {
    /// Notes the error of an attempt, and whether the primary `was_at_work` on the attempt. Returns whether the attempt
    /// may be uncounted.
    fn note(&mut self, now: Instant, error: &Error, was_at_work: bool) -> bool {
        if error.outcome() == Outcome::Unknown {
            return was_at_work;
        }
        let cause = Cause::of(error);
        let is_kept_busy = cause == Some(Cause::KeptBusy);
        self.lost_turns += u8::from(cause == Some(Cause::TurnExpired));
        let is_refused = !is_kept_busy && cause != Some(Cause::AnswerTooLong) && (was_at_work || lacks_memory(error));
        if is_refused {
            self.refused_for = now.since(*self.first_refused_at.get_or_insert(now));
        }
        (is_kept_busy || is_refused) && self.refused_for < REFUSED_FOR_MAX
    }
}

fn empty_run(key: Key) -> Arc<Run> {
    Arc::new(Run { key, steps: Vec::new(), access: Access::ALL, protocol: Protocol::default(), settled: 0 })
}

fn lacks_memory(error: &Error) -> bool {
    matches!(Cause::of(error), Some(Cause::MemoryInUse | Cause::AnswerTooLong))
}

impl Lane {
    /// An empty lane for the partition of `key`.
    #[must_use]
    pub fn new(key: Key) -> Self {
        // A database may take more puts than its partition can remember. With runs, `Run::settled` lets the partition
        // forget sooner.
        let may_put = key.space() == KeySpace::Main;
        Self {
            run: empty_run(key),
            kinds: SmallVec::new(),
            answered: 0,
            replies: VecDeque::new(),
            sent: None,
            window: STEPS_MAX,
            may_put,
            may_get: true,
            reads_without_quorum: false,
            declined: None,
            uncounted: Duration::ZERO,
            uncounted_at_reply: Duration::ZERO,
            tally: Tally::default(),
        }
    }

    /// Makes a lane that [is done](Self::is_done) like a new one for `key`, and keeps its allocations.
    #[inline]
    pub fn reset(&mut self, key: Key) {
        debug_assert!(self.is_done() && self.sent.is_none(), "the lane is in use");
        self.replies.clear();
        (self.window, self.may_put, self.may_get) = (STEPS_MAX, key.space() == KeySpace::Main, true);
        (self.declined, self.uncounted, self.tally) = (None, Duration::ZERO, Tally::default());
        self.uncounted_at_reply = Duration::ZERO;
        Arc::make_mut(&mut self.run).key = key;
    }

    /// The key that chooses the lane's partition.
    #[must_use]
    #[inline]
    pub fn key(&self) -> &Key {
        &self.run.key
    }

    /// Adds a step.
    #[inline(always)]
    pub fn push(&mut self, Queued { step, is_read, is_unproven }: Queued) {
        let steps = &mut Arc::make_mut(&mut self.run).steps;
        // Most lanes have one step.
        if steps.capacity() == 0 {
            steps.reserve_exact(1);
        }
        steps.push(step);
        self.kinds.push(StepKind { is_read, is_unproven });
    }

    /// Whether all steps have their replies.
    #[must_use]
    #[inline]
    pub fn is_done(&self) -> bool {
        self.run.steps.is_empty()
    }

    /// The replies that weren't taken yet.
    #[must_use]
    pub const fn replies(&self) -> &VecDeque<Reply> {
        &self.replies
    }

    /// Whether the lane has changed a key, may have, or still may.
    #[must_use]
    pub fn may_write(&self) -> bool {
        let is_unknown = |reply: &Reply| matches!(reply, Reply::Error(failure) if failure.code == ErrorCode::Unknown);
        self.tally.copies.is_some()
            || self.kinds().iter().any(|kind| !kind.is_read)
            || self.replies.iter().any(is_unknown)
    }

    /// Whether the next request repeats a failed attempt.
    #[must_use]
    #[inline]
    pub fn is_repeating(&self) -> bool {
        self.sent.as_ref().is_some_and(|sent| sent.error.is_some())
    }

    /// Whether the last attempt was uncounted, so that the next one gets new time.
    pub(crate) fn is_uncounted(&self) -> bool {
        self.sent.as_ref().is_some_and(|sent| sent.is_uncounted)
    }

    /// Whether the next step is a write that may take longer than [`TIMEOUT`]. After that time, only a request with
    /// [`Patience`] can find out the write's outcome.
    #[must_use]
    #[inline]
    pub fn may_be_long(&self) -> bool {
        self.steps().first().zip(self.kinds().first()).is_some_and(|(step, StepKind { is_read, .. })| {
            let has_many = |calls: &[Call]| calls.len() > STEPS_MAX || step.bytes() > BYTES_ENOUGH / 8;
            !is_read && (step.has_script() || has_many(step.calls()))
        })
    }

    /// Takes the next reply.
    #[inline]
    pub fn poll_reply(&mut self) -> Option<Reply> {
        let reply = self.replies.pop_front();
        if self.replies.is_empty() && self.replies.capacity() > STEPS_KEPT {
            self.replies = VecDeque::new();
        }
        reply
    }

    /// The steps without a reply.
    #[must_use]
    #[inline]
    pub fn steps(&self) -> &[Step] {
        &self.run.steps[self.answered..]
    }

    fn kinds(&self) -> &[StepKind] {
        &self.kinds[self.answered..]
    }

    /// Why the next step can't be executed as a run. The caller must answer the step with [`Self::answer_next`].
    #[must_use]
    pub const fn declined(&self) -> Option<&Failure> {
        self.declined.as_ref()
    }

    /// Gives the next step its reply.
    pub fn answer_next(&mut self, reply: Reply) {
        self.declined = None;
        if !self.is_done() {
            self.replies.push_back(reply);
            self.answered += 1;
            if self.answered == self.run.steps.len() {
                self.remove_steps();
            }
        }
    }

    fn remove_steps(&mut self) {
        self.answered = 0;
        self.kinds.clear();
        match Arc::get_mut(&mut self.run).filter(|run| run.steps.capacity() <= STEPS_KEPT) {
            Some(run) => run.steps.clear(),
            None => (self.run, self.kinds) = (empty_run(self.key().clone()), SmallVec::new()),
        }
    }

    /// The lane's key, if the only step left is a `GET` of that key. The caller may read the key itself and call
    /// [`Self::on_value`].
    #[must_use]
    #[inline]
    pub fn lone_read(&self) -> Option<&Key> {
        let args = self.lone_call().filter(|args| args.count() == 2 && self.sent.is_none() && self.may_get)?;
        // Compares the name directly, because a second search of the command table would slow down every `GET`.
        (args.is(0, "get") && args.get(1) == self.key().name()).then(|| self.key())
    }

    /// Takes the value for [`Self::lone_read`].
    pub fn on_value(&mut self, value: Option<Value>) {
        if value.as_ref().is_some_and(|value| value.long_string_bytes().is_some()) {
            return self.may_get = false;
        }
        *if value.is_some() { &mut self.tally.hits } else { &mut self.tally.misses } += 1;
        self.answer_next(value.map_or(Reply::Null, strings::reply_to_get));
    }

    /// The next request, or the same one again. `None` if the lane is done or has declined.
    #[inline]
    pub fn poll_request(
        &mut self,
        now: Instant,
        client: Client<'_>,
        numbering: &mut impl Numbering,
    ) -> Option<Request> {
        let is_uncounted = self.sent.as_mut().is_some_and(|sent| std::mem::take(&mut sent.is_uncounted));
        if is_uncounted && client.is_there && self.sent.as_ref().is_some_and(|sent| !sent.is_in_doubt()) {
            let (setbacks, error) = self.close(numbering).map(|sent| (sent.setbacks, sent.error)).unwrap_or_default();
            self.sent = self.begin_anew(now, client, numbering).map(|sent| Sent { error, setbacks, ..sent });
        } else if self.is_repeating() {
            self.maybe_wait_longer(now, client, numbering);
        }
        if self.sent.as_ref().is_some_and(|sent| sent.deadline.since(now).as_millis() == 0) {
            self.tally.has_timed_out = true;
            self.give_up(Error::DeadlineBefore("there was no time left".to_owned()), numbering);
        }
        if self.sent.is_none() && self.declined.is_none() {
            self.sent = self.begin_anew(now, client, numbering);
        }
        let sent = self.sent.as_mut()?;
        sent.sent_at = now;
        let left_ms = sent.deadline.0.saturating_sub(now.0) / 1_000_000;
        Some(Request { operation: sent.operation.clone(), once: sent.idempotency, timeout_ms: left_ms as u32 })
    }

    /// Notes that the primary needs more time for the request. If the client has [`Patience`], the run stays open, so
    /// its reply stays stored.
    pub fn on_extended(&mut self, numbering: &mut impl Numbering) {
        let Some(sent) = &mut self.sent else { return };
        sent.is_uncounted = true;
        if let Some((patient, idempotency)) = sent.patient.as_deref().zip(sent.idempotency) {
            numbering.renew(idempotency, patient.since + PATIENCE_MAX);
        }
    }

    /// Takes the answer to the request. Returns the pause before the next one.
    pub fn on_answer(
        &mut self,
        now: Instant,
        answer: Result<Response, Error>,
        numbering: &mut impl Numbering,
    ) -> Duration {
        match answer {
            Ok(Response::Run(RunReplies { degraded: true, replies, .. }))
                if !self.takes_degraded() || replies.is_empty() =>
            {
                let detail = if self.takes_degraded() {
                    "a surviving copy answers only short reads"
                } else {
                    "a copy may be old"
                };
                return self.on_error(now, Error::NoQuorum(detail.to_owned()), numbering);
            }
            Ok(Response::Run(replies)) => self.on_replies(replies, numbering),
            Ok(Response::Value(Value { degraded: true, .. }) | Response::NotFoundDegraded)
                if !self.takes_degraded() =>
            {
                return self.on_error(now, Error::NoQuorum("a copy may be old".to_owned()), numbering);
            }
            Ok(response) => {
                self.close(numbering);
                match response {
                    Response::Value(value) => self.on_value(Some(value)),
                    Response::Written { copies, .. } | Response::Replayed { copies, .. } => {
                        self.tally.copies = Some(copies);
                        self.answer_next(Reply::OK);
                    }
                    _ => self.on_value(None),
                }
            }
            Err(error) => return self.on_error(now, error, numbering),
        }
        Duration::ZERO
    }

    /// Ends the lane without another attempt. The outcome of an earlier one may stay unknown.
    pub fn give_up(&mut self, error: Error, numbering: &mut impl Numbering) {
        let sent = self.close(numbering);
        let count = sent.as_ref().map_or(usize::MAX, |sent| sent.count);
        let error = sent.and_then(|sent| sent.error).map_or(error, |earlier| *earlier);
        self.declined = None;
        let lost = self.key().space().database().filter(|_| matches!(error, Error::PartitionLost(_)));
        for (nth, kind) in self.kinds[self.answered..].iter().enumerate() {
            let may_be_done = nth < count && !kind.is_read;
            let mut failure = if may_be_done { error.clone().into() } else { Failure::of_read(error.clone()) };
            if let Some(database) = lost {
                failure.detail = format!("{error}, and with it all of database {}", database.number()).into();
            }
            self.replies.push_back(failure.into());
        }
        self.remove_steps();
    }

    /// Like [`Self::give_up`], with the caller's own reply for the steps that were never sent.
    pub fn give_up_with(&mut self, failure: &Failure, numbering: &mut impl Numbering) {
        let unsent = self.steps().len() - self.sent.as_ref().map_or(0, |sent| sent.count);
        self.kinds.truncate(self.kinds.len() - unsent);
        self.give_up(Error::Busy(failure.detail.to_string()), numbering);
        self.replies.extend(std::iter::repeat_n(Reply::from(failure.clone()), unsent));
    }

    /// Whether the answer of a surviving copy counts.
    fn takes_degraded(&self) -> bool {
        // A gateway keeps the scripts and libraries that it reads, so those must be current.
        self.key().space().database().is_none_or(|database| self.reads_without_quorum && database != Database::SCRIPTS)
    }

    /// The arguments of the only step left, if that is a command.
    #[inline]
    fn lone_call(&self) -> Option<Args<'_>> {
        let [Step::Call(Call { words, script: None })] = self.steps() else { return None };
        Some(Args::of(words, self.key().space()))
    }

    /// The only step left as a put, if it is a plain `SET` of the lane's key.
    fn lone_put(&self) -> Option<Operation> {
        let args = self.lone_call().filter(|args| args.get(1) == self.key().name())?;
        let spec = table::find(args.get(0)).filter(|spec| spec.takes(args.count()) && spec.is_denyoom())?;
        let Handler::Edit(parse) = spec.handler else { return None };
        let edit = parse(args).ok().filter(Edit::is_blind)?;
        let Edit::String(StringEdit::Set(Set { value, expiry, reply: SetReply::Ok, .. })) = edit else { return None };
        let ttl_ms = match expiry {
            // Only a run cuts a string into pieces.
            _ if value.len() > limits::VALUE_BYTES_DEFAULT => return None,
            Expiry::Forever => None,
            Expiry::For(ms) => Some(ms.min(limits::TTL_MS_MAX)),
            Expiry::Keep | Expiry::Until(_) => return None,
        };
        let (key, mode, precondition) = (self.key().clone(), PutMode::Upsert, Precondition::NONE);
        Some(Operation::Put { key, value, content_type: None, ttl_ms, mode, precondition })
    }

    /// Gives the next attempt of a patient client its time.
    fn maybe_wait_longer(&mut self, now: Instant, client: Client<'_>, numbering: &mut impl Numbering) {
        let Some(sent) = &mut self.sent else { return };
        let Some(Patient { since, until, timeout, place }) = sent.patient.as_deref().copied() else { return };
        match (client.patience, sent.idempotency.filter(|_| sent.is_in_doubt())) {
            // The client has left, and may have sent the command again on another connection.
            (None, _) => sent.deadline = sent.deadline.min(since + timeout),
            (Some(patience), Some(idempotency)) => {
                let deadline = until.min(now + timeout);
                let is_remembered = patience.place == place && numbering.renew(idempotency, deadline);
                sent.deadline = if is_remembered { deadline } else { now };
            }
            (Some(patience), None) => {
                let (setbacks, error) = (sent.setbacks, self.close(numbering).and_then(|sent| sent.error));
                let client = Client { patience: Some(Patience { until, ..patience }), ..client };
                self.sent = self.begin(now, since, client, numbering).map(|sent| Sent { error, setbacks, ..sent });
            }
        }
    }

    /// Makes a request of the next steps with a fresh time limit. The client's patience grows by the uncounted time.
    fn begin_anew(&mut self, now: Instant, client: Client<'_>, numbering: &mut impl Numbering) -> Option<Sent> {
        let patience = client.patience.map(|patience| Patience { until: patience.until + self.uncounted, ..patience });
        self.begin(now, now, Client { patience, ..client }, numbering)
    }

    /// Makes a request of the next steps, which were first tried at `since`.
    fn begin(
        &mut self,
        now: Instant,
        since: Instant,
        client: Client<'_>,
        numbering: &mut impl Numbering,
    ) -> Option<Sent> {
        let mut bytes = self.steps().first()?.bytes();
        let is_huge = bytes > HUGE_BYTES;
        let timeout = if is_huge { HUGE_TIMEOUT } else { TIMEOUT };
        let patient = client.patience.map(|Patience { until, place }| {
            Box::new(Patient { since, until: until.clamp(since + timeout, since + PATIENCE_MAX), timeout, place })
        });
        let deadline = patient.as_ref().map_or(now + timeout, |patient| patient.until.min(now + timeout));
        let sent = |operation, idempotency, count| Sent {
            operation,
            idempotency,
            count,
            deadline,
            is_sent_once: is_huge && idempotency.is_some() && patient.is_none(),
            error: None,
            patient,
            setbacks: Setbacks::default(),
            sent_at: now,
            is_uncounted: false,
        };
        if self.lone_read().is_some() {
            let read = Operation::Get { key: self.key().clone(), consistency: Consistency::Linearizable };
            return Some(sent(read, None, 1));
        }
        // Copies remember a put only for seconds.
        if self.may_put
            && client.patience.is_none()
            && !is_huge
            && let Some(put) = self.lone_put()
        {
            return Some(sent(put, Some(numbering.next_blind()), 1));
        }
        if bytes > limits::RUN_BYTES_MAX {
            let detail = format!("at most {} bytes of commands can be executed together", limits::RUN_BYTES_MAX);
            self.declined = Some(Failure::new(ErrorCode::TooLarge, detail));
            return None;
        }
        let further = self.steps().iter().take(self.window).skip(1).take_while(|step| {
            bytes += step.bytes();
            bytes <= BYTES_ENOUGH
        });
        let count = 1 + further.count();
        let is_read = self.kinds()[..count].iter().all(|kind| kind.is_read);
        let open = || match client.patience {
            Some(Patience { place, .. }) => numbering.open_patient(now, deadline, place.partition),
            None => numbering.open(now, deadline),
        };
        let (idempotency, settled) = (!is_read).then(open).unzip();
        let attempt = if is_read { Attempt::Read } else { Attempt::First };
        Some(sent(Operation::Run(attempt, self.run_of(count, client, settled.unwrap_or(0))), idempotency, count))
    }

    /// The run of the next `count` steps. Usually these are all steps, and the lane shares its own run.
    fn run_of(&mut self, count: usize, Client { access, protocol, .. }: Client<'_>, settled: u64) -> Arc<Run> {
        if count < self.run.steps.len() {
            let steps = self.steps()[..count].to_vec();
            return Arc::new(Run { key: self.key().clone(), steps, access: access.clone(), protocol, settled });
        }
        let run = Arc::make_mut(&mut self.run);
        (run.protocol, run.settled) = (protocol, settled);
        if run.access != *access {
            run.access = access.clone();
        }
        Arc::clone(&self.run)
    }

    fn on_replies(&mut self, answer: RunReplies, numbering: &mut impl Numbering) {
        let Some(Sent { count, idempotency, .. }) = self.close(numbering) else { return };
        let RunReplies { mut replies, copies, hits, misses, .. } = answer;
        if replies.is_empty() {
            let detail = "the primary or the way to it has failed during a new script, so that isn't tried again";
            return self.give_up(Error::Busy(detail.to_owned()), numbering);
        }
        self.uncounted_at_reply = self.uncounted;
        self.tally.copies = (copies > 0).then_some(copies).or(self.tally.copies);
        (self.tally.hits, self.tally.misses) = (self.tally.hits + hits, self.tally.misses + misses);
        if replies.len() < count || count == self.window {
            self.window = (2 * replies.len()).min(STEPS_MAX);
        }
        // A write's replies are shared with its partition, which stores them.
        match Arc::get_mut(&mut replies) {
            Some(own) => self.take_replies(own.drain(..).take(count), idempotency),
            None => self.take_replies(replies.iter().take(count).cloned(), idempotency),
        }
    }

    fn take_replies(&mut self, replies: impl Iterator<Item = Reply>, idempotency: Option<Idempotency>) {
        for reply in replies {
            match reply {
                // Sends the read alone, because a run that only reads may have longer replies.
                Reply::Error(failure) if failure.code == ErrorCode::TooLarge && self.is_read_in(idempotency) => {
                    return self.window = 1;
                }
                Reply::Error(failure) if failure.code == ErrorCode::TooLarge => return self.declined = Some(failure),
                reply => self.answer_next(reply),
            }
        }
    }

    /// Whether the next step only reads, and was sent in a run that may write. Only such a run has an `idempotency` key.
    fn is_read_in(&self, idempotency: Option<Idempotency>) -> bool {
        idempotency.is_some() && self.kinds().first().is_some_and(|kind| kind.is_read)
    }

    /// Decides whether the request that has failed with `error` is retried, and returns the pause before the next attempt.
    ///
    /// Only a [transient](retry::is_transient) error is retried, with the same idempotency key, until the request's time is over.
    /// Otherwise the lane gives up, and answers the request's commands with the error.
    fn on_error(&mut self, now: Instant, error: Error, numbering: &mut impl Numbering) -> Duration {
        let Some(sent) = &mut self.sent else { return Duration::ZERO };
        let was_unknown = sent.error.as_ref().is_some_and(|error| error.outcome() == Outcome::Unknown);
        let kinds = &self.kinds[self.answered..][..sent.count];
        let is_unproven = forbids(Rule::UnprovenScriptsRunOnce, kinds.iter().any(|kind| kind.is_unproven));
        match (&mut sent.operation, &error) {
            // Without a quorum no primary answers. The gateway may still read these keys from a surviving copy.
            (Operation::Run(Attempt::Read, _), Error::NoQuorum(_)) if self.run.key.space() == KeySpace::Main => {
                self.close(numbering);
                self.declined = Some(error.into());
                return Duration::ZERO;
            }
            // The partition may have no room to remember another put. A run doesn't need that room.
            (Operation::Put { .. }, Error::Busy(_)) if !was_unknown && self.may_put => {
                (self.sent, self.may_put) = (None, false);
                return Duration::ZERO;
            }
            (Operation::Run(Attempt::Read, _), Error::OutcomeUnknown(_)) if is_unproven => {
                self.give_up(error, numbering);
                return Duration::ZERO;
            }
            (Operation::Run(attempt @ Attempt::First, _), Error::OutcomeUnknown(_)) => {
                *attempt = if is_unproven { Attempt::LookUp } else { Attempt::Repeat };
            }
            _ => {}
        }
        if !is_enforced(Rule::RepeatsKeepTheirKey) {
            sent.idempotency = sent.idempotency.map(|_| numbering.open(now, sent.deadline).0);
        }
        // A later error says nothing about an earlier attempt.
        if !was_unknown {
            sent.error = Some(Box::new(error.clone()));
        }
        sent.is_uncounted = sent.setbacks.note(now, &error, sent.is_uncounted);
        let may_repeat =
            (!sent.is_sent_once || error.outcome() != Outcome::Unknown) && sent.setbacks.lost_turns < LOST_TURNS_MAX;
        sent.is_uncounted &=
            self.uncounted < self.uncounted_at_reply + PATIENCE_MAX && (sent.patient.is_some() || !sent.is_in_doubt());
        // The time of this wait doesn't count against the request's deadline.
        if sent.is_uncounted && retry::is_transient(&error) && may_repeat {
            let pause = if lacks_memory(&error) { MEMORY_PAUSE } else { PAUSE };
            let waited = now.since(sent.sent_at) + pause;
            self.uncounted += waited;
            if let Some(patient) = &mut sent.patient {
                patient.until = (patient.until + waited).min(patient.since + PATIENCE_MAX);
            }
            return pause;
        }
        if let Some(pause) = sent.pause(now, &error).filter(|_| retry::is_transient(&error) && may_repeat) {
            return pause;
        }
        self.tally.has_timed_out = retry::is_transient(&error);
        self.give_up(error, numbering);
        Duration::ZERO
    }

    #[inline]
    fn close(&mut self, numbering: &mut impl Numbering) -> Option<Sent> {
        if let Some(Sent { operation: Operation::Run(..), idempotency: Some(idempotency), .. }) = self.sent {
            numbering.close(idempotency);
        }
        self.sent.take()
    }
}

#[cfg(test)]
mod tests;
