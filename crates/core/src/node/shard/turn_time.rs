//! How long a turn may take.
//!
//! Its thread counts processor time, so a busy machine costs it nothing. The clock only bounds a machine that stands still.
//!
//! A script that has used up its time has kept its partition's writers waiting for nothing. So for a while that partition's
//! scripts get less, and less again with each that runs out. That bounds endless scripts without knowing their clients.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{Instant, PartitionId};

/// The time for a turn of commands: enough to sort or add a million members.
pub const COMMAND_TIME_MAX: Duration = Duration::from_secs(5);
/// The time for a script below level 4, and after one has run out of time.
pub(super) const SHORT_SCRIPT_TIME: Duration = Duration::from_millis(500);
/// Scripts get no less, however many have run out.
const SCRIPT_TIME_MIN: Duration = Duration::from_millis(50);
/// For so long after the first one, scripts get less time. Later ones don't prolong that, or a long script that is sent again and
/// again would never get its time back.
const SHORT_FOR: Duration = Duration::from_secs(60);
/// A turn gets this much more for each key that it uses, up to a million.
const TIME_PER_KEY: Duration = Duration::from_micros(10);
const KEYS_MAX: u32 = 1 << 20;
/// By the clock a turn may take this many times its processor time.
pub(super) const CLOCK_FACTOR: u32 = 3;

/// The time of a turn that began with `time`, and has used so many `keys`. A short time grows less, or an endless script could
/// earn more than it spends.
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
        let (mut overruns, at) = (Overruns::default(), |seconds| Instant::ZERO + Duration::from_secs(seconds));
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
