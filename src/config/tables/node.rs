//! The tables `[[node]]`: each node's name, zone and addresses.

use std::collections::BTreeMap;

use crate::config::read::Table;
use crate::config::setting::{Row, set};
use crate::config::{Address, ConfigError, Ports, Transport, show, values};

/// One `[[node]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's name.
    pub id: String,
    /// The address for datagrams from other nodes.
    pub pulse: Address,
    /// The address for streams from other nodes.
    pub stream: Address,
    /// The address for clients, and for operators' requests that other nodes pass on.
    pub gateway: Address,
    /// The URL that clients are given (`http://host:port`, or `https://`).
    pub advertise: String,
    /// The address on which the node listens for datagrams: `pulse`, unless `bind_pulse` is set.
    pub bind_pulse: Address,
    /// The address on which the node listens for streams: `stream`, unless `bind_stream` is set.
    pub bind_stream: Address,
    /// The address on which the node listens for clients: `gateway`, unless `bind_gateway` is set.
    pub bind_gateway: Address,
    /// The address on which the node listens for Redis clients as a node of a Redis Cluster, if any.
    pub redis: Option<Address>,
    /// The address that Redis clients are given; by default see [`NodeConfig::redis_address`].
    pub advertise_redis: Option<Address>,
    /// The address on which the node listens for Redis clients as one Redis server with databases, if any.
    pub redis_standalone: Option<Address>,
    /// The address that clients are given for that port; by default see [`NodeConfig::redis_standalone_address`].
    pub advertise_redis_standalone: Option<Address>,
    /// The address on which the node answers as a Redis Sentinel, if any.
    pub redis_sentinel: Option<Address>,
    /// The address that clients are given for that port; by default see [`NodeConfig::redis_sentinel_address`].
    pub advertise_redis_sentinel: Option<Address>,
    /// The address on which the node answers as a replica of the standalone port, if any.
    pub redis_replica: Option<Address>,
    /// The address that clients are given for that port; by default see [`NodeConfig::redis_replica_address`].
    pub advertise_redis_replica: Option<Address>,
    /// The rack or zone that the node fails with.
    pub zone: Option<String>,
}

impl NodeConfig {
    /// The host in `advertise`, without brackets.
    pub(crate) fn advertised_host(&self) -> &str {
        let rest = self.advertise.split_once("://").map_or(self.advertise.as_str(), |(_, rest)| rest);
        match rest.strip_prefix('[') {
            Some(inner) => inner.split_once(']').map_or(inner, |(host, _)| host),
            None => rest.split([':', '/']).next().unwrap_or(rest),
        }
    }

    /// A node whose other settings have their defaults.
    fn new(id: String, [pulse, stream, gateway]: [Address; 3], scheme: &str) -> Self {
        Self {
            id,
            advertise: format!("{scheme}://{gateway}"),
            bind_pulse: pulse.clone(),
            bind_stream: stream.clone(),
            bind_gateway: gateway.clone(),
            redis: None,
            advertise_redis: None,
            redis_standalone: None,
            advertise_redis_standalone: None,
            redis_sentinel: None,
            advertise_redis_sentinel: None,
            redis_replica: None,
            advertise_redis_replica: None,
            zone: None,
            pulse,
            stream,
            gateway,
        }
    }

    pub(in crate::config) fn loopback(nth: usize, ports: Ports) -> Self {
        let on_loopback = |port| Address { host: "127.0.0.1".to_owned(), port };
        Self::new(format!("n{}", nth + 1), [ports.pulse, ports.stream, ports.gateway].map(on_loopback), "http")
    }

    /// This node with only its required settings.
    pub(in crate::config) fn defaults(&self, scheme: &str) -> Self {
        Self::new(self.id.clone(), [&self.pulse, &self.stream, &self.gateway].map(Address::clone), scheme)
    }

    /// The address that Redis clients are given. A node that listens on all addresses has the host of `advertise`.
    #[must_use]
    pub fn redis_address(&self) -> Option<Address> {
        Some(self.advertised(self.redis.as_ref()?, self.advertise_redis.as_ref()))
    }

    /// Like [`Self::redis_address`], for the standalone port.
    #[must_use]
    pub fn redis_standalone_address(&self) -> Option<Address> {
        Some(self.advertised(self.redis_standalone.as_ref()?, self.advertise_redis_standalone.as_ref()))
    }

    /// Like [`Self::redis_address`], for the Sentinel port.
    #[must_use]
    pub fn redis_sentinel_address(&self) -> Option<Address> {
        Some(self.advertised(self.redis_sentinel.as_ref()?, self.advertise_redis_sentinel.as_ref()))
    }

    /// Like [`Self::redis_address`], for the replica port.
    #[must_use]
    pub fn redis_replica_address(&self) -> Option<Address> {
        Some(self.advertised(self.redis_replica.as_ref()?, self.advertise_redis_replica.as_ref()))
    }

    /// The address at which clients in the nodes' own network reach the port that is bound to `listens`.
    pub(crate) fn direct_address(&self, listens: &Address) -> Address {
        let host = if listens.is_any() { &self.gateway.host } else { &listens.host };
        Address { host: host.clone(), port: listens.port }
    }

    fn advertised(&self, listens: &Address, set: Option<&Address>) -> Address {
        let host = if listens.is_any() { values::host_of(&self.advertise) } else { &listens.host };
        set.cloned().unwrap_or_else(|| Address { host: host.to_owned(), port: listens.port })
    }

    /// The addresses on which the node listens for Redis clients.
    pub(in crate::config) fn redis_binds(&self) -> impl Iterator<Item = &Address> {
        self.redis.iter().chain(&self.redis_standalone).chain(&self.redis_sentinel).chain(&self.redis_replica)
    }

    /// Whether only processes on the same machine can reach the node.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        let listens = [&self.bind_pulse, &self.bind_stream, &self.bind_gateway];
        listens.into_iter().chain(self.redis_binds()).all(Address::is_loopback)
    }
}

type NodeSetting = Row<NodeConfig>;

/// The number of required settings at the start of [`SETTINGS`]. The defaults of the others follow from them.
const REQUIRED: usize = 4;

pub(in crate::config) const SETTINGS: &[NodeSetting] = &[
    NodeSetting::new("id", "", |node, raw| set(&mut node.id, values::name(raw)), |node| show::text(&node.id))
        .always_printed(),
    NodeSetting::new(
        "pulse",
        "UDP: heartbeats and votes",
        |node, raw| set(&mut node.pulse, values::address(raw)),
        |node| show::text(&node.pulse),
    )
    .always_printed(),
    NodeSetting::new(
        "stream",
        "data: TCP, or UDP with quic",
        |node, raw| set(&mut node.stream, values::address(raw)),
        |node| show::text(&node.stream),
    )
    .always_printed(),
    NodeSetting::new(
        "gateway",
        "clients: HTTP, HTTPS with tls_cert",
        |node, raw| set(&mut node.gateway, values::address(raw)),
        |node| show::text(&node.gateway),
    )
    .always_printed(),
    NodeSetting::new(
        "zone",
        "nodes of one zone may fail together",
        |node, raw| set(&mut node.zone, values::name(raw)),
        |node| show::text(node.zone.as_ref()?),
    ),
    NodeSetting::new(
        "advertise",
        "the URL that clients are given",
        |node, raw| set(&mut node.advertise, values::base_url(raw)),
        |node| show::text(&node.advertise),
    ),
    NodeSetting::new(
        "bind_pulse",
        "the address to listen on",
        |node, raw| set(&mut node.bind_pulse, values::address(raw)),
        |node| show::text(&node.bind_pulse),
    )
    .printed_last(),
    NodeSetting::new(
        "bind_stream",
        "the address to listen on",
        |node, raw| set(&mut node.bind_stream, values::address(raw)),
        |node| show::text(&node.bind_stream),
    )
    .printed_last(),
    NodeSetting::new(
        "bind_gateway",
        "the address to listen on",
        |node, raw| set(&mut node.bind_gateway, values::address(raw)),
        |node| show::text(&node.bind_gateway),
    )
    .printed_last(),
    NodeSetting::new(
        "redis",
        "Redis clients: a Redis Cluster",
        |node, raw| set(&mut node.redis, values::address(raw)),
        |node| show::text(node.redis.as_ref()?),
    ),
    NodeSetting::new(
        "advertise_redis",
        "the address that Redis clients are given",
        |node, raw| set(&mut node.advertise_redis, values::address(raw)),
        |node| show::text(node.advertise_redis.as_ref()?),
    ),
    NodeSetting::new(
        "redis_standalone",
        "Redis clients: one server with databases",
        |node, raw| set(&mut node.redis_standalone, values::address(raw)),
        |node| show::text(node.redis_standalone.as_ref()?),
    ),
    NodeSetting::new(
        "advertise_redis_standalone",
        "the address that they are given",
        |node, raw| set(&mut node.advertise_redis_standalone, values::address(raw)),
        |node| show::text(node.advertise_redis_standalone.as_ref()?),
    ),
    NodeSetting::new(
        "redis_sentinel",
        "Redis clients: a Sentinel, which names a standalone port",
        |node, raw| set(&mut node.redis_sentinel, values::address(raw)),
        |node| show::text(node.redis_sentinel.as_ref()?),
    ),
    NodeSetting::new(
        "advertise_redis_sentinel",
        "the address that they are given",
        |node, raw| set(&mut node.advertise_redis_sentinel, values::address(raw)),
        |node| show::text(node.advertise_redis_sentinel.as_ref()?),
    ),
    NodeSetting::new(
        "redis_replica",
        "Redis clients: a replica, which Sentinels name",
        |node, raw| set(&mut node.redis_replica, values::address(raw)),
        |node| show::text(node.redis_replica.as_ref()?),
    ),
    NodeSetting::new(
        "advertise_redis_replica",
        "the address that they are given",
        |node, raw| set(&mut node.advertise_redis_replica, values::address(raw)),
        |node| show::text(node.advertise_redis_replica.as_ref()?),
    ),
];

/// Values that must be unique: (key, value) → the node that has it.
pub(in crate::config) type Taken = BTreeMap<(&'static str, String), String>;

/// The node of one table.
pub(in crate::config) fn read(
    table: &Table<'_>,
    transport: Transport,
    scheme: &str,
    taken: &mut Taken,
) -> Result<NodeConfig, ConfigError> {
    let (required, optional) = SETTINGS.split_at(REQUIRED);
    // This node is a placeholder: the required settings replace its values.
    let mut node = NodeConfig::loopback(0, Ports { pulse: 0, stream: 0, gateway: 0 });
    required.iter().try_for_each(|setting| table.required(setting.key, |raw| (setting.read)(&mut node, raw)))?;
    claim(&node, table, transport, taken)?;
    let mut node = node.defaults(scheme);
    optional.iter().try_for_each(|setting| setting.apply(&mut node, table))?;
    check_ports(&node, table, transport)?;
    Ok(node)
}

/// Takes the node's id and addresses, unless another node has them.
fn claim(node: &NodeConfig, table: &Table<'_>, transport: Transport, taken: &mut Taken) -> Result<(), ConfigError> {
    let NodeConfig { id, pulse, stream, gateway, .. } = node;
    // Two planes with the same protocol can't share an address, not even on different nodes.
    let protocol = match transport {
        Transport::Tcp => "TCP",
        Transport::Quic => "UDP",
    };
    let claims = [
        ("id", "id", id.clone()),
        ("pulse", "UDP", pulse.to_string()),
        ("stream", protocol, stream.to_string()),
        ("gateway", "TCP", gateway.to_string()),
    ];
    for (key, kind, value) in claims {
        if let Some(owner) = taken.insert((kind, value.clone()), id.clone()) {
            return Err(table.error(key, format!("{value:?} is taken by node {owner:?}; each has to be different")));
        }
    }
    Ok(())
}

/// The ports on which one node listens must differ.
fn check_ports(node: &NodeConfig, table: &Table<'_>, transport: Transport) -> Result<(), ConfigError> {
    let mut others = vec![("the gateway", &node.bind_gateway)];
    others.extend((transport == Transport::Tcp).then_some(("the stream", &node.bind_stream)));
    let redis = [
        ("redis", &node.redis),
        ("redis_standalone", &node.redis_standalone),
        ("redis_sentinel", &node.redis_sentinel),
        ("redis_replica", &node.redis_replica),
    ];
    for (key, address) in redis {
        let Some(address) = address else { continue };
        if let Some((other, _)) = others.iter().find(|(_, other)| address.overlaps(other)) {
            return Err(table.error(key, format!("port {} is that of {other} too; write another one", address.port)));
        }
        others.push((key, address));
    }
    match transport {
        Transport::Quic if node.bind_stream.overlaps(&node.bind_pulse) => Err(table.error(
            if node.bind_stream == node.stream { "stream" } else { "bind_stream" },
            format!(
                r#"port {} is that of the pulse too, and with transport = "quic" both are UDP; write another one"#,
                node.bind_stream.port
            ),
        )),
        _ => Ok(()),
    }
}
