//! Parses the words of a client into a [`Command`].

use bytes::Bytes;
use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;

use super::edit::{Ask, Edit, Life, Only, When};
use super::number;
use super::parse::Parser;
use super::reply::{Failure, Protocol, Reply};
use super::script::{Script, Source};
use super::strings::{self, Set, Told};
use super::table::{self, Entry};
use super::together::Joint;

/// Values of at least this size may share the read buffer.
const SHARED_BYTES_MIN: usize = 32 << 10;
/// They do if they leave at most this fraction of it unused.
const UNUSED_PART_MAX: usize = 8;

/// A valid command.
#[derive(Debug, PartialEq)]
pub(super) enum Command {
    /// A command on one key.
    One(Key, Edit),
    /// A command on several keys, each independent of the others.
    Many(Vec<(Key, Edit)>, Fold),
    /// A command on several keys that are changed together.
    Joint(Joint),
    /// A command on all keys.
    Store(StoreCommand),
    /// A command that the node answers itself.
    Local(LocalCommand),
    /// A command that changes the session.
    Session(SessionCommand),
}

impl Command {
    /// Whether the answer comes from other nodes.
    pub(super) const fn asks_nodes(&self) -> bool {
        matches!(self, Self::One(..) | Self::Many(..) | Self::Joint(_) | Self::Store(_))
    }
}

/// How to combine the answers for several keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fold {
    List,
    Sum,
    /// `OK`.
    Word,
}

#[derive(Debug, PartialEq)]
pub(super) enum StoreCommand {
    Copy { from: Key, to: Key, replaces: bool },
    Scan { cursor: u64, pattern: Option<Vec<u8>>, count: Option<u32>, is_of_strings: bool },
    Keys(Vec<u8>),
    Count,
    Random,
    Flush,
}

#[derive(Debug, PartialEq)]
pub(super) enum LocalCommand {
    Ping(Option<Blob>),
    Echo(Blob),
    Time,
    /// `ROLE`.
    Role,
    Info(Vec<String>),
    Config(Vec<String>),
    Describe(Vec<Vec<u8>>),
    Cluster(Vec<Vec<u8>>),
    /// `SCRIPT`.
    Script(Vec<Blob>),
}

#[derive(Debug, PartialEq)]
pub(super) enum SessionCommand {
    Auth(Blob),
    Hello {
        protocol: Option<Protocol>,
        token: Option<Blob>,
        name: Option<String>,
    },
    Select,
    /// Only clients of Redis Cluster send these. They understand redirections.
    Redirect,
    Client(Vec<Blob>),
    /// Returns the number of backups that have the last write.
    Wait,
    Multi,
    Exec,
    Discard,
    Watch(Vec<Key>),
    Unwatch,
    Reset,
    Quit,
}

/// The words of a command.
#[derive(Clone, Copy)]
pub(super) struct Words<'a> {
    pub(super) parser: &'a Parser,
    pub(super) bytes: &'a [u8],
    /// The same bytes, if a value may share their memory.
    pub(super) whole: Option<&'a Bytes>,
}

impl<'a> Words<'a> {
    pub(super) const fn count(self) -> usize {
        self.parser.count()
    }

    pub(super) fn word(self, nth: usize) -> &'a [u8] {
        self.parser.argument(self.bytes, nth)
    }

    /// The words from `nth` on.
    fn after(self, nth: usize) -> impl Iterator<Item = &'a [u8]> {
        (nth..self.count()).map(move |nth| self.word(nth))
    }

    fn upper(self, nth: usize) -> Vec<u8> {
        self.word(nth).to_ascii_uppercase()
    }

    fn key(self, nth: usize) -> Result<Key, Failure> {
        Key::new(self.word(nth)).map_err(|error| Failure::wrong(error.to_string()))
    }

    fn value(self, nth: usize) -> Blob {
        let word = self.word(nth);
        let place = self.parser.place_in_buffer(nth).filter(|place| place.len() >= SHARED_BYTES_MIN);
        match (self.whole, place) {
            (Some(whole), Some(place)) if whole.len() - place.len() <= whole.len() / UNUSED_PART_MAX => {
                Blob(whole.slice(place))
            }
            _ => Blob::from(word),
        }
    }

    fn number(self, nth: usize) -> Result<i64, Failure> {
        number::whole(self.word(nth)).ok_or_else(|| Failure::wrong("value is not an integer or out of range"))
    }

    fn text(self, nth: usize) -> String {
        String::from_utf8_lossy(self.word(nth)).into_owned()
    }
}

/// Parses a command of at least one word.
pub(super) fn read(words: Words<'_>) -> Result<(&'static Entry, Command), Failure> {
    let name = words.word(0);
    let Some(entry) = table::find(name) else { return Err(unknown(name)) };
    if !entry.takes(words.count()) {
        return Err(Failure::arguments(entry.name));
    }
    let command = match entry.group {
        "string" => string_command(entry.name, words),
        "generic" => key_command(entry.name, words),
        "scripting" => script_command(entry, words),
        _ => other_command(entry.name, words),
    };
    Ok((entry, command?))
}

fn unknown(name: &[u8]) -> Failure {
    let shown = String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned();
    // Libraries compare the first two words.
    Failure::wrong(match table::instead(name) {
        Some(instead) => format!("unknown command '{shown}': {instead}"),
        None => format!("unknown command '{shown}'; COMMAND LIST has the known ones"),
    })
}

fn syntax() -> Failure {
    Failure::wrong("syntax error")
}

fn string_command(name: &str, words: Words<'_>) -> Result<Command, Failure> {
    use strings::Edit::{Add, AddDecimal, Append, Get, Length, Overwrite, Part, Take};
    let set = |value, when, life, told| strings::Edit::Set(Set { value: words.value(value), when, life, told });
    let edit = match name {
        "get" => Get,
        "set" => strings::Edit::Set(read_set(words)?),
        "incr" => Add(1),
        "incrby" => Add(words.number(2)?),
        "decr" => Add(-1),
        "decrby" => {
            let number = words.number(2)?.checked_neg();
            Add(number.ok_or_else(|| Failure::wrong("decrement would overflow"))?)
        }
        "incrbyfloat" => {
            let number = words.text(2);
            if number::decimal(&number).is_none() {
                return Err(Failure::wrong("value is not a valid float"));
            }
            AddDecimal(number)
        }
        "setex" => set(3, When::Always, Life::For(duration(words, 2, 1000, name)?), Told::Word),
        "psetex" => set(3, When::Always, Life::For(duration(words, 2, 1, name)?), Told::Word),
        "setnx" => set(2, When::Missing, Life::Forever, Told::Number),
        "getset" => set(2, When::Always, Life::Forever, Told::Before),
        "getdel" => Take,
        "getex" => strings::Edit::GetAndExpire(read_getex(words)?),
        "strlen" => Length,
        "getrange" | "substr" => Part(words.number(2)?, words.number(3)?),
        "append" => Append(words.value(2)),
        "setrange" => {
            let at = usize::try_from(words.number(2)?).map_err(|_| Failure::wrong("offset is out of range"))?;
            Overwrite(at, words.value(3))
        }
        "delex" | "delifeq" => {
            let when = match (name, words.count()) {
                ("delifeq", _) => When::Equal(Box::new(words.value(2))),
                (_, 2) => When::Always,
                (_, 4) => condition(words, 2)?,
                _ => return Err(syntax()),
            };
            return Ok(Command::One(words.key(1)?, Edit::Delete { when }));
        }
        "mget" => return many(words, 1, Fold::List, |_| Edit::String(Get)),
        _ => return write_many(name, words),
    };
    Ok(Command::One(words.key(1)?, Edit::String(edit)))
}

/// `MSET` and `MSETNX`.
fn write_many(name: &str, words: Words<'_>) -> Result<Command, Failure> {
    if words.count().is_multiple_of(2) {
        return Err(Failure::arguments(name));
    }
    let set = |when, told| {
        move |nth| {
            let value = words.value(nth + 1);
            Edit::String(strings::Edit::Set(Set { value, when, life: Life::Forever, told }))
        }
    };
    if name == "mset" {
        return many(words, 2, Fold::Word, |nth| set(When::Always, Told::Word)(nth));
    }
    if words.count() > 3 {
        let pairs = (1..words.count()).step_by(2).map(|nth| Ok((words.key(nth)?, words.value(nth + 1))));
        return Ok(Command::Joint(Joint::CreateAll(pairs.collect::<Result<_, Failure>>()?)));
    }
    Ok(Command::One(words.key(1)?, set(When::Missing, Told::Number)(1)))
}

fn many(words: Words<'_>, step: usize, fold: Fold, edit: impl Fn(usize) -> Edit) -> Result<Command, Failure> {
    let parts = (1..words.count()).step_by(step).map(|nth| Ok((words.key(nth)?, edit(nth))));
    Ok(Command::Many(parts.collect::<Result<_, Failure>>()?, fold))
}

/// The error for keys that can't change together.
pub(super) fn crossing(detail: &'static str) -> Failure {
    Failure::new("CROSSSLOT", detail)
}

fn key_command(name: &str, words: Words<'_>) -> Result<Command, Failure> {
    let expire = |unit, is_date| {
        let number = i128::from(words.number(2)?) * i128::from(unit);
        // A time in the past deletes the key.
        let ms = u64::try_from(number.max(0)).ok().filter(|ms| i64::try_from(*ms).is_ok());
        let ms = ms.ok_or_else(|| invalid_time(name))?;
        let options: Vec<&[u8]> = words.after(3).collect();
        Ok(Edit::Expire { life: if is_date { Life::Until(ms) } else { Life::For(ms) }, only: Only::read(&options)? })
    };
    let left = |in_seconds, as_date| Ok(Edit::Left(Ask { in_seconds, as_date }));
    let edit: Result<Edit, Failure> = match name {
        "del" | "unlink" => return many(words, 1, Fold::Sum, |_| Edit::Delete { when: When::Always }),
        "exists" | "touch" => return many(words, 1, Fold::Sum, |_| Edit::Exists),
        "type" => Ok(Edit::Type),
        "persist" => Ok(Edit::Persist),
        "expire" => expire(1000, false),
        "pexpire" => expire(1, false),
        "expireat" => expire(1000, true),
        "pexpireat" => expire(1, true),
        "ttl" => left(true, false),
        "pttl" => left(false, false),
        "expiretime" => left(true, true),
        "pexpiretime" => left(false, true),
        "copy" => return read_copy(words),
        "rename" | "renamenx" => return read_rename(name, words),
        "keys" => return Ok(Command::Store(StoreCommand::Keys(words.word(1).to_vec()))),
        "randomkey" => return Ok(Command::Store(StoreCommand::Random)),
        "scan" => return read_scan(words),
        _ => {
            words.number(1)?;
            words.number(2)?;
            return Ok(Command::Session(SessionCommand::Wait));
        }
    };
    Ok(Command::One(words.key(1)?, edit?))
}

/// `EVAL script count key … argument …`, the same with a digest instead of the script, and `SCRIPT`.
fn script_command(entry: &Entry, words: Words<'_>) -> Result<Command, Failure> {
    if entry.name == "script" {
        return Ok(Command::Local(LocalCommand::Script(words.after(1).map(Blob::from).collect())));
    }
    let count = usize::try_from(words.number(2)?).map_err(|_| Failure::wrong("Number of keys can't be negative"))?;
    if count > words.count() - 3 {
        return Err(Failure::wrong("Number of keys can't be greater than number of args"));
    }
    let keys = (3..3 + count).map(|nth| words.key(nth)).collect::<Result<_, Failure>>()?;
    let arguments = (3 + count..words.count()).map(|nth| words.value(nth)).collect();
    let source =
        if entry.name.starts_with("evalsha") { Source::Digest(words.text(1)) } else { Source::Text(words.value(1)) };
    Ok(Command::Joint(Joint::Script(Script { source, keys, arguments, is_read: !entry.is_write() })))
}

fn other_command(name: &str, words: Words<'_>) -> Result<Command, Failure> {
    let texts = || (1..words.count()).map(|nth| words.text(nth)).collect();
    Ok(match name {
        "dbsize" => Command::Store(StoreCommand::Count),
        "flushall" | "flushdb" => match (words.count(), words.upper(1).as_slice()) {
            (1, _) | (2, b"SYNC" | b"ASYNC") => Command::Store(StoreCommand::Flush),
            _ => return Err(syntax()),
        },
        "ping" if words.count() > 2 => return Err(Failure::arguments(name)),
        "ping" => Command::Local(LocalCommand::Ping((words.count() == 2).then(|| words.value(1)))),
        "echo" => Command::Local(LocalCommand::Echo(words.value(1))),
        "role" => Command::Local(LocalCommand::Role),
        "time" => Command::Local(LocalCommand::Time),
        "info" => Command::Local(LocalCommand::Info(texts())),
        "config" => Command::Local(LocalCommand::Config(texts())),
        "command" => Command::Local(LocalCommand::Describe(words.after(1).map(<[u8]>::to_vec).collect())),
        "cluster" => Command::Local(LocalCommand::Cluster(words.after(1).map(<[u8]>::to_vec).collect())),
        // Every node executes any command, so there is nothing to switch.
        "asking" | "readonly" | "readwrite" => Command::Session(SessionCommand::Redirect),
        "auth" if words.count() > 3 => return Err(syntax()),
        // The user name is ignored, because the token identifies the client.
        "auth" => Command::Session(SessionCommand::Auth(words.value(words.count() - 1))),
        "hello" => Command::Session(read_hello(words)?),
        "select" if words.number(1)? == 0 => Command::Session(SessionCommand::Select),
        "select" => return Err(Failure::wrong("DB index is out of range: there is one database, 0")),
        "client" => Command::Session(SessionCommand::Client(words.after(1).map(Blob::from).collect())),
        "multi" => Command::Session(SessionCommand::Multi),
        "exec" => Command::Session(SessionCommand::Exec),
        "discard" => Command::Session(SessionCommand::Discard),
        "watch" => {
            let keys = (1..words.count()).map(|nth| words.key(nth)).collect::<Result<_, Failure>>()?;
            Command::Session(SessionCommand::Watch(keys))
        }
        "unwatch" => Command::Session(SessionCommand::Unwatch),
        "reset" => Command::Session(SessionCommand::Reset),
        _ => Command::Session(SessionCommand::Quit),
    })
}

fn invalid_time(name: &str) -> Failure {
    Failure::wrong(format!("invalid expire time in '{name}' command"))
}

/// A positive number of milliseconds.
fn duration(words: Words<'_>, nth: usize, unit: i64, name: &str) -> Result<u64, Failure> {
    let ms = words.number(nth)?.checked_mul(unit).filter(|ms| *ms > 0);
    ms.and_then(|ms| u64::try_from(ms).ok()).ok_or_else(|| invalid_time(name))
}

/// An expiry option such as `EX 5` at `nth`. `None` for any other option.
fn life(words: Words<'_>, nth: usize, name: &str) -> Result<Option<Life>, Failure> {
    let (unit, is_date) = match words.upper(nth).as_slice() {
        b"EX" => (1000, false),
        b"PX" => (1, false),
        b"EXAT" => (1000, true),
        b"PXAT" => (1, true),
        _ => return Ok(None),
    };
    if nth + 1 >= words.count() {
        return Err(syntax());
    }
    let ms = duration(words, nth + 1, unit, name)?;
    Ok(Some(if is_date { Life::Until(ms) } else { Life::For(ms) }))
}

/// `IFEQ value` or `IFNE value` at `nth`.
fn condition(words: Words<'_>, nth: usize) -> Result<When, Failure> {
    if nth + 1 >= words.count() {
        return Err(syntax());
    }
    match words.upper(nth).as_slice() {
        b"IFEQ" => Ok(When::Equal(Box::new(words.value(nth + 1)))),
        b"IFNE" => Ok(When::Other(Box::new(words.value(nth + 1)))),
        b"IFDEQ" | b"IFDNE" => Err(Failure::wrong("there are no digests; IFEQ and IFNE compare values")),
        _ => Err(syntax()),
    }
}

fn read_set(words: Words<'_>) -> Result<Set, Failure> {
    let (mut when, mut until, mut told) = (None, None, Told::Word);
    let mut nth = 3;
    while nth < words.count() {
        let before = (when.is_some(), until.is_some());
        if let Some(life) = life(words, nth, "set")? {
            (until, nth) = (Some(life), nth + 2);
            if before.1 {
                return Err(syntax());
            }
            continue;
        }
        let is_again = match words.upper(nth).as_slice() {
            b"GET" => {
                told = Told::Before;
                false
            }
            b"KEEPTTL" => until.replace(Life::Keep).is_some(),
            b"NX" => when.replace(When::Missing).is_some(),
            b"XX" => when.replace(When::Present).is_some(),
            _ => {
                let is_again = when.replace(condition(words, nth)?).is_some();
                nth += 1;
                is_again
            }
        };
        if is_again {
            return Err(syntax());
        }
        nth += 1;
    }
    let (when, life) = (when.unwrap_or_default(), until.unwrap_or(Life::Forever));
    Ok(Set { value: words.value(2), when, life, told })
}

fn read_getex(words: Words<'_>) -> Result<Life, Failure> {
    match words.count() {
        2 => Ok(Life::Keep),
        3 if words.upper(2) == b"PERSIST" => Ok(Life::Forever),
        4 => life(words, 2, "getex")?.ok_or_else(syntax),
        _ => Err(syntax()),
    }
}

fn read_copy(words: Words<'_>) -> Result<Command, Failure> {
    let (from, to, mut replaces) = (words.key(1)?, words.key(2)?, false);
    let mut nth = 3;
    while nth < words.count() {
        match words.upper(nth).as_slice() {
            b"REPLACE" => replaces = true,
            b"DB" if nth + 1 < words.count() && words.number(nth + 1)? == 0 => nth += 1,
            b"DB" => return Err(Failure::wrong("DB index is out of range: there is one database, 0")),
            _ => return Err(syntax()),
        }
        nth += 1;
    }
    if from == to {
        return Err(Failure::wrong("source and destination objects are the same"));
    }
    Ok(Command::Store(StoreCommand::Copy { from, to, replaces }))
}

/// `RENAME` and `RENAMENX`. Renaming a key to itself only checks that it exists.
fn read_rename(name: &str, words: Words<'_>) -> Result<Command, Failure> {
    if words.word(1) != words.word(2) {
        let (from, to) = (words.key(1)?, words.key(2)?);
        return Ok(Command::Joint(Joint::Rename { from, to, replaces: name == "rename" }));
    }
    let told = if name == "rename" { Reply::OK } else { Reply::Number(0) };
    Ok(Command::One(words.key(1)?, Edit::Find(told)))
}

fn read_scan(words: Words<'_>) -> Result<Command, Failure> {
    let cursor = std::str::from_utf8(words.word(1)).ok().and_then(|cursor| cursor.parse().ok());
    let cursor = cursor.ok_or_else(|| Failure::wrong("invalid cursor"))?;
    let (mut pattern, mut count, mut is_of_strings) = (None, None, true);
    for nth in (2..words.count()).step_by(2) {
        if nth + 1 == words.count() {
            return Err(syntax());
        }
        match words.upper(nth).as_slice() {
            b"MATCH" => pattern = Some(words.word(nth + 1).to_vec()),
            b"COUNT" => {
                let number = u32::try_from(words.number(nth + 1)?.min(i64::from(u32::MAX)));
                count = Some(number.ok().filter(|count| *count > 0).ok_or_else(syntax)?);
            }
            b"TYPE" => is_of_strings = words.word(nth + 1).eq_ignore_ascii_case(b"string"),
            _ => return Err(syntax()),
        }
    }
    Ok(Command::Store(StoreCommand::Scan { cursor, pattern, count, is_of_strings }))
}

fn read_hello(words: Words<'_>) -> Result<SessionCommand, Failure> {
    let protocol = match words.word(1) {
        b"" => None,
        b"2" => Some(Protocol::Resp2),
        b"3" => Some(Protocol::Resp3),
        _ => return Err(Failure::new("NOPROTO", "the versions of the protocol are 2 and 3")),
    };
    let (mut token, mut name) = (None, None);
    let mut nth = 2;
    while nth < words.count() {
        match (words.upper(nth).as_slice(), words.count() - nth) {
            (b"AUTH", 3..) => {
                token = Some(words.value(nth + 2));
                nth += 3;
            }
            (b"SETNAME", 2..) => {
                name = Some(words.text(nth + 1));
                nth += 2;
            }
            _ => return Err(syntax()),
        }
    }
    Ok(SessionCommand::Hello { protocol, token, name })
}
