//! The outputs of a shard until the runtime polls them, and the ids under which the shard expects answers.
//!
//! The outbox also keeps *unsent* answers, which didn't fit into the queue to the node that asked. A queue has room for a
//! few large values, and twenty reads of such values through one follower need more. No node asks for an answer again, so
//! the client would wait until its deadline and not learn the outcome of a write. So each sweep sends these answers again,
//! until their receiver is gone or has stopped waiting. Later than that, they would only block the queue for others.

use std::collections::VecDeque;
use std::panic::RefUnwindSafe;

use jumpgate_types::api::{Error, Response};
use jumpgate_types::base::{Instant, NodeId, Options, RequestId, ShardId, Slot, SlotSet};

use super::ShardOutput;
use super::in_flight::{Origin, Work};
use crate::node::View;
use crate::node::message::{AnswerMessage, NodeMessage, PeerMessage};
use crate::store::Garbage;

/// The outbox remembers this many of the last runs whose answers may be long.
const WATCHED_MAX: usize = 256;

/// Where the parts of a shard put their replies and messages. Outputs leave in the order in which they were added.
#[derive(Debug)]
pub(super) struct Outbox {
    /// This node. Messages to it go to its shards directly.
    me: NodeId,
    outputs: VecDeque<ShardOutput>,
    /// Each unsent answer with its receiver and the end of the receiver's wait, the oldest first.
    unsent: VecDeque<(NodeId, PeerMessage, Instant)>,
    /// The origins of runs that another node should repeat if the connection for their answers breaks, the newest first.
    watched: VecDeque<Origin>,
    /// Ids rise in steps of the number of shards, so that an id tells which shard has issued it.
    next_id: u64,
    shards: u16,
}

impl Outbox {
    pub(super) fn new(id: ShardId, options: &Options) -> Self {
        Self {
            me: options.me,
            outputs: VecDeque::new(),
            unsent: VecDeque::new(),
            watched: VecDeque::new(),
            next_id: u64::from(id.0),
            shards: options.shards,
        }
    }

    /// Takes this node's id from a new view. The id changes when the node begins a new incarnation.
    pub(super) const fn set_me(&mut self, me: NodeId) {
        self.me = me;
    }

    pub(super) fn new_id(&mut self) -> RequestId {
        let id = RequestId(self.next_id);
        self.next_id += u64::from(self.shards);
        id
    }

    /// The id under which a request is in flight. A request of this node's client has an id already.
    pub(super) fn id_for(&mut self, origin: Origin) -> RequestId {
        match origin {
            Origin::Client(id) => id,
            Origin::Peer { .. } => self.new_id(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }

    pub(super) fn push(&mut self, output: ShardOutput) {
        self.outputs.push_back(output);
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<ShardOutput> {
        self.outputs.pop_front()
    }

    /// Takes back the newest output if it is the reply to the request `id`.
    pub(super) fn take_last_reply(&mut self, id: RequestId) -> Option<Result<Response, Error>> {
        self.outputs.back().filter(|last| matches!(last, ShardOutput::Reply { request, .. } if *request == id))?;
        if let ShardOutput::Reply { result, .. } = self.outputs.pop_back()? { Some(result) } else { None }
    }

    /// Hands `data` to the runtime, so that it isn't freed under the shard's lock.
    pub(super) fn discard(&mut self, data: impl RefUnwindSafe + Send + Sync + 'static) {
        let mut garbage = Garbage::default();
        garbage.add(data);
        self.push(ShardOutput::Garbage(garbage));
    }

    // ---- messages ----------------------------------------------------------------------------------------------

    /// Sends a message without a time limit to another node. If the message is lost, its sender has to repeat it.
    pub(super) fn send(&mut self, to: NodeId, message: PeerMessage) {
        self.push(ShardOutput::Peer { to, message, until: Instant::FAR });
    }

    /// Sends a message to one shard of the node `to`, which may be this node. The message is useless after `until`.
    pub(super) fn send_until(&mut self, until: Instant, to: NodeId, message: PeerMessage) {
        self.push(if to == self.me {
            ShardOutput::OtherShard(message)
        } else {
            ShardOutput::Peer { to, message, until }
        });
    }

    /// Sends `message` to every shard of the node `to`, which may be this node.
    pub(super) fn send_to_every_shard(&mut self, to: NodeId, message: NodeMessage) {
        if to == self.me {
            self.push(ShardOutput::EveryShard(message));
        } else {
            self.send(to, PeerMessage::EveryShard(message));
        }
    }

    /// Sends `message` to every shard of the nodes in `slots`, and of this node.
    pub(super) fn broadcast(&mut self, view: &View, slots: SlotSet, message: NodeMessage) {
        for to in slots.iter().filter_map(|slot| view.reader(slot)).filter(|&node| node != view.me) {
            self.send(to, PeerMessage::EveryShard(message.clone()));
        }
        self.push(ShardOutput::EveryShard(message));
    }

    // ---- answers -----------------------------------------------------------------------------------------------

    /// Answers a request: as an output for a client of this node, and as a message for another node.
    pub(super) fn reply(&mut self, origin: Origin, result: Result<Response, Error>) {
        match origin {
            Origin::Client(request) => self.push(ShardOutput::Reply { request, result }),
            Origin::Peer { node, id, until } => self.answer_until(until, node, id, AnswerMessage::Forwarded(result)),
        }
    }

    /// Answers the shard of the node `to` that has issued `id`.
    pub(super) fn answer(&mut self, to: NodeId, id: RequestId, answer: AnswerMessage) {
        self.answer_until(Instant::FAR, to, id, answer);
    }

    /// Like [`Self::answer`], for an answer that is useless after `until`.
    pub(super) fn answer_until(&mut self, until: Instant, to: NodeId, id: RequestId, answer: AnswerMessage) {
        self.send_until(until, to, PeerMessage::Answer(id, answer));
    }

    /// Gives a long run more time for its answer and tells its origin, unless the run has just got an extension.
    pub(super) fn extend_deadline(&mut self, now: Instant, work: &mut Work) {
        if work.may_be_extended(now) {
            self.force_extension(now, work);
        }
    }

    /// Like [`Self::extend_deadline`], however recent the last extension is.
    pub(super) fn force_extension(&mut self, now: Instant, work: &mut Work) {
        match work.extend(now) {
            Origin::Client(id) => self.push(ShardOutput::Extended(id)),
            Origin::Peer { node, id, until } => self.answer_until(until, node, id, AnswerMessage::Extended),
        }
        self.watch_answer(work);
    }

    /// Includes `work` in [`Self::doubt_answers`], if another node has sent it and may repeat it.
    pub(super) fn watch_answer(&mut self, work: &Work) {
        if matches!(work.origin, Origin::Peer { .. }) && work.is_repeatable() && !work.has_script() {
            self.watched.truncate(WATCHED_MAX - 1);
            self.watched.push_front(work.origin);
        }
    }

    /// Has the node in `slot` repeat its watched runs, because the connection with their answers has broken. That node may have
    /// seen a plain end or nothing at all, and would wait for the whole extension. It ignores this for answered runs.
    ///
    /// The runs stay watched, because the notice can be lost like the answer:
    /// 1. A firewall resets the connection at a large packet, and only this node learns of it.
    /// 2. The notice takes the next connection, together with the rest of the long answer.
    /// 3. The firewall resets that one too.
    pub(super) fn doubt_answers(&mut self, now: Instant, slot: Slot) {
        self.watched.retain(|origin| matches!(origin, Origin::Peer { until, .. } if now < *until));
        for origin in self.watched.clone() {
            if matches!(origin, Origin::Peer { node, .. } if node.slot == slot) {
                self.reply(origin, Err(Error::OutcomeUnknown("the connection for its answer broke".to_owned())));
            }
        }
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Keeps an answer for the next sweep. If `count_max` answers are kept already, the oldest is dropped, because its
    /// receiver gives up first.
    pub(super) fn keep_unsent(&mut self, to: NodeId, answer: PeerMessage, until: Instant, count_max: usize) {
        if self.unsent.len() >= count_max {
            self.unsent.pop_front();
        }
        self.unsent.push_back((to, answer, until));
    }

    /// Sends the unsent answers again. The runtime returns those that still don't fit, in the same order.
    pub(super) fn resend_unsent(&mut self, now: Instant, view: &View) {
        for (to, message, until) in std::mem::take(&mut self.unsent) {
            if now < until && view.up.contains(to.slot) && view.peer(to.slot) == Some(to) {
                self.push(ShardOutput::Peer { to, message, until });
            }
        }
    }
}
