//! The sending side of the feed of publications, in each shard.
//!
//! Most writes publish nothing that a node wants. They cost it no message: it hears of a whole *quiet* span of them with the
//! partition's next publication, or at its next renewal.

use std::collections::BTreeMap;

use jumpgate_types::api::{Database, Key, RESERVED};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, Seq, Version};
use jumpgate_types::redis::{Coverage, EventClass, Publication};

use super::{FeedBody, FeedMessage, Interest, MESSAGE_BYTES_MAX, PartitionPublications, Source};
use crate::replica::Replica;
use crate::store::Effect;

/// A node hears of quiet spans once they have this many bytes. After a failover it fetches all that it hasn't heard of, so
/// that must be a small part of the rings.
const QUIET_BYTES_MAX: usize = 256 << 10;

/// A message of a stream, with its receiver and the number of the subscription.
pub(crate) type Addressed = (NodeId, RequestId, FeedMessage);

/// The nodes that want a shard's publications.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    shard: u16,
    source: Source,
    peers: BTreeMap<NodeId, Peer>,
}

#[derive(Debug, Default)]
struct Peer {
    /// That of its newest [`Interest`].
    renewal: u64,
    coverage: Coverage,
    /// For each partition, the effects after the first number and up to the second, of which it hasn't heard yet.
    quiet: BTreeMap<PartitionId, (Seq, Seq)>,
    quiet_bytes: usize,
}

impl Publisher {
    pub(crate) fn new(shard: u16) -> Self {
        Self { shard, ..Self::default() }
    }

    /// The streams.
    pub(crate) const fn source(&self) -> &Source {
        &self.source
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
        let begins = self.source.handle_wanted(now, node, interest.id, Version::ZERO, restart);
        let peer = self.peers.entry(node).or_default();
        if interest.renewal >= peer.renewal {
            (peer.renewal, peer.coverage) = (interest.renewal, interest.coverage);
        }
        let quiet = peer.take_quiet();
        let first = if begins { Some(heads()) } else { quiet };
        let renewed = FeedBody::Renewed { renewal: interest.renewal, has_reports };
        first.into_iter().chain([renewed]).flat_map(|body| self.source.say(Some(node), self.shard, &body)).collect()
    }

    /// Answers a node that lacks the effects of `replica` after `after`.
    pub(crate) fn handle_fetch(&mut self, node: NodeId, replica: &Replica, after: Option<Seq>) -> Vec<Addressed> {
        let Some(peer) = self.peers.get(&node) else { return Vec::new() };
        let (span, _) = committed_after(replica, after.unwrap_or_default(), peer.coverage);
        let body = FeedBody::Published(vec![PartitionPublications { is_answer: true, ..span }]);
        self.source.say(Some(node), self.shard, &body)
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
                    out.extend(self.source.say(Some(*node), self.shard, &body));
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
        self.source.say(None, self.shard, &FeedBody::Published(vec![span]))
    }

    /// Tells all nodes of their quiet spans. A new copy's ring begins now, and that copy may soon be the primary.
    pub(crate) fn flush(&mut self) -> Vec<Addressed> {
        let bodies = self.peers.iter_mut().filter_map(|(node, peer)| Some((*node, peer.take_quiet()?)));
        bodies.flat_map(|(node, body)| self.source.say(Some(node), self.shard, &body)).collect()
    }

    /// Forgets nodes that haven't renewed in time.
    pub(crate) fn sweep(&mut self, now: Instant) {
        self.source.sweep(now);
        self.peers.retain(|node, _| self.source.has(*node));
    }

    /// Forgets all nodes.
    pub(crate) fn clear(&mut self) {
        self.source.clear();
        self.peers.clear();
    }
}

impl Peer {
    /// Takes the next span of a partition, whose effects have `bytes`. Returns what to send now.
    fn add(&mut self, mut span: PartitionPublications, bytes: usize) -> [Option<FeedBody>; 2] {
        // Another node may have led the partition in between.
        let is_apart = self.quiet.get(&span.partition).is_some_and(|(_, last)| *last != span.after);
        let earlier = if is_apart { self.take_quiet() } else { None };
        if span.publications.is_empty() {
            self.quiet.entry(span.partition).or_insert((span.after, span.last)).1 = span.last;
            self.quiet_bytes += bytes;
            return [earlier, if self.quiet_bytes < QUIET_BYTES_MAX { None } else { self.take_quiet() }];
        }
        span.after = self.quiet.remove(&span.partition).map_or(span.after, |(after, _)| after);
        [earlier, Some(FeedBody::Published(vec![span]))]
    }

    fn take_quiet(&mut self) -> Option<FeedBody> {
        self.quiet_bytes = 0;
        let spans = std::mem::take(&mut self.quiet).into_iter().map(|(partition, (after, last))| {
            PartitionPublications { partition, after, last, is_answer: false, publications: Vec::new() }
        });
        (spans.len() > 0).then(|| FeedBody::Published(spans.collect()))
    }
}

/// What fits into one message of the effects after `after`, and their size. It begins later if some aren't kept any more.
fn committed_after(replica: &Replica, after: Seq, coverage: Coverage) -> (PartitionPublications, usize) {
    let after = after.max(replica.ring().base());
    let effects = replica.ring().after(after).into_iter().flatten().map(|entry| (entry.seq, &*entry.effect));
    span_of(replica, after, effects, coverage)
}

/// A run's changes aren't writes of their own. A span begins among them if the run was applied in slices.
fn span_of<'a>(
    replica: &Replica,
    after: Seq,
    effects: impl Iterator<Item = (Seq, &'a Effect)>,
    coverage: Coverage,
) -> (PartitionPublications, usize) {
    let (partition, mut last, mut publications) = (replica.partition(), after, Vec::new());
    let (mut left_of_run, mut effects_bytes, mut bytes) = (replica.ring().left_of_run_after(after), 0, 0);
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
