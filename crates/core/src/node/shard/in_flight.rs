//! The requests that a shard has accepted and not answered yet. A request is *in flight* once a replica or another node
//! works on it. It is *waiting* while nothing can be done for it, for example during a failover.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_requests::lane::EXTENSION;
use jumpgate_types::api::{Key, Operation, Request};
use jumpgate_types::base::{Epoch, Instant, NodeId, PartitionId, RequestId, SlotSet};
use jumpgate_types::redis::{Attempt, Blocking, Run, Step};
use rustc_hash::FxHashMap;

use crate::replica::Changes;

/// The least time between two extensions of a long run's deadline.
const EXTEND_EVERY: Duration = Duration::from_secs(2);
/// The capacity that the map of requests in flight keeps when it shrinks.
const IN_FLIGHT_CAPACITY_MIN: usize = 512;

/// How a follower passes a `Get` or a `Put` to its primary. A run always takes the direct path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// As [`FollowerMode`](jumpgate_types::base::FollowerMode) says.
    Configured,
    /// Straight to the primary, unless such requests have lately got no answer. The caller must repeat a request that
    /// fails before its time is over.
    Direct,
}

/// A request and its origin.
#[derive(Debug)]
pub(super) struct Work {
    pub(super) origin: Origin,
    pub(super) request: Request,
    /// The request isn't begun after this time, even if the time for its answer was extended.
    pub(super) deadline: Instant,
    /// When the time for its answer was last [extended](super::long_runs).
    pub(super) extended_at: Option<Instant>,
    /// The size of the run's last draft, if that draft was a write with a long reply. Otherwise 0.
    pub(super) moved_bytes: u32,
    /// What the run's last draft counts against the pace as data.
    pub(super) paced_bytes: u32,
    pub(super) room_wait: RoomWait,
    pub(super) path: Path,
    /// How many times the request was forwarded.
    pub(super) hops: u8,
    /// The partition's epoch in the sender's view. The request waits while this node knows only an older one.
    pub(super) epoch_min: Epoch,
}

/// The wait of a run that was too large for the room of a process.
#[derive(Clone, Copy, Debug)]
pub(super) struct RoomWait {
    /// When it first lacked room.
    pub(super) since: Instant,
    /// It isn't drafted again before this time.
    pub(super) paused_until: Instant,
}

impl RoomWait {
    const NONE: Self = Self { since: Instant::FAR, paused_until: Instant::ZERO };
}

impl Work {
    /// A request that hasn't been forwarded or tried yet. It is boxed, because it moves many times on its way.
    #[inline]
    pub(super) fn new(origin: Origin, request: Request, deadline: Instant, path: Path) -> Box<Self> {
        Box::new(Self {
            origin,
            request,
            deadline,
            extended_at: None,
            moved_bytes: 0,
            paced_bytes: 0,
            room_wait: RoomWait::NONE,
            path,
            hops: 0,
            epoch_min: Epoch::ZERO,
        })
    }

    /// When the request is answered at the latest.
    pub(super) fn answer_by(&self) -> Instant {
        self.extended_at.map_or(self.deadline, |at| at.max(self.deadline) + EXTENSION)
    }

    pub(super) fn may_be_extended(&self, now: Instant) -> bool {
        self.extended_at.is_none_or(|at| now >= at + EXTEND_EVERY)
    }

    /// Extends the time for the answer. Returns the origin as it was before, because the notice of the extension is useless
    /// after the old time.
    pub(super) fn extend(&mut self, now: Instant) -> Origin {
        self.extended_at = Some(now);
        let before = self.origin;
        if let Origin::Peer { node, id, .. } = before {
            self.origin = Origin::Peer { node, id, until: self.answer_by() };
        }
        before
    }

    /// Whether the request is a read, or a write that its gateway can repeat under the same idempotency key.
    pub(super) fn is_repeatable(&self) -> bool {
        let Request { operation, once, .. } = &self.request;
        !operation.is_write() || once.is_some_and(|once| once.gateway_and_number().is_some())
    }

    pub(super) const fn is_run(&self) -> bool {
        matches!(self.request.operation, Operation::Run(..))
    }

    /// Whether the request is a run of which an earlier attempt may have been executed.
    pub(super) const fn is_repeat(&self) -> bool {
        matches!(self.request.operation, Operation::Run(Attempt::Repeat | Attempt::LookUp, _))
    }

    /// Whether the request is a run with a script.
    pub(super) fn has_script(&self) -> bool {
        matches!(&self.request.operation, Operation::Run(_, run) if run.steps.iter().any(Step::has_script))
    }

    /// Whether the request is the wait of a blocked client. Its gateway sends a wait again whenever it fails.
    pub(super) fn is_wait(&self) -> bool {
        matches!(self.blocking_step(), Some(Blocking::Wait { .. }))
    }

    /// Whether the request only confirms held jobs, or puts them back.
    pub(super) fn is_settlement(&self) -> bool {
        matches!(self.blocking_step(), Some(Blocking::Settle(_)))
    }

    fn blocking_step(&self) -> Option<&Blocking> {
        if let Operation::Run(_, run) = &self.request.operation { blocking_step(run) } else { None }
    }
}

/// The first step of `run`, if the run belongs to a blocking command.
pub(super) fn blocking_step(run: &Run) -> Option<&Blocking> {
    if let [Step::Blocking(step), ..] = &run.steps[..] { Some(step) } else { None }
}

/// The keys that `operation` reads or changes.
pub(super) fn keys_of(operation: &Operation) -> impl Iterator<Item = &Key> {
    let (single, parts) = match operation {
        Operation::Batch(parts) => (None, &parts[..]),
        single => (single.key(), &[][..]),
    };
    single.into_iter().chain(parts.iter().map(|part| &part.key))
}

/// The receiver of a request's answer: a client of this node, or the node that has forwarded the request. That node
/// stops waiting at `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Client(RequestId),
    Peer { node: NodeId, id: RequestId, until: Instant },
}

/// A request that waits for a replica or another node.
#[derive(Debug)]
pub(super) enum InFlight {
    /// A write that waits for a commit in this shard. Its changes and replies have `amplified_bytes` more than its commands.
    Writing { origin: Origin, deadline: Instant, amplified_bytes: u32 },
    /// A request that another node handles.
    Forwarded { to: NodeId, work: Box<Work> },
    /// Without a quorum: a read that was sent to all surviving copies. `asked` has the nodes that haven't refused.
    Survivors { work: Box<Work>, partition: PartitionId, asked: SlotSet, ask_again_at: Instant, gives_up_at: Instant },
}

impl InFlight {
    const fn amplified_bytes(&self) -> usize {
        if let Self::Writing { amplified_bytes, .. } = self { *amplified_bytes as usize } else { 0 }
    }

    pub(super) fn deadline(&self) -> Instant {
        match self {
            Self::Writing { deadline, .. } => *deadline,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.answer_by(),
        }
    }

    pub(super) const fn origin(&self) -> Origin {
        match self {
            Self::Writing { origin, .. } => *origin,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.origin,
        }
    }

    pub(super) fn is_write(&self) -> bool {
        match self {
            Self::Writing { .. } => true,
            Self::Forwarded { work, .. } | Self::Survivors { work, .. } => work.request.operation.is_write(),
        }
    }
}

/// The requests in flight, by the id under which their answer will come.
#[derive(Debug, Default)]
pub(super) struct InFlightRequests {
    requests: FxHashMap<RequestId, InFlight>,
    /// The sum over all writes.
    amplified_bytes: usize,
}

impl InFlightRequests {
    pub(super) const fn amplified_bytes(&self) -> usize {
        self.amplified_bytes
    }

    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn contains(&self, id: RequestId) -> bool {
        self.requests.contains_key(&id)
    }

    pub(super) fn insert(&mut self, id: RequestId, in_flight: InFlight) {
        self.amplified_bytes += in_flight.amplified_bytes();
        self.amplified_bytes -= self.requests.insert(id, in_flight).map_or(0, |replaced| replaced.amplified_bytes());
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<InFlight> {
        self.requests.remove(&id).inspect(|removed| self.amplified_bytes -= removed.amplified_bytes())
    }

    pub(super) fn get_mut(&mut self, id: RequestId) -> Option<&mut InFlight> {
        self.requests.get_mut(&id)
    }

    /// The request `id`, if it was forwarded to `node`.
    pub(super) fn forwarded_to(&mut self, id: RequestId, node: NodeId) -> Option<&mut Work> {
        match self.get_mut(id)? {
            InFlight::Forwarded { to, work } if *to == node => Some(work),
            _ => None,
        }
    }

    /// The ids of the requests for which `is_wanted` holds, the oldest first. The map's own order is arbitrary, and must not
    /// show in the outputs.
    pub(super) fn ids_where(&self, is_wanted: impl Fn(&InFlight) -> bool) -> Vec<RequestId> {
        let wanted = self.requests.iter().filter(|(_, in_flight)| is_wanted(in_flight));
        let mut ids: Vec<RequestId> = wanted.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        ids
    }

    /// Frees the capacity that a burst of requests has left, because each search visits all of it.
    pub(super) fn shrink(&mut self) {
        self.requests.shrink_to(IN_FLIGHT_CAPACITY_MIN.max(4 * self.requests.len()));
    }
}

/// The requests that can't begin yet, and which of them are worth retrying.
///
/// Thousands of requests may wait while hundreds of partitions begin to be served one by one. So a change in one partition
/// retries only that partition's requests.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    requests: Vec<(PartitionId, Box<Work>)>,
    are_all_due: bool,
    due_partitions: Vec<PartitionId>,
    /// The partitions in which a read waits for the delete of an expired record to be committed.
    deletes_awaited: BTreeSet<PartitionId>,
}

impl WaitingRequests {
    pub(super) const fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn push(&mut self, partition: PartitionId, work: Box<Work>) {
        self.requests.push((partition, work));
    }

    /// Makes all requests due for a retry.
    pub(super) const fn retry_all(&mut self) {
        self.are_all_due = true;
    }

    /// Makes all requests due if one has reached its deadline. The retry then refuses that request.
    pub(super) fn retry_if_overdue(&mut self, now: Instant) {
        self.are_all_due |= self.requests.iter().any(|(_, work)| now >= work.deadline);
    }

    /// Makes the requests of `partition` due when its replica next applies an effect.
    pub(super) fn await_delete(&mut self, partition: PartitionId) {
        self.deletes_awaited.insert(partition);
    }

    /// Makes the requests of `partition` due if its replica can serve more after these `changes`.
    pub(super) fn note_changes(&mut self, partition: PartitionId, changes: &Changes) {
        if changes.serves_more || changes.applied > 0 && self.deletes_awaited.remove(&partition) {
            self.due_partitions.push(partition);
        }
    }

    pub(super) const fn has_due(&self) -> bool {
        self.are_all_due || !self.due_partitions.is_empty()
    }

    /// Removes the requests that are due for a retry, in the order in which they began to wait.
    pub(super) fn take_due(&mut self) -> Vec<(PartitionId, Box<Work>)> {
        let partitions = std::mem::take(&mut self.due_partitions);
        if std::mem::take(&mut self.are_all_due) {
            std::mem::take(&mut self.requests)
        } else {
            self.requests.extract_if(.., |(partition, _)| partitions.contains(partition)).collect()
        }
    }

    /// Removes the requests for which `is_wanted` holds.
    pub(super) fn take_where(&mut self, is_wanted: impl Fn(&Work) -> bool) -> Vec<(PartitionId, Box<Work>)> {
        self.requests.extract_if(.., |(_, work)| is_wanted(work)).collect()
    }
}
