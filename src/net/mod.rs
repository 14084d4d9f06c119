//! The sockets between nodes. The *pulse plane* carries heartbeats, votes and leases over UDP; the *stream plane*
//! carries all other messages over TCP or QUIC. Incoming data is passed on as bytes or frames, outgoing data comes from
//! queues. This module doesn't interpret messages.
//!
//! | file | what it holds |
//! |---|---|
//! | [`udp`] | [`udp::PulseSocket`]: the pulse plane. It never blocks, and drops what doesn't fit, because pulses repeat |
//! | [`stream`] | the stream plane: a bounded queue and a writer for each peer, a reader for each incoming connection |
//! | [`tcp`] | streams over TCP, authenticated with a shared secret |
//! | [`quic`] | streams over QUIC with mutual TLS |
//! | [`listen`] | binds sockets |
//! | `addresses` | [`Addresses`]: the resolved addresses of all nodes |
//! | `counters` | [`Counters`]: traffic and rejections |
//!
//! Peers' addresses are `host:port`. They are resolved for every new connection, because a node may return with
//! another address under the same name.
//!
//! Invariants:
//! - no input causes a panic or an unbounded allocation;
//! - every queue is bounded, and the code that fills it says what happens when it is full;
//! - no lock is held across an await. The locks in [`stream::Outbox`] and [`Counters`] are never held while another
//!   lock is taken.

mod addresses;
mod counters;
pub mod listen;
pub mod quic;
pub mod stream;
pub mod tcp;
pub mod udp;

pub use addresses::Addresses;
pub use counters::{Counter, Counters};
