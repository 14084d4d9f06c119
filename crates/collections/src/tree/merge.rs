//! Finds and changes many entries of a tree in their order. Entries that are close to each other share a descent.

use std::ops::Range;

use super::{Prefix, Split, Tree};
use crate::leaf::{Entry, Leaf};

/// The paths to so many entries are fetched from memory together.
const FETCHED_AT_ONCE: usize = 16;
/// Reading up to so many entries of a leaf is cheaper than a search from the root.
const SCANNED_MAX: usize = 8;
/// An insert with its search takes about as long as appending this many entries.
const APPENDS_PER_INSERT: usize = 2;

/// A change by the ranks that a tree had before: it removes entries, inserts one, or replaces one by one with its key.
pub(crate) struct Splice<'a> {
    /// The entries that go. For an insert it is empty, and begins at the rank of the next entry.
    pub ranks: Range<usize>,
    pub entry: Option<Entry<'a>>,
}

impl Tree {
    /// Tells `found` for each of `sought` how many entries are below it, and which one equals it. `place_of` gives its
    /// key, and its value if that counts. These must rise.
    pub(crate) fn find_all<'t, 's, T>(
        &'t self,
        sought: &'s [T],
        place_of: impl Fn(&'s T) -> (&'s [u8], Option<&'s [u8]>),
        mut found: impl FnMut(&'s T, usize, Option<Entry<'t>>),
    ) {
        // The ranks never fall, and no entry is found twice, even if damaged memory has put entries out of order.
        let mut next = 0;
        let mut near: Option<(&Leaf, Range<usize>)> = None;
        let mut fetched = if self.is_large() { 2 } else { usize::MAX };
        for (nth, item) in sought.iter().enumerate() {
            let (key, value) = place_of(item);
            let compare = |entry: &Entry<'_>| match (entry.key.cmp(key), value) {
                (order, Some(value)) if order.is_eq() => entry.value.bytes().cmp(value),
                (order, _) => order,
            };
            let mut place = None;
            if let Some((leaf, ranks)) = &near {
                // The few rows that most commands change are often far apart, so the first scans are shorter.
                for rank in next..ranks.end.min(next + SCANNED_MAX.min(nth)) {
                    let entry = leaf.get(rank - ranks.start);
                    let order = compare(&entry);
                    if order.is_ge() {
                        place = Some((rank, order.is_eq().then_some(entry)));
                        break;
                    }
                }
            }
            let (rank, entry) = place.unwrap_or_else(|| {
                if next == self.len() {
                    return (next, None);
                }
                if near.is_none() && nth >= fetched && nth + 1 < sought.len() {
                    fetched = sought.len().min(nth + FETCHED_AT_ONCE);
                    self.prefetch(sought[nth..fetched].iter().map(|item| place_of(item).0));
                }
                let Some((before, leaf, index)) = self.search(key, value.unwrap_or_default()) else { return (0, None) };
                let (rank, end) = (next.max(before + index), before + leaf.len());
                let home = if rank < end { Some((leaf, before..end)) } else { self.leaf_with(rank) };
                let entry = home.as_ref().map(|(leaf, ranks)| leaf.get(rank - ranks.start));
                near = if rank - next < SCANNED_MAX { home } else { None };
                (rank, entry.filter(|entry| compare(entry).is_eq()))
            });
            next = rank + usize::from(entry.is_some());
            found(item, rank, entry);
        }
    }

    /// Makes changes whose ranks rise, with one descent for each leaf.
    pub(crate) fn splice<'a>(&mut self, mut splices: impl Iterator<Item = Splice<'a>>) {
        let (mut inserted, mut removed) = (0, 0);
        let mut next = splices.next();
        while let Some(first) = &next {
            let mut rank = first.ranks.start + inserted - removed;
            let mut split = Split::InTheMiddle;
            if first.ranks.is_empty() {
                split = self.split_for(rank);
                // Insert behind the previous entry, which exists even at the end of the tree.
                rank = rank.saturating_sub(1);
            }
            self.change(rank, split, &mut |leaf, index| {
                let before = rank - index;
                while let Some(Splice { ranks, entry }) = &mut next {
                    let index = ranks.start + inserted - removed - before;
                    let count = ranks.end - ranks.start;
                    if index + count.min(1) > leaf.len() {
                        break;
                    }
                    match *entry {
                        Some(entry) if count == 0 => {
                            leaf.insert(index, entry);
                            inserted += 1;
                        }
                        Some(entry) => leaf.replace(index, entry),
                        None => {
                            let here = count.min(leaf.len() - index);
                            leaf.remove(index..index + here);
                            ranks.start += here;
                            removed += here;
                            if here < count {
                                break;
                            }
                        }
                    }
                    next = splices.next();
                    if leaf.is_overfull() {
                        break;
                    }
                }
            });
        }
    }

    /// Inserts entries in any order. If they are many for this tree, it is built anew.
    pub(crate) fn insert_all<'a>(&mut self, entries: impl ExactSizeIterator<Item = Entry<'a>>) {
        if entries.len() == 0 {
            return;
        }
        if entries.len() * APPENDS_PER_INSERT < self.len() {
            let entries: Vec<_> = entries.collect();
            let mut splices = Vec::with_capacity(entries.len());
            self.find_all(&sorted(&entries), place_of, |(_, entry), rank, _| {
                splices.push(Splice { ranks: rank..rank, entry: Some(**entry) });
            });
            return self.splice(splices.into_iter());
        }
        let before = std::mem::take(self);
        let mut all: Vec<Entry<'_>> = before.range(0..usize::MAX).collect();
        entries.for_each(|entry| all.push(entry));
        let mut places = sorted(&all).into_iter();
        self.append(|leaf| places.next().map(|(_, entry)| leaf.insert(leaf.len(), *entry)).is_some());
    }

    /// Removes entries in any order. Returns those that aren't here with the same note.
    pub(crate) fn remove_all<'a>(&mut self, entries: &[Entry<'a>]) -> Vec<Entry<'a>> {
        let mut missing = Vec::new();
        self.remove_found(&sorted(entries), place_of, |(_, entry), found| {
            let is_here = found.is_some_and(|found| found.note == entry.note);
            if !is_here {
                missing.push(**entry);
            }
            is_here
        });
        missing
    }

    /// Removes the entries that [`Self::find_all`] finds, and for which `removes` returns true.
    pub(crate) fn remove_found<'s, T>(
        &mut self,
        sought: &'s [T],
        place_of: impl Fn(&'s T) -> (&'s [u8], Option<&'s [u8]>),
        mut removes: impl FnMut(&'s T, Option<Entry<'_>>) -> bool,
    ) {
        let mut runs: Vec<Range<usize>> = Vec::with_capacity(sought.len());
        self.find_all(sought, place_of, |item, rank, found| {
            if removes(item, found) && found.is_some() {
                match runs.last_mut() {
                    Some(last) if last.end == rank => last.end += 1,
                    _ => runs.push(rank..rank + 1),
                }
            }
        });
        self.splice(runs.into_iter().map(|ranks| Splice { ranks, entry: None }));
    }
}

/// The entries in the order of a tree.
fn sorted<'e, 'a>(entries: &'e [Entry<'a>]) -> Vec<(Prefix, &'e Entry<'a>)> {
    let mut places: Vec<_> = entries.iter().map(|entry| (Prefix::of(entry.key), entry)).collect();
    places.sort_by(|(prefix, one), (other_prefix, other)| {
        if prefix != other_prefix {
            prefix.cmp(other_prefix)
        } else if one.key.len() == other.key.len() && one.key.len() <= size_of::<Prefix>() {
            one.value.bytes().cmp(other.value.bytes())
        } else {
            (one.key, one.value.bytes()).cmp(&(other.key, other.value.bytes()))
        }
    });
    places
}

const fn place_of<'s>((_, entry): &'s (Prefix, &Entry<'_>)) -> (&'s [u8], Option<&'s [u8]>) {
    (entry.key, Some(entry.value.bytes()))
}
