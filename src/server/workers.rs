//! The worker threads of a process: how many there are, their runtimes, and when they share their connections.

use std::num::NonZero;
use std::time::{Duration, Instant};

use jumpgate_gateway::workers::{self, Order, Workers};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Handle, Runtime};

use super::ServerError;
use crate::config::Config;
use crate::runtime::sweeps;

/// An idle blocking thread ends after this time. Only then can other threads sweep its heap. If occasional work kept these
/// threads alive, each would keep the pages of every long command that it has handled.
const IDLE_FOR: Duration = Duration::from_millis(2);
/// How often the workers' loads are measured. A load is a share of one core, in percent.
const BALANCE_EVERY: Duration = Duration::from_millis(200);
/// A worker with a higher load shares its connections with one below [`SPARE_LOAD`]. The limit is high, because a worker
/// takes larger batches as it gets busier, and each command then costs less.
const BUSY_LOAD: u32 = 90;
const SPARE_LOAD: u32 = 60;
/// Sharing needs so much idle time of the machine's cores. Without it, a second thread only adds contention.
const IDLE_LOAD_MIN: u32 = 70;
/// A worker's connections return if the first worker would stay below this load with them.
const JOINED_LOAD: u32 = 85;

/// The number of worker threads for a process that runs `nodes` nodes.
pub(super) fn count(config: &Config, nodes: usize) -> usize {
    let of_tokio = || Some(std::env::var("TOKIO_WORKER_THREADS").ok()?.parse::<NonZero<usize>>().ok()?.get());
    config.limits.threads.or_else(of_tokio).unwrap_or_else(|| by_default(cores(), nodes))
}

/// The number of worker threads that a node of this process has. A program that embeds a node brings its own runtime.
pub(super) fn running() -> usize {
    workers::count().unwrap_or_else(|| Handle::current().metrics().num_workers())
}

/// The cores that this process may use.
pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Half of the cores for each node. The other half is for the kernel's network code, the pulse thread and scripts.
fn by_default(cores: usize, nodes: usize) -> usize {
    (cores * nodes / 2).clamp(1, cores)
}

/// Runs `server` on this thread, which is the first of `count` workers. A worker runs its tasks in the order in which they
/// became ready, and no request changes threads. The other workers only get connections, and only from a busy one.
///
/// Huge pages are switched off: the kernel clears 2 MiB when one is first touched, which can take milliseconds while a
/// shard's lock is held.
pub(super) fn run(count: usize, server: impl Future<Output = Result<(), ServerError>>) -> Result<(), ServerError> {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!("huge pages stay on: {error}");
    }
    let runtime = new_runtime().map_err(ServerError::system("starting the runtime"))?;
    let mut runtimes = vec![runtime.handle().clone()];
    for worker in (1..count).filter(|_| workers::count().is_none()) {
        runtimes.push(start_worker(worker).map_err(ServerError::system("starting a worker thread"))?);
    }
    sweeps::start(runtimes.clone());
    if count > 1 {
        workers::enter(0);
        runtime.spawn(balance(Workers::of_process(|| runtimes)));
    }
    let result = runtime.block_on(server);
    // An unresponsive name server may block a thread for longer than a container has to stop.
    runtime.shutdown_background();
    result
}

fn new_runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().thread_keep_alive(IDLE_FOR).enable_all().build()
}

/// Starts a further worker, which lives as long as the process.
fn start_worker(worker: usize) -> std::io::Result<Handle> {
    let runtime = new_runtime()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name(format!("worker {}", worker + 1)).spawn(move || {
        workers::enter(worker);
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}

/// Measures the workers' loads, and gives them their orders. It runs on the first worker.
///
/// A load is processor time. A worker that only waits for a core would gain nothing from another thread.
async fn balance(workers: &'static Workers) {
    let processor_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let mut readings = vec![(Instant::now(), Duration::ZERO); workers.runtimes().count()];
    let mut last_idle: Option<(Instant, Duration)> = None;
    loop {
        tokio::time::sleep(BALANCE_EVERY).await;
        let mut loads = Vec::with_capacity(readings.len());
        for (nth, ((runtime, is_used), last)) in workers.runtimes().zip(&mut readings).enumerate() {
            let used = match (nth, is_used) {
                (0, _) => Some(processor_time()),
                (_, true) => runtime.spawn(async move { processor_time() }).await.ok(),
                // A worker without connections isn't woken.
                (_, false) => None,
            };
            let (then, before) = std::mem::replace(last, (Instant::now(), used.unwrap_or(last.1)));
            loads.push(used.map(|used| load_since(then, before, used)));
        }
        let mut has_idle_core = false;
        if let Some((then, before)) = last_idle.take() {
            has_idle_core = idle_time().is_none_or(|idle| load_since(then, before, idle) >= IDLE_LOAD_MIN);
        }
        if loads.iter().any(|load| *load > Some(BUSY_LOAD)) {
            last_idle = Some((Instant::now(), idle_time().unwrap_or_default()));
        }
        orders(&loads, has_idle_core).into_iter().enumerate().for_each(|(worker, order)| workers.order(worker, order));
    }
}

/// The load of a counter of time that was at `before` `then`.
fn load_since(then: Instant, before: Duration, now: Duration) -> u32 {
    (100.0 * now.saturating_sub(before).div_duration_f32(then.elapsed())) as u32
}

/// How long all cores of the machine have been idle, if the system tells.
fn idle_time() -> Option<Duration> {
    let uptime = std::fs::read_to_string("/proc/uptime").ok()?;
    // Sandboxes such as gVisor report 0.
    Duration::try_from_secs_f64(uptime.split_whitespace().nth(1)?.parse().ok()?).ok().filter(|idle| !idle.is_zero())
}

/// The orders for workers with these loads. A worker without connections has none.
fn orders(loads: &[Option<u32>], has_idle_core: bool) -> Vec<Order> {
    let load = |worker: usize| loads[worker].unwrap_or(0);
    let mut orders = vec![Order::Stay; loads.len()];
    let busy = (0..loads.len()).filter(|worker| has_idle_core && load(*worker) > BUSY_LOAD);
    let spare = (0..loads.len()).filter(|worker| load(*worker) < SPARE_LOAD);
    busy.zip(spare).for_each(|(from, to)| orders[from] = Order::Share(to));
    if orders.iter().all(|order| *order == Order::Stay) {
        let mut joined = load(0);
        for worker in (1..loads.len()).rev().filter(|worker| loads[*worker].is_some()) {
            if joined + load(worker) < JOINED_LOAD {
                (orders[worker], joined) = (Order::Return, joined + load(worker));
            }
        }
    }
    orders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_spread_only_from_a_busy_worker_and_return_when_the_first_has_room() {
        use Order::{Return, Share, Stay};
        assert_eq!(orders(&[Some(95), None], false), [Stay; 2]);
        let orders = |loads: &[Option<u32>]| orders(loads, true);
        assert_eq!(orders(&[Some(90), None, None]), [Stay; 3]);
        assert_eq!(orders(&[Some(95), None, None]), [Share(1), Stay, Stay]);
        assert_eq!(orders(&[Some(95), Some(60), None]), [Share(2), Stay, Stay]);
        assert_eq!(orders(&[Some(95), Some(90), Some(80)]), [Stay; 3]);
        assert_eq!(orders(&[Some(10), Some(95), None]), [Stay, Share(0), Stay]);
        assert_eq!(orders(&[Some(60), Some(30), None]), [Stay; 3]);
        assert_eq!(orders(&[Some(40), Some(25), Some(20)]), [Stay, Stay, Return]);
        assert_eq!(orders(&[Some(1), Some(0), Some(2)]), [Stay, Return, Return]);
    }

    #[test]
    fn a_node_takes_half_of_the_cores_and_a_dev_cluster_all() {
        assert_eq!([1, 2, 3, 4, 16].map(|cores| by_default(cores, 1)), [1, 1, 1, 2, 8]);
        assert_eq!([1, 2, 16].map(|cores| by_default(cores, 3)), [1, 2, 16]);
    }
}
