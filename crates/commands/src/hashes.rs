//! Commands on hashes: their rows, their syntax and their effect.

pub(crate) mod expiry;

use jumpgate_collections::{Hash, Item};
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::members::{self, Members as _, find_each, find_one, random, scan};
use crate::number;
use crate::spec::{GROW, Handler, L3, ONE, READ, Spec, WRITE, row};

const FAST_READ: &str = "read hash fast";
const SLOW_READ: &str = "read hash slow";
const FAST_WRITE: &str = "write hash fast";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("hdel", L3, -3, WRITE, ONE, FAST_WRITE, "hash", "2.0.0", "Removes fields",
        Handler::Draft(|args, draft| members::remove::<Hash>(args, draft, "hdel"))),
    row("hexists", L3, 3, READ, ONE, FAST_READ, "hash", "2.0.0", "Tells whether a field exists",
        Handler::Draft(|args, draft| find_one(args, draft, exists))),
    row("hget", L3, 3, READ, ONE, FAST_READ, "hash", "2.0.0", "Returns the value of a field",
        Handler::Draft(|args, draft| find_one(args, draft, value))),
    row("hgetall", L3, 2, "readonly", ONE, SLOW_READ, "hash", "2.0.0", "Returns all fields with their values",
        Handler::Draft(hgetall)),
    row("hincrby", L3, 4, GROW, ONE, FAST_WRITE, "hash", "2.0.0", "Adds an integer to a field",
        Handler::Draft(hincrby)),
    row("hincrbyfloat", L3, 4, GROW, ONE, FAST_WRITE, "hash", "2.6.0", "Adds a decimal number to a field",
        Handler::Draft(hincrbyfloat)),
    row("hkeys", L3, 2, "readonly", ONE, SLOW_READ, "hash", "2.0.0", "Returns all fields",
        Handler::Draft(|args, draft| list(args, draft, |(field, _)| field))),
    row("hlen", L3, 2, READ, ONE, FAST_READ, "hash", "2.0.0", "Counts the fields",
        Handler::Draft(members::count::<Hash>)),
    row("hmget", L3, -3, READ, ONE, FAST_READ, "hash", "2.0.0", "Returns the values of several fields",
        Handler::Draft(|args, draft| find_each(args, draft, value))),
    row("hmset", L3, -4, GROW, ONE, FAST_WRITE, "hash", "2.0.0", "Sets fields",
        Handler::Draft(|args, draft| set(args, draft, "hmset").map(|_| Reply::OK))),
    row("hrandfield", L3, -2, "readonly", ONE, SLOW_READ, "hash", "6.2.0", "Returns random fields",
        Handler::Draft(random::choose::<Hash>)),
    row("hscan", L3, -3, "readonly", ONE, SLOW_READ, "hash", "2.8.0", "Lists fields and values in parts",
        Handler::Draft(scan::scan::<Hash>)),
    row("hset", L3, -4, GROW, ONE, FAST_WRITE, "hash", "2.0.0", "Sets fields, and counts the new ones",
        Handler::Draft(|args, draft| set(args, draft, "hset").map(Reply::number))),
    row("hsetnx", L3, 4, GROW, ONE, FAST_WRITE, "hash", "2.0.0", "Sets a field if it is missing",
        Handler::Draft(hsetnx)),
    row("hstrlen", L3, 3, READ, ONE, FAST_READ, "hash", "3.2.0", "Returns the length of a field's value",
        Handler::Draft(|args, draft| find_one(args, draft, value_length))),
    row("hvals", L3, 2, "readonly", ONE, SLOW_READ, "hash", "2.0.0", "Returns all values",
        Handler::Draft(|args, draft| list(args, draft, |(_, value)| value))),
];

fn value(draft: &mut Draft<'_>, hash: &Hash, field: &[u8]) -> Result<Reply, Failure> {
    hash.get(field).map_or(Ok(Reply::Null), |value| members::text(draft, value))
}

fn exists(_: &mut Draft<'_>, hash: &Hash, field: &[u8]) -> Result<Reply, Failure> {
    Ok(Reply::number(hash.get(field).is_some()))
}

fn value_length(_: &mut Draft<'_>, hash: &Hash, field: &[u8]) -> Result<Reply, Failure> {
    Ok(Reply::number(hash.get(field).map_or(0, |value| value.len())))
}

fn hgetall(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let hash: Hash = draft.view(&args.key(1)?)?;
    members::pairs(draft, hash.len(), hash.all()).map(Reply::Map)
}

/// Lists one `part` of each field and its value.
fn list(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    part: for<'a> fn((Item<'a>, Item<'a>)) -> Item<'a>,
) -> Result<Reply, Failure> {
    let hash: Hash = draft.view(&args.key(1)?)?;
    members::texts(draft, hash.len(), hash.range(0..hash.len()).map(part)).map(Reply::List)
}

/// Returns the number of new fields.
fn set(args: Args<'_>, draft: &mut Draft<'_>, name: &str) -> Result<usize, Failure> {
    if args.count() % 2 == 1 {
        return Err(Failure::wrong_arity(name));
    }
    let key = args.key(1)?;
    let (mut hash, mut added): (Hash, usize) = (draft.borrow(&key)?, 0);
    members::foresee_changes(draft, args.count() / 2 - 1)?;
    for nth in (2..args.count()).step_by(2) {
        added += usize::from(insert(draft, &mut hash, args.get(nth), args.get(nth + 1))?);
    }
    members::save(draft, "hset", &key, hash).map(|()| added)
}

/// Returns whether `field` is new. It loses its deadline.
fn insert(draft: &mut Draft<'_>, hash: &mut Hash, field: &[u8], value: &[u8]) -> Result<bool, Failure> {
    hash.set_deadline(field, None);
    update(draft, hash, field, value)
}

/// The same, but it keeps its deadline.
fn update(draft: &mut Draft<'_>, hash: &mut Hash, field: &[u8], value: &[u8]) -> Result<bool, Failure> {
    draft.check_member([field.len(), value.len()])?;
    members::spend_on_change(draft, field.len() + value.len())?;
    Ok(hash.update(field, value))
}

fn hsetnx(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let is_missing = draft.open::<Hash>(&args.key(1)?)?.get(args.get(2)).is_none();
    if is_missing { set(args, draft, "hsetnx").map(Reply::number) } else { Ok(Reply::Number(0)) }
}

fn hincrby(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let more = args.integer(3)?;
    let add = |before: &[u8]| {
        let before = number::integer(before).ok_or_else(|| Failure::generic("hash value is not an integer"))?;
        before.checked_add(more).ok_or_else(|| Failure::generic("increment or decrement would overflow"))
    };
    increment(args, draft, "hincrby", add).map(Reply::Number)
}

fn hincrbyfloat(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let more = number::float_text(args.get(3)).ok_or_else(number::no_float)?;
    number::float(more).ok_or_else(|| Failure::generic("value is NaN or Infinity"))?;
    let add = |before: &[u8]| {
        let before = number::float_text(before).ok_or_else(|| Failure::generic("hash value is not a float"))?;
        number::add(before, more).ok_or_else(|| Failure::generic("increment would produce NaN or Infinity"))
    };
    increment(args, draft, "hincrbyfloat", add).map(Reply::text)
}

/// Replaces the number in a field by what `add` makes of it. A missing field counts as 0.
fn increment<T: ToString>(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    event: &'static str,
    add: impl FnOnce(&[u8]) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (key, field) = (args.key(1)?, args.get(2));
    let mut hash: Hash = draft.borrow(&key)?;
    let sum = add(hash.get(field).map_or(b"0", Item::bytes))?;
    update(draft, &mut hash, field, sum.to_string().as_bytes())?;
    members::save(draft, event, &key, hash).map(|()| sum)
}
