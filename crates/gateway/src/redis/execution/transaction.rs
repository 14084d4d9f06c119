//! Commands on several keys that are done together: `EXEC`, `MSETNX`, `RENAME` and scripts, and within `EXEC` also `COPY`.
//!
//! ```text
//! read all keys ─▶ apply the commands ─▶ write all changes, if no key has changed meanwhile ─▶ answers
//!       ▲                                       │
//!       └──────────────── a key has ────────────┘
//! ```
//!
//! The store does the write as one atomic batch. Its keys must be in one partition. As in Redis Cluster, they have to
//! have the same hash slot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_commands::command::{self, Command, LocalCommand, steps};
use jumpgate_commands::edit::{Context, Record, State};
use jumpgate_commands::transaction::{Script, Transaction, Transfer, check_slots};
use jumpgate_types::api::{BatchPart, Consistency, Error, Key, Match, Operation, Precondition, Request, Response};
use jumpgate_types::base::{Level, Version, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant;

use super::budget::{Charge, Refusal, own_bytes};
use super::executor::Executor;
use super::expiry::{ReadTimes, WriteContext};
use super::group::TIMEOUT;
use super::script;
use crate::redis::protocol::Parser;
use crate::shared::clock::now;
use crate::shared::{GRACE, Shared, is_degraded, no_quorum, wait};

/// What an effect takes in a frame at most, besides its key, value and content type.
const EFFECT_OVERHEAD: usize = 64;
/// Keys that are read at once, whose values are in memory together.
const READS_AT_ONCE: usize = 32;
/// The most bytes of values that commands can use together.
const VALUES_BYTES_MAX: usize = 256 << 20;
/// The longest pause after another client has changed a key. It is random.
const YIELD_MAX: Duration = Duration::from_millis(8);

/// A watched key and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Watched {
    pub(crate) key: Key,
    pub(super) version: Option<Version>,
}

/// What the keys hold, each with its version.
type States = BTreeMap<Key, (Option<Version>, State)>;

/// Applies `transaction`, unless it is a script, to the keys that were read for it.
fn apply_steps(transaction: &Transaction, states: &mut States, context: Context, charge: &mut Charge) -> Vec<Reply> {
    let is_there = |states: &States, key: &Key| states.get(key).is_some_and(|(_, state)| state.record.is_some());
    let put = |states: &mut States, key: &Key, record: Option<Record>| {
        if let Some((_, state)) = states.get_mut(key) {
            state.put(record);
        }
    };
    let take_expiry = |states: &mut States, from: &Key, to: &Key| {
        let origin = states.get(from).and_then(|(_, state)| state.expiry_of.clone()).unwrap_or_else(|| from.clone());
        if let Some((_, state)) = states.get_mut(to) {
            state.expiry_of = Some(origin);
        }
    };
    match transaction {
        Transaction::CreateAll(pairs) if pairs.iter().any(|(key, _)| is_there(states, key)) => vec![Reply::Number(0)],
        Transaction::CreateAll(pairs) => {
            for (key, value) in pairs {
                put(states, key, Some(Record { value: value.clone(), content_type: None, ttl: None }));
            }
            vec![Reply::Number(1)]
        }
        Transaction::Rename(Transfer { from, to, replaces }) => {
            let Some(record) = states.get(from).and_then(|(_, state)| state.record.clone()) else {
                return vec![Failure::generic("no such key").into()];
            };
            if !replaces && is_there(states, to) {
                return vec![Reply::Number(0)];
            }
            put(states, from, None);
            put(states, to, Some(record));
            take_expiry(states, from, to);
            vec![if *replaces { Reply::OK } else { Reply::Number(1) }]
        }
        Transaction::Copy(Transfer { from, to, replaces }) => {
            let record = states.get(from).and_then(|(_, state)| state.record.clone());
            let Some(record) = record.filter(|_| *replaces || !is_there(states, to)) else {
                return vec![Reply::Number(0)];
            };
            put(states, to, Some(record));
            take_expiry(states, from, to);
            vec![Reply::Number(1)]
        }
        Transaction::One(key, edit) => {
            let (_, state) = states.get_mut(key).expect("all keys were read");
            vec![charge.apply(edit, state, context)]
        }
        // Sessions refuse it within `MULTI`.
        Transaction::Script(_) => vec![Failure::generic("a script can't be part of MULTI").into()],
        Transaction::Commands(steps) => {
            steps.iter().flat_map(|step| apply_steps(step, states, context, charge)).collect()
        }
    }
}

/// Runs a script on a thread for long work, because it may take half a second.
async fn run_script(
    script: &Script,
    states: States,
    context: Context,
    charge: &mut Charge,
) -> Result<(States, Vec<Reply>), Failure> {
    let (script, mut lent) = (script.clone(), charge.take());
    let run = tokio::task::spawn_blocking(move || {
        let result = script::run(&script, &states, &mut lent, |command, states, charge| {
            call_by_script(command, script.is_read, states, context, charge).unwrap_or_else(Reply::Error)
        });
        (result, lent)
    });
    // Only a library function that nothing interrupts takes so long. Its thread goes on, but its changes are dropped.
    let late = |_| Failure::generic("Error running script: a function of Lua's library took too long");
    let ended = tokio::time::timeout(TIMEOUT, run).await.map_err(late)?;
    let result;
    (result, *charge) = ended.map_err(|_| Failure::generic("internal error; see the node's log"))?;
    result.map(|(states, reply)| (states, vec![reply]))
}

/// Executes a command of a script on the keys that were read for it.
fn call_by_script(
    bytes: &[u8],
    is_read: bool,
    states: &mut States,
    context: Context,
    charge: &mut Charge,
) -> Result<Reply, Failure> {
    let mut parser = Parser::new(usize::MAX);
    let is_whole = parser.next(bytes).is_ok_and(|length| length == Some(bytes.len())) && parser.count() > 0;
    let (entry, command) =
        if is_whole { command::parse(parser.args(bytes))? } else { return Err(Failure::generic("no command")) };
    if let Command::Local(LocalCommand::Time) = command {
        let parts = [context.now_ms / 1000, context.now_ms % 1000 * 1000];
        return Ok(Reply::List(parts.map(|part| Reply::text(part.to_string())).to_vec()));
    }
    let steps = steps(std::slice::from_ref(&command)).filter(|steps| !steps.is_empty() && !entry.is_noscript());
    let Some(steps) = steps else {
        return Err(Failure::generic(format!("This Redis command is not allowed from script: {}", entry.name)));
    };
    if is_read && entry.is_write() {
        return Err(Failure::generic("Write commands are not allowed from read-only scripts."));
    }
    if let Some(other) = steps.iter().flat_map(Transaction::keys).find(|key| !states.contains_key(*key)) {
        return Err(Failure::generic(format!("the script uses the key {other}, which the command doesn't name")));
    }
    let replies = steps.iter().flat_map(|step| apply_steps(step, states, context, charge)).collect();
    Ok(match command {
        Command::Many(_, fold) => fold.combine(replies, entry.is_write()),
        _ => replies.into_iter().next().unwrap_or(Reply::Null),
    })
}

/// Does `transaction` if the watched keys still have their versions. Returns the answers; `None` if one has changed.
pub(super) async fn execute(
    shared: &Shared,
    executor: &mut Executor,
    watched: &[Watched],
    transaction: &Transaction,
) -> Result<Option<Vec<Reply>>, Failure> {
    let keys = transaction.keys();
    if !keys.is_empty() {
        check_slots(executor.require_cluster(&*shared.core).await?, &keys)?;
    }
    let ends = Instant::now() + TIMEOUT;
    loop {
        let result = read_and_write(shared, executor, watched, transaction, ends).await;
        let Err(Refusal::InUse { bytes }) = executor.charge.check() else { return result };
        // Waiting commands hold no memory, so they can't block each other. Half of the time is left for the work.
        executor.charge.clear();
        if !executor.server.budget.wait_for_room(bytes, ends - TIMEOUT / 2).await {
            return result;
        }
    }
}

/// Reads, applies and writes, until no other client changes a key in between.
async fn read_and_write(
    shared: &Shared,
    executor: &mut Executor,
    watched: &[Watched],
    transaction: &Transaction,
    ends: Instant,
) -> Result<Option<Vec<Reply>>, Failure> {
    let keys: BTreeSet<&Key> =
        transaction.keys().into_iter().chain(watched.iter().map(|watched| &watched.key)).collect();
    if keys.len() > limits::BATCH_OPS_MAX {
        let (count, most) = (keys.len(), limits::BATCH_OPS_MAX);
        return Err(Failure::generic(format!("at most {most} keys can change together, and these are {count}")));
    }
    let (mut reads, mut level_max) = (ReadTimes::default(), Level::NEWEST);
    loop {
        executor.charge.clear();
        reads.on_sent(now());
        let mut states = read(shared, &keys, transaction, ends, &mut executor.charge).await?;
        reads.on_answer(now());
        let is_same = |watched: &Watched| states.get(&watched.key).is_some_and(|(found, _)| *found == watched.version);
        if !watched.iter().all(is_same) {
            return Ok(None);
        }
        let context = executor.env(&*shared.core).context;
        let replies = apply(transaction, &mut states, context, executor, ends).await?;
        // Reading one key is atomic. Several keys may have changed between their reads, so the batch checks them.
        if states.len() <= 1 && states.values().all(|(_, state)| !state.is_changed) {
            return Ok(Some(replies));
        }
        check_size(&states, executor.value_bytes_max)?;
        let env = executor.env(&*shared.core);
        let level = env.level.min(level_max);
        let writing = WriteContext { level, reads, now: env.now, now_ms: env.context.now_ms };
        let (parts, estimated): (Vec<_>, Vec<_>) =
            states.into_iter().map(|(key, (version, state))| part(key, version, state, &writing)).unzip();
        if estimated.contains(&true) && reads.are_too_few() {
            continue;
        }
        let (batch, once) = (Operation::Batch(parts), env.idempotency_keys.next());
        let needs = batch.level();
        let left = ends.saturating_duration_since(Instant::now());
        match shared.submit_write(batch, Some(once), executor.arrival, left).await {
            Ok(Response::Batch { copies, .. } | Response::Replayed { copies, .. }) => {
                executor.copies = Some(copies);
                return Ok(Some(replies));
            }
            Err(Error::BatchRefused { .. }) if Instant::now() < ends => {
                let pause = executor.random.duration(YIELD_MAX);
                tokio::time::sleep(pause).await;
            }
            Err(Error::BatchRefused { .. }) => {
                return Err(Failure::new(ErrorCode::Unavailable, "too many other clients change these keys"));
            }
            // Another node doesn't know yet that the upgrade is finished.
            Err(Error::BadRequest(_)) if needs > Level::SECOND => level_max = Level::SECOND,
            Err(Error::ValueTooLarge { bytes_max, .. }) => return Err(too_large(bytes_max)),
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(Failure::generic("internal error")),
        }
    }
}

/// Applies `transaction` to the keys that were read for it, within the budget.
async fn apply(
    transaction: &Transaction,
    states: &mut States,
    context: Context,
    executor: &mut Executor,
    ends: Instant,
) -> Result<Vec<Reply>, Failure> {
    let replies = match transaction {
        Transaction::Script(script) => {
            let _permit = executor.server.scripts.admit(ends).await?;
            let replies;
            (*states, replies) = run_script(script, std::mem::take(states), context, &mut executor.charge).await?;
            replies
        }
        _ => apply_steps(transaction, states, context, &mut executor.charge),
    };
    executor.charge.check()?;
    Ok(replies)
}

/// Refuses changes that are too large for one batch.
fn check_size(states: &States, value_bytes_max: usize) -> Result<(), Failure> {
    let (mut new_bytes, mut effects_bytes) = (0, 0);
    for (key, (_, state)) in states.iter().filter(|(_, (_, state))| state.is_changed) {
        effects_bytes += key.as_bytes().len() + EFFECT_OVERHEAD;
        if let Some(Record { value, content_type, .. }) = &state.record {
            effects_bytes += value.len() + content_type.as_ref().map_or(0, |kind| kind.stored_bytes().len());
            new_bytes += if state.has_new_value { value.len() } else { 0 };
        }
    }
    if new_bytes > value_bytes_max {
        // The primary can't check this for a change that brings only the difference.
        Err(too_large(value_bytes_max as u64))
    } else if effects_bytes > limits::BATCH_EFFECTS_BYTES_MAX {
        // A primary that runs 0.2.0 would order them, and its partition would commit nothing any more.
        Err(too_large(limits::BATCH_EFFECTS_BYTES_MAX as u64))
    } else {
        Ok(())
    }
}

fn too_large(bytes_max: u64) -> Failure {
    Failure::generic(format!(
        "these values are too large to change together: at most {bytes_max} bytes can; nothing was done"
    ))
}

async fn read(
    shared: &Shared,
    keys: &BTreeSet<&Key>,
    transaction: &Transaction,
    ends: Instant,
    charge: &mut Charge,
) -> Result<States, Failure> {
    let get = |key: &&Key| Operation::Get { key: (*key).clone(), consistency: Consistency::Linearizable };
    let (mut states, mut bytes, keys) = (States::new(), 0, keys.iter().copied().collect::<Vec<_>>());
    for keys in keys.chunks(READS_AT_ONCE) {
        let left = ends.saturating_duration_since(Instant::now());
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        let requests = keys.iter().map(|key| Request::new(get(key), timeout_ms)).collect();
        for (key, answer) in keys.iter().zip(shared.core.submit_batch(requests)) {
            let found = match wait(&*shared.core, answer, ends + GRACE, left).await {
                Ok(response) if is_degraded(&response) && !transaction.is_read() => return Err(no_quorum().into()),
                Ok(Response::Value(value)) => {
                    bytes += value.bytes.len();
                    charge.add(own_bytes(&value.bytes))?;
                    (Some(value.version), State::of(Some(value.into())))
                }
                Ok(_) => (None, State::default()),
                Err(error) => return Err(Failure::of_read(error)),
            };
            states.insert((*key).clone(), found);
        }
        if bytes > VALUES_BYTES_MAX {
            let most = VALUES_BYTES_MAX;
            return Err(Failure::generic(format!("the values of these keys have more than {most} bytes together")));
        }
    }
    Ok(states)
}

/// The write of one key, and whether its time to live is an estimate. It requires the version that was read.
fn part(key: Key, version: Option<Version>, state: State, writing: &WriteContext) -> (BatchPart, bool) {
    let precondition = match version {
        Some(version) => Precondition { if_match: Some(Match::Versions(vec![version])), if_none_match: None },
        None => Precondition { if_match: None, if_none_match: Some(Match::Any) },
    };
    // A key that was missing may be missing again.
    if !state.is_changed || version.is_none() && state.record.is_none() {
        return (BatchPart { key, change: None, precondition }, false);
    }
    let (change, is_estimated) = writing.change(&key, state);
    (BatchPart { key, change: Some(change), precondition }, is_estimated)
}

#[cfg(test)]
mod tests {
    use jumpgate_commands::transaction::Source;
    use jumpgate_types::base::Blob;

    use super::*;
    use crate::redis::execution::budget::Budget;

    const CONTEXT: Context = Context { now_ms: 0, value_bytes_max: 100 };

    fn charge() -> Charge {
        Charge::new(&Budget::new(usize::MAX))
    }

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    fn states(values: &[(&str, Option<&'static str>)]) -> States {
        let state = |value: &Option<&'static str>| {
            let record = |text: &str| Record { value: Blob::from(text.as_bytes()), content_type: None, ttl: None };
            State::of(value.map(record))
        };
        let found =
            |(name, value): &(&str, Option<&'static str>)| (key(name), (value.map(|_| Version(7)), state(value)));
        values.iter().map(found).collect()
    }

    #[test]
    fn values_that_only_get_a_new_expiry_must_fit_into_a_frame() {
        let value = Blob::from(vec![0; 64 << 10]);
        let check = |changed| {
            let found = |index| {
                let record = Record { value: value.clone(), content_type: None, ttl: None };
                let state = State { is_changed: index < changed, ..State::of(Some(record)) };
                (key(&format!("{{a}}{index}")), (Some(Version(7)), state))
            };
            check_size(&(0..600).map(found).collect(), 100)
        };
        assert_eq!(check(500), Ok(()));
        assert_eq!(check(512), Err(too_large(limits::BATCH_EFFECTS_BYTES_MAX as u64)));
    }

    #[test]
    fn a_renamed_key_takes_its_value_along() {
        let rename = |replaces, to| {
            let mut states = states(&[("a", Some("1")), ("b", to)]);
            let replies = apply_steps(
                &Transaction::Rename(Transfer { from: key("a"), to: key("b"), replaces }),
                &mut states,
                CONTEXT,
                &mut charge(),
            );
            let writing = WriteContext { level: Level::NEWEST, reads: ReadTimes::default(), now: now(), now_ms: 0 };
            let write = |(key, (version, state))| part(key, version, state, &writing).0;
            let parts: Vec<_> = states.into_iter().map(write).collect();
            (replies, parts.iter().map(|part| part.change.is_some()).collect::<Vec<_>>())
        };
        assert_eq!(rename(true, Some("2")), (vec![Reply::OK], vec![true, true]));
        assert_eq!(rename(false, Some("2")), (vec![Reply::Number(0)], vec![false, false]));
        assert_eq!(rename(false, None), (vec![Reply::Number(1)], vec![true, true]));
    }

    #[test]
    fn all_keys_are_created_or_none() {
        let create = Transaction::CreateAll(vec![(key("a"), Blob::default()), (key("b"), Blob::default())]);
        let mut free = states(&[("a", None), ("b", None)]);
        assert_eq!(apply_steps(&create, &mut free, CONTEXT, &mut charge()), [Reply::Number(1)]);
        assert!(free.values().all(|(_, state)| state.is_changed));
        let mut taken = states(&[("a", None), ("b", Some("1"))]);
        assert_eq!(apply_steps(&create, &mut taken, CONTEXT, &mut charge()), [Reply::Number(0)]);
        assert!(taken.values().all(|(_, state)| !state.is_changed));
    }

    #[tokio::test]
    async fn a_script_changes_only_the_keys_that_it_names() {
        let run = async |text: &str, is_read| {
            let source = Source::Text(Blob::from(text.as_bytes()));
            let script = Script { source, keys: vec![key("a")], arguments: vec![Blob::from_static(b"me")], is_read };
            run_script(&script, states(&[("a", Some("me"))]), CONTEXT, &mut charge()).await
        };
        let release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
        let (states, replies) = run(release, false).await.expect("it has the lock");
        assert_eq!((replies, &states[&key("a")].1.record), (vec![Reply::Number(1)], &None));
        assert!(run(release, true).await.expect_err("it writes").detail.contains("read-only"));
        for (text, why) in [
            ("return redis.call('get', 'b')", "the key b"),
            ("return redis.call('scan', 0)", "not allowed"),
            ("return redis.call('eval', 'return 1', 0)", "not allowed"),
            ("return redis.call('multi')", "not allowed"),
            ("return redis.call('nothing')", "unknown command"),
            ("return redis.call()", "no command"),
        ] {
            let failure = run(text, false).await.expect_err(text);
            assert!(failure.detail.contains(why), "{text}: {failure:?}");
        }
        let (_, time) = run("return redis.call('time')[1]", true).await.expect("anyone may ask");
        assert_eq!(time, [Reply::text("0")]);
    }
}
