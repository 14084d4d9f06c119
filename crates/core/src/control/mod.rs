//! The control state, which says which nodes are up and which copies count, and the leases and gossip around it.
//!
//! The Raft log holds [`Command`]s. All nodes apply them in order and get the same [`ControlState`]: the node in each
//! slot, which nodes are up, and one [`jumpgate_types::base::PartitionRecord`] for each partition. Each node derives
//! the new primaries by itself. So one entry is enough for a dead node, however many partitions it led.
//!
//! | file | has |
//! |---|---|
//! | `command` | [`Command`], [`Settings`], [`Roster`]: the leader proposes commands, and all nodes apply them |
//! | `state` | [`ControlState`]: the effects of commands, the partition table, the choice of primaries |
//! | `lease` | [`LeaseGranter`] on the leader, [`LeaseHolder`] on every node: read leases |
//! | `promise` | [`Promise`], [`Electorate`]: what lets a majority of the nodes found the next cluster |
//! | `force` | [`Force`]: the last founding that an operator has forced |
//! | `last_sets` | [`LastSets`]: which nodes' files may continue each partition |
//! | `releases` | which release each node runs |
//! | `gossip` | [`GossipView`]: the reports about themselves that nodes pass around |
//!
//! Consensus is in `raft`, and the beginning of a cluster in `recovery`. `node::member` connects the parts.

mod command;
mod force;
mod gossip;
mod last_sets;
mod lease;
mod promise;
mod releases;
mod state;

pub use command::{Command, Origin, Recovery, Restoration, Revival, Roster, Settings, Source};
pub use force::Force;
pub use gossip::{
    FillingReport, Fullness, FullnessReport, GOSSIP_BYTES_MAX, GOSSIP_EVERY, GossipEntry, GossipView, HeldBackReport,
    NodeKind, PeerReport,
};
pub(crate) use last_sets::first_after_loss;
pub use last_sets::{JournalProgress, LastSets, Point, TakenCopy};
pub use lease::{LeaseGrant, LeaseGranter, LeaseHolder, LeaseRequest};
pub use promise::{Electorate, Promise};
pub(crate) use releases::Releases;
pub(crate) use state::is_settled;
pub(crate) use state::revivals_between;
pub use state::{ControlState, NodeEntry, Revived};
