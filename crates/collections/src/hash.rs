//! [`Hash`](struct@Hash): Redis' hashes, and how a field and its value are stored in a row.

use std::ops::Range;

use jumpgate_types::base::Blob;

use crate::collection::typed;
use crate::leaf::Item;

/// The length byte of a long field, whose real length follows in four bytes.
const LONG: u8 = u8::MAX;

typed! {
    /// Fields with values. A small hash keeps them in the order of insertion.
    Hash
}

impl Hash {
    /// The value of `field`.
    #[must_use]
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        self.0.find(field).map(|row| split_field(row).1)
    }

    /// Gives `field` a value that doesn't expire. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.set_deadline(field, None);
        self.update(field, value)
    }

    /// Like [`Self::insert`], but the field keeps its deadline.
    pub fn update(&mut self, field: &[u8], value: &[u8]) -> bool {
        let mut row = Vec::with_capacity(if field.len() < LONG.into() { 1 } else { 5 } + field.len() + value.len());
        push_field(&mut row, field);
        row.extend_from_slice(value);
        let row = Blob::from(row);
        self.0.put_member(field, Item::from(&row), self.len())
    }

    /// Removes `field`. Returns whether it was there.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        self.set_deadline(field, None);
        self.0.remove_member(field)
    }

    /// The fields with these ranks and their values, as far as there are any.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (Item<'_>, Item<'_>)> + Clone {
        self.0.values(ranks).map(split_field)
    }

    /// About `count` fields from `cursor` on, and the next cursor, which is 0 at the end. A small hash has one page.
    pub fn scan(&self, cursor: u64, count: usize) -> (impl Iterator<Item = (Item<'_>, Item<'_>)>, u64) {
        let (ranks, next) = self.0.scan(cursor, count);
        (self.range(ranks), next)
    }
}

/// Appends `field` after its length.
pub(crate) fn push_field(row: &mut Vec<u8>, field: &[u8]) {
    match u8::try_from(field.len()) {
        Ok(length) if length != LONG => row.push(length),
        _ => row.extend([LONG].into_iter().chain((field.len() as u32).to_le_bytes())),
    }
    row.extend_from_slice(field);
}

/// The field and the value in a row.
pub(crate) fn split_field(row: Item<'_>) -> (Item<'_>, Item<'_>) {
    match *row.bytes() {
        [LONG, a, b, c, d, ..] => row.split_at(5).1.split_at(u32::from_le_bytes([a, b, c, d]) as usize),
        [length, ..] => row.split_at(1).1.split_at(length.into()),
        [] => (row, row),
    }
}
