//! Runs a call under a shard's lock, and passes on what the shard puts out.

use std::sync::atomic::Ordering;
use std::task::Waker;

use jumpgate_core::node::message::{AnswerMessage, NodeMessage, PeerMessage};
use jumpgate_core::node::{Destination, ShardOutput, Turn, View};
use jumpgate_gateway::pool::Charge;
use jumpgate_gateway::service::{FeedItem, LongAnswer};
use jumpgate_types::base::{InSyncChange, Instant, NodeId, RequestId, ShardId};
use jumpgate_types::codec::Envelope;
use smallvec::SmallVec;

use super::Engine;
use super::shard::{ShardState, hand_over};
use crate::runtime::control_input::ControlInput;
use crate::runtime::garbage;

/// What happens to a shard's new writes before its lock is released.
#[derive(Clone, Copy)]
enum Writes {
    Send,
    /// The shard's task sends the writes later, so that several clients' writes to one partition share a Prepare, an
    /// ack and a commit.
    Gather,
}

/// What remains to be done after the shard's lock is released.
#[derive(Default)]
struct Deferred {
    /// Tasks whose answers have come.
    wakers: SmallVec<[Waker; 4]>,
    every_shard: Vec<NodeMessage>,
    /// For other shards of this node.
    messages: Vec<PeerMessage>,
    proposals: Vec<InSyncChange>,
    turns: SmallVec<[Box<Turn>; 1]>,
}

impl Engine {
    /// Runs `act` on a shard under its lock, then passes on its outputs, also to other shards.
    pub(super) fn with_shard<T>(&self, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        self.with_shard_and(Writes::Send, shard, act)
    }

    /// Like [`Self::with_shard`], but leaves new writes for the shard's task to send in a batch.
    pub(super) fn with_shard_for_client<T>(
        &self,
        shard: ShardId,
        act: impl FnOnce(&mut ShardState, Instant) -> T,
    ) -> T {
        self.with_shard_and(Writes::Gather, shard, act)
    }

    fn with_shard_and<T>(&self, writes: Writes, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        let (result, deferred) = self.act_on(shard, writes, act);
        if !deferred.is_empty() {
            self.carry_out(deferred);
        }
        result
    }

    /// Does the work that was deferred until a shard's lock was released, and the work that this causes in other
    /// shards.
    fn carry_out(&self, mut deferred: Deferred) {
        while !deferred.is_empty() {
            let now_due = std::mem::take(&mut deferred);
            now_due.wakers.into_iter().for_each(Waker::wake);
            now_due.turns.into_iter().for_each(|turn| self.turns.submit(turn));
            if !now_due.proposals.is_empty() {
                self.tell_control(ControlInput::Proposals(now_due.proposals));
            }
            let me = self.view.load().me;
            for message in now_due.every_shard {
                for other in (0..self.shards.len()).map(|other| ShardId(other as u16)) {
                    let message = message.clone();
                    let (_, more) = self
                        .act_on(other, Writes::Send, |state, now| state.shard.handle_node_message(now, me, message));
                    deferred.add(more);
                }
            }
            for message in now_due.messages {
                let Destination::Shard(to) = Destination::of(&message, self.options.shards) else { continue };
                let (_, more) =
                    self.act_on(to, Writes::Send, |state, now| hand_over(&mut state.shard, now, me, message));
                deferred.add(more);
            }
        }
    }

    fn act_on<T>(
        &self,
        shard: ShardId,
        writes: Writes,
        act: impl FnOnce(&mut ShardState, Instant) -> T,
    ) -> (T, Deferred) {
        let locked = &self.shards[shard.index()];
        let mut state = locked.lock();
        let now = self.now();
        locked.progress_at.store(now.0, Ordering::Relaxed);
        // Read the lease before the view. The control core publishes a view before the lease that depends on it. In
        // the reverse order both could be replaced in between, and the shard would use the new lease with the old
        // view.
        let lease_until = Instant(self.lease_until.load(Ordering::Acquire));
        let view = self.view.load();
        let had_changes = state.shard.has_changes();
        state.shard.handle_neighbours(locked.others_bytes.load(Ordering::Relaxed));
        state.shard.catch_up_with(now, &view, lease_until);
        let result = act(&mut state, now);
        let deferred = self.carry(&mut state, writes, &view);
        let (has_gathered, has_changes) = (state.shard.has_gathered(), state.shard.has_changes());
        // Decided under the lock. Otherwise the timer could go to sleep with an outdated deadline.
        let is_earlier = state.next_wake() < state.wake_at;
        if is_earlier {
            state.wake_at = state.next_wake();
        }
        locked.memory_bytes.store(state.shard.memory_bytes(), Ordering::Relaxed);
        drop(state);
        if is_earlier {
            locked.wake.notify_one();
        }
        if has_gathered {
            locked.has_gathered.notify_one();
        }
        if has_changes && !had_changes {
            self.journal.wake();
        }
        (result, deferred)
    }

    /// Passes on a shard's outputs. Messages to peers are queued under the shard's lock, to keep their order.
    fn carry(&self, state: &mut ShardState, writes: Writes, view: &View) -> Deferred {
        let mut deferred = Deferred::default();
        while let Some(output) = match writes {
            Writes::Send => state.shard.poll_output(),
            Writes::Gather => state.shard.poll_output_and_gather(),
        } {
            match output {
                ShardOutput::Peer { to, mut message, until } => {
                    let charged = self.charge_answer(state, to, &mut message);
                    let envelope = Envelope { cluster: view.cluster, generation: view.generation, from: view.me, to };
                    if !self.send(&envelope, &message) {
                        state.unsent.extend(charged.map(|(id, charge)| ((to, id), (charge, until))));
                        state.shard.handle_unsent(to, message, until);
                    }
                }
                ShardOutput::Reply { request, result } => {
                    deferred.wakers.extend(state.answer(request, result, &self.pool))
                }
                ShardOutput::Extended(request) => state.extend(request),
                ShardOutput::EveryShard(message) => deferred.every_shard.push(message),
                ShardOutput::OtherShard(message) => deferred.messages.push(message),
                ShardOutput::Event { event, cursor } => {
                    self.feed.send(FeedItem { event, cursor });
                }
                ShardOutput::FeedCut => {
                    self.feed_live.send_replace(false);
                    self.feed.interrupt();
                }
                ShardOutput::FeedPart { request, result } => {
                    if let Some(resuming) = state.resuming.remove(&request) {
                        let _ = resuming.send(result);
                    }
                }
                ShardOutput::Census { request, census } => {
                    if let Some(counting) = state.counting.remove(&request) {
                        let _ = counting.send(census);
                    }
                }
                ShardOutput::FeedLive => {
                    self.feed_live.send_replace(true);
                }
                ShardOutput::Propose(change) => {
                    self.in_sync_changes.fetch_add(1, Ordering::Relaxed);
                    deferred.proposals.push(change);
                }
                ShardOutput::Delivery(delivery) => self.deliveries.send(delivery),
                ShardOutput::Published(primary, publication) => self.deliveries.send_from(primary, publication),
                ShardOutput::Turn(turn) => deferred.turns.push(turn),
                ShardOutput::Notice(event) => self.handle_event(&event),
                ShardOutput::Garbage(garbage) => garbage::free(garbage),
            }
        }
        deferred
    }

    /// If `message` is a long answer, charges it to the pool. If the pool has no room, the answer becomes an error.
    fn charge_answer(
        &self,
        state: &mut ShardState,
        to: NodeId,
        message: &mut PeerMessage,
    ) -> Option<(RequestId, Charge)> {
        let PeerMessage::Answer(id, AnswerMessage::Forwarded(result)) = message else { return None };
        let long = LongAnswer::of(result.as_ref().ok()?)?;
        let earlier = state.unsent.remove(&(to, *id)).map(|(charge, _)| charge);
        match earlier.map_or_else(|| long.charge_for_peer(&self.pool), Ok) {
            Ok(charge) => Some((*id, charge)),
            Err(error) => {
                *result = Err(error);
                None
            }
        }
    }
}

impl Deferred {
    fn is_empty(&self) -> bool {
        self.wakers.is_empty()
            && self.every_shard.is_empty()
            && self.messages.is_empty()
            && self.proposals.is_empty()
            && self.turns.is_empty()
    }

    fn add(&mut self, more: Self) {
        self.wakers.extend(more.wakers);
        self.every_shard.extend(more.every_shard);
        self.messages.extend(more.messages);
        self.proposals.extend(more.proposals);
        self.turns.extend(more.turns);
    }
}
