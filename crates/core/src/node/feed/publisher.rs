//! The sending side of the feed of publications, in each shard.
//!
//! Most writes publish nothing that a listening node wants. Such writes cause no message of their own. The node hears
//! of a whole *quiet* span of them with the partition's next publication, or at its next renewal.

use std::collections::BTreeMap;

use jumpgate_types::api::{Database, Key, RESERVED};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, Seq, Version};
use jumpgate_types::redis::{Coverage, EventClass, Publication};

use super::{Broadcaster, FeedBody, FeedMessage, Interest, MESSAGE_BYTES_MAX, PartitionPublications};
use crate::replica::Replica;
use crate::store::Effect;

/// A node is told of its quiet spans once their effects have this many bytes. After a failover the node fetches all
/// effects that it hasn't heard of, so those must be a small part of the rings.
const QUIET_BYTES_MAX: usize = 256 << 10;

/// A message of a stream, with its receiver and the number of the subscription.
pub(crate) type Addressed = (NodeId, RequestId, FeedMessage);

/// The nodes that want a shard's publications.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    shard: u16,
    streams: Broadcaster,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The number and the coverage of the node's newest [`Interest`].
    renewal: u64,
    coverage: Coverage,
    /// The quiet span of each partition: the node hasn't heard of the effects after the first number and up to the
    /// second.
    quiet: BTreeMap<PartitionId, (Seq, Seq)>,
    quiet_bytes: usize,
}

impl Publisher {
    pub(crate) fn new(shard: u16) -> Self {
        Self { shard, ..Self::default() }
    }

    pub(crate) fn has_listeners(&self) -> bool {
        !self.streams.is_empty()
    }

    /// Handles a renewal of `node`. If a stream begins, `heads` gives its first message.
    pub(crate) fn handle_interest(
        &mut self,
        now: Instant,
        node: NodeId,
        interest: &Interest,
        has_reports: bool,
        heads: impl FnOnce() -> FeedBody,
    ) -> Vec<Addressed> {
        let restart = interest.restart.contains(&self.shard);
        let begins = self.streams.handle_wanted(now, node, interest.id, Version::ZERO, restart);
        let peer = self.peers.entry(node).or_default();
        if interest.renewal >= peer.renewal {
            (peer.renewal, peer.coverage) = (interest.renewal, interest.coverage);
        }
        let quiet = peer.take_quiet();
        let first = if begins { Some(heads()) } else { quiet };
        let renewed = FeedBody::Renewed { renewal: interest.renewal, has_reports };
        first
            .into_iter()
            .chain([renewed])
            .flat_map(|body| self.streams.next_messages(Some(node), self.shard, &body))
            .collect()
    }

    /// Answers a node that lacks the effects of `replica` after `after`.
    pub(crate) fn handle_fetch(&mut self, node: NodeId, replica: &Replica, after: Option<Seq>) -> Vec<Addressed> {
        let Some(peer) = self.peers.get(&node) else { return Vec::new() };
        let (span, _) = committed_after(replica, after.unwrap_or_default(), peer.coverage);
        let body = body_of(PartitionPublications { is_answer: true, ..span });
        messages_for(&mut self.streams, node, self.shard, body)
    }

    /// Tells all nodes of the effects that the primary `replica` has committed after `before`.
    pub(crate) fn handle_commit(&mut self, replica: &Replica, before: Seq) -> Vec<Addressed> {
        let mut out = Vec::new();
        for (node, peer) in &mut self.peers {
            let mut after = before;
            while after < replica.ring().last() {
                let (span, bytes) = committed_after(replica, after, peer.coverage);
                after = span.last;
                for body in peer.add(span, bytes).into_iter().flatten() {
                    out.extend(messages_for(&mut self.streams, *node, self.shard, body));
                }
            }
        }
        out
    }

    /// Tells all nodes of effects that aren't committed. Only a test that breaks the rule calls this.
    #[cfg(feature = "sim")]
    pub(crate) fn leak(&mut self, replica: &Replica) -> Vec<Addressed> {
        let effects = replica.uncommitted_effects().map(|(seq, effect)| (seq, &**effect));
        let (span, _) = span_of(replica, replica.ring().last(), effects, Coverage::Messages);
        self.streams.next_messages(None, self.shard, &FeedBody::Published(vec![span]))
    }

    /// Tells all nodes of their quiet spans. Call this at each new view: a new copy's ring begins only now, so if that
    /// copy soon becomes the primary, nodes can't fetch earlier effects from it.
    pub(crate) fn flush(&mut self) -> Vec<Addressed> {
        let bodies = self.peers.iter_mut().filter_map(|(node, peer)| Some((*node, peer.take_quiet()?)));
        bodies.flat_map(|(node, body)| self.streams.next_messages(Some(node), self.shard, &body)).collect()
    }

    /// Forgets nodes that haven't renewed in time.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.streams.sweep(now);
        self.peers.retain(|node, _| self.streams.has(*node));
    }

    /// Forgets all nodes.
    pub(crate) fn clear(&mut self) {
        self.streams.clear();
        self.peers.clear();
    }
}

impl Peer {
    /// Takes the next span of a partition, whose effects have `bytes`. Returns what to send now.
    fn add(&mut self, mut span: PartitionPublications, bytes: usize) -> [Option<FeedBody>; 2] {
        // The new span may not continue the quiet one, if another node has led the partition in between.
        let is_apart = self.quiet.get(&span.partition).is_some_and(|(_, last)| *last != span.after);
        let earlier = if is_apart { self.take_quiet() } else { None };
        if span.publications.is_empty() {
            self.quiet.entry(span.partition).or_insert((span.after, span.last)).1 = span.last;
            self.quiet_bytes += bytes;
            return [earlier, if self.quiet_bytes < QUIET_BYTES_MAX { None } else { self.take_quiet() }];
        }
        span.after = self.quiet.remove(&span.partition).map_or(span.after, |(after, _)| after);
        [earlier, Some(body_of(span))]
    }

    fn take_quiet(&mut self) -> Option<FeedBody> {
        self.quiet_bytes = 0;
        let spans = std::mem::take(&mut self.quiet).into_iter().map(|(partition, (after, last))| {
            PartitionPublications { partition, after, last, is_answer: false, publications: Vec::new() }
        });
        (spans.len() > 0).then(|| FeedBody::Published(spans.collect()))
    }
}

fn body_of(span: PartitionPublications) -> FeedBody {
    let is_long = span.publications.iter().any(|(_, publication)| publication.is_large());
    if is_long { FeedBody::LongSpan(span) } else { FeedBody::Published(vec![span]) }
}

/// The messages that bring `body` to `node`. A long span is announced in the stream, and travels beside it.
fn messages_for(streams: &mut Broadcaster, node: NodeId, shard: u16, body: FeedBody) -> Vec<Addressed> {
    let FeedBody::LongSpan(PartitionPublications { partition, last, .. }) = body else {
        return streams.next_messages(Some(node), shard, &body);
    };
    let mut messages = streams.next_messages(Some(node), shard, &FeedBody::LongSpanFollows { partition, last });
    if let Some((to, id, announcement)) = messages.first().cloned() {
        messages.push((to, id, FeedMessage { body, ..announcement }));
    }
    messages
}

/// The publications of the effects after `after` that fit into one message, and the size of those effects. The span
/// begins later if the ring has dropped some of them.
fn committed_after(replica: &Replica, after: Seq, coverage: Coverage) -> (PartitionPublications, usize) {
    let after = after.max(replica.ring().base());
    let effects = replica.ring().after(after).into_iter().flatten().map(|entry| (entry.seq, &*entry.effect));
    span_of(replica, after, effects, coverage)
}

/// The publications of `effects`, which follow `after`, and the size of those effects. A run carries its own
/// publications, so its changes cause no further key events. A span may begin among a run's changes, if the run was
/// applied in slices.
fn span_of<'a>(
    replica: &Replica,
    after: Seq,
    effects: impl Iterator<Item = (Seq, &'a Effect)>,
    coverage: Coverage,
) -> (PartitionPublications, usize) {
    let partition = replica.partition();
    let mut last = after;
    let mut publications = Vec::new();
    let mut left_of_run = replica.ring().left_of_run_after(after);
    let mut effects_bytes = 0;
    let mut bytes = 0;
    for (seq, effect) in effects {
        if bytes >= MESSAGE_BYTES_MAX && (left_of_run == 0 || matches!(effect, Effect::Packed { .. })) {
            break;
        }
        let mut add = |publication: &Publication| {
            if is_wanted(publication, coverage) {
                bytes += publication.bytes();
                publications.push((seq, publication.clone()));
            }
        };
        match effect {
            Effect::Run { count, published, .. } => {
                published.iter().for_each(add);
                left_of_run = *count;
            }
            Effect::Packed { pack, .. } => {
                pack.publications().iter().for_each(add);
                left_of_run = left_of_run.saturating_sub(1);
            }
            _ if left_of_run > 0 => left_of_run -= 1,
            _ if coverage == Coverage::KeyEvents && !effect.is_drop() => {
                key_events(effect).iter().flatten().for_each(&mut add)
            }
            _ => {}
        }
        (last, effects_bytes) = (seq, effects_bytes + effect.bytes());
    }
    (PartitionPublications { partition, after, last, is_answer: false, publications }, effects_bytes)
}

/// The events of an effect that is no part of a run: a plain `SET`, a write over HTTP, an expiry or an eviction.
fn key_events(effect: &Effect) -> [Option<Publication>; 2] {
    let event = |class, name| effect.key().map(|key| Publication::of_key(class, name, key));
    match effect {
        Effect::Put { ttl_ms, .. } => {
            [event(EventClass::String, "set"), ttl_ms.and_then(|_| event(EventClass::Generic, "expire"))]
        }
        Effect::Delete { expired: true, .. } => [event(EventClass::Expired, "expired"), None],
        Effect::Delete { .. } => [event(EventClass::Generic, "del"), None],
        Effect::Evict { .. } => [event(EventClass::Evicted, "evicted"), None],
        _ => [None, None],
    }
}

fn is_wanted(publication: &Publication, coverage: Coverage) -> bool {
    match publication {
        Publication::Message(_) => true,
        Publication::KeyEvent(event) => coverage == Coverage::KeyEvents && is_of_client(&event.key),
    }
}

fn is_of_client(key: &Key) -> bool {
    let is_hidden = key.space().database().is_some_and(Database::is_hidden);
    (key.is_storable() || key.whole_database().is_some())
        && !is_hidden
        && !key.as_bytes().starts_with(RESERVED.as_bytes())
}
