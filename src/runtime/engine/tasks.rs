//! The engine's two tasks: the loop for the shards' timers and gathered writes, and one that reports progress.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jumpgate_gateway::workers::RareEvent;
use jumpgate_types::base::{Instant, ShardId};
use tokio_util::sync::CancellationToken;

use super::shard::LockedShard;
use super::{Engine, FEED_SHARD};
use crate::runtime::sweeps;

/// How often the worker threads report progress. Each report wakes an idle node. Peers treat 135 ms without a report as
/// a stall.
const PROGRESS_EVERY: Duration = Duration::from_millis(40);
/// The longest sleep of the loop. A shard without a deadline calls it anyway when it gets one.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

impl Engine {
    /// Reports, until `shutdown`, that worker threads run and that every shard's lock becomes free.
    pub async fn drive_progress(self: Arc<Self>, shutdown: CancellationToken) {
        loop {
            self.look_after_shards();
            if self.pool.is_recalled() {
                self.release_spare_memory();
            }
            if self.pool.is_short() {
                sweeps::hurry();
            }
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(PROGRESS_EVERY) => {}
            }
        }
    }

    /// Frees what the node keeps only in case of need. In a small container, that could keep out the copy of a full database.
    fn release_spare_memory(&self) {
        self.transport.release_spare_buffers();
        for mut state in self.shards.iter().filter_map(LockedShard::try_lock) {
            state.shard.trim_history(self.now());
        }
    }

    /// Records the progress of each shard whose lock is free, gives it the time of day, and frees its idle interpreter.
    /// A busy lock that changes hands is no stall, because each holder records progress itself.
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
                state.shard.forget_idle_scripts(now);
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
        self.drive_shards(shard.0..shard.0 + 1, shutdown).await;
    }

    /// Like [`Self::drive_shard`] for several shards, whose messages then share their writes.
    ///
    /// A shard calls this loop when a client leaves something to send. The loop then runs after all clients whose commands
    /// have arrived together, so it sends their writes in one batch.
    pub(crate) async fn drive_shards(self: Arc<Self>, shards: Range<u16>, shutdown: CancellationToken) {
        let mut deadlines = vec![Instant::ZERO; shards.len()];
        let (mut timer, mut timer_at) = (pin!(tokio::time::sleep(SLEEP_MAX)), Instant::FAR);
        let mut stopping = pin!(RareEvent::new(shutdown.cancelled()));
        poll_fn(|context| {
            if stopping.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }
            let rung_at = timer.is_elapsed().then(|| self.now());
            for (shard, deadline) in shards.clone().map(ShardId).zip(&mut deadlines) {
                let is_due = rung_at.is_some_and(|now| *deadline <= now);
                if rung_at.is_some() {
                    self.maybe_end_feed(shard);
                }
                if self.shards[shard.index()].take_call(context.waker()) || is_due {
                    *deadline = self.visit(shard);
                }
            }
            self.transport.flush();
            // The timer is never moved to a later time, because ringing too early is cheaper.
            let earliest = deadlines.iter().copied().min().unwrap_or(Instant::FAR);
            if rung_at.is_some() || earliest < timer_at {
                timer_at = earliest;
                timer.as_mut().reset(tokio::time::Instant::now() + earliest.since(self.now()).min(SLEEP_MAX));
                if timer.as_mut().poll(context).is_ready() {
                    context.waker().wake_by_ref();
                }
            }
            Poll::Pending
        })
        .await;
    }

    /// Ends the feed after the last client has left. Runs with the loop's timer, at the latest to renew the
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
