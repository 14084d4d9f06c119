//! A paused clock for tests of time-outs over real sockets.
//!
//! `start_paused` doesn't suit such tests: whenever all tasks wait, even for bytes that are on their way, tokio jumps
//! to the next timer, and a time-out fires too early. Here the clock moves in small steps, and the runtime polls its
//! sockets between two steps. A machine that stalls moves the clock no further than a fast one.

use std::time::Duration;

use tokio::task::{JoinHandle, spawn_blocking};

/// A request and its answer take a few steps, so a time-out that must not fire should be a second or more.
const STEP: Duration = Duration::from_millis(20);
/// The real time for each step, in which the kernel delivers what was sent.
const REAL_STEP: Duration = Duration::from_millis(1);

/// While this value exists, the clock of the test's runtime runs up to twenty times as fast as the real one.
/// Both ends of a connection must run on that runtime, and read `tokio::time::Instant`.
pub(crate) struct FastClock(JoinHandle<()>);

impl FastClock {
    #[must_use]
    pub(crate) fn start() -> Self {
        tokio::time::pause();
        Self(tokio::spawn(async {
            loop {
                // Tokio doesn't move a paused clock by itself while a blocking task runs.
                let _ = spawn_blocking(|| std::thread::sleep(REAL_STEP)).await;
                tokio::time::advance(STEP).await;
            }
        }))
    }
}

impl Drop for FastClock {
    fn drop(&mut self) {
        self.0.abort();
        tokio::time::resume();
    }
}
