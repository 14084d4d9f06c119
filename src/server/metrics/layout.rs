//! The metrics of zones and chosen primaries.

use jumpgate_gateway::telemetry::metrics::Family;
use jumpgate_types::api::LayoutStatus;

pub(super) fn families(layout: Option<&LayoutStatus>) -> [Family; 2] {
    let mut zones = Family::gauge(
        "jumpgate_zone_can_be_lost",
        "Whether the other zones have copies of all partitions, a majority of the votes, and the room to take writes.",
    );
    for zone in layout.iter().flat_map(|layout| &layout.zones) {
        for (by, can) in
            [("copies", zone.sole_copies == 0), ("votes", zone.leaves_majority), ("room", !zone.stops_writes)]
        {
            zones = zones.with(vec![("zone", zone.name.clone().into()), ("by", by.into())], u64::from(can));
        }
    }
    let refusals = Family::gauge(
        "jumpgate_layout_refusals",
        "The reasons why the zones or primaries in the nodes' files aren't in force.",
    );
    [zones, refusals.of(layout.map(|layout| layout.refusals.len() as u64))]
}
