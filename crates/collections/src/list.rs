//! Lists. A row's address is its position, and positions have gaps, so a member stays where it is when others come and go.

use std::ops::Range;

use jumpgate_types::base::Blob;

use crate::collection::{Form, typed};
use crate::leaf::Item;
use crate::rows::Rows;
use crate::sizes::sizes;

/// The position of the first member of a list that has just become large.
const MIDDLE: u128 = 1 << 127;
/// The gap after a push. There is room for 2⁶³ pushes at each end, and for 64 inserts at one place.
const GAP: u128 = 1 << 64;

typed! {
    /// Members in the order in which they were placed.
    List
}

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end with index 0.
    Left,
    /// The end with the highest index.
    Right,
}

impl List {
    /// The member at `index`.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<Item<'_>> {
        self.range(index..index.saturating_add(1)).next()
    }

    /// The members at these indices, as far as there are any.
    pub fn range(&self, indices: Range<usize>) -> impl DoubleEndedIterator<Item = Item<'_>> + Clone {
        self.0.values(indices)
    }

    /// Adds a member at one end.
    pub fn push(&mut self, end: End, member: &[u8]) {
        self.insert(if end == End::Left { 0 } else { self.len() }, member);
    }

    /// Adds members at one end, one after another.
    pub fn push_all<'a>(&mut self, end: End, mut members: impl Iterator<Item = &'a [u8]>) {
        while let Some(member) = members.next() {
            self.push(end, member);
            if let Form::Rows(rows) = &self.0.form
                && end == End::Right
                && members.size_hint().1 >= Some(sizes().appended_rows_min())
                && let Some(last) = position(rows, rows.len() - 1)
            {
                let addresses = (1..).map(|nth| (last + nth * GAP).to_be_bytes());
                return self.0.append_rows(addresses.zip(members.map(Item::from)));
            }
        }
    }

    /// Takes the member at one end.
    pub fn pop(&mut self, end: End) -> Option<Blob> {
        let index = if end == End::Left { 0 } else { self.len().checked_sub(1)? };
        self.get(index).map(Item::to_blob).inspect(|_| self.remove(index))
    }

    /// Inserts a member before the one at `index`, which is at most the length.
    pub fn insert(&mut self, index: usize, member: &[u8]) {
        if self.0.splice_inline(index..index, Some(member)) {
            return;
        }
        let mut around = bounds(self.rows(), index..index);
        if around.is_tight() {
            self.spread_around(index);
            around = bounds(self.rows(), index..index);
        }
        self.0.insert_row(index, &around.low.midpoint(around.high).to_be_bytes(), member.into());
    }

    /// Replaces the member at `index`, if there is one.
    pub fn set(&mut self, index: usize, member: &[u8]) {
        if index < self.len()
            && !self.0.splice_inline(index..index + 1, Some(member))
            && let Some(position) = position(self.rows(), index)
        {
            self.0.put_row(&position.to_be_bytes(), member.into());
        }
    }

    /// Removes the member at `index`, if there is one.
    pub fn remove(&mut self, index: usize) {
        self.0.remove_ranks(index..index.saturating_add(1).min(self.len()));
    }

    /// Removes all members but those at these indices.
    pub fn trim(&mut self, kept: Range<usize>) {
        self.0.remove_ranks(kept.end..self.len());
        self.0.remove_ranks(0..kept.start.min(self.len()));
    }

    /// A new list of the members at these indices. The time doesn't depend on the other members.
    #[must_use]
    pub fn part(&self, kept: Range<usize>) -> Self {
        let mut part = Self::default();
        part.push_all(End::Right, self.range(kept).map(Item::bytes));
        Self(part.0.copied())
    }

    fn rows(&mut self) -> &Rows {
        self.0.enlarge(|index, _| (MIDDLE + index as u128 * GAP).to_be_bytes())
    }

    /// Moves the members around `index` apart. A wider stretch must get wider gaps, so that an insert moves few on average.
    fn spread_around(&mut self, index: usize) {
        let (before, mut reach) = (self.rows().clone(), 1);
        let (stretch, low, gap) = loop {
            let stretch = index.saturating_sub(reach)..(index + reach).min(before.len());
            let Bounds { low, high } = bounds(&before, stretch.clone());
            let gap = (high - low) / (stretch.len() as u128 + 1);
            if gap >= (256 * (reach as u128).pow(2)).min(GAP / 2) || stretch.len() == before.len() {
                break (stretch, low, gap);
            }
            reach *= 2;
        };
        before.range(stretch.clone()).for_each(|row| _ = self.0.remove_row(row.address));
        for (row, nth) in before.range(stretch).zip(1..) {
            self.0.put_row(&(low + nth * gap).to_be_bytes(), row.value);
        }
    }
}

/// The positions between which some members lie.
struct Bounds {
    low: u128,
    high: u128,
}

impl Bounds {
    const fn is_tight(&self) -> bool {
        self.high - self.low < 2
    }
}

/// The positions of the neighbours of the members at `indices`. At an end, there is room for these and one more.
fn bounds(rows: &Rows, indices: Range<usize>) -> Bounds {
    let room = (indices.len() as u128 + 2) * GAP;
    match (indices.start.checked_sub(1).and_then(|index| position(rows, index)), position(rows, indices.end)) {
        (Some(low), Some(high)) => Bounds { low, high },
        (Some(low), None) => Bounds { low, high: low + room },
        (None, Some(high)) => Bounds { low: high - room, high },
        (None, None) => Bounds { low: MIDDLE, high: MIDDLE + room },
    }
}

fn position(rows: &Rows, index: usize) -> Option<u128> {
    Some(u128::from_be_bytes(*rows.nth(index)?.address.first_chunk()?))
}
