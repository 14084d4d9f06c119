//! Transactions of one client: `WATCH` and `EXEC`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use jumpgate_types::api::{Consistency, Key, Operation, Response};
use tokio::time::Instant;

use super::Client;
use crate::redis::budget::Refusal;
use crate::redis::cluster;
use crate::redis::command::{Command, StoreCommand};
use crate::redis::group::{Group, TIMEOUT, folded, not_tried, run};
use crate::redis::reply::{Failure, Reply};
use crate::redis::session::Watched;
use crate::redis::task::{End, Task};
use crate::redis::together::{self, Ended, Joint, check_slots};
use crate::telemetry::traffic::Verb;

impl Client {
    /// Whether keys have hash slots; `None` if this node knows no cluster yet. Commands that have arrived together wait
    /// for one only once.
    pub(super) async fn has_hash_slots(&mut self) -> Option<bool> {
        let core = &*self.shared.core;
        let known = if self.gave_up { cluster::has_hash_slots(core) } else { cluster::awaited_hash_slots(core).await };
        self.gave_up |= known.is_none();
        self.session.is_in_cluster = known.unwrap_or(self.session.is_in_cluster);
        known
    }

    pub(super) async fn watch(&mut self, keys: Vec<Key>) -> Result<Reply, Failure> {
        self.has_hash_slots().await.ok_or_else(loading)?;
        for key in self.session.may_watch(keys)? {
            let read = Operation::Get { key: key.clone(), consistency: Consistency::Linearizable };
            let version = match self.shared.submit(read, TIMEOUT).await {
                Ok(Response::Value(value)) => Some(value.version),
                Ok(_) => None,
                Err(error) => return Err(Failure::unread(error)),
            };
            self.session.watched.push(Watched { key, version });
        }
        Ok(Reply::OK)
    }

    /// `EXEC`: executes the commands in order. They are atomic after `WATCH`, or if their keys share a hash slot and
    /// one of them writes. Otherwise only consecutive commands on one key are atomic.
    pub(super) async fn execute(&mut self) -> io::Result<()> {
        let begun = Instant::now();
        let commands = match self.session.take_transaction() {
            Ok(commands) => commands,
            Err(failure) => {
                return self.tell(failure.into(), Verb::Other, begun.elapsed()).await;
            }
        };
        let watched = std::mem::take(&mut self.session.watched);
        if self.gave_up {
            return self.tell(not_tried().into(), Verb::Other, begun.elapsed()).await;
        }
        let steps = together::steps(&commands).unwrap_or_default();
        let keys: BTreeSet<&Key> = steps.iter().flat_map(Joint::keys).collect();
        if keys.len() > 1 && self.has_hash_slots().await.is_none() {
            return self.tell(loading().into(), Verb::Other, begun.elapsed()).await;
        }
        let is_on_keys = |command: &Command| matches!(command, Command::One(..) | Command::Many(..));
        let is_divided = keys.len() > 1 || keys.len() == 1 && !commands.iter().all(is_on_keys);
        let is_joint = is_divided
            && (keys.len() == 1 || !steps.iter().all(Joint::is_read))
            && check_slots(self.session.is_in_cluster, &keys).is_ok();
        if is_joint || !watched.is_empty() {
            return match self.execute_together(watched, steps).await {
                Ok(Some(done)) => self.tell_together(commands, done, begun).await,
                Ok(None) => self.tell(Reply::NullList, Verb::Put, begun.elapsed()).await,
                Err(failure) => self.tell(failure.into(), Verb::Put, begun.elapsed()).await,
            };
        }
        self.outgoing.output.begin_list(commands.len());
        let mut group = Group::default();
        for command in commands {
            if !group.may_go_with(&command) {
                self.settle(&mut group).await?;
                self.turn.maybe_yield().await;
            }
            match command {
                command if self.gave_up && command.asks_nodes() => group.add_known(not_tried().into()),
                Command::One(key, edit) => group.add_one(key, edit),
                Command::Many(parts, fold) => group.add_many(parts, fold),
                command => {
                    self.settle(&mut group).await?;
                    let reply = self.answer(command).await;
                    self.tell(reply, Verb::Other, begun.elapsed()).await?;
                }
            }
        }
        self.settle(&mut group).await
    }

    /// The answers of the steps; `None` if a watched key has changed.
    async fn execute_together(
        &mut self,
        watched: Vec<Watched>,
        steps: Vec<Joint>,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        // Commands on a single key run as one task, which needs no hash slots.
        let alone = match watched.as_slice() {
            [only] => {
                together::edits_of(&only.key, &steps).map(|edits| Task::watching(only.key.clone(), edits, only.version))
            }
            [] => steps
                .iter()
                .flat_map(Joint::keys)
                .next()
                .and_then(|key| together::edits_of(key, &steps).map(|edits| Task::new(key.clone(), edits))),
            _ => None,
        };
        let Some(task) = alone else { return self.do_together(&watched, &Joint::Commands(steps)).await };
        let mut tasks = [task];
        let shared = Arc::clone(&self.shared);
        run(&*shared.core, &mut tasks, &mut self.asker).await;
        let [mut task] = tasks;
        self.session.copies = task.copies().or(self.session.copies);
        if let Some(charge) = task.take_charge() {
            self.asker.charge = *charge;
        }
        match task.end() {
            End::Changed => Ok(None),
            End::Failed(failure) => Err(failure),
            End::Replies(replies) => Ok(Some(replies.into_vec())),
        }
    }

    /// Writes the answer to `EXEC`. `done` has the answers of the steps. Commands without keys are executed one by one as the
    /// client reads.
    async fn tell_together(&mut self, commands: Vec<Command>, done: Vec<Reply>, begun: Instant) -> io::Result<()> {
        self.count(Some((Verb::Put, Reply::OK.status(), 1)), begun.elapsed());
        self.asker.charge.keep_for(&done);
        self.outgoing.output.begin_list(commands.len());
        let mut done = done.into_iter();
        for command in commands {
            let reply = match command {
                Command::One(..) | Command::Joint(_) | Command::Store(StoreCommand::Copy { .. }) => {
                    done.next().unwrap_or(Reply::Null)
                }
                Command::Many(parts, fold) => folded(done.by_ref().take(parts.len()).collect(), fold, true),
                command => self.answer(command).await,
            };
            self.write(reply).await?;
            self.turn.maybe_yield().await;
        }
        self.asker.charge.clear();
        Ok(())
    }

    /// The answers; `None` if a watched key has changed.
    pub(super) async fn do_together(
        &mut self,
        watched: &[Watched],
        joint: &Joint,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let keys = joint.keys();
        if !keys.is_empty() {
            check_slots(self.has_hash_slots().await.ok_or_else(loading)?, &keys)?;
        }
        let ends = Instant::now() + TIMEOUT;
        let ended = loop {
            let ended = together::execute(&self.shared, &mut self.asker, watched, joint, ends).await;
            let Err(Refusal::InUse { bytes }) = self.asker.charge.check() else { break ended };
            // Waiting commands hold no memory, so they can't block each other. Half of the time is left for the work.
            self.asker.charge.clear();
            if !self.asker.common.budget.wait_for_room(bytes, ends - TIMEOUT / 2).await {
                break ended;
            }
        };
        match ended? {
            Ended::Changed => Ok(None),
            Ended::Done(replies, copies) => {
                self.session.copies = copies.or(self.session.copies);
                Ok(Some(replies))
            }
        }
    }
}

/// Not `LOADING`, after which some libraries resend a whole pipeline.
fn loading() -> Failure {
    cluster::loading("UNAVAILABLE")
}
