//! The subscribers of all nodes, as those have reported them. `PUBLISH` and `PUBSUB` count by this; delivery doesn't need it.

use std::collections::BTreeMap;
use std::ops::Bound;

use jumpgate_commands::topics::Topics;
use jumpgate_types::base::{Blob, Instant, NodeId};
use jumpgate_types::redis::{TopicCount, TopicKind};

use super::{TopicReport, WANTED_FOR};

/// So many patterns are ruled out, or bytes compared, in the time of one search for a key.
const PATTERNS_PER_WORK: usize = 32;
const COMPARISONS_PER_WORK: usize = 512;
/// The work for the patterns of one message: some milliseconds. Patterns that need more aren't counted.
const WORK_MAX: usize = 4096;

/// The last report of each node with subscribers.
#[derive(Debug, Default)]
pub(crate) struct Audience(BTreeMap<NodeId, Reported>);

#[derive(Debug, Default)]
struct Reported {
    number: u64,
    until: Instant,
    topics: Topics<u32>,
}

impl Audience {
    /// Takes a report, unless one before it is missing.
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

    /// Keeps the reports of `node`, whose last one has this number. Returns whether all of them are here.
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

    /// How many subscriptions a message to `channel` is for, and the work of finding that out, in searches for a key.
    pub(crate) fn receivers(&self, is_sharded: bool, channel: &Blob) -> (u64, usize) {
        let (mut count, mut work) = (0, 0);
        for Reported { topics, .. } in self.0.values() {
            let may_try = |comparisons: usize| {
                let after = work + 1 + comparisons / COMPARISONS_PER_WORK;
                work = if after <= WORK_MAX { after } else { work };
                after <= WORK_MAX
            };
            count += topics.matching(is_sharded, channel, may_try).map(|(_, _, it)| u64::from(*it)).sum::<u64>();
            work += 1 + topics[TopicKind::Pattern].len() / PATTERNS_PER_WORK;
        }
        (count, work)
    }

    /// Up to `count` names after `start`, with the numbers of their subscribers: those of all nodes, or `only` of one.
    pub(crate) fn page(
        &self,
        kind: TopicKind,
        start: Bound<&Blob>,
        count: usize,
        only: Option<NodeId>,
    ) -> Vec<(Blob, u64)> {
        let mut sums = BTreeMap::new();
        for (_, known) in self.0.iter().filter(|(node, _)| only.is_none_or(|only| only == **node)) {
            for (name, subscribers) in known.topics[kind].range((start, Bound::Unbounded)).take(count) {
                *sums.entry(name).or_default() += u64::from(*subscribers);
            }
        }
        sums.into_iter().take(count).map(|(name, sum)| (name.clone(), sum)).collect()
    }
}

/// Notes a new number of subscribers.
pub(super) fn apply(topics: &mut Topics<u32>, TopicCount { kind, name, subscribers }: TopicCount) {
    if subscribers == 0 {
        topics[kind].remove(&name);
    } else {
        topics[kind].insert(name, subscribers);
    }
}
