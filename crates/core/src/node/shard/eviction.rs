//! Chooses the shard that evicts; `candidates` then chooses the key in that shard.
//!
//! When memory is short, each write needs some bytes to be evicted: its *price* (see `memory`). A shard's *balance* is the bytes
//! evicted for it minus the prices of its writes, and a negative balance is a *debt*. The least recently used values may be in
//! another shard, or be led by another node. So a shard with a debt asks all shards for the age of their oldest value, their *offer*.
//!
//! ```text
//!  shard with a debt                          every shard of the node; from level 3 on, of every node
//!    │ AskOldest(short nodes) ─────────────────▶ │
//!    │ ◀──── Offer(how long unused) ──────────── │
//!    │ evicts its own values while they are about as old as the best offer; otherwise, to that shard:
//!    │ Evict(bytes, at least so long unused) ──▶ │ evicts
//!    │ ◀──── Offer(evicted bytes, the next) ──── │
//! ```
//!
//! If keys are spread evenly, each shard pays its own debt. A shard that is asked keeps no state about the question. If
//! an answer is missing, the shard with the debt goes on with the offers that it has, so a lost message only makes the
//! choice worse.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use jumpgate_types::api::{Key, Operation};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Feature, Instant, NodeId, PartitionId, RequestId, Slot, SlotSet};

use super::candidates::{Candidate, Candidates, Oldest};
use super::context::Context;
use super::in_flight::keys_of;
use super::outbox::Outbox;
use super::replicas::Replicas;
use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, EvictionOffer, EvictionOrder, NodeMessage, PeerMessage, ShardMessage};
use crate::store::LastUse;

/// The most samples and evictions for one write. Each eviction needs a sample, too.
pub(super) const STEPS_BY_WRITE_MAX: usize = 16;
/// The most samples and evictions at one timeout, or for one order of another shard. So the shard's other work isn't
/// delayed for long.
pub(super) const STEPS_AT_ONCE_MAX: usize = 512;
/// How long a shard waits for offers, which may travel behind large values.
const ANSWER_AWAITED_FOR: Duration = Duration::from_millis(500);
/// Offers stay valid for a quarter of the time that the shard's own oldest value has been unused, within these limits.
/// That also holds for an empty offer, because any value that its shard has got since is younger than the offer.
const OFFERS_LAST: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// After this time, all nodes have dropped an evicted value and have said how full they are.
const ROOM_APPEARS_WITHIN: Duration = Duration::from_secs(1);

/// How far a shard has got with its debt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Enough was evicted.
    Paid,
    /// The shard has used up its steps, and goes on at its next timeout, which is due at once.
    Unfinished,
    /// The shard waits for an answer, or for values that can be evicted later.
    Waiting,
    /// There is nothing to evict.
    Exhausted,
}

/// A request to evict until the balance is high enough.
pub(super) struct Payment<'a> {
    /// Only values with a copy on one of these nodes are evicted.
    pub(super) short: SlotSet,
    /// The balance to reach.
    pub(super) wanted: i64,
    /// How many more samples and evictions are allowed.
    pub(super) steps: usize,
    /// The write that is about to begin, if there is one. Its keys aren't evicted.
    pub(super) write: Option<&'a Operation>,
    /// When that write's draft was begun. Offers that were valid then still count. Otherwise a draft that takes longer than
    /// offers last would wait for new ones at every attempt, and never learn that there is nothing to evict.
    pub(super) drafted_at: Instant,
}

/// What a shard owes, what it has evicted, and what it could evict next.
#[derive(Debug)]
pub(super) struct Evictor {
    candidates: Candidates,
    /// The bytes evicted for this shard beyond the price of its writes. Negative if bytes remain to be evicted.
    balance: i64,
    /// The balance that waiting writes need.
    awaited: i64,
    /// The nodes on which the waiting writes don't fit.
    too_full: SlotSet,
    /// When the waiting writes are retried at the latest, because other shards may have made room for them.
    retry_at: Instant,
    /// When to go on evicting, if the balance is too low.
    due_at: Instant,
    /// The last question to all shards.
    poll: Option<Poll>,
    /// The answers to that question, by node and shard.
    offers: BTreeMap<(Slot, u16), Offered>,
    /// The open order to another shard, which evicts for this one.
    order: Option<Order>,
    /// Until then, this shard's last eviction may still make room.
    frees_until: Instant,
    /// For how many steps of [`LastUse`] the evicted values had been unused, on average; `None` before the first eviction.
    idle: Option<u32>,
    /// How many values this shard has evicted, and their size.
    keys: u64,
    bytes: u64,
}

#[derive(Debug)]
struct Poll {
    id: RequestId,
    /// The offers are values with a copy on one of these nodes.
    short: SlotSet,
    /// The nodes of which some shard hasn't answered.
    unheard: SlotSet,
    /// When the question was asked, or when the last answer came.
    at: Instant,
}

#[derive(Debug)]
struct Order {
    id: RequestId,
    to: (Slot, u16),
    at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Offered {
    offer: EvictionOffer,
    at: Instant,
}

impl Evictor {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            candidates: Candidates::new(seed),
            balance: 0,
            awaited: 0,
            too_full: SlotSet::EMPTY,
            retry_at: Instant::ZERO,
            due_at: Instant::ZERO,
            poll: None,
            offers: BTreeMap::new(),
            order: None,
            frees_until: Instant::ZERO,
            idle: None,
            keys: 0,
            bytes: 0,
        }
    }

    pub(super) const fn evicted_keys(&self) -> u64 {
        self.keys
    }

    pub(super) const fn evicted_bytes(&self) -> u64 {
        self.bytes
    }

    /// For how many steps of [`LastUse`] the evicted values had been unused, on average.
    pub(super) const fn evicted_idle(&self) -> Option<u32> {
        self.idle
    }

    /// The nodes on which waiting writes don't fit.
    pub(super) const fn too_full(&self) -> SlotSet {
        self.too_full
    }

    /// The replica at `index` was called, so it may have a value to evict now.
    pub(super) fn note_change(&mut self, index: usize) {
        self.candidates.note_change(index);
    }

    /// The partition at `index` has a new record.
    pub(super) fn note_record(&mut self, index: usize) {
        self.candidates.note_record(index);
    }

    /// Forgets the candidates, because the replicas are gone.
    pub(super) fn forget(&mut self) {
        self.candidates.clear();
    }

    /// Takes the `price` of an admitted write from the balance.
    pub(super) const fn charge(&mut self, price: i64) {
        self.balance -= price;
    }

    /// Replaces the balance by a debt of `bytes`, which is paid without waiting for a write.
    pub(super) const fn owe(&mut self, now: Instant, bytes: u64) {
        self.balance = -(bytes as i64);
        self.due_at = now;
    }

    const fn credit(&mut self, evicted_bytes: u64) {
        self.balance += evicted_bytes as i64;
    }

    /// Notes a write that waits until `price` is evicted on the nodes in `too_full`. All waiting writes together ask for at
    /// most `awaited_max`, unless one of them needs more.
    pub(super) fn await_room(&mut self, price: i64, awaited_max: i64, too_full: SlotSet) {
        self.awaited = (self.awaited + price).min(awaited_max).max(self.awaited).max(price);
        self.too_full = too_full;
    }

    /// When [`ShardCore::catch_up_evicting`] is due: only while there is a debt, or writes wait for room.
    pub(super) const fn due_at(&self) -> Instant {
        if self.balance < 0 || self.awaited > 0 { self.due_at } else { Instant::FAR }
    }

    /// Retries waiting writes only when there is room, or at `until`. Nothing is evicted from a partition during a
    /// turn, so a slow script that is retried at once would never get its room.
    pub(super) fn put_off_retry(&mut self, until: Instant) {
        if self.awaited > 0 {
            self.retry_at = self.retry_at.max(until);
        }
    }

    /// The offered values: for how long each is unused, and its shard.
    fn offered(&self, now: Instant) -> impl Iterator<Item = (Duration, (Slot, u16))> {
        self.offers.iter().filter_map(move |(shard, Offered { offer, at })| {
            Some((Duration::from_micros(offer.idle_micros?) + now.since(*at), *shard))
        })
    }

    // ---- the shard with a debt ---------------------------------------------------------------------------------

    /// The payment that covers the debt and the waiting writes.
    const fn catch_up_payment(&self, short: SlotSet) -> Payment<'static> {
        Payment { short, wanted: self.awaited, steps: STEPS_AT_ONCE_MAX, write: None, drafted_at: Instant::FAR }
    }

    /// Schedules the next payment after one with this `progress`. Returns whether the waiting writes should be retried.
    fn end_catching_up(&mut self, now: Instant, progress: Progress) -> bool {
        self.due_at = if progress == Progress::Unfinished { now } else { now + SWEEP_EVERY };
        let is_settled = matches!(progress, Progress::Paid | Progress::Exhausted);
        let is_retry_due = self.awaited > 0 && (is_settled || now >= self.retry_at);
        if is_retry_due {
            self.awaited = 0;
            self.too_full = SlotSet::EMPTY;
            self.retry_at = now + SWEEP_EVERY;
        }
        is_retry_due
    }

    /// Resets the balance if no node is short of memory any more.
    const fn begin_payment(&mut self, payment: &Payment) {
        if payment.short.is_empty() {
            self.balance = 0;
        }
    }

    /// The next step of `payment`: a value of this shard to evict and how long it has been unused, or the reason to stop.
    fn next_step(
        &mut self,
        now: Instant,
        unix_micros: u64,
        payment: &mut Payment,
        context: &Context,
        replicas: &Replicas,
        outbox: &mut Outbox,
    ) -> ControlFlow<Progress, (Candidate, Duration)> {
        let Payment { short, wanted, write, .. } = *payment;
        if self.balance >= wanted {
            return ControlFlow::Break(Progress::Paid);
        }
        if self.awaits_offers(now, context) {
            return ControlFlow::Break(Progress::Waiting);
        }
        let (own, own_idle) =
            match self.candidates.find_oldest(unix_micros, short, &mut payment.steps, context, replicas) {
                Oldest::Found(candidate, idle) => (Some(candidate), idle),
                Oldest::None => (None, Duration::ZERO),
                Oldest::Unknown => return ControlFlow::Break(self.go_on_soon(now)),
            };
        if self.maybe_ask_for_offers(now, payment, own_idle, context, outbox) {
            return ControlFlow::Break(Progress::Waiting);
        }
        let best = self.offered(now).max();
        ControlFlow::Break(match (own.filter(|_| best.is_none_or(|(idle, _)| own_idle >= about(idle))), best) {
            // The write's own key must stay. At the next timeout the write has begun, and then that key isn't evictable.
            (Some(own), _) if write.is_some_and(|write| keys_of(write).any(|key| *key == own.key)) => {
                self.go_on_soon(now)
            }
            (Some(own), _) => {
                payment.steps -= 1;
                return ControlFlow::Continue((own, own_idle));
            }
            // The next timeout sends one order for all waiting writes together.
            (None, Some(_)) if write.is_some() && wanted > 0 => self.go_on_soon(now),
            (None, Some((_, to))) => {
                let others = self.offered(now).filter(|(_, shard)| *shard != to);
                let next_best = others.map(|(idle, _)| idle).fold(own_idle, Duration::max);
                self.order_eviction(now, to, payment, about(next_best), context, outbox);
                Progress::Waiting
            }
            (None, None) => {
                let is_busy = self.may_free_later(now) || self.offers.values().any(|known| known.offer.is_busy);
                if forbids(Rule::WritesAwaitRoom, is_busy) {
                    Progress::Waiting
                } else {
                    self.balance = self.balance.max(0);
                    Progress::Exhausted
                }
            }
        })
    }

    const fn go_on_soon(&mut self, now: Instant) -> Progress {
        self.due_at = now;
        Progress::Unfinished
    }

    /// Whether answers of other shards are still expected. Gives up on nodes that are down or slow.
    fn awaits_offers(&mut self, now: Instant, context: &Context) -> bool {
        let Self { poll, order, offers, .. } = self;
        let up = context.view.up.with(context.view.me.slot);
        let is_lost = |order: &mut Order| !up.contains(order.to.0) || now.since(order.at) >= ANSWER_AWAITED_FOR;
        if let Some(lost) = order.take_if(is_lost) {
            offers.retain(|(slot, _), _| *slot != lost.to.0);
        }
        if let Some(poll) = poll.as_mut().filter(|poll| !poll.unheard.is_empty()) {
            if !poll.unheard.intersection(up).is_empty() && now.since(poll.at) < ANSWER_AWAITED_FOR {
                return true;
            }
            (poll.unheard, poll.at) = (SlotSet::EMPTY, now);
        }
        order.is_some()
    }

    /// Asks all shards for their oldest values, unless the last offers are still valid. Returns whether it has asked.
    fn maybe_ask_for_offers(
        &mut self,
        now: Instant,
        &Payment { short, drafted_at, .. }: &Payment,
        own_idle: Duration,
        context: &Context,
        outbox: &mut Outbox,
    ) -> bool {
        let lasts = (own_idle / 4).clamp(OFFERS_LAST.0, OFFERS_LAST.1);
        let counts = |poll: &Poll| short.is_subset(poll.short) && now.min(drafted_at) < poll.at + lasts;
        if self.poll.as_ref().is_some_and(counts) {
            return false;
        }
        let id = outbox.new_id();
        let me = context.view.me;
        let message = NodeMessage::AskOldest { id, short };
        let asks_peers = context.view.level.has(Feature::ClusterEviction) && is_enforced(Rule::OtherNodesEvict);
        let peers = if asks_peers { context.view.up.without(me.slot) } else { SlotSet::EMPTY };
        let mut unheard = SlotSet::EMPTY.with(me.slot);
        for to in peers.iter().filter_map(|slot| context.view.peer(slot)) {
            unheard.insert(to.slot);
            outbox.send(to, PeerMessage::EveryShard(message.clone()));
        }
        outbox.push(ShardOutput::EveryShard(message));
        self.offers.clear();
        self.poll = Some(Poll { id, short, unheard, at: now });
        true
    }

    /// Tells the shard `to` to evict the rest of `payment`, from values that have been unused for at least `idle_min`.
    fn order_eviction(
        &mut self,
        now: Instant,
        to: (Slot, u16),
        payment: &Payment,
        idle_min: Duration,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        let Payment { short, wanted, .. } = *payment;
        let id = outbox.new_id();
        let order =
            EvictionOrder { id, short, bytes: wanted.abs_diff(self.balance), idle_min_micros: micros(idle_min) };
        // Messages are addressed by partition, and each shard owns the partition with its own number.
        let message = PeerMessage::Shard(PartitionId(to.1), ShardMessage::Evict(order));
        if to.0 == context.view.me.slot {
            outbox.push(ShardOutput::OtherShard(message));
        } else if let Some(node) = context.view.peer(to.0) {
            outbox.send(node, message);
        }
        self.order = Some(Order { id, to, at: now });
        // The next offer of that shard will be for these nodes only.
        self.poll.iter_mut().for_each(|poll| poll.short = short);
    }

    /// Handles the answer to a question for offers, or to an order.
    pub(super) fn on_offer(
        &mut self,
        now: Instant,
        from: NodeId,
        id: RequestId,
        mut offer: EvictionOffer,
        context: &Context,
    ) {
        let Self { poll, order, offers, balance, due_at, .. } = self;
        let shard = (from.slot, offer.shard);
        // This shard answers its own question, too. That offer is ignored, because the shard looks at its own values
        // directly.
        if from == context.view.me && requires(Rule::OtherShardsEvict, offer.shard == context.id.0) {
            (offer.idle_micros, offer.is_busy) = (None, false);
        }
        if order.take_if(|order| (order.id, order.to) == (id, shard)).is_some() {
            *balance += i64::from(offer.evicted_bytes);
            offers.insert(shard, Offered { offer, at: now });
            *due_at = now;
        } else if let Some(poll) = poll.as_mut().filter(|poll| poll.id == id) {
            offers.insert(shard, Offered { offer, at: now });
            let heard = offers.range((from.slot, 0)..=(from.slot, u16::MAX)).count();
            if heard >= usize::from(offer.shards) && poll.unheard.remove(from.slot) && poll.unheard.is_empty() {
                (poll.at, *due_at) = (now, now);
            }
        }
    }

    // ---- the shard that evicts ---------------------------------------------------------------------------------

    /// Whether it is worth waiting for this shard although it has nothing to evict now.
    fn may_free_later(&self, now: Instant) -> bool {
        self.candidates.is_any_busy() || now < self.frees_until
    }

    /// Counts an evicted value of `bytes`, which had been unused for `idle`.
    fn note_evicted(&mut self, now: Instant, bytes: u64, idle: Duration) {
        let idle = LastUse::steps_in(idle);
        self.keys += 1;
        self.bytes += bytes;
        self.frees_until = now + ROOM_APPEARS_WITHIN;
        // A moving average, because single values vary widely.
        self.idle = Some(self.idle.map_or(idle, |known| (u64::from(known) * 7 / 8) as u32 + idle / 8));
    }
}

impl ShardCore {
    /// Evicts until the price of all writes is paid, including the waiting ones.
    pub(super) fn catch_up_evicting(&mut self, now: Instant) {
        let progress = self.pay(now, self.evictor.catch_up_payment(self.short_nodes()));
        if self.evictor.end_catching_up(now, progress) {
            self.waiting.retry_all();
        }
    }

    /// Evicts values for `payment`, or orders another shard to.
    pub(super) fn pay(&mut self, now: Instant, mut payment: Payment) -> Progress {
        self.evictor.begin_payment(&payment);
        let unix_micros = self.unix_micros(now);
        loop {
            match self.evictor.next_step(
                now,
                unix_micros,
                &mut payment,
                &self.context,
                &self.replicas,
                &mut self.outbox,
            ) {
                ControlFlow::Continue((candidate, idle)) => {
                    let bytes = self.evict(now, candidate.index, candidate.key, idle);
                    self.evictor.credit(bytes);
                }
                ControlFlow::Break(progress) => return progress,
            }
        }
    }

    /// Evicts as much of another shard's `order` as one call allows, and answers with an offer of the next value. An order of
    /// zero bytes only asks for the offer.
    pub(super) fn on_eviction_order(&mut self, now: Instant, from: NodeId, order: EvictionOrder) {
        let unix_micros = self.unix_micros(now);
        let mut steps = STEPS_AT_ONCE_MAX;
        let mut evicted = 0;
        let idle = loop {
            if !self.context.evicts_any {
                break None;
            }
            match self.evictor.candidates.find_oldest(
                unix_micros,
                order.short,
                &mut steps,
                &self.context,
                &self.replicas,
            ) {
                // One eviction takes two steps, with its sample. The last steps are saved to find the value for the offer.
                Oldest::Found(candidate, idle)
                    if evicted < order.bytes && micros(idle) >= order.idle_min_micros && steps > STEPS_BY_WRITE_MAX =>
                {
                    steps -= 1;
                    evicted += self.evict(now, candidate.index, candidate.key, idle);
                }
                Oldest::Found(_, idle) => break Some(micros(idle)),
                Oldest::None => break None,
                // The search isn't finished, and this shard may have the oldest value of all. So it makes the best
                // offer, to be asked again.
                Oldest::Unknown => break Some(u64::MAX),
            }
        };
        let offer = EvictionOffer {
            shard: self.context.id.0,
            shards: self.context.options.shards,
            idle_micros: idle,
            is_busy: self.evictor.may_free_later(now),
            evicted_bytes: u32::try_from(evicted).unwrap_or(u32::MAX),
        };
        self.outbox.answer(from, order.id, AnswerMessage::EvictionOffer(offer));
    }

    /// Lets the replica at `index` evict `key`, which has been unused for `idle`. Returns the bytes that this frees.
    pub(super) fn evict(&mut self, now: Instant, index: usize, key: Key, idle: Duration) -> u64 {
        let unix_micros = self.unix_micros(now);
        let (level, space) = (self.context.view.level, key.space());
        let mut bytes = None;
        self.with_replica(now, self.replicas.partition_at(index), |replica, out| {
            bytes = replica.evict(now, unix_micros, level, key, out);
        });
        let Some(bytes) = bytes else { return 0 };
        self.evictor.note_evicted(now, bytes, idle);
        self.database_evictions.count(space);
        bytes
    }
}

/// The least idle time that counts as about as long as `idle`. Samples aren't more exact than this, and evicting in the
/// exact order would need a message for each value.
fn about(idle: Duration) -> Duration {
    idle / 4 * 3
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
