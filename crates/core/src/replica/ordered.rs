//! A partition as it will be once all ordered effects are committed.
//!
//! The primary decides each write against this view, so that no write waits for the commit of the one before it. An
//! answer that depends on an uncommitted effect must wait for that commit, because a failover may drop the effect.

use std::collections::BTreeSet;
use std::time::Duration;

use jumpgate_collections::{Head, Rows};
use jumpgate_types::api::{CollectionId, ContentType, Database, Idempotency, IdempotencyKey, Key, KeySpace, Value};
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Blob, Instant, Version};

use super::effect_log::EffectLog;
use super::pending::Pending;
use super::tail::Entry;
use crate::store::{Effect, IdempotentWrite, Record, Remembered, Stored, Table};

/// A flush of a database deletes at most this many of its holds (popped jobs that aren't confirmed yet), the oldest of
/// each gateway first. Any further holds belong to pops that are being answered.
const FLUSHED_HOLDS_MAX: usize = 256;

/// The time of a run, which stands still.
#[derive(Clone, Copy, Debug)]
pub struct RunClock {
    /// On the node's own clock.
    pub now: Instant,
    /// The time of day.
    pub unix_micros: u64,
}

impl RunClock {
    /// The moment from which times to live count: the end of the current millisecond of the time of day. So a key that
    /// is set to expire at some millisecond always reports that millisecond, and no change of its value moves the
    /// expiry.
    pub(super) const fn base(self) -> Instant {
        Instant((self.now.0 / 1000 + 999 - self.unix_micros % 1000) * 1000 + 999)
    }
}

/// A table, overlaid with the uncommitted effects of its primary. On any other copy it shows only the table.
#[derive(Clone, Copy)]
pub(super) struct Ordered<'a> {
    table: &'a Table,
    log: &'a EffectLog,
    pending: Option<&'a Pending>,
}

/// The current value of a key, for a write.
#[derive(Clone)]
pub(super) struct Current {
    pub(super) bytes: Blob,
    pub(super) content_type: Option<ContentType>,
    pub(super) expires_at: Option<Instant>,
    pub(super) version: Version,
}

/// An effect that is ready for the tail.
pub(super) struct Decided {
    pub(super) effect: Effect,
    /// The moment from which the effect's time to live counts.
    pub(super) since: Instant,
}

/// The current version and state of a key, without its value.
pub(super) struct Found {
    pub(super) version: Option<Version>,
    /// Whether this state comes from an uncommitted effect.
    pub(super) is_pending: bool,
    /// Whether the key has a value that has expired. `version` is `None` then.
    pub(super) has_run_out: bool,
}

impl<'a> Ordered<'a> {
    pub(super) const fn new(table: &'a Table, log: &'a EffectLog, pending: Option<&'a Pending>) -> Self {
        Self { table, log, pending }
    }

    /// The last uncommitted effect on `key`, or the flush of its database if that is later.
    pub(super) fn last_on(self, key: &Key) -> Option<&'a Entry> {
        self.log.tail().entry(self.pending?.last_on(key)?)
    }

    /// The uncommitted effect of the write or run with this idempotency key.
    pub(super) fn with_idempotency_key(self, key: &IdempotencyKey) -> Option<&'a Entry> {
        self.log.tail().entry(self.pending?.with_idempotency_key(key)?)
    }

    /// The rows of `id` with all ordered changes.
    pub(super) fn rows(self, id: CollectionId) -> Option<Rows> {
        self.pending.and_then(|pending| pending.rows(id, self.table, self.log)).or_else(|| self.table.rows(id).cloned())
    }

    /// The version of `key` after the last ordered effect on it, committed or not.
    pub(super) fn find(self, now: Instant, key: &Key) -> Found {
        let Some(entry) = self.last_on(key) else {
            let record = self.table.read(key);
            let has_run_out = record.is_some_and(|record| record.is_expired(now));
            let version = record.filter(|_| !has_run_out).map(Stored::version);
            return Found { version, is_pending: false, has_run_out };
        };
        let (version, has_run_out) = match &*entry.effect {
            Effect::Put { ttl_ms: Some(ttl_ms), .. } if now.since(entry.received) >= Duration::from_millis(*ttl_ms) => {
                (None, true)
            }
            Effect::Put { version, .. } => (Some(*version), false),
            Effect::Delete { .. }
            | Effect::Evict { .. }
            | Effect::EpochStart { .. }
            | Effect::BatchStart { .. }
            | Effect::Run { .. }
            | Effect::Rows { .. }
            | Effect::Packed { .. } => (None, false),
        };
        Found { version, is_pending: true, has_run_out }
    }

    pub(super) fn current(self, now: Instant, key: &Key) -> Option<Current> {
        let current = match self.last_on(key) {
            Some(entry) => Record::of(entry.received, &entry.effect).map(Current::of_record),
            None => self.table.read(key).map(Current::of_stored),
        };
        current.filter(|current| current.expires_at.is_none_or(|at| at > now))
    }

    /// The version of the last ordered value of `key`, even if that has expired.
    pub(super) fn held_version(self, key: &Key) -> Option<Version> {
        match self.last_on(key).map(|entry| &*entry.effect) {
            Some(Effect::Put { version, .. }) => Some(*version),
            Some(_) => None,
            None => self.table.read(key).map(Stored::version),
        }
    }

    pub(super) fn is_being_flushed(self, database: Database) -> bool {
        self.last_on(&Key::all_of(database)).is_some()
    }

    /// The dedup entry for this idempotency key, and whether its write is still uncommitted.
    pub(super) fn find_dedup_entry(self, idempotency: &Idempotency) -> Option<(Remembered, bool)> {
        if let Some(known) = self.table.recent().and_then(|recent| recent.find(idempotency)) {
            return Some((known, false));
        }
        let effect = &self.with_idempotency_key(&idempotency.key)?.effect;
        effect.dedup_entry().map(|marked| (Remembered { marked, version: effect.version() }, true))
    }

    /// The collections whose heads `effects` replace or delete, unless one of `effects` stores the head under some key
    /// again. Their rows must be dropped.
    pub(super) fn dropped_by<'e>(self, effects: impl Iterator<Item = &'e Effect> + Clone) -> BTreeSet<CollectionId> {
        let has_rows = self.table.has_rows() || self.pending.is_some_and(Pending::has_rows);
        if !forbids(Rule::ReplacedHeadsDropTheirRows, has_rows) {
            return BTreeSet::new();
        }
        let held = |key: &Key| match self.last_on(key) {
            Some(entry) => rows_named_by(&entry.effect),
            None => self.table.read(key)?.rows().map(|(id, _)| id),
        };
        let mut dropped = BTreeSet::new();
        for effect in effects.clone() {
            let before = effect.key().filter(|key| !key.is_hold()).and_then(held);
            dropped.extend(before.filter(|id| rows_named_by(effect) != Some(*id)));
        }
        if !dropped.is_empty() {
            effects.filter_map(rows_named_by).for_each(|kept| _ = dropped.remove(&kept));
        }
        dropped
    }

    /// The keys of the holds that would put their jobs back into `database`. A flush must delete them, too.
    pub(super) fn holds_of(self, database: Database) -> Vec<Key> {
        let prefix = Key::holds_of(KeySpace::Database(database));
        let pending = self.pending.into_iter().flat_map(Pending::keys);
        let mut keys: Vec<Key> = pending.filter(|key| key.as_bytes().starts_with(&prefix)).cloned().collect();
        keys.extend(self.table.scan(&prefix, None).take(FLUSHED_HOLDS_MAX).map(|stored| stored.key()));
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().filter(|key| self.held_version(key).is_some()).take(FLUSHED_HOLDS_MAX).collect()
    }
}

impl Current {
    pub(super) fn of_stored(stored: &Stored) -> Self {
        let (content_type, expires_at) = (stored.content_type(), stored.expires_at());
        Self { bytes: stored.to_blob(), content_type, expires_at, version: stored.version() }
    }

    pub(super) fn of_record(Record { value, content_type, version, expires_at }: Record) -> Self {
        Self { bytes: value, content_type, expires_at, version }
    }

    /// The whole milliseconds left, rounded up.
    fn ttl_ms(&self, now: Instant) -> Option<u64> {
        self.expires_at.map(|at| at.ttl_ms(now))
    }

    /// The put that stores this value. A put has its time to live in whole milliseconds, so that time counts from up to
    /// 1 ms before `now`. This keeps the moment of expiry exact, however often the value is changed.
    #[inline]
    pub(super) fn into_effect(self, now: Instant, key: Key, marked: Option<IdempotentWrite>) -> Decided {
        let (ttl_ms, value, content_type) = (self.ttl_ms(now), self.bytes, self.content_type);
        let since = self.expires_at.zip(ttl_ms).map_or(now, |(at, ttl_ms)| at.expiry_less(ttl_ms));
        Decided { effect: Effect::Put { key, value, content_type, version: self.version, ttl_ms, marked }, since }
    }

    pub(super) fn into_value(self, now: Instant) -> Value {
        let expires_in_ms = self.ttl_ms(now);
        let Self { bytes, content_type, version, .. } = self;
        Value { bytes, version, content_type, expires_in_ms, stale: false, degraded: false }
    }
}

/// The collection whose head `effect` stores, if that collection has rows.
pub(super) fn rows_named_by(effect: &Effect) -> Option<CollectionId> {
    let Effect::Put { key, value, content_type, .. } = effect else { return None };
    Head::rows_of(key.space(), content_type.as_ref(), value).map(|(id, _)| id)
}
