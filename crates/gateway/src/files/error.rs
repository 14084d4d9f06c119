//! The errors of operations on files.

use jumpgate_types::api::{Error, KeyError};
use thiserror::Error;

use super::path::PathError;

/// Why an operation on files failed. After a failed write nothing visible has changed, unless it is
/// [`FileError::Store`] with an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FileError {
    /// The path is invalid.
    #[error(transparent)]
    Path(#[from] PathError),
    /// There is no such file, or no such folder.
    #[error("there is no such file or folder")]
    NotFound,
    /// The operation conflicts with an existing or a missing file or folder.
    #[error("{0}")]
    Conflict(String),
    /// Only an empty folder can be removed.
    #[error("the folder isn't empty")]
    NotEmpty,
    /// A condition of the request does not hold.
    #[error("the precondition does not hold: {}", etag.as_ref().map_or_else(|| "there is no such file".to_owned(), |etag| format!("the file's tag is {etag}")))]
    PreconditionFailed {
        /// The tag of the existing file.
        etag: Option<String>,
    },
    /// The key of the manifest has a value that is no manifest.
    #[error("the key {0} has a value that is not a file; it was not stored as one")]
    Foreign(String),
    /// The file was replaced, deleted or damaged while it was read.
    #[error("the file was replaced or removed while it was read; read it again")]
    Changed,
    /// Another change of the same file, or a collector, is in the way. A retry may succeed.
    #[error("something else is being done with this file; try again")]
    Busy,
    /// A limit of the tree is reached.
    #[error("{0}")]
    TooLarge(String),
    /// The store refused.
    #[error(transparent)]
    Store(#[from] Error),
    /// The store's answer doesn't fit the request, which is a bug.
    #[error("the store's answer doesn't fit the request")]
    Unexpected,
}

impl From<KeyError> for FileError {
    fn from(error: KeyError) -> Self {
        Self::Path(PathError::Key(error))
    }
}
