//! `WATCH` and `EXEC`.
//!
//! The commands of an `EXEC` run in their order. They are atomic after `WATCH`, or if their keys share a hash slot and one of
//! them writes. Otherwise only consecutive commands on one key are atomic.

use std::collections::BTreeSet;

use jumpgate_commands::command::{Command, steps};
use jumpgate_commands::transaction::{Transaction, check_slots, edits_of};
use jumpgate_types::api::{Consistency, Key, Operation, Response};
use jumpgate_types::redis::{Failure, Reply};

use super::executor::Executor;
use super::group::{TIMEOUT, not_tried, run};
use super::task::{Task, TaskResult};
use super::transaction::{self, Watched};
use crate::shared::Shared;

impl Watched {
    /// Reads the current version of `key`.
    pub(crate) async fn read(shared: &Shared, key: Key) -> Result<Self, Failure> {
        let read = Operation::Get { key: key.clone(), consistency: Consistency::Linearizable };
        let version = match shared.submit(read, TIMEOUT).await.map_err(Failure::of_read)? {
            Response::Value(value) => Some(value.version),
            _ => None,
        };
        Ok(Self { key, version })
    }
}

impl Executor {
    /// The steps for [`Self::exec`], if `commands` are atomic. Otherwise the caller runs them one after another.
    pub(crate) async fn atomic_steps(
        &mut self,
        shared: &Shared,
        commands: &[Command],
        watched: &[Watched],
    ) -> Result<Option<Vec<Transaction>>, Failure> {
        if self.gave_up {
            return Err(not_tried());
        }
        let steps = steps(commands).unwrap_or_default();
        let keys: BTreeSet<&Key> = steps.iter().flat_map(Transaction::keys).collect();
        let is_atomic = match keys.len() {
            0 => false,
            // A group does consecutive commands on one key as one write anyway.
            1 => !commands.iter().all(|command| matches!(command, Command::One(..) | Command::Many(..))),
            _ => {
                let has_slots = self.require_cluster(&*shared.core).await?;
                !steps.iter().all(Transaction::is_read) && check_slots(has_slots, &keys).is_ok()
            }
        };
        Ok((is_atomic || !watched.is_empty()).then_some(steps))
    }

    /// Does all steps or none. Returns their answers; `None` if a watched key has changed.
    pub(crate) async fn exec(
        &mut self,
        shared: &Shared,
        watched: &[Watched],
        steps: Vec<Transaction>,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        // Commands on a single key run as one task, which needs no hash slots.
        let alone = match watched {
            [only] => edits_of(&only.key, &steps).map(|edits| Task::watching(only.key.clone(), edits, only.version)),
            [] => {
                let first = steps.iter().flat_map(Transaction::keys).next();
                first.and_then(|key| edits_of(key, &steps).map(|edits| Task::new(key.clone(), edits)))
            }
            _ => None,
        };
        let Some(task) = alone else {
            return transaction::execute(shared, self, watched, &Transaction::Commands(steps)).await;
        };
        let mut tasks = [task];
        run(&*shared.core, &mut tasks, self).await;
        let [mut task] = tasks;
        self.copies = task.copies().or(self.copies);
        if let Some(charge) = task.take_charge() {
            self.charge = *charge;
        }
        match task.end() {
            TaskResult::Changed => Ok(None),
            TaskResult::Failed(failure) => Err(failure),
            TaskResult::Replies(replies) => Ok(Some(replies.into_vec())),
        }
    }
}
