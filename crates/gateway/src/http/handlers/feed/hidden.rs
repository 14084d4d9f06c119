//! Hides collections from clients of the feed that don't know the messages about them.
//!
//! To such a client, a collection is a key without a value. A change of a collection doesn't say whether it has
//! replaced a string. So the client gets a `delete`, unless it has already been told that the key has no value.

use std::collections::HashSet;
use std::sync::Arc;

use jumpgate_types::api::Key;

use crate::pool::{Charge, Pool, Purpose};

/// The memory for one client's remembered keys. Beyond this, or if the pool is short, all keys are forgotten, and the
/// client gets their deletes again.
const BYTES_MAX: usize = 256 << 10;

/// Keys that have held no string since the viewer got their `delete`.
#[derive(Debug)]
pub(super) struct HiddenCollections {
    keys: HashSet<Key>,
    charge: Charge,
}

impl HiddenCollections {
    pub(super) fn new(pool: &Arc<Pool>) -> Self {
        Self { keys: HashSet::new(), charge: pool.charge(Purpose::Connection) }
    }

    /// Notes that `key` holds a collection. Returns whether the viewer may still believe in a string there.
    pub(super) fn on_collection(&mut self, key: &Key) -> bool {
        if self.keys.contains(key) {
            return false;
        }
        let bytes = size_of::<Key>() + key.as_bytes().len();
        if self.charge.bytes() > BYTES_MAX || !self.charge.pool().has_room_to_spare(Purpose::Connection, bytes) {
            *self = Self::new(self.charge.pool());
        }
        self.charge.force(self.charge.bytes() + bytes);
        self.keys.insert(key.clone())
    }

    /// Notes that the viewer gets a string for `key`.
    pub(super) fn on_string(&mut self, key: &Key) {
        if !self.keys.is_empty() {
            self.keys.remove(key);
        }
    }
}
