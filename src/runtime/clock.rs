//! The clock of a process.

use std::time::{SystemTime, UNIX_EPOCH};

use jumpgate_types::base::Instant;
use rustix::time::{ClockId, clock_gettime};

/// CLOCK_BOOTTIME, counted from the creation of this value.
///
/// It continues while the machine is suspended, because leases must expire meanwhile. With a clock that stops, a node
/// could wake up and answer reads with data that is hours old.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start_ns: u64,
}

impl Clock {
    /// A clock that begins at [`Instant::ZERO`].
    #[must_use]
    pub fn start() -> Self {
        Self { start_ns: boot_ns() }
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> Instant {
        Instant(boot_ns() - self.start_ns)
    }
}

/// The time of day.
pub(crate) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

fn boot_ns() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    // Both parts of the time since boot are positive.
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
