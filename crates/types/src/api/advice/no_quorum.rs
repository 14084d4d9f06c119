//! Why a cluster has no quorum, and the cheapest cure.

use crate::api::{ClusterStatus, JournalStatus, NodeStatus, Role};

/// What happens while [`JournalStatus::is_resuming`] is set.
pub(super) const RESUMING: &str = "enough nodes run with their journals, and resume by themselves within seconds";

/// Whether this voter has restarted, and its new process waits to be let in.
#[must_use]
pub fn has_restarted(node: &NodeStatus) -> bool {
    node.voter && node.role == Role::Starting && node.last_heard_ms.is_some()
}

/// The advice for a cluster without a quorum; `None` if there is a quorum, or no cluster yet.
#[must_use]
pub fn without_quorum(status: &ClusterStatus, journal: &JournalStatus) -> Option<String> {
    if status.quorum {
        return None;
    }
    if journal.is_resuming {
        return Some(format!("waiting: {RESUMING}"));
    }
    if status.partitions.total == 0 {
        let member = status.nodes.iter().find(|node| node.role == Role::Follower && status.cluster_id.is_empty())?;
        let (me, name, url) = (&status.node, &member.name, &member.url);
        return Some(format!(
            "{me} has no cluster, and waits for the leader of the cluster that {name} belongs to. If this lasts, see why: jumpgate \
             status --url {url}"
        ));
    }
    let voters = status.nodes.iter().filter(|node| node.voter);
    let (restarted, others): (Vec<_>, Vec<_>) = voters.partition(|node| has_restarted(node));
    let (silent, alive): (Vec<_>, Vec<_>) = others.into_iter().partition(|node| node.role == Role::Dead);
    let count = restarted.len() + silent.len() + alive.len();
    if 2 * alive.len() > count {
        let advice = "a majority of the voters was heard a moment ago. If this lasts, check the pulse and stream ports between them";
        return Some(advice.to_owned());
    }
    let mut lines =
        vec![format!("no majority: {} of {count} voters can vote, and {} are needed", alive.len(), count / 2 + 1)];
    if !restarted.is_empty() {
        lines.push(format!("restarted, and without a vote until a leader lets them in: {}", names(&restarted)));
    }
    // Earlier releases always wait for an operator.
    let is_earlier = |node: &&NodeStatus| matches!(node.release.as_deref(), Some("0.1.0" | "0.2.0"));
    let is_half = 2 * alive.len() == count && !alive.iter().any(is_earlier);
    let may_return = 2 * (alive.len() + silent.len()) > count;
    if may_return {
        lines.push(format!("silent: {}. If they are cut off or paused, bring them back as they are", names(&silent)));
    }
    let survivor = &alive.first()?.url;
    if !journal.nodes.is_empty() {
        let troubled = journal.nodes.iter().filter(|it| it.trouble.is_some()).map(|it| it.node.as_str());
        let troubled = troubled.collect::<Vec<_>>().join(", ");
        lines.extend((!troubled.is_empty()).then(|| format!("mend the disk of {troubled} without a restart")));
        let enough = if journal.majority_suffices {
            "most nodes run with their old journals on working disks"
        } else {
            "a process runs for every node"
        };
        lines.push(format!("once {enough}, they go on by themselves with memory and journals"));
        lines.push(format!(
            "if that can't be, this shows what going on costs, and asks: jumpgate recover --url {survivor}"
        ));
        return Some(lines.join("\n"));
    }
    let if_not = if is_half {
        let start = if silent.is_empty() { "" } else { "if they have ended, start them: " };
        lines.push(format!("{start}the survivors go on by themselves within seconds if they have every partition"));
        "otherwise an operator has to decide"
    } else if may_return {
        "if they have ended, starting them isn't enough"
    } else {
        lines.push("the survivors can't know whether the others acknowledged writes without them".to_owned());
        "waiting doesn't help"
    };
    lines.push(format!("{if_not}. This shows what going on costs, and asks: jumpgate unsafe-recover --url {survivor}"));
    Some(lines.join("\n"))
}

fn names(nodes: &[&NodeStatus]) -> String {
    nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Role::{Candidate, Dead, Follower, Starting};
    use crate::api::{NodeJournal, PartitionCounts};

    fn seen_by_n1(roles: &[Role]) -> ClusterStatus {
        let node = |(nth, role): (usize, &Role)| NodeStatus {
            name: format!("n{nth}"),
            url: format!("http://n{nth}"),
            role: *role,
            voter: true,
            last_heard_ms: (nth > 1).then_some(10),
            ..NodeStatus::default()
        };
        let partitions = PartitionCounts { total: 16, ..PartitionCounts::default() };
        let nodes = (1..).zip(roles).map(node).collect();
        ClusterStatus { node: "n1".to_owned(), partitions, nodes, ..ClusterStatus::default() }
    }

    #[test]
    fn the_cheapest_cure_comes_first() {
        let cures =
            ["check the pulse", "bring them back", "start them:", "by themselves", "doesn't help", "--url http://n1"];
        for (roles, expected) in [
            (&[Candidate, Candidate, Dead][..], &[0][..]),
            (&[Candidate, Dead, Dead], &[1, 5]),
            (&[Candidate, Starting, Dead], &[1, 5]),
            (&[Candidate, Starting, Starting], &[4, 5]),
            (&[Candidate, Candidate, Starting, Dead], &[1, 2, 3, 5]),
            (&[Candidate, Starting], &[3, 5]),
            (&[Candidate, Starting, Starting, Starting, Dead], &[4, 5]),
        ] {
            let text = without_quorum(&seen_by_n1(roles), &JournalStatus::default()).expect("there is no quorum");
            let mut named: Vec<usize> = (0..cures.len()).filter(|nth| text.contains(cures[*nth])).collect();
            named.sort_by_key(|nth| text.find(cures[*nth]));
            assert_eq!(named, expected, "{roles:?}: {text}");
        }
        assert_eq!(
            without_quorum(
                &ClusterStatus { quorum: true, ..seen_by_n1(&[Follower, Follower, Dead]) },
                &JournalStatus::default()
            ),
            None
        );
    }

    #[test]
    fn a_survivor_of_an_earlier_release_is_not_said_to_go_on_by_itself() {
        let mut status = seen_by_n1(&[Candidate, Starting]);
        status.nodes[0].release = Some("0.2.0".to_owned());
        assert!(
            without_quorum(&status, &JournalStatus::default())
                .is_some_and(|text| !text.contains("by themselves") && text.contains("unsafe-recover"))
        );
    }

    #[test]
    fn with_journals_the_cure_is_to_start_enough_nodes() {
        for (majority_suffices, enough) in [(true, "once most nodes run"), (false, "runs for every node")] {
            let journal = JournalStatus {
                nodes: vec![NodeJournal::new("n1".to_owned())],
                majority_suffices,
                ..JournalStatus::default()
            };
            let text = without_quorum(&seen_by_n1(&[Candidate, Starting, Dead]), &journal).expect("there is no quorum");
            assert!(text.contains(enough) && !text.contains("unsafe-recover"), "{text}");
        }
    }

    #[test]
    fn mending_a_disk_comes_before_a_forced_recovery() {
        let nodes = vec![NodeJournal { trouble: Some("it is full".to_owned()), ..NodeJournal::new("n1".to_owned()) }];
        let journal = JournalStatus { nodes, ..JournalStatus::default() };
        let text = without_quorum(&seen_by_n1(&[Candidate, Starting, Starting]), &journal).expect("there is no quorum");
        let (before, _) = text.split_once("jumpgate recover").expect("it is the last resort");
        assert!(before.contains("mend the disk of n1") && !before.contains("doesn't help"), "{text}");
    }

    #[test]
    fn an_empty_process_points_to_a_member() {
        let empty = |roles| {
            without_quorum(
                &ClusterStatus { partitions: PartitionCounts::default(), ..seen_by_n1(roles) },
                &JournalStatus::default(),
            )
        };
        assert_eq!(empty(&[Starting; 3]), None);
        assert!(empty(&[Starting, Starting, Follower]).is_some_and(|text| text.ends_with("status --url http://n3")));
    }
}
