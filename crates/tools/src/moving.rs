//! Waits until the copies that an operation moves have moved: `jumpgate node … --wait`.
//!
//! An operation is done as soon as the cluster has decided it. The copies move afterwards, so a node that is stopped
//! too early takes copies away that are still needed.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use jumpgate_client::client::Client;
use jumpgate_types::api::{ClusterStatus, NodeStatus};

use super::Failure;
use super::output::{note, printable};

/// How often the status is polled.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// The change of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The node gets copies and a vote.
    Add,
    /// The node's copies move to other nodes.
    Drain,
    /// The node's copies move to other nodes, then it loses its vote.
    Remove,
}

impl Change {
    /// How many partitions still have to move, according to `status`; none if the change is complete. If the status is
    /// from before the change, nothing counts as moved.
    fn left(self, status: &ClusterStatus, node: &NodeStatus) -> Option<u32> {
        let held = node.in_sync + node.learning;
        // A node outside of the cluster knows no partitions. If it was just removed and speaks about itself, the change
        // is complete.
        if status.partitions.total == 0 {
            return (self != Self::Remove || status.node != node.name).then_some(0);
        }
        let (is_done, left) = match self {
            Self::Add => {
                let lacking = status.partitions.total - status.partitions.full.min(status.partitions.total);
                let is_in = node.voter && !node.draining && node.in_sync > 0 && node.learning == 0;
                (is_in && lacking == 0 && status.partitions.misplaced == 0, lacking.max(node.learning))
            }
            Self::Drain => (held == 0, held),
            Self::Remove => (held == 0 && !node.voter, held),
        };
        (!is_done).then_some(left)
    }

    fn done(self, name: &str) -> String {
        match self {
            Self::Add => format!("{name} has its share of the copies, and its vote"),
            Self::Drain => format!("{name} holds nothing any more and can be stopped"),
            Self::Remove => format!("{name} has left the cluster and can be stopped"),
        }
    }
}

/// Waits until `change` of the node `name` is complete, and reports it on stderr. Ctrl-C ends only the waiting.
pub(super) async fn wait(client: &Client, name: &str, change: Change) -> Result<(), Failure> {
    let style = ProgressStyle::with_template("{spinner} {msg}, {elapsed}").expect("the template is a constant");
    let bar = ProgressBar::new_spinner().with_style(style);
    let mut was_draining = false;
    loop {
        let status = client.status().await?;
        let node = status.nodes.iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| Failure::Failed(format!("the status names no node {}", printable(name))))?;
        let Some(left) = change.left(&status, node) else { break };
        if change == Change::Drain && was_draining && !node.draining && status.partitions.total > 0 {
            let why = "it has restarted or was added again, or too few other nodes are up";
            return Err(Failure::Failed(format!("the drain of {} has ended unfinished: {why}", printable(name))));
        }
        was_draining |= node.draining;
        bar.set_message(format!("{left} partitions are still to be copied"));
        bar.tick();
        tokio::time::sleep(ASK_EVERY).await;
    }
    bar.finish_and_clear();
    note(&change.done(&printable(name)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::PartitionCounts;

    use super::*;

    #[test]
    fn a_change_is_complete_when_nothing_is_left_to_be_moved() {
        let status = |full, misplaced| ClusterStatus {
            partitions: PartitionCounts { total: 8, full, misplaced, ..PartitionCounts::default() },
            ..ClusterStatus::default()
        };
        let node = |in_sync, learning, voter| NodeStatus { in_sync, learning, voter, ..NodeStatus::default() };
        let cases = [
            (Change::Drain, status(8, 0), node(3, 1, true), Some(4)),
            (Change::Drain, status(8, 0), node(0, 0, true), None),
            (Change::Remove, status(8, 0), node(0, 0, true), Some(0)),
            (Change::Remove, status(8, 0), node(0, 0, false), None),
            // As it was before the change.
            (Change::Add, status(8, 0), node(0, 0, false), Some(0)),
            (Change::Add, status(5, 0), node(3, 2, true), Some(3)),
            (Change::Add, status(8, 2), node(5, 0, true), Some(0)),
            (Change::Add, status(8, 0), node(5, 0, true), None),
            // A node outside of the cluster says nothing of those inside.
            (
                Change::Drain,
                ClusterStatus::default(),
                NodeStatus { name: "n2".to_owned(), ..node(0, 0, false) },
                Some(0),
            ),
            (
                Change::Remove,
                ClusterStatus::default(),
                NodeStatus { name: "n2".to_owned(), ..node(0, 0, false) },
                Some(0),
            ),
            (Change::Remove, ClusterStatus::default(), node(0, 0, false), None),
        ];
        for (change, status, node, left) in cases {
            assert_eq!(change.left(&status, &node), left, "{change:?} {:?} {node:?}", status.partitions);
        }
    }
}
