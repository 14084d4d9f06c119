//! The memory for what commands build: values, answers, and the states of scripts.
//!
//! A short command can build much: `SETRANGE k 8388607 x` makes 8 MiB. So commands that are executed together have a
//! [`Charge`], which takes each piece from the node's [`Budget`] before it is allocated. A piece counts until the commands
//! end, even if a later one replaces it. So the budget also limits how long they copy.
//!
//! Commands are applied to copies of their keys. After a refusal the caller drops those, so nothing has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jumpgate_commands::edit::{Context, Edit, State};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant;

/// Smaller charges aren't counted, so that counters and short values never touch the shared number.
pub(super) const FREE_BYTES: usize = 1 << 10;
/// Charges up to this size may exceed the budget by a quarter. So locks and rate limits go on beside large commands.
pub(super) const SMALL_BYTES: usize = 2 << 20;
/// The pause between looks for free memory.
const PAUSE: Duration = Duration::from_millis(5);

/// The memory of all commands of a node.
#[derive(Debug)]
pub(super) struct Budget {
    used: AtomicUsize,
    bytes_max: usize,
}

/// A part of the budget, released on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
    /// After a refusal it grants nothing more.
    refusal: Option<Refusal>,
}

/// Why commands get no more memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// They need more than the whole budget.
    TooLarge { bytes_max: usize },
    /// They need at least `bytes`, and other commands use those.
    InUse { bytes: usize },
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { used: AtomicUsize::new(0), bytes_max })
    }

    /// Whether a new charge could grow to `bytes` now.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.used.load(Ordering::Relaxed).saturating_add(bytes) <= self.limit_for(bytes)
    }

    /// Waits until there is room for `bytes`. Returns `false` at `deadline`.
    pub(super) async fn wait_for_room(&self, bytes: usize, deadline: Instant) -> bool {
        while Instant::now() + PAUSE < deadline {
            tokio::time::sleep(PAUSE).await;
            if self.has_room(bytes) {
                return true;
            }
        }
        false
    }

    const fn limit_for(&self, charge_bytes: usize) -> usize {
        if charge_bytes <= SMALL_BYTES { self.bytes_max.saturating_add(self.bytes_max / 4) } else { self.bytes_max }
    }
}

impl Charge {
    pub(super) fn new(budget: &Arc<Budget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: 0, refusal: None }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Itself, if it holds a part of the budget.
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
        if self.refusal.is_some() || more == 0 {
            return self.check();
        }
        if bytes > self.budget.bytes_max {
            self.refusal = Some(Refusal::TooLarge { bytes_max: self.budget.bytes_max });
            return self.check();
        }
        let (growth, limit) = (counted(bytes) - counted(self.bytes), self.budget.limit_for(bytes));
        let grow = |used: usize| used.checked_add(growth).filter(|used| *used <= limit);
        if growth == 0 || self.budget.used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grow).is_ok() {
            self.bytes = bytes;
        } else {
            self.refusal = Some(Refusal::InUse { bytes });
        }
        self.check()
    }

    /// Sets the size without asking: for memory that was freed, or that is already allocated.
    pub(super) fn set(&mut self, bytes: usize) {
        let (before, after) = (counted(self.bytes), counted(bytes));
        if after > before {
            self.budget.used.fetch_add(after - before, Ordering::Relaxed);
        } else if after < before {
            self.budget.used.fetch_sub(before - after, Ordering::Relaxed);
        }
        self.bytes = bytes;
    }

    /// Releases everything, and forgets a refusal.
    pub(crate) fn clear(&mut self) {
        self.set(0);
        self.refusal = None;
    }

    /// Moves everything to a new charge.
    pub(super) fn take(&mut self) -> Self {
        let empty = Self::new(&self.budget);
        std::mem::replace(self, empty)
    }

    /// Releases what `replies` can't hold. A part of a value may hold twice its size.
    pub(crate) fn keep_for(&mut self, replies: &[Reply]) {
        if self.bytes > FREE_BYTES {
            self.set(self.bytes.min(2 * replies.iter().map(Reply::bytes).sum::<usize>()));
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

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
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
            Refusal::InUse { .. } => Self::new(ErrorCode::Unavailable, "the memory for large commands is in use"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 16 << 20;

    #[test]
    fn charges_share_the_budget_and_give_it_back() {
        let budget = Budget::new(BYTES_MAX);
        let [mut first, mut second] = [(); 2].map(|()| Charge::new(&budget));
        assert_eq!(first.add(BYTES_MAX / 2).and_then(|()| first.add(BYTES_MAX / 2)), Ok(()));
        assert_eq!(second.add(SMALL_BYTES), Ok(()), "small commands go on");
        assert_eq!(second.add(1), Err(Refusal::InUse { bytes: SMALL_BYTES + 1 }));
        assert_eq!(first.add(1), Err(Refusal::TooLarge { bytes_max: BYTES_MAX }));
        drop(first);
        assert!(second.add(0).is_err(), "a command was skipped, so the following ones must not run");
        second.clear();
        assert_eq!(second.add(BYTES_MAX), Ok(()));
        second.keep_for(&[Reply::OK]);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }
}
