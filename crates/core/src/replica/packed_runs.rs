//! [Packed runs](jumpgate_commands::packed) at a replica.
//!
//! ```text
//! tail: … │ Run(3, replies) │ Packed: key events │ Packed: 512 deletes │ Packed: puts, drops │
//! ```
//!
//! The primary doesn't index the keys inside of packs as pending, so it couldn't decide another write against them. It
//! therefore orders nothing else until it has applied the packed run. Reads of committed data go on until the first
//! slice is applied.

use jumpgate_commands::packed::Piece;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Seq, Version, limits};

use super::Replica;
use super::ordered::{Decided, RunClock};
use crate::store::Effect;

impl Replica {
    /// Whether this primary has ordered a packed run, and hasn't applied all of it.
    #[must_use]
    pub fn has_packed_run(&self) -> bool {
        let is_open = self.primary.as_ref().is_some_and(|primary| primary.packed_through() > self.log.applied().seq);
        forbids(Rule::WritesAwaitPackedRuns, is_open)
    }

    /// Whether the next write may take seconds: a long run isn't committed yet, or the last commit was a packed run, which
    /// backups begin to apply only then.
    #[must_use]
    pub fn is_behind_large_change(&self) -> bool {
        let applied = self.log.applied().seq;
        self.primary.as_ref().is_some_and(|primary| {
            primary.long_run_through() > applied || primary.packed_through() == applied && applied != Seq::ZERO
        })
    }

    /// Whether this primary replicates or applies a large change, for which requests have to wait.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        let is_large =
            |_| self.log.uncommitted_entries().map(|(_, entry)| entry.bytes()).sum::<usize>() > limits::LONG_BYTES;
        self.has_packed_run()
            || self.primary.is_some() && self.log.unapplied().is_some()
            || self.primary.as_ref().filter(|_| !self.is_serving()).is_some_and(is_large)
    }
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
