//! The format of a collection's *head*: the value that is stored under the collection's key.
//!
//! ```text
//! small   length, 4 bytes │ 0 │ for each member: its row's value, after 2 bytes for that one's length
//! large   length, 4 bytes │ 1 │ the number of its id │ the sum of its rows' hashes │ their size, 8 bytes each
//! a hash with fields that expire: the same with 2 for 1, and then the earliest deadline
//! ```
//!
//! Numbers are little-endian. A small hash or set has its members in the order of their arrival, a sorted set by score.

use std::ops::Range;

use jumpgate_types::api::{CollectionId, CollectionKind, ContentType, KeySpace, collection_length};
use jumpgate_types::base::Blob;

use crate::leaf::Item;
use crate::sizes::sizes;

const INLINE: u8 = 0;
const ROWS: u8 = 1;
const EXPIRING_ROWS: u8 = 2;
/// The length and the form.
const HEADER_BYTES: usize = 5;

/// The value of a collection's record, borrowed.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a>(pub &'a [u8]);

/// The description of a large collection's rows in its head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowsHead {
    /// [`CollectionId::number`]
    pub number: u64,
    /// [`Rows::sum`](crate::Rows::sum)
    pub sum: u64,
    /// [`Rows::bytes`](crate::Rows::bytes)
    pub bytes: u64,
}

impl<'a> Head<'a> {
    /// The head of a small collection without members.
    pub(crate) const EMPTY: Blob = Blob::from_static(&[0, 0, 0, 0, INLINE]);

    /// The size of the head of a hash with fields that expire.
    pub const EXPIRING_BYTES: usize = HEADER_BYTES + 4 * 8;

    /// The rows that a record in `space` names, if it is the head of a large collection or a long string.
    #[must_use]
    #[inline]
    pub fn rows_of(
        space: KeySpace,
        content_type: Option<&ContentType>,
        value: &[u8],
    ) -> Option<(CollectionId, RowsHead)> {
        let content_type = content_type?;
        let kind =
            content_type.collection().or_else(|| content_type.is_long_string().then_some(CollectionKind::List))?;
        let rows = Head(value).rows()?;
        Some((CollectionId { space, kind, number: rows.number }, rows))
    }

    /// The size of the rows that a record names; 0 for other records.
    #[must_use]
    #[inline]
    pub fn row_bytes(content_type: Option<&ContentType>, value: &[u8]) -> usize {
        Self::rows_of(KeySpace::Main, content_type, value).map_or(0, |(_, rows)| rows.bytes as usize)
    }

    /// The head's description of the rows; `None` if the members are inside the head.
    #[must_use]
    pub fn rows(self) -> Option<RowsHead> {
        let [_, _, _, _, form @ (ROWS | EXPIRING_ROWS), numbers @ ..] = self.0 else { return None };
        let ((ROWS, (&[number, sum, bytes], [])) | (EXPIRING_ROWS, (&[number, sum, bytes, _], []))) =
            (*form, numbers.as_chunks())
        else {
            return None;
        };
        let [number, sum, bytes] = [number, sum, bytes].map(u64::from_le_bytes);
        Some(RowsHead { number, sum, bytes })
    }

    /// When the first field expires, if it is the head of a hash with such fields.
    #[must_use]
    #[inline]
    pub fn earliest_deadline(self) -> Option<u64> {
        let is_expiring = self.0.len() == Self::EXPIRING_BYTES && self.0[HEADER_BYTES - 1] == EXPIRING_ROWS;
        self.0.last_chunk().filter(|_| is_expiring).map(|bytes| u64::from_le_bytes(*bytes))
    }

    /// Whether this is the head of a small collection, and its length matches its members.
    pub(crate) fn is_inline(self) -> bool {
        let (count, end) = self.spans().fold((0, HEADER_BYTES), |(count, _), span| (count + 1, span.end));
        self.0.get(HEADER_BYTES - 1) == Some(&INLINE) && count == self.len() && end == self.0.len()
    }

    pub(crate) fn len(self) -> usize {
        collection_length(self.0) as usize
    }

    /// The values of a small collection.
    pub(crate) fn values(self) -> impl Iterator<Item = Item<'a>> {
        self.spans().map(move |span| self.0[span.start + 2..span.end].into())
    }

    /// This head with the values at `replaced` replaced by `new`; `None` if the result is too large for a head.
    pub(crate) fn splice(self, replaced: Range<usize>, new: Option<&[u8]>) -> Option<Blob> {
        // A push at the end needn't look at any member.
        let mut spans = self.spans();
        let first = if replaced.start < self.len() { spans.nth(replaced.start) } else { None };
        let start = first.map_or(self.0.len(), |span| span.start);
        let end = match replaced.len().checked_sub(1) {
            Some(further) => spans.nth(further).map_or(self.0.len(), |span| span.start),
            None => start,
        };
        let (before, after) = (&self.0[HEADER_BYTES..start], &self.0[end..]);
        let length = self.len() - replaced.len() + usize::from(new.is_some());
        let bytes = HEADER_BYTES + before.len() + after.len() + new.map_or(0, |new| 2 + new.len());
        if new.is_some() && (length > sizes().inline_members_max || bytes > sizes().inline_bytes_max) {
            return None;
        }
        let new_length = new.map(|new| (new.len() as u16).to_le_bytes());
        let new = [new_length.as_ref().map_or(&[][..], |bytes| bytes), new.unwrap_or_default()];
        Some([&(length as u32).to_le_bytes()[..], &[INLINE], before, new[0], new[1], after].concat().into())
    }

    /// Where each value of a small collection is, with its length.
    fn spans(self) -> impl Iterator<Item = Range<usize>> {
        let span_at = move |start: usize| {
            let length = u16::from_le_bytes(*self.0.get(start..)?.first_chunk()?);
            Some(start..start + 2 + usize::from(length)).filter(|span| span.end <= self.0.len())
        };
        std::iter::successors(span_at(HEADER_BYTES), move |span| span_at(span.end))
    }
}

impl RowsHead {
    /// The head of a collection with these rows and `length` members.
    pub(crate) fn encode(self, length: usize, earliest_deadline: Option<u64>) -> Blob {
        let numbers = [self.number, self.sum, self.bytes, earliest_deadline.unwrap_or(0)].map(u64::to_le_bytes);
        let (form, unused) = if earliest_deadline.is_some() { (EXPIRING_ROWS, 0) } else { (ROWS, 8) };
        let mut bytes = [form; 5 + 4 * 8];
        bytes[..4].copy_from_slice(&(length as u32).to_le_bytes());
        bytes[5..].copy_from_slice(numbers.as_flattened());
        bytes[..bytes.len() - unused].into()
    }
}
