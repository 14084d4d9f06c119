//! `[limits]`.

use jumpgate_types::base::{EvictInDatabases, WhenFull, limits};

use crate::config::read::Raw;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{show, values};

/// `[limits]`: limits of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// The largest key.
    pub key_bytes: usize,
    /// The largest value.
    pub value_bytes: usize,
    /// All keys and values with their overhead.
    pub memory_bytes: u64,
    /// What happens to writes when memory is full.
    pub when_full: WhenFull,
    /// Which keys of databases may be evicted then.
    pub evict_in_databases: EvictInDatabases,
    /// The most simultaneous connections of clients.
    pub connections: usize,
    /// The threads that serve clients and replicate; by default half as many as there are cores.
    pub threads: Option<usize>,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            key_bytes: limits::KEY_BYTES_MAX,
            value_bytes: limits::VALUE_BYTES_DEFAULT,
            memory_bytes: 2 << 30,
            when_full: WhenFull::default(),
            evict_in_databases: EvictInDatabases::default(),
            connections: 10_000,
            threads: None,
        }
    }
}

/// Less could not hold one large value and its neighbours.
const MEMORY_BYTES_MIN: u64 = 1 << 20;

/// No process may have more file descriptors.
const CONNECTIONS_MAX: usize = 1_000_000;
const THREADS_MAX: usize = 1024;

const WHEN_FULL: [(&str, WhenFull); 2] = [("refuse", WhenFull::Refuse), ("evict", WhenFull::Evict)];
const EVICT_IN_DATABASES: [(&str, EvictInDatabases); 2] =
    [("expiring", EvictInDatabases::Expiring), ("all", EvictInDatabases::All)];

pub(in crate::config) const SECTION: Section =
    Section { name: "limits", settings: SETTINGS, check: |_, _| Ok(()), when_default: DefaultSection::Printed };

const SETTINGS: &[Setting] = &[
    Setting::new(
        "key",
        "the largest key",
        |config, raw| set(&mut config.limits.key_bytes, size_up_to(raw, limits::KEY_BYTES_MAX)),
        |config| show::size(config.limits.key_bytes as u64),
    )
    .always_printed(),
    Setting::new(
        "value",
        "the largest value",
        |config, raw| set(&mut config.limits.value_bytes, size_up_to(raw, limits::VALUE_BYTES_MAX)),
        |config| show::size(config.limits.value_bytes as u64),
    )
    .always_printed(),
    Setting::new(
        "memory",
        "all keys and values of one node",
        |config, raw| set(&mut config.limits.memory_bytes, values::size(raw, MEMORY_BYTES_MIN..=1 << 50)),
        |config| show::size(config.limits.memory_bytes),
    )
    .always_printed(),
    Setting::new(
        "when_full",
        "refuse writes | evict what was used least recently",
        |config, raw| set(&mut config.limits.when_full, values::choice(raw, &WHEN_FULL)),
        |config| show::choice(config.limits.when_full, &WHEN_FULL),
    ),
    Setting::new(
        "evict_in_databases",
        "keys with an expiry | all keys",
        |config, raw| set(&mut config.limits.evict_in_databases, values::choice(raw, &EVICT_IN_DATABASES)),
        |config| show::choice(config.limits.evict_in_databases, &EVICT_IN_DATABASES),
    ),
    Setting::new(
        "connections",
        "clients at once, on each node",
        |config, raw| set(&mut config.limits.connections, values::count(raw, CONNECTIONS_MAX)),
        |config| show::number(config.limits.connections),
    )
    .always_printed(),
    Setting::new(
        "threads",
        "that serve clients and replicate",
        |config, raw| set(&mut config.limits.threads, values::count(raw, THREADS_MAX)),
        |config| show::number(config.limits.threads?),
    ),
];

fn size_up_to(raw: &Raw<'_>, most: usize) -> Result<usize, String> {
    values::size(raw, 1..=most as u64).map(|bytes| bytes as usize)
}
