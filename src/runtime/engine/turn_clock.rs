//! Measures the time limit of a turn: a script or long command that runs outside of the shard's lock.
//!
//! The limit is in processor time of the thread. Reading that clock needs a system call, so short turns never do.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use jumpgate_core::node::Turn;
use jumpgate_lua::TimeSource;
use rustix::time::{ClockId, clock_gettime};

/// The first part of a turn counts as processor time without being measured.
const UNMEASURED: Duration = Duration::from_millis(5);
/// The time limit once a run's first step is over. A step that exceeds it is sent again as the first step of a new run,
/// so little work is lost.
const FURTHER_STEP_TIME: Duration = Duration::from_millis(100);

/// The clock of one thread. Only that thread's draft and interpreter read it.
#[derive(Debug, Default)]
pub(super) struct TurnClock(Mutex<Option<Running>>);

#[derive(Debug)]
struct Running {
    turn: Turn,
    begun: Instant,
    /// The thread's processor time when it was first read in this turn.
    first_reading: Option<Duration>,
    keys: u32,
    is_further_step: bool,
}

impl TurnClock {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    /// Starts timing `turn`. `None` stops the clock.
    pub(super) fn set(&self, turn: Option<&Turn>) {
        let begin = |turn: &Turn| Running {
            turn: turn.clone(),
            begun: Instant::now(),
            first_reading: None,
            keys: 0,
            is_further_step: false,
        };
        *self.lock() = turn.map(begin);
    }

    /// Notes that the turn has used a further key, which gives it more time.
    pub(super) fn note_key(&self) {
        self.lock().iter_mut().for_each(|running| running.keys = running.keys.saturating_add(1));
    }

    /// Notes that the turn's first step is over. Returns the wall-clock time since the turn began.
    pub(super) fn note_further_step(&self) -> Duration {
        self.lock().as_mut().map_or(Duration::ZERO, |running| {
            running.is_further_step = true;
            running.begun.elapsed()
        })
    }

    /// The turn's total limit of processor time.
    pub(super) fn time_max(&self) -> Duration {
        self.lock().as_ref().map_or(Duration::ZERO, |running| running.limits().0)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Running>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn limits(&self) -> (Duration, Duration) {
        let (time, by_clock) = self.turn.time_max(self.keys);
        (if self.is_further_step { time.min(FURTHER_STEP_TIME) } else { time }, by_clock)
    }
}

impl TimeSource for TurnClock {
    fn time_left(&self) -> Duration {
        let mut running = self.lock();
        let Some(running) = running.as_mut() else { return Duration::ZERO };
        let (elapsed, (time, by_clock)) = (running.begun.elapsed(), running.limits());
        if elapsed < UNMEASURED {
            return UNMEASURED - elapsed;
        }
        let reading = processor_time();
        let used = UNMEASURED + reading.saturating_sub(*running.first_reading.get_or_insert(reading));
        time.saturating_sub(used).min(by_clock.saturating_sub(elapsed))
    }
}

/// The processor time of this thread.
pub(super) fn processor_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}
