//! The receiving side of a feed: puts the streams of all shards together, passes on each partition's changes once and
//! in order, and fetches the changes that are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{FeedCursor, FeedEvent};
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, Seq, Version};
use jumpgate_types::redis::Publication;

use super::long_spans::LongSpans;
use super::{
    ASK_AGAIN_AFTER, COUNTER_SANE_MAX, FeedBody, FeedMessage, PartitionEvents, PartitionPublications, RENEW_EVERY,
};
use crate::node::View;

/// How long a cursor keeps the entry of a node that is gone. Its partitions begin new epochs long before that.
const REMEMBER_FOR: Duration = Duration::from_secs(60);
/// How many messages of one stream are remembered as having arrived early.
const AHEAD_MAX: usize = 1024;

/// What a follower wants its shard to do.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FollowerOutput {
    /// Show this to all viewers.
    Show(FeedEvent),
    /// Deliver this to the subscribers.
    Deliver(Publication),
    /// Ask `from` for the changes of a partition after `after`, or for all changes in its ring if that is `None`.
    Fetch { from: NodeId, partition: PartitionId, after: Option<Seq> },
    /// Ask a shard to begin its stream again, because messages are missing.
    Restart { node: NodeId, shard: u16 },
    /// A missing change is in no ring any more. Disconnect the viewers; they resume by themselves.
    Cut,
    /// From now on no change is missed.
    Live,
}

/// The feed of one node's viewers.
///
/// Invariants: `places` only rise. `cursor` covers nothing that the viewers have yet to see of a partition in `behind`.
#[derive(Debug)]
pub(crate) struct Follower {
    id: Option<RequestId>,
    pub ask_at: Instant,
    is_live: bool,
    streams: BTreeMap<(NodeId, u16), Stream>,
    /// Shards that send a stream whose first message, the heads, this node has missed.
    headless: BTreeSet<(NodeId, u16)>,
    shards: BTreeMap<NodeId, u16>,
    /// The number of the last change shown, by partition.
    places: Vec<Option<Seq>>,
    /// Partitions with missing changes, and the highest number known to be committed.
    behind: BTreeMap<PartitionId, Seq>,
    long_spans: LongSpans,
    cursor: FeedCursor,
    text: Arc<str>,
    /// The highest version shown.
    floor: Version,
    gone: BTreeMap<NodeId, Instant>,
}

/// The stream of one shard.
#[derive(Debug)]
struct Stream {
    session: u64,
    /// The number of the next message. All before it have arrived.
    next: u64,
    /// Messages that arrived early. Threads of one node may overtake each other.
    ahead: BTreeSet<u64>,
    /// The value of `next` at the last renewal, if messages had arrived early. If it is the same at the next renewal, a
    /// message is lost.
    stuck_at: Option<u64>,
    /// The latest version that the shard has closed.
    closed: Version,
    /// The last renewal that the shard has answered, in a feed of publications.
    renewal: u64,
}

/// The range of a partition's effects that one message covers: after `after` and up to `last`.
#[derive(Clone, Copy)]
struct Span {
    partition: PartitionId,
    after: Seq,
    last: Seq,
    is_answer: bool,
}

impl Stream {
    /// Notes that message `number` has arrived. Returns whether it was the next one.
    fn take(&mut self, number: u64) -> bool {
        if number == self.next {
            self.next += 1;
            while self.ahead.remove(&self.next) {
                self.next += 1;
            }
            return true;
        }
        if number > self.next && self.ahead.len() < AHEAD_MAX {
            self.ahead.insert(number);
        }
        false
    }
}

impl Default for Follower {
    fn default() -> Self {
        Self {
            id: None,
            ask_at: Instant::FAR,
            is_live: false,
            streams: BTreeMap::new(),
            headless: BTreeSet::new(),
            shards: BTreeMap::new(),
            places: Vec::new(),
            behind: BTreeMap::new(),
            long_spans: LongSpans::default(),
            cursor: FeedCursor::default(),
            text: Arc::from(""),
            floor: Version::ZERO,
            gone: BTreeMap::new(),
        }
    }
}

impl Follower {
    /// Begins a subscription with the number `id`, because the first viewer has come.
    pub(crate) fn begin(&mut self, now: Instant, id: RequestId, view: &View) {
        let partitions = view.settings.map_or(0, |settings| usize::from(settings.partitions));
        let cursor = FeedCursor::new(view.cluster, view.generation);
        let places = vec![None; partitions];
        *self = Self { id: Some(id), ask_at: now, text: cursor.to_text().into(), cursor, places, ..Self::default() };
    }

    /// Ends the subscription, because the last viewer has gone.
    pub(crate) fn end(&mut self) {
        *self = Self::default();
    }

    /// The number of the subscription; `None` without viewers.
    pub(crate) const fn id(&self) -> Option<RequestId> {
        self.id
    }

    /// The cursor of a viewer that has seen everything shown so far.
    pub(crate) const fn cursor(&self) -> &Arc<str> {
        &self.text
    }

    /// Whether the follower has passed on the effects of `partition` up to `seq`, or began after them.
    pub(crate) fn has_reached(&self, partition: PartitionId, seq: Seq) -> bool {
        self.places.get(partition.index()).is_some_and(|place| *place >= Some(seq))
    }

    /// The highest version shown.
    pub(crate) const fn floor(&self) -> Version {
        self.floor
    }

    /// Asks again for missing changes and broken streams, and schedules the next renewal. Call this whenever the
    /// subscription is renewed at all nodes.
    pub(crate) fn on_asked(&mut self, now: Instant, view: &View, out: &mut Vec<FollowerOutput>) {
        let are_whole = self.headless.is_empty() && self.streams.values().all(|stream| stream.ahead.is_empty());
        let is_whole = self.is_live && self.behind.is_empty() && are_whole;
        self.ask_at = now + if is_whole { RENEW_EVERY } else { ASK_AGAIN_AFTER };
        if self.long_spans.poll_loss(now, &self.places, |node| is_up(view, node)) {
            return out.push(FollowerOutput::Cut);
        }
        for partition in self.behind.keys().copied().filter(|partition| !self.long_spans.awaits(*partition)) {
            if let Some(from) = view.primary(partition) {
                out.push(FollowerOutput::Fetch { from, partition, after: self.places[partition.index()] });
            }
        }
        for ((node, shard), stream) in &mut self.streams {
            let missing = Some(stream.next).filter(|_| !stream.ahead.is_empty());
            if missing.is_some() && missing == stream.stuck_at {
                out.push(FollowerOutput::Restart { node: *node, shard: *shard });
            }
            stream.stuck_at = missing;
        }
        out.extend(self.headless.iter().map(|(node, shard)| FollowerOutput::Restart { node: *node, shard: *shard }));
        let over: Vec<NodeId> =
            self.gone.iter().filter(|(_, since)| now.since(**since) > REMEMBER_FOR).map(|(node, _)| *node).collect();
        for node in over {
            self.gone.remove(&node);
            self.cursor.forget(node);
        }
    }

    /// Handles a new view of the cluster.
    pub(crate) fn handle_view(&mut self, now: Instant, view: &View, out: &mut Vec<FollowerOutput>) {
        if self.id.is_none() {
            return;
        }
        if self.places.is_empty() {
            self.places = vec![None; view.table.len()];
        }
        let is_up = |node: NodeId| is_up(view, node);
        let gone: BTreeSet<NodeId> = self.streams.keys().map(|(node, _)| *node).filter(|node| !is_up(*node)).collect();
        self.streams.retain(|(node, _), _| !gone.contains(node));
        self.headless.retain(|(node, _)| is_up(*node));
        self.shards.retain(|node, _| !gone.contains(node));
        self.gone.extend(gone.into_iter().map(|node| (node, now)));
        self.maybe_live(view, out);
    }

    /// Handles a message of a shard's stream. `from` is its verified sender.
    pub(crate) fn handle_message(
        &mut self,
        from: NodeId,
        message: FeedMessage,
        view: &View,
        out: &mut Vec<FollowerOutput>,
    ) {
        let FeedMessage { shard, session, number, body } = message;
        if !is_up(view, from) {
            return;
        }
        if let FeedBody::LongSpan(span) = body {
            // It may have overtaken its announcement, and the spans before that.
            self.expect_long_span(from, span.partition, span.last);
            self.on_publications(from, span, out);
            return self.maybe_live(view, out);
        }
        if let FeedBody::Heads { shards, heads, closed } = body {
            let is_sane = number == 0 && shard < shards && closed.0 < COUNTER_SANE_MAX;
            if is_sane && self.streams.get(&(from, shard)).is_none_or(|stream| stream.session < session) {
                let stream = Stream { session, next: 1, ahead: BTreeSet::new(), stuck_at: None, closed, renewal: 0 };
                self.shards.insert(from, shards);
                self.gone.remove(&from);
                self.streams.insert((from, shard), stream);
                self.headless.remove(&(from, shard));
                heads.into_iter().for_each(|(partition, head)| self.on_head(from, partition, head, out));
                self.advance_cursor();
                self.maybe_live(view, out);
            }
            return;
        }
        let known = self.streams.get_mut(&(from, shard));
        if forbids(Rule::FeedStreamsHaveHeads, known.as_ref().is_none_or(|stream| stream.session < session)) {
            // The sender believes that this node has the beginning of the stream, so it must be told to begin again.
            if self.headless.insert((from, shard)) {
                out.push(FollowerOutput::Restart { node: from, shard });
            }
            return;
        }
        let Some(stream) = known.filter(|stream| stream.session == session) else { return };
        let is_next = stream.take(number);
        match body {
            // A closed version counts only if all earlier messages have arrived, because those carry the changes up to
            // that version.
            FeedBody::Closed(closed) if requires(Rule::FeedGapsAreNoticed, is_next) && closed.0 < COUNTER_SANE_MAX => {
                stream.closed = stream.closed.max(closed);
            }
            FeedBody::Events(events) => self.on_events(from, events, out),
            FeedBody::Renewed { renewal, .. } => stream.renewal = stream.renewal.max(renewal),
            FeedBody::Published(spans) => spans.into_iter().for_each(|span| self.on_publications(from, span, out)),
            FeedBody::LongSpanFollows { partition, last } => self.expect_long_span(from, partition, last),
            FeedBody::Closed(_) | FeedBody::Heads { .. } | FeedBody::LongSpan(_) => {}
        }
        self.advance_cursor();
        self.maybe_live(view, out);
    }

    /// `from` leads `partition` and has committed everything up to `head`.
    fn on_head(&mut self, from: NodeId, partition: PartitionId, head: Seq, out: &mut Vec<FollowerOutput>) {
        let Some(place) = self.places.get_mut(partition.index()).filter(|_| head.0 < COUNTER_SANE_MAX) else { return };
        match *place {
            // Viewers are promised no changes from before the feed is live, so the follower begins at the head.
            None if !self.is_live => *place = Some(head),
            Some(have) if requires(Rule::FeedGapsAreNoticed, have >= head) => {}
            after => self.fall_behind(from, partition, head, after, out),
        }
    }

    fn on_events(&mut self, from: NodeId, events: PartitionEvents, out: &mut Vec<FollowerOutput>) {
        let PartitionEvents { partition, after, last, is_answer, events } = events;
        if events.iter().all(|(_, event)| event.partition == partition) {
            self.on_span(from, Span { partition, after, last, is_answer }, events, FollowerOutput::Show, out);
        }
    }

    fn expect_long_span(&mut self, from: NodeId, partition: PartitionId, last: Seq) {
        if self.places.get(partition.index()).is_some_and(|place| place.is_some_and(|place| place < last)) {
            self.long_spans.expect(from, partition, last);
        }
    }

    fn on_publications(&mut self, from: NodeId, span: PartitionPublications, out: &mut Vec<FollowerOutput>) {
        let partition = span.partition;
        if !self.long_spans.awaits(partition) {
            return self.deliver(from, span, out);
        }
        self.long_spans.add(from, span);
        while let Some(place) = self.places[partition.index()]
            && let Some((from, span)) = self.long_spans.take_next(partition, place)
        {
            self.deliver(from, span, out);
        }
        if self.long_spans.is_full() {
            out.push(FollowerOutput::Cut);
        }
    }

    fn deliver(&mut self, from: NodeId, span: PartitionPublications, out: &mut Vec<FollowerOutput>) {
        let PartitionPublications { partition, after, last, is_answer, publications } = span;
        // The partition had no primary when the feed became live, and its history since then isn't kept.
        if self.is_live && is_answer && after > Seq::ZERO && self.places.get(partition.index()) == Some(&None) {
            return out.push(FollowerOutput::Cut);
        }
        self.on_span(from, Span { partition, after, last, is_answer }, publications, FollowerOutput::Deliver, out);
    }

    /// Passes on the new ones among a span's `items`. If earlier effects are missing, it passes on nothing and fetches
    /// them.
    fn on_span<T>(
        &mut self,
        from: NodeId,
        Span { partition, after, last, is_answer }: Span,
        items: Vec<(Seq, T)>,
        output: fn(T) -> FollowerOutput,
        out: &mut Vec<FollowerOutput>,
    ) {
        let Some(place) = self.places.get(partition.index()).copied() else { return };
        if after > last || last.0 >= COUNTER_SANE_MAX || !items.iter().all(|(seq, _)| after < *seq && *seq <= last) {
            return;
        }
        let is_hole = match place {
            Some(have) => after > have,
            // The partition had no primary when the feed became live, so the follower doesn't know where its changes
            // begin. Only the answer to a fetch is sure to have all that the ring keeps.
            None => self.is_live && !is_answer,
        };
        if forbids(Rule::FeedGapsAreNoticed, is_hole) {
            if is_answer {
                // The missing changes aren't kept any more.
                out.push(FollowerOutput::Cut);
            } else {
                self.fall_behind(from, partition, last, place, out);
            }
            return;
        }
        let shown = place.unwrap_or(if self.is_live { Seq::ZERO } else { last });
        for item in items.into_iter().filter(|(seq, _)| *seq > shown).map(|(_, item)| output(item)) {
            if let FollowerOutput::Show(event) = &item
                && event.version.0 < COUNTER_SANE_MAX
            {
                self.floor = self.floor.max(event.version);
            }
            out.push(item);
        }
        self.places[partition.index()] = Some(shown.max(last));
        match self.behind.get(&partition) {
            Some(target) if *target <= last => drop(self.behind.remove(&partition)),
            Some(_) if is_answer && after < last => {
                out.push(FollowerOutput::Fetch { from, partition, after: Some(shown.max(last)) });
            }
            _ => {}
        }
    }

    fn fall_behind(
        &mut self,
        from: NodeId,
        partition: PartitionId,
        target: Seq,
        after: Option<Seq>,
        out: &mut Vec<FollowerOutput>,
    ) {
        let known = self.behind.entry(partition).or_insert_with(|| {
            out.push(FollowerOutput::Fetch { from, partition, after });
            target
        });
        *known = target.max(*known);
    }

    /// Moves the cursor to what all streams have closed, unless changes are missing.
    fn advance_cursor(&mut self) {
        if !self.behind.is_empty() {
            return;
        }
        let mut is_news = false;
        for (node, shards) in &self.shards {
            let streams = (0..*shards).map(|shard| self.streams.get(&(*node, shard)));
            let closed = streams.map(|stream| stream.map(|stream| stream.closed)).min().flatten();
            // `None` is the lowest value, so a node counts only after all its shards have sent something.
            is_news |= closed.is_some_and(|closed| self.cursor.advance(*node, closed));
        }
        if is_news {
            self.text = self.cursor.to_text().into();
        }
    }

    /// Reports once that the feed is live: all shards of all nodes that are up send their changes, and the position of
    /// each partition with a primary is known.
    fn maybe_live(&mut self, view: &View, out: &mut Vec<FollowerOutput>) {
        if self.is_live || self.id.is_none() || view.up.is_empty() || !self.behind.is_empty() {
            return;
        }
        let is_placed = |(index, place): (usize, &Option<Seq>)| {
            let primary = view.table.get(index).and_then(|record| record.primary);
            place.is_some() || !primary.is_some_and(|slot| view.up.contains(slot))
        };
        if self.hears_all(view) && !self.places.is_empty() && self.places.iter().enumerate().all(is_placed) {
            self.is_live = true;
            out.push(FollowerOutput::Live);
        }
    }

    /// The last renewal that all shards have answered, if the feed is live and nothing is missing.
    pub(crate) fn confirmed(&self, view: &View) -> Option<u64> {
        let is_whole = self.is_live && self.behind.is_empty() && self.hears_all(view);
        self.streams.values().map(|stream| stream.renewal).min().filter(|_| is_whole)
    }

    /// Whether all shards of all nodes that are up have begun their streams.
    fn hears_all(&self, view: &View) -> bool {
        let sends = |node: NodeId| {
            self.shards
                .get(&node)
                .is_some_and(|shards| (0..*shards).all(|shard| self.streams.contains_key(&(node, shard))))
        };
        view.up.iter().all(|slot| view.registered(slot).is_some_and(sends))
    }
}

fn is_up(view: &View, node: NodeId) -> bool {
    view.registered(node.slot) == Some(node) && view.up.contains(node.slot)
}

#[cfg(test)]
#[path = "follower_tests.rs"]
mod tests;
