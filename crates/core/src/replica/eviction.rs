//! Eviction: a primary removes values that were not used for long, to make room in memory.
//!
//! An eviction is an effect like a client's delete: it has a version, is replicated, and counts once it is committed. Until
//! then clients can read the value. The shard decides when memory is needed, and how much.
//!
//! A value with an uncommitted write stays, because the eviction would remove the new value. Files stay, because their chunks
//! and manifests need each other. The settings say for each key space whether keys without an expiry stay: they may be a
//! queue, and the write that needs the memory may belong to a cache.

use std::sync::Arc;

use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{EvictInDatabases, Feature, Instant, Level, Mover};

use super::{Output, Replica, ReplicaOptions};
use crate::store::{Bookmark, Effect, LastUse, Stored};

/// The leader answers reads from its own backup copy, so the primary doesn't see these uses. The leader passes a read
/// on to the primary if the value's last known use is older than the idle time of evicted values, divided by this
/// number.
const REPORTS: u32 = 4;

impl Replica {
    /// Takes options with other rules of eviction.
    pub(crate) fn set_options(&mut self, options: &Arc<ReplicaOptions>) {
        self.options = Arc::clone(options);
    }

    /// Whether this replica can order evictions now.
    #[must_use]
    pub fn can_evict(&self) -> bool {
        self.check_writable().is_ok()
    }

    /// About `count` random records from all over each key space, without those that must stay.
    pub fn evictable(&self, random: u64, count: usize) -> impl Iterator<Item = &Stored> {
        let scope = self.evictable_keys(KeySpace::Main);
        let main = scope.into_iter().flat_map(move |scope| self.table.sample_main(scope, random, count));
        let in_databases = self.table.databases().flat_map(move |database| self.evictable_in(database, random, count));
        main.filter(|stored| self.may_evict(stored)).chain(in_databases)
    }

    /// Like [`Self::evictable`], for one database.
    pub fn evictable_in(&self, database: Database, random: u64, count: usize) -> impl Iterator<Item = &Stored> {
        let scope = self.evictable_keys(KeySpace::Database(database));
        scope
            .into_iter()
            .flat_map(move |_| self.table.sample_of(database, random, count))
            .filter(|stored| self.may_evict(stored))
    }

    /// The first record that may be evicted, for a table in which a sample finds none. Only uncommitted writes make the
    /// search longer.
    #[must_use]
    pub fn first_evictable(&self) -> Option<&Stored> {
        let mut main =
            self.evictable_keys(KeySpace::Main).into_iter().flat_map(|scope| self.table.values_of_main(scope));
        let in_databases = || self.table.databases().find_map(|database| self.all_evictable_in(database).next());
        main.find(|stored| self.may_evict(stored)).or_else(in_databases)
    }

    /// All records of `database` that may be evicted.
    pub fn all_evictable_in(&self, database: Database) -> impl Iterator<Item = &Stored> {
        let scope =
            self.evictable_keys(KeySpace::Database(database)).filter(|_| !self.ordered().is_being_flushed(database));
        scope
            .into_iter()
            .flat_map(move |scope| self.table.values_of(database, scope))
            .filter(|stored| self.may_evict(stored))
    }

    /// Which keys of `space` the settings allow to evict; `None` if they allow none, or `space` follows a Redis.
    fn evictable_keys(&self, space: KeySpace) -> Option<EvictInDatabases> {
        let scope = self.options.databases.evictable(space, self.options.when_full, self.options.evict_in_databases);
        scope.filter(|_| !self.table.is_followed(space))
    }

    /// Whether a value under `key` is of a kind that may be evicted. `expires` says whether the value has an expiry.
    fn is_cached(&self, key: &[u8], expires: bool) -> bool {
        let database = Database::of_stored(key);
        let Some(scope) = self.evictable_keys(database.map_or(KeySpace::Main, KeySpace::Database)) else {
            return false;
        };
        let is_in_scope = requires(Rule::LastingValuesStay, expires || scope == EvictInDatabases::All);
        match database {
            None => is_in_scope && !Key::is_of_file(key),
            Some(database) if database.is_hidden() => false,
            // The staged parts of a restore have an expiry, but the collection that they become may have none.
            Some(_) if matches!(key, [_, _, name @ ..] if name.starts_with(STAGING.as_bytes())) => false,
            Some(_) => is_in_scope,
        }
    }

    /// The record of `key`, if it can be evicted now.
    #[must_use]
    pub fn read_evictable(&self, key: &Key) -> Option<&Stored> {
        self.table.read(key).filter(|stored| self.can_evict() && self.may_evict(stored))
    }

    /// The size of the committed value of `key`, which a write frees if it replaces the value.
    #[must_use]
    pub fn value_bytes(&self, key: &Key) -> usize {
        self.table.read(key).map_or(0, |stored| stored.value().len() + stored.row_bytes())
    }

    /// Whether an uncommitted effect or an unfinished run may hold memory that can be freed once it is committed.
    #[must_use]
    pub fn has_pending_values(&self) -> bool {
        self.primary.as_ref().is_some_and(|primary| primary.pins.is_turn())
            || self.has_packed_run()
            || self.log.uncommitted_entries().any(|(_, entry)| match &*entry.effect {
                Effect::Put { key, ttl_ms, .. } => self.is_cached(key.as_bytes(), ttl_ms.is_some()),
                effect if effect.is_drop() => false,
                Effect::Delete { key, .. } => self.is_cached(key.as_bytes(), key.whole_database().is_some()),
                other => matches!(other, Effect::Evict { .. }),
            })
    }

    fn may_evict(&self, stored: &Stored) -> bool {
        let key = stored.key_bytes();
        let is_pending = self.primary.as_ref().is_some_and(|primary| primary.pending.has_key(key))
            || Database::of_stored(key).is_some_and(|database| self.ordered().is_being_flushed(database));
        let is_pinned = self.primary.as_ref().is_some_and(|primary| primary.pins.has(key) || primary.merges.has(key));
        !is_pinned
            && self.is_cached(key, stored.expires_at().is_some())
            && requires(Rule::PendingValuesStay, !is_pending)
    }

    /// Keeps the collection under `key` from eviction, if there is one, while a merge gathers parts under `staging`.
    pub(crate) fn note_merge(&mut self, now: Instant, key: &Key, staging: Key) {
        if let Some(primary) = self.primary.as_mut().filter(|_| self.table.read(key).is_some()) {
            primary.merges.note(now, key.clone(), staging);
        }
    }

    /// Forgets the merges that are over. Returns whether there were any merges.
    pub(crate) fn sweep_merges(&mut self, now: Instant) -> bool {
        let Some(primary) = self.primary.as_mut().filter(|primary| !primary.merges.is_empty()) else { return false };
        primary.merges.sweep(now, |staging| self.table.read(staging).is_some());
        true
    }

    /// Orders the eviction of `key`, if that is still possible. Returns the accounted size of its record and rows.
    pub fn evict(
        &mut self,
        now: Instant,
        unix_micros: u64,
        level: Level,
        key: Key,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        let bytes = self.read_evictable(&key).map(|stored| self.table.bytes_of(stored) + stored.row_bytes())? as u64;
        if level.has(Feature::EvictionEvents) {
            let version = self.next_version(unix_micros);
            self.append(now, Effect::Evict { key, version });
        } else {
            self.order_expiry(now, key, unix_micros);
        }
        self.stream_and_commit(now, out);
        Some(bytes)
    }

    /// See [`Table::defragment`](crate::store::Table::defragment).
    pub(crate) fn defragment(&mut self, start: Bookmark, mover: &mut Mover<'_>) -> Option<Bookmark> {
        self.table.defragment(start, mover)
    }

    /// Notes that a client read `key`.
    pub fn note_use(&mut self, key: &Key, now: LastUse) {
        self.table.note_use(key, now);
    }

    /// Whether this backup should pass a read of `key` on to the primary, so that the primary doesn't evict the value
    /// as unused. `idle` is how many [steps](LastUse) the values that were evicted lately had gone unused. The value's
    /// own age is used instead if it is less, or if nothing was evicted yet.
    ///
    /// The partition's last version serves as the time, because the clocks of two nodes may differ.
    pub fn reports_use(&mut self, key: &Key, idle: Option<u32>) -> bool {
        let now = LastUse::at(self.version_max.0);
        let Some(stored) = self.table.read(key) else { return false };
        let age = LastUse::at(stored.version().0).steps_until(now);
        let reports = stored.used().steps_until(now).saturating_mul(REPORTS) > idle.map_or(age, |idle| idle.min(age));
        if reports {
            self.note_use(key, now);
        }
        reports
    }
}
