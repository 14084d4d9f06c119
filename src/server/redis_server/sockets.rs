//! The sockets of `redis-server`: each address of `bind` with `port` and `tls-port`, and the node's own on loopback.

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs as _};

use jumpgate_tools::note;
use jumpgate_types::base::Slot;
use rustix::io::Errno;

use crate::config::redis_conf::RedisConf;
use crate::config::{Address, Config, Ports};
use crate::net::listen::{self, BindError};
use crate::server::streams::StreamSocket;
use crate::server::{ServerError, Sockets, ftp};

/// Bound sockets. They stay bound, because other servers may be starting at the same moment.
pub(crate) struct RedisSockets(Sockets);

impl RedisSockets {
    /// Binds `port` and the TLS port of `conf`. HTTP gets `http_port`, or a free one if that is taken.
    pub(crate) fn bind(conf: &RedisConf, port: u16, http_port: u16) -> Result<Self, ServerError> {
        let plain = listen_on_all(conf, port)?;
        let secured = listen_on_all(conf, conf.tls.as_ref().map_or(0, |tls| tls.port))?;
        if plain.is_empty() && secured.is_empty() && conf.socket.is_none() {
            return Err(ServerError::Refused("bind: this machine has none of these addresses".to_owned()));
        }
        let mut sockets = Sockets::bind_loopback(http_port).or_else(|_| Sockets::bind_loopback(0))?;
        sockets.clients.more_standalone = plain;
        sockets.clients.tls_standalone = secured;
        Ok(Self(sockets))
    }

    /// The node's own ports.
    pub(crate) fn ports(&self) -> Result<Ports, ServerError> {
        self.0.ports()
    }

    /// The first address without TLS.
    pub(crate) fn address(&self) -> Option<Address> {
        let first = self.0.clients.more_standalone.first()?.local_addr().ok()?;
        Some(Address { host: first.ip().to_string(), port: first.port() })
    }

    /// Adds the Unix socket, and what variables have added to `config`.
    pub(super) fn complete(self, config: &Config) -> Result<Sockets, ServerError> {
        let mut others = config.clone();
        others.nodes[0].redis_standalone = None;
        let mut sockets = self.0.with_redis_of(&others, Slot(0))?;
        sockets.clients.ftp = ftp::bind(config, Slot(0))?;
        sockets.stream = StreamSocket::bind(config.stream.transport, "stream", "127.0.0.1:0")?;
        Ok(sockets)
    }
}

/// Listens at `port` of each address. One that this machine lacks is left out, as long as there is another: silently if
/// it has `-` before it, as in Redis, and otherwise with a warning.
fn listen_on_all(conf: &RedisConf, port: u16) -> Result<Vec<TcpListener>, BindError> {
    if port == 0 || conf.binds_nothing {
        return Ok(Vec::new());
    }
    let default = ["*", "-::*"].map(str::to_owned);
    let named = if conf.bind.is_empty() { &default[..] } else { &conf.bind };
    let mut wanted = Vec::new();
    let mut missing = Vec::new();
    for word in named {
        let host = match word.trim_start_matches('-') {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
        match resolve(host, port) {
            Ok(at) => wanted.push((at, word.starts_with('-'))),
            Err(error) => missing.push(cannot(Address { host: host.to_owned(), port }, error)),
        }
    }
    // A wildcard includes the other addresses of its family, and can't be bound beside them.
    wanted.sort_by_key(|(at, _)| (at.is_ipv6(), !at.ip().is_unspecified()));
    wanted.dedup_by(|(later, _), (at, _)| later == at || at.ip().is_unspecified() && at.is_ipv6() == later.is_ipv6());
    let mut listeners = Vec::new();
    for (at, is_optional) in wanted {
        match listen::tcp_exactly(at) {
            Ok(listener) => listeners.push(listener),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) if is_optional => {}
                // Many containers lack all of IPv6. A Unix socket is enough there. A link-local address
                // without an interface of this machine is invalid.
                Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT | Errno::INVAL | Errno::NODEV) if at.is_ipv6() => {
                    warn_of(&cannot(at, error))
                }
                Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT) => missing.push(cannot(at, error)),
                _ => return Err(cannot(at, error)),
            },
        }
    }
    if listeners.is_empty() && !missing.is_empty() {
        return Err(missing.remove(0));
    }
    missing.iter().for_each(warn_of);
    Ok(listeners)
}

fn warn_of(missing: &BindError) {
    note(&format!("warning: bind: {} is left out: {}", missing.address, missing.source));
}

/// As in Redis, a name stands for its address of IPv4.
fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    (host, port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn cannot(address: impl ToString, source: io::Error) -> BindError {
    BindError { what: "settings bind and port".to_owned(), address: address.to_string(), source }
}
