//! How a request reaches the core, how long the gateway waits for its answer, and the loop that repeats a write.

use std::time::Duration;

use jumpgate_requests::lane::EXTENSION;
use jumpgate_requests::retry::{Attempts, Decision, Policy};
use jumpgate_types::api::{self, Error, Idempotency, Operation};
use jumpgate_types::base;
use tokio::time::Instant;

use super::Shared;
use crate::service::{Answer, Core, LaterAnswer};

/// How long the gateway waits beyond the request's deadline. The core answers at the deadline itself, and its answer
/// has more detail.
pub(crate) const GRACE: Duration = Duration::from_millis(250);
/// How many extensions the gateway grants a long run; the longest turn needs no more. The core answers by itself once a
/// primary stops asking for more time.
const EXTENSIONS_MAX: u32 = 10;

/// How long a write may be repeated. A busy partition may forget idempotency keys after 30 s.
const AGAIN_FOR: Duration = Duration::from_secs(20);

/// The time at which a gateway began to read a request.
///
/// The core refuses writes for a moment after a pause of its process. That is not enough for a request that is retried,
/// has several steps or a long body, or follows others in a pipeline:
///
/// 1. The request waits in the socket of a paused node.
/// 2. Its client gives up, and writes newer values through another node.
/// 3. The node goes on, and reaches the request's write when the core takes writes again.
///
/// So a gateway checks the arrival before each attempt to write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival(Instant);

impl Arrival {
    pub(crate) fn now() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn elapsed(self) -> Duration {
        self.0.elapsed()
    }

    /// Refuses a write if its request may have waited during a pause of the process. Once refused, the request is
    /// always refused.
    pub(crate) fn check(self, core: &dyn Core) -> Result<(), Error> {
        if core.was_paused_around(self.0.elapsed()) {
            return Err(Error::Busy("it was paused, and the request may have waited".to_owned()));
        }
        Ok(())
    }
}

/// The error for a write that depends on a read which was answered without a quorum. The copy may be old then, so the
/// gateway can't even answer that there was nothing to change.
pub(crate) fn no_quorum() -> Error {
    Error::NoQuorum("nothing can be written until there is one again".to_owned())
}

/// Whether a read was answered without a quorum.
pub(crate) const fn is_degraded(response: &api::Response) -> bool {
    matches!(response, api::Response::NotFoundDegraded | api::Response::Value(api::Value { degraded: true, .. }))
}

impl Shared {
    /// Submits a read and waits for the answer, at most for `timeout` and a grace period.
    pub(crate) async fn submit(&self, operation: Operation, timeout: Duration) -> Result<api::Response, Error> {
        attempt(&*self.core, operation, None, timeout).await
    }

    /// Submits a write with an optional idempotency key. With a key, a write with an unknown outcome is repeated while
    /// there is time: the write happens only once, and the client learns its result. If the repeats fail, the outcome
    /// stays unknown, because their errors say nothing about the first attempt.
    pub(crate) async fn submit_write(
        &self,
        operation: Operation,
        idempotency: Option<Idempotency>,
        arrival: Arrival,
        timeout: Duration,
    ) -> Result<api::Response, Error> {
        arrival.check(&*self.core)?;
        let Some(key) = idempotency else { return attempt(&*self.core, operation, idempotency, timeout).await };
        let begun = Instant::now();
        let first = attempt(&*self.core, operation.clone(), idempotency, timeout).await;
        SentWrite::single(operation, key, begun, timeout).repeat(&*self.core, first).await
    }
}

/// A write whose first attempt has been sent, and that is safe to send again.
pub(crate) struct SentWrite {
    pub(super) operation: Operation,
    pub(super) idempotency: Option<Idempotency>,
    pub(super) policy: Policy,
    /// When the first attempt was sent.
    pub(super) begun: Instant,
    /// The time for all attempts.
    pub(super) timeout: Duration,
    /// `None` if a pause of the process can't make the write harmful.
    pub(super) arrival: Option<Arrival>,
}

impl SentWrite {
    /// A write under [`Policy::SINGLE_WRITE`].
    pub(crate) fn single(operation: Operation, idempotency: Idempotency, begun: Instant, timeout: Duration) -> Self {
        let (timeout, arrival) = (timeout.min(AGAIN_FOR), Some(Arrival(begun)));
        Self { operation, idempotency: Some(idempotency), policy: Policy::SINGLE_WRITE, begun, timeout, arrival }
    }

    /// Repeats the write as its policy says, and returns the result. `answer` is the answer to the first attempt.
    pub(crate) async fn repeat(
        self,
        core: &dyn Core,
        mut answer: Result<api::Response, Error>,
    ) -> Result<api::Response, Error> {
        let Self { operation, idempotency, policy, begun, timeout, arrival } = self;
        let mut attempts = Attempts::new(policy, base::Instant::ZERO + timeout);
        loop {
            match attempts.on_answer(&operation, &answer, base::Instant::ZERO + begun.elapsed()) {
                Decision::Accept => return answer,
                Decision::Unknown(error) => return Err(*error),
                Decision::Repeat(_) if core.is_left_out() => return attempts.take_unknown().map_or(answer, Err),
                Decision::Repeat(pause) => tokio::time::sleep(pause).await,
            }
            if let Some(Err(error)) = arrival.map(|arrival| arrival.check(core)) {
                return Err(attempts.take_unknown().unwrap_or(error));
            }
            let left = timeout.saturating_sub(begun.elapsed()).max(Duration::from_millis(1));
            let request = api::Request { operation: operation.clone(), once: idempotency, timeout_ms: millis(left) };
            answer = wait(core, core.submit(request), begun + timeout + GRACE.min(timeout), left).await;
        }
    }
}

/// Submits a request once, and waits for the answer at most for `timeout` and a grace period.
pub(super) async fn attempt(
    core: &dyn Core,
    operation: Operation,
    idempotency: Option<Idempotency>,
    timeout: Duration,
) -> Result<api::Response, Error> {
    let ends = Instant::now() + timeout + GRACE.min(timeout);
    wait(core, core.submit(api::Request { operation, once: idempotency, timeout_ms: millis(timeout) }), ends, timeout)
        .await
}

pub(super) fn millis(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX)
}

/// Waits for the core's answer until `ends`. Then it asks the core once more, because an operation that never began
/// has a definite outcome. The core may extend the time of a long run.
pub(crate) async fn wait(
    core: &dyn Core,
    answer: Answer,
    ends: Instant,
    timeout: Duration,
) -> Result<api::Response, Error> {
    match answer {
        Answer::Now(result) => result,
        Answer::Later(mut later) => {
            let answered = tokio::time::timeout_at(ends, &mut later).await.ok();
            match answered {
                Some(result) => result,
                None => Box::pin(wait_longer(core, later, ends, timeout)).await,
            }
        }
    }
}

/// Goes on with a [`wait`] that has got no answer by `ends`.
pub(crate) async fn wait_longer(
    core: &dyn Core,
    mut later: LaterAnswer,
    ends: Instant,
    timeout: Duration,
) -> Result<api::Response, Error> {
    if later.is_unlimited() {
        return later.await;
    }
    if later.is_extended()
        && let Ok(result) = tokio::time::timeout_at(ends + EXTENSIONS_MAX * EXTENSION, &mut later).await
    {
        return result;
    }
    core.answer_overdue();
    later.try_take().unwrap_or_else(|| {
        let waited = humantime::format_duration(timeout);
        Err(Error::OutcomeUnknown(format!("no answer came within {waited}")))
    })
}
