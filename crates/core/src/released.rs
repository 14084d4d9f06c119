//! The names that methods had in earlier releases. Those of types and modules are in the crate `jumpgate`.

use jumpgate_types::api::{Idempotency, Key, Operation};
use jumpgate_types::base::{Instant, Level, RequestId, Timing};

use crate::control::ControlState;
use crate::raft::Raft;
use crate::replica::{Output, Replica};
use crate::store::{Effect, IdempotentWrite, Table};

#[doc(hidden)]
impl ControlState {
    #[deprecated = "use `count_none_as_clean`"]
    pub fn doubt_recovery(&mut self) {
        self.count_none_as_clean();
    }
}

#[doc(hidden)]
impl Raft {
    #[deprecated = "use `extend_timeouts`"]
    pub fn be_patient(&mut self, timing: Option<Timing>) {
        self.extend_timeouts(timing);
    }
}

#[doc(hidden)]
impl Replica {
    #[deprecated = "use `is_primary`"]
    pub const fn is_in_office(&self) -> bool {
        self.is_primary()
    }

    #[deprecated = "use `primary_since`"]
    pub fn in_office_since(&self) -> Option<Instant> {
        self.primary_since()
    }

    #[deprecated = "use `handle_idempotent_write`"]
    pub fn handle_write_once(
        &mut self,
        now: Instant,
        unix_micros: u64,
        (request, once): (RequestId, Option<Idempotency>),
        operation: Operation,
        out: &mut Vec<Output>,
    ) {
        self.handle_idempotent_write(now, unix_micros, request, once, operation, out);
    }

    #[deprecated = "use `evict`"]
    pub fn evict_value(
        &mut self,
        (now, unix_micros): (Instant, u64),
        level: Level,
        key: Key,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        self.evict(now, unix_micros, level, key, out)
    }

    #[deprecated = "use `has_old_dedup_entries`"]
    pub fn has_old_marks(&self, now: Instant) -> bool {
        self.has_old_dedup_entries(now)
    }

    #[deprecated = "use `forget_old_dedup_entries`"]
    pub fn forget_old_marks(&mut self, now: Instant) {
        self.forget_old_dedup_entries(now);
    }
}

#[doc(hidden)]
impl Table {
    #[deprecated = "use `has_old_dedup_entries`"]
    pub fn has_old_marks(&self, now: Instant) -> bool {
        self.has_old_dedup_entries(now)
    }

    #[deprecated = "use `forget_old_dedup_entries`"]
    pub fn forget_old_marks(&mut self, now: Instant) {
        self.forget_old_dedup_entries(now);
    }

    #[deprecated = "use `is_short_of_dedup_entries`"]
    pub fn is_short_of_marks(&self) -> bool {
        self.is_short_of_dedup_entries()
    }
}

#[doc(hidden)]
impl Effect {
    #[deprecated = "use `dedup_entry`"]
    pub const fn marked(&self) -> Option<IdempotentWrite> {
        self.dedup_entry()
    }
}
