//! Changed rows, as they are replicated.
//!
//! ```text
//! for each row   address length, 1 byte │ address │ value length, 4 bytes little-endian, or all ones for a delete │ value
//! ```

use std::cmp::Ordering;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use jumpgate_types::api::ADDRESS_BYTES_MAX;
use jumpgate_types::base::Blob;

use crate::diff::diff;
use crate::leaf::Item;
use crate::rows::Rows;
use crate::sizes::sizes;

const DELETED: u32 = u32::MAX;
/// A batch of changes is closed once it has this many bytes.
const BYTES_ENOUGH: usize = 64 << 10;
/// A larger value travels alone, so that a table can share it instead of copying it.
const ALONE_BYTES_MIN: usize = 16 << 10;

/// New values and deletes of some rows of one collection, in one allocation.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct RowChanges {
    count: u32,
    bytes: Blob,
}

type Change<'a> = (&'a [u8], Option<Item<'a>>);

impl RowChanges {
    /// The changes that have arrived as `bytes`; `None` unless these are exactly `count` rows.
    #[must_use]
    pub fn checked(count: u32, bytes: Blob) -> Option<Self> {
        let mut rest = Item::from(&bytes);
        let is_whole = (0..count).all(|_| take_change(&mut rest).is_some()) && rest.is_empty();
        is_whole.then_some(Self { count, bytes })
    }

    /// The changes that turn `old` into `new`, in parts that are quick to apply. If one is a changed clone of the
    /// other, the time depends only on the differences.
    #[must_use]
    pub fn between(old: &Rows, new: &Rows) -> Vec<Self> {
        let (mut parts, mut bytes, mut count) = (Vec::new(), Vec::new(), 0);
        let mut end_part = |bytes: &mut Vec<u8>, count: &mut u32| {
            if *count > 0 {
                bytes.shrink_to_fit();
                parts.push(Self { count: std::mem::take(count), bytes: std::mem::take(bytes).into() });
            }
        };
        diff(&old.tree, &new.tree, |address, value| {
            let length = value.map_or(0, |value| value.len());
            if length >= ALONE_BYTES_MIN {
                end_part(&mut bytes, &mut count);
            }
            push_change(&mut bytes, (address, value));
            count += 1;
            if length >= ALONE_BYTES_MIN || bytes.len() >= BYTES_ENOUGH || count as usize >= sizes().changed_rows_max {
                end_part(&mut bytes, &mut count);
            }
        });
        end_part(&mut bytes, &mut count);
        parts
    }

    /// [`Self::between`] for rows that differ at most in the one with this `rank`.
    pub(crate) fn of_one(old: &Rows, new: &Rows, rank: usize) -> Vec<Self> {
        let change = match new.len().cmp(&old.len()) {
            Ordering::Less => old.nth(rank).map(|row| (row.address, None)),
            Ordering::Greater => new.nth(rank).map(|row| (row.address, Some(row.value))),
            Ordering::Equal => new
                .nth(rank)
                .zip(old.nth(rank))
                .and_then(|(row, before)| (!row.value.equals(before.value)).then_some((row.address, Some(row.value)))),
        };
        let changes = Vec::from_iter(change.map(|change| {
            let mut bytes = Vec::new();
            push_change(&mut bytes, change);
            Self { count: 1, bytes: bytes.into() }
        }));
        debug_assert_eq!(changes, Self::between(old, new));
        changes
    }

    /// The number of rows.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.count as usize
    }

    /// The size in memory and on the wire.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// How many of the last changes are worth [appending](Rows::append) to `rows`, once the others are applied.
    #[must_use]
    pub fn appended_to(&self, rows: &Rows) -> usize {
        let count_min = sizes().leaf_items_max / 4 + 1;
        if self.count() < count_min || rows.order.is_some() {
            return 0;
        }
        let mut highest = rows.range(0..rows.len()).next_back().map_or(&[][..], |last| last.address);
        let mut count = 0;
        for (address, value) in self.iter() {
            let is_higher = address > highest;
            count = if is_higher && value.is_some() { count + 1 } else { 0 };
            highest = if is_higher { address } else { highest };
        }
        if count < count_min { 0 } else { count }
    }

    /// The address of each row, with its value unless it is deleted.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<Item<'_>>)> + Clone {
        let mut rest = Item::from(&self.bytes);
        std::iter::from_fn(move || take_change(&mut rest))
    }
}

fn push_change(bytes: &mut Vec<u8>, (address, value): Change<'_>) {
    let length = value.map_or(0, |value| value.len());
    bytes.reserve(5 + address.len() + length);
    bytes.push(address.len() as u8);
    bytes.extend_from_slice(address);
    bytes.extend_from_slice(&value.map_or(DELETED, |_| length as u32).to_le_bytes());
    bytes.extend_from_slice(&value.unwrap_or_default());
}

fn take_change<'a>(rest: &mut Item<'a>) -> Option<Change<'a>> {
    let address_bytes = Some(usize::from(*rest.first()?)).filter(|bytes| (1..=ADDRESS_BYTES_MAX).contains(bytes))?;
    let (address, after) = rest.bytes()[1..].split_at_checked(address_bytes)?;
    let (length, after) = after.split_first_chunk()?;
    let length = Some(u32::from_le_bytes(*length)).filter(|length| *length != DELETED).map(|length| length as usize);
    after.get(..length.unwrap_or(0))?;
    let value;
    (value, *rest) = rest.split_at(rest.len() - after.len()).1.split_at(length.unwrap_or(0));
    Some((address, length.map(|_| value)))
}

impl<Context> Decode<Context> for RowChanges {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::checked(Decode::decode(decoder)?, Decode::decode(decoder)?)
            .ok_or(DecodeError::Other("not the changes of rows"))
    }
}

bincode::impl_borrow_decode!(RowChanges);
