//! Writes and fills keep to the room of the nodes that get them (`node/room.rs`).
//!
//! What is ahead of the pace waits. A copy that doesn't fit isn't begun, because a part of it is of no use.
//!
//! A pop adds no data, but its job is replicated as a stored reply and as a hold, and travels to the client's node. So writes
//! with long replies keep the pace, too.

use std::time::Duration;

use jumpgate_commands::run::Outcome;
use jumpgate_types::api::{Error, Operation};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Slot, SlotSet, limits};
use jumpgate_types::redis::{Attempt, Reply};

use super::{Origin, ShardCore, Work};
use crate::node::room::COST_MAX;

/// How far large writes and fills may be ahead of the pace.
const AHEAD: Duration = Duration::from_millis(50);
/// The same for small writes. It is more than a large one can leave behind, so locks and jobs never wait for those.
const SMALL_AHEAD: Duration = AHEAD.saturating_mul(2).saturating_add(COST_MAX);
const SMALL_BYTES_MAX: u64 = 4 << 10;
/// Longer replies of writes keep the pace.
const SHORT_REPLY_BYTES_MAX: usize = 16 << 10;
/// Those that move no more than this wait only for the pace, so that ordinary queues always drain.
const MODEST_BYTES_MAX: u64 = 512 << 10;
/// Room is tight for one that moves more than this part of the largest write. Several primaries at once might exceed it.
const TIGHT_PART: u64 = 4;
/// So they take turns by the time of day. Each begins one in a slot of this length, and the next one has heard of it.
const TIGHT_SLOT: Duration = Duration::from_millis(200);
/// A gateway may drop a reply that takes more than this part of the largest write, and fetch it again when it has room.
const DROPPED_PART: u64 = 64;
/// That needs this much time. A plain pop that began later could lose its job.
const LONG_REPLY_NEEDS: Duration = Duration::from_millis(750);
/// A shard counts so many bytes by itself. Otherwise all cores would write to one cache line for each small write.
const UNCOUNTED_BYTES_MAX: u64 = 16 << 10;
/// The least pause of what waits for the pace, so that many go on together.
const PAUSE: Duration = Duration::from_millis(10);
/// How often a shard looks whether a copy fits by now.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What a shard has sent, and when it goes on.
#[derive(Debug)]
pub(super) struct Pace {
    /// The bytes for each slot that the other shards don't know of.
    uncounted: [u64; limits::NODES_MAX],
    writes_at: Instant,
    fills_at: Instant,
    /// When the next long reply may go although its nodes have little room.
    tight_reply_at: Instant,
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self {
            uncounted: [0; limits::NODES_MAX],
            writes_at: Instant::FAR,
            fills_at: Instant::FAR,
            tight_reply_at: Instant::ZERO,
        }
    }

    pub(super) fn due_at(&self) -> Instant {
        self.writes_at.min(self.fills_at)
    }
}

impl ShardCore {
    /// Whether a write that adds `bytes` on `holders` has to wait. Then the waiting requests are tried again in time.
    pub(super) fn is_ahead_of_pace(&mut self, now: Instant, holders: SlotSet, bytes: u64) -> bool {
        let ahead = if bytes <= SMALL_BYTES_MAX { SMALL_AHEAD } else { AHEAD };
        let at = self.paced_at(now, holders, ahead);
        self.pace.writes_at = self.pace.writes_at.min(at.unwrap_or(Instant::FAR));
        at.is_some()
    }

    /// Whether `work` has a long reply that must wait: for the pace, for room, or until its node's clients have read earlier ones.
    pub(super) fn must_hold_back(&mut self, now: Instant, index: usize, work: &Work) -> bool {
        if work.moved_bytes == 0 {
            return false;
        }
        let (askers, bytes, rooms) = (self.askers(work), u64::from(work.moved_bytes), &self.view.rooms);
        let nodes = self.replicas[index].holders().union(askers);
        let lacks_room = bytes > rooms.write_bytes_max(nodes) || rooms.has_unread_replies(askers);
        if bytes > MODEST_BYTES_MAX && lacks_room || self.is_tight(bytes, nodes) && !self.has_tight_slot(now) {
            self.pace.writes_at = self.pace.writes_at.min(now + TIGHT_SLOT / 8);
            return true;
        }
        self.is_ahead_of_pace(now, nodes, bytes)
    }

    /// Whether `work`, which has `begun` only after a wait, would have too little time for a reply that its node may have to drop.
    pub(super) fn is_late_for_its_reply(&self, begun: Instant, work: &Work) -> bool {
        let bytes = u64::from(work.moved_bytes);
        bytes > MODEST_BYTES_MAX
            && begun + LONG_REPLY_NEEDS >= work.deadline
            && bytes > self.view.rooms.write_bytes_max(self.askers(work)) / DROPPED_PART
    }

    /// Lets `work` wait that is held back. It is refused before its time ends, so that its client knows that nothing has happened.
    pub(super) fn wait_or_refuse(&mut self, now: Instant, work: Work) {
        let needs = if u64::from(work.moved_bytes) > MODEST_BYTES_MAX { LONG_REPLY_NEEDS } else { COST_MAX + AHEAD };
        if now + needs < work.deadline {
            return self.wait(work);
        }
        let detail = "its long reply has waited for memory, or for other clients to read theirs".to_owned();
        self.reply(work.origin, Err(Error::DeadlineBefore(detail)));
    }

    /// Whether a write that moves `bytes` on `nodes` needs a [`TIGHT_SLOT`].
    fn is_tight(&self, bytes: u64, nodes: SlotSet) -> bool {
        bytes > MODEST_BYTES_MAX.max(self.view.rooms.write_bytes_max(nodes) / TIGHT_PART)
    }

    /// Whether the first half of this node's [`TIGHT_SLOT`] has come, and is unused. Clocks that differ only make slots overlap.
    fn has_tight_slot(&self, now: Instant) -> bool {
        let half = self.runs.clock(now).unix_micros / (TIGHT_SLOT.as_micros() as u64 / 2);
        let owner = self.view.up.iter().nth((half / 2) as usize % self.view.up.len().max(1));
        half.is_multiple_of(2) && owner == Some(self.view.me.slot) && now >= self.pace.tight_reply_at
    }

    /// Counts the long reply of `work`, if it has one. On its way it takes room a second time.
    pub(super) fn spend_room_for_reply(&mut self, now: Instant, index: usize, work: &Work) {
        if work.moved_bytes > 0 {
            let (nodes, bytes) = (self.replicas[index].holders().union(self.askers(work)), u64::from(work.moved_bytes));
            // If others used up the slot too, a busy queue would leave none.
            if self.is_tight(bytes, nodes) {
                self.pace.tight_reply_at = now + TIGHT_SLOT / 2;
            }
            nodes.iter().for_each(|slot| self.spend_room(now, slot, 2 * bytes));
        }
    }

    /// The nodes that may get the answer to `work`. One that came by a detour doesn't name its gateway. Nor does a repeat, but its
    /// refusal for another node's sake would leave its outcome unknown.
    fn askers(&self, work: &Work) -> SlotSet {
        let is_detoured = work.hops > 1 && matches!(work.request.operation, Operation::Run(Attempt::First, _));
        match work.origin {
            Origin::Client(_) => SlotSet::EMPTY.with(self.view.me.slot),
            Origin::Peer { node, .. } if is_detoured => self.view.up.with(node.slot),
            Origin::Peer { node, .. } => SlotSet::EMPTY.with(node.slot),
        }
    }

    /// Counts `bytes` that the node in `slot` gets.
    pub(super) fn spend_room(&mut self, now: Instant, slot: Slot, bytes: u64) {
        let uncounted = &mut self.pace.uncounted[slot.index()];
        *uncounted += bytes;
        if *uncounted >= UNCOUNTED_BYTES_MAX {
            self.view.rooms.spend(now, slot, std::mem::take(uncounted), self.view.up.len());
        }
    }

    /// The learners of the partition at `index` that get no chunk now. They are looked at again in time.
    pub(super) fn learners_without_room(&mut self, now: Instant, index: usize) -> SlotSet {
        let replica = &self.replicas[index];
        let learners = if replica.is_primary() { replica.record().learners } else { SlotSet::EMPTY };
        if learners.is_empty() {
            return learners;
        }
        let mut held = self.unfit_learners(index);
        let mut look_at = if held.is_empty() { Instant::FAR } else { now + LOOK_EVERY };
        for slot in learners.iter() {
            if let Some(at) = self.paced_at(now, SlotSet::EMPTY.with(slot), AHEAD) {
                held.insert(slot);
                look_at = look_at.min(at);
            }
        }
        self.pace.fills_at = self.pace.fills_at.min(look_at);
        held
    }

    /// The learners that have nothing of the partition at `index` yet, and no room for all of it.
    pub(super) fn unfit_learners(&self, index: usize) -> SlotSet {
        let replica = &self.replicas[index];
        let (needing, bytes) = (self.view.needing_data(replica.partition()), replica.table().bytes() as u64);
        let is_unfit = |slot: &Slot| {
            forbids(Rule::CopiesMustFit, bytes > self.view.rooms.copy_bytes_max(*slot, needing.contains(*slot)))
        };
        replica.unscanned_learners().iter().filter(is_unfit).collect()
    }

    /// Goes on with what has waited.
    pub(super) fn go_on_at_pace(&mut self, now: Instant) {
        if now >= self.pace.writes_at {
            (self.pace.writes_at, self.retry) = (Instant::FAR, true);
        }
        if now >= self.pace.fills_at {
            self.pace.fills_at = Instant::FAR;
            self.note_shortage(now);
        }
    }

    /// When more may be sent to `slots`, if not now.
    fn paced_at(&self, now: Instant, slots: SlotSet, ahead: Duration) -> Option<Instant> {
        let until = self.view.rooms.paced_until(slots);
        forbids(Rule::PrimariesKeepPace, until > now + ahead).then(|| (until - ahead).max(now + PAUSE))
    }
}

/// The size of `outcome` if it is a write with a long reply, and otherwise 0.
#[inline]
pub(super) fn moved_bytes(outcome: &Outcome) -> u32 {
    let has_long_reply = outcome.bytes > SHORT_REPLY_BYTES_MAX
        && !(outcome.changes.is_empty() && outcome.pieces.is_empty())
        && outcome.replies.iter().map(Reply::bytes).sum::<usize>() > SHORT_REPLY_BYTES_MAX;
    if has_long_reply { outcome.bytes.try_into().unwrap_or(u32::MAX) } else { 0 }
}
