//! The steps that levels 4 to 7 have added keep their encoding, and have the same effects at each level as in its release.
//!
//! A gateway of one release sends a step to a primary of the other, and a third node may lead the result later. So today's code
//! builds each step and executes it on a map, and the whole transcript has to be the one in `tests/upgrades`.
//!
//! | a line begins with | and has |
//! |---|---|
//! | `step` | the step in hexadecimal, and its meaning |
//! | `reply` | the same for its reply. Of an error only the code counts |
//! | `value` | the same for a run that a shard answers without a draft, or for a value inside a reply |
//! | `record` | a changed key's head or one of its rows, as in `records.txt` |
//! | `expires`, `deleted` | a changed key, and for the first its milliseconds |
//! | `rows`, `published`, `pack` | what the copies get besides records, in hexadecimal. The last two also have their meaning |
//! | `large` | the size and the XXH3 of a large message, as the copies get it |

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds as _};
use std::sync::Arc;

use bincode::Encode;
use jumpgate_collections::{End, Rows, with_tiny_trees};
use jumpgate_commands::edit::{Record, Ttl};
use jumpgate_commands::follow::{self, Batch};
use jumpgate_commands::functions::{Change, Function, Library};
use jumpgate_commands::internal::string_parts::restore_string_step;
use jumpgate_commands::internal::{self, hold_renewal, long_string, memory_use, merge};
use jumpgate_commands::loaded_scripts::Request;
use jumpgate_commands::packed::{Packing, Piece};
use jumpgate_commands::pubsub;
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::script::{Host, Interpreter, ScriptCall, ScriptError};
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};
use jumpgate_commands::tracking::committed_step;
use jumpgate_types::api::follow::{Mark, Position};
use jumpgate_types::api::members::{ExpiringPart, Member, Order, PageQuery, Part};
use jumpgate_types::api::string_parts::{self, StringPart};
use jumpgate_types::api::{CollectionId, CollectionKind, Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Incarnation, Level, NodeId, Slot, limits};
use jumpgate_types::redis::{Access, Call, Failure, Protocol, Reply, Run, Script, Step, TicketId, Words};
use xxhash_rust::xxh3::xxh3_64;

use super::RELEASED;
use super::released::encoded;
use super::stored::{assert_is_released, hex, record};

const SPACE: KeySpace = KeySpace::Database(Database::FIRST);
const START_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// A partition, and all that has happened in it.
struct Primary {
    records: BTreeMap<Key, Record>,
    rows: BTreeMap<CollectionId, Rows>,
    environment: Environment,
    transcript: Vec<String>,
}

impl DraftSource for Primary {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        Ok(match query {
            Query::Read(key) => Found::Record(self.records.get(&key).cloned()),
            Query::Rows(id) => Found::Rows(self.rows.get(&id).cloned()),
            Query::Size(key) => {
                let record = self.records.get(&key);
                Found::size_of(SPACE, record.map(|record| (&record.value[..], record.content_type.as_ref())))
            }
            Query::Version(key) => Found::Number(if self.records.contains_key(&key) { 1000 } else { 0 }),
            Query::Count(_) => Found::Number(self.records.len() as u64),
            Query::Committed => Found::Number(300),
            Query::Receivers { .. } => Found::Receivers { count: 2, patterns: Vec::new(), reached: None },
            Query::Topics { start, count, .. } => {
                let topics = [("news", 2), ("sport", 1)].map(|(name, count)| (Blob::from(name.as_bytes()), count));
                let range = (start, Bound::Unbounded);
                Found::Topics(topics.into_iter().filter(|(name, _)| range.contains(name)).take(count).collect())
            }
            other => panic!("{other:?} is not expected"),
        })
    }

    fn spend(&mut self, _: usize, _: usize) -> Result<(), Halt> {
        Ok(())
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}

/// Takes a script's arguments for the one command that it calls.
struct CallsArguments;

impl Interpreter for CallsArguments {
    fn run(&mut self, call: &ScriptCall<'_>, host: &mut dyn Host) -> Result<Reply, ScriptError> {
        host.call(call.arguments.iter().collect()).map_err(|_| ScriptError::Halted)
    }
}

impl Primary {
    fn new(level: Level) -> Self {
        let environment = Environment {
            level,
            unix_micros: START_MS * 1000,
            random: 0,
            value_bytes_max: 8 << 20,
            string_bytes_max: 128 << 20,
            packing: None,
            key_bytes_max: 1024,
            run_bytes_max: limits::RUN_CHANGES_BYTES_MAX,
            reply_bytes_max: limits::STORED_REPLY_BYTES_MAX,
            script_bytes_max: 0,
            collection_number: Some(300),
            room: MemoryQuota::ANY,
            is_followed: false,
        };
        Self { records: BTreeMap::new(), rows: BTreeMap::new(), environment, transcript: Vec::new() }
    }

    fn command(&mut self, line: &str) {
        self.execute(Step::Call(call(line)));
    }

    fn execute(&mut self, step: Step) {
        self.execute_at(key(""), step);
    }

    fn execute_at(&mut self, key: Key, step: Step) {
        self.execute_run(key, vec![step]);
    }

    fn execute_run(&mut self, key: Key, steps: Vec<Step>) {
        steps.iter().for_each(|step| self.note("step", step));
        self.execute_without_note(key, steps);
    }

    fn execute_without_note(&mut self, key: Key, steps: Vec<Step>) {
        let run = Run { key, steps, access: Access::ALL, protocol: Protocol::Resp2, settled: 0 };
        let outcome = run::execute(&run, self.environment, self, Some(&mut CallsArguments)).expect("nothing halts it");
        for reply in &outcome.replies {
            match reply {
                Reply::Error(failure) => self.transcript.push(format!("reply {:?}", failure.code)),
                reply => self.note("reply", reply),
            }
        }
        for publication in &outcome.published {
            if publication.is_large() {
                let bytes = encoded(publication);
                self.transcript.push(format!("large {} {:016x}", bytes.len(), xxh3_64(&bytes)));
            } else {
                self.note("published", publication);
            }
        }
        for piece in &outcome.pieces {
            let Piece::Packed(pack) = piece else { panic!("{piece:?} is small enough for a pack") };
            let bytes = hex(&encoded(pack));
            self.transcript.push(format!("pack {bytes} {:?} {:?}", pack.changes(), pack.publications()));
        }
        self.apply(outcome);
    }

    fn apply(&mut self, outcome: Outcome) {
        for (key, state) in outcome.changes {
            let name = hex(key.as_bytes());
            let Some(stored) = state.record else {
                self.transcript.push(format!("deleted {name}"));
                self.records.remove(&key);
                continue;
            };
            self.transcript.push(format!("record {}", record(&key, stored.content_type.as_ref(), &stored.value)));
            self.transcript.extend(stored.ttl.map(|ttl| format!("expires {name} {}", ttl.ms())));
            self.records.insert(key, Record { ttl: stored.ttl.map(|ttl| Ttl::Read(ttl.ms())), ..stored });
        }
        for (id, changed) in outcome.rows {
            self.transcript.extend(changed.changes.iter().map(|changes| format!("rows {}", hex(&encoded(changes)))));
            let rows = changed.rows.expect("none were lent");
            for row in rows.range(0..rows.len()) {
                self.transcript.push(format!("record {}", record(&Key::of_row(id, row.address), None, &row.value)));
            }
            self.environment.collection_number = self.environment.collection_number.max(Some(id.number + 1));
            self.rows.insert(id, rows);
        }
    }

    fn note(&mut self, what: &str, value: &(impl Encode + Debug)) {
        self.transcript.push(format!("{what} {} {value:?}", hex(&encoded(value))));
    }

    fn wait(&mut self, ms: u64) {
        self.environment.unix_micros += ms * 1000;
    }

    /// Merges a collection that has only this part.
    fn merge(&mut self, name: &str, part: ExpiringPart, end: End) {
        self.merge_staged(name, name, part, end);
    }

    fn merge_staged(&mut self, name: &str, staging: &str, part: ExpiringPart, end: End) {
        let keys = merge::Keys { key: &key(name), staging: &key(staging), ledger: &key("ledger"), is_remembered: true };
        self.execute(merge::merge_step(keys, part, end).expect("it is small"));
    }
}

fn key(name: &str) -> Key {
    Key::in_space(SPACE, name.as_bytes()).expect("it is short")
}

fn call(line: &str) -> Call {
    line.split(' ').collect::<Words>().into()
}

/// The only part of a collection, from words such as `job`, `field=value` or `member=score`.
fn part(kind: CollectionKind, words: &str) -> Part {
    let member = |word: &str| match (word.split_once('='), kind) {
        (None, _) => Member::Plain(word.as_bytes().into()),
        (Some((name, value)), CollectionKind::Hash) => Member::Field(name.as_bytes().into(), value.as_bytes().into()),
        (Some((name, score)), _) => Member::Scored(name.as_bytes().into(), score.parse().expect("a score")),
    };
    let members = words.split(' ').map(member).collect();
    Part { key_base64: String::new(), kind, offset: 0, members, more: false, upload: None, ttl_ms: None, create: false }
}

fn fields_with_deadlines(primary: &mut Primary) {
    let first = Part { more: true, ..part(CollectionKind::Hash, "a=1 b=2") };
    let last = Part { offset: 2, ttl_ms: Some(DAY_MS), ..part(CollectionKind::Hash, "c=3") };
    for (part, deadlines) in [(first, vec![Some(START_MS + 500), None]), (last, vec![Some(START_MS + 9000)])] {
        let step = internal::restore_step(&key("hash"), &key("staging"), &ExpiringPart::new(part, deadlines));
        primary.execute(step.expect("it is small"));
    }
    let query = PageQuery { limit: 10, order: Order::Any, cursor: None };
    primary.execute(internal::page_step(&key("hash"), &query).expect("it is small"));
    primary.command("HPEXPIRE hash 700 FIELDS 1 b");
    primary.command("HPERSIST hash FIELDS 1 c");
    primary.wait(600);
    primary.execute(internal::expire_step(&key("hash")));
}

fn merges(primary: &mut Primary) {
    let list = |words| part(CollectionKind::List, words);
    primary.merge("jobs", Part { ttl_ms: Some(2 * DAY_MS), ..list("a b") }.into(), End::Right);
    primary.command("RPOP jobs");
    // The ledger knows it, for a day.
    primary.merge("jobs", list("a b").into(), End::Right);
    primary.merge_staged("jobs", "staging", Part { more: true, ..list("c a") }.into(), End::Left);
    primary.merge_staged("jobs", "staging", Part { offset: 3, ..list("e") }.into(), End::Left);
    primary.merge_staged("jobs", "staging", Part { offset: 2, ..list("d") }.into(), End::Left);
    primary.wait(DAY_MS + 1);
    primary.merge("jobs", list("a b").into(), End::Right);

    primary.merge("jobs", part(CollectionKind::Set, "a").into(), End::Right);
    primary.wait(DAY_MS + 1);
    primary.command("SADD set a");
    primary.merge("set", part(CollectionKind::Set, "a b c").into(), End::Right);
    primary.command("ZADD zset 5 a");
    primary.merge("zset", part(CollectionKind::SortedSet, "a=1 b=2.5 c=3").into(), End::Right);
    primary.command("HSET fields a new");
    let deadlines = vec![Some(START_MS + 5 * DAY_MS), Some(START_MS + 6 * DAY_MS), None];
    primary.merge("fields", ExpiringPart::new(part(CollectionKind::Hash, "a=1 b=2 c=3"), deadlines), End::Right);
}

fn long_strings(primary: &mut Primary) {
    primary.command("SET long first");
    primary.command("SETRANGE long 69633 x");
    primary.command("SETBIT long 32769 1");
    primary.command("APPEND long y");
    primary.command("PEXPIRE long 5000");
    primary.execute(long_string::read_step(&key("long")));
    primary.execute(long_string::read_step(&key("missing")));
}

fn libraries(primary: &mut Primary) {
    let library = |name: &str, flags| {
        let description = (flags != 0).then(|| b"what it does"[..].into());
        let functions = vec![Function { name: format!("of_{name}"), description, flags }];
        Library { name: name.to_owned(), code: b"code"[..].into(), functions }
    };
    let changes = [
        Change::Append(vec![library("a", 0), library("b", 1)]),
        Change::Append(vec![library("a", 2)]),
        Change::Replace(vec![library("a", 30)]),
        Change::Delete("b".to_owned()),
        Change::Flush(vec![library("c", 0)]),
    ];
    for change in changes {
        primary.execute_at(Request::key(), Request::ChangeLibraries(&change.encode().expect("it is small")).step());
    }
    for known in [0, 1000] {
        primary.execute_at(Request::key(), Request::Libraries(known).step());
    }
}

fn authors_and_packs(primary: &mut Primary) {
    let calls = vec![internal::author_call(300), call("GEOADD places 13.361389 38.115556 Palermo")];
    primary.execute(Step::Exec { watches: Vec::new(), calls });
    primary.environment.packing = Some(Packing { unpacked_keys_max: 2, changes_max: 2 });
    let calls = ["SET a 1 PX 5000", "DEL places", "RPUSH list a b c"].map(call).into();
    primary.execute(Step::Exec { watches: Vec::new(), calls });
}

fn strings_in_parts(primary: &mut Primary) {
    let piece = |zeros, value: &str| string_parts::Piece { zeros, value: value.as_bytes().into() };
    let part = |offset, pieces| StringPart { offset, pieces, ..StringPart::default() };
    let whole =
        StringPart { content_type: Some("text/plain".to_owned()), create: true, ..part(0, vec![piece(0, "a")]) };
    let first = StringPart { more: true, upload: Some("u".to_owned()), ..part(0, vec![piece(69_632, "b")]) };
    let parts = [
        ("whole", "whole", whole.clone()),
        ("whole", "whole", whole.clone()),
        ("whole", "whole", StringPart { content_type: None, ..whole }),
        ("long", "staging", first.clone()),
        ("long", "staging", first),
        ("long", "staging", part(70_000, vec![piece(0, "after a gap")])),
        ("long", "staging", StringPart { ttl_ms: Some(DAY_MS), ..part(69_633, vec![piece(0, "c"), piece(2, "d")]) }),
    ];
    for (name, staging, part) in parts {
        primary.execute(restore_string_step(&key(name), &key(staging), &part).expect("it is small"));
    }
}

fn merges_into_a_full_node(primary: &mut Primary) {
    let jobs = key("jobs");
    let keys = merge::Keys { key: &jobs, staging: &jobs, ledger: &key("ledger"), is_remembered: false };
    let step = merge::merge_step(keys, part(CollectionKind::List, "a b c").into(), End::Right).expect("it is small");
    primary.environment.room = MemoryQuota { bytes: 0, lent_bytes: 0, ..MemoryQuota::ANY };
    primary.execute(step.clone());
    primary.execute(internal::overdrawing(&step));
    primary.command("RPOP jobs");
    primary.execute(internal::overdrawing(&step));
}

fn following(primary: &mut Primary) {
    let mark = |serial| {
        let position = (serial > 1).then(|| Position { stream: "id".to_owned(), offset: 300, selected: 3 });
        Mark { source: "redis".to_owned(), follower: 7, serial, databases: 9, position }
    };
    let batch = |expected: Option<u64>, next: Option<u64>| {
        let batch = Batch {
            expected: expected.map(mark),
            next: next.map(mark),
            commands: vec![call("INCR a").words],
            ..Batch::default()
        };
        follow::step_in(&batch.to_body()).expect("it is a batch")
    };
    primary.command("SET occupied 1");
    primary.execute(batch(None, Some(1)));
    primary.command("DEL occupied");
    primary.execute(batch(None, Some(1)));
    primary.environment.is_followed = true;
    primary.command("INCR a");
    // The second is a repeat, and the third comes late.
    for (expected, next) in [(Some(1), Some(2)), (Some(1), Some(2)), (None, Some(1)), (Some(2), None)] {
        primary.execute(batch(expected, next));
    }
}

fn commands_of_level_5(primary: &mut Primary) {
    primary.command("MSETEX 2 a 1 b 2 PX 5000");
    primary.command("MSETEX 2 b 3 c 4 NX");
    (1..=3).for_each(|number| primary.command(&format!("XADD stream {number}-1 field value")));
    primary.command("XGROUP CREATE stream group 0");
    primary.command("XREADGROUP GROUP group worker STREAMS stream >");
    primary.command("XACKDEL stream group ACKED IDS 2 1-1 9-9");
    primary.command("XDELEX stream ACKED IDS 1 2-1");
    primary.command("XDELEX stream DELREF IDS 1 2-1");
    primary.command("XDELEX stream KEEPREF IDS 1 3-1");
}

/// A cluster client sends one change to every node.
fn libraries_at_every_node(primary: &mut Primary) {
    let functions = vec![Function { name: "of_a".to_owned(), description: None, flags: 0 }];
    let change = Change::Append(vec![Library { name: "a".to_owned(), code: b"code"[..].into(), functions }]);
    let change = change.encode().expect("it is small");
    for node in [0, 1, 1] {
        primary.execute_at(Request::key(), Request::ChangeLibrariesAt(&change, &[7; 20], Slot(node)).step());
    }
}

fn questions_to_a_shard(primary: &mut Primary) {
    primary.execute(committed_step());
    let holds = [300, 301].map(|number| Key::of_hold(&key("jobs"), TicketId { gateway: 7, number }));
    primary.note("value", &hold_renewal::run(key("jobs"), &holds));
    primary.note("value", &memory_use::run(key("")));
    let node = NodeId::new(Slot(1), Incarnation(2));
    let memory = memory_use::ShardMemory {
        node,
        shard: 3,
        evicted_keys: 4,
        memory_bytes: 500,
        memory_limit_bytes: 600,
        evicts: true,
    };
    primary.note("value", &memory);
}

fn staged_merges(primary: &mut Primary) {
    primary.command("RPUSH jobs present");
    let first = Part { more: true, ..part(CollectionKind::List, "a b") };
    let step = merge::stage_step(&key("jobs"), &key("staging"), &first.into()).expect("it is small");
    primary.execute(step.clone());
    primary.execute(internal::overdrawing(&step));
    primary.merge_staged("jobs", "staging", Part { offset: 2, ..part(CollectionKind::List, "c") }.into(), End::Right);
    primary.command("LRANGE jobs 0 -1");
}

fn commands_of_level_6(primary: &mut Primary) {
    primary.command("INCREX a BYINT 7 PX 5000");
    primary.command("INCREX a BYINT 7 UBOUND 10");
    primary.command("INCREX a BYINT 7 UBOUND 10 SATURATE PX 9000 ENX");
    primary.command("INCREX b BYFLOAT -0.5 LBOUND -1");
    primary.command("DIGEST a");
    for condition in ["IFDEQ", "IFDNE"] {
        primary.command(&format!("SET a 3 {condition} 0123456789abcdef"));
        primary.command(&format!("DELEX b {condition} 0123456789abcdef"));
    }
    primary.command("MSET a abc b bd");
    for operator in ["DIFF", "DIFF1", "ANDOR", "ONE"] {
        primary.command(&format!("BITOP {operator} bits a b"));
    }
    primary.command("ZADD first 5 a 6 b");
    primary.command("ZADD second 7 b");
    primary.command("ZUNIONSTORE union 2 first second AGGREGATE COUNT");
    primary.command("ZINTER 2 first second AGGREGATE COUNT WITHSCORES");
    (1..=3).for_each(|number| primary.command(&format!("XADD stream {number}-1 field value")));
    primary.command("XGROUP CREATE stream group 0");
    primary.command("XREADGROUP GROUP group worker STREAMS stream >");
    primary.command("XACK stream group 1-1");
    primary.command("XTRIM stream MAXLEN 0 ACKED");
    primary.command("XADD stream DELREF MAXLEN 2 4-1 field value");
    primary.command("XTRIM stream MAXLEN 0 KEEPREF");
}

/// Each transaction of a run keeps its own changes.
fn transactions_in_one_run(primary: &mut Primary) {
    let exec = |lines: [&str; 2]| Step::Exec { watches: Vec::new(), calls: lines.map(call).into() };
    let steps = vec![
        exec(["SET a 1", "RPUSH list a"]),
        exec(["SET a 2", "RPUSH list b"]),
        Step::Call(call("DEL a")),
        exec(["SET a 3", "LPOP list"]),
    ];
    primary.execute_run(key(""), steps);
}

/// Messages keep their order only if all gateways send them to the same partition.
fn routes_of_channels(primary: &mut Primary) {
    for (channel, is_sharded) in [("news", false), ("{tag}news", false), ("news", true)] {
        let route = pubsub::route(SPACE, channel.as_bytes(), is_sharded, primary.environment.level);
        primary.note("value", &route);
    }
}

fn scripts_of_level_7(primary: &mut Primary) {
    let scripts = [
        ("#!lua flags=allow-key-locking\n", "SET a 1"),
        ("", "PUBSUB CHANNELS n*"),
        ("", "PUBSUB NUMSUB sport weather"),
        ("", "PUBSUB NUMPAT"),
        ("", "PUBSUB SHARDCHANNELS"),
        ("", "PUBSUB SHARDNUMSUB news"),
    ];
    for (text, command) in scripts {
        let script = Arc::new(Script { digest: [0; 20], text: text.as_bytes().into() });
        primary.execute(Step::Call(Call { script: Some(script), ..call(&format!("EVAL script 0 {command}")) }));
    }
}

fn large_messages(primary: &mut Primary) {
    let payload = "x".repeat(limits::MEMBER_STRING_BYTES_MAX + 1);
    let words: Words = ["PUBLISH", "news", &payload].into_iter().collect();
    primary.execute_without_note(key(""), vec![Step::Call(words.into())]);
}

fn play(level: Level, story: fn(&mut Primary)) -> Vec<String> {
    let mut primary = Primary::new(level);
    story(&mut primary);
    primary.transcript
}

/// With tiny trees, so few members need rows.
fn play_in_both_forms(level: Level, story: fn(&mut Primary)) -> Vec<String> {
    [play(level, story), with_tiny_trees(|| play(level, story))].concat()
}

/// No released level has changed the steps of an earlier one.
fn released_levels_from(first: Level) -> impl Iterator<Item = Level> {
    RELEASED.into_iter().map(|(level, _)| level).filter(move |level| *level >= first)
}

#[test]
fn steps_of_level_4_are_built_and_executed_as_in_0_4_0() {
    for level in released_levels_from(Level::FOURTH) {
        let transcripts = [
            play_in_both_forms(level, fields_with_deadlines),
            play_in_both_forms(level, merges),
            play(level, long_strings),
            play(level, libraries),
            play_in_both_forms(level, authors_and_packs),
        ];
        assert_is_released("0.4.0", "steps.txt", &transcripts.concat());
    }
}

#[test]
fn steps_of_level_5_are_built_and_executed_as_in_0_5_0() {
    for level in released_levels_from(Level::FIFTH) {
        let transcripts = [
            play(level, strings_in_parts),
            play_in_both_forms(level, merges_into_a_full_node),
            play(level, following),
            play(level, commands_of_level_5),
            play(level, libraries_at_every_node),
            play(level, questions_to_a_shard),
        ];
        assert_is_released("0.5.0", "steps.txt", &transcripts.concat());
    }
}

#[test]
fn steps_of_level_6_are_built_and_executed_as_in_0_6_0() {
    for level in released_levels_from(Level::SIXTH) {
        let transcripts = [
            play_in_both_forms(level, staged_merges),
            play(level, commands_of_level_6),
            play_in_both_forms(level, transactions_in_one_run),
            play(level, routes_of_channels),
        ];
        assert_is_released("0.6.0", "steps.txt", &transcripts.concat());
    }
}

#[test]
fn steps_of_level_7_are_built_and_executed_as_in_0_7_0() {
    for level in released_levels_from(Level::SEVENTH) {
        let transcripts = [play(level, scripts_of_level_7), play(level, large_messages)];
        assert_is_released("0.7.0", "steps.txt", &transcripts.concat());
    }
}
