//! The state of one client: its permissions, names and transaction.
//!
//! A session parses and checks each command. It executes only commands that change the session itself.
//!
//! ```text
//! arguments ─▶ parse ─▶ authorize ─┬─ in a transaction ─▶ QUEUED
//!                                  └─ otherwise ─▶ executed by the caller
//! ```
//!
//! A transaction after `WATCH` is one compare-and-set. So it may only use keys that can change together.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use jumpgate_commands::args::Args;
use jumpgate_commands::command::{Command, LocalCommand, SessionCommand, StoreCommand, parse};
use jumpgate_commands::edit::Edit;
use jumpgate_commands::glob;
use jumpgate_commands::table::Entry;
use jumpgate_commands::transaction::{Transaction, Transfer, check_slots};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Protocol, Reply};

use crate::access::{Denied, Grant, Role};
use crate::redis::execution::{REDIS_VERSION, Watched};
use crate::{Guard, Refused};

/// The longest client name, in bytes.
const NAME_BYTES_MAX: usize = 256;

/// The state of a client.
pub(super) struct Session {
    guard: Arc<Guard>,
    peer: SocketAddr,
    /// The client's number on this node.
    number: u64,
    grant: Option<Grant>,
    pub(super) protocol: Protocol,
    name: String,
    /// The name and release of its library.
    library: [String; 2],
    multi: Option<MultiState>,
    /// The most bytes of commands between `MULTI` and `EXEC`.
    multi_bytes_max: usize,
    /// Whether its last `SELECT` was refused. Some libraries ignore that, and believe that they use another database.
    has_other_database: bool,
    pub(super) watched: Vec<Watched>,
    /// Whether it has asked for the nodes of hash slots, as only clients of Redis Cluster do.
    pub(super) understands_redirects: bool,
    /// Whether keys have hash slots, as of its last `HELLO` or `WATCH`.
    pub(super) has_hash_slots: bool,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
struct MultiState {
    commands: Vec<Command>,
    bytes: usize,
    /// Whether a command was refused.
    is_broken: bool,
    /// Whether it has a `SELECT 0`.
    selects: bool,
}

/// What to do with a command.
#[derive(Debug)]
pub(super) enum Admission {
    /// Send this answer.
    Reply(Reply),
    /// The command was queued in the transaction. It has this many parts.
    Queued(usize),
    /// Execute the command.
    Execute(Command),
}

impl Session {
    pub(super) fn new(guard: Arc<Guard>, peer: SocketAddr, number: u64, multi_bytes_max: usize) -> Self {
        // Without a tokens file, every client has full access.
        let grant = guard.access().authenticate(None).ok();
        Self {
            guard,
            peer,
            number,
            grant,
            protocol: Protocol::default(),
            name: String::new(),
            library: Default::default(),
            multi: None,
            multi_bytes_max,
            has_other_database: false,
            watched: Vec::new(),
            understands_redirects: false,
            has_hash_slots: false,
        }
    }

    /// Whether the client has any permission.
    pub(super) const fn is_authenticated(&self) -> bool {
        self.grant.is_some()
    }

    /// Whether the client has any permission by the tokens that are valid now.
    pub(super) fn is_still_authenticated(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| self.guard.confirm(grant).is_ok()) || self.guard.access().is_open()
    }

    /// Parses and checks a command that has arrived as `length` bytes, and queues it after `MULTI`.
    pub(super) fn admit(&mut self, args: Args<'_>, length: usize) -> Admission {
        let checked = parse(args).and_then(|(entry, command)| {
            self.authorize(entry, &command).and_then(|()| self.check_database(entry)).map(|()| command)
        });
        let command = match checked {
            Ok(command) => command,
            Err(failure) => {
                self.has_other_database |= args.get(0).eq_ignore_ascii_case(b"select") && args.get(1) != b"0";
                return Admission::Reply(self.refuse(failure));
            }
        };
        self.understands_redirects |= asks_for_map(&command);
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
        let Some(transaction) = &mut self.multi else { return Admission::Execute(command) };
        match command {
            Command::Session(Multi) => Admission::Reply(Failure::generic("MULTI calls can not be nested").into()),
            Command::Session(Watch(_)) => {
                Admission::Reply(Failure::generic("WATCH inside MULTI is not allowed").into())
            }
            Command::Transaction(Transaction::Script(_)) => {
                transaction.is_broken = true;
                Admission::Reply(
                    Failure::generic("a script can't be part of MULTI; it is a transaction by itself").into(),
                )
            }
            Command::Session(Exec | Discard | Quit | Reset) => Admission::Execute(command),
            _ => {
                transaction.bytes += length;
                let failure = match goes_with(&command, &self.watched, self.has_hash_slots) {
                    Err(failure) => Some(failure),
                    Ok(()) if transaction.bytes > self.multi_bytes_max => {
                        Some(Failure::generic("the transaction is too long"))
                    }
                    Ok(()) => None,
                };
                if let Some(failure) = failure {
                    transaction.is_broken = true;
                    transaction.commands.clear();
                    return Admission::Reply(failure.into());
                }
                transaction.selects |= matches!(command, Command::Session(SessionCommand::Select));
                let parts = if matches!(command, Command::One(..)) { 1 } else { args.count() };
                if !transaction.is_broken {
                    transaction.commands.push(command);
                }
                Admission::Queued(parts)
            }
        }
    }

    /// Refuses a `FLUSHDB` that is meant for another database. `FLUSHALL` means database 0, too.
    fn check_database(&self, entry: &Entry) -> Result<(), Failure> {
        let selects = self.multi.as_ref().is_some_and(|transaction| transaction.selects);
        if self.has_other_database && entry.name == "flushdb" && !selects {
            return Err(Failure::generic(
                "this connection's SELECT was refused, so FLUSHDB would empty database 0; send SELECT 0 if you mean that",
            ));
        }
        Ok(())
    }

    /// Checks that the client's token is still valid and allows the command.
    fn authorize(&mut self, entry: &Entry, command: &Command) -> Result<(), Failure> {
        if let Command::Session(
            SessionCommand::Auth(_) | SessionCommand::Hello { .. } | SessionCommand::Quit | SessionCommand::Reset,
        ) = command
        {
            return Ok(());
        }
        let Self { guard, grant, peer, .. } = self;
        if grant.as_ref().is_none_or(|grant| guard.confirm(grant).is_err()) {
            // This counts a missing token, and succeeds if tokens are no longer required.
            *grant = guard.authenticate(peer.ip(), None, false).ok();
        }
        let Some(grant) = grant else {
            return Err(no_token());
        };
        let permission = allowed(grant, entry, command);
        match (guard.require(permission), permission) {
            (Err(_), Err(denied)) => Err(Failure::new(ErrorCode::NoPerm, denied.to_string())),
            _ => Ok(()),
        }
    }

    fn log_in(&mut self, token: &Blob) -> Result<(), Failure> {
        let peer: IpAddr = self.peer.ip();
        match self.guard.authenticate(peer, Some(token), self.grant.is_some()) {
            Ok(grant) => {
                self.grant = Some(grant);
                Ok(())
            }
            Err(Refused::Token(_)) => Err(Failure::new(ErrorCode::WrongPass, "unknown token")),
            Err(Refused::Throttled(_)) => {
                Err(Failure::new(ErrorCode::WrongPass, "too many unknown tokens from this address; wait a minute"))
            }
        }
    }

    /// Executes a command that only changes the session.
    pub(super) fn change(&mut self, command: SessionCommand) -> Result<Reply, Failure> {
        match command {
            SessionCommand::Auth(token) => self.log_in(&token).map(|()| Reply::OK),
            SessionCommand::Hello { protocol, token, name } => {
                if let Some(token) = token {
                    self.log_in(&token)?;
                }
                if self.grant.is_none() {
                    return Err(Failure::new(ErrorCode::NoAuth, "HELLO needs a token: HELLO 3 AUTH default TOKEN"));
                }
                if let Some(name) = name {
                    self.name = checked_name(&name)?;
                }
                self.protocol = protocol.unwrap_or(self.protocol);
                Ok(self.hello())
            }
            SessionCommand::Client(args) => self.client(&args),
            SessionCommand::Select => {
                self.has_other_database = false;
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
                *self = Self::new(Arc::clone(&self.guard), self.peer, self.number, self.multi_bytes_max);
                Ok(Reply::status("RESET"))
            }
            _ => Ok(Reply::OK),
        }
    }

    /// Refuses a command, and with it the transaction.
    pub(super) fn refuse(&mut self, failure: Failure) -> Reply {
        if let Some(transaction) = &mut self.multi {
            transaction.is_broken = true;
            transaction.commands.clear();
        }
        failure.into()
    }

    /// Whether the client may change any key.
    pub(super) fn may_write(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| grant.may(Role::Write).is_ok())
    }

    /// Ends the transaction and returns its commands.
    pub(super) fn take_transaction(&mut self) -> Result<Vec<Command>, Failure> {
        let transaction = self.multi.take().ok_or_else(|| Failure::generic("EXEC without MULTI"))?;
        if transaction.is_broken {
            self.watched.clear();
            return Err(Failure::new(ErrorCode::ExecAbort, "Transaction discarded because of previous errors."));
        }
        Ok(transaction.commands)
    }

    /// Those of `keys` that aren't watched yet. All watched keys must be able to change together.
    pub(super) fn may_watch(&self, keys: Vec<Key>) -> Result<BTreeSet<Key>, Failure> {
        let known: BTreeSet<&Key> = self.watched.iter().map(|watched| &watched.key).collect();
        check_slots(self.has_hash_slots, &keys.iter().chain(known.iter().copied()).collect())?;
        let new: BTreeSet<&Key> = keys.iter().filter(|key| !known.contains(key)).collect();
        // One key too many makes `EXEC` fail, so further ones needn't be kept.
        Ok(new.into_iter().take((limits::BATCH_OPS_MAX + 1).saturating_sub(known.len())).cloned().collect())
    }

    fn hello(&self) -> Reply {
        let version = if self.protocol == Protocol::Resp3 { 3 } else { 2 };
        let facts = [
            ("server", Reply::fixed("jumpgate")),
            ("version", Reply::fixed(REDIS_VERSION)),
            ("proto", Reply::Number(version)),
            ("id", Reply::number(self.number)),
            ("mode", Reply::fixed(if self.has_hash_slots { "cluster" } else { "standalone" })),
            ("role", Reply::fixed("master")),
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
            ("ID", 1) => Ok(Reply::number(self.number)),
            ("GETNAME", 1) if self.name.is_empty() => Ok(Reply::Null),
            ("GETNAME", 1) => Ok(Reply::text(self.name.clone())),
            ("SETNAME", 2) => {
                self.name = checked_name(&text(1))?;
                Ok(Reply::OK)
            }
            ("SETINFO", 3) => {
                let place = match text(1).to_ascii_uppercase().as_str() {
                    "LIB-NAME" => 0,
                    "LIB-VER" => 1,
                    other => return Err(Failure::generic(format!("unrecognized option '{other}'"))),
                };
                self.library[place] = checked_name(&text(2))?;
                Ok(Reply::OK)
            }
            ("INFO" | "LIST", 1) => Ok(Reply::text(self.describe())),
            // These features don't exist, so there is nothing to switch.
            ("NO-EVICT" | "NO-TOUCH", 2) => Ok(Reply::OK),
            ("TRACKING", _) if text(1).eq_ignore_ascii_case("off") => Ok(Reply::OK),
            ("TRACKING", _) => Err(Failure::generic("there is no tracking; /v1/feed sends every change of a key")),
            _ => Err(Failure::generic(
                "unknown subcommand or wrong number of arguments; there are GETNAME, ID, INFO, LIST, SETINFO and SETNAME",
            )),
        }
    }

    fn describe(&self) -> String {
        let [library, release] = &self.library;
        let version = if self.protocol == Protocol::Resp3 { 3 } else { 2 };
        let user = self.grant.as_ref().and_then(Grant::name).unwrap_or("default");
        let (number, peer, name) = (self.number, self.peer, &self.name);
        // Some libraries need the fields that are always 0 here.
        format!(
            "id={number} addr={peer} name={name} age=0 idle=0 db=0 sub=0 psub=0 multi=-1 qbuf=0 qbuf-free=0 argv-mem=0 \
             obl=0 oll=0 omem=0 tot-mem=0 user={user} resp={version} lib-name={library} lib-ver={release}\n"
        )
    }
}

/// The answer to a client that has shown no valid token.
pub(super) fn no_token() -> Failure {
    Failure::new(ErrorCode::NoAuth, "Authentication required: send AUTH with a token")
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
fn goes_with(command: &Command, watched: &[Watched], has_hash_slots: bool) -> Result<(), Failure> {
    if watched.is_empty() {
        return Ok(());
    }
    // They can all change together, so the first stands for the others.
    let watched = watched.iter().take(1).map(|watched| &watched.key);
    match command {
        Command::One(key, _) => check_slots(has_hash_slots, &watched.chain([key]).collect()),
        Command::Many(parts, _) => {
            check_slots(has_hash_slots, &watched.chain(parts.iter().map(|(key, _)| key)).collect())
        }
        Command::Transaction(transaction) => check_slots(has_hash_slots, &watched.chain(transaction.keys()).collect()),
        Command::Store(StoreCommand::Copy(Transfer { from, to, .. })) => {
            check_slots(has_hash_slots, &watched.chain([from, to]).collect())
        }
        Command::Store(_) => {
            Err(Failure::new(ErrorCode::CrossSlot, "after WATCH, a transaction can't have commands on all keys"))
        }
        Command::Local(_) | Command::Session(_) => Ok(()),
    }
}

fn allowed(grant: &Grant, entry: &Entry, command: &Command) -> Result<(), Denied> {
    let edit = |key: &Key, edit: &Edit| {
        let role = if edit.is_read() { Role::Read } else { Role::Write };
        grant.may_key(role, key.as_bytes())
    };
    match command {
        Command::One(key, it) => edit(key, it),
        Command::Many(parts, _) => parts.iter().try_for_each(|(key, it)| edit(key, it)),
        Command::Transaction(transaction) => {
            transaction.keys().iter().try_for_each(|key| grant.may_key(Role::Write, key.as_bytes()))
        }
        Command::Store(command) => allowed_in_store(grant, command),
        Command::Session(SessionCommand::Watch(keys)) => {
            keys.iter().try_for_each(|key| grant.may_key(Role::Read, key.as_bytes()))
        }
        Command::Local(LocalCommand::Script(args))
            if args.first().is_some_and(|word| word.eq_ignore_ascii_case(b"flush")) =>
        {
            grant.may(Role::Write)
        }
        Command::Local(_) | Command::Session(_) => {
            debug_assert!(entry.keys == [0; 3], "the keys of {} are not checked", entry.name);
            Ok(())
        }
    }
}

fn allowed_in_store(grant: &Grant, command: &StoreCommand) -> Result<(), Denied> {
    let below = |pattern: &[u8]| grant.may_below(Role::Read, &glob::literal_prefix(pattern));
    match command {
        StoreCommand::Copy(Transfer { from, to, .. }) => {
            grant.may_key(Role::Read, from.as_bytes())?;
            grant.may_key(Role::Write, to.as_bytes())
        }
        StoreCommand::Scan(scan) => below(scan.pattern.as_deref().unwrap_or_default()),
        StoreCommand::Keys(pattern) => below(pattern),
        StoreCommand::Count | StoreCommand::Random => below(b""),
        StoreCommand::Flush => grant.may_below(Role::Admin, b""),
    }
}
