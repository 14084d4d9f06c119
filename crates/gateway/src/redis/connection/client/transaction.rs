//! `WATCH` and `EXEC`: has the queued commands executed, and writes their replies as one list.

use std::io;
use std::time::Duration;

use jumpgate_commands::command::Command;
use jumpgate_commands::table::Spec;
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::Instant;

use super::Client;
use super::metrics::Tally;
use crate::redis::execution::{Group, no_quorum};
use crate::telemetry::redis::CommandResult;
use crate::telemetry::traffic::Verb;

impl Client {
    pub(super) async fn watch(&mut self, keys: Vec<Key>) -> Result<Reply, Failure> {
        if self.executor.refuses_reads(&self.shared) {
            return Err(no_quorum());
        }
        self.session.has_hash_slots = self.executor.require_cluster(&self.shared).await?;
        let watches = self.executor.watch(&self.shared, self.session.may_watch(keys)?).await?;
        self.reserve_watched(&watches)?;
        self.session.watched.extend(watches);
        Ok(Reply::OK)
    }

    /// Has the queued commands executed, and writes the answer to `EXEC`, whose row is `spec`.
    pub(super) async fn exec(&mut self, spec: Option<&'static Spec>) -> io::Result<()> {
        let begun = Instant::now();
        let (specs, mut commands) = match self.session.take_transaction() {
            Ok(both) => both,
            Err(failure) => return self.write_counted(spec, failure.into(), Verb::Other, begun.elapsed()).await,
        };
        self.executor.long_work.begin_for(commands.iter().map(parts_of).sum()).await;
        self.track_transaction(&commands);
        let watches = std::mem::take(&mut self.session.watched);
        let is_read = |command: &Command| !matches!(command, Command::Data(command) if !command.is_read());
        if self.executor.refuses_reads(&self.shared) && commands.iter().all(is_read) {
            return self.write_counted(spec, no_quorum().into(), Verb::Other, begun.elapsed()).await;
        }
        match self.executor.is_atomic(&self.shared, &commands, &watches).await {
            Ok(true) => {}
            Ok(false) => {
                self.count_command(spec, CommandResult::Done, Duration::ZERO, 1);
                return self.exec_one_by_one(specs, commands, begun).await;
            }
            Err(failure) => return self.write_counted(spec, failure.into(), Verb::Other, begun.elapsed()).await,
        }
        match Box::pin(self.executor.exec(&self.shared, &mut commands, watches)).await {
            Ok(Some(done)) => {
                self.count(Some(Tally::one(spec, Verb::Put, &Reply::OK)), begun.elapsed());
                self.write_exec_reply(specs, commands, done).await
            }
            Ok(None) => self.write_counted(spec, Reply::NullList, Verb::Put, begun.elapsed()).await,
            Err(failure) => self.write_counted(spec, failure.into(), Verb::Put, begun.elapsed()).await,
        }
    }

    /// An `EXEC` that isn't atomic. Its answers are written as they become ready.
    async fn exec_one_by_one(
        &mut self,
        specs: Vec<&'static Spec>,
        commands: Vec<Command>,
        begun: Instant,
    ) -> io::Result<()> {
        self.begin_list(commands.len());
        let mut group = Group::default();
        for (spec, command) in specs.into_iter().zip(commands) {
            let may_join = matches!(&command, Command::Data(command) if group.may_go_with(command));
            if !may_join || group.is_full() {
                self.run_group(&mut group).await?;
                self.executor.long_work.end();
                self.time_slice.maybe_yield().await;
            }
            self.executor.long_work.begin_for(parts_of(&command)).await;
            let alone = match command {
                Command::Data(it) if !self.executor.gave_up => {
                    group.add(&*self.shared.core, &self.executor, it).map(Command::Data)
                }
                command => Some(command),
            };
            if let Some(command) = alone {
                self.run_group(&mut group).await?;
                let reply = self.answer(spec, command).await;
                self.write_counted(Some(spec), reply, Verb::Other, begun.elapsed()).await?;
            }
        }
        self.run_group(&mut group).await.map(drop)
    }

    /// Writes the answer to an atomic `EXEC`. `done` has the answers of the commands on keys. The others are executed one by one
    /// as the client reads.
    async fn write_exec_reply(
        &mut self,
        specs: Vec<&'static Spec>,
        commands: Vec<Command>,
        done: Vec<Reply>,
    ) -> io::Result<()> {
        self.executor.charge.keep_for(&done);
        self.begin_list(commands.len());
        let mut done = done.into_iter();
        for (spec, command) in specs.into_iter().zip(commands) {
            let reply = match command {
                Command::Data(_) => done.next().unwrap_or(Reply::Null),
                command => self.answer(spec, command).await,
            };
            self.count_queued(spec, &reply);
            self.write(reply).await?;
            self.time_slice.maybe_yield().await;
        }
        self.executor.charge.clear();
        Ok(())
    }
}

/// The work of a queued command, in arguments.
fn parts_of(command: &Command) -> usize {
    if let Command::Data(command) = command { command.args().count() } else { 1 }
}
