//! Lets other clients have the worker thread during long work.

use std::time::{Duration, Instant};

/// How long one client may keep a worker. The shards run on the same threads.
const TURN_MAX: Duration = Duration::from_millis(2);

/// The time since a task last let others run.
pub(super) struct Turn(Instant);

impl Turn {
    pub(super) fn begin() -> Self {
        Self(Instant::now())
    }

    /// Lets other tasks run if the turn is over.
    pub(super) async fn maybe_yield(&mut self) {
        if self.0.elapsed() >= TURN_MAX {
            tokio::task::yield_now().await;
            *self = Self::begin();
        }
    }
}
