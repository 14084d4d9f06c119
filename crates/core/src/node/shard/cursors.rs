//! The cursors of `SCAN` in databases.
//!
//! A table continues a listing after a key, but Redis' cursors are numbers. So the primary remembers the key of each
//! cursor, for clients of all nodes. It also sends each cursor to the other copies, without waiting for them.
//!
//! A cursor is the number of its listing plus a step. A new primary may not have heard of the last steps. It continues
//! from the latest step that it knows, under a new number, so keys may repeat and none is missed. If it knows no step,
//! the listing begins again.

use std::collections::{BTreeMap, VecDeque};

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Feature, PartitionId, Rng};

use super::context::Context;
use super::outbox::Outbox;
use crate::node::message::{PeerMessage, ShardMessage};

/// The memory for cursors that no client has continued yet. No client says when it abandons a listing.
const OPEN_BYTES_MAX: usize = 4 << 20;
/// In a small node, open cursors get only this part of the shard's memory, but always room for some of the longest
/// keys.
const MEMORY_PART: u64 = 32;
const OPEN_BYTES_MIN: usize = 512 << 10;
/// Cursors that were continued are kept, too, in this part of the memory for open ones. A client that has lost an
/// answer sends such a cursor again.
const USED_PART: usize = 4;
/// The memory of a cursor besides its key.
const CURSOR_BYTES: usize = 128;
/// Some languages can't represent larger integers, and Lua prints only 14 digits.
const CURSOR_MAX: u64 = 10_u64.pow(14) - 1;
/// The most steps under one listing's number. With more, there would be fewer numbers, and a forgotten cursor might be
/// taken for a cursor of another listing.
const STEPS: u64 = 1000;

/// The cursors of one shard.
#[derive(Debug)]
pub(super) struct Cursors {
    known: BTreeMap<u64, Known>,
    /// The cursors that no client has continued yet, by their serial numbers, so the oldest comes first.
    open: BTreeMap<u64, u64>,
    open_bytes: usize,
    open_bytes_max: usize,
    /// The cursors that were continued, the oldest first.
    used: VecDeque<u64>,
    used_bytes: usize,
    serial: u64,
    /// New cursors that haven't been sent to the other copies yet.
    unshared: Vec<(u64, Key)>,
    random: Rng,
}

#[derive(Debug)]
struct Known {
    after: Key,
    /// The cursor's serial number, while it is open.
    serial: Option<u64>,
    /// Whether this shard has made the cursor. Only then may the shard make the next step, or two primaries could give
    /// that step different keys.
    is_own: bool,
}

impl Cursors {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            known: BTreeMap::new(),
            open: BTreeMap::new(),
            open_bytes: 0,
            open_bytes_max: OPEN_BYTES_MAX,
            used: VecDeque::new(),
            used_bytes: 0,
            serial: 0,
            unshared: Vec::new(),
            random: Rng::new(seed),
        }
    }

    /// Limits the cursors to a part of the shard's `memory_bytes`.
    pub(super) fn within(mut self, memory_bytes: u64) -> Self {
        self.set_memory_bytes(memory_bytes);
        self
    }

    /// Like [`Self::within`]. Cursors beyond a lower limit close when the next one opens.
    pub(super) fn set_memory_bytes(&mut self, memory_bytes: u64) {
        self.open_bytes_max = (memory_bytes / MEMORY_PART).clamp(OPEN_BYTES_MIN as u64, OPEN_BYTES_MAX as u64) as usize;
    }

    /// Draws from the generator of the cursors' numbers, which also serves all other random choices of runs.
    pub(super) fn random_bits(&mut self) -> u64 {
        self.random.bits()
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
        self.unshared.push((cursor, after.clone()));
        self.insert(cursor, after, true);
        cursor
    }

    /// Takes a cursor that the primary has made.
    pub(super) fn learn(&mut self, cursor: u64, after: Key) {
        if !self.known.contains_key(&cursor) {
            // The client has continued the step before this one, so that step isn't open any more.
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

    /// Sends the cursors that a draft has just made to the other copies of `partition`.
    #[inline]
    pub(super) fn share(&mut self, partition: PartitionId, context: &Context, outbox: &mut Outbox) {
        while let Some((cursor, after)) = self.unshared.pop() {
            let is_shared = forbids(Rule::CopiesKnowCursors, context.view.level.has(Feature::SharedCursors));
            let Some(record) = context.view.record(partition).filter(|_| is_shared) else { continue };
            for to in record.members().without(context.view.me.slot).iter().filter_map(|slot| context.view.peer(slot)) {
                let message = ShardMessage::Cursor { cursor, after: after.clone() };
                outbox.send(to, PeerMessage::Shard(partition, message));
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
    fn continued_cursors_do_not_displace_open_ones_and_the_oldest_open_ones_are_forgotten() {
        let mut cursors = Cursors::new(1);
        let key = Key::new([b'k'; 1000]).expect("a key");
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
        let mut old = Cursors::new(1);
        let mut new = Cursors::new(2);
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
