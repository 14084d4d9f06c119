//! The connections of a benchmark run: when each sends its requests, and their results.
//!
//! In a **closed** loop, each connection sends its next request after the last answer, and a time counts from there. If
//! a server stops for a second, it gets no requests for a second, and one slow request hides the thousands that would
//! have waited. In an **open** loop, requests follow a timetable: number n is due at n / rate, and the next free
//! connection sends it. Its time counts from when it was *due*, however late it was sent. (Tene, "How NOT to Measure
//! Latency", 2013, calls the difference coordinated omission.)

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hdrhistogram::Histogram;
use jumpgate_client::client::{BatchOptions, Client, ClientError, PutOptions};
use jumpgate_types::api::batch::{BatchOpJson, BatchOpKind};
use jumpgate_types::api::{Consistency, Key};
use jumpgate_types::base::{Rng, limits};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::redis_client::{Operation, RedisClient};

/// Requests at once while keys are stored before the run.
const PREPARE_AT_ONCE: usize = 4;
const PREPARE_OPS: u64 = 250;
/// How often the timetable is checked while requests are due all the time, and while none is.
const BELL_PAUSES: (Duration, Duration) = (Duration::from_micros(100), Duration::from_millis(20));
/// The most reasons of failures that are kept; further ones would mostly repeat these.
const REASONS_MAX: usize = 3;

/// The requests of a run.
#[derive(Clone, Debug)]
pub(super) struct Work {
    /// The start of all keys.
    pub prefix: String,
    /// The number of keys.
    pub keys: u64,
    /// Bytes of each value.
    pub size: usize,
    /// Reads in a million operations.
    pub reads_per_million: u32,
    /// Operations in one request; 1 is no batch.
    pub batch: u64,
    /// The seed for random choices.
    pub seed: u64,
}

/// The client with which one connection sends its requests.
pub(super) enum Store {
    Http(Client),
    Redis(RedisClient),
}

/// The pace of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    /// The most requests.
    pub requests: u64,
    /// After this time no request begins.
    pub duration: Option<Duration>,
    /// Requests a second in an open loop; none in a closed one.
    pub rate: Option<f64>,
}

/// The results of one kind of operation.
#[derive(Clone, Debug)]
pub(super) struct Tally {
    /// Times of answered requests in microseconds, exact to 1 %. Those beyond 71 minutes count as that.
    pub times: Histogram<u64>,
    /// Operations that succeeded.
    pub done: u64,
    /// Operations that failed.
    pub failed: u64,
}

impl Default for Tally {
    fn default() -> Self {
        let times = Histogram::new_with_max(u32::MAX.into(), 2).expect("the bounds are constants");
        Self { times, done: 0, failed: 0 }
    }
}

/// The results of one connection, or of all.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    pub reads: Tally,
    pub writes: Tally,
    /// Whole batches. Their operations are counted above, without times.
    pub batches: Tally,
    /// Reads that found no such key.
    pub missing: u64,
    /// The first reasons of failures.
    pub reasons: Vec<String>,
}

impl Results {
    pub(super) fn add(&mut self, other: &Self) {
        for (mine, more) in
            [(&mut self.reads, &other.reads), (&mut self.writes, &other.writes), (&mut self.batches, &other.batches)]
        {
            mine.times += &more.times;
            mine.done += more.done;
            mine.failed += more.failed;
        }
        self.missing += other.missing;
        other.reasons.iter().for_each(|reason| self.note_reason(reason));
    }

    /// Operations that succeeded.
    pub(super) const fn done(&self) -> u64 {
        self.reads.done + self.writes.done
    }

    /// Operations that failed.
    pub(super) const fn failed(&self) -> u64 {
        self.reads.failed + self.writes.failed
    }

    /// All times, of single operations or of batches.
    pub(super) fn times(&self) -> Histogram<u64> {
        let mut all = self.reads.times.clone();
        all += &self.writes.times;
        all += &self.batches.times;
        all
    }

    fn note_reason(&mut self, reason: &str) {
        if self.reasons.len() < REASONS_MAX && !self.reasons.iter().any(|known| known == reason) {
            self.reasons.push(reason.to_owned());
        }
    }
}

/// The schedule that all connections share: each takes the next entry.
struct Schedule {
    pace: Pace,
    start: Instant,
    next: AtomicU64,
}

impl Schedule {
    /// When the run ends, if that is known before.
    fn end(&self) -> Option<Instant> {
        self.pace.duration.map(|duration| self.start + duration)
    }

    /// How many requests of an open loop are due at `now`, and when the next one is.
    fn due(&self, rate: f64, now: Instant) -> (u64, Instant) {
        let due = ((now - self.start).as_secs_f64() * rate) as u64 + 1;
        (due.min(self.pace.requests), self.start + Duration::from_secs_f64(due as f64 / rate))
    }

    /// The next request's number and, in an open loop, its due time; none after the end.
    fn take(&self, now: Instant) -> Option<(u64, Option<Instant>)> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let over = |at: Instant| self.end().is_some_and(|end| at >= end);
        let due = self.pace.rate.map(|rate| self.start + Duration::from_secs_f64(number as f64 / rate));
        // A request that would be due after the end is not sent.
        let is_over = number >= self.pace.requests || over(now) || due.is_some_and(over);
        (!is_over).then_some((number, due))
    }
}

/// Signals that requests of an open loop are due. A thread does this, because the runtime's timers fire only once a
/// millisecond, which is longer than many requests take.
struct Bell {
    due: Semaphore,
    rate: f64,
}

impl Bell {
    /// Signals each request of `table`. At the end it signals once more for each connection, so that none waits for
    /// ever.
    fn ring(&self, table: &Schedule, connections: usize, stop: &CancellationToken) {
        let (least, most) = BELL_PAUSES;
        let mut rung = 0;
        while !stop.is_cancelled() {
            let now = Instant::now();
            let (due, next) = table.due(self.rate, now);
            self.due.add_permits((due - rung) as usize);
            rung = due;
            if rung == table.pace.requests || table.end().is_some_and(|end| now >= end) {
                return self.due.add_permits(connections);
            }
            std::thread::sleep((next - now).clamp(least, most));
        }
    }

    /// Waits until another request is due, or the run is over.
    async fn heard(&self) {
        self.due.acquire().await.expect("it is never closed").forget();
    }
}

/// A run in progress.
pub(super) struct Run {
    start: Instant,
    connections: Vec<Arc<Mutex<Results>>>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

impl Run {
    /// Starts a connection with each of `stores`.
    pub(super) fn start(stores: Vec<Store>, work: &Work, pace: Pace, stop: CancellationToken) -> Self {
        let start = Instant::now();
        let table = Arc::new(Schedule { pace, start, next: AtomicU64::new(0) });
        let bell = pace.rate.map(|rate| Arc::new(Bell { due: Semaphore::new(0), rate }));
        if let Some(bell) = &bell {
            let (bell, table, stop, connections) = (Arc::clone(bell), Arc::clone(&table), stop.clone(), stores.len());
            std::thread::spawn(move || bell.ring(&table, connections, &stop));
        }
        let mut run = Self { start, connections: Vec::new(), tasks: JoinSet::new(), stop };
        let mut rng = Rng::new(work.seed);
        for store in stores {
            let results = Arc::new(Mutex::new(Results::default()));
            run.connections.push(Arc::clone(&results));
            let value = Bytes::from(value(work.size));
            let connection = Connection { work: work.clone(), rng: rng.fork(), value, results };
            let (table, bell, stop) = (Arc::clone(&table), bell.clone(), run.stop.clone());
            run.tasks.spawn(async move { connection.drive(store, &table, bell.as_deref(), &stop).await });
        }
        run
    }

    /// The results of all connections so far.
    pub(super) fn results(&self) -> Results {
        let mut all = Results::default();
        self.connections.iter().for_each(|results| all.add(&lock(results)));
        all
    }

    /// How long it has gone on.
    pub(super) fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// Waits for its end.
    pub(super) async fn ended(&mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            ended.expect("a connection of the bench doesn't panic");
        }
    }
}

/// One connection, which sends one request at a time.
struct Connection {
    work: Work,
    rng: Rng,
    value: Bytes,
    results: Arc<Mutex<Results>>,
}

impl Connection {
    async fn drive(mut self, mut store: Store, table: &Schedule, bell: Option<&Bell>, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            if let Some(bell) = bell
                && stop.run_until_cancelled(bell.heard()).await.is_none()
            {
                return;
            }
            let Some((_, due)) = table.take(Instant::now()) else { return };
            let since = due.unwrap_or_else(Instant::now);
            match &mut store {
                Store::Redis(client) => self.pipeline(client, since).await,
                Store::Http(client) if self.work.batch > 1 => self.batch(client, since).await,
                Store::Http(client) if self.rng.chance(self.work.reads_per_million) => self.read(client, since).await,
                Store::Http(client) => self.write(client, since).await,
            }
        }
    }

    async fn read(&mut self, client: &Client, since: Instant) {
        let key = self.key();
        let result = client.get(&key, Consistency::Linearizable).await;
        let mut results = lock(&self.results);
        results.missing += u64::from(matches!(result, Ok(None)));
        let error = result.err();
        note_failure(&mut results, error.as_ref());
        note(&mut results.reads, since.elapsed(), error.is_none());
    }

    async fn write(&mut self, client: &Client, since: Instant) {
        let key = self.key();
        let error = client.put(&key, self.value.clone(), &PutOptions::default()).await.err();
        let mut results = lock(&self.results);
        note_failure(&mut results, error.as_ref());
        note(&mut results.writes, since.elapsed(), error.is_none());
    }

    async fn batch(&mut self, client: &Client, since: Instant) {
        let ops: Vec<BatchOpJson> = (0..self.work.batch)
            .map(|_| {
                let is_read = self.rng.chance(self.work.reads_per_million);
                let key = self.key();
                if is_read { BatchOpJson::get(&key) } else { BatchOpJson::put(&key, &self.value) }
            })
            .collect();
        let result = client.batch(&ops, &BatchOptions::default()).await;
        let mut results = lock(&self.results);
        note_failure(&mut results, result.as_ref().err());
        note(&mut results.batches, since.elapsed(), result.is_ok());
        let answers = result.unwrap_or_default();
        for (nth, op) in ops.iter().enumerate() {
            let status = answers.get(nth).map_or(0, |result| result.status);
            let is_read = op.op == BatchOpKind::Get;
            let is_missing = is_read && status == 404;
            let is_done = is_missing || matches!(status, 200..=299);
            results.missing += u64::from(is_missing);
            if let Some(detail) = answers.get(nth).filter(|_| !is_done).and_then(|result| result.detail.as_deref()) {
                results.note_reason(detail);
            }
            let tally = if is_read { &mut results.reads } else { &mut results.writes };
            *if is_done { &mut tally.done } else { &mut tally.failed } += 1;
        }
    }

    async fn pipeline(&mut self, client: &mut RedisClient, since: Instant) {
        let draw = |_| {
            let is_read = client.reads() && self.rng.chance(self.work.reads_per_million);
            operation(&self.work.prefix, self.rng.below(self.work.keys), is_read)
        };
        let operations: Vec<Operation> = (0..self.work.batch).map(draw).collect();
        let outcomes = client.send(&operations, &self.value).await;
        let (time, mut results) = (since.elapsed(), lock(&self.results));
        if self.work.batch > 1 {
            note(&mut results.batches, time, outcomes.iter().all(Result::is_ok));
        }
        for (operation, outcome) in operations.iter().zip(outcomes) {
            results.missing += u64::from(operation.is_read && outcome == Ok(false));
            outcome.as_ref().err().into_iter().for_each(|reason| results.note_reason(reason));
            let tally = if operation.is_read { &mut results.reads } else { &mut results.writes };
            match outcome {
                Ok(_) if self.work.batch > 1 => tally.done += 1,
                outcome => note(tally, time, outcome.is_ok()),
            }
        }
    }

    fn key(&mut self) -> Key {
        key(&self.work.prefix, self.rng.below(self.work.keys))
    }
}

fn note(tally: &mut Tally, time: Duration, is_done: bool) {
    if is_done {
        tally.times.saturating_record(time.as_micros() as u64);
        tally.done += 1;
    } else {
        tally.failed += 1;
    }
}

fn note_failure(results: &mut Results, error: Option<&ClientError>) {
    if let Some(error) = error {
        results.note_reason(&error.to_string());
    }
}

/// Counts from before a panic are still valid.
fn lock(results: &Mutex<Results>) -> MutexGuard<'_, Results> {
    results.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A value of so many bytes, as readable text.
fn value(size: usize) -> Vec<u8> {
    (0..size).map(|at| b'a' + (at % 26) as u8).collect()
}

/// The key with this number. The prefix was checked before the run, with the longest number.
fn key(prefix: &str, number: u64) -> Key {
    Key::new(name(prefix, number)).expect("the prefix was tried")
}

fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:08}")
}

fn operation(prefix: &str, number: u64, is_read: bool) -> Operation {
    Operation { is_read, key: name(prefix, number), number }
}

/// Checks that keys can begin with this prefix.
pub(super) fn check_prefix(prefix: &str) -> Result<(), String> {
    Key::new(format!("{prefix}{}", u64::MAX)).map(|_| ()).map_err(|error| error.to_string())
}

/// Stores a value under every key. Calls `on_stored` with the number of new ones each time.
pub(super) async fn prepare(store: &mut Store, work: &Work, mut on_stored: impl FnMut(u64)) -> Result<(), String> {
    let value = value(work.size);
    // A batch of large values must fit into what a gateway accepts.
    let at_once = (limits::BATCH_BYTES_MIN as u64 / (2 * work.size as u64 + 1024)).clamp(1, PREPARE_OPS);
    let client = match store {
        Store::Http(client) => client,
        Store::Redis(client) => {
            for first in (0..work.keys).step_by(at_once as usize) {
                let numbers = first..work.keys.min(first + at_once);
                let writes: Vec<Operation> = numbers.map(|number| operation(&work.prefix, number, false)).collect();
                client.send(&writes, &value).await.into_iter().try_for_each(|outcome| outcome.map(drop))?;
                on_stored(writes.len() as u64);
            }
            return Ok(());
        }
    };
    let mut under_way = JoinSet::new();
    let mut next = 0;
    loop {
        while next < work.keys && under_way.len() < PREPARE_AT_ONCE {
            let last = (next + at_once).min(work.keys);
            let ops: Vec<BatchOpJson> =
                (next..last).map(|number| BatchOpJson::put(&key(&work.prefix, number), &value)).collect();
            let client = client.clone();
            let count = last - next;
            under_way.spawn(async move {
                let results = client.batch(&ops, &BatchOptions::default()).await.map_err(|error| error.to_string())?;
                match results.into_iter().find(|result| !result.is_done()) {
                    None => Ok(count),
                    Some(refused) => Err(refused.detail.unwrap_or_else(|| format!("status {}", refused.status))),
                }
            });
            next = last;
        }
        match under_way.join_next().await {
            None => return Ok(()),
            Some(stored) => on_stored(stored.expect("preparing keys doesn't panic")?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(requests: u64, duration: Option<Duration>, rate: Option<f64>) -> Schedule {
        let start = Instant::now();
        Schedule { pace: Pace { requests, duration, rate }, start, next: AtomicU64::new(0) }
    }

    #[test]
    fn requests_are_due_at_the_rate_however_late_they_are_taken() {
        let table = table(u64::MAX, Some(Duration::from_secs(1)), Some(100.0));
        let after = |ms| table.start + Duration::from_millis(ms);
        for number in 0..3 {
            assert_eq!(table.take(table.start), Some((number, Some(after(10 * number)))));
        }
        assert_eq!(table.take(after(500)), Some((3, Some(after(30)))), "it is late, but not skipped");
        assert_eq!(table.take(after(1000)), None, "the time is over");
    }

    #[tokio::test]
    async fn a_bell_rings_for_each_line_that_is_due_and_releases_all_waiters_at_the_end() {
        let after = |table: &Schedule, ms| table.start + Duration::from_millis(ms);
        let endless = table(u64::MAX, None, Some(100.0));
        assert_eq!(endless.due(100.0, endless.start), (1, after(&endless, 10)));
        assert_eq!(endless.due(100.0, after(&endless, 35)), (4, after(&endless, 40)));
        let counted = table(3, None, Some(100.0));
        assert_eq!(counted.due(100.0, after(&counted, 1000)).0, 3);
        let bell = Bell { due: Semaphore::new(0), rate: 1e9 };
        bell.ring(&counted, 2, &CancellationToken::new());
        for _ in 0..5 {
            bell.heard().await;
        }
        assert_eq!(bell.due.available_permits(), 0);
    }

    #[test]
    fn a_run_ends_after_its_requests_or_its_time() {
        let counted = table(2, None, None);
        let take = || counted.take(counted.start);
        assert_eq!([take(), take(), take()], [Some((0, None)), Some((1, None)), None]);
        let timed = table(u64::MAX, Some(Duration::from_secs(1)), Some(2.0));
        let take = || timed.take(timed.start).is_some();
        assert_eq!([take(), take(), take()], [true, true, false], "the third is due when the run is over");
    }

    #[test]
    fn reasons_are_kept_once_and_not_without_a_bound() {
        let mut results = Results::default();
        for reason in ["a", "a", "b", "c", "d"] {
            let other = Results { reasons: vec![reason.to_owned()], ..Results::default() };
            results.add(&other);
        }
        assert_eq!(results.reasons, ["a", "b", "c"]);
    }
}
