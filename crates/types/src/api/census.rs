//! A *census* counts the cluster's keys: for `INFO`, and for the member `databases` of `/v1/cluster`.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

/// The keys that a census counts, and the nodes that count them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CensusScope {
    /// The main key space, by its primaries. Every acknowledged write counts.
    Main,
    /// The databases, by their primaries. Every acknowledged write counts.
    Databases,
    /// The databases, counted by the first copy that answers. That copy may lack the last writes, but a dead primary
    /// delays nothing.
    DatabasesAtAnyCopy,
}

/// The result of a census.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterCensus {
    /// The main key space, without the chunks of files; `None` if no primary has counted it. Partitions that didn't
    /// answer in time count as the average of the others.
    pub main: Option<KeyCounts>,
    /// The databases that have keys, in order. A backup stands in for a primary that didn't answer in time.
    pub databases: Vec<DatabaseStatus>,
}

/// The keys of a key space, or of a part of it. Expired keys count until they are deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyCounts {
    /// The number of keys.
    pub keys: u64,
    /// How many of them have an expiry.
    pub expiring: u64,
    /// The average remaining time to live of the keys with an expiry.
    pub average_ttl_ms: u64,
    /// The memory of one copy.
    pub bytes: u64,
}

impl KeyCounts {
    /// The counts of both together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let expiring = self.expiring.saturating_add(other.expiring);
        let ttl_ms = |part: Self| u128::from(part.average_ttl_ms) * u128::from(part.expiring);
        let average = ttl_ms(self).saturating_add(ttl_ms(other)).checked_div(expiring.into()).unwrap_or(0);
        Self {
            keys: self.keys.saturating_add(other.keys),
            expiring,
            average_ttl_ms: u64::try_from(average).unwrap_or(u64::MAX),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

/// One database that has keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseStatus {
    /// Its number, as in `SELECT`.
    pub db: u8,
    /// The number of keys.
    pub keys: u64,
    /// How many of them have an expiry.
    pub expiring: u64,
    /// The average remaining time to live of the keys with an expiry.
    pub average_ttl_ms: u64,
    /// The memory of one copy.
    pub bytes: u64,
    /// The partition that holds it.
    pub partition: u16,
    /// The node that orders its writes; `None` if there is none at the moment.
    pub primary: Option<String>,
    /// The nodes that hold every acknowledged write, with the primary.
    pub in_sync: Vec<String>,
    /// The nodes that are being sent a copy.
    pub learners: Vec<String>,
}

impl DatabaseStatus {
    /// The database's key counts.
    #[must_use]
    pub const fn counts(&self) -> KeyCounts {
        KeyCounts { keys: self.keys, expiring: self.expiring, average_ttl_ms: self.average_ttl_ms, bytes: self.bytes }
    }
}
