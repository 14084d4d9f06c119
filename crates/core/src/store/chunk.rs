//! Puts the records of a scan into a table, a chunk at a time.
//!
//! Inserted one by one, each record would need three searches: among the records, the tombstones, and the keys that new
//! effects have named during a refill. But a chunk is sorted, and most of its keys are in none of the three. So the
//! whole chunk is compared with each of them in one pass.

use std::cmp::Ordering;
use std::iter::Peekable;

use jumpgate_types::api::{Database, Key};
use jumpgate_types::base::rule::{Rule, forbids};

use super::index::Place;
use super::{Record, RecordHash, Stored, Table};

/// A record of a scan, with the hash under which the other table has it.
pub(crate) type Scanned = (Key, Record, RecordHash);

/// What a table has of a scanned key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Known {
    /// No tombstone, and no old record.
    NothingInTheWay,
    /// The table already has the very record that the scan brings.
    Same,
    /// The table may have another old record, or a tombstone.
    Other,
}

impl Table {
    /// Takes the sorted `records`, which are all that the other table has after `after` and up to `through` (`None`:
    /// the end). The result is the same as calling [`Table::make_way`] and [`Table::insert_hashed`] for each record,
    /// and then [`Table::pass`].
    pub(crate) fn insert_chunk(&mut self, after: Option<&Key>, through: Option<&Key>, records: Vec<Scanned>) {
        let known = self.compare_chunk(after, &records);
        if self.is_refilled() {
            for ((key, record, hash), _) in records.iter().zip(&known).filter(|(_, known)| **known == Known::Other) {
                self.make_way(key, record.version, *hash);
            }
            self.pass_keys(through, records.iter().map(|(key, ..)| key));
        }
        let mut place = Place::default();
        for ((key, record, hash), known) in records.into_iter().zip(known) {
            match known {
                _ if !key.is_storable() => _ = self.insert_hashed(&key, record, hash),
                Known::NothingInTheWay => {
                    if let Some(records) = self.home(&key, record.version) {
                        records.insert_next(&mut place, &key, record.as_parts(), hash);
                    }
                }
                Known::Same => {}
                Known::Other => _ = self.insert_hashed(&key, record, hash),
            }
        }
    }

    fn compare_chunk(&self, after: Option<&Key>, records: &[Scanned]) -> Vec<Known> {
        let Some((last, ..)) = records.last() else { return Vec::new() };
        let deleted = self.deleted(after).map(|(key, _)| key).take_while(|key| *key <= last);
        let deleted: Vec<&Key> = deleted.take(4 * records.len()).collect();
        let is_flushed =
            |database: Database| self.tombstones.as_ref().is_some_and(|it| it.contains_key(&Key::all_of(database)));
        let has_flush = Database::all().chain([Database::SCRIPTS]).any(is_flushed);
        let is_plain =
            !has_flush && !records.iter().any(|(key, ..)| key.row().is_some()) && deleted.len() < 4 * records.len();
        if !forbids(Rule::NewerRecordsStay, is_plain) {
            return vec![Known::Other; records.len()];
        }
        let mut deleted = deleted.into_iter().peekable();
        let mut own = self.is_refilled().then(|| self.scan(&[], after)).into_iter().flatten().peekable();
        let known = |(key, record, hash): &Scanned| match find(&mut own, key.as_bytes(), Stored::key_bytes) {
            Some(own) if (own.version(), own.hash()) == (record.version, *hash) => Known::Same,
            None if find(&mut deleted, key.as_bytes(), Key::as_bytes).is_none() => Known::NothingInTheWay,
            _ => Known::Other,
        };
        records.iter().map(known).collect()
    }
}

/// Advances `sorted` to `key`, and returns its item if there is one.
pub(super) fn find<'a, T>(
    sorted: &mut Peekable<impl Iterator<Item = &'a T>>,
    key: &[u8],
    key_of: impl Fn(&T) -> &[u8],
) -> Option<&'a T> {
    loop {
        match key_of(sorted.peek()?).cmp(key) {
            Ordering::Less => _ = sorted.next(),
            Ordering::Equal => return sorted.next(),
            Ordering::Greater => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;
    use jumpgate_types::base::{Blob, Instant, Rng, Version};

    use super::*;
    use crate::store::Effect;

    fn key(number: u64) -> Key {
        let space = if number < 150 { KeySpace::Main } else { KeySpace::Database(Database::default()) };
        Key::in_space(space, format!("{number:03}").as_bytes()).expect("it is short")
    }

    fn scanned(number: u64, rng: &mut Rng) -> Scanned {
        let version = Version(1 + rng.below(3));
        let record = Record { value: Blob::default(), content_type: None, version, expires_at: None };
        let hash = RecordHash::of(&key(number), &record);
        (key(number), record, hash)
    }

    fn effect(rng: &mut Rng) -> Effect {
        let (key, version) = (key(rng.below(600)), Version(1 + rng.below(3)));
        match rng.below(300) {
            0 => Effect::Delete { key: Key::all_of(Database::default()), version, expired: false, marked: None },
            1..100 => Effect::Delete { key, version, expired: false, marked: None },
            _ => Effect::Put { key, value: Blob::default(), content_type: None, version, ttl_ms: None, marked: None },
        }
    }

    #[test]
    fn inserting_a_chunk_equals_inserting_its_records_one_by_one() {
        for seed in 0..20 {
            let (mut rng, mut single) = (Rng::new(seed), Table::default());
            single.begin_scan();
            (0..seed * seed).for_each(|_| single.apply(Instant(1), &effect(&mut rng)));
            if seed % 3 > 0 {
                single.begin_refill();
            }
            let (mut whole, mut after) = (single.clone(), None);
            for first in (0..600).step_by(100) {
                for effect in (0..10).map(|_| effect(&mut rng)) {
                    single.apply(Instant(1), &effect);
                    whole.apply(Instant(1), &effect);
                }
                let numbers: Vec<u64> = (first..first + 100).filter(|_| rng.below(8) > 0).collect();
                let records: Vec<Scanned> = numbers.iter().map(|number| scanned(*number, &mut rng)).collect();
                let through = (first < 500).then(|| key(first + 99));
                for (key, record, hash) in records.clone() {
                    single.make_way(&key, record.version, hash);
                    single.insert_hashed(&key, record, hash);
                }
                single.pass(through.as_ref(), &numbers.into_iter().map(key).collect::<Vec<_>>());
                whole.insert_chunk(after.as_ref(), through.as_ref(), records);
                whole.check_invariants();
                assert!(whole.digest() == single.digest() && whole.deleted(None).eq(single.deleted(None)), "{seed}");
                after = through;
            }
        }
    }
}
