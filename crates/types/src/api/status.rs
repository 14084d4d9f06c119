//! The state of the cluster for `/v1/cluster` and `jumpgate status`.

use serde::{Deserialize, Serialize};

use super::advice::Damage;
use super::{DatabaseStatus, JournalStatus, KeptStatus, LastBackup, LayoutStatus, RivalCluster};

/// The answer of `/v1/cluster`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FullStatus {
    /// The members that every release has.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// The kept files. Left out if there is nothing to tell.
    #[serde(default, skip_serializing_if = "KeptStatus::is_empty")]
    pub kept: KeptStatus,
    /// The databases that have keys. Left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<DatabaseStatus>,
    /// The journals. Left out if there is nothing to tell.
    #[serde(default, skip_serializing_if = "JournalStatus::is_empty")]
    pub journal: JournalStatus,
    /// The last backup. Left out if the cluster knows of none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<LastBackup>,
    /// The data that no running node has in sync. Left out if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<Damage>,
    /// The databases that have settings at the answering node. Left out if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub database_settings: Vec<DatabaseSettings>,
    /// Where Redis clients reach the answering node. Left out if it has no port for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis_ports: Option<RedisPorts>,
    /// The zones and the chosen primaries. Left out if there are none, also in the nodes' files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<LayoutStatus>,
    /// The clusters that claim these nodes, that of the answering node first. Left out if there is only one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rivals: Vec<RivalCluster>,
}

/// The table `[database.N]` of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DatabaseSettings {
    /// Its number, as in `SELECT`.
    pub db: u8,
    /// Its name.
    pub name: Option<String>,
    /// The limit for the memory of one copy.
    pub limit_bytes: Option<u64>,
    /// Whether any of its keys may be evicted.
    pub evicts: bool,
}

/// The advertised addresses of one node for Redis clients, each as `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RedisPorts {
    /// Where it is one server with databases.
    pub standalone: Option<String>,
    /// Where it is a Sentinel.
    pub sentinel: Option<String>,
    /// Where it is a node of a Redis Cluster.
    pub cluster: Option<String>,
    /// The number of connections to that last port.
    pub cluster_clients: u64,
}

impl FullStatus {
    /// The answer with these parts.
    #[must_use]
    pub const fn new(status: ClusterStatus, kept: KeptStatus, databases: Vec<DatabaseStatus>) -> Self {
        Self {
            status,
            kept,
            databases,
            journal: JournalStatus::EMPTY,
            backup: None,
            damage: None,
            database_settings: Vec::new(),
            redis_ports: None,
            layout: None,
            rivals: Vec::new(),
        }
    }

    /// Adds the state of the journals.
    #[must_use]
    pub fn with_journal(self, journal: JournalStatus) -> Self {
        Self { journal, ..self }
    }

    /// Adds the last backup.
    #[must_use]
    pub fn with_backup(self, backup: Option<LastBackup>) -> Self {
        Self { backup, ..self }
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The configured name.
    pub name: String,
    /// The cluster's id in hexadecimal; empty before it is founded.
    pub cluster_id: String,
    /// The number of recoveries from a lost majority.
    pub generation: u32,
    /// The name of the answering node.
    pub node: String,
    /// The leader's name.
    pub leader: Option<String>,
    /// The leader's URL for clients.
    pub leader_url: Option<String>,
    /// The answering node's term.
    pub term: u64,
    /// Whether a majority of voters is in contact, as far as the answering node knows.
    pub quorum: bool,
    /// The number of partitions in each state.
    pub partitions: PartitionCounts,
    /// The numbers of lost partitions.
    #[serde(default)]
    pub lost: Vec<u16>,
    /// The progress of copies that are being made; `None` if there are none.
    #[serde(default)]
    pub healing: Option<HealingStatus>,
    /// The last change of the partition table. `/v1/cluster/map` changes only with it.
    #[serde(default)]
    pub table_index: u64,
    /// The intended number of copies.
    pub replicas: u8,
    /// Whether that number follows the number of nodes.
    #[serde(default)]
    pub replicas_auto: bool,
    /// The number of copies below which writes are refused.
    pub min_copies: u8,
    /// The level of the cluster's rules and messages. It rises when an upgrade is finished.
    #[serde(default = "first_level")]
    pub level: u8,
    /// An unfinished upgrade; `None` if no node speaks a newer level.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStatus>,
    /// Every configured node.
    pub nodes: Vec<NodeStatus>,
    /// The answering node's timeouts, if known.
    #[serde(default)]
    pub timing: Option<TimingStatus>,
    /// The integrity of all copies.
    #[serde(default)]
    pub verification: VerificationStatus,
}

/// The default of `level`, which release 0.1.0 doesn't report.
const fn first_level() -> u8 {
    1
}

/// An unfinished upgrade. `jumpgate upgrade --finish` ends it once no node is behind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The next level.
    pub to: u8,
    /// The nodes that don't support that level yet.
    pub behind: Vec<String>,
}

/// The results of checking records and comparing copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerificationStatus {
    /// Every record was checked, and every copy compared, within this time in milliseconds. `None` if unknown.
    pub verified_ms: Option<u64>,
    /// Bad records found since the processes started.
    pub differences: u64,
    /// Repaired records.
    pub repairs: u64,
}

/// A node's timeouts for elections and leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TimingStatus {
    /// Whether the cluster adapts them; false if `[timing]` fixes them.
    pub adaptive: bool,
    /// Milliseconds between two heartbeats.
    pub heartbeat_ms: f64,
    /// Milliseconds for which a node that hears the leader votes for no other candidate.
    pub election_ms: f64,
    /// Milliseconds for which a lease is valid.
    pub lease_ms: f64,
    /// Milliseconds of silence after which a node is declared down.
    pub down_ms: f64,
    /// How late this node's thread wakes up, in microseconds.
    pub lateness_us: Option<u64>,
}

/// The number of partitions in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionCounts {
    /// All partitions.
    pub total: u32,
    /// All copies are in sync.
    pub full: u32,
    /// There is a primary, but some copies are missing.
    pub reduced: u32,
    /// There is no primary at the moment, but a copy.
    pub unavailable: u32,
    /// No copy is left.
    pub lost: u32,
    /// The primary isn't the target primary, which takes over once it is completely in sync.
    #[serde(default)]
    pub misplaced: u32,
}

/// The progress of copies that are being made. Sizes are estimates, because writes continue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealingStatus {
    /// Partitions with a copy in progress.
    pub partitions: u32,
    /// Copied bytes.
    pub done_bytes: u64,
    /// Remaining bytes, as far as copying has begun.
    pub left_bytes: u64,
    /// The rate of all nodes together.
    pub bytes_per_second: u64,
    /// The remaining time at that rate; `None` without progress.
    pub seconds_left: Option<u64>,
}

/// One node, as the answering node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its configured name.
    pub name: String,
    /// Its role.
    pub role: Role,
    /// Whether it has a vote.
    pub voter: bool,
    /// The id of its process in hexadecimal; empty if it was never seen.
    pub incarnation: String,
    /// Its URL for clients.
    pub url: String,
    /// Its term, if known.
    pub term: Option<u64>,
    /// The last entry of its Raft log, if known.
    pub last_index: Option<u64>,
    /// Its commit index, if known.
    pub commit_index: Option<u64>,
    /// Milliseconds since its last message; `None` for the answering node, or if there was none.
    pub last_heard_ms: Option<u64>,
    /// The smoothed round trip in microseconds.
    pub round_trip_us: Option<u64>,
    /// Partitions of which it is the primary.
    pub primaries: u32,
    /// Partitions of which it has an in-sync copy.
    pub in_sync: u32,
    /// Partitions that it is being sent a copy of.
    pub learning: u32,
    /// Its keys, copies included.
    pub keys: Option<u64>,
    /// The memory of its data.
    pub memory_bytes: Option<u64>,
    /// Its own view of its links to the other nodes, if known.
    #[serde(default)]
    pub peers: Vec<PeerStatus>,
    /// Whether an operator is draining it: its copies move to other nodes.
    #[serde(default)]
    pub draining: bool,
    /// Milliseconds since its slowest data worker made progress; `None` if none is stalled.
    #[serde(default)]
    pub workers_stalled_ms: Option<u64>,
    /// The integrity of its copies, if known.
    #[serde(default)]
    pub verification: Option<VerificationStatus>,
    /// Why it gets no copies although it answers; `None` if it isn't held back.
    #[serde(default)]
    pub held_back: Option<HeldBackStatus>,
    /// Whether its memory is nearly full. Then it takes only the copies that `min_copies` needs, and at its limit no
    /// writes that need memory.
    #[serde(default)]
    pub short_of_memory: bool,
    /// Its release; `None` if it was never seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The release of a process that tried to join as this node and was refused as too old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub too_old: Option<String>,
    /// Whether it is configured but not a member of the cluster.
    #[serde(default)]
    pub outside: bool,
    /// Its memory limit. Only for the answering node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit_bytes: Option<u64>,
    /// The values that it has evicted to make room, as their primary. Only for the answering node, and only if
    /// `when_full` lets it evict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted_keys: Option<u64>,
    /// Its gateway's traffic. Only for the answering node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<TrafficStatus>,
}

/// Why a node that answers gets no copies, and for how long.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBackStatus {
    /// How often it recently went silent or was excluded for being slow.
    pub falls: u32,
    /// The shortest time in milliseconds for which it remains excluded.
    pub left_ms: u64,
    /// How late the node wakes up, in percent of the intended time, if that alone excludes it. Such a node gets hardly
    /// any processor time.
    pub late_percent: Option<u32>,
}

/// Requests at one node's gateway since it started: values, listings, batches and files. Compare two answers for the
/// traffic in between.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficStatus {
    /// The upper limits of the latency buckets in microseconds. The last bucket has none.
    pub bounds_us: Vec<u32>,
    /// Reads by latency.
    pub reads: Vec<u64>,
    /// Writes by latency.
    pub writes: Vec<u64>,
    /// Answers with a status of 500 and above.
    pub failed: u64,
    /// All requests under way.
    pub in_flight: u64,
    /// Open connections.
    pub connections: u64,
    /// Clients of the feed.
    pub viewers: u64,
}

/// The copies of each partition: `/v1/cluster/map`. Thousands of partitions share a few states, so each state is
/// listed once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionMap {
    /// The number of recoveries from a lost majority.
    pub generation: u32,
    /// The last change, the `table_index` of the status.
    pub index: u64,
    /// The nodes' names; numbers in `states` are indexes into this list.
    pub nodes: Vec<String>,
    /// The states.
    pub states: Vec<PartitionState>,
    /// For each partition, the index of its state.
    pub partitions: Vec<u16>,
}

/// The location of a key: `/v1/locate/{key}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The key; empty if it is [binary](super::json::Keyed).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// Its hash slot, from 0 to 16383, as Redis Cluster counts them; `None` in clusters that were founded by 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_slot: Option<u16>,
    /// Its partition.
    pub partition: u16,
    /// The primary, which orders its writes; `None` if there is none at the moment.
    pub primary: Option<String>,
    /// The nodes that hold every acknowledged write, with the primary.
    pub in_sync: Vec<String>,
    /// The nodes that are being sent a copy.
    pub learners: Vec<String>,
    /// The nodes that should hold it, the target primary first.
    pub owners: Vec<String>,
    /// Whether no copy is left.
    pub lost: bool,
}

/// The copies of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// The primary; `None` if there is none at the moment.
    pub primary: Option<u8>,
    /// The nodes that hold every acknowledged write, with the primary.
    pub in_sync: Vec<u8>,
    /// The nodes that are being sent a copy.
    pub learners: Vec<u8>,
    /// Whether no copy is left.
    pub lost: bool,
}

/// A node's link to another one on the pulse plane.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The other node's name.
    pub name: String,
    /// Milliseconds since its last datagram; `None` if there was none.
    pub last_heard_ms: Option<u64>,
    /// The smoothed round trip in microseconds.
    pub round_trip_us: Option<u64>,
    /// The share of its datagrams that were lost recently, 0 to 1.
    pub loss: Option<f64>,
}

/// The roles of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The node knows no cluster yet. After a restart, `voter`, `incarnation` and the partitions describe the previous
    /// process, until a leader lets the new one in.
    #[default]
    Starting,
    /// It receives the log and has no vote.
    Learner,
    /// It follows a leader.
    Follower,
    /// It is a candidate in an election.
    Candidate,
    /// It is the leader.
    Leader,
    /// It is silent or stopped.
    Dead,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Starting => "starting",
            Self::Learner => "learner",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Dead => "dead",
        })
    }
}
