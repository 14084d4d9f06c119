//! The blocking commands on lists and sorted sets: their rows, their syntax, and one attempt of each.

use std::ops::Range;
use std::time::Duration;

use jumpgate_collections::{End, List};
use jumpgate_types::api::CollectionKind;
use jumpgate_types::redis::{Failure, Reply};

use super::holds;
use crate::args::Args;
use crate::draft::Draft;
use crate::flags::CommandFlags;
use crate::multi_pop::MultiPop;
use crate::spec::{Demand, Handler, L3, MoreKeys, NO_KEYS, Spec, TWO, Wants, row};
use crate::{lists, number, sorted_sets};

const BLOCKING: &str = "write blocking";
const ON_LISTS: &str = "write list slow blocking";
const ON_SORTED_SETS: &str = "write sortedset fast blocking";
/// All arguments but the timeout.
const ALL_BUT_LAST: [i8; 3] = [1, -2, 1];
const LISTS: Demand = Demand::Members(CollectionKind::List);
const SORTED_SETS: Demand = Demand::Members(CollectionKind::SortedSet);
/// Redis refuses a timeout that overflows when it is added to the time of day. Parsing has no clock, and uses this time instead.
const NOW_MS_MAX: f64 = (1_u64 << 42) as f64;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("blmove", L3, 6, BLOCKING, TWO, ON_LISTS, "list", "6.2.0", "Waits for a member, and moves it to another list",
        Handler::Draft(|args, draft| move_first(args, draft, lists::end(args, 3)?, lists::end(args, 4)?)))
        .blocks(|args| Some(Wants::new(lists::end(args, 3).and(lists::end(args, 4)).and(last_timeout(args)).ok()?, LISTS))),
    row("blmpop", L3, -5, "write blocking movablekeys", NO_KEYS, ON_LISTS, "list", "7.0.0", "Waits for members of any of several lists",
        Handler::Draft(blmpop)).with(MoreKeys::Counted(2))
        .blocks(|args| wants_jobs(timeout(args, 1), MultiPop::parse(args, 2, lists::end).ok()?.end))
        .flagged(CommandFlags::POPS_MANY),
    row("blpop", L3, -3, BLOCKING, ALL_BUT_LAST, ON_LISTS, "list", "2.0.0", "Waits for the first member of any of several lists",
        Handler::Draft(|args, draft| pop_one(args, draft, End::Left)))
        .blocks(|args| wants_jobs(last_timeout(args), End::Left)),
    row("brpop", L3, -3, BLOCKING, ALL_BUT_LAST, ON_LISTS, "list", "2.0.0", "Waits for the last member of any of several lists",
        Handler::Draft(|args, draft| pop_one(args, draft, End::Right)))
        .blocks(|args| wants_jobs(last_timeout(args), End::Right)),
    row("brpoplpush", L3, 4, BLOCKING, TWO, ON_LISTS, "list", "2.2.0", "Waits for a last member, and moves it to the start of another list",
        Handler::Draft(|args, draft| move_first(args, draft, End::Right, End::Left)))
        .blocks(|args| Some(Wants::new(last_timeout(args).ok()?, LISTS))),
    row("bzmpop", L3, -5, "write blocking movablekeys", NO_KEYS, "write sortedset slow blocking", "sorted-set", "7.0.0",
        "Waits for members of any of several sorted sets", Handler::Draft(bzmpop)).with(MoreKeys::Counted(2))
        .blocks(|args| Some(Wants::new(MultiPop::parse(args, 2, sorted_sets::end).and(timeout(args, 1)).ok()?, SORTED_SETS))),
    row("bzpopmax", L3, -3, "write blocking fast", ALL_BUT_LAST, ON_SORTED_SETS, "sorted-set", "5.0.0",
        "Waits for the highest member of any of several sorted sets", Handler::Draft(|args, draft| pop_scored(args, draft, End::Right)))
        .blocks(|args| Some(Wants::new(last_timeout(args).ok()?, SORTED_SETS))),
    row("bzpopmin", L3, -3, "write blocking fast", ALL_BUT_LAST, ON_SORTED_SETS, "sorted-set", "5.0.0",
        "Waits for the lowest member of any of several sorted sets", Handler::Draft(|args, draft| pop_scored(args, draft, End::Left)))
        .blocks(|args| Some(Wants::new(last_timeout(args).ok()?, SORTED_SETS))),
];

/// Parses a timeout in seconds.
fn timeout(args: Args<'_>, nth: usize) -> Result<Duration, Failure> {
    // A pop's timeout is parsed several times on its way, and is usually one digit.
    if let [digit @ b'0'..=b'9'] = args.get(nth) {
        return Ok(Duration::from_secs((digit - b'0').into()));
    }
    let text = std::str::from_utf8(args.get(nth)).ok().filter(|text| text.len() <= number::TEXT_BYTES_MAX);
    let whole_hex = |text: &str| Some(u128::from_str_radix(text.strip_prefix("0x")?, 16).ok()? as f64);
    let seconds = text.and_then(|text| if number::is_float(text) { text.parse().ok() } else { whole_hex(text) });
    let ms = (1000.0 * seconds.ok_or_else(|| Failure::generic("timeout is not a float or out of range"))?).ceil();
    if ms < 0.0 {
        Err(Failure::generic("timeout is negative"))
    } else if ms + NOW_MS_MAX >= i64::MAX as f64 {
        Err(Failure::generic("timeout is out of range"))
    } else {
        Ok(Duration::from_millis(ms as u64))
    }
}

fn last_timeout(args: Args<'_>) -> Result<Duration, Failure> {
    timeout(args, args.count() - 1)
}

fn wants_jobs(timeout: Result<Duration, Failure>, end: End) -> Option<Wants> {
    Some(Wants { end: Some(end), ..Wants::new(timeout.ok()?, LISTS) })
}

/// The position of the first of these keys that is a collection of this kind.
fn first_ready(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    positions: Range<usize>,
    kind: CollectionKind,
) -> Result<Option<usize>, Failure> {
    for nth in positions {
        match draft.read(&args.key(nth)?)?.map(|record| record.kind() == Some(kind)) {
            Some(true) => return Ok(Some(nth)),
            Some(false) if !draft.blocking.has_waited => return Err(Failure::wrong_type()),
            _ => {}
        }
    }
    Ok(None)
}

fn pop_one(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    last_timeout(args)?;
    let Some(nth) = first_ready(args, draft, 1..args.count() - 1, CollectionKind::List)? else {
        return Ok(Reply::NullList);
    };
    let members = lists::pop(draft, &args.key(nth)?, end, 1)?.unwrap_or_default();
    Ok(lists::texts([args.value(nth)].into_iter().chain(members).collect()))
}

fn blmpop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let MultiPop { keys, end, mut count } = MultiPop::parse(args, 2, lists::end)?;
    timeout(args, 1)?;
    let Some(nth) = first_ready(args, draft, keys, CollectionKind::List)? else { return Ok(Reply::NullList) };
    let key = args.key(nth)?;
    if draft.blocking.is_held && count > 1 {
        let list: List = draft.open(&key)?;
        count = holds::fitting(draft, &list, end, count)?;
    }
    let members = lists::pop(draft, &key, end, count)?.unwrap_or_default();
    Ok(Reply::List(vec![Reply::Text(args.value(nth)), lists::texts(members)]))
}

fn move_first(args: Args<'_>, draft: &mut Draft<'_>, from: End, to: End) -> Result<Reply, Failure> {
    last_timeout(args)?;
    if first_ready(args, draft, 1..2, CollectionKind::List)?.is_none() {
        return Ok(Reply::Null);
    }
    Ok(lists::move_member(args, draft, from, to)?.unwrap_or(Reply::Null))
}

fn pop_scored(args: Args<'_>, draft: &mut Draft<'_>, end: End) -> Result<Reply, Failure> {
    last_timeout(args)?;
    let Some(nth) = first_ready(args, draft, 1..args.count() - 1, CollectionKind::SortedSet)? else {
        return Ok(Reply::NullList);
    };
    let taken = sorted_sets::pop(draft, &args.key(nth)?, end, 1)?.into_iter().flat_map(<[Reply; 2]>::from);
    Ok(Reply::List([Reply::Text(args.value(nth))].into_iter().chain(taken).collect()))
}

fn bzmpop(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let asked = MultiPop::parse(args, 2, sorted_sets::end)?;
    timeout(args, 1)?;
    let first = first_ready(args, draft, asked.keys.clone(), CollectionKind::SortedSet)?;
    let keys = first.map_or(0..0, |nth| nth..nth + 1);
    Ok(sorted_sets::pop_first(args, draft, MultiPop { keys, ..asked })?.unwrap_or(Reply::NullList))
}
