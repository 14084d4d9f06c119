//! More time for runs that compute, change or return much.
//!
//! Only the primary sees that a run is long. It tells the node that has forwarded it, and so on up to the gateway. All of them
//! then wait [`EXTENSION`] longer for the answer. A long turn says so again and again. The time in which the run may *begin* stays the same, because copies remember
//! an earlier attempt only for twice as long.
//!
//! The others drop what they have queued for a node that is declared down, and that is where long answers are. The extension would
//! outlast their stored replies, so such a node gives them up early, and its gateway asks again.

use std::time::Duration;

use jumpgate_requests::lane::EXTENSION;
use jumpgate_types::base::{Instant, NodeId, RequestId};

use super::in_flight::{InFlight, Origin, Work};
use super::requests::is_repeated;
use super::runs::has_script;
use super::{ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, PeerMessage};

/// The pause between two notices.
const EXTEND_EVERY: Duration = Duration::from_secs(2);
/// The time to read the answers that had left their primaries when this node was declared down.
const ANSWERS_ARRIVE_WITHIN: Duration = Duration::from_millis(250);

/// The declarations that this node is down, or up again.
#[derive(Debug, Default)]
pub(super) struct Declarations {
    count: u64,
    /// When the shard heard of the last one, until it has acted on it.
    heard_at: Option<Instant>,
}

impl Work {
    /// When it is answered at the latest.
    pub(super) fn answer_by(&self) -> Instant {
        self.extended_at.map_or(self.deadline, |at| at.max(self.deadline) + EXTENSION)
    }

    /// Gives it more time, unless it has just got some. Returns the notice for its origin. `me` is this node.
    pub(super) fn extend(&mut self, now: Instant, me: NodeId) -> Option<ShardOutput> {
        self.extended_at.is_none_or(|at| now >= at + EXTEND_EVERY).then(|| self.extend_again(now, me))
    }

    fn extend_again(&mut self, now: Instant, me: NodeId) -> ShardOutput {
        self.extended_at = Some(now);
        let answer_by = self.answer_by();
        match &mut self.origin {
            Origin::Client(id) => ShardOutput::Extended(*id),
            Origin::Peer { node, id, until } => {
                let (to, message) = (*node, PeerMessage::Answer(*id, AnswerMessage::Extended));
                let until = std::mem::replace(until, answer_by);
                if to == me { ShardOutput::OtherShard(message) } else { ShardOutput::Peer { to, message, until } }
            }
        }
    }
}

impl ShardCore {
    /// The node that has a forwarded run needs more time for it.
    pub(super) fn on_extended(&mut self, now: Instant, from: NodeId, id: RequestId) {
        if let Some(InFlight::Forwarded { to, work }) = self.in_flight.get_mut(&id)
            && *to == from
        {
            self.outputs.push_back(work.extend_again(now, self.view.me));
        }
    }

    /// Looks whether this node was declared down or up since the last view. Nothing is dropped for a node that stops.
    pub(super) fn note_declaration(&mut self, now: Instant) {
        let count = self.view.clocks.faults.declarations();
        let stops = self.view.stopping.union(self.view.let_go).contains(self.view.me.slot);
        if count != self.declarations.count {
            self.declarations = Declarations { count, heard_at: (!stops).then_some(now) };
        }
    }

    /// Gives up the long runs from before the last declaration. Scripts stay, because their gateway would suspect them of a crash.
    pub(super) fn sweep_dropped_answers(&mut self, now: Instant) {
        let is_due = |heard_at: &mut Instant| now >= *heard_at + ANSWERS_ARRIVE_WITHIN;
        let Some(heard_at) = self.declarations.heard_at.take_if(is_due) else { return };
        let me = self.view.me;
        let is_lost = |to: NodeId, work: &Work| {
            let is_earlier = work.deadline <= heard_at + Duration::from_millis(work.request.timeout_ms.into());
            to != me && work.extended_at.is_some() && is_earlier && is_repeated(work) && !has_script(work)
        };
        self.reroute(now, is_lost, "may have answered while this node was down");
    }
}
