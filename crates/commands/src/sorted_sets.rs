//! Commands on sorted sets that never wait: their rows, and those on single members and on both ends.

mod ranges;

use jumpgate_collections::{End, SortedSet};
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};

use self::ranges::By;
use crate::args::Args;
use crate::draft::Draft;
use crate::indices::{mirrored, ordered};
use crate::members::algebra::Operation::{Difference, Intersection, Union};
use crate::members::algebra::{Output, of_sorted_sets};
use crate::members::{self, Member, find_each, find_one, random, scan};
use crate::multi_pop::MultiPop;
use crate::spec::{FILL, GROW, Handler, L3, MoreKeys, NO_KEYS, ONE, READ, Spec, TWO, WRITE, row};
use crate::{double, number};

const GROUP: &str = "sorted-set";
const FAST_READ: &str = "read sortedset fast";
const SLOW_READ: &str = "read sortedset slow";
const FAST_WRITE: &str = "write sortedset fast";
const SLOW_WRITE: &str = "write sortedset slow";
const READ_MANY: &str = "readonly movablekeys";
const FILL_FROM_MANY: &str = "write denyoom movablekeys";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("zadd", L3, -4, GROW, ONE, FAST_WRITE, GROUP, "1.2.0", "Adds members, or changes their scores",
        Handler::Draft(|args, draft| add(args, draft, AddOptions::default()))),
    row("zcard", L3, 2, READ, ONE, FAST_READ, GROUP, "1.2.0", "Counts the members",
        Handler::Draft(members::count::<SortedSet>)),
    row("zcount", L3, 4, READ, ONE, FAST_READ, GROUP, "2.0.0", "Counts the members between two scores",
        Handler::Draft(|args, draft| ranges::count(args, draft, By::Score))),
    row("zdiff", L3, -3, READ_MANY, NO_KEYS, SLOW_READ, GROUP, "6.2.0", "Returns the members that only the first set has",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Difference, Output::Members))).with(MoreKeys::Counted(1)),
    row("zdiffstore", L3, -4, FILL_FROM_MANY, ONE, SLOW_WRITE, GROUP, "6.2.0", "Stores the members that only the first set has",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Difference, Output::Store("zdiffstore")))).with(MoreKeys::Counted(2)),
    row("zincrby", L3, 4, GROW, ONE, FAST_WRITE, GROUP, "1.2.0", "Adds to the score of a member",
        Handler::Draft(|args, draft| add(args, draft, AddOptions { increments: true, ..AddOptions::default() }))),
    row("zinter", L3, -3, READ_MANY, NO_KEYS, SLOW_READ, GROUP, "6.2.0", "Returns the intersection of sorted sets",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Intersection, Output::Members))).with(MoreKeys::Counted(1)),
    row("zintercard", L3, -3, READ_MANY, NO_KEYS, SLOW_READ, GROUP, "7.0.0", "Counts the intersection of sorted sets",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Intersection, Output::Count))).with(MoreKeys::Counted(1)),
    row("zinterstore", L3, -4, FILL_FROM_MANY, ONE, SLOW_WRITE, GROUP, "2.0.0", "Stores the intersection of sorted sets",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Intersection, Output::Store("zinterstore")))).with(MoreKeys::Counted(2)),
    row("zlexcount", L3, 4, READ, ONE, FAST_READ, GROUP, "2.8.9", "Counts the members between two texts",
        Handler::Draft(|args, draft| ranges::count(args, draft, By::Lex))),
    row("zmpop", L3, -4, "write movablekeys", NO_KEYS, SLOW_WRITE, GROUP, "7.0.0", "Pops from the first sorted set that exists",
        Handler::Draft(zmpop)).with(MoreKeys::Counted(1)),
    row("zmscore", L3, -3, READ, ONE, FAST_READ, GROUP, "6.2.0", "Returns the scores of several members",
        Handler::Draft(|args, draft| find_each(args, draft, score))),
    row("zpopmax", L3, -2, WRITE, ONE, FAST_WRITE, GROUP, "5.0.0", "Removes and returns the highest members",
        Handler::Draft(|args, draft| pop_command(args, draft, End::Right))),
    row("zpopmin", L3, -2, WRITE, ONE, FAST_WRITE, GROUP, "5.0.0", "Removes and returns the lowest members",
        Handler::Draft(|args, draft| pop_command(args, draft, End::Left))),
    row("zrandmember", L3, -2, "readonly", ONE, SLOW_READ, GROUP, "6.2.0", "Returns random members",
        Handler::Draft(random::choose::<SortedSet>)),
    row("zrange", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "1.2.0", "Returns a range of members",
        Handler::Draft(|args, draft| ranges::list(args, draft, None))),
    row("zrangebylex", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "2.8.9", "Returns the members between two texts",
        Handler::Draft(|args, draft| ranges::list(args, draft, Some((By::Lex, End::Left))))),
    row("zrangebyscore", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "1.0.5", "Returns the members between two scores",
        Handler::Draft(|args, draft| ranges::list(args, draft, Some((By::Score, End::Left))))),
    row("zrangestore", L3, -5, FILL, TWO, SLOW_WRITE, GROUP, "6.2.0", "Stores a range of members",
        Handler::Draft(ranges::store)),
    row("zrank", L3, -3, READ, ONE, FAST_READ, GROUP, "2.0.0", "Counts the members below one",
        Handler::Draft(|args, draft| rank(args, draft, End::Left))),
    row("zrem", L3, -3, WRITE, ONE, FAST_WRITE, GROUP, "1.2.0", "Removes members",
        Handler::Draft(|args, draft| members::remove::<SortedSet>(args, draft, "zrem"))),
    row("zremrangebylex", L3, 4, "write", ONE, SLOW_WRITE, GROUP, "2.8.9", "Removes the members between two texts",
        Handler::Draft(|args, draft| ranges::remove(args, draft, By::Lex, "zremrangebylex"))),
    row("zremrangebyrank", L3, 4, "write", ONE, SLOW_WRITE, GROUP, "2.0.0", "Removes the members between two ranks",
        Handler::Draft(|args, draft| ranges::remove(args, draft, By::Rank, "zremrangebyrank"))),
    row("zremrangebyscore", L3, 4, "write", ONE, SLOW_WRITE, GROUP, "1.2.0", "Removes the members between two scores",
        Handler::Draft(|args, draft| ranges::remove(args, draft, By::Score, "zremrangebyscore"))),
    row("zrevrange", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "1.2.0", "Returns the members between two ranks, from the highest",
        Handler::Draft(|args, draft| ranges::list(args, draft, Some((By::Rank, End::Right))))),
    row("zrevrangebylex", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "2.8.9", "Returns the members between two texts, from the highest",
        Handler::Draft(|args, draft| ranges::list(args, draft, Some((By::Lex, End::Right))))),
    row("zrevrangebyscore", L3, -4, "readonly", ONE, SLOW_READ, GROUP, "2.2.0", "Returns the members between two scores, from the highest",
        Handler::Draft(|args, draft| ranges::list(args, draft, Some((By::Score, End::Right))))),
    row("zrevrank", L3, -3, READ, ONE, FAST_READ, GROUP, "2.0.0", "Counts the members above one",
        Handler::Draft(|args, draft| rank(args, draft, End::Right))),
    row("zscan", L3, -3, "readonly", ONE, SLOW_READ, GROUP, "2.8.0", "Lists members and scores in parts",
        Handler::Draft(scan::scan::<SortedSet>)),
    row("zscore", L3, 3, READ, ONE, FAST_READ, GROUP, "1.2.0", "Returns the score of a member",
        Handler::Draft(|args, draft| find_one(args, draft, score))),
    row("zunion", L3, -3, READ_MANY, NO_KEYS, SLOW_READ, GROUP, "6.2.0", "Returns the union of sorted sets",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Union, Output::Members))).with(MoreKeys::Counted(1)),
    row("zunionstore", L3, -4, FILL_FROM_MANY, ONE, SLOW_WRITE, GROUP, "2.0.0", "Stores the union of sorted sets",
        Handler::Draft(|args, draft| of_sorted_sets(args, draft, Union, Output::Store("zunionstore")))).with(MoreKeys::Counted(2)),
];

// ---- single members -------------------------------------------------------------------------------------------------

/// The options of `ZADD`.
#[derive(Clone, Copy, Default)]
struct AddOptions {
    only_new: bool,
    only_existing: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

impl AddOptions {
    /// Adds those of `args`, and returns the position of the first score.
    fn parse(&mut self, args: Args<'_>) -> Result<usize, Failure> {
        let mut first = 2;
        loop {
            let mut options = [
                ("nx", &mut self.only_new),
                ("xx", &mut self.only_existing),
                ("gt", &mut self.only_greater),
                ("lt", &mut self.only_less),
                ("ch", &mut self.counts_changed),
                ("incr", &mut self.increments),
            ];
            let Some((_, is_set)) = options.iter_mut().find(|(name, _)| args.is(first, name)) else { break };
            (**is_set, first) = (true, first + 1);
        }
        let (words, exclusive) = (args.count() - first, [self.only_new, self.only_greater, self.only_less]);
        if words == 0 || words % 2 == 1 {
            Err(Failure::syntax())
        } else if self.only_new && self.only_existing {
            Err(Failure::generic("XX and NX options at the same time are not compatible"))
        } else if exclusive.into_iter().filter(|is_set| *is_set).count() > 1 {
            Err(Failure::generic("GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.increments && words > 2 {
            Err(Failure::generic("INCR option supports a single increment-element pair"))
        } else {
            Ok(first)
        }
    }

    /// The new score of a member that has the score `before`. `None` if it is left alone.
    fn new_score(self, before: Option<f64>, given: f64) -> Result<Option<f64>, Failure> {
        let Some(before) = before else { return Ok((!self.only_existing).then_some(given)) };
        let score = if self.increments { before + given } else { given };
        if score.is_nan() && !self.only_new {
            return Err(Failure::generic("resulting score is not a number (NaN)"));
        }
        Ok(self.replaces(before, score).then_some(score))
    }

    /// Whether a member that has the score `before` may get `score`.
    fn replaces(self, before: f64, score: f64) -> bool {
        !(self.only_new || self.only_greater && score <= before || self.only_less && score >= before)
    }
}

/// `ZADD` and `ZINCRBY`
fn add(args: Args<'_>, draft: &mut Draft<'_>, mut options: AddOptions) -> Result<Reply, Failure> {
    let (key, first) = (args.key(1)?, options.parse(args)?);
    let parse = |nth| Ok((double::parse(args.get(nth)).ok_or_else(number::no_float)?, args.get(nth + 1)));
    let given: Vec<(f64, &[u8])> = (first..args.count()).step_by(2).map(parse).collect::<Result<_, Failure>>()?;
    let mut set: SortedSet = draft.borrow(&key)?;
    let (length, mut changed, mut last_score) = (set.len(), 0_usize, None);
    members::foresee_changes(draft, given.len())?;
    for part in given.chunks(members::MERGED_AT_ONCE) {
        // Only short members are merged, so their work is foreseen.
        if let Some(count) = set.merge(part, !options.only_existing, |before, score| options.replaces(before, score)) {
            for (_, member) in part {
                draft.check_size(member.len())?;
                members::spend_on_search(draft, member)?;
            }
            (0..count).try_for_each(|_| members::spend_on_change(draft, 0))?;
            changed += count;
            continue;
        }
        for &(score, member) in part {
            draft.check_size(member.len())?;
            members::spend_on_search(draft, member)?;
            set.update(member, |before| {
                last_score = options.new_score(before, score)?;
                if last_score.is_none() || last_score == before {
                    return Ok(None);
                }
                changed += 1;
                members::spend_on_change(draft, member.len()).map(|()| last_score)
            })?;
        }
    }
    let counted = if options.counts_changed { changed } else { set.len() - length };
    members::give_back(changed > 0, draft, if options.increments { "zincr" } else { "zadd" }, &key, set)?;
    Ok(if options.increments { last_score.map_or(Reply::Null, double::reply) } else { Reply::number(counted) })
}

fn score(_: &mut Draft<'_>, set: &SortedSet, member: &[u8]) -> Result<Reply, Failure> {
    Ok(set.score(member).map_or(Reply::Null, double::reply))
}

fn rank(args: Args<'_>, draft: &mut Draft<'_>, from: End) -> Result<Reply, Failure> {
    let has_score = match args.count() {
        3 => false,
        4 if args.is(3, "withscore") => true,
        4 => return Err(Failure::syntax()),
        _ => return Err(Failure::wrong_arity(if from == End::Left { "zrank" } else { "zrevrank" })),
    };
    let set: SortedSet = draft.view(&args.key(1)?)?;
    members::spend_on_search(draft, args.get(2))?;
    let Some((rank, score)) = set.rank(args.get(2)) else {
        return Ok(if has_score { Reply::NullList } else { Reply::Null });
    };
    let rank = Reply::number(if from == End::Left { rank } else { set.len() - 1 - rank });
    Ok(if has_score { Reply::List(vec![rank, double::reply(score)]) } else { rank })
}

// ---- both ends ------------------------------------------------------------------------------------------------------

/// Parses `MIN` or `MAX`. The lowest score is at the left end.
pub(crate) fn end(args: Args<'_>, nth: usize) -> Result<End, Failure> {
    match args.upper(nth).as_slice() {
        b"MIN" => Ok(End::Left),
        b"MAX" => Ok(End::Right),
        _ => Err(Failure::syntax()),
    }
}

/// Takes up to `count` members with their scores, the outermost first. There are none if the key is missing.
pub(crate) fn pop(draft: &mut Draft<'_>, key: &Key, end: End, count: usize) -> Result<Vec<(Reply, Reply)>, Failure> {
    let set: SortedSet = draft.open(key)?;
    let count = count.min(set.len());
    let (ranks, event) =
        if end == End::Left { (0..count, "zpopmin") } else { (mirrored(0..count, set.len()), "zpopmax") };
    let taken = members::pairs(draft, count, ordered(set.range(ranks.clone()), end == End::Right).map(Member::from))?;
    ranges::remove_ranks(draft, key, set, ranks, event).map(|()| taken)
}

/// Pops from the first key that exists, and returns the reply of `ZMPOP`. `None` if all are missing.
pub(crate) fn pop_first(args: Args<'_>, draft: &mut Draft<'_>, asked: MultiPop) -> Result<Option<Reply>, Failure> {
    for nth in asked.keys {
        let taken = pop(draft, &args.key(nth)?, asked.end, asked.count)?;
        if !taken.is_empty() {
            let taken = taken.into_iter().map(|(member, score)| Reply::List(vec![member, score]));
            return Ok(Some(Reply::List(vec![Reply::Text(args.value(nth)), Reply::List(taken.collect())])));
        }
    }
    Ok(None)
}

fn zmpop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    Ok(pop_first(args, draft, MultiPop::parse(args, 1, end)?)?.unwrap_or(Reply::NullList))
}

fn pop_command(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    let count = args.pop_count()?;
    let taken = pop(draft, &args.key(1)?, end, count.unwrap_or(1))?;
    Ok(match count {
        Some(_) => Reply::Pairs(taken),
        None => Reply::List(taken.into_iter().flat_map(<[Reply; 2]>::from).collect()),
    })
}
