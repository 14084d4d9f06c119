//! A database with millions of keys: a failover beside that of an empty one, a new copy under writes, and `FLUSHDB`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate::config::Memory;
use jumpgate_testing::bank::redis::Redis;
use jumpgate_testing::processes::{Cluster, add_redis_standalone, until, until_within};
use jumpgate_types::api::Location;

use super::report::{Row, Times, Verdict};
use super::say;
use super::stage::NODES;

const VALUE_BYTES: usize = 100;
const KEYS_PER_MSET: usize = 1000;
/// `[limits] memory` for each key: enough for one node to hold them all.
const MEMORY_PER_KEY: u64 = 600;
/// Enough for gigabytes on a busy machine.
const FILLED_WITHIN: Duration = Duration::from_secs(600);
const WRITER_PAUSE: Duration = Duration::from_millis(5);
/// How long writes are watched before and after `FLUSHDB`, whose memory is freed in the background.
const WATCHED_FOR: Duration = Duration::from_secs(15);

/// A client at each node that writes to database 0.
#[derive(Default)]
struct Writers {
    acknowledged: Mutex<Vec<Instant>>,
    stop: AtomicBool,
}

impl Writers {
    fn write(&self, mut redis: Redis) {
        while !self.stop.load(Ordering::Relaxed) {
            if redis.ask(&["INCR", "writes"]).is_ok() {
                self.acknowledged.lock().expect("no writer panics").push(Instant::now());
            }
            thread::sleep(WRITER_PAUSE);
        }
    }

    /// The longest time without an acknowledged write, from `begin` until now.
    fn longest_gap(&self, begin: Instant) -> Duration {
        let mut times = self.acknowledged.lock().expect("no writer panics").clone();
        times.retain(|time| *time > begin);
        times.extend([begin, Instant::now()]);
        times.sort();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

pub(crate) fn run(keys: usize, rounds: usize) -> Row {
    let done = format!("{keys} keys of {VALUE_BYTES} bytes in one database, {rounds} failovers, FLUSHDB");
    let mut row = Row::new("large database", done, "no key is lost");
    let mut cluster = Cluster::start_with(NODES as u16, |config| {
        config.limits.memory_bytes = Memory::AUTO_BYTES_MAX.max(keys as u64 * MEMORY_PER_KEY);
        add_redis_standalone(config);
    });
    let writers = Arc::new(Writers::default());
    for node in 0..NODES {
        let (writers, redis) = (Arc::clone(&writers), Redis::new(cluster.redis_standalone_port(node), None));
        thread::spawn(move || writers.write(redis));
    }
    let gaps = (0..rounds).map(|_| fail_over(&mut cluster, &writers).0).collect();
    row.times.extend(Times::of("no write after a kill, empty", gaps));

    let (mut redis, value) =
        (Redis::new(cluster.redis_standalone_port(settled(&cluster)), None), "v".repeat(VALUE_BYTES));
    for first in (0..keys).step_by(KEYS_PER_MSET) {
        let pairs = (first..keys.min(first + KEYS_PER_MSET)).flat_map(|nth| [format!("key:{nth:09}"), value.clone()]);
        let mset: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        until("keys are stored", || redis.pipeline(&[&mset]).remove(0).ok());
    }
    say("the keys are stored");
    let (gaps, fills) = (0..rounds).map(|_| fail_over(&mut cluster, &writers)).unzip();
    row.times.extend(Times::of("no write after a kill, full", gaps));
    row.times.extend(Times::of("from the kill until a new copy is in sync", fills));

    settled(&cluster);
    let size = until("the keys are counted", || redis.ask(&["DBSIZE"]).ok()?.number().ok());
    row.require(size == keys as i64 + 1, Verdict::Broken, || format!("the database has {size} keys"));
    let begin = Instant::now();
    thread::sleep(WATCHED_FOR);
    row.times.extend(Times::of("no write before FLUSHDB", vec![writers.longest_gap(begin)]));
    let begin = Instant::now();
    let answer = redis.ask(&["FLUSHDB"]);
    row.times.extend(Times::of("FLUSHDB", vec![begin.elapsed()]));
    let size = until("the keys are counted", || redis.ask(&["DBSIZE"]).ok()?.number().ok());
    row.require(answer.is_ok() && size <= 1, Verdict::Missed, || {
        format!("FLUSHDB got {answer:?}, and left {size} keys")
    });
    thread::sleep(WATCHED_FOR);
    row.times.extend(Times::of("no write after FLUSHDB", vec![writers.longest_gap(begin)]));
    writers.stop.store(true, Ordering::Relaxed);
    row.acknowledged = writers.acknowledged.lock().expect("no writer panics").len() as u64;
    row.declared_down = cluster.texts("err").iter().map(|log| log.matches("proposing that it is down").count()).sum();
    row
}

/// Kills the primary, and starts it again when the third node has a copy. Returns the longest time without a write until
/// then, and the time for that copy.
fn fail_over(cluster: &mut Cluster, writers: &Writers) -> (Duration, Duration) {
    let (primary, begin) = (settled(cluster), Instant::now());
    cluster.kill(&[primary]);
    let id = &cluster.config.nodes[primary].id;
    let is_replaced = |at: &Location| at.in_sync.len() == 2 && !at.in_sync.contains(id);
    until_within(FILLED_WITHIN, "the copy is replaced", || locate(cluster, (primary + 1) % NODES).filter(is_replaced));
    let (gap, filled) = (writers.longest_gap(begin), begin.elapsed());
    say(&format!("no write for {gap:.1?}, a new copy after {filled:.1?}"));
    cluster.spawn(primary);
    (gap, filled)
}

/// Waits until the database is with its owners alone. Returns its primary.
pub(crate) fn settled(cluster: &Cluster) -> usize {
    let primary = until_within(FILLED_WITHIN, "the database is with its owners", || {
        let at = locate(cluster, 0).filter(|at| at.primary.as_ref() == at.owners.first() && at.learners.is_empty())?;
        let is_settled = at.in_sync.len() == 2 && at.owners.iter().all(|id| at.in_sync.contains(id));
        cluster.config.nodes.iter().position(|node| is_settled && Some(&node.id) == at.primary.as_ref())
    });
    cluster.wait_until_whole();
    primary
}

/// Where database 0 is, as `node` sees it.
pub(crate) fn locate(cluster: &Cluster, node: usize) -> Option<Location> {
    serde_json::from_slice(&cluster.http(node).ask("GET /v1/db/0/locate/writes", b"").ok()?.body).ok()
}
