//! Why a request failed.

use bincode::{Decode, Encode};
use thiserror::Error;

use super::cause::{Cause, for_people};
use crate::base::{PartitionId, Version};

/// Why a request failed. [`Error::outcome`] and [`Error::retry`] tell the client what it can do.
#[derive(Clone, Debug, PartialEq, Eq, Error, Encode, Decode)]
pub enum Error {
    /// The request is invalid.
    #[error("{}", for_people(.0))]
    BadRequest(String),
    /// The operation isn't possible in the current state.
    #[error("{0}")]
    Conflict(String),
    /// The idempotency key belongs to another request.
    #[error("this idempotency key belongs to another request; a retry has the same method, key, value and conditions")]
    IdempotencyMismatch,
    /// A precondition doesn't hold.
    #[error("the precondition does not hold: the current version is {}", version_or_none(.current))]
    PreconditionFailed {
        /// The current version.
        current: Option<Version>,
    },
    /// A create found an existing value.
    #[error("the key exists already, with version {current}")]
    Exists {
        /// The current version.
        current: Version,
    },
    /// The value is larger than the limit.
    #[error("the value has {bytes} bytes; at most {bytes_max} are allowed")]
    ValueTooLarge {
        /// Its size.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// Too many requests are waiting.
    #[error("this node is busy: {}", for_people(.0))]
    Busy(String),
    /// There is no leader, or no majority is in contact.
    #[error("no leader with a quorum: {0}")]
    NoQuorum(String),
    /// No node can serve the key's partition at the moment.
    #[error("{partition} is not served at the moment: {detail}")]
    Unavailable {
        /// The partition.
        partition: PartitionId,
        /// The reason.
        detail: String,
    },
    /// No copy of the key's partition is left.
    #[error("{0} is lost: every node that held a copy is gone")]
    PartitionLost(PartitionId),
    /// Fewer than `min_copies` nodes could hold the write.
    #[error("{copies} copies would hold the write, fewer than the required {copies_min}")]
    TooFewCopies {
        /// The nodes that could.
        copies: u8,
        /// The required number.
        copies_min: u8,
    },
    /// A node that holds a copy has reached its memory limit.
    #[error("{}", limit_reached(*.bytes_max))]
    MemoryFull {
        /// The limit of the database or of its primary; 0 if another limit was met, whose size the primary doesn't know.
        bytes_max: u64,
    },
    /// The deadline passed before the operation began.
    #[error("the deadline passed before the operation began: {}", for_people(.0))]
    DeadlineBefore(String),
    /// The operation began, and then the deadline passed or a node failed.
    #[error("it is not known whether the operation happened: {0}")]
    OutcomeUnknown(String),
    /// One part of an atomic batch can't be done, so nothing was.
    #[error("ops[{part}]: {detail}; nothing of the batch was done")]
    BatchRefused {
        /// The index of the part.
        part: u16,
        /// The reason.
        detail: String,
    },
}

/// Whether a failed write happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It did not and will not happen.
    Definite,
    /// It may have happened, or may still happen.
    Unknown,
}

/// Whether to send the same request again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// No: it would fail again.
    Never,
    /// Yes, after a moment: it did not happen.
    Safe,
    /// Only if a repetition is harmless: a read, or a write with an idempotency key.
    IfIdempotent,
}

impl Error {
    /// Whether the failed write may have happened.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::OutcomeUnknown(_) => Outcome::Unknown,
            _ => Outcome::Definite,
        }
    }

    /// Whether to send the request again.
    #[must_use]
    pub const fn retry(&self) -> Retry {
        match self {
            Self::BadRequest(_)
            | Self::IdempotencyMismatch
            | Self::PreconditionFailed { .. }
            | Self::Exists { .. }
            | Self::ValueTooLarge { .. }
            | Self::PartitionLost(_)
            | Self::Conflict(_)
            | Self::BatchRefused { .. } => Retry::Never,
            Self::Busy(_)
            | Self::NoQuorum(_)
            | Self::Unavailable { .. }
            | Self::TooFewCopies { .. }
            | Self::MemoryFull { .. }
            | Self::DeadlineBefore(_) => Retry::Safe,
            Self::OutcomeUnknown(_) => Retry::IfIdempotent,
        }
    }
}

impl Cause {
    /// The cause of an error from a node of any release, if it has one.
    #[must_use]
    pub fn of(error: &Error) -> Option<Self> {
        let (Error::BadRequest(detail) | Error::Busy(detail) | Error::DeadlineBefore(detail)) = error else {
            return None;
        };
        Self::split(detail).map(|(cause, _)| cause)
    }

    /// The error for [`Self::KeptBusy`]. The free text `rest`, such as "p7 busy", ends its message. Other causes have no free
    /// text, because released nodes compare their whole detail.
    #[must_use]
    pub fn kept_busy(rest: &str) -> Error {
        Error::DeadlineBefore([Self::KeptBusy.code(), rest].concat())
    }

    /// The error with this cause.
    #[must_use]
    pub fn error(self) -> Error {
        let detail = self.code().to_owned();
        match self {
            Self::TurnExpired | Self::KeptBusy => Error::DeadlineBefore(detail),
            Self::MemoryInUse | Self::AnswerTooLong | Self::ReceiverLacksRoom => Error::Busy(detail),
            Self::AboveLevel => Error::BadRequest(detail),
        }
    }
}

fn limit_reached(bytes_max: u64) -> String {
    match bytes_max {
        0 => "a node with a copy has reached a memory limit".to_owned(),
        _ => format!("the memory limit of {bytes_max} bytes is reached"),
    }
}

fn version_or_none(version: &Option<Version>) -> String {
    version.map_or_else(|| "none (no such key)".to_owned(), |version| version.to_string())
}
