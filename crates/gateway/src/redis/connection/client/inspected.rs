//! Times a connection's commands for `SLOWLOG`, and serves `MONITOR`.

use std::io;
use std::time::Duration;

use jumpgate_commands::command::Command;
use jumpgate_commands::connection::SessionCommand;
use jumpgate_commands::table::Spec;
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::Instant;

use super::{Client, KeepOpen};
use crate::redis::execution::Group;

impl Client {
    /// Executes a group, and logs its commands if they were slow. `later` commands have been admitted after them.
    pub(super) async fn run_timed_group(&mut self, group: &mut Group, later: usize) -> io::Result<()> {
        let took = self.run_group(group).await?;
        self.place = None;
        self.session.listed.on_replied();
        let count = self.untimed.len().saturating_sub(later);
        self.untimed.finish(count, took, self.executor.slow_log(), &self.session.listed);
        Ok(())
    }

    /// The same for a command that can't join a group. The time of `EXEC` is that of the transaction's commands.
    pub(super) async fn run_timed_command(&mut self, spec: &'static Spec, command: Command) -> io::Result<KeepOpen> {
        let is_exec = matches!(command, Command::Session(SessionCommand::Exec)) && self.session.can_exec();
        let begun = Instant::now();
        self.session.describe(begun.into_std());
        self.waited = Duration::ZERO;
        let keep_open = self.run_command(spec, command).await?;
        self.session.listed.on_replied();
        let took = begun.elapsed().saturating_sub(self.waited);
        let batch = if is_exec { &mut self.untimed_queued } else { &mut self.untimed };
        batch.finish(batch.len(), took, self.executor.slow_log(), &self.session.listed);
        self.untimed.clear();
        if !self.session.can_exec() {
            self.untimed_queued.clear();
        }
        Ok(if self.has_killed_itself { KeepOpen::No } else { keep_open })
    }

    /// `MONITOR`
    pub(super) fn begin_to_monitor(&mut self) -> Result<Reply, Failure> {
        if self.monitor.is_none() {
            self.monitor = Some(self.executor.monitors().add(&self.session.listed, &self.shared.pool)?);
        }
        Ok(Reply::OK)
    }

    /// Writes a monitor's lines until the output is full. Returns whether it is.
    ///
    /// # Errors
    /// If the client is no admin any more.
    pub(super) fn write_monitored(&mut self) -> io::Result<bool> {
        let Some(monitor) = &self.monitor else { return Ok(false) };
        while !self.outgoing.is_due() {
            let Some(line) = monitor.take() else { return Ok(false) };
            if !self.session.is_still_admin() {
                return Err(io::Error::other("the monitor's token isn't an admin's any more"));
            }
            self.outgoing.output.status(&line.text);
        }
        Ok(true)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        if self.socket.is_some() {
            self.executor.clients().remove(&self.session.listed);
            self.executor.redirect_targets().remove(&self.session.listed);
        }
    }
}
