//! Lists and counts the keys of a database without a quorum.
//!
//! A surviving copy may not have heard that its last effects were committed and acknowledged. So they count, as they do
//! for a degraded read of one key.

use std::collections::BTreeMap;

use jumpgate_commands::source::Found;
use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::Instant;

use crate::store::Table;

/// The keys of one database, as they are after all effects of a copy.
pub(super) struct SurvivingKeys<'a> {
    /// The committed records; `None` if an uncommitted effect empties the database.
    table: Option<&'a Table>,
    database: Database,
    /// The keys with uncommitted effects, and whether each exists after them.
    changes: BTreeMap<Key, bool>,
    now: Instant,
}

impl<'a> SurvivingKeys<'a> {
    /// `changes` may have keys of any key space. [`Key::all_of`] stands for a flush before the other changes.
    pub(super) fn new(table: &'a Table, database: Database, mut changes: BTreeMap<Key, bool>, now: Instant) -> Self {
        let is_flushed = changes.contains_key(&Key::all_of(database));
        changes.retain(|key, _| key.as_bytes().starts_with(&database.prefix()));
        Self { table: (!is_flushed).then_some(table), database, changes, now }
    }

    /// As in Redis, an expired key counts until it is deleted.
    pub(super) fn count(&self) -> u64 {
        let unchanged = self.table.map_or(0, |table| {
            let changed = self.changes.keys().filter(|key| table.read(key).is_some()).count();
            table.census(KeySpace::Database(self.database)).keys - changed as u64
        });
        unchanged + self.changes.values().filter(|exists| **exists).count() as u64
    }

    /// The keys after `after` that begin with `prefix`, and the work of finding them. The page ends after `count`
    /// committed records or `bytes_max` of their keys, and has the uncommitted keys of the same range.
    pub(super) fn page(&self, prefix: &Key, after: Option<&Key>, count: usize, bytes_max: usize) -> (Found, usize) {
        let mut records = self.table.into_iter().flat_map(|table| table.scan(prefix.as_bytes(), after)).peekable();
        let mut keys = Vec::new();
        let mut reached = None;
        let mut visited = 0;
        let mut bytes = 0;
        while let Some(stored) = records.next_if(|_| visited < count.max(1) && bytes < bytes_max) {
            let key = reached.insert(stored.key());
            visited += 1;
            bytes += key.as_bytes().len();
            if !stored.is_expired(self.now) && !self.changes.contains_key(key) {
                keys.push(key.clone());
            }
        }
        let reached = reached.filter(|_| records.peek().is_some());
        for (key, exists) in &self.changes {
            let is_between = Some(key) > after && reached.as_ref().is_none_or(|last| key <= last);
            if *exists && is_between && key.as_bytes().starts_with(prefix.as_bytes()) {
                keys.push(key.clone());
            }
        }
        keys.sort_unstable();
        let work = visited / 4 + keys.len() / 4 + bytes / 1024;
        (Found::Keys(keys, reached), work)
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Blob, Version};

    use super::*;
    use crate::store::Record;

    fn key(name: &str) -> Key {
        Key::in_space(KeySpace::Database(Database::FIRST), name.as_bytes()).expect("it is short")
    }

    /// The count, and the pages of two records, of a table with the keys b, d, f and h after these changes.
    fn listed(changes: &[(Key, bool)]) -> String {
        let mut table = Table::default();
        for name in ["b", "d", "f", "h"] {
            let record = Record { value: Blob::default(), content_type: None, version: Version(1), expires_at: None };
            table.insert_newer(&key(name), record);
        }
        let keys = SurvivingKeys::new(&table, Database::FIRST, changes.iter().cloned().collect(), Instant::ZERO);
        let mut text = keys.count().to_string();
        let mut after = None;
        while let (Found::Keys(page, reached), _) = keys.page(&key(""), after.as_ref(), 2, usize::MAX) {
            text.push(' ');
            text.extend(page.iter().map(|key| String::from_utf8_lossy(key.name())));
            after = reached;
            if after.is_none() {
                break;
            }
        }
        text
    }

    #[test]
    fn uncommitted_writes_deletes_and_flushes_count() {
        assert_eq!(listed(&[(Key::new("main").expect("a key"), true)]), "4 bd fh");
        assert_eq!(listed(&["a", "d", "e", "z"].map(|name| (key(name), true))), "7 abd efhz");
        assert_eq!(listed(&["c", "d"].map(|name| (key(name), false))), "3 b fh");
        assert_eq!(listed(&[(Key::all_of(Database::FIRST), false), (key("d"), true)]), "1 d");
    }
}
