//! Finds the members of a hash, a set or a sorted set. A member can be as large as a value, so its row's address is its hash.

use std::ops::Range;

use jumpgate_types::api::CollectionKind;

use crate::collection::{Collection, Form};
use crate::hash::split_field;
use crate::head::Head;
use crate::leaf::Item;
use crate::rows::SCORE_BYTES;
use crate::sizes::sizes;

/// A cursor is the upper bits of an address. Scripts and JavaScript count exactly up to 53 bits.
const CURSOR_BITS: u32 = 52;
/// Fewer members are changed one by one.
const MERGED_MEMBERS_MIN: usize = 4;

/// The address of a member, and its index among those that a command was given.
pub(crate) type Addressed = ([u8; 16], usize);

/// The address of a member's row: the first half of its BLAKE3 hash. Collisions don't happen by accident, and are too
/// costly to search for.
pub(crate) fn address_of(member: &[u8]) -> [u8; 16] {
    *blake3::hash(member).as_bytes().first_chunk().expect("it has 32 bytes")
}

fn member_in(kind: CollectionKind, value: Item<'_>) -> Item<'_> {
    match kind {
        CollectionKind::Hash => split_field(value).0,
        CollectionKind::SortedSet => value.split_at(SCORE_BYTES).1,
        _ => value,
    }
}

impl Collection {
    /// The value of the row of `member`.
    pub(crate) fn find(&self, member: &[u8]) -> Option<Item<'_>> {
        match &self.form {
            Form::Inline(head) => Head(head).values().find(|value| *member_in(self.kind(), *value) == *member),
            Form::Rows(rows) => rows.get(&address_of(member)).map(|row| row.value),
        }
    }

    /// The rank of `member` in the head.
    pub(crate) fn inline_rank(&self, member: &[u8]) -> Option<usize> {
        let Form::Inline(head) = &self.form else { return None };
        Head(head).values().position(|value| *member_in(self.kind(), value) == *member)
    }

    /// Stores `value` as the row of `member`. In a head, an existing member keeps its rank, and a new one gets
    /// `new_rank`. Returns whether the member is new.
    pub(crate) fn put_member(&mut self, member: &[u8], value: Item<'_>, new_rank: usize) -> bool {
        let (known, kind) = (self.inline_rank(member), self.kind());
        if self.splice_inline(known.map_or(new_rank..new_rank, |rank| rank..rank + 1), Some(&value)) {
            return known.is_none();
        }
        self.enlarge(|_, value| address_of(&member_in(kind, value)));
        self.put_row(&address_of(member), value)
    }

    /// Sorts `members` by their addresses for a merge, and repeated ones by their indices. `None` if they are better
    /// written one by one. A small collection becomes large if it `adds` them all, and they can't fit into its head.
    pub(crate) fn prepare_merge<'a>(
        &mut self,
        members: impl ExactSizeIterator<Item = &'a [u8]>,
        adds: bool,
    ) -> Option<Vec<Addressed>> {
        let is_small = matches!(self.form, Form::Inline(_));
        if members.len() < MERGED_MEMBERS_MIN || is_small && (!adds || members.len() <= sizes().inline_members_max) {
            return None;
        }
        let mut sorted: Vec<Addressed> = members.enumerate().map(|(nth, member)| (address_of(member), nth)).collect();
        sorted.sort_unstable_by_key(|(address, nth)| (u128::from_be_bytes(*address), *nth));
        if is_small {
            if sorted.chunk_by(|one, next| one.0 == next.0).count() <= sizes().inline_members_max {
                return None;
            }
            let kind = self.kind();
            self.enlarge(|_, value| address_of(&member_in(kind, value)));
        }
        Some(sorted)
    }

    /// Removes `member`. Returns whether it was there.
    pub(crate) fn remove_member(&mut self, member: &[u8]) -> bool {
        match self.form {
            Form::Inline(_) => self.inline_rank(member).is_some_and(|rank| self.splice_inline(rank..rank + 1, None)),
            Form::Rows(_) => self.remove_row(&address_of(member)),
        }
    }

    /// The ranks of about `count` values from `cursor` on, and the next cursor, which is 0 at the end. A cursor is a
    /// place among the addresses, so it needs no state, and stays valid on any copy and after any change.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> (Range<usize>, u64) {
        let Form::Rows(rows) = &self.form else { return (0..self.len(), 0) };
        let rank_of = |cursor: u64| match cursor >> CURSOR_BITS {
            0 => rows.rank(&(cursor << (u64::BITS - CURSOR_BITS)).to_be_bytes()),
            _ => self.len(),
        };
        let start = rank_of(cursor);
        let last = rows.nth(start.saturating_add(count.max(1) - 1)).and_then(|row| row.address.first_chunk());
        let next = last.map_or(u64::MAX, |address| (u64::from_be_bytes(*address) >> (u64::BITS - CURSOR_BITS)) + 1);
        let end = rank_of(next);
        (start..end, if end < self.len() { next } else { 0 })
    }
}
