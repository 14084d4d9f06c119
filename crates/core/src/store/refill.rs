//! A table that is filled over an older copy of the same partition.
//!
//! A learner that was in sync a moment ago keeps its records during the primary's scan, because it may have to take
//! over if the primary dies. A record is *old* until the scan has passed its key, or a new effect from the primary has
//! *named* the key. Anything that the primary sends replaces an old record, whatever their versions. The exception is a
//! flush: old records with a higher version stay until the scan replaces them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use jumpgate_types::api::Key;
use jumpgate_types::base::Version;
use jumpgate_types::base::rule::{Rule, is_enforced};

use super::chunk::find;
use super::tombstones::KEY_OVERHEAD_BYTES;
use super::walk::Step;
use super::{RecordHash, Stored, Table};

/// How far an older copy is replaced.
#[derive(Clone, Debug, Default)]
pub(super) struct Refill {
    /// The scan has passed all keys up to this one.
    reached: Option<Key>,
    /// The keys beyond `reached` that new effects have named.
    named: BTreeSet<Key>,
    /// An upper bound for the versions of the old records in databases.
    old_version_max: Version,
}

impl Refill {
    /// The accounted size of the named keys. Their own bytes count with their records or tombstones.
    pub(super) fn bytes(&self) -> usize {
        self.named.len() * KEY_OVERHEAD_BYTES
    }

    fn is_old(&self, key: &Key) -> bool {
        Some(key) > self.reached.as_ref() && !self.named.contains(key)
    }
}

impl Table {
    /// Begins a scan whose records replace the present ones.
    pub fn begin_refill(&mut self) {
        self.begin_scan();
        self.end_refill();
        self.refill = Some(Box::new(Refill { old_version_max: self.databases_version_max(), ..Refill::default() }));
    }

    /// Ends the replacement. The present records count as they are.
    pub fn end_refill(&mut self) {
        if let Some(refill) = self.refill.take() {
            self.discard(refill.named.len(), 0, refill);
        }
    }

    /// Whether a scan replaces the present records.
    #[must_use]
    pub const fn is_refilled(&self) -> bool {
        self.refill.is_some()
    }

    /// Whether the primary has said nothing of `key` since the refill began.
    #[must_use]
    pub fn is_old(&self, key: &Key) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.is_old(key))
    }

    /// Whether an old record of a database may be newer than `version`. A flush must spare such a record, because this
    /// copy may be the only one that has it.
    pub(super) fn may_have_old_after(&self, version: Version) -> bool {
        self.refill.as_ref().is_some_and(|refill| refill.old_version_max > version)
    }

    /// Drops the old record of `key`, because the live stream brings an effect on it.
    pub(super) fn name(&mut self, key: &Key, version: Version) {
        self.forget_old_flush(key, version);
        if self.is_old(key) {
            self.forget_old(key);
            if let Some(refill) = &mut self.refill {
                refill.named.insert(key.clone());
            }
        }
    }

    /// Drops the old record of `key`, unless the scan brings the same one.
    pub fn make_way(&mut self, key: &Key, version: Version, hash: RecordHash) {
        self.forget_old_flush(key, version);
        let is_same = |stored: Cow<'_, Stored>| (stored.version(), stored.hash()) == (version, hash);
        if self.is_old(key) && !self.find(key).is_some_and(is_same) {
            self.forget_old(key);
        }
    }

    /// Drops the old records that the scan has passed without bringing them. It has reached `through` (`None`: the
    /// end), and brought `keys`, which are sorted.
    pub fn pass(&mut self, through: Option<&Key>, keys: &[Key]) {
        self.pass_keys(through, keys.iter());
    }

    pub(super) fn pass_keys<'a>(&mut self, through: Option<&Key>, keys: impl Iterator<Item = &'a Key>) {
        let (Some(refill), mut keys) = (&self.refill, keys.peekable()) else { return };
        let is_passed =
            |stored: &Cow<'_, Stored>| through.is_none_or(|through| stored.key_bytes() <= through.as_bytes());
        let passed = self.walk(refill.reached.as_ref()).take_while(is_passed);
        let missing = passed.filter(|stored| find(&mut keys, stored.key_bytes(), Key::as_bytes).is_none());
        let gone: Vec<Key> = missing.map(|stored| stored.key()).filter(|key| refill.is_old(key)).collect();
        gone.iter().for_each(|key| self.remove(key));
        let (Some(refill), Some(through)) = (&mut self.refill, through) else { return self.end_refill() };
        let ahead = refill.named.split_off(through);
        let passed = std::mem::replace(&mut refill.named, ahead);
        refill.reached = Some(through.clone());
        self.discard(passed.len(), 0, passed);
    }

    /// How far one call of [`Table::pass`] may go to read at most `records_max` records; `None` for any distance.
    pub(crate) fn pass_limit(&self, through: Option<&Key>, records_max: usize) -> Option<Key> {
        let records = self.walk(self.refill.as_ref()?.reached.as_ref());
        let is_passed =
            |stored: &Cow<'_, Stored>| through.is_none_or(|through| stored.key_bytes() <= through.as_bytes());
        let mut step = Step::of(records.take_while(is_passed), records_max);
        step.by_ref().for_each(drop);
        step.reached()
    }

    /// Removes the tombstone of an old flush or drop that would keep this version of `key` out. The primary's history
    /// doesn't have that delete, or not yet.
    fn forget_old_flush(&mut self, key: &Key, version: Version) {
        if let Some(all) = key.row().map(|(id, _)| Key::all_rows_of(id)).filter(|all| self.is_old(all)) {
            self.forget_old(&all);
        }
        let Some(all) = key.space().database().map(Key::all_of).filter(|all| self.is_old(all)) else { return };
        if let Some(tombstones) = self.tombstones.as_mut().filter(|_| is_enforced(Rule::RefillsReplaceFlushes))
            && tombstones.get(&all).is_some_and(|flush| *flush >= version)
        {
            tombstones.remove(&all);
        }
    }

    fn forget_old(&mut self, key: &Key) {
        self.remove(key);
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Blob, Instant};

    use super::*;
    use crate::store::{Effect, Record};

    fn key(name: &str) -> Key {
        name.parse().expect("it is a key")
    }

    fn put(table: &mut Table, name: &str, version: u64) {
        let value = Blob::from(format!("{version}").into_bytes());
        let effect = Effect::Put {
            key: key(name),
            value,
            content_type: None,
            version: Version(version),
            ttl_ms: None,
            marked: None,
        };
        table.apply(Instant(1), &effect);
    }

    fn scanned(table: &mut Table, through: Option<&str>, records: &[(&str, u64)]) {
        for (name, version) in records {
            let value = Blob::from(format!("{version}").into_bytes());
            let record = Record { value, content_type: None, version: Version(*version), expires_at: None };
            let hash = RecordHash::of(&key(name), &record);
            table.make_way(&key(name), Version(*version), hash);
            table.insert_hashed(&key(name), record, hash);
        }
        let keys: Vec<Key> = records.iter().map(|(name, _)| key(name)).collect();
        table.pass(through.map(key).as_ref(), &keys);
    }

    fn held(table: &Table) -> Vec<(String, u64)> {
        table.scan(&[], None).map(|stored| (stored.key().to_string(), stored.version().0)).collect()
    }

    #[test]
    fn a_refill_replaces_old_records_whatever_their_versions() {
        let mut table = Table::default();
        [("a", 1), ("b", 9), ("c", 3), ("d", 4)].iter().for_each(|(name, version)| put(&mut table, name, *version));
        table.begin_refill();
        scanned(&mut table, Some("b"), &[("a", 1), ("b", 5)]);
        assert_eq!(held(&table), [("a".into(), 1), ("b".into(), 5), ("c".into(), 3), ("d".into(), 4)]);
        assert!(!table.is_old(&key("b")) && table.is_old(&key("c")));
        scanned(&mut table, None, &[("d", 4)]);
        assert_eq!(held(&table), [("a".into(), 1), ("b".into(), 5), ("d".into(), 4)], "c is gone at the primary");
        table.check_invariants();
    }

    #[test]
    fn a_refill_keeps_keys_that_new_effects_have_written() {
        let mut table = Table::default();
        [("a", 90), ("b", 2), ("c", 3)].iter().for_each(|(name, version)| put(&mut table, name, *version));
        table.begin_refill();
        put(&mut table, "a", 50);
        let delete = Effect::Delete { key: key("b"), version: Version(51), expired: false, marked: None };
        table.apply(Instant(1), &delete);
        assert_eq!(held(&table), [("a".into(), 50), ("c".into(), 3)], "the older copy may have what came to nothing");
        scanned(&mut table, None, &[("a", 10), ("b", 2), ("c", 3)]);
        assert_eq!(held(&table), [("a".into(), 50), ("c".into(), 3)]);
        table.check_invariants();
    }
}
