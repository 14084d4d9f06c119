//! The sending side of a feed, in each shard: which nodes have subscribed, and the numbers of their streams.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{ContentType, FeedEvent};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, RequestId, Seq, Version};

use super::{FLOOR_SANE_MAX, FeedBody, FeedMessage, MESSAGE_BYTES_MAX, PartitionEvents, Since, SincePart, WANTED_FOR};
use crate::replica::Replica;

/// How long the rings keep their full size after the last viewer has gone.
const RETURNS_WITHIN: Duration = Duration::from_secs(15 * 60);

/// The nodes that have subscribed to a shard's changes, and the version up to which the shard has closed.
///
/// Invariant: `closed` never falls, and the shard gives new writes only versions above it.
#[derive(Debug, Default)]
pub(crate) struct Broadcaster {
    subscribers: BTreeMap<NodeId, Subscriber>,
    /// The number of the last stream that was begun.
    sessions: u64,
    closed: Version,
    /// The highest version that any follower has shown.
    floor: Version,
    /// Until then a viewer that has left may return, and ask for what it has missed.
    returns_until: Instant,
}

#[derive(Debug)]
struct Subscriber {
    id: RequestId,
    until: Instant,
    session: u64,
    next: u64,
}

impl Broadcaster {
    /// Begins or renews the subscription of `node`. Returns whether a new stream begins. If so, the caller sends the
    /// heads, and otherwise the closed version.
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

    /// Wraps `body` as the next message of each subscriber's stream, or only of the stream to `to`. Returns each message with
    /// its receiver and the subscription's id.
    pub(crate) fn next_messages(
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

    /// Closes the versions up to `clock`, or up to the highest version that a follower has shown if that is higher. The
    /// closed version stays below all uncommitted writes.
    pub(crate) fn close<'a>(&mut self, clock: u64, replicas: impl Iterator<Item = &'a Replica>) -> Version {
        let most = self.floor.max(Version(clock));
        let under_way = replicas.filter_map(Replica::first_uncommitted).min();
        let under_way = under_way.filter(|_| is_enforced(Rule::VersionsCloseAfterCommit));
        let closed = under_way.map_or(most, |first| most.min(Version(first.0.saturating_sub(1))));
        self.closed = self.closed.max(closed);
        self.closed
    }
}

/// The changes of `replica` after `after` that fit into one message. If the ring has dropped the oldest of them, the
/// message begins later, and its own `after` shows that.
pub(crate) fn events_after(replica: &Replica, after: Option<Seq>, is_answer: bool) -> PartitionEvents {
    let ring = replica.ring();
    let from = after.unwrap_or_default().max(ring.base());
    let mut last = from;
    let mut bytes = 0;
    let mut events = Vec::new();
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

/// The changes after a cursor in the partitions of `replicas`. The answer ends after the partition that fills the
/// message.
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
            // The rings don't hold long strings, so the rings' limit doesn't bound their total size. Once the message
            // is full, they are left out.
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
