//! Sets of partitions.

use bincode::{Decode, Encode};
use jumpgate_types::base::PartitionId;

/// A set of partitions, as a bit map.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PartitionSet {
    words: Vec<u64>,
}

impl PartitionSet {
    /// The partitions from 0 up to `count`, without `count`.
    #[must_use]
    pub fn first(count: u16) -> Self {
        let mut set = Self::default();
        (0..count).for_each(|partition| set.insert(PartitionId(partition)));
        set
    }

    /// The set with this bit map.
    #[must_use]
    pub const fn from_words(words: Vec<u64>) -> Self {
        Self { words }
    }

    /// The bit map; empty for the empty set.
    #[must_use]
    pub fn into_words(self) -> Vec<u64> {
        if self.is_empty() { Vec::new() } else { self.words }
    }

    /// Whether the set contains `partition`.
    #[must_use]
    pub fn contains(&self, partition: PartitionId) -> bool {
        self.words.get(partition.index() / 64).is_some_and(|word| word >> (partition.index() % 64) & 1 == 1)
    }

    /// Adds `partition`.
    pub fn insert(&mut self, partition: PartitionId) {
        let word = partition.index() / 64;
        if self.words.len() <= word {
            self.words.resize(word + 1, 0);
        }
        self.words[word] |= 1 << (partition.index() % 64);
    }

    /// Removes `partition`.
    pub fn remove(&mut self, partition: PartitionId) {
        if let Some(word) = self.words.get_mut(partition.index() / 64) {
            *word &= !(1 << (partition.index() % 64));
        }
    }

    /// Removes all partitions of `other`. Returns whether that changed anything.
    pub fn remove_all(&mut self, other: &Self) -> bool {
        let mut changed = false;
        for (word, taken) in self.words.iter_mut().zip(&other.words) {
            changed |= *word & taken != 0;
            *word &= !taken;
        }
        changed
    }

    /// The number of partitions.
    #[must_use]
    pub fn count(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The partitions in order.
    pub fn iter(&self) -> impl Iterator<Item = PartitionId> + '_ {
        let words = self.words.iter().enumerate().filter(|(_, bits)| **bits != 0);
        words.flat_map(|(word, &bits)| {
            (0..64).filter(move |bit| bits >> bit & 1 == 1).map(move |bit| PartitionId((word * 64 + bit) as u16))
        })
    }

    /// The first partition.
    #[must_use]
    pub fn lowest(&self) -> Option<PartitionId> {
        let (word, bits) = self.words.iter().enumerate().find(|(_, bits)| **bits != 0)?;
        Some(PartitionId((word * 64) as u16 + bits.trailing_zeros() as u16))
    }

    /// Whether the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }
}

impl FromIterator<PartitionId> for PartitionSet {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(partitions: I) -> Self {
        let mut set = Self::default();
        partitions.into_iter().for_each(|partition| set.insert(partition));
        set
    }
}
