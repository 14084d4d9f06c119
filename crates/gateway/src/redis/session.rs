//! The state of one client: its permissions, names and transaction.
//!
//! A session parses and checks each command. It executes only commands that change the session itself.
//!
//! ```text
//! words ─▶ parse ─▶ allowed? ─┬─ in a transaction ─▶ QUEUED
//!                             └─ otherwise ─▶ executed by the caller
//! ```
//!
//! A transaction after `WATCH` is one compare-and-set. So it may only use keys that can change together.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, Version, limits};

use super::command::{Command, LocalCommand, SessionCommand, StoreCommand, Words, crossing, read};
use super::edit::Edit;
use super::info::REDIS_VERSION;
use super::reply::{Failure, Protocol, Reply};
use super::scan;
use super::table::Entry;
use super::together::{Joint, check_slots};
use crate::access::{Denied, Grant, Role};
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
    transaction: Option<Transaction>,
    /// Whether its last `SELECT` was refused. Some libraries ignore that, and believe that they use another database.
    has_other_database: bool,
    pub(super) watched: Vec<Watched>,
    /// Whether it has asked for the nodes of hash slots, as only clients of Redis Cluster do.
    pub(super) understands_redirects: bool,
    /// Whether the node belongs to a cluster with hash slots, for `HELLO`.
    pub(super) is_in_cluster: bool,
    /// The number of nodes that have its last write.
    pub(super) copies: Option<u8>,
}

/// A watched key and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Watched {
    pub(super) key: Key,
    pub(super) version: Option<Version>,
}

/// The commands between `MULTI` and `EXEC`.
#[derive(Debug, Default)]
struct Transaction {
    commands: Vec<Command>,
    bytes: usize,
    /// Whether a command was refused.
    is_broken: bool,
    /// Whether it has a `SELECT 0`.
    selects: bool,
}

/// What to do with a command.
#[derive(Debug)]
pub(super) enum Judged {
    /// Send this answer.
    Known(Reply),
    /// The command was queued in the transaction. It has this many parts.
    Queued(usize),
    /// Execute the command.
    Do(Command),
}

impl Session {
    pub(super) fn new(guard: Arc<Guard>, peer: SocketAddr, number: u64) -> Self {
        // Without a tokens file, every client has full access.
        let grant = guard.access().judge(None).ok();
        Self {
            guard,
            peer,
            number,
            grant,
            protocol: Protocol::default(),
            name: String::new(),
            library: Default::default(),
            transaction: None,
            has_other_database: false,
            watched: Vec::new(),
            understands_redirects: false,
            is_in_cluster: false,
            copies: None,
        }
    }

    /// Whether the client has any permission.
    pub(super) const fn is_known(&self) -> bool {
        self.grant.is_some()
    }

    /// Whether the client has any permission by the tokens that are valid now.
    pub(super) fn is_still_known(&self) -> bool {
        self.grant.as_ref().is_some_and(|grant| self.guard.confirm(grant).is_ok()) || self.guard.access().is_open()
    }

    /// Parses and checks a command. A transaction may have `bytes_max` bytes.
    pub(super) fn judge(&mut self, words: Words<'_>, bytes_max: usize) -> Judged {
        let judged = read(words).and_then(|(entry, command)| {
            self.may(entry, &command).and_then(|()| self.check_database(entry)).map(|()| command)
        });
        let command = match judged {
            Ok(command) => command,
            Err(failure) => {
                self.has_other_database |= words.word(0).eq_ignore_ascii_case(b"select") && words.word(1) != b"0";
                return Judged::Known(self.refuse(failure));
            }
        };
        self.understands_redirects |= asks_for_map(&command);
        use SessionCommand::{Discard, Exec, Multi, Quit, Reset, Watch};
        let Some(transaction) = &mut self.transaction else { return Judged::Do(command) };
        match command {
            Command::Session(Multi) => Judged::Known(Failure::wrong("MULTI calls can not be nested").into()),
            Command::Session(Watch(_)) => Judged::Known(Failure::wrong("WATCH inside MULTI is not allowed").into()),
            Command::Joint(Joint::Script(_)) => {
                transaction.is_broken = true;
                Judged::Known(Failure::wrong("a script can't be part of MULTI; it is a transaction by itself").into())
            }
            Command::Session(Exec | Discard | Quit | Reset) => Judged::Do(command),
            _ => {
                transaction.bytes += words.bytes.len();
                let failure = match goes_with(&command, &self.watched, self.is_in_cluster) {
                    Err(failure) => Some(failure),
                    Ok(()) if transaction.bytes > bytes_max => Some(Failure::wrong("the transaction is too long")),
                    Ok(()) => None,
                };
                if let Some(failure) = failure {
                    transaction.is_broken = true;
                    transaction.commands.clear();
                    return Judged::Known(failure.into());
                }
                transaction.selects |= matches!(command, Command::Session(SessionCommand::Select));
                let parts = if matches!(command, Command::One(..)) { 1 } else { words.count() };
                if !transaction.is_broken {
                    transaction.commands.push(command);
                }
                Judged::Queued(parts)
            }
        }
    }

    /// Refuses a `FLUSHDB` that is meant for another database. `FLUSHALL` means database 0, too.
    fn check_database(&self, entry: &Entry) -> Result<(), Failure> {
        let selects = self.transaction.as_ref().is_some_and(|transaction| transaction.selects);
        if self.has_other_database && entry.name == "flushdb" && !selects {
            return Err(Failure::wrong(
                "this connection's SELECT was refused, so FLUSHDB would empty database 0; send SELECT 0 if you mean that",
            ));
        }
        Ok(())
    }

    /// Checks that the client's token is still valid and allows the command.
    fn may(&mut self, entry: &Entry, command: &Command) -> Result<(), Failure> {
        if let Command::Session(
            SessionCommand::Auth(_) | SessionCommand::Hello { .. } | SessionCommand::Quit | SessionCommand::Reset,
        ) = command
        {
            return Ok(());
        }
        let Self { guard, grant, peer, .. } = self;
        if grant.as_ref().is_none_or(|grant| guard.confirm(grant).is_err()) {
            // This counts a missing token, and succeeds if tokens are no longer required.
            *grant = guard.judge(peer.ip(), None, false).ok();
        }
        let Some(grant) = grant else {
            return Err(no_token());
        };
        let asked = allowed(grant, entry, command);
        match (guard.require(asked), asked) {
            (Err(_), Err(denied)) => Err(Failure::new("NOPERM", denied.to_string())),
            _ => Ok(()),
        }
    }

    fn log_in(&mut self, token: &Blob) -> Result<(), Failure> {
        let peer: IpAddr = self.peer.ip();
        match self.guard.judge(peer, Some(token), self.grant.is_some()) {
            Ok(grant) => {
                self.grant = Some(grant);
                Ok(())
            }
            Err(Refused::Token(_)) => Err(Failure::new("WRONGPASS", "unknown token")),
            Err(Refused::Throttled(_)) => {
                Err(Failure::new("WRONGPASS", "too many unknown tokens from this address; wait a minute"))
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
                    return Err(Failure::new("NOAUTH", "HELLO needs a token: HELLO 3 AUTH default TOKEN"));
                }
                if let Some(name) = name {
                    self.name = checked_name(&name)?;
                }
                self.protocol = protocol.unwrap_or(self.protocol);
                Ok(self.hello())
            }
            SessionCommand::Client(words) => self.client(&words),
            SessionCommand::Select => {
                self.has_other_database = false;
                Ok(Reply::OK)
            }
            SessionCommand::Multi => {
                self.transaction = Some(Transaction::default());
                Ok(Reply::OK)
            }
            SessionCommand::Discard => {
                self.transaction.take().ok_or_else(|| Failure::wrong("DISCARD without MULTI"))?;
                self.watched.clear();
                Ok(Reply::OK)
            }
            SessionCommand::Unwatch => {
                self.watched.clear();
                Ok(Reply::OK)
            }
            SessionCommand::Reset => {
                *self = Self::new(Arc::clone(&self.guard), self.peer, self.number);
                Ok(Reply::Word("RESET"))
            }
            _ => Ok(Reply::OK),
        }
    }

    /// Refuses a command, and with it the transaction.
    pub(super) fn refuse(&mut self, failure: Failure) -> Reply {
        if let Some(transaction) = &mut self.transaction {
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
        let transaction = self.transaction.take().ok_or_else(|| Failure::wrong("EXEC without MULTI"))?;
        if transaction.is_broken {
            self.watched.clear();
            return Err(Failure::new("EXECABORT", "Transaction discarded because of previous errors."));
        }
        Ok(transaction.commands)
    }

    /// Those of `keys` that aren't watched yet. All watched keys must be able to change together.
    pub(super) fn may_watch(&self, keys: Vec<Key>) -> Result<BTreeSet<Key>, Failure> {
        let known: BTreeSet<&Key> = self.watched.iter().map(|watched| &watched.key).collect();
        check_slots(self.is_in_cluster, &keys.iter().chain(known.iter().copied()).collect())?;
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
            ("mode", Reply::fixed(if self.is_in_cluster { "cluster" } else { "standalone" })),
            ("role", Reply::fixed("master")),
            ("modules", Reply::List(Vec::new())),
        ];
        Reply::Map(facts.into_iter().map(|(name, value)| (Reply::fixed(name), value)).collect())
    }

    /// The parts of `CLIENT` that libraries use when they connect.
    fn client(&mut self, words: &[Blob]) -> Result<Reply, Failure> {
        let text =
            |nth: usize| words.get(nth).map(|word| String::from_utf8_lossy(word).into_owned()).unwrap_or_default();
        let subcommand = text(0).to_ascii_uppercase();
        match (subcommand.as_str(), words.len()) {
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
                    other => return Err(Failure::wrong(format!("unrecognized option '{other}'"))),
                };
                self.library[place] = checked_name(&text(2))?;
                Ok(Reply::OK)
            }
            ("INFO" | "LIST", 1) => Ok(Reply::text(self.describe())),
            // These features don't exist, so there is nothing to switch.
            ("NO-EVICT" | "NO-TOUCH", 2) => Ok(Reply::OK),
            ("TRACKING", _) if text(1).eq_ignore_ascii_case("off") => Ok(Reply::OK),
            ("TRACKING", _) => Err(Failure::wrong("there is no tracking; /v1/feed sends every change of a key")),
            _ => Err(Failure::wrong(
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
    Failure::new("NOAUTH", "Authentication required: send AUTH with a token")
}

/// `CLIENT LIST` separates names by spaces.
fn checked_name(name: &str) -> Result<String, Failure> {
    let is_word = name.len() <= NAME_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic());
    if is_word {
        Ok(name.to_owned())
    } else {
        Err(Failure::wrong("names have no spaces, newlines or special characters"))
    }
}

fn asks_for_map(command: &Command) -> bool {
    match command {
        Command::Session(SessionCommand::Redirect) => true,
        Command::Local(LocalCommand::Cluster(words)) => {
            let asks = |word: &Vec<u8>| {
                [&b"slots"[..], b"shards", b"nodes"].iter().any(|known| word.eq_ignore_ascii_case(known))
            };
            words.first().is_some_and(asks)
        }
        _ => false,
    }
}

/// Whether the command can be done together with a check of the watched keys.
fn goes_with(command: &Command, watched: &[Watched], is_in_cluster: bool) -> Result<(), Failure> {
    if watched.is_empty() {
        return Ok(());
    }
    // They can all change together, so the first stands for the others.
    let watched = watched.iter().take(1).map(|watched| &watched.key);
    match command {
        Command::One(key, _) => check_slots(is_in_cluster, &watched.chain([key]).collect()),
        Command::Many(parts, _) => {
            check_slots(is_in_cluster, &watched.chain(parts.iter().map(|(key, _)| key)).collect())
        }
        Command::Joint(joint) => check_slots(is_in_cluster, &watched.chain(joint.keys()).collect()),
        Command::Store(StoreCommand::Copy { from, to, .. }) => {
            check_slots(is_in_cluster, &watched.chain([from, to]).collect())
        }
        Command::Store(_) => Err(crossing("after WATCH, a transaction can't have commands on all keys")),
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
        Command::Joint(joint) => joint.keys().iter().try_for_each(|key| grant.may_key(Role::Write, key.as_bytes())),
        Command::Store(command) => scan::may(grant, command),
        Command::Session(SessionCommand::Watch(keys)) => {
            keys.iter().try_for_each(|key| grant.may_key(Role::Read, key.as_bytes()))
        }
        Command::Local(LocalCommand::Script(words))
            if words.first().is_some_and(|word| word.eq_ignore_ascii_case(b"flush")) =>
        {
            grant.may(Role::Write)
        }
        Command::Local(_) | Command::Session(_) => {
            debug_assert!(entry.keys == [0; 3], "the keys of {} are not checked", entry.name);
            Ok(())
        }
    }
}
