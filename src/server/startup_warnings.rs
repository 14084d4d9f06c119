//! Warnings after a start: why a node finds no cluster, for example because another process has its id, and which
//! settings the cluster ignores.

use std::time::Duration;

use jumpgate_gateway::service::Core as _;
use jumpgate_types::api::advice::without_quorum;
use jumpgate_types::api::{ClusterStatus, JournalStatus};
use tracing::warn;

use super::Server;
use super::memory_plan::MemoryPlan;
use crate::config::{ClusterConfig, Config, NodeConfig, Replicas};
use crate::net::listen;

/// How long a node looks for its cluster before it warns. The pause between warnings then doubles, up to the maximum.
const COMPLAIN_AFTER: Duration = Duration::from_secs(5);
const COMPLAIN_EVERY_MAX: Duration = Duration::from_secs(60);
/// How often a starting node checks whether it is ready.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Logs what a node without a cluster may be waiting for. This process may be the second one with its id. The other
/// nodes then know only the first process, and never answer.
pub(super) async fn warn_until_ready(server: &Server, node: &NodeConfig) {
    let (name, pulse) = (&node.id, node.pulse.to_string());
    let mut pause = COMPLAIN_AFTER;
    loop {
        if tokio::time::timeout(pause, until_ready(server)).await.is_ok() {
            return;
        }
        let status = server.engine.status().await;
        // A node beside a rival waits for an operator, as the next warning says.
        let has_rival = !server.engine.rivals().is_empty();
        let advice = if has_rival { None } else { without_quorum(&status, &JournalStatus::default()) };
        let why = advice
            .map_or_else(|| "`jumpgate status` says what it waits for".to_owned(), |lines| lines.replace('\n', "; "));
        warn!("{name} can't serve yet: {why}");
        if let Some(why) = server.engine.kept().waiting {
            warn!("{why}");
        }
        let asked = pulse.clone();
        // Looking up a name blocks.
        if let Ok(Some(at)) = tokio::task::spawn_blocking(move || listen::elsewhere(&asked)).await {
            warn!(
                "others look for {name} at {pulse}, which is {at} and no address of this machine. If no NAT explains \
                 this, a second process is {name}: stop one of them, or give it an id of its own"
            );
        }
        pause = (2 * pause).min(COMPLAIN_EVERY_MAX);
    }
}

async fn until_ready(server: &Server) {
    while !server.engine.health().ready {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Logs settings that were fixed with other values when the cluster was founded.
pub(super) async fn warn_of_ignored_settings(server: &Server, config: &Config) {
    for setting in ignored(config, &server.engine.status().await) {
        warn!("the configuration says {setting}: this was fixed when the cluster was founded");
    }
}

/// Logs that a node of an upgraded cluster has a higher limit for data than fits its machine.
pub(super) fn warn_of_earlier_memory_limit(server: &Server, config: &Config, node: &NodeConfig) {
    let memory = MemoryPlan::find(config, 1);
    if memory.earlier_data_bytes() == Some(server.engine.memory_bytes_max()) {
        memory.warn_of_earlier_limit(&node.id);
    }
}

fn ignored(config: &Config, status: &ClusterStatus) -> Vec<String> {
    let cluster = &config.cluster;
    // "auto" follows the number of nodes.
    let replicas = match cluster.replicas {
        Replicas::Number(_) => u64::from(config.replicas()),
        Replicas::Auto => u64::from(status.replicas),
    };
    // The default depends on the number of nodes and on the release, so a difference from it is no reason to warn.
    let is_default = cluster.partitions == ClusterConfig::partitions_default(config.nodes.len());
    let partitions = if is_default { status.partitions.total } else { cluster.partitions.into() };
    let settings = [
        ("replicas", replicas, u64::from(status.replicas)),
        ("min_copies", u64::from(cluster.min_copies.min(config.replicas())), u64::from(status.min_copies)),
        ("partitions", u64::from(partitions), u64::from(status.partitions.total)),
    ];
    let others = settings.into_iter().filter(|(_, said, counts)| said != counts && status.partitions.total > 0);
    others.map(|(name, said, counts)| format!("{name} = {said}, and the cluster has {counts}")).collect()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::PartitionCounts;

    use super::*;
    use crate::config::Ports;

    #[test]
    fn ignored_settings_are_named_with_the_values_in_force() {
        let mut config = Config::loopback("store", &[Ports { pulse: 1, stream: 2, gateway: 3 }; 3]);
        config.cluster.replicas = Replicas::Number(3);
        config.cluster.min_copies = 2;
        config.cluster.partitions = 64;
        let partitions = PartitionCounts { total: 64, ..PartitionCounts::default() };
        let mut status = ClusterStatus { replicas: 3, min_copies: 2, partitions, ..ClusterStatus::default() };
        assert_eq!(ignored(&config, &status), [] as [&str; 0]);
        status.replicas = 2;
        assert_eq!(ignored(&config, &status), ["replicas = 3, and the cluster has 2"]);
        config.cluster.replicas = Replicas::Auto;
        config.cluster.partitions = 128;
        assert_eq!(ignored(&config, &status), ["partitions = 128, and the cluster has 64"]);
        config.cluster.partitions = ClusterConfig::default().partitions;
        assert_eq!(
            ignored(&config, &status),
            [] as [&str; 0],
            "an earlier release has founded it with its own default"
        );
        status.partitions.total = 0;
        assert_eq!(ignored(&config, &status), [] as [&str; 0], "there is no cluster yet");
    }
}
