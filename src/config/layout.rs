//! The zones and chosen primaries of a configuration: their checks, and what they mean for placement.

use std::path::PathBuf;
use std::sync::Arc;

use jumpgate_core::placement::{Layout, PlacementMap};
use jumpgate_types::api::ZoneStatus;
use jumpgate_types::base::{Slot, SlotSet};

use super::read::Settings;
use super::tables::database;
use super::{Config, ConfigError, certificates};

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
            let mut status = ZoneStatus::new(name.to_owned(), nodes, sole_copies, slots.len() * 2 < all.len());
            status.stops_writes = all.difference(slots).len() < usize::from(self.cluster.min_copies);
            status
        };
        layout.zones.iter().map(status).collect()
    }
}

/// Refuses zones on only some nodes, beside `zone_file`, or with a name that looks misspelt; and two primaries for one partition.
pub(super) fn check(settings: &Settings<'_>, config: &Config) -> Result<(), ConfigError> {
    let layout = config.layout();
    if let Some(([one, other], why)) = layout.shared_partition(config.cluster.partitions) {
        let has_own = config.cluster.databases[usize::from(other.number())].primary.is_some();
        let table = database::TABLES[usize::from(if has_own { other } else { one }.number())];
        return Err(settings.table(table).error("primary", why));
    }
    let Some(zoned) = config.nodes.iter().find(|node| node.zone.is_some()) else { return Ok(()) };
    if config.cluster.zone_file.is_some() {
        return Err(settings
            .table("cluster")
            .error("zone_file", "can't be used beside [[node]] zone; remove one of them"));
    }
    if let Some((node, table)) = config.nodes.iter().zip(settings.nodes()).find(|(node, _)| node.zone.is_none()) {
        let (id, other) = (&node.id, &zoned.id);
        return Err(
            table.error("zone", format!("is missing for {id}, and {other} has one; give every node a zone, or none"))
        );
    }
    match layout.zones.slip(|slot| &config.nodes[slot.index()].id) {
        Some((slot, why)) => Err(settings.nodes()[slot.index()].error("zone", why)),
        None => Ok(()),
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
        assert!(refusal("", &["a", "aa", "b", "b"]).contains("misspelt"));
        let numbered = [["a", "b", "c"], ["rack1", "rack10", "rack2"], ["r12", "r21", "r1"], ["a1", "b1", "c1"]];
        let named = [
            ["eu-west-1a", "eu-west-1b", "eu-west-2a"],
            ["east", "west", "north"],
            ["dc-a-1", "dc-b-1", "zonea"],
            ["sfo", "sao", "fra"],
            ["lon", "lyon", "fra"],
        ];
        for [lone, second, third] in numbered.into_iter().chain(named) {
            let zones = [lone, second, second, third, third];
            assert_eq!(parse("", &zones).map(|(_, warnings)| warnings), Ok(Vec::new()), "{zones:?}");
        }
    }

    #[test]
    fn a_zone_that_cannot_be_lost_gets_a_warning() {
        let warnings = |settings, zones| parse(settings, zones).expect("it is allowed").1.join("\n");
        assert_eq!(warnings("[cluster]\nreplicas = 2", &["a", "b", "c", "a", "b", "c"]), "");
        let votes = warnings("", &["a", "a", "b"]);
        assert!(votes.contains("zone a (n1, n2) can't be lost: the other zones have no majority"), "{votes}");
        assert!(!votes.contains("zone b"), "{votes}");
        assert!(warnings("[cluster]\nreplicas = 3\nmin_copies = 3", &["a", "b", "c"]).contains("writes would stop"));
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
    fn databases_in_one_partition_need_the_same_primary() {
        let why =
            refusal("[cluster]\npartitions = 4\n[redis]\nprimary = 'n2'\n[database.0]\nprimary = 'n1'", &["", "", ""]);
        assert!(why.contains("[database.0] primary") && why.contains("0 and 4 share a partition"), "{why}");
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
