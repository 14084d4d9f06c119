//! Lets other clients have the worker thread during long work.

use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::workers;

/// How long one client may keep a worker. The shards run on the same threads.
const SLICE_MAX: Duration = Duration::from_millis(2);
/// The bytes of pipelines that a worker begins before it looks at its sockets and timers again: some tens of milliseconds.
const ROUND_BYTES: usize = 256 << 10;
/// A shorter pipeline doesn't wait for a round, and a longer one counts as [`PIPELINE_BYTES_MAX`].
const PIPELINE_BYTES_MIN: usize = 2 << 10;
const PIPELINE_BYTES_MAX: usize = 64 << 10;

/// Spreads pipelines over the rounds of the workers. Otherwise acks and timers would wait behind those of all clients.
pub(super) struct Rounds(Vec<Semaphore>);

impl Rounds {
    pub(super) fn new() -> Self {
        // A program that embeds a node may have one runtime with several threads.
        let bytes = ROUND_BYTES * Handle::try_current().map_or(1, |it| it.metrics().num_workers());
        Self((0..workers::count().unwrap_or(1)).map(|_| Semaphore::new(bytes)).collect())
    }

    /// Waits for a round that has room for so many `bytes` of commands.
    pub(super) async fn join(&self, bytes: usize) {
        if bytes >= PIPELINE_BYTES_MIN {
            let round = &self.0[workers::current().unwrap_or(0) % self.0.len()];
            let _room = round.acquire_many(bytes.min(PIPELINE_BYTES_MAX) as u32).await;
            tokio::task::yield_now().await;
        }
    }
}

/// The time since a task last let others run.
pub(crate) struct TimeSlice(Instant);

impl TimeSlice {
    pub(crate) fn begin() -> Self {
        Self(Instant::now())
    }

    pub(crate) const fn begun(&self) -> Instant {
        self.0
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.0.elapsed() >= SLICE_MAX
    }

    /// Lets other tasks run if the slice is used up.
    pub(crate) async fn maybe_yield(&mut self) {
        if self.is_used_up() {
            tokio::task::yield_now().await;
            *self = Self::begin();
        }
    }
}
