//! Idempotency keys: a write that was done before isn't executed again.
//!
//! Each effect contains the idempotency key of its write and the answer. So every copy with the effect knows both. A
//! primary serves only when its history has everything that earlier primaries may have committed. So a retry either
//! finds the effect and gets the first answer, or it finds nothing and is executed.

use std::time::Duration;

use super::{Output, Replica};
use crate::api::{Error, IdempotencyKey, Once, Response};
use crate::base::{Instant, RequestId};
use crate::store::Remembered;

/// How long a write with an unknown outcome is remembered. Clients don't retry by themselves for longer.
const UNSURE_FOR: Duration = Duration::from_secs(60);

/// Idempotency keys of which no copy knows whether their write happened, and since when.
#[derive(Clone, Debug, Default)]
pub(super) struct Unsure(pub(super) Vec<(Instant, IdempotencyKey)>);

impl Replica {
    /// Whether this write was ordered before and is remembered.
    #[must_use]
    pub fn remembers(&self, once: &Once) -> bool {
        self.find_done(once).is_some()
    }

    /// Whether some remembered writes are too old.
    #[must_use]
    pub fn has_old_marks(&self, now: Instant) -> bool {
        let is_over = |(since, _): &(Instant, IdempotencyKey)| now.since(*since) >= UNSURE_FOR;
        self.table.has_old_marks(now) || self.unsure.iter().flat_map(|unsure| &unsure.0).any(is_over)
    }

    /// Forgets writes that are too old, by this replica's own clock.
    pub fn forget_old_marks(&mut self, now: Instant) {
        self.table.forget_old_marks(now);
        if let Some(unsure) = &mut self.unsure {
            unsure.0.retain(|(since, _)| now.since(*since) < UNSURE_FOR);
        }
        self.unsure.take_if(|unsure| unsure.0.is_empty());
    }

    /// Answers a write that was ordered before with its first answer. Returns false if this one isn't known.
    pub(super) fn maybe_replay(&mut self, request: RequestId, once: &Once, out: &mut Vec<Output>) -> bool {
        if !self.is_serving() {
            return false;
        }
        let Some((known, is_pending)) = self.find_done(once) else { return self.maybe_admit_doubt(request, once, out) };
        let copies = self.record.in_sync.len() as u8;
        let result = if known.marked.once.request == once.request {
            Ok(Response::Replayed { version: known.version, done: known.marked.done, copies })
        } else {
            Err(Error::IdempotencyMismatch)
        };
        self.refuse(request, result, is_pending, out);
        true
    }

    /// Answers that the outcome is unknown, if the write may have happened before this copy became primary. Executing
    /// it could do it twice.
    fn maybe_admit_doubt(&self, request: RequestId, once: &Once, out: &mut Vec<Output>) -> bool {
        let is_unsure = self.unsure.iter().flat_map(|unsure| &unsure.0).any(|(_, key)| *key == once.key);
        if is_unsure {
            let detail = "the copies that knew whether an earlier attempt was done are gone".to_owned();
            out.push(Output::Reply { request, result: Err(Error::OutcomeUnknown(detail)) });
        }
        is_unsure
    }

    /// The write with this idempotency key, and whether it is still uncommitted.
    fn find_done(&self, once: &Once) -> Option<(Remembered, bool)> {
        if let Some(known) = self.table.recent().and_then(|recent| recent.find(once)) {
            return Some((known, false));
        }
        let effect = &self.tail.entry(*self.primary.as_ref()?.pending_marks.get(&once.key)?)?.effect;
        effect.marked().map(|marked| (Remembered { marked, version: effect.version() }, true))
    }
}
