//! Runs a node's state machines: threads, locks, clocks and queues.
//!
//! ```text
//! thread "pulse"   its own runtime with only the control core: datagrams, timers, control messages
//! first worker     everything else: gateways, streams, and the shards' loop
//! other workers    the connections that the first one has no time for
//!
//!   gateway ─submit─▶ lock shard ─▶ answered at once, or noted in a batch ─▶ unlock
//!   the shards' loop ▶ lock shard ─▶ the writes of all these clients into the peers' queues ─▶ unlock ─▶ flush the queues
//!   stream  ─frame──▶ decode, group by shard, lock each shard once ─▶ outputs into the peers' queues ─▶ unlock ─▶ flush
//! ```
//!
//! Shards are behind locks, not tasks. So a read from a local primary is answered in the gateway's own task. A lock
//! is held for one input, or for the messages of one frame, and never across an await. Messages to a peer are queued
//! under the shard's lock, to keep their order. The peer's queue has its own lock, which is taken last.
//!
//! Scripts and long commands run on threads of their own, and lock a shard only for each key that they read.
//!
//! The control core has its own thread, "pulse", so a vote or a heartbeat never waits for large data or for a client.
//!
//! Because of that separate thread, heartbeats would go on even if all other threads hung. A task on the first worker
//! therefore reports every 40 ms that this worker runs and that each shard's lock becomes free. Heartbeats carry the age
//! of that report, and the other nodes treat a node with hung workers as down.
//!
//! Full queues: the control core's inbox and a peer's queue drop messages and count them; consensus and replication
//! send them again. The feed disconnects its slowest client, with a reason.
//!
//! | file | what it holds |
//! |---|---|
//! | `clock` | [`Clock`]: a monotonic clock that includes suspend |
//! | `control_input` | [`ControlInput`]: what other threads send to the control core |
//! | `engine` | [`Engine`]: the shards behind their locks; implements [`jumpgate_gateway::service::Core`] |
//! | `garbage` | the thread that frees what the shards have dropped |
//! | `pool_loan` | how much memory the pool for clients borrows |
//! | `pulse` | the control core's thread |
//! | `sweeps` | the rounds in which threads give freed memory back to the system |
//! | `transport` | [`StreamTransport`], [`PulseTransport`]: the network as the runtime needs it |

mod clock;
mod control_input;
mod engine;
mod garbage;
pub(crate) mod pool_loan;
mod pulse;
pub(crate) mod sweeps;
mod transport;

pub use clock::Clock;
pub(crate) use clock::unix_ms;
pub use control_input::{ControlCounts, ControlInput};
pub use engine::{Engine, EventSink, Host};
pub(crate) use engine::{JournalAlarm, ReplayDefragmenter, ResidentGauge};
pub use pulse::PulseThread;
pub use transport::{PulseTransport, StreamTransport};
