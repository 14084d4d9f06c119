//! The first pass over a journal file, which finds its snapshots and checkpoints. It decodes no record or effect.

use std::collections::BTreeMap;
use std::io;

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{ClusterId, Epoch, LogIndex, NodeId, PartitionId, Position, Version};

use super::briefing::RecordedRun;
use super::disk::Disk;
use super::file::{self, Entry, Flaw, RawEntry};
use super::report::{Moment, RecordedState};
use crate::control::{Force, LastSets};
use crate::placement::PartitionSet;

/// The summary of one file.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// A checkpoint that the snapshots don't show yet. Waiting clients cause a thousand a second, and visiting every
    /// snapshot for each would take longer than loading the data.
    pub(super) unnoted: Option<Checkpoint>,
    pub(super) number: u64,
    /// See [`Entry::Head`].
    pub(super) follows: Option<NodeId>,
    pub(super) lives: Vec<NodeId>,
    /// The last state in the file.
    pub(super) state: Option<RecordedState>,
    /// The last sets of that state.
    pub(super) last_sets: Option<LastSets>,
    /// What the last [`Entry::LastSets`] and [`Entry::Applied`] have announced.
    pub(super) next_last_sets: Option<LastSets>,
    pub(super) applied: LogIndex,
    /// The last run in the file.
    pub(super) run: RecordedRun,
    /// See [`Entry::Force`].
    pub(super) force: Option<Force>,
    /// The last snapshot of each partition that is whole, or continues a loaded copy.
    pub(super) snapshots: BTreeMap<PartitionId, Snapshot>,
    /// The last checkpoint in the file.
    pub(super) newest: Option<Moment>,
    /// The time of day of the last sound block.
    pub(super) unix_ms: u64,
    pub(super) version_max: Version,
    pub(super) flaw: Option<Flaw>,
    /// Why the disk may lack some of what was read. The file is read all the same, because a disk that has become
    /// read-only still has its data.
    pub(super) sync_error: Option<io::Error>,
}

/// One snapshot in a file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Snapshot {
    /// The file offsets of the snapshot's first entry, and of its last `Whole` or `Commit`.
    pub(super) begins_at: u64,
    pub(super) ends_at: u64,
    /// The copy in an earlier file that this snapshot continues, if it has no scan of its own.
    pub(super) base: Option<(ClusterId, Position)>,
    pub(super) last: Position,
    /// The last checkpoint that covers the snapshot.
    pub(super) checkpoint: Option<Moment>,
    /// The log entry of that checkpoint.
    pub(super) checkpointed: LogIndex,
    /// Whether further commits extend this snapshot.
    is_open: bool,
}

/// The last of some checkpoints that cover the same partitions.
#[derive(Debug)]
pub(super) struct Checkpoint {
    moment: Moment,
    applied: LogIndex,
    partitions: PartitionSet,
}

impl Survey {
    /// Reads what the disk has of the file `number` of a node in the cluster `name`. A sync alone doesn't ensure that:
    ///
    /// 1. A sync of an earlier process fails. Linux keeps the unwritten pages in its cache, and marks them as clean.
    /// 2. This sync finds nothing to write, and succeeds.
    /// 3. The next journal continues copies whose last writes only the cache has, and a power cut takes its base.
    pub(super) fn of(disk: &mut dyn Disk, number: u64, name: &str) -> Self {
        let mut result = disk.sync_file(number);
        if is_enforced(Rule::StartsReadTheDisk) {
            result = result.and(disk.drop_cache(number));
        }
        Self { sync_error: result.err(), ..Self::of_beginning(disk, number, name, u64::MAX) }
    }

    /// Forgets the entries from the offset `end` on, which can't be read again because of `flaw`.
    pub(super) fn cut(&mut self, disk: &mut dyn Disk, name: &str, end: u64, flaw: Flaw) {
        let shorter = Self::of_beginning(disk, self.number, name, end);
        let flaws = [self.flaw.take(), shorter.flaw, Some(flaw)];
        *self = Self {
            flaw: flaws.into_iter().flatten().max_by_key(Flaw::hides_data),
            sync_error: self.sync_error.take(),
            // Clients may have seen the versions of the lost writes.
            version_max: self.version_max,
            ..shorter
        };
    }

    /// Reads the entries before the offset `end`.
    fn of_beginning(disk: &mut dyn Disk, number: u64, name: &str, end: u64) -> Self {
        let mut survey = Self { number, ..Self::default() };
        let mut scanned = BTreeMap::new();
        let mut visit = |raw: RawEntry<'_>| {
            if raw.at >= end {
                return Ok(false);
            }
            survey.unix_ms = raw.unix_ms;
            if !raw.has_data() {
                survey.note(&raw, name, &mut scanned)?;
            }
            Ok(true)
        };
        survey.flaw = disk.open(number).map_err(Flaw::Io).and_then(|source| file::read(source, &mut visit)).err();
        survey.note_checkpoint();
        survey
    }

    /// The cluster that the file was written in; `None` if its process never recorded one.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.state.as_ref().map(|state| state.offer.cluster)
    }

    /// Whether synced data may be missing from what was read.
    pub(super) fn hides_data(&self) -> bool {
        self.flaw.as_ref().is_some_and(Flaw::hides_data)
    }

    /// Whether all that was read survives a power cut.
    pub(super) fn is_on_disk(&self) -> bool {
        requires(Rule::UnsyncedFilesAreNotOnDisk, self.sync_error.is_none())
    }

    /// All that is wrong with the file.
    pub(super) fn into_flaws(self) -> impl Iterator<Item = Flaw> {
        self.flaw.into_iter().chain(self.sync_error.map(Flaw::Unsynced))
    }

    /// Notes one entry. `scanned` has the snapshots that aren't whole yet.
    fn note(
        &mut self,
        raw: &RawEntry<'_>,
        name: &str,
        scanned: &mut BTreeMap<PartitionId, Snapshot>,
    ) -> Result<(), Flaw> {
        let (at, partition) = (raw.at, raw.partition);
        let snapshot =
            |last, base| Snapshot { begins_at: at, ends_at: at, base, last, is_open: true, ..Snapshot::default() };
        let is_known = self.state.as_ref().is_some_and(|state| partition.index() < state.offer.holders.len());
        let entry = raw.decode()?;
        if matches!(entry, Entry::Whole { .. } | Entry::Continue { .. }) {
            // The last checkpoint is about the snapshot that this one replaces.
            self.note_checkpoint();
        }
        match entry {
            Entry::Head { name: other, .. } if other != name => return Err(Flaw::OtherCluster(other)),
            Entry::Head { follows, version, .. } => (self.follows, self.version_max) = (follows, version),
            Entry::Run(run) => self.run = run,
            Entry::Force(force) => self.force = Some(force),
            Entry::Life(life) => self.lives.push(life),
            Entry::State(state) if state.offer.is_sound() && state.origin.is_sound() => {
                self.last_sets = self.next_last_sets.take().filter(|sets| sets.is_sound(state.offer.holders.len()));
                self.state = Some(*state);
            }
            Entry::LastSets(mut next) => {
                if let Some(known) = self.last_sets.as_ref().filter(|_| next.sets.is_empty()) {
                    next.sets.clone_from(&known.sets);
                }
                self.next_last_sets = Some(next);
            }
            Entry::Applied(index) => self.applied = index,
            Entry::Checkpoint { moment, partitions, version_max } => {
                (self.newest, self.version_max) = (self.newest.max(Some(moment)), self.version_max.max(version_max));
                if self.unnoted.as_ref().is_some_and(|earlier| earlier.partitions != partitions) {
                    self.note_checkpoint();
                }
                self.unnoted = Some(Checkpoint { moment, applied: self.applied, partitions });
            }
            Entry::Commit { last, version_max } => {
                self.version_max = self.version_max.max(version_max);
                let snapshots = self.snapshots.get_mut(&partition).into_iter().chain(scanned.get_mut(&partition));
                snapshots
                    .filter(|snapshot| snapshot.is_open)
                    .for_each(|snapshot| (snapshot.last, snapshot.ends_at) = (last, at));
            }
            Entry::Begin { last, overlaps, .. } if is_known => {
                let overlaps = requires(Rule::EndedSnapshotsStayAsTheyAre, overlaps);
                self.snapshots.entry(partition).and_modify(|earlier| earlier.is_open &= overlaps);
                scanned.insert(partition, snapshot(last, None));
            }
            Entry::Whole { version_max, .. } => {
                self.version_max = self.version_max.max(version_max);
                let whole = scanned.remove(&partition).ok_or(Flaw::Damaged(at))?;
                // The new snapshot has every write of the previous one, so it inherits that checkpoint.
                let Snapshot { checkpoint, checkpointed, .. } =
                    self.snapshots.get(&partition).copied().unwrap_or_default();
                self.snapshots.insert(partition, Snapshot { ends_at: at, checkpoint, checkpointed, ..whole });
            }
            Entry::Continue { cluster, last } if is_known => {
                self.snapshots.insert(partition, snapshot(Position::new(Epoch::ZERO, last.seq), Some((cluster, last))));
            }
            Entry::Released => _ = self.snapshots.remove(&partition),
            _ => return Err(Flaw::Damaged(at)),
        }
        Ok(())
    }

    fn note_checkpoint(&mut self) {
        let Some(Checkpoint { moment, applied, partitions }) = self.unnoted.take() else { return };
        for (_, snapshot) in self.snapshots.iter_mut().filter(|(partition, _)| partitions.contains(**partition)) {
            snapshot.checkpoint = Some(moment);
            snapshot.checkpointed = applied;
        }
    }
}
