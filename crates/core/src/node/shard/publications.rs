//! A shard's part of Redis' publish and subscribe (`node/feed`).
//!
//! Every shard sends what it commits as a primary to the nodes with subscribers, and knows how many subscribers each node
//! has. One shard of each such node also *listens*: it receives the publications of all shards.

use std::ops::Bound;

#[cfg(feature = "sim")]
use jumpgate_types::base::rule::is_enforced;
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Blob, Feature, Instant, NodeId, PartitionId, RequestId, Seq, ShardId, Slot, Version};
use jumpgate_types::redis::{ChannelScope, Coverage, Delivery, TopicCount, TopicKind};

use super::context::Context;
use super::outbox::Outbox;
use super::replicas::Replicas;
use super::{ShardCore, ShardOutput};
use crate::node::feed::{
    Addressed, Audience, FeedBody, FeedMessage, FollowerOutput, Interest, Listener, Publisher, TopicReport,
};
use crate::node::message::{AnswerMessage, NodeMessage};
use crate::replica::Replica;

impl ShardCore {
    /// Up to `count` channels or patterns after `start`, with the numbers of their subscribers: at all nodes, or at this one.
    /// Only those count that share channels with `scope`, so a number may be 0.
    #[must_use]
    pub fn topics(
        &self,
        kind: TopicKind,
        start: Bound<&Blob>,
        count: usize,
        is_local: bool,
        scope: ChannelScope,
    ) -> Vec<(Blob, u64)> {
        self.publications.audience().page(kind, start, count, is_local.then_some(self.context.view.me), scope)
    }

    /// Tells one shard of a node that the node's clients have subscribed or unsubscribed, and whether any of them wants key
    /// events. The results come as [`ShardOutput::Delivery`] and [`ShardOutput::Published`]. This needs level 3.
    pub fn handle_subscriptions(&mut self, now: Instant, counts: Vec<TopicCount>, wants_key_events: bool) {
        self.publications.on_subscriptions(now, counts, wants_key_events, &self.context, &mut self.outbox);
    }

    /// Returns whether this shard, as the listener, has delivered all that `partition` has published up to its committed
    /// effect `seq`. If not, the shard renews its subscription at the primary now. The primary would otherwise tell of effects
    /// without publications only at the next regular renewal.
    pub fn handle_catch_up(&mut self, partition: PartitionId, seq: Seq) -> bool {
        self.publications.catch_up(partition, seq, &self.context, &mut self.outbox)
    }
}

/// The sending and the receiving side of publish and subscribe in one shard.
#[derive(Debug)]
pub(super) struct Publications {
    publisher: Publisher,
    /// Active in one shard of a node, while the node has subscribers.
    listener: Listener,
    audience: Audience,
}

impl Publications {
    pub(super) fn new(shard: ShardId) -> Self {
        Self { publisher: Publisher::new(shard.0), listener: Listener::default(), audience: Audience::default() }
    }

    /// The subscribers that all nodes have reported.
    pub(super) const fn audience(&self) -> &Audience {
        &self.audience
    }

    /// When [`Self::renew`] is due.
    pub(super) const fn due_at(&self) -> Instant {
        self.listener.follower.ask_at
    }

    /// Handles a new view. If `is_up_changed`, there may be new nodes to subscribe at.
    pub(super) fn on_view(&mut self, now: Instant, is_up_changed: bool, context: &Context, outbox: &mut Outbox) {
        send(self.publisher.flush(), outbox);
        if is_up_changed {
            self.renew(now, context, outbox);
        }
        let mut out = Vec::new();
        self.listener.follower.handle_view(now, &context.view, &mut out);
        self.on_listener_outputs(now, context.view.me.slot, out, context, outbox);
    }

    // ---- sending -----------------------------------------------------------------------------------------------

    /// Whether some node listens to this shard.
    pub(super) fn has_listeners(&self) -> bool {
        self.publisher.has_listeners()
    }

    pub(super) fn forget_listeners(&mut self) {
        self.publisher.clear();
    }

    /// Takes the numbers of subscribers at the node `from`.
    pub(super) fn on_report(&mut self, now: Instant, from: NodeId, report: TopicReport) {
        self.audience.handle_report(now, from, report);
    }

    /// Begins or renews the subscription of the node `from`.
    pub(super) fn on_interest(
        &mut self,
        now: Instant,
        from: NodeId,
        interest: &Interest,
        context: &Context,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) {
        let has_reports = self.audience.renew(now, from, interest.report);
        let heads = || FeedBody::heads(context.options.shards, replicas, Version::ZERO);
        send(self.publisher.handle_interest(now, from, interest, has_reports, heads), outbox);
    }

    /// Answers a listener that lacks the publications of `partition` after `after`, if this shard leads that partition.
    pub(super) fn on_fetch(
        &mut self,
        from: NodeId,
        partition: PartitionId,
        after: Option<Seq>,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) {
        if let Some(replica) = replicas.of(partition).filter(|replica| replica.is_primary()) {
            send(self.publisher.handle_fetch(from, replica, after), outbox);
        }
    }

    /// Sends all listeners what the effects of `replica` after `before` publish, if it is a primary.
    pub(super) fn send_commits(&mut self, replica: &Replica, before: Seq, outbox: &mut Outbox) {
        if self.has_listeners() && replica.is_primary() {
            send(self.publisher.handle_commit(replica, before), outbox);
        }
    }

    /// Publishes the messages of an ordered run before its commit, if a test breaks the rule against that.
    #[cfg(feature = "sim")]
    pub(super) fn on_run_ordered(&mut self, replica: &Replica, outbox: &mut Outbox) {
        if !is_enforced(Rule::MessagesFollowTheirCommit) {
            send(self.publisher.leak(replica), outbox);
        }
    }

    /// Forgets nodes that haven't renewed, and the subscribers of nodes that are down.
    pub(super) fn sweep(&mut self, now: Instant, context: &Context) {
        self.publisher.sweep(now);
        self.audience.sweep(now, |node| node == context.view.me || context.is_up(node));
    }

    // ---- listening ---------------------------------------------------------------------------------------------

    fn on_subscriptions(
        &mut self,
        now: Instant,
        counts: Vec<TopicCount>,
        wants_key_events: bool,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        if self.listener.follower.id().is_none() {
            self.listener.begin(now, outbox.new_id(), &context.view);
        }
        self.listener.follow_level(context.view.level);
        send_reports(self.listener.change(now, counts, wants_key_events), context, outbox);
        if now >= self.due_at() {
            self.renew(now, context, outbox);
        }
        self.maybe_announce_live(now, context, outbox);
    }

    fn catch_up(&mut self, partition: PartitionId, seq: Seq, context: &Context, outbox: &mut Outbox) -> bool {
        if requires(Rule::ReadsAwaitEarlierEvents, self.listener.follower.has_reached(partition, seq)) {
            return true;
        }
        if let Some((id, primary)) = self.listener.follower.id().zip(context.view.primary(partition)) {
            let interest = self.listener.renew(id, Vec::new());
            outbox.send_to_every_shard(primary, NodeMessage::Interest(interest));
        }
        false
    }

    /// Renews the subscription at all nodes that are up, or ends it if it isn't needed any more or has stalled.
    pub(super) fn renew(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        let Some(id) = self.listener.follower.id() else { return };
        if !self.listener.is_wanted(now) || !context.view.level.has(Feature::PubSub) {
            self.listener.follower.end();
            let last = if self.listener.is_wanted(now) { Delivery::Cut } else { Delivery::Live(Coverage::Nothing) };
            return outbox.push(ShardOutput::Delivery(last));
        } else if self.listener.is_stalled(now) {
            return self.cut_subscribers(now, context, outbox);
        }
        self.listener.follow_level(context.view.level);
        send_reports(self.listener.poll_all_reports(), context, outbox);
        let interest = self.listener.renew(id, Vec::new());
        outbox.broadcast(&context.view, context.view.up, NodeMessage::Interest(interest));
        let mut out = Vec::new();
        self.listener.follower.on_asked(now, &context.view, &mut out);
        self.on_listener_outputs(now, context.view.me.slot, out, context, outbox);
    }

    /// Handles a message of a publishing shard, unless it belongs to another subscription than the current one.
    pub(super) fn on_message(
        &mut self,
        now: Instant,
        from: NodeId,
        id: RequestId,
        message: FeedMessage,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        if self.listener.follower.id() != Some(id) {
            return;
        }
        if let FeedBody::Renewed { renewal, has_reports: false } = message.body {
            self.listener.on_reports_lacking(renewal);
        }
        let is_renewal = matches!(message.body, FeedBody::Renewed { .. });
        let mut out = Vec::new();
        self.listener.follower.handle_message(from, message, &context.view, &mut out);
        self.on_listener_outputs(now, from.slot, out, context, outbox);
        if is_renewal {
            self.maybe_announce_live(now, context, outbox);
        }
    }

    /// Disconnects the subscribers and subscribes anew, because publications may be missing.
    pub(super) fn cut_subscribers(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        if self.listener.follower.id().is_some() {
            outbox.push(ShardOutput::Delivery(Delivery::Cut));
            self.listener.begin(now, outbox.new_id(), &context.view);
        }
    }

    /// Tells the gateway which publications its subscribers are sure to get, if that has changed.
    fn maybe_announce_live(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        if self.listener.follower.id().is_some()
            && let Some(live) = self.listener.poll_live(now, &context.view)
        {
            outbox.push(ShardOutput::Delivery(Delivery::Live(live)));
        }
    }

    /// Carries out the listener's outputs for an input from the node in `sender`.
    fn on_listener_outputs(
        &mut self,
        now: Instant,
        sender: Slot,
        outputs: Vec<FollowerOutput>,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        for output in outputs {
            match output {
                FollowerOutput::Deliver(published) => outbox.push(ShardOutput::Published(sender, published)),
                FollowerOutput::Fetch { from, partition, after } => {
                    outbox.send_to_every_shard(from, NodeMessage::FetchPublications { partition, after });
                }
                FollowerOutput::Restart { node, shard } => {
                    let Some(id) = self.listener.follower.id() else { return };
                    let interest = self.listener.renew(id, vec![shard]);
                    outbox.send_to_every_shard(node, NodeMessage::Interest(interest));
                }
                FollowerOutput::Cut => return self.cut_subscribers(now, context, outbox),
                FollowerOutput::Live => self.maybe_announce_live(now, context, outbox),
                FollowerOutput::Show(_) => {}
            }
        }
    }
}

fn send(messages: Vec<Addressed>, outbox: &mut Outbox) {
    for (to, id, message) in messages {
        outbox.answer(to, id, AnswerMessage::Feed(message));
    }
}

/// Tells all shards of all nodes that are up how many subscribers this node has.
fn send_reports(reports: Vec<TopicReport>, context: &Context, outbox: &mut Outbox) {
    if context.view.level.has(Feature::PubSub) {
        reports
            .into_iter()
            .for_each(|report| outbox.broadcast(&context.view, context.view.up, NodeMessage::Topics(report)));
    }
}
