//! The parts of a [snapshot](jumpgate_backup::snapshot) for a backup, from a primary's table and its ring.
//!
//! An effect in the ring only says which record has changed. The part gets that record from the table, unless a later
//! effect has changed it again and will bring it anyway. So a hot key is sent only once in a part, and with its present
//! time to live.

use jumpgate_backup::snapshot::{self, Cursor, PART_BYTES, PART_BYTES_MAX, Part, Progress, Record};
use jumpgate_types::api::{Database, Key};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, Version};

use super::{NotServing, Replica};
use crate::store::{Effect, Stored};

/// A part looks at so many times more changes than records. Most are about keys that the scan hasn't reached, and a snapshot ends
/// only if its parts outrun the writers.
const CHANGES_PER_RECORD: usize = 8;
/// A part takes no further changes beyond this size. It is large, because the scan goes on only in a part that has
/// caught up with all changes.
const CHANGES_BYTES_ENOUGH: usize = 16 << 20;

impl Replica {
    /// The cursor with which a snapshot begins now.
    #[must_use]
    pub fn begin_backup_snapshot(&self, reader: u64) -> Cursor {
        Cursor { primary: self.options.me, epoch: self.epoch, reader, seq: self.log.applied().seq, reached: None }
    }

    /// The part after `cursor`, at a primary that serves. Its table is between two writes then.
    ///
    /// # Errors
    /// If one of its records is damaged.
    pub fn backup_snapshot_part(&self, now: Instant, mut cursor: Cursor) -> Result<Progress, NotServing> {
        if (cursor.primary, cursor.epoch) != (self.options.me, self.epoch) || cursor.seq > self.log.applied().seq {
            return Ok(Progress::OtherPrimary);
        }
        let Some(mut entries) = self.log.ring().after(cursor.seq) else { return Ok(Progress::Overrun) };
        let (mut changes, mut scanned, mut work) = (Vec::new(), Vec::new(), 0);
        while changes.len() < CHANGES_BYTES_ENOUGH
            && work < CHANGES_PER_RECORD * self.options.step_records
            && let Some(entry) = entries.next()
        {
            let before = changes.len();
            let more_work = match &*entry.effect {
                // A pack without keys has only publications, which aren't part of a snapshot.
                Effect::Packed { pack, .. } => pack.bounds().map_or(0, |_| pack.work()),
                effect => 1 + effect.row_count(),
            };
            if let Some(reached) = cursor.reached.as_ref().filter(|_| is_enforced(Rule::BackupSnapshotsFollowChanges)) {
                self.write_changes(now, &entry.effect, reached, &mut changes)?;
            }
            if before >= PART_BYTES && changes.len() > PART_BYTES_MAX {
                changes.truncate(before);
                break;
            }
            (cursor.seq, work) = (entry.seq, work + more_work);
        }
        let mut is_whole = false;
        if cursor.seq == self.log.applied().seq {
            // The scan keeps pace with the changes, or hot keys would fill every part. It always reads at least one
            // record, because a step that has returned nothing reports the end of the table.
            let (after, enough) = (cursor.reached.clone(), changes.len() + changes.len().max(PART_BYTES));
            let records = self.options.step_records * (1 + changes.len() / (PART_BYTES / 4));
            let (mut step, mut last, mut is_full) = (self.table.step(after.as_ref(), records), None, false);
            while let (bytes, false) = (changes.len() + scanned.len(), is_full)
                && bytes < enough
                && let Some(stored) = step.next()
            {
                is_full =
                    bytes >= PART_BYTES && bytes + stored.key_bytes().len() + stored.value().len() > PART_BYTES_MAX;
                if !is_full {
                    let is_hold = stored.key_bytes().starts_with(&Database::HOLDS.prefix());
                    write(now, &stored, if is_hold { &mut changes } else { &mut scanned })?;
                    last = Some(stored);
                }
            }
            cursor.reached = last.map(|stored| stored.key()).or(cursor.reached);
            is_whole = !is_full && step.reached().is_none();
        }
        let part = Part { changes: changes.into(), scanned: scanned.into() };
        if !is_whole {
            return Ok(Progress::More(part, cursor));
        }
        let digest = self.table.digest();
        Ok(Progress::Whole(part, snapshot::Digest { sum: digest.sum, records: digest.records }))
    }

    /// Appends what `effect` has changed of the records up to `reached`.
    fn write_changes(&self, now: Instant, effect: &Effect, reached: &Key, out: &mut Vec<u8>) -> Result<(), NotServing> {
        if let Effect::Rows { version, id, changes } = effect {
            let rows = changes.iter().map(|(address, value)| (Key::of_row(*id, address), value.is_none()));
            let mut rows = rows.filter(|(key, _)| key <= reached);
            return rows.try_for_each(|(key, is_delete)| self.write_change(now, &key, *version, is_delete, out));
        }
        let Some(key) = effect.key() else {
            return effect.unpacked().iter().try_for_each(|change| self.write_changes(now, change, reached, out));
        };
        let is_reached = |first: &[u8]| first <= reached.as_bytes();
        let removes = match (key.whole_database(), key.whole_collection()) {
            (Some(database), _) => is_reached(&database.prefix()),
            (_, Some(id)) => is_reached(&id.prefix()),
            _ if key <= reached => return self.write_change(now, key, effect.version(), effect.value().is_none(), out),
            _ => false,
        };
        if removes {
            Record::write_delete(key, out);
        }
        Ok(())
    }

    /// Appends the change of `key` with this `version`, unless a later one follows.
    fn write_change(
        &self,
        now: Instant,
        key: &Key,
        version: Version,
        is_delete: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), NotServing> {
        match self.table.find(key) {
            Some(stored) if stored.version() == version => write(now, &stored, out)?,
            None if is_delete => Record::write_delete(key, out),
            _ => {}
        }
        Ok(())
    }
}

fn write(now: Instant, stored: &Stored, out: &mut Vec<u8>) -> Result<(), NotServing> {
    if !stored.is_sound() {
        return Err(NotServing);
    }
    let (key, value, content_type) = (stored.key_bytes(), stored.value(), stored.content_type());
    let content_type = content_type.as_ref().map(|it| it.stored_bytes());
    Record { key, value, content_type, ttl_ms: stored.ttl_ms(now), hash: stored.hash().0 }.write(out);
    Ok(())
}
