//! Connects [`Recovery`] with the rest of the control core: lends it the facts, and carries out its actions. Nothing is
//! decided here.

use jumpgate_types::api::{JournalStatus, KeptStatus, RivalCluster};
use jumpgate_types::base::{Instant, Options};

use super::departure::Departure;
use super::{ControlCore, Phase};
use crate::control::Releases;
use crate::journal::{Briefing, DiskReport, Files};
use crate::keep::{FileName, Folder, KeptData, Offer};
use crate::node::{ControlOutput, View};
use crate::recovery::{self, Action, Confirmations, Facts, HostAction, Recovery, SetAside};

impl ControlCore {
    /// Tells what this process has found in its folder. Call it before the process finds a cluster, or when a
    /// [`HostAction`] says so.
    pub fn handle_folder(&mut self, now: Instant, folder: Folder) {
        self.recovery.handle_folder(folder);
        self.resume_after_loading(now);
    }

    /// Like [`ControlCore::handle_folder`], for a process with a journal.
    pub fn handle_files(&mut self, now: Instant, files: Files) {
        self.recovery.handle_files(now, files, &self.view.carried);
        self.resume_after_loading(now);
    }

    fn resume_after_loading(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Ended) && self.departure.is_none() {
            self.start_anew(now);
            self.advance(now);
        }
    }

    /// Like [`ControlCore::handle_folder`] at the start, for a folder with at most one file of format 1.
    pub fn handle_kept(&mut self, data: KeptData) {
        let read = (data != KeptData::Nothing).then_some(FileName::Kept);
        self.recovery.handle_folder(Folder { report: data.into(), read, ..Folder::default() });
    }

    /// Tells which files of this node are set aside.
    pub const fn handle_set_aside(&mut self, set_aside: SetAside) {
        self.recovery.handle_set_aside(set_aside);
    }

    /// Notes the state of this node's journal.
    pub fn handle_disk(&mut self, report: DiskReport) {
        self.recovery.handle_disk(report);
    }

    /// Ends this process, and returns the offer for its kept file, or `None` if none of its data counts. From now on
    /// the node is silent, so every later decision or acknowledgement is made without its copies. The view keeps the
    /// level for the file.
    pub fn handle_end(&mut self, now: Instant) -> Option<Offer> {
        let offer = self.with_recovery(now, Recovery::handle_end);
        self.advance(now);
        offer
    }

    /// Takes the next order for the process. Take all orders before [`ControlCore::poll_output`].
    pub fn poll_action(&mut self) -> Option<HostAction> {
        self.actions.pop_front()
    }

    /// What this node's journal should know. The shards must have its view before the journal gets it.
    pub fn briefing(&mut self, now: Instant) -> Briefing {
        self.with_recovery(now, |recovery, facts, _| recovery.briefing(facts))
    }

    /// What the founding waits for, and the files that nodes have set aside.
    #[must_use]
    pub fn kept_status(&self, now: Instant) -> KeptStatus {
        self.recovery.kept_status(&self.facts(now), self.member().and_then(|member| member.founding_waits()))
    }

    /// All clusters that claim these nodes, this process's own first. Empty if there is only one.
    #[must_use]
    pub fn rivals(&self) -> &[RivalCluster] {
        self.recovery.rivals()
    }

    /// The journals of all nodes, the partitions that wait for one, and what the cluster has lost.
    #[must_use]
    pub fn journal_status(&self, now: Instant) -> JournalStatus {
        self.recovery.journal_status(&self.facts(now))
    }

    /// Whether this process has had all its copies on its disk, or has had them in memory and needn't wait for a disk.
    /// It never turns false again.
    #[must_use]
    pub const fn has_passed_disk_wait(&self) -> bool {
        self.recovery.has_passed_disk_wait()
    }

    /// Which writes are confirmed now. Clients that wait for the disks judge their requests by this.
    #[must_use]
    pub fn confirmations(&self, now: Instant) -> Confirmations {
        self.recovery.confirmations(&self.facts(now))
    }

    /// Notes that a client has waited for the disks `since` this instant. Repeat that whenever new
    /// [confirmations](Self::confirmations) don't satisfy it.
    pub fn handle_sync_waiter(&mut self, now: Instant, since: Instant) {
        self.recovery.sync_rounds_mut().handle_waiter(since);
        self.advance(now);
    }

    /// Whether this node's round of syncs awaits answers. Further clients needn't be reported until it ends.
    #[must_use]
    pub const fn has_sync_round(&self) -> bool {
        self.recovery.sync_rounds().is_under_way()
    }

    /// Whether clients of any node wait for this one. Then the caller should look for news after each input, and should
    /// call [`Self::handle_timeout`] after each new checkpoint.
    #[must_use]
    pub const fn has_sync_work(&self) -> bool {
        self.recovery.sync_rounds().has_work()
    }

    /// Whether the journal needs a new [briefing](Self::briefing) at once. Returns true once for each change.
    pub fn take_news_for_journal(&mut self) -> bool {
        self.recovery.sync_rounds_mut().take_news_for_journal()
    }

    /// Whether the waiting clients need new [confirmations](Self::confirmations). Returns true once for each change.
    pub fn take_news_for_clients(&mut self) -> bool {
        self.recovery.sync_rounds_mut().take_news_for_clients()
    }

    pub(super) fn facts(&self, now: Instant) -> Facts<'_> {
        facts(now, &self.options, &self.releases, &self.phase, &self.view, self.departure.as_ref())
    }

    /// Makes one call of [`Recovery`], and carries out its actions.
    pub(super) fn with_recovery<T>(
        &mut self,
        now: Instant,
        call: impl FnOnce(&mut Recovery, &Facts<'_>, &mut Vec<Action>) -> T,
    ) -> T {
        let facts = facts(now, &self.options, &self.releases, &self.phase, &self.view, self.departure.as_ref());
        let mut actions = Vec::new();
        let result = call(&mut self.recovery, &facts, &mut actions);
        for action in actions {
            self.carry_out(now, action);
        }
        result
    }

    fn carry_out(&mut self, now: Instant, action: Action) {
        match (action, &mut self.phase) {
            (Action::Send { to, message }, _) => {
                self.outputs.push_back(ControlOutput::Stream { to, message: message.into() });
            }
            (Action::Host(order), _) => self.actions.push_back(order),
            (Action::Log(event), _) => self.outputs.push_back(ControlOutput::Event(event.into())),
            (Action::PublishView, _) => self.is_view_outdated = true,
            (Action::Announce, _) => self.tells_levels_at = now,
            (Action::FetchStatus, _) => {
                let status = self.status(now);
                self.with_recovery(now, |recovery, facts, out| recovery.handle_status(facts, &status, out));
            }
            (Action::FallSilent, _) => self.fall_silent(),
            (Action::StartAnew, _) => self.start_anew(now),
            (Action::Propose(command), Phase::Member(member)) => {
                if let Some(index) = member.propose(now, &command) {
                    self.recovery.handle_proposed(now, &command, index);
                }
            }
            (Action::NotePromises { promises, group, may_leave_out }, Phase::Bootstrapping(bootstrap)) => {
                bootstrap.note_promises(promises, group, may_leave_out);
            }
            (Action::HoldFoundingFor(slots), Phase::Bootstrapping(bootstrap)) => bootstrap.hold_for(slots),
            (Action::FoundWithout(slots), Phase::Bootstrapping(bootstrap)) => bootstrap.force(now, slots),
            // These concern a phase that the process has left.
            (
                Action::Propose(_) | Action::NotePromises { .. } | Action::HoldFoundingFor(_) | Action::FoundWithout(_),
                _,
            ) => {}
        }
    }
}

/// Borrows single fields of the core, so that its [`Recovery`] can change meanwhile.
fn facts<'a>(
    now: Instant,
    options: &'a Options,
    releases: &'a Releases,
    phase: &'a Phase,
    view: &'a View,
    departure: Option<&Departure>,
) -> Facts<'a> {
    let phase = match phase {
        Phase::Bootstrapping(bootstrap) => recovery::Phase::Bootstrapping(bootstrap),
        Phase::Member(member) => recovery::Phase::Member(member.facts()),
        Phase::Ended => recovery::Phase::Ended,
    };
    let is_about_to_keep = departure.is_some_and(Departure::is_about_to_keep);
    Facts { now, options, releases, phase, view: view.facts(now), is_stopping: departure.is_some(), is_about_to_keep }
}
