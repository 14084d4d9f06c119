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

use jumpgate_commands::command::{DataCommand, check_slots};
use jumpgate_commands::edit::{Record, State};
use jumpgate_requests::lane::TIMEOUT;
use jumpgate_types::api::{BatchPart, Consistency, Error, Key, Match, Operation, Precondition, Request, Response};
use jumpgate_types::base::{Feature, Level, Version, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Step, Watch};
use tokio::time::Instant;

use super::compat::ReadTimes;
use super::error::StepError;
use super::expiry::WriteContext;
use super::task::Environment;
use crate::pool::Purpose;
use crate::redis::execution::command_charge::{CommandCharge, Refusal, own_bytes};
use crate::redis::execution::executor::Executor;
use crate::redis::execution::local_draft::{self, Drafted};
use crate::shared::clock::now;
use crate::shared::{GRACE, Shared, is_degraded, long_strings, no_quorum, wait};

/// What an effect takes in a frame at most, besides its key, value and content type.
const EFFECT_OVERHEAD: usize = 64;
/// Keys that are read at once, whose values are in memory together.
const READS_AT_ONCE: usize = 32;
/// The most bytes of values that commands can use together.
const VALUES_BYTES_MAX: usize = 256 << 20;
/// The longest pause after another client has changed a key. It is random.
const YIELD_MAX: Duration = Duration::from_millis(8);

/// What the keys hold, each with its version.
type States = BTreeMap<Key, (Option<Version>, State)>;

/// Does `step`, which has these `commands`, if its watched keys still have their versions.
pub(super) async fn execute(
    shared: &Shared,
    executor: &mut Executor,
    step: &Step,
    commands: &[DataCommand],
) -> Result<Reply, StepError> {
    if commands.iter().any(|command| !command.keys.is_empty()) {
        check_slots(executor.require_cluster(shared).await?, commands.iter().flat_map(|command| &command.keys))?;
    }
    let ends = Instant::now() + TIMEOUT;
    loop {
        let result = read_and_write(shared, executor, step, commands, ends).await;
        let Err(Refusal::InUse { bytes }) = executor.charge.check() else { return result };
        // Waiting commands hold no memory, so they can't block each other. Half of the time is left for the work.
        executor.charge.clear();
        if !executor.server.pool.wait_for_room(Purpose::Request, bytes, ends - TIMEOUT / 2).await {
            return result;
        }
    }
}

/// Reads, applies and writes, until no other client changes a key in between.
async fn read_and_write(
    shared: &Shared,
    executor: &mut Executor,
    step: &Step,
    commands: &[DataCommand],
    ends: Instant,
) -> Result<Reply, StepError> {
    let watches = if let Step::Exec { watches, .. } = step { &watches[..] } else { &[] };
    let keys: BTreeSet<&Key> =
        commands.iter().flat_map(|it| &it.keys).chain(watches.iter().map(|it| &it.key)).collect();
    let is_read = commands.iter().all(DataCommand::is_read);
    if keys.len() > limits::BATCH_OPS_MAX {
        let (count, most) = (keys.len(), limits::BATCH_OPS_MAX);
        return Err(Failure::generic(format!("at most {most} keys can change together, and these are {count}")).into());
    }
    let (mut reads, mut level_max) = (ReadTimes::default(), Level::NEWEST);
    loop {
        executor.charge.clear();
        reads.on_sent(now());
        let mut states = read(shared, &keys, is_read, ends, &mut executor.charge).await?;
        reads.on_answer(now());
        let is_same = |watch: &Watch| states.get(&watch.key).is_some_and(|(found, _)| *found == watch.seen.version());
        if !watches.iter().all(is_same) {
            return Ok(Reply::NullList);
        }
        let reply = apply(shared, executor, step, &mut states, ends).await?;
        // Reading one key is atomic. Several keys may have changed between their reads, so the batch checks them.
        if states.len() <= 1 && states.values().all(|(_, state)| !state.is_changed) {
            return Ok(reply);
        }
        check_size(&states, executor.value_bytes_max)?;
        let env = Environment::of(executor, &*shared.core);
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
                return Ok(reply);
            }
            Err(Error::BatchRefused { .. }) if Instant::now() < ends => {
                let pause = executor.random.duration(YIELD_MAX);
                tokio::time::sleep(pause).await;
            }
            Err(Error::BatchRefused { .. }) => {
                return Err(Failure::new(ErrorCode::Unavailable, "too many other clients change these keys").into());
            }
            // Another node doesn't know yet that the upgrade is finished.
            Err(Error::BadRequest(_)) if needs > Feature::Batches.level() => level_max = Feature::Batches.level(),
            Err(Error::ValueTooLarge { bytes_max, .. }) => return Err(too_large(bytes_max).into()),
            Err(error) => return Err(StepError::of_write(error)),
            Ok(_) => return Err(Failure::generic("internal error").into()),
        }
    }
}

/// Applies `step` to the keys that were read for it, within the pool.
async fn apply(
    shared: &Shared,
    executor: &mut Executor,
    step: &Step,
    states: &mut States,
    ends: Instant,
) -> Result<Reply, StepError> {
    let records = states.iter().map(|(key, (_, state))| (key.clone(), state.record.clone())).collect();
    match local_draft::execute(shared, executor, step, records, ends).await? {
        Drafted::Done(reply, changes) => {
            for (key, changed) in changes {
                states.entry(key).and_modify(|(_, state)| *state = changed);
            }
            Ok(reply)
        }
        Drafted::Needs(key) => Err(StepError::Unsupported(Failure::generic(format!(
            "Error running script: the script uses the key {:.128}, which the command doesn't name",
            key.to_string()
        )))),
        Drafted::Unsupported(failure) => Err(StepError::Unsupported(failure)),
    }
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
    is_read: bool,
    ends: Instant,
    charge: &mut CommandCharge,
) -> Result<States, StepError> {
    let get = |key: &&Key| Operation::Get { key: (*key).clone(), consistency: Consistency::Linearizable };
    let (mut states, mut bytes, keys) = (States::new(), 0, keys.iter().copied().collect::<Vec<_>>());
    for keys in keys.chunks(READS_AT_ONCE) {
        let left = ends.saturating_duration_since(Instant::now());
        let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
        let requests = keys.iter().map(|key| Request::new(get(key), timeout_ms)).collect();
        for (key, answer) in keys.iter().zip(shared.core.submit_batch(requests)) {
            let answer = wait(&*shared.core, answer, ends + GRACE, left).await;
            let found = match long_strings::complete(&*shared.core, &shared.pool, key, answer, left).await {
                Ok(response) if is_degraded(&response) && !is_read => return Err(StepError::of_read(no_quorum())),
                Ok(Response::Value(value)) => {
                    bytes += value.bytes.len();
                    charge.add(own_bytes(&value.bytes)).map_err(Failure::from)?;
                    (Some(value.version), State::of(Some(value.into())))
                }
                Ok(_) => (None, State::default()),
                Err(error) => return Err(StepError::of_read(error)),
            };
            states.insert((*key).clone(), found);
        }
        if bytes > VALUES_BYTES_MAX {
            let most = VALUES_BYTES_MAX;
            return Err(
                Failure::generic(format!("the values of these keys have more than {most} bytes together")).into()
            );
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
    use jumpgate_types::base::Blob;

    use super::*;

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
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
}
