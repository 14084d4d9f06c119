//! The settings of a gateway.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use jumpgate_requests::lane;
use jumpgate_types::api::{Database, MemoryLimits};
use jumpgate_types::base::{DatabaseLimits, EvictInDatabases, WhenFull, limits};
use tokio::sync::watch;

use super::guard::Guard;
use super::subnets::Subnets;
use super::tls::Tls;
use crate::access::{Access, Grant};
use crate::pool::Pool;
use crate::telemetry::metrics::MetricsSource;
use crate::telemetry::traffic::Traffic;

/// The limits of one gateway. They keep a client from taking more than its share.
#[derive(Clone, Debug)]
pub struct GatewayOptions {
    /// The largest value; at most [`limits::VALUE_BYTES_MAX`].
    pub value_bytes_max: usize,
    /// The longest string that a Redis client or an import may store from level 4 on. `None` means `value_bytes_max`.
    pub string_bytes_max: Option<usize>,
    /// The largest key; at most [`limits::KEY_BYTES_MAX`].
    pub key_bytes_max: usize,
    /// The node's memory limits, as `/v1/limits` reports them.
    pub memory: Option<MemoryLimits>,
    /// The node's memory budget for connections, requests and replies.
    pub pool: Option<Arc<Pool>>,
    /// Without a [`pool`](Self::pool), the gateway creates its own, in which large requests may take this many bytes.
    pub bodies_bytes_max: usize,
    /// The largest request line and headers together; at least 8 KiB, which the parser requires.
    pub head_bytes_max: usize,
    /// Simultaneous connections, WebSockets included; further ones get 503.
    pub connections_max: usize,
    /// What the node does when memory runs short, for Redis clients that ask.
    pub when_full: WhenFull,
    /// Which keys of databases the node may evict when memory runs short.
    pub evict_in_databases: EvictInDatabases,
    /// The limits and rules that databases have for themselves.
    pub databases: DatabaseLimits,
    /// What metrics call each database, by its number.
    pub database_names: [Option<String>; Database::COUNT as usize],
    /// For each database, the patterns of the keys whose lengths are metrics.
    pub database_queues: [Vec<String>; Database::COUNT as usize],
    /// Prefixes of lists whose items aren't put back if a blocking command pops them and its client doesn't get them.
    pub at_most_once_lists: Vec<String>,
    /// Accepted host names besides IP literals and `localhost`. `name`, `name:port` and `http://name:port` all mean
    /// the name.
    pub hosts: Vec<String>,
    /// The origins whose pages may read, write and watch, exactly as browsers write them.
    pub origins: Vec<String>,
    /// The gateways of all nodes, to pass operators' requests to the leader.
    pub peers: Vec<PeerGateway>,
    /// Where clients reach the nodes as a Redis Cluster, in the order of `cluster.toml`.
    pub redis_addresses: Vec<Option<RedisAddress>>,
    /// Where clients reach the nodes as one Redis server with databases, in the same order.
    pub redis_standalone_addresses: Vec<Option<RedisAddress>>,
    /// Where clients reach the nodes as Sentinels, in the same order.
    pub redis_sentinel_addresses: Vec<Option<RedisAddress>>,
    /// Clients in the nodes' own network, which are given direct addresses instead of the three lists above.
    pub neighbours: Option<Neighbours>,
    /// The names of the master for which Sentinel clients may ask.
    pub sentinel_names: Vec<String>,
    /// The port on which this node listens as a node of a Redis Cluster, for clients that ask.
    pub redis_port: Option<u16>,
    /// The port on which this node listens as a standalone Redis server, for clients that ask.
    pub redis_standalone_port: Option<u16>,
    /// The port at which the nodes are replicas of a Redis server.
    pub redis_replica: ReplicaPort,
    /// How long the commands of Redis clients wait for the cluster.
    pub redis_patience: RedisPatience,
    /// The processor time of a script, for `CONFIG GET`. Primaries enforce it.
    pub script_time: Duration,
    /// Whether the cluster port still answers reads, and reports the map of hash slots, when the node has no quorum.
    pub redis_reads_without_quorum: bool,
    /// Whether the standalone port still answers reads and `PING` when the node has no quorum.
    pub redis_standalone_reads_without_quorum: bool,
    /// Whether a node lists, counts and announces only the keys of its own hash slots at the cluster port.
    pub redis_own_slots_only: bool,
    /// Whether commands about clients and settings concern all nodes at the standalone port.
    pub redis_one_server: bool,
    /// What `HELLO` calls the server.
    pub redis_server_name: &'static str,
    /// Time for a request's headers, from their first byte, or from the start of a new connection.
    pub header_timeout: Duration,
    /// How long a connection may be idle between two requests. Longer than the longest request.
    pub idle_timeout: Duration,
    /// The longest pause within a body. It is also the initial allowance for the average speed.
    pub body_timeout: Duration,
    /// How long a client may leave an answer unread.
    pub write_timeout: Duration,
    /// The default of `?timeout=`.
    pub timeout_default: Duration,
    /// The default of `?timeout=` for operators' requests, which may move data.
    pub admin_timeout_default: Duration,
    /// The maximum of `?timeout=`; longer ones are shortened.
    pub timeout_max: Duration,
    /// How often a WebSocket is pinged. A client that is silent for two intervals is disconnected.
    pub ping_interval: Duration,
    /// How long a shutdown waits for requests and feeds before it closes their connections.
    pub drain_timeout: Duration,
    /// The certificate for TLS; without it only plain HTTP is served.
    pub tls: Option<Arc<Tls>>,
    /// Whether plain HTTP is served beside TLS.
    pub http: bool,
    /// The valid tokens.
    pub guard: Arc<Guard>,
    /// Slower requests are logged.
    pub slow_request: Duration,
    /// Set when the node is about to stop. Every answer then closes its connection, so that no client sends a request
    /// on a connection that is about to close.
    pub leaving: Arc<AtomicBool>,
    /// The number of connections at the Redis ports that take writes.
    pub redis_writers: watch::Sender<usize>,
    /// The source of `/metrics`.
    pub metrics: MetricsSource,
    /// Counts requests.
    pub traffic: Arc<Traffic>,
}

/// The address of a node's gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerGateway {
    /// The advertised URL, which identifies the node.
    pub advertised: String,
    /// The address for other nodes (`host:port`).
    pub address: String,
}

/// Where clients reach a node with Redis' protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedisAddress {
    /// A name or an address.
    pub host: String,
    /// The port for Redis' protocol.
    pub port: u16,
}

/// The Redis clients that reach the nodes directly, while others need the advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbours {
    /// The subnets of these clients.
    pub subnets: Subnets,
    /// The addresses that these clients are given instead of [`GatewayOptions::redis_addresses`].
    pub redis_addresses: Vec<Option<RedisAddress>>,
    /// The addresses that replace [`GatewayOptions::redis_standalone_addresses`].
    pub redis_standalone_addresses: Vec<Option<RedisAddress>>,
    /// The addresses that replace [`GatewayOptions::redis_sentinel_addresses`].
    pub redis_sentinel_addresses: Vec<Option<RedisAddress>>,
}

/// The port for Sentinel clients that ask for a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaPort {
    /// The port on which this node listens.
    pub port: Option<u16>,
    /// Where clients reach the nodes, in the order of `cluster.toml`.
    pub addresses: Vec<Option<RedisAddress>>,
    /// The addresses that [`Neighbours`] are given instead.
    pub direct_addresses: Vec<Option<RedisAddress>>,
}

/// The configured limits for how long a Redis command waits for the cluster, for example during a failover.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RedisPatience {
    /// The limit for clients whose token has none of its own.
    pub all: Option<Duration>,
    /// The limits of single tokens, by the token's name.
    pub of_tokens: BTreeMap<String, Duration>,
}

impl RedisPatience {
    /// The allowed range of these limits.
    pub const RANGE: RangeInclusive<Duration> = lane::TIMEOUT..=lane::PATIENCE_MAX;

    pub(crate) fn of(&self, grant: Option<&Grant>) -> Option<Duration> {
        grant.and_then(Grant::name).and_then(|name| self.of_tokens.get(name)).copied().or(self.all)
    }
}

/// The nodes' addresses that one client is given, for each kind of port, by slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GivenAddresses<'a> {
    pub(crate) cluster: &'a [Option<RedisAddress>],
    pub(crate) standalone: &'a [Option<RedisAddress>],
    pub(crate) sentinel: &'a [Option<RedisAddress>],
    pub(crate) replica: &'a [Option<RedisAddress>],
}

impl GatewayOptions {
    /// The node's pool, or else a new one.
    pub(crate) fn pool_or_new(&self) -> Arc<Pool> {
        self.pool.clone().unwrap_or_else(|| Pool::new((self.bodies_bytes_max / 4).saturating_mul(5)))
    }

    /// The addresses that a Redis client at `client` is given.
    pub(crate) fn addresses_for(&self, client: IpAddr) -> GivenAddresses<'_> {
        match self.neighbours.as_ref().filter(|neighbours| neighbours.subnets.has_neighbour(client)) {
            Some(direct) => GivenAddresses {
                cluster: &direct.redis_addresses,
                standalone: &direct.redis_standalone_addresses,
                sentinel: &direct.redis_sentinel_addresses,
                replica: &self.redis_replica.direct_addresses,
            },
            None => self.advertised_addresses(),
        }
    }

    /// The addresses for all Redis clients but neighbours.
    pub(crate) fn advertised_addresses(&self) -> GivenAddresses<'_> {
        GivenAddresses {
            cluster: &self.redis_addresses,
            standalone: &self.redis_standalone_addresses,
            sentinel: &self.redis_sentinel_addresses,
            replica: &self.redis_replica.addresses,
        }
    }
}

impl Default for GatewayOptions {
    fn default() -> Self {
        Self {
            value_bytes_max: 8 << 20,
            string_bytes_max: None,
            key_bytes_max: limits::KEY_BYTES_MAX,
            memory: None,
            pool: None,
            bodies_bytes_max: 256 << 20,
            head_bytes_max: 64 << 10,
            connections_max: 10_000,
            when_full: WhenFull::default(),
            evict_in_databases: EvictInDatabases::default(),
            databases: DatabaseLimits::NONE,
            database_names: Default::default(),
            database_queues: Default::default(),
            at_most_once_lists: Vec::new(),
            hosts: Vec::new(),
            origins: Vec::new(),
            peers: Vec::new(),
            redis_addresses: Vec::new(),
            redis_standalone_addresses: Vec::new(),
            redis_sentinel_addresses: Vec::new(),
            neighbours: None,
            sentinel_names: Vec::new(),
            redis_port: None,
            redis_standalone_port: None,
            redis_replica: ReplicaPort::default(),
            redis_patience: RedisPatience::default(),
            script_time: Duration::from_secs(5),
            redis_reads_without_quorum: true,
            redis_standalone_reads_without_quorum: false,
            redis_own_slots_only: true,
            redis_one_server: true,
            redis_server_name: "redis",
            header_timeout: Duration::from_secs(5),
            idle_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(10),
            write_timeout: Duration::from_secs(30),
            timeout_default: Duration::from_secs(5),
            admin_timeout_default: Duration::from_secs(60),
            timeout_max: Duration::from_secs(60),
            ping_interval: Duration::from_secs(20),
            drain_timeout: Duration::from_secs(10),
            tls: None,
            http: true,
            guard: Arc::new(Guard::new(Access::open())),
            slow_request: Duration::from_secs(1),
            leaving: Arc::default(),
            redis_writers: watch::Sender::new(0),
            metrics: MetricsSource::default(),
            traffic: Arc::default(),
        }
    }
}
