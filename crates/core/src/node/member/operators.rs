//! Requests of operators to a process in a cluster: checked, described as a plan, carried out, and answered when done.
//!
//! | request | accepted by | done when |
//! |---|---|---|
//! | transfer | the leader | another node leads |
//! | add, remove, drain | the leader | the new roster is applied; copies move afterwards, and the report says so |
//! | accept-loss | the leader | the lost partitions have a primary |
//! | finish-upgrade | the leader | the cluster has the next level |
//! | stop | the node itself | the leader has let it go |
//! | unsafe-recover | any survivor; the one with the longest log acts | the new generation's state is here |
//! | init | a process without a cluster, or the first leader | the founding is committed |

use std::time::Duration;

use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, Database, Error};
use jumpgate_types::base::{
    Feature, Generation, Instant, Level, LogIndex, NodeId, Options, PartitionId, Slot, SlotSet, SupportedLevels, Term,
};

use super::Member;
use crate::control::{Command, Roster};
use crate::node::ControlOutput;
use crate::node::supervisor::Upgrade;
use crate::placement::KeyPlaces;

/// How long a request waits before it is answered as "unknown".
const DONE_WITHIN: Duration = Duration::from_secs(10);
/// Requests that may wait at the same time.
pub(in crate::node) const ADMIN_REQUESTS_MAX: usize = 64;
/// The last line of a report about a changed roster. It keeps an operator from stopping a node too early: the request
/// is answered when the copies begin to move, not when they have moved.
const BEGUN: &str = "this is decided and has begun: copies move from now on; `jumpgate status` shows how far they are";
/// How long the answer to `accept-loss` waits for copies to be loaded. Large ones take longer than a client waits.
const LOADING_AWAITED_FOR: Duration = Duration::from_secs(3);
const LOADING: &str = "this is decided, and nodes load their copies now; `jumpgate status` shows what still waits";

/// A request that is being carried out.
#[derive(Clone, Debug)]
pub(in crate::node) struct PendingRequest {
    ticket: u64,
    report: AdminReport,
    awaits: Awaited,
    until: Instant,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Awaited {
    /// Another node leads.
    Successor,
    /// The entry at this index is applied, was appended in this term, and has led to this roster.
    Applied(LogIndex, Term, Roster),
    /// The entry at this index is applied, and was appended in this term.
    Decided(LogIndex, Term),
    /// The same, and the nodes have loaded the copies that the entry names, or this time has come.
    Revived(LogIndex, Term, Instant),
    /// A later generation has begun.
    Recovery(Generation),
    /// This node may end. It was told to stop at this time.
    LetGo(Instant),
    /// The cluster is founded.
    Founded,
}

impl PendingRequest {
    /// A request to found a cluster, at a process without one.
    pub(in crate::node) fn founding(now: Instant, ticket: u64, report: AdminReport) -> Self {
        Self { ticket, report, awaits: Awaited::Founded, until: now + DONE_WITHIN }
    }

    /// When the request is answered at the latest.
    pub(in crate::node) const fn until(&self) -> Instant {
        self.until
    }

    pub(super) const fn awaits_recovery(&self) -> bool {
        matches!(self.awaits, Awaited::Recovery(_))
    }

    /// The answer to the operator: the report if `result` is `Ok`, or else the error.
    pub(super) fn answer(self, result: Result<(), Error>) -> ControlOutput {
        ControlOutput::Admin { ticket: self.ticket, result: result.map(|()| self.report) }
    }

    /// The answer to a request that hasn't finished in time.
    pub(in crate::node) fn answer_late(self) -> ControlOutput {
        self.answer(Err(Error::OutcomeUnknown("the operation has begun but not ended: see the status".to_owned())))
    }
}

impl Member {
    /// Handles an operator's request. If it takes time, [`Member::answer_requests`] answers it later.
    pub(in crate::node) fn handle_admin(
        &mut self,
        now: Instant,
        options: &Options,
        ticket: u64,
        request: &AdminRequest,
        out: &mut Vec<ControlOutput>,
    ) {
        let begun = match &request.action {
            AdminAction::Transfer { to } => self.begin_transfer(now, options, to.as_deref(), request.dry_run),
            AdminAction::AddNode { node } => self.begin_roster(now, options, node, &Change::Add, request.dry_run),
            AdminAction::RemoveNode { node } => self.begin_roster(now, options, node, &Change::Remove, request.dry_run),
            AdminAction::Drain { node } => self.begin_roster(now, options, node, &Change::Drain, request.dry_run),
            AdminAction::InitForce { without } => self.begin_founding(now, options, without, request.dry_run),
            AdminAction::AcceptLoss if self.state.settings().is_none() => {
                self.begin_founding(now, options, &[], request.dry_run)
            }
            AdminAction::AcceptLoss => self.begin_accept_loss(now, options, request.dry_run),
            AdminAction::FinishUpgrade => self.begin_next_level(now, options, request.dry_run),
            AdminAction::UnsafeRecover => self.begin_recovery(now, options, request.dry_run),
            // A process with a folder does this itself.
            AdminAction::DeleteSetAside => Err(Error::Conflict("this node has no folder for kept data".to_owned())),
        };
        self.answer_or_await(now, ticket, begun, out);
    }

    /// Handles `accept-loss` at the leader of a cluster with journals, by the control core's `plan`.
    pub(in crate::node) fn handle_accepted_loss(
        &mut self,
        now: Instant,
        ticket: u64,
        plan: Result<(AdminReport, Command), Error>,
        dry_run: bool,
        out: &mut Vec<ControlOutput>,
    ) {
        let begun = plan.and_then(|(report, command)| {
            if dry_run {
                return Ok((report, None));
            }
            let index = self.propose(now, &command);
            let index = index.ok_or_else(|| Error::Busy("the log accepts nothing at the moment".to_owned()))?;
            Ok((report, Some(Awaited::Revived(index, self.raft.term(), now + LOADING_AWAITED_FOR))))
        });
        self.answer_or_await(now, ticket, begun, out);
    }

    fn answer_or_await(&mut self, now: Instant, ticket: u64, begun: Begun, out: &mut Vec<ControlOutput>) {
        match begun {
            Ok((report, Some(awaits))) if self.requests.len() < ADMIN_REQUESTS_MAX => {
                self.requests.push(PendingRequest { ticket, report, awaits, until: now + DONE_WITHIN });
            }
            Ok((_, Some(_))) => {
                let result = Err(Error::Busy(format!("{ADMIN_REQUESTS_MAX} requests of operators are waiting")));
                out.push(ControlOutput::Admin { ticket, result });
            }
            Ok((report, None)) => out.push(ControlOutput::Admin { ticket, result: Ok(report) }),
            Err(error) => out.push(ControlOutput::Admin { ticket, result: Err(error) }),
        }
    }

    /// Answers requests that are done, and those that took too long.
    pub(super) fn answer_requests(&mut self, now: Instant, options: &Options, out: &mut Vec<ControlOutput>) {
        for mut request in std::mem::take(&mut self.requests) {
            let result = match request.awaits {
                Awaited::Successor if !self.is_leader() && self.raft.leader().is_some() => {
                    self.raft.leader().map(|leader| {
                        request.report.steps.push(format!(
                            "{} leads, in term {}",
                            options.name(leader.slot),
                            self.raft.term()
                        ));
                        Ok(())
                    })
                }
                Awaited::Successor if self.is_leader() && self.handover.is_none() => Some(Err(Error::Conflict(
                    "the other node didn't take over in time; this one still leads".to_owned(),
                ))),
                Awaited::Applied(index, term, after) if self.state.applied() >= index => {
                    let is_done = Roster { absent: after.absent, ..self.state.roster() } == after;
                    Some(self.decided_as_proposed(index, term).and_then(|()| {
                        if !is_done {
                            return Err(Error::Conflict("the members have changed meanwhile: try again".to_owned()));
                        }
                        request.report.steps.push(BEGUN.to_owned());
                        Ok(())
                    }))
                }
                Awaited::Decided(index, term) if self.state.applied() >= index => {
                    Some(self.decided_as_proposed(index, term))
                }
                Awaited::Revived(index, term, until) if self.state.applied() >= index => {
                    let is_loading = self.state.table().iter().any(|record| record.primary.is_none());
                    (!is_loading || now >= until).then(|| {
                        request.report.steps.extend(is_loading.then(|| LOADING.to_owned()));
                        self.decided_as_proposed(index, term)
                    })
                }
                Awaited::Recovery(before) if self.generation > before && self.state.recovery().is_some() => {
                    request.report.steps.push(format!("generation {} has begun", self.generation));
                    request.report.recovered = self.recovered();
                    Some(Ok(()))
                }
                Awaited::Founded => self.founding_outcome(options, &mut request.report),
                Awaited::LetGo(since) => self.let_go(now, since),
                _ => None,
            };
            match result {
                Some(result) => out.push(request.answer(result)),
                None if now >= request.until => out.push(request.answer_late()),
                None => self.requests.push(request),
            }
        }
    }

    /// Checks that the applied entry at `index` is the one proposed in `term`. If another leader may have replaced it,
    /// the outcome is unknown.
    fn decided_as_proposed(&self, index: LogIndex, term: Term) -> Result<(), Error> {
        if self.raft.entry(index).is_none_or(|entry| entry.term == term) {
            return Ok(());
        }
        Err(Error::OutcomeUnknown("another node became the leader meanwhile".to_owned()))
    }

    /// Begins to stop this process.
    pub(in crate::node) fn handle_stop(&mut self, now: Instant, ticket: u64) {
        self.begin_stopping(now);
        let report = report(["it led nothing any more, and the others had what it held".to_owned()]);
        self.requests.push(PendingRequest { ticket, report, awaits: Awaited::LetGo(now), until: now + DONE_WITHIN });
    }

    /// Takes out the waiting requests, for the member that replaces this one in a later generation.
    pub(in crate::node) fn take_requests(&mut self) -> Vec<PendingRequest> {
        std::mem::take(&mut self.requests)
    }

    /// Takes over requests that began before this process became a member of this generation.
    pub(in crate::node) fn keep_requests(&mut self, requests: Vec<PendingRequest>) {
        self.requests = requests;
    }

    /// Answers all requests when this process leaves its cluster.
    pub(in crate::node) fn give_up_requests(&mut self) -> impl Iterator<Item = ControlOutput> + use<> {
        std::mem::take(&mut self.requests).into_iter().map(|request| {
            let result = match request.awaits {
                // A process outside of the cluster holds nothing and leads nothing, so it may end.
                Awaited::LetGo(_) => Ok(()),
                _ => Err(Error::OutcomeUnknown("this process left its cluster meanwhile: ask another node".to_owned())),
            };
            request.answer(result)
        })
    }

    pub(super) fn requests_deadline(&self) -> Instant {
        self.requests.iter().map(|request| request.until).min().unwrap_or(Instant::FAR)
    }

    pub(super) fn require_leadership(&self, options: &Options) -> Result<(), Error> {
        match self.raft.leader() {
            _ if self.raft.is_ready_leader() => Ok(()),
            Some(leader) if leader != self.me => {
                Err(Error::Conflict(format!("{} leads; ask it", options.name(leader.slot))))
            }
            _ => Err(Error::NoQuorum("there is no leader at the moment".to_owned())),
        }
    }

    fn begin_transfer(&mut self, now: Instant, options: &Options, to: Option<&str>, dry_run: bool) -> Begun {
        self.require_leadership(options)?;
        let to = match to {
            Some(name) => {
                let slot = slot_of(options, name)?;
                let voter = self.raft.membership().voters.iter().find(|node| node.slot == slot).copied();
                voter.ok_or_else(|| Error::Conflict(format!("{name} has no vote at the moment")))?
            }
            None => {
                self.successor(now).ok_or_else(|| Error::Conflict("no other voter has answered lately".to_owned()))?
            }
        };
        let (from, name) = (options.name(self.me.slot), options.name(to.slot));
        if to == self.me {
            return Ok((report([format!("{name} leads already: there is nothing to do")]), None));
        }
        let lease = self.raft.lease().as_millis();
        let steps = [
            format!("reads wait until all leases have ended, at most {lease} ms"),
            format!("{from} hands over to {name}"),
        ];
        if !dry_run {
            self.begin_handover(now, to).map_err(Error::Conflict)?;
        }
        Ok((report(steps), (!dry_run).then_some(Awaited::Successor)))
    }

    /// The numbers of the databases whose partitions are `concerned`, as text; `None` if there are none. Reports name
    /// them, because a database lies in a single partition but may be most of the data.
    pub(super) fn databases_in(&self, concerned: impl Fn(PartitionId) -> bool) -> Option<String> {
        let partitions = self.state.table().len() as u16;
        let found = Database::all().filter(|database| concerned(KeyPlaces::of_database(*database, partitions)));
        let found: Vec<String> = found.map(|database| database.number().to_string()).collect();
        (self.state.level().has(Feature::Databases) && !found.is_empty()).then(|| found.join(", "))
    }

    fn begin_accept_loss(&mut self, now: Instant, options: &Options, dry_run: bool) -> Begun {
        self.require_leadership(options)?;
        let lost = self.state.table().iter().filter(|record| record.is_lost()).count();
        if lost == 0 {
            return Ok((report(["no partition is lost: there is nothing to do".to_owned()]), None));
        }
        let summary = format!(
            "{lost} partitions have lost every copy. They start over empty, and their keys can be written again"
        );
        let databases = self.databases_in(|partition| self.state.table()[partition.index()].is_lost());
        let databases = databases.map(|them| format!("all keys of these databases are lost with them: {them}"));
        let report = report([summary].into_iter().chain(databases));
        if dry_run {
            return Ok((report, None));
        }
        let index = self.supervisor.propose(now, &mut self.raft, &Command::AcceptLoss);
        let index = index.ok_or_else(|| Error::Busy("the log accepts nothing at the moment".to_owned()))?;
        Ok((report, Some(Awaited::Decided(index, self.raft.term()))))
    }

    fn begin_roster(&mut self, now: Instant, options: &Options, name: &str, change: &Change, dry_run: bool) -> Begun {
        self.require_leadership(options)?;
        let slot = slot_of(options, name)?;
        let Some(settings) = self.state.settings() else {
            return Err(Error::Conflict("the cluster is being founded".to_owned()));
        };
        let before = self.state.roster();
        let after = change.apply(before, slot, options);
        let staying = after.staying().len();
        if after == before {
            return Ok((report([change.nothing_to_do(name)]), None));
        }
        if staying < usize::from(settings.min_copies.max(1)) {
            let copies = settings.min_copies;
            return Err(Error::Conflict(format!(
                "only {staying} nodes would stay, but each write needs {copies} copies"
            )));
        }
        let table = self.state.table();
        let holds = table.iter().filter(|record| record.members().contains(slot)).count();
        let leads = table.iter().filter(|record| record.primary == Some(slot)).count();
        let mut steps = change.steps(name, holds, leads);
        let sets = self.state.last_sets().filter(|_| options.journal_queue_bytes.is_some());
        let sets = sets.into_iter().flat_map(|last_sets| last_sets.sets.iter());
        let waiting = sets.filter(|set| set.wait.is_some() && set.holders().contains(slot)).count();
        if matches!(change, Change::Remove) && waiting > 0 {
            steps.push(format!(
                "warning: {waiting} partition(s) wait for the journal of {name}. Start it first, or give up its last writes \
                 with jumpgate recover"
            ));
        }
        if after.replicas != before.replicas {
            steps.push(format!("each value gets {} copies instead of {}", after.replicas, before.replicas));
        }
        if dry_run {
            return Ok((report(steps), None));
        }
        let index = self.supervisor.propose_roster(now, &mut self.raft, &self.state, after);
        let index = index.ok_or_else(|| Error::Busy("another change is under way".to_owned()))?;
        Ok((report(steps), Some(Awaited::Applied(index, self.raft.term(), after))))
    }
}

/// The result of starting a request: a report, and what it waits for.
pub(super) type Begun = Result<(AdminReport, Option<Awaited>), Error>;

/// A change of the roster.
enum Change {
    Add,
    Remove,
    Drain,
}

impl Change {
    fn apply(&self, before: Roster, slot: Slot, options: &Options) -> Roster {
        let without = |set: SlotSet| set.without(slot);
        let (draining, leaving) = (without(before.draining), without(before.leaving));
        let known = before.slots.contains(slot);
        let mut after = match self {
            Self::Add => Roster { slots: before.slots.with(slot), draining, leaving, ..before },
            Self::Remove if known => Roster { draining, leaving: leaving.with(slot), ..before },
            Self::Drain if known && !before.leaving.contains(slot) => {
                Roster { draining: draining.with(slot), ..before }
            }
            Self::Remove | Self::Drain => before,
        };
        if options.replicas_auto {
            after.replicas = Options::replicas_auto(after.slots.difference(after.leaving).len());
        }
        after
    }

    fn nothing_to_do(&self, name: &str) -> String {
        match self {
            Self::Add => format!("{name} belongs to the cluster already: there is nothing to do"),
            Self::Remove => format!("{name} is leaving already, or has left: there is nothing to do"),
            Self::Drain => format!("{name} is draining already, or isn't in the cluster: there is nothing to do"),
        }
    }

    fn steps(&self, name: &str, holds: usize, leads: usize) -> Vec<String> {
        let moves =
            format!("the {holds} partitions that {name} holds are copied to other nodes; it leads {leads} of them");
        match self {
            Self::Add => vec![
                format!("{name} belongs to the cluster: its process is let in when it announces itself"),
                "its share of the partitions is copied to it".to_owned(),
            ],
            Self::Remove => {
                vec![moves, format!("when it holds nothing any more, {name} loses its vote and leaves the cluster")]
            }
            Self::Drain => vec![
                moves,
                format!("when it holds nothing any more, {name} can be stopped; it keeps its vote"),
                format!("a restart of {name}, or adding it again, gives it its share back"),
            ],
        }
    }
}

pub(super) fn report(steps: impl IntoIterator<Item = String>) -> AdminReport {
    AdminReport { steps: steps.into_iter().collect(), recovered: None }
}

/// The slots of the configured nodes `names`.
pub(in crate::node) fn slots_of(options: &Options, names: &[String]) -> Result<SlotSet, Error> {
    names.iter().map(|name| slot_of(options, name)).collect()
}

/// The slot of the configured node `name`.
fn slot_of(options: &Options, name: &str) -> Result<Slot, Error> {
    let position = options.names.iter().position(|known| known == name);
    position.map(|slot| Slot(slot as u8)).ok_or_else(|| {
        Error::BadRequest(format!("no node is called {name}; configured are {}", options.names.join(", ")))
    })
}

// ---- upgrade --------------------------------------------------------------------------------------------------------
// Finishing an upgrade: an operator raises the cluster to the highest level that all nodes know.

impl Member {
    /// Processes that want to join and are too old for the cluster.
    pub(in crate::node) fn refused(&self, now: Instant) -> Vec<NodeId> {
        self.supervisor.refused(now, &self.state).collect()
    }

    fn begin_next_level(&mut self, now: Instant, options: &Options, dry_run: bool) -> Begun {
        self.require_leadership(options)?;
        let level = self.state.level();
        let own = SupportedLevels::new(options.speaks, level);
        let (releases, me) = (&self.supervisor.releases, self.me);
        let levels = |node: NodeId| if node == me { own } else { releases.of(node) };
        let upgrade = Upgrade::of(&self.state, |node| levels(node).newest);
        let describe = |slot: Slot| {
            let name = options.name(slot);
            self.state.node(slot).node.map(levels).map_or_else(
                || format!("{name} has never joined"),
                |SupportedLevels { release, newest, .. }| format!("{name} runs {release}, which speaks level {newest}"),
            )
        };
        let mut steps: Vec<String> = self.state.roster().slots.iter().map(describe).collect();
        if upgrade.to == level {
            steps.push(format!("the cluster has level {level} already: there is nothing to finish"));
            return Ok((report(steps), None));
        }
        if !upgrade.behind.is_empty() {
            let behind: Vec<String> = upgrade.behind.iter().map(|slot| describe(*slot)).collect();
            return Err(Error::Conflict(format!(
                "{}: start it with the new release, or take it out with `jumpgate node remove`; level {} needs the new release on all nodes",
                behind.join("; "),
                upgrade.to
            )));
        }
        if !self.supervisor.all_know_level(&self.raft, options, upgrade.to) {
            let why = format!("a node that has just joined doesn't speak level {}: see `jumpgate status`", upgrade.to);
            return Err(Error::Conflict(why));
        }
        steps.push(format!("the cluster goes from level {level} to {}; there is no way back", upgrade.to));
        let brings = level.until(upgrade.to).flat_map(Level::brings);
        steps.extend(brings.map(|what| format!("enables: {what}")));
        if dry_run {
            return Ok((report(steps), None));
        }
        let index = self.supervisor.raise_level(now, &mut self.raft, upgrade.to);
        let index = index.ok_or_else(|| Error::Busy("the log accepts nothing at the moment".to_owned()))?;
        Ok((report(steps), Some(Awaited::Decided(index, self.raft.term()))))
    }
}
