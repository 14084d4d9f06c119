//! The result of importing one record.

use jumpgate_client::client::ClientError;
use jumpgate_types::api::batch::BatchResultJson;
use jumpgate_types::api::members::PartResult;
use jumpgate_types::api::{CollectionKind, Outcome, PutMode};

use crate::failure::explain;

/// The status of a write for which a node has no memory.
pub(super) const FULL: u16 = 507;

/// The result of a record.
pub(super) enum Stored {
    Now,
    /// Its key has a value, which was kept. The type is that of the record, if it is a collection.
    Before(Option<CollectionKind>),
    /// Its key has a value, which may be from an attempt whose answer was lost.
    Perhaps,
    /// Its key has this very value, perhaps from an earlier import.
    Same,
    /// Its key had a collection, which has all its members now.
    Joined,
    /// An earlier merge has added it.
    MergedBefore,
}

impl Stored {
    /// Whether the key has kept a value that may be another than the record's.
    pub(super) const fn is_left_out(&self) -> bool {
        matches!(self, Self::Before(_) | Self::Perhaps)
    }

    /// The result of a record that [was left out](Self::is_left_out), if its key has the same value.
    pub(super) const fn as_same(&self) -> Self {
        if matches!(self, Self::Perhaps) { Self::Now } else { Self::Same }
    }
}

/// Why a record may not be stored.
#[derive(Clone)]
pub(super) struct NotStored {
    pub(super) reason: String,
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The cluster is gone.
    Unreachable,
    /// The token doesn't allow it.
    Denied,
    /// A node has no memory for it.
    Full,
    /// An attempt may have stored it.
    Unknown,
    /// Any other refusal.
    Refused,
}

/// Whether a status means that the key has a value, and that is no failure.
pub(super) const fn is_kept(mode: PutMode, status: u16) -> bool {
    matches!(mode, PutMode::Create) && status == 409
}

pub(super) fn is_unknown(result: &BatchResultJson) -> bool {
    result.outcome.as_deref() == Some("unknown")
}

/// The meaning of the result of a part. `kind` is `None` for a string.
pub(super) fn of_part(
    PartResult { result, .. }: PartResult,
    kind: Option<CollectionKind>,
) -> Result<Stored, NotStored> {
    match result.kind.as_deref() {
        _ if result.status == 200 => Ok(Stored::Joined),
        _ if result.status == 208 => Ok(Stored::MergedBefore),
        _ if result.is_done() => Ok(Stored::Now),
        Some("urn:jumpgate:problem:exists") if is_unknown(&result) => Ok(Stored::Perhaps),
        Some("urn:jumpgate:problem:exists") => Ok(Stored::Before(kind)),
        _ if is_unknown(&result) && kind.is_some() => {
            let NotStored { reason, cause } = NotStored::of_result(result);
            Err(NotStored { reason: format!("the key has all of the collection, or is as it was: {reason}"), cause })
        }
        _ => Err(NotStored::of_result(result)),
    }
}

impl NotStored {
    pub(super) fn of(error: &ClientError) -> Self {
        let cause = match error {
            ClientError::Refused { problem, .. } => Cause::of(problem.status, false),
            _ if error.is_unreachable() => Cause::Unreachable,
            _ => Cause::of(0, error.outcome() == Outcome::Unknown),
        };
        Self { reason: explain(error), cause }
    }

    pub(super) fn of_result(result: BatchResultJson) -> Self {
        let cause = Cause::of(result.status, is_unknown(&result));
        let detail = result.detail.unwrap_or_else(|| "it was not stored".to_owned());
        Self { reason: format!("{detail} (HTTP {})", result.status), cause }
    }

    pub(super) const fn refused(reason: String) -> Self {
        Self { reason, cause: Cause::Refused }
    }
}

impl Cause {
    const fn of(status: u16, is_unknown: bool) -> Self {
        match status {
            401 | 403 => Self::Denied,
            FULL => Self::Full,
            _ if is_unknown => Self::Unknown,
            _ => Self::Refused,
        }
    }
}
