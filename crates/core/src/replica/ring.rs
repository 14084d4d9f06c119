//! The ring: the last committed effects of a partition, for viewers of the change feed that reconnect.
//!
//! Every copy has a ring, so a new primary has the effects that its predecessor had. Effects have their sequence
//! numbers, without gaps. The shard limits all its rings together and drops its oldest effect first.
//!
//! Each effect may have a *stamp*: the process that committed it, and the version that it gave. Cursors are compared
//! with stamps (`docs/internals/protocol.md`, "Feed"). An effect that was ordered in one epoch and applied here in a
//! later one has no stamp, but the `EpochStart` after it has.

use std::collections::VecDeque;
use std::sync::Arc;

use jumpgate_types::api::{EventKind, FeedCursor, FeedEvent, RESERVED};
use jumpgate_types::base::{NodeId, PartitionId, Seq, Version, shrink_if_sparse};

use crate::store::Effect;

/// The overhead of an entry, in bytes.
const ENTRY_BYTES: usize = size_of::<RingEntry>();

/// The process that committed an effect, and the effect's version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The primary that committed it.
    pub by: NodeId,
    /// Its version.
    pub version: Version,
}

/// A committed effect.
#[derive(Clone, Debug)]
pub struct RingEntry {
    /// Its number.
    pub seq: Seq,
    /// Its stamp, if it has one.
    pub stamp: Option<Stamp>,
    /// The effect itself.
    pub effect: Arc<Effect>,
    /// How many changes of its run follow it.
    pub left_of_run: u16,
}

impl RingEntry {
    /// The feed's events for this effect, or for the changes in its pack.
    pub fn events(&self, partition: PartitionId) -> impl Iterator<Item = FeedEvent> {
        let packed = self.effect.unpacked().into_iter().filter_map(move |change| Self::event_of(&change, partition));
        self.event(partition).into_iter().chain(packed)
    }

    /// The feed's event for this effect; `None` for a pack, and for an effect that changes no key.
    #[must_use]
    pub fn event(&self, partition: PartitionId) -> Option<FeedEvent> {
        Self::event_of(&self.effect, partition)
    }

    fn event_of(effect: &Effect, partition: PartitionId) -> Option<FeedEvent> {
        match effect {
            effect if effect.is_drop() => None,
            Effect::Put { key, value, content_type, version, .. } => Some(FeedEvent {
                kind: EventKind::Put,
                key: key.clone(),
                partition,
                version: *version,
                value: Some(value.clone()),
                content_type: content_type.clone(),
            }),
            Effect::Delete { key, version, expired, .. } => Some(FeedEvent {
                kind: if *expired { EventKind::Expire } else { EventKind::Delete },
                key: key.clone(),
                partition,
                version: *version,
                value: None,
                content_type: None,
            }),
            Effect::Evict { key, version } => Some(FeedEvent {
                kind: EventKind::Evict,
                key: key.clone(),
                partition,
                version: *version,
                value: None,
                content_type: None,
            }),
            Effect::EpochStart { .. }
            | Effect::BatchStart { .. }
            | Effect::Run { .. }
            | Effect::Rows { .. }
            | Effect::Packed { .. } => None,
        }
    }
}

/// The last committed effects of one copy.
///
/// Invariant: the entries have the numbers after `base`, without gaps.
#[derive(Clone, Debug, Default)]
pub struct Ring {
    base: Seq,
    base_stamp: Option<Stamp>,
    base_left_of_run: u16,
    /// Each entry with its size.
    entries: VecDeque<(RingEntry, usize)>,
    bytes: usize,
    pushed: u64,
    expired: u64,
    rows: u64,
}

impl Ring {
    /// Drops everything and starts again after `base`. A viewer whose cursor covers `stamp` has seen everything before.
    #[cold]
    pub(super) fn reset(&mut self, base: Seq, stamp: Option<Stamp>) {
        let Self { pushed, expired, rows, .. } = *self;
        *self = Self { base, base_stamp: stamp, pushed, expired, rows, ..Self::default() };
    }

    /// Adds the next effect, which has so many `bytes`.
    #[inline(always)]
    pub(super) fn push(&mut self, seq: Seq, stamp: Option<Stamp>, bytes: usize, effect: Arc<Effect>) {
        if seq != self.last().next() {
            self.reset(Seq(seq.0.saturating_sub(1)), None);
        }
        let before = self.entries.back().map_or(self.base_left_of_run, |(last, _)| last.left_of_run);
        let mut left_of_run = before.saturating_sub(1);
        match &*effect {
            Effect::Run { count, .. } => left_of_run = *count,
            Effect::Rows { .. } | Effect::Packed { .. } => self.rows += effect.row_work() as u64,
            Effect::Delete { key, expired: true, .. } => {
                self.expired += u64::from(!key.as_bytes().starts_with(RESERVED.as_bytes()));
            }
            _ => {}
        }
        self.bytes += ENTRY_BYTES + bytes;
        self.pushed += 1;
        self.entries.push_back((RingEntry { seq, stamp, effect, left_of_run }, ENTRY_BYTES + bytes));
    }

    /// How many changes of a run follow the effect `seq`, as far as that is known.
    #[must_use]
    pub fn left_of_run_after(&self, seq: Seq) -> u16 {
        let index = seq.0.checked_sub(self.base.0 + 1);
        index
            .map_or(self.base_left_of_run, |index| self.entries.get(index as usize).map_or(0, |(it, _)| it.left_of_run))
    }

    /// How many deletes of clients' expired keys were ever added.
    pub(super) const fn expired(&self) -> u64 {
        self.expired
    }

    /// The work for the rows of all effects that were ever added.
    pub(super) const fn rows(&self) -> u64 {
        self.rows
    }

    /// Drops the oldest effect, if there is one, and returns its size.
    #[inline(always)]
    pub(super) fn evict(&mut self) -> Option<usize> {
        let (entry, bytes) = self.entries.pop_front()?;
        self.bytes -= bytes;
        (self.base, self.base_stamp, self.base_left_of_run) = (entry.seq, entry.stamp, entry.left_of_run);
        if self.entries.is_empty() {
            // An idle partition keeps no large buffer, because there are thousands.
            self.entries = VecDeque::new();
        } else {
            // Nor does a partition keep the buffer from a busy time.
            shrink_if_sparse(&mut self.entries);
        }
        Some(bytes)
    }

    /// The number of effects.
    #[must_use]
    pub fn held(&self) -> usize {
        self.entries.len()
    }

    /// The number before the first entry.
    #[must_use]
    pub const fn base(&self) -> Seq {
        self.base
    }

    /// The number of the last entry, or the base without entries.
    #[must_use]
    pub fn last(&self) -> Seq {
        Seq(self.base.0 + self.entries.len() as u64)
    }

    /// The size of all entries, including values that they share with tables.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// How many effects were ever added.
    #[must_use]
    pub const fn pushed(&self) -> u64 {
        self.pushed
    }

    /// The effects after `seq`; `None` if some of them were dropped.
    #[must_use]
    pub fn after(&self, seq: Seq) -> Option<impl Iterator<Item = &RingEntry>> {
        let skipped = usize::try_from(seq.0.checked_sub(self.base.0)?).unwrap_or(usize::MAX);
        Some(self.entries.range(skipped.min(self.entries.len())..).map(|(entry, _)| entry))
    }

    /// The last effect that a viewer with this cursor has seen; `None` if that is no longer known.
    ///
    /// Viewers see a partition's effects in order, so the viewer has also seen all earlier effects.
    #[must_use]
    pub fn resume(&self, cursor: &FeedCursor) -> Option<Seq> {
        let covers = |stamp: Option<Stamp>| stamp.is_some_and(|stamp| cursor.covers(stamp.by, stamp.version));
        let seen = self.entries.iter().rev().find(|(entry, _)| covers(entry.stamp)).map(|(entry, _)| entry.seq);
        // Before the very first effect, nothing can be missing.
        seen.or_else(|| (self.base == Seq::ZERO || covers(self.base_stamp)).then_some(self.base))
    }

    /// Panics if the ring contradicts itself.
    pub(super) fn check_invariants(&self) {
        let numbers = self.entries.iter().map(|(entry, _)| entry.seq.0);
        assert!(numbers.eq(self.base.0 + 1..=self.last().0), "the ring's numbers have a hole");
        let bytes: usize = self.entries.iter().map(|(entry, _)| ENTRY_BYTES + entry.effect.bytes()).sum();
        assert_eq!(self.bytes, bytes, "the ring's bytes differ from the sum over its entries");
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{ClusterId, Generation, Incarnation, Slot};

    use super::*;

    fn node(slot: u8) -> NodeId {
        NodeId::new(Slot(slot), Incarnation(u128::from(slot) + 1))
    }

    fn push(ring: &mut Ring, seq: u64, by: Option<u8>, version: u64) {
        let stamp = by.map(|slot| Stamp { by: node(slot), version: Version(version) });
        ring.push(Seq(seq), stamp, size_of::<Effect>(), Arc::new(Effect::EpochStart { version: Version(version) }));
    }

    fn cursor(places: &[(u8, u64)]) -> FeedCursor {
        let mut cursor = FeedCursor::new(ClusterId(1), Generation(0));
        for &(slot, version) in places {
            cursor.advance(node(slot), Version(version));
        }
        cursor
    }

    fn numbers(ring: &Ring, after: u64) -> Option<Vec<u64>> {
        Some(ring.after(Seq(after))?.map(|entry| entry.seq.0).collect())
    }

    /// Effects 1 to 3 were ordered by n1, but n2 committed the last one.
    fn ring() -> Ring {
        let mut ring = Ring::default();
        push(&mut ring, 1, Some(0), 10);
        push(&mut ring, 2, Some(0), 20);
        push(&mut ring, 3, None, 30);
        push(&mut ring, 4, Some(1), 5);
        push(&mut ring, 5, Some(1), 6);
        ring.check_invariants();
        ring
    }

    #[test]
    fn a_cursor_names_the_last_effect_that_was_sent() {
        let ring = ring();
        assert_eq!(ring.resume(&cursor(&[])), Some(Seq(0)), "the whole history is here");
        assert_eq!(ring.resume(&cursor(&[(0, 10)])), Some(Seq(1)));
        // n1 gave version 30 but died before the commit. So what n1 has closed says nothing about it.
        assert_eq!(ring.resume(&cursor(&[(0, 99)])), Some(Seq(2)));
        assert_eq!(ring.resume(&cursor(&[(0, 99), (1, 5)])), Some(Seq(4)));
        assert_eq!(ring.resume(&cursor(&[(1, 6)])), Some(Seq(5)));
    }

    #[test]
    fn dropped_effects_are_a_gap_only_for_viewers_that_have_not_seen_them() {
        let mut ring = ring();
        (0..2).for_each(|_| _ = ring.evict());
        assert_eq!((ring.base(), ring.last(), numbers(&ring, 2)), (Seq(2), Seq(5), Some(vec![3, 4, 5])));
        assert_eq!(numbers(&ring, 1), None);
        assert_eq!(numbers(&ring, 9), Some(vec![]));
        assert_eq!(ring.resume(&cursor(&[(0, 19)])), None, "2 is gone");
        assert_eq!(ring.resume(&cursor(&[(0, 20)])), Some(Seq(2)));
        (0..9).for_each(|_| _ = ring.evict());
        ring.check_invariants();
        assert_eq!((ring.base(), ring.bytes(), ring.pushed()), (Seq(5), 0, 5));
        assert_eq!(ring.resume(&cursor(&[(1, 6)])), Some(Seq(5)));
        push(&mut ring, 6, Some(1), 7);
        assert_eq!(ring.resume(&cursor(&[(1, 5)])), None);
    }

    #[test]
    fn a_shrinking_ring_frees_memory_before_it_is_empty() {
        let mut ring = Ring::default();
        (1..=1000).for_each(|seq| push(&mut ring, seq, Some(0), seq));
        (0..990).for_each(|_| _ = ring.evict());
        assert!(ring.entries.capacity() <= 64, "{} for {}", ring.entries.capacity(), ring.held());
    }

    #[test]
    fn a_filled_copy_resumes_cursors_that_cover_its_primarys_stamp() {
        let mut ring = ring();
        ring.reset(Seq(40), Some(Stamp { by: node(2), version: Version(70) }));
        assert_eq!(ring.resume(&cursor(&[(2, 69), (1, 99)])), None);
        assert_eq!(ring.resume(&cursor(&[(2, 70)])), Some(Seq(40)));
        // After a gap in its input, the earlier history is useless.
        push(&mut ring, 50, Some(2), 80);
        assert_eq!((ring.base(), ring.resume(&cursor(&[(2, 79)]))), (Seq(49), None));
    }
}
