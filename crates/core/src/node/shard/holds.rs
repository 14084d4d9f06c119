//! Puts back popped jobs that no gateway settles.
//!
//! A blocking pop stores its job as a *hold*, until the client's gateway *settles* the hold by saying whether the client got
//! the job. The gateway may never do that: its node is down, can't reach the primary, or doesn't know the pop's outcome. Then
//! the primary puts the job back. If the client did get the job, it is delivered twice, but it is never lost.
//!
//! The primary can't tell why a gateway is late. So a gateway that is only waiting *renews* its holds.
//!
//! A hold also *lends* memory: on a full node, a worker's next write may reuse the memory of the job that it has popped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::SETTLED_AT_ONCE;
use jumpgate_commands::run::Outcome;
use jumpgate_types::api::{Database, Idempotency, Key, KeySpace, Operation, Request};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Instant, NodeId};
use jumpgate_types::redis::{Access, Attempt, Blocking, Hold, Protocol, Run, Settlement, Step};

use super::ShardCore;
use super::context::Context;
use super::in_flight::{Origin, Path, Work};
use super::replicas::Replicas;
use crate::replica::Replica;

/// How often the shard looks for overdue holds.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The most holds of one partition in one look. The next look continues after them.
const LOOKED_AT_MAX: usize = 4096;
/// How long a node that is up has to settle or renew a hold. Only time in which this primary can write counts.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// How long a node that was let go has to settle a hold. Such a node still answers its last clients.
const LET_GO_WITHIN: Duration = Duration::from_secs(2);
/// The time for a put-back. If the hold is still there after that, the put-back is tried again.
const PUT_BACK_WITHIN: Duration = Duration::from_secs(1);
/// A hold lends twice its size plus this much. The worker's note of the job may use another encoding, and need an
/// index.
const LENT_BYTES_MIN: u64 = 2048;

/// What a shard knows of the holds in the partitions that it leads.
#[derive(Debug)]
pub(super) struct Holds {
    /// The partitions that may have holds, by index.
    partitions: BTreeMap<usize, PartitionHolds>,
    look_at: Instant,
}

#[derive(Debug)]
struct PartitionHolds {
    /// A clock that runs only while this primary can write.
    served: Duration,
    /// The holds that earlier looks have found.
    seen: BTreeMap<Key, Seen>,
    /// The hold after which the next look goes on.
    after: Option<Key>,
    /// The bytes that the holds have lent and no write has borrowed yet. Some of those holds may have ended since.
    credit_bytes: u64,
}

/// Two times on the clock [`PartitionHolds::served`].
#[derive(Clone, Copy, Debug)]
struct Seen {
    /// When the hold was first seen, or last renewed.
    since: Duration,
    /// Until when a put-back of the hold may be under way.
    rests_until: Duration,
}

impl Default for Holds {
    fn default() -> Self {
        Self { partitions: BTreeMap::new(), look_at: Instant::FAR }
    }
}

const fn lent_by(holds: u64, bytes: u64) -> u64 {
    2 * bytes + holds * LENT_BYTES_MIN
}

/// Whether the replica at `index` is a primary and has holds.
fn leads_holds(replicas: &Replicas, index: usize) -> bool {
    let has_holds = |replica: &Replica| replica.table().census(KeySpace::Database(Database::HOLDS)).keys > 0;
    replicas.get(index).is_some_and(|replica| has_holds(replica) && replica.is_primary())
}

/// How long `node` has to settle a hold.
fn time_to_settle(node: Option<NodeId>, context: &Context) -> Duration {
    match node {
        Some(node) if context.is_up(node) => SETTLED_WITHIN,
        Some(node) if context.view.let_go.contains(node.slot) => LET_GO_WITHIN,
        _ => Duration::ZERO,
    }
}

impl Holds {
    pub(super) const fn due_at(&self) -> Instant {
        self.look_at
    }

    /// Begins to watch the replica at `index` if it has holds. Call this when it has applied effects or begun to serve.
    #[inline]
    pub(super) fn note(&mut self, now: Instant, index: usize, replicas: &Replicas) {
        if leads_holds(replicas, index) {
            self.partitions.entry(index).or_insert_with(|| PartitionHolds {
                served: Duration::ZERO,
                seen: BTreeMap::new(),
                after: None,
                credit_bytes: u64::MAX,
            });
            self.look_at = self.look_at.min(now + LOOK_EVERY);
        }
    }

    /// Starts the time of these holds again.
    pub(super) fn renew(&mut self, index: usize, holds: impl Iterator<Item = Key>) {
        let known = self.partitions.get_mut(&index).filter(|_| is_enforced(Rule::HoldsAreRenewed));
        let Some(PartitionHolds { served, seen, .. }) = known else { return };
        for hold in holds {
            seen.entry(hold).and_modify(|seen| seen.since = *served);
        }
    }

    /// Notes that a blocking step for `route` has arrived. A try renews the hold that an earlier attempt may have made, because
    /// the gateway doesn't know of that hold yet.
    pub(super) fn note_step(&mut self, index: usize, route: &Key, attempt: Attempt, step: &Blocking) {
        if let Blocking::Try { client, number, holds: true } = step
            && (*number > 0 || attempt != Attempt::First)
        {
            self.renew(index, std::iter::once_with(|| Key::of_hold(route, client.ticket.id)));
        }
    }

    /// How many bytes the holds of the partition at `index` lend on a full node, for the notes of their workers.
    pub(super) fn lent_bytes(&self, index: usize, replicas: &Replicas) -> u64 {
        let known = self.partitions.get(&index).filter(|_| is_enforced(Rule::HoldsLendRoom));
        known.map_or(0, |known| {
            let census = replicas[index].table().census(KeySpace::Database(Database::HOLDS));
            known.credit_bytes.min(lent_by(census.keys, census.bytes))
        })
    }

    pub(super) fn is_watched(&self, index: usize) -> bool {
        self.partitions.contains_key(&index)
    }

    /// Counts what a run lends and borrows. It borrows what it adds beyond `free_bytes`. So each job's memory is lent once,
    /// and other writes can't use it again and again.
    fn count_loans(&mut self, index: usize, outcome: &Outcome, free_bytes: u64, replicas: &Replicas) {
        let Some(credit_bytes) = self.partitions.get(&index).map(|known| known.credit_bytes) else { return };
        let borrowed = outcome.added_bytes.saturating_sub(free_bytes);
        let left = if borrowed == 0 { credit_bytes } else { self.lent_bytes(index, replicas).saturating_sub(borrowed) };
        // A pop changes its list first, so only the deletes of confirmed holds may follow its hold.
        let mut holds = outcome.changes.iter().rev().take_while(|(key, _)| key.is_hold());
        let new_hold = holds.find_map(|(_, change)| change.record.as_ref());
        let lent = new_hold.map_or(0, |record| lent_by(1, record.value.len() as u64));
        self.partitions.entry(index).and_modify(|known| known.credit_bytes = left.saturating_add(lent));
    }

    /// Looks at the next holds of each partition. Returns the put-backs of the overdue ones, by the key that routes them.
    fn take_overdue(&mut self, now: Instant, context: &Context, replicas: &Replicas) -> BTreeMap<Key, Vec<Settlement>> {
        self.partitions.retain(|index, _| leads_holds(replicas, *index));
        let mut overdue = BTreeMap::new();
        for (index, known) in &mut self.partitions {
            if forbids(Rule::AbandonedHoldsGoBack, replicas[*index].is_serving() && context.has_lease(now)) {
                known.find_overdue(&replicas[*index], context, &mut overdue);
            }
        }
        self.look_at = if self.partitions.is_empty() { Instant::FAR } else { now + LOOK_EVERY };
        overdue
    }
}

impl PartitionHolds {
    /// Looks at the next holds of `replica`, and adds the overdue ones to `overdue`.
    fn find_overdue(&mut self, replica: &Replica, context: &Context, overdue: &mut BTreeMap<Key, Vec<Settlement>>) {
        self.served += LOOK_EVERY;
        let served = self.served;
        let prefix = Database::HOLDS.prefix();
        let after = self.after.take();
        let mut found = BTreeMap::new();
        for stored in replica.table().scan(&prefix, after.as_ref()).take(LOOKED_AT_MAX) {
            let hold = stored.key();
            let mut seen = self.seen.get(&hold).copied().unwrap_or(Seen { since: served, rests_until: served });
            if served >= seen.rests_until.max(seen.since + time_to_settle(Hold::node_in(stored.value()), context))
                && let Some(route) = Key::route_of_hold(hold.as_bytes())
                && let settlements = overdue.entry(route).or_default()
                && settlements.len() < SETTLED_AT_ONCE
            {
                settlements.push(Settlement { hold: hold.clone(), delivered: None });
                seen.rests_until = served + PUT_BACK_WITHIN;
            }
            found.insert(hold, seen);
        }
        self.after = found.keys().next_back().filter(|_| found.len() == LOOKED_AT_MAX).cloned();
        let is_before = |hold: &Key| after.as_ref().is_some_and(|after| hold <= after);
        self.seen.retain(|hold, _| is_before(hold) || self.after.as_ref().is_some_and(|last| hold > last));
        self.seen.append(&mut found);
    }
}

impl ShardCore {
    /// Counts the memory that a run which is about to be ordered lends with a new hold, or borrows from earlier ones.
    pub(super) fn note_loans(&mut self, index: usize, outcome: &Outcome) {
        if self.holds.is_watched(index) {
            let free_bytes = self.within_room(index, self.node_quota(index, false)).bytes;
            self.holds.count_loans(index, outcome, free_bytes, &self.replicas);
        }
    }

    pub(super) fn put_back_overdue_jobs(&mut self, now: Instant) {
        for (key, settlements) in self.holds.take_overdue(now, &self.context, &self.replicas) {
            let steps = vec![Step::Blocking(Box::new(Blocking::Settle(settlements)))];
            let run = Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled: 0 };
            let once = Idempotency::of_gateway(self.cursors.random_bits(), 0);
            self.execute_own(now, run, once);
        }
    }

    /// Executes a run that the primary has made itself, as if a gateway had sent it. Nobody waits for the answer.
    pub(super) fn execute_own(&mut self, now: Instant, run: Run, once: Idempotency) {
        let deadline = now + PUT_BACK_WITHIN;
        let operation = Operation::Run(Attempt::First, Arc::new(run));
        let request = Request { operation, once: Some(once), timeout_ms: PUT_BACK_WITHIN.as_millis() as u32 };
        let origin = Origin::Peer { node: self.context.view.me, id: self.outbox.new_id(), until: deadline };
        self.route(now, Work::new(origin, request, deadline, Path::Direct));
    }
}
