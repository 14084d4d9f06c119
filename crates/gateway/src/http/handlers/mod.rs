//! The handlers. Each translates the requests of a route for [`crate::service::Core`], and translates the answers back.
//!
//! | route | handler |
//! |---|---|
//! | `/v1/kv/{key}` | `kv`, and `patch` for PATCH |
//! | `/v1/kv` | `list`, and `delete_prefix` for DELETE |
//! | `/v1/search` | `search` |
//! | `/v1/members/{key}`, `/v1/restore`, `/v1/merge` | `members`, `restore` |
//! | `/v1/strings/…` | `strings`, and `restore` for parts |
//! | `/v1/cluster/memory` | `memory_use` |
//! | `/v1/cluster/clients`, `/v1/cluster/queues` | `clients`, `queues`, through `local` |
//! | `/v1/usage`, `/v1/busiest` | `key_usage` |
//! | `/v1/cluster/settings`, `/v1/admin/reload` | `settings` |
//! | `/v1/held` | `held` |
//! | `/v1/db/{n}/follow` | `follow` |
//! | `/v1/functions` | `functions` |
//! | `/v1/backup/…` | `backup` |
//! | `/v1/batch` | `batch` |
//! | `/v1/redis`, `/v1/redis/pipeline`, `/v1/redis/multi-exec` | `redis_commands` |
//! | `/v1/files/{path}` | `files` |
//! | `/v1/feed`, `/v1/feed/sse` | `feed` |
//! | `/v1/admin/…` | `admin`; `relay` passes a request to the leader's gateway |
//! | the cluster's state, health checks, metrics | `local`, with `database_metrics` |
//! | `/openapi.json` | `openapi`, through `local` |
//! | `/` | `dashboard`, through `local` |
//!
//! `file_guard` keeps the writes of `kv`, `patch` and `batch` from destroying files.
//!
//! The routes of keys, batches and the feed are also below `/v1/db/{n}` and `/v1/binary`: see [`jumpgate_types::api::Scope`].

pub(super) mod admin;
pub(super) mod backup;
pub(super) mod batch;
mod clients;
mod dashboard;
mod database_metrics;
pub(super) mod delete_prefix;
pub(super) mod feed;
mod file_guard;
pub(super) mod files;
pub(super) mod follow;
pub(super) mod functions;
pub(super) mod held;
pub(super) mod key_usage;
pub(super) mod kv;
pub(super) mod list;
pub(super) mod local;
pub(super) mod members;
pub(super) mod memory_use;
mod openapi;
mod patch;
pub(super) mod queues;
pub(super) mod redis_commands;
mod relay;
pub(super) mod restore;
pub(super) mod search;
pub(super) mod settings;
pub(super) mod strings;
