//! Many viewers watch the feed at the leader's gateway when the leader dies.
//!
//! The leader is killed during writes. The viewers return with their cursors to any gateway. In the end each one must
//! have seen the same changes, and all acknowledged ones.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_client::client::{Client, PutOptions};
use jumpgate_testing::processes::until;
use jumpgate_types::api::Key;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::{NODES, Settings, Stage};

/// The prefix of the watched keys. The load writes others.
const PREFIX: &str = "viewed/";
const KEYS: usize = 200;
const WRITERS: usize = 4;
const WRITE_EVERY: Duration = Duration::from_millis(100);
const REOPEN_PAUSE: Duration = Duration::from_millis(100);

/// A change: the key's number, and the version.
type Change = (usize, u64);

#[derive(Default)]
struct Shared {
    /// Tells the viewers to stop.
    stop: AtomicBool,
    /// Tells the writers to stop.
    stop_writing: AtomicBool,
    acknowledged: Mutex<HashSet<Change>>,
    gaps: AtomicUsize,
    live: AtomicUsize,
    killed_at: Mutex<Option<Instant>>,
}

/// What one viewer has seen.
#[derive(Default)]
struct Viewer {
    seen: Mutex<HashSet<Change>>,
    /// Events that it had seen before.
    repeats: AtomicUsize,
    /// The time from the leader's death to its first event from another gateway.
    back_after: Mutex<Option<Duration>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Viewers of the feed, and clients that write the watched keys.
pub(crate) struct Watch {
    runtime: Runtime,
    shared: Arc<Shared>,
    viewers: Vec<Arc<Viewer>>,
    writers: JoinSet<()>,
}

impl Watch {
    /// `count` viewers, whose first gateway is `node`, and writers at the others.
    pub(crate) fn begin(stage: &Stage, count: usize, node: usize) -> Self {
        let urls = |first: usize| -> Vec<String> {
            (0..NODES).map(|nth| format!("http://127.0.0.1:{}", stage.cluster.port((first + nth) % NODES))).collect()
        };
        let runtime = Runtime::new().expect("threads");
        let shared = Arc::new(Shared::default());
        let viewers: Vec<Arc<Viewer>> = (0..count).map(|_| Arc::default()).collect();
        for viewer in &viewers {
            runtime.spawn(follow(urls(node), Arc::clone(viewer), Arc::clone(&shared)));
        }
        until("all viewers are live", || (shared.live.load(Ordering::Relaxed) >= count).then_some(()));
        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            writers.spawn_on(keep_writing(urls((node + 1) % NODES), writer, Arc::clone(&shared)), runtime.handle());
        }
        Self { runtime, shared, viewers, writers }
    }

    /// Stops the writers. Every viewer must see all acknowledged changes, or be told of a gap.
    pub(crate) fn end(mut self, row: &mut Row) -> FeedStats {
        self.shared.stop_writing.store(true, Ordering::Relaxed);
        self.runtime.block_on(async { while self.writers.join_next().await.is_some() {} });
        let acknowledged = lock(&self.shared.acknowledged).clone();
        say(&format!("{} writes were acknowledged", acknowledged.len()));
        let all_equal = until_all_equal(&self.viewers, &acknowledged);
        self.shared.stop.store(true, Ordering::Relaxed);
        self.runtime.shutdown_timeout(Duration::from_secs(1));
        row.acknowledged += acknowledged.len() as u64;
        if let Err(missing) = all_equal {
            row.require(false, Verdict::Broken, || missing);
        }
        FeedStats {
            gaps: self.shared.gaps.load(Ordering::Relaxed),
            repeats: self.viewers.iter().map(|viewer| viewer.repeats.load(Ordering::Relaxed)).sum(),
            back_after: self.viewers.iter().filter_map(|viewer| *lock(&viewer.back_after)).collect(),
        }
    }
}

/// What the viewers saw.
pub(crate) struct FeedStats {
    /// How often a viewer was told of a gap.
    pub gaps: usize,
    /// Events that a viewer had seen before.
    pub repeats: usize,
    /// The time from the death of their gateway to the next event.
    pub back_after: Vec<Duration>,
}

/// `count` viewers, with writes for `time` before the failure and again after it.
pub(crate) fn run(count: usize, time: Duration, seed: u64) -> Row {
    let mut row = Row::new(
        "viewers",
        format!("SIGKILL of the leader with {count} viewers of the feed at it, {time:?} of writes before and after"),
        "all resume from their cursors; each is shown every committed change, and all the same; no gap",
    );
    let mut stage = Stage::set(&Settings::light(seed));
    let leader = stage.cluster.leader();
    let watch = Watch::begin(&stage, count, leader);
    say(&format!("{count} viewers are live at n{}", leader + 1));
    thread::sleep(time);
    *lock(&watch.shared.killed_at) = Some(Instant::now());
    stage.cluster.kill(&[leader]);
    thread::sleep(time);
    let FeedStats { gaps, repeats, back_after } = watch.end(&mut row);
    stage.cluster.spawn(leader);
    row.require(gaps == 0, Verdict::Broken, || format!("{gaps} gaps"));
    row.require(back_after.len() == count, Verdict::Broken, || {
        format!("{} of {count} viewers came back", back_after.len())
    });
    row.times.extend(Times::of("from the death to a viewer's next event", back_after));
    row.notes.push(format!("{repeats} events in all were shown twice to a viewer"));
    stage.end(&mut row);
    row
}

/// Waits until every viewer has seen the same changes, including the acknowledged ones. Otherwise returns what is
/// missing.
fn until_all_equal(viewers: &[Arc<Viewer>], acknowledged: &HashSet<Change>) -> Result<(), String> {
    let end = Instant::now() + Duration::from_secs(60);
    loop {
        let mut all = acknowledged.clone();
        viewers.iter().for_each(|viewer| all.extend(lock(&viewer.seen).iter()));
        let behind: Vec<usize> = viewers.iter().map(|viewer| all.len() - lock(&viewer.seen).len()).collect();
        let lacking = behind.iter().filter(|missing| **missing > 0).count();
        if lacking == 0 {
            return Ok(());
        }
        if Instant::now() > end {
            let most = behind.iter().max().copied().unwrap_or_default();
            return Err(format!("{lacking} viewers were not shown everything, one of them {most} changes less"));
        }
        thread::sleep(Duration::from_millis(200));
    }
}

/// Watches, and returns with the last cursor whenever the feed ends.
async fn follow(urls: Vec<String>, viewer: Arc<Viewer>, shared: Arc<Shared>) {
    let Ok(client) = Client::new(urls) else { return };
    let (mut cursor, mut was_live): (Option<String>, bool) = (None, false);
    while !shared.stop.load(Ordering::Relaxed) {
        let Ok(mut feed) = client.watch(PREFIX, false, cursor.as_deref()).await else {
            tokio::time::sleep(REOPEN_PAUSE).await;
            continue;
        };
        let opened_at = Instant::now();
        while let Ok(event) = feed.next().await {
            cursor = event.cursor.or(cursor);
            if let Some(killed_at) = lock(&shared.killed_at).filter(|killed_at| opened_at > *killed_at) {
                lock(&viewer.back_after).get_or_insert(killed_at.elapsed());
            }
            match (event.kind.as_str(), number_of(event.key.as_deref()), event.version) {
                ("live", _, _) if !was_live => {
                    was_live = true;
                    shared.live.fetch_add(1, Ordering::Relaxed);
                }
                ("gap", _, _) => {
                    // The viewer knows that it has missed something, and would read all keys again.
                    shared.gaps.fetch_add(1, Ordering::Relaxed);
                    lock(&viewer.seen).extend(lock(&shared.acknowledged).iter());
                }
                (_, Some(number), Some(version)) => {
                    let is_new = lock(&viewer.seen).insert((number, version));
                    viewer.repeats.fetch_add(usize::from(!is_new), Ordering::Relaxed);
                }
                _ => {}
            }
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

async fn keep_writing(urls: Vec<String>, writer: usize, shared: Arc<Shared>) {
    let Ok(client) = Client::new(urls) else { return };
    for turn in 0.. {
        if shared.stop_writing.load(Ordering::Relaxed) {
            return;
        }
        let number = (turn * WRITERS + writer) % KEYS;
        let key: Key = format!("{PREFIX}{number}").parse().expect("a key");
        if let Ok(written) = client.put(&key, "a value".into(), &PutOptions::default()).await {
            lock(&shared.acknowledged).insert((number, written.version.0));
        }
        tokio::time::sleep(WRITE_EVERY).await;
    }
}

fn number_of(key: Option<&str>) -> Option<usize> {
    key?.strip_prefix(PREFIX)?.parse().ok()
}
