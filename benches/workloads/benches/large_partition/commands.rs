//! The longest hold of a shard's lock under the worst of Redis' commands: at the primary, at its backup, and at a third node.
//!
//! Each case is sent to the primary, and then to the third node, which passes it on. So its replies are encoded, too.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::run;
use jumpgate_commands::script::{Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_commands::source::{DraftSource, Found, Halt, Query};
use jumpgate_core::node::Turn;
use jumpgate_types::api::{BatchPart, Change, Idempotency, Key, Operation, Precondition, Request, Response};
use jumpgate_types::base::{Blob, limits};
use jumpgate_types::redis::{Access, Attempt, Call, Failure, Protocol, Reply, Run, Script, Step, Words};
use jumpgate_workloads::trio::put;

use super::cluster::Cluster;
use super::{Bench, key};

const PRIMARY: usize = 0;
const THIRD: usize = 2;
/// The most requests that a gateway hands a shard together.
const RUNS_AT_ONCE: usize = 250;
/// The most steps of a run.
const STEPS_AT_ONCE: u64 = 1024;
/// A server ends a turn before a larger piece of work.
const WORK_AT_ONCE_MAX: usize = 1 << 20;
/// Further reads of a turn aren't timed. They pin no more keys, and reading the clock takes longer than they do.
const TIMED_READS: usize = limits::RUN_KEYS_MAX + 2;

/// A cluster, and the node that gets the requests.
struct Gateway {
    bench: Bench,
    slot: usize,
    runs: u64,
    /// The runs before this one are answered.
    settled: u64,
}

/// Prints a table for a database of so many keys.
pub(crate) fn measure(keys: u64) {
    let mut gateway = Gateway { bench: Bench::new(keys), slot: PRIMARY, runs: 0, settled: 0 };
    gateway.bench.load();
    println!("| commands | primary | backup | third node | last answer |\n|---|--:|--:|--:|---|");
    large_collections(&mut gateway, keys.min(100_000));
    if std::env::args().any(|argument| argument == "collections") {
        return;
    }
    many_keys(&mut gateway, keys.min(limits::RUN_KEYS_MAX as u64), keys.min(1_000_000));
    for mebibytes in [8, 16] {
        large_values(&mut gateway, mebibytes);
    }
    long_keys(&mut gateway);
    large_replies(&mut gateway, keys.min(900_000));
    many_requests(&mut gateway, keys.min(16_000));
}

/// No rows are dropped between the cases, because the allocator would add the frees of that to a later hold.
fn large_collections(it: &mut Gateway, keys: u64) {
    for (count, bytes) in [(keys * 13 / 2, 8), (keys / 20, 4000)] {
        let name = format!("ranks{bytes}");
        for first in (0..count).step_by(50_000) {
            // Equal scores leave the order to the members, which differ only at their ends.
            let members = (first..count.min(first + 50_000)).flat_map(|nth| ["0".to_owned(), format!("{nth:0bytes$}")]);
            let words: Words = ["ZADD".to_owned(), name.clone()].into_iter().chain(members).collect();
            it.write(vec![Step::Call(words.into())]);
        }
        it.case(&format!("COPY of a sorted set of {count} members with {bytes} bytes"), |it| {
            it.write(vec![call(&[b"COPY", name.as_bytes(), format!("{name}:{}", it.slot).as_bytes()])]);
        });
        let removed = count * 3 / 13;
        it.case(&format!("ZREMRANGEBYRANK of {removed} of them"), |it| {
            let (copy, last) = (format!("{name}:{}", it.slot), removed.to_string());
            it.write(vec![call(&[b"ZREMRANGEBYRANK", copy.as_bytes(), b"1", last.as_bytes()])]);
        });
    }
}

fn many_keys(it: &mut Gateway, most: u64, million: u64) {
    for count in [most, million] {
        for command in ["MGET", "EXISTS"] {
            it.case(&format!("{command} of {count} keys"), |it| it.read(vec![on_keys(command, 0..count, None)]));
        }
    }
    for bytes in [100, 3500] {
        let value = vec![b'v'; bytes];
        it.case(&format!("MSET and DEL of {most} keys with {bytes} bytes"), |it| {
            it.write(vec![on_keys("MSET", 0..most, Some(&value))]);
            it.write(vec![on_keys("DEL", 0..most, None)]);
        });
    }
    it.case(&format!("MSET of {most} keys, right after 4000 others"), |it| {
        let msets = [on_keys("MSET", most..most + 4000, Some(b"v")), on_keys("MSET", 0..most, Some(b"v"))];
        it.submit(Attempt::First, msets.map(|step| vec![step]).into());
    });
    it.case(&format!("MULTI with {most} SETs"), |it| it.write(vec![multi((0..most).map(set))]));
    it.case("MULTI with as many INCRs as fit", |it| {
        it.write(vec![multi((0..million.min(240_000)).map(|_| call(&[b"INCR", b"n"])))]);
    });
    it.case(&format!("DEL of {million} keys in a MULTI"), |it| it.write(vec![on_keys("DEL", 0..million, None)]));
    it.case(&format!("DEL and MSET of {million} keys, as a gateway splits them"), |it| {
        for step in [|number| on_keys("DEL", number..number + 1, None), set] {
            for first in (0..million).step_by(STEPS_AT_ONCE as usize) {
                it.write((first..million.min(first + STEPS_AT_ONCE)).map(step).collect());
            }
        }
    });
    it.case(&format!("a script that reads {} keys", million / 10), |it| it.write(vec![script(million / 10, 0)]));
    it.case("250 DBSIZEs, SCANs and INCRs after 4000 uncommitted keys", |it| {
        let steps = vec![call(&[b"DBSIZE"]), call(&[b"SCAN", b"0"]), call(&[b"INCR", b"n"])];
        let first = vec![on_keys("MSET", 0..most.min(3800), Some(b"v"))];
        it.submit(Attempt::First, [first].into_iter().chain(vec![steps; RUNS_AT_ONCE]).collect());
    });
}

fn large_values(it: &mut Gateway, mebibytes: usize) {
    let value = vec![b'v'; (mebibytes << 20) - 64];
    it.case(&format!("SET, APPEND, SETRANGE, GETEX and RENAME of {mebibytes} MiB"), |it| {
        it.write(vec![call(&[b"SET", b"large", &value])]);
        it.write(vec![call(&[b"APPEND", b"large", b"more"])]);
        it.write(vec![call(&[b"SETRANGE", b"large", b"5", b"other"])]);
        it.write(vec![call(&[b"GETEX", b"large", b"EX", b"1000"])]);
        it.write(vec![call(&[b"RENAME", b"large", b"renamed"])]);
    });
    it.case(&format!("250 EXPIREs of {mebibytes} MiB at once"), |it| {
        it.submit(Attempt::First, vec![vec![call(&[b"EXPIRE", b"renamed", b"2000"])]; RUNS_AT_ONCE]);
    });
    it.case(&format!("8 GETs of {mebibytes} MiB at once"), |it| {
        it.submit(Attempt::Read, vec![vec![call(&[b"GET", b"renamed"])]; 8]);
    });
}

fn long_keys(it: &mut Gateway) {
    let name = |nth| [vec![b'a'; limits::DATABASE_KEY_BYTES_MAX - 8], format!("{nth:08}").into_bytes()].concat();
    let names: Vec<Vec<u8>> = (0..400).map(name).collect();
    let on_all = |command: &'static [u8], value: &'static [&'static [u8]]| {
        let words = names.iter().flat_map(|name| [&name[..]].into_iter().chain(value.iter().copied()));
        Step::Call([command].into_iter().chain(words).collect::<Words>().into())
    };
    it.case("MSET and MGET of 400 keys of 64 KiB", |it| {
        it.write(vec![on_all(b"MSET", &[b"v"])]);
        it.read(vec![on_all(b"MGET", &[])]);
    });
    for length in [14, 500] {
        let pattern = [b"a*", &vec![b'a'; length][..], b"b"].concat();
        it.case(&format!("SCAN of them with `a*aa…ab` of {length} bytes"), |it| {
            it.read(vec![call(&[b"SCAN", b"0", b"MATCH", &pattern, b"COUNT", b"3"])]);
        });
    }
    it.case("KEYS of them", |it| it.read(vec![call(&[b"KEYS", b"a*"])]));
    it.case("DEL of them", |it| it.write(vec![on_all(b"DEL", &[])]));
    let brackets = [b"key:000[", &vec![b'0'; 200_000][..], b"]*"].concat();
    it.case("KEYS with a set of 200,000 bytes", |it| it.read(vec![call(&[b"KEYS", &brackets])]));
}

fn large_replies(it: &mut Gateway, items: u64) {
    it.case("KEYS that finds nothing among a sixteenth", |it| it.read(vec![call(&[b"KEYS", b"key:0*?*?*x"])]));
    it.case("KEYS that finds a 32nd", |it| it.read(vec![call(&[b"KEYS", b"key:0[0-7]*"])]));
    it.case(&format!("a script that returns {items} strings, and two writes after it"), |it| {
        it.write(vec![script(0, items)]);
        (0..2).for_each(|number| it.write(vec![set(number)]));
    });
}

fn many_requests(it: &mut Gateway, count: u64) {
    it.case("250 runs of 4 SETs at once", |it| {
        let steps = |nth| (4 * nth..4 * nth + 4).map(set).collect();
        it.submit(Attempt::First, (0..RUNS_AT_ONCE as u64).map(steps).collect());
    });
    let gets = vec![on_keys("MGET", 0..count.min(1000), None)];
    it.case("250 MGETs of 1000 keys at once", |it| it.submit(Attempt::Read, vec![gets.clone(); RUNS_AT_ONCE]));
    let batch = |number| {
        let part = |key| BatchPart {
            key,
            change: Some(Change::Append(Blob::from_static(b"v"))),
            precondition: Precondition::NONE,
        };
        Operation::Batch((number..number + 100).map(key).map(part).collect())
    };
    let check = |number| {
        let part = |key| BatchPart { key, change: None, precondition: Precondition::NONE };
        Operation::Batch((number..number + 100).map(key).map(part).collect())
    };
    type Make<'a> = &'a dyn Fn(&mut Gateway, u64) -> Request;
    let kinds: [(&str, Make<'_>); 4] = [
        ("runs", &|it, number| it.request(Attempt::First, vec![set(number)])),
        ("PUTs", &|_, number| Request::new(put(key(number)), 60_000)),
        ("atomic batches of 100", &|_, number| Request::new(batch(number), 60_000)),
        ("atomic batches that check 100 keys", &|_, number| Request::new(check(number), 60_000)),
    ];
    for (kind, request) in kinds {
        it.case(&format!("{count} {kind} behind a script"), |it| {
            let script = it.request(Attempt::First, vec![script(0, 0)]);
            it.bench.cluster.submit(it.slot, vec![script]);
            it.bench.run_until(|cluster| !cluster.turns.is_empty());
            for number in 0..count {
                let request = request(it, number);
                it.bench.cluster.submit(it.slot, vec![request]);
            }
            let until = it.bench.cluster.now + Duration::from_millis(100);
            while it.bench.cluster.step(until) {}
            it.finish();
        });
    }
}

// ---- commands -------------------------------------------------------------------------------------------------------

fn call(words: &[&[u8]]) -> Step {
    Step::Call(words.iter().collect::<Words>().into())
}

fn set(number: u64) -> Step {
    call(&[b"SET", key(number).name(), &[b'v'; 100]])
}

fn on_keys(command: &str, numbers: std::ops::Range<u64>, value: Option<&[u8]>) -> Step {
    let words = numbers.flat_map(|number| [key(number).name().to_vec()].into_iter().chain(value.map(<[u8]>::to_vec)));
    Step::Call([command.as_bytes().to_vec()].into_iter().chain(words).collect::<Words>().into())
}

fn multi(steps: impl Iterator<Item = Step>) -> Step {
    Step::Exec { watches: Vec::new(), calls: steps.flat_map(|step| step.calls().to_vec()).collect() }
}

/// A script for [`Loops`].
fn script(reads: u64, items: u64) -> Step {
    let words = ["EVAL", "", "0", &reads.to_string(), &items.to_string()].into_iter().collect();
    Step::Call(Call { words, script: Some(Arc::new(Script { digest: [0; 20], text: Blob::default() })) })
}

/// Reads as many keys as its first argument says, writes one, and returns as many strings as the second says. Lua itself never
/// runs under a lock.
struct Loops;

impl Interpreter for Loops {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        let count = |nth: usize| String::from_utf8_lossy(call.arguments[nth]).parse().expect("a number");
        let reads = (0..count(0)).map(|number| [b"GET", key(number).name()].into_iter().collect());
        for words in reads.chain([["INCR", "n"].into_iter().collect()]) {
            host.call(words).map_err(|_| ScriptError::Halted)?;
        }
        Ok(Reply::List((0..count(1)).map(|_| Reply::Text(b"v"[..].into())).collect()))
    }
}

// ---- executing them -------------------------------------------------------------------------------------------------

impl Gateway {
    fn case(&mut self, name: &str, act: impl Fn(&mut Self)) {
        self.bench.cluster.longest_holds.fill(Duration::ZERO);
        self.bench.cluster.answers = Some(Vec::new());
        for slot in [PRIMARY, THIRD] {
            self.slot = slot;
            act(self);
        }
        let last = match self.bench.cluster.answers.take().and_then(|mut answers| answers.pop()) {
            Some(Ok(Response::Run(run))) => match run.replies.last() {
                Some(Reply::List(items)) => format!("{} items", items.len()),
                Some(Reply::Text(text)) => format!("{} bytes", text.len()),
                other => format!("{other:?}"),
            },
            other => format!("{other:?}"),
        };
        let [primary, backup, third] = self.bench.cluster.longest_holds;
        println!("| {name} | {primary:.1?} | {backup:.1?} | {third:.1?} | {last:.90} |");
    }

    fn read(&mut self, steps: Vec<Step>) {
        self.submit(Attempt::Read, vec![steps]);
    }

    fn write(&mut self, steps: Vec<Step>) {
        self.submit(Attempt::First, vec![steps]);
    }

    /// Sends runs together, and waits for their answers.
    fn submit(&mut self, attempt: Attempt, runs: Vec<Vec<Step>>) {
        let requests = runs.into_iter().map(|steps| self.request(attempt, steps)).collect::<Vec<_>>();
        // A gateway keeps its runs, in order to repeat them.
        self.bench.cluster.submit(self.slot, requests.clone());
        self.finish();
    }

    fn request(&mut self, attempt: Attempt, steps: Vec<Step>) -> Request {
        let run = Run { key: key(0), steps, access: Access::ALL, protocol: Protocol::Resp2, settled: self.settled };
        let once = (attempt != Attempt::Read).then(|| Idempotency::of_gateway(2, self.runs));
        self.runs += 1;
        Request { once, ..Request::new(Operation::Run(attempt, Arc::new(run)), 60_000) }
    }

    /// Executes turns until all requests are answered. Each follows the one before it at once, without an ack in between.
    fn finish(&mut self) {
        while self.bench.cluster.writes.done < self.bench.cluster.writes.sent {
            self.bench.run_until(|cluster| cluster.writes.done == cluster.writes.sent || !cluster.turns.is_empty());
            while let Some(turn) = self.bench.cluster.turns.pop_front() {
                let mut source = InTurn { cluster: &mut self.bench.cluster, turn: &turn, reads: 0 };
                let result = run::execute(&turn.run, turn.environment, &mut source, Some(&mut Loops));
                self.bench.cluster.input(PRIMARY, |shard, now| shard.handle_turn_end(now, turn.id, result));
            }
        }
        self.settled = self.runs;
        self.bench.settle();
    }
}

/// Like a server's, but without limits of time and memory.
struct InTurn<'a> {
    cluster: &'a mut Cluster,
    turn: &'a Turn,
    reads: usize,
}

impl DraftSource for InTurn<'_> {
    fn check(&mut self, key: &Key) -> Result<(), Failure> {
        self.turn.check(key)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        if let Query::Read(_) | Query::Size(_) = query {
            self.reads += 1;
            if self.reads > TIMED_READS {
                return self.cluster.shard_mut(PRIMARY).handle_turn_query(self.turn.id, query);
            }
        }
        let mut found = Err(Halt::TooLong);
        self.cluster.input(PRIMARY, |shard, _| found = shard.handle_turn_query(self.turn.id, query));
        found
    }

    fn spend(&mut self, work: usize, _: usize) -> Result<(), Halt> {
        if work > WORK_AT_ONCE_MAX { Err(Halt::TooLong) } else { Ok(()) }
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}
