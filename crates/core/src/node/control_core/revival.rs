//! The control core's part in revivals: partitions without a primary continue from journals, while the others serve.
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

use jumpgate_types::api::{AdminReport, Error, WaitingPartitions};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Epoch, Instant, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::{ControlCore, ControlOutput, Phase};
use crate::control::{Command, ControlState, JournalProgress, Revival, Source};
use crate::journal::{
    Candidates, Choice, Finding, Holdings, Judge, Search, Spare, VERSION_LEAP_MICROS, Verdict, Wanted, describe_keys,
    describe_revivals,
};
use crate::node::message::{ControlMessage, SpareReport};
use crate::node::{ControlEvent, JournalEvent, View};
use crate::placement::PartitionSet;

/// No partition is revived sooner after it has lost its primary. By then no gateway repeats a plain write, which the revived
/// copy wouldn't recognize, and holders that restart together have joined. Shorter pauses make no node read its journal.
pub(super) const REVIVED_AFTER: Duration = Duration::from_secs(2);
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
    pub(super) unserved: BTreeMap<PartitionId, Unserved>,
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
    pub(super) waiting: Option<WaitingPartitions>,
    /// The last logged reason for waiting.
    logged: String,
    /// What all revivals of this cluster have continued with.
    pub(super) described: Vec<String>,
}

/// A partition without a primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unserved {
    epoch: Epoch,
    pub(super) since: Instant,
    /// Whether this node knows which copy it has.
    is_searched: bool,
}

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

    /// See [`View::carried`].
    pub(super) fn carried(&self) -> PartitionSet {
        if is_enforced(Rule::SurvivorsKeepTheirCopies) { self.in_memory().collect() } else { PartitionSet::default() }
    }

    /// The partitions of which this process has a whole spare copy that its journal may lack.
    pub(super) fn in_memory(&self) -> impl Iterator<Item = PartitionId> {
        let whole = self.spares.iter().filter(|(_, spare)| spare.copy.is_whole && spare.provenance.survived.is_some());
        whole.map(|(partition, _)| *partition)
    }

    /// Follows the partitions without a primary in `state`, whose records may differ from those in the view `before`.
    pub(super) fn note_state(&mut self, now: Instant, me: NodeId, state: &ControlState, before: &View) {
        if state.table().len() != before.table.len() {
            self.unserved.clear();
        }
        for index in state.table().changed_since(&before.table) {
            let record = &state.table()[index];
            let partition = PartitionId(index as u16);
            let known = self.unserved.remove(&partition).filter(|known| known.epoch == record.epoch);
            if known.is_none() && before.registered(me.slot) == Some(me) {
                // The partition has had a primary meanwhile, so this node may have a later copy.
                self.spares.remove(&partition);
            }
            if record.primary.is_none() {
                self.unserved.insert(
                    partition,
                    known.unwrap_or(Unserved { epoch: record.epoch, since: now, is_searched: false }),
                );
            }
        }
        // The shards drop the same copies.
        if state.node(me.slot).node == Some(me) {
            self.spares.retain(|partition, _| state.last_sets().is_some() && self.unserved.contains_key(partition));
        }
    }

    pub(super) fn handle_report(&mut self, from: NodeId, report: SpareReport) {
        if report.version_max.0 < 1 << 60 {
            self.reports.insert(from.slot, (from, report));
        }
    }

    /// The reports of the nodes that are up.
    pub(super) fn reports<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a (NodeId, SpareReport)> {
        self.reports
            .values()
            .filter(|(node, _)| view.up.contains(node.slot) && view.registered(node.slot) == Some(*node))
    }
}

impl ControlCore {
    /// The judge of this node's cluster; `None` below level 6.
    pub(super) fn judge(&self) -> Option<Judge> {
        let member = self.member()?;
        let clusters = member.state().origin().cloned().unwrap_or_default().lineage(member.cluster());
        Some(Judge { last_sets: member.state().last_sets()?.clone(), clusters })
    }

    /// See [`View::awaited`].
    pub(super) fn awaited(&self, state: &ControlState) -> PartitionSet {
        let may_return = |partition: &PartitionId| {
            let has_no_copy = state.table().get(partition.index()).is_some_and(|record| record.in_sync.is_empty());
            has_no_copy && self.has_journal() && state.last_sets().is_some() && !self.revivals.lost.contains(*partition)
        };
        self.revivals.unserved.keys().copied().filter(may_return).collect()
    }

    /// Logs the revivals since the view `before`.
    pub(super) fn note_revivals(&mut self, before: &View) {
        let view = &self.view;
        if view.revived == before.revived {
            return;
        }
        let all: Vec<Revival> = view.revived.values().map(|(_, revival)| *revival).collect();
        self.revivals.described = describe_revivals(&all, view.table.len());
        if before.registered(view.me.slot) == Some(view.me) && view.registered(view.me.slot) == Some(view.me) {
            let revivals: Vec<Revival> = before.new_revivals(&view.revived).map(|(_, revival)| revival).collect();
            let events = describe_revivals(&revivals, view.table.len()).into_iter().map(JournalEvent::Revived);
            self.outputs.extend(events.map(|event| ControlOutput::Event(ControlEvent::Journal(event))));
        }
    }

    /// Searches, reports and judges. Call it a few times a second.
    pub(super) fn advance_revivals(&mut self, now: Instant) {
        let Some(judge) = self.judge().filter(|_| self.view.registered(self.me.slot) == Some(self.me)) else { return };
        self.update_search(now, &judge);
        self.report_spares(now);
        let all = self.candidates(now, &judge);
        self.explain_waiting(now, &all);
        self.revivals.may_propose = true;
    }

    /// Lets the leader propose what follows from the reports, once after each [`Self::advance_revivals`].
    pub(super) fn propose_from_reports(&mut self, now: Instant) {
        let is_due = std::mem::take(&mut self.revivals.may_propose) && self.view.is_leader();
        let Some(judge) = is_due.then(|| self.judge()).flatten() else { return };
        self.propose_progress(now, &judge);
        self.propose_revivals(now, &judge, &self.candidates(now, &judge));
    }

    /// Takes what the journal has found, and tells it what to look for next.
    fn update_search(&mut self, now: Instant, judge: &Judge) {
        let has_journal = self.has_journal();
        let Revivals { spares, unserved, search, .. } = &mut self.revivals;
        let (searched, findings) = &*self.journals.disk.found;
        if !search.wanted.is_empty() {
            if **search != *searched {
                return;
            }
            for Finding { partition, epoch, spare } in findings {
                let Some(waiting) = unserved.get_mut(partition).filter(|waiting| waiting.epoch == *epoch) else {
                    continue;
                };
                waiting.is_searched = true;
                let loaded = spares.remove(partition).filter(|known| known.is_loaded);
                spares.extend(spare.or(loaded).map(|spare| (*partition, spare)));
            }
        }
        let mut wanted = Vec::new();
        for (&partition, waiting) in unserved {
            let own = spares.get(&partition).and_then(|spare| judge.judge(partition, self.me.slot, *spare));
            waiting.is_searched |= !has_journal || own.is_some_and(|own| own.spare.copy.is_whole);
            let has_no_copy = self.view.table[partition.index()].in_sync.is_empty();
            let is_chosen = judge.last_sets.of(partition).wait.is_some_and(|wait| wait.chosen == Some(self.me.slot));
            let loads = has_no_copy && own.is_some_and(|own| !own.spare.is_loaded && (own.is_current || is_chosen));
            let is_due = !waiting.is_searched && (has_no_copy || now.since(waiting.since) >= REVIVED_AFTER);
            wanted.extend((loads || is_due).then_some(Wanted { partition, epoch: waiting.epoch, loads }));
        }
        *search = Arc::new(Search { clusters: judge.clusters.clone(), wanted });
    }

    fn report_spares(&mut self, now: Instant) {
        let revivals = &self.revivals;
        let searched = revivals.unserved.iter().filter(|(_, waiting)| waiting.is_searched);
        let findings: Vec<Finding> = searched
            .map(|(&partition, waiting)| Finding {
                partition,
                epoch: waiting.epoch,
                spare: revivals.spares.get(&partition).copied(),
            })
            .collect();
        let version_max = revivals.version_max.max(Version(self.options.unix_micros_at_zero + now.0 / 1000));
        let has_newer_files = self.keeper.has_newer_files() || self.journals.disk.has_newer_files;
        let report = SpareReport { progress: self.journal_progress(now), findings, version_max, has_newer_files };
        let is_behind = |report: &SpareReport| report.progress == Some(JournalProgress::Behind);
        let is_told = |(_, told): &(NodeId, SpareReport)| {
            told.findings == report.findings && is_behind(told) == is_behind(&report)
        };
        if now >= revivals.reports_at || !revivals.reports.get(&self.me.slot).is_some_and(is_told) {
            self.revivals.reports_at = now + REPORT_EVERY;
            for to in self.view.up.without(self.me.slot).iter().filter_map(|slot| self.view.registered(slot)) {
                self.outputs
                    .push_back(ControlOutput::Stream { to, message: ControlMessage::Spares(Box::new(report.clone())) });
            }
        }
        self.revivals.handle_report(self.me, report);
    }

    /// What the nodes have of each partition without a primary.
    fn candidates(&self, now: Instant, judge: &Judge) -> BTreeMap<PartitionId, Candidates> {
        let view = &self.view;
        let survivors = self.majority.standings.links.known_survivors(now).difference(view.up);
        let of = |partition: PartitionId| {
            let set = judge.last_sets.of(partition);
            let mut candidates = Candidates {
                record: view.table[partition.index()],
                holders: set.holders(),
                chosen: set.wait.and_then(|wait| wait.chosen),
                up: view.up,
                searching: view.up,
                survivors,
                copies: Vec::new(),
            };
            for (node, SpareReport { findings, .. }) in self.revivals.reports(view) {
                let place = findings.binary_search_by_key(&partition, |finding| finding.partition).ok();
                if let Some(finding) =
                    place.map(|place| findings[place]).filter(|found| found.epoch == candidates.record.epoch)
                {
                    candidates.searching.remove(node.slot);
                    candidates.copies.extend(finding.spare.and_then(|spare| judge.judge(partition, node.slot, spare)));
                }
            }
            (partition, candidates)
        };
        self.revivals.unserved.keys().copied().map(of).collect()
    }

    /// Notes for clients and operators what the partitions wait for.
    fn explain_waiting(&mut self, now: Instant, all: &BTreeMap<PartitionId, Candidates>) {
        let mut awaited = SlotSet::EMPTY;
        let mut reading = SlotSet::EMPTY;
        let mut lost = PartitionSet::default();
        for (partition, candidates) in all {
            reading = reading.union(candidates.searching);
            match candidates.verdict() {
                Verdict::Continues(choice) => reading = reading.with(choice.slot),
                Verdict::Reading(slots) => reading = reading.union(slots),
                Verdict::Awaits(slots) => awaited = awaited.union(slots),
                Verdict::Lost => lost.insert(*partition),
            }
        }
        let names = |slots: SlotSet| slots.iter().map(|slot| self.options.name(slot).to_owned()).collect();
        let partitions: Vec<PartitionId> = all.keys().copied().collect();
        let holders = lost.iter().fold(SlotSet::EMPTY, |holders, partition| holders.union(all[&partition].holders));
        self.revivals.waiting = (!all.is_empty()).then(|| {
            let mut waiting = WaitingPartitions::default();
            waiting.partitions = all.len() as u32;
            waiting.awaited = names(awaited);
            waiting.reading = names(reading);
            waiting.without_copy = names(holders);
            waiting
        });
        // While journals are read, the reason changes quickly, and the wait is mostly about to end.
        let logged_after = if reading.is_empty() { REVIVED_AFTER } else { GIVEN_UP_AFTER };
        let has_lasted = self.revivals.unserved.values().any(|waiting| now.since(waiting.since) >= logged_after);
        let why =
            self.revivals.waiting.as_ref().filter(|_| has_lasted).map(WaitingPartitions::describe).unwrap_or_default();
        let may_log = reading.is_empty() || self.revivals.logged.is_empty();
        if may_log && std::mem::replace(&mut self.revivals.logged, why.clone()) != why && !why.is_empty() {
            let keys = describe_keys(&partitions, self.view.table.len());
            let event = JournalEvent::PartitionsWait(format!("{keys} can't be served: {why}"));
            self.outputs.push_back(ControlOutput::Event(ControlEvent::Journal(event)));
        }
        if let Phase::Member(member) = &mut self.phase {
            member.changed |= lost != self.revivals.lost;
        }
        self.revivals.lost = lost;
    }

    fn propose_progress(&mut self, now: Instant, judge: &Judge) {
        let reports = self.revivals.reports(&self.view);
        let journals: Vec<_> = reports.filter_map(|(node, report)| Some((*node, report.progress?))).collect();
        let behind = judge.last_sets.behind();
        let is_news = journals
            .iter()
            .any(|(node, progress)| behind.contains(node.slot) != (*progress == JournalProgress::Behind));
        let lacks_time =
            |partition: &PartitionId| judge.last_sets.of(*partition).wait.is_some_and(|wait| wait.since_ms.is_none());
        let is_due = is_news || now >= self.revivals.notes_progress_at || self.revivals.unserved.keys().any(lacks_time);
        if is_due
            && self.propose(now, &Command::NoteJournals { clock_ms: self.journals.clock_ms(now), journals }).is_some()
        {
            self.revivals.notes_progress_at = now + PROGRESS_EVERY;
        }
    }

    fn propose_revivals(&mut self, now: Instant, judge: &Judge, all: &BTreeMap<PartitionId, Candidates>) {
        let (index, proposed_at) = self.revivals.proposed;
        let is_pending = self.view.applied < index && now.since(proposed_at) < REPORT_EVERY;
        // A node that has just joined may have brought a longer copy than any holder has.
        if is_pending || self.revivals.reports(&self.view).count() < self.view.up.len() {
            return;
        }
        let choose = |(&partition, candidates): (&PartitionId, &Candidates)| {
            let waited = now.since(self.revivals.unserved[&partition].since);
            let choice = match candidates.verdict() {
                Verdict::Continues(choice) if waited >= REVIVED_AFTER => choice,
                Verdict::Awaits(_) | Verdict::Lost if waited >= GIVEN_UP_AFTER && candidates.searching.is_empty() => {
                    let choice = candidates.fallback(self.me.slot);
                    let lost_ms =
                        judge.last_sets.of(partition).wait?.since_ms?.saturating_sub(choice.checkpoint?.clock_ms);
                    let is_coming = !candidates.survivors.intersection(candidates.holders).is_empty();
                    (Duration::from_millis(lost_ms) <= self.options.accepted_loss_max? && !is_coming)
                        .then_some(choice)?
                }
                _ => return None,
            };
            self.revival(partition, choice)
        };
        let revivals: Vec<Revival> = all.iter().filter_map(choose).collect();
        if !revivals.is_empty()
            && let Some(index) = self.propose(now, &Command::Revive(revivals))
        {
            self.revivals.proposed = (index, now);
        }
    }

    fn revival(&self, partition: PartitionId, choice: Choice) -> Option<Revival> {
        let view = &self.view;
        let earlier = view.revived.get(&partition).map_or(view.version_floor, |(_, revival)| revival.version_floor);
        let highest = self.revivals.reports.values().map(|(_, report)| report.version_max).fold(earlier, Version::max);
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

    fn propose(&mut self, now: Instant, command: &Command) -> Option<LogIndex> {
        let Phase::Member(member) = &mut self.phase else { return None };
        member.propose(now, command)
    }

    /// The plan and the command for `accept-loss`; `None` unless this node leads a cluster with journals, in which some
    /// partitions have no primary.
    pub(super) fn plan_accepted_loss(&self, now: Instant) -> Option<Result<(AdminReport, Command), Error>> {
        let applies = self.view.is_leader() && self.knows_journals(now) && !self.revivals.unserved.is_empty();
        let all = self.candidates(now, &self.judge().filter(|_| applies)?);
        let names = |slots: SlotSet| slots.iter().map(|slot| self.options.name(slot)).collect::<Vec<_>>().join(", ");
        let searching = all.values().fold(SlotSet::EMPTY, |slots, candidates| slots.union(candidates.searching));
        if !searching.is_empty() {
            return Some(Err(Error::Busy(format!("{} must first look for copies in the journal", names(searching)))));
        }
        let mut absent = SlotSet::EMPTY;
        let mut revivals = Vec::new();
        for (&partition, candidates) in &all {
            absent = absent.union(candidates.holders.difference(candidates.up));
            let choice = match candidates.verdict() {
                Verdict::Continues(choice) => choice,
                _ => candidates.fallback(self.view.server_of(partition)),
            };
            revivals.extend(self.revival(partition, choice));
        }
        let mut steps = describe_revivals(&revivals, self.view.table.len());
        steps.extend((!absent.is_empty()).then(|| {
            format!(
                "the writes that are only on {} are given up. A node that returns sets its files aside",
                names(absent)
            )
        }));
        if revivals.iter().any(|revival| revival.source == Source::Empty) {
            steps.push("a backup restores the keys of empty partitions: jumpgate import FILE --merge".to_owned());
        }
        Some(Ok((AdminReport { steps, recovered: None }, Command::Revive(revivals))))
    }
}
