//! The first leader's decision: at which level and with which data the cluster is founded, or what it has to wait for.
//!
//! ```text
//! a founder                                  the first leader
//!   │ a report about its files, every 200 ms ──▶ │ waits until every founder has reported
//!   │ ◀── FoundingWaits, with the reason ─────── │ if data is missing: waits for more files, or for an operator
//!   │ ◀── in the log: RaiseLevel, Promise, SetForce, then Found, Resume or Restore
//! ```
//!
//! Nothing here outlasts a change of leader. The founders report to the next leader again.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Feature, Generation, Instant, Level, LogIndex, NodeId, Options, Slot, SlotSet};

use super::event::KeptEvent;
use super::pedigree::Pedigree;
use super::sides::{SideClaim, SideClaims};
use super::standing::{Promises, Standing};
use crate::control::{Command, Electorate, Force, Origin, Promise, Recovery, Restoration, Settings};
use crate::journal::JournalReport;
use crate::keep::{KeptData, Report};
use crate::recovery::copies::{self, Choice, Outcome, Plan, Witnesses};

/// How long the first leader waits for founders that haven't announced their levels. Release 0.1.0 never announces
/// them.
const LEVELS_AWAITED_FOR: Duration = Duration::from_millis(500);
/// How long the first leader waits for reports before it tells operators that some are missing. It goes on waiting
/// after that, because any founder may have the only copy of a partition.
const REPORTS_AWAITED_FOR: Duration = Duration::from_secs(1);
/// How long the leader waits for the founders' disks, if all nodes are there. It then founds the cluster all the same.
const PROMISES_AWAITED_FOR: Duration = Duration::from_secs(1);
/// How often the leader chooses among the files again while data is missing.
const PLANS_EVERY: Duration = Duration::from_millis(100);

/// The founders, as the first leader sees them at one moment.
#[derive(Debug)]
pub(crate) struct Founders {
    /// The voters of the control log, the leader included, sorted by slot. The absent ones are left out.
    pub(crate) voters: Vec<Founder>,
    /// The slots that a promise lets the founding go on without: their voters are placeholders, or have fallen silent.
    pub(crate) absent: SlotSet,
    /// The absent slots whose processes are about to become voters.
    pub(crate) arriving: SlotSet,
    /// The nodes that some founder hears, and whose processes still have copies in memory.
    pub(crate) survivors: SlotSet,
    /// The electorate that binds the voters, if one does.
    pub(crate) electorate: Electorate,
    /// The promise in the log; the default until the leader has proposed one.
    pub(crate) promise: Promise,
    /// How long the leader has led.
    pub(crate) led_for: Duration,
}

/// One founder, as the first leader sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Founder {
    pub(crate) node: NodeId,
    /// Whether it is the leader, or has acknowledged a heartbeat lately.
    pub(crate) answers: bool,
    /// Whether it was told to stop.
    pub(crate) is_stopping: bool,
    /// The highest level that its program knows; `None` if it hasn't announced that.
    pub(crate) level_max: Option<Level>,
    /// Its standing; `None` if it has told none.
    pub(crate) standing: Option<Standing>,
}

impl Founder {
    /// A founder that announces no level counts as release 0.1.0.
    fn level(&self) -> Level {
        self.level_max.unwrap_or(Level::FIRST)
    }
}

impl Founders {
    /// The highest level that all founders know; `None` while the leader still waits for a founder to announce its
    /// level.
    pub(crate) fn common_level(&self, options: &Options) -> Option<Level> {
        let is_unknown = self.voters.iter().any(|founder| founder.level_max.is_none());
        if options.speaks.has(Feature::Upgrades) && self.led_for < LEVELS_AWAITED_FOR && is_unknown {
            return None;
        }
        Some(self.voters.iter().map(Founder::level).fold(options.speaks, Level::min))
    }

    fn standings(&self) -> impl Iterator<Item = (NodeId, Standing)> + Clone {
        self.voters.iter().filter_map(|founder| Some((founder.node, founder.standing?)))
    }

    /// The promise for the new run; `None` if the log has it already, or no founder has ever held a promise.
    fn next_promise(&self) -> Option<Promise> {
        let promises = || self.standings().filter_map(|(_, standing)| standing.promise);
        let loaded = self.standings().map(|(_, standing)| standing.loaded.number).max().unwrap_or_default();
        if self.promise.run > loaded || loaded == 0 && promises().all(|promise| promise == Promise::default()) {
            return None;
        }
        // An operator has left slots out, so the voters aren't the electorate. The promise is withdrawn then.
        let is_forced = !self.electorate.is_in_force() && promises().any(|promise| promise.electorate.is_in_force());
        let run = Promise::next_run(promises().map(|promise| promise.run).fold(loaded, u64::max), is_forced);
        let from = if is_forced { self.slots_where(|_| true) } else { SlotSet::EMPTY };
        let withdrawn = Electorate { decided: (run, LogIndex::ZERO), from, to: SlotSet::EMPTY };
        Some(Promise { run, electorate: if self.electorate.is_in_force() { self.electorate } else { withdrawn } })
    }

    /// Whether a majority has the promise of the log on its disks.
    fn has_promised(&self) -> bool {
        let has_it =
            |founder: &Founder| founder.standing.is_some_and(|standing| standing.promise == Some(self.promise));
        self.electorate.is_majority(self.slots_where(has_it))
    }

    fn contains(&self, node: NodeId) -> bool {
        self.voters.iter().any(|founder| founder.node == node)
    }

    fn slots_where(&self, is_in: impl Fn(&Founder) -> bool) -> SlotSet {
        self.voters.iter().filter(|founder| is_in(founder)).map(|founder| founder.node.slot).collect()
    }
}

/// What the first leader does next.
#[derive(Debug)]
pub(crate) enum Decision {
    /// Don't found the cluster yet.
    Wait {
        /// The reason, if operators haven't been told it yet.
        news: Option<KeptEvent>,
    },
    /// Raise the cluster's level to `level` if it is lower, record its last `force`, and then propose `command`.
    Propose { level: Option<Level>, force: Option<Force>, command: Command },
    /// Raise the cluster's level to 5, and propose this promise.
    Promise(Promise),
}

/// An operator's permission to found the cluster although data is missing.
#[derive(Debug)]
pub(crate) struct Consent {
    /// The slots whose files are ignored.
    pub(super) given_up: SlotSet,
    /// What the operator was told would be left; `None` for an empty cluster. The consent holds for no other result.
    pub(super) left: Option<Recovery>,
}

/// What a leader collects until the cluster is founded.
#[derive(Debug, Default)]
pub(crate) struct FirstLeader {
    /// The last report from each slot.
    reports: BTreeMap<Slot, FounderReport>,
    consent: Option<Consent>,
    /// Why the cluster isn't founded, as operators were last told.
    obstacle: Option<KeptEvent>,
    /// When the leader next chooses among the files.
    plans_at: Instant,
    /// Since when the leader has waited for the founders' disks to take the promise.
    promised_at: Option<Instant>,
}

#[derive(Debug)]
struct FounderReport {
    from: NodeId,
    kept: Report,
    journal: Option<JournalReport>,
    force: Option<Force>,
}

impl FirstLeader {
    /// Notes what a founder reports about its kept file and its journal. An invalid report is ignored.
    pub(crate) fn handle_report(
        &mut self,
        from: NodeId,
        kept: Report,
        journal: Option<JournalReport>,
        force: Option<Force>,
    ) {
        if kept.offer().is_none_or(|offer| offer.is_sound()) && journal.iter().all(JournalReport::is_sound) {
            self.reports.insert(from.slot, FounderReport { from, kept, journal, force });
        }
    }

    /// Takes an operator's consent. The next decision uses it without delay.
    pub(crate) fn handle_consent(&mut self, consent: Consent) {
        self.consent = Some(consent);
        self.obstacle = None;
        self.plans_at = Instant::ZERO;
    }

    /// Why this leader doesn't found the cluster.
    pub(crate) const fn obstacle(&self) -> Option<&KeptEvent> {
        self.obstacle.as_ref()
    }

    /// Decides whether the cluster can be founded, and with what. All founders know the level `common`. `raised_to` is
    /// the level that this leader has proposed already.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        founders: &Founders,
        common: Level,
        raised_to: Option<Level>,
        options: &Options,
    ) -> Decision {
        let given_up = self.consent.as_ref().map_or(SlotSet::EMPTY, |consent| consent.given_up);
        let unheard = self.unheard(founders, options).difference(given_up);
        if !unheard.is_empty() && founders.led_for >= REPORTS_AWAITED_FOR {
            return self.wait_for(KeptEvent::Unheard(unheard));
        }
        if !unheard.is_empty() || now < self.plans_at {
            return Decision::Wait { news: None };
        }
        let outcome = self.outcome_without(founders, given_up);
        if let Some(obstacle) = self.obstacle_to(outcome.as_ref(), founders, common, options) {
            self.plans_at = now + PLANS_EVERY;
            // A consent that doesn't lead to a founding is dropped, so the next choice uses all files again.
            return if self.consent.take().is_some() { Decision::Wait { news: None } } else { self.wait_for(obstacle) };
        }
        if let Some(decision) = self.await_promises(now, founders, common) {
            return decision;
        }
        self.obstacle = None;
        let force = self.next_force(founders, outcome.as_ref(), options);
        let founders = founders.voters.iter().map(|founder| founder.node).collect();
        let Some(outcome) = outcome else {
            let (slots, settings) = slots_and_settings(SlotSet::EMPTY, options);
            let command = Command::Found { settings, slots, founders };
            return Decision::Propose { level: Some(common), force, command };
        };
        let level = if is_enforced(Rule::ResumingKeepsTheLevel) { outcome.choice.level } else { common };
        let level = Some(level).filter(|level| raised_to < Some(*level));
        Decision::Propose { level, force, command: command_with_data(outcome, founders, options) }
    }

    /// The last force of the cluster that is founded with `outcome`: this founding, or else that of the chosen files.
    fn next_force(&self, founders: &Founders, outcome: Option<&Outcome>, options: &Options) -> Option<Force> {
        let choice = outcome.map(|outcome| &outcome.choice);
        let is_chosen = |pedigree: &Pedigree| choice.is_some_and(|choice| choice.cluster == pedigree.cluster);
        let last = self.pedigrees(founders).into_values().filter(is_chosen).find_map(|pedigree| pedigree.force);
        let (slots, _) = slots_and_settings(choice.map_or(SlotSet::EMPTY, |choice| choice.outside), options);
        let present = founders.slots_where(|_| true);
        // The new cluster forgets its generation. The nodes that a recovery has left out may still run, also if they were removed.
        let is_recovered = self.side_claims(founders, SlotSet::EMPTY).0.values().any(|claim| {
            choice.is_some_and(|choice| choice.cluster == claim.cluster) && claim.generation != Generation::ZERO
        });
        let slots =
            if forbids(Rule::RecoveriesBecomeForces, is_recovered) { SlotSet::first(options.slots) } else { slots };
        // A promise proves that the absent nodes run no cluster, unless it is being withdrawn, as after a force.
        if founders.electorate.to.is_empty() && !slots.is_subset(present) {
            Some(Force { leader: options.me, founders: present, earlier: last.map(|force| force.leader) })
        } else if is_enforced(Rule::FoundingsHandOnTheForce) {
            last
        } else {
            None
        }
    }

    /// Where the data of each founder with a journal comes from.
    fn pedigrees(&self, founders: &Founders) -> BTreeMap<Slot, Pedigree> {
        let pedigree = |founder: &Founder| {
            let report = self.reports_of(founders).find(|report| report.from == founder.node)?;
            let run = founder.standing.map_or(0, |standing| standing.loaded.number);
            let holdings = report.journal.as_ref()?.holdings.as_ref()?;
            Some((founder.node.slot, Pedigree::of_files(holdings, run, report.force)))
        };
        founders.voters.iter().filter_map(pedigree).collect()
    }

    /// The fewest founders whose files must be left out besides those of `given_up`, so that no force divides the rest.
    fn rivals(&self, founders: &Founders, given_up: SlotSet) -> SlotSet {
        let mut all = self.pedigrees(founders);
        all.retain(|slot, _| !given_up.contains(*slot));
        let is_last = |pedigree: &&Pedigree| !all.values().any(|other| other.is_successor_of(pedigree));
        let rivals_of = |pedigree: &Pedigree| -> SlotSet {
            all.iter().filter(|(_, other)| pedigree.is_divided_by_force_from(other)).map(|(slot, _)| *slot).collect()
        };
        all.values().filter(is_last).map(rivals_of).min_by_key(|rivals| rivals.len()).unwrap_or_default()
    }

    /// The side of each founder with files, except for those of `given_up`.
    fn side_claims(&self, founders: &Founders, given_up: SlotSet) -> SideClaims {
        let claim = |report: &FounderReport| {
            let holdings = report.journal.as_ref().and_then(|journal| journal.holdings.as_ref());
            Some((report.from.slot, SideClaim::of_files(&report.kept, holdings)?))
        };
        let reports = self.reports_of(founders).filter(|report| !given_up.contains(report.from.slot));
        SideClaims(reports.filter_map(claim).collect())
    }

    /// The step that has to come before the founding command, if the founders hold promises.
    fn await_promises(&mut self, now: Instant, founders: &Founders, common: Level) -> Option<Decision> {
        let holders = Promises { electorate: founders.electorate, ..Promises::among(founders.standings()) };
        let needs_majority = !founders.absent.is_empty() && self.consent.is_none();
        if needs_majority && !holders.are_majority() {
            return Some(self.wait_for(KeptEvent::Unheard(founders.absent)));
        } else if !common.has(Feature::Promises) {
            // The journals may not have recorded level 5 yet, but a promise shows that the upgrade was finished.
            if !founders.electorate.is_in_force() {
                return None;
            }
            let too_old = founders.slots_where(|founder| !founder.level().has(Feature::Promises));
            return Some(self.wait_for(KeptEvent::TooOld(too_old)));
        } else if let Some(promise) = founders.next_promise() {
            return Some(Decision::Promise(promise));
        } else if !holders.are_majority() || requires(Rule::FoundersPromiseFirst, founders.has_promised()) {
            return None;
        }
        if now.since(*self.promised_at.get_or_insert(now)) < PROMISES_AWAITED_FOR {
            return Some(Decision::Wait { news: None });
        }
        if needs_majority { Some(self.wait_for(KeptEvent::Unheard(founders.absent))) } else { None }
    }

    /// The founders that have reported a file.
    pub(crate) fn with_files(&self, founders: &Founders) -> SlotSet {
        let with_files = self.reports_of(founders).filter(|report| report.kept.data != KeptData::Nothing);
        with_files.map(|report| report.from.slot).collect()
    }

    /// The founders that the leader waits for: those that haven't reported. If any founder has a file, it also waits
    /// for founders that are silent or stopping, because the new cluster would count on their copies. It waits for
    /// arriving nodes too, which may have the newest copies.
    pub(super) fn unheard(&self, founders: &Founders, options: &Options) -> SlotSet {
        let has_files = !self.with_files(founders).is_empty();
        let unheard = founders.slots_where(|founder| {
            let Founder { node, answers, is_stopping, .. } = *founder;
            // Release 0.1.0 sends no report. But only if a founder answers heartbeats does the lack of an announced
            // level show that release: the announcements of a silent founder may have been lost.
            let is_first_release = answers && node != options.me && !founder.level().has(Feature::KeptFiles);
            let has_standing =
                founder.standing.is_some() || !founder.level().min(options.speaks).has(Feature::Promises);
            let is_complete =
                |report: &FounderReport| report.from == node && (report.journal.is_none() || has_standing);
            let has_reported = is_first_release || self.reports_of(founders).any(is_complete);
            let may_end = !answers || forbids(Rule::StoppedFoundersKeepData, is_stopping);
            let rule = if answers { Rule::LiveFoundersAreHeard } else { Rule::SilentFoundersAreAwaited };
            (!has_reported || has_files && may_end) && (founders.led_for < REPORTS_AWAITED_FOR || is_enforced(rule))
        });
        if is_enforced(Rule::FoundersAwaitSurvivors) { unheard.union(founders.arriving) } else { unheard }
    }

    /// The best data in the founders' files, without the files of `given_up`; `None` if no other founder has a file.
    pub(super) fn outcome_without(&self, founders: &Founders, given_up: SlotSet) -> Option<Outcome> {
        let kept = self.reports_of(founders).map(|report| (report.from, report.kept.clone()));
        let journals = self.reports_of(founders).filter_map(|report| Some((report.from, report.journal.clone()?)));
        let witnesses = Witnesses {
            electorate: founders.electorate,
            holders: Promises::among(founders.standings()).slots,
            runs: founders.standings().map(|(node, standing)| (node.slot, standing.loaded)).collect(),
            survivors: founders.survivors,
            absent: founders.absent,
        };
        let mut rivals =
            if is_enforced(Rule::FirstLeadersCompareForces) { self.rivals(founders, given_up) } else { SlotSet::EMPTY };
        if is_enforced(Rule::FirstLeadersCompareGenerations) {
            rivals = rivals.union(self.side_claims(founders, given_up.union(rivals)).fewest_rivals());
        }
        let mut outcome = copies::choose(&kept.collect(), &journals.collect(), &witnesses, given_up.union(rivals))?;
        if !rivals.is_empty() {
            // Either side may have served last, so an operator has to agree.
            outcome.choice.others = outcome.choice.others.union(rivals);
            outcome.choice.is_superseded = true;
            outcome.choice.plan.is_certain = false;
        }
        Some(outcome)
    }

    /// The reports of the present founders. Another process in the same slot may have sent one earlier.
    fn reports_of<'a>(&'a self, founders: &'a Founders) -> impl Iterator<Item = &'a FounderReport> {
        self.reports.values().filter(|report| founders.contains(report.from))
    }

    /// Why the cluster can't be founded with `outcome`; `None` if it can. Without an outcome the cluster would be
    /// empty.
    fn obstacle_to(
        &self,
        outcome: Option<&Outcome>,
        founders: &Founders,
        common: Level,
        options: &Options,
    ) -> Option<KeptEvent> {
        let left = outcome.map(|outcome| recovery_of(&outcome.choice.plan));
        let is_agreed = self.consent.as_ref().map(|consent| consent.left == left);
        let Some((outcome @ Outcome { choice, cost, .. }, found)) = outcome.zip(left) else {
            return (is_agreed == Some(false)).then_some(KeptEvent::Unheard(SlotSet::EMPTY));
        };
        // Founders that are too old for the files are named first, because an operator's consent can't help with them.
        if common < choice.level {
            let is_old = |founder: &Founder| founder.node != options.me && founder.level() < choice.level;
            return Some(KeptEvent::TooOld(founders.slots_where(is_old)));
        }
        let Choice { plan, others, .. } = choice;
        let Plan { missing, is_certain, .. } = *plan;
        let mut needs_operator = outcome.needs_operator();
        if !is_enforced(Rule::OnlyOperatorsGiveUpData) {
            needs_operator &= founders.voters.iter().any(|founder| missing.contains(founder.node.slot));
        }
        if !plan.in_sync.is_empty() && is_agreed.unwrap_or(!needs_operator) {
            return None;
        }
        Some(if let Some(cost) = cost.clone() {
            KeptEvent::JournalsIncomplete { missing, others: *others, is_certain, found, cost }
        } else if choice.is_superseded || !others.is_empty() {
            KeptEvent::Superseded { missing, others: *others, found }
        } else {
            KeptEvent::Incomplete { missing, is_certain, found }
        })
    }

    /// Waits because of `obstacle`. Operators are told only when the obstacle changes.
    fn wait_for(&mut self, obstacle: KeptEvent) -> Decision {
        let before = self.obstacle.replace(obstacle.clone());
        Decision::Wait { news: Some(obstacle).filter(|obstacle| before.as_ref() != Some(obstacle)) }
    }
}

/// The command that founds a cluster from journals or, if no journal has a part in `outcome`, from kept files.
fn command_with_data(outcome: Outcome, founders: Vec<NodeId>, options: &Options) -> Command {
    let is_agreed = outcome.needs_operator();
    let Choice { plan, outside, .. } = outcome.choice;
    // A node that was being removed may be the only one with the best copy of a partition. It stays then.
    let only_outside = plan.in_sync.iter().filter(|holders| forbids(Rule::LastHoldersStay, holders.is_subset(outside)));
    let outside = only_outside.fold(outside, |outside, holders| outside.difference(*holders));
    let (slots, settings) = slots_and_settings(outside, options);
    let settings = Settings { partitions: plan.in_sync.len() as u16, ..settings };
    let found = recovery_of(&plan);
    let Plan { in_sync, complete, key_hash, .. } = plan;
    let Some(origin) = outcome.origin else {
        return Command::Resume { settings, slots, founders, in_sync, complete, found, key_hash };
    };
    let origin = Origin { is_agreed, ..origin };
    let restoration = Box::new(Restoration { settings, slots, founders, in_sync, complete, found, key_hash, origin });
    match outcome.last_sets {
        Some(last_sets) => Command::RestoreWithLastSets(restoration, last_sets),
        None => Command::Restore(restoration),
    }
}

/// Which partitions would be clean, lossy and lost after a founding with `plan`.
pub(super) fn recovery_of(plan: &Plan) -> Recovery {
    Recovery { clean: plan.clean(), lossy: plan.lossy.clone(), lost: plan.without_copy().collect() }
}

/// The slots and settings of a new cluster. It leaves out the slots `outside`, which the previous cluster didn't have.
fn slots_and_settings(outside: SlotSet, options: &Options) -> (SlotSet, Settings) {
    let configured = SlotSet::first(options.slots);
    let slots = Some(configured.difference(outside)).filter(|slots| !slots.is_empty()).unwrap_or(configured);
    let is_auto = options.replicas_auto && slots != configured;
    let replicas = if is_auto { Options::replicas_auto(slots.len()) } else { options.replicas };
    let settings = Settings {
        partitions: options.partitions,
        replicas: replicas.min(slots.len() as u8),
        min_copies: options.min_copies.min(replicas),
    };
    (slots, settings)
}
