//! Connects the journal's thread with the shards and the control core. Neither of those ever waits for the journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;

use arc_swap::{ArcSwap, ArcSwapOption};
use jumpgate_core::journal::{Briefing, Copies, DiskReport, Shards};
use jumpgate_core::node::ControlCore;
use jumpgate_types::api::JournalStatus;
use jumpgate_types::base::{ClusterId, Instant, PartitionId, Seq, ShardId};

use super::Engine;

/// The latest values that the control core and the journal's thread have published for each other.
#[derive(Debug, Default)]
pub(crate) struct JournalLink {
    pub(crate) briefing: ArcSwap<Briefing>,
    pub(crate) report: ArcSwap<DiskReport>,
    pub(crate) thread: ArcSwapOption<Thread>,
    pub(crate) wants_rewrite: AtomicBool,
    pub(crate) has_waiter: AtomicBool,
    status: ArcSwap<(Instant, JournalStatus)>,
}

impl JournalLink {
    pub(super) fn wake(&self) {
        self.thread.load().iter().for_each(|thread| thread.unpark());
    }

    pub(super) fn ask_for_rewrite(&self) {
        self.wants_rewrite.store(true, Ordering::Relaxed);
    }

    /// Asks for the next checkpoint now.
    pub(crate) fn ask_for_checkpoint(&self) {
        self.has_waiter.store(true, Ordering::Relaxed);
        self.wake();
    }

    pub(super) fn status(&self, now: Instant) -> JournalStatus {
        let (at, status) = &**self.status.load();
        status.clone().aged(now.since(*at).as_millis() as u64 + 1)
    }
}

impl Engine {
    pub(crate) const fn journal_link(&self) -> &JournalLink {
        &self.journal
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

    /// Gives the journal's report to the control core, and publishes the core's briefing. The shards must have the
    /// core's view already.
    pub(in crate::runtime) fn brief_journal(&self, core: &mut ControlCore, now: Instant) {
        if self.options.journal_queue_bytes.is_some() {
            core.handle_disk(DiskReport::clone(&self.journal.report.load()));
            let briefing = Arc::new(core.briefing(now));
            let before = self.journal.briefing.swap(Arc::clone(&briefing));
            if before.state.is_some() != briefing.state.is_some() || before.promise != briefing.promise {
                self.journal.wake();
            }
        }
        self.journal.status.store(Arc::new((now, core.journal_status(now))));
    }
}

impl Shards for &Engine {
    fn with(&mut self, shard: ShardId, act: &mut dyn FnMut(&mut dyn Copies)) {
        self.with_shard(shard, |state, _| act(&mut state.shard));
    }
}
