//! Decides the next step of a scaling from the state of the pods. A pod's ordinal is its node's slot.
//!
//! Nodes read cluster.toml only when they start, so old pods must restart before new nodes can join. Kubernetes doesn't
//! do that: its rollout waits until the new pods are ready. The rollout also stands still while a pod lacks a volume
//! that the StatefulSet has got. So [`grow`] restarts running pods in just these two cases, and never beside a rollout.
//!
//! A rollout also waits for a pod that can't start with an earlier template. That pod has no data, so [`grow`] replaces it at once.

use std::fmt;

use jumpgate_types::api::{ClusterStatus, NodeStatus};

/// One pod of the StatefulSet.
#[derive(Clone, Debug)]
pub(super) struct Pod {
    pub(super) ordinal: usize,
    pub(super) name: String,
    pub(super) uid: String,
    /// Whether it has started, and isn't being deleted.
    pub(super) is_running: bool,
    /// Whether it runs, and has had all its copies.
    pub(super) is_ready: bool,
    /// Whether it has never started, and was made from an earlier template.
    pub(super) is_stuck: bool,
    /// Whether it has a volume for each claim of the StatefulSet.
    pub(super) has_volumes: bool,
    /// The status of the pod's node, or why there is none.
    pub(super) status: Result<ClusterStatus, String>,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Done,
    /// Wait, for this reason.
    Wait(String),
    Restart {
        name: String,
        uid: String,
    },
    Add {
        leader: String,
        node: String,
    },
    /// Asking again does no harm, so this step is repeated until the node has left.
    Remove {
        leader: String,
        node: String,
        partitions: u32,
    },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("the cluster has the wanted nodes"),
            Self::Wait(why) => f.write_str(why),
            Self::Restart { name, .. } => write!(f, "restarting {name}"),
            Self::Add { node, .. } => write!(f, "adding {node}"),
            Self::Remove { node, partitions, .. } => write!(f, "removing {node}, which holds {partitions} partitions"),
        }
    }
}

/// The next step towards a cluster without the nodes after the first `nodes`.
pub(super) fn shrink(nodes: usize, pods: &[Pod]) -> Step {
    let Some(status) = of_leader(pods) else { return no_leader(pods) };
    // The journals of the nodes that go may have the only copies.
    if let Some(wait) = await_lost(status) {
        return wait;
    }
    let holds = |node: &NodeStatus| node.in_sync + node.learning;
    let going = status.nodes.iter().skip(nodes).filter(|node| !node.outside || node.voter || holds(node) > 0);
    // All nodes begin to leave at once, or copies would move to a node that goes next. After that the fullest node is
    // asked again, because the status doesn't tell a leaving node from one that is only drained.
    going.max_by_key(|node| (!node.draining && !node.outside, holds(node))).map_or(Step::Done, |node| Step::Remove {
        leader: status.node.clone(),
        node: node.name.clone(),
        partitions: holds(node),
    })
}

/// The next step towards a cluster with the first `nodes` nodes.
pub(super) fn grow(nodes: usize, pods: &[Pod]) -> Step {
    if let Some(pod) = pods.iter().find(|pod| pod.is_stuck) {
        return Step::Restart { name: pod.name.clone(), uid: pod.uid.clone() };
    }
    // Kubernetes makes no further pods while an earlier one lacks a volume.
    let awaited = if pods.iter().all(|pod| pod.has_volumes) { nodes } else { nodes.min(pods.len()) };
    // Ordinals differ and are in order.
    let Some(pods) = pods.get(..awaited).filter(|pods| pods.last().is_some_and(|pod| pod.ordinal + 1 == awaited))
    else {
        return Step::Wait("some pods don't exist yet".to_owned());
    };
    // Wait for silent pods: a new pod that waits for a machine would take the machine of a restarted pod.
    if let Some(why) = pods.iter().find_map(silence) {
        return Step::Wait(why);
    }
    let Some(status) = of_leader(pods) else { return no_leader(pods) };
    let is_stale = |pod: &&Pod| !pod.has_volumes || pod.status.as_ref().is_ok_and(|own| own.nodes.len() < nodes);
    let is_ready = |slot: usize| pods.get(slot).is_some_and(|pod| pod.is_ready);
    let mut members = status.nodes.iter().take(nodes).enumerate().filter(|(_, node)| !node.outside);
    let unready = members.find(|(slot, node)| !is_ready(*slot) || !node.voter).map(|(_, node)| &node.name);
    // Restart the first stale pod, or Kubernetes wouldn't recreate it.
    let stale = pods.iter().find(is_stale);
    let missing = status.nodes.iter().take(nodes).find(|node| node.outside || node.draining);
    match (stale, missing, unready) {
        (None, Some(node), _) => Step::Add { leader: status.node.clone(), node: node.name.clone() },
        (_, _, Some(name)) => {
            await_lost(status).unwrap_or_else(|| Step::Wait(format!("{name} doesn't have its copies and its vote yet")))
        }
        (None, None, None) => Step::Done,
        (Some(_), _, None) if status.partitions.full < status.partitions.total => {
            Step::Wait("some partitions lack copies; `jumpgate status` says why".to_owned())
        }
        (Some(pod), _, None) => Step::Restart { name: pod.name.clone(), uid: pod.uid.clone() },
    }
}

/// The leader's own status. That of another node may be behind.
fn of_leader(pods: &[Pod]) -> Option<&ClusterStatus> {
    let leads = |it: &&ClusterStatus| it.quorum && it.partitions.total > 0 && it.leader.as_ref() == Some(&it.node);
    pods.iter().filter_map(|pod| pod.status.as_ref().ok()).filter(leads).max_by_key(|status| status.term)
}

fn await_lost(status: &ClusterStatus) -> Option<Step> {
    let lost = status.partitions.lost;
    (lost > 0).then(|| Step::Wait(format!("{lost} partitions are lost; `jumpgate status` says how to get them back")))
}

fn no_leader(pods: &[Pod]) -> Step {
    let silent = pods.iter().find_map(silence).unwrap_or_else(|| "`jumpgate status` says why".to_owned());
    Step::Wait(format!("no node leads the cluster; {silent}"))
}

fn silence(pod: &Pod) -> Option<String> {
    pod.status.as_ref().err().map(|why| format!("{}: {why}", pod.name))
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::PartitionCounts;

    use super::*;

    /// A pod for each of `configured`, with so many nodes in its cluster.toml. The first leads `members` nodes.
    fn pods(members: usize, configured: &[usize]) -> Vec<Pod> {
        let node = |slot: usize| NodeStatus {
            name: format!("p{slot}"),
            voter: slot < members,
            outside: slot >= members,
            in_sync: if slot < members { 4 } else { 0 },
            ..NodeStatus::default()
        };
        let pod = |(ordinal, nodes): (usize, &usize)| Pod {
            ordinal,
            name: format!("p{ordinal}"),
            uid: String::new(),
            is_running: true,
            is_ready: ordinal < members,
            is_stuck: false,
            has_volumes: true,
            status: Ok(ClusterStatus {
                node: format!("p{ordinal}"),
                leader: Some("p0".to_owned()),
                quorum: true,
                partitions: PartitionCounts { total: 8, full: 8, ..PartitionCounts::default() },
                nodes: (0..*nodes).map(node).collect(),
                ..ClusterStatus::default()
            }),
        };
        configured.iter().enumerate().map(pod).collect()
    }

    fn leader(pods: &mut [Pod]) -> &mut ClusterStatus {
        pods[0].status.as_mut().expect("it answers")
    }

    #[test]
    fn new_nodes_are_added_once_every_pod_knows_them() {
        let next = |members, configured: [usize; 5]| grow(5, &pods(members, &configured)).to_string();
        assert_eq!(next(3, [3, 3, 3, 5, 5]), "restarting p0");
        assert_eq!(next(3, [5, 3, 5, 5, 5]), "restarting p1");
        assert_eq!(next(3, [5; 5]), "adding p3");
        assert_eq!(next(4, [5; 5]), "adding p4");
        assert_eq!(grow(5, &pods(5, &[5; 5])), Step::Done);
    }

    #[test]
    fn pods_without_a_volume_restart_from_the_first_and_need_no_new_pods() {
        let mut pods = pods(3, &[5, 3, 3]);
        pods[1..].iter_mut().for_each(|pod| pod.has_volumes = false);
        assert_eq!([3, 5].map(|nodes| grow(nodes, &pods).to_string()), ["restarting p1"; 2]);
        assert!(matches!(grow(3, &pods[..2]), Step::Wait(_)), "the pod of a member is missing");
    }

    #[test]
    fn no_pod_restarts_while_anything_else_is_missing() {
        let faults: [fn(&mut Vec<Pod>); 6] = [
            |pods| drop(pods.remove(3)),
            |pods| pods[4].status = Err("pending".to_owned()),
            |pods| pods[1].is_ready = false,
            |pods| leader(pods).nodes[1].voter = false,
            |pods| leader(pods).partitions.full = 7,
            |pods| leader(pods).quorum = false,
        ];
        for (nth, fault) in faults.iter().enumerate() {
            let mut pods = pods(3, &[3, 3, 3, 5, 5]);
            fault(&mut pods);
            assert!(matches!(grow(5, &pods), Step::Wait(_)), "fault {nth}");
        }
    }

    #[test]
    fn a_pod_that_cannot_start_with_an_earlier_template_is_replaced_in_an_outage() {
        let mut pods = pods(3, &[3; 3]);
        leader(&mut pods).quorum = false;
        (pods[1].is_stuck, pods[1].status) = (true, Err("pending".to_owned()));
        assert_eq!(grow(3, &pods).to_string(), "restarting p1");
    }

    #[test]
    fn no_node_leaves_while_partitions_are_lost() {
        let mut five = pods(5, &[5; 5]);
        leader(&mut five).partitions.lost = 2;
        assert!(shrink(3, &five).to_string().starts_with("2 partitions are lost"));
    }

    #[test]
    fn pods_may_go_only_when_the_leader_says_that_their_nodes_have_left() {
        let mut five = pods(5, &[5; 5]);
        assert_eq!(shrink(3, &five).to_string(), "removing p4, which holds 4 partitions");
        leader(&mut five).nodes[4].draining = true;
        assert_eq!(shrink(3, &five).to_string(), "removing p3, which holds 4 partitions");
        let mut three = pods(3, &[5; 5]);
        assert_eq!(shrink(3, &three), Step::Done);
        leader(&mut three).nodes[3].voter = true;
        assert_eq!(shrink(3, &three).to_string(), "removing p3, which holds 0 partitions");
        three[0].status = Err("silent".to_owned());
        assert_eq!(shrink(3, &three).to_string(), "no node leads the cluster; p0: silent");
    }
}
