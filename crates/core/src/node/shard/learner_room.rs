//! Decides which learners have the memory for their copies.
//!
//! | the copy | may fill |
//! |---|---|
//! | is needed for `min_copies`, or replaces one of the reserve | the learner's process, whatever its limit for data is |
//! | is the node's own share, and the running copies are beyond their limits | the same, because writes are refused anyway |
//! | any other | the learner's limit for data |
//!
//! A learner gets all new writes, so a full one refuses them like a backup. So if its copy doesn't fit and writes have enough
//! copies without it, the primary empties it before its node is full. It begins anew once all of it fits.

use jumpgate_types::base::SlotSet;
use jumpgate_types::base::rule::{Rule, forbids};

use super::ShardCore;
use crate::node::Shortage;
use crate::node::load::FITS_PERCENT;
use crate::node::memory_limit::share;
use crate::replica::Replica;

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
        let unlimited = if view.has_all_nodes() && self.is_beyond_limits(replica) { view.up } else { needed };
        let at_limit = tight.difference(unlimited).union(overfull);
        let mut unfit = SlotSet::EMPTY;
        for (slot, done_bytes) in replica.unfinished_learners() {
            // A node reports the part that it has as free, so the whole copy is the exact measure. But its clients may
            // take much of the process for a moment. So a scan that has begun is judged that strictly only at a limit.
            let done_bytes = if at_limit.contains(slot) { 0 } else { done_bytes };
            let bytes = (replica.table().bytes() as u64).saturating_sub(done_bytes);
            if forbids(Rule::CopiesMustFit, bytes > view.rooms.copy_bytes_max(slot, unlimited.contains(slot))) {
                unfit.insert(slot);
            }
        }
        let with_room = view.rooms.taking_needed_copies(unlimited);
        let shut_out = view.shut_out(replica.partition()).difference(with_room).union(unfit);
        let to_empty = unfit.intersection(at_limit).union(shut_out.intersection(full).difference(unlimited));
        // The reserve's partial copies may have the newest writes.
        let kept = needed.union(replica.record().reserve.partial);
        LearnerRoom { unfit, shut_out, to_empty: to_empty.difference(kept) }
    }

    /// Whether a node with an in-sync copy of `replica`'s partition holds more than ordinary writes can have added, for
    /// example because of expiries. Of a backup it is known only that it is full, which counts if this node isn't.
    fn is_beyond_limits(&self, replica: &Replica) -> bool {
        let (bytes, bytes_max) = (self.node_bytes(), self.context.memory_bytes_max());
        let view = &self.context.view;
        let full = view.shortage.full.intersection(replica.record().in_sync);
        bytes > share(bytes_max, FITS_PERCENT) || bytes < bytes_max && !full.is_empty() && !full.contains(view.me.slot)
    }
}
