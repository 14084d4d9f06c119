//! More time for runs that compute, change or return much.
//!
//! Only the primary sees that a run is long. It tells the node that has forwarded the run, and so on up to the gateway.
//! Each of them then waits [`EXTENSION`](jumpgate_requests::lane::EXTENSION) longer for the answer. A long turn repeats
//! this notice. The deadline by which the run must *begin* stays the same, because copies remember an earlier attempt
//! only for twice that time.
//!
//! When a node is declared down, the other nodes drop what they have queued for it, including long answers. If that
//! node waited for the whole extension, the stored replies would be gone by then. So it gives up its long runs early,
//! and its gateway repeats them.

use std::time::Duration;

use jumpgate_types::base::{Instant, NodeId};

use super::ShardCore;
use super::in_flight::Work;
use crate::node::View;

/// The time to read the answers that had left their primaries when this node was declared down.
const ANSWERS_ARRIVE_WITHIN: Duration = Duration::from_millis(250);

/// How often this node was declared down, or up again.
#[derive(Debug, Default)]
pub(super) struct Declarations {
    count: u64,
    /// When the shard heard of the last declaration. `None` once the shard has given up the runs from before it.
    heard_at: Option<Instant>,
}

impl Declarations {
    /// Notes whether this node was declared down or up since the last view. A stopping node ignores that, because the other
    /// nodes drop none of its answers.
    pub(super) fn note_view(&mut self, now: Instant, view: &View) {
        let count = view.clocks.faults.declarations();
        let stops = view.stopping.union(view.let_go).contains(view.me.slot);
        if count != self.count {
            *self = Self { count, heard_at: (!stops).then_some(now) };
        }
    }

    /// Takes the time of the last declaration, once the answers that were on their way then have had time to arrive.
    fn take_due(&mut self, now: Instant) -> Option<Instant> {
        self.heard_at.take_if(|heard_at| now >= *heard_at + ANSWERS_ARRIVE_WITHIN)
    }
}

impl ShardCore {
    /// Gives up the long runs that were forwarded before the last declaration. Scripts stay in flight, because their gateway
    /// would suspect them of having crashed a node.
    pub(super) fn sweep_dropped_answers(&mut self, now: Instant) {
        let Some(heard_at) = self.declarations.take_due(now) else { return };
        let me = self.context.view.me;
        let is_lost = |to: NodeId, work: &Work| {
            let is_earlier = work.deadline <= heard_at + Duration::from_millis(work.request.timeout_ms.into());
            to != me && work.extended_at.is_some() && is_earlier && work.is_repeatable() && !work.has_script()
        };
        self.reroute(now, is_lost, "may have answered while this node was down");
    }
}
