//! Removes the expired fields of hashes that no client asks for. The primary does this with runs that it makes itself.
//!
//! A client's run also removes the expired fields that it meets. If that run was sent as a read, it has no idempotency key,
//! so it gets the next key of the primary's own series, and its reply waits for the commit.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_commands::internal::expire_step;
use jumpgate_types::api::{Idempotency, Key, Operation};
use jumpgate_types::base::Instant;
use jumpgate_types::redis::{Access, Protocol, Run};

use super::ShardCore;
use super::context::Context;
use super::in_flight::Work;
use super::replicas::Replicas;

/// The limits of the pause between two looks for expired fields. The upper limit matters if the system's clock is set
/// meanwhile.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The most hashes in one run.
const HASHES_MAX: usize = 256;

/// What a shard knows of the expiring fields in the partitions that it leads.
#[derive(Debug)]
pub(super) struct FieldExpiry {
    /// The indices of the partitions that may have expiring fields.
    partitions: BTreeSet<usize>,
    look_at: Instant,
    /// The gateway id under which the shard sends its own runs, and the number of the last such run.
    last_run: Option<(u64, u64)>,
}

impl Default for FieldExpiry {
    fn default() -> Self {
        Self { partitions: BTreeSet::new(), look_at: Instant::FAR, last_run: None }
    }
}

impl FieldExpiry {
    pub(super) const fn due_at(&self) -> Instant {
        self.look_at
    }

    /// Schedules a look at the replica at `index` if it is a primary with expiring fields. Call this when it has applied
    /// effects or begun to serve.
    #[inline]
    pub(super) fn note(&mut self, now: Instant, index: usize, context: &Context, replicas: &Replicas) {
        let Some(replica) = replicas.get(index) else { return };
        let earliest = replica.table().expiring_hashes().filter_map(|hashes| Some(hashes.first()?.0)).min();
        if let Some(deadline) = earliest.filter(|_| replica.is_primary()) {
            let left = Duration::from_millis(deadline.saturating_sub(context.run_clock(now).unix_micros / 1000));
            self.partitions.insert(index);
            self.look_at = self.look_at.min(now + left.clamp(PAUSE_MIN, PAUSE_MAX));
        }
    }

    /// Takes the partitions to look at. Each is forgotten unless it is [noted](Self::note) again.
    fn take_partitions(&mut self) -> BTreeSet<usize> {
        self.look_at = Instant::FAR;
        std::mem::take(&mut self.partitions)
    }

    /// The idempotency key and the number of the next run that removes fields. Nobody asks for the replies of earlier runs.
    pub(super) fn next_run(&mut self, random_bits: impl FnOnce() -> u64) -> (Idempotency, u64) {
        // The highest bit stays clear, because ids with the highest bits set belong to patient clients.
        let (id, number) = self.last_run.unwrap_or_else(|| (random_bits() >> 1, 0));
        self.last_run = Some((id, number + 1));
        (Idempotency::of_gateway(id, number + 1), number + 1)
    }
}

impl ShardCore {
    /// Removes the expired fields of all partitions that this shard leads, and schedules the next look.
    pub(super) fn remove_all_expired_fields(&mut self, now: Instant) {
        for index in self.field_expiry.take_partitions() {
            self.field_expiry.note(now, index, &self.context, &self.replicas);
            self.remove_expired_fields(now, index);
        }
    }

    /// Begins a run for each key space of the replica at `index` that has expired fields.
    pub(super) fn remove_expired_fields(&mut self, now: Instant, index: usize) {
        let now_ms = self.context.run_clock(now).unix_micros / 1000;
        // Without a lease or during a turn, the runs would only wait and pile up.
        let is_free = self.context.has_lease(now) && !self.turns.is_taken(self.replicas.partition_at(index));
        let Some(replica) = self.replicas.get(index).filter(|replica| is_free && replica.may_order()) else { return };
        let due = |hashes: &BTreeSet<(u64, Key)>| -> Vec<Key> {
            hashes.iter().take_while(|(at, _)| *at <= now_ms).take(HASHES_MAX).map(|(_, key)| key.clone()).collect()
        };
        for keys in replica.table().expiring_hashes().map(due).collect::<Vec<_>>() {
            let Some(key) = keys.first().cloned() else { continue };
            let (once, settled) = self.field_expiry.next_run(|| self.cursors.random_bits());
            let steps = keys.iter().map(expire_step).collect();
            self.execute_own(
                now,
                Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled },
                once,
            );
        }
    }
}

/// Whether `work` is one of the primary's own runs that remove fields.
pub(super) fn removes_fields(work: &Work) -> bool {
    matches!(&work.request.operation, Operation::Run(_, run) if run.steps.first() == Some(&expire_step(&run.key)))
}
