//! The memory of messages that subscribers or monitors haven't read yet.
//!
//! No publisher waits for a reader, and no message may be skipped. So a backlog charges the pool even if the pool is
//! full. While the backlog [is too large](Backlog::is_too_large), its owner disconnects the readers that lag most.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::pool::{Charge, Pool, Purpose};

/// A backlog may always use this fraction of the pool, so that readers who keep up aren't disconnected because others
/// fill the pool.
const ASSURED_PART: usize = 20;

/// One charge for all unread messages.
pub(super) struct Backlog(Mutex<Charge>);

/// The bytes of one message, however many readers share it. They count until this is dropped.
pub(super) struct Share {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub(super) fn new(pool: &Arc<Pool>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(pool.charge(Purpose::Unread))))
    }

    pub(super) fn add(self: &Arc<Self>, bytes: usize) -> Share {
        let mut charge = self.lock();
        let all = charge.bytes() + bytes;
        charge.force(all);
        Share { backlog: Arc::clone(self), bytes }
    }

    /// Whether the backlog uses more than its assured part of the pool.
    pub(super) fn is_large(&self) -> bool {
        is_large(&self.lock())
    }

    /// Whether the backlog is large, and the pool has room only for small charges.
    pub(super) fn is_too_large(&self) -> bool {
        let charge = self.lock();
        is_large(&charge) && !charge.pool().has_room(Purpose::Unread, charge.pool().small_bytes() + 1)
    }

    fn lock(&self) -> MutexGuard<'_, Charge> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut charge = self.backlog.lock();
        let rest = charge.bytes() - self.bytes;
        charge.force(rest);
    }
}

fn is_large(charge: &Charge) -> bool {
    charge.bytes() > charge.pool().bytes_max() / ASSURED_PART
}
