//! Remembers the counts of recent values by their hashes. Hashing a value is many times faster than counting it.
//!
//! Redis caches a count inside its value. Here that would make `PFCOUNT` a replicated write.

use std::cell::RefCell;

use xxhash_rust::xxh3::xxh3_128;

use super::sketch::{Invalid, Sketch};

/// The counts that a thread remembers.
const PLACES: usize = 1024;

thread_local! {
    /// A hash and a count in each place. Empty until the thread counts for the first time.
    static KNOWN: RefCell<Vec<Option<(u128, u64)>>> = const { RefCell::new(Vec::new()) };
}

/// The count of the HyperLogLog `value`.
pub(super) fn count(value: &[u8]) -> Result<u64, Invalid> {
    let hash = xxh3_128(value);
    KNOWN.with_borrow_mut(|known| {
        known.resize(PLACES, None);
        match &mut known[hash as usize % PLACES] {
            Some((counted, count)) if *counted == hash => Ok(*count),
            place => Ok(place.insert((hash, Sketch::parse(value)?.count())).1),
        }
    })
}
