//! `WATCH` and `EXEC`.
//!
//! The commands of an `EXEC` are one atomic step if their keys can change together. Otherwise they are refused. Only a proxy
//! runs them one by one, if they are basic commands.

use jumpgate_commands::command::{Command, DataCommand, check_slots};
use jumpgate_commands::connection::LocalCommand;
use jumpgate_commands::internal;
use jumpgate_commands::keys::crosses_databases;
use jumpgate_requests::lane::Queued;
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Feature, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Seen, Step, Watch};

use super::executor::Executor;
use super::gateway_execution::compat;
use super::pipeline::route_of;
use super::{cluster, not_tried};
use crate::redis::own_slots;
use crate::shared::Shared;

impl Executor {
    /// Notes the state of `keys`, which can change together.
    pub(crate) async fn watch(&mut self, shared: &Shared, keys: Vec<Key>) -> Result<Vec<Watch>, Failure> {
        let Some(first) = keys.first().cloned() else { return Ok(Vec::new()) };
        self.require_level(shared, first.space()).await?;
        let queued = Queued { step: Step::Watch(keys.clone()), is_read: true, is_unproven: false };
        match self.execute_step(shared, first.space(), Some(first), queued).await? {
            Reply::List(seen) => {
                Ok(keys.into_iter().zip(&seen).map(|(key, it)| Watch { key, seen: Seen::of_reply(it) }).collect())
            }
            Reply::Error(failure) => Err(failure),
            _ => Err(Failure::generic("internal error")),
        }
    }

    /// Whether [`Self::exec`] takes these commands. Otherwise the caller runs them one after another.
    pub(crate) async fn is_atomic(
        &mut self,
        shared: &Shared,
        commands: &[Command],
        watches: &[Watch],
    ) -> Result<bool, Failure> {
        if self.gave_up {
            return Err(not_tried());
        }
        let data: Vec<&DataCommand> = commands.iter().filter_map(as_data).collect();
        let Some(space) = data.first().map(|command| command.space) else { return Ok(!watches.is_empty()) };
        if space != KeySpace::Main || !watches.is_empty() {
            return Ok(true);
        }
        let has_slots = self.require_cluster(shared).await?;
        let level = shared.core.level();
        data.iter().try_for_each(|command| command.spec.check_level(level))?;
        // A transaction that only publishes is one step if all its channels have one hash slot.
        if let Some(channels) = data.iter().map(|command| command.channel_key(level)).collect::<Option<Vec<Key>>>() {
            return Ok(check_slots(has_slots, &channels).is_ok());
        }
        let together = match data.iter().any(|command| command.on_keyspace().is_some()) {
            true => Err(Failure::new(
                ErrorCode::CrossSlot,
                "this transaction can't have commands on all keys, except at the port of `redis_standalone`",
            )),
            false => check_slots(has_slots, data.iter().flat_map(|command| &command.keys)),
        };
        match together {
            Ok(()) => Ok(level.has(Feature::Runs) || compat::is_atomic(&data, has_slots)),
            Err(failure) if self.is_over_http || own_slots::is_redis_cluster(shared) => Err(failure),
            Err(failure) if data.iter().any(|command| command.is_script() || !command.spec.exists_at_every_level()) => {
                Err(failure)
            }
            Err(_) => {
                shared.options.traffic.redis.split_transactions.add();
                Ok(false)
            }
        }
    }

    /// A transaction without watches as a step of a group, with a key of its lane. `None` if it needs [`Self::exec`] or isn't
    /// atomic. Below level 6 a primary would merge the changes of several transactions, and the feed would miss some.
    pub(crate) fn step_for_group(&self, shared: &Shared, commands: &mut [Command]) -> Option<(Key, Queued)> {
        let level = Some(shared.core.level())
            .filter(|level| level.has(Feature::PipelinedTransactions) && !self.refuses_reads(shared))?;
        for command in &mut *commands {
            let Command::Data(command) = command else { return None };
            let mut unproven = None;
            let is_known = !command.is_script() || self.resolve_at_once(command, &mut unproven) && unproven.is_none();
            if !is_known || command.spec.level > level || command.on_keyspace().is_some() {
                return None;
            }
        }
        let data = || commands.iter().filter_map(as_data);
        let keys = || data().flat_map(|command| &command.keys);
        let space = data().next()?.space;
        if space == KeySpace::Main {
            keys().next()?;
            check_slots(cluster::has_hash_slots(&*shared.core)?, keys()).ok()?;
        }
        let step = Step::Exec { watches: Vec::new(), calls: data().map(|command| command.call.clone()).collect() };
        Some((route_of(space, keys()), Queued { step, is_read: data().all(DataCommand::is_read), is_unproven: false }))
    }

    /// Does all commands on keys or none. Returns their answers; `None` if a watched key has changed.
    pub(crate) async fn exec(
        &mut self,
        shared: &Shared,
        commands: &mut [Command],
        watches: Vec<Watch>,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        if watches.len() > limits::RUN_KEYS_MAX {
            return Err(Failure::generic(format!("at most {} keys can be watched", limits::RUN_KEYS_MAX)));
        }
        let mut unproven = Vec::new();
        for command in &mut *commands {
            match command {
                Command::Data(command) if command.is_script() => unproven.extend(self.resolve(shared, command).await?),
                // A later command may name the script. Loading it again for the answer does no harm.
                Command::Local(LocalCommand::Script(args))
                    if args.first().is_some_and(|it| it.eq_ignore_ascii_case(b"load")) =>
                {
                    let _ = self.script(shared, args).await;
                }
                _ => {}
            }
        }
        let data = || commands.iter().filter_map(as_data);
        let mut spaces = watches.iter().map(|watch| watch.key.space()).chain(data().map(|command| command.space));
        let space = spaces.next().unwrap_or_default();
        if spaces.any(|other| other != space) {
            return Err(crosses_databases("a transaction with its watched keys"));
        }
        self.require_level(shared, space).await?;
        let level = shared.core.level();
        data().try_for_each(|command| command.spec.check_level(level))?;
        let key =
            watches.iter().map(|watch| &watch.key).chain(data().flat_map(|command| &command.keys)).next().cloned();
        let is_read = data().all(DataCommand::is_read);
        let author = self.author.filter(|_| !is_read && key.is_some()).map(internal::author_call);
        let own_calls = usize::from(author.is_some());
        let step = Step::Exec { watches, calls: author.into_iter().chain(data().map(|it| it.call.clone())).collect() };
        let queued = Queued { step, is_read, is_unproven: !unproven.is_empty() };
        let reply = self.execute_step(shared, space, key, queued).await?;
        self.server.scripts.on_reply(&unproven, &reply);
        match reply {
            Reply::List(replies) => Ok(Some(replies.into_iter().skip(own_calls).collect())),
            Reply::Error(failure) => Err(failure),
            _ => Ok(None),
        }
    }
}

const fn as_data(command: &Command) -> Option<&DataCommand> {
    if let Command::Data(command) = command { Some(command) } else { None }
}
