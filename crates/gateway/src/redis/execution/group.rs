//! Commands on keys that have arrived together. They go to the primaries as a [`Pipeline`], unless the node knows no cluster yet or
//! the cluster is below level 3: then [`gateway_execution`] takes them.

use std::collections::VecDeque;

use jumpgate_commands::command::DataCommand;
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::table::{Handler, Spec};
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::Level;
use jumpgate_types::redis::{Digest, Reply};

use super::cluster::has_hash_slots;
use super::executor::Executor;
use super::gateway_execution;
use super::pipeline::{Pipeline, has_one_lane};
use crate::service::Core;
use crate::shared::Shared;

/// Limits of a group: parts, bytes of commands, and bytes that they announce to build.
pub(crate) const GROUP_PARTS_MAX: usize = 1000;
const GROUP_BYTES_MAX: usize = 1 << 20;
const GROUP_ANNOUNCED_BYTES_MAX: usize = 16 << 20;

/// Commands and their progress. Only one of `pipeline` and `in_gateway` has commands.
#[derive(Default)]
pub(crate) struct Group {
    pipeline: Pipeline,
    in_gateway: gateway_execution::Group,
    /// Chosen with the first command.
    path: Option<ExecutionPath>,
    /// What is known of each command without an answer.
    notes: VecDeque<Note>,
    /// The size of the commands.
    bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExecutionPath {
    Pipeline { has_slots: bool, level: Level },
    Gateway,
}

#[derive(Clone, Copy, Default)]
struct Note {
    spec: Option<&'static Spec>,
    is_write: bool,
    /// The command's script, if this gateway has never seen that script end.
    unproven: Option<Digest>,
}

/// An answer, and the command that it is for.
pub(crate) struct Answered {
    pub(crate) reply: Reply,
    /// `None` if the command had its answer before it joined the group.
    pub(crate) spec: Option<&'static Spec>,
    pub(crate) is_write: bool,
}

impl Group {
    pub(crate) fn is_done(&self) -> bool {
        self.notes.is_empty()
    }

    /// Whether the gateway executes the commands itself, because the node knows no cluster yet, or one below level 3.
    pub(crate) fn is_executed_in_gateway(&self) -> bool {
        self.path == Some(ExecutionPath::Gateway)
    }

    /// The number of commands and parts.
    pub(crate) fn len(&self) -> usize {
        self.pipeline.len() + self.in_gateway.len()
    }

    /// Whether the group must be executed before another command is added.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= GROUP_PARTS_MAX
            || self.bytes >= GROUP_BYTES_MAX
            || self.in_gateway.announced_bytes() >= GROUP_ANNOUNCED_BYTES_MAX
    }

    fn path(&mut self, core: &dyn Core) -> ExecutionPath {
        *self.path.get_or_insert_with(|| match (has_hash_slots(core), core.level()) {
            (Some(has_slots), level) if level >= Level::THIRD => ExecutionPath::Pipeline { has_slots, level },
            _ => ExecutionPath::Gateway,
        })
    }

    /// Whether `command` may run beside these without a visible change of order.
    pub(crate) fn may_go_with(&self, command: &DataCommand) -> bool {
        match self.path {
            Some(ExecutionPath::Pipeline { has_slots, .. }) => self.pipeline.may_go_with(command, has_slots),
            Some(ExecutionPath::Gateway) => self.in_gateway.may_go_with(command),
            None => true,
        }
    }

    /// Whether a command in a database has changed a key, may have, or still may.
    pub(crate) fn may_write(&self) -> bool {
        self.pipeline.may_write()
    }

    /// Adds a command with an immediate answer.
    pub(crate) fn add_reply(&mut self, core: &dyn Core, reply: Reply) {
        self.notes.push_back(Note::default());
        match self.path(core) {
            ExecutionPath::Pipeline { .. } => self.pipeline.add_reply(reply),
            ExecutionPath::Gateway => self.in_gateway.add_reply(reply),
        }
    }

    /// Adds a command. Returns the command if it must be executed by itself, after the group.
    pub(crate) fn add(
        &mut self,
        core: &dyn Core,
        executor: &Executor,
        mut command: DataCommand,
    ) -> Option<DataCommand> {
        let mut note = Note { spec: Some(command.spec), is_write: !command.is_read(), unproven: None };
        let bytes = command.call.words.bytes().len();
        match (self.path(core), command.spec.handler) {
            (ExecutionPath::Gateway, Handler::Edit(_) | Handler::Each(..))
                if command.space == KeySpace::Main && command.spec.exists_at_every_level() =>
            {
                self.in_gateway.add(&command);
            }
            (ExecutionPath::Pipeline { has_slots, level }, handler) if command.spec.level <= level => {
                let can_join = match handler {
                    Handler::Edit(_) | Handler::Each(..) => true,
                    Handler::Keyspace(_) if command.on_keyspace() == Some(Ok(KeyspaceCommand::FlushAll)) => false,
                    _ => has_one_lane(&command, has_slots) && command.wants().is_none(),
                };
                if !can_join || command.is_script() && !executor.resolve_at_once(&mut command, &mut note.unproven) {
                    return Some(command);
                }
                self.pipeline.add(command, has_slots, level, note.unproven.is_some());
            }
            _ => return Some(command),
        }
        self.notes.push_back(note);
        self.bytes += bytes;
        None
    }

    /// The answer to the next command, if it is ready.
    pub(crate) fn next_reply(&mut self, executor: &Executor) -> Option<Answered> {
        let reply = if self.path == Some(ExecutionPath::Gateway) {
            self.in_gateway.next_reply()
        } else {
            self.pipeline.next_reply()
        }?;
        let Note { spec, is_write, unproven } = self.notes.pop_front().unwrap_or_default();
        executor.server.scripts.on_reply(unproven.as_slice(), &reply);
        Some(Answered { reply, spec, is_write })
    }

    /// Executes the next commands.
    pub(crate) async fn proceed(&mut self, shared: &Shared, executor: &mut Executor) {
        match self.path {
            Some(ExecutionPath::Gateway) => self.in_gateway.proceed(&*shared.core, executor).await,
            _ => self.pipeline.proceed(shared, executor).await,
        }
    }

    /// Tells `executor` the results that later commands depend on, and empties the group.
    pub(crate) fn finish(&mut self, shared: &Shared, executor: &mut Executor) {
        match self.path.take() {
            Some(ExecutionPath::Gateway) => self.in_gateway.finish(shared, executor),
            Some(ExecutionPath::Pipeline { .. }) => self.pipeline.finish(shared, executor),
            None => {}
        }
        self.notes.shrink_to(64);
        self.bytes = 0;
    }
}
