//! The core as a [`Store`] for the files of HTTP and FTP, and uploads that clean up after themselves.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jumpgate_requests::retry::Policy;
use jumpgate_types::api::{ContentType, Error, Idempotency, Operation, Response, UPLOADS};
use tokio::time::Instant;

use super::clock::{millis_now, now};
use super::submit::{Arrival, SentWrite, attempt};
use super::unread::reserve_answer;
use crate::GatewayOptions;
use crate::files::{
    CHUNK_BYTES, Conditions, FileError, FilePath, IN_FLIGHT_MAX, Placement, Store, StoreClient, Upload, UploadId,
    Written,
};
use crate::pool::{Charge, Pool, Purpose};
use crate::service::Core;

/// How many chunks may wait in the buffers between a client and a paused node: 32 MiB. A client that sends more after the
/// pause hasn't given up.
const CHUNKS_BUFFERED_MAX: usize = (32 << 20) / CHUNK_BYTES;

/// The chunks of one transfer: those on their way to or from the store, and the one that the client sends or gets.
const TRANSFER_BYTES_MAX: usize = (IN_FLIGHT_MAX + 1) * CHUNK_BYTES;

/// The memory for one entry of a folder during a listing, in all its forms: stored, parsed, and as text.
pub(crate) const LISTED_ENTRY_BYTES: usize = 1 << 10;

/// Submits requests to the core, and repeats them until the time-out as [`Policy::FILES`] says. Repeating them is safe:
/// see [`Store::ask`].
#[derive(Clone)]
pub(crate) struct CoreStore {
    core: Arc<dyn Core>,
    timeout: Duration,
    /// When the request of a `StoreClient` and its chunks arrived. Only the last [`CHUNKS_BUFFERED_MAX`] times are
    /// kept.
    arrivals: Option<Arc<Mutex<VecDeque<Arrival>>>>,
}

impl CoreStore {
    pub(crate) const fn new(core: Arc<dyn Core>, timeout: Duration) -> Self {
        Self { core, timeout, arrivals: None }
    }

    /// A client for one operation, whose request has just arrived.
    pub(crate) fn store_client(&self, options: &GatewayOptions) -> StoreClient<Self> {
        let arrivals = Some(Arc::new(Mutex::new([Arrival::now()].into())));
        StoreClient::new(Self { arrivals, ..self.clone() }, options.key_bytes_max, rand::random())
    }

    /// Records the arrival if `operation` stores a chunk. For a write that clients can see, returns the arrival to
    /// check against pauses of the process.
    fn arrival_of(&self, operation: &Operation) -> Option<Arrival> {
        let mut arrivals = self.arrivals.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(operation, Operation::Put { key, .. } if key.is_reserved() && !key.as_str().starts_with(UPLOADS)) {
            arrivals.push_back(Arrival::now());
            if arrivals.len() > CHUNKS_BUFFERED_MAX {
                arrivals.pop_front();
            }
        }
        let is_seen = operation.is_write() && operation.key().is_some_and(|key| !key.is_reserved());
        arrivals.front().copied().filter(|_| is_seen)
    }
}

impl Store for CoreStore {
    async fn ask(&self, operation: Operation, idempotency: Option<Idempotency>) -> Result<Response, Error> {
        let (core, timeout) = (&*self.core, self.timeout);
        let arrival = self.arrival_of(&operation);
        arrival.map_or(Ok(()), |arrival| arrival.check(core))?;
        let begun = Instant::now();
        let first = attempt(core, operation.clone(), idempotency, timeout.max(Duration::from_millis(1))).await;
        SentWrite { operation, idempotency, policy: Policy::FILES, begun, timeout, arrival }.repeat(core, first).await
    }
}

/// The memory for an upload of `size` bytes, if that is known. Each chunk is also in a frame to another node.
pub(crate) fn reserve_upload(pool: &Arc<Pool>, size: Option<u64>) -> Result<Charge, Error> {
    let bytes = size.unwrap_or(u64::MAX).min(TRANSFER_BYTES_MAX as u64) as usize;
    Ok(pool.reserve(Purpose::Request, 2 * bytes)?)
}

/// The memory for a download of `range` from a file of `size` bytes. Chunks are fetched whole.
pub(crate) fn reserve_download(pool: &Arc<Pool>, range: &Range<u64>, size: u64) -> Result<Charge, Error> {
    let chunk = CHUNK_BYTES as u64;
    let bytes = range.end.next_multiple_of(chunk).min(size).saturating_sub(range.start / chunk * chunk);
    Ok(reserve_answer(pool, bytes.min(TRANSFER_BYTES_MAX as u64) as usize)?)
}

/// An upload, and its memory. Its chunks are deleted on drop, unless it was finished.
pub(crate) struct Uploading(Option<(Upload<CoreStore>, Charge)>);

impl Uploading {
    pub(crate) async fn begin(
        store_client: StoreClient<CoreStore>,
        path: FilePath,
        placement: Placement,
        conditions: Conditions,
        value_bytes_max: usize,
        charge: Charge,
    ) -> Result<Self, FileError> {
        let id = UploadId(rand::random());
        let upload = Upload::begin(store_client, id, path, placement, conditions, value_bytes_max, now()).await?;
        Ok(Self(Some((upload, charge))))
    }

    pub(crate) fn upload(&mut self) -> &mut Upload<CoreStore> {
        &mut self.0.as_mut().expect("it is taken only when it is done").0
    }

    /// Writes the manifest. After that the chunks stay.
    pub(crate) async fn finish(&mut self, content_type: Option<&ContentType>) -> Result<Written, FileError> {
        let written = self.upload().finish(content_type, millis_now(), now()).await?;
        self.0 = None;
        Ok(written)
    }
}

impl Drop for Uploading {
    fn drop(&mut self) {
        if let Some((upload, charge)) = self.0.take() {
            // Chunks may still be in flight, so the charge is held until the upload is abandoned.
            tokio::spawn(async move {
                upload.abandon().await;
                drop(charge);
            });
        }
    }
}
