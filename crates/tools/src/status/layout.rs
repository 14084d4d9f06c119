//! The part of `jumpgate status` about zones and chosen primaries.

use std::collections::BTreeMap;

use jumpgate_types::api::{Database, FullStatus, ZoneStatus};

use crate::output::printable;

/// A line for each zone, and for each node that is a chosen primary.
pub(super) fn lines(FullStatus { layout, status, .. }: &FullStatus) -> Vec<String> {
    let Some(layout) = layout else { return Vec::new() };
    let warning = |zone: &ZoneStatus| if zone.can_be_lost() { "" } else { "WARNING: " };
    // Without a quorum no node knows which copies count.
    let zones = layout.zones.iter().filter(|_| status.quorum).map(|zone| format!("{}{zone}", warning(zone)));
    let mut chosen = BTreeMap::<&str, Vec<String>>::new();
    layout.primaries.iter().for_each(|primary| chosen.entry(&primary.node).or_default().push(primary.db.to_string()));
    let primaries = chosen.into_iter().map(|(node, numbers)| match numbers.len() {
        count if count == usize::from(Database::COUNT) => format!("{node} is the chosen primary of all databases"),
        1 => format!("{node} is the chosen primary of database {}", numbers[0]),
        _ => format!("{node} is the chosen primary of the databases {}", numbers.join(", ")),
    });
    zones.chain(primaries).map(|line| printable(&line).into_owned()).collect()
}
