//! The answers to successful requests.

use bincode::{Decode, Encode};

use super::redis::RunReplies;
use super::{ContentType, Done, Key};
use crate::base::{Blob, Version};

/// The answer to one [`super::Request`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Response {
    /// The value that a read found.
    Value(Value),
    /// The key doesn't exist.
    NotFound,
    /// Without a quorum: the surviving copies don't have the key.
    NotFoundDegraded,
    /// Every in-sync copy has the put.
    Written {
        /// The version of the value, which is its ETag.
        version: Version,
        /// Whether the key is new.
        created: bool,
        /// The number of nodes that hold it.
        copies: u8,
    },
    /// Every in-sync copy has the delete.
    Deleted {
        /// The version of the delete.
        version: Version,
        /// The number of nodes that hold it.
        copies: u8,
    },
    /// A page of a listing.
    Page(Page),
    /// The write had happened before, with the same idempotency key.
    Replayed {
        /// The version that the original write got.
        version: Version,
        /// What the original write did.
        done: Done,
        /// The number of nodes that hold it.
        copies: u8,
    },
    /// Every in-sync copy has the change.
    Changed {
        /// The new version.
        version: Version,
        /// What it did.
        done: Done,
        /// The number of nodes that hold it.
        copies: u8,
        /// The value before or after the change, if it was requested and exists.
        value: Option<Value>,
    },
    /// Every in-sync copy has all changes of the batch.
    Batch {
        /// For each part the new version, and what it did; `None` if it changed nothing.
        parts: Vec<Option<(Version, Done)>>,
        /// The number of nodes that hold them.
        copies: u8,
    },
    /// The replies to a run. Every in-sync copy has its changes.
    Run(RunReplies),
}

/// One stored value.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Value {
    /// Its bytes.
    pub bytes: Blob,
    /// Its version, which is its ETag.
    pub version: Version,
    /// Its content type.
    pub content_type: Option<ContentType>,
    /// Milliseconds until it expires.
    pub expires_in_ms: Option<u64>,
    /// The value may be outdated, as the request allowed.
    pub stale: bool,
    /// Read without a quorum: the newest value of the surviving copies.
    pub degraded: bool,
}

/// One page of a listing, in the order of the keys' bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Page {
    /// The keys.
    pub items: Vec<Item>,
    /// The last key, if there are more pages.
    pub next_after: Option<Key>,
    /// Read without a quorum: the newest values of the surviving copies.
    pub degraded: bool,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Item {
    /// The key.
    pub key: Key,
    /// The version of its value.
    pub version: Version,
    /// The size of its value in bytes.
    pub value_bytes: u64,
    /// Its content type.
    pub content_type: Option<ContentType>,
    /// Milliseconds until it expires.
    pub expires_in_ms: Option<u64>,
    /// The value, if requested.
    pub value: Option<Blob>,
}

impl Item {
    /// The approximate overhead in memory.
    pub const BYTES: usize = 128;

    /// Its approximate size in memory, which counts against the size of a page.
    #[must_use]
    pub fn bytes(&self) -> usize {
        Self::BYTES + self.key.as_bytes().len() + self.value.as_ref().map_or(0, |value| value.len())
    }
}
