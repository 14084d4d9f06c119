//! Settings that change while a node runs: by a reload of cluster.toml, or by an admin's `CONFIG SET`.

use std::fmt;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::Database;
use crate::base::{EvictInDatabases, WhenFull};

/// The answer of `/v1/cluster/settings` and `/v1/admin/reload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// All configured nodes, in the order of cluster.toml.
    pub nodes: Vec<NodeSettings>,
    /// Whether `[redis] one_server` is in force, so that the values of `CONFIG SET` outlast a node's restart.
    #[serde(default)]
    pub is_one_server: bool,
}

/// How one node's settings in force differ from its file, as the node has last read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The node's name.
    pub node: String,
    /// Whether the node is down. If the same process returns, it gets the change then.
    pub is_down: bool,
    /// Why the node changed nothing, or why its answer is missing.
    pub failure: Option<String>,
    /// What this request has changed.
    pub taken: Vec<SettingChange>,
    /// What the file changes only with a restart.
    pub needs_restart: Vec<SettingChange>,
    /// What `CONFIG SET` has changed: `from` is the file's value.
    pub overridden: Vec<SettingChange>,
    /// Limits that don't fit, and changes of the file that a variable overrides.
    pub warnings: Vec<String>,
}

/// Two values of one setting, as TOML. A setting that isn't set has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Encode, Decode)]
#[serde(default)]
pub struct SettingChange {
    /// The table and the key, such as `[limits] memory`.
    pub setting: String,
    /// The earlier value.
    pub from: Option<String>,
    /// The later value.
    pub to: Option<String>,
}

impl SettingChange {
    /// What a node does with this change once it has read it. Zones and primaries need the agreement of the others.
    #[must_use]
    pub fn effect(&self) -> &'static str {
        let is_layout = self.setting.ends_with(" zone") || self.setting.ends_with(" primary");
        if is_layout { "asks the cluster for" } else { "now runs with" }
    }
}

impl fmt::Display for SettingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let setting = &self.setting;
        match (&self.from, &self.to) {
            (Some(from), Some(to)) => write!(f, "{setting} = {to} (instead of {from})"),
            (None, Some(to)) => write!(f, "{setting} = {to}"),
            (Some(from), None) => write!(f, "no {setting} (instead of {from})"),
            (None, None) => write!(f, "the changes of {setting}"),
        }
    }
}

/// What one `CONFIG SET` changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct MemoryOverride {
    /// The client's database; `None` at the cluster port. If the file gives it a limit, only that database changes.
    pub database: Option<Database>,
    /// `maxmemory`; 0 removes the limit.
    pub memory_bytes: Option<u64>,
    /// `maxmemory-policy`
    pub policy: Option<EvictionPolicy>,
    /// Of two overrides of one setting, the one with the later stamp stays, whichever arrives last.
    pub stamp: OverrideStamp,
}

/// A setting that `CONFIG SET` can change, with a value. Since level 7.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SettingValue {
    /// `[limits] memory`
    Memory(MemoryValue),
    /// `[limits] when_full`
    WhenFull(WhenFull),
    /// `[limits] evict_in_databases`
    EvictInDatabases(EvictInDatabases),
    /// `[database.N] memory`, in bytes.
    DatabaseMemory(Database, Option<u64>),
    /// `[database.N] when_full`
    DatabaseWhenFull(Database, Option<WhenFull>),
    /// `[redis] keyspace_events`, with the letters in Redis' order.
    KeyspaceEvents(Option<String>),
    /// `slowlog-log-slower-than`, in microseconds.
    SlowLogSlowerThan(i64),
    /// `slowlog-max-len`
    SlowLogLength(i64),
}

/// A value of `[limits] memory`. Since level 7.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum MemoryValue {
    /// `"auto"`
    Auto,
    /// A share of the node's memory.
    Percent(u8),
    /// A fixed size.
    Bytes(u64),
}

impl SettingValue {
    /// Whether it is a limit or a rule of memory. The other settings belong to the gateway.
    #[must_use]
    pub const fn concerns_memory(&self) -> bool {
        !matches!(self, Self::KeyspaceEvents(_) | Self::SlowLogSlowerThan(_) | Self::SlowLogLength(_))
    }
}

/// The latest `CONFIG SET` of one setting that a node has heard of. Since level 7.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Override {
    /// The setting, and its new value.
    pub value: SettingValue,
    /// The value in the node's file; `None` if no file has this setting.
    pub replaced: Option<SettingValue>,
    /// When it was sent.
    pub stamp: OverrideStamp,
    /// Whether the node runs with it. If not, it only shows that earlier overrides are outdated.
    pub is_in_force: bool,
}

/// When an operator sent a `CONFIG SET`, and through which node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct OverrideStamp {
    /// The time of day, or just after the latest stamp that the node knows if its clock is behind that.
    pub unix_ms: u64,
    /// The node's slot, which decides between equal times.
    pub slot: u8,
}

/// The keys that `maxmemory-policy` allows to evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EvictionPolicy {
    /// `noeviction`
    NoKeys,
    /// `volatile-lru`
    ExpiringKeys,
    /// `allkeys-lru`
    AllKeys,
}

impl EvictionPolicy {
    /// The policy with this name in Redis. Every order of eviction stands for the least recently used keys.
    #[must_use]
    pub fn of_redis(name: &str) -> Option<Self> {
        let name = name.to_ascii_lowercase();
        match name.split_once('-') {
            Some(("allkeys", "lru" | "lfu" | "lrm" | "random" | "ttl")) => Some(Self::AllKeys),
            Some(("volatile", "lru" | "lfu" | "lrm" | "random" | "ttl")) => Some(Self::ExpiringKeys),
            _ => (name == "noeviction").then_some(Self::NoKeys),
        }
    }
}
