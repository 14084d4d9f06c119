//! The table `[limits]`: sizes, memory, connections and threads of a node.

use jumpgate_types::base::{EvictInDatabases, WhenFull, limits};

use crate::config::read::Raw;
use crate::config::setting::{DefaultSection, Section, Setting, set};
use crate::config::{Config, show, values};

/// `[limits]`: limits of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// The largest key.
    pub key_bytes: usize,
    /// The largest value.
    pub value_bytes: usize,
    /// The limit for all keys and values with their overhead. Special values encode the automatic limit and
    /// percentages, so read it with [`Self::memory`].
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

/// `[limits] memory`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Memory {
    /// The limit follows from the memory of the container, or from that of the machine up to [`Self::AUTO_BYTES_MAX`].
    Auto,
    /// The limit is this percentage, from 1 to 100, of the node's share of the memory of the container or the machine, after
    /// what the program itself needs is subtracted.
    Percent(u8),
    /// A fixed number of bytes, at least 1 MiB.
    Bytes(u64),
}

impl Memory {
    /// The highest automatic limit without a container, and the fixed default of releases before 0.4.0.
    pub const AUTO_BYTES_MAX: u64 = 2 << 30;
}

impl LimitsConfig {
    /// Decodes [`Self::memory_bytes`].
    #[must_use]
    pub const fn memory(&self) -> Memory {
        match self.memory_bytes {
            MEMORY_AUTO => Memory::Auto,
            percent @ 1..=100 => Memory::Percent(percent as u8),
            bytes => Memory::Bytes(bytes),
        }
    }

    /// Sets [`Self::memory_bytes`].
    pub const fn set_memory(&mut self, memory: Memory) {
        self.memory_bytes = match memory {
            Memory::Auto => MEMORY_AUTO,
            Memory::Percent(percent) => percent as u64,
            Memory::Bytes(MEMORY_AUTO) => Memory::AUTO_BYTES_MAX,
            Memory::Bytes(bytes) => bytes,
        };
    }
}

impl Config {
    /// `[limits] value`, if it is set.
    fn value_limit(&self) -> Option<usize> {
        Some(self.limits.value_bytes)
            .filter(|bytes| self.gateway.has_value_limit || *bytes != limits::VALUE_BYTES_DEFAULT)
    }

    /// The longest string of a Redis client.
    pub(crate) fn string_bytes(&self) -> usize {
        self.value_limit().map_or(limits::STRING_BYTES_MAX, |bytes| bytes.min(limits::VALUE_BYTES_MAX))
    }
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            key_bytes: limits::KEY_BYTES_MAX,
            value_bytes: limits::VALUE_BYTES_DEFAULT,
            memory_bytes: MEMORY_AUTO,
            when_full: WhenFull::default(),
            evict_in_databases: EvictInDatabases::default(),
            connections: 10_000,
            threads: None,
        }
    }
}

/// The lowest limit. Less could not hold one large value beside the other data.
pub(in crate::config) const MEMORY_BYTES_MIN: u64 = 1 << 20;
/// More than any machine has.
pub(in crate::config) const MEMORY_BYTES_MAX: u64 = 1 << 50;
/// How [`Memory::Auto`] is stored in the released field `memory_bytes`. A program that reads the field sees one byte
/// less than the old default, and a program that sets it to 2 GiB gets exactly that.
const MEMORY_AUTO: u64 = Memory::AUTO_BYTES_MAX - 1;

/// No process may have more file descriptors.
const CONNECTIONS_MAX: usize = 1_000_000;
const THREADS_MAX: usize = 1024;

pub(super) const WHEN_FULL: [(&str, WhenFull); 3] =
    [("refuse", WhenFull::Refuse), ("evict", WhenFull::Evict), ("evict-expiring", WhenFull::EvictExpiring)];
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
        |config, raw| {
            config.gateway.has_value_limit = true;
            set(&mut config.limits.value_bytes, size_up_to(raw, limits::VALUE_BYTES_MAX))
        },
        |config| show::size(config.value_limit()? as u64),
    ),
    Setting::new(
        "memory",
        "all keys and values of one node: auto | a size | a share such as 40%",
        |config, raw| memory(raw).map(|memory| config.limits.set_memory(memory)),
        |config| match config.limits.memory() {
            Memory::Auto => show::text("auto"),
            Memory::Percent(percent) => show::text(format_args!("{percent}%")),
            Memory::Bytes(bytes) => show::size(bytes),
        },
    )
    .commented_if_default(),
    Setting::new(
        "when_full",
        "refuse writes | evict what was used least recently | evict-expiring: only keys with an expiry",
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

fn memory(raw: &Raw<'_>) -> Result<Memory, String> {
    let text = raw.as_text().unwrap_or_default();
    if text.eq_ignore_ascii_case("auto") {
        return Ok(Memory::Auto);
    }
    let Some(percent) = text.strip_suffix('%') else {
        return values::size(raw, MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).map(Memory::Bytes);
    };
    let percent = percent.trim_end().parse().ok().filter(|percent| (1..=100).contains(percent));
    percent
        .map(Memory::Percent)
        .ok_or_else(|| format!(r#"{raw} is not a share; write a whole one from "1%" to "100%""#))
}

fn size_up_to(raw: &Raw<'_>, most: usize) -> Result<usize, String> {
    values::size(raw, 1..=most as u64).map(|bytes| bytes as usize)
}
