//! A node's limits of memory.

use serde::{Deserialize, Serialize};

/// The member `memory` of `/v1/limits`: how much memory one node may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemoryLimits {
    /// The node's name.
    pub node: String,
    /// The limit in force for keys, values and their overhead.
    pub data_bytes: u64,
    /// That limit once the cluster's upgrade is finished; `None` if it stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_bytes_after_upgrade: Option<u64>,
    /// The memory for all that clients cause.
    pub pool_bytes: u64,
    /// The lowest limit of the machine and the process's cgroups; `None` if it isn't known.
    pub process_bytes: Option<u64>,
    /// Why the node's setting doesn't fit into that; `None` if it does.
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
        Self { node, data_bytes, data_bytes_after_upgrade: None, pool_bytes, process_bytes, warning }
    }

    /// The same while `data_bytes` is in force.
    #[must_use]
    pub fn with_limit_in_force(self, data_bytes: u64) -> Self {
        let data_bytes_after_upgrade = Some(self.data_bytes).filter(|later| *later != data_bytes);
        Self { data_bytes, data_bytes_after_upgrade, ..self }
    }
}
