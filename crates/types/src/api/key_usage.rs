//! What fills a key space, and which of its keys are busy: the answers of `…/usage` and `…/busiest`.
//!
//! Names are for people here: long ones are shortened, and those that aren't UTF-8 have escapes.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::CollectionKind;

/// What a table accounts for a small record beyond its key and its value.
pub const RECORD_OVERHEAD_BYTES: usize = 60;
/// What a key's place in the expiry index takes in releases before 0.7.0, beside a second copy of the key.
const EXPIRY_BYTES: usize = 96;

/// The memory of a string, or of a collection's head. From 0.7.0 on, one that expires takes less.
#[must_use]
pub const fn record_bytes(key_bytes: usize, value_bytes: usize, expires: bool) -> usize {
    RECORD_OVERHEAD_BYTES + key_bytes + value_bytes + if expires { key_bytes + EXPIRY_BYTES } else { 0 }
}

/// The memory of some keys that follow each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KeyUsage {
    /// The number of keys.
    pub keys: u64,
    /// Their memory in one copy.
    pub bytes: u64,
    /// The largest of them, the largest first.
    pub largest: Vec<LargeKey>,
    /// The prefixes with the most memory, and all that further keys may have. A key counts for each of its prefixes.
    pub prefixes: Vec<PrefixUsage>,
    /// Where the next request continues; `None` after the last key.
    pub cursor: Option<String>,
}

/// One of the largest keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// Its name.
    pub key: String,
    /// Its memory.
    pub bytes: u64,
    /// The type of a collection; `None` for a string.
    #[serde(rename = "type")]
    pub kind: Option<CollectionKind>,
    /// The number of a collection's members, or the bytes of a file.
    pub length: Option<u64>,
}

/// The keys with one prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixUsage {
    /// It ends with a separator, such as `:`.
    pub prefix: String,
    /// The number of keys.
    pub keys: u64,
    /// Their memory.
    pub bytes: u64,
}

impl KeyUsage {
    /// The most keys in [`Self::largest`].
    pub const LARGEST_MAX: usize = 100;
    /// So many prefixes are kept for their memory.
    const PREFIXES_MAX: usize = 200;

    /// Adds the keys that follow. Prefixes that `next` lacks have no further keys, so only the largest of those stay.
    pub fn add(&mut self, next: Self) {
        self.keys += next.keys;
        self.bytes += next.bytes;
        self.cursor = next.cursor;
        self.largest.extend(next.largest);
        self.largest.sort_by_key(|key| Reverse(key.bytes));
        self.largest.truncate(Self::LARGEST_MAX);
        let mut earlier = std::mem::replace(&mut self.prefixes, next.prefixes);
        for usage in &mut self.prefixes {
            if let Some(nth) = earlier.iter().position(|known| known.prefix == usage.prefix) {
                let known = earlier.swap_remove(nth);
                usage.keys += known.keys;
                usage.bytes += known.bytes;
            }
        }
        self.prefixes.extend(Self::largest_prefixes(earlier));
    }

    /// Those of `prefixes` that are worth keeping although they get no further keys.
    #[must_use]
    pub fn largest_prefixes(mut prefixes: Vec<PrefixUsage>) -> Vec<PrefixUsage> {
        prefixes.retain(|usage| usage.keys > 1);
        prefixes.sort_by_key(|usage| Reverse(usage.bytes));
        prefixes.truncate(Self::PREFIXES_MAX);
        prefixes
    }

    /// The prefixes for people, the largest first. Of several with the same keys only the longest is left.
    #[must_use]
    pub fn distinct_prefixes(&self) -> Vec<PrefixUsage> {
        let is_repeated = |usage: &PrefixUsage| {
            let is_longer = |other: &&PrefixUsage| *other != usage && other.prefix.starts_with(&usage.prefix);
            self.prefixes.iter().filter(is_longer).any(|other| other.keys == usage.keys)
        };
        Self::largest_prefixes(self.prefixes.iter().filter(|usage| !is_repeated(usage)).cloned().collect())
    }
}

/// The keys that Redis clients have named most often, at all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BusiestKeys {
    /// How long the nodes have counted.
    pub seconds: f64,
    /// The busiest first.
    pub keys: Vec<BusyKey>,
    /// The running nodes whose clients weren't counted.
    pub without: Vec<String>,
}

/// One of the busiest keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BusyKey {
    /// Its name.
    pub key: String,
    /// The commands that have named it.
    pub commands: u64,
}
