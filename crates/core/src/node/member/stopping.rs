//! Stopping this process: it hands over leadership and partitions, the leader lets it go, and it says what it has kept.
//!
//! A leader first hands over leadership, so that another node can decide the rest. Then the process tells the leader
//! that it stops, until that is in the log. Its shards give their partitions away, and the leader declares it down
//! while it still acks. So no node waits for it afterwards.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{AdminReport, Error, Recovered};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    Generation, Instant, Level, LogIndex, NodeId, Options, PartitionId, PartitionRecord, Slot, SlotSet,
};
use jumpgate_types::codec;

use super::Member;
use super::operators::{Awaited, Begun, report, slot_of};
use crate::control::{Command, Recovery};
use crate::journal::JournalReport;
use crate::keep::{Holders, Offer, Report};
use crate::node::ControlOutput;
use crate::node::event::found;
use crate::node::journal_event::describe_cost;
use crate::node::message::ControlMessage;
use crate::raft::{Payload, ProposeError};

/// How often a node repeats that it stops, until that is committed.
const TELL_EVERY: Duration = Duration::from_millis(100);
/// How long a stopping node waits for a leader. An election takes less.
const LEADER_AWAITED_FOR: Duration = Duration::from_secs(1);

impl Member {
    /// Whether this process was told to stop.
    pub(super) const fn stops(&self) -> bool {
        self.stops_told_at.is_some()
    }

    pub(in crate::node) fn begin_stopping(&mut self, now: Instant) {
        if !self.stops() {
            self.stops_told_at = Some(now);
            self.abdicate_at = now;
        }
    }

    /// When it must tell the leader again.
    pub(super) fn stopping_deadline(&self) -> Instant {
        self.stops_told_at.filter(|_| self.has_to_tell()).unwrap_or(Instant::FAR)
    }

    fn has_to_tell(&self) -> bool {
        let entry = self.state.node(self.me.slot);
        let is_up = entry.node == Some(self.me) && entry.up && !entry.stopping;
        // The first leader must not count on the kept copies of a founder that is about to end.
        self.raft.leader().is_some() && (is_up || self.state.settings().is_none())
    }

    pub(super) fn advance_stopping(&mut self, now: Instant, out: &mut Vec<ControlOutput>) {
        if self.stops_told_at.is_none_or(|at| now < at) || !self.has_to_tell() {
            return;
        }
        self.stops_told_at = Some(now + TELL_EVERY);
        match self.raft.leader() {
            Some(leader) if leader != self.me => {
                out.push(ControlOutput::Stream { to: leader, message: ControlMessage::Stopping });
            }
            // During a transfer no partition could be given away. Without a successor, the leader stops together with
            // the others.
            Some(_) if self.state.settings().is_none() || self.handover.is_none() && self.successor(now).is_none() => {
                self.supervisor.handle_stopping(self.me);
                self.supervise_at = now;
            }
            _ => {}
        }
    }

    /// Whether this process may end, after waiting since `since`; `None` while that is open.
    pub(in crate::node) fn let_go(&self, now: Instant, since: Instant) -> Option<Result<(), Error>> {
        let voters = self.raft.membership();
        let conflict = |why: &str| Some(Err(Error::Conflict(why.to_owned())));
        if !voters.is_quorum(|node| node != self.me) {
            return conflict("without this node the others would have no majority");
        }
        if !self.is_leader() && self.state.is_gone(self.me) {
            return Some(Ok(()));
        }
        let up = self.state.up();
        if !up.is_empty() && up == self.state.stopping() {
            return conflict("every node was told to stop");
        }
        if self.raft.leader().is_none() && now.since(since) > LEADER_AWAITED_FOR {
            return Some(Err(Error::NoQuorum("there is no leader to hand over to".to_owned())));
        }
        None
    }
}

// ---- handover -------------------------------------------------------------------------------------------------------
// Planned transfer of leadership.
//
// ```text
// requested ──▶ no lease is granted or extended ──▶ all leases have ended ──▶ Raft transfers: TimeoutNow, forced election
//                                                                             ├ the successor leads: this node follows
//                                                                             └ none leads in time: leases continue
// ```
//
// The order matters. A forced election breaks the voters' promises, and leases depend on them. If a successor were
// elected while a lease runs, it could move the partitions of the lease's holder, which would go on answering reads.

/// A transfer under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Handover {
    to: NodeId,
    /// When all leases have ended that were granted before.
    leases_end_at: Instant,
    has_begun: bool,
}

impl Member {
    /// Whether leases must run out because of a transfer.
    pub(super) fn withholds_leases(&self) -> bool {
        forbids(Rule::TransferAwaitsLeases, self.handover.is_some())
    }

    /// When the transfer can continue.
    pub(super) fn handover_deadline(&self) -> Instant {
        self.handover.filter(|handover| !handover.has_begun).map_or(Instant::FAR, |handover| handover.leases_end_at)
    }

    /// The best successor: of the voters heard lately, the one with the longest log. Nodes that stay in the cluster
    /// come first.
    pub(super) fn successor(&self, now: Instant) -> Option<NodeId> {
        let stays = |node: NodeId| self.state.settings().is_none() || self.state.roster().stays(node.slot);
        let is_heard = |node: &NodeId| {
            self.raft.peer_acked_at(*node).is_some_and(|acked| now.since(acked) < self.raft.timing().election)
        };
        let others = self.raft.membership().voters.iter().copied().filter(|&node| node != self.me && !self.goes(node));
        let others = others.filter(|&node| !self.measurements.starves(node));
        others.filter(is_heard).max_by_key(|&node| (stays(node), self.raft.match_index(node), std::cmp::Reverse(node)))
    }

    /// Whether `node` was told to stop. It would have to hand over again at once, or has ended already. A transfer
    /// without an answer costs the leader its leadership, because only a new term ends the forced election.
    fn goes(&self, node: NodeId) -> bool {
        let stops = self.state.stopping().union(self.state.let_go());
        stops.contains(node.slot) && self.state.node(node.slot).node == Some(node) || self.supervisor.is_stopping(node)
    }

    /// Begins a transfer to the voter `to`.
    ///
    /// # Errors
    /// The reason if it can't begin.
    pub(super) fn begin_handover(&mut self, now: Instant, to: NodeId) -> Result<(), String> {
        if self.handover.is_some() || self.raft.transferring().is_some() {
            return Err("leadership is being handed over already".to_owned());
        }
        if !self.raft.is_ready_leader() {
            return Err("this node isn't the leader, or was only just elected".to_owned());
        }
        if self.goes(to) {
            return Err("the other node was told to stop".to_owned());
        }
        let leases_end_at = self.granter.all_end_at().max(self.leases.ends_at()).max(now);
        self.handover = Some(Handover { to, leases_end_at, has_begun: false });
        Ok(())
    }

    /// Continues a transfer.
    pub(super) fn advance_handover(&mut self, now: Instant) {
        let leads = self.is_leader();
        let Some(handover) = &mut self.handover else { return };
        if !leads {
            self.handover = None;
        } else if !handover.has_begun {
            let leases_have_ended = requires(Rule::TransferAwaitsLeases, now > handover.leases_end_at);
            if leases_have_ended {
                handover.has_begun = true;
                let to = handover.to;
                match self.raft.transfer(now, to) {
                    Ok(()) | Err(ProposeError::Busy) => {}
                    Err(_) => self.handover = None,
                }
            }
        } else if self.raft.transferring().is_none() {
            self.handover = None;
        }
    }

    /// Hands leadership over if this leader drains, leaves the cluster or stops.
    pub(super) fn maybe_abdicate(&mut self, now: Instant) {
        if self.handover.is_some() || !self.raft.is_ready_leader() || self.state.settings().is_none() {
            return;
        }
        if (!self.state.roster().stays(self.me.slot) || self.stops())
            && now >= self.abdicate_at
            && let Some(successor) = self.successor(now)
        {
            // If the successor doesn't take over, try again later.
            self.abdicate_at = now + self.raft.timing().election * 5;
            let _ = self.begin_handover(now, successor);
        }
    }
}

// ---- kept copies ----------------------------------------------------------------------------------------------------
// What a member says about kept copies: when its process ends, and when a cluster is founded with them.

/// How often a founder repeats to the leader what it has kept.
const TELL_KEPT_EVERY: Duration = Duration::from_millis(200);

/// What this process kept before it knew the cluster, and what it knows about the founding.
#[derive(Debug, Default)]
pub(super) struct KeptReporter {
    report: Arc<Report>,
    journal: Option<Arc<JournalReport>>,
    /// When it next tells the leader, or as the leader the other founders.
    tell_at: Instant,
    /// The leader that has said that the founding waits, for which nodes, and why.
    waits: Option<(NodeId, SlotSet, String)>,
}

/// The slots that hold the partition of `record`. A copy from the reserve is complete only after it has heard the
/// others. It has everything up to the moment when it left the in-sync set, so it is better than any learner.
fn holders(record: &PartitionRecord) -> Holders {
    let PartitionRecord { in_sync, learners, counting, reserve, .. } = *record;
    let partial = learners.union(reserve.partial);
    if record.is_lost() {
        Holders { counting: reserve.complete, ..Holders::default() }
    } else if reserve.is_called_back || in_sync.is_empty() {
        Holders { in_sync: SlotSet::EMPTY, learners: partial, counting: in_sync.union(reserve.complete) }
    } else if requires(Rule::KeptReserveCounts, reserve.complete.is_empty()) {
        Holders { in_sync, learners: partial, counting }
    } else {
        Holders { in_sync, learners: partial, counting: reserve.complete }
    }
}

fn recovered(found: &Recovery) -> Recovered {
    let numbers = |partitions: &[PartitionId]| partitions.iter().map(|it| it.0).collect();
    Recovered { clean: found.clean, lossy: numbers(&found.lossy), lost: numbers(&found.lost) }
}

impl Member {
    /// Sets what this process kept before it knew the cluster.
    pub(in crate::node) fn keep_report(&mut self, report: &Arc<Report>, journal: Option<&Arc<JournalReport>>) {
        (self.keeping.report, self.keeping.journal) = (Arc::clone(report), journal.cloned());
    }

    /// Tells the first leader what this founder has kept. The leader decides how the cluster begins, and tells the
    /// others what it waits for.
    pub(super) fn tell_kept(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        if self.state.settings().is_some() || now < self.keeping.tell_at {
            return;
        }
        let Some(leader) = self.raft.leader() else { return };
        let releases = Arc::clone(&self.supervisor.releases);
        let common = |node: NodeId| releases.of(node).newest.min(options.speaks);
        let (report, journal) = (&self.keeping.report, self.keeping.journal.as_deref());
        if leader == self.me {
            self.supervisor.handle_kept(self.me, Report::clone(report), journal.cloned());
            if let Some((slots, why)) = self.founding_waits(options) {
                let others = self.raft.membership().all_members().into_iter().filter(|node| *node != self.me);
                for to in others.filter(|node| common(*node) >= Level::THIRD) {
                    let message = ControlMessage::FoundingWaits { slots, why: why.clone() };
                    out.push(ControlOutput::Stream { to, message });
                }
            }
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
        self.keeping.tell_at = now + TELL_KEPT_EVERY;
    }

    pub(super) fn handle_founding_waits(&mut self, from: NodeId, slots: SlotSet, why: String) {
        self.keeping.waits = Some((from, slots, why));
    }

    /// The nodes that the founding waits for, and why, if the present leader has said so.
    pub(in crate::node) fn founding_waits(&self, options: &Options) -> Option<(SlotSet, String)> {
        let leader = self.raft.leader().filter(|_| self.state.settings().is_none())?;
        if leader == self.me {
            return self.supervisor.obstacle().map(|event| (event.awaited(), event.describe(options)));
        }
        let (_, slots, why) = self.keeping.waits.as_ref().filter(|(from, ..)| *from == leader)?;
        Some((*slots, why.clone()))
    }

    /// The other voters that this one hasn't heard for `time`.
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

    /// The commands of the log entries after `index`, committed or not; `None` for an entry without one.
    fn commands_after(&self, index: LogIndex) -> impl Iterator<Item = (LogIndex, Option<Command>)> {
        (index.0 + 1..).map_while(|index| self.raft.entry(LogIndex(index))).map(|entry| match &entry.payload {
            Payload::Command(bytes) => {
                (entry.index, Some(codec::decode(bytes).expect("a log entry was validated or proposed here")))
            }
            _ => (entry.index, None),
        })
    }

    /// Whether the log has a founding that isn't applied yet. Other nodes may have applied it.
    pub(in crate::node) fn is_being_founded(&self) -> bool {
        self.commands_after(self.state.applied()).any(|(_, command)| {
            matches!(command, Some(Command::Found { .. } | Command::Resume { .. } | Command::Restore(_)))
        })
    }

    /// Whether an operator may have given up data in an entry after `index`.
    pub(in crate::node) fn may_have_accepted_loss(&self, index: LogIndex) -> bool {
        self.last_loss_after(index).is_some()
    }

    /// The last such entry. A snapshot doesn't show what its entries were, so it counts as one.
    pub(in crate::node) fn last_loss_after(&self, index: LogIndex) -> Option<LogIndex> {
        // Decoding the whole log would delay a failover.
        let mut accept_loss = Vec::new();
        codec::encode_into(&Command::AcceptLoss, &mut accept_loss).expect("a command encodes");
        let first = self.raft.snapshot_index();
        let indexes = first.max(index).0.saturating_add(1)..=self.raft.last_index().0;
        let entries = indexes.filter_map(|index| self.raft.entry(LogIndex(index)));
        let mut losses =
            entries.filter(|it| matches!(&it.payload, Payload::Command(bytes) if bytes[..] == accept_loss));
        losses.next_back().map(|entry| entry.index).or((first > index).then_some(first))
    }

    /// The last `AcceptLoss` that the log still shows, or else a recovery that wasn't whole, as entry 0 of its generation.
    pub(in crate::node) fn certain_loss(&self) -> (Generation, LogIndex) {
        let was_lossy = self.state.recovery().is_some_and(|it| !(it.lossy.is_empty() && it.lost.is_empty()));
        let index = self.last_loss_after(self.raft.snapshot_index()).or(was_lossy.then_some(LogIndex::default()));
        index.map(|index| (self.generation, index)).unwrap_or_default()
    }

    /// The control state with the whole log applied, to be kept in a file, and its level. The last entries may not be
    /// committed. No node could say so later, and the next leader would commit them. `None` before the cluster is
    /// founded.
    pub(in crate::node) fn offer(&self, options: &Options) -> Option<(Offer, Level)> {
        self.state.settings()?;
        let mut state = self.state.clone();
        for (index, command) in self.commands_after(state.applied()) {
            match command {
                Some(command) => _ = state.apply(index, &command),
                None => state.skip_to(index),
            }
        }
        let offer = Offer {
            life: self.me,
            cluster: self.cluster,
            generation: self.generation,
            term: self.raft.last_term(),
            index: self.raft.last_index(),
            key_hash: state.key_hash(),
            members: self.raft.membership().clone(),
            registered: state.nodes().iter().map(|entry| entry.node).collect(),
            copies: vec![None; state.table().len()],
            holders: state.table().iter().map(holders).collect(),
        };
        let outside = SlotSet::first(options.slots).difference(state.roster().slots);
        let outside = if is_enforced(Rule::RemovedNodesStayOutside) { outside } else { SlotSet::EMPTY };
        Some((offer.with_outside(outside), state.level()))
    }

    /// An operator agrees to go on with the files that are there, except those of the nodes `without`.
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
        let given_up = without.iter().map(|name| slot_of(options, name)).collect::<Result<SlotSet, Error>>()?;
        let names = |slots: SlotSet| slots.iter().map(|slot| options.name(slot)).collect::<Vec<_>>().join(", ");
        let unheard = self.supervisor.unheard_founders(now, &self.raft, options).difference(given_up);
        if !unheard.is_empty() {
            let why = format!("it is unknown what {} has kept: wait for it, or name it in --without", names(unheard));
            return Err(Error::Conflict(why));
        }
        let outcome = self.supervisor.outcome_without(&self.raft, given_up);
        let (choice, cost) = outcome.map(|outcome| (outcome.choice, outcome.cost)).unzip();
        let unnamed = choice.as_ref().map_or(SlotSet::EMPTY, |choice| choice.plan.missing.difference(given_up));
        let unnamed = unnamed.intersection(SlotSet::first(options.slots));
        if !unnamed.is_empty() {
            let why = format!(
                "the kept data of {} is missing too: start it with its file, or name it in `jumpgate init --force --without`",
                names(unnamed)
            );
            return Err(Error::Conflict(why));
        }
        let mut steps = Vec::new();
        let mut unused = given_up.intersection(self.supervisor.founders_with_files(&self.raft));
        if let Some(choice) = &choice {
            let except = if without.is_empty() { String::new() } else { format!(" other than {}", without.join(", ")) };
            steps.push(format!("the cluster goes on with what the nodes{except} have kept"));
            if choice.unix_ms > 0 {
                let unix_ms = options.unix_micros_at_zero / 1000 + now.0 / 1_000_000;
                let age = Duration::from_secs(unix_ms.saturating_sub(choice.unix_ms) / 1000);
                steps.push(format!("that data is {} old", humantime::format_duration(age)));
            }
            steps.extend(cost.flatten().map(|cost| describe_cost(&cost, &found(&choice.plan))));
            if choice.is_superseded {
                steps.push("the cluster has run since: what was written then is lost".to_owned());
            }
            unused = unused.union(choice.others);
        } else {
            steps.push("a new and empty cluster is founded".to_owned());
        }
        if !unused.is_empty() {
            steps.push(format!("the files of {} are not used, and are set aside", names(unused)));
        }
        let found = choice.map(|choice| found(&choice.plan));
        let report = AdminReport { recovered: found.as_ref().map(recovered), ..report(steps) };
        if dry_run {
            return Ok((report, None));
        }
        self.supervisor.give_up(given_up, found);
        Ok((report, Some(Awaited::Founded)))
    }

    /// The answer to an operator that waits for the founding; `None` while that is open. It completes `report`.
    pub(super) fn founding_outcome(&self, options: &Options, report: &mut AdminReport) -> Option<Result<(), Error>> {
        if self.state.settings().is_none() {
            return self.founding_waits(options).map(|(_, why)| Err(Error::Conflict(why)));
        }
        report.recovered = self.state.recovery().map(recovered);
        let with = if report.recovered.is_some() { " with kept data" } else { ", new and empty" };
        report.steps.push(format!("the cluster {} is founded{with}", self.cluster));
        Some(Ok(()))
    }
}
