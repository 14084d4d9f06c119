//! Writes and fills keep to the room of the nodes that get them (`node/room.rs`).
//!
//! What is ahead of the pace waits. A copy that doesn't fit isn't begun, because a part of it is of no use.

use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Instant, Slot, SlotSet, limits};

use super::ShardCore;
use crate::node::room::COST_MAX;

/// How far large writes and fills may be ahead of the pace.
const AHEAD: Duration = Duration::from_millis(50);
/// The same for small writes. It is more than a large one can leave behind, so locks and jobs never wait for those.
const SMALL_AHEAD: Duration = AHEAD.saturating_mul(2).saturating_add(COST_MAX);
const SMALL_BYTES_MAX: u64 = 4 << 10;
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
}

impl Pace {
    pub(super) const fn new() -> Self {
        Self { uncounted: [0; limits::NODES_MAX], writes_at: Instant::FAR, fills_at: Instant::FAR }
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
        let (record, bytes) = (replica.record(), replica.table().bytes() as u64);
        let is_unfit = |slot: &Slot| {
            forbids(Rule::CopiesMustFit, bytes > self.view.rooms.copy_bytes_max(*slot, record.counting.contains(*slot)))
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
