//! [`Recovery`]: the machine that owns all state of recovery, and passes each input to the part that it concerns.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_requests::journal_sync::SyncScope;
use jumpgate_types::api::{
    AdminReport, AwaitedDisk, ClusterStatus, Error, JournalStatus, KeptStatus, LossAtStart, NodeJournal, RivalCluster,
};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    ClusterId, Feature, Generation, Instant, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet,
};

use super::action::{Action, Event};
use super::degraded_reads::{ReaderWatch, Readers};
use super::disks::{Confirmations, Doubts, JournalWatch, OwnDisk, SyncRounds, Whereabouts};
use super::facts::{Facts, MemberFacts, Phase, ViewFacts};
use super::founding::{Activity, Announcement, Hearing, KnownFiles, Pedigree, SideClaim, Standings, WaitReason};
use super::founding_wait::{FoundingWait, Situation};
use super::host_action::HostAction;
use super::journal_event::JournalEvent;
use super::majority::MajorityWatch;
use super::message::{DiskNote, FolderNote, Message, Pulse, SetAside};
use super::outage::OutageWatch;
use super::peers::Peers;
use super::recorded_state::{JournalRecord, Recorded, Survived};
use super::retention::{FileRetention, any_process};
use super::start_over;
use super::succession::Succession;
use super::waiting_partitions::Revivals;
use crate::control::{Command, ControlState, Force, Promise, revivals_between};
use crate::journal::{Briefing, DiskReport, Files, Holdings, JournalReport, RecordedRun};
use crate::keep::{Folder, Offer, Report};
use crate::placement::PartitionSet;

/// How often files and peers are checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often a node tries again to start over if its folder has no room for a kept file.
const STARTS_OVER_EVERY: Duration = Duration::from_secs(10);

/// One process's part in recovery.
///
/// After each input the control core makes these calls. It carries out the actions of each before the next one, so each
/// sees what the earlier ones have changed.
///
/// 1. [`Self::advance_founding`], which may make the process leave its cluster.
/// 2. [`Self::advance_reads`].
/// 3. If Raft or anything else has changed the view: [`Self::prepare_view`], and [`Self::handle_view`] with the new
///    one.
/// 4. [`Self::advance_outage`].
/// 5. [`Self::advance_journals`], and [`Self::advance_readiness`].
/// 6. [`Self::advance_sync_rounds`], if the rounds have work.
#[derive(Debug)]
pub(crate) struct Recovery {
    start: Start,
    majority: MajorityWatch,
    succession: Succession,
    /// Whether an operator has told this process to give up the files that it loads next.
    gives_up_files: bool,
    disk: OwnDisk,
    journals: JournalWatch,
    record: JournalRecord,
    revivals: Revivals,
    readers: ReaderWatch,
    outages: OutageWatch,
    set_aside: SetAside,
    doubts: Doubts,
    /// See [`Self::advance_readiness`].
    has_passed_disk_wait: bool,
}

/// The state that begins anew whenever the process loads its files.
#[derive(Debug, Default)]
struct Start {
    files: FileRetention,
    peers: Peers,
    wait: FoundingWait,
    /// The cluster that this process has founded.
    founded: ClusterId,
    /// Whether it has founded that cluster new and empty, at a level with journals.
    began_empty: bool,
    looks_at: Instant,
    starts_over_at: Instant,
    /// Set when the process leaves its cluster to offer its memory.
    survived: Option<Survived>,
    /// The level of the cluster when the process ended.
    ended_at_level: Level,
    /// The promise on the disk, if it belongs to files that an operator has given up. It binds nobody any more.
    void_promise: Option<Promise>,
}

// ---- files and disks ------------------------------------------------------------------------------------------------

impl Recovery {
    /// For a process that has just started. No cluster grants a lease for longer than `longest_lease`.
    pub(crate) fn new(now: Instant, longest_lease: Duration) -> Self {
        Self {
            start: Start::default(),
            majority: MajorityWatch::new(now, longest_lease),
            succession: Succession::default(),
            gives_up_files: false,
            disk: OwnDisk::default(),
            journals: JournalWatch::default(),
            record: JournalRecord::default(),
            revivals: Revivals::default(),
            readers: ReaderWatch::default(),
            outages: OutageWatch::default(),
            set_aside: SetAside::default(),
            doubts: Doubts::default(),
            has_passed_disk_wait: false,
        }
    }

    /// Takes what a process without a journal has loaded.
    pub(crate) fn handle_folder(&mut self, folder: Folder) {
        self.succession.loaded_side = SideClaim::of_files(&folder.report, None);
        self.start = Start { files: FileRetention::of_folder(folder), ..Start::default() };
        self.majority.loaded_run = RecordedRun::default();
        self.succession.loaded = None;
        self.disk.journal = 0;
    }

    /// Takes what a process with a journal has loaded. Its shards have `carried` these copies along in memory.
    pub(crate) fn handle_files(&mut self, now: Instant, mut files: Files, carried: &PartitionSet) {
        if let Some(survived) = self.start.survived.take() {
            survived.add_to(&mut files);
        }
        self.revivals.take_files(files.report.holdings.as_mut(), carried);
        let holdings = files.report.holdings.as_ref();
        self.succession.loaded = holdings.map(|holdings| Pedigree::of_files(holdings, files.run.number, files.force));
        self.succession.loaded_side = SideClaim::of_files(&files.folder.report, holdings);
        self.majority.loaded_run = files.run;
        self.majority.promise_on_disk = None;
        self.majority.end_loading(now);
        self.journals = JournalWatch::default();
        self.record = JournalRecord::default();
        self.disk = OwnDisk::default();
        self.disk.journal = files.journal;
        self.handle_disk(DiskReport { synced_at: now, ..files.disk.clone() });
        self.start = Start { files: FileRetention::of_files(files), ..Start::default() };
    }

    pub(crate) fn handle_disk(&mut self, report: DiskReport) {
        if report.journal == self.disk.journal {
            let is_void = report.promise.is_some() && report.promise == self.start.void_promise;
            self.majority.promise_on_disk = if is_void { Some(Promise::default()) } else { report.promise };
            self.disk.report = report;
        }
    }

    pub(crate) const fn handle_set_aside(&mut self, set_aside: SetAside) {
        self.set_aside = set_aside;
    }

    /// What this node's journal should know.
    pub(crate) fn briefing(&mut self, facts: &Facts<'_>) -> Briefing {
        let view = &facts.view;
        let files = &self.start.files;
        let blank = Briefing {
            journal: self.disk.journal,
            me: facts.me(),
            is_founded: files.has_known_cluster(),
            inherited: files.journal_fate(),
            promise: self.due_promise(facts),
            ..Briefing::default()
        };
        let Some(member) = facts.member() else { return blank };
        // A rejoining node records no state until it has judged its loaded files. From a newer state, the next process
        // couldn't tell what the cluster has lost since those files were written.
        if self.journals.cluster != view.cluster || files.is_rejoining() {
            return blank;
        }
        self.record.update(facts, member, files.should_record_suspicion(member));
        let Whereabouts { held, elsewhere, .. } = self.journals.whereabouts(facts);
        Briefing {
            state: self.record.state.clone(),
            last_sets: self.record.last_sets.clone(),
            applied: view.level.has(Feature::LastSets).then_some(view.applied),
            search: Arc::clone(&self.revivals.search),
            current_at: self.journals.current_at(),
            checkpoint_after: self.journals.rounds.checkpoint_after(),
            has_waiters: self.journals.rounds.has_waiters(facts.now),
            version: facts.version(),
            held,
            run: RecordedRun { number: facts.promise().run, late: self.late_journals(facts) },
            force: member.state.force(),
            began_empty: self.start.began_empty,
            elsewhere,
            ..blank
        }
    }

    /// The promise that this node's disk should have; `None` if it should keep what it has. A joining node applies old
    /// entries first, and must not go back to their promises.
    fn due_promise(&self, facts: &Facts<'_>) -> Option<Promise> {
        let state = facts.member()?.state;
        let is_due = match state.settings() {
            Some(_) => state.node(facts.me().slot).node == Some(facts.me()) || self.is_founder(&facts.view),
            None => state.promise() != Promise::default(),
        };
        is_due.then(|| state.promise())
    }

    /// The other nodes whose journals are behind, as far as this node knows.
    fn late_journals(&self, facts: &Facts<'_>) -> SlotSet {
        if !facts.promise().electorate.is_in_force() {
            return SlotSet::EMPTY;
        }
        let is_late =
            |node: &NodeId| self.majority.lacks_promise(*node) || self.journals.is_disk_silent(facts, node.slot);
        facts.view.others().filter(is_late).map(|node| node.slot).collect()
    }

    /// The state of this node's journal; `None` without one.
    fn disk_note(&self, facts: &Facts<'_>) -> Option<DiskNote> {
        facts.has_journal().then(|| self.disk.note(facts, self.start.files.lost_partitions(&facts.view)))
    }
}

// ---- messages -------------------------------------------------------------------------------------------------------

impl Recovery {
    /// Handles a message from this node's cluster, or a [`Message::Readable`] from any process.
    pub(crate) fn handle_message(&mut self, facts: &Facts<'_>, from: NodeId, message: Message, out: &mut Vec<Action>) {
        let is_watching = self.journals.cluster == facts.view.cluster;
        match message {
            Message::AskJournal { at, clock_ms, has_journal } if is_watching => {
                self.journals.handle_question(facts.now, clock_ms, has_journal);
                out.push(Action::Send { to: from, message: self.journals.answer(facts, at, self.disk_note(facts)) });
            }
            Message::JournalNote(note) if is_watching => self.journals.handle_answer(facts.now, from, *note),
            Message::SyncJournal { at } if is_watching => {
                self.journals.rounds.handle_request(facts.now, from, Instant(at))
            }
            Message::JournalSynced { asked_at, partitions } if is_watching => {
                self.journals.rounds.handle_answer(from, Instant(asked_at), partitions);
            }
            Message::AskJournal { .. }
            | Message::JournalNote(_)
            | Message::SyncJournal { .. }
            | Message::JournalSynced { .. } => {}
            Message::Spares(report) => self.revivals.handle_report(from, *report),
            Message::Readable(told) => {
                let (holdings, evidence) = *told;
                self.readers.handle_readable(facts.now, from, Holdings { evidence, ..holdings });
            }
        }
    }

    pub(crate) fn handle_pulse(&mut self, now: Instant, from: NodeId, pulse: Pulse) {
        match pulse {
            Pulse::Folder(note) => self.start.peers.handle_note(now, from, note),
            Pulse::Standing(standing) => self.majority.handle_standing(now, from, standing),
            Pulse::Hearing(hearing) => self.majority.links_mut().note(now, from.slot, hearing),
            Pulse::Claim(claim) => self.succession.handle_claim(now, from, *claim),
            Pulse::Outsiders(slots) => self.start.peers.handle_outsiders(now, from, slots),
            Pulse::Side(claim) => self.succession.handle_side_claim(now, from, *claim),
        }
    }

    /// Notes an announcement, before the bootstrap or the member gets it.
    pub(crate) fn handle_announcement(
        &mut self,
        facts: &Facts<'_>,
        from: NodeId,
        announcement: Announcement,
        out: &mut Vec<Action>,
    ) {
        self.start.peers.handle_announcement(facts.now, from, announcement);
        self.succession.handle_announcement(facts.now, from, announcement);
        // If a member of another cluster hears nothing itself, only its announcements show that it lives.
        if matches!(announcement, Announcement::Member { cluster, .. } if cluster != facts.view.cluster) {
            self.majority.links_mut().note_survivor(facts.now, from.slot);
        }
        if let Some(bootstrap) = facts.bootstrap() {
            out.push(self.majority.advise(facts, bootstrap, self.hearing(facts).survivors));
            out.push(self.situation(facts).hold_founding());
        }
    }

    /// What `node` should know about this process's files, promise and links, as far as its release understands that.
    pub(crate) fn pulses_for(&self, facts: &Facts<'_>, node: NodeId) -> Vec<Pulse> {
        let level = facts.options.speaks.min(facts.releases.of(node).newest);
        let mut pulses = Vec::new();
        let note = FolderNote { loaded: self.start.files.on_offer(), set_aside: self.set_aside };
        if level.has(Feature::KeptReports) && note != FolderNote::default() {
            pulses.push(Pulse::Folder(note));
        }
        if level.has(Feature::OutsiderReports) && facts.bootstrap().is_some() {
            let outsiders = self.situation(facts).outsiders();
            if !outsiders.is_empty() {
                pulses.push(Pulse::Outsiders(outsiders));
            }
        }
        if level.has(Feature::SideClaims) && !facts.view.is_up(node) {
            pulses.extend(self.succession.side_claim(facts).map(|claim| Pulse::Side(Box::new(claim))));
        }
        let loaded = self.start.peers.loaded(facts.now, node.slot);
        let guarded = loaded.filter(|(_, life)| *life == any_process(node.slot) || level.has(Feature::SideClaims));
        if self.succession.is_claim_needed(facts, node, guarded.map(|(cluster, _)| cluster)) {
            pulses.extend(self.claim_for(facts, node));
        }
        let Some(standing) = self.majority.standing(facts) else { return pulses };
        // A process that loads hears nothing, so it may not know the release of `node`. But a promise shows that all
        // releases know promises.
        if level.has(Feature::Promises) || standing.activity == Activity::Loading && standing.is_holder() {
            pulses.push(Pulse::Standing(standing));
        }
        if level.has(Feature::HearingReports) {
            pulses.push(Pulse::Hearing(self.hearing(facts)));
        }
        pulses
    }

    /// What `node` should know about the origin of this process's data; `None` if both are nodes of one cluster.
    pub(crate) fn claim_for(&self, facts: &Facts<'_>, node: NodeId) -> Option<Pulse> {
        let level = facts.options.speaks.min(facts.releases.of(node).newest);
        let has_news = facts.member().is_some() || self.succession.loaded.is_some();
        if !level.has(Feature::Succession) || !has_news || facts.view.is_registered(node) && facts.is_registered() {
            return None;
        }
        Some(Pulse::Claim(Box::new(self.succession.claim(facts))))
    }

    /// The processes that must hear from this one while it has ended and loads its files; `None` if none must.
    pub(crate) fn loading_listeners(&self, facts: &Facts<'_>) -> Option<&BTreeSet<NodeId>> {
        self.majority.loading_listeners(facts)
    }

    /// Whether this process tells the others that it is a member without a leader.
    pub(crate) fn is_leaderless(&self, facts: &Facts<'_>) -> bool {
        self.majority.standing(facts).is_some_and(|standing| standing.activity == Activity::Leaderless)
    }

    fn hearing(&self, facts: &Facts<'_>) -> Hearing {
        self.majority.hearing(facts, &self.start.peers, self.revivals.in_memory().next().is_some())
    }

    /// The processes that some node hears, and that have copies in memory which no cluster with a leader uses.
    fn survivors(&self, now: Instant) -> SlotSet {
        self.majority.standings.links.known_survivors(now)
    }
}

// ---- entering and leaving a cluster ---------------------------------------------------------------------------------

impl Recovery {
    /// Handles the passing of time, before Raft and the bootstrap do.
    pub(crate) fn handle_timeout(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.revivals.propose(facts, self.journals.clock_ms(facts.now), self.survivors(facts.now), out);
        if let Some(bootstrap) = facts.bootstrap() {
            out.push(self.majority.advise(facts, bootstrap, self.hearing(facts).survivors));
        }
    }

    /// Notes that the log has taken the `command` of an [`Action::Propose`] at `index`.
    pub(crate) fn handle_proposed(&mut self, now: Instant, command: &Command, index: LogIndex) {
        self.revivals.handle_proposed(now, command, index);
    }

    /// Moves towards the next founding, or disposes of the files of the last one.
    pub(crate) fn advance_founding(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if self.gives_up_files && facts.bootstrap().is_some() {
            self.give_up_files(out);
        }
        self.majority.advance(facts, out);
        self.succession.advance(facts, out);
        if !facts.options.keeps || facts.now < self.start.looks_at {
            return;
        }
        self.start.looks_at = facts.now + LOOK_EVERY;
        let Start { files, peers, wait, .. } = &mut self.start;
        wait.advance(&Situation { facts, files, peers, majority: &self.majority, succession: &self.succession }, out);
        let may_be_forgotten = files.may_be_forgotten(&facts.view, self.journals.recorded_by(&facts.view));
        if may_be_forgotten {
            self.journals.ask_for_round(facts);
        }
        files.maybe_release(facts, &self.disk.report, may_be_forgotten, out);
        self.maybe_start_over(facts, out);
    }

    /// Whether this process, which knows no cluster, may follow `node` into this `generation` of `cluster`.
    pub(crate) fn may_join(&self, facts: &Facts<'_>, node: NodeId, cluster: ClusterId, generation: Generation) -> bool {
        requires(Rule::FilesYieldOnlyToSuccessors, self.succession.may_join(facts, node, cluster, generation))
    }

    /// Whether this member may follow `node` into a later `generation`. Only the survivors that a recovery has named get a
    /// message that `is_raft`.
    pub(crate) fn may_follow(
        &mut self,
        facts: &Facts<'_>,
        node: NodeId,
        generation: Generation,
        is_raft: bool,
    ) -> bool {
        // An election must not pass for the end of this generation. A named survivor has been without a leader already.
        let has_waited = requires(Rule::MembersAwaitTheirLeader, self.majority.has_awaited_absent(facts.now));
        self.succession.may_follow(facts, node, generation, is_raft, has_waited)
    }

    /// Whether this member has to leave before its shards get a view, because its files must not be given up.
    pub(crate) fn has_joined_rival(&self, facts: &Facts<'_>) -> bool {
        forbids(Rule::LateJoinersJudgeTheFounding, self.succession.has_joined_rival(facts))
    }

    /// Whether this member's leader must not let `node` in, which knows no cluster.
    pub(crate) fn keeps_out(&self, facts: &Facts<'_>, node: NodeId) -> bool {
        // The leader would add and drop a process that refuses as a learner, again and again.
        forbids(Rule::FilesYieldOnlyToSuccessors, self.succession.is_refused_by(facts, node))
            || forbids(Rule::ForcedSidesAdmitNoEmptyNode, self.succession.may_belong_to_rival(node))
    }

    /// Notes that this process is a founder of `cluster`.
    pub(crate) const fn handle_founding(&mut self, cluster: ClusterId) {
        self.start.founded = cluster;
        self.start.began_empty = false;
    }

    fn is_founder(&self, view: &ViewFacts<'_>) -> bool {
        self.start.founded == view.cluster
    }

    /// Leaves a cluster that can't serve again, and takes this node's copies to the next founding.
    fn maybe_start_over(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        let Start { files, peers, starts_over_at, .. } = &self.start;
        let may_leave = !facts.is_stopping && facts.now >= *starts_over_at && is_enforced(Rule::StragglersStartOver);
        if !may_leave || !start_over::is_due(facts, peers, &self.majority, files, &self.succession) {
            return;
        }
        if files.is_rejoining() || !facts.view.is_founded() {
            // The node isn't registered yet, so the copies that count are still those in its files.
            return self.leave_cluster(facts, out);
        }
        self.start.starts_over_at = facts.now + STARTS_OVER_EVERY;
        let uses_journal = facts.has_journal() && facts.view.level.has(Feature::Journals);
        out.push(Action::Host(if uses_journal { HostAction::OfferMemory } else { HostAction::KeepAndReload }));
    }

    /// Leaves a cluster in which this process holds no data, to look for another one.
    pub(crate) fn leave_cluster(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        if !self.start.files.has_to_reload() {
            return out.push(Action::StartAnew);
        }
        self.majority.begin_loading(facts, &self.start.peers);
        out.push(Action::FallSilent);
        if !facts.is_stopping {
            out.push(Action::Host(HostAction::Reload));
        }
    }

    /// Ends this process's part in its cluster. Returns the offer for its kept file; `None` if none of its data counts.
    pub(crate) fn handle_end(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) -> Option<Offer> {
        let recorded = facts.member().and_then(|member| Recorded::of(member, facts.options));
        if recorded.is_some() {
            self.start.files.make_way_for_kept_file(out);
        }
        if let Some(member) = facts.member()
            && facts.has_journal()
            && !facts.is_stopping
        {
            self.start.survived = Some(Survived {
                cluster: member.cluster,
                origin: member.state.origin().cloned().unwrap_or_default(),
                run: facts.promise().run,
                force: member.state.force(),
                last_sets: recorded.as_ref().and_then(|recorded| recorded.last_sets.clone()),
                current_at: self.journals.current_moment(facts),
            });
            self.majority.begin_loading(facts, &self.start.peers);
        }
        if is_enforced(Rule::NoAcksWhileKeeping) {
            out.push(Action::FallSilent);
        }
        self.start.ended_at_level = recorded.as_ref().map_or(Level::FIRST, |recorded| recorded.level);
        recorded.map(|recorded| recorded.offer)
    }

    /// What this process reports to the first leader about its kept file.
    pub(crate) const fn kept_report(&self) -> &Arc<Report> {
        self.start.files.kept_report()
    }

    /// What it reports about its journal; `None` without one.
    pub(crate) fn journal_report(&self) -> Option<&Arc<JournalReport>> {
        self.start.files.journal_report()
    }

    /// The last force that its journal has recorded.
    pub(crate) fn loaded_force(&self) -> Option<Force> {
        self.succession.loaded.as_ref()?.force
    }

    /// What an operator's `init --force` depends on.
    pub(crate) fn known_files(&self, now: Instant) -> KnownFiles {
        let Start { files, peers, .. } = &self.start;
        KnownFiles { has_data: files.has_data(), outsiders: files.outsiders().union(peers.outsiders(now)) }
    }

    /// Whether the kept file waits to be deleted until enough nodes have its data.
    pub(crate) const fn awaits_deletion(&self) -> bool {
        self.start.files.awaits_deletion()
    }

    /// The standings of all processes, for the leader.
    pub(crate) const fn standings(&self) -> &Arc<Standings> {
        &self.majority.standings
    }
}

// ---- views ----------------------------------------------------------------------------------------------------------

impl Recovery {
    /// Takes the member's state before a view is made of it. `facts` still has the old view.
    pub(crate) fn prepare_view(&mut self, facts: &Facts<'_>) {
        self.note_doubts(facts);
        if let Some(member) = facts.member() {
            self.revivals.note_state(facts, member.state);
        }
    }

    /// Notes whether the next view may continue a partition without the last writes that the present one has seen.
    fn note_doubts(&mut self, facts: &Facts<'_>) {
        let view = &facts.view;
        match facts.member() {
            _ if !view.is_founded() => {}
            Some(member) if member.cluster == view.cluster && member.generation == view.generation => {
                if !forbids(Rule::RevivalsCastDoubt, member.state.revived() != view.revived) {
                    return;
                }
                for (_, revival) in revivals_between(view.revived, member.state.revived()) {
                    let since = self.revivals.unserved_since(revival.partition).unwrap_or(facts.now);
                    self.doubts.note_partition(revival.partition, since);
                }
            }
            _ => self.doubts.note_cluster(facts.now),
        }
    }

    /// Handles the view that has replaced `before`. The shards must get it only after these actions: once they
    /// acknowledge a write in a new cluster, the old kept file must not look current any more.
    pub(crate) fn handle_view(&mut self, facts: &Facts<'_>, before: &ViewFacts<'_>, out: &mut Vec<Action>) {
        let view = &facts.view;
        self.journals.durability.note_view(facts, before, facts.journals_behind());
        self.journals.new_copies.note_view(facts.now, view, before);
        self.journals.note_view(facts.now);
        self.revivals.log_revivals(view, before, out);
        if let Some(member) = facts.member()
            && view.is_founded()
        {
            if !self.start.files.has_known_cluster() {
                self.start.began_empty = self.is_founder(view) && !view.goes_on && view.level.has(Feature::Journals);
                out.extend(loss_at_founding(facts, member).map(|event| Action::Log(Event::Journal(event))));
            }
            // The first leader has left this founder's files out, because an operator has chosen those of a rival.
            let is_left_out = facts.is_registered()
                && member.state.origin().is_some_and(|origin| !origin.taken.contains(view.me.slot));
            let has_lost_choice = is_left_out && !self.start.files.has_known_cluster() && !self.rivals().is_empty();
            if forbids(Rule::GivenUpFilesAreSetAside, has_lost_choice) {
                self.start.files.give_up(out);
            }
            self.start.files.handle_view(view, member, out);
            self.succession.handle_founded();
        }
    }

    /// See [`View::carried`](crate::node::View::carried).
    pub(crate) fn carried(&self) -> PartitionSet {
        let is_kept = is_enforced(Rule::SurvivorsKeepTheirCopies);
        if is_kept { self.revivals.in_memory().collect() } else { PartitionSet::default() }
    }

    /// See [`View::awaited`](crate::node::View::awaited).
    pub(crate) fn awaited(&self, state: &ControlState) -> PartitionSet {
        self.revivals.awaited(state)
    }

    /// See [`View::is_left_out`](crate::node::View::is_left_out).
    pub(crate) const fn is_left_out(&self) -> bool {
        self.outages.is_left_out
    }

    /// See [`View::readers`](crate::node::View::readers).
    pub(crate) const fn readers(&self) -> Option<&Arc<Readers>> {
        self.readers.readers.as_ref()
    }

    /// The copies that this process has loaded with its journal, until their files are disposed of.
    pub(crate) fn holdings(&self) -> Option<&Holdings> {
        self.start.files.holdings()
    }

    /// The level of the cluster when this process ended.
    pub(crate) const fn ended_at_level(&self) -> Level {
        self.start.ended_at_level
    }
}

/// What a founding from journals has lost, if this process has taken part in it.
fn loss_at_founding(facts: &Facts<'_>, member: &MemberFacts<'_>) -> Option<JournalEvent> {
    let origin = member.state.origin()?;
    if !origin.may_lack_writes || !facts.is_registered() {
        return None;
    }
    let age_ms = origin.complete_until_ms.map_or(0, |until_ms| facts.unix_ms(facts.now).saturating_sub(until_ms));
    Some(JournalEvent::Restored { complete_until_ms: origin.complete_until_ms, age: Duration::from_millis(age_ms) })
}

// ---- in a cluster, and during an outage -----------------------------------------------------------------------------

impl Recovery {
    /// Begins, updates or ends degraded reads from loaded copies.
    pub(crate) fn advance_reads(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.readers.advance(facts, &self.majority, self.start.files.holdings(), out);
    }

    /// Notices that an outage begins or ends.
    pub(crate) fn advance_outage(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.outages.advance(facts, &self.start.peers, &self.majority, out);
    }

    /// Takes the status that an [`Action::FetchStatus`] has asked for.
    pub(crate) fn handle_status(&mut self, facts: &Facts<'_>, status: &ClusterStatus, out: &mut Vec<Action>) {
        self.outages.handle_status(status, &self.journal_status(facts), self.succession.rivals(), out);
    }

    /// Watches this node's journal. A few times a second, it asks about the other journals, and looks for the copies of
    /// partitions without a primary.
    pub(crate) fn advance_journals(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.disk.advance(facts, out);
        let view = &facts.view;
        let Some(member) = facts.member() else { return };
        if !view.is_founded() || !view.level.has(Feature::Journals) {
            return;
        }
        if self.journals.cluster != view.cluster {
            self.begin_watching(facts, member);
        }
        if !self.journals.knows_journals(facts) {
            self.revivals.waiting = None;
            return self.journals.forget_answers();
        }
        self.journals.note_applied(facts);
        if self.journals.is_question_due(facts.now) {
            self.journals.ask(facts, out);
            self.journals.note_disks(facts, self.disk_note(facts));
            self.journals.new_copies.note_behind(facts.now, self.revivals.reported_behind(view));
            let survivors = self.survivors(facts.now);
            self.revivals.advance(facts, &self.disk, self.start.files.has_abandoned_writes(), survivors, out);
        }
    }

    fn begin_watching(&mut self, facts: &Facts<'_>, member: &MemberFacts<'_>) {
        let view = &facts.view;
        let files = &self.start.files;
        let clock_ms = member.state.origin().map_or(0, |origin| origin.clock_ms).max(files.clock_ms_in(view.cluster));
        self.journals = JournalWatch::new(facts, clock_ms, self.is_founder(view));
        self.record = JournalRecord::default();
        self.disk.at_founding = None;
        if self.is_founder(view) && files.journal_report().is_some() {
            let is_on_disk = |partition: &PartitionId| self.start.began_empty || files.is_journaled(*partition);
            self.disk.at_founding = Some((facts.now, view.in_sync_here().filter(is_on_disk).collect()));
        }
    }
}

// ---- clients that wait for the disks --------------------------------------------------------------------------------

impl Recovery {
    /// Which writes are confirmed now.
    pub(crate) fn confirmations(&self, facts: &Facts<'_>) -> Confirmations {
        let disks = self.journals.disks(facts, self.disk_note(facts));
        let waiting = self.revivals.long_unserved(facts.now);
        Confirmations::new(facts.view.table, &self.journals.durability, disks, &self.doubts, waiting)
    }

    pub(crate) fn advance_sync_rounds(&mut self, facts: &Facts<'_>, out: &mut Vec<Action>) {
        self.journals.advance_rounds(facts, &self.disk, out);
    }

    pub(crate) const fn sync_rounds(&self) -> &SyncRounds {
        &self.journals.rounds
    }

    pub(crate) const fn sync_rounds_mut(&mut self) -> &mut SyncRounds {
        &mut self.journals.rounds
    }
}

// ---- rolling restarts -----------------------------------------------------------------------------------------------

impl Recovery {
    /// Notes when this process has all its copies on its disk, for `/readyz/copies`.
    ///
    /// Only a process that has joined a running cluster waits, and only once. After a power cut or a death, all nodes
    /// get new copies at the same time, and a load balancer would be left without a node.
    pub(crate) fn advance_readiness(&mut self, facts: &Facts<'_>) {
        if !facts.view.filled || forbids(Rule::ReadinessOutlastsNewCopies, self.has_passed_disk_wait) {
            return;
        }
        let is_exempt = forbids(Rule::FoundersAwaitNoDisk, self.is_founder(&facts.view));
        let awaited = self.awaited_copies(facts, facts.me().slot, self.disk_note(facts).as_ref());
        self.has_passed_disk_wait = is_exempt || requires(Rule::ReadinessAwaitsTheDisk, awaited == 0);
    }

    pub(crate) const fn has_passed_disk_wait(&self) -> bool {
        self.has_passed_disk_wait
    }

    /// The nodes that are up, and whose journals have yet to write some of their copies.
    fn awaited_disks(&self, facts: &Facts<'_>) -> Vec<AwaitedDisk> {
        let own = self.disk_note(facts);
        let mut disks = Vec::new();
        for slot in facts.view.up.iter() {
            let copies = self.awaited_copies(facts, slot, own.as_ref());
            if forbids(Rule::FullStatusAwaitsDisks, copies > 0) {
                disks.push(AwaitedDisk::new(facts.options.name(slot).to_owned(), copies as u32));
            }
        }
        disks
    }

    fn awaited_copies(&self, facts: &Facts<'_>, slot: Slot, own: Option<&DiskNote>) -> usize {
        let has_journals = self.journals.cluster == facts.view.cluster && self.journals.knows_journals(facts);
        let has_failed = slot == facts.me().slot && self.disk.report.trouble.is_some();
        if has_journals && !has_failed { self.journals.awaited_copies(facts, slot, own) } else { 0 }
    }
}

// ---- operators ------------------------------------------------------------------------------------------------------

impl Recovery {
    /// The plan and the command for `accept-loss`; `None` unless this node leads a cluster with journals, in which some
    /// partitions have no primary. One without any copy begins empty on the node that `server_of` names.
    pub(crate) fn plan_accepted_loss(
        &self,
        facts: &Facts<'_>,
        server_of: impl Fn(PartitionId) -> Slot,
    ) -> Option<Result<(AdminReport, Command), Error>> {
        if !facts.view.is_leader() || !self.journals.knows_journals(facts) {
            return None;
        }
        self.revivals.plan_accepted_loss(facts, self.survivors(facts.now), server_of)
    }

    /// All clusters that claim these nodes, this process's own first. Empty if there is only one.
    pub(crate) fn rivals(&self) -> &[RivalCluster] {
        self.succession.rivals()
    }

    /// Gives up this process's data for a rival, unless this is a `dry_run`. Returns the plan; `None` if
    /// `init --force --without` these nodes doesn't mean that here.
    pub(crate) fn give_way(
        &mut self,
        facts: &Facts<'_>,
        without: &[String],
        dry_run: bool,
        out: &mut Vec<Action>,
    ) -> Option<AdminReport> {
        if matches!(facts.phase, Phase::Ended) {
            return None;
        }
        let plan = self.succession.plan_giving_way(facts, without)?;
        if dry_run {
            return Some(plan);
        }
        self.succession.give_way(facts);
        if facts.options.keeps {
            // Only loaded files can be set aside, so the running journal has to end first.
            self.gives_up_files = true;
            self.revivals = Revivals::default();
            self.majority.begin_loading(facts, &self.start.peers);
            out.extend([Action::FallSilent, Action::Host(HostAction::Reload)]);
        } else {
            out.push(Action::StartAnew);
        }
        Some(plan)
    }

    /// Sets the loaded files aside, and forgets all that came from them.
    fn give_up_files(&mut self, out: &mut Vec<Action>) {
        self.gives_up_files = false;
        self.start.files.give_up(out);
        self.succession.forget_files();
        self.revivals = Revivals::default();
        self.majority.loaded_run = RecordedRun::default();
        self.start.void_promise = self.disk.report.promise;
        self.handle_disk(self.disk.report.clone());
    }

    /// What the founding waits for, and the files that nodes have set aside. `of_leader` is the first leader's reason.
    pub(crate) fn kept_status(&self, facts: &Facts<'_>, of_leader: Option<WaitReason>) -> KeptStatus {
        self.situation(facts).status(of_leader, self.set_aside)
    }

    fn situation<'a>(&'a self, facts: &'a Facts<'a>) -> Situation<'a> {
        Situation {
            facts,
            files: &self.start.files,
            peers: &self.start.peers,
            majority: &self.majority,
            succession: &self.succession,
        }
    }

    /// The journals of all nodes, the partitions that wait for one, and what the cluster has lost.
    pub(crate) fn journal_status(&self, facts: &Facts<'_>) -> JournalStatus {
        let Facts { now, ref view, .. } = *facts;
        let behind_ms = |until: Instant| (until > Instant::ZERO).then(|| now.since(until).as_millis() as u64 + 1);
        let confirmations = self.confirmations(facts);
        let mut status = JournalStatus::default();
        status.behind_ms = confirmations.behind_ms(now);
        if !confirmations.disks.nodes.is_empty() {
            let in_doubt_at = confirmations.in_doubt_at(&SyncScope::Served);
            status.in_doubt_ms = in_doubt_at.map(|at| now.since(at).as_millis() as u64);
        }
        let mut disks = confirmations.disks;
        disks.nodes.sort_by_key(|disk| disk.slot);
        for disk in disks.nodes {
            let mut node = NodeJournal::new(facts.options.name(disk.slot).to_owned());
            node.bytes = disk.note.bytes;
            node.is_rewriting = disk.note.is_rewriting;
            node.trouble = disk.note.trouble;
            node.behind_ms = behind_ms(disk.until);
            node.lost_partitions = disk.note.lost_partitions;
            node.has_newer_files = self.revivals.has_newer_files(view, disk.slot);
            if disk.slot == view.me.slot {
                node.activity = self.disk.report.activity;
            }
            status.nodes.push(node);
        }
        status.awaited_disks = self.awaited_disks(facts);
        status.majority_suffices = self.majority.does_majority_suffice(facts);
        status.is_resuming = self.majority.is_resuming(now);
        self.revivals.add_to_status(view, &mut status);
        let Some(member) = facts.member().filter(|member| member.state.settings().is_some()) else { return status };
        match member.state.origin() {
            Some(origin) if origin.may_lack_writes => {
                // A partition that has waited may have continued with older data than the others.
                let revived = view.revived.values().map(|(_, revival)| revival.complete_until_ms);
                status.loss_at_start = Some(LossAtStart::new(revived.fold(origin.complete_until_ms, Option::min)));
            }
            _ => status.has_lost_nothing = view.generation == Generation::ZERO && member.is_lossless(),
        }
        status
    }
}
