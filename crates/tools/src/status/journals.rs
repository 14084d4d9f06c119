//! What `jumpgate status` says about journals.

use std::time::{Duration, UNIX_EPOCH};

use indicatif::BinaryBytes;
use jumpgate_types::api::{FullStatus, JournalStatus, NodeJournal};

use crate::output::printable;
use crate::pairs::milliseconds;

/// The last moment that has a year of four digits.
const UNIX_MS_MAX: u64 = 253_402_300_799_999;

/// The lines below the tables; none without a journal.
pub(super) fn lines(FullStatus { status, journal, .. }: &FullStatus) -> Vec<String> {
    let JournalStatus { nodes, behind_ms, loss_at_start, majority_suffices, .. } = journal;
    let mut lines = Vec::new();
    if !nodes.is_empty() && !status.cluster_id.is_empty() {
        // A node that has just joined knows nothing yet of the other disks.
        let unconfirmed = "this node can't confirm that every partition is on a disk";
        let reach = behind_ms.first().map_or(unconfirmed.to_owned(), |behind_ms| {
            let but = if journal.waiting.is_some() { ", except in the partitions that wait" } else { "" };
            format!("every write older than {} is on a disk{but}", milliseconds(*behind_ms))
        });
        let size = |it: &NodeJournal| {
            format!("{} {}{}", it.node, BinaryBytes(it.bytes), if it.is_rewriting { " (rewriting)" } else { "" })
        };
        let when = if status.quorum { "" } else { "by the nodes' last reports, " };
        lines.push(format!("journal: {when}{reach}; {}", nodes.iter().map(size).collect::<Vec<_>>().join(", ")));
        let idle: Vec<&str> =
            status.nodes.iter().filter(|node| !node.voter && !node.outside).map(|it| &*it.name).collect();
        let needs = match (majority_suffices, idle.is_empty()) {
            (true, _) => "a majority of them to go on".to_owned(),
            (false, true) => "all of them to go on".to_owned(),
            (false, false) => {
                format!("all of them to go on. A majority can suffice once {} votes or is removed", idle.join(", "))
            }
        };
        let is_told = status.nodes.len() > 2 && status.quorum && status.partitions.total > 0;
        lines.extend(is_told.then(|| format!("if most nodes die, the cluster needs {needs}")));
    }
    lines.extend(loss_at_start.map(|loss| match loss.complete_until_ms {
        Some(unix_ms) => format!(
            "this cluster began with journals: they were complete up to {}, and later writes from before its start may be missing",
            humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms.min(UNIX_MS_MAX)))
        ),
        None => "this cluster began with journals, in which some partitions were lost or of unknown age".to_owned(),
    }));
    lines.extend(journal.revived.iter().cloned());
    lines.iter().map(|line| printable(line).to_string()).collect()
}
