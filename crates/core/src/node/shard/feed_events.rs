//! A shard's part of the change feed (`node/feed`).
//!
//! Every shard sends the changes that it commits as a primary to the nodes with viewers. One shard of each such node also
//! receives the changes of all shards, and collects what a returning viewer has missed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Error, FeedCursor, FeedPart};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, Seq, Version};

use super::context::Context;
use super::outbox::Outbox;
use super::replicas::Replicas;
use super::{ShardCore, ShardOutput};
use crate::node::feed::{
    Broadcaster, FeedBody, FeedMessage, Follower, FollowerOutput, MissedChanges, Since, SincePart, events_after,
    part_since,
};
use crate::node::message::{AnswerMessage, NodeMessage, PartitionSet};
use crate::replica::Replica;

/// How long a returning viewer waits for missing partitions before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

impl ShardCore {
    /// Tells one shard of a node whether the node has viewers.
    pub fn handle_feed_wanted(&mut self, now: Instant, wanted: bool) {
        if wanted {
            self.feed.subscribe(now, &self.context, &mut self.outbox);
        } else {
            self.feed.unsubscribe();
        }
    }

    /// The cursor of a viewer that has seen everything so far.
    #[must_use]
    pub fn feed_cursor(&self) -> Arc<str> {
        self.feed.cursor()
    }

    /// Collects the changes after `cursor` in the partitions `remaining`, or in all if that is empty. The answer is a
    /// [`ShardOutput::FeedPart`] with the returned id.
    pub fn handle_feed_since(
        &mut self,
        now: Instant,
        cursor: &FeedCursor,
        remaining: Vec<u64>,
        wait: Duration,
    ) -> RequestId {
        let id = self.outbox.new_id();
        if !cursor.is_of(self.context.view.cluster, self.context.view.generation) {
            let part = FeedPart { gap: true, ..FeedPart::default() };
            self.outbox.push(ShardOutput::FeedPart { request: id, result: Ok(part) });
            return id;
        }
        let mut wanted = PartitionSet::from_words(remaining);
        if wanted.is_empty() {
            wanted = PartitionSet::first(self.context.partition_count());
        }
        // Lost partitions never have changes to send.
        let lost = self.context.view.table.iter().enumerate().filter(|(_, record)| record.is_lost());
        let mut lost_partitions = PartitionSet::default();
        lost.for_each(|(index, _)| lost_partitions.insert(PartitionId(index as u16)));
        wanted.remove_all(&lost_partitions);
        let since = Since { id, cursor: cursor.clone(), wanted };
        self.sweep_soon(now);
        self.feed.collect_missed(now, since, now + wait, &self.context, &mut self.outbox);
        id
    }
}

/// The sending and the receiving side of the change feed in one shard.
#[derive(Debug, Default)]
pub(super) struct Feed {
    broadcaster: Broadcaster,
    /// Active in one shard of a node, while the node has viewers.
    follower: Follower,
    /// The changes that are being collected for returning viewers.
    missed: BTreeMap<RequestId, MissedChanges>,
}

impl Feed {
    /// When [`Self::renew`] is due.
    pub(super) const fn due_at(&self) -> Instant {
        self.follower.ask_at
    }

    pub(super) fn needs_sweep(&self) -> bool {
        !self.missed.is_empty() || !self.broadcaster.is_empty()
    }

    /// Forgets followers that haven't renewed. Asks again for the missed changes of returning viewers, or gives up.
    pub(super) fn sweep(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        self.broadcaster.sweep(now);
        let ids: Vec<RequestId> = self.missed.keys().copied().collect();
        for id in ids {
            let Some(missed) = self.missed.get(&id) else { continue };
            if now >= missed.deadline {
                self.missed.remove(&id);
                let error = Error::DeadlineBefore("not every partition answered in time".to_owned());
                outbox.push(ShardOutput::FeedPart { request: id, result: Err(error) });
            } else if now >= missed.ask_again_at {
                self.ask_for_missed(now, id, context, outbox);
            }
        }
    }

    // ---- sending -----------------------------------------------------------------------------------------------

    /// The highest version that this shard has closed: it has promised followers that all its later writes are above it.
    pub(super) const fn closed(&self) -> Version {
        self.broadcaster.closed()
    }

    /// [`Self::closed`] as a number, or 0 if a test breaks `Rule::VersionsRise`.
    pub(super) fn version_floor(&self) -> u64 {
        if is_enforced(Rule::VersionsRise) { self.closed().0 } else { 0 }
    }

    /// Whether some node has viewers, or had some so recently that they may return.
    pub(super) fn expects_viewers(&self, now: Instant) -> bool {
        self.broadcaster.expects_viewers(now)
    }

    pub(super) fn forget_followers(&mut self) {
        self.broadcaster.clear();
    }

    /// Begins or renews the subscription `id` of the node `from`. Returns the answer, for [`Self::send`].
    pub(super) fn on_wanted(
        &mut self,
        now: Instant,
        (from, id): (NodeId, RequestId),
        floor: Version,
        restart: &[u16],
        context: &Context,
        replicas: &Replicas,
    ) -> FeedBody {
        let begins = self.broadcaster.handle_wanted(now, from, id, floor, restart.contains(&context.id.0));
        let closed = self.broadcaster.close(context.clock_micros(now), replicas.iter());
        if begins { FeedBody::heads(context.options.shards, replicas, closed) } else { FeedBody::Closed(closed) }
    }

    /// Answers a follower that lacks the changes of `partition` after `after`, if this shard leads that partition.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        partition: PartitionId,
        after: Option<Seq>,
        context: &Context,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) {
        if let Some(replica) = replicas.of(partition).filter(|replica| replica.is_primary()) {
            self.send(Some(from), &FeedBody::Events(events_after(replica, after, true)), context, outbox);
        }
    }

    /// Sends all followers the effects that `replica` has applied after `before`, if it is a primary.
    pub(super) fn send_commits(&mut self, replica: &Replica, mut before: Seq, context: &Context, outbox: &mut Outbox) {
        if !self.broadcaster.is_empty() && replica.is_primary() {
            // If many large writes waited for one ack, they are committed together and don't fit into one message.
            while before < replica.ring().last() {
                let events = events_after(replica, Some(before), false);
                before = events.last;
                self.send(None, &FeedBody::Events(events), context, outbox);
            }
        }
    }

    /// Sends `body` to the follower on the node `to`, or to all followers.
    pub(super) fn send(&mut self, to: Option<NodeId>, body: &FeedBody, context: &Context, outbox: &mut Outbox) {
        for (to, id, message) in self.broadcaster.next_messages(to, context.id.0, body) {
            outbox.answer(to, id, AnswerMessage::Feed(message));
        }
    }

    // ---- receiving ---------------------------------------------------------------------------------------------

    fn subscribe(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        self.follower.begin(now, outbox.new_id(), &context.view);
        self.renew(now, context, outbox);
    }

    fn unsubscribe(&mut self) {
        self.follower.end();
    }

    fn cursor(&self) -> Arc<str> {
        Arc::clone(self.follower.cursor())
    }

    /// Whether `id` names this shard's current subscription to the change feed.
    pub(super) fn is_subscription(&self, id: RequestId) -> bool {
        self.follower.id() == Some(id)
    }

    /// Renews the subscription at all nodes that are up, and asks again for missing changes.
    pub(super) fn renew(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        let Some(id) = self.follower.id() else { return };
        let mut out = Vec::new();
        self.follower.on_asked(now, &context.view, &mut out);
        outbox.broadcast(
            &context.view,
            context.view.up,
            NodeMessage::FeedWanted { id, floor: self.follower.floor(), restart: Vec::new() },
        );
        self.on_follower_outputs(now, out, context, outbox);
    }

    pub(super) fn on_message(
        &mut self,
        now: Instant,
        from: NodeId,
        message: FeedMessage,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        let mut out = Vec::new();
        self.follower.handle_message(from, message, &context.view, &mut out);
        self.on_follower_outputs(now, out, context, outbox);
    }

    /// Handles a new view. If `is_up_changed`, there may be new nodes to subscribe at.
    pub(super) fn on_view(&mut self, now: Instant, is_up_changed: bool, context: &Context, outbox: &mut Outbox) {
        if is_up_changed {
            self.renew(now, context, outbox);
        }
        let mut out = Vec::new();
        self.follower.handle_view(now, &context.view, &mut out);
        self.on_follower_outputs(now, out, context, outbox);
    }

    /// Disconnects the viewers and subscribes anew, because their changes belong to an earlier cluster or some are missing.
    pub(super) fn cut_viewers(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        if self.follower.id().is_some() {
            outbox.push(ShardOutput::FeedCut);
            self.subscribe(now, context, outbox);
        }
    }

    fn on_follower_outputs(
        &mut self,
        now: Instant,
        outputs: Vec<FollowerOutput>,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        for output in outputs {
            match output {
                FollowerOutput::Show(event) => outbox.push(ShardOutput::Event { event, cursor: self.cursor() }),
                FollowerOutput::Fetch { from, partition, after } => {
                    outbox.send_to_every_shard(from, NodeMessage::FeedFetch { partition, after });
                }
                FollowerOutput::Restart { node, shard } => {
                    let Some(id) = self.follower.id() else { return };
                    let floor = self.follower.floor();
                    outbox.send_to_every_shard(node, NodeMessage::FeedWanted { id, floor, restart: vec![shard] });
                }
                FollowerOutput::Live => outbox.push(ShardOutput::FeedLive),
                FollowerOutput::Deliver(_) => {}
                FollowerOutput::Cut => return self.cut_viewers(now, context, outbox),
            }
        }
    }

    // ---- viewers that reconnect --------------------------------------------------------------------------------

    fn collect_missed(
        &mut self,
        now: Instant,
        since: Since,
        deadline: Instant,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        let id = since.id;
        self.missed.insert(id, MissedChanges::new(since, deadline, now));
        self.ask_for_missed(now, id, context, outbox);
    }

    fn ask_for_missed(&mut self, now: Instant, id: RequestId, context: &Context, outbox: &mut Outbox) {
        let Some(missed) = self.missed.get_mut(&id) else { return };
        missed.ask_again_at = now + ASK_AGAIN_AFTER;
        outbox.broadcast(&context.view, context.view.up, NodeMessage::FeedSince(missed.since.clone()));
    }

    /// Takes one shard's part of the missed changes.
    pub(super) fn on_missed_part(&mut self, id: RequestId, part: SincePart, outbox: &mut Outbox) {
        if self.missed.get_mut(&id).is_some_and(|missed| missed.handle_part(part))
            && let Some(missed) = self.missed.remove(&id)
        {
            outbox.push(ShardOutput::FeedPart { request: id, result: Ok(missed.finish()) });
        }
    }
}

/// The changes that a returning viewer has missed, in the partitions whose reads this shard may answer.
pub(super) fn missed_changes(now: Instant, since: &Since, context: &Context, replicas: &Replicas) -> SincePart {
    let is_served =
        |replica: &&Replica| since.wanted.contains(replica.partition()) && now < context.serves_until(replica);
    part_since(since, replicas.iter().filter(is_served))
}
