//! The options that the state machines of a node are built with.

use std::time::Duration;

use bincode::{Decode, Encode};

use super::{DatabaseLimits, Feature, Level, NodeId, Slot};

/// The times that decide how fast a failure is detected. They depend on each other: a lease must end before the promise
/// not to vote does. Otherwise an old leader could answer a read after a new one was elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Timing {
    /// How often a leader sends a heartbeat to each peer.
    pub heartbeat: Duration,
    /// The promise E: a node that has heard a leader votes for no other node for this long. An election starts after E
    /// plus a random part.
    pub election: Duration,
    /// The upper limit of that random part.
    pub election_jitter: Duration,
    /// The longest read lease, shorter than `election`.
    pub lease: Duration,
    /// A node that has sent no ack for this long is declared down. Longer than `lease`.
    pub down: Duration,
}

impl Timing {
    /// The longest time without a leader before a node campaigns, and between two campaigns.
    #[must_use]
    pub fn campaigns_within(&self) -> Duration {
        self.election + self.election_jitter
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(20),
            election: Duration::from_millis(100),
            election_jitter: Duration::from_millis(40),
            lease: Duration::from_millis(80),
            down: Duration::from_millis(90),
        }
    }
}

/// What a follower's gateway does with a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowerMode {
    /// Sends it to the leader and passes the answer on.
    #[default]
    Relay,
    /// Sends the client to the leader (HTTP 307).
    Redirect,
    /// Sends it directly to the key's primary.
    Route,
}

/// What a primary does with a write that needs memory when that runs short.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum WhenFull {
    /// Refuses the write once any node with a copy of the partition is full.
    #[default]
    Refuse,
    /// Makes room by evicting the least recently used values.
    Evict,
    /// Like [`Self::Evict`], but a value without an expiry always stays. Other nodes know it with
    /// [`Feature::ExpiringEviction`].
    EvictExpiring,
}

impl WhenFull {
    /// Whether any values may be evicted.
    #[must_use]
    pub const fn evicts(self) -> bool {
        !matches!(self, Self::Refuse)
    }
}

/// Which keys of the numbered databases [`WhenFull::Evict`] may remove.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum EvictInDatabases {
    /// Only keys with an expiry time. So a cache in one database never evicts a queue in another.
    #[default]
    Expiring,
    /// Any key, as in the main key space.
    All,
}

/// The [`Options`] that may change while a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySettings {
    /// See [`Options::memory_bytes_max`].
    pub memory_bytes_max: u64,
    /// See [`Options::earlier_memory_bytes_max`].
    pub earlier_memory_bytes_max: Option<u64>,
    /// See [`Options::memory_budget_bytes`].
    pub memory_budget_bytes: u64,
    /// See [`Options::when_full`].
    pub when_full: WhenFull,
    /// See [`Options::evict_in_databases`].
    pub evict_in_databases: EvictInDatabases,
    /// See [`Options::databases`].
    pub databases: DatabaseLimits,
}

impl MemorySettings {
    /// The settings for a node that doesn't know its limits yet, and whose process may use `process_bytes`. It evicts
    /// nothing, and reports no shortage of its own that would make other nodes evict or refuse.
    #[must_use]
    pub fn suspended(self, process_bytes: u64) -> Self {
        Self {
            memory_bytes_max: self.memory_bytes_max.max(process_bytes),
            when_full: WhenFull::Refuse,
            databases: DatabaseLimits::NONE,
            ..self
        }
    }
}

/// The options of every core of one process. The server takes them from the configuration, the simulator from a seed.
#[derive(Clone, Debug)]
pub struct Options {
    /// The cluster's name. Messages of other clusters are refused.
    pub cluster_name: String,
    /// The identity of this process.
    pub me: NodeId,
    /// The highest level that this program knows. Tests set it lower to act as an earlier release.
    pub speaks: Level,
    /// The number of configured slots.
    pub slots: usize,
    /// The names of the nodes, by slot.
    pub names: Vec<String>,
    /// The address of each node's gateway, by slot (`http://host:port`).
    pub advertised: Vec<String>,
    /// The number of partitions of a new cluster.
    pub partitions: u16,
    /// The copies of each value in a new cluster, including the primary.
    pub replicas: u8,
    /// Writes are refused if there are fewer copies.
    pub min_copies: u8,
    /// Whether `replicas` follows the number of nodes.
    pub replicas_auto: bool,
    /// A node that is away for this long is replaced by copies on other nodes.
    pub replace_after: Duration,
    /// Whether nodes save their data to a file when all of them are told to stop.
    pub keeps: bool,
    /// The most bytes of committed changes that may wait for the journal; `None` without a journal. A node with a
    /// journal also has `keeps` set.
    pub journal_queue_bytes: Option<usize>,
    /// Whether this node objects to a promise, so that a founding needs all nodes even with journals.
    pub restarts_need_all: bool,
    /// With journals: the most writes, by time, that a waiting partition may give up without an operator.
    pub accepted_loss_max: Option<Duration>,
    /// A voter that is silent for this long loses its vote, unless a promise is in force.
    pub demote_after: Duration,
    /// How often all copies are compared, and all records hashed again. Hashing takes longer if there are many records.
    pub sync_interval: Duration,
    /// The times for failure detection.
    pub timing: Timing,
    /// Whether the nodes lengthen these times by themselves when machines or links are slow.
    pub timing_adapts: bool,
    /// What this node does with a request that belongs to the leader.
    pub followers: FollowerMode,
    /// The number of shards of this process.
    pub shards: u16,
    /// The largest value that is accepted.
    pub value_bytes_max: usize,
    /// The longest string of a Redis client, from level 4 on.
    pub string_bytes_max: usize,
    /// The processor time of a script, from level 4 on.
    pub script_time_max: Duration,
    /// The largest key that is accepted.
    pub key_bytes_max: usize,
    /// The memory for keys, values and their overhead on this node, at least. See also [`Self::memory_bytes_max_at`].
    pub memory_bytes_max: u64,
    /// The limit that replaces `memory_bytes_max` while the cluster lacks [`Feature::AutomaticMemoryLimit`], if any.
    pub earlier_memory_bytes_max: Option<u64>,
    /// The node may exceed `memory_bytes_max` while all data of the cluster, counted once, is below this size. Zero forbids that.
    pub memory_budget_bytes: u64,
    /// What this node's primaries do when memory runs short.
    pub when_full: WhenFull,
    /// Which keys of databases the primaries may evict.
    pub evict_in_databases: EvictInDatabases,
    /// The limits and rules that databases have for themselves.
    pub databases: DatabaseLimits,
    /// The most requests that may wait in one shard. Further requests are refused.
    pub requests_max: usize,
    /// The most uncommitted effects of one partition. Further writes are refused.
    pub tail_effects_max: usize,
    /// Bytes of records that one shard may have under way to new copies. The rest waits for acks, so that live
    /// replication on the same connections isn't delayed.
    pub filling_bytes_max: u64,
    /// Bytes a second that one shard sends to new copies of partitions that lack no copy, for example after a node was
    /// added.
    pub moving_bytes_per_second: u64,
    /// Committed effects that a shard keeps for clients that resume the feed.
    pub feed_effects_max: usize,
    /// Unix time in microseconds at [`super::Instant::ZERO`] of this process. The hybrid clock starts there.
    pub unix_micros_at_zero: u64,
    /// The seed of all random choices of this process.
    pub seed: u64,
}

impl Options {
    /// The name of the node in `slot`.
    #[must_use]
    pub fn name(&self, slot: Slot) -> &str {
        self.names.get(slot.index()).map_or("?", String::as_str)
    }

    /// The options that may change while the node runs.
    #[must_use]
    pub const fn memory_settings(&self) -> MemorySettings {
        MemorySettings {
            memory_bytes_max: self.memory_bytes_max,
            earlier_memory_bytes_max: self.earlier_memory_bytes_max,
            memory_budget_bytes: self.memory_budget_bytes,
            when_full: self.when_full,
            evict_in_databases: self.evict_in_databases,
            databases: self.databases,
        }
    }

    /// These options with other `settings`.
    #[must_use]
    pub fn with_memory_settings(&self, settings: &MemorySettings) -> Self {
        Self {
            memory_bytes_max: settings.memory_bytes_max,
            earlier_memory_bytes_max: settings.earlier_memory_bytes_max,
            memory_budget_bytes: settings.memory_budget_bytes,
            when_full: settings.when_full,
            evict_in_databases: settings.evict_in_databases,
            databases: settings.databases,
            ..self.clone()
        }
    }

    /// The least memory for keys, values and their overhead in a cluster of `level`.
    #[must_use]
    pub fn memory_bytes_max_at(&self, level: Level) -> u64 {
        self.earlier_memory_bytes_max
            .filter(|_| !level.has(Feature::AutomaticMemoryLimit))
            .unwrap_or(self.memory_bytes_max)
    }

    /// Whether the node, or some database, evicts keys.
    #[must_use]
    pub fn evicts_any(&self) -> bool {
        self.when_full.evicts() || self.databases.has_cache()
    }

    /// The copies for `replicas = "auto"`: enough to survive the loss of half of the nodes, rounded down.
    #[must_use]
    pub const fn replicas_auto(slots: usize) -> u8 {
        (slots / 2 + 1) as u8
    }
}
