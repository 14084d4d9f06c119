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

use jumpgate_types::api::{BatchPart, Consistency, Error, Key, Match, Operation, Precondition, Request, Response};
use jumpgate_types::base::{Blob, Level, Version, hash_slot, limits};
use tokio::time::Instant;

use super::budget::{Charge, own_bytes};
use super::command::{Command, LocalCommand, StoreCommand, Words, crossing, read as read_command};
use super::edit::{Context, Edit, Record, State};
use super::expiry::{Reads, Writing};
use super::group::{Asker, TIMEOUT, folded};
use super::parse::Parser;
use super::reply::{Failure, Reply};
use super::script::Script;
use super::session::Watched;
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

/// What is done together.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Joint {
    /// `MSETNX`
    CreateAll(Vec<(Key, Blob)>),
    /// `RENAME`, or `RENAMENX` if it replaces nothing.
    Rename { from: Key, to: Key, replaces: bool },
    /// `COPY`
    Copy { from: Key, to: Key, replaces: bool },
    /// A command on one key.
    One(Key, Edit),
    /// `EVAL`
    Script(Script),
    /// The steps of a transaction.
    Commands(Vec<Self>),
}

/// The result.
#[derive(Debug, PartialEq)]
pub(super) enum Ended {
    /// The answers, and the number of nodes that have the write, if there was one.
    Done(Vec<Reply>, Option<u8>),
    /// A watched key has changed, and nothing was done.
    Changed,
}

/// What the keys hold, each with its version.
type States = BTreeMap<Key, (Option<Version>, State)>;

impl Joint {
    /// The keys that it uses.
    pub(super) fn keys(&self) -> BTreeSet<&Key> {
        match self {
            Self::CreateAll(pairs) => pairs.iter().map(|(key, _)| key).collect(),
            Self::Rename { from, to, .. } | Self::Copy { from, to, .. } => [from, to].into(),
            Self::One(key, _) => [key].into(),
            Self::Script(script) => script.keys.iter().collect(),
            Self::Commands(steps) => steps.iter().flat_map(Self::keys).collect(),
        }
    }

    /// Whether it can't change anything.
    pub(super) fn is_read(&self) -> bool {
        match self {
            Self::One(_, edit) => edit.is_read(),
            Self::Script(script) => script.is_read,
            Self::Commands(steps) => steps.iter().all(Self::is_read),
            Self::CreateAll(_) | Self::Rename { .. } | Self::Copy { .. } => false,
        }
    }

    fn apply(&self, states: &mut States, context: Context, charge: &mut Charge) -> Vec<Reply> {
        let is_there = |states: &States, key: &Key| states.get(key).is_some_and(|(_, state)| state.record.is_some());
        let put = |states: &mut States, key: &Key, record: Option<Record>| {
            if let Some((_, state)) = states.get_mut(key) {
                state.put(record);
            }
        };
        let take_expiry = |states: &mut States, from: &Key, to: &Key| {
            let origin =
                states.get(from).and_then(|(_, state)| state.expiry_of.clone()).unwrap_or_else(|| from.clone());
            if let Some((_, state)) = states.get_mut(to) {
                state.expiry_of = Some(origin);
            }
        };
        match self {
            Self::CreateAll(pairs) if pairs.iter().any(|(key, _)| is_there(states, key)) => vec![Reply::Number(0)],
            Self::CreateAll(pairs) => {
                for (key, value) in pairs {
                    put(states, key, Some(Record { value: value.clone(), content_type: None, left: None }));
                }
                vec![Reply::Number(1)]
            }
            Self::Rename { from, to, replaces } => {
                let Some(record) = states.get(from).and_then(|(_, state)| state.record.clone()) else {
                    return vec![Failure::wrong("no such key").into()];
                };
                if !replaces && is_there(states, to) {
                    return vec![Reply::Number(0)];
                }
                put(states, from, None);
                put(states, to, Some(record));
                take_expiry(states, from, to);
                vec![if *replaces { Reply::OK } else { Reply::Number(1) }]
            }
            Self::Copy { from, to, replaces } => {
                let record = states.get(from).and_then(|(_, state)| state.record.clone());
                let Some(record) = record.filter(|_| *replaces || !is_there(states, to)) else {
                    return vec![Reply::Number(0)];
                };
                put(states, to, Some(record));
                take_expiry(states, from, to);
                vec![Reply::Number(1)]
            }
            Self::One(key, edit) => {
                let (_, state) = states.get_mut(key).expect("all keys were read");
                vec![charge.apply(edit, state, context)]
            }
            // Sessions refuse it within `MULTI`.
            Self::Script(_) => vec![Failure::wrong("a script can't be part of MULTI").into()],
            Self::Commands(steps) => steps.iter().flat_map(|step| step.apply(states, context, charge)).collect(),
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
        let result = script.run(&states, &mut lent, |command, states, charge| {
            call_by_script(command, script.is_read, states, context, charge).unwrap_or_else(Reply::Error)
        });
        (result, lent)
    });
    // Only a library function that nothing interrupts takes so long. Its thread goes on, but its changes are dropped.
    let late = |_| Failure::wrong("Error running script: a function of Lua's library took too long");
    let ended = tokio::time::timeout(TIMEOUT, run).await.map_err(late)?;
    let result;
    (result, *charge) = ended.map_err(|_| Failure::wrong("internal error; see the node's log"))?;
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
    let words = Words { parser: &parser, bytes, whole: None };
    let (entry, command) = if is_whole { read_command(words)? } else { return Err(Failure::wrong("no command")) };
    if let Command::Local(LocalCommand::Time) = command {
        let parts = [context.now_ms / 1000, context.now_ms % 1000 * 1000];
        return Ok(Reply::List(parts.map(|part| Reply::text(part.to_string())).to_vec()));
    }
    let steps = steps(std::slice::from_ref(&command)).filter(|steps| !steps.is_empty() && !entry.is_of_clients());
    let Some(steps) = steps else {
        return Err(Failure::wrong(format!("This Redis command is not allowed from script: {}", entry.name)));
    };
    if is_read && entry.is_write() {
        return Err(Failure::wrong("Write commands are not allowed from read-only scripts."));
    }
    if let Some(other) = steps.iter().flat_map(Joint::keys).find(|key| !states.contains_key(*key)) {
        return Err(Failure::wrong(format!("the script uses the key {other}, which the command doesn't name")));
    }
    let replies = steps.iter().flat_map(|step| step.apply(states, context, charge)).collect();
    Ok(match command {
        Command::Many(_, fold) => folded(replies, fold, entry.is_write()),
        _ => replies.into_iter().next().unwrap_or(Reply::Null),
    })
}

/// Refuses keys that can't change together: those with different hash slots, and all in a cluster without such slots.
pub(super) fn check_slots(has_slots: bool, keys: &BTreeSet<&Key>) -> Result<(), Failure> {
    let slots: BTreeSet<u16> = keys.iter().map(|key| hash_slot(key.as_bytes())).collect();
    match (keys.len(), slots.len(), has_slots) {
        (0 | 1, ..) | (_, 1, true) => Ok(()),
        (.., false) => Err(crossing("keys can't change together in a cluster that was founded by 0.1.0")),
        _ => Err(crossing("Keys in request don't hash to the same slot; those with the same {tag} do")),
    }
}

/// Does `joint` if the watched keys still have their versions.
pub(super) async fn execute(
    shared: &Shared,
    asker: &mut Asker,
    watched: &[Watched],
    joint: &Joint,
    ends: Instant,
) -> Result<Ended, Failure> {
    let keys: BTreeSet<&Key> = joint.keys().into_iter().chain(watched.iter().map(|watched| &watched.key)).collect();
    if keys.len() > limits::BATCH_OPS_MAX {
        let (count, most) = (keys.len(), limits::BATCH_OPS_MAX);
        return Err(Failure::wrong(format!("at most {most} keys can change together, and these are {count}")));
    }
    let (mut reads, mut level_max) = (Reads::default(), Level::NEWEST);
    loop {
        asker.charge.clear();
        reads.on_sent(now());
        let mut states = read(shared, &keys, joint, ends, &mut asker.charge).await?;
        reads.on_answer(now());
        let is_same = |watched: &Watched| states.get(&watched.key).is_some_and(|(found, _)| *found == watched.version);
        if !watched.iter().all(is_same) {
            return Ok(Ended::Changed);
        }
        let context = asker.world(&*shared.core).context;
        let replies = apply(joint, &mut states, context, asker, ends).await?;
        // Reading one key is atomic. Several keys may have changed between their reads, so the batch checks them.
        if states.len() <= 1 && states.values().all(|(_, state)| !state.is_changed) {
            return Ok(Ended::Done(replies, None));
        }
        check_size(&states, asker.value_bytes_max)?;
        let world = asker.world(&*shared.core);
        let level = world.level.min(level_max);
        let writing = Writing { level, reads, now: world.now, now_ms: world.context.now_ms };
        let (parts, estimated): (Vec<_>, Vec<_>) =
            states.into_iter().map(|(key, (version, state))| part(key, version, state, &writing)).unzip();
        if estimated.contains(&true) && reads.are_too_few() {
            continue;
        }
        let (batch, once) = (Operation::Batch(parts), world.marks.next());
        let needs = batch.level();
        let left = ends.saturating_duration_since(Instant::now());
        match shared.submit_once(batch, Some(once), asker.arrival, left).await {
            Ok(Response::Batch { copies, .. } | Response::Replayed { copies, .. }) => {
                return Ok(Ended::Done(replies, Some(copies)));
            }
            Err(Error::BatchRefused { .. }) if Instant::now() < ends => {
                let pause = asker.random.duration(YIELD_MAX);
                tokio::time::sleep(pause).await;
            }
            Err(Error::BatchRefused { .. }) => {
                return Err(Failure::new("UNAVAILABLE", "too many other clients change these keys"));
            }
            // Another node doesn't know yet that the upgrade is finished.
            Err(Error::BadRequest(_)) if needs > Level::SECOND => level_max = Level::SECOND,
            Err(Error::ValueTooLarge { bytes_max, .. }) => return Err(too_large(bytes_max)),
            Err(error) => return Err(error.into()),
            Ok(_) => return Err(Failure::wrong("internal error")),
        }
    }
}

/// Applies `joint` to the keys that were read for it, within the budget.
async fn apply(
    joint: &Joint,
    states: &mut States,
    context: Context,
    asker: &mut Asker,
    ends: Instant,
) -> Result<Vec<Reply>, Failure> {
    let replies = match joint {
        Joint::Script(script) => {
            let _permit = asker.common.scripts.admit(ends).await?;
            let replies;
            (*states, replies) = run_script(script, std::mem::take(states), context, &mut asker.charge).await?;
            replies
        }
        _ => joint.apply(states, context, &mut asker.charge),
    };
    asker.charge.check()?;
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
    Failure::wrong(format!(
        "these values are too large to change together: at most {bytes_max} bytes can; nothing was done"
    ))
}

async fn read(
    shared: &Shared,
    keys: &BTreeSet<&Key>,
    joint: &Joint,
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
                Ok(response) if is_degraded(&response) && !joint.is_read() => return Err(no_quorum().into()),
                Ok(Response::Value(value)) => {
                    bytes += value.bytes.len();
                    charge.add(own_bytes(&value.bytes))?;
                    (Some(value.version), State::of(Some(value.into())))
                }
                Ok(_) => (None, State::default()),
                Err(error) => return Err(Failure::unread(error)),
            };
            states.insert((*key).clone(), found);
        }
        if bytes > VALUES_BYTES_MAX {
            let most = VALUES_BYTES_MAX;
            return Err(Failure::wrong(format!("the values of these keys have more than {most} bytes together")));
        }
    }
    Ok(states)
}

/// The write of one key, and whether its time to live is an estimate. It requires the version that was read.
fn part(key: Key, version: Option<Version>, state: State, writing: &Writing) -> (BatchPart, bool) {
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

/// The commands of a transaction that use keys; `None` if one of them uses all keys.
pub(super) fn steps(commands: &[Command]) -> Option<Vec<Joint>> {
    let mut steps = Vec::new();
    for command in commands {
        match command {
            Command::One(key, edit) => steps.push(Joint::One(key.clone(), edit.clone())),
            Command::Many(parts, _) => {
                steps.extend(parts.iter().map(|(key, edit)| Joint::One(key.clone(), edit.clone())));
            }
            Command::Joint(joint) => steps.push(joint.clone()),
            Command::Store(StoreCommand::Copy { from, to, replaces }) => {
                steps.push(Joint::Copy { from: from.clone(), to: to.clone(), replaces: *replaces });
            }
            Command::Local(_) | Command::Session(_) => {}
            Command::Store(_) => return None,
        }
    }
    Some(steps)
}

/// The edits of `key`, if these steps use no other key.
pub(super) fn edits_of(key: &Key, steps: &[Joint]) -> Option<Vec<Edit>> {
    let edit = |step: &Joint| match step {
        Joint::One(other, edit) if other == key => Some(edit.clone()),
        _ => None,
    };
    steps.iter().map(edit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::budget::Budget;
    use crate::redis::script::Source;

    const CONTEXT: Context = Context { now_ms: 0, value_bytes_max: 100 };

    fn charge() -> Charge {
        Charge::new(&Budget::new(usize::MAX))
    }

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    fn states(values: &[(&str, Option<&'static str>)]) -> States {
        let state = |value: &Option<&'static str>| {
            let record = |text: &str| Record { value: Blob::from(text.as_bytes()), content_type: None, left: None };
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
                let record = Record { value: value.clone(), content_type: None, left: None };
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
            let replies =
                Joint::Rename { from: key("a"), to: key("b"), replaces }.apply(&mut states, CONTEXT, &mut charge());
            let writing = Writing { level: Level::NEWEST, reads: Reads::default(), now: now(), now_ms: 0 };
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
        let create = Joint::CreateAll(vec![(key("a"), Blob::default()), (key("b"), Blob::default())]);
        let mut free = states(&[("a", None), ("b", None)]);
        assert_eq!(create.apply(&mut free, CONTEXT, &mut charge()), [Reply::Number(1)]);
        assert!(free.values().all(|(_, state)| state.is_changed));
        let mut taken = states(&[("a", None), ("b", Some("1"))]);
        assert_eq!(create.apply(&mut taken, CONTEXT, &mut charge()), [Reply::Number(0)]);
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

    #[test]
    fn only_keys_of_one_slot_change_together() {
        let check = |has_slots, names: [&str; 3]| check_slots(has_slots, &names.map(key).iter().collect()).is_ok();
        assert!(check(true, ["{t}a", "{t}b", "t"]) && check(false, ["a", "a", "a"]));
        assert!(!check(true, ["{t}a", "{t}b", "a"]) && !check(true, ["a", "{t}b", "{t}a"]));
        assert!(!check(false, ["{t}a", "{t}b", "t"]));
    }
}
