//! Puts back the held jobs that no gateway settles: its node is down, or can't reach the primary, or is in doubt. It also
//! counts the memory that held jobs lend.
//!
//! If the client has got a job after all, it is delivered twice. Nothing is lost either way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::SETTLED_AT_ONCE;
use jumpgate_commands::run::Outcome;
use jumpgate_types::api::{Database, Idempotency, Key, KeySpace, Operation, Request};
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Epoch, Instant, NodeId};
use jumpgate_types::redis::{Access, Attempt, Blocking, Hold, Protocol, Run, Settlement, Step};

use super::waiters::is_up;
use super::{Origin, ShardCore, Work};

/// How often holds are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// So many of a partition are looked at. The next look goes on after them.
const LOOKED_AT_MAX: usize = 4096;
/// How long a node that is up has to settle a hold. It counts only while this primary can write.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// The same for a node that was let go, and still answers its last clients.
const LET_GO_WITHIN: Duration = Duration::from_secs(2);
/// The time for a put-back. If the hold is still there then, it is tried again.
const PUT_BACK_WITHIN: Duration = Duration::from_secs(1);
/// A hold lends twice its size and this much: its worker's note may have the job in another encoding, and an index.
const LENT_BYTES_MIN: u64 = 2048;

/// What a shard knows of the holds in the partitions that it leads.
#[derive(Debug)]
pub(super) struct Holds {
    /// By the indices of the partitions that may have any.
    partitions: BTreeMap<usize, PartitionHolds>,
    pub(super) look_at: Instant,
}

#[derive(Debug)]
struct PartitionHolds {
    /// A clock that runs only while this primary can write.
    served: Duration,
    /// For each hold, the time on that clock at which it was first seen, and until which a put-back is under way.
    seen: BTreeMap<Key, Seen>,
    /// The hold after which the next look goes on.
    after: Option<Key>,
    /// What the holds have lent, less what was taken of it. They may have ended since.
    credit_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    since: Duration,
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

impl ShardCore {
    /// The replica at `index` has applied effects, or has begun to serve.
    #[inline]
    pub(super) fn note_holds(&mut self, now: Instant, index: usize) {
        if self.leads_holds(index) {
            self.holds.partitions.entry(index).or_insert_with(|| PartitionHolds {
                served: Duration::ZERO,
                seen: BTreeMap::new(),
                after: None,
                credit_bytes: u64::MAX,
            });
            self.holds.look_at = self.holds.look_at.min(now + LOOK_EVERY);
        }
    }

    fn leads_holds(&self, index: usize) -> bool {
        let replica = self.replicas.get(index);
        replica.is_some_and(|it| it.table().census(KeySpace::Database(Database::HOLDS)).keys > 0 && it.is_primary())
    }

    /// How much the holds of the partition at `index` lend to a full node, for the notes of their workers.
    pub(super) fn lent_bytes(&self, index: usize) -> u64 {
        let known = self.holds.partitions.get(&index).filter(|_| is_enforced(Rule::HoldsLendRoom));
        known.map_or(0, |known| {
            let census = self.replicas[index].table().census(KeySpace::Database(Database::HOLDS));
            known.credit_bytes.min(lent_by(census.keys, census.bytes))
        })
    }

    /// Counts what a run that is about to be ordered lends and borrows. So each job lends its room once, and other writes
    /// can't use it again and again.
    pub(super) fn note_loans(&mut self, index: usize, outcome: &Outcome) {
        let Some(credit_bytes) = self.holds.partitions.get(&index).map(|known| known.credit_bytes) else { return };
        let borrowed = outcome.added_bytes.saturating_sub(self.room(index, true).bytes);
        let left = if borrowed == 0 { credit_bytes } else { self.lent_bytes(index).saturating_sub(borrowed) };
        // A pop changes its list, and then makes its hold.
        let new_hold = outcome.changes.last().filter(|(key, _)| key.is_hold()).and_then(|(_, it)| it.record.as_ref());
        let lent = new_hold.map_or(0, |record| lent_by(1, record.value.len() as u64));
        self.holds.partitions.entry(index).and_modify(|known| known.credit_bytes = left.saturating_add(lent));
    }

    /// Puts back the jobs of overdue holds.
    pub(super) fn look_at_holds(&mut self, now: Instant) {
        let mut partitions = std::mem::take(&mut self.holds.partitions);
        partitions.retain(|index, _| self.leads_holds(*index));
        let mut overdue = BTreeMap::new();
        for (index, known) in &mut partitions {
            if forbids(Rule::AbandonedHoldsGoBack, self.replicas[*index].is_serving() && now < self.lease_until) {
                self.find_overdue(*index, known, &mut overdue);
            }
        }
        self.holds = Holds { look_at: if partitions.is_empty() { Instant::FAR } else { now + LOOK_EVERY }, partitions };
        overdue.into_iter().for_each(|(route, settlements)| self.put_back(now, route, settlements));
    }

    /// Looks at the next holds of the partition at `index`, and adds the overdue ones to `overdue`, by their routes.
    fn find_overdue(&self, index: usize, known: &mut PartitionHolds, overdue: &mut BTreeMap<Key, Vec<Settlement>>) {
        known.served += LOOK_EVERY;
        let (served, prefix, after) = (known.served, Database::HOLDS.prefix(), known.after.take());
        let mut found = BTreeMap::new();
        for stored in self.replicas[index].table().scan(&prefix, after.as_ref()).take(LOOKED_AT_MAX) {
            let hold = stored.key();
            let mut seen = known.seen.get(&hold).copied().unwrap_or(Seen { since: served, rests_until: served });
            if served >= seen.rests_until.max(seen.since + self.patience_with(Hold::node_in(stored.value())))
                && let Some(route) = Key::route_of_hold(hold.as_bytes())
                && let settlements = overdue.entry(route).or_default()
                && settlements.len() < SETTLED_AT_ONCE
            {
                settlements.push(Settlement { hold: hold.clone(), delivered: None });
                seen.rests_until = served + PUT_BACK_WITHIN;
            }
            found.insert(hold, seen);
        }
        known.after = found.keys().next_back().filter(|_| found.len() == LOOKED_AT_MAX).cloned();
        let is_before = |hold: &Key| after.as_ref().is_some_and(|after| hold <= after);
        known.seen.retain(|hold, _| is_before(hold) || known.after.as_ref().is_some_and(|last| hold > last));
        known.seen.append(&mut found);
    }

    fn patience_with(&self, node: Option<NodeId>) -> Duration {
        match node {
            Some(node) if is_up(&self.view, node) => SETTLED_WITHIN,
            Some(node) if self.view.let_go.contains(node.slot) => LET_GO_WITHIN,
            _ => Duration::ZERO,
        }
    }

    fn put_back(&mut self, now: Instant, key: Key, settlements: Vec<Settlement>) {
        let steps = vec![Step::Blocking(Box::new(Blocking::Settle(settlements)))];
        let run = Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled: 0 };
        let once = Idempotency::of_gateway(self.random_bits(), 0);
        self.execute_own(now, run, once);
    }

    /// Executes a run of the primary's own, as if a gateway had sent it. Nobody waits for the answer.
    pub(super) fn execute_own(&mut self, now: Instant, run: Run, once: Idempotency) {
        let (once, deadline) = (Some(once), now + PUT_BACK_WITHIN);
        let operation = Operation::Run(Attempt::First, Arc::new(run));
        let request = Request { operation, once, timeout_ms: PUT_BACK_WITHIN.as_millis() as u32 };
        let origin = Origin::Peer { node: self.view.me, id: self.new_id(), until: deadline };
        let (path, epoch_min) = (super::Path::Direct, Epoch::ZERO);
        self.route(
            now,
            Work { origin, request, deadline, extended_at: None, moved_bytes: 0, path, hops: 0, epoch_min },
        );
    }
}
