//! What commands say about the nodes' limits of memory. Only a node itself knows its limit, so each is asked.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, MemoryLimits, NodeStatus, Role};
use jumpgate_types::base::Release;

use super::output::printable;

/// How long `status` waits for a node. Its advertised address may be out of reach from here.
const STATUS_WAITS: Duration = Duration::from_millis(500);
/// A plan is worth a longer wait.
pub(super) const PLAN_WAITS: Duration = Duration::from_secs(3);

/// A line for each node whose limits don't fit. `client` has just got `status`.
pub(super) async fn warnings(client: &Client, status: &ClusterStatus) -> Vec<String> {
    let line = |(node, limits): (&NodeStatus, Option<MemoryLimits>)| {
        Some(format!("WARNING: {}: {}", printable(&node.name), printable(&limits?.warning?)))
    };
    of_each_node(client, status, STATUS_WAITS).await.into_iter().filter_map(line).collect()
}

/// The limits of the living nodes in `status`, by name; `None` for a node that doesn't answer.
pub async fn memory_limits_by_node(client: &Client, status: &ClusterStatus) -> BTreeMap<String, Option<MemoryLimits>> {
    let nodes = of_each_node(client, status, PLAN_WAITS).await;
    nodes.into_iter().map(|(node, limits)| (node.name.clone(), limits)).collect()
}

/// The limits of each living node whose release tells them; `None` if it doesn't answer within `wait`.
pub(super) async fn of_each_node<'a>(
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
