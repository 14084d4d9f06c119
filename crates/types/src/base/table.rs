//! The records of all partitions.

use std::ops::{Index, IndexMut};
use std::sync::Arc;

use bincode::de::{BorrowDecode, BorrowDecoder, Decode, Decoder};
use bincode::enc::{Encode, Encoder};
use bincode::error::{DecodeError, EncodeError};

use super::PartitionRecord;

/// The number of records in a block, which is copied as a whole when one record changes. While a node joins, a log
/// entry changes about a hundred records out of thousands.
const BLOCK: usize = 16;

/// The partition table: an array that shares unchanged parts with its copies.
///
/// A copy shares all blocks of records until one of them changes. So every log entry can have its own table, and two
/// tables can be compared without looking at their common blocks. This is a persistent array with one level (Driscoll,
/// Sarnak, Sleator and Tarjan, "Making Data Structures Persistent", 1989).
///
/// Invariant: every block but the last one holds `BLOCK` records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionTable {
    blocks: Arc<[Arc<[PartitionRecord]>]>,
}

impl PartitionTable {
    /// The number of partitions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.blocks.last().map_or(0, |last| (self.blocks.len() - 1) * BLOCK + last.len())
    }

    /// Whether there are no partitions, because no cluster is founded yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// The record of the partition with this index.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&PartitionRecord> {
        self.blocks.get(index / BLOCK)?.get(index % BLOCK)
    }

    /// All records, in the order of the partitions.
    pub fn iter(&self) -> impl Iterator<Item = &PartitionRecord> + Clone {
        self.blocks.iter().flat_map(|block| block.iter())
    }

    /// The indices of new or changed records compared with `before`, in rising order.
    pub fn changed_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = usize> + 'a {
        let changed = self.blocks.iter().enumerate().filter_map(|(number, block)| {
            let known = before.blocks.get(number);
            let is_shared = known.is_some_and(|known| Arc::ptr_eq(known, block));
            (!is_shared).then_some((number * BLOCK, block, known))
        });
        changed.flat_map(|(first, block, known)| {
            let is_news = move |at: &usize| known.and_then(|known| known.get(*at)) != Some(&block[*at]);
            (0..block.len()).filter(is_news).map(move |at| first + at)
        })
    }
}

impl Index<usize> for PartitionTable {
    type Output = PartitionRecord;

    fn index(&self, index: usize) -> &PartitionRecord {
        &self.blocks[index / BLOCK][index % BLOCK]
    }
}

impl IndexMut<usize> for PartitionTable {
    fn index_mut(&mut self, index: usize) -> &mut PartitionRecord {
        let block = &mut Arc::make_mut(&mut self.blocks)[index / BLOCK];
        &mut Arc::make_mut(block)[index % BLOCK]
    }
}

impl FromIterator<PartitionRecord> for PartitionTable {
    fn from_iter<I: IntoIterator<Item = PartitionRecord>>(records: I) -> Self {
        let records: Vec<PartitionRecord> = records.into_iter().collect();
        Self { blocks: records.chunks(BLOCK).map(Arc::from).collect() }
    }
}

/// Encoded as a list of records.
impl Encode for PartitionTable {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.iter().copied().collect::<Vec<PartitionRecord>>().encode(encoder)
    }
}

impl<Context> Decode<Context> for PartitionTable {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Vec::<PartitionRecord>::decode(decoder)?.into_iter().collect())
    }
}

impl<'de, Context> BorrowDecode<'de, Context> for PartitionTable {
    fn borrow_decode<D: BorrowDecoder<'de, Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Epoch;

    fn table(len: u64) -> PartitionTable {
        (0..len).map(|number| PartitionRecord { epoch: Epoch(number), ..PartitionRecord::default() }).collect()
    }

    #[test]
    fn partition_table_works_as_an_array_of_any_length() {
        for len in [0, 1, 15, 16, 17, 4096] {
            let table = table(len);
            assert_eq!((table.len() as u64, table.is_empty()), (len, len == 0));
            assert!(table.iter().map(|record| record.epoch.0).eq(0..len));
            assert!((0..len).all(|number| table[number as usize].epoch == Epoch(number)));
            assert_eq!(table.get(len as usize), None);
        }
    }

    #[test]
    fn a_copy_stays_as_it_was_and_shows_what_has_changed() {
        let before = table(100);
        let mut after = before.clone();
        assert_eq!(after.changed_since(&before).count(), 0);
        for number in [0, 40, 99] {
            after[number].epoch = Epoch(1000);
        }
        after[50].epoch = Epoch(50);
        assert!(before == table(100) && after != before);
        assert!(after.changed_since(&before).eq([0, 40, 99]) && before.changed_since(&after).eq([0, 40, 99]));
        let shared = |number: usize| Arc::ptr_eq(&before.blocks[number / BLOCK], &after.blocks[number / BLOCK]);
        assert!(!shared(40) && shared(70), "only what was touched is copied");
    }

    #[test]
    fn extra_records_of_a_longer_table_count_as_changed() {
        assert!(table(20).changed_since(&PartitionTable::default()).eq(0..20));
        assert!(table(20).changed_since(&table(18)).eq([18, 19]));
        assert_eq!(table(18).changed_since(&table(20)).count(), 0);
    }
}
