//! What a viewer that knows no collections is told of them.
//!
//! To such a viewer, a collection is a key without a value. A change of one may have replaced a string, and doesn't say so.
//! So the viewer gets a `delete`, unless it was told already that the key has no value.

use std::collections::HashSet;

use jumpgate_types::api::Key;

/// The memory for the keys of one viewer. Beyond it all are forgotten, and their deletes come again.
const BYTES_MAX: usize = 256 << 10;

/// Keys that have held no string since the viewer got their `delete`.
#[derive(Debug, Default)]
pub(super) struct HiddenCollections {
    keys: HashSet<Key>,
    bytes: usize,
}

impl HiddenCollections {
    /// Notes that `key` holds a collection. Returns whether the viewer may still believe in a string there.
    pub(super) fn on_collection(&mut self, key: &Key) -> bool {
        if self.keys.contains(key) {
            return false;
        }
        if self.bytes > BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += size_of::<Key>() + key.as_bytes().len();
        self.keys.insert(key.clone())
    }

    /// Notes that the viewer gets a string for `key`.
    pub(super) fn on_string(&mut self, key: &Key) {
        if !self.keys.is_empty() {
            self.keys.remove(key);
        }
    }
}
