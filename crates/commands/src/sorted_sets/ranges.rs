//! Ranges of a sorted set. Each kind of bounds becomes a range of ranks first, so counts and offsets cost no walk.

use std::ops::Range;

use jumpgate_collections::{End, SortedSet};
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::double;
use crate::draft::Draft;
use crate::indices::{Indices, limited, mirrored, ordered};
use crate::members::{self, Member};

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    Rank,
    Score,
    Lex,
}

enum Bounds<'a> {
    Ranks(Indices),
    Scores([ScoreBound; 2]),
    Texts([TextBound<'a>; 2]),
}

#[derive(Clone, Copy)]
struct ScoreBound {
    score: f64,
    is_excluded: bool,
}

#[derive(Clone, Copy)]
enum TextBound<'a> {
    Lowest,
    Highest,
    Included(&'a [u8]),
    Excluded(&'a [u8]),
}

/// The arguments of `ZRANGE` and its like, after the key.
struct Query<'a> {
    bounds: Bounds<'a>,
    is_reversed: bool,
    offset: usize,
    count: usize,
    has_scores: bool,
}

/// `ZCOUNT` and `ZLEXCOUNT`
pub(super) fn count(args: Args<'_>, draft: &mut Draft<'_>, by: By) -> Result<Reply, Failure> {
    let bounds = Bounds::parse(args, 2, by, false)?;
    let set = draft.view(&args.key(1)?)?;
    bounds.ranks(draft, &set).map(|ranks| Reply::number(ranks.len()))
}

/// `ZRANGE`, and the older commands whose names have `fixed` the kind of bounds and the end to begin at.
pub(super) fn list(args: Args<'_>, draft: &mut Draft<'_>, fixed: Option<(By, End)>) -> Result<Reply, Failure> {
    let query = Query::parse(args, 2, fixed, true)?;
    let set = draft.view(&args.key(1)?)?;
    let ranks = query.ranks(draft, &set)?;
    let found = ordered(set.range(ranks.clone()), query.is_reversed).map(Member::from);
    members::listing(draft, ranks.len(), found, query.has_scores)
}

/// `ZRANGESTORE`
pub(super) fn store(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let query = Query::parse(args, 3, None, false)?;
    let set = draft.view(&args.key(2)?)?;
    let ranks = query.ranks(draft, &set)?;
    let result = members::collect_sorted_set(draft, set.range(ranks).map(|(member, score)| (member.bytes(), score)))?;
    members::store(draft, "zrangestore", &args.key(1)?, result)
}

/// `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`
pub(super) fn remove(args: Args<'_>, draft: &mut Draft<'_>, by: By, event: &'static str) -> Result<Reply, Failure> {
    let (key, bounds) = (args.key(1)?, Bounds::parse(args, 2, by, false)?);
    let set = draft.open(&key)?;
    let ranks = bounds.ranks(draft, &set)?;
    remove_ranks(draft, &key, set, ranks.clone(), event).map(|()| Reply::number(ranks.len()))
}

/// Removes members of the `set` at `key`. It writes them or the others, whichever is less.
pub(super) fn remove_ranks(
    draft: &mut Draft<'_>,
    key: &Key,
    mut set: SortedSet,
    ranks: Range<usize>,
    event: &'static str,
) -> Result<(), Failure> {
    if ranks.is_empty() {
        return Ok(());
    }
    let kept = set.range(0..ranks.start).chain(set.range(ranks.end..set.len()));
    if members::is_rest_smaller(draft, ranks.len(), set.len() - ranks.len(), kept.clone().map(|(member, _)| member))? {
        let rest = members::collect_sorted_set(draft, kept.map(|(member, score)| (member.bytes(), score)))?;
        return members::save(draft, event, key, rest);
    }
    drop(kept);
    set.range(ranks.clone()).try_for_each(|(member, _)| members::spend_on_change(draft, member.len()))?;
    set.remove_range(ranks);
    members::save(draft, event, key, set)
}

impl<'a> Query<'a> {
    /// Parses the bounds at `first`, and the options after them.
    fn parse(args: Args<'a>, first: usize, fixed: Option<(By, End)>, may_have_scores: bool) -> Result<Self, Failure> {
        let (mut by, mut from) = fixed.unzip();
        let (mut offset, mut count, mut has_scores, mut nth) = (0, -1, false, first + 2);
        while nth < args.count() {
            match args.upper(nth).as_slice() {
                b"WITHSCORES" if may_have_scores => has_scores = true,
                b"LIMIT" if nth + 2 < args.count() => {
                    (offset, count) = (args.integer(nth + 1)?, args.integer(nth + 2)?);
                    nth += 2;
                }
                b"REV" if from.is_none() => from = Some(End::Right),
                b"BYLEX" if by.is_none() => by = Some(By::Lex),
                b"BYSCORE" if by.is_none() => by = Some(By::Score),
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), from == Some(End::Right));
        if by == By::Rank && count != -1 {
            let detail = "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
            return Err(Failure::generic(detail));
        }
        if by == By::Lex && has_scores {
            return Err(Failure::generic("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        // A negative offset skips all members, and a negative count takes all.
        let [offset, count] = [offset, count].map(|number| usize::try_from(number).unwrap_or(usize::MAX));
        let bounds = Bounds::parse(args, first, by, is_reversed)?;
        Ok(Self { bounds, is_reversed, offset: if by == By::Rank { 0 } else { offset }, count, has_scores })
    }

    /// The ranks of its members, counted from the lowest.
    fn ranks(&self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Failure> {
        let turned = |ranks| if self.is_reversed { mirrored(ranks, set.len()) } else { ranks };
        let ranks = self.bounds.ranks(draft, set)?;
        // Indices count from the end at which the reply begins.
        let from_first = if let Bounds::Ranks(_) = self.bounds { ranks } else { turned(ranks) };
        Ok(turned(limited(from_first, self.offset, self.count)))
    }
}

impl<'a> Bounds<'a> {
    /// Parses the arguments at `nth` and after it. If the range is reversed, the higher score or text comes first.
    fn parse(args: Args<'a>, nth: usize, by: By, is_reversed: bool) -> Result<Self, Failure> {
        let [low, high] = if is_reversed { [nth + 1, nth] } else { [nth, nth + 1] }.map(|nth| args.get(nth));
        Ok(match by {
            By::Rank => Self::Ranks(Indices::parse(args, nth)?),
            By::Score => Self::Scores([ScoreBound::parse(low)?, ScoreBound::parse(high)?]),
            By::Lex => Self::Texts([TextBound::parse(low)?, TextBound::parse(high)?]),
        })
    }

    fn ranks(&self, draft: &mut Draft<'_>, set: &SortedSet) -> Result<Range<usize>, Failure> {
        let (start, end) = match *self {
            Self::Ranks(indices) => return Ok(indices.within(set.len())),
            Self::Scores([low, high]) => {
                draft.spend(2, 0)?;
                let rank =
                    |score, is_after| if is_after { set.count_through(score) } else { set.count_below(score, &[]) };
                (rank(low.score, low.is_excluded), rank(high.score, !high.is_excluded))
            }
            Self::Texts([low, high]) => (low.rank(draft, set, End::Left)?, high.rank(draft, set, End::Right)?),
        };
        Ok(start..end.max(start))
    }
}

impl ScoreBound {
    fn parse(text: &[u8]) -> Result<Self, Failure> {
        let number = text.strip_prefix(b"(");
        let score = double::parse_leniently(number.unwrap_or(text));
        Ok(Self {
            score: score.ok_or_else(|| Failure::generic("min or max is not a float"))?,
            is_excluded: number.is_some(),
        })
    }
}

impl<'a> TextBound<'a> {
    fn parse(text: &'a [u8]) -> Result<Self, Failure> {
        match text {
            b"-" => Ok(Self::Lowest),
            b"+" => Ok(Self::Highest),
            [b'[', text @ ..] => Ok(Self::Included(text)),
            [b'(', text @ ..] => Ok(Self::Excluded(text)),
            _ => Err(Failure::generic("min or max not valid string range item")),
        }
    }

    /// The rank at which a range begins or ends, if this is its `side`. Scores play no part: they should all be equal.
    fn rank(self, draft: &mut Draft<'_>, set: &SortedSet, side: End) -> Result<usize, Failure> {
        let (text, is_after) = match self {
            Self::Lowest => return Ok(0),
            Self::Highest => return Ok(set.len()),
            Self::Included(text) => (text, side == End::Right),
            Self::Excluded(text) => (text, side == End::Left),
        };
        let (mut low, mut high) = (0, set.len());
        while low < high {
            members::spend_on_search(draft, text)?;
            let middle = low.midpoint(high);
            let mut member = set.range(middle..middle + 1).map(|(member, _)| member.bytes());
            if member.any(|member| member < text || is_after && member == text) {
                low = middle + 1
            } else {
                high = middle
            }
        }
        Ok(low)
    }
}
