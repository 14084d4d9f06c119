//! Gives freed memory back to the system, also while a node is at rest.
//!
//! mimalloc has a heap for each thread, and only the owner can tidy it. A block that another thread frees stays
//! unusable until the owner has collected it, and an empty page stays resident until the owner next needs or frees a
//! page beside it. So a thread named "sweeps" announces rounds, in which the workers and the threads for long work call
//! [`answer`]:
//!
//! | when | each thread |
//! |---|---|
//! | every 10 ms while garbage is freed | collects the freed blocks. Otherwise that would be one long stall, later. |
//! | every second, while memory is scarce, and after large deletes | also gives its empty pages to the system |
//!
//! The next thread that sweeps also sweeps the heaps of ended threads. The pulse thread allocates little, and is never asked.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

#[cfg(feature = "mimalloc")]
use crate::allocator::{collect, purge_delay};

/// The interval of rounds while garbage is freed. Collecting blocks takes about as long as freeing them did, so a
/// worker pauses for about this long in each round.
pub(super) const STEP: Duration = Duration::from_millis(10);

static SWEEPER: OnceLock<Thread> = OnceLock::new();
/// The number of the last round, and that of the last one that purges.
static ROUND: AtomicU64 = AtomicU64::new(0);
static PURGING_ROUND: AtomicU64 = AtomicU64::new(0);
static IS_FREEING: AtomicBool = AtomicBool::new(false);
static IS_URGENT: AtomicBool = AtomicBool::new(false);

thread_local! {
    static ANSWERED: Cell<u64> = const { Cell::new(0) };
}

/// Starts the rounds of this process, whose workers have these `runtimes`.
pub(crate) fn start(runtimes: Vec<Handle>) {
    if cfg!(feature = "mimalloc") {
        jumpgate_gateway::workers::set_sweeper(answer);
        match thread::Builder::new().name("sweeps".to_owned()).spawn(move || drive_rounds(runtimes)) {
            Ok(sweeper) => _ = SWEEPER.set(sweeper.thread().clone()),
            Err(error) => tracing::warn!(%error, "the thread that gives memory back can't be started"),
        }
    }
}

/// Asks for an immediate round that returns empty pages to the system.
pub(super) fn hurry() {
    IS_URGENT.store(true, Ordering::Relaxed);
    SWEEPER.get().inspect(|sweeper| sweeper.unpark());
}

/// Runs `free`, which drops memory of other threads. Meanwhile there is a round every [`STEP`].
pub(super) fn accompany(free: impl FnOnce()) {
    IS_FREEING.store(true, Ordering::Relaxed);
    SWEEPER.get().inspect(|sweeper| sweeper.unpark());
    free();
    IS_FREEING.store(false, Ordering::Relaxed);
}

/// Sweeps this thread's heap if a round was announced since its last sweep. The caller must hold no lock.
pub(crate) fn answer() {
    let round = ROUND.load(Ordering::Acquire);
    let answered = ANSWERED.replace(round);
    if answered == round {
        return;
    }
    if answered < PURGING_ROUND.load(Ordering::Relaxed) { purge() } else { collect(false) }
}

/// Returns the empty pages of this thread's heap to the system, and the pages that belong to no thread.
pub(super) fn purge() {
    // `collect(true)` doesn't return the pages that become empty during that same call, so collect once before.
    collect(false);
    collect(true);
}

fn drive_rounds(runtimes: Vec<Handle>) {
    let mut workers: Vec<Worker> = runtimes.into_iter().map(|runtime| (runtime, None)).collect();
    let mut purge_at = Instant::now() + purge_delay();
    loop {
        thread::park_timeout(purge_at.saturating_duration_since(Instant::now()));
        // Most garbage is gone before the first step, and needs no round.
        while IS_FREEING.load(Ordering::Relaxed) {
            thread::sleep(STEP);
            if IS_FREEING.load(Ordering::Relaxed) {
                let purges = Instant::now() >= purge_at || IS_URGENT.swap(false, Ordering::Relaxed);
                if purges {
                    purge_at = Instant::now() + purge_delay();
                }
                call_round(&mut workers, purges);
            }
        }
        if IS_URGENT.swap(false, Ordering::Relaxed) || Instant::now() >= purge_at {
            call_round(&mut workers, true);
            purge_at = Instant::now() + purge_delay();
        }
    }
}

/// A worker's runtime, and the task that has last called it to sweep.
type Worker = (Handle, Option<JoinHandle<()>>);

fn call_round(workers: &mut [Worker], purges: bool) {
    // Free pages that belong to no thread may be gigabytes. This thread returns them first, so that no worker waits for that.
    purge();
    let round = ROUND.load(Ordering::Relaxed) + 1;
    if purges {
        PURGING_ROUND.store(round, Ordering::Relaxed);
    }
    ROUND.store(round, Ordering::Release);
    for (runtime, call) in workers.iter_mut().filter(|(_, call)| call.as_ref().is_none_or(JoinHandle::is_finished)) {
        *call = Some(runtime.spawn(async { answer() }));
    }
}

/// Does nothing: the system's allocator needs no help from the allocating thread.
#[cfg(not(feature = "mimalloc"))]
const fn collect(_: bool) {}

#[cfg(not(feature = "mimalloc"))]
const fn purge_delay() -> Duration {
    Duration::from_secs(1)
}
