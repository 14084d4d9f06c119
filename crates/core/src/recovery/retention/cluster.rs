//! The facts that loaded files are judged by, and the possible verdicts.

use jumpgate_types::base::{Generation, LogIndex, PartitionId, PartitionRecord, SlotSet};

use crate::control::Origin;
use crate::keep::Offer;
use crate::recovery::facts::ViewFacts;

/// What a cluster has made of the data in a node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It has all of that data, or a later state of it. The files are deleted once they are replaced.
    Contained,
    /// It needs the files, but may have given up some of their data. They are set aside once they are replaced.
    Suspect,
    /// It may lack some of the data, and has no use for the files. They are set aside at once.
    LeftOut,
}

/// What a member knows about its founded cluster.
pub(super) struct Cluster<'a> {
    pub(super) view: &'a ViewFacts<'a>,
    /// `None` if no journal had a part in the founding.
    pub(super) origin: Option<&'a Origin>,
    /// The cluster was founded from files, or has recovered, and no partition was lossy or lost then.
    pub(super) is_lossless: bool,
    /// Whether an operator may have accepted a loss after this log entry.
    pub(super) may_have_accepted_loss: &'a dyn Fn(LogIndex) -> bool,
}

impl Cluster<'_> {
    /// The verdict in a cluster without an [`Origin`], which doesn't record whose files it has taken. But a plan names
    /// only nodes whose files count, so the partition table shows it.
    pub(super) fn judge_by_table(&self, offer: &Offer) -> Verdict {
        let view = self.view;
        let is_named = |record: &PartitionRecord| record.in_sync.union(record.reserve.complete).contains(view.me.slot);
        let is_founder = view.is_registered(view.me) && view.generation == Generation::ZERO;
        let is_taken = view.table.iter().any(is_named) || partitions_in(offer).next().is_none();
        if self.is_lossless && is_founder && is_taken { Verdict::Contained } else { Verdict::LeftOut }
    }

    /// Whether the founding with this `origin` has read the files of `offer`.
    pub(super) fn was_founded_with(&self, origin: &Origin, offer: &Offer) -> bool {
        origin.taken.contains(self.view.me.slot) && origin.ancestors.contains(&offer.cluster)
    }

    /// Whether the founding with this `origin`, or anything since, may have given up data of this node's files.
    pub(super) fn may_have_lost_since(&self, origin: &Origin) -> bool {
        origin.is_agreed
            || origin.suspect.contains(self.view.me.slot)
            || self.view.generation != Generation::ZERO
            || (self.may_have_accepted_loss)(LogIndex::ZERO)
    }

    /// Whether `partition` is still in sync on a process that had it in sync when the files of `offer` were written.
    pub(super) fn has_lived_on(&self, offer: &Offer, partition: PartitionId) -> bool {
        let in_sync = self.view.record(partition).map_or(SlotSet::EMPTY, |record| record.in_sync);
        let always_in_sync = offer.holders[partition.index()].in_sync.intersection(in_sync);
        always_in_sync.iter().any(|slot| offer.registered.get(slot.index()) == Some(&self.view.registered(slot)))
    }
}

/// The partitions with a copy in the files of `offer`.
pub(super) fn partitions_in(offer: &Offer) -> impl Iterator<Item = PartitionId> {
    (0..).zip(&offer.copies).filter(|(_, last)| last.is_some()).map(|(number, _)| PartitionId(number))
}
