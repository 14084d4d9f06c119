//! The settings that change while a node runs, and the differences between two configurations.

use jumpgate_types::api::SettingChange;

use super::setting::Row;
use super::tables::{SECTIONS, database};
use super::{Config, NodeConfig};

/// Its values are in no message, because someone may have written a token instead of its name.
const UNSHOWN: &str = "token_patience";

impl Config {
    /// Takes each setting that a running node can change, and that differs between the files `before` and `after`. The
    /// others keep their values, also those from `CONFIG SET`.
    pub(crate) fn follow(&mut self, before: &Self, after: &Self) {
        macro_rules! follow {
            ($own:expr, $before:expr, $after:expr; $($($field:ident).+),+) => {$(
                if $before.$($field).+ != $after.$($field).+ {
                    $own.$($field).+.clone_from(&$after.$($field).+);
                }
            )+};
        }
        follow!(self.limits, before.limits, after.limits; memory_bytes, when_full, evict_in_databases, connections);
        follow!(self.gateway, before.gateway, after.gateway; patience, primary, one_server, keyspace_events);
        follow!(self, before, after; cluster.log_level, cluster.watches_config, cluster.zone_file);
        let files = before.cluster.databases.iter().zip(&after.cluster.databases);
        for (own, (before, after)) in self.cluster.databases.iter_mut().zip(files) {
            follow!(own, before, after; name, limit.memory_bytes, limit.when_full, queues, primary);
        }
        for own in &mut self.nodes {
            let [before, after] = [before, after].map(|file| file.nodes.iter().find(|node| node.id == own.id));
            if let Some((before, after)) = before.zip(after) {
                follow!(own, before, after; zone);
            }
        }
    }

    /// This configuration with all settings of `other` that a running node can change.
    pub(crate) fn with_live_settings_of(&self, other: &Self) -> Self {
        let mut changed = self.clone();
        changed.follow(self, other);
        changed
    }

    /// The settings that have other values in `after`.
    pub(crate) fn changes_to(&self, after: &Self) -> Vec<SettingChange> {
        let sections = SECTIONS.iter().flat_map(|section| changes(section.name, section.settings, self, after));
        let tables = database::TABLES.iter().zip(self.cluster.databases.iter().zip(&after.cluster.databases));
        let databases = tables.flat_map(|(table, (before, after))| changes(table, database::SETTINGS, before, after));
        let without_zone = |node: &NodeConfig| NodeConfig { zone: None, ..node.clone() };
        let has_other_nodes = self.nodes.iter().map(without_zone).ne(after.nodes.iter().map(without_zone));
        let nodes = SettingChange { setting: "[[node]] or its ports".to_owned(), from: None, to: None };
        sections.chain(databases).chain(self.zone_changes_to(after)).chain(has_other_nodes.then_some(nodes)).collect()
    }

    /// One change for all nodes that have another zone in `after`.
    fn zone_changes_to(&self, after: &Self) -> Option<SettingChange> {
        let later = |node: &NodeConfig| after.nodes.iter().find(|later| later.id == node.id && later.zone != node.zone);
        let (earlier, later): (Vec<_>, Vec<_>) =
            self.nodes.iter().filter_map(|node| Some((node, later(node)?))).unzip();
        let [from, to] = [earlier, later].map(|nodes| {
            let zones = nodes.iter().filter_map(|node| Some(format!("{:?} for {}", node.zone.as_ref()?, node.id)));
            Some(Vec::from_iter(zones).join(", ")).filter(|text| !text.is_empty())
        });
        (from != to).then(|| SettingChange { setting: "[[node]] zone".to_owned(), from, to })
    }
}

fn changes<T>(table: &str, rows: &[Row<T>], before: &T, after: &T) -> Vec<SettingChange> {
    let change = |row: &Row<T>| {
        let shown = |of: &T| (row.show)(of).filter(|_| row.key != UNSHOWN);
        SettingChange { setting: format!("[{table}] {}", row.key), from: shown(before), to: shown(after) }
    };
    rows.iter().filter(|row| (row.show)(before) != (row.show)(after)).map(change).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::config) fn config(settings: &str) -> Config {
        let node = "[[node]]\nid = 'n1'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:3'";
        Config::parse("file", &format!("{settings}\n{node}"), std::iter::empty()).expect(settings).0
    }

    pub(in crate::config) fn lines(before: &Config, after: &Config) -> Vec<String> {
        before.changes_to(after).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn the_names_of_tokens_are_not_shown() {
        let changed = lines(&config(""), &config("[redis]\ntoken_patience = ['secret=10s']"));
        assert_eq!(changed, ["the changes of [redis] token_patience"]);
    }
}
