//! The dedup entries of writes whose idempotency keys a gateway made for its own retries. A lone `SET` has such a key,
//! and below level 3 so has every write of a Redis client.
//!
//! A gateway [numbers](Idempotency::of_gateway) its writes, and they arrive nearly in that order. So each gateway has a
//! sorted queue here, and a new write only touches its two ends. A hash map would miss the processor's cache twice: to
//! add the new entry, and to remove an old one.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::time::Duration;

use jumpgate_types::api::{Done, Idempotency};
use jumpgate_types::base::{Instant, Version, shrink_if_sparse};

use super::effect::{Aged, IdempotentWrite, Remembered};

/// How long a write is remembered: twice as long as gateways retry a command.
const KEPT_FOR: Duration = Duration::from_secs(3);
/// The most writes that one partition remembers: 40,000 a second for [`KEPT_FOR`].
const COUNT_MAX: usize = 1 << 17;

/// The remembered writes of all gateways to one partition.
///
/// Invariants: no queue is empty, its numbers rise, and `len` counts all writes.
#[derive(Clone, Debug, Default)]
pub(super) struct GatewayWrites {
    queues: Vec<Queue>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Queue {
    gateway: u64,
    writes: VecDeque<Write>,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    number: u64,
    arrived: Instant,
    version: Version,
    done: Done,
}

impl Queue {
    /// The place of the write with this number, or the place for it.
    fn search(&self, number: u64) -> Result<usize, usize> {
        // The place is nearly always close to the end, which is in the processor's cache. So the search begins there, with
        // steps that double.
        let (mut low, mut high, mut step) = (self.writes.len(), self.writes.len(), 1);
        while low > 0 && self.writes[low - 1].number >= number {
            high = low - 1;
            low = high.saturating_sub(step);
            step *= 2;
        }
        while low < high {
            let middle = usize::midpoint(low, high);
            if self.writes[middle].number < number { low = middle + 1 } else { high = middle }
        }
        if self.writes.get(low).is_some_and(|write| write.number == number) { Ok(low) } else { Err(low) }
    }

    fn remembered(&self, write: &Write) -> Remembered {
        let once = Idempotency::of_gateway(self.gateway, write.number);
        Remembered { marked: IdempotentWrite { once, done: write.done }, version: write.version }
    }

    /// When the write with the lowest number arrived. If that write arrived late, the entries behind it are kept a
    /// little longer.
    fn since(&self) -> Instant {
        self.writes.front().map_or(Instant::FAR, |write| write.arrived)
    }
}

impl GatewayWrites {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Whether so little room is left that the writes which are still uncommitted could push out an entry that a retry
    /// needs.
    pub(super) const fn is_nearly_full(&self) -> bool {
        self.len >= COUNT_MAX - COUNT_MAX / 8
    }

    /// The write with this gateway and number.
    pub(super) fn find(&self, gateway: u64, number: u64) -> Option<Remembered> {
        let queue = self.queues.iter().find(|queue| queue.gateway == gateway)?;
        queue.search(number).ok().map(|place| queue.remembered(&queue.writes[place]))
    }

    /// All writes, with the times of their arrival.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Instant, Remembered)> {
        self.queues.iter().flat_map(|queue| queue.writes.iter().map(|write| (write.arrived, queue.remembered(write))))
    }

    /// The writes after this gateway and number, sorted by both.
    pub(super) fn after(&self, after: Option<(u64, u64)>) -> impl Iterator<Item = (Instant, Remembered)> {
        let mut queues: Vec<&Queue> = self.queues.iter().collect();
        queues.sort_unstable_by_key(|queue| queue.gateway);
        queues.into_iter().flat_map(move |queue| {
            let first = queue.writes.partition_point(|write| Some((queue.gateway, write.number)) <= after);
            queue.writes.range(first..).map(|write| (write.arrived, queue.remembered(write)))
        })
    }

    /// Remembers writes of one gateway that another copy has sent `now`. They are merged in one pass, because each
    /// single insert might shift thousands of entries.
    pub(super) fn merge(&mut self, now: Instant, gateway: u64, writes: &[Aged]) {
        let nth = self.queue_of(gateway);
        let queue = &mut self.queues[nth];
        let write = |aged: &Aged| {
            let (_, number) = aged.done.marked.once.gateway_and_number()?;
            let arrived = now - Duration::from_millis(aged.age_ms);
            Some(Write { number, arrived, version: aged.done.version, done: aged.done.marked.done })
        };
        let is_known = |new: &Write| queue.search(new.number).is_ok_and(|at| queue.writes[at].version >= new.version);
        let mut new: Vec<Write> = writes.iter().filter_map(write).filter(|new| !is_known(new)).collect();
        new.sort_unstable_by_key(|write| (write.number, Reverse(write.version)));
        new.dedup_by_key(|write| write.number);
        self.len -= queue.writes.len();
        let place = new.first().map(|first| queue.writes.partition_point(|known| known.number < first.number));
        let mut later = queue.writes.split_off(place.unwrap_or(queue.writes.len()));
        for write in new {
            while later.front().is_some_and(|known| known.number <= write.number) {
                queue.writes.extend(later.pop_front().filter(|known| known.number < write.number));
            }
            queue.writes.push_back(write);
        }
        queue.writes.append(&mut later);
        self.len += queue.writes.len();
        self.forget_surplus();
        self.queues.retain(|queue| !queue.writes.is_empty());
    }

    /// The place of a gateway's queue, which is empty if it is new.
    fn queue_of(&mut self, gateway: u64) -> usize {
        self.queues.iter().position(|queue| queue.gateway == gateway).unwrap_or_else(|| {
            self.queues.push(Queue { gateway, writes: VecDeque::new() });
            self.queues.len() - 1
        })
    }

    fn forget_surplus(&mut self) {
        while self.len > COUNT_MAX
            && let Some(oldest) = self.queues.iter_mut().min_by_key(|queue| queue.since())
        {
            oldest.writes.pop_front();
            self.len -= 1;
        }
    }

    /// Remembers a write, and forgets old ones. Of two writes with the same number, the higher version counts.
    pub(super) fn remember(&mut self, arrived: Instant, gateway: u64, number: u64, version: Version, done: Done) {
        let nth = self.queue_of(gateway);
        let (queue, write) = (&mut self.queues[nth], Write { number, arrived, version, done });
        match queue.search(number) {
            Ok(place) if queue.writes[place].version < version => queue.writes[place] = write,
            Ok(_) => {}
            Err(place) => {
                queue.writes.insert(place, write);
                self.len += 1;
            }
        }
        self.forget_surplus();
        self.forget_old(arrived);
    }

    /// Whether [`Self::forget_old`] would forget a write.
    pub(super) fn has_old(&self, now: Instant) -> bool {
        self.queues.iter().any(|queue| queue.since() < now - KEPT_FOR)
    }

    /// Forgets writes that are too old `now`.
    pub(super) fn forget_old(&mut self, now: Instant) {
        self.queues.retain_mut(|queue| {
            while queue.since() < now - KEPT_FOR {
                queue.writes.pop_front();
                self.len -= 1;
            }
            shrink_if_sparse(&mut queue.writes);
            !queue.writes.is_empty()
        });
    }

    /// Panics if the state contradicts itself.
    pub(super) fn check_invariants(&self) {
        for Queue { gateway, writes } in &self.queues {
            let rises = writes.iter().is_sorted_by(|one, next| one.number < next.number);
            assert!(rises && !writes.is_empty(), "the writes of gateway {gateway} are out of order, or none");
        }
        assert_eq!(self.len, self.iter().count(), "the writes of gateways were miscounted");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jumpgate_types::base::Rng;

    use super::*;

    #[test]
    fn a_write_is_found_for_its_whole_time_in_any_order_of_arrival() {
        let (mut writes, mut expected, mut rng) = (GatewayWrites::default(), BTreeMap::new(), Rng::new(7));
        let mut now = Instant::ZERO;
        for nth in 0..1000 {
            now = now + rng.duration(KEPT_FOR / 50);
            let id = (rng.bits() % 3, nth + rng.bits() % 40);
            assert!(expected.contains_key(&id) || writes.find(id.0, id.1).is_none(), "{id:?} was never written");
            writes.remember(now, id.0, id.1, Version(nth + 1), Done::Created);
            writes.remember(now, id.0, id.1, Version::ZERO, Done::Deleted);
            expected.insert(id, (now, Version(nth + 1)));
            writes.check_invariants();
            for (id, (_, version)) in expected.iter().filter(|(_, (at, _))| now.since(*at) <= KEPT_FOR) {
                let marked = IdempotentWrite { once: Idempotency::of_gateway(id.0, id.1), done: Done::Created };
                assert_eq!(writes.find(id.0, id.1), Some(Remembered { marked, version: *version }));
            }
            assert!(writes.iter().all(|(at, _)| now.since(at) < 2 * KEPT_FOR), "old writes stay");
        }
        assert!(!writes.has_old(now) && writes.has_old(now + 2 * KEPT_FOR));
        writes.forget_old(now + 2 * KEPT_FOR);
        assert_eq!((writes.len(), writes.queues.len()), (0, 0));
    }

    #[test]
    fn merged_writes_are_like_those_that_came_one_by_one() {
        let (mut merged, mut single, mut rng) = (GatewayWrites::default(), GatewayWrites::default(), Rng::new(7));
        let now = Instant(1);
        for _ in 0..40 {
            let (gateway, first) = (rng.below(2), rng.below(200));
            let mut random = |_| {
                let (number, version) = (first + rng.below(30), Version(rng.below(5)));
                single.remember(now, gateway, number, version, Done::Created);
                let marked = IdempotentWrite { once: Idempotency::of_gateway(gateway, number), done: Done::Created };
                Aged { done: Remembered { marked, version }, age_ms: 0 }
            };
            merged.merge(now, gateway, &(0..first % 20).map(&mut random).collect::<Vec<_>>());
            merged.check_invariants();
            assert!(merged.after(None).eq(single.after(None)));
        }
    }

    #[test]
    fn beyond_the_limit_the_oldest_write_of_any_gateway_goes() {
        let mut writes = GatewayWrites::default();
        for nth in 0..COUNT_MAX as u64 + 3 {
            writes.remember(Instant(nth), nth % 2, nth, Version(nth), Done::Created);
        }
        writes.check_invariants();
        let known = [0, 1, 2, 3, 4].map(|nth| writes.find(nth % 2, nth).is_some());
        assert_eq!((writes.len(), known), (COUNT_MAX, [false, false, false, true, true]));
    }
}
