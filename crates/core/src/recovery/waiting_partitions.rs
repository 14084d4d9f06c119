//! Revivals: partitions without a primary continue from journals, while the other partitions serve.
//!
//! ```text
//! each node                                          the leader
//!   │ looks for a spare copy, in memory or in its files
//!   │ loads it, if it is current or was chosen
//!   │ SpareReport, to all nodes ───────────────────────▶ │ judges the copies by the last set
//!   │ ◀──────────────────────────── in the log: Revive ── │
//! ```
//!
//! Every node gets all reports, so each can tell operators what a partition waits for. [`Candidates`] has the decision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{AdminReport, Error, JournalStatus, WaitingPartitions};
use jumpgate_types::base::{Epoch, Instant, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::action::{Action, Event};
use super::copies::{Candidates, ChosenCopy, Judge, Verdict};
use super::disks::OwnDisk;
use super::facts::{Facts, MemberFacts, ViewFacts};
use super::journal_event::{JournalEvent, describe_keys, describe_revivals};
use super::message::{Message, SpareReport};
use crate::control::{Command, ControlState, JournalProgress, Revival, Source, revivals_between};
use crate::journal::{Finding, Holdings, Search, Spare, VERSION_LEAP_MICROS, Wanted};
use crate::placement::PartitionSet;

/// No partition is revived sooner after it has lost its primary. By then no gateway repeats a plain write, which the
/// revived copy wouldn't recognize, and holders that restart together have joined. Shorter pauses make no node read its
/// journal.
const REVIVED_AFTER: Duration = Duration::from_secs(2);
/// How long a partition waits for its holders before the settings accept a loss.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(5);
/// How often an unchanged report is repeated.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How often the leader puts the journals' progress into the log. A volume that is rolled back by less goes unnoticed.
const PROGRESS_EVERY: Duration = Duration::from_secs(2);

/// A node's spare copies, and what it knows about those of the others.
#[derive(Debug, Default)]
pub(super) struct Revivals {
    /// This node's copies. Its shards have the loaded ones.
    spares: BTreeMap<PartitionId, Spare>,
    /// The highest version in the loaded files.
    version_max: Version,
    /// The partitions without a primary.
    unserved: BTreeMap<PartitionId, Unserved>,
    /// What the journal should look for.
    pub(super) search: Arc<Search>,
    /// The last report from each slot, this node's own included.
    reports: BTreeMap<Slot, (NodeId, SpareReport)>,
    reports_at: Instant,
    notes_progress_at: Instant,
    may_propose: bool,
    /// The last revival that this node has proposed, and when. It proposes no other meanwhile.
    proposed: (LogIndex, Instant),
    /// The partitions of which no holder has a current copy.
    lost: PartitionSet,
    /// What the partitions wait for, for the status.
    pub(super) waiting: Option<WaitingPartitions>,
    /// The last logged reason for waiting.
    logged: String,
    /// What all revivals of this cluster have continued with, for the status.
    described: Vec<String>,
}

/// A partition without a primary.
#[derive(Clone, Copy, Debug)]
struct Unserved {
    epoch: Epoch,
    since: Instant,
    /// Whether this node knows which copy it has.
    is_searched: bool,
}

/// What the nodes have of each partition without a primary.
type AllCandidates = BTreeMap<PartitionId, Candidates>;

// ---- this node's spare copies ---------------------------------------------------------------------------------------

impl Revivals {
    /// Begins anew with the copies in `holdings`, after it has added those that the shards have `carried` along.
    pub(super) fn take_files(&mut self, holdings: Option<&mut Holdings>, carried: &PartitionSet) {
        let earlier = std::mem::take(self);
        let Some(holdings) = holdings else { return };
        for (partition, spare) in earlier.spares.into_iter().filter(|(partition, _)| carried.contains(*partition)) {
            holdings.set_spare(partition, spare);
        }
        self.spares = holdings.spares().collect();
        self.version_max = holdings.version_max.max(earlier.version_max);
    }

    /// The partitions of which this process has a whole spare copy that its journal may lack.
    pub(super) fn in_memory(&self) -> impl Iterator<Item = PartitionId> {
        let whole = self.spares.iter().filter(|(_, spare)| spare.copy.is_whole && spare.provenance.survived.is_some());
        whole.map(|(partition, _)| *partition)
    }

    /// Follows the partitions without a primary in `state`, whose records may differ from those in the view.
    pub(super) fn note_state(&mut self, facts: &Facts<'_>, state: &ControlState) {
        if state.table().len() != facts.view.table.len() {
            self.unserved.clear();
        }
        for index in state.table().changed_since(facts.view.table) {
            let record = &state.table()[index];
            let partition = PartitionId(index as u16);
            let known = self.unserved.remove(&partition).filter(|known| known.epoch == record.epoch);
            if known.is_none() && facts.is_registered() {
                // The partition has had a primary meanwhile, so this node may have a later copy.
                self.spares.remove(&partition);
            }
            if record.primary.is_none() {
                let begun = Unserved { epoch: record.epoch, since: facts.now, is_searched: false };
                self.unserved.insert(partition, known.unwrap_or(begun));
            }
        }
        // The shards drop the same copies.
        if state.node(facts.me().slot).node == Some(facts.me()) {
            self.spares.retain(|partition, _| state.last_sets().is_some() && self.unserved.contains_key(partition));
        }
    }

    /// Searches, reports, and explains what the partitions wait for. Call it a few times a second. `survivors` are the
    /// processes that some node hears, and that have copies in memory.
    pub(super) fn advance(
        &mut self,
        facts: &Facts<'_>,
        disk: &OwnDisk,
        has_abandoned_writes: bool,
        survivors: SlotSet,
        out: &mut Vec<Action>,
    ) {
        if !facts.is_registered() {
            return;
        }
        let Some(judge) = facts.member().and_then(MemberFacts::judge) else { return };
        let (searched, findings) = &*disk.report.found;
        if self.search.wanted.is_empty() {
            self.plan_search(facts, &judge);
        } else if *self.search == *searched {
            self.take_findings(findings);
            self.plan_search(facts, &judge);
        }
        let report = SpareReport {
            progress: disk.progress(facts),
            findings: self.findings(),
            version_max: self.version_max.max(facts.version()),
            has_newer_files: has_abandoned_writes || disk.report.has_newer_files,
        };
        self.send_report(facts, report, out);
        self.explain_waiting(facts, &self.candidates(&facts.view, &judge, survivors), out);
        self.may_propose = true;
    }

    /// Takes what the journal has found in its files.
    fn take_findings(&mut self, findings: &[Finding]) {
        for &Finding { partition, epoch, spare } in findings {
            if let Some(unserved) = self.unserved.get_mut(&partition)
                && unserved.epoch == epoch
            {
                unserved.is_searched = true;
                let loaded = self.spares.remove(&partition).filter(|known| known.is_loaded);
                self.spares.extend(spare.or(loaded).map(|spare| (partition, spare)));
            }
        }
    }

    /// Decides which copies the journal should look for next, and which of them it should load.
    fn plan_search(&mut self, facts: &Facts<'_>, judge: &Judge) {
        let me = facts.me().slot;
        let mut wanted = Vec::new();
        for (&partition, unserved) in &mut self.unserved {
            let own = self.spares.get(&partition).and_then(|spare| judge.judge(partition, me, *spare));
            unserved.is_searched |= !facts.has_journal() || own.is_some_and(|own| own.spare.copy.is_whole);
            let has_no_copy = facts.view.table[partition.index()].in_sync.is_empty();
            let is_chosen = judge.last_sets.of(partition).wait.is_some_and(|wait| wait.chosen == Some(me));
            let loads = has_no_copy && own.is_some_and(|own| !own.spare.is_loaded && (own.is_current || is_chosen));
            let is_due = !unserved.is_searched && (has_no_copy || facts.now.since(unserved.since) >= REVIVED_AFTER);
            if loads || is_due {
                wanted.push(Wanted { partition, epoch: unserved.epoch, loads });
            }
        }
        self.search = Arc::new(Search { clusters: judge.clusters.clone(), wanted });
    }

    /// What this node has of the partitions that it has looked for.
    fn findings(&self) -> Vec<Finding> {
        let searched = self.unserved.iter().filter(|(_, unserved)| unserved.is_searched);
        let finding = |(&partition, unserved): (&PartitionId, &Unserved)| Finding {
            partition,
            epoch: unserved.epoch,
            spare: self.spares.get(&partition).copied(),
        };
        searched.map(finding).collect()
    }

    /// Sends this node's `report` to all others, if it has news or is due again.
    fn send_report(&mut self, facts: &Facts<'_>, report: SpareReport, out: &mut Vec<Action>) {
        let is_behind = |report: &SpareReport| report.progress == Some(JournalProgress::Behind);
        let last = self.reports.get(&facts.me().slot).map(|(_, last)| last);
        let has_news =
            last.is_none_or(|last| last.findings != report.findings || is_behind(last) != is_behind(&report));
        if has_news || facts.now >= self.reports_at {
            self.reports_at = facts.now + REPORT_EVERY;
            for to in facts.view.others() {
                out.push(Action::Send { to, message: Message::Spares(Box::new(report.clone())) });
            }
        }
        self.handle_report(facts.me(), report);
    }
}

// ---- the copies of all nodes ----------------------------------------------------------------------------------------

impl Revivals {
    pub(super) fn handle_report(&mut self, from: NodeId, report: SpareReport) {
        // No real version reaches the limit. A larger one from a peer would overflow with the next leap.
        if report.version_max.0 < 1 << 60 {
            self.reports.insert(from.slot, (from, report));
        }
    }

    /// The reports of the nodes that are up.
    fn reports<'a>(&'a self, view: &'a ViewFacts<'_>) -> impl Iterator<Item = &'a (NodeId, SpareReport)> {
        self.reports.values().filter(|(node, _)| view.up.contains(node.slot) && view.is_registered(*node))
    }

    /// The nodes that say that their journals have failed, or have synced nothing for seconds.
    pub(super) fn reported_behind(&self, view: &ViewFacts<'_>) -> SlotSet {
        let behind = self.reports(view).filter(|(_, report)| report.progress == Some(JournalProgress::Behind));
        behind.map(|(node, _)| node.slot).collect()
    }

    fn candidates(&self, view: &ViewFacts<'_>, judge: &Judge, survivors: SlotSet) -> AllCandidates {
        let of_partition = |partition: PartitionId| {
            let set = judge.last_sets.of(partition);
            let mut candidates = Candidates {
                record: view.table[partition.index()],
                holders: set.holders(),
                chosen: set.wait.and_then(|wait| wait.chosen),
                up: view.up,
                searching: view.up,
                survivors: survivors.difference(view.up),
                copies: Vec::new(),
            };
            for (node, SpareReport { findings, .. }) in self.reports(view) {
                if let Ok(index) = findings.binary_search_by_key(&partition, |finding| finding.partition)
                    && findings[index].epoch == candidates.record.epoch
                {
                    candidates.searching.remove(node.slot);
                    let spare = findings[index].spare;
                    candidates.copies.extend(spare.and_then(|spare| judge.judge(partition, node.slot, spare)));
                }
            }
            (partition, candidates)
        };
        self.unserved.keys().copied().map(of_partition).collect()
    }

    /// See [`View::awaited`](crate::node::View::awaited).
    pub(super) fn awaited(&self, state: &ControlState) -> PartitionSet {
        let may_return = |partition: &PartitionId| {
            let has_no_copy = state.table().get(partition.index()).is_some_and(|record| record.in_sync.is_empty());
            has_no_copy && state.last_sets().is_some() && !self.lost.contains(*partition)
        };
        self.unserved.keys().copied().filter(may_return).collect()
    }

    /// Since when `partition` has had no primary.
    pub(super) fn unserved_since(&self, partition: PartitionId) -> Option<Instant> {
        self.unserved.get(&partition).map(|unserved| unserved.since)
    }

    /// The partitions that have had no primary for longer than a failover takes, and since when.
    pub(super) fn long_unserved(&self, now: Instant) -> impl Iterator<Item = (PartitionId, Instant)> {
        let all = self.unserved.iter().map(|(partition, unserved)| (*partition, unserved.since));
        all.filter(move |(_, since)| now.since(*since) >= REVIVED_AFTER)
    }
}

// ---- the leader's proposals -----------------------------------------------------------------------------------------

impl Revivals {
    /// Lets the leader propose what follows from the reports, once after each [`Self::advance`]. `clock_ms` is the
    /// cluster's clock.
    pub(super) fn propose(&mut self, facts: &Facts<'_>, clock_ms: u64, survivors: SlotSet, out: &mut Vec<Action>) {
        let is_due = self.may_propose && facts.view.is_leader();
        self.may_propose = false;
        if is_due && let Some(judge) = facts.member().and_then(MemberFacts::judge) {
            out.extend(self.progress_entry(facts, &judge, clock_ms).map(Action::Propose));
            out.extend(self.revival_entry(facts, &judge, survivors).map(Action::Propose));
        }
    }

    /// Notes that the log has taken `command` at `index`.
    pub(super) fn handle_proposed(&mut self, now: Instant, command: &Command, index: LogIndex) {
        match command {
            Command::NoteJournals { .. } => self.notes_progress_at = now + PROGRESS_EVERY,
            Command::Revive(_) => self.proposed = (index, now),
            _ => {}
        }
    }

    /// The entry that tells the last sets how far each journal is, if one is due.
    fn progress_entry(&self, facts: &Facts<'_>, judge: &Judge, clock_ms: u64) -> Option<Command> {
        let reports = self.reports(&facts.view);
        let journals: Vec<_> = reports.filter_map(|(node, report)| Some((*node, report.progress?))).collect();
        let behind = judge.last_sets.behind();
        let has_news = journals
            .iter()
            .any(|(node, progress)| behind.contains(node.slot) != (*progress == JournalProgress::Behind));
        let lacks_time =
            |partition: &PartitionId| judge.last_sets.of(*partition).wait.is_some_and(|wait| wait.since_ms.is_none());
        let is_due = has_news || facts.now >= self.notes_progress_at || self.unserved.keys().any(lacks_time);
        is_due.then_some(Command::NoteJournals { clock_ms, journals })
    }

    /// The entry that continues all partitions that may continue without an operator, if there are any.
    fn revival_entry(&self, facts: &Facts<'_>, judge: &Judge, survivors: SlotSet) -> Option<Command> {
        let view = &facts.view;
        let (index, proposed_at) = self.proposed;
        let is_pending = view.applied < index && facts.now.since(proposed_at) < REPORT_EVERY;
        // A node that has just joined may have brought a longer copy than any holder has.
        if is_pending || self.reports(view).count() < view.up.len() {
            return None;
        }
        let mut revivals = Vec::new();
        for (partition, candidates) in self.candidates(view, judge, survivors) {
            let waited = facts.now.since(self.unserved[&partition].since);
            let choice = match candidates.verdict() {
                Verdict::Continues(choice) if waited >= REVIVED_AFTER => Some(choice),
                Verdict::Awaits(_) | Verdict::Lost if waited >= GIVEN_UP_AFTER => {
                    let ended_ms = judge.last_sets.of(partition).wait.and_then(|wait| wait.since_ms);
                    candidates.fallback_within(facts.options.accepted_loss_max, ended_ms, facts.me().slot)
                }
                _ => None,
            };
            revivals.extend(choice.and_then(|choice| self.revival(view, partition, choice)));
        }
        if revivals.is_empty() { None } else { Some(Command::Revive(revivals)) }
    }

    fn revival(&self, view: &ViewFacts<'_>, partition: PartitionId, choice: ChosenCopy) -> Option<Revival> {
        let earlier = view.revived.get(&partition).map_or(view.version_floor, |(_, revival)| revival.version_floor);
        let highest = self.reports.values().map(|(_, report)| report.version_max).fold(earlier, Version::max);
        Some(Revival {
            partition,
            epoch: view.record(partition)?.epoch,
            node: view.registered(choice.slot)?,
            source: choice.source,
            is_agreed: choice.is_agreed,
            complete_until_ms: choice.checkpoint.map(|checkpoint| checkpoint.unix_ms),
            version_floor: Version(highest.0 + VERSION_LEAP_MICROS),
        })
    }

    /// The plan and the command for `accept-loss`; `None` if every partition has a primary, or there are no last sets.
    /// A partition without any copy begins empty on the node that `server_of` names.
    pub(super) fn plan_accepted_loss(
        &self,
        facts: &Facts<'_>,
        survivors: SlotSet,
        server_of: impl Fn(PartitionId) -> Slot,
    ) -> Option<Result<(AdminReport, Command), Error>> {
        if self.unserved.is_empty() {
            return None;
        }
        let all = self.candidates(&facts.view, &facts.member()?.judge()?, survivors);
        let searching = all.values().fold(SlotSet::EMPTY, |slots, candidates| slots.union(candidates.searching));
        if !searching.is_empty() {
            let names = facts.names(searching).join(", ");
            return Some(Err(Error::Busy(format!("{names} must first look for copies in the journal"))));
        }
        let mut absent = SlotSet::EMPTY;
        let mut revivals = Vec::new();
        for (&partition, candidates) in &all {
            absent = absent.union(candidates.holders.difference(candidates.up));
            let choice = match candidates.verdict() {
                Verdict::Continues(choice) => choice,
                _ => candidates.fallback(server_of(partition)),
            };
            revivals.extend(self.revival(&facts.view, partition, choice));
        }
        let mut steps = describe_revivals(&revivals, facts.view.table.len());
        if !absent.is_empty() {
            let names = facts.names(absent).join(", ");
            steps.push(format!(
                "the writes that are only on {names} are given up. A node that returns sets its files aside"
            ));
        }
        if revivals.iter().any(|revival| revival.source == Source::Empty) {
            steps.push("a backup restores the keys of empty partitions: jumpgate import FILE --merge".to_owned());
        }
        Some(Ok((AdminReport { steps, recovered: None }, Command::Revive(revivals))))
    }
}

// ---- what operators are told ----------------------------------------------------------------------------------------

impl Revivals {
    /// Notes for clients and operators what the partitions wait for.
    fn explain_waiting(&mut self, facts: &Facts<'_>, all: &AllCandidates, out: &mut Vec<Action>) {
        let mut awaited = SlotSet::EMPTY;
        let mut reading = SlotSet::EMPTY;
        let mut without_copy = SlotSet::EMPTY;
        let mut lost = PartitionSet::default();
        for (partition, candidates) in all {
            reading = reading.union(candidates.searching);
            match candidates.verdict() {
                Verdict::Continues(choice) => reading = reading.with(choice.slot),
                Verdict::Reading(slots) => reading = reading.union(slots),
                Verdict::Awaits(slots) => awaited = awaited.union(slots),
                Verdict::Lost => {
                    lost.insert(*partition);
                    without_copy = without_copy.union(candidates.holders);
                }
            }
        }
        self.waiting = None;
        if !all.is_empty() {
            let waiting = self.waiting.insert(WaitingPartitions::default());
            waiting.partitions = all.len() as u32;
            waiting.awaited = facts.names(awaited);
            waiting.reading = facts.names(reading);
            waiting.without_copy = facts.names(without_copy);
        }
        // While journals are read, the reason changes quickly, and the wait is mostly about to end.
        if reading.is_empty() {
            self.log_wait(facts, REVIVED_AFTER, out);
        } else if self.logged.is_empty() {
            self.log_wait(facts, GIVEN_UP_AFTER, out);
        }
        if lost != self.lost {
            self.lost = lost;
            out.push(Action::PublishView);
        }
    }

    /// Logs a new reason for waiting, once some partition has waited for `time`.
    fn log_wait(&mut self, facts: &Facts<'_>, time: Duration, out: &mut Vec<Action>) {
        let has_lasted = self.unserved.values().any(|unserved| facts.now.since(unserved.since) >= time);
        let why = match &self.waiting {
            Some(waiting) if has_lasted => waiting.describe(),
            _ => String::new(),
        };
        if !why.is_empty() && why != self.logged {
            let keys = describe_keys(&Vec::from_iter(self.unserved.keys().copied()), facts.view.table.len());
            let event = JournalEvent::PartitionsWait(format!("{keys} can't be served: {why}"));
            out.push(Action::Log(Event::Journal(event)));
        }
        self.logged = why;
    }

    /// Logs the revivals since the view `before`.
    pub(super) fn log_revivals(&mut self, view: &ViewFacts<'_>, before: &ViewFacts<'_>, out: &mut Vec<Action>) {
        if view.revived == before.revived {
            return;
        }
        let all: Vec<Revival> = view.revived.values().map(|(_, revival)| *revival).collect();
        self.described = describe_revivals(&all, view.table.len());
        if before.is_registered(view.me) && view.is_registered(view.me) {
            let new: Vec<_> = revivals_between(before.revived, view.revived).map(|(_, revival)| revival).collect();
            for sentence in describe_revivals(&new, view.table.len()) {
                out.push(Action::Log(Event::Journal(JournalEvent::Revived(sentence))));
            }
        }
    }

    /// Whether the node in `slot` has reported files with writes that the cluster has gone on without.
    pub(super) fn has_newer_files(&self, view: &ViewFacts<'_>, slot: Slot) -> bool {
        self.reports(view).any(|(node, report)| node.slot == slot && report.has_newer_files)
    }

    /// Adds the partitions that wait, and those that were revived.
    pub(super) fn add_to_status(&self, view: &ViewFacts<'_>, status: &mut JournalStatus) {
        if !self.unserved.is_empty() && view.leader.is_some() {
            status.waiting.clone_from(&self.waiting);
        }
        status.revived.clone_from(&self.described);
    }
}
