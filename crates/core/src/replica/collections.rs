//! The effects that change large collections. Such a collection is a *head*, which is the value of its key, and *rows*
//! with its members.
//!
//! ```text
//! tail: … │ Run(4) │ Rows of 7 │ Rows of 7 │ Put a, the head of 7 │ Delete b │ drop 5, which b named │ …
//! ```
//!
//! A draft changes a clone of a collection's rows. The primary keeps that clone (in `pending`), and lends it to the
//! next drafts, until the changes are committed and its table has applied them like every other copy.
//!
//! Each effect that replaces or deletes a head is followed by a *drop*, which deletes the head's rows. A table can't
//! infer the drop by itself: while it is filled it may lack the head, and a rename deletes a head whose rows must stay.

use std::collections::BTreeSet;

use jumpgate_collections::ChangedRows;
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::{Instant, Version};

use super::Replica;
use super::ordered::Decided;
use crate::store::Effect;

impl Replica {
    /// The number for the id of the next collection that gets rows. It is unique, because each collection that a run
    /// creates uses up a version, so later runs begin above all earlier numbers.
    #[must_use]
    pub const fn next_collection_number(&self) -> u64 {
        self.version_max.0 + 1
    }

    /// Appends a drop for each of these collections. The drops belong to the last effect, and share its version.
    pub(super) fn append_drops(&mut self, now: Instant, dropped: BTreeSet<CollectionId>) {
        for id in dropped {
            let version =
                self.log.tail().entry(self.log.last().seq).map_or(self.version_max, |last| last.effect.version());
            self.append_alone(now, Effect::Delete { key: Key::all_rows_of(id), version, expired: false, marked: None });
        }
    }
}

/// The effects that write the changed rows of a draft, still without their versions.
pub(super) fn plan_rows(now: Instant, rows: &[(CollectionId, ChangedRows)]) -> impl Iterator<Item = Decided> {
    let parts = rows.iter().flat_map(|(id, changed)| changed.changes.iter().cloned().map(|changes| (*id, changes)));
    parts.map(move |(id, changes)| Decided { effect: Effect::Rows { version: Version::ZERO, id, changes }, since: now })
}
