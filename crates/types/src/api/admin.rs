//! Operators' requests and their reports: `/v1/admin/…` and the commands that use it.
//!
//! Every operation can first be requested as a plan ([`AdminRequest::dry_run`]). Plan and report use the same words.
//! Nodes are named as in the configuration.

use serde::{Deserialize, Serialize};

/// An operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminRequest {
    /// The operation.
    #[serde(flatten)]
    pub action: AdminAction,
    /// Only describe the effect.
    #[serde(default)]
    pub dry_run: bool,
}

/// The operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum AdminAction {
    /// Makes another node the leader. Runs on the leader.
    Transfer {
        /// The new leader; by default the voter with the longest log.
        to: Option<String>,
    },
    /// Gives a configured node its copies and its vote, for the first time or after it was drained or removed. Runs
    /// on the leader.
    AddNode {
        /// The node.
        node: String,
    },
    /// Moves a node's copies to others, then removes its vote and its slot. Runs on the leader.
    RemoveNode {
        /// The node.
        node: String,
    },
    /// Moves a node's copies to others, for example before it is stopped for long. It keeps its vote. Runs on the
    /// leader.
    Drain {
        /// The node.
        node: String,
    },
    /// Founds a cluster without the configured nodes that never answered, or without their kept data. Runs on a process
    /// that knows no cluster, or on the first leader.
    InitForce {
        /// The missing nodes; all others must be up.
        without: Vec<String>,
    },
    /// Continues without a lost majority, in a new generation. Runs on any survivor.
    UnsafeRecover,
    /// Resets lost partitions, which have no copy left, or founds a cluster with incomplete kept data. Runs on the
    /// leader.
    AcceptLoss,
    /// Ends an upgrade: the new release's changes take effect, and the previous release can't return. Runs on the
    /// leader.
    FinishUpgrade,
    /// Deletes the kept files that a node has set aside. Runs on that node.
    DeleteSetAside,
}

/// The report on an operation, or its plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminReport {
    /// The steps, a sentence each.
    pub steps: Vec<String>,
    /// The state of the partitions after a forced recovery.
    pub recovered: Option<Recovered>,
}

/// The data that would be lost if a node ended now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastCopies {
    /// Partitions without a copy on any other remaining node.
    pub partitions: u32,
    /// Their keys.
    pub keys: u64,
    /// The bytes of these keys and values.
    pub bytes: u64,
    /// Whether other nodes can get copies.
    pub prospect: Prospect,
}

/// What will happen to the last copies of a stopping node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Prospect {
    /// Other nodes are getting copies.
    Copied,
    /// No other node can take copies at the moment.
    #[default]
    NoTarget,
    /// Every node is stopping.
    AllStop,
}

/// The state of the partitions after a forced recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The number of partitions with a surviving copy that is known to be in sync: no acknowledged write is missing.
    pub clean: u32,
    /// Partitions whose surviving copy is outdated, or may be: acknowledged writes may be missing.
    pub lossy: Vec<u16>,
    /// Partitions without a surviving copy.
    pub lost: Vec<u16>,
}
