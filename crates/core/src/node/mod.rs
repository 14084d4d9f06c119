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
//! | `control_core` | [`ControlCore`]: datagrams, the time before a cluster, the status; kept files and the end of the process ([`HostAction`]) |
//! | `member` | a process in a cluster: Raft, leases, operators' requests, stops |
//! | `supervisor` | the leader's duties: deaths, returns, departures, upgrades |
//! | `health` | whether a node is healthy, and why not; times that adapt |
//! | `shard` | [`ShardCore`]: requests, replicas, listings |
//! | `feed` | the change feed between nodes |
//! | `assembly` | [`Node`], [`Destination`]: the wiring |
//! | `message`, `message_bytes`, `long_messages` | what nodes tell each other; the encoding of frequent messages; those that take several frames |
//! | `faults` | when the node last saw a fault, for the jobs that its gateway holds |
//! | `view`, `load`, `event` | what the control core tells the shards ([`View`]), the shards tell it ([`Load`]), and both tell operators |
//! | `control_output` | [`ControlOutput`]: what the control core asks its runtime to send, show or answer |
//! | `datagrams` | the numbering of sent datagrams, and the refusal of replayed ones |
//! | `releases` | which release each node runs |
//! | `room` | how much room the process of each node has below its real limit |
//!
//! Sockets, threads and clocks are in the crate `jumpgate`, JSON and HTTP in `jumpgate_gateway`.

mod assembly;
mod control_core;
mod control_output;
mod datagrams;
mod event;
mod faults;
mod feed;
mod health;
mod load;
mod long_messages;
mod member;
pub mod message;
mod message_bytes;
mod releases;
mod room;
mod shard;
mod supervisor;
mod view;

pub use assembly::{Destination, Node, NodeOutput};
pub use control_core::{ControlCore, Ending, HostAction};
pub use control_output::ControlOutput;
pub use event::ControlEvent;
pub use health::adaptive_timeouts::{Cause, Need};
pub use health::measurements::Report;
pub use load::{FillingLoad, Load, Shortage};
pub use long_messages::LongMessage;
#[cfg(any(test, feature = "sim"))]
pub use member::validation::ABOVE_LEVEL;
pub use room::{Resident, RoomReport, Rooms};
pub use shard::{COMMAND_TIME_MAX, HOLD_WORK_MAX, Path, ShardCore, ShardOutput, Submitted, Turn, TurnId};
pub use view::{Clocks, View};

pub use crate::founding::KeptEvent;
pub use crate::journal::JournalEvent;
