//! Lets the node's own tasks run between those of its clients.
//!
//! A worker thread runs its tasks in order. If thousands of clients are ready at once, replication waits behind all of
//! them, and the node is declared down. So once clients' tasks have run for [`SHARE`], the worker holds back further
//! client tasks. It polls its sockets and timers and runs the node's ready tasks, then resumes the clients in their
//! order.

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pin_project_lite::pin_project;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Handle, Id};
use tokio::task::{JoinHandle, yield_now};

/// How long clients' tasks may occupy a worker; the last task may overrun. A write passes through a few of the node's
/// tasks, and may wait this long for each.
const SHARE: Duration = Duration::from_millis(10);

thread_local! {
    static WORKER: RefCell<Worker> = const { RefCell::new(Worker { used_ns: 0, pause: None }) };
}

/// Spawns a task that serves a client.
pub(crate) fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
    tokio::spawn(ClientTask::new(future))
}

pin_project! {
    /// The future of a task that serves a client.
    pub(crate) struct ClientTask<F> {
        #[pin]
        future: F,
    }
}

impl<F> ClientTask<F> {
    pub(crate) const fn new(future: F) -> Self {
        Self { future }
    }
}

impl<F: Future> Future for ClientTask<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if WORKER.with_borrow_mut(|worker| worker.holds_back(context.waker())) {
            return Poll::Pending;
        }
        let begun = nanos_now();
        let polled = self.project().future.poll(context);
        if let Some(pause) = WORKER.with_borrow_mut(|worker| worker.charge(nanos_now() - begun)) {
            tokio::spawn(pause.end_after_round());
        }
        polled
    }
}

/// How much of one worker thread's time clients have used.
struct Worker {
    /// The time that clients' tasks have run since the last pause.
    used_ns: i64,
    /// The last pause, and the runtime that will end it. Tasks of another runtime on this thread must not wait for that
    /// pause.
    pause: Option<(Id, HeldBack)>,
}

/// The monotonic clock. Subtracting two `Instant`s would cost more than reading both.
#[inline]
fn nanos_now() -> i64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

impl Worker {
    /// Whether the task of `waker` has to wait. If so, the task is woken when the pause ends.
    fn holds_back(&mut self, waker: &Waker) -> bool {
        let Some((runtime, held_back)) = &self.pause else { return false };
        if *runtime == Handle::current().id()
            && let Some(wakers) = &mut *held_back.lock()
        {
            wakers.push(waker.clone());
            return true;
        }
        self.pause = None;
        false
    }

    /// Counts the time of one poll of a client's task. Returns a new pause if the clients have used up their share.
    fn charge(&mut self, took_ns: i64) -> Option<Pause> {
        self.used_ns += took_ns;
        (self.used_ns >= SHARE.as_nanos() as i64).then(|| {
            let held_back = HeldBack(Arc::new(Mutex::new(Some(Vec::new()))));
            *self = Self { used_ns: 0, pause: Some((Handle::current().id(), held_back.clone())) };
            Pause(held_back)
        })
    }
}

/// The tasks that wait for the end of a pause; `None` after it.
#[derive(Clone)]
struct HeldBack(Arc<Mutex<Option<Vec<Waker>>>>);

impl HeldBack {
    fn lock(&self) -> MutexGuard<'_, Option<Vec<Waker>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Clients are held back until this is dropped.
struct Pause(HeldBack);

impl Pause {
    async fn end_after_round(self) {
        // Each of several workers queues only 256 tasks. The others wait in a global queue, and a yield goes ahead of them.
        while Handle::current().metrics().global_queue_depth() > 0 {
            yield_now().await;
        }
        yield_now().await;
        let earlier = self.0.lock().as_mut().map(std::mem::take);
        // Clients that have just become ready are ahead in the worker's queue. The pause must still be on when they
        // run, so that they line up behind the earlier clients. Otherwise a few busy clients would starve the earlier
        // ones.
        tokio::spawn(async move { drop(self) });
        earlier.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let later = self.0.lock().take();
        later.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test]
    async fn the_node_has_a_turn_between_long_ones_of_clients_which_keep_their_order() {
        let (turns, mut taken) = unbounded_channel();
        for client in ["a", "b", "c"] {
            let turns = turns.clone();
            spawn(async move {
                for _ in 0..2 {
                    std::thread::sleep(SHARE);
                    turns.send(client).expect("the test waits");
                    yield_now().await;
                }
            });
        }
        drop(turns);
        // As a task of the node, it sees each turn before the next one.
        let node = tokio::spawn(async move {
            let mut seen = Vec::new();
            while let Some(client) = taken.recv().await {
                seen.push((client, taken.len()));
            }
            seen
        });
        assert_eq!(node.await.expect("it ends"), ["a", "b", "c", "a", "b", "c"].map(|client| (client, 0)));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_node_has_a_turn_amid_more_clients_than_a_worker_can_queue() {
        static TURNS: AtomicUsize = AtomicUsize::new(0);
        let client = || async {
            if TURNS.fetch_add(1, Ordering::Relaxed) < 20 {
                std::thread::sleep(SHARE);
            }
        };
        let node = tokio::spawn(async move {
            (0..2000).for_each(|_| drop(spawn(client())));
            let node = tokio::spawn(async { TURNS.load(Ordering::Relaxed) });
            (0..2000).for_each(|_| drop(spawn(client())));
            node.await
        });
        assert_eq!(node.await.flatten().expect("it ends"), 1);
    }

    #[test]
    fn a_pause_of_another_runtime_holds_no_client_back() {
        let runtimes = [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().build().expect("a runtime"));
        runtimes[0].block_on(ClientTask::new(async { std::thread::sleep(SHARE) }));
        let _entered = runtimes[1].enter();
        let client = std::pin::pin!(ClientTask::new(async {}));
        assert!(client.poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
}
