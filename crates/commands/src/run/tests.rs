//! Runs on a plain map: steps that panic, halt or are refused.

use std::collections::BTreeMap;

use jumpgate_types::base::Level;
use jumpgate_types::redis::{Access, Digest, Protocol, Words};

use super::*;
use crate::edit::Record;
use crate::loaded_scripts::Request;
use crate::source::{Found, MemoryQuota, Query};

/// Records in a map. Reading the key `panic` panics.
struct Map {
    records: BTreeMap<Key, Record>,
    work_left: usize,
    spent_bytes: usize,
}

impl DraftSource for Map {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        Ok(match query {
            Query::Read(key) | Query::Size(key) if key.name() == b"panic" => panic!("as the test wants"),
            Query::Read(key) => Found::Record(self.records.get(&key).cloned()),
            Query::Size(key) => Found::Size(self.records.get(&key).map(|record| (record.value.len(), None))),
            other => panic!("{other:?} is not expected"),
        })
    }

    fn spend(&mut self, work: usize, bytes: usize) -> Result<(), Halt> {
        self.spent_bytes += bytes;
        self.work_left = self.work_left.checked_sub(work).ok_or(Halt::TooLong)?;
        Ok(())
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}

impl Map {
    const fn new() -> Self {
        Self { records: BTreeMap::new(), work_left: usize::MAX, spent_bytes: 0 }
    }

    /// Executes a run, and applies its changes.
    fn execute(&mut self, key: Key, steps: Vec<Step>, access: Access, room: MemoryQuota) -> Result<Vec<Reply>, Halt> {
        let run = Run { key, steps, access, protocol: Protocol::Resp2, settled: 0 };
        let environment = Environment {
            level: Level::NEWEST,
            unix_micros: 1 << 50,
            random: 0,
            value_bytes_max: 16 << 20,
            string_bytes_max: 16 << 20,
            packing: None,
            key_bytes_max: 1024,
            run_bytes_max: limits::RUN_CHANGES_BYTES_MAX,
            reply_bytes_max: limits::STORED_REPLY_BYTES_MAX,
            script_bytes_max: 0,
            collection_number: Some(1),
            room,
            is_followed: false,
        };
        let outcome = execute(&run, environment, self, None)?;
        for (key, state) in outcome.changes {
            match state.record {
                Some(record) => self.records.insert(key, record),
                None => self.records.remove(&key),
            };
        }
        Ok(outcome.replies)
    }

    fn run(&mut self, steps: Vec<Step>) -> Result<Vec<Reply>, Halt> {
        self.execute("a".parse().expect("a key"), steps, Access::ALL, MemoryQuota::ANY)
    }

    fn keys(&self) -> Vec<String> {
        self.records.keys().map(Key::to_string).collect()
    }
}

fn call(line: &str) -> Call {
    line.split(' ').collect::<Words>().into()
}

fn step(line: &str) -> Step {
    Step::Call(call(line))
}

fn exec(lines: &[&str]) -> Step {
    Step::Exec { watches: Vec::new(), calls: lines.iter().map(|line| call(line)).collect() }
}

fn code(reply: &Reply) -> Option<ErrorCode> {
    if let Reply::Error(failure) = reply { Some(failure.code) } else { None }
}

#[test]
fn a_step_that_panics_changes_nothing_and_spares_the_one_before_it() {
    let mut map = Map::new();
    let panics = || exec(&["SET b 1", "GET panic"]);
    assert_eq!(map.run(vec![step("SET a 1"), panics(), step("SET c 1")]), Ok(vec![Reply::OK]));
    let replies = map.run(vec![panics(), step("SET c 1")]).expect("it has an answer");
    assert_eq!(replies.iter().map(code).collect::<Vec<_>>(), [Some(ErrorCode::Generic)]);
    assert_eq!(map.keys(), ["a"]);
}

#[test]
fn with_any_budget_a_step_is_done_wholly_or_left_for_the_next_run() {
    let mut seen = Vec::new();
    for work_left in 0..100 {
        let mut map = Map { work_left, ..Map::new() };
        let done = map.run(vec![step("MSET a 1 b 1"), exec(&["INCR c", "INCR d"])]).map_or(0, |replies| replies.len());
        assert_eq!(map.keys(), ["a", "b", "c", "d"][..2 * done]);
        seen.push(done);
    }
    seen.dedup();
    assert_eq!(seen, [0, 1, 2]);
}

#[test]
fn a_value_that_a_step_replaces_again_and_again_counts_once() {
    let (mut map, set) = (Map::new(), format!("SET a {}", "v".repeat(10_000)));
    map.run(vec![exec(&[set.as_str(); 100])]).expect("it has no limit");
    assert!((10_000..30_000).contains(&map.spent_bytes), "{}", map.spent_bytes);
}

#[test]
fn a_full_store_refuses_a_transaction_as_a_whole_and_only_if_it_grows() {
    let mut map = Map::new();
    map.run(vec![step("MSET a 1 b 1")]).expect("it is short");
    let full = MemoryQuota { bytes: 0, overdraft_bytes: 0, memory_bytes_max: 1, ..MemoryQuota::ANY };
    let steps = vec![exec(&["DEL b", "SET c 1", "SET d 1"]), step("INCR a"), step("RENAME b e")];
    let replies = map.execute("a".parse().expect("a key"), steps, Access::ALL, full).expect("it is short");
    assert_eq!(replies.iter().map(code).collect::<Vec<_>>(), [Some(ErrorCode::OutOfMemory), None, None]);
    assert_eq!(map.keys(), ["a", "e"]);
}

#[test]
fn incr_and_lmove_need_no_memory_on_a_full_node() {
    let mut store = crate::testing::Store::new();
    store.check("set n 1 -> OK \n rpush jobs a b -> :2");
    store.environment.room = MemoryQuota { bytes: 0, overdraft_bytes: 0, memory_bytes_max: 1, ..MemoryQuota::ANY };
    let outcome = store.execute(vec![step("INCR n"), step("LMOVE jobs taken LEFT LEFT")]).expect("it is short");
    assert_eq!((outcome.replies.iter().map(code).collect::<Vec<_>>(), outcome.added_bytes), (vec![None, None], 0));
}

#[test]
fn a_step_with_too_many_keys_is_declined_before_later_steps_run() {
    let mut map = Map::new();
    let mset = |keys| step(&(0..keys).fold("MSET".to_owned(), |line, nth| format!("{line} k{nth} v")));
    let replies = map.run(vec![mset(limits::RUN_KEYS_MAX + 1), step("SET a 1")]).expect("it has an answer");
    assert_eq!(replies.iter().map(code).collect::<Vec<_>>(), [Some(ErrorCode::TooLarge)]);
    assert!(map.records.is_empty());
    assert_eq!(map.run(vec![mset(limits::RUN_KEYS_MAX), step("SET a 1")]), Ok(vec![Reply::OK]));
}

#[test]
fn script_load_by_a_reader_evicts_only_the_oldest_script_of_readers() {
    let mut map = Map::new();
    let digest = |nth: u8| -> Digest { std::array::from_fn(|_| nth) };
    let reader = Access { may_write: false, ..Access::ALL };
    let mut ask = |request: Request<'_>, access: &Access| {
        map.execute(Request::key(), vec![request.step()], access.clone(), MemoryQuota::ANY).expect("it is short")
    };
    ask(Request::Load(&digest(0), b"return 1"), &Access::ALL);
    for nth in 1..=3 {
        ask(Request::Load(&digest(nth), &vec![b' '; 400 << 10]), &reader);
    }
    let generation_and_found = [0, 1, 0, 1, 1].map(Reply::Number).to_vec();
    assert_eq!(ask(Request::Exists(&[0, 1, 2, 3].map(digest)), &reader), [Reply::List(generation_and_found)]);
}

/// The number of executed steps, and the changes as `key=value`.
fn changes_of(steps: Vec<Step>) -> (usize, String) {
    let outcome = crate::testing::Store::new().execute(steps).expect("the first step is short");
    let shown = outcome.changes.iter().map(|(key, state)| {
        let value = state.record.as_ref().map_or(&[][..], |record| &record.value[..1]);
        format!("{}={}", key.name().escape_ascii(), value.escape_ascii())
    });
    (outcome.replies.len(), shown.collect::<Vec<_>>().join(" "))
}

#[test]
fn each_transaction_of_a_run_has_changes_of_its_own() {
    let steps =
        vec![step("INCR a"), exec(&["INCR a", "INCR a", "INCR b"]), exec(&["DEL a"]), step("INCR a"), step("INCR a")];
    assert_eq!(changes_of(steps), (5, "a=1 a=3 b=1 a= a=2".to_owned()));
}

#[test]
fn a_run_ends_where_it_would_hide_the_change_of_a_transaction() {
    let large = format!("SET a {}", "1".repeat(100_000));
    for later in ["APPEND a x", "SET a 2", "FLUSHDB"] {
        assert_eq!(changes_of(vec![exec(&[&large]), step(later)]), (1, "a=1".to_owned()), "{later}");
    }
}

#[test]
fn short_transactions_dont_replicate_a_large_value_many_times_in_one_run() {
    assert_eq!(changes_of(vec![exec(&["SETRANGE a 60000 x"]); 100]).0, 1);
    assert_eq!(changes_of(vec![exec(&["SETRANGE a 1000 x"]); 100]).0, 100);
}
