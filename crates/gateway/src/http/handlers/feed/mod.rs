//! The feed of changes over HTTP. `events` produces a client's events, and `websocket` or `sse` (server-sent events)
//! sends them.

mod events;
mod hidden;
pub(crate) mod sse;
mod text;
pub(crate) mod websocket;
