//! Streams: entries in the order of their IDs. A stream always has rows, and exists even without entries.
//!
//! The first byte of an address is its [`Part`]. Names of groups and consumers are hashed.
//!
//! | part | rest of the address | value |
//! |---|---|---|
//! | state | | last ID, largest deleted ID, number of added entries |
//! | entry | ID | fields and values, each after its length |
//! | group | group | last delivered ID, number of read entries, name |
//! | consumer | group, consumer | times, name |
//! | pending | group, ID | consumer, time, number of deliveries |
//! | owned | group, consumer, ID | none: it finds a consumer's pending entries |
//! | restored | | the number of members that an unfinished restore has brought |

mod groups;
mod members;

use std::ops::{Range, RangeInclusive};
use std::sync::LazyLock;

use jumpgate_types::api::ADDRESS_BYTES_MAX;
pub use jumpgate_types::api::StreamId;
pub use jumpgate_types::api::stream_members::StreamState;
use jumpgate_types::base::Blob;
use smallvec::SmallVec;

pub use self::groups::{Consumer, Group, NameHash, Pending};
use crate::collection::{Form, Typed, typed};
use crate::hash::{push_field, split_field};
use crate::leaf::Item;
use crate::rows::{Row, Rows};

/// Rewriting this many bytes of values costs about as much as removing one row.
const BYTES_PER_ROW: usize = 128;

typed! {
    /// Entries in the order of their IDs, and consumer groups. Its length is the number of entries.
    Stream
}

/// A borrowed entry.
#[derive(Clone, Copy, Debug)]
pub struct StreamEntry<'a> {
    /// Its ID.
    pub id: StreamId,
    value: Item<'a>,
}

#[derive(Clone, Copy)]
enum Part {
    State,
    Entry,
    Group,
    Consumer,
    Pending,
    Owned,
    Restored,
}

type Address = SmallVec<[u8; ADDRESS_BYTES_MAX]>;

impl Part {
    /// The address with these hashes and IDs, or its beginning.
    fn address(self, numbers: &[u128]) -> Address {
        let mut address = Address::from_slice(&[self as u8]);
        numbers.iter().for_each(|number| address.extend_from_slice(&number.to_be_bytes()));
        address
    }

    /// The ranks of the rows whose addresses begin with `numbers`.
    fn ranks(self, rows: &Rows, numbers: &[u128]) -> Range<usize> {
        let first = self.address(numbers);
        rows.rank(&first)..rank_after(rows, &first)
    }
}

/// The rank after all rows whose addresses begin with `prefix`.
fn rank_after(rows: &Rows, prefix: &[u8]) -> usize {
    let mut last = [u8::MAX; ADDRESS_BYTES_MAX];
    last[..prefix.len()].copy_from_slice(prefix);
    rows.rank(&last)
}

/// The number of entries among the rows of a stream.
pub(crate) fn count_entries(rows: &Rows) -> usize {
    Part::Entry.ranks(rows, &[]).len()
}

/// Takes the next `N` bytes of a value. Damaged memory may have fewer.
fn take<const N: usize>(value: &mut Item<'_>) -> [u8; N] {
    let taken;
    (taken, *value) = value.split_at(N);
    taken.first_chunk().copied().unwrap_or([0; N])
}

/// The hash or ID with which the address of `row` ends.
fn last_number(row: &Row<'_>) -> u128 {
    row.address.last_chunk().copied().map_or(0, u128::from_be_bytes)
}

impl<'a> StreamEntry<'a> {
    fn of(row: Row<'a>) -> Self {
        Self { id: StreamId(last_number(&row)), value: row.value }
    }

    /// Its first field, that one's value, the second field, and so on.
    pub fn words(&self) -> impl Iterator<Item = Item<'a>> + use<'a> {
        let mut rest = self.value;
        std::iter::from_fn(move || {
            let word;
            (word, rest) = Some(rest).filter(|rest| !rest.is_empty()).map(split_field)?;
            Some(word)
        })
    }

    /// The size of its fields and values, with their lengths.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.value.len()
    }
}

impl Stream {
    /// Whether anything was ever stored in it.
    #[must_use]
    pub fn exists(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether it has changed since it was opened.
    #[must_use]
    pub const fn is_changed(&self) -> bool {
        self.0.is_changed
    }

    /// Its state; all zeros if it doesn't exist.
    #[must_use]
    pub fn state(&self) -> StreamState {
        let mut value = self.row(Part::State, &[]).map(|row| row.value).unwrap_or_default();
        StreamState {
            last_id: StreamId(u128::from_le_bytes(take(&mut value))),
            max_deleted_id: StreamId(u128::from_le_bytes(take(&mut value))),
            entries_added: i64::from_le_bytes(take(&mut value)),
        }
    }

    /// Replaces its state. It exists then.
    pub fn set_state(&mut self, StreamState { last_id, max_deleted_id, entries_added }: StreamState) {
        let ids = [last_id, max_deleted_id].map(|id| id.0.to_le_bytes());
        self.put(Part::State, &[], &[ids.as_flattened(), &entries_added.to_le_bytes()]);
    }

    /// Adds an entry, whose `id` is above the last one. `words` are its fields, each followed by its value.
    pub fn append<'a>(&mut self, id: StreamId, words: impl IntoIterator<Item = &'a [u8]>) {
        let state = self.state();
        self.set_state(StreamState { last_id: id, entries_added: state.entries_added.saturating_add(1), ..state });
        self.put_entry(id, words);
    }

    fn put_entry<'a>(&mut self, id: StreamId, words: impl IntoIterator<Item = &'a [u8]>) {
        let mut value = Vec::new();
        words.into_iter().for_each(|word| push_field(&mut value, word));
        value.shrink_to_fit();
        self.put_at(&Part::Entry.address(&[id.0]), Item::from(&Blob::from(value)));
    }

    /// The entry with this ID.
    #[must_use]
    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        self.row(Part::Entry, &[id.0]).map(StreamEntry::of)
    }

    /// The entries with these IDs.
    pub fn entries(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> + ExactSizeIterator {
        self.rows_between(Part::Entry, &[], ids).map(StreamEntry::of)
    }

    /// The entries at these indices, as far as there are any.
    pub fn range(&self, indices: Range<usize>) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> + ExactSizeIterator {
        let all = self.ranks(Part::Entry, &[]);
        let rank_of = |index: usize| all.start + index.min(all.len());
        self.rows_at(rank_of(indices.start)..rank_of(indices.end)).map(StreamEntry::of)
    }

    /// Deletes an entry, and returns whether it was there. An entry that is pending stays pending.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let was_there = self.0.remove_row(&Part::Entry.address(&[id.0]));
        let state = self.state();
        if was_there && id > state.max_deleted_id {
            self.set_state(StreamState { max_deleted_id: id, ..state });
        }
        was_there
    }

    /// Removes the `count` oldest entries, by deleting their rows or by rewriting all other rows, whichever costs less.
    pub fn trim(&mut self, count: usize) {
        self.remove_ranks(&[self.oldest(count)]);
    }

    /// About how many rows [`Self::trim`] writes.
    #[must_use]
    pub fn trim_cost(&self, count: usize) -> usize {
        self.rebuild_cost(&[self.oldest(count)]).unwrap_or(count)
    }

    fn oldest(&self, count: usize) -> Range<usize> {
        let all = self.ranks(Part::Entry, &[]);
        all.start..all.start + count.min(all.len())
    }

    /// Removes the rows with these ranks, which ascend.
    fn remove_ranks(&mut self, removed: &[Range<usize>]) {
        if self.rebuild_cost(removed).is_some() {
            let before = std::mem::take(self);
            before.rows_without(removed).for_each(|row| self.put_at(row.address, row.value));
        } else {
            removed.iter().rev().for_each(|ranks| self.0.remove_ranks(ranks.clone()));
        }
    }

    /// The cost of rewriting all rows except `removed`, if that is less than the cost of deleting those.
    fn rebuild_cost(&self, removed: &[Range<usize>]) -> Option<usize> {
        let count: usize = removed.iter().map(Range::len).sum();
        self.rows().filter(|rows| rows.len() - count < count)?;
        Some(self.rows_without(removed).map(|row| 1 + row.value.len() / BYTES_PER_ROW).sum()).filter(|it| *it < count)
    }

    fn rows_without<'a>(&'a self, removed: &'a [Range<usize>]) -> impl Iterator<Item = Row<'a>> {
        let starts = [0].into_iter().chain(removed.iter().map(|ranks| ranks.end));
        let ends = removed.iter().map(|ranks| ranks.start).chain(self.rows().map(Rows::len));
        starts.zip(ends).flat_map(|(start, end)| self.rows_at(start..end))
    }

    const fn rows(&self) -> Option<&Rows> {
        if let Form::Rows(rows) = &self.0.form { Some(rows) } else { None }
    }

    fn row(&self, part: Part, numbers: &[u128]) -> Option<Row<'_>> {
        self.rows()?.get(&part.address(numbers))
    }

    fn ranks(&self, part: Part, numbers: &[u128]) -> Range<usize> {
        self.rows().map_or(0..0, |rows| part.ranks(rows, numbers))
    }

    fn rows_at(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Row<'_>> + ExactSizeIterator {
        static NONE: LazyLock<Rows> = LazyLock::new(|| Rows::new(Stream::KIND));
        self.rows().unwrap_or(&NONE).range(ranks)
    }

    /// The rows whose addresses are `numbers` and one of `ids`.
    fn rows_between(
        &self,
        part: Part,
        numbers: &[u128],
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Row<'_>> + ExactSizeIterator + use<'_> {
        let [mut first, mut last] = [(); 2].map(|()| part.address(numbers));
        first.extend_from_slice(&ids.start().0.to_be_bytes());
        last.extend_from_slice(&ids.end().0.to_be_bytes());
        let (start, end) = self.rows().map_or((0, 0), |rows| (rows.rank(&first), rank_after(rows, &last)));
        self.rows_at(start..end.max(start))
    }

    fn put(&mut self, part: Part, numbers: &[u128], pieces: &[&[u8]]) {
        self.put_at(&part.address(numbers), pieces.concat().as_slice().into());
    }

    fn put_at(&mut self, address: &[u8], value: Item<'_>) {
        self.0.enlarge(|_, _| unreachable!("a stream has nothing inside its head"));
        self.0.put_row(address, value);
    }
}
