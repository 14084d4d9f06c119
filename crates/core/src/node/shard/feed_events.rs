//! A shard's part of the feed: the source of its own changes, and for one shard of a node with viewers, the follower.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::api::{Error, FeedCursor, FeedPart};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, Seq, Version, limits};

use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::feed::{FeedBody, FeedMessage, FollowerOutput, Resume, Since, SincePart, events_after, part_since};
use crate::node::message::{AnswerMessage, NodeMessage, PartitionSet, PeerMessage};
use crate::replica::Ring;

/// How long a returning viewer waits for missing partitions before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);
/// The rings may use 1/8 of a shard's memory.
const MEMORY_PART: u64 = 8;
/// How many effects the rings keep while there are no viewers. Many would push more useful data out of the processor's
/// cache.
const UNSEEN_EFFECTS_MAX: usize = 256;

impl ShardCore {
    // ---- the source --------------------------------------------------------------------------------------------

    pub(super) fn on_feed_wanted(
        &mut self,
        now: Instant,
        from: NodeId,
        id: RequestId,
        floor: Version,
        restart: &[u16],
    ) {
        let restart = restart.contains(&self.id.0);
        let begins = self.source.handle_wanted(now, from, id, floor, restart);
        let clock = self.clock_micros(now);
        let closed = self.source.close(clock, self.replicas.iter());
        let body = if begins {
            FeedBody::heads(self.options.shards, &self.replicas, closed)
        } else {
            FeedBody::Closed(closed)
        };
        self.say(Some(from), &body);
    }

    /// A follower lacks changes.
    pub(super) fn on_feed_fetch(&mut self, from: NodeId, partition: PartitionId, after: Option<Seq>) {
        if self.owns(partition) && self.replicas[self.index(partition)].is_primary() {
            let events = events_after(&self.replicas[self.index(partition)], after, true);
            self.say(Some(from), &FeedBody::Events(events));
        }
    }

    /// A replica has applied the effects after `before`. A primary sends them to all subscribers.
    pub(super) fn on_applied(&mut self, now: Instant, index: usize, mut before: Seq) {
        self.publish_commits(index, before);
        if !self.source.is_empty() && self.replicas[index].is_primary() {
            // If many large writes waited for one ack, they are committed together and don't fit into one message.
            while before < self.replicas[index].ring().last() {
                let events = events_after(&self.replicas[index], Some(before), false);
                before = events.last;
                self.say(None, &FeedBody::Events(events));
            }
        }
        self.bound_rings(now, index);
    }

    /// Drops the oldest effects of this shard's rings, after that at `index` has grown. A ring with more than half of a
    /// limit drops its own, so that a busy partition leaves the others their history.
    fn bound_rings(&mut self, now: Instant, index: usize) {
        let has_viewers = self.source.expects_viewers(now) || !self.publisher.source().is_empty();
        let effects_max = self.options.feed_effects_max;
        let cores = effects_max.div_ceil(limits::FEED_EFFECTS_MAX).max(1);
        let effects_enough = if has_viewers { effects_max } else { effects_max.min(UNSEEN_EFFECTS_MAX) };
        let memory = self.options.memory_bytes_max_at(self.view.level) / u64::from(self.options.shards);
        let bytes_max = ((cores * limits::FEED_BYTES_MAX) as u64).min(memory / MEMORY_PART);
        let is_busy = |ring: &Ring| {
            // A single large value is no reason to drop the newest effect before the oldest.
            has_viewers && ring.held() > 1 && (ring.held() > effects_max / 2 || ring.bytes() as u64 > bytes_max / 2)
        };
        if is_busy(self.replicas[index].ring()) {
            self.ring_order.busy = Some(index);
        }
        while self.ring_order.held() > effects_max
            || self.ring_bytes > bytes_max
            || self.ring_order.held() > effects_enough && !self.is_oldest_effect_awaited(now)
        {
            let busy = self.ring_order.busy.filter(|busy| is_busy(self.replicas[*busy].ring()));
            let Some(oldest) = busy.inspect(|busy| self.ring_order.forget(*busy, 1)).or_else(|| self.ring_order.pop())
            else {
                return;
            };
            self.ring_bytes -= self.replicas[oldest].evict_from_ring() as u64;
        }
    }

    /// Whether a backup hasn't read the oldest effect of all rings yet.
    fn is_oldest_effect_awaited(&mut self, now: Instant) -> bool {
        !self.image_readers.is_empty()
            && self.ring_order.oldest().is_some_and(|index| {
                forbids(Rule::RingsAwaitImages, self.image_readers.need(now, index, self.replicas[index].ring().base()))
            })
    }

    fn say(&mut self, to: Option<NodeId>, body: &FeedBody) {
        for (to, id, message) in self.source.say(to, self.id.0, body) {
            self.answer(to, id, AnswerMessage::Feed(message));
        }
    }

    /// The changes that a returning viewer has missed, for the partitions whose reads this shard may answer.
    pub(super) fn since(&self, now: Instant, since: &Since) -> SincePart {
        let mine = self.replicas.iter().filter(|replica| {
            let partition = replica.partition();
            since.wanted.contains(partition) && now < self.serves_until(partition)
        });
        part_since(since, mine)
    }

    // ---- the follower ------------------------------------------------------------------------------------------

    /// Tells one shard of a node whether the node has viewers.
    pub fn handle_feed_wanted(&mut self, now: Instant, wanted: bool) {
        if wanted {
            let id = self.new_id();
            self.follower.begin(now, id, &self.view);
            self.ask_for_feed(now);
        } else {
            self.follower.end();
        }
    }

    /// The cursor of a viewer that has seen everything so far.
    #[must_use]
    pub fn feed_cursor(&self) -> std::sync::Arc<str> {
        std::sync::Arc::clone(self.follower.cursor())
    }

    pub(super) fn ask_for_feed(&mut self, now: Instant) {
        let Some(id) = self.follower.id() else { return };
        let mut out = Vec::new();
        self.follower.on_asked(now, &self.view, &mut out);
        self.tell(self.view.up, NodeMessage::FeedWanted { id, floor: self.follower.floor(), restart: Vec::new() });
        self.on_follower_outputs(now, out);
    }

    pub(super) fn on_feed_message(&mut self, now: Instant, from: NodeId, id: RequestId, message: FeedMessage) {
        if self.follower.id() == Some(id) {
            let mut out = Vec::new();
            self.follower.handle_message(from, message, &self.view, &mut out);
            self.on_follower_outputs(now, out);
        } else if self.listener.follower.id() == Some(id) {
            self.on_listener_message(now, from, message);
        }
    }

    pub(super) fn tell_follower(&mut self, now: Instant) {
        let mut out = Vec::new();
        self.follower.handle_view(now, &self.view, &mut out);
        self.on_follower_outputs(now, out);
    }

    /// Disconnects the viewers, because their changes belong to an earlier cluster or some are missing.
    pub(super) fn cut_viewers(&mut self, now: Instant) {
        if self.follower.id().is_some() {
            self.outputs.push_back(ShardOutput::FeedCut);
            self.handle_feed_wanted(now, true);
        }
    }

    fn on_follower_outputs(&mut self, now: Instant, outputs: Vec<FollowerOutput>) {
        for output in outputs {
            match output {
                FollowerOutput::Show(event) => {
                    let cursor = self.feed_cursor();
                    self.outputs.push_back(ShardOutput::Event { event, cursor });
                }
                FollowerOutput::Fetch { from, partition, after } => {
                    self.tell_node(from, NodeMessage::FeedFetch { partition, after });
                }
                FollowerOutput::Restart { node, shard } => {
                    let Some(id) = self.follower.id() else { return };
                    let floor = self.follower.floor();
                    self.tell_node(node, NodeMessage::FeedWanted { id, floor, restart: vec![shard] });
                }
                FollowerOutput::Live => self.outputs.push_back(ShardOutput::FeedLive),
                FollowerOutput::Deliver(_) => {}
                FollowerOutput::Cut => {
                    self.cut_viewers(now);
                    return;
                }
            }
        }
    }

    pub(super) fn tell_node(&mut self, to: NodeId, message: NodeMessage) {
        self.outputs.push_back(if to == self.view.me {
            ShardOutput::EveryShard(message)
        } else {
            ShardOutput::to_peer(to, PeerMessage::EveryShard(message))
        });
    }

    // ---- viewers that reconnect --------------------------------------------------------------------------------

    /// Collects the changes after `cursor` in the partitions `remaining`, or in all if that is empty. The answer is a
    /// [`ShardOutput::FeedPart`] with this number.
    pub fn handle_feed_since(
        &mut self,
        now: Instant,
        cursor: &FeedCursor,
        remaining: Vec<u64>,
        wait: Duration,
    ) -> RequestId {
        let id = self.new_id();
        if !cursor.is_of(self.view.cluster, self.view.generation) {
            let part = FeedPart { gap: true, ..FeedPart::default() };
            self.outputs.push_back(ShardOutput::FeedPart { request: id, result: Ok(part) });
            return id;
        }
        let mut wanted = PartitionSet::from_words(remaining);
        if wanted.is_empty() {
            wanted = PartitionSet::first(self.partitions());
        }
        // Lost partitions never have changes to send.
        let lost = self.view.table.iter().enumerate().filter(|(_, record)| record.is_lost());
        let mut lost_partitions = PartitionSet::default();
        lost.for_each(|(index, _)| lost_partitions.insert(PartitionId(index as u16)));
        wanted.remove_all(&lost_partitions);
        let since = Since { id, cursor: cursor.clone(), wanted };
        self.resumes.insert(id, Resume::new(since, now + wait, now));
        self.sweep_at = self.sweep_at.min(now + SWEEP_EVERY).max(now);
        self.ask_for_missed(now, id);
        id
    }

    fn ask_for_missed(&mut self, now: Instant, id: RequestId) {
        let Some(resume) = self.resumes.get_mut(&id) else { return };
        resume.ask_again_at = now + ASK_AGAIN_AFTER;
        let message = NodeMessage::FeedSince(resume.since.clone());
        self.tell(self.view.up, message);
    }

    pub(super) fn on_since_part(&mut self, id: RequestId, part: SincePart) {
        if self.resumes.get_mut(&id).is_some_and(|resume| resume.handle_part(part))
            && let Some(resume) = self.resumes.remove(&id)
        {
            self.outputs.push_back(ShardOutput::FeedPart { request: id, result: Ok(resume.finish()) });
        }
    }

    /// Forgets subscribers that haven't renewed, and asks again for missed changes.
    pub(super) fn sweep_feed(&mut self, now: Instant) {
        self.source.sweep(now);
        self.sweep_publications(now);
        let ids: Vec<RequestId> = self.resumes.keys().copied().collect();
        for id in ids {
            let Some(resume) = self.resumes.get(&id) else { continue };
            if now >= resume.deadline {
                self.resumes.remove(&id);
                let error = Error::DeadlineBefore("not every partition answered in time".to_owned());
                self.outputs.push_back(ShardOutput::FeedPart { request: id, result: Err(error) });
            } else if now >= resume.ask_again_at {
                self.ask_for_missed(now, id);
            }
        }
    }

    /// The version that the feed has closed; new versions must be higher. 0 if a test breaks `Rule::VersionsRise`.
    pub(super) fn version_floor(&self) -> u64 {
        if is_enforced(Rule::VersionsRise) { self.source.closed().0 } else { 0 }
    }
}

// ---- ring order -----------------------------------------------------------------------------------------------------
// The order of all effects in the rings of a shard, so that the oldest effect of any partition can be dropped first.
//
// A ring that starts over leaves empty places in this order. Finding them would take a search through everything, for
// each of thousands of partitions. So they are only counted, and skipped when their turn comes.

/// The effects in all rings of a shard, in order of arrival.
///
/// Invariant: there is at most one more empty place than there are effects.
#[derive(Debug, Default)]
pub(super) struct RingOrder {
    /// The partition of each effect, by index, the oldest first.
    places: VecDeque<u16>,
    /// How many places of each partition are empty. They are always its oldest.
    empty: Vec<usize>,
    empty_in_all: usize,
    /// The last partition whose ring had more than half of a limit.
    busy: Option<usize>,
}

impl RingOrder {
    /// The number of effects.
    pub(super) fn held(&self) -> usize {
        self.places.len() - self.empty_in_all
    }

    /// Adds `count` effects of the partition at `index`.
    pub(super) fn push(&mut self, index: usize, count: u64) {
        (0..count).for_each(|_| self.places.push_back(index as u16));
    }

    /// The ring of the partition at `index` has dropped its `count` oldest effects.
    pub(super) fn forget(&mut self, index: usize, count: usize) {
        if index >= self.empty.len() {
            self.empty.resize(index + 1, 0);
        }
        self.empty[index] += count;
        self.empty_in_all += count;
        if self.empty_in_all > self.held() + 1 {
            // Cleaning up visits about as many places as were dropped since the last time.
            let empty = &mut self.empty;
            self.places.retain(|index| !empty.get_mut(usize::from(*index)).is_some_and(take_one));
            self.empty_in_all = 0;
        }
    }

    /// The index of the partition with the oldest effect of all.
    fn oldest(&mut self) -> Option<usize> {
        while let Some(index) = self.places.front().copied().map(usize::from) {
            if !self.empty.get_mut(index).is_some_and(take_one) {
                return Some(index);
            }
            self.places.pop_front();
            self.empty_in_all -= 1;
        }
        None
    }

    /// Removes that effect. Returns the index of its partition.
    pub(super) fn pop(&mut self) -> Option<usize> {
        self.oldest().inspect(|_| _ = self.places.pop_front())
    }

    /// Removes everything, because there are no rings any more.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// Subtracts one if possible. Returns whether it was.
const fn take_one(count: &mut usize) -> bool {
    let is_any = *count > 0;
    *count = count.saturating_sub(1);
    is_any
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_effects_are_skipped() {
        let mut order = RingOrder::default();
        (0..4).for_each(|index| order.push(index, 1));
        order.push(0, 2);
        order.forget(0, 2);
        assert_eq!(order.held(), 4);
        assert_eq!([(); 5].map(|()| order.pop()), [Some(1), Some(2), Some(3), Some(0), None]);
        assert_eq!(order.held(), 0);
    }

    #[test]
    fn rings_that_start_over_again_and_again_need_no_more_memory() {
        let mut order = RingOrder::default();
        order.push(7, 3);
        for _ in 0..1000 {
            order.push(1, 5);
            order.forget(1, 5);
            assert!(order.held() == 3 && order.places.len() <= 3 + 10, "{}", order.places.len());
        }
        assert_eq!([(); 4].map(|()| order.pop()), [Some(7), Some(7), Some(7), None]);
    }
}
