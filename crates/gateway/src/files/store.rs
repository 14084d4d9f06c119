//! The [`Store`] on which files are kept, and the reads and compare-and-sets that operations on files send to it.

use jumpgate_types::api::{
    Consistency, ContentType, Done, Error, Idempotency, Key, Match, Operation, Page, Precondition, PutMode, Response,
    Value,
};
use jumpgate_types::base::{Blob, Version};

use super::FileError;
use super::manifest::Entry;
use super::path::{FilePath, FolderPath};

/// Answers requests: a gateway's core, or a map in tests. Clones share the same store.
pub trait Store: Clone + Send + Sync + 'static {
    /// Sends a request. It may be repeated if the first answer was lost. Reads, deletes and unconditional puts are safe
    /// to repeat, and all others have an idempotency key.
    fn ask(
        &self,
        operation: Operation,
        idempotency: Option<Idempotency>,
    ) -> impl Future<Output = Result<Response, Error>> + Send;
}

/// The requests of one operation. It gives each conditional write an idempotency key, so that a repeated one is done
/// once.
#[derive(Debug)]
pub struct StoreClient<S> {
    store: S,
    /// Keys longer than this are refused.
    key_bytes_max: usize,
    nonce: u128,
    writes: u64,
}

/// How a compare-and-set ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CasResult {
    Done {
        /// The version of the new value, or of the delete.
        version: Version,
        created: bool,
        copies: u8,
    },
    /// The present value is not the expected one.
    Conflict,
}

impl<S: Store> StoreClient<S> {
    /// A client for one operation. `nonce` must be random and used for nothing else.
    #[must_use]
    pub const fn new(store: S, key_bytes_max: usize, nonce: u128) -> Self {
        Self { store, key_bytes_max, nonce, writes: 0 }
    }

    pub(super) const fn store(&self) -> &S {
        &self.store
    }

    pub(super) const fn key_bytes_max(&self) -> usize {
        self.key_bytes_max
    }

    /// The value under `key`. If only survivors without a quorum could answer, a missing value is an error.
    pub(super) async fn value(&mut self, key: Key) -> Result<Option<Value>, FileError> {
        let operation = Operation::Get { key, consistency: Consistency::Linearizable };
        match self.store.ask(operation, None).await? {
            Response::Value(value) => Ok(Some(value)),
            Response::NotFound => Ok(None),
            Response::NotFoundDegraded => Err(unknown()),
            _ => Err(FileError::Unexpected),
        }
    }

    /// The file at `path`, if it exists.
    pub(super) async fn entry(&mut self, path: &FilePath) -> Result<Option<Entry>, FileError> {
        let value = self.value(path.key()).await?;
        value.map(|value| Entry::read(path, &value)).transpose()
    }

    /// A page of keys.
    pub(super) async fn page(
        &mut self,
        prefix: &[u8],
        after: Option<Key>,
        limit: u32,
        values: bool,
    ) -> Result<Page, FileError> {
        match self.store.ask(Operation::List { prefix: Blob::from(prefix), after, limit, values }, None).await? {
            Response::Page(page) => Ok(page),
            _ => Err(FileError::Unexpected),
        }
    }

    /// Whether a folder has keys. If only survivors without a quorum could answer, no keys are an error.
    pub(super) async fn has_keys(&mut self, folder: &FolderPath) -> Result<bool, FileError> {
        let page = self.page(folder.key().as_bytes(), None, 1, false).await?;
        if page.items.is_empty() && page.degraded { Err(unknown()) } else { Ok(!page.items.is_empty()) }
    }

    /// Writes a value if the present one has this version, or if there is none.
    pub(super) async fn set(
        &mut self,
        key: Key,
        value: Blob,
        content_type: ContentType,
        current: Option<Version>,
    ) -> Result<CasResult, FileError> {
        let precondition = precondition(current);
        let (content_type, ttl_ms, mode) = (Some(content_type), None, PutMode::Upsert);
        let operation = Operation::Put { key, value, content_type, ttl_ms, mode, precondition };
        let idempotency = self.next_idempotency(&operation);
        match self.store.ask(operation, idempotency).await {
            Ok(Response::Written { version, created, copies }) => Ok(CasResult::Done { version, created, copies }),
            Ok(Response::Replayed { version, done, copies }) => {
                Ok(CasResult::Done { version, created: done == Done::Created, copies })
            }
            Err(Error::PreconditionFailed { .. }) => Ok(CasResult::Conflict),
            Ok(_) => Err(FileError::Unexpected),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes the value with this version.
    pub(super) async fn unset(&mut self, key: Key, current: Version) -> Result<CasResult, FileError> {
        let operation = Operation::Delete { key, precondition: precondition(Some(current)) };
        let idempotency = self.next_idempotency(&operation);
        match self.store.ask(operation, idempotency).await {
            Ok(Response::Deleted { version, copies } | Response::Replayed { version, copies, .. }) => {
                Ok(CasResult::Done { version, created: false, copies })
            }
            Ok(Response::NotFound) | Err(Error::PreconditionFailed { .. }) => Ok(CasResult::Conflict),
            Ok(_) => Err(FileError::Unexpected),
            Err(error) => Err(error.into()),
        }
    }

    fn next_idempotency(&mut self, operation: &Operation) -> Option<Idempotency> {
        self.writes += 1;
        Idempotency::new(&format!("{:032x}-{}", self.nonce, self.writes), operation)
    }
}

/// Writes a chunk. It may be written twice, because no other operation uses its key.
pub(super) async fn put_chunk<S: Store>(store: S, key: Key, value: Blob) -> Result<(), FileError> {
    let (content_type, ttl_ms, mode, precondition) = (None, None, PutMode::Upsert, Precondition::NONE);
    match store.ask(Operation::Put { key, value, content_type, ttl_ms, mode, precondition }, None).await? {
        Response::Written { .. } => Ok(()),
        _ => Err(FileError::Unexpected),
    }
}

/// Deletes a chunk, if it exists.
pub(super) async fn delete_chunk<S: Store>(store: S, key: Key) -> Result<(), FileError> {
    match store.ask(Operation::Delete { key, precondition: Precondition::NONE }, None).await? {
        Response::Deleted { .. } | Response::NotFound => Ok(()),
        _ => Err(FileError::Unexpected),
    }
}

/// The error for a lookup that finds nothing while there is no quorum: the file or folder may exist anyway.
pub(super) fn unknown() -> FileError {
    Error::NoQuorum("the surviving nodes know no such file or folder".to_owned()).into()
}

fn precondition(current: Option<Version>) -> Precondition {
    match current {
        Some(version) => Precondition { if_match: Some(Match::Versions(vec![version])), if_none_match: None },
        None => Precondition { if_match: None, if_none_match: Some(Match::Any) },
    }
}
