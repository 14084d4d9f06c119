//! The state machines of one node, and how they fit together.
//!
//! ```text
//!  datagrams ─────────▶ ControlCore ── View, Lease ──▶ ShardCore 0 … S−1 ◀──── requests of clients
//!  control messages ──▶  (1 a node)  ◀── proposals ──  (partition mod S)  ◀──── messages about partitions
//! ```
//!
//! The [`ControlCore`] does consensus, membership, failure detection and leases. A [`ShardCore`] answers requests:
//! routing, replication, listings, the feed. Both are pure: they take inputs with the time and return outputs. They
//! share only messages, so a runtime may run each in its own thread. [`Node`] runs all of them in one.
//!
//! | file | has |
//! |---|---|
//! | `control_core` | [`ControlCore`]: checks incoming messages, looks for a cluster, reports the status, decides how the process ends, and runs [`crate::recovery`] |
//! | `member` | the part of a process that belongs to a cluster: Raft, leases, operators' requests, stopping, recovery |
//! | `supervisor` | the leader's duties: declaring nodes down and up, letting processes in and out, upgrades |
//! | `health` | whether a node is healthy, and why not; timeouts that adapt to slow machines |
//! | `shard` | [`ShardCore`]: requests, replicas, listings |
//! | `feed` | the change feed between nodes |
//! | `assembly` | [`Node`]: the control core and the shards in one thread; [`Destination`]: which of them gets a message |
//! | `message`, `message_bytes`, `effect_bytes`, `long_messages` | all messages between nodes; the encoding of the frequent ones; which ones travel in fragments |
//! | `faults` | when the node last saw a fault, which decides whether its gateway confirms popped jobs or puts them back |
//! | `view`, `load`, `event` | the cluster's state for the shards ([`View`]); the shards' memory use for the control core ([`Load`]); events for the log |
//! | `control_output` | [`ControlOutput`]: what the control core asks its runtime to send, show or answer |
//! | `datagrams` | the numbering of sent datagrams, and the refusal of replayed ones |
//! | `layout_reports` | which zones and chosen primaries the nodes' files agree on |
//! | `memory_limit` | how much data a node may hold |
//! | `room` | how much memory the process of each node has left below the limit of its container or machine |
//!
//! Sockets, threads and clocks are in the crate `jumpgate`, JSON and HTTP in `jumpgate_gateway`.

mod assembly;
mod control_core;
mod control_output;
mod datagrams;
mod effect_bytes;
mod event;
mod faults;
mod feed;
mod health;
mod layout_reports;
mod load;
mod long_messages;
mod member;
mod memory_limit;
pub mod message;
mod message_bytes;
mod room;
mod shard;
mod supervisor;
mod view;

pub use assembly::{Destination, Node, NodeOutput};
pub use control_core::ControlCore;
pub use control_output::ControlOutput;
pub use event::ControlEvent;
pub use health::adaptive_timeouts::{Cause, Need};
pub use health::measurements::Report;
pub use layout_reports::LayoutReport;
pub use load::{FillingLoad, Load, Shortage};
pub use long_messages::LongMessage;
#[cfg(any(test, feature = "sim"))]
pub use member::validation::ABOVE_LEVEL;
pub use room::{Resident, RoomReport, Rooms, SpareMemory};
pub use shard::{
    COMMAND_TIME_MAX, HOLD_WORK_MAX, Path, ScriptEnd, ShardCore, ShardOutput, ShortInterpreter, Submitted, Turn, TurnId,
};
pub use view::{Clocks, View};

pub use crate::recovery::founding::KeptEvent;
pub use crate::recovery::{Ending, HostAction, JournalEvent, Readers};
