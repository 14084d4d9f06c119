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

/// A step of an image reads this many times fewer records than other long work, and a quarter of a chunk at most. It runs beside
/// all ordinary load, and clients would notice longer holds.
const STEP_DIVISOR: usize = 8;

/// What a tapped copy has done.
#[derive(Clone, Debug)]
pub enum Change {
    /// It has begun with the copy that was loaded from files.
    Restored,
    /// It has applied an effect.
    Applied {
        /// The effect's position.
        position: Position,
        /// Its time to live counts from then.
        received: Instant,
        /// The effect.
        effect: Arc<Effect>,
    },
    /// Its tap has ended.
    Ended,
}

/// A part of an image.
#[derive(Clone, Debug)]
pub struct ImagePart {
    /// In the first part: the last effect before it, and the remembered writes of clients.
    pub begins: Option<(Position, Vec<Aged>)>,
    /// The next records.
    pub records: Vec<ScannedRecord>,
    /// The key after which the next part begins.
    pub reached: Option<Key>,
    /// In the last part: the table's digest, and the highest version.
    pub ends: Option<(Digest, Version)>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tap {
    changes: Vec<Change>,
    /// How many of them end with a whole write, and how many effects the write after them still lacks.
    whole: usize,
    left: u16,
    is_broken: bool,
}

impl Tap {
    pub(super) fn note(&mut self, position: Position, received: Instant, effect: &Arc<Effect>) {
        if self.is_broken {
            return;
        }
        self.changes.push(Change::Applied { position, received, effect: Arc::clone(effect) });
        self.left = effect.left_after(self.left);
        if requires(Rule::JournalsHaveWholeWrites, self.left == 0) {
            self.whole = self.changes.len();
        }
    }
}

impl Replica {
    /// Whether its changes go to a journal.
    #[must_use]
    pub const fn is_tapped(&self) -> bool {
        self.tap.is_some()
    }

    /// Taps a copy that was just [restored](Self::restore).
    pub fn tap_restored(&mut self) {
        self.tap = Some(Box::new(Tap { changes: vec![Change::Restored], whole: 1, ..Tap::default() }));
    }

    /// Removes its tap without a word.
    pub fn remove_tap(&mut self) {
        self.tap = None;
    }

    /// Ends its tap, because its table changes in another way than by the next effect.
    pub(super) fn break_tap(&mut self) {
        self.tap.iter_mut().for_each(|tap| tap.is_broken = true);
    }

    /// Passes on the changes of a tapped copy. Call it after each input.
    pub fn take_changes(&mut self, mut take: impl FnMut(Change)) {
        let holds_all = self.holds_all();
        let Some(tap) = &mut self.tap else { return };
        tap.changes.drain(..std::mem::take(&mut tap.whole)).for_each(&mut take);
        if tap.is_broken || !holds_all {
            self.tap = None;
            take(Change::Ended);
        } else if tap.changes.is_empty() {
            // A shard has thousands of replicas.
            tap.changes.shrink_to(16);
        }
    }

    /// The next part of an image of this in-sync copy, which it taps if the image `begins`. `None` if that isn't possible now,
    /// or its tap has ended.
    pub fn read_image(&mut self, now: Instant, begins: bool, after: Option<&Key>) -> Option<ImagePart> {
        if begins && self.is_at_point_of_history() {
            self.tap.get_or_insert_default();
        } else if begins {
            return None;
        }
        let is_between_writes = self.tap.as_ref()?.changes.is_empty();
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
        Some(ImagePart {
            begins: begins.then(|| (self.applied, recent())),
            reached: records.last().map(|record| &record.key).or(after).cloned(),
            records,
            ends: is_last.then(|| (self.table.digest(), self.version_max)),
        })
    }

    /// Whether its table is the partition after a whole write, and its position says after which.
    fn is_at_point_of_history(&self) -> bool {
        let next = self.tail.entry(self.applied.seq.next());
        let is_inside_a_write = self.unapplied.is_some()
            || next.is_some_and(|it| matches!(*it.effect, Effect::Rows { .. } | Effect::Packed { .. }));
        let has_caught_up = match self.role {
            ReplicaRole::Primary => self.is_serving(),
            _ => requires(Rule::ImagesAwaitTheFill, self.has_applied(self.following.filled_through)),
        };
        // A primary from the reserve numbers from epoch 0, and would rank below older copies.
        has_caught_up && !is_inside_a_write && self.applied.epoch > Epoch::ZERO
    }

    /// No later effect can have been acknowledged, if this copy is in sync.
    #[must_use]
    pub fn acknowledged_at_most(&self) -> Seq {
        let has_begun = self.epoch_start().is_some_and(|start| start <= self.applied.seq);
        if has_begun { self.applied.seq } else { self.tail.last().seq }
    }

    /// Whether it has applied all that it has up to `seq`.
    #[must_use]
    pub fn has_applied(&self, seq: Seq) -> bool {
        self.applied.seq >= seq.min(self.tail.last().seq)
    }

    /// No version that it knows is higher.
    #[must_use]
    pub const fn version_max(&self) -> Version {
        self.version_max
    }
}
