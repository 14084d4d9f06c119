//! The gateway: serves clients over HTTP, WebSocket, Redis' protocol and FTP.
//!
//! It translates requests into [`jumpgate_types::api::Request`]s, passes them to a [`service::Core`], and translates the
//! answers back. The core decides where a key lives and whether a write happened. The gateway limits the size,
//! duration and number of requests. It knows the core only by that trait.
//!
//! ```text
//! Gateway ─┬─▶ http  ─┐
//!          └─▶ redis ─┼─▶ shared, access, files ─▶ service::Core
//! Ftp ───────▶ ftp   ─┘
//! ```
//!
//! | module | what it holds |
//! |---|---|
//! | `listen` | [`Gateway`]: accepts the connections of HTTP and Redis clients |
//! | `http` | HTTP/1.1, HTTP/2 and WebSockets |
//! | `redis` | Redis' protocol, for programs with a Redis client |
//! | `ftp` | FTP, over the same files as HTTP (feature `ftp`) |
//! | `shared` | what the protocols share: [`GatewayOptions`], [`Tls`], [`Guard`], the way to the core |
//! | [`access`] | tokens, roles and permissions |
//! | [`files`] | files of any size, as values of the store |
//! | [`pool`] | the memory budget for connections, requests and replies |
//! | [`service`] | the interface to the core |
//! | [`tcp_state`] | what the kernel knows of a connection |
//! | [`telemetry`] | counters of requests, and Prometheus' text format |
//! | `workers` | the tasks of clients, and how they move between threads |
//! | `released` | earlier names of public methods |
//!
//! # Invariants
//!
//! - No protocol's module uses another's, and `shared` uses none of them.
//! - No client can make the gateway buffer more than the [`pool::Pool`] grants, and every wait has a time-out.
//! - A failed write has an outcome: `definite` if it certainly didn't happen, `unknown` otherwise. A write that the core
//!   received and didn't answer is `unknown`.

pub mod access;
pub mod files;
#[cfg(feature = "ftp")]
mod ftp;
mod http;
mod listen;
pub mod pool;
mod redis;
mod released;
pub mod service;
mod shared;
pub mod tcp_state;
pub mod telemetry;
#[doc(hidden)]
pub mod workers;

pub use access::Refused;
#[cfg(feature = "ftp")]
pub use ftp::{Ftp, FtpOptions};
pub use http::QUEUE_NAME_BYTES_MAX;
pub use listen::{AllListeners, Gateway, Listeners};
#[doc(hidden)]
pub use redis::EventFlags;
pub use shared::client_certificates::ClientAuthority;
pub use shared::guard::Guard;
#[doc(hidden)]
pub use shared::live_settings::{LiveSettings, Steering};
pub use shared::options::{GatewayOptions, Neighbours, PeerGateway, RedisAddress, RedisPatience, ReplicaPort};
#[doc(hidden)]
pub use shared::process::{ProcessOptions, RdbExporter, RdbPiece, RedisProcess, SaveStatus};
pub use shared::subnets::Subnets;
#[doc(hidden)]
pub use shared::synced_core::SyncedCore;
pub use shared::tls::{Tls, TlsError, TlsFile, TlsIdentity, TlsPems};

/// Entry points for the fuzz targets.
#[cfg(fuzzing)]
pub mod fuzzing {
    pub use crate::http::is_unambiguous;
    pub use crate::redis::fuzzing::{commands, json_commands};
}
