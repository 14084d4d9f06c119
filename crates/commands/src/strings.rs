//! Commands on strings: their rows and their syntax. Most of them are a [`StringEdit`].

mod increx;

use std::ops::Range;

use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
pub use jumpgate_collections::{LongString, StringRef, StringSink};

pub use crate::edit::string::{Set, SetReply, StringEdit, reply_to_get};
use crate::edit::{Condition, Edit, Expiry, digest_of};
use crate::flags::CommandFlags;
use crate::keys::{invalid_time, milliseconds};
use crate::number;
use crate::spec::{
    EVERY, FILL, Fold, GROW, Handler, L1, L5, L6, MoreKeys, NO_KEYS, ONE, PAIRS, READ, Spec, WRITE, row,
};

const TEXT_READ: &str = "read string fast";
const TEXT_WRITE: &str = "write string fast";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("append", L1, 3, GROW, ONE, TEXT_WRITE, "string", "2.0.0", "Adds to the end of a value",
        Handler::Edit(|args| edit(StringEdit::Append(args.value(2))))),
    row("decr", L1, 2, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Subtracts one from a number",
        Handler::Edit(|_| edit(StringEdit::IncrBy(-1)))),
    row("decrby", L1, 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Subtracts from a number",
        Handler::Edit(parse_decrby)),
    row("delex", L1, -2, WRITE, ONE, TEXT_WRITE, "string", "8.4.0", "Deletes a key if its value equals or differs from another",
        Handler::Edit(parse_delex)),
    row("delifeq", L1, 3, WRITE, ONE, TEXT_WRITE, "string", "9.0.0", "Deletes a key if it has this value",
        Handler::Edit(|args| Ok(Edit::Delete { condition: Condition::Equal(Box::new(args.value(2))) }))),
    row("digest", L6, 2, READ, ONE, TEXT_READ, "string", "8.4.0", "Returns the XXH3 hash of a value",
        Handler::Draft(digest)),
    row("get", L1, 2, READ, ONE, TEXT_READ, "string", "1.0.0", "Returns a value",
        Handler::Edit(|_| edit(StringEdit::Get))).flagged(CommandFlags::RETURNS_STRINGS),
    row("getdel", L1, 2, WRITE, ONE, TEXT_WRITE, "string", "6.2.0", "Returns a value and deletes its key",
        Handler::Edit(|_| edit(StringEdit::GetDel))),
    row("getex", L1, -2, WRITE, ONE, TEXT_WRITE, "string", "6.2.0", "Returns a value and changes its expiry",
        Handler::Edit(|args| edit(StringEdit::GetEx(parse_getex(args)?)))).flagged(CommandFlags::READS_WITHOUT_OPTIONS),
    row("getrange", L1, 4, "readonly", ONE, "read string slow", "string", "2.4.0", "Returns a part of a value",
        Handler::Edit(parse_getrange)),
    row("getset", L1, 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Stores a value and returns the previous one",
        Handler::Edit(|args| Ok(set(args.value(2), Condition::Always, Expiry::Forever, SetReply::OldValue)))),
    row("incr", L1, 2, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Adds one to a number",
        Handler::Edit(|_| edit(StringEdit::IncrBy(1)))),
    row("incrby", L1, 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Adds to a number",
        Handler::Edit(|args| edit(StringEdit::IncrBy(args.integer(2)?)))),
    row("incrbyfloat", L1, 3, GROW, ONE, TEXT_WRITE, "string", "2.6.0", "Adds to a decimal number",
        Handler::Edit(parse_incrbyfloat)),
    row("increx", L6, -2, GROW, ONE, TEXT_WRITE, "string", "8.8.0", "Adds to a number within bounds, and sets its expiry",
        Handler::Draft(increx::execute)),
    row("mget", L1, -2, READ, EVERY, TEXT_READ, "string", "1.0.0", "Returns several values",
        Handler::Each(Fold::List, |_, _| Edit::String(StringEdit::Get))).flagged(CommandFlags::RETURNS_STRINGS),
    row("mset", L1, -3, FILL, PAIRS, "write string slow", "string", "1.0.1", "Stores several values",
        Handler::Each(Fold::Ok, set_pair)),
    row("msetex", L5, -4, "write denyoom movablekeys", NO_KEYS, "write string slow", "string", "8.4.0",
        "Stores several values with one expiry", Handler::Draft(msetex)).with(MoreKeys::CountedPairs),
    row("msetnx", L1, -3, FILL, PAIRS, "write string slow", "string", "1.0.1", "Stores several values if none of the keys exists",
        Handler::Draft(msetnx)).flagged(CommandFlags::SETNX_FOR_ONE_KEY),
    row("psetex", L1, 4, FILL, ONE, "write string slow", "string", "2.6.0", "Stores a value with a time to live in milliseconds",
        Handler::Edit(|args| parse_setex(args, 1, "psetex"))),
    row("set", L1, -3, FILL, ONE, "write string slow", "string", "1.0.0", "Stores a value",
        Handler::Edit(|args| edit(StringEdit::Set(parse_set(args)?)))).flagged(CommandFlags::STATUS_WITHOUT_OPTIONS),
    row("setex", L1, 4, FILL, ONE, "write string slow", "string", "2.0.0", "Stores a value with a time to live in seconds",
        Handler::Edit(|args| parse_setex(args, 1000, "setex"))),
    row("setnx", L1, 3, GROW, ONE, TEXT_WRITE, "string", "1.0.0", "Stores a value if the key is missing",
        Handler::Edit(|args| Ok(set(args.value(2), Condition::Missing, Expiry::Forever, SetReply::Number)))),
    row("setrange", L1, 4, FILL, ONE, "write string slow", "string", "2.2.0", "Overwrites a part of a value",
        Handler::Edit(parse_setrange)),
    row("strlen", L1, 2, READ, ONE, TEXT_READ, "string", "2.2.0", "Returns the length of a value",
        Handler::Edit(|_| edit(StringEdit::StrLen))),
    row("substr", L1, 4, "readonly", ONE, "read string slow", "string", "1.0.0", "Returns a part of a value",
        Handler::Edit(parse_getrange)),
];

// ---- syntax ---------------------------------------------------------------------------------------------------------

const fn edit(edit: StringEdit) -> Result<Edit, Failure> {
    Ok(Edit::String(edit))
}

const fn set(value: Blob, condition: Condition, expiry: Expiry, reply: SetReply) -> Edit {
    Edit::String(StringEdit::Set(Set { value, condition, expiry, reply }))
}

/// Sets the key at `nth` to the argument after it.
fn set_pair(args: Args<'_>, nth: usize) -> Edit {
    set(args.value(nth + 1), Condition::Always, Expiry::Forever, SetReply::Ok)
}

fn parse_setex(args: Args<'_>, unit: i64, name: &str) -> Result<Edit, Failure> {
    Ok(set(args.value(3), Condition::Always, positive_expiry(args, 2, unit, Expiry::For, name)?, SetReply::Ok))
}

fn parse_decrby(args: Args<'_>) -> Result<Edit, Failure> {
    let number = args.integer(2)?.checked_neg();
    edit(StringEdit::IncrBy(number.ok_or_else(|| Failure::generic("decrement would overflow"))?))
}

fn parse_incrbyfloat(args: Args<'_>) -> Result<Edit, Failure> {
    edit(StringEdit::IncrByFloat(number::float_text(args.get(2)).map(str::to_owned)))
}

fn parse_getrange(args: Args<'_>) -> Result<Edit, Failure> {
    edit(StringEdit::GetRange(args.integer(2)?, args.integer(3)?))
}

fn parse_setrange(args: Args<'_>) -> Result<Edit, Failure> {
    let at = usize::try_from(args.integer(2)?).map_err(|_| Failure::generic("offset is out of range"))?;
    edit(StringEdit::SetRange(at, args.value(3)))
}

fn parse_delex(args: Args<'_>) -> Result<Edit, Failure> {
    match args.count() {
        2 => Ok(Edit::Delete { condition: Condition::Always }),
        4 => Ok(Edit::Delete { condition: parse_condition(args, 2)? }),
        _ => Err(Failure::syntax()),
    }
}

/// The time at `nth`, which counts `unit` milliseconds and must be positive.
fn positive_expiry(
    args: Args<'_>,
    nth: usize,
    unit: i64,
    expiry: fn(u64) -> Expiry,
    name: &str,
) -> Result<Expiry, Failure> {
    let ms = milliseconds(args.integer(nth)?, unit, expiry).filter(|ms| *ms > 0);
    ms.map(expiry).ok_or_else(|| invalid_time(name))
}

/// Where the last option about the expiry stands. As in Redis, one may be repeated, and its time is judged after all options.
#[derive(Default)]
struct ExpiryOption(Option<usize>);

impl ExpiryOption {
    /// Takes the option at `nth` if it is `flag`, or one with a time such as `EX 5`. Returns how many arguments it has.
    fn take(&mut self, args: Args<'_>, nth: usize, flag: &str) -> Result<Option<usize>, Failure> {
        let length = match ["EX", "PX", "EXAT", "PXAT"].iter().any(|option| args.is(nth, option)) {
            true => 2,
            false if args.is(nth, flag) => 1,
            false => return Ok(None),
        };
        let conflicts = self.0.replace(nth).is_some_and(|other| !args.get(other).eq_ignore_ascii_case(args.get(nth)));
        if conflicts || nth + length > args.count() { Err(Failure::syntax()) } else { Ok(Some(length)) }
    }

    /// The expiry that the command `name` asks for, if any.
    fn parse(self, args: Args<'_>, name: &str) -> Result<Option<Expiry>, Failure> {
        let Some(nth) = self.0 else { return Ok(None) };
        Ok(Some(match args.upper(nth).as_slice() {
            b"EX" => positive_expiry(args, nth + 1, 1000, Expiry::For, name)?,
            b"PX" => positive_expiry(args, nth + 1, 1, Expiry::For, name)?,
            b"EXAT" => positive_expiry(args, nth + 1, 1000, Expiry::Until, name)?,
            b"PXAT" => positive_expiry(args, nth + 1, 1, Expiry::Until, name)?,
            b"KEEPTTL" => Expiry::Keep,
            _ => Expiry::Forever,
        }))
    }
}

/// A condition with an argument, such as `IFEQ value`, at `nth`.
fn parse_condition(args: Args<'_>, nth: usize) -> Result<Condition, Failure> {
    if nth + 1 >= args.count() {
        return Err(Failure::syntax());
    }
    match args.upper(nth).as_slice() {
        b"IFEQ" => Ok(Condition::Equal(Box::new(args.value(nth + 1)))),
        b"IFNE" => Ok(Condition::Other(Box::new(args.value(nth + 1)))),
        b"IFDEQ" => Ok(Condition::EqualDigest(Box::new(args.value(nth + 1)))),
        b"IFDNE" => Ok(Condition::OtherDigest(Box::new(args.value(nth + 1)))),
        _ => Err(Failure::syntax()),
    }
}

fn parse_set(args: Args<'_>) -> Result<Set, Failure> {
    let (mut condition, mut expiry, mut reply) = (Condition::Always, ExpiryOption::default(), SetReply::Ok);
    let mut nth = 3;
    while nth < args.count() {
        if let Some(length) = expiry.take(args, nth, "KEEPTTL")? {
            nth += length;
        } else if args.is(nth, "GET") {
            (reply, nth) = (SetReply::OldValue, nth + 1);
        } else {
            let (new, length) = match args.upper(nth).as_slice() {
                b"NX" => (Condition::Missing, 1),
                b"XX" => (Condition::Present, 1),
                _ => (parse_condition(args, nth)?, 2),
            };
            if condition != Condition::Always && condition != new {
                return Err(Failure::syntax());
            }
            (condition, nth) = (new, nth + length);
        }
    }
    let expiry = expiry.parse(args, "set")?.unwrap_or(Expiry::Forever);
    Ok(Set { value: args.value(2), condition, expiry, reply })
}

fn parse_getex(args: Args<'_>) -> Result<Expiry, Failure> {
    let (mut expiry, mut nth) = (ExpiryOption::default(), 2);
    while nth < args.count() {
        nth += expiry.take(args, nth, "PERSIST")?.ok_or_else(Failure::syntax)?;
    }
    Ok(expiry.parse(args, "getex")?.unwrap_or(Expiry::Keep))
}

// ---- effects --------------------------------------------------------------------------------------------------------

fn digest(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let Some(value) = draft.string(&args.key(1)?)? else { return Ok(Reply::Null) };
    draft.spend(value.len() / 1024, 0)?;
    Ok(Reply::text(digest_of(&value)))
}

fn msetnx(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    set_all(args, draft, 1..args.count(), Some(false), Expiry::Forever)
}

fn msetex(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let end = args.end_of_pairs()?;
    let (mut must_exist, mut expiry, mut nth) = (None, ExpiryOption::default(), end);
    while nth < args.count() {
        nth += match (expiry.take(args, nth, "KEEPTTL")?, args.upper(nth).as_slice()) {
            (Some(length), _) => length,
            (None, word @ (b"NX" | b"XX")) if *must_exist.get_or_insert(word == b"XX") == (word == b"XX") => 1,
            _ => return Err(Failure::syntax()),
        };
    }
    set_all(args, draft, 2..end, must_exist, expiry.parse(args, "msetex")?.unwrap_or(Expiry::Forever))
}

/// Stores the keys and values at `pairs`, if all of the keys exist or are missing as `must_exist` asks. Replies whether it did.
fn set_all(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    pairs: Range<usize>,
    must_exist: Option<bool>,
    expiry: Expiry,
) -> Result<Reply, Failure> {
    for nth in pairs.clone().step_by(2) {
        draft.check_string(args.get(nth + 1).len())?;
        if let Some(must_exist) = must_exist
            && draft.has(&args.key(nth)?)? != must_exist
        {
            return Ok(Reply::Number(0));
        }
    }
    for nth in pairs.step_by(2) {
        draft.edit_and_notify(&args.key(nth)?, &set(args.value(nth + 1), Condition::Always, expiry, SetReply::Ok))?;
    }
    Ok(Reply::Number(1))
}
