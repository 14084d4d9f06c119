//! Commands on lists that never wait: their rows, their syntax and their effect.

use std::ops::Range;

use jumpgate_collections::{End, Item, List};
use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::events::EventClass;
use crate::indices::Indices;
use crate::members::{self, is_rest_smaller};
use crate::multi_pop::MultiPop;
use crate::spec::{FILL, GROW, Handler, L3, MoreKeys, NO_KEYS, ONE, READ, Spec, TWO, WRITE, row};

const FAST_WRITE: &str = "write list fast";
const SLOW_WRITE: &str = "write list slow";
const SLOW_READ: &str = "read list slow";
/// A search looks at so many members for a unit of work.
const SEARCHED_PER_UNIT: usize = 16;

/// The commands of this family. Unlike Redis, a full node lets members move between lists. Otherwise a queue could never drain.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("lindex", L3, 3, "readonly", ONE, SLOW_READ, "list", "1.0.0", "Returns the member at an index",
        Handler::Draft(lindex)),
    row("linsert", L3, 5, FILL, ONE, SLOW_WRITE, "list", "2.2.0", "Inserts a member beside another one",
        Handler::Draft(linsert)),
    row("llen", L3, 2, READ, ONE, "read list fast", "list", "1.0.0", "Returns the length of a list",
        Handler::Draft(|args, draft| Ok(count(draft.view::<List>(&args.key(1)?)?.len())))),
    row("lmove", L3, 5, "write", TWO, SLOW_WRITE, "list", "6.2.0", "Moves a member from one list to another",
        Handler::Draft(|args, draft| Ok(move_member(args, draft, end(args, 3)?, end(args, 4)?)?.unwrap_or(Reply::Null)))),
    row("lmpop", L3, -4, "write movablekeys", NO_KEYS, SLOW_WRITE, "list", "7.0.0", "Pops from the first list that has members",
        Handler::Draft(lmpop)).with(MoreKeys::Counted(1)),
    row("lpop", L3, -2, WRITE, ONE, FAST_WRITE, "list", "1.0.0", "Pops the first members",
        Handler::Draft(|args, draft| pop_command(args, draft, End::Left))),
    row("lpos", L3, -3, "readonly", ONE, SLOW_READ, "list", "6.0.6", "Finds the indices of a member",
        Handler::Draft(lpos)),
    row("lpush", L3, -3, GROW, ONE, FAST_WRITE, "list", "1.0.0", "Adds members at the start",
        Handler::Draft(|args, draft| push_command(args, draft, End::Left))),
    row("lpushx", L3, -3, GROW, ONE, FAST_WRITE, "list", "2.2.0", "Adds members at the start of an existing list",
        Handler::Draft(|args, draft| push_if_exists(args, draft, End::Left))),
    row("lrange", L3, 4, "readonly", ONE, SLOW_READ, "list", "1.0.0", "Returns a range of members",
        Handler::Draft(lrange)),
    row("lrem", L3, 4, "write", ONE, SLOW_WRITE, "list", "1.0.0", "Removes members that equal a value",
        Handler::Draft(lrem)),
    row("lset", L3, 4, FILL, ONE, SLOW_WRITE, "list", "1.0.0", "Replaces the member at an index",
        Handler::Draft(lset)),
    row("ltrim", L3, 4, "write", ONE, SLOW_WRITE, "list", "1.0.0", "Keeps only a range of members",
        Handler::Draft(ltrim)),
    row("rpop", L3, -2, WRITE, ONE, FAST_WRITE, "list", "1.0.0", "Pops the last members",
        Handler::Draft(|args, draft| pop_command(args, draft, End::Right))),
    row("rpoplpush", L3, 3, "write", TWO, SLOW_WRITE, "list", "1.2.0", "Moves the last member to the start of another list",
        Handler::Draft(|args, draft| Ok(move_member(args, draft, End::Right, End::Left)?.unwrap_or(Reply::Null)))),
    row("rpush", L3, -3, GROW, ONE, FAST_WRITE, "list", "1.0.0", "Adds members at the end",
        Handler::Draft(|args, draft| push_command(args, draft, End::Right))),
    row("rpushx", L3, -3, GROW, ONE, FAST_WRITE, "list", "2.2.0", "Adds members at the end of an existing list",
        Handler::Draft(|args, draft| push_if_exists(args, draft, End::Right))),
];

// ---- arguments ------------------------------------------------------------------------------------------------------

/// Parses `LEFT` or `RIGHT`.
pub(crate) fn end(args: Args<'_>, nth: usize) -> Result<End, Failure> {
    match args.upper(nth).as_slice() {
        b"LEFT" => Ok(End::Left),
        b"RIGHT" => Ok(End::Right),
        _ => Err(Failure::syntax()),
    }
}

/// An index that counts from the end if it is negative. `None` outside the list.
fn index_in(list: &List, index: i64) -> Option<usize> {
    let from_start = if index < 0 { index + list.len() as i64 } else { index };
    usize::try_from(from_start).ok().filter(|index| *index < list.len())
}

const fn count(number: usize) -> Reply {
    Reply::Number(number as i64)
}

/// A list of these members.
pub(crate) fn texts(members: Vec<Blob>) -> Reply {
    Reply::List(members.into_iter().map(Reply::Text).collect())
}

// ---- both ends ------------------------------------------------------------------------------------------------------

fn push_if_exists(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    if draft.has(&args.key(1)?)? { push_command(args, draft, end) } else { Ok(count(0)) }
}

fn push_command(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    args.iter_from(2).try_for_each(|member| draft.check_size(member.len()))?;
    // Each member is added, and its row saved.
    draft.foresee(2 * (args.count() - 2))?;
    push(draft, &args.key(1)?, end, args.iter_from(2)).map(count)
}

/// Adds members one after another, and returns the new length.
pub(crate) fn push<'a>(
    draft: &mut Draft<'_>,
    key: &Key,
    end: End,
    members: impl Iterator<Item = &'a [u8]>,
) -> Result<usize, Failure> {
    let mut list: List = draft.borrow(key)?;
    draft.note_push();
    let mut spent = Ok(());
    let paid_members = members.take_while(|member| {
        spent = draft.spend(1 + member.len() / 1024, 0);
        spent.is_ok()
    });
    list.push_all(end, paid_members);
    spent?;
    let length = list.len();
    draft.notify(EventClass::List, if end == End::Left { "lpush" } else { "rpush" }, key);
    draft.save(key, list).map(|()| length)
}

fn pop_command(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    match args.count() {
        2 => Ok(pop(draft, &key, end, 1)?.and_then(|mut members| members.pop()).map_or(Reply::Null, Reply::Text)),
        3 => {
            let count = args.at_least(2, 0, "value is out of range, must be positive")?;
            Ok(pop(draft, &key, end, count)?.map_or(Reply::NullList, texts))
        }
        _ => Err(Failure::wrong_arity(pop_name(end))),
    }
}

const fn pop_name(end: End) -> &'static str {
    if matches!(end, End::Left) { "lpop" } else { "rpop" }
}

/// Takes up to `count` members, the outermost first. `None` if the key is missing.
pub(crate) fn pop(draft: &mut Draft<'_>, key: &Key, end: End, count: usize) -> Result<Option<Vec<Blob>>, Failure> {
    let mut list: List = draft.borrow(key)?;
    let (length, count) = (list.len(), count.min(list.len()));
    if count == 0 {
        return draft.save(key, list).map(|()| (length > 0).then(Vec::new));
    }
    let (taken, kept) =
        if end == End::Left { (0..count, count..length) } else { (length - count..length, 0..length - count) };
    let mut members = copy(draft, &list, taken)?;
    if end == End::Right {
        members.reverse();
    }
    keep(draft, &mut list, kept)?;
    draft.notify(EventClass::List, pop_name(end), key);
    draft.save(key, list).map(|()| Some(members))
}

fn lmpop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let MultiPop { keys, end, count } = MultiPop::parse(args, 1, end)?;
    for nth in keys {
        if let Some(members) = pop(draft, &args.key(nth)?, end, count)? {
            return Ok(Reply::List(vec![Reply::Text(args.value(nth)), texts(members)]));
        }
    }
    Ok(Reply::NullList)
}

/// Moves a member from the first key to the second one. `None` if the first is missing.
pub(crate) fn move_member(args: Args<'_>, draft: &mut Draft<'_>, from: End, to: End) -> Result<Option<Reply>, Failure> {
    let (source, destination) = (args.key(1)?, args.key(2)?);
    let list: List = draft.open(&source)?;
    let index = if from == End::Left { 0 } else { list.len().saturating_sub(1) };
    let Some(member) = copy(draft, &list, index..index + 1)?.pop() else { return Ok(None) };
    drop(list);
    // The push comes first, as in Redis' events. So a list that is its own destination keeps its expiry.
    push(draft, &destination, to, [&member[..]].into_iter())?;
    pop(draft, &source, from, 1)?;
    Ok(Some(Reply::Text(member)))
}

// ---- by index -------------------------------------------------------------------------------------------------------

/// Copies the members at these indices for a reply.
fn copy(draft: &mut Draft<'_>, list: &List, indices: Range<usize>) -> Result<Vec<Blob>, Failure> {
    draft.spend(indices.len() / 4, indices.len() * size_of::<Reply>())?;
    let mut copies = Vec::with_capacity(indices.len());
    for member in list.range(indices) {
        draft.spend(0, member.len())?;
        copies.push(member.to_blob());
    }
    Ok(copies)
}

fn lindex(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let list: List = draft.view(&args.key(1)?)?;
    if list.is_empty() {
        return Ok(Reply::Null);
    }
    let indices = index_in(&list, args.integer(2)?).map_or(0..0, |index| index..index + 1);
    Ok(copy(draft, &list, indices)?.pop().map_or(Reply::Null, Reply::Text))
}

fn lrange(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let indices = Indices::parse(args, 2)?;
    let list: List = draft.view(&args.key(1)?)?;
    let indices = indices.within(list.len());
    members::texts(draft, indices.len(), list.range(indices)).map(Reply::List)
}

fn lset(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let mut list: List = draft.open(&key)?;
    if list.is_empty() {
        return Err(Failure::generic("no such key"));
    }
    let index = index_in(&list, args.integer(2)?).ok_or_else(|| Failure::generic("index out of range"))?;
    draft.check_size(args.get(3).len())?;
    list.set(index, args.get(3));
    draft.notify(EventClass::List, "lset", &key);
    draft.save(&key, list).map(|()| Reply::OK)
}

/// Keeps only the members at these indices. Either the kept members or the removals are replicated, whichever is smaller.
fn keep(draft: &mut Draft<'_>, list: &mut List, kept: Range<usize>) -> Result<(), Failure> {
    let removed = list.len() - kept.len();
    if is_rest_smaller(draft, removed, kept.len(), list.range(kept.clone()))? {
        draft.spend(kept.len(), 0).map(|()| *list = list.part(kept))
    } else {
        draft.spend(removed, 0).map(|()| list.trim(kept))
    }
}

fn ltrim(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, indices) = (args.key(1)?, Indices::parse(args, 2)?);
    let mut list: List = draft.borrow(&key)?;
    if !list.is_empty() {
        let kept = indices.within(list.len());
        keep(draft, &mut list, kept)?;
        draft.notify(EventClass::List, "ltrim", &key);
        draft.save(&key, list)?;
    }
    Ok(Reply::OK)
}

// ---- by value -------------------------------------------------------------------------------------------------------

/// A search for the members that equal a value.
#[derive(Clone, Copy)]
struct Search {
    from: End,
    /// How many matches to pass over.
    skipped: usize,
    matches_max: usize,
    looked_at_max: usize,
}

impl Search {
    const FIRST: Self = Self { from: End::Left, skipped: 0, matches_max: 1, looked_at_max: usize::MAX };

    /// The indices of the matches, in the order in which they are found.
    fn run(self, draft: &mut Draft<'_>, list: &List, wanted: &[u8]) -> Result<Vec<usize>, Failure> {
        let mut members = list.range(0..list.len());
        let next = || if self.from == End::Left { members.next() } else { members.next_back() };
        let (mut found, mut skipped) = (Vec::new(), 0);
        for (nth, member) in std::iter::from_fn(next).map(Item::bytes).take(self.looked_at_max).enumerate() {
            if nth % SEARCHED_PER_UNIT == 0 || member.len() == wanted.len() && member.len() >= 1024 {
                draft.spend(1 + wanted.len().min(member.len()) / 4096, 0)?;
            }
            if member == wanted && skipped < self.skipped {
                skipped += 1;
            } else if member == wanted {
                draft.spend(0, size_of::<Reply>())?;
                found.push(if self.from == End::Left { nth } else { list.len() - 1 - nth });
                if found.len() == self.matches_max {
                    break;
                }
            }
        }
        Ok(found)
    }
}

/// A negative number searches from the right.
const fn origin(number: i64) -> End {
    if number < 0 { End::Right } else { End::Left }
}

/// Zero means no limit.
const fn limit(number: usize) -> usize {
    if number == 0 { usize::MAX } else { number }
}

fn lpos(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (mut search, mut has_count) = (Search::FIRST, false);
    for nth in (4..=args.count()).step_by(2) {
        match args.upper(nth - 1).as_slice() {
            _ if nth == args.count() => return Err(Failure::syntax()),
            b"RANK" => {
                let rank = args.directed(nth)?;
                search.from = origin(rank);
                search.skipped = (rank.unsigned_abs() as usize).checked_sub(1).ok_or_else(|| {
                    Failure::generic(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                         or use negative to start from the end of the list",
                    )
                })?;
            }
            b"COUNT" => {
                (search.matches_max, has_count) = (limit(args.at_least(nth, 0, "COUNT can't be negative")?), true);
            }
            b"MAXLEN" => search.looked_at_max = limit(args.at_least(nth, 0, "MAXLEN can't be negative")?),
            _ => return Err(Failure::syntax()),
        }
    }
    let list: List = draft.view(&args.key(1)?)?;
    let mut found = search.run(draft, &list, args.get(2))?.into_iter().map(count);
    Ok(if has_count { Reply::List(found.collect()) } else { found.next().unwrap_or(Reply::Null) })
}

fn linsert(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let is_after = args.is(2, "after");
    if !is_after && !args.is(2, "before") {
        return Err(Failure::syntax());
    }
    let key = args.key(1)?;
    let mut list: List = draft.open(&key)?;
    draft.check_size(args.get(4).len())?;
    let Some(pivot) = Search::FIRST.run(draft, &list, args.get(3))?.pop() else {
        return Ok(Reply::Number(if list.is_empty() { 0 } else { -1 }));
    };
    list.insert(pivot + usize::from(is_after), args.get(4));
    let length = list.len();
    draft.notify(EventClass::List, "linsert", &key);
    draft.save(&key, list).map(|()| count(length))
}

fn lrem(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, most) = (args.key(1)?, args.integer(2)?);
    let mut list: List = draft.open(&key)?;
    let search = Search { from: origin(most), matches_max: limit(most.unsigned_abs() as usize), ..Search::FIRST };
    let mut found = search.run(draft, &list, args.get(3))?;
    if !found.is_empty() {
        draft.spend(found.len(), 0)?;
        found.sort_unstable();
        if found.len() == list.len() {
            list = List::default();
        }
        found.iter().rev().for_each(|index| list.remove(*index));
        draft.notify(EventClass::List, "lrem", &key);
        draft.save(&key, list)?;
    }
    Ok(count(found.len()))
}

#[cfg(test)]
mod tests;
