//! The dedup entries of recent writes with an idempotency key, so that no write is done twice.
//!
//! The entries are part of the partition's state, like the records. Every replica that applies an effect stores its
//! entry, and a learner gets the older entries at the end of its scan. Each replica counts an entry's age on its own
//! monotonic clock, and sends it as an age. Versions can't serve as a clock: the wall clocks of two nodes may be an
//! hour apart. So replicas forget an entry at slightly different times. That is harmless, because clients are only
//! promised a minimum.

use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::hint::black_box;
use std::time::Duration;

use jumpgate_types::api::{Decimal, Done, Fingerprint, Idempotency, IdempotencyKey, Key};
use jumpgate_types::base::{Instant, Version, shrink_if_sparse};
use rustc_hash::FxHashMap;

use super::effect::{Aged, IdempotentWrite, Remembered};
use super::gateway_writes::GatewayWrites;
use super::stored_replies::StoredReplies;

/// How long a write is remembered: longer than any client retries by itself.
const KEPT_FOR: Duration = Duration::from_secs(10 * 60);
/// The dedup entries that all partitions together keep for [`KEPT_FOR`]; they take up to 100 MB. A partition that
/// exceeds its share of this number keeps further entries only for [`KEPT_AT_LEAST_FOR`]. A share is at least
/// [`COUNT_USUAL`].
const COUNT_OF_CLUSTER: usize = 1 << 20;
const COUNT_USUAL: usize = 256;
/// How long a write to a busy partition is remembered: three times as long as clients retry by themselves.
const KEPT_AT_LEAST_FOR: Duration = Duration::from_secs(30);
/// The most writes that one partition remembers.
const COUNT_MAX: usize = 1 << 14;
/// The accounted size of one write: its places in the maps and in the order, and their unused parts.
const BYTES_EACH: usize = 112;

/// The dedup entries and stored replies of one partition.
///
/// Most lookups find nothing, and cost mainly the access to cold memory. A hash map touches one cache line, a tree
/// several. Nothing depends on the map's order: it is only used for lookups.
///
/// Invariants: `order` names exactly the keys of `by_key`, oldest first. `sums` has those that added to a counter.
#[derive(Clone, Debug, Default)]
pub struct Recent {
    by_key: FxHashMap<IdempotencyKey, DedupEntry>,
    /// The results of writes that added to a counter. Inside [`DedupEntry`] they would more than double the size of
    /// every entry.
    sums: FxHashMap<IdempotencyKey, Decimal>,
    order: Order,
    pub(super) share: Share,
    pub(super) of_gateways: GatewayWrites,
    pub(super) replies: StoredReplies,
}

/// How many dedup entries one partition keeps for the whole of [`KEPT_FOR`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Share(u16);

impl Share {
    /// The share of each partition in a cluster with so many `partitions`.
    pub(super) fn of(partitions: u16) -> Self {
        Self((COUNT_OF_CLUSTER / usize::from(partitions.max(1))).clamp(COUNT_USUAL, COUNT_MAX) as u16)
    }
}

impl Default for Share {
    fn default() -> Self {
        Self(COUNT_USUAL as u16)
    }
}

/// A client's dedup entry as it is stored, without the idempotency key under which it is found.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed)]
struct DedupEntry {
    request: Fingerprint,
    version: Version,
    kind: Kind,
}

/// [`Done`] without its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Created,
    Replaced,
    Deleted,
    Added,
}

impl Recent {
    /// The write with the idempotency key of `idempotency`. Another request may have used that key.
    pub fn find(&self, idempotency: &Idempotency) -> Option<Remembered> {
        match idempotency.gateway_and_number() {
            Some((gateway, number)) => self.of_gateways.find(gateway, number),
            None => self.of_client(idempotency.key),
        }
    }

    fn of_client(&self, key: IdempotencyKey) -> Option<Remembered> {
        let DedupEntry { request, version, kind } = *self.by_key.get(&key)?;
        let done = match kind {
            Kind::Created => Done::Created,
            Kind::Replaced => Done::Replaced,
            Kind::Deleted => Done::Deleted,
            Kind::Added => Done::Added(self.sums[&key]),
        };
        Some(Remembered { marked: IdempotentWrite { once: Idempotency { key, request }, done }, version })
    }

    /// Loads the map's slots for the `new` entries into the processor's cache, and those of as many old entries, which
    /// they will push out.
    pub fn prefetch(&self, new: impl Iterator<Item = Idempotency>) {
        let pairs = self.order.iter().zip(new.filter(|idempotency| idempotency.gateway_and_number().is_none()));
        black_box(
            pairs.flat_map(|((_, old), new)| [*old, new.key]).filter(|key| self.by_key.contains_key(key)).count(),
        );
    }

    /// All remembered writes.
    pub fn iter(&self, now: Instant) -> impl Iterator<Item = Aged> {
        self.of_clients().chain(self.of_gateways.iter()).map(move |write| Aged::of(now, write))
    }

    /// The remembered writes of clients.
    pub(crate) fn aged_of_clients(&self, now: Instant) -> Vec<Aged> {
        self.of_clients().map(|write| Aged::of(now, write)).collect()
    }

    fn of_clients(&self) -> impl Iterator<Item = (Instant, Remembered)> {
        self.order.iter().filter_map(|(at, key)| Some((*at, self.of_client(*key)?)))
    }

    /// The next page for a copy whose scan has reached `after`, and the [place](Aged::place) of its last write if more
    /// follow. A page has up to `count_max` entries of gateways that arrived no later than `until`. The last page also
    /// has all entries of clients.
    pub(crate) fn page(
        &self,
        now: Instant,
        after: Option<&Key>,
        until: Instant,
        count_max: usize,
    ) -> (Vec<Aged>, Option<Key>) {
        let writes = self.of_gateways.after(after.and_then(Key::gateway_write));
        let mut writes = writes.filter(|(arrived, _)| *arrived <= until).map(|write| Aged::of(now, write));
        let mut page: Vec<Aged> = writes.by_ref().take(count_max).collect();
        let reached = writes.next().and(page.last()).and_then(Aged::place);
        if reached.is_none() {
            page.splice(..0, self.aged_of_clients(now));
        }
        (page, reached)
    }

    /// Remembers a page that another copy has sent `now`.
    pub(crate) fn merge(&mut self, now: Instant, page: &[Aged]) {
        let gateway_of = |aged: &Aged| aged.done.marked.once.gateway_and_number().map(|(gateway, _)| gateway);
        for writes in page.chunk_by(|one, next| gateway_of(one) == gateway_of(next)) {
            match gateway_of(&writes[0]) {
                Some(gateway) => self.of_gateways.merge(now, gateway, writes),
                // This copy already remembers newer writes. Insert these newest first, so that each goes to the front.
                None => {
                    writes.iter().rev().for_each(|it| self.remember(now - Duration::from_millis(it.age_ms), it.done))
                }
            }
        }
    }

    /// The accounted size of the dedup entries. Stored replies last only seconds, and don't count as data.
    pub fn bytes(&self) -> usize {
        (self.by_key.len() + self.of_gateways.len()) * BYTES_EACH
    }

    /// Remembers a write whose effect arrived at `at`, and forgets old ones. An entry that is already known stays as it
    /// is. But if an idempotency key was used again, the newer write counts: the primary that ordered it had already
    /// forgotten the old one.
    pub fn remember(&mut self, at: Instant, done: Remembered) {
        let Remembered { marked: IdempotentWrite { once: idempotency, done }, version } = done;
        if let Some((gateway, number)) = idempotency.gateway_and_number() {
            return self.of_gateways.remember(at, gateway, number, version, done);
        }
        let Idempotency { key, request } = idempotency;
        let kind = match done {
            Done::Created => Kind::Created,
            Done::Replaced => Kind::Replaced,
            Done::Deleted => Kind::Deleted,
            Done::Added(_) => Kind::Added,
        };
        let entry = DedupEntry { request, version, kind };
        let order = &mut self.order;
        match self.by_key.entry(key) {
            Entry::Vacant(place) => drop(place.insert(entry)),
            Entry::Occupied(mut known) if { known.get().version } < version => {
                known.insert(entry);
                self.sums.remove(&key);
                order.retain(|(_, other)| *other != key);
            }
            Entry::Occupied(_) => return,
        }
        if let Done::Added(sum) = done {
            self.sums.insert(key, sum);
        }
        // The entry is usually the newest. Only writes that a learner receives at the end of its scan may be older.
        if order.back().is_none_or(|(newest, _)| *newest <= at) {
            order.push_back((at, key));
        } else {
            let place = order.partition_point(|(other, _)| *other <= at);
            order.insert(place, (at, key));
        }
        let newest = order.back().map_or(at, |(newest, _)| *newest);
        self.forget_old(newest);
    }

    /// Forgets writes that are too old `now`. Each new write does this, too. Without new writes the caller has to do
    /// it, or old ones would take memory for ever.
    pub fn forget_old(&mut self, now: Instant) {
        self.of_gateways.forget_old(now);
        self.replies.forget_old(now);
        while self.is_first_old(now)
            && let Some((_, key)) = self.order.pop_front()
        {
            if self.by_key.remove(&key).is_some_and(|entry| entry.kind == Kind::Added) {
                self.sums.remove(&key);
            }
        }
        shrink_if_sparse(&mut self.order);
        if self.by_key.len() < self.by_key.capacity() / 8 {
            self.by_key.shrink_to(self.by_key.len() * 2);
            self.sums.shrink_to(self.sums.len() * 2);
        }
    }

    /// Whether the oldest write is too old `now`.
    pub fn has_old(&self, now: Instant) -> bool {
        self.is_first_old(now) || self.of_gateways.has_old(now) || self.replies.has_old(now)
    }

    /// Whether the oldest entry of a client must go, because it is too old `now` or there are too many entries.
    fn is_first_old(&self, now: Instant) -> bool {
        let Some(&(oldest, _)) = self.order.front() else { return false };
        let (age, count) = (now.since(oldest), self.order.len());
        age > KEPT_FOR || count > COUNT_MAX || count > usize::from(self.share.0) && age > KEPT_AT_LEAST_FOR
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.of_gateways.len() == 0 && self.replies.bytes() == 0
    }

    /// Panics if the state contradicts itself.
    pub fn check_invariants(&self) {
        self.of_gateways.check_invariants();
        self.replies.check_invariants();
        assert!(self.order.iter().is_sorted_by_key(|(at, _)| *at), "writes are remembered out of order");
        assert_eq!(self.order.len(), self.by_key.len(), "the order and the map of remembered writes differ");
        assert!(self.order.iter().all(|(_, key)| self.by_key.contains_key(key)), "the order names an unknown write");
        let added = self.by_key.values().filter(|entry| entry.kind == Kind::Added).count();
        assert_eq!(added, self.sums.len(), "the writes to counters and their numbers differ");
    }
}

/// The writes in the order of their arrival.
type Order = VecDeque<(Instant, IdempotencyKey)>;

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{Done, Fingerprint, Idempotency};

    use super::*;

    fn done(nth: u64) -> Remembered {
        let mut key = [0; 16];
        key[..8].copy_from_slice(&nth.to_le_bytes());
        let idempotency = Idempotency { key: IdempotencyKey(key), request: Fingerprint(nth + 1) };
        Remembered { marked: IdempotentWrite { once: idempotency, done: Done::Created }, version: Version(nth) }
    }

    fn at(time: Duration) -> Instant {
        Instant::ZERO + time
    }

    fn knows(recent: &Recent, nth: u64) -> bool {
        recent.check_invariants();
        recent.find(&done(nth).marked.once).is_some()
    }

    fn count(recent: &Recent) -> usize {
        recent.iter(Instant::ZERO).count()
    }

    #[test]
    fn a_dedup_entry_keeps_the_first_answer_in_any_order_of_arrival() {
        let (mut one, mut other) = (Recent::default(), Recent::default());
        for (nth, seconds) in [(1, 10), (2, 20), (3, 30)] {
            one.remember(at(Duration::from_secs(seconds)), done(nth));
        }
        for (nth, seconds) in [(3, 30), (1, 10), (2, 20), (3, 99)] {
            other.remember(at(Duration::from_secs(seconds)), done(nth));
        }
        let now = at(Duration::from_secs(31));
        assert!(one.iter(now).eq(other.iter(now)) && count(&one) == 3);
        assert_eq!(one.iter(now).map(|aged| aged.age_ms).collect::<Vec<_>>(), [21_000, 11_000, 1000]);
    }

    #[test]
    fn a_write_is_remembered_for_ten_minutes_unless_many_follow() {
        let mut recent = Recent::default();
        recent.remember(at(Duration::ZERO), done(0));
        recent.remember(at(KEPT_FOR), done(1));
        assert!(knows(&recent, 0));
        recent.remember(at(KEPT_FOR + Duration::from_nanos(1)), done(2));
        assert!(!knows(&recent, 0) && knows(&recent, 1));

        let mut busy = Recent::default();
        (0..1000).for_each(|nth| busy.remember(at(Duration::from_millis(nth)), done(nth)));
        assert!(knows(&busy, 0), "all of the last half minute");
        busy.remember(at(KEPT_AT_LEAST_FOR + Duration::from_millis(500)), done(1000));
        assert!(!knows(&busy, 499) && knows(&busy, 500));
        busy.remember(at(KEPT_AT_LEAST_FOR * 3), done(1001));
        assert_eq!(count(&busy), COUNT_USUAL);
    }

    #[test]
    fn with_fewer_partitions_each_keeps_more_dedup_entries() {
        assert_eq!([16_384, 4096, 256, 1].map(|partitions| Share::of(partitions).0), [256, 256, 4096, 16_384]);
        let mut recent = Recent { share: Share::of(256), ..Recent::default() };
        (0..5000).for_each(|nth| recent.remember(at(Duration::ZERO), done(nth)));
        recent.forget_old(at(KEPT_FOR));
        assert_eq!(count(&recent), 4096);
    }

    /// The primary had forgotten the first write, but this copy had not.
    #[test]
    fn a_key_that_is_used_again_is_remembered_from_then_on() {
        let mut recent = Recent::default();
        recent.remember(at(Duration::ZERO), done(1));
        let again = Remembered { version: Version(2), ..done(1) };
        recent.remember(at(KEPT_FOR - Duration::from_secs(1)), again);
        recent.forget_old(at(KEPT_FOR + Duration::from_secs(5)));
        assert!(knows(&recent, 1));
        assert_eq!(recent.find(&again.marked.once).map(|known| known.version), Some(Version(2)));
    }

    #[test]
    fn each_kind_of_write_is_found_as_it_was_done() {
        let added = |text: &str| Done::Added(Decimal::parse(text.as_bytes()).expect("a number"));
        let mut recent = Recent::default();
        for (nth, kind) in (1..).zip([added("-1.5"), Done::Replaced, Done::Deleted, Done::Created, added("2")]) {
            let write = Remembered { marked: IdempotentWrite { done: kind, ..done(1).marked }, version: Version(nth) };
            recent.remember(at(Duration::ZERO), write);
            // An older write with this key changes nothing.
            let older =
                Remembered { marked: IdempotentWrite { done: added("9"), ..write.marked }, version: Version(0) };
            recent.remember(at(Duration::ZERO), older);
            assert!(knows(&recent, 1));
            assert_eq!(recent.find(&write.marked.once), Some(write));
        }
        recent.forget_old(at(2 * KEPT_FOR));
        assert!(!knows(&recent, 1));
    }

    #[test]
    fn writes_with_a_key_of_a_gateway_are_soon_forgotten() {
        let mut recent = Recent::default();
        let brief = |nth| {
            let mut brief = done(nth);
            brief.marked.once.request = Fingerprint::OF_GATEWAY;
            brief
        };
        recent.remember(at(Duration::ZERO), done(1));
        recent.remember(at(Duration::ZERO), brief(2));
        (0..COUNT_MAX as u64).for_each(|nth| recent.remember(at(Duration::from_secs(1)), brief(nth + 10)));
        assert!(knows(&recent, 1), "they don't push out the keys of clients");
        assert_eq!((recent.find(&brief(2).marked.once), count(&recent)), (Some(brief(2)), COUNT_MAX + 2));
        assert!(recent.has_old(at(Duration::from_secs(5))));
        recent.forget_old(at(Duration::from_secs(5)));
        assert_eq!((count(&recent), knows(&recent, 1)), (1, true));
    }

    #[test]
    fn old_dedup_entries_are_forgotten_without_new_writes() {
        let mut recent = Recent::default();
        (0..1000).for_each(|nth| recent.remember(at(Duration::from_millis(nth)), done(nth)));
        let later = at(KEPT_AT_LEAST_FOR + Duration::from_secs(1));
        assert!(!recent.has_old(at(KEPT_AT_LEAST_FOR)) && recent.has_old(later));
        recent.forget_old(later);
        assert_eq!((count(&recent), knows(&recent, 743), knows(&recent, 744)), (COUNT_USUAL, false, true));
        recent.forget_old(at(KEPT_FOR + Duration::from_secs(1)));
        assert!(recent.is_empty() && recent.by_key.is_empty());
        assert_eq!((recent.order.capacity(), recent.by_key.capacity()), (0, 0), "its room is given back");
    }

    #[test]
    fn the_number_of_dedup_entries_is_limited() {
        let mut recent = Recent::default();
        (0..COUNT_MAX as u64 + 5).for_each(|nth| recent.remember(at(Duration::ZERO), done(nth)));
        assert_eq!((count(&recent), knows(&recent, 4), knows(&recent, 5)), (COUNT_MAX, false, true));
    }
}
