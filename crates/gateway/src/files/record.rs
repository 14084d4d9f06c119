//! The record of an upload: a small value that says which paths may use its chunks. It changes only by compare-and-set.
//!
//! An operation that makes chunks reachable, or stops using them, changes the record *first*. So a collector knows
//! where to look before it deletes them.

use jumpgate_types::api::ContentType;
use jumpgate_types::base::{Blob, Version};
use serde::{Deserialize, Serialize};

use super::manifest::json;
use super::path::FilePath;
use super::store::{CasResult, Store, StoreClient};
use super::upload_id::UploadId;
use super::{FileError, PathError};

/// The most paths in a record. A file has one, and two while it is renamed.
const PATHS_MAX: usize = 64;

/// A compare-and-set fails only if another one succeeded. More failures than this are a bug, or far too much traffic.
pub(super) const ATTEMPTS_MAX: usize = 16;

/// The state of an upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) state: State,
    /// The paths whose manifests may name the upload.
    pub(super) paths: Vec<String>,
    /// Counts changes, so that even one that alters nothing else is visible.
    #[serde(default)]
    pub(super) beat: u64,
    /// Set if another upload has begun to replace the file whose first segment is this upload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) replacing: Option<Replacing>,
}

/// The state of an upload that has begun to replace a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Replacing {
    /// The upload is under way, or its node has failed or couldn't record that it broke.
    Begun {
        /// The address of its client.
        client: String,
        /// When the upload began, in milliseconds since 1970, by its node's clock.
        at_ms: u64,
    },
    /// The upload's node saw it break.
    Broken {
        /// The address of its client.
        client: String,
        /// When the upload broke, in milliseconds since 1970, by its node's clock.
        at_ms: u64,
    },
}

/// The state of an upload. [`super`] explains the states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Uploading,
    Settled,
    Retired,
    Deleting,
}

impl Record {
    pub(super) fn new(state: State, path: &FilePath) -> Self {
        Self { state, paths: vec![path.as_str().to_owned()], beat: 0, replacing: None }
    }

    pub(super) fn to_value(&self) -> (Blob, ContentType) {
        (json(self), ContentType::new("application/vnd.jumpgate.upload+json").expect("it is visible ASCII"))
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }

    /// The record with another state.
    pub(super) fn become_state(&self, state: State) -> Self {
        Self { state, beat: self.beat.wrapping_add(1), ..self.clone() }
    }

    /// Whether a manifest at `path` may name the upload.
    pub(super) fn names(&self, path: &FilePath) -> bool {
        self.paths.iter().any(|known| known == path.as_str())
    }

    /// The record with one more path.
    pub(super) fn with_path(&self, path: &FilePath) -> Result<Self, FileError> {
        let mut next = self.become_state(self.state);
        if !next.names(path) {
            if next.paths.len() >= PATHS_MAX {
                return Err(FileError::Busy);
            }
            next.paths.push(path.as_str().to_owned());
        }
        Ok(next)
    }
}

/// Merges an imported record with `present`, the cluster's own, which may know other paths. Returns `None` while the
/// chunks are being deleted.
///
/// Both records may lack the file's path, if the file has moved since the manifest was exported. A collector then finds
/// the path.
#[must_use]
pub fn imported_record(imported: &[u8], present: Option<&[u8]>) -> Option<Blob> {
    let Some(record) = Record::read(imported) else { return Some(Blob::from(imported)) };
    let mut record = record.become_state(State::Settled);
    if let Some(present) = present.and_then(Record::read) {
        if present.state == State::Deleting {
            return None;
        }
        let others = present.paths.into_iter().filter(|path| !record.paths.contains(path)).collect::<Vec<_>>();
        record.paths.extend(others);
        record.replacing = present.replacing.or(record.replacing);
        record.beat = record.beat.max(present.beat.wrapping_add(1));
    }
    Some(record.to_value().0)
}

/// A rename, as recorded for one upload.
#[derive(Debug)]
pub(super) struct Move {
    upload: UploadId,
    /// The version of the record that [`begin_move`] wrote.
    version: Version,
    /// Before the rename, the record was settled and had only the old path.
    is_alone: bool,
}

/// The record of `upload` and its version.
pub(super) async fn read<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
) -> Result<Option<(Record, Version)>, FileError> {
    let Some(value) = store_client.value(upload.key()).await? else { return Ok(None) };
    // If the value is not a record, a client has written it under this key. Treat it as missing.
    Ok(Record::read(&value.bytes).map(|record| (record, value.version)))
}

/// Changes the record of `upload`. `change` returns the new record, or none to keep it. Repeats this if another change
/// came first.
pub(super) async fn change<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    change: impl Fn(Option<&Record>) -> Result<Option<Record>, FileError> + Send + Sync,
) -> Result<(), FileError> {
    for _ in 0..ATTEMPTS_MAX {
        let current = read(store_client, upload).await?;
        let Some(next) = change(current.as_ref().map(|(record, _)| record))? else { return Ok(()) };
        let (bytes, kind) = next.to_value();
        let version = current.map(|(_, version)| version);
        match store_client.set(upload.key(), bytes, kind, version).await? {
            CasResult::Done { .. } => return Ok(()),
            CasResult::Conflict => {}
        }
    }
    Err(FileError::Busy)
}

/// Begins a rename from `from` to `to`: the record of `upload` names both paths from now on.
pub(super) async fn begin_move<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    from: &FilePath,
    to: &FilePath,
) -> Result<Move, FileError> {
    for _ in 0..ATTEMPTS_MAX {
        let current = read(store_client, upload).await?;
        let (next, is_alone) = match &current {
            Some((record, _)) if record.state == State::Deleting => return Err(FileError::Busy),
            Some((record, _)) => {
                let is_alone = record.state == State::Settled && record.paths == [from.as_str()];
                (record.with_path(from)?.with_path(to)?, is_alone)
            }
            None => (Record::new(State::Settled, from).with_path(to)?, false),
        };
        let (bytes, kind) = next.to_value();
        let version = current.map(|(_, version)| version);
        if let CasResult::Done { version, .. } = store_client.set(upload.key(), bytes, kind, version).await? {
            return Ok(Move { upload, version, is_alone });
        }
    }
    Err(FileError::Busy)
}

/// Ends a rename whose file is now at `to`. `is_moved` says that this rename has also removed the file from its old
/// path.
///
/// The old path is removed from the record only if no other operation can be about to use the upload there or
/// elsewhere: the record had only that path before, and has not changed since [`begin_move`] wrote it. Otherwise two
/// renames of the same file could go wrong:
///
/// 1. One goes from `b` to `c`, the other from `b` to `a`. The record names all three paths.
/// 2. Both write their manifests, at `c` and `a`, and one of them removes the one at `b`.
/// 3. That rename makes the record name only `a`, so `c` is forgotten.
/// 4. The file `a` is replaced. A collector checks `a`, finds no use of the upload, and deletes the chunks of `c`.
///
/// In all other cases a collector checks every path once nothing changes the record any more.
pub(super) async fn end_move<S: Store>(
    store_client: &mut StoreClient<S>,
    moving: Move,
    to: &FilePath,
    is_moved: bool,
) -> Result<(), FileError> {
    let Move { upload, version, is_alone } = moving;
    if is_alone && is_moved {
        let (bytes, kind) = Record { beat: 2, ..Record::new(State::Settled, to) }.to_value();
        if store_client.set(upload.key(), bytes, kind, Some(version)).await? != CasResult::Conflict {
            return Ok(());
        }
    }
    change(store_client, upload, |record| match record {
        Some(record) if matches!(record.state, State::Settled | State::Uploading) => {
            Ok(Some(record.become_state(State::Retired)))
        }
        _ => Ok(None),
    })
    .await
}

/// Marks `upload` as retired, before the file at `path` stops naming it.
pub(super) async fn retire<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    path: &FilePath,
) -> Result<(), FileError> {
    change(store_client, upload, |record| match record {
        // The collector that is deleting the upload has checked its paths before this change, and must check again.
        // Until then no rename may use the upload, because its chunks may disappear.
        Some(record) if record.state == State::Deleting => record.with_path(path).map(Some),
        Some(record) => record.with_path(path).map(|record| Some(record.become_state(State::Retired))),
        None => Ok(Some(Record::new(State::Retired, path))),
    })
    .await
}

/// Records that the file at `path` names `upload` now. Fails with [`FileError::Changed`] if the chunks are gone or
/// being deleted.
pub(super) async fn settle<S: Store>(
    store_client: &mut StoreClient<S>,
    upload: UploadId,
    path: &FilePath,
) -> Result<(), FileError> {
    change(store_client, upload, |record| match record {
        None => Err(FileError::Changed),
        Some(record) if record.state == State::Deleting => Err(FileError::Changed),
        // Another operation has changed or moved the file meanwhile, and its record is newer.
        Some(record) if record.state != State::Uploading || record.paths != [path.as_str()] => Ok(None),
        Some(record) => Ok(Some(record.become_state(State::Settled))),
    })
    .await
}

/// The valid paths in a record. Others were written by a client, and are left out.
pub(super) fn paths(record: &Record, key_bytes_max: usize) -> Vec<FilePath> {
    let path = |text: &String| super::TreePath::new(text.as_bytes(), key_bytes_max).and_then(super::TreePath::file);
    record.paths.iter().map(path).filter_map(Result::<FilePath, PathError>::ok).collect()
}
