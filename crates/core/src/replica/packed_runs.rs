//! [Packed runs](jumpgate_commands::packed) at a replica.
//!
//! ```text
//! tail: … │ Run(3, replies) │ Packed: key events │ Packed: 512 deletes │ Packed: puts, drops │
//! ```
//!
//! The primary doesn't note their keys as pending, so it orders nothing else until it has applied them. Reads of committed data go
//! on until the first slice.

use std::borrow::Cow;

use jumpgate_commands::packed::Piece;
use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, Version, limits};

use super::Replica;
use super::runs::RunClock;
use super::writes::Decided;
use crate::store::Effect;

impl Replica {
    /// Whether this primary has ordered a packed run, and hasn't applied all of it.
    #[must_use]
    pub fn has_packed_run(&self) -> bool {
        let is_open = self.primary.as_ref().is_some_and(|primary| primary.packed_through > self.applied.seq);
        forbids(Rule::WritesAwaitPackedRuns, is_open)
    }

    /// Whether this primary replicates or applies a large change, for which requests have to wait.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let is_large =
            |_| self.uncommitted_entries().map(|(_, it)| it.effect.bytes()).sum::<usize>() > limits::LONG_BYTES;
        self.has_packed_run()
            || self.primary.is_some() && self.unapplied.is_some()
            || self.primary.as_ref().filter(|_| !self.is_serving()).is_some_and(is_large)
    }

    /// The effects of a packed run, still without their versions.
    pub(super) fn plan_pieces(clock: RunClock, pieces: Vec<Piece>) -> impl Iterator<Item = Decided> {
        pieces.into_iter().map(move |piece| {
            let effect = match piece {
                Piece::Packed(pack) => Effect::Packed { version: Version::ZERO, age_ms: 0, pack },
                Piece::Alone(change) => Effect::of_change(change, Version::ZERO, 0),
            };
            Decided { effect, since: clock.base() }
        })
    }

    /// Notes that the last effects in the tail are those of a packed run.
    pub(super) fn note_packed_run(&mut self) {
        let (last, newest) = (self.tail.last().seq, self.version_max);
        self.primary.iter_mut().for_each(|primary| primary.packed_through = last);
        if is_enforced(Rule::WatchesSeePackedRuns) {
            self.note_any_deleted(newest);
        }
    }

    /// The last uncommitted effect on `key`, and when it arrived. That may be a flush of its database.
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
}

/// Whether `effect` changes `key`, or flushes its database.
fn concerns(effect: &Effect, key: &Key) -> bool {
    effect.key().is_some_and(|it| if is_enforced(Rule::PendingFlushesCount) { it.covers(key) } else { it == key })
}
