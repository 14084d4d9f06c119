//! The gateways' interface to a node.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jumpgate_commands::source::KeyGap;
use jumpgate_commands::strings::StringSink;
use jumpgate_core::node::{Destination, Load, Path, ShardCore};
use jumpgate_gateway::service::{
    Answer, Answerer, BoxFuture, Core, DatabaseNodes, Deliveries, Faults, FeedSubscription, Health, Leadership,
    NodeAnswers, Place, SyncObstacle, SyncOutcome, SyncRequest, Usage, WriteStop, stopped,
};
use jumpgate_types::api::{
    AdminAction, AdminReport, AdminRequest, CensusScope, ClusterCensus, ClusterStatus, Database, Error, FeedCursor,
    FeedPart, HashSlotMap, JournalStatus, KeptStatus, Key, KeySpace, LastCopies, LayoutStatus, Location, NodeAnswer,
    NodeQuestion, PartitionMap, Request, RivalCluster, Unanswered, Value,
};
use jumpgate_types::base::Blob;
use jumpgate_types::base::{Instant, KeyHash, Level, NodeId, PartitionId, RequestId, Rng, Seq, ShardId, Slot, SlotSet};
use jumpgate_types::redis::{ChannelScope, TopicCount, TopicKind};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::shard::LockedShard;
use super::{Engine, FEED_SHARD};
use crate::runtime::control_input::ControlInput;

/// How long a new client of the feed waits until every node sends its changes to this node.
const FEED_LIVE_WITHIN: Duration = Duration::from_secs(5);
/// The time-out for one part of the missed changes.
const FEED_PART_WITHIN: Duration = Duration::from_secs(10);
/// The shard that collects censuses.
const CENSUS_SHARD: ShardId = ShardId(0);
/// A census needs every shard's lock. If a shard has been stuck for this long, the census is skipped, so that a request
/// for the status is still answered.
const SHARDS_ALIVE_FOR: Duration = Duration::from_secs(1);
/// How long no primary must have changed before clients are redirected. Until then the views of nodes may differ, and after a
/// failure partitions move more than once. It is over twice the longest election, after which a node that is cut off isn't ready.
const STEADY_AFTER: Duration = Duration::from_secs(3);
/// A control core that hasn't run for this long hangs.
const PULSE_ALIVE_FOR: Duration = Duration::from_secs(2);

impl Engine {
    /// Starts a census with `begin`, and waits up to `wait` for the result. `begin` gets the time that is left.
    async fn count_keys(
        &self,
        wait: Duration,
        begin: impl FnOnce(&mut ShardCore, Instant, Duration) -> Option<RequestId>,
    ) -> Option<ClusterCensus> {
        if self.progress_at().is_some_and(|at| self.now().since(at) > SHARDS_ALIVE_FOR) {
            return None;
        }
        let ends = tokio::time::Instant::now() + wait;
        let _permit = tokio::time::timeout_at(ends, self.censuses.acquire()).await.ok()?;
        let (sender, receiver) = oneshot::channel();
        self.with_shard(CENSUS_SHARD, |state, now| {
            let left = ends.saturating_duration_since(tokio::time::Instant::now());
            state.counting.extend(begin(&mut state.shard, now, left).map(|id| (id, sender)));
        });
        receiver.await.ok()
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults are for users' cores, and are wrong for a real node")]
impl Core for Engine {
    fn submit(&self, request: Request) -> Answer {
        self.submit_by(Path::Configured, request)
    }

    fn submit_one_direct(&self, request: Request) -> Answer {
        self.submit_by(Path::Direct, request)
    }

    fn submit_batch(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.submit_all(Path::Configured, requests)
    }

    fn submit_direct(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.submit_all(Path::Direct, requests)
    }

    fn read_one_at_once(&self, key: &Key) -> Option<Option<Value>> {
        self.with_shard_for_client(self.shard_of_key(key), |state, now| state.shard.read_at_once(now, key))
    }

    fn read_at_once(&self, keys: &[&Key]) -> Vec<Option<Option<Value>>> {
        let shards: Vec<ShardId> = keys.iter().map(|key| self.shard_of_key(key)).collect();
        let mut found = vec![None; keys.len()];
        for shard in (0..self.options.shards).map(ShardId).filter(|shard| shards.contains(shard)) {
            let nths = (0..shards.len()).filter(|nth| shards[*nth] == shard);
            self.with_shard_for_client(shard, |state, now| state.shard.read_all_at_once(now, keys, nths, &mut found));
        }
        found
    }

    fn read_strings(&self, keys: &[Key], sink: &mut StringSink<'_>) -> usize {
        let (mut count, mut has_room) = (0, true);
        while let Some((first, others)) = keys[count..].split_first().filter(|_| has_room) {
            let (shard, database) = (self.shard_of_key(first), first.space().database());
            let is_alike =
                |key: &&Key| database.is_some() && key.space() == first.space() || self.shard_of_key(key) == shard;
            let end = count + 1 + others.iter().take_while(is_alike).count();
            count += self.with_shard_for_client(shard, |state, now| {
                state.shard.read_strings(now, &keys[count..end], &mut |string| {
                    has_room = sink(string);
                    has_room
                })
            });
            has_room &= count == end;
        }
        count
    }

    fn answer_overdue(&self) {
        for (shard, locked) in (0..).map(ShardId).zip(&self.shards) {
            // If the lock is taken, its holder runs overdue timers, or hangs.
            if locked.try_lock().is_some() {
                self.with_shard(shard, |state, now| state.shard.handle_timeout(now));
            }
        }
    }

    fn was_paused_around(&self, ago: Duration) -> bool {
        let (now, view) = (self.now(), self.view.load());
        view.clocks.has_just_woken(now) || view.clocks.has_just_woken(now - ago)
    }

    fn since_pause_began(&self) -> Duration {
        let now = self.now();
        now.since(self.view.load().clocks.pause_began_at(now))
    }

    fn faults(&self) -> Faults {
        self.view.load().clocks.faults(self.now())
    }

    fn status(&self) -> BoxFuture<'_, ClusterStatus> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            if self.control.send(ControlInput::Status(sender)).await.is_err() {
                return ClusterStatus::default();
            }
            receiver.await.unwrap_or_default()
        })
    }

    fn layout(&self) -> BoxFuture<'_, Option<LayoutStatus>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            self.control.send(ControlInput::LayoutStatus(sender)).await.ok()?;
            receiver.await.ok()?
        })
    }

    fn rivals(&self) -> Vec<RivalCluster> {
        Vec::clone(&self.rivals.load())
    }

    fn kept(&self) -> KeptStatus {
        KeptStatus::clone(&self.kept.load())
    }

    fn journal(&self) -> JournalStatus {
        self.journal_status()
    }

    fn sync_journals(&self, request: SyncRequest) -> BoxFuture<'static, SyncOutcome> {
        Box::pin(Arc::clone(&self.sync_waits).wait(self.now(), request))
    }

    fn sync_obstacle(&self, partition: PartitionId) -> Option<SyncObstacle> {
        self.sync_waits.obstacle(partition)
    }

    #[inline]
    fn write_stop(&self) -> Option<WriteStop> {
        let stop = self.journal.write_gate.stop()?;
        if self.view.load().roster.slots.len() == 1 { Some(stop) } else { None }
    }

    fn rewrite_journal(&self) -> bool {
        self.journal.ask_for_rewrite();
        self.options.journal_queue_bytes.is_some()
    }

    fn census(&self, scope: CensusScope, wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        Box::pin(self.count_keys(wait, move |shard, now, left| shard.handle_census(now, scope, left)))
    }

    fn census_of(&self, servers: SlotSet, wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        Box::pin(self.count_keys(wait, move |shard, now, left| shard.handle_census_of(now, servers, left)))
    }

    fn usage(&self) -> Usage {
        let Load { memory_bytes, expired_keys, evicted_keys, .. } = self.load();
        let memory_peak_bytes = self.memory_peak_bytes.fetch_max(memory_bytes, Ordering::Relaxed).max(memory_bytes);
        let memory_limit_bytes = self.memory_bytes_max();
        Usage { memory_bytes, memory_peak_bytes, memory_limit_bytes, expired_keys, evicted_keys }
    }

    fn evicted_in_databases(&self) -> [u64; Database::COUNT as usize] {
        self.load().evicted_in_databases
    }

    fn forwarded_requests(&self) -> u64 {
        self.load().forwarded_requests
    }

    fn changes(&self) -> u64 {
        let of_shard = |locked: &LockedShard| {
            let state = locked.lock();
            let replicas = (0..state.shard.view().table.len() as u16)
                .filter_map(|partition| state.shard.replica(PartitionId(partition)));
            replicas.map(|replica| replica.table().changes()).sum::<u64>()
        };
        self.shards.iter().map(of_shard).sum()
    }

    fn ask_nodes(&self, question: NodeQuestion, wait: Duration) -> BoxFuture<'_, NodeAnswers> {
        Box::pin(self.ask_all(question, wait))
    }

    fn ask_node(
        &self,
        slot: Slot,
        question: NodeQuestion,
        wait: Duration,
    ) -> BoxFuture<'_, Result<NodeAnswer, Unanswered>> {
        Box::pin(self.ask_one(slot, question, wait))
    }

    fn node_names(&self) -> &[String] {
        &self.options.names
    }

    fn set_answerer(&self, answerer: Answerer) {
        self.questions.set_answerer(answerer);
    }

    fn partition_map(&self) -> PartitionMap {
        self.view.load().partition_map(&self.options.names)
    }

    fn locate(&self, key: &Key) -> Option<Location> {
        self.view.load().locate(key, &self.options.names)
    }

    fn place(&self, key: &Key) -> Option<Place> {
        self.view.load().place_of(key.as_bytes())
    }

    fn node(&self) -> NodeId {
        self.view.load().me
    }

    fn key_hash(&self) -> Option<KeyHash> {
        self.view.load().key_hash()
    }

    fn slot_map(&self) -> Option<HashSlotMap> {
        self.view.load().slot_map()
    }

    fn has_steady_primaries(&self) -> bool {
        let now = self.now();
        now.since(Instant(self.primaries_changed_at.load(Ordering::Acquire))) >= STEADY_AFTER && self.is_ready(now)
    }

    fn primary_elsewhere(&self, key: &Key) -> Option<Slot> {
        let view = self.view.load();
        let primary = view.record(view.partition_of(key.as_bytes())?)?.primary?;
        (primary != view.me.slot && view.up.contains(primary) && self.has_steady_primaries()).then_some(primary)
    }

    fn random_gap(&self, bits: u64) -> KeyGap {
        let (mut rng, mut chosen, mut all_keys) = (Rng::new(bits), KeyGap::default(), 0);
        for locked in &self.shards {
            let state = locked.lock();
            let replicas = (0..state.shard.view().table.len() as u16)
                .filter_map(|partition| state.shard.replica(PartitionId(partition)));
            for table in replicas.filter(|replica| replica.is_primary()).map(|replica| replica.table()) {
                // In the end, each table is chosen in proportion to its keys.
                let keys = table.census(KeySpace::Main).keys;
                all_keys += keys;
                if keys > 0 && rng.below(all_keys) < keys {
                    chosen = table.random_gap(KeySpace::Main, rng.bits());
                }
            }
        }
        chosen
    }

    fn database_nodes(&self, database: Database) -> DatabaseNodes {
        let (view, key) = (self.view.load(), Key::in_space(KeySpace::Database(database), b"").ok());
        let record = key.and_then(|key| view.record(view.partition_of(key.as_bytes())?));
        DatabaseNodes {
            primary: record.and_then(|record| record.primary),
            serving: view.up.difference(view.stopping).iter().filter_map(|slot| view.registered(slot)).collect(),
            is_current: self.is_ready(self.now()),
        }
    }

    fn admin(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReport, Error>> {
        Box::pin(async move {
            if let Some(host) = self.host.get().filter(|_| request.action == AdminAction::DeleteSetAside).cloned() {
                let deleted = tokio::task::spawn_blocking(move || host.delete_set_aside(request.dry_run));
                return deleted.await.unwrap_or_else(|_| Err(stopped()));
            }
            let (sender, receiver) = oneshot::channel();
            self.control.send(ControlInput::Admin(request, sender)).await.map_err(|_| stopped())?;
            receiver.await.unwrap_or_else(|_| Err(stopped()))
        })
    }

    fn prepare_stop(&self) -> BoxFuture<'_, Result<AdminReport, Error>> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            self.control.send(ControlInput::PrepareStop(sender)).await.map_err(|_| stopped())?;
            receiver.await.unwrap_or_else(|_| Err(stopped()))
        })
    }

    fn last_copies(&self) -> LastCopies {
        let view = self.view.load();
        let partitions: Vec<PartitionId> = view.last_copies().collect();
        let count = partitions.len() as u32;
        let mut last = LastCopies { partitions: count, prospect: view.prospect(), ..LastCopies::default() };
        for shard in (0..self.options.shards).map(ShardId) {
            self.with_shard(shard, |state, _| {
                for replica in partitions.iter().filter_map(|partition| state.shard.replica(*partition)) {
                    let status = replica.status();
                    last.keys += status.records as u64;
                    last.bytes += status.bytes as u64;
                }
            });
        }
        last
    }

    fn is_filled(&self) -> bool {
        // A rolling restart that went on before this node has the others' overrides could end them all.
        let has_overrides = self.suspended_within_bytes.load(Ordering::SeqCst) == 0;
        has_overrides && self.health().ready && self.view.load().filled && self.has_passed_disk_wait()
    }

    fn health(&self) -> Health {
        let now = self.now();
        let alive = now.since(Instant(self.pulse_at.load(Ordering::Acquire))) < PULSE_ALIVE_FOR;
        let ready = alive && self.is_ready(now) && !self.is_empty_rival();
        let leads = ready && self.view.load().is_leader() && self.has_quorum.load(Ordering::Acquire);
        // This call gives a shard the current lease. An idle shard may have an expired one.
        let mut shards = (0..self.options.shards).map(ShardId);
        let leader = leads && shards.all(|shard| self.with_shard(shard, |state, now| state.shard.is_serving_all(now)));
        Health { alive, ready, leader }
    }

    fn serves_reads(&self) -> bool {
        let alive = self.now().since(Instant(self.pulse_at.load(Ordering::Acquire))) < PULSE_ALIVE_FOR;
        let view = self.view.load();
        let is_member = view.settings.is_some() && view.registered(view.me.slot) == Some(view.me);
        // Without a leader, no node declares this one down.
        let counts = view.leader.is_none() || view.up.contains(view.me.slot) && self.had_lease_lately(self.now());
        alive && is_member && counts && !view.stopping.contains(view.me.slot) && !self.is_empty_rival()
    }

    fn is_left_out(&self) -> bool {
        self.view.load().is_left_out
    }

    fn is_degraded(&self) -> bool {
        self.view.load().is_degraded(self.now())
    }

    fn level(&self) -> Level {
        self.view.load().level
    }

    fn leadership(&self) -> Leadership {
        let view = self.view.load();
        let url = view.leader.and_then(|leader| self.advertised.get(leader.slot.index()));
        Leadership { followers: self.options.followers, is_leader: view.is_leader(), leader_url: url.map(Arc::clone) }
    }

    fn subscribe(&self) -> BoxFuture<'_, Result<FeedSubscription, Error>> {
        Box::pin(async move {
            if let Some(error) = self.view.load().refusal_if_left_out() {
                return Err(error);
            }
            // The feed also ends under this lock. So a new client either finds the feed active or starts it.
            let viewer = self.with_shard(FEED_SHARD, |state, now| {
                if self.viewers.fetch_add(1, Ordering::AcqRel) == 0 {
                    self.feed_live.send_replace(false);
                    state.shard.handle_feed_wanted(now, true);
                }
                Viewer(Arc::clone(&self.viewers))
            });
            let mut live = self.feed_live.subscribe();
            let (ends, mut viewer) = (tokio::time::Instant::now() + FEED_LIVE_WITHIN, Some(viewer));
            // The result of `wait_for` holds a lock that the shard needs to end the feed, so the result is dropped
            // before the shard is locked.
            while matches!(tokio::time::timeout_at(ends, live.wait_for(|live| *live)).await, Ok(Ok(_))) {
                // Events are sent under the same lock: all before the cursor are sent, none after it.
                let subscribed = self.with_shard(FEED_SHARD, |state, _| {
                    // The feed may have ended while this task waited for the lock. A subscription would miss changes
                    // then.
                    let viewer = viewer.take_if(|_| *self.feed_live.borrow())?;
                    Some(self.feed.subscribe(state.shard.feed_cursor(), viewer))
                });
                if let Some(subscription) = subscribed {
                    return Ok(subscription);
                }
            }
            Err(Error::NoQuorum("not every node has confirmed that it sends its changes".to_owned()))
        })
    }

    fn change_subscriptions(&self, counts: Vec<TopicCount>, wants_key_events: bool) {
        self.with_shard(FEED_SHARD, |state, now| state.shard.handle_subscriptions(now, counts, wants_key_events));
    }

    fn catch_up(&self, partition: PartitionId, seq: Seq) -> bool {
        self.with_shard(FEED_SHARD, |state, _| state.shard.handle_catch_up(partition, seq))
    }

    fn deliveries(&self) -> Option<&Deliveries> {
        Some(&self.deliveries)
    }

    fn topics(
        &self,
        kind: TopicKind,
        start: Bound<&Blob>,
        count: usize,
        is_local: bool,
        scope: ChannelScope,
    ) -> Vec<(Blob, u64)> {
        self.with_shard(FEED_SHARD, |state, _| state.shard.topics(kind, start, count, is_local, scope))
    }

    fn feed_since(&self, cursor: &FeedCursor, remaining: Vec<u64>) -> BoxFuture<'_, Result<FeedPart, Error>> {
        let (sender, receiver) = oneshot::channel();
        self.with_shard(FEED_SHARD, |state, now| {
            let id = state.shard.handle_feed_since(now, cursor, remaining, FEED_PART_WITHIN);
            state.resuming.insert(id, sender);
        });
        Box::pin(async move {
            receiver.await.unwrap_or_else(|_| Err(Error::DeadlineBefore("this node is shutting down".to_owned())))
        })
    }
}

impl Engine {
    #[inline]
    fn submit_by(&self, path: Path, mut request: Request) -> Answer {
        if let Some(stop) = self.write_stop()
            && let Some(place) = request.operation.key().and_then(|key| self.place(key))
            && let Err(refusal) = stop.admit(place.partition, &mut request.operation)
        {
            return Answer::Now(Err(refusal));
        }
        self.with_shard_for_client(self.shard_of(&request), |state, now| state.submit_one(now, path, request))
    }

    /// Submits requests, and locks each shard once.
    fn submit_all(&self, path: Path, requests: Vec<Request>) -> Vec<Answer> {
        if self.write_stop().is_some() {
            return requests.into_iter().map(|request| self.submit_by(path, request)).collect();
        }
        if self.shards.len() == 1 {
            return self.submit_to(ShardId(0), path, requests);
        }
        let shards: SmallVec<[ShardId; 8]> = requests.iter().map(|request| self.shard_of(request)).collect();
        // The requests of a pipeline often have one tag.
        if let Some(&shard) = shards.first().filter(|first| shards.iter().all(|shard| shard == *first)) {
            return self.submit_to(shard, path, requests);
        }
        let mut by_shard: Vec<Vec<Request>> = self.shards.iter().map(|_| Vec::new()).collect();
        for (request, shard) in requests.into_iter().zip(&shards) {
            by_shard[shard.index()].push(request);
        }
        let submit = |(shard, requests)| self.submit_to(ShardId(shard), path, requests).into_iter();
        let mut answers: Vec<_> = (0..).zip(by_shard).map(submit).collect();
        shards.iter().map(|shard| answers[shard.index()].next().expect("each request has an answer")).collect()
    }

    /// Submits requests of one shard.
    fn submit_to(&self, shard: ShardId, path: Path, requests: Vec<Request>) -> Vec<Answer> {
        let mut answers = Vec::with_capacity(requests.len());
        if !requests.is_empty() {
            self.with_shard_for_client(shard, |state, now| {
                if requests.len() > 1 {
                    state.shard.prefetch_keys(requests.iter().filter_map(|request| request.operation.key()));
                }
                state.submit(now, path, requests.into_iter(), |answer| answers.push(answer));
            });
        }
        answers
    }

    /// The shard that has `key`.
    fn shard_of_key(&self, key: &Key) -> ShardId {
        if self.shards.len() == 1 {
            return ShardId(0);
        }
        Destination::of_key(key, &self.view.load(), self.options.shards)
    }

    /// The shard that handles `request`.
    fn shard_of(&self, request: &Request) -> ShardId {
        if self.shards.len() == 1 {
            return ShardId(0);
        }
        Destination::of_request(request, &self.view.load(), self.options.shards)
    }
}

/// One client of the feed, dropped with its subscription.
struct Viewer(Arc<AtomicUsize>);

impl Drop for Viewer {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}
