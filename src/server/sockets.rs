//! The sockets that a node listens on.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use jumpgate_gateway::AllListeners;
use jumpgate_types::base::Slot;

use super::streams::StreamSocket;
use super::{ServerError, ftp};
use crate::config::{Address, Config, NodeConfig, Ports, Transport};
use crate::net::listen::{self, BindError};

/// The bound sockets of one node.
#[derive(Debug)]
pub struct Sockets {
    pub(super) pulse: UdpSocket,
    pub(super) stream: StreamSocket,
    pub(super) clients: ClientSockets,
}

/// The sockets for a node's clients.
#[derive(Debug, Default)]
pub(super) struct ClientSockets {
    pub(super) gateway: Option<TcpListener>,
    pub(super) ftp: Option<TcpListener>,
    pub(super) redis: Option<TcpListener>,
    pub(super) redis_standalone: Option<TcpListener>,
    pub(super) redis_sentinel: Option<TcpListener>,
    pub(super) redis_replica: Option<TcpListener>,
    pub(super) redis_socket: Option<UnixListener>,
    pub(super) more_standalone: Vec<TcpListener>,
    pub(super) tls_standalone: Vec<TcpListener>,
}

impl ClientSockets {
    /// Registers them with the runtime. That of FTP is returned separately.
    pub(super) fn register(self) -> io::Result<(AllListeners, Option<TcpListener>)> {
        let register = |listener: Option<TcpListener>| listener.map(tokio::net::TcpListener::from_std).transpose();
        let mut all = AllListeners::default();
        all.http = register(self.gateway)?;
        all.redis = register(self.redis)?;
        all.redis_standalone = register(self.redis_standalone)?;
        all.redis_sentinel = register(self.redis_sentinel)?;
        all.redis_replica = register(self.redis_replica)?;
        all.redis_socket = self.redis_socket.map(tokio::net::UnixListener::from_std).transpose()?;
        let register_all =
            |listeners: Vec<_>| listeners.into_iter().map(tokio::net::TcpListener::from_std).collect::<io::Result<_>>();
        all.more_standalone = register_all(self.more_standalone)?;
        all.tls_standalone = register_all(self.tls_standalone)?;
        Ok((all, self.ftp))
    }
}

impl Sockets {
    /// Binds the sockets of the node in `slot`.
    ///
    /// # Errors
    /// If an address is in use or invalid. The error names it and its setting.
    pub fn bind(config: &Config, slot: Slot) -> Result<Self, BindError> {
        let node = &config.nodes[slot.index()];
        let sockets = Self {
            pulse: listen::udp(&purpose("pulse", node), &node.bind_pulse.to_string())?,
            stream: StreamSocket::bind(
                config.stream.transport,
                &purpose("stream", node),
                &node.bind_stream.to_string(),
            )?,
            clients: ClientSockets {
                gateway: Some(listen::tcp(&purpose("gateway", node), &node.bind_gateway.to_string())?),
                ftp: ftp::bind(config, slot)?,
                ..ClientSockets::default()
            },
        };
        sockets.with_redis_of(config, slot)
    }

    /// Adds the ports and the Unix socket for the Redis clients of the node in `slot`.
    pub(super) fn with_redis_of(mut self, config: &Config, slot: Slot) -> Result<Self, BindError> {
        let node = &config.nodes[slot.index()];
        let optional = |plane: &str, address: Option<&Address>| {
            address.map(|address| listen::tcp(&purpose(plane, node), &address.to_string())).transpose()
        };
        let unix = |path: PathBuf| listen::unix("setting [redis] socket", &path, config.gateway.socket_mode);
        self.clients = ClientSockets {
            redis: optional("redis", node.redis.as_ref())?,
            redis_standalone: optional("redis_standalone", node.redis_standalone.as_ref())?,
            redis_sentinel: optional("redis_sentinel", node.redis_sentinel.as_ref())?,
            redis_replica: optional("redis_replica", node.redis_replica.as_ref())?,
            redis_socket: config.redis_socket(slot).map(unix).transpose()?,
            ..self.clients
        };
        Ok(self)
    }

    /// Binds a node on loopback with TCP streams: free ports for its planes, and `gateway` for clients (0 for a free
    /// one).
    ///
    /// # Errors
    /// If `gateway` is in use.
    pub fn bind_loopback(gateway: u16) -> Result<Self, BindError> {
        Ok(Self {
            pulse: listen::udp("pulse", "127.0.0.1:0")?,
            stream: StreamSocket::bind(Transport::Tcp, "stream", "127.0.0.1:0")?,
            clients: ClientSockets {
                gateway: Some(listen::tcp("gateway, --port", &format!("127.0.0.1:{gateway}"))?),
                ..ClientSockets::default()
            },
        })
    }

    /// Adds FTP on loopback at this port (0 for a free one).
    ///
    /// # Errors
    /// If the port is taken.
    pub fn with_ftp(mut self, port: u16) -> Result<Self, BindError> {
        self.clients.ftp = Some(listen::tcp("ftp, --ftp", &format!("127.0.0.1:{port}"))?);
        Ok(self)
    }

    /// Adds a port for Redis clients on loopback. 0 selects a free one.
    ///
    /// # Errors
    /// If the port is taken.
    pub fn with_redis(mut self, port: u16) -> Result<Self, BindError> {
        self.clients.redis = Some(listen::tcp("redis", &format!("127.0.0.1:{port}"))?);
        Ok(self)
    }

    /// Adds the standalone port for Redis clients on loopback. 0 selects a free one.
    ///
    /// # Errors
    /// If the port is taken.
    pub fn with_redis_standalone(mut self, port: u16) -> Result<Self, BindError> {
        self.clients.redis_standalone = Some(listen::tcp("redis_standalone", &format!("127.0.0.1:{port}"))?);
        Ok(self)
    }

    /// Adds each port for Redis clients on loopback if it is free. The Sentinel port is added only with the standalone
    /// port.
    #[must_use]
    pub(super) fn with_redis_if_free(self, cluster: u16, standalone: u16, sentinel: u16) -> Self {
        let bind = |port: u16| listen::tcp("redis", &format!("127.0.0.1:{port}")).ok();
        let redis_standalone = bind(standalone);
        let redis_sentinel = redis_standalone.as_ref().and_then(|_| bind(sentinel));
        Self {
            clients: ClientSockets { redis: bind(cluster), redis_standalone, redis_sentinel, ..self.clients },
            ..self
        }
    }

    /// The Sentinel port, if there is one.
    pub(super) fn redis_sentinel_port(&self) -> Option<u16> {
        self.clients.redis_sentinel.as_ref()?.local_addr().ok().map(|address| address.port())
    }

    /// The standalone port for Redis clients, if there is one.
    #[must_use]
    pub fn redis_standalone_port(&self) -> Option<u16> {
        self.clients.redis_standalone.as_ref()?.local_addr().ok().map(|address| address.port())
    }

    /// The port for Redis clients, if there is one.
    #[must_use]
    pub fn redis_port(&self) -> Option<u16> {
        self.clients.redis.as_ref()?.local_addr().ok().map(|address| address.port())
    }

    /// The port of FTP, if there is one.
    #[must_use]
    pub fn ftp_port(&self) -> Option<u16> {
        self.clients.ftp.as_ref()?.local_addr().ok().map(|address| address.port())
    }

    /// The ports of the sockets.
    ///
    /// # Errors
    /// If the system doesn't tell.
    pub fn ports(&self) -> Result<Ports, ServerError> {
        let port = |address: io::Result<SocketAddr>| address.map(|address| address.port());
        let read = || {
            Ok(Ports {
                pulse: port(self.pulse.local_addr())?,
                stream: port(self.stream.local_addr())?,
                gateway: self.clients.gateway.as_ref().map_or(Ok(0), |gateway| port(gateway.local_addr()))?,
            })
        };
        read().map_err(ServerError::system("reading a socket's address"))
    }
}

/// Names a socket and its setting, for errors.
fn purpose(plane: &str, node: &NodeConfig) -> String {
    format!("{plane} of node {}, setting [[node]] {plane}", node.id)
}
