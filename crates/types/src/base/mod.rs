//! Basic types for all other modules.
//!
//! Identities and counters have types of their own ([`Slot`], [`Term`], [`Seq`], …), so that a term can't be passed as
//! an epoch. The caller passes in time ([`Instant`]) and seeds randomness ([`Rng`]). This module uses no socket, clock
//! or thread, and no other module of the crate.
//!
//! | file | contents |
//! |---|---|
//! | `ids` | identities and counters |
//! | `hash_slot` | [`KeyHash`]: how a cluster hashes keys; the hash slots of Redis Cluster |
//! | `slots` | [`SlotSet`], a set of slots in one word |
//! | `record` | [`PartitionRecord`], the control log's record of a partition; [`InSyncChange`] |
//! | `table` | [`PartitionTable`], the records of all partitions |
//! | `blob` | [`Blob`], shared bytes |
//! | [`zero_copy`] | passes large values through the encoding without a copy |
//! | `level` | [`Level`]: which rules and messages a cluster uses; [`SupportedLevels`]: which levels a node knows |
//! | `feature` | [`Feature`]: what each level adds, by name |
//! | `priority` | [`Priority`], priorities of messages between nodes |
//! | `time` | [`Instant`] |
//! | `duration` | [`parse_duration`], durations as people write them |
//! | [`text`] | text files with byte-order marks or in UTF-16 |
//! | [`pem`] | certificates and keys in PEM |
//! | `rng` | [`Rng`] |
//! | `capacity` | [`shrink_if_sparse`], frees unused memory of queues |
//! | `mover` | [`Mover`], moves blocks of memory out of sparse pages |
//! | `options` | [`Options`] of all cores |
//! | `database_limits` | [`DatabaseLimits`]: the memory and the eviction rule of each database |
//! | [`expiry_size`] | the memory that is accounted for an expiry |
//! | `rule` | rules that simulations break on purpose |
//! | `limits` | limits of the formats, checked at compile time |

mod blob;
mod capacity;
mod database_limits;
mod duration;
pub mod expiry_size;
mod feature;
mod hash_slot;
mod ids;
mod level;
pub mod limits;
mod mover;
mod options;
pub mod pem;
mod priority;
mod record;
mod rng;
pub mod rule;
mod slots;
mod table;
pub mod text;
mod time;
pub mod zero_copy;

pub use blob::{Blob, BlobRef, borrow_decode_bytes, decode_bytes, encode_bytes, touch};
pub use capacity::shrink_if_sparse;
pub(crate) use database_limits::DATABASES;
pub use database_limits::{DatabaseLimit, DatabaseLimits};
pub use duration::parse_duration;
pub use feature::Feature;
pub use hash_slot::{HASH_SLOTS, KeyHash, hash_slot};
pub use ids::{
    ChangeNumber, ClusterId, Epoch, Generation, Incarnation, LogIndex, NodeId, PartitionId, Position, RequestId, Seq,
    ShardId, Slot, Term, Version,
};
pub use level::{Level, Release, SupportedLevels};
pub use mover::Mover;
pub use options::{EvictInDatabases, FollowerMode, MemorySettings, Options, Timing, WhenFull};
pub use priority::Priority;
pub use record::{InSyncChange, PartitionRecord, Reserve};
pub use rng::Rng;
pub use slots::SlotSet;
pub use table::PartitionTable;
pub use time::Instant;
