//! Decides which learners have the memory for their copies.
//!
//! | the copy | may fill |
//! |---|---|
//! | is needed for `min_copies`, or replaces one of the reserve | the learner's process, whatever its limit for data is |
//! | is the node's own share, and all running copies are beyond their limits | the same, because writes are refused anyway |
//! | is the share of a node that other data has filled, and a running copy is on a full node | the same, for the same reason |
//! | any other | the learner's limit for data |
//!
//! A learner gets all new writes, so a full one refuses them like a backup. So if a copy of the last kind doesn't fit,
//! the primary empties it before its node is full. It begins anew once all of it fits with a margin. The other kinds only pause.

use jumpgate_types::base::SlotSet;
use jumpgate_types::base::rule::{Rule, forbids};

use super::ShardCore;
use crate::node::Shortage;
use crate::node::load::FITS_PERCENT;
use crate::node::memory_limit::share;
use crate::replica::Replica;

/// A learner that was emptied begins again only if its copy would fit at this size, in percent. It may have seemed to fit before,
/// so the same measure could fill and empty it without end.
const RETRY_PERCENT: u64 = 115;

/// The learners of one partition that lack memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LearnerRoom {
    /// They have no room for the rest of the copy.
    pub(super) unfit: SlotSet,
    /// They get no further chunks. This includes the unfit ones.
    pub(super) shut_out: SlotSet,
    /// Those among them that have to give up what they have, and get no writes any more.
    pub(super) to_empty: SlotSet,
}

impl ShardCore {
    /// Which learners of `replica` lack memory.
    pub(super) fn learner_room(&self, replica: &Replica) -> LearnerRoom {
        let view = &self.context.view;
        let Shortage { tight, full, overfull } = view.shortage;
        let needed = view.needing_data(replica.partition());
        let unlimited = needed.union(self.exempt_from_limits(replica));
        let at_limit = tight.difference(unlimited).union(view.rooms.strained(overfull));
        let mut unfit = SlotSet::EMPTY;
        for (slot, done_bytes, was_emptied) in replica.unfinished_learners() {
            // A node reports the part that it has as free, so the whole copy is the exact measure. But its clients may
            // take much of the process for a moment. So a scan that has begun is judged that strictly only at a limit.
            let done_bytes = if at_limit.contains(slot) { 0 } else { done_bytes };
            let bytes = (replica.table().bytes() as u64).saturating_sub(done_bytes);
            let bytes = if was_emptied && !unlimited.contains(slot) { share(bytes, RETRY_PERCENT) } else { bytes };
            if forbids(Rule::CopiesMustFit, bytes > view.rooms.copy_bytes_max(slot, unlimited.contains(slot))) {
                unfit.insert(slot);
            }
        }
        let with_room = view.rooms.taking_needed_copies(unlimited);
        let shut_out = view.shut_out(replica.partition()).difference(with_room).union(unfit);
        let to_empty = unfit.intersection(at_limit).union(shut_out.intersection(full));
        // The reserve's partial copies may have the newest writes.
        let kept = unlimited.union(replica.record().reserve.partial);
        LearnerRoom { unfit, shut_out, to_empty: to_empty.difference(kept) }
    }

    /// The nodes that take their own share of `replica`'s partition whatever their limits for data are.
    fn exempt_from_limits(&self, replica: &Replica) -> SlotSet {
        let view = &self.context.view;
        if !view.has_all_nodes() {
            return SlotSet::EMPTY;
        }
        let (full, backups) = (view.shortage.full, replica.record().in_sync.without(view.me.slot));
        let (bytes, bytes_max) = (self.node_bytes(), self.context.memory_bytes_max());
        // Ordinary writes can't have added this much, but expiries can. Of a backup it is known only that it is full.
        let is_beyond_limit = bytes > share(bytes_max, FITS_PERCENT);
        if is_beyond_limit && backups.is_subset(full) {
            return view.up;
        }
        // The new copy may replace one on a node with room, so it must not be what fills its own node.
        if is_beyond_limit || bytes < bytes_max && !backups.intersection(full).is_empty() {
            return full.iter().filter(|slot| view.rooms.copy_bytes_max(*slot, false) == 0).collect();
        }
        SlotSet::EMPTY
    }
}
