//! Where each epoch of a partition has ended.
//!
//! After a failover, the effects that the new primary has survive, and effects that only other copies have are dropped.
//! So the last surviving effect of each epoch tells for any position whether its effect survived. Kafka's replicas
//! truncate by the same table (KIP-101).

use bincode::{Decode, Encode};
use jumpgate_types::base::{Epoch, Position};

/// The most epochs that a copy remembers. Only the epochs since the oldest copy of the reserve left the in-sync set are
/// needed.
const EPOCHS_MAX: usize = 32;

/// The epochs in the history of one copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct History {
    /// Nothing is known about earlier epochs.
    known_from: Epoch,
    /// The last effect of each epoch, in rising order. Other copies may have further effects of the last epoch.
    ends: Vec<Position>,
}

impl History {
    /// A history of which only `epoch` and later ones will be known.
    pub(super) const fn since(epoch: Epoch) -> Self {
        Self { known_from: epoch, ends: Vec::new() }
    }

    /// Notes that the history has the effect at `position`, and none after it.
    pub(super) fn end_at(&mut self, position: Position) {
        self.ends.retain(|end| end.epoch < position.epoch);
        // Epoch 0 only marks the start of a numbering, and has no effects.
        if position.epoch != Epoch::ZERO {
            self.ends.push(position);
        }
        if let Some(too_many) = self.ends.len().checked_sub(EPOCHS_MAX).filter(|count| *count > 0) {
            self.ends.drain(..too_many);
            self.known_from = self.ends[0].epoch;
        }
    }

    /// Whether the effect at `position` belongs to this history; `None` if its epoch is too old to tell.
    pub(super) fn contains(&self, position: Position) -> Option<bool> {
        let is_within = |end: &Position| position.seq <= end.seq || end.epoch == self.last_epoch();
        let is_there = self.ends.iter().any(|end| end.epoch == position.epoch && is_within(end));
        (position.epoch >= self.known_from).then_some(is_there)
    }

    /// Replaces this history by `other` if `other` ends in a later epoch, or ends in the same epoch and reaches further
    /// back.
    pub(super) fn keep_newer(&mut self, other: Self) {
        if (other.last_epoch(), self.known_from) > (self.last_epoch(), other.known_from) {
            *self = other;
        }
    }

    fn last_epoch(&self) -> Epoch {
        self.ends.last().map_or(Epoch::ZERO, |end| end.epoch)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Seq;

    use super::*;

    fn at(epoch: u64, seq: u64) -> Position {
        Position::new(Epoch(epoch), Seq(seq))
    }

    fn history(ends: impl IntoIterator<Item = Position>) -> History {
        let mut history = History::default();
        ends.into_iter().for_each(|end| history.end_at(end));
        history
    }

    #[test]
    fn a_history_contains_each_epoch_up_to_its_end_and_all_of_the_last_epoch() {
        let history = history([at(10, 3), at(10, 5), at(30, 7)]);
        let contained = [at(10, 5), at(10, 6), at(20, 6), at(30, 99), at(40, 8)].map(|it| history.contains(it));
        assert_eq!(contained, [true, false, false, true, false].map(Some));
    }

    #[test]
    fn old_epochs_are_forgotten_and_not_taken_for_dropped() {
        let history = history((1..=40).map(|epoch| at(epoch, epoch)));
        assert_eq!([at(8, 8), at(9, 9), at(9, 10)].map(|it| history.contains(it)), [None, Some(true), Some(false)]);
    }

    #[test]
    fn keep_newer_prefers_the_later_epoch_then_the_longer_history() {
        let mut short = History::since(Epoch(20));
        short.end_at(at(20, 9));
        let (old, whole) = (history([at(10, 8)]), history([at(10, 5), at(20, 7)]));
        let mut newest = old.clone();
        for (other, expected) in [(&short, &short), (&whole, &whole), (&short, &whole), (&old, &whole)] {
            newest.keep_newer(other.clone());
            assert_eq!(&newest, expected);
        }
    }
}
