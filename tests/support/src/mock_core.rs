//! A core without a cluster: a map in memory with real answers, and faults that a test can set.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use jumpgate_gateway::service::{
    Answer, BoxFuture, Completion, Core, FeedItem, FeedSender, FeedSubscription, Health, Leadership, Place,
    SyncObstacle, SyncOutcome, SyncRequest,
};
use jumpgate_types::api::{
    AdminReport, AdminRequest, BatchPart, Change, ClusterStatus, ContentType, Decimal, Done, Error, EventKind,
    FeedCursor, FeedEvent, FeedPart, HashSlotMap, Item, Key, NodeStatus, Operation, Page, Precondition, PutMode,
    Request, Response, Returns, Value,
};
use jumpgate_types::base::{Blob, KeyHash, Level, PartitionId, Version};
use tokio::sync::watch;

/// How many events a viewer may be behind.
pub const FEED_EVENTS_MAX: usize = 64;

/// The mock core.
pub struct MockCore {
    state: Mutex<State>,
    events: Mutex<Option<FeedSender>>,
    /// Whether a subscription may be confirmed.
    pub feed_open: watch::Sender<bool>,
    sync_outcome: watch::Sender<Option<SyncOutcome>>,
}

/// The state that a test can set and read.
#[derive(Default)]
pub struct State {
    pub table: BTreeMap<Vec<u8>, Stored>,
    pub version: u64,
    /// The errors for the next requests, one each.
    pub failures: Vec<Error>,
    /// The answers for the next requests, one each.
    pub answers: Vec<Response>,
    /// The next write to this key is done, but it and the next requests fail with these errors.
    pub lost_answer: Option<(String, Vec<Error>)>,
    /// Whether each answer has its own copy of the value, like values from other nodes.
    pub copies: bool,
    /// Requests are kept and never answered.
    pub hangs: bool,
    /// The answer to hanging requests when the gateway asks for overdue ones.
    pub overdue: Option<Error>,
    pub hanging: Vec<Completion>,
    /// Whether another task answers requests.
    pub later: bool,
    pub requests: Vec<Request>,
    /// The sizes of all batches.
    pub together: Vec<usize>,
    pub admins: Vec<AdminRequest>,
    pub health: Health,
    /// Some of its copies aren't complete yet.
    pub lacks_copies: bool,
    pub leadership: Leadership,
    pub level: Level,
    /// The nodes of hash slots; none in a cluster that has none.
    pub slot_map: Option<HashSlotMap>,
    pub degraded: bool,
    pub subscriptions: usize,
    /// The parts for returning viewers, one each. After them comes a gap.
    pub missed: Vec<FeedPart>,
    /// The place of every key.
    pub place: Option<Place>,
    pub sync_obstacle: Option<SyncObstacle>,
    pub sync_requests: Vec<SyncRequest>,
}

pub struct Stored {
    bytes: Blob,
    version: Version,
    content_type: Option<ContentType>,
    ttl_ms: Option<u64>,
}

impl MockCore {
    pub fn new() -> Arc<Self> {
        let state = State { leadership: Leadership { is_leader: true, ..Default::default() }, ..Default::default() };
        Arc::new(Self {
            state: Mutex::new(state),
            events: Mutex::new(Some(FeedSender::new(FEED_EVENTS_MAX))),
            feed_open: watch::channel(true).0,
            sync_outcome: watch::channel(Some(SyncOutcome::NoJournal)).0,
        })
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test panics with the lock held")
    }

    pub fn set_sync_obstacle(&self, obstacle: Option<SyncObstacle>) {
        self.state().sync_obstacle = obstacle;
    }

    /// Sets how waits for the disks end. With `None` they last until an outcome is set, or until their timeout.
    pub fn set_sync_outcome(&self, outcome: Option<SyncOutcome>) {
        self.sync_outcome.send_replace(outcome);
    }

    pub fn sync_requests(&self) -> Vec<SyncRequest> {
        self.state().sync_requests.clone()
    }

    /// Publishes an event without a request.
    pub fn publish(&self, kind: EventKind, key: &str, value: Option<&[u8]>) {
        let mut state = self.state();
        state.version += 1;
        let event = FeedEvent {
            kind,
            key: key.parse().expect("a key"),
            partition: PartitionId(3),
            version: Version(state.version),
            value: value.map(Blob::from),
            content_type: None,
        };
        self.send(event);
    }

    /// Ends the feed like a node that stops.
    pub fn end_feed(&self) {
        self.events.lock().expect("not poisoned").take();
    }

    fn send(&self, event: FeedEvent) {
        if let Some(events) = &*self.events.lock().expect("not poisoned") {
            events.send(FeedItem { event, cursor: cursor().into() });
        }
    }

    /// Does a change as a put or a delete.
    fn change(
        &self,
        state: &mut State,
        (key, change): (Key, Change),
        precondition: Precondition,
        returns: Returns,
    ) -> Result<Response, Error> {
        let before = value(state, &key);
        let (bytes, content_type, ttl_ms) = match before.clone() {
            Some(Value { bytes, content_type, expires_in_ms, .. }) => (bytes, content_type, expires_in_ms),
            None => Default::default(),
        };
        let (mode, mut added) = (PutMode::Upsert, None);
        let (value_now, content_type, ttl_ms, mode) = match change {
            Change::Ttl(_) if before.is_none() => return Ok(Response::NotFound),
            Change::Ttl(ttl_ms) => (bytes, content_type, ttl_ms, mode),
            Change::Add(number) => {
                let known = if before.is_some() { Decimal::parse(&bytes) } else { Some(Decimal::default()) };
                let sum = known.and_then(|known| known.plus(number));
                added = Some(sum.ok_or_else(|| Error::Conflict("no number".to_owned()))?);
                (Blob::from(sum.expect("it was checked").to_string().into_bytes()), content_type, ttl_ms, mode)
            }
            Change::AddWhole(_) | Change::Rewrite { .. } => {
                unreachable!("Redis clients count at nodes of a cluster at level 2")
            }
            Change::Append(more) => (Blob::from([&bytes[..], &more[..]].concat()), content_type, ttl_ms, mode),
            Change::Put { value, content_type, ttl_ms, mode } => (value, content_type, ttl_ms, mode),
            Change::Delete => {
                let deleted = self.answer(state, Operation::Delete { key, precondition })?;
                let Response::Deleted { version, copies } = deleted else { return Ok(deleted) };
                return Ok(Response::Changed { version, done: Done::Deleted, copies, value: before });
            }
        };
        let put = Operation::Put { key: key.clone(), value: value_now, content_type, ttl_ms, mode, precondition };
        let Response::Written { version, created, copies } = self.answer(state, put)? else { unreachable!() };
        let done = added.map_or(if created { Done::Created } else { Done::Replaced }, Done::Added);
        let value = match returns {
            Returns::Nothing => None,
            Returns::Before => before,
            Returns::After => value(state, &key),
        };
        Ok(Response::Changed { version, done, copies, value })
    }

    /// Does all parts, or none if a condition doesn't hold.
    fn batch(&self, state: &mut State, parts: Vec<BatchPart>) -> Result<Response, Error> {
        for (part, BatchPart { key, change, precondition }) in (0..).zip(&parts) {
            let current = state.table.get(key.as_bytes()).map(|stored| stored.version);
            let creates = matches!(change, Some(Change::Put { mode: PutMode::Create, .. }));
            if creates && current.is_some() || !precondition.holds(current) {
                return Err(Error::BatchRefused { part, detail: "a condition does not hold".to_owned() });
            }
        }
        let mut done = Vec::new();
        for BatchPart { key, change, .. } in parts {
            let Some(change) = change else {
                done.push(None);
                continue;
            };
            done.push(match self.change(state, (key, change), Precondition::NONE, Returns::Nothing)? {
                Response::Changed { version, done, .. } => Some((version, done)),
                _ => None,
            });
        }
        Ok(Response::Batch { parts: done, copies: 2 })
    }

    fn answer(&self, state: &mut State, operation: Operation) -> Result<Response, Error> {
        match operation {
            Operation::Batch(parts) => self.batch(state, parts),
            Operation::Run(..) => Err(Error::BadRequest("the mock has no primary".to_owned())),
            Operation::Get { key, consistency } => Ok(value(state, &key).map_or(Response::NotFound, |value| {
                Response::Value(Value { stale: consistency == jumpgate_types::api::Consistency::Stale, ..value })
            })),
            Operation::Change { key, change, precondition, returns } => {
                self.change(state, (key, change), precondition, returns)
            }
            Operation::Put { key, value, content_type, ttl_ms, mode, precondition } => {
                let current = state.table.get(key.as_bytes()).map(|stored| stored.version);
                match (current, mode) {
                    (Some(current), PutMode::Create) => return Err(Error::Exists { current }),
                    _ if !precondition.holds(current) => return Err(Error::PreconditionFailed { current }),
                    _ => {}
                }
                state.version += 1;
                let version = Version(state.version);
                let stored = Stored { bytes: value.clone(), version, content_type: content_type.clone(), ttl_ms };
                state.table.insert(key.as_bytes().to_vec(), stored);
                let kind = EventKind::Put;
                self.send(FeedEvent {
                    kind,
                    key,
                    partition: PartitionId(3),
                    version,
                    value: Some(value),
                    content_type,
                });
                Ok(Response::Written { version, created: current.is_none(), copies: 2 })
            }
            Operation::Delete { key, precondition } => {
                let current = state.table.get(key.as_bytes()).map(|stored| stored.version);
                if !precondition.holds(current) {
                    return Err(Error::PreconditionFailed { current });
                }
                if state.table.remove(key.as_bytes()).is_none() {
                    return Ok(Response::NotFound);
                }
                state.version += 1;
                let version = Version(state.version);
                let kind = EventKind::Delete;
                self.send(FeedEvent { kind, key, partition: PartitionId(3), version, value: None, content_type: None });
                Ok(Response::Deleted { version, copies: 2 })
            }
            Operation::List { prefix, after, limit, values } => {
                let begin = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.as_bytes().to_vec()));
                let found = state.table.range((begin, Bound::Unbounded)).filter(|(key, _)| key.starts_with(&prefix));
                let mut items: Vec<Item> = found.map(|(key, stored)| item(key, stored, values)).collect();
                let is_last = items.len() <= limit as usize;
                items.truncate(limit as usize);
                let next_after = if is_last { None } else { items.last().map(|item| item.key.clone()) };
                Ok(Response::Page(Page { items, next_after, degraded: state.degraded }))
            }
        }
    }
}

fn value(state: &State, key: &Key) -> Option<Value> {
    let stored = state.table.get(key.as_bytes())?;
    Some(Value {
        bytes: if state.copies { Blob::from(stored.bytes.to_vec()) } else { stored.bytes.clone() },
        version: stored.version,
        content_type: stored.content_type.clone(),
        expires_in_ms: stored.ttl_ms,
        stale: false,
        degraded: state.degraded,
    })
}

fn item(key: &[u8], stored: &Stored, values: bool) -> Item {
    Item {
        key: Key::new(key).expect("it was a key when it was stored"),
        version: stored.version,
        value_bytes: stored.bytes.len() as u64,
        content_type: stored.content_type.clone(),
        expires_in_ms: stored.ttl_ms,
        value: values.then(|| stored.bytes.clone()),
    }
}

/// Answers the only request of `completion`.
pub fn complete(mut completion: Completion, result: Result<Response, Error>) {
    if let Some(waker) = completion.answer(0, result) {
        waker.wake();
    }
}

impl Core for MockCore {
    fn sync_journals(&self, request: SyncRequest) -> BoxFuture<'static, SyncOutcome> {
        let timeout = request.timeout.unwrap_or(std::time::Duration::MAX);
        let mut outcomes = self.sync_outcome.subscribe();
        self.state().sync_requests.push(request);
        Box::pin(async move {
            let outcome = tokio::time::timeout(timeout, outcomes.wait_for(Option::is_some)).await;
            outcome.ok().and_then(|outcome| *outcome.ok()?).unwrap_or(SyncOutcome::TimedOut { disks: 0 })
        })
    }

    fn place(&self, _key: &Key) -> Option<Place> {
        self.state().place
    }

    fn sync_obstacle(&self, _partition: PartitionId) -> Option<SyncObstacle> {
        self.state().sync_obstacle
    }

    fn submit(&self, request: Request) -> Answer {
        let mut state = self.state();
        state.requests.push(request.clone());
        if state.hangs {
            let mut completion = Completion::default();
            let answer = completion.add();
            state.hanging.push(completion);
            return answer;
        }
        let is_write = request.operation.is_write();
        if let Some((_, errors)) = state
            .lost_answer
            .take_if(|(key, _)| is_write && request.operation.key().is_some_and(|written| written.as_str() == key))
        {
            self.answer(&mut state, request.operation).expect("it can be done");
            state.failures = errors;
            return Answer::Now(Err(state.failures.remove(0)));
        }
        if !state.failures.is_empty() {
            return Answer::Now(Err(state.failures.remove(0)));
        }
        if !state.answers.is_empty() {
            return Answer::Now(Ok(state.answers.remove(0)));
        }
        let result = self.answer(&mut state, request.operation);
        if !state.later {
            return Answer::Now(result);
        }
        let mut completion = Completion::default();
        let answer = completion.add();
        tokio::spawn(async move { complete(completion, result) });
        answer
    }

    fn submit_batch(&self, requests: Vec<Request>) -> Vec<Answer> {
        self.state().together.push(requests.len());
        requests.into_iter().map(|request| self.submit(request)).collect()
    }

    fn answer_overdue(&self) {
        let mut state = self.state();
        if let Some(error) = state.overdue.clone() {
            state.hanging.drain(..).for_each(|hanging| complete(hanging, Err(error.clone())));
        }
    }

    fn status(&self) -> BoxFuture<'_, ClusterStatus> {
        let named = |name: &str| NodeStatus { name: name.to_owned(), ..Default::default() };
        let nodes = ["n1", "n2", "n3"].map(named).to_vec();
        let status = ClusterStatus { name: "mock".to_owned(), node: "n1".to_owned(), nodes, ..Default::default() };
        Box::pin(async { status })
    }

    fn admin(&self, request: AdminRequest) -> BoxFuture<'_, Result<AdminReport, Error>> {
        Box::pin(async move {
            let steps = vec![format!("{:?}", request.action)];
            let (hangs, failure) = {
                let mut state = self.state();
                state.admins.push(request);
                (state.hangs, (!state.failures.is_empty()).then(|| state.failures.remove(0)))
            };
            if hangs {
                std::future::pending::<()>().await;
            }
            failure.map_or(Ok(AdminReport { steps, recovered: None }), Err)
        })
    }

    fn health(&self) -> Health {
        self.state().health
    }

    fn is_filled(&self) -> bool {
        let state = self.state();
        state.health.ready && !state.lacks_copies
    }

    fn key_hash(&self) -> Option<KeyHash> {
        Some(if self.state().slot_map.is_some() { KeyHash::Crc16 } else { KeyHash::Xxh3 })
    }

    fn slot_map(&self) -> Option<HashSlotMap> {
        self.state().slot_map.clone()
    }

    fn level(&self) -> Level {
        self.state().level
    }

    fn leadership(&self) -> Leadership {
        self.state().leadership.clone()
    }

    fn subscribe(&self) -> BoxFuture<'_, Result<FeedSubscription, Error>> {
        let mut open = self.feed_open.subscribe();
        Box::pin(async move {
            self.state().subscriptions += 1;
            open.wait_for(|open| *open).await.map_err(|_| Error::Busy("the test is over".to_owned()))?;
            let events = self.events.lock().expect("not poisoned");
            let events = events.as_ref().ok_or_else(|| Error::Busy("the feed has ended".to_owned()))?;
            Ok(events.subscribe(cursor().into(), ()))
        })
    }

    fn feed_since(&self, _: &FeedCursor, _: Vec<u64>) -> BoxFuture<'_, Result<FeedPart, Error>> {
        let mut state = self.state();
        let part = if state.missed.is_empty() {
            FeedPart { gap: true, ..FeedPart::default() }
        } else {
            state.missed.remove(0)
        };
        Box::pin(async { Ok(part) })
    }
}

/// The only cursor that it accepts.
pub fn cursor() -> String {
    FeedCursor::default().to_text()
}
