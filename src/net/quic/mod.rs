//! The stream plane over QUIC with mutual TLS 1.3, for untrusted networks: data is encrypted, and each node proves
//! its identity. [`crate::net::stream`] describes the stream plane.
//!
//! | file | what it holds |
//! |---|---|
//! | `identity` | [`Identity`]: a node's certificate, key and authority; verifies peers' certificates |
//! | `handshake` | the TLS and QUIC configuration of both ends |
//! | `dialer` | [`run_writer`]: connects and writes frames |
//! | `listener` | [`run_listener`]: accepts connections |
//! | `reverify` | verifies the certificates of open connections again |
//!
//! As over TCP, a connection carries frames in one direction. The dialer opens two streams: first one for urgent
//! priorities, then one for bulk data when there is any ([`jumpgate_types::base::Priority`]). TLS protects the frames,
//! so they carry no authentication code of their own:
//!
//! ```text
//! dialer                                                          listener
//!   │ TLS: the listener's certificate is valid, of the authority, and names the dialed node
//!   │ TLS: the dialer's certificate is valid, of the authority, and names a configured node
//!   │ ◀── welcome, on a stream of its own: the certificate was accepted; which slot dialed which
//!   │ frames, each from the slot that the certificate names ──────▶ │
//! ```
//!
//! The dialer completes the TLS handshake before the listener has seen its certificate. So the dialer writes nothing
//! until the welcome arrives. Otherwise messages could be lost to a connection that is then refused.
//!
//! | offset | bytes | field of the welcome |
//! |---|---|---|
//! | 0 | 4 | magic, `jgsw` |
//! | 4 | 1 | version of the format, 1 |
//! | 5 | 1 | slot that was dialed |
//! | 6 | 1 | slot that dialed |
//! | 7 | 1 | reserved, 0 |
//!
//! Certificates are checked again every few seconds and after each reload. A connection whose peer's certificate has
//! expired or lost its authority is closed. A writer whose own certificate was renewed finishes its frames and
//! reconnects.
//!
//! These features of QUIC are disabled: 0-RTT and resumption (a resumed connection shows no certificate), datagrams,
//! migration (a node with a new address reconnects), and unneeded streams.
//!
//! A killed node can't close its connections, and unlike with TCP its kernel doesn't reset them. A restarted listener
//! answers packets for its earlier process with stateless resets. The dialer accepts them, because both processes
//! derive the tokens of these resets from the node's key.

mod dialer;
mod handshake;
mod identity;
mod listener;
mod reverify;

#[cfg(test)]
pub(in crate::net) mod testing;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use dialer::run_writer;
pub use identity::{Identity, IdentityError, IdentityFile, Pems};
#[doc(hidden)]
pub use listener::Listener as Door;
pub use listener::{Listener, run_listener};
use tokio::sync::watch;

/// The node's current certificate and authority.
pub type Identities = watch::Receiver<Arc<Identity>>;

/// The protocol name (ALPN).
const PROTOCOL: &[u8] = b"jumpgate-stream/1";

/// The close code of a connection that ends normally.
const CODE_DONE: quinn::VarInt = quinn::VarInt::from_u32(0);
/// The close code of a refused connection, sent with the reason.
const CODE_REFUSED: quinn::VarInt = quinn::VarInt::from_u32(1);
