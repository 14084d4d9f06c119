//! [`Set`]: Redis' sets.

use std::ops::Range;

use crate::collection::typed;
use crate::leaf::Item;

typed! {
    /// Distinct members. A small set keeps them in the order of insertion.
    Set
}

impl Set {
    /// Whether it has `member`.
    #[must_use]
    pub fn contains(&self, member: &[u8]) -> bool {
        self.0.find(member).is_some()
    }

    /// Adds `member`, and returns whether it is new. If not, nothing is written.
    pub fn insert(&mut self, member: &[u8]) -> bool {
        !self.contains(member) && self.0.put_member(member, member.into(), self.len())
    }

    /// Removes `member`. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove_member(member)
    }

    /// The members with these ranks, as far as there are any.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Item<'_>> + Clone {
        self.0.values(ranks)
    }

    /// About `count` members from `cursor` on, and the next cursor, which is 0 at the end. A small set has one page.
    pub fn scan(&self, cursor: u64, count: usize) -> (impl Iterator<Item = Item<'_>>, u64) {
        let (ranks, next) = self.0.scan(cursor, count);
        (self.range(ranks), next)
    }
}
