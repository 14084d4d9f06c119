//! Deduplication: a write with an idempotency key is executed only once, however often it is sent.
//!
//! The effect of such a write carries a *dedup entry*: the idempotency key and the answer. So every copy with the
//! effect has the entry, too. A primary serves only when its history has everything that earlier primaries may have
//! committed. So a retry either finds the entry and gets the first answer, or it finds nothing and is executed.

use std::time::Duration;

use jumpgate_types::api::{Error, Idempotency, IdempotencyKey, Response};
use jumpgate_types::base::{Feature, Instant, RequestId};

use super::{Output, Replica};

/// How long a write with an unknown outcome is remembered. Clients don't retry by themselves for longer.
const IN_DOUBT_FOR: Duration = Duration::from_secs(60);

/// The idempotency keys of writes that may or may not have taken effect, each with the time when it was noted. They
/// arise only when a copy of the reserve becomes primary.
#[derive(Clone, Debug, Default)]
#[allow(clippy::box_collection, reason = "nearly all replicas have none, and there are thousands")]
pub(super) struct InDoubtWrites(Option<Box<Vec<(Instant, IdempotencyKey)>>>);

impl InDoubtWrites {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn insert(&mut self, now: Instant, key: IdempotencyKey) {
        self.0.get_or_insert_default().push((now, key));
    }

    /// If the write is in doubt, answers that its outcome is unknown, and returns true. Executing the write could do it
    /// twice.
    pub(super) fn maybe_answer(&self, request: RequestId, idempotency: &Idempotency, out: &mut Vec<Output>) -> bool {
        let is_in_doubt = self.iter().any(|(_, key)| *key == idempotency.key);
        if is_in_doubt {
            let detail = "the copies that knew whether an earlier attempt was done are gone".to_owned();
            out.push(Output::Reply { request, result: Err(Error::OutcomeUnknown(detail)) });
        }
        is_in_doubt
    }

    fn iter(&self) -> impl Iterator<Item = &(Instant, IdempotencyKey)> {
        self.0.iter().flat_map(|writes| writes.iter())
    }

    fn has_old(&self, now: Instant) -> bool {
        self.iter().any(|(since, _)| now.since(*since) >= IN_DOUBT_FOR)
    }

    fn forget_old(&mut self, now: Instant) {
        if let Some(writes) = &mut self.0 {
            writes.retain(|(since, _)| now.since(*since) < IN_DOUBT_FOR);
        }
        self.0.take_if(|writes| writes.is_empty());
    }
}

impl Replica {
    /// Whether this replica has a dedup entry for the write, committed or not.
    #[must_use]
    pub fn remembers(&self, idempotency: &Idempotency) -> bool {
        self.ordered().find_dedup_entry(idempotency).is_some()
    }

    /// Whether [`Self::forget_old_dedup_entries`] would forget anything.
    #[must_use]
    pub fn has_old_dedup_entries(&self, now: Instant) -> bool {
        self.table.has_old_dedup_entries(now) || self.in_doubt.has_old(now)
    }

    /// Forgets the dedup entries, stored replies and writes in doubt that are too old by this replica's own clock.
    pub fn forget_old_dedup_entries(&mut self, now: Instant) {
        self.table.forget_old_dedup_entries(now);
        self.in_doubt.forget_old(now);
    }

    /// Refuses a gateway's write if its dedup entry could push out an entry that a retry still needs. This applies only
    /// from level 3 on, where the gateway can send the command as a run instead.
    pub(super) fn check_idempotency(&self, idempotency: Option<Idempotency>) -> Result<(), Error> {
        let is_of_gateway = || idempotency.is_some_and(|idempotency| idempotency.gateway_and_number().is_some());
        if self.table.is_short_of_dedup_entries() && self.level.has(Feature::Runs) && is_of_gateway() {
            return Err(Error::Busy(format!("{} remembers too many writes", self.partition)));
        }
        Ok(())
    }

    /// If the write was ordered before, or is in doubt, answers it without executing it. Returns whether it has
    /// answered.
    pub(super) fn maybe_replay(
        &mut self,
        request: RequestId,
        idempotency: &Idempotency,
        out: &mut Vec<Output>,
    ) -> bool {
        if !self.is_serving() {
            return false;
        }
        let Some((known, is_pending)) = self.ordered().find_dedup_entry(idempotency) else {
            return self.in_doubt.maybe_answer(request, idempotency, out);
        };
        let copies = self.record.in_sync.len() as u8;
        let result = if known.marked.once.request == idempotency.request {
            Ok(Response::Replayed { version: known.version, done: known.marked.done, copies })
        } else {
            Err(Error::IdempotencyMismatch)
        };
        self.refuse(request, result, is_pending, out);
        true
    }
}
