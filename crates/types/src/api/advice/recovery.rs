//! Chooses the operation with which `jumpgate recover` lets a cluster go on.
//!
//! | the cluster | operation |
//! |---|---|
//! | has a rival | the operator chooses; then `init --force --without` the losing nodes, at each of them |
//! | isn't founded, and waits for nodes or their files | `init --force --without` those nodes |
//! | isn't founded, and its files may lack writes | `accept-loss` |
//! | has lost its majority, and some nodes have restarted with journals | `init --force` at one of them; the survivors follow |
//! | has lost its majority otherwise | `unsafe-recover` |
//! | runs, and has partitions without a primary | `accept-loss`, once the nodes have searched their journals |

use super::no_quorum::{RESUMING, has_restarted};
use crate::api::{AdminAction, ClusterStatus, FullStatus, Role};
use crate::base::{Feature, Level};

/// What one node's status calls for.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing: the cluster serves all partitions.
    Nothing,
    /// There are several clusters, and an operator has to choose the one that stays.
    Choose,
    /// The node at this URL knows more.
    Ask(String),
    /// This operation, at the node with this URL, or else at the node that was asked.
    Do(AdminAction, Option<String>),
    /// The cluster is taking a step of its own, as this sentence says.
    Wait(String),
    /// No operation helps, for this reason.
    Refuse(String),
}

/// The step that one node's status calls for.
#[must_use]
pub fn step_for(FullStatus { status, kept, journal, rivals, .. }: &FullStatus) -> Step {
    let without = |names: Vec<String>| AdminAction::InitForce { without: names };
    if !rivals.is_empty() {
        return Step::Choose;
    } else if journal.is_resuming {
        return Step::Wait(RESUMING.to_owned());
    } else if status.partitions.total == 0 {
        let member = status.nodes.iter().find(|node| node.role == Role::Follower && status.cluster_id.is_empty());
        return match (member, &kept.waiting) {
            (Some(member), _) => Step::Ask(member.url.clone()),
            (None, None) => Step::Wait("the cluster is being founded".to_owned()),
            (None, Some(_)) if kept.waits_for.is_empty() => Step::Do(AdminAction::AcceptLoss, None),
            (None, Some(_)) => Step::Do(without(kept.waits_for.clone()), None),
        };
    } else if !status.quorum {
        let silent = status.nodes.iter().filter(|node| node.role == Role::Dead).map(|node| node.name.clone());
        let silent: Vec<String> = silent.collect();
        return match status.nodes.iter().find(|node| has_restarted(node)) {
            Some(node) if !journal.nodes.is_empty() && !silent.is_empty() => {
                Step::Do(without(silent), Some(node.url.clone()))
            }
            _ => Step::Do(AdminAction::UnsafeRecover, None),
        };
    }
    if status.partitions.lost + status.partitions.unavailable == 0 {
        return Step::Nothing;
    } else if !journal.nodes.is_empty() && Level(status.level).has(Feature::Revivals) {
        return match journal.waiting.as_ref().map(|waiting| waiting.reading.join(", ")).as_deref() {
            None => Step::Wait("the nodes are comparing their journals".to_owned()),
            Some("") => Step::Do(AdminAction::AcceptLoss, None),
            Some(names) => Step::Wait(format!("the journal of {names} is being read")),
        };
    }
    match journal.nodes.iter().find(|node| node.lost_partitions > 0) {
        _ if status.partitions.lost == 0 => Step::Refuse(silent_holders(status)),
        Some(holder) => Step::Refuse(format!(
            "the journal of {} still has {} of the lost partitions. To get them back, stop all nodes and start them again. To \
             give them up: jumpgate accept-loss",
            holder.node, holder.lost_partitions
        )),
        None => Step::Do(AdminAction::AcceptLoss, None),
    }
}

/// The nodes that have to give up their data, so that the cluster of the node with this `answer` stays.
#[must_use]
pub fn losing_nodes(answer: &FullStatus) -> Vec<String> {
    answer.rivals.iter().skip(1).flat_map(|rival| rival.nodes.iter().cloned()).collect()
}

/// What to do about partitions whose copies are all on silent nodes, where no journal can revive them.
pub(super) fn silent_holders(status: &ClusterStatus) -> String {
    let silent = status.nodes.iter().filter(|node| node.role == Role::Dead).map(|node| node.name.as_str());
    format!(
        "{} partitions have all their copies on nodes that don't answer ({}). Reconnect them. If they have ended, start them, on \
         another machine if need be, and then run jumpgate recover",
        status.partitions.unavailable,
        silent.collect::<Vec<_>>().join(", ")
    )
}
