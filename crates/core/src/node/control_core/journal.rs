//! The control core's part in the [journal](crate::journal): nodes ask each other how far their disks are, and the core
//! briefs its own journal.
//!
//! ```text
//! a node with a journal, five times a second          each other node
//!   │ AskJournal(the asker's instant) ──────────────▶   │
//!   │ ◀──── JournalNote(that instant, the age of the last synced checkpoint, the commit index if it leads)
//! ```
//!
//! An answer is always made after its question. So the asker learns two things by its own clock:
//!
//! - Up to when the other node's disk has each partition.
//! - Once it has applied the leader's commit index: that it knows every change of an in-sync set from before the
//!   question. Checkpoints need that. A lease wouldn't show it, because an expelled backup keeps its lease.
//!
//! Both messages carry the cluster's clock, and the receiver adopts it if it is ahead. A node without a journal asks
//! only while others ask it, so that its status can show their journals. A cluster without journals sends nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{JournalStatus, LossAtStart, NodeJournal};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Instant, Level, LogIndex, NodeId, PartitionId, Slot, SlotSet, Version};

use super::durability::{Disks, Durability};
use super::revival::REVIVED_AFTER;
use super::{ControlCore, ControlOutput};
use crate::control::{JournalProgress, LastSets, Promise};
use crate::journal::{Briefing, DiskReport, Moment, RecordedRun, RecordedState};
use crate::node::message::{ControlMessage, DiskNote, JournalNote};
use crate::node::{ControlEvent, JournalEvent, View};
use crate::placement::PartitionSet;

/// How often a node asks. The time of a checkpoint is up to this much earlier than it could be.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How long a node without a journal goes on asking after a node with a journal has asked it.
const ASKED_FOR: Duration = Duration::from_secs(5);
/// A disk that confirms no sync for this long is in trouble.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// After this time already, the log names its journal as behind. That limits what its copies can lack and still be current.
const BEHIND_AFTER: Duration = Duration::from_secs(3);
/// A core that gets no input for this long was paused, together with the thread of its journal.
const PAUSED_AFTER: Duration = Duration::from_secs(2);
/// With slower syncs, a power cut loses more than the two seconds that operators expect.
const SYNC_TIME_MAX: Duration = Duration::from_secs(1);
/// How often a lasting trouble is logged.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// What a node knows about the journals of its cluster.
#[derive(Debug, Default)]
pub(super) struct JournalWatch {
    /// The cluster that is watched. In another cluster, all fields but `disk`, `logged_at` and `awake` begin anew.
    cluster: ClusterId,
    /// An instant, and the cluster's clock at that instant.
    clock: (Instant, u64),
    /// The instant of a question, and the commit index in the leader's answer, until this node has applied that entry.
    awaited: Option<(Instant, LogIndex)>,
    /// This node knows every decision of the control log from before this instant.
    current_at: Option<Instant>,
    peers: BTreeMap<Slot, Peer>,
    asks_at: Instant,
    asks_until: Instant,
    /// The state for the journal, cached by the sum of the last and the applied log index, which grows with either.
    state: Option<(LogIndex, Arc<RecordedState>)>,
    last_sets: Option<LastSets>,
    durability: Durability,
    pub(super) disk: DiskReport,
    /// Stands in for [`DiskReport::on_disk`] until the first checkpoint: when this process founded the cluster, and the copies
    /// that were on its disk then.
    founded_on_disk: Option<(Instant, PartitionSet)>,
    /// When this node last logged its journal's trouble; `None` once the journal has caught up.
    logged_at: Option<Instant>,
    /// The first and the last input since this process was last paused.
    awake: (Instant, Instant),
}

#[derive(Debug)]
struct Peer {
    node: NodeId,
    asked_at: Instant,
    /// `None` if the node has no journal.
    disk: Option<DiskNote>,
}

impl JournalWatch {
    /// Since when this process has run without a pause.
    fn awake_since(&self, now: Instant) -> Instant {
        let (since, until) = self.awake;
        if forbids(Rule::PausesAreNoDiskTrouble, now.since(until) >= PAUSED_AFTER) { now } else { since }
    }

    pub(super) fn clock_ms(&self, now: Instant) -> u64 {
        let (at, clock_ms) = self.clock;
        (clock_ms + now.since(at).as_millis() as u64).saturating_sub(at.since(now).as_millis() as u64)
    }

    fn advance_clock(&mut self, now: Instant, clock_ms: u64) {
        // No real run reaches the limit. A larger number from a peer would overflow the clock.
        if clock_ms > self.clock_ms(now) && clock_ms < 1 << 62 {
            self.clock = (now, clock_ms);
        }
    }
}

/// The instant up to which a node's disk has its partitions, given that `note` was made after `asked_at`.
fn on_disk_until(note: &DiskNote, asked_at: Instant) -> Instant {
    note.age_ms.map_or(Instant::ZERO, |age_ms| asked_at - Duration::from_millis(age_ms))
}

impl ControlCore {
    pub(super) const fn has_journal(&self) -> bool {
        self.options.journal_queue_bytes.is_some()
    }

    /// Notes the state of this node's journal.
    pub fn handle_disk(&mut self, report: DiskReport) {
        if report.journal == self.keeper.journal() {
            self.journals.disk = report;
        }
    }

    /// Handles a message about journals, or returns another one.
    pub(super) fn on_journal_message(
        &mut self,
        now: Instant,
        from: NodeId,
        message: ControlMessage,
    ) -> Option<ControlMessage> {
        let is_ready = self.journals.cluster == self.view.cluster;
        match message {
            ControlMessage::AskJournal { at, clock_ms, has_journal } if is_ready => {
                self.journals.advance_clock(now, clock_ms);
                if has_journal {
                    self.journals.asks_until = now + ASKED_FOR;
                }
                let (decided, disk) = (self.decided(now), self.disk_note(now));
                let note = JournalNote { asked_at: at, clock_ms: self.journals.clock_ms(now), decided, disk };
                self.outputs.push_back(ControlOutput::Stream {
                    to: from,
                    message: ControlMessage::JournalNote(Box::new(note)),
                });
            }
            ControlMessage::JournalNote(note) if is_ready && note.asked_at <= now.0 => {
                let (journals, asked_at) = (&mut self.journals, Instant(note.asked_at));
                journals.advance_clock(now, note.clock_ms);
                journals.awaited = journals.awaited.or(note.decided.map(|index| (asked_at, index)));
                journals.peers.insert(from.slot, Peer { node: from, asked_at, disk: note.disk });
            }
            ControlMessage::Spares(report) => self.revivals.handle_report(from, *report),
            ControlMessage::AskJournal { .. } | ControlMessage::JournalNote(_) => {}
            other => return Some(other),
        }
        None
    }

    /// The commit index, if this node leads and its lease rules out another leader.
    fn decided(&self, now: Instant) -> Option<LogIndex> {
        let member = self.member().filter(|member| member.raft().is_ready_leader() && now < member.lease_until())?;
        Some(member.raft().commit_index())
    }

    /// Notes up to when this node knows all decisions, and asks the other nodes if that is due. Call it after the view
    /// is updated.
    pub(super) fn advance_journals(&mut self, now: Instant) {
        self.journals.awake = (self.journals.awake_since(now), now);
        self.log_trouble(now);
        let view = Arc::clone(&self.view);
        let Some(state) = self.state().filter(|_| view.settings.is_some() && view.level >= Level::FOURTH) else {
            return;
        };
        if self.journals.cluster != view.cluster {
            let clock_ms =
                state.origin().map_or(0, |origin| origin.clock_ms).max(self.keeper.clock_ms_in(view.cluster));
            let JournalWatch { disk, logged_at, awake, .. } = std::mem::take(&mut self.journals);
            self.journals = JournalWatch {
                cluster: view.cluster,
                clock: (now, clock_ms),
                founded_on_disk: self.keeper.founded_with_journaled(&view).map(|partitions| (now, partitions)),
                durability: Durability::new(
                    &view,
                    if self.keeper.has_founded(view.cluster) { Instant::ZERO } else { now },
                ),
                disk,
                logged_at,
                awake,
                ..JournalWatch::default()
            };
        }
        let has_journal = self.has_journal();
        if !self.knows_journals(now) {
            self.revivals.waiting = None;
            return self.journals.peers.clear();
        }
        let own = self.decided(now).map(|index| (now, index));
        let own = if is_enforced(Rule::CheckpointsNeedTheNewestState) { own } else { Some((now, view.applied)) };
        let journals = &mut self.journals;
        if let Some((at, _)) = own.or(journals.awaited).filter(|(_, index)| *index <= view.applied) {
            (journals.current_at, journals.awaited) = (journals.current_at.max(Some(at)), None);
        }
        if now >= journals.asks_at {
            journals.asks_at = now + ASK_EVERY;
            let message = ControlMessage::AskJournal { at: now.0, clock_ms: journals.clock_ms(now), has_journal };
            let peers = view.up.without(view.me.slot).iter().filter_map(|slot| view.registered(slot));
            self.outputs.extend(peers.map(|to| ControlOutput::Stream { to, message: message.clone() }));
            let mut durability = std::mem::take(&mut self.journals.durability);
            self.with_disks(now, &self.disk_notes(now), |disks| durability.update(&view, disks));
            self.journals.durability = durability;
            self.advance_revivals(now);
        }
    }

    /// Whether this node or another of its cluster has a journal.
    pub(super) fn knows_journals(&self, now: Instant) -> bool {
        self.has_journal() || now < self.journals.asks_until
    }

    /// How far this node's journal is, for the control log.
    pub(super) fn journal_progress(&self, now: Instant) -> Option<JournalProgress> {
        let disk = Some(&self.journals.disk).filter(|_| self.has_journal())?;
        let is_silent = now.since(disk.synced_at.max(self.journals.awake_since(now))) >= BEHIND_AFTER;
        if disk.trouble.is_some() || is_silent {
            Some(JournalProgress::Behind)
        } else {
            disk.all_synced.map(JournalProgress::Synced)
        }
    }

    /// Notes the copies that have left their in-sync sets since the view `before`.
    pub(super) fn note_exits(&mut self, now: Instant, before: &View) {
        let behind = self.state().and_then(|state| state.last_sets()).map_or(SlotSet::EMPTY, LastSets::behind);
        self.journals.durability.note_view(now, before, &self.view, behind);
    }

    /// Notes whether the next view continues any partition without the last writes that the present view has seen.
    pub(super) fn note_doubts(&mut self, now: Instant) {
        let view = &self.view;
        let member =
            self.member().filter(|member| (member.cluster(), member.generation()) == (view.cluster, view.generation));
        let cut_off_at = match member.map(|member| member.state().revived()) {
            _ if view.settings.is_none() => None,
            Some(revived) if *revived == view.revived => None,
            Some(revived) => {
                let waits =
                    view.new_revivals(revived).map(|(_, revival)| self.revivals.unserved.get(&revival.partition));
                waits.map(|wait| wait.map_or(now, |wait| wait.since)).max()
            }
            None => Some(now),
        };
        self.in_doubt_at = self.in_doubt_at.max(cut_off_at);
    }

    /// Why this node's journal falls behind.
    fn trouble(&self, now: Instant) -> Option<String> {
        let (disk, view) = (&self.journals.disk, &self.view);
        // Two nodes that wake up together would otherwise record each other as late, and be no witnesses after a power cut.
        let waited = now.since(disk.synced_at.max(self.journals.awake_since(now)));
        if view.settings.is_some() && view.level < Level::FOURTH {
            Some("it begins when the upgrade is finished: jumpgate upgrade --finish".to_owned())
        } else if disk.trouble.is_none() && waited >= SLOW_AFTER && disk.journal == self.keeper.journal() {
            Some(format!("the disk has confirmed nothing for {} s", waited.as_secs()))
        } else if disk.trouble.is_none() && disk.syncs_take > SYNC_TIME_MAX {
            let (takes, loses) = (disk.syncs_take.as_secs_f64(), (2 * disk.syncs_take).as_secs() + 1);
            Some(format!("a sync of its disk takes {takes:.1} s, so a power cut would lose up to {loses} s"))
        } else {
            disk.trouble.clone()
        }
    }

    fn log_trouble(&mut self, now: Instant) {
        if !self.has_journal() || self.view.has_ended {
            return;
        }
        let event = match (self.trouble(now), self.journals.logged_at) {
            (Some(_), Some(at)) if now.since(at) < LOG_EVERY => return,
            (None, None) => return,
            (Some(why), _) => JournalEvent::Trouble(why),
            (None, Some(_)) => JournalEvent::CaughtUp,
        };
        self.journals.logged_at = (event != JournalEvent::CaughtUp).then_some(now);
        self.outputs.push_back(ControlOutput::Event(ControlEvent::Journal(event)));
    }

    fn disk_note(&self, now: Instant) -> Option<DiskNote> {
        let disk = &self.journals.disk;
        let on_disk = disk.on_disk.as_ref().or(self.journals.founded_on_disk.as_ref());
        self.has_journal().then(|| DiskNote {
            age_ms: on_disk.map(|(at, _)| now.since(*at).as_millis() as u64 + 1),
            partitions: on_disk.map(|(_, partitions)| partitions.clone()).unwrap_or_default(),
            bytes: disk.bytes,
            is_rewriting: disk.is_rewriting,
            trouble: self.trouble(now),
            lost_partitions: self.keeper.lost_partitions(&self.view),
        })
    }

    /// The last answer of the node that is registered in `slot`.
    fn journal_peer(&self, slot: Slot) -> Option<&Peer> {
        self.journals.peers.get(&slot).filter(|peer| self.view.registered(slot) == Some(peer.node))
    }

    /// Whether the node in `slot` has said that its last synced checkpoint is long ago.
    pub(super) fn is_disk_silent(&self, now: Instant, slot: Slot) -> bool {
        let peer = self.journal_peer(slot).filter(|peer| now.since(peer.asked_at) < SLOW_AFTER);
        let disk = peer.and_then(|peer| peer.disk.as_ref()).filter(|disk| disk.trouble.is_some());
        disk.is_some_and(|disk| disk.age_ms.is_none_or(|age_ms| Duration::from_millis(age_ms) >= SLOW_AFTER))
    }

    /// The last moment up to which this node knows every decision of its cluster. Its in-sync copies have each write from before.
    pub(super) fn current_moment(&self) -> Option<Moment> {
        let at = self.journals.current_at.filter(|_| self.journals.cluster == self.view.cluster)?;
        Some(Moment {
            clock_ms: self.journals.clock_ms(at),
            unix_ms: self.options.unix_micros_at_zero / 1000 + at.0 / 1_000_000,
        })
    }

    /// The promise that this node's disk should have; `None` if it should keep what it has. A joining node applies old
    /// entries first, and must not go back to their promises.
    fn due_promise(&self) -> Option<Promise> {
        let state = self.state()?;
        let is_due = match state.settings() {
            Some(_) => state.node(self.me.slot).node == Some(self.me) || self.keeper.has_founded(self.view.cluster),
            None => state.promise() != Promise::default(),
        };
        is_due.then(|| state.promise())
    }

    /// What this node's journal should know. The shards must have its view before the journal gets it.
    pub fn briefing(&mut self, now: Instant) -> Briefing {
        let view = Arc::clone(&self.view);
        let (journal, me) = (self.keeper.journal(), self.me);
        let (is_founded, inherited) = (self.keeper.has_known_cluster(), self.keeper.journal_fate());
        let blank = Briefing { journal, me, is_founded, inherited, promise: self.due_promise(), ..Briefing::default() };
        // A rejoining node records no state until it has judged its loaded files. From a newer state, the next process
        // couldn't tell what the cluster has lost since those files were written.
        let may_record = self.journals.cluster == view.cluster && !self.keeper.is_rejoining();
        let Some(member) = self.member().filter(|_| may_record) else { return blank };
        let index = LogIndex(member.raft().last_index().0 + view.applied.0);
        let has_suspect_files = self.keeper.has_suspect_files(member);
        let known = self.journals.state.as_ref();
        if known.is_none_or(|(known, state)| *known != index || state.has_suspect_files != has_suspect_files) {
            let origin = member.state().origin().cloned().unwrap_or_default();
            let recorded = member.offer(&self.options);
            let last_sets = recorded.as_ref().and_then(|(.., last_sets)| last_sets.clone());
            let state = recorded.map(|(offer, level, _)| RecordedState {
                offer,
                level,
                origin,
                lossless_after: member.last_loss_after(LogIndex::default()).unwrap_or_default(),
                certain_loss: member.certain_loss(),
                has_suspect_files,
            });
            self.journals.state = state.map(|state| (index, Arc::new(state)));
            self.journals.last_sets = last_sets;
        }
        let partitions = || (0..view.table.len()).map(|number| PartitionId(number as u16));
        let is_held = |partition: &PartitionId| {
            view.registered(me.slot) == Some(me) && view.table[partition.index()].in_sync.contains(me.slot)
        };
        Briefing {
            state: self.journals.state.as_ref().map(|(_, state)| Arc::clone(state)),
            last_sets: self.journals.last_sets.clone(),
            applied: (view.level >= Level::SIXTH).then_some(view.applied),
            search: Arc::clone(&self.revivals.search),
            current_at: self.journals.current_at.map(|at| (at, self.journals.clock_ms(at))),
            version: Version(self.options.unix_micros_at_zero + now.0 / 1000),
            held: partitions().filter(is_held).collect::<PartitionSet>(),
            run: RecordedRun { number: self.promise().run, late: self.late_journals(now) },
            began_empty: self.keeper.began_empty(),
            elsewhere: partitions().map(|partition| self.elsewhere_until(partition)).collect(),
            ..blank
        }
    }

    /// The instant up to which `partition` is on the disks of all its in-sync nodes that have a journal;
    /// [`Instant::ZERO`] if too few of its copies are up, or its primary comes from the reserve.
    fn elsewhere_until(&self, partition: PartitionId) -> Instant {
        let (view, record) = (&self.view, &self.view.table[partition.index()]);
        if record.in_sync.intersection(view.up).len() < view.copies_required() || record.reserve.is_called_back {
            return Instant::ZERO;
        }
        let until = |slot: Slot| match self.journal_peer(slot) {
            Some(Peer { disk: None, .. }) => Instant::FAR,
            Some(Peer { disk: Some(note), asked_at, .. }) if note.partitions.contains(partition) => {
                on_disk_until(note, *asked_at)
            }
            _ => Instant::ZERO,
        };
        record.in_sync.iter().map(until).min().unwrap_or_default()
    }

    /// The journals of this node and of those that are up, each with the instant of its last synced checkpoint. The most
    /// current one comes first.
    fn disk_notes(&self, now: Instant) -> Vec<(Slot, DiskNote, Instant)> {
        let note_of = |slot: Slot| {
            let (note, asked_at) = match self.journal_peer(slot) {
                _ if slot == self.me.slot => (self.disk_note(now)?, now),
                Some(peer) if self.view.up.contains(slot) => (peer.disk.clone()?, peer.asked_at),
                _ => return None,
            };
            let until = on_disk_until(&note, asked_at);
            Some((slot, note, until))
        };
        let mut notes: Vec<_> = SlotSet::first(self.options.slots).iter().filter_map(note_of).collect();
        notes.sort_by_key(|(.., until)| std::cmp::Reverse(*until));
        notes
    }

    fn with_disks<T>(&self, now: Instant, notes: &[(Slot, DiskNote, Instant)], act: impl FnOnce(&Disks<'_>) -> T) -> T {
        let electorate = self.promise().electorate;
        let mut informed = SlotSet::EMPTY;
        let completes_majority = |(slot, ..): &&(Slot, DiskNote, Instant)| {
            informed.insert(*slot);
            electorate.is_known_to_all_majorities(informed)
        };
        // Without a promise, the next founding has the files of all nodes.
        let of_majority = match electorate.is_in_force() {
            true => notes.iter().find(completes_majority).map_or(Instant::ZERO, |(.., until)| *until),
            false => now,
        };
        let has_last_sets = self.view.level >= Level::SIXTH;
        let synced_until = |slot: Slot, partition: PartitionId| match notes.iter().find(|(of, ..)| *of == slot) {
            _ if !has_last_sets && !electorate.is_in_force() => Instant::FAR,
            // Below level 6 the log can't name a journal as behind, and it would hold up every write.
            Some((_, note, _)) if !has_last_sets && note.trouble.is_some() => Instant::FAR,
            Some((_, note, until)) if note.partitions.contains(partition) => *until,
            None if slot == self.me.slot || self.journal_peer(slot).is_some_and(|peer| peer.disk.is_none()) => {
                Instant::FAR
            }
            _ => Instant::ZERO,
        };
        act(&Disks {
            recorded_until: of_majority.min(self.journals.current_at.unwrap_or_default()),
            synced_until: &synced_until,
        })
    }

    /// The instants up to which all writes are safe and on one disk, on two, and so on. The `skipped` partitions don't count.
    fn on_disks_until(
        &self,
        now: Instant,
        notes: &[(Slot, DiskNote, Instant)],
        skipped: &PartitionSet,
    ) -> Vec<Instant> {
        let count = if notes.is_empty() { 0 } else { self.view.table.len() as u16 };
        let partitions = (0..count).map(PartitionId).filter(|partition| !skipped.contains(*partition));
        let safe_until = self.with_disks(now, notes, |disks| {
            partitions.clone().map(|partition| self.journals.durability.safe_until(partition, &self.view, disks)).min()
        });
        // Add the disks, the most current first, and note the instant whenever every partition has gained another disk.
        let mut disks: Vec<(PartitionId, usize)> = partitions.map(|partition| (partition, 0)).collect();
        let mut instants = Vec::new();
        for (slot, note, until) in notes {
            // A mended journal is about to be current. One that stays slow never is, but its disk has the writes.
            if note.trouble.is_none() && !self.journals.durability.is_current(*slot, *until) {
                continue;
            }
            disks.iter_mut().for_each(|(partition, count)| *count += usize::from(note.partitions.contains(*partition)));
            if disks.iter().all(|(_, count)| *count > instants.len()) {
                instants.extend(safe_until.map(|safe_until| safe_until.min(*until)));
            }
        }
        instants
    }

    /// The journals of all nodes, the partitions that wait for one, and what the cluster has lost.
    #[must_use]
    pub fn journal_status(&self, now: Instant) -> JournalStatus {
        let mut notes = self.disk_notes(now);
        let behind_ms = |until: Instant| (until > Instant::ZERO).then(|| now.since(until).as_millis() as u64 + 1);
        let mut status = JournalStatus::default();
        // A partition that waits must not hold up the others. But its last writes may be on no disk.
        let waiting = self.revivals.unserved.iter().filter(|(_, waiting)| now.since(waiting.since) >= REVIVED_AFTER);
        let skipped = waiting.clone().map(|(partition, _)| *partition).collect();
        status.behind_ms = self.on_disks_until(now, &notes, &skipped).into_iter().filter_map(behind_ms).collect();
        let in_doubt_at = waiting.map(|(_, waiting)| waiting.since).max().max(self.in_doubt_at);
        let is_told = forbids(Rule::WaitingPartitionsCastDoubt, !notes.is_empty());
        status.in_doubt_ms = in_doubt_at.filter(|_| is_told).map(|at| now.since(at).as_millis() as u64);
        notes.sort_by_key(|(slot, ..)| *slot);
        for (slot, note, until) in notes {
            let mut node = NodeJournal::new(self.options.name(slot).to_owned());
            (node.bytes, node.is_rewriting, node.trouble) = (note.bytes, note.is_rewriting, note.trouble);
            (node.behind_ms, node.lost_partitions) = (behind_ms(until), note.lost_partitions);
            node.has_newer_files =
                self.revivals.reports(&self.view).any(|(of, report)| of.slot == slot && report.has_newer_files);
            status.nodes.push(node);
        }
        status.majority_suffices = self.does_majority_suffice(now);
        status.is_resuming = self.is_resuming(now);
        status.waiting =
            self.revivals.waiting.clone().filter(|_| !self.revivals.unserved.is_empty() && self.view.leader.is_some());
        status.revived.clone_from(&self.revivals.described);
        let founding = self.state().filter(|state| state.settings().is_some());
        let origin = founding.and_then(|state| state.origin()).filter(|origin| origin.may_lack_writes);
        // A partition that has waited may have continued with older data than the others.
        let revived = self.view.revived.values().map(|(_, revival)| revival.complete_until_ms);
        status.loss_at_start =
            origin.map(|origin| LossAtStart::new(revived.fold(origin.complete_until_ms, Option::min)));
        status.has_lost_nothing = origin.is_none()
            && self.view.generation == jumpgate_types::base::Generation::ZERO
            && founding
                .and_then(|state| state.recovery())
                .is_some_and(|found| found.lossy.is_empty() && found.lost.is_empty());
        status
    }
}
