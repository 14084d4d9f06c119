//! Lets a busy task wait for something that rarely happens, such as a shutdown.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls its future only after that has asked for it. Polling a cancellation token takes a lock that all connections share.
///
/// Once the event has happened, each further poll is ready.
pub struct RareEvent<F> {
    future: Option<Pin<Box<F>>>,
    signal: Option<Arc<Signal>>,
}

/// The waker of one poll.
struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<F: Future<Output = ()>> RareEvent<F> {
    /// The event that `future` waits for.
    pub fn new(future: F) -> Self {
        Self { future: Some(Box::pin(future)), signal: None }
    }

    #[cold]
    fn poll_future(&mut self, task: &Waker) -> Poll<()> {
        let Some(future) = &mut self.future else { return Poll::Ready(()) };
        let signal = self.signal.insert(Arc::new(Signal { is_woken: AtomicBool::new(false), task: task.clone() }));
        let polled = future.as_mut().poll(&mut Context::from_waker(&Waker::from(Arc::clone(signal))));
        polled.map(|()| (self.future, self.signal) = (None, None))
    }
}

impl<F: Future<Output = ()>> Future for RareEvent<F> {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match &self.signal {
            Some(signal) if !signal.is_woken.load(Ordering::Acquire) && signal.task.will_wake(context.waker()) => {
                Poll::Pending
            }
            _ => self.poll_future(context.waker()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::poll_fn;
    use std::pin::pin;

    use tokio_util::sync::CancellationToken;

    use super::*;

    #[test]
    fn the_future_is_polled_only_for_a_wake_up_or_another_task() {
        let (token, polls) = (CancellationToken::new(), Cell::new(0));
        let mut cancelled = pin!(token.cancelled());
        let mut event = RareEvent::new(poll_fn(|context| {
            polls.set(polls.get() + 1);
            cancelled.as_mut().poll(context)
        }));
        let mut is_ready = |task: &Waker| Pin::new(&mut event).poll(&mut Context::from_waker(task)).is_ready();
        let tasks =
            [(); 2].map(|()| Arc::new(Signal { is_woken: AtomicBool::new(false), task: Waker::noop().clone() }));
        let [first, second] = tasks.clone().map(Waker::from);
        assert!(![&first, &first, &second, &second].into_iter().any(&mut is_ready));
        token.cancel();
        assert_eq!(tasks.map(|task| task.is_woken.load(Ordering::Acquire)), [false, true]);
        assert!(is_ready(&second) && is_ready(&second));
        assert_eq!(polls.get(), 3);
    }
}
