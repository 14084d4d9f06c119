//! The format of backups: the [`snapshot`] of a partition, the run that asks a primary for it, and how a reader turns it into keys.
//!
//! Primaries write snapshots, gateways pass them on, and `jumpgate backup` stores them in a file (`crates/tools/src/backup`). The crate
//! is pure: it uses no socket, clock, thread or source of randomness.

pub mod snapshot;
