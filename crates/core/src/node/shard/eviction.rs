//! Which shard evicts. A write runs up a debt in its own shard (`memory`), but the least recently used values may be in
//! another shard, or be led by another node.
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
//! If keys are spread evenly, each shard pays its own debt. A shard that is asked remembers nothing. Without an answer, the
//! shard with the debt goes on with the offers that it has, so a lost message only makes the choice worse.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::Operation;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced, requires};
use jumpgate_types::base::{Instant, Level, NodeId, PartitionId, RequestId, Slot, SlotSet, WhenFull};

use super::candidates::{Candidate, Oldest};
use super::memory::keys_of;
use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::message::{AnswerMessage, EvictionOffer, EvictionOrder, NodeMessage, PeerMessage, ShardMessage};
use crate::store::LastUse;

/// The most samples and evictions for one write. Each eviction needs a sample, too.
pub(super) const STEPS_BY_WRITE_MAX: usize = 16;
/// The most samples and evictions by the clock, or for another shard. Then other work of the shard gets its turn.
const STEPS_AT_ONCE_MAX: usize = 512;
/// How long a shard waits for offers, which may travel behind large values.
const ANSWER_AWAITED_FOR: Duration = Duration::from_millis(500);
/// Offers count for a quarter of the time that the shard's own oldest value is unused, within these limits. A shard that
/// offered nothing has only values that are younger than its answer.
const OFFERS_LAST: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// After this time, all nodes have dropped an evicted value and have said how full they are.
const ROOM_APPEARS_WITHIN: Duration = Duration::from_secs(1);

/// How far a shard has got with its debt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Enough was evicted.
    Paid,
    /// There is more to do at once.
    Unfinished,
    /// It waits for an answer, or for values that can be evicted later.
    Waiting,
    /// There is nothing to evict.
    Exhausted,
}

/// What a shard owes, and what it has evicted.
#[derive(Debug, Default)]
pub(super) struct Evictor {
    /// The bytes evicted for this shard beyond the price of its writes. Negative if bytes remain to be evicted.
    pub(super) balance: i64,
    /// The balance that waiting writes need.
    pub(super) awaited: i64,
    /// The nodes on which those writes don't fit.
    pub(super) too_full: SlotSet,
    /// When those writes try again at the latest: other shards make room, too.
    retry_at: Instant,
    /// When to go on, if it is behind.
    due_at: Instant,
    /// The last question to all shards.
    poll: Option<Poll>,
    /// The answers, by node and shard.
    offers: BTreeMap<(Slot, u16), Offered>,
    /// The shard that evicts for this one now.
    order: Option<Order>,
    /// Until then, its last eviction may still make room.
    frees_until: Instant,
    /// For how many steps of [`LastUse`] the evicted values were unused; `None` before the first.
    pub(super) idle: Option<u32>,
    /// Evicted values.
    pub(super) keys: u64,
    /// Their memory.
    pub(super) bytes: u64,
}

#[derive(Debug)]
struct Poll {
    id: RequestId,
    /// The offers are values with a copy on one of these nodes.
    short: SlotSet,
    /// The nodes of which some shard hasn't answered.
    unheard: SlotSet,
    /// When it began, or ended.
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
    /// When there is something to do on the clock: values to evict, or writes that wait for that.
    pub(super) const fn due_at(&self) -> Instant {
        if self.balance < 0 || self.awaited > 0 { self.due_at } else { Instant::FAR }
    }

    /// Lets waiting writes try again only when there is room, or at `until`. Nothing is evicted from a partition during a
    /// turn, so a slow script that is tried again at once would never get its room.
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
}

// ---- the shard with a debt ------------------------------------------------------------------------------------------

impl ShardCore {
    /// Evicts until the price of all writes is paid, including the waiting ones.
    pub(super) fn catch_up_evicting(&mut self, now: Instant) {
        let progress = self.pay(now, self.short_nodes(), self.evictor.awaited, STEPS_AT_ONCE_MAX, None);
        let evictor = &mut self.evictor;
        evictor.due_at = if progress == Progress::Unfinished { now } else { now + SWEEP_EVERY };
        let is_settled = matches!(progress, Progress::Paid | Progress::Exhausted);
        if evictor.awaited > 0 && (is_settled || now >= evictor.retry_at) {
            (evictor.awaited, evictor.too_full, evictor.retry_at) = (0, SlotSet::EMPTY, now + SWEEP_EVERY);
            self.retry = true;
        }
    }

    /// Has values with a copy on one of the nodes in `short` evicted, until the balance is `wanted`. `write` is the
    /// request that is about to begin, whose keys stay.
    pub(super) fn pay(
        &mut self,
        now: Instant,
        short: SlotSet,
        wanted: i64,
        mut steps: usize,
        write: Option<&Operation>,
    ) -> Progress {
        if short.is_empty() {
            self.evictor.balance = 0;
        }
        while self.evictor.balance < wanted {
            if self.awaits_offers(now) {
                return Progress::Waiting;
            }
            let (own, own_idle) = match self.find_oldest(now, short, &mut steps) {
                Oldest::Found(candidate, idle) => (Some(candidate), idle),
                Oldest::None => (None, Duration::ZERO),
                Oldest::Unknown => return self.go_on_soon(now),
            };
            if self.maybe_ask_for_offers(now, short, own_idle) {
                return Progress::Waiting;
            }
            let best = self.evictor.offered(now).max();
            match (own.filter(|_| best.is_none_or(|(idle, _)| own_idle >= about(idle))), best) {
                // The clock goes on when the write has begun. Then its keys are safe.
                (Some(own), _) if write.is_some_and(|write| keys_of(write).any(|key| *key == own.key)) => {
                    return self.go_on_soon(now);
                }
                (Some(own), _) => {
                    steps -= 1;
                    self.evictor.balance += self.evict(now, own, own_idle) as i64;
                }
                // The clock orders for all waiting writes together.
                (None, Some(_)) if write.is_some() && wanted > 0 => return self.go_on_soon(now),
                (None, Some((_, to))) => {
                    let others = self.evictor.offered(now).filter(|(_, shard)| *shard != to);
                    let next_best = others.map(|(idle, _)| idle).fold(own_idle, Duration::max);
                    self.order_eviction(now, to, short, wanted, about(next_best));
                    return Progress::Waiting;
                }
                (None, None) => {
                    let is_busy =
                        self.may_free_later(now) || self.evictor.offers.values().any(|known| known.offer.is_busy);
                    if forbids(Rule::WritesAwaitRoom, is_busy) {
                        return Progress::Waiting;
                    }
                    self.evictor.balance = self.evictor.balance.max(0);
                    return Progress::Exhausted;
                }
            }
        }
        Progress::Paid
    }

    const fn go_on_soon(&mut self, now: Instant) -> Progress {
        self.evictor.due_at = now;
        Progress::Unfinished
    }

    /// Whether answers are under way. Gives up on nodes that are down or slow.
    fn awaits_offers(&mut self, now: Instant) -> bool {
        let Evictor { poll, order, offers, .. } = &mut self.evictor;
        let up = self.view.up.with(self.view.me.slot);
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

    /// Asks all shards for their oldest values, unless the last offers still count. Returns whether it did.
    fn maybe_ask_for_offers(&mut self, now: Instant, short: SlotSet, own_idle: Duration) -> bool {
        let lasts = (own_idle / 4).clamp(OFFERS_LAST.0, OFFERS_LAST.1);
        let counts = |poll: &Poll| short.is_subset(poll.short) && now.since(poll.at) < lasts;
        if self.evictor.poll.as_ref().is_some_and(counts) {
            return false;
        }
        let (id, me) = (self.new_id(), self.view.me);
        let message = NodeMessage::AskOldest { id, short };
        let asks_peers = self.view.level >= Level::THIRD && is_enforced(Rule::OtherNodesEvict);
        let peers = if asks_peers { self.view.up.without(me.slot) } else { SlotSet::EMPTY };
        let mut unheard = SlotSet::EMPTY.with(me.slot);
        for to in peers.iter().filter_map(|slot| self.view.peer(slot)) {
            unheard.insert(to.slot);
            self.outputs.push_back(ShardOutput::to_peer(to, PeerMessage::EveryShard(message.clone())));
        }
        self.outputs.push_back(ShardOutput::EveryShard(message));
        self.evictor.offers.clear();
        self.evictor.poll = Some(Poll { id, short, unheard, at: now });
        true
    }

    /// Tells the shard `to` to evict what is missing to the balance `wanted`.
    fn order_eviction(&mut self, now: Instant, to: (Slot, u16), short: SlotSet, wanted: i64, idle_min: Duration) {
        let (id, bytes) = (self.new_id(), wanted.abs_diff(self.evictor.balance));
        let order = EvictionOrder { id, short, bytes, idle_min_micros: micros(idle_min) };
        // A shard owns the partition with its own number.
        let message = PeerMessage::Shard(PartitionId(to.1), ShardMessage::Evict(order));
        self.outputs.extend(match to.0 == self.view.me.slot {
            true => Some(ShardOutput::OtherShard(message)),
            false => self.view.peer(to.0).map(|to| ShardOutput::to_peer(to, message)),
        });
        self.evictor.order = Some(Order { id, to, at: now });
        // The next offer of that shard will be for these nodes only.
        self.evictor.poll.iter_mut().for_each(|poll| poll.short = short);
    }

    /// Handles the answer to a question for offers, or to an order.
    pub(super) fn on_eviction_offer(&mut self, now: Instant, from: NodeId, id: RequestId, mut offer: EvictionOffer) {
        let Evictor { poll, order, offers, balance, due_at, .. } = &mut self.evictor;
        let shard = (from.slot, offer.shard);
        // This shard answers its own question, too, but knows its values better.
        if from == self.view.me && requires(Rule::OtherShardsEvict, offer.shard == self.id.0) {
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
}

// ---- the shard that evicts ------------------------------------------------------------------------------------------

impl ShardCore {
    /// Evicts as much of `order` as it can at once, and offers its next value. An order of no bytes only asks for that.
    pub(super) fn on_eviction_order(&mut self, now: Instant, from: NodeId, order: EvictionOrder) {
        let (mut steps, mut evicted) = (STEPS_AT_ONCE_MAX, 0);
        let idle = loop {
            if self.options.when_full == WhenFull::Refuse {
                break None;
            }
            match self.find_oldest(now, order.short, &mut steps) {
                // One eviction takes two steps. The last ones are for the offer.
                Oldest::Found(candidate, idle)
                    if evicted < order.bytes && micros(idle) >= order.idle_min_micros && steps > STEPS_BY_WRITE_MAX =>
                {
                    steps -= 1;
                    evicted += self.evict(now, candidate, idle);
                }
                Oldest::Found(_, idle) => break Some(micros(idle)),
                Oldest::None => break None,
                // It may have the oldest of all, so it has to be asked again.
                Oldest::Unknown => break Some(u64::MAX),
            }
        };
        let offer = EvictionOffer {
            shard: self.id.0,
            shards: self.options.shards,
            idle_micros: idle,
            is_busy: self.may_free_later(now),
            evicted_bytes: u32::try_from(evicted).unwrap_or(u32::MAX),
        };
        self.answer(from, order.id, AnswerMessage::EvictionOffer(offer));
    }

    /// Whether it is worth waiting for this shard although it has nothing to evict now.
    fn may_free_later(&self, now: Instant) -> bool {
        self.candidates.is_any_busy() || now < self.evictor.frees_until
    }

    /// Orders the eviction of `candidate`, which is unused for `idle`. Returns the bytes that this frees.
    fn evict(&mut self, now: Instant, candidate: Candidate, idle: Duration) -> u64 {
        let (unix_micros, level, mut bytes) = (self.unix_micros(now), self.view.level, None);
        self.with_replica(now, self.partition(candidate.index), |replica, out| {
            bytes = replica.evict(now, unix_micros, level, candidate.key, out);
        });
        let Some(bytes) = bytes else { return 0 };
        let (evictor, idle) = (&mut self.evictor, LastUse::steps_in(idle));
        evictor.keys += 1;
        evictor.bytes += bytes;
        evictor.frees_until = now + ROOM_APPEARS_WITHIN;
        // A moving average, because single values vary widely.
        evictor.idle = Some(evictor.idle.map_or(idle, |known| (u64::from(known) * 7 / 8) as u32 + idle / 8));
        bytes
    }
}

/// A value that is unused for this long counts as about as old as one that is unused for `idle`. Samples aren't more exact,
/// and an exact order would need a message for each value.
fn about(idle: Duration) -> Duration {
    idle / 4 * 3
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
