//! Whether and when a failed write is sent again.
//!
//! The caller sends the same request with the same idempotency key each time, and passes the answers to [`Attempts`]. The
//! store executes the write once, and answers a repetition with its result.
//!
//! ```text
//! answer ─┬─ unknown outcome ────────────────────▶ repeat
//!         ├─ transient error ────────────────────▶ repeat, if the policy says so
//!         ├─ other error, after an unknown one ──▶ see AfterUnknown
//!         └─ anything else ──────────────────────▶ accept
//! ```
//!
//! A transient error of a later attempt says nothing about an earlier one. So when the time is up, the result is the
//! first unknown outcome, if there was one.

use std::time::Duration;

use jumpgate_types::api::{Change, Error, Match, Operation, Outcome, Precondition, PutMode, Response, Retry};
use jumpgate_types::base::Instant;

/// The pause before a failed request is repeated. A failover takes a few of them.
pub const PAUSE: Duration = Duration::from_millis(20);
/// Partitions remember a gateway's own idempotency keys for longer than this. So a refusal within this time proves that
/// no earlier attempt has been executed.
const SURELY_REMEMBERED_FOR: Duration = Duration::from_secs(1);
/// The time limit of one attempt of a write that the store may refuse. A failover is faster, and leaves time for another
/// attempt within [`SURELY_REMEMBERED_FOR`].
const REFUSABLE_FOR: Duration = Duration::from_millis(400);
/// Writes of larger values have only the time limit of the whole request, because they may need longer than
/// [`REFUSABLE_FOR`].
const REFUSABLE_BYTES_MAX: usize = 1 << 20;

/// The two choices in which the gateway's protocols differ. Both are visible to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Whether a write that certainly didn't happen is repeated, too. Otherwise the client decides.
    pub repeats_transient: bool,
    /// What a refusal means after an attempt with an unknown outcome.
    pub after_unknown: AfterUnknown,
}

impl Policy {
    /// Commands on one key: the client has no idempotency key, so an error is of little use to it.
    pub const REDIS: Self = Self { repeats_transient: true, after_unknown: AfterUnknown::Verify };
    /// HTTP's writes with an idempotency key, whose client can repeat them, and Redis' commands on several keys.
    pub const SINGLE_WRITE: Self = Self { repeats_transient: false, after_unknown: AfterUnknown::Repeat };
    /// A file takes many requests, and shouldn't fail because one node dies.
    pub const FILES: Self = Self { repeats_transient: true, after_unknown: AfterUnknown::Accept };
}

/// What to do if the store refuses a write of which an earlier attempt has an unknown outcome.
///
/// A refusal isn't remembered under its idempotency key. `SET a 1 NX` may find the key now, and the first attempt may still
/// arrive after the key is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AfterUnknown {
    /// Accept the refusal once no earlier attempt can succeed any more: ask again when their time limits are over,
    /// because no node begins a write after its time limit. [`Response::NotFound`] is a refusal, too. Each attempt must
    /// keep to [`Attempts::time_limit`].
    Verify,
    /// Repeat the write after any error, until it succeeds or the time is up.
    Repeat,
    /// Accept the refusal at once.
    Accept,
}

/// What follows from an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The answer is the result.
    Accept,
    /// Send the write again after this pause.
    Repeat(Duration),
    /// The outcome stays unknown. The result is this error of an earlier attempt, or of this one.
    Unknown(Box<Error>),
}

/// The attempts of one write. After [`Decision::Accept`] of a refusal, the caller may reuse this value for the write
/// that replaces the refused one.
#[derive(Debug)]
pub struct Attempts {
    policy: Policy,
    deadline: Instant,
    /// When the current attempt was sent.
    sent_at: Instant,
    unknown: Option<Box<Unknown>>,
}

/// Attempts that may have been executed, or still may be.
#[derive(Debug)]
struct Unknown {
    /// When the first of these attempts was sent.
    since: Instant,
    /// When the time limit of the last attempt has surely ended. No node begins that attempt later.
    until: Instant,
    /// The error of the first attempt.
    error: Error,
}

/// Whether the same request may succeed in a moment. Repeating it is harmless for a read, or with an idempotency key.
#[must_use]
pub fn is_transient(error: &Error) -> bool {
    // A full store stays full until other data is deleted, so the client should learn of it at once.
    error.retry() != Retry::Never && !matches!(error, Error::MemoryFull { .. })
}

impl Attempts {
    /// For a write that is repeated only before `deadline`.
    #[must_use]
    pub const fn new(policy: Policy, deadline: Instant) -> Self {
        Self { policy, deadline, sent_at: Instant::ZERO, unknown: None }
    }

    /// The time limit of one attempt of `write`, if it needs a shorter one than the whole request.
    #[must_use]
    pub fn time_limit(&self, write: &Operation) -> Option<Duration> {
        (self.policy.after_unknown == AfterUnknown::Verify && is_refusable(write)).then_some(REFUSABLE_FOR)
    }

    /// Notes that an attempt is sent. Only [`AfterUnknown::Verify`] depends on this.
    pub const fn on_sent(&mut self, now: Instant) {
        self.sent_at = now;
    }

    /// Decides what follows from the answer to the current attempt of `write`.
    #[inline]
    pub fn on_answer(&mut self, write: &Operation, answer: &Result<Response, Error>, now: Instant) -> Decision {
        if answer.is_ok() && self.unknown.is_none() { Decision::Accept } else { self.decide(write, answer, now) }
    }

    /// The error to report if the caller makes no further attempt, and an outcome is unknown. This error takes
    /// precedence over the caller's own reason to stop.
    pub fn take_unknown(&mut self) -> Option<Error> {
        self.unknown.take().map(|unknown| unknown.error)
    }

    fn decide(&mut self, write: &Operation, answer: &Result<Response, Error>, now: Instant) -> Decision {
        match (answer, self.policy.after_unknown) {
            (Err(error), _) if error.outcome() == Outcome::Unknown => {
                // The attempt's time limit began when a node got the request, so before now.
                let until = self.time_limit(write).map_or(Instant::FAR, |limit| now + limit);
                let first = || Box::new(Unknown { since: self.sent_at, until, error: error.clone() });
                self.unknown.get_or_insert_with(first).until = until;
                self.repeat_after(PAUSE, now)
            }
            (Err(error), _) if is_transient(error) && self.policy.repeats_transient => self.repeat_after(PAUSE, now),
            _ if self.unknown.is_none() => Decision::Accept,
            (
                Ok(Response::NotFound) | Err(Error::Exists { .. } | Error::PreconditionFailed { .. }),
                AfterUnknown::Verify,
            ) => self.verify_refusal(write, now),
            (Ok(_), _) => Decision::Accept,
            (Err(_), AfterUnknown::Repeat) => self.repeat_after(PAUSE, now),
            (Err(error), AfterUnknown::Accept) if error.retry() == Retry::Never => Decision::Accept,
            (Err(_), _) => self.give_up(),
        }
    }

    /// Accepts a refusal if no earlier attempt was executed, and none still can be. Repeats the write if a later
    /// refusal could prove that.
    fn verify_refusal(&mut self, write: &Operation, now: Instant) -> Decision {
        let is_remembered = |unknown: &&Unknown| now.since(unknown.since) < SURELY_REMEMBERED_FOR;
        let Some(&Unknown { until, .. }) = self.unknown.as_deref().filter(is_remembered) else { return self.give_up() };
        // Versions are never reused. But a key may be missing again, and then an earlier attempt that is still on its way
        // would succeed.
        if requires_version(write) || self.sent_at > until {
            self.unknown = None;
            return Decision::Accept;
        }
        let left = until.since(now);
        if left < SURELY_REMEMBERED_FOR { self.repeat_after(left + PAUSE, now) } else { self.give_up() }
    }

    fn repeat_after(&mut self, pause: Duration, now: Instant) -> Decision {
        if now + pause < self.deadline { Decision::Repeat(pause) } else { self.give_up() }
    }

    fn give_up(&mut self) -> Decision {
        self.take_unknown().map_or(Decision::Accept, |error| Decision::Unknown(Box::new(error)))
    }
}

fn requires_version(write: &Operation) -> bool {
    match write {
        Operation::Put { precondition, .. }
        | Operation::Change { precondition, .. }
        | Operation::Delete { precondition, .. } => matches!(precondition.if_match, Some(Match::Versions(_))),
        _ => false,
    }
}

/// Whether the store may refuse this write because of the key's state, and no large value makes it slow.
fn is_refusable(write: &Operation) -> bool {
    match write {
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
mod tests {
    use jumpgate_types::api::Done;
    use jumpgate_types::base::{Blob, Version};

    use super::*;

    type Answer = Result<Response, Error>;

    const POLICIES: [Policy; 3] = [Policy::REDIS, Policy::SINGLE_WRITE, Policy::FILES];
    const AGAIN: Decision = Decision::Repeat(PAUSE);
    const EXISTS: Answer = Err(Error::Exists { current: Version(5) });
    const FULL: Answer = Err(Error::MemoryFull { bytes_max: 1 });
    const REPLAYED: Answer = Ok(Response::Replayed { version: Version(5), done: Done::Created, copies: 2 });

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    fn put(bytes: usize, mode: PutMode, precondition: Precondition) -> Operation {
        let (key, value) = ("a".parse().expect("a key"), Blob::from(vec![0; bytes]));
        Operation::Put { key, value, content_type: None, ttl_ms: None, mode, precondition }
    }

    fn create(bytes: usize) -> Operation {
        put(bytes, PutMode::Create, Precondition::NONE)
    }

    fn lost(detail: &str) -> Answer {
        Err(Error::OutcomeUnknown(detail.to_owned()))
    }

    fn busy() -> Answer {
        Err(Error::Busy(String::new()))
    }

    fn unknown(detail: &str) -> Decision {
        Decision::Unknown(Box::new(Error::OutcomeUnknown(detail.to_owned())))
    }

    /// The last decision. Each attempt is sent and answered at its time in milliseconds, and the deadline is at 5 s.
    fn decide(policy: Policy, write: &Operation, answers: &[(u64, Answer)]) -> Decision {
        let mut attempts = Attempts::new(policy, at(5000));
        let mut decision = AGAIN;
        for (ms, answer) in answers {
            assert!(matches!(decision, Decision::Repeat(_)), "{policy:?} ends early: {decision:?}");
            attempts.on_sent(at(*ms));
            decision = attempts.on_answer(write, answer, at(*ms));
        }
        decision
    }

    fn by_policy(answers: &[(u64, Answer)]) -> [Decision; 3] {
        POLICIES.map(|policy| decide(policy, &create(1), answers))
    }

    #[test]
    fn a_first_answer_is_accepted_unless_another_attempt_may_help() {
        for answer in [REPLAYED, Ok(Response::NotFound), EXISTS, FULL] {
            assert_eq!(by_policy(&[(0, answer)]), [const { Decision::Accept }; 3]);
        }
        assert_eq!(by_policy(&[(0, busy())]), [AGAIN, Decision::Accept, AGAIN]);
        assert_eq!(by_policy(&[(0, lost("first"))]), [AGAIN; 3]);
    }

    #[test]
    fn an_unknown_write_is_repeated_through_a_failover() {
        assert_eq!(by_policy(&[(0, lost("first")), (20, busy()), (40, REPLAYED)]), [const { Decision::Accept }; 3]);
    }

    #[test]
    fn at_the_deadline_the_first_unknown_outcome_is_the_result() {
        for last in [busy(), lost("last")] {
            let answers = [(0, lost("first")), (4979, lost("second")), (4980, last)];
            assert_eq!(by_policy(&answers), [(); 3].map(|()| unknown("first")));
        }
        assert_eq!(by_policy(&[(4980, busy())]), [const { Decision::Accept }; 3]);
    }

    #[test]
    fn the_policy_says_what_an_error_after_an_unknown_outcome_means() {
        let after_lost = |answer| by_policy(&[(0, lost("first")), (20, answer)]);
        let verified = Decision::Repeat(REFUSABLE_FOR);
        assert_eq!(after_lost(EXISTS), [verified.clone(), AGAIN, Decision::Accept]);
        assert_eq!(after_lost(Ok(Response::NotFound)), [verified, Decision::Accept, Decision::Accept]);
        assert_eq!(after_lost(Err(Error::BadRequest(String::new()))), [unknown("first"), AGAIN, Decision::Accept]);
        assert_eq!(after_lost(FULL), [unknown("first"), AGAIN, unknown("first")]);
    }

    #[test]
    fn a_refusal_counts_once_the_last_lost_attempt_can_no_longer_begin() {
        let refused_at =
            |ms| decide(Policy::REDIS, &create(1), &[(0, lost("first")), (100, lost("second")), (ms, EXISTS)]);
        assert_eq!(refused_at(450), Decision::Repeat(Duration::from_millis(50) + PAUSE));
        assert_eq!(refused_at(501), Decision::Accept);
        assert_eq!(refused_at(1000), unknown("first"), "the partition may have forgotten the first attempt");
    }

    #[test]
    fn a_refusal_that_was_sent_too_early_proves_nothing_however_late_it_arrives() {
        let (mut attempts, write) = (Attempts::new(Policy::REDIS, Instant::FAR), create(1));
        attempts.on_answer(&write, &lost("first"), at(0));
        attempts.on_sent(at(390));
        assert_eq!(attempts.on_answer(&write, &EXISTS, at(500)), AGAIN);
    }

    #[test]
    fn the_refusal_of_a_write_that_requires_a_version_is_accepted_at_once() {
        let precondition = Precondition { if_match: Some(Match::Versions(vec![Version(4)])), if_none_match: None };
        let (mut attempts, write) = (Attempts::new(Policy::REDIS, Instant::FAR), put(1, PutMode::Upsert, precondition));
        attempts.on_answer(&write, &lost("first"), at(0));
        let refusal = Err(Error::PreconditionFailed { current: Some(Version(5)) });
        assert_eq!(attempts.on_answer(&write, &refusal, at(20)), Decision::Accept);
        assert_eq!(attempts.take_unknown(), None, "the next write begins without it");
    }

    #[test]
    fn only_a_small_write_whose_refusal_is_verified_has_a_short_time_limit() {
        let limits = |write| POLICIES.map(|policy| Attempts::new(policy, Instant::FAR).time_limit(&write));
        assert_eq!(limits(create(1)), [Some(REFUSABLE_FOR), None, None]);
        assert_eq!(limits(put(1, PutMode::Upsert, Precondition::NONE)), [None; 3]);
        let large = create(REFUSABLE_BYTES_MAX + 1);
        assert_eq!(decide(Policy::REDIS, &large, &[(0, lost("first")), (900, EXISTS)]), unknown("first"));
    }
}
