//! Simulates client-side caching (`CLIENT TRACKING`): one client with a cache at each node that gets key events. The
//! client's gateway has the real [`TrackingTable`], and confirms reads as a real gateway does.
//!
//! Like the Java client Lettuce, the client keeps a value until an invalidation arrives after the read. The client
//! stores a reply a moment after receiving it. So it misses the invalidations up to the reply, and those of writes that
//! the read has seen.
//!
//! Promise: in the end no client has a value whose key has changed after the reply.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::tracking::{TrackingTable, committed_in, committed_step};
use jumpgate_core::node::{Path, Submitted};
use jumpgate_types::api::{Consistency, Key, Operation, Request, Response};
use jumpgate_types::base::{Feature, Instant, RequestId, Seq, ShardId, Slot};
use jumpgate_types::redis::{Access, Attempt, Protocol, Run};

use super::ledger::Ledger;
use super::workload::{keys, spaces};
use crate::world::{Answer, Event, World};

/// The client's number in its table.
const CLIENT: u64 = 0;
/// How long its gateway waits for events, and how often it looks.
const CONFIRMED_WITHIN: Duration = Duration::from_millis(200);
const LOOK_EVERY: Duration = Duration::from_millis(5);
const TIMEOUT_MS: u32 = 1000;

/// The client, and what its gateway knows of it.
#[derive(Debug, Default)]
pub(super) struct CachingClient {
    table: TrackingTable,
    cached: BTreeMap<Key, Cached>,
    read: Option<Read>,
}

#[derive(Clone, Copy, Debug)]
struct Cached {
    /// The number of the key space's last state when the read began.
    state: usize,
    /// The number of all changes of keys at the reply.
    changes: u64,
}

#[derive(Clone, Debug)]
struct Read {
    key: Key,
    state: usize,
    stage: Stage,
    waits_for: Option<(ShardId, RequestId)>,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Reading,
    AskingCommitted,
    CatchingUp { seq: Seq, until: Instant },
}

impl CachingClient {
    /// Takes an event of `key` that has reached its node.
    pub(super) fn on_event(&mut self, key: &Key, ledger: &Ledger) {
        if key.whole_database().is_some() {
            return self.cached.clear();
        }
        let Some(hash) = hash_of(key).filter(|hash| self.table.has(CLIENT, *hash)) else { return };
        self.table.on_told(CLIENT, hash);
        if self.cached.get(key).is_some_and(|cached| cached.state < ledger.last(key.space())) {
            self.cached.remove(key);
        }
    }

    /// The keys that it has cached, and that have changed since.
    pub(super) fn stale_keys<'a>(&'a self, ledger: &'a Ledger) -> impl Iterator<Item = &'a Key> {
        let changed_at = |key: &Key| ledger.messages.changed.get(key).map_or(0, |(_, number)| *number);
        self.cached.iter().filter(move |(key, cached)| changed_at(key) > cached.changes).map(|(key, _)| key)
    }
}

/// The number of a Redis client's key in the table.
fn hash_of(key: &Key) -> Option<u64> {
    spaces().into_iter().flat_map(keys).position(|known| known == *key).map(|place| place as u64)
}

impl World {
    fn caching_client(&mut self, slot: Slot) -> Option<&mut CachingClient> {
        self.redis.as_mut()?.subscribers.get_mut(&slot)?.caching_client.as_mut()
    }

    /// Lets the idle clients read the key that has changed last, unless they have it. Its event may still be on its way.
    pub(super) fn maybe_begin_cached_reads(&mut self) {
        let Some(redis) = &mut self.redis else { return };
        let Some((key, _)) = redis.ledger.messages.changed.iter().max_by_key(|(_, (_, number))| *number) else {
            return;
        };
        let (key, mut begun) = (key.clone(), Vec::new());
        let Some(hash) = hash_of(&key) else { return };
        for (slot, subscriber) in &mut redis.subscribers {
            let is_running = self.nodes[slot.index()].paused_until <= self.now;
            if let Some(client) = &mut subscriber.caching_client
                && is_running
                && client.read.is_none()
                && !client.cached.contains_key(&key)
            {
                client.table.add(CLIENT, hash);
                let state = redis.ledger.last(key.space());
                client.read = Some(Read { key: key.clone(), state, stage: Stage::Reading, waits_for: None });
                begun.push(*slot);
            }
        }
        for slot in begun {
            self.ask_for_cache(slot, Operation::Get { key: key.clone(), consistency: Consistency::default() });
        }
    }

    fn ask_for_cache(&mut self, slot: Slot, operation: Operation) {
        let path = if matches!(operation, Operation::Get { .. }) { Path::Configured } else { Path::Direct };
        match self.submit_by(slot, path, Request::new(operation, TIMEOUT_MS)) {
            Some((_, Submitted::Now(answer))) => self.on_cache_answer(slot, answer),
            Some((shard, Submitted::Later(request))) => {
                if let Some(read) = self.caching_client(slot).and_then(|client| client.read.as_mut()) {
                    read.waits_for = Some((shard, request));
                }
                if self.has_answer(slot, shard, request) {
                    self.maybe_wake_caching_client(slot, shard, request);
                }
            }
            None => {}
        }
    }

    /// Lets the client at `slot` go on, if it waits for the answer to this request.
    pub(crate) fn maybe_wake_caching_client(&mut self, slot: Slot, shard: ShardId, request: RequestId) {
        let read = self.caching_client(slot).and_then(|client| client.read.as_ref());
        if read.is_some_and(|read| read.waits_for == Some((shard, request))) {
            self.push(self.now, Event::CachingClient { slot });
        }
    }

    pub(crate) fn step_caching_client(&mut self, slot: Slot) {
        let paused_until = self.nodes[slot.index()].paused_until;
        if paused_until > self.now {
            return self.push(paused_until, Event::CachingClient { slot });
        }
        let Some(read) = self.caching_client(slot).and_then(|client| client.read.clone()) else { return };
        match (read.stage, read.waits_for) {
            (Stage::CatchingUp { seq, until }, _) => {
                let (partition, local) = (self.partition_of(&read.key), self.clock(slot));
                let node = self.nodes[slot.index()].node.as_mut();
                let has_caught_up = node.is_some_and(|node| node.handle_catch_up(local, partition, seq));
                self.settle(slot);
                if has_caught_up || self.now >= until {
                    self.reply_to_cache(slot, has_caught_up);
                } else {
                    self.push(self.now + LOOK_EVERY, Event::CachingClient { slot });
                }
            }
            (_, Some((shard, request))) if self.has_answer(slot, shard, request) => {
                if let Some(answer) = self.take_answer(slot, shard, request) {
                    self.on_cache_answer(slot, answer);
                }
            }
            _ => {}
        }
    }

    fn on_cache_answer(&mut self, slot: Slot, answer: Answer) {
        let can_confirm = self.node(slot).is_some_and(|node| node.view().level.has(Feature::TrackingBarrier));
        let now = self.now;
        let Some(client) = self.caching_client(slot) else { return };
        let Some(read) = &mut client.read else { return };
        let committed = match &answer {
            Ok(Response::Run(run)) => run.replies.first().and_then(committed_in),
            _ => None,
        };
        match (read.stage, committed) {
            (Stage::Reading, _) if answer.is_err() => client.read = None,
            (Stage::Reading, _) if can_confirm => {
                read.stage = Stage::AskingCommitted;
                let (key, steps) = (read.key.clone(), vec![committed_step()]);
                let run = Run { key, steps, access: Access::ALL, protocol: Protocol::Resp3, settled: 0 };
                self.ask_for_cache(slot, Operation::Run(Attempt::Read, Arc::new(run)));
            }
            (Stage::AskingCommitted, Some(seq)) => {
                read.stage = Stage::CatchingUp { seq, until: now + CONFIRMED_WITHIN };
                self.step_caching_client(slot);
            }
            _ => self.reply_to_cache(slot, false),
        }
    }

    fn reply_to_cache(&mut self, slot: Slot, is_confirmed: bool) {
        let changes = self.redis.as_ref().map_or(0, |redis| redis.ledger.messages.changes);
        let Some(client) = self.caching_client(slot) else { return };
        let Some(Read { key, state, .. }) = client.read.take() else { return };
        if let Some(hash) = hash_of(&key).filter(|_| is_confirmed) {
            client.table.confirm(CLIENT, hash);
        }
        self.note(|| format!("the caching client at {slot} stores {key:?}"));
        if let Some(client) = self.caching_client(slot) {
            client.cached.insert(key, Cached { state, changes });
        }
        self.count(if is_confirmed { "cached read confirmed" } else { "cached read not confirmed" });
    }
}
