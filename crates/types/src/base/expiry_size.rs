//! The memory that a table accounts for a key's expiry.

use super::{Feature, Level};

/// A key's place in the expiry index, besides a second copy of the key: 10 bytes in a leaf, and a share of a leaf that
/// renewals have left half empty.
pub const PLACE_BYTES: usize = 32;

/// How much more an expiry counts at `level`. It takes that much more in releases before 0.7.0, and a primary must not
/// accept more than its backups have room for.
#[must_use]
pub const fn surcharge(level: Level) -> u8 {
    if level.has(Feature::PackedDeadlines) { 0 } else { 64 }
}

/// What an expiry adds to the record of a key with `key_bytes`: 8 bytes in the record, and an entry in the index.
#[must_use]
pub const fn added_bytes(level: Level, key_bytes: usize) -> usize {
    8 + key_bytes + PLACE_BYTES + surcharge(level) as usize
}
