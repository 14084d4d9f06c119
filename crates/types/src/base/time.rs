//! Time, passed in by the caller.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

/// A moment on the monotonic clock of one process, in nanoseconds. Instants of two processes can't be compared. Only
/// the caller of a core reads the clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(pub u64);

impl Instant {
    /// The start of the clock.
    pub const ZERO: Self = Self(0);
    /// A moment that never comes.
    pub const FAR: Self = Self(u64::MAX);

    /// The time since `earlier`, or zero if this isn't later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

const NANOS_PER_MS: u64 = 1_000_000;
/// Nanoseconds in 64 bits last 584 years, but Redis takes expiries of 292 million. So from this value on, which is 285 years,
/// an expiry counts whole milliseconds.
const COARSE_FROM: u64 = 9_000_000_000_000_000_000;

/// The expiries of keys. They are ordered like other instants, but only these methods may calculate with them.
impl Instant {
    /// The expiry of a key that has `ttl_ms` to live at this moment.
    #[must_use]
    #[inline]
    pub fn expiry_after(self, ttl_ms: u64) -> Self {
        Self::expiry_at(u128::from(self.0) + u128::from(ttl_ms) * u128::from(NANOS_PER_MS))
    }

    /// The expiry at so many nanoseconds of the clock.
    #[must_use]
    #[inline]
    pub fn expiry_at(nanos: u128) -> Self {
        let Some(beyond) = nanos.checked_sub(COARSE_FROM.into()) else { return Self(nanos as u64) };
        Self(u64::try_from(beyond / u128::from(NANOS_PER_MS)).map_or(u64::MAX, |ms| ms.saturating_add(COARSE_FROM)))
    }

    /// The nanoseconds of the clock at this expiry.
    #[must_use]
    #[inline]
    pub fn expiry_nanos(self) -> u128 {
        u128::from(self.0) + u128::from(self.0.saturating_sub(COARSE_FROM)) * u128::from(NANOS_PER_MS - 1)
    }

    /// The milliseconds from `now` to this expiry, rounded up so that no copy drops a key early.
    #[must_use]
    #[inline]
    pub const fn ttl_ms(self, now: Self) -> u64 {
        let coarse_ms = self.0.saturating_sub(COARSE_FROM);
        (self.0 - coarse_ms).saturating_sub(now.0).div_ceil(NANOS_PER_MS) + coarse_ms
    }

    /// This expiry, moved `ms` earlier.
    #[must_use]
    #[inline]
    pub fn expiry_less(self, ms: u64) -> Self {
        Self::expiry_at(self.expiry_nanos().saturating_sub(u128::from(ms) * u128::from(NANOS_PER_MS)))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    /// Saturates at [`Instant::FAR`].
    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    /// Saturates at the start of the clock.
    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl fmt::Display for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}s", self.0 / 1_000_000_000, self.0 / 1_000 % 1_000_000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::TTL_MS_MAX;

    #[test]
    fn every_time_to_live_is_kept_to_the_millisecond_and_in_order() {
        let (now, coarse_ms) = (Instant(5_123_456_789), COARSE_FROM / NANOS_PER_MS);
        let times = [1, 60_000, coarse_ms - 5124, coarse_ms - 5122, coarse_ms, 33_197_904_000_000, TTL_MS_MAX];
        let expiries = times.map(|ttl_ms| now.expiry_after(ttl_ms));
        assert!(expiries.is_sorted_by(|one, next| one < next), "{expiries:?}");
        for (ttl_ms, expiry) in times.into_iter().zip(expiries) {
            assert_eq!((expiry.ttl_ms(now), expiry.ttl_ms(now + Duration::from_millis(1))), (ttl_ms, ttl_ms - 1));
            assert_eq!(expiry.expiry_less(ttl_ms).expiry_after(ttl_ms), expiry);
        }
    }
}
