//! How much memory the process of each node has left below the limit of its container or machine: its *room*.
//!
//! `[limits] memory` counts only data. Allocators round and fragment, and clients need buffers, so a node also watches
//! its resident size. It reports its room to all other nodes ([`RoomReport`], from level 4 on).
//!
//! A backup can't refuse a write, and its report takes time to arrive. So primaries keep a *pace*: within
//! [`ROOM_LASTS`], they together send a node no more bytes than it has room for. The fuller a node is, the slower it
//! fills, so its report arrives before it runs out of memory.
//!
//! [`RoomWatch`] belongs to the control core. It shares [`Rooms`] with the shards, because a new view for each report
//! would cost too much. `shard/pace.rs` applies the pace to writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet, limits};

use super::load::Load;
use super::memory_limit::{DataLimit, share};
use super::{ControlEvent, View};
use crate::control::Fullness;

/// From this share of its real limit on, a node is full. The rest is for pops, reads and fills that have begun.
const STRAINED_PERCENT: u64 = 85;
/// From this share of its real limit on, a node is overfull. The rest is for messages that are already on their way to
/// it.
const NO_ROOM_PERCENT: u64 = 92;
/// No copy takes a process beyond this share of its real limit. Only the copy of data beyond all limits gets this far.
const COPIES_PERCENT_MAX: u64 = 96;
/// Below that share, a node always takes a copy of up to this part of its real limit. Most partitions beside a large database
/// are nearly empty.
const TINY_COPY_PART: u64 = 4096;
/// A node is less full again only this far below these shares, because its resident size keeps moving.
const BACK_PERCENT: u64 = 3;
/// The resident size of a copy, in percent of its accounted size.
const RESIDENT_PERCENT: u64 = 125;
/// The least that data is expected to take, in the same measure. Small keys with an expiry take about 97 %.
const RESIDENT_PERCENT_MIN: u64 = 93;
/// The resident size of a process without data and clients.
const EMPTY_BYTES: u64 = 12 << 20;
/// After the death of one of three nodes, a survivor holds this much of what it held, in percent.
const AFTER_DEATH_PERCENT: u64 = 150;
/// Connections give memory back once the buffers of their sockets take this part of the limit. Clients fill those buffers without
/// asking, and faster than a node that is already full could react.
const SOCKETS_PART_MAX: u64 = 4;
/// The pace lets a node's room last at least this long: several times as long as it takes to measure a resident size
/// and to report it.
const ROOM_LASTS: Duration = Duration::from_millis(500);
/// The longest delay that one write can cause for later ones. By then its receiver has reported its new room.
pub(super) const COST_MAX: Duration = Duration::from_millis(250);
/// An answer of up to this part of its receiver's room is sent at once, because several of them fit.
const MODEST_ANSWER_PART: u64 = 6;
/// The longest answer, in percent of its receiver's room. The receiver needs twice its size to decode it, while the next one arrives.
const ANSWER_PERCENT_MAX: u64 = 40;
/// No answer with a single value is too long, because it stays in the buffer in which it arrives. Any other is copied, and may
/// be half as long. A full node has enough left for such answers from two primaries.
const ASSURED_ANSWER_BYTES: u64 = limits::VALUE_BYTES_MAX as u64 + (1 << 20);
/// A node's room *at rest* is the most that it has reported within this time.
const REST_WITHIN: Duration = Duration::from_secs(10);
/// How often a node that evicts logs that its process has become full, or less so.
const CACHES_LOGGED_EVERY: Duration = Duration::from_secs(60);
/// A report is repeated after this time, because datagrams get lost.
const TOLD_EVERY: Duration = Duration::from_secs(1);
/// A size that has changed by more than one part in this many is reported at once.
const NEWS_PART: u64 = 8;

/// The memory that a process really uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resident {
    bytes: u64,
    bytes_max: u64,
    nodes: u64,
    socket_bytes: u64,
    has_unread_replies: bool,
}

impl Resident {
    /// A process with a resident size of `bytes`, which is killed at `bytes_max`. It runs this number of `nodes`, which
    /// share its room.
    #[must_use]
    pub fn new(bytes: u64, bytes_max: u64, nodes: usize) -> Self {
        Self { bytes, bytes_max, nodes: nodes.max(1) as u64, socket_bytes: 0, has_unread_replies: false }
    }

    /// Says how much of its size is the kernel's buffers for its sockets.
    #[must_use]
    pub const fn with_socket_bytes(self, socket_bytes: u64) -> Self {
        Self { socket_bytes, ..self }
    }

    /// Says whether replies that its clients haven't read take most of its pool.
    #[must_use]
    pub const fn with_unread_replies(self, has_unread_replies: bool) -> Self {
        Self { has_unread_replies, ..self }
    }

    /// One node's part of the resident size, and of the limit.
    #[must_use]
    pub const fn of_one_node(self) -> (u64, u64) {
        (self.bytes / self.nodes, self.bytes_max / self.nodes)
    }

    const fn share(self, percent: u64) -> u64 {
        self.bytes_max / 100 * percent
    }

    /// One node's part of what is left below `percent` of the limit.
    const fn room_below(self, percent: u64) -> u64 {
        self.share(percent).saturating_sub(self.bytes) / self.nodes
    }

    /// One node's part of the room that the process would have without data and clients.
    const fn room_when_empty(self) -> u64 {
        Self { bytes: EMPTY_BYTES, ..self }.room_below(NO_ROOM_PERCENT)
    }

    /// The accounted size of the largest copy that fits below `percent` of the limit, in the place of `replaceable_bytes`.
    /// Copies take `resident_percent` of their size.
    const fn copy_bytes(self, percent: u64, resident_percent: u64, replaceable_bytes: u64) -> u64 {
        let bytes = self.bytes.saturating_sub(replaceable_bytes / 100 * resident_percent);
        Self { bytes, ..self }.room_below(percent) / resident_percent * 100
    }
}

/// The memory that a node's data leaves to the program and its clients, before the node is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpareMemory {
    /// Beside the data that the node holds.
    pub beside_data_bytes: u64,
    /// Beside its sockets' buffers and the data that it may have to hold after a death. Only this is for uses that last, such as connections.
    pub after_death_bytes: u64,
    /// How much its process may grow at the moment. Freed memory returns only after some seconds.
    pub unused_bytes: u64,
    /// How much its process may grow for a moment, until it is overfull.
    pub utmost_bytes: u64,
    /// Whether the node lacks the room for writes, for a copy or for a pop, or its sockets take too much. Its clients must then give
    /// back what they have borrowed.
    pub is_needed: bool,
}

impl SpareMemory {
    /// For a process of this `resident` size with `data_bytes`. The fullest node of its cluster has `most_data_bytes`.
    fn new(resident: Resident, data_bytes: u64, most_data_bytes: u64, is_needed: bool) -> Self {
        let beside = |bytes: u64| {
            (resident.share(STRAINED_PERCENT) / resident.nodes).saturating_sub(bytes / 100 * RESIDENT_PERCENT)
        };
        Self {
            beside_data_bytes: beside(data_bytes),
            after_death_bytes: beside(most_data_bytes.max(data_bytes) / 100 * AFTER_DEATH_PERCENT)
                .saturating_sub(resident.socket_bytes / resident.nodes),
            unused_bytes: resident.room_below(STRAINED_PERCENT),
            utmost_bytes: resident.room_below(NO_ROOM_PERCENT),
            is_needed: is_needed || resident.socket_bytes > resident.bytes_max / SOCKETS_PART_MAX,
        }
    }
}

/// What a node tells all others about its room.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RoomReport {
    /// Orders the reports of one incarnation.
    number: u64,
    /// How much its process may grow until it is overfull.
    bytes: u64,
    /// The size of the largest copy that it takes if `min_copies` needs that.
    needed_copy_bytes: u64,
    /// The size of the largest copy that it accepts if `min_copies` doesn't need that copy.
    spare_copy_bytes: u64,
    /// Whether the node is full by its resident size. Its data must not grow then.
    is_strained: bool,
    /// Whether unread replies take so much of the node's pool that it has no room for another long reply.
    has_unread_replies: bool,
    /// The nodes that lack the room for a copy of a partition that it leads, or for the pop of a large job there.
    unfit: SlotSet,
}

impl RoomReport {
    /// The report that is assumed for a node that has sent none.
    const UNLIMITED: Self = Self {
        number: 0,
        bytes: u64::MAX,
        needed_copy_bytes: u64::MAX,
        spare_copy_bytes: u64::MAX,
        is_strained: false,
        has_unread_replies: false,
        unfit: SlotSet::EMPTY,
    };

    fn is_news_after(&self, told: &Self) -> bool {
        let differs = |size: fn(&Self) -> u64| size(self).abs_diff(size(told)) > size(told) / NEWS_PART;
        (self.is_strained, self.has_unread_replies, self.unfit)
            != (told.is_strained, told.has_unread_replies, told.unfit)
            || differs(|report| report.bytes)
            || differs(|report| report.needed_copy_bytes)
            || differs(|report| report.spare_copy_bytes)
    }
}

/// The room of all nodes by their last reports, and how far this node is ahead of its pace for each.
#[derive(Debug, Default)]
pub struct Rooms(Box<[Room]>);

#[derive(Debug, Default)]
struct Room {
    bytes: AtomicU64,
    /// The room [at rest](REST_WITHIN), and when it was reported, in nanoseconds.
    rest_bytes: AtomicU64,
    rested_at: AtomicU64,
    needed_copy_bytes: AtomicU64,
    spare_copy_bytes: AtomicU64,
    is_strained: AtomicBool,
    has_unread_replies: AtomicBool,
    /// The room of a process without data and requests. Only a node's own is known.
    empty_bytes: AtomicU64,
    /// The time, in nanoseconds, at which everything sent to the node would have been sent if the pace had been kept.
    paced_until: AtomicU64,
    /// The time, in nanoseconds, by which the node has reported its room after this node's last long answer.
    answered_until: AtomicU64,
}

impl Rooms {
    fn new(slots: usize) -> Self {
        let rooms = Self((0..slots).map(|_| Room::default()).collect());
        (0..slots).for_each(|slot| rooms.set(Slot(slot as u8), &RoomReport::UNLIMITED));
        rooms
    }

    fn set(&self, slot: Slot, report: &RoomReport) {
        let Some(room) = self.0.get(slot.index()) else { return };
        room.bytes.store(report.bytes, Ordering::Relaxed);
        room.needed_copy_bytes.store(report.needed_copy_bytes, Ordering::Relaxed);
        room.spare_copy_bytes.store(report.spare_copy_bytes, Ordering::Relaxed);
        room.is_strained.store(report.is_strained, Ordering::Relaxed);
        room.has_unread_replies.store(report.has_unread_replies, Ordering::Relaxed);
    }

    fn of(&self, slots: SlotSet) -> impl Iterator<Item = &Room> {
        slots.iter().filter_map(|slot| self.0.get(slot.index()))
    }

    /// The room of the node in `slot`.
    pub(super) fn bytes(&self, slot: Slot) -> u64 {
        self.0.get(slot.index()).map_or(u64::MAX, |room| room.bytes.load(Ordering::Relaxed))
    }

    /// Whether one of these nodes is full by its resident size.
    pub(super) fn is_any_strained(&self, slots: SlotSet) -> bool {
        self.of(slots).any(|room| room.is_strained.load(Ordering::Relaxed))
    }

    /// Those of these nodes that are full by their resident size.
    pub(super) fn strained(&self, slots: SlotSet) -> SlotSet {
        slots.iter().filter(|slot| self.is_any_strained(SlotSet::EMPTY.with(*slot))).collect()
    }

    /// Those of these nodes that have reported some room for a needed copy.
    pub(super) fn taking_needed_copies(&self, slots: SlotSet) -> SlotSet {
        slots.iter().filter(|slot| (1..u64::MAX).contains(&self.copy_bytes_max(*slot, true))).collect()
    }

    /// Whether one of these nodes couldn't keep a further long reply.
    pub(super) fn has_unread_replies(&self, slots: SlotSet) -> bool {
        self.of(slots).any(|room| room.has_unread_replies.load(Ordering::Relaxed))
    }

    /// The most bytes that one write may add on these nodes. That is half of the least room, because the write's
    /// message takes memory, too.
    pub(super) fn write_bytes_max(&self, slots: SlotSet) -> u64 {
        self.of(slots).map(|room| room.bytes.load(Ordering::Relaxed) / 2).min().unwrap_or(u64::MAX)
    }

    /// Like [`Self::write_bytes_max`], for a run whose draft lies on the node in `drafter`. That node's resident size
    /// includes the draft, which is one of the two halves.
    pub(super) fn drafted_bytes_max(&self, slots: SlotSet, drafter: Slot) -> u64 {
        let own = self.write_bytes_max(SlotSet::EMPTY.with(drafter)).saturating_mul(2);
        own.min(self.write_bytes_max(slots.without(drafter)))
    }

    /// The most bytes that this node, in `slot`, may write in one run with so many `copies`, beside `held_bytes` of data and
    /// commands. The draft grows faster than the resident size is measured, and the pool is charged for a message to each backup.
    pub(super) fn written_bytes_max(&self, slot: Slot, held_bytes: u64, copies: usize) -> u64 {
        match self.0.get(slot.index()).map_or(0, |room| room.empty_bytes.load(Ordering::Relaxed)) {
            0 => u64::MAX,
            bytes => bytes.saturating_sub(held_bytes) / copies.max(1) as u64,
        }
    }

    /// Whether the answer to a read, of `bytes`, may be sent now to the node in `slot`. That node can't refuse an answer before it
    /// has decoded it. So one that takes much of its room goes alone, and the next waits for a new report.
    pub fn admit_answer(&self, now: Instant, slot: Slot, bytes: usize, is_one_value: bool) -> bool {
        let Some(room) = self.0.get(slot.index()).filter(|_| bytes > limits::LONG_BYTES) else { return true };
        let (bytes, room_bytes) = (bytes as u64, room.bytes.load(Ordering::Relaxed));
        let take_turn = |until: u64| (until <= now.0).then(|| (now + COST_MAX).0);
        bytes <= room_bytes / MODEST_ANSWER_PART
            || bytes <= answer_bytes_max(room_bytes, is_one_value)
                && room.answered_until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take_turn).is_ok()
    }

    /// Whether such an answer is [admitted](Self::admit_answer) once it has its turn.
    #[must_use]
    pub fn has_room_for_answer(&self, slot: Slot, bytes: usize, is_one_value: bool) -> bool {
        bytes as u64 <= answer_bytes_max(self.bytes(slot), is_one_value)
    }

    /// Whether such an answer would be [admitted](Self::admit_answer) if the node in `slot` had its room at rest.
    #[must_use]
    pub fn may_admit_answer_later(&self, slot: Slot, bytes: usize, is_one_value: bool) -> bool {
        let rest_bytes = self.0.get(slot.index()).map_or(u64::MAX, |room| room.rest_bytes.load(Ordering::Relaxed));
        bytes as u64 <= answer_bytes_max(rest_bytes, is_one_value)
    }

    fn note_rest(&self, now: Instant, slot: Slot, bytes: u64) {
        let Some(room) = self.0.get(slot.index()) else { return };
        let is_outdated = now.since(Instant(room.rested_at.load(Ordering::Relaxed))) > REST_WITHIN;
        if is_outdated || bytes >= room.rest_bytes.load(Ordering::Relaxed) {
            room.rest_bytes.store(bytes, Ordering::Relaxed);
            room.rested_at.store(now.0, Ordering::Relaxed);
        }
    }

    /// The size of the largest copy that the node in `slot` takes. One that `is_needed` may exceed its limit for data.
    pub(super) fn copy_bytes_max(&self, slot: Slot, is_needed: bool) -> u64 {
        let Some(room) = self.0.get(slot.index()) else { return u64::MAX };
        if is_needed { &room.needed_copy_bytes } else { &room.spare_copy_bytes }.load(Ordering::Relaxed)
    }

    /// Until when this node is ahead of its pace for one of these nodes.
    pub(super) fn paced_until(&self, slots: SlotSet) -> Instant {
        Instant(self.of(slots).map(|room| room.paced_until.load(Ordering::Relaxed)).max().unwrap_or(0))
    }

    /// How long `bytes` for the node in `slot` take at the pace. This number of `senders` share that node's room.
    pub(super) fn cost(&self, slot: Slot, bytes: u64, senders: usize) -> Duration {
        let share = u128::from(self.bytes(slot) / senders.max(1) as u64);
        Duration::from_nanos((ROOM_LASTS.as_nanos() * u128::from(bytes) / share.max(1)).min(COST_MAX.as_nanos()) as u64)
    }

    /// Counts the [cost](Self::cost) of `bytes` against the pace for the node in `slot`.
    pub(super) fn spend(&self, now: Instant, slot: Slot, bytes: u64, senders: usize) {
        let Some(room) = self.0.get(slot.index()) else { return };
        room.paced_until.fetch_max(now.0, Ordering::Relaxed);
        room.paced_until.fetch_add(self.cost(slot, bytes, senders).as_nanos() as u64, Ordering::Relaxed);
    }

    /// Takes back a part of a cost that was spent for the node in `slot`.
    pub(super) fn refund(&self, slot: Slot, cost: Duration) {
        let Some(room) = self.0.get(slot.index()) else { return };
        let earlier = |until: u64| Some(until.saturating_sub(cost.as_nanos() as u64));
        let _ = room.paced_until.fetch_update(Ordering::Relaxed, Ordering::Relaxed, earlier);
    }
}

/// The longest answer for a node with `room_bytes`.
fn answer_bytes_max(room_bytes: u64, is_one_value: bool) -> u64 {
    let assured_bytes = if is_one_value { ASSURED_ANSWER_BYTES } else { ASSURED_ANSWER_BYTES / 2 };
    (room_bytes / 100 * ANSWER_PERCENT_MAX).max(assured_bytes)
}

/// This node's resident size over time, and the reports of the others.
#[derive(Debug)]
pub(super) struct RoomWatch {
    rooms: Arc<Rooms>,
    resident: Option<Resident>,
    fullness: Fullness,
    /// The fullness of the last event, and until when a node that evicts logs no further one.
    logged: (Fullness, Instant),
    /// This node's last report, and when it was sent.
    told: (RoomReport, Option<Instant>),
    heard: BTreeMap<NodeId, RoomReport>,
    /// The most data that another node holds whose container seems to be no larger than this node's.
    peer_data_bytes: u64,
}

impl RoomWatch {
    pub(super) fn new(slots: usize) -> Self {
        Self {
            rooms: Arc::new(Rooms::new(slots)),
            resident: None,
            fullness: Fullness::Ample,
            logged: (Fullness::Ample, Instant::ZERO),
            told: (RoomReport::UNLIMITED, None),
            heard: BTreeMap::new(),
            peer_data_bytes: 0,
        }
    }

    pub(super) const fn rooms(&self) -> &Arc<Rooms> {
        &self.rooms
    }

    /// How full this node is by its resident size.
    pub(super) const fn fullness(&self) -> Fullness {
        self.fullness
    }

    /// Takes a new measurement. Returns an event if the fullness has changed.
    pub(super) fn handle_resident(&mut self, now: Instant, resident: Resident, evicts: bool) -> Option<ControlEvent> {
        self.resident = Some(resident).filter(|_| is_enforced(Rule::ResidentSizeCounts));
        let (Resident { bytes, bytes_max, .. }, before) = (self.resident?, self.fullness);
        let is_reached = |&(level, from): &(Fullness, u64)| {
            bytes >= resident.share(if level <= before { from - BACK_PERCENT } else { from })
        };
        let levels = [(Fullness::Overfull, NO_ROOM_PERCENT), (Fullness::Full, STRAINED_PERCENT)];
        let fullness = levels.into_iter().find(is_reached).map_or(Fullness::Ample, |(level, _)| level);
        self.fullness = fullness;
        // A cache at this limit becomes full and less so every second, for as long as it is written.
        let (told, quiet_until) = self.logged;
        let is_repeat = evicts && now < quiet_until && fullness.max(told) <= Fullness::Full;
        if fullness == told || is_repeat {
            return None;
        }
        self.logged = (fullness, now + CACHES_LOGGED_EVERY);
        Some(ControlEvent::ProcessMemory { fullness, bytes, bytes_max })
    }

    /// See [`SpareMemory::new`]; `None` before the first measurement.
    pub(super) fn spare(&self, view: &View, data_bytes: u64, most_data_bytes: u64) -> Option<SpareMemory> {
        let is_needed = self.fullness >= Fullness::Full || self.unfit(view.up).contains(view.me.slot);
        Some(SpareMemory::new(self.resident?, data_bytes, most_data_bytes, is_needed))
    }

    /// Takes the report of a registered node.
    pub(super) fn handle_report(&mut self, now: Instant, from: NodeId, report: RoomReport) {
        if self.heard.get(&from).is_none_or(|known| known.number < report.number) {
            self.heard.insert(from, report);
            self.rooms.set(from.slot, &report);
            self.rooms.note_rest(now, from.slot, report.bytes);
        }
    }

    /// Forgets the reports of nodes that aren't registered any more.
    pub(super) fn retain(&mut self, is_registered: impl Fn(NodeId) -> bool) {
        for (node, _) in self.heard.iter().filter(|(node, _)| !is_registered(**node)) {
            self.rooms.set(node.slot, &RoomReport::UNLIMITED);
        }
        self.heard.retain(|node, _| is_registered(*node));
    }

    /// Takes how much data each of the other nodes holds.
    pub(super) fn handle_peer_data(&mut self, peers: impl Iterator<Item = (Slot, u64)>) {
        let Some(resident) = self.resident else { return };
        // No node tells the size of its container. But it is larger than this one if its data and its room wouldn't fit here.
        let bytes_max = resident.share(NO_ROOM_PERCENT) / resident.nodes;
        let fitting = peers.filter(|(slot, bytes)| {
            share(*bytes, RESIDENT_PERCENT_MIN).saturating_add(self.rooms.bytes(*slot)) <= bytes_max
        });
        self.peer_data_bytes = fitting.map(|(_, bytes)| bytes).max().unwrap_or_default();
    }

    /// Makes the next report due at once. Call it when the set of nodes that are up changes.
    pub(super) const fn tell_again(&mut self) {
        self.told.1 = None;
    }

    /// Tells this node's shards its own room. Returns a report if the others should hear it now.
    pub(super) fn update(&mut self, now: Instant, view: &View, load: &Load, limit: DataLimit) -> Option<RoomReport> {
        let (resident, (told, told_at)) = (self.resident?, self.told);
        if let Some(own) = self.rooms.0.get(view.me.slot.index()) {
            own.empty_bytes.store(resident.room_when_empty(), Ordering::Relaxed);
        }
        // A learner's partial copy counts as free, because a new fill replaces it. Otherwise the remains of an aborted fill
        // could keep the next fill out.
        let replaceable_bytes = load.filling.replaceable_bytes;
        let data_bytes = load.memory_bytes.saturating_sub(replaceable_bytes);
        let by_limit = limit.with_spare_copies(load.memory_bytes, view.has_all_nodes()).saturating_sub(data_bytes);
        let by_process = resident.copy_bytes(STRAINED_PERCENT - BACK_PERCENT, RESIDENT_PERCENT, replaceable_bytes);
        let report = RoomReport {
            number: told.number + 1,
            bytes: resident.room_below(NO_ROOM_PERCENT),
            needed_copy_bytes: self.needed_copy_bytes(resident, data_bytes, replaceable_bytes, limit),
            spare_copy_bytes: by_limit.min(by_process),
            is_strained: self.fullness >= Fullness::Full,
            has_unread_replies: resident.has_unread_replies,
            unfit: load.filling.unfit,
        };
        let is_due = report.is_news_after(&told) || told_at.is_none_or(|at| now.since(at) >= TOLD_EVERY);
        is_due.then(|| {
            self.rooms.set(view.me.slot, &report);
            self.told = (report, Some(now));
            report
        })
    }

    /// The size of the largest copy that this process takes beside `data_bytes`, if that copy is needed. It replaces
    /// `replaceable_bytes`.
    fn needed_copy_bytes(&self, resident: Resident, data_bytes: u64, replaceable_bytes: u64, limit: DataLimit) -> u64 {
        if resident.room_below(COPIES_PERCENT_MAX) == 0 {
            return 0;
        }
        // A copy takes its memory for good, so it usually fills the process only until that is full. The room above is for
        // messages in transit.
        let usual = match self.fullness {
            Fullness::Overfull => 0,
            _ => resident.copy_bytes(STRAINED_PERCENT, RESIDENT_PERCENT, replaceable_bytes),
        };
        let (_, bytes_max) = resident.of_one_node();
        let usual = usual.max(bytes_max / TINY_COPY_PART);
        // But expiries may have taken another node far beyond its limit. What fits into its process also fits into this one.
        let theirs = self.peer_data_bytes;
        if theirs <= limit.with_copies_of_the_dead() || data_bytes >= share(theirs, 100 - BACK_PERCENT) {
            return usual;
        }
        let percent = resident.room_when_empty().saturating_mul(100) / theirs;
        let percent = percent.clamp(RESIDENT_PERCENT_MIN, RESIDENT_PERCENT);
        usual.max(resident.copy_bytes(COPIES_PERCENT_MAX, percent, replaceable_bytes))
    }

    /// The nodes that lack the room for a copy or a pop, according to this node and to the nodes that are `up`.
    pub(super) fn unfit(&self, up: SlotSet) -> SlotSet {
        let reports = self.heard.iter().filter(|(node, _)| up.contains(node.slot));
        reports.fold(self.told.0.unfit, |all, (_, report)| all.union(report.unfit))
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Incarnation;

    use super::*;

    #[test]
    fn a_node_is_full_at_85_percent_and_less_full_only_clearly_below() {
        let mut watch = RoomWatch::new(1);
        let mut told = Vec::new();
        for bytes in [849, 850, 830, 919, 920, 890, 889, 820, 819, 849] {
            if let Some(ControlEvent::ProcessMemory { fullness, .. }) =
                watch.handle_resident(Instant::ZERO, Resident::new(bytes, 1000, 1), false)
            {
                told.push((bytes, fullness));
            }
        }
        let (full, overfull) = (Fullness::Full, Fullness::Overfull);
        assert_eq!(told, [(850, full), (920, overfull), (889, full), (819, Fullness::Ample)]);
    }

    #[test]
    fn a_needed_copy_may_take_as_much_of_a_process_as_it_takes_of_an_equal_one() {
        let beside_room = |resident_mib: u64, own_mib: u64, theirs_mib: u64, their_room_mib: u64| {
            let (mut watch, resident) = (RoomWatch::new(1), Resident::new(resident_mib << 20, 256 << 20, 1));
            watch.handle_resident(Instant::ZERO, resident, false);
            watch.rooms.set(Slot(0), &RoomReport { bytes: their_room_mib << 20, ..RoomReport::UNLIMITED });
            watch.handle_peer_data([(Slot(0), theirs_mib << 20)].into_iter());
            watch.needed_copy_bytes(resident, own_mib << 20, 0, DataLimit::fixed(83 << 20)) >> 20
        };
        let taken_mib = |resident_mib, own_mib, theirs_mib| beside_room(resident_mib, own_mib, theirs_mib, 0);
        assert_eq!([185, 229].map(|theirs_mib| taken_mib(15, 0, theirs_mib)), [192, 237]);
        assert_eq!([50, 250].map(|room_mib| beside_room(15, 0, 175, room_mib)), [184, 162], "the second is larger");
        assert_eq!([0, 120, 400].map(|theirs_mib| taken_mib(15, 0, theirs_mib)), [162; 3], "up to 85 %");
        assert_eq!([taken_mib(234, 185, 185), taken_mib(246, 0, 185)], [0, 0]);
    }

    #[test]
    fn what_sockets_take_is_not_lent_and_a_quarter_recalls_the_loan() {
        let spare = |bytes| SpareMemory::new(Resident::new(500, 1000, 1).with_socket_bytes(bytes), 0, 0, false);
        let lent = [0, 250, 251].map(spare).map(|spare| (spare.after_death_bytes, spare.is_needed));
        assert_eq!(lent, [(850, false), (600, false), (599, true)]);
    }

    #[test]
    fn a_draft_does_not_count_twice_against_the_node_that_has_it() {
        let (rooms, both) = (Rooms::new(2), SlotSet::first(2));
        rooms.set(Slot(0), &RoomReport { bytes: 70, ..RoomReport::UNLIMITED });
        rooms.set(Slot(1), &RoomReport { bytes: 200, ..RoomReport::UNLIMITED });
        assert_eq!(rooms.write_bytes_max(both), 35);
        assert_eq!([0, 1].map(|slot| rooms.drafted_bytes_max(both, Slot(slot))), [70, 35]);
    }

    #[test]
    fn a_primary_writes_less_at_once_the_more_backups_it_has() {
        let rooms = Rooms::new(1);
        assert_eq!(rooms.written_bytes_max(Slot(0), 60, 2), u64::MAX, "no limit is known");
        rooms.0[0].empty_bytes.store(222, Ordering::Relaxed);
        assert_eq!([2, 3].map(|copies| rooms.written_bytes_max(Slot(0), 60, copies)), [81, 54]);
    }

    #[test]
    fn long_answers_go_one_by_one_and_only_to_a_node_with_room() {
        let rooms = Rooms::new(1);
        let admit = |(ms, room_mib, mib): (u64, u64, usize)| {
            rooms.set(Slot(0), &RoomReport { bytes: room_mib << 20, ..RoomReport::UNLIMITED });
            rooms.admit_answer(Instant::ZERO + Duration::from_millis(ms), Slot(0), mib << 20, true)
        };
        assert_eq!([(0, 100, 41), (0, 100, 39), (249, 100, 39), (250, 100, 39)].map(admit), [false, true, false, true]);
        assert_eq!([(250, 100, 16), (250, 100, 17), (250, 0, 4)].map(admit), [true, false, true]);
        assert_eq!([(500, 0, 20), (500, 0, 16), (500, 0, 5)].map(admit), [false, true, false]);
        let later = Instant::ZERO + Duration::from_secs(1);
        assert_eq!([9, 8].map(|mib| rooms.admit_answer(later, Slot(0), mib << 20, false)), [false, true]);
    }

    #[test]
    fn an_answer_is_worth_a_wait_if_its_receiver_has_lately_had_the_room() {
        let rooms = Rooms::new(1);
        let is_worth = [(1, 100), (5, 20), (11, 20), (12, 20), (13, 100)].map(|(second, room_mib)| {
            rooms.note_rest(Instant::ZERO + Duration::from_secs(second), Slot(0), room_mib << 20);
            rooms.may_admit_answer_later(Slot(0), 30 << 20, false)
        });
        assert_eq!(is_worth, [true, true, true, false, true]);
    }

    #[test]
    fn late_room_reports_are_ignored_and_those_of_ended_processes_forgotten() {
        let (mut watch, node) = (RoomWatch::new(2), NodeId::new(Slot(1), Incarnation(1)));
        watch.handle_report(Instant::ZERO, node, RoomReport { number: 2, is_strained: true, ..RoomReport::UNLIMITED });
        watch.handle_report(Instant::ZERO, node, RoomReport { number: 1, ..RoomReport::UNLIMITED });
        assert!(watch.rooms.is_any_strained(SlotSet::first(2)));
        watch.retain(|_| false);
        assert!(!watch.rooms.is_any_strained(SlotSet::first(2)));
    }
}
