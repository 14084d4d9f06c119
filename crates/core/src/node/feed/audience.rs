//! The numbers of subscribers that each node has reported, by channel and pattern. `PUBLISH` and `PUBSUB` count with
//! these numbers. Delivering a message doesn't need them.

use std::collections::BTreeMap;
use std::ops::Bound;

use jumpgate_commands::source::Found;
use jumpgate_commands::topics::{SubscriberCounts, Topics};
use jumpgate_types::base::{Blob, Instant, NodeId};
use jumpgate_types::redis::{ChannelScope, TopicCount, TopicKind};

use super::{TopicReport, WANTED_FOR};

/// The last report of each node with subscribers.
#[derive(Debug, Default)]
pub(crate) struct Audience(BTreeMap<NodeId, Reported>);

#[derive(Debug, Default)]
struct Reported {
    number: u64,
    until: Instant,
    topics: Topics<SubscriberCounts>,
}

impl Audience {
    /// Takes a report, unless an earlier report of that node is missing.
    pub(crate) fn handle_report(&mut self, now: Instant, from: NodeId, report: TopicReport) {
        let known = self.0.entry(from).or_default();
        known.until = now + WANTED_FOR;
        if report.replaces_all && report.number > known.number {
            known.topics = Topics::default();
        } else if known.number == 0 || known.number.checked_add(1) != Some(report.number) {
            return;
        }
        known.number = report.number;
        report.counts.into_iter().for_each(|count| apply(&mut known.topics, count));
    }

    /// Keeps the reports of `node` for another while. `number` is that of its last report. Returns whether all its
    /// reports have arrived.
    pub(crate) fn renew(&mut self, now: Instant, node: NodeId, number: u64) -> bool {
        self.0.get_mut(&node).is_some_and(|known| {
            known.until = now + WANTED_FOR;
            known.number >= number
        })
    }

    /// Forgets nodes that haven't renewed, and those that are down.
    pub(crate) fn sweep(&mut self, now: Instant, is_up: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, known| now < known.until && is_up(*node));
    }

    /// The subscriptions that a message from `scope` to `channel` may be for, beginning with the pattern after `after`. Also returns
    /// the work of finding them, in searches for a key.
    pub(crate) fn receivers(
        &self,
        is_sharded: bool,
        channel: &Blob,
        after: Option<&Blob>,
        scope: ChannelScope,
    ) -> (Found, usize) {
        let kind = if is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        let mut count = 0;
        let mut patterns = Vec::new();
        let mut reached = None;
        let mut work = self.0.len();
        for Reported { topics, .. } in self.0.values() {
            if after.is_none() {
                count += topics[kind].get(channel).map_or(0, |counts| u64::from(counts.seen_from(scope)));
            }
            if !is_sharded {
                let page = topics.candidates(channel, after, |counts| counts.seen_from(scope));
                patterns.extend(page.patterns);
                (reached, work) = (reached.into_iter().chain(page.reached).min(), work + page.work);
            }
        }
        // The answer is complete only up to the earliest end of any node's page, so the next part begins there.
        patterns.retain(|(pattern, _)| reached.as_ref().is_none_or(|reached| pattern <= reached));
        (Found::Receivers { count, patterns, reached }, work)
    }

    /// Up to `count` names after `start`, with the numbers of their subscribers: those of all nodes, or `only` of one. Only
    /// those count that share channels with `scope`, so a number may be 0.
    pub(crate) fn page(
        &self,
        kind: TopicKind,
        start: Bound<&Blob>,
        count: usize,
        only: Option<NodeId>,
        scope: ChannelScope,
    ) -> Vec<(Blob, u64)> {
        let mut sums = BTreeMap::new();
        for (_, known) in self.0.iter().filter(|(node, _)| only.is_none_or(|only| only == **node)) {
            for (name, counts) in known.topics[kind].range((start, Bound::Unbounded)).take(count) {
                *sums.entry(name).or_default() += u64::from(counts.seen_from(scope));
            }
        }
        sums.into_iter().take(count).map(|(name, sum)| (name.clone(), sum)).collect()
    }
}

/// Notes a new number of subscribers.
pub(super) fn apply(topics: &mut Topics<SubscriberCounts>, TopicCount { kind, name, subscribers, scope }: TopicCount) {
    let counts = topics[kind].entry(name.clone()).or_default();
    counts.set(scope, subscribers);
    if counts.is_empty() {
        topics[kind].remove(&name);
    }
}
