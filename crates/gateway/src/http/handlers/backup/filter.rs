//! Removes all from the parts of a snapshot that doesn't belong to the wanted keys.
//!
//! A row of a large collection names no key, only an id. So the filter remembers the ids in the heads of wanted keys. A rename takes
//! an id to another key, and only a part that has caught up with all changes is sure to show that. So changed rows wait for such a part.

use std::collections::BTreeMap;
use std::mem::take;

use jumpgate_backup::snapshot::{Head, PART_BYTES, Part, Record};
use jumpgate_types::api::{CollectionId, ContentType, Database, Key, KeySpace};
use jumpgate_types::codec;
use jumpgate_types::redis::Hold;
use rustc_hash::{FxHashMap, FxHashSet};

/// The approximate memory of an entry in one of the maps, beside its bytes.
const ENTRY_BYTES: usize = 64;
const MALFORMED: &str = "a record couldn't be read";
const RENAMED: &str = "a large collection got a name with the prefix after its members had been passed over";

/// The filter for one snapshot.
#[derive(Default)]
pub(super) struct Filter {
    /// `None` for all that clients can use.
    space: Option<KeySpace>,
    prefix: Vec<u8>,
    /// The wanted keys that have rows, in both directions, and the size of their names.
    ids: FxHashMap<Key, CollectionId>,
    owners: FxHashMap<CollectionId, Key>,
    name_bytes: usize,
    /// The collections of which a row was removed.
    withheld: FxHashSet<CollectionId>,
    /// The last change of each row since the last part that had caught up, and their size.
    waiting: BTreeMap<Key, Vec<u8>>,
    waiting_bytes: usize,
    /// The holds that were passed on. The delete of a hold doesn't name its list.
    holds: FxHashSet<Key>,
}

impl Filter {
    pub(super) fn new(space: Option<KeySpace>, prefix: Vec<u8>) -> Self {
        Self { space, prefix, ..Self::default() }
    }

    /// Its approximate memory.
    pub(super) fn bytes(&self) -> usize {
        let entries = 2 * self.ids.len() + self.withheld.len() + self.waiting.len() + self.holds.len();
        entries * ENTRY_BYTES + self.name_bytes + self.waiting_bytes
    }

    /// The parts that take the place of `part`, or why the snapshot has to begin again.
    pub(super) fn take(&mut self, part: &Part, has_caught_up: bool) -> Result<Vec<Part>, &'static str> {
        let changes = self.keep_wanted(&part.changes, true)?.into();
        let mut parts = vec![Part { changes, scanned: self.keep_wanted(&part.scanned, false)?.into() }];
        if !has_caught_up {
            return Ok(parts);
        }
        let (of_rows, mut rows) = (|rows: Vec<u8>| Part { changes: rows.into(), ..Part::default() }, Vec::new());
        self.waiting_bytes = 0;
        for (key, change) in take(&mut self.waiting) {
            if key.row().is_some_and(|(id, _)| self.admits_row(id)) {
                if !rows.is_empty() && rows.len() + change.len() > PART_BYTES {
                    parts.push(of_rows(take(&mut rows)));
                }
                rows.extend(change);
            }
        }
        parts.extend((!rows.is_empty()).then(|| of_rows(rows)));
        Ok(parts)
    }

    fn keep_wanted(&mut self, mut rest: &[u8], are_changes: bool) -> Result<Vec<u8>, &'static str> {
        let mut kept = Vec::new();
        while !rest.is_empty() {
            let before = rest;
            let (key, record) = Record::take(&mut rest).ok_or(MALFORMED)?;
            let (key, bytes) = (Key::from_stored(key).ok_or(MALFORMED)?, &before[..before.len() - rest.len()]);
            let is_kept = match key.row().map(|(id, _)| id) {
                None if key.is_hold() => {
                    self.write_hold(&key, record, &mut kept).ok_or(MALFORMED)?;
                    false
                }
                _ if !self.has_space(key.space()) => false,
                Some(_) if self.prefix.is_empty() => true,
                Some(_) if are_changes => {
                    self.waiting_bytes += bytes.len();
                    self.waiting_bytes -= self.waiting.insert(key, bytes.to_vec()).map_or(0, |older| older.len());
                    false
                }
                Some(id) => self.admits_row(id),
                None if key.whole_database().is_some() => {
                    let flushed: Vec<Key> = self.ids.keys().filter(|it| key.covers(it)).cloned().collect();
                    flushed.iter().for_each(|key| self.forget_head(key));
                    true
                }
                // This also removes the delete of all rows of a collection. Readers ignore rows without a head.
                None if !self.wants(&key) => false,
                None => self.note_head(key, record).map(|()| true)?,
            };
            if is_kept {
                kept.extend_from_slice(bytes);
            }
        }
        Ok(kept)
    }

    fn has_space(&self, space: KeySpace) -> bool {
        self.space.is_none_or(|wanted| wanted == space) && !space.database().is_some_and(Database::is_hidden)
    }

    fn wants(&self, key: &Key) -> bool {
        key.is_storable() && self.has_space(key.space()) && key.name().starts_with(&self.prefix)
    }

    fn admits_row(&mut self, id: CollectionId) -> bool {
        let is_wanted = self.owners.contains_key(&id);
        if !is_wanted {
            self.withheld.insert(id);
        }
        is_wanted
    }

    /// Notes which rows a wanted key has now, if any.
    fn note_head(&mut self, key: Key, record: Option<Record<'_>>) -> Result<(), &'static str> {
        self.forget_head(&key);
        let Some(record) = record.filter(|_| !self.prefix.is_empty()) else { return Ok(()) };
        let content_type = record.content_type.and_then(ContentType::from_stored_bytes);
        let Some((id, _)) = Head::rows_of(key.space(), content_type.as_ref(), record.value) else { return Ok(()) };
        if self.withheld.contains(&id) {
            return Err(RENAMED);
        }
        self.name_bytes += key.as_bytes().len();
        self.ids.insert(key.clone(), id);
        self.owners.insert(id, key);
        Ok(())
    }

    fn forget_head(&mut self, key: &Key) {
        let Some(id) = self.ids.remove(key) else { return };
        self.name_bytes -= key.as_bytes().len();
        // After a rename, the new key may have come first.
        if self.owners.get(&id) == Some(key) {
            self.owners.remove(&id);
        }
    }

    /// Appends the change of a hold, if it is about a wanted list. `None` if it is malformed.
    fn write_hold(&mut self, key: &Key, record: Option<Record<'_>>, out: &mut Vec<u8>) -> Option<()> {
        // Its key ends with the name of a key of the blocking command, which may be another than the list.
        let (bytes, route) = (key.as_bytes(), Key::route_of_hold(key.as_bytes())?);
        let nameless = Key::from_stored(bytes.strip_suffix(route.name())?)?;
        match record {
            Some(record) if self.wants(&codec::decode::<Hold>(record.value).ok()?.list) => {
                Record { key: nameless.as_bytes(), hash: 0, ..record }.write(out);
                self.holds.insert(nameless);
            }
            _ if self.holds.remove(&nameless) => Record::write_delete(&nameless, out),
            _ => {}
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_backup::snapshot::encoded;
    use jumpgate_types::api::CollectionKind;
    use jumpgate_types::base::{Incarnation, NodeId, Slot};
    use jumpgate_types::redis::TicketId;

    use super::*;

    fn key(name: &str) -> Key {
        Key::new(name).expect("a key")
    }

    fn put(key: &Key, value: &[u8], content_type: Option<&[u8]>) -> Vec<u8> {
        let mut bytes = Vec::new();
        Record { key: key.as_bytes(), value, content_type, ttl_ms: None, hash: 0 }.write(&mut bytes);
        bytes
    }

    fn delete(key: &Key) -> Vec<u8> {
        let mut bytes = Vec::new();
        Record::write_delete(key, &mut bytes);
        bytes
    }

    /// The head of a list whose rows have this `number`.
    fn head(name: &str, number: u64) -> Vec<u8> {
        let value = [&[0, 0, 0, 0, 1][..], &number.to_le_bytes(), &[0; 16]].concat();
        put(&key(name), &value, Some(CollectionKind::List.content_type().stored_bytes()))
    }

    fn row(number: u64, value: &str) -> Vec<u8> {
        let id = CollectionId { space: KeySpace::Main, kind: CollectionKind::List, number };
        put(&Key::of_row(id, b"a"), value.as_bytes(), None)
    }

    /// The filter for the prefix `q`, after a first part with the large lists `q1` and `secret`.
    fn begun() -> Filter {
        let mut filter = Filter::new(None, b"q".to_vec());
        let scanned = [head("q1", 1), head("secret", 2), row(1, "job"), row(2, "secret")].concat().into();
        let parts = filter.take(&Part { scanned, ..Part::default() }, true).expect("it goes on");
        assert_eq!(parts, [Part { scanned: [head("q1", 1), row(1, "job")].concat().into(), ..Part::default() }]);
        filter
    }

    fn passed(filter: &mut Filter, changes: &[Vec<u8>], has_caught_up: bool) -> Result<Vec<u8>, &'static str> {
        let parts = filter.take(&Part { changes: changes.concat().into(), ..Part::default() }, has_caught_up)?;
        Ok(parts.iter().flat_map(|part| part.changes.to_vec()).collect())
    }

    #[test]
    fn rows_follow_a_rename_within_the_prefix() {
        let changes = [head("q2", 1), delete(&key("q1")), row(1, "new")];
        assert_eq!(passed(&mut begun(), &changes, true), Ok(changes.concat()));
    }

    #[test]
    fn rows_are_withheld_after_a_rename_out_of_the_prefix_even_if_that_shows_later() {
        let mut filter = begun();
        assert_eq!(passed(&mut filter, &[row(1, "secret")], false), Ok(Vec::new()));
        let replaced = put(&key("q1"), b"text", None);
        assert_eq!(passed(&mut filter, &[head("other", 1), replaced.clone()], true), Ok(replaced));
    }

    #[test]
    fn the_rows_of_a_new_collection_wait_for_its_head() {
        let mut filter = begun();
        assert_eq!(passed(&mut filter, &[row(3, "old")], false), Ok(Vec::new()));
        let parts = passed(&mut filter, &[row(3, "new"), head("q3", 3)], true);
        assert_eq!(parts, Ok([head("q3", 3), row(3, "new")].concat()));
    }

    #[test]
    fn a_rename_into_the_prefix_after_the_rows_ends_the_snapshot() {
        assert_eq!(passed(&mut begun(), &[delete(&key("secret")), head("q2", 2)], true), Err(RENAMED));
    }

    #[test]
    fn only_the_holds_of_wanted_lists_pass_and_without_the_names_in_their_keys() {
        let hold_key = |route: &Key, number| Key::of_hold(route, TicketId { gateway: 1, number });
        let hold = |key: &Key, list: &str| {
            let (node, list, jobs) = (NodeId::new(Slot(0), Incarnation(0)), self::key(list), Vec::new());
            put(
                key,
                &encoded(&Hold { node, try_number: 0, popped_at: 0, list, expires_at: None, is_left: true, jobs }),
                None,
            )
        };
        let [ours, other] = [1, 2].map(|number| hold_key(&key("secret"), number));
        let nameless = hold_key(&Key::in_space(KeySpace::Main, b"").expect("a key"), 1);
        let mut filter = begun();
        assert_eq!(passed(&mut filter, &[hold(&ours, "q1"), hold(&other, "secret")], true), Ok(hold(&nameless, "q1")));
        assert_eq!(passed(&mut filter, &[delete(&ours), delete(&other)], true), Ok(delete(&nameless)));
    }
}
