//! What a lane sends after each kind of answer.

use jumpgate_types::redis::Words;

use super::*;

/// A lane with these commands, and its surroundings.
struct Sender {
    lane: Lane,
    runs: OpenRuns,
    now: Instant,
    patience: Option<Patience>,
    has_left: bool,
}

impl Sender {
    fn new(lines: &[&str], is_unproven: bool) -> Self {
        let mut lane = Lane::new("a".parse().expect("a key"));
        for line in lines {
            let step = Step::Call(line.split(' ').collect::<Words>().into());
            lane.push(Queued { step, is_read: line.starts_with("GET"), is_unproven });
        }
        Self {
            lane,
            runs: OpenRuns::new(7),
            now: Instant::ZERO + Duration::from_secs(1),
            patience: None,
            has_left: false,
        }
    }

    fn patient(line: &str, seconds: u64) -> Self {
        let sender = Self::new(&[line], false);
        let patience = Patience { until: sender.now + Duration::from_secs(seconds), place: Place::default() };
        Self { patience: Some(patience), ..sender }
    }

    /// Whether a patient run keeps later ones from being settled.
    fn has_open_run(&mut self) -> bool {
        let (other, settled) = self.runs.open_patient(self.now, self.now, PartitionId(0));
        self.runs.close(other);
        other.gateway_and_number().is_some_and(|(_, number)| settled < number)
    }

    fn pause_until_another_run(&mut self) {
        self.now = self.now + Duration::from_secs(3);
        let (other, _) = self.runs.open_patient(self.now, self.now, PartitionId(0));
        self.runs.close(other);
    }

    /// Lets all attempts fail for this time. Returns their idempotency keys.
    fn fail_for(&mut self, seconds: u64, error: fn(String) -> Error) -> Vec<Option<Idempotency>> {
        let (until, mut keys) = (self.now + Duration::from_secs(seconds), Vec::new());
        while self.now < until
            && let Some((.., once)) = self.next()
        {
            keys.push(once);
            self.fail(error);
        }
        keys.dedup();
        keys
    }

    fn next(&mut self) -> Option<(Attempt, Arc<Run>, Option<Idempotency>)> {
        let client = Client {
            access: &Access::ALL,
            protocol: Protocol::Resp2,
            patience: self.patience,
            is_there: !self.has_left,
        };
        let request = self.lane.poll_request(self.now, client, &mut self.runs)?;
        let Operation::Run(attempt, run) = request.operation else { panic!("{request:?} is no run") };
        Some((attempt, run, request.once))
    }

    fn reply(&mut self, count: usize) {
        let replies = RunReplies { replies: Arc::new(vec![Reply::OK; count]), ..RunReplies::default() };
        self.lane.on_answer(self.now, Ok(Response::Run(replies)), &mut self.runs);
    }

    fn fail(&mut self, error: fn(String) -> Error) {
        self.now = self.now + self.lane.on_answer(self.now, Err(error("a test".to_owned())), &mut self.runs);
    }

    fn codes(&self) -> Vec<Option<ErrorCode>> {
        let code = |reply: &Reply| if let Reply::Error(failure) = reply { Some(failure.code) } else { None };
        self.lane.replies().iter().map(code).collect()
    }
}

#[test]
fn a_repeat_is_the_same_run_and_remaining_steps_get_a_new_run() {
    let mut sender = Sender::new(&["INCR a", "INCR b", "INCR c"], false);
    let (attempt, run, once) = sender.next().expect("a request");
    assert_eq!((attempt, run.steps.len(), run.settled), (Attempt::First, 3, 0));
    sender.fail(Error::OutcomeUnknown);
    assert_eq!(sender.next(), Some((Attempt::Repeat, Arc::clone(&run), once)));
    sender.reply(1);
    let (attempt, rest, other) = sender.next().expect("a request");
    assert_eq!((attempt, &rest.steps[..], rest.settled), (Attempt::First, &run.steps[1..], 1));
    assert_ne!(once, other);
}

#[test]
fn an_unknown_outcome_stays_unknown_after_later_refusals_but_not_for_reads() {
    let mut sender = Sender::new(&["INCR a", "GET a"], false);
    sender.next();
    sender.fail(Error::OutcomeUnknown);
    while sender.next().is_some() {
        sender.fail(Error::NoQuorum);
    }
    assert_eq!(sender.codes(), [Some(ErrorCode::Unknown), Some(ErrorCode::Unavailable)]);
}

#[test]
fn a_read_whose_reply_is_too_long_to_be_stored_gets_a_run_of_its_own() {
    let mut sender = Sender::new(&["GETRANGE a 0 -1", "INCR a"], false);
    for attempt in [Attempt::First, Attempt::Read] {
        assert_eq!(sender.next().map(|(attempt, ..)| attempt), Some(attempt));
        let replies = Arc::new(vec![Failure::new(ErrorCode::TooLarge, "a test").into()]);
        let answer = Response::Run(RunReplies { replies, ..RunReplies::default() });
        sender.lane.on_answer(sender.now, Ok(answer), &mut sender.runs);
    }
    assert!(sender.lane.declined().is_some());
}

#[test]
fn a_huge_write_has_more_time_and_is_repeated_only_if_it_was_not_executed() {
    let mut sender = Sender::new(&[], false);
    let words = [&b"RPUSH"[..], b"a", &vec![0; HUGE_BYTES]].into_iter().collect::<Words>();
    sender.lane.push(Queued { step: Step::Call(words.into()), is_read: false, is_unproven: false });
    sender.next();
    sender.now = sender.now + 2 * TIMEOUT;
    sender.fail(Error::Busy);
    assert!(sender.next().is_some());
    sender.fail(Error::OutcomeUnknown);
    assert_eq!((sender.next().is_some(), sender.codes()), (false, vec![Some(ErrorCode::Unknown)]));
}

#[test]
fn an_unproven_script_is_looked_up_but_not_repeated_after_an_unknown_outcome() {
    let mut sender = Sender::new(&["EVAL x 0"], true);
    sender.next();
    sender.fail(Error::OutcomeUnknown);
    assert_eq!(sender.next().map(|(attempt, ..)| attempt), Some(Attempt::LookUp));
    sender.reply(0);
    assert_eq!((sender.next(), sender.codes()), (None, vec![Some(ErrorCode::Unavailable)]));
}

#[test]
fn a_run_is_settled_when_it_and_all_before_it_are_answered_or_out_of_time() {
    let (mut runs, at) = (OpenRuns::new(7), |seconds| Instant::ZERO + Duration::from_secs(seconds));
    let [(first, _), (second, _)] = [runs.open(at(1), at(3)), runs.open(at(1), at(3))];
    runs.close(second);
    assert_eq!(runs.open(at(2), at(4)).1, 0);
    runs.close(first);
    assert_eq!(runs.open(at(2), at(9)).1, 2);
    assert_eq!(runs.open(at(4), at(9)).1, 3);
}

#[test]
fn a_patient_client_waits_until_its_time_is_over_and_keeps_the_key_of_an_unknown_outcome() {
    for (first, keys_max, code) in
        [(Error::OutcomeUnknown as fn(_) -> _, 1, ErrorCode::Unknown), (Error::Busy, 1000, ErrorCode::Unavailable)]
    {
        let mut sender = Sender::patient("SET a 1", 20);
        sender.next();
        sender.fail(first);
        assert!((keys_max / 10 + 1..=keys_max).contains(&sender.fail_for(19, Error::NoQuorum).len()));
        assert_eq!(sender.codes(), []);
        sender.fail_for(2, Error::NoQuorum);
        assert_eq!(sender.codes(), [Some(code)]);
        assert!(!sender.has_open_run(), "nothing stays open");
    }
}

#[test]
fn attempts_end_when_the_client_leaves_or_an_unknown_outcome_meets_a_new_generation() {
    let other = Place { generation: Generation(1), ..Place::default() };
    let endings: [&dyn Fn(&mut Sender); 3] = [
        &|sender| sender.patience = None,
        &|sender| sender.patience = sender.patience.map(|patience| Patience { place: other, ..patience }),
        // The lane's task has stood still while other runs went on, and these have settled its run.
        &|sender| (0..2).for_each(|_| sender.pause_until_another_run()),
    ];
    for end in endings {
        let mut sender = Sender::patient("INCR a", 60);
        sender.fail_for(5, Error::OutcomeUnknown);
        assert!(sender.has_open_run());
        sender.pause_until_another_run();
        assert_eq!(sender.fail_for(1, Error::OutcomeUnknown).len(), 1, "a pause of the whole process ends nothing");
        end(&mut sender);
        assert_eq!((sender.next(), sender.codes()), (None, vec![Some(ErrorCode::Unknown)]));
    }
}

#[test]
fn a_patient_run_holds_back_only_the_replies_of_its_partition() {
    let (mut runs, now) = (OpenRuns::new(u64::MAX), Instant::ZERO);
    let number = |once: Idempotency| once.gateway_and_number().expect("a gateway's key");
    let (stuck, _) = runs.open_patient(now, now + TIMEOUT, PartitionId(1));
    for partition in [0, 2] {
        let (once, settled) = runs.open_patient(now, now + TIMEOUT, PartitionId(partition));
        assert_eq!((is_patient(number(once).0), settled), (true, number(once).1));
    }
    assert_eq!(runs.open_patient(now, now + TIMEOUT, PartitionId(1)).1, number(stuck).1);
    assert!(!is_patient(number(runs.open(now, now + TIMEOUT).0).0));
}

#[test]
fn a_run_that_never_fits_into_its_turn_does_not_hold_its_partition_for_all_of_the_patience() {
    let mut sender = Sender::patient("EVAL x 0", 60);
    let attempts = sender.fail_for(60, |_| Cause::TurnExpired.error()).len();
    assert_eq!((attempts, sender.codes()), (LOST_TURNS_MAX.into(), vec![Some(ErrorCode::Unavailable)]));
}

fn kept_busy(_: String) -> Error {
    Cause::kept_busy("p1 busy")
}

impl Sender {
    /// Lets the next attempt fail after so many milliseconds.
    fn fail_after(&mut self, ms: u64, is_extended: bool, error: fn(String) -> Error) -> Option<Idempotency> {
        let (.., once) = self.next().expect("another attempt");
        self.now = self.now + Duration::from_millis(ms);
        if is_extended {
            self.lane.on_extended(&mut self.runs);
        }
        self.fail(error);
        once
    }
}

#[test]
fn waiting_behind_a_script_uses_up_no_time_while_the_client_is_there_but_ends_after_a_minute() {
    let mut sender = Sender::new(&["INCR a"], false);
    (0..10).for_each(|_| _ = sender.fail_after(1500, false, kept_busy));
    assert!(sender.next().is_some());
    sender.reply(1);
    assert_eq!(sender.lane.poll_reply(), Some(Reply::OK));

    let mut sender = Sender::new(&["INCR a"], false);
    sender.fail_after(1500, false, kept_busy);
    sender.has_left = true;
    assert!(sender.next().is_none() && sender.lane.is_done(), "the command of a client that has gone is dropped");

    let mut sender = Sender::new(&["INCR a"], false);
    (0..41).for_each(|_| _ = sender.fail_after(1500, false, kept_busy));
    assert!(sender.lane.is_done());
}

fn no_memory(_: String) -> Error {
    Cause::MemoryInUse.error()
}

impl Sender {
    /// Repeats `round` until the lane gives up. Returns the whole seconds until then, and the number of rounds.
    fn outlast(&mut self, round: impl Fn(&mut Self)) -> (u64, usize) {
        let (begun, mut rounds) = (self.now, 0);
        while !self.lane.is_done() {
            round(self);
            rounds += 1;
        }
        (self.now.since(begun).as_secs(), rounds)
    }
}

#[test]
fn a_long_run_that_is_refused_again_and_again_gets_ten_extra_seconds() {
    let refuse = |sender: &mut Sender| _ = sender.fail_after(480, true, Error::Busy);
    assert_eq!(Sender::new(&["EVAL x 0"], false).outlast(refuse).0, 11);
    assert_eq!(Sender::patient("EVAL x 0", 20).outlast(refuse).0, 29);
}

#[test]
fn a_run_that_finds_no_memory_is_tried_four_times_a_second_and_its_error_says_why() {
    let mut sender = Sender::new(&["EVAL x 0"], false);
    assert_eq!(sender.outlast(|sender| _ = sender.fail_after(0, false, no_memory)), (11, 45));
    let reply = sender.lane.poll_reply();
    assert_eq!(reply, Some(Failure::from(Cause::MemoryInUse.error()).into()));
}

#[test]
fn a_read_whose_answer_can_not_fit_gets_no_extra_time() {
    let mut sender = Sender::new(&["MGET a b"], false);
    let refuse = |sender: &mut Sender| _ = sender.fail_after(100, true, |_| Cause::AnswerTooLong.error());
    assert_eq!(sender.outlast(refuse).0, 1);
    assert_eq!(sender.lane.poll_reply(), Some(Failure::from(Cause::AnswerTooLong.error()).into()));
}

#[test]
fn waiting_behind_others_between_refusals_does_not_keep_a_request_alive() {
    let (seconds, _) = Sender::new(&["EVAL x 0"], false).outlast(|sender| {
        sender.fail_after(250, false, no_memory);
        sender.fail_after(1480, false, kept_busy);
    });
    assert_eq!(seconds, 11);
}

#[test]
fn failovers_do_not_end_a_wait_behind_scripts() {
    let mut sender = Sender::new(&["INCR a"], false);
    for _ in 0..30 {
        sender.fail_after(100, false, Error::Busy);
        sender.fail_after(1300, false, kept_busy);
    }
    assert!(sender.next().is_some());
}

#[test]
fn a_long_run_whose_primary_dies_is_repeated_under_its_key_if_copies_remember_that_long() {
    let mut sender = Sender::patient("INCR a", 0);
    let once = sender.fail_after(4000, true, Error::OutcomeUnknown);
    assert_eq!(sender.fail_after(1000, false, kept_busy), once);
    assert_eq!(sender.next().map(|(attempt, _, once)| (attempt, once)), Some((Attempt::Repeat, once)));

    let mut sender = Sender::new(&["INCR a"], false);
    sender.fail_after(4000, true, Error::OutcomeUnknown);
    assert!(matches!(sender.lane.poll_reply(), Some(Reply::Error(failure)) if failure.code == ErrorCode::Unknown));
}

#[test]
fn a_lane_that_is_used_again_changes_no_run_that_a_core_still_has() {
    let mut sender = Sender::new(&["INCR a", "INCR b"], false);
    let (_, first, first_key) = sender.next().expect("a request");
    let as_sent = Run::clone(&first);
    sender.fail(Error::OutcomeUnknown);
    assert_eq!(sender.next(), Some((Attempt::Repeat, Arc::clone(&first), first_key)));
    sender.reply(1);
    assert_eq!(sender.next().expect("a request").1.steps, as_sent.steps[1..]);
    sender.reply(1);

    sender.lane.reset("c".parse().expect("a key"));
    let step = Step::Call(Words::from_iter(["INCR", "c"]).into());
    sender.lane.push(Queued { step: step.clone(), is_read: false, is_unproven: false });
    let (attempt, run, key) = sender.next().expect("a request");
    assert_eq!((attempt, run.key.as_str(), &run.steps[..]), (Attempt::First, "c", &[step][..]));
    assert!(key != first_key && sender.lane.replies().is_empty());
    assert_eq!(*first, as_sent);
}

#[test]
fn a_reset_lane_keeps_nothing_of_its_failures() {
    let mut sender = Sender::new(&["INCR a", "INCR b", "INCR c"], false);
    sender.next();
    sender.reply(1);
    sender.fail_for(5, Error::OutcomeUnknown);
    assert!(sender.lane.is_done() && sender.lane.tally.has_timed_out);
    let key = Key::in_space(KeySpace::Database(jumpgate_types::api::Database::FIRST), b"d").expect("a key");
    sender.lane.reset(key.clone());
    assert_eq!(format!("{:?}", sender.lane), format!("{:?}", Lane::new(key)));
}
