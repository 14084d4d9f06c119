//! The callers that wait until writes are on disks.
//!
//! The control core keeps no list of them, so their number costs the heartbeats' thread nothing. It learns only the
//! latest instant since which one waits, and publishes [`Confirmations`] by which each caller judges its own request.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use jumpgate_core::recovery::Confirmations;
use jumpgate_gateway::service::{SyncObstacle, SyncOutcome, SyncRequest};
use jumpgate_types::base::{Instant, PartitionId};
use tokio::sync::{Notify, mpsc};

use super::Engine;
use crate::runtime::control_input::ControlInput;

/// What the waiting callers and the control core share.
#[derive(Debug)]
pub(in crate::runtime) struct SyncWaits {
    /// The latest confirmations, and when they were made.
    published: ArcSwap<(Instant, Confirmations)>,
    changed: Notify,
    /// The latest instant since which a caller waits, in nanoseconds; 0 once the control core has taken it.
    wanted_since: AtomicU64,
    control: mpsc::Sender<ControlInput>,
}

impl SyncWaits {
    pub(super) fn new(control: mpsc::Sender<ControlInput>) -> Arc<Self> {
        Arc::new(Self {
            published: ArcSwap::default(),
            changed: Notify::new(),
            wanted_since: AtomicU64::new(0),
            control,
        })
    }

    /// See [`jumpgate_gateway::service::Core::sync_journals`].
    pub(super) fn wait(self: Arc<Self>, now: Instant, request: SyncRequest) -> impl Future<Output = SyncOutcome> {
        if request.disks > 0 {
            self.ask_for_round(now);
        }
        let timeout = request.timeout.and_then(|timeout| tokio::time::Instant::now().checked_add(timeout));
        async move {
            let judge = || self.published.load().1.outcome(&request, now);
            let waiting = pin!(async {
                let mut has_asked = true;
                loop {
                    let changed = self.changed.notified();
                    match judge() {
                        SyncOutcome::TimedOut { .. } => {}
                        outcome => return outcome,
                    }
                    if !std::mem::take(&mut has_asked) {
                        self.ask_for_round(now);
                    }
                    changed.await;
                }
            });
            match timeout {
                Some(timeout) => tokio::time::timeout_at(timeout, waiting).await.unwrap_or_else(|_| judge()),
                None => waiting.await,
            }
        }
    }

    /// See [`jumpgate_gateway::service::Core::sync_obstacle`].
    pub(super) fn obstacle(&self, partition: PartitionId) -> Option<SyncObstacle> {
        self.published.load().1.obstacle(partition)
    }

    /// The ages of the writes that are on disks, if the confirmations were made after `at`.
    pub(super) fn behind_ms_if_later(&self, at: Instant, now: Instant) -> Option<Vec<u64>> {
        let published = self.published.load();
        let (made_at, confirmations) = &**published;
        (*made_at > at).then(|| confirmations.behind_ms(now))
    }

    /// Lets all callers judge anew. Those that still wait ask for another round.
    pub(in crate::runtime) fn publish(&self, now: Instant, confirmations: Confirmations) {
        self.published.store(Arc::new((now, confirmations)));
        self.changed.notify_waiters();
    }

    /// The latest instant since which a caller waits. Until the next call, only the first caller wakes the control core.
    pub(in crate::runtime) fn take_wanted(&self) -> Option<Instant> {
        if self.wanted_since.load(Ordering::Relaxed) == 0 {
            return None;
        }
        Some(Instant(self.wanted_since.swap(0, Ordering::AcqRel)))
    }

    fn ask_for_round(&self, since: Instant) {
        if self.wanted_since.fetch_max(since.0.max(1), Ordering::AcqRel) == 0 {
            // With a full inbox the control core is awake anyway.
            let _ = self.control.try_send(ControlInput::SyncWanted);
        }
    }
}

impl Engine {
    pub(in crate::runtime) fn sync_waits(&self) -> &SyncWaits {
        &self.sync_waits
    }
}
