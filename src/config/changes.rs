//! The settings that change while a node runs, and the differences between two configurations.

use std::collections::BTreeMap;

use jumpgate_types::api::{EvictionPolicy, MemoryOverride, OverrideStamp, SettingChange};
use jumpgate_types::base::{DatabaseLimit, EvictInDatabases, Slot, WhenFull};

use super::setting::Row;
use super::tables::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};
use super::tables::{SECTIONS, database};
use super::{Config, Memory, NodeConfig};

/// Its values are in no message, because someone may have written a token instead of its name.
const UNSHOWN: &str = "token_patience";

/// What a `CONFIG SET` changes: a setting of the database with that number, or with `None` of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Overridden {
    Memory(Option<usize>),
    Policy(Option<usize>),
}

/// Orders the overrides that reach a node. They come from any gateway, and those that it has missed come late.
#[derive(Debug, Default)]
pub(crate) struct OverrideOrder {
    taken: BTreeMap<Overridden, OverrideStamp>,
    latest: OverrideStamp,
}

impl OverrideOrder {
    /// A stamp of the node in `slot` that is later than all that it knows.
    pub(crate) fn next_stamp(&mut self, unix_ms: u64, slot: Slot) -> OverrideStamp {
        self.latest = OverrideStamp { unix_ms: unix_ms.max(self.latest.unix_ms.saturating_add(1)), slot: slot.0 };
        self.latest
    }

    /// Notes `values`, and returns them without those that a later override has replaced.
    pub(crate) fn admit(&mut self, file: &Config, values: MemoryOverride) -> MemoryOverride {
        self.latest = self.latest.max(values.stamp);
        let mut is_latest = |setting| {
            let taken = self.taken.entry(setting).or_default();
            *taken = values.stamp.max(*taken);
            *taken == values.stamp
        };
        MemoryOverride {
            memory_bytes: values.memory_bytes.filter(|_| is_latest(Overridden::Memory(file.with_own_memory(values)))),
            policy: values.policy.filter(|_| is_latest(Overridden::Policy(file.with_own_policy(values)))),
            ..values
        }
    }
}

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
        follow!(self, before, after; gateway.patience, gateway.primary, cluster.log_level, cluster.watches_config, cluster.zone_file);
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

    /// This configuration after a `CONFIG SET`. A database for which `file` has a limit or a rule stands for the whole
    /// server.
    pub(crate) fn with_override(&self, file: &Self, values: MemoryOverride) -> Result<Self, String> {
        let mut changed = self.clone();
        if let Some(bytes) = values.memory_bytes {
            if bytes != 0 && !(MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&bytes) {
                return Err("'maxmemory' takes a size from 1mb to 1048576gb, or 0".to_owned());
            }
            let bytes = Some(bytes).filter(|bytes| *bytes > 0);
            match file.with_own_memory(values) {
                Some(number) => changed.cluster.databases[number].limit.memory_bytes = bytes,
                None => changed.limits.set_memory(bytes.map_or(Memory::Auto, Memory::Bytes)),
            }
        }
        let Some(policy) = values.policy else { return Ok(changed) };
        let when_full = if policy == EvictionPolicy::NoKeys { WhenFull::Refuse } else { WhenFull::Evict };
        let own = file.with_own_policy(values);
        if policy == EvictionPolicy::ExpiringKeys && (own.is_some() || values.database.is_none()) {
            return Err(
                "here 'maxmemory-policy' takes noeviction or allkeys-lru. Only databases without a [database.N] \
                        memory or when_full can keep their keys without an expiry"
                    .to_owned(),
            );
        }
        match own {
            Some(number) => changed.cluster.databases[number].limit.when_full = Some(when_full),
            None => changed.limits.when_full = when_full,
        }
        if own.is_none() && values.database.is_some() {
            changed.limits.evict_in_databases = match policy {
                EvictionPolicy::NoKeys => file.limits.evict_in_databases,
                EvictionPolicy::ExpiringKeys => EvictInDatabases::Expiring,
                EvictionPolicy::AllKeys => EvictInDatabases::All,
            };
        }
        Ok(changed)
    }

    /// The number of the database of `values`, if it has a limit of its own.
    fn with_own_memory(&self, values: MemoryOverride) -> Option<usize> {
        self.with_own_policy(values).filter(|number| self.cluster.databases[*number].limit.memory_bytes.is_some())
    }

    /// The number of the database of `values`, if it has a limit or a rule of its own.
    fn with_own_policy(&self, values: MemoryOverride) -> Option<usize> {
        let number = usize::from(values.database?.number());
        (self.cluster.databases.get(number)?.limit != DatabaseLimit::default()).then_some(number)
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
mod tests {
    use jumpgate_types::api::Database;

    use super::*;

    fn config(settings: &str) -> Config {
        let node = "[[node]]\nid = 'n1'\npulse = 'a:1'\nstream = 'a:2'\ngateway = 'a:3'";
        Config::parse("file", &format!("{settings}\n{node}"), std::iter::empty()).expect(settings).0
    }

    fn lines(before: &Config, after: &Config) -> Vec<String> {
        before.changes_to(after).iter().map(ToString::to_string).collect()
    }

    fn memory(db: u8, mib: u64) -> MemoryOverride {
        MemoryOverride { database: Database::new(db), memory_bytes: Some(mib << 20), ..MemoryOverride::default() }
    }

    #[test]
    fn an_override_that_arrives_late_changes_only_what_no_later_one_has() {
        let (file, mut order) = (config("[database.1]\nmemory = '2MiB'"), OverrideOrder::default());
        let sent_at = |unix_ms, values| MemoryOverride { stamp: OverrideStamp { unix_ms, slot: 2 }, ..values };
        assert_eq!(order.admit(&file, sent_at(20, memory(0, 60))).memory_bytes, Some(60 << 20));
        // Databases 0 and 2 have no limit of their own, so both change the node's.
        let late = MemoryOverride { policy: Some(EvictionPolicy::NoKeys), ..sent_at(10, memory(2, 5)) };
        assert_eq!(order.admit(&file, late), MemoryOverride { memory_bytes: None, ..late });
        assert_eq!(order.admit(&file, sent_at(10, memory(1, 5))).memory_bytes, Some(5 << 20));
        let by_a_slow_clock = MemoryOverride { stamp: order.next_stamp(3, Slot(0)), ..memory(0, 70) };
        assert_eq!(order.admit(&file, by_a_slow_clock), by_a_slow_clock);
    }

    #[test]
    fn an_override_lasts_until_the_file_changes_that_setting() {
        let file = config("[limits]\nmemory = '10MiB'\n[database.1]\nmemory = '2MiB'");
        let set = |running: &Config, db, mib| running.with_override(&file, memory(db, mib)).expect("it is allowed");
        let mut running = set(&set(&file, 0, 20), 1, 4);
        let later = config("[limits]\nmemory = '10MiB'\nthreads = 2\n[database.1]\nmemory = '3MiB'");
        running.follow(&file, &later);
        let overridden = lines(&running.with_live_settings_of(&later), &running);
        assert_eq!(overridden, [r#"[limits] memory = "20MiB" (instead of "10MiB")"#]);
        assert_eq!(lines(&running.with_live_settings_of(&later), &later), ["[limits] threads = 2"]);
    }

    #[test]
    fn a_policy_for_a_database_with_a_limit_leaves_the_others_alone() {
        let file = config("[database.1]\nmemory = '2MiB'");
        let set = |db: u8, policy| {
            let values = MemoryOverride { memory_bytes: None, policy: Some(policy), ..memory(db, 0) };
            file.with_override(&file, values).map(|running| lines(&file, &running))
        };
        assert_eq!(set(1, EvictionPolicy::AllKeys).expect("allowed"), [r#"[database.1] when_full = "evict""#]);
        assert!(set(1, EvictionPolicy::ExpiringKeys).is_err());
        assert_eq!(set(0, EvictionPolicy::AllKeys).expect("allowed").len(), 2);
    }

    #[test]
    fn the_names_of_tokens_are_not_shown() {
        let changed = lines(&config(""), &config("[redis]\ntoken_patience = ['secret=10s']"));
        assert_eq!(changed, ["the changes of [redis] token_patience"]);
    }
}
