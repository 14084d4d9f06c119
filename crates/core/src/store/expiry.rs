//! The index of a table's keys by their expiry times.

use std::collections::BTreeSet;

use jumpgate_types::api::Key;
use jumpgate_types::base::Instant;

/// The expiry times of one table, soonest first.
///
/// [`Expiry::poll`] returns each key once, because its caller then replicates the delete. If that fails, for example
/// because the caller is no longer primary, [`Expiry::rearm`] makes all keys available again.
#[derive(Clone, Debug, Default)]
pub(super) struct Expiry(Option<Box<Deadlines>>);

#[derive(Clone, Debug, Default)]
struct Deadlines {
    due: BTreeSet<(Instant, Key)>,
    polled: BTreeSet<(Instant, Key)>,
    /// The sum of all deadlines.
    sum: u128,
}

impl Expiry {
    /// `key` expires at `deadline`.
    pub(super) fn insert(&mut self, deadline: Instant, key: Key) {
        let all = self.0.get_or_insert_default();
        all.due.insert((deadline, key));
        all.sum += u128::from(deadline.0);
    }

    /// Removes `key`, which was to expire at `deadline`. If damaged memory has changed the deadline, this searches all
    /// entries for the key.
    pub(super) fn remove(&mut self, deadline: Instant, key: &Key) {
        let Some(Deadlines { due, polled, sum }) = self.0.as_deref_mut() else { return };
        *sum = sum.saturating_sub(u128::from(deadline.0));
        let entry = (deadline, key.clone());
        if !due.remove(&entry) && !polled.remove(&entry) {
            due.retain(|(_, other)| other != key);
            polled.retain(|(_, other)| other != key);
        }
    }

    /// The soonest deadline that wasn't polled.
    pub(super) fn next_deadline(&self) -> Instant {
        self.0.as_ref().and_then(|all| all.due.first()).map_or(Instant::FAR, |(deadline, _)| *deadline)
    }

    /// The next key that has expired `now`, once.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Key> {
        if self.next_deadline() > now {
            return None;
        }
        let all = self.0.as_mut()?;
        let entry = all.due.pop_first()?;
        let key = entry.1.clone();
        all.polled.insert(entry);
        Some(key)
    }

    /// Makes all polled keys available again.
    pub(super) fn rearm(&mut self) {
        // `append` would build the whole set again.
        self.0.iter_mut().for_each(|all| all.due.extend(std::mem::take(&mut all.polled)));
    }

    /// The keys that weren't polled, for a defragmentation.
    pub(super) fn due_mut(&mut self) -> Option<&mut BTreeSet<(Instant, Key)>> {
        self.0.as_mut().map(|all| &mut all.due)
    }

    /// The number of keys with a deadline.
    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |all| all.due.len() + all.polled.len())
    }

    /// The sum of their deadlines.
    pub(super) fn sum(&self) -> u128 {
        self.0.as_ref().map_or(0, |all| all.sum)
    }

    /// The keys that weren't polled, soonest first.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().flat_map(|all| &all.due).map(|(_, key)| key)
    }

    /// Up to `count` keys that weren't polled, some perhaps twice. Half of them are the next to expire, which are the
    /// oldest if times to live are alike. The other half is spread evenly over the range of deadlines, with an offset
    /// from the random `bits`.
    pub(super) fn sample(&self, bits: u64, count: usize) -> impl Iterator<Item = &Key> {
        let spread = (0..count as u64 / 2).filter_map(move |nth| {
            let due = &self.0.as_ref()?.due;
            let (first, last) = (due.first()?.0, due.last()?.0);
            let stretch = (last.0 - first.0) / (count as u64 / 2);
            let at = Instant(first.0 + nth * stretch + bits % stretch.max(1));
            // The lowest key that there is.
            due.range((at, Key::new([0]).ok()?)..).next().map(|(_, key)| key)
        });
        self.keys().take(count.div_ceil(2)).chain(spread)
    }
}
