//! The worker threads of a process: how many there are, and the runtime that has them.

use std::num::NonZero;
use std::time::Duration;

use tokio::runtime::Builder;

use super::ServerError;
use crate::config::Config;
use crate::runtime::sweeps;

/// An idle blocking thread ends after this time. Only then can other threads sweep its heap.
const IDLE_FOR: Duration = Duration::from_millis(500);

/// The number of worker threads for a process that runs `nodes` nodes.
pub(super) fn count(config: &Config, nodes: usize) -> usize {
    let of_tokio = || Some(std::env::var("TOKIO_WORKER_THREADS").ok()?.parse::<NonZero<usize>>().ok()?.get());
    config.limits.threads.or_else(of_tokio).unwrap_or_else(|| by_default(cores(), nodes))
}

/// The cores that this process may use.
pub(super) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Half of the cores for each node. The other half is for the kernel's network code, the pulse thread and scripts.
fn by_default(cores: usize, nodes: usize) -> usize {
    (cores * nodes / 2).clamp(1, cores)
}

/// Runs `server` on `workers` threads. A single worker runs its tasks in the order in which they became ready, and no
/// request changes threads.
///
/// Huge pages are switched off: the kernel clears 2 MiB when one is first touched, which can take milliseconds while a
/// shard's lock is held.
pub(super) fn run(workers: usize, server: impl Future<Output = Result<(), ServerError>>) -> Result<(), ServerError> {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!("huge pages stay on: {error}");
    }
    let mut builder = if workers == 1 { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    if workers > 1 {
        builder.worker_threads(workers).on_thread_park(sweeps::answer_as_worker);
    }
    let runtime = builder.thread_keep_alive(IDLE_FOR).enable_all().build();
    let runtime = runtime.map_err(ServerError::system("starting the runtime"))?;
    sweeps::start(runtime.handle().clone());
    let result = runtime.block_on(server);
    // An unresponsive name server may block a thread for longer than a container has to stop.
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_takes_half_of_the_cores_and_a_dev_cluster_all() {
        assert_eq!([1, 2, 3, 4, 16].map(|cores| by_default(cores, 1)), [1, 1, 1, 2, 8]);
        assert_eq!([1, 2, 16].map(|cores| by_default(cores, 3)), [1, 2, 16]);
    }
}
