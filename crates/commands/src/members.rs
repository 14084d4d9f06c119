//! What hashes, sets and sorted sets have in common: members that are found by their bytes, and that have ranks.
//!
//! | file | commands |
//! |---|---|
//! | here | those that count, remove and list members |
//! | `algebra` | unions, intersections and differences |
//! | `random` | `HRANDFIELD`, `SRANDMEMBER` and `ZRANDMEMBER` |
//! | `scan` | `HSCAN`, `SSCAN` and `ZSCAN` |

pub(crate) mod algebra;
pub(crate) mod random;
pub(crate) mod scan;

use std::ops::Range;

use either::Either;
use jumpgate_collections::{Hash, Item, Set, SortedSet, Typed};
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::events::EventClass;
use crate::{double, number};

/// So many members are read in a row for a unit of work.
pub(crate) const READ_PER_WORK: usize = 4;
/// The work to add or remove a short member.
const CHANGE_WORK: usize = 2;
/// The memory that such a change takes in the draft's copy of the collection.
const CHANGE_BYTES: usize = 64;
/// A member is hashed to be found. That takes a unit of work for so many bytes.
const HASHED_PER_WORK: usize = 1024;
/// About what a changed row takes between nodes, besides its value.
const ROW_BYTES: usize = 21;
/// The first members of a new sorted set are sorted at once, in about this much memory. The draft isn't charged for it.
const SORTED_AT_ONCE_BYTES_MAX: usize = 1 << 20;
/// So many members of a command are merged into a collection at once, in about as much memory.
pub(crate) const MERGED_AT_ONCE: usize = 4096;
/// The memory that sorting takes for a member, besides its bytes.
const SORTED_MEMBER_BYTES: usize = 192;
/// Redis keeps a set of up to so many integers sorted, and programs have come to rely on it.
pub(crate) const SORTED_INTEGERS_MAX: usize = 512;

/// A hash, a set or a sorted set.
pub(crate) trait Members: Typed {
    /// The family of its events.
    const CLASS: EventClass;
    /// The option that adds each member's value or score to a reply. `None` for a set.
    const WITH: Option<&'static str>;

    /// The number of members.
    fn count(&self) -> usize;

    /// The members with these ranks.
    fn at(&self, ranks: Range<usize>) -> impl Iterator<Item = Member<'_>>;

    /// All members, in the order of a reply.
    fn all(&self) -> impl Iterator<Item = Member<'_>> {
        self.at(0..self.count())
    }

    /// About `count` members from `cursor` on, and the next cursor.
    fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Member<'_>>, u64);

    /// Returns whether `name` was there.
    fn delete(&mut self, name: &[u8]) -> bool;
}

/// A field with its value, or a member with its score if it has one.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub name: Item<'a>,
    pub value: Value<'a>,
}

/// The value of a field, or the score of a member.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    None,
    Text(Item<'a>),
    Score(f64),
}

impl<'a> From<Item<'a>> for Member<'a> {
    fn from(name: Item<'a>) -> Self {
        Self { name, value: Value::None }
    }
}

impl<'a> From<(Item<'a>, Item<'a>)> for Member<'a> {
    fn from((name, text): (Item<'a>, Item<'a>)) -> Self {
        Self { name, value: Value::Text(text) }
    }
}

impl<'a> From<(Item<'a>, f64)> for Member<'a> {
    fn from((name, score): (Item<'a>, f64)) -> Self {
        Self { name, value: Value::Score(score) }
    }
}

impl Members for Hash {
    const CLASS: EventClass = EventClass::Hash;
    const WITH: Option<&'static str> = Some("withvalues");

    fn count(&self) -> usize {
        self.len()
    }

    fn at(&self, ranks: Range<usize>) -> impl Iterator<Item = Member<'_>> {
        self.range(ranks).map(Member::from)
    }

    fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Member<'_>>, u64) {
        let (fields, next) = self.scan(cursor, count);
        (fields.map(Member::from), next)
    }

    fn delete(&mut self, name: &[u8]) -> bool {
        self.remove(name)
    }
}

impl Members for Set {
    const CLASS: EventClass = EventClass::Set;
    const WITH: Option<&'static str> = None;

    fn count(&self) -> usize {
        self.len()
    }

    fn at(&self, ranks: Range<usize>) -> impl Iterator<Item = Member<'_>> {
        self.range(ranks).map(Member::from)
    }

    fn all(&self) -> impl Iterator<Item = Member<'_>> {
        sorted_if_integers(self.len(), self.range(0..self.len())).map(Member::from)
    }

    fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Member<'_>>, u64) {
        let sorted = sorted_integers(self.len(), self.range(0..self.len()));
        let (members, next) = sorted.is_none().then(|| self.scan(cursor, count)).unzip();
        (sorted.into_iter().flatten().chain(members.into_iter().flatten()).map(Member::from), next.unwrap_or(0))
    }

    fn delete(&mut self, name: &[u8]) -> bool {
        self.remove(name)
    }
}

impl Members for SortedSet {
    const CLASS: EventClass = EventClass::SortedSet;
    const WITH: Option<&'static str> = Some("withscores");

    fn count(&self) -> usize {
        self.len()
    }

    fn at(&self, ranks: Range<usize>) -> impl Iterator<Item = Member<'_>> {
        self.range(ranks).map(Member::from)
    }

    fn page(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Member<'_>>, u64) {
        let (members, next) = self.scan(cursor, count);
        (members.map(Member::from), next)
    }

    fn delete(&mut self, name: &[u8]) -> bool {
        self.remove(name)
    }
}

/// The `count` members of a set in rising order, if they are few and all are integers.
fn sorted_integers<'a>(count: usize, members: impl Iterator<Item = Item<'a>>) -> Option<Vec<Item<'a>>> {
    if count > SORTED_INTEGERS_MAX {
        return None;
    }
    let mut sorted: Vec<_> = members.map(|member| Some((number::integer(&member)?, member))).collect::<Option<_>>()?;
    sorted.sort_unstable_by_key(|(number, _)| *number);
    Some(sorted.into_iter().map(|(_, member)| member).collect())
}

/// The `count` members of a set in the order of a reply.
fn sorted_if_integers<'a>(
    count: usize,
    members: impl Iterator<Item = Item<'a>> + Clone,
) -> impl Iterator<Item = Item<'a>> {
    sorted_integers(count, members.clone()).map_or(Either::Right(members), |sorted| Either::Left(sorted.into_iter()))
}

// ---- costs ----------------------------------------------------------------------------------------------------------

/// Spends the cost to find a member.
pub(crate) fn spend_on_search(draft: &mut Draft<'_>, name: &[u8]) -> Result<(), Failure> {
    draft.spend(1 + name.len() / HASHED_PER_WORK, 0)
}

/// Spends the cost to add or remove a member of `bytes`. The draft spends those bytes when the collection is saved.
pub(crate) fn spend_on_change(draft: &mut Draft<'_>, bytes: usize) -> Result<(), Failure> {
    draft.spend(CHANGE_WORK + 2 * bytes / HASHED_PER_WORK, CHANGE_BYTES)
}

/// [Foresees](Draft::foresee) that `count` short members are found, changed and saved.
pub(crate) fn foresee_changes(draft: &mut Draft<'_>, count: usize) -> Result<(), Failure> {
    draft.foresee(count * (1 + CHANGE_WORK + 1))
}

/// Spends the cost to copy a member of `bytes` into a new collection.
pub(crate) fn spend_on_copy(draft: &mut Draft<'_>, bytes: usize) -> Result<(), Failure> {
    draft.spend(CHANGE_WORK + bytes / HASHED_PER_WORK, bytes)
}

/// A new sorted set of these distinct members.
pub(crate) fn collect_sorted_set<'a>(
    draft: &mut Draft<'_>,
    members: impl Iterator<Item = (&'a [u8], f64)>,
) -> Result<SortedSet, Failure> {
    let mut members = members.fuse().peekable();
    let mut first = Vec::new();
    let mut bytes = 0;
    while let Some((member, score)) = members.next_if(|(member, _)| bytes + member.len() <= SORTED_AT_ONCE_BYTES_MAX) {
        spend_on_copy(draft, member.len())?;
        first.push((member, score));
        bytes += member.len() + SORTED_MEMBER_BYTES;
    }
    let mut set = SortedSet::of_members(&first);
    for (member, score) in members {
        spend_on_copy(draft, member.len())?;
        set.insert(member, score);
    }
    Ok(set)
}

/// Whether replicating a new collection of the `kept` members is cheaper than replicating the removal of the others.
pub(crate) fn is_rest_smaller<'a>(
    draft: &mut Draft<'_>,
    removed: usize,
    kept_count: usize,
    kept: impl Iterator<Item = Item<'a>>,
) -> Result<bool, Failure> {
    if kept_count >= removed {
        return Ok(false);
    }
    draft.spend(kept_count / READ_PER_WORK, 0)?;
    Ok(kept.map(|member| ROW_BYTES + member.len()).sum::<usize>() < removed * ROW_BYTES)
}

/// Spends what `count` items of a reply take, besides their bytes.
pub(crate) fn spend_on_items(draft: &mut Draft<'_>, count: usize) -> Result<(), Failure> {
    draft.spend(count / READ_PER_WORK, count.saturating_mul(size_of::<Reply>()))
}

// ---- replies --------------------------------------------------------------------------------------------------------

/// A member or a value as a reply.
#[inline]
pub(crate) fn text(draft: &mut Draft<'_>, item: Item<'_>) -> Result<Reply, Failure> {
    draft.spend(0, item.len()).map(|()| Reply::Text(item.to_blob()))
}

/// At most `count` items as replies.
pub(crate) fn texts<'a>(
    draft: &mut Draft<'_>,
    count: usize,
    items: impl Iterator<Item = Item<'a>>,
) -> Result<Vec<Reply>, Failure> {
    spend_on_items(draft, count)?;
    let mut replies = Vec::with_capacity(count);
    for item in items {
        draft.spend(0, item.len())?;
        replies.push(Reply::Text(item.to_blob()));
    }
    Ok(replies)
}

/// At most `count` members as replies, each with its value or score.
pub(crate) fn pairs<'a>(
    draft: &mut Draft<'_>,
    count: usize,
    members: impl Iterator<Item = Member<'a>>,
) -> Result<Vec<(Reply, Reply)>, Failure> {
    spend_on_items(draft, count.saturating_mul(2))?;
    let mut replies = Vec::with_capacity(count);
    for Member { name, value } in members {
        let value = match value {
            Value::None => Reply::Null,
            Value::Text(item) => text(draft, item)?,
            Value::Score(score) => double::reply(score),
        };
        replies.push((text(draft, name)?, value));
    }
    Ok(replies)
}

/// A list of at most `count` members, alone or with their values or scores.
pub(crate) fn listing<'a>(
    draft: &mut Draft<'_>,
    count: usize,
    members: impl Iterator<Item = Member<'a>>,
    has_values: bool,
) -> Result<Reply, Failure> {
    if has_values {
        pairs(draft, count, members).map(Reply::Pairs)
    } else {
        texts(draft, count, members.map(|member| member.name)).map(Reply::List)
    }
}

// ---- commands -------------------------------------------------------------------------------------------------------

/// `HLEN`, `SCARD` and `ZCARD`
pub(crate) fn count<T: Members>(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    draft.view(&args.key(1)?).map(|members: T| Reply::number(members.count()))
}

/// `HDEL`, `SREM` and `ZREM`
pub(crate) fn remove<T: Members>(args: Args<'_>, draft: &mut Draft<'_>, event: &'static str) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let (mut members, mut removed): (T, usize) = (draft.borrow(&key)?, 0);
    foresee_changes(draft, members.count().min(args.count() - 2))?;
    for name in args.iter_from(2) {
        spend_on_change(draft, name.len())?;
        removed += usize::from(members.delete(name));
    }
    give_back(removed > 0, draft, event, &key, members)?;
    Ok(Reply::number(removed))
}

/// `HMGET`, `SMISMEMBER` and `ZMSCORE`: a list with the answer of `find` for each argument after the key.
pub(crate) fn find_each<T: Members>(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    find: fn(&mut Draft<'_>, &T, &[u8]) -> Result<Reply, Failure>,
) -> Result<Reply, Failure> {
    let members: T = draft.view(&args.key(1)?)?;
    spend_on_items(draft, args.count())?;
    let replies = args.iter_from(2).map(|name| spend_on_search(draft, name).and_then(|()| find(draft, &members, name)));
    replies.collect::<Result<_, _>>().map(Reply::List)
}

/// `HGET`, `SISMEMBER` and their like: the answer of `find` for the argument after the key.
pub(crate) fn find_one<T: Members>(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    find: fn(&mut Draft<'_>, &T, &[u8]) -> Result<Reply, Failure>,
) -> Result<Reply, Failure> {
    let members: T = draft.view(&args.key(1)?)?;
    spend_on_search(draft, args.get(2))?;
    find(draft, &members, args.get(2))
}

/// Keeps a changed collection, and notes the command's event.
pub(crate) fn save<T: Members>(draft: &mut Draft<'_>, event: &'static str, key: &Key, new: T) -> Result<(), Failure> {
    give_back(true, draft, event, key, new)
}

/// Gives a borrowed collection back, and notes the command's event if it `is_changed`.
pub(crate) fn give_back<T: Members>(
    is_changed: bool,
    draft: &mut Draft<'_>,
    event: &'static str,
    key: &Key,
    new: T,
) -> Result<(), Failure> {
    if is_changed {
        draft.notify(T::CLASS, event, key);
    }
    draft.save(key, new)
}

/// Replaces `key` by the result of a command, and answers with its size. An empty one has only the event `del`.
pub(crate) fn store<T: Members>(
    draft: &mut Draft<'_>,
    event: &'static str,
    key: &Key,
    result: T,
) -> Result<Reply, Failure> {
    let count = result.count();
    draft.store(key, result)?;
    if count > 0 {
        draft.notify(T::CLASS, event, key);
    }
    Ok(Reply::number(count))
}

#[cfg(test)]
mod tests;
