//! The rows of one collection: values by address, each with its version and hash.
//!
//! | type | address | value |
//! |---|---|---|
//! | list | the position, with gaps | the member |
//! | set | the member's hash | the member |
//! | hash | the field's hash | the field's length, the field, its value; see also the file `expiring_fields` |
//! | sorted set | the member's hash | the score in 8 bytes that sort like it, the member |
//! | stream | see the file `stream` | |

mod merge;

use std::ops::Range;

use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::{Blob, Mover, Version};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use self::merge::RowEdit;
use crate::leaf::{Entry, Item};
use crate::sizes::PACKED_BYTES_MAX;
use crate::tree::Tree;

/// The bytes of a score at the start of a sorted set's value.
pub(crate) const SCORE_BYTES: usize = 8;
/// How many bytes of a row's address are stored with its entry in the order by score.
const TAG_BYTES: usize = 8;

/// Where [`Rows::defragment`] goes on: a part, and a rank in it. The default is the beginning.
#[derive(Clone, Copy, Debug, Default)]
pub struct RowsPlace(Part, usize);

/// The parts of the rows' memory, in the order of a defragmentation. Only a sorted set has the last two.
#[derive(Clone, Copy, Debug, Default)]
enum Part {
    #[default]
    Tree,
    Order,
    SharedValues,
}

/// The upper 56 bits of XXH3 of a row's address and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowHash(pub u64);

/// The version and the hash that a row was stored with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The version of the effect that wrote the row; zero in a draft. Only 56 bits are stored.
    pub version: Version,
    /// The row's hash when it was stored. If bits have flipped since, [`RowHash::of`] gives another result.
    pub hash: RowHash,
}

/// A borrowed row.
#[derive(Clone, Copy, Debug)]
pub struct Row<'a> {
    /// Its address.
    pub address: &'a [u8],
    /// Its value.
    pub value: Item<'a>,
    note: &'a [u8],
}

/// The rows of one collection. A clone takes constant time, and later changes don't show in it.
///
/// Invariants ([`Rows::check_invariants`]): `sums` are those over all rows; `order` has one entry for each row.
#[derive(Clone, Debug)]
pub struct Rows {
    pub(crate) tree: Tree,
    /// For a sorted set: the scores as keys, with the members as values.
    pub(crate) order: Option<Tree>,
    sums: Sums,
}

/// Sums over all rows.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    hashes: u64,
    bytes: usize,
    value_bytes: usize,
}

/// What [`Rows::put_in_draft`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Put {
    Added,
    Replaced,
    Unchanged,
}

impl Sums {
    fn add(&mut self, row: Row<'_>, has_order: bool) {
        self.hashes = self.hashes.wrapping_add(row.stamp().hash.0);
        self.bytes += row.bytes(has_order);
        self.value_bytes += row.value.len();
    }

    fn subtract(&mut self, row: Row<'_>, has_order: bool) {
        self.hashes = self.hashes.wrapping_sub(row.stamp().hash.0);
        self.bytes = self.bytes.saturating_sub(row.bytes(has_order));
        self.value_bytes = self.value_bytes.saturating_sub(row.value.len());
    }
}

impl RowHash {
    /// The hash of a row.
    #[must_use]
    pub fn of(address: &[u8], value: &[u8]) -> Self {
        Self(xxh3_64_with_seed(value, xxh3_64(address)) >> 8)
    }
}

impl Stamp {
    /// The stamp of a row that a draft writes.
    #[must_use]
    pub fn in_draft(address: &[u8], value: &[u8]) -> Self {
        Self { version: Version::ZERO, hash: RowHash::of(address, value) }
    }

    fn to_note(self) -> [u8; 14] {
        let mut note = [0; 14];
        note[..7].copy_from_slice(&self.version.0.to_le_bytes()[..7]);
        note[7..].copy_from_slice(&self.hash.0.to_le_bytes()[..7]);
        note
    }
}

impl<'a> Row<'a> {
    const fn of(Entry { key, note, value }: Entry<'a>) -> Self {
        Self { address: key, value, note }
    }

    /// The version and the hash that the row was stored with.
    #[must_use]
    #[inline]
    pub fn stamp(&self) -> Stamp {
        // Each number has 7 of the note's 14 bytes. Only damaged memory has a shorter note.
        let number = |bytes: Option<&[u8; 8]>| bytes.copied().map_or(0, u64::from_le_bytes);
        let (version, hash) = (number(self.note.first_chunk()) & u64::MAX >> 8, number(self.note.last_chunk()) >> 8);
        Stamp { version: Version(version), hash: RowHash(hash) }
    }

    /// Its entry in the order by score.
    fn in_order(&self) -> Entry<'a> {
        let (score, member) = self.value.split_at(SCORE_BYTES);
        Entry { key: score.bytes(), note: &self.address[..self.address.len().min(TAG_BYTES)], value: member }
    }

    /// Its accounted size. A large member is shared with the order.
    fn bytes(&self, has_order: bool) -> usize {
        let ordered =
            has_order.then(|| self.in_order()).map(|it| Entry { value: it.value.split_at(PACKED_BYTES_MAX).0, ..it });
        Entry { key: self.address, note: self.note, value: self.value }.bytes() + ordered.map_or(0, |it| it.bytes())
    }
}

impl Rows {
    /// No rows of a collection of this kind.
    #[must_use]
    pub fn new(kind: CollectionKind) -> Self {
        Self {
            tree: Tree::default(),
            order: (kind == CollectionKind::SortedSet).then(Tree::default),
            sums: Sums::default(),
        }
    }

    /// The number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.tree.root.is_none()
    }

    /// The sum of the rows' stored hashes. The head has the same sum, so a difference shows that rows are missing or
    /// outdated.
    #[must_use]
    pub const fn sum(&self) -> u64 {
        self.sums.hashes
    }

    /// Corrects [`Self::sum`] by the `excess` that a recount has found, after a stored hash was damaged.
    pub const fn correct_sum(&mut self, excess: u64) {
        self.sums.hashes = self.sums.hashes.wrapping_sub(excess);
    }

    /// The accounted size, which approximates the rows' memory. Equal rows have equal sizes on every copy.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.sums.bytes
    }

    /// The size of their values.
    pub(crate) const fn value_bytes(&self) -> usize {
        self.sums.value_bytes
    }

    /// The number of rows below `address`.
    #[must_use]
    pub fn rank(&self, address: &[u8]) -> usize {
        self.tree.rank(address, &[])
    }

    /// The row with this rank.
    #[must_use]
    pub fn nth(&self, rank: usize) -> Option<Row<'_>> {
        self.tree.get(rank).map(Row::of)
    }

    /// The row at `address`.
    #[must_use]
    pub fn get(&self, address: &[u8]) -> Option<Row<'_>> {
        find(&self.tree, address).1
    }

    /// The number of rows below `address`, and the row at it.
    pub(crate) fn seek(&self, address: &[u8]) -> (usize, Option<Row<'_>>) {
        find(&self.tree, address)
    }

    /// The rows with these ranks, as far as there are any.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Row<'_>> + ExactSizeIterator + Clone {
        self.tree.range(ranks).map(Row::of)
    }

    /// Passes its blocks to `mover`, from `place` on. Returns where to go on; `None` at the end.
    pub fn defragment(&mut self, RowsPlace(mut part, mut rank): RowsPlace, mover: &mut Mover<'_>) -> Option<RowsPlace> {
        while !mover.is_spent() {
            if rank >= self.len() {
                (part, rank) = (self.part_after(part)?, 0);
            }
            rank = match part {
                Part::Tree => self.tree.defragment(rank, mover),
                Part::Order => self.order.as_mut()?.defragment(rank, mover),
                Part::SharedValues => self.move_shared_value(rank, mover),
            };
        }
        Some(RowsPlace(part, rank))
    }

    fn part_after(&self, part: Part) -> Option<Part> {
        match part {
            Part::Tree if self.order.is_some() => Some(Part::Order),
            Part::Order if self.value_bytes() > PACKED_BYTES_MAX && !self.tree.is_shared() => Some(Part::SharedValues),
            _ => None,
        }
    }

    /// Moves the next stray value that both trees share, from `rank` on. Returns the rank to go on at.
    fn move_shared_value(&mut self, rank: usize, mover: &mut Mover<'_>) -> usize {
        let found = self.range(rank..self.len()).enumerate().find_map(|(nth, row)| {
            mover.skip();
            let should_move = row.value.len() > PACKED_BYTES_MAX && mover.should_move(row.value.bytes());
            let copy = should_move.then(|| (row.address.to_vec(), Blob::from(row.value.bytes()), row.stamp()));
            (should_move || mover.is_spent()).then_some((nth, copy))
        });
        let Some((nth, copy)) = found else { return self.len() };
        if let Some((address, value, stamp)) = copy {
            self.put(&address, Item::from(&value), stamp);
        }
        rank + nth + 1
    }

    /// Stores a row, and returns the stamp of the row that it replaces.
    pub fn put(&mut self, address: &[u8], value: Item<'_>, stamp: Stamp) -> Option<Stamp> {
        let (rank, row) = find(&self.tree, address);
        let replaced = row.map(|row| forget(&mut self.sums, &mut self.order, row));
        self.store(rank, replaced.is_some(), (address, value, stamp));
        replaced
    }

    /// Stores a row without a version, unless it has this value already.
    pub(crate) fn put_in_draft(&mut self, address: &[u8], value: Item<'_>) -> Put {
        let (rank, row) = find(&self.tree, address);
        if row.is_some_and(|row| row.value.equals(value)) {
            return Put::Unchanged;
        }
        let replaces = row.map(|row| forget(&mut self.sums, &mut self.order, row)).is_some();
        self.store(rank, replaces, (address, value, Stamp::in_draft(address, &value)));
        if replaces { Put::Replaced } else { Put::Added }
    }

    /// Stores a row that belongs at `rank`. If it `replaces` one, that is forgotten already.
    pub(crate) fn store(&mut self, rank: usize, replaces: bool, (address, value, stamp): (&[u8], Item<'_>, Stamp)) {
        // The row and its entry in the order share a large value.
        let shared = (self.order.is_some() && value.len() > PACKED_BYTES_MAX).then(|| value.to_blob());
        let entry = Entry { key: address, note: &stamp.to_note(), value: shared.as_ref().map_or(value, Item::from) };
        match replaces {
            true => self.tree.replace(rank, entry),
            false => self.tree.insert(rank, entry),
        }
        if let Some(order) = &mut self.order {
            let entry = Row::of(entry).in_order();
            order.insert(order.rank(entry.key, &entry.value), entry);
        }
        self.sums.add(Row::of(entry), self.order.is_some());
    }

    /// Stores rows whose addresses rise, and are above all that are here.
    pub(crate) fn append<'a>(&mut self, mut rows: impl Iterator<Item = (impl AsRef<[u8]>, Item<'a>, Stamp)>) {
        let start = self.len();
        let has_order = self.order.is_some();
        self.tree.append(|leaf| {
            let Some((key, value, stamp)) = rows.next() else { return false };
            let entry = Entry { key: key.as_ref(), note: &stamp.to_note(), value };
            leaf.insert(leaf.len(), entry);
            self.sums.add(Row::of(entry), has_order);
            true
        });
        if let Some(order) = &mut self.order {
            order.insert_all(self.tree.range(start..usize::MAX).map(|entry| Row::of(entry).in_order()));
        }
    }

    /// Removes the rows with these ranks, as far as there are any. `removed` sees each before.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>, mut removed: impl FnMut(Row<'_>)) {
        for row in self.tree.range(ranks.clone()).map(Row::of) {
            forget(&mut self.sums, &mut self.order, row);
            removed(row);
        }
        self.tree.remove(ranks.start..ranks.end.min(self.len()));
    }

    /// Removes the row at `address`, and returns its stamp.
    pub fn remove(&mut self, address: &[u8]) -> Option<Stamp> {
        let (rank, row) = find(&self.tree, address);
        let removed = forget(&mut self.sums, &mut self.order, row?);
        self.tree.remove(rank..rank + 1);
        Some(removed)
    }

    /// Panics if the rows contradict their sums or their order. Reads all rows.
    pub fn check_invariants(&self) {
        self.tree.check_invariants();
        let rows = || self.range(0..self.len());
        assert_eq!(self.sum(), rows().map(|row| row.stamp().hash.0).fold(0, u64::wrapping_add), "the sum is wrong");
        assert_eq!(self.bytes(), rows().map(|row| row.bytes(self.order.is_some())).sum::<usize>(), "the size is wrong");
        if let Some(order) = &self.order {
            order.check_invariants();
            assert_eq!(order.len(), self.len(), "the order differs from the rows");
        }
    }
}

/// Takes `row` out of the sums and the order, and returns its stamp.
fn forget(sums: &mut Sums, order: &mut Option<Tree>, row: Row<'_>) -> Stamp {
    if let Some(order) = order {
        remove_from_order(order, row.in_order());
    }
    sums.subtract(row, order.is_some());
    row.stamp()
}

#[inline]
fn remove_from_order(order: &mut Tree, Entry { key, note, value }: Entry<'_>) {
    let (rank, found) = order.seek(key, &value);
    let expected = found.is_some_and(|it| it.note == note).then_some(rank);
    // The entry is at another rank only if memory is damaged.
    if let Some(rank) = expected.or_else(|| order.range(0..order.len()).position(|it| it.note == note)) {
        order.remove(rank..rank + 1);
    }
}

/// The rank of `address` among the rows in `tree`, and its row.
fn find<'a>(tree: &'a Tree, address: &[u8]) -> (usize, Option<Row<'a>>) {
    let (rank, entry) = tree.seek(address, &[]);
    (rank, entry.filter(|entry| entry.key == address).map(Row::of))
}
