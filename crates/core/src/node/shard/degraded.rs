//! Requests without a quorum: surviving copies answer reads, which are flagged as degraded, and writes are refused.
//!
//! A node serves like this once it has had no leader for longer than an election takes (`View::is_degraded`). Until
//! then, requests wait.
//!
//! ```text
//! read ──▶ my record has this node in sync ──▶ answered from here, uncommitted writes included
//!     └──▶ otherwise                       ──▶ asks all other in-sync copies of the record; the first answer counts
//!                                               no answer: the partition is unavailable, never empty
//! write ─▶ refused: it did not happen
//! ```
//!
//! A replica may answer if its node's last record has it in sync, and its table is complete (`Replica::holds_all`).
//! Such a replica has every write that was acknowledged under that record. But it may also have writes that the next
//! leader drops, and the record may be outdated if the node was cut off before. That is why every answer is flagged.
//!
//! Restarted nodes answer from the current copies in their journals, too: see `View::readers`.
//!
//! A node that is asked answers from its own copy or refuses, so a read takes at most one hop.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{Consistency, Error, Key, Operation, Request, Response};
use jumpgate_types::base::{Instant, NodeId, PartitionId, RequestId, limits};
use jumpgate_types::redis::Attempt;

use super::ShardCore;
use super::in_flight::{InFlight, Origin, Work};
use super::runs::only_reads_keys;
use crate::node::message::{Forward, PeerMessage, ShardMessage};

/// How long a read waits for survivors. Dead nodes never answer.
pub(super) const SURVIVORS_AWAITED_FOR: Duration = Duration::from_secs(1);
/// When the survivors are asked again. A connection may have broken with the request in it.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl ShardCore {
    /// Answers `work` on a partition of this shard without a quorum, now or later.
    pub(super) fn route_degraded(&mut self, now: Instant, partition: PartitionId, work: Box<Work>) {
        let needs_primary = matches!(&work.request.operation, Operation::Run(_, run) if !only_reads_keys(run));
        if work.request.operation.is_write() || needs_primary {
            let what = if work.request.operation.is_write() { "written" } else { "read for certain" };
            let error = Error::NoQuorum(format!("nothing can be {what} until there is one again"));
            return self.outbox.reply(work.origin, Err(error));
        }
        if let Some(response) = self.read_survivor(now, partition, &work.request.operation) {
            return self.outbox.reply(work.origin, Ok(response));
        }
        let others = self.context.view.readable(partition).without(self.context.view.me.slot);
        if others.is_empty() || work.hops >= limits::HOPS_MAX {
            let error = self.context.no_survivor(partition);
            return self.outbox.reply(work.origin, Err(error));
        }
        let id = self.outbox.id_for(work.origin);
        let gives_up_at = work.deadline.min(now + SURVIVORS_AWAITED_FOR);
        self.note_in_flight(
            now,
            id,
            InFlight::Survivors { work, partition, asked: others, ask_again_at: now, gives_up_at },
        );
        self.ask_survivors(now, id);
    }

    /// Answers a read from a node that has no quorum and asks for surviving copies.
    pub(super) fn answer_survivor(&mut self, now: Instant, origin: Origin, partition: PartitionId, forward: &Forward) {
        // If the sender knows a newer epoch, it also knows a newer in-sync set, which this copy may have left.
        // Readers have compared their last sets already.
        let view = &self.context.view;
        let is_current = self.replicas.owns(partition)
            && (view.readers.is_some() || view.record(partition).is_some_and(|record| record.epoch >= forward.epoch));
        if is_current {
            self.catch_up(now, partition);
        }
        let response = if is_current { self.read_survivor(now, partition, &forward.request.operation) } else { None };
        let result = response.ok_or_else(|| self.context.no_survivor(partition));
        self.outbox.reply(origin, result);
    }

    /// Handles the answer of a node that was asked for its surviving copy. An error only means that this one node can't
    /// answer.
    pub(super) fn on_survivor_answered(&mut self, id: RequestId, from: NodeId, result: Result<Response, Error>) {
        let is_registered = self.context.view.reader(from.slot) == Some(from);
        let Some(InFlight::Survivors { asked, partition, .. }) = self.in_flight.get_mut(id) else { return };
        if !is_registered || !asked.contains(from.slot) {
            return;
        }
        let partition = *partition;
        if result.is_err() {
            asked.remove(from.slot);
            if !asked.is_empty() {
                return;
            }
        }
        if let Some(in_flight) = self.in_flight.remove(id) {
            let result = result.map_err(|_| self.context.no_survivor(partition));
            self.outbox.reply(in_flight.origin(), result);
        }
    }

    /// Routes reads again that were forwarded before the quorum was lost. Asks silent survivors again, or gives up on
    /// them.
    pub(super) fn sweep_degraded(&mut self, now: Instant) {
        let is_degraded = self.context.view.is_degraded(now);
        if is_degraded && !self.waiting.is_empty() {
            self.waiting.retry_all();
        }
        let late = self.in_flight.ids_where(|in_flight| match in_flight {
            InFlight::Forwarded { work, .. } => is_degraded && !work.request.operation.is_write(),
            InFlight::Survivors { gives_up_at, .. } => now >= *gives_up_at,
            InFlight::Writing { .. } => false,
        });
        let again = self.in_flight.ids_where(|in_flight| match in_flight {
            InFlight::Survivors { gives_up_at, ask_again_at, .. } => (*ask_again_at..*gives_up_at).contains(&now),
            InFlight::Forwarded { .. } | InFlight::Writing { .. } => false,
        });
        for id in late {
            match self.in_flight.remove(id) {
                Some(InFlight::Survivors { work, partition, .. }) if is_degraded || now >= work.deadline => {
                    let error = self.context.no_survivor(partition);
                    self.outbox.reply(work.origin, Err(error));
                }
                // Either there is a leader again, or the read was forwarded while there still was one.
                Some(InFlight::Survivors { work, .. } | InFlight::Forwarded { work, .. }) => {
                    self.route(now, work);
                }
                _ => {}
            }
        }
        again.into_iter().for_each(|id| self.ask_survivors(now, id));
    }

    /// Reads from this node's copy, if that copy may answer.
    fn read_survivor(&mut self, now: Instant, partition: PartitionId, operation: &Operation) -> Option<Response> {
        let view = &self.context.view;
        if view.readers.is_some() && !view.readable(partition).contains(view.me.slot) {
            return None;
        }
        if let Operation::Run(_, run) = operation {
            return self.execute_degraded(now, partition, run).map(Response::Run);
        }
        let key: &Key = operation.key()?;
        let found = self.replicas[partition].read_degraded(now, key).ok()?;
        Some(found.map_or(Response::NotFoundDegraded, Response::Value))
    }

    fn ask_survivors(&mut self, now: Instant, id: RequestId) {
        let view = &self.context.view;
        let Some(InFlight::Survivors { work, partition, asked, ask_again_at, .. }) = self.in_flight.get_mut(id) else {
            return;
        };
        *ask_again_at = now + ASK_AGAIN_AFTER;
        let Some(key) = work.request.operation.key() else { return };
        let operation = match &work.request.operation {
            Operation::Run(_, run) => Operation::Run(Attempt::Degraded, Arc::clone(run)),
            _ => Operation::Get { key: key.clone(), consistency: Consistency::Degraded },
        };
        let timeout_ms = u32::try_from(work.deadline.since(now).as_millis()).unwrap_or(u32::MAX).max(1);
        let epoch = view.record(*partition).map(|record| record.epoch).unwrap_or_default();
        let request = Request::new(operation, timeout_ms);
        let forward = Box::new(Forward { id, hops: work.hops + 1, epoch, request });
        for to in asked.iter().filter_map(|slot| view.reader(slot)) {
            let message = PeerMessage::Shard(*partition, ShardMessage::Forward(forward.clone()));
            self.outbox.send(to, message);
        }
    }
}
