//! Executes a step in the gateway, on copies of its keys: for [`gateway_execution`], and for scripts that name no key.
//!
//! Lua can't ask for memory while it allocates. So a script gets a part of the pool beforehand, and one that needs more runs
//! again with a larger part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::edit::{Record, State};
use jumpgate_commands::level::check_command;
use jumpgate_commands::pubsub;
use jumpgate_commands::renames::Renames;
use jumpgate_commands::run::{self, Outcome};
use jumpgate_commands::script::Interpreter;
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Feature, Level};
use jumpgate_types::redis::{Failure, Publication, Reply, Run, Step};
use tokio::time::Instant;

use super::command_charge::CommandCharge;
use super::executor::Executor;
use super::gateway_execution;
use super::pipeline::route_of;
use crate::service::Core;
use crate::shared::Shared;
use crate::shared::clock::micros_now;

/// The memory of a script's runs. Locks and rate limits need a twentieth of the first.
const SCRIPT_BYTES: [usize; 4] = [1 << 20, 4 << 20, 16 << 20, 64 << 20];
const SCRIPT_BYTES_MIN: usize = 128 << 10;

/// What has become of a step.
pub(super) enum Drafted {
    /// Its reply, and the keys that it has changed.
    Done(Reply, Vec<(Key, State)>),
    /// It uses this key, of which there is no copy, or publishes in its partition.
    Needs(Key),
    /// Its script calls a command that only a primary can execute.
    Unsupported(Failure),
}

/// The source of such a draft.
struct Copies {
    records: BTreeMap<Key, Option<Record>>,
    charge: CommandCharge,
    /// The first key that it lacks.
    needed: Option<Key>,
    /// Whether the gateway executes the step in a primary's place, so that only the commands of level 1 are allowed. False while a
    /// script runs only to find its first key, which chooses its primary.
    replaces_primary: bool,
    /// The error for a command that only a primary can execute.
    refused: Option<Failure>,
    /// When its scripts must end.
    ends: Instant,
    renames: Arc<Renames>,
    /// Knows the numbers of subscribers.
    core: Arc<dyn Core>,
}

/// Executes `step` on `records`, without its watches. What it builds counts against the executor's charge.
pub(super) async fn execute(
    shared: &Shared,
    executor: &mut Executor,
    step: &Step,
    records: BTreeMap<Key, Option<Record>>,
    ends: Instant,
) -> Result<Drafted, Failure> {
    let step = match step {
        Step::Exec { calls, .. } => Step::Exec { watches: Vec::new(), calls: calls.clone() },
        step => step.clone(),
    };
    let (has_script, access, protocol) = (step.has_script(), executor.access.clone(), executor.protocol);
    let run = Run { key: route_of(KeySpace::Main, []), steps: vec![step], access, protocol, settled: 0 };
    let environment = Environment {
        level: shared.core.level(),
        collection_number: None,
        unix_micros: micros_now(),
        random: executor.random.bits(),
        value_bytes_max: executor.value_bytes_max,
        string_bytes_max: executor.value_bytes_max,
        packing: None,
        key_bytes_max: shared.options.key_bytes_max,
        run_bytes_max: usize::MAX,
        reply_bytes_max: usize::MAX,
        script_bytes_max: 0,
        room: MemoryQuota::ANY,
        is_followed: false,
    };
    let has_runs = environment.level.has(Feature::Runs);
    let replaces_primary = !has_runs || !records.is_empty();
    let mut copies = Copies {
        records,
        charge: executor.charge.take(),
        needed: None,
        replaces_primary,
        refused: None,
        ends,
        renames: Arc::clone(&shared.process.renames),
        core: Arc::clone(&shared.core),
    };
    let result;
    if has_script {
        let work = move |lua: &mut _| (copies.with_script(&run, environment, lua), copies);
        (result, copies) = executor.server.scripts.with_interpreter(ends, work).await?;
    } else {
        result = run::execute(&run, environment, &mut copies, None);
    }
    executor.charge = copies.charge;
    executor.charge.check()?;
    // The primary has declined the step. That is the answer, even if the script has caught the error.
    if let Some(failure) = copies.refused.filter(|_| has_runs) {
        return Ok(Drafted::Unsupported(failure));
    }
    let message = result.iter().flat_map(|outcome| &outcome.published).find_map(|publication| match publication {
        Publication::Message(message) => Some(message),
        Publication::KeyEvent(_) => None,
    });
    // Only a primary can publish.
    let needed = copies
        .needed
        .or_else(|| pubsub::route(KeySpace::Main, &message?.channel, message?.is_sharded, shared.core.level()));
    match (result, needed) {
        (_, Some(key)) => Ok(Drafted::Needs(key)),
        (Ok(Outcome { mut replies, changes, hits, misses, .. }), None) => {
            shared.options.traffic.redis.on_lookups(hits.into(), misses.into());
            let reply = replies.pop().unwrap_or(Reply::Null);
            executor.charge.add(if has_script { reply.bytes() } else { 0 })?;
            Ok(Drafted::Done(reply, changes))
        }
        (Err(Halt::TooLong), None) => Err(run::beyond_limits(Halt::TooLong)),
        (Err(_), None) => Err(Failure::generic("Error running script: not enough memory; a script may use 64 MiB")),
    }
}

impl Copies {
    fn with_script(
        &mut self,
        run: &Run,
        environment: Environment,
        lua: &mut impl Interpreter,
    ) -> Result<Outcome, Halt> {
        let before = self.charge.bytes();
        // In a small pool, too, the first run is one of those that go on beside large commands.
        let first = SCRIPT_BYTES[0].min(self.charge.pool().small_bytes() * 3 / 4).max(SCRIPT_BYTES_MIN);
        for script_bytes_max in [first].into_iter().chain(SCRIPT_BYTES.into_iter().filter(|bytes| *bytes > first)) {
            self.spend(0, script_bytes_max)?;
            self.ends = Instant::now() + run::TIME_MAX;
            match run::execute(run, Environment { script_bytes_max, ..environment }, self, Some(lua)) {
                Err(Halt::TooLarge) if self.charge.check().is_ok() && self.needed.is_none() => {
                    self.charge.force(before)
                }
                result => return result.inspect(|_| self.charge.force(self.charge.bytes() - script_bytes_max)),
            }
        }
        Err(Halt::TooLarge)
    }
}

impl DraftSource for Copies {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }

    fn check_command(&mut self, name: &str, needed: Level) -> Result<(), Failure> {
        let checked =
            if self.replaces_primary { check_command(name, needed, gateway_execution::LEVEL) } else { Ok(()) };
        checked.inspect_err(|failure| self.refused = Some(failure.clone()))
    }

    fn renames(&self) -> Option<&Renames> {
        Some(&self.renames)
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        let key = match &query {
            Query::Read(key) | Query::Size(key) => key,
            Query::Receivers { .. } => return Ok(Found::Number(0)),
            Query::Topics { kind, start, count, scope } => {
                return Ok(Found::Topics(self.core.topics(*kind, start.as_ref(), *count, false, *scope)));
            }
            _ => return Err(Halt::TooLong),
        };
        let Some(record) = self.records.get(key) else {
            self.needed = Some(key.clone());
            return Err(Halt::TooLong);
        };
        Ok(match query {
            Query::Size(_) => Found::Size(record.as_ref().map(|record| (record.value.len(), None))),
            _ => Found::Record(record.clone()),
        })
    }

    fn spend(&mut self, _: usize, bytes: usize) -> Result<(), Halt> {
        self.charge.add(bytes).map_err(|_| Halt::TooLarge)
    }

    fn should_yield(&mut self) -> bool {
        false
    }

    fn time_left(&self) -> Duration {
        self.ends.saturating_duration_since(Instant::now())
    }
}
