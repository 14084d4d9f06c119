//! What only the upgrade of a cluster without [`Feature::AutomaticMemoryLimit`] needs. Finishing it may lower the
//! nodes' memory limits, so its plan says how each limit changes.

use indicatif::BinaryBytes;
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, MemoryLimits, NodeStatus};
use jumpgate_types::base::{Feature, Level};

use super::memory_limits::{PLAN_WAITS, of_each_node};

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

fn upgrade_changes_limits(status: &ClusterStatus) -> bool {
    !Level(status.level).has(Feature::AutomaticMemoryLimit)
        && status.upgrade.as_ref().is_some_and(|upgrade| Level(upgrade.to).has(Feature::AutomaticMemoryLimit))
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
