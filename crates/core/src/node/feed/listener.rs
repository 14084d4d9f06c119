//! The receiving side of the feed of publications: what a node's subscribers want, and whether they are sure to get all
//! of it.
//!
//! The listener has a [`Follower`] of its own, so viewers and subscribers come and go independently.

use std::time::Duration;

use jumpgate_commands::topics::{SubscriberCounts, Topics};
use jumpgate_types::base::{Feature, Instant, Level, RequestId};
use jumpgate_types::redis::{ChannelScope, Coverage, TopicCount};

use super::{Follower, Interest, MESSAGE_BYTES_MAX, TopicReport, audience};
use crate::node::View;

/// How long the feed stays live without subscribers. Some clients subscribe for each task, and shouldn't wait each time.
const LINGER: Duration = Duration::from_secs(10);
/// Subscribers are disconnected if some shard hasn't answered for this long, or if a gap stays open for this long.
/// Another node may serve them better.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The subscriptions of one node's clients.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    pub follower: Follower,
    topics: Topics<SubscriberCounts>,
    /// Whether reports tell the scopes of subscribers apart.
    states_scopes: bool,
    wants_key_events: bool,
    /// The coverage that was last announced to the subscribers.
    live: Coverage,
    /// The number of the last renewal, and of the first one that asked for key events.
    renewal: u64,
    key_events_from: u64,
    /// The last renewal that all shards have answered, and when that number rose.
    confirmed: (u64, Instant),
    /// The number of the last report.
    report: u64,
    /// The last renewal before the latest report of all topics, and whether a shard has lacked a report since then.
    reported_all_after: u64,
    must_report_all: bool,
    wanted_until: Instant,
}

impl Listener {
    /// Begins a new subscription with the number `id`. Nothing is live until all shards have answered.
    pub(crate) fn begin(&mut self, now: Instant, id: RequestId, view: &View) {
        self.follower.begin(now, id, view);
        (self.live, self.must_report_all, self.confirmed) = (Coverage::Nothing, true, (0, now));
    }

    /// Reports all topics again when the level gets scopes, because subscriptions outlast an upgrade.
    pub(crate) fn follow_level(&mut self, level: Level) {
        let states_scopes = level.has(Feature::ChannelScopes);
        self.must_report_all |= std::mem::replace(&mut self.states_scopes, states_scopes) != states_scopes;
    }

    /// Takes new numbers of subscribers. Returns the reports that tell all shards of them.
    pub(crate) fn change(&mut self, now: Instant, counts: Vec<TopicCount>, wants_key_events: bool) -> Vec<TopicReport> {
        if wants_key_events && !self.wants_key_events {
            (self.key_events_from, self.follower.ask_at) = (self.renewal + 1, now);
        }
        (self.wants_key_events, self.wanted_until) = (wants_key_events, now + LINGER);
        counts.iter().for_each(|count| audience::apply(&mut self.topics, count.clone()));
        if self.must_report_all || counts.is_empty() { Vec::new() } else { self.reports(counts, false) }
    }

    /// Whether the node has subscribers, or had some lately.
    pub(crate) fn is_wanted(&self, now: Instant) -> bool {
        !self.topics.is_empty() || self.wants_key_events || now < self.wanted_until
    }

    /// Whether the subscribers have waited too long for some shard.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        self.live > Coverage::Nothing && now.since(self.confirmed.1) > SILENCE_MAX
    }

    /// Notes that a shard lacked reports when it got this `renewal`.
    pub(crate) const fn on_reports_lacking(&mut self, renewal: u64) {
        self.must_report_all |= renewal > self.reported_all_after;
    }

    /// The reports of all topics, if some shard needs them. Send them before the next renewal.
    pub(crate) fn poll_all_reports(&mut self) -> Vec<TopicReport> {
        if !std::mem::take(&mut self.must_report_all) {
            return Vec::new();
        }
        self.reported_all_after = self.renewal;
        let counts = self.topics.iter().flat_map(|(kind, name, counts)| {
            counts.iter().map(move |(scope, subscribers)| TopicCount { kind, name: name.clone(), subscribers, scope })
        });
        self.reports(counts.collect(), true)
    }

    /// The next renewal of the subscription `id`, which asks the shards in `restart` for a new stream.
    pub(crate) fn renew(&mut self, id: RequestId, restart: Vec<u16>) -> Interest {
        self.renewal += 1;
        let coverage = if self.wants_key_events { Coverage::KeyEvents } else { Coverage::Messages };
        Interest { id, renewal: self.renewal, coverage, report: self.report, restart }
    }

    /// The coverage that all shards have confirmed, if it has changed since the last call.
    pub(crate) fn poll_live(&mut self, now: Instant, view: &View) -> Option<Coverage> {
        if let Some(renewal) = self.follower.confirmed(view).filter(|renewal| *renewal > self.confirmed.0) {
            self.confirmed = (renewal, now);
        }
        let live = match self.confirmed.0 {
            0 => Coverage::Nothing,
            renewal if self.wants_key_events && renewal >= self.key_events_from => Coverage::KeyEvents,
            _ => Coverage::Messages,
        };
        (std::mem::replace(&mut self.live, live) != live).then_some(live)
    }

    /// Splits `counts` into reports that fit into a message.
    fn reports(&mut self, mut counts: Vec<TopicCount>, replaces_all: bool) -> Vec<TopicReport> {
        for count in counts.iter_mut().filter(|_| !self.states_scopes) {
            count.scope = ChannelScope::Everywhere;
            count.subscribers = self.topics[count.kind].get(&count.name).map_or(0, |all| all.seen_from(count.scope));
        }
        let mut counts = counts.into_iter();
        let mut reports = Vec::new();
        while reports.is_empty() || counts.len() > 0 {
            let mut bytes = 0;
            let part = std::iter::from_fn(|| {
                let count = (bytes < MESSAGE_BYTES_MAX).then(|| counts.next())??;
                bytes += size_of::<TopicCount>() + count.name.len();
                Some(count)
            });
            self.report += 1;
            let replaces_all = replaces_all && reports.is_empty();
            reports.push(TopicReport { number: self.report, replaces_all, counts: part.collect() });
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{Database, KeySpace};
    use jumpgate_types::base::Blob;
    use jumpgate_types::redis::TopicKind;

    use super::*;

    #[test]
    fn subscribers_from_before_an_upgrade_are_reported_with_their_scopes_after_it() {
        let count = |scope, subscribers| TopicCount {
            kind: TopicKind::Channel,
            name: Blob::from(&b"c"[..]),
            subscribers,
            scope,
        };
        let counts =
            [count(ChannelScope::Open(KeySpace::Main), 2), count(ChannelScope::Confined(Database::default()), 1)];
        let mut listener = Listener::default();
        listener.follow_level(Level::SEVENTH);
        let reports = listener.change(Instant::default(), counts.to_vec(), false);
        assert_eq!(reports[0].counts, [count(ChannelScope::Everywhere, 3), count(ChannelScope::Everywhere, 3)]);
        listener.follow_level(Level::EIGHTH);
        let reports = listener.poll_all_reports();
        assert!(reports[0].replaces_all);
        assert_eq!(reports[0].counts, counts);
    }
}
