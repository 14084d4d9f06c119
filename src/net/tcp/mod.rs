//! The stream plane over TCP: one connection for each direction between two nodes. [`crate::net::stream`] describes
//! the stream plane.
//!
//! | file | what it holds |
//! |---|---|
//! | `proof` | the handshake before the first frame, if there are secrets |
//! | `dialer` | [`run_writer`]: connects and writes frames |
//! | `listener` | [`run_listener`]: accepts connections |
//!
//! With secrets, a connection begins with a handshake ([`jumpgate_types::codec::handshake`]) in which both ends prove
//! that they hold a secret, and every frame carries an authentication code. An unauthenticated connection costs a
//! socket and a task of a few kilobytes. It gets no answer without a secret, and never takes the place of an
//! authenticated one. After a change of secrets, a writer whose secret no longer signs finishes its frames and
//! reconnects. A connection whose secret is no longer valid is closed by the end that notices first.

mod dialer;
mod listener;
mod proof;
mod writer;

#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

pub use dialer::run_writer;
#[doc(hidden)]
pub use listener::Listener as Door;
pub use listener::{Listener, run_listener};
pub use proof::Secrets;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Keepalive for peers that vanished without closing: idle time, interval and number of unanswered probes. The pulse
/// plane notices relevant failures much earlier.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_RETRIES: u32 = 3;
/// How long written bytes may stay unacknowledged before the connection is closed (RFC 5482).
const USER_TIMEOUT: Duration = Duration::from_secs(8);

/// Sets the socket options for both ends.
fn tune(stream: &TcpStream) -> io::Result<()> {
    // A frame is written whole, so waiting for more data would only delay it.
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES))?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    Ok(())
}
