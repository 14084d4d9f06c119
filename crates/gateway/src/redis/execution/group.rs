//! Commands on keys that have arrived together. They share a [`SingleLane`] as long as they can, and otherwise become a
//! [`Pipeline`]. If the node knows no cluster yet, or the cluster is below level 3, [`gateway_execution`] takes them.

use std::collections::VecDeque;

use jumpgate_commands::command::DataCommand;
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::table::{Handler, Spec};
use jumpgate_requests::lane::{Queued, STEPS_MAX};
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Feature, Level};
use jumpgate_types::redis::{Digest, Reply, Step};

use super::cluster::has_hash_slots;
use super::executor::Executor;
use super::gateway_execution;
use super::pipeline::{Pipeline, has_one_lane, needs_parts, route_of, share_lane};
use super::single_lane::SingleLane;
use crate::service::Core;
use crate::shared::Shared;
use crate::telemetry::traffic::Verb;

/// Limits of a group: parts, bytes of commands, and bytes that they announce to build.
pub(crate) const GROUP_PARTS_MAX: usize = 1000;
pub(crate) const GROUP_BYTES_MAX: usize = 1 << 20;
const GROUP_ANNOUNCED_BYTES_MAX: usize = 16 << 20;
/// A long group with one lane has as many steps as one request, and this many answers, of which most may be `QUEUED`.
const LONG_GROUP_ANSWERS_MAX: usize = 4 * STEPS_MAX;
/// An empty group keeps the memory for this many commands.
const COMMANDS_KEPT: usize = 64;

/// Commands and their progress.
#[derive(Default)]
pub(crate) struct Group {
    path: Path,
    /// It stays between groups, for its memory.
    single: SingleLane,
    /// Each command whose answer isn't taken yet.
    notes: VecDeque<Note>,
    /// How many of them have brought their answer.
    immediate: usize,
    /// The size of the commands.
    bytes: usize,
    /// Whether the node has memory to spare for the commands.
    pub(crate) may_be_long: bool,
    /// Whether a transaction or `PING` has joined. Later commands then must not run beside earlier ones in another lane.
    pub(crate) keeps_order: bool,
}

/// What executes the commands. The first command chooses it.
#[derive(Default)]
enum Path {
    #[default]
    Undecided,
    SingleLane(Cluster),
    Pipeline(Cluster, Box<Pipeline>),
    Gateway(Box<gateway_execution::Group>),
}

/// The cluster as the group's first command has found it.
#[derive(Clone, Copy)]
struct Cluster {
    has_slots: bool,
    level: Level,
}

enum Note {
    Command {
        spec: &'static Spec,
        is_write: bool,
        /// The command's script, if this gateway has never seen that script end.
        unproven: Option<Digest>,
    },
    /// `EXEC`, and the commands that were queued for it.
    Transaction { spec: &'static Spec, is_write: bool, queued: Vec<&'static Spec> },
    /// It has its command's row unless that command is counted already.
    Immediate(Option<&'static Spec>, Reply),
}

/// An answer, and the command that it is for.
pub(crate) struct Answered {
    pub(crate) reply: Reply,
    /// `None` if the command was refused or queued.
    pub(crate) spec: Option<&'static Spec>,
    pub(crate) is_write: bool,
    pub(crate) verb: Verb,
    /// For `EXEC`, the command of each item of the answer.
    pub(crate) queued: Vec<&'static Spec>,
}

impl Group {
    pub(crate) fn is_done(&self) -> bool {
        self.notes.is_empty()
    }

    /// Whether the gateway executes the commands itself, because the node knows no cluster yet, or one below level 3.
    pub(crate) const fn is_executed_in_gateway(&self) -> bool {
        matches!(self.path, Path::Gateway(_))
    }

    /// The number of commands and parts.
    pub(crate) fn len(&self) -> usize {
        match &self.path {
            Path::Undecided | Path::SingleLane(_) => 2 * self.notes.len() - self.immediate,
            Path::Pipeline(_, pipeline) => self.immediate + pipeline.len(),
            Path::Gateway(group) => self.immediate + group.len(),
        }
    }

    /// Whether the group must be executed before another command is added.
    pub(crate) fn is_full(&self) -> bool {
        let has_room_in_lane = || {
            self.may_be_long
                && matches!(self.path, Path::SingleLane(_))
                && self.notes.len() < LONG_GROUP_ANSWERS_MAX.min(self.immediate + STEPS_MAX)
        };
        self.len() >= GROUP_PARTS_MAX && !has_room_in_lane()
            || self.bytes >= GROUP_BYTES_MAX
            || matches!(&self.path, Path::Gateway(group) if group.announced_bytes() >= GROUP_ANNOUNCED_BYTES_MAX)
    }

    /// Whether `command` may run beside these without a visible change of order.
    pub(crate) fn may_go_with(&self, command: &DataCommand) -> bool {
        let lane = &self.single.lane;
        match &self.path {
            Path::Undecided => true,
            Path::SingleLane(Cluster { has_slots, level }) => {
                let channel = command.channel_key(*level);
                lane.is_done()
                    || !lane.may_write() && command.is_read()
                    || command.keys.iter().chain(&channel).all(|key| share_lane(key, lane.key(), *has_slots))
            }
            Path::Pipeline(cluster, pipeline) => pipeline.may_go_with(command, cluster.has_slots, cluster.level),
            Path::Gateway(group) => group.may_go_with(command),
        }
    }

    /// Whether a command in a database has changed a key, may have, or still may.
    pub(crate) fn may_write(&self) -> bool {
        match &self.path {
            Path::SingleLane(_) => self.single.lane.may_write(),
            Path::Pipeline(_, pipeline) => pipeline.may_write(),
            Path::Undecided | Path::Gateway(_) => false,
        }
    }

    /// Adds a command with an immediate answer.
    pub(crate) fn add_reply(&mut self, reply: Reply) {
        self.notes.push_back(Note::Immediate(None, reply));
        self.immediate += 1;
    }

    /// Adds a command that the connection has executed itself.
    pub(crate) fn add_keyless(&mut self, spec: &'static Spec, reply: Reply) {
        self.keeps_order |= !matches!(self.path, Path::Undecided);
        self.notes.push_back(Note::Immediate(Some(spec), reply));
        self.immediate += 1;
    }

    /// Whether a transaction with the key `route` can join: all commands so far have its lane.
    pub(crate) fn takes_transaction(&mut self, core: &dyn Core, route: &Key) -> bool {
        match (&self.path, self.cluster(core)) {
            (Path::Undecided, Some(cluster)) => self.pipeline_for(cluster, route, false).is_none(),
            (Path::SingleLane(cluster), _) => share_lane(route, self.single.lane.key(), cluster.has_slots),
            _ => false,
        }
    }

    /// Adds a transaction that it [takes](Self::takes_transaction), with the rows of `EXEC` and of its commands.
    pub(crate) fn add_transaction(&mut self, spec: &'static Spec, queued: Vec<&'static Spec>, step: Queued) {
        self.notes.push_back(Note::Transaction { spec, is_write: !step.is_read, queued });
        self.bytes += step.step.bytes();
        self.keeps_order = true;
        self.single.lane.push(step);
    }

    /// The cluster, if its primaries execute the commands.
    #[inline]
    fn cluster(&self, core: &dyn Core) -> Option<Cluster> {
        match &self.path {
            Path::Undecided => has_hash_slots(core)
                .map(|has_slots| Cluster { has_slots, level: core.level() })
                .filter(|cluster| cluster.level.has(Feature::Runs)),
            Path::SingleLane(cluster) | Path::Pipeline(cluster, _) => Some(*cluster),
            Path::Gateway(_) => None,
        }
    }

    /// Adds a command. Returns the command if it must be executed by itself, after the group.
    #[inline(always)]
    pub(crate) fn add(
        &mut self,
        core: &dyn Core,
        executor: &Executor,
        mut command: DataCommand,
    ) -> Option<DataCommand> {
        let (spec, is_write, bytes) = (command.spec, !command.is_read(), command.call.words.bytes().len());
        let mut unproven = None;
        match (self.cluster(core), spec.handler) {
            (None, Handler::Edit(_) | Handler::Each(..))
                if command.space == KeySpace::Main && spec.exists_at_every_level() =>
            {
                self.add_in_gateway(&command);
            }
            (Some(cluster), handler) if spec.level <= cluster.level => {
                let can_join = match handler {
                    Handler::Edit(_) | Handler::Each(..) => true,
                    Handler::Keyspace(_) if command.on_keyspace() == Some(Ok(KeyspaceCommand::FlushAll)) => false,
                    _ if spec.publishes() && self.has_lane_named_by(&command, cluster) => false,
                    _ => has_one_lane(&command, cluster.has_slots) && command.wants().is_none(),
                };
                if !can_join || command.is_script() && !executor.resolve_at_once(&mut command, &mut unproven) {
                    return Some(command);
                }
                self.add_for_primary(cluster, command, unproven.is_some());
            }
            _ => return Some(command),
        }
        self.notes.push_back(Note::Command { spec, is_write, unproven });
        self.bytes += bytes;
        None
    }

    /// Whether the message of `publish` could overtake the change of a key that has the name of its channel.
    fn has_lane_named_by(&self, publish: &DataCommand, Cluster { has_slots, level }: Cluster) -> bool {
        let named = Key::in_space(publish.space, publish.args().get(1)).ok().zip(publish.channel_key(level));
        named.filter(|(key, route)| !share_lane(key, route, has_slots)).is_some_and(|(key, _)| match &self.path {
            Path::SingleLane(_) => share_lane(&key, self.single.lane.key(), has_slots),
            Path::Pipeline(_, pipeline) => pipeline.has_lane_of(&key, has_slots),
            Path::Undecided | Path::Gateway(_) => false,
        })
    }

    #[cold]
    fn add_in_gateway(&mut self, command: &DataCommand) {
        if !self.is_executed_in_gateway() {
            self.path = Path::Gateway(Box::default());
        }
        if let Path::Gateway(group) = &mut self.path {
            group.add(command);
        }
    }

    #[inline(always)]
    fn add_for_primary(&mut self, cluster: Cluster, command: DataCommand, is_unproven: bool) {
        let Cluster { has_slots, level } = cluster;
        let other_route =
            command.keys.is_empty().then(|| command.channel_key(level).unwrap_or_else(|| route_of(command.space, [])));
        let route = other_route.as_ref().unwrap_or_else(|| &command.keys[0]);
        match self.pipeline_for(cluster, route, needs_parts(&command, has_slots, level)) {
            Some(pipeline) => pipeline.add(command, has_slots, level, is_unproven),
            None => self.single.lane.push(Queued {
                is_read: command.is_read(),
                step: Step::Call(command.call),
                is_unproven,
            }),
        }
    }

    /// Chooses the path for a further command with the key `route`. `None` stands for the single lane.
    #[inline]
    fn pipeline_for(&mut self, cluster: Cluster, route: &Key, has_parts: bool) -> Option<&mut Pipeline> {
        let is_first = matches!(self.path, Path::Undecided);
        if is_first {
            self.single.lane.reset(route.clone());
            self.path = Path::SingleLane(cluster);
        }
        if matches!(self.path, Path::SingleLane(_))
            && (has_parts || !is_first && !share_lane(route, self.single.lane.key(), cluster.has_slots))
        {
            let pipeline = Pipeline::beginning_with(std::mem::take(&mut self.single).lane, cluster.has_slots);
            self.path = Path::Pipeline(cluster, Box::new(pipeline));
        }
        if let Path::Pipeline(_, pipeline) = &mut self.path { Some(pipeline) } else { None }
    }

    /// The answer to the next command, if it is ready.
    #[inline]
    pub(crate) fn next_reply(&mut self, executor: &Executor) -> Option<Answered> {
        let reply = match (self.notes.front_mut()?, &mut self.path) {
            (Note::Immediate(_, reply), _) => std::mem::replace(reply, Reply::Null),
            (_, Path::Undecided | Path::SingleLane(_)) => self.single.lane.poll_reply()?,
            (_, Path::Pipeline(_, pipeline)) => pipeline.next_reply()?,
            (_, Path::Gateway(group)) => group.next_reply()?,
        };
        Some(match self.notes.pop_front()? {
            Note::Command { spec, is_write, unproven } => {
                if let Some(digest) = unproven {
                    executor.server.scripts.on_reply(&[digest], &reply);
                }
                let verb = if is_write { Verb::Put } else { Verb::Get };
                Answered { reply, spec: Some(spec), is_write, verb, queued: Vec::new() }
            }
            Note::Transaction { spec, is_write, queued } => {
                Answered { reply, spec: Some(spec), is_write, verb: Verb::Put, queued }
            }
            Note::Immediate(spec, _) => {
                self.immediate -= 1;
                let verb = if spec.is_some() { Verb::Other } else { Verb::Get };
                Answered { reply, spec, is_write: false, verb, queued: Vec::new() }
            }
        })
    }

    /// Executes the next commands.
    pub(crate) async fn proceed(&mut self, shared: &Shared, executor: &mut Executor) {
        match &mut self.path {
            Path::Undecided | Path::SingleLane(_) => self.single.proceed(shared, executor).await,
            Path::Pipeline(_, pipeline) => Box::pin(pipeline.proceed(shared, executor)).await,
            Path::Gateway(group) => Box::pin(group.proceed(&*shared.core, executor)).await,
        }
    }

    /// Tells `executor` the results that later commands depend on, and empties the group.
    pub(crate) fn finish(&mut self, shared: &Shared, executor: &mut Executor) {
        match std::mem::take(&mut self.path) {
            Path::Undecided => {}
            Path::SingleLane(_) => self.single.finish(shared, executor),
            Path::Pipeline(_, pipeline) => pipeline.finish(shared, executor),
            Path::Gateway(mut group) => group.finish(shared, executor),
        }
        if self.notes.capacity() > COMMANDS_KEPT {
            self.notes = VecDeque::new();
        }
        self.bytes = 0;
        self.may_be_long = false;
        self.keeps_order = false;
    }
}
