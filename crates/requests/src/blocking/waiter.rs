//! The requests of a gateway for one blocking command.
//!
//! ```text
//!            ┌───────────────── woken ───────────────┐
//!            ▼                                       │
//! begin ─▶ trying ─ nothing yet ─▶ waiting, renewed now and then ─ the time is over ─▶ nil
//!            └─ served, or an error of the command ─▶ its reply
//! ```
//!
//! If the client's last command had to wait, the next one begins by waiting. That saves the try that would find nothing.
//!
//! A failure of the cluster only delays the command, with two exceptions. Without a quorum, a first try is refused like any other
//! command once the client's patience is over. And a try with an unknown outcome is an error, unless a hold can show the outcome later.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::{Demand, Wants};
use jumpgate_commands::command::DataCommand;
use jumpgate_types::api::{Error, Key, Operation, Outcome, Request, Response};
use jumpgate_types::base::{Feature, Instant, Level, NodeId};
use jumpgate_types::redis::{
    Access, Attempt, BlockedClient, Blocking, Call, ErrorCode, Failure, Protocol, Reply, Run, Settlement, Step, Ticket,
    TicketId, Tried,
};

use crate::lane::{Client, Lane, Numbering, Queued, TIMEOUT};
use crate::retry::{self, PAUSE};

/// A wait is renewed this often, so that a lost request or wake delays nobody for long.
const RENEWED_EVERY: Duration = Duration::from_secs(1);
/// With many waiters, waits are renewed less often: a node sends about one renewal in this time.
const RENEWAL_SHARE: Duration = Duration::from_millis(3);
/// Renewals fall on multiples of this time. Waking a node costs more than a renewal, so many renewals share one wake-up.
const RENEWAL_TICK: Duration = Duration::from_millis(100);
/// After an error, a wait is sent again after this fraction of the time between renewals.
const RETRIES_PER_RENEWAL: u32 = 50;
/// A client for which the primary has no place isn't woken. It tries after this fraction of that time.
const TRIES_PER_RENEWAL: u32 = 10;
/// Such a client makes its last try this long before its time is over.
const LAST_TRY_BEFORE: Duration = Duration::from_millis(50);
/// The time for a wait's way to the primary and back.
const TRAVEL: Duration = Duration::from_millis(400);
/// A command with a shorter timeout begins with a try. Otherwise it could end with nil although its key has members.
const WAITS_FIRST_FROM: Duration = Duration::from_secs(1);
/// A longer timeout counts as no limit, so that adding a timeout to the clock can't overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(50 * 365 * 24 * 60 * 60);

/// What a waiter needs to know of its client and its node.
#[derive(Clone, Copy, Debug)]
pub struct Gateway<'a> {
    /// The client.
    pub client: Client<'a>,
    /// The node.
    pub node: NodeId,
    /// The number of the node's blocked clients.
    pub waiters: usize,
}

/// What the caller does next.
#[derive(Debug)]
pub enum Action {
    /// Send this request, and pass in its answer, whatever the client does meanwhile.
    Try(Request),
    /// Send this request. Pass in its answer, unless the client leaves or its [time](Waiter::deadline) is over before.
    Wait(Request),
    /// Give the client this reply, and [end](Waiter::end).
    Reply(Reply),
}

/// What is left to do for a command that has ended.
#[derive(Debug)]
pub struct Ending {
    /// The request that takes the client out of the primary's queue. It needs no answer.
    pub leave: Option<Request>,
    /// For a [`Settler`](super::Settler). If the client's side doesn't acknowledge the reply, clear [`Settlement::delivered`].
    pub settlement: Option<Settlement>,
    /// For the client's [next command](Waiter::reuse).
    pub lane: Option<Box<Lane>>,
}

/// One blocking command.
#[derive(Debug)]
pub struct Waiter {
    route: Key,
    call: Call,
    ticket: Ticket,
    is_read: bool,
    holds: bool,
    /// Whether the command can begin with a wait.
    may_wait_first: bool,
    /// Whether the command is known to have begun with a quorum.
    is_admitted: bool,
    /// Whether the node has said that it has no quorum.
    has_missed_quorum: bool,
    deadline: Instant,
    state: State,
    /// A lane that is done, for the next try.
    spare: Option<Box<Lane>>,
    tries: u32,
    /// A try may have been executed, and its reply hasn't come.
    is_in_doubt: bool,
    /// The try whose hold has the jobs of the reply.
    held: Option<u32>,
    renewal: Duration,
    /// The number of nodes that have the command's write.
    pub copies: Option<u8>,
}

#[derive(Debug)]
enum State {
    /// The next request is a try.
    Due,
    /// A try has failed. Another follows if the client has time left.
    Failed,
    Trying(Box<Lane>),
    Waiting,
    Done(Option<Reply>),
}

impl Waiter {
    /// A waiter for a command that `wants` something. If it `may_hold`, jobs that don't reach the client go back.
    #[must_use]
    pub fn new(now: Instant, command: &DataCommand, wants: &Wants, id: TicketId, may_hold: bool) -> Option<Self> {
        let has_limit = !wants.timeout.is_zero() && wants.timeout < TIMEOUT_MAX;
        Some(Self {
            route: command.keys.first()?.clone(),
            call: command.call.clone(),
            ticket: Ticket { since: Ticket::NEW, id },
            is_read: command.is_read(),
            holds: may_hold && wants.end.is_some(),
            may_wait_first: matches!(wants.demand, Demand::Members(_))
                && (!has_limit || wants.timeout >= WAITS_FIRST_FROM),
            is_admitted: false,
            has_missed_quorum: false,
            deadline: if has_limit { now + wants.timeout } else { Instant::FAR },
            state: State::Due,
            spare: None,
            tries: 0,
            is_in_doubt: false,
            held: None,
            renewal: RENEWED_EVERY,
            copies: None,
        })
    }

    /// Takes the [lane](Ending::lane) of an earlier command, which saves the allocations of a new one.
    pub fn reuse(&mut self, lane: Option<Box<Lane>>) {
        self.spare = lane;
    }

    /// Lets a new command wait no longer than until `deadline`. It tries once even if that has passed.
    pub fn end_by(&mut self, deadline: Instant) {
        self.deadline = self.deadline.min(deadline);
        self.may_wait_first = false;
    }

    /// Lets a new command begin with a wait, if it can. Call this if the command will probably find nothing, and the node
    /// has a quorum.
    pub fn expect_nothing(&mut self, level: Level) {
        if self.may_wait_first && level.has(Feature::LeanPops) {
            (self.state, self.is_admitted) = (State::Waiting, true);
        }
    }

    /// Takes back [`Self::expect_nothing`], because the client has closed its sending side and can't wait. Returns whether a
    /// try follows.
    pub fn try_at_once(&mut self) -> bool {
        let has_only_waited = self.tries == 0 && matches!(self.state, State::Waiting);
        if has_only_waited {
            self.state = State::Due;
        }
        has_only_waited
    }

    /// When the client's time is over; [`Instant::FAR`] if never. It isn't over while a try waits for a busy primary,
    /// because nil would say that the keys are empty.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.state {
            State::Trying(lane) if lane.is_uncounted() => Instant::FAR,
            _ => self.deadline,
        }
    }

    /// A key of the command's partition.
    #[must_use]
    pub const fn key(&self) -> &Key {
        &self.route
    }

    /// Whether the next request is another attempt of a try.
    #[must_use]
    pub fn is_repeating(&self) -> bool {
        matches!(&self.state, State::Trying(lane) if lane.is_repeating())
    }

    /// Whether popped jobs go into a hold.
    #[must_use]
    pub const fn holds(&self) -> bool {
        self.holds
    }

    /// Whether the command has waited or is waiting, so that the client may have a place in the primary's queue.
    #[must_use]
    pub const fn has_waited(&self) -> bool {
        self.ticket.since != Ticket::NEW || matches!(self.state, State::Waiting)
    }

    /// Whether a try has begun.
    #[must_use]
    pub const fn has_tried(&self) -> bool {
        self.tries > 0
    }

    /// Whether the last try has failed, so that the command's keys may have members although it has got none.
    #[must_use]
    pub fn has_failed_try(&self) -> bool {
        matches!(self.state, State::Failed) || self.is_repeating()
    }

    /// Whether the command can end now without losing a job: no try has popped, or a hold lets the jobs be put back.
    #[must_use]
    pub const fn can_stop(&self) -> bool {
        !matches!(self.state, State::Done(_)) && (self.holds || !self.is_in_doubt)
    }

    /// The next thing to do. Before a try that isn't the first, check that the client is still there.
    pub fn poll(&mut self, now: Instant, gateway: Gateway<'_>, numbering: &mut impl Numbering) -> Action {
        // A client that was woken in time is served, unless that try fails.
        let is_fresh = matches!(self.state, State::Due);
        if now >= self.deadline() && self.can_stop() && !is_fresh {
            return Action::Reply(Reply::NullList);
        }
        loop {
            match &mut self.state {
                State::Due | State::Failed => self.begin_try(gateway.node),
                State::Trying(lane) => {
                    // With holds, a new try finds out the outcome. Repeating this try could return a stored reply whose job
                    // was put back long ago.
                    let patience = gateway.client.patience.filter(|_| !(self.holds && self.is_in_doubt));
                    match lane.poll_request(now, Client { patience, ..gateway.client }, numbering) {
                        Some(request) => return Action::Try(request),
                        None => _ = self.take_reply(!self.is_refused()),
                    }
                }
                State::Waiting => return Action::Wait(self.wait(now, gateway)),
                State::Done(reply) => return Action::Reply(reply.take().unwrap_or(Reply::NullList)),
            }
        }
    }

    /// Takes the answer to the last request. Returns the pause before the next one.
    pub fn on_answer(
        &mut self,
        now: Instant,
        answer: Result<Response, Error>,
        numbering: &mut impl Numbering,
    ) -> Duration {
        let State::Trying(lane) = &mut self.state else { return self.on_wait_answered(now, answer) };
        let error = answer.as_ref().err();
        self.is_in_doubt |= !self.is_read && error.is_some_and(|error| error.outcome() == Outcome::Unknown);
        self.has_missed_quorum |= matches!(error, Some(Error::NoQuorum(_)));
        let is_transient = error.is_some_and(retry::is_transient);
        // An earlier try of the same ticket may still make a hold.
        self.is_in_doubt &= answer.is_err() || self.holds;
        let pause = lane.on_answer(now, answer, numbering);
        let may_pass = is_transient && !self.is_refused();
        if self.take_reply(may_pass) { pause } else { pause.max(PAUSE) }
    }

    /// Ends the command, with or without a reply.
    pub fn end(mut self, now: Instant, numbering: &mut impl Numbering) -> Ending {
        if let State::Trying(lane) = &mut self.state {
            lane.give_up(Error::Busy("its client has left".to_owned()), numbering);
        }
        let has_place = self.has_waited() && now < self.deadline && !matches!(self.state, State::Done(_));
        let client = Client { access: &Access::ALL, protocol: Protocol::default(), patience: None, is_there: false };
        let may_hold = self.held.is_some() || self.holds && self.is_in_doubt;
        let delivered = self.held.filter(|_| matches!(self.state, State::Done(None)));
        Ending {
            leave: has_place.then(|| self.request(Blocking::Leave(self.ticket.id), client, TIMEOUT)),
            settlement: may_hold.then(|| Settlement { hold: Key::of_hold(&self.route, self.ticket.id), delivered }),
            lane: self.spare,
        }
    }

    /// Whether a try that fails now ends the command, because the command has begun without a quorum.
    const fn is_refused(&self) -> bool {
        self.has_missed_quorum && self.tries == 1 && !self.is_admitted && !self.is_in_doubt
    }

    fn client(&self, node: NodeId) -> BlockedClient {
        BlockedClient { call: self.call.clone(), ticket: self.ticket, node }
    }

    fn begin_try(&mut self, node: NodeId) {
        let step = Blocking::Try { client: self.client(node), number: self.tries, holds: self.holds };
        let mut lane = self.spare.take().unwrap_or_else(|| Box::new(Lane::new(self.route.clone())));
        lane.reset(self.route.clone());
        lane.push(Queued { step: Step::Blocking(Box::new(step)), is_read: self.is_read, is_unproven: false });
        (self.state, self.tries) = (State::Trying(lane), self.tries.wrapping_add(1));
    }

    /// Takes the lane's reply, if it has one. If that is a failure that `may_pass`, another try follows, and this returns false.
    fn take_reply(&mut self, may_pass: bool) -> bool {
        let State::Trying(lane) = &mut self.state else { return true };
        let declined = lane.declined().cloned().map(Reply::Error);
        let Some(reply) = declined.or_else(|| lane.poll_reply()) else { return true };
        self.copies = lane.tally.copies;
        if let State::Trying(lane) = std::mem::replace(&mut self.state, State::Failed) {
            self.spare = Some(lane).filter(|lane| lane.is_done());
        }
        let can_repeat = |code| code == ErrorCode::Unavailable || code == ErrorCode::Unknown && self.holds;
        match Tried::of_reply(reply) {
            Tried::Served { reply: Reply::Error(Failure { code, .. }), .. } if may_pass && can_repeat(code) => {
                return false;
            }
            Tried::Served { reply, held } => (self.state, self.held) = (State::Done(Some(reply)), held),
            Tried::NotYet { since, words } => {
                (self.state, self.ticket.since) = (State::Waiting, since);
                self.call = words.map_or_else(|| self.call.clone(), Call::from);
            }
        }
        true
    }

    fn wait(&mut self, now: Instant, gateway: Gateway<'_>) -> Request {
        self.renewal = RENEWED_EVERY.max(RENEWAL_SHARE * gateway.waiters as u32);
        let left = self.deadline.since(now);
        // A renewal just before the end isn't worth it.
        let is_last = left <= self.renewal + TRAVEL;
        let after_tick = Duration::from_nanos((now + self.renewal).0 % RENEWAL_TICK.as_nanos() as u64);
        let time = if is_last { left } else { self.renewal - after_tick };
        let step = Blocking::Wait { client: self.client(gateway.node), ms: time.as_millis() as u32 + 1, is_last };
        self.request(step, gateway.client, time + TRAVEL)
    }

    fn on_wait_answered(&mut self, now: Instant, answer: Result<Response, Error>) -> Duration {
        match answer {
            Ok(Response::Run(run)) => {
                if let Some(Reply::Number(since)) = run.replies.get(1) {
                    self.ticket.since = since.cast_unsigned();
                }
                if run.replies.first() != Some(&Reply::Number(0)) {
                    self.state = State::Due;
                }
            }
            Ok(_) => self.state = State::Due,
            Err(Error::Busy(_)) => {
                self.state = State::Due;
                return self.pause_without_place(now);
            }
            Err(error) if retry::is_transient(&error) => return self.renewal / RETRIES_PER_RENEWAL,
            Err(error) => self.state = State::Done(Some(Failure::of_read(error).into())),
        }
        Duration::ZERO
    }

    /// How long a client that the primary won't wake pauses before its next try. It tries at least at its beginning and its end.
    fn pause_without_place(&self, now: Instant) -> Duration {
        let (pause, left) = (self.renewal / TRIES_PER_RENEWAL, self.deadline.since(now));
        match self.has_tried() {
            false => Duration::ZERO,
            true if left > LAST_TRY_BEFORE => pause.min(left - LAST_TRY_BEFORE),
            true => pause,
        }
    }

    /// A request for a step that changes nothing.
    fn request(&self, step: Blocking, client: Client<'_>, time: Duration) -> Request {
        let key = self.route.clone();
        let steps = vec![Step::Blocking(Box::new(step))];
        let run = Run { key, steps, access: client.access.clone(), protocol: client.protocol, settled: 0 };
        Request::new(Operation::Run(Attempt::Read, Arc::new(run)), time.as_millis() as u32)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;
    use jumpgate_types::api::cause::Cause;
    use jumpgate_types::redis::Words;

    use super::*;
    use crate::lane::OpenRuns;

    /// The waiter of a `BRPOP` that begins `now`, with a timeout of so many `seconds`.
    fn brpop(now: Instant, seconds: &str) -> Waiter {
        let call = Call::from(["brpop", "jobs", seconds].into_iter().collect::<Words>());
        let command = DataCommand::of_call(&call, KeySpace::Main).expect("a command");
        let (wants, id) = (command.wants().expect("it blocks"), TicketId { gateway: 1, number: 1 });
        Waiter::new(now, &command, &wants, id, true).expect("it has a key")
    }

    fn gateway() -> Gateway<'static> {
        static ACCESS: Access = Access::ALL;
        let client = Client { access: &ACCESS, protocol: Protocol::default(), patience: None, is_there: true };
        Gateway { client, node: NodeId::default(), waiters: 1 }
    }

    #[test]
    fn waits_that_begin_within_one_tick_are_renewed_together() {
        let renewed_at = |ms: u32| {
            let now = Instant::ZERO + Duration::from_millis(ms.into());
            let request = brpop(now, "0").wait(now, gateway());
            ms + request.timeout_ms - TRAVEL.as_millis() as u32
        };
        assert_eq!([200, 237, 299, 300].map(renewed_at), [1200, 1200, 1200, 1300]);
    }

    #[test]
    fn a_first_try_without_a_quorum_is_refused_also_if_its_time_ends_during_a_pause() {
        let mut waiter = brpop(Instant::ZERO, "0");
        let (gateway, mut runs) = (gateway(), OpenRuns::new(1));
        assert!(matches!(waiter.poll(Instant::ZERO, gateway, &mut runs), Action::Try(_)));
        waiter.on_answer(Instant::ZERO, Err(Error::NoQuorum(String::new())), &mut runs);
        let action = waiter.poll(Instant::ZERO + 2 * TIMEOUT, gateway, &mut runs);
        assert!(
            matches!(action, Action::Reply(Reply::Error(Failure { code: ErrorCode::Unavailable, .. }))),
            "{action:?}"
        );
    }

    #[test]
    fn a_try_that_waits_behind_other_writes_outlasts_the_timeout_and_one_that_fails_does_not() {
        let mut waiter = brpop(Instant::ZERO, "1");
        let (gateway, mut runs) = (gateway(), OpenRuns::new(1));
        assert!(matches!(waiter.poll(Instant::ZERO, gateway, &mut runs), Action::Try(_)));

        let late = Instant::ZERO + TIMEOUT;
        waiter.on_answer(late, Err(Cause::kept_busy("")), &mut runs);
        let action = waiter.poll(late, gateway, &mut runs);
        assert!(matches!(action, Action::Try(_)), "{action:?}");

        waiter.on_answer(late, Err(Error::Busy(String::new())), &mut runs);
        assert!(matches!(waiter.poll(late, gateway, &mut runs), Action::Reply(Reply::NullList)));
    }

    #[test]
    fn a_client_without_a_place_tries_at_once_then_after_pauses_and_before_its_end() {
        let mut waiter = brpop(Instant::ZERO, "1");
        let pauses = [(0, 0), (1, 10), (2, 930), (3, 951)].map(|(tries, ms)| {
            (waiter.state, waiter.renewal, waiter.tries) = (State::Waiting, RENEWED_EVERY, tries);
            let now = Instant::ZERO + Duration::from_millis(ms);
            let pause = waiter.on_wait_answered(now, Err(Error::Busy(String::new())));
            assert!(matches!(waiter.state, State::Due));
            pause.as_millis()
        });
        assert_eq!(pauses, [0, 100, 20, 100]);
    }
}
