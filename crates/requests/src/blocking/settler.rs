//! The holds that a gateway has in one partition, and the requests that renew and settle them.
//!
//! ```text
//! popped ─▶ held, renewed now and then ─┬─ confirmed ─┬─▶ rides with the node's next try ─▶ settled
//!                                       │             ▼ none comes, or the try fails           ▲
//!                                       ├─ put back ──▶ a run of settlements, repeated ────────┘
//!                                       └─ abandoned: the primary puts its jobs back in time
//! ```
//!
//! A confirmation that has found no way for a second is *late*. The worker's own writes may be stuck, too, and some workers
//! forget their job if such a write fails. So a late confirmation waits until those writes are answered. It becomes a put-back
//! after a fault or a refusal, but never because of the wait alone.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::SETTLED_AT_ONCE;
use jumpgate_commands::internal::hold_renewal;
use jumpgate_types::api::{Error, Idempotency, Key, Operation, Request, Response};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Feature, Instant, Level};
use jumpgate_types::redis::{Access, Attempt, Blocking, ErrorCode, Protocol, Reply, Run, Settlement, Step};
use rustc_hash::FxHashMap;

use super::unconfirmed::{Doubts, Verdict, WRITES_CHECKED_EVERY};
use crate::lane::{Client, Lane, Numbering, Queued};
use crate::retry::PAUSE;

/// If more settlements wait, the oldest is abandoned.
const WAITING_MAX: usize = 1 << 18;
/// The time for one request, and the age from which a confirmation is late.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
/// Holds of this age are renewed this often. The primary waits five times as long.
const RENEWED_EVERY: Duration = Duration::from_secs(2);
/// A confirmation waits this long for a try, if two jobs were popped within twice this time. Otherwise it leaves at once.
const AWAITS_TRY_FOR: Duration = Duration::from_millis(5);
/// The most confirmations that ride with one try, and the age up to which they do.
const RIDERS_MAX: usize = 32;
const RIDES_WITHIN: Duration = Duration::from_millis(50);

/// Renews and settles the holds with one [route](Key::route_of_hold). It has one request under way at a time.
#[derive(Debug)]
pub struct Settler {
    /// The cluster's level at the last poll. Renewals and rides need level 5.
    level: Level,
    /// The holds that are neither settled nor abandoned, and since when.
    held: FxHashMap<Key, Instant>,
    /// When the last two jobs were popped, the later one first.
    popped_at: [Instant; 2],
    waiting: VecDeque<Pending>,
    /// When the settlements that wait are sent, unless a try takes them before.
    sends_at: Instant,
    /// The confirmations that ride with tries, each with the idempotency key of its try.
    riding: VecDeque<(Idempotency, Pending)>,
    late: VecDeque<Pending>,
    /// When the late settlements are looked at next.
    checks_at: Instant,
    lane: Lane,
    /// The settlements in the lane.
    sent: Vec<Pending>,
    /// When the lane gives up.
    deadline: Instant,
    renews_at: Instant,
    /// The holds that this round of renewals hasn't sent yet.
    unrenewed: Vec<Key>,
    /// Whether the request under way is a renewal.
    is_renewing: bool,
}

#[derive(Debug)]
struct Pending {
    settlement: Settlement,
    since: Instant,
    /// The caller's number for the worker's address.
    address: usize,
}

impl Settler {
    /// For holds with this route.
    #[must_use]
    pub fn new(route: Key) -> Self {
        Self {
            level: Level::FIRST,
            held: FxHashMap::default(),
            popped_at: [Instant::ZERO; 2],
            waiting: VecDeque::new(),
            sends_at: Instant::FAR,
            riding: VecDeque::new(),
            late: VecDeque::new(),
            checks_at: Instant::FAR,
            lane: Lane::new(route),
            sent: Vec::new(),
            deadline: Instant::FAR,
            renews_at: Instant::FAR,
            unrenewed: Vec::new(),
            is_renewing: false,
        }
    }

    /// Adds the hold of a job that is on its way to a client. The hold is renewed until a [`Verdict`] has taken effect.
    pub fn hold(&mut self, now: Instant, hold: Key) {
        self.held.insert(hold, now);
        self.popped_at = [now, self.popped_at[0]];
        self.renews_at = self.renews_at.min(now + RENEWED_EVERY);
    }

    /// Takes what is to become of a hold. `address` is any number for the worker's address.
    pub fn push(&mut self, now: Instant, verdict: Verdict, address: usize) {
        let settlement = match verdict {
            Verdict::Settle(settlement) => settlement,
            Verdict::Abandon(hold) => {
                self.held.remove(&hold);
                return;
            }
        };
        if self.waiting.len() + self.late.len() >= WAITING_MAX
            && let Some(oldest) = self.late.pop_front().or_else(|| self.waiting.pop_front())
        {
            self.held.remove(&oldest.settlement.hold);
        }
        let expects_try = self.level.has(Feature::LeanPops) && now < self.popped_at[1] + 2 * AWAITS_TRY_FOR;
        let may_wait = expects_try && settlement.delivered.is_some();
        self.sends_at = self.sends_at.min(if may_wait { now + AWAITS_TRY_FOR } else { now });
        self.waiting.push_back(Pending { settlement, since: now, address });
    }

    /// Adds the waiting confirmations to `request`, if that is the first attempt of a try with this route. They then need no run
    /// of their own. Returns whether it has added any; the try's answer must then go to [`Self::on_try_answered`].
    ///
    /// A repeat of the try doesn't have them, because it may come much later than a confirmation may.
    pub fn add_to_try(&mut self, now: Instant, request: &mut Request) -> bool {
        let (Operation::Run(Attempt::First, run), Some(once)) = (&mut request.operation, request.once) else {
            return false;
        };
        let may_ride = |it: &&Pending| it.settlement.delivered.is_some() && now < it.since + RIDES_WITHIN;
        let riders = self.waiting.iter().take(RIDERS_MAX).take_while(may_ride);
        let settlements: Vec<Settlement> = riders.map(|it| it.settlement.clone()).collect();
        if settlements.is_empty() || !self.level.has(Feature::LeanPops) {
            return false;
        }
        self.riding.extend(self.waiting.drain(..settlements.len()).map(|pending| (once, pending)));
        if self.waiting.is_empty() {
            self.sends_at = Instant::FAR;
        }
        // The try's lane shares the run, for its repeats.
        let steps =
            run.steps.iter().cloned().chain([Step::Blocking(Box::new(Blocking::Settle(settlements)))]).collect();
        *run = Arc::new(Run { key: run.key.clone(), steps, access: run.access.clone(), ..**run });
        request.timeout_ms = request.timeout_ms.min((CONFIRMED_WITHIN - RIDES_WITHIN).as_millis() as u32);
        true
    }

    /// Takes the answer to the try that had the idempotency key `once`. Confirmations that it hasn't executed are sent by themselves.
    pub fn on_try_answered(&mut self, now: Instant, once: Idempotency, answer: &Result<Response, Error>) {
        let is_settled = matches!(answer, Ok(Response::Run(run)) if run.replies.get(1) == Some(&Reply::Number(0)));
        let Some(first) = self.riding.iter().position(|(of, _)| *of == once) else { return };
        while self.riding.get(first).is_some_and(|(of, _)| *of == once)
            && let Some((_, pending)) = self.riding.remove(first)
        {
            if is_settled {
                self.held.remove(&pending.settlement.hold);
            } else {
                self.send_alone(now, pending);
            }
        }
    }

    fn send_alone(&mut self, now: Instant, pending: Pending) {
        let place = self.waiting.partition_point(|it| it.since <= pending.since);
        self.waiting.insert(place, pending);
        self.sends_at = now;
    }

    /// Whether every settlement that it was given has taken effect.
    #[must_use]
    pub fn has_settled_all(&self) -> bool {
        self.waiting.is_empty() && self.riding.is_empty() && self.late.is_empty() && self.sent.is_empty()
    }

    /// When to poll again after [`Self::poll_request`] had no request. [`Instant::FAR`] if the settler has no holds left.
    #[must_use]
    pub fn due_at(&self) -> Instant {
        self.sends_at.min(self.checks_at).min(self.renews_at)
    }

    /// The next request, if one is due. `doubts` returns the doubts about an address.
    pub fn poll_request(
        &mut self,
        now: Instant,
        level: Level,
        doubts: impl Fn(usize) -> Doubts,
        numbering: &mut impl Numbering,
    ) -> Option<Request> {
        self.level = level;
        if now >= self.renews_at {
            self.begin_renewals(now);
        }
        self.is_renewing = !self.unrenewed.is_empty();
        if self.is_renewing {
            let holds = self.unrenewed.split_off(self.unrenewed.len().saturating_sub(SETTLED_AT_ONCE));
            let run = Arc::new(hold_renewal::run(self.lane.key().clone(), &holds));
            return Some(Request::new(Operation::Run(Attempt::Read, run), CONFIRMED_WITHIN.as_millis() as u32));
        }
        loop {
            self.take_reply(now, numbering);
            if self.lane.is_done() && !self.fill_lane(now, &doubts) {
                return None;
            }
            let client =
                Client { access: &Access::ALL, protocol: Protocol::default(), patience: None, is_there: false };
            if let Some(request) = self.lane.poll_request(now, client, numbering) {
                let timeout_ms = request.timeout_ms.min(self.deadline.since(now).as_millis() as u32);
                return Some(Request { timeout_ms, ..request });
            }
        }
    }

    /// Takes the answer to the request. Returns the pause before the next one.
    pub fn on_answer(
        &mut self,
        now: Instant,
        answer: Result<Response, Error>,
        numbering: &mut impl Numbering,
    ) -> Duration {
        let least = if answer.is_ok() { Duration::ZERO } else { PAUSE };
        if !self.is_renewing {
            return self.lane.on_answer(now, answer, numbering).max(least);
        }
        // The rest of the round would fail, too, and keep settlements waiting.
        if answer.is_err() {
            self.unrenewed.clear();
        }
        Duration::ZERO
    }

    fn begin_renewals(&mut self, now: Instant) {
        // The connection of a try may have ended before the answer came.
        while self.riding.front().is_some_and(|(_, it)| now >= it.since + RENEWED_EVERY)
            && let Some((_, pending)) = self.riding.pop_front()
        {
            self.send_alone(now, pending);
        }
        let renews = self.level.has(Feature::HoldRenewal);
        let old = self.held.iter().filter(|(_, since)| renews && now >= **since + RENEWED_EVERY);
        self.unrenewed = old.map(|(hold, _)| hold.clone()).collect();
        self.unrenewed.sort_unstable();
        self.renews_at = if self.held.is_empty() { Instant::FAR } else { now + RENEWED_EVERY };
    }

    /// Ends the lane's request if it has its reply, or its time is over.
    fn take_reply(&mut self, now: Instant, numbering: &mut impl Numbering) {
        if let Some(failure) = self.lane.declined().cloned() {
            self.lane.answer_next(failure.into());
        }
        if self.deadline.since(now).as_millis() == 0 {
            self.lane.give_up(Error::DeadlineBefore("it is too late to confirm".to_owned()), numbering);
        }
        match self.lane.poll_reply() {
            Some(Reply::Error(failure)) if matches!(failure.code, ErrorCode::Unavailable | ErrorCode::Unknown) => {
                std::mem::take(&mut self.sent).into_iter().for_each(|pending| self.send_alone(now, pending));
            }
            // If some holds couldn't be settled, the primary puts their jobs back later.
            Some(_) => self.sent.drain(..).for_each(|it| _ = self.held.remove(&it.settlement.hold)),
            None => {}
        }
    }

    /// Gives the lane the settlements that are due. Returns whether there are any.
    fn fill_lane(&mut self, now: Instant, doubts: impl Fn(usize) -> Doubts) -> bool {
        let late = self.waiting.partition_point(|it| it.since + CONFIRMED_WITHIN <= now + PAUSE);
        for pending in self.waiting.drain(..late) {
            let place = self.late.partition_point(|it| it.since <= pending.since);
            self.late.insert(place, pending);
        }
        while self.sent.len() < SETTLED_AT_ONCE && self.late.front_mut().is_some_and(|it| it.judge_late(now, &doubts)) {
            self.sent.extend(self.late.pop_front());
        }
        self.checks_at = if self.late.is_empty() { Instant::FAR } else { now + WRITES_CHECKED_EVERY };
        let count = if now >= self.sends_at { self.waiting.len().min(SETTLED_AT_ONCE - self.sent.len()) } else { 0 };
        // The request must not outlast the moment at which its oldest confirmation becomes late.
        self.deadline = self.waiting.front().filter(|_| count > 0).map_or(now, |it| it.since) + CONFIRMED_WITHIN;
        self.sent.extend(self.waiting.drain(..count));
        if self.waiting.is_empty() {
            self.sends_at = Instant::FAR;
        }
        if self.sent.is_empty() {
            return false;
        }
        let settlements = self.sent.iter().map(|it| it.settlement.clone()).collect();
        let step = Step::Blocking(Box::new(Blocking::Settle(settlements)));
        self.lane.push(Queued { step, is_read: false, is_unproven: false });
        true
    }
}

impl Pending {
    /// Turns a late confirmation into a put-back if there is doubt. Returns whether the settlement may be sent now.
    fn judge_late(&mut self, now: Instant, doubts: impl Fn(usize) -> Doubts) -> bool {
        let (doubts, age) = (doubts(self.address), now.since(self.since));
        if requires(Rule::WaitingConfirmationsStay, doubts.has_fault(age) || doubts.has_refusal(now, age)) {
            self.settlement.delivered = None;
        }
        self.settlement.delivered.is_none() || !doubts.has_write_before(self.since + doubts.faults.grace)
    }
}

#[cfg(test)]
mod tests;
