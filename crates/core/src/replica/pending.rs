//! A primary's indexes of its uncommitted effects: by key, by idempotency key, and by collection.
//!
//! A write is decided against all writes that were ordered before it, committed or not. With these indexes the primary
//! finds those writes without searching its tail.

use std::collections::BTreeMap;

use jumpgate_collections::{ChangedRows, RowChanges, Rows};
use jumpgate_types::api::{CollectionId, Database, IdempotencyKey, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Seq, Version};
use rustc_hash::FxHashMap;

use super::effect_log::{EffectLog, STEPS_PER_SLICE};
use super::verify::Verifying;
use crate::store::{Effect, Table};

/// An idle partition keeps room for at most this many pending keys, because there are thousands of partitions.
const PENDING_KEPT_MAX: usize = 16;
/// With more changed rows than this, none are lent: making them again, or freeing them, would hold the lock too long.
const LENT_ROWS_MAX: usize = 2048;

/// The indexes of a primary's uncommitted effects.
///
/// Invariant ([`Pending::check_invariants`]): `keys` names exactly the last uncommitted effect of each key. The keys
/// inside of a packed run are left out.
#[derive(Clone, Debug)]
pub(super) struct Pending {
    keys: FxHashMap<Key, Seq>,
    /// The uncommitted effects that carry a dedup entry, or the replies of a run.
    dedup: FxHashMap<IdempotencyKey, Seq>,
    rows: BTreeMap<CollectionId, PendingRows>,
    /// How many rows the uncommitted runs of this primary change.
    changed_rows: usize,
    /// False only if `keys` has no flush of a database.
    may_have_flush: bool,
}

/// The rows of a collection as they will be after its last uncommitted change.
#[derive(Clone, Debug)]
struct PendingRows {
    /// `None` if a draft has borrowed them, and hasn't been ordered. The table and the tail give them again.
    rows: Option<Rows>,
    /// False once that was needed, so that drafts without changes don't cause it again and again.
    may_lend: bool,
    /// The version of that change.
    version: Version,
    /// How many rows were written since `rows` was cloned from the table. The two trees don't share the leaves of
    /// these rows.
    written: usize,
}

impl Pending {
    /// Indexes the effects that a new primary finds in its tail.
    pub(super) fn of(log: &EffectLog) -> Self {
        let entries = || log.uncommitted_entries();
        Self {
            keys: entries().filter_map(|(seq, entry)| Some((entry.effect.key()?.clone(), seq))).collect(),
            dedup: entries().filter_map(|(seq, entry)| Some((entry.effect.idempotency_key()?, seq))).collect(),
            rows: BTreeMap::new(),
            changed_rows: 0,
            may_have_flush: true,
        }
    }

    /// Adds the effect `seq`.
    pub(super) fn insert(&mut self, seq: Seq, effect: &Effect) {
        if let Some(key) = effect.key() {
            self.may_have_flush = self.may_have_flush && !self.keys.is_empty() || key.whole_database().is_some();
            self.keys.insert(key.clone(), seq);
        }
        if let Some(key) = effect.idempotency_key() {
            self.dedup.insert(key, seq);
        }
    }

    /// Removes the effect `seq`, which is committed. Call this before `table` applies the effect: while pending rows
    /// share a tree's nodes, the table would have to copy them instead of changing them in place.
    pub(super) fn remove(&mut self, seq: Seq, effect: &Effect, table: &mut Table) {
        self.changed_rows = self.changed_rows.saturating_sub(effect.row_count());
        if let Effect::Rows { id, version, .. } = effect
            && self.rows.get(id).is_some_and(|pending| pending.version == *version)
            && let Some(pending) = self.rows.remove(id)
        {
            table.discard(pending.written, 0, pending.rows);
        }
        if !self.keys.is_empty()
            && let Some((key, last)) = effect.key().and_then(|key| self.keys.remove_entry(key))
            && last != seq
        {
            self.keys.insert(key, last);
        }
        if !self.dedup.is_empty()
            && let Some(key) = effect.idempotency_key()
        {
            self.dedup.remove(&key);
        }
    }

    /// Saves [`Self::remove`] its searches, because all effects are about to be removed.
    pub(super) fn clear_keys(&mut self) {
        self.keys.clear();
        self.dedup.clear();
    }

    /// Frees the maps if they are large and no key is pending.
    pub(super) fn shrink(&mut self) {
        if self.keys.is_empty() && self.keys.capacity() > PENDING_KEPT_MAX {
            (self.keys, self.dedup) = Default::default();
        }
    }

    /// Hands the pending rows to the garbage of `table`, because the primary steps down.
    pub(super) fn discard_rows(&mut self, log: &EffectLog, table: &mut Table) {
        table.discard(log.uncommitted(), log.tail().bytes(), std::mem::take(&mut self.rows));
    }

    /// The last uncommitted effect on `key`, or the flush of its database if that is later.
    pub(super) fn last_on(&self, key: &Key) -> Option<Seq> {
        if key.is_text() || !self.may_have_flush || self.keys.is_empty() {
            return self.keys.get(key).copied();
        }
        let database = key.space().database().filter(|_| is_enforced(Rule::PendingFlushesCount));
        self.keys.get(key).max(database.and_then(|database| self.keys.get(&Key::all_of(database)))).copied()
    }

    /// Whether an uncommitted effect names `key`. A flush of its database doesn't count.
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Whether an uncommitted effect empties `database`.
    pub(super) fn has_flush(&self, database: Database) -> bool {
        self.keys.contains_key(&Key::all_of(database))
    }

    /// The keys with uncommitted effects, in no particular order.
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &Key> {
        self.keys.keys()
    }

    /// The uncommitted effect of the write or run with this idempotency key.
    pub(super) fn with_idempotency_key(&self, key: &IdempotencyKey) -> Option<Seq> {
        self.dedup.get(key).copied()
    }

    pub(super) const fn changed_rows(&self) -> usize {
        self.changed_rows
    }

    /// Whether any collection has uncommitted rows.
    pub(super) fn has_rows(&self) -> bool {
        !self.rows.is_empty()
    }

    /// The rows of `id` after its last change, if that change is uncommitted.
    pub(super) fn rows(&self, id: CollectionId, table: &Table, log: &EffectLog) -> Option<Rows> {
        let pending = self.rows.get(&id).filter(|_| is_enforced(Rule::DraftsSeePendingRows))?;
        Some(pending.rows.clone().unwrap_or_else(|| newest_rows(table, log, id)))
    }

    /// The same for a draft. If it `borrows` them, no clone stays here, so that it can change them in place.
    pub(super) fn rows_for_draft(
        &mut self,
        id: CollectionId,
        borrows: bool,
        table: &Table,
        log: &EffectLog,
    ) -> Option<Rows> {
        let pending = self.rows.get_mut(&id).filter(|_| is_enforced(Rule::DraftsSeePendingRows))?;
        if pending.rows.is_none() {
            (pending.rows, pending.may_lend) = (Some(newest_rows(table, log, id)), false);
        }
        let lends = borrows && pending.may_lend && self.changed_rows.max(pending.written) <= LENT_ROWS_MAX;
        if lends { pending.rows.take() } else { pending.rows.clone() }
    }

    /// Keeps a draft's rows for later drafts. The effects that change them have the versions after `version`, in order.
    pub(super) fn keep_rows(
        &mut self,
        mut version: Version,
        rows: Vec<(CollectionId, ChangedRows)>,
        log: &EffectLog,
        table: &mut Table,
        verifying: &Verifying,
        step_records: usize,
    ) {
        let slice = STEPS_PER_SLICE * step_records;
        for (id, ChangedRows { changes, rows, .. }) in rows {
            version = Version(version.0 + changes.len() as u64);
            let changed: usize = changes.iter().map(RowChanges::count).sum();
            self.changed_rows += changed;
            let pending =
                self.rows.entry(id).or_insert(PendingRows { rows: None, may_lend: true, version, written: 0 });
            (pending.version, pending.written) = (version, pending.written + changed);
            table.discard(changed, 0, std::mem::replace(&mut pending.rows, rows));
            // Start again from the table's rows from time to time. Otherwise a collection that always has an uncommitted
            // change would end up in memory twice.
            let uncommitted = || log.uncommitted_entries().map(|(_, entry)| entry.effect.row_count()).sum::<usize>();
            if pending.written >= slice && uncommitted() <= slice / 2 && !verifying.has_rotten_rows(table, id) {
                let before = pending.rows.replace(newest_rows(table, log, id));
                table.discard(std::mem::take(&mut pending.written), 0, before);
                pending.may_lend = true;
            }
        }
    }

    /// Panics if the index of keys contradicts the tail.
    pub(super) fn check_invariants(&self, log: &EffectLog) {
        let uncommitted: BTreeMap<&Key, Seq> =
            log.uncommitted_entries().filter_map(|(seq, entry)| entry.effect.key().map(|key| (key, seq))).collect();
        assert!(
            uncommitted == self.keys.iter().map(|(key, seq)| (key, *seq)).collect(),
            "the index of pending keys is {:?}, the tail has {uncommitted:?}",
            self.keys
        );
    }
}

/// The committed rows of `id` with all uncommitted changes.
pub(super) fn newest_rows(table: &Table, log: &EffectLog, id: CollectionId) -> Rows {
    let mut rows = table.rows(id).cloned().unwrap_or_else(|| Rows::new(id.kind));
    log.uncommitted_rows(id).iter().for_each(|changes| changes.redo_on(&mut rows));
    rows
}
