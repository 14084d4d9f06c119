//! How long a turn may take.
//!
//! A turn's thread counts processor time, so a busy machine doesn't shorten the turn. The limit by the clock only
//! matters on a machine that stands still.
//!
//! A script that runs out of time has kept its partition's writers waiting for nothing. So for a while that partition's
//! scripts get less time, and less again after each further overrun. That limits the harm of endless scripts without
//! knowing which client sends them.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{Instant, PartitionId};

/// The time for a turn of commands: enough to sort or add a million members.
pub const COMMAND_TIME_MAX: Duration = Duration::from_secs(5);
/// The time for a script below level 4, and after a script in the same partition has run out of time.
pub(super) const SHORT_SCRIPT_TIME: Duration = Duration::from_millis(500);
/// The least time for a script, however many scripts have run out of time.
const SCRIPT_TIME_MIN: Duration = Duration::from_millis(50);
/// How long scripts get less time after the first overrun. Later overruns don't prolong this, or a long script that is
/// sent again and again would never get its full time back.
const SHORT_FOR: Duration = Duration::from_secs(60);
/// A turn gets this much more time for each key that it uses, for up to [`KEYS_MAX`] keys.
const TIME_PER_KEY: Duration = Duration::from_micros(10);
const KEYS_MAX: u32 = 1 << 20;
/// By the clock a turn may take this many times its processor time.
pub(super) const CLOCK_FACTOR: u32 = 3;

/// The time of a turn that began with `time`, and has used so many `keys`. A short `time` grows less with each key, or
/// an endless script could earn more time than it spends.
pub(super) fn with_keys(time: Duration, keys: u32) -> Duration {
    time + (TIME_PER_KEY * keys.min(KEYS_MAX)).mul_f64(time.div_duration_f64(COMMAND_TIME_MAX).min(1.0))
}

/// The partitions whose scripts get less time: until when, and how much.
#[derive(Debug, Default)]
pub(super) struct Overruns(BTreeMap<PartitionId, (Instant, Duration)>);

impl Overruns {
    /// The time for a script, if the setting is `usual`.
    pub(super) fn script_time(&self, now: Instant, partition: PartitionId, usual: Duration) -> Duration {
        self.0.get(&partition).filter(|(until, _)| now < *until).map_or(usual, |(_, time)| usual.min(*time))
    }

    /// Notes that a script has run out of time.
    pub(super) fn note(&mut self, now: Instant, partition: PartitionId) {
        self.0.retain(|_, (until, _)| now < *until);
        let halve = |(_, time): &mut (Instant, Duration)| *time = (*time / 2).max(SCRIPT_TIME_MIN);
        self.0.entry(partition).and_modify(halve).or_insert((now + SHORT_FOR, SHORT_SCRIPT_TIME));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_at_most_triple_the_time_of_a_turn() {
        let most = |ms| with_keys(Duration::from_millis(ms), u32::MAX).as_millis();
        assert_eq!([50, 5000, 30_000].map(most), [154, 15_485, 40_485]);
    }

    #[test]
    fn endless_scripts_get_ever_less_time_in_their_partition_for_one_minute() {
        let mut overruns = Overruns::default();
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let ms = |overruns: &Overruns, second, partition| {
            overruns.script_time(at(second), PartitionId(partition), COMMAND_TIME_MAX).as_millis()
        };
        for (second, expected) in [(0, 500), (10, 250), (20, 125), (30, 62), (40, 50), (59, 50)] {
            overruns.note(at(second), PartitionId(1));
            assert_eq!((ms(&overruns, second, 1), ms(&overruns, second, 2)), (expected, 5000));
        }
        assert_eq!(ms(&overruns, 60, 1), 5000);
    }
}
