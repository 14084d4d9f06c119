//! Removes the expired fields of hashes that no client asks for, by runs of the primary's own.
//!
//! A draft removes those that it meets. If its run should only read, it gets an idempotency key of the same series here, and its
//! reply waits for the commit.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_commands::internal::expire_step;
use jumpgate_types::api::{Idempotency, Key, Operation};
use jumpgate_types::base::Instant;
use jumpgate_types::redis::{Access, Protocol, Run};

use super::{ShardCore, Work};

/// The least time between two looks. The most is for a time of day that is set meanwhile.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The hashes in one run.
const HASHES_MAX: usize = 256;

/// What a shard knows of the expiring fields in the partitions that it leads.
#[derive(Debug)]
pub(super) struct FieldExpiry {
    /// The indices of the partitions that may have any.
    partitions: BTreeSet<usize>,
    pub(super) look_at: Instant,
    /// The id under which it writes, as if it were a gateway, and the number of its last run.
    last_run: Option<(u64, u64)>,
}

impl Default for FieldExpiry {
    fn default() -> Self {
        Self { partitions: BTreeSet::new(), look_at: Instant::FAR, last_run: None }
    }
}

impl ShardCore {
    /// The replica at `index` has applied effects, or has begun to serve.
    #[inline]
    pub(super) fn note_expiring_fields(&mut self, now: Instant, index: usize) {
        let Some(replica) = self.replicas.get(index) else { return };
        let earliest = replica.table().expiring_hashes().filter_map(|hashes| Some(hashes.first()?.0)).min();
        if let Some(deadline) = earliest.filter(|_| replica.is_primary()) {
            let left = Duration::from_millis(deadline.saturating_sub(self.runs.clock(now).unix_micros / 1000));
            self.field_expiry.partitions.insert(index);
            self.field_expiry.look_at = self.field_expiry.look_at.min(now + left.clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    /// Removes the expired fields of all partitions that this shard leads, and sets the time of the next look.
    pub(super) fn look_at_fields(&mut self, now: Instant) {
        self.field_expiry.look_at = Instant::FAR;
        for index in std::mem::take(&mut self.field_expiry.partitions) {
            self.note_expiring_fields(now, index);
            self.remove_expired_fields(now, index);
        }
    }

    /// Begins a run for each key space of the replica at `index` that has expired fields.
    pub(super) fn remove_expired_fields(&mut self, now: Instant, index: usize) {
        let now_ms = self.runs.clock(now).unix_micros / 1000;
        // Otherwise runs would pile up.
        let is_free = now < self.lease_until && !self.runs.is_held(self.partition(index));
        let Some(replica) = self.replicas.get(index).filter(|it| is_free && it.may_order()) else { return };
        let due = |hashes: &BTreeSet<(u64, Key)>| -> Vec<Key> {
            hashes.iter().take_while(|(at, _)| *at <= now_ms).take(HASHES_MAX).map(|(_, key)| key.clone()).collect()
        };
        for keys in replica.table().expiring_hashes().map(due).collect::<Vec<_>>() {
            let Some(key) = keys.first().cloned() else { continue };
            let ((once, settled), steps) = (self.next_expiry_run(), keys.iter().map(expire_step).collect());
            self.execute_own(
                now,
                Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled },
                once,
            );
        }
    }

    /// The idempotency key of the next run that removes fields, and its number. Nobody asks for the replies of earlier ones.
    pub(super) fn next_expiry_run(&mut self) -> (Idempotency, u64) {
        // Ids with the highest bits set are those of patient clients.
        let (id, number) = self.field_expiry.last_run.unwrap_or_else(|| (self.random_bits() >> 1, 0));
        self.field_expiry.last_run = Some((id, number + 1));
        (Idempotency::of_gateway(id, number + 1), number + 1)
    }
}

/// Whether `work` is one of the primary's own runs that remove fields.
pub(super) fn removes_fields(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if run.steps.first() == Some(&expire_step(&run.key)))
}
