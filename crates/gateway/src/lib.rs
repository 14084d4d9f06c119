//! The gateway: serves clients over HTTP, WebSocket, Redis' protocol and FTP.
//!
//! It translates requests into [`jumpgate_types::api::Request`]s, passes them to [`crate::service::Core`], and translates the
//! answers back. The core decides where a key lives and whether a write happened. The gateway limits the size,
//! duration and number of requests.
//!
//! # The path of a request
//!
//! ```text
//! TCP ─▶ listen          connection limit, shutdown
//!        tls             TLS, or plain HTTP on the same port
//!        byte_stream     header, idle and write time-outs; scan refuses ambiguous framing
//!        (hyper)         HTTP/1.1 and HTTP/2
//!        observe         request ids, metrics, the log; cors
//!        request_checks  Host and Origin, then the token
//!        routes          warp filters, the most frequent routes first
//!          kv, list ─▶ api::Request ─▶ service::Core ─▶ api::Response ─▶ HTTP
//!          files    ─▶ files::Upload, files::Download ─▶ many api::Requests while the bytes flow
//!          batch    ─▶ many api::Requests ─▶ service::Core::submit_batch
//!          websocket, sse ─▶ service::Core::subscribe ─▶ one JSON message for each event
//!          admin    ─▶ service::Core::admin, or relay ─▶ the leader's gateway
//!          local    the dashboard, cluster state, health, metrics
//!        problem  every failure, as RFC 9457 problem+json
//! ```
//!
//! | file | what it holds |
//! |---|---|
//! | `options` | [`GatewayOptions`]: limits and time-outs |
//! | `listen` | [`Gateway`]: accepts and serves connections |
//! | `tls` | [`Tls`]: the gateway's certificate |
//! | `byte_stream`, `scan` | time-outs and checks on the byte stream below the HTTP parser |
//! | `unread_answers` | time-out for HTTP/2 answers that the client doesn't read |
//! | `observe` | metrics, request ids and log lines |
//! | `cors` | what pages of the cluster's other nodes may read |
//! | `request_checks`, `hosts` | checks before any route: Host, Origin and the token |
//! | `token_guard` | [`Guard`]: the valid tokens, and the rate limit for unknown ones |
//! | `routes` | the warp filters: which handler answers which path |
//! | `connection`, `shared` | one connection; what all of them share, and how a request reaches the core |
//! | `call` | a request without its body, and what handlers read from it |
//! | `headers`, `clock` | headers of our own; the gateway's clocks |
//! | `request_target` | percent-decoding and query parameters |
//! | `body`, `whole_body` | reads request bodies within limits; notices those that broke off over HTTP/2 |
//! | `compress` | gzip for long answers that the gateway generates |
//! | `conditional`, `entity_tags` | preconditions and ranges of requests; entity tags of answers |
//! | `content` | the headers that describe stored content |
//! | `files` | files and folders; removes abandoned chunks |
//! | `ftp` | FTP, over the same files (feature `ftp`) |
//! | `redis` | Redis' protocol, for programs with a Redis client |
//! | `pages` | memory limit for pages of listings |
//! | `kv`, `change`, `list`, `delete_prefix`, `batch`, `batch_operation`, `atomic_batch`, `local`, `websocket`, `sse`, `admin` | the handlers |
//! | `value_answer`, `write_answer` | answers with a value, and to writes |
//! | `dashboard` | the page at `/` |
//! | `feed_events` | the events for one client of the feed |
//! | `relay` | passes an operator's request to the leader's gateway |
//! | `problem` | failures as HTTP answers |
//!
//! # Invariants
//!
//! - No client can make the gateway buffer more than a limit in [`GatewayOptions`], and every wait has a time-out.
//! - Every failure has a name that programs may compare. A failed write has an outcome: `definite` if it certainly
//!   didn't happen, `unknown` otherwise. A write that the core received and didn't answer is `unknown`.
//! - Only the open paths (health checks, the dashboard, the OpenAPI description) work without a
//!   [`crate::access::Grant`]. A handler touches only keys that the grant allows.
//! - A key is the rest of the raw path, decoded once. No layer normalizes it: `a//b`, `..` and an encoded slash are
//!   ordinary parts of keys.
//!
//! # Not supported
//!
//! Answers with several ranges: the client gets the whole value, as RFC 9110 allows. WebSockets over HTTP/2. CORS for
//! pages outside the cluster.

pub mod access;
mod admin;
mod atomic_batch;
mod batch;
mod batch_operation;
mod body;
mod byte_stream;
mod call;
mod change;
mod clock;
mod compress;
mod conditional;
mod connection;
mod content;
mod cors;
mod dashboard;
mod delete_prefix;
mod entity_tags;
mod feed_events;
pub mod files;
#[cfg(feature = "ftp")]
mod ftp;
mod headers;
mod hosts;
mod http_files;
mod kv;
mod list;
mod listen;
mod local;
mod observe;
mod options;
mod pages;
mod problem;
mod redis;
mod relay;
mod request_checks;
mod request_target;
mod routes;
mod scan;
pub mod service;
mod shared;
mod sse;
pub mod telemetry;
mod tls;
mod token_guard;
mod unread_answers;
mod value_answer;
mod websocket;
mod whole_body;
mod write_answer;

#[cfg(feature = "ftp")]
pub use ftp::{Ftp, FtpOptions};
pub use listen::Gateway;
pub use options::{GatewayOptions, PeerGateway, RedisAddress};
pub use tls::{Tls, TlsError, TlsFile, TlsIdentity, TlsPems};
pub use token_guard::Guard;

pub use crate::access::Refused;

/// Entry points for the fuzz targets in `fuzz/`.
#[cfg(fuzzing)]
pub mod fuzzing {
    /// Whether a stream in pieces of `piece_bytes` passes the check in front of the parser.
    #[must_use]
    pub fn is_unambiguous(stream: &[u8], piece_bytes: usize) -> bool {
        let mut scanner = super::scan::Scanner::new(1024);
        stream.chunks(piece_bytes).all(|piece| scanner.observe(piece).is_ok())
    }

    pub use super::redis::fuzzing::commands;
}
