//! Commands that can't join a group: passes each to the module that executes it, and answers the simplest directly.

use std::collections::BTreeMap;

use jumpgate_commands::command::{DataCommand, Fold, check_slots};
use jumpgate_commands::connection::LocalCommand;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::level::needs_upgrade;
use jumpgate_commands::table::Spec;
use jumpgate_commands::{internal, run, scripting};
use jumpgate_requests::lane::{Queued, TIMEOUT};
use jumpgate_types::api::{ClusterStatus, Database, Key, KeySpace};
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply, Step, Words};
use tokio::time::{Instant, timeout};

use super::executor::Executor;
use super::local_draft::{self, Drafted};
use super::pipeline::{Pipeline, route_of};
use super::single_lane::SingleLane;
use super::{cluster, config, describe, gateway_execution, info, listing, no_quorum, persistence};
use crate::access::Grant;
use crate::redis::sentinel::Master;
use crate::redis::{Port, Role, inspection, pubsub};
use crate::shared::clock::micros_now;
use crate::shared::{STATUS_TIMEOUT, Shared};

impl Executor {
    /// Executes a command on keys that no group has taken.
    pub(crate) async fn execute(&mut self, shared: &Shared, mut command: DataCommand) -> Result<Reply, Failure> {
        self.require_level(shared, command.space).await?;
        self.require_command(shared, command.spec, &command.keys).await?;
        match (command.on_keyspace().transpose()?, command.space) {
            (Some(command), KeySpace::Main) => return listing::answer(shared, self, command).await,
            (Some(KeyspaceCommand::FlushAll), _) => return Ok(self.flush_databases(shared).await),
            _ => {}
        }
        let resolved = if command.is_script() { self.resolve(shared, &mut command).await } else { Ok(None) };
        let unproven = match resolved {
            // Answers `NOSCRIPT`. The client then sends the script's text, and the script can still read a surviving
            // copy.
            Err(_)
                if command.spec.has(CommandFlags::BY_DIGEST)
                    && command.space == KeySpace::Main
                    && cluster::is_cut_off(&*shared.core) =>
            {
                None
            }
            resolved => resolved?,
        };
        if command.is_script() && command.call.script.is_none() {
            return Err(run::no_script(command.spec));
        }
        let (key, is_read) = (command.keys.first().cloned(), command.is_read());
        let author = self.author.filter(|_| !is_read && can_name_author(&command));
        let step = match author {
            Some(author) => {
                Step::Exec { watches: Vec::new(), calls: vec![internal::author_call(author), command.call] }
            }
            None => Step::Call(command.call),
        };
        let queued = Queued { step, is_read, is_unproven: unproven.is_some() };
        if command.keys.len() > 1 {
            match check_slots(self.require_cluster(shared).await?, &command.keys) {
                Err(_) if command.spec.has(CommandFlags::COPIES) => {
                    return Ok(gateway_execution::execute(shared, self, &queued.step).await?);
                }
                checked => checked?,
            }
        }
        let reply = match self.execute_step(shared, command.space, key, queued).await? {
            Reply::List(mut replies) if author.is_some() => replies.pop().unwrap_or(Reply::Null),
            reply => reply,
        };
        self.server.scripts.on_reply(unproven.as_slice(), &reply);
        Ok(reply)
    }

    /// Refuses a command on these keys unless the cluster has its level.
    pub(crate) async fn require_command(&mut self, shared: &Shared, spec: &Spec, keys: &[Key]) -> Result<(), Failure> {
        if spec.exists_at_every_level() {
            return Ok(());
        }
        // A node that has just started doesn't know the level yet.
        let has_slots = self.require_cluster(shared).await?;
        // Keys of different hash slots are reported first, because no upgrade mends that mistake.
        spec.check_level(shared.core.level()).or_else(|refusal| check_slots(has_slots, keys).and(Err(refusal)))
    }

    /// Refuses a database unless the cluster has them.
    pub(super) async fn require_level(&mut self, shared: &Shared, space: KeySpace) -> Result<(), Failure> {
        if space != KeySpace::Main {
            self.require_cluster(shared).await?;
            if !shared.core.level().has(Feature::Databases) {
                return Err(needs_upgrade("this port has databases"));
            }
        }
        Ok(())
    }

    /// Executes a step whose keys can change together. `key` is one of the step's keys, if it names any.
    pub(super) async fn execute_step(
        &mut self,
        shared: &Shared,
        space: KeySpace,
        mut key: Option<Key>,
        queued: Queued,
    ) -> Result<Reply, Failure> {
        if !shared.core.level().has(Feature::Runs) {
            // A node that has just started doesn't know the level yet. It would refuse a script's newer commands.
            if queued.step.has_script() && key.is_some() {
                self.require_cluster(shared).await?;
            } else if queued.step.has_script() {
                self.patience.wait_while(shared, || !self.gave_up && shared.core.key_hash().is_none()).await;
            }
            if !shared.core.level().has(Feature::Runs) {
                return Ok(gateway_execution::execute(shared, self, &queued.step).await?);
            }
        }
        if key.is_none() && space == KeySpace::Main {
            // The step names no key, so run it here until it uses one: that key chooses the primary. Nothing has
            // changed up to that point.
            match local_draft::execute(shared, self, &queued.step, BTreeMap::new(), Instant::now() + TIMEOUT).await? {
                Drafted::Done(reply, _) => return Ok(reply),
                Drafted::Needs(needed) => key = Some(needed),
                Drafted::Unsupported(failure) => return Err(failure),
            }
            self.charge.clear();
        }
        Ok(SingleLane::execute(shared, self, route_of(space, &key), queued).await)
    }

    /// `FLUSHALL` empties each database by itself.
    async fn flush_databases(&mut self, shared: &Shared) -> Reply {
        let (call, mut pipeline) = (Words::from_iter(["flushdb"]).into(), Pipeline::default());
        let parts = Database::all().filter_map(|database| DataCommand::of_call(&call, KeySpace::Database(database)));
        pipeline.add_parts(Fold::Ok, parts, true);
        pipeline.reply(shared, self).await
    }

    /// Whether `PING` gets `PONG` at once.
    pub(crate) fn answers_ping(&self, shared: &Shared) -> bool {
        self.port != Port::Standalone || !serves_no_database(shared)
    }

    /// Executes a command that needs no key.
    pub(crate) async fn execute_locally(
        &mut self,
        shared: &Shared,
        caller: Option<&Grant>,
        command: LocalCommand,
    ) -> Result<Reply, Failure> {
        let is_standalone = self.port == Port::Standalone;
        if matches!(command, LocalCommand::Ping(_)) && is_standalone {
            // Libraries check their connections with `PING` in the middle of their work, so it waits as other commands
            // do.
            self.patience.wait_while(shared, || !self.gave_up && serves_no_database(shared)).await;
        }
        match command {
            // So that pools and balancers choose another node.
            LocalCommand::Ping(_) if is_standalone && serves_no_database(shared) => Err(no_quorum()),
            LocalCommand::Ping(None) => Ok(Reply::status("PONG")),
            LocalCommand::Ping(Some(text)) | LocalCommand::Echo(text) => Ok(Reply::Text(text)),
            LocalCommand::Script(args) => self.script(shared, &args).await,
            LocalCommand::Function(args) => Box::pin(self.function(shared, &args)).await,
            LocalCommand::MemoryStats => Box::pin(info::memory_stats(shared, self)).await,
            LocalCommand::Modules => Ok(Reply::List(Vec::new())),
            LocalCommand::Invalid(failure) => Err(failure),
            LocalCommand::Role if self.role == Role::Replica => {
                let Master { host, port, is_known } = Master::for_client(shared, self.peer);
                let state = Reply::fixed(if is_known { "connected" } else { "connect" });
                Ok(Reply::List(vec![
                    Reply::fixed("slave"),
                    Reply::text(host),
                    Reply::number(port),
                    state,
                    Reply::Number(0),
                ]))
            }
            LocalCommand::Role => {
                Ok(Reply::List(vec![Reply::fixed("master"), Reply::Number(0), Reply::List(Vec::new())]))
            }
            LocalCommand::Time => Ok(scripting::time(micros_now())),
            LocalCommand::Wait => {
                let copies = match self.copies {
                    Some(copies) => copies,
                    None => status(shared).await.replicas,
                };
                Ok(Reply::Number(i64::from(copies.saturating_sub(1))))
            }
            LocalCommand::Persistence(command) => persistence::answer(shared, &self.server, command),
            LocalCommand::Process(_) => Err(not_in_transaction()),
            LocalCommand::Info(sections) => Ok(info::answer(shared, self, &sections).await),
            LocalCommand::Config(args) => Box::pin(config::answer(shared, self, &args, self.access.may_write)).await,
            LocalCommand::Slowlog(args) => {
                Box::pin(self.slow_commands(shared, caller.unwrap_or(&Grant::none()), &args)).await
            }
            LocalCommand::Latency(args) => inspection::latency(&args),
            LocalCommand::PubSub(query) => Ok(pubsub::answer(&*shared.core, self.port, &self.access, query).await),
            LocalCommand::Describe(args) => {
                describe::describe(&args, !is_standalone && self.listed_servers(shared).is_some())
            }
            LocalCommand::Cluster(_) if is_standalone => Err(cluster::disabled()),
            LocalCommand::Cluster(args) => cluster::answer(&*shared.core, &shared.options, self.peer, &args),
        }
    }
}

/// Whether `command` is surely one step, so that its key events can name their author.
pub(crate) fn can_name_author(command: &DataCommand) -> bool {
    command.keys.len() == 1 || command.keys.len() > 1 && command.space != KeySpace::Main
}

/// The answer to a command for the process after `MULTI`.
pub(crate) fn not_in_transaction() -> Failure {
    Failure::generic("Command not allowed inside a transaction")
}

async fn status(shared: &Shared) -> ClusterStatus {
    timeout(STATUS_TIMEOUT, shared.core.status()).await.unwrap_or_default()
}

/// Whether this node can't even answer reads at the standalone port.
fn serves_no_database(shared: &Shared) -> bool {
    match shared.options.redis_standalone_reads_without_quorum {
        true => shared.core.key_hash().is_none(),
        false => cluster::is_cut_off(&*shared.core),
    }
}
