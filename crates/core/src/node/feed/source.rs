//! The sending side of the feed, in each shard.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{ContentType, FeedEvent};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, RequestId, Seq, Version};

use super::{FLOOR_SANE_MAX, FeedBody, FeedMessage, MESSAGE_BYTES_MAX, PartitionEvents, Since, SincePart, WANTED_FOR};
use crate::replica::Replica;

/// How long the rings keep their full size after the last viewer has gone.
const RETURNS_WITHIN: Duration = Duration::from_secs(15 * 60);

/// The subscribers of a shard's changes, and the version up to which they are closed.
///
/// Invariant: `closed` never falls, and the shard gives only versions above it.
#[derive(Debug, Default)]
pub(crate) struct Source {
    subscribers: BTreeMap<NodeId, Subscriber>,
    sessions: u64,
    closed: Version,
    floor: Version,
    /// Until then an earlier viewer may return.
    returns_until: Instant,
}

#[derive(Debug)]
struct Subscriber {
    id: RequestId,
    until: Instant,
    session: u64,
    next: u64,
}

impl Source {
    /// Handles a subscription of `node`. Returns whether a stream begins. If so, the caller sends its heads, and
    /// otherwise the closed version.
    pub(crate) fn handle_wanted(
        &mut self,
        now: Instant,
        node: NodeId,
        id: RequestId,
        floor: Version,
        restart: bool,
    ) -> bool {
        if floor.0 < FLOOR_SANE_MAX {
            self.floor = self.floor.max(floor);
        }
        let until = now + WANTED_FOR;
        self.returns_until = now + RETURNS_WITHIN;
        if let Some(known) = self.subscribers.get_mut(&node).filter(|known| known.id == id && !restart) {
            known.until = until;
            return false;
        }
        self.sessions += 1;
        self.subscribers.insert(node, Subscriber { id, until, session: self.sessions, next: 0 });
        true
    }

    /// The next message for each subscriber, or only for `to`, with the subscription's number.
    pub(crate) fn say(
        &mut self,
        to: Option<NodeId>,
        shard: u16,
        body: &FeedBody,
    ) -> Vec<(NodeId, RequestId, FeedMessage)> {
        let chosen = self.subscribers.iter_mut().filter(|(node, _)| to.is_none_or(|to| to == **node));
        let message = |(node, subscriber): (&NodeId, &mut Subscriber)| {
            let number = subscriber.next;
            subscriber.next += 1;
            let message = FeedMessage { shard, session: subscriber.session, number, body: body.clone() };
            (*node, subscriber.id, message)
        };
        chosen.map(message).collect()
    }

    /// Whether a viewer may return, and ask for what it has missed.
    pub(crate) fn expects_viewers(&self, now: Instant) -> bool {
        now < self.returns_until
    }

    /// Whether there is no subscriber.
    pub(crate) fn is_empty(&self) -> bool {
        self.subscribers.is_empty()
    }

    /// Whether `node` is a subscriber.
    pub(crate) fn has(&self, node: NodeId) -> bool {
        self.subscribers.contains_key(&node)
    }

    /// Forgets subscribers that haven't renewed in time.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.subscribers.retain(|_, subscriber| now < subscriber.until);
    }

    /// Forgets all subscribers.
    pub(crate) fn clear(&mut self) {
        self.subscribers.clear();
    }

    /// All later versions of this shard are above this one.
    pub(crate) const fn closed(&self) -> Version {
        self.closed
    }

    /// Closes versions up to the clock and the highest one that any follower has seen, but below all uncommitted
    /// writes.
    pub(crate) fn close<'a>(&mut self, clock: u64, replicas: impl Iterator<Item = &'a Replica>) -> Version {
        let most = self.floor.max(Version(clock));
        let under_way = replicas.filter_map(Replica::first_uncommitted).min();
        let under_way = under_way.filter(|_| is_enforced(Rule::VersionsCloseAfterCommit));
        let closed = under_way.map_or(most, |first| most.min(Version(first.0.saturating_sub(1))));
        self.closed = self.closed.max(closed);
        self.closed
    }
}

/// The changes of `replica` after `after` that fit into one message. If the oldest of them aren't kept any more, the
/// message begins later and says so in its own `after`.
pub(crate) fn events_after(replica: &Replica, after: Option<Seq>, is_answer: bool) -> PartitionEvents {
    let ring = replica.ring();
    let from = after.unwrap_or_default().max(ring.base());
    let (mut last, mut bytes, mut events) = (from, 0, Vec::new());
    for entry in ring.after(from).into_iter().flatten() {
        if bytes >= MESSAGE_BYTES_MAX {
            break;
        }
        last = entry.seq;
        for event in entry.events(replica.partition()).map(|event| replica.with_whole_string(event)) {
            bytes += bytes_of(&event);
            events.push((entry.seq, event));
        }
    }
    PartitionEvents { partition: replica.partition(), after: from, last, is_answer, events }
}

/// The changes after a cursor in the partitions of `replicas`. It stops after the partition that fills the message.
pub(crate) fn part_since<'a>(since: &Since, replicas: impl Iterator<Item = &'a Replica>) -> SincePart {
    let mut part = SincePart::default();
    let mut bytes = 0;
    for replica in replicas {
        if bytes >= MESSAGE_BYTES_MAX {
            break;
        }
        part.covered.insert(replica.partition());
        let ring = replica.ring();
        let Some(entries) = ring.resume(&since.cursor).and_then(|seen| ring.after(seen)) else {
            part.gap = true;
            return part;
        };
        for mut event in entries.flat_map(|entry| entry.events(replica.partition())) {
            // Long strings aren't in the rings, so their sum has no limit.
            event.value.take_if(|_| bytes >= MESSAGE_BYTES_MAX && event.content_type == Some(ContentType::LONG_STRING));
            let event = replica.with_whole_string(event);
            bytes += bytes_of(&event);
            part.events.push(event);
        }
    }
    part
}

fn bytes_of(event: &FeedEvent) -> usize {
    event.key.as_bytes().len() + event.value.as_ref().map_or(0, |value| value.len()) + size_of::<FeedEvent>()
}
