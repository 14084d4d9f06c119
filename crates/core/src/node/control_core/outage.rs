//! What a node tells operators and clients during an outage.
//!
//! A member logs when it loses the quorum, with the advice of `jumpgate status`, and when it has one again. It also logs
//! lost partitions. A process that no leader lets in refuses requests, so that its clients try another node instead of
//! waiting for their deadlines.

use std::time::Duration;

use jumpgate_types::api::Role;
use jumpgate_types::api::advice::{has_restarted, without_quorum};
use jumpgate_types::base::{Instant, LogIndex, PartitionId, Slot, SlotSet};

use super::majority::ABSENT_AWAITED_FOR;
use super::{ControlCore, ControlEvent, ControlOutput, Phase};
use crate::journal::describe_keys;

/// How often the state is checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long a node refuses writes before it logs why. By then its status shows the missing nodes as dead.
const LOGGED_AFTER: Duration = Duration::from_millis(600);
/// How often the log follows changes of the missing nodes or of the advice.
const LOGGED_AGAIN_AFTER: Duration = Duration::from_secs(3);
/// A leader lets a process in within this time, once its slot has been silent for twice `down`. An election fits, too.
const ADMITTED_WITHIN: Duration = Duration::from_secs(1);

/// What a process has noticed and said about outages.
#[derive(Debug, Default)]
pub(super) struct OutageWatch {
    looks_at: Instant,
    without_quorum: Option<Outage>,
    /// The number of lost partitions after this log entry.
    lost: (LogIndex, usize),
    /// See [`View::is_left_out`](crate::node::View::is_left_out).
    pub(super) is_left_out: bool,
}

/// A time without a quorum. It lasts through a founding.
#[derive(Debug)]
struct Outage {
    since: Instant,
    logs_at: Instant,
    logged: Option<ControlEvent>,
}

impl ControlCore {
    /// Logs the loss and the return of the quorum, and lost partitions.
    pub(super) fn advance_outages(&mut self, now: Instant) {
        if now < self.outages.looks_at {
            return;
        }
        self.outages.looks_at = now + LOOK_EVERY;
        self.outages.is_left_out = self.is_left_out(now);
        self.maybe_log_lost_partitions();
        // When all nodes are stopped, the last ones lose the quorum as planned.
        if self.view.is_degraded(now) && self.departure.is_none() {
            self.maybe_log_outage(now);
        } else if self.view.settings.is_some()
            && let Some(leader) = self.view.leader
            && let Some(outage) = self.outages.without_quorum.take()
        {
            let event = ControlEvent::QuorumRegained { leader, after: now.since(outage.since) };
            self.outputs.push_back(ControlOutput::Event(event));
        }
    }

    fn maybe_log_outage(&mut self, now: Instant) {
        let begun = Outage { since: now, logs_at: now + LOGGED_AFTER, logged: None };
        let mut outage = self.outages.without_quorum.take().unwrap_or(begun);
        if now >= outage.logs_at {
            outage.logs_at = now + LOGGED_AGAIN_AFTER;
            let event = self.describe_outage(now);
            if outage.logged.as_ref() != Some(&event) {
                outage.logged = Some(event.clone());
                self.outputs.push_back(ControlOutput::Event(event));
            }
        }
        self.outages.without_quorum = Some(outage);
    }

    fn describe_outage(&self, now: Instant) -> ControlEvent {
        let status = self.status(now);
        let mut missing = SlotSet::EMPTY;
        for (slot, node) in (0..).map(Slot).zip(&status.nodes) {
            if node.role == Role::Dead || has_restarted(node) {
                missing.insert(slot);
            }
        }
        let advice = without_quorum(&status, &self.journal_status(now)).unwrap_or_default();
        ControlEvent::QuorumLost { missing, advice }
    }

    /// With journals, the revivals say what such partitions wait for.
    fn maybe_log_lost_partitions(&mut self) {
        let view = &self.view;
        let (applied, count_before) = self.outages.lost;
        if self.has_journal() || view.applied == applied || view.registered(self.me.slot) != Some(self.me) {
            return;
        }
        let all = (0..view.table.len() as u16).map(PartitionId);
        let lost: Vec<PartitionId> = all.filter(|partition| view.is_lost(*partition)).collect();
        if lost.len() > count_before {
            let keys = describe_keys(&lost, view.table.len());
            self.outputs.push_back(ControlOutput::Event(ControlEvent::PartitionsLost { count: lost.len(), keys }));
        }
        self.outages.lost = (view.applied, lost.len());
    }

    /// Whether this process has heard a cluster for longer than it takes to be let in.
    fn is_left_out(&self, now: Instant) -> bool {
        if !matches!(self.phase, Phase::Bootstrapping(_)) || self.is_resuming(now) {
            return false;
        }
        // With a journal, the process may soon answer from its own copies.
        let reads_after = if self.has_journal() { ABSENT_AWAITED_FOR } else { Duration::ZERO };
        let patience = ADMITTED_WITHIN + 2 * self.options.timing.down + reads_after;
        self.keeper.member_heard_since(now).is_some_and(|since| now.since(since) >= patience)
    }
}
