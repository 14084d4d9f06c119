//! A time limit for waits that follow each other, and that nearly always end in time.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use tokio::task::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// A timer that stays set between waits. Setting and cancelling one for each command would cost a tenth of a `GET`. This
/// one rings at the limit of some earlier wait, and only then is it moved.
#[derive(Default)]
pub(crate) struct Alarm(Option<(Pin<Box<Sleep>>, Waker)>);

impl Alarm {
    /// The result of `future`; `None` if it has none at `ends`.
    pub(crate) fn until<F: Future + Unpin>(
        &mut self,
        ends: Instant,
        mut future: F,
    ) -> impl Future<Output = Option<F::Output>> + Unpin {
        poll_fn(move |context| match Pin::new(&mut future).poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => self.poll(ends, context).map(|()| None),
        })
    }

    fn poll(&mut self, ends: Instant, context: &mut Context<'_>) -> Poll<()> {
        if let Some((timer, waker)) = &self.0
            && timer.deadline() <= ends
            && !timer.is_elapsed()
            && waker.will_wake(context.waker())
        {
            return Poll::Pending;
        }
        let (timer, _) = self.0.insert((Box::pin(sleep_until(ends)), context.waker().clone()));
        // A timer that is polled without tokio's budget wouldn't be set.
        pin!(unconstrained(timer)).poll(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_wait_ends_at_its_own_limit_whatever_the_alarm_was_set_for() {
        let mut alarm = Alarm::default();
        // The limit and the duration of each wait, in milliseconds.
        for (limit, takes) in [(100, 10), (100, 95), (100, 500), (300, 1), (20, 50), (20, 19)] {
            let begun = Instant::now();
            let ended =
                alarm.until(begun + Duration::from_millis(limit), pin!(sleep(Duration::from_millis(takes)))).await;
            assert_eq!((ended.is_some(), begun.elapsed()), (takes < limit, Duration::from_millis(limit.min(takes))));
        }
    }
}
