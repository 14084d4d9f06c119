//! The rows of a table's large collections.
//!
//! For scans, comparisons and kept files, a row is a record like any other: its key is [`Key::of_row`], and the higher
//! version wins. In memory the rows of a collection are one tree, so that they can be ranked, cloned and dropped at
//! once.
//!
//! A table doesn't check that rows have a head. While the table is filled, the rows or the head may arrive first.

use std::collections::BTreeMap;
use std::ops::Bound;

use jumpgate_collections::{Item, Row, RowChanges, RowEdit, RowHash, Rows, RowsPlace, Stamp};
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::{Mover, Version};

use super::digest::{BUCKETS, Buckets, RecordHash, bucket_of};
use super::{Record, Stored, Table};

/// What a collection takes besides its rows: its place in the map, and a leaf that may be nearly empty.
const COLLECTION_BYTES: usize = 384;
/// Fewer rows of an effect are written one by one.
const MERGED_ROWS_MIN: usize = 3;

/// The rows of one key space.
///
/// Invariants ([`Collections::check_invariants`]): no collection is empty; the sums are those over all rows.
#[derive(Clone, Debug)]
pub(super) struct Collections {
    by_id: BTreeMap<CollectionId, CollectionRows>,
    pub rows: usize,
    pub bytes: usize,
    /// The sums of the rows' hashes. All rows of a collection are in one bucket, so a drop reads none of them.
    pub buckets: Buckets,
    recount: Option<Recount>,
}

#[derive(Clone, Debug)]
struct CollectionRows {
    rows: Rows,
    /// The sum of their hashes as records.
    sum: u64,
    /// An upper bound for the versions of the rows.
    version_max: Version,
}

/// A recount of one collection's sums. It works on a clone, so writes may go on: any error in the sums stays the same
/// while rows change, and is subtracted at the end.
#[derive(Clone, Debug)]
struct Recount {
    id: CollectionId,
    /// The clone. The hash of each counted row is subtracted from its sum and from `row_sum`, so both end at 0 if they
    /// were right.
    collection: CollectionRows,
    row_sum: u64,
    counted: usize,
}

impl Default for Collections {
    fn default() -> Self {
        Self { by_id: BTreeMap::new(), rows: 0, bytes: 0, buckets: [0; BUCKETS], recount: None }
    }
}

impl CollectionRows {
    /// Stores or deletes a row unless one is here that is at least as new. Returns whether it did.
    fn write(&mut self, id: CollectionId, address: &[u8], version: Version, row: Option<(Item<'_>, RowHash)>) -> bool {
        if version <= self.version_max && self.rows.get(address).is_some_and(|row| row.stamp().version >= version) {
            return false;
        }
        let replaced = match row {
            Some((value, hash)) => {
                self.sum = self.sum.wrapping_add(RecordHash::of_row(id, Stamp { version, hash }).0);
                self.rows.put(address, value, Stamp { version, hash })
            }
            None => self.rows.remove(address),
        };
        self.sum = self.sum.wrapping_sub(replaced.map_or(0, |stamp| RecordHash::of_row(id, stamp).0));
        true
    }

    /// Like [`Self::write`] for each of `changes`, whose addresses rise.
    fn merge(&mut self, id: CollectionId, version: Version, changes: &[(&[u8], Option<Item<'_>>)]) {
        let may_be_old = version <= self.version_max;
        self.rows.merge(
            changes,
            |change| change.0,
            |&(address, value), row| {
                if let Some(stamp) = row.map(|row| row.stamp()) {
                    if may_be_old && stamp.version >= version {
                        return RowEdit::Keep;
                    }
                    self.sum = self.sum.wrapping_sub(RecordHash::of_row(id, stamp).0);
                }
                let Some(value) = value else { return RowEdit::Remove };
                let stamp = Stamp { version, hash: RowHash::of(address, &value) };
                self.sum = self.sum.wrapping_add(RecordHash::of_row(id, stamp).0);
                RowEdit::Put(value, stamp)
            },
        );
    }
}

impl Collections {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Applies an effect.
    pub(super) fn apply(&mut self, id: CollectionId, version: Version, changes: &RowChanges) {
        self.change(id, version, |collection| {
            if changes.count() >= MERGED_ROWS_MIN {
                let mut all = Vec::with_capacity(changes.count());
                all.extend(changes.iter());
                // Primaries send them in this order, but the format doesn't demand it.
                if all.is_sorted_by(|(address, _), (next, _)| address < next) {
                    return collection.merge(id, version, &all);
                }
            }
            for (address, value) in changes.iter() {
                collection.write(id, address, version, value.map(|value| (value, RowHash::of(address, &value))));
            }
        });
    }

    /// Stores a row under the hash that it had as a record, unless one is here that is at least as new.
    pub(super) fn insert(
        &mut self,
        (id, address): (CollectionId, &[u8]),
        value: Item<'_>,
        version: Version,
        hash: RecordHash,
    ) -> bool {
        self.change(id, version, |collection| {
            collection.write(id, address, version, Some((value, hash.to_row(id, version))))
        })
    }

    /// Removes a row, whatever its version.
    pub(super) fn remove(&mut self, (id, address): (CollectionId, &[u8])) {
        self.change(id, Version::ZERO, |collection| collection.write(id, address, Version(u64::MAX), None));
    }

    /// Takes all rows of a collection without reading them.
    pub(super) fn take(&mut self, id: CollectionId) -> Option<Rows> {
        let collection = self.by_id.remove(&id)?;
        self.account(id, Share::of(&collection), Share::default());
        Some(collection.rows)
    }

    /// The collections that were written after `version`. A flush leaves none, so each is wholly newer or wholly older.
    pub(super) fn newer_than(&self, version: Version) -> Self {
        let mut newer = Self::default();
        for (id, collection) in self.by_id.iter().filter(|(_, collection)| collection.version_max > version) {
            newer.change(*id, collection.version_max, |place| place.clone_from(collection));
        }
        newer
    }

    /// Passes the blocks of the rows to `mover`, from a place in a collection on. Returns where to go on; `None` at the end.
    pub(super) fn defragment(
        &mut self,
        start: Option<(CollectionId, RowsPlace)>,
        mover: &mut Mover<'_>,
    ) -> Option<(CollectionId, RowsPlace)> {
        let first = start.map_or(Bound::Unbounded, |(id, _)| Bound::Included(id));
        self.by_id.range_mut((first, Bound::Unbounded)).find_map(|(id, collection)| {
            let place = start.filter(|(first, _)| first == id).map(|(_, place)| place).unwrap_or_default();
            Some((*id, collection.rows.defragment(place, mover)?))
        })
    }

    /// Begins to compute the sums again.
    pub(super) fn begin_recount(&mut self) {
        self.recount = self.recount_after(Bound::Unbounded);
    }

    pub(super) const fn is_recounting(&self) -> bool {
        self.recount.is_some()
    }

    /// Counts about `rows_max` more rows. Returns whether it has corrected sums.
    pub(super) fn go_on_recounting(&mut self, rows_max: usize) -> bool {
        let (mut left, mut was_wrong) = (rows_max.max(1), false);
        while let Some(mut recount) = self.recount.take_if(|_| left > 0) {
            let Recount { id, collection, row_sum, counted } = &mut recount;
            for stamp in collection.rows.range(*counted..counted.saturating_add(left)).map(|row| row.stamp()) {
                collection.sum = collection.sum.wrapping_sub(RecordHash::of_row(*id, stamp).0);
                (*row_sum, *counted, left) = (row_sum.wrapping_sub(stamp.hash.0), *counted + 1, left - 1);
            }
            if *counted < collection.rows.len() {
                self.recount = Some(recount);
                break;
            }
            if (collection.sum, *row_sum) != (0, 0) {
                was_wrong = true;
                self.change(*id, Version::ZERO, |now| {
                    now.sum = now.sum.wrapping_sub(collection.sum);
                    now.rows.correct_sum(*row_sum);
                });
            }
            self.recount = self.recount_after(Bound::Excluded(*id));
        }
        was_wrong
    }

    /// Panics if the rows contradict their sums. It reads all.
    pub(super) fn check_invariants(&self) {
        let mut counted = Self::default();
        for (id, collection) in &self.by_id {
            collection.rows.check_invariants();
            let mut sum = 0u64;
            for stamp in collection.rows.range(0..usize::MAX).map(|row| row.stamp()) {
                assert!(stamp.version <= collection.version_max, "a row of {id:?} is too new");
                sum = sum.wrapping_add(RecordHash::of_row(*id, stamp).0);
            }
            assert!(!collection.rows.is_empty() && sum == collection.sum, "{id:?} is empty, or has a wrong sum");
            counted.account(*id, Share::default(), Share::of(collection));
        }
        assert!((self.rows, self.bytes, self.buckets) == (counted.rows, counted.bytes, counted.buckets), "wrong sums");
    }

    fn recount_after(&self, start: Bound<CollectionId>) -> Option<Recount> {
        let (id, collection) = self.by_id.range((start, Bound::Unbounded)).next()?;
        Some(Recount { id: *id, collection: collection.clone(), row_sum: collection.rows.sum(), counted: 0 })
    }

    /// Lets `change` write rows of `version`, and keeps the sums.
    fn change<T>(&mut self, id: CollectionId, version: Version, change: impl FnOnce(&mut CollectionRows) -> T) -> T {
        let empty = || CollectionRows { rows: Rows::new(id.kind), sum: 0, version_max: Version::ZERO };
        let collection = self.by_id.entry(id).or_insert_with(empty);
        let (before, result) = (Share::of(collection), change(collection));
        collection.version_max = collection.version_max.max(version);
        let after = Share::of(collection);
        if after.rows == 0 {
            self.by_id.remove(&id);
        }
        self.account(id, before, after);
        result
    }

    fn account(&mut self, id: CollectionId, before: Share, after: Share) {
        self.rows = self.rows + after.rows - before.rows;
        self.bytes = self.bytes + after.bytes - before.bytes;
        let bucket = &mut self.buckets[bucket_of(&id.prefix())];
        *bucket = bucket.wrapping_add(after.sum).wrapping_sub(before.sum);
    }

    /// The rows after the key `after`, in key order.
    pub(super) fn after<'a>(&'a self, after: Option<&'a Key>) -> impl Iterator<Item = (CollectionId, Row<'a>)> + 'a {
        let start = after.and_then(Key::row);
        // Other keys sort before all rows, or after them.
        let is_past = start.is_none() && after.is_some_and(|after| !after.is_storable());
        let collections =
            self.by_id.range((start.map_or(Bound::Unbounded, |(id, _)| Bound::Included(id)), Bound::Unbounded));
        collections.take_while(move |_| !is_past).flat_map(move |(id, CollectionRows { rows, .. })| {
            let passed = start.filter(|(first, _)| first == id).map(|(_, address)| address);
            let rank = passed.map_or(0, |address| rows.rank(address) + usize::from(rows.get(address).is_some()));
            rows.range(rank..usize::MAX).map(|row| (*id, row))
        })
    }
}

/// What one collection adds to the sums.
#[derive(Clone, Copy, Default)]
struct Share {
    rows: usize,
    bytes: usize,
    sum: u64,
}

impl Share {
    fn of(CollectionRows { rows, sum, .. }: &CollectionRows) -> Self {
        if rows.is_empty() {
            Self::default()
        } else {
            Self { rows: rows.len(), bytes: rows.bytes() + COLLECTION_BYTES, sum: *sum }
        }
    }
}

fn as_record(id: CollectionId, row: Row<'_>) -> Stored {
    let record =
        Record { value: row.value.to_blob(), content_type: None, version: row.stamp().version, expires_at: None };
    Stored::with_hash(&Key::of_row(id, row.address), record, RecordHash::of_row(id, row.stamp()))
}

impl Table {
    /// The rows of a collection, if it has any.
    #[must_use]
    pub fn rows(&self, id: CollectionId) -> Option<&Rows> {
        self.records_in(id.space)?.collections.as_ref()?.by_id.get(&id).map(|collection| &collection.rows)
    }

    /// The collections that have rows, in order.
    pub fn collection_ids(&self) -> impl Iterator<Item = CollectionId> {
        self.collections().flat_map(|collections| collections.by_id.keys().copied())
    }

    /// The number of rows of all collections.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.collections().map(|collections| collections.rows).sum()
    }

    /// Whether any collection has rows.
    #[must_use]
    #[inline]
    pub fn has_rows(&self) -> bool {
        self.collections().any(|collections| !collections.is_empty())
    }

    /// An upper bound for the versions of the rows.
    pub(crate) fn rows_version_max(&self) -> Version {
        self.collections()
            .flat_map(|it| it.by_id.values())
            .map(|collection| collection.version_max)
            .max()
            .unwrap_or_default()
    }

    /// A row in the form of a record.
    pub(super) fn read_row(&self, (id, address): (CollectionId, &[u8])) -> Option<Stored> {
        self.rows(id)?.get(address).map(|row| as_record(id, row))
    }

    /// The rows after the key `after` in the form of records, in key order.
    pub(super) fn rows_after<'a>(&'a self, after: Option<&'a Key>) -> impl Iterator<Item = Stored> + 'a {
        self.collections().flat_map(move |collections| collections.after(after)).map(|(id, row)| as_record(id, row))
    }

    /// The rows of each key space that has ever had some.
    #[inline]
    pub(super) fn collections(&self) -> impl Iterator<Item = &Collections> {
        self.spaces().filter_map(|records| records.collections.as_deref())
    }

    /// The collections into which rows of `id` with this version are put.
    pub(super) fn home_of_rows(&mut self, id: CollectionId, version: Version) -> &mut Collections {
        self.home_in(id.space, version).collections.get_or_insert_default()
    }

    /// Removes all rows of `id`.
    pub(super) fn drop_rows(&mut self, id: CollectionId) {
        if self.rows(id).is_some()
            && let Some(rows) = self.home_of_rows(id, Version::ZERO).take(id)
        {
            self.discard(rows.len(), rows.bytes(), rows);
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_collections::with_tiny_trees;
    use jumpgate_types::api::{CollectionKind, KeySpace};
    use jumpgate_types::base::Rng;

    use super::*;

    type Change = (Vec<u8>, Option<Vec<u8>>);

    /// Runs of neighbours or scattered rows. A few effects are out of order, or have a row twice.
    fn drawn(rng: &mut Rng) -> Vec<Change> {
        let (mut number, gap_max, deleted_share) = (rng.below(600), [1, 3, 40][rng.below(3) as usize], rng.below(5));
        let mut changes = Vec::new();
        for _ in 0..=rng.below(60) {
            number += 1 + rng.below(gap_max);
            let address = (number as u16).to_be_bytes();
            let member = address.repeat(if rng.below(20) == 0 { 200 } else { 1 });
            let value = [&rng.below(4).to_be_bytes()[..], &member].concat();
            changes.push((address.to_vec(), (rng.below(4) >= deleted_share).then_some(value)));
        }
        match rng.below(20) {
            0 => changes.reverse(),
            1 => changes.insert(0, changes[0].clone()),
            _ => {}
        }
        changes
    }

    fn encoded(changes: &[Change]) -> RowChanges {
        let mut bytes = Vec::new();
        for (address, value) in changes {
            bytes.push(address.len() as u8);
            bytes.extend(address);
            bytes.extend(value.as_ref().map_or(u32::MAX, |value| value.len() as u32).to_le_bytes());
            bytes.extend(value.iter().flatten());
        }
        RowChanges::checked(changes.len() as u32, bytes.into()).expect("they are whole")
    }

    /// A copy that is being filled may have rows that are newer than an effect, or lack some.
    fn compare_with_a_map(kind: CollectionKind, seed: u64) {
        let id = CollectionId { space: KeySpace::Main, kind, number: 1 };
        let (mut rng, mut collections) = (Rng::new(seed), Collections::default());
        let mut model = BTreeMap::<Vec<u8>, (Version, Vec<u8>)>::new();
        for step in 0..150 {
            let version = Version(100 + step - if rng.below(4) == 0 { rng.below(30) } else { 0 });
            let changes = drawn(&mut rng);
            collections.apply(id, version, &encoded(&changes));
            for (address, value) in changes {
                if model.get(&address).is_none_or(|(known, _)| *known < version) {
                    match value {
                        Some(value) => model.insert(address, (version, value)),
                        None => model.remove(&address),
                    };
                }
            }
            collections.check_invariants();
            let rows = collections.after(None).map(|(_, row)| (row.address, row.stamp().version, row.value.bytes()));
            let expected = model.iter().map(|(address, (version, value))| (&address[..], *version, &value[..]));
            assert!(rows.eq(expected), "seed {seed}, step {step}");
        }
    }

    #[test]
    fn effects_change_only_older_rows() {
        for kind in [CollectionKind::List, CollectionKind::SortedSet] {
            (0..3).for_each(|seed| with_tiny_trees(|| compare_with_a_map(kind, seed)));
            (3..6).for_each(|seed| compare_with_a_map(kind, seed));
        }
    }
}
