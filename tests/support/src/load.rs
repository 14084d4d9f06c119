//! Clients that write and read during faults, and check every promise.
//!
//! The *class* of a key is its owners: the target primary and the first backup. A fault of one node affects certain
//! classes. Each writer has keys of one class and counts them up one after the other. It stays with a key until the
//! write is acknowledged. With [`Grouping::Partitions`], each partition is a class. Readers read any keys. All results
//! are checked with the [`History`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use jumpgate_core::placement::{self, KeyPlaces};
use jumpgate_types::base::{KeyHash, PartitionId, Rng, SlotSet};

use crate::history::{Entry, History, Outcome};
use crate::http::Http;
use crate::statistics::{Distribution, GAP_MIN, GAP_MIN_OF_ONE, Gaps, Standstills};

/// The keys of one writer.
const KEYS_PER_WRITER: usize = 8;
/// Readers prefer the newest keys, so that those of earlier trials don't take all reads.
const RECENT_KEYS: usize = 200;
/// How often a write with an unknown outcome is repeated, if clients do that.
const RETRIES_MAX: usize = 50;
/// The most latencies that are kept. Later ones are dropped.
const LATENCIES_MAX: usize = 8 << 20;
/// How many of them a writer passes on at a time.
const LATENCIES_PER_HANDOVER: usize = 16;

/// What defines a class of keys.
#[derive(Clone, Copy, Debug, Default)]
pub enum Grouping {
    /// Their owners.
    #[default]
    Owners,
    /// Their partition. There are keys of this many partitions, spread evenly.
    Partitions(u16),
}

/// The options of the load.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// The gateways' ports, by node.
    pub ports: Vec<u16>,
    /// A node whose gateway no client uses.
    pub avoided: Option<usize>,
    /// The number of partitions of the cluster.
    pub partitions: u16,
    /// The copies of each value.
    pub replicas: u8,
    /// The classes of keys.
    pub grouping: Grouping,
    /// The writers of each class. Each starts at another node.
    pub writers_per_class: usize,
    /// The number of readers. Each starts at another node.
    pub readers: usize,
    /// Whether clients stay at their node, whatever it answers.
    pub pinned: bool,
    /// Whether writes have idempotency keys and are repeated after an unknown outcome, as careful clients do.
    pub retries: bool,
    /// The average pause of a client after each request, with a random part of half of that. With equal pauses, all
    /// clients would send at the same time after a moment in which they all had to wait.
    pub pause: Duration,
    /// Every request's `timeout`.
    pub deadline: Duration,
    /// A name that differs for each load on a cluster.
    pub name: String,
}

/// What is known about one class of keys.
struct Class {
    /// "n1+n2": the target primary and its first backup.
    name: String,
    gaps: Mutex<Gaps>,
}

struct Shared {
    options: LoadOptions,
    history: Arc<History>,
    classes: Vec<Class>,
    latencies: Mutex<Latencies>,
    standstills: Mutex<Standstills>,
    longest: Mutex<Longest>,
    /// Writes that were refused and repeated. `unknown` has those with an unknown outcome.
    refused: AtomicU64,
    unknown: AtomicU64,
    stop: AtomicBool,
}

/// The latencies of writes that began after this moment.
struct Latencies {
    since: Instant,
    took: Vec<Duration>,
}

/// The slowest request, however it ended.
#[derive(Clone, Debug, Default)]
pub struct Longest {
    /// Without the time in which its gateway's process was paused.
    pub took: Duration,
    /// The same, as a multiple of its deadline.
    pub deadlines: f64,
    /// A description of the request.
    pub what: String,
}

/// Running clients. They stop when this value is dropped.
pub struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    pub fn start(options: LoadOptions, history: &Arc<History>) -> Self {
        let (names, gap_min) = match options.grouping {
            Grouping::Owners => (classes(options.ports.len(), options.replicas, options.partitions), GAP_MIN),
            Grouping::Partitions(count) => (partitions(count, options.partitions), GAP_MIN_OF_ONE),
        };
        let class = |name: &String| {
            let gaps = Mutex::new(Gaps::new(Instant::now(), gap_min));
            Class { name: name.clone(), gaps }
        };
        let shared = Arc::new(Shared {
            history: Arc::clone(history),
            classes: names.iter().map(class).collect(),
            latencies: Mutex::new(Latencies { since: Instant::now(), took: Vec::new() }),
            standstills: Mutex::default(),
            longest: Mutex::default(),
            refused: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            options,
        });
        let mut threads = Vec::new();
        for nth in 0..names.len() * shared.options.writers_per_class {
            let shared = Arc::clone(&shared);
            threads.push(std::thread::spawn(move || shared.keep_writing(nth)));
        }
        for nth in 0..shared.options.readers {
            let shared = Arc::clone(&shared);
            threads.push(std::thread::spawn(move || shared.keep_reading(nth)));
        }
        Self { shared, threads }
    }

    /// Stops all clients, and waits for their last requests.
    pub fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                self.shared.history.complain("a client broke down".to_owned());
            }
        }
    }

    /// The longest time without an acknowledged write to some class between `from` and `to`, with that class.
    pub fn worst_gap(&self, from: Instant, to: Instant) -> (Duration, &str) {
        let gaps = self.shared.classes.iter().map(|class| (lock(&class.gaps).longest(from, to), class.name.as_str()));
        gaps.max_by_key(|(gap, _)| *gap).unwrap_or_default()
    }

    /// The longest time without an acknowledged write between `from` and `to`, for each class.
    pub fn gaps(&self, from: Instant, to: Instant) -> Vec<Duration> {
        self.shared.classes.iter().map(|class| lock(&class.gaps).longest(from, to)).collect()
    }

    /// The classes without an acknowledged write for longer than `least` between `from` and `to`, and when that began,
    /// counted from `from`.
    pub fn late(&self, from: Instant, to: Instant, least: Duration) -> Vec<String> {
        let late = self.shared.classes.iter().filter_map(|class| {
            let gaps = lock(&class.gaps);
            let (longest, since) = (gaps.longest(from, to), gaps.longest_since(from, to)?);
            let after = since.saturating_duration_since(from).as_millis();
            (longest > least).then(|| format!("{} for {} ms after {after} ms", class.name, longest.as_millis()))
        });
        late.collect()
    }

    /// The numbers of refused and repeated writes, and of those with an unknown outcome.
    pub fn failures(&self) -> (u64, u64) {
        (self.shared.refused.load(Ordering::Relaxed), self.shared.unknown.load(Ordering::Relaxed))
    }

    /// Whether every class had a write acknowledged since `from`.
    pub fn all_written_since(&self, from: Instant) -> bool {
        self.shared.classes.iter().all(|class| lock(&class.gaps).last() > from)
    }

    /// The latencies of acknowledged writes that began since the last call, except for the last few of each writer.
    pub fn take_latencies(&self) -> Distribution {
        let latencies = &mut *lock(&self.shared.latencies);
        latencies.since = Instant::now();
        Distribution::of(std::mem::take(&mut latencies.took))
    }

    /// The latencies of acknowledged writes. They are complete after the load was stopped.
    pub fn latencies(&self) -> Distribution {
        Distribution::of(lock(&self.shared.latencies).took.clone())
    }

    /// The slowest request so far. It is final after the load was stopped.
    pub fn longest(&self) -> Longest {
        lock(&self.shared.longest).clone()
    }

    /// Notes that the process of `node` is about to be paused, or continues. The time between doesn't count for its
    /// clients.
    pub fn note_standstill(&self, node: usize, is_stopped: bool) {
        let (mut standstills, now) = (lock(&self.shared.standstills), Instant::now());
        if is_stopped { standstills.begin(node, now) } else { standstills.end(node, now) }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Shared {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// The node for the attempt `nth`.
    fn node(&self, nth: usize) -> usize {
        let count = self.options.ports.len();
        let node = nth % count;
        if self.options.avoided == Some(node) { (node + 1) % count } else { node }
    }

    fn note_length(&self, what: &str, node: usize, began: Instant) {
        let took = lock(&self.standstills).net(node, began, Instant::now());
        let mut longest = lock(&self.longest);
        if took > longest.took {
            let deadlines = took.as_secs_f64() / self.options.deadline.as_secs_f64();
            *longest = Longest { took, deadlines, what: format!("{what} at n{}", node + 1) };
        }
    }

    fn clients(&self) -> Vec<Http> {
        self.options.ports.iter().map(|port| Http::new(*port)).collect()
    }

    fn keep_writing(&self, nth: usize) {
        let (class, mut node) = (&self.classes[nth % self.classes.len()], nth / self.classes.len() + nth);
        let mut clients = self.clients();
        let mut names = KeyNames::new(&self.options, &class.name, &format!("{}/w{nth}", self.options.name));
        let mut entries: Vec<Arc<Entry>> =
            (0..KEYS_PER_WRITER).filter_map(|_| Some(self.history.open(names.next()?))).collect();
        let (mut latencies, mut turn, mut rng) = (Vec::new(), 0, Rng::new(nth as u64));
        while !self.is_stopped() && !entries.is_empty() {
            let place = turn % entries.len();
            let Some(number) = self.history.begin_write(&entries[place]) else {
                // The value of this key is unknown, so its writer continues with another key of the class.
                let Some(name) = names.next() else { break };
                entries[place] = self.history.open(name);
                continue;
            };
            let (began, at) = (Instant::now(), self.node(node));
            let mut outcome = self.write(&mut clients[at], &entries[place].key, number);
            self.note_length("a write", at, began);
            if self.options.retries && outcome == Outcome::Unknown {
                outcome = self.write_again(&mut clients, at, &entries[place].key, number, &mut rng);
            }
            let ended = Instant::now();
            self.history.end_write(&entries[place], outcome);
            match outcome {
                Outcome::Acknowledged { .. } => {}
                Outcome::Refused => {
                    self.refused.fetch_add(1, Ordering::Relaxed);
                }
                Outcome::Unknown => {
                    self.unknown.fetch_add(1, Ordering::Relaxed);
                }
            }
            if let Outcome::Acknowledged { .. } = outcome {
                lock(&class.gaps).note(ended);
                latencies.push((began, ended - began));
                if latencies.len() == LATENCIES_PER_HANDOVER {
                    self.keep_latencies(&mut latencies);
                }
                turn += 1;
            } else if !self.options.pinned {
                node += 1;
            }
            self.rest(&mut rng, outcome == Outcome::Refused);
        }
        self.keep_latencies(&mut latencies);
    }

    fn write(&self, client: &mut Http, key: &str, number: u64) -> Outcome {
        let once = self.options.retries.then(|| format!("{}-{number}", key.replace('/', "-")));
        write_once(client, key, number, self.options.deadline, once.as_deref())
    }

    /// Repeats a write with an unknown outcome on one node after the other until one confirms it. A refusal says
    /// something only about that attempt.
    fn write_again(&self, clients: &mut [Http], first: usize, key: &str, number: u64, rng: &mut Rng) -> Outcome {
        for nth in 1..=RETRIES_MAX {
            self.rest(rng, true);
            let at = self.node(first + nth);
            if let outcome @ Outcome::Acknowledged { .. } = self.write(&mut clients[at], key, number) {
                return outcome;
            }
        }
        Outcome::Unknown
    }

    fn keep_latencies(&self, latencies: &mut Vec<(Instant, Duration)>) {
        let Latencies { since, took } = &mut *lock(&self.latencies);
        let new = latencies.drain(..).filter(|(began, _)| began >= since).map(|(_, took)| took);
        took.extend(new.take(LATENCIES_MAX.saturating_sub(took.len())));
    }

    fn keep_reading(&self, nth: usize) {
        let (mut clients, mut node, mut rng) = (self.clients(), nth, Rng::new(nth as u64));
        while !self.is_stopped() {
            let keys = self.history.len();
            let recent = keys.saturating_sub(RECENT_KEYS);
            let first = if rng.chance(900_000) { recent } else { 0 };
            let drawn = (keys > 0).then(|| first + rng.below((keys - first) as u64) as usize);
            let Some(entry) = drawn.and_then(|drawn| self.history.entry(drawn)) else {
                self.rest(&mut rng, true);
                continue;
            };
            let floor = self.history.begin_read(&entry);
            let (began, at) = (Instant::now(), self.node(node));
            let found = read(&mut clients[at], &entry.key, self.options.deadline);
            self.note_length("a read", at, began);
            self.history.end_read(&entry, floor, found);
            if found.is_none() && !self.options.pinned {
                node += 1;
            }
            self.rest(&mut rng, found.is_none());
        }
    }

    /// Pauses. After a refusal the pause must not be empty, or the next refusal would come at once.
    fn rest(&self, rng: &mut Rng, was_refused: bool) {
        let least = if was_refused { Duration::from_millis(5) } else { Duration::ZERO };
        let pause = (self.options.pause / 2 + rng.duration(self.options.pause)).max(least);
        if !pause.is_zero() {
            std::thread::sleep(pause);
        }
    }
}

/// Writes `number` and returns the outcome.
pub fn write(client: &mut Http, key: &str, number: u64, deadline: Duration) -> Outcome {
    write_once(client, key, number, deadline, None)
}

/// The same with an optional idempotency key.
fn write_once(client: &mut Http, key: &str, number: u64, deadline: Duration, once: Option<&str>) -> Outcome {
    let header = once.map_or_else(String::new, |once| format!("\r\nIdempotency-Key: {once}"));
    let head = format!("PUT /v1/kv/{key}?timeout={}ms{header}", deadline.as_millis());
    match client.ask(&head, number.to_string().as_bytes()) {
        Ok(answer) if matches!(answer.status, 201 | 204) => Outcome::Acknowledged { version: answer.version() },
        Ok(answer) if answer.is_for_a_moment() && is_definite(&answer.body) => Outcome::Refused,
        Ok(_) => Outcome::Unknown,
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Outcome::Refused,
        Err(_) => Outcome::Unknown,
    }
}

fn is_definite(body: &[u8]) -> bool {
    let problem: Result<serde_json::Value, _> = serde_json::from_slice(body);
    problem.is_ok_and(|problem| problem["outcome"] == "definite")
}

/// The stored number; 0 without such a key, and `None` if the read failed.
pub fn read(client: &mut Http, key: &str, deadline: Duration) -> Option<u64> {
    let answer = client.ask(&format!("GET /v1/kv/{key}?timeout={}ms", deadline.as_millis()), b"").ok()?;
    match answer.status {
        // A read from a node without a quorum promises nothing.
        _ if answer.header("jumpgate-degraded") == "true" => None,
        200 => Some(std::str::from_utf8(&answer.body).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)),
        404 => Some(0),
        _ => None,
    }
}

// ---- keys and their classes ------------------------------------------------------------------------------------

/// New names for keys of one class.
struct KeyNames {
    class: String,
    prefix: String,
    next: usize,
    grouping: Grouping,
    nodes: usize,
    replicas: u8,
    places: KeyPlaces,
}

impl KeyNames {
    fn new(options: &LoadOptions, class: &str, prefix: &str) -> Self {
        Self {
            class: class.to_owned(),
            prefix: prefix.to_owned(),
            next: 0,
            grouping: options.grouping,
            nodes: options.ports.len(),
            replicas: options.replicas,
            places: KeyPlaces::new(KeyHash::Crc16, options.partitions),
        }
    }
}

impl Iterator for KeyNames {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        loop {
            let name = format!("{}/{}", self.prefix, self.next);
            self.next += 1;
            let partition = self.places.partition_of(name.as_bytes());
            let is_meant = match self.grouping {
                Grouping::Owners => class_of(partition, self.nodes, self.replicas) == self.class,
                Grouping::Partitions(_) => {
                    self.class.strip_prefix('p').is_some_and(|nth| nth == partition.0.to_string())
                }
            };
            if is_meant {
                return Some(name);
            }
        }
    }
}

/// The names of a partition's target primary and first backup.
fn class_of(partition: PartitionId, nodes: usize, replicas: u8) -> String {
    let owners = placement::owners(partition, SlotSet::first(nodes), replicas);
    let names: Vec<String> = owners.iter().take(2).map(|slot| format!("n{}", slot.index() + 1)).collect();
    names.join("+")
}

/// All classes of a cluster.
fn classes(nodes: usize, replicas: u8, partitions: u16) -> Vec<String> {
    let all = (0..partitions).map(|partition| class_of(PartitionId(partition), nodes, replicas));
    all.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

/// This many partitions, spread evenly.
fn partitions(count: u16, of: u16) -> Vec<String> {
    let count = u32::from(count.min(of));
    (0..count).map(|nth| format!("p{}", nth * u32::from(of) / count)).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_nodes_with_two_copies_have_six_classes_and_names_are_of_theirs() {
        let all = classes(3, 2, 256);
        assert_eq!(all, ["n1+n2", "n1+n3", "n2+n1", "n2+n3", "n3+n1", "n3+n2"]);
        let options = LoadOptions {
            ports: vec![1, 2, 3],
            avoided: None,
            partitions: 256,
            replicas: 2,
            grouping: Grouping::Owners,
            writers_per_class: 1,
            readers: 0,
            pinned: false,
            retries: false,
            pause: Duration::ZERO,
            deadline: Duration::ZERO,
            name: String::new(),
        };
        let places = KeyPlaces::new(KeyHash::Crc16, 256);
        for class in all {
            let names: Vec<String> = KeyNames::new(&options, &class, "w").take(20).collect();
            for name in &names {
                assert_eq!(class_of(places.partition_of(name.as_bytes()), 3, 2), class);
            }
            let distinct: std::collections::BTreeSet<&String> = names.iter().collect();
            assert_eq!(distinct.len(), names.len());
        }
        let options = LoadOptions { grouping: Grouping::Partitions(4), ..options };
        let all = partitions(4, 256);
        assert_eq!(all, ["p0", "p64", "p128", "p192"]);
        for name in KeyNames::new(&options, "p64", "w").take(3) {
            assert_eq!(places.partition_of(name.as_bytes()), PartitionId(64));
        }
    }
}
