//! The requests that clients can make.

use std::sync::Arc;

use bincode::{Decode, Encode};

use super::redis::{Attempt, Run};
use super::{ContentType, Decimal, Idempotency, Key};
use crate::base::{Blob, Feature, Level, Version};

/// An operation and its deadline.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Request {
    /// What is asked.
    pub operation: Operation,
    /// The idempotency key of a write.
    pub once: Option<Idempotency>,
    /// Milliseconds until the deadline. An operation that can't begin by then is refused.
    pub timeout_ms: u32,
}

impl Request {
    /// A request without an idempotency key.
    #[must_use]
    pub const fn new(operation: Operation, timeout_ms: u32) -> Self {
        Self { operation, once: None, timeout_ms }
    }
}

/// The operations.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Operation {
    /// Reads one value. Answered by [`super::Response::Value`] or [`super::Response::NotFound`].
    Get {
        /// The key.
        key: Key,
        /// How recent the value has to be.
        consistency: Consistency,
    },
    /// Stores one value. Answered by [`super::Response::Written`].
    Put {
        /// The key.
        key: Key,
        /// The value.
        value: Blob,
        /// The content type, returned by reads.
        content_type: Option<ContentType>,
        /// Milliseconds until it expires; `None` to keep it.
        ttl_ms: Option<u64>,
        /// Whether the key may already exist.
        mode: PutMode,
        /// Conditions on the current value.
        precondition: Precondition,
    },
    /// Removes one value. Answered by [`super::Response::Deleted`] or [`super::Response::NotFound`].
    Delete {
        /// The key.
        key: Key,
        /// Conditions on the current value.
        precondition: Precondition,
    },
    /// Lists one page of keys in the order of their bytes. Answered by [`super::Response::Page`].
    List {
        /// The prefix of the keys; empty for all keys.
        prefix: Blob,
        /// The key before the page.
        after: Option<Key>,
        /// The largest page: 1 to [`crate::base::limits::PAGE_ITEMS_MAX`].
        limit: u32,
        /// Whether to include values.
        values: bool,
    },
    /// Changes one value in one step, without reading it first. Answered by [`super::Response::Changed`], or by
    /// [`super::Response::NotFound`] if the change requires a value.
    Change {
        /// The key.
        key: Key,
        /// The change.
        change: Change,
        /// Conditions on the current value.
        precondition: Precondition,
        /// Which value the answer includes.
        returns: Returns,
    },
    /// Changes several values of one partition, all or none. Answered by [`super::Response::Batch`].
    Batch(Vec<BatchPart>),
    /// Executes commands of Redis at the primary of one partition. Answered by [`super::Response::Run`].
    Run(Attempt, Arc<Run>),
}

/// One value of an atomic batch. Each key is in it once.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BatchPart {
    /// The key.
    pub key: Key,
    /// The change; `None` if only the conditions count.
    pub change: Option<Change>,
    /// Conditions on the current value.
    pub precondition: Precondition,
}

/// A change of a value.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    /// Lets the value expire after this many milliseconds, or never.
    Ttl(Option<u64>),
    /// Adds this to the number that the value holds. A key without a value counts as 0.
    Add(Decimal),
    /// Appends these bytes. A key without a value gets only them.
    Append(Blob),
    /// Replaces the value, as [`Operation::Put`] does.
    Put {
        /// The new value.
        value: Blob,
        /// The type of the value.
        content_type: Option<ContentType>,
        /// How many milliseconds the value lives; `None` for ever.
        ttl_ms: Option<u64>,
        /// Whether the key may exist already.
        mode: PutMode,
    },
    /// Removes the value, as [`Operation::Delete`] does.
    Delete,
    /// Adds this to the whole number that the value holds. As in Redis, any other text is refused. This change has no
    /// JSON form.
    AddWhole(i64),
    /// Replaces the value, and keeps an expiry time exactly. This change has no JSON form.
    Rewrite {
        /// The new value.
        value: Blob,
        /// The type of the value.
        content_type: Option<ContentType>,
        /// The key whose expiry time the new value gets: the key itself, or another key of the same batch.
        expiry_of: Key,
    },
}

impl Change {
    /// The first level at which all nodes know the change.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Ttl(_) | Self::Add(_) | Self::Append(_) | Self::Put { .. } | Self::Delete | Self::AddWhole(_) => {
                Feature::AtomicChanges.level()
            }
            Self::Rewrite { .. } => Feature::ExactExpiry.level(),
        }
    }

    /// The bytes that the change stores or appends.
    #[must_use]
    pub const fn value(&self) -> Option<&Blob> {
        match self {
            Self::Append(value) | Self::Put { value, .. } | Self::Rewrite { value, .. } => Some(value),
            Self::Ttl(_) | Self::Add(_) | Self::Delete | Self::AddWhole(_) => None,
        }
    }
}

/// Which value the answer to a change includes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Returns {
    /// None.
    #[default]
    Nothing,
    /// The value that was there before.
    Before,
    /// The value that is there now.
    After,
}

impl Operation {
    /// The first level at which all nodes know the operation.
    #[must_use]
    pub const fn level(&self) -> Level {
        match self {
            Self::Get { key, .. }
            | Self::Put { key, .. }
            | Self::Delete { key, .. }
            | Self::List { after: Some(key), .. } => key.level(),
            Self::List { .. } => Level::FIRST,
            Self::Change { key, .. } if !key.is_text() => key.level(),
            Self::Change { change, .. } => change.level(),
            Self::Run(..) => Feature::Runs.level(),
            Self::Batch(parts) => {
                // A constant function can't use an iterator.
                let (mut level, mut rest) = (Feature::Batches.level(), parts.as_slice());
                while let [part, others @ ..] = rest {
                    if part.key.level().0 > level.0 {
                        level = part.key.level();
                    }
                    if let Some(change) = &part.change
                        && change.level().0 > level.0
                    {
                        level = change.level();
                    }
                    rest = others;
                }
                level
            }
        }
    }

    /// The operation's key, or the first one of a batch; `None` for a listing.
    #[must_use]
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Get { key, .. } | Self::Put { key, .. } | Self::Delete { key, .. } | Self::Change { key, .. } => {
                Some(key)
            }
            Self::Batch(parts) => parts.first().map(|part| &part.key),
            Self::Run(_, run) => Some(&run.key),
            Self::List { .. } => None,
        }
    }

    /// Whether the answer depends on stored data: it reads, or it has a condition.
    #[must_use]
    pub fn depends_on_state(&self) -> bool {
        match self {
            Self::Put { mode, precondition, .. } => *mode == PutMode::Create || *precondition != Precondition::NONE,
            Self::Get { .. }
            | Self::Delete { .. }
            | Self::List { .. }
            | Self::Change { .. }
            | Self::Batch(_)
            | Self::Run(..) => true,
        }
    }

    /// Whether it is a write.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List { .. } | Self::Run(Attempt::Read | Attempt::Degraded, _))
    }
}

/// How recent a read has to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Consistency {
    /// Includes every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// Any in-sync copy may answer.
    Stale,
    /// The newest value of an in-sync copy, committed or not. Only between nodes without a quorum.
    Degraded,
}

/// Whether a put may replace a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum PutMode {
    /// Creates or replaces.
    #[default]
    Upsert,
    /// Creates; an existing value is [`super::Error::Exists`] (HTTP POST).
    Create,
}

/// Conditions on the current value (RFC 9110, section 13). The primary checks them against all earlier writes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Precondition {
    /// The current value has to match.
    pub if_match: Option<Match>,
    /// The current value must not match.
    pub if_none_match: Option<Match>,
}

impl Precondition {
    /// No condition.
    pub const NONE: Self = Self { if_match: None, if_none_match: None };

    /// Whether a write may replace the version `current` (`None`: there is no value).
    #[must_use]
    pub fn holds(&self, current: Option<Version>) -> bool {
        let matched = self.if_match.as_ref().is_none_or(|condition| condition.matches(current));
        let unmatched = self.if_none_match.as_ref().is_none_or(|condition| !condition.matches(current));
        matched && unmatched
    }
}

/// What a precondition compares with.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Match {
    /// `*`: any value.
    Any,
    /// A value of one of these versions.
    Versions(Vec<Version>),
}

impl Match {
    /// Whether the version `current` matches. `None`, no value, matches nothing.
    #[must_use]
    pub fn matches(&self, current: Option<Version>) -> bool {
        match (self, current) {
            (_, None) => false,
            (Self::Any, Some(_)) => true,
            (Self::Versions(versions), Some(current)) => versions.contains(&current),
        }
    }
}
