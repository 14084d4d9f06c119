//! The state of one client: its permissions, names and transaction.
//!
//! A session parses and checks each command. It executes only commands that change the session itself.
//!
//! ```text
//! arguments ─▶ parse ─▶ authorize ─┬─ in a transaction ─▶ QUEUED
//!                                  └─ otherwise ─▶ executed by the caller
//! ```
//!
//! A transaction after `WATCH` is one step. So it may only use keys that can change together.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate_commands::args::Args;
use jumpgate_commands::command::{self, Command, DataCommand, check_slots};
use jumpgate_commands::connection::{LocalCommand, PersistenceCommand, SessionCommand};
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::glob::literal_prefix;
use jumpgate_commands::keys::crosses_databases;
use jumpgate_commands::keyspace::KeyspaceCommand;
use jumpgate_commands::table::{self, Spec};
use jumpgate_types::api::cause::{ReplyCause, needs_write_role};
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Feature, limits};
use jumpgate_types::redis::{Access, ErrorCode, Failure, Protocol, Reply, TopicKind, Watch};

use super::acl;
use crate::access::{Denied, Grant, Reach, Role};
use crate::redis::execution::{REDIS_VERSION, disabled, not_in_transaction};
use crate::redis::inspection::{Activity, Description, Listed};
use crate::redis::pubsub::names_key_events;
use crate::redis::{self, Port, own_slots};
use crate::service::WriteStop;
use crate::shared::Shared;
use crate::{Guard, LiveSettings, Refused};

/// The longest client name, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The state of a client.
pub(super) struct Session {
    shared: Arc<Shared>,
    guard: Arc<Guard>,
    /// The client's entry in the node's list of clients, which also has the client's names.
    pub(super) listed: Arc<Listed>,
    /// The name of the client's last command.
    pub(super) last_command: &'static str,
    port: Port,
    role: redis::Role,
    /// The key space of the client's commands.
    pub(super) space: KeySpace,
    grant: Option<Grant>,
    /// The [generation](Guard::generation) of the tokens that have confirmed `grant`.
    confirmed_in: Option<u64>,
    pub(super) protocol: Protocol,
    multi: Option<MultiState>,
    /// The most bytes of commands between `MULTI` and `EXEC`.
    multi_bytes_max: usize,
    /// Whether the last `SELECT` was refused. Some libraries ignore the refusal, and believe that they use another
    /// database.
    has_other_database: bool,
    pub(super) watched: Vec<Watch>,
    /// Whether the client has asked for the nodes of hash slots, as only clients of Redis Cluster do.
    understands_redirects: bool,
    /// Whether the client is an HTTP request, which any node serves.
    is_request: bool,
    /// Whether keys have hash slots, as of its last `HELLO` or `WATCH`.
    pub(super) has_hash_slots: bool,
    /// The number of its subscriptions, by [`TopicKind`].
    pub(super) subscriptions: [usize; 3],
    pub(super) replies: ReplyMode,
}

/// Which answers a client wants, by `CLIENT REPLY`. Messages and confirmations of subscriptions always come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyMode {
    On,
    Off,
    /// All answers except that of the next command.
    SkipNext,
    /// All answers except that of the current command.
    Skip,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
struct MultiState {
    commands: Vec<Command>,
    /// Each command's row in the command table.
    specs: Vec<&'static Spec>,
    bytes: usize,
    /// Whether a command was refused.
    is_broken: bool,
    /// Why `EXEC` itself was refused.
    stop: Option<Box<WriteStop>>,
    /// Whether the transaction has a `SELECT 0`.
    selects: bool,
}

/// What to do with a command.
#[derive(Debug)]
pub(super) enum Admission {
    /// Send this answer. The command has this row, if it is known.
    Reply(Option<&'static Spec>, Reply),
    /// The command was queued in the transaction. It has this row, and this many parts.
    Queued(&'static Spec, usize),
    /// Execute the command.
    Execute(&'static Spec, Command),
}

impl Admission {
    /// Whether the command is executed now, and may change a key.
    pub(super) fn may_write(&self) -> bool {
        match self {
            Self::Execute(_, Command::Data(command)) => !command.is_read(),
            other => matches!(other, Self::Execute(_, Command::Session(SessionCommand::Exec))),
        }
    }
}

impl Session {
    pub(super) fn new(
        shared: Arc<Shared>,
        listed: Arc<Listed>,
        (port, role): (Port, redis::Role),
        multi_bytes_max: usize,
    ) -> Self {
        let guard = Arc::clone(&shared.options.guard);
        // Without a tokens file, every client has full access.
        let grant = guard.access().authenticate(None).ok();
        *listed.description() = Description { grant: grant.clone(), ..Description::default() };
        Self {
            shared,
            guard,
            listed,
            last_command: "NULL",
            port,
            role,
            space: if port == Port::Standalone { KeySpace::Database(Database::default()) } else { KeySpace::Main },
            grant,
            confirmed_in: None,
            protocol: Protocol::default(),
            multi: None,
            multi_bytes_max,
            has_other_database: false,
            watched: Vec::new(),
            understands_redirects: false,
            is_request: false,
            has_hash_slots: false,
            subscriptions: [0; 3],
            replies: ReplyMode::On,
        }
    }

    /// Makes this the session of an HTTP request, whose token was checked already. It gets no replies in RESP.
    pub(super) fn begin_request(&mut self, grant: Grant, space: KeySpace) {
        (self.grant, self.space, self.replies) = (Some(grant), space, ReplyMode::Off);
        self.is_request = true;
    }

    /// Whether the client has any permission.
    pub(super) const fn is_authenticated(&self) -> bool {
        self.grant.is_some()
    }

    /// Whether the client has any permission by the tokens that are valid now.
    pub(super) fn is_still_authenticated(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| self.guard.confirm(grant).is_ok()) || self.guard.access().is_open()
    }

    /// Whether the client is an admin by the tokens that are valid now.
    pub(super) fn is_still_admin(&self) -> bool {
        let is_admin = |grant: &Grant| grant.may(Role::Admin).is_ok() && self.guard.confirm(grant).is_ok();
        self.grant.as_ref().is_some_and(is_admin)
    }

    /// Whether the client has begun a transaction in which no command was refused.
    pub(super) fn can_exec(&self) -> bool {
        self.multi.as_ref().is_some_and(|transaction| !transaction.is_broken)
    }

    /// Updates the client's entry in the list of clients. `active` is the time of its last command.
    pub(super) fn describe(&self, active: Instant) {
        self.listed.description().activity = Activity {
            last: Some((self.last_command, active)),
            space: self.space,
            protocol: self.protocol,
            subscriptions: self.subscriptions,
            queued: self.multi.as_ref().map(|transaction| transaction.commands.len()),
            watched: self.watched.len(),
        };
    }

    /// Whether the client may only change its subscriptions. In RESP2 a subscriber couldn't tell other answers from
    /// messages.
    pub(super) fn is_in_subscribed_mode(&self) -> bool {
        self.protocol == Protocol::Resp2 && self.subscriptions != [0; 3]
    }

    /// Whether its token reaches the channel or key of a message.
    ///
    /// # Errors
    /// If that token isn't valid any more.
    pub(super) fn may_receive(&self, name: &[u8]) -> Result<bool, Failure> {
        match self.grant.as_ref().filter(|grant| self.guard.confirm(grant).is_ok()) {
            Some(grant) => Ok(grant.may_key(Role::Read, name).is_ok()),
            None => self.guard.access().is_open().then_some(true).ok_or_else(no_token),
        }
    }

    /// Parses and checks a command that has arrived as `length` bytes, and queues it after `MULTI`.
    #[inline(always)]
    pub(super) fn admit(&mut self, args: Args<'_>, length: usize) -> Admission {
        let args = args.in_space(self.space);
        let Some(spec) = table::find(args.get(0)) else {
            return Admission::Reply(None, self.refuse(command::unknown(args.get(0))));
        };
        self.last_command = spec.name;
        let parsed = if self.is_barred(spec, args) { Err(barred(spec)) } else { command::parse(spec, args) };
        let command = match parsed {
            Ok(command) => command,
            Err(failure) if self.defers(spec, args) => Command::Local(LocalCommand::Invalid(failure)),
            Err(failure) => return self.reject(spec, args, failure),
        };
        if let Err(failure) = self.check(spec, &command) {
            return self.reject(spec, args, failure);
        }
        self.understands_redirects |= self.port == Port::Cluster && asks_for_map(&command);
        // A proxy's `SCAN` lists the keys of all nodes. Tools such as `valkey-cli --memkeys` expect a node to answer for what it has listed.
        self.understands_redirects &= !spec.has(CommandFlags::ENDS_REDIRECTS);
        match self.multi {
            None => Admission::Execute(spec, command),
            Some(_) => self.admit_to_transaction(spec, command, args.count(), length),
        }
    }

    /// Whether a read is executed and answered at once, and the client's token is known to reach its key space.
    pub(super) fn may_read_directly(&self) -> bool {
        self.multi.is_none()
            && self.replies == ReplyMode::On
            && self.subscriptions == [0; 3]
            && self.confirmed_in == Some(self.guard.generation())
            && self.reach().has(self.space)
    }

    /// Whether that token reaches the key with this `name`.
    #[inline]
    pub(super) fn may_read(&self, name: &[u8]) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.may_key(Role::Read, name).is_ok())
    }

    /// Checks that this client may send the command now.
    fn check(&mut self, spec: &Spec, command: &Command) -> Result<(), Failure> {
        self.authorize(command)?;
        self.check_database(spec)?;
        self.check_role(command)?;
        if self.port == Port::Cluster {
            self.check_slot(command)?;
        }
        self.check_disk(command)
    }

    /// Refuses keys of several hash slots, and those of another node, as a node of Redis Cluster does. A proxy serves them, and
    /// redirects only clients that have asked for the map.
    fn check_slot(&self, command: &Command) -> Result<(), Failure> {
        let keys = match command {
            Command::Data(command) => &command.keys[..],
            Command::Session(SessionCommand::Watch(keys)) => keys,
            _ => return Ok(()),
        };
        let is_redis_cluster = own_slots::is_redis_cluster(&self.shared);
        if is_redis_cluster && keys.len() > 1 {
            check_slots(true, keys)?;
        }
        let redirects = if is_redis_cluster {
            // A client would send its transaction to the other node without its `WATCH`.
            !self.is_request && self.watched.is_empty()
        } else {
            self.understands_redirects && self.multi.is_none() && matches!(command, Command::Data(_))
        };
        if redirects && let Some(moved) = own_slots::redirection(&self.shared, self.listed.peer.ip(), keys) {
            return Err(moved);
        }
        Ok(())
    }

    #[cold]
    fn reject(&mut self, spec: &'static Spec, args: Args<'_>, failure: Failure) -> Admission {
        self.has_other_database |= spec.has(CommandFlags::SELECTS_DATABASE)
            && (args.get(1) != b"0" && self.port == Port::Cluster || failure.code == ErrorCode::NoPerm);
        Admission::Reply(Some(spec), self.refuse_command(Some(spec), failure))
    }

    /// Queues a command of so many `words`, unless it concerns the transaction itself.
    fn admit_to_transaction(
        &mut self,
        spec: &'static Spec,
        command: Command,
        words: usize,
        length: usize,
    ) -> Admission {
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
        let refusal = |text| Admission::Reply(Some(spec), Failure::generic(text).into());
        match command {
            Command::Session(Multi) => refusal("MULTI calls can not be nested"),
            Command::Session(Watch(_)) => refusal("WATCH inside MULTI is not allowed"),
            Command::Session(Exec) => {
                // The disk may have failed since the commands were queued.
                if let Some(stop) = self.shared.core.write_stop()
                    && let Some(transaction) = &mut self.multi
                    && transaction.commands.iter().any(surely_writes)
                {
                    transaction.is_broken = true;
                    transaction.stop = Some(Box::new(stop));
                }
                Admission::Execute(spec, command)
            }
            Command::Session(Discard | Quit | Reset) => Admission::Execute(spec, command),
            _ => {
                let parts = if matches!(&command, Command::Data(it) if it.keys.len() == 1) { 1 } else { words };
                match self.queue(spec, command, length) {
                    Ok(()) => Admission::Queued(spec, parts),
                    Err(failure) => Admission::Reply(Some(spec), self.refuse(failure)),
                }
            }
        }
    }

    /// Whether the client is a subscriber that may not send this command.
    #[inline]
    fn is_barred(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.is_in_subscribed_mode() && spec.takes(args.count()) && !spec.has(CommandFlags::ALLOW_SUBSCRIBED)
    }

    /// As in Redis, a wrong argument at the standalone port fails only its own command of a transaction.
    fn defers(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.multi.is_some()
            && self.port == Port::Standalone
            && spec.takes(args.count())
            && !spec.has(CommandFlags::NEVER_QUEUED)
    }

    /// Adds a command to the transaction.
    fn queue(&mut self, spec: &'static Spec, command: Command, length: usize) -> Result<(), Failure> {
        match &command {
            // Since release 0.2.0, a wrong argument refuses the transaction here. Redis would execute the other commands.
            Command::Data(command) if self.port == Port::Cluster => {
                command.check().and_then(|()| goes_with(command, &self.watched, self.has_hash_slots))?;
            }
            Command::Data(command) if command.on_keyspace() == Some(Ok(KeyspaceCommand::FlushAll)) => {
                return Err(crosses_databases("FLUSHALL inside a transaction"));
            }
            Command::Local(LocalCommand::Process(_)) => return Err(not_in_transaction()),
            // The answer to `EXEC` would lack some of the items that it announces.
            Command::Session(SessionCommand::Client(args)) if args[0].eq_ignore_ascii_case(b"reply") => {
                return Err(Failure::generic("CLIENT REPLY inside MULTI is not allowed"));
            }
            // The transaction's keys would be read before the tracking begins.
            Command::Session(SessionCommand::Client(args))
                if args[0].eq_ignore_ascii_case(b"tracking")
                    && args.get(1).is_some_and(|it| it.eq_ignore_ascii_case(b"on")) =>
            {
                return Err(Failure::generic("CLIENT TRACKING ON inside MULTI is not allowed"));
            }
            Command::Session(SessionCommand::Select(space)) if *space != self.space => {
                return Err(crosses_databases("SELECT inside a transaction"));
            }
            _ => {}
        }
        let Some(transaction) = &mut self.multi else { return Ok(()) };
        transaction.bytes += length;
        if transaction.bytes > self.multi_bytes_max {
            return Err(Failure::generic("the transaction is too long"));
        }
        transaction.selects |= matches!(command, Command::Session(SessionCommand::Select(_)));
        if !transaction.is_broken {
            transaction.commands.push(command);
            transaction.specs.push(spec);
        }
        Ok(())
    }

    /// Refuses a `FLUSHDB` that is meant for another database. `FLUSHALL` means database 0, too.
    fn check_database(&self, spec: &Spec) -> Result<(), Failure> {
        let selects = self.multi.as_ref().is_some_and(|transaction| transaction.selects);
        if self.has_other_database && spec.has(CommandFlags::FLUSHES_DATABASE) && !selects {
            let number = self.space.database().map_or(0, Database::number);
            return Err(Failure::generic(format!(
                "this connection's SELECT was refused, so FLUSHDB would empty database {number}; send SELECT {number} if you mean that"
            )));
        }
        Ok(())
    }

    /// Refuses writes at the replica port. A script may run there, and fails at its first write.
    fn check_role(&self, command: &Command) -> Result<(), Failure> {
        let writes = || match command {
            Command::Data(command) => !command.is_read() && !command.is_script(),
            _ => flushes_scripts(command),
        };
        if self.role == redis::Role::Replica && writes() { Err(read_only()) } else { Ok(()) }
    }

    /// Refuses writes while the disk of a lone node has failed. Redis also refuses `PING` then, so that monitors notice.
    fn check_disk(&self, command: &Command) -> Result<(), Failure> {
        if (surely_writes(command) || matches!(command, Command::Local(LocalCommand::Ping(_))))
            && let Some(stop) = self.shared.core.write_stop()
        {
            return Err(stop.failure());
        }
        Ok(())
    }

    /// The error that replaces `failure` at the replica port, or while the disk has failed. A primary knows of neither,
    /// only that a script may not write.
    pub(super) fn explain_denied_write(&self, failure: &Failure) -> Option<Failure> {
        if ReplyCause::of(failure) != Some(ReplyCause::NeedsWriteRole) {
            None
        } else if self.role == redis::Role::Replica {
            Some(read_only())
        } else if self.access().may_write {
            self.shared.core.write_stop().map(|stop| stop.failure())
        } else {
            None
        }
    }

    /// Checks that the client's token is still valid and allows the command.
    fn authorize(&mut self, command: &Command) -> Result<(), Failure> {
        if let Command::Session(
            SessionCommand::Auth(_) | SessionCommand::Hello { .. } | SessionCommand::Quit | SessionCommand::Reset,
        ) = command
        {
            return Ok(());
        }
        if self.confirmed_in != Some(self.guard.generation()) {
            self.confirm_grant();
        }
        let Self { guard, grant: Some(grant), .. } = self else { return Err(no_token()) };
        if let Some(space) = space_used_by(command, self.space) {
            guard.require_space(grant, space).map_err(|reach| Failure::new(ErrorCode::NoPerm, reach.to_string()))?;
        }
        let permission = allowed(grant, command);
        match (guard.require(permission), permission) {
            (Err(_), Err(Denied::Role { needed: Role::Write, held })) => {
                Err(Failure::new(ErrorCode::NoPerm, needs_write_role(&format!("; this one has {held}"))))
            }
            (Err(_), Err(denied)) => Err(Failure::new(ErrorCode::NoPerm, denied.to_string())),
            _ => Ok(()),
        }
    }

    /// Drops the client's grant if its token isn't valid any more.
    #[cold]
    fn confirm_grant(&mut self) {
        let Self { guard, grant, listed, .. } = self;
        let generation = guard.generation();
        if grant.as_ref().is_none_or(|grant| guard.confirm(grant).is_err()) {
            // This counts a missing token, and succeeds if tokens are no longer required.
            *grant = guard.authenticate(listed.peer.ip(), None, false).ok();
            listed.description().grant.clone_from(grant);
        }
        self.confirmed_in = grant.is_some().then_some(generation);
    }

    /// Checks the token of `AUTH` or `HELLO`. A password that is new to this node takes a while.
    pub(super) async fn log_in(&mut self, token: &Blob) -> Result<(), Failure> {
        let login = self.guard.log_in(self.listed.peer.ip(), Some(token), self.grant.is_some());
        match self.guard.decide(login).await {
            Ok(grant) => {
                self.listed.description().grant = Some(grant.clone());
                (self.grant, self.confirmed_in) = (Some(grant), None);
                Ok(())
            }
            Err(Refused::Token(_)) => Err(Failure::new(ErrorCode::WrongPass, "unknown token")),
            Err(Refused::Throttled(_)) => {
                Err(Failure::new(ErrorCode::WrongPass, "too many unknown tokens from this address; wait a minute"))
            }
        }
    }

    /// Executes a command that only changes the session. The caller has passed its token to [`Self::log_in`].
    pub(super) fn change(&mut self, command: SessionCommand) -> Result<Reply, Failure> {
        match command {
            SessionCommand::Hello { protocol, name, .. } => {
                if self.grant.is_none() {
                    return Err(Failure::new(ErrorCode::NoAuth, "HELLO needs a token: HELLO 3 AUTH default TOKEN"));
                }
                if let Some(name) = name {
                    self.listed.description().name = checked_name(&name)?;
                }
                self.protocol = protocol.unwrap_or(self.protocol);
                Ok(self.hello())
            }
            SessionCommand::Client(args) => self.client(&args),
            SessionCommand::Acl(args) => acl::answer(&self.guard.access(), &self.grant(), &args),
            SessionCommand::Redirect if self.port == Port::Standalone => Err(disabled()),
            SessionCommand::Select(space) => {
                (self.space, self.has_other_database) = (space, false);
                Ok(Reply::OK)
            }
            SessionCommand::Multi => {
                self.multi = Some(MultiState::default());
                Ok(Reply::OK)
            }
            SessionCommand::Discard => {
                self.multi.take().ok_or_else(|| Failure::generic("DISCARD without MULTI"))?;
                self.watched.clear();
                Ok(Reply::OK)
            }
            SessionCommand::Unwatch => {
                self.watched.clear();
                Ok(Reply::OK)
            }
            SessionCommand::Reset => {
                *self = Self::new(
                    Arc::clone(&self.shared),
                    Arc::clone(&self.listed),
                    (self.port, self.role),
                    self.multi_bytes_max,
                );
                Ok(Reply::status("RESET"))
            }
            _ => Ok(Reply::OK),
        }
    }

    /// Refuses a command, and with it the transaction.
    pub(super) fn refuse(&mut self, failure: Failure) -> Reply {
        if let Some(transaction) = &mut self.multi {
            (transaction.is_broken, transaction.commands, transaction.specs) = (true, Vec::new(), Vec::new());
        }
        failure.into()
    }

    /// The same for a command with the row `spec`. As in Redis, a refused `EXEC` ends the transaction. Otherwise the client's later
    /// writes would only be queued.
    pub(super) fn refuse_command(&mut self, spec: Option<&Spec>, failure: Failure) -> Reply {
        if !spec.is_some_and(|spec| spec.has(CommandFlags::ENDS_TRANSACTION)) || self.is_request {
            return self.refuse(failure);
        }
        (self.multi, self.watched) = (None, Vec::new());
        let why = if failure.code == ErrorCode::Generic { failure.detail } else { failure.to_string().into() };
        Failure::new(ErrorCode::ExecAbort, format!("Transaction discarded because of: {why}")).into()
    }

    /// The client's permissions.
    pub(super) fn grant(&self) -> Grant {
        self.grant.clone().unwrap_or_else(Grant::none)
    }

    /// The same without a copy; `None` before the client has logged in.
    pub(super) const fn login(&self) -> Option<&Grant> {
        self.grant.as_ref()
    }

    /// The key spaces that the client's token reaches.
    pub(super) fn reach(&self) -> Reach {
        self.grant.as_ref().map_or(Reach::NOTHING, Grant::reach)
    }

    /// The client's permissions in the form that a run carries to its primary.
    pub(super) fn access(&self) -> Access {
        let mut access = self.grant.as_ref().map_or_else(|| Grant::none().to_access(), Grant::to_access);
        if self.shared.core.level().has(Feature::ChannelScopes) {
            access.scope = self.reach().channel_scope(self.space);
        }
        if self.role == redis::Role::Replica { Access { may_write: false, may_flush: false, ..access } } else { access }
    }

    /// The patience in `settings` that holds for this client.
    pub(super) fn patience(&self, settings: &LiveSettings) -> Option<Duration> {
        settings.patience_of(self.grant.as_ref())
    }

    /// The commands of the transaction, unless one was refused.
    pub(super) fn queued_commands(&mut self) -> Option<&mut [Command]> {
        self.multi
            .as_mut()
            .filter(|transaction| !transaction.is_broken)
            .map(|transaction| &mut transaction.commands[..])
    }

    /// Ends the transaction and returns its commands with their rows.
    pub(super) fn take_transaction(&mut self) -> Result<(Vec<&'static Spec>, Vec<Command>), Failure> {
        let transaction = self.multi.take().ok_or_else(|| Failure::generic("EXEC without MULTI"))?;
        if transaction.is_broken {
            self.watched.clear();
            let detail = match transaction.stop {
                Some(stop) => format!("Transaction discarded because of: {}", stop.failure()),
                None => "Transaction discarded because of previous errors.".to_owned(),
            };
            return Err(Failure::new(ErrorCode::ExecAbort, detail));
        }
        Ok((transaction.specs, transaction.commands))
    }

    /// Those of `keys` that aren't watched yet. All watched keys must be able to change together.
    pub(super) fn may_watch(&self, keys: Vec<Key>) -> Result<Vec<Key>, Failure> {
        let known: BTreeSet<&Key> = self.watched.iter().map(|watched| &watched.key).collect();
        check_slots(self.has_hash_slots, keys.iter().chain(known.iter().copied()))?;
        let new: BTreeSet<&Key> = keys.iter().filter(|key| !known.contains(key)).collect();
        // One key too many makes `EXEC` fail, so further ones needn't be kept.
        Ok(new.into_iter().take((limits::RUN_KEYS_MAX + 1).saturating_sub(known.len())).cloned().collect())
    }

    fn hello(&self) -> Reply {
        let version = if self.protocol == Protocol::Resp3 { 3 } else { 2 };
        let facts = [
            ("server", Reply::fixed(self.shared.options.redis_server_name)),
            ("version", Reply::fixed(REDIS_VERSION)),
            ("proto", Reply::Number(version)),
            ("id", Reply::number(self.listed.number)),
            (
                "mode",
                Reply::fixed(if self.has_hash_slots && self.port == Port::Cluster { "cluster" } else { "standalone" }),
            ),
            ("role", Reply::fixed(if self.role == redis::Role::Replica { "replica" } else { "master" })),
            ("modules", Reply::List(Vec::new())),
        ];
        Reply::Map(facts.into_iter().map(|(name, value)| (Reply::fixed(name), value)).collect())
    }

    /// The parts of `CLIENT` that libraries use when they connect.
    fn client(&mut self, args: &[Blob]) -> Result<Reply, Failure> {
        let text =
            |nth: usize| args.get(nth).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
        let subcommand = text(0).to_ascii_uppercase();
        match (subcommand.as_str(), args.len()) {
            ("ID", 1) => Ok(Reply::number(self.listed.number)),
            ("GETNAME", 1) => {
                let name = self.listed.description().name.clone();
                Ok(if name.is_empty() { Reply::Null } else { Reply::text(name) })
            }
            ("SETNAME", 2) => {
                self.listed.description().name = checked_name(&text(1))?;
                Ok(Reply::OK)
            }
            ("SETINFO", 3) => {
                let place = match text(1).to_ascii_uppercase().as_str() {
                    "LIB-NAME" => 0,
                    "LIB-VER" => 1,
                    other => return Err(Failure::generic(format!("unrecognized option '{other}'"))),
                };
                self.listed.description().library[place] = checked_name(&text(2))?;
                Ok(Reply::OK)
            }
            ("REPLY", 2) => {
                self.replies = match (text(1).to_ascii_uppercase().as_str(), self.replies) {
                    ("ON", _) => ReplyMode::On,
                    ("OFF", _) | ("SKIP", ReplyMode::Off) => ReplyMode::Off,
                    ("SKIP", _) => ReplyMode::SkipNext,
                    _ => return Err(Failure::syntax()),
                };
                Ok(Reply::OK)
            }
            ("INFO", 1) => Ok(Reply::text(self.listed.line())),
            // These features don't exist, so there is nothing to switch.
            ("NO-EVICT" | "NO-TOUCH", 2) | ("UNPAUSE", 1) => Ok(Reply::OK),
            ("PAUSE", _) => Err(Failure::generic(
                "unknown subcommand: no client can pause a cluster; `jumpgate node drain` moves a node's work to the others",
            )),
            _ => Err(Failure::generic(
                "unknown subcommand or wrong number of arguments; there are CACHING, GETNAME, GETREDIR, ID, INFO, KILL, LIST, REPLY, SETINFO, SETNAME, TRACKING, TRACKINGINFO and UNBLOCK",
            )),
        }
    }
}

/// The answer to a client that has shown no valid token.
pub(super) fn no_token() -> Failure {
    Failure::new(ErrorCode::NoAuth, "Authentication required: send AUTH with a token")
}

/// Libraries compare this text.
fn read_only() -> Failure {
    Failure::new(ErrorCode::Custom, "READONLY You can't write against a read only replica.")
}

/// `CLIENT LIST` separates names by spaces.
fn checked_name(name: &str) -> Result<String, Failure> {
    let is_word = name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_word {
        Ok(name.to_owned())
    } else {
        Err(Failure::generic("names have no spaces, newlines or special characters"))
    }
}

fn asks_for_map(command: &Command) -> bool {
    match command {
        Command::Session(SessionCommand::Redirect) => true,
        Command::Local(LocalCommand::Cluster(args)) => {
            let asks = |word: &Vec<u8>| {
                [&b"slots"[..], b"shards", b"nodes"].iter().any(|known| word.eq_ignore_ascii_case(known))
            };
            args.first().is_some_and(asks)
        }
        _ => false,
    }
}

/// Whether the command can be done together with a check of the watched keys.
fn goes_with(command: &DataCommand, watched: &[Watch], has_hash_slots: bool) -> Result<(), Failure> {
    // All watched keys can change together, so the first stands for the others.
    let Some(watched) = watched.first() else { return Ok(()) };
    if command.on_keyspace().is_some() {
        return Err(Failure::new(ErrorCode::CrossSlot, "after WATCH, a transaction can't have commands on all keys"));
    }
    check_slots(has_hash_slots, command.keys.iter().chain([&watched.key]))
}

/// Whether Redis counts `command` as a write to its files before it runs. Scripts and messages are none.
#[inline]
fn surely_writes(command: &Command) -> bool {
    match command {
        Command::Data(command) => !command.is_read() && !command.is_script() && !command.spec.publishes(),
        Command::Local(LocalCommand::Function(args)) => args.first().is_some_and(|subcommand| {
            [&b"load"[..], b"delete", b"flush", b"restore"].iter().any(|name| subcommand.eq_ignore_ascii_case(name))
        }),
        _ => false,
    }
}

/// Whether `command` is `SCRIPT FLUSH`.
#[inline]
fn flushes_scripts(command: &Command) -> bool {
    matches!(command, Command::Local(LocalCommand::Script(args)) if args.first().is_some_and(|it| it.eq_ignore_ascii_case(b"flush")))
}

/// The key space that `command` uses while `selected` is the client's. A message uses none: it has its client's scope.
#[inline]
fn space_used_by(command: &Command, selected: KeySpace) -> Option<KeySpace> {
    match command {
        Command::Data(command) if command.spec.publishes() => None,
        Command::Data(_) | Command::Session(SessionCommand::Watch(_) | SessionCommand::Exec) => Some(selected),
        Command::Session(SessionCommand::Select(space)) => Some(*space),
        // All key spaces share the loaded scripts.
        _ if flushes_scripts(command) => Some(KeySpace::Main),
        Command::Local(_) | Command::Session(_) => None,
    }
}

/// Checks what a command names. The primary checks the keys that a script uses besides.
fn allowed(grant: &Grant, command: &Command) -> Result<(), Denied> {
    match command {
        Command::Data(command) if command.spec.publishes() => grant.may_key(Role::Write, command.args().get(1)),
        Command::Data(command) => match command.on_keyspace() {
            Some(Ok(KeyspaceCommand::Flush)) => grant.may_flush(),
            Some(_) if command.spec.is_write() => grant.may_below(Role::Admin, b""),
            Some(parsed) => parsed.map_or(Ok(()), |command| grant.may_below(Role::Read, &command.prefix())),
            None => {
                let role = if command.is_read() { Role::Read } else { Role::Write };
                command.keys.iter().try_for_each(|key| grant.may_key(role, key.name()))
            }
        },
        Command::Session(SessionCommand::Watch(keys)) => {
            keys.iter().try_for_each(|key| grant.may_key(Role::Read, key.name()))
        }
        Command::Session(SessionCommand::Subscriptions(change)) if change.subscribes => {
            change.names.iter().try_for_each(|name| match change.kind {
                // A subscriber gets only the events of the keys that its token reaches.
                kind if names_key_events(kind, name) => grant.may(Role::Read),
                TopicKind::Pattern => grant.may_below(Role::Read, &literal_prefix(name)),
                _ => grant.may_key(Role::Read, name),
            })
        }
        _ if flushes_scripts(command) => grant.may(Role::Write),
        Command::Local(LocalCommand::Persistence(
            PersistenceCommand::BgSave { .. } | PersistenceCommand::BgRewriteAof,
        )) => grant.may(Role::Admin),
        Command::Local(LocalCommand::Process(_)) => grant.may(Role::Admin),
        // These show the commands of all tokens, or end their connections.
        Command::Local(LocalCommand::Slowlog(_)) | Command::Session(SessionCommand::Monitor) => grant.may(Role::Admin),
        Command::Session(SessionCommand::Client(args)) if args[0].eq_ignore_ascii_case(b"kill") => {
            grant.may(Role::Admin)
        }
        Command::Local(_) | Command::Session(_) => Ok(()),
    }
}

/// The refusal for a subscriber. Libraries compare its text.
#[cold]
fn barred(spec: &Spec) -> Failure {
    Failure::generic(format!(
        "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
        spec.name
    ))
}
