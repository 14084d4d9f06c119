//! `/v1/cluster/clients`: the Redis clients and the slow log of one node. And that node's ports for them, for `/v1/cluster`.

use jumpgate_types::api::RedisPorts;

use crate::RedisAddress;
use crate::access::{Grant, Role};
use crate::http::answers::{HandlerResult, json};
use crate::http::problem::Problem;
use crate::shared::Shared;

pub(super) const PATH: &str = "/v1/cluster/clients";

const GROUPS_MAX: usize = 200;
const SLOW_COMMANDS_MAX: usize = 32;

/// A token sees what `CLIENT LIST` and `SLOWLOG` show it.
pub(super) fn handle(shared: &Shared, grant: &Grant) -> HandlerResult {
    let clients = shared.redis_clients.get().ok_or_else(Problem::internal)?;
    let mut groups = clients.groups(grant);
    let connections: u64 = groups.iter().map(|group| group.connections).sum();
    groups.truncate(GROUPS_MAX);
    let slow_log = grant.may(Role::Admin).is_ok().then(|| clients.slow_commands(SLOW_COMMANDS_MAX));
    json(&serde_json::json!({ "connections": connections, "groups": groups, "slow_log": slow_log }))
}

/// `None` if this node has no port for Redis clients.
pub(super) fn ports(shared: &Shared) -> Option<RedisPorts> {
    let (addresses, slot) = (shared.options.advertised_addresses(), shared.core.node().slot);
    let own = |of_all: &[Option<RedisAddress>]| {
        let RedisAddress { host, port } = of_all.get(slot.index())?.as_ref()?;
        Some(if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        })
    };
    let mut ports = RedisPorts::default();
    [ports.standalone, ports.sentinel, ports.cluster] =
        [addresses.standalone, addresses.sentinel, addresses.cluster].map(own);
    let at_cluster_port = shared.redis_clients.get().zip(shared.options.redis_port);
    ports.cluster_clients = at_cluster_port.map_or(0, |(clients, port)| clients.count_at(port));
    Some(ports).filter(|ports| *ports != RedisPorts::default())
}
