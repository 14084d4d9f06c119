//! Removes the expired fields of a hash when a draft loads it, as a replicated change. So no client sees a field as missing before
//! its delete is committed, and a later primary with a slower clock can't bring the field back.

use jumpgate_collections::{Hash, Head};
use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{CollectionKind, Key};
use jumpgate_types::redis::{EventClass, Failure};

use super::{Draft, Undo};
use crate::edit::Record;

/// The most expired fields that a command removes, unless the whole hash has expired. The primary's own runs remove the rest.
pub(super) const EXPIRED_FIELDS_MAX: usize = 1 << 17;

impl Draft<'_> {
    /// The time of day in milliseconds.
    pub(crate) const fn now_ms(&self) -> u64 {
        self.environment.unix_micros / 1000
    }

    /// Whether a field with this deadline has to go. In a followed database none has, because the source sends the deletes.
    #[inline]
    pub(crate) const fn has_passed(&self, deadline: u64) -> bool {
        deadline <= self.now_ms() && !self.environment.is_followed
    }

    /// Whether `record` is a hash with expired fields. A staging key keeps them, because each part of a restore checks the
    /// count of members.
    #[inline]
    pub(super) fn has_expired_fields(&self, key: &Key, record: &Record) -> bool {
        Head(&record.value).earliest_deadline().is_some_and(|deadline| self.has_passed(deadline))
            && record.kind() == Some(CollectionKind::Hash)
            && !key.name().starts_with(STAGING.as_bytes())
    }

    /// Removes the expired fields of a hash that has just been loaded.
    #[cold]
    pub(super) fn expire_fields(&mut self, key: &Key) -> Result<(), Failure> {
        // If the step is undone, a later step must load the hash again, and so finds the expired fields again.
        self.undo.push(Undo::Unread(key.clone()));
        let changes = self.totals.changes;
        let author = self.author.take();
        self.is_expiring = true;
        let removed = self.remove_expired(key);
        (self.is_expiring, self.author) = (false, author);
        self.totals.expiries += self.totals.changes - changes;
        // A hash that has lost rows can still be renamed or described.
        if self.is_halted() { removed } else { Ok(()) }
    }

    fn remove_expired(&mut self, key: &Key) -> Result<(), Failure> {
        let mut hash: Hash = self.open(key)?;
        match hash.count_expired(self.now_ms()) {
            all if all >= hash.len() => hash = Hash::default(),
            some => {
                for _ in 0..some.min(self.expired_fields_max) {
                    self.spend(4, 0)?;
                    hash.remove_earliest();
                }
            }
        }
        self.notify(EventClass::Hash, "hexpired", key);
        self.save(key, hash)
    }
}
