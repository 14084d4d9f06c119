//! Merges a restored collection into the one that its key already holds, at most once.
//!
//! The parts of a large collection are staged as those of a restore. Its last part joins all of it in one step, so a merge that
//! is cut off or refused has changed nothing, and workers see all old jobs in their order or none. That step writes the smaller
//! side into the larger one: a million staged jobs join a short queue as cheaply as they would replace it.
//!
//! Members can't show that a merge has happened, because workers take them. So the same step notes the collection's
//! fingerprint in the *ledger*, a sorted set in the key's partition, which is lost and flushed together with the key.
//! A fingerprint takes as much memory as a small collection, so an import that is short of memory asks for none.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_collections::{Collection, Hash, Item, List, Set, SortedSet};
use jumpgate_types::api::members::ExpiringPart;
use jumpgate_types::api::{CollectionKind, Key};
use jumpgate_types::codec;
use jumpgate_types::redis::{Failure, Reply, Run, Step};

use super::{
    End, Restorable, add_all, encoded, expire, is_overdrawing, missing_part, part_in, part_step, restore, restore_step,
    step_with_deadlines,
};
use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, Record};
use crate::events::EventClass;
use crate::spec::{FILL, Handler, L4, L5, L6, Spec, TWO, row};

/// A ledger remembers a merge for so long: enough to finish a restore that has failed in the night.
pub const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// The size of a fingerprint in a ledger.
pub const FINGERPRINT_BYTES: usize = 16;
/// Each merge removes so many outdated fingerprints, so a ledger that is in daily use doesn't grow for ever.
const FORGOTTEN_AT_ONCE: usize = 2;
/// About what a member takes in the map that counts a list's equal members.
const COUNT_BYTES: usize = 48;

pub(super) static MERGE: Spec = row("jumpgate.merge", L4, -6, FILL, [1, 3, 1], "", "", "", "", Handler::Draft(merge));

pub(super) static MERGE_UNREMEMBERED: Spec =
    row("jumpgate.merge-unremembered", L5, -6, FILL, [1, 3, 1], "", "", "", "", Handler::Draft(merge));

pub(super) static STAGE: Spec = row("jumpgate.merge-stage", L6, -4, FILL, TWO, "", "", "", "", Handler::Draft(restore));

/// The result of merging a part. The first two numbers are those of [`restore_step`], too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Merged {
    /// The key stays as it is, because it has another type, or the collection is a stream.
    LeftOut = 0,
    /// The part is staged, or the key was missing.
    Stored = 1,
    /// The key has got the members that it lacked.
    Joined = 2,
    /// The same collection was merged into this key before, so nothing is added.
    Repeated = 3,
}

impl Merged {
    /// The meaning of a step's reply.
    #[must_use]
    pub fn of(number: i64) -> Option<Self> {
        [Self::LeftOut, Self::Stored, Self::Joined, Self::Repeated].into_iter().find(|it| *it as i64 == number)
    }
}

/// The keys of a merge, which are in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Keys<'a> {
    /// The collection's key.
    pub key: &'a Key,
    /// As in [`restore_step`].
    pub staging: &'a Key,
    /// The same for all keys of this key space and partition.
    pub ledger: &'a Key,
    /// Whether the ledger gets this merge's fingerprint. If not, the ledger is only read, which needs level 5.
    pub is_remembered: bool,
}

/// The step that merges `part`. A list gets the restored members at its `end`. It needs level 4.
///
/// # Errors
/// If the part doesn't fit into a message.
pub fn merge_step(
    Keys { key, staging, ledger, is_remembered }: Keys<'_>,
    mut expiring: ExpiringPart,
    end: End,
) -> Result<Step, Failure> {
    let part = &mut expiring.part;
    // Entries of two streams may have the same ids, and their groups can't have read both.
    let is_stream = part.kind == CollectionKind::Stream;
    if is_stream || part.more || part.offset == 0 && part.members.is_empty() {
        part.create = is_stream;
        return restore_step(key, staging, &expiring);
    }
    let (part, end) = (encoded(|out| codec::encode_into(&*part, out))?, if end == End::Left { b"l" } else { b"r" });
    let name = if is_remembered { MERGE.name } else { MERGE_UNREMEMBERED.name };
    step_with_deadlines(&[name.as_bytes(), key.name(), staging.name(), ledger.name(), &part, end], &expiring)
}

/// Like [`merge_step`], for a part that isn't the last one, nor of a stream. It needs level 6, and tells the primary that the
/// present collection must stay.
///
/// # Errors
/// If the part doesn't fit into a message.
pub fn stage_step(key: &Key, staging: &Key, part: &ExpiringPart) -> Result<Step, Failure> {
    part_step(&STAGE, key, staging, part)
}

/// The staging key of `run`, if that is one [`stage_step`].
#[must_use]
pub fn staging_key_in(run: &Run) -> Option<Key> {
    let [Step::Call(call)] = &run.steps[..] else { return None };
    let mut words = call.words.iter().skip(usize::from(is_overdrawing(&run.steps)));
    words.next().filter(|name| *name == STAGE.name.as_bytes())?;
    Key::in_space(run.key.space(), words.nth(1)?).ok()
}

fn merge(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let is_remembered = args.is(0, MERGE.name);
    let keys = Keys { key: &args.key(1)?, staging: &args.key(2)?, ledger: &args.key(3)?, is_remembered };
    let part = part_in(args, 4, 6)?;
    let end = if args.get(5) == b"l" { End::Left } else { End::Right };
    let merged = match part.part.kind {
        CollectionKind::Hash => merge_with(draft, keys, &part, join_hashes),
        CollectionKind::List => merge_with(draft, keys, &part, |draft, own, old| join_lists(draft, own, old, end)),
        CollectionKind::Set => merge_with(draft, keys, &part, join_sets),
        CollectionKind::SortedSet => merge_with(draft, keys, &part, join_sorted_sets),
        CollectionKind::Stream => Err(Failure::generic("streams can't be merged")),
    }?;
    if keys.staging != keys.key {
        draft.edit(keys.staging, &Edit::DELETE)?;
    }
    Ok(Reply::Number(merged as i64))
}

/// `join` gets the present collection and the restored one, and returns `None` if the present one lacks nothing.
fn merge_with<T: Restorable + Clone>(
    draft: &mut Draft<'_>,
    Keys { key, staging, ledger, is_remembered }: Keys<'_>,
    expiring: &ExpiringPart,
    join: impl FnOnce(&mut Draft<'_>, T, T) -> Result<Option<T>, Failure>,
) -> Result<Merged, Failure> {
    let part = &expiring.part;
    let mut restored: T = if part.offset == 0 { T::default() } else { draft.open(staging)? };
    let staged = restored.clone().into_collection().len() as u64;
    if staged != part.offset {
        return Err(missing_part(staged, part.offset, "members"));
    }
    add_all(draft, &mut restored, expiring)?;
    let id = fingerprint(key, restored.clone().into_collection());
    if remembers(draft, ledger, &id)? {
        return Ok(Merged::Repeated);
    }
    let (merged, result) = match draft.read(key)?.map(Record::kind) {
        None => (Merged::Stored, Some(restored)),
        Some(kind) if kind != Some(T::KIND) => return Ok(Merged::LeftOut),
        Some(_) => {
            let present: T = draft.open(key)?;
            let is_same = fingerprint(key, present.clone().into_collection()) == id;
            (Merged::Joined, if is_same { None } else { join(draft, present, restored)? })
        }
    };
    if let Some(result) = result {
        draft.adopt(key, result)?;
        draft.notify(EventClass::Generic, "restore", key);
    }
    if merged == Merged::Stored {
        expire(draft, key, part.ttl_ms)?;
    }
    if is_remembered {
        remember(draft, ledger, &id)?;
    }
    Ok(merged)
}

// ---- the ledger -----------------------------------------------------------------------------------------------------

/// A head has the members or the sum of their hashes. So this takes constant time, and doesn't depend on the sizes of parts.
fn fingerprint(key: &Key, collection: Collection) -> [u8; FINGERPRINT_BYTES] {
    let (mut hasher, mut id) = (blake3::Hasher::new(), [0; FINGERPRINT_BYTES]);
    for bytes in [key.name(), collection.kind().name().as_bytes(), &collection.copied().head()] {
        hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    }
    hasher.finalize_xof().fill(&mut id);
    id
}

/// A fingerprint's score is the time at which it is forgotten.
fn now_ms(draft: &Draft<'_>) -> f64 {
    (draft.environment().unix_micros / 1000) as f64
}

fn remembers(draft: &mut Draft<'_>, ledger: &Key, id: &[u8]) -> Result<bool, Failure> {
    Ok(draft.open::<SortedSet>(ledger)?.score(id).is_some_and(|until_ms| until_ms > now_ms(draft)))
}

fn remember(draft: &mut Draft<'_>, ledger: &Key, id: &[u8]) -> Result<(), Failure> {
    let (mut ids, now_ms): (SortedSet, _) = (draft.open(ledger)?, now_ms(draft));
    for (outdated, _) in ids.clone().range(0..FORGOTTEN_AT_ONCE).filter(|(_, until_ms)| *until_ms <= now_ms) {
        ids.remove(&outdated);
    }
    let for_ms = REMEMBERED_FOR.as_millis() as u64;
    ids.insert(id, now_ms + for_ms as f64);
    draft.save(ledger, ids)?;
    expire(draft, ledger, Some(for_ms)).map(drop)
}

// ---- the types ------------------------------------------------------------------------------------------------------

/// Spends the time for a member that is looked up, and the memory if it `is_written`. Returns `is_written`.
fn visit(draft: &mut Draft<'_>, bytes: usize, is_written: bool) -> Result<bool, Failure> {
    draft.spend(1 + bytes / 1024, if is_written { bytes } else { 0 }).map(|()| is_written)
}

fn join_sets(draft: &mut Draft<'_>, present: Set, restored: Set) -> Result<Option<Set>, Failure> {
    let length = present.len();
    let (mut large, small) = if length < restored.len() { (restored, present) } else { (present, restored) };
    for member in small.range(0..small.len()) {
        visit(draft, member.len(), large.insert(&member))?;
    }
    Ok((large.len() > length).then_some(large))
}

fn join_hashes(draft: &mut Draft<'_>, present: Hash, restored: Hash) -> Result<Option<Hash>, Failure> {
    let (length, small_wins) = (present.len(), present.len() < restored.len());
    let (mut large, small) = if small_wins { (restored, present) } else { (present, restored) };
    for (field, value) in small.range(0..small.len()) {
        let deadline = small.deadline(&field);
        let is_wanted = large
            .get(&field)
            .is_none_or(|known| small_wins && (*known != *value || large.deadline(&field) != deadline));
        if visit(draft, field.len() + value.len(), is_wanted)? {
            large.update(&field, &value);
            large.set_deadline(&field, deadline);
        }
    }
    Ok((large.len() > length).then_some(large))
}

fn join_sorted_sets(
    draft: &mut Draft<'_>,
    present: SortedSet,
    restored: SortedSet,
) -> Result<Option<SortedSet>, Failure> {
    let (length, small_wins) = (present.len(), present.len() < restored.len());
    let (mut large, small) = if small_wins { (restored, present) } else { (present, restored) };
    for (member, score) in small.range(0..small.len()) {
        let is_wanted = large.score(&member).is_none_or(|known| small_wins && known != score);
        if visit(draft, member.len(), is_wanted)? {
            large.insert(&member, score);
        }
    }
    Ok((large.len() > length).then_some(large))
}

/// The present members keep their order. The restored members that are missing among them are added at `end`, in their own order.
fn join_lists(draft: &mut Draft<'_>, present: List, restored: List, end: End) -> Result<Option<List>, Failure> {
    let is_present = find_present(draft, &present, &restored, end)?;
    let lacking = is_present.iter().filter(|it| !**it).count();
    if lacking == 0 {
        return Ok(None);
    }
    if lacking <= present.len() + (restored.len() - lacking) {
        let mut list = present;
        for (member, _) in towards(&restored, end).zip(is_present).filter(|(_, is_present)| !is_present) {
            visit(draft, member.len(), true)?;
            list.push(end, member);
        }
        return Ok(Some(list));
    }
    let (mut list, mut kept) = (restored, 0);
    for is_present in is_present {
        if visit(draft, 0, is_present)? {
            list.remove(if end == End::Right { kept } else { list.len() - 1 - kept });
        } else {
            kept += 1;
        }
    }
    let other_end = if end == End::Right { End::Left } else { End::Right };
    for member in towards(&present, other_end) {
        visit(draft, member.len(), true)?;
        list.push(other_end, member);
    }
    Ok(Some(list))
}

/// Whether each restored member is present, in the order [`towards`] `end`. A present member stands for one of its equals: for
/// the newest, because workers have taken the oldest first.
fn find_present(draft: &mut Draft<'_>, present: &List, restored: &List, end: End) -> Result<Vec<bool>, Failure> {
    let small = if present.len() < restored.len() { present } else { restored };
    draft.spend(0, small.len() * COUNT_BYTES + restored.len())?;
    let mut counts = BTreeMap::<&[u8], usize>::new();
    for member in towards(small, end) {
        visit(draft, member.len(), false)?;
        counts.insert(member, 0);
    }
    for member in towards(present, end) {
        visit(draft, member.len(), false)?;
        counts.entry(member).and_modify(|count| *count += 1);
    }
    let take = |member: &[u8]| {
        visit(draft, member.len(), false)?;
        Ok(counts.get_mut(member).filter(|count| **count > 0).map(|count| *count -= 1).is_some())
    };
    towards(restored, end).map(take).collect()
}

/// The members of `list`, ordered so that the member at `end` comes last.
fn towards(list: &List, end: End) -> impl Iterator<Item = &[u8]> {
    let mut members = list.range(0..list.len()).map(Item::bytes);
    std::iter::from_fn(move || if end == End::Right { members.next() } else { members.next_back() })
}

#[cfg(test)]
mod tests;
