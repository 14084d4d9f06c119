//! `WAITAOF`: the only command that waits for a disk.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::table::Spec;
use jumpgate_types::api::Key;
use jumpgate_types::redis::Failure;
use tokio::time::{Instant, sleep};

use super::socket::Goal;
use super::{Client, KeepOpen};
use crate::redis::execution::persistence::{counts, on_disks};
use crate::shared::Arrival;
use crate::telemetry::traffic::Verb;

/// How often the journals are looked at. The control core renews their state about as often.
const LOOK_EVERY: Duration = Duration::from_millis(25);
const WAITING: &str = "earlier writes can't be confirmed while their keys wait for a node: see jumpgate status";
const IN_DOUBT: &str = "earlier writes of this connection may be lost: some keys have had no running copy since then. Later writes can be confirmed";

impl Client {
    /// Remembers when the current commands have arrived, if they have the first write that `WAITAOF` must answer for.
    pub(super) fn note_unconfirmed_writes(&mut self) {
        let executor = &mut self.executor;
        if executor.has_written {
            executor.unconfirmed_since.get_or_insert(executor.arrival);
        }
    }

    /// Whether the client may be asking about writes to a partition without a primary. A pool may have sent them on
    /// another connection.
    fn may_mean_waiting_partition(&self) -> bool {
        match self.executor.space.database() {
            Some(database) => {
                self.shared.core.locate(&Key::all_of(database)).is_none_or(|place| place.primary.is_none())
            }
            None => self.executor.unconfirmed_since.is_none(),
        }
    }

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
        self.note_unconfirmed_writes();
        let reply = loop {
            // In this order, so that the writes seem no older than they are.
            let waited = begun.elapsed();
            let is_over = timeout_ms > 0 && waited >= Duration::from_millis(timeout_ms);
            let status = shared.core.journal();
            let doubt = status.in_doubt_ms.map(Duration::from_millis);
            let asked_for = self.executor.unconfirmed_since.map_or(waited, Arrival::elapsed);
            if doubt.is_some_and(|age| age <= asked_for) {
                self.executor.unconfirmed_since = None;
                break Err(Failure::generic(IN_DOUBT)).into();
            }
            match on_disks(&status, wanted[0], waited) {
                Ok([1, _]) if status.waiting.is_some() && self.may_mean_waiting_partition() => {
                    break Err(Failure::generic(WAITING)).into();
                }
                Ok(found) if !is_over && (found[0] < wanted[0] || found[1] < wanted[1]) => {}
                Ok(found) if found[0] > 0 => {
                    self.executor.unconfirmed_since = None;
                    break counts(found);
                }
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
