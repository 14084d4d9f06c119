//! Reading a large table in steps, so that other work gets its turn in between.

use std::borrow::{Borrow, Cow};
use std::iter::Peekable;

use jumpgate_types::api::Key;

use super::{Stored, Table};

/// How many records are fetched from memory together.
const FETCHED_AT_ONCE: usize = 16;
/// To copy or hash this much of a key takes about as long as to fetch a record.
const KEY_BYTES_PER_RECORD: usize = 256;

/// One step through records in key order. It ends after a number of records, or fewer if their keys are long.
pub(crate) struct Step<I: Iterator> {
    records: Peekable<I>,
    left: usize,
    last: Option<I::Item>,
}

impl Table {
    /// All records after `after` in key order, and then the rows in the form of records. For many records this is faster than
    /// [`Table::scan`].
    pub fn walk<'a>(&'a self, after: Option<&'a Key>) -> impl Iterator<Item = Cow<'a, Stored>> + 'a {
        prefetched(move || self.scan(&[], after)).map(Cow::Borrowed).chain(self.rows_after(after).map(Cow::Owned))
    }

    /// Up to `records_max` of the records and rows after `after`.
    pub(crate) fn step<'a>(
        &'a self,
        after: Option<&'a Key>,
        records_max: usize,
    ) -> Step<impl Iterator<Item = Cow<'a, Stored>> + 'a> {
        Step::of(self.walk(after), records_max)
    }
}

/// The iterator that `records` makes, with prefetching. Records are scattered in memory, so a second iterator runs
/// ahead and loads several at once.
pub(super) fn prefetched<'a, I: Iterator<Item = &'a Stored>>(
    records: impl Fn() -> I,
) -> impl Iterator<Item = &'a Stored> {
    let mut ahead = records();
    records().enumerate().map(move |(nth, stored)| {
        if nth % FETCHED_AT_ONCE == 0 {
            ahead.by_ref().take(FETCHED_AT_ONCE).for_each(Stored::touch);
        }
        stored
    })
}

impl<I: Iterator<Item: Borrow<Stored>>> Step<I> {
    /// Up to `records_max` of `records`, and at least one.
    pub(crate) fn of(records: I, records_max: usize) -> Self {
        Self { records: records.peekable(), left: records_max.max(1), last: None }
    }

    /// The last key that it has returned, where the next step begins; `None` if no record follows.
    pub(crate) fn reached(mut self) -> Option<Key> {
        self.records.peek().and(self.last).map(|stored| stored.borrow().key())
    }
}

impl<I: Iterator<Item: Borrow<Stored> + Clone>> Iterator for Step<I> {
    type Item = I::Item;

    #[inline]
    fn next(&mut self) -> Option<I::Item> {
        let stored = self.records.next_if(|_| self.left > 0)?;
        self.left = self.left.saturating_sub(1 + stored.borrow().key_bytes().len() / KEY_BYTES_PER_RECORD);
        self.last = Some(stored.clone());
        Some(stored)
    }
}
