//! Commands on keys of any type: their rows and their syntax. [`Edit`] has the effect of those on one key.

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, ExpireCondition, Expiry, TtlQuery};
use crate::events::EventClass;
use crate::flags::CommandFlags;
use crate::spec::{EVERY, FILL, Fold, Handler, L1, ONE, READ, Spec, TWO, WRITE, row};

pub(crate) const KEY_READ: &str = "keyspace read fast";
const KEY_WRITE: &str = "keyspace write fast";
const DELETE: Handler = Handler::Each(Fold::Sum, |_, _| Edit::DELETE);
const EXISTS: Handler = Handler::Each(Fold::Sum, |_, _| Edit::Exists);

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("copy", L1, -3, FILL, TWO, "keyspace write slow", "generic", "6.2.0", "Copies a value to another key",
        Handler::Draft(copy)).flagged(CommandFlags::COPIES),
    row("del", L1, -2, "write", EVERY, "keyspace write slow", "generic", "1.0.0", "Deletes keys",
        DELETE),
    row("exists", L1, -2, READ, EVERY, KEY_READ, "generic", "1.0.0", "Counts the existing ones of several keys",
        EXISTS),
    row("expire", L1, -3, WRITE, ONE, KEY_WRITE, "generic", "1.0.0", "Sets a time to live in seconds",
        Handler::Edit(|args| parse_expire(args, 1000, Expiry::For))),
    row("expireat", L1, -3, WRITE, ONE, KEY_WRITE, "generic", "1.2.0", "Sets an expiry time in seconds",
        Handler::Edit(|args| parse_expire(args, 1000, Expiry::Until))),
    row("expiretime", L1, 2, READ, ONE, KEY_READ, "generic", "7.0.0", "Returns the expiry time in seconds",
        Handler::Edit(|_| Ok(Edit::Ttl(TtlQuery { in_seconds: true, as_date: true })))),
    row("persist", L1, 2, WRITE, ONE, KEY_WRITE, "generic", "2.2.0", "Removes a key's expiry",
        Handler::Edit(|_| Ok(Edit::Persist))),
    row("pexpire", L1, -3, WRITE, ONE, KEY_WRITE, "generic", "2.6.0", "Sets a time to live in milliseconds",
        Handler::Edit(|args| parse_expire(args, 1, Expiry::For))),
    row("pexpireat", L1, -3, WRITE, ONE, KEY_WRITE, "generic", "2.6.0", "Sets an expiry time in milliseconds",
        Handler::Edit(|args| parse_expire(args, 1, Expiry::Until))),
    row("pexpiretime", L1, 2, READ, ONE, KEY_READ, "generic", "7.0.0", "Returns the expiry time in milliseconds",
        Handler::Edit(|_| Ok(Edit::Ttl(TtlQuery { in_seconds: false, as_date: true })))),
    row("pttl", L1, 2, READ, ONE, KEY_READ, "generic", "2.6.0", "Returns the remaining milliseconds",
        Handler::Edit(|_| Ok(Edit::Ttl(TtlQuery { in_seconds: false, as_date: false })))),
    row("rename", L1, 3, "write", TWO, "keyspace write slow", "generic", "1.0.0", "Renames a key",
        Handler::Draft(|args, draft| rename(args, draft, true).map(|_| Reply::OK))),
    row("renamenx", L1, 3, WRITE, TWO, KEY_WRITE, "generic", "1.0.0", "Renames a key if the new name is free",
        Handler::Draft(|args, draft| rename(args, draft, false).map(Reply::number))),
    row("touch", L1, -2, READ, EVERY, KEY_READ, "generic", "3.2.1", "Counts the existing ones of several keys",
        EXISTS),
    row("ttl", L1, 2, READ, ONE, KEY_READ, "generic", "1.0.0", "Returns the remaining seconds",
        Handler::Edit(|_| Ok(Edit::Ttl(TtlQuery { in_seconds: true, as_date: false })))),
    row("type", L1, 2, READ, ONE, KEY_READ, "generic", "1.0.0", "Returns the type of a value",
        Handler::Edit(|_| Ok(Edit::Type))),
    row("unlink", L1, -2, WRITE, EVERY, KEY_WRITE, "generic", "4.0.0", "Deletes keys",
        DELETE),
];

pub(crate) fn invalid_time(name: &str) -> Failure {
    Failure::generic(format!("invalid expire time in '{name}' command"))
}

/// `number` times `unit` milliseconds, and 0 for less. `None` if that overflows, also below zero or when it is added to the
/// time of day.
pub(crate) fn milliseconds(number: i64, unit: i64, expiry: fn(u64) -> Expiry) -> Option<u64> {
    /// Stands for the time of day, which parsing doesn't know. It is in the year 2109.
    const NOW_MS_MAX: i64 = 1 << 42;
    let ms = number.checked_mul(unit)?;
    ms.checked_add(if expiry(0) == Expiry::For(0) { NOW_MS_MAX } else { 0 })?;
    Some(ms.max(0).unsigned_abs())
}

/// `EXPIRE` and its variants, whose number counts `unit` milliseconds.
fn parse_expire(args: Args<'_>, unit: i64, expiry: fn(u64) -> Expiry) -> Result<Edit, Failure> {
    let options: Vec<&[u8]> = args.iter_from(3).collect();
    let condition = ExpireCondition::parse(&options)?;
    // A time in the past deletes the key.
    let ms = milliseconds(args.integer(2)?, unit, expiry);
    let ms = ms.ok_or_else(|| invalid_time(&args.text(0).to_ascii_lowercase()))?;
    Ok(Edit::Expire { expiry: expiry(ms), condition })
}

/// Returns whether the key was renamed.
fn rename(args: Args<'_>, draft: &mut Draft<'_>, replaces: bool) -> Result<bool, Failure> {
    let (from, to) = (args.key(1)?, args.key(2)?);
    if !draft.has(&from)? {
        return Err(Failure::generic("no such key"));
    }
    if from == to || !replaces && draft.has(&to)? {
        return Ok(false);
    }
    draft.rename(&from, &to)?;
    draft.notify(EventClass::Generic, "rename_from", &from);
    draft.notify(EventClass::Generic, "rename_to", &to);
    Ok(true)
}

fn copy(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let Transfer { from, to, replaces } = Transfer::parse(args)?;
    let copies = draft.has(&from)? && (replaces || !draft.has(&to)?);
    if copies {
        draft.copy(&from, &to)?;
        draft.notify(EventClass::Generic, "copy_to", &to);
    }
    Ok(Reply::number(copies))
}

/// The arguments of `COPY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The source.
    pub from: Key,
    /// The destination, which is another key.
    pub to: Key,
    /// Whether the destination may exist.
    pub replaces: bool,
}

impl Transfer {
    /// Parses `COPY`.
    ///
    /// # Errors
    /// If an option is invalid or names another database, or both keys are the same.
    pub fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let (from, to, mut replaces) = (args.key(1)?, args.key(2)?, false);
        let mut nth = 3;
        while nth < args.count() {
            match args.upper(nth).as_slice() {
                b"REPLACE" => replaces = true,
                b"DB" if nth + 1 < args.count() => {
                    nth += 1;
                    if select(args.space, args.integer(nth)?)? != args.space {
                        return Err(crosses_databases("COPY with DB"));
                    }
                }
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        if from == to {
            return Err(Failure::generic("source and destination objects are the same"));
        }
        Ok(Self { from, to, replaces })
    }
}

/// The refusal of `what`, which would use two databases together.
#[must_use]
pub fn crosses_databases(what: &str) -> Failure {
    Failure::generic(format!("{what} can't cross databases, because they lie on different nodes"))
}

/// The key space that a client in `space` means by a database's `number`.
pub(crate) fn select(space: KeySpace, number: i64) -> Result<KeySpace, Failure> {
    match (space, Database::new(number)) {
        (KeySpace::Main, _) if number == 0 => Ok(space),
        (KeySpace::Main, _) => Err(Failure::generic(
            "DB index is out of range: there is one database, 0. The port of `redis_standalone` has 16",
        )),
        (KeySpace::Database(_), Some(database)) => Ok(KeySpace::Database(database)),
        (KeySpace::Database(_), None) => Err(Failure::generic("DB index is out of range")),
    }
}
