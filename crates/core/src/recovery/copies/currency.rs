//! Judges copies by the [last sets](LastSets). Foundings, revivals and reads without a majority all go by this.

use jumpgate_types::base::rule::{Rule, is_enforced, requires};
use jumpgate_types::base::{ClusterId, LogIndex, PartitionId, Slot};

use crate::control::{LastSets, Point, TakenCopy};
use crate::journal::{Moment, Spare};

/// The last sets of a cluster, and its lineage.
#[derive(Clone, Debug)]
pub(crate) struct Judge {
    pub(crate) last_sets: LastSets,
    /// The ancestors, the earliest first, and then the cluster itself.
    pub(crate) clusters: Vec<ClusterId>,
}

/// One node's copy, and what the last set of its partition says about it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Judged {
    pub(crate) spare: Spare,
    pub(crate) taken: TakenCopy,
    /// It has every write that `WAITAOF` has confirmed.
    pub(crate) is_current: bool,
    /// It is the memory or the kept file of a holder, and so has every acknowledged write.
    pub(crate) is_complete: bool,
    /// It has writes that the partition has gone on without.
    pub(crate) is_abandoned: bool,
}

/// The order of the copies of one partition, the best highest. An earlier field weighs more than all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    is_whole: bool,
    /// It has no writes that the partition has gone on without.
    is_of_present_history: bool,
    /// Its last write.
    last: Point,
}

impl Judge {
    /// Judges the copy of `partition` that the node in `slot` has; `None` if it is of another lineage.
    pub(crate) fn judge(&self, partition: PartitionId, slot: Slot, spare: Spare) -> Option<Judged> {
        let Spare { copy, provenance, .. } = spare;
        let set = self.last_sets.sets.get(partition.index())?;
        let age = self.clusters.iter().rev().position(|cluster| *cluster == copy.cluster)?;
        let founding = self.last_sets.founding.checked_sub(age as u32)?;
        let last = Point::of_effect(founding, copy.last);
        let known = provenance.checkpointed.max(provenance.survived.unwrap_or(LogIndex::ZERO));
        let reach = last.max(Point::of_entry(founding, known));
        let is_in_memory = provenance.survived.is_some();
        let is_complete = copy.is_whole && is_in_memory && set.entered(slot).is_some_and(|entered| entered <= reach);
        let is_recent = !provenance.is_damaged && self.last_sets.current_from(partition, slot) <= reach;
        let is_current = is_complete || copy.is_whole && requires(Rule::OnlyCurrentCopiesContinue, is_recent);
        let taken = TakenCopy { slot, last, on_disk: if is_in_memory { None } else { Some(reach) } };
        Some(Judged { spare, taken, is_current, is_complete, is_abandoned: !is_current && set.has_dropped(last) })
    }
}

impl Judged {
    pub(crate) const fn slot(&self) -> Slot {
        self.taken.slot
    }

    pub(crate) fn rank(&self) -> Rank {
        let copy = self.spare.copy;
        let last =
            if is_enforced(Rule::LaterClustersOutrank) { self.taken.last } else { Point::of_effect(0, copy.last) };
        Rank { is_whole: copy.is_whole, is_of_present_history: !self.is_abandoned, last }
    }

    /// The moment up to which this copy has every write: the last checkpoint of any of `all` that it continues.
    pub(crate) fn checkpoint_among(&self, all: &[Self]) -> Option<Moment> {
        let shorter = all.iter().filter(|other| !other.is_abandoned && other.rank() <= self.rank());
        shorter.chain([self]).filter_map(|other| other.spare.copy.checkpoint).max()
    }
}
