//! Producers, workers and subscribers at every node, in database 0.
//!
//! One transaction queues a job, adds it to a collection of each type, and publishes it. So in the end the list [`LOG`] tells
//! which jobs there were, and in which order. A job may be delivered twice, because nodes stop and fail.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockWriteGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use jumpgate_testing::bank::redis::{Failure, Redis, Reply};
use jumpgate_testing::processes::{Cluster, until};

use super::collections::texts;
use super::report::{Row, Verdict};
use super::stage::NODES;

const QUEUE: &str = "queue";
const LOG: &str = "log";
const CHANNEL: &str = "queued";
/// The beginning of the jobs that are queued after the last fault.
const LAST: &str = "last";
const PAUSE: Duration = Duration::from_millis(20);
/// More than a socket takes while nothing reads from it, so such a job stays held.
const LONG_JOB_BYTES: usize = 1 << 20;

/// The clients. They end when this value is dropped.
pub(crate) struct Queues {
    ports: Vec<u16>,
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    stops_producing: AtomicBool,
    stops: AtomicBool,
    /// Each producer reads it while it queues a job.
    producing: RwLock<()>,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    acknowledged: BTreeSet<String>,
    refused: BTreeSet<String>,
    delivered: Vec<String>,
    /// By node: the messages of each connection.
    heard: [Vec<Vec<String>>; NODES],
}

impl Queues {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let ports: Vec<u16> = (0..NODES).map(|node| cluster.redis_standalone_port(node)).collect();
        let (shared, mut threads) = (Arc::<Shared>::default(), Vec::new());
        for (node, port) in ports.iter().copied().enumerate() {
            for role in [Shared::produce, Shared::work, Shared::listen] {
                let shared = Arc::clone(&shared);
                threads.push(thread::spawn(move || role(&shared, node, Redis::new(port, None))));
            }
        }
        Self { ports, shared, threads }
    }

    /// Waits for the jobs that are being queued. No other is until the result is dropped.
    pub(crate) fn pause_producers(&self) -> RwLockWriteGuard<'_, ()> {
        self.shared.producing.write().expect("nothing has failed during a pause")
    }

    /// Does `step` while a worker at each node has popped a job and doesn't read it. Then those jobs have to come back.
    pub(crate) fn hold_jobs_during(&self, step: impl FnOnce()) {
        let (job, mut redis) = ("j".repeat(LONG_JOB_BYTES), Redis::new(self.ports[0], None));
        let lists: Vec<String> = (0..NODES).map(|node| format!("unread:{node}")).collect();
        let mut pop = |(port, list): (&u16, &String)| {
            until("a job is held", || {
                redis.transaction(&[&["DEL", list], &["RPUSH", list, &job]]).ok()?;
                let mut worker = TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).ok()?;
                worker.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
                worker.write_all(format!("BLPOP {list} 1\r\n").as_bytes()).ok()?;
                let mut start = [0; 2];
                (worker.peek(&mut start).is_ok() && start == *b"*2").then_some(worker)
            })
        };
        let workers: Vec<TcpStream> = self.ports.iter().zip(&lists).map(&mut pop).collect();
        step();
        drop(workers);
        for list in &lists {
            let is_back = |reply: &Reply| matches!(reply, Reply::Text(text) if *text == job);
            until("an unread job is back in its list", || redis.ask(&["LINDEX", list, "0"]).ok().filter(is_back));
        }
    }

    /// Ends the clients, and compares what they saw with the store. The cluster has to be whole.
    pub(crate) fn enter(mut self, row: &mut Row) {
        let (mut redis, mut attempts) = (Redis::new(self.ports[0], None), 0);
        self.shared.stops_producing.store(true, Ordering::Relaxed);
        until("each subscriber gets a last message", || {
            attempts += 1;
            self.shared.queue(&mut redis, &format!("{LAST}-{attempts}"));
            let has_it = |heard: &Vec<Vec<String>>| heard.iter().flatten().any(|job| job.starts_with(LAST));
            self.shared.ledger().heard.iter().all(has_it).then_some(())
        });
        let mut read = |args: &[&str]| texts(until("a collection is read", || redis.ask(args).ok()));
        until("every job is delivered", || {
            let log = read(&["LRANGE", LOG, "0", "-1"]);
            let delivered: BTreeSet<String> = self.shared.ledger().delivered.iter().cloned().collect();
            log.iter().all(|job| delivered.contains(job)).then_some(())
        });
        self.stop();

        let (log, ledger) = (read(&["LRANGE", LOG, "0", "-1"]), self.shared.ledger());
        let jobs: BTreeSet<String> = log.iter().cloned().collect();
        let lost = ledger.acknowledged.difference(&jobs).count() as u64;
        (row.acknowledged, row.lost) = (row.acknowledged + ledger.acknowledged.len() as u64, row.lost + lost);
        let mut require = |holds, why: &str| row.require(holds, Verdict::Broken, || why.to_owned());
        require(lost == 0, "acknowledged jobs are lost");
        require(jobs.len() == log.len(), "a job was queued twice");
        require(jobs.is_disjoint(&ledger.refused), "a refused job was queued");
        require(ledger.delivered.iter().all(|job| jobs.contains(job)), "a job was delivered that was never queued");
        for args in [&["HKEYS", "hash"][..], &["SMEMBERS", "set"], &["ZRANGE", "zset", "0", "-1"]] {
            require(BTreeSet::from_iter(read(args)) == jobs, &format!("the {} differs from the list", args[1]));
        }
        let entries = read(&["XRANGE", "stream", "-", "+"]);
        require(entries.iter().skip(2).step_by(3).eq(&log), "the stream differs from the list");
        let connections = || ledger.heard.iter().flatten().filter(|heard| !heard.is_empty());
        let is_in_order = |heard: &Vec<String>| log.windows(heard.len()).any(|part| part == heard);
        require(connections().all(is_in_order), "a subscriber missed a message, or got one twice or out of order");
        row.notes.push(format!(
            "{} jobs in {} deliveries; {} messages on {} connections",
            log.len(),
            ledger.delivered.len(),
            connections().map(Vec::len).sum::<usize>(),
            connections().count()
        ));
    }

    fn stop(&mut self) {
        self.shared.stops_producing.store(true, Ordering::Relaxed);
        self.shared.stops.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("no client panics"));
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn produce(&self, node: usize, mut redis: Redis) {
        for number in (0_u64..u64::MAX).take_while(|_| !self.stops_producing.load(Ordering::Relaxed)) {
            let producing = self.producing.read();
            self.queue(&mut redis, &format!("{node}-{number}"));
            drop(producing);
            thread::sleep(PAUSE);
        }
    }

    fn queue(&self, redis: &mut Redis, job: &str) {
        let answer = redis.transaction(&[
            &["RPUSH", QUEUE, job],
            &["RPUSH", LOG, job],
            &["HSET", "hash", job, "1"],
            &["SADD", "set", job],
            &["ZADD", "zset", "1", job],
            &["XADD", "stream", "*", "job", job],
            &["PUBLISH", CHANNEL, job],
        ]);
        if answer.is_ok() {
            self.ledger().acknowledged.insert(job.to_owned());
        } else if answer.as_ref().is_err_and(Failure::is_definite) {
            self.ledger().refused.insert(job.to_owned());
        }
    }

    fn work(&self, _: usize, mut redis: Redis) {
        while !self.stops.load(Ordering::Relaxed) {
            match redis.ask(&["BLPOP", QUEUE, "0.2"]) {
                Ok(reply) => self.ledger().delivered.extend(texts(reply).pop()),
                Err(_) => thread::sleep(PAUSE),
            }
        }
    }

    fn listen(&self, node: usize, mut redis: Redis) {
        while !self.stops.load(Ordering::Relaxed) {
            if redis.ask(&["SUBSCRIBE", CHANNEL]).is_err() {
                thread::sleep(PAUSE);
                continue;
            }
            self.ledger().heard[node].push(Vec::new());
            while !self.stops.load(Ordering::Relaxed)
                && let Ok(message) = redis.receive()
            {
                let job = message.and_then(|message| texts(message).pop());
                self.ledger().heard[node].last_mut().expect("it has subscribed").extend(job);
            }
        }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no client panics")
    }
}
