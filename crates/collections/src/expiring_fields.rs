//! The fields of a hash that expire. Since level 4.
//!
//! A hash with such fields always has rows. Each expiring field has two extra rows, which sort after the rows of all
//! fields:
//!
//! | address | value |
//! |---|---|
//! | 16 × `FF`, 0, the field's address | its deadline |
//! | 16 × `FF`, 1, its deadline, the field's address | none |
//!
//! Copies compare rows by their hashes, so a deadline is a time of day: milliseconds since 1970, in 8 bytes that sort
//! like it. The head has the earliest deadline.

use jumpgate_types::api::members::Member;

use crate::collection::{Collection, Form};
use crate::hash::{Hash, split_field};
use crate::leaf::Item;
use crate::members::address_of;
use crate::rows::Rows;

const AFTER_FIELDS: [u8; 16] = [0xFF; 16];
const OF_FIELD: u8 = 0;
const BY_DEADLINE: u8 = 1;

impl Hash {
    /// When `field` expires, if it does.
    #[must_use]
    pub fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.0.deadline(field)
    }

    /// Sets or removes the deadline of an existing field. Returns the previous deadline.
    pub fn set_deadline(&mut self, field: &[u8], deadline: Option<u64>) -> Option<u64> {
        let before = self.deadline(field);
        if before == deadline {
            return before;
        }
        let address = address_of(field);
        if let Some(before) = before {
            self.0.remove_row(&by_deadline(before, &address));
        }
        let Some(deadline) = deadline else {
            self.0.remove_row(&of_field(&address));
            return before;
        };
        self.0.enlarge(|_, row| address_of(&split_field(row).0));
        self.0.has_deadlines = true;
        self.0.put_row(&of_field(&address), Item::from(&deadline.to_be_bytes()[..]));
        self.0.put_row(&by_deadline(deadline, &address), Item::from(&[][..]));
        before
    }

    /// The number of fields whose deadlines are at most `now_ms`.
    #[must_use]
    pub fn count_expired(&self, now_ms: u64) -> usize {
        let rank = |rows: &Rows, deadline| rows.rank(&by_deadline(deadline, &[]));
        self.0.rows_with_deadlines().map_or(0, |rows| rank(rows, now_ms.saturating_add(1)) - rank(rows, 0))
    }

    /// Removes the field with the earliest deadline.
    pub fn remove_earliest(&mut self) {
        let Some((deadline, address)) = self.0.rows_with_deadlines().and_then(earliest) else { return };
        self.0.remove_row(&by_deadline(deadline, &address));
        // After a forced recovery, the field's other row may be missing or newer.
        if self.0.deadline_at(&address).is_none_or(|own| own == deadline) {
            self.0.remove_row(&of_field(&address));
            self.0.remove_row(&address);
        }
    }
}

impl Collection {
    /// When each of these members expires. Empty if none does.
    #[must_use]
    pub fn deadlines_of(&self, members: &[Member]) -> Vec<Option<u64>> {
        let members = members.iter().take_while(|_| self.has_deadlines);
        let deadlines: Vec<_> = members.map(|member| self.deadline(member.strings().next()?)).collect();
        if deadlines.iter().any(Option::is_some) { deadlines } else { Vec::new() }
    }

    /// The earliest deadline, if it is a hash with fields that expire.
    #[must_use]
    pub fn earliest_deadline(&self) -> Option<u64> {
        let rows = self.rows_with_deadlines().filter(|rows| has_deadlines(rows))?;
        Some(earliest(rows).map_or(u64::MAX, |(deadline, _)| deadline))
    }

    fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.has_deadlines.then(|| self.deadline_at(&address_of(field))).flatten()
    }

    fn deadline_at(&self, address: &[u8]) -> Option<u64> {
        let row = self.rows_with_deadlines()?.get(&of_field(address))?;
        row.value.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
    }

    const fn rows_with_deadlines(&self) -> Option<&Rows> {
        match &self.form {
            Form::Rows(rows) if self.has_deadlines => Some(rows),
            _ => None,
        }
    }
}

/// Whether some of a hash's rows are deadlines instead of fields.
pub(crate) fn has_deadlines(rows: &Rows) -> bool {
    count_fields(rows) < rows.len()
}

pub(crate) fn count_fields(rows: &Rows) -> usize {
    rows.rank(&of_field(&[]))
}

/// The earliest deadline, and the address of its field.
fn earliest(rows: &Rows) -> Option<(u64, Vec<u8>)> {
    let row = rows.nth(rows.rank(&by_deadline(0, &[])))?;
    let (deadline, address) = row.address.get(AFTER_FIELDS.len() + 1..)?.split_first_chunk()?;
    Some((u64::from_be_bytes(*deadline), address.to_vec()))
}

fn of_field(address: &[u8]) -> Vec<u8> {
    [&AFTER_FIELDS[..], &[OF_FIELD], address].concat()
}

fn by_deadline(deadline: u64, address: &[u8]) -> Vec<u8> {
    [&AFTER_FIELDS[..], &[BY_DEADLINE], &deadline.to_be_bytes(), address].concat()
}
