//! The tasks on the worker threads: one for each shard's timers and writes, and one that reports progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate_types::base::{Instant, ShardId};
use tokio_util::sync::CancellationToken;

use super::shard::LockedShard;
use super::{Engine, FEED_SHARD};
use crate::runtime::sweeps;

/// How often the worker threads report progress. Each report wakes an idle node. Peers treat 135 ms without a report as
/// a stall.
const PROGRESS_EVERY: Duration = Duration::from_millis(40);

impl Engine {
    /// Reports, until `shutdown`, that worker threads run and that every shard's lock becomes free.
    pub async fn drive_progress(self: Arc<Self>, shutdown: CancellationToken) {
        loop {
            self.look_after_shards();
            if self.pool.is_short() {
                sweeps::hurry();
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(PROGRESS_EVERY) => {}
            }
        }
    }

    /// Records the progress of each shard whose lock is free, and gives it the time of day. A busy lock that changes
    /// hands is no stall, because each holder records progress itself.
    pub(super) fn look_after_shards(&self) {
        for locked in &self.shards {
            if let Some(mut state) = locked.try_lock() {
                let (now, since) = (self.now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
                locked.progress_at.store(now.0, Ordering::Relaxed);
                // If this thread was interrupted between reading the two clocks, the shard would mistake the gap for a
                // jump in the time of day.
                if self.now().since(now) < Duration::from_millis(1) {
                    state.shard.handle_time_of_day(now, since.as_micros() as u64);
                }
            }
        }
        self.memory_peak_bytes.fetch_max(LockedShard::share_memory(&self.shards), Ordering::Relaxed);
        self.workers_at.store(self.now().0.max(1), Ordering::Release);
    }

    /// When the slowest shard, or the worker threads, last made progress. `None` before the first check.
    pub(in crate::runtime) fn progress_at(&self) -> Option<Instant> {
        let workers_at = self.workers_at.load(Ordering::Acquire);
        let shards = self.shards.iter().map(|locked| locked.progress_at.load(Ordering::Relaxed));
        (workers_at > 0).then(|| Instant(shards.fold(workers_at, u64::min)))
    }

    /// Runs one shard's timers, and sends the writes that it has gathered, until `shutdown`.
    pub async fn drive_shard(self: Arc<Self>, shard: ShardId, shutdown: CancellationToken) {
        let locked = &self.shards[shard.index()];
        let timers = async {
            loop {
                self.maybe_end_feed(shard);
                let (wake_at, now) = self.with_shard(shard, |state, now| (state.handle_timeout(now), now));
                // Without a deadline, a notification ends the sleep.
                let pause = wake_at.since(now).min(Duration::from_secs(3600));
                let _ = tokio::time::timeout(pause, locked.wake.notified()).await;
            }
        };
        // This task is scheduled after the clients whose commands arrived together, so it sends their writes in one
        // batch.
        let gathered = async {
            loop {
                locked.has_gathered.notified().await;
                self.with_shard(shard, |_, _| ());
            }
        };
        tokio::select! {
            biased;
            () = shutdown.cancelled() => {}
            () = gathered => {}
            () = timers => {}
        }
    }

    /// Ends the feed after the last client has left. Runs when the shard's task wakes, at the latest to renew the
    /// subscription with other nodes. So a client that returns within a second may find the feed still active.
    pub(super) fn maybe_end_feed(&self, shard: ShardId) {
        let has_none = || self.viewers.load(Ordering::Acquire) == 0;
        if shard == FEED_SHARD && *self.feed_live.borrow() && has_none() {
            self.with_shard(shard, |state, now| {
                // Check again: a new client may have been counted under this lock and found the feed active.
                if has_none() {
                    self.feed_live.send_replace(false);
                    state.shard.handle_feed_wanted(now, false);
                }
            });
        }
    }
}
