//! Expiry: the primary orders the delete of each expired record, and clients learn of the expiry only after that
//! commit. Copies don't delete by their own clocks, because the clocks differ.

use jumpgate_types::api::Key;
use jumpgate_types::base::Instant;
use jumpgate_types::base::rule::{Rule, is_enforced};

use super::{Output, Replica};
use crate::store::Effect;

impl Replica {
    /// Whether the record of `key` has expired and its delete isn't committed yet.
    ///
    /// The key can't be read meanwhile. The next primary may have received the record later, or have a slower clock,
    /// and a client that was told of the expiry must not see the value again there.
    #[must_use]
    pub fn has_run_out(&self, now: Instant, key: &Key) -> bool {
        self.table.read(key).is_some_and(|record| record.is_expired(now)) && !self.tells_of(key)
    }

    /// Whether this primary may report an expiry by its clock, before the delete is committed. That is safe if no other
    /// copy can become primary. It is also allowed if too few copies are left to commit a delete, because reads must go
    /// on.
    pub(crate) fn tells_by_clock(&self) -> bool {
        if !is_enforced(Rule::ExpiryIsCommitted) {
            return !self.is_giving_back();
        }
        self.record.members().len() == 1 || self.record.copies() < usize::from(self.options.min_copies)
    }

    /// Like [`Self::tells_by_clock`], for a read of `key`. It is false for a pinned key, because a script that has seen
    /// the key alive may still extend its time to live. It is true in a followed database, where only the source deletes.
    pub(super) fn tells_of(&self, key: &Key) -> bool {
        self.tells_by_clock() && self.primary.as_ref().is_none_or(|primary| !primary.pins.has(key.as_bytes()))
            || self.table.is_followed(key.space())
    }

    /// Whether this replica is a primary that accepts writes now.
    pub(crate) fn may_order(&self) -> bool {
        self.check_writable().is_ok()
    }

    /// Whether this replica can order the deletes of expired records now.
    pub(super) fn may_expire(&self) -> bool {
        self.check_writable().is_ok() && self.primary.as_ref().is_some_and(|primary| !primary.pins.stops_expiry())
    }

    /// Orders the deletes of expired records.
    pub(super) fn expire(&mut self, now: Instant, unix_micros: u64, out: &mut Vec<Output>) {
        if self.table.next_deadline() > now || !self.may_expire() {
            return;
        }
        let free = self.options.tail_effects_max.saturating_sub(self.uncommitted());
        for (key, _) in self.table.poll_expired(now, free.min(self.options.expire_max)) {
            // A pending effect replaces or deletes the record anyway.
            if self.ordered().last_on(&key).is_none()
                && self.primary.as_mut().is_some_and(|primary| !primary.pins.hold_back(&key))
            {
                self.order_expiry(now, key, unix_micros);
            }
        }
        self.stream_and_commit(now, out);
    }

    /// Orders the delete of the expired `key` at once, because a client waits to read it. Does nothing if the key is
    /// pinned, or has an uncommitted effect.
    pub fn delete_expired(&mut self, now: Instant, unix_micros: u64, key: &Key, out: &mut Vec<Output>) {
        let is_free = self.primary.as_ref().is_some_and(|primary| !primary.pins.has(key.as_bytes()))
            && self.ordered().last_on(key).is_none();
        if is_free && self.has_run_out(now, key) && self.check_writable().is_ok() {
            self.order_expiry(now, key.clone(), unix_micros);
            self.stream_and_commit(now, out);
        }
    }

    pub(super) fn order_expiry(&mut self, now: Instant, key: Key, unix_micros: u64) {
        let version = self.next_version(unix_micros);
        self.append(now, Effect::Delete { key, version, expired: true, marked: None });
    }
}
