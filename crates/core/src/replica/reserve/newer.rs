//! How a copy answers `AskNewer`: it searches its table, a part at a time, for data that the future primary lacks.

use std::collections::BTreeMap;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Epoch, Instant, Level, Version};

use crate::replica::ReplicaOptions;
use crate::replica::message::{Message, ScannedRecord};
use crate::replica::tail::Entry;
use crate::store::{Aged, Effect, Remembered, Stored, Table};

/// A search for newer data reads this many times the records of other steps, because the partition waits for it.
const STEPS_PER_MESSAGE: usize = 8;

/// The newest version of each key, with its record unless it is a delete.
type States = BTreeMap<Key, (Version, Option<ScannedRecord>)>;

/// The search for one answer.
pub(super) struct NewerSearch<'a> {
    pub(super) now: Instant,
    pub(super) table: &'a Table,
    pub(super) options: &'a ReplicaOptions,
    pub(super) level: Level,
    /// Only higher versions are wanted.
    pub(super) above: Version,
    /// Only later keys are wanted.
    pub(super) after: Option<&'a Key>,
}

impl NewerSearch<'_> {
    /// The next `Newer` message: as much of the wanted data as fits, from the table and from the unapplied `entries`.
    pub(super) fn answer(&self, epoch: Epoch, entries: &[Entry]) -> Message {
        let Self { now, after, .. } = *self;
        let (mut newest, mut reached) = self.newer_in_table();
        // Effects that aren't applied yet, as a separate table.
        let mut pending = Table::default();
        pending.begin_scan();
        let is_in_part = |key: &Key| Some(key) > after && reached.as_ref().is_none_or(|reached| key <= reached);
        let matters = |entry: &&Entry| match &*entry.effect {
            Effect::Rows { id, changes, .. } => {
                changes.iter().any(|(address, _)| is_in_part(&Key::of_row(*id, address)))
            }
            Effect::Packed { pack, .. } => pack.bounds().is_some_and(|[first, last]| {
                let is_beside = Some(last) <= after || reached.as_ref().is_some_and(|reached| first > reached);
                !is_beside || last.whole_collection().is_some()
            }),
            effect => effect.key().is_none_or(|key| is_in_part(key) || !key.is_storable()),
        };
        entries.iter().filter(matters).for_each(|entry| pending.merge(entry.received, &entry.effect));
        let state = |stored: &Stored| (stored.key(), stored.version(), Some(ScannedRecord::of(now, stored)));
        // Stored replies sort after all records.
        let tables = [self.table, &pending].into_iter().filter(|_| reached.is_none());
        let replies: Vec<_> = tables.flat_map(|table| self.newer_replies(table)).collect();
        let written = pending.walk(after).map(|stored| state(&stored)).chain(replies);
        let deleted = pending.deleted(after);
        let others = written.chain(deleted.map(|(key, version)| (key.clone(), version, None)));
        for (key, version, record) in others.filter(|(key, ..)| reached.as_ref().is_none_or(|reached| key <= reached)) {
            let known = newest.entry(key).or_insert((Version::ZERO, None));
            if known.0 <= version {
                *known = (version, record);
            }
        }
        // Cut the result to the size of one message, because the unapplied effects may be many and large.
        let (mut records, mut deleted, mut bytes, mut last) = (Vec::new(), Vec::new(), 0, None);
        for (key, (version, record)) in newest {
            if bytes >= self.options.scan_chunk_bytes {
                reached = last;
                break;
            }
            last = Some(key.clone());
            match record {
                Some(record) => {
                    bytes += size_of_record(&record);
                    records.push(record);
                }
                None => {
                    bytes += key.as_bytes().len() + size_of::<ScannedRecord>();
                    deleted.push((key, version));
                }
            }
        }
        let (recent, reached) = if reached.is_none() { self.dedup_page(entries) } else { (Vec::new(), reached) };
        Message::Newer { epoch, after: after.cloned().into(), records, deleted, reached: reached.into(), recent }
    }

    /// The next wanted stored replies of `table`. It returns one more than fit into a message, so that the caller sees
    /// that more follow.
    fn newer_replies(&self, table: &Table) -> Vec<(Key, Version, Option<ScannedRecord>)> {
        let Self { now, above, after, .. } = *self;
        let (mut replies, mut bytes) = (Vec::new(), 0);
        for reply in table.stored_replies(after).filter(|reply| reply.version() > above) {
            let (record, is_beyond) = (ScannedRecord::of(now, &reply), bytes >= self.options.scan_chunk_bytes);
            bytes += size_of_record(&record);
            replies.push((reply.key(), reply.version(), Some(record)));
            if is_beyond {
                break;
            }
        }
        replies
    }

    /// The records and deletes above a version in the next part of the table, and that part's last key if more follows.
    fn newer_in_table(&self) -> (States, Option<Key>) {
        let Self { now, above, after, .. } = *self;
        let (mut newest, mut bytes) = (States::new(), 0);
        let mut step = self.table.step(after, STEPS_PER_MESSAGE * self.options.step_records);
        while bytes < self.options.scan_chunk_bytes
            && let Some(stored) = step.find(|stored| stored.version() > above)
        {
            let record = ScannedRecord::of(now, &stored);
            bytes += size_of_record(&record);
            newest.insert(stored.key(), (stored.version(), Some(record)));
        }
        let mut reached = step.reached();
        let is_in_part = |(key, _): &(&Key, Version)| reached.as_ref().is_none_or(|reached| *key <= reached);
        let deleted = self.table.deleted(after).take_while(is_in_part).take(self.options.step_records);
        let deleted: Vec<(&Key, Version)> = deleted.collect();
        if let Some((last, _)) = deleted.last().filter(|_| deleted.len() == self.options.step_records) {
            newest.retain(|key, _| key <= *last);
            reached = Some((*last).clone());
        }
        let deleted = deleted.into_iter().filter(|(_, version)| *version > above);
        newest.extend(deleted.map(|(key, version)| (key.clone(), (version, None))));
        (newest, reached)
    }

    /// The next page of dedup entries, and the key at which it ends if more follow. The last page also has the dedup
    /// entries of the unapplied `entries`.
    fn dedup_page(&self, entries: &[Entry]) -> (Vec<Aged>, Option<Key>) {
        let Self { now, after, .. } = *self;
        let count_max = self.options.dedup_entries_max(self.level);
        let page = self.table.recent().map(|recent| recent.page(now, after, Instant::FAR, count_max));
        let (mut page, reached) = page.unwrap_or_default();
        let of = |entry: &Entry| {
            let done = Remembered { marked: entry.effect.dedup_entry()?, version: entry.effect.version() };
            Some(Aged { done, age_ms: now.since(entry.received).as_millis() as u64 })
        };
        if reached.is_none() {
            // Sort by gateway, because the receiver merges neighbouring entries of one gateway in one go.
            let mut pending: Vec<Aged> = entries.iter().filter_map(of).collect();
            pending.sort_by_key(|aged| aged.done.marked.once.gateway_and_number());
            page.append(&mut pending);
        }
        (page, reached)
    }
}

fn size_of_record(record: &ScannedRecord) -> usize {
    record.key.as_bytes().len() + record.value.len() + size_of::<ScannedRecord>()
}
