//! Long strings: a head, and pieces as rows. A write replicates the pieces that it touches.
//!
//! The address of a piece is its offset, in four big-endian bytes. Bytes that are in no piece are zeros. The last byte
//! is always in a piece, so the rows tell the length.

use std::ops::Range;

use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::{Blob, BlobRef};

use crate::collection::{Collection, Form};
use crate::leaf::Item;
use crate::rows::{Row, Rows};
use crate::sizes::sizes;

/// Stands for the bytes that are in no piece.
static ZEROS: [u8; 16 << 10] = [0; _];

/// A stored string of either form, while its table is borrowed.
#[derive(Clone, Copy, Debug)]
pub enum StringRef<'a> {
    /// The value of a record.
    Whole(BlobRef<'a>),
    /// A string in pieces.
    Long(&'a LongString),
}

/// Takes the string of one key after the other, or `None` for a missing key. Returns whether it has room for more.
pub type StringSink<'a> = dyn FnMut(Option<StringRef<'_>>) -> bool + 'a;

/// A string of less than 4 GiB. A clone takes constant time.
#[derive(Clone, Debug)]
pub struct LongString(Collection);

impl StringRef<'_> {
    /// A copy of its bytes.
    #[must_use]
    pub fn to_vec(self) -> Vec<u8> {
        match self {
            Self::Whole(whole) => whole.bytes().to_vec(),
            Self::Long(long) => long.slices_from(0).collect::<Vec<_>>().concat(),
        }
    }
}

impl LongString {
    /// A string that is changed in part is stored as a long string once it exceeds this length.
    #[must_use]
    pub fn whole_bytes_max() -> usize {
        sizes().whole_string_bytes_max
    }

    /// A long string with these bytes. The pieces share the memory of `bytes`.
    #[must_use]
    pub fn new(bytes: &Blob) -> Self {
        let mut collection = Collection::new(CollectionKind::List);
        (collection.form, collection.is_string) = (Form::Rows(Rows::new(CollectionKind::List)), true);
        let size = sizes().piece_bytes;
        for (offset, piece) in (0..).step_by(size).zip(bytes.chunks(size)) {
            if offset + size >= bytes.len() || piece.iter().any(|byte| *byte != 0) {
                collection.put_row(&address(offset), Item::from(&Blob(bytes.0.slice_ref(piece))));
            }
        }
        Self(collection)
    }

    /// The string with this `head`, and the `rows` that it names. `None` if they don't fit together.
    #[must_use]
    pub fn read(head: &Blob, rows: Option<Rows>) -> Option<Self> {
        let mut collection = Collection::read(CollectionKind::List, head, rows).filter(|it| it.number().is_some())?;
        collection.is_string = true;
        Some(Self(collection))
    }

    /// The reverse of [`Self::into_collection`]; `None` for any other collection.
    #[must_use]
    pub fn of(collection: Collection) -> Option<Self> {
        collection.is_string.then_some(Self(collection))
    }

    /// Converts to the form in which a draft keeps the string.
    #[must_use]
    pub fn into_collection(self) -> Collection {
        self.0
    }

    /// Its length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it has no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The pieces that have bytes in `range`, with their offsets.
    pub fn pieces(&self, range: Range<usize>) -> impl ExactSizeIterator<Item = (usize, Item<'_>)> {
        let rows = self.rows();
        let start = rows.rank(&address(range.start + 1)).saturating_sub(1);
        rows.range(start..rows.rank(&address(range.end)).max(start)).map(|row| (offset_of(&row), row.value))
    }

    /// A copy of the bytes in `range`, as far as there are any.
    #[must_use]
    pub fn part(&self, range: Range<usize>) -> Vec<u8> {
        let (start, end) = (range.start.min(self.len()), range.end.min(self.len()));
        let mut bytes = Vec::with_capacity(end.saturating_sub(start));
        for (offset, piece) in self.pieces(start..end) {
            let (from, to) = (offset.max(start), (offset + piece.len()).min(end));
            if from < to {
                bytes.resize(from - start, 0);
                bytes.extend_from_slice(&piece[from - offset..to - offset]);
            }
        }
        bytes.resize(end.saturating_sub(start), 0);
        bytes
    }

    /// The bytes from the index `at` on, without a copy. No slice is empty.
    pub fn slices_from(&self, mut at: usize) -> impl Iterator<Item = &[u8]> {
        let end = self.len();
        let mut pieces = self.pieces(at..end).peekable();
        std::iter::from_fn(move || {
            while pieces.next_if(|(offset, piece)| offset + piece.len() <= at).is_some() {}
            let (offset, piece) = *pieces.peek()?;
            let slice = match at.checked_sub(offset) {
                Some(within) => &piece.bytes()[within..],
                None => &ZEROS[..ZEROS.len().min(offset - at)],
            };
            at += slice.len();
            Some(slice)
        })
    }

    /// Writes `bytes` from the index `at` on, after zeros if the string is shorter.
    pub fn write(&mut self, mut at: usize, mut bytes: &[u8]) {
        let size = sizes().piece_bytes;
        while !bytes.is_empty() {
            let (offset, within) = (at - at % size, at % size);
            let new;
            (new, bytes) = bytes.split_at(bytes.len().min(size - within));
            let old = self.rows().get(&address(offset)).map_or(&[][..], |row| row.value.bytes());
            let mut piece = vec![0; old.len().max(within + new.len())];
            piece[..old.len()].copy_from_slice(old);
            piece[within..within + new.len()].copy_from_slice(new);
            self.0.put_row(&address(offset), Item::from(&Blob::from(piece)));
            at += new.len();
        }
    }

    fn rows(&self) -> &Rows {
        let Form::Rows(rows) = &self.0.form else { unreachable!("a long string has rows") };
        rows
    }
}

/// The length of the string with these rows.
pub(crate) fn length_of(rows: &Rows) -> usize {
    rows.range(0..rows.len()).next_back().map_or(0, |last| offset_of(&last) + last.value.len())
}

fn address(offset: usize) -> [u8; 4] {
    u32::try_from(offset).unwrap_or(u32::MAX).to_be_bytes()
}

fn offset_of(row: &Row<'_>) -> usize {
    row.address.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes) as usize)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Rng;

    use super::*;
    use crate::with_tiny_trees;

    #[test]
    fn a_long_string_equals_a_plain_one_after_any_writes() {
        for mut rng in (0..200).map(Rng::new) {
            let mut draw = |most: u64| rng.below(most) as usize;
            let mut plain: Vec<u8> = (0..draw(30)).map(|_| (draw(8) / 7) as u8).collect();
            with_tiny_trees(|| {
                let mut long = LongString::new(&Blob::from(plain.clone()));
                for _ in 0..20 {
                    let (at, bytes) = (draw(90), vec![draw(256) as u8; 1 + draw(11)]);
                    plain.resize(plain.len().max(at + bytes.len()), 0);
                    plain[at..at + bytes.len()].copy_from_slice(&bytes);
                    long.write(at, &bytes);
                    let (start, end) = (draw(110), draw(110));
                    let expected = plain.get(start..end.min(plain.len())).unwrap_or_default();
                    assert_eq!((long.len(), &long.part(start..end)[..]), (plain.len(), expected));
                    let slices: Vec<_> = long.slices_from(start).collect();
                    assert_eq!(slices.concat(), plain.get(start..).unwrap_or_default());
                    assert!(slices.iter().all(|slice| !slice.is_empty()));
                }
                let (head, changed) = long.into_collection().finish(|| 7);
                let read = LongString::read(&head, changed.and_then(|it| it.rows)).expect("they fit");
                assert_eq!(read.part(0..usize::MAX), plain);
            });
        }
    }

    #[test]
    fn a_write_replicates_only_the_pieces_that_it_touches() {
        let (head, changed) = LongString::new(&Blob::from(vec![1; 1 << 20])).into_collection().finish(|| 7);
        let mut long = LongString::read(&head, changed.and_then(|it| it.rows)).expect("they fit");
        long.write(5000, b"x");
        long.write(100 << 20, b"y");
        let changes = long.into_collection().finish(|| 8).1.expect("it has rows").changes;
        assert_eq!(changes.iter().map(|it| it.count()).sum::<usize>(), 2);
    }
}
