//! More time for runs that compute, change or return much.
//!
//! Only the primary sees that a run is long. It tells the node that has forwarded it, and so on up to the gateway. All of them
//! then wait [`EXTENSION`] longer for the answer. A long turn says so again and again. The time in which the run may *begin* stays the same, because copies remember
//! an earlier attempt only for twice as long.

use std::time::Duration;

use jumpgate_commands::lane::EXTENSION;
use jumpgate_types::base::{Instant, NodeId, RequestId};

use super::in_flight::{InFlight, Origin, Work};
use super::{ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, PeerMessage};

/// The pause between two notices.
const EXTEND_EVERY: Duration = Duration::from_secs(2);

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
}
