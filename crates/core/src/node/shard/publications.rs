//! A shard's part of publish and subscribe: the publisher of its own commits, the subscribers of all nodes, and for one shard of
//! a node with subscribers, the listener.

use std::ops::Bound;

#[cfg(feature = "sim")]
use jumpgate_types::base::rule::is_enforced;
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Blob, Instant, Level, NodeId, PartitionId, Seq, Slot, Version};
use jumpgate_types::redis::{Coverage, Delivery, TopicCount, TopicKind};

use super::{ShardCore, ShardOutput};
use crate::node::feed::{Addressed, FeedBody, FeedMessage, FollowerOutput, Interest, TopicReport};
use crate::node::message::{AnswerMessage, NodeMessage};

impl ShardCore {
    // ---- the publisher -----------------------------------------------------------------------------------------

    pub(super) fn on_interest(&mut self, now: Instant, from: NodeId, interest: &Interest) {
        let has_reports = self.audience.renew(now, from, interest.report);
        let heads = || FeedBody::heads(self.options.shards, &self.replicas, Version::ZERO);
        let messages = self.publisher.handle_interest(now, from, interest, has_reports, heads);
        self.send_to_listeners(messages);
    }

    pub(super) fn on_publications_fetch(&mut self, from: NodeId, partition: PartitionId, after: Option<Seq>) {
        if self.owns(partition) && self.replicas[self.index(partition)].is_primary() {
            let index = self.index(partition);
            let messages = self.publisher.handle_fetch(from, &self.replicas[index], after);
            self.send_to_listeners(messages);
        }
    }

    /// A replica has applied the effects after `before`.
    pub(super) fn publish_commits(&mut self, index: usize, before: Seq) {
        if !self.publisher.source().is_empty() && self.replicas[index].is_primary() {
            let messages = self.publisher.handle_commit(&self.replicas[index], before);
            self.send_to_listeners(messages);
        }
    }

    /// A primary has ordered a run. Its messages wait for the commit.
    #[cfg(feature = "sim")]
    pub(super) fn on_run_ordered(&mut self, index: usize) {
        if !is_enforced(Rule::MessagesFollowTheirCommit) {
            let messages = self.publisher.leak(&self.replicas[index]);
            self.send_to_listeners(messages);
        }
    }

    /// Forgets nodes that haven't renewed.
    pub(super) fn sweep_publications(&mut self, now: Instant) {
        self.publisher.sweep(now);
        let view = &self.view;
        let is_up = |node: NodeId| view.registered(node.slot) == Some(node) && view.up.contains(node.slot);
        self.audience.sweep(now, |node| node == view.me || is_up(node));
    }

    fn send_to_listeners(&mut self, messages: Vec<Addressed>) {
        for (to, id, message) in messages {
            self.answer(to, id, AnswerMessage::Feed(message));
        }
    }

    /// Up to `count` channels or patterns after `start`, with the numbers of their subscribers: at all nodes, or at this one.
    #[must_use]
    pub fn topics(&self, kind: TopicKind, start: Bound<&Blob>, count: usize, is_local: bool) -> Vec<(Blob, u64)> {
        self.audience.page(kind, start, count, is_local.then_some(self.view.me))
    }

    // ---- the listener ------------------------------------------------------------------------------------------

    /// Tells one shard of a node that its clients have subscribed or unsubscribed, and whether any of them wants key events.
    /// [`ShardOutput::Delivery`] and [`ShardOutput::Published`] bring the rest. It needs level 3.
    pub fn handle_subscriptions(&mut self, now: Instant, counts: Vec<TopicCount>, wants_key_events: bool) {
        if self.listener.follower.id().is_none() {
            self.begin_listening(now);
        }
        let reports = self.listener.change(now, counts, wants_key_events);
        self.send_reports(reports);
        if now >= self.listener.follower.ask_at {
            self.renew_interest(now);
        }
        self.maybe_tell_live(now);
    }

    /// Returns whether that shard has delivered what `partition` has published up to its committed effect `seq`. If not, it
    /// hurries the primary, which would tell of quiet effects only at the next renewal.
    pub fn handle_catch_up(&mut self, partition: PartitionId, seq: Seq) -> bool {
        if requires(Rule::ReadsAwaitEarlierEvents, self.listener.follower.has_reached(partition, seq)) {
            return true;
        }
        if let Some((id, primary)) = self.listener.follower.id().zip(self.view.primary(partition)) {
            let interest = self.listener.renew(id, Vec::new());
            self.tell_node(primary, NodeMessage::Interest(interest));
        }
        false
    }

    fn begin_listening(&mut self, now: Instant) {
        let id = self.new_id();
        self.listener.begin(now, id, &self.view);
    }

    pub(super) fn renew_interest(&mut self, now: Instant) {
        let Some(id) = self.listener.follower.id() else { return };
        if !self.listener.is_wanted(now) || self.view.level < Level::THIRD {
            self.listener.follower.end();
            let last = if self.listener.is_wanted(now) { Delivery::Cut } else { Delivery::Live(Coverage::Nothing) };
            return self.outputs.push_back(ShardOutput::Delivery(last));
        } else if self.listener.is_stalled(now) {
            return self.cut_subscribers(now);
        }
        let reports = self.listener.poll_all_reports();
        self.send_reports(reports);
        let interest = self.listener.renew(id, Vec::new());
        self.tell(self.view.up, NodeMessage::Interest(interest));
        let mut out = Vec::new();
        self.listener.follower.on_asked(now, &self.view, &mut out);
        self.on_listener_outputs(now, out);
    }

    fn send_reports(&mut self, reports: Vec<TopicReport>) {
        if self.view.level >= Level::THIRD {
            reports.into_iter().for_each(|report| self.tell(self.view.up, NodeMessage::Topics(report)));
        }
    }

    pub(super) fn on_listener_message(&mut self, now: Instant, from: NodeId, message: FeedMessage) {
        if let FeedBody::Renewed { renewal, has_reports: false } = message.body {
            self.listener.on_reports_lacking(renewal);
        }
        let (is_renewal, mut out) = (matches!(message.body, FeedBody::Renewed { .. }), Vec::new());
        self.listener.follower.handle_message(from, message, &self.view, &mut out);
        self.on_listener_outputs_of(now, from.slot, out);
        if is_renewal {
            self.maybe_tell_live(now);
        }
    }

    /// Handles a new view. If `is_up_changed`, there may be new nodes to ask.
    pub(super) fn tell_publications_of_view(&mut self, now: Instant, is_up_changed: bool) {
        let quiet = self.publisher.flush();
        self.send_to_listeners(quiet);
        if is_up_changed {
            self.renew_interest(now);
        }
        let mut out = Vec::new();
        self.listener.follower.handle_view(now, &self.view, &mut out);
        self.on_listener_outputs(now, out);
    }

    /// Disconnects the subscribers, because publications may be missing.
    pub(super) fn cut_subscribers(&mut self, now: Instant) {
        if self.listener.follower.id().is_some() {
            self.outputs.push_back(ShardOutput::Delivery(Delivery::Cut));
            self.begin_listening(now);
        }
    }

    fn maybe_tell_live(&mut self, now: Instant) {
        if self.listener.follower.id().is_some()
            && let Some(live) = self.listener.poll_live(now, &self.view)
        {
            self.outputs.push_back(ShardOutput::Delivery(Delivery::Live(live)));
        }
    }

    fn on_listener_outputs(&mut self, now: Instant, outputs: Vec<FollowerOutput>) {
        self.on_listener_outputs_of(now, self.view.me.slot, outputs);
    }

    /// Takes what the listener has made of an input from `sender`.
    fn on_listener_outputs_of(&mut self, now: Instant, sender: Slot, outputs: Vec<FollowerOutput>) {
        for output in outputs {
            match output {
                FollowerOutput::Deliver(published) => self.outputs.push_back(ShardOutput::Published(sender, published)),
                FollowerOutput::Fetch { from, partition, after } => {
                    self.tell_node(from, NodeMessage::FetchPublications { partition, after });
                }
                FollowerOutput::Restart { node, shard } => {
                    let Some(id) = self.listener.follower.id() else { return };
                    let interest = self.listener.renew(id, vec![shard]);
                    self.tell_node(node, NodeMessage::Interest(interest));
                }
                FollowerOutput::Cut => return self.cut_subscribers(now),
                FollowerOutput::Live => self.maybe_tell_live(now),
                FollowerOutput::Show(_) => {}
            }
        }
    }
}
