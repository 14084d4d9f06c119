//! Combines large sets. Their rows are in the order of their addresses, so a merge hashes no member and searches for none.

use crate::collection::Form;
use crate::leaf::Item;
use crate::rows::{Row, Rows, Stamp};
use crate::set::Set;
use crate::sizes::sizes;
use crate::tree::Prefix;

/// A search takes about as long as this many steps of a merge.
const STEPS_PER_SEARCH: usize = 16;

/// Borrowed members of large sets, each once, in the order of their addresses.
#[derive(Debug, Default)]
pub struct MergedSet<'a>(Vec<(Prefix, Row<'a>)>);

/// A set whose members are rows.
#[derive(Clone, Copy, Debug)]
pub struct LargeSet<'a>(&'a Rows);

impl Set {
    /// `None` if the members are in the set's head.
    #[must_use]
    pub const fn as_large(&self) -> Option<LargeSet<'_>> {
        if let Form::Rows(rows) = &self.0.form { Some(LargeSet(rows)) } else { None }
    }
}

impl<'a> LargeSet<'a> {
    /// The number of members.
    #[must_use]
    pub fn count(self) -> usize {
        self.0.len()
    }

    /// A member's address is as long as a prefix.
    fn rows(self) -> impl Iterator<Item = (Prefix, Row<'a>)> {
        self.0.range(0..self.0.len()).map(|row| (Prefix::of(row.address), row))
    }
}

impl<'a> MergedSet<'a> {
    /// The memory of a member, besides its bytes, which stay where they are.
    pub const MEMBER_BYTES: usize = size_of::<(Prefix, Row<'static>)>();

    /// The members that are in any of `sets`.
    #[must_use]
    pub fn union(sets: &[LargeSet<'a>]) -> Self {
        let mut rows = Vec::with_capacity(sets.iter().map(|set| set.count()).sum());
        sets.iter().for_each(|set| rows.extend(set.rows()));
        // The stable sort merges parts that are in order already.
        rows.sort_by_key(|(address, _)| *address);
        rows.dedup_by_key(|(address, _)| *address);
        Self(rows)
    }

    /// The work of [`Self::retain`], in searches.
    #[must_use]
    pub fn work_to_compare(&self, other: LargeSet<'_>) -> usize {
        self.0.len().min((self.0.len() + other.count()) / STEPS_PER_SEARCH)
    }

    /// Keeps the members that are in `other` if `are_shared`, and else those that aren't.
    pub fn retain(&mut self, other: LargeSet<'_>, are_shared: bool) {
        if self.0.len() * STEPS_PER_SEARCH < other.count() {
            return self.0.retain(|(_, row)| other.0.get(row.address).is_some() == are_shared);
        }
        let mut theirs = other.rows().map(|(address, _)| address).peekable();
        self.0.retain(|(address, _)| {
            while theirs.next_if(|their| their < address).is_some() {}
            (theirs.peek() == Some(address)) == are_shared
        });
    }

    /// The members.
    pub fn members(&self) -> impl ExactSizeIterator<Item = Item<'a>> + Clone {
        self.0.iter().map(|(_, row)| row.value)
    }

    /// A new set with the members.
    #[must_use]
    pub fn to_set(&self) -> Set {
        let mut set = Set::default();
        if self.0.len() <= sizes().inline_members_max {
            self.members().for_each(|member| _ = set.insert(&member));
            return set;
        }
        let mut rows = Rows::new(set.0.kind());
        rows.append(self.0.iter().map(|(_, row)| (row.address, row.value, Stamp::in_draft(row.address, &row.value))));
        set.0.form = Form::Rows(rows);
        Set(set.0.copied())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jumpgate_types::base::Rng;

    use super::*;
    use crate::with_tiny_trees;

    fn drawn(rng: &mut Rng) -> (Set, BTreeSet<Vec<u8>>) {
        let share = 1 + rng.below(2) * rng.below(90);
        let numbers = (0..300).filter(|number| *number < 3 || rng.below(share) == 0);
        let model: BTreeSet<Vec<u8>> = numbers.map(|number| number.to_string().repeat(number % 9 + 1).into()).collect();
        let mut set = Set::default();
        model.iter().for_each(|member| _ = set.insert(member));
        (set, model)
    }

    fn assert_same(merged: &MergedSet<'_>, model: &BTreeSet<Vec<u8>>) {
        let set = merged.to_set();
        set.as_large().inspect(|large| large.0.check_invariants());
        assert_eq!(set.len(), model.len());
        assert!(model.iter().all(|member| set.contains(member)));
    }

    #[test]
    fn merged_sets_have_the_members_of_plain_ones() {
        for mut rng in (0..60).map(Rng::new) {
            with_tiny_trees(|| {
                let [(one, ours), (other, theirs)] = [(); 2].map(|()| drawn(&mut rng));
                let sets = [&one, &other].map(|set| set.as_large().expect("it has three members"));
                assert_same(&MergedSet::union(&sets), &(&ours | &theirs));
                for (are_shared, expected) in [(true, &ours & &theirs), (false, &ours - &theirs)] {
                    let mut merged = MergedSet::union(&sets[..1]);
                    merged.retain(sets[1], are_shared);
                    assert_same(&merged, &expected);
                }
            });
        }
    }
}
