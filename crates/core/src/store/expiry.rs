//! The index of a table's keys by their expiry times.

use std::collections::BTreeSet;

use jumpgate_collections::Deadlines;
use jumpgate_types::api::Key;
use jumpgate_types::base::{Instant, Mover};

/// The expiry times of one table, soonest first.
///
/// [`Expiry::poll`] returns each key once, because its caller then replicates the delete. If that fails, for example
/// because the caller is no longer primary, [`Expiry::rearm`] makes all keys available again.
#[derive(Clone, Debug, Default)]
pub(super) struct Expiry(Option<Box<Expiring>>);

/// Invariant ([`Expiry::check_invariants`]): `soonest` is the first deadline in `due`, or [`Instant::FAR`].
#[derive(Clone, Debug)]
struct Expiring {
    due: Deadlines,
    /// A shard asks for it after every call of a replica.
    soonest: Instant,
    polled: BTreeSet<(Instant, Key)>,
    /// The sum of all deadlines.
    sum: u128,
}

impl Default for Expiring {
    fn default() -> Self {
        Self { due: Deadlines::default(), soonest: Instant::FAR, polled: BTreeSet::new(), sum: 0 }
    }
}

impl Expiring {
    fn add_due(&mut self, deadline: Instant, key: &Key) {
        self.due.insert(deadline, key.as_bytes());
        self.soonest = self.soonest.min(deadline);
    }

    fn first_deadline(&self) -> Instant {
        self.due.nth(0).map_or(Instant::FAR, |(deadline, _)| deadline)
    }

    /// Removes `key`, whatever its deadline is. It reads all entries.
    #[cold]
    fn search_and_remove(&mut self, key: &Key) {
        let rank = self.due.iter().position(|(_, other)| other == key.as_bytes());
        if let Some(rank) = rank {
            self.due.remove_nth(rank);
            self.soonest = self.first_deadline();
        }
        self.polled.retain(|(_, other)| other != key);
    }
}

impl Expiry {
    /// `key` expires at `deadline`.
    pub(super) fn insert(&mut self, deadline: Instant, key: &Key) {
        let all = self.0.get_or_insert_default();
        all.add_due(deadline, key);
        all.sum += deadline.expiry_nanos();
    }

    /// Removes `key`, which was to expire at `deadline`. If damaged memory has changed the deadline, this searches all
    /// entries for the key.
    pub(super) fn remove(&mut self, deadline: Instant, key: &Key) {
        let Some(all) = self.0.as_deref_mut() else { return };
        all.sum = all.sum.saturating_sub(deadline.expiry_nanos());
        if deadline >= all.soonest && all.due.remove(deadline, key.as_bytes()) {
            if deadline == all.soonest {
                all.soonest = all.first_deadline();
            }
        } else if !all.polled.remove(&(deadline, key.clone())) {
            all.search_and_remove(key);
        }
    }

    /// The soonest deadline that wasn't polled.
    pub(super) fn next_deadline(&self) -> Instant {
        self.0.as_ref().map_or(Instant::FAR, |all| all.soonest)
    }

    /// The next key that has expired `now`, once.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Key> {
        if self.next_deadline() > now {
            return None;
        }
        let all = self.0.as_mut()?;
        let (deadline, key) = all.due.nth(0)?;
        let key = Key::from_stored(key).expect("the index of deadlines has only keys");
        all.due.remove_nth(0);
        all.soonest = all.first_deadline();
        all.polled.insert((deadline, key.clone()));
        Some(key)
    }

    /// Makes all polled keys available again.
    pub(super) fn rearm(&mut self) {
        let Some(all) = self.0.as_deref_mut() else { return };
        for (deadline, key) in std::mem::take(&mut all.polled) {
            all.add_due(deadline, &key);
        }
    }

    /// Passes the blocks of the keys that weren't polled to `mover`. See [`Deadlines::defragment`].
    pub(super) fn defragment(&mut self, rank: usize, mover: &mut Mover<'_>) -> Option<usize> {
        self.0.as_mut()?.due.defragment(rank, mover)
    }

    /// The number of keys with a deadline.
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |all| all.due.len() + all.polled.len())
    }

    /// The sum of their deadlines.
    pub(super) fn sum(&self) -> u128 {
        self.0.as_ref().map_or(0, |all| all.sum)
    }

    /// The bytes of the keys that weren't polled, soonest first.
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|all| all.due.iter()).map(|(_, key)| key)
    }

    /// Up to `count` keys that weren't polled, some perhaps twice. Half of them are the next to expire, which are the
    /// oldest if times to live are alike. The other half is spread evenly over the range of deadlines, with an offset
    /// from the random `bits`.
    pub(super) fn sample(&self, bits: u64, count: usize) -> impl Iterator<Item = &[u8]> {
        let spread = self.0.iter().flat_map(move |all| {
            let first = all.soonest;
            let last = all.due.nth(all.due.len().saturating_sub(1)).map_or(first, |(deadline, _)| deadline);
            (0..count as u64 / 2).filter_map(move |nth| {
                let stretch = (last.0 - first.0) / (count as u64 / 2);
                let at = Instant(first.0 + nth * stretch + bits % stretch.max(1));
                all.due.first_from(at).map(|(_, key)| key)
            })
        });
        self.keys().take(count.div_ceil(2)).chain(spread)
    }

    /// Panics if the index contradicts itself. It reads all entries.
    pub(super) fn check_invariants(&self) {
        if let Some(all) = &self.0 {
            all.due.check_invariants();
            assert_eq!(all.soonest, all.first_deadline(), "the soonest deadline is outdated");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jumpgate_collections::with_tiny_trees;
    use jumpgate_types::base::Rng;

    use super::*;

    /// What [`Expiry::sample`] returns for these entries.
    fn sample_of(due: &BTreeSet<(Instant, Key)>, bits: u64, count: u64) -> Vec<&[u8]> {
        let (Some((first, _)), Some((last, _))) = (due.first(), due.last()) else { return Vec::new() };
        let stretch = (last.0 - first.0) / (count / 2);
        let starts = (0..count / 2).map(|nth| first.0 + nth * stretch + bits % stretch.max(1));
        let spread = starts.filter_map(|start| due.iter().find(|(deadline, _)| deadline.0 >= start));
        due.iter().take(count.div_ceil(2) as usize).chain(spread).map(|(_, key)| key.as_bytes()).collect()
    }

    fn compare_with_ordered_sets(seed: u64) {
        let (mut rng, mut expiry) = (Rng::new(seed), Expiry::default());
        let (mut deadlines, mut due) = (BTreeMap::<Key, Instant>::new(), BTreeSet::new());
        for step in 0..1500 {
            let number = rng.below(200);
            let key = Key::new(number.to_string().repeat(if number % 9 == 0 { 150 } else { 1 })).expect("a key");
            if let Some(deadline) = deadlines.remove(&key) {
                // Damaged memory may have changed the deadline in the record.
                let flipped = if rng.below(10) == 0 { 1 << rng.below(8) } else { 0 };
                expiry.remove(Instant(deadline.0 ^ flipped), &key);
                due.remove(&(deadline, key.clone()));
            }
            let now = Instant(step / 8);
            match rng.below(40) {
                0 => {
                    expiry.rearm();
                    due = deadlines.iter().map(|(key, deadline)| (*deadline, key.clone())).collect();
                }
                1 => {
                    expiry.defragment(rng.below(100) as usize, &mut Mover::new(&|_| true, 50));
                }
                2..10 => {
                    let has_expired = due.first().is_some_and(|(deadline, _)| *deadline <= now);
                    let expected = if has_expired { due.pop_first() } else { None };
                    assert_eq!(expiry.poll(now), expected.map(|(_, key)| key), "seed {seed}");
                }
                choice => {
                    let deadline = if choice == 10 { Instant::FAR } else { Instant(now.0 + rng.below(20)) };
                    expiry.insert(deadline, &key);
                    deadlines.insert(key.clone(), deadline);
                    due.insert((deadline, key));
                }
            }
            expiry.check_invariants();
            assert_eq!(expiry.len(), deadlines.len(), "seed {seed}");
            assert!(expiry.keys().eq(due.iter().map(|(_, key)| key.as_bytes())), "seed {seed}");
            assert!(expiry.sample(step, 5).eq(sample_of(&due, step, 5)), "seed {seed}");
        }
    }

    #[test]
    fn the_index_is_like_an_ordered_set_even_if_deadlines_are_damaged() {
        (0..3).for_each(|seed| with_tiny_trees(|| compare_with_ordered_sets(seed)));
        (3..6).for_each(compare_with_ordered_sets);
    }
}
