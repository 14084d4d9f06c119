//! A settler's requests, without a cluster. The simulator has them between nodes.

use jumpgate_types::redis::{Run, RunReplies, TicketId};

use super::*;
use crate::blocking::Faults;
use crate::lane::OpenRuns;

/// A settler, and the milliseconds of what its node has seen.
struct Gateway {
    settler: Settler,
    numbering: OpenRuns,
    level: Level,
    fault_at: Option<u64>,
    refused_at: Option<u64>,
    writing_since: Option<u64>,
}

fn at(ms: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(100) + Duration::from_millis(ms)
}

fn route() -> Key {
    "jobs".parse().expect("a key")
}

fn hold(number: u64) -> Key {
    Key::of_hold(&route(), TicketId { gateway: 1, number })
}

fn replies(replies: &[i64]) -> Result<Response, Error> {
    let replies = Arc::new(replies.iter().copied().map(Reply::Number).collect());
    Ok(Response::Run(RunReplies { replies, ..RunReplies::default() }))
}

/// What a request renews, confirms and puts back, by the numbers of the holds.
fn show(request: &Request) -> String {
    let Operation::Run(_, run) = &request.operation else { panic!("a settler sends runs") };
    let number = |key: &Key| (0..10).find(|number| hold(*number) == *key).expect("a hold of the test");
    let words: Vec<String> = match (hold_renewal::holds_in(run), run.steps.last()) {
        (Some(holds), _) => holds.map(|hold| format!("renew {}", number(&hold))).collect(),
        (_, Some(Step::Blocking(step))) => {
            let Blocking::Settle(settlements) = &**step else { panic!("the last step settles") };
            let verb = |it: &Settlement| if it.delivered.is_some() { "confirm" } else { "put back" };
            settlements.iter().map(|it| format!("{} {}", verb(it), number(&it.hold))).collect()
        }
        _ => Vec::new(),
    };
    words.join(", ")
}

impl Gateway {
    fn new(level: Level) -> Self {
        let (settler, numbering) = (Settler::new(route()), OpenRuns::new(1));
        let mut gateway = Self { settler, numbering, level, fault_at: None, refused_at: None, writing_since: None };
        assert_eq!(gateway.ask(0, replies(&[])), "");
        gateway
    }

    fn confirm(&mut self, ms: u64, number: u64) {
        self.settler.push(at(ms), Verdict::Settle(Settlement { hold: hold(number), delivered: Some(0) }), 0);
    }

    /// Shows the request that is due, which gets `answer`.
    fn ask(&mut self, ms: u64, answer: Result<Response, Error>) -> String {
        let faults = Faults::new(self.fault_at.map(|fault_at| at(ms).since(at(fault_at))), Duration::ZERO);
        let doubts = Doubts { faults, refused_at: self.refused_at.map(at), writing_since: self.writing_since.map(at) };
        let Some(request) = self.settler.poll_request(at(ms), self.level, |_| doubts, &mut self.numbering) else {
            return String::new();
        };
        self.settler.on_answer(at(ms), answer, &mut self.numbering);
        show(&request)
    }

    /// Shows what rides with a try, which gets `answer` unless its connection has ended.
    fn attempt(&mut self, ms: u64, attempt: Attempt, answer: Option<Result<Response, Error>>) -> String {
        let run = Run { key: route(), steps: Vec::new(), access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
        let once = Idempotency::of_gateway(1, ms);
        let mut request = Request { once: Some(once), ..Request::new(Operation::Run(attempt, Arc::new(run)), 1500) };
        if self.settler.add_to_try(at(ms), &mut request) {
            answer.iter().for_each(|answer| self.settler.on_try_answered(at(ms), once, answer));
        }
        show(&request)
    }
}

#[test]
fn a_late_confirmation_becomes_a_put_back_only_beside_a_fault() {
    for (fault_at, late) in [(None, "confirm 1"), (Some(100), "put back 1")] {
        let mut gateway = Gateway { fault_at, ..Gateway::new(Level::FIFTH) };
        gateway.confirm(0, 1);
        let shown = [0, 300, 1000, 30_000].map(|ms| gateway.ask(ms, Err(Error::OutcomeUnknown(String::new()))));
        assert_eq!(shown, ["confirm 1", "confirm 1", late, late]);
    }
}

#[test]
fn a_late_confirmation_waits_for_the_writes_beside_it_and_becomes_a_put_back_if_one_is_refused() {
    for (refused_at, late) in [(None, "confirm 1"), (Some(9000), "put back 1")] {
        let mut gateway = Gateway { writing_since: Some(500), ..Gateway::new(Level::FIFTH) };
        gateway.confirm(0, 1);
        assert_eq!([0, 1000].map(|ms| gateway.ask(ms, Err(Error::Busy(String::new())))), ["confirm 1", ""]);
        gateway.confirm(5000, 2);
        assert_eq!([5000, 5000].map(|ms| gateway.ask(ms, replies(&[0]))), ["confirm 2", ""]);
        assert_eq!(gateway.settler.due_at(), at(5100));
        (gateway.writing_since, gateway.refused_at) = (Some(1000), refused_at);
        assert_eq!(gateway.ask(9000, replies(&[0])), late);
    }
}

#[test]
fn a_hold_is_renewed_until_it_is_settled_or_abandoned() {
    let mut gateway = Gateway::new(Level::FIFTH);
    (1..4).for_each(|number| gateway.settler.hold(at(0), hold(number)));
    gateway.settler.push(at(1000), Verdict::Abandon(hold(3)), 0);
    gateway.confirm(1000, 2);
    assert_eq!(gateway.ask(1000, Err(Error::Busy(String::new()))), "confirm 2");
    assert_eq!([2000, 2000, 2000].map(|ms| gateway.ask(ms, replies(&[0]))), ["renew 1, renew 2", "confirm 2", ""]);
    assert_eq!(gateway.ask(4000, replies(&[])), "renew 1");
    gateway.confirm(4500, 1);
    assert_eq!([4500, 4500, 6000].map(|ms| gateway.ask(ms, replies(&[0]))), ["confirm 1", "", ""]);
    assert_eq!(gateway.settler.due_at(), Instant::FAR);
}

#[test]
fn a_confirmation_waits_for_a_try_only_while_jobs_follow_each_other_closely() {
    for (first_pop, due_at) in [(0, 100), (95, 105)] {
        let mut gateway = Gateway::new(Level::FIFTH);
        gateway.settler.hold(at(first_pop), hold(1));
        gateway.settler.hold(at(99), hold(2));
        gateway.confirm(100, 2);
        assert_eq!(gateway.settler.due_at(), at(due_at));
        assert_eq!([due_at - 1, due_at].map(|ms| gateway.ask(ms, replies(&[0]))), ["", "confirm 2"]);
    }
}

#[test]
fn a_confirmation_that_its_try_has_not_executed_is_sent_alone() {
    let failure = Err(Error::OutcomeUnknown(String::new()));
    for (answer, then) in [
        (Some(replies(&[7, 0])), ""),
        (Some(replies(&[7])), "confirm 1"),
        (Some(failure), "confirm 1"),
        (None, "confirm 1"),
    ] {
        let mut gateway = Gateway::new(Level::FIFTH);
        gateway.settler.hold(at(0), hold(1));
        gateway.confirm(0, 1);
        assert_eq!(gateway.attempt(0, Attempt::Repeat, None), "");
        assert_eq!(gateway.attempt(1, Attempt::First, answer), "confirm 1");
        assert_eq!(gateway.ask(2000, replies(&[])), then.replace("confirm", "renew"));
        assert_eq!(gateway.ask(2000, replies(&[0])), then);
    }
}

#[test]
fn below_level_5_nothing_rides_and_nothing_is_renewed() {
    let mut gateway = Gateway::new(Level::FOURTH);
    (1..3).for_each(|number| gateway.settler.hold(at(0), hold(number)));
    gateway.confirm(0, 1);
    assert_eq!(gateway.attempt(0, Attempt::First, None), "");
    assert_eq!([0, 2000].map(|ms| gateway.ask(ms, replies(&[0]))), ["confirm 1", ""]);
}
