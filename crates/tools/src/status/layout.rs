//! The part of `jumpgate status` about zones and chosen primaries.

use std::collections::BTreeMap;

use jumpgate_types::api::{Database, FullStatus, Role, ZoneStatus};

use crate::output::printable;

/// A line for each zone, and for each node that is a chosen primary.
pub(super) fn lines(FullStatus { layout, status, .. }: &FullStatus) -> Vec<String> {
    let Some(layout) = layout else { return Vec::new() };
    let warning = |zone: &ZoneStatus| if zone.can_be_lost() { "" } else { "WARNING: " };
    let node = |name: &str| status.nodes.iter().find(|node| node.name == name);
    let is_used = |zone: &&ZoneStatus| zone.nodes.iter().any(|name| node(name).is_some_and(|node| !node.outside));
    // Without a quorum no node knows which copies count.
    let zones =
        layout.zones.iter().filter(|_| status.quorum).filter(is_used).map(|zone| format!("{}{zone}", warning(zone)));
    let mut chosen = BTreeMap::<&str, Vec<String>>::new();
    layout.primaries.iter().for_each(|primary| chosen.entry(&primary.node).or_default().push(primary.db.to_string()));
    let primaries = chosen.into_iter().map(|(name, numbers)| {
        let databases = match numbers.len() {
            count if count == usize::from(Database::COUNT) => "all databases".to_owned(),
            1 => format!("database {}", numbers[0]),
            _ => format!("the databases {}", numbers.join(", ")),
        };
        let absence = match node(name) {
            Some(node) if node.outside => ", but isn't in the cluster, so others lead",
            Some(node) if node.draining => ", but is drained, so others lead",
            Some(node) if node.role == Role::Dead => ", but is down, so others lead",
            _ => "",
        };
        format!("{name} is the chosen primary of {databases}{absence}")
    });
    zones.chain(primaries).map(|line| printable(&line).into_owned()).collect()
}
