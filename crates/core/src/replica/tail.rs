//! The tail: effects that aren't committed yet, or that a learner still needs.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Epoch, Instant, Position, Seq, shrink_if_sparse};

use crate::store::Effect;

/// The capacity that an empty tail keeps, so that a partition with few writes doesn't allocate for each of them.
const ENTRIES_KEPT_MAX: usize = 4;
/// A tail with more capacity than this shrinks even before it is empty. While a learner is filled, it may not be empty
/// for a long time.
const ENTRIES_LARGE: usize = 64;

/// An effect in a tail.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The epoch in which the effect was ordered. It stays the same when a later primary sends the effect again.
    pub epoch: Epoch,
    /// When the effect arrived at this replica. Its time to live counts from then.
    pub received: Instant,
    /// The effect. Messages and the ring share it.
    pub effect: Arc<Effect>,
    /// [`Effect::bytes`], which takes a pass over all key events of a run.
    bytes: usize,
}

impl Entry {
    #[inline]
    pub(super) fn new(epoch: Epoch, received: Instant, effect: Arc<Effect>) -> Self {
        Self { epoch, received, bytes: effect.bytes(), effect }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The last effects of a partition that this replica knows, without gaps, after `base`.
///
/// A backup's tail has uncommitted effects. A primary's may begin earlier, with effects that a learner hasn't acked.
#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    base: Position,
    entries: VecDeque<Entry>,
    bytes: usize,
    /// False only if no entry has rows or a pack.
    may_have_rows: bool,
}

impl Tail {
    /// Drops everything and starts again after `base`.
    pub(super) fn reset(&mut self, base: Position) {
        *self = Self { base, ..Self::default() };
    }

    /// The position before the first entry.
    pub(super) const fn base(&self) -> Position {
        self.base
    }

    /// The position of the last entry, or the base without entries.
    pub(super) fn last(&self) -> Position {
        let seq = Seq(self.base.seq.0 + self.entries.len() as u64);
        Position::new(self.entries.back().map_or(self.base.epoch, |entry| entry.epoch), seq)
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The size of all entries.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn may_have_rows(&self) -> bool {
        self.may_have_rows
    }

    /// The entry with this number.
    pub(super) fn entry(&self, seq: Seq) -> Option<&Entry> {
        let index = seq.0.checked_sub(self.base.seq.0)?.checked_sub(1)?;
        self.entries.get(usize::try_from(index).ok()?)
    }

    /// The epoch of `seq`; `None` outside of the tail.
    pub(super) fn epoch_at(&self, seq: Seq) -> Option<Epoch> {
        if seq == self.base.seq { Some(self.base.epoch) } else { self.entry(seq).map(|entry| entry.epoch) }
    }

    /// The position of `seq`, which must be between base and last.
    pub(super) fn position(&self, seq: Seq) -> Position {
        let epoch = self.epoch_at(seq);
        let epoch = epoch.unwrap_or_else(|| panic!("{seq} is not between {} and {}", self.base, self.last()));
        Position::new(epoch, seq)
    }

    /// Appends the next entry and returns its position.
    #[inline]
    pub(super) fn push(&mut self, entry: Entry) -> Position {
        let last = self.last();
        assert!(entry.epoch >= last.epoch, "an effect of epoch {} after {last}", entry.epoch);
        self.may_have_rows = self.may_have_rows && !self.entries.is_empty() || entry.effect.has_row_work();
        self.bytes += entry.bytes;
        let position = Position::new(entry.epoch, last.seq.next());
        self.entries.push_back(entry);
        position
    }

    /// Drops everything after `seq`.
    pub(super) fn truncate_after(&mut self, seq: Seq) {
        assert!(seq >= self.base.seq, "a truncation to {seq} would cut below the base {}", self.base);
        let keep = usize::try_from(seq.0 - self.base.seq.0).unwrap_or(usize::MAX);
        while self.entries.len() > keep {
            let entry = self.entries.pop_back().expect("it is longer than what is kept");
            self.bytes -= entry.bytes;
        }
    }

    /// Drops everything up to `seq`, which becomes the base.
    pub(super) fn drop_through(&mut self, seq: Seq) {
        self.take_through(seq, |_, _| {});
    }

    /// Takes out everything up to `seq`, which becomes the base. Only the entries that stay are read, so this is quick
    /// if few stay.
    pub(super) fn split_through(&mut self, seq: Seq) -> VecDeque<Entry> {
        let (base, count) = (self.position(seq), (seq.0 - self.base.seq.0) as usize);
        let entries = self.entries.split_off(count);
        let bytes = entries.iter().map(|entry| entry.bytes).sum();
        std::mem::replace(self, Self { base, entries, bytes, may_have_rows: true }).entries
    }

    /// Passes the entries up to `seq`, which becomes the base, to `take`.
    #[inline]
    pub(super) fn take_through(&mut self, seq: Seq, mut take: impl FnMut(Position, Entry)) {
        if seq <= self.base.seq {
            return;
        }
        while self.base.seq < seq {
            let entry = self.entries.pop_front().unwrap_or_else(|| panic!("there is nothing after {}", self.base));
            self.bytes -= entry.bytes;
            self.base = Position::new(entry.epoch, self.base.seq.next());
            take(self.base, entry);
        }
        if self.entries.is_empty() && self.entries.capacity() > ENTRIES_KEPT_MAX {
            // An idle partition keeps no large buffer, because there are thousands.
            self.entries = VecDeque::new();
        } else if self.entries.capacity() > ENTRIES_LARGE {
            shrink_if_sparse(&mut self.entries);
        }
    }

    /// The entries with these numbers, as far as the tail has them.
    #[inline]
    pub(super) fn range(&self, seqs: RangeInclusive<Seq>) -> impl Iterator<Item = (Seq, &Entry)> {
        let (first, last) = (seqs.start().0.max(self.base.seq.0 + 1), seqs.end().0);
        let end = last.min(self.base.seq.0 + self.entries.len() as u64) + 1;
        (first..end).map(|seq| (Seq(seq), &self.entries[(seq - self.base.seq.0 - 1) as usize]))
    }

    /// The last position of each epoch in the tail, in rising order.
    pub(super) fn runs(&self) -> Vec<Position> {
        let mut runs: Vec<Position> = Vec::new();
        for (offset, entry) in self.entries.iter().enumerate() {
            let position = Position::new(entry.epoch, Seq(self.base.seq.0 + 1 + offset as u64));
            match runs.last_mut() {
                Some(run) if run.epoch == position.epoch => *run = position,
                _ => runs.push(position),
            }
        }
        runs
    }

    /// The last position that this tail shares with another history, which was applied up to `applied` and continues
    /// with `runs`. `None` if they share nothing after this tail's base.
    ///
    /// Histories with the same effect at a position have the same effects before it, so the highest common position is
    /// right. Comparing only lengths or commit points would keep effects that another primary has replaced.
    pub(super) fn last_match(&self, applied: Position, runs: &[Position]) -> Option<Position> {
        let lowest = applied.seq.max(self.base.seq);
        let mut upper = self.last().seq;
        for index in (0..runs.len()).rev() {
            let (run, before) = (runs[index], index.checked_sub(1).map_or(applied, |before| runs[before]));
            let from = Seq(before.seq.0.saturating_add(1)).max(lowest);
            let mut seq = run.seq.min(upper);
            while seq >= from {
                if requires(Rule::HistoriesMatchByEpoch, self.epoch_at(seq) == Some(run.epoch)) {
                    return Some(Position::new(run.epoch, seq));
                }
                seq = Seq(seq.0 - 1);
            }
            upper = upper.min(before.seq);
        }
        (self.epoch_at(applied.seq) == Some(applied.epoch)).then_some(applied)
    }

    /// Panics if the tail contradicts itself.
    pub(super) fn check_invariants(&self) {
        let mut epoch = self.base.epoch;
        for entry in &self.entries {
            assert!(entry.epoch >= epoch, "epoch {} after epoch {epoch}", entry.epoch);
            epoch = entry.epoch;
        }
        let bytes: usize = self.entries.iter().map(|entry| entry.effect.bytes()).sum();
        assert_eq!(self.bytes, bytes, "accounted bytes differ from the sum over the entries");
    }
}
