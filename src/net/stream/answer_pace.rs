//! How fast the answers to reads leave for one peer, and so whether a further one would arrive in time.
//!
//! Without this a slow link would be full of answers whose clients have given up.

use std::time::{Duration, Instant};

/// The speed is measured over at least this time. A queue that empties sooner has refused nothing.
const MEASURED_FOR: Duration = Duration::from_millis(250);

/// The answers in one queue.
#[derive(Debug, Default)]
pub(super) struct AnswerPace {
    queued_bytes: usize,
    /// The start of the current measurement, and the bytes that have left since. `None` while the queue is empty.
    measuring: Option<(Instant, usize)>,
    /// `None` until the queue has been in use for a whole measurement.
    bytes_per_second: Option<f64>,
    /// When the last receiver gives up.
    awaited_until: Option<Instant>,
}

impl AnswerPace {
    /// Whether a further answer would begin to leave within half of `time_left`. The rest is for the answer itself and
    /// for the buffers of the sockets.
    pub(super) fn is_in_time(&self, time_left: Duration) -> bool {
        self.bytes_per_second.is_none_or(|speed| self.queued_bytes as f64 <= speed * time_left.as_secs_f64() / 2.0)
    }

    pub(super) fn are_all_late(&self, now: Instant) -> bool {
        self.awaited_until.is_some_and(|until| until <= now)
    }

    pub(super) fn on_queued(&mut self, now: Instant, bytes: usize, time_left: Duration) {
        self.queued_bytes += bytes;
        self.measuring.get_or_insert((now, 0));
        self.awaited_until = self.awaited_until.max(Some(now + time_left));
    }

    pub(super) fn on_taken(&mut self, now: Instant, bytes: usize) {
        if let Some((since, taken_bytes)) = &mut self.measuring {
            if now - *since >= MEASURED_FOR {
                self.bytes_per_second = Some(*taken_bytes as f64 / (now - *since).as_secs_f64());
                (*since, *taken_bytes) = (now, 0);
            }
            *taken_bytes += bytes;
        }
        self.set_queued_bytes(self.queued_bytes - bytes);
    }

    /// An empty queue forgets its speed.
    pub(super) fn set_queued_bytes(&mut self, bytes: usize) {
        self.queued_bytes = bytes;
        if bytes == 0 {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_refuses_what_would_be_late_until_it_has_left() {
        let (mut pace, begun, second) = (AnswerPace::default(), Instant::now(), Duration::from_secs(1));
        pace.on_queued(begun, 40_000, second);
        // 25,000 bytes leave in a second.
        let mut send_up_to = |taken: std::ops::Range<u32>| {
            for nth in taken {
                pace.on_taken(begun + second * nth / 25, 1000);
            }
            [pace.is_in_time(second), pace.is_in_time(3 * second)]
        };
        assert_eq!(send_up_to(0..5), [true, true], "a fast link would have sent the rest");
        assert_eq!(send_up_to(5..10), [false, true]);
        assert_eq!(send_up_to(10..28), [true, true]);
        assert!(!pace.are_all_late(begun + second / 2) && pace.are_all_late(begun + second));
    }
}
