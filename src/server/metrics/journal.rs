//! The metrics of the journal, and of how the cluster began.

use jumpgate_gateway::telemetry::metrics::Family;
use jumpgate_types::api::JournalStatus;

/// The journal's metrics at the node `name`.
pub(super) fn families(status: &JournalStatus, name: &str) -> Vec<Family> {
    let own = status.nodes.iter().find(|node| node.node == name);
    let seconds = |milliseconds: u64| milliseconds as f64 / 1000.0;
    let behind = status.behind_ms.first().copied().map_or(f64::INFINITY, seconds);
    let complete_until = status.loss_at_start.map(|loss| loss.complete_until_ms.map_or(0.0, seconds));
    vec![
        Family::gauge("jumpgate_journal_healthy", "Whether the journal of this node keeps up.")
            .of(own.map(|own| own.trouble.is_none())),
        Family::gauge("jumpgate_journal_bytes", "The size of the files that this node's journal has written.")
            .of(own.map(|own| own.bytes)),
        Family::gauge("jumpgate_journal_behind_seconds", "Every write of the cluster that is older is on a disk.")
            .of(Some(behind).filter(|_| !status.nodes.is_empty())),
        Family::gauge(
            "jumpgate_restored_until_timestamp_seconds",
            "If the cluster began with journals: the time up to which they were complete; 0 if there is none.",
        )
        .of(complete_until),
        Family::gauge(
            "jumpgate_started_without_loss",
            "Whether the cluster began with files that had every acknowledged write.",
        )
        .of(Some(status.has_lost_nothing)),
    ]
}
