//! The effects of one copy in their order, and how far the copy has applied them.
//!
//! ```text
//!            ring: applied, kept for the feed         not known to be committed
//!   … ───────────────────────────────────────────┬──────────────────────────────┐
//!                          base               applied                         last
//!                           └─ primary only ─────┴──────────── tail ────────────┘
//! ```
//!
//! A primary keeps applied effects in its tail until its learners have acked them. On any other copy the tail begins at
//! `applied`. A commit that is too large for one step is applied in *slices*, with pauses between them.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_collections::RowChanges;
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Epoch, Instant, NodeId, Position, Seq, Version};

use super::history::History;
use super::ring::{Ring, Stamp};
use super::tail::{Entry, Tail};
use crate::store::{Effect, Table};

/// The pause between two slices of a large commit. Other partitions of the shard get their turn in it.
const SLICE_EVERY: Duration = Duration::from_micros(100);

/// A slice does this many times the work of other steps. Timers run at most every 4 ms, so with smaller slices the
/// partition would be unavailable for longer.
pub(super) const STEPS_PER_SLICE: usize = 4;

/// A backup with more uncommitted effects refuses reads instead of searching all of them.
const PENDING_LOOKED_AT_MAX: usize = 16;

/// How many effects are prefetched together. With fewer there is little to gain, and more don't fit into the
/// processor's cache.
const EFFECTS_TOGETHER: std::ops::Range<u64> = 4..512;

/// The tail and the ring of one copy, and the position between them.
///
/// Invariants ([`EffectLog::check_invariants`]): `base ≤ applied ≤ last` in the tail, and the ring ends at `applied`.
#[derive(Clone, Debug, Default)]
pub(super) struct EffectLog {
    tail: Tail,
    /// The last applied effect, which is certainly committed.
    applied: Position,
    /// The version of the last applied effect. A completed scan or merge raises it, because the table then has later
    /// writes.
    applied_version: Version,
    /// Set while a large commit is applied in slices. `applied` may be inside of a run then.
    unapplied: Option<Box<Unapplied>>,
    /// Where the epochs before that of `applied` have ended.
    history: History,
    ring: Ring,
}

/// A commit whose effects aren't all applied yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unapplied {
    pub(super) through: Seq,
    /// When the next slice is due.
    pub(super) at: Instant,
}

impl EffectLog {
    pub(super) const fn tail(&self) -> &Tail {
        &self.tail
    }

    pub(super) const fn ring(&self) -> &Ring {
        &self.ring
    }

    pub(super) const fn history(&self) -> &History {
        &self.history
    }

    pub(super) const fn applied(&self) -> Position {
        self.applied
    }

    pub(super) const fn applied_version(&self) -> Version {
        self.applied_version
    }

    /// The position of the last effect, committed or not.
    pub(super) fn last(&self) -> Position {
        self.tail.last()
    }

    /// The commit that is being applied in slices, if there is one.
    pub(super) fn unapplied(&self) -> Option<&Unapplied> {
        self.unapplied.as_deref()
    }

    /// The number of effects that aren't known to be committed.
    pub(super) fn uncommitted(&self) -> usize {
        (self.tail.last().seq.0 - self.applied.seq.0) as usize
    }

    /// The history through the last effect, committed or not.
    pub(super) fn history_with_tail(&self) -> History {
        let mut history = self.history.clone();
        history.end_at(self.applied);
        let runs = self.tail.runs().into_iter().filter(|run| run.seq > self.applied.seq);
        runs.for_each(|run| history.end_at(run));
        history
    }

    /// Appends the next effect, and returns its position.
    pub(super) fn push(&mut self, entry: Entry) -> Position {
        self.tail.push(entry)
    }

    /// Drops all effects after `seq`. None of them may be applied.
    pub(super) fn truncate_after(&mut self, seq: Seq) {
        self.tail.truncate_after(seq);
    }

    /// Drops all effects. The next one follows `base`.
    pub(super) fn restart_after(&mut self, base: Position, history: History) {
        (self.applied, self.history) = (base, history);
        self.tail.reset(base);
        self.ring.reset(base.seq, None);
    }

    /// Like [`Self::restart_after`], for a copy whose table no longer has the applied effects.
    pub(super) fn clear(&mut self, base: Position, history: History) {
        self.restart_after(base, history);
        (self.applied_version, self.unapplied) = (Version::ZERO, None);
    }

    /// Notes that a scan or a merge has brought the table up to `version`.
    pub(super) const fn set_applied_version(&mut self, version: Version) {
        self.applied_version = version;
    }

    /// Empties the ring. A viewer whose cursor covers `stamp` has seen all applied effects.
    pub(super) fn restart_ring(&mut self, stamp: Stamp) {
        self.ring.reset(self.applied.seq, Some(stamp));
    }

    /// Drops the oldest effect of the ring, and returns the freed bytes.
    #[inline(always)]
    pub(super) fn evict_from_ring(&mut self) -> usize {
        self.ring.evict().unwrap_or(0)
    }

    /// Adds the effects through `point` to the commit that is being applied in slices. Returns false if there is none.
    pub(super) fn extend_slices(&mut self, point: Seq) -> bool {
        let Some(unapplied) = &mut self.unapplied else { return false };
        unapplied.through = unapplied.through.max(point);
        true
    }

    /// Stops applying a commit in slices. Returns the last effect of that commit.
    pub(super) fn cancel_slices(&mut self) -> Option<Seq> {
        self.unapplied.take().map(|unapplied| unapplied.through)
    }

    /// On the primary `me` of `epoch`: passes each effect through `point` to `apply`, and adds it to the ring. The
    /// effects stay in the tail for learners.
    pub(super) fn apply_as_primary(
        &mut self,
        point: Seq,
        epoch: Epoch,
        me: NodeId,
        mut apply: impl FnMut(Position, &Entry),
    ) {
        for (seq, entry) in self.tail.range(self.applied.seq.next()..=point) {
            if entry.epoch != self.applied.epoch {
                self.history.end_at(self.applied);
            }
            self.applied = Position::new(entry.epoch, seq);
            apply(self.applied, entry);
            self.applied_version = entry.effect.version();
            let stamp = (entry.epoch == epoch).then(|| Stamp { by: me, version: entry.effect.version() });
            self.ring.push(seq, stamp, entry.bytes(), Arc::clone(&entry.effect));
        }
    }

    /// On a copy that follows `primary` in `epoch`: passes each effect through `point` to `apply`, and moves it from
    /// the tail to the ring.
    pub(super) fn apply_as_backup(
        &mut self,
        point: Seq,
        epoch: Epoch,
        primary: Option<NodeId>,
        mut apply: impl FnMut(Position, &Entry),
    ) {
        self.tail.take_through(point, |position, entry| {
            if entry.epoch != self.applied.epoch {
                self.history.end_at(self.applied);
            }
            self.applied = position;
            apply(self.applied, &entry);
            self.applied_version = entry.effect.version();
            if !is_enforced(Rule::EveryCopyHasRing) {
                self.ring.reset(self.applied.seq, None);
                return;
            }
            // An effect of an earlier epoch gets no stamp, because its primary may not have shown it to viewers.
            let by = primary.filter(|_| entry.epoch == epoch);
            let stamp = by.map(|by| Stamp { by, version: entry.effect.version() });
            self.ring.push(self.applied.seq, stamp, entry.bytes(), entry.effect);
        });
    }

    /// The effects that aren't known to be committed, in order.
    pub(super) fn uncommitted_entries(&self) -> impl Iterator<Item = (Seq, &Entry)> {
        self.tail.range(self.applied.seq.next()..=self.tail.last().seq)
    }

    /// Whether an effect on `key` may be uncommitted.
    pub(super) fn may_be_pending(&self, key: &Key) -> bool {
        self.uncommitted() > PENDING_LOOKED_AT_MAX || self.last_uncommitted(key).is_some()
    }

    /// The last uncommitted effect on `key`, and when it arrived. The effect may be a flush of its database.
    pub(super) fn last_uncommitted(&self, key: &Key) -> Option<(Instant, Cow<'_, Effect>)> {
        let found = self.uncommitted_entries().filter_map(|(_, entry)| {
            let effect = match &*entry.effect {
                Effect::Packed { pack, .. } if is_enforced(Rule::ReadsSeePackedChanges) => {
                    pack.bounds().filter(|[first, last]| (first..=last).contains(&key))?;
                    Cow::Owned(entry.effect.unpacked().into_iter().find(|change| change.key() == Some(key))?)
                }
                effect => Cow::Borrowed(Some(effect).filter(|effect| concerns(effect, key))?),
            };
            Some((entry.received, effect))
        });
        found.last()
    }

    /// The uncommitted changes of the rows of `id`, in their order.
    pub(super) fn uncommitted_rows(&self, id: CollectionId) -> Vec<RowChanges> {
        let of_id = |effect: &Effect| match effect {
            Effect::Rows { id: of, changes, .. } if *of == id => Some(changes.clone()),
            _ => None,
        };
        let (prefix, mut all) = (id.prefix(), Vec::new());
        for (_, entry) in self.uncommitted_entries() {
            all.extend(of_id(&entry.effect));
            if let Effect::Packed { pack, .. } = &*entry.effect
                && let Some([first, last]) = pack.bounds()
                && (first.as_bytes() <= &prefix[..] || first.as_bytes().starts_with(&prefix))
                && last.as_bytes() >= &prefix[..]
            {
                all.extend(entry.effect.unpacked().iter().filter_map(of_id));
            }
        }
        all
    }

    /// Takes the commit point `point`, and returns the last effect to apply in this step. If effects are left, it sets
    /// the timer for the next slice. A slice ends before a change of rows or a pack. A backup that is already applying
    /// slices also ends a slice between two writes, because many may have piled up meanwhile.
    pub(super) fn slice_through(
        &mut self,
        now: Instant,
        point: Seq,
        is_primary: bool,
        epoch: Epoch,
        step_records: usize,
    ) -> Seq {
        let is_behind = self.unapplied.is_some() && !is_primary;
        let through = self.unapplied.take().map_or(point, |unapplied| unapplied.through.max(point));
        if !is_behind && !self.tail.may_have_rows() {
            return through;
        }
        let slice = STEPS_PER_SLICE * step_records;
        let mut work = 0;
        let mut left = if is_behind { self.ring.left_of_run_after(self.applied.seq) } else { 0 };
        for (seq, entry) in self.tail.range(self.applied.seq.next()..=through) {
            let rows = entry.effect.row_work();
            let is_next_write = is_behind && left == 0 && entry.epoch == epoch && !entry.effect.is_drop();
            if work >= slice && (rows > 0 || is_next_write) {
                self.unapplied = Some(Box::new(Unapplied { through, at: now + SLICE_EVERY }));
                return Seq(seq.0 - 1);
            }
            (work, left) = (work + rows.max(is_behind.into()), entry.effect.left_after(left));
        }
        through
    }

    /// Loads what the effects up to `point` will touch into the processor's cache, because a backup is about to
    /// apply them. A primary has just looked these keys up.
    pub(super) fn prefetch_through(&self, table: &Table, point: Seq) {
        let count = point.0.saturating_sub(self.applied.seq.0);
        if count < EFFECTS_TOGETHER.start {
            return;
        }
        let last = Seq(self.applied.seq.0 + count.min(EFFECTS_TOGETHER.end));
        let effects = || self.tail.range(self.applied.seq.next()..=last).map(|(_, entry)| &*entry.effect);
        table.prefetch_keys(effects().filter_map(Effect::key));
        if let Some(recent) = table.recent() {
            recent.prefetch(effects().filter_map(|effect| Some(effect.dedup_entry()?.once)));
        }
    }

    /// Drops the tail up to `seq`. After a learner has fallen behind or left, that may be hundreds of thousands of
    /// effects, so a large part goes to the garbage of `table`.
    pub(super) fn release_through(&mut self, seq: Seq, step_records: usize, table: &mut Table) {
        let count = seq.0.saturating_sub(self.tail.base().seq.0) as usize;
        if count > step_records && count > self.tail.len() / 2 {
            let released = self.tail.split_through(seq);
            table.discard(count, 0, released);
        } else {
            self.tail.drop_through(seq);
        }
    }

    /// Panics if the tail, the ring and the applied position contradict each other.
    pub(super) fn check_invariants(&self) {
        self.tail.check_invariants();
        self.ring.check_invariants();
        assert_eq!(self.ring.last(), self.applied.seq, "the ring doesn't end with what is applied");
        let (base, applied, last) = (self.tail.base(), self.applied, self.tail.last());
        assert!(base.seq <= applied.seq && applied.seq <= last.seq, "{base} ≤ {applied} ≤ {last} doesn't hold");
        assert_eq!(self.tail.epoch_at(applied.seq), Some(applied.epoch), "what is applied is not in the tail");
    }
}

/// Whether `effect` changes `key`, or flushes its database.
fn concerns(effect: &Effect, key: &Key) -> bool {
    effect.key().is_some_and(
        |changed| if is_enforced(Rule::PendingFlushesCount) { changed.covers(key) } else { changed == key },
    )
}
