//! Large collections at a replica: rows that aren't committed, drops, and commits that are too large for one step.
//!
//! ```text
//! tail: … │ Run(4) │ Rows of 7 │ Rows of 7 │ Put a, the head of 7 │ Delete b │ drop 5, which b named │ …
//! ```
//!
//! A draft changes a clone of a collection's rows. The primary keeps that clone for the next drafts, until its own table has
//! applied the same effects as every other copy.
//!
//! Whatever replaces a head is followed by the drop of its rows. A table can't do that by itself: while it is filled it may
//! lack the head, and a head that is renamed is replaced, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_collections::{ChangedRows, Head, RowChanges, RowHash, Rows, Stamp};
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, Seq, Version};

use super::Replica;
use super::writes::Decided;
use crate::store::Effect;

/// The pause between two slices of a large commit. Other partitions of the shard get their turn in it.
const SLICE_EVERY: Duration = Duration::from_micros(100);
/// A slice has this many times the work of other steps. Timers run at most every 4 ms, so smaller slices would keep the partition
/// from serving for longer.
const STEPS_PER_SLICE: usize = 4;

/// The rows of collections with uncommitted changes, as of the last of these.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingRows(BTreeMap<CollectionId, Pending>);

#[derive(Clone, Debug)]
struct Pending {
    rows: Rows,
    /// The version of the last effect on them.
    version: Version,
    /// The rows that were written since they were a clone of the table's. Both have a leaf of their own for each.
    written: usize,
}

/// A commit whose effects aren't all applied yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unapplied {
    pub(super) through: Seq,
    /// When the next slice is due.
    pub(super) at: Instant,
}

impl PendingRows {
    /// Notes that `effect` is applied. Returns the rows that are no longer needed, and how many of them are their own.
    pub(super) fn settle(&mut self, effect: &Effect) -> Option<(Rows, usize)> {
        let Effect::Rows { id, version, .. } = effect else { return None };
        let is_last = self.0.get(id).is_some_and(|pending| pending.version == *version);
        is_last.then(|| self.0.remove(id)).flatten().map(|pending| (pending.rows, pending.written))
    }
}

/// The rows that a put names.
pub(super) fn rows_named_by(effect: &Effect) -> Option<CollectionId> {
    let Effect::Put { key, value, content_type, .. } = effect else { return None };
    Head::rows_of(key.space(), content_type.as_ref(), value).map(|(id, _)| id)
}

impl Replica {
    /// The number for the id of the next collection that gets rows. Each one that a run creates has an effect with a version
    /// of its own, so later runs begin above all of them.
    #[must_use]
    pub const fn next_collection_number(&self) -> u64 {
        self.version_max.0 + 1
    }

    /// The rows of `id` after its last ordered effect, if that is uncommitted.
    pub(super) fn pending_rows(&self, id: CollectionId) -> Option<&Rows> {
        let pending = self.primary.as_ref()?.pending_rows.0.get(&id);
        pending.filter(|_| is_enforced(Rule::DraftsSeePendingRows)).map(|pending| &pending.rows)
    }

    /// The uncommitted changes of the rows of `id`, in their order.
    pub(super) fn uncommitted_rows(&self, id: CollectionId) -> Vec<RowChanges> {
        let of_id = |effect: &Effect| match effect {
            Effect::Rows { id: of, changes, .. } if *of == id => Some(changes.clone()),
            _ => None,
        };
        let (prefix, mut all) = (id.prefix(), Vec::new());
        for (_, entry) in self.uncommitted_entries() {
            all.extend(of_id(&entry.effect));
            if let Effect::Packed { pack, .. } = &*entry.effect
                && let Some([first, last]) = pack.bounds()
                && (first.as_bytes() <= &prefix[..] || first.as_bytes().starts_with(&prefix))
                && last.as_bytes() >= &prefix[..]
            {
                all.extend(entry.effect.unpacked().iter().filter_map(of_id));
            }
        }
        all
    }

    /// The committed rows of `id` with all uncommitted changes.
    pub(super) fn newest_rows(&self, id: CollectionId) -> Rows {
        let mut rows = self.table.rows(id).cloned().unwrap_or_else(|| Rows::new(id.kind));
        for (address, value) in self.uncommitted_rows(id).iter().flat_map(RowChanges::iter) {
            match value {
                Some(value) => {
                    rows.put(address, value, Stamp { version: Version::ZERO, hash: RowHash::of(address, &value) })
                }
                None => rows.remove(address),
            };
        }
        rows
    }

    /// The collections whose rows have no head any more once `effects` are ordered.
    pub(super) fn dropped_by<'a>(&self, effects: impl Iterator<Item = &'a Effect> + Clone) -> BTreeSet<CollectionId> {
        let has_rows = self.table.has_rows() || self.primary.as_ref().is_some_and(|it| !it.pending_rows.0.is_empty());
        if !forbids(Rule::ReplacedHeadsDropTheirRows, has_rows) {
            return BTreeSet::new();
        }
        let held = |key: &Key| match self.last_ordered(key) {
            Some(entry) => rows_named_by(&entry.effect),
            None => self.table.read(key)?.rows().map(|(id, _)| id),
        };
        let mut dropped: BTreeSet<CollectionId> = effects.clone().filter_map(Effect::key).filter_map(held).collect();
        effects.filter_map(rows_named_by).for_each(|kept| _ = dropped.remove(&kept));
        dropped
    }

    /// Orders the drop of these rows, as a part of the last effect.
    pub(super) fn append_drops(&mut self, now: Instant, dropped: BTreeSet<CollectionId>) {
        for id in dropped {
            let version = self.tail.entry(self.tail.last().seq).map_or(self.version_max, |last| last.effect.version());
            self.append_alone(now, Effect::Delete { key: Key::all_rows_of(id), version, expired: false, marked: None });
        }
    }

    /// The effects that write the changed rows of a draft, still without their versions.
    pub(super) fn plan_rows(now: Instant, rows: &[(CollectionId, ChangedRows)]) -> impl Iterator<Item = Decided> {
        let parts = rows.iter().flat_map(|(id, changed)| changed.changes.iter().cloned().map(|changes| (*id, changes)));
        parts.map(move |(id, changes)| Decided {
            effect: Effect::Rows { version: Version::ZERO, id, changes },
            since: now,
        })
    }

    /// Keeps a draft's rows for later drafts. Their effects were ordered after `version`, one after the other.
    pub(super) fn note_pending_rows(&mut self, mut version: Version, rows: Vec<(CollectionId, ChangedRows)>) {
        let slice = STEPS_PER_SLICE * self.options.step_records;
        for (id, ChangedRows { changes, rows, .. }) in rows {
            let Some(primary) = &mut self.primary else { return };
            let before = primary.pending_rows.0.remove(&id);
            version = Version(version.0 + changes.len() as u64);
            let written =
                before.as_ref().map_or(0, |it| it.written) + changes.iter().map(|it| it.count()).sum::<usize>();
            let mut pending = Pending { rows, version, written };
            // Otherwise a collection that is never at rest would end up in memory twice.
            let uncommitted = || self.uncommitted_entries().map(|(_, entry)| entry.effect.row_count()).sum::<usize>();
            if written >= slice && uncommitted() <= slice / 2 && !self.has_rotten_rows(id) {
                let rows = self.newest_rows(id);
                self.table.discard(written, 0, std::mem::replace(&mut pending, Pending { rows, version, written: 0 }));
            }
            self.table.discard(changes.iter().map(|it| it.count()).sum(), 0, before);
            self.primary.iter_mut().for_each(|primary| _ = primary.pending_rows.0.insert(id, pending.clone()));
        }
    }

    /// How far the effects through `point`, which are committed, can be applied in one step. If that isn't all of them, the
    /// others are due soon. A slice ends before changes of rows or a pack. Writes that have piled
    /// up at a backup meanwhile are sliced too, between one and the next.
    pub(super) fn slice_through(&mut self, now: Instant, point: Seq) -> Seq {
        let is_behind = self.unapplied.is_some() && self.primary.is_none();
        let through = self.unapplied.take().map_or(point, |unapplied| unapplied.through.max(point));
        let (slice, mut work) = (STEPS_PER_SLICE * self.options.step_records, 0);
        let mut left = if is_behind { self.ring.left_of_run_after(self.applied.seq) } else { 0 };
        for (seq, entry) in self.tail.range(self.applied.seq.next()..=through) {
            let rows = entry.effect.row_work();
            let is_next_write = is_behind && left == 0 && entry.epoch == self.epoch && !entry.effect.is_drop();
            if work >= slice && (rows > 0 || is_next_write) {
                self.unapplied = Some(Box::new(Unapplied { through, at: now + SLICE_EVERY }));
                return Seq(seq.0 - 1);
            }
            (work, left) = (work + rows.max(is_behind.into()), entry.effect.left_after(left));
        }
        through
    }
}
