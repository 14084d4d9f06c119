//! Binds sockets, with errors that say what to do.
//!
//! The sockets are plain `std` sockets, bound before a runtime exists. So a node reports a port that is in use before
//! it starts anything.

use std::fmt;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use rustix::io::Errno;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

/// The queue of connections that the kernel completes before they are accepted; more than all nodes of a cluster
/// need.
const BACKLOG: i32 = 1024;
/// The receive buffer of the pulse plane: a thousand datagrams, in case its thread is late.
const DATAGRAM_BUFFER_BYTES: usize = 1 << 20;

/// Why a socket could not be bound.
#[derive(Debug)]
pub struct BindError {
    /// The purpose and its setting: `stream of node n1, setting [[node]] stream`.
    pub what: String,
    /// The address `host:port`.
    pub address: String,
    /// The system's error.
    pub source: io::Error,
}

impl fmt::Display for BindError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, address, source } = self;
        let port = address.rsplit_once(':').map_or(address.as_str(), |(_, port)| port);
        match source.kind() {
            io::ErrorKind::AddrInUse => write!(f, "port {port} is taken ({what}, {address})"),
            io::ErrorKind::AddrNotAvailable => {
                write!(f, "{address} is not an address of this machine ({what})")
            }
            io::ErrorKind::PermissionDenied => write!(f, "this user may not listen on port {port} ({what}, {address})"),
            _ => write!(f, "can't listen on {address} ({what}): {source}"),
        }
    }
}

impl std::error::Error for BindError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}

/// Listens on a Unix socket with these permissions. A socket at `path` is replaced if no process listens on it.
///
/// # Errors
/// If the socket can't be made.
pub fn unix(what: &str, path: &Path, mode: Option<u32>) -> Result<UnixListener, BindError> {
    let listen = || {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|metadata| metadata.file_type().is_socket());
        if is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.bind(&SockAddr::unix(path)?)?;
        // No client can connect before `listen`.
        mode.iter().try_for_each(|mode| fs::set_permissions(path, fs::Permissions::from_mode(*mode)))?;
        socket.listen(BACKLOG)?;
        socket.set_nonblocking(true)?;
        io::Result::Ok(socket.into())
    };
    // The messages for the usual kinds of error speak of ports.
    listen().map_err(|error| BindError {
        what: what.to_owned(),
        address: path.display().to_string(),
        source: io::Error::other(error),
    })
}

/// Listens for connections on `address` (`host:port`; 0 for a free port). `what` is the purpose for the error. The
/// listener is non-blocking, as runtimes require.
///
/// # Errors
/// If the address can't be resolved or bound.
pub fn tcp(what: &str, address: &str) -> Result<TcpListener, BindError> {
    bind(what, address, |at| {
        let (socket, at) = socket_for(at, Type::STREAM, Protocol::TCP)?;
        listen_at(socket, at)
    })
}

/// Like [`tcp`], for exactly this address: `[::]` doesn't include those of IPv4.
pub(crate) fn tcp_exactly(at: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(at), Type::STREAM, Some(Protocol::TCP))?;
    if at.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    listen_at(socket, at)
}

fn listen_at(socket: Socket, at: SocketAddr) -> io::Result<TcpListener> {
    // Connections of an earlier process may still be closing on this port. This option doesn't share the port
    // with another listener.
    #[cfg(unix)]
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&at.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Binds `address` (`host:port`; 0 for a free port) for datagrams, otherwise like [`tcp`].
///
/// # Errors
/// If the address can't be resolved or bound.
pub fn udp(what: &str, address: &str) -> Result<UdpSocket, BindError> {
    bind(what, address, |at| {
        let (socket, at) = socket_for(at, Type::DGRAM, Protocol::UDP)?;
        socket.set_nonblocking(true)?;
        // The system may grant less, which only reduces the tolerance for delays.
        let _ = socket.set_recv_buffer_size(DATAGRAM_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(DATAGRAM_BUFFER_BYTES);
        socket.bind(&at.into())?;
        Ok(socket.into())
    })
}

/// Resolves `address` (`host:port`). If none of the results belongs to this machine, returns one of them: other nodes
/// can't reach this node there, except through NAT. Blocks for the lookup.
#[must_use]
pub fn elsewhere(address: &str) -> Option<SocketAddr> {
    let mut foreign = None;
    for at in address.to_socket_addrs().ok()? {
        match UdpSocket::bind((at.ip(), 0)) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => foreign = Some(at),
            // The address belongs to this machine, or the check has failed.
            _ => return None,
        }
    }
    foreign
}

/// A new socket, and the address to bind it to. On a kernel without IPv6, `[::]` means all addresses of IPv4.
fn socket_for(at: SocketAddr, kind: Type, protocol: Protocol) -> io::Result<(Socket, SocketAddr)> {
    match Socket::new(Domain::for_address(at), kind, Some(protocol)) {
        Err(error) if at.ip() == Ipv6Addr::UNSPECIFIED && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            socket_for((Ipv4Addr::UNSPECIFIED, at.port()).into(), kind, protocol)
        }
        socket => Ok((socket?, at)),
    }
}

/// Tries each address behind `address`, and returns the last error.
fn bind<S>(what: &str, address: &str, try_bind: impl Fn(SocketAddr) -> io::Result<S>) -> Result<S, BindError> {
    let attempt = || {
        let nothing = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
        let mut result = Err(nothing);
        for at in address.to_socket_addrs()? {
            result = try_bind(at);
            if result.is_ok() {
                break;
            }
        }
        result
    };
    attempt().map_err(|source| BindError { what: what.to_owned(), address: address.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_another_machine_is_elsewhere() {
        // 203.0.113.0/24 is for documentation: no machine has it, and nothing is sent there.
        assert_eq!(elsewhere("203.0.113.7:8501"), "203.0.113.7:8501".parse().ok());
        assert_eq!(elsewhere("127.0.0.1:8501"), None);
        assert_eq!(elsewhere("no port"), None, "what leads nowhere isn't elsewhere");
    }

    #[test]
    fn a_busy_port_is_named_with_its_setting() {
        let what = "stream of node n1, setting [[node]] stream";
        let holder = tcp(what, "127.0.0.1:0").expect("a free port");
        let address = holder.local_addr().expect("it is bound");
        let error = tcp(what, &address.to_string()).expect_err("it is taken");
        assert_eq!(error.to_string(), format!("port {} is taken ({what}, {address})", address.port()));

        let holder = udp(what, "127.0.0.1:0").expect("a free port");
        let address = holder.local_addr().expect("it is bound");
        let error = udp(what, &address.to_string()).expect_err("it is taken");
        assert_eq!(error.to_string(), format!("port {} is taken ({what}, {address})", address.port()));
    }

    #[test]
    fn an_address_of_another_machine_and_nonsense_are_told_apart() {
        // 192.0.2.0/24 is kept for documentation (RFC 5737): no machine has it.
        let error = tcp("stream", "192.0.2.1:9501").expect_err("no interface has it");
        assert_eq!(error.to_string(), "192.0.2.1:9501 is not an address of this machine (stream)");
        let error = udp("pulse", "no port").expect_err("it is no address");
        assert!(error.to_string().starts_with("can't listen on no port (pulse): "), "{error}");
    }
}
