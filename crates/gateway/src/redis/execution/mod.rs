//! Runs parsed commands, and returns their replies. This module knows no socket or session.
//!
//! ```text
//! commands of one read ─▶ group ─┬─▶ single_lane, if they share a database or hash slot ─┬─▶ runs at the primaries
//! any other ─▶ dispatch, multi ──┼─▶ pipeline, with a lane for each hash slot ───────────┘
//!                                └─▶ gateway_execution, if no primary can run them ─▶ reads and conditional writes
//! ```
//!
//! | file | job |
//! |---|---|
//! | `executor` | the state that commands use: of one client, and of all clients |
//! | `group` | takes the commands that have arrived together, and chooses their path |
//! | `single_lane` | sends the requests of commands that share a lane: the usual case |
//! | `pipeline` | sorts other commands into lanes, and sends the requests of many lanes at once |
//! | `patience` | how long commands wait for the cluster |
//! | `gateway_execution` | executes in the gateway what no primary can run, such as `COPY` between hash slots |
//! | `dispatch` | commands outside of groups; answers `PING`, `TIME`, `WAIT` and the like itself |
//! | `blocking` | the requests of blocking commands |
//! | `client_commands` | `CLIENT LIST`, `KILL` and `UNBLOCK`, and `SLOWLOG`, at this node or at all |
//! | `node_answers` | answers other nodes about this one's clients and scripts |
//! | `settlements` | confirms held jobs, or puts them back |
//! | `multi` | `WATCH`, and whether and how `EXEC` is atomic |
//! | `scripts`, `local_draft` | known scripts and `SCRIPT`; steps that the gateway executes itself |
//! | `functions` | `FUNCTION`, and the libraries for `FCALL` |
//! | `listing`, `cursors` | commands on all keys of the main key space, and the cursors of `SCAN` |
//! | `persistence` | the commands about the data on disk |
//! | `info`, `config`, `describe` | `INFO`, `CONFIG` and `COMMAND` |
//! | `statistics` | the counters of `INFO`, since `CONFIG RESETSTAT` |
//! | `counter_samples` | the recent past of counters, for the rates of `INFO` |
//! | `cluster` | the map of hash slots for clients of Redis Cluster |
//! | `command_charge` | the memory of the values and answers that commands build |
//! | `unread_replies` | the memory of replies that the client hasn't read yet |
//! | `window` | limits how much of all clients' pipelines is under way |
//! | `time_slice` | shares a worker thread among pipelines |
//! | `long_work` | moves commands and replies with very many parts off the worker thread |

mod blocking;
mod client_commands;
mod cluster;
mod command_charge;
mod config;
mod counter_samples;
mod cursors;
mod describe;
mod dispatch;
mod executor;
mod functions;
mod gateway_execution;
mod group;
mod info;
mod listing;
mod local_draft;
mod long_work;
mod multi;
mod node_answers;
mod patience;
pub(super) mod persistence;
mod pipeline;
mod scripts;
mod settlements;
mod single_lane;
mod statistics;
mod time_slice;
mod unread_replies;
mod window;

pub(super) use blocking::Registration;
pub(super) use cluster::{disabled, id as node_id, is_cut_off, loading};
pub(super) use command_charge::{CommandCharge, Refusal};
pub(super) use dispatch::{can_name_author, not_in_transaction};
pub(super) use executor::Executor;
pub(crate) use executor::ServerState;
pub(super) use group::{Answered, GROUP_BYTES_MAX, GROUP_PARTS_MAX, Group};
pub(super) use jumpgate_commands::connection::REDIS_VERSION;
use jumpgate_types::redis::{ErrorCode, Failure};
pub(super) use long_work::count_items;
pub(super) use pipeline::ask_committed;
pub(super) use settlements::Settlements;
pub(super) use time_slice::TimeSlice;
pub(super) use unread_replies::UnreadReplies;
pub(super) use window::WindowPlace;

const NOT_TRIED: &str = "the commands before this one got no answer in time";

/// The error for a command that wasn't begun, because those before it have timed out.
pub(super) fn not_tried() -> Failure {
    Failure::new(ErrorCode::Unavailable, NOT_TRIED)
}

/// The error of a node without a quorum, for a command that it could only answer from a state that may be old.
pub(super) fn no_quorum() -> Failure {
    Failure::new(ErrorCode::Unavailable, "this node has no quorum")
}
