//! Runs a call under a shard's lock, and passes on what the shard puts out.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::task::Waker;

use arc_swap::Guard;
use jumpgate_core::node::message::{AnswerMessage, NodeMessage, PeerMessage};
use jumpgate_core::node::{Destination, ShardOutput, Turn, View};
use jumpgate_gateway::pool::Charge;
use jumpgate_gateway::service::{FeedItem, LongAnswer, ReceiverRoom};
use jumpgate_types::api::cause::Cause;
use jumpgate_types::base::{InSyncChange, Instant, NodeId, RequestId, ShardId};
use jumpgate_types::codec::Envelope;
use smallvec::SmallVec;

use super::Engine;
use super::shard::{LockedShard, ShardState, hand_over};
use crate::runtime::control_input::ControlInput;
use crate::runtime::garbage;

/// What happens to a shard's new writes, and to its messages for other nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writes {
    /// The writes are queued for their copies before the lock is released. The caller flushes the links.
    Send,
    /// The shards' loop does both later, so that several clients' writes to one partition share a Prepare, an ack and a
    /// commit.
    Gather,
}

/// A shard whose lock is held, and that has the newest view and lease.
struct Hold<'a> {
    locked: &'a LockedShard,
    state: MutexGuard<'a, ShardState>,
    now: Instant,
    view: Guard<Arc<View>>,
    /// Whether the journal had changes to take when the hold began.
    had_changes: bool,
}

/// What remains to be done after the shard's lock is released.
#[derive(Default)]
struct Deferred {
    /// Tasks whose answers have come.
    wakers: SmallVec<[Waker; 2]>,
    /// Whether messages wait for a flush of the links.
    has_queued: bool,
    /// Most calls have none of this.
    further: Option<Box<Further>>,
}

#[derive(Default)]
struct Further {
    every_shard: Vec<NodeMessage>,
    /// For other shards of this node.
    messages: Vec<PeerMessage>,
    proposals: Vec<InSyncChange>,
    turns: SmallVec<[Box<Turn>; 1]>,
}

impl Engine {
    /// Runs `act` on a shard under its lock, then passes on its outputs, also to other shards and nodes.
    pub(super) fn with_shard<T>(&self, shard: ShardId, act: impl FnOnce(&mut ShardState, Instant) -> T) -> T {
        let result = self.with_shard_and(Writes::Send, shard, act);
        self.transport.flush();
        result
    }

    /// Like [`Self::with_shard`], but leaves what goes to other nodes to the shards' loop.
    #[inline]
    pub(super) fn with_shard_for_client<T>(
        &self,
        shard: ShardId,
        act: impl FnOnce(&mut ShardState, Instant) -> T,
    ) -> T {
        self.with_shard_and(Writes::Gather, shard, act)
    }

    #[inline]
    pub(super) fn with_shard_and<T>(
        &self,
        writes: Writes,
        shard: ShardId,
        act: impl FnOnce(&mut ShardState, Instant) -> T,
    ) -> T {
        let mut hold = self.hold(shard);
        let result = act(&mut hold.state, hold.now);
        self.finish(hold, writes);
        result
    }

    /// For the shards' loop: begins a shard's queued writes, runs its due timers, and sends what it has gathered. Returns
    /// its next deadline.
    pub(super) fn visit(&self, shard: ShardId) -> Instant {
        let (mut hold, mut deferred) = (self.hold(shard), Deferred::default());
        hold.state.shard.begin_queued_writes(hold.now);
        hold.state.handle_timeout(hold.now);
        self.carry(&mut hold, Writes::Send, &mut deferred);
        if hold.state.shard.has_ready_writes() {
            hold.locked.call_loop_after_sockets();
        }
        let wake_at = hold.state.next_wake();
        hold.state.wake_at = wake_at;
        self.release(hold);
        self.carry_out(&mut deferred);
        wake_at
    }

    fn hold(&self, shard: ShardId) -> Hold<'_> {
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
        Hold { locked, state, now, view, had_changes }
    }

    /// Passes on a shard's outputs, and releases its lock.
    fn finish(&self, hold: Hold<'_>, writes: Writes) {
        let (locked, mut deferred) = (hold.locked, Deferred::default());
        let calls_loop = self.end_hold(hold, writes, &mut deferred);
        self.carry_out(&mut deferred);
        // The tasks that were woken come before the loop. So the pop of a woken worker shares a Prepare with the push.
        if calls_loop || deferred.has_queued && writes == Writes::Gather {
            locked.call_loop();
        }
    }

    /// Ends a hold of another shard's lock, whose writes are sent at once.
    fn end_further_hold(&self, hold: Hold<'_>, deferred: &mut Deferred) {
        let locked = hold.locked;
        if self.end_hold(hold, Writes::Send, deferred) {
            locked.call_loop();
        }
    }

    /// Returns whether the caller must call the shard's loop.
    #[inline]
    #[must_use]
    fn end_hold(&self, mut hold: Hold<'_>, writes: Writes, deferred: &mut Deferred) -> bool {
        self.carry(&mut hold, writes, deferred);
        // Decided under the lock. Otherwise the loop could go to sleep with an outdated deadline.
        let shard = &hold.state.shard;
        let calls_loop =
            shard.has_gathered() || shard.has_ready_writes() || hold.state.next_wake() < hold.state.wake_at;
        self.release(hold);
        calls_loop
    }

    #[inline]
    fn release(&self, Hold { locked, state, had_changes, .. }: Hold<'_>) {
        let has_changes = state.shard.has_changes();
        locked.memory_bytes.store(state.shard.memory_bytes(), Ordering::Relaxed);
        drop(state);
        if has_changes && !had_changes {
            self.journal.alarm.wake();
        }
    }

    /// Does the work that was deferred until a shard's lock was released, and the work that this causes in other
    /// shards.
    #[inline]
    fn carry_out(&self, deferred: &mut Deferred) {
        loop {
            if !deferred.wakers.is_empty() {
                deferred.wakers.drain(..).for_each(Waker::wake);
            }
            let Some(further) = deferred.further.take() else { return };
            self.carry_further(*further, deferred);
        }
    }

    fn carry_further(&self, further: Further, deferred: &mut Deferred) {
        further.turns.into_iter().for_each(|turn| self.turns.submit(turn));
        if !further.proposals.is_empty() {
            self.tell_control(ControlInput::Proposals(further.proposals));
        }
        for message in further.every_shard {
            for other in (0..self.options.shards).map(ShardId) {
                let mut hold = self.hold(other);
                hold.state.shard.handle_node_message(hold.now, hold.view.me, message.clone());
                self.end_further_hold(hold, deferred);
            }
        }
        for message in further.messages {
            let Destination::Shard(to) = Destination::of(&message, self.options.shards) else { continue };
            let mut hold = self.hold(to);
            hand_over(&mut hold.state.shard, hold.now, hold.view.me, message);
            self.end_further_hold(hold, deferred);
        }
    }

    /// Passes on a shard's outputs. Messages to peers are queued under the shard's lock, to keep their order.
    #[inline]
    fn carry(&self, hold: &mut Hold<'_>, writes: Writes, deferred: &mut Deferred) {
        let reply_bytes = hold.state.shard.waiting_reply_bytes();
        if reply_bytes != hold.state.waiting_replies.bytes() {
            hold.state.waiting_replies.force(reply_bytes);
        }
        while let Some(output) = match writes {
            Writes::Send => hold.state.shard.poll_output(),
            Writes::Gather => hold.state.shard.poll_output_and_gather(),
        } {
            self.carry_one(&mut hold.state, output, &hold.view, deferred);
        }
    }

    fn carry_one(&self, state: &mut ShardState, output: ShardOutput, view: &View, deferred: &mut Deferred) {
        match output {
            ShardOutput::Peer { to, mut message, until } => {
                let charged = self.charge_answer(state, view, to, &mut message);
                let envelope = Envelope { cluster: view.cluster, generation: view.generation, from: view.me, to };
                deferred.has_queued = true;
                let is_queued = match charged.as_ref().and_then(|(id, long, _)| Some((*id, long.bytes_of_read()?))) {
                    Some((id, bytes)) => self.queue_answer(&envelope, id, &mut message, bytes, until),
                    None => self.transport.queue(&envelope, &message),
                };
                if !self.count_dropped(is_queued) {
                    state.unsent.extend(charged.map(|(id, _, charge)| ((to, id), (charge, until))));
                    state.shard.handle_unsent(to, message, until);
                }
            }
            ShardOutput::Reply { request, result } => {
                if let Some(waker) = state.answer(request, result, &self.pool) {
                    deferred.wakers.push(waker);
                }
            }
            ShardOutput::Extended(request) => state.extend(request),
            ShardOutput::EveryShard(message) => deferred.further().every_shard.push(message),
            ShardOutput::OtherShard(message) => deferred.further().messages.push(message),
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
                deferred.further().proposals.push(change);
            }
            ShardOutput::Delivery(delivery) => self.deliveries.send(delivery),
            ShardOutput::Published(primary, publication) => self.deliveries.send_from(primary, publication),
            ShardOutput::Turn(turn) => deferred.further().turns.push(turn),
            ShardOutput::Notice(event) => self.handle_event(&event),
            ShardOutput::Garbage(garbage) => garbage::free(garbage),
        }
    }

    /// Queues the long `answer` to a read. If it would arrive after `until`, it becomes an error that a gateway repeats
    /// without counting the time.
    #[cold]
    fn queue_answer(
        &self,
        envelope: &Envelope,
        id: RequestId,
        answer: &mut PeerMessage,
        bytes: usize,
        until: Instant,
    ) -> bool {
        self.transport.queue_answer(envelope, answer, bytes, until.since(self.now())).unwrap_or_else(|| {
            let error = Cause::kept_busy("the link to this node busy, as reads of large values do");
            *answer = PeerMessage::Answer(id, AnswerMessage::Forwarded(Err(error)));
            self.transport.queue(envelope, answer)
        })
    }

    /// If `message` is a long answer, charges it to the pool. If the pool or the receiver has no room, the answer becomes an error.
    fn charge_answer(
        &self,
        state: &mut ShardState,
        view: &View,
        to: NodeId,
        message: &mut PeerMessage,
    ) -> Option<(RequestId, LongAnswer, Charge)> {
        let PeerMessage::Answer(id, AnswerMessage::Forwarded(result)) = message else { return None };
        let response = result.as_ref().ok()?;
        let long = LongAnswer::of(response)?;
        let earlier = state.unsent.remove(&(to, *id)).map(|(charge, _)| charge);
        let admit = || {
            let charge = long.charge_for_peer(&self.pool)?;
            let room = |bytes| {
                let is_one_value = long.is_one_value(response);
                if view.rooms.admit_answer(self.now(), to.slot, bytes, is_one_value) {
                    ReceiverRoom::Enough
                } else if view.rooms.has_room_for_answer(to.slot, bytes, is_one_value) {
                    ReceiverRoom::AfterOthers
                } else if view.rooms.may_admit_answer_later(to.slot, bytes, is_one_value) {
                    ReceiverRoom::TooLittleNow
                } else {
                    ReceiverRoom::TooLittleAtRest
                }
            };
            long.check_receiver(room).map(|()| charge)
        };
        match earlier.map_or_else(admit, Ok) {
            Ok(charge) => Some((*id, long, charge)),
            Err(error) => {
                *result = Err(error);
                None
            }
        }
    }
}

impl Deferred {
    fn further(&mut self) -> &mut Further {
        self.further.get_or_insert_default()
    }
}
