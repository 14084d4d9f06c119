//! Lets a pipeline wait for as few commits as possible: its group takes `PING`, whole transactions, and the commands that
//! have arrived since the last read.

use std::time::Duration;

use futures_util::FutureExt as _;
use jumpgate_commands::command::Command;
use jumpgate_commands::connection::{LocalCommand, SessionCommand};
use jumpgate_commands::table::Spec;
use jumpgate_types::redis::Reply;
use tokio::io::AsyncReadExt as _;

use super::{Client, READ_BYTES};
use crate::redis::connection::session::ReplyMode;
use crate::redis::execution::{GROUP_BYTES_MAX, Group};

/// A lone command with at most so many words and bytes needs no place in the window. The connections limit their number.
const UNCOUNTED_WORDS_MAX: usize = 8;
const UNCOUNTED_BYTES_MAX: usize = 1 << 10;

impl Client {
    /// Whether a group that begins with the next command, of `length` bytes, waits for a place in the window.
    #[inline]
    pub(super) fn needs_place(&self, length: usize) -> bool {
        let is_small = length <= UNCOUNTED_BYTES_MAX && self.parser.count() <= UNCOUNTED_WORDS_MAX;
        (self.buffer.len() > length || !is_small) && self.session.is_authenticated() && !self.executor.gave_up
    }

    /// Gives the empty `group` its place.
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
        if !self.try_make_room(taken_bytes) {
            return 0;
        }
        let count = self.socket.read_buf(&mut self.buffer).now_or_never().and_then(Result::ok).unwrap_or(0);
        self.count_received(count);
        self.executor.libraries = None;
        count
    }

    /// Takes a command that names no key into `group`, if it needn't wait for the commands before it. Otherwise returns it.
    pub(super) fn join_keyless(&mut self, group: &mut Group, spec: &'static Spec, command: Command) -> Option<Command> {
        if self.executor.gave_up || self.session.replies != ReplyMode::On || self.subscriber.is_some() {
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
        let is_plain = self.session.watched.is_empty() && self.tracker.is_none() && self.queued.bytes() <= READ_BYTES;
        let commands = self.session.queued_commands().filter(|_| is_plain)?;
        let (route, queued) = self.executor.step_for_group(&self.shared, commands)?;
        let cluster = group.cluster(&*self.shared.core)?;
        let (specs, _) = self.session.take_transaction().ok()?;
        group.add_transaction(cluster, (spec, specs), route, queued);
        self.untimed.replace_last(&mut self.untimed_queued);
        self.release_queued();
        Some(())
    }
}
