//! The load of a drill: values that follow from their keys, a writer and a reader that never stop, and the comparison.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jumpgate_client::client::{Client, ClientError, PutOptions};
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{Consistency, Key};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

/// How long the probes wait between two requests.
const INTERVAL: Duration = Duration::from_millis(10);
/// Requests at once while loading and comparing.
const CONCURRENCY: usize = 32;

/// The failures and pauses of one probe since the last reset.
#[derive(Debug)]
pub(super) struct Availability {
    start: Instant,
    /// When it last succeeded, in milliseconds after `start`.
    last_ms: AtomicU64,
    gap_ms: AtomicU64,
    failed: AtomicU64,
}

impl Availability {
    fn new() -> Self {
        Self { start: Instant::now(), last_ms: AtomicU64::new(0), gap_ms: AtomicU64::new(0), failed: AtomicU64::new(0) }
    }

    fn note(&self, succeeded: bool) {
        if !succeeded {
            self.failed.fetch_add(1, Relaxed);
            return;
        }
        let now = self.start.elapsed().as_millis() as u64;
        let last = self.last_ms.swap(now, Relaxed);
        self.gap_ms.fetch_max(now.saturating_sub(last), Relaxed);
    }

    pub(super) fn reset(&self) {
        self.gap_ms.store(0, Relaxed);
        self.failed.store(0, Relaxed);
    }

    pub(super) fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// The longest time without a success in milliseconds, including the present one.
    pub(super) fn gap(&self) -> u64 {
        let open = (self.start.elapsed().as_millis() as u64).saturating_sub(self.last_ms.load(Relaxed));
        self.gap_ms.load(Relaxed).max(open)
    }
}

/// What a comparison found.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    pub compared: u64,
    /// Values that are missing, altered, or back after a delete.
    pub lost: u64,
    pub unreadable: u64,
}

/// What a drill writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    /// Distinguishes this drill's keys from those of earlier ones.
    pub run: u32,
    /// The keys that are loaded first.
    pub keys: u64,
    pub loaded_bytes: u32,
    /// The size of the values that are written all the time.
    pub live_bytes: u32,
    /// When a probe's request gives up.
    pub timeout: Duration,
}

impl Workload {
    /// What all its keys begin with.
    pub(super) fn prefix(&self) -> String {
        format!("drill/{:08x}/", self.run)
    }

    pub(super) fn loaded(&self, number: u64) -> Record {
        Record { key: format!("{}data/{number}", self.prefix()), bytes: self.loaded_bytes }
    }

    fn live(&self, number: u64) -> Record {
        Record { key: format!("{}live/{number}", self.prefix()), bytes: self.live_bytes }
    }
}

/// A key, and the size of its value.
#[derive(Clone, Debug)]
pub(super) struct Record {
    pub key: String,
    bytes: u32,
}

impl Record {
    /// The only value that the key can have.
    fn value(&self) -> Bytes {
        let mut value = vec![0; self.bytes as usize];
        blake3::Hasher::new().update(self.key.as_bytes()).finalize_xof().fill(&mut value);
        value.into()
    }

    /// Its line in an export.
    pub(super) fn line(&self) -> String {
        format!(r#"{{"key":"{}","value":"{}"}}"#, self.key, to_base64(&self.value()))
    }

    fn parsed_key(&self) -> Key {
        Key::new(&self.key).expect("a drill's keys are short")
    }

    async fn put(&self, client: &Client) -> Result<(), ClientError> {
        client.put(&self.parsed_key(), self.value(), &PutOptions::default()).await.map(drop)
    }

    async fn is_stored(&self, client: &Client) -> Result<bool, ClientError> {
        let value = client.get(&self.parsed_key(), Consistency::Linearizable).await?;
        Ok(value.is_some_and(|value| *value.bytes == *self.value()))
    }
}

/// A writer and a reader. They stop when this value is dropped.
pub(super) struct Probe {
    pub workload: Workload,
    pub reads: Arc<Availability>,
    pub writes: Arc<Availability>,
    acknowledged: Arc<Mutex<Vec<Record>>>,
    /// The writer holds this lock during each write.
    turn: Arc<Mutex<()>>,
    _tasks: JoinSet<()>,
}

impl Probe {
    pub(super) fn start(client: &Client, workload: Workload) -> Self {
        let (reads, writes) = (Arc::new(Availability::new()), Arc::new(Availability::new()));
        let (acknowledged, mut tasks) = (Arc::new(Mutex::new(Vec::new())), JoinSet::new());
        let reader = client.clone().with_timeout(workload.timeout);
        let (writer, availability, records) = (reader.clone(), Arc::clone(&writes), Arc::clone(&acknowledged));
        let turn = Arc::new(Mutex::new(()));
        let writers_turn = Arc::clone(&turn);
        tasks.spawn(async move {
            for record in (0..).map(|number| workload.live(number)) {
                let writing = writers_turn.lock().await;
                let is_written = record.put(&writer).await.is_ok();
                availability.note(is_written);
                records.lock().await.extend(is_written.then_some(record));
                drop(writing);
                tokio::time::sleep(INTERVAL).await;
            }
        });
        let availability = Arc::clone(&reads);
        tasks.spawn(async move {
            for record in (0..1000).cycle().map(|number| workload.loaded(number)) {
                availability.note(record.is_stored(&reader).await.is_ok());
                tokio::time::sleep(INTERVAL).await;
            }
        });
        Self { workload, reads, writes, acknowledged, turn, _tasks: tasks }
    }

    /// Waits for the end of the present write. No other begins until the result is dropped.
    pub(super) async fn pause_writes(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.turn).lock_owned().await
    }

    /// The writer's acknowledged records, oldest first.
    pub(super) async fn acknowledged(&self) -> Vec<Record> {
        self.acknowledged.lock().await.clone()
    }

    /// Every record that the cluster must have now.
    pub(super) async fn expected(&self) -> impl Iterator<Item = Record> + use<> {
        let workload = self.workload;
        (0..workload.keys).map(move |number| workload.loaded(number)).chain(self.acknowledged().await)
    }
}

/// Writes the keys that are compared later.
pub(super) async fn load(client: &Client, workload: Workload) -> Result<(), ClientError> {
    let puts = (0..workload.keys).map(|number| async move { workload.loaded(number).put(client).await });
    stream::iter(puts).buffer_unordered(CONCURRENCY).try_collect().await
}

/// Reads each record on its own.
pub(super) async fn compare(client: &Client, expected: impl Iterator<Item = Record>) -> Comparison {
    let reads = expected.map(|record| async move { record.is_stored(client).await });
    let mut reads = stream::iter(reads).buffer_unordered(CONCURRENCY);
    let mut found = Comparison::default();
    while let Some(read) = reads.next().await {
        found.compared += u64::from(read.is_ok());
        found.lost += u64::from(read == Ok(false));
        found.unreadable += u64::from(read.is_err());
    }
    found
}

/// Compares the lines of an export. It may have further keys of the writer, but no others.
pub(super) fn compare_export(export: impl BufRead, expected: impl Iterator<Item = Record>) -> io::Result<Comparison> {
    let mut missing: BTreeMap<String, Record> = expected.map(|record| (record.key.clone(), record)).collect();
    let mut found = Comparison { compared: missing.len() as u64, ..Comparison::default() };
    for line in export.lines() {
        let line: serde_json::Value = serde_json::from_str(&line?)?;
        let key = line["key"].as_str().unwrap_or_default();
        found.lost += u64::from(match missing.remove(key) {
            Some(record) => line["value"] != to_base64(&record.value()),
            None => !key.contains("/live/"),
        });
    }
    found.lost += missing.len() as u64;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_export_has_to_have_every_record_and_no_deleted_one() {
        let workload = Workload { run: 1, keys: 2, loaded_bytes: 9, live_bytes: 3, timeout: Duration::ZERO };
        let lost = |lines: &[&str]| {
            let expected = (0..2).map(|number| workload.loaded(number));
            compare_export(lines.join("\n").as_bytes(), expected).expect("JSON").lost
        };
        let [first, second, deleted] = [0, 1, 2].map(|number| workload.loaded(number).line());
        assert_eq!(lost(&[&first, &second, &workload.live(0).line()]), 0);
        assert_eq!(lost(&[&first]), 1);
        assert_eq!(lost(&[&first, &first.replace("data/0", "data/1")]), 1, "the value of another key");
        assert_eq!(lost(&[&first, &second, &deleted]), 1);
    }

    #[test]
    fn a_gap_that_goes_on_counts() {
        let reads = Availability {
            start: Instant::now().checked_sub(Duration::from_secs(5)).expect("a clock"),
            ..Availability::new()
        };
        assert!(reads.gap() >= 5000);
        reads.note(true);
        assert!(reads.gap() >= 5000, "the gap that ended is forgotten");
        reads.reset();
        assert!(reads.gap() < 5000);
        reads.note(false);
        assert_eq!(reads.failed(), 1);
    }
}
