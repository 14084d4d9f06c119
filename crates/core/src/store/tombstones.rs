//! Tombstones: the keys that were deleted while a table is being filled. They keep the scan from bringing back an older
//! record of such a key.

use std::collections::BTreeMap;
use std::ops::Deref;

use jumpgate_types::api::Key;
use jumpgate_types::base::Version;

/// The accounted size of a tombstone, or of a key that a refill has noted, without the key's own bytes.
pub(super) const KEY_OVERHEAD_BYTES: usize = 96;

/// Deleted keys, each with the version of its delete.
#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    versions: BTreeMap<Key, Version>,
    key_bytes: usize,
}

impl Tombstones {
    pub(super) fn insert(&mut self, key: Key, version: Version) {
        let bytes = key.as_bytes().len();
        if self.versions.insert(key, version).is_none() {
            self.key_bytes += bytes;
        }
    }

    pub(super) fn remove(&mut self, key: &Key) {
        if self.versions.remove(key).is_some() {
            self.key_bytes -= key.as_bytes().len();
        }
    }

    /// Their accounted size.
    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.versions.len() * KEY_OVERHEAD_BYTES
    }
}

impl Deref for Tombstones {
    type Target = BTreeMap<Key, Version>;

    fn deref(&self) -> &Self::Target {
        &self.versions
    }
}
