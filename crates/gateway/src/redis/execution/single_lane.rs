//! The way of commands that share one [`Lane`]: a lone command, and all commands of a database. Needs level 3.
//!
//! ```text
//! commands ─▶ the connection's lane ─▶ one request ─▶ the core ─▶ replies
//! ```
//!
//! A [`Pipeline`](super::pipeline::Pipeline) does the same for several lanes at a time, with the functions of this file.

use std::time::Duration;

use jumpgate_commands::command::DataCommand;
use jumpgate_requests::lane::{Client, Lane, Queued, Tally};
use jumpgate_types::api::{Error, Key, KeySpace, Request, Response};
use jumpgate_types::base;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Step};
use tokio::time::Instant;

use super::count_items;
use super::executor::Executor;
use super::gateway_execution::{self, StepError};
use super::pipeline::{Pipeline, route_of};
use super::unread_replies::UnreadReplies;
use crate::service::{Answer, LaterAnswer};
use crate::shared::clock::{self, now};
use crate::shared::{GRACE, Shared, wait_longer};

/// A lane, and the memory of its replies. A connection uses it again and again.
pub(super) struct SingleLane {
    pub(super) lane: Lane,
    unread: UnreadReplies,
}

impl Default for SingleLane {
    fn default() -> Self {
        Self::of(route_of(KeySpace::Main, []))
    }
}

impl SingleLane {
    fn of(key: Key) -> Self {
        Self { lane: Lane::new(key), unread: UnreadReplies::default() }
    }

    /// Executes a step by itself in the partition of `key`, and returns the reply.
    pub(super) async fn execute(shared: &Shared, executor: &mut Executor, key: Key, queued: Queued) -> Reply {
        let mut single = Self::of(key);
        single.lane.push(queued);
        loop {
            single.proceed(shared, executor).await;
            if let Some(reply) = single.lane.poll_reply() {
                executor.charge.force(executor.charge.bytes() + single.unread.bytes());
                single.finish(shared, executor);
                return reply;
            }
        }
    }

    /// Makes the next request. The caller has taken all replies.
    pub(super) async fn proceed(&mut self, shared: &Shared, executor: &mut Executor) {
        self.unread.take(self.unread.bytes());
        let moment = Instant::now();
        let (sent_at, mut pause) = (clock::at(moment), Duration::ZERO);
        if let Some(request) = next_request(&mut self.lane, sent_at, shared, executor, &mut None) {
            let time_limit = Duration::from_millis(request.timeout_ms.into());
            let is_local;
            let answer = match shared.core.submit_one_direct(request) {
                Answer::Now(answer) => {
                    is_local = true;
                    answer
                }
                Answer::Later(later) => {
                    is_local = false;
                    await_answer(&mut self.lane, later, moment + (time_limit + GRACE), time_limit, shared, executor)
                        .await
                }
            };
            let at = if is_local { sent_at } else { now() };
            let answer = self.unread.admit(&shared.pool, answer, is_local);
            if let Ok(Response::Run(run)) = &answer {
                executor.long_work.begin_for(count_items(&run.replies)).await;
            }
            pause = self.lane.on_answer(at, answer, &mut &executor.server.runs);
            self.unread.settle();
            // The reply was dropped for lack of memory, so reserve room for it.
            if self.unread.has_dropped() && !pause.is_zero() {
                let ends = Instant::now() + time_limit.saturating_sub(at.since(sent_at) + 2 * pause);
                return Box::pin(self.unread.reserve(Some(ends))).await;
            }
            self.unread.forget_dropped();
        }
        if self.lane.declined().is_some() {
            Box::pin(answer_declined(shared, executor, &mut self.lane)).await;
        } else if !pause.is_zero() {
            Box::pin(tokio::time::sleep(pause)).await;
        }
    }

    /// Tells `executor` the results that later commands depend on, and releases the replies' memory.
    pub(super) fn finish(&mut self, shared: &Shared, executor: &mut Executor) {
        executor.gave_up |= self.lane.tally.has_timed_out;
        executor.note_results(shared, self.lane.tally);
        self.unread = UnreadReplies::default();
    }
}

impl Executor {
    /// Notes what the commands that have arrived together have done.
    pub(super) fn note_results(&mut self, shared: &Shared, tally: Tally) {
        self.copies = tally.copies.or(self.copies);
        self.has_written |= tally.copies.is_some();
        shared.options.traffic.redis.on_lookups_in(self.space, tally.hits.into(), tally.misses.into());
    }
}

/// The next request of `lane`, if it has one. `arrival` keeps the result of [`Executor::check_arrival`] for further lanes.
#[inline]
pub(super) fn next_request(
    lane: &mut Lane,
    at: base::Instant,
    shared: &Shared,
    executor: &Executor,
    arrival: &mut Option<Result<(), Error>>,
) -> Option<Request> {
    lane.reads_without_quorum = shared.options.redis_standalone_reads_without_quorum;
    let (own, key, is_repeat) = (&executor.patience, lane.key(), lane.is_repeating());
    let for_long_write = || lane.may_be_long().then(|| own.for_long_write(shared, key, is_repeat)).flatten();
    let patience = own.for_lane(shared, key, is_repeat).or_else(for_long_write);
    let is_there = !is_repeat || own.is_awaited(shared);
    let client = Client { access: &executor.access, protocol: executor.protocol, patience, is_there };
    let request = lane.poll_request(at, client, &mut &executor.server.runs);
    if request.as_ref().is_some_and(|request| request.operation.is_write()) {
        if let Err(error) = arrival.get_or_insert_with(|| executor.check_arrival(shared)) {
            lane.give_up(error.clone(), &mut &executor.server.runs);
            return None;
        }
        own.listed().inspect(|listed| listed.on_write(at));
    }
    request
}

/// Waits for the answer to the request of `lane`. The core answers by the request's `time_limit`, unless it hangs or
/// extends the time.
pub(super) async fn await_answer(
    lane: &mut Lane,
    mut later: LaterAnswer,
    ends: Instant,
    time_limit: Duration,
    shared: &Shared,
    executor: &mut Executor,
) -> Result<Response, Error> {
    let answered = executor.alarm.until(ends, &mut later).await;
    if later.is_extended() {
        lane.on_extended(&mut &executor.server.runs);
    }
    match answered {
        Some(answer) => answer,
        None => Box::pin(wait_longer(&*shared.core, later, ends, time_limit)).await,
    }
}

/// Answers a step that the primary has declined, and of which it has done nothing.
pub(super) async fn answer_declined(shared: &Shared, executor: &mut Executor, lane: &mut Lane) {
    if let Some((failure, step)) = lane.declined().zip(lane.steps().first()) {
        let reply = execute_declined(shared, executor, lane.key().space(), step, failure).await;
        lane.answer_next(reply);
    }
}

/// Executes a declined step key by key if the command is too large and can be split, or else in the gateway.
async fn execute_declined(
    shared: &Shared,
    executor: &mut Executor,
    space: KeySpace,
    step: &Step,
    failure: &Failure,
) -> Reply {
    if let (ErrorCode::TooLarge, Step::Call(call)) = (failure.code, step)
        && let Some(command) = DataCommand::of_call(call, space).filter(|command| command.keys.len() > 1)
        && let Some((fold, parts)) = command.split()
    {
        let mut pipeline = Pipeline::default();
        pipeline.add_parts(fold, parts, true);
        return pipeline.reply(shared, executor).await;
    }
    match space {
        // Earlier releases executed such steps in the gateway, and their clients may rely on that.
        KeySpace::Main => match gateway_execution::execute(shared, executor, step).await {
            // Reports the primary's limit rather than the gateway's, because the manual names the primary's.
            Err(StepError::Unsupported(other) | StepError::Failed(other))
                if other.code == ErrorCode::Generic && failure.code == ErrorCode::TooLarge =>
            {
                Failure::generic(failure.detail.clone()).into()
            }
            Err(StepError::Unsupported(_)) => failure.clone().into(),
            Err(StepError::Failed(other)) => other.into(),
            Ok(reply) => reply,
        },
        KeySpace::Database(_) => Failure::generic(failure.detail.clone()).into(),
    }
}
