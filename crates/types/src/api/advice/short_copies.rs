//! Why partitions stay short of copies.

use crate::api::ClusterStatus;

/// A line for a cluster whose copies wait for memory.
pub(super) fn explain(status: &ClusterStatus) -> Option<String> {
    let short = status.nodes.iter().filter(|node| node.short_of_memory);
    let names: Vec<&str> = short.map(|node| node.name.as_str()).collect();
    let count = status.partitions.reduced;
    if count == 0 {
        return explain_waiting_moves(status);
    }
    (!names.is_empty()).then(|| {
        let partitions = if count == 1 { "1 partition is".to_owned() } else { format!("{count} partitions are") };
        format!(
            "{partitions} short of copies, and copies that don't fit into the memory of {} aren't made: delete data, or add \
             memory or nodes",
            names.join(", ")
        )
    })
}

/// A line for a cluster that has enough copies, but not on the nodes that should hold them.
fn explain_waiting_moves(status: &ClusterStatus) -> Option<String> {
    let waiting = status.nodes.iter().filter(|node| node.short_of_memory && node.learning > 0);
    let names = Vec::from_iter(waiting.map(|node| node.name.as_str())).join(", ");
    let has_no_end = status.healing.as_ref().is_some_and(|healing| healing.seconds_left.is_none());
    (has_no_end && !names.is_empty()).then(|| {
        format!(
            "copies that don't fit into the memory of {names} stay on other nodes: raise the limit there, or delete data"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::NodeStatus;

    #[test]
    fn nodes_without_memory_are_named_only_while_copies_are_missing() {
        let node = |name: &str, short_of_memory| NodeStatus {
            name: name.to_owned(),
            short_of_memory,
            ..NodeStatus::default()
        };
        let mut status = ClusterStatus { nodes: vec![node("n1", false), node("n2", true)], ..ClusterStatus::default() };
        assert_eq!(explain(&status), None);
        status.partitions.reduced = 7;
        let line = explain(&status).expect("a line");
        assert!(line.starts_with("7 partitions are short of copies") && line.contains("memory of n2 aren't"), "{line}");
    }
}
