//! Keeps the order of a partition's publications while a [long span](super::FeedBody::LongSpan) is on its way.
//!
//! Later spans overtake the long one, and so look like a gap. A fetch wouldn't close that gap, because a large message
//! pushes everything out of the primary's ring. So those spans wait here.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{Instant, NodeId, PartitionId, Seq, limits};

use super::PartitionPublications;

/// A long span that takes longer counts as lost. The largest message takes about this long at 100 Mbit/s.
const ARRIVES_WITHIN: Duration = Duration::from_secs(12);
/// The most that waits. That may be another large message, since long messages are decoded in parallel.
const WAITING_BYTES_MAX: usize = limits::STRING_BYTES_MAX + limits::FEED_BYTES_MAX;

/// The long spans that a follower awaits, and the spans that have overtaken them.
#[derive(Debug, Default)]
pub(super) struct LongSpans {
    awaited: BTreeMap<PartitionId, Awaited>,
    waiting_bytes: usize,
}

#[derive(Debug)]
struct Awaited {
    /// The sender of the partition's latest long span, and the last effect of that span.
    from: NodeId,
    last: Seq,
    /// The follower's place in the partition at the last renewal, and since when it has been there.
    stands_at: Option<(Seq, Instant)>,
    /// The spans that wait, with their senders, by their first and last numbers.
    waiting: BTreeMap<(Seq, Seq), (NodeId, PartitionPublications)>,
}

impl LongSpans {
    /// Notes that `from` has sent a long span that ends with the effect `last`.
    pub(super) fn expect(&mut self, from: NodeId, partition: PartitionId, last: Seq) {
        let first = || Awaited { from, last, stands_at: None, waiting: BTreeMap::new() };
        let awaited = self.awaited.entry(partition).or_insert_with(first);
        if last > awaited.last {
            awaited.from = from;
            awaited.last = last;
        }
    }

    /// Whether the spans of `partition` must go through [`Self::add`].
    pub(super) fn awaits(&self, partition: PartitionId) -> bool {
        self.awaited.contains_key(&partition)
    }

    /// Lets `span` wait for its turn.
    pub(super) fn add(&mut self, from: NodeId, span: PartitionPublications) {
        let Some(awaited) = self.awaited.get_mut(&span.partition) else { return };
        self.waiting_bytes += bytes_of(&span);
        if let Some((_, repeated)) = awaited.waiting.insert((span.after, span.last), (from, span)) {
            self.waiting_bytes -= bytes_of(&repeated);
        }
    }

    /// The next span for a follower that has passed on the effects up to `place`. Once all long spans have arrived, that
    /// may be one after a real gap.
    pub(super) fn take_next(&mut self, partition: PartitionId, place: Seq) -> Option<(NodeId, PartitionPublications)> {
        let awaited = self.awaited.get_mut(&partition)?;
        let has_arrived = place >= awaited.last;
        match awaited.waiting.first_entry() {
            Some(first) if has_arrived || first.key().0 <= place => {
                let (from, span) = first.remove();
                self.waiting_bytes -= bytes_of(&span);
                return Some((from, span));
            }
            None if has_arrived => drop(self.awaited.remove(&partition)),
            _ => {}
        }
        None
    }

    /// Whether too much waits.
    pub(super) const fn is_full(&self) -> bool {
        self.waiting_bytes > WAITING_BYTES_MAX
    }

    /// Returns whether a long span won't come any more. Call it at each renewal, with the follower's `places`.
    pub(super) fn poll_loss(&mut self, now: Instant, places: &[Option<Seq>], is_up: impl Fn(NodeId) -> bool) -> bool {
        for (partition, awaited) in &mut self.awaited {
            let place = places[partition.index()].unwrap_or_default();
            let since = match awaited.stands_at {
                Some((earlier, since)) if earlier == place => since,
                _ => now,
            };
            awaited.stands_at = Some((place, since));
            if now.since(since) > ARRIVES_WITHIN || !is_up(awaited.from) {
                return true;
            }
        }
        false
    }
}

fn bytes_of(span: &PartitionPublications) -> usize {
    size_of::<PartitionPublications>() + span.bytes()
}
