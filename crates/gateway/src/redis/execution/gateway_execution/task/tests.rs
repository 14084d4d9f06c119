//! Tasks at a store that answers, fails, or loses answers.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use jumpgate_commands::strings::Set;
use jumpgate_types::api::{Decimal, IdempotencyKey, Value};
use jumpgate_types::base::Blob;

use super::*;

const NOW: Instant = Instant(1_000_000_000);
const CONTEXT: Context = Context { now_ms: 1_000_000, value_bytes_max: 100, keeps_expired: false };

/// One partition, whose primary checks and executes writes.
#[derive(Default)]
struct Store {
    values: BTreeMap<Key, Value>,
    results: BTreeMap<IdempotencyKey, (Version, Done)>,
    version: u64,
}

impl Store {
    fn execute(&mut self, operation: Operation, once: Option<Idempotency>) -> Result<Response, Error> {
        let known = once.and_then(|once| self.results.get(&once.key));
        if let Some(&(version, done)) = known {
            return Ok(Response::Replayed { version, done, copies: 2 });
        }
        let key = operation.key().expect("a key").clone();
        let current = self.values.get(&key).map(|value| value.version);
        self.version += 1;
        let version = Version(self.version);
        let (response, done) = match operation {
            Operation::Get { .. } => {
                let found = self.values.get(&key).cloned();
                return Ok(found.map_or(Response::NotFound, Response::Value));
            }
            Operation::Put { mode: PutMode::Create, .. } if current.is_some() => {
                return Err(Error::Exists { current: version });
            }
            Operation::Put { precondition, .. } | Operation::Delete { precondition, .. }
                if !precondition.holds(current) =>
            {
                return Err(Error::PreconditionFailed { current });
            }
            Operation::Put { value: bytes, content_type, ttl_ms, .. } => {
                let (stale, degraded) = (false, false);
                let value = Value { bytes, version, content_type, expires_in_ms: ttl_ms, stale, degraded };
                let created = self.values.insert(key, value).is_none();
                let done = if created { Done::Created } else { Done::Replaced };
                (Response::Written { version, created, copies: 2 }, done)
            }
            Operation::Delete { .. } if self.values.remove(&key).is_none() => return Ok(Response::NotFound),
            Operation::Delete { .. } => (Response::Deleted { version, copies: 2 }, Done::Deleted),
            Operation::Change { change: Change::AddWhole(number), .. } => {
                let known = self.values.get(&key).map_or(Some(0), |value| Decimal::parse_whole(&value.bytes));
                let sum = known.ok_or_else(|| Error::Conflict("no number".to_owned()))? + number;
                let bytes = Blob::from(sum.to_string().into_bytes());
                let new =
                    Value { bytes, version, content_type: None, expires_in_ms: None, stale: false, degraded: false };
                self.values.entry(key).and_modify(|value| value.bytes = new.bytes.clone()).or_insert(new).version =
                    version;
                let done = Done::Added(Decimal::whole(sum));
                (Response::Changed { version, done, copies: 2, value: None }, done)
            }
            Operation::Change { change: Change::Ttl(ttl_ms), .. } => {
                let Some(value) = self.values.get_mut(&key) else { return Ok(Response::NotFound) };
                (value.expires_in_ms, value.version) = (ttl_ms, version);
                (Response::Changed { version, done: Done::Replaced, copies: 2, value: None }, Done::Replaced)
            }
            Operation::List { .. } | Operation::Change { .. } | Operation::Batch(_) | Operation::Run(..) => {
                unreachable!("no task asks for that")
            }
        };
        if let Some(once) = once {
            self.results.insert(once.key, (version, done));
        }
        Ok(response)
    }

    fn text(&self, key: &str) -> Option<String> {
        self.values.get(key.as_bytes()).map(|value| String::from_utf8_lossy(&value.bytes).into_owned())
    }
}

fn key(text: &str) -> Key {
    text.parse().expect("a key")
}

fn env(random: &mut Rng, client: u64) -> Environment<'_> {
    static KEYS: IdempotencyKeys = IdempotencyKeys::new(1);
    static POOL: LazyLock<Arc<Pool>> = LazyLock::new(|| Pool::new(usize::MAX));
    // Half of the clients use nodes without changes, which read before they write.
    let level = if client.is_multiple_of(2) { Level::NEWEST } else { Level::FIRST };
    Environment { now: NOW, context: CONTEXT, random, idempotency_keys: &KEYS, pool: &POOL, level }
}

fn set(value: &'static str, condition: Condition, reply: SetReply) -> Edit {
    let value = Blob::from_static(value.as_bytes());
    Edit::String(StringEdit::Set(Set { value, condition, expiry: Expiry::Forever, reply }))
}

const ADD: Edit = Edit::String(StringEdit::IncrBy(1));

/// Runs a task on a store that answers; gives how many requests that took.
fn run(store: &mut Store, task: Task) -> (TaskResult, usize) {
    run_for(7, store, task)
}

fn run_for(client: u64, store: &mut Store, mut task: Task) -> (TaskResult, usize) {
    let (mut random, mut requests) = (Rng::new(store.version + 1), 0);
    while let Next::Send(operation, once) = task.next(&mut env(&mut random, client)) {
        requests += 1;
        task.on_answer(store.execute(operation, once), &mut env(&mut random, client));
    }
    (task.end(), requests)
}

fn unknown() -> Error {
    Error::OutcomeUnknown("a node went away".to_owned())
}

#[test]
fn simple_commands_are_one_request_and_others_two_however_many_they_are() {
    let store = &mut Store::default();
    let mut one = |edit| run(store, Task::new(key("a"), vec![edit]));
    let (ok, null) = (vec![Reply::OK], vec![Reply::Null]);
    assert_eq!(one(set("1", Condition::Present, SetReply::Ok)), (TaskResult::Replies(null.clone().into()), 1));
    assert_eq!(one(set("1", Condition::Missing, SetReply::Ok)), (TaskResult::Replies(ok.clone().into()), 1));
    assert_eq!(one(set("1", Condition::Missing, SetReply::Ok)), (TaskResult::Replies(null.into()), 1));
    assert_eq!(one(set("2", Condition::Always, SetReply::Ok)), (TaskResult::Replies(ok.into()), 1));
    assert_eq!(one(ADD), (TaskResult::Replies(vec![Reply::Number(3)].into()), 2));
    let delete = || Edit::Delete { condition: Condition::Always };
    assert_eq!(one(delete()), (TaskResult::Replies(vec![Reply::Number(1)].into()), 1));
    assert_eq!(one(delete()), (TaskResult::Replies(vec![Reply::Number(0)].into()), 1));
    let many = vec![set("5", Condition::Always, SetReply::Ok), ADD, ADD, Edit::Exists];
    let replies = vec![Reply::OK, Reply::Number(6), Reply::Number(7), Reply::Number(1)];
    assert_eq!(run(store, Task::new(key("b"), many)), (TaskResult::Replies(replies.into()), 1));
    assert_eq!(store.text("b").as_deref(), Some("7"));
    let gone = vec![ADD, delete()];
    let replies = vec![Reply::Number(1), Reply::Number(1)];
    assert_eq!(run(store, Task::new(key("c"), gone)), (TaskResult::Replies(replies.into()), 1));
}

#[test]
fn where_all_nodes_know_changes_a_counter_and_an_expiry_take_one_request() {
    let store = &mut Store::default();
    let mut one = |name, edit| run_for(8, store, Task::new(key(name), vec![edit]));
    let expire = |ms| Edit::Expire { expiry: Expiry::For(ms), condition: ExpireCondition::default() };
    let number = |number, requests| (TaskResult::Replies(vec![Reply::Number(number)].into()), requests);
    assert_eq!(one("a", expire(5000)), number(0, 1));
    assert_eq!(one("a", ADD), number(1, 1));
    assert_eq!(one("a", ADD), number(2, 1));
    assert_eq!(one("a", expire(5000)), number(1, 1));
    assert_eq!(one("a", expire(0)), number(1, 2), "its time is over, so it is deleted");
    one("b", set("x", Condition::Always, SetReply::Ok));
    let (end, requests) = one("b", ADD);
    let refused = Failure::generic("value is not an integer or out of range");
    assert_eq!((end, requests), (TaskResult::Replies(vec![refused.into()].into()), 2));
    assert_eq!(store.text("b").as_deref(), Some("x"));
}

#[test]
fn a_watched_key_that_was_changed_stops_everything() {
    let store = &mut Store::default();
    run(store, Task::new(key("a"), vec![set("1", Condition::Always, SetReply::Ok)]));
    let version = store.values[&key("a")].version;
    assert_eq!(run(store, Task::watching(key("a"), vec![ADD], None)).0, TaskResult::Changed);
    assert_eq!(run(store, Task::watching(key("a"), vec![], Some(version))).0, TaskResult::Replies(vec![].into()));
    let done = run(store, Task::watching(key("a"), vec![ADD, ADD], Some(version))).0;
    assert_eq!(done, TaskResult::Replies(vec![Reply::Number(2), Reply::Number(3)].into()));
    assert_eq!(run(store, Task::watching(key("a"), vec![ADD], Some(version))).0, TaskResult::Changed);
    assert_eq!(store.text("a").as_deref(), Some("3"));
}

/// Increments under every failure of a request: each acknowledged one is counted, and none twice.
#[test]
fn every_increment_is_executed_once_whatever_is_lost() {
    let mut all_unknown = 0;
    for seed in 0..300 {
        let mut random = Rng::new(seed);
        let store = &mut Store::default();
        let (mut acknowledged, mut unknown_count) = (0, 0);
        let mut clients: Vec<(Task, u32)> = (0..4).map(|_| (Task::new(key("n"), vec![ADD]), 0)).collect();
        // Requests that reach the store after their client got an error.
        let mut late = Vec::new();
        for _ in 0..400 {
            let client = random.below(4);
            let (task, tries) = &mut clients[client as usize];
            *tries += 1;
            if let Next::Send(operation, once) = task.next(&mut env(&mut random, client))
                && *tries < 12
            {
                let answer = match random.below(10) {
                    0 => {
                        let _ = store.execute(operation, once);
                        Err(unknown())
                    }
                    1 => {
                        late.push((operation, once));
                        Err(unknown())
                    }
                    2 => Err(Error::Busy("too much to do".to_owned())),
                    _ => store.execute(operation, once),
                };
                task.on_answer(answer, &mut env(&mut random, client));
            } else {
                let next = (Task::new(key("n"), vec![ADD]), 0);
                let (task, _) = std::mem::replace(&mut clients[client as usize], next);
                match task.end() {
                    TaskResult::Replies(_) => acknowledged += 1,
                    TaskResult::Failed(failure) if failure.code == ErrorCode::Unknown => unknown_count += 1,
                    other => assert!(matches!(other, TaskResult::Failed(_)), "{other:?}"),
                }
            }
            if random.below(5) == 0 && !late.is_empty() {
                let (operation, once) = late.swap_remove(random.below(late.len() as u64) as usize);
                let _ = store.execute(operation, once);
            }
        }
        let under_way = clients.len() as u64;
        let value: u64 = store.text("n").expect("it was counted").parse().expect("a number");
        assert!(acknowledged <= value, "seed {seed}: {acknowledged} acknowledged, {value} counted");
        assert!(
            value <= acknowledged + unknown_count + under_way,
            "seed {seed}: {value} of {acknowledged} + {unknown_count}"
        );
        all_unknown += unknown_count;
    }
    assert!(all_unknown > 0, "nothing was ever unknown");
}

#[test]
fn a_lost_creation_that_meets_another_is_unknown_and_a_lost_change_is_not() {
    let mut random = Rng::new(3);
    let exists = || Error::Exists { current: Version(5) };
    for edit in [set("1", Condition::Missing, SetReply::Ok), ADD] {
        let mut task = Task::new(key("a"), vec![edit.clone()]);
        if edit == ADD {
            task.next(&mut env(&mut random, 1));
            task.on_answer(Ok(Response::NotFound), &mut env(&mut random, 1));
        }
        for answer in [unknown(), exists()] {
            assert!(matches!(task.next(&mut env(&mut random, 1)), Next::Send(_, Some(_))));
            task.on_answer(Err(answer), &mut env(&mut random, 1));
        }
        assert!(
            matches!(task.end(), TaskResult::Failed(failure) if failure.code == ErrorCode::Unknown),
            "it may still be made"
        );
    }
    let mut task = Task::new(key("a"), vec![ADD]);
    let value = Value {
        bytes: Blob::from_static(b"1"),
        version: Version(4),
        content_type: None,
        expires_in_ms: None,
        stale: false,
        degraded: false,
    };
    let other = Error::PreconditionFailed { current: Some(Version(5)) };
    for answer in [Ok(Response::Value(value)), Err(unknown()), Err(other)] {
        task.next(&mut env(&mut random, 1));
        task.on_answer(answer, &mut env(&mut random, 1));
    }
    let next = task.next(&mut env(&mut random, 1));
    assert!(matches!(next, Next::Send(Operation::Get { .. }, None)), "a version never comes back: {next:?}");
}

/// The first attempt may still be on its way, and would delete what is stored next.
#[test]
fn a_delete_with_a_lost_answer_that_finds_nothing_then_is_unknown() {
    let (mut random, delete) = (Rng::new(4), Edit::Delete { condition: Condition::Always });
    for edits in [vec![delete.clone()], vec![set("1", Condition::Always, SetReply::Ok), delete]] {
        let mut task = Task::new(key("a"), edits);
        for answer in [Err(unknown()), Ok(Response::NotFound)] {
            let next = task.next(&mut env(&mut random, 1));
            assert!(matches!(next, Next::Send(Operation::Delete { .. }, Some(_))), "{next:?}");
            task.on_answer(answer, &mut env(&mut random, 1));
        }
        assert!(matches!(task.end(), TaskResult::Failed(failure) if failure.code == ErrorCode::Unknown));
    }
}

/// A node dies while a client asks for a lock that another holds. After a pause it gets a refusal, not an error.
#[test]
fn a_refusal_counts_once_the_time_of_lost_attempts_is_over() {
    let held = || Err(Error::Exists { current: Version(5) });
    let lock = set("me", Condition::Missing, SetReply::Ok);
    let delete = Edit::Delete { condition: Condition::Always };
    let expire = Edit::Expire { expiry: Expiry::For(5000), condition: ExpireCondition::default() };
    let missing = || Ok(Response::NotFound);
    let limit = Duration::from_millis(400);
    type Refusal = fn() -> Result<Response, Error>;
    let cases: [(Edit, Refusal, Reply); 3] =
        [(lock, held, Reply::Null), (delete, missing, Reply::Number(0)), (expire, missing, Reply::Number(0))];
    for (edit, refusal, reply) in cases {
        let (mut random, mut now) = (Rng::new(5), NOW);
        let mut task = Task::new(key("a"), vec![edit]);
        let mut pauses = Vec::new();
        for answer in [Err(unknown()), refusal(), refusal()] {
            let mut env = Environment { now, ..env(&mut random, 2) };
            assert!(matches!(task.next(&mut env), Next::Send(_, Some(_))));
            assert_eq!(task.time_limit(), Some(limit));
            let pause = task.on_answer(answer, &mut env);
            now = now + pause;
            pauses.push(pause);
        }
        assert_eq!(pauses, [PAUSE, limit, Duration::ZERO]);
        assert_eq!(task.end(), TaskResult::Replies([reply].into()));
    }
}

/// A full node has no room for the value a second time.
#[test]
fn a_new_expiry_sends_no_value() {
    let store = &mut Store::default();
    run(store, Task::new(key("a"), vec![set("1", Condition::Always, SetReply::Ok)]));
    let condition = ExpireCondition { nx: true, ..ExpireCondition::default() };
    let expire = Edit::Expire { expiry: Expiry::For(5000), condition };
    for (edits, sends_value) in [(vec![expire.clone()], false), (vec![expire, ADD], true)] {
        let (mut random, mut task) = (Rng::new(4), Task::new(key("a"), edits));
        let Next::Send(read, None) = task.next(&mut env(&mut random, 2)) else { panic!("it reads first") };
        task.on_answer(store.execute(read, None), &mut env(&mut random, 2));
        let Next::Send(write, Some(_)) = task.next(&mut env(&mut random, 2)) else { panic!("it changes the key") };
        assert_eq!(matches!(write, Operation::Put { .. }), sends_value, "{write:?}");
        assert!(matches!(write, Operation::Put { .. } | Operation::Change { change: Change::Ttl(Some(5000)), .. }));
    }
}

const OVERWRITE: Edit = Edit::String(StringEdit::SetRange(0, Blob::from_static(b"x")));

fn expiring(left_ms: u64) -> Result<Response, Error> {
    let (bytes, version, expires_in_ms) = (Blob::from_static(b"1"), Version(1), Some(left_ms));
    Ok(Response::Value(Value { bytes, version, content_type: None, expires_in_ms, stale: false, degraded: false }))
}

/// A gateway of the first level, and a primary with one key that expires. Times are in microseconds.
struct Timeline {
    now: u64,
    /// When the key ends at the primary.
    end: u64,
    /// How long a message takes.
    way: u64,
    random: Rng,
}

impl Timeline {
    fn env(&mut self) -> Environment<'_> {
        let context = Context { now_ms: self.now / 1000, ..CONTEXT };
        Environment { now: Instant(self.now * 1000), context, ..env(&mut self.random, 1) }
    }

    /// Changes the value. The first read waits for a primary for `failover`, and the write is sent after `held_up`.
    /// Returns false if the key has ended.
    fn change(&mut self, mut failover: u64, held_up: u64) -> bool {
        let mut task = Task::new(key("a"), vec![OVERWRITE]);
        while let Next::Send(operation, _) = task.next(&mut self.env()) {
            self.now += self.way + std::mem::take(&mut failover);
            if self.now >= self.end {
                return false;
            }
            let answer = match operation {
                Operation::Put { ttl_ms: Some(ttl_ms), .. } => {
                    self.end = self.now + 1000 * ttl_ms;
                    Ok(Response::Written { version: Version(2), created: false, copies: 2 })
                }
                _ => expiring((self.end - self.now).div_ceil(1000)),
            };
            self.now += self.way;
            task.on_answer(answer, &mut self.env());
            self.now += if matches!(task.stage, Stage::Write(..)) { held_up } else { 0 };
        }
        true
    }
}

#[test]
fn without_the_primary_s_help_a_busy_key_still_ends_on_time() {
    for (way, between) in [(5, 10), (50, 130), (400, 7), (70, 3_333), (2_100, 500), (20_000, 1)] {
        for end in (0..10).map(|nth| 3_000_000 + 1_037 * nth) {
            let mut timeline = Timeline { now: 2_000_000, end, way, random: Rng::new(1) };
            while timeline.change(0, 0) {
                // A write that is under way when the key ends stores it once more.
                assert!(timeline.end.abs_diff(end) <= 8_000 + way, "{way}, {between}: {} for {end}", timeline.end);
                timeline.now += between;
            }
        }
    }
}

#[test]
fn waiting_for_a_read_or_for_other_tasks_moves_no_end() {
    for (failover, held_up) in [(140_000, 0), (0, 140_000)] {
        let mut timeline = Timeline { now: 2_000_000, end: 3_000_000, way: 100, random: Rng::new(1) };
        assert!(timeline.change(failover, held_up));
        assert!(timeline.end.abs_diff(3_000_000) <= 2_000, "{failover}, {held_up}: {}", timeline.end);
    }
}

#[test]
fn a_rewrite_is_repeated_as_it_was_and_replaced_only_if_no_attempt_is_open() {
    let refusal = || Err(Error::BadRequest("this works only after the cluster's upgrade is finished".to_owned()));
    let (mut random, mut task) = (Rng::new(4), Task::new(key("a"), vec![OVERWRITE]));
    let mut answer = |task: &mut Task, client, answer| {
        let request = task.next(&mut env(&mut random, client));
        task.on_answer(answer, &mut env(&mut random, client));
        request
    };
    answer(&mut task, 2, expiring(501));
    let first = answer(&mut task, 2, Err(unknown()));
    assert!(matches!(first, Next::Send(Operation::Change { change: Change::Rewrite { .. }, .. }, Some(_))));
    assert_eq!(answer(&mut task, 1, refusal()), first);
    assert!(matches!(task.end(), TaskResult::Failed(failure) if failure.code == ErrorCode::Unknown));

    let mut task = Task::new(key("a"), vec![OVERWRITE]);
    for given in [expiring(501), refusal(), expiring(501)] {
        answer(&mut task, 2, given);
    }
    let second = answer(&mut task, 2, Err(unknown()));
    assert!(matches!(second, Next::Send(Operation::Put { ttl_ms: Some(500), .. }, Some(_))), "{second:?}");
    assert_eq!(answer(&mut task, 2, Err(unknown())), second);
}
