//! The consumer groups of a stream, their consumers, and the entries that are pending: delivered and not acknowledged.

use std::ops::{Range, RangeInclusive};

use jumpgate_types::base::Blob;

use super::{Part, Stream, StreamId, last_number, take};
use crate::members::address_of;
use crate::rows::Row;

/// Stands for a number that isn't known.
const NONE: i64 = -1;

/// Stands for the name of a group or a consumer, which may have any length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameHash(pub(super) u128);

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The hash of the group's name.
    pub hash: NameHash,
    /// Its name.
    pub name: Blob,
    /// Entries above this ID haven't been delivered to the group.
    pub last_id: StreamId,
    /// How many entries the stream has ever had up to that ID, if that is known.
    pub entries_read: Option<i64>,
}

/// A member of a group. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The hash of the consumer's name.
    pub hash: NameHash,
    /// Its name.
    pub name: Blob,
    /// When it last asked for entries.
    pub seen_ms: i64,
    /// When it last got any.
    pub active_ms: Option<i64>,
}

/// An entry that a consumer has got and not acknowledged. The entry itself may be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The entry's ID.
    pub id: StreamId,
    /// Its owner.
    pub consumer: NameHash,
    /// When it was last delivered, in Unix milliseconds.
    pub delivered_ms: i64,
    /// How often it was delivered.
    pub deliveries: i64,
}

impl NameHash {
    /// The hash of a name.
    #[must_use]
    pub fn of(name: &[u8]) -> Self {
        Self(u128::from_be_bytes(address_of(name)))
    }
}

impl Group {
    pub(super) fn of(mut row: Row<'_>) -> Self {
        let last_id = StreamId(u128::from_le_bytes(take(&mut row.value)));
        let entries_read = Some(i64::from_le_bytes(take(&mut row.value))).filter(|count| *count != NONE);
        Self { hash: NameHash(last_number(&row)), name: row.value.to_blob(), last_id, entries_read }
    }
}

impl Consumer {
    pub(super) fn of(mut row: Row<'_>) -> Self {
        let [seen_ms, active_ms] = [(); 2].map(|()| i64::from_le_bytes(take(&mut row.value)));
        let active_ms = Some(active_ms).filter(|time| *time != NONE);
        Self { hash: NameHash(last_number(&row)), name: row.value.to_blob(), seen_ms, active_ms }
    }
}

impl Pending {
    pub(super) fn of(mut row: Row<'_>) -> Self {
        let consumer = NameHash(u128::from_le_bytes(take(&mut row.value)));
        let [delivered_ms, deliveries] = [(); 2].map(|()| i64::from_le_bytes(take(&mut row.value)));
        Self { id: StreamId(last_number(&row)), consumer, delivered_ms, deliveries }
    }
}

impl Stream {
    /// The group with this name.
    #[must_use]
    pub fn group(&self, group: NameHash) -> Option<Group> {
        self.row(Part::Group, &[group.0]).map(Group::of)
    }

    /// All groups, in the order of their hashes.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = Group> {
        self.rows_at(self.ranks(Part::Group, &[])).map(Group::of)
    }

    /// Adds or changes a group of a stream that exists.
    pub fn put_group(&mut self, Group { hash, name, last_id, entries_read }: &Group) {
        self.put(
            Part::Group,
            &[hash.0],
            &[&last_id.0.to_le_bytes(), &entries_read.unwrap_or(NONE).to_le_bytes(), name],
        );
    }

    /// Removes a group with its consumers and pending entries, by deleting their rows or by rewriting all other rows,
    /// whichever costs less.
    pub fn remove_group(&mut self, group: NameHash) {
        self.remove_ranks(&self.ranks_of_group(group));
    }

    /// About how many rows [`Self::remove_group`] writes.
    #[must_use]
    pub fn remove_group_cost(&self, group: NameHash) -> usize {
        let ranks = self.ranks_of_group(group);
        self.rebuild_cost(&ranks).unwrap_or_else(|| ranks.iter().map(Range::len).sum())
    }

    /// The consumer with this name.
    #[must_use]
    pub fn consumer(&self, group: NameHash, consumer: NameHash) -> Option<Consumer> {
        self.row(Part::Consumer, &[group.0, consumer.0]).map(Consumer::of)
    }

    /// All consumers of a group, in the order of their hashes.
    pub fn consumers(&self, group: NameHash) -> impl ExactSizeIterator<Item = Consumer> {
        self.rows_at(self.ranks(Part::Consumer, &[group.0])).map(Consumer::of)
    }

    /// Adds or changes a consumer of a group that exists.
    pub fn put_consumer(&mut self, group: NameHash, Consumer { hash, name, seen_ms, active_ms }: &Consumer) {
        let times = [*seen_ms, active_ms.unwrap_or(NONE)].map(i64::to_le_bytes);
        self.put(Part::Consumer, &[group.0, hash.0], &[times.as_flattened(), name]);
    }

    /// Removes a consumer. Its entries are no longer pending.
    pub fn remove_consumer(&mut self, group: NameHash, consumer: NameHash) {
        let owned = self.ranks(Part::Owned, &[group.0, consumer.0]);
        if !owned.is_empty() {
            let of_group = Part::Pending.address(&[group.0]);
            let pending_address = |row: Row<'_>| {
                let mut address = [0; 1 + 2 * size_of::<u128>()];
                address[..of_group.len()].copy_from_slice(&of_group);
                address[of_group.len()..].copy_from_slice(&last_number(&row).to_be_bytes());
                address
            };
            let pending: Vec<_> = self.rows_at(owned.clone()).map(pending_address).collect();
            self.0.remove_ranks(owned);
            self.0.remove_rows(&pending);
        }
        self.0.remove_row(&Part::Consumer.address(&[group.0, consumer.0]));
    }

    /// The pending entry with this ID.
    #[must_use]
    pub fn find_pending(&self, group: NameHash, id: StreamId) -> Option<Pending> {
        self.row(Part::Pending, &[group.0, id.0]).map(Pending::of)
    }

    /// The pending entries with these IDs: all of a group, or those of one consumer.
    pub fn pending(
        &self,
        group: NameHash,
        consumer: Option<NameHash>,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = Pending> {
        let rows = match consumer {
            Some(consumer) => self.rows_between(Part::Owned, &[group.0, consumer.0], ids),
            None => self.rows_between(Part::Pending, &[group.0], ids),
        };
        rows.filter_map(move |row| match consumer {
            Some(_) => self.find_pending(group, StreamId(last_number(&row))),
            None => Some(Pending::of(row)),
        })
    }

    /// The number of pending entries of a group, or of one consumer.
    #[must_use]
    pub fn count_pending(&self, group: NameHash, consumer: Option<NameHash>) -> usize {
        match consumer {
            Some(consumer) => self.ranks(Part::Owned, &[group.0, consumer.0]).len(),
            None => self.ranks(Part::Pending, &[group.0]).len(),
        }
    }

    /// Makes an entry pending for a consumer that exists, and for no other one of the group.
    pub fn put_pending(&mut self, group: NameHash, Pending { id, consumer, delivered_ms, deliveries }: Pending) {
        let owner = self.find_pending(group, id).map(|before| before.consumer);
        if owner != Some(consumer) {
            owner.inspect(|owner| _ = self.0.remove_row(&Part::Owned.address(&[group.0, owner.0, id.0])));
            self.put(Part::Owned, &[group.0, consumer.0, id.0], &[]);
        }
        let numbers = [delivered_ms, deliveries].map(i64::to_le_bytes);
        self.put(Part::Pending, &[group.0, id.0], &[&consumer.0.to_le_bytes(), numbers.as_flattened()]);
    }

    /// Makes an entry no longer pending. Returns whether it was.
    pub fn acknowledge(&mut self, group: NameHash, id: StreamId) -> bool {
        let Some(Pending { consumer, .. }) = self.find_pending(group, id) else { return false };
        self.0.remove_row(&Part::Owned.address(&[group.0, consumer.0, id.0]));
        self.0.remove_row(&Part::Pending.address(&[group.0, id.0]))
    }

    fn ranks_of_group(&self, group: NameHash) -> [Range<usize>; 4] {
        [Part::Group, Part::Consumer, Part::Pending, Part::Owned].map(|part| self.ranks(part, &[group.0]))
    }
}
