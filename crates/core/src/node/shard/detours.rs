//! The way through the leader, for when the link to a primary may be broken.
//!
//! ```text
//! a direct request gets no answer ─▶ detour, 5 s ─▶ doubt, a minute ─▶ trust
//! ```
//!
//! During the detour, requests go through the leader. In doubt, a `Get` or `Put` still does. A run tries its primary, and keeps half of its
//! time for a repeat through the leader until that node has answered. Half isn't enough for a long reply (`pace.rs`), or for a place
//! in a busy partition's queue.

use std::time::Duration;

use jumpgate_types::base::{Instant, Slot, SlotSet};

const DETOUR_FOR: Duration = Duration::from_secs(5);
const DOUBT_FOR: Duration = Duration::from_secs(60);

/// What a shard has learnt about its links.
#[derive(Debug, Default)]
pub(super) struct Detours {
    /// The end of the last detour; zero if there was none.
    until: Instant,
    /// The nodes that have answered since. An earlier answer may be to a request from before its link broke.
    answering: SlotSet,
}

impl Detours {
    /// A direct request got no answer.
    pub(super) fn begin(&mut self, now: Instant) {
        *self = Self { until: now + DETOUR_FOR, answering: SlotSet::EMPTY };
    }

    /// The node in `slot` has answered a forwarded request.
    pub(super) fn on_answer(&mut self, now: Instant, slot: Slot) {
        if !self.is_under_way(now) {
            self.answering.insert(slot);
        }
    }

    pub(super) fn is_under_way(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Whether a direct request has lately got no answer.
    pub(super) fn doubts_any(&self, now: Instant) -> bool {
        self.until != Instant::ZERO && now < self.until + DOUBT_FOR
    }

    /// Whether the link to the node in `slot` may be the reason.
    pub(super) fn doubts(&self, now: Instant, slot: Slot) -> bool {
        self.doubts_any(now) && !self.answering.contains(slot)
    }
}
