//! The cursors of `SCAN` in databases.
//!
//! A table continues a listing after a key, but Redis' cursors are numbers. So the primary remembers the key of each cursor,
//! for clients of all nodes, and tells the other copies without waiting for them.
//!
//! A cursor is the number of its listing and a step. A new primary may not have heard of the last steps. It continues from the
//! latest one that it knows, under a new number: keys may repeat, and none is missed. Without any, the listing begins again.

use std::collections::{BTreeMap, VecDeque};

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Level, PartitionId, Rng};

use super::{ShardCore, ShardOutput};
use crate::node::message::{PeerMessage, ShardMessage};

/// The memory for cursors that no client has continued yet. No client says when it abandons a listing.
const OPEN_BYTES_MAX: usize = 4 << 20;
/// In a small node they get this part of the shard's memory, but room for some of the longest keys.
const MEMORY_PART: u64 = 32;
const OPEN_BYTES_MIN: usize = 512 << 10;
/// Cursors that were continued get this part of that again. A client that has lost the answer sends such a one again.
const USED_PART: usize = 4;
/// What a cursor takes besides its key.
const CURSOR_BYTES: usize = 128;
/// Some languages can't represent larger integers, and Lua prints only 14 digits.
const CURSOR_MAX: u64 = 10_u64.pow(14) - 1;
/// The steps under one number. With more, a forgotten cursor might be taken for one of another listing.
const STEPS: u64 = 1000;

/// The cursors of one shard.
#[derive(Debug)]
pub(super) struct Cursors {
    known: BTreeMap<u64, Known>,
    /// By their serial numbers.
    open: BTreeMap<u64, u64>,
    open_bytes: usize,
    open_bytes_max: usize,
    /// The oldest first.
    used: VecDeque<u64>,
    used_bytes: usize,
    serial: u64,
    /// Those that the other copies haven't been told of.
    untold: Vec<(u64, Key)>,
    pub(super) random: Rng,
}

#[derive(Debug)]
struct Known {
    after: Key,
    /// Its serial number, while it is open.
    serial: Option<u64>,
    /// Whether this shard has made it. Only then may it make the next step, or two primaries could give that different keys.
    is_own: bool,
}

impl Cursors {
    pub(super) fn new(seed: u64) -> Self {
        let (known, open, used) = Default::default();
        Self {
            known,
            open,
            open_bytes: 0,
            open_bytes_max: OPEN_BYTES_MAX,
            used,
            used_bytes: 0,
            serial: 0,
            untold: Vec::new(),
            random: Rng::new(seed),
        }
    }

    /// The same for a shard with `memory_bytes` for data.
    pub(super) fn within(self, memory_bytes: u64) -> Self {
        let open_bytes_max = (memory_bytes / MEMORY_PART).clamp(OPEN_BYTES_MIN as u64, OPEN_BYTES_MAX as u64) as usize;
        Self { open_bytes_max, ..self }
    }

    /// A new cursor that continues `after` a key, and follows the `previous` one.
    pub(super) fn open(&mut self, after: Key, previous: u64) -> u64 {
        let mut cursor = previous.saturating_add(1);
        let follows = self.known.get(&previous).is_some_and(|known| known.is_own) && !self.known.contains_key(&cursor);
        if !follows || cursor.is_multiple_of(STEPS) {
            cursor = 0;
            while cursor == 0 || self.known.range(cursor..cursor + STEPS).next().is_some() {
                cursor = self.random.below(CURSOR_MAX / STEPS) * STEPS;
            }
        }
        self.untold.push((cursor, after.clone()));
        self.insert(cursor, after, true);
        cursor
    }

    /// Takes a cursor of a primary.
    pub(super) fn learn(&mut self, cursor: u64, after: Key) {
        if !self.known.contains_key(&cursor) {
            // Its client has continued the one before it.
            self.find(cursor);
            self.insert(cursor, after, false);
        }
    }

    fn insert(&mut self, cursor: u64, after: Key, is_own: bool) {
        self.serial += 1;
        self.open_bytes += bytes(&after);
        self.open.insert(self.serial, cursor);
        self.known.insert(cursor, Known { after, serial: Some(self.serial), is_own });
        while self.open_bytes > self.open_bytes_max
            && let Some((_, oldest)) = self.open.pop_first()
        {
            self.open_bytes -= self.known.remove(&oldest).map_or(0, |known| bytes(&known.after));
        }
    }

    /// The key after which `cursor` continues, or the latest known step before it.
    pub(super) fn find(&mut self, cursor: u64) -> Option<Key> {
        let (&cursor, Known { after, serial, .. }) =
            self.known.range_mut(cursor - cursor % STEPS..=cursor).next_back()?;
        let key = after.clone();
        if let Some(serial) = serial.take() {
            self.open.remove(&serial);
            self.used.push_back(cursor);
            (self.open_bytes, self.used_bytes) = (self.open_bytes - bytes(&key), self.used_bytes + bytes(&key));
        }
        while self.used_bytes > self.open_bytes_max / USED_PART
            && let Some(oldest) = self.used.pop_front()
        {
            self.used_bytes -= self.known.remove(&oldest).map_or(0, |known| bytes(&known.after));
        }
        Some(key)
    }
}

impl ShardCore {
    /// Tells the other copies of `partition` of the cursors that a draft has just made.
    #[inline]
    pub(super) fn share_cursors(&mut self, partition: PartitionId) {
        while let Some((cursor, after)) = self.runs.cursors.untold.pop() {
            let is_shared = forbids(Rule::CopiesKnowCursors, self.view.level >= Level::FOURTH);
            let Some(record) = self.view.record(partition).filter(|_| is_shared) else { continue };
            for to in record.members().without(self.view.me.slot).iter().filter_map(|slot| self.view.peer(slot)) {
                let message = ShardMessage::Cursor { cursor, after: after.clone() };
                self.outputs.push_back(ShardOutput::to_peer(to, PeerMessage::Shard(partition, message)));
            }
        }
    }
}

fn bytes(key: &Key) -> usize {
    CURSOR_BYTES + key.as_bytes().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_listing_ends_no_other_but_abandoned_ones_are_forgotten() {
        let (mut cursors, key) = (Cursors::new(1), Key::new([b'k'; 1000]).expect("a key"));
        let slow = cursors.open(key.clone(), 0);
        for _ in 0..10_000 {
            let cursor = cursors.open(key.clone(), 0);
            assert!(cursors.find(cursor).is_some() && cursors.find(cursor).is_some());
        }
        assert_eq!(cursors.find(slow), Some(key.clone()));
        let abandoned: Vec<u64> = (0..10_000).map(|_| cursors.open(key.clone(), 0)).collect();
        assert!(cursors.find(abandoned[0]).is_none() && cursors.find(abandoned[9000]).is_some());
        assert!(cursors.known.len() * bytes(&key) <= OPEN_BYTES_MAX + OPEN_BYTES_MAX / USED_PART);
    }

    #[test]
    fn a_new_primary_continues_from_the_latest_step_that_it_has_heard_of() {
        let (mut old, mut new) = (Cursors::new(1), Cursors::new(2));
        let [a, b, c] = ["a", "b", "c"].map(|name| Key::new(name).expect("a key"));
        let first = old.open(a.clone(), 0);
        let second = old.open(b.clone(), first);
        let third = old.open(c.clone(), second);
        assert_ne!(old.open(c.clone(), first), second, "a cursor that is sent again may go further");
        new.learn(first, a.clone());
        new.learn(second, b.clone());
        assert_eq!([first, second, third].map(|cursor| new.find(cursor)), [Some(a), Some(b.clone()), Some(b)]);
        assert_ne!(new.open(c, second), third, "the old primary's third step may still be on its way to a copy");
    }
}
