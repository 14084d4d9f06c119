//! When records were used last, for eviction.
//!
//! Each record has four bytes for its last use. A write counts as a use, and a record's version is the time of its
//! write, so only reads have to be noted.

use std::time::Duration;

/// The moment of a use, on a coarse clock that has steps of 16 ms and wraps every two years.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastUse(pub(super) u32);

/// A step is 2¹⁴ microseconds.
const STEP_BITS: u32 = 14;
/// How far another node's clock may be ahead: a day and a half.
const AHEAD_MAX: u32 = 1 << 23;

impl LastUse {
    /// The moment with this Unix time in microseconds. Versions of records are such times.
    #[must_use]
    pub const fn at(unix_micros: u64) -> Self {
        Self((unix_micros >> STEP_BITS) as u32)
    }

    /// The Unix time in microseconds at which this step began, if that is within a year of `unix_micros`.
    #[must_use]
    pub const fn unix_micros_near(self, unix_micros: u64) -> u64 {
        let ahead = self.0.wrapping_sub(Self::at(unix_micros).0) as i32;
        (unix_micros >> STEP_BITS).saturating_add_signed(ahead as i64) << STEP_BITS
    }

    /// The number of steps in `time`.
    #[must_use]
    pub fn steps_in(time: Duration) -> u32 {
        u32::try_from(time.as_micros() >> STEP_BITS).unwrap_or(u32::MAX)
    }

    /// The steps from here to `now`. A moment in the future, by another node's clock, counts as now.
    #[must_use]
    pub const fn steps_until(self, now: Self) -> u32 {
        let steps = now.0.wrapping_sub(self.0);
        if steps > u32::MAX - AHEAD_MAX { 0 } else { steps }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_counted_across_the_end_of_the_clock_and_never_into_the_future() {
        let end = LastUse(u32::MAX - 1);
        assert_eq!(end.steps_until(LastUse(3)), 5);
        assert_eq!(LastUse(3).steps_until(end), 0, "another node's clock is ahead");
        let (before, after) = (LastUse::at(1_800_000_000_000_000), LastUse::at(1_800_000_001_000_000));
        assert!((60..=62).contains(&before.steps_until(after)), "a second has 61 steps");
    }

    #[test]
    fn a_use_has_one_unix_time_before_and_after_the_end_of_the_clock() {
        let end = 26 << (32 + STEP_BITS);
        for used in [end - (5 << STEP_BITS), end + (5 << STEP_BITS)] {
            for now in [end - 1_000_000, end + 1_000_000] {
                assert_eq!(LastUse::at(used).unix_micros_near(now), used);
            }
        }
    }
}
