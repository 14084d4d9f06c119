//! Counts what the Redis clients of one gateway do, for `INFO` and `/metrics`.
//!
//! This happens for every command, so it takes no lock and allocates nothing. As in [`traffic`](super::traffic), each
//! thread mostly has its own set of counters.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use jumpgate_types::api::{Database, KeySpace};
use jumpgate_types::redis::{ErrorCode, Failure};

use super::counters::{Gauge, SHARDS, shard_of_thread};

/// The most commands that the table of commands may have.
pub const COMMANDS_MAX: usize = 512;

/// The most codes of errors that are counted apart, and their length. Scripts can make up their own.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

/// The index of the main key space's counters.
const MAIN: usize = Database::COUNT as usize;

/// How a command ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// It ran and succeeded.
    Done,
    /// It ran and answered with an error.
    Failed,
    /// It was refused before it ran, for example for its number of arguments or for the client's token.
    Rejected,
}

/// The counts of one command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommandCounts {
    /// How often it ran, with or without success.
    pub calls: u64,
    /// The time of these calls in nanoseconds.
    pub took_ns: u64,
    /// The calls that answered with an error.
    pub failed: u64,
    /// How often it was refused before it ran.
    pub rejected: u64,
}

/// The keys that reading commands have looked up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lookups {
    /// Those that existed.
    pub hits: u64,
    /// Those that didn't.
    pub misses: u64,
}

#[derive(Debug, Default)]
struct CommandCounters {
    /// The number of commands, indexed by [`CommandResult`].
    results: [AtomicU64; 3],
    took_ns: AtomicU64,
}

/// One set of counters. Aligned so that two sets never share a cache line.
#[repr(align(128))]
#[derive(Debug)]
struct Shard {
    /// Hits and misses of each database, and then those of the main key space.
    lookups: [[AtomicU64; 2]; MAIN + 1],
    /// The bytes received and sent.
    bytes: [AtomicU64; 2],
    commands: Box<[CommandCounters]>,
}

impl Default for Shard {
    fn default() -> Self {
        let commands = (0..COMMANDS_MAX).map(|_| CommandCounters::default()).collect();
        Self { lookups: Default::default(), bytes: Default::default(), commands }
    }
}

/// The commands of a gateway's Redis clients, at both ports.
#[derive(Debug)]
pub struct RedisTraffic {
    shards: [Shard; SHARDS],
    /// The name of each command that has been counted.
    names: Box<[OnceLock<&'static str>]>,
    /// Errors that clients got, by code.
    errors: Mutex<BTreeMap<String, u64>>,
    /// Transactions over several hash tags that ran command by command.
    pub split_transactions: Gauge,
    /// Publish and subscribe.
    pub pubsub: PubSubCounts,
}

/// The subscribers of one gateway.
#[derive(Debug, Default)]
pub struct PubSubCounts {
    /// Clients that subscribe now.
    pub subscribers: Gauge,
    /// Their channels and patterns.
    pub subscriptions: Gauge,
    /// Messages that were queued for a subscriber.
    pub messages: Gauge,
    /// Subscribers that were disconnected because they read too slowly.
    pub cut_too_slow: Gauge,
    /// Subscribers that were disconnected because the node may have missed messages.
    pub cut_at_gap: Gauge,
}

impl Default for RedisTraffic {
    fn default() -> Self {
        let names = (0..COMMANDS_MAX).map(|_| OnceLock::new()).collect();
        let (shards, errors, split_transactions, pubsub) = Default::default();
        Self { shards, names, errors, split_transactions, pubsub }
    }
}

impl RedisTraffic {
    /// [`Self::on_lookups_in`] the main key space.
    #[inline]
    pub fn on_lookups(&self, hits: u64, misses: u64) {
        self.on_lookups_in(KeySpace::Main, hits, misses);
    }

    /// Counts the keys of `space` that a reading command has found and not found.
    #[inline]
    pub fn on_lookups_in(&self, space: KeySpace, hits: u64, misses: u64) {
        for (nth, count) in [hits, misses].into_iter().enumerate().filter(|(_, count)| *count > 0) {
            self.shards[shard_of_thread()].lookups[index_of(space)][nth].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Counts the bytes that came from clients, and those that went to them.
    #[inline]
    pub fn on_bytes(&self, received: usize, sent: usize) {
        for (nth, count) in [received, sent].into_iter().enumerate().filter(|(_, count)| *count > 0) {
            self.shards[shard_of_thread()].bytes[nth].fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    /// The sums of [`Self::on_bytes`].
    #[must_use]
    pub fn bytes(&self) -> [u64; 2] {
        [0, 1].map(|nth| self.shards.iter().map(|shard| shard.bytes[nth].load(Ordering::Relaxed)).sum())
    }

    /// Counts a command. `index` is its number in the table of commands, below [`COMMANDS_MAX`].
    #[inline]
    pub fn on_command(&self, name: &'static str, index: usize, took: Duration, result: CommandResult) {
        self.on_commands(name, index, took, result, 1);
    }

    /// Counts `count` commands that are alike, and took `took` together.
    #[inline]
    pub fn on_commands(&self, name: &'static str, index: usize, took: Duration, result: CommandResult, count: u64) {
        debug_assert!(index < COMMANDS_MAX, "{name} is beyond the counters");
        let Some(counters) = self.shards[shard_of_thread()].commands.get(index) else { return };
        self.names[index].get_or_init(|| name);
        counters.results[result as usize].fetch_add(count, Ordering::Relaxed);
        if result != CommandResult::Rejected && !took.is_zero() {
            counters.took_ns.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// Counts an error that a client gets. Unlike the other counters, this takes a lock.
    pub fn on_error(&self, failure: &Failure) {
        let mut errors = self.errors.lock().unwrap_or_else(PoisonError::into_inner);
        let code = match failure.code {
            ErrorCode::Custom => {
                let own = failure.detail.split(' ').next().unwrap_or_default();
                let is_word = (1..=ERROR_CODE_BYTES_MAX).contains(&own.len())
                    && own.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
                let has_room = errors.len() < ERROR_CODES_MAX || errors.contains_key(own);
                if is_word && has_room { own } else { ErrorCode::Generic.as_str() }
            }
            code => code.as_str(),
        };
        match errors.get_mut(code) {
            Some(count) => *count += 1,
            None => drop(errors.insert(code.to_owned(), 1)),
        }
    }

    /// The errors so far, by code.
    #[must_use]
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The lookups so far.
    #[must_use]
    pub fn lookups(&self) -> Lookups {
        let [hits, misses] =
            [0, 1].map(|nth| (0..=MAIN).map(|space| self.sum(|shard| &shard.lookups[space][nth])).sum());
        Lookups { hits, misses }
    }

    /// The lookups in `space` so far.
    #[must_use]
    pub fn lookups_in(&self, space: KeySpace) -> Lookups {
        let [hits, misses] = [0, 1].map(|nth| self.sum(|shard| &shard.lookups[index_of(space)][nth]));
        Lookups { hits, misses }
    }

    /// The counts of each command that has occurred.
    pub fn commands(&self) -> impl Iterator<Item = (&'static str, CommandCounts)> {
        self.names.iter().enumerate().filter_map(|(index, name)| {
            let name = *name.get()?;
            let count = |result: CommandResult| self.sum(|shard| &shard.commands[index].results[result as usize]);
            let failed = count(CommandResult::Failed);
            let took_ns = self.sum(|shard| &shard.commands[index].took_ns);
            let (calls, rejected) = (count(CommandResult::Done) + failed, count(CommandResult::Rejected));
            Some((name, CommandCounts { calls, took_ns, failed, rejected }))
        })
    }

    fn sum(&self, counter: impl Fn(&Shard) -> &AtomicU64) -> u64 {
        self.shards.iter().map(|shard| counter(shard).load(Ordering::Relaxed)).fold(0, u64::wrapping_add)
    }
}

#[inline]
fn index_of(space: KeySpace) -> usize {
    space.database().map_or(MAIN, |database| usize::from(database.number()).min(MAIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_counts_of_many_threads_are_summed() {
        let traffic = RedisTraffic::default();
        std::thread::scope(|scope| {
            for _ in 0..10 {
                scope.spawn(|| {
                    traffic.on_lookups(2, 1);
                    for result in [CommandResult::Done, CommandResult::Failed, CommandResult::Rejected] {
                        traffic.on_command("get", COMMANDS_MAX - 1, Duration::from_nanos(5), result);
                    }
                });
            }
        });
        assert_eq!(traffic.lookups(), Lookups { hits: 20, misses: 10 });
        let counts = CommandCounts { calls: 20, took_ns: 100, failed: 10, rejected: 10 };
        assert_eq!(traffic.commands().collect::<Vec<_>>(), [("get", counts)]);
    }

    #[test]
    fn scripts_can_make_up_only_a_limited_number_of_plain_codes() {
        let traffic = RedisTraffic::default();
        let count = |detail: String| traffic.on_error(&Failure::new(ErrorCode::Custom, detail));
        ["a:b\r\n c".to_owned(), String::new(), "X".repeat(33)].into_iter().for_each(count);
        assert_eq!(traffic.errors(), BTreeMap::from([("ERR".to_owned(), 3)]));
        (0..1000).for_each(|nth| count(format!("E{nth} detail")));
        traffic.on_error(&Failure::new(ErrorCode::OutOfMemory, "full"));
        let errors = traffic.errors();
        assert_eq!((errors.len(), errors["E0"], errors["OOM"]), (ERROR_CODES_MAX + 1, 1, 1));
        assert_eq!(errors.values().sum::<u64>(), 1004);
    }
}
