//! Changed rows, as they are replicated.
//!
//! ```text
//! for each row   address length, 1 byte │ address │ value length, 4 bytes little-endian, or all ones for a delete │ value
//! ```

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
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
pub struct RowChanges {
    count: u32,
    bytes: Blob,
}

/// The writes to some rows, in the order in which they were made. A row may come several times.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowLog {
    count: u32,
    bytes: Vec<u8>,
}

/// Cuts changes into parts that are quick to apply.
#[derive(Default)]
struct Parts {
    closed: Vec<RowChanges>,
    open: RowLog,
}

type Change<'a> = (&'a [u8], Option<Item<'a>>);

impl RowLog {
    pub(crate) fn push(&mut self, (address, value): Change<'_>) {
        let length = value.map_or(0, |value| value.len());
        let bytes = &mut self.bytes;
        if self.count == 0 {
            *bytes = Vec::with_capacity(5 + address.len() + length);
        }
        bytes.push(address.len() as u8);
        bytes.extend_from_slice(address);
        bytes.extend_from_slice(&value.map_or(DELETED, |_| length as u32).to_le_bytes());
        bytes.extend_from_slice(&value.unwrap_or_default());
        self.count += 1;
    }

    /// Takes the writes, if there are any.
    pub(crate) fn take(&mut self) -> Option<RowChanges> {
        let Self { count, bytes } = std::mem::take(self);
        (count > 0).then(|| RowChanges { count, bytes: Blob(bytes.into_boxed_slice().into()) })
    }
}

impl Parts {
    fn add(&mut self, change: Change<'_>) {
        let is_alone = change.1.is_some_and(|value| value.len() >= ALONE_BYTES_MIN);
        if is_alone {
            self.closed.extend(self.open.take());
        }
        self.open.push(change);
        if is_alone || self.open.bytes.len() >= BYTES_ENOUGH || self.open.count as usize >= sizes().changed_rows_max {
            self.closed.extend(self.open.take());
        }
    }

    fn finish(mut self) -> Vec<RowChanges> {
        self.closed.extend(self.open.take());
        self.closed
    }
}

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
        let mut parts = Parts::default();
        diff(&old.tree, &new.tree, |address, value| parts.add((address, value)));
        parts.finish()
    }

    /// The last change of each row in `logs`, in the same order and parts as [`Self::between`] has them. A table
    /// ignores a second write with the same version, so logs can't be replicated as they are.
    #[must_use]
    pub fn merged(logs: Vec<Self>) -> Vec<Self> {
        let count = logs.iter().map(Self::count).sum();
        if count <= 1 {
            return logs;
        }
        let mut changes = Vec::with_capacity(count);
        logs.iter().for_each(|log| changes.extend(log.iter()));
        changes.sort_by_key(|(address, _)| *address);
        let mut parts = Parts::default();
        changes.chunk_by(|one, next| one.0 == next.0).flat_map(<[_]>::last).for_each(|change| parts.add(*change));
        parts.finish()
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

    /// Makes these changes to `rows`, as a draft would.
    pub fn redo_on(&self, rows: &mut Rows) {
        for (address, value) in self.iter() {
            match value {
                Some(value) => _ = rows.put_in_draft(address, value),
                None => _ = rows.remove(address),
            }
        }
    }

    /// The address of each row, with its value unless it is deleted.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], Option<Item<'_>>)> + Clone {
        let mut rest = Item::from(&self.bytes);
        std::iter::from_fn(move || take_change(&mut rest))
    }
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
