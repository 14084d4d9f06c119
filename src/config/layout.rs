//! The zones and chosen primaries of a configuration: their checks, and what they mean for placement.

use std::path::PathBuf;
use std::sync::Arc;

use jumpgate_core::placement::{Layout, PlacementMap, Zones};
use jumpgate_types::api::ZoneStatus;
use jumpgate_types::base::{Slot, SlotSet};

use super::read::{Raw, Settings};
use super::{Config, ConfigError, NodeConfig, certificates, values};

impl Config {
    /// The layout as this configuration has it. A zone in `[cluster] zone_file` isn't part of it.
    pub(crate) fn layout(&self) -> Layout {
        let zones = (0..).map(Slot).zip(&self.nodes).filter_map(|(slot, node)| Some((slot, node.zone.as_deref()?)));
        let primaries = self.cluster.databases.each_ref().map(|database| {
            let chosen = database.primary.as_ref().or(self.gateway.primary.as_ref())?;
            self.node(chosen).ok()
        });
        Layout { zones: zones.collect(), primaries }
    }

    /// The file with the zone of the node in `slot`; `None` if `[cluster] zone_file` isn't set.
    pub(crate) fn zone_file(&self, slot: Slot) -> Option<PathBuf> {
        Some(certificates::path(self.cluster.zone_file.as_ref()?, &self.nodes.get(slot.index())?.id))
    }

    /// What the loss of each zone would cost while all nodes run and have their copies.
    pub(crate) fn zones(&self) -> Vec<ZoneStatus> {
        let (layout, all) = (Arc::new(self.layout()), SlotSet::first(self.nodes.len()));
        if layout.zones.is_empty() {
            return Vec::new();
        }
        let map = PlacementMap::with_layout(self.cluster.partitions, all, self.replicas(), &layout);
        let status = |(name, slots): (&str, SlotSet)| {
            let nodes = slots.iter().map(|slot| self.nodes[slot.index()].id.clone()).collect();
            let sole_copies = map.iter().filter(|(_, owners)| owners.set().is_subset(slots)).count() as u32;
            ZoneStatus::new(name.to_owned(), nodes, sole_copies, slots.len() * 2 < all.len())
        };
        layout.zones.iter().map(status).collect()
    }
}

/// Reads the id of one of the `nodes`.
pub(super) fn node_id(raw: &Raw<'_>, nodes: &[NodeConfig]) -> Result<String, String> {
    values::name(raw).ok().filter(|name| nodes.iter().any(|node| node.id == *name)).ok_or_else(|| {
        let known: Vec<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
        format!("{raw} is no node; the nodes are {}", known.join(", "))
    })
}

/// Refuses zones on only some nodes, beside `zone_file`, or with a name that looks misspelt.
pub(super) fn check_zones(settings: &Settings<'_>, config: &Config) -> Result<(), ConfigError> {
    let Some(zoned) = config.nodes.iter().find(|node| node.zone.is_some()) else { return Ok(()) };
    if config.cluster.zone_file.is_some() {
        return Err(settings
            .table("cluster")
            .error("zone_file", "can't be used beside [[node]] zone; remove one of them"));
    }
    let zones = config.layout().zones;
    for (node, table) in config.nodes.iter().zip(settings.nodes()) {
        let Some(zone) = &node.zone else {
            let (id, other) = (&node.id, &zoned.id);
            return Err(table
                .error("zone", format!("is missing for {id}, and {other} has one; give every node a zone, or none")));
        };
        if let Some(meant) = meant_zone(zone, &zones) {
            let others = config.nodes.iter().filter(|other| other.zone.as_deref() == Some(meant));
            let (id, others) = (&node.id, Vec::from_iter(others.map(|other| other.id.as_str())).join(", "));
            let problem = format!(
                "{zone:?} of {id} looks like {meant:?} of {others}; correct the name that is misspelt, or if these are two zones, give \
                 them names that differ more"
            );
            return Err(table.error("zone", problem));
        }
    }
    Ok(())
}

/// The zone that `name` is probably a slip for. A slip makes a zone of a single node, and the status would then count two
/// copies in one real zone as safe.
fn meant_zone<'a>(name: &str, zones: &'a Zones) -> Option<&'a str> {
    zones.iter().find(|(own, slots)| *own == name && slots.len() == 1)?;
    zones.iter().map(|(other, _)| other).find(|other| *other != name && is_slip(name, other))
}

/// Whether two names differ as by a slip of the finger, and not as zones are numbered: `1a` and `1b`, `rack1` and `rack10`.
fn is_slip(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.to_ascii_lowercase().replace(['.', '_'], "-").into_bytes());
    let start = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    let end = one[start..].iter().rev().zip(other[start..].iter().rev()).take_while(|(a, b)| a == b).count();
    let is_letter = |at: Option<usize>| at.and_then(|at| one.get(at)).is_some_and(u8::is_ascii_alphabetic);
    match (&one[start..one.len() - end], &other[start..other.len() - end]) {
        ([], []) => true,
        ([], [added]) | ([added], []) => !added.is_ascii_digit(),
        ([_], [_]) => is_letter(start.checked_sub(1)) && is_letter(Some(start)) && is_letter(Some(start + 1)),
        ([a, b], [c, d]) => (a, b) == (d, c) && !(a.is_ascii_digit() && b.is_ascii_digit()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node for each of `zones`; an empty name stands for none.
    fn parse(settings: &str, zones: &[&str]) -> Result<(Config, Vec<String>), String> {
        let node = |(nth, zone): (u8, &&str)| {
            let zone = if zone.is_empty() { String::new() } else { format!("zone = '{zone}'\n") };
            format!("[[node]]\nid = 'n{nth}'\npulse = 'h{nth}:1'\nstream = 'h{nth}:2'\ngateway = 'h{nth}:3'\n{zone}")
        };
        let text = format!("{settings}\n{}", (1..).zip(zones).map(node).collect::<String>());
        let (config, warnings) = Config::parse("file", &text, std::iter::empty()).map_err(|error| error.to_string())?;
        Ok((config, warnings.iter().map(ToString::to_string).collect()))
    }

    fn refusal(settings: &str, zones: &[&str]) -> String {
        parse(settings, zones).expect_err("it is wrong")
    }

    #[test]
    fn a_zone_on_only_some_nodes_is_refused() {
        let why = refusal("", &["a", "", "c"]);
        assert!(why.contains("is missing for n2, and n1 has one"), "{why}");
        assert!(refusal("[cluster]\nzone_file = 'zone'", &["a", "b", "c"]).contains("beside [[node]] zone"));
    }

    #[test]
    fn slips_in_a_zone_are_refused_and_numbered_zones_are_not() {
        for slip in ["eu-wset-1a", "eu-west1a", "eu-west-1aa", "EU-west-1a", "eu_west-1a", "eu-wast-1a", "eu-west-a1"] {
            let why = refusal("", &["eu-west-1a", "eu-west-1b", "eu-west-1b", slip]);
            assert!(why.contains(&format!("{slip:?} of n4")) && why.contains("misspelt"), "{why}");
        }
        let numbered = [["a", "b", "c"], ["rack1", "rack10", "rack2"], ["r12", "r21", "r1"], ["a1", "b1", "c1"]];
        let named =
            [["eu-west-1a", "eu-west-1b", "eu-west-2a"], ["east", "west", "north"], ["dc-a-1", "dc-b-1", "zonea"]];
        for zones in numbered.iter().chain(&named) {
            assert_eq!(parse("", zones).map(|(_, warnings)| warnings), Ok(Vec::new()), "{zones:?}");
        }
    }

    #[test]
    fn a_zone_that_cannot_be_lost_gets_a_warning() {
        let warnings = |settings, zones| parse(settings, zones).expect("it is allowed").1.join("\n");
        assert_eq!(warnings("[cluster]\nreplicas = 2", &["a", "b", "c", "a", "b", "c"]), "");
        let votes = warnings("", &["a", "a", "b"]);
        assert!(votes.contains("zone a (n1, n2) can't be lost: the other zones have no majority"), "{votes}");
        assert!(!votes.contains("zone b"), "{votes}");
        assert!(
            warnings("[cluster]\nreplicas = 1", &["a", "b", "c"])
                .contains("zone b (n2) can't be lost: it has the only")
        );
    }

    #[test]
    fn a_database_has_its_own_primary_or_the_common_one() {
        let (config, _) =
            parse("[redis]\nprimary = 'n2'\n[database.1]\nprimary = 'n3'", &["a", "b", "c"]).expect("allowed");
        assert_eq!(config.layout().primaries[..3], [1, 2, 1].map(|slot| Some(Slot(slot))));
        assert_eq!(Config::parse("", &config.to_toml(), std::iter::empty()).expect("it is printed").0, config);
        for table in ["redis", "database.1"] {
            let why = refusal(&format!("[{table}]\nprimary = 'n4'"), &["", "", ""]);
            assert!(why.contains("is no node; the nodes are n1, n2, n3"), "{why}");
        }
    }

    #[test]
    fn a_reload_takes_zones_and_primaries() {
        let [before, after] = [("", ["", "", ""]), ("[redis]\nprimary = 'n2'", ["a", "b", "c"])]
            .map(|(settings, zones)| parse(settings, &zones).expect("it is allowed").0);
        assert_eq!(before.with_live_settings_of(&after), after);
        let changes: Vec<String> = before.changes_to(&after).iter().map(ToString::to_string).collect();
        assert_eq!(changes, [r#"[redis] primary = "n2""#, r#"[[node]] zone = "a" for n1, "b" for n2, "c" for n3"#]);
    }
}
