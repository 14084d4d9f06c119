//! The memory for what commands build: values, answers, and the states of scripts.
//!
//! A short command can build much: `SETRANGE k 8388607 x` makes 8 MiB. So commands that are executed together have a
//! [`CommandCharge`], which charges each allocation to the node's [`Pool`] beforehand. An allocation stays charged
//! until the commands end, even if a later one replaces it. So the pool also limits how long the commands spend
//! copying.
//!
//! Commands are applied to copies of their keys. After a refusal the caller drops the copies, so nothing has changed.

use std::sync::Arc;

use jumpgate_commands::edit::{Context, Edit, State};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

pub(crate) use crate::pool::Refusal;
use crate::pool::{Charge, Pool, Purpose};

/// Smaller charges aren't counted, so that counters and short values never touch the shared number.
pub(super) const FREE_BYTES: usize = 1 << 10;

/// The memory of commands that succeed or fail together, released on drop.
#[derive(Debug)]
pub(crate) struct CommandCharge {
    /// All of `bytes` but the first [`FREE_BYTES`].
    counted: Charge,
    bytes: usize,
    /// The first refusal. The charge grants nothing after it.
    refusal: Option<Refusal>,
}

impl CommandCharge {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        Self { counted: pool.charge(Purpose::Request), bytes: 0, refusal: None }
    }

    pub(super) const fn pool(&self) -> &Arc<Pool> {
        self.counted.pool()
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// This charge, if it holds a part of the pool.
    pub(super) fn if_counted(self) -> Option<Box<Self>> {
        (self.bytes > FREE_BYTES).then(|| Box::new(self))
    }

    /// The refusal, if there was one.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        self.refusal.map_or(Ok(()), Err)
    }

    /// Asks for `more` bytes.
    pub(crate) fn add(&mut self, more: usize) -> Result<(), Refusal> {
        let bytes = self.bytes.saturating_add(more);
        if self.refusal.is_none() {
            match self.counted.add(counted(bytes) - self.counted.bytes()) {
                Ok(()) => self.bytes = bytes,
                Err(refusal) => self.refusal = Some(refusal),
            }
        }
        self.check()
    }

    /// Sets the size without asking: for memory that was freed, or that is already allocated.
    pub(super) fn force(&mut self, bytes: usize) {
        self.counted.force(counted(bytes));
        self.bytes = bytes;
    }

    /// Releases everything, and forgets a refusal.
    pub(crate) fn clear(&mut self) {
        self.force(0);
        self.refusal = None;
    }

    /// Moves everything to a new charge.
    pub(super) fn take(&mut self) -> Self {
        let empty = Self::new(self.pool());
        std::mem::replace(self, empty)
    }

    /// Releases what `replies` can't hold. A part of a value may hold twice its size.
    pub(crate) fn keep_for(&mut self, replies: &[Reply]) {
        if self.bytes > FREE_BYTES {
            self.force(self.bytes.min(2 * replies.iter().map(Reply::bytes).sum::<usize>()));
        }
    }

    /// Applies `edit` if there is memory for what it builds. The caller must [`check`](Self::check) before it writes.
    pub(super) fn apply(&mut self, edit: &Edit, state: &mut State, context: Context) -> Reply {
        let bytes = match edit {
            Edit::String(edit) => edit.allocated_bytes(state.record.as_ref(), context),
            _ => 0,
        };
        if self.add(bytes).is_ok() { edit.apply(state, context) } else { Reply::Null }
    }
}

/// The memory that only the holder of `value` keeps: all of it if it came from another node, none if the store has it.
pub(super) fn own_bytes(value: &Blob) -> usize {
    if value.len() > FREE_BYTES && value.0.is_unique() { value.len() } else { 0 }
}

const fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(FREE_BYTES)
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::TooLarge { bytes_max } => Self::generic(format!(
                "this would build more than {bytes_max} bytes of values and answers; do less at once"
            )),
            Refusal::InUse { .. } => Self::new(ErrorCode::Unavailable, Cause::MemoryInUse.message()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_refusal_the_following_commands_get_nothing() {
        let pool = Pool::new(20 << 20);
        let [mut first, mut second] = [(); 2].map(|()| CommandCharge::new(&pool));
        assert_eq!(first.add(16 << 20), Ok(()));
        assert!(matches!(second.add(1 << 20), Err(Refusal::InUse { .. })));
        drop(first);
        assert!(second.add(0).is_err(), "a command was skipped, so the following ones must not run");
        second.clear();
        assert_eq!(second.add(16 << 20), Ok(()));
        second.keep_for(&[Reply::OK]);
        assert_eq!(pool.used_bytes(), 0);
    }
}
