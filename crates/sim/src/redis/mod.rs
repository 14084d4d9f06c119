//! Redis clients, and the checks of their replies.
//!
//! ```text
//! workload ─▶ clients ─▶ Lane ─▶ nodes ─▶ turns, scripts
//!                │                 │ committed effects
//!                ▼                 ▼
//!             ledger ◀────────── commits
//!                └─▶ model
//! ```
//!
//! | file | has |
//! |---|---|
//! | `workload` | the keys, and the commands that clients draw |
//! | `clients` | connections, which use the gateway's own [`Lane`](jumpgate_requests::lane::Lane) |
//! | `plain` | steps that are sent as the operations of HTTP |
//! | `direct_reads` | `GET` and `MGET` straight from a primary's table |
//! | `scripts` | programs in place of Lua |
//! | `turns` | the thread that executes a turn, while time passes and faults happen |
//! | `commits` | the committed effects of a partition, in their order |
//! | `ledger` | the clients' requests and answers, and every committed state of a key space |
//! | `subscribers` | the subscribing clients of each node, and the messages that they must get |
//! | `caches` | clients that keep what they have read until it is invalidated |
//! | `model`, `members` | a reference model of the commands on keys and on collections |

mod caches;
mod clients;
mod commits;
mod direct_reads;
mod ledger;
mod members;
mod model;
mod plain;
mod scripts;
mod subscribers;
mod turns;
mod workload;

pub(super) use clients::RedisClients;
pub(super) use scripts::ShortPrograms;
pub use scripts::{ScriptBudget, command, script};
pub(super) use turns::{Poison, Turns};
pub(super) use workload::{is_redis_key, spaces};
