//! Collections in a draft. A command opens a clone, changes the clone, and saves it. If the command fails before it saves,
//! nothing has changed.
//!
//! Changing a clone copies nodes of its tree. So the most frequent writes *borrow* the rows instead, change them in
//! place, and log their writes. Borrowed rows are only a cache: if a command fails or is undone, the source's rows and
//! the log give them again.

use jumpgate_collections::{Collection, LongString, Rows, Typed, Written};
use jumpgate_types::api::{CollectionId, Key};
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

    /// Like [`Self::open`], for a command that [saves](Self::save) the collection unless it fails, even without a
    /// change.
    pub(crate) fn borrow<T: Typed>(&mut self, key: &Key) -> Result<T, Failure> {
        if self.read(key)?.is_some_and(|record| record.kind() != Some(T::KIND)) {
            return Err(Failure::wrong_type());
        }
        let entry = self.entries.get_mut(key).expect("the key is loaded");
        if self.may_lend {
            if let Some(collection) = entry.collection.as_mut().and_then(|collection| collection.lend()) {
                return Ok(T::of(collection));
            }
            if entry.collection.as_ref().is_none_or(|collection| collection.is_untouched())
                && let Some(((id, _), head)) = entry.rows(key).zip(entry.state.record.as_ref())
                && let Some(mut collection) = Collection::read(T::KIND, &head.value, self.source.lend_rows(id))
            {
                collection.begin_log();
                entry.collection = None;
                return Ok(T::of(collection));
            }
        }
        Ok(self.members(key)?.map_or_else(T::default, T::of))
    }

    /// Like [`Self::open`], for a command that only reads it. It counts as a hit or a miss.
    pub(crate) fn view<T: Typed>(&mut self, key: &Key) -> Result<T, Failure> {
        let kind = self.read(key)?.map(Record::kind);
        self.count_lookup(kind.is_some());
        match kind {
            Some(kind) if kind != Some(T::KIND) => Err(Failure::wrong_type()),
            _ => Ok(self.members(key)?.map_or_else(T::default, T::of)),
        }
    }

    /// Keeps the changes of a collection that was opened from `key` by the same command. The key's expiry stays. An empty
    /// collection deletes the key with the event `del`, so note the command's own event first.
    pub(crate) fn save<T: Typed>(&mut self, key: &Key, collection: T) -> Result<(), Failure> {
        let ttl = self.read(key)?.and_then(|record| record.ttl);
        let mut collection = collection.into_collection();
        if collection.take_changed() || collection.is_empty() {
            return self.put_collection(key, collection, ttl);
        }
        if let Some(lent) = self.entries.get_mut(key).and_then(|entry| entry.collection.as_mut())
            && lent.is_lent()
        {
            **lent = collection;
        }
        Ok(())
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
        let Some(head) = entry.state.record.as_ref().filter(|record| record.is_head()) else { return Ok(None) };
        match &entry.collection {
            Some(collection) if collection.is_lent() => return self.restore_lent(key).map(Some),
            Some(collection) => return Ok(Some(Collection::clone(collection))),
            None => {}
        }
        let (kind, named) = (head.kind(), entry.rows(key));
        let rows = if let Some((id, _)) = named { self.stored_rows(id)? } else { None };
        let entry = self.entries.get_mut(key).expect("the key is loaded");
        let Some(head) = &entry.state.record else { return Ok(None) };
        let collection = match kind {
            Some(kind) => Collection::read(kind, &head.value, rows),
            None => LongString::read(&head.value, rows).map(LongString::into_collection),
        };
        let collection = collection.ok_or_else(|| incomplete(head))?;
        // A lone command rarely opens a key twice.
        if !self.step.is_one_command || self.run.steps.len() > 1 {
            entry.collection = Some(Box::new(collection.clone()));
        }
        Ok(Some(collection))
    }

    fn stored_rows(&mut self, id: CollectionId) -> Result<Option<Rows>, Failure> {
        Ok(if let Some(Found::Rows(rows)) = self.ask(Query::Rows(id))? { rows } else { None })
    }

    /// Makes the rows of `key` again, which a command has borrowed and not saved.
    #[cold]
    fn restore_lent(&mut self, key: &Key) -> Result<Collection, Failure> {
        self.may_lend = false;
        let (id, named) = self.entries[key].rows(key).expect("only rows are lent");
        let mut rows = self.stored_rows(id)?.unwrap_or_else(|| Rows::new(id.kind));
        for (_, log) in self.logged_rows.iter().filter(|(number, _)| *number == id.number) {
            log.redo_on(&mut rows);
        }
        let entry = self.entries.get_mut(key).expect("the key is loaded");
        let (head, collection) = entry.state.record.as_ref().zip(entry.collection.as_mut()).expect("it has rows");
        if rows.sum() != named.sum {
            return Err(incomplete(head));
        }
        collection.restore(rows);
        Ok(Collection::clone(collection))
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

    fn put_collection(&mut self, key: &Key, mut collection: Collection, ttl: Option<Ttl>) -> Result<(), Failure> {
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
        let log = collection.number().zip(collection.take_log());
        let collection = Box::new(collection);
        self.replace(key, record.value.len(), |entry| {
            entry.state.put(Some(record));
            entry.collection = Some(collection);
        })?;
        if let Some(log) = log {
            self.logged_rows.push(log);
            self.totals.logged_rows += 1;
        }
        Ok(())
    }
}

/// The error for a `head` whose rows don't fit it.
#[cold]
fn incomplete(head: &Record) -> Failure {
    let parts = if head.kind().is_some() { "members" } else { "pieces" };
    Failure::generic(format!("this {} has lost {parts}; DEL removes what is left of it", head.type_name()))
}

#[cfg(test)]
mod tests {
    use jumpgate_collections::with_tiny_trees;
    use jumpgate_types::base::Rng;
    use jumpgate_types::redis::{Call, Step, Words};

    use crate::testing::Store;

    /// `#` stands for a digit. Some commands fail after they have changed a member, and some change nothing.
    const COMMANDS: [&str; 28] = [
        "hset h f# v# f# v#",
        "hset h f# v# f# a-value-that-is-too-long",
        "hincrby h f# 1",
        "hdel h f#",
        "hgetall h",
        "sadd s m# m#",
        "sadd s m# m# m# m# m#",
        "srem s m#",
        "smove s s m#",
        "zadd z # m# # m#",
        "zadd z # m# 1 a-member-that-is-too-long",
        "zadd z gt ch # m# # m# # m# # m#",
        "zadd z # m# # m# # m# 1 a-member-that-is-too-long",
        "zremrangebyrank z # -#",
        "zpopmin z",
        "rpush l # # # # #",
        "lpush l # # # #",
        "lpop l #",
        "rpop l",
        "lset l # #",
        "ltrim l # -#",
        "lmove l k left right",
        "rename l k",
        "rename k l",
        "copy l k replace",
        "expire l 100",
        "xadd x maxlen # * f v#",
        "xadd x 1-# f v",
    ];

    fn call(rng: &mut Rng) -> Call {
        let pattern = COMMANDS[rng.below(COMMANDS.len() as u64) as usize].chars();
        let line: String =
            pattern.map(|it| if it == '#' { char::from(b'0' + rng.below(10) as u8) } else { it }).collect();
        line.split(' ').collect::<Words>().into()
    }

    fn step(rng: &mut Rng) -> Step {
        match rng.below(4) {
            0 => Step::Exec { watches: Vec::new(), calls: (0..5).map(|_| call(rng)).collect() },
            _ => Step::Call(call(rng)),
        }
    }

    /// A head has the sum of its rows, and the store reads no rows that have another.
    #[test]
    fn borrowed_rows_end_like_cloned_ones_also_if_steps_fail_or_are_undone() {
        let (mut rng, mut stores) = (Rng::new(1), [Store::new(), Store::new()]);
        stores[0].lends = false;
        for _ in 0..3000 {
            let steps: Vec<Step> = (0..=rng.below(16)).map(|_| step(&mut rng)).collect();
            let (work, room) = (20 + rng.below(600) as usize, [0, 300, 1 << 30, 1 << 30][rng.below(4) as usize]);
            let [cloned, borrowed] = stores.each_mut().map(|store| {
                (store.budget.0, store.environment.room.bytes) = (work, room);
                (store.environment.value_bytes_max, store.environment.string_bytes_max) = (20, 20);
                let replies = with_tiny_trees(|| store.execute(steps.clone())).map(|outcome| outcome.replies);
                store.environment.collection_number = Some(store.environment.random * 1000);
                (replies, store.records.clone())
            });
            assert_eq!(cloned, borrowed, "{steps:?}");
        }
    }
}
