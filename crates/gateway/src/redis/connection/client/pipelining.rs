//! Lets a pipeline wait for as few commits as possible: its group takes `PING`, whole transactions, and the commands that
//! have arrived since the last read.

use std::io;
use std::time::Duration;

use jumpgate_commands::command::Command;
use jumpgate_commands::connection::{LocalCommand, SessionCommand};
use jumpgate_commands::table::Spec;
use jumpgate_types::redis::Reply;

use super::{Client, READ_BYTES};
use crate::redis::connection::session::{Admission, ReplyMode};
use crate::redis::execution::{GROUP_BYTES_MAX, Group};

/// Commands with at most so many bytes together need no place in the window. The connections limit their number.
const UNCOUNTED_BYTES_MAX: usize = 512;
/// Nor do these, which come before a connection has chosen its database.
const GREETINGS: [&str; 4] = ["auth", "client", "hello", "select"];

impl Client {
    /// Whether a group that begins with the command that was just parsed waits for a place in the window.
    #[inline]
    pub(super) fn needs_place(&self) -> bool {
        let is_greeting = || GREETINGS.iter().any(|name| self.parser.args(&self.buffer).is(0, name));
        self.buffer.len() > UNCOUNTED_BYTES_MAX
            && self.session.is_authenticated()
            && !self.executor.gave_up
            && !is_greeting()
    }

    /// Executes `group`, which hasn't taken `command`. Returns the command unless it has only had to wait, and begins the
    /// next group.
    pub(super) async fn run_group_before(
        &mut self,
        group: &mut Group,
        (spec, command): (&'static Spec, Command),
    ) -> io::Result<Option<(&'static Spec, Command)>> {
        let may_join_next = group.keeps_order && matches!(command, Command::Data(_));
        let has_place = self.place.is_some();
        self.run_timed_group(group, 1).await?;
        self.check_killed()?;
        if !may_join_next {
            return Ok(Some((spec, command)));
        }
        let alone = self.join(group, Admission::Execute(spec, command), 0);
        if has_place && alone.is_none() {
            self.enter_window(group).await;
        }
        Ok(alone.map(|alone| *alone))
    }

    /// Gives a new `group` its place.
    pub(super) async fn enter_window(&mut self, group: &mut Group) {
        self.place = None;
        self.place = self.executor.window(self.session.space).enter(&self.buffer).await;
        group.may_be_long = self.place.is_some() && self.has_spare_memory() && !self.shared.pool.is_short();
    }

    /// Whether more of the pipeline may wait in the socket, and `group` could take it. `taken_bytes` were read for it.
    #[inline]
    pub(super) fn may_read_on(&self, group: &Group, taken_bytes: usize) -> bool {
        let is_cut = !self.buffer.is_empty() || self.buffer.capacity() == 0 && group.len() > 2;
        group.may_be_long && is_cut && taken_bytes + self.parser.awaited() < GROUP_BYTES_MAX && !group.is_done()
    }

    /// Reads what has arrived meanwhile, without waiting. Returns the number of bytes. An error shows at the next read.
    pub(super) fn read_on(&mut self, taken_bytes: usize) -> usize {
        if self.socket.is_none() || !self.try_make_room(taken_bytes) {
            return 0;
        }
        let count = self.read_arrived();
        self.count_received(count);
        self.executor.libraries = None;
        count
    }

    /// Takes a command that names no key into `group`, if it needn't wait for the commands before it. Otherwise returns it.
    pub(super) fn join_keyless(&mut self, group: &mut Group, spec: &'static Spec, command: Command) -> Option<Command> {
        let gets_messages = self.subscriber.is_some() || self.tracker.is_some();
        if self.executor.gave_up || self.session.replies != ReplyMode::On || gets_messages {
            return Some(command);
        }
        let reply = match command {
            Command::Session(SessionCommand::Exec) => return self.join_exec(group, spec).is_none().then_some(command),
            Command::Session(multi @ SessionCommand::Multi) => self.session.change(multi).into(),
            Command::Local(LocalCommand::Ping(None)) if self.executor.answers_ping(&self.shared) => {
                Reply::status("PONG")
            }
            other => return Some(other),
        };
        self.untimed.finish_last(Duration::ZERO, self.executor.slow_log(), &self.session.listed);
        group.add_keyless(spec, reply);
        None
    }

    /// Takes the queued transaction into `group`, if it is short, atomic, and has only commands on keys.
    fn join_exec(&mut self, group: &mut Group, spec: &'static Spec) -> Option<()> {
        let is_plain = self.session.watched.is_empty() && self.queued.bytes() <= READ_BYTES;
        let commands = self.session.queued_commands().filter(|_| is_plain)?;
        let (route, queued) = self.executor.step_for_group(&self.shared, commands)?;
        group.takes_transaction(&*self.shared.core, &route).then_some(())?;
        let (specs, _) = self.session.take_transaction().ok()?;
        group.add_transaction(spec, specs, queued);
        self.untimed.replace_last(&mut self.untimed_queued);
        self.release_queued();
        Some(())
    }
}
