//! A node's memory limits and the cluster's memory use, as `/v1/limits` and `/v1/cluster/memory` report them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::{Feature, Level};

/// The member `memory` of `/v1/limits`: how much memory one node may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemoryLimits {
    /// The node's name.
    pub node: String,
    /// The limit in force for keys, values and their overhead.
    pub data_bytes: u64,
    /// The limit for data once the cluster's upgrade is finished; `None` if it doesn't change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_bytes_after_upgrade: Option<u64>,
    /// The lowest that this limit can fall, if it changes with the data of other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_bytes_min: Option<u64>,
    /// The node may exceed `data_bytes_min` while all data of the cluster, counted once, is below this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_bytes: Option<u64>,
    /// The memory for connections, requests and replies.
    pub pool_bytes: u64,
    /// The lowest limit of the machine and the process's cgroups; `None` if it isn't known.
    pub process_bytes: Option<u64>,
    /// Why the node's limit doesn't fit into the process's, or those of the databases not into the node's; `None` if all fit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl MemoryLimits {
    /// The limits of a node whose cluster has the newest level.
    #[must_use]
    pub const fn new(
        node: String,
        data_bytes: u64,
        pool_bytes: u64,
        process_bytes: Option<u64>,
        warning: Option<String>,
    ) -> Self {
        Self {
            node,
            data_bytes,
            data_bytes_after_upgrade: None,
            data_bytes_min: None,
            budget_bytes: None,
            pool_bytes,
            process_bytes,
            warning,
        }
    }

    /// These limits for a node that may have a budget.
    #[must_use]
    pub fn with_budget(self, budget_bytes: Option<u64>) -> Self {
        Self { data_bytes_min: budget_bytes.map(|_| self.data_bytes), budget_bytes, ..self }
    }

    /// These limits as they are reported in a cluster of `level`, while `data_bytes` is in force.
    #[must_use]
    pub fn at_level(self, level: Level, data_bytes: u64) -> Self {
        if level.has(Feature::MemoryBudget) {
            Self { data_bytes, ..self }
        } else {
            self.with_budget(None).with_limit_in_force(data_bytes)
        }
    }

    /// These limits as they are reported while `data_bytes` is in force.
    #[must_use]
    pub fn with_limit_in_force(self, data_bytes: u64) -> Self {
        let data_bytes_after_upgrade = Some(self.data_bytes).filter(|later| *later != data_bytes);
        Self { data_bytes, data_bytes_after_upgrade, ..self }
    }
}

/// How full the nodes with primaries are, and what they have evicted: `/v1/cluster/memory`. Since level 5.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryUse {
    /// The data of the fullest node.
    pub memory_bytes: u64,
    /// That node's limit.
    pub memory_limit_bytes: u64,
    /// Whether a full node evicts keys, instead of refusing writes.
    pub evicts: bool,
    /// The number of keys that each shard of each process has evicted. The names are opaque.
    pub evicted_keys: BTreeMap<String, u64>,
}

impl MemoryUse {
    /// The number of keys that were evicted since `earlier`. A process that has ended meanwhile isn't counted.
    #[must_use]
    pub fn evicted_since(&self, earlier: &Self) -> u64 {
        let before = |shard| earlier.evicted_keys.get(shard).copied().unwrap_or(0);
        self.evicted_keys.iter().map(|(shard, keys)| keys.saturating_sub(before(shard))).sum()
    }
}
