//! Turns a finished draft into its result: a state for each changed key, or [packs](crate::packed).

use std::collections::BTreeSet;

use jumpgate_collections::{ChangedRows, Head, LongString, RowChanges};
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::redis::Publication;

use super::{Draft, Entry};
use crate::edit::{Record, State, Ttl};
use crate::packed::{Change, Packer, Packing, Piece};

/// The changed rows of a collection.
type RowsOf = (CollectionId, ChangedRows);

impl Draft<'_> {
    /// Takes the new and the superseded states of keys, in the order of their changes, and the changed rows of their collections.
    pub(crate) fn take_changes(&mut self) -> (Vec<(Key, State)>, Vec<RowsOf>) {
        let mut finish = self.finisher();
        let mut entries = self.entries.take_all();
        if !self.superseded.is_empty() {
            entries.append(&mut self.superseded);
        }
        entries.sort_unstable_by_key(|(_, entry)| entry.changed_at);
        let (mut changes, mut rows) = (Vec::with_capacity(self.totals.changed_keys), Vec::new());
        for (key, entry) in entries.iter_mut().filter(|(_, entry)| entry.state.is_changed) {
            if let Some(changed) = finish(key, entry) {
                rows.push(changed);
            }
            changes.push((key.clone(), std::mem::take(&mut entry.state)));
        }
        (changes, rows)
    }

    /// Takes the publications up to the last large message, which fits into no pack.
    pub(crate) fn take_unpackable(&mut self) -> Vec<Publication> {
        let count = self.published.iter().rposition(Publication::is_large).map_or(0, |last| last + 1);
        self.published.drain(..count).collect()
    }

    /// Packs all changes and publications. Where a collection's head was replaced, a delete of its rows is added.
    pub(crate) fn take_pieces(&mut self, packing: Packing) -> Vec<Piece> {
        let mut finish = self.finisher();
        let mut packer = Packer::new(packing);
        let mut dropped = BTreeSet::new();
        let mut kept = BTreeSet::new();
        packer.publish(std::mem::take(&mut self.published));
        let mut entries = self.entries.take_all();
        entries.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        for (key, mut entry) in entries.into_iter().filter(|(_, entry)| entry.state.is_changed) {
            if let Some((id, changed)) = finish(&key, &mut entry) {
                changed.changes.into_iter().for_each(|changes| packer.add(Change::Rows(id, changes)));
            }
            dropped.extend(entry.stored_rows.filter(|_| is_enforced(Rule::PackedRunsDropRows)));
            match entry.state.record {
                Some(Record { value, content_type, ttl }) => {
                    kept.extend(Head::rows_of(key.space(), content_type.as_ref(), &value).map(|(id, _)| id));
                    packer.add(Change::Put { key, value, content_type, ttl_ms: ttl.map(Ttl::ms) });
                }
                None if entry.is_stored => packer.add(Change::Delete(key)),
                None => {}
            }
        }
        dropped.difference(&kept).for_each(|id| packer.add(Change::Delete(Key::all_rows_of(*id))));
        packer.finish()
    }

    /// Returns a function that gives an entry its final record, and returns the entry's changed rows.
    fn finisher(&mut self) -> impl FnMut(&Key, &mut Entry) -> Option<RowsOf> + use<> {
        let first = self.environment.collection_number;
        let record_bytes_max = self.context().value_bytes_max;
        let cuts = first.is_some() && self.string_bytes_max() > record_bytes_max;
        // Pieces take a little more memory than a whole string.
        let may_cut = self.may_cut_strings() && self.environment.room.bytes > self.totals.changed_bytes as u64 / 16;
        let mut numbers = first.unwrap_or(0)..;
        let mut logs = std::mem::take(&mut self.logged_rows);
        logs.sort_by_key(|(number, _)| *number);
        move |key, entry| {
            if cuts && entry.record_bytes() > Some(record_bytes_max) && !key.is_hold() {
                entry.cut_above(record_bytes_max);
            } else if may_cut && entry.is_renewed() {
                entry.cut_above(LongString::whole_bytes_max());
            }
            let (collection, record) = entry.collection.take().zip(entry.state.record.as_mut())?;
            let (space, kind) = (key.space(), collection.kind());
            let mut changed = match collection.number().filter(|_| collection.is_lent()) {
                Some(number) => ChangedRows { number, changes: Vec::new(), rows: None },
                None => {
                    let (head, changed) = collection.finish(|| numbers.next().unwrap_or_default());
                    record.value = head;
                    changed?
                }
            };
            let [start, end] = [0, 1].map(|more| logs.partition_point(|(number, _)| *number < changed.number + more));
            if start < end {
                changed.changes =
                    RowChanges::merged(logs[start..end].iter_mut().map(|(_, log)| std::mem::take(log)).collect());
            }
            (!changed.changes.is_empty()).then_some((CollectionId { space, kind, number: changed.number }, changed))
        }
    }
}
