//! Dropped data that takes long to free. The shard hands it to another thread, so that no request waits for that.

use std::fmt;
use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// Whether freeing `count` records or keys with `bytes` in all takes more than some tens of microseconds.
pub(super) const fn is_slow_to_free(count: usize, bytes: usize) -> bool {
    count > 256 || bytes > 1 << 20
}

/// Data that is no longer needed, and no longer accounted. Dropping millions of records takes seconds, so drop it where
/// nothing waits for that.
#[derive(Clone, Default)]
pub struct Garbage(Box<[Arc<dyn RefUnwindSafe + Send + Sync>]>);

impl Garbage {
    /// Takes `data`, which is dropped with it.
    pub fn add(&mut self, data: impl RefUnwindSafe + Send + Sync + 'static) {
        let mut parts = std::mem::take(&mut self.0).into_vec();
        parts.push(Arc::new(data));
        self.0 = parts.into();
    }

    /// Whether it holds nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Garbage({} parts)", self.0.len())
    }
}
