//! HTTP/1.1, HTTP/2 and WebSockets.
//!
//! # The path of a request
//!
//! ```text
//! transport ─▶ checks ─▶ routes ─▶ handlers ─▶ service::Core
//!                │                    ├─▶ answers
//!                └────────────────────┴─▶ problem
//! ```
//!
//! | part | what it holds |
//! |---|---|
//! | `transport/` | from the socket to a parsed request: time-outs, framing, metrics and the log |
//! | `checks/` | before any route: `Host`, `Origin` and the token |
//! | `routes` | the warp filters: which handler answers which path |
//! | `handlers/` | one handler for each route |
//! | `request/` | what handlers read from a request: target, preconditions, body |
//! | `answers/` | the answers that handlers build |
//! | `problem` | every failure, as RFC 9457 problem+json |
//! | `connection` | the state of one connection |
//! | `cors` | what pages of other origins may do |
//! | `headers`, `entity_tags`, `paths` | names and values that several parts use |
//!
//! The parts are private, so no other protocol can use them.
//!
//! # Invariants
//!
//! - Every failure has a name that programs may compare.
//! - Only the open paths (health checks, the dashboard, the OpenAPI description) work without a
//!   [`crate::access::Grant`]. A handler touches only keys that the grant allows.
//! - A key is the rest of the raw path, decoded once. No layer normalizes it: `a//b`, `..` and an encoded slash are
//!   ordinary parts of keys.
//!
//! # Not supported
//!
//! Answers with several ranges: the client gets the whole value, as RFC 9110 allows. WebSockets over HTTP/2.

mod answers;
mod checks;
mod connection;
mod cors;
mod entity_tags;
mod handlers;
mod headers;
mod paths;
mod problem;
mod request;
mod routes;
mod transport;

pub use handlers::queues::QUEUE_NAME_BYTES_MAX;
pub(crate) use transport::byte_stream::HEAD_BYTES_MIN;
#[cfg(fuzzing)]
pub use transport::framing::is_unambiguous;
pub(crate) use transport::server::{REFUSAL, Server};
