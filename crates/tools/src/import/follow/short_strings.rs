//! Turns the short strings of a snapshot into `SET` commands. In batches they cost a third less than in an ordinary import.

use jumpgate_rdb::Found;
use jumpgate_types::base::limits;
use jumpgate_types::redis::Words;
use tokio::sync::mpsc;

use crate::import::redis_keys::RedisKeys;

/// A longer string takes the ordinary way, which knows the limits and stores long strings in pieces.
const VALUE_BYTES_MAX: usize = 4096;
/// Commands are passed on in groups of about this size.
const GROUP_BYTES: usize = 256 << 10;

/// Commands for one database, of which the first is its `SELECT`.
pub(super) type Group = Vec<Words>;

/// Sorts what the reader of a snapshot finds.
pub(super) struct ShortStrings {
    groups: mpsc::Sender<Group>,
    /// What was found of the current key, as long as that may be a short string.
    held: Vec<Found>,
    database: u64,
    group: Group,
    group_bytes: usize,
}

impl ShortStrings {
    pub(super) const fn new(groups: mpsc::Sender<Group>) -> Self {
        Self { groups, held: Vec::new(), database: 0, group: Vec::new(), group_bytes: 0 }
    }

    /// Takes `found` if it belongs to a short string, and passes all else to `others`.
    pub(super) fn sort(&mut self, found: Found, others: &mut RedisKeys<'_>) {
        self.held.push(found);
        match &self.held[..] {
            [Found::Key(database, name)] if others.wants(*database) && name.len() <= limits::KEY_BYTES_MAX => {}
            [Found::Key(..), Found::String(value)] if value.len() <= VALUE_BYTES_MAX => {}
            [Found::Key(database, name), Found::String(value), Found::End(expiry)] => {
                let at_ms = expiry.map(|expiry| expiry.at_ms.max(1).to_string());
                let options = at_ms.iter().flat_map(|at_ms| [&b"PXAT"[..], at_ms.as_bytes()]);
                self.add(*database, [&b"SET"[..], name, value].into_iter().chain(options).collect());
                self.held.clear();
            }
            _ => self.held.drain(..).for_each(|found| others.take(found)),
        }
    }

    fn add(&mut self, database: u64, command: Words) {
        if std::mem::replace(&mut self.database, database) != database || self.group_bytes >= GROUP_BYTES {
            self.flush();
        }
        if self.group.is_empty() {
            self.group.push(["SELECT", &database.to_string()].into_iter().collect());
        }
        self.group_bytes += command.bytes().len();
        self.group.push(command);
    }

    /// Passes the gathered commands on. It waits while earlier ones are applied.
    pub(super) fn flush(&mut self) {
        self.group_bytes = 0;
        if !self.group.is_empty() {
            // The receiver is gone only after a failure.
            _ = self.groups.blocking_send(std::mem::take(&mut self.group));
        }
    }
}
