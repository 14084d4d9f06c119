//! Expiry times.

use std::collections::BTreeSet;

use jumpgate_types::api::Key;
use jumpgate_types::base::Instant;

/// The expiry times of one table, soonest first.
///
/// [`Expiry::poll`] returns each key once, because its caller then replicates the delete. If that fails, for example
/// because the caller is no longer primary, [`Expiry::rearm`] makes all keys available again.
#[derive(Clone, Debug, Default)]
pub struct Expiry {
    due: BTreeSet<(Instant, Key)>,
    polled: BTreeSet<(Instant, Key)>,
}

impl Expiry {
    /// `key` expires at `deadline`.
    pub fn insert(&mut self, deadline: Instant, key: Key) {
        self.due.insert((deadline, key));
    }

    /// Removes `key`, which was to expire at `deadline`. If damaged memory has changed the deadline, this searches all
    /// entries for the key.
    pub fn remove(&mut self, deadline: Instant, key: &Key) {
        let entry = (deadline, key.clone());
        if !self.due.remove(&entry) && !self.polled.remove(&entry) {
            self.due.retain(|(_, other)| other != key);
            self.polled.retain(|(_, other)| other != key);
        }
    }

    /// The soonest deadline that wasn't polled.
    pub fn next_deadline(&self) -> Instant {
        self.due.first().map_or(Instant::FAR, |(deadline, _)| *deadline)
    }

    /// The next key that has expired `now`, once.
    pub fn poll(&mut self, now: Instant) -> Option<Key> {
        if self.next_deadline() > now {
            return None;
        }
        let entry = self.due.pop_first()?;
        let key = entry.1.clone();
        self.polled.insert(entry);
        Some(key)
    }

    /// Makes all polled keys available again.
    pub fn rearm(&mut self) {
        self.due.append(&mut self.polled);
    }

    /// The number of keys with a deadline.
    pub fn len(&self) -> usize {
        self.due.len() + self.polled.len()
    }
}
