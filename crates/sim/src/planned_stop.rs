//! Simulates orderly stops: each node's folder for kept files, and the process that carries out its core's orders to
//! write or delete those files and to exit.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};
use std::time::Duration;

use jumpgate_core::keep::{FileName, Folder, KeptError, Storage};
use jumpgate_core::node::{Ending, HostAction, Node};
use jumpgate_core::replica::KeptCopy;
use jumpgate_types::base::{Feature, Instant, PartitionId, Slot};

use super::world::{Event, NAME, World};

/// A file in a slot's folder.
#[derive(Clone, Debug, Default)]
pub struct KeptFile {
    /// Its content; `None` if there is no file.
    pub bytes: Option<Vec<u8>>,
}

/// The folder of a slot, and what its process does there.
#[derive(Debug, Default)]
pub(super) struct Host {
    files: BTreeMap<FileName, KeptFile>,
    /// The file that is being written.
    part: Option<Vec<u8>>,
    /// What is left of it after the process was killed.
    unfinished: Option<Vec<u8>>,
    /// Whether the next process lacks the setting, although the world has it.
    lacks_setting: bool,
    /// When a file was last marked as used.
    renamed_at: Option<Instant>,
    /// Whether the process was told to stop.
    pub(super) is_told: bool,
    /// Whether the leader has let the process go, so that it keeps nothing of its log.
    pub(super) is_let_go: bool,
}

/// What a process does after a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DelayedTask {
    /// It ends its node, and begins to write the file. Then it reloads or exits.
    Write {
        reloads: bool,
    },
    OfferMemory,
    Reload,
    Exit,
    /// A step of its journal.
    Journal,
    /// Its gateway looks whether the disks have the writes whose replies it holds.
    HeldReplies,
}

/// The longest time that answering the last clients, writing the file or loading it takes.
const CHORE_TAKES_MAX: Duration = Duration::from_millis(150);
/// How long [`World::stop_all`] waits. A process ends sooner, unless it has last copies.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

impl Host {
    /// The files, with their content.
    pub(super) fn files(&self) -> impl Iterator<Item = (FileName, &[u8])> {
        self.files.iter().filter_map(|(name, file)| Some((*name, file.bytes.as_deref()?)))
    }

    fn names(&self) -> Vec<FileName> {
        self.files().map(|(name, _)| name).collect()
    }

    /// Notes that the process has exited or was killed.
    pub(super) fn handle_exit(&mut self) {
        (self.is_told, self.is_let_go) = (false, false);
        if let Some(mut bytes) = self.part.take() {
            bytes.truncate(bytes.len() / 2);
            self.unfinished = Some(bytes);
        }
    }

    /// All files are gone.
    pub(super) fn clear(&mut self) {
        (self.files, self.unfinished) = (BTreeMap::new(), None);
    }

    /// Whether a power cut `now` may give a used file its name back.
    pub(super) fn is_rename_unsynced(&self, now: Instant) -> bool {
        self.renamed_at.is_some_and(|at| now.since(at) < Duration::from_secs(1)) && self.names() == [FileName::Used]
    }

    fn take(&mut self, name: FileName) -> Option<Vec<u8>> {
        self.files.remove(&name)?.bytes
    }
}

impl World {
    /// Tells the process of `slot` to stop, like SIGTERM. It ends when its core says so.
    pub fn signal(&mut self, slot: Slot) {
        // Only the workers of a job queue care whether a node that stops has clients.
        let is_clientless = match &self.jobs {
            Some(jobs) => !jobs.has_worker_at(slot),
            None => (self.nodes[slot.index()].lives + u64::from(slot.0)).is_multiple_of(2),
        };
        let process = &mut self.nodes[slot.index()];
        if process.paused_until > self.now {
            let (at, life) = (process.paused_until, process.lives);
            return self.push(at, Event::Signal { slot, life });
        }
        let Some(node) = &mut process.node else { return };
        if is_clientless {
            node.handle_clientless_signal(process.clock.show(self.now));
        } else {
            node.handle_signal(process.clock.show(self.now));
        }
        process.host.is_told = true;
        self.note(|| format!("{slot} gets a signal"));
        self.settle(slot);
    }

    /// Tells the process of `slot` that it has a Redis client, if it is stopping.
    pub(crate) fn note_client(&mut self, slot: Slot) {
        let process = &mut self.nodes[slot.index()];
        if let Some(node) = process.node.as_mut().filter(|_| process.host.is_told) {
            node.handle_late_client(process.clock.show(self.now));
            self.settle(slot);
        }
    }

    /// Tells all running nodes to stop within `spread`, and waits until they have ended.
    pub fn stop_all(&mut self, spread: Duration) {
        for slot in self.running() {
            let (at, life) = (self.now + self.rng.duration(spread), self.nodes[slot.index()].lives);
            self.push(at, Event::Signal { slot, life });
        }
        if !self.run_until(ENDS_WITHIN, |world| world.running().is_empty()) && !self.is_broken() {
            self.complain(format!("all nodes were told to stop, and {:?} never end", self.running()));
        }
    }

    /// The process of `slot` writes its data down at once and does nothing more. It exists until it is killed.
    pub fn end(&mut self, slot: Slot) {
        self.begin_writing(slot);
        self.finish_writing(slot);
    }

    /// Whether the process of `slot` is writing its file.
    #[must_use]
    pub fn is_writing(&self, slot: Slot) -> bool {
        self.nodes[slot.index()].host.part.is_some()
    }

    /// The file that the next process of `slot` reads.
    pub fn kept_file(&mut self, slot: Slot) -> &mut KeptFile {
        self.nodes[slot.index()].host.files.entry(FileName::Kept).or_default()
    }

    /// The files in the folder of `slot`.
    #[must_use]
    pub fn folder(&self, slot: Slot) -> Vec<FileName> {
        self.nodes[slot.index()].host.names()
    }

    /// Renames a file in the folder of `slot`, like an operator.
    pub fn rename_file(&mut self, slot: Slot, from: FileName, to: FileName) {
        match self.nodes[slot.index()].host.take(from) {
            Some(bytes) => self.put_file(slot, to, bytes),
            None => self.complain(format!("{slot} renames {from:?}, which isn't there")),
        }
    }

    /// Whether the next processes of `slot` have `[cluster] keep`, in a world that has it.
    pub fn set_keeps(&mut self, slot: Slot, keeps: bool) {
        self.nodes[slot.index()].host.lacks_setting = !keeps;
    }

    /// Whether the next process of `slot` has `[cluster] keep`. Release 0.1.0 doesn't know it.
    pub(super) fn keeps(&self, slot: Slot) -> bool {
        self.options.keeps
            && !self.nodes[slot.index()].host.lacks_setting
            && self.releases[slot.index()].has(Feature::KeptFiles)
    }

    /// Gives a process that has just started, or has asked for it, what its folder holds.
    pub(super) fn load_folder(&mut self, slot: Slot) {
        if self.node(slot).is_some_and(|node| node.control().options().journal_queue_bytes.is_some()) {
            return self.load_with_journal(slot);
        }
        let unix_ms = self.unix_ms();
        let process = &mut self.nodes[slot.index()];
        let now = process.clock.show(self.now);
        let Some(node) = process.node.as_mut().filter(|node| node.control().options().keeps) else { return };
        let (folder, error) = Folder::load(&mut Loading { host: &mut process.host, node, now }, NAME, now, unix_ms);
        let read = folder.read;
        node.handle_folder(now, folder);
        self.note(|| format!("{slot} loads {read:?}: {error:?}"));
    }

    /// Carries out the orders of the core in `slot`.
    pub(super) fn carry_out_actions(&mut self, slot: Slot) {
        while let Some(action) = self.nodes[slot.index()].node.as_mut().and_then(Node::poll_action) {
            self.note(|| format!("{slot}: {action:?}"));
            match action {
                HostAction::MarkUsed => {
                    self.nodes[slot.index()].host.renamed_at = Some(self.now);
                    self.rename_file(slot, FileName::Kept, FileName::Used);
                }
                HostAction::SetAside { file, .. } => {
                    self.count("file set aside");
                    self.rename_file(slot, file, file.aside(&self.folder(slot)));
                }
                HostAction::Delete(file) => {
                    self.count("file deleted");
                    let bytes = self.nodes[slot.index()].host.take(file).unwrap_or_default();
                    self.check_deletion(slot, &bytes);
                }
                HostAction::Reload => self.schedule(slot, DelayedTask::Reload),
                HostAction::KeepAndReload => {
                    self.count("started over");
                    self.schedule(slot, DelayedTask::Write { reloads: true });
                }
                HostAction::OfferMemory => {
                    self.count("memory offered");
                    self.schedule(slot, DelayedTask::OfferMemory);
                }
                HostAction::ReportStay { is_copying: true } => self.count("stays while others get copies"),
                HostAction::ReportStay { is_copying: false } => self.count("stays without copying"),
                HostAction::Exit(Ending::Keep(_)) => self.schedule(slot, DelayedTask::Write { reloads: false }),
                HostAction::Exit(ending) => {
                    self.nodes[slot.index()].host.is_let_go = ending == Ending::LetGo;
                    self.schedule(slot, DelayedTask::Exit);
                }
            }
        }
    }

    fn schedule(&mut self, slot: Slot, task: DelayedTask) {
        let process = &mut self.nodes[slot.index()];
        let takes =
            if task == DelayedTask::Exit && process.host.part.is_none() { Duration::ZERO } else { CHORE_TAKES_MAX };
        let (at, life) = (self.now + self.rng.duration(takes), process.lives);
        self.push(at, Event::DelayedTask { slot, life, task });
    }

    pub(super) fn do_chore(&mut self, slot: Slot, task: DelayedTask) {
        if !matches!(task, DelayedTask::Journal | DelayedTask::HeldReplies) {
            self.finish_writing(slot);
        }
        match task {
            DelayedTask::Journal => self.step_journal(slot),
            DelayedTask::HeldReplies => self.look_at_replies(slot),
            DelayedTask::Write { reloads } => {
                self.begin_writing(slot);
                self.schedule(slot, if reloads { DelayedTask::Reload } else { DelayedTask::Exit });
            }
            DelayedTask::OfferMemory => self.offer_memory(slot),
            DelayedTask::Reload => {
                self.close_journal(slot);
                self.load_folder(slot);
                self.settle(slot);
            }
            DelayedTask::Exit => {
                self.close_journal(slot);
                self.kill(slot);
            }
        }
    }

    fn begin_writing(&mut self, slot: Slot) {
        self.note_last_copies(slot);
        self.note_kept_tails(slot);
        let unix_ms = self.unix_ms();
        let process = &mut self.nodes[slot.index()];
        let Some(node) = &mut process.node else { return };
        process.host.part = node.handle_end(process.clock.show(self.now), unix_ms);
        self.note(|| format!("{slot} ends"));
        self.close_journal(slot);
        self.settle(slot);
    }

    fn finish_writing(&mut self, slot: Slot) {
        if let Some(bytes) = self.nodes[slot.index()].host.part.take() {
            self.count("kept");
            self.put_file(slot, FileName::Kept, bytes);
        }
    }

    fn put_file(&mut self, slot: Slot, name: FileName, bytes: Vec<u8>) {
        let before = self.nodes[slot.index()].host.files.insert(name, KeptFile { bytes: Some(bytes) });
        if before.is_some_and(|file| file.bytes.is_some()) {
            self.complain(format!("kept data: {slot} replaces its file {name:?}"));
        }
    }

    /// All machines have the same calendar time.
    pub(super) fn unix_ms(&self) -> u64 {
        1_700_000_000_000 + self.now.0 / 1_000_000
    }
}

/// A folder that is being loaded into a node.
pub(super) struct Loading<'a> {
    pub(super) host: &'a mut Host,
    pub(super) node: &'a mut Node,
    pub(super) now: Instant,
}

impl Storage for Loading<'_> {
    fn names(&self) -> Vec<FileName> {
        self.host.names()
    }

    fn rename_unfinished(&mut self, to: FileName) {
        if let Some(bytes) = self.host.unfinished.take() {
            self.host.files.insert(to, KeptFile { bytes: Some(bytes) });
        }
    }

    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError> {
        let bytes = self.host.files.get(&name).and_then(|file| file.bytes.clone());
        Ok(Box::new(Cursor::new(bytes.unwrap_or_default())))
    }

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.node.give_kept(self.now, partition, copy);
    }

    fn drop_given(&mut self) {
        self.node.drop_given();
    }
}
