//! Moves clients' connections between the worker threads of a process.
//!
//! Each worker has a runtime of its own, and everything begins on the first. Tasks on one thread wake each other without
//! system calls, and never wait for each other's locks. So a connection moves only when the process orders that, because a
//! worker is busy.
//!
//! A connection's first task stays on the first worker for as long as the connection lives. While the connection is
//! elsewhere, that task only passes on its wake-ups, so a waker from the first poll stays valid.
//!
//! | file | job |
//! |---|---|
//! | `client_tasks` | lets the node's own tasks run between those of its clients |
//! | `client_stream` | a client's socket, which follows its task |
//! | `rare_event` | lets a busy task wait for a shutdown at little cost |

pub(crate) mod client_stream;
pub(crate) mod client_tasks;
mod rare_event;

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

use self::client_tasks::ClientTask;
pub use self::rare_event::RareEvent;

/// [`Order::Share`] moves one of this many connections.
const SHARED_ONE_OF: usize = 4;

static WORKERS: OnceLock<Workers> = OnceLock::new();

thread_local! {
    static CURRENT: Cell<Option<usize>> = const { Cell::new(None) };
}

/// What the busy connections of a worker do. Idle ones stay where they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// They stay.
    Stay,
    /// A quarter of them moves to this worker. A lone one stays, because it would be just as busy there.
    Share(usize),
    /// All return to the first worker.
    Return,
}

/// The workers of this process.
#[derive(Debug)]
pub struct Workers(Vec<Worker>);

#[derive(Debug)]
struct Worker {
    runtime: Handle,
    /// The connections that have moved here.
    guests: AtomicUsize,
    /// Counts the orders, so that each connection asks once for each.
    order_number: AtomicU64,
    /// The current order, and how many connections have asked for it.
    order: Mutex<(Order, usize)>,
}

/// A connection, and the number of the last order that it has seen on its worker.
struct Movable {
    future: Pin<Box<dyn Future<Output = ()> + Send>>,
    seen: u64,
}

impl Workers {
    /// Makes `runtimes` the workers of this process, unless it has some. Each of their threads must [`enter`].
    pub fn of_process(runtimes: impl FnOnce() -> Vec<Handle>) -> &'static Self {
        WORKERS.get_or_init(|| Self::new(runtimes()))
    }

    fn new(runtimes: Vec<Handle>) -> Self {
        let worker = |runtime| Worker {
            runtime,
            guests: AtomicUsize::new(0),
            order_number: AtomicU64::new(0),
            order: (Order::Stay, 0).into(),
        };
        Self(runtimes.into_iter().map(worker).collect())
    }

    /// The runtime of each worker, and whether it has connections. The first always counts as having some.
    pub fn runtimes(&self) -> impl Iterator<Item = (&Handle, bool)> {
        self.0.iter().enumerate().map(|(nth, it)| (&it.runtime, nth == 0 || it.guests.load(Ordering::Relaxed) > 0))
    }

    /// Replaces the order for the connections of `worker`.
    pub fn order(&self, worker: usize, order: Order) {
        let worker = &self.0[worker];
        *worker.lock_order() = (order, 0);
        worker.order_number.fetch_add(1, Ordering::Release);
    }

    /// Runs a connection to its end, on the workers that it is ordered to.
    async fn follow_orders(&'static self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let (mut connection, mut worker) = (Movable { future, seen: 0 }, 0);
        loop {
            connection.seen = self.0[worker].order_number.load(Ordering::Acquire);
            let next = match worker {
                0 => poll_fn(|context| self.0[0].poll(&mut connection, context)).await.map(|to| (connection, to)),
                _ => self.0[worker].host(connection).await,
            };
            let Some(next) = next else { return };
            (connection, worker) = next;
        }
    }
}

impl Worker {
    fn lock_order(&self) -> MutexGuard<'_, (Order, usize)> {
        self.order.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls a connection. Ready with the worker that it moves to, or with `None` at its end.
    #[inline]
    fn poll(&self, connection: &mut Movable, context: &mut Context<'_>) -> Poll<Option<usize>> {
        if connection.future.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        let number = self.order_number.load(Ordering::Acquire);
        if std::mem::replace(&mut connection.seen, number) == number {
            return Poll::Pending;
        }
        let (order, asked) = &mut *self.lock_order();
        *asked += 1;
        match *order {
            Order::Share(to) if *asked % SHARED_ONE_OF == 2 => Poll::Ready(Some(to)),
            Order::Return => Poll::Ready(Some(0)),
            Order::Share(_) | Order::Stay => Poll::Pending,
        }
    }

    /// Runs a connection on this worker, until it ends or moves on.
    async fn host(&'static self, mut connection: Movable) -> Option<(Movable, usize)> {
        let forwarded = Arc::new(AtomicWaker::new());
        let waker = Arc::clone(&forwarded);
        let staying = async move {
            let poll = |context: &mut Context<'_>| {
                waker.register(context.waker());
                self.poll(&mut connection, context)
            };
            poll_fn(poll).await.map(|to| (connection, to))
        };
        self.guests.fetch_add(1, Ordering::Relaxed);
        let mut guest = AbortOnDropHandle::new(self.runtime.spawn(ClientTask::new(staying)));
        let ended = poll_fn(|context| {
            forwarded.wake();
            Pin::new(&mut guest).poll(context)
        });
        let left = ended.await.ok().flatten();
        self.guests.fetch_sub(1, Ordering::Relaxed);
        left
    }
}

/// Makes this thread the worker with this index.
pub fn enter(worker: usize) {
    CURRENT.set(Some(worker));
}

/// The index of this thread's worker; `None` on other threads.
#[inline]
pub(crate) fn current() -> Option<usize> {
    CURRENT.get()
}

/// The number of this process' workers; `None` if it has only the runtime of its caller.
#[must_use]
pub fn count() -> Option<usize> {
    WORKERS.get().map(|workers| workers.0.len())
}

/// Spawns the task of a connection, whose socket is a [`ClientStream`](crate::workers::client_stream::ClientStream).
pub(crate) fn spawn_connection(future: impl Future<Output = ()> + Send + 'static) {
    match WORKERS.get().filter(|_| current() == Some(0)) {
        Some(workers) => drop(client_tasks::spawn(workers.follow_orders(Box::pin(future)))),
        None => drop(client_tasks::spawn(future)),
    }
}

/// See [`set_sweeper`].
static SWEEPER: OnceLock<fn()> = OnceLock::new();

/// Sets how a thread gives its freed memory back. The threads for long work call it, because no worker can do that for them.
pub fn set_sweeper(sweep: fn()) {
    SWEEPER.get_or_init(|| sweep);
}

pub(crate) fn sweep() {
    if let Some(sweep) = SWEEPER.get() {
        sweep();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::oneshot;

    use super::*;
    use crate::workers::client_stream::ClientStream;

    /// This thread, and a second worker that runs until the sender is dropped.
    fn two_workers() -> (&'static Workers, oneshot::Sender<()>) {
        let second = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let workers = Box::leak(Box::new(Workers::new(vec![Handle::current(), second.handle().clone()])));
        let (alive, dropped) = oneshot::channel();
        std::thread::spawn(move || {
            enter(1);
            second.block_on(dropped)
        });
        enter(0);
        (workers, alive)
    }

    /// A connection whose server answers each byte with the index of its worker.
    async fn connect(workers: &'static Workers) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let client = TcpStream::connect(listener.local_addr().expect("its address")).await.expect("it listens");
        let mut stream = ClientStream::from(listener.accept().await.expect("a client").0);
        tokio::spawn(workers.follow_orders(Box::pin(async move {
            while stream.read_u8().await.is_ok() {
                stream.write_u8(current().expect("a worker") as u8).await.expect("the client waits");
            }
        })));
        client
    }

    /// The workers that serve `clients`, after each has had a turn in which it may have moved.
    async fn places(clients: &mut [TcpStream]) -> Vec<u8> {
        let mut places = vec![0; clients.len()];
        for (client, place) in clients.iter_mut().zip(&mut places) {
            for _ in 0..2 {
                client.write_u8(0).await.expect("it is open");
                *place = client.read_u8().await.expect("an answer");
            }
        }
        places
    }

    #[tokio::test]
    async fn a_quarter_of_the_busy_connections_moves_with_their_sockets_and_all_return() {
        let (workers, _alive) = two_workers();
        let mut clients = futures_util::future::join_all((0..8).map(|_| connect(workers))).await;
        assert_eq!(places(&mut clients).await, [0; 8]);
        workers.order(0, Order::Share(1));
        assert_eq!(places(&mut clients).await, [0, 1, 0, 0, 0, 1, 0, 0]);
        workers.order(0, Order::Stay);

        // The first worker is blocked by this read, so only the second one can have seen the byte arrive.
        let mut moved = clients.remove(1).into_std().expect("a socket");
        moved
            .set_nonblocking(false)
            .and_then(|()| moved.set_read_timeout(Some(Duration::from_secs(30))))
            .expect("options");
        let mut place = [0];
        std::io::Write::write_all(&mut moved, &[0]).expect("it is open");
        std::io::Read::read_exact(&mut moved, &mut place).expect("an answer");
        assert_eq!(place, [1]);

        workers.order(1, Order::Return);
        places(&mut clients).await;
        assert_eq!(places(&mut clients).await, [0; 7]);
    }

    #[tokio::test]
    async fn the_waker_of_the_first_poll_wakes_a_connection_that_has_moved() {
        let (workers, _alive) = two_workers();
        let (polls, mut polled) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(workers.follow_orders(Box::pin(poll_fn(move |context| {
            polls.send((current(), context.waker().clone())).map_or(Poll::Ready(()), |()| Poll::Pending)
        }))));
        let (_, first) = polled.recv().await.expect("a poll");
        // As if another connection had asked before.
        workers.order(0, Order::Share(1));
        workers.0[0].lock_order().1 = 1;
        first.wake_by_ref();
        while polled.recv().await.expect("a poll").0 != Some(1) {}
        for _ in 0..3 {
            first.wake_by_ref();
            let next = tokio::time::timeout(Duration::from_secs(30), polled.recv()).await;
            assert_eq!(next.expect("it is woken").expect("a poll").0, Some(1));
        }
    }
}
