//! Clients that send one operation after another, and check the answers.
//!
//! Half of the clients always use the same gateway, because only such clients notice a node that is cut off. Their
//! answers are checked twice: at once by versions (`history`), and at the end by a search for an order of all
//! operations on a key (`linear`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_core::placement::KeyPlaces;
use jumpgate_types::api::{
    Change, Consistency, Done, Error, Idempotency, Key, Match, Operation, Outcome, Page, Precondition, PutMode,
    Request, Response, Returns,
};
use jumpgate_types::base::{Blob, Instant, PartitionId, RequestId, Rng, ShardId, Slot, Version};

use super::counters::{self, Addition, Counters};
use super::history::{History, Invocation, KeyOperation};
use super::linear::Verdict;
use super::transactions::{Step, Transactions};

/// The number of keys. It is small, so that clients meet.
const KEYS: u64 = 10;
/// How many of them have values that expire.
const BRIEF_KEYS: u64 = 2;
/// The prefix of all keys, for listings.
const PREFIX: &str = "key-";
/// How long a client waits.
const TIMEOUT_MS: u32 = 1000;
/// How late after its deadline an answer may come.
const GRACE: Duration = Duration::from_millis(50);
/// How often a client sends a write before it accepts an unknown outcome.
const ATTEMPTS_MAX: u32 = 5;
/// The longest time to live.
const TTL_MS_MAX: u64 = 300;

/// The fewest copies of an acknowledged write.
pub(super) const MIN_COPIES: u8 = 2;

/// All clients and their histories.
#[derive(Debug)]
pub struct Clients {
    clients: Vec<Client>,
    keys: BTreeMap<Key, History>,
    counters: Counters,
    pub(super) transactions: Transactions,
    /// The values that full nodes have evicted, with the versions of the evictions.
    evicted: BTreeSet<(Key, Version)>,
    /// Partitions that lost their last copy by a fault. Nothing is expected of their keys.
    void: Vec<PartitionId>,
    places: Option<KeyPlaces>,
    is_stopped: bool,
    writes: u64,
    /// Requests that have waited in sockets so far.
    left: u64,
    /// Beginnings and ends of operations so far.
    moments: u32,
    complaints: Vec<String>,
    /// Successful operations.
    pub done: u64,
    /// Failed operations.
    pub failed: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Acknowledged writes that an earlier attempt had done.
    pub replayed: u64,
    /// The kinds of operations that have succeeded, as `Operation::Get` or `Change::Add`.
    pub kinds: BTreeSet<&'static str>,
    /// When a client was last answered.
    now: Instant,
    rng: Rng,
}

#[derive(Debug, Default)]
struct Client {
    under_way: Option<UnderWay>,
    /// A write with an idempotency key and an unknown outcome. It is sent again next.
    again: Option<UnderWay>,
}

#[derive(Debug)]
struct UnderWay {
    kind: Kind,
    request: Request,
    /// When this attempt began.
    began_at: Instant,
    attempts: u32,
    waits_for: Option<(Slot, ShardId, RequestId)>,
    /// It waits in the socket of a paused gateway, under this number.
    left: Option<u64>,
}

#[derive(Debug)]
enum Kind {
    One(Key, Invocation),
    Count(Addition),
    Transaction(Step),
    /// Asks for a page with this limit. The map has what was known about each key.
    List(u32, BTreeMap<Key, Invocation>),
}

impl Clients {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            clients: Vec::new(),
            keys: BTreeMap::new(),
            counters: Counters::default(),
            transactions: Transactions::default(),
            evicted: BTreeSet::new(),
            void: Vec::new(),
            places: None,
            is_stopped: false,
            writes: 0,
            left: 0,
            moments: 0,
            complaints: Vec::new(),
            done: 0,
            failed: 0,
            acknowledged: 0,
            replayed: 0,
            kinds: BTreeSet::new(),
            now: Instant::ZERO,
            rng,
        }
    }

    pub(super) fn add(&mut self) -> usize {
        self.clients.push(Client::default());
        self.clients.len() - 1
    }

    /// Clients begin nothing new from now on.
    pub fn stop(&mut self) {
        self.is_stopped = true;
        let unsure: Vec<UnderWay> = self.clients.iter_mut().filter_map(|client| client.again.take()).collect();
        for under_way in unsure {
            self.check_answer(self.now, under_way.kind, &Err(unknown()));
        }
    }

    /// A fault has taken the last copy of this partition.
    pub(super) fn forgive(&mut self, partition: PartitionId, keys: KeyPlaces) {
        self.places = Some(keys);
        if !self.void.contains(&partition) {
            self.void.push(partition);
        }
    }

    pub(super) fn is_void(&self, partition: PartitionId) -> bool {
        self.void.contains(&partition)
    }

    fn is_void_key(&self, key: &Key) -> bool {
        self.places.as_ref().is_some_and(|places| self.is_void(places.partition_of(key.as_bytes())))
    }

    pub(super) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(super) fn is_idle(&self, client: usize) -> bool {
        self.clients[client].under_way.is_none()
    }

    /// Whether no client waits for an answer.
    #[must_use]
    pub fn are_idle(&self) -> bool {
        self.clients.iter().all(|client| client.under_way.is_none())
    }

    /// Takes the errors found since the last call.
    pub(super) fn take_complaints(&mut self) -> Vec<String> {
        std::mem::take(&mut self.complaints)
    }

    fn complain(&mut self, key: &Key, words: &str) {
        if !self.is_void_key(key) {
            self.complaints.push(format!("{key}: {words}"));
        }
    }

    /// All written keys of which something is expected.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.keys.keys().filter(|key| !self.is_void_key(key)).cloned().collect()
    }

    /// The next gateway for `client`, among the running nodes.
    pub(super) fn gateway(&mut self, client: usize, slots: usize, running: &[Slot]) -> Option<Slot> {
        let anyone = self.rng.below(running.len().max(1) as u64) as usize;
        let pinned = Slot((client % slots) as u8);
        if client.is_multiple_of(2) {
            running.get(anyone).copied()
        } else {
            running.iter().copied().find(|slot| *slot == pinned)
        }
    }

    fn moment(&mut self) -> u32 {
        self.moments += 1;
        self.moments
    }

    pub(super) fn next_request(&mut self, now: Instant, client: usize) -> Request {
        if let Some(again) = self.clients[client].again.take() {
            let request = again.request.clone();
            self.clients[client].under_way = Some(UnderWay { began_at: now, waits_for: None, left: None, ..again });
            return request;
        }
        let (kind, operation) = match self.rng.below(28) {
            0 => self.next_list(now),
            1 => {
                self.writes += 1;
                let (addition, operation) = self.counters.begin(&mut self.rng);
                (Kind::Count(addition), operation)
            }
            2..=5 => {
                self.writes += 1;
                let (step, operation) = self.transactions.draw(&mut self.rng);
                (Kind::Transaction(step), operation)
            }
            _ => self.next_on_one_key(now),
        };
        // Every second write has an idempotency key, and is repeated if its outcome is unknown.
        let has_key = operation.is_write() && self.writes.is_multiple_of(2);
        let once = has_key.then(|| Idempotency::new(&format!("write-{}", self.writes), &operation)).flatten();
        let request = Request { operation, once, timeout_ms: TIMEOUT_MS };
        let under_way =
            UnderWay { kind, request: request.clone(), began_at: now, attempts: 0, waits_for: None, left: None };
        self.clients[client].under_way = Some(under_way);
        request
    }

    fn next_list(&mut self, now: Instant) -> (Kind, Operation) {
        let limit = 1 + self.rng.below(KEYS) as u32;
        let moment = self.moment();
        let invocations =
            self.keys.iter_mut().map(|(key, history)| (key.clone(), history.begin(KeyOperation::Read, now, moment)));
        let kind = Kind::List(limit, invocations.collect());
        (kind, Operation::List { prefix: Blob::from(PREFIX.as_bytes()), after: None, limit, values: true })
    }

    fn next_on_one_key(&mut self, now: Instant) -> (Kind, Operation) {
        let number = self.rng.below(KEYS);
        let is_brief = number < BRIEF_KEYS;
        let key: Key = format!("{PREFIX}{number:02}").parse().expect("it is a key");
        self.writes += 1;
        let value = Blob::from(format!("value-{}", self.writes).into_bytes());
        let moment = self.moment();
        let drawn = self.rng.below(20);
        let history = self.keys.entry(key.clone()).or_insert_with(|| History::new(is_brief));
        let replaceable = history.newest_is_value().then(|| history.newest());
        let key_operation = match (drawn, replaceable) {
            (0..=6, _) => KeyOperation::Read,
            (7..=8, _) => KeyOperation::ReadStale,
            (9..=13, _) => KeyOperation::Put(value),
            (14..=15, Some(version)) => KeyOperation::Replace(value, version),
            (16, Some(version)) => KeyOperation::Remove(version),
            (17, _) => KeyOperation::Delete,
            _ => KeyOperation::Create(value),
        };
        let ttl_ms = is_brief.then(|| 1 + self.rng.below(TTL_MS_MAX));
        let invocation = history.begin(key_operation.clone(), now, moment);
        let operation = operation(key.clone(), key_operation, ttl_ms);
        (Kind::One(key, invocation), if self.rng.below(6) == 0 { as_change(operation) } else { operation })
    }

    pub(super) fn handle_pending(&mut self, client: usize, slot: Slot, shard: ShardId, request: RequestId) {
        if let Some(under_way) = &mut self.clients[client].under_way {
            under_way.waits_for = Some((slot, shard, request));
        }
    }

    /// The request of `client` waits in the socket of a paused gateway. Returns its number there.
    pub(super) fn leave_request(&mut self, client: usize) -> u64 {
        self.left += 1;
        if let Some(under_way) = &mut self.clients[client].under_way {
            under_way.left = Some(self.left);
        }
        self.left
    }

    /// Whether `client` still waits for the request `number` in a socket.
    pub(super) fn has_left(&self, client: usize, number: u64) -> bool {
        self.clients[client].under_way.as_ref().is_some_and(|under_way| under_way.left == Some(number))
    }

    /// The client that still waits for this request. From now on it is a normal request.
    pub(super) fn client_that_left(&mut self, number: u64) -> Option<usize> {
        let client = (0..self.clients.len()).find(|client| self.has_left(*client, number))?;
        self.clients[client].under_way.as_mut()?.left = None;
        Some(client)
    }

    /// The client that waits for this answer.
    pub(super) fn pending(&self, slot: Slot, shard: ShardId, request: RequestId) -> Option<usize> {
        self.clients.iter().position(|client| {
            client.under_way.as_ref().is_some_and(|under_way| under_way.waits_for == Some((slot, shard, request)))
        })
    }

    /// The gateway of some clients has died, so they get an unknown outcome. Returns these clients.
    pub(super) fn handle_death(&mut self, now: Instant, slot: Slot) -> Vec<usize> {
        let waits = |client: &Client| client.under_way.as_ref()?.waits_for.map(|(at, _, _)| at);
        let freed: Vec<usize> =
            (0..self.clients.len()).filter(|client| waits(&self.clients[*client]) == Some(slot)).collect();
        for client in &freed {
            self.handle_result(now, *client, &Err(Error::OutcomeUnknown("the gateway died".to_owned())));
        }
        freed
    }

    /// Since when `client` has waited, if that is longer than allowed.
    pub(super) fn overdue_since(&self, now: Instant, client: usize) -> Option<Instant> {
        let began_at = self.clients[client].under_way.as_ref()?.began_at;
        (now > began_at + Duration::from_millis(u64::from(TIMEOUT_MS)) + GRACE).then_some(began_at)
    }

    pub(super) fn handle_result(&mut self, now: Instant, client: usize, result: &Result<Response, Error>) {
        self.now = now;
        let Some(mut under_way) = self.clients[client].under_way.take() else { return };
        under_way.attempts += 1;
        let is_unknown = result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown);
        let is_refusal = matches!(result, Err(_) | Ok(Response::NotFound));
        if under_way.request.once.is_some() && (is_unknown || under_way.attempts > 1 && is_refusal) {
            // The refusal of a later attempt says nothing about an earlier one, because only successful writes are
            // remembered. A delete that finds nothing is a refusal, too.
            if self.is_stopped || under_way.attempts >= ATTEMPTS_MAX {
                self.failed += 1;
                self.check_answer(now, under_way.kind, &Err(unknown()));
            } else {
                self.clients[client].again = Some(under_way);
            }
            return;
        }
        self.replayed += u64::from(matches!(result, Ok(Response::Replayed { .. })));
        match result {
            Ok(response) => {
                self.done += 1;
                self.kinds.extend(kinds_of(&under_way.request.operation));
                self.acknowledged += u64::from(is_write_done(response));
            }
            Err(_) => self.failed += 1,
        }
        if let Ok(
            Response::Written { copies, .. }
            | Response::Deleted { copies, .. }
            | Response::Changed { copies, .. }
            | Response::Batch { copies, .. },
        ) = result
            && *copies < MIN_COPIES
        {
            self.complaints.push(format!("a write was acknowledged with {copies} copies"));
        }
        self.check_answer(now, under_way.kind, result);
    }

    fn check_answer(&mut self, now: Instant, kind: Kind, result: &Result<Response, Error>) {
        let moment = self.moment();
        match kind {
            Kind::One(key, invocation) => {
                let history = self.keys.get_mut(&key).expect("it was asked about");
                if let Err(words) = history.end(now, moment, &invocation, &result.clone().map(as_plain_write)) {
                    self.complain(&key, &words);
                }
            }
            Kind::Count(addition) => {
                if let Err(words) = self.counters.end(addition, result) {
                    self.complain(&addition.key(), &words);
                }
            }
            Kind::Transaction(step) => self.transactions.end(step, result),
            Kind::List(limit, invocations) => match result {
                Ok(Response::Page(page)) if page.degraded => {}
                Ok(Response::Page(page)) => self.check_page(limit, &invocations, page),
                Ok(response) => self.complaints.push(format!("a listing was answered by {response:?}")),
                Err(_) => {}
            },
        }
    }

    /// Checks a page. Up to its end it must have every key that a read would have found.
    fn check_page(&mut self, limit: u32, invocations: &BTreeMap<Key, Invocation>, page: &Page) {
        if page.items.len() > limit as usize || !page.items.is_sorted_by(|left, right| left.key < right.key) {
            self.complaints.push(format!("a page of at most {limit} has {:?}", page.items));
        }
        for item in &page.items {
            let history = self.keys.get_mut(&item.key);
            let Some((history, value)) = history.zip(item.value.as_ref()) else {
                self.complaints.push(format!("a page has {item:?}, which no client wrote, or lacks its value"));
                continue;
            };
            let invocation = match invocations.get(&item.key) {
                Some(invocation) => invocation.clone(),
                // It was first written after the listing began.
                None => Invocation::about_nothing(),
            };
            if let Err(words) = history.check_seen(&invocation, item.version, value) {
                self.complain(&item.key, &format!("on a page: {words}"));
            }
        }
        let is_covered = |key: &Key| page.next_after.as_ref().is_none_or(|last| key <= last);
        for (key, invocation) in invocations.iter().filter(|(key, _)| is_covered(key)) {
            if page.items.iter().any(|item| item.key == *key) {
                continue;
            }
            if let Some(Err(words)) = self.keys.get(key).map(|history| history.check_absent(invocation)) {
                self.complain(key, &format!("on a page: {words}"));
            }
        }
    }

    /// A full node has evicted `key`, by the effect with this version. False if that was known.
    pub(super) fn evict(&mut self, key: &Key, version: Version) -> bool {
        if !self.evicted.insert((key.clone(), version)) {
            return false;
        }
        if let Some(counter) = (0..counters::COUNTERS).find(|counter| counters::key(*counter) == *key) {
            self.counters.evict(counter);
        }
        let (began, ended) = (self.moment(), self.moment());
        if let Some(Err(words)) = self.keys.get_mut(key).map(|history| history.evict(version, began, ended)) {
            self.complain(key, &format!("evicted: {words}"));
        }
        true
    }

    /// Checks a counter's final value.
    pub(super) fn check_counter(&mut self, counter: usize, bytes: Option<&[u8]>) {
        if let Err(words) = self.counters.check(counter, bytes) {
            self.complain(&counters::key(counter), &format!("in the end: {words}"));
        }
    }

    /// Checks a read of `key` while nothing else was under way.
    pub(super) fn check_last_read(&mut self, now: Instant, key: &Key, result: &Result<Response, Error>) {
        let (began, ended) = (self.moment(), self.moment());
        let Some(history) = self.keys.get_mut(key) else { return };
        let invocation = history.begin(KeyOperation::Read, now, began);
        if let Err(words) = history.end(now, ended, &invocation, result) {
            self.complain(key, &format!("in the end: {words}"));
        }
    }

    /// Searches an order of all operations on each key. Returns the number of undecided keys.
    pub(super) fn check_linearizability(&mut self) -> u64 {
        let mut undecided = 0;
        for key in self.keys() {
            let (verdict, calls) = self.keys[&key].check_order();
            match verdict {
                Verdict::Linearizable => {}
                Verdict::Undecided => undecided += 1,
                Verdict::Broken(furthest) => {
                    let words = format!("no order of its {calls} operations explains them; {furthest} at most");
                    self.complain(&key, &words);
                }
            }
        }
        undecided
    }
}

fn is_write_done(response: &Response) -> bool {
    matches!(
        response,
        Response::Written { .. }
            | Response::Deleted { .. }
            | Response::Replayed { .. }
            | Response::Changed { .. }
            | Response::Batch { .. }
    )
}

/// Whether the values of `key` expire.
pub(super) fn is_brief(key: &Key) -> bool {
    number_of(key).is_some_and(|number| number < BRIEF_KEYS)
}

/// Whether `key` is one of the clients' keys that never get an expiry.
pub(super) fn is_lasting(key: &Key) -> bool {
    number_of(key).is_some_and(|number| number >= BRIEF_KEYS)
}

fn number_of(key: &Key) -> Option<u64> {
    key.as_str().strip_prefix(PREFIX)?.parse().ok()
}

fn unknown() -> Error {
    Error::OutcomeUnknown("no attempt got an answer".to_owned())
}

fn operation(key: Key, key_operation: KeyOperation, ttl_ms: Option<u64>) -> Operation {
    let put =
        |key, value, mode, precondition| Operation::Put { key, value, content_type: None, ttl_ms, mode, precondition };
    let only = |version: Version| Precondition { if_match: Some(Match::Versions(vec![version])), if_none_match: None };
    match key_operation {
        KeyOperation::Read => Operation::Get { key, consistency: Consistency::Linearizable },
        KeyOperation::ReadStale => Operation::Get { key, consistency: Consistency::Stale },
        KeyOperation::Put(value) => put(key, value, PutMode::Upsert, Precondition::NONE),
        KeyOperation::Create(value) => put(key, value, PutMode::Create, Precondition::NONE),
        KeyOperation::Replace(value, version) => put(key, value, PutMode::Upsert, only(version)),
        KeyOperation::Delete => Operation::Delete { key, precondition: Precondition::NONE },
        KeyOperation::Remove(version) => Operation::Delete { key, precondition: only(version) },
    }
}

/// The same write as an [`Operation::Change`].
fn as_change(operation: Operation) -> Operation {
    let (key, change, precondition) = match operation {
        // These keys never have an expiry to keep.
        Operation::Put { key, value, content_type, ttl_ms: None, mode: PutMode::Upsert, precondition } => {
            (key.clone(), Change::Rewrite { value, content_type, expiry_of: key }, precondition)
        }
        Operation::Put { key, value, content_type, ttl_ms, mode, precondition } => {
            (key, Change::Put { value, content_type, ttl_ms, mode }, precondition)
        }
        Operation::Delete { key, precondition } => (key, Change::Delete, precondition),
        other => return other,
    };
    Operation::Change { key, change, precondition, returns: Returns::Before }
}

/// The answer that the write would have got without [`as_change`].
fn as_plain_write(response: Response) -> Response {
    match response {
        Response::Changed { version, done: Done::Deleted, copies, .. } => Response::Deleted { version, copies },
        Response::Changed { version, done, copies, .. } => {
            Response::Written { version, created: done == Done::Created, copies }
        }
        other => other,
    }
}

/// The variant of `operation`, and that of its change.
fn kinds_of(operation: &Operation) -> impl Iterator<Item = &'static str> {
    let of_change = |change: &Change| match change {
        Change::Ttl(_) => "Change::Ttl",
        Change::Add(_) => "Change::Add",
        Change::Append(_) => "Change::Append",
        Change::Put { .. } => "Change::Put",
        Change::Delete => "Change::Delete",
        Change::AddWhole(_) => "Change::AddWhole",
        Change::Rewrite { .. } => "Change::Rewrite",
    };
    let (kind, change) = match operation {
        Operation::Get { .. } => ("Operation::Get", None),
        Operation::Put { .. } => ("Operation::Put", None),
        Operation::Delete { .. } => ("Operation::Delete", None),
        Operation::List { .. } => ("Operation::List", None),
        Operation::Change { change, .. } => ("Operation::Change", Some(of_change(change))),
        Operation::Batch(_) => ("Operation::Batch", None),
        Operation::Run(..) => ("Operation::Run", None),
    };
    std::iter::once(kind).chain(change)
}
