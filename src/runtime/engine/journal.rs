//! Connects the journal's thread with the shards and the control core. Neither of those ever waits for the journal.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use jumpgate_core::journal::{Briefing, Copies, DiskReport, Shards};
use jumpgate_core::node::ControlCore;
use jumpgate_gateway::service::{Persistence, WriteStop};
use jumpgate_types::api::JournalStatus;
use jumpgate_types::base::{ClusterId, Instant, PartitionId, Seq, ShardId};

use super::Engine;
use crate::runtime::control_input::ControlInput;

/// The latest values that the control core and the journal's thread have published for each other.
#[derive(Debug, Default)]
pub(crate) struct JournalLink {
    pub(crate) briefing: ArcSwap<Briefing>,
    pub(crate) report: ArcSwap<DiskReport>,
    pub(crate) alarm: Arc<JournalAlarm>,
    pub(crate) wants_rewrite: AtomicBool,
    pub(crate) write_gate: WriteGate,
    status: ArcSwap<(Instant, JournalStatus)>,
    has_passed_disk_wait: AtomicBool,
}

impl JournalLink {
    pub(super) fn ask_for_rewrite(&self) {
        self.wants_rewrite.store(true, Ordering::Relaxed);
    }
}

/// Has what [`Persistence::write_stop`] decides by, so that a write needs no lock while the disk works.
#[derive(Debug)]
pub(crate) struct WriteGate {
    is_closed: AtomicBool,
    /// The settings, and the journal's disk error.
    inputs: Mutex<(Persistence, Option<String>)>,
}

impl Default for WriteGate {
    fn default() -> Self {
        Self { is_closed: AtomicBool::new(false), inputs: Mutex::new((Persistence::JOURNAL, None)) }
    }
}

impl WriteGate {
    pub(crate) fn set_persistence(&self, persistence: Persistence) {
        self.change(|(known, _)| *known = persistence);
    }

    pub(crate) fn set_disk_error(&self, error: Option<String>) {
        self.change(|(_, known)| *known = error);
    }

    /// Why a lone node would take no writes.
    #[inline]
    pub(super) fn stop(&self) -> Option<WriteStop> {
        if self.is_closed.load(Ordering::Relaxed) { self.change(|_| {}) } else { None }
    }

    /// Returns the decision after the change.
    #[cold]
    fn change(&self, change: impl FnOnce(&mut (Persistence, Option<String>))) -> Option<WriteStop> {
        let mut inputs = self.inputs.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut inputs);
        let (persistence, disk_error) = &*inputs;
        let stop = persistence.write_stop(disk_error.as_deref());
        self.is_closed.store(stop.is_some(), Ordering::Relaxed);
        stop
    }
}

/// Lets the journal's thread rest between two steps. First it lets changes gather, and then it sleeps.
#[derive(Debug, Default)]
pub(crate) struct JournalAlarm {
    thread: ArcSwapOption<Thread>,
    /// Apart from the thread's own parking, so that the shards' changes don't interrupt the gathering.
    is_hurried: Mutex<bool>,
    hurried: Condvar,
}

impl JournalAlarm {
    /// Makes the calling thread the one that rests.
    pub(crate) fn attach(&self) {
        self.thread.store(Some(Arc::new(thread::current())));
    }

    /// Ends the sleep, but not the gathering.
    pub(super) fn wake(&self) {
        self.thread.load().iter().for_each(|thread| thread.unpark());
    }

    /// Ends both.
    pub(crate) fn hurry(&self) {
        *self.is_hurried() = true;
        self.hurried.notify_one();
        self.wake();
    }

    /// Rests for `most`. Until `gathering` has passed, only [`Self::hurry`] ends the rest.
    pub(crate) fn rest(&self, gathering: Duration, most: Duration) {
        let gathering = gathering.min(most);
        let waited = self.hurried.wait_timeout_while(self.is_hurried(), gathering, |is_hurried| !*is_hurried);
        let (is_hurried, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let sleep = if *is_hurried { Duration::ZERO } else { most - gathering };
        drop(is_hurried);
        // Without a sleep, this only takes back a wake-up that is no longer needed.
        thread::park_timeout(sleep);
        *self.is_hurried() = false;
    }

    fn is_hurried(&self) -> MutexGuard<'_, bool> {
        self.is_hurried.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine {
    pub(crate) const fn journal_link(&self) -> &JournalLink {
        &self.journal
    }

    pub(super) fn journal_status(&self) -> JournalStatus {
        let (now, published) = (self.now(), self.journal.status.load());
        let (at, status) = &**published;
        let mut status = status.clone().aged(now.since(*at).as_millis() as u64 + 1);
        // `LASTSAVE` must know what `WAITAOF` has just confirmed.
        if let Some(behind_ms) = self.sync_waits.behind_ms_if_later(*at, now) {
            status.behind_ms = behind_ms;
        }
        status
    }

    /// Tells the control core that the journal has synced a checkpoint for which clients may wait.
    pub(crate) fn handle_checkpoint(&self) {
        self.tell_control(ControlInput::Checkpoint);
    }

    /// The cluster, and the last effect of this node's copy of each partition; zero without one.
    pub(crate) fn last_effects(&self) -> (ClusterId, Vec<Seq>) {
        let view = self.view.load_full();
        let last = |partition: PartitionId| {
            self.with_shard(self.shard_with(partition), |state, _| state.shard.replica(partition)?.last_held())
        };
        let partitions = (0..view.table.len() as u16).map(PartitionId);
        (view.cluster, partitions.map(|partition| last(partition).map_or(Seq::ZERO, |last| last.seq)).collect())
    }

    /// Gives the journal's report to the control core.
    pub(in crate::runtime) fn report_disk(&self, core: &mut ControlCore) {
        if self.options.journal_queue_bytes.is_some() {
            core.handle_disk(DiskReport::clone(&self.journal.report.load()));
        }
    }

    /// Publishes the core's briefing. The shards must have the core's view already.
    pub(in crate::runtime) fn brief_journal(&self, core: &mut ControlCore, now: Instant) {
        if self.options.journal_queue_bytes.is_none() {
            return;
        }
        let briefing = Arc::new(core.briefing(now));
        let before = self.journal.briefing.swap(Arc::clone(&briefing));
        if briefing.checkpoint_after > before.checkpoint_after || briefing.has_waiters && !before.has_waiters {
            self.journal.alarm.hurry();
        } else if before.state.is_some() != briefing.state.is_some() || before.promise != briefing.promise {
            self.journal.alarm.wake();
        }
    }

    /// Publishes the state of the cluster's journals for the gateway.
    pub(in crate::runtime) fn publish_journal_status(&self, core: &ControlCore, now: Instant) {
        self.journal.status.store(Arc::new((now, core.journal_status(now))));
        self.sync_waits.publish(now, core.confirmations(now));
        self.journal.has_passed_disk_wait.store(core.has_passed_disk_wait(), Ordering::Release);
    }

    /// See [`ControlCore::has_passed_disk_wait`]. A node without a journal needn't wait until that is published.
    pub(super) fn has_passed_disk_wait(&self) -> bool {
        self.options.journal_queue_bytes.is_none() || self.journal.has_passed_disk_wait.load(Ordering::Acquire)
    }
}

impl Shards for &Engine {
    fn with(&mut self, shard: ShardId, act: &mut dyn FnMut(&mut dyn Copies)) {
        self.with_shard(shard, |state, _| act(&mut state.shard));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hurrying_ends_the_gathering_and_the_sleep() {
        const DAY: Duration = Duration::from_secs(86_400);
        for gathering in [Duration::ZERO, DAY] {
            let (alarm, (rested, has_rested)) = (Arc::new(JournalAlarm::default()), std::sync::mpsc::channel());
            let resting = Arc::clone(&alarm);
            thread::spawn(move || {
                resting.attach();
                resting.rest(gathering, 2 * DAY);
                rested.send(())
            });
            alarm.hurry();
            has_rested.recv_timeout(Duration::from_secs(60)).expect("the rest ends");
        }
    }
}
