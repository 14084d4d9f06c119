//! Clusters that claim the same nodes, each with data of its own. That takes an operator who has forced one of them.

use serde::{Deserialize, Serialize};

/// One of several clusters that claim the same nodes: an element of the member `rivals` of `/v1/cluster`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RivalCluster {
    /// Its id.
    pub cluster_id: String,
    /// Its generation. After a mistaken recovery, two rivals have one id.
    pub generation: u32,
    /// The nodes that run it, or wait with its files.
    pub nodes: Vec<String>,
    /// Whether it has a leader.
    pub has_leader: bool,
    /// Whether an operator has forced it, or a cluster that it comes from, since it parted from the others.
    pub is_forced: bool,
}

impl RivalCluster {
    /// The cluster with its nodes and its state, as a part of a sentence.
    #[must_use]
    pub fn describe(&self) -> String {
        let forced = if self.is_forced { "forced, " } else { "" };
        let state = if self.has_leader { "running" } else { "waiting" };
        let generation = if self.generation > 0 { format!(", generation {},", self.generation) } else { String::new() };
        format!("{}{generation} on {} ({forced}{state})", self.cluster_id, self.nodes.join(", "))
    }

    /// Names all `rivals`, and says what an operator has to do.
    #[must_use]
    pub fn describe_all(rivals: &[Self]) -> String {
        let each: Vec<String> = rivals.iter().map(Self::describe).collect();
        format!(
            "these nodes are in {} clusters that share no writes: {}. To choose which stays: jumpgate recover",
            rivals.len(),
            each.join(" and ")
        )
    }
}
