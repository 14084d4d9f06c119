//! Counts the work that a shard does while its lock is held, because reads and acks wait for it.

use std::time::Duration;

/// The most work that runs may do while the shard's lock is held once: a few milliseconds. The unit is one search for a
/// key. Runs beyond this limit are executed in turns.
pub const HOLD_WORK_MAX: usize = 4096;
/// About how long one unit of work takes.
pub(super) const WORK_TIME: Duration = Duration::from_nanos(500);

/// The work that the shard has done during the current hold of its lock, in the unit of [`HOLD_WORK_MAX`].
#[derive(Debug, Default)]
pub(super) struct HoldWork {
    pub(super) done: usize,
    /// The work of the earlier holds in this [round](super::write_queues).
    earlier: usize,
    /// The most work during any earlier hold.
    #[cfg(any(test, feature = "sim"))]
    pub(super) peak: usize,
}

impl HoldWork {
    /// Begins to count for a new hold of the lock.
    pub(super) fn reset(&mut self) {
        #[cfg(any(test, feature = "sim"))]
        {
            self.peak = self.peak.max(self.done);
        }
        self.earlier = self.earlier.saturating_add(std::mem::take(&mut self.done));
    }

    pub(super) const fn begin_round(&mut self) {
        self.earlier = 0;
    }

    pub(super) const fn in_round(&self) -> usize {
        self.earlier.saturating_add(self.done)
    }

    pub(super) const fn add(&mut self, work: usize) {
        self.done += work;
    }
}
