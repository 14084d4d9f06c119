//! Runs parsed commands, and returns their replies. It knows no socket or session.
//!
//! ```text
//! commands that treat each key alone ─▶ group ─▶ a task for each key ─▶ service::Core
//! an atomic EXEC ─▶ multi ─▶ one task, or transaction ────────────────▶ service::Core
//! any other ─▶ dispatch ─▶ transaction (with script), scan, info or cluster
//! ```
//!
//! | file | job |
//! |---|---|
//! | `executor` | what the commands of a client, and those of all clients, share |
//! | `group` | runs the commands of a pipeline side by side |
//! | `task` | translates commands on one key into requests |
//! | `expiry` | chooses the write that keeps a key's expiry |
//! | `dispatch` | commands outside of groups; answers `PING`, `TIME`, `WAIT` and the like itself |
//! | `multi` | `WATCH`, and whether and how `EXEC` is atomic |
//! | `transaction` | reads several keys, and writes them as one atomic batch |
//! | `script` | Lua |
//! | `scan`, `cursors` | commands on all keys, and where listings continue |
//! | `info`, `config`, `describe` | `INFO`, `CONFIG` and `COMMAND` |
//! | `statistics` | the counters of `INFO`, since `CONFIG RESETSTAT` |
//! | `cluster` | the map of hash slots for clients of Redis Cluster, and redirections |
//! | `budget` | the memory for what commands build |
//! | `time_slice` | shares a worker thread during long work |

mod budget;
mod cluster;
mod config;
mod cursors;
mod describe;
mod dispatch;
mod executor;
mod expiry;
mod group;
mod info;
mod multi;
mod scan;
mod script;
mod statistics;
mod task;
mod time_slice;
mod transaction;

pub(super) use budget::{Charge, Refusal};
pub(super) use cluster::loading;
pub(super) use executor::Executor;
pub(crate) use executor::ServerState;
pub(super) use group::{Group, not_tried};
pub(super) use info::REDIS_VERSION;
pub(super) use time_slice::TimeSlice;
pub(super) use transaction::Watched;
