//! What becomes of a node's kept files, and how they affect a founding.
//!
//! ```text
//! loaded ─┬─ the cluster continues with it and lacks nothing ─▶ used ─┬─ enough nodes have its data ─▶ deleted
//!         ├─ the node joins the very cluster that it left ────────────┤
//!         │                                                           └─ a partition is lost first ─┐
//!         └─ anything else ─────────────────────────────────────────────────────────────────────────┴─▶ set aside
//! ```
//!
//! The files of a journal share the fate of the kept file. But if the cluster comes from them, they stay until the new journal
//! has replaced them on a disk, and while they have a partition that is lost. Those that are set aside then are *doubtful*.
//!
//! Invariants:
//! - No file is replaced, and no file is deleted for any other reason.
//! - Before a node acknowledges anything in another cluster, its file is no longer [`FileName::Kept`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{KeptStatus, SetAsideStatus};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{
    ClusterId, Generation, Incarnation, Instant, Level, LogIndex, NodeId, PartitionId, PartitionRecord, Slot, SlotSet,
};

use super::{ControlCore, ControlOutput, HostAction, Phase};
use crate::founding::Announcement;
use crate::journal::{Fate, Files, Holdings, JournalReport};
use crate::keep::{FileName, Folder, KeptData, Offer, Report};
use crate::node::member::Member;
use crate::node::message::{FolderNote, SetAside};
use crate::node::{ControlEvent, JournalEvent, KeptEvent, View};

/// How often files and peers are checked.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Older announcements are ignored. A process without a cluster sends twenty in this time.
const ANNOUNCED_FOR: Duration = Duration::from_secs(1);
/// Older notes are ignored. Members repeat theirs every two seconds.
const NOTED_FOR: Duration = Duration::from_secs(5);
/// How long a process listens for nodes that were outside of its cluster. If they run, they take part in the founding.
const OUTSIDERS_AWAITED_FOR: Duration = Duration::from_millis(300);
/// How long a process with a file waits for others before it logs that.
const WAIT_LOGGED_AFTER: Duration = Duration::from_secs(3);
/// For so long, silent nodes are taken to be starting, and an operator isn't told how to go on without them.
const START_AWAITED_FOR: Duration = Duration::from_secs(30);
/// How often a node tries to start over if its file has no room.
const STARTS_OVER_EVERY: Duration = Duration::from_secs(10);

/// How long survivors that may have every write try to go on without those that have restarted, before they start over.
const OUTLASTING_AWAITED_FOR: Duration = Duration::from_secs(3);

/// A node's files, and what it knows about those of the others.
#[derive(Debug, Default)]
pub(super) struct Keeper {
    report: Arc<Report>,
    /// The file that the report is about, under its present name.
    file: Option<FileName>,
    /// Whether an older file is there as [`FileName::Used`].
    has_older: bool,
    journal: Option<JournalFiles>,
    age: Duration,
    file_state: FileState,
    /// When the process began to look for a cluster with this file.
    since: Option<Instant>,
    looks_at: Instant,
    starts_over_at: Instant,
    ended_at_level: Level,
    /// The last logged reason for waiting.
    logged: Option<KeptEvent>,
    set_aside: SetAside,
    announced: BTreeMap<Slot, Announced>,
    notes: BTreeMap<Slot, (FolderNote, Instant)>,
}

/// What a node with a journal has loaded.
#[derive(Debug)]
struct JournalFiles {
    /// See [`Files::journal`].
    id: u64,
    report: Arc<JournalReport>,
    /// What becomes of the earlier files; `None` if there are none.
    fate: Option<Fate>,
    /// The last mark in them, with its cluster.
    clock: (ClusterId, u64),
    /// Whether the files are set aside once they are replaced.
    are_doubtful: bool,
    /// The number of lost partitions in them that was last logged.
    logged_lost: u32,
}

#[derive(Clone, Copy, Debug, Default)]
enum FileState {
    /// No founded cluster is known.
    #[default]
    Offered,
    /// The node joins the cluster that it left, and isn't registered yet.
    Rejoining,
    /// The cluster has had the file's data since the entry `since`. No loss was accepted through `checked`.
    Continued { generation: Generation, since: LogIndex, checked: LogIndex },
    /// The file is deleted or set aside, or there was none.
    Decided,
}

/// The last announcement from a slot.
#[derive(Clone, Copy, Debug)]
struct Announced {
    node: NodeId,
    is_member: bool,
    since: Instant,
    at: Instant,
}

impl Keeper {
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

    /// What becomes of the journal's earlier files.
    pub(super) fn journal_fate(&self) -> Fate {
        self.journal.as_ref().and_then(|journal| journal.fate).unwrap_or_default()
    }

    fn has_journal_files(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.fate == Some(Fate::Stay))
    }

    /// Whether the loaded files wait to be set aside. The journal records that, for the next process. It also records entries
    /// that aren't applied yet, so those count.
    pub(super) fn has_doubtful_files(&self, member: &Member) -> bool {
        let FileState::Continued { checked, .. } = self.file_state else { return false };
        self.journal.as_ref().is_some_and(|journal| journal.are_doubtful || member.may_have_accepted_loss(checked))
    }

    /// Whether the node has yet to find out if the cluster has lost data since its files were written.
    pub(super) const fn is_rejoining(&self) -> bool {
        matches!(self.file_state, FileState::Rejoining)
    }

    /// Lets the loaded files be set aside once the journal has replaced them. Returns false if no journal uses them.
    fn doubt_files(&mut self) -> bool {
        let are_used = self.holdings().is_some();
        self.journal.iter_mut().for_each(|journal| journal.are_doubtful |= are_used);
        are_used
    }

    fn holdings(&self) -> Option<&Holdings> {
        self.journal_report()?.holdings.as_ref()
    }

    /// What the node knew by all its files, and the copies that it has loaded.
    fn offer(&self) -> Option<&Offer> {
        self.holdings().map(|holdings| &holdings.state.offer).or_else(|| self.report.offer())
    }

    /// The clock of `cluster` at the last mark in the files; 0 if they are of another one.
    pub(super) fn clock_ms_in(&self, cluster: ClusterId) -> u64 {
        self.journal.as_ref().filter(|journal| journal.clock.0 == cluster).map_or(0, |journal| journal.clock.1)
    }

    /// How many lost partitions the files of its journal have.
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

    /// Whether a file is there whose copies the shards have given up for a cluster.
    pub(super) const fn has_to_reload(&self) -> bool {
        matches!(self.file_state, FileState::Rejoining | FileState::Continued { .. })
            || self.journal.is_some() && self.has_known_cluster()
    }

    /// Whether a file is deleted once enough nodes have its data.
    pub(super) const fn awaits_deletion(&self) -> bool {
        matches!(self.file_state, FileState::Continued { .. }) && self.file.is_some()
    }

    /// What other nodes should know; `None` if there is nothing.
    pub(super) fn note(&self) -> Option<FolderNote> {
        let kept = self.report.offer().filter(|_| !self.report.is_outdated()).map(|offer| (offer.cluster, offer.life));
        // A journal may have several processes of its slot.
        let of_journal = self.holdings().map(|it| (it.cluster(), any_process(it.state.offer.life.slot)));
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
        self.take_folder(folder);
        self.go_on_after_loading(now);
    }

    /// Like [`ControlCore::handle_folder`], for a process with a journal.
    pub fn handle_files(&mut self, now: Instant, files: Files) {
        let Files { folder, report, journal: id, has_inherited } = files;
        self.take_folder(folder);
        let clock = report.holdings.as_ref().map(|it| (it.cluster(), it.newest.unwrap_or_default().clock_ms));
        let are_doubtful = report.holdings.as_ref().is_some_and(|it| it.state.has_doubtful_files);
        let (report, fate, clock) = (Arc::new(report), has_inherited.then_some(Fate::Stay), clock.unwrap_or_default());
        self.keeper.journal = Some(JournalFiles { id, report, fate, clock, are_doubtful, logged_lost: 0 });
        self.journals = super::JournalWatch::default();
        self.handle_disk(crate::journal::DiskReport { journal: id, synced_at: now, ..Default::default() });
        self.go_on_after_loading(now);
    }

    fn go_on_after_loading(&mut self, now: Instant) {
        if matches!(self.phase, Phase::Ended) && self.departure.is_none() {
            self.start_anew(now);
            self.tells_levels_at = now;
            self.advance(now);
        }
    }

    /// Like [`ControlCore::handle_folder`] at the start, for a folder with at most one file of format 1.
    pub fn handle_kept(&mut self, data: KeptData) {
        let read = (data != KeptData::Nothing).then_some(FileName::Kept);
        self.take_folder(Folder { report: data.into(), read, ..Folder::default() });
    }

    fn take_folder(&mut self, Folder { report, read, has_used, age }: Folder) {
        let has_older = has_used && read != Some(FileName::Used);
        let set_aside = self.keeper.set_aside;
        self.keeper = Keeper { report: Arc::new(report), file: read, has_older, age, set_aside, ..Keeper::default() };
    }

    /// Tells which files of this node are set aside.
    pub const fn handle_set_aside(&mut self, set_aside: SetAside) {
        self.keeper.set_aside = set_aside;
    }

    /// Ends this process, and returns the data to write down, or `None` if none of it counts. From now on the node is
    /// silent, so every later decision or acknowledgement is made without its copies. Its view has the file's level.
    pub fn handle_end(&mut self, now: Instant) -> Option<Offer> {
        let offer = self.member().and_then(|member| member.offer(&self.options));
        if offer.is_some() && self.keeper.file == Some(FileName::Kept) {
            self.set_kept_file_aside("the node writes a newer file");
        }
        if is_enforced(Rule::NoAcksWhileKeeping) {
            self.fall_silent();
        }
        self.keeper.ended_at_level = offer.as_ref().map_or(Level::FIRST, |(_, level)| *level);
        self.advance(now);
        offer.map(|(offer, _)| offer)
    }

    /// The next order to the process, until there is none. Take them before [`ControlCore::poll_output`].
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
        let configured = SlotSet::first(self.options.slots);
        let set_aside = |slot: Slot| {
            let told = || self.keeper.note_of(now, slot).map(|note| note.set_aside);
            let SetAside { files, bytes, leave_no_room } =
                if slot == self.me.slot { self.keeper.set_aside } else { told()? };
            (files > 0).then(|| SetAsideStatus { node: name(slot), files, bytes, leave_no_room })
        };
        KeptStatus {
            waits_for: waits.iter().flat_map(|(slots, _)| slots.intersection(configured).iter().map(name)).collect(),
            waiting: waits.map(|(_, why)| why),
            set_aside: configured.iter().filter_map(set_aside).collect(),
        }
    }

    /// Leaves the cluster without a word.
    pub(super) fn fall_silent(&mut self) {
        if let Phase::Member(member) = &mut self.phase {
            self.outputs.extend(member.give_up_requests());
        }
        self.phase = Phase::Ended;
    }

    /// Leaves the cluster, and looks for another one once the file is loaded again.
    pub(super) fn end_and_reload(&mut self) {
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
        self.keeper.announced.insert(node.slot, Announced { node, is_member, since, at: now });
        self.hold_founding(now);
    }

    /// A process with a file founds no cluster with a release that can't continue with it. As the leader, that release
    /// would found an empty one.
    fn hold_founding(&mut self, now: Instant) {
        let is_too_old = self.keeper.announced(now).any(|announced| !self.can_resume(announced.node));
        if let Phase::Bootstrapping(bootstrap) = &mut self.phase {
            bootstrap.hold(forbids(Rule::FoundersCanResume, is_too_old));
        }
    }

    fn can_resume(&self, node: NodeId) -> bool {
        self.keeper.report.data == KeptData::Nothing || self.releases.of(node).newest >= self.keeper.report.level
    }

    /// Why this process, which has a file and no cluster, finds none.
    fn obstacle(&self, now: Instant) -> Option<KeptEvent> {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return None };
        if self.keeper.report.data == KeptData::Nothing {
            return None;
        }
        let lasting = |is_it: &dyn Fn(&Announced) -> bool| -> SlotSet {
            let lasting = self.keeper.announced(now).filter(|announced| now.since(announced.since) > ANNOUNCED_FOR);
            lasting.filter(|announced| is_it(announced)).map(|announced| announced.node.slot).collect()
        };
        let running = lasting(&|announced| announced.is_member);
        let too_old = lasting(&|announced| !self.can_resume(announced.node));
        let absent = bootstrap.silent(now).difference(self.outside());
        let has_members = self.keeper.announced(now).any(|announced| announced.is_member);
        let absent = if has_members { SlotSet::EMPTY } else { absent };
        [KeptEvent::StillRunning(running), KeptEvent::TooOld(too_old), KeptEvent::Absent(absent)]
            .into_iter()
            .find(|event| !event.awaited().is_empty())
    }

    /// The nodes that a process without a file or a cluster waits for, and what to do about them.
    fn silent_founders(&self, now: Instant) -> Option<(SlotSet, String)> {
        let Phase::Bootstrapping(bootstrap) = &self.phase else { return None };
        let (silent, has_members) = (bootstrap.silent(now), self.keeper.announced(now).any(|it| it.is_member));
        if silent.is_empty() || has_members || self.keeper.report.data != KeptData::Nothing {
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
            Phase::Member(member) if self.view.is_degraded(now) => {
                let loaded = |slot: &Slot| self.keeper.note_of(now, *slot).and_then(|note| note.loaded);
                let has_other_file = |slot: &Slot| loaded(slot).is_some_and(|(cluster, _)| cluster != member.cluster());
                let outside: SlotSet = SlotSet::first(self.options.slots).iter().filter(has_other_file).collect();
                let silent = member
                    .silent_voters(now, ANNOUNCED_FOR)
                    .difference(self.keeper.announced(now).map(|it| it.node.slot).collect());
                // A survivor whose disk takes nothing would lose its memory by a restart.
                let journals = self.journal_status(now).nodes;
                let are_healthy = self.keeper.journal.is_some() && journals.iter().all(|it| it.trouble.is_none());
                if outside.is_empty() && are_healthy {
                    KeptEvent::MajoritySilent(silent)
                } else {
                    KeptEvent::FilesOutside(outside)
                }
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

    /// Stops waiting for nodes that were outside of the cluster. That is safe even if the file is old and they belong to
    /// a running cluster by now: then the files that are here are no majority, and only an operator can found with them.
    fn look_for_founders(&mut self, now: Instant) {
        let outside = self.outside();
        let Phase::Bootstrapping(bootstrap) = &mut self.phase else { return self.keeper.since = None };
        let waited = now.since(*self.keeper.since.get_or_insert(now));
        let unheard = outside.intersection(bootstrap.silent(now));
        if let Announcement::Blank { without } = bootstrap.announcement()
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
        let view = Arc::clone(&self.view);
        let Some(member) = self.member().filter(|_| view.settings.is_some()) else { return };
        let (offer, has_journal) = (self.keeper.offer(), self.keeper.holdings().is_some());
        let is_whole = || member.state().recovery().is_some_and(|it| it.lossy.is_empty() && it.lost.is_empty());
        match self.keeper.file_state {
            FileState::Offered => {
                let (is_taken, may_have_lost) = match (offer, member.state().origin()) {
                    (Some(offer), Some(origin)) => {
                        let is_taken = origin.taken.contains(view.me.slot) && origin.ancestors.contains(&offer.cluster);
                        let may_have_lost = origin.is_agreed
                            || origin.doubtful.contains(view.me.slot)
                            || view.generation != Generation::ZERO
                            || member.may_have_accepted_loss(LogIndex::default());
                        (is_taken, may_have_lost)
                    }
                    (offer, _) => (offer.is_some_and(|offer| is_whole() && is_taken(&view, offer)), false),
                };
                let is_taken = is_taken && (!may_have_lost || self.keeper.doubt_files());
                self.report_restoration(now);
                self.decide_on_loaded_files(now, &view, requires(Rule::UnusedFilesAreSetAside, is_taken));
            }
            FileState::Rejoining if view.registered(view.me.slot) == Some(view.me) => {
                // Survivors that go on without restarted nodes begin a generation, and lose nothing.
                let goes_on = |offer: &Offer| offer.generation == view.generation || has_journal && is_whole();
                // A journal's last state may be a second older than its copies, and lack their newest holders.
                let is_unbroken = |offer: &Offer| {
                    has_journal && offer.generation == view.generation && !member.may_have_accepted_loss(offer.index)
                };
                let lacks_nothing = offer.is_some_and(|offer| {
                    is_unbroken(offer) || goes_on(offer) && has_outlived(&view, offer, has_journal)
                });
                if lacks_nothing || self.keeper.doubt_files() {
                    self.keeper.file_state = FileState::continued(&view);
                } else {
                    self.set_aside("the cluster went on without this node, and may lack some of its data");
                }
            }
            FileState::Continued { generation, since, checked } => {
                let is_lost = |partition| view.record(partition).is_none_or(PartitionRecord::is_lost);
                let has_lost = generation != view.generation && !(has_journal && is_whole())
                    || member.may_have_accepted_loss(checked)
                    || !has_journal && offer.is_some_and(|offer| held(offer).any(is_lost));
                if forbids(Rule::UnusedFilesAreSetAside, has_lost) && !self.keeper.doubt_files() {
                    self.set_aside("the cluster has lost data that may be in it");
                } else {
                    self.keeper.file_state = FileState::Continued { generation, since, checked: view.applied };
                }
            }
            FileState::Rejoining | FileState::Decided => {}
        }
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

    /// Decides by the first view of a founded cluster.
    fn decide_on_loaded_files(&mut self, now: Instant, view: &View, is_taken: bool) {
        if std::mem::take(&mut self.keeper.has_older) {
            self.actions.push_back(HostAction::SetAside { file: FileName::Used, why: "the node has a newer file" });
        }
        let kept = self.keeper.report.offer().map(|offer| offer.cluster);
        if self.keeper.offer().is_none() && !(is_taken && self.keeper.file.is_some()) {
            // The journal sets aside what it couldn't read. The rest of its files has no data.
            self.forget_journal_files(Fate::Delete);
        } else if kept.is_none() && self.keeper.holdings().is_some() {
            self.set_kept_file_aside("it can't be used with the journal");
        }
        if self.keeper.file.is_none() && !self.keeper.has_journal_files() {
            return self.forget_files(Fate::Delete);
        }
        // At the next founding, the newer files of its own cluster outrank a file. So that needn't be renamed.
        if self.keeper.file == Some(FileName::Kept) && kept != Some(view.cluster) && (kept.is_some() || is_taken) {
            self.actions.push_back(HostAction::MarkUsed);
            self.keeper.file = Some(FileName::Used);
        }
        let may_rejoin = self.keeper.file == Some(FileName::Kept) || self.keeper.holdings().is_some();
        if may_rejoin && self.keeper.offer().is_some_and(|offer| offer.cluster == view.cluster) {
            self.keeper.file_state = FileState::Rejoining;
            return self.update_file_state(now);
        }
        let mut events = vec![KeptEvent::OutOfUse];
        events.extend(is_taken.then_some(KeptEvent::Continued(self.keeper.age)));
        events.retain(|_| self.keeper.file.is_some());
        self.outputs.extend(events.into_iter().map(|event| ControlOutput::Event(ControlEvent::Kept(event))));
        if is_taken {
            self.keeper.file_state = FileState::continued(view);
        } else {
            self.set_aside(if kept.is_some() {
                "the cluster may lack some or all of its data"
            } else {
                "it can't be used"
            });
        }
    }

    fn set_aside(&mut self, why: &'static str) {
        self.actions.extend(self.keeper.file.map(|file| HostAction::SetAside { file, why }));
        self.forget_files(Fate::SetAside);
    }

    fn set_kept_file_aside(&mut self, why: &'static str) {
        if self.keeper.has_journal_files() {
            self.actions.extend(self.keeper.file.take().map(|file| HostAction::SetAside { file, why }));
        } else {
            self.set_aside(why);
        }
    }

    fn forget_files(&mut self, of_journal: Fate) {
        let mut superseded = self.keeper.report.superseded.clone();
        if self.keeper.file.take() == Some(FileName::Used) {
            superseded.extend(self.keeper.report.offer().map(|offer| offer.cluster));
        }
        (self.keeper.report, self.keeper.file_state) =
            (Arc::new(Report { superseded, ..Report::default() }), FileState::Decided);
        self.forget_journal_files(of_journal);
    }

    fn forget_journal_files(&mut self, fate: Fate) {
        if let Some(journal) = &mut self.keeper.journal {
            journal.fate = journal.fate.map(|known| if known == Fate::Stay { fate } else { known });
            journal.report = Arc::default();
        }
    }

    /// Deletes the files once enough nodes have their data.
    fn maybe_delete(&mut self) {
        let (FileState::Continued { since, .. }, Some(member)) = (self.keeper.file_state, self.member()) else {
            return;
        };
        let view = &self.view;
        let informed = informed(member, view, since);
        let is_safe = |record: &PartitionRecord| {
            record.in_sync.intersection(informed).len() >= view.copies_required() && !record.reserve.is_called_back
        };
        let may_go = |offer: &Offer| {
            // A used file shows that the files of its cluster are outdated. That matters while nodes that haven't
            // renamed theirs are a majority.
            let is_evidence = offer.members.is_quorum(|voter| !informed.contains(voter.slot));
            !is_evidence && held(offer).all(|partition| view.record(partition).is_some_and(is_safe))
        };
        let is_replaced = self.keeper.holdings().is_none() || self.journals.disk.has_replaced_inherited;
        if !requires(Rule::UsedFilesAwaitCopies, self.keeper.offer().is_none_or(may_go))
            || !requires(Rule::LoadedFilesAwaitImages, is_replaced)
        {
            return self.log_lost_partitions();
        }
        if self.keeper.journal.as_ref().is_some_and(|journal| journal.are_doubtful) {
            self.set_aside("the cluster may lack some of its data");
        } else {
            self.actions.extend(self.keeper.file.map(HostAction::Delete));
            self.forget_files(Fate::Delete);
        }
    }

    fn log_lost_partitions(&mut self) {
        let count = self.keeper.lost_partitions(&self.view);
        let Some(journal) = &mut self.keeper.journal else { return };
        if std::mem::replace(&mut journal.logged_lost, count) < count {
            self.outputs.push_back(ControlOutput::Event(ControlEvent::Journal(JournalEvent::HasLostPartitions(count))));
        }
    }

    /// Leaves a cluster that can never have a leader again, because so many voters have ended, if their files and the
    /// remaining nodes are a majority. Until then the new processes can neither join it nor found another one.
    fn maybe_start_over(&mut self, now: Instant) {
        let (keeper, me) = (&self.keeper, self.me);
        let is_due = self.view.is_degraded(now) && self.departure.is_none() && now >= keeper.starts_over_at;
        let Some(member) = self.member().filter(|_| is_due && is_enforced(Rule::StragglersStartOver)) else { return };
        let has_ended = |voter: NodeId| {
            let is_successor = |it: &Announced| it.node.slot == voter.slot && it.node != voter && !it.is_member;
            voter.slot == me.slot && voter != me || keeper.announced(now).any(is_successor)
        };
        let loaded = |voter: NodeId| keeper.note_of(now, voter.slot).and_then(|note| note.loaded);
        let ancestors = member.state().origin().map_or(&[][..], |origin| &origin.ancestors);
        let has_journal = |voter: NodeId| {
            let is_related = |cluster| cluster == member.cluster() || ancestors.contains(&cluster);
            loaded(voter).is_some_and(|(cluster, life)| is_related(cluster) && life == any_process(voter.slot))
                || voter.slot == me.slot && keeper.journal.is_some()
        };
        let has_file = |voter: NodeId| {
            loaded(voter) == Some((member.cluster(), voter))
                || keeper.report.offer().is_some_and(|offer| offer.life == voter)
                || forbids(Rule::SurvivorsJoinJournals, has_journal(voter))
        };
        let voters = member.raft().membership();
        if voters.is_quorum(|voter| !has_ended(voter))
            || !voters.is_quorum(|voter| !has_ended(voter) || has_file(voter))
        {
            return;
        }
        let survivors: Vec<NodeId> = voters.all_voters().into_iter().filter(|voter| !has_ended(*voter)).collect();
        let is_new = |it: &Announced| has_journal(it.node) && now.since(it.since) < OUTLASTING_AWAITED_FOR;
        if !member.raft().may_commit_without(&survivors) && keeper.announced(now).any(is_new) {
            return;
        }
        if keeper.is_rejoining() {
            // The copies that count are still those in its file.
            self.end_and_reload();
        } else {
            self.keeper.starts_over_at = now + STARTS_OVER_EVERY;
            self.actions.push_back(HostAction::KeepAndReload);
        }
    }
}

impl FileState {
    const fn continued(view: &View) -> Self {
        Self::Continued { generation: view.generation, since: view.applied, checked: view.applied }
    }
}

/// Stands for whichever process was in `slot`.
fn any_process(slot: Slot) -> NodeId {
    NodeId::new(slot, Incarnation::default())
}

/// The partitions with a copy in the file.
fn held(offer: &Offer) -> impl Iterator<Item = PartitionId> {
    (0..).zip(&offer.copies).filter(|(_, last)| last.is_some()).map(|(number, _)| PartitionId(number))
}

/// Whether the cluster was founded with the files of the offer's cluster. The plan names only nodes with such a file.
fn is_taken(view: &View, offer: &Offer) -> bool {
    let is_named = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(view.me.slot);
    let is_founder = view.registered(view.me.slot) == Some(view.me) && view.generation == Generation::ZERO;
    is_founder && (view.table.iter().any(is_named) || held(offer).next().is_none())
}

/// Whether each partition in the file is still in sync on another process that had it in sync back then, or
/// is lost and `may_be_lost`.
fn has_outlived(view: &View, offer: &Offer, may_be_lost: bool) -> bool {
    let is_same = |slot: &Slot| offer.registered.get(slot.index()).is_some_and(|then| *then == view.registered(*slot));
    let lives_on = |partition: PartitionId| {
        let now = view.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        offer.holders[partition.index()].in_sync.intersection(now).iter().any(|slot| is_same(&slot))
            || may_be_lost && view.record(partition).is_some_and(PartitionRecord::is_lost)
    };
    held(offer).all(lives_on)
}

/// The nodes that are up and have applied the entry at `index`, by their own word.
fn informed(member: &Member, view: &View, index: LogIndex) -> SlotSet {
    let has_applied = |slot: &Slot| {
        let told = member.gossip().entry(*slot).filter(|(entry, _)| entry.commit_index >= index);
        let node =
            if *slot == view.me.slot { Some(view.me) } else { told.map(|(it, _)| NodeId::new(*slot, it.incarnation)) };
        node.is_some() && node == view.registered(*slot)
    };
    view.up.iter().filter(has_applied).collect()
}
