//! The records of one partition, as one replica holds them.
//!
//! A [`Table`] is the result of a partition's committed [`Effect`]s: an ordered map of keys to [`Record`]s, with a
//! second index by expiry. There are thousands of partitions, so an empty table costs nothing. Replicas that applied
//! the same effects have equal tables, except for expiry times, which each counts on its own clock.
//!
//! While a learner is being filled, its table is *scanning*: scanned records and new effects arrive in any order. So
//! each delete leaves a *tombstone* with its version, and anything older than a key's record or tombstone is skipped.
//!
//! | file | contents |
//! |---|---|
//! | `effect` | [`Effect`]: one decided change, as it is replicated |
//! | `table` | [`Table`] |
//! | `record` | [`Record`]: a value with its version and expiry |
//! | `records` | the records of one key space, and their [`Census`] |
//! | `collections` | the rows of large collections |
//! | `index` | finds records by key |
//! | `separators` | finds the part of the index that has a key |
//! | `stored` | [`Stored`]: the memory layout of a record |
//! | `expiry` | expiry times |
//! | `usage` | [`LastUse`]: when a record was used last |
//! | `sampling` | finds records that may be evicted |
//! | `walk` | reads a large table in steps |
//! | `chunk` | puts the records of a scan into a table |
//! | `refill` | fills a table over an older copy |
//! | `tombstones` | the keys that were deleted during a fill |
//! | `garbage` | [`Garbage`]: dropped data that takes long to free |
//! | `defragment` | moves records and rows out of sparse pages |
//! | `digest` | [`Digest`]: checksums that copies compare |
//! | `recent` | [`Recent`]: the dedup entries of writes with an idempotency key |
//! | `gateway_writes` | the dedup entries whose keys a gateway made |
//! | `stored_replies` | the replies of recent runs |
//!
//! Left out: permission to read (see `replica`), memory limits and repairs (see `node` and `replica`).

mod chunk;
mod collections;
mod defragment;
mod digest;
mod effect;
mod expiry;
mod garbage;
mod gateway_writes;
mod index;
mod loaded;
mod recent;
mod record;
mod records;
mod refill;
mod sampling;
mod separators;
mod stored;
mod stored_replies;
mod table;
mod tombstones;
mod usage;
mod walk;

#[cfg(test)]
pub(crate) mod tests;

pub(crate) use defragment::Bookmark;
pub use digest::{BUCKETS, BucketSet, Buckets, Digest, RecordHash};
pub use effect::{Aged, Effect, IdempotentWrite, Remembered};
pub use garbage::Garbage;
pub use recent::Recent;
pub use record::Record;
pub use records::Census;
pub use stored::{RECORD_OVERHEAD_BYTES, Stored};
pub use stored_replies::{Recalled, StoredRun};
pub use table::{Scrubbed, Table};
pub use usage::LastUse;
pub(crate) use walk::Step;
