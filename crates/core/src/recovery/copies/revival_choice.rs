//! Decides with what a partition continues that has no primary in a running cluster.
//!
//! | the partition | verdict |
//! |---|---|
//! | has an in-sync process that is only silent | it waits: that process has every write |
//! | has a holder whose process is heard and has yet to join | it waits, unless another such process is there |
//! | has a current copy on a running node | it continues by itself, with the best loaded copy |
//! | has none, and some holder is absent | it waits for that node |
//! | has none anywhere | it is lost |
//!
//! In each case that waits, an operator may accept the loss. The partition then takes the best copy that is there.

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{PartitionRecord, Slot, SlotSet};

use super::currency::Judged;
use crate::control::Source;
use crate::journal::Moment;

/// All that the nodes have of one partition without a primary.
#[derive(Clone, Debug)]
pub(crate) struct Candidates {
    pub(crate) record: PartitionRecord,
    /// The holders in its last set. A removed one can be added again.
    pub(crate) holders: SlotSet,
    /// The node whose older copy was accepted.
    pub(crate) chosen: Option<Slot>,
    /// The nodes that are up, and those of them that are still looking for a copy.
    pub(crate) up: SlotSet,
    pub(crate) searching: SlotSet,
    /// The other nodes that are heard, and whose processes have copies in memory.
    pub(crate) survivors: SlotSet,
    pub(crate) copies: Vec<Judged>,
}

/// What becomes of a partition without an operator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verdict {
    /// It continues with this.
    Continues(ChosenCopy),
    /// These nodes are reading their journals.
    Reading(SlotSet),
    /// It returns if one of these nodes does.
    Awaits(SlotSet),
    /// No holder has a current copy.
    Lost,
}

/// With what a partition continues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChosenCopy {
    pub(crate) slot: Slot,
    pub(crate) source: Source,
    /// See [`Revival::is_agreed`](crate::control::Revival::is_agreed).
    pub(crate) is_agreed: bool,
    /// Up to when it has every write.
    pub(crate) checkpoint: Option<Moment>,
}

impl Candidates {
    pub(crate) fn verdict(&self) -> Verdict {
        if !self.record.in_sync.is_empty() {
            return Verdict::Awaits(self.record.in_sync);
        }
        let chosen = self.copies.iter().find(|copy| Some(copy.slot()) == self.chosen);
        let current = self.best(|copy| copy.is_current && is_enforced(Rule::CurrentCopiesRevive));
        let is_complete = self.copies.iter().any(|copy| copy.is_complete);
        let searching = self.searching.intersection(self.holders);
        let survivors = self.survivors.intersection(self.holders);
        if !is_complete && chosen.is_none() {
            if !searching.is_empty() {
                return Verdict::Reading(searching);
            } else if forbids(Rule::PartitionsAwaitHeardSurvivors, !survivors.is_empty()) {
                return Verdict::Awaits(survivors);
            }
        }
        match current.or(chosen) {
            Some(copy) if !copy.spare.is_loaded => Verdict::Reading(SlotSet::EMPTY.with(copy.slot())),
            Some(copy) => {
                let best = self.best(|other| other.spare.is_loaded).unwrap_or(copy);
                Verdict::Continues(self.choice_of(best, chosen.is_some()))
            }
            None if self.holders.is_subset(self.up) => Verdict::Lost,
            None => Verdict::Awaits(self.holders.difference(self.up)),
        }
    }

    /// With what the partition continues if a loss is accepted. Without any copy, it begins empty in the slot
    /// `otherwise`.
    pub(crate) fn fallback(&self, otherwise: Slot) -> ChosenCopy {
        let best = self.best(|_| true);
        let without_copy = ChosenCopy { slot: otherwise, source: Source::Empty, is_agreed: true, checkpoint: None };
        let choice = best.map_or(without_copy, |copy| self.choice_of(copy, true));
        // A copy in the reserve has all that its own journal has, and gets the newer writes of the learners.
        let reserve = self.record.reserve.complete.intersection(self.up);
        let in_reserve = match best {
            Some(copy) if copy.is_current || self.holders.contains(copy.slot()) => None,
            Some(copy) if self.copies.iter().any(|other| reserve.contains(other.slot())) => {
                self.best(|other| reserve.contains(other.slot()) && other.rank() == copy.rank()).map(Judged::slot)
            }
            _ => reserve.lowest(),
        };
        let Some(slot) = in_reserve else { return choice };
        let own = self.copies.iter().find(|copy| copy.slot() == slot);
        ChosenCopy {
            slot,
            source: Source::Reserve,
            checkpoint: own.and_then(|copy| copy.checkpoint_among(&self.copies)),
            ..choice
        }
    }

    /// The [`Self::fallback`], if the settings accept its loss: its last checkpoint is at most `loss_max` before
    /// `ended_ms`, when the partition lost its last copy. No node may be about to bring a better copy.
    pub(crate) fn fallback_within(
        &self,
        loss_max: Option<Duration>,
        ended_ms: Option<u64>,
        otherwise: Slot,
    ) -> Option<ChosenCopy> {
        if !self.searching.is_empty() || !self.survivors.intersection(self.holders).is_empty() {
            return None;
        }
        let choice = self.fallback(otherwise);
        let lost = Duration::from_millis(ended_ms?.saturating_sub(choice.checkpoint?.clock_ms));
        (lost <= loss_max?).then_some(choice)
    }

    fn best(&self, counts: impl Fn(&Judged) -> bool) -> Option<&Judged> {
        self.copies
            .iter()
            .filter(|copy| counts(copy))
            .max_by_key(|copy| (copy.rank(), copy.spare.is_loaded, copy.is_current))
    }

    fn choice_of(&self, copy: &Judged, is_agreed: bool) -> ChosenCopy {
        let source = if copy.spare.is_loaded { Source::Loaded(copy.taken) } else { Source::Journal };
        ChosenCopy { slot: copy.slot(), source, is_agreed, checkpoint: copy.checkpoint_among(&self.copies) }
    }
}
