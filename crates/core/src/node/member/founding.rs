//! A member's messages during a founding: its report to the first leader, the leader's reason for waiting, and the answers
//! to operators. [`crate::recovery::founding`] has the overview and makes the decisions.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{AdminReport, Error, Recovered};
use jumpgate_types::base::{Feature, Instant, NodeId, Options, SlotSet};

use super::operators::{Awaited, Begun, slots_of};
use super::{Member, compat};
use crate::control::Force;
use crate::journal::JournalReport;
use crate::keep::Report;
use crate::node::ControlOutput;
use crate::node::message::ControlMessage;
use crate::recovery::founding::{WaitReason, plan_loss};
use crate::recovery::{Recovery, commands_after};

/// How often a founder repeats its report, and the first leader its reason for waiting.
const REPORT_EVERY: Duration = Duration::from_millis(200);

/// This process's report about its files, and what the first leader has answered.
#[derive(Debug, Default)]
pub(super) struct FounderState {
    report: Arc<Report>,
    journal: Option<Arc<JournalReport>>,
    force: Option<Force>,
    /// When this founder next sends its report or, if it leads, its reason for waiting.
    report_at: Instant,
    /// The sender and the content of the last [`ControlMessage::FoundingWaits`].
    waits: Option<(NodeId, WaitReason)>,
}

impl Member {
    /// Sets the reports about the files that this process has loaded.
    pub(in crate::node) fn keep_reports(&mut self, recovery: &Recovery) {
        self.founder.report = Arc::clone(recovery.kept_report());
        self.founder.journal = recovery.journal_report().cloned();
        self.founder.force = recovery.loaded_force();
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
        let report = &self.founder.report;
        let journal = self.founder.journal.as_deref();
        if leader == self.me {
            self.supervisor.handle_report(self.me, Report::clone(report), journal.cloned(), self.founder.force);
            if let Some(reason) = self.founding_waits() {
                let others = self.raft.membership().all_members().into_iter().filter(|node| *node != self.me);
                for to in others.filter(|node| common(*node).has(Feature::KeptReports)) {
                    let message =
                        ControlMessage::FoundingWaits { slots: reason.awaited(), why: reason.describe(options) };
                    out.push(ControlOutput::Stream { to, message });
                }
            }
        } else {
            let message = match journal {
                Some(journal) if common(leader).has(Feature::LastSets) => {
                    let evidence = journal.holdings.as_ref().map(|holdings| holdings.evidence.clone());
                    let (report, evidence) = (Report::clone(report), evidence.unwrap_or_default());
                    Some(match self.founder.force {
                        Some(force) if common(leader).has(Feature::Succession) => {
                            ControlMessage::ForceReport(Box::new((report, journal.clone(), evidence, force)))
                        }
                        _ => ControlMessage::EvidenceReport(Box::new((report, journal.clone(), evidence))),
                    })
                }
                None if common(leader).has(Feature::KeptReports) => {
                    Some(ControlMessage::KeptReport(Report::clone(report)))
                }
                _ => compat::older_report(report, journal, options.speaks, releases.of(leader).newest),
            };
            let Some(message) = message else { return };
            out.push(ControlOutput::Stream { to: leader, message });
        }
        self.founder.report_at = now + REPORT_EVERY;
    }

    pub(super) fn handle_founding_waits(&mut self, from: NodeId, slots: SlotSet, why: String) {
        self.founder.waits = Some((from, WaitReason::Told { slots, why }));
    }

    /// What the founding waits for, if the present leader has said so.
    pub(in crate::node) fn founding_waits(&self) -> Option<WaitReason> {
        if self.state.settings().is_some() {
            return None;
        }
        let leader = self.raft.leader()?;
        if leader == self.me {
            return self.supervisor.first_leader.obstacle().cloned().map(WaitReason::Event);
        }
        self.founder.waits.as_ref().filter(|(from, _)| *from == leader).map(|(_, reason)| reason.clone())
    }

    /// Whether the log has a founding command that this node hasn't applied yet. Other nodes may have applied it.
    pub(in crate::node) fn is_being_founded(&self) -> bool {
        commands_after(&self.raft, self.state.applied())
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
            return self.founding_waits().map(|reason| Err(Error::Conflict(reason.describe(options))));
        }
        report.recovered = self.state.recovery().map(Recovered::from);
        let with = if report.recovered.is_some() { " with kept data" } else { ", new and empty" };
        report.steps.push(format!("the cluster {} is founded{with}", self.cluster));
        Some(Ok(()))
    }
}
