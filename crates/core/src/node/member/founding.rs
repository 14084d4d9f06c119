//! A member's messages during a founding: its report to the first leader, the leader's reason for waiting, and the answers
//! to operators. [`crate::founding`] has the overview and makes the decisions.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{AdminReport, Error, Recovered};
use jumpgate_types::base::{Instant, Level, NodeId, Options, Slot, SlotSet};

use super::Member;
use super::operators::{Awaited, Begun, slots_of};
use crate::founding::plan_loss;
use crate::journal::JournalReport;
use crate::keep::Report;
use crate::node::ControlOutput;
use crate::node::message::ControlMessage;

/// How often a founder repeats its report, and the first leader its reason for waiting.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// This process's report about its files, and what the first leader has answered.
#[derive(Debug, Default)]
pub(super) struct FounderState {
    report: Arc<Report>,
    journal: Option<Arc<JournalReport>>,
    /// When this founder next sends its report or, if it leads, its reason for waiting.
    report_at: Instant,
    /// The sender and the content of the last [`ControlMessage::FoundingWaits`].
    waits: Option<(NodeId, SlotSet, String)>,
}

impl Member {
    /// Sets the reports about the files that this process has loaded.
    pub(in crate::node) fn keep_report(&mut self, report: &Arc<Report>, journal: Option<&Arc<JournalReport>>) {
        (self.founder.report, self.founder.journal) = (Arc::clone(report), journal.cloned());
    }

    /// Until the cluster is founded, sends the report about this founder's files to the leader, in the newest message
    /// that both know. The leader takes its own report directly, and tells the other founders what it waits for.
    pub(super) fn report_files(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        if self.state.settings().is_some() || now < self.founder.report_at {
            return;
        }
        let Some(leader) = self.raft.leader() else { return };
        let releases = Arc::clone(&self.supervisor.releases);
        let common = |node: NodeId| releases.of(node).newest.min(options.speaks);
        let (report, journal) = (&self.founder.report, self.founder.journal.as_deref());
        if leader == self.me {
            self.supervisor.handle_report(self.me, Report::clone(report), journal.cloned());
            if let Some((slots, why)) = self.founding_waits(options) {
                let others = self.raft.membership().all_members().into_iter().filter(|node| *node != self.me);
                for to in others.filter(|node| common(*node) >= Level::THIRD) {
                    let message = ControlMessage::FoundingWaits { slots, why: why.clone() };
                    out.push(ControlOutput::Stream { to, message });
                }
            }
        } else if let Some(journal) = journal.filter(|_| common(leader) >= Level::SIXTH) {
            let evidence = journal.holdings.as_ref().map(|holdings| holdings.evidence.clone()).unwrap_or_default();
            let message = ControlMessage::EvidenceReport(Box::new((Report::clone(report), journal.clone(), evidence)));
            out.push(ControlOutput::Stream { to: leader, message });
        } else if let Some(journal) = journal.filter(|_| common(leader) >= Level::FOURTH) {
            let message = ControlMessage::JournalReport(Box::new((Report::clone(report), journal.clone())));
            out.push(ControlOutput::Stream { to: leader, message });
        } else if common(leader) >= Level::THIRD {
            out.push(ControlOutput::Stream { to: leader, message: ControlMessage::KeptReport(Report::clone(report)) });
        } else if releases.of(leader).newest >= Level::SECOND {
            out.push(ControlOutput::Stream { to: leader, message: ControlMessage::Kept(report.for_second_level()) });
        } else {
            return;
        }
        self.founder.report_at = now + REPORT_EVERY;
    }

    pub(super) fn handle_founding_waits(&mut self, from: NodeId, slots: SlotSet, why: String) {
        self.founder.waits = Some((from, slots, why));
    }

    /// The nodes that the founding waits for, and why, if the present leader has said so.
    pub(in crate::node) fn founding_waits(&self, options: &Options) -> Option<(SlotSet, String)> {
        let leader = self.raft.leader().filter(|_| self.state.settings().is_none())?;
        if leader == self.me {
            return self.supervisor.first_leader.obstacle().map(|event| (event.awaited(), event.describe(options)));
        }
        let (_, slots, why) = self.founder.waits.as_ref().filter(|(from, ..)| *from == leader)?;
        Some((*slots, why.clone()))
    }

    /// The other voters that this node hasn't heard for `time`.
    pub(in crate::node) fn silent_voters(&self, now: Instant, time: Duration) -> SlotSet {
        let is_silent = |slot: &Slot| self.measurements.heard_at(*slot).is_none_or(|at| now.since(at) >= time);
        self.raft
            .membership()
            .voters
            .iter()
            .map(|node| node.slot)
            .filter(is_silent)
            .collect::<SlotSet>()
            .without(self.me.slot)
    }

    /// Whether the log has a founding command that this node hasn't applied yet. Other nodes may have applied it.
    pub(in crate::node) fn is_being_founded(&self) -> bool {
        self.commands_after(self.state.applied())
            .any(|(_, command)| command.is_some_and(|command| command.is_founding()))
    }

    /// Begins an operator's request to found the cluster with the files that the founders have, except those of the
    /// nodes `without`.
    pub(super) fn begin_founding(
        &mut self,
        now: Instant,
        options: &Options,
        without: &[String],
        dry_run: bool,
    ) -> Begun {
        if self.state.settings().is_some() {
            let why = "this process belongs to a cluster already: there is nothing to found";
            return Err(Error::Conflict(why.to_owned()));
        }
        self.require_leadership(options)?;
        let given_up = slots_of(options, without)?;
        let founders = self.supervisor.founders(now, &self.raft, &self.state, options);
        let (report, consent) = plan_loss(now, options, &self.supervisor.first_leader, &founders, given_up, without)?;
        if dry_run {
            return Ok((report, None));
        }
        self.supervisor.first_leader.handle_consent(consent);
        Ok((report, Some(Awaited::Founded)))
    }

    /// This node's answer to a waiting `init` request; `None` until the cluster is founded or an obstacle is known.
    /// On success this function adds the result to `report`.
    pub(super) fn founding_outcome(&self, options: &Options, report: &mut AdminReport) -> Option<Result<(), Error>> {
        if self.state.settings().is_none() {
            return self.founding_waits(options).map(|(_, why)| Err(Error::Conflict(why)));
        }
        report.recovered = self.state.recovery().map(Recovered::from);
        let with = if report.recovered.is_some() { " with kept data" } else { ", new and empty" };
        report.steps.push(format!("the cluster {} is founded{with}", self.cluster));
        Some(Ok(()))
    }
}
