//! The feed of committed changes.

use bincode::{Decode, Encode};

use super::{ContentType, Key};
use crate::base::{Blob, Feature, Level, PartitionId, Version};

/// One committed change. A client receives the changes of a key in the order of their versions. After it resumes, it
/// may receive a change again.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FeedEvent {
    /// The kind of change.
    pub kind: EventKind,
    /// The key.
    pub key: Key,
    /// The key's partition.
    pub partition: PartitionId,
    /// The version of the new value, or of the removal.
    pub version: Version,
    /// The new value; `None` after a removal.
    pub value: Option<Blob>,
    /// The content type of the new value.
    pub content_type: Option<ContentType>,
}

impl EventKind {
    /// The first level whose nodes know it.
    #[must_use]
    pub const fn level(self) -> Level {
        match self {
            Self::Put | Self::Delete | Self::Expire => Level::FIRST,
            Self::Evict => Feature::EvictionEvents.level(),
        }
    }
}

/// The kinds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EventKind {
    /// A new value.
    Put,
    /// A client removed the key.
    Delete,
    /// The value expired.
    Expire,
    /// The value was removed because memory ran short. In JSON it is an `expire` with this reason.
    Evict,
}

/// A part of the changes that a client missed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPart {
    /// The changes, in order within each partition.
    pub events: Vec<FeedEvent>,
    /// Some changes aren't kept any more. The client needs a snapshot.
    pub gap: bool,
    /// The partitions that remain, one bit each; empty at the end.
    pub remaining: Vec<u64>,
}
