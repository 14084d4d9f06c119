//! Finds the leaf of a key in a block of an [`Index`](super::index::Index), and in the same way its block.
//!
//! A leaf begins with the record of its *separator*. Reading that key from memory takes as long as hundreds of
//! comparisons, and a binary search would read ten such keys. So the first bytes of all separators lie side by side
//! here, without the prefix that all of them share.

/// The separators of all leaves but the first, which also takes all keys below its own.
///
/// Most searches end with the first eight bytes. So these have a list of their own, which fits into the processor's cache.
///
/// Invariant ([`Separators::check_invariants`]): each separator begins with `prefix`, and its head follows.
#[derive(Clone, Debug, Default)]
pub(super) struct Separators {
    prefix: Box<[u8]>,
    /// The first word of each head.
    firsts: Vec<u64>,
    /// The other words of each head.
    others: Vec<Others>,
}

/// The first 32 bytes after the prefix, as numbers with the same order. Zeros stand for missing bytes.
type Head = (u64, Others);
type Others = [u64; 3];

#[inline]
fn head_of(rest: &[u8]) -> Head {
    let mut head = [0; 32];
    let length = rest.len().min(head.len());
    head[..length].copy_from_slice(&rest[..length]);
    let (words, _) = head.as_chunks();
    (u64::from_be_bytes(words[0]), std::array::from_fn(|nth| u64::from_be_bytes(words[nth + 1])))
}

impl Separators {
    /// The number of separators that are not above `key`. `separator` returns one of them.
    // Not inlined: most tables are small and have no separators, and their searches are faster with a small stack
    // frame.
    #[inline(never)]
    pub(super) fn count_through<'a>(&self, key: &[u8], separator: impl Fn(usize) -> &'a [u8]) -> usize {
        let (start, rest) = key.split_at(key.len().min(self.prefix.len()));
        // Comparing with an empty allocation is slow with AVX-512, which loads from its dangling address.
        if !self.prefix.is_empty() && *start != *self.prefix {
            return if *start < *self.prefix { 0 } else { self.firsts.len() };
        }
        // The first word of the head, mostly without a copy.
        let first = match (rest.first_chunk(), key.last_chunk()) {
            (Some(word), _) => u64::from_be_bytes(*word),
            (None, Some(end)) => u64::from_be_bytes(*end).unbounded_shl(8 * (8 - rest.len()) as u32),
            (None, None) => head_of(rest).0,
        };
        let low = self.firsts.partition_point(|known| *known < first);
        if self.firsts.get(low) != Some(&first) {
            return low;
        }
        let (_, others) = head_of(rest);
        let alike = &self.others[low..low + self.firsts[low..].partition_point(|known| *known == first)];
        // Only those with the same head have to be compared as a whole. Mostly there are none.
        let mut high = low + alike.partition_point(|known| *known <= others);
        let mut low = low + alike.partition_point(|known| *known < others);
        while low < high {
            let middle = usize::midpoint(low, high);
            if separator(middle) <= key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// Adds the separator of a new leaf. `all` are the separators after that, in order.
    pub(super) fn insert<'a>(
        &mut self,
        nth: usize,
        added: &[u8],
        all: impl DoubleEndedIterator<Item = &'a [u8]> + Clone,
    ) {
        // With more separators, it is worth looking for a longer prefix.
        if self.firsts.len().is_power_of_two() || !added.starts_with(&self.prefix) {
            *self = Self::of(all);
        } else {
            let (first, others) = head_of(&added[self.prefix.len()..]);
            self.firsts.insert(nth, first);
            self.others.insert(nth, others);
        }
    }

    /// Replaces a separator. `all` are the separators after that.
    pub(super) fn replace<'a>(
        &mut self,
        nth: usize,
        new: &[u8],
        all: impl DoubleEndedIterator<Item = &'a [u8]> + Clone,
    ) {
        match new.strip_prefix(&*self.prefix) {
            Some(rest) => (self.firsts[nth], self.others[nth]) = head_of(rest),
            None => *self = Self::of(all),
        }
    }

    /// Removes the separator of a leaf that has gone.
    pub(super) fn remove(&mut self, nth: usize) {
        self.firsts.remove(nth);
        self.others.remove(nth);
    }

    /// These separators, which must rise.
    pub(super) fn of<'a>(all: impl DoubleEndedIterator<Item = &'a [u8]> + Clone) -> Self {
        let (first, last) = (all.clone().next().unwrap_or_default(), all.clone().next_back().unwrap_or_default());
        let shared = first.iter().zip(last).take_while(|(one, other)| one == other).count();
        let (firsts, others) = all.map(|separator| head_of(&separator[shared..])).unzip();
        Self { prefix: first[..shared].into(), firsts, others }
    }

    /// Panics if these are not the separators.
    pub(super) fn check_invariants<'a>(&self, all: impl Iterator<Item = &'a [u8]>) {
        let heads = all.map(|separator| {
            head_of(separator.strip_prefix(&*self.prefix).unwrap_or_else(|| panic!("{separator:?} has another prefix")))
        });
        let known = self.firsts.iter().copied().zip(self.others.iter().copied());
        assert!(heads.eq(known), "the heads of separators are outdated");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_finds_its_place_among_separators_that_are_alike() {
        let long = "a long key that begins like others ";
        let ends = ["", "\0", "\0\0", "1", "12345678", "12345678a", "12345679", "2"];
        let mut keys: Vec<String> = ends.iter().flat_map(|end| [(*end).to_owned(), format!("{long}{end}")]).collect();
        keys.sort_unstable();
        keys.dedup();
        for first in 0..keys.len() {
            for last in first..keys.len() {
                let all: Vec<&[u8]> = keys[first..=last].iter().map(|key| key.as_bytes()).collect();
                let separators = Separators::of(all.iter().copied());
                separators.check_invariants(all.iter().copied());
                for key in keys.iter().flat_map(|key| [key.clone(), format!("{key}\0b"), format!("{key}x")]) {
                    let expected = all.partition_point(|separator| *separator <= key.as_bytes());
                    let found = separators.count_through(key.as_bytes(), |nth| all[nth]);
                    assert_eq!(found, expected, "{key:?} among {:?}", &keys[first..=last]);
                }
            }
        }
    }
}
