//! jumpgate: a distributed in-memory key-value datastore.
//!
//! A few servers share the data, and clients see one store, whichever server they ask. A write is acknowledged when
//! every in-sync copy has it. Reads see all acknowledged writes. With the default number of copies, half of the servers
//! (rounded down) can fail at once without losing a stored value. The data lives in memory.
//!
//! # Use it from Rust
//!
//! ```no_run
//! use jumpgate::api::{Consistency, Key};
//! use jumpgate::client::{Client, PutOptions};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! // Any gateways of the cluster; these are the first two of `jumpgate dev`.
//! let client = Client::new(vec!["http://127.0.0.1:7401".into(), "http://127.0.0.1:7402".into()])?;
//! let key: Key = "greeting".parse()?;
//! let written = client.put(&key, "hello".into(), &PutOptions::default()).await?;
//! let value = client.get(&key, Consistency::Linearizable).await?.expect("it was just written");
//! assert_eq!((&value.bytes[..], value.version), (&b"hello"[..], written.version));
//! # Ok(())
//! # }
//! ```
//!
//! Programs need only [`client`] and [`api`], which keep working from release to release. All other modules are
//! internal.
//!
//! # What is promised
//!
//! - An acknowledged write is on every in-sync copy, and on at least `min_copies` nodes. It stays until it is replaced,
//!   deleted, expired or evicted, unless more nodes fail at once than there are backups.
//! - Reads are linearizable, unless they ask for `consistency=stale`. Without a majority of the nodes, surviving copies
//!   answer reads and mark them as degraded.
//! - A failed write says whether it happened: `definite` (it did not and never will) or `unknown`.
//! - Versions of a key rise strictly. Equal versions mean equal bytes.
//! - Viewers of the feed get every change, those of one key in order. If changes are missing, the feed says so and
//!   sends all current values. After a reconnect, a change may come twice.
//! - No client request makes a node panic or allocate without a limit.
//!
//! By default, no read or write waits for a disk. A restarted node is empty, and the others fill it. If all nodes stop,
//! the data is gone, unless one of these settings names a folder:
//! - With `[cluster] keep`, nodes save their data when all of them are stopped in an orderly way.
//! - With `[cluster] journal`, nodes also append their writes to a journal in the background. If all nodes die at once,
//!   the cluster restarts from the journals, and loses only the last writes, which had not reached a disk: a second
//!   or two.
//!
//! # How it works
//!
//! `docs/internals/architecture.md` follows a write and a read through the files, and says how a dead primary is replaced.
//! `docs/internals/protocol.md` has the rules and their reasons. In short:
//!
//! 1. A hash assigns each key to a partition. Each partition has a primary, which orders its writes, and backups.
//! 2. A small Raft log decides which nodes are up, and the primary and the in-sync set of each partition
//!    ([`jumpgate_types::base::PartitionRecord`]). It needs a majority of the nodes and holds no user data.
//! 3. A write is committed when *every* copy in the in-sync set has it. So any of them can take over.
//!
//! ```text
//! client ──PUT──▶ gateway ──▶ service::Core ──▶ runtime::Engine ──▶ node::ShardCore ──▶ replica::Replica ──▶ backups
//! client ◀────────────────────── answer, once every in-sync copy has confirmed the write ◀─────────────────── Ack
//! ```
//!
//! The placement of a key can be computed:
//!
//! ```
//! use jumpgate_core::placement::{KeyPlaces, owners};
//! use jumpgate_types::base::{KeyHash, Options, SlotSet};
//!
//! // All keys with the same {tag} are in one partition.
//! let places = KeyPlaces::new(KeyHash::Crc16, 4096);
//! let partition = places.partition_of(b"user:{42}:name");
//! assert_eq!(partition, places.partition_of(b"user:{42}:mail"));
//! // Five nodes, so three copies: any two nodes can fail at once.
//! let owners = owners(partition, SlotSet::first(5), Options::replicas_auto(5));
//! assert_eq!(owners.len(), 3);
//! ```
//!
//! # Crates and modules
//!
//! | crate | contents |
//! |---|---|
//! | [`jumpgate_types`] | ids, wire formats; requests, answers and errors ([`api`]) |
//! | `jumpgate_collections` | hashes, lists, sets, sorted sets and streams; no I/O |
//! | `jumpgate_lua` | the interpreter of Redis' Lua scripts |
//! | `jumpgate_commands` | Redis' commands and replies; no I/O |
//! | `jumpgate_requests` | how a gateway orders and retries its requests; no I/O |
//! | `jumpgate_rdb`, `jumpgate_backup` | the formats of RDB files and of backups |
//! | [`jumpgate_core`] | consensus, placement, the table, replication, a node's decisions; no I/O |
//! | `jumpgate_sim` | the simulator |
//! | [`jumpgate_gateway`] | HTTP, WebSocket, Redis and FTP |
//! | [`jumpgate_client`] | the Rust client ([`client`]) |
//! | [`jumpgate_tools`] | the commands that talk to a running cluster: keys, operations, import, export, bench, drill |
//!
//! This crate is the program:
//!
//! | module | contents |
//! |---|---|
//! | [`cli`], [`config`] | the command line; `cluster.toml` |
//! | [`server`] | builds a node from a configuration |
//! | [`runtime`] | runs the core on threads, with the clock |
//! | [`net`] | sockets between nodes: UDP, TCP and QUIC |
//! | [`logging`] | the log |
//!
//! To change the code, see `CONTRIBUTING.md`.

#[cfg(feature = "mimalloc")]
pub mod allocator;
pub mod cli;
pub mod config;
pub mod logging;
pub mod net;
mod released;
pub mod runtime;
pub mod server;

#[doc(inline)]
pub use jumpgate_client::{api, client};
#[doc(hidden)]
pub use jumpgate_tools::harness;

#[doc(hidden)]
pub use self::released::*;
