//! Decides when a shard's primaries may send chunks of their tables to learners. Filling one learner is a *scan*.
//!
//! | learner of a partition | is filled | why |
//! |---|---|---|
//! | that has lost a copy (*hurried*) | as fast as the learner can take it, with a limit of bytes under way; if there are clients, in bursts with short rests | the next failure could take the last copy |
//! | with enough copies, after nodes came or went | in bursts with longer rests, and with a limit of bytes a second | nothing is in danger, so clients shouldn't notice |
//!
//! Scans use the same connections as live replication and client requests, which wait for all data that was sent before
//! them. So the bytes under way are limited. A *burst* is one chunk of a partition, or several small partitions
//! together. One by one, thousands of small partitions would take longer to contact than to fill.
//!
//! The *rest* after a burst leaves the processors of both nodes to other work. It lasts a multiple of the burst's time. So
//! it is short on idle machines, and longer when chunks wait for other work. It is also longer while clients use this
//! shard.
//!
//! A *large* partition isn't sent in bursts, or gigabytes would have a single copy for minutes. It has several chunks under
//! way, or one short chunk while it is written, and only a limit of bytes a second slows it. Small partitions that have lost a
//! copy come before it.
//!
//! Waiting scans are in queues. A learner that isn't hurried is contacted only when its scan begins, because it gets all new
//! effects from then on. A scan that has begun continues before another one begins.

use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::base::{Instant, PartitionRecord};

use crate::replica::{CHUNK_COSTS, Message, Replica, ScanPermit, ScanWaits};

/// The cost of contacting a learner, in bytes. Each contact also causes entries in the control log.
const GREETING_COSTS: u64 = 16 << 10;
/// The budget of a burst, in bytes. A whole chunk fills it.
const BURST_COSTS: u64 = 256 << 10;
/// The rest after a burst, as a multiple of the burst's time, and its upper limit.
const RESTS: Rests = Rests { times: 2, at_most: Duration::from_millis(50) };
/// The rest if clients have used this shard lately. Dozens of shards may share the processors with the clients, and
/// only one or two bursts should happen at the same time. The upper limit is for slow processors: longer rests would
/// double the time of a move there, and writes would gain nothing.
const RESTS_BESIDE_CLIENTS: Rests = Rests { times: 32, at_most: Duration::from_millis(300) };
/// The rest for partitions that have lost a copy. Without rests, the copies would be made five times as fast, but one
/// write in a hundred would take fifteen times as long. The upper limit is for thousands of small partitions: with
/// longer rests, a restarted node would lack its copies for more than two seconds.
const RESTS_IN_A_HURRY: Rests = Rests { times: 7, at_most: Duration::from_millis(10) };
/// The bytes a second for lost copies of large partitions, if clients have used this shard lately.
const LARGE_BYTES_PER_SECOND: u64 = 384 << 20;
/// How long a client's request counts as recent.
const ASKED_LATELY: Duration = Duration::from_secs(1);
/// A burst that has had no acks for this long doesn't delay other scans any more.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(1);
/// How long unused allowance is kept.
const SAVES_UP_FOR: Duration = Duration::from_millis(5);
/// Hurried scans use the allowance without waiting for it. Other scans then wait at most this long to make up for that.
const OWES_AT_MOST: Duration = Duration::from_secs(1);

/// The scans of one shard that are under way or waiting.
///
/// Invariants: `under_way` is the sum over the shard's replicas. Every waiting scan is in its queue.
#[derive(Debug)]
pub(super) struct Scans {
    under_way_max: u64,
    under_way: u64,
    /// The bytes of tables that this process has sent to learners from this shard.
    sent_bytes: u64,
    /// Limits the scans that aren't hurried.
    allowance: RateLimiter,
    /// Limits the scans of large partitions that have lost a copy.
    large_allowance: RateLimiter,
    /// The large partition that [`Scans::next`] has just returned.
    granted: Option<u16>,
    burst: Option<Burst>,
    /// When the next urgent burst may begin.
    hurried_at: Instant,
    /// When a client last used this shard.
    asked_at: Option<Instant>,
    /// The state of each partition.
    partitions: Vec<Partition>,
    hurried: VecDeque<u16>,
    hurried_large: VecDeque<u16>,
    unhurried: VecDeque<u16>,
}

/// Learners that are filled together before the next pause.
#[derive(Debug)]
struct Burst {
    begun: Instant,
    is_hurried: bool,
    /// The partitions with bytes under way.
    members: Vec<u16>,
    /// The total cost of its learners, in bytes.
    costs: u64,
}

#[derive(Clone, Copy, Debug)]
struct Rests {
    times: u32,
    at_most: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Partition {
    /// Whether the partition has lost a copy that isn't replaced yet.
    is_short: bool,
    is_large: bool,
    is_queued: bool,
    /// What the partition's next chunk costs in a burst, in bytes.
    costs: u64,
}

impl Scans {
    /// At most `under_way_max` bytes may be under way. Scans that aren't urgent are limited to `per_second` bytes.
    pub(super) fn new(under_way_max: u64, per_second: u64) -> Self {
        Self {
            under_way_max,
            under_way: 0,
            sent_bytes: 0,
            burst: None,
            hurried_at: Instant::ZERO,
            asked_at: None,
            allowance: RateLimiter { per_second, spent_until: Instant::ZERO },
            large_allowance: RateLimiter { per_second: LARGE_BYTES_PER_SECOND, spent_until: Instant::ZERO },
            granted: None,
            partitions: Vec::new(),
            hurried: VecDeque::new(),
            hurried_large: VecDeque::new(),
            unhurried: VecDeque::new(),
        }
    }

    /// Forgets all scans, because there are no replicas any more.
    pub(super) fn forget(&mut self) {
        *self = Self { sent_bytes: self.sent_bytes, ..Self::new(self.under_way_max, self.allowance.per_second) };
    }

    pub(super) const fn sent_bytes(&self) -> u64 {
        self.sent_bytes
    }

    /// The record of the partition at `index` has changed. The partition should have `wanted` copies.
    pub(super) fn note_copies(
        &mut self,
        index: usize,
        before: Option<&PartitionRecord>,
        record: &PartitionRecord,
        wanted: usize,
    ) {
        let copies = record.in_sync.len();
        let has_lost_one = before.is_some_and(|before| before.in_sync.len() > copies);
        let partition = self.partition(index);
        let was_short = partition.is_short;
        partition.is_short = copies < wanted && (was_short || has_lost_one);
        if partition.is_queued && partition.is_short && !was_short {
            self.queue_of(index).push_back(index as u16);
        }
    }

    /// Notes whether the partition at `index` is large.
    pub(super) fn note_size(&mut self, index: usize, is_large: bool) {
        self.partition(index).is_large = is_large;
    }

    fn queue_of(&mut self, index: usize) -> &mut VecDeque<u16> {
        match *self.partition(index) {
            Partition { is_short: false, .. } => &mut self.unhurried,
            Partition { is_large: false, .. } => &mut self.hurried,
            Partition { .. } => &mut self.hurried_large,
        }
    }

    /// What the replica at `index` may send now, with `own` bytes under way. Unless its scan is hurried and the shard
    /// has no clients, the replica must belong to the current burst.
    pub(super) fn permit(&mut self, now: Instant, index: usize, own: u64) -> ScanPermit {
        let Partition { is_short: is_hurried, is_large, .. } = *self.partition(index);
        if is_large {
            return ScanPermit { may_send: self.granted == Some(index as u16), is_hurried, ..ScanPermit::default() };
        }
        let fits = self.under_way.saturating_sub(own) < self.under_way_max;
        let is_in_burst = own == 0 && self.burst.as_ref().is_some_and(|burst| burst.members.contains(&(index as u16)));
        let needs_no_burst = is_hurried && !self.is_beside_clients(now);
        ScanPermit { may_send: fits && (needs_no_burst || is_in_burst), is_hurried, ..ScanPermit::default() }
    }

    fn is_beside_clients(&self, now: Instant) -> bool {
        self.asked_at.is_some_and(|asked_at| now.since(asked_at) < ASKED_LATELY)
    }

    /// Notes a client's request in this shard.
    pub(super) fn note_request(&mut self, now: Instant) {
        self.asked_at = Some(now);
    }

    /// Counts a message to another replica against the allowances. The message carries `filling_bytes` of a table.
    pub(super) fn charge(&mut self, message: &Message, filling_bytes: u64) {
        self.sent_bytes += filling_bytes;
        match message {
            Message::ScanChunk { .. } => {
                self.allowance.take(filling_bytes + CHUNK_COSTS);
                if self.granted.is_some() {
                    self.large_allowance.take(filling_bytes + CHUNK_COSTS);
                }
            }
            Message::AttachLearner { .. } | Message::AttachWithHistory { .. } => self.allowance.take(GREETING_COSTS),
            _ => {}
        }
    }

    /// Notes that the replica at `index` has `after` bytes under way instead of `before`. Queues the replica if it
    /// `waits` to send more.
    pub(super) fn note(&mut self, now: Instant, index: usize, before: u64, after: u64, waits: Option<ScanWaits>) {
        self.under_way = self.under_way - before + after;
        if after == 0 {
            self.leave_burst(now, index);
        }
        let partition = self.partition(index);
        let Some(waits) = waits.filter(|_| !partition.is_queued) else { return };
        partition.is_queued = true;
        let greeting_costs = if waits.has_begun { 0 } else { GREETING_COSTS };
        partition.costs = (waits.bytes + CHUNK_COSTS).min(BURST_COSTS) + greeting_costs;
        let queue = self.queue_of(index);
        match waits.has_begun {
            true => queue.push_front(index as u16),
            false => queue.push_back(index as u16),
        }
    }

    /// The partition at `index` has nothing under way any more. If it was the last member of the burst, the rest
    /// begins.
    fn leave_burst(&mut self, now: Instant, index: usize) {
        let Some(burst) = &mut self.burst else { return };
        let count = burst.members.len();
        burst.members.retain(|&member| usize::from(member) != index);
        if burst.members.is_empty() && count > 0 {
            let took = now.since(burst.begun);
            let is_hurried = burst.is_hurried;
            self.burst = None;
            let rests = match (is_hurried, self.is_beside_clients(now)) {
                (true, _) => RESTS_IN_A_HURRY,
                (false, true) => RESTS_BESIDE_CLIENTS,
                (false, false) => RESTS,
            };
            let at = now + (took * rests.times).min(rests.at_most);
            if is_hurried { self.hurried_at = at } else { self.allowance.rest_until(at) }
        }
    }

    /// Takes the next partition that may continue from its queue. Call it until it returns `None`.
    pub(super) fn next(&mut self, now: Instant) -> Option<usize> {
        self.granted = None;
        if self.under_way >= self.under_way_max {
            return None;
        }
        let next = match self.hurried.is_empty() && self.hurried_large.is_empty() {
            true => None,
            false => self.next_in_bursts(now, true).or_else(|| self.next_large(now)),
        };
        let is_none_urgent = self.hurried.is_empty() && self.hurried_large.is_empty();
        let next = next.or_else(|| is_none_urgent.then(|| self.next_in_bursts(now, false))?)?;
        let partition = self.partition(usize::from(next));
        partition.is_queued = false;
        self.granted = partition.is_large.then_some(next);
        Some(usize::from(next))
    }

    /// The next large partition that has lost a copy.
    fn next_large(&mut self, now: Instant) -> Option<u16> {
        first_queued(&mut self.hurried_large, &self.partitions)?;
        if !self.is_beside_clients(now) {
            self.large_allowance.spent_until = now;
        }
        self.large_allowance.is_left(now).then(|| self.hurried_large.pop_front())?
    }

    /// The next partition from the queue of small hurried scans, or from the queue of unhurried ones.
    fn next_in_bursts(&mut self, now: Instant, is_hurried: bool) -> Option<u16> {
        let queue = if is_hurried { &mut self.hurried } else { &mut self.unhurried };
        let first = first_queued(queue, &self.partitions)?;
        let Partition { is_large, costs, .. } = *self.partition(usize::from(first));
        let needs_burst = !is_hurried || self.is_beside_clients(now);
        // A large partition asks for a whole burst's budget, so it waits until the present burst has ended.
        if needs_burst && !self.may_take_burst(now, is_hurried, if is_large { BURST_COSTS } else { costs }) {
            return None;
        }
        if needs_burst && !is_large {
            let burst = self.burst.get_or_insert(Burst { begun: now, is_hurried, members: Vec::new(), costs: 0 });
            burst.members.push(first);
            burst.costs += costs;
        }
        if is_hurried { self.hurried.pop_front() } else { self.unhurried.pop_front() }
    }

    /// Whether a learner with these `costs` may be filled now, in the present burst or a new one.
    fn may_take_burst(&mut self, now: Instant, is_hurried: bool, costs: u64) -> bool {
        if let Some(burst) = self.burst_before(is_hurried)
            && now.since(burst.begun) < GIVEN_UP_AFTER
        {
            return burst.costs + costs <= BURST_COSTS;
        }
        self.burst = None;
        if is_hurried { self.hurried_at <= now } else { self.allowance.is_left(now) }
    }

    /// The burst that a new scan has to wait for. A hurried scan doesn't wait for an unhurried burst.
    fn burst_before(&self, is_hurried: bool) -> Option<&Burst> {
        self.burst.as_ref().filter(|burst| burst.is_hurried || !is_hurried)
    }

    /// When the next waiting scan may continue if nothing else happens.
    pub(super) fn due_at(&self) -> Instant {
        if self.under_way >= self.under_way_max {
            return Instant::FAR;
        }
        let burst_at = |is_hurried, rested_at: Instant| {
            self.burst_before(is_hurried).map_or(rested_at, |burst| rested_at.max(burst.begun + GIVEN_UP_AFTER))
        };
        let large_at = if self.hurried_large.is_empty() { Instant::FAR } else { self.large_allowance.spent_until };
        if !self.hurried.is_empty() {
            burst_at(true, self.hurried_at).min(large_at)
        } else if self.hurried_large.is_empty() && !self.unhurried.is_empty() {
            burst_at(false, self.allowance.spent_until)
        } else {
            large_at
        }
    }

    fn partition(&mut self, index: usize) -> &mut Partition {
        if index >= self.partitions.len() {
            self.partitions.resize(index + 1, Partition::default());
        }
        &mut self.partitions[index]
    }

    /// Panics if this state contradicts the replicas.
    pub(super) fn check_invariants(&self, replicas: &[Replica]) {
        let sum: u64 = replicas.iter().map(Replica::scans_under_way).sum();
        assert_eq!(self.under_way, sum, "bytes are under way to learners that are not accounted for");
        for (index, replica) in replicas.iter().enumerate().filter(|(_, replica)| replica.waits_to_scan().is_some()) {
            let known = self.partitions.get(index).copied().unwrap_or_default();
            assert!(known.is_queued, "{} waits to be filled and isn't queued", replica.partition());
        }
    }
}

/// The first partition in `queue` that still waits. A partition that became hurried while it waited is in two queues,
/// so an entry may be outdated.
fn first_queued(queue: &mut VecDeque<u16>, partitions: &[Partition]) -> Option<u16> {
    while queue.front().is_some_and(|first| !partitions[usize::from(*first)].is_queued) {
        queue.pop_front();
    }
    queue.front().copied()
}

/// A limit of bytes a second that allows advances (the "virtual scheduling" form of a leaky bucket, ITU-T I.371, the
/// generic cell rate algorithm).
#[derive(Debug)]
struct RateLimiter {
    per_second: u64,
    /// The time at which everything taken so far is paid off.
    spent_until: Instant,
}

impl RateLimiter {
    fn is_left(&mut self, now: Instant) -> bool {
        self.spent_until = self.spent_until.clamp(now - SAVES_UP_FOR, now + OWES_AT_MOST);
        self.spent_until <= now
    }

    fn rest_until(&mut self, at: Instant) {
        self.spent_until = self.spent_until.max(at);
    }

    fn take(&mut self, bytes: u64) {
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(self.per_second.max(1));
        self.spent_until = self.spent_until + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Slot, SlotSet};

    use super::*;

    const CHUNK: u64 = 64 << 10;
    const GOES_ON: ScanWaits = ScanWaits { has_begun: true, bytes: BURST_COSTS };

    fn at(micros: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(1) + Duration::from_micros(micros)
    }

    fn scans(per_second: u64) -> Scans {
        Scans::new(4 * CHUNK, per_second)
    }

    fn with_copies(count: u8) -> PartitionRecord {
        PartitionRecord {
            in_sync: SlotSet::first(usize::from(count)),
            primary: Some(Slot(0)),
            ..PartitionRecord::default()
        }
    }

    /// Sends one chunk of each waiting partition that may continue. Returns these partitions.
    fn send(scans: &mut Scans, now: Instant) -> Vec<usize> {
        let mut sent = Vec::new();
        while let Some(index) = scans.next(now) {
            assert!(scans.permit(now, index, 0).may_send, "the queue has let it go on");
            scans.note(now, index, 0, CHUNK, None);
            sent.push(index);
        }
        sent
    }

    fn wait(scans: &mut Scans, indices: impl IntoIterator<Item = usize>) {
        let waits = ScanWaits { has_begun: false, bytes: BURST_COSTS };
        indices.into_iter().for_each(|index| scans.note(at(0), index, 0, 0, Some(waits)));
    }

    #[test]
    fn an_unhurried_scan_has_one_chunk_under_way_and_rests_after_each() {
        let mut scans = scans(u64::MAX);
        wait(&mut scans, 0..3);
        assert_eq!(send(&mut scans, at(0)), [0]);
        assert!(!scans.permit(at(0), 1, 0).may_send);
        assert!(send(&mut scans, at(900)).is_empty(), "it is under way");
        // The next chunk of partition 0 waits like all others, but comes before scans that haven't begun.
        assert!(!scans.permit(at(900), 0, CHUNK).may_send);
        scans.note(at(1000), 0, CHUNK, 0, Some(GOES_ON));
        assert_eq!((send(&mut scans, at(2999)), scans.due_at()), (vec![], at(3000)));
        assert_eq!(send(&mut scans, at(3000)), [0]);
        scans.note(at(3100), 0, CHUNK, 0, None);
        assert_eq!((send(&mut scans, at(3299)), send(&mut scans, at(3300))), (vec![], vec![1]));
    }

    #[test]
    fn small_partitions_share_a_burst_and_a_large_one_has_its_own() {
        let mut scans = scans(u64::MAX);
        let small = ScanWaits { has_begun: false, bytes: BURST_COSTS / 3 - GREETING_COSTS - CHUNK_COSTS };
        (0..5).for_each(|index| scans.note(at(0), index, 0, 0, Some(small)));
        assert_eq!(send(&mut scans, at(0)), [0, 1, 2]);
        scans.note(at(100), 1, CHUNK, 0, None);
        assert!(send(&mut scans, at(100)).is_empty(), "completed scans still count in the burst");
        scans.note(at(200), 0, CHUNK, 0, None);
        // Partition 2 is larger than expected. Its next chunk comes first in the next burst, alone.
        scans.note(at(1000), 2, CHUNK, 0, Some(GOES_ON));
        assert_eq!((send(&mut scans, at(2999)), send(&mut scans, at(3000))), (vec![], vec![2]));
        scans.note(at(3000), 2, CHUNK, 0, None);
        assert_eq!(send(&mut scans, at(3000)), [3, 4]);
    }

    #[test]
    fn the_rest_is_longer_where_clients_have_asked_lately() {
        let mut scans = scans(u64::MAX);
        wait(&mut scans, 0..3);
        scans.note_request(at(0));
        assert_eq!(send(&mut scans, at(0)), [0]);
        scans.note(at(1000), 0, CHUNK, 0, None);
        assert_eq!((send(&mut scans, at(32_999)), send(&mut scans, at(33_000))), (vec![], vec![1]));
        let later = 1_000_000;
        scans.note(at(later), 1, CHUNK, 0, None);
        let rested = later + 50_000;
        assert_eq!((send(&mut scans, at(rested - 1)), send(&mut scans, at(rested))), (vec![], vec![2]));
    }

    #[test]
    fn unhurried_scans_keep_to_the_limit_of_bytes_a_second() {
        let mut scans = scans(10 * CHUNK);
        wait(&mut scans, 0..100);
        let mut sent = 0;
        for millis in 0..1000 {
            for index in send(&mut scans, at(1000 * millis)) {
                scans.allowance.take(CHUNK);
                scans.note(at(1000 * millis), index, CHUNK, 0, None);
                sent += 1;
            }
        }
        assert!((9..=11).contains(&sent), "{sent}");
    }

    #[test]
    fn a_lost_copy_is_made_again_as_fast_as_there_is_room() {
        let mut scans = scans(1);
        wait(&mut scans, 0..10);
        (1..10).for_each(|index| scans.note_copies(index, Some(&with_copies(2)), &with_copies(1), 2));
        assert_eq!(send(&mut scans, at(0)), [1, 2, 3, 4], "the bound on bytes under way");
        assert!(
            !scans.permit(at(0), 1, 0).may_send && scans.permit(at(0), 1, CHUNK).may_send,
            "its own chunk is just being acked"
        );
        scans.note(at(1), 1, CHUNK, 0, None);
        assert_eq!(send(&mut scans, at(1)), [5]);
        // Partition 6 has all its copies again, so a further copy isn't hurried.
        scans.note_copies(6, Some(&with_copies(1)), &with_copies(2), 2);
        scans.note_copies(6, Some(&with_copies(2)), &with_copies(2), 3);
        assert!(!scans.permit(at(1), 6, 0).is_hurried && scans.permit(at(1), 7, 0).is_hurried);
    }

    #[test]
    fn beside_clients_a_lost_copy_is_made_again_in_bursts_before_all_others() {
        let mut scans = scans(u64::MAX);
        wait(&mut scans, 0..1);
        assert_eq!(send(&mut scans, at(0)), [0]);
        scans.note_request(at(0));
        (1..3).for_each(|index| scans.note_copies(index, Some(&with_copies(2)), &with_copies(1), 2));
        (1..4).for_each(|index| scans.note(at(0), index, 0, 0, Some(GOES_ON)));
        assert_eq!(send(&mut scans, at(0)), [2], "it doesn't wait for bursts that aren't urgent");
        scans.note(at(1000), 0, CHUNK, 0, None);
        scans.note(at(1000), 2, CHUNK, 0, None);
        assert_eq!((send(&mut scans, at(7999)), scans.due_at()), (vec![], at(8000)));
        assert_eq!(send(&mut scans, at(8000)), [1]);
    }

    /// The bytes that large partition 0 sends in a second beside clients, if acks take a millisecond.
    fn sent_by_large(scans: &mut Scans) -> u64 {
        let mut sent = 0;
        let mut under_way = 0;
        scans.note_size(0, true);
        for millis in 0..1000 {
            let now = at(1000 * millis);
            scans.note_request(now);
            assert!(!scans.permit(now, 0, under_way).may_send, "only the queue lets it send");
            scans.note(now, 0, std::mem::take(&mut under_way), 0, Some(GOES_ON));
            while scans.next(now) == Some(0) {
                assert!(scans.permit(now, 0, under_way).may_send);
                let (epoch, attach) = Default::default();
                let chunk =
                    Message::ScanChunk { epoch, attach, after: None, records: vec![], last: false, recent: vec![] };
                scans.charge(&chunk, BURST_COSTS - CHUNK_COSTS);
                scans.note(now, 0, under_way, under_way + BURST_COSTS, Some(GOES_ON));
                (sent, under_way) = (sent + BURST_COSTS, under_way + BURST_COSTS);
            }
            assert!(under_way <= scans.under_way_max && scans.due_at() > now);
        }
        sent
    }

    #[test]
    fn a_large_partition_is_limited_by_bytes_a_second_and_not_by_rests() {
        let moved = sent_by_large(&mut Scans::new(1 << 20, 64 << 20));
        assert_eq!(moved >> 20, 64);
        let mut scans = Scans::new(1 << 20, 64 << 20);
        scans.note_copies(0, Some(&with_copies(2)), &with_copies(1), 2);
        assert!(sent_by_large(&mut scans).abs_diff(LARGE_BYTES_PER_SECOND) < 4 << 20);
    }

    #[test]
    fn small_hurried_partitions_come_before_a_large_one_which_sends_during_their_rests() {
        let mut scans = scans(u64::MAX);
        scans.note_request(at(0));
        scans.note_size(0, true);
        (0..3).for_each(|index| scans.note_copies(index, Some(&with_copies(2)), &with_copies(1), 2));
        wait(&mut scans, 0..4);
        assert_eq!(send(&mut scans, at(0)), [1, 0]);
        scans.note(at(1000), 1, CHUNK, 0, None);
        scans.note(at(2000), 0, CHUNK, 0, Some(GOES_ON));
        assert_eq!((send(&mut scans, at(2000)), send(&mut scans, at(8000))), (vec![0], vec![2]));
    }

    #[test]
    fn a_learner_that_never_answers_does_not_keep_the_others_waiting() {
        let mut scans = scans(u64::MAX);
        wait(&mut scans, 0..2);
        assert_eq!(send(&mut scans, at(0)), [0]);
        assert_eq!(scans.due_at(), at(0) + GIVEN_UP_AFTER);
        assert_eq!(send(&mut scans, at(0) + GIVEN_UP_AFTER), [1]);
    }

    #[test]
    fn after_many_hurried_chunks_unhurried_scans_wait_for_a_bounded_time() {
        let mut scans = scans(1);
        scans.allowance.take(u64::MAX);
        wait(&mut scans, 0..1);
        assert!(send(&mut scans, at(0)).is_empty());
        assert_eq!(scans.due_at(), at(0) + OWES_AT_MOST);
    }
}
