//! A gateway's requests that settle its holds in one partition. Settlements that arrive during a request are batched into the next.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_commands::blocking::SETTLED_AT_ONCE;
use jumpgate_types::api::{Error, Key, Request, Response};
use jumpgate_types::base::Instant;
use jumpgate_types::redis::{Access, Blocking, ErrorCode, Protocol, Reply, Settlement, Step};

use crate::lane::{Client, Lane, Numbering, Queued};
use crate::retry::PAUSE;

/// If more settlements wait, the oldest is dropped. The primary then puts the jobs of that hold back.
const WAITING_MAX: usize = 1 << 18;

/// A confirmation that takes longer becomes a put-back. After so long a failure, the client's own next command
/// may have failed too, and some workers then forget their job.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);

/// Sends the settlements with one [route](Key::route_of_hold), and repeats each until a primary has answered.
#[derive(Debug)]
pub struct Settler {
    lane: Lane,
    waiting: VecDeque<Settlement>,
    /// The settlements of the request under way.
    sent: Vec<Settlement>,
    /// When the lane gives up.
    deadline: Instant,
}

impl Settler {
    /// For holds with this route.
    #[must_use]
    pub fn new(route: Key) -> Self {
        Self { lane: Lane::new(route), waiting: VecDeque::new(), sent: Vec::new(), deadline: Instant::FAR }
    }

    /// Adds a settlement.
    pub fn push(&mut self, settlement: Settlement) {
        if self.waiting.len() >= WAITING_MAX {
            self.waiting.pop_front();
        }
        self.waiting.push_back(settlement);
    }

    /// The next request; `None` if all are settled.
    pub fn poll_request(&mut self, now: Instant, numbering: &mut impl Numbering) -> Option<Request> {
        loop {
            if let Some(failure) = self.lane.declined().cloned() {
                self.lane.answer_next(failure.into());
            }
            if self.deadline.since(now).as_millis() == 0 {
                self.lane.give_up(Error::DeadlineBefore("it is too late to confirm".to_owned()), numbering);
            }
            match self.lane.poll_reply() {
                Some(Reply::Error(failure)) if matches!(failure.code, ErrorCode::Unavailable | ErrorCode::Unknown) => {
                    self.sent.iter_mut().chain(&mut self.waiting).for_each(|settlement| settlement.delivered = None);
                }
                // If some holds couldn't be settled, the primary puts their jobs back later.
                Some(_) => self.sent.clear(),
                None => {}
            }
            if self.lane.is_done() {
                let more = self.waiting.len().min(SETTLED_AT_ONCE - self.sent.len());
                self.sent.extend(self.waiting.drain(..more));
                self.sent.first()?;
                let step = Step::Blocking(Box::new(Blocking::Settle(self.sent.clone())));
                self.lane.push(Queued { step, is_read: false, is_unproven: false });
                self.deadline = now + CONFIRMED_WITHIN;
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
        self.lane.on_answer(now, answer, numbering).max(least)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::Operation;
    use jumpgate_types::redis::TicketId;

    use super::*;
    use crate::lane::OpenRuns;

    #[test]
    fn a_confirmation_outlasts_a_failover_and_becomes_a_put_back_in_a_longer_failure() {
        let route: Key = "jobs".parse().expect("a key");
        let mut settler = Settler::new(route.clone());
        let numbering = &mut OpenRuns::new(1);
        settler.push(Settlement { hold: Key::of_hold(&route, TicketId { gateway: 1, number: 1 }), delivered: Some(0) });
        let mut attempt_at = |ms| {
            let now = Instant::ZERO + Duration::from_millis(ms);
            let Request { operation, timeout_ms, .. } = settler.poll_request(now, numbering).expect("one is open");
            settler.on_answer(now, Err(Error::OutcomeUnknown(String::new())), numbering);
            let Operation::Run(_, run) = operation else { panic!("it sends runs") };
            let [Step::Blocking(step)] = &run.steps[..] else { panic!("it sends one step") };
            let Blocking::Settle(settlements) = &**step else { panic!("it settles") };
            (settlements[0].delivered, timeout_ms)
        };
        assert_eq!([0, 300, 1000].map(&mut attempt_at), [(Some(0), 1000), (Some(0), 700), (None, 1000)]);
    }
}
