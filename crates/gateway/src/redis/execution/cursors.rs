//! The cursors of `SCAN`.
//!
//! The store continues a listing after a key, but Redis' cursors are numbers. So each node remembers the key of each
//! cursor. All its connections share them, because pools alternate between connections.
//!
//! No client says when it abandons a listing, so a node must forget cursors. A listing of any length has one open
//! cursor. If the node has too many cursors, the connection with the most loses its oldest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Mutex, PoisonError};

use jumpgate_types::api::Key;

/// The most cursors that no client has continued yet.
const OPEN_MAX: usize = 10_000;
/// The most cursors that were continued. A client that has lost the answer sends such a one again.
const USED_MAX: usize = 10_000;
/// Some languages can't represent larger integers.
const CURSOR_BITS: u32 = 53;

/// The cursors of all clients of a node.
#[derive(Debug, Default)]
pub(super) struct Cursors(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    cursors: HashMap<u64, Cursor>,
    /// The open cursors of each connection, by their serial numbers.
    open: HashMap<u64, BTreeMap<u64, u64>>,
    /// For each of these connections: its number of cursors, its oldest one, and itself. The last loses one next.
    ranking: BTreeSet<(usize, Reverse<u64>, u64)>,
    /// The oldest first.
    used: VecDeque<u64>,
    serial: u64,
}

#[derive(Debug)]
struct Cursor {
    after: Key,
    /// The fingerprint of the hash slots whose keys are listed up to there.
    slots: u64,
    /// The connection that got it, and its serial number, while it is open.
    owner: Option<(u64, u64)>,
}

impl Cursors {
    /// The key after which `cursor` continues, and the fingerprint of its hash slots.
    pub(super) fn find(&self, cursor: u64) -> Option<(Key, u64)> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.cursors.get(&cursor).map(|cursor| (cursor.after.clone(), cursor.slots))
    }

    /// Notes that the page of `cursor` is answered.
    pub(super) fn on_used(&self, cursor: u64) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some((client, serial)) = known.cursors.get_mut(&cursor).and_then(|it| it.owner.take()) else { return };
        known.change_open(client, |open| open.remove(&serial));
        known.used.push_back(cursor);
        if known.used.len() > USED_MAX
            && let Some(oldest) = known.used.pop_front()
        {
            known.cursors.remove(&oldest);
        }
    }

    /// Creates a cursor for the connection `client` that continues after `after`, in the hash slots with this fingerprint.
    pub(super) fn open(&self, client: u64, after: Key, slots: u64, random: u64) -> u64 {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let mut cursor = random >> (u64::BITS - CURSOR_BITS);
        while cursor == 0 || known.cursors.contains_key(&cursor) {
            cursor = (cursor + 1) % (1 << CURSOR_BITS);
        }
        known.serial += 1;
        let serial = known.serial;
        known.cursors.insert(cursor, Cursor { after, slots, owner: Some((client, serial)) });
        known.change_open(client, |open| open.insert(serial, cursor));
        if known.cursors.len() - known.used.len() > OPEN_MAX
            && let Some(&(_, Reverse(oldest), client)) = known.ranking.last()
            && let Some(lost) = known.change_open(client, |open| open.remove(&oldest))
        {
            known.cursors.remove(&lost);
        }
        cursor
    }
}

impl Known {
    /// Changes the open cursors of a connection, and its rank with them.
    fn change_open<T>(&mut self, client: u64, change: impl FnOnce(&mut BTreeMap<u64, u64>) -> T) -> T {
        let rank = |open: &BTreeMap<u64, u64>| open.keys().next().map(|oldest| (open.len(), Reverse(*oldest), client));
        let mut open = self.open.remove(&client).unwrap_or_default();
        if let Some(before) = rank(&open) {
            self.ranking.remove(&before);
        }
        let result = change(&mut open);
        if let Some(after) = rank(&open) {
            self.ranking.insert(after);
            self.open.insert(client, open);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Rng;

    use super::*;

    #[test]
    fn a_cursor_outlasts_long_and_abandoned_listings_of_others() {
        let (cursors, mut random) = (Cursors::default(), Rng::new(7));
        let mut open = |client| cursors.open(client, "a".parse().expect("a key"), 0, random.bits());
        let waiting = open(1);
        // A pool may give the same connection to a long listing.
        let listing: Vec<u64> = (0..2 * USED_MAX).map(|_| open(1)).inspect(|it| cursors.on_used(*it)).collect();
        let abandoned: Vec<u64> = (0..2 * OPEN_MAX).map(|_| open(2)).collect();
        assert!(cursors.find(waiting).is_some());
        for all in [listing, abandoned] {
            assert!(cursors.find(all[0]).is_none() && cursors.find(all[all.len() - 1]).is_some());
        }
        let of_short_connections: Vec<u64> = (0..2 * OPEN_MAX as u64).map(|client| open(10 + client)).collect();
        assert!(of_short_connections[OPEN_MAX..].iter().all(|cursor| cursors.find(*cursor).is_some()));
        let known = cursors.0.lock().expect("no panic");
        assert_eq!((known.cursors.len(), known.open.len()), (OPEN_MAX + USED_MAX, OPEN_MAX));
    }
}
