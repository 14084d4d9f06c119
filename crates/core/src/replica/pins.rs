//! Pins keep the keys that an unfinished run has read from expiring and from being evicted.
//!
//! A long run executes outside of the shard's lock. If a key that it has read vanished meanwhile, its changes would rest
//! on a state that no longer holds.

use jumpgate_types::api::Key;
use jumpgate_types::base::limits;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use rustc_hash::FxHashSet;

/// Keys that neither expire nor are evicted, because an unfinished draft has read them.
#[derive(Clone, Debug, Default)]
pub(super) struct Pins {
    /// Whether a long run has the partition's turn. Each key that it reads is pinned then.
    is_turn: bool,
    keys: FxHashSet<Key>,
    has_all: bool,
    /// Whether an expired key wasn't deleted because it is pinned.
    has_held_back: bool,
}

impl Pins {
    pub(super) const fn begin_turn(&mut self) {
        self.is_turn = true;
    }

    pub(super) const fn is_turn(&self) -> bool {
        self.is_turn
    }

    /// Whether no key at all may expire. The time of a script stands still, also for the keys that it hasn't read yet.
    pub(super) fn stops_expiry(&self) -> bool {
        self.has_all || forbids(Rule::TurnsPinTheirKeys, self.is_turn)
    }

    /// Removes all pins and ends the turn. Returns whether a pin has kept an expired key from being deleted.
    pub(super) fn release(&mut self) -> bool {
        std::mem::take(self).has_held_back
    }

    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.has_all || !self.keys.is_empty() && self.keys.contains(key)
    }

    /// Whether the expired `key` must stay for now.
    pub(super) fn hold_back(&mut self, key: &Key) -> bool {
        let is_pinned = self.has(key.as_bytes());
        self.has_held_back |= is_pinned;
        is_pinned
    }

    /// Pins `key`. Pins all keys instead if `key` is `None`, or if too many are pinned already.
    pub(super) fn add(&mut self, key: Option<&Key>) {
        if !is_enforced(Rule::TurnsPinTheirKeys) {
            return;
        }
        match key.filter(|_| self.keys.len() < limits::RUN_KEYS_MAX) {
            Some(key) => drop(self.keys.insert(key.clone())),
            None => self.has_all = true,
        }
    }
}
