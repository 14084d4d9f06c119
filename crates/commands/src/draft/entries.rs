//! The keys that a draft has read or changed, each with its entry.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::{Bound, Index};

use jumpgate_types::api::Key;
use rustc_hash::FxHashMap;

/// Up to this many entries are searched one by one.
const UNINDEXED_MAX: usize = 8;

/// A map from keys to large entries, which aren't moved by an insert. Most drafts have one key, and a command asks for its
/// key several times in a row.
pub(super) struct Entries<E> {
    all: Vec<(Key, E)>,
    /// The place of each key in `all`. Empty as long as there have never been more than [`UNINDEXED_MAX`].
    places: FxHashMap<Key, u32>,
    /// All keys in their order, once a command has listed some.
    sorted: Option<BTreeSet<Key>>,
    /// The place that was last found.
    last: Cell<usize>,
}

impl<E> Default for Entries<E> {
    fn default() -> Self {
        Self { all: Vec::new(), places: FxHashMap::default(), sorted: None, last: Cell::new(0) }
    }
}

impl<E> Entries<E> {
    #[inline]
    fn place_of(&self, key: &Key) -> Option<usize> {
        let last = self.last.get();
        if self.all.get(last).is_some_and(|(known, _)| known == key) {
            return Some(last);
        }
        self.search(key)
    }

    fn search(&self, key: &Key) -> Option<usize> {
        let found = match self.places.is_empty() {
            true => self.all.iter().position(|(known, _)| known == key),
            false => self.places.get(key).map(|place| *place as usize),
        };
        found.inspect(|place| self.last.set(*place))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn contains_key(&self, key: &Key) -> bool {
        self.place_of(key).is_some()
    }

    pub(super) fn get(&self, key: &Key) -> Option<&E> {
        self.place_of(key).map(|place| &self.all[place].1)
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut E> {
        self.place_of(key).map(|place| &mut self.all[place].1)
    }

    /// Adds the entry of a key that has none. `expected` guesses how many entries there will be.
    #[inline]
    pub(super) fn add(&mut self, key: &Key, entry: E, expected: usize) {
        debug_assert!(!self.contains_key(key), "{key:?} has an entry");
        if self.all.capacity() == 0 {
            self.all = Vec::with_capacity((expected + 1).min(UNINDEXED_MAX));
        } else if self.all.len() == UNINDEXED_MAX && self.places.is_empty() {
            self.index_all(expected);
        }
        if !self.places.is_empty() {
            self.places.insert(key.clone(), self.all.len() as u32);
        }
        if let Some(sorted) = &mut self.sorted {
            sorted.insert(key.clone());
        }
        self.last.set(self.all.len());
        self.all.push((key.clone(), entry));
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(place) = self.place_of(key) else { return };
        self.all.swap_remove(place);
        self.places.remove(key);
        self.sorted.iter_mut().for_each(|sorted| _ = sorted.remove(key));
        if let Some(moved) = self.all.get(place).and_then(|(moved, _)| self.places.get_mut(moved)) {
            *moved = place as u32;
        }
    }

    /// The entries from `start` on, in the order of their keys.
    pub(super) fn range(&mut self, start: Bound<&Key>) -> impl Iterator<Item = (&Key, &E)> {
        self.sorted.get_or_insert_with(|| self.all.iter().map(|(key, _)| key.clone()).collect());
        let keys = self.sorted.as_ref().map(|sorted| sorted.range::<Key, _>((start, Bound::Unbounded)));
        keys.into_iter().flatten().map(|key| (key, &self[key]))
    }

    /// The keys, in no particular order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.all.iter().map(|(key, _)| key)
    }

    /// Takes all entries, in no particular order.
    pub(super) fn take_all(&mut self) -> Vec<(Key, E)> {
        std::mem::take(self).all
    }

    fn index_all(&mut self, expected: usize) {
        self.all.reserve(expected.saturating_sub(self.all.len()));
        self.places.reserve(expected);
        self.places.extend(self.all.iter().map(|(key, _)| key.clone()).zip(0..));
    }
}

impl<E> Index<&Key> for Entries<E> {
    type Output = E;

    fn index(&self, key: &Key) -> &E {
        self.get(key).expect("the key is loaded")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jumpgate_types::base::Rng;

    use super::*;

    #[test]
    fn entries_behave_like_a_sorted_map_with_few_keys_and_with_many() {
        for seed in 0..50 {
            let (mut rng, mut entries, mut model) = (Rng::new(seed), Entries::default(), BTreeMap::new());
            for value in 0..200 {
                let key = Key::new(format!("k{}", rng.bits() % (seed + 2))).expect("a key");
                assert_eq!(entries.get(&key), model.get(&key));
                if model.remove(&key).is_some() {
                    entries.remove(&key);
                } else if rng.bits() % 16 == 0 {
                    assert!(entries.range(Bound::Excluded(&key)).eq(model.range(key.clone()..)));
                } else {
                    entries.add(&key, value, 0);
                    model.insert(key, value);
                }
            }
            assert_eq!(entries.take_all().into_iter().collect::<BTreeMap<_, _>>(), model);
        }
    }
}
