//! When a node last saw a fault: a node went down or began to stop, or this node had no lease for a while. Its gateway
//! treats jobs that were popped around that time as suspect, because their workers' writes may have been refused.
//!
//! The planned stop of a node without Redis clients is no fault: it cuts off no write, and closes no worker's connection.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_requests::blocking::Faults;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, SlotSet, Timing};

use super::View;

/// A longer time without a lease is a fault: the node was paused, or is cut off from the others. Shorter gaps come with
/// every change of the leader, and only delay commands.
const UNLEASED_FOR_MAX: Duration = Duration::from_millis(250);

/// Written by a node's control core, and read by its gateway. Times are nanoseconds of the node's clock; 0 is never.
#[derive(Debug, Default)]
pub(super) struct FaultWatch {
    fault_at: AtomicU64,
    /// When the last lease ends, or has ended.
    leased_until: AtomicU64,
    /// The longest failover with the present times, in milliseconds.
    failover_ms: AtomicU64,
    /// How often this node was declared down or up. A shard may skip views, so it could miss a down and an up that
    /// follow each other closely.
    declarations: AtomicU64,
}

impl FaultWatch {
    /// Notes the view that replaces `before`.
    pub(super) fn note_view(&self, now: Instant, before: &View, view: &View) {
        let is_same = |slot| view.registered(slot) == before.registered(slot);
        let excused = if is_enforced(Rule::ClientlessStopsCastNoDoubt) { view.clientless } else { SlotSet::EMPTY };
        let is_gone = |slot| !view.up.union(excused).contains(slot) || !is_same(slot);
        let has_begun_to_stop = !view.stopping.is_subset(before.stopping.union(excused));
        let has_got_client = before.clientless.difference(view.clientless).iter().any(is_same);
        if before.up.iter().any(is_gone) || has_begun_to_stop || has_got_client {
            self.fault_at.store(now.0, Ordering::SeqCst);
        }
    }

    /// Notes that this node was declared down, or up.
    pub(super) fn note_declaration(&self) {
        self.declarations.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn declarations(&self) -> u64 {
        self.declarations.load(Ordering::SeqCst)
    }

    /// Notes a new lease, or its loss.
    pub(super) fn note_lease(&self, now: Instant, until: Instant, timing: &Timing) {
        // Store the fault before the lease, so that a reader that sees the new lease also sees that there was a gap.
        if self.is_unleased(now) {
            self.fault_at.store(now.0, Ordering::SeqCst);
        }
        let ended = self.leased_until.load(Ordering::SeqCst).min(now.0);
        self.leased_until.store(until.0.max(ended), Ordering::SeqCst);
        self.failover_ms.store((timing.campaigns_within() + timing.down).as_millis() as u64, Ordering::Relaxed);
    }

    pub(super) fn faults(&self, now: Instant) -> Faults {
        let fault_at = if self.is_unleased(now) { now.0 } else { self.fault_at.load(Ordering::SeqCst) };
        let failover = Duration::from_millis(self.failover_ms.load(Ordering::Relaxed));
        Faults::new((fault_at > 0).then(|| now.since(Instant(fault_at))), failover)
    }

    fn is_unleased(&self, now: Instant) -> bool {
        let until = self.leased_until.load(Ordering::SeqCst);
        until > 0 && now.since(Instant(until)) > UNLEASED_FOR_MAX
    }
}
