//! The section `Replication` of `INFO`.
//!
//! All offsets are 0. A write is acknowledged only once its backups have it, so none of them is behind.

use std::fmt::Display;

use jumpgate_types::api::{ClusterStatus, Database, NodeStatus, Role};
use jumpgate_types::base::Feature;

use crate::redis::execution::executor::Executor;
use crate::redis::sentinel::Master;
use crate::redis::{self, Port};
use crate::shared::Shared;

/// The hexadecimal digits of a replication id.
const ID_DIGITS: usize = 40;

/// The names and values, in Redis' order.
pub(super) fn fields(shared: &Shared, executor: &Executor, status: &ClusterStatus) -> Vec<(String, String)> {
    let mut fields = match executor.role {
        redis::Role::Master => of_master(shared, executor, status),
        redis::Role::Replica => of_replica(shared, executor, status),
    };
    // Like Redis' id, it names a history of the data.
    let history = format!("{}{:08x}", status.cluster_id, status.generation);
    fields.extend([
        field("master_failover_state", "no-failover"),
        field("master_replid", format_args!("{history:0>ID_DIGITS$}")),
        field("master_replid2", "0".repeat(ID_DIGITS)),
        field("master_repl_offset", 0),
        field("second_repl_offset", -1),
        field("repl_backlog_active", 0),
        field("repl_backlog_size", 0),
        field("repl_backlog_first_byte_offset", 0),
        field("repl_backlog_histlen", 0),
    ]);
    fields
}

fn of_master(shared: &Shared, executor: &Executor, status: &ClusterStatus) -> Vec<(String, String)> {
    let backups = backups(status);
    let mut fields = vec![field("role", "master"), field("connected_slaves", backups.len())];
    for (nth, (index, node)) in backups.into_iter().enumerate() {
        let (host, port) = address(shared, executor, index, node);
        let state = match node {
            NodeStatus { learning: 1.., .. } => "send_bulk",
            NodeStatus { in_sync: 0, .. } => "wait_bgsave",
            _ => "online",
        };
        let lag_s = node.last_heard_ms.map_or_else(|| executor.server.uptime().as_secs(), |ms| ms / 1000);
        fields.push((format!("slave{nth}"), format!("ip={host},port={port},state={state},offset=0,lag={lag_s}")));
    }
    fields
}

fn of_replica(shared: &Shared, executor: &Executor, status: &ClusterStatus) -> Vec<(String, String)> {
    let Master { host, port, is_known } = Master::for_client(shared, executor.peer);
    let heard_s = if is_known { master_heard_s(shared, status) } else { None };
    let mut fields = vec![
        field("role", "slave"),
        field("master_host", host),
        field("master_port", port),
        field("master_link_status", if is_known { "up" } else { "down" }),
        field("master_last_io_seconds_ago", heard_s.map_or(-1, u64::cast_signed)),
        field("master_sync_in_progress", 0),
        field("slave_read_repl_offset", 0),
        field("slave_repl_offset", 0),
    ];
    if !is_known {
        fields.push(field("master_link_down_since_seconds", majority_heard_s(status).map_or(-1, u64::cast_signed)));
    }
    fields.extend([
        field("slave_priority", 100),
        field("slave_read_only", 1),
        field("replica_announced", 1),
        field("connected_slaves", 0),
    ]);
    fields
}

/// As many other running nodes as a key should have backups, each with its index. Each key has its own backups, so in a larger
/// cluster the nodes after this one stand for them. Nodes without copies come last.
fn backups(status: &ClusterStatus) -> Vec<(usize, &NodeStatus)> {
    let running = status.nodes.iter().enumerate().filter(|(_, node)| !matches!(node.role, Role::Dead | Role::Starting));
    let count = running.clone().count().min(status.replicas.into()).saturating_sub(1);
    let me = status.nodes.iter().position(|node| node.name == status.node);
    let mut others: Vec<_> = running.filter(|(index, _)| Some(*index) != me).collect();
    others.sort_by_key(|(index, node)| (node.in_sync == 0, Some(*index) < me));
    others.truncate(count);
    others
}

/// Where this client reaches the `node` at `index`: at its replica port, or else at a port like its own. As in Redis, the port is
/// 0 if there is none.
fn address<'a>(shared: &'a Shared, executor: &Executor, index: usize, node: &'a NodeStatus) -> (&'a str, u16) {
    let given = shared.options.addresses_for(executor.peer);
    let choices = match executor.port {
        Port::Cluster => [given.cluster, &[]],
        Port::Standalone if shared.core.level().has(Feature::ReplicaPort) => [given.replica, given.standalone],
        Port::Standalone => [given.standalone, &[]],
    };
    match choices.into_iter().find_map(|addresses| addresses.get(index)?.as_ref()) {
        Some(address) => (&address.host, address.port),
        None => (host_of(&node.url), 0),
    }
}

fn host_of(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let host = match rest.strip_prefix('[') {
        Some(ipv6) => ipv6.split(']').next(),
        None => rest.split([':', '/']).next(),
    };
    host.unwrap_or_default()
}

/// The seconds since this node has heard the primary of database 0, which Sentinels name as the master.
fn master_heard_s(shared: &Shared, status: &ClusterStatus) -> Option<u64> {
    heard_s(status, status.nodes.get(shared.core.database_nodes(Database::default()).primary?.index())?)
}

/// The seconds since this node has heard a majority of the voters, without which it names no master. `None` if it never has.
fn majority_heard_s(status: &ClusterStatus) -> Option<u64> {
    let voters = status.nodes.iter().filter(|node| node.voter);
    let mut ages: Vec<u64> = voters.clone().filter_map(|node| heard_s(status, node)).collect();
    ages.sort_unstable();
    ages.get(voters.count() / 2).copied()
}

fn heard_s(status: &ClusterStatus, node: &NodeStatus) -> Option<u64> {
    if node.name == status.node { Some(0) } else { node.last_heard_ms.map(|ms| ms / 1000) }
}

fn field(name: &str, value: impl Display) -> (String, String) {
    (name.to_owned(), value.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status at `n2`, of nodes with these roles, copies and silences.
    fn status(nodes: &[(Role, u32, Option<u64>)]) -> ClusterStatus {
        let node = |(index, &(role, in_sync, last_heard_ms))| {
            let name = format!("n{index}");
            NodeStatus { name, role, in_sync, last_heard_ms, voter: true, ..NodeStatus::default() }
        };
        let nodes = nodes.iter().enumerate().map(node).collect();
        ClusterStatus { node: "n2".to_owned(), replicas: 3, nodes, ..ClusterStatus::default() }
    }

    #[test]
    fn the_backups_are_the_next_running_nodes_with_copies() {
        let [full, empty, dead] = [(Role::Follower, 9, None), (Role::Follower, 0, None), (Role::Dead, 9, None)];
        let indices = |nodes: &[_]| backups(&status(nodes)).iter().map(|(index, _)| *index).collect::<Vec<_>>();
        assert_eq!(indices(&[full; 5]), [3, 4]);
        assert_eq!(indices(&[full, full, full, empty, dead]), [0, 1]);
        assert_eq!(indices(&[dead, empty, full]), [1]);
    }

    #[test]
    fn the_link_is_down_since_a_majority_was_heard() {
        let heard = |ages: [Option<u64>; 5]| majority_heard_s(&status(&ages.map(|ms| (Role::Dead, 0, ms))));
        assert_eq!(heard([Some(90_000), Some(100), None, Some(7000), None]), Some(7));
        assert_eq!(heard([None, Some(100), None, None, None]), None);
    }

    #[test]
    fn a_url_has_a_host() {
        assert_eq!(["http://a.b:80", "https://[::1]:443/x", "https://a/x", ""].map(host_of), ["a.b", "::1", "a", ""]);
    }
}
