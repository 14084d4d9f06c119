//! The counters of `INFO`. `CONFIG RESETSTAT` only notes their current values as a baseline, because the counters of
//! `/metrics` must never decrease.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::shared::Shared;
use crate::telemetry::redis::CommandCounts;
use crate::telemetry::traffic::Route;

/// The counters of one node, at both ports.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// By their names in the section `Stats`.
    pub(super) stats: Vec<(&'static str, u64)>,
    pub(super) commands: BTreeMap<&'static str, CommandCounts>,
    pub(super) errors: BTreeMap<String, u64>,
}

/// Where the counters stood at the last reset.
#[derive(Debug, Default)]
pub(super) struct Statistics(Mutex<Counts>);

impl Statistics {
    /// Lets all counters begin at zero again.
    pub(super) fn reset(&self, shared: &Shared) {
        let counts = Counts::since_start(shared);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = counts;
    }

    /// What was counted since the last reset.
    pub(super) fn counts(&self, shared: &Shared) -> Counts {
        let mut counts = Counts::since_start(shared);
        counts.subtract(&self.0.lock().unwrap_or_else(PoisonError::into_inner));
        counts
    }
}

/// The commands that this node has answered since its start.
pub(super) fn commands_processed(shared: &Shared) -> u64 {
    let traffic = &shared.options.traffic;
    let answered = |route| traffic.latencies(route, false).count() + traffic.latencies(route, true).count();
    answered(Route::Redis) + answered(Route::RedisOther)
}

impl Counts {
    fn since_start(shared: &Shared) -> Self {
        let (traffic, usage) = (&shared.options.traffic, shared.core.usage());
        let (lookups, errors) = (traffic.redis.lookups(), traffic.redis.errors());
        let stats = vec![
            ("total_connections_received", traffic.connections_accepted.value()),
            ("total_commands_processed", commands_processed(shared)),
            ("total_net_input_bytes", traffic.redis.bytes()[0]),
            ("total_net_output_bytes", traffic.redis.bytes()[1]),
            ("rejected_connections", traffic.connections_refused.value()),
            ("expired_keys", usage.expired_keys),
            ("evicted_keys", usage.evicted_keys),
            ("keyspace_hits", lookups.hits),
            ("keyspace_misses", lookups.misses),
            ("total_error_replies", errors.values().sum()),
        ];
        Self { stats, commands: traffic.redis.commands().collect(), errors }
    }

    fn subtract(&mut self, before: &Self) {
        for ((_, count), (_, before)) in self.stats.iter_mut().zip(&before.stats) {
            *count = count.saturating_sub(*before);
        }
        self.commands.retain(|name, counts| {
            let before = before.commands.get(name).copied().unwrap_or_default();
            *counts = CommandCounts {
                calls: counts.calls.saturating_sub(before.calls),
                took_ns: counts.took_ns.saturating_sub(before.took_ns),
                failed: counts.failed.saturating_sub(before.failed),
                rejected: counts.rejected.saturating_sub(before.rejected),
            };
            counts.calls + counts.rejected > 0
        });
        self.errors.retain(|code, count| {
            *count = count.saturating_sub(before.errors.get(code).copied().unwrap_or(0));
            *count > 0
        });
    }
}
