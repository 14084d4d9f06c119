//! What a copy gives to the [journal](crate::journal): the effects that it applies, and scans of its table.
//!
//! A *tap* passes effects on only as whole writes, so a journal never ends inside of a transaction. It ends when the copy
//! leaves the in-sync set, or when its table changes in another way than by an effect.

use std::sync::Arc;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Epoch, Instant, Position, Seq, Version};

use super::message::ScannedRecord;
use super::{Replica, ReplicaRole};
use crate::store::{Aged, Digest, Effect};

/// A step of a journal snapshot reads this many times fewer records than other long work, and a quarter of a chunk at
/// most. It runs beside all ordinary load, and clients would notice if the shard were locked for longer.
const STEP_DIVISOR: usize = 8;

/// What a tapped copy has done.
#[derive(Clone, Debug)]
pub enum Change {
    /// The copy has begun with the data that was loaded from files, which ended at this position.
    Restored(Position),
    /// The copy has applied an effect.
    Applied {
        /// The effect's position.
        position: Position,
        /// When the effect arrived. Its time to live counts from then.
        received: Instant,
        /// The effect.
        effect: Arc<Effect>,
    },
    /// The tap has ended, so the journal gets no further changes of this copy.
    Ended,
}

/// A part of a journal snapshot.
#[derive(Clone, Debug)]
pub struct JournalSnapshotPart {
    /// In the first part: the last effect that was applied before it, and the dedup entries of clients.
    pub begins: Option<(Position, Vec<Aged>)>,
    /// The next records.
    pub records: Vec<ScannedRecord>,
    /// The key after which the next part begins.
    pub reached: Option<Key>,
    /// In the last part: the table's digest, and the highest version.
    pub ends: Option<(Digest, Version)>,
}

/// The changes of a copy that its journal hasn't taken yet; `None` while no journal follows the copy.
#[derive(Clone, Debug, Default)]
pub(super) struct Tap(Option<Box<Buffer>>);

#[derive(Clone, Debug, Default)]
struct Buffer {
    changes: Vec<Change>,
    /// How many of the changes make up whole writes.
    whole: usize,
    /// How many effects of the write after those are still to come.
    left: u16,
    is_broken: bool,
}

impl Tap {
    /// Notes an effect that the copy has applied.
    pub(super) fn note(&mut self, position: Position, received: Instant, effect: &Arc<Effect>) {
        let Some(buffer) = self.0.as_mut().filter(|buffer| !buffer.is_broken) else { return };
        buffer.changes.push(Change::Applied { position, received, effect: Arc::clone(effect) });
        buffer.left = effect.left_after(buffer.left);
        if requires(Rule::JournalsHaveWholeWrites, buffer.left == 0) {
            buffer.whole = buffer.changes.len();
        }
    }

    /// Ends the tap, because the table changes in another way than by the next effect.
    pub(super) fn break_off(&mut self) {
        self.0.iter_mut().for_each(|buffer| buffer.is_broken = true);
    }

    /// Passes on all whole writes. Ends the tap if it is broken, or unless the copy `holds_all` acknowledged writes.
    fn drain(&mut self, holds_all: bool, mut take: impl FnMut(Change)) {
        let Some(buffer) = &mut self.0 else { return };
        buffer.changes.drain(..std::mem::take(&mut buffer.whole)).for_each(&mut take);
        if buffer.is_broken || !holds_all {
            self.0 = None;
            take(Change::Ended);
        } else if buffer.changes.is_empty() {
            // A shard has thousands of replicas.
            buffer.changes.shrink_to(16);
        }
    }
}

impl Replica {
    /// Whether this copy's changes go to a journal.
    #[must_use]
    pub const fn is_tapped(&self) -> bool {
        self.tap.0.is_some()
    }

    /// Taps a copy that was just [restored](Self::restore) with data that ended at `last`.
    pub fn tap_restored(&mut self, last: Position) {
        self.tap = Tap(Some(Box::new(Buffer { changes: vec![Change::Restored(last)], whole: 1, ..Buffer::default() })));
    }

    /// Removes the tap, without reporting [`Change::Ended`].
    pub fn remove_tap(&mut self) {
        self.tap = Tap::default();
    }

    /// Passes on the changes of a tapped copy. Call it after each input.
    pub fn take_changes(&mut self, take: impl FnMut(Change)) {
        self.tap.drain(self.holds_all(), take);
    }

    /// Reads the next part of a journal snapshot of this in-sync copy. The first part (`begins`) also taps the copy.
    /// Returns `None` if a snapshot can't begin now, or if the tap has ended.
    pub fn read_journal_snapshot(
        &mut self,
        now: Instant,
        begins: bool,
        after: Option<&Key>,
    ) -> Option<JournalSnapshotPart> {
        if begins && self.is_at_point_of_history() {
            self.tap.0.get_or_insert_default();
        } else if begins {
            return None;
        }
        let is_between_writes = self.tap.0.as_ref()?.changes.is_empty();
        let (mut records, mut bytes) = (Vec::new(), 0);
        let mut step = self.table.step(after, self.options.step_records.div_ceil(STEP_DIVISOR));
        while bytes < self.options.scan_chunk_bytes / 4
            && let Some(stored) = step.next()
        {
            let record = ScannedRecord::of(now, &stored);
            bytes += record.key.as_bytes().len() + record.value.len();
            records.push(record);
        }
        let is_last = step.reached().is_none() && is_between_writes;
        let recent = || self.table.recent().map(|recent| recent.aged_of_clients(now)).unwrap_or_default();
        Some(JournalSnapshotPart {
            begins: begins.then(|| (self.log.applied(), recent())),
            reached: records.last().map(|record| &record.key).or(after).cloned(),
            records,
            ends: is_last.then(|| (self.table.digest(), self.version_max)),
        })
    }

    /// Whether the table is exactly the partition's state after a whole write, and the applied position names that
    /// write.
    fn is_at_point_of_history(&self) -> bool {
        let next = self.log.tail().entry(self.log.applied().seq.next());
        let is_inside_a_write = self.log.unapplied().is_some()
            || next.is_some_and(|entry| matches!(*entry.effect, Effect::Rows { .. } | Effect::Packed { .. }));
        let has_caught_up = match self.role {
            ReplicaRole::Primary => self.is_serving(),
            _ => requires(Rule::JournalSnapshotsAwaitTheFill, self.has_applied(self.following.filled_through())),
        };
        // A primary from the reserve is at a position of epoch 0 until its first commit. A snapshot from then would
        // rank below older copies.
        has_caught_up && !is_inside_a_write && self.log.applied().epoch > Epoch::ZERO
    }

    /// The last effect that can have been acknowledged to a client, provided that this copy is in sync.
    #[must_use]
    pub fn acknowledged_at_most(&self) -> Seq {
        let has_begun = self.epoch_start().is_some_and(|start| start <= self.log.applied().seq);
        if has_begun { self.log.applied().seq } else { self.log.last().seq }
    }

    /// Whether this copy has applied all effects up to `seq`, or all that it has if those are fewer.
    #[must_use]
    pub fn has_applied(&self, seq: Seq) -> bool {
        self.log.applied().seq >= seq.min(self.log.last().seq)
    }

    /// The highest version that this replica has seen or given.
    #[must_use]
    pub const fn version_max(&self) -> Version {
        self.version_max
    }
}
