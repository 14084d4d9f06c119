//! Keys as clients know them, from the records of a snapshot: collections get their rows, and held jobs go back to their lists.
//!
//! Rows follow all other records, so large collections come last. One of them is in memory at a time.

use std::collections::BTreeMap;

use jumpgate_collections::{Collection, End, Head, List, LongString, RowHash, Rows, Stamp, Typed};
use jumpgate_types::api::{CollectionId, CollectionKind, ContentType, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Blob, Version};
use jumpgate_types::redis::Hold;

use super::Record;
use super::replay::{BAD_RECORD, Changes, Damaged};

/// A key of a snapshot.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// What it holds.
    pub contents: Contents,
    /// The time that it had left at `read_at_ms`.
    pub ttl_ms: Option<u64>,
    /// A time of day.
    pub read_at_ms: u64,
}

/// What a key holds.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "one exists at a time")]
pub enum Contents {
    /// A string.
    String(Blob, Option<ContentType>),
    /// A string that lies in pieces. With its zeros it may be far longer than the backup.
    LongString(LongString),
    /// Any other type.
    Collection(Collection),
    /// The cluster had something for this key that can't be stored: what and why.
    Lost(&'static str),
}

/// Puts the entries of one snapshot together.
pub struct Entries<'a> {
    is_wanted: &'a dyn Fn(&Key) -> bool,
    /// By their lists.
    holds: BTreeMap<Key, Vec<Hold>>,
    /// The heads of large collections and long strings, which wait for their rows.
    heads: BTreeMap<CollectionId, (Entry, Option<CollectionKind>, Blob)>,
    /// The rows that are coming.
    rows: Option<(CollectionId, Rows)>,
}

impl<'a> Entries<'a> {
    /// For a snapshot with these `changes`. It leaves out the databases that no client can select.
    pub fn new(changes: &Changes, is_wanted: &'a dyn Fn(&Key) -> bool) -> Self {
        let mut holds: BTreeMap<Key, Vec<Hold>> = BTreeMap::new();
        for hold in changes.holds().filter(|hold| is_wanted(&hold.list) && is_enforced(Rule::BackupsHaveHeldJobs)) {
            holds.entry(hold.list.clone()).or_default().push(hold);
        }
        Self { is_wanted, holds, heads: BTreeMap::new(), rows: None }
    }

    /// Takes the next record of a [replay](super::Replay), and passes on what is complete.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn add(&mut self, record: Record<'_>, read_at_ms: u64, take: &mut dyn FnMut(Entry)) -> Result<(), Damaged> {
        if let Some((id, address)) = CollectionId::of_row(record.key) {
            if self.rows.as_ref().is_none_or(|(open, _)| *open != id) {
                self.end_rows(take);
                self.rows = self.heads.contains_key(&id).then(|| (id, Rows::new(id.kind)));
            }
            if let Some((_, rows)) = &mut self.rows {
                let stamp = Stamp { version: Version::ZERO, hash: RowHash::of(address, record.value) };
                rows.put(address, record.value.into(), stamp);
            }
            return Ok(());
        }
        let key = Key::from_stored(record.key).filter(Key::is_storable).ok_or(BAD_RECORD)?;
        if key.space().database().is_some_and(|database| database.is_hidden()) || !(self.is_wanted)(&key) {
            return Ok(());
        }
        let content_type = record.content_type.map(|bytes| ContentType::from_stored_bytes(bytes).ok_or(BAD_RECORD));
        let (content_type, value) = (content_type.transpose()?, Blob::from(record.value));
        let rows = Head::rows_of(key.space(), content_type.as_ref(), &value);
        let entry = |contents| Entry { key, contents, ttl_ms: record.ttl_ms, read_at_ms };
        match (content_type.as_ref().and_then(ContentType::collection), rows) {
            (kind, Some((id, _))) => _ = self.heads.insert(id, (entry(PARTIAL), kind, value)),
            (Some(kind), None) => self.pass(entry(collection(kind, &value, None)), take),
            (None, None) => self.pass(entry(Contents::String(value, content_type)), take),
        }
        Ok(())
    }

    /// Passes on the last entries. A list that has only held jobs counts as read at `read_at_ms`.
    pub fn finish(mut self, read_at_ms: u64, take: &mut dyn FnMut(Entry)) {
        self.end_rows(take);
        std::mem::take(&mut self.heads).into_values().for_each(|(entry, ..)| self.pass(entry, take));
        while let Some((key, holds)) = self.holds.first_key_value() {
            let last = holds.iter().max_by_key(|hold| hold.popped_at);
            let ttl_ms = last.and_then(|hold| hold.expires_at).map(|at_ms| at_ms.saturating_sub(read_at_ms));
            let contents = Contents::Collection(Collection::new(CollectionKind::List));
            self.pass(Entry { key: key.clone(), contents, ttl_ms, read_at_ms }, take);
        }
    }

    fn end_rows(&mut self, take: &mut dyn FnMut(Entry)) {
        let Some((id, rows)) = self.rows.take() else { return };
        let Some((entry, kind, head)) = self.heads.remove(&id) else { return };
        let contents = match kind {
            Some(kind) => collection(kind, &head, Some(rows)),
            None => LongString::read(&head, Some(rows)).map_or(PARTIAL, Contents::LongString),
        };
        self.pass(Entry { contents, ..entry }, take);
    }

    fn pass(&mut self, mut entry: Entry, take: &mut dyn FnMut(Entry)) {
        let Some(mut holds) = self.holds.remove(&entry.key) else { return take(entry) };
        entry.contents = match entry.contents {
            Contents::Collection(list) if list.kind() == CollectionKind::List => {
                // The job that was popped first is the next one again.
                holds.sort_by_key(|hold| hold.popped_at);
                let mut list = List::of(list);
                for Hold { is_left, jobs, .. } in holds.iter().rev() {
                    jobs.iter().rev().for_each(|job| list.push(if *is_left { End::Left } else { End::Right }, job));
                }
                Contents::Collection(list.into_collection())
            }
            other => {
                let contents = Contents::Lost("the jobs that were held for it are left out, because it is no list");
                take(Entry { key: entry.key.clone(), contents, ..entry });
                other
            }
        };
        take(entry);
    }
}

const PARTIAL: Contents = Contents::Lost("it is left out, because the cluster had lost some of its members");

fn collection(kind: CollectionKind, head: &Blob, rows: Option<Rows>) -> Contents {
    Collection::read(kind, head, rows).map_or(PARTIAL, Contents::Collection)
}
