//! The values of `CONFIG SET`, which override a node's file, and which of them are in force.
//!
//! Overrides come from any node and in any order, so each has a stamp, and the latest one of a setting wins. One ends when
//! the file changes its setting. Its stamp is kept, so that it doesn't return from a node that still has it.

use std::cmp::Reverse;
use std::mem::discriminant;

use jumpgate_types::api::{
    Database, EvictionPolicy, MemoryOverride, MemoryValue, Override, OverrideStamp, SettingValue,
};
use jumpgate_types::base::{DatabaseLimit, EvictInDatabases, Feature, Level, Slot, WhenFull};

use super::tables::limits::{MEMORY_BYTES_MAX, MEMORY_BYTES_MIN};
use super::{Config, Memory};

/// The latest override of each setting that one node has heard of.
#[derive(Debug, Default)]
pub(crate) struct Overrides {
    entries: Vec<Entry>,
    latest: OverrideStamp,
}

#[derive(Debug)]
struct Entry {
    known: Override,
    /// Whether this node's file has changed the setting since.
    has_ended: bool,
}

/// What a node does with the overrides of others.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Adoption {
    /// The values that come into force.
    pub(crate) taken: Vec<SettingValue>,
    /// Those that have replaced another value than the one in this node's file. Each is named once.
    pub(crate) for_other_files: Vec<SettingValue>,
    /// The limits beyond this process's memory, and their rules that evict. Each is named once.
    pub(crate) too_large: Vec<SettingValue>,
}

impl Overrides {
    /// A stamp of the node in `slot` that is later than all that it knows.
    pub(crate) fn next_stamp(&mut self, unix_ms: u64, slot: Slot) -> OverrideStamp {
        self.latest = OverrideStamp { unix_ms: unix_ms.max(self.latest.unix_ms.saturating_add(1)), slot: slot.0 };
        self.latest
    }

    /// Notes the `values` of one `CONFIG SET`. Returns those that come into force.
    pub(crate) fn admit(
        &mut self,
        file: &Config,
        values: Vec<SettingValue>,
        stamp: OverrideStamp,
    ) -> Vec<SettingValue> {
        let mut taken = Vec::new();
        for value in values {
            if self.is_open_to(&value, stamp) {
                self.note(Override { replaced: file.value_of(&value), value: value.clone(), stamp, is_in_force: true });
                taken.push(value);
            }
        }
        taken
    }

    /// Notes what other nodes have `offered`. A limit beyond `process_bytes` may be why this node was killed.
    /// Without that limit, it takes no rule that evicts, because the rule would work at the file's limit.
    pub(crate) fn adopt(&mut self, file: &Config, mut offered: Vec<Override>, process_bytes: u64) -> Adoption {
        recognize_volatile_policies(&mut offered);
        let has_same_file = |offer: &Override| offer.replaced == file.value_of(&offer.value);
        // Rules come after the limits, and the best offer for a setting comes first.
        offered.sort_by_key(|offer| {
            (is_rule(&offer.value), Reverse((offer.stamp, offer.is_in_force, has_same_file(offer))))
        });
        let mut adoption = Adoption::default();
        // The databases whose limits are refused. `None` is the node.
        let mut without_limit = Vec::new();
        for offer in offered {
            if !self.is_open_to(&offer.value, offer.stamp) {
                continue;
            }
            let is_too_large = match offer.value {
                SettingValue::Memory(MemoryValue::Bytes(bytes)) | SettingValue::DatabaseMemory(_, Some(bytes)) => {
                    bytes > process_bytes
                }
                SettingValue::WhenFull(WhenFull::Evict | WhenFull::EvictExpiring)
                | SettingValue::DatabaseWhenFull(_, Some(WhenFull::Evict | WhenFull::EvictExpiring))
                | SettingValue::EvictInDatabases(EvictInDatabases::All) => {
                    without_limit.contains(&database_of(&offer.value))
                }
                _ => false,
            };
            if is_too_large && offer.is_in_force {
                without_limit.push(database_of(&offer.value));
            }
            let is_in_force = offer.is_in_force && has_same_file(&offer) && !is_too_large;
            let is_news = self.entry(&offer.value).is_none_or(|entry| entry.known.stamp < offer.stamp);
            if is_in_force {
                adoption.taken.push(offer.value.clone());
            } else if offer.is_in_force && is_news {
                let reason =
                    if has_same_file(&offer) { &mut adoption.too_large } else { &mut adoption.for_other_files };
                reason.push(offer.value.clone());
            }
            self.note(Override { is_in_force, ..offer });
        }
        adoption
    }

    /// Ends the overrides of the settings that differ between the files `before` and `after`.
    pub(crate) fn follow(&mut self, before: &Config, after: &Config) {
        for entry in &mut self.entries {
            if before.value_of(&entry.known.value) != after.value_of(&entry.known.value) {
                entry.known.is_in_force = false;
                entry.has_ended = true;
            }
        }
    }

    /// The answer for other nodes in a cluster of `level`.
    pub(crate) fn offered(&self, level: Level) -> Vec<Override> {
        let mut offered: Vec<Override> = self.entries.iter().map(|entry| entry.known.clone()).collect();
        if !level.has(Feature::ExpiringEviction) {
            let pairs = stamps_of_expiring_databases(&offered);
            for offer in &mut offered {
                if offer.value == SettingValue::WhenFull(WhenFull::EvictExpiring) && pairs.contains(&offer.stamp) {
                    offer.value = SettingValue::WhenFull(WhenFull::Evict);
                }
                offer.replaced.take_if(|value| evicts_only_expiring(value));
            }
            offered.retain(|offer| !evicts_only_expiring(&offer.value));
        }
        offered
    }

    /// Whether a limit or a rule of memory may be overridden at some node.
    pub(crate) fn concern_memory(&self) -> bool {
        self.entries.iter().any(|entry| !entry.has_ended && entry.known.value.concerns_memory())
    }

    /// Whether an override with `value` and `stamp` is the latest, and has never been in force here.
    fn is_open_to(&self, value: &SettingValue, stamp: OverrideStamp) -> bool {
        self.entry(value).is_none_or(|Entry { known, has_ended }| {
            stamp > known.stamp || stamp == known.stamp && !known.is_in_force && !has_ended
        })
    }

    fn entry(&self, value: &SettingValue) -> Option<&Entry> {
        self.entries.iter().find(|entry| is_same_setting(&entry.known.value, value))
    }

    fn note(&mut self, known: Override) {
        self.latest = self.latest.max(known.stamp);
        self.entries.retain(|entry| !is_same_setting(&entry.known.value, &known.value));
        self.entries.push(Entry { known, has_ended: false });
    }
}

/// Without [`Feature::ExpiringEviction`], a `volatile-…` policy travels as `when_full = "evict"` and
/// `evict_in_databases = "expiring"` with one stamp. No other policy gives that pair. Taken at its word, it would evict
/// the main key space's keys without an expiry, also after the upgrade.
fn recognize_volatile_policies(offered: &mut [Override]) {
    let pairs = stamps_of_expiring_databases(offered);
    for offer in offered {
        if offer.value == SettingValue::WhenFull(WhenFull::Evict) && pairs.contains(&offer.stamp) {
            offer.value = SettingValue::WhenFull(WhenFull::EvictExpiring);
        }
    }
}

fn stamps_of_expiring_databases(offered: &[Override]) -> Vec<OverrideStamp> {
    let expiring = SettingValue::EvictInDatabases(EvictInDatabases::Expiring);
    offered.iter().filter(|offer| offer.value == expiring).map(|offer| offer.stamp).collect()
}

const fn evicts_only_expiring(value: &SettingValue) -> bool {
    matches!(
        value,
        SettingValue::WhenFull(WhenFull::EvictExpiring)
            | SettingValue::DatabaseWhenFull(_, Some(WhenFull::EvictExpiring))
    )
}

/// Whether `value` says what happens at a limit.
const fn is_rule(value: &SettingValue) -> bool {
    matches!(value, SettingValue::WhenFull(_) | SettingValue::DatabaseWhenFull(..) | SettingValue::EvictInDatabases(_))
}

/// The database whose own setting `value` is.
const fn database_of(value: &SettingValue) -> Option<Database> {
    match value {
        SettingValue::DatabaseMemory(database, _) | SettingValue::DatabaseWhenFull(database, _) => Some(*database),
        _ => None,
    }
}

fn is_same_setting(one: &SettingValue, other: &SettingValue) -> bool {
    discriminant(one) == discriminant(other) && database_of(one) == database_of(other)
}

impl Config {
    /// The settings that `maxmemory` and its policy change at a node with this file. A database for which the file has a
    /// limit or a rule stands for the whole server.
    pub(crate) fn values_for(&self, asked: MemoryOverride) -> Result<Vec<SettingValue>, String> {
        let own = asked.database.filter(|database| self.limit_of(*database) != DatabaseLimit::default());
        let mut values = Vec::new();
        if let Some(bytes) = asked.memory_bytes {
            if bytes != 0 && !(MEMORY_BYTES_MIN..=MEMORY_BYTES_MAX).contains(&bytes) {
                return Err("'maxmemory' takes a size from 1mb to 1048576gb, or 0".to_owned());
            }
            values.push(match own.filter(|database| self.limit_of(*database).memory_bytes.is_some()) {
                Some(database) => SettingValue::DatabaseMemory(database, (bytes > 0).then_some(bytes)),
                None if bytes == 0 => SettingValue::Memory(MemoryValue::Auto),
                None => SettingValue::Memory(MemoryValue::Bytes(bytes)),
            });
        }
        let Some(policy) = asked.policy else { return Ok(values) };
        let when_full = match policy {
            EvictionPolicy::NoKeys => WhenFull::Refuse,
            EvictionPolicy::ExpiringKeys => WhenFull::EvictExpiring,
            EvictionPolicy::AllKeys => WhenFull::Evict,
        };
        values.push(match own {
            Some(database) => SettingValue::DatabaseWhenFull(database, Some(when_full)),
            None => SettingValue::WhenFull(when_full),
        });
        if own.is_none() && asked.database.is_some() {
            values.push(SettingValue::EvictInDatabases(match policy {
                EvictionPolicy::NoKeys => self.limits.evict_in_databases,
                EvictionPolicy::ExpiringKeys => EvictInDatabases::Expiring,
                EvictionPolicy::AllKeys => EvictInDatabases::All,
            }));
        }
        Ok(values)
    }

    /// This configuration with `values`, as far as a file has those settings.
    pub(crate) fn with_values(&self, values: &[SettingValue]) -> Self {
        let mut changed = self.clone();
        for value in values {
            match *value {
                SettingValue::Memory(memory) => changed.limits.set_memory(match memory {
                    MemoryValue::Auto => Memory::Auto,
                    MemoryValue::Percent(percent) => Memory::Percent(percent),
                    MemoryValue::Bytes(bytes) => Memory::Bytes(bytes),
                }),
                SettingValue::WhenFull(rule) => changed.limits.when_full = rule,
                SettingValue::EvictInDatabases(keys) => changed.limits.evict_in_databases = keys,
                SettingValue::DatabaseMemory(database, bytes) => {
                    changed.change_limit(database, |limit| limit.memory_bytes = bytes)
                }
                SettingValue::DatabaseWhenFull(database, rule) => {
                    changed.change_limit(database, |limit| limit.when_full = rule)
                }
                SettingValue::KeyspaceEvents(ref flags) => changed.gateway.keyspace_events.clone_from(flags),
                SettingValue::SlowLogSlowerThan(_) | SettingValue::SlowLogLength(_) => {}
            }
        }
        changed
    }

    /// This configuration's value of the same setting as `other`; `None` if no file has that setting.
    fn value_of(&self, other: &SettingValue) -> Option<SettingValue> {
        Some(match *other {
            SettingValue::Memory(_) => SettingValue::Memory(match self.limits.memory() {
                Memory::Auto => MemoryValue::Auto,
                Memory::Percent(percent) => MemoryValue::Percent(percent),
                Memory::Bytes(bytes) => MemoryValue::Bytes(bytes),
            }),
            SettingValue::WhenFull(_) => SettingValue::WhenFull(self.limits.when_full),
            SettingValue::EvictInDatabases(_) => SettingValue::EvictInDatabases(self.limits.evict_in_databases),
            SettingValue::DatabaseMemory(database, _) => {
                SettingValue::DatabaseMemory(database, self.limit_of(database).memory_bytes)
            }
            SettingValue::DatabaseWhenFull(database, _) => {
                SettingValue::DatabaseWhenFull(database, self.limit_of(database).when_full)
            }
            SettingValue::KeyspaceEvents(_) => SettingValue::KeyspaceEvents(self.gateway.keyspace_events.clone()),
            SettingValue::SlowLogSlowerThan(_) | SettingValue::SlowLogLength(_) => return None,
        })
    }

    fn limit_of(&self, database: Database) -> DatabaseLimit {
        self.cluster.databases.get(usize::from(database.number())).map(|own| own.limit).unwrap_or_default()
    }

    fn change_limit(&mut self, database: Database, change: impl FnOnce(&mut DatabaseLimit)) {
        if let Some(own) = self.cluster.databases.get_mut(usize::from(database.number())) {
            change(&mut own.limit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::changes::tests::{config, lines};

    const MIB: u64 = 1 << 20;
    const PROCESS_BYTES: u64 = 1000 * MIB;

    fn memory(db: u8, mib: u64) -> MemoryOverride {
        MemoryOverride { database: Database::new(db), memory_bytes: Some(mib * MIB), ..MemoryOverride::default() }
    }

    fn limit(mib: u64) -> Vec<SettingValue> {
        vec![SettingValue::Memory(MemoryValue::Bytes(mib * MIB))]
    }

    fn file_with(mib: u64) -> Config {
        config(&format!("[limits]\nmemory = '{mib}MiB'"))
    }

    fn at(unix_ms: u64) -> OverrideStamp {
        OverrideStamp { unix_ms, slot: 2 }
    }

    /// A node whose file has `file_mib`, after a `CONFIG SET` of `mib` at `unix_ms`.
    fn overridden(file_mib: u64, mib: u64, unix_ms: u64) -> Overrides {
        let mut node = Overrides::default();
        assert_eq!(node.admit(&file_with(file_mib), limit(mib), at(unix_ms)), limit(mib));
        node
    }

    fn adopt(node: &mut Overrides, file_mib: u64, others: &[&Overrides]) -> Adoption {
        node.adopt(
            &file_with(file_mib),
            others.iter().flat_map(|other| other.offered(Level::NEWEST)).collect(),
            PROCESS_BYTES,
        )
    }

    #[test]
    fn an_override_that_arrives_late_changes_only_what_no_later_one_has() {
        let file = config("[database.1]\nmemory = '2MiB'");
        let mut node = Overrides::default();
        let mut admit = |asked, stamp| node.admit(&file, file.values_for(asked).expect("it is allowed"), stamp);
        assert_eq!(admit(memory(0, 60), at(20)), limit(60));
        // Databases 0 and 2 have no limit of their own, so both change the node's.
        let late = admit(MemoryOverride { policy: Some(EvictionPolicy::NoKeys), ..memory(2, 5) }, at(10));
        assert!(matches!(late[..], [SettingValue::WhenFull(WhenFull::Refuse), SettingValue::EvictInDatabases(_)]));
        assert!(
            matches!(admit(memory(1, 5), at(10))[..], [SettingValue::DatabaseMemory(_, Some(bytes))] if bytes == 5 * MIB)
        );
        let by_a_slow_clock = node.next_stamp(3, Slot(0));
        assert_eq!(node.admit(&file, limit(70), by_a_slow_clock), limit(70));
    }

    #[test]
    fn an_override_lasts_until_the_file_changes_that_setting() {
        let file = config("[limits]\nmemory = '10MiB'\n[database.1]\nmemory = '2MiB'");
        let set = |running: &Config, db, mib| running.with_values(&file.values_for(memory(db, mib)).expect("allowed"));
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
            let asked = MemoryOverride { memory_bytes: None, policy: Some(policy), ..memory(db, 0) };
            file.values_for(asked).map(|values| lines(&file, &file.with_values(&values)))
        };
        assert_eq!(set(1, EvictionPolicy::AllKeys).expect("allowed"), [r#"[database.1] when_full = "evict""#]);
        let volatile = set(1, EvictionPolicy::ExpiringKeys).expect("allowed");
        assert_eq!(volatile, [r#"[database.1] when_full = "evict-expiring""#]);
        assert_eq!(set(0, EvictionPolicy::AllKeys).expect("allowed").len(), 2);
    }

    #[test]
    fn a_volatile_policy_keeps_its_meaning_through_an_upgrade() {
        let (file, earlier) = (config(""), Level(Feature::ExpiringEviction.level().0 - 1));
        let rule_after = |offered: Vec<Override>| {
            file.with_values(&Overrides::default().adopt(&file, offered, PROCESS_BYTES).taken).limits.when_full
        };
        let policies =
            [(EvictionPolicy::ExpiringKeys, WhenFull::EvictExpiring), (EvictionPolicy::AllKeys, WhenFull::Evict)];
        for (policy, rule) in policies {
            let asked = MemoryOverride { memory_bytes: None, policy: Some(policy), ..memory(0, 0) };
            let mut node = Overrides::default();
            node.admit(&file, file.values_for(asked).expect("allowed"), at(1));
            assert_eq!(node.offered(earlier)[0].value, SettingValue::WhenFull(WhenFull::Evict));
            assert_eq!([earlier, Level::NEWEST].map(|level| rule_after(node.offered(level))), [rule; 2]);
        }

        let mut node = Overrides::default();
        let file = config("[limits]\nwhen_full = 'evict-expiring'");
        node.admit(&file, vec![SettingValue::WhenFull(WhenFull::Refuse)], at(1));
        assert_eq!(node.offered(earlier)[0].replaced, None, "an earlier release couldn't decode the file's value");
    }

    #[test]
    fn a_restarted_node_adopts_the_latest_override_even_if_that_is_its_files_value() {
        let (earlier, later) = (overridden(10, 50, 1), overridden(10, 10, 2));
        for others in [[&earlier, &later], [&later, &earlier]] {
            let mut node = Overrides::default();
            assert_eq!(adopt(&mut node, 10, &others).taken, limit(10));
            assert_eq!(adopt(&mut node, 10, &[&earlier]), Adoption::default());
            assert!(node.next_stamp(0, Slot(0)) > at(2));
        }
    }

    #[test]
    fn only_a_node_with_the_same_value_in_its_file_adopts_an_override() {
        let mut node = Overrides::default();
        let other = overridden(10, 50, 1);
        assert_eq!(adopt(&mut node, 20, &[&other]), Adoption { for_other_files: limit(50), ..Adoption::default() });
        assert_eq!(adopt(&mut node, 20, &[&other]), Adoption::default());
        assert_eq!(adopt(&mut Overrides::default(), 10, &[&node]), Adoption::default());
        assert_eq!(adopt(&mut node, 20, &[&other, &overridden(20, 50, 1)]).taken, limit(50));
    }

    #[test]
    fn an_edit_ends_an_override_for_good_even_if_it_is_reverted() {
        let other = overridden(10, 50, 1);
        let mut reloaded = overridden(10, 50, 1);
        reloaded.follow(&file_with(10), &file_with(20));
        let mut restarted = Overrides::default();
        adopt(&mut restarted, 20, &[&other]);
        for mut node in [reloaded, restarted] {
            node.follow(&file_with(20), &file_with(10));
            assert_eq!(adopt(&mut node, 10, &[&other]), Adoption::default());
            assert_eq!(node.admit(&file_with(10), limit(50), at(1)), [], "a late repeat");
            assert_eq!(adopt(&mut Overrides::default(), 10, &[&node]), Adoption::default());
            assert_eq!(adopt(&mut node, 10, &[&overridden(10, 60, 2)]).taken, limit(60));
        }
    }

    #[test]
    fn no_limit_beyond_the_process_is_adopted() {
        let adoption = adopt(&mut Overrides::default(), 10, &[&overridden(10, 1001, 1)]);
        assert_eq!(adoption, Adoption { too_large: limit(1001), ..Adoption::default() });
    }

    #[test]
    fn a_node_that_refuses_a_limit_takes_no_rule_that_evicts() {
        let database = Database::new(1).expect("it exists");
        for (mib, rule, is_taken) in [
            (1000, SettingValue::WhenFull(WhenFull::Evict), true),
            (1001, SettingValue::WhenFull(WhenFull::Evict), false),
            (1001, SettingValue::WhenFull(WhenFull::Refuse), true),
            (1001, SettingValue::DatabaseWhenFull(database, Some(WhenFull::Evict)), true),
        ] {
            let (mut node, mut other) = (Overrides::default(), overridden(10, mib, 1));
            other.admit(&file_with(10), vec![rule.clone()], at(2));
            assert_eq!(adopt(&mut node, 10, &[&other]).taken.contains(&rule), is_taken, "{mib} MiB, {rule:?}");
            assert_eq!(adopt(&mut node, 10, &[&other]), Adoption::default(), "{mib} MiB, {rule:?}");
        }
    }
}
