//! The background task that deletes chunks which no file uses. It works only on the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant as Moment, sleep};
use tokio_util::sync::CancellationToken;

use super::clock::now;
use super::file_store::CoreStore;
use crate::GatewayOptions;
use crate::files::Collector;
use crate::service::Core;

/// The shortest pause between two rounds. Replaced chunks stay for a minute, then their memory is released soon.
const PAUSE_MIN: Duration = Duration::from_secs(15);
/// The longest pause. Replaced chunks are noticed after one pause and deleted after another.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause is at least this many times as long as the last round, up to the maximum: rounds take longer with more
/// files.
const PART_OF_TIME: u32 = 20;
/// The time-out of one request to the store.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `shutdown`.
pub(crate) async fn run(core: Arc<dyn Core>, options: GatewayOptions, shutdown: CancellationToken) {
    let mut collector = Collector::default();
    let mut pause = PAUSE_MIN;
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shutdown.cancelled() => return,
        }
        if !core.health().leader {
            // A collector must watch without interruption, so its observations are discarded.
            (collector, pause) = (Collector::default(), PAUSE_MIN);
            continue;
        }
        let begun = Moment::now();
        let mut store_client = CoreStore::new(Arc::clone(&core), TIMEOUT).store_client(&options);
        let round = tokio::select! {
            round = collector.round(&mut store_client, now()) => round,
            () = shutdown.cancelled() => return,
        };
        match round {
            Ok(0) => {}
            Ok(removed) => tracing::info!(removed, "deleted chunks that no file uses"),
            // A partition is moving or lost. The next round may succeed.
            Err(error) => tracing::debug!(%error, "chunks could not be listed"),
        }
        pause = pause_after(begun.elapsed());
    }
}

/// The pause after a round.
fn pause_after(round: Duration) -> Duration {
    (round * PART_OF_TIME).clamp(PAUSE_MIN, PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_grows_with_the_last_round_and_stays_within_a_minute() {
        let pauses = [10, 1500, 25_000].map(|round| pause_after(Duration::from_millis(round)).as_secs());
        assert_eq!(pauses, [15, 30, 60]);
    }
}
