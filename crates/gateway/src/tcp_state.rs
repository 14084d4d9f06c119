//! What the kernel knows of a TCP connection, from Linux's `TCP_INFO` and `SIOCOUTQ`.
//!
//! On a Unix socket, bytes count as acknowledged once the client has read them.

#![allow(unsafe_code, reason = "no safe wrapper takes a TCP_INFO that is shorter than expected")]

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Once;

use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::shared::tls::Socket;

/// The address that stands for the clients of a Unix socket. No TCP connection has the port 0.
pub(crate) const UNIX_PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// The places of fields in `struct tcp_info`, in bytes. Every kernel since 4.1 has them all.
const STATE: usize = 0;
const PROBES: usize = 3;
const BACKOFF: usize = 4;
const BYTES_ACKED: usize = 120;
const INFO_BYTES: usize = BYTES_ACKED + size_of::<u64>();
const ESTABLISHED: u8 = 1;
const CLOSE: u8 = 7;

/// The state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TcpState {
    /// The client hasn't closed its side. A close shows here even if bytes before it are still unread.
    pub(crate) is_open: bool,
    /// The connection was reset, or has timed out.
    pub(crate) is_broken: bool,
    /// The client's side has left a keep-alive probe unanswered until the next one.
    pub(crate) is_silent: bool,
    /// A retransmission went unanswered, and the kernel is backing off exponentially.
    pub is_backing_off: bool,
    /// The bytes that the client's side has acknowledged; `None` where the kernel doesn't tell.
    pub(crate) acknowledged: Option<u64>,
}

impl TcpState {
    /// The state of `stream`.
    #[must_use]
    pub fn of(stream: &TcpStream) -> Self {
        Self::of_descriptor(stream.as_raw_fd(), || stream.peer_addr().is_err())
    }

    pub(crate) fn of_socket(socket: &Socket) -> Self {
        let state = Self::of(stream_of(socket));
        if state.acknowledged.is_none() && !is_unix_socket(socket) {
            warn_of_ignorance();
        }
        state
    }

    /// Like [`Self::of`], for a caller that can't borrow the stream. `has_no_peer` is the fallback if the kernel
    /// reports nothing.
    pub(crate) fn of_descriptor(descriptor: RawFd, has_no_peer: impl FnOnce() -> bool) -> Self {
        let (mut info, mut length) = ([0_u8; INFO_BYTES], INFO_BYTES as libc::socklen_t);
        // SAFETY: the kernel writes at most `length` bytes to `info`.
        let result = unsafe {
            libc::getsockopt(descriptor, libc::IPPROTO_TCP, libc::TCP_INFO, info.as_mut_ptr().cast(), &mut length)
        };
        if result != 0 && is_unix(descriptor) {
            let events = events_of(descriptor);
            let (is_open, is_broken) = (events == 0, events & (libc::POLLHUP | libc::POLLERR) != 0);
            return Self { is_open, is_broken, is_silent: false, is_backing_off: false, acknowledged: None };
        }
        let told = if result == 0 { &info[..INFO_BYTES.min(length as usize)] } else { &[] };
        Self::parse(told, has_no_peer)
    }

    /// Emulators and sandboxes tell only the beginning of `info`, or nothing.
    fn parse(info: &[u8], has_no_peer: impl FnOnce() -> bool) -> Self {
        let state = info.get(STATE).copied().filter(|state| *state != 0);
        let state = state.unwrap_or_else(|| if has_no_peer() { CLOSE } else { ESTABLISHED });
        let acknowledged = info.get(BYTES_ACKED..).and_then(|bytes| bytes.first_chunk()).copied();
        Self {
            is_open: state == ESTABLISHED,
            is_broken: state == CLOSE,
            is_silent: info.get(PROBES).is_some_and(|probes| *probes >= 2),
            is_backing_off: info.get(BACKOFF).is_some_and(|backoff| *backoff > 0),
            acknowledged: acknowledged.map(u64::from_ne_bytes),
        }
    }
}

/// The bytes that were written to `socket` and aren't acknowledged, also after a reset. Where the kernel doesn't tell, all
/// count as acknowledged unless the connection is broken.
pub(crate) fn unacknowledged(socket: &Socket) -> u64 {
    let (stream, mut bytes): (_, libc::c_int) = (stream_of(socket), 0);
    // SAFETY: the descriptor is open, and this request writes one `int`.
    if unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &mut bytes) } == 0 {
        return bytes.unsigned_abs().into();
    }
    warn_of_ignorance();
    stream.peer_addr().is_err().into()
}

/// Whether `socket` is a Unix socket whose client has closed it with unread bytes. The kernel then drops these, so that they
/// look acknowledged. The next read reports the reset, and after that this is false again.
pub(crate) fn has_dropped_bytes(socket: &Socket) -> bool {
    events_of(stream_of(socket).as_raw_fd()) & libc::POLLERR != 0
}

pub(crate) fn is_unix_socket(socket: &Socket) -> bool {
    is_unix(stream_of(socket).as_raw_fd())
}

fn is_unix(descriptor: RawFd) -> bool {
    let (mut domain, mut length): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
    // SAFETY: the kernel writes at most `length` bytes to `domain`.
    unsafe { libc::getsockopt(descriptor, libc::SOL_SOCKET, libc::SO_DOMAIN, (&raw mut domain).cast(), &mut length) };
    domain == libc::AF_UNIX
}

/// The events that say that the other side has closed, or that an error waits.
fn events_of(descriptor: RawFd) -> libc::c_short {
    let mut asked = libc::pollfd { fd: descriptor, events: libc::POLLRDHUP, revents: 0 };
    // SAFETY: the kernel reads and writes one `pollfd`.
    unsafe { libc::poll(&mut asked, 1, 0) };
    asked.revents
}

pub(crate) fn stream_of(socket: &Socket) -> &TcpStream {
    match socket {
        Either::Left(stream) => stream,
        Either::Right(secured) => secured.get_ref().0,
    }
}

fn warn_of_ignorance() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        tracing::warn!(
            "this system doesn't tell what a client has acknowledged, as under emulators and sandboxes: if a connection breaks, \
             the job that BLPOP, BRPOP or BLMPOP has popped for it may be lost, or delivered twice"
        );
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_tcp_info_tells_what_it_has() {
        let mut info = [0; INFO_BYTES];
        (info[STATE], info[PROBES]) = (ESTABLISHED, 2);
        info[BYTES_ACKED..].copy_from_slice(&77_u64.to_ne_bytes());
        let whole = TcpState {
            is_open: true,
            is_broken: false,
            is_silent: true,
            is_backing_off: false,
            acknowledged: Some(77),
        };
        assert_eq!(TcpState::parse(&info, || true), whole);
        for length in PROBES + 1..INFO_BYTES {
            assert_eq!(TcpState::parse(&info[..length], || true), TcpState { acknowledged: None, ..whole });
        }
        let broken =
            TcpState { is_open: false, is_broken: true, is_silent: false, is_backing_off: false, acknowledged: None };
        assert_eq!(TcpState::parse(&[], || true), broken);
        assert_eq!(TcpState::parse(&[], || false), TcpState { is_open: true, is_broken: false, ..broken });
    }
}
