//! Commands that add, list and remove the entries of one stream.

use jumpgate_collections::{Stream, StreamId, StreamState};
use jumpgate_types::redis::{Failure, Reply};

use super::trim::Trim;
use super::{count_at, entries_reply, id_reply, ids, no_such_key, notify, now_ms};
use crate::args::Args;
use crate::draft::Draft;

/// What `XADD` says about the new ID.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    /// `*`
    Any,
    /// `5-*`: this one, or a later one of the same millisecond.
    InMillisecond(StreamId),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Failure> {
        match text.strip_suffix(b"-*") {
            Some(ms) if !ms.contains(&b'-') => ids::exact(ms).map(Self::InMillisecond),
            _ if text == b"*" => Ok(Self::Any),
            _ => ids::exact(text).map(Self::Exact),
        }
    }

    /// IDs rise even if a new primary's clock is behind.
    fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, Failure> {
        let exhausted = || Failure::generic("The stream has exhausted the last possible ID, unable to add more items");
        let next = last.next().ok_or_else(exhausted)?;
        match self {
            Self::Any => Ok(next.max(StreamId::new(now_ms, 0))),
            Self::InMillisecond(first) if first.ms() >= next.ms() => Ok(next.max(first)),
            Self::Exact(id) if id >= next => Ok(id),
            _ => Err(Failure::generic("The ID specified in XADD is equal or smaller than the target stream top item")),
        }
    }
}

/// `XADD`
pub(super) fn add(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (mut trim, mut may_create, mut nth) = (Trim::default(), true, 2);
    loop {
        nth = match trim.take_option(args, nth)? {
            Some(next) => next,
            None if args.is(nth, "nomkstream") => {
                may_create = false;
                nth + 1
            }
            // A followed Redis has found that the entry is no repeat.
            None if draft.environment().is_followed && args.is(nth, "idmpauto") => nth + 2,
            None if draft.environment().is_followed && args.is(nth, "idmp") => nth + 3,
            None => break,
        };
    }
    let new_id = if nth < args.count() { NewId::parse(args.get(nth))? } else { NewId::Any };
    trim.check(false, draft)?;
    let words = args.count().saturating_sub(nth + 1);
    if words == 0 || !words.is_multiple_of(2) {
        return Err(Failure::wrong_arity("xadd"));
    }
    if new_id == NewId::Exact(StreamId::MIN) {
        return Err(Failure::generic("The ID specified in XADD must be greater than 0-0"));
    }
    let key = args.key(1)?;
    let mut stream: Stream = draft.borrow(&key)?;
    if !stream.exists() && !may_create {
        return Ok(Reply::Null);
    }
    let id = new_id.after(stream.state().last_id, now_ms(draft).unsigned_abs())?;
    draft.check_size(args.iter_from(nth + 1).map(<[u8]>::len).sum())?;
    stream.append(id, args.iter_from(nth + 1));
    let trimmed = trim.apply(&mut stream, draft)?;
    draft.save(&key, stream)?;
    notify(draft, "xadd", &key);
    if trimmed > 0 {
        notify(draft, "xtrim", &key);
    }
    Ok(id_reply(id))
}

/// `XTRIM`
pub(super) fn trim(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (mut trim, mut nth) = (Trim::default(), 2);
    while nth < args.count() {
        nth = trim.take_option(args, nth)?.ok_or_else(Failure::syntax)?;
    }
    trim.check(true, draft)?;
    let key = args.key(1)?;
    let mut stream: Stream = draft.open(&key)?;
    let trimmed = trim.apply(&mut stream, draft)?;
    if trimmed > 0 {
        draft.save(&key, stream)?;
        notify(draft, "xtrim", &key);
    }
    Ok(Reply::number(trimmed))
}

/// `XDEL`
pub(super) fn delete(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let mut stream: Stream = draft.open(&key)?;
    if !stream.exists() {
        return Ok(Reply::Number(0));
    }
    draft.spend(args.count(), 0)?;
    let mut deleted = 0;
    for id in args.iter_from(2) {
        deleted += i64::from(stream.remove(ids::exact(id)?));
    }
    if deleted > 0 {
        draft.save(&key, stream)?;
        notify(draft, "xdel", &key);
    }
    Ok(Reply::Number(deleted))
}

/// `XLEN`
pub(super) fn length(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    Ok(Reply::number(draft.view::<Stream>(&args.key(1)?)?.len()))
}

/// `XRANGE` and `XREVRANGE`
pub(super) fn range(args: Args<'_>, draft: &mut Draft<'_>, is_reverse: bool) -> Result<Reply, Failure> {
    let (first, last) = if is_reverse { (3, 2) } else { (2, 3) };
    let (ids, mut count) = (ids::range(args.get(first), args.get(last))?, usize::MAX);
    for nth in (4..args.count()).step_by(2) {
        if !args.is(nth, "count") || nth + 1 == args.count() {
            return Err(Failure::syntax());
        }
        count = count_at(args, nth + 1)?;
    }
    let stream: Stream = draft.view(&args.key(1)?)?;
    match (count, is_reverse) {
        (0, _) if stream.exists() => Ok(Reply::NullList),
        (_, true) => entries_reply(draft, stream.entries(ids).rev().take(count)),
        (_, false) => entries_reply(draft, stream.entries(ids).take(count)),
    }
}

/// `XSETID`
pub(super) fn set_id(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let too_small =
        |what, than| Err(Failure::generic(format!("The {what} specified in XSETID is smaller than {than}")));
    let (last_id, mut entries_added, mut max_deleted_id) = (ids::exact(args.get(2))?, None, StreamId::MIN);
    for nth in (3..args.count()).step_by(2) {
        let has_value = nth + 1 < args.count();
        if has_value && args.is(nth, "entriesadded") {
            let count = Some(args.integer(nth + 1)?).filter(|count| *count >= 0);
            entries_added = Some(count.ok_or_else(|| Failure::generic("entries_added must be positive"))?);
        } else if has_value && args.is(nth, "maxdeletedid") {
            max_deleted_id = ids::exact(args.get(nth + 1))?;
            if last_id < max_deleted_id {
                return too_small("ID", "the provided max_deleted_entry_id");
            }
        } else {
            return Err(Failure::syntax());
        }
    }
    let key = args.key(1)?;
    let mut stream = Some(draft.open(&key)?).filter(Stream::exists).ok_or_else(no_such_key)?;
    let before = stream.state();
    if last_id < before.max_deleted_id {
        return too_small("ID", "current max_deleted_entry_id");
    }
    if stream.entries(last_id.later()).len() > 0 {
        return too_small("ID", "the target stream top item");
    }
    if entries_added.is_some_and(|added| added < stream.len() as i64) {
        return too_small("entries_added", "the target stream length");
    }
    stream.set_state(StreamState {
        last_id,
        max_deleted_id: if max_deleted_id == StreamId::MIN { before.max_deleted_id } else { max_deleted_id },
        entries_added: entries_added.unwrap_or(before.entries_added),
    });
    draft.save(&key, stream)?;
    notify(draft, "xsetid", &key);
    Ok(Reply::OK)
}
