//! The recent past of some counters, for the fields of `INFO` that are rates, or count from a moment.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::statistics::commands_processed;
use crate::shared::Shared;

const SAMPLED_EVERY: Duration = Duration::from_millis(500);
/// The samples of one minute.
const SAMPLES_MAX: usize = 120;
/// A rate is the average over this time, or a little more. Redis takes 1.6 s.
const RATE_OVER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    /// Commands, input bytes and output bytes.
    traffic: [u64; 3],
    changes: u64,
}

impl Sample {
    fn now(shared: &Shared) -> Self {
        let [input, output] = shared.options.traffic.redis.bytes();
        // Only a journal needs the changes of the past.
        let changes = if journal_behind(shared).is_some() { shared.core.changes() } else { 0 };
        Self { at: Instant::now(), traffic: [commands_processed(shared), input, output], changes }
    }
}

/// The samples of one gateway.
#[derive(Debug, Default)]
pub(super) struct CounterSamples(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The newest first.
    samples: VecDeque<Sample>,
    /// The changes that a disk is known to have.
    saved_changes: u64,
}

impl CounterSamples {
    pub(super) fn add_if_due(&self, shared: &Shared) {
        if self.lock().samples.front().is_some_and(|newest| newest.at.elapsed() < SAMPLED_EVERY) {
            return;
        }
        let sample = Sample::now(shared);
        let behind = journal_behind(shared);
        let mut state = self.lock();
        state.samples.truncate(SAMPLES_MAX - 1);
        state.samples.push_front(sample);
        if let Some(saved) = behind.and_then(|behind| state.older_than(behind)) {
            state.saved_changes = saved.changes;
        }
    }

    /// The commands, input bytes and output bytes of a second.
    pub(super) fn rates(&self, shared: &Shared) -> [f64; 3] {
        let now = Sample::now(shared);
        let state = self.lock();
        let earlier = state.older_than(RATE_OVER).or_else(|| state.samples.back().copied()).unwrap_or(now);
        let seconds = now.at.duration_since(earlier.at).max(RATE_OVER).as_secs_f64();
        std::array::from_fn(|nth| now.traffic[nth].saturating_sub(earlier.traffic[nth]) as f64 / seconds)
    }

    /// The changes of this node's copies that no disk is known to have. Without a journal those are all.
    pub(super) fn unsaved_changes(&self, shared: &Shared) -> u64 {
        shared.core.changes().saturating_sub(self.lock().saved_changes)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// The newest sample with at least this `age`.
    fn older_than(&self, age: Duration) -> Option<Sample> {
        self.samples.iter().find(|sample| sample.at.elapsed() >= age).copied()
    }
}

/// The age from which on every write is on a disk.
fn journal_behind(shared: &Shared) -> Option<Duration> {
    shared.core.journal().behind_ms.first().copied().map(Duration::from_millis)
}
