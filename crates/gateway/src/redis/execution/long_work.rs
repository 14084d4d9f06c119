//! Moves a connection to another thread while it handles very many arguments or items.
//!
//! Each pass over a million of them takes many milliseconds. A worker that did this would hold up all other clients and the
//! replication, and its node would be declared down.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use jumpgate_types::redis::Reply;
use tokio::sync::{Notify, Semaphore};

use crate::workers;

/// More arguments or items are long work.
const PARTS_MAX: usize = 10_000;
/// `CLIENT KILL` wakes the connection's own task, and not the other thread. So that thread polls the connection this
/// often.
const POLLED_EVERY: Duration = Duration::from_millis(50);
/// More threads would only take processor time from the workers.
static THREADS: Semaphore = Semaphore::const_new(4);

/// Whether one connection has long work.
#[derive(Clone, Default)]
pub(crate) struct LongWork(Arc<AtomicBool>);

impl LongWork {
    /// Moves the connection to another thread until [`Self::end`], if there are too many `parts`.
    pub(crate) async fn begin_for(&self, parts: usize) {
        if parts > PARTS_MAX && !self.0.swap(true, Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
    }

    pub(crate) fn end(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    fn has_begun(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Runs the future of the connection. `None` if the runtime ends before.
    pub(crate) async fn drive<F>(self, mut future: Pin<Box<F>>) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        loop {
            let here = poll_fn(|context| match future.as_mut().poll(context) {
                Poll::Pending if self.has_begun() => Poll::Ready(Poll::Pending),
                polled => polled.map(Poll::Ready),
            });
            let mut polled = here.await;
            while polled.is_pending() && self.has_begun() {
                let woken = Arc::new(Woken::default());
                (future, polled) = poll_elsewhere(future, Waker::from(Arc::clone(&woken))).await?;
                if polled.is_pending() && self.has_begun() {
                    let _ = tokio::time::timeout(POLLED_EVERY, woken.0.notified()).await;
                }
            }
            if let Poll::Ready(output) = polled {
                return Some(output);
            }
        }
    }
}

/// Polls `future` once on another thread, and returns it.
async fn poll_elsewhere<F>(mut future: Pin<Box<F>>, waker: Waker) -> Option<(Pin<Box<F>>, Poll<F::Output>)>
where
    F: Future<Output: Send> + Send + 'static,
{
    let permit = THREADS.acquire().await.ok()?;
    let polled = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        workers::sweep();
        (future, polled)
    });
    polled.await.map_err(|error| error.try_into_panic().map(std::panic::resume_unwind)).ok()
}

#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// The items in these replies, with nested ones. It stops counting once they are long work.
pub(crate) fn count_items(replies: &[Reply]) -> usize {
    #[inline]
    fn add(count: usize, reply: &Reply) -> usize {
        if let Reply::Text(_) = reply { count } else { add_nested(count, reply) }
    }
    #[inline(never)]
    fn add_nested(count: usize, reply: &Reply) -> usize {
        match reply {
            Reply::List(items) | Reply::Set(items) => match count + items.len() {
                count @ ..=PARTS_MAX => items.iter().fold(count, add),
                count => count,
            },
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => match count + 2 * pairs.len() {
                count @ ..=PARTS_MAX => pairs.iter().map(|(_, value)| value).fold(count, add),
                count => count,
            },
            _ => count,
        }
    }
    replies.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn only_long_work_leaves_the_worker_which_goes_on_meanwhile() {
        let (work, (sender, receiver)) = (LongWork::default(), std::sync::mpsc::channel());
        let (inner, worker) = (work.clone(), thread::current().id());
        let connection = work.drive(Box::pin(async move {
            inner.begin_for(PARTS_MAX).await;
            let is_short_here = thread::current().id() == worker;
            inner.begin_for(PARTS_MAX + 1).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            tokio::spawn(async move { sender.send(()) });
            let has_worker_run = receiver.recv_timeout(Duration::from_secs(30)).is_ok();
            inner.end();
            tokio::task::yield_now().await;
            [is_short_here, has_worker_run, thread::current().id() == worker]
        }));
        assert_eq!(connection.await, Some([true; 3]));
    }

    #[test]
    fn nested_items_count() {
        let list = |count| Reply::List(vec![Reply::Null; count]);
        assert_eq!(count_items(&[Reply::OK, Reply::ByKey(vec![(Reply::Null, list(3))]), list(4)]), 9);
        assert!(count_items(&[Reply::List(vec![list(200); 100])]) > PARTS_MAX);
    }
}
