//! What commands say about the nodes' limits of memory. Only a node itself knows its limit, so each is asked.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use indicatif::BinaryBytes;
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, MemoryLimits, NodeStatus, Role};
use jumpgate_types::base::{Level, Release};

use super::output::printable;

/// How long `status` waits for a node. Its advertised address may be out of reach from here.
const STATUS_WAITS: Duration = Duration::from_millis(500);
/// A plan is worth a longer wait.
const PLAN_WAITS: Duration = Duration::from_secs(3);

/// A line for each node whose limits don't fit. `client` has just got `status`.
pub(super) async fn warnings(client: &Client, status: &ClusterStatus) -> Vec<String> {
    let line = |(node, limits): (&NodeStatus, Option<MemoryLimits>)| {
        Some(format!("WARNING: {}: {}", printable(&node.name), printable(&limits?.warning?)))
    };
    of_each_node(client, status, STATUS_WAITS).await.into_iter().filter_map(line).collect()
}

/// What finishing the upgrade does to the nodes' limits, as further steps of the upgrade's plan.
pub(super) async fn upgrade_steps(client: &Client) -> Vec<String> {
    match client.status().await {
        Ok(status) if !upgrade_changes_limits(&status) => Vec::new(),
        Ok(status) => {
            let nodes = of_each_node(client, &status, PLAN_WAITS).await;
            nodes.into_iter().filter_map(|(node, limits)| upgrade_step(node, limits.as_ref())).collect()
        }
        Err(error) => vec![format!("WARNING: it isn't known whether a node would be full: {error}")],
    }
}

/// The limits of the living nodes in `status`, by name; `None` for a node that doesn't answer.
pub async fn memory_limits_by_node(client: &Client, status: &ClusterStatus) -> BTreeMap<String, Option<MemoryLimits>> {
    let nodes = of_each_node(client, status, PLAN_WAITS).await;
    nodes.into_iter().map(|(node, limits)| (node.name.clone(), limits)).collect()
}

/// Only reaching level 4 changes the nodes' limits.
fn upgrade_changes_limits(status: &ClusterStatus) -> bool {
    Level(status.level) < Level::FOURTH
        && status.upgrade.as_ref().is_some_and(|upgrade| Level(upgrade.to) >= Level::FOURTH)
}

fn upgrade_step(node: &NodeStatus, limits: Option<&MemoryLimits>) -> Option<String> {
    let (name, held) = (&node.name, node.memory_bytes.unwrap_or_default());
    let holds = BinaryBytes(held);
    let Some(limits) = limits else {
        let url = &node.url;
        return Some(format!(
            "{name} holds {holds}, and can't be asked at {url} for its new memory limit: see its log"
        ));
    };
    let later = limits.data_bytes_after_upgrade?;
    let change = format!("its memory limit goes from {} to {}", BinaryBytes(limits.data_bytes), BinaryBytes(later));
    Some(if held < later {
        format!("{name} holds {holds}, and {change}")
    } else {
        let effect = "It would refuse writes, or evict. First give it more memory, or set [limits] memory";
        format!("WARNING: {name} WOULD BE FULL: it holds {holds}, and {change}. {effect}")
    })
}

/// The limits of each living node whose release tells them; `None` if it doesn't answer within `wait`.
async fn of_each_node<'a>(
    client: &Client,
    status: &'a ClusterStatus,
    wait: Duration,
) -> Vec<(&'a NodeStatus, Option<MemoryLimits>)> {
    let earlier = [Release::FIRST, Release::SECOND, Release::THIRD].map(|release| release.to_string());
    let tells = |node: &&NodeStatus| {
        node.role != Role::Dead && node.release.as_ref().is_some_and(|release| !earlier.contains(release))
    };
    let ask = async |node: &NodeStatus| {
        let client = if node.name == status.node { client.of_last() } else { client.of_gateway(&node.url)? };
        // A load balancer may lead to another node.
        client.with_timeout(wait).memory_limits().await.ok()?.filter(|limits| limits.node == node.name)
    };
    let nodes: Vec<&NodeStatus> = status.nodes.iter().filter(tells).collect();
    let limits = join_all(nodes.iter().map(|node| ask(node))).await;
    nodes.into_iter().zip(limits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_of_an_upgrade_names_a_node_that_would_be_full() {
        let step = |held_mib: u64, limits: Option<&MemoryLimits>| {
            let node = NodeStatus { name: "n2".into(), memory_bytes: Some(held_mib << 20), ..NodeStatus::default() };
            upgrade_step(&node, limits).unwrap_or_default()
        };
        let limits =
            |in_force| MemoryLimits::new("n2".into(), 80 << 20, 40 << 20, None, None).with_limit_in_force(in_force);
        let (lowered, same) = (limits(2 << 30), limits(80 << 20));
        assert_eq!(
            step(79, Some(&lowered)),
            "n2 holds 79.00 MiB, and its memory limit goes from 2.00 GiB to 80.00 MiB"
        );
        assert!(step(80, Some(&lowered)).starts_with("WARNING: n2 WOULD BE FULL"));
        assert_eq!(step(80, Some(&same)), "");
        assert!(step(80, None).contains("can't be asked"));
    }
}
