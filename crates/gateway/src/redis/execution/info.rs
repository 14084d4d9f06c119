//! `INFO`.

use std::fmt::Write as _;

use jumpgate_types::api::ClusterStatus;
use jumpgate_types::base::WhenFull;
use jumpgate_types::redis::Reply;
use tokio::time::timeout;

use super::executor::Executor;
use super::scan::estimated_keys;
use crate::GatewayOptions;
use crate::shared::{STATUS_TIMEOUT, Shared};
use crate::telemetry::traffic::Route;

/// The release of Redis that has these commands. Libraries use it to select features.
pub(crate) const REDIS_VERSION: &str = "7.4.0";

/// What `INFO` says beyond the cluster's status and the options.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeFacts {
    pub(super) uptime_s: u64,
    /// While this isn't known, the node is loading.
    pub(super) has_hash_slots: Option<bool>,
}

/// The given sections of `INFO`, or all of them.
pub(super) async fn answer(shared: &Shared, executor: &mut Executor, sections: &[String]) -> Reply {
    let uptime_s = executor.server.uptime().as_secs();
    let node = NodeFacts { uptime_s, has_hash_slots: executor.has_hash_slots(&*shared.core).await };
    let status = timeout(STATUS_TIMEOUT, shared.core.status()).await.unwrap_or_default();
    info(&status, &shared.options, node, sections)
}

fn info(status: &ClusterStatus, options: &GatewayOptions, node: NodeFacts, sections: &[String]) -> Reply {
    let is_asked_for = |name: &str| {
        let all = ["all", "default", "everything", name];
        sections.is_empty()
            || sections.iter().any(|section| all.iter().any(|known| section.eq_ignore_ascii_case(known)))
    };
    let mut text = String::new();
    for (section, lines) in facts(status, options, node).iter().filter(|(section, _)| is_asked_for(section)) {
        let before = if text.is_empty() { "" } else { "\r\n" };
        write!(text, "{before}# {section}\r\n").expect("a string takes everything");
        lines.iter().for_each(|(name, value)| write!(text, "{name}:{value}\r\n").expect("a string takes everything"));
    }
    Reply::text(text)
}

/// The names and values of a section.
type Facts = Vec<(&'static str, String)>;

fn facts(status: &ClusterStatus, options: &GatewayOptions, node: NodeFacts) -> [(&'static str, Facts); 8] {
    let NodeFacts { uptime_s, has_hash_slots: is_cluster } = node;
    let me = status.nodes.iter().find(|node| node.name == status.node);
    let traffic = &options.traffic;
    let commands: u64 = [false, true].iter().map(|writes| traffic.latencies(Route::Redis, *writes).count()).sum();
    let mut server = vec![("redis_version", REDIS_VERSION.to_owned())];
    server.extend(is_cluster.map(|it| ("redis_mode", if it { "cluster" } else { "standalone" }.to_owned())));
    server.extend([
        ("server_name", "jumpgate".to_owned()),
        ("jumpgate_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("process_id", std::process::id().to_string()),
        ("run_id", me.map(|me| me.incarnation.clone()).unwrap_or_default()),
        ("uptime_in_seconds", uptime_s.to_string()),
        ("uptime_in_days", (uptime_s / 86_400).to_string()),
    ]);
    let clients = vec![
        ("connected_clients", traffic.connections.value().to_string()),
        ("maxclients", options.connections_max.to_string()),
        ("blocked_clients", "0".to_owned()),
    ];
    let memory = vec![
        ("used_memory", me.and_then(|me| me.memory_bytes).unwrap_or(0).to_string()),
        ("maxmemory", me.and_then(|me| me.memory_limit_bytes).unwrap_or(0).to_string()),
        ("maxmemory_policy", policy(options).to_owned()),
    ];
    let stats = vec![
        ("total_connections_received", traffic.connections_accepted.value().to_string()),
        ("total_commands_processed", commands.to_string()),
        ("rejected_connections", traffic.connections_refused.value().to_string()),
        ("evicted_keys", me.and_then(|me| me.evicted_keys).unwrap_or(0).to_string()),
    ];
    let backups = status.replicas.saturating_sub(1).to_string();
    let replication = vec![("role", "master".to_owned()), ("connected_slaves", backups)];
    let keys = match estimated_keys(status) {
        0 => Vec::new(),
        keys => vec![("db0", format!("keys={keys},expires=0,avg_ttl=0"))],
    };
    [
        ("Server", server),
        ("Clients", clients),
        ("Memory", memory),
        ("Persistence", vec![("loading", u8::from(is_cluster.is_none()).to_string())]),
        ("Stats", stats),
        ("Replication", replication),
        ("Cluster", is_cluster.iter().map(|it| ("cluster_enabled", u8::from(*it).to_string())).collect()),
        ("Keyspace", keys),
    ]
}

/// Redis' name for what the node does when memory runs short.
pub(super) const fn policy(options: &GatewayOptions) -> &'static str {
    match options.when_full {
        WhenFull::Refuse => "noeviction",
        WhenFull::Evict => "allkeys-lru",
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{NodeStatus, PartitionCounts};

    use super::*;

    #[test]
    fn a_section_is_told_alone() {
        let node =
            |name: &str| NodeStatus { name: name.to_owned(), keys: Some(20), in_sync: 64, ..NodeStatus::default() };
        let status = ClusterStatus {
            nodes: ["n1", "n2", "n3"].map(node).to_vec(),
            partitions: PartitionCounts { total: 96, ..PartitionCounts::default() },
            ..ClusterStatus::default()
        };
        let reply = info(
            &status,
            &GatewayOptions::default(),
            NodeFacts { uptime_s: 7, has_hash_slots: Some(true) },
            &["keyspace".to_owned()],
        );
        assert_eq!(reply, Reply::fixed("# Keyspace\r\ndb0:keys=30,expires=0,avg_ttl=0\r\n"));
        let Reply::Text(all) =
            info(&status, &GatewayOptions::default(), NodeFacts { uptime_s: 7, has_hash_slots: Some(true) }, &[])
        else {
            panic!("no text")
        };
        let all = String::from_utf8_lossy(&all).into_owned();
        assert!(all.contains("\r\n\r\n# Clients\r\n") && all.contains("\r\ncluster_enabled:1\r\n"), "{all}");
    }
}
