//! The threads that use a [`Bank`] all the time: writers, auditors, and in a database one that scans it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock, RwLockWriteGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use jumpgate_types::base::Rng;

use super::redis::{Failure, Redis, Reply};
use super::{Bank, Counter, Incident, TAGS};
use crate::processes::until;

/// Writers that stay with each node, so that the load goes on while the others wait for a paused one.
const WRITERS_PER_NODE: usize = 2;
/// Writers that use all nodes, also those that are cut off or have just started.
const ROAMING_WRITERS: usize = 3;
/// A shorter wait is no incident.
const WAIT_NOTED: Duration = Duration::from_millis(50);
/// The keys of one `MSET` and of one `SCAN`, unless there are few.
const PAGE_MAX: usize = 1000;

/// Running clients. They end with this value.
pub struct Clients {
    stop: Arc<AtomicBool>,
    /// Each client reads it during an operation.
    running: Arc<RwLock<()>>,
    threads: Vec<JoinHandle<()>>,
}

/// One of them.
struct Client {
    bank: Arc<Bank>,
    nodes: Vec<Redis>,
    /// The only node that it uses.
    home: Option<usize>,
    pause_max: Duration,
    stop: Arc<AtomicBool>,
    running: Arc<RwLock<()>>,
    rng: Rng,
}

impl Clients {
    /// Loads the script once, stores `other_keys` for a `SCAN` to find, and starts the clients. Each pauses for up to
    /// `pause_max` after an operation.
    pub fn start(bank: &Arc<Bank>, other_keys: usize, pause_max: Duration, rng: &mut Rng) -> Self {
        let (mut redis, nodes) = (bank.client(0), bank.ports.len());
        until("the script is loaded", || bank.load_script(&mut redis).ok());
        for first in (0..other_keys).step_by(PAGE_MAX) {
            let pairs =
                (first..other_keys.min(first + PAGE_MAX)).flat_map(|nth| [format!("other:{nth}"), nth.to_string()]);
            let mset: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
            until("the other keys are stored", || redis.pipeline(&[&mset]).remove(0).ok());
        }
        let (stop, mut threads) = (Arc::new(AtomicBool::new(false)), Vec::new());
        let running = Arc::<RwLock<()>>::default();
        let mut client = |home| {
            let nodes = (0..nodes).map(|node| bank.client(node)).collect();
            Client {
                bank: Arc::clone(bank),
                nodes,
                home,
                pause_max,
                stop: Arc::clone(&stop),
                running: Arc::clone(&running),
                rng: rng.fork(),
            }
        };
        for number in 0..WRITERS_PER_NODE * nodes + ROAMING_WRITERS {
            let client = client((number >= ROAMING_WRITERS).then_some(number % nodes));
            threads.push(thread::spawn(move || client.write(number)));
        }
        threads.extend((0..nodes).map(|node| client(Some(node))).map(|client| thread::spawn(|| client.audit())));
        threads.extend(
            (other_keys > 0).then(|| client(None)).map(|client| thread::spawn(move || client.scan(other_keys))),
        );
        Self { stop, running, threads }
    }

    /// Waits for the end of the present operations. No other begins until the result is dropped.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.running.write().expect("nothing has failed during a pause")
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if !thread::panicking() {
            self.threads.drain(..).for_each(|thread| thread.join().expect("no client panics"));
        }
    }
}

impl Client {
    fn write(mut self, number: usize) {
        let mut counters = TAGS.map(|tag| Counter::new(self.bank.key(tag, &format!("counter:{number}"))));
        while !self.is_stopped() {
            let tag = self.rng.below(TAGS.len() as u64) as usize;
            self.attempt(|bank, redis, rng| bank.act(redis, TAGS[tag], &mut counters[tag], rng));
        }
        // One more increment shows whether the last ones are still there.
        for counter in counters.iter_mut().filter(|_| self.bank.breaches().is_empty()) {
            until("a counter is incremented", || self.bank.increment(&mut self.nodes[0], None, counter).ok());
        }
    }

    fn audit(mut self) {
        while !self.is_stopped() {
            self.attempt(|bank, redis, rng| {
                bank.audit_somehow(redis, TAGS[rng.below(TAGS.len() as u64) as usize], rng)
            });
        }
    }

    /// Scans the database again and again, with each page at any node. It finishes the pass that it has begun.
    fn scan(mut self, other_keys: usize) {
        let count = (other_keys / 100).clamp(1, PAGE_MAX).to_string();
        while !self.is_stopped() {
            let (mut seen, mut cursor, mut has_repeats) = (vec![false; other_keys], "0".to_owned(), false);
            loop {
                let page = |_: &Bank, redis: &mut Redis, _: &mut Rng| page(redis, &cursor, &count);
                let Some((next, keys)) = self.attempt(page) else { continue };
                for nth in keys {
                    has_repeats |= std::mem::replace(&mut seen[nth], true);
                }
                cursor = next;
                if cursor == "0" {
                    break;
                }
            }
            let missed = seen.iter().filter(|is_seen| !**is_seen).count();
            if missed > 0 {
                self.bank.breach(format!("a SCAN has missed {missed} of {other_keys} keys"));
            }
            self.bank.count(if has_repeats { "scans with repeats" } else { "scans without repeats" });
        }
    }

    /// Does an operation at one node, notes a failure or a long wait, and pauses.
    fn attempt<T>(&mut self, operation: impl FnOnce(&Bank, &mut Redis, &mut Rng) -> Result<T, Failure>) -> Option<T> {
        let node = self.home.unwrap_or_else(|| self.rng.below(self.nodes.len() as u64) as usize);
        let running = self.running.read();
        let begun = Instant::now();
        let result = operation(&self.bank, &mut self.nodes[node], &mut self.rng);
        drop(running);
        let (failure, waited) = (result.as_ref().err().cloned(), self.nodes[node].take_longest_wait());
        if failure.is_some() || waited > WAIT_NOTED {
            self.bank.ledger().incidents.push(Incident { node, during: begun..Instant::now(), waited, failure });
        }
        thread::sleep(self.rng.duration(self.pause_max));
        result.ok()
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

/// The next cursor, and the numbers of the other keys on the page.
fn page(redis: &mut Redis, cursor: &str, count: &str) -> Result<(String, Vec<usize>), Failure> {
    let reply = redis.ask(&["SCAN", cursor, "COUNT", count])?;
    if let Reply::List(parts) = &reply
        && let [Reply::Text(next), Reply::List(keys)] = &parts[..]
    {
        let number =
            |key: &Reply| if let Reply::Text(key) = key { key.strip_prefix("other:")?.parse().ok() } else { None };
        return Ok((next.clone(), keys.iter().filter_map(number).collect()));
    }
    Err(Failure::Other(format!("{reply:?} is no page")))
}
