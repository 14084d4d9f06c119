//! `WAITAOF`: the only command that waits for a disk.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::table::Spec;
use tokio::time::{Instant, sleep};

use super::socket::Goal;
use super::{Client, KeepOpen};
use crate::redis::execution::persistence::{counts, on_disks};
use crate::telemetry::traffic::Verb;

/// How often the journals are looked at. The control core renews their state about as often.
const LOOK_EVERY: Duration = Duration::from_millis(25);

impl Client {
    /// Waits until every write from before now is on the `wanted` disks, for `timeout_ms` unless that is 0, and answers.
    pub(super) async fn wait_for_disks(
        &mut self,
        spec: &'static Spec,
        wanted: [u64; 2],
        timeout_ms: u64,
    ) -> io::Result<KeepOpen> {
        let (shared, begun) = (Arc::clone(&self.shared), Instant::now());
        self.executor.long_work.end();
        self.shrink_buffer();
        let reply = loop {
            // In this order, so that the writes seem no older than they are.
            let waited = begun.elapsed();
            let is_over = timeout_ms > 0 && waited >= Duration::from_millis(timeout_ms);
            match on_disks(&shared.core.journal(), wanted[0], waited) {
                Ok(found) if !is_over && (found[0] < wanted[0] || found[1] < wanted[1]) => {}
                found => break found.map(counts).into(),
            }
            tokio::select! {
                () = shared.shutdown.cancelled() => return Ok(KeepOpen::No),
                read = self.wait(Goal::ReceivedWhileBlocked) => if read? == 0 {
                    return Ok(KeepOpen::No);
                },
                () = sleep(LOOK_EVERY) => {}
            }
            if self.session.listed.is_killed() {
                return Ok(KeepOpen::No);
            }
        };
        // The time of waiting is no latency.
        self.waited += begun.elapsed();
        self.write_counted(Some(spec), reply, Verb::Other, Duration::ZERO).await?;
        Ok(KeepOpen::Yes)
    }
}
