//! Building blocks of the counters that many threads change without a lock.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

/// Sets of counters. With more threads, some share a set.
pub(super) const SHARDS: usize = 8;

/// A number that rises and falls. Reading it has no ordering guarantees.
#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Adds one.
    pub fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// Subtracts one.
    pub fn remove(&self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }

    /// The current number.
    #[must_use]
    pub fn value(&self) -> u64 {
        u64::try_from(self.0.load(Ordering::Relaxed)).unwrap_or(0)
    }
}

thread_local! {
    static SHARD: usize = {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed) as usize % SHARDS
    };
}

/// The set of counters that this thread uses.
#[inline]
pub(super) fn shard_of_thread() -> usize {
    SHARD.with(|shard| *shard)
}
