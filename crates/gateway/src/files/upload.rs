//! Writes one file: the chunks as they come, and the manifest at the end.

use std::pin::{Pin, pin};
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use jumpgate_types::api::ContentType;
use jumpgate_types::base::{Blob, Instant};

use super::chunks::Chunker;
use super::manifest::{Conditions, Entry, Manifest, Segment};
use super::path::FilePath;
use super::record::{self, ATTEMPTS_MAX, Record, State};
use super::store::{CasResult, Store, StoreClient, delete_chunk, put_chunk};
use super::upload_id::UploadId;
use super::{CHUNK_BYTES, FILE_BYTES_MAX, FileError, IN_FLIGHT_MAX, SEGMENTS_MAX};

/// How often the record of a long upload is changed, so that no collector takes it for abandoned.
pub(super) const RENEW_AFTER: Duration = Duration::from_secs(120);

/// Where the uploaded bytes go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The bytes replace the file.
    Replace,
    /// The bytes are appended to the file, however long it is.
    Append,
    /// The bytes are appended to the file, which must have this size.
    AppendAt(u64),
}

/// The file after an upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The new manifest.
    pub manifest: Manifest,
    /// Whether the file is new.
    pub created: bool,
    /// The number of nodes that have it.
    pub copies: u8,
}

type Putting = Pin<Box<dyn Future<Output = Result<(), FileError>> + Send>>;

/// An upload in progress.
///
/// End it with [`Upload::finish`] or [`Upload::abandon`]. If it is dropped, a collector cleans up.
pub struct Upload<S: Store> {
    store_client: StoreClient<S>,
    id: UploadId,
    path: FilePath,
    placement: Placement,
    conditions: Conditions,
    has_found_file: bool,
    chunk_bytes: usize,
    chunker: Chunker,
    in_flight: FuturesUnordered<Putting>,
    chunks: u64,
    renewed: Instant,
    /// A manifest may name this upload, so only a collector may delete its chunks.
    may_be_named: bool,
}

impl<S: Store> Upload<S> {
    /// Starts an upload. `id` is random. The conditions are checked now, to avoid useless work, and again at the end.
    ///
    /// # Errors
    /// If the path isn't possible, the conditions don't hold, or the store refuses.
    pub async fn begin(
        mut store_client: StoreClient<S>,
        id: UploadId,
        path: FilePath,
        placement: Placement,
        conditions: Conditions,
        value_bytes_max: usize,
        now: Instant,
    ) -> Result<Self, FileError> {
        let entry = store_client.entry(&path).await?;
        conditions.check(entry.as_ref())?;
        base(placement, entry.as_ref())?;
        if entry.is_none() {
            super::tree::check_path_is_free(&mut store_client, &path).await?;
        }
        let (bytes, kind) = Record::new(State::Uploading, &path).to_value();
        if store_client.set(id.key(), bytes, kind, None).await? == CasResult::Conflict {
            return Err(FileError::Busy);
        }
        let chunk_bytes = CHUNK_BYTES.min(value_bytes_max);
        let (chunker, in_flight) = (Chunker::new(chunk_bytes), FuturesUnordered::new());
        let (chunks, renewed, may_be_named) = (0, now, false);
        Ok(Self {
            store_client,
            id,
            path,
            placement,
            conditions,
            has_found_file: entry.is_some(),
            chunk_bytes,
            chunker,
            in_flight,
            chunks,
            renewed,
            may_be_named,
        })
    }

    /// The number of bytes so far.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.chunker.size()
    }

    /// Whether its path had a file when it began.
    #[must_use]
    pub const fn has_found_file(&self) -> bool {
        self.has_found_file
    }

    /// Takes the next bytes. Returns when there is room for more.
    ///
    /// # Errors
    /// If the store refuses a chunk, or the file becomes too large.
    pub async fn write(&mut self, mut bytes: &[u8], now: Instant) -> Result<(), FileError> {
        if self.chunker.size() + bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(FileError::TooLarge(format!("a file has {FILE_BYTES_MAX} bytes at most")));
        }
        while !bytes.is_empty() {
            let taken = self.chunker.handle_bytes(bytes);
            bytes = &bytes[taken..];
            if let Some(chunk) = self.chunker.poll_chunk() {
                self.put(chunk).await?;
            }
        }
        self.maybe_renew(now).await
    }

    /// Waits for `next`, which brings more bytes, and keeps the chunks under way moving. A client may pause for longer
    /// than the store retries. Without this, a failover in that time would end the upload.
    ///
    /// # Errors
    /// If the store refuses a chunk.
    pub async fn meanwhile<T>(&mut self, next: impl Future<Output = T>) -> Result<T, FileError> {
        match select(pin!(next), pin!(self.refused())).await {
            Either::Left((next, _)) => Ok(next),
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Waits until the store refuses a chunk.
    async fn refused(&mut self) -> FileError {
        while let Some(put) = self.in_flight.next().await {
            if let Err(error) = put {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Writes the manifest, so that the bytes become the file or a part of it. After an error, call
    /// [`Upload::abandon`].
    ///
    /// # Errors
    /// If the conditions don't hold any more, or the store refuses.
    pub async fn finish(
        &mut self,
        content_type: Option<&ContentType>,
        modified_ms: u64,
        now: Instant,
    ) -> Result<Written, FileError> {
        self.store_rest().await?;
        self.maybe_renew(now).await?;
        let written = self.write_manifest(content_type, modified_ms).await?;
        // The upload has succeeded. If the record can't be updated, a collector will do it.
        if self.chunker.size() == 0 {
            let _ = self.forget().await;
        } else if record::settle(&mut self.store_client, self.id, &self.path).await == Err(FileError::Changed) {
            // This process was paused for minutes, and a collector took the upload for abandoned.
            return Err(FileError::Changed);
        }
        Ok(written)
    }

    /// Stores the last bytes. [`Self::finish`] does this too, but after this call the upload can still be abandoned.
    ///
    /// # Errors
    /// If the store refuses.
    pub async fn store_rest(&mut self) -> Result<(), FileError> {
        if let Some(rest) = self.chunker.poll_rest() {
            self.put(rest).await?;
        }
        while let Some(put) = self.in_flight.next().await {
            put?;
        }
        Ok(())
    }

    /// Deletes the chunks, unless a manifest may name them. A collector does the rest.
    pub async fn abandon(mut self) {
        if self.may_be_named {
            return;
        }
        // Chunks under way must arrive before they can be deleted.
        while self.in_flight.next().await.is_some() {}
        if delete_chunks(self.store_client.store(), self.id, self.chunks).await.is_ok() {
            let _ = self.forget().await;
        }
    }

    async fn put(&mut self, chunk: Blob) -> Result<(), FileError> {
        while self.in_flight.len() >= IN_FLIGHT_MAX {
            if let Some(put) = self.in_flight.next().await {
                put?;
            }
        }
        let key = self.id.chunk_key(self.chunks);
        self.chunks += 1;
        if self.chunks > u64::from(u32::MAX) {
            return Err(FileError::TooLarge("the file would have more chunks than can be counted".to_owned()));
        }
        self.in_flight.push(Box::pin(put_chunk(self.store_client.store().clone(), key, chunk)));
        // Start the request now, and remove finished ones to make room.
        while let Some(Some(put)) = self.in_flight.next().now_or_never() {
            put?;
        }
        Ok(())
    }

    /// Shows collectors that this upload is alive.
    async fn maybe_renew(&mut self, now: Instant) -> Result<(), FileError> {
        if now.since(self.renewed) < RENEW_AFTER {
            return Ok(());
        }
        record::change(&mut self.store_client, self.id, |record| match record {
            Some(record) if record.state == State::Uploading => Ok(Some(record.become_state(State::Uploading))),
            // A collector took the upload for abandoned, so its chunks may be gone.
            _ => Err(FileError::Busy),
        })
        .await?;
        self.renewed = now;
        Ok(())
    }

    async fn write_manifest(
        &mut self,
        content_type: Option<&ContentType>,
        modified_ms: u64,
    ) -> Result<Written, FileError> {
        for _ in 0..ATTEMPTS_MAX {
            let entry = self.store_client.entry(&self.path).await?;
            self.conditions.check(entry.as_ref())?;
            let mut segments = base(self.placement, entry.as_ref())?;
            let kept = segments.len();
            segments.extend(self.segment());
            let kept_kind = entry.as_ref().filter(|_| self.placement != Placement::Replace);
            let kind = content_type.cloned().or_else(|| kept_kind?.manifest.content_type());
            let manifest = Manifest::new(segments, kind.as_ref(), modified_ms);
            if manifest.size > FILE_BYTES_MAX {
                return Err(FileError::TooLarge(format!("a file has {FILE_BYTES_MAX} bytes at most")));
            }
            if let Some(entry) = entry.as_ref().filter(|_| kept == 0) {
                for segment in &entry.manifest.segments {
                    record::retire(&mut self.store_client, segment.upload, &self.path).await?;
                }
            }
            let (bytes, kind) = manifest.to_value();
            self.may_be_named = true;
            let version = entry.map(|entry| entry.version);
            match self.store_client.set(self.path.key(), bytes, kind, version).await {
                Ok(CasResult::Done { created, copies, .. }) => return Ok(Written { manifest, created, copies }),
                Ok(CasResult::Conflict) => self.may_be_named = false,
                Err(error) => {
                    self.may_be_named = is_unknown(&error);
                    return Err(error);
                }
            }
        }
        Err(FileError::Busy)
    }

    fn segment(&self) -> Option<Segment> {
        let (upload, size, chunk) = (self.id, self.chunker.size(), self.chunk_bytes as u64);
        (size > 0).then(|| Segment { upload, size, chunk, hash: self.chunker.hash() })
    }

    /// Deletes the record of an upload without chunks.
    async fn forget(&mut self) -> Result<(), FileError> {
        match record::read(&mut self.store_client, self.id).await? {
            Some((record, version)) if record.state == State::Uploading => {
                self.store_client.unset(self.id.key(), version).await.map(|_| ())
            }
            _ => Ok(()),
        }
    }
}

/// The segments before the uploaded bytes.
fn base(placement: Placement, entry: Option<&Entry>) -> Result<Vec<Segment>, FileError> {
    let segments = entry.map_or_else(Vec::new, |entry| entry.manifest.segments.clone());
    let size: u64 = segments.iter().map(|segment| segment.size).sum();
    let at = match placement {
        Placement::Replace => return Ok(Vec::new()),
        Placement::Append => size,
        Placement::AppendAt(at) => at,
    };
    if at != size {
        return Err(FileError::Conflict(format!(
            "the file has {size} bytes; bytes can be added behind them, not at {at}"
        )));
    }
    if segments.len() >= SEGMENTS_MAX {
        return Err(FileError::TooLarge(format!(
            "the file consists of {SEGMENTS_MAX} uploads; write the whole file again to continue"
        )));
    }
    Ok(segments)
}

fn is_unknown(error: &FileError) -> bool {
    matches!(error, FileError::Store(error) if error.outcome() == jumpgate_types::api::Outcome::Unknown)
        || *error == FileError::Unexpected
}

/// Deletes the first `chunks` chunks of an upload.
pub(super) async fn delete_chunks<S: Store>(store: &S, upload: UploadId, chunks: u64) -> Result<(), FileError> {
    let deletes = (0..chunks).map(|index| delete_chunk(store.clone(), upload.chunk_key(index)));
    let mut deletes = futures_util::stream::iter(deletes).buffer_unordered(IN_FLIGHT_MAX);
    while let Some(deleted) = deletes.next().await {
        deleted?;
    }
    Ok(())
}
