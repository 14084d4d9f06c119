//! Accounts, counters and locks over Redis' protocol, and what must hold for them whatever fails.
//!
//! Without a quorum, the cluster port answers reads from a copy that may be old, and doesn't say so. So where a check needs
//! the newest value, the value is read together with a write.
//!
//! | file | what it holds |
//! |---|---|
//! | `mod` | the bank, its counters and locks |
//! | `transfers` | transfers and audits |
//! | `journal` | that each transfer is executed as often as its client was told |
//! | `clients` | the threads that do all this, and a `SCAN` |
//! | `redis` | a client of Redis' protocol |

mod clients;
mod journal;
pub mod redis;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

pub use clients::Clients;
use journal::Journal;
pub use journal::Transfer;
use jumpgate_types::base::Rng;
use redis::{Failure, Redis, Reply};
pub use transfers::{Audit, Method};

use crate::processes::{Cluster, until};

/// Groups of keys that change together: enough for every pair of nodes to hold some.
pub const TAGS: [&str; 8] = ["ada", "ben", "cy", "dee", "eve", "fay", "gus", "hal"];
/// The accounts of one tag. They begin without a value, so their sum is 0.
const ACCOUNTS: usize = 5;
/// How long a lock lasts: longer than a failover, and shorter than most faults.
const LOCK_LASTS: Duration = Duration::from_millis(300);

const INCREMENT: &str = "return redis.call('INCR', KEYS[1])";
const READ_IF_OWNER: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return false end \
                             return {redis.call('INCR', KEYS[3]), redis.call('GET', KEYS[2])}";
const WRITE_IF_OWNER: &str = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return false end \
                              return redis.call('SET', KEYS[2], ARGV[2])";

/// How several commands become one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Atomicity {
    Multi,
    Script,
}

/// Where clients keep their keys, and what they have seen.
#[derive(Debug)]
pub struct Bank {
    /// The Redis port of each node.
    ports: Vec<u16>,
    database: Option<u8>,
    ledger: Mutex<Ledger>,
}

/// An operation that has failed, or has had to wait.
#[derive(Clone, Debug)]
pub struct Incident {
    /// The node that the client has asked.
    pub node: usize,
    pub during: Range<Instant>,
    /// The longest wait for one answer.
    pub waited: Duration,
    pub failure: Option<Failure>,
}

#[derive(Debug, Default)]
struct Ledger {
    /// Acknowledged operations, by kind.
    done: BTreeMap<&'static str, u64>,
    incidents: Vec<Incident>,
    /// That of the loaded script.
    digest: String,
    is_before_level_three: bool,
    /// Both by tag.
    journals: BTreeMap<String, Journal>,
    locks: BTreeMap<String, Owners>,
    breaches: Vec<String>,
    tokens: u64,
}

/// A client that has taken a lock, and has read what the lock guards.
#[derive(Debug)]
pub struct Owner {
    tag: String,
    token: String,
    /// It is the lock's owner with this number. That is also the value that it writes.
    number: i64,
}

impl Bank {
    /// With untagged keys in `database` at the standalone ports, or else with tagged keys at the cluster ports.
    pub fn new(cluster: &Cluster, database: Option<u8>) -> Arc<Self> {
        let port =
            |node| if database.is_some() { cluster.redis_standalone_port(node) } else { cluster.redis_port(node) };
        Arc::new(Self {
            ports: (0..cluster.config.nodes.len()).map(port).collect(),
            database,
            ledger: Mutex::default(),
        })
    }

    pub fn client(&self, node: usize) -> Redis {
        Redis::new(self.ports[node], self.database)
    }

    /// The key `name` of a tag.
    pub fn key(&self, tag: &str, name: &str) -> String {
        if self.database.is_some() { format!("{tag}:{name}") } else { format!("{{{tag}}}:{name}") }
    }

    /// The HTTP request that asks where the keys of a tag are.
    pub fn locate_request(&self, tag: &str) -> String {
        let database = self.database.map(|database| format!("/db/{database}")).unwrap_or_default();
        format!("GET /v1{database}/locate/%7B{tag}%7D")
    }

    /// Below level 3, pipelines keep no order, only a `MULTI` that writes is one step, and each node needs its own `SCRIPT LOAD`.
    pub fn set_level_three(&self, has_it: bool) {
        self.ledger().is_before_level_three = !has_it;
    }

    fn has_level_three(&self) -> bool {
        !self.ledger().is_before_level_three
    }

    /// Adds 1 to a counter that no other client changes, by a plain `INCR` or in one of the ways.
    fn increment(&self, redis: &mut Redis, atomicity: Option<Atomicity>, counter: &mut Counter) -> Result<(), Failure> {
        let key = counter.key.as_str();
        let value = match atomicity {
            None => redis.ask(&["INCR", key]).and_then(|reply| reply.number()),
            Some(Atomicity::Script) => redis.eval(INCREMENT, &[key], &[]).and_then(|reply| reply.number()),
            Some(Atomicity::Multi) => {
                redis.transaction(&[&["INCR", key]]).and_then(|reply| Ok(reply.numbers()?.iter().sum()))
            }
        };
        if let Some(breach) = counter.note(&value) {
            self.breach(breach);
        }
        value.map(|_| self.count("increments"))
    }

    /// Takes the lock of a tag if it is free, and reads the value that it guards.
    pub fn lock(&self, redis: &mut Redis, tag: &str) -> Result<Option<Owner>, Failure> {
        let token = {
            let mut ledger = self.ledger();
            ledger.tokens += 1;
            ledger.tokens.to_string()
        };
        let [lock, guarded, owners] = ["lock", "guarded", "owners"].map(|name| self.key(tag, name));
        if redis.ask(&["SET", &lock, &token, "NX", "PX", &LOCK_LASTS.as_millis().to_string()])? == Reply::Nil {
            return Ok(None);
        }
        let reply = redis.eval(READ_IF_OWNER, &[&lock, &guarded, &owners], &[&token])?;
        if reply == Reply::Nil {
            return Ok(None);
        }
        let [number, value] = reply.numbers()?[..] else { return Err(Failure::Other(format!("{reply:?} is no pair"))) };
        if self.ledger().locks.entry(tag.to_owned()).or_default().read.insert(number, value).is_some() {
            self.breach(format!("two owners of the lock of {tag} have the number {number}"));
        }
        self.count("locks");
        Ok(Some(Owner { tag: tag.to_owned(), token, number }))
    }

    /// Writes the owner's number to the guarded key, if it still holds the lock.
    pub fn write_if_owner(&self, redis: &mut Redis, atomicity: Atomicity, owner: &Owner) -> Result<(), Failure> {
        let (lock, guarded, number) =
            (self.key(&owner.tag, "lock"), self.key(&owner.tag, "guarded"), owner.number.to_string());
        let reply = match atomicity {
            Atomicity::Script => redis.eval(WRITE_IF_OWNER, &[&lock, &guarded], &[&owner.token, &number])?,
            Atomicity::Multi => {
                redis.ask(&["WATCH", &lock])?;
                if redis.ask(&["GET", &lock])? != Reply::Text(owner.token.clone()) {
                    return redis.ask(&["UNWATCH"]).map(drop);
                }
                redis.transaction(&[&["SET", &guarded, &number]])?
            }
        };
        if reply != Reply::Nil {
            self.ledger().locks.entry(owner.tag.clone()).or_default().written.insert(owner.number);
            self.count("writes under a lock");
        }
        Ok(())
    }

    /// One random operation on the keys of `tag`.
    fn act(&self, redis: &mut Redis, tag: &str, counter: &mut Counter, rng: &mut Rng) -> Result<(), Failure> {
        let atomicity = if rng.below(2) == 0 { Atomicity::Multi } else { Atomicity::Script };
        match rng.below(8) {
            0..=3 => self.transfer_somehow(redis, tag, rng),
            4 => self.increment(redis, None, counter),
            5 => self.increment(redis, Some(atomicity), counter),
            _ => {
                let Some(owner) = self.lock(redis, tag)? else { return Ok(()) };
                // Some owners are slow, so that their lock expires just before or after their write.
                if rng.below(16) == 0 {
                    thread::sleep(LOCK_LASTS * 3 / 4 + rng.duration(LOCK_LASTS / 2));
                }
                // A write hides a late one of an earlier owner, so some owners only read.
                if rng.below(3) > 0 {
                    self.write_if_owner(redis, atomicity, &owner)?;
                }
                redis.ask(&["DELIFEQ", &self.key(tag, "lock"), &owner.token]).map(drop)
            }
        }
    }

    /// Waits until `count` more writes were acknowledged.
    pub fn wait_for_writes(&self, count: u64) {
        let target = self.totals().0 + count;
        until("writes go on", || (self.totals().0 >= target).then_some(()));
    }

    /// All broken invariants so far.
    pub fn breaches(&self) -> Vec<String> {
        let ledger = self.ledger();
        let of_locks =
            ledger.locks.iter().filter_map(|(tag, owners)| Some(format!("lock of {tag}: {}", owners.breach()?)));
        of_locks.chain(ledger.breaches.iter().cloned()).collect()
    }

    /// The numbers of acknowledged writes and of audits.
    pub fn totals(&self) -> (u64, u64) {
        let done = &self.ledger().done;
        let sum =
            |start: &str| done.iter().filter(|(kind, _)| kind.starts_with(start)).map(|(_, count)| count).sum::<u64>();
        (sum("") - sum("audits") - sum("scans"), sum("audits"))
    }

    /// What was done, for the report.
    pub fn summary(&self) -> String {
        self.ledger().done.iter().map(|(kind, count)| format!("{count} {kind}")).collect::<Vec<_>>().join(", ")
    }

    pub fn incidents(&self) -> Vec<Incident> {
        self.ledger().incidents.clone()
    }

    /// The errors that no fault explains.
    pub fn other_errors(&self) -> BTreeSet<String> {
        let text = |incident: Incident| if let Failure::Other(text) = incident.failure? { Some(text) } else { None };
        self.incidents().into_iter().filter_map(text).collect()
    }

    fn count(&self, kind: &'static str) {
        *self.ledger().done.entry(kind).or_default() += 1;
    }

    fn breach(&self, what: String) {
        self.ledger().breaches.push(what);
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no client panics")
    }
}

/// A counter of one client. It has each acknowledged increment once, each with an unknown outcome at most once, and no
/// refused one.
#[derive(Debug)]
struct Counter {
    key: String,
    /// Its last acknowledged value.
    value: i64,
    /// Increments with an unknown outcome that aren't in `value`. They may still be executed.
    unknown: i64,
}

impl Counter {
    const fn new(key: String) -> Self {
        Self { key, value: 0, unknown: 0 }
    }

    /// Notes the answer to an increment. Returns what is wrong with it.
    fn note(&mut self, answer: &Result<i64, Failure>) -> Option<String> {
        let Ok(value) = *answer else {
            self.unknown += i64::from(!answer.as_ref().is_err_and(Failure::is_definite));
            return None;
        };
        let possible = self.value + 1..=self.value + 1 + self.unknown;
        (self.value, self.unknown) = (value, (possible.end() - value).max(0));
        (!possible.contains(&value)).then(|| format!("{} is {value}, not in {possible:?}", self.key))
    }
}

/// The owners of one lock, by their numbers.
#[derive(Debug, Default)]
struct Owners {
    /// The value that each has read: the number of the last one that wrote.
    read: BTreeMap<i64, i64>,
    /// Those whose write was acknowledged.
    written: BTreeSet<i64>,
}

impl Owners {
    /// Between the reads of two owners, only the first of them and those in between may write.
    fn breach(&self) -> Option<String> {
        self.read.iter().zip(self.read.iter().skip(1)).find_map(|((earlier, before), (later, after))| {
            if after != before && !(earlier..later).contains(&after) {
                Some(format!("owner {earlier} read {before}, and then owner {later} read the write of owner {after}"))
            } else if self.written.contains(earlier) && after < earlier {
                Some(format!("the write of owner {earlier} was acknowledged, and then owner {later} read {after}"))
            } else {
                None
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_has_acknowledged_increments_once_and_unknown_ones_at_most_once() {
        let is_sound = |answers: &[Result<i64, Failure>]| {
            let mut counter = Counter::new(String::new());
            answers.iter().all(|answer| counter.note(answer).is_none())
        };
        assert!(is_sound(&[Ok(1), Err(Failure::Unknown), Ok(2), Ok(4), Err(Failure::Unavailable), Ok(5)]));
        assert!(!is_sound(&[Ok(1), Ok(1)]), "one is lost");
        assert!(!is_sound(&[Ok(1), Err(Failure::Unavailable), Ok(3)]), "a refused one counts");
        assert!(!is_sound(&[Err(Failure::Unknown), Ok(2), Ok(4)]), "one counts twice");
    }

    #[test]
    fn no_write_of_an_earlier_owner_lands_after_the_next_one_has_read() {
        let is_sound = |read: &[(i64, i64)], written: &[i64]| {
            let owners = Owners { read: read.iter().copied().collect(), written: written.iter().copied().collect() };
            owners.breach().is_none()
        };
        assert!(is_sound(&[(1, 0), (2, 1), (3, 1), (5, 3)], &[1]));
        assert!(!is_sound(&[(1, 0), (2, 0), (3, 1)], &[]), "the first one's write is late");
        assert!(!is_sound(&[(1, 0), (2, 0)], &[1]), "the first one's write is lost");
    }
}
