//! [`Set`]: Redis' sets.

use std::ops::Range;

use crate::collection::{Form, typed};
use crate::leaf::Item;
use crate::members::address_of;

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
        let Form::Rows(rows) = &self.0.form else {
            return !self.contains(member) && self.0.put_member(member, member.into(), self.len());
        };
        let address = address_of(member);
        let (rank, None) = rows.seek(&address) else { return false };
        self.0.insert_row(rank, &address, member.into());
        true
    }

    /// Adds `members`, and returns how many are new. Sorting them takes memory for each.
    pub fn insert_all(&mut self, members: &[&[u8]]) -> usize {
        let Some(mut sorted) = self.0.prepare_merge(members.iter().copied(), true) else {
            return members.iter().map(|member| usize::from(self.insert(member))).sum();
        };
        sorted.dedup_by_key(|(address, _)| *address);
        let before = self.len();
        self.0.put_rows(
            &sorted,
            |(address, _)| &address[..],
            |(_, nth), known| {
                if known.is_none() { Some(Item::from(members[*nth])) } else { None }
            },
        );
        self.len() - before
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
