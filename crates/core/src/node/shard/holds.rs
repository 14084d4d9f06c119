//! Puts back the held jobs that no gateway settles: its node is down, or can't reach the primary, or has missed a late try.
//!
//! If the client has got them after all, they are delivered twice. Nothing is lost either way.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::blocking::SETTLED_AT_ONCE;
use jumpgate_types::api::{Database, Idempotency, Key, KeySpace, Operation, Request};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Epoch, Instant, NodeId};
use jumpgate_types::redis::{Access, Attempt, Blocking, Hold, Protocol, Run, Settlement, Step};

use super::waiters::is_up;
use super::{Origin, ShardCore, Work};

/// How often holds are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// So many of a partition are looked at. There is about one for each client that is being answered.
const LOOKED_AT_MAX: usize = 4096;
/// How long a node that is up has to settle a hold. It counts only while this primary can write.
const SETTLED_WITHIN: Duration = Duration::from_secs(10);
/// The same for a node that was let go, and still answers its last clients.
const LET_GO_WITHIN: Duration = Duration::from_secs(2);
/// The time for a put-back. If the hold is still there then, it is tried again.
const PUT_BACK_WITHIN: Duration = Duration::from_secs(1);

/// What a shard knows of the holds in the partitions that it leads.
#[derive(Debug)]
pub(super) struct Holds {
    /// The indices of the partitions that may have any.
    partitions: BTreeSet<usize>,
    seen: BTreeMap<Key, Seen>,
    pub(super) look_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    since: Instant,
    /// Until then a put-back is under way.
    rests_until: Instant,
}

impl Default for Holds {
    fn default() -> Self {
        Self { partitions: BTreeSet::new(), seen: BTreeMap::new(), look_at: Instant::FAR }
    }
}

impl ShardCore {
    /// The replica at `index` has applied effects, or has begun to serve.
    #[inline]
    pub(super) fn note_holds(&mut self, now: Instant, index: usize) {
        let replica = &self.replicas[index];
        if replica.table().census(KeySpace::Database(Database::HOLDS)).keys > 0 && replica.is_primary() {
            self.holds.partitions.insert(index);
            self.holds.look_at = self.holds.look_at.min(now + LOOK_EVERY);
        }
    }

    /// Puts back the jobs of overdue holds.
    pub(super) fn look_at_holds(&mut self, now: Instant) {
        let before = std::mem::take(&mut self.holds);
        let mut overdue: BTreeMap<Key, Vec<Settlement>> = BTreeMap::new();
        for index in before.partitions.into_iter().filter(|index| *index < self.replicas.len()).collect::<Vec<_>>() {
            self.note_holds(now, index);
            let replica = &self.replicas[index];
            if !forbids(Rule::AbandonedHoldsGoBack, replica.is_serving() && now < self.lease_until) {
                continue;
            }
            let prefix = Database::HOLDS.prefix();
            for stored in replica.table().scan(&prefix, None).take(LOOKED_AT_MAX) {
                let hold = stored.key();
                let mut seen = before.seen.get(&hold).copied().unwrap_or(Seen { since: now, rests_until: now });
                if now >= seen.rests_until.max(seen.since + self.patience_with(Hold::node_in(stored.value())))
                    && let Some(route) = Key::route_of_hold(hold.as_bytes())
                    && let settlements = overdue.entry(route).or_default()
                    && settlements.len() < SETTLED_AT_ONCE
                {
                    settlements.push(Settlement { hold: hold.clone(), delivered: None });
                    seen.rests_until = now + PUT_BACK_WITHIN;
                }
                self.holds.seen.insert(hold, seen);
            }
        }
        overdue.into_iter().for_each(|(route, settlements)| self.put_back(now, route, settlements));
    }

    fn patience_with(&self, node: Option<NodeId>) -> Duration {
        match node {
            Some(node) if is_up(&self.view, node) => SETTLED_WITHIN,
            Some(node) if self.view.let_go.contains(node.slot) => LET_GO_WITHIN,
            _ => Duration::ZERO,
        }
    }

    /// Executes a settlement as if a gateway had sent it. Nobody waits for the answer.
    fn put_back(&mut self, now: Instant, key: Key, settlements: Vec<Settlement>) {
        let steps = vec![Step::Blocking(Box::new(Blocking::Settle(settlements)))];
        let run = Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled: 0 };
        let (once, deadline) = (Some(Idempotency::of_gateway(self.random_bits(), 0)), now + PUT_BACK_WITHIN);
        let operation = Operation::Run(Attempt::First, Arc::new(run));
        let request = Request { operation, once, timeout_ms: PUT_BACK_WITHIN.as_millis() as u32 };
        let origin = Origin::Peer { node: self.view.me, id: self.new_id(), until: deadline };
        let (path, epoch_min) = (super::Path::Direct, Epoch::ZERO);
        self.route(now, Work { origin, request, deadline, is_extended: false, path, hops: 0, epoch_min });
    }
}
