//! Collections in a draft. A command opens a clone, changes the clone, and saves it. If the command fails before it saves,
//! nothing has changed.

use jumpgate_collections::{Collection, Head, LongString, Typed, Written};
use jumpgate_types::api::Key;
use jumpgate_types::base::Version;
use jumpgate_types::redis::{ErrorCode, Failure};

use super::Draft;
use crate::edit::{Edit, Record, Ttl};
use crate::events::EventClass;
use crate::source::{Found, Query};

impl Draft<'_> {
    /// The collection of `key`, for a command that may change it. It is empty if the key is missing.
    ///
    /// Spend work and memory before you read or change many members.
    pub(crate) fn open<T: Typed>(&mut self, key: &Key) -> Result<T, Failure> {
        match self.read(key)? {
            Some(record) if record.kind() != Some(T::KIND) => Err(Failure::wrong_type()),
            _ => Ok(self.members(key)?.map_or_else(T::default, T::of)),
        }
    }

    /// Like [`Self::open`], for a command that only reads it. It counts as a hit or a miss.
    pub(crate) fn view<T: Typed>(&mut self, key: &Key) -> Result<T, Failure> {
        let is_hit = self.has(key)?;
        self.count_lookup(is_hit);
        self.open(key)
    }

    /// Keeps the changes of a collection that was opened from `key` by the same command. The key's expiry stays. An empty
    /// collection deletes the key with the event `del`, so note the command's own event first.
    pub(crate) fn save<T: Typed>(&mut self, key: &Key, collection: T) -> Result<(), Failure> {
        let ttl = self.read(key)?.and_then(|record| record.ttl);
        let mut collection = collection.into_collection();
        if collection.take_changed() || collection.is_empty() {
            self.put_collection(key, collection, ttl)
        } else {
            Ok(())
        }
    }

    /// Gives `key` a collection that was opened from any key, without writing its rows again. The expiry of `key` stays. If the
    /// collection came from another key, delete that key in the same step.
    pub(crate) fn adopt<T: Typed>(&mut self, key: &Key, collection: T) -> Result<(), Failure> {
        self.adopt_any(key, collection.into_collection())
    }

    pub(super) fn adopt_any(&mut self, key: &Key, mut collection: Collection) -> Result<(), Failure> {
        let ttl = self.read(key)?.and_then(|record| record.ttl);
        collection.take_changed();
        self.put_collection(key, collection, ttl)
    }

    /// Replaces whatever `key` holds by a collection without expiry. An empty one deletes the key, with the event `del`.
    pub(crate) fn store<T: Typed>(&mut self, key: &Key, collection: T) -> Result<(), Failure> {
        self.store_any(key, collection.into_collection())
    }

    /// Like [`Self::store`], for a collection of any type.
    pub(crate) fn store_any(&mut self, key: &Key, collection: Collection) -> Result<(), Failure> {
        let mut collection = collection.copied();
        collection.take_changed();
        self.put_collection(key, collection, None)
    }

    /// The collection of `key`; `None` for a missing key or a string.
    pub(crate) fn collection(&mut self, key: &Key) -> Result<Option<Collection>, Failure> {
        if self.read(key)?.is_some_and(Record::is_long_string) { Ok(None) } else { self.members(key) }
    }

    /// The collection or the pieces that the head of a loaded key names; `None` if it has no head.
    pub(super) fn members(&mut self, key: &Key) -> Result<Option<Collection>, Failure> {
        let entry = if let Some(entry) = self.entries.get(key) { entry } else { self.load(key)? };
        let Some(head) =
            entry.state.record.as_ref().filter(|record| record.is_head() && entry.collection.is_none()).cloned()
        else {
            return Ok(entry.collection.as_deref().cloned());
        };
        let id = Head::rows_of(key.space(), head.content_type.as_ref(), &head.value).map(|(id, _)| id);
        let found = id.map(|id| self.ask(Query::Rows(id))).transpose()?.flatten();
        let rows = if let Some(Found::Rows(rows)) = found { rows } else { None };
        let (collection, parts) = match head.kind() {
            Some(kind) => (Collection::read(kind, &head.value, rows), "members"),
            None => (LongString::read(&head.value, rows).map(LongString::into_collection), "pieces"),
        };
        let collection = collection.ok_or_else(|| {
            Failure::generic(format!("this {} has lost {parts}; DEL removes what is left of it", head.type_name()))
        })?;
        self.entries.get_mut(key).expect("the key is loaded").collection = Some(Box::new(collection.clone()));
        Ok(Some(collection))
    }

    /// The version of `key` before this draft.
    pub(crate) fn stored_version(&mut self, key: &Key) -> Result<Version, Failure> {
        Ok(Version(if let Some(Found::Number(version)) = self.ask(Query::Version(key.clone()))? { version } else { 0 }))
    }

    /// Spends the work and memory for finding and packing the rows that are `written` now, and weren't `before`.
    pub(super) fn spend_on_rows(&mut self, written: Written, before: Written) -> Result<(), Failure> {
        let bytes_max = self.environment.run_bytes_max;
        if written.bytes > bytes_max {
            let detail = format!("at most {bytes_max} bytes of members can change together; nothing was done");
            return Err(Failure::new(ErrorCode::TooLarge, detail));
        }
        self.spend(written.rows.saturating_sub(before.rows), written.bytes.saturating_sub(before.bytes))
    }

    fn put_collection(&mut self, key: &Key, collection: Collection, ttl: Option<Ttl>) -> Result<(), Failure> {
        if collection.is_empty() {
            if self.has(key)? {
                self.edit(key, &Edit::DELETE)?;
                self.notify(EventClass::Generic, "del", key);
            }
            return Ok(());
        }
        if self.environment.collection_number.is_none() {
            return Err(Failure::generic("collections need the upgrade of all nodes to be finished"));
        }
        let before = self.entries.get(key).and_then(|entry| entry.collection.as_deref());
        let before = before.filter(|before| before.number() == collection.number()).map(Collection::written);
        self.spend_on_rows(collection.written(), before.unwrap_or_default())?;
        let record = Record { value: collection.head(), content_type: Some(collection.content_type()), ttl };
        let collection = Box::new(collection);
        self.replace(key, record.value.len(), |entry| {
            entry.state.put(Some(record));
            entry.collection = Some(collection);
        })
    }
}
