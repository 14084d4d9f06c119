//! Parsed commands, and their syntax.

use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Protocol, Reply};

use crate::args::Args;
use crate::edit::{Condition, Edit, ExpireCondition, Expiry, TtlQuery};
use crate::number;
use crate::strings::{Set, SetReply, StringEdit};
use crate::table::{self, Entry};
use crate::transaction::{Script, Source, Transaction, Transfer};

/// The most bytes of values in the answer to a command on several keys.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A valid command.
#[derive(Debug, PartialEq)]
pub enum Command {
    /// A command on one key.
    One(Key, Edit),
    /// A command on several keys, each independent of the others.
    Many(Vec<(Key, Edit)>, Fold),
    /// A command on several keys that are changed together.
    Transaction(Transaction),
    /// A command on all keys, or `COPY`.
    Store(StoreCommand),
    /// A command that the node answers itself.
    Local(LocalCommand),
    /// A command that changes the session.
    Session(SessionCommand),
}

impl Command {
    /// Whether the answer comes from other nodes.
    #[must_use]
    pub const fn asks_nodes(&self) -> bool {
        matches!(self, Self::One(..) | Self::Many(..) | Self::Transaction(_) | Self::Store(_))
    }
}

/// The commands of a transaction that use keys; `None` if one of them uses all keys.
#[must_use]
pub fn steps(commands: &[Command]) -> Option<Vec<Transaction>> {
    let mut steps = Vec::new();
    for command in commands {
        match command {
            Command::One(key, edit) => steps.push(Transaction::One(key.clone(), edit.clone())),
            Command::Many(parts, _) => {
                steps.extend(parts.iter().map(|(key, edit)| Transaction::One(key.clone(), edit.clone())));
            }
            Command::Transaction(transaction) => steps.push(transaction.clone()),
            Command::Store(StoreCommand::Copy(transfer)) => {
                steps.push(Transaction::Copy(transfer.clone()));
            }
            Command::Local(_) | Command::Session(_) => {}
            Command::Store(_) => return None,
        }
    }
    Some(steps)
}

/// How to combine the answers for several keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fold {
    /// All of them, as for `MGET`.
    List,
    /// Their sum, as for `DEL`.
    Sum,
    /// `OK`, as for `MSET`.
    Ok,
}

impl Fold {
    /// Combines the answers of the parts. If a part failed, the whole command fails. Its other parts are not undone.
    #[must_use]
    pub fn combine(self, replies: Vec<Reply>, is_write: bool) -> Reply {
        let count = replies.len();
        let failures: Vec<&Failure> = replies
            .iter()
            .filter_map(|reply| if let Reply::Error(failure) = reply { Some(failure) } else { None })
            .collect();
        if let Some(first) = failures.first() {
            let unknown = failures.iter().find(|failure| failure.code == ErrorCode::Unknown);
            let is_in_part = is_write && count > 1 && (failures.len() < count || unknown.is_some());
            if !is_in_part {
                return Reply::Error((*first).clone());
            }
            let (failed, detail) = (failures.len(), &unknown.unwrap_or(first).detail);
            return Failure::new(
                ErrorCode::Unknown,
                format!("only {} of {count} keys are done: {detail}", count - failed),
            )
            .into();
        }
        let bytes = |reply: &Reply| if let Reply::Text(text) = reply { text.len() } else { 0 };
        match self {
            Self::Ok => Reply::OK,
            Self::Sum => Reply::Number(
                replies.iter().map(|reply| if let Reply::Number(number) = reply { *number } else { 0 }).sum(),
            ),
            Self::List if replies.iter().map(bytes).sum::<usize>() > ANSWER_BYTES_MAX => {
                Failure::generic(format!("the values have more than {ANSWER_BYTES_MAX} bytes; ask for fewer at once"))
                    .into()
            }
            Self::List => Reply::List(replies),
        }
    }
}

/// A command that lists the store, or `COPY`, whose keys may have different hash slots.
#[derive(Debug, PartialEq)]
pub enum StoreCommand {
    /// `COPY`
    Copy(Transfer),
    /// `SCAN`
    Scan(Scan),
    /// `KEYS`, with its pattern.
    Keys(Vec<u8>),
    /// `DBSIZE`
    Count,
    /// `RANDOMKEY`
    Random,
    /// `FLUSHALL` and `FLUSHDB`
    Flush,
}

/// The arguments of `SCAN`.
#[derive(Debug, PartialEq)]
pub struct Scan {
    /// 0 begins a listing.
    pub cursor: u64,
    /// The option `MATCH`.
    pub pattern: Option<Vec<u8>>,
    /// The option `COUNT`: how many keys to look at.
    pub count: Option<u32>,
    /// False if the option `TYPE` names another type.
    pub lists_strings: bool,
}

/// A command that the node answers itself. Those with subcommands have the arguments after their name.
#[derive(Debug, PartialEq)]
pub enum LocalCommand {
    /// `PING`
    Ping(Option<Blob>),
    /// `ECHO`
    Echo(Blob),
    /// `TIME`
    Time,
    /// `ROLE`
    Role,
    /// `WAIT`, which returns the number of backups that have the client's last write.
    Wait,
    /// `INFO`, with the names of sections.
    Info(Vec<String>),
    /// `CONFIG`
    Config(Vec<String>),
    /// `COMMAND`
    Describe(Vec<Vec<u8>>),
    /// `CLUSTER`
    Cluster(Vec<Vec<u8>>),
    /// `SCRIPT`
    Script(Vec<Blob>),
}

/// A command that changes the state of its connection.
#[derive(Debug, PartialEq)]
pub enum SessionCommand {
    /// `AUTH`, with the token.
    Auth(Blob),
    /// `HELLO`
    Hello {
        /// `None` keeps the version.
        protocol: Option<Protocol>,
        /// The password of the option `AUTH`.
        token: Option<Blob>,
        /// The option `SETNAME`.
        name: Option<String>,
    },
    /// `SELECT 0`
    Select,
    /// `ASKING`, `READONLY` and `READWRITE`. Only clients of Redis Cluster send these, and they understand redirections.
    Redirect,
    /// `CLIENT`, with the arguments after its name.
    Client(Vec<Blob>),
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `WATCH`
    Watch(Vec<Key>),
    /// `UNWATCH`
    Unwatch,
    /// `RESET`
    Reset,
    /// `QUIT`
    Quit,
}

/// Parses a command. `args` must have at least its name.
///
/// # Errors
/// If the command is unknown, or its arguments are invalid.
pub fn parse(args: Args<'_>) -> Result<(&'static Entry, Command), Failure> {
    let name = args.get(0);
    let Some(entry) = table::find(name) else { return Err(unknown(name)) };
    if !entry.takes(args.count()) {
        return Err(Failure::wrong_arity(entry.name));
    }
    let command = match entry.group {
        "string" => string_command(entry.name, args),
        "generic" => key_command(entry.name, args),
        "scripting" => script_command(entry, args),
        _ => other_command(entry.name, args),
    };
    Ok((entry, command?))
}

fn unknown(name: &[u8]) -> Failure {
    let shown = String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned();
    // Libraries compare the first two words.
    Failure::generic(match table::alternative(name) {
        Some(instead) => format!("unknown command '{shown}': {instead}"),
        None => format!("unknown command '{shown}'; COMMAND LIST has the known ones"),
    })
}

fn syntax() -> Failure {
    Failure::generic("syntax error")
}

fn string_command(name: &str, args: Args<'_>) -> Result<Command, Failure> {
    use StringEdit::{Append, Get, GetDel, GetRange, IncrBy, IncrByFloat, SetRange, StrLen};
    let set =
        |value, condition, expiry, reply| StringEdit::Set(Set { value: args.value(value), condition, expiry, reply });
    let edit = match name {
        "get" => Get,
        "set" => StringEdit::Set(parse_set(args)?),
        "incr" => IncrBy(1),
        "incrby" => IncrBy(args.integer(2)?),
        "decr" => IncrBy(-1),
        "decrby" => {
            let number = args.integer(2)?.checked_neg();
            IncrBy(number.ok_or_else(|| Failure::generic("decrement would overflow"))?)
        }
        "incrbyfloat" => {
            let number = args.text(2);
            if number::float(&number).is_none() {
                return Err(Failure::generic("value is not a valid float"));
            }
            IncrByFloat(number)
        }
        "setex" => set(3, Condition::Always, Expiry::For(duration(args, 2, 1000, name)?), SetReply::Ok),
        "psetex" => set(3, Condition::Always, Expiry::For(duration(args, 2, 1, name)?), SetReply::Ok),
        "setnx" => set(2, Condition::Missing, Expiry::Forever, SetReply::Number),
        "getset" => set(2, Condition::Always, Expiry::Forever, SetReply::OldValue),
        "getdel" => GetDel,
        "getex" => StringEdit::GetEx(parse_getex(args)?),
        "strlen" => StrLen,
        "getrange" | "substr" => GetRange(args.integer(2)?, args.integer(3)?),
        "append" => Append(args.value(2)),
        "setrange" => {
            let at = usize::try_from(args.integer(2)?).map_err(|_| Failure::generic("offset is out of range"))?;
            SetRange(at, args.value(3))
        }
        "delex" | "delifeq" => {
            let condition = match (name, args.count()) {
                ("delifeq", _) => Condition::Equal(Box::new(args.value(2))),
                (_, 2) => Condition::Always,
                (_, 4) => parse_condition(args, 2)?,
                _ => return Err(syntax()),
            };
            return Ok(Command::One(args.key(1)?, Edit::Delete { condition }));
        }
        "mget" => return many(args, 1, Fold::List, |_| Edit::String(Get)),
        _ => return write_many(name, args),
    };
    Ok(Command::One(args.key(1)?, Edit::String(edit)))
}

/// `MSET` and `MSETNX`.
fn write_many(name: &str, args: Args<'_>) -> Result<Command, Failure> {
    if args.count().is_multiple_of(2) {
        return Err(Failure::wrong_arity(name));
    }
    let set = |condition, reply| {
        move |nth| {
            let value = args.value(nth + 1);
            Edit::String(StringEdit::Set(Set { value, condition, expiry: Expiry::Forever, reply }))
        }
    };
    if name == "mset" {
        return many(args, 2, Fold::Ok, |nth| set(Condition::Always, SetReply::Ok)(nth));
    }
    if args.count() > 3 {
        let pairs = (1..args.count()).step_by(2).map(|nth| Ok((args.key(nth)?, args.value(nth + 1))));
        return Ok(Command::Transaction(Transaction::CreateAll(pairs.collect::<Result<_, Failure>>()?)));
    }
    Ok(Command::One(args.key(1)?, set(Condition::Missing, SetReply::Number)(1)))
}

fn many(args: Args<'_>, step: usize, fold: Fold, edit: impl Fn(usize) -> Edit) -> Result<Command, Failure> {
    let parts = (1..args.count()).step_by(step).map(|nth| Ok((args.key(nth)?, edit(nth))));
    Ok(Command::Many(parts.collect::<Result<_, Failure>>()?, fold))
}

fn key_command(name: &str, args: Args<'_>) -> Result<Command, Failure> {
    let expire = |unit, is_date| {
        let number = i128::from(args.integer(2)?) * i128::from(unit);
        // A time in the past deletes the key.
        let ms = u64::try_from(number.max(0)).ok().filter(|ms| i64::try_from(*ms).is_ok());
        let ms = ms.ok_or_else(|| invalid_time(name))?;
        let options: Vec<&[u8]> = args.iter_from(3).collect();
        Ok(Edit::Expire {
            expiry: if is_date { Expiry::Until(ms) } else { Expiry::For(ms) },
            condition: ExpireCondition::parse(&options)?,
        })
    };
    let ttl = |in_seconds, as_date| Ok(Edit::Ttl(TtlQuery { in_seconds, as_date }));
    let edit: Result<Edit, Failure> = match name {
        "del" | "unlink" => return many(args, 1, Fold::Sum, |_| Edit::Delete { condition: Condition::Always }),
        "exists" | "touch" => return many(args, 1, Fold::Sum, |_| Edit::Exists),
        "type" => Ok(Edit::Type),
        "persist" => Ok(Edit::Persist),
        "expire" => expire(1000, false),
        "pexpire" => expire(1, false),
        "expireat" => expire(1000, true),
        "pexpireat" => expire(1, true),
        "ttl" => ttl(true, false),
        "pttl" => ttl(false, false),
        "expiretime" => ttl(true, true),
        "pexpiretime" => ttl(false, true),
        "copy" => return parse_copy(args),
        "rename" | "renamenx" => return parse_rename(name, args),
        "keys" => return Ok(Command::Store(StoreCommand::Keys(args.get(1).to_vec()))),
        "randomkey" => return Ok(Command::Store(StoreCommand::Random)),
        "scan" => return parse_scan(args),
        _ => {
            args.integer(1)?;
            args.integer(2)?;
            return Ok(Command::Local(LocalCommand::Wait));
        }
    };
    Ok(Command::One(args.key(1)?, edit?))
}

/// `EVAL script count key … argument …`, the same with a digest instead of the script, and `SCRIPT`.
fn script_command(entry: &Entry, args: Args<'_>) -> Result<Command, Failure> {
    if entry.name == "script" {
        return Ok(Command::Local(LocalCommand::Script(args.iter_from(1).map(Blob::from).collect())));
    }
    let count = usize::try_from(args.integer(2)?).map_err(|_| Failure::generic("Number of keys can't be negative"))?;
    if count > args.count() - 3 {
        return Err(Failure::generic("Number of keys can't be greater than number of args"));
    }
    let keys = (3..3 + count).map(|nth| args.key(nth)).collect::<Result<_, Failure>>()?;
    let arguments = (3 + count..args.count()).map(|nth| args.value(nth)).collect();
    let source =
        if entry.name.starts_with("evalsha") { Source::Digest(args.text(1)) } else { Source::Text(args.value(1)) };
    Ok(Command::Transaction(Transaction::Script(Script { source, keys, arguments, is_read: !entry.is_write() })))
}

fn other_command(name: &str, args: Args<'_>) -> Result<Command, Failure> {
    let texts = || (1..args.count()).map(|nth| args.text(nth)).collect();
    Ok(match name {
        "dbsize" => Command::Store(StoreCommand::Count),
        "flushall" | "flushdb" => match (args.count(), args.upper(1).as_slice()) {
            (1, _) | (2, b"SYNC" | b"ASYNC") => Command::Store(StoreCommand::Flush),
            _ => return Err(syntax()),
        },
        "ping" if args.count() > 2 => return Err(Failure::wrong_arity(name)),
        "ping" => Command::Local(LocalCommand::Ping((args.count() == 2).then(|| args.value(1)))),
        "echo" => Command::Local(LocalCommand::Echo(args.value(1))),
        "role" => Command::Local(LocalCommand::Role),
        "time" => Command::Local(LocalCommand::Time),
        "info" => Command::Local(LocalCommand::Info(texts())),
        "config" => Command::Local(LocalCommand::Config(texts())),
        "command" => Command::Local(LocalCommand::Describe(args.iter_from(1).map(<[u8]>::to_vec).collect())),
        "cluster" => Command::Local(LocalCommand::Cluster(args.iter_from(1).map(<[u8]>::to_vec).collect())),
        // Every node executes any command, so there is nothing to switch.
        "asking" | "readonly" | "readwrite" => Command::Session(SessionCommand::Redirect),
        "auth" if args.count() > 3 => return Err(syntax()),
        // The user name is ignored, because the token identifies the client.
        "auth" => Command::Session(SessionCommand::Auth(args.value(args.count() - 1))),
        "hello" => Command::Session(parse_hello(args)?),
        "select" if args.integer(1)? == 0 => Command::Session(SessionCommand::Select),
        "select" => return Err(Failure::generic("DB index is out of range: there is one database, 0")),
        "client" => Command::Session(SessionCommand::Client(args.iter_from(1).map(Blob::from).collect())),
        "multi" => Command::Session(SessionCommand::Multi),
        "exec" => Command::Session(SessionCommand::Exec),
        "discard" => Command::Session(SessionCommand::Discard),
        "watch" => {
            let keys = (1..args.count()).map(|nth| args.key(nth)).collect::<Result<_, Failure>>()?;
            Command::Session(SessionCommand::Watch(keys))
        }
        "unwatch" => Command::Session(SessionCommand::Unwatch),
        "reset" => Command::Session(SessionCommand::Reset),
        _ => Command::Session(SessionCommand::Quit),
    })
}

fn invalid_time(name: &str) -> Failure {
    Failure::generic(format!("invalid expire time in '{name}' command"))
}

/// A positive number of milliseconds.
fn duration(args: Args<'_>, nth: usize, unit: i64, name: &str) -> Result<u64, Failure> {
    let ms = args.integer(nth)?.checked_mul(unit).filter(|ms| *ms > 0);
    ms.and_then(|ms| u64::try_from(ms).ok()).ok_or_else(|| invalid_time(name))
}

/// An expiry option such as `EX 5` at `nth`. `None` for any other option.
fn parse_expiry(args: Args<'_>, nth: usize, name: &str) -> Result<Option<Expiry>, Failure> {
    let (unit, is_date) = match args.upper(nth).as_slice() {
        b"EX" => (1000, false),
        b"PX" => (1, false),
        b"EXAT" => (1000, true),
        b"PXAT" => (1, true),
        _ => return Ok(None),
    };
    if nth + 1 >= args.count() {
        return Err(syntax());
    }
    let ms = duration(args, nth + 1, unit, name)?;
    Ok(Some(if is_date { Expiry::Until(ms) } else { Expiry::For(ms) }))
}

/// `IFEQ value` or `IFNE value` at `nth`.
fn parse_condition(args: Args<'_>, nth: usize) -> Result<Condition, Failure> {
    if nth + 1 >= args.count() {
        return Err(syntax());
    }
    match args.upper(nth).as_slice() {
        b"IFEQ" => Ok(Condition::Equal(Box::new(args.value(nth + 1)))),
        b"IFNE" => Ok(Condition::Other(Box::new(args.value(nth + 1)))),
        b"IFDEQ" | b"IFDNE" => Err(Failure::generic("there are no digests; IFEQ and IFNE compare values")),
        _ => Err(syntax()),
    }
}

fn parse_set(args: Args<'_>) -> Result<Set, Failure> {
    let (mut condition, mut chosen, mut reply) = (None, None, SetReply::Ok);
    let mut nth = 3;
    while nth < args.count() {
        if let Some(expiry) = parse_expiry(args, nth, "set")? {
            if chosen.replace(expiry).is_some() {
                return Err(syntax());
            }
            nth += 2;
            continue;
        }
        let is_again = match args.upper(nth).as_slice() {
            b"GET" => {
                reply = SetReply::OldValue;
                false
            }
            b"KEEPTTL" => chosen.replace(Expiry::Keep).is_some(),
            b"NX" => condition.replace(Condition::Missing).is_some(),
            b"XX" => condition.replace(Condition::Present).is_some(),
            _ => {
                let is_again = condition.replace(parse_condition(args, nth)?).is_some();
                nth += 1;
                is_again
            }
        };
        if is_again {
            return Err(syntax());
        }
        nth += 1;
    }
    let (condition, expiry) = (condition.unwrap_or_default(), chosen.unwrap_or(Expiry::Forever));
    Ok(Set { value: args.value(2), condition, expiry, reply })
}

fn parse_getex(args: Args<'_>) -> Result<Expiry, Failure> {
    match args.count() {
        2 => Ok(Expiry::Keep),
        3 if args.upper(2) == b"PERSIST" => Ok(Expiry::Forever),
        4 => parse_expiry(args, 2, "getex")?.ok_or_else(syntax),
        _ => Err(syntax()),
    }
}

fn parse_copy(args: Args<'_>) -> Result<Command, Failure> {
    let (from, to, mut replaces) = (args.key(1)?, args.key(2)?, false);
    let mut nth = 3;
    while nth < args.count() {
        match args.upper(nth).as_slice() {
            b"REPLACE" => replaces = true,
            b"DB" if nth + 1 < args.count() && args.integer(nth + 1)? == 0 => nth += 1,
            b"DB" => return Err(Failure::generic("DB index is out of range: there is one database, 0")),
            _ => return Err(syntax()),
        }
        nth += 1;
    }
    if from == to {
        return Err(Failure::generic("source and destination objects are the same"));
    }
    Ok(Command::Store(StoreCommand::Copy(Transfer { from, to, replaces })))
}

/// `RENAME` and `RENAMENX`. Renaming a key to itself only checks that it exists.
fn parse_rename(name: &str, args: Args<'_>) -> Result<Command, Failure> {
    if args.get(1) != args.get(2) {
        let (from, to) = (args.key(1)?, args.key(2)?);
        return Ok(Command::Transaction(Transaction::Rename(Transfer { from, to, replaces: name == "rename" })));
    }
    let reply = if name == "rename" { Reply::OK } else { Reply::Number(0) };
    Ok(Command::One(args.key(1)?, Edit::Find(reply)))
}

fn parse_scan(args: Args<'_>) -> Result<Command, Failure> {
    let cursor = std::str::from_utf8(args.get(1)).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or_else(|| Failure::generic("invalid cursor"))?;
    let (mut pattern, mut count, mut lists_strings) = (None, None, true);
    for nth in (2..args.count()).step_by(2) {
        if nth + 1 == args.count() {
            return Err(syntax());
        }
        match args.upper(nth).as_slice() {
            b"MATCH" => pattern = Some(args.get(nth + 1).to_vec()),
            b"COUNT" => {
                let number = u32::try_from(args.integer(nth + 1)?.min(i64::from(u32::MAX)));
                count = Some(number.ok().filter(|count| *count > 0).ok_or_else(syntax)?);
            }
            b"TYPE" => lists_strings = args.get(nth + 1).eq_ignore_ascii_case(b"string"),
            _ => return Err(syntax()),
        }
    }
    Ok(Command::Store(StoreCommand::Scan(Scan { cursor, pattern, count, lists_strings })))
}

fn parse_hello(args: Args<'_>) -> Result<SessionCommand, Failure> {
    let protocol = match args.get(1) {
        b"" => None,
        b"2" => Some(Protocol::Resp2),
        b"3" => Some(Protocol::Resp3),
        _ => return Err(Failure::new(ErrorCode::NoProto, "the versions of the protocol are 2 and 3")),
    };
    let (mut token, mut name) = (None, None);
    let mut nth = 2;
    while nth < args.count() {
        match (args.upper(nth).as_slice(), args.count() - nth) {
            (b"AUTH", 3..) => {
                token = Some(args.value(nth + 2));
                nth += 3;
            }
            (b"SETNAME", 2..) => {
                name = Some(args.text(nth + 1));
                nth += 2;
            }
            _ => return Err(syntax()),
        }
    }
    Ok(SessionCommand::Hello { protocol, token, name })
}
