//! Commands on sets: their rows, their syntax and their effect.

use jumpgate_collections::Set;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::members::algebra::Operation::{Difference, Intersection, Union};
use crate::members::algebra::{Output, of_sets};
use crate::members::{self, Members as _, find_each, find_one, random, scan};
use crate::spec::{EVERY, FILL, GROW, Handler, L3, MoreKeys, NO_KEYS, ONE, READ, Spec, TWO, WRITE, row};

const FAST_READ: &str = "read set fast";
const SLOW_READ: &str = "read set slow";
const FAST_WRITE: &str = "write set fast";
const SLOW_WRITE: &str = "write set slow";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("sadd", L3, -3, GROW, ONE, FAST_WRITE, "set", "1.0.0", "Adds members",
        Handler::Draft(sadd)),
    row("scard", L3, 2, READ, ONE, FAST_READ, "set", "1.0.0", "Counts the members",
        Handler::Draft(members::count::<Set>)),
    row("sdiff", L3, -2, "readonly", EVERY, SLOW_READ, "set", "1.0.0", "Returns the members that only the first set has",
        Handler::Draft(|args, draft| of_sets(args, draft, Difference, Output::Members))),
    row("sdiffstore", L3, -3, FILL, EVERY, SLOW_WRITE, "set", "1.0.0", "Stores the members that only the first set has",
        Handler::Draft(|args, draft| of_sets(args, draft, Difference, Output::Store("sdiffstore")))),
    row("sinter", L3, -2, "readonly", EVERY, SLOW_READ, "set", "1.0.0", "Returns the intersection of sets",
        Handler::Draft(|args, draft| of_sets(args, draft, Intersection, Output::Members))),
    row("sintercard", L3, -3, "readonly movablekeys", NO_KEYS, SLOW_READ, "set", "7.0.0", "Counts the intersection of sets",
        Handler::Draft(|args, draft| of_sets(args, draft, Intersection, Output::Count))).with(MoreKeys::Counted(1)),
    row("sinterstore", L3, -3, FILL, EVERY, SLOW_WRITE, "set", "1.0.0", "Stores the intersection of sets",
        Handler::Draft(|args, draft| of_sets(args, draft, Intersection, Output::Store("sinterstore")))),
    row("sismember", L3, 3, READ, ONE, FAST_READ, "set", "1.0.0", "Tells whether a set has a member",
        Handler::Draft(|args, draft| find_one(args, draft, contains))),
    row("smembers", L3, 2, "readonly", ONE, SLOW_READ, "set", "1.0.0", "Returns all members",
        Handler::Draft(|args, draft| draft.view(&args.key(1)?).and_then(|set| all(draft, &set)).map(Reply::Set))),
    row("smismember", L3, -3, READ, ONE, FAST_READ, "set", "6.2.0", "Tells which of several members a set has",
        Handler::Draft(|args, draft| find_each(args, draft, contains))),
    row("smove", L3, 4, WRITE, TWO, FAST_WRITE, "set", "1.0.0", "Moves a member to another set",
        Handler::Draft(|args, draft| smove(args, draft).map(Reply::number))),
    row("spop", L3, -2, WRITE, ONE, FAST_WRITE, "set", "1.0.0", "Removes and returns random members",
        Handler::Draft(spop)),
    row("srandmember", L3, -2, "readonly", ONE, SLOW_READ, "set", "1.0.0", "Returns random members",
        Handler::Draft(random::choose::<Set>)),
    row("srem", L3, -3, WRITE, ONE, FAST_WRITE, "set", "1.0.0", "Removes members",
        Handler::Draft(|args, draft| members::remove::<Set>(args, draft, "srem"))),
    row("sscan", L3, -3, "readonly", ONE, SLOW_READ, "set", "2.8.0", "Lists members in parts",
        Handler::Draft(scan::scan::<Set>)),
    row("sunion", L3, -2, "readonly", EVERY, SLOW_READ, "set", "1.0.0", "Returns the union of sets",
        Handler::Draft(|args, draft| of_sets(args, draft, Union, Output::Members))),
    row("sunionstore", L3, -3, FILL, EVERY, SLOW_WRITE, "set", "1.0.0", "Stores the union of sets",
        Handler::Draft(|args, draft| of_sets(args, draft, Union, Output::Store("sunionstore")))),
];

fn contains(_: &mut Draft<'_>, set: &Set, member: &[u8]) -> Result<Reply, Failure> {
    Ok(Reply::number(set.contains(member)))
}

fn all(draft: &mut Draft<'_>, set: &Set) -> Result<Vec<Reply>, Failure> {
    members::texts(draft, set.len(), set.all().map(|member| member.name))
}

fn sadd(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let (mut set, mut added): (Set, usize) = (draft.borrow(&key)?, 0);
    members::foresee_changes(draft, args.count() - 2)?;
    let mut part = Vec::with_capacity(members::MERGED_AT_ONCE.min(args.count() - 2));
    for member in args.iter_from(2) {
        draft.check_size(member.len())?;
        members::spend_on_change(draft, member.len())?;
        part.push(member);
        if part.len() == members::MERGED_AT_ONCE {
            added += set.insert_all(&part);
            part.clear();
        }
    }
    added += set.insert_all(&part);
    members::give_back(added > 0, draft, "sadd", &key, set)?;
    Ok(Reply::number(added))
}

/// Returns whether the first set had the member.
fn smove(args: Args<'_>, draft: &mut Draft<'_>) -> Result<bool, Failure> {
    let (from, to, member) = (args.key(1)?, args.key(2)?, args.get(3));
    let mut source: Set = draft.open(&from)?;
    if source.is_empty() {
        return Ok(false);
    }
    let mut destination: Set = draft.open(&to)?;
    members::spend_on_change(draft, member.len())?;
    let was_there = source.remove(member);
    if was_there && from != to {
        // In a transaction nothing else would put the member back if the second set were refused.
        draft.attempt(|draft| {
            members::save(draft, "srem", &from, source)?;
            members::spend_on_change(draft, member.len())?;
            if destination.insert(member) { members::save(draft, "sadd", &to, destination) } else { Ok(()) }
        })?;
    }
    Ok(was_there)
}

fn spop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, count) = (args.key(1)?, args.pop_count()?);
    let mut set: Set = draft.open(&key)?;
    let mut taken = take(draft, &mut set, count.unwrap_or(1))?;
    if !taken.is_empty() {
        members::save(draft, "spop", &key, set)?;
    }
    Ok(if count.is_some() { Reply::Set(taken) } else { taken.pop().unwrap_or(Reply::Null) })
}

/// Removes and returns up to `count` random members. It writes them or the others, whichever is less.
fn take(draft: &mut Draft<'_>, set: &mut Set, count: usize) -> Result<Vec<Reply>, Failure> {
    let before = std::mem::take(set);
    if count >= before.len() {
        return all(draft, &before);
    }
    let ranks = random::distinct_ranks(draft, before.len(), count)?;
    let chosen = || ranks.iter().flat_map(|&rank| before.range(rank..rank + 1));
    let taken = members::texts(draft, count, chosen())?;
    let kept = || {
        let mut ranks = ranks.iter().peekable();
        let all = before.range(0..before.len()).zip(0..);
        all.filter(move |(_, rank)| ranks.next_if_eq(&rank).is_none()).map(|(member, _)| member)
    };
    if members::is_rest_smaller(draft, count, before.len() - count, kept())? {
        kept().try_for_each(|member| members::spend_on_copy(draft, member.len()).map(|()| _ = set.insert(&member)))?;
    } else {
        *set = before.clone();
        chosen().try_for_each(|it| members::spend_on_change(draft, it.len()).map(|()| _ = set.remove(&it)))?;
    }
    Ok(taken)
}
