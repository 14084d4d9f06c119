//! The settings that change while a node runs, and the differences between two configurations.

use jumpgate_types::api::{EvictionPolicy, MemoryOverride, SettingChange};
use jumpgate_types::base::{DatabaseLimit, EvictInDatabases, WhenFull};

use super::setting::Row;
use super::tables::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};
use super::tables::{SECTIONS, database};
use super::{Config, Memory};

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
        follow!(self, before, after; gateway.patience, cluster.log_level, cluster.watches_config);
        let files = before.cluster.databases.iter().zip(&after.cluster.databases);
        for (own, (before, after)) in self.cluster.databases.iter_mut().zip(files) {
            follow!(own, before, after; name, limit.memory_bytes, limit.when_full, queues);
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
        let number = values.database.map(|database| usize::from(database.number()));
        let in_file = number.and_then(|number| Some((number, file.cluster.databases.get(number)?.limit)));
        if let Some(bytes) = values.memory_bytes {
            if bytes != 0 && !(MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&bytes) {
                return Err("'maxmemory' takes a size from 1mb to 1048576gb, or 0".to_owned());
            }
            let bytes = Some(bytes).filter(|bytes| *bytes > 0);
            match in_file.filter(|(_, limit)| limit.memory_bytes.is_some()) {
                Some((number, _)) => changed.cluster.databases[number].limit.memory_bytes = bytes,
                None => changed.limits.set_memory(bytes.map_or(Memory::Auto, Memory::Bytes)),
            }
        }
        let Some(policy) = values.policy else { return Ok(changed) };
        let when_full = if policy == EvictionPolicy::NoKeys { WhenFull::Refuse } else { WhenFull::Evict };
        let own = in_file.filter(|(_, limit)| *limit != DatabaseLimit::default());
        if policy == EvictionPolicy::ExpiringKeys && (own.is_some() || number.is_none()) {
            return Err(
                "here 'maxmemory-policy' takes noeviction or allkeys-lru. Only databases without a [database.N] \
                        memory or when_full can keep their keys without an expiry"
                    .to_owned(),
            );
        }
        match own {
            Some((number, _)) => changed.cluster.databases[number].limit.when_full = Some(when_full),
            None => changed.limits.when_full = when_full,
        }
        if own.is_none() && number.is_some() {
            changed.limits.evict_in_databases = match policy {
                EvictionPolicy::NoKeys => file.limits.evict_in_databases,
                EvictionPolicy::ExpiringKeys => EvictInDatabases::Expiring,
                EvictionPolicy::AllKeys => EvictInDatabases::All,
            };
        }
        Ok(changed)
    }

    /// The settings that have other values in `after`.
    pub(crate) fn changes_to(&self, after: &Self) -> Vec<SettingChange> {
        let sections = SECTIONS.iter().flat_map(|section| changes(section.name, section.settings, self, after));
        let tables = database::TABLES.iter().zip(self.cluster.databases.iter().zip(&after.cluster.databases));
        let databases = tables.flat_map(|(table, (before, after))| changes(table, database::SETTINGS, before, after));
        let nodes = SettingChange { setting: "[[node]] or its ports".to_owned(), from: None, to: None };
        sections.chain(databases).chain((self.nodes != after.nodes).then_some(nodes)).collect()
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

    #[test]
    fn an_override_lasts_until_the_file_changes_that_setting() {
        let file = config("[limits]\nmemory = '10MiB'\n[database.1]\nmemory = '2MiB'");
        let set = |running: &Config, db: u8, mib: u64| {
            let values = MemoryOverride { database: Database::new(db), memory_bytes: Some(mib << 20), policy: None };
            running.with_override(&file, values).expect("it is allowed")
        };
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
            let values = MemoryOverride { database: Database::new(db), memory_bytes: None, policy: Some(policy) };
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
