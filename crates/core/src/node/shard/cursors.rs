//! The cursors of `SCAN` in databases.
//!
//! A table continues a listing after a key, but Redis' cursors are numbers. So the primary remembers the key of each cursor,
//! for clients of all nodes. A cursor that it doesn't know begins its listing again.

use std::collections::{BTreeMap, VecDeque};

use jumpgate_types::api::Key;
use jumpgate_types::base::Rng;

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

/// The cursors of one shard.
#[derive(Debug)]
pub(super) struct Cursors {
    /// Each with its key, and its serial number while it is open.
    known: BTreeMap<u64, (Key, Option<u64>)>,
    /// By their serial numbers.
    open: BTreeMap<u64, u64>,
    open_bytes: usize,
    open_bytes_max: usize,
    /// The oldest first.
    used: VecDeque<u64>,
    used_bytes: usize,
    serial: u64,
    pub(super) random: Rng,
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
            random: Rng::new(seed),
        }
    }

    /// The same for a shard with `memory_bytes` for data.
    pub(super) fn within(self, memory_bytes: u64) -> Self {
        let open_bytes_max = (memory_bytes / MEMORY_PART).clamp(OPEN_BYTES_MIN as u64, OPEN_BYTES_MAX as u64) as usize;
        Self { open_bytes_max, ..self }
    }

    /// A new cursor that continues after `key`.
    pub(super) fn open(&mut self, key: Key) -> u64 {
        let mut cursor = 0;
        while cursor == 0 || self.known.contains_key(&cursor) {
            cursor = self.random.below(CURSOR_MAX);
        }
        self.serial += 1;
        self.open_bytes += bytes(&key);
        self.open.insert(self.serial, cursor);
        self.known.insert(cursor, (key, Some(self.serial)));
        while self.open_bytes > self.open_bytes_max
            && let Some((_, oldest)) = self.open.pop_first()
        {
            self.open_bytes -= self.known.remove(&oldest).map_or(0, |(key, _)| bytes(&key));
        }
        cursor
    }

    /// The key after which `cursor` continues.
    pub(super) fn find(&mut self, cursor: u64) -> Option<Key> {
        let (key, serial) = self.known.get_mut(&cursor)?;
        let key = key.clone();
        if let Some(serial) = serial.take() {
            self.open.remove(&serial);
            self.used.push_back(cursor);
            (self.open_bytes, self.used_bytes) = (self.open_bytes - bytes(&key), self.used_bytes + bytes(&key));
        }
        while self.used_bytes > self.open_bytes_max / USED_PART
            && let Some(oldest) = self.used.pop_front()
        {
            self.used_bytes -= self.known.remove(&oldest).map_or(0, |(key, _)| bytes(&key));
        }
        Some(key)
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
        let slow = cursors.open(key.clone());
        for _ in 0..10_000 {
            let cursor = cursors.open(key.clone());
            assert!(cursors.find(cursor).is_some() && cursors.find(cursor).is_some());
        }
        assert_eq!(cursors.find(slow), Some(key.clone()));
        let abandoned: Vec<u64> = (0..10_000).map(|_| cursors.open(key.clone())).collect();
        assert!(cursors.find(abandoned[0]).is_none() && cursors.find(abandoned[9000]).is_some());
        assert!(cursors.known.len() * bytes(&key) <= OPEN_BYTES_MAX + OPEN_BYTES_MAX / USED_PART);
    }
}
