//! Executes commands in the gateway instead of at a primary: reads the keys, applies the commands, and writes the result if no key
//! has changed meanwhile.
//!
//! This is the exception. It works only in the main key space, has only the commands of level 1, and **gets no new ones**. It serves:
//!
//! - `COPY` between two hash slots, because a run has only one partition;
//! - steps that a primary has declined: reads without a quorum, and steps that are too large for one run;
//! - commands that arrive before the node knows its cluster;
//! - all commands on keys in clusters at levels 1 and 2, whose primaries execute no runs.
//!
//! | file | job |
//! |---|---|
//! | `group` | runs the commands of a pipeline side by side |
//! | `edits` | splits a command into an edit for each key |
//! | `task` | translates commands on one key into requests |
//! | `transaction` | reads several keys, and writes them as one atomic batch |
//! | `expiry` | chooses the write that keeps a key's expiry |
//! | `error` | tells steps that the gateway can't execute from those that have failed |
//! | `compat` | rules that only levels 1 and 2 need |

pub(super) mod compat;
mod edits;
mod error;
mod expiry;
mod group;
mod task;
mod transaction;

use jumpgate_commands::command::DataCommand;
use jumpgate_commands::edit::{Condition, Edit, Record, Ttl};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::keys::Transfer;
use jumpgate_commands::table::Handler;
use jumpgate_requests::lane::TIMEOUT;
use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Consistency, Key, KeySpace, Operation, Response};
use jumpgate_types::base::Level;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Seen, Step, Watch};

use self::edits::edits_of;
pub(super) use self::error::StepError;
pub(super) use self::group::Group;
pub(super) use self::task::IdempotencyKeys;
use self::task::{Task, TaskResult};
use super::executor::Executor;
use crate::shared::{Shared, is_degraded, no_quorum};

/// The gateway executes only the commands of this level.
pub(super) const LEVEL: Level = Level::FIRST;

/// Executes a step in the main key space.
pub(super) async fn execute(shared: &Shared, executor: &mut Executor, step: &Step) -> Result<Reply, StepError> {
    let commands: Vec<DataCommand> =
        step.calls().iter().filter_map(|call| DataCommand::of_call(call, KeySpace::Main)).collect();
    commands.iter().try_for_each(|command| command.spec.check_level(LEVEL)).map_err(StepError::Unsupported)?;
    match step {
        Step::Blocking(_) => Err(Failure::generic("no command waits below level 3").into()),
        Step::Watch(keys) => {
            let mut replies = Vec::new();
            for key in keys {
                let found = shared.submit(read(key), TIMEOUT).await.map_err(StepError::of_read)?;
                replies.push(
                    if let Response::Value(value) = found { Seen::Version(value.version) } else { Seen::MISSING }
                        .to_reply(),
                );
            }
            Ok(Reply::List(replies))
        }
        Step::Call(_) => execute_alone(shared, executor, commands.first().ok_or_else(Failure::syntax)?).await,
        Step::Exec { watches, .. }
            if watches.is_empty() && commands.iter().all(|command| command.is_read() && !command.is_script()) =>
        {
            let mut replies = Vec::new();
            for command in &commands {
                replies.push(execute_alone(shared, executor, command).await.map_err(Failure::from).into());
            }
            Ok(Reply::List(replies))
        }
        Step::Exec { watches, .. } => match on_one_key(watches, &commands) {
            Some(task) => exec_task(shared, executor, task, &commands).await,
            None => transaction::execute(shared, executor, step, &commands).await,
        },
    }
}

async fn execute_alone(shared: &Shared, executor: &mut Executor, command: &DataCommand) -> Result<Reply, StepError> {
    match edits_of(command) {
        Some(_) => {
            let mut group = Group::default();
            group.add(command);
            loop {
                if let Some(reply) = group.next_reply() {
                    group.finish(shared, executor);
                    return Ok(reply);
                }
                group.proceed(&*shared.core, executor).await;
            }
        }
        None if command.spec.has(CommandFlags::COPIES) => {
            copy(shared, executor, Transfer::parse(command.args())?).await
        }
        None => {
            let step = Step::Call(command.call.clone());
            transaction::execute(shared, executor, &step, std::slice::from_ref(command)).await
        }
    }
}

/// A transaction as one task, if it uses only one key. That needs no hash slots.
fn on_one_key(watches: &[Watch], commands: &[DataCommand]) -> Option<Task> {
    let mut keys = watches.iter().map(|watch| &watch.key).chain(commands.iter().flat_map(|command| &command.keys));
    let key = keys.next().filter(|first| keys.all(|key| key == *first))?.clone();
    let parts: Vec<_> = commands.iter().map(|command| edits_of(command)?.ok()).collect::<Option<_>>()?;
    let edits: Vec<Edit> = parts.into_iter().flatten().map(|(_, edit)| edit).collect();
    Some(match watches.first() {
        Some(watch) => Task::watching(key, edits, watch.seen.version()),
        None => Task::new(key, edits),
    })
}

async fn exec_task(
    shared: &Shared,
    executor: &mut Executor,
    task: Task,
    commands: &[DataCommand],
) -> Result<Reply, StepError> {
    let Some(replies) = run_task(shared, executor, task).await? else { return Ok(Reply::NullList) };
    let mut replies = replies.into_iter();
    let reply = |command: &DataCommand| match command.spec.handler {
        Handler::Each(fold, _) => fold.combine(replies.by_ref().take(command.keys.len()).collect(), true),
        _ => replies.next().unwrap_or(Reply::Null),
    };
    Ok(Reply::List(commands.iter().map(reply).collect()))
}

/// The replies of `task`; `None` if its watched key has changed.
async fn run_task(shared: &Shared, executor: &mut Executor, task: Task) -> Result<Option<Vec<Reply>>, StepError> {
    let mut tasks = [task];
    group::run(&*shared.core, &mut tasks, executor).await;
    let [mut task] = tasks;
    executor.copies = task.copies().or(executor.copies);
    if let Some(charge) = task.take_charge() {
        executor.charge = *charge;
    }
    match task.end() {
        TaskResult::Changed => Ok(None),
        TaskResult::AboveLevel => Err(StepError::of_write(Cause::AboveLevel.error())),
        TaskResult::Failed(failure) => Err(failure.into()),
        TaskResult::Replies(replies) => Ok(Some(replies.into_vec())),
    }
}

/// Copies the current value with its type and expiry. The keys may have different hash slots.
async fn copy(shared: &Shared, executor: &mut Executor, transfer: Transfer) -> Result<Reply, StepError> {
    let Transfer { from, to, replaces } = transfer;
    let value = match shared.read(from.clone(), Consistency::Linearizable, TIMEOUT).await {
        Ok(response) if is_degraded(&response) => return Err(StepError::of_read(no_quorum())),
        Ok(Response::Value(value)) => value,
        Ok(_) => return Ok(Reply::Number(0)),
        Err(error) => return Err(StepError::of_read(error)),
    };
    let record =
        Record { value: value.bytes, content_type: value.content_type, ttl: value.expires_in_ms.map(Ttl::New) };
    if record.kind().is_some() {
        return Err(
            Failure::new(ErrorCode::CrossSlot, "a collection is copied only to a key with the same {tag}").into()
        );
    }
    let condition = if replaces { Condition::Always } else { Condition::Missing };
    let task = Task::new(to, [Edit::Store { record: Box::new(record), condition }]);
    Ok(run_task(shared, executor, task).await?.and_then(|mut replies| replies.pop()).unwrap_or(Reply::Number(0)))
}

fn read(key: &Key) -> Operation {
    Operation::Get { key: key.clone(), consistency: Consistency::Linearizable }
}
