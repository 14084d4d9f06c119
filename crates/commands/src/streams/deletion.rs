//! Commands that delete entries with a rule for those that groups still refer to.

use std::ops::Range;

use jumpgate_collections::{Group, NameHash, Stream, StreamId};
use jumpgate_types::redis::{Failure, Reply};

use super::{ids, notify};
use crate::args::Args;
use crate::draft::Draft;
use crate::members::spend_on_items;

// The replies for one ID.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// What happens to an entry that is pending in a group, or that a group hasn't read yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum References {
    /// `KEEPREF`: the entry is deleted, and stays pending.
    Keep,
    /// `DELREF`: the entry is deleted, and is no longer pending.
    Delete,
    /// `ACKED`: the entry stays.
    Respect,
}

impl References {
    /// The rule that the argument at `nth` names.
    pub(super) fn named(args: Args<'_>, nth: usize) -> Option<Self> {
        let all = [("keepref", Self::Keep), ("delref", Self::Delete), ("acked", Self::Respect)];
        all.into_iter().find_map(|(name, rule)| args.is(nth, name).then_some(rule))
    }
}

/// The rule, and the positions of the IDs, in the arguments from `nth` on.
fn parse(args: Args<'_>, mut nth: usize) -> Result<(References, Range<usize>), Failure> {
    let (mut references, mut positions) = (None, None);
    while nth < args.count() {
        match args.upper(nth).as_slice() {
            b"IDS" if nth + 1 < args.count() => {
                let count = args.at_least(nth + 1, 1, "Number of IDs must be a positive integer")?;
                if count > args.count() - nth - 2 {
                    return Err(Failure::generic("The `numids` parameter must match the number of arguments"));
                }
                positions = Some(nth + 2..nth + 2 + count);
                nth += 1 + count;
            }
            _ if references.is_none() => references = Some(References::named(args, nth).ok_or_else(Failure::syntax)?),
            _ => return Err(Failure::syntax()),
        }
        nth += 1;
    }
    Ok((references.unwrap_or(References::Keep), positions.ok_or_else(|| Failure::generic("IDS option is required"))?))
}

/// `XDELEX`
pub(super) fn delete(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    delete_each(args, draft, None)
}

/// `XACKDEL`
pub(super) fn acknowledge_and_delete(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    delete_each(args, draft, Some(NameHash::of(args.get(2))))
}

/// With a `group`, only entries that are pending there are deleted, and the group acknowledges them first.
fn delete_each(args: Args<'_>, draft: &mut Draft<'_>, group: Option<NameHash>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let mut stream: Stream = draft.open(&key)?;
    let (references, positions) = parse(args, 2 + usize::from(group.is_some()))?;
    spend_on_items(draft, positions.len())?;
    if !stream.exists() || group.is_some_and(|group| stream.group(group).is_none()) {
        return Ok(Reply::List(vec![Reply::Number(NOT_FOUND); positions.len()]));
    }
    let group_count = if references == References::Keep { 0 } else { stream.groups().len() };
    draft.spend((2 + group_count).saturating_mul(positions.len()), group_count * size_of::<Group>())?;
    let groups: Vec<Group> = stream.groups().take(group_count).collect();
    let (length, mut replies) = (stream.len(), Vec::new());
    for nth in positions {
        let id = ids::exact(args.get(nth))?;
        let reply = if group.is_some_and(|group| !stream.acknowledge(group, id)) {
            NOT_FOUND
        } else if references == References::Respect && is_needed(&stream, &groups, id) {
            STILL_NEEDED
        } else {
            groups.iter().for_each(|other| _ = stream.acknowledge(other.hash, id));
            if stream.remove(id) || group.is_some() { DELETED } else { NOT_FOUND }
        };
        replies.push(Reply::Number(reply));
    }
    let has_deleted = stream.len() < length;
    draft.save(&key, stream)?;
    if has_deleted {
        notify(draft, "xdel", &key);
    }
    Ok(Reply::List(replies))
}

/// Whether a group hasn't read or acknowledged the entry with this ID.
pub(super) fn is_needed(stream: &Stream, groups: &[Group], id: StreamId) -> bool {
    groups.iter().any(|group| group.last_id < id || stream.find_pending(group.hash, id).is_some())
}
