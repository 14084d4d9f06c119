//! [`Deadlines`]: names in the order of their deadlines, packed like the scores of a sorted set.

use jumpgate_types::base::{Instant, Mover};

use crate::leaf::Entry;
use crate::tree::Tree;

/// Names with deadlines, soonest first, and then by their bytes. An entry takes about 16 bytes besides its name.
#[derive(Clone, Debug, Default)]
pub struct Deadlines(Tree);

impl Deadlines {
    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.root.is_none()
    }

    /// The entry with this rank.
    #[must_use]
    pub fn nth(&self, rank: usize) -> Option<(Instant, &[u8])> {
        self.0.get(rank).map(unpack)
    }

    /// The first entry whose deadline is `earliest` or later.
    #[must_use]
    pub fn first_from(&self, earliest: Instant) -> Option<(Instant, &[u8])> {
        self.0.seek(&earliest.0.to_be_bytes(), &[]).1.map(unpack)
    }

    /// All entries, in order.
    pub fn iter(&self) -> impl Iterator<Item = (Instant, &[u8])> {
        self.0.range(0..usize::MAX).map(unpack)
    }

    /// Adds an entry that isn't here yet.
    pub fn insert(&mut self, deadline: Instant, name: &[u8]) {
        self.0.insert_by_number(deadline.0, name);
    }

    /// Removes an entry. Returns whether it was here.
    pub fn remove(&mut self, deadline: Instant, name: &[u8]) -> bool {
        self.0.remove_by_number(deadline.0, name)
    }

    /// Removes the entry with this rank, which must exist.
    pub fn remove_nth(&mut self, rank: usize) {
        self.0.remove(rank..rank + 1);
    }

    /// Passes its blocks to `mover`, from `rank` on. Returns the rank to go on at; `None` at the end.
    pub fn defragment(&mut self, rank: usize, mover: &mut Mover<'_>) -> Option<usize> {
        let reached = self.0.defragment(rank, mover);
        if reached < self.len() { Some(reached) } else { None }
    }

    /// Panics if the entries are out of order, or miscounted. Reads all.
    pub fn check_invariants(&self) {
        self.0.check_invariants();
    }
}

fn unpack(entry: Entry<'_>) -> (Instant, &[u8]) {
    // Only damaged memory has a shorter key.
    (Instant(entry.key.first_chunk().copied().map_or(0, u64::from_be_bytes)), entry.value.bytes())
}
