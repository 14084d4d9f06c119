//! The records of a snapshot, each once and in the order of their keys.
//!
//! The parts are read twice. [`Changes`] gathers what replaces scanned records, and a [`Replay`] then puts that in their place. So
//! a reader needs memory for what has changed while the snapshot was made, and not for its table.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::iter::Peekable;

use jumpgate_types::api::{CollectionId, Database, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::codec;
use jumpgate_types::redis::Hold;

use super::{Digest, Part, Record};

/// What is wrong with a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged(pub &'static str);

pub(super) const BAD_RECORD: Damaged = Damaged("a record can't be read");

/// The changes in the parts of one snapshot.
#[derive(Debug, Default)]
pub struct Changes {
    /// The last change of each key, as it is in its part, and when that was read. By the stored bytes of the keys.
    newest: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// The number of the last part that removes each database, and the rows of each collection.
    flushed: BTreeMap<Database, u64>,
    dropped: BTreeMap<CollectionId, u64>,
    parts: u64,
}

type ChangesInOrder<'a> = btree_map::Iter<'a, Vec<u8>, (Vec<u8>, u64)>;

/// The second reading of a snapshot.
#[derive(Debug)]
pub struct Replay<'a> {
    changes: &'a Changes,
    /// The changes whose turn hasn't come.
    waiting: Peekable<ChangesInOrder<'a>>,
    reached: Vec<u8>,
    parts: u64,
    digest: Digest,
}

/// Takes a record, and the time of day at which it was read.
type Visit<'a> = &'a mut dyn FnMut(Record<'_>, u64) -> Result<(), Damaged>;

impl Changes {
    /// Takes the next part, which was read at `unix_ms`.
    ///
    /// # Errors
    /// If it is malformed.
    pub fn add(&mut self, part: &Part, unix_ms: u64) -> Result<(), Damaged> {
        let mut rest = &part.changes[..];
        while !rest.is_empty() {
            let before = rest;
            let key = Record::take(&mut rest).and_then(|(key, _)| Key::from_stored(key)).ok_or(BAD_RECORD)?;
            if let Some(database) = key.whole_database().filter(|_| is_enforced(Rule::BackupSnapshotsFollowFlushes)) {
                self.flushed.insert(database, self.parts);
                self.newest.retain(|key, _| Database::of_stored(key) != Some(database));
            } else if let Some(id) = key.whole_collection() {
                self.dropped.insert(id, self.parts);
                let prefix = id.prefix();
                let rows = self.newest.range(prefix.to_vec()..).map(|(key, _)| key);
                let rows: Vec<Vec<u8>> = rows.take_while(|key| key.starts_with(&prefix)).cloned().collect();
                rows.iter().for_each(|key| _ = self.newest.remove(key));
            } else {
                self.newest.insert(key.as_bytes().to_vec(), (before[..before.len() - rest.len()].to_vec(), unix_ms));
            }
        }
        self.parts += 1;
        Ok(())
    }

    /// Begins the second reading, once it has all parts.
    #[must_use]
    pub fn replay(&self) -> Replay<'_> {
        let waiting = self.newest.iter().peekable();
        Replay { changes: self, waiting, reached: Vec::new(), parts: 0, digest: Digest::default() }
    }

    /// The jobs that were on their way to workers at the snapshot's moment.
    pub(super) fn holds(&self) -> impl Iterator<Item = Hold> {
        let prefix = Database::HOLDS.prefix();
        let changes = self.newest.range(prefix.to_vec()..).take_while(move |(key, _)| key.starts_with(&prefix));
        changes.filter_map(|(_, (change, _))| codec::decode(Record::take(&mut &change[..])?.1?.value).ok())
    }

    /// Whether a part after the `nth` has removed the database or the collection of `key`.
    fn removes(&self, key: &[u8], nth: u64) -> bool {
        let flushed = Database::of_stored(key).and_then(|database| self.flushed.get(&database));
        let dropped = CollectionId::of_row(key).and_then(|(id, _)| self.dropped.get(&id));
        flushed.max(dropped).is_some_and(|removed| *removed > nth)
    }
}

impl Replay<'_> {
    /// Takes the next part, which was read at `unix_ms`, and passes on the records up to its last one.
    ///
    /// # Errors
    /// If it is malformed, or `visit` fails.
    pub fn add(&mut self, part: &Part, unix_ms: u64, visit: Visit<'_>) -> Result<(), Damaged> {
        let (mut rest, mut reached) = (&part.scanned[..], None);
        while !rest.is_empty() {
            let record = Record::take(&mut rest).and_then(|(_, record)| record).ok_or(BAD_RECORD)?;
            if record.key <= reached.unwrap_or(&self.reached[..]) {
                return Err(Damaged("its records are out of order"));
            }
            reached = Some(record.key);
            if !self.pass_changes(Some(record.key), visit)? && !self.changes.removes(record.key, self.parts) {
                self.pass(record, unix_ms, visit)?;
            }
        }
        reached.into_iter().for_each(|key| key.clone_into(&mut self.reached));
        self.parts += 1;
        Ok(())
    }

    /// Passes on the last records.
    ///
    /// # Errors
    /// If all records together aren't the table with this `digest`, or `visit` fails.
    pub fn finish(mut self, digest: Digest, visit: Visit<'_>) -> Result<(), Damaged> {
        self.pass_changes(None, visit)?;
        if self.digest == digest { Ok(()) } else { Err(Damaged("its records don't add up to the partition's digest")) }
    }

    /// Passes on the last records of an [excerpt](super::Excerpt).
    ///
    /// # Errors
    /// If `visit` fails.
    pub fn finish_excerpt(mut self, visit: Visit<'_>) -> Result<(), Damaged> {
        self.pass_changes(None, visit).map(drop)
    }

    /// Passes on the changed records up to the key `through`. Returns whether that one has changed.
    fn pass_changes(&mut self, through: Option<&[u8]>, visit: Visit<'_>) -> Result<bool, Damaged> {
        let mut last = None;
        while let Some((key, (change, unix_ms))) =
            self.waiting.next_if(|(key, _)| through.is_none_or(|it| key[..] <= *it))
        {
            last = Some(&key[..]);
            if let Some((_, Some(record))) = Record::take(&mut &change[..]) {
                self.pass(record, *unix_ms, visit)?;
            }
        }
        Ok(last == through)
    }

    fn pass(&mut self, record: Record<'_>, unix_ms: u64, visit: Visit<'_>) -> Result<(), Damaged> {
        self.digest = Digest { sum: self.digest.sum.wrapping_add(record.hash), records: self.digest.records + 1 };
        visit(record, unix_ms)
    }
}

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}
