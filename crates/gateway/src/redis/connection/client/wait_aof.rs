//! `WAITAOF`: waits until earlier writes are on disks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::table::Spec;
use jumpgate_types::api::Key;
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::Instant;

use super::socket::Goal;
use super::{Client, KeepOpen};
use crate::redis::execution::persistence::{disk_counts, without_journal};
use crate::service::{SyncOutcome, SyncRequest, SyncScope};
use crate::shared::Arrival;
use crate::telemetry::traffic::Verb;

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
        if self.shared.core.journal().waiting.is_none() {
            return false;
        }
        match self.executor.space.database() {
            Some(database) => {
                self.shared.core.locate(&Key::all_of(database)).is_none_or(|place| place.primary.is_none())
            }
            None => self.executor.unconfirmed_since.is_none(),
        }
    }

    /// Waits until every write from before now is on `local` and `replicas` more disks, for `timeout_ms` unless that is
    /// 0, and answers.
    pub(super) async fn wait_for_disks(
        &mut self,
        spec: &'static Spec,
        [local, replicas]: [u64; 2],
        timeout_ms: u64,
    ) -> io::Result<KeepOpen> {
        let (shared, begun) = (Arc::clone(&self.shared), Instant::now());
        self.executor.long_work.end();
        self.shrink_buffer();
        self.note_unconfirmed_writes();
        let written_since = self.executor.unconfirmed_since.map_or(Duration::ZERO, Arrival::elapsed);
        let mut request = SyncRequest::of(SyncScope::Served, written_since);
        // Any node's disk counts as the local one, and there is only one of those.
        request.disks = match (local, replicas) {
            (0, 0) => 0,
            (0 | 1, _) => usize::try_from(replicas).unwrap_or(usize::MAX).saturating_add(1),
            _ => usize::MAX,
        };
        // The answer will be an error. It waits only until a doubt is ruled out.
        let was_waiting = self.may_mean_waiting_partition();
        if was_waiting {
            request.disks = request.disks.min(1);
        }
        if timeout_ms > 0 {
            request.timeout = Some(Duration::from_millis(timeout_ms));
        }
        let mut syncing = shared.core.sync_journals(request);
        let outcome = loop {
            tokio::select! {
                biased;
                outcome = &mut syncing => break outcome,
                () = shared.shutdown.cancelled() => return Ok(KeepOpen::No),
                read = self.wait(Goal::ReceivedWhileBlocked) => if read? == 0 {
                    return Ok(KeepOpen::No);
                },
            }
        };
        let reply = self.reply_to(outcome, local, was_waiting).into();
        // The time of waiting is no latency.
        self.waited += begun.elapsed();
        self.write_counted(Some(spec), reply, Verb::Other, Duration::ZERO).await?;
        Ok(KeepOpen::Yes)
    }

    fn reply_to(&mut self, outcome: SyncOutcome, local: u64, was_waiting: bool) -> Result<Reply, Failure> {
        match outcome {
            SyncOutcome::NoJournal => without_journal(local),
            SyncOutcome::InDoubt => {
                self.executor.unconfirmed_since = None;
                Err(Failure::generic(IN_DOUBT))
            }
            SyncOutcome::Synced { disks: 0 } | SyncOutcome::TimedOut { disks: 0 } => Ok(disk_counts(0)),
            SyncOutcome::Synced { disks } | SyncOutcome::TimedOut { disks } => {
                if was_waiting || self.may_mean_waiting_partition() {
                    return Err(Failure::generic(WAITING));
                }
                self.executor.unconfirmed_since = None;
                Ok(disk_counts(disks))
            }
        }
    }
}
