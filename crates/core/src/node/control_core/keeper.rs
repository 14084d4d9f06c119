//! The keeper: decides when the kept file and the journal files that a node has loaded are deleted or set aside. It also
//! says what a node with files waits for, and when the survivors of a lost majority start over with their files.
//!
//! ```text
//! loaded ─┬─ the cluster continues with it and lacks nothing ─▶ used ─┬─ enough nodes have its data ─▶ deleted
//!         ├─ the node joins the very cluster that it left ────────────┤
//!         │                                                           └─ a partition is lost first ─┐
//!         └─ anything else ─────────────────────────────────────────────────────────────────────────┴─▶ set aside
//! ```
//!
//! A journal's earlier files share the fate of the kept file, with one difference. If the cluster comes from them, they
//! stay until the new journal has replaced them on a disk, and for as long as they have a partition that the cluster has
//! lost. If the cluster may have given up some of their data, they are *suspect*, and are then set aside, not deleted.
//!
//! Invariants:
//! - No file is overwritten, and no file is deleted for any other reason.
//! - Before a node acknowledges anything in another cluster, its file is no longer [`FileName::Kept`].

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{KeptStatus, SetAsideStatus};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    ClusterId, Generation, Incarnation, Instant, Level, LogIndex, NodeId, PartitionId, PartitionRecord, Slot, SlotSet,
};

use super::{ControlCore, ControlOutput, HostAction, Phase};
use crate::control::{LastSets, Origin};
use crate::founding::Announcement;
use crate::journal::{Fate, Files, Holdings, JournalReport, LOST_MS_MAX, Moment, RecordedRun};
use crate::keep::{FileName, Folder, KeptData, Offer, Report};
use crate::node::member::Member;
use crate::node::message::{FolderNote, SetAside};
use crate::node::{ControlEvent, JournalEvent, KeptEvent, View};
use crate::placement::PartitionSet;
use crate::raft::Membership;

/// How often files and peers are checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Older announcements are ignored. A process without a cluster sends twenty in this time.
const ANNOUNCED_FOR: Duration = Duration::from_secs(1);
/// Older notes are ignored. Members repeat theirs every two seconds.
const NOTED_FOR: Duration = Duration::from_secs(5);
/// How long a process waits to hear from configured nodes that weren't part of its files' cluster. If they run, they
/// take part in the founding.
const OUTSIDERS_AWAITED_FOR: Duration = Duration::from_millis(300);
/// How long a process with a file waits for other nodes before it logs the reason.
const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(3);
/// For so long, silent nodes are taken to be starting, and an operator isn't told how to go on without them.
const START_AWAITED_FOR: Duration = Duration::from_secs(30);
/// How often a node tries again to start over if its folder has no room for a kept file.
const STARTS_OVER_EVERY: Duration = Duration::from_secs(10);

/// How long survivors that may have every write try to go on without the restarted nodes, before they start over.
const OUTLASTING_AWAITED_FOR: Duration = Duration::from_secs(3);

/// The state of a node's files, and what the node knows about the files of other nodes.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    /// What this node tells the first leader about its kept file.
    report: Arc<Report>,
    /// The file that the report is about, under its present name.
    file: Option<FileName>,
    /// Whether an older file is there as [`FileName::Used`].
    has_older: bool,
    journal: Option<JournalFiles>,
    /// The age of the kept file when it was loaded.
    age: Duration,
    file_state: FileState,
    /// When the process began to look for a cluster with these files.
    since: Option<Instant>,
    looks_at: Instant,
    starts_over_at: Instant,
    ended_at_level: Level,
    /// The last logged reason for waiting.
    logged: Option<KeptEvent>,
    /// See [`Folder::foreign`].
    foreign: Vec<String>,
    /// The cluster that this process has founded, and whether it began new and empty with a journal.
    founded: (ClusterId, bool),
    /// What this process knew when it left its cluster to offer its memory.
    survived: Option<Survived>,
    set_aside: SetAside,
    /// Whether the loaded files are known to have writes that the cluster has gone on without.
    has_newer_files: bool,
    announced: BTreeMap<Slot, Announced>,
    notes: BTreeMap<Slot, (FolderNote, Instant)>,
}

/// What a node with a journal has loaded.
#[derive(Debug)]
struct JournalFiles {
    /// See [`Files::journal`].
    id: u64,
    report: Arc<JournalReport>,
    /// What to do with the files of earlier journals; `None` if there are none.
    fate: Option<Fate>,
    /// The files' last cluster, and that cluster's clock at their last checkpoint.
    clock: (ClusterId, u64),
    /// Whether the files are set aside once they are replaced.
    are_suspect: bool,
    /// See [`Files::run`] and [`Files::journaled`].
    run: RecordedRun,
    journaled: PartitionSet,
}

/// What a survivor knows about its copies in memory, even if its journal has recorded nothing.
#[derive(Debug)]
struct Survived {
    cluster: ClusterId,
    origin: Origin,
    run: u64,
    last_sets: Option<LastSets>,
    /// Its in-sync copies have every write from before this moment.
    current_at: Option<Moment>,
}

impl Survived {
    /// Adds this knowledge to what was loaded.
    fn complete(mut self, files: &mut Files) {
        let Some(holdings) = files.report.holdings.as_mut().filter(|it| it.cluster() == self.cluster) else { return };
        // The journal has followed the time of day, which may have been set since this process started.
        if let Some((current, recorded)) = self.current_at.as_mut().zip(holdings.newest) {
            current.unix_ms = (recorded.unix_ms + current.clock_ms).saturating_sub(recorded.clock_ms);
        }
        let (slot, holders) = (holdings.state.offer.life.slot, &holdings.state.offer.holders);
        let in_sync = holdings.copies.iter_mut().zip(holders).filter(|(_, holders)| holders.in_sync.contains(slot));
        for copy in in_sync.filter_map(|(copy, _)| copy.as_mut()).filter(|copy| copy.cluster == self.cluster) {
            copy.checkpoint = copy.checkpoint.max(self.current_at);
        }
        (holdings.newest, holdings.state.origin) = (holdings.newest.max(self.current_at), self.origin);
        files.run.number = self.run;
        holdings.evidence.last_sets = self.last_sets;
    }
}

/// How far the decision about the loaded files has come.
#[derive(Clone, Copy, Debug, Default)]
enum FileState {
    /// No founded cluster is known yet, so the files may still take part in a founding.
    #[default]
    Offered,
    /// The node joins the cluster that it left, and isn't registered yet.
    Rejoining,
    /// The cluster has had the files' data since the log entry `since`. The log has been searched for accepted losses
    /// up to the entry `checked`.
    Continued { generation: Generation, since: LogIndex, checked: LogIndex },
    /// The files are deleted or set aside, or there were none.
    Decided,
}

/// The last announcement from a slot.
#[derive(Clone, Copy, Debug)]
struct Announced {
    node: NodeId,
    announcement: Announcement,
    is_member: bool,
    since: Instant,
    at: Instant,
}

impl Keeper {
    /// Begins anew with a folder that was just loaded.
    fn take_folder(&mut self, Folder { report, read, has_used, age, foreign }: Folder) {
        let has_older = has_used && read != Some(FileName::Used);
        let set_aside = self.set_aside;
        *self = Self { report: Arc::new(report), file: read, has_older, age, foreign, set_aside, ..Self::default() };
    }

    /// Like [`Self::take_folder`], for a process with a journal.
    fn take_files(&mut self, files: Files) {
        let Files { folder, report, journal: id, has_inherited, run, journaled, .. } = files;
        self.take_folder(folder);
        let holdings = report.holdings.as_ref();
        let clock = holdings.map(|holdings| (holdings.cluster(), holdings.newest.unwrap_or_default().clock_ms));
        self.journal = Some(JournalFiles {
            id,
            fate: has_inherited.then_some(Fate::Stay),
            clock: clock.unwrap_or_default(),
            are_suspect: holdings.is_some_and(|holdings| holdings.state.has_suspect_files),
            run,
            journaled,
            report: Arc::new(report),
        });
    }

    pub(super) const fn report(&self) -> &Arc<Report> {
        &self.report
    }

    pub(super) fn journal_report(&self) -> Option<&Arc<JournalReport>> {
        self.journal.as_ref().map(|journal| &journal.report)
    }

    /// See [`Files::journal`].
    pub(super) fn journal(&self) -> u64 {
        self.journal.as_ref().map_or(0, |journal| journal.id)
    }

    /// What the loaded journal has recorded about its run.
    pub(super) fn loaded_run(&self) -> RecordedRun {
        self.journal.as_ref().map(|journal| journal.run).unwrap_or_default()
    }

    pub(super) const fn note_founding(&mut self, cluster: ClusterId) {
        self.founded = (cluster, false);
    }

    pub(super) fn has_founded(&self, cluster: ClusterId) -> bool {
        self.founded.0 == cluster
    }

    /// Whether this process has founded its cluster new and empty, at a level with journals.
    pub(super) const fn began_empty(&self) -> bool {
        self.founded.1
    }

    /// The partitions of which this founder has the cluster's first state on its disk, by the cluster's first `view`.
    pub(super) fn founded_with_journaled(&self, view: &View) -> Option<PartitionSet> {
        let journal = self.journal.as_ref().filter(|_| self.has_founded(view.cluster))?;
        let in_sync = (0..).map(PartitionId).zip(view.table.iter()).filter(|(_, it)| it.in_sync.contains(view.me.slot));
        Some(
            in_sync
                .map(|(partition, _)| partition)
                .filter(|it| self.began_empty() || journal.journaled.contains(*it))
                .collect(),
        )
    }

    /// The recent announcements of other processes.
    pub(super) fn announcements(&self, now: Instant) -> impl Iterator<Item = (Slot, Announcement)> {
        self.announced(now).map(|announced| (announced.node.slot, announced.announcement))
    }

    /// The processes that have announced themselves lately.
    pub(super) fn announcers(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.announced(now).map(|announced| announced.node)
    }

    /// Since when this process has heard some member of a cluster without a break.
    pub(super) fn member_heard_since(&self, now: Instant) -> Option<Instant> {
        self.announced(now).filter(|announced| announced.is_member).map(|announced| announced.since).min()
    }

    /// What the journal should do with the files that this process has loaded.
    pub(super) fn journal_fate(&self) -> Fate {
        self.journal.as_ref().and_then(|journal| journal.fate).unwrap_or_default()
    }

    fn has_journal_files(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.fate == Some(Fate::Stay))
    }

    /// Whether the loaded files are suspect, so that they will be set aside. The journal records this for the next
    /// process. The state that it records includes log entries that aren't applied yet, so a loss in such an entry
    /// counts too.
    pub(super) fn has_suspect_files(&self, member: &Member) -> bool {
        let FileState::Continued { checked, .. } = self.file_state else { return false };
        self.journal.as_ref().is_some_and(|journal| journal.are_suspect || member.may_have_accepted_loss(checked))
    }

    pub(super) const fn has_newer_files(&self) -> bool {
        self.has_newer_files
    }

    /// Whether the node has yet to find out if the cluster has lost data since its files were written.
    pub(super) const fn is_rejoining(&self) -> bool {
        matches!(self.file_state, FileState::Rejoining)
    }

    /// Marks the loaded files as suspect, so that they are set aside once the journal has replaced them. Returns false
    /// if nothing was loaded with a journal: then there is no successor to wait for.
    fn mark_suspect(&mut self) -> bool {
        let are_used = self.holdings().is_some();
        self.journal.iter_mut().for_each(|journal| journal.are_suspect |= are_used);
        are_used
    }

    pub(super) fn holdings(&self) -> Option<&Holdings> {
        self.journal_report()?.holdings.as_ref()
    }

    /// What the node's files say about its last cluster, and which copies it has loaded.
    fn offer(&self) -> Option<&Offer> {
        self.holdings().map(|holdings| &holdings.state.offer).or_else(|| self.report.offer())
    }

    /// The clock of `cluster` at the last checkpoint in the files; 0 if the files are of another cluster.
    pub(super) fn clock_ms_in(&self, cluster: ClusterId) -> u64 {
        self.journal.as_ref().filter(|journal| journal.clock.0 == cluster).map_or(0, |journal| journal.clock.1)
    }

    /// How many partitions in the loaded journal the cluster has lost.
    pub(super) fn lost_partitions(&self, view: &View) -> u32 {
        let holdings = self.holdings().filter(|_| matches!(self.file_state, FileState::Continued { .. }));
        let is_lost = |partition: &PartitionId| view.record(*partition).is_some_and(PartitionRecord::is_lost);
        holdings.map_or(0, |holdings| held(&holdings.state.offer).filter(is_lost).count() as u32)
    }

    /// Whether the process has known a founded cluster since it loaded its files.
    pub(super) const fn has_known_cluster(&self) -> bool {
        !matches!(self.file_state, FileState::Offered)
    }

    /// The level of the cluster when this process ended.
    pub(super) const fn ended_at_level(&self) -> Level {
        self.ended_at_level
    }

    /// Whether the node must load its files again before it looks for another cluster, because the shards have handed
    /// the loaded copies to a cluster, or the journal has recorded one.
    pub(super) const fn has_to_reload(&self) -> bool {
        matches!(self.file_state, FileState::Rejoining | FileState::Continued { .. })
            || self.journal.is_some() && self.has_known_cluster()
    }

    /// Whether the kept file waits to be deleted until enough nodes have its data.
    pub(super) const fn awaits_deletion(&self) -> bool {
        matches!(self.file_state, FileState::Continued { .. }) && self.file.is_some()
    }

    /// What other nodes should know about this node's files; `None` if there is nothing to tell.
    pub(super) fn note(&self) -> Option<FolderNote> {
        let kept = self.report.offer().filter(|_| !self.report.is_outdated()).map(|offer| (offer.cluster, offer.life));
        // A journal may span several processes of its slot, so the note names none of them.
        let of_journal =
            self.holdings().map(|holdings| (holdings.cluster(), any_process(holdings.state.offer.life.slot)));
        let loaded = of_journal.or(kept).filter(|_| matches!(self.file_state, FileState::Offered));
        let note = FolderNote { loaded, set_aside: self.set_aside };
        (note != FolderNote::default()).then_some(note)
    }

    pub(super) fn handle_note(&mut self, now: Instant, from: NodeId, note: FolderNote) {
        self.notes.insert(from.slot, (note, now));
    }

    fn note_of(&self, now: Instant, slot: Slot) -> Option<FolderNote> {
        self.notes.get(&slot).filter(|(_, at)| now.since(*at) < NOTED_FOR).map(|(note, _)| *note)
    }

    fn announced(&self, now: Instant) -> impl Iterator<Item = &Announced> {
        self.announced.values().filter(move |announced| now.since(announced.at) < ANNOUNCED_FOR)
    }
}

// ---- inputs and outputs ---------------------------------------------------------------------------------------------

impl ControlCore {
    /// Tells what this process has found in its folder. Call it before the process finds a cluster, or when a
    /// [`HostAction`] says so.
    pub fn handle_folder(&mut self, now: Instant, folder: Folder) {
        self.keeper.take_folder(folder);
        self.go_on_after_loading(now);
    }

    /// Like [`ControlCore::handle_folder`], for a process with a journal.
    pub fn handle_files(&mut self, now: Instant, mut files: Files) {
        self.keeper.survived.take().into_iter().for_each(|survived| survived.complete(&mut files));
        self.revivals.take_files(files.report.holdings.as_mut(), &self.view.carried);
        let disk = crate::journal::DiskReport { synced_at: now, ..files.disk.clone() };
        self.keeper.take_files(files);
        self.journals = super::JournalWatch::default();
        self.handle_disk(disk);
        if self.majority.loading.take().is_none() {
            // Nodes that start together take about as long to load, so the wait for absent ones begins only now.
            self.majority.led_at = now;
        }
        self.go_on_after_loading(now);
    }

    fn go_on_after_loading(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Ended) && self.departure.is_none() {
            self.start_anew(now);
            self.advance(now);
        }
    }

    /// Like [`ControlCore::handle_folder`] at the start, for a folder with at most one file of format 1.
    pub fn handle_kept(&mut self, data: KeptData) {
        let read = (data != KeptData::Nothing).then_some(FileName::Kept);
        self.keeper.take_folder(Folder { report: data.into(), read, ..Folder::default() });
    }

    /// Tells which files of this node are set aside.
    pub const fn handle_set_aside(&mut self, set_aside: SetAside) {
        self.keeper.set_aside = set_aside;
    }

    /// Ends this process, and returns the offer for its kept file, or `None` if none of its data counts. From now on
    /// the node is silent, so every later decision or acknowledgement is made without its copies. The view keeps the
    /// level for the file.
    pub fn handle_end(&mut self, now: Instant) -> Option<Offer> {
        let offer = self.member().and_then(|member| member.offer(&self.options));
        if offer.is_some() && self.keeper.file == Some(FileName::Kept) {
            self.keeper.set_kept_file_aside("the node writes a newer file", &mut self.actions);
        }
        if let Some(member) = self.member().filter(|_| self.has_journal() && self.departure.is_none()) {
            let (cluster, origin) = (member.cluster(), member.state().origin().cloned().unwrap_or_default());
            let last_sets = offer.as_ref().and_then(|(.., last_sets)| last_sets.clone());
            self.keeper.survived = Some(Survived {
                cluster,
                origin,
                run: self.promise().run,
                last_sets,
                current_at: self.current_moment(),
            });
            self.begin_loading(now);
        }
        if is_enforced(Rule::NoAcksWhileKeeping) {
            self.fall_silent();
        }
        self.keeper.ended_at_level = offer.as_ref().map_or(Level::FIRST, |(_, level, _)| *level);
        self.advance(now);
        offer.map(|(offer, ..)| offer)
    }

    /// Takes the next order for the process. Take all orders before [`ControlCore::poll_output`].
    pub fn poll_action(&mut self) -> Option<HostAction> {
        self.actions.pop_front()
    }

    /// What the founding waits for, and the files that nodes have set aside.
    #[must_use]
    pub fn kept_status(&self, now: Instant) -> KeptStatus {
        let name = |slot: Slot| self.options.name(slot).to_owned();
        let told = self.member().and_then(|member| member.founding_waits(&self.options));
        let own = || self.obstacle(now).or_else(|| self.awaited_nodes(now));
        let own = || own().map(|event| (event.awaited(), event.describe(&self.options)));
        let waits = told.or_else(own).or_else(|| self.silent_founders(now));
        let foreign = match self.keeper.foreign.join(", ") {
            files if files.is_empty() => files,
            files => format!(
                "foreign files: {} has found only files of other nodes: {files}. If nodes were renamed or their folders swapped, \
                 stop all nodes and undo that. Otherwise: ",
                name(self.me.slot)
            ),
        };
        let configured = SlotSet::first(self.options.slots);
        let set_aside = |slot: Slot| {
            let told = || self.keeper.note_of(now, slot).map(|note| note.set_aside);
            let SetAside { files, bytes, leave_no_room } =
                if slot == self.me.slot { self.keeper.set_aside } else { told()? };
            (files > 0).then(|| SetAsideStatus { node: name(slot), files, bytes, leave_no_room })
        };
        KeptStatus {
            waits_for: waits.iter().flat_map(|(slots, _)| slots.intersection(configured).iter().map(name)).collect(),
            waiting: waits.map(|(_, why)| {
                if foreign.is_empty() { why } else { foreign + why.trim_start_matches("foreign files: ") }
            }),
            set_aside: configured.iter().filter_map(set_aside).collect(),
        }
    }

    /// Leaves the cluster without telling any other node.
    pub(super) fn fall_silent(&mut self) {
        if let Phase::Member(member) = &mut self.phase {
            self.outputs.extend(member.give_up_requests());
        }
        self.phase = Phase::Ended;
    }

    /// Leaves the cluster, and looks for another one once the file is loaded again.
    pub(super) fn end_and_reload(&mut self, now: Instant) {
        self.begin_loading(now);
        self.fall_silent();
        if self.departure.is_none() {
            self.actions.push_back(HostAction::Reload);
        }
    }

    pub(super) fn advance_keeper(&mut self, now: Instant) {
        if !self.options.keeps || now < self.keeper.looks_at {
            return;
        }
        self.keeper.looks_at = now + LOOK_EVERY;
        self.hold_founding(now);
        self.look_for_founders(now);
        self.maybe_delete();
        self.maybe_start_over(now);
    }
}

// ---- before the founding --------------------------------------------------------------------------------------------

impl ControlCore {
    /// Notes an announcement, before the bootstrap gets it.
    pub(super) fn note_announcement(&mut self, now: Instant, node: NodeId, announcement: Announcement) {
        let is_member = matches!(announcement, Announcement::Member { .. });
        // A process that waits in vain takes a new incarnation every few seconds, and is still the same obstacle.
        let is_same = |known: &&Announced| known.is_member == is_member && now.since(known.at) < ANNOUNCED_FOR;
        let known = self.keeper.announced.get(&node.slot).filter(is_same);
        let since = known.map_or(now, |known| known.since);
        self.keeper.announced.insert(node.slot, Announced { node, announcement, is_member, since, at: now });
        if matches!(announcement, Announcement::Member { cluster, .. } if cluster != self.view.cluster) {
            self.note_other_member(now, node);
        }
        self.inform_bootstrap(now);
        self.hold_founding(now);
    }

    /// Holds the founding back while a node runs a release that can't continue with this process's file. As the leader,
    /// such a node would found an empty cluster.
    fn hold_founding(&mut self, now: Instant) {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return };
        let is_too_old =
            self.keeper.announcers(now).any(|node| bootstrap.counts_on(node.slot) && !self.can_resume(node));
        if let Phase::Bootstrapping(bootstrap) = &mut self.phase {
            bootstrap.hold(forbids(Rule::FoundersCanResume, is_too_old));
        }
    }

    fn can_resume(&self, node: NodeId) -> bool {
        self.keeper.report.data == KeptData::Nothing || self.releases.of(node).newest >= self.keeper.report.level
    }

    /// Why this process, which has files and no cluster yet, can neither found nor join one.
    fn obstacle(&self, now: Instant) -> Option<KeptEvent> {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return None };
        if self.keeper.report.data == KeptData::Nothing {
            return None;
        }
        let lasting = |is_it: &dyn Fn(&Announced) -> bool| -> SlotSet {
            let lasting = self.keeper.announced(now).filter(|announced| now.since(announced.since) > ANNOUNCED_FOR);
            lasting.filter(|announced| is_it(announced)).map(|announced| announced.node.slot).collect()
        };
        // Every release with journals tells its levels to each process that it hears.
        let untold = lasting(&|announced| self.has_journal() && self.releases.said_by(announced.node).is_none());
        // A process that has just taken a new incarnation has answered under its last one.
        let deaf = untold.difference(self.majority.standings.recent(now).map(|(node, _)| node.slot).collect());
        let is_resuming = self.is_resuming(now);
        let running = lasting(&|announced| announced.is_member && !is_resuming);
        let too_old = lasting(&|announced| !self.can_resume(announced.node)).difference(untold);
        let needed =
            bootstrap.electorate().unwrap_or_else(|| SlotSet::first(self.options.slots).difference(self.outside()));
        let absent = bootstrap.silent(now).intersection(needed);
        let has_members = self.keeper.announced(now).any(|announced| announced.is_member);
        let absent = if has_members || is_resuming { SlotSet::EMPTY } else { absent };
        [KeptEvent::Deaf(deaf), KeptEvent::StillRunning(running), KeptEvent::TooOld(too_old), KeptEvent::Absent(absent)]
            .into_iter()
            .find(|event| !event.awaited().is_empty())
    }

    /// The silent nodes that a process without files or a cluster waits for, and the advice for operators.
    fn silent_founders(&self, now: Instant) -> Option<(SlotSet, String)> {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return None };
        let (silent, has_members) =
            (bootstrap.silent(now), self.keeper.announced(now).any(|announced| announced.is_member));
        if silent.is_empty() || has_members || self.keeper.report.data != KeptData::Nothing || self.is_resuming(now) {
            return None;
        }
        let names = silent.iter().map(|slot| self.options.name(slot)).collect::<Vec<_>>().join(",");
        let mut why = format!("the cluster isn't founded yet: it waits for {names} to start");
        if bootstrap.waited(now) >= START_AWAITED_FOR {
            why += &format!(
                ". If they run, check their ports, secret and cluster.toml. If they were removed or are gone for good, go \
                 on without them and any data of theirs: jumpgate init --force --without {names}"
            );
        }
        Some((silent, why))
    }

    /// The nodes that a member without a leader waits for.
    fn awaited_nodes(&self, now: Instant) -> Option<KeptEvent> {
        let event = match &self.phase {
            _ if self.is_resuming(now) => return None,
            Phase::Member(member) if self.view.is_degraded(now) => {
                let loaded = |slot: &Slot| self.keeper.note_of(now, *slot).and_then(|note| note.loaded);
                let has_other_file = |slot: &Slot| loaded(slot).is_some_and(|(cluster, _)| cluster != member.cluster());
                let outside: SlotSet = SlotSet::first(self.options.slots).iter().filter(has_other_file).collect();
                let silent = member
                    .silent_voters(now, ANNOUNCED_FOR)
                    .difference(self.keeper.announced(now).map(|announced| announced.node.slot).collect());
                if self.has_journal() { KeptEvent::MajoritySilent(silent) } else { KeptEvent::FilesOutside(outside) }
            }
            Phase::Member(member) if self.view.degraded_from.is_some_and(|from| now >= from) => {
                KeptEvent::FoundersSilent(member.silent_voters(now, ANNOUNCED_FOR))
            }
            _ => return None,
        };
        (self.options.keeps && !event.awaited().is_empty()).then_some(event)
    }

    /// The configured slots that didn't belong to the cluster of this process's file.
    fn outside(&self) -> SlotSet {
        let outside = self.keeper.offer().map_or(SlotSet::EMPTY, Offer::outside);
        outside.intersection(SlotSet::first(self.options.slots))
    }

    /// Stops waiting for nodes that weren't part of the files' cluster, and logs any other reason for waiting. Not
    /// waiting is safe even if the file is old and those nodes belong to a running cluster by now: the files that are
    /// here are then no majority, so only an operator can found a cluster with them.
    fn look_for_founders(&mut self, now: Instant) {
        let outside = self.outside();
        let Phase::Bootstrapping(bootstrap) = &mut self.phase else { return self.keeper.since = None };
        let waited = now.since(*self.keeper.since.get_or_insert(now));
        let unheard = outside.intersection(bootstrap.silent(now));
        if let Announcement::Blank { without } = bootstrap.announcement()
            && bootstrap.electorate().is_none()
            && waited >= OUTSIDERS_AWAITED_FOR
            && !unheard.is_subset(without)
        {
            bootstrap.force(now, without.union(unheard));
        }
        if waited >= WAIT_LOGGED_AFTER
            && let Some(event) = self.obstacle(now).filter(|event| self.keeper.logged.as_ref() != Some(event))
        {
            self.keeper.logged = Some(event.clone());
            self.outputs.push_back(ControlOutput::Event(ControlEvent::Kept(event)));
        }
    }
}

// ---- in a cluster ---------------------------------------------------------------------------------------------------

impl ControlCore {
    /// Decides what becomes of the files, by a new view.
    pub(super) fn update_file_state(&mut self, now: Instant) {
        if self.view.settings.is_none() {
            return;
        }
        if !self.keeper.has_known_cluster() {
            self.report_restoration(now);
            let view = &self.view;
            self.keeper.founded.1 =
                self.keeper.has_founded(view.cluster) && !view.goes_on && view.level >= Level::FOURTH;
        }
        if forbids(Rule::NewerFilesAreSetAside, !self.keeper.has_newer_files && self.are_files_newer()) {
            self.keeper.has_newer_files = self.keeper.mark_suspect();
        }
        let Phase::Member(member) = &self.phase else { return };
        let cluster = ClusterFacts {
            view: &self.view,
            origin: member.state().origin(),
            is_lossless: member.state().recovery().is_some_and(|found| found.lossy.is_empty() && found.lost.is_empty()),
            may_have_accepted_loss: &|index| member.may_have_accepted_loss(index),
        };
        let events = self.keeper.update(&cluster, &mut self.actions);
        self.outputs.extend(events.into_iter().map(|event| ControlOutput::Event(ControlEvent::Kept(event))));
    }

    /// Whether the loaded files have writes that the cluster has gone on without.
    fn are_files_newer(&self) -> bool {
        let Some(holdings) = self.keeper.holdings() else { return false };
        let Some(judge) = self.judge() else { return false };
        let origin = self.state().and_then(|state| state.origin());
        if !judge.clusters.contains(&holdings.cluster()) {
            return origin
                .and_then(|origin| origin.complete_until_ms)
                .is_some_and(|until_ms| until_ms < holdings.unix_ms);
        }
        // A copy that was being filled is in no journal.
        let in_files = holdings.spares().filter(|(_, spare)| spare.copy.is_whole || self.keeper.file.is_some());
        let mut judged = in_files.filter_map(|(partition, spare)| judge.judge(partition, self.me.slot, spare));
        judged.any(|copy| copy.is_abandoned)
    }

    /// Tells operators what a founding with journals has lost, if this process has taken part in it.
    fn report_restoration(&mut self, now: Instant) {
        let is_founder = self.view.registered(self.me.slot) == Some(self.me);
        let Some(origin) = self.state().and_then(|state| state.origin()).filter(|_| is_founder) else { return };
        let (complete_until_ms, may_lack_writes) = (origin.complete_until_ms, origin.may_lack_writes);
        let unix_ms = self.options.unix_micros_at_zero / 1000 + now.0 / 1_000_000;
        let age = Duration::from_millis(unix_ms.saturating_sub(complete_until_ms.unwrap_or(unix_ms)));
        let event = ControlEvent::Journal(JournalEvent::Restored { complete_until_ms, age });
        self.outputs.extend(may_lack_writes.then_some(ControlOutput::Event(event)));
    }

    /// Deletes the files, or sets suspect files aside, once enough nodes have their data.
    fn maybe_delete(&mut self) {
        let (FileState::Continued { since, .. }, Some(member)) = (self.keeper.file_state, self.member()) else {
            return;
        };
        let informed = informed(member, &self.view, since);
        if !self.keeper.are_files_needed(&self.view, informed, self.journals.disk.has_replaced_inherited) {
            self.keeper.release_files(&mut self.actions);
        } else if self.is_about_to_keep() && self.journals.disk.trouble.is_some() {
            // This journal won't replace the kept file, and the next kept file needs its room.
            self.keeper.maybe_delete_kept_file(&self.view, informed, &mut self.actions);
        }
    }

    /// Whether `member` should leave its cluster: that has lost its majority, or its last copies are in kept files.
    fn should_leave(&self, now: Instant, member: &Member) -> bool {
        if member.raft().leader().is_some() {
            return member.should_make_way_for_kept_files(now, &self.options);
        }
        let cluster = LeaderlessCluster {
            id: member.cluster(),
            ancestors: member.state().origin().map_or(&[], |origin| &origin.ancestors),
            voters: member.raft().membership(),
            may_commit_without: &|nodes| member.raft().may_commit_without(nodes),
        };
        let is_outnumbered = self.view.is_degraded(now) && self.keeper.should_start_over(now, self.me, &cluster);
        is_outnumbered || self.should_give_up_cluster(now, member)
    }

    /// Leaves a cluster that can't resume, and takes this node's copies to the next founding.
    fn maybe_start_over(&mut self, now: Instant) {
        let is_due =
            self.departure.is_none() && now >= self.keeper.starts_over_at && is_enforced(Rule::StragglersStartOver);
        if !is_due || !self.member().is_some_and(|member| self.should_leave(now, member)) {
            return;
        }
        if self.keeper.is_rejoining() || self.view.settings.is_none() {
            // The node isn't registered yet, so the copies that count are still those in its files.
            self.leave_cluster(now);
        } else {
            self.keeper.starts_over_at = now + STARTS_OVER_EVERY;
            let uses_journal = self.has_journal() && self.view.level >= Level::FOURTH;
            self.actions.push_back(if uses_journal { HostAction::OfferMemory } else { HostAction::KeepAndReload });
        }
    }
}

// ---- the decisions --------------------------------------------------------------------------------------------------

/// What a member knows about its founded cluster.
struct ClusterFacts<'a> {
    view: &'a View,
    origin: Option<&'a Origin>,
    /// The cluster was founded from files, or has recovered, and no partition was lossy or lost then.
    is_lossless: bool,
    /// Whether an operator may have accepted a loss after this log entry.
    may_have_accepted_loss: &'a dyn Fn(LogIndex) -> bool,
}

/// What a member knows about its cluster while that has no leader.
struct LeaderlessCluster<'a> {
    id: ClusterId,
    ancestors: &'a [ClusterId],
    voters: &'a Membership,
    /// Whether the cluster may have committed log entries without these nodes.
    may_commit_without: &'a dyn Fn(&[NodeId]) -> bool,
}

impl Keeper {
    /// Advances the [`FileState`] by a new view. Adds orders for the process to `actions`, and returns events to log.
    fn update(&mut self, cluster: &ClusterFacts<'_>, actions: &mut VecDeque<HostAction>) -> Vec<KeptEvent> {
        let view = cluster.view;
        match self.file_state {
            FileState::Offered => {
                let (is_taken, may_have_lost) = self.part_in_founding(cluster);
                let is_taken = is_taken && (!may_have_lost || self.mark_suspect());
                return self.on_first_view(cluster, requires(Rule::UnusedFilesAreSetAside, is_taken), actions);
            }
            FileState::Rejoining if view.registered(view.me.slot) == Some(view.me) => {
                if self.is_data_still_in(cluster) || self.mark_suspect() {
                    self.file_state = FileState::continued(view);
                } else {
                    self.set_aside("the cluster went on without this node, and may lack some of its data", actions);
                }
            }
            FileState::Continued { generation, since, checked } => {
                let has_lost = self.has_lost_since(cluster, generation, checked);
                if forbids(Rule::UnusedFilesAreSetAside, has_lost) && !self.mark_suspect() {
                    self.set_aside("the cluster has lost data that may be in it", actions);
                } else {
                    self.file_state = FileState::Continued { generation, since, checked: view.applied };
                }
            }
            FileState::Rejoining | FileState::Decided => {}
        }
        Vec::new()
    }

    /// Whether the founding has taken this node's files into account, and whether the cluster may have given up some
    /// of their data nevertheless.
    fn part_in_founding(&self, cluster: &ClusterFacts<'_>) -> (bool, bool) {
        let view = cluster.view;
        let Some(offer) = self.offer() else { return (false, false) };
        let Some(origin) = cluster.origin else { return (cluster.is_lossless && is_taken(view, offer), false) };
        let is_founder = origin.taken.contains(view.me.slot) && origin.ancestors.contains(&offer.cluster);
        let is_known = is_founder || self.holdings().is_some_and(|holdings| is_overtaken(holdings, origin, view.level));
        // Any files of the lineage may have the copy that a partition waits for.
        let may_be_awaited = view.level >= Level::SIXTH
            && offer.cluster != view.cluster
            && self.holdings().is_some_and(|holdings| holdings.shares_cluster_with(&origin.ancestors));
        let is_taken = is_known || may_be_awaited;
        let may_have_lost = !is_known
            || origin.is_agreed
            || origin.suspect.contains(view.me.slot)
            || view.generation != Generation::ZERO
            || (cluster.may_have_accepted_loss)(LogIndex::default());
        (is_taken, may_have_lost)
    }

    /// Whether the cluster that this node has rejoined has lost nothing that the loaded files hold.
    fn is_data_still_in(&self, cluster: &ClusterFacts<'_>) -> bool {
        let Some(offer) = self.offer() else { return false };
        let has_journal = self.holdings().is_some();
        let is_same_generation = offer.generation == cluster.view.generation;
        // A journal's last state may be a second older than its copies, and lack their newest holders. So the log
        // decides first.
        let is_unbroken = has_journal && is_same_generation && !(cluster.may_have_accepted_loss)(offer.index);
        // Survivors that go on without restarted nodes begin a generation, and lose nothing.
        let goes_on = is_same_generation || has_journal && cluster.is_lossless;
        is_unbroken || goes_on && has_outlived(cluster.view, offer, has_journal)
    }

    /// Whether the cluster may have given up data of the loaded files since `generation` and the log entry `checked`.
    fn has_lost_since(&self, cluster: &ClusterFacts<'_>, generation: Generation, checked: LogIndex) -> bool {
        let has_journal = self.holdings().is_some();
        let is_lost = |partition| cluster.view.record(partition).is_none_or(PartitionRecord::is_lost);
        generation != cluster.view.generation && !(has_journal && cluster.is_lossless)
            || (cluster.may_have_accepted_loss)(checked)
            || !has_journal && self.offer().is_some_and(|offer| held(offer).any(is_lost))
    }

    /// Leaves [`FileState::Offered`], at the first view of a founded cluster. `is_taken` says whether that cluster
    /// continues with the loaded files.
    fn on_first_view(
        &mut self,
        cluster: &ClusterFacts<'_>,
        is_taken: bool,
        actions: &mut VecDeque<HostAction>,
    ) -> Vec<KeptEvent> {
        let view = cluster.view;
        if std::mem::take(&mut self.has_older) {
            actions.push_back(HostAction::SetAside { file: FileName::Used, why: "the node has a newer file" });
        }
        let kept = self.report.offer().map(|offer| offer.cluster);
        if self.offer().is_none() && !(is_taken && self.file.is_some()) {
            // The journal sets aside the files that it couldn't read. Its other files have no data.
            self.forget_journal_files(Fate::Delete);
        } else if kept.is_none() && self.holdings().is_some() {
            self.set_kept_file_aside("it can't be used with the journal", actions);
        }
        if self.file.is_none() && !self.has_journal_files() {
            self.forget_files(Fate::Delete);
            return Vec::new();
        }
        // A kept file of this very cluster needn't be renamed: at the next founding, its newer files outrank it.
        if self.file == Some(FileName::Kept) && kept != Some(view.cluster) && (kept.is_some() || is_taken) {
            actions.push_back(HostAction::MarkUsed);
            self.file = Some(FileName::Used);
        }
        let may_rejoin = self.file == Some(FileName::Kept) || self.holdings().is_some();
        if may_rejoin && self.offer().is_some_and(|offer| offer.cluster == view.cluster) {
            self.file_state = FileState::Rejoining;
            return self.update(cluster, actions);
        }
        let mut events = vec![KeptEvent::OutOfUse];
        events.extend(is_taken.then_some(KeptEvent::Continued(self.age)));
        events.retain(|_| self.file.is_some());
        if is_taken {
            self.file_state = FileState::continued(view);
        } else {
            let why = if kept.is_some() { "the cluster may lack some or all of its data" } else { "it can't be used" };
            self.set_aside(why, actions);
        }
        events
    }

    /// Whether the files that the cluster continues with must stay. `informed` are the nodes that know that it does.
    /// `is_replaced` says whether the new journal has replaced each loaded copy on a disk.
    fn are_files_needed(&self, view: &View, informed: SlotSet, is_replaced: bool) -> bool {
        let is_safe = |record: &PartitionRecord| {
            record.in_sync.intersection(informed).len() >= view.copies_required() && !record.reserve.is_called_back
        };
        let may_go = |offer: &Offer| {
            // A used file shows that the other files of its cluster are outdated. That evidence is needed while the
            // nodes that may not have renamed their files are a majority.
            let is_evidence = offer.members.is_quorum(|voter| !informed.contains(voter.slot));
            !is_evidence && held(offer).all(|partition| view.record(partition).is_some_and(is_safe))
        };
        !requires(Rule::UsedFilesAwaitCopies, self.offer().is_none_or(may_go))
            || !requires(Rule::LoadedFilesAwaitSnapshots, self.holdings().is_none() || is_replaced)
    }

    /// Deletes the files that aren't needed any more, or sets them aside if they are suspect.
    fn release_files(&mut self, actions: &mut VecDeque<HostAction>) {
        if self.journal.as_ref().is_some_and(|journal| journal.are_suspect) {
            self.set_aside("the cluster may lack some of its data", actions);
        } else {
            actions.extend(self.file.map(HostAction::Delete));
            self.forget_files(Fate::Delete);
        }
    }

    /// Deletes only the kept file, if a node without a journal would. The journal's earlier files stay.
    fn maybe_delete_kept_file(&mut self, view: &View, informed: SlotSet, actions: &mut VecDeque<HostAction>) {
        let are_suspect = self.journal.as_ref().is_some_and(|journal| journal.are_suspect);
        if !are_suspect && !self.are_files_needed(view, informed, true) {
            actions.extend(self.file.take().map(HostAction::Delete));
        }
    }

    /// Sets the kept file and the journal's earlier files aside.
    fn set_aside(&mut self, why: &'static str, actions: &mut VecDeque<HostAction>) {
        actions.extend(self.file.map(|file| HostAction::SetAside { file, why }));
        self.forget_files(Fate::SetAside);
    }

    /// Sets the kept file aside. Journal files that are still undecided stay.
    fn set_kept_file_aside(&mut self, why: &'static str, actions: &mut VecDeque<HostAction>) {
        if self.has_journal_files() {
            actions.extend(self.file.take().map(|file| HostAction::SetAside { file, why }));
        } else {
            self.set_aside(why, actions);
        }
    }

    /// Ends the decision. From now on the node reports no data, only which clusters it knows to be superseded.
    fn forget_files(&mut self, of_journal: Fate) {
        let mut superseded = self.report.superseded.clone();
        if self.file.take() == Some(FileName::Used) {
            superseded.extend(self.report.offer().map(|offer| offer.cluster));
        }
        self.report = Arc::new(Report { superseded, ..Report::default() });
        self.file_state = FileState::Decided;
        self.forget_journal_files(of_journal);
    }

    /// Gives the journal's earlier files this `fate`, unless theirs is decided already.
    fn forget_journal_files(&mut self, fate: Fate) {
        if let Some(journal) = &mut self.journal {
            journal.fate = journal.fate.map(|known| if known == Fate::Stay { fate } else { known });
            journal.report = Arc::default();
        }
    }

    /// Whether the member `me` should leave its cluster: so many voters have ended that it can never have a leader
    /// again, and the files of ended voters and the surviving voters together are a majority. Until the survivors
    /// leave, the restarted nodes can neither join the cluster nor found another one.
    fn should_start_over(&self, now: Instant, me: NodeId, cluster: &LeaderlessCluster<'_>) -> bool {
        let has_ended = |voter: NodeId| {
            let is_successor =
                |other: &Announced| other.node.slot == voter.slot && other.node != voter && !other.is_member;
            voter.slot == me.slot && voter != me || self.announced(now).any(is_successor)
        };
        let loaded = |voter: NodeId| self.note_of(now, voter.slot).and_then(|note| note.loaded);
        let has_journal = |voter: NodeId| {
            let is_related = |id| id == cluster.id || cluster.ancestors.contains(&id);
            loaded(voter).is_some_and(|(id, life)| is_related(id) && life == any_process(voter.slot))
                || voter.slot == me.slot && self.journal.is_some()
        };
        let has_file = |voter: NodeId| {
            loaded(voter) == Some((cluster.id, voter))
                || self.report.offer().is_some_and(|offer| offer.life == voter)
                || forbids(Rule::SurvivorsJoinJournals, has_journal(voter))
        };
        let voters = cluster.voters;
        if voters.is_quorum(|voter| !has_ended(voter))
            || !voters.is_quorum(|voter| !has_ended(voter) || has_file(voter))
        {
            return false;
        }
        // Survivors that took part in every decision first try to go on without the restarted nodes.
        let survivors: Vec<NodeId> = voters.all_voters().into_iter().filter(|voter| !has_ended(*voter)).collect();
        let is_new = |other: &Announced| has_journal(other.node) && now.since(other.since) < OUTLASTING_AWAITED_FOR;
        (cluster.may_commit_without)(&survivors) || !self.announced(now).any(is_new)
    }
}

impl FileState {
    const fn continued(view: &View) -> Self {
        Self::Continued { generation: view.generation, since: view.applied, checked: view.applied }
    }
}

/// Whether a founding with this `origin` has gone on without these files, and has given up none of their data that the last
/// sets don't show. Below `level` 6 there are no last sets, so the files must have ended well before the cluster did.
fn is_overtaken(holdings: &Holdings, origin: &Origin, level: Level) -> bool {
    let has_ended_early = holdings.newest.is_some_and(|newest| newest.clock_ms + LOST_MS_MAX < origin.clock_ms);
    let ((generation, recorded), cluster) = (holdings.recorded, holdings.cluster());
    origin.ancestors.last() == Some(&cluster)
        && generation == Generation::ZERO
        && holdings.state.offer.generation == Generation::ZERO
        && (level >= Level::SIXTH || has_ended_early)
        && origin.last_loss.is_none_or(|(of, index)| of != cluster || index <= recorded)
}

/// Stands for whichever process was in `slot`.
fn any_process(slot: Slot) -> NodeId {
    NodeId::new(slot, Incarnation::default())
}

/// The partitions with a copy in the file.
fn held(offer: &Offer) -> impl Iterator<Item = PartitionId> {
    (0..).zip(&offer.copies).filter(|(_, last)| last.is_some()).map(|(number, _)| PartitionId(number))
}

/// Whether a cluster without an [`Origin`] was founded with this node's kept file. A plan names only nodes whose files
/// count, so the partition table shows it.
fn is_taken(view: &View, offer: &Offer) -> bool {
    let is_named = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(view.me.slot);
    let is_founder = view.registered(view.me.slot) == Some(view.me) && view.generation == Generation::ZERO;
    is_founder && (view.table.iter().any(is_named) || held(offer).next().is_none())
}

/// Whether each partition in the file is still in sync on a process that had it in sync when the file was written. With
/// `may_be_lost`, a lost partition passes too.
fn has_outlived(view: &View, offer: &Offer, may_be_lost: bool) -> bool {
    let is_same = |slot: &Slot| offer.registered.get(slot.index()).is_some_and(|then| *then == view.registered(*slot));
    let lives_on = |partition: PartitionId| {
        let now = view.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        offer.holders[partition.index()].in_sync.intersection(now).iter().any(|slot| is_same(&slot))
            || may_be_lost && view.record(partition).is_some_and(PartitionRecord::is_lost)
    };
    held(offer).all(lives_on)
}

/// The nodes that are up, and whose gossip says that they have applied the log entry at `index`.
fn informed(member: &Member, view: &View, index: LogIndex) -> SlotSet {
    let has_applied = |slot: &Slot| {
        let told = member.gossip().entry(*slot).filter(|(entry, _)| entry.commit_index >= index);
        let node = if *slot == view.me.slot {
            Some(view.me)
        } else {
            told.map(|(entry, _)| NodeId::new(*slot, entry.incarnation))
        };
        node.is_some() && node == view.registered(*slot)
    };
    view.up.iter().filter(has_applied).collect()
}
