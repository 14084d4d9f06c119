//! What a node tells operators and clients during an outage.
//!
//! A member logs when it loses the quorum, with the advice of `jumpgate status`, and when it has one again. It also
//! logs lost partitions. A process that no leader lets in refuses requests, so that its clients try another node
//! instead of waiting for their deadlines.

use std::time::Duration;

use jumpgate_types::api::advice::{has_restarted, without_quorum};
use jumpgate_types::api::{ClusterStatus, JournalStatus, RivalCluster, Role};
use jumpgate_types::base::{Instant, LogIndex, PartitionId, Slot, SlotSet};

use super::action::{Action, Event};
use super::facts::Facts;
use super::journal_event::describe_keys;
use super::majority::{ABSENT_AWAITED_FOR, MajorityWatch};
use super::peers::Peers;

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
    /// The number of lost partitions after the log entry `counted_at`.
    lost: usize,
    counted_at: LogIndex,
    /// See [`View::is_left_out`](crate::node::View::is_left_out).
    pub(super) is_left_out: bool,
}

/// A time without a quorum. It lasts through a founding.
#[derive(Debug)]
struct Outage {
    since: Instant,
    logs_at: Instant,
    logged: Option<Event>,
}

impl OutageWatch {
    /// Notices the loss and the return of the quorum, and lost partitions.
    pub(super) fn advance(
        &mut self,
        facts: &Facts<'_>,
        peers: &Peers,
        majority: &MajorityWatch,
        out: &mut Vec<Action>,
    ) {
        let Facts { now, ref view, .. } = *facts;
        if now < self.looks_at {
            return;
        }
        self.looks_at = now + LOOK_EVERY;
        self.is_left_out = is_left_out(facts, peers, majority);
        self.maybe_log_lost_partitions(facts, out);
        // When all nodes are stopped, the last ones lose the quorum as planned.
        if view.is_degraded && !facts.is_stopping {
            let begun = Outage { since: now, logs_at: now + LOGGED_AFTER, logged: None };
            let outage = self.without_quorum.get_or_insert(begun);
            if now >= outage.logs_at {
                outage.logs_at = now + LOGGED_AGAIN_AFTER;
                out.push(Action::FetchStatus);
            }
        } else if view.is_founded()
            && let Some(leader) = view.leader
            && let Some(outage) = &self.without_quorum
        {
            out.push(Action::Log(Event::QuorumRegained { leader, after: now.since(outage.since) }));
            self.without_quorum = None;
        }
    }

    /// Logs the missing nodes and the advice for operators, if they have changed.
    pub(super) fn handle_status(
        &mut self,
        status: &ClusterStatus,
        journals: &JournalStatus,
        rivals: &[RivalCluster],
        out: &mut Vec<Action>,
    ) {
        let Some(outage) = &mut self.without_quorum else { return };
        let mut missing = SlotSet::EMPTY;
        for (slot, node) in (0..).map(Slot).zip(&status.nodes) {
            if node.role == Role::Dead || has_restarted(node) {
                missing.insert(slot);
            }
        }
        let advice = if rivals.is_empty() {
            without_quorum(status, journals).unwrap_or_default()
        } else {
            RivalCluster::describe_all(rivals)
        };
        let event = Event::QuorumLost { missing, advice };
        if outage.logged.as_ref() != Some(&event) {
            outage.logged = Some(event.clone());
            out.push(Action::Log(event));
        }
    }

    /// With journals, the revivals say what such partitions wait for.
    fn maybe_log_lost_partitions(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let view = &facts.view;
        if facts.has_journal() || view.applied == self.counted_at || !facts.is_registered() {
            return;
        }
        let lost: Vec<PartitionId> =
            view.partitions().filter(|partition| view.has_no_copy_in_memory(*partition)).collect();
        if lost.len() > self.lost {
            let keys = describe_keys(&lost, view.table.len());
            out.push(Action::Log(Event::PartitionsLost { count: lost.len(), keys }));
        }
        self.lost = lost.len();
        self.counted_at = view.applied;
    }
}

/// Whether this process has heard a cluster for longer than it takes to be let in.
fn is_left_out(facts: &Facts<'_>, peers: &Peers, majority: &MajorityWatch) -> bool {
    if facts.bootstrap().is_none() || majority.is_resuming(facts.now) {
        return false;
    }
    // With a journal, the process may soon answer from its own copies.
    let reads_after = if facts.has_journal() { ABSENT_AWAITED_FOR } else { Duration::ZERO };
    let patience = ADMITTED_WITHIN + 2 * facts.options.timing.down + reads_after;
    peers.member_heard_since(facts.now).is_some_and(|since| facts.now.since(since) >= patience)
}
