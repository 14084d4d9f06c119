//! The feed of changes: the same `events` over a `websocket` or as server-sent events (`sse`).

mod events;
mod hidden;
pub(crate) mod sse;
mod text;
pub(crate) mod websocket;
