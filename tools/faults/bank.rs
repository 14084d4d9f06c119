//! Accounts, counters and locks over Redis' protocol, and what must hold for them whatever fails.
//!
//! Without a quorum, a node answers reads from a copy that may be old, and doesn't say so. So where a check needs the
//! newest value, the value is read together with a write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use jumpgate_types::base::Rng;

use super::redis::{Failure, Redis, Reply};

/// The accounts of one tag. They begin without a value, so their sum is 0.
pub const ACCOUNTS: usize = 5;
/// How long a lock lasts: longer than a failover, and shorter than most faults.
const LOCK_LASTS: Duration = Duration::from_millis(300);

const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], ARGV[1]) return redis.call('INCRBY', KEYS[2], ARGV[1])";
const READ_ALL: &str = "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('GET', key) end return all";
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

/// What all clients have seen.
#[derive(Debug, Default)]
pub struct Bank(Mutex<Ledger>);

#[derive(Debug, Default)]
struct Ledger {
    /// Acknowledged operations, by kind.
    done: BTreeMap<&'static str, u64>,
    refused: u64,
    unknown: u64,
    other_errors: BTreeMap<String, u64>,
    /// By tag.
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
    /// Moves `amount` from one account to another.
    pub fn transfer(
        &self,
        redis: &mut Redis,
        atomicity: Atomicity,
        tag: &str,
        [from, to]: [usize; 2],
        amount: i64,
    ) -> Result<(), Failure> {
        let (from, to) = (&account(tag, from), &account(tag, to));
        if atomicity == Atomicity::Script {
            redis.eval(TRANSFER, &[from, to], &[&amount.to_string()])?;
            self.count("transfers by script");
            return Ok(());
        }
        redis.ask(&["WATCH", from, to])?;
        let less = (redis.ask(&["GET", from])?.number()? - amount).to_string();
        let more = (redis.ask(&["GET", to])?.number()? + amount).to_string();
        if redis.transaction(&[&["SET", from, &less], &["SET", to, &more]])? != Reply::Nil {
            self.count("transfers by MULTI");
        }
        Ok(())
    }

    /// Reads all accounts of a tag in one step, and checks their sum. A `MULTI` is one step only if it also writes.
    pub fn audit(&self, redis: &mut Redis, atomicity: Atomicity, tag: &str) -> Result<(), Failure> {
        let accounts: Vec<String> = (0..ACCOUNTS).map(|nth| account(tag, nth)).collect();
        let accounts: Vec<&str> = accounts.iter().map(String::as_str).collect();
        let reply = match atomicity {
            Atomicity::Script => redis.eval(READ_ALL, &accounts, &[])?,
            Atomicity::Multi => {
                let (reads, audits): (Vec<_>, _) =
                    (accounts.iter().map(|key| ["GET", key]).collect(), key(tag, "audits"));
                let write = ["INCR", &audits];
                let commands: Vec<&[&str]> = reads.iter().map(|read| &read[..]).chain([&write[..]]).collect();
                redis.transaction(&commands)?
            }
        };
        let balances: Vec<i64> = reply.numbers()?.into_iter().take(ACCOUNTS).collect();
        if balances.len() < ACCOUNTS || balances.iter().sum::<i64>() != 0 {
            self.breach(format!("the accounts of {tag} don't add up to 0: {balances:?}, read by {atomicity:?}"));
        }
        self.count("audits");
        Ok(())
    }

    /// Adds 1 to a counter that no other client changes, by a plain `INCR` or in one of the ways.
    pub fn increment(
        &self,
        redis: &mut Redis,
        atomicity: Option<Atomicity>,
        counter: &mut Counter,
    ) -> Result<(), Failure> {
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
        let [lock, guarded, owners] = ["lock", "guarded", "owners"].map(|name| key(tag, name));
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
        let (lock, guarded, number) = (key(&owner.tag, "lock"), key(&owner.tag, "guarded"), owner.number.to_string());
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
    pub fn act(&self, redis: &mut Redis, tag: &str, counter: &mut Counter, rng: &mut Rng) -> Result<(), Failure> {
        let atomicity = if rng.below(2) == 0 { Atomicity::Multi } else { Atomicity::Script };
        match rng.below(8) {
            0..=2 => {
                let from = rng.below(ACCOUNTS as u64) as usize;
                let to = (from + 1 + rng.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
                self.transfer(redis, atomicity, tag, [from, to], 1 + rng.below(1000) as i64)
            }
            3 => self.audit(redis, atomicity, tag),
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
                redis.ask(&["DELIFEQ", &key(tag, "lock"), &owner.token]).map(drop)
            }
        }
    }

    /// Counts an operation that has failed.
    pub fn note_failure(&self, failure: Failure) {
        let mut ledger = self.ledger();
        match failure {
            Failure::Refused => ledger.refused += 1,
            Failure::Unknown => ledger.unknown += 1,
            Failure::Other(error) => *ledger.other_errors.entry(error).or_default() += 1,
        }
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
        let audits = done.get("audits").copied().unwrap_or_default();
        (done.values().sum::<u64>() - audits, audits)
    }

    /// What was done and what has failed, for the report.
    pub fn summary(&self) -> String {
        let Ledger { done, refused, unknown, .. } = &*self.ledger();
        let done: Vec<String> = done.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
        format!("{}; {refused} refused, {unknown} with an unknown outcome", done.join(", "))
    }

    /// The errors that no fault explains, and how often each came.
    pub fn other_errors(&self) -> BTreeMap<String, u64> {
        self.ledger().other_errors.clone()
    }

    fn count(&self, kind: &'static str) {
        *self.ledger().done.entry(kind).or_default() += 1;
    }

    fn breach(&self, what: String) {
        self.ledger().breaches.push(what);
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().expect("no client panics")
    }
}

/// The key `name` of a tag.
pub fn key(tag: &str, name: &str) -> String {
    format!("{{{tag}}}:{name}")
}

fn account(tag: &str, nth: usize) -> String {
    key(tag, &format!("account:{nth}"))
}

/// A counter of one client. It has each acknowledged increment once, each with an unknown outcome at most once, and no
/// refused one.
#[derive(Debug)]
pub struct Counter {
    key: String,
    /// Its last acknowledged value.
    value: i64,
    /// Increments with an unknown outcome that aren't in `value`. They may still be executed.
    unknown: i64,
}

impl Counter {
    pub fn new(tag: &str, client: usize) -> Self {
        Self { key: key(tag, &format!("counter:{client}")), value: 0, unknown: 0 }
    }

    /// Notes the answer to an increment. Returns what is wrong with it.
    fn note(&mut self, answer: &Result<i64, Failure>) -> Option<String> {
        let Ok(value) = *answer else {
            self.unknown += i64::from(*answer != Err(Failure::Refused));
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
            let mut counter = Counter::new("tag", 0);
            answers.iter().all(|answer| counter.note(answer).is_none())
        };
        assert!(is_sound(&[Ok(1), Err(Failure::Unknown), Ok(2), Ok(4), Err(Failure::Refused), Ok(5)]));
        assert!(!is_sound(&[Ok(1), Ok(1)]), "one is lost");
        assert!(!is_sound(&[Ok(1), Err(Failure::Refused), Ok(3)]), "a refused one counts");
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
