//! What the Raft log decides, and the steps before a decision.
//!
//! The log holds [`Command`]s. All nodes apply them in order and get the same [`ControlState`]: the node in each slot,
//! which nodes are up, and one [`jumpgate_types::base::PartitionRecord`] for each partition. Each node derives the new primaries
//! by itself. So one entry is enough for a dead node, however many partitions it led.
//!
//! | file | has | used by |
//! |---|---|---|
//! | `command` | [`Command`], [`Settings`], [`Roster`] | the leader proposes, all apply |
//! | `state` | [`ControlState`]: effects of commands, partition table, choice of primaries | all |
//! | `lease` | [`LeaseGranter`], [`LeaseHolder`]: read leases | the leader; all |
//! | `gossip` | [`GossipView`]: what nodes tell each other about all nodes | all |
//!
//! Consensus is in `raft`. `node::control_core` connects the parts.

mod command;
mod gossip;
mod lease;
mod state;

pub use command::{Command, Origin, Recovery, Restoration, Roster, Settings};
pub use gossip::{
    FillingReport, Fullness, FullnessReport, GOSSIP_BYTES_MAX, GOSSIP_EVERY, GossipEntry, GossipView, HeldBackReport,
    NodeKind, PeerReport,
};
pub use lease::{LeaseGrant, LeaseGranter, LeaseHolder, LeaseRequest};
pub(crate) use state::is_settled;
pub use state::{ControlState, NodeEntry};
