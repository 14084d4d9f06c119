//! Diagnoses what is wrong with a cluster, and names the command that mends it. `jumpgate status` and the dashboard
//! show the same lines.

mod no_quorum;
pub mod recovery;
mod short_copies;

pub use no_quorum::{has_restarted, without_quorum};
use serde::{Deserialize, Serialize};

use super::{ClusterStatus, FullStatus, Location, NodeJournal, PartitionMap, RivalCluster, Role};
use crate::base::{Feature, Level};

/// The data that no running node has in sync: the member `damage` of `/v1/cluster`.
///
/// Without a quorum no node can declare a partition lost, so the counts of [`ClusterStatus`] don't show this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Damage {
    /// The number of such partitions.
    pub partitions: u32,
    /// The databases in them, whether or not they had keys.
    pub databases: Vec<u8>,
}

impl Damage {
    /// The damage according to one node's `status` and `map`; `None` if there is none. `databases` yields each
    /// database's number and location.
    #[must_use]
    pub fn of(
        status: &ClusterStatus,
        map: &PartitionMap,
        databases: impl Iterator<Item = (u8, Location)>,
    ) -> Option<Self> {
        let is_gone = |slot: &u8| {
            status.nodes.get(usize::from(*slot)).is_none_or(|node| matches!(node.role, Role::Dead | Role::Starting))
        };
        let is_damaged = |state: &u16| {
            let state = map.states.get(usize::from(*state));
            state.is_some_and(|state| {
                state.lost || (!status.quorum || state.primary.is_none()) && state.in_sync.iter().all(is_gone)
            })
        };
        let partitions = map.partitions.iter().filter(|state| is_damaged(state)).count() as u32;
        let databases =
            databases.filter(|(_, at)| map.partitions.get(usize::from(at.partition)).is_some_and(is_damaged));
        (partitions > 0).then(|| Self { partitions, databases: databases.map(|(number, _)| number).collect() })
    }
}

/// A line for each problem and its cure; none for a healthy cluster. Names and texts that come from nodes aren't
/// escaped.
#[must_use]
pub fn lines(answer: &FullStatus) -> Vec<String> {
    let FullStatus { status, kept, journal, rivals, .. } = answer;
    if !rivals.is_empty() {
        // Any other cure could favour the wrong cluster.
        let mut lines = vec![format!("warning: {}", RivalCluster::describe_all(rivals))];
        let is_founded = status.partitions.total > 0;
        if is_founded && journal.nodes.is_empty() {
            lines.push("choose now: without journals, each cluster has its data only in memory".to_owned());
        } else if is_founded && !Level(status.level).has(Feature::Succession) {
            lines.push(
                "choose now, and restart no node: until the upgrade is finished, it may join either cluster".to_owned(),
            );
        }
        return lines;
    }
    let mut lines = Vec::from_iter(kept.waiting.iter().map(|why| format!("waiting: {why}")));
    lines.extend(damage(answer));
    lines.extend(without_quorum(status, journal).iter().flat_map(|text| text.lines().map(str::to_owned)));
    for NodeJournal { node, trouble, lost_partitions, .. } in &journal.nodes {
        lines.extend(trouble.iter().map(|why| format!("warning: the journal of {node} falls behind: {why}")));
        if *lost_partitions > 0 && !Level(status.level).has(Feature::Revivals) {
            lines.push(format!(
                "the journal of {node} has {lost_partitions} lost partitions: to get them back, stop all nodes and start them again"
            ));
        }
    }
    if let Some(waiting) = &journal.waiting {
        lines.push(format!("waiting: {}", waiting.describe()));
        for node in status.nodes.iter().filter(|node| node.outside && waiting.awaited.contains(&node.name)) {
            lines.push(format!("{0} was removed. To let it bring its copies: jumpgate node add {0}", node.name));
        }
    } else if status.quorum && status.partitions.lost > 0 {
        let command = if journal.nodes.is_empty() { "accept-loss" } else { "recover" };
        lines.push(format!("to give lost partitions up and use their keys again: jumpgate {command}"));
        lines.push("after that, a backup restores them: jumpgate import FILE --merge".to_owned());
    } else if status.quorum && status.partitions.unavailable > 0 {
        lines.push(format!("waiting: {}", recovery::silent_holders(status)));
    }
    lines.extend(short_copies::explain(status));
    lines.extend(answer.layout.iter().flat_map(|layout| &layout.refusals).map(|why| format!("warning: {why}")));
    lines
}

fn damage(FullStatus { status, damage, journal, .. }: &FullStatus) -> Option<String> {
    let Damage { partitions, databases } = damage.as_ref()?;
    let what = match status.quorum {
        true if journal.waiting.is_some() || status.partitions.lost < *partitions => "aren't served",
        true => "are lost",
        false => "have no complete copy on a survivor",
    };
    let which = match Vec::from_iter(databases.iter().map(u8::to_string)).as_slice() {
        [] => "no database".to_owned(),
        [only] => format!("all of database {only}"),
        several => format!("all of the databases {}", several.join(", ")),
    };
    Some(format!(
        "{partitions} of {} partitions {what}: part of the main key space, and {which}",
        status.partitions.total
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{NodeStatus, PartitionCounts, PartitionState};

    /// n1 has survived, n2 has restarted, and n3 is silent. Database 7 + i is in partition i.
    fn advice(quorum: bool, states: Vec<PartitionState>) -> Vec<String> {
        let node = |role| NodeStatus { role, voter: true, last_heard_ms: Some(1), ..NodeStatus::default() };
        let (total, lost) = (states.len() as u16, states.iter().filter(|state| state.lost).count() as u32);
        let status = ClusterStatus {
            quorum,
            nodes: [Role::Candidate, Role::Starting, Role::Dead].map(node).to_vec(),
            partitions: PartitionCounts { total: total.into(), lost, ..PartitionCounts::default() },
            ..ClusterStatus::default()
        };
        let map = PartitionMap { states, partitions: (0..total).collect(), ..PartitionMap::default() };
        let databases =
            (0..total).map(|partition| (7 + partition as u8, Location { partition, ..Location::default() }));
        let damage = Damage::of(&status, &map, databases);
        lines(&FullStatus { status, damage, ..FullStatus::default() })
    }

    fn held_by(slots: &[u8]) -> PartitionState {
        PartitionState {
            primary: slots.first().copied(),
            in_sync: slots.to_vec(),
            lost: slots.is_empty(),
            ..PartitionState::default()
        }
    }

    #[test]
    fn without_a_quorum_the_copies_of_restarted_and_silent_nodes_do_not_count() {
        let said = advice(false, vec![held_by(&[0, 1]), held_by(&[1, 2]), held_by(&[1])]);
        assert!(said[0].starts_with("2 of 3 partitions have no complete copy") && said[0].ends_with("databases 8, 9"));
        assert!(said.last().is_some_and(|line| line.contains("jumpgate unsafe-recover")), "{said:?}");
        assert!(advice(false, vec![held_by(&[0, 1])])[0].starts_with("no majority"));
    }

    #[test]
    fn with_a_quorum_only_the_leader_declares_partitions_lost() {
        assert_eq!(advice(true, vec![held_by(&[1, 2])]), [""; 0]);
        let said = advice(true, vec![held_by(&[1, 2]), held_by(&[])]);
        assert_eq!(said[0], "1 of 2 partitions are lost: part of the main key space, and all of database 8");
        assert!(said[1].ends_with("jumpgate accept-loss"), "{said:?}");
    }
}
