//! The options of a node's gateway, from its configuration.

use jumpgate_gateway::{GatewayOptions, Neighbours, PeerGateway, RedisAddress, ReplicaPort, Subnets};
use jumpgate_types::base::Slot;
use tracing::warn;

use crate::config::{Address, Config, NodeConfig};

/// The options of the node in `slot`, without those that need its running parts.
pub(super) fn gateway_options(config: &Config, slot: Slot) -> GatewayOptions {
    // Other containers and monitoring use the names in `gateway`.
    let names = config.nodes.iter().flat_map(|node| [node.advertise.clone(), node.gateway.to_string()]);
    let peer =
        |node: &NodeConfig| PeerGateway { advertised: node.advertise.clone(), address: node.gateway.to_string() };
    let redis = |address| redis_addresses(config, address);
    let me = &config.nodes[slot.index()];
    let mut redis_replica = ReplicaPort::default();
    redis_replica.port = me.redis_replica.as_ref().map(|address| address.port);
    redis_replica.addresses = redis(NodeConfig::redis_replica_address);
    redis_replica.direct_addresses = redis(|node| Some(node.direct_address(node.redis_replica.as_ref()?)));
    GatewayOptions {
        redis_replica,
        redis_patience: config.gateway.patience.clone(),
        script_time: config.gateway.script_time,
        redis_own_slots_only: config.gateway.own_slots_only,
        redis_one_server: config.gateway.one_server,
        redis_server_name: config.gateway.server_name,
        redis_reads_without_quorum: config.gateway.reads_without_quorum,
        redis_standalone_reads_without_quorum: config.gateway.standalone_reads_without_quorum,
        redis_port: me.redis.as_ref().map(|address| address.port),
        redis_standalone_port: me.redis_standalone.as_ref().map(|address| address.port),
        redis_addresses: redis(NodeConfig::redis_address),
        redis_standalone_addresses: redis(NodeConfig::redis_standalone_address),
        redis_sentinel_addresses: redis(NodeConfig::redis_sentinel_address),
        neighbours: config.gateway.direct_neighbours.then(|| neighbours(config)).flatten(),
        sentinel_names: config.gateway.sentinel_names.clone(),
        peers: config.nodes.iter().map(peer).collect(),
        value_bytes_max: config.limits.value_bytes,
        string_bytes_max: Some(config.string_bytes()),
        key_bytes_max: config.limits.key_bytes,
        connections_max: config.limits.connections,
        when_full: config.limits.when_full,
        evict_in_databases: config.limits.evict_in_databases,
        databases: config.database_limits(),
        database_names: config.cluster.databases.each_ref().map(|database| database.name.clone()),
        database_queues: config.cluster.databases.each_ref().map(|database| database.queues.clone()),
        http: config.speaks_http(),
        slow_request: config.gateway.slow_request,
        idle_timeout: config.gateway.idle_timeout,
        at_most_once_lists: config.gateway.at_most_once_lists.clone(),
        origins: config.gateway.origins.clone(),
        hosts: names.chain(config.gateway.hosts.iter().cloned()).collect(),
        ..GatewayOptions::default()
    }
}

/// Each node's `address`, by slot.
fn redis_addresses(config: &Config, address: fn(&NodeConfig) -> Option<Address>) -> Vec<Option<RedisAddress>> {
    config.nodes.iter().map(|node| address(node).map(|Address { host, port }| RedisAddress { host, port })).collect()
}

/// The Redis clients that reach the nodes directly, and the addresses for them.
fn neighbours(config: &Config) -> Option<Neighbours> {
    let routes = std::fs::read_to_string("/proc/net/route").inspect_err(|error| {
        warn!("[redis] direct_neighbours changes nothing: /proc/net/route can't be read: {error}")
    });
    let redis = |address| redis_addresses(config, address);
    Some(Neighbours {
        subnets: Subnets::of_routes(&routes.ok()?),
        redis_addresses: redis(|node| Some(node.direct_address(node.redis.as_ref()?))),
        redis_standalone_addresses: redis(|node| Some(node.direct_address(node.redis_standalone.as_ref()?))),
        redis_sentinel_addresses: redis(|node| Some(node.direct_address(node.redis_sentinel.as_ref()?))),
    })
}
