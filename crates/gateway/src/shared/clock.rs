//! The clocks of the gateway.

use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use jumpgate_types::base::Instant;
use tokio::time::Instant as Moment;

/// The monotonic clock of this process.
pub(crate) fn now() -> Instant {
    at(Moment::now())
}

/// What [`now`] has returned at `moment`.
#[inline]
pub(crate) fn at(moment: Moment) -> Instant {
    // All runtimes share the start, so it is read from the real clock: a test may have moved that of its own runtime.
    static BEGUN: LazyLock<Moment> = LazyLock::new(|| std::time::Instant::now().into());
    Instant::ZERO + moment.saturating_duration_since(*BEGUN)
}

/// The time of day in milliseconds since 1970.
pub(crate) fn millis_now() -> u64 {
    micros_now() / 1000
}

/// The time of day in microseconds since 1970.
pub(crate) fn micros_now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}
