//! `sync = "always"`: a core that answers a write only once the write is on disks.
//!
//! ```text
//! write ─▶ can its partition be synced? ─ yes ─▶ executed ─▶ synced ─▶ the answer
//!            │ not yet: it waits                    │ the sync can't end, or a recovery may have dropped it
//!            ▼                                      ▼
//!          refused at its deadline                unknown outcome
//! ```
//!
//! Every protocol writes through [`Core`], so none needs a check of its own. A gateway without the setting has no
//! [`SyncedCore`], and pays nothing. [`jumpgate_requests::durable`] decides which answers wait, and for how long.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::source::KeyGap;
use jumpgate_commands::strings::StringSink;
use jumpgate_requests::durable::{self, Outlook, SyncWait};
use jumpgate_requests::retry::PAUSE;
use jumpgate_types::api::{
    AdminReport, AdminRequest, CensusScope, ClusterCensus, ClusterStatus, Database, Error, FeedCursor, FeedPart,
    HashSlotMap, JournalStatus, KeptStatus, Key, LastCopies, LayoutStatus, Location, NodeAnswer, NodeQuestion,
    Operation, PartitionMap, Request, Response, RivalCluster, Unanswered, Value,
};
use jumpgate_types::base::{Blob, KeyHash, Level, NodeId, PartitionId, Seq, Slot, SlotSet};
use jumpgate_types::redis::{ChannelScope, TopicCount, TopicKind};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::process::ProcessOptions;
use super::submit::{Arrival, GRACE, millis, no_quorum, wait_longer};
use crate::pool::Charge;
use crate::service::{
    Answer, Answerer, BoxFuture, Completion, Core, DatabaseNodes, Deliveries, Faults, FeedSubscription, Health,
    Leadership, NodeAnswers, Place, SyncObstacle, SyncOutcome, SyncRequest, SyncScope, Usage, WriteStop,
};

/// How often a write that is past its deadline looks whether its sync can still end.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A write that can't be synced is refused this long before its deadline, or after three quarters of a shorter time. If
/// it began later, its outcome would probably be unknown.
const EXECUTION_TIME_MIN: Duration = Duration::from_millis(100);

/// A core that answers the writes of some key spaces only once they are synced.
pub struct SyncedCore {
    inner: Arc<dyn Core>,
    process: ProcessOptions,
    shutdown: Arc<CancellationToken>,
}

impl SyncedCore {
    /// `core` with the writes waiting for disks as `process` says; `core` itself if none ever will. Writes must be
    /// submitted inside a Tokio runtime. After `shutdown`, none waits for a sync that can't end.
    #[must_use]
    pub fn wrap(core: Arc<dyn Core>, process: &ProcessOptions, shutdown: &CancellationToken) -> Arc<dyn Core> {
        if !process.may_sync() {
            return core;
        }
        Arc::new(Self { inner: core, process: process.clone(), shutdown: Arc::new(shutdown.clone()) })
    }

    fn submit_one(&self, request: Request, submit: Submit) -> Answer {
        match self.begin(&request) {
            None => submit(&*self.inner, request),
            Some(write) if write.obstacle().is_some() => write.spawn(Stage::Unsent(request, submit)),
            Some(write) => write.spawn(Stage::Sent(submit(&*self.inner, request))),
        }
    }

    /// Submits together all requests that can be executed now. The others follow one by one, with `submit`.
    fn submit_many(&self, requests: Vec<Request>, submit_all: SubmitAll, submit: Submit) -> Vec<Answer> {
        enum Pending {
            Plain,
            Sent(SyncedWrite),
            Unsent(Answer),
        }
        let mut sent = Vec::with_capacity(requests.len());
        let mut pending = Vec::with_capacity(requests.len());
        for request in requests {
            match self.begin(&request) {
                Some(write) if write.obstacle().is_some() => {
                    pending.push(Pending::Unsent(write.spawn(Stage::Unsent(request, submit))));
                }
                write => {
                    pending.push(write.map_or(Pending::Plain, Pending::Sent));
                    sent.push(request);
                }
            }
        }
        let mut answers = submit_all(&*self.inner, sent).into_iter();
        let mut next_answer = || answers.next().expect("each request has an answer");
        let answer = |pending| match pending {
            Pending::Plain => next_answer(),
            Pending::Sent(write) => write.spawn(Stage::Sent(next_answer())),
            Pending::Unsent(answer) => answer,
        };
        pending.into_iter().map(answer).collect()
    }

    /// `None` if the answer to `request` needn't wait for a disk.
    fn begin(&self, request: &Request) -> Option<SyncedWrite> {
        if !durable::needs_sync(&request.operation, self.process.spaces_synced_now()) {
            return None;
        }
        let timeout = Duration::from_millis(request.timeout_ms.into());
        Some(SyncedWrite {
            core: Arc::clone(&self.inner),
            shutdown: Arc::clone(&self.shutdown),
            operation: request.operation.clone(),
            arrival: Arrival::now(),
            timeout,
            deadline: Instant::now() + timeout,
        })
    }
}

/// The method of the inner core by which the caller wanted its request to travel.
type Submit = fn(&(dyn Core + 'static), Request) -> Answer;
type SubmitAll = fn(&(dyn Core + 'static), Vec<Request>) -> Vec<Answer>;

/// How far a write has come when its task begins.
enum Stage {
    /// Its partition can't be synced at the moment.
    Unsent(Request, Submit),
    Sent(Answer),
}

/// One write whose answer waits for disks.
struct SyncedWrite {
    core: Arc<dyn Core>,
    shutdown: Arc<CancellationToken>,
    operation: Operation,
    /// When the write was submitted to the inner core, or began to wait for that.
    arrival: Arrival,
    timeout: Duration,
    deadline: Instant,
}

impl SyncedWrite {
    /// `None` while this node knows no cluster.
    fn partition(&self) -> Option<PartitionId> {
        Some(self.core.place(self.operation.key()?)?.partition)
    }

    fn obstacle(&self) -> Option<SyncObstacle> {
        self.partition().map_or(Some(SyncObstacle::NoPrimary), |partition| self.core.sync_obstacle(partition))
    }

    /// Finishes the write in a task, so that the writes of a pipeline wait side by side, and share their sync.
    fn spawn(mut self, stage: Stage) -> Answer {
        let (mut completion, answer) = Completion::without_time_limit();
        tokio::spawn(async move {
            let (result, charge) = self.finish(stage, &completion).await;
            // A lane reuses the memory of its run only if nobody else has the run.
            drop(self);
            if let Some(waker) = completion.answer_with(0, result, charge) {
                waker.wake();
            }
        });
        answer
    }

    async fn finish(&mut self, stage: Stage, completion: &Completion) -> (Result<Response, Error>, Option<Charge>) {
        let answer = match stage {
            Stage::Sent(answer) => answer,
            Stage::Unsent(request, submit) => {
                if let Err(refusal) = Box::pin(self.until_syncable()).await {
                    return (Err(refusal), None);
                }
                self.arrival = Arrival::now();
                submit(&*self.core, Request { timeout_ms: millis(self.time_left()).max(1), ..request })
            }
        };
        let (result, charge) = self.until_executed(answer, completion).await;
        let wait = durable::wait_of(&self.operation, &result);
        if wait == SyncWait::None {
            return (result, charge);
        }
        let sync = PendingSync {
            core: &*self.core,
            shutdown: &self.shutdown,
            partition: self.partition(),
            arrival: self.arrival,
            deadline: self.deadline,
        };
        match sync.until_confirmed(wait).await {
            Ok(()) => (result, charge),
            Err(unknown) => (Err(unknown), None),
        }
    }

    fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    /// Waits until the write's partition can be synced. An error means that the write is never executed.
    async fn until_syncable(&self) -> Result<(), Error> {
        let time_to_execute = EXECUTION_TIME_MIN.min(self.timeout / 4);
        let mut has_paused = false;
        while let Some(obstacle) = self.obstacle() {
            // A node that has just joined its cluster needs a moment to learn of the level and the journals.
            if obstacle.is_lasting() && has_paused && self.core.serves_reads() {
                return Err(Error::Conflict(refusal(obstacle)));
            }
            let left = self.time_left().saturating_sub(time_to_execute);
            if left.is_zero() || self.core.is_left_out() {
                return Err(if self.core.is_degraded() {
                    no_quorum()
                } else {
                    Error::DeadlineBefore(refusal(obstacle))
                });
            }
            if !obstacle.is_lasting()
                && let Some(partition) = self.partition()
                && self.is_synced_within(partition, left).await
            {
                break;
            }
            sleep(PAUSE.min(self.time_left().saturating_sub(time_to_execute))).await;
            has_paused = true;
        }
        if self.time_left() < time_to_execute / 2 {
            return Err(Error::DeadlineBefore("the disks have caught up too late".to_owned()));
        }
        self.arrival.check(&*self.core)
    }

    async fn is_synced_within(&self, partition: PartitionId, timeout: Duration) -> bool {
        let mut request = SyncRequest::of(SyncScope::Partitions(vec![partition]), Duration::ZERO);
        request.timeout = Some(timeout);
        matches!(self.core.sync_journals(request).await, SyncOutcome::Synced { .. })
    }

    /// Waits for the inner core's answer, and keeps the charge for its memory.
    async fn until_executed(
        &mut self,
        answer: Answer,
        completion: &Completion,
    ) -> (Result<Response, Error>, Option<Charge>) {
        let mut later = match answer {
            Answer::Now(result) => return (result, None),
            Answer::Later(later) => later,
        };
        // This ends before the caller's own wait, so that the caller sees an extension in time.
        let ends = self.deadline + GRACE.min(self.timeout) / 2;
        let answered = timeout_at(ends, later.with_charge()).await;
        let is_extended = later.is_extended();
        if is_extended {
            completion.extend();
        }
        let answered = match answered {
            Ok(answered) => answered,
            Err(_) => (Box::pin(wait_longer(&*self.core, later, ends, self.timeout)).await, None),
        };
        // A long run may have used up its time.
        if is_extended {
            self.deadline = Instant::now() + self.timeout;
        }
        answered
    }
}

/// Refuses if an obstacle to all syncs lasts. A node that has just joined gets a moment to learn of the journals.
pub(super) async fn check_syncable(core: &dyn Core) -> Result<(), Error> {
    let lasting = || core.sync_obstacle(PartitionId(0)).filter(|obstacle| obstacle.is_lasting() && core.serves_reads());
    if lasting().is_some() {
        sleep(PAUSE).await;
    }
    lasting().map_or(Ok(()), |obstacle| Err(Error::Conflict(refusal(obstacle))))
}

/// Why writes aren't executed. The reads of a pipeline get the errors of its writes, so no text here says "this write".
pub(super) fn refusal(obstacle: SyncObstacle) -> String {
    format!("writes must be synced to a disk, but {obstacle}")
}

/// The sync of writes that were executed.
pub(super) struct PendingSync<'a> {
    pub(super) core: &'a dyn Core,
    pub(super) shutdown: &'a CancellationToken,
    /// `None` for all partitions.
    pub(super) partition: Option<PartitionId>,
    /// When the first of the writes arrived.
    pub(super) arrival: Arrival,
    pub(super) deadline: Instant,
}

impl PendingSync<'_> {
    /// Waits until the writes are synced, or `wait` has used up its overtime. The error has an unknown outcome.
    pub(super) async fn until_confirmed(self, wait: SyncWait) -> Result<(), Error> {
        let scope = self.partition.map_or(SyncScope::Served, |partition| SyncScope::Partitions(vec![partition]));
        let mut syncing = self.core.sync_journals(SyncRequest::of(scope, self.arrival.elapsed()));
        let mut looks_at = self.deadline.max(Instant::now() + LOOK_EVERY);
        let mut last_seen = None;
        let why = loop {
            match timeout_at(looks_at, &mut syncing).await {
                Ok(SyncOutcome::Synced { .. }) => return Ok(()),
                Ok(SyncOutcome::InDoubt) => {
                    break "the partition was interrupted before the disks had confirmed its last writes";
                }
                Ok(SyncOutcome::NoJournal) => break "no node has a journal that could confirm writes",
                Ok(SyncOutcome::TimedOut { .. }) => break Self::describe(Outlook::DisksWork),
                Err(_) => {}
            }
            let (now, outlook) = (Instant::now(), self.outlook());
            // Each outlook has its own overtime, or a short election would end a long wait for a disk.
            let since = match last_seen {
                Some((earlier, since)) if earlier == outlook => since,
                _ => now,
            };
            if now - since >= wait.overtime(outlook, self.shutdown.is_cancelled()) {
                break Self::describe(outlook);
            }
            last_seen = Some((outlook, since));
            looks_at = now + LOOK_EVERY;
        };
        Err(Error::OutcomeUnknown(why.to_owned()))
    }

    fn outlook(&self) -> Outlook {
        let has_failed =
            |partition| self.core.sync_obstacle(partition).is_some_and(|obstacle| !obstacle.passes_by_itself());
        let have_disks_failed = match self.partition {
            Some(partition) => has_failed(partition),
            None => (0..self.core.partition_map().partitions.len() as u16).map(PartitionId).any(has_failed),
        };
        if self.core.is_degraded() || self.core.is_left_out() {
            Outlook::NoQuorum
        } else if have_disks_failed {
            Outlook::DisksFailed
        } else {
            Outlook::DisksWork
        }
    }

    const fn describe(outlook: Outlook) -> &'static str {
        match outlook {
            Outlook::DisksWork => "the disks haven't confirmed the last writes in time",
            Outlook::DisksFailed => "too few disks work to confirm the last writes",
            Outlook::NoQuorum => "without a quorum, the last writes can't be confirmed",
        }
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner core's answer")]
impl Core for SyncedCore {
    fn submit(&self, request: Request) -> Answer {
        self.submit_one(request, Core::submit)
    }

    fn submit_batch(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.submit_many(requests, Core::submit_batch, Core::submit)
    }

    fn submit_direct(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.submit_many(requests, Core::submit_direct, Core::submit_one_direct)
    }

    fn submit_one_direct(&self, request: Request) -> Answer {
        self.submit_one(request, Core::submit_one_direct)
    }

    fn read_one_at_once(&self, key: &Key) -> Option<Option<Value>> {
        self.inner.read_one_at_once(key)
    }

    fn read_at_once(&self, keys: &[&Key]) -> Vec<Option<Option<Value>>> {
        self.inner.read_at_once(keys)
    }

    fn read_strings(&self, keys: &[Key], sink: &mut StringSink<'_>) -> usize {
        self.inner.read_strings(keys, sink)
    }

    fn answer_overdue(&self) {
        self.inner.answer_overdue();
    }

    fn was_paused_around(&self, ago: Duration) -> bool {
        self.inner.was_paused_around(ago)
    }

    fn since_pause_began(&self) -> Duration {
        self.inner.since_pause_began()
    }

    fn faults(&self) -> Faults {
        self.inner.faults()
    }

    fn status(&self) -> BoxFuture<'_, ClusterStatus> {
        self.inner.status()
    }

    fn layout(&self) -> BoxFuture<'_, Option<LayoutStatus>> {
        self.inner.layout()
    }

    fn rivals(&self) -> Vec<RivalCluster> {
        self.inner.rivals()
    }

    fn kept(&self) -> KeptStatus {
        self.inner.kept()
    }

    fn journal(&self) -> JournalStatus {
        self.inner.journal()
    }

    fn sync_journals(&self, request: SyncRequest) -> BoxFuture<'static, SyncOutcome> {
        self.inner.sync_journals(request)
    }

    fn sync_obstacle(&self, partition: PartitionId) -> Option<SyncObstacle> {
        self.inner.sync_obstacle(partition)
    }

    fn write_stop(&self) -> Option<WriteStop> {
        self.inner.write_stop()
    }

    fn rewrite_journal(&self) -> bool {
        self.inner.rewrite_journal()
    }

    fn census(&self, scope: CensusScope, wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        self.inner.census(scope, wait)
    }

    fn census_of(&self, servers: SlotSet, wait: Duration) -> BoxFuture<'_, Option<ClusterCensus>> {
        self.inner.census_of(servers, wait)
    }

    fn usage(&self) -> Usage {
        self.inner.usage()
    }

    fn evicted_in_databases(&self) -> [u64; Database::COUNT as usize] {
        self.inner.evicted_in_databases()
    }

    fn forwarded_requests(&self) -> u64 {
        self.inner.forwarded_requests()
    }

    fn changes(&self) -> u64 {
        self.inner.changes()
    }

    fn ask_nodes(&self, question: NodeQuestion, wait: Duration) -> BoxFuture<'_, NodeAnswers> {
        self.inner.ask_nodes(question, wait)
    }

    fn ask_node(
        &self,
        slot: Slot,
        question: NodeQuestion,
        wait: Duration,
    ) -> BoxFuture<'_, Result<NodeAnswer, Unanswered>> {
        self.inner.ask_node(slot, question, wait)
    }

    fn node_names(&self) -> &[String] {
        self.inner.node_names()
    }

    fn set_answerer(&self, answerer: Answerer) {
        self.inner.set_answerer(answerer);
    }

    fn partition_map(&self) -> PartitionMap {
        self.inner.partition_map()
    }

    fn locate(&self, key: &Key) -> Option<Location> {
        self.inner.locate(key)
    }

    fn place(&self, key: &Key) -> Option<Place> {
        self.inner.place(key)
    }

    fn node(&self) -> NodeId {
        self.inner.node()
    }

    fn key_hash(&self) -> Option<KeyHash> {
        self.inner.key_hash()
    }

    fn slot_map(&self) -> Option<HashSlotMap> {
        self.inner.slot_map()
    }

    fn database_nodes(&self, database: Database) -> DatabaseNodes {
        self.inner.database_nodes(database)
    }

    fn admin(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReport, Error>> {
        self.inner.admin(request)
    }

    fn prepare_stop(&self) -> BoxFuture<'_, Result<AdminReport, Error>> {
        self.inner.prepare_stop()
    }

    fn last_copies(&self) -> LastCopies {
        self.inner.last_copies()
    }

    fn health(&self) -> Health {
        self.inner.health()
    }

    fn is_filled(&self) -> bool {
        self.inner.is_filled()
    }

    fn serves_reads(&self) -> bool {
        self.inner.serves_reads()
    }

    fn is_degraded(&self) -> bool {
        self.inner.is_degraded()
    }

    fn is_left_out(&self) -> bool {
        self.inner.is_left_out()
    }

    fn level(&self) -> Level {
        self.inner.level()
    }

    fn leadership(&self) -> Leadership {
        self.inner.leadership()
    }

    fn subscribe(&self) -> BoxFuture<'_, Result<FeedSubscription, Error>> {
        self.inner.subscribe()
    }

    fn feed_since(&self, cursor: &FeedCursor, remaining: Vec<u64>) -> BoxFuture<'_, Result<FeedPart, Error>> {
        self.inner.feed_since(cursor, remaining)
    }

    fn change_subscriptions(&self, counts: Vec<TopicCount>, wants_key_events: bool) {
        self.inner.change_subscriptions(counts, wants_key_events);
    }

    fn catch_up(&self, partition: PartitionId, seq: Seq) -> bool {
        self.inner.catch_up(partition, seq)
    }

    fn deliveries(&self) -> Option<&Deliveries> {
        self.inner.deliveries()
    }

    fn topics(
        &self,
        kind: TopicKind,
        start: Bound<&Blob>,
        count: usize,
        is_local: bool,
        scope: ChannelScope,
    ) -> Vec<(Blob, u64)> {
        self.inner.topics(kind, start, count, is_local, scope)
    }

    fn has_steady_primaries(&self) -> bool {
        self.inner.has_steady_primaries()
    }

    fn primary_elsewhere(&self, key: &Key) -> Option<Slot> {
        self.inner.primary_elsewhere(key)
    }

    fn random_gap(&self, bits: u64) -> KeyGap {
        self.inner.random_gap(bits)
    }
}
